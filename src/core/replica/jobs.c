/* Starts and steps the background jobs, and completes writes whose commit has not come. */
#include "core/replica/jobs.h"

#include <stdlib.h>

#include "base/hash.h"
#include "core/replica/purge.h"

#define RETRY_NS       (100 * OC_NS_PER_MS)
#define COMPLETING_MAX 128u

static void on_slice(struct oc_job_slice *s, bool complete);

static bool is_obsolete(struct oc_job_slice *s) {
    struct oc_replica_job *job = OC_CONTAINER(s, struct oc_replica_job, slice);

    return !job->kind->any_layout && s->layout->generation != atomic_load(&job->r->generation);
}

struct oc_jobs *oc_jobs_new(void) {
    struct oc_jobs *jobs = calloc(1, sizeof *jobs);

    if (jobs != NULL) {
        oc_slice_init(&jobs->hints.slice);
        oc_slice_init(&jobs->pass.slice);
        oc_slice_init(&jobs->purge.slice);
    }
    return jobs;
}

void oc_jobs_free(struct oc_jobs *jobs) {
    if (jobs != NULL) {
        OC_CHECK(jobs->hints.kind == NULL && jobs->pass.kind == NULL && jobs->purge.kind == NULL);
        oc_arena_done(&jobs->hints.slice.arena);
        oc_arena_done(&jobs->pass.slice.arena);
        oc_arena_done(&jobs->purge.slice.arena);
        free(jobs);
    }
}

bool oc_job_scan(struct oc_replica_job *job) {
    const struct oc_replica_env *env = &job->r->env;

    if (job->scan == NULL) {
        struct oc_span prefix =
            job->purge != NULL ? oc_span(job->purge->prefix, job->purge->len) : OC_SPAN_EMPTY;

        job->scan = env->scan_new(env->ctx, oc_purge_is_inverse(prefix) ? OC_SPAN_EMPTY : prefix);
    }
    job->slice.failed = job->scan == NULL;
    return job->scan != NULL && env->scan_next(job->scan, OC_SLICE_ENTRIES, job->kind->visit, job);
}

enum oc_copy_kind oc_kind_to_offer(struct oc_replica_job *job, struct oc_span key,
                                   const struct oc_copy *copy) {
    return copy->kind == OC_COPY_DELETED && oc_pending_hold(job->r, key, copy->stamp) != 0
               ? OC_COPY_MISSING
               : copy->kind;
}

static void step(struct oc_replica_job *job) {
    oc_slice_clear(&job->slice);
    /* Most entries need nothing, so a slice may cover several steps of the scan. */
    job->last = false;
    for (int i = 0; i < 8 && !job->last && !job->slice.failed && job->slice.open == 0; i++) {
        job->last = !job->kind->fill(job);
    }
    oc_slice_run(&job->slice, job->urgent || job->slice.open > 0 || job->last ? 0 : 1);
}

static void on_slice(struct oc_job_slice *s, bool complete) {
    struct oc_replica_job *job = OC_CONTAINER(s, struct oc_replica_job, slice);
    struct oc_replica *r = job->r;
    bool ends = job->last || !complete;

    if (ends && job->scan != NULL) {
        r->env.scan_free(OC_TAKE(job->scan));
    }
    oc_replica_lock(r);
    if (job->kind->reap != NULL) {
        job->kind->reap(job);
    }
    bool more = !ends || (job->kind->end != NULL && job->kind->end(job, complete));

    oc_replica_unlock(r);
    job->phase += ends;
    if (more) {
        step(job);
        return;
    }
    job->retry_ns = complete || is_obsolete(s) ? 0 : oc_replica_now_ns(r) + RETRY_NS;
    job->kind = NULL;
    oc_slice_clear(s);
    oc_ref_put(&OC_TAKE(s->layout)->ref);
    r->env.wake(r->env.ctx);
}

static void try_start(struct oc_replica_io *io, struct oc_replica_job *job) {
    struct oc_replica *r = io->replica;
    struct oc_jobs *jobs = r->jobs;
    uint64_t now_ns = oc_replica_now_ns(r);

    if (job->kind != NULL || now_ns < job->retry_ns) {
        return;
    }
    job->r = r;
    job->phase = 0;
    job->started_ns = now_ns;
    oc_replica_lock(r);
    job->urgent = oc_members_phase(r->members).stopping;
    job->slice.layout = r->layout;
    if (oc_members_phase(r->members).published && !r->closed) {
        job->kind = job == &jobs->hints  ? oc_choose_hint_job(job)
                    : job == &jobs->pass ? oc_choose_pass(job, oc_replica_is_fresh(r))
                                         : oc_choose_purge(job);
    }
    if (job->kind != NULL) {
        oc_ref_get(&r->layout->ref);
    }
    oc_replica_unlock(r);
    if (job->kind != NULL) {
        job->slice.io = io;
        job->slice.send_at_ns = job->urgent ? NULL : &jobs->send_at_ns;
        job->slice.is_obsolete = is_obsolete;
        job->slice.done = on_slice;
        step(job);
    }
}

