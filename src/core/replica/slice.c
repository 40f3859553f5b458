/* Runs a slice of background work. A task that is refused or fails is asked again shortly, until
 * the slice is obsolete or has made no progress for a while. */
#include "core/replica/slice.h"

#define PUSHES_MAX     32u
#define PUSH_BYTES_MAX (8u << 20)
#define PUSH_COST_MIN  4096u /* bytes: small values cost CPU time rather than bandwidth */
#define OFFER_COST     64u
#define BURST_NS       (10 * OC_NS_PER_MS)
#define RETRY_MS       20u
#define PATIENCE_NS    (5 * OC_NS_PER_S)
#define ARENA_MAX      (96u << 20)

static void pump(struct oc_job_slice *s);

void oc_slice_init(struct oc_job_slice *s) {
    oc_arena_init(&s->arena, ARENA_MAX);
    s->tail = &s->tasks;
}

void oc_slice_clear(struct oc_job_slice *s) {
    oc_arena_reset(&s->arena);
    s->tasks = NULL;
    s->tail = &s->tasks;
    s->open = 0;
    s->failed = false;
}

struct oc_task *oc_slice_add(struct oc_job_slice *s, uint32_t member,
                             const struct oc_replica_item *item) {
    struct oc_task *t = oc_arena_alloc(&s->arena, sizeof *t);
    struct oc_span key = oc_arena_copy(&s->arena, item->key);

    if (t == NULL || key.p == NULL) {
        s->failed = true;
        return NULL;
    }
    *t = (struct oc_task){.ask.item = *item, .slice = s, .member = member};
    t->ask.item.key = key;
    *s->tail = t;
    s->tail = &t->next;
    s->open++;
    return t;
}

static void charge(struct oc_job_slice *s, uint64_t bytes) {
    uint64_t rate = s->io->replica->cfg.bytes_per_second;

    if (s->send_at_ns != NULL && rate != 0) {
        *s->send_at_ns = oc_max(*s->send_at_ns, oc_replica_now_ns(s->io->replica)) +
                         (uint64_t)((double)bytes / (double)rate * (double)OC_NS_PER_S);
    }
}

/* How long the rate limit makes us wait. */
static uint64_t throttle_ns(const struct oc_job_slice *s) {
    uint64_t allowed_ns = oc_replica_now_ns(s->io->replica) + BURST_NS;

    return s->send_at_ns != NULL && *s->send_at_ns > allowed_ns ? *s->send_at_ns - allowed_ns : 0;
}

static void task_ended(struct oc_task *t, enum oc_task_state state) {
    struct oc_job_slice *s = t->slice;

    t->state = state;
    s->busy--;
    if (state == OC_TASK_DONE) {
        s->open--;
        s->progress_ns = oc_replica_now_ns(s->io->replica);
    }
    s->push_from = state == OC_TASK_TO_PUSH ? s->tasks : s->push_from;
    pump(s);
}

static bool take_reply(const struct oc_task *t) {
    const struct oc_layout *l = t->slice->layout;
    struct oc_replica *r = t->slice->io->replica;

    oc_replica_lock(r);
    bool counts = oc_progress_take_reply(r->members, l->members[t->member].seat->key, t->asked_ns,
                                         t->ask.reply.progress);

    oc_replica_unlock(r);
    return counts;
}

static void on_reply(struct oc_ask *ask) {
    struct oc_task *t = OC_CONTAINER(ask, struct oc_task, ask);
    uint64_t answer = take_reply(t) ? ask->reply.answer : OC_ANSWER_LATER;

    /* A member that has dropped all its values discards an older one that is still pending. */
    if (answer == OC_ANSWER_WANT && ask->item.op == OC_ITEM_OFFER &&
        t->slice->layout->members[t->member].presence == OC_PRESENCE_FILLING &&
        oc_pending_hold(t->slice->io->replica, ask->item.key, ask->item.stamp) != 0) {
        answer = OC_ANSWER_LATER;
    }
    task_ended(t, answer == OC_ANSWER_DONE   ? OC_TASK_DONE
                  : answer == OC_ANSWER_WANT ? OC_TASK_TO_PUSH
                                             : OC_TASK_TO_ASK);
}

static void on_dropped(struct oc_ask *ask) {
    struct oc_task *t = OC_CONTAINER(ask, struct oc_task, ask);
    int code = ask->write.code;
    bool changed = code == OC_E_PRECONDITION || code == OC_E_NOT_FOUND;

    t->counted = t->counted && !changed;
    task_ended(t, code == 0 || changed ? OC_TASK_DONE : OC_TASK_TO_ASK);
}

