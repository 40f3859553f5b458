/* Puts and deletes up to the commit: the value is copied once as it arrives, into the write's own
 * memory, a small buffer, or chunk after chunk of a large one. Nothing here blocks. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "object/local/write.h"

#define WRITES_KEPT 256u
/* From here on, copying a value costs more than an append of its own. */
#define ALONE_MIN 32768u

static void got_block(struct oc_svc_waiter *waiter, struct oc_block *block);
static void gave_up(struct oc_svc_waiter *waiter);

static struct oc_svc_write *write_alloc(struct oc_svc_worker *w) {
    struct oc_svc_write *op = w->free_writes;

    if (op != NULL) {
        w->free_writes = op->next_free;
        w->free_write_count--;
    } else {
        op = (struct oc_svc_write *)malloc(sizeof *op);
    }
    if (op != NULL) {
        memset(op, 0, offsetof(struct oc_svc_write, next_free));
    }
    return op;
}

static void write_give(struct oc_svc_worker *w, struct oc_svc_write *op) {
    if (w->free_write_count >= WRITES_KEPT) {
        free(op);
        return;
    }
    op->next_free = w->free_writes;
    w->free_writes = op;
    w->free_write_count++;
}

void oc_svc_writes_done(struct oc_svc_worker *w) {
    while (w->free_writes != NULL) {
        struct oc_svc_write *op = w->free_writes;

        w->free_writes = op->next_free;
        free(op);
    }
}

/* NULL: refused. */
static struct oc_svc_write *write_new(struct oc_op *caller, const struct oc_op_meta *meta,
                                      const struct oc_op_driver *driver) {
    struct oc_svc_worker *w = caller->w;
    struct oc_svc_write *op = write_alloc(w);

    if (op == NULL) {
        oc_op_refuse(caller, OC_E_EXHAUSTED, oc_svc_no_upload_buffer);
        return NULL;
    }
    w->live++;
    op->w = w;
    op->caller = caller;
    op->fill = op->local;
    op->fill_cap = sizeof op->local;
    oc_list_init(&op->link);
    oc_list_init(&op->waiter.link);
    oc_list_init(&op->task.link);
    oc_list_init(&op->loan.link);
    oc_buf_init(&op->spill, OC_SVC_SPILL_MAX);
    op->meta = *meta;
    oc_op_attach(caller, driver, op);
    return op;
}

static void drop_buffers(struct oc_svc_write *op) {
    if (op->pinned) {
        op->pinned = false;
        oc_svc_unpin(op->w->svc);
    }
    if (op->block != NULL) {
        oc_block_put(OC_TAKE(op->block));
    }
    if (op->spare != NULL) {
        oc_block_put(OC_TAKE(op->spare));
    }
    while (op->chunk_count > 0) {
        oc_block_put(op->chunks[op->chunk_first++ % OC_SVC_CHUNKS]);
        op->chunk_count--;
    }
    oc_buf_done(&op->spill);
    oc_buf_init(&op->spill, OC_SVC_SPILL_MAX);
}

void oc_svc_write_free(struct oc_svc_write *op) {
    struct oc_svc_worker *w = op->w;

    OC_CHECK(!op->pending && !op->committing && !op->task_runs && op->upload == NULL);
    drop_buffers(op);
    free(op->big_key);
    oc_svc_discharge(&w->svc->keys, &op->key_held);
    write_give(w, op);
    w->live--;
}

void oc_svc_write_release(struct oc_svc_write *op) {
    op->caller = NULL;
    oc_svc_wait_cancel(op->w, &op->waiter);
    oc_svc_loan_end(&op->loan);
    if (op->pending) {
        oc_svc_commit_cancel(op);
    }
    /* What a mover or a commit holds is cleaned up when it comes back. */
    if (op->committing || op->task_runs) {
        return;
    }
    drop_buffers(op);
    if (op->upload != NULL && oc_upload_try_free(op->upload)) {
        op->upload = NULL;
    }
    if (op->upload != NULL) {
        oc_svc_upload_release(op);
        return;
    }
    oc_svc_write_free(op);
}

void oc_svc_write_fail(struct oc_svc_write *op, int code, const char *text) {
    struct oc_op *caller = op->caller;

    oc_svc_write_release(op);
    if (caller == NULL) {
        return;
    }
    if (text != NULL) {
        oc_op_refuse(caller, code, text);
    } else {
        oc_op_fail(caller, code);
    }
}

static bool takes_more(const struct oc_svc_write *op) {
    return op->chunk_count < OC_SVC_CHUNKS_AHEAD_SCARCE ||
           (op->chunk_count < OC_SVC_CHUNKS_AHEAD && !oc_svc_buffers_scarce(op->w));
}

