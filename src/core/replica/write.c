/* The coordinator of a write or a purge. It works in rounds: each asks every target that is up and
 * has not acknowledged. They record hints for the targets that are out. One that fails is asked
 * again, until it answers or a table puts it out. A new layout starts over. */
#include <stdlib.h>

#include "base/hash.h"
#include "core/replica/members.h"

#define TIMEOUT_MS   10000u
#define PAUSE_MAX_MS 50u

enum target_state { TARGET_TO_ASK, TARGET_ACKED, TARGET_SKIPPED };

struct oc_write_target {
    struct oc_ask ask;
    struct oc_replica_write *w;
    uint32_t member;
    enum target_state state;
    bool pushed;
    bool refuses;    /* it cannot store the value, so it gets a marker */
    uint32_t weight; /* from oc_pace_begin; 0 for this node */
    uint64_t hinted_at;
    uint64_t asked_ns; /* the start of the last round that asked it */
    uint64_t deleted;  /* by a purge; a member that is asked again may have forgotten it */
};

static void start_round(struct oc_replica_write *w);

static bool is_purge(const struct oc_replica_write *w) {
    return w->item.op != OC_ITEM_WRITE;
}

/* With the lock. The parties of this view have been sent the write, or none has taken over yet. */
static void note_sent(struct oc_replica_write *w, uint64_t view) {
    struct oc_replica *r = w->io->replica;
    struct oc_open_writes *open = &r->open_writes;

    if (view != r->layout->view || view == w->sent_view) {
        return;
    }
    if (open->view != view) {
        open->view = view;
        open->sent = 0;
    }
    open->sent++;
    w->sent_view = view;
}

/* With the lock. Returns whether the key is contested. */
static bool untrack(const struct oc_replica_write *w, uint64_t stored) {
    struct oc_replica *r = w->io->replica;

    r->open_writes.count--;
    if (w->sent_view != 0 && w->sent_view == r->open_writes.view) {
        r->open_writes.sent--;
    }
    return oc_pending_release(r, w->item.key, stored);
}

static void free_targets(struct oc_replica_write *w) {
    free(OC_TAKE(w->targets));
    if (w->layout != NULL) {
        oc_ref_put(&OC_TAKE(w->layout)->ref);
    }
    w->count = 0;
}

/* Returns whether all acknowledgements count. The other targets are to be asked again. */
static bool take_replies(struct oc_replica_write *w) {
    struct oc_replica *r = w->io->replica;
    bool all = true;

    oc_replica_lock(r);
    for (struct oc_write_target *t = w->targets; t < w->targets + w->count; t++) {
        if (t->state != TARGET_ACKED || t->member == w->layout->self) {
            continue;
        }
        struct oc_progress shown = t->ask.reply.progress;

        if (is_purge(w) || t->ask.reply.replaced_by == 0) {
            shown.stamp = oc_max(shown.stamp, w->item.stamp);
        }
        if (!oc_progress_take_reply(r->members, w->layout->members[t->member].seat->key,
                                    t->asked_ns, shown)) {
            t->state = TARGET_TO_ASK;
            t->pushed = false;
            t->hinted_at = 0;
            all = false;
        }
    }
    oc_replica_unlock(r);
    return all;
}

