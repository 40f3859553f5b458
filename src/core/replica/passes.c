/* The jobs that scan the store: recovery after a crash, copies for members that need them, removal
 * of leftovers, comparison of digests, and purges. */
#include <stdlib.h>

#include "base/hash.h"
#include "core/replica/jobs.h"
#include "core/replica/purge.h"

#define DIGEST_MARGIN (UINT64_C(5000000) << 8) /* newer writes may still be on their way */
#define REPAIR_SHARE  50u                      /* a digest takes at most this part of the time */
#define RECOVER_MAX   65536u                   /* pending writes */

/* Returns whether the entry is trusted. */
static bool plan_entry(const struct oc_replica_job *job, struct oc_span key,
                       const struct oc_copy *copy, struct oc_plan *ret) {
    oc_layout_plan(job->slice.layout, oc_fnv1a32(key), ret);
    return copy->seq > oc_layout_trusted_after(job->slice.layout, ret, OC_USE_SERVE);
}

/* NULL: the slice has failed. */
static struct oc_task *offer(struct oc_replica_job *job, uint32_t member, enum oc_item_op op,
                             struct oc_span key, const struct oc_copy *copy) {
    struct oc_replica_item item = {.op = op,
                                   .key = key,
                                   .stamp = copy->stamp,
                                   .kind = oc_kind_to_offer(job, key, copy),
                                   .from = job->r->key};
    struct oc_task *t = oc_slice_add(&job->slice, member, &item);

    if (t != NULL) {
        t->len = copy->len;
    }
    return t;
}

static void drop(struct oc_replica_job *job, struct oc_span key, const struct oc_copy *copy,
                 bool counted) {
    struct oc_task *t =
        oc_slice_add(&job->slice, OC_NO_MEMBER, &(struct oc_replica_item){.key = key});

    if (t != NULL) {
        t->seq = copy->seq;
        t->len = copy->len;
        t->counted = counted;
    }
}

static void reap_offers(struct oc_replica_job *job) {
    for (const struct oc_task *t = job->slice.tasks; t != NULL; t = t->next) {
        job->r->stats.keys_offered++;
    }
    job->r->stats.pass_scanned = job->scanned;
}

/* ---- recovery: the last writes before a crash may be on this node only ---- */

static void visit_recover(void *arg, struct oc_span key, const struct oc_copy *copy) {
    struct oc_replica_job *job = arg;

    if (copy->stamp >= job->stamp && copy->stamp <= job->r->started_stamp) {
        oc_replica_lock(job->r);
        job->slice.failed |= oc_pending_add(job->r, key, copy->stamp, false) != 0;
        oc_replica_unlock(job->r);
    }
}

static bool fill_recover(struct oc_replica_job *job) {
    oc_replica_lock(job->r);
    bool full = job->r->pending.count > RECOVER_MAX;

    oc_replica_unlock(job->r);
    return full || oc_job_scan(job);
}

static bool end_recover(struct oc_replica_job *job, bool complete) {
    if (complete) {
        atomic_store(&job->r->recover_from, 0);
    }
    return false;
}

/* ---- copies ---- */

static bool needs_copy(const struct oc_layout *l, const struct oc_plan *plan, uint32_t party) {
    const struct oc_layout_member *m = &l->members[plan->parties[party]];
    uint32_t bit = 1u << party;

    if (!m->up || plan->parties[party] == l->self) {
        return false;
    }
    if (m->awaits_copies || m->presence == OC_PRESENCE_FILLING) {
        return true;
    }
    if ((plan->owners & bit) != 0) {
        return false;
    }
    if ((plan->future & bit) != 0) {
        return true;
    }
    /* Not only the primary hands over: it may have finished while this node still meant to stay. */
    return l->self != OC_NO_MEMBER && l->members[l->self].presence == OC_PRESENCE_STOPPING &&
           m->presence != OC_PRESENCE_STOPPING && bit != plan->standby;
}

/* Entries that were read lately go in the first phase. An entry can change sides between the two,
 * so the second offers all; what has arrived is not sent again. */
static void visit_copy(void *arg, struct oc_span key, const struct oc_copy *copy) {
    struct oc_replica_job *job = arg;
    struct oc_plan plan;

    job->scanned += (job->phase == 0) == (copy->reads > 0);
    if ((job->phase == 0 && copy->reads == 0) || !plan_entry(job, key, copy, &plan)) {
        return;
    }
    for (uint32_t i = 0; i < plan.count; i++) {
        if (!needs_copy(job->slice.layout, &plan, i)) {
            continue;
        }
        struct oc_task *t = offer(job, plan.parties[i], OC_ITEM_OFFER, key, copy);

        if (t != NULL) { /* A full member decides by these whether it takes the value. */
            t->ask.item.len = key.len + copy->len;
            t->ask.item.reads = copy->reads;
        }
    }
}

