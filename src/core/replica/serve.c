/* What a member does with the items that others send it. */
#include <stdlib.h>

#include "base/hash.h"
#include "core/replica/members.h"

#define CLAIM_NS (2 * OC_NS_PER_S)
/* A hint's marker makes reads wait for the value. It must outlast a slow catch-up, and a step of
 * the wall clock by some hours. */
#define AWAITED_S 86400u

static void answer(struct oc_ask *ask, enum oc_answer what) {
    ask->reply.answer = what;
    ask->done(ask);
}

static void fail(struct oc_ask *ask, int code) {
    ask->reply.error = (uint64_t) - (code < 0 ? code : OC_E_EXHAUSTED);
    answer(ask, OC_ANSWER_FAILED);
}

/* A ticket holds the phase in its lowest bit, and the generation above it. */
unsigned oc_storing_begin(struct oc_replica *r, uint64_t generation) {
    unsigned phase = atomic_load(&r->phase);

    atomic_fetch_add(&r->storing[phase], 1);
    return (unsigned)generation << 1 | phase;
}

void oc_replica_received(struct oc_replica *r, unsigned ticket) {
    atomic_fetch_sub(&r->storing[ticket & 1], 1);
    /* The range may have gone meanwhile, and the pass that removes leftovers may be over. */
    if ((int)(ticket - ((unsigned)atomic_load(&r->held_generation) << 1)) < 0) {
        atomic_store(&r->leftovers, true);
    }
}

/* With the lock: whether a write may be stored, and if `pending`, marks it so. OC_E_EXISTS: a purge
 * has deleted it already. */
static int admit(struct oc_replica *r, struct oc_span key, uint64_t stamp, bool pending) {
    if (oc_is_purged(r, key, stamp)) {
        return OC_E_EXISTS;
    }
    if (stamp < r->forgotten_stamp && r->ticked_ns < r->forgotten_until_ns) {
        return OC_E_UNAVAILABLE;
    }
    return pending && oc_pending_add(r, key, stamp, false) != 0 ? OC_E_UNAVAILABLE : 0;
}

static struct oc_claim *claim_of(struct oc_replica *r, uint64_t hash) {
    return &r->claims[hash % OC_CLAIMS];
}

/* With the lock. A copy that found no room has left no entry that would refuse an earlier write. */
static bool may_have_declined_later(struct oc_replica *r, struct oc_span key, uint64_t stamp) {
    return stamp < claim_of(r, oc_hash_key(key))->declined_stamp;
}

static void store(struct oc_ask *ask, enum oc_copy_kind kind, uint64_t since, uint64_t fence,
                  void (*done)(struct oc_ask *ask)) {
    const struct oc_replica_env *env = &ask->io->replica->env;
    uint32_t marker_s =
        ask->item.op == OC_ITEM_HINTED && kind == OC_COPY_MISSING ? AWAITED_S : OC_REPLICA_MARKER_S;

    ask->write = (struct oc_local_write){
        .kind = kind,
        .expires_at_s = kind == OC_COPY_VALUE ? (uint32_t)ask->item.expires_at_s
                                              : env->time_s(env->ctx) + marker_s,
        .expiry_detail = kind == OC_COPY_VALUE ? (uint16_t)ask->item.expiry_detail : 0,
        .ignore_through = since,
        .fence = kind == OC_COPY_VALUE ? fence : 0,
        .done = done,
    };
    ask->io->store(ask->io, ask);
}

/* ---- writes ---- */

/* Records the hints unless an earlier attempt did, and returns for how long a skipped member may
 * still serve reads without knowing of the write; UINT64_MAX on failure. */