static void finish(struct oc_replica_write *w, int code) {
    struct oc_replica *r = w->io->replica;
    struct oc_replica_item commit = {
        .op = OC_ITEM_COMMIT, .key = w->item.key, .stamp = w->item.stamp};

    /* It stays pending, so that no read sees it before the rival has replaced it. */
    if (code == 0 && w->rivalled &&
        (w->push || w->item.kind != OC_COPY_MISSING || w->origin != OC_WRITE_COPY)) {
        code = OC_E_ABORTED;
    }
    for (uint32_t i = 0; code == 0 && i < w->count; i++) {
        const struct oc_write_target *t = &w->targets[i];

        if (is_purge(w)) {
            w->deleted += t->deleted;
        } else if (t->state == TARGET_ACKED && t->member != w->layout->self) {
            w->io->tell(w->io, &w->layout->members[t->member], &commit);
        }
    }
    oc_replica_lock(r);
    /* Before the commit, which may itself ask for a new layout. */
    bool current = oc_replica_is_current(r, w->generation);

    /* There was another primary. Its rival may be hidden behind a still later write. */
    if (w->contested && oc_pending_is_overtaken(r, w->item.key, w->item.stamp)) {
        current = false;
    }
    if (code == 0 && !is_purge(w)) {
        oc_pending_commit(r, w->item.key, w->item.stamp);
    }
    if (w->tracked && untrack(w, w->item.stamp)) {
        w->contested = true;
    }
    oc_replica_unlock(r);
    /* While this node has been the primary throughout, its store has put the writes in order. */
    if (code == 0 && w->contested && w->origin != OC_WRITE_COPY &&
        (w->origin == OC_WRITE_ELSEWHERE || !current)) {
        code = OC_E_ABORTED;
    }
    free_targets(w);
    atomic_fetch_sub(&r->coordinating, 1);
    w->done(w, code);
}

static void on_timer(struct oc_replica_timer *timer) {
    start_round(OC_CONTAINER(timer, struct oc_replica_write, timer));
}

static void pause_round(struct oc_replica_write *w) {
    uint64_t backoff_ms = oc_min(1 + w->rounds * (uint64_t)w->rounds / 4, PAUSE_MAX_MS);

    w->timer.fire = on_timer;
    if (w->io->after(w->io, &w->timer, oc_max(w->wait_ms, backoff_ms)) != 0) {
        finish(w, OC_E_EXHAUSTED);
    }
}

/* Every target that is up is to be asked again. */
static void reset_targets(struct oc_replica_write *w) {
    w->skipped_count = 0;
    for (struct oc_write_target *t = w->targets; t < w->targets + w->count; t++) {
        const struct oc_layout_member *m = &w->layout->members[t->member];

        t->state = m->up ? TARGET_TO_ASK : TARGET_SKIPPED;
        t->hinted_at = 0;
        if (!m->up) {
            w->skipped[w->skipped_count++] = m->seat->key;
        }
    }
}

/* A party that is new since the write began may lack a later write or purge of the key that is
 * already acknowledged. It must not get this value instead. */
static void drop_value_if_replaced(struct oc_replica_write *w, const struct oc_layout *l) {
    bool party = oc_plan_bit(&w->plan, l->self) != 0;
    struct oc_replica *r = w->io->replica;
    struct oc_copy own;

    oc_replica_lock(r);
    bool purged = oc_is_purged(r, w->item.key, w->item.stamp);
    bool overtaken = w->tracked && !oc_pending_has(r, w->item.key, w->item.stamp);

    oc_replica_unlock(r);
    bool replaced;

    if (!r->env.peek(r->env.ctx, w->item.key, &own) || own.stamp < w->item.stamp) {
        replaced = party || overtaken; /* a later write may have been evicted, or have expired */
    } else if (own.stamp > w->item.stamp) {
        replaced = overtaken || !w->tracked || oc_pending_hold(r, w->item.key, own.stamp) == 0;
    } else {
        replaced = false;
    }
    /* The key has left this node and returned, and its primary in between may be the lost member.
     */
    if (party && l->has_lost && w->since != oc_layout_since(l, w->plan.hash)) {
        replaced = true;
    }
    if (w->item.kind == OC_COPY_VALUE && (purged || replaced)) {
        w->item.kind = OC_COPY_MISSING;
        w->item.value = w->item.content_type = OC_SPAN_EMPTY;
        w->push = false;
    }
}

/* A member that is down may have replaced the value, and its receivers would trust it. It may also
 * have taken a conditional write that did not see this one, so not even a marker may succeed. */
