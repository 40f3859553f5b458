/* The jobs that empty the hints. A member that is up is first told all its hints, so that it stops
 * trusting older entries and may have its lease. Then it is offered the values. A node that stops
 * hands the hints of members that are down to others. */
#include "base/hash.h"
#include "core/replica/jobs.h"

/* The task's key is the hint without its first byte; the copy keeps that byte in front. */
static struct oc_task *add_hint(struct oc_replica_job *job, uint32_t member, struct oc_span hint,
                                struct oc_replica_item item) {
    item.key = hint;
    item.from = job->r->key;
    struct oc_task *t = oc_slice_add(&job->slice, member, &item);

    if (t != NULL) {
        t->ask.item.key = oc_hint_key(t->ask.item.key);
    }
    return t;
}

static bool sweep(struct oc_replica_job *job,
                  int (*each)(void *arg, struct oc_span hint, const struct oc_entry *e)) {
    struct oc_replica *r = job->r;

    oc_replica_lock(r);
    struct oc_index *hints = oc_hints_of(r->members, job->member);
    bool more = hints != NULL;

    if (more) {
        (void)oc_index_sweep(hints, &r->jobs->cursor, OC_SLICE_ENTRIES, each, job);
        more = !r->jobs->cursor.done;
    }
    oc_replica_unlock(r);
    return more;
}

/* Removes the hints of the finished tasks that are marked as `counted`. */
static void reap(struct oc_replica_job *job) {
    for (const struct oc_task *t = job->slice.tasks; t != NULL; t = t->next) {
        const struct oc_replica_item *item = &t->ask.item;

        /* It has a rival write on its way to us; the hinted write's coordinator must hear of it. */
        if (t->state == OC_TASK_DONE && item->op == OC_ITEM_HINTED &&
            oc_is_rival(t->ask.reply.rival, item->stamp)) {
            (void)OC_COUNT(oc_pending_add(job->r, item->key, t->ask.reply.rival, false) == 0);
        }
        if (t->state == OC_TASK_DONE && t->counted) {
            oc_hints_delivered(job->r->members, job->member,
                               oc_span(item->key.p - 1, item->key.len + 1), item->stamp);
        }
    }
}

/* ---- to the member itself ---- */

static int tell_hint(void *arg, struct oc_span hint, const struct oc_entry *e) {
    static const enum oc_item_op ops[] = {OC_ITEM_DIRTY, OC_ITEM_PURGE, OC_ITEM_HINTED};
    struct oc_replica_job *job = arg;
    struct oc_replica_item item = {
        .op = ops[hint.p[0]], .stamp = e->version, .kind = OC_COPY_MISSING};
    struct oc_task *t = add_hint(job, oc_layout_find(job->slice.layout, job->member), hint, item);

    if (t != NULL) {
        t->counted = hint.p[0] != OC_HINT_KEY;
    }
    return OC_SWEEP_NEXT;
}

static bool fill_tell(struct oc_replica_job *job) {
    return sweep(job, tell_hint);
}

static bool end_tell(struct oc_replica_job *job, bool complete) {
    if (complete) {
        oc_members_step(job->r->members, (struct oc_members_event){.type = OC_MEMBERS_HINTS_TOLD,
                                                                   .member = job->member,
                                                                   .stamp = job->stamp});
    }
    return false;
}

static bool fill_deliver(struct oc_replica_job *job) {
    const struct oc_layout *l = job->slice.layout;
    const struct oc_replica_env *env = &job->r->env;
    bool more = sweep(job, tell_hint);
    struct oc_copy copy;

    for (struct oc_task *t = job->slice.tasks; t != NULL; t = t->next) {
        struct oc_replica_item *item = &t->ask.item;

        t->counted = true;
        if (item->op == OC_ITEM_HINTED && env->peek(env->ctx, item->key, &copy) &&
            copy.stamp >= item->stamp &&
            oc_layout_may_deliver(l, oc_fnv1a32(item->key), copy.seq, t->member)) {
            item->kind = oc_kind_to_offer(job, item->key, &copy);
            t->len = copy.len;
        }
    }
    return more;
}

