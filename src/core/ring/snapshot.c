/* Building a snapshot and looking keys up in it. The token table is split into about as many
 * buckets by the tokens' upper bits as there are tokens, so that a lookup is two reads that are
 * near each other; a bucket that somebody filled on purpose is searched by halving. */
#include "core/ring/snapshot.h"

#include <stdlib.h>

#include "base/hash.h"
#include "base/plant.h"

#define BUCKET_FEW 8u /* slots; a bucket has about one unless it was filled on purpose */

enum { STATUS_ACTIVE = 0, STATUS_JOINING = 1, STATUS_LEAVING = 2 };

static void release(struct oc_ref *ref) {
    struct oc_ring_snapshot *s = OC_CONTAINER(ref, struct oc_ring_snapshot, ref);

    free(s->members);
    free(s->slots);
    free(s->first);
    free(s->text);
    oc_buf_done(&s->wire);
    free(s);
}

static bool is_fresh(const struct oc_ring *r, const struct oc_ring_node *n, struct oc_span self,
                     struct oc_now now) {
    return OC_PLANT(RING_STALE_ROUTED) || oc_ring_fresh(r, n, now) || oc_span_equal(n->id, self);
}

static enum oc_ring_state state_of(const struct oc_ring_node *n,
                                   const struct oc_ring_snapshot_config *cfg) {
    if (n->state == OC_RING_ACTIVE && cfg->inactive && oc_span_equal(n->id, cfg->self)) {
        return OC_RING_JOINING;
    }
    return n->state;
}

/* Equal version means equal nodes: only who is fresh may differ. */
static bool still_valid(const struct oc_ring *r, const struct oc_ring_snapshot_config *cfg,
                        const struct oc_ring_snapshot *prev, struct oc_now now) {
    uint32_t at = 0;

    if (prev == NULL || prev->version != r->version || prev->replication != cfg->replication ||
        prev->compat != cfg->epoch_compat || prev->inactive != cfg->inactive) {
        return false;
    }
    for (uint32_t i = 0; i < r->count; i++) {
        const struct oc_ring_node *n = r->nodes[i];

        if (n->state == OC_RING_LEFT) {
            continue;
        }
        if (at == prev->member_count || prev->members[at].fresh != is_fresh(r, n, cfg->self, now)) {
            return false;
        }
        at++;
    }
    return at == prev->member_count;
}

static struct oc_span keep_text(uint8_t **p, struct oc_span s) {
    struct oc_span kept = oc_span(*p, s.len);

    if (s.len > 0) {
        memcpy(*p, s.p, s.len);
    }
    (*p)[s.len] = 0;
    *p += s.len + 1;
    return kept;
}

static bool add_members(struct oc_ring_snapshot *s, const struct oc_ring *r,
                        const struct oc_ring_snapshot_config *cfg, struct oc_now now) {
    size_t text = 1;

    for (uint32_t i = 0; i < r->count; i++) {
        text += r->nodes[i]->id.len + r->nodes[i]->addr.len + 2;
    }
    s->members = calloc(r->count + 1u, sizeof *s->members);
    s->text = malloc(text);
    if (s->members == NULL || s->text == NULL) {
        return false;
    }
    uint8_t *p = s->text;

    for (uint32_t i = 0; i < r->count; i++) {
        const struct oc_ring_node *n = r->nodes[i];
        struct oc_ring_member *m = &s->members[s->member_count];

        if (n->state == OC_RING_LEFT) {
            continue;
        }
        *m = (struct oc_ring_member){
            .id = keep_text(&p, n->id),
            .addr = keep_text(&p, n->addr),
            .registered_s = n->registered_s,
            .state = state_of(n, cfg),
            .fresh = is_fresh(r, n, cfg->self, now),
            .token_count = n->token_count,
            .first_token = n->token_count > 0 ? n->tokens[0] : 0,
        };
        m->routed = m->state == OC_RING_ACTIVE && m->fresh && m->addr.len > 0;
        s->routed_count += m->routed ? 1 : 0;
        s->slot_count += m->routed ? n->token_count : 0;
        if (oc_span_equal(n->id, cfg->self)) {
            s->self = s->member_count;
        }
        s->member_count++;
    }
    return true;
}