static bool end_copy(struct oc_replica_job *job, bool complete) {
    if (complete && job->phase == 1) {
        oc_members_step(job->r->members, (struct oc_members_event){.type = OC_MEMBERS_COPIED,
                                                                   .layout = job->slice.layout});
    }
    return complete && job->phase == 0;
}

/* ---- leftovers ---- */

static void visit_leftover(void *arg, struct oc_span key, const struct oc_copy *copy) {
    struct oc_replica_job *job = arg;

    if (copy->seq <= oc_layout_since(job->slice.layout, oc_fnv1a32(key))) {
        /* An open write needs its entry to push the value, and to see that nothing has replaced it.
         * The pass is then tried again. */
        job->slice.failed |= oc_pending_hold(job->r, key, copy->stamp) != 0;
        drop(job, key, copy, true);
    }
}

static void reap_leftovers(struct oc_replica_job *job) {
    for (const struct oc_task *t = job->slice.tasks; t != NULL; t = t->next) {
        if (t->state == OC_TASK_DONE && t->counted) {
            job->r->stats.leftovers_dropped++;
            oc_room_note_removal(job->r, t->ask.item.key.len + t->len);
        }
    }
}

static bool end_leftovers(struct oc_replica_job *job, bool complete) {
    if (!complete) {
        job->r->leftovers = true;
    }
    return false;
}

/* ---- digests: a member sums up what it shares with one other, which offers what differs ---- */

/* The entry's bucket, or NULL if the digest does not cover it. */
static uint64_t *bucket_of(struct oc_replica_job *job, struct oc_span key,
                           const struct oc_copy *copy) {
    struct oc_plan plan;

    if (copy->stamp >= job->stamp || !plan_entry(job, key, copy, &plan) ||
        oc_plan_bit(&plan, job->peer) == 0) {
        return NULL;
    }
    return &job->r->jobs->sums[oc_hash_key(key) % OC_DIGEST_BUCKETS];
}

static void visit_digest(void *arg, struct oc_span key, const struct oc_copy *copy) {
    struct oc_replica_job *job = arg;
    uint64_t *sum = bucket_of(job, key, copy);

    if (sum != NULL && job->phase == 0 && copy->kind == OC_COPY_VALUE) {
        *sum ^= oc_hash_seeded(key, copy->stamp);
    } else if (sum != NULL && job->phase == 1 && *sum != 0) {
        offer(job, job->peer, OC_ITEM_REPAIR, key, copy);
    }
}

static bool fill_digest(struct oc_replica_job *job) {
    struct oc_jobs *jobs = job->r->jobs;
    struct oc_replica_item item = {
        .op = OC_ITEM_DIGEST,
        .stamp = job->stamp,
        .value = oc_span(jobs->sums, sizeof jobs->sums),
        .from = job->r->key,
    };

    if (oc_job_scan(job)) {
        return true;
    }
    jobs->repair_at_ns =
        oc_max(jobs->repair_at_ns,
               job->started_ns + (oc_replica_now_ns(job->r) - job->started_ns) * REPAIR_SHARE);
    (void)oc_slice_add(&job->slice, job->peer, &item); /* the slice knows of a failure */
    return false;
}

static bool end_digest(struct oc_replica_job *job, bool complete) {
    struct oc_jobs *jobs = job->r->jobs;

    (void)complete;
    jobs->repair_at_ns =
        oc_max(jobs->repair_at_ns, job->started_ns + job->r->cfg.repair_interval_ms * OC_NS_PER_MS);
    return false;
}

static bool end_compare(struct oc_replica_job *job, bool complete) {
    uint64_t differs = 0;

    for (uint32_t i = 0; i < OC_DIGEST_BUCKETS; i++) {
        differs |= job->r->jobs->sums[i];
    }
    job->r->stats.repairs += complete && job->phase == 0;
    return complete && job->phase == 0 && differs != 0;
}

