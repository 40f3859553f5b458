/* The worker's batch: writes that became complete during a loop turn go out together at its end, in
 * one append; their calls are answered after it. When a write is to be durable first (-sync always)
 * the batch is committed by a mover, one at a time, and the next one collects meanwhile: group
 * commit. In the other modes, a write that needs a sync waits apart, and later batches go on. */
#include <stdlib.h>

#include "object/local/write.h"

/* What the store had no space for is tried again until reclaim made some, at most so long; the
 * calls' own deadlines end it sooner. As long as the store says that something can go it waits for
 * the device, with a sync, and a store that is out of what it could reclaim says so at once. */
#define SPACE_WAIT_NS  (60 * OC_NS_PER_S)
#define SPACE_RETRY_MS 5
#define SYNC_WAIT_NS   (60 * OC_NS_PER_S)
#define SYNC_LOOK_MS   1000
#define STALLED        "timed out waiting for a stalled fsync: check the disk"

static_assert((int)OC_IF_ABSENT == OC_WRITE_IF_ABSENT && (int)OC_IF_VERSION == OC_WRITE_IF_VERSION,
              "the conditions are cast");

struct oc_svc_commit {
    struct oc_svc_worker *w;
    struct oc_batch batch;
    struct oc_list writes; /* struct oc_svc_write.link, those of the batch */
    struct oc_svc_task task;
    /* Unconfirmed writes: those that `confirm_task` is for, and those that wait for a later one. */
    struct oc_list confirming, unconfirmed;
    struct oc_svc_task confirm_task;
    struct oc_timer confirm_timer; /* runs with the task */
    bool confirm_runs;
    uint64_t confirm_ticket;
    int confirm_result;
};

/* ---- waiting for space ---- */

static void retry_full(struct oc_timer *timer) {
    struct oc_svc_worker *w = OC_CONTAINER(timer, struct oc_svc_worker, full_timer);
    struct oc_list now;

    oc_list_init(&now);
    while (!oc_list_empty(&w->full)) {
        oc_list_push_back(&now, oc_list_pop_front(&w->full));
    }
    oc_timer_stop(timer);
    while (!oc_list_empty(&now)) {
        struct oc_svc_write *op = OC_CONTAINER(oc_list_pop_front(&now), struct oc_svc_write, link);

        op->no_space = false;
        if (op->task_runs) {
            oc_svc_upload_again(op);
        } else if (op->caller == NULL) {
            op->committing = false;
            oc_svc_write_release(op);
        } else {
            op->committing = false;
            oc_svc_commit_add(op);
        }
    }
    oc_svc_commit_turn(w);
}

bool oc_svc_write_later(struct oc_svc_write *op) {
    struct oc_svc_worker *w = op->w;
    uint64_t now_ns = oc_loop_now(w->loop).mono_ns;

    op->no_space_ns = op->no_space_ns == 0 ? now_ns : op->no_space_ns;
    /* While draining nobody reclaims any more. */
    if (op->caller == NULL || now_ns - op->no_space_ns >= SPACE_WAIT_NS ||
        oc_svc_get_phase(w->svc) == OC_SVC_DRAINING) {
        return false;
    }
    if (!oc_timer_running(&w->full_timer) &&
        !OC_COUNT(oc_timer_start(&w->full_timer, SPACE_RETRY_MS, 0) == 0)) {
        return false;
    }
    if (w->svc->cfg.needs_room != NULL) {
        w->svc->cfg.needs_room(w->svc->cfg.wrote_arg);
    }
    op->no_space = true; /* whoever ends the call leaves the write to the timer */
    oc_list_push_back(&w->full, &op->link);
    return true;
}

void oc_svc_write_give_up(struct oc_svc_write *op, int code) {
    bool timed_out = code == OC_E_UNAVAILABLE || (code == OC_E_EXHAUSTED && op->no_space_ns != 0);

    if (op->caller == NULL || !timed_out || !oc_objects_sync_is_stalled(op->w->svc->cfg.objects)) {
        oc_svc_write_fail(op, code, NULL);
        return;
    }
    oc_svc_count_error(op->w->svc, op->caller->method);
    oc_svc_write_fail(op, code, STALLED);
}

