/* Conversations over streams: push/pull in both roles, pings, user messages. */
#include "core/swim/swim_int.h"

static int put(struct oc_buf *out, enum oc_ml_type type, const struct oc_ml_msg *m) {
    size_t n = oc_ml_encode(type, m, NULL, 0);
    int r = oc_buf_reserve(out, n);

    if (r == OC_OK) {
        (void)oc_ml_encode(type, m, out->data + out->len, n);
        out->len += n;
    }
    return r;
}

/* `to` is NULL for a reply. */
int oc_swim_push_pull(struct oc_swim *s, const struct oc_swim_addr *to, bool join,
                      struct oc_span user_state, struct oc_buf *out) {
    uint8_t tag[SWIM_TAG_BYTES];
    struct oc_ml_msg head = {
        .nodes = s->count,
        .user_state_len = user_state.len,
        .join = join,
        .payload = swim_tag(s, to == NULL ? OC_SPAN_EMPTY : swim_name_at(s, to), join, tag)};
    int r = put(out, OC_ML_PUSH_PULL, &head);

    for (uint32_t i = 0; i < s->count && r == OC_OK; i++) {
        const struct oc_swim_member *m = s->members[i];
        struct oc_ml_msg state = swim_alive_msg(m);

        state.name = m->name;
        state.state = (uint8_t)m->state;
        r = put(out, OC_ML_NODE_STATE, &state);
    }
    return r == OC_OK ? oc_buf_append(out, user_state.p, user_state.len) : r;
}

/* A push/pull in pieces: its header, the bytes of its node states, its user state. */
struct parts {
    struct oc_ml_msg head;
    struct oc_span nodes;
    struct oc_span user_state;
};

/* All of it is well-formed and within the limits, or nothing is done with it. */
static int split(const struct oc_swim *s, struct oc_span body, struct parts *ret) {
    struct oc_ml_msg m;
    size_t at;
    int r = oc_ml_decode(OC_ML_PUSH_PULL, body, &ret->head, &at, NULL);

    if (r != OC_OK || ret->head.user_state_len > s->cfg.state_max_bytes) {
        return OC_E_INVALID;
    }
    size_t start = at;

    for (uint64_t i = 0; i < ret->head.nodes; i++) {
        size_t used;

        if (oc_ml_decode(OC_ML_NODE_STATE, oc_span(body.p + at, body.len - at), &m, &used, NULL) !=
            OC_OK) {
            return OC_E_INVALID;
        }
        at += used;
    }
    if (body.len - at < ret->head.user_state_len) {
        return OC_E_INVALID;
    }
    ret->nodes = oc_span(body.p + start, at - start);
    ret->user_state = oc_span(body.p + at, (size_t)ret->head.user_state_len);
    return OC_OK;
}

static void merge(struct oc_swim *s, const struct parts *p, struct oc_now now) {
    struct oc_span left = p->nodes;
    bool somebody = false;

    for (uint64_t i = 0; i < p->head.nodes; i++) {
        struct oc_ml_msg m;
        size_t used;

        OC_CHECK(oc_ml_decode(OC_ML_NODE_STATE, left, &m, &used, NULL) == OC_OK);
        left = oc_span(left.p + used, left.len - used);
        somebody = somebody || !oc_span_equal(m.name, s->self->name);
        swim_node_state(s, &m, now);
    }
    if (somebody) { /* talking to oneself is no join */
        swim_joined(s, now);
    }
}

/* What a compressed message is about; others are as they are. */
static int unwrap(struct oc_swim *s, struct oc_span *message) {
    struct oc_ml_msg m;

    if (message->len == 0 || message->p[0] != OC_ML_COMPRESS) {
        return message->len == 0 ? OC_E_INVALID : OC_OK;
    }
    if (oc_ml_decode(OC_ML_COMPRESS, oc_span(message->p + 1, message->len - 1), &m, NULL, NULL) !=
        OC_OK) {
        return OC_E_INVALID;
    }
    int r = swim_unpack(s, &m, message);

    return r == OC_OK && message->len > 0 ? OC_OK : OC_E_INVALID;
}

static int stream_user(struct oc_swim *s, struct oc_span body) {
    struct oc_ml_msg m;
    size_t used;

    if (oc_ml_decode(OC_ML_USER, body, &m, &used, NULL) != OC_OK ||
        body.len - used < m.user_msg_len) {
        return OC_E_INVALID;
    }
    swim_user(s, oc_span(body.p + used, (size_t)m.user_msg_len));
    return OC_OK;
}