void oc_svc_write_credit(struct oc_svc_write *op) {
    if (op->caller != NULL && op->blocked && !op->waiting && takes_more(op)) {
        op->blocked = false;
        op->caller->sink->writable(op->caller);
    }
}

/* ---- collecting the value ---- */

/* A value that may still fit in one record cannot go to a file. */
static bool needs_file(const struct oc_svc_write *op) {
    return op->flushed > 0 || op->expected > OC_INLINE_MAX || op->meta.size_hint > OC_INLINE_MAX;
}

/* The client is slow, so what it has sent goes to the file without waiting for the whole chunk. */
static void recall(struct oc_svc_loan *loan) {
    struct oc_svc_write *op = OC_CONTAINER(loan, struct oc_svc_write, loan);

    OC_CHECK(op->block != NULL && !op->half_closed);
    if (op->task_runs) {
        oc_svc_loan_begin(op->w, loan); /* the next bytes would only take one more buffer */
    } else if (op->fill_len == 0) {
        oc_block_put(OC_TAKE(op->block));
        op->fill = NULL;
        op->fill_cap = 0;
    } else if (oc_svc_upload_chunk(op) != 0) {
        oc_svc_write_fail(op, OC_E_EXHAUSTED, oc_svc_no_upload_buffer);
    }
}

static void use_block(struct oc_svc_write *op, struct oc_block *block, enum oc_svc_block size) {
    if (op->fill_len > 0) {
        memcpy(block->data, op->fill, op->fill_len);
    }
    if (op->block != NULL) {
        oc_block_put(op->block);
    }
    op->block = block;
    op->fill = block->data;
    if (size == OC_SVC_SMALL) {
        op->fill_cap = OC_SVC_SMALL_BLOCK;
        return;
    }
    op->fill_cap = OC_CHUNK_BYTES - op->flushed % OC_CHUNK_BYTES;
    if (op->pinned && oc_svc_too_many_pinned(op->w->svc, OC_PIN_UPLOAD)) {
        op->pinned = false;
        oc_svc_unpin(op->w->svc);
    }
    op->pinned = op->pinned || oc_svc_pin(op->w->svc, OC_PIN_UPLOAD);
    if (op->pinned) {
        return;
    }
    if (needs_file(op)) {
        op->loan.recall = recall;
        oc_svc_loan_begin(op->w, &op->loan);
    } else {
        op->pinned = true;
        oc_svc_pin_anyway(op->w->svc);
    }
}

static bool fills_chunk(const struct oc_svc_write *op) {
    return op->fill_len > 0 && (op->flushed + op->fill_len) % OC_CHUNK_BYTES == 0;
}

/* More room behind fill_len. 0, OC_AGAIN when the caller must spill (a buffer is being waited for),
 * or OC_E_EXHAUSTED. */
static int make_room(struct oc_svc_write *op, size_t wanted) {
    if (fills_chunk(op)) {
        int r = oc_svc_upload_chunk(op);

        if (r != 0) {
            return r;
        }
    }
    size_t need = op->fill_len + wanted;
    bool small = !needs_file(op) && need <= OC_SVC_SMALL_BLOCK && op->fill_cap < OC_SVC_SMALL_BLOCK;
    enum oc_svc_block size = small ? OC_SVC_SMALL : OC_SVC_BULK;
    struct oc_block *block = op->spare != NULL ? OC_TAKE(op->spare) : oc_svc_block_get(op->w, size);
    if (block == NULL) {
        op->waiter.got = got_block;
        op->waiter.gave_up = gave_up;
        op->waiter.begun = op->flushed > 0;
        int r = oc_svc_wait(op->w, &op->waiter, op->caller, size);

        op->waiting = r == 0;
        return r == 0 ? OC_AGAIN : r;
    }
    use_block(op, block, size);
    return 0;
}

/* A chunk is queued only when a byte comes behind it: a value of exactly one chunk stays one
 * record. */
static int store(struct oc_svc_write *op, struct oc_span piece) {
    while (piece.len > 0) {
        if (op->fill_len == op->fill_cap) {
            int r = make_room(op, piece.len);

            if (r == OC_AGAIN) {
                return oc_buf_append(&op->spill, piece.p, piece.len);
            }
            if (r != 0) {
                return r;
            }
        }
        size_t room = op->fill_cap - op->fill_len;
        size_t n = piece.len < room ? piece.len : room;

        memcpy(op->fill + op->fill_len, piece.p, n);
        op->fill_len += n;
        piece.p += n;
        piece.len -= n;
    }
    return 0;
}

