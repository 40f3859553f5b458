/* List and ListWithValues, on a mover: a walk may pass many expired entries, and values are read
 * from the device. A page is collected key batch by key batch (nothing but copying happens under
 * the store's locks) and encoded into pooled buffers that are sent as they are. It ends at the
 * limit asked for, or early at a number of bytes; then has_more and the token say where it goes on.
 *
 * A list starts with all the buffers that its first entry needs. If more are scarce, the page
 * ends early. If they are so from the start, it is short and leaves as a copy, because its client
 * may be slow. */
#include <stdlib.h>

#include "core/codec/cache_pb.h"
#include "object/local/read.h"

#define PAGE_BYTES       ((uint64_t)8 << 20)
#define VALUE_BYTES_MAX  ((uint64_t)1 << 20) /* larger ones are left out of a page */
#define SHORT_PAGE_BYTES ((uint64_t)16 << 10)
#define SLICES           192u
#define LOOK_AHEAD       64u /* keys beyond the limit in one walk, where some may be left out */

/* Buffers for the first entry besides the batch: the message, and the value or its chunks. */
#define SPARES_KEYS   1u
#define SPARES_VALUES 2u
#define SPARES_CHUNKS (1u + (unsigned)(VALUE_BYTES_MAX / OC_CHUNK_BYTES))

struct oc_svc_list {
    struct oc_svc_worker *w;
    struct oc_op *caller; /* NULL once the call is over */
    struct oc_svc_task task;
    struct oc_svc_waiter waiter;
    bool task_runs;
    bool values;
    bool scarce;
    bool batch_full; /* the walk stopped because the batch block was full: a key follows */
    size_t limit;
    uint8_t *names; /* the prefix, then OC_KEY_MAX bytes for `after` */
    struct oc_svc_charge names_held;
    struct oc_span prefix, after;
    struct oc_share share;
    struct oc_block *spares[SPARES_CHUNKS];
    unsigned spare_count;
    struct oc_block *batch;         /* keys of one walk of the store */
    struct oc_block *scratch;       /* one value */
    struct oc_block *out;           /* where the message grows */
    size_t out_start;               /* first byte of `out` that is in no slice yet */
    struct oc_slice slices[SLICES]; /* each with a reference on its block */
    unsigned slice_count;
    uint64_t bytes, page_bytes;
    size_t emitted;
    uint64_t omitted;
    int result;
};

size_t oc_svc_list_bytes(void) {
    return sizeof(struct oc_svc_list);
}

/* ---- the message under construction ---- */

static struct oc_block *new_block(struct oc_svc_list *op) {
    if (op->spare_count > 0) {
        return op->spares[--op->spare_count];
    }
    return oc_svc_large_scarce(op->w->svc) ? NULL : oc_block_get(op->w->svc->pools[OC_SVC_LARGE]);
}

/* A block that is no longer needed is kept for the next use. */
static void spare_block(struct oc_svc_list *op, struct oc_block **b) {
    if (*b != NULL && op->spare_count < SPARES_CHUNKS) {
        op->spares[op->spare_count++] = OC_TAKE(*b);
    } else if (*b != NULL) {
        oc_block_put(OC_TAKE(*b));
    }
}

/* Close the slice that grows at the end of `out`; there is always room for it (see room_for). */
static void close_slice(struct oc_svc_list *op) {
    if (op->out != NULL && op->out->len > op->out_start) {
        OC_CHECK(op->slice_count < SLICES);
        oc_ref_get(&op->out->ref);
        op->slices[op->slice_count++] = (struct oc_slice){
            op->out->data + op->out_start, op->out->len - op->out_start, &op->out->ref};
        op->out_start = op->out->len;
    }
}

/* Contiguous room of `len` bytes, at most a block; NULL when no buffer is free. */
static uint8_t *reserve(struct oc_svc_list *op, size_t len) {
    if (op->out == NULL || op->out->cap - op->out->len < len) {
        struct oc_block *b = new_block(op);

        if (b == NULL) {
            return NULL;
        }
        close_slice(op);
        if (op->out != NULL) {
            oc_block_put(op->out);
        }
        b->len = 0;
        op->out = b;
        op->out_start = 0;
    }
    return op->out->data + op->out->len;
}

static void commit_bytes(struct oc_svc_list *op, size_t len) {
    op->out->len += len;
    op->bytes += len;
}

