/* MultiGet. The keys of a call are taken one after another; what the page cache has of
 * small objects is read on the worker, some keys at a time, everything else by movers. Messages are
 * made where the bytes were read, in one pooled buffer after another, and leave in order: a call
 * holds the buffer being filled and what the send queue takes before it says stop.
 *
 * A value of several chunks is never gathered: each chunk is a message. Its reader keeps the object
 * though it is overwritten meanwhile, so all chunks of a key are of one version. */
#include <stdlib.h>

#include "base/minmax.h"
#include "object/local/read.h"

#define MESSAGES_MAX 64u  /* made before they are sent */
#define INLINE_MAX   16u  /* … on the worker's thread */
#define PAUSE_MAX_MS 128u /* between looks at whether a slow client has taken its buffer */
#define PREFETCHED   16u  /* keys at a time */
/* The least that a key takes of the worker's share of the turn (get.c): one that is looked up, and
 * one that is read from the page cache. */
#define LOOKUP_BYTES 256u
#define READ_BYTES   8192u
#define INLINE_BYTES ((size_t)INLINE_MAX * READ_BYTES)
#define HEAD_MAX     OC_OP_ITEM_ROOM /* in front of a value */
static_assert(OC_SVC_LARGE_BLOCK >= HEAD_MAX + OC_REC_TOTAL_MAX + 8 &&
                  OC_SVC_LARGE_BLOCK >= HEAD_MAX + OC_CHUNK_HEADER_BYTES + OC_CHUNK_BYTES,
              "an empty buffer has room for any message");

/* Who fills, and so what it may do. */
enum place { ON_WORKER, ON_READ_MOVER, ON_BULK_MOVER };
/* Why filling stopped, besides errors (negative) and keys to go on with (0). OC_AGAIN: it would
 * have to wait for the device. */
enum { FULL = OC_AGAIN + 1, LARGE_AHEAD, ALL_DONE };

struct oc_svc_multi {
    struct oc_svc_worker *w;
    struct oc_op *caller; /* NULL once the call is over */
    struct oc_svc_task task;
    struct oc_svc_waiter waiter;
    struct oc_svc_charge held; /* oc_svc_hold_key */
    struct oc_span key;        /* keys[index] */
    bool looked_up;            /* its object is `obj`, which only waits to be read */
    uint32_t index, count;
    uint32_t prefetched; /* keys before this one were */
    unsigned reads;      /* of small objects, by the filling in progress */
    /* A value of several messages is under way: `obj`, from `pos`, from one of these two. */
    struct oc_reader *reader;
    struct oc_hot hot;
    struct oc_object obj;
    uint64_t pos;
    struct oc_block *out; /* filled up to out->len */
    struct oc_timer pause;
    unsigned pause_ms;
    struct oc_op_item made[MESSAGES_MAX];
    unsigned made_count;
    enum place place; /* of the filling in progress */
    int stopped;      /* why the last filling did */
    bool task_runs, blocked, pumping;
    struct oc_span keys[]; /* and then their bytes */
};

static void pump(struct oc_svc_multi *op);

/* ---- filling: on the worker or on a mover ---- */

/* An item with `value`, which lies in the out block with HEAD_MAX bytes before it; an empty one may
 * lie anywhere. */
static void put_message(struct oc_svc_multi *op, bool found, struct oc_span value) {
    struct oc_block *out = op->out;

    OC_CHECK(op->made_count < MESSAGES_MAX);
    struct oc_op_item *item = &op->made[op->made_count++];
    *item = (struct oc_op_item){.index = op->index, .found = found};
    if (found) {
        item->value = oc_local_value(&op->obj);
    }
    if (value.len > 0) {
        OC_CHECK(value.p >= out->data + out->len + HEAD_MAX &&
                 value.p + value.len <= out->data + out->cap);
        item->chunk = (struct oc_slice){value.p, value.len, &out->ref};
        out->len = (size_t)(value.p - out->data) + value.len;
    }
}

static size_t room(const struct oc_svc_multi *op) {
    return op->out->cap - op->out->len;
}

static uint8_t *place_for(const struct oc_svc_multi *op) {
    return op->out->data + op->out->len + HEAD_MAX;
}

static int put_small(struct oc_svc_multi *op) {
    struct oc_objects *objects = op->w->svc->cfg.objects;
    struct oc_span value;

    if (room(op) < HEAD_MAX + oc_objects_read_room(op->key, &op->obj)) {
        return FULL;
    }
    op->reads++;
    int r =
        oc_objects_read(objects, op->key, &op->obj, place_for(op), op->place == ON_WORKER, &value);
    if (r == 0) {
        put_message(op, true, value);
    }
    return r;
}

