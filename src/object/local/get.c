/* The gets that get_inline.c cannot answer within the call's turn. Movers read ahead of the socket,
 * one task at a time, and stop while the peer takes nothing.
 *
 * Bytes are handed on where they were read: the value lies behind a record's or chunk's header in
 * the buffer, and the sink may write its own header over that. A buffer on loan (op/slow.h) only
 * serves to verify a chunk. Its bytes are then read again, a part at a time, into the outlet. */
#include <stdlib.h>

#include "base/hash.h"
#include "base/minmax.h"
#include "object/local/get_answer.h"
#include "object/op/pace.h"

/* Chunks that one task reads: read while the ones before them are being sent. */
#define READ_AHEAD 2u
/* What large gets may read from the page cache on the worker's own thread in one turn. A chunk that
 * is cached costs less to read here than a mover costs to wake, and leaves the bytes in this CPU's
 * cache for the send that follows; the bound keeps small requests of the same turn from waiting
 * long. */
#define INLINE_TURN_BYTES (4 * OC_CHUNK_BYTES)
/* While more than this is to go, movers read: so much is in no CPU's cache, and is
 * better read and verified on another CPU while this one sends. */
#define INLINE_REST_BYTES (16 * OC_CHUNK_BYTES)
/* Buffers of one large get while there are many: those being read and a send queue full of them. */
#define BUFFERS_MAX 6u

/* A buffer of a large get; lies at the end of its block, behind the chunk. `ref` is what the send
 * queue holds. */
struct buffer {
    struct oc_ref ref;
    struct oc_svc_get *op; /* NULL: the get is over, the block goes back */
    struct oc_svc *svc;
    struct oc_block *block;
    struct oc_list link; /* op->idle or op->out */
    bool pinned;         /* else it is on loan, and the get's only buffer */
};
#define BUFFER_AT (OC_SVC_BULK_BLOCK - 128)
static_assert(sizeof(struct buffer) <= 128 && BUFFER_AT >= OC_CHUNK_HEADER_BYTES + OC_CHUNK_BYTES,
              "chunk and buffer share a block");

struct piece {
    struct oc_block *block;
    struct oc_span bytes; /* the part of the value that is to be sent; inside the block */
};

struct oc_svc_get {
    struct oc_svc_worker *w;
    struct oc_op *caller; /* NULL once the call is over: then only clean up */
    struct oc_object obj;
    struct oc_span key; /* in `local` or `big_key` */
    uint8_t *big_key;
    struct oc_svc_charge key_held; /* oc_svc_hold_key */
    struct oc_svc_want want;
    uint64_t pos, end; /* of the value: [pos, end) is still to be read; the task's while it runs */
    struct oc_reader *reader;
    struct oc_svc_task task;
    struct oc_svc_waiter waiter;
    struct oc_list resume;        /* in the worker's list of gets to look at */
    struct oc_list idle, out;     /* struct buffer.link: free ones, those with the send queue */
    unsigned held;                /* buffers, wherever they are */
    struct oc_svc_outlet *outlet; /* NULL unless the last buffer was on loan */
    bool outlet_out;              /* it is with the send queue */
    uint64_t parts_end; /* from `pos` up to here, the outlet has the checksum of each part */
    unsigned next_part;
    size_t value_at; /* in its record */
    struct oc_client_pace pace;
    struct piece work[READ_AHEAD], ready[READ_AHEAD];
    unsigned work_count, read_count, ready_first, ready_count;
    bool bulk; /* its blocks are BULK ones with a struct buffer; else one LARGE block */
    bool task_runs, waiting;
    bool opened;  /* the object was found and begun; it is the one that is sent */
    bool sent;    /* a message has left: no way back to a miss */
    bool blocked; /* until `writable` */
    bool pumping;
    bool quiet; /* as in struct oc_op_read */
    int result; /* of the last task; sent when `ready` is empty */
    uint8_t local[256];
    uint8_t type[OC_OP_TYPE_MAX]; /* once `opened`, if needs_type() */
};

static void pump(struct oc_svc_get *op);

size_t oc_svc_get_bytes(void) {
    return sizeof(struct oc_svc_get);
}