/* ---- to other members, at a stop ---- */

/* The next holder of the key, or any member that is up and stays. */
static uint32_t choose_heir(const struct oc_layout *l, struct oc_span hint) {
    struct oc_plan plan;

    oc_layout_plan(l, oc_fnv1a32(oc_hint_key(hint)), &plan);
    for (uint32_t i = 0; i < plan.count + l->count; i++) {
        uint32_t member = i < plan.count ? plan.parties[i] : i - plan.count;

        if (member != l->self && l->members[member].up &&
            l->members[member].presence != OC_PRESENCE_STOPPING) {
            return member;
        }
    }
    return OC_NO_MEMBER;
}

static int hand_hint(void *arg, struct oc_span hint, const struct oc_entry *e) {
    static const enum oc_item_op ops[] = {OC_ITEM_HINT_DIRTY, OC_ITEM_HINT_PURGE, OC_ITEM_HINT};
    struct oc_replica_job *job = arg;
    uint32_t heir = choose_heir(job->slice.layout, hint);
    struct oc_replica_item item = {
        .op = ops[hint.p[0]],
        .stamp = e->version,
        .view = job->slice.layout->view,
        .skipped = oc_span(&job->member, sizeof job->member),
    };

    if (heir == OC_NO_MEMBER) {
        job->slice.failed = true;
        return OC_SWEEP_STOP;
    }
    (void)add_hint(job, heir, hint, item); /* the slice knows of a failure */
    return OC_SWEEP_NEXT;
}

static bool fill_hand(struct oc_replica_job *job) {
    return sweep(job, hand_hint);
}

static bool turn_to(struct oc_replica_job *job, uint64_t after, enum oc_owed which) {
    uint64_t member = oc_hints_next_member(job->r->members, after, which);

    if (member != 0) {
        job->member = member;
        job->stamp = oc_clock_read(job->r);
        oc_index_cursor_reset(&job->r->jobs->cursor);
    }
    return member != 0;
}

static bool end_hand(struct oc_replica_job *job, bool complete) {
    struct oc_replica *r = job->r;

    if (complete && turn_to(job, job->member, OC_OWED_DOWN)) {
        return true;
    }
    if (job->slice.layout == r->layout) {
        enum oc_members_event_type type =
            complete ? OC_MEMBERS_HINTS_HANDED : OC_MEMBERS_HINTS_REFUSED;

        oc_members_step(r->members, (struct oc_members_event){.type = type});
    }
    return false;
}

/* Members take turns, so that one that keeps failing does not hold up the others. */
static bool turn_to_next_up(struct oc_replica_job *job, enum oc_owed which) {
    return turn_to(job, job->member, which) || turn_to(job, 0, which);
}

const struct oc_job_kind *oc_choose_hint_job(struct oc_replica_job *job) {
    static const struct oc_job_kind tell = {.fill = fill_tell, .reap = reap, .end = end_tell};
    static const struct oc_job_kind deliver = {.fill = fill_deliver, .reap = reap};
    static const struct oc_job_kind hand = {.fill = fill_hand, .end = end_hand};
    struct oc_replica *r = job->r;

    if (!oc_members_phase(r->members).admitted) {
        return NULL;
    }
    if (turn_to_next_up(job, OC_OWED_UNTOLD)) {
        job->urgent = true;
        return &tell;
    }
    if (!oc_replica_is_fresh(r)) {
        return NULL;
    }
    if (turn_to_next_up(job, OC_OWED_UP)) {
        return &deliver;
    }
    if (!oc_members_phase(r->members).hands_hints) {
        return NULL;
    }
    oc_members_step(r->members, (struct oc_members_event){.type = OC_MEMBERS_HINTS_HANDING});
    if (turn_to(job, 0, OC_OWED_DOWN)) {
        return &hand;
    }
    oc_members_step(r->members, (struct oc_members_event){.type = OC_MEMBERS_HINTS_HANDED});
    r->env.wake(r->env.ctx);
    return NULL;
}
