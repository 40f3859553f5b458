/* Bearer tokens: who may use the node. A file holds the valid ones, one a line, each perhaps
 * followed by its scope (core/codec/grant.h); it is read at the start and again when it changes or
 * when asked for. */
#ifndef OC_RPC_AUTH_H
#define OC_RPC_AUTH_H

#include <stdbool.h>
#include <stdint.h>

#include "base/clock.h"
#include "base/err.h"
#include "base/span.h"
#include "core/codec/grant.h"

struct oc_auth;

/* Blank lines and lines that begin with '#' are no tokens. Fails when the file cannot be read,
 * holds none, too many (1024) or one that no header can carry; the text names file and line. */
int oc_auth_new(const char *path, struct oc_auth **ret, struct oc_error *err);
void oc_auth_free(struct oc_auth *a); /* NULL is fine */
/* On failure the old ones stay valid. Any thread. */
int oc_auth_reload(struct oc_auth *a, struct oc_error *err);
enum oc_auth_renewal { OC_AUTH_UNCHANGED, OC_AUTH_RENEWED, OC_AUTH_REJECTED };
/* Call it periodically; it reads the file once a second. A line that is half written could lack its
 * scope, so new contents count only when two reads in a row agree. They are judged once, and after
 * OC_AUTH_REJECTED the old tokens stay and `err` says why. Any thread. */
enum oc_auth_renewal oc_auth_renew(struct oc_auth *a, const struct oc_clock *clock,
                                   struct oc_error *err);
/* Whether the contents that were judged last could not be used. Any thread. */
bool oc_auth_is_outdated(const struct oc_auth *a);
/* Changes with every reload that succeeds. Any thread. */
uint64_t oc_auth_generation(const struct oc_auth *a);
/* Fails if a line is an unexpanded variable or a heading. Such a line grants nothing, and a file
 * with no others refuses everybody. */
int oc_auth_check(struct oc_auth *a, struct oc_error *err);
/* Whether there is such a line, or a valid token that looks like a mistake. */
bool oc_auth_warning(struct oc_auth *a, struct oc_error *ret);
/* Everybody can read the file. */
bool oc_auth_file_is_open(struct oc_auth *a);

/* Is the token valid, and what may it do? How long this takes says nothing about which bytes are
 * right. Counts what is refused. Any thread. */
bool oc_auth_grant(struct oc_auth *a, struct oc_span token, struct oc_grant *ret);
/* The same for the value of an `authorization` header: a Bearer token or a Basic password. */
bool oc_auth_grant_header(struct oc_auth *a, struct oc_span authorization, struct oc_grant *ret);

/* For a node of a cluster: fails unless the file has a token with full rights, and so does every
 * reload from now on. Call it before other threads use `a`. */
int oc_auth_require_own(struct oc_auth *a, struct oc_error *err);

/* Nodes get a changed file at different times, so each uses several admin tokens with its peers:
 * the first of its file, those that it used before, and then the others. Two nodes accept each
 * other if they share one of these, so in both directions or in neither. */
#define OC_AUTH_TOKEN_MAX   512u
#define OC_AUTH_PEER_TOKENS 8u
#define OC_AUTH_MAC_BYTES   32u
struct oc_auth_macs {
    unsigned count;
    uint8_t v[OC_AUTH_PEER_TOKENS][OC_AUTH_MAC_BYTES];
};
/* HMAC-SHA256 of the message under each of those tokens. False: out of memory. Any thread. */
bool oc_auth_sign(struct oc_auth *a, struct oc_span message, struct oc_auth_macs *ret);
struct oc_auth_reply {
    struct oc_span message;         /* in */
    uint8_t mac[OC_AUTH_MAC_BYTES]; /* out: of that message, under the token that matched */
    struct oc_grant grant;          /* out */
};
/* Whether one of `macs` is that of the message under one of those tokens. Counts what is refused.
 * `reply` may be NULL. Any thread. */
bool oc_auth_verify(struct oc_auth *a, struct oc_span message, const struct oc_auth_macs *macs,
                    struct oc_auth_reply *reply);

uint64_t oc_auth_refused(const struct oc_auth *a);
/* Counts the calls whose credentials a peer has rejected. Any thread. */
void oc_auth_note_rejected(struct oc_auth *a);
uint64_t oc_auth_rejected(const struct oc_auth *a);

#endif
