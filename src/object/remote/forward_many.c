/* MultiGet, split by the keys' owners.
 *
 * A MultiGet's messages leave in the order of the request's keys: what a member sends ahead of its
 * turn waits, bounded by its stream's window.
 *
 * A Go node has no MultiGet, so it gets a Get for each key when that is due. Its answer does not
 * tell the value's length, which our first message must: the value is gathered. */
#include <stdlib.h>

#include "base/hash.h"
#include "object/remote/fan.h"
#include "object/route/route.h"

#define KEYS_MAX 1000u
/* A chunk and what is around it. */
#define MESSAGE_MAX ((uint64_t)384 << 10)

/* A Go node sends chunks of 1 MiB. */
#define GET_MESSAGE_MAX ((uint64_t)4 << 20)
#define HEAD_MAX        32u /* index, found, value_length and the chunk's length */

enum { KEYS = 1 };
enum { INDEX = 1, FOUND, VERSION, VALUE_LENGTH, CHUNK };

struct many {
    uint32_t count, due;
    bool due_got; /* a message of it was passed on */
    struct oc_fan_leg *of[KEYS_MAX];
    struct oc_span keys[KEYS_MAX]; /* in the fan's request */
    /* The Get for the key that is due: */
    bool asked;
    struct oc_list chunks; /* struct oc_forward_buffer.link: of its value, not sent yet */
    uint64_t value_len;
};

/* The message's index, and the bytes behind it. */
static bool split_index(const struct oc_forward_buffer *b, uint64_t *ret_index,
                        struct oc_span *ret_rest) {
    struct oc_span m = oc_span(oc_forward_bytes((struct oc_forward_buffer *)(uintptr_t)b), b->len);
    struct oc_pb_reader r = oc_pb_reader(m);
    struct oc_pb_field f;

    *ret_index = 0;
    *ret_rest = m;
    if (m.len == 0) {
        return true;
    }
    if (oc_pb_next(&r, &f) != 1) {
        return false;
    }
    if (f.number == INDEX && f.wire == OC_PB_VARINT) {
        *ret_index = f.value;
        *ret_rest = oc_span(r.p, (size_t)(r.end - r.p));
    }
    return true;
}

static void send_indexed(struct oc_fan *fan, struct oc_fan_leg *leg, struct oc_forward_buffer *b,
                         uint32_t index, struct oc_span rest) {
    uint8_t head[OC_FORWARD_ROOM];
    struct oc_pb_writer w = oc_pb_writer(head, sizeof head);

    oc_pb_put_int64_opt(&w, INDEX, index);
    size_t n = (size_t)(w.p - head);
    uint8_t *at = (uint8_t *)(uintptr_t)rest.p - n; /* the room is in front of it */
    memcpy(at, head, n);
    struct oc_slice slice = {at, n + rest.len, &b->ref};
    oc_svc_count_forwarded(fan->w->svc, false, rest.len);
    oc_fan_took(leg, b);
    fan->blocked = rest.len + n <= 4096 ? !oc_call_send_copy(fan->call, oc_span(at, n + rest.len))
                                        : !oc_call_send(fan->call, &slice, 1);
    oc_forward_buffer_put(b);
}

/* False: that was the last key, and the fan has ended. */
static bool next_key(struct oc_fan *fan) {
    struct many *m = (struct many *)fan->more;

    m->due_got = m->asked = false;
    m->value_len = 0;
    if (++m->due == m->count) {
        oc_fan_end(fan, 0, OC_SPAN_EMPTY);
    }
    return !fan->over;
}

/* ---- a key of a Go node ---- */

static const struct oc_fan_kind get_kind = {.path = "/cache.CacheService/Get",
                                            .max_message_bytes = GET_MESSAGE_MAX};

/* Copies the data of a GetResponse into chunks, each with room for its message's head. */
static int gather(struct oc_fan *fan, struct oc_span message) {
    struct many *m = (struct many *)fan->more;
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_span data = OC_SPAN_EMPTY;
    struct oc_pb_field f;
    int more;

    while ((more = oc_pb_next(&r, &f)) == 1) {
        data = f.number == OC_CACHE_GET_RESPONSE_DATA && f.wire == OC_PB_LEN ? f.bytes : data;
    }
    if (more != 0) {
        return OC_E_INTERNAL;
    }
    m->value_len += data.len;
    if (m->value_len > fan->w->svc->cfg.buffer_bytes / 4) { /* half of the forwarding buffers */
        return OC_E_EXHAUSTED;
    }
    while (data.len > 0) {
        size_t n = data.len < OC_FORWARD_BYTES ? data.len : OC_FORWARD_BYTES;
        struct oc_forward_buffer *b = oc_forward_buffer_new(fan->w->svc, HEAD_MAX + n);

        if (b == NULL) {
            return OC_E_EXHAUSTED;
        }
        memcpy(oc_forward_bytes(b) + HEAD_MAX, data.p, n);
        b->len = n;
        oc_list_push_back(&m->chunks, &b->link);
        data = oc_span(data.p + n, data.len - n);
    }
    return 0;
}