/* Everything is here: commit it, or first the rest of an upload. */
static void complete(struct oc_svc_write *op) {
    oc_svc_loan_end(&op->loan);
    if (op->meta.same_value) {
        op->write.upload = op->upload = oc_upload_same(op->w->svc->cfg.objects);
        if (op->upload == NULL) {
            oc_svc_write_fail(op, OC_E_EXHAUSTED, oc_svc_no_memory);
        } else {
            oc_svc_commit_add(op);
        }
        return;
    }
    if (op->flushed > 0 && op->flushed + op->fill_len <= OC_INLINE_MAX) {
        oc_svc_write_fail(op, OC_E_INVALID, "the value is shorter than its announced length");
        return;
    }
    if (op->flushed > 0) {
        oc_svc_upload_end(op);
        return;
    }
    op->write.value = (struct oc_slice){.p = op->fill, .len = op->fill_len};
    oc_svc_commit_add(op);
}

static void got_block(struct oc_svc_waiter *waiter, struct oc_block *block) {
    struct oc_svc_write *op = OC_CONTAINER(waiter, struct oc_svc_write, waiter);
    struct oc_buf spill = op->spill;

    op->waiting = false;
    use_block(op, block, waiter->size);
    oc_buf_init(&op->spill, OC_SVC_SPILL_MAX);
    int r = store(op, oc_buf_span(&spill));
    oc_buf_done(&spill);
    if (r != 0) {
        oc_svc_write_fail(op, OC_E_EXHAUSTED, oc_svc_no_upload_buffer);
        return;
    }
    if (op->waiting) {
        return;
    }
    if (op->half_closed) {
        complete(op);
    } else {
        oc_svc_write_credit(op);
    }
}

void oc_svc_write_recycle(struct oc_svc_write *op, struct oc_block *block) {
    if (op->caller != NULL && op->pinned && op->waiting) {
        oc_svc_wait_cancel(op->w, &op->waiter);
        op->waiter.size = OC_SVC_BULK;
        got_block(&op->waiter, block);
    } else if (op->caller != NULL && op->pinned && op->block == NULL && op->spare == NULL &&
               !op->all_queued) {
        op->spare = block;
    } else {
        oc_block_put(block);
    }
}

static void gave_up(struct oc_svc_waiter *waiter) {
    oc_svc_write_fail(OC_CONTAINER(waiter, struct oc_svc_write, waiter), OC_E_EXHAUSTED,
                      oc_svc_no_upload_buffer);
}

/* ---- the operations ---- */

/* What can never be stored is not received either. False: the write has failed. */
static bool admit(struct oc_svc_write *op, uint64_t len, bool ask_store) {
    const struct oc_svc_config *cfg = &op->w->svc->cfg;
    char text[96];

    if (cfg->max_value_bytes != 0 && len > cfg->max_value_bytes) {
        (void)snprintf(text, sizeof text, OC_SVC_TOO_LARGE " (%" PRIu64 " bytes)",
                       cfg->max_value_bytes);
        oc_svc_write_fail(op, OC_E_EXHAUSTED, text);
        return false;
    }
    if (ask_store && !oc_objects_fits(cfg->objects, len)) {
        oc_svc_write_fail(op, OC_E_EXHAUSTED,
                          oc_objects_could_fit(cfg->objects, len) ? NULL : OC_SVC_NEVER_FITS);
        return false;
    }
    return true;
}

/* `coming` bytes are known to follow. If they are over what is at hand, take the right buffer at
 * once. */
static int expect(struct oc_svc_write *op, uint64_t coming) {
    if (op->waiting || op->flushed > 0 || op->fill_len == OC_CHUNK_BYTES ||
        op->fill_len + coming <= op->fill_cap) {
        return 0;
    }
    size_t room = OC_CHUNK_BYTES - op->fill_len;
    int r =
        op->fill_cap < OC_CHUNK_BYTES ? make_room(op, coming < room ? (size_t)coming : room) : 0;
    return r == OC_AGAIN ? 0 : r;
}