/* ---- writes without a commit ---- */

struct completion {
    struct oc_replica_write write;
    struct oc_overdue overdue;
};

static void complete_overdue(struct oc_replica_io *io);

/* The key belongs to the pending entry, which lasts until its release. */
static void on_completed(struct oc_replica_write *w, int code) {
    struct completion *c = OC_CONTAINER(w, struct completion, write);
    struct oc_replica_io *io = w->io;
    struct oc_replica *r = io->replica;

    oc_replica_lock(r);
    if (code == 0) {
        oc_pending_commit(r, w->item.key, c->overdue.last);
        r->stats.completed_writes++;
    }
    (void)oc_pending_release(r, w->item.key, 0); /* no client waits for the result */
    oc_replica_unlock(r);
    free(c);
    r->jobs->completing--;
    complete_overdue(io);
}

static bool complete_one(struct oc_replica_io *io) {
    struct oc_replica *r = io->replica;
    struct completion *c = calloc(1, sizeof *c);
    struct oc_copy copy;
    struct oc_plan plan;

    if (c == NULL) {
        return false;
    }
    struct oc_replica_write *w = &c->write;

    oc_replica_lock(r);
    w->item.key = oc_pending_take_overdue(r, oc_replica_now_ns(r), &c->overdue);
    oc_replica_unlock(r);
    if (w->item.key.len == 0) {
        free(c);
        return false;
    }
    r->jobs->completing++;
    w->io = io;
    w->done = on_completed;
    const struct oc_layout *l = oc_replica_layout(io);

    oc_layout_plan(l, oc_fnv1a32(w->item.key), &plan);
    if (!r->env.peek(r->env.ctx, w->item.key, &copy) || copy.kind == OC_COPY_MISSING ||
        copy.stamp < c->overdue.first || copy.seq <= oc_layout_since(l, plan.hash)) {
        /* A read may still return the value, so older copies must go even without it. */
        copy = (struct oc_copy){.stamp = c->overdue.awaited, .kind = OC_COPY_MISSING};
    } else if (copy.seq <= oc_layout_trusted_after(l, &plan, OC_USE_SERVE)) {
        copy.kind = OC_COPY_MISSING; /* it is served if the doubt ends, so older copies must go */
    }
    /* Its rival has not come, and would keep it pending until that rival's node returns. */
    if (copy.stamp != 0 && oc_is_rival(c->overdue.last, copy.stamp) &&
        c->overdue.last + OC_WRITE_TIME < oc_clock_peek(r)) {
        copy = (struct oc_copy){.stamp = c->overdue.last, .kind = OC_COPY_MISSING};
    }
    if (copy.stamp == 0) {
        on_completed(w, 0);
        return true;
    }
    w->item.stamp = copy.stamp;
    w->item.kind = copy.kind;
    w->push = copy.kind == OC_COPY_VALUE;
    w->after_seq = copy.kind == OC_COPY_MISSING ? UINT64_MAX : copy.seq - 1;
    oc_write_complete(io, w);
    return true;
}

/* Only with leases: a node that writes skip would wait in vain for a rival to replace its entry. */
static void complete_overdue(struct oc_replica_io *io) {
    struct oc_replica *r = io->replica;

    if (r->jobs->taking || oc_replica_layout(io) == NULL) {
        return;
    }
    r->jobs->taking = true;
    for (unsigned i = 0; i < 8 * COMPLETING_MAX && r->jobs->completing < COMPLETING_MAX &&
                         !r->closed && oc_replica_is_fresh(r) && complete_one(io);
         i++) {
    }
    r->jobs->taking = false;
}

/* Values are delivered at a limited rate, while a member that lacks a hint gets no lease. */
static void interrupt_delivery(struct oc_replica_job *job) {
    if (job->kind != NULL && !job->urgent) {
        oc_replica_lock(job->r);
        job->slice.failed |= oc_hints_next_member(job->r->members, 0, OC_OWED_UNTOLD) != 0;
        oc_replica_unlock(job->r);
    }
}

void oc_jobs_run(struct oc_replica_io *io) {
    struct oc_jobs *jobs = io->replica->jobs;

    interrupt_delivery(&jobs->hints);
    try_start(io, &jobs->purge);
    try_start(io, &jobs->hints);
    try_start(io, &jobs->pass);
    complete_overdue(io);
}