static void on_pushed(struct oc_ask *ask) {
    struct oc_task *t = OC_CONTAINER(ask, struct oc_task, ask);
    struct oc_job_slice *s = t->slice;
    struct oc_replica *r = s->io->replica;
    bool stored = ask->reply.answer == OC_ANSWER_DONE;
    /* A value that the member cannot store, or that we cannot read, is a miss there. */
    bool lost = !stored && oc_is_lasting_refusal(-(int)ask->reply.error);

    s->pushes--;
    s->push_bytes -= t->len;
    oc_replica_lock(r);
    if (stored) {
        r->stats.values_pushed++;
        r->stats.bytes_pushed += t->len;
    } else if (lost) {
        r->refused_generation = oc_max(r->refused_generation, s->layout->generation);
    }
    oc_replica_unlock(r);
    task_ended(t, stored || lost ? OC_TASK_DONE : OC_TASK_TO_ASK);
}

static void ask_task(struct oc_job_slice *s, struct oc_task *t) {
    t->state = OC_TASK_BUSY;
    s->busy++;
    if (t->member == OC_NO_MEMBER) {
        t->ask.write = (struct oc_local_write){.drop_seq = t->seq, .done = on_dropped};
        s->io->store(s->io, &t->ask);
        return;
    }
    OC_CHECK(t->member != s->layout->self);
    charge(s, t->ask.item.key.len + OFFER_COST);
    t->asked_ns = oc_replica_now_ns(s->io->replica);
    t->ask.done = on_reply;
    s->io->ask(s->io, &s->layout->members[t->member], &t->ask);
}

/* Only a node with its leases knows that its values are current. */
static void start_pushes(struct oc_job_slice *s) {
    for (struct oc_task *t; (t = s->push_from) != NULL;) {
        if (t->state == OC_TASK_TO_PUSH &&
            (s->pushes == PUSHES_MAX || s->push_bytes > PUSH_BYTES_MAX || throttle_ns(s) > 0 ||
             !oc_replica_is_fresh(s->io->replica) || s->is_obsolete(s))) {
            return;
        }
        s->push_from = t->next;
        if (t->state == OC_TASK_TO_PUSH) {
            charge(s, oc_max(t->len, PUSH_COST_MIN));
            t->state = OC_TASK_BUSY;
            s->busy++;
            s->pushes++;
            s->push_bytes += t->len;
            t->ask.done = on_pushed;
            s->io->push(s->io, &s->layout->members[t->member], &t->ask);
        }
    }
}

static void on_timer(struct oc_replica_timer *timer) {
    struct oc_job_slice *s = OC_CONTAINER(timer, struct oc_job_slice, timer);
    struct oc_replica *r = s->io->replica;

    if (s->failed || r->closed || s->is_obsolete(s) ||
        oc_replica_now_ns(r) > s->progress_ns + PATIENCE_NS) {
        s->done(s, false);
        return;
    }
    /* Values that were asked for come first; until then the others are waiting for them too. */
    s->pumping = true;
    for (struct oc_task *t = s->push_from == NULL ? s->tasks : NULL; t != NULL; t = t->next) {
        if (t->state == OC_TASK_TO_ASK) {
            ask_task(s, t);
        }
    }
    s->pumping = false;
    pump(s);
}

static void wait_ms(struct oc_job_slice *s, uint64_t ms) {
    s->timer.fire = on_timer;
    if (s->io->after(s->io, &s->timer, ms) != 0) {
        s->done(s, false);
    }
}

/* Waits for the rate limit in steps, so that a new layout or a stop is noticed. */
static uint64_t throttle_ms(struct oc_job_slice *s) {
    uint64_t ns = throttle_ns(s);

    if (ns == 0) {
        return 0;
    }
    s->progress_ns = oc_replica_now_ns(s->io->replica);
    return oc_min(ns / OC_NS_PER_MS + 1, 100);
}

static void pump(struct oc_job_slice *s) {
    if (s->pumping) {
        return;
    }
    s->pumping = true;
    start_pushes(s);
    s->pumping = false;
    if (s->busy > 0) {
        return;
    }
    if (s->open == 0) {
        s->done(s, true);
        return;
    }
    uint64_t ms = throttle_ms(s);

    wait_ms(s, ms != 0 ? ms : RETRY_MS);
}

void oc_slice_run(struct oc_job_slice *s, uint64_t delay_ms) {
    s->push_from = NULL;
    s->progress_ns = oc_replica_now_ns(s->io->replica);
    wait_ms(s, oc_max(delay_ms, s->open > 0 ? throttle_ms(s) : 0));
}