/* The next chunk, or the one message of an empty or absent value. The version is unknown. */
static void send_gathered(struct oc_fan *fan, bool found) {
    struct many *m = (struct many *)fan->more;
    struct oc_list *first = oc_list_pop_front(&m->chunks);
    uint8_t head[HEAD_MAX];
    struct oc_pb_writer w = oc_pb_writer(head, sizeof head);

    oc_pb_put_int64_opt(&w, INDEX, m->due);
    oc_pb_put_int64_opt(&w, FOUND, found);
    oc_pb_put_int64_opt(&w, VALUE_LENGTH, (int64_t)m->value_len);
    if (first == NULL) {
        fan->blocked = !oc_call_send_copy(fan->call, oc_span(head, (size_t)(w.p - head)));
        return;
    }
    struct oc_forward_buffer *b = OC_CONTAINER(first, struct oc_forward_buffer, link);
    oc_pb_put_len(&w, CHUNK, b->len);
    size_t n = (size_t)(w.p - head);
    struct oc_slice slice = {memcpy(oc_forward_bytes(b) + HEAD_MAX - n, head, n), n + b->len,
                             &b->ref};
    oc_svc_count_forwarded(fan->w->svc, false, b->len);
    fan->blocked = !oc_call_send(fan->call, &slice, 1);
    oc_forward_buffer_put(b);
}

/* As multi_step. */
static bool get_step(struct oc_fan *fan, struct oc_fan_leg *leg) {
    static const char no_room[] =
        "a value of a Go node does not fit in the forwarding buffers: read it with Get";
    struct many *m = (struct many *)fan->more;
    int r = 0;

    if (!m->asked) {
        m->asked = true;
        r = oc_fan_key_request(&leg->request, m->keys[m->due]);
        if (r == 0) {
            oc_fan_again(leg, &get_kind);
        }
    }
    while (r == 0 && !oc_list_empty(&leg->got)) {
        struct oc_forward_buffer *b = OC_CONTAINER(leg->got.next, struct oc_forward_buffer, link);

        r = gather(fan, oc_fan_message(leg));
        oc_fan_took(leg, b);
        oc_forward_buffer_put(b);
    }
    if (r != 0) {
        oc_fan_end(fan, r, oc_span_str(r == OC_E_EXHAUSTED ? no_room : oc_fan_malformed));
        return false;
    }
    if (!leg->ended) {
        return false;
    }
    if (leg->code != 0 && (leg->code != OC_E_NOT_FOUND || m->value_len > 0)) {
        oc_fan_fail(leg);
        return false;
    }
    send_gathered(fan, leg->code == 0);
    return !oc_list_empty(&m->chunks) || next_key(fan);
}

/* ---- the call ---- */

/* The next step for the key that is due. False: nothing can be done now, or the fan has ended. */
static bool multi_step(struct oc_fan *fan) {
    struct many *m = (struct many *)fan->more;
    struct oc_fan_leg *leg = m->of[m->due];
    uint64_t index;
    struct oc_span rest;

    if (leg->kind == &get_kind || (leg->code == OC_E_UNIMPLEMENTED && !m->due_got)) {
        return get_step(fan, leg);
    }
    if (!oc_list_empty(&leg->got)) {
        struct oc_forward_buffer *b = OC_CONTAINER(leg->got.next, struct oc_forward_buffer, link);

        if (!split_index(b, &index, &rest) || index >= leg->count || leg->indices[index] < m->due) {
            oc_fan_end(fan, OC_E_INTERNAL, oc_span_str(oc_fan_malformed));
            return false;
        }
        if (leg->indices[index] == m->due) {
            m->due_got = true;
            send_indexed(fan, leg, b, m->due, rest);
            return true;
        }
    } else if (!leg->ended) {
        return false;
    } else if (leg->code != 0) {
        oc_fan_fail(leg);
        return false;
    }
    if (!m->due_got) {
        oc_fan_end(fan, OC_E_INTERNAL, OC_SPAN_LIT("another node did not answer for all keys"));
        return false;
    }
    return next_key(fan);
}

