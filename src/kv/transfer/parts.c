/* Planning walks the query's keys in order, past the parts that it has. core/kv/ticket/speed.h
 * chooses the holder and the size of each new one. */
#include "kv/transfer/parts.h"

#include <stdlib.h>

#define PARTS_MAX 32u
#define SKIPS_MAX 1024u /* blocks that are here already, which one walk passes */

/* What one walk works on. */
struct parts_walk {
    struct oc_kv_parts *parts;
    struct oc_kv_namespace *ns;
    struct oc_kv_keys keys; /* from its place on */
    size_t end;             /* the place beyond which it has no room */
    size_t gap;             /* keys before the next part */
    bool first;             /* it is at the query's first key */
    struct oc_list *next;   /* that part */
};

static struct oc_kv_part *part_at(struct oc_list *link) {
    return OC_CONTAINER(link, struct oc_kv_part, link);
}

static bool is_local(const struct parts_walk *w, struct oc_span hash) {
    return oc_kv_store_has(w->parts->fetcher->transfer->store, w->ns, hash);
}

size_t oc_kv_usable_candidates(const struct oc_kv_fetcher *f, const struct oc_kv_namespace *ns,
                               struct oc_span hash, struct oc_kv_candidate *ret, bool *ret_any) {
    size_t count = oc_kv_catalog_candidates(f->transfer->catalog, &ns->digest, hash, ret);
    size_t kept = 0;

    for (size_t i = 0; i < count; i++) {
        if (oc_kv_fetcher_trusts(f, &ret[i].owner)) {
            ret[kept++] = ret[i];
        }
    }
    *ret_any = count > 0;
    return kept;
}

/* ---- parts ---- */

static struct oc_kv_part *part_new(struct oc_kv_parts *p, size_t count) {
    struct oc_kv_part *part = calloc(1, sizeof *part + count * sizeof(void *));

    if (part != NULL) {
        part->parts = p;
        part->waiter =
            (struct oc_kv_fetch_waiter){.count = count, .blocks = part->blocks, .ended = p->ended};
    }
    return part;
}

static void insert(struct oc_kv_part *part, struct oc_kv_fetch *fetch, size_t place,
                   struct oc_list *before) {
    part->place = place;
    part->owner = *oc_kv_fetch_owner(fetch);
    part->bytes = part->waiter.count * oc_kv_fetch_measure(fetch).block_bytes;
    oc_kv_fetch_join(fetch, &part->waiter);
    oc_list_insert_before(before, &part->link);
    part->parts->count++;
}

void oc_kv_part_drop(struct oc_kv_part *part) {
    if (part->waiter.arrived > 0) {
        part->parts->query.grant_ns = part->waiter.grant_ns;
    }
    oc_kv_fetch_leave(part->parts->fetcher, &part->waiter);
    oc_list_remove(&part->link);
    part->parts->count--;
    free(part);
}

/* From the end, so that the beginning is evicted last. */
void oc_kv_parts_clear(struct oc_kv_parts *p) {
    for (struct oc_list *it = p->list.prev, *before; it != &p->list; it = before) {
        before = it->prev;
        oc_kv_part_drop(part_at(it));
    }
}

void oc_kv_parts_init(struct oc_kv_parts *p, struct oc_kv_fetcher *fetcher,
                      void (*ended)(struct oc_kv_fetch_waiter *w)) {
    *p = (struct oc_kv_parts){.fetcher = fetcher, .ended = ended};
    p->query.number = ++fetcher->series;
    p->query.began_ns = oc_loop_now(fetcher->transfer->loop).mono_ns;
    oc_list_init(&p->list);
}

/* ---- one new part ---- */