static bool is_in_doubt(const struct oc_replica_write *w, const struct oc_layout *l) {
    return oc_layout_trusted_after(l, &w->plan, OC_USE_FINISH) > w->after_seq;
}

static bool has_doubted_returned(const struct oc_layout *before, const struct oc_layout *l) {
    for (uint32_t i = 0; i < before->count; i++) {
        uint32_t now = oc_layout_find(l, before->members[i].seat->key);

        if (before->members[i].doubt_seq != 0 && now != OC_NO_MEMBER && l->members[now].up) {
            return true;
        }
    }
    return false;
}

static int plan_targets(struct oc_replica_write *w, struct oc_layout *l) {
    /* That member's clock may be ahead of the purge's stamp. */
    if (w->item.op == OC_ITEM_PURGE && w->layout != NULL && has_doubted_returned(w->layout, l)) {
        w->item.op = OC_ITEM_CLOCK;
    }
    free_targets(w);
    if (is_purge(w)) {
        w->item.from = 0; /* until show_progress */
    } else {
        oc_layout_plan(l, oc_fnv1a32(w->item.key), &w->plan);
    }
    if (!is_purge(w) && l->generation != w->generation) {
        drop_value_if_replaced(w, l);
        if (is_in_doubt(w, l)) {
            return OC_E_UNAVAILABLE;
        }
    }
    uint32_t count = is_purge(w) ? l->count : w->plan.count;

    w->targets = malloc(count * (sizeof *w->targets + sizeof *w->skipped) + 1);
    if (w->targets == NULL) {
        return OC_E_EXHAUSTED;
    }
    w->skipped = (void *)(w->targets + count);
    w->count = count;
    w->layout = l;
    oc_ref_get(&l->ref);
    for (uint32_t i = 0; i < count; i++) {
        w->targets[i].w = w;
        w->targets[i].member = is_purge(w) ? i : w->plan.parties[i];
        w->targets[i].deleted = 0;
        w->targets[i].refuses = false;
        w->targets[i].pushed = w->targets[i].member == l->self;
    }
    reset_targets(w);
    return 0;
}

/* A write is stored here before it is sent, but a purge runs on all members at once. So one more
 * round must tell the others that this node has done it, or they would not notice a restore. */
static void show_progress(struct oc_replica_write *w) {
    w->item.from = w->io->replica->key;
    w->item.from_progress = (struct oc_progress){0};
    for (struct oc_write_target *t = w->targets; t < w->targets + w->count; t++) {
        if (t->state == TARGET_ACKED && t->member == w->layout->self) {
            w->item.from_progress = t->ask.reply.progress;
        } else if (t->state == TARGET_ACKED) {
            t->state = TARGET_TO_ASK;
        }
    }
}

static void finish_or_repeat(struct oc_replica_write *w) {
    if (take_replies(w)) {
        finish(w, 0);
    } else {
        pause_round(w);
    }
}

static void end_round(struct oc_replica_write *w) {
    bool acked = true;

    for (const struct oc_write_target *t = w->targets; t < w->targets + w->count; t++) {
        const struct oc_reply *reply = &t->ask.reply;

        if (t->state == TARGET_TO_ASK && t->member == w->layout->self &&
            reply->answer == OC_ANSWER_FAILED) {
            finish(w, reply->error != 0 ? -(int)reply->error : OC_E_UNAVAILABLE);
            return;
        }
        acked = acked && t->state != TARGET_TO_ASK;
    }
    if (!acked) {
        if (w->tracked && w->sent_view != w->layout->view) {
            oc_replica_lock(w->io->replica);
            note_sent(w, w->layout->view);
            oc_replica_unlock(w->io->replica);
        }
        pause_round(w);
    } else if (w->item.op == OC_ITEM_CLOCK) {
        w->item.op = OC_ITEM_PURGE;
        w->item.stamp = oc_clock_read(w->io->replica);
        reset_targets(w);
        w->rounds = 0;
        start_round(w);
    } else if (w->item.op == OC_ITEM_PURGE && w->item.from == 0) {
        show_progress(w);
        start_round(w);
    } else {
        finish_or_repeat(w);
    }
}

