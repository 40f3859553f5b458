/* Finds where the keys of a load are. Each round asks the nearest tier that has not been asked for
 * the missing keys, for all parts at once. */
#include "base/minmax.h"
#include "core/kv/request/private.h"

/* Each later round for a chain doubles what is known, and has at least so many keys. */
#define ROUND_KEYS 1024u

/* Such a tier knows nothing without its locates, and a load waits for one failure only. */
static bool is_given_up(const struct load_tier *t) {
    return t->tier->ops->always_locates && oc_kv_is_failure(t->locate.miss);
}

static enum oc_kv_where find_key(struct oc_kv_load *l, const struct load_part *p, size_t place,
                                 struct oc_span hash) {
    const struct oc_kv_block *b = oc_kv_store_find(l->requests->store, p->given.ns, hash);

    if (b != NULL && b->state == OC_KV_SEALED) {
        return OC_KV_FROM_DRAM;
    }
    for (size_t i = 0; i < l->tier_count; i++) {
        struct oc_kv_tier *t = l->tiers[i].tier;
        bool knows = !t->ops->always_locates || place < p->located[i];

        if (knows && !is_given_up(&l->tiers[i]) &&
            t->ops->find(t, p->given.ns, hash) == OC_KV_NO_MISS) {
            return t->ops->source;
        }
    }
    return OC_KV_NOWHERE;
}

/* Looks at the keys that have not been found yet. */
static void find_part(struct oc_kv_load *l, struct load_part *p) {
    size_t resident =
        oc_kv_store_prefix(l->requests->store, p->given.ns, keys_from(p, p->known), NULL);

    while (resident-- > 0) {
        p->keys[p->known++].found = OC_KV_FROM_DRAM;
    }
    struct oc_kv_keys keys = keys_from(p, p->known);
    for (size_t i = p->known; keys.count > 0; i++) {
        struct oc_span hash = oc_kv_keys_next(&keys);

        if (p->keys[i].found == OC_KV_NOWHERE) {
            p->keys[i].found = (uint8_t)find_key(l, p, i, hash);
        }
        if (p->keys[i].found != OC_KV_NOWHERE && p->known == i) {
            p->known++;
        } else if (p->given.chain) {
            break;
        }
    }
}

/* The part's keys for the next locate of a tier. */
static struct oc_kv_keys next_keys(struct oc_kv_load *l, struct load_part *p, size_t tier) {
    const struct oc_kv_tier_ops *ops = l->tiers[tier].tier->ops;
    struct load_list list = list_begin(l);
    size_t most = ops->most_keys;

    if (p->given.chain && p->known < p->located[tier]) {
        return list.keys; /* the tier lacks the chain's next key */
    }
    if (p->given.chain && p->located[tier] == 0) {
        most = ops->first_keys;
    } else if (p->given.chain) {
        most = oc_min(most, oc_max(p->located[tier], ROUND_KEYS));
    }
    size_t place = oc_max(p->known, p->located[tier]);
    for (struct oc_kv_keys keys = keys_from(p, place); keys.count > 0 && list.keys.count < most;
         place++) {
        struct oc_span hash = oc_kv_keys_next(&keys);

        if (p->keys[place].found == OC_KV_NOWHERE) {
            list_add(l, &list, place, hash);
        }
    }
    p->located[tier] = (uint32_t)place;
    return list.keys;
}

/* Fills l->sought for a tier, and returns how many lists it has. */
static size_t plan_round(struct oc_kv_load *l, size_t tier) {
    size_t count = 0;

    lists_clear(l);
    for (struct load_part *p = l->parts; p < parts_end(l); p++) {
        if (p->known < p->given.keys.count) {
            const struct oc_kv_sought list = {p->given.ns, next_keys(l, p, tier)};

            if (list.keys.count > 0) {
                l->sought[count++] = list;
            }
        }
    }
    return count;
}

/* ---- the end of the survey ---- */

/* Why no tier has offered this key. */
static enum oc_kv_reason explain_key(struct oc_kv_load *l, const struct load_part *p,
                                     struct oc_span hash) {
    enum oc_kv_reason why = OC_KV_NOT_CACHED;

    for (struct load_tier *t = l->tiers; t < l->tiers + l->tier_count; t++) {
        enum oc_kv_miss miss = t->locate.miss;

        if (!oc_kv_is_failure(miss)) {
            miss = t->tier->ops->find(t->tier, p->given.ns, hash);
        }
        if (oc_kv_is_failure(miss)) {
            why = oc_kv_tier_reason(t->tier, miss);
            note_tier_miss(t, miss);
        } else {
            note_tier_miss(t, OC_KV_MISS_NOT_FOUND);
        }
    }
    return why;
}

/* The rest of a chain misses for the reason of its first missing key. */
static void explain_part(struct oc_kv_load *l, struct load_part *p) {
    struct oc_kv_keys keys = keys_from(p, p->known);

    for (size_t i = p->known; keys.count > 0; i++) {
        struct oc_span hash = oc_kv_keys_next(&keys);

        if (p->given.chain && i > p->known) {
            p->keys[i].why = p->keys[p->known].why;
        } else if (p->keys[i].found == OC_KV_NOWHERE) {
            p->keys[i].why = (uint8_t)explain_key(l, p, hash);
        }
    }
}

static bool needs_reads(const struct oc_kv_load *l) {
    for (size_t i = 0; i < l->key_count; i++) {
        if (l->keys[i].found > OC_KV_FROM_DRAM) {
            return true;
        }
    }
    return false;
}

