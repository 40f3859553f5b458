/* DeletePrefix: a walk over the keys, batch by batch, on a mover. A batch is some keys of the
 * listing, whose deletions go out in one append; between two batches the call comes back to its
 * worker, where a cancellation is noticed, and others have their turn on the mover. So a deletion
 * of millions of keys keeps no lock and no thread for longer than one batch takes.
 *
 * A flush deletes all keys, or those of a database. Once it has begun, it goes on without its
 * caller. If it covers all the many keys of a standalone node, it clears the store first. The walk
 * then finds only what was written meanwhile.
 *
 * A write during the walk may be made from an old value, as by a change of its TTL, so it must be
 * gone before the caller is answered. Without a caller it stays: that client may be refilling the
 * cache, and cannot know when the flush ends. */
#include <stdlib.h>

#include "base/minmax.h"
#include "core/replica/purge.h"
#include "object/local/local.h"

#define BATCH_KEYS 128u
/* A store without space for the deletions' records may be making some. */
#define AGAIN_MS 20u

struct oc_svc_sweep {
    struct oc_svc_worker *w;
    struct oc_op *caller; /* NULL once the call is over */
    struct oc_svc_task task;
    struct oc_svc_waiter waiter;
    struct oc_timer again; /* runs while the store makes space */
    uint64_t give_up_ns;   /* … which it has until then; 0: it need not */
    bool task_runs;
    bool dry_run;
    bool flush;
    _Atomic bool abandoned;    /* a flush whose caller has gone */
    uint64_t began_seq;        /* of a flush: the newest sequence number at its call */
    bool more;                 /* keys follow the last batch */
    struct oc_svc_charge held; /* oc_svc_hold_key */
    struct oc_span prefix, after;
    struct oc_span spared;  /* not empty: the keys that begin with it stay */
    bool at_spared;         /* the last batch has ended before them */
    struct oc_share share;  /* only these keys are counted */
    struct oc_block *block; /* the keys of a batch */
    struct oc_span last;    /* of those; empty: it has none */
    enum { SWEEP_TO_CLEAR, SWEEP_CLEARING, SWEEP_WALKING } stage;
    struct oc_clearing *clearing;
    struct oc_write writes[BATCH_KEYS];
    bool counted[BATCH_KEYS];
    unsigned count;
    uint64_t deleted;
    int result;
    uint8_t *after_room; /* OC_KEY_MAX bytes, after the prefix in `names` */
    uint8_t names[];
};

/* ---- on a mover ---- */

/* Under the store's locks. Stops when the block is full. */
static int collect(void *arg, struct oc_span key, const struct oc_object *obj) {
    struct oc_svc_sweep *op = (struct oc_svc_sweep *)arg;
    struct oc_block *b = op->block;

    op->at_spared = op->spared.len > 0 && oc_span_starts_with(key, op->spared);
    if (op->at_spared || b->cap - b->len < key.len) {
        op->more = true;
        return 1;
    }
    op->last = oc_span(memcpy(b->data + b->len, key.p, key.len), key.len);
    b->len += key.len;
    struct oc_write deletion = {.is_delete = true, .key = op->last};
    if (atomic_load(&op->abandoned)) {
        if (obj->seq > op->began_seq) {
            return 0;
        }
        deletion.condition = OC_WRITE_IF_VERSION; /* it may be overwritten before the commit */
        deletion.if_version = obj->version;
    }
    op->counted[op->count] = oc_share_has(&op->share, key, obj->seq);
    op->writes[op->count++] = deletion;
    return 0;
}

/* What is left here of a key that has moved to another owner is deleted too, but it is no key of
 * the cluster. */
static bool counts(const struct oc_svc_sweep *op, unsigned i) {
    return op->counted[i];
}

/* Counts every key whose deletion was acknowledged. 0, OC_AGAIN when some found no space that may
 * come, else the first failure, which ends the call. */
