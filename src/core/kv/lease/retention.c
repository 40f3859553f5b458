/* A retention has a holding for each of its namespaces, and a holding points to a mark for each of
 * its keys. The marks are in the store's index `retained`, where a new block finds its own. */
#include "core/kv/lease/retention.h"

#include <inttypes.h>
#include <stdlib.h>

#include "base/minmax.h"
#include "base/plant.h"
#include "core/kv/lease/holding.h"

/* These limit the memory, which does not depend on the size of a block. */
#define HOLDINGS_MAX      65536u
#define ENTRIES_MAX       (1u << 20)
#define NAMESPACES_MAX    256u /* of one retention */
#define TURN_HOLDINGS_MAX 256u /* of one retention; further windows stay until its end */
#define STEP_KEYS         4096u
#define STEP_RETENTIONS   1024u

struct key {
    size_t len;
    uint8_t bytes[1 + OC_KV_RETENTION_NAME_MAX];
};

/* ---- marks ---- */

static struct mark *find_mark(const struct oc_kv_retentions *all, uint64_t code) {
    if (all->index.count == 0) {
        return NULL;
    }
    struct oc_kv_node *n = oc_kv_index_find(&all->index, code);
    return n != NULL ? OC_CONTAINER(n, struct mark, node) : NULL;
}

static void set_retained(struct oc_kv_store *s, uint64_t code, bool retained) {
    struct oc_kv_block *b = oc_kv_store_find_code(s, code);

    if (b != NULL && b->state == OC_KV_SEALED) {
        oc_kv_block_set_retained(s, b, retained);
    }
}

static void on_sealed(void *retentions, const struct oc_kv_store_event *e) {
    const struct oc_kv_retentions *all = retentions;

    if (find_mark(all, e->block->node.code) != NULL) {
        oc_kv_block_set_retained(all->store, e->block, true);
    }
}

static void restore_parent(struct oc_kv_store *s, const struct mark *m) {
    struct oc_kv_node *n = m->node.parent != 0 ? oc_kv_reach_find(s, m->node.code) : NULL;

    if (n != NULL && n->place != OC_KV_HOLE && !oc_kv_node_has_parent(n)) {
        oc_kv_reach_follow(s, n, m->node.parent);
    }
}

/* A key is charged once: to the ordinary retentions if one has it, and otherwise to the handoffs.
 * NULL if nothing holds it. */
static uint64_t *account_of(struct oc_kv_retentions *all, const struct mark *m) {
    if (m->holdings[OC_KV_ORDINARY] > 0) {
        return &all->shares[m->share].retained_bytes;
    }
    if (m->holdings[OC_KV_HANDOFF] > 0) {
        return &all->shares[m->share].handoff_bytes;
    }
    return NULL;
}

static void set_holdings(struct oc_kv_retentions *all, struct mark *m,
                         enum oc_kv_retention_kind kind, uint32_t count) {
    uint64_t *account = account_of(all, m);

    if (account != NULL) {
        *account -= m->bytes;
    }
    m->holdings[kind] = count;
    if ((account = account_of(all, m)) != NULL) {
        *account += m->bytes;
    }
}

/* Lets go of the holding's last mark. */
static void let_go(struct oc_kv_retentions *all, struct retained_set *h) {
    struct mark *m = h->marks[--h->count];

    oc_kv_ration_give(&all->entries[h->kind], h->share, 1);
    set_holdings(all, m, h->kind, m->holdings[h->kind] - 1);
    bool was_last = account_of(all, m) == NULL;
    if (was_last || OC_PLANT(KV_RETAINED_ONCE)) {
        restore_parent(all->store, m);
        set_retained(all->store, m->node.code, false);
    }
    if (was_last) {
        oc_kv_index_remove(&all->index, &m->node);
        oc_list_remove(&m->node.link);
        free(m);
    }
}