static void multi_progress(struct oc_fan *fan) {
    while (!fan->blocked && !fan->over && multi_step(fan)) {
    }
}

static void many_done(struct oc_fan *fan) {
    struct many *m = (struct many *)fan->more;
    struct oc_list *first;

    while (m != NULL && (first = oc_list_pop_front(&m->chunks)) != NULL) {
        oc_forward_buffer_put(OC_CONTAINER(first, struct oc_forward_buffer, link));
    }
    free(m);
}

static const struct oc_fan_kind multi_kind = {.path = "/ocache.v1.Objects/MultiGet",
                                              .max_message_bytes = MESSAGE_MAX,
                                              /* All: who waits for its turn must not keep the one
                                               * whose turn it is from being asked. */
                                              .at_once = UINT32_MAX,
                                              .patient = true,
                                              .progress = multi_progress,
                                              .done = many_done};

static int add_key(struct oc_fan *fan, struct oc_fan_leg **by_member, struct oc_span key) {
    struct many *m = (struct many *)fan->more;
    uint32_t owner = oc_ring_owner(fan->view, oc_fnv1a32(key));
    struct oc_fan_leg *leg = by_member[owner];

    if (leg == NULL) {
        leg = by_member[owner] = oc_fan_add(fan, owner);
    }
    if (leg->count == leg->cap) {
        uint32_t cap = leg->cap == 0 ? 16 : leg->cap * 2;
        uint32_t *more = (uint32_t *)realloc(leg->indices, cap * sizeof *more);

        if (more == NULL) {
            return OC_E_EXHAUSTED;
        }
        leg->indices = more;
        leg->cap = cap;
    }
    leg->indices[leg->count++] = m->count;
    m->keys[m->count] = key;
    m->of[m->count++] = leg;
    size_t n = oc_pb_len_size(KEYS, key.len) + key.len;
    if (oc_buf_reserve(&leg->request, n) != 0) {
        return OC_E_EXHAUSTED;
    }
    struct oc_pb_writer w = oc_pb_writer(leg->request.data + leg->request.len, n);
    oc_pb_put_bytes(&w, KEYS, key);
    leg->request.len += n;
    return 0;
}

/* How many keys; beyond KEYS_MAX or malformed: served (and refused) here. */
static bool well_formed(struct oc_span message) {
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_pb_field f;
    struct oc_span key;
    uint32_t count = 0;
    int more;

    while ((more = oc_pb_next(&r, &f)) == 1) {
        if (f.number == KEYS && (oc_pb_as_string(&f, &key) != 0 || ++count > KEYS_MAX)) {
            return false;
        }
    }
    return more == 0 && count > 0;
}

void oc_forward_multi_get(struct oc_call *call, struct oc_span message) {
    struct oc_pb_field f;
    unsigned hops;

    if (!well_formed(message) || !oc_svc_route_all(call, &hops)) {
        if (!oc_call_finished(call)) {
            oc_svc_route_here(call)->message(call, message);
        }
        return;
    }
    struct oc_fan *fan = oc_fan_new(call, &multi_kind, hops, message);
    if (fan == NULL) {
        return;
    }
    struct oc_fan_leg **by_member =
        (struct oc_fan_leg **)calloc(fan->view->member_count, sizeof *by_member);
    struct many *m = (struct many *)calloc(1, sizeof *m);
    int e = OC_E_EXHAUSTED;
    fan->more = m;
    if (m != NULL) {
        oc_list_init(&m->chunks);
        e = by_member == NULL ? e : oc_buf_append(&fan->request, message.p, message.len);
    }
    struct oc_pb_reader r = oc_pb_reader(oc_buf_span(&fan->request));
    while (e == 0 && oc_pb_next(&r, &f) == 1) {
        e = f.number == KEYS ? add_key(fan, by_member, f.bytes) : 0;
    }
    free(by_member);
    if (e != 0) {
        oc_fan_end(fan, e, oc_span_str(oc_forward_no_room));
        return;
    }
    oc_fan_run(fan);
}

void oc_forward_multi_writable(struct oc_call *call) {
    struct oc_fan *fan = (struct oc_fan *)oc_call_user(call);

    if (fan != NULL) {
        fan->blocked = false;
        oc_fan_run(fan);
    }
}