/* Joins the fetch that brings the next key, at `index`, for as long as it has the next ones. */
static struct oc_kv_part *join(const struct parts_walk *w, struct oc_kv_fetch *fetch,
                               size_t index) {
    struct oc_kv_keys keys = w->keys;
    size_t count = 0, at;

    while (count < w->gap &&
           oc_kv_fetch_find(w->parts->fetcher, w->ns, oc_kv_keys_next(&keys), &at) == fetch &&
           at == index + count) {
        count++;
    }
    struct oc_kv_part *part = part_new(w->parts, count);
    if (part != NULL) {
        part->waiter.first = index;
        insert(part, fetch, w->keys.count, w->next);
        if (w->first) {
            oc_kv_count(w->parts->fetcher->transfer->metrics, OC_KV_T_COALESCED, 0, 1);
        }
    }
    return part;
}

/* Whether the cached candidates of a key name this owner. */
static bool find_copy(const struct parts_walk *w, const struct oc_kv_uuid *owner,
                      struct oc_span hash, uint64_t *ret_sequence) {
    struct oc_kv_candidate found[OC_KV_CANDIDATES_MAX];
    size_t count =
        oc_kv_catalog_candidates(w->parts->fetcher->transfer->catalog, &w->ns->digest, hash, found);

    while (count-- > 0) {
        if (oc_kv_uuid_equal(&found[count].owner, owner)) {
            *ret_sequence = found[count].sequence;
            return true;
        }
    }
    return false;
}

/* Adds the leading keys, up to `most`, that nobody brings yet and the plan's owner has. With `any`
 * we were referred to that owner, and ask for whatever copies it has. */
static void fill_plan(const struct parts_walk *w, size_t most, bool any, struct oc_kv_plan *plan) {
    const struct oc_kv_fetcher *f = w->parts->fetcher;
    struct oc_kv_keys keys = w->keys;

    plan->keys = (struct oc_kv_keys){keys.lengths, keys.hashes, 0};
    for (; plan->keys.count < most && plan->keys.count < w->gap; plan->keys.count++) {
        struct oc_span hash = oc_kv_keys_next(&keys);
        uint64_t sequence = 0;
        size_t index;

        if ((!any && !find_copy(w, &plan->owner, hash, &sequence)) || is_local(w, hash) ||
            (!plan->trial && oc_kv_fetch_find(f, w->ns, hash, &index) != NULL)) {
            return;
        }
        plan->sequences[plan->keys.count] = sequence;
    }
}

/* The last of the remaining keys that the owner has, or an empty span. They are usually one run, so
 * it bisects. Of several runs, it may find the end of any. */
static struct oc_span last_held(const struct parts_walk *w, const struct oc_kv_uuid *owner) {
    struct oc_kv_keys range = w->keys;
    struct oc_span last = {0};
    uint64_t sequence;

    while (range.count > 0) {
        const struct oc_kv_keys before = oc_kv_keys_take(&range, range.count / 2);
        const struct oc_span middle = oc_kv_keys_next(&range);

        if (find_copy(w, owner, middle, &sequence)) {
            last = middle;
        } else {
            range = before;
        }
    }
    return last;
}

static struct oc_speed_holder holder_of(const struct oc_kv_parts *p,
                                        const struct oc_kv_uuid *owner) {
    struct oc_speed_holder h = oc_kv_fetcher_holder_for(p->fetcher, owner, &p->query);

    oc_list_each (it, &p->list) {
        const struct oc_kv_part *part = part_at(it);

        if (part->waiter.fetch != NULL && oc_kv_uuid_equal(&part->owner, owner)) {
            if (h.own_fetches < h.fetches) {
                h.own_fetches++;
            }
            h.own_bytes += part->bytes;
        }
    }
    return h;
}

static bool can_follow(const struct oc_kv_parts *p, const struct oc_kv_uuid *peer) {
    const struct oc_kv_members *members = p->fetcher->transfer->members;

    return oc_kv_members_by_incarnation(members, peer) != NULL &&
           !oc_kv_uuid_equal(peer, &oc_kv_members_self(members)->incarnation) &&
           oc_kv_fetcher_trusts(p->fetcher, peer) && !oc_kv_fetcher_suspects(p->fetcher, peer);
}

