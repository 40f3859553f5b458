/* The writes of a batch start in order, each in a free slot. One whose key is in a slot already
 * waits for that, and so do all after it. */
#include "object/op/batch.h"

#include <stdlib.h>

#include "base/hash.h"
#include "object/op/service.h"

#define SLOTS       64u
#define SLICE_BYTES ((size_t)2 << 20) /* of keys and values; then other requests go first */

struct batch_slot {
    struct oc_op op;
    struct op_batch *batch;
    struct oc_span rest; /* of the value */
    uint32_t index;
};

struct op_batch {
    struct oc_list link;  /* first: oc_svc_free_later */
    struct oc_op *caller; /* NULL once it is over */
    struct oc_svc_charge charged;
    struct oc_op_entry *entries;
    size_t count, next;
    size_t slice_bytes;
    struct oc_timer pause;
    uint64_t busy; /* a bit for each slot */
    uint64_t hashes[SLOTS];
    bool starting; /* start_more is running */
    struct batch_slot slots[];
};

static void start_more(struct op_batch *b);

static void cancel(void *state) {
    struct op_batch *b = state;
    struct oc_svc_worker *w = OC_TAKE(b->caller)->w;

    for (uint64_t left = b->busy; left != 0; left &= left - 1) {
        oc_op_cancel(&b->slots[__builtin_ctzll(left)].op);
    }
    oc_timer_done(&b->pause);
    oc_svc_discharge(&w->svc->forward, &b->charged);
    oc_svc_free_later(w, &b->link);
}

static void feed(struct oc_op *op) {
    struct batch_slot *s = OC_CONTAINER(op, struct batch_slot, op);
    bool more = true;

    while (more && s->rest.len > 0 && !op->over) {
        struct oc_span piece =
            oc_span(s->rest.p, s->rest.len < OC_CHUNK_BYTES ? s->rest.len : OC_CHUNK_BYTES);

        s->rest = oc_span(piece.p + piece.len, s->rest.len - piece.len);
        more = oc_op_write(op, piece, s->rest.len);
    }
    if (s->rest.len == 0) {
        oc_op_finish(op, NULL);
    }
}

static void on_writable(struct oc_op *op) {
    struct op_batch *b = OC_CONTAINER(op, struct batch_slot, op)->batch;
    bool starting = b->starting;

    b->starting = true; /* the slot must not be used again meanwhile */
    feed(op);
    b->starting = starting;
    start_more(b);
}

static void on_end(struct oc_op *op, const struct oc_op_result *result) {
    struct batch_slot *s = OC_CONTAINER(op, struct batch_slot, op);
    struct op_batch *b = s->batch;

    b->busy &= ~(UINT64_C(1) << (s - b->slots));
    b->caller->sink->written(b->caller, s->index, result);
    start_more(b);
}

static void on_pause_over(struct oc_timer *timer) {
    struct op_batch *b = OC_CONTAINER(timer, struct op_batch, pause);

    b->slice_bytes = 0;
    start_more(b);
}

/* Without memory for the timer it goes on at once. */
static bool pauses(struct op_batch *b) {
    return b->slice_bytes >= SLICE_BYTES &&
           (oc_timer_running(&b->pause) || oc_timer_start(&b->pause, 0, 0) == 0);
}

/* False: it has to wait. */
static bool start_next(struct op_batch *b) {
    static const struct oc_op_sink sink = {.writable = on_writable, .end = on_end};
    const struct oc_op_entry *e = &b->entries[b->next];
    const struct oc_ops *ops = b->caller->w->svc->ops;
    uint64_t hash = oc_hash_key(e->key);

    for (uint64_t left = b->busy; left != 0; left &= left - 1) {
        if (b->hashes[__builtin_ctzll(left)] == hash) {
            return false;
        }
    }
    unsigned i = (unsigned)__builtin_ctzll(~b->busy);
    struct batch_slot *s = &b->slots[i];

    b->busy |= UINT64_C(1) << i;
    b->hashes[i] = hash;
    s->batch = b;
    s->index = (uint32_t)b->next++;
    s->rest = e->value;
    b->slice_bytes += e->key.len + e->value.len;
    oc_op_init_child(&s->op, b->caller, &sink);
    s->op.grant = b->caller->grant;
    s->op.admitted = true;
    if (e->is_delete) {
        ops->del(&s->op, e->key, &e->meta);
    } else {
        ops->put(&s->op, e->key, &e->meta);
        feed(&s->op);
    }
    return true;
}

static void start_more(struct op_batch *b) {
    if (b->starting) {
        return;
    }
    b->starting = true;
    while (b->caller != NULL && b->next < b->count && b->busy != UINT64_MAX && !pauses(b) &&
           start_next(b)) {
    }
    b->starting = false;
    if (b->caller != NULL && b->next == b->count && b->busy == 0) {
        struct oc_op *caller = b->caller;

        cancel(b);
        oc_op_end(caller, &(struct oc_op_result){0});
    }
}

static void copy_span(struct oc_span *span, uint8_t **at) {
    if (span->len > 0) {
        span->p = memcpy(*at, span->p, span->len);
        *at += span->len;
    }
}

void oc_op_write_batch(struct oc_op *op, const struct oc_op_entry *entries, size_t count) {
    static const struct oc_op_driver driver = {.cancel = cancel};
    struct oc_svc_account *account = &op->w->svc->forward;
    struct oc_svc_charge charged = {0};
    size_t slots = count < SLOTS ? count : SLOTS;
    size_t bytes =
        sizeof(struct op_batch) + slots * sizeof(struct batch_slot) + count * sizeof *entries;

    for (size_t i = 0; i < count; i++) {
        bytes += entries[i].key.len + entries[i].value.len + entries[i].meta.content_type.len;
    }
    if (!oc_svc_charge(account, op, &charged, bytes)) {
        oc_op_refuse(op, OC_E_EXHAUSTED,
                     bytes > account->budget.limit
                         ? "the batch is larger than half of -buffer-memory"
                         : oc_svc_no_memory);
        return;
    }
    struct op_batch *b = malloc(bytes);

    if (b == NULL) {
        oc_svc_discharge(account, &charged);
        oc_op_refuse(op, OC_E_EXHAUSTED, oc_svc_no_memory);
        return;
    }
    *b = (struct op_batch){.caller = op, .charged = charged, .count = count};
    oc_timer_init(&b->pause, op->w->loop, on_pause_over);
    b->entries = (struct oc_op_entry *)(void *)(b->slots + slots);
    uint8_t *at = (uint8_t *)(b->entries + count);

    for (size_t i = 0; i < count; i++) {
        b->entries[i] = entries[i];
        copy_span(&b->entries[i].key, &at);
        copy_span(&b->entries[i].value, &at);
        copy_span(&b->entries[i].meta.content_type, &at);
    }
    oc_op_attach(op, &driver, b);
    start_more(b);
}
