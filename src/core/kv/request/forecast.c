/* Enters the reads of loads in the table of rates.h, and predicts how long the keys that a survey
 * has found would take. The engine decides whether that beats a prefill. */
#include "base/clock.h"
#include "core/kv/request/private.h"

/* ---- measuring ---- */

/* The first holder of a key stands for all of them, in measurements as in forecasts. */
static struct oc_kv_source_name source_of(struct oc_kv_load *l, enum oc_kv_where tier,
                                          const struct oc_kv_namespace *ns, struct oc_span hash) {
    struct oc_kv_source_name name = {.tier = tier};

    for (size_t i = 0; i < l->tier_count; i++) {
        struct oc_kv_tier *t = l->tiers[i].tier;

        if (t->ops->source == tier && t->ops->shares_holder != NULL) {
            (void)t->ops->shares_holder(t, ns, hash, &name.holder); /* true for a zero holder */
        }
    }
    return name;
}

/* A background load gives way to the others, so they do not wait for its bytes. */
static uint64_t bytes_to_read(const struct oc_kv_load *l, enum oc_kv_where tier) {
    uint64_t blocks = 0;

    for (size_t i = 0; !l->background && i < l->run.left.keys.count; i++) {
        enum oc_kv_where found = l->current->keys[l->run.left.places[i]].found;

        if (found == tier || found == OC_KV_UNLOCATED) {
            blocks++;
        }
    }
    return blocks * l->current->given.ns->block_bytes;
}

void oc_kv_load_measure(struct oc_kv_load *l, uint64_t received_bytes) {
    const struct load_read ended = l->read;

    if (ended.rate == NULL && l->state != LOAD_READING) {
        return;
    }
    uint64_t now_ns = oc_kv_requests_now(l->requests);
    l->read = (struct load_read){0};
    if (l->state == LOAD_READING) {
        const struct oc_kv_source_name name =
            source_of(l, l->run.reading, l->current->given.ns, oc_kv_keys_first(l->run.left.keys));

        l->read.queued_bytes = bytes_to_read(l, name.tier);
        l->read.rate = oc_kv_rate_enter(&l->requests->rates, &name, l->read.queued_bytes, now_ns);
    }
    if (ended.rate == NULL) {
        return;
    }
    if (ended.has_failed || l->ending == LOAD_CANCELLED) {
        oc_kv_rate_discard_sample(ended.rate, now_ns);
    } else {
        oc_kv_rate_deliver(ended.rate, received_bytes, now_ns);
    }
    oc_kv_rate_leave(ended.rate, ended.queued_bytes, now_ns);
}

/* ---- forecasts ---- */

/* The keys that one forecast covers. */
struct stretch {
    struct oc_kv_source_name name;
    uint64_t bytes;
};

static bool is_same_source(const struct oc_kv_source_name *a, const struct oc_kv_source_name *b) {
    return a->tier == b->tier && oc_kv_uuid_equal(&a->holder, &b->holder);
}

static uint64_t rate_of(struct oc_kv_load *l, const struct oc_kv_source_name *name,
                        const struct oc_kv_namespace *ns, struct oc_span hash) {
    for (size_t i = 0; i < l->tier_count; i++) {
        struct oc_kv_tier *t = l->tiers[i].tier;

        if (t->ops->source == name->tier && t->ops->bytes_per_s != NULL) {
            return t->ops->bytes_per_s(t, ns, hash);
        }
    }
    return oc_kv_rates_bytes_per_s(&l->requests->rates, name);
}

/* When the list is full, its last forecast covers the rest. */
static void add_key(struct oc_kv_load *l, struct stretch *stretches, size_t place,
                    const struct oc_kv_namespace *ns, struct oc_span hash) {
    const struct oc_kv_source_name name = source_of(l, l->keys[place].found, ns, hash);
    size_t count = l->forecast_count;

    if (count == 0 ||
        (count < OC_KV_FORECASTS_MAX && !is_same_source(&stretches[count - 1].name, &name))) {
        stretches[count] = (struct stretch){.name = name};
        l->forecasts[count] =
            oc_kv_rates_forecast(&l->requests->rates, &name, rate_of(l, &name, ns, hash),
                                 oc_kv_requests_now(l->requests));
        l->forecast_count = ++count;
    }
    stretches[count - 1].bytes += ns->block_bytes;
    l->forecasts[count - 1].end = (uint32_t)place + 1;
}

