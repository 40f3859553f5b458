/* Each node evicts on its own, so another owner may have a value that this one lacks. A fetch asks
 * the owners in turn. One that has a current copy lends it: it pushes it to the asking node's
 * store, where reads and conditions then find it like any other entry. */
#include <stdlib.h>

#include "base/hash.h"
#include "core/replica/members.h"

#define FETCH_BYTES_MAX (16u << 20) /* of all struct fetch */
#define LOANS_MAX       64u
#define POLL_MS         2u
#define PATIENCE_NS     OC_NS_PER_S /* for a push to begin */
#define TRANSFER_NS     (20 * OC_NS_PER_S)

/* ---- asking ---- */

struct fetch {
    struct oc_ask ask;
    struct oc_replica_timer timer;
    struct oc_list link;
    struct oc_fetch_wait *wait;
    struct oc_replica_io *io;
    struct oc_plan plan;
    uint64_t generation, started_ns;
    uint32_t to_ask; /* bits over the plan's parties; the lowest is being asked */
    uint8_t key[];
};

/* False if the store has the value or knows of its deletion. *ret_stamp: the least that it takes.
 */
static bool is_lacking(struct oc_replica_io *io, struct oc_span key, uint32_t hash,
                       uint64_t *ret_stamp) {
    const struct oc_replica_env *env = &io->replica->env;
    struct oc_copy own;
    bool valid = env->peek(env->ctx, key, &own) && own.seq > oc_layout_since(io->layout, hash);

    *ret_stamp = valid ? own.stamp : 0;
    return !valid || own.kind == OC_COPY_MISSING;
}

static void finish(struct fetch *f) {
    struct oc_fetch_wait *wait = f->wait;

    oc_list_remove(&f->link);
    atomic_fetch_sub(&f->io->replica->fetch_bytes, sizeof *f + f->ask.item.key.len);
    free(f);
    if (wait != NULL && oc_list_empty(&wait->fetches)) {
        wait->done(wait);
    }
}

static void ask_next(struct oc_replica_timer *timer) {
    struct fetch *f = OC_CONTAINER(timer, struct fetch, timer);
    const struct oc_layout *l = oc_replica_layout(f->io);

    if (f->to_ask == 0 || l->generation != f->generation || f->io->replica->closed ||
        !is_lacking(f->io, f->ask.item.key, f->plan.hash, &f->ask.item.stamp)) {
        finish(f);
    } else {
        f->io->ask(f->io, &l->members[f->plan.parties[__builtin_ctz(f->to_ask)]], &f->ask);
    }
}

static void on_reply(struct oc_ask *ask) {
    struct fetch *f = OC_CONTAINER(ask, struct fetch, ask);
    uint64_t waited_ns = oc_replica_now_ns(f->io->replica) - f->started_ns;
    bool coming = ask->reply.answer == OC_ANSWER_COMING && waited_ns < TRANSFER_NS;

    ask->item.op = coming ? OC_ITEM_AWAIT : OC_ITEM_FETCH;
    if (!coming && (ask->reply.answer != OC_ANSWER_LATER || waited_ns >= PATIENCE_NS)) {
        f->to_ask &= f->to_ask - 1;
        ask_next(&f->timer);
    } else if (f->io->after(f->io, &f->timer, POLL_MS + waited_ns / OC_NS_PER_MS / 16) != 0) {
        finish(f);
    }
}

bool oc_replica_fetch(struct oc_replica_io *io, struct oc_span key, struct oc_fetch_wait *wait) {
    struct oc_replica *r = io->replica;
    const struct oc_layout *l = oc_replica_layout(io);
    struct oc_plan plan;
    uint64_t stamp;

    if ((l->factor == 1 && l->all_up) || r->closed ||
        !is_lacking(io, key, oc_fnv1a32(key), &stamp)) {
        return false;
    }
    oc_layout_plan(l, oc_fnv1a32(key), &plan);
    /* A stand-in may have been handed values that the primary lacks. */
    uint32_t lenders = (plan.owners | ~plan.future) & plan.up & ~oc_plan_bit(&plan, l->self);
    bool wanted = lenders != 0 && oc_plan_bit(&plan, l->self) != 0 &&
                  atomic_load(&r->fetch_bytes) < FETCH_BYTES_MAX;
    struct fetch *f = wanted ? malloc(sizeof *f + key.len) : NULL;

    if (f == NULL) {
        return false;
    }
    atomic_fetch_add(&r->fetch_bytes, sizeof *f + key.len);
    *f = (struct fetch){
        .ask = {.item = {.op = OC_ITEM_FETCH, .from = r->key, .view = l->view}, .done = on_reply},
        .timer.fire = ask_next,
        .wait = wait,
        .io = io,
        .plan = plan,
        .generation = l->generation,
        .started_ns = oc_replica_now_ns(r),
        .to_ask = lenders,
    };
    f->ask.item.key = oc_span(memcpy(f->key, key.p, key.len), key.len);
    f->ask.item.stamp = stamp;
    oc_list_init(&f->link);
    if (wait != NULL) {
        oc_list_push_back(&wait->fetches, &f->link);
    }
    io->ask(io, &l->members[plan.parties[__builtin_ctz(lenders)]], &f->ask);
    return true;
}