static void get_free(struct oc_svc_get *op) {
    struct oc_svc_worker *w = op->w;

    free(op->big_key);
    oc_svc_discharge(&w->svc->keys, &op->key_held);
    oc_pool_put(&w->gets, op);
    w->live--;
}

static void run_close(struct oc_job *job) {
    struct oc_svc_task *task = OC_CONTAINER(job, struct oc_svc_task, job);

    oc_reader_close(OC_TAKE(OC_CONTAINER(task, struct oc_svc_get, task)->reader));
}

static void close_done(struct oc_job *job) {
    struct oc_svc_task *task = OC_CONTAINER(job, struct oc_svc_task, job);

    get_free(OC_CONTAINER(task, struct oc_svc_get, task));
}

static void submit(struct oc_svc_get *op, void (*run)(struct oc_job *),
                   void (*done)(struct oc_job *)) {
    struct oc_svc *s = op->w->svc;
    bool small = !op->opened && oc_object_is_small(&op->obj);

    op->task_runs = true;
    op->task.job.run = run;
    op->task.job.done = done;
    oc_svc_submit(op->w, small ? s->read_movers : s->bulk_movers, &op->task);
}

/* ---- buffers of a large get ---- */

static struct buffer *buffer_of(const struct oc_block *block) {
    return (struct buffer *)(void *)(block->data + BUFFER_AT);
}

static struct oc_block *buffer_unpin(struct buffer *b) {
    if (b->pinned) {
        oc_svc_unpin(b->svc);
    }
    return b->block;
}

static enum oc_svc_pin_limit pin_limit(struct oc_svc_get *op) {
    if (oc_pace_add(&op->pace, op->w->loop, 0) < OC_CHUNK_BYTES) {
        return OC_PIN_SLOW;
    }
    if (oc_svc_too_many_pinned(op->w->svc, OC_PIN_SLOW) &&
        oc_pace_acknowledged(&op->pace, &op->caller->client) < OC_CHUNK_BYTES) {
        return OC_PIN_SLOW;
    }
    return OC_PIN_FAST;
}

/* Nothing is sent from where the send queue lets go of memory, as that may be deep inside the
 * sending of something else. */
static void resume_later(struct oc_svc_get *op) {
    if (oc_list_empty(&op->resume)) {
        oc_list_push_back(&op->w->resume, &op->resume);
        oc_loop_again(op->w->loop);
    }
}

/* On the worker's thread: the send queue has let go of it. */
static void buffer_released(struct oc_ref *ref) {
    struct buffer *b = OC_CONTAINER(ref, struct buffer, ref);
    struct oc_svc_get *op = b->op;

    oc_list_remove(&b->link);
    if (op == NULL) {
        oc_block_put(buffer_unpin(b));
        return;
    }
    oc_list_push_back(&op->idle, &b->link);
    (void)oc_pace_add(&op->pace, op->w->loop, OC_CHUNK_BYTES);
    resume_later(op);
}

static void outlet_released(struct oc_ref *ref) {
    struct oc_svc_outlet *outlet = OC_CONTAINER(ref, struct oc_svc_outlet, ref);
    struct oc_svc_get *op = (struct oc_svc_get *)outlet->user;

    if (op == NULL) {
        oc_svc_outlet_put(outlet);
        return;
    }
    op->outlet_out = false;
    (void)oc_pace_add(&op->pace, op->w->loop, OC_SVC_OUTLET_BYTES);
    resume_later(op);
}

static void outlet_drop(struct oc_svc_get *op) {
    if (op->outlet_out) {
        op->outlet->user = NULL;
    } else if (op->outlet != NULL) {
        oc_svc_outlet_put(op->outlet);
    }
    op->outlet = NULL;
    op->outlet_out = false;
}

static void buffer_add(struct oc_svc_get *op, struct oc_block *block, bool pinned) {
    struct buffer *b = buffer_of(block);

    *b = (struct buffer){.op = op, .svc = op->w->svc, .block = block, .pinned = pinned};
    oc_list_init(&b->link);
    oc_list_push_back(&op->idle, &b->link);
    op->held++;
}

/* Makes the block the get's only buffer, pinned or on loan. Or else it becomes outlets, and the get
 * needs another one. */