/* The outcome of such a write is unknown. */
static void give_up_late(struct oc_svc_worker *w, struct oc_list *writes) {
    while (!oc_list_empty(writes)) {
        struct oc_svc_write *op = OC_CONTAINER(writes->next, struct oc_svc_write, link);

        if (oc_loop_now(w->loop).mono_ns - op->unconfirmed_ns < SYNC_WAIT_NS) {
            return;
        }
        oc_list_remove(&op->link);
        op->committing = false;
        if (op->caller != NULL) {
            oc_svc_count_error(w->svc, op->caller->method);
        }
        oc_svc_write_fail(op, OC_E_UNAVAILABLE, STALLED);
    }
}

static void look_at_unconfirmed(struct oc_timer *timer) {
    struct oc_svc_commit *c = OC_CONTAINER(timer, struct oc_svc_commit, confirm_timer);

    give_up_late(c->w, &c->confirming);
    give_up_late(c->w, &c->unconfirmed);
}

int oc_svc_commit_init(struct oc_svc_worker *w) {
    w->commit = (struct oc_svc_commit *)calloc(1, sizeof *w->commit);
    if (w->commit == NULL) {
        return OC_E_EXHAUSTED;
    }
    w->commit->w = w;
    oc_list_init(&w->commit->writes);
    oc_list_init(&w->commit->task.link);
    oc_list_init(&w->commit->confirming);
    oc_list_init(&w->commit->unconfirmed);
    oc_list_init(&w->commit->confirm_task.link);
    oc_list_init(&w->full);
    oc_timer_init(&w->commit->confirm_timer, w->loop, look_at_unconfirmed);
    oc_timer_init(&w->full_timer, w->loop, retry_full);
    return 0;
}

void oc_svc_commit_done(struct oc_svc_worker *w) {
    OC_CHECK(!w->commit_runs && oc_list_empty(&w->pending) && oc_list_empty(&w->full));
    oc_timer_done(&w->full_timer);
    if (w->commit != NULL) {
        oc_timer_done(&w->commit->confirm_timer);
    }
    free(OC_TAKE(w->commit));
}

static uint64_t write_bytes(const struct oc_svc_write *op) {
    return oc_rec_total(op->write.key.len, op->write.upload == NULL ? op->write.value.len : 0);
}

static void take_batch(struct oc_svc_commit *c) {
    struct oc_svc_worker *w = c->w;
    uint64_t bytes = 0;

    oc_batch_init(&c->batch);
    while (bytes < OC_BATCH_BYTES && !oc_list_empty(&w->pending)) {
        struct oc_svc_write *op =
            OC_CONTAINER(oc_list_pop_front(&w->pending), struct oc_svc_write, link);

        bytes += write_bytes(op);
        w->pending_bytes -= write_bytes(op);
        op->pending = false;
        op->committing = true;
        oc_batch_add(&c->batch, &op->write);
        oc_list_push_back(&c->writes, &op->link);
    }
}

static void answer(struct oc_svc_write *op) {
    struct oc_svc_worker *w = op->w;
    struct oc_op *caller = op->caller;
    uint64_t bytes = op->write.upload == NULL ? op->write.value.len : oc_upload_len(op->upload);
    bool file = op->write.upload != NULL;
    struct oc_op_result result = {.version = op->write.version};
    int r = op->write.result;

    op->kept = (r == OC_E_PRECONDITION || op->write.superseded) && caller != NULL &&
               caller->sink->keep != NULL;
    if (op->kept && caller->sink->keep(caller, r != 0)) {
        return;
    }
    if (r == OC_E_PRECONDITION || (r == 0 && op->write.was_absent)) { /* no fault of the store */
        oc_svc_write_fail(op, OC_E_PRECONDITION, oc_op_unmet(w, &op->meta));
        return;
    }
    if (r == OC_E_ABORTED && op->meta.fence != 0) { /* no fault of the store either */
        oc_svc_write_fail(op, r, "this node has invalidated its entries since the copy arrived");
        return;
    }
    bytes = op->meta.same_value ? 0 : bytes - op->write.type_len;
    oc_svc_count_write(w->svc, op->is_delete, file, r, bytes);
    if (caller == NULL || r != 0) {
        oc_svc_write_give_up(op, r);
        return;
    }
    if (!op->is_delete) {
        oc_svc_count_upload(w->svc, bytes);
    }
    oc_svc_write_release(op);
    oc_op_end(caller, &result);
}