void oc_fetch_wait_cancel(struct oc_fetch_wait *wait) {
    for (struct oc_list *it; (it = oc_list_pop_front(&wait->fetches)) != NULL;) {
        OC_CONTAINER(it, struct fetch, link)->wait = NULL;
    }
}

/* ---- lending ---- */

struct loan {
    struct oc_ask push;
    struct oc_list link;
    struct oc_replica *r;
    struct oc_ask *request; /* to be answered after the push, or NULL */
    uint64_t to;
    uint8_t key[];
};

static void on_lent(struct oc_ask *push) {
    struct loan *loan = OC_CONTAINER(push, struct loan, push);
    struct oc_ask *request = loan->request;

    oc_replica_lock(loan->r);
    oc_list_remove(&loan->link);
    loan->r->stats.values_lent += push->reply.answer == OC_ANSWER_DONE;
    oc_replica_unlock(loan->r);
    free(loan);
    if (request != NULL) {
        request->done(request);
    }
}

/* With the lock. Sets the answer, and returns the loan if a push is to begin. */
static struct loan *open_loan(struct oc_replica *r, struct oc_ask *ask, bool current) {
    const struct oc_replica_item *item = &ask->item;
    unsigned count = 0;

    oc_list_each (it, &r->loans) {
        const struct loan *other = OC_CONTAINER(it, struct loan, link);

        if (other->to == item->from && oc_span_equal(other->push.item.key, item->key)) {
            ask->reply.answer = OC_ANSWER_COMING;
            return NULL;
        }
        count++;
    }
    if (item->op == OC_ITEM_AWAIT) {
        return NULL;
    }
    struct loan *loan = current && count < LOANS_MAX ? malloc(sizeof *loan + item->key.len) : NULL;

    if (loan == NULL) {
        ask->reply.answer = OC_ANSWER_LATER;
        return NULL;
    }
    *loan = (struct loan){.push.done = on_lent, .r = r, .to = item->from};
    loan->push.item.key = oc_span(memcpy(loan->key, item->key.p, item->key.len), item->key.len);
    oc_list_init(&loan->link);
    oc_list_push_back(&r->loans, &loan->link);
    return loan;
}

void oc_fetch_serve(struct oc_ask *ask, const struct oc_layout *l) {
    struct oc_replica *r = ask->io->replica;
    uint32_t to = oc_layout_find(l, ask->item.from);
    struct loan *loan = NULL;
    struct oc_plan plan;
    struct oc_copy own;

    oc_layout_plan(l, oc_fnv1a32(ask->item.key), &plan);
    if (to != OC_NO_MEMBER && to != l->self && r->env.peek(r->env.ctx, ask->item.key, &own) &&
        own.kind == OC_COPY_VALUE && own.stamp >= ask->item.stamp &&
        own.seq > oc_layout_trusted_after(l, &plan, OC_USE_SERVE)) {
        /* The same proof as for a read: leases from the members that the primary relies on. */
        bool current = ask->item.view == l->view && oc_replica_is_current(r, l->generation);

        oc_replica_lock(r);
        loan = open_loan(r, ask, current);
        oc_replica_unlock(r);
    }
    /* A long push would hold up the replies to the other items of the call. */
    bool waits = loan != NULL && own.len <= OC_REPLICA_INLINE_MAX;

    if (loan != NULL) {
        loan->request = waits ? ask : NULL;
        ask->reply.answer = waits ? OC_ANSWER_DONE : OC_ANSWER_COMING;
        ask->io->push(ask->io, &l->members[to], &loan->push);
    }
    if (!waits) {
        ask->done(ask);
    }
}