static uint64_t hint_skipped(struct oc_replica *r, struct oc_ask *ask, uint64_t now_ns) {
    const struct oc_replica_item *item = &ask->item;

    oc_replica_lock(r);
    /* The write is sent again by a later table, in which other members may be out. */
    if (item->view != r->layout->view || oc_members_phase(r->members).has_handed) {
        oc_replica_unlock(r);
        return 1;
    }
    uint64_t at = item->hinted_at != 0
                      ? item->hinted_at
                      : oc_hints_record(r->members, item->skipped, oc_hint_type_of(item), item->key,
                                        item->stamp);

    uint64_t until_ns = oc_max(now_ns, oc_hints_lease_end(r->members, item->skipped));
    uint64_t last = item->op == OC_ITEM_WRITE ? oc_pending_last(r, item->key) : 0;

    oc_replica_unlock(r);
    if (oc_is_rival(last, item->stamp)) {
        ask->reply.replaced_by = last;
    }
    ask->reply.hinted_at = at;
    return at == 0 ? UINT64_MAX : until_ns - now_ns;
}

/* Whether the write's condition may have missed a write that skipped its coordinator. */
static bool may_have_missed_one(struct oc_replica *r, const struct oc_replica_item *item) {
    if ((item->stamp & OC_STAMP_CONDITIONAL) == 0 || item->from == r->key) {
        return false;
    }
    oc_replica_lock(r);
    bool untold = oc_hints_are_untold(r->members, item->from);

    oc_replica_unlock(r);
    return untold;
}

/* See oc_reply.replaced_by. */
static uint64_t replacement_of(struct oc_replica *r, const struct oc_replica_item *item) {
    struct oc_copy copy;

    if (!r->env.peek(r->env.ctx, item->key, &copy) || copy.stamp < item->stamp) {
        return OC_REPLACED_BY_NOTHING;
    }
    if (copy.stamp > item->stamp) {
        return copy.stamp;
    }
    return may_have_missed_one(r, item) ? OC_REPLACED_BY_NOTHING : 0;
}

/* The view is checked after the store has the write, so that a copy pass of a later view sees
 * every write that was acknowledged in this one. */
static void acknowledge(struct oc_ask *ask) {
    struct oc_replica *r = ask->io->replica;
    uint64_t now_ns = oc_replica_now_ns(r);
    uint64_t wait_ns = ask->item.skipped.len > 0 ? hint_skipped(r, ask, now_ns) : 0;

    if (wait_ns == UINT64_MAX) {
        fail(ask, OC_E_UNAVAILABLE);
        return;
    }
    bool fresh = !ask->item.primary || oc_replica_is_fresh(r);
    const struct oc_layout *l = oc_replica_layout(ask->io);
    bool agreed =
        ask->item.view == 0 || (l->view == ask->item.view && now_ns >= atomic_load(&r->barrier_ns));

    if (ask->item.op == OC_ITEM_WRITE && ask->reply.replaced_by == 0) {
        ask->reply.replaced_by = replacement_of(r, &ask->item);
    }
    if (ask->item.op == OC_ITEM_WRITE && ask->reply.replaced_by == 0) {
        oc_progress_advance(r, ask->item.stamp);
    }
    if (ask->item.op == OC_ITEM_WRITE) {
        ask->reply.progress.put_seq = oc_progress_own(r).put_seq;
    }
    ask->reply.wait_ms = oc_min(wait_ns / OC_NS_PER_MS, 50);
    answer(ask, fresh && agreed && wait_ns == 0 ? OC_ANSWER_DONE : OC_ANSWER_LATER);
}

static void write_stored(struct oc_ask *ask) {
    oc_replica_received(ask->io->replica, ask->ticket);
    if (ask->write.code == OC_E_ABORTED) {
        answer(ask, OC_ANSWER_LATER); /* the fence has passed it, so it must be admitted anew */
    } else if (ask->write.code != 0) {
        fail(ask, ask->write.code);
    } else {
        acknowledge(ask);
    }
}

void oc_serve_stored_write(struct oc_replica_io *io, struct oc_ask *ask) {
    ask->io = io;
    ask->reply = (struct oc_reply){0};
    acknowledge(ask);
}