static void buffer_add_first(struct oc_svc_get *op, struct oc_block *block) {
    OC_CHECK(op->held == 0 && !op->outlet_out);
    if (oc_svc_pin(op->w->svc, pin_limit(op))) {
        outlet_drop(op);
        buffer_add(op, block, true);
        return;
    }
    if (op->outlet == NULL) {
        op->outlet = oc_svc_outlet_take(op->w);
    }
    if (op->outlet != NULL) {
        buffer_add(op, block, false);
        return;
    }
    op->outlet = oc_svc_outlet_make(op->w, block);
    if (op->outlet == NULL) {
        oc_svc_pin_anyway(op->w->svc);
        buffer_add(op, block, true);
    }
}

/* The caller owns the block. */
static struct oc_block *buffer_remove(struct oc_svc_get *op, struct buffer *b) {
    oc_list_remove(&b->link);
    op->held--;
    return buffer_unpin(b);
}

static void buffer_drop(struct oc_svc_get *op, struct buffer *b) {
    oc_block_put(buffer_remove(op, b));
}

/* Blocks that the get itself holds, in `work` or `ready`. */
static void block_drop(struct oc_svc_get *op, struct oc_block *block) {
    if (op->bulk) {
        oc_list_push_back(&op->idle, &buffer_of(block)->link);
    } else {
        oc_block_put(block);
    }
}

static void buffers_free(struct oc_svc_get *op) {
    while (!oc_list_empty(&op->idle)) {
        buffer_drop(op, OC_CONTAINER(op->idle.next, struct buffer, link));
    }
    oc_list_each_safe (it, tmp, &op->out) {
        struct buffer *b = OC_CONTAINER(it, struct buffer, link);

        oc_list_remove(&b->link);
        b->op = NULL;
    }
    outlet_drop(op);
}

static void add_buffer_if_free(struct oc_svc_get *op, bool scarce) {
    struct oc_block *block;

    if (op->held > 0) {
        if (scarce || op->held >= BUFFERS_MAX || op->outlet != NULL ||
            !oc_svc_pin(op->w->svc, pin_limit(op))) {
            return;
        }
        block = oc_svc_block_get(op->w, OC_SVC_BULK);
        if (block != NULL) {
            buffer_add(op, block, true);
        } else {
            oc_svc_unpin(op->w->svc);
        }
        return;
    }
    /* Twice at most: after the first block the get has an outlet. */
    while (op->held == 0 && (block = oc_svc_block_get(op->w, OC_SVC_BULK)) != NULL) {
        buffer_add_first(op, block);
    }
}

/* A block to read into, or NULL: then all are out, or `held` is 0 and one must be waited for. */
static struct oc_block *block_take(struct oc_svc_get *op, bool scarce) {
    if (!op->bulk) {
        return oc_svc_block_get(op->w, OC_SVC_LARGE);
    }
    if (op->held == 1 && !oc_list_empty(&op->idle) &&
        oc_svc_too_many_pinned(op->w->svc, pin_limit(op))) {
        buffer_add_first(op, buffer_remove(op, OC_CONTAINER(op->idle.next, struct buffer, link)));
    }
    if (oc_list_empty(&op->idle)) {
        add_buffer_if_free(op, scarce);
    }
    struct oc_list *first = oc_list_pop_front(&op->idle);
    return first == NULL ? NULL : OC_CONTAINER(first, struct buffer, link)->block;
}

/* The call is over or about to be answered. */
static void get_release(struct oc_svc_get *op) {
    op->caller = NULL;
    oc_svc_wait_cancel(op->w, &op->waiter);
    if (op->task_runs || op->pumping) {
        return; /* they look at `caller` when they come back */
    }
    for (; op->ready_count > 0; op->ready_count--) {
        block_drop(op, op->ready[op->ready_first++ % READ_AHEAD].block);
    }
    buffers_free(op);
    oc_list_remove(&op->resume);
    if (op->reader != NULL && !oc_reader_try_close(op->reader)) {
        submit(op, run_close, close_done);
    } else {
        get_free(op);
    }
}