static void target_done(struct oc_replica_write *w) {
    if (--w->waiting == 0) {
        end_round(w);
    }
}

static void on_reply(struct oc_ask *ask) {
    struct oc_write_target *t = OC_CONTAINER(ask, struct oc_write_target, ask);
    struct oc_replica_write *w = t->w;

    bool failed = ask->reply.answer == OC_ANSWER_FAILED;

    t->refuses = t->refuses || (failed && oc_is_lasting_refusal(-(int)ask->reply.error));
    if (t->weight != 0) {
        oc_pace_end(&w->layout->members[t->member].seat->load, t->weight, failed);
    }
    t->state = ask->reply.answer == OC_ANSWER_DONE ? TARGET_ACKED : TARGET_TO_ASK;
    t->hinted_at = oc_max(t->hinted_at, ask->reply.hinted_at);
    w->wait_ms = oc_max(w->wait_ms, ask->reply.wait_ms);
    if (t->state == TARGET_ACKED && !is_purge(w) && ask->reply.replaced_by != 0 &&
        ((w->item.stamp | ask->reply.replaced_by) & OC_STAMP_CONDITIONAL) != 0) {
        w->contested = true;
        w->rivalled = w->rivalled || oc_is_rival(ask->reply.replaced_by, w->item.stamp);
    }
    if (t->state == TARGET_ACKED && w->unordered && ask->reply.replaced_by > w->item.stamp) {
        w->contested = true;
    }
    if (t->state == TARGET_ACKED && w->item.op == OC_ITEM_PURGE) {
        t->deleted = oc_max(t->deleted, ask->reply.deleted);
    }
    if (t->state == TARGET_ACKED && w->item.op == OC_ITEM_CLOCK) {
        (void)oc_clock_see(w->io->replica, ask->reply.clock); /* the purge spreads a step */
    }
    target_done(w);
}

/* One target must hold its read leases, or a member that stands in for it may be serving. */
static bool is_primary(const struct oc_replica_write *w, const struct oc_write_target *t) {
    uint32_t first = OC_NO_MEMBER;

    for (uint32_t i = 0; i < w->count; i++) {
        if (w->targets[i].state != TARGET_SKIPPED &&
            (first == OC_NO_MEMBER || w->targets[i].member == w->plan.primary)) {
            first = w->targets[i].member;
        }
    }
    return t->member == first;
}

static void send_item(struct oc_write_target *t) {
    struct oc_replica_write *w = t->w;
    struct oc_replica_item *item = &t->ask.item;
    uint64_t now = oc_clock_peek(w->io->replica);

    *item = w->item;
    /* Taken anew each time, or a step of the clock would make the write look late for good. */
    item->age_us = now > item->stamp ? (now - item->stamp) >> 8 : 0;
    if (w->push || (t->refuses && item->kind == OC_COPY_VALUE)) {
        item->kind = OC_COPY_MISSING; /* a pushed value has that stamp, and stays */
        item->value = item->content_type = OC_SPAN_EMPTY;
    }
    item->view = w->layout->view;
    item->skipped = oc_span(w->skipped, w->skipped_count * sizeof *w->skipped);
    item->hinted_at = t->hinted_at;
    item->primary = is_primary(w, t);
    t->ask.done = on_reply;
    if (t->member != w->layout->self) {
        w->io->ask(w->io, &w->layout->members[t->member], &t->ask);
    } else if (w->generation == w->layout->generation) {
        oc_serve_stored_write(w->io, &t->ask);
    } else {
        oc_replica_serve(w->io, &t->ask);
    }
}

