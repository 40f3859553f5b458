/* MultiGet, split by the keys' owners, and DeletePrefix, which asks all members.
 *
 * A MultiGet's messages leave in the order of the request's keys: what a member sends ahead of its
 * turn waits, bounded by its stream's window. */
#include <stdlib.h>

#include "base/hash.h"
#include "object/fan.h"
#include "object/route.h"

#define KEYS_MAX 1000u
/* A chunk and what is around it. */
#define MESSAGE_MAX ((uint64_t)384 << 10)

enum { KEYS = 1 };
enum { INDEX = 1 };

struct many {
    uint32_t count, due;
    bool due_got; /* a message of it was passed on */
    struct oc_fan_leg *of[KEYS_MAX];
};

/* ---- MultiGet ---- */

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

/* The next step for the key that is due. False: nothing can be done now, or the fan has ended. */
static bool multi_step(struct oc_fan *fan) {
    struct many *m = (struct many *)fan->more;
    struct oc_fan_leg *leg = m->of[m->due];
    uint64_t index;
    struct oc_span rest;

    if (!oc_list_empty(&leg->got)) {
        struct oc_forward_buffer *b = OC_CONTAINER(leg->got.next, struct oc_forward_buffer, link);

        if (!split_index(b, &index, &rest) || index >= leg->count || leg->indices[index] < m->due) {
            oc_fan_end(fan, OC_E_INTERNAL, OC_SPAN_LIT("malformed response from another node"));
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
        oc_fan_end(fan, leg->code, leg->text == NULL ? OC_SPAN_EMPTY : oc_span_str(leg->text));
        return false;
    }
    if (!m->due_got) {
        oc_fan_end(fan, OC_E_INTERNAL, OC_SPAN_LIT("another node did not answer for all keys"));
        return false;
    }
    m->due++;
    m->due_got = false;
    if (m->due == m->count) {
        oc_fan_end(fan, 0, OC_SPAN_EMPTY);
        return false;
    }
    return true;
}

static void multi_progress(struct oc_fan *fan) {
    while (!fan->blocked && !fan->over && multi_step(fan)) {
    }
}

static void many_done(struct oc_fan *fan) {
    free(fan->more);
}

static const struct oc_fan_kind multi_kind = {.path = "/ocache.v1.Objects/MultiGet",
                                              .max_message_bytes = MESSAGE_MAX,
                                              /* All: who waits for its turn must not keep the one
                                               * whose turn it is from being asked. */
                                              .at_once = UINT32_MAX,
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
    struct oc_pb_reader r = oc_pb_reader(message);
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
    int e = 0;
    fan->more = calloc(1, sizeof(struct many));
    if (by_member == NULL || fan->more == NULL) {
        e = OC_E_EXHAUSTED;
    }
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

/* ---- DeletePrefix ---- */

static void delete_progress(struct oc_fan *fan) {
    uint8_t reply[OC_PB_VARINT_MAX + 1];
    struct oc_pb_writer w = oc_pb_writer(reply, sizeof reply);
    uint64_t deleted = 0;

    if (fan->ended < fan->leg_count) {
        return; /* also when one has failed: the others' deletions are to be complete */
    }
    for (uint32_t i = 0; i < fan->leg_count; i++) {
        struct oc_fan_leg *leg = &fan->legs[i];
        struct oc_pb_field f;

        if (leg->code != 0) {
            oc_fan_end(fan, leg->code, leg->text == NULL ? OC_SPAN_EMPTY : oc_span_str(leg->text));
            return;
        }
        if (!oc_list_empty(&leg->got)) {
            struct oc_forward_buffer *b =
                OC_CONTAINER(leg->got.next, struct oc_forward_buffer, link);
            struct oc_pb_reader r = oc_pb_reader(oc_span(oc_forward_bytes(b), b->len));

            while (oc_pb_next(&r, &f) == 1) {
                deleted += f.number == 1 ? f.value : 0;
            }
        }
    }
    oc_pb_put_int64_opt(&w, 1, (int64_t)deleted);
    (void)oc_call_send_copy(fan->call, oc_span(reply, (size_t)(w.p - reply))); /* the only one */
    oc_fan_end(fan, 0, OC_SPAN_EMPTY);
}

static const struct oc_fan_kind delete_kind = {.path = "/ocache.v1.Objects/DeletePrefix",
                                               .max_message_bytes = 4096,
                                               .at_once = OC_FAN_AT_ONCE,
                                               .unary = true,
                                               .patient = true,
                                               .progress = delete_progress};

static bool names_nothing(struct oc_span message) {
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_pb_field f;
    bool something = false;
    int more;

    while ((more = oc_pb_next(&r, &f)) == 1) {
        something =
            something || (f.number == 1 && f.bytes.len > 0) || (f.number == 2 && f.value != 0);
    }
    return more < 0 || !something;
}

void oc_forward_delete_prefix(struct oc_call *call, struct oc_span message) {
    unsigned hops;

    if (names_nothing(message) || !oc_svc_route_all(call, &hops)) {
        if (!oc_call_finished(call)) {
            oc_svc_route_here(call)->message(call, message); /* one node's, or refused */
        }
        return;
    }
    struct oc_fan *fan = oc_fan_new(call, &delete_kind, hops, message);
    if (fan == NULL) {
        return;
    }
    if (oc_buf_append(&fan->request, message.p, message.len) != 0) {
        oc_fan_end(fan, OC_E_EXHAUSTED, oc_span_str(oc_forward_no_room));
        return;
    }
    for (uint32_t i = 0; i < fan->view->member_count; i++) {
        if (fan->view->members[i].routed) {
            (void)oc_fan_add(fan, i);
        }
    }
    oc_fan_run(fan);
}