static bool write_bytes(void *state, struct oc_span bytes, uint64_t more) {
    struct oc_svc_write *op = (struct oc_svc_write *)state;
    uint64_t coming = bytes.len + more, len = oc_svc_write_len(op) + coming;
    int r = 0;

    if (op->committing) { /* store_whole has taken the value, and waits for a sync */
        (void)OC_COUNT(coming == 0);
        return true;
    }
    if (op->expected == 0) {
        op->first_expected = len;
    }
    if (len > op->expected) {
        op->expected = len;
        if (!admit(op, len, coming > OC_CHUNK_BYTES)) {
            return true;
        }
        r = expect(op, coming);
    }
    if (r == 0) {
        r = op->waiting ? oc_buf_append(&op->spill, bytes.p, bytes.len) : store(op, bytes);
    }
    if (r != 0) {
        oc_svc_write_fail(op, OC_E_EXHAUSTED, oc_svc_no_upload_buffer);
        return true;
    }
    op->blocked = op->waiting || !takes_more(op);
    return !op->blocked;
}

static bool unwrite(void *state, uint64_t len) {
    struct oc_svc_write *op = (struct oc_svc_write *)state;

    if (op->waiting || len > op->fill_len) {
        return false;
    }
    op->fill_len -= (size_t)len;
    return true;
}

static void finish(void *state, const struct oc_op_meta *meta) {
    struct oc_svc_write *op = (struct oc_svc_write *)state;

    OC_CHECK(op->write.key.len > 0 && (op->kept || !op->half_closed));
    if (op->committing) { /* by store_whole */
        return;
    }
    if (meta != NULL) {
        op->meta = *meta;
    }
    if (op->kept) {
        op->kept = false;
        oc_svc_commit_add(op);
        return;
    }
    op->half_closed = true;
    op->blocked = false;
    if (!op->waiting) {
        complete(op);
    }
}

static bool store_whole(void *state, struct oc_span value) {
    struct oc_svc_write *op = (struct oc_svc_write *)state;

    if (value.len < ALONE_MIN || value.len > OC_INLINE_MAX || op->expected > 0 ||
        op->fill_len > 0) {
        return false;
    }
    return !admit(op, value.len, false) || oc_svc_commit_alone(op, value);
}

static void cancel(void *state) {
    oc_svc_write_release((struct oc_svc_write *)state); /* nothing uncommitted is kept */
}

static const struct oc_op_driver put_driver = {.cancel = cancel,
                                               .write = write_bytes,
                                               .unwrite = unwrite,
                                               .finish = finish,
                                               .store = store_whole};
static const struct oc_op_driver delete_driver = {.cancel = cancel};

/* False: the write has failed. */
static bool set_key(struct oc_svc_write *op, struct oc_span key) {
    const char *text = NULL;
    uint8_t *copy = op->key;
    int r = oc_svc_check_key(key.len, &text);

    if (r != 0) {
        oc_svc_write_fail(op, r, text);
        return false;
    }
    if (key.len > sizeof op->key) {
        bool held = oc_svc_hold_key(op->w->svc, op->caller, &op->key_held, key.len);

        copy = op->big_key = held ? (uint8_t *)malloc(key.len) : NULL;
        if (copy == NULL) {
            oc_svc_write_fail(op, OC_E_EXHAUSTED, oc_svc_no_upload_buffer);
            return false;
        }
    }
    memcpy(copy, key.p, key.len);
    op->write.key = oc_span(copy, key.len);
    return true;
}

/* NULL: refused. */
static struct oc_svc_write *put_new(struct oc_op *caller, const struct oc_op_meta *meta) {
    struct oc_svc_write *op =
        oc_op_check_type(caller, meta) ? write_new(caller, meta, &put_driver) : NULL;

    if (op != NULL && meta->content_type.len > 0) { /* it is stored before the value */
        op->fill_len = op->write.type_len = (uint8_t)meta->content_type.len;
        memcpy(op->fill, meta->content_type.p, op->fill_len);
    }
    return op != NULL && admit(op, meta->size_hint, meta->size_hint > OC_CHUNK_BYTES) ? op : NULL;
}

void oc_local_put(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta) {
    struct oc_svc_write *op = put_new(caller, meta);

    if (op != NULL) {
        (void)set_key(op, key); /* a failure was reported */
    }
}

void oc_local_put_unnamed(struct oc_op *caller, const struct oc_op_meta *meta) {
    (void)put_new(caller, meta); /* a failure was reported */
}

void oc_local_put_name(struct oc_op *caller, struct oc_span key) {
    if (caller->driver == &put_driver) {
        (void)set_key((struct oc_svc_write *)caller->state, key); /* a failure was reported */
    }
}

void oc_local_delete(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta) {
    struct oc_svc_write *op = write_new(caller, meta, &delete_driver);

    if (op != NULL && set_key(op, key)) {
        op->is_delete = true;
        op->write.is_delete = meta->kind == OC_OBJECT_VALUE;
        oc_svc_commit_add(op);
    }
}