static void refresh_part(struct oc_kv_store *store, const struct load_part *p) {
    struct oc_kv_keys keys = p->given.keys;

    for (size_t i = 0; keys.count > 0; i++) {
        struct oc_span hash = oc_kv_keys_next(&keys);

        if (p->keys[i].found == OC_KV_FROM_DRAM) {
            struct oc_kv_block *b = oc_kv_store_find(store, p->given.ns, hash);

            if (b != NULL) {
                oc_kv_block_ref(store, b);
                oc_kv_block_unref(store, b);
            }
        } else if (p->keys[i].found == OC_KV_FROM_SSD) {
            struct oc_kv_entry *e = oc_kv_entry_find(store, p->given.ns, hash);

            if (e != NULL) {
                oc_kv_entry_touch(store, e);
            }
        }
    }
}

/* Moves the blocks that were found on this host to the newest end of their queues. Otherwise the
 * room for an earlier part, or for another request during a wait, could come from them. */
static void refresh(struct oc_kv_load *l) {
    for (const struct load_part *p = l->parts; p < parts_end(l); p++) {
        refresh_part(l->requests->store, p);
    }
}

/* Only a lease that holds nothing yet may decline. It keeps its forecasts only if it does. */
static bool declines_reads(struct oc_kv_load *l) {
    bool is_new = l->lease->count == 0 && l->lease->slider == NULL;

    if (!is_new || l->waiter->min_bytes_per_s == 0) {
        return false;
    }
    if (oc_kv_load_forecast(l)) {
        return true;
    }
    l->forecast_count = 0;
    oc_kv_watch_begin(l);
    return false;
}

static enum load_state end_survey(struct oc_kv_load *l) {
    for (struct load_part *p = l->parts; p < parts_end(l); p++) {
        explain_part(l, p);
    }
    if (l->kind == OC_KV_LOAD_LOOKUP) {
        if (l->waiter->forecasts) {
            (void)oc_kv_load_forecast(l); /* a lookup has no least rate */
        }
        return LOAD_FINISH;
    }
    if (needs_reads(l)) {
        refresh(l);
        if (declines_reads(l)) {
            l->current = parts_end(l);
            return LOAD_FINISH;
        }
    }
    if (l->lease->slider != NULL) {
        return LOAD_PLAN; /* a later request of a sliding lease has what the first one reserved */
    }
    return LOAD_RESERVE;
}

enum load_state oc_kv_load_survey(struct oc_kv_load *l) {
    OC_CHECK(l->open_locates == 0);
    if (l->kind == OC_KV_LOAD_SLIDE) { /* Its keys exist, and the run finds out where. */
        for (size_t i = 0; i < l->key_count; i++) {
            l->keys[i].found = OC_KV_UNLOCATED;
        }
        return LOAD_PLAN;
    }
    for (struct load_part *p = l->parts; p < parts_end(l); p++) {
        find_part(l, p);
    }
    for (size_t i = 0; i < l->tier_count; i++) {
        struct load_tier *t = &l->tiers[i];

        if (oc_kv_tier_is_local(t->tier) || is_given_up(t)) {
            continue;
        }
        size_t count = plan_round(l, i);
        if (count == 0) {
            continue;
        }
        if (!t->tier->ops->locate(t->tier, l->sought, count, &t->locate)) {
            return LOAD_SURVEY; /* it has answered at once */
        }
        if (l->lease != NULL && l->wait_began_ns == 0) {
            refresh(l);
        }
        l->open_locates = 1;
        return LOAD_LOCATING;
    }
    return end_survey(l);
}

/* ---- after a failed read ---- */

/* What we knew about the rest of the run may be as stale as the key that failed. One more round for
 * all of it is cheaper than a failed read for each key. */
enum load_state oc_kv_load_relocate(struct oc_kv_load *l) {
    OC_CHECK(l->open_locates == 0 && !l->current->given.chain);
    l->sought[0] = (struct oc_kv_sought){l->current->given.ns, l->run.left.keys};
    for (struct load_tier *t = l->tiers; t < l->tiers + l->tier_count; t++) {
        const struct oc_kv_tier_ops *ops = t->tier->ops;

        if (ops->forget != NULL && l->run.left.keys.count > 0 &&
            l->run.left.keys.count <= ops->most_keys) {
            ops->forget(t->tier, l->sought);
            if (ops->locate(t->tier, l->sought, 1, &t->locate)) {
                l->open_locates++;
            }
        }
    }
    return l->open_locates > 0 ? LOAD_RELOCATING : LOAD_REVIEW;
}

enum load_state oc_kv_load_review(struct oc_kv_load *l) {
    struct load_part *p = l->current;

    /* Any hint is worth a read now, since these keys would otherwise miss. */
    for (size_t i = 0; i < l->tier_count; i++) {
        p->located[i] = (uint32_t)p->given.keys.count;
    }
    while (l->run.left.keys.count > 0) {
        struct oc_span hash = oc_kv_keys_first(l->run.left.keys);
        size_t place = list_next(&l->run.left);

        p->keys[place].found = (uint8_t)find_key(l, p, place, hash);
        if (p->keys[place].found == OC_KV_NOWHERE) {
            p->keys[place].why = (uint8_t)explain_key(l, p, hash);
        }
    }
    return LOAD_PLAN;
}