/* False without memory. */
static bool hold(struct oc_kv_retentions *all, struct retained_set *h, uint64_t code) {
    struct mark *m = find_mark(all, code);

    if (all->index.table.nodes == NULL && !oc_kv_index_init(&all->index)) {
        return false;
    }
    if (h->count == h->capacity) {
        struct mark **marks = reallocarray(h->marks, 2 * h->count + 1, sizeof(void *));

        if (marks == NULL) {
            return false;
        }
        h->marks = marks;
        h->capacity = 2 * h->count + 1;
    }
    if (m == NULL) {
        if ((m = malloc(sizeof *m)) != NULL) {
            *m = (struct mark){{.code = code}, oc_kv_pool_bytes(h->ns), .share = h->share};
        }
        if (m == NULL || !oc_kv_index_add(&all->index, &m->node)) {
            free(m);
            return false;
        }
        oc_list_push_front(&all->marks, &m->node.link);
        set_retained(all->store, code, true);
    }
    set_holdings(all, m, h->kind, m->holdings[h->kind] + 1);
    oc_kv_ration_take(&all->entries[h->kind], h->share, 1);
    h->marks[h->count++] = m;
    if (!oc_kv_index_add(&h->index, &m->node)) {
        let_go(all, h);
        return false;
    }
    return true;
}

/* A block keeps its ancestors from eviction. Those that are not retained themselves would escape
 * the limit, so their link is cut until the mark ends. A query restores it, which is why this is
 * repeated. */
static void cut_unretained_parents(struct oc_kv_retentions *all) {
    struct oc_kv_store *s = all->store;

    for (size_t i = 0; i < STEP_KEYS && i < all->index.count; i++) {
        struct oc_list *link = oc_list_pop_front(&all->marks);
        struct mark *m = OC_CONTAINER(link, struct mark, node.link);
        struct oc_kv_block *b = oc_kv_store_find_code(s, m->node.code);

        oc_list_push_back(&all->marks, link);
        if (b != NULL && oc_kv_node_has_parent(&b->node) &&
            find_mark(all, b->node.parent) == NULL) {
            m->node.parent = b->node.parent;
            oc_kv_reach_follow(s, &b->node, b->node.code);
        }
    }
}

/* ---- ending ---- */

static void report_handoff_change(struct oc_kv_retentions *all) {
    if (all->on_handoff_change != NULL) {
        all->on_handoff_change(all);
    }
}

static void set_saver(struct oc_kv_retentions *all, struct oc_kv_retention *r, const void *saver) {
    if (r->saver != NULL && saver == NULL) {
        report_handoff_change(all);
    }
    r->saver = saver;
}

/* A namespace that is dropped, or moves to another tenant, no longer leads to its handoffs. */
static void on_namespace(void *retentions, const struct oc_kv_store_event *e) {
    (void)e; /* each reader checks its own */
    report_handoff_change(retentions);
}

static void holding_free(struct oc_kv_retentions *all, struct retained_set *h) {
    while (h->count > 0) {
        let_go(all, h);
    }
    oc_kv_ration_give(&all->holdings[h->kind], h->share, 1);
    oc_kv_namespace_unref(all->store, h->ns);
    oc_kv_index_done(&h->index);
    free(h->marks);
    oc_list_remove(&h->link);
    free(h);
}

/* True if some are left. */
static bool let_go_some(struct oc_kv_retentions *all, size_t count) {
    for (; count > 0 && !oc_list_empty(&all->ending); count--) {
        struct retained_set *h = holding_at(all->ending.next);

        if (h->count > 0) {
            let_go(all, h);
        } else {
            holding_free(all, h);
        }
    }
    return !oc_list_empty(&all->ending);
}

static void end_holding(struct oc_kv_retentions *all, struct oc_kv_retention *r,
                        struct retained_set *h) {
    r->blocks -= h->count;
    r->bytes -= h->count * oc_kv_pool_bytes(h->ns);
    oc_list_remove(&h->link);
    oc_list_push_back(&all->ending, &h->link);
}

