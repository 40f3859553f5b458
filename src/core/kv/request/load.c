/* The life of a load: its start, the loop over its states, and the events that end its waits. */
#include <stdlib.h>

#include "core/kv/request/private.h"
#include "core/kv/request/slide.h"

/* The most blocks that are leased without a load. Their list is on the stack. */
#define PREFIX_BLOCKS 16384u

static void stop_waiting(struct oc_kv_load *l) {
    oc_kv_wait_cancel(&l->wait);
    oc_kv_wait_cancel(&l->turn.wait);
    oc_kv_load_stop_reading(l);
    for (size_t i = 0; i < l->tier_count; i++) {
        oc_kv_tier_cancel(l->tiers[i].tier, &l->tiers[i].locate);
    }
    l->open_locates = 0;
}

static void finish(struct oc_kv_load *l) {
    l->waiter->interrupt = NULL;
    stop_waiting(l);
    oc_kv_turn_done(l);
    oc_kv_load_answer(l);
    for (const struct load_part *p = l->parts; p < parts_end(l); p++) {
        oc_kv_namespace_unref(l->requests->store, p->given.ns);
    }
    free(l);
}

static void charge_wait(struct oc_kv_load *l) {
    uint64_t waited_ns = oc_kv_requests_now(l->requests) - l->wait_began_ns;

    l->lease->time.spent_ns += waited_ns;
    if (l->state == LOAD_READING) {
        l->lease->time.read_ns += waited_ns;
    }
}

static void measure(struct oc_kv_load *l, uint64_t received_bytes) {
    oc_kv_load_measure(l, received_bytes);
    uint64_t slow_bytes_per_s = oc_kv_watch_look(l, received_bytes > 0);

    if (slow_bytes_per_s > 0) {
        stop_waiting(l);
        oc_kv_load_decline(l, slow_bytes_per_s);
    }
}

void oc_kv_load_advance(struct oc_kv_load *l, enum load_state state) {
    static enum load_state (*const steps[LOAD_FINISH])(struct oc_kv_load *) = {
        [LOAD_SURVEY] = oc_kv_load_survey,
        [LOAD_RESERVE] = oc_kv_load_reserve,
        [LOAD_PLAN] = oc_kv_load_plan,
        [LOAD_LEASE] = oc_kv_load_lease,
        [LOAD_REVIEW] = oc_kv_load_review};

    if (l->state > LOAD_FINISH && l->lease != NULL) {
        charge_wait(l);
    }
    uint64_t earlier_bytes = l->lease != NULL ? l->lease->time.read_bytes : 0;
    l->state = state;
    while (l->state < LOAD_FINISH) {
        l->state = steps[l->state](l);
    }
    if (l->lease != NULL) {
        measure(l, l->lease->time.read_bytes - earlier_bytes);
    }
    if (l->state == LOAD_FINISH) {
        finish(l);
        return;
    }
    OC_CHECK(l->ending == LOAD_UNINTERRUPTED);
    l->wait_began_ns = oc_kv_requests_now(l->requests);
    if (l->state == LOAD_READING && l->kind == OC_KV_LOAD_SLIDING && l->waiter->overlaps &&
        l->watch.state == WATCH_OFF) {
        oc_kv_load_answer_early(l);
    }
}

/* ---- events ---- */

static void on_located(struct oc_kv_tier_waiter *w) {
    struct oc_kv_load *l = OC_CONTAINER(w, struct load_tier, locate)->load;

    OC_CHECK(l->open_locates > 0);
    if (--l->open_locates > 0) {
        return;
    }
    if (l->state == LOAD_LOCATING) {
        oc_kv_load_advance(l, LOAD_SURVEY);
    } else {
        OC_CHECK(l->state == LOAD_RELOCATING);
        oc_kv_load_advance(l, LOAD_REVIEW);
    }
}

static void on_admitted(struct oc_kv_queued *queued) {
    struct oc_kv_load *l = OC_CONTAINER(queued, struct oc_kv_load, queued);

    OC_CHECK(l->state == LOAD_QUEUED);
    oc_kv_load_advance(l, LOAD_PLAN);
}

static void on_read(struct oc_kv_tier_waiter *w) {
    struct oc_kv_load *l = OC_CONTAINER(w, struct load_tier, read)->load;

    OC_CHECK(l->state == LOAD_READING);
    oc_kv_load_advance(l, LOAD_LEASE);
}

