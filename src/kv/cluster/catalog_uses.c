/* Tells hosts that are nearly full which blocks the local engines use.
 *
 * A request may name only the end of a prefix, because the engine has the rest. A climb then
 * reports the blocks before it. That is too much work for every step of a conversation, so the
 * last block of a request is marked with the time of its prefix's last climb. */
#include "kv/cluster/catalog_int.h"

/* The keys of one request, and the blocks of climbs in one loop iteration. They limit the pause. */
#define USE_KEYS    16384u
#define CLIMB_STEPS 1024u
/* Two million tokens in blocks of 16. This also ends a climb in a cycle of links. */
#define CLIMB_BLOCKS (1u << 17)
#define USE_CHANGES  8192u
/* A prefix is climbed again when the store has had this part of as many changes as the hosts keep
 * records of it, but at least so many. */
#define CLIMB_PART        4u
#define CLIMB_CHANGES_MIN 256u
/* So many marks can share a place in the table before one is lost, which repeats a climb. */
#define TIP_WAYS 4u

static bool wants_uses(const struct oc_kv_layout *l) {
    for (size_t i = 0; i < l->hosts.count; i++) {
        if (oc_kv_publisher_wants_uses(&l->links[i].publisher)) {
            return true;
        }
    }
    return false;
}

/* A hot prefix is published once a second, or more often if the store changes fast. */
static bool is_recent_use(struct oc_kv_catalog *c, uint64_t id) {
    uint64_t period =
        oc_kv_catalog_now(c) / OC_NS_PER_S + oc_kv_store_sequence(c->cfg.store) / USE_CHANGES;
    uint32_t *slot = &c->uses.recent[id % OC_ARRAY_LEN(c->uses.recent)];
    uint32_t tag = (uint32_t)((id >> 16) + period), before = *slot;

    *slot = tag;
    return tag == before;
}

/* Publishes the use if the store has the block. Returns the code of its parent, or 0. */
static uint64_t use_block(struct oc_kv_catalog *c, uint64_t code) {
    struct oc_kv_layout *l = c->layouts[OC_KV_CURRENT];
    struct oc_kv_record record;
    uint64_t parent = oc_kv_store_record(c->cfg.store, code, &record);
    uint64_t id = record.present ? oc_kv_id(oc_kv_id_seed(record.ns), record.hash) : 0;

    if (record.present && !is_recent_use(c, id)) {
        for (size_t i = 0; i < l->hosts.count; i++) {
            if ((l->links[i].publisher.shards & oc_kv_shard_bit(id)) != 0) {
                oc_kv_publisher_use(&l->links[i].publisher, id, &record);
            }
        }
    }
    return parent;
}

/* In changes of the store. The host that keeps the fewest records of each shard decides. */
static uint64_t climb_period(const struct oc_kv_layout *l) {
    uint64_t kept = UINT64_MAX;

    for (size_t i = 0; i < l->hosts.count; i++) {
        const struct oc_kv_publisher *p = &l->links[i].publisher;

        if (oc_kv_publisher_wants_uses(p) && p->shards != 0) {
            uint64_t n = p->blocks > p->ack.missing ? p->blocks - p->ack.missing : 0;

            n = n * OC_KV_SHARDS / (unsigned)__builtin_popcount(p->shards);
            kept = n < kept ? n : kept;
        }
    }
    return kept / CLIMB_PART > CLIMB_CHANGES_MIN ? kept / CLIMB_PART : CLIMB_CHANGES_MIN;
}

/* The block's mark, or else the oldest one that it may replace. */
static struct oc_kv_tip *tip_for(struct oc_kv_uses *u, uint64_t code) {
    struct oc_kv_tip *set = &u->tips[code % (OC_ARRAY_LEN(u->tips) / TIP_WAYS) * TIP_WAYS],
                     *oldest = set;

    for (struct oc_kv_tip *tip = set; tip < set + TIP_WAYS; tip++) {
        if (tip->code == code) {
            return tip;
        }
        if (tip->sequence < oldest->sequence) {
            oldest = tip;
        }
    }
    return oldest;
}

/* Queues a climb from `code` if one is due. Returns the store's sequence at the last one, or 0. */
static uint64_t use_prefix(struct oc_kv_catalog *c, uint64_t code, uint64_t period) {
    struct oc_kv_uses *u = &c->uses;
    struct oc_kv_tip *tip = tip_for(u, code);
    uint64_t now = oc_kv_store_sequence(c->cfg.store), last = tip->code == code ? tip->sequence : 0;
    struct oc_kv_record record;

    if ((last != 0 && now - last < period) || u->climb_count == OC_ARRAY_LEN(u->climbs)) {
        return last;
    }
    if (oc_kv_store_record(c->cfg.store, code, &record) == 0 && !record.present) {
        return last; /* it may be on its way, so the next request tries again */
    }
    u->climbs[(u->first_climb + u->climb_count++) % OC_ARRAY_LEN(u->climbs)] = code;
    *tip = (struct oc_kv_tip){code, now};
    return now;
}

void oc_kv_catalog_use(struct oc_kv_catalog *c, const struct oc_kv_namespace *ns,
                       struct oc_kv_keys keys, struct oc_kv_keys parents) {
    const struct oc_kv_layout *l = c->layouts[OC_KV_CURRENT];

    if (!wants_uses(l) || ns->dropped) {
        return;
    }
    uint64_t period = climb_period(l);
    struct oc_kv_tip last = {0};
    keys = oc_kv_keys_take(&keys, USE_KEYS);
    while (keys.count > 0) {
        uint64_t code = oc_kv_code(ns, oc_kv_keys_next(&keys)), parent = use_block(c, code);

        if (parents.count > 0) {
            const struct oc_span named = oc_kv_keys_next(&parents);

            parent = named.len > 0 ? oc_kv_code(ns, named) : 0;
        }
        if (last.code != 0 && parent == last.code) {
            last.code = code;
            continue;
        }
        if (last.code != 0) {
            *tip_for(&c->uses, last.code) = last;
        }
        /* A block without a parent gets no mark, since there may be many. */
        last = parent != 0 ? (struct oc_kv_tip){code, use_prefix(c, parent, period)}
                           : (struct oc_kv_tip){0};
    }
    if (last.code != 0) {
        *tip_for(&c->uses, last.code) = last;
    }
    for (size_t i = 0; i < l->hosts.count; i++) {
        oc_kv_catalog_wake(&c->publish_timer, c->uses.climb_count > 0
                                                  ? 0
                                                  : oc_kv_publisher_due_ns(&l->links[i].publisher));
    }
}

void oc_kv_catalog_climb(struct oc_kv_catalog *c) {
    struct oc_kv_uses *u = &c->uses;

    for (unsigned i = 0; u->climb_count > 0 && wants_uses(c->layouts[OC_KV_CURRENT]); i++) {
        uint64_t *code = &u->climbs[u->first_climb];

        if (i == CLIMB_STEPS) {
            oc_kv_catalog_wake(&c->publish_timer, 0);
            break;
        }
        *code = use_block(c, *code);
        if (*code == 0 || ++u->climbed == CLIMB_BLOCKS) {
            u->first_climb = (u->first_climb + 1) % OC_ARRAY_LEN(u->climbs);
            u->climb_count--;
            u->climbed = 0;
        }
    }
}