/* The next chunk of the value under way. */
static int put_chunk(struct oc_svc_multi *op) {
    struct oc_span piece;

    if (room(op) < HEAD_MAX + OC_CHUNK_HEADER_BYTES + OC_CHUNK_BYTES) {
        return FULL;
    }
    int r = oc_reader_chunk(op->reader, op->pos, place_for(op), false, &piece);
    if (r == 0 && (piece.len == 0 || piece.len > op->obj.len - op->pos)) {
        r = OC_E_DATA_LOSS;
    }
    if (r == 0) {
        put_message(op, true, piece);
        op->pos += piece.len;
    }
    if (r < 0 || op->pos == op->obj.len) {
        oc_reader_close(OC_TAKE(op->reader));
    }
    return r;
}

/* The next piece of a value in memory. Copied: what a slow peer does not take must not keep values
 * in memory beyond their bound. */
static int put_hot(struct oc_svc_multi *op) {
    uint64_t left = op->obj.len - op->pos;
    size_t len = left < OC_CHUNK_BYTES ? (size_t)left : OC_CHUNK_BYTES;
    struct oc_slice slices[OC_HOT_SLICES_MAX];
    uint8_t *to = place_for(op);

    if (room(op) < HEAD_MAX + len) {
        return FULL;
    }
    unsigned n = oc_hot_slices(&op->hot, op->pos, op->pos + len, slices);
    for (unsigned i = 0; i < n; i++) {
        memcpy(to, slices[i].p, slices[i].len);
        to += slices[i].len;
    }
    OC_CHECK((size_t)(to - place_for(op)) == len);
    put_message(op, true, oc_span(place_for(op), len));
    op->pos += len;
    if (op->pos == op->obj.len) {
        oc_hot_done(&op->hot);
    }
    return 0;
}

static int put_found(void *arg) {
    struct oc_svc_multi *op = (struct oc_svc_multi *)arg;

    if (op->hot.there && op->hot.body != NULL) {
        op->pos = 0;
        return put_hot(op);
    }
    if (op->hot.there) {
        put_message(op, true, op->hot.value);
        oc_hot_done(&op->hot);
        return 0;
    }
    if (op->obj.len == 0) {
        put_message(op, true, OC_SPAN_EMPTY);
        return 0;
    }
    if (oc_object_is_small(&op->obj)) {
        return put_small(op);
    }
    if (op->place != ON_BULK_MOVER) {
        return LARGE_AHEAD;
    }
    if (room(op) < HEAD_MAX + OC_CHUNK_HEADER_BYTES + OC_CHUNK_BYTES) {
        return FULL;
    }
    op->pos = 0;
    int r = oc_reader_open(op->w->svc->cfg.objects, op->key, &op->obj, &op->reader, NULL);
    return r == 0 ? put_chunk(op) : r;
}

/* The current key's object into `obj`, or its value into the out block. */
static int look_up(void *arg) {
    struct oc_svc_multi *op = (struct oc_svc_multi *)arg;

    if (op->key.len > OC_KEY_MAX) {
        return OC_E_NOT_FOUND;
    }
    return oc_objects_find_hot(op->w->svc->cfg.objects, op->key, place_for(op), &op->obj, &op->hot);
}

/* The current key from its beginning. */
static int put_key(struct oc_svc_multi *op) {
    struct oc_svc *s = op->w->svc;

    if (room(op) < HEAD_MAX + OC_HOT_COPY_MAX) {
        return FULL; /* before anything is looked up */
    }
    int r = op->looked_up ? 0 : look_up(op);
    r = r == 0 ? oc_local_read(put_found, look_up, op) : r;
    op->looked_up = r > 0 && op->hot.body == NULL; /* once: it counts as a read */
    if (r == OC_E_NOT_FOUND) {
        put_message(op, false, OC_SPAN_EMPTY);
        oc_svc_count_read(s, false, OC_E_NOT_FOUND, 0);
        return 0;
    }
    /* FULL with a body: found, and fill goes on with its pieces without coming back here. */
    if (r <= 0 || op->hot.body != NULL) {
        oc_svc_count_read(s, r >= 0 && op->obj.len > OC_INLINE_MAX, r > 0 ? 0 : r, op->obj.len);
        if (r >= 0) {
            oc_svc_count_stale(s, &op->obj);
        }
    }
    return r;
}

/* So that the next lookups wait for memory together. */
static void prefetch(struct oc_svc_multi *op) {
    struct oc_objects *objects = op->w->svc->cfg.objects;
    const struct oc_span *keys = op->keys + op->index;
    uint32_t count = op->count - op->index < PREFETCHED ? op->count - op->index : PREFETCHED;
    uint64_t hashes[PREFETCHED];

    for (uint32_t i = 0; i < count; i++) {
        hashes[i] = keys[i].len <= OC_KEY_MAX ? oc_objects_prefetch(objects, keys[i], false) : 0;
    }
    for (uint32_t i = 0; i < count; i++) {
        if (keys[i].len <= OC_KEY_MAX) {
            oc_objects_prefetch_value(objects, hashes[i], keys[i], false);
        }
    }
    op->prefetched = op->index + count;
}