static void on_pushed(struct oc_ask *ask) {
    struct oc_write_target *t = OC_CONTAINER(ask, struct oc_write_target, ask);
    struct oc_replica_write *w = t->w;

    if (ask->reply.answer == OC_ANSWER_WANT) {
        w->io->push(w->io, &w->layout->members[t->member], ask);
    } else if (ask->reply.answer == OC_ANSWER_DONE) {
        /* A long transfer does not count against the deadline. */
        w->deadline_ns = oc_max(w->deadline_ns,
                                oc_replica_now_ns(w->io->replica) + TIMEOUT_MS / 2 * OC_NS_PER_MS);
        t->pushed = true;
        send_item(t);
    } else {
        /* The member's fence has refused the value, and it will take it in the next round. */
        if (ask->reply.answer == OC_ANSWER_FAILED && ask->reply.error == (uint64_t)-OC_E_ABORTED) {
            ask->reply = (struct oc_reply){.answer = OC_ANSWER_LATER};
        }
        on_reply(ask);
    }
}

static void send_to(struct oc_write_target *t) {
    struct oc_replica_write *w = t->w;
    const struct oc_replica_env *env = &w->io->replica->env;
    bool pushes = w->push && !t->pushed && !t->refuses;
    struct oc_copy own;
    uint64_t bytes = pushes && env->peek(env->ctx, w->item.key, &own) ? own.len : 0;

    t->weight = t->member == w->layout->self
                    ? 0
                    : oc_pace_begin(&w->layout->members[t->member].seat->load, bytes);
    if (!pushes) {
        send_item(t);
        return;
    }
    /* Without `from` it waits for no other sender of this key. */
    t->ask.item =
        (struct oc_replica_item){.op = OC_ITEM_OFFER, .key = w->item.key, .stamp = w->item.stamp};
    t->ask.done = on_pushed;
    w->io->ask(w->io, &w->layout->members[t->member], &t->ask);
}

static void start_round(struct oc_replica_write *w) {
    struct oc_replica *r = w->io->replica;
    struct oc_layout *l = oc_replica_layout(w->io);
    uint64_t now_ns = oc_replica_now_ns(r);

    /* Once entries here are invalid, nothing tells whether a newer write has replaced it. */
    bool doubtful = !is_purge(w) && w->generation < atomic_load(&r->dirty_generation);

    if (r->closed || l->fallback || doubtful || l->refusal != NULL || now_ns >= w->deadline_ns) {
        finish(w, OC_E_UNAVAILABLE);
        return;
    }
    int rc = l != w->layout ? plan_targets(w, l) : 0;

    if (rc != 0) {
        finish(w, rc);
        return;
    }
    w->rounds++;
    w->wait_ms = 0;
    w->waiting = 1;
    for (struct oc_write_target *t = w->targets; t < w->targets + w->count; t++) {
        if (t->state == TARGET_TO_ASK) {
            w->waiting++;
            t->asked_ns = now_ns;
            send_to(t);
        }
    }
    target_done(w);
}

static void start(struct oc_replica_io *io, struct oc_replica_write *w) {
    uint64_t timeout_ms = w->timeout_ms != 0 ? w->timeout_ms : TIMEOUT_MS;

    w->io = io;
    w->layout = NULL;
    w->targets = NULL;
    w->count = w->rounds = 0;
    w->deleted = 0;
    w->contested = w->rivalled = false;
    atomic_fetch_add(&io->replica->coordinating, 1);
    w->deadline_ns = oc_replica_now_ns(io->replica) + timeout_ms * OC_NS_PER_MS;
    start_round(w);
}

static void end_storing(struct oc_replica_write *w) {
    struct oc_replica *r = w->io->replica;

    oc_replica_received(r, w->ticket);
    if (w->weight != 0) {
        oc_pace_end(&r->store_load, w->weight, false);
    }
}