/* ---- waiting for a sync ---- */

static struct oc_svc_commit *confirmer_of(struct oc_job *job) {
    return OC_CONTAINER(OC_CONTAINER(job, struct oc_svc_task, job), struct oc_svc_commit,
                        confirm_task);
}

static void run_confirm(struct oc_job *job) {
    struct oc_svc_commit *c = confirmer_of(job);

    c->confirm_result = oc_objects_confirm(c->w->svc->cfg.objects, c->confirm_ticket);
}

static void confirm_done(struct oc_job *job);

static uint64_t next_ticket(struct oc_svc_commit *c) {
    return OC_CONTAINER(c->unconfirmed.next, struct oc_svc_write, link)->write.ticket;
}

/* One ticket at a time, so that no write waits for the sync of a later one. */
static void confirm_next(struct oc_svc_commit *c) {
    if (c->confirm_runs || oc_list_empty(&c->unconfirmed)) {
        return;
    }
    c->confirm_ticket = next_ticket(c);
    while (!oc_list_empty(&c->unconfirmed) && next_ticket(c) <= c->confirm_ticket) {
        oc_list_push_back(&c->confirming, oc_list_pop_front(&c->unconfirmed));
    }
    c->confirm_runs = true;
    c->w->live++; /* the task may outlast its writes */
    (void)OC_COUNT(oc_timer_start(&c->confirm_timer, SYNC_LOOK_MS, SYNC_LOOK_MS) == 0);
    c->confirm_task.job.run = run_confirm;
    c->confirm_task.job.done = confirm_done;
    oc_svc_submit(c->w, c->w->svc->commit_movers, &c->confirm_task);
}

static void confirm_done(struct oc_job *job) {
    struct oc_svc_commit *c = confirmer_of(job);
    struct oc_list *first;

    while ((first = oc_list_pop_front(&c->confirming)) != NULL) {
        struct oc_svc_write *op = OC_CONTAINER(first, struct oc_svc_write, link);

        op->write.result = c->confirm_result;
        op->committing = false;
        answer(op);
    }
    oc_timer_stop(&c->confirm_timer);
    c->confirm_runs = false;
    c->w->live--;
    confirm_next(c);
}

/* It counts as being committed meanwhile. Its call's limits and buffers limit the list. */
static void await_confirmation(struct oc_svc_write *op) {
    op->committing = true;
    op->unconfirmed_ns = oc_loop_now(op->w->loop).mono_ns;
    oc_list_push_back(&op->w->commit->unconfirmed, &op->link);
}

/* ---- committing ---- */

/* Answering a call may end others of the same connection; those in the batch are still marked as
 * being committed then and are only released here. */
static void answer_all(struct oc_svc_commit *c) {
    struct oc_svc *s = c->w->svc;
    struct oc_list *first;

    if (s->cfg.wrote != NULL) {
        s->cfg.wrote(s->cfg.wrote_arg);
    }
    while ((first = oc_list_pop_front(&c->writes)) != NULL) {
        struct oc_svc_write *op = OC_CONTAINER(first, struct oc_svc_write, link);

        if (op->write.unconfirmed) {
            await_confirmation(op);
            continue;
        }
        if (op->write.contended && op->caller != NULL) {
            op->committing = false;
            oc_svc_commit_add(op);
            continue;
        }
        if (op->write.contended) {
            op->committing = false;
            oc_svc_write_release(op);
            continue;
        }
        if (op->write.result == OC_AGAIN) {
            if (oc_svc_write_later(op)) {
                continue; /* it counts as being committed meanwhile */
            }
            op->write.result = OC_E_EXHAUSTED;
        }
        op->committing = false;
        answer(op);
    }
    confirm_next(c);
}