static int fill(struct oc_svc_multi *op) {
    unsigned max = op->place == ON_WORKER ? INLINE_MAX : MESSAGES_MAX;
    int r = 0;

    while (r == 0 && op->made_count < max) {
        if (op->reader != NULL) {
            r = put_chunk(op);
        } else if (op->hot.body != NULL) {
            r = put_hot(op);
        } else if (op->index < op->count) {
            if (op->index >= op->prefetched) {
                prefetch(op);
            }
            op->key = op->keys[op->index];
            r = put_key(op);
        } else {
            return ALL_DONE;
        }
        if (r == 0 && op->reader == NULL && op->hot.body == NULL) {
            op->index++;
        }
    }
    return r;
}

/* ---- the call ---- */

static void multi_free(struct oc_svc_multi *op) {
    struct oc_svc_worker *w = op->w;

    oc_svc_discharge(&w->svc->keys, &op->held);
    oc_timer_done(&op->pause);
    free(op);
    w->live--;
}

static struct oc_svc_multi *multi_of(struct oc_job *job) {
    struct oc_svc_task *task = OC_CONTAINER(job, struct oc_svc_task, job);

    return OC_CONTAINER(task, struct oc_svc_multi, task);
}

static void run_close(struct oc_job *job) {
    oc_reader_close(OC_TAKE(multi_of(job)->reader));
}

static void close_done(struct oc_job *job) {
    multi_free(multi_of(job));
}

static void drop_out(struct oc_svc_multi *op) {
    if (op->out != NULL) {
        oc_block_put(OC_TAKE(op->out));
    }
}

static void submit(struct oc_svc_multi *op, enum place place, void (*run)(struct oc_job *),
                   void (*done)(struct oc_job *)) {
    struct oc_svc *s = op->w->svc;

    op->task_runs = true;
    op->place = place;
    op->task.job.run = run;
    op->task.job.done = done;
    oc_svc_submit(op->w, place == ON_BULK_MOVER ? s->bulk_movers : s->read_movers, &op->task);
}

/* The call is over or about to be answered. */
static void release(struct oc_svc_multi *op) {
    op->caller = NULL;
    oc_svc_wait_cancel(op->w, &op->waiter);
    oc_timer_stop(&op->pause);
    if (op->task_runs || op->pumping) {
        return; /* they look at `caller` when they come back */
    }
    drop_out(op);
    oc_hot_done(&op->hot);
    if (op->reader != NULL && !oc_reader_try_close(op->reader)) {
        submit(op, ON_BULK_MOVER, run_close, close_done);
    } else {
        multi_free(op);
    }
}

static void fail(struct oc_svc_multi *op, int code) {
    struct oc_op *caller = op->caller;

    release(op);
    if (code == OC_E_EXHAUSTED) {
        oc_op_refuse(caller, code, oc_svc_no_buffer);
    } else {
        /* Half a value was sent and the rest is gone: no message can take it back. */
        oc_op_fail(caller, code == OC_E_NOT_FOUND ? OC_E_DATA_LOSS : code);
    }
}

static void run_fill(struct oc_job *job) {
    struct oc_svc_multi *op = multi_of(job);

    op->stopped = fill(op);
}

static void fill_done(struct oc_job *job) {
    struct oc_svc_multi *op = multi_of(job);

    op->task_runs = false;
    if (op->caller == NULL) {
        release(op);
    } else {
        pump(op);
    }
}

static void got_block(struct oc_svc_waiter *waiter, struct oc_block *block) {
    struct oc_svc_multi *op = OC_CONTAINER(waiter, struct oc_svc_multi, waiter);

    block->len = 0;
    op->out = block;
    pump(op);
}

static void gave_up(struct oc_svc_waiter *waiter) {
    fail(OC_CONTAINER(waiter, struct oc_svc_multi, waiter), OC_E_EXHAUSTED);
}

static void send_made(struct oc_svc_multi *op) {
    uint64_t bytes = 0;

    op->pumping = true;
    for (unsigned i = 0; i < op->made_count && op->caller != NULL; i++) {
        bytes += op->made[i].chunk.len;
        op->blocked = !op->caller->sink->item(op->caller, &op->made[i]);
    }
    oc_svc_count_download(op->w->svc, bytes);
    op->pumping = false;
    op->waiter.begun = op->waiter.begun || op->made_count > 0;
    op->made_count = 0;
}

static void pause_over(struct oc_timer *timer) {
    pump(OC_CONTAINER(timer, struct oc_svc_multi, pause));
}