static void on_room(struct oc_kv_wait *w) {
    struct oc_kv_load *l = OC_CONTAINER(w, struct oc_kv_load, wait);

    OC_CHECK(l->state == LOAD_AWAITING_MOVES || l->state == LOAD_AWAITING_UNPIN);
    oc_kv_load_advance(l, LOAD_LEASE);
}

static void interrupt(void *load, enum oc_kv_reason why) {
    struct oc_kv_load *l = load;

    OC_CHECK(l->state > LOAD_FINISH && (why == OC_KV_CANCELLED || why == OC_KV_DEADLINE));
    if (why == OC_KV_CANCELLED) {
        l->ending = LOAD_CANCELLED;
    } else if (l->state == LOAD_LOCATING || l->state == LOAD_QUEUED) {
        l->ending = LOAD_LATE_BEFORE_READS;
    } else {
        l->ending = LOAD_LATE;
    }
    stop_waiting(l);
    for (size_t i = 0; l->state == LOAD_LOCATING && i < l->key_count; i++) {
        l->keys[i].why = (uint8_t)why;
    }
    if (l->kind == OC_KV_LOAD_LOOKUP) {
        oc_kv_load_advance(l, LOAD_FINISH);
    } else if (l->ending == LOAD_CANCELLED) {
        oc_kv_load_advance(l, LOAD_PLAN);
    } else if (l->state == LOAD_LOCATING || l->state == LOAD_QUEUED ||
               l->state == LOAD_RELOCATING) {
        /* It takes what is free, and gives back the rest before this call returns. */
        oc_kv_lease_reserve(l->lease, oc_kv_lease_ceiling(l->lease));
        oc_kv_load_advance(l, LOAD_PLAN);
    } else {
        oc_kv_load_advance(l, LOAD_LEASE);
    }
}

/* ---- starting ---- */

static void *carve(uint8_t **at, size_t bytes) {
    *at += bytes;
    return *at - bytes;
}

/* One allocation holds the load, its copy of the keys and the room for its lists. */
static struct oc_kv_load *load_new(const struct oc_kv_set_part *parts, size_t part_count) {
    size_t count = 0, bytes = 0;

    for (size_t i = 0; i < part_count; i++) {
        count += parts[i].keys.count;
        bytes += oc_kv_keys_bytes(parts[i].keys);
    }
    struct oc_kv_load *l = malloc(
        sizeof *l + part_count * (sizeof *l->parts + sizeof *l->sought) +
        count * (sizeof *l->list_places + sizeof *l->keys + sizeof *l->hits) + 2 * (count + bytes));
    if (l == NULL) {
        return NULL;
    }
    *l = (struct oc_kv_load){.key_count = count, .part_count = part_count, .current = l->parts};
    uint8_t *at = (uint8_t *)parts_end(l);
    l->sought = carve(&at, part_count * sizeof *l->sought);
    l->list_places = carve(&at, count * sizeof *l->list_places);
    l->list_lengths = carve(&at, count);
    l->list_hashes = carve(&at, bytes);
    static_assert(OC_KV_NOWHERE == 0 && OC_KV_NOT_CACHED == 0, "a key starts zeroed");
    l->hits = memset(carve(&at, count), 0, count);
    l->keys = memset(carve(&at, count * sizeof *l->keys), 0, count * sizeof *l->keys);
    for (size_t i = 0, first = 0; i < part_count; i++) {
        const struct oc_kv_keys given = parts[i].keys;

        l->parts[i] =
            (struct load_part){.given = parts[i], .keys = l->keys + first, .hits = l->hits + first};
        l->parts[i].given.keys = oc_kv_keys_copy(carve(&at, oc_kv_keys_size(given)), given);
        oc_kv_namespace_add_ref(parts[i].ns);
        first += given.count;
    }
    return l;
}

void oc_kv_load_start(struct oc_kv_requests *r, const struct oc_kv_set_part *parts,
                      size_t part_count, struct oc_kv_lease *lease, struct oc_kv_waiter *w) {
    static const struct oc_error no_memory = {OC_E_EXHAUSTED, "the manager is out of memory"};

    OC_CHECK((lease == NULL) == (w->kind == OC_KV_LOAD_LOOKUP));
    OC_CHECK(!w->background || w->kind == OC_KV_LOAD_PREFETCH);
    struct oc_kv_load *l = load_new(parts, part_count);
    if (l == NULL) {
        w->done(w, (struct oc_kv_result){.error = &no_memory});
        return;
    }
    l->requests = r;
    l->lease = lease;
    l->waiter = w;
    l->kind = w->kind;
    l->background = w->background;
    oc_kv_turn_init(l);
    oc_kv_watch_init(l);
    l->queued.admitted = on_admitted;
    oc_kv_wait_init(&l->wait, on_room);
    l->tier_count = r->tier_count;
    for (size_t i = 0; i < r->tier_count; i++) {
        l->tiers[i] = (struct load_tier){.tier = r->tiers[i], .load = l, .miss = OC_KV_NO_MISS};
        oc_kv_tier_waiter_init(&l->tiers[i].locate, on_located);
        oc_kv_tier_waiter_init(&l->tiers[i].read, on_read);
    }
    w->interrupt = interrupt;
    w->operation = l;
    if (lease != NULL) {
        oc_kv_slider_set_filling(lease, true);
    }
    oc_kv_load_advance(l, LOAD_SURVEY);
}