static void forecast_keys(struct oc_kv_load *l, struct stretch *stretches) {
    size_t place = 0;

    OC_CHECK(l->forecast_count == 0);
    for (const struct load_part *p = l->parts; p < parts_end(l); p++) {
        for (struct oc_kv_keys keys = p->given.keys; keys.count > 0; place++) {
            struct oc_span hash = oc_kv_keys_next(&keys);

            if (l->keys[place].found > OC_KV_FROM_DRAM) {
                add_key(l, stretches, place, p->given.ns, hash);
            }
        }
    }
}

static bool is_too_slow(const struct oc_kv_forecast *f, uint64_t bytes, uint64_t min_bytes_per_s) {
    if (f->bytes_per_s == 0 || min_bytes_per_s == 0) {
        return false;
    }
    double wait_s = (double)f->wait_ns / (double)OC_NS_PER_S;
    return wait_s + (double)bytes / (double)f->bytes_per_s >
           (double)bytes / (double)min_bytes_per_s;
}

bool oc_kv_load_forecast(struct oc_kv_load *l) {
    struct stretch stretches[OC_KV_FORECASTS_MAX] = {0};

    forecast_keys(l, stretches);
    for (size_t i = 0; i < l->forecast_count; i++) {
        if (is_too_slow(&l->forecasts[i], stretches[i].bytes, l->waiter->min_bytes_per_s)) {
            return true;
        }
    }
    return false;
}

/* ---- declining during the reads ---- */

/* Makes the keys those of a survey again. At least one stays outside the pool, because a lease
 * without a forecast has not declined. */
static void take_back_hits(struct oc_kv_load *l) {
    struct load_key *last_unread = NULL;
    uint8_t last_source = OC_KV_NOWHERE;

    for (struct load_part *p = l->parts; p < parts_end(l); p++) {
        struct oc_kv_keys keys = p->given.keys;

        for (size_t i = 0; keys.count > 0; i++) {
            const struct oc_kv_block *b =
                oc_kv_store_find(l->requests->store, p->given.ns, oc_kv_keys_next(&keys));
            struct load_key *key = &p->keys[i];

            if (p->hits[i] == OC_KV_NOWHERE && key->found == OC_KV_NOWHERE) {
                continue;
            }
            if (key->found > OC_KV_FROM_DRAM) {
                last_unread = key;
                last_source = key->found;
            }
            if (p->hits[i] != OC_KV_NOWHERE || (b != NULL && b->state == OC_KV_SEALED)) {
                key->found = OC_KV_FROM_DRAM;
            }
            key->why = OC_KV_NOT_CACHED;
            p->hits[i] = OC_KV_NOWHERE;
        }
    }
    OC_CHECK(last_unread != NULL);
    last_unread->found = last_source;
}

void oc_kv_load_decline(struct oc_kv_load *l, uint64_t bytes_per_s) {
    struct stretch stretches[OC_KV_FORECASTS_MAX] = {0};
    struct oc_kv_rate *rate = l->read.rate;

    OC_CHECK(l->state == LOAD_READING && rate != NULL && l->lease->slider == NULL);
    l->state = LOAD_FINISH;
    l->current = parts_end(l);
    oc_kv_rate_discard_sample(rate, oc_kv_requests_now(l->requests)); /* or it would count twice */
    oc_kv_load_measure(l, 0);
    oc_kv_rate_note_slow(rate, bytes_per_s);
    take_back_hits(l);
    forecast_keys(l, stretches);
    for (size_t i = 0; i < l->forecast_count; i++) {
        if (is_same_source(&stretches[i].name, &rate->name)) {
            uint32_t end = l->forecasts[i].end;

            l->forecasts[i] = oc_kv_rates_forecast(&l->requests->rates, &rate->name, bytes_per_s,
                                                   oc_kv_requests_now(l->requests));
            l->forecasts[i].end = end;
        }
    }
    oc_kv_lease_release(l->lease, l->requests->store);
}
