/* Uploads: values of more than one chunk, written by movers to a value file while they arrive. One
 * task of an upload runs at a time and takes up to CHUNKS_AT_WORK; while it runs the next ones
 * collect. The window is held back while OC_SVC_CHUNKS_AHEAD are on their way, so an upload holds
 * so many buffers, the one being filled, and what the peer's window allowed. */
#include "object/local/write.h"

#include "base/minmax.h"

#define CHUNKS_AT_WORK (OC_SVC_CHUNKS_AHEAD / 2)
#define NEEDS_LENGTH                                                                               \
    "storage capacity exceeded: uploads of unknown length may use the free space and a part "      \
    "of the cache; send the length first, as Content-Length or as the gRPC metadata x-value-bytes"

static void start(struct oc_svc_write *op);

static int write_chunks(struct oc_svc_write *op) {
    struct oc_objects *objects = op->w->svc->cfg.objects;

    if (op->upload == NULL) {
        int r = oc_upload_begin(objects, &op->upload, NULL);

        if (r != 0) {
            return r;
        }
    }
    oc_upload_expect(op->upload, op->task_expected);
    for (unsigned i = op->chunks_stored; i < op->chunks_taken; i++) {
        const struct oc_block *b = op->chunks[(op->chunk_first + i) % OC_SVC_CHUNKS];
        int r = oc_upload_write(op->upload, b->data, b->len, NULL);

        if (r != 0) {
            return r;
        }
        op->chunks_stored = i + 1;
    }
    return op->finishing ? oc_upload_finish(op->upload, NULL) : 0;
}

/* On a mover. The worker leaves the fields read here alone until `done`. */
static void run_chunks(struct oc_job *job) {
    struct oc_svc_task *task = OC_CONTAINER(job, struct oc_svc_task, job);
    struct oc_svc_write *op = OC_CONTAINER(task, struct oc_svc_write, task);

    op->task_result = write_chunks(op);
}

static void chunks_done(struct oc_job *job) {
    struct oc_svc_task *task = OC_CONTAINER(job, struct oc_svc_task, job);
    struct oc_svc_write *op = OC_CONTAINER(task, struct oc_svc_write, task);

    if (op->task_result == OC_AGAIN) {
        if (oc_svc_write_later(op)) {
            return; /* the task counts as running meanwhile */
        }
        op->task_result = OC_E_EXHAUSTED;
    } else {
        op->no_space_ns = 0;
    }
    struct oc_block *done[CHUNKS_AT_WORK];
    unsigned count = op->chunks_taken;
    for (unsigned i = 0; i < count; i++) {
        done[i] = op->chunks[op->chunk_first++ % OC_SVC_CHUNKS];
    }
    op->chunk_count -= count;
    op->chunks_taken = op->chunks_stored = 0;
    /* The task still counts as running: whatever happens in here, the write is not freed. */
    for (unsigned i = 0; i < count; i++) {
        if (op->task_result == 0) {
            oc_svc_write_recycle(op, done[i]);
        } else {
            oc_block_put(done[i]);
        }
    }
    op->task_runs = false;
    if (op->caller == NULL) {
        oc_svc_write_release(op);
    } else if ((op->task_result == OC_E_RANGE || op->task_result == OC_E_EXHAUSTED) &&
               !oc_objects_could_fit(op->w->svc->cfg.objects, op->flushed)) {
        oc_svc_write_fail(op, OC_E_EXHAUSTED, OC_SVC_NEVER_FITS);
    } else if (op->task_result == OC_E_RANGE) {
        oc_svc_write_fail(op, OC_E_EXHAUSTED, NEEDS_LENGTH);
    } else if (op->task_result != 0) {
        oc_svc_write_give_up(op, op->task_result);
    } else if (op->finishing) {
        op->write.upload = op->upload;
        oc_svc_commit_add(op);
    } else {
        start(op);
        oc_svc_write_credit(op);
    }
}

/* What is announced bit by bit, as by each message of a stream, is no known length. */
static uint64_t announced_len(const struct oc_svc_write *op) {
    return oc_max(op->meta.size_hint, op->first_expected) + op->write.type_len;
}

static void start(struct oc_svc_write *op) {
    if (op->task_runs || (op->chunk_count == 0 && !op->all_queued)) {
        return;
    }
    op->chunks_taken = op->chunk_count < CHUNKS_AT_WORK ? op->chunk_count : CHUNKS_AT_WORK;
    op->finishing = op->all_queued && op->chunks_taken == op->chunk_count;
    op->task_expected = announced_len(op);
    op->task_runs = true;
    op->task.job.run = run_chunks;
    op->task.job.done = chunks_done;
    oc_svc_submit(op->w, op->w->svc->write_movers, &op->task);
}

void oc_svc_upload_again(struct oc_svc_write *op) {
    if (op->caller == NULL) {
        op->task_result = OC_E_EXHAUSTED; /* of no interest to anyone */
        chunks_done(&op->task.job);
        return;
    }
    oc_svc_submit(op->w, op->w->svc->write_movers, &op->task);
}

static int queue_fill(struct oc_svc_write *op) {
    if (!OC_COUNT(op->chunk_count < OC_SVC_CHUNKS)) {
        return OC_E_EXHAUSTED;
    }
    struct oc_block *block = OC_TAKE(op->block);

    oc_svc_loan_end(&op->loan);
    block->len = op->fill_len;
    op->chunks[(op->chunk_first + op->chunk_count) % OC_SVC_CHUNKS] = block;
    op->chunk_count++;
    op->flushed += op->fill_len;
    op->fill = NULL;
    op->fill_len = op->fill_cap = 0;
    return 0;
}

int oc_svc_upload_chunk(struct oc_svc_write *op) {
    int r = queue_fill(op);

    if (r == 0) {
        start(op);
    }
    return r;
}

void oc_svc_upload_end(struct oc_svc_write *op) {
    int r = op->fill_len > 0 ? queue_fill(op) : 0;

    if (r != 0) {
        oc_svc_write_fail(op, r, NULL);
        return;
    }
    op->all_queued = true;
    start(op);
}

static void run_free(struct oc_job *job) {
    struct oc_svc_task *task = OC_CONTAINER(job, struct oc_svc_task, job);
    struct oc_svc_write *op = OC_CONTAINER(task, struct oc_svc_write, task);

    oc_upload_free(OC_TAKE(op->upload));
}

static void free_done(struct oc_job *job) {
    struct oc_svc_task *task = OC_CONTAINER(job, struct oc_svc_task, job);
    struct oc_svc_write *op = OC_CONTAINER(task, struct oc_svc_write, task);

    op->task_runs = false;
    oc_svc_write_free(op);
}

void oc_svc_upload_release(struct oc_svc_write *op) {
    op->task_runs = true;
    op->task.job.run = run_free;
    op->task.job.done = free_done;
    oc_svc_submit(op->w, op->w->svc->write_movers, &op->task);
}