/* ---- prefixes that the pool answers ---- */

static void count_prefix(struct oc_kv_requests *r, const struct oc_kv_set_part *part,
                         const struct oc_kv_waiter *w, const struct oc_kv_tally *tally,
                         size_t hits) {
    struct oc_kv_query_outcome outcome = {.ns = part->ns,
                                          .keys = part->keys,
                                          .kind = w->kind == OC_KV_LOAD_LOOKUP ? OC_KV_QUERY_LOOKUP
                                                                               : OC_KV_QUERY_LEASE,
                                          .is_whole_request = w->is_whole_request,
                                          .asker = w->asker,
                                          .hits = hits,
                                          .absent = (size_t)tally->misses[OC_KV_NOT_CACHED]};

    if (w->is_plain) {
        outcome.kind = OC_KV_QUERY_PLAIN;
    }
    r->ops->count_load(r, tally);
    oc_kv_count_demand(r, w, &outcome, tally);
}

/* False if a load is needed. */
static bool lease_at_once(struct oc_kv_requests *r, const struct oc_kv_set_part *part,
                          struct oc_kv_lease *lease, struct oc_kv_waiter *w) {
    struct oc_kv_block *blocks[PREFIX_BLOCKS];
    struct oc_kv_applicant applicant = {.lease = lease};
    struct oc_kv_tally tally = {.kind = w->kind};
    struct oc_kv_result result = {.miss = OC_KV_NOT_CACHED};

    if (part->keys.count > PREFIX_BLOCKS) {
        return false;
    }
    size_t found = oc_kv_store_prefix(r->store, part->ns, part->keys, blocks);
    uint64_t bytes = found * part->ns->block_bytes;
    if ((found < part->keys.count && r->tier_count > 0) ||
        !oc_kv_admission_try(&r->admission, &applicant, (struct oc_kv_charge){bytes, bytes})) {
        return false;
    }
    for (struct oc_span parent = {0}; result.blocks < found; result.blocks++) {
        enum oc_kv_where source = oc_kv_load_take(lease, blocks[result.blocks], parent);

        if (source == OC_KV_NOWHERE) {
            result.miss = OC_KV_BUDGET;
            break;
        }
        tally.hits[source]++;
        parent = oc_kv_block_hash(blocks[result.blocks]);
    }
    tally.misses[OC_KV_BUDGET] = (int64_t)(found - result.blocks);
    tally.misses[OC_KV_NOT_CACHED] = (int64_t)(part->keys.count - found);
    count_prefix(r, part, w, &tally, result.blocks);
    oc_kv_lease_unreserve(lease);
    oc_kv_queue_leave(r, &applicant);
    w->done(w, result);
    return true;
}

static bool look_up_at_once(struct oc_kv_requests *r, const struct oc_kv_set_part *part,
                            struct oc_kv_waiter *w) {
    size_t found = oc_kv_store_prefix(r->store, part->ns, part->keys, NULL);
    struct oc_kv_tally tally = {.kind = OC_KV_LOAD_LOOKUP};

    if (found < part->keys.count && r->tier_count > 0) {
        return false;
    }
    tally.hits[OC_KV_FROM_DRAM] = (int64_t)found;
    tally.misses[OC_KV_NOT_CACHED] = (int64_t)(part->keys.count - found);
    count_prefix(r, part, w, &tally, found);
    w->done(w, (struct oc_kv_result){.blocks = found});
    return true;
}

void oc_kv_load_prefix(struct oc_kv_requests *r, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                       struct oc_kv_lease *lease, struct oc_kv_waiter *w) {
    const struct oc_kv_set_part part = {.ns = ns, .keys = keys, .chain = true};
    bool answered =
        lease != NULL ? lease_at_once(r, &part, lease, w) : look_up_at_once(r, &part, w);

    if (!answered) {
        oc_kv_load_start(r, &part, 1, lease, w);
    }
}