static const struct oc_job_kind *choose_repair(struct oc_replica_job *job) {
    static const struct oc_job_kind digest = {
        .fill = fill_digest, .visit = visit_digest, .end = end_digest};
    static const struct oc_job_kind compare = {
        .fill = oc_job_scan, .visit = visit_digest, .reap = reap_offers, .end = end_compare};
    struct oc_replica *r = job->r;
    struct oc_jobs *jobs = r->jobs;
    const struct oc_layout *l = r->layout;

    if (r->digest.sums != NULL) {
        memcpy(jobs->sums, r->digest.sums, sizeof jobs->sums);
        free(OC_TAKE(r->digest.sums));
        job->stamp = r->digest.cutoff;
        job->peer = oc_layout_find(l, r->digest.from);
        return job->peer != OC_NO_MEMBER && job->peer != l->self ? &compare : NULL;
    }
    if (jobs->repair_at_ns == 0) {
        jobs->repair_at_ns = job->started_ns + r->cfg.repair_interval_ms * OC_NS_PER_MS;
    }
    if (l->factor == 1 || l->count < 2 || l->self == OC_NO_MEMBER ||
        r->cfg.repair_interval_ms == 0 || job->started_ns < jobs->repair_at_ns) {
        return NULL;
    }
    job->peer = (l->self + 1 + jobs->repair_turn++ % (l->count - 1)) % l->count;
    job->stamp = oc_clock_peek(r) - DIGEST_MARGIN;
    memset(jobs->sums, 0, sizeof jobs->sums);
    return l->members[job->peer].up ? &digest : NULL;
}

const struct oc_job_kind *oc_choose_pass(struct oc_replica_job *job, bool fresh) {
    static const struct oc_job_kind recover = {
        .fill = fill_recover, .visit = visit_recover, .end = end_recover, .any_layout = true};
    static const struct oc_job_kind copy = {
        .fill = oc_job_scan, .visit = visit_copy, .reap = reap_offers, .end = end_copy};
    static const struct oc_job_kind leftovers = {
        .fill = oc_job_scan, .visit = visit_leftover, .reap = reap_leftovers, .end = end_leftovers};
    struct oc_replica *r = job->r;
    const struct oc_layout *l = r->layout;

    job->stamp = atomic_load(&r->recover_from);
    if (job->stamp != 0) {
        return &recover;
    }
    switch (oc_members_next_duty(r->members, fresh)) {
    case OC_DUTY_COPY:
        job->scanned = r->stats.pass_scanned = 0;
        return &copy;
    case OC_DUTY_LEFTOVERS:
        r->leftovers = false;
        return l->held_count > 1 || l->held[0].since != 0 ? &leftovers : NULL;
    case OC_DUTY_REPAIR:
        return choose_repair(job);
    default:
        return NULL;
    }
}

/* ---- purges ---- */

static void visit_purge(void *arg, struct oc_span key, const struct oc_copy *copy) {
    struct oc_replica_job *job = arg;

    if ((copy->stamp < job->purge->stamp || copy->seq <= job->purge->through_seq) &&
        oc_purge_covers(oc_span(job->purge->prefix, job->purge->len), key)) {
        drop(job, key, copy,
             copy->kind == OC_COPY_VALUE && oc_layout_serves(job->slice.layout, key, copy->seq));
    }
}

/* Of the two counters of writes on their way to the store, the first two phases each wait for the
 * one that takes no new writes. They are switched in between. Later writes know of the purge. */
static bool fill_purge(struct oc_replica_job *job) {
    struct oc_replica *r = job->r;

    if (job->phase >= 2) {
        return oc_job_scan(job);
    }
    return atomic_load(&r->storing[atomic_load(&r->phase) ^ 1]) != 0;
}

static void reap_purge(struct oc_replica_job *job) {
    for (const struct oc_task *t = job->slice.tasks; t != NULL; t = t->next) {
        job->purge->deleted += t->state == OC_TASK_DONE && t->counted;
    }
}

static bool end_purge(struct oc_replica_job *job, bool complete) {
    if (complete && job->phase == 0) {
        atomic_fetch_xor(&job->r->phase, 1);
    } else if (complete && job->phase == 2) {
        job->purge->done_ns = oc_replica_now_ns(job->r) + 1;
        oc_members_step(job->r->members,
                        (struct oc_members_event){.type = OC_MEMBERS_PURGED, .purge = job->purge});
    }
    return complete && job->phase < 2;
}

const struct oc_job_kind *oc_choose_purge(struct oc_replica_job *job) {
    static const struct oc_job_kind purge = {.fill = fill_purge,
                                             .visit = visit_purge,
                                             .reap = reap_purge,
                                             .end = end_purge,
                                             .any_layout = true};

    oc_list_each (it, &job->r->purges) {
        job->purge = OC_CONTAINER(it, struct oc_purge, link);
        if (job->purge->done_ns == 0) {
            job->urgent = true;
            return &purge;
        }
    }
    return NULL;
}