/* Ends all of its holdings, or only the dropped and empty ones. True if that was its own end. */
static bool end(struct oc_kv_retentions *all, struct oc_kv_retention *r, bool whole) {
    oc_list_each_safe (it, tmp, &r->holdings) {
        struct retained_set *h = holding_at(it);

        if (whole || h->ns->dropped || (h->count == 0 && r->saver == NULL)) {
            end_holding(all, r, h);
        }
    }
    if (!oc_list_empty(&r->holdings)) {
        return false;
    }
    set_saver(all, r, NULL);
    OC_CHECK(oc_map_remove(&all->names[r->kind], oc_span(r->key, r->key_bytes)) == r);
    all->cursor = all->cursor == &r->link ? r->link.next : all->cursor;
    oc_list_remove(&r->link);
    oc_list_remove(&r->handoff_link);
    free(r);
    return true;
}

static void end_due(struct oc_kv_retentions *all, uint64_t now_ns) {
    if (all->cursor == &all->all &&
        (now_ns >= all->next_expiry_ns ||
         all->dropped_version != oc_kv_store_dropped_version(all->store))) {
        all->dropped_version = oc_kv_store_dropped_version(all->store);
        all->next_expiry_ns = UINT64_MAX;
        all->cursor = all->all.next;
    }
    for (size_t i = 0; i < STEP_RETENTIONS && all->cursor != &all->all; i++) {
        struct oc_kv_retention *r = OC_CONTAINER(all->cursor, struct oc_kv_retention, link);
        bool expired = r->expires_ns <= now_ns;
        uint64_t *events = all->events[r->kind];

        all->cursor = r->link.next;
        if (end(all, r, expired)) {
            events[expired ? OC_KV_RETENTION_EXPIRED : OC_KV_RETENTION_DROPPED]++;
        } else if (r->expires_ns < all->next_expiry_ns) {
            all->next_expiry_ns = r->expires_ns;
        }
    }
}

bool oc_kv_retentions_step(struct oc_kv_retentions *all, uint64_t now_ns) {
    if (oc_list_empty(&all->ending)) {
        end_due(all, now_ns);
    }
    if (let_go_some(all, STEP_KEYS) || all->cursor != &all->all) {
        return true;
    }
    cut_unretained_parents(all);
    return false;
}

/* The name's text must not be too long. */
static struct oc_kv_retention *find(const struct oc_kv_retentions *all,
                                    struct oc_kv_retention_name name, struct key *ret) {
    ret->bytes[0] = name.share;
    memcpy(ret->bytes + 1, name.text.p, name.text.len);
    ret->len = 1 + name.text.len;
    return oc_map_find(&all->names[name.kind], oc_span(ret->bytes, ret->len));
}

static bool is_valid(struct oc_kv_retention_name name) {
    return name.text.len > 0 && name.text.len <= OC_KV_RETENTION_NAME_MAX;
}

struct oc_kv_retention *oc_kv_retention_find(const struct oc_kv_retentions *all,
                                             struct oc_kv_retention_name name) {
    struct key key;

    return is_valid(name) ? find(all, name, &key) : NULL;
}

uint64_t oc_kv_retention_release(struct oc_kv_retentions *all, struct oc_kv_retention_name name) {
    struct oc_kv_retention *r = oc_kv_retention_find(all, name);

    if (r == NULL) {
        return 0;
    }
    uint64_t blocks = r->blocks;
    OC_CHECK(end(all, r, true));
    all->events[name.kind][OC_KV_RETENTION_RELEASED]++;
    (void)let_go_some(all, STEP_KEYS); /* the steps do the rest */
    return blocks;
}

/* ---- retaining ---- */

static struct oc_kv_retention *
retention_new(struct oc_kv_retentions *all, enum oc_kv_retention_kind kind, const struct key *key) {
    struct oc_kv_retention *r = calloc(1, sizeof *r + key->len);

    if (r == NULL) {
        return NULL;
    }
    r->key_bytes = key->len;
    if (oc_map_put(&all->names[kind], oc_span(memcpy(r->key, key->bytes, key->len), key->len), r,
                   NULL) != 0) {
        free(r);
        return NULL;
    }
    r->kind = kind;
    oc_list_init(&r->handoff_link);
    oc_list_init(&r->holdings);
    oc_list_push_back(&all->all, &r->link);
    return r;
}