static void get_fail(struct oc_svc_get *op, int code) {
    struct oc_svc_worker *w = op->w;
    struct oc_op *caller = op->caller;
    bool file = !oc_object_is_small(&op->obj);
    bool sent = op->sent, quiet = op->quiet;

    get_release(op);
    if (!sent && (code == OC_E_NOT_FOUND || code == OC_E_DATA_LOSS)) {
        answer_miss(caller, quiet);
        return;
    }
    if (code == OC_E_NOT_FOUND) {
        code = OC_E_DATA_LOSS; /* half a value was sent and the rest is gone */
    }
    oc_svc_count_read(w->svc, file, code, 0);
    if (code == OC_E_EXHAUSTED) {
        oc_op_refuse(caller, code, oc_svc_no_buffer);
    } else {
        oc_op_fail(caller, code);
    }
}

/* What may be read into a block of this get. */
static size_t block_room(const struct oc_svc_get *op, const struct oc_block *block) {
    return op->bulk ? BUFFER_AT : block->cap;
}

static bool needs_type(const struct oc_svc_get *op) {
    return op->want.details && op->obj.type_len > 0;
}

/* `first` is byte 0 of the value, where it was read. */
static void keep_type(struct oc_svc_get *op, const uint8_t *first) {
    if (needs_type(op)) {
        memcpy(op->type, oc_object_type(&op->obj, first).p, op->obj.type_len);
        if (op->pos > 0 || op->pos == op->end) { /* it may have been read only for the type */
            oc_types_note(op->w->svc->types, op->key, &op->obj, op->type);
        }
    }
}

/* The type is in a file's first chunk, wherever the range begins. */
static int read_first_chunk(struct oc_svc_get *op, struct piece *p) {
    if (needs_type(op) && (op->pos == 0 || op->pos == op->end ||
                           !oc_types_find(op->w->svc->types, op->key, &op->obj, op->type))) {
        int r = oc_reader_chunk(op->reader, 0, p->block->data, false, &p->bytes);

        if (r != 0) {
            return r;
        }
        keep_type(op, p->bytes.p);
        if (op->pos < p->bytes.len || op->pos == op->end) {
            size_t skip = op->pos < p->bytes.len ? (size_t)op->pos : p->bytes.len;

            p->bytes = oc_span(p->bytes.p + skip, p->bytes.len - skip);
            return 0;
        }
    }
    return oc_reader_chunk(op->reader, op->pos, p->block->data, false, &p->bytes);
}

/* The whole record, whichever part is still to be sent. */
static int read_record(struct oc_svc_get *op, struct piece *p) {
    struct oc_span value;
    int r =
        oc_objects_read(op->w->svc->cfg.objects, op->key, &op->obj, p->block->data, false, &value);

    if (r == 0) {
        op->value_at = (size_t)(value.p - p->block->data);
        p->bytes = oc_span(value.p + op->pos, (size_t)(op->end - op->pos));
    }
    return r;
}

/* On a mover: the first bytes of what the index names. */
static int read_first(void *arg) {
    struct oc_svc_get *op = (struct oc_svc_get *)arg;
    struct piece *p = &op->work[0];
    struct oc_objects *objects = op->w->svc->cfg.objects;
    int r;

    if (op->pos == op->end &&
        !needs_type(op)) { /* nothing is wanted of what the second lookup found */
        p->bytes = OC_SPAN_EMPTY;
        return 0;
    }
    if (oc_object_is_small(&op->obj)) {
        if (oc_objects_read_room(op->key, &op->obj) > block_room(op, p->block)) {
            /* Was large when the buffer was chosen, and has a very long key: let the client ask
             * again. */
            return OC_E_UNAVAILABLE;
        }
        r = read_record(op, p);
        if (r == 0) {
            keep_type(op, p->block->data + op->value_at);
        }
        return r;
    }
    if (op->reader == NULL) {
        r = oc_reader_open(objects, op->key, &op->obj, &op->reader, NULL);
        if (r != 0) {
            return r;
        }
    }
    r = read_first_chunk(op, p);
    if (r != 0) {
        oc_reader_close(OC_TAKE(op->reader));
    }
    return r;
}

static int find_again(void *arg) {
    struct oc_svc_get *op = (struct oc_svc_get *)arg;
    int r = find_object(op->w->svc->cfg.objects, op->key, op->quiet, &op->obj);

    if (r == 0) {
        oc_svc_want_range(&op->want, op->obj.version, op->obj.len, &op->pos, &op->end);
    }
    return r;
}