static int track(struct oc_replica_write *w) {
    struct oc_replica *r = w->io->replica;
    int rc = OC_AGAIN;

    oc_replica_lock(r);
    if (!w->conditional || !atomic_load(&r->open_writes.closed)) {
        rc = oc_pending_add(r, w->item.key, w->item.stamp, true);
    }
    if (rc == 0) {
        r->open_writes.count++;
        w->sent_view = 0;
        note_sent(w, w->io->layout->view);
    }
    oc_replica_unlock(r);
    return rc;
}

int oc_replica_begin(struct oc_replica_io *io, const struct oc_key_route *route,
                     struct oc_replica_write *w) {
    struct oc_replica *r = io->replica;
    int rc = 0;

    w->io = io;
    w->generation = route->generation;
    w->after_seq = oc_max(route->plan.doubt_seq, io->layout->absent_seq);
    w->since = oc_layout_since(io->layout, route->plan.hash);
    w->unordered = route->plan.doubt_seq != 0;
    w->tracked = route->plan.count > 1 || route->plan.primary != io->layout->self;
    w->origin = route->plan.primary == io->layout->self ? OC_WRITE_AT_PRIMARY : OC_WRITE_ELSEWHERE;
    /* An upload may have outlasted our part in its key. Then it is a leftover from the start. */
    bool party = oc_plan_bit(&route->plan, io->layout->self) != 0;

    w->ticket = oc_storing_begin(r, party ? route->generation : r->held_generation - 1);
    /* The size of a pushed value is not known here, so its time says nothing. */
    w->weight = w->tracked && !w->push ? oc_pace_begin(&r->store_load, 0) : 0;
    w->item.op = OC_ITEM_WRITE;
    /* The low bits tell apart members that stamp in the same microsecond. */
    w->item.stamp = oc_clock_read(r) | route->plan.primary % OC_STAMP_CONDITIONAL |
                    (w->conditional ? OC_STAMP_CONDITIONAL : 0);
    if (w->conditional && !oc_replica_is_current(r, route->generation)) {
        rc = OC_AGAIN; /* another primary may have written before this stamp */
    } else if (w->tracked) {
        rc = track(w);
    }
    if (rc != 0) {
        end_storing(w);
    }
    return rc;
}

void oc_replica_replicate(struct oc_replica_write *w) {
    struct oc_replica *r = w->io->replica;

    end_storing(w);
    oc_progress_advance(r, w->item.stamp);
    w->item.from = r->key;
    w->item.from_progress.put_seq = oc_progress_own(r).put_seq;
    if (!w->tracked && oc_replica_is_current(r, w->generation)) {
        w->done(w, 0);
        return;
    }
    start(w->io, w);
}

static void give_up(struct oc_replica_write *w, uint64_t stored) {
    struct oc_replica *r = w->io->replica;

    end_storing(w);
    if (w->tracked) {
        oc_replica_lock(r);
        (void)untrack(w, stored); /* it has failed anyway */
        oc_replica_unlock(r);
    }
}

void oc_replica_abandon(struct oc_replica_write *w) {
    give_up(w, w->item.stamp);
}

void oc_replica_withdraw(struct oc_replica_write *w) {
    give_up(w, 0);
}

void oc_write_complete(struct oc_replica_io *io, struct oc_replica_write *w) {
    w->item.op = OC_ITEM_WRITE;
    w->generation = io->layout->generation;
    w->since = oc_layout_since(io->layout, oc_fnv1a32(w->item.key));
    w->tracked = w->unordered = false;
    w->origin = OC_WRITE_COPY;
    start(io, w);
}

/* The first round reads every member's clock, so that the purge is later than all their writes. */
void oc_replica_purge(struct oc_replica_io *io, struct oc_replica_write *w) {
    w->item = (struct oc_replica_item){.op = OC_ITEM_CLOCK, .key = w->item.key};
    w->push = w->tracked = w->unordered = false;
    w->generation = 0;
    w->plan.primary = OC_NO_MEMBER;
    start(io, w);
}