/* Finds or adds it. NULL at a limit. */
static struct retained_set *holding_of(struct oc_kv_retentions *all, struct oc_kv_retention *r,
                                       const struct oc_kv_retention_part *p) {
    struct oc_kv_namespace *ns = p->ns;
    uint64_t turn = p->role == OC_KV_RETAIN_WINDOW ? r->turn : 0;
    uint8_t share = r->key[0];
    size_t count = 0;

    oc_list_each (it, &r->holdings) {
        if (holding_at(it)->turn != turn) {
            continue;
        }
        if (holding_at(it)->ns == ns) {
            return holding_at(it);
        }
        count++;
    }
    struct retained_set *h =
        count < NAMESPACES_MAX && oc_kv_ration_room(&all->holdings[r->kind], share) > 0
            ? calloc(1, sizeof *h)
            : NULL;
    if (h != NULL && !oc_kv_index_init(&h->index)) {
        free(OC_TAKE(h));
    }
    if (h != NULL) {
        h->kind = r->kind;
        h->ns = ns;
        h->turn = turn;
        h->share = share;
        oc_kv_namespace_add_ref(ns);
        oc_kv_ration_take(&all->holdings[r->kind], share, 1);
        oc_list_push_back(&r->holdings, &h->link);
    }
    return h;
}

static int too_many(struct oc_error *err) {
    return oc_error_set(err, OC_E_EXHAUSTED,
                        "there are too many retentions or retained keys (release some)");
}

/* Gives each part a holding, and checks the limits. A key that is repeated counts each time. */
static int admit(struct oc_kv_retentions *all, struct oc_kv_retention *r,
                 const struct oc_kv_retention_part *parts, size_t part_count,
                 struct oc_error *err) {
    uint8_t share = r->key[0];
    const struct oc_kv_retention_share *tenant = &all->shares[share];
    uint64_t entries = 0, bytes = 0;

    for (const struct oc_kv_retention_part *p = parts; p < parts + part_count; p++) {
        const struct retained_set *h = holding_of(all, r, p);
        uint64_t before = entries;

        for (struct oc_kv_keys keys = p->keys; h != NULL && keys.count > 0;) {
            uint64_t code = oc_kv_code(p->ns, oc_kv_keys_next(&keys));
            const struct mark *m = find_mark(all, code);

            if (oc_kv_index_find(&h->index, code) == NULL) {
                entries++;
            }
            if (m == NULL || m->holdings[OC_KV_ORDINARY] == 0) {
                bytes += oc_kv_pool_bytes(p->ns);
            }
        }
        if (h == NULL || h->count + entries - before > OC_KV_RETENTION_KEYS) {
            return too_many(err);
        }
    }
    if (bytes > tenant->retain_limit_bytes - tenant->retained_bytes) {
        return oc_error_set(err, OC_E_EXHAUSTED,
                            "cannot retain %" PRIu64 " more bytes: the tenant retains %" PRIu64
                            " of at most %" PRIu64 " (release some, or raise --retain-limit)",
                            bytes, tenant->retained_bytes, tenant->retain_limit_bytes);
    }
    return entries > oc_kv_ration_room(&all->entries[r->kind], share) ? too_many(err) : 0;
}

static int add_part(struct oc_kv_retentions *all, struct oc_kv_retention *r,
                    const struct oc_kv_retention_part *p, struct oc_error *err) {
    struct retained_set *h = holding_of(all, r, p);

    OC_CHECK(h != NULL);
    for (struct oc_kv_keys keys = p->keys; keys.count > 0;) {
        uint64_t code = oc_kv_code(p->ns, oc_kv_keys_next(&keys));

        if (oc_kv_index_find(&h->index, code) != NULL) {
            continue;
        }
        if (!hold(all, h, code)) {
            return too_many(err);
        }
        r->blocks++;
        r->bytes += oc_kv_pool_bytes(p->ns);
    }
    return 0;
}