static void run_commit(struct oc_job *job) {
    struct oc_svc_task *task = OC_CONTAINER(job, struct oc_svc_task, job);
    struct oc_svc_commit *c = OC_CONTAINER(task, struct oc_svc_commit, task);

    (void)oc_objects_commit(c->w->svc->cfg.objects, &c->batch); /* each write has its result */
}

static void commit_done(struct oc_job *job) {
    struct oc_svc_task *task = OC_CONTAINER(job, struct oc_svc_task, job);
    struct oc_svc_commit *c = OC_CONTAINER(task, struct oc_svc_commit, task);

    answer_all(c);
    c->w->commit_runs = false;
    oc_svc_commit_turn(c->w);
}

void oc_svc_commit_turn(struct oc_svc_worker *w) {
    struct oc_svc_commit *c = w->commit;

    if (w->commit_runs || oc_list_empty(&w->pending)) {
        return;
    }
    w->commit_runs = true;
    while (!oc_list_empty(&w->pending)) {
        take_batch(c);
        if (!oc_objects_try_commit(w->svc->cfg.objects, &c->batch)) {
            c->task.job.run = run_commit;
            c->task.job.done = commit_done;
            oc_svc_submit(w, w->svc->commit_movers, &c->task);
            return;
        }
        answer_all(c);
    }
    w->commit_runs = false;
}

static void apply_meta(struct oc_svc_write *op) {
    struct oc_op_meta now = op->meta; /* if the write is retried, its TTL starts again */

    oc_op_resolve_expiry(op->w, &now);
    op->write.expires_at_s = oc_expiry_seconds(now.expires_at_ms);
    op->write.expiry_detail = oc_op_expiry_detail(&now);
    op->write.condition = (enum oc_write_if)op->meta.condition;
    op->write.if_version = op->meta.if_version;
    op->write.stamp = op->meta.stamp;
    op->write.ignore_through = op->meta.ignore_through;
    op->write.fence = op->meta.fence;
    op->write.only_seq = op->meta.only_seq;
    op->write.kind = op->meta.kind;
    op->write.quiet = op->meta.copy;
}

bool oc_svc_commit_alone(struct oc_svc_write *op, struct oc_span value) {
    struct oc_svc *s = op->w->svc;
    struct oc_batch batch;

    /* It must not block, nor overtake a write that came before it. */
    if (op->w->commit_runs || !oc_list_empty(&op->w->pending) || !oc_list_empty(&op->w->full)) {
        return false;
    }
    apply_meta(op);
    op->write.value = (struct oc_slice){.p = value.p, .len = value.len};
    oc_batch_init(&batch);
    oc_batch_add(&batch, &op->write);
    bool committed = oc_objects_try_commit(s->cfg.objects, &batch);

    if (committed && s->cfg.wrote != NULL) {
        s->cfg.wrote(s->cfg.wrote_arg);
    }
    if (!committed || op->write.result == OC_AGAIN) {
        op->write.value = (struct oc_slice){0};
        return false;
    }
    if (op->write.unconfirmed) {
        op->write.value.p = NULL; /* only its length is needed */
        await_confirmation(op);
        confirm_next(op->w->commit);
    } else {
        answer(op);
    }
    return true;
}

void oc_svc_commit_add(struct oc_svc_write *op) {
    struct oc_svc_worker *w = op->w;

    if (oc_list_empty(&w->pending)) {
        oc_svc_hook_due(w);
    }
    apply_meta(op);
    op->pending = true;
    oc_list_push_back(&w->pending, &op->link);
    w->pending_bytes += write_bytes(op);
    if (w->pending_bytes >= OC_BATCH_BYTES) {
        oc_svc_commit_turn(w);
    }
}

void oc_svc_commit_cancel(struct oc_svc_write *op) {
    op->pending = false;
    oc_list_remove(&op->link);
    op->w->pending_bytes -= write_bytes(op);
}