static int delete_batch(struct oc_svc_sweep *op) {
    struct oc_svc *s = op->w->svc;
    struct oc_batch batch;
    int r = 0;

    oc_batch_init(&batch);
    for (unsigned i = 0; i < op->count; i++) {
        oc_batch_add(&batch, &op->writes[i]);
    }
    (void)oc_objects_commit(s->cfg.objects, &batch); /* each write has its result */
    if (s->cfg.wrote != NULL) {
        s->cfg.wrote(s->cfg.wrote_arg);
    }
    for (unsigned i = 0; i < op->count; i++) {
        int one = op->writes[i].result;

        if (one == OC_E_PRECONDITION) { /* the listed value has gone already */
            continue;
        }
        if (one != OC_AGAIN) {
            oc_svc_count_write(s, true, false, one, 0);
        }
        op->deleted += one == 0 && counts(op, i);
        if (one < 0 || r == 0) {
            r = r < 0 ? r : one;
        }
    }
    return r;
}

/* A name that follows all keys with this prefix, since keys are UTF-8. It replaces op->after. */
static struct oc_span past(struct oc_svc_sweep *op, struct oc_span prefix) {
    OC_CHECK(prefix.len > 0 && prefix.len < OC_KEY_MAX);
    memcpy(op->after_room, prefix.p, prefix.len);
    op->after_room[prefix.len] = UINT8_MAX;
    return oc_span(op->after_room, prefix.len + 1);
}

static int sweep(struct oc_svc_sweep *op) {
    bool follows = false;

    op->count = 0;
    op->last = OC_SPAN_EMPTY;
    op->more = op->at_spared = false;
    op->block->len = 0;
    int r = oc_objects_list(op->w->svc->cfg.objects, op->prefix, op->after, BATCH_KEYS, collect, op,
                            &follows);
    if (r >= 0 && op->last.len == 0 && op->at_spared) {
        op->after = past(op, op->spared);
    }
    if (r < 0 || op->last.len == 0) {
        return r < 0 ? r : 0;
    }
    op->more = op->more || follows;
    if (op->dry_run) {
        for (unsigned i = 0; i < op->count; i++) {
            op->deleted += counts(op, i);
        }
    } else if (op->count > 0) {
        r = delete_batch(op);
    }
    if (r == 0) { /* else the same keys once more; those that are gone are not listed again */
        memcpy(op->after_room, op->last.p, op->last.len);
        op->after = oc_span(op->after_room, op->last.len);
    }
    return r;
}

struct first_key {
    const struct oc_svc_sweep *op;
    bool stays;
};

static int judge_first(void *arg, struct oc_span key, const struct oc_object *obj) {
    struct first_key *first = arg;

    (void)obj;
    first->stays = first->op->spared.len > 0 || !oc_span_starts_with(key, first->op->prefix);
    return 1;
}

/* Whether the first key of this list must stay, or the list has failed. */
static bool first_may_stay(struct oc_svc_sweep *op, struct oc_span prefix, struct oc_span after) {
    struct first_key first = {.op = op};
    bool follows = false;
    int r =
        oc_objects_list(op->w->svc->cfg.objects, prefix, after, 1, judge_first, &first, &follows);

    return r < 0 || first.stays;
}

static bool covers_every_key(struct oc_svc_sweep *op) {
    if (op->spared.len > 0) {
        return !first_may_stay(op, op->spared, OC_SPAN_EMPTY);
    }
    if (op->prefix.len == 0) {
        return true;
    }
    return !first_may_stay(op, OC_SPAN_EMPTY, OC_SPAN_EMPTY) &&
           !first_may_stay(op, OC_SPAN_EMPTY, past(op, op->prefix));
}

static void begin_clearing(struct oc_svc_sweep *op) {
    struct oc_objects *objects = op->w->svc->cfg.objects;
    /* First, so that a key which the lists miss has a later version. The caller may have gone while
     * this waited for a thread, so later writes are left to the walk. */
    uint64_t through = oc_min(oc_objects_landed_version(objects), op->began_seq);

    if (covers_every_key(op) && oc_clearing_begin(objects, through, &op->clearing) == 0) {
        op->stage = SWEEP_CLEARING;
    } else {
        op->stage = SWEEP_WALKING;
    }
}