static int compare_slots(const void *a, const void *b) {
    const struct oc_ring_slot *x = a, *y = b;
    uint64_t first = (uint64_t)x->token << 32 | x->member;
    uint64_t second = (uint64_t)y->token << 32 | y->member;

    return (first > second) - (first < second);
}

static void sort_bucket(struct oc_ring_slot *slots, uint32_t count) {
    if (count > BUCKET_FEW) {
        qsort(slots, count, sizeof *slots, compare_slots);
        return;
    }
    for (uint32_t i = 1; i < count; i++) {
        struct oc_ring_slot slot = slots[i];
        uint32_t at = i;

        for (; at > 0 && compare_slots(&slots[at - 1], &slot) > 0; at--) {
            slots[at] = slots[at - 1];
        }
        slots[at] = slot;
    }
}

/* Counted into their buckets, which are sorted one by one. */
static void sort_slots(struct oc_ring_snapshot *s, const struct oc_ring *r, uint32_t buckets) {
    for (int place = 0; place < 2; place++) {
        uint32_t member = 0, end = 0;

        for (uint32_t b = 0; place && b <= buckets; b++) {
            end += s->first[b];
            s->first[b] = end; /* its begin, once its tokens are placed */
        }
        for (uint32_t i = 0; i < r->count; i++) {
            const struct oc_ring_node *n = r->nodes[i];

            if (n->state == OC_RING_LEFT) {
                continue;
            }
            for (uint32_t j = 0; s->members[member].routed && j < n->token_count; j++) {
                uint32_t *at = &s->first[n->tokens[j] >> s->shift];

                if (place) {
                    s->slots[--*at] = (struct oc_ring_slot){n->tokens[j], member};
                } else {
                    ++*at;
                }
            }
            member++;
        }
    }
    for (uint32_t b = 0; b < buckets; b++) {
        sort_bucket(&s->slots[s->first[b]], s->first[b + 1] - s->first[b]);
    }
}

static bool add_slots(struct oc_ring_snapshot *s, const struct oc_ring *r) {
    uint32_t bits = s->slot_count == 0 ? 1 : 32u - (uint32_t)__builtin_clz(s->slot_count);

    bits = bits > 20 ? 20 : bits;
    s->shift = 32 - bits;
    s->slots = malloc((s->slot_count + (size_t)1) * sizeof *s->slots);
    s->first = calloc((1u << bits) + (size_t)1, sizeof *s->first);
    if (s->slots == NULL || s->first == NULL) {
        return false;
    }
    sort_slots(s, r, 1u << bits);
    return true;
}

/* ---- the replies ---- */

static int put_uint(struct oc_buf *b, uint32_t number, uint64_t v) {
    size_t n = v == 0 ? 0 : oc_pb_uint64_size(number, v);
    int r = oc_buf_reserve(b, n);

    if (r == OC_OK && n > 0) {
        struct oc_pb_writer w = oc_pb_writer(b->data + b->len, n);

        oc_pb_put_uint64(&w, number, v);
        b->len += n;
    }
    return r;
}

static int put_len(struct oc_buf *b, uint32_t number, size_t len) {
    size_t n = oc_pb_len_size(number, len);
    int r = oc_buf_reserve(b, n);

    if (r == OC_OK) {
        struct oc_pb_writer w = oc_pb_writer(b->data + b->len, n);

        oc_pb_put_len(&w, number, len);
        b->len += n;
    }
    return r;
}

static int put_bytes(struct oc_buf *b, uint32_t number, struct oc_span s) {
    int r = s.len == 0 ? OC_OK : put_len(b, number, s.len);

    return r == OC_OK && s.len > 0 ? oc_buf_append(b, s.p, s.len) : r;
}