static int read_further(struct oc_svc_get *op, struct piece *p) {
    return op->reader == NULL
               ? read_record(op, p)
               : oc_reader_chunk(op->reader, op->pos, p->block->data, false, &p->bytes);
}

static void run_read(struct oc_job *job) {
    struct oc_svc_task *task = OC_CONTAINER(job, struct oc_svc_task, job);
    struct oc_svc_get *op = OC_CONTAINER(task, struct oc_svc_get, task);

    op->result = 0;
    op->read_count = 0;
    while (op->read_count < op->work_count && op->result == 0) {
        struct piece *p = &op->work[op->read_count];
        bool opened = op->opened || op->read_count > 0;

        op->result = !opened ? oc_local_read(read_first, find_again, op) : read_further(op, p);
        if (op->result == 0) {
            if (p->bytes.len > op->end - op->pos) {
                p->bytes.len = (size_t)(op->end - op->pos);
            }
            op->pos += p->bytes.len;
            op->read_count++;
        }
    }
}

static void read_done(struct oc_job *job) {
    struct oc_svc_task *task = OC_CONTAINER(job, struct oc_svc_task, job);
    struct oc_svc_get *op = OC_CONTAINER(task, struct oc_svc_get, task);

    op->task_runs = false;
    op->opened = op->opened || op->read_count > 0;
    for (unsigned i = 0; i < op->work_count; i++) {
        if (op->caller != NULL && i < op->read_count && op->work[i].bytes.len > 0) {
            op->ready[(op->ready_first + op->ready_count++) % READ_AHEAD] = op->work[i];
        } else {
            block_drop(op, op->work[i].block);
        }
    }
    op->work_count = 0;
    if (op->caller == NULL) {
        get_release(op);
    } else {
        pump(op);
    }
}

static void got_block(struct oc_svc_waiter *waiter, struct oc_block *block) {
    struct oc_svc_get *op = OC_CONTAINER(waiter, struct oc_svc_get, waiter);

    op->waiting = false;
    if (op->bulk) {
        buffer_add_first(op, block);
        if (oc_list_pop_front(&op->idle) == NULL) { /* else it is the same one */
            pump(op);
            return;
        }
    }
    op->work[0].block = block;
    op->work_count = 1;
    submit(op, run_read, read_done);
}

static void gave_up(struct oc_svc_waiter *waiter) {
    struct oc_svc_get *op = OC_CONTAINER(waiter, struct oc_svc_get, waiter);

    op->waiting = false;
    get_fail(op, OC_E_EXHAUSTED);
}

/* One chunk that is in the page cache, at once. False: nothing was done, a mover has to. */
static bool read_inline(struct oc_svc_get *op) {
    struct piece p = {0};

    if (!op->bulk || oc_object_is_small(&op->obj) || op->w->inline_left < OC_CHUNK_BYTES ||
        op->end - op->pos > INLINE_REST_BYTES) {
        return false;
    }
    if (!op->opened && needs_type(op) && (op->pos > 0 || op->end == 0)) {
        return false;
    }
    if (op->reader == NULL &&
        oc_reader_try_open(op->w->svc->cfg.objects, op->key, &op->obj, &op->reader) != 0) {
        return false;
    }
    p.block = block_take(op, oc_svc_buffers_scarce(op->w));
    if (p.block == NULL) {
        return false;
    }
    int r = oc_reader_chunk(op->reader, op->pos, p.block->data, true, &p.bytes);
    if (r != 0) {
        /* Would wait, or went wrong: the mover's way tells which and looks the key up again. */
        block_drop(op, p.block);
        return false;
    }
    op->w->inline_left -= OC_CHUNK_BYTES;
    if (!op->opened) {
        keep_type(op, p.bytes.p);
    }
    if (p.bytes.len > op->end - op->pos) {
        p.bytes.len = (size_t)(op->end - op->pos);
    }
    op->pos += p.bytes.len;
    op->opened = true;
    op->ready[(op->ready_first + op->ready_count++) % READ_AHEAD] = p;
    return true;
}

