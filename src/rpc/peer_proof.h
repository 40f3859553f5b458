/* How two nodes prove to each other that they hold the same admin token, without sending it: a
 * mutual challenge and response with HMAC-SHA256, once for each connection. See README.md. */
#ifndef OC_RPC_PEER_PROOF_H
#define OC_RPC_PEER_PROOF_H

#include "rpc/auth.h"

#define OC_PROOF_PATH        "/ocache.v1.Peer/Prove"
#define OC_PROOF_HEADER      "x-peer-proof" /* of the request and of the response */
#define OC_PROOF_NONCE_BYTES 16u
#define OC_PROOF_TARGET_MAX  64u
/* Base64 of the client's nonce and its proofs, with a zero byte. */
#define OC_PROOF_TEXT_BYTES                                                                        \
    ((OC_PROOF_NONCE_BYTES + OC_AUTH_PEER_TOKENS * OC_AUTH_MAC_BYTES + 2) / 3 * 4 + 1)

/* One exchange, as either side keeps it. */
struct oc_proof {
    uint8_t server_nonce[OC_PROOF_NONCE_BYTES];
    uint8_t client_nonce[OC_PROOF_NONCE_BYTES];
    uint8_t target[OC_PROOF_TARGET_MAX]; /* whom the client means to call; padded with zeros */
    struct oc_auth_macs macs;            /* the client's proofs, one for each of its tokens */
};

/* False: the system has no randomness. */
bool oc_proof_nonce(uint8_t ret[OC_PROOF_NONCE_BYTES]);

/* The client's side. `p` has the server's nonce. The text is empty after a failure. */
struct oc_span oc_proof_offer(struct oc_proof *p, struct oc_auth *auth, struct oc_span target,
                              char text[OC_PROOF_TEXT_BYTES]);
bool oc_proof_confirms(const struct oc_proof *p, struct oc_auth *auth, struct oc_span answer);

/* The server's side. `p` has its nonce. False: the offer is malformed. */
bool oc_proof_parse(struct oc_proof *p, struct oc_span offer, struct oc_span target);
/* Whether the offer proves one of the tokens that `auth` has now. If so, *ret_grant is that
 * token's, and the answer is in `text`. */
bool oc_proof_accept(const struct oc_proof *p, struct oc_auth *auth, struct oc_grant *ret_grant,
                     char text[OC_PROOF_TEXT_BYTES]);

#endif