static int clear(struct oc_svc_sweep *op) {
    struct oc_svc *s = op->w->svc;
    uint64_t removed = 0;

    op->more = true;
    if (op->stage == SWEEP_TO_CLEAR) {
        begin_clearing(op);
        return 0;
    }
    if (!oc_clearing_next(op->clearing, &removed)) {
        op->stage = SWEEP_WALKING;
    }
    op->deleted += removed;
    if (s->cfg.wrote != NULL) {
        s->cfg.wrote(s->cfg.wrote_arg);
    }
    return 0;
}

/* ---- the call ---- */

static struct oc_svc_sweep *sweep_of(struct oc_job *job) {
    struct oc_svc_task *task = OC_CONTAINER(job, struct oc_svc_task, job);

    return OC_CONTAINER(task, struct oc_svc_sweep, task);
}

static void release(struct oc_svc_sweep *op) {
    struct oc_svc_worker *w = op->w;

    op->caller = NULL;
    oc_svc_wait_cancel(w, &op->waiter);
    oc_timer_stop(&op->again);
    if (op->task_runs) {
        return; /* freed when it comes back */
    }
    oc_timer_done(&op->again);
    oc_clearing_free(op->clearing);
    oc_ref_put(oc_share_ref(&op->share));
    if (op->block != NULL) {
        oc_block_put(OC_TAKE(op->block));
    }
    oc_svc_discharge(&w->svc->keys, &op->held);
    free(op);
    w->live--;
}

static void fail(struct oc_svc_sweep *op, int code) {
    struct oc_op *caller = op->caller;

    release(op);
    if (caller != NULL) {
        oc_op_fail(caller, code);
    }
}

static void run_sweep(struct oc_job *job) {
    struct oc_svc_sweep *op = sweep_of(job);

    op->result = op->stage == SWEEP_WALKING ? sweep(op) : clear(op);
}

static void sweep_done(struct oc_job *job);

static void submit(struct oc_svc_sweep *op) {
    op->task_runs = true;
    op->task.job.run = run_sweep;
    op->task.job.done = sweep_done;
    oc_svc_submit(op->w, op->w->svc->bulk_movers, &op->task);
}

static void on_again(struct oc_timer *timer) {
    submit(OC_CONTAINER(timer, struct oc_svc_sweep, again));
}

/* The store had no space for all of the batch. */
static void try_again(struct oc_svc_sweep *op) {
    uint64_t now_ns = oc_loop_now(op->w->loop).mono_ns;

    if (op->give_up_ns == 0) {
        op->give_up_ns = now_ns + op->w->svc->cfg.wait_ms * OC_NS_PER_MS;
    }
    if (now_ns >= op->give_up_ns) {
        fail(op, OC_E_EXHAUSTED);
    } else if (oc_timer_start(&op->again, AGAIN_MS, 0) != 0) {
        submit(op); /* no memory to wait: at once */
    }
}

/* Without its caller. A stop does not wait for a walk, which can take minutes. */
static bool goes_on_alone(const struct oc_svc_sweep *op) {
    if (!op->flush || op->block == NULL) {
        return false;
    }
    return op->stage != SWEEP_WALKING || oc_svc_get_phase(op->w->svc) != OC_SVC_DRAINING;
}

static void sweep_done(struct oc_job *job) {
    struct oc_svc_sweep *op = sweep_of(job);
    struct oc_op *caller = op->caller;

    op->task_runs = false;
    if (caller == NULL && !goes_on_alone(op)) {
        release(op);
        return;
    }
    if (op->result == OC_AGAIN) {
        try_again(op);
        return;
    }
    if (op->result != 0) {
        fail(op, op->result);
        return;
    }
    op->give_up_ns = 0;
    if (op->more) {
        submit(op);
        return;
    }
    struct oc_op_result result = {.deleted = op->deleted};
    release(op);
    if (caller != NULL) {
        oc_op_end(caller, &result);
    }
}