/* Measures the holders of the next key that get no work, in a read that is long enough to pay for
 * it. */
static void start_trials(const struct parts_walk *w, const struct oc_kv_candidate *found,
                         size_t count, const struct oc_speed_holder *chosen) {
    struct oc_kv_fetcher *f = w->parts->fetcher;
    uint64_t now_ns = oc_loop_now(f->transfer->loop).mono_ns;
    size_t blocks = (OC_SPEED_TRIAL_BYTES + w->ns->block_bytes - 1) / w->ns->block_bytes;

    blocks = blocks < OC_TICKET_KEYS ? blocks : OC_TICKET_KEYS;
    for (size_t i = 0; i < count && w->keys.count - w->end >= 2 * blocks; i++) {
        const struct oc_speed_holder h = oc_kv_fetcher_holder(f, &found[i].owner);
        struct oc_kv_fetch *fetch;

        if (oc_speed_wants_trial(&h, chosen, now_ns) &&
            oc_kv_fetcher_has_spare(f, &found[i].owner, OC_TICKET_SLOTS)) {
            struct oc_kv_plan plan = {.owner = found[i].owner, .trial = true};

            fill_plan(w, blocks, false, &plan);
            if (plan.keys.count > 0) {
                (void)oc_kv_fetch_start(f, w->ns, &plan, &fetch); /* nothing depends on it */
            }
        }
    }
}

/* Follows a referral, or chooses among the owners of the next key. */
static void make_plan(const struct parts_walk *w, struct oc_kv_plan *plan) {
    struct oc_kv_parts *p = w->parts;
    struct oc_kv_candidate found[OC_KV_CANDIDATES_MAX];
    struct oc_kv_uuid owners[OC_KV_CANDIDATES_MAX] = {p->choice.referral.peer};
    struct oc_speed_holder holders[OC_KV_CANDIDATES_MAX];
    size_t usable = 0, count = 1, blocks;

    if (p->choice.mode == OC_KV_CHOICE_REFERRED && !can_follow(p, &owners[0])) {
        oc_kv_choice_ended(&p->choice, OC_KV_ATTEMPT_FAILED);
    }
    bool referred = p->choice.mode == OC_KV_CHOICE_REFERRED && can_follow(p, &owners[0]), any;
    if (!referred) {
        unsigned suspects = 0;

        usable = oc_kv_usable_candidates(p->fetcher, w->ns, oc_kv_keys_first(w->keys), found, &any);
        p->miss = w->first && any && usable == 0 ? OC_KV_MISS_UNREACHABLE : p->miss;
        for (size_t i = 0; i < usable; i++) {
            if (oc_kv_fetcher_suspects(p->fetcher, &found[i].owner)) {
                suspects |= 1u << i;
            }
        }
        count = oc_kv_choice_order(&p->choice, found, usable, suspects, owners);
    }
    plan->keys.count = 0;
    if (count == 0) {
        return;
    }
    for (size_t i = 0; i < count; i++) {
        oc_kv_fetcher_measure(p->fetcher, &owners[i]);
        holders[i] = holder_of(p, &owners[i]);
        if (w->first) { /* it cannot wait */
            holders[i].own_fetches = 0;
            holders[i].own_bytes = 0;
        }
    }
    size_t best =
        oc_speed_divide(holders, count, w->ns->block_bytes, w->keys.count - w->end, &blocks);
    plan->owner = owners[best];
    plan->query = p->query;
    plan->insists = p->choice.mode == OC_KV_CHOICE_INSISTS;
    p->waits_for_room = blocks == 0;
    if (!w->first &&
        !oc_kv_fetcher_has_spare(p->fetcher, &plan->owner, holders[best].own_fetches)) {
        blocks = 0;
    }
    if (blocks == 0) {
        p->replan_ms = oc_speed_replan_ms(&holders[best]);
    }
    fill_plan(w, blocks, referred, plan);
    if (oc_speed_serial(&holders[best], plan->keys.count * w->ns->block_bytes)) {
        plan->series = p->query.number;
    }
    if (plan->keys.count > 0) {
        plan->stripes = oc_speed_stripes(&holders[best], w->ns->block_bytes, p->query.left_bytes);
        plan->last = last_held(w, &plan->owner);
        start_trials(w, found, usable, &holders[best]);
    }
}

