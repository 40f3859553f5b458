/* A node's TLS, tokens and gossip keys: opened from its configuration, read again on demand. */
#ifndef OC_OBJECT_SECURITY_H
#define OC_OBJECT_SECURITY_H

#include "io/tls_watch.h"
#include "rpc/auth.h"
#include "object/membership/gossip_keys.h"
#include "ocache_node.h"

struct oc_security {
    struct oc_tls *tls;      /* NULL: plain */
    struct oc_tls *peer_tls; /* to call other nodes of a cluster; NULL: plain, or no cluster */
    struct oc_auth *auth;    /* NULL: everybody may do everything */
    struct oc_gossip_keys *gossip_keys; /* NULL: the gossip is not sealed */
    struct oc_tls_watch tls_files;
    void (*on_notice)(void *user, const struct ocache_notice *notice);
    void *user;
    uint64_t reported, next_report_ns; /* of oc_security_watch */
};

int oc_security_open(const struct ocache_node_config *cfg, struct oc_security *ret,
                     struct oc_error *err);
/* Reports the ports that others can reach unprotected, and seeds without a cluster. */
void oc_security_warn_exposed(const struct oc_security *s, const struct ocache_node_config *cfg);
/* All that can be read again is; the first failure is returned, others are notices. */
int oc_security_reload(struct oc_security *s, struct oc_error *err);
/* Reads the TLS files again if they have changed. One thread. */
void oc_security_renew(struct oc_security *s, uint64_t now_ns);
/* The same for the token file. */
void oc_security_renew_tokens(struct oc_security *s);
/* Reports failed handshakes to on_notice, which must be set, at most once a minute. One thread. */
void oc_security_watch(struct oc_security *s, uint64_t now_ns);
void oc_security_close(struct oc_security *s);

#endif