static void undo_series(struct oc_kv_retentions *all, struct oc_kv_retention *r) {
    oc_list_each_safe (it, tmp, &r->holdings) {
        struct retained_set *h = holding_at(it);

        h->replaced = false;
        if (h->settled == 0) {
            end_holding(all, r, h);
            continue;
        }
        while (h->count > h->settled) {
            oc_kv_index_remove(&h->index, &h->marks[h->count - 1]->node);
            let_go(all, h);
            r->blocks--;
            r->bytes -= oc_kv_pool_bytes(h->ns);
        }
    }
}

/* ---- turns ---- */

static uint64_t turn_named_by(const struct oc_kv_retention *r,
                              const struct oc_kv_retention_part *p) {
    size_t count = 0;

    oc_list_each (it, &r->holdings) {
        if (holding_at(it)->turn != 0 && ++count == TURN_HOLDINGS_MAX) {
            return 0;
        }
    }
    return oc_kv_code(p->ns, oc_kv_keys_first(p->keys));
}

/* Marks the other turns that this part of the current turn's chain continues. */
static void replace_turns(struct oc_kv_retention *r, const struct oc_kv_retention_part *chain) {
    for (struct oc_kv_keys keys = chain->keys; keys.count > 0;) {
        uint64_t code = oc_kv_code(chain->ns, oc_kv_keys_next(&keys));

        oc_list_each (it, &r->holdings) {
            if (holding_at(it)->turn == code && code != r->turn && code != 0) {
                holding_at(it)->replaced = true;
            }
        }
    }
}

/* ---- calls ---- */

static int add_parts(struct oc_kv_retentions *all, struct oc_kv_retention *r,
                     struct oc_kv_retention_name name, const struct oc_kv_retention_part *parts,
                     size_t part_count, struct oc_error *err) {
    if (!name.continues || name.series != r->series) {
        r->series = name.series;
        r->turn = 0;
        oc_list_each (it, &r->holdings) {
            holding_at(it)->settled = holding_at(it)->count;
            holding_at(it)->replaced = false;
        }
    }
    if (part_count > 0 && parts->role == OC_KV_RETAIN_TURN) {
        if (parts->keys.count > 0) {
            r->turn = turn_named_by(r, parts);
        }
        parts++;
        part_count--;
    }
    int code = admit(all, r, parts, part_count, err);
    for (size_t i = 0; code == 0 && i < part_count; i++) {
        code = add_part(all, r, &parts[i], err);
    }
    if (code != 0) {
        undo_series(all, r);
        return code;
    }
    for (size_t i = 0; r->turn != 0 && i < part_count; i++) {
        if (parts[i].role == OC_KV_RETAIN_CHAIN) {
            replace_turns(r, &parts[i]);
        }
    }
    oc_list_each_safe (it, tmp, &r->holdings) {
        if (holding_at(it)->replaced && !name.is_unfinished) {
            end_holding(all, r, holding_at(it));
        }
    }
    return 0;
}

static int check_request(struct oc_kv_retention_name name, uint64_t ttl_ms, struct oc_error *err) {
    if (!is_valid(name) || ttl_ms == 0 || ttl_ms > OC_KV_RETENTION_TTL_MAX_MS) {
        return oc_error_set(err, OC_E_INVALID,
                            "a retention needs a name of 1 to %u bytes, and a time above 0 and of "
                            "at most 24 hours",
                            OC_KV_RETENTION_NAME_MAX);
    }
    return 0;
}

static void prolong(struct oc_kv_retentions *all, struct oc_kv_retention *r, uint64_t until_ns) {
    r->expires_ns = oc_max(r->expires_ns, until_ns);
    all->next_expiry_ns = oc_min(all->next_expiry_ns, r->expires_ns);
}