static int append_key(struct oc_svc_list *op, struct oc_span key) {
    size_t len = oc_cache_list_key_encode(NULL, 0, key);
    uint8_t *p = reserve(op, len);

    if (p == NULL) {
        return OC_E_EXHAUSTED;
    }
    (void)oc_cache_list_key_encode(p, len, key);
    commit_bytes(op, len);
    return 0;
}

/* An entry without its value (left out), or with one that is at hand. */
static int append_entry(struct oc_svc_list *op, const struct oc_cache_key_value *kv) {
    size_t len = oc_cache_list_entry_encode(NULL, 0, kv);
    uint8_t *p = reserve(op, len);

    if (p == NULL) {
        return OC_E_EXHAUSTED;
    }
    (void)oc_cache_list_entry_encode(p, len, kv);
    commit_bytes(op, len);
    return 0;
}

/* ---- values ---- */

static int append_small(struct oc_svc_list *op, struct oc_span key, const struct oc_object *obj) {
    struct oc_cache_key_value kv = {.key = key, .value_length = (int64_t)obj->len};

    if (op->scratch == NULL && (op->scratch = new_block(op)) == NULL) {
        return OC_E_EXHAUSTED;
    }
    int r = oc_objects_read(op->w->svc->cfg.objects, key, obj, op->scratch->data, false, &kv.value);

    return r == 0 ? append_entry(op, &kv) : r;
}

/* Each chunk becomes a slice of its own; the entry's head goes in front of them. */
static int append_chunks(struct oc_svc_list *op, struct oc_reader *reader, struct oc_span key,
                         const struct oc_object *obj) {
    struct oc_slice chunks[VALUE_BYTES_MAX / OC_CHUNK_BYTES + 1]; /* a type shifts them */
    unsigned count = 0;
    int r = 0;

    for (uint64_t at = 0; at < obj->len && r == 0;) {
        struct oc_block *b = new_block(op);
        struct oc_span piece;

        r = b == NULL ? OC_E_EXHAUSTED : oc_reader_chunk(reader, at, b->data, false, &piece);
        if (r == 0 &&
            (piece.len == 0 || piece.len > obj->len - at || count == OC_ARRAY_LEN(chunks))) {
            r = OC_E_DATA_LOSS;
        }
        if (r == 0) {
            chunks[count++] = (struct oc_slice){piece.p, piece.len, &b->ref};
            at += piece.len;
        } else if (b != NULL) {
            oc_block_put(b);
        }
    }
    /* The same bytes as oc_cache_list_entry_encode writes, with the value left to the chunks: key =
     * 1, value = 2, value_length = 3. */
    size_t inner = oc_pb_len_size(1, key.len) + key.len + oc_pb_len_size(2, obj->len) +
                   (size_t)obj->len + oc_pb_uint64_size(3, obj->len);
    size_t head = oc_pb_len_size(1, inner) + oc_pb_len_size(1, key.len) + key.len +
                  oc_pb_len_size(2, obj->len);
    uint8_t *p = r == 0 ? reserve(op, head + OC_PB_VARINT_MAX + 1) : NULL;
    if (p == NULL) {
        while (count > 0) {
            oc_ref_put(chunks[--count].owner);
        }
        return r == 0 ? OC_E_EXHAUSTED : r;
    }
    struct oc_pb_writer w = oc_pb_writer(p, head);
    oc_pb_put_len(&w, 1, inner);
    oc_pb_put_bytes(&w, 1, key);
    oc_pb_put_len(&w, 2, obj->len);
    OC_CHECK(!w.overflow && w.p == p + head);
    commit_bytes(op, head);
    close_slice(op);
    OC_CHECK(op->slice_count + count <= SLICES);
    memcpy(op->slices + op->slice_count, chunks, count * sizeof chunks[0]);
    op->slice_count += count;
    op->bytes += obj->len;
    w = oc_pb_writer(op->out->data + op->out->len, OC_PB_VARINT_MAX + 1);
    oc_pb_put_uint64(&w, 3, obj->len);
    commit_bytes(op, (size_t)(w.p - (op->out->data + op->out->len)));
    return 0;
}

static int append_value(struct oc_svc_list *op, struct oc_span key, const struct oc_object *obj) {
    struct oc_reader *reader = NULL;

    if (obj->len > VALUE_BYTES_MAX) {
        struct oc_cache_key_value kv = {
            .key = key, .value_length = (int64_t)obj->len, .value_omitted = true};

        op->omitted++;
        return append_entry(op, &kv);
    }
    if (obj->len == 0 || oc_object_is_small(obj)) {
        return append_small(op, key, obj);
    }
    spare_block(op, &op->scratch);
    int r = oc_reader_open(op->w->svc->cfg.objects, key, obj, &reader, NULL);
    if (r == 0) {
        r = append_chunks(op, reader, key, obj);
        oc_reader_close(reader);
    }
    return r;
}