/* A newer write may have been among the entries and hints that were dropped. At factor 1 no other
 * owner has that one, so the marker must also refuse the value when it is offered later. */
static enum oc_copy_kind kind_to_store(struct oc_replica *r, const struct oc_layout *l,
                                       const struct oc_replica_item *item) {
    struct oc_plan plan;

    if (item->kind == OC_COPY_DELETED || item->stamp >= atomic_load(&r->dirty_stamp)) {
        return (enum oc_copy_kind)item->kind;
    }
    oc_layout_plan(l, oc_fnv1a32(item->key), &plan);
    bool awaits_copy = (oc_plan_bit(&plan, l->self) & plan.future & ~plan.owners) != 0;

    return l->factor == 1 && !awaits_copy ? OC_COPY_DELETED : OC_COPY_MISSING;
}

static void serve_write(struct oc_ask *ask, const struct oc_layout *l) {
    struct oc_replica *r = ask->io->replica;
    const struct oc_replica_item *item = &ask->item;
    uint64_t since = oc_layout_since(l, oc_fnv1a32(item->key));

    if (item->view != l->view) {
        answer(ask, OC_ANSWER_LATER);
        return;
    }
    (void)oc_clock_see(r, item->stamp); /* hellos spread a step of the clock */
    if (oc_clock_peek(r) >> 8 > (item->stamp >> 8) + item->age_us + OC_COPY_AGE_MAX_US) {
        answer(ask, OC_ANSWER_LATER);
        return;
    }
    ask->ticket = oc_storing_begin(r, l->generation);
    oc_replica_lock(r);
    bool takes = since != OC_NOT_HELD;
    int rc = takes ? admit(r, item->key, item->stamp, true) : OC_E_EXISTS;
    uint64_t fence = r->fence;
    bool outdated =
        item->kind == OC_COPY_VALUE && may_have_declined_later(r, item->key, item->stamp);

    oc_members_step(r->members, (struct oc_members_event){
                                    .type = OC_MEMBERS_STORED,
                                    .member = item->from,
                                    .progress = {item->stamp, item->from_progress.put_seq}});
    oc_replica_unlock(r);
    if (rc == 0) {
        enum oc_copy_kind kind = kind_to_store(r, l, item);

        if (outdated && kind == OC_COPY_VALUE) {
            kind = OC_COPY_MISSING;
        }
        store(ask, kind, since, fence, write_stored);
        return;
    }
    /* The purge may not have come to the key yet, and the older value must go now. */
    if (rc == OC_E_EXISTS && takes) {
        ask->reply.replaced_by = OC_REPLACED_BY_NOTHING;
        store(ask, OC_COPY_DELETED, since, 0, write_stored);
        return;
    }
    ask->write.code = rc == OC_E_EXISTS ? 0 : rc;
    write_stored(ask);
}

/* ---- offers and pushes ---- */

/* The sender may now drop its hint, so it must notice if we lose their effect. */
static void answer_with_progress(struct oc_ask *ask, enum oc_answer what) {
    struct oc_replica *r = ask->io->replica;

    oc_replica_lock(r);
    ask->reply.progress = oc_progress_for(r->members, &ask->item);
    oc_replica_unlock(r);
    answer(ask, what);
}

/* Every holder offers a value; only the first is asked to send it. */
static void want(struct oc_ask *ask) {
    struct oc_replica *r = ask->io->replica;
    uint64_t hash = oc_hash_key(ask->item.key);
    struct oc_claim *claim = claim_of(r, hash);

    oc_replica_lock(r);
    bool taken =
        r->ticked_ns < claim->ends_ns && ask->item.from != 0 && claim->from != ask->item.from;
    enum oc_answer what = taken ? OC_ANSWER_LATER : oc_room_admit(r, &ask->item, claim);

    if (what == OC_ANSWER_WANT) {
        claim->from = ask->item.from;
        claim->ends_ns = r->ticked_ns + CLAIM_NS;
        claim->hash = hash;
    }
    oc_replica_unlock(r);
    answer_with_progress(ask, what);
}

