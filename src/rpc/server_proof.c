/* The server's side of peer_proof.h. A connection keeps the client's offer, which is judged again
 * whenever the tokens change. So a removed token stops working at once. */
#include <stdlib.h>

#include "core/route/target.h"
#include "rpc/server_internal.h"

struct server_peer {
    struct oc_proof proof;
    uint64_t generation; /* of the tokens by which it was judged */
    bool accepted;
    struct oc_grant grant;
    char answer[OC_PROOF_TEXT_BYTES];
};

static void judge(struct server_peer *peer, struct oc_auth *auth) {
    peer->generation = oc_auth_generation(auth);
    peer->accepted = oc_proof_accept(&peer->proof, auth, &peer->grant, peer->answer);
}

void server_proof_answer(struct oc_call *call) {
    struct server_conn *conn = call->conn;

    if (conn->peer_proof == NULL) {
        conn->peer_proof = calloc(1, sizeof *conn->peer_proof);
    }
    struct server_peer *peer = conn->peer_proof;

    if (peer == NULL) {
        server_call_finish_str(call, OC_E_EXHAUSTED, "out of memory");
        return;
    }
    memcpy(peer->proof.server_nonce, conn->nonce, sizeof conn->nonce);
    /* A malformed offer proves no token. */
    (void)oc_proof_parse(&peer->proof, oc_call_header(call, OC_PROOF_HEADER),
                         oc_call_header(call, OC_TARGET_HEADER));
    judge(peer, conn->w->s->cfg.peer_auth);
    if (!peer->accepted) {
        server_call_finish_str(call, OC_E_UNAUTHENTICATED, "it has none of this node's tokens");
    } else if (oc_call_add_header(call, OC_PROOF_HEADER, oc_span_str(peer->answer)) != 0) {
        server_call_finish_str(call, OC_E_EXHAUSTED, "out of memory");
    } else {
        server_call_finish(call, 0, OC_SPAN_EMPTY);
    }
}

const struct oc_grant *server_proof_grant(struct server_conn *conn) {
    struct server_peer *peer = conn->peer_proof;
    struct oc_auth *auth = conn->w->s->cfg.peer_auth;

    if (peer->generation != oc_auth_generation(auth)) {
        judge(peer, auth);
    }
    return peer->accepted ? &peer->grant : NULL;
}
