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
        oc_task_adapt_purge(t);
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

static uint64_t count_dropped(const struct oc_replica_job *job) {
    uint64_t count = 0;

    for (const struct oc_task *t = job->slice.tasks; t != NULL; t = t->next) {
        count += t->state == OC_TASK_DONE && t->counted;
    }
    return count;
}

static void reap_offers(struct oc_replica_job *job) {
    for (const struct oc_task *t = job->slice.tasks; t != NULL; t = t->next) {
        job->r->stats.keys_offered += t->member != OC_NO_MEMBER;
    }
    job->r->stats.leftovers_dropped += count_dropped(job);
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
    if ((plan->owners & bit) != 0) {
        return m->presence == OC_PRESENCE_FILLING;
    }
    /* The majority may be writing without knowing of this future owner, and so without hints. */
    if ((plan->future & bit) != 0) {
        return l->all_up || oc_plan_quorum(l, plan, plan->up);
    }
    return plan->primary == l->self && l->members[l->self].presence == OC_PRESENCE_STOPPING &&
           m->presence != OC_PRESENCE_STOPPING;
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

/* The key's other parties get the value if it is trusted. Otherwise they drop their older ones. */
static void tell_parties(struct oc_replica_job *job, struct oc_span key,
                         const struct oc_copy *copy) {
    const struct oc_layout *l = job->slice.layout;
    enum oc_item_op op = OC_ITEM_OUTDATE;
    struct oc_plan plan;

    oc_layout_plan(l, oc_fnv1a32(key), &plan);
    if (copy->seq > oc_layout_trusted_after(l, &plan, job->use)) {
        op = OC_ITEM_OFFER;
    }
    for (uint32_t i = 0; i < plan.count; i++) {
        if (plan.parties[i] != l->self && (plan.up & 1u << i) != 0) {
            offer(job, plan.parties[i], op, key, copy);
        }
    }
}

/* In a merge the first phase covers the held entries too. It runs while all members are up, whereas
 * a fill ends without those that are down. */
static void visit_leftover(void *arg, struct oc_span key, const struct oc_copy *copy) {
    struct oc_replica_job *job = arg;
    bool leftover = copy->seq <= oc_layout_since(job->slice.layout, oc_fnv1a32(key));

    if (job->phase == 0 && (leftover || job->merges)) {
        tell_parties(job, key, copy);
    } else if (leftover) {
        /* An open write needs its entry to push the value, and to see that nothing has replaced it.
         * The pass is then tried again. */
        job->slice.failed |= oc_pending_hold(job->r, key, copy->stamp) != 0;
        drop(job, key, copy, true);
    }
}

static void reap_leftovers(struct oc_replica_job *job) {
    reap_offers(job);
    for (const struct oc_task *t = job->slice.tasks; t != NULL; t = t->next) {
        if (t->state == OC_TASK_DONE && t->counted) {
            oc_room_note_removal(job->r, t->ask.item.key.len + t->len);
        }
    }
}

static void begin_leftovers(struct oc_replica_job *job) {
    struct oc_members_phase phase = oc_members_phase(job->r->members);

    job->r->leftovers = false;
    job->phase = phase.leftover_op != 0 ? 0 : 1;
    job->merges = phase.leftover_op == OC_ITEM_OFFER;
    job->use = job->merges && phase.leftovers_current ? OC_USE_MERGE : OC_USE_SERVE;
}

static bool end_leftovers(struct oc_replica_job *job, bool complete) {
    struct oc_replica *r = job->r;

    if (!complete) {
        r->leftovers = true;
    }
    if (complete && job->phase == 0) {
        oc_members_step(r->members, (struct oc_members_event){.type = OC_MEMBERS_OFFERED,
                                                              .layout = job->slice.layout});
    }
    return complete && job->phase == 0;
}

/* ---- the split log: writes that may have left no entry here ---- */

static void offer_purge(struct oc_replica_job *job, struct oc_span prefix, uint64_t stamp) {
    for (uint32_t i = 0; i < job->slice.layout->count; i++) {
        if (job->slice.layout->members[i].up) {
            offer(job, i, OC_ITEM_PURGE, prefix, &(struct oc_copy){.stamp = stamp});
        }
    }
}

static int replay_write(void *arg, struct oc_span hint, const struct oc_entry *e) {
    struct oc_replica_job *job = arg;
    struct oc_copy copy = {.stamp = e->version, .kind = OC_COPY_MISSING};
    struct oc_plan plan;

    if (hint.p[0] == OC_HINT_PURGE) {
        offer_purge(job, oc_hint_key(hint), e->version);
        return OC_SWEEP_STOP;
    }
    /* Its completion brings the value; a marker ahead of that would be a miss. */
    if (oc_members_phase(job->r->members).leftover_op == 0 &&
        oc_pending_rely_on(job->r, oc_hint_key(hint), e->version)) {
        return OC_SWEEP_NEXT;
    }
    oc_layout_plan(job->slice.layout, oc_fnv1a32(oc_hint_key(hint)), &plan);
    for (uint32_t i = 0; i < plan.count; i++) {
        if ((plan.up & 1u << i) != 0) {
            offer(job, plan.parties[i], OC_ITEM_OUTDATE, oc_hint_key(hint), &copy);
        }
    }
    return OC_SWEEP_NEXT;
}

static bool fill_replay(struct oc_replica_job *job) {
    struct oc_replica *r = job->r;
    struct oc_index_cursor *cursor = &r->jobs->split_cursor;

    oc_replica_lock(r);
    struct oc_index *log = oc_split_log(r->members);
    bool more = log != NULL;

    if (more) {
        (void)oc_index_sweep(log, cursor, OC_SLICE_ENTRIES, replay_write, job);
        more = !cursor->done;
    }
    oc_list_each (it, &r->purges) {
        const struct oc_purge *p = OC_CONTAINER(it, struct oc_purge, link);

        if (!more && oc_members_phase(r->members).leftover_op ==
                         OC_ITEM_OFFER) { /* a separate cluster has kept no log */
            offer_purge(job, oc_span(p->prefix, p->len), p->stamp);
        }
    }
    oc_replica_unlock(r);
    return more;
}

static bool end_replay(struct oc_replica_job *job, bool complete) {
    const struct oc_layout *l = complete ? job->slice.layout : NULL;

    oc_members_step(job->r->members,
                    (struct oc_members_event){.type = OC_MEMBERS_REPLAYED, .layout = l});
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
        oc_greater(jobs->repair_at_ns,
                   job->started_ns + (oc_replica_now_ns(job->r) - job->started_ns) * REPAIR_SHARE);
    (void)oc_slice_add(&job->slice, job->peer, &item); /* the slice knows of a failure */
    return false;
}

static bool end_digest(struct oc_replica_job *job, bool complete) {
    struct oc_jobs *jobs = job->r->jobs;

    (void)complete;
    jobs->repair_at_ns = oc_greater(
        jobs->repair_at_ns, job->started_ns + job->r->cfg.repair_interval_ms * OC_NS_PER_MS);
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
    static const struct oc_job_kind replay = {.fill = fill_replay, .end = end_replay};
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
    case OC_DUTY_REPLAY:
        oc_index_cursor_reset(&r->jobs->split_cursor);
        return &replay;
    case OC_DUTY_LEFTOVERS:
        begin_leftovers(job);
        return l->held_count > 1 || l->held[0].since != 0 || job->phase == 0 ? &leftovers : NULL;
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
    job->purge->deleted += count_dropped(job);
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