static void marker_stored(struct oc_ask *ask) {
    oc_replica_received(ask->io->replica, ask->ticket);
    if (ask->write.code != 0) {
        fail(ask, ask->write.code);
    } else if (ask->item.kind == OC_COPY_VALUE && ask->item.op == OC_ITEM_HINTED) {
        want(ask);
    } else {
        answer_with_progress(ask, OC_ANSWER_DONE);
    }
}

static void report(struct oc_replica *r, enum oc_members_event_type type,
                   const struct oc_replica_item *item) {
    oc_replica_lock(r);
    oc_members_step(r->members, (struct oc_members_event){
                                    .type = type, .member = item->from, .stamp = item->stamp});
    oc_replica_unlock(r);
}

/* Whether a later write than the hinted one may have been among the hints that were lost. An older
 * value shows that there was none, and so does the marker that replaced it when we were told of the
 * hint. */
static bool may_have_lost_later(struct oc_replica *r, const struct oc_replica_item *item,
                                const struct oc_copy *own) {
    bool unsure = own == NULL || (own->kind != OC_COPY_VALUE && own->stamp != item->stamp);

    oc_replica_lock(r);
    bool lost = unsure && item->stamp < oc_members_phase(r->members).lost_stamp;

    oc_replica_unlock(r);
    return lost;
}

/* With the lock. If stamps cannot order a hint and our entry, neither value may be served. The hint
 * then stands for a write without a value that is later than both. */
static void outrank_if_unordered(struct oc_replica *r, struct oc_replica_item *hint,
                                 const struct oc_copy *own) {
    if (own->stamp > hint->stamp && own->seq <= oc_absence_unordered_seq(r->members, hint->from)) {
        hint->stamp = oc_min((own->stamp | UINT8_MAX) + 1, OC_STAMP_MAX); /* the next microsecond */
        hint->kind = OC_COPY_MISSING;
    }
}

static void serve_offer(struct oc_ask *ask, const struct oc_layout *l) {
    struct oc_replica *r = ask->io->replica;
    const struct oc_replica_item *item = &ask->item;
    uint64_t since = oc_layout_since(l, oc_fnv1a32(item->key));
    struct oc_copy own;
    bool have = r->env.peek(r->env.ctx, item->key, &own) && own.seq > since;

    oc_replica_lock(r);
    if (item->op == OC_ITEM_HINTED && have) {
        outrank_if_unordered(r, &ask->item, &own);
    }
    if (item->op == OC_ITEM_HINTED) {
        oc_pending_overtake(r, item->key, item->stamp);
    }
    oc_replica_unlock(r);
    bool news = since != OC_NOT_HELD && (!have || own.stamp < item->stamp ||
                                         (own.stamp == item->stamp && own.kind == OC_COPY_MISSING));
    bool outdates = item->kind != OC_COPY_VALUE;
    /* An earlier write, or a copy of an older value, may still be on its way to this node. */
    bool fences = item->op == OC_ITEM_OFFER && item->kind == OC_COPY_DELETED;

    (void)oc_clock_see(r, item->stamp); /* hellos spread a step of the clock */
    if (item->op == OC_ITEM_HINTED && have && oc_is_rival(own.stamp, item->stamp)) {
        ask->reply.rival = oc_pending_hold(r, item->key, own.stamp);
        oc_pending_contest(r, item->key);
    }
    if (item->op == OC_ITEM_OFFER && since == OC_NOT_HELD) {
        answer(ask, OC_ANSWER_LATER);
    } else if (news && (item->op == OC_ITEM_HINTED || (have && outdates) || fences)) {
        ask->ticket = oc_storing_begin(r, l->generation);
        if (item->op == OC_ITEM_HINTED && may_have_lost_later(r, item, have ? &own : NULL)) {
            ask->item.kind = OC_COPY_DELETED; /* which refuses the value */
        }
        store(ask, item->kind == OC_COPY_DELETED ? OC_COPY_DELETED : OC_COPY_MISSING, since, 0,
              marker_stored);
    } else if (news && !outdates &&
               (item->op != OC_ITEM_REPAIR || have || !r->env.has_evicted(r->env.ctx))) {
        want(ask);
    } else {
        answer_with_progress(ask, OC_ANSWER_DONE);
    }
}