/* Stale nodes are left out, as every node of this protocol does. */
static int put_node_infos(struct oc_buf *b, const struct oc_ring_snapshot *s) {
    int r = OC_OK;

    for (uint32_t i = 0; i < s->member_count && r == OC_OK; i++) {
        const struct oc_ring_member *m = &s->members[i];
        uint64_t status = m->state == OC_RING_ACTIVE    ? STATUS_ACTIVE
                          : m->state == OC_RING_LEAVING ? STATUS_LEAVING
                                                        : STATUS_JOINING;

        if (!m->fresh) {
            continue;
        }
        size_t len = oc_pb_bytes_opt_size(1, m->id) + oc_pb_bytes_opt_size(2, m->addr) +
                     oc_pb_int64_opt_size(3, (int64_t)status) +
                     oc_pb_int64_opt_size(4, m->registered_s) + oc_pb_bytes_opt_size(6, m->addr);

        r = put_len(b, 2, len);
        r = r == OC_OK ? put_bytes(b, 1, m->id) : r;
        r = r == OC_OK ? put_bytes(b, 2, m->addr) : r;
        r = r == OC_OK ? put_uint(b, 3, status) : r;
        r = r == OC_OK ? put_uint(b, 4, (uint64_t)m->registered_s) : r;
        r = r == OC_OK ? put_bytes(b, 6, m->addr) : r;
    }
    return r;
}

static int put_tokens(struct oc_buf *b, const struct oc_ring_node *n) {
    size_t packed = 0;

    for (uint32_t i = 0; i < n->token_count; i++) {
        packed += oc_pb_varint_size(n->tokens[i]);
    }
    size_t len =
        oc_pb_bytes_opt_size(1, n->id) + (packed == 0 ? 0 : oc_pb_len_size(2, packed) + packed);
    int r = put_len(b, 2, len);

    r = r == OC_OK ? put_bytes(b, 1, n->id) : r;
    if (packed == 0 || r != OC_OK) {
        return r;
    }
    r = put_len(b, 2, packed);
    r = r == OC_OK ? oc_buf_reserve(b, packed) : r;
    if (r == OC_OK) {
        struct oc_pb_writer w = oc_pb_writer(b->data + b->len, packed);

        for (uint32_t i = 0; i < n->token_count; i++) {
            oc_pb_put_varint(&w, n->tokens[i]);
        }
        b->len += packed;
    }
    return r;
}

static int put_ring_config(struct oc_buf *b, const struct oc_ring_snapshot *s,
                           const struct oc_ring *r) {
    struct oc_buf config;
    uint32_t member = 0;

    oc_buf_init(&config, b->max_bytes);
    int result = put_uint(&config, 1, s->replication);

    for (uint32_t i = 0; i < r->count && result == OC_OK; i++) {
        if (r->nodes[i]->state != OC_RING_LEFT && s->members[member++].routed) {
            result = put_tokens(&config, r->nodes[i]);
        }
    }
    if (result == OC_OK) {
        result = put_bytes(b, 3, oc_buf_span(&config));
    }
    oc_buf_done(&config);
    return result;
}

/* Both replies one behind the other in s->wire. `body`: the topology without its epoch, of which
 * the first nodes_len bytes are the nodes. */
static int assemble(struct oc_ring_snapshot *s, struct oc_span body, size_t nodes_len) {
    size_t topology_len = (s->epoch == 0 ? 0 : oc_pb_uint64_size(1, s->epoch)) + body.len;
    int r = put_len(&s->wire, 1, topology_len);
    size_t topology_at = s->wire.len;

    r = r == OC_OK ? put_uint(&s->wire, 1, s->epoch) : r;
    r = r == OC_OK ? oc_buf_append(&s->wire, body.p, body.len) : r;
    size_t state_at = s->wire.len;

    r = r == OC_OK ? put_uint(&s->wire, 1, s->epoch) : r;
    r = r == OC_OK ? oc_buf_append(&s->wire, body.p, nodes_len) : r;
    if (r == OC_OK) {
        s->topology_response = oc_span(s->wire.data, state_at);
        s->topology = oc_span(s->wire.data + topology_at, topology_len);
        s->state = oc_span(s->wire.data + state_at, s->wire.len - state_at);
    }
    return r;
}