static struct oc_kv_part *add_part(const struct parts_walk *w) {
    struct oc_kv_parts *p = w->parts;
    struct oc_kv_plan plan = {0};
    size_t index;
    struct oc_kv_fetch *fetch =
        oc_kv_fetch_find(p->fetcher, w->ns, oc_kv_keys_first(w->keys), &index);

    if (fetch != NULL) {
        return join(w, fetch, index);
    }
    make_plan(w, &plan);
    struct oc_kv_part *part = plan.keys.count > 0 ? part_new(p, plan.keys.count) : NULL;
    if (part == NULL) {
        return NULL;
    }
    enum oc_kv_miss miss = oc_kv_fetch_start(p->fetcher, w->ns, &plan, &fetch);
    if (miss != OC_KV_NO_MISS) {
        p->miss = w->first ? miss : p->miss;
        free(part);
        return NULL;
    }
    part->own = true;
    insert(part, fetch, w->keys.count, w->next);
    return part;
}

/* ---- the walk ---- */

/* The place after its last block. */
static size_t end_of(const struct oc_kv_part *part) {
    return part->place - (part->waiter.fetch != NULL ? part->waiter.count : part->waiter.arrived);
}

/* Returns the first part that is left. One that is about to be woken has ended too. */
static struct oc_list *drop_passed(struct oc_kv_parts *p, size_t place) {
    struct oc_list *first = &p->list;

    oc_list_each_safe (it, tmp, &p->list) {
        struct oc_kv_part *part = part_at(it);

        if (part->place >= place && (part->waiter.fetch == NULL || end_of(part) >= place)) {
            oc_kv_part_drop(part);
        } else if (first == &p->list) {
            first = it;
        }
    }
    return first;
}

struct oc_kv_part *oc_kv_parts_plan(struct oc_kv_parts *p, struct oc_kv_namespace *ns,
                                    struct oc_kv_keys keys, uint64_t max_blocks) {
    struct oc_kv_part *head = NULL;
    unsigned skips = 0;

    p->miss = OC_KV_NO_MISS;
    p->replan_ms = 0;
    p->waits_for_room = false;
    p->query.share = ns->share;
    p->query.left_bytes = keys.count * ns->block_bytes;
    struct parts_walk w = {.parts = p, .ns = ns, .keys = keys, .next = drop_passed(p, keys.count)};
    w.end = keys.count > max_blocks ? keys.count - max_blocks : 0;
    while (w.keys.count > w.end) {
        struct oc_kv_part *part = w.next != &p->list ? part_at(w.next) : NULL;

        w.first = w.keys.count == keys.count;
        if (part != NULL && part->place >= w.keys.count) {
            w.next = w.next->next;
        } else if (!w.first && (p->narrow || p->count >= PARTS_MAX || skips == SKIPS_MAX ||
                                p->choice.mode != OC_KV_CHOICE_OWNERS || p->choice.failures > 0)) {
            break;
        } else if (!w.first && is_local(&w, oc_kv_keys_first(w.keys))) {
            (void)oc_kv_keys_next(&w.keys);
            skips++;
            continue;
        } else {
            w.gap = w.keys.count - (part != NULL && part->place > w.end ? part->place : w.end);
            if ((part = add_part(&w)) == NULL) {
                break;
            }
        }
        head = w.first ? part : head;
        if (end_of(part) < w.keys.count) {
            (void)oc_kv_keys_take(&w.keys, w.keys.count - end_of(part)); /* they have a part */
        }
    }
    oc_list_each (it, &p->list) {
        part_at(it)->waiter.waits_for_room = p->waits_for_room;
    }
    return head;
}