struct oc_push_header oc_replica_push_header(struct oc_replica *r, struct oc_span key,
                                             uint64_t stamp) {
    return (struct oc_push_header){oc_clock_peek(r), oc_pending_hold(r, key, stamp) != 0};
}

bool oc_replica_push_is_recent(struct oc_replica *r, const struct oc_push_header *header) {
    return oc_clock_peek(r) >> 8 <= (header->sent_at >> 8) + OC_COPY_AGE_MAX_US;
}

/* With the lock. */
static bool was_sent_too_early(struct oc_replica *r, struct oc_span key, uint64_t stamp,
                               uint64_t sent_at) {
    /* A later write may have overtaken it, and been among the entries that were invalidated or the
     * writes that this node missed. Or a later copy has overtaken it, and was declined. */
    return sent_at < r->copies_from || (may_have_declined_later(r, key, stamp) &&
                                        sent_at <= claim_of(r, oc_hash_key(key))->declined_at);
}

int oc_replica_receive(struct oc_replica_io *io, struct oc_span key, uint64_t stamp,
                       const struct oc_push_header *header, uint64_t *ret_ignore_through,
                       uint64_t *ret_fence, unsigned *ret_ticket) {
    struct oc_replica *r = io->replica;
    const struct oc_layout *l = oc_replica_layout(io);

    if (l == NULL || l->starting || stamp == 0 || stamp > OC_STAMP_MAX) {
        return OC_E_UNAVAILABLE;
    }
    uint64_t since = oc_layout_since(l, oc_fnv1a32(key));
    unsigned ticket = oc_storing_begin(r, l->generation);

    (void)oc_clock_see(r, stamp); /* hellos spread a step of the clock */
    oc_replica_lock(r);
    uint64_t dirty_stamp = atomic_load(&r->dirty_stamp);
    uint64_t fence = r->fence;
    bool outdated = stamp < dirty_stamp || may_have_declined_later(r, key, stamp);
    /* As in serve_write; the write's marker follows. */
    bool doubtful = header->pending && outdated;
    int rc;

    if (since == OC_NOT_HELD || doubtful) {
        rc = OC_E_EXISTS;
    } else if (was_sent_too_early(r, key, stamp, header->sent_at)) {
        rc = OC_E_UNAVAILABLE;
    } else {
        rc = admit(r, key, stamp, header->pending);
    }
    if (rc == 0) {
        oc_members_step(r->members, (struct oc_members_event){.type = OC_MEMBERS_COPY_ARRIVES});
    }
    /* The claim outlasts the write to the store. */
    struct oc_claim *claim = claim_of(r, oc_hash_key(key));

    claim->ends_ns = r->ticked_ns + 1;
    oc_room_release(r, claim);
    oc_replica_unlock(r);
    if (rc != 0) {
        oc_replica_received(r, ticket);
        return rc;
    }
    *ret_ignore_through = since;
    *ret_fence = fence;
    *ret_ticket = ticket;
    return 0;
}

/* ---- purges ---- */

static void serve_purge(struct oc_ask *ask, const struct oc_layout *l) {
    struct oc_replica *r = ask->io->replica;

    (void)oc_clock_see(r, ask->item.stamp); /* hellos spread a step of the clock */
    oc_replica_lock(r);
    const struct oc_purge *p = oc_purge_add(r, &ask->item);
    bool done = p != NULL && p->done_ns != 0;

    if (!done) {
        r->env.wake(r->env.ctx);
    }
    if (ask->item.view == l->view) {
        oc_members_step(r->members, (struct oc_members_event){.type = OC_MEMBERS_STORED,
                                                              .member = ask->item.from,
                                                              .progress = ask->item.from_progress});
    }
    ask->reply.deleted = done ? p->deleted : 0;
    ask->reply.progress = oc_progress_for(r->members, &ask->item);
    oc_replica_unlock(r);
    if (done) {
        acknowledge(ask);
    } else {
        answer(ask, OC_ANSWER_LATER);
    }
}