/* The page is full when the next entry would pass its bytes, or might need more slices than there
 * are. An empty page takes any entry. */
static bool room_for(const struct oc_svc_list *op, const struct oc_object *obj, size_t key_len) {
    uint64_t len = key_len;

    if (op->values && obj->len <= VALUE_BYTES_MAX) {
        len += obj->len;
    }
    return op->emitted == 0 || (op->bytes + len <= op->page_bytes && op->slice_count + 8 <= SLICES);
}

struct entry {
    struct oc_svc_list *op;
    struct oc_span key;
    struct oc_object *obj;
};

static int entry_read(void *arg) {
    const struct entry *e = (const struct entry *)arg;

    return append_value(e->op, e->key, e->obj);
}

static int entry_find(void *arg) {
    const struct entry *e = (const struct entry *)arg;

    return oc_objects_find(e->op->w->svc->cfg.objects, e->key, e->obj);
}

/* One entry. 0, OC_E_NOT_FOUND when its object is gone meanwhile, or what ends the page. */
static int append(struct oc_svc_list *op, struct oc_span key, struct oc_object *obj) {
    if (!op->values) {
        return append_key(op, key);
    }
    int r = oc_local_read(entry_read, entry_find, &(struct entry){op, key, obj});
    if (r == 0 && obj->len <= VALUE_BYTES_MAX) {
        oc_svc_count_stale(op->w->svc, obj);
    }
    return r;
}

/* ---- the walk ---- */

/* In the batch block, unaligned: the object, the key's length, the key. */
struct collected {
    struct oc_object obj;
    uint32_t key_len;
};

/* Under the store's locks. Stops when the block is full. */
static int collect(void *arg, struct oc_span key, const struct oc_object *obj) {
    struct oc_svc_list *op = (struct oc_svc_list *)arg;
    struct oc_block *b = op->batch;
    struct collected head = {*obj, (uint32_t)key.len};

    if (b->cap - b->len < sizeof head + key.len) {
        op->batch_full = true;
        return 1;
    }
    memcpy(b->data + b->len, &head, sizeof head);
    memcpy(b->data + b->len + sizeof head, key.p, key.len);
    b->len += sizeof head + key.len;
    return 0;
}

static void move_past(struct oc_svc_list *op, struct oc_span key) {
    memcpy(op->names + op->prefix.len, key.p, key.len);
    op->after = oc_span(op->names + op->prefix.len, key.len);
}

/* Encode what was collected. *more: the page is full and entries are left. */
static int emit_batch(struct oc_svc_list *op, bool *more) {
    for (size_t at = 0; at < op->batch->len;) {
        struct collected head;

        memcpy(&head, op->batch->data + at, sizeof head);
        struct oc_span key = oc_span(op->batch->data + at + sizeof head, head.key_len);
        at += sizeof head + key.len;
        if (!oc_share_has(&op->share, key, head.obj.seq)) {
            move_past(op, key);
            continue;
        }
        if (op->emitted == op->limit || !room_for(op, &head.obj, key.len)) {
            *more = true;
            return 0;
        }
        int r = append(op, key, &head.obj);
        if (r == OC_E_EXHAUSTED && op->emitted > 0) {
            *more = true; /* no buffer for it: the page ends here */
            return 0;
        }
        if (r != 0 && r != OC_E_NOT_FOUND) {
            return r;
        }
        op->emitted += r == 0;
        move_past(op, key);
    }
    return 0;
}

static int build_page(struct oc_svc_list *op) {
    struct oc_objects *objects = op->w->svc->cfg.objects;
    bool more = op->prefix.len <= OC_KEY_MAX; /* no key has a prefix that is too long */
    bool full = false;
    size_t ahead = oc_share_ref(&op->share) != NULL ? LOOK_AHEAD : 0;

    /* With a filter, only a further key of ours shows that the list goes on. */
    while (more && !full && op->emitted < op->limit + ahead) {
        op->batch_full = false;
        op->batch->len = 0;
        int r = oc_objects_list(objects, op->prefix, op->after, op->limit - op->emitted + ahead,
                                collect, op, &more);
        if (r >= 0) {
            r = emit_batch(op, &full);
        }
        if (r < 0) {
            return r;
        }
        more = more || full || op->batch_full;
    }
    spare_block(op, &op->batch); /* so that the tail finds room */
    size_t len = oc_cache_list_tail_encode(NULL, 0, more ? op->after : OC_SPAN_EMPTY, more);
    uint8_t *p = reserve(op, len);
    if (p == NULL) {
        return OC_E_EXHAUSTED;
    }
    (void)oc_cache_list_tail_encode(p, len, more ? op->after : OC_SPAN_EMPTY, more);
    commit_bytes(op, len);
    close_slice(op);
    return 0;
}