/* While buffers are scarce, a call gets no second one. */
static bool waits_for_client(struct oc_svc_multi *op) {
    if (atomic_load(&op->out->ref.refs) == 1 || !oc_svc_large_scarce(op->w->svc)) {
        oc_timer_stop(&op->pause);
        op->pause_ms = 0;
        return false;
    }
    op->pause_ms = (unsigned)oc_min(2 * op->pause_ms + 1, PAUSE_MAX_MS);
    return oc_timer_start(&op->pause, op->pause_ms, 0) == 0;
}

/* A buffer to fill: false when one must be waited for, or the call has failed. */
static bool has_out(struct oc_svc_multi *op) {
    if (op->stopped == FULL && op->out != NULL && waits_for_client(op)) {
        return false;
    }
    if (op->stopped == FULL) {
        drop_out(op);
    }
    if (op->out != NULL) {
        return true;
    }
    op->out = oc_svc_block_get(op->w, OC_SVC_LARGE);
    if (op->out != NULL) {
        op->out->len = 0;
        return true;
    }
    op->waiter.got = got_block;
    op->waiter.gave_up = gave_up;
    op->stopped = 0;
    int r = oc_svc_wait(op->w, &op->waiter, op->caller, OC_SVC_LARGE);
    if (r != 0) {
        fail(op, r);
    }
    return false;
}

/* Fill on this thread when that is cheap and the turn has room for it, else hand it to a mover. */
static bool fill_here(struct oc_svc_multi *op) {
    int before = op->stopped;

    if (op->reader != NULL || before == LARGE_AHEAD) {
        submit(op, ON_BULK_MOVER, run_fill, fill_done);
        return false;
    }
    if (before == OC_AGAIN || op->w->inline_left < INLINE_BYTES) {
        submit(op, ON_READ_MOVER, run_fill, fill_done);
        return false;
    }
    size_t filled = op->out->len;
    op->place = ON_WORKER;
    op->reads = 0;
    op->stopped = fill(op);
    filled = op->out->len - filled;
    size_t least = (size_t)INLINE_MAX * LOOKUP_BYTES + (size_t)op->reads * READ_BYTES;

    filled = filled > least ? filled : least;
    op->w->inline_left -= filled < op->w->inline_left ? filled : op->w->inline_left;
    return true;
}

static void pump(struct oc_svc_multi *op) {
    do { /* bounded by the worker's share of the turn */
        send_made(op);
        if (op->caller == NULL) {
            release(op);
            return;
        }
        if (op->stopped < 0) {
            fail(op, op->stopped);
            return;
        }
        if (op->stopped == ALL_DONE) {
            struct oc_op *caller = op->caller;

            release(op);
            oc_op_end(caller, &(struct oc_op_result){0});
            return;
        }
        if (op->blocked || !has_out(op)) {
            return;
        }
    } while (fill_here(op));
}

static void cancel(void *state) {
    release((struct oc_svc_multi *)state);
}

static void resume(void *state) {
    struct oc_svc_multi *op = (struct oc_svc_multi *)state;

    op->blocked = false;
    if (!op->pumping && !op->task_runs && oc_list_empty(&op->waiter.link)) {
        pump(op);
    }
}

static const struct oc_op_driver driver = {.cancel = cancel, .resume = resume};

void oc_local_multi_get(struct oc_op *caller, const struct oc_span *keys, size_t count) {
    struct oc_svc_worker *w = caller->w;
    struct oc_svc_multi *op = NULL;
    size_t bytes = count * sizeof *keys;
    struct oc_svc_charge held = {0};

    for (size_t i = 0; i < count; i++) {
        bytes += keys[i].len;
    }
    if (oc_svc_hold_key(w->svc, caller, &held, bytes - count * sizeof *keys)) {
        op = (struct oc_svc_multi *)malloc(sizeof *op + bytes);
    }
    if (op == NULL) {
        oc_svc_discharge(&w->svc->keys, &held);
        oc_op_refuse(caller, OC_E_EXHAUSTED, oc_svc_no_memory);
        return;
    }
    *op = (struct oc_svc_multi){.w = w, .caller = caller, .held = held, .count = (uint32_t)count};
    uint8_t *at = (uint8_t *)(op->keys + count);
    for (size_t i = 0; i < count; at += keys[i++].len) {
        op->keys[i] = oc_span(at, keys[i].len);
        if (keys[i].len > 0) {
            memcpy(at, keys[i].p, keys[i].len);
        }
    }
    oc_list_init(&op->task.link);
    oc_list_init(&op->waiter.link);
    oc_timer_init(&op->pause, w->loop, pause_over);
    w->live++;
    oc_op_attach(caller, &driver, op);
    pump(op);
}