/* Until a peer has pinned them, its blocks are the last ordinary ones to be evicted. */
static void record_overflow(struct oc_kv_retentions *all, const struct oc_kv_retention *r) {
    struct oc_kv_displaced *d = oc_kv_overflow_add(
        &all->overflow, r->key[0], oc_span(r->key + 1, r->key_bytes - 1), r->expires_ns, r->blocks);
    size_t count = 0;

    if (d != NULL) {
        d->is_saved = r->saver == NULL;
    }
    oc_list_each (it, &r->holdings) {
        for (size_t i = 0; i < holding_at(it)->count; i++) {
            uint64_t code = holding_at(it)->marks[i]->node.code;
            struct oc_kv_block *b = oc_kv_store_find_code(all->store, code);

            if (b != NULL && b->retained) {
                oc_kv_block_set_reused(b, true);
            }
            if (d != NULL) {
                OC_CHECK(count < d->count);
                d->codes[count++] = code;
            }
        }
    }
}

/* Ends the share's oldest handoff and frees its room at once. False if there is none. */
static bool displace_handoff(struct oc_kv_retentions *all, uint8_t share) {
    struct oc_list *handoffs = &all->shares[share].adopted;

    if (oc_list_empty(handoffs)) {
        handoffs = &all->shares[share].handoffs;
    }
    if (oc_list_empty(handoffs)) {
        return false;
    }
    struct oc_kv_retention *r = OC_CONTAINER(handoffs->next, struct oc_kv_retention, handoff_link);
    record_overflow(all, r);
    oc_list_each_safe (it, tmp, &r->holdings) {
        holding_free(all, holding_at(it));
    }
    oc_list_init(&r->holdings);
    all->events[OC_KV_HANDOFF][OC_KV_RETENTION_REFUSED]++;
    return end(all, r, true);
}

int oc_kv_retain(struct oc_kv_retentions *all, struct oc_kv_retention_name name, uint64_t ttl_ms,
                 const struct oc_kv_retention_part *parts, size_t part_count, uint64_t now_ns,
                 struct oc_error *err) {
    struct key key;

    if (check_request(name, ttl_ms, err) != 0) {
        return OC_E_INVALID;
    }
    struct oc_kv_retention *r = find(all, name, &key);
    if (r != NULL && r->expires_ns <= now_ns) {
        OC_CHECK(end(all, r, true));
        r = NULL;
        all->events[OC_KV_ORDINARY][OC_KV_RETENTION_EXPIRED]++;
    }
    if (all->dropped_version != oc_kv_store_dropped_version(all->store)) {
        end_due(all, now_ns);
        r = find(all, name, &key);
    }
    if (r == NULL && name.continues) {
        return 0;
    }
    (void)let_go_some(all, STEP_KEYS); /* it only makes room */
    r = r != NULL ? r : retention_new(all, OC_KV_ORDINARY, &key);
    int code = r != NULL ? add_parts(all, r, name, parts, part_count, err) : too_many(err);
    if (code != 0) {
        all->events[OC_KV_ORDINARY][OC_KV_RETENTION_REFUSED]++;
    } else if (!name.continues) {
        all->events[OC_KV_ORDINARY][OC_KV_RETENTION_GRANTED]++;
    }
    if (r != NULL && !end(all, r, false)) {
        prolong(all, r, now_ns + ttl_ms * OC_NS_PER_MS);
    }
    (void)let_go_some(all, STEP_KEYS); /* replaced turns, or the empty holdings of a refusal */
    while (oc_kv_pins_lack_room(all, name.share, 0) && displace_handoff(all, name.share)) {
    }
    return code;
}

/* ---- handoffs ---- */

/* False if the key does not fit even without the other handoffs. */
static bool make_room(struct oc_kv_retentions *all, const struct retained_set *h, uint64_t code) {
    while (oc_kv_ration_room(&all->entries[OC_KV_HANDOFF], h->share) == 0 ||
           (find_mark(all, code) == NULL &&
            oc_kv_pins_lack_room(all, h->share, oc_kv_pool_bytes(h->ns)))) {
        if (!displace_handoff(all, h->share)) {
            return false;
        }
    }
    return true;
}