static void read_next(struct oc_svc_get *op) {
    bool scarce = oc_svc_buffers_scarce(op->w);
    /* The first task reads one chunk, so that the first message leaves as early as it can. */
    uint64_t left = (op->end - op->pos + OC_CHUNK_BYTES - 1) / OC_CHUNK_BYTES;
    unsigned want = op->opened && left >= READ_AHEAD && !scarce ? READ_AHEAD : 1;

    while (scarce && op->held > 1 && !oc_list_empty(&op->idle)) {
        buffer_drop(op, OC_CONTAINER(op->idle.next, struct buffer, link)); /* to others */
    }
    while (op->work_count < want) {
        struct oc_block *block = block_take(op, scarce);

        if (block == NULL) {
            break;
        }
        op->work[op->work_count++].block = block;
    }
    if (op->work_count > 0) {
        submit(op, run_read, read_done);
        return;
    }
    if (op->held > 0) {
        return; /* all are with the send queue, and come back */
    }
    op->waiter.got = got_block;
    op->waiter.gave_up = gave_up;
    op->waiter.begun = op->sent;
    op->waiting = true;
    int r = oc_svc_wait(op->w, &op->waiter, op->caller, op->bulk ? OC_SVC_BULK : OC_SVC_LARGE);
    if (r != 0) {
        op->waiting = false;
        get_fail(op, r);
    }
}

static void send_owned(struct oc_svc_get *op, struct oc_span bytes, struct oc_ref *owner) {
    if (!op->sent) {
        op->sent = true;
        found(op->caller, &op->obj, oc_span(op->type, needs_type(op) ? op->obj.type_len : 0));
    }
    op->blocked = op->caller != NULL && !send_bytes(op->caller, bytes, owner);
    oc_ref_put(owner);
}

static void send_outlet(struct oc_svc_get *op, size_t len) {
    struct oc_svc_outlet *outlet = op->outlet;

    op->outlet_out = true;
    outlet->user = op;
    oc_ref_init(&outlet->ref, outlet_released);
    send_owned(op, oc_span(outlet->bytes, len), &outlet->ref);
}

/* Sends the first part of a piece whose buffer is on loan, and keeps only checksums of the others.
 */
static void send_first_part(struct oc_svc_get *op, const struct piece *p) {
    size_t len = oc_min(p->bytes.len, OC_SVC_OUTLET_BYTES);

    OC_CHECK(op->ready_count == 0 && !op->task_runs && !op->outlet_out);
    for (size_t at = len; at < p->bytes.len; at += OC_SVC_OUTLET_BYTES) {
        op->outlet->crcs[at / OC_SVC_OUTLET_BYTES] =
            oc_crc32c(0, p->bytes.p + at, oc_min(p->bytes.len - at, OC_SVC_OUTLET_BYTES));
    }
    op->next_part = 1;
    op->parts_end = op->pos;
    op->pos -= p->bytes.len - len;
    memcpy(op->outlet->bytes, p->bytes.p, len);
    buffer_drop(op, buffer_of(p->block));
    send_outlet(op, len);
}

/* False: there is no such part, or it is not in the page cache as it was. Then the whole chunk is
 * to be read. */
static bool send_next_part(struct oc_svc_get *op) {
    if (op->pos >= op->parts_end) {
        return false;
    }
    size_t len = oc_min(op->parts_end - op->pos, OC_SVC_OUTLET_BYTES);
    uint32_t crc = op->outlet->crcs[op->next_part++];
    bool same = op->reader != NULL
                    ? oc_reader_try_part(op->reader, op->pos, op->outlet->bytes, len, crc)
                    : oc_objects_try_part(op->w->svc->cfg.objects, &op->obj, op->value_at + op->pos,
                                          op->outlet->bytes, len, crc);

    if (!same) {
        op->parts_end = 0;
        return false;
    }
    op->pos += len;
    op->pumping = true;
    send_outlet(op, len);
    op->pumping = false;
    return true;
}

static void send_piece(struct oc_svc_get *op, const struct piece *p) {
    struct oc_ref *owner = &p->block->ref;

    if (op->bulk) {
        struct buffer *b = buffer_of(p->block);

        if (!b->pinned) {
            send_first_part(op, p);
            return;
        }
        oc_ref_init(&b->ref, buffer_released);
        oc_list_push_back(&op->out, &b->link);
        owner = &b->ref;
    }
    send_owned(op, p->bytes, owner);
}

