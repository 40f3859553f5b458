/* The client's side of peer_proof.h. Calls stay in the channel's queue until the server has proved
 * itself, and again after each change of our tokens. If it does not, they end as the proof did. */
#include <string.h>

#include "core/route/target.h"
#include "rpc/client_internal.h"

static void fail_queue(struct oc_channel *ch, int code, struct oc_span why, bool misdirected) {
    while (!oc_list_empty(&ch->queue)) {
        struct oc_client_call *call = OC_CONTAINER(ch->queue.next, struct oc_client_call, link);

        call->unprocessed = true;
        call->misdirected = misdirected;
        call->answered = code == OC_E_UNAUTHENTICATED;
        client_call_end(call, code, NGHTTP2_CANCEL, "%.*s", (int)why.len,
                        why.len > 0 ? (const char *)why.p : "");
    }
}

static void on_message(struct oc_client_call *call, struct oc_span message) {
    (void)message; /* the answer is a header */
    oc_client_call_cancel(call);
}

static void on_closed(struct oc_client_call *call, int code, struct oc_span text) {
    struct oc_channel *ch = oc_client_call_user(call);
    struct client_conn *conn = ch->current;
    bool rejected = call->answered && code != OC_E_UNAVAILABLE && code != OC_E_EXHAUSTED;

    client_channel_dirty(ch);
    if (conn == NULL || conn->proof_call != call) {
        /* The connection is being replaced. A server that went away leaves that to the next. */
        if (call->misdirected || (rejected && code != 0)) {
            fail_queue(ch, rejected ? OC_E_UNAUTHENTICATED : code, text, call->misdirected);
        }
        return;
    }
    conn->proof_call = NULL;
    if (code == 0 && oc_proof_confirms(&conn->proof, ch->cfg.auth,
                                       oc_client_call_header(call, OC_PROOF_HEADER))) {
        conn->trusted = true;
    } else if (conn->proof_generation != oc_auth_generation(ch->cfg.auth)) {
        return; /* the next proof has the new tokens */
    } else if (rejected) {
        fail_queue(ch, OC_E_UNAUTHENTICATED, OC_SPAN_LIT("it has none of this node's tokens"),
                   false);
    } else {
        fail_queue(ch, OC_E_UNAVAILABLE, text, call->misdirected);
    }
}

static struct oc_span target_of(const struct oc_channel *ch) {
    for (size_t i = 0; i < OC_ARRAY_LEN(ch->texts) && ch->texts[i] != NULL; i += 2) {
        if (strcmp(ch->texts[i], OC_TARGET_HEADER) == 0) {
            return oc_span_str(ch->texts[i + 1]);
        }
    }
    return OC_SPAN_EMPTY;
}

static int begin(struct client_conn *conn) {
    static const struct oc_client_events events = {.message = on_message, .closed = on_closed};
    struct oc_channel *ch = conn->ch;
    struct oc_client_call *call = NULL;
    char text[OC_PROOF_TEXT_BYTES];
    struct oc_metadata offer = {OC_PROOF_HEADER,
                                oc_proof_offer(&conn->proof, ch->cfg.auth, target_of(ch), text)};

    if (offer.value.len == 0) {
        return OC_E_EXHAUSTED;
    }
    ch->cfg.max_queued_calls++; /* a full queue must not keep it out */
    int rc = oc_client_call_new(ch, OC_PROOF_PATH, &events, ch, ch->cfg.connect_timeout_ms, &offer,
                                1, &call);

    ch->cfg.max_queued_calls--;
    if (rc != 0) {
        return rc;
    }
    oc_client_call_half_close(call);
    rc = client_conn_start(conn, call);
    if (rc == 0) {
        ch->queued--;
        conn->proof_call = call;
    } else {
        oc_client_call_cancel(call);
    }
    return rc == OC_AGAIN ? 0 : rc; /* another connection takes over */
}

bool client_proof_holds(struct client_conn *conn) {
    struct oc_channel *ch = conn->ch;
    uint64_t generation = oc_auth_generation(ch->cfg.auth);

    if (conn->trusted && conn->proof_generation == generation) {
        return true;
    }
    if (conn->proof_call != NULL) {
        return false;
    }
    conn->trusted = false;
    conn->proof_generation = generation;
    if (conn->nonce_parts != (1u << H2_SETTINGS_NONCE_PARTS) - 1) {
        fail_queue(ch, OC_E_UNAUTHENTICATED, OC_SPAN_LIT("it is no node with tokens"), false);
        conn->proved = true; /* it has answered, and the address may lead elsewhere by now */
        oc_channel_reconnect(ch);
    } else if (begin(conn) != 0) {
        fail_queue(ch, OC_E_EXHAUSTED, OC_SPAN_LIT("out of memory"), false);
    }
    return false;
}