static bool add_replies(struct oc_ring_snapshot *s, const struct oc_ring *r) {
    struct oc_buf body;
    int result;

    oc_buf_init(&body, SIZE_MAX / 4);
    oc_buf_init(&s->wire, SIZE_MAX / 4);
    result = put_node_infos(&body, s);
    size_t nodes_len = body.len;

    result = result == OC_OK ? put_ring_config(&body, s, r) : result;
    if (result == OC_OK) {
        s->epoch = oc_hash_key(oc_buf_span(&body));
        s->epoch += s->epoch == 0 ? 1 : 0;
        if (s->compat) {
            s->epoch = oc_ring_epoch_compat(r);
        }
        result = assemble(s, oc_buf_span(&body), nodes_len);
    }
    oc_buf_done(&body);
    return result == OC_OK;
}

struct oc_ring_snapshot *oc_ring_snapshot(const struct oc_ring *r,
                                          const struct oc_ring_snapshot_config *cfg,
                                          struct oc_ring_snapshot *prev, struct oc_now now) {
    OC_CHECK(cfg->replication >= 1 && cfg->replication <= OC_RING_OWNERS_MAX);
    if (still_valid(r, cfg, prev, now)) {
        oc_ref_get(&prev->ref);
        return prev;
    }
    struct oc_ring_snapshot *s = calloc(1, sizeof *s);

    if (s == NULL) {
        return NULL;
    }
    oc_ref_init(&s->ref, release);
    s->version = r->version;
    s->compat = cfg->epoch_compat;
    s->inactive = cfg->inactive;
    s->replication = cfg->replication;
    s->self = OC_RING_NOBODY;
    if (!add_members(s, r, cfg, now) || !add_slots(s, r) || !add_replies(s, r)) {
        oc_ref_put(&s->ref);
        return NULL;
    }
    return s;
}

uint32_t oc_ring_member_find(const struct oc_ring_snapshot *s, struct oc_span id) {
    uint32_t low = 0, high = s->member_count;

    while (low < high) {
        uint32_t mid = low + (high - low) / 2;
        int order = oc_span_compare(s->members[mid].id, id);

        if (order == 0) {
            return mid;
        }
        low = order < 0 ? mid + 1 : low;
        high = order < 0 ? high : mid;
    }
    return OC_RING_NOBODY;
}

uint32_t oc_ring_start(const struct oc_ring_snapshot *s, uint32_t hash) {
    uint32_t bucket = hash >> s->shift;
    uint32_t low = s->first[bucket];
    uint32_t high = s->first[bucket + 1];

    if (s->slot_count == 0) {
        return OC_RING_NOBODY;
    }
    while (high - low > BUCKET_FEW) {
        uint32_t mid = low + (high - low) / 2;

        if (s->slots[mid].token <= hash) {
            low = mid + 1;
        } else {
            high = mid;
        }
    }
    while (low < high && s->slots[low].token <= hash) {
        low++;
    }
    return low == s->slot_count ? 0 : low;
}

uint32_t oc_ring_owners(const struct oc_ring_snapshot *s, uint32_t hash, uint32_t want,
                        uint32_t ret[OC_RING_OWNERS_MAX]) {
    uint32_t at = oc_ring_start(s, hash);
    uint32_t found = 0;

    OC_CHECK(want <= OC_RING_OWNERS_MAX);
    want = want > s->routed_count ? s->routed_count : want;
    for (uint32_t steps = 0; found < want && steps < s->slot_count; steps++) {
        uint32_t member = s->slots[at].member;
        bool known = false;

        for (uint32_t i = 0; i < found; i++) {
            known = known || ret[i] == member;
        }
        if (!known) {
            ret[found++] = member;
        }
        at = at + 1 == s->slot_count ? 0 : at + 1;
    }
    return found;
}
