/* Both nonces make a proof useless on any other connection, and the role keeps a peer from
 * reflecting it. The client goes first, so that a stranger who only connects learns nothing. */
#include "rpc/peer_proof.h"

#include <openssl/rand.h>
#include <string.h>

#include "core/codec/base64.h"

#define OFFER_BYTES (OC_PROOF_NONCE_BYTES + OC_AUTH_PEER_TOKENS * OC_AUTH_MAC_BYTES)

/* What is authenticated. Every field has a fixed length. */
struct transcript {
    char role[24];
    uint8_t server_nonce[OC_PROOF_NONCE_BYTES], client_nonce[OC_PROOF_NONCE_BYTES];
    uint8_t target[OC_PROOF_TARGET_MAX];
};

static const struct transcript by_client = {.role = "ocache peer 1 client"};
static const struct transcript by_server = {.role = "ocache peer 1 server"};

static struct transcript transcript_of(const struct oc_proof *p, struct transcript t) {
    memcpy(t.server_nonce, p->server_nonce, sizeof t.server_nonce);
    memcpy(t.client_nonce, p->client_nonce, sizeof t.client_nonce);
    memcpy(t.target, p->target, sizeof t.target);
    return t;
}

static bool set_target(struct oc_proof *p, struct oc_span target) {
    if (target.len > sizeof p->target) {
        return false;
    }
    memset(p->target, 0, sizeof p->target);
    if (target.len > 0) {
        memcpy(p->target, target.p, target.len);
    }
    return true;
}

/* The number of bytes; 0 if the text is malformed or too long. */
static size_t decode(struct oc_span text, uint8_t ret[OC_PROOF_TEXT_BYTES]) {
    size_t len = 0;

    if (text.len >= OC_PROOF_TEXT_BYTES || oc_base64_decode(ret, text, &len) != 0) {
        return 0;
    }
    return len;
}

bool oc_proof_nonce(uint8_t ret[OC_PROOF_NONCE_BYTES]) {
    return RAND_bytes(ret, OC_PROOF_NONCE_BYTES) == 1;
}

struct oc_span oc_proof_offer(struct oc_proof *p, struct oc_auth *auth, struct oc_span target,
                              char text[OC_PROOF_TEXT_BYTES]) {
    uint8_t bytes[OFFER_BYTES];

    if (!oc_proof_nonce(p->client_nonce) || !set_target(p, target)) {
        return OC_SPAN_EMPTY;
    }
    struct transcript t = transcript_of(p, by_client);

    if (!oc_auth_sign(auth, oc_span(&t, sizeof t), &p->macs)) {
        return OC_SPAN_EMPTY;
    }
    size_t len = (size_t)p->macs.count * OC_AUTH_MAC_BYTES;

    memcpy(bytes, p->client_nonce, OC_PROOF_NONCE_BYTES);
    memcpy(bytes + OC_PROOF_NONCE_BYTES, p->macs.v, len);
    return oc_span(text, oc_base64_encode(text, oc_span(bytes, OC_PROOF_NONCE_BYTES + len)));
}

bool oc_proof_confirms(const struct oc_proof *p, struct oc_auth *auth, struct oc_span answer) {
    struct transcript t = transcript_of(p, by_server);
    struct oc_auth_macs macs = {.count = 1};
    uint8_t bytes[OC_PROOF_TEXT_BYTES];

    if (decode(answer, bytes) != OC_AUTH_MAC_BYTES) {
        return false;
    }
    memcpy(macs.v[0], bytes, OC_AUTH_MAC_BYTES);
    return oc_auth_verify(auth, oc_span(&t, sizeof t), &macs, NULL);
}

bool oc_proof_parse(struct oc_proof *p, struct oc_span offer, struct oc_span target) {
    uint8_t bytes[OC_PROOF_TEXT_BYTES];
    size_t len = decode(offer, bytes);

    p->macs.count = 0;
    if (len <= OC_PROOF_NONCE_BYTES || len > OFFER_BYTES ||
        (len - OC_PROOF_NONCE_BYTES) % OC_AUTH_MAC_BYTES != 0 || !set_target(p, target)) {
        return false;
    }
    memcpy(p->client_nonce, bytes, OC_PROOF_NONCE_BYTES);
    memcpy(p->macs.v, bytes + OC_PROOF_NONCE_BYTES, len - OC_PROOF_NONCE_BYTES);
    p->macs.count = (unsigned)((len - OC_PROOF_NONCE_BYTES) / OC_AUTH_MAC_BYTES);
    return true;
}

bool oc_proof_accept(const struct oc_proof *p, struct oc_auth *auth, struct oc_grant *ret_grant,
                     char text[OC_PROOF_TEXT_BYTES]) {
    struct transcript asked = transcript_of(p, by_client), answered = transcript_of(p, by_server);
    struct oc_auth_reply reply = {.message = oc_span(&answered, sizeof answered)};

    if (!oc_auth_verify(auth, oc_span(&asked, sizeof asked), &p->macs, &reply)) {
        return false;
    }
    *ret_grant = reply.grant;
    text[oc_base64_encode(text, oc_span(reply.mac, sizeof reply.mac))] = '\0';
    return true;
}