/* ---- the call ---- */

static void drop_block(struct oc_block **b) {
    if (*b != NULL) {
        oc_block_put(OC_TAKE(*b));
    }
}

static void drop_blocks(struct oc_svc_list *op) {
    drop_block(&op->batch);
    drop_block(&op->scratch);
    drop_block(&op->out);
    while (op->spare_count > 0) {
        drop_block(&op->spares[--op->spare_count]);
    }
}

static void list_release(struct oc_svc_list *op) {
    struct oc_svc_worker *w = op->w;

    op->caller = NULL;
    oc_svc_wait_cancel(w, &op->waiter);
    if (op->task_runs) {
        return; /* freed when it comes back */
    }
    while (op->slice_count > 0) {
        oc_ref_put(op->slices[--op->slice_count].owner);
    }
    drop_blocks(op);
    oc_ref_put(oc_share_ref(&op->share));
    free(op->names);
    oc_svc_discharge(&w->svc->keys, &op->names_held);
    oc_pool_put(&w->lists, op);
    w->live--;
}

static void list_fail(struct oc_svc_list *op, int code) {
    struct oc_op *caller = op->caller;

    list_release(op);
    if (code == OC_E_EXHAUSTED) {
        oc_op_refuse(caller, code, oc_svc_no_buffer);
    } else {
        oc_op_fail(caller, code);
    }
}

static void run_list(struct oc_job *job) {
    struct oc_svc_task *task = OC_CONTAINER(job, struct oc_svc_task, job);
    struct oc_svc_list *op = OC_CONTAINER(task, struct oc_svc_list, task);

    op->result = build_page(op);
    drop_blocks(op); /* the slices keep what is sent */
}

struct page_copy {
    struct oc_ref ref;
    struct oc_svc *svc;
    struct oc_svc_charge charged;
    uint8_t bytes[];
};

static void copy_free(struct oc_ref *ref) {
    struct page_copy *copy = OC_CONTAINER(ref, struct page_copy, ref);

    oc_svc_discharge(&copy->svc->forward, &copy->charged);
    free(copy);
}

/* Frees the page's buffers, unless there is no room for a copy. */
static void copy_page(struct oc_svc_list *op) {
    struct oc_svc *s = op->w->svc;
    size_t len = 0;

    for (unsigned i = 0; i < op->slice_count; i++) {
        len += op->slices[i].len;
    }
    if (len == 0 || atomic_load(&s->forward.budget.used) > s->forward.budget.limit / 2) {
        return;
    }
    struct page_copy *copy = calloc(1, sizeof *copy + len);

    if (copy == NULL || !oc_svc_charge(&s->forward, op->caller, &copy->charged, len)) {
        free(copy);
        return;
    }
    oc_ref_init(&copy->ref, copy_free);
    copy->svc = s;
    for (size_t i = 0, at = 0; i < op->slice_count; at += op->slices[i++].len) {
        memcpy(copy->bytes + at, op->slices[i].p, op->slices[i].len);
        oc_ref_put(op->slices[i].owner);
    }
    op->slices[0] = (struct oc_slice){copy->bytes, len, &copy->ref};
    op->slice_count = 1;
}

static void acquire(struct oc_svc_list *op, unsigned spares);

static void list_done(struct oc_job *job) {
    struct oc_svc_task *task = OC_CONTAINER(job, struct oc_svc_task, job);
    struct oc_svc_list *op = OC_CONTAINER(task, struct oc_svc_list, task);
    struct oc_svc_worker *w = op->w;
    struct oc_op *caller = op->caller;

    op->task_runs = false;
    if (caller == NULL) {
        list_release(op);
        return;
    }
    if (op->result == OC_E_EXHAUSTED && op->emitted == 0 &&
        op->waiter.extra_count < SPARES_CHUNKS) {
        acquire(op, SPARES_CHUNKS); /* the first value has several chunks */
        return;
    }
    if (op->result != 0) {
        list_fail(op, op->result);
        return;
    }
    oc_svc_count(w->svc, OC_SVC_X_values_omitted, (int64_t)op->omitted);
    if (op->scarce) {
        copy_page(op);
    }
    oc_op_detach(caller);
    caller->sink->page(caller,
                       &(struct oc_op_page){.slices = op->slices, .count = op->slice_count});
    list_release(op);
    oc_op_end(caller, &(struct oc_op_result){0});
}