static void send_ready(struct oc_svc_get *op) {
    op->pumping = true;
    while (op->caller != NULL && op->ready_count > 0 && !op->blocked) {
        struct piece p = op->ready[op->ready_first++ % READ_AHEAD];

        op->ready_count--;
        send_piece(op, &p);
    }
    op->pumping = false;
}

static void get_end(struct oc_svc_get *op) {
    struct oc_op *caller = op->caller;
    struct oc_object obj = op->obj;
    uint8_t type[OC_OP_TYPE_MAX];
    size_t type_len = needs_type(op) ? obj.type_len : 0;
    bool sent = op->sent, quiet = op->quiet;

    memcpy(type, op->type, type_len);
    oc_op_detach(caller);
    get_release(op);
    if (!sent) {
        found(caller, &obj, oc_span(type, type_len));
    }
    answer_hit(caller, &obj, quiet);
}

static void pump(struct oc_svc_get *op) {
    do {
        send_ready(op);
        if (op->caller == NULL) {
            get_release(op);
            return;
        }
        if (op->ready_count > 0 || op->task_runs || op->waiting) {
            return;
        }
        if (op->result != 0) {
            get_fail(op, op->result);
            return;
        }
        if (op->pos >= op->end && op->opened) {
            get_end(op);
            return;
        }
        if (op->blocked || op->outlet_out) {
            return;
        }
        /* Bounded by the worker's share of the turn, and by what the sink takes. */
    } while (send_next_part(op) || read_inline(op));
    read_next(op);
}

void oc_svc_get_turn(struct oc_svc_worker *w) {
    struct oc_list *first;

    w->inline_left = INLINE_TURN_BYTES;
    /* Bounded: a get joins again only when a buffer of it was released. That happens after the
     * turn, or at once if its sink copies, but then the sink soon asks for a pause. */
    while ((first = oc_list_pop_front(&w->resume)) != NULL) {
        pump(OC_CONTAINER(first, struct oc_svc_get, resume));
    }
}

static void cancel(void *state) {
    get_release((struct oc_svc_get *)state);
}

static void resume(void *state) {
    struct oc_svc_get *op = (struct oc_svc_get *)state;

    op->blocked = false;
    if (!op->pumping) {
        pump(op);
    }
}

static const struct oc_op_driver driver = {.cancel = cancel, .resume = resume};

void oc_svc_get_start(struct oc_svc_worker *w, struct oc_op *caller,
                      const struct oc_svc_request *rq, const struct oc_svc_want *want) {
    struct oc_svc_get *op = (struct oc_svc_get *)oc_pool_get(&w->gets);
    uint8_t *copy = NULL;

    if (op != NULL) {
        copy = op->local;
        if (rq->key.len > sizeof op->local) {
            bool held = oc_svc_hold_key(w->svc, caller, &op->key_held, rq->key.len);

            copy = op->big_key = held ? (uint8_t *)malloc(rq->key.len) : NULL;
        }
        if (copy == NULL) {
            oc_svc_discharge(&w->svc->keys, &op->key_held);
            oc_pool_put(&w->gets, op);
        }
    }
    if (copy == NULL) {
        oc_op_refuse(caller, OC_E_EXHAUSTED, oc_svc_no_memory);
        return;
    }
    w->live++;
    memcpy(copy, rq->key.p, rq->key.len);
    op->w = w;
    op->caller = caller;
    op->key = oc_span(copy, rq->key.len);
    op->obj = rq->obj;
    op->want = *want;
    op->pos = rq->begin;
    op->end = rq->end;
    oc_list_init(&op->task.link);
    oc_list_init(&op->waiter.link);
    oc_list_init(&op->resume);
    oc_list_init(&op->idle);
    oc_list_init(&op->out);
    op->bulk =
        !oc_object_is_small(&op->obj) ||
        (oc_objects_read_room(op->key, &op->obj) <= BUFFER_AT && oc_svc_large_scarce(w->svc));
    op->quiet = rq->quiet;
    oc_op_attach(caller, &driver, op);
    pump(op);
}