static int stream_ping(struct oc_swim *s, struct oc_span body, struct oc_buf *reply) {
    struct oc_ml_msg m;
    int r = oc_ml_decode(OC_ML_PING, body, &m, NULL, NULL);

    if (r != OC_OK) {
        return r;
    }
    if (m.node.len > 0 && !oc_span_equal(m.node, s->self->name)) {
        s->stats.misdirected++;
        return OC_E_INVALID;
    }
    struct oc_ml_msg ack = {.seq_no = m.seq_no};

    return put(reply, OC_ML_ACK, &ack);
}

/* A reply with our tag and no state, so that the peer sees why. */
static int refuse_other_home(struct oc_swim *s, struct oc_buf *reply) {
    uint8_t tag[SWIM_TAG_BYTES];
    struct oc_ml_msg head = {.payload = swim_tag(s, OC_SPAN_EMPTY, false, tag)};

    return put(reply, OC_ML_PUSH_PULL, &head);
}

/* Our state goes out as it was before theirs came in. */
static int stream_push_pull(struct oc_swim *s, struct oc_span body, struct oc_span user_state,
                            struct oc_buf *reply, struct oc_span *ret_user_state,
                            struct oc_now now) {
    struct parts p;
    int r = split(s, body, &p);

    if (r == OC_OK && !swim_tag_admits(s, p.head.payload, false)) {
        return swim_tag_has_other_home(s, p.head.payload) ? refuse_other_home(s, reply)
                                                          : OC_E_PERMISSION;
    }
    r = r == OC_OK ? oc_swim_push_pull(s, NULL, p.head.join, user_state, reply) : r;
    if (r == OC_OK) {
        s->stats.push_pulls_in++;
        merge(s, &p, now);
        *ret_user_state = p.user_state;
    }
    return r;
}

int oc_swim_stream(struct oc_swim *s, struct oc_span message, struct oc_span user_state,
                   struct oc_buf *reply, struct oc_span *ret_user_state, struct oc_now now) {
    struct oc_ml_msg err = {.error = OC_SPAN_LIT("malformed message")};
    int r = OC_E_INVALID;

    swim_begin(s);
    *ret_user_state = OC_SPAN_EMPTY;
    if (unwrap(s, &message) == OC_OK) {
        struct oc_span body = oc_span(message.p + 1, message.len - 1);

        switch (message.p[0]) {
        case OC_ML_PING:
            r = stream_ping(s, body, reply);
            break;
        case OC_ML_PUSH_PULL:
            r = stream_push_pull(s, body, user_state, reply, ret_user_state, now);
            break;
        case OC_ML_USER:
            r = stream_user(s, body);
            break;
        default:
            s->stats.unknown_type++;
            return OC_E_INVALID; /* closed without a word, as peers do */
        }
    }
    if (r == OC_E_PERMISSION) {
        err.error = OC_SPAN_LIT("this node belongs to another cluster");
        (void)put(reply, OC_ML_ERR, &err);
        return OC_E_INVALID;
    }
    if (r != OC_OK) {
        s->stats.malformed++;
        reply->len = 0;
        (void)put(reply, OC_ML_ERR, &err);
    } else {
        swim_heard(s, now);
    }
    return r;
}

int oc_swim_push_pull_reply(struct oc_swim *s, struct oc_span message,
                            struct oc_span *ret_user_state, struct oc_now now) {
    struct parts p;

    swim_begin(s);
    *ret_user_state = OC_SPAN_EMPTY;
    if (unwrap(s, &message) != OC_OK || message.p[0] != OC_ML_PUSH_PULL ||
        split(s, oc_span(message.p + 1, message.len - 1), &p) != OC_OK) {
        s->stats.push_pulls_failed++;
        return OC_E_INVALID;
    }
    if (!swim_tag_admits(s, p.head.payload, true)) {
        s->stats.push_pulls_failed++;
        return swim_tag_has_other_home(s, p.head.payload) ? OC_E_PERMISSION : OC_E_INVALID;
    }
    swim_heard(s, now);
    merge(s, &p, now);
    *ret_user_state = p.user_state;
    return OC_OK;
}

void oc_swim_push_pull_failed(struct oc_swim *s) {
    s->stats.push_pulls_failed++;
}

void oc_swim_stream_ack(struct oc_swim *s, struct oc_span message, struct oc_now now) {
    struct oc_ml_msg m;

    swim_begin(s);
    if (unwrap(s, &message) != OC_OK || message.p[0] != OC_ML_ACK ||
        oc_ml_decode(OC_ML_ACK, oc_span(message.p + 1, message.len - 1), &m, NULL, NULL) != OC_OK) {
        s->stats.malformed++;
        return;
    }
    swim_heard(s, now);
    swim_on_ack(s, &m, now);
}