/* False if some keys were left out. */
static bool add_handoff_part(struct oc_kv_retentions *all, struct oc_kv_retention *r,
                             const struct oc_kv_retention_part *p) {
    struct retained_set *h = holding_of(all, r, p);

    for (struct oc_kv_keys keys = p->keys; h != NULL && keys.count > 0;) {
        uint64_t code = oc_kv_code(p->ns, oc_kv_keys_next(&keys));

        if (oc_kv_index_find(&h->index, code) != NULL) {
            continue;
        }
        if (h->count == OC_KV_RETENTION_KEYS || !make_room(all, h, code) || !hold(all, h, code)) {
            return false;
        }
        r->blocks++;
        r->bytes += oc_kv_pool_bytes(p->ns);
    }
    return h != NULL;
}

int oc_kv_handoff_begin(struct oc_kv_retentions *all, struct oc_kv_retention_name name,
                        uint64_t ttl_ms, const struct oc_kv_retention_part *parts,
                        size_t part_count, const void *saver, uint64_t now_ns,
                        struct oc_error *err) {
    uint64_t *events = all->events[OC_KV_HANDOFF];
    struct key key;

    OC_CHECK(name.kind == OC_KV_HANDOFF);
    if (check_request(name, ttl_ms, err) != 0) {
        return OC_E_INVALID;
    }
    (void)let_go_some(all, STEP_KEYS); /* it only makes room */
    while (oc_kv_ration_room(&all->holdings[OC_KV_HANDOFF], name.share) < part_count &&
           displace_handoff(all, name.share)) {
    }
    struct oc_kv_retention *r = find(all, name, &key);
    if (r == NULL && part_count == 0) {
        if (saver == NULL) {
            oc_kv_overflow_note_saved(&all->overflow, name.share, name.text);
        }
        return 0; /* it has been read or displaced already */
    }
    if (r == NULL) {
        if ((r = retention_new(all, OC_KV_HANDOFF, &key)) == NULL) {
            return too_many(err);
        }
        events[OC_KV_RETENTION_GRANTED]++;
    }
    oc_list_remove(&r->handoff_link); /* so that it cannot displace itself */
    for (size_t i = 0; i < part_count; i++) {
        if (!add_handoff_part(all, r, &parts[i])) {
            events[OC_KV_RETENTION_REFUSED]++;
            break;
        }
    }
    oc_list_push_back(&all->shares[name.share].handoffs, &r->handoff_link);
    set_saver(all, r, saver);
    if (!end(all, r, false)) {
        prolong(all, r, now_ns + ttl_ms * OC_NS_PER_MS);
    }
    return 0;
}

bool oc_kv_handoff_adopt(struct oc_kv_retentions *all, struct oc_span text, uint64_t ttl_ms,
                         const struct oc_kv_retention_part *part, uint64_t now_ns) {
    const struct oc_kv_retention_name name = {
        .share = part->ns->share, .text = text, .kind = OC_KV_HANDOFF};
    struct key key;

    if (all->on_handoff_change == NULL || check_request(name, ttl_ms, NULL) != 0 ||
        oc_kv_handoff_fitting(all, part) < part->keys.count) {
        return false;
    }
    struct oc_kv_retention *r = find(all, name, &key);
    if (r == NULL) {
        if ((r = retention_new(all, OC_KV_HANDOFF, &key)) == NULL) {
            return false;
        }
        all->events[OC_KV_HANDOFF][OC_KV_RETENTION_GRANTED]++;
        oc_list_push_back(&all->shares[name.share].adopted, &r->handoff_link);
    }
    bool is_whole = add_handoff_part(all, r, part); /* It fits, so it cannot displace itself. */
    if (!end(all, r, false)) {
        prolong(all, r, now_ns + ttl_ms * OC_NS_PER_MS);
    }
    report_handoff_change(all);
    return is_whole;
}