static void got_block(struct oc_svc_waiter *waiter, struct oc_block *block) {
    struct oc_svc_sweep *op = OC_CONTAINER(waiter, struct oc_svc_sweep, waiter);

    op->block = block;
    submit(op);
}

static void gave_up(struct oc_svc_waiter *waiter) {
    struct oc_svc_sweep *op = OC_CONTAINER(waiter, struct oc_svc_sweep, waiter);
    struct oc_op *caller = op->caller;

    release(op);
    oc_op_refuse(caller, OC_E_EXHAUSTED, oc_svc_no_buffer);
}

static struct oc_svc_sweep *sweep_new(const struct oc_op *caller, struct oc_span prefix) {
    struct oc_svc_worker *w = caller->w;
    struct oc_svc_charge held = {0};

    if (!oc_svc_hold_key(w->svc, caller, &held, prefix.len + OC_KEY_MAX)) {
        return NULL;
    }
    struct oc_svc_sweep *op =
        (struct oc_svc_sweep *)calloc(1, sizeof *op + prefix.len + OC_KEY_MAX);
    if (op == NULL) {
        oc_svc_discharge(&w->svc->keys, &held);
        return NULL;
    }
    op->w = w;
    op->held = held;
    if (prefix.len > 0) {
        memcpy(op->names, prefix.p, prefix.len);
    }
    op->prefix = oc_span(op->names, prefix.len);
    op->after_room = op->names + prefix.len;
    oc_list_init(&op->task.link);
    oc_list_init(&op->waiter.link);
    oc_timer_init(&op->again, w->loop, on_again);
    w->live++;
    return op;
}

static void cancel(void *state) {
    struct oc_svc_sweep *op = state;

    if (goes_on_alone(op)) {
        op->caller = NULL;
        atomic_store(&op->abandoned, true);
    } else {
        release(op); /* no further batch is begun */
    }
}

static const struct oc_op_driver driver = {.cancel = cancel};

void oc_local_delete_prefix(struct oc_op *caller, const struct oc_op_prefix *what) {
    struct oc_svc_worker *w = caller->w;
    struct oc_span prefix = what->prefix;

    if (prefix.len > OC_KEY_MAX) { /* no key begins with it */
        oc_op_end(caller, &(struct oc_op_result){0});
        return;
    }
    struct oc_svc_sweep *op = sweep_new(caller, prefix);
    if (op == NULL) {
        oc_op_refuse(caller, OC_E_EXHAUSTED, oc_svc_no_memory);
        return;
    }
    op->dry_run = what->dry_run;
    op->share = what->share;
    op->stage = SWEEP_WALKING;
    op->flush = !op->dry_run && (what->flush || prefix.len == 0);
    if (op->flush) {
        op->began_seq = oc_objects_newest_version(w->svc->cfg.objects);
    }
    if (op->flush && oc_purge_is_inverse(prefix)) {
        op->spared = oc_purge_spared(op->prefix);
        op->prefix = OC_SPAN_EMPTY;
    }
    if (op->flush && !w->svc->cluster && oc_objects_clearing_pays(w->svc->cfg.objects)) {
        op->stage = SWEEP_TO_CLEAR;
    }
    oc_ref_get(oc_share_ref(&op->share));
    op->caller = caller;
    oc_op_attach(caller, &driver, op);
    op->block = oc_svc_block_get(w, OC_SVC_LARGE);
    if (op->block != NULL) {
        submit(op);
        return;
    }
    op->waiter.got = got_block;
    op->waiter.gave_up = gave_up;
    if (oc_svc_wait(w, &op->waiter, caller, OC_SVC_LARGE) != 0) {
        gave_up(&op->waiter);
    }
}