static void start_list(struct oc_svc_list *op, struct oc_block *batch) {
    struct oc_svc *s = op->w->svc;

    op->scarce = oc_svc_large_scarce(s);
    if (op->scarce && op->page_bytes > SHORT_PAGE_BYTES) {
        op->page_bytes = SHORT_PAGE_BYTES;
    }
    op->batch = batch;
    op->spare_count = op->waiter.extra_count;
    op->task_runs = true;
    op->task.job.run = run_list;
    op->task.job.done = list_done;
    oc_svc_submit(op->w, op->values ? s->bulk_movers : s->read_movers, &op->task);
}

static void got_block(struct oc_svc_waiter *waiter, struct oc_block *block) {
    start_list(OC_CONTAINER(waiter, struct oc_svc_list, waiter), block);
}

static void gave_up(struct oc_svc_waiter *waiter) {
    list_fail(OC_CONTAINER(waiter, struct oc_svc_list, waiter), OC_E_EXHAUSTED);
}

static void acquire(struct oc_svc_list *op, unsigned spares) {
    op->waiter.got = got_block;
    op->waiter.gave_up = gave_up;
    op->waiter.extras = op->spares;
    op->waiter.extra_count = spares;
    struct oc_block *batch = oc_svc_blocks_get(op->w, &op->waiter, OC_SVC_LARGE);
    if (batch != NULL) {
        start_list(op, batch);
    } else if (oc_svc_wait(op->w, &op->waiter, op->caller, OC_SVC_LARGE) != 0) {
        list_fail(op, OC_E_EXHAUSTED);
    }
}

static struct oc_svc_list *list_new(const struct oc_op *caller, const struct oc_op_scan *m) {
    struct oc_svc_worker *w = caller->w;
    struct oc_svc_list *op = (struct oc_svc_list *)oc_pool_get(&w->lists);

    if (op == NULL) {
        return NULL;
    }
    struct oc_span after = m->token.len > 0 ? m->token : m->after;
    if (after.len > OC_KEY_MAX) {
        after.len = OC_KEY_MAX; /* no key lies between it and its first OC_KEY_MAX bytes */
    }
    if (oc_svc_hold_key(w->svc, caller, &op->names_held, m->prefix.len + after.len)) {
        op->names = (uint8_t *)malloc(m->prefix.len + OC_KEY_MAX);
    }
    if (op->names == NULL) {
        oc_svc_discharge(&w->svc->keys, &op->names_held);
        oc_pool_put(&w->lists, op);
        return NULL;
    }
    w->live++;
    op->w = w;
    oc_list_init(&op->task.link);
    oc_list_init(&op->waiter.link);
    if (m->prefix.len > 0) {
        memcpy(op->names, m->prefix.p, m->prefix.len);
    }
    if (after.len > 0) {
        memcpy(op->names + m->prefix.len, after.p, after.len);
    }
    op->prefix = oc_span(op->names, m->prefix.len);
    op->after = oc_span(op->names + m->prefix.len, after.len);
    op->limit =
        m->limit <= 0 || (uint32_t)m->limit > OC_OP_KEYS_MAX ? OC_OP_KEYS_MAX : (size_t)m->limit;
    return op;
}

static void cancel(void *state) {
    list_release((struct oc_svc_list *)state);
}

static const struct oc_op_driver driver = {.cancel = cancel};

void oc_local_scan(struct oc_op *caller, const struct oc_op_scan *scan) {
    struct oc_svc_list *op = list_new(caller, scan);

    if (op == NULL) {
        oc_op_refuse(caller, OC_E_EXHAUSTED, oc_svc_no_memory);
        return;
    }
    op->values = scan->values;
    op->caller = caller;
    /* A node that merges the pages of many asks for smaller ones. */
    op->page_bytes =
        scan->page_bytes > 0 && scan->page_bytes < PAGE_BYTES ? scan->page_bytes : PAGE_BYTES;
    op->share = scan->share;
    oc_ref_get(oc_share_ref(&op->share));
    oc_op_attach(caller, &driver, op);
    acquire(op, op->values ? SPARES_VALUES : SPARES_KEYS);
}
