/* MultiGet, split by the keys' owners.
 *
 * A MultiGet's messages leave in the order of the request's keys: what a member sends ahead of its
 * turn waits, bounded by its stream's window.
 *
 * A member's keys are sent in several calls if they exceed the limit of one message.
 *
 * A Go node has no MultiGet, so it gets a Get for each key when that is due. Its answer does not
 * tell the value's length, which our first message must: the value is gathered. */
#include <stdlib.h>

#include "object/remote/fan.h"

/* A chunk and what is around it. */
#define MESSAGE_MAX ((uint64_t)384 << 10)

/* A Go node sends chunks of 1 MiB. */
#define GET_MESSAGE_MAX ((uint64_t)4 << 20)

enum { KEYS = 1 };
enum { INDEX = 1, FOUND, VERSION, VALUE_LENGTH, CHUNK };

struct many {
    uint32_t count, due;
    bool due_got;                          /* a message of it was passed on */
    struct oc_fan_leg *of[OC_OP_KEYS_MAX]; /* NULL: the key is too long to exist */
    struct oc_span keys[OC_OP_KEYS_MAX];   /* in the fan's request */
    /* The Get for the key that is due: */
    bool asked;
    struct oc_list chunks; /* struct oc_forward_buffer.link: of its value, not sent yet */
    uint64_t value_len;
};

/* A MultiGetResponse, with the index of the member's own request. False: it is malformed. */
static bool read_item(struct oc_forward_buffer *b, struct oc_op_item *ret) {
    struct oc_pb_reader r = oc_pb_reader(oc_span(oc_forward_bytes(b), b->len));
    uint64_t numbers[CHUNK] = {0};
    struct oc_slice chunk = {0};
    struct oc_pb_field f;
    int more;

    while ((more = oc_pb_next(&r, &f)) == 1) {
        if (f.number < CHUNK && f.wire == OC_PB_VARINT) {
            numbers[f.number] = f.value;
        } else if (f.number == CHUNK && f.wire == OC_PB_LEN) {
            chunk = (struct oc_slice){f.bytes.p, f.bytes.len, &b->ref};
        }
    }
    *ret = (struct oc_op_item){.index = (uint32_t)numbers[INDEX],
                               .found = numbers[FOUND] != 0,
                               .value = {.version = numbers[VERSION], .len = numbers[VALUE_LENGTH]},
                               .chunk = chunk};
    return more == 0 && numbers[INDEX] < OC_OP_KEYS_MAX;
}

/* For the key that is due. */
static void send_item(struct oc_fan *fan, struct oc_op_item *item) {
    item->index = ((const struct many *)fan->more)->due;
    oc_svc_count_forwarded(fan->w->svc, false, item->chunk.len);
    fan->blocked = !fan->caller->sink->item(fan->caller, item);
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

/* Copies the data of a GetResponse into chunks. */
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
        struct oc_forward_buffer *b = oc_forward_buffer_new(fan->w->svc, fan->caller, n);

        if (b == NULL) {
            return OC_E_EXHAUSTED;
        }
        memcpy(oc_forward_bytes(b), data.p, n);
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
    struct oc_forward_buffer *b =
        first == NULL ? NULL : OC_CONTAINER(first, struct oc_forward_buffer, link);
    struct oc_op_item item = {.found = found, .value = {.len = m->value_len}};

    if (b != NULL) {
        item.chunk = (struct oc_slice){oc_forward_bytes(b), b->len, &b->ref};
    }
    send_item(fan, &item);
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
    struct oc_op_item item = {0};

    if (leg == NULL) {
        send_item(fan, &item);
        return !fan->over && next_key(fan);
    }
    if (leg->kind == &get_kind || (leg->code == OC_E_UNIMPLEMENTED && !m->due_got)) {
        return get_step(fan, leg);
    }
    if (!oc_list_empty(&leg->got)) {
        struct oc_forward_buffer *b = OC_CONTAINER(leg->got.next, struct oc_forward_buffer, link);

        if (!read_item(b, &item) || item.index >= leg->count || leg->indices[item.index] < m->due) {
            oc_fan_end(fan, OC_E_INTERNAL, oc_span_str(oc_fan_malformed));
            return false;
        }
        if (leg->indices[item.index] == m->due) {
            m->due_got = true;
            oc_fan_took(leg, b);
            send_item(fan, &item);
            oc_forward_buffer_put(b);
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

    if (key.len > OC_KEY_MAX) {
        m->count++;
        return 0;
    }
    uint32_t owner = oc_fan_owner(fan, key);
    struct oc_fan_leg *leg = by_member[owner];
    size_t n = oc_pb_len_size(KEYS, key.len) + key.len;

    if (leg == NULL || leg->request.len + n > OC_SVC_REQUEST_MAX) {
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
    if (oc_buf_reserve(&leg->request, n) != 0) {
        return OC_E_EXHAUSTED;
    }
    struct oc_pb_writer w = oc_pb_writer(leg->request.data + leg->request.len, n);
    oc_pb_put_bytes(&w, KEYS, key);
    leg->request.len += n;
    return 0;
}

void oc_forward_multi_get(struct oc_op *caller, const struct oc_span *keys, size_t count) {
    size_t bytes = 0;

    for (size_t i = 0; i < count; i++) {
        bytes += keys[i].len;
    }
    struct oc_fan *fan = oc_fan_new(caller, &multi_kind, bytes);
    if (fan == NULL) {
        return;
    }
    struct oc_fan_leg **by_member =
        (struct oc_fan_leg **)calloc(fan->member_count, sizeof *by_member);
    struct many *m = (struct many *)calloc(1, sizeof *m);
    int e = OC_E_EXHAUSTED;
    fan->more = m;
    if (m != NULL) {
        oc_list_init(&m->chunks);
        e = by_member == NULL ? e : oc_buf_reserve(&fan->request, bytes + 1);
    }
    for (size_t i = 0; e == 0 && i < count; i++) { /* each leg sends a request of its own */
        struct oc_span copy = oc_span(fan->request.data + fan->request.len, keys[i].len);

        e = oc_buf_append(&fan->request, keys[i].p, keys[i].len);
        e = e == 0 ? add_key(fan, by_member, copy) : e;
    }
    free(by_member);
    if (e != 0) {
        oc_fan_end(fan, e, oc_span_str(oc_forward_no_room));
        return;
    }
    oc_fan_run(fan);
}