const struct oc_kv_retention *oc_kv_handoff_find(const struct oc_kv_retentions *all,
                                                 const struct oc_kv_namespace *ns,
                                                 struct oc_span text) {
    const struct oc_kv_retention_name name = {
        .share = ns->share, .text = text, .kind = OC_KV_HANDOFF};

    return ns->dropped ? NULL : oc_kv_retention_find(all, name);
}

void oc_kv_retentions_forget_saver(struct oc_kv_retentions *all, uint8_t share, const void *saver) {
    oc_list_each (it, &all->shares[share].handoffs) {
        struct oc_kv_retention *r = OC_CONTAINER(it, struct oc_kv_retention, handoff_link);

        if (r->saver == saver) {
            set_saver(all, r, NULL);
        }
    }
}

/* ---- all of them ---- */

void oc_kv_retentions_init(struct oc_kv_retentions *all, struct oc_kv_store *store,
                           uint64_t limit_bytes) {
    *all = (struct oc_kv_retentions){.store = store, .cursor = &all->all};
    oc_list_init(&all->all);
    oc_list_init(&all->ending);
    oc_list_init(&all->marks);
    oc_kv_overflow_init(&all->overflow, oc_kv_store_share_count(store));
    oc_kv_store_listen(store, OC_KV_ON_SEALED, &all->sealed, on_sealed, all);
    oc_kv_store_listen(store, OC_KV_ON_NAMESPACE, &all->namespaces, on_namespace, all);
    for (size_t kind = 0; kind < OC_KV_RETENTION_KINDS; kind++) {
        oc_map_init(&all->names[kind], HOLDINGS_MAX, oc_kv_store_seed(store));
        oc_kv_ration_init(&all->holdings[kind], HOLDINGS_MAX, oc_kv_store_share_count(store));
        oc_kv_ration_init(&all->entries[kind], ENTRIES_MAX, oc_kv_store_share_count(store));
    }
    for (size_t i = 0; i < oc_kv_store_share_count(store); i++) {
        oc_list_init(&all->shares[i].handoffs);
        oc_list_init(&all->shares[i].adopted);
        all->shares[i].retain_limit_bytes =
            (uint64_t)((double)oc_kv_store_share(store, i)->quota_bytes /
                       (double)oc_kv_store_capacity(store) * (double)limit_bytes);
    }
}

void oc_kv_retentions_release_all(struct oc_kv_retentions *all, bool keeps_ordinary) {
    oc_list_each_safe (it, tmp, &all->all) {
        struct oc_kv_retention *r = OC_CONTAINER(it, struct oc_kv_retention, link);

        if (r->saver != NULL || (keeps_ordinary && r->kind == OC_KV_ORDINARY)) {
            continue;
        }
        if (r->kind == OC_KV_HANDOFF) {
            record_overflow(all, r);
        }
        OC_CHECK(end(all, r, true));
    }
    OC_CHECK(!let_go_some(all, SIZE_MAX));
}

void oc_kv_retentions_set_pinned(struct oc_kv_retentions *all, bool pinned) {
    oc_list_each (it, &all->marks) {
        const struct mark *m = OC_CONTAINER(it, struct mark, node.link);

        if (pinned || m->holdings[OC_KV_HANDOFF] == 0) {
            set_retained(all->store, m->node.code, pinned);
        }
    }
}

void oc_kv_retentions_clear(struct oc_kv_retentions *all) {
    oc_list_each_safe (it, tmp, &all->all) {
        OC_CHECK(end(all, OC_CONTAINER(it, struct oc_kv_retention, link), true));
    }
    OC_CHECK(!let_go_some(all, SIZE_MAX));
    oc_kv_overflow_clear(&all->overflow);
    oc_map_done(&all->names[OC_KV_ORDINARY]);
    oc_map_done(&all->names[OC_KV_HANDOFF]);
    oc_kv_index_done(&all->index);
    all->index = (struct oc_kv_index){0};
}