/* ---- the rest ---- */

static enum oc_answer take_digest(struct oc_replica *r, const struct oc_replica_item *item) {
    if (item->value.len != OC_DIGEST_BUCKETS * sizeof(uint64_t)) {
        return OC_ANSWER_FAILED;
    }
    if (r->digest.sums != NULL) {
        return OC_ANSWER_LATER;
    }
    r->digest.sums = malloc(item->value.len);
    if (r->digest.sums == NULL) {
        return OC_ANSWER_FAILED;
    }
    memcpy(r->digest.sums, item->value.p, item->value.len);
    r->digest.from = item->from;
    r->digest.cutoff = item->stamp;
    return OC_ANSWER_DONE;
}

static enum oc_answer serve_locked(struct oc_replica *r, const struct oc_replica_item *item) {
    enum oc_hint_type type = item->op == OC_ITEM_HINT         ? OC_HINT_KEY
                             : item->op == OC_ITEM_HINT_PURGE ? OC_HINT_PURGE
                                                              : OC_HINT_DIRTY;

    if (item->op == OC_ITEM_COMMIT) {
        oc_pending_commit(r, item->key, item->stamp);
        return OC_ANSWER_DONE;
    }
    if (item->op == OC_ITEM_DIGEST) {
        return take_digest(r, item);
    }
    /* A member that is handing its own hints over could not pass this one on. */
    if (oc_members_phase(r->members).stopping || item->stamp == 0) {
        return OC_ANSWER_FAILED;
    }
    /* Their member must be out, or it may have our lease already and not ask again. */
    if (item->view != r->layout->view) {
        return OC_ANSWER_LATER;
    }
    return oc_hints_record(r->members, item->skipped, type, item->key, item->stamp) != 0
               ? OC_ANSWER_DONE
               : OC_ANSWER_FAILED;
}

void oc_replica_serve(struct oc_replica_io *io, struct oc_ask *ask) {
    struct oc_replica *r = io->replica;
    const struct oc_layout *l = oc_replica_layout(io);

    ask->io = io;
    ask->reply = (struct oc_reply){0};
    if (l == NULL || l->starting || r->closed) {
        answer(ask, r->closed ? OC_ANSWER_FAILED : OC_ANSWER_LATER);
        return;
    }
    switch (ask->item.op) {
    case OC_ITEM_WRITE:
        serve_write(ask, l);
        break;
    case OC_ITEM_OFFER:
    case OC_ITEM_REPAIR:
    case OC_ITEM_HINTED:
        serve_offer(ask, l);
        break;
    case OC_ITEM_PURGE:
        serve_purge(ask, l);
        break;
    case OC_ITEM_DIRTY:
        report(r, OC_MEMBERS_HINTS_OVERFLOWED, &ask->item);
        answer_with_progress(ask, OC_ANSWER_DONE);
        break;
    case OC_ITEM_FETCH:
    case OC_ITEM_AWAIT:
        oc_fetch_serve(ask, l);
        break;
    case OC_ITEM_TOUCH:
        oc_heat_serve(io, &ask->item);
        answer(ask, OC_ANSWER_DONE);
        break;
    case OC_ITEM_CLOCK:
        ask->reply.clock = oc_clock_peek(r);
        answer(ask, OC_ANSWER_DONE);
        break;
    default:
        oc_replica_lock(r);
        ask->reply.answer = serve_locked(r, &ask->item);
        oc_replica_unlock(r);
        ask->done(ask);
    }
}
