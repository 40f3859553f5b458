/* Entries and their merge. An incoming entry is judged where it lies in the message; only one that
 * wins is copied, so that the heartbeats of a settled ring, each heard many times, cost no memory
 * work: equal tokens and text stay as they are. */
#include "core/ring/ring_int.h"

#include <stdlib.h>

#include "base/hash.h"
#include "base/plant.h"

void oc_ring_limits_default(struct oc_ring_limits *ret) {
    *ret = (struct oc_ring_limits){
        .max_nodes = 1024,
        .max_tokens = 4096,
        .max_desc_bytes = 24u << 20,
        .max_ahead_s = 60,
        .heartbeat_timeout_s = 60,
        .tombstone_s = 600,
        .forget_s = 600,
    };
}

int oc_ring_init(struct oc_ring *r, const struct oc_ring_limits *l) {
    *r = (struct oc_ring){.limits = *l};
    oc_list_init(&r->changed);
    if (l->max_nodes < 1 || l->max_nodes > OC_RING_NODES_MAX || l->max_tokens < 1 ||
        l->max_tokens > 1u << 20 || l->max_ahead_s < 0 || l->heartbeat_timeout_s < 1 ||
        l->tombstone_s < 1 || l->forget_s < 0) {
        return OC_E_INVALID;
    }
    oc_buf_init(&r->plain, l->max_desc_bytes);
    r->scratch = malloc(l->max_tokens * sizeof *r->scratch);
    return r->scratch == NULL ? OC_E_EXHAUSTED : OC_OK;
}

static void node_free(struct oc_ring *r, struct oc_ring_node *n) {
    oc_list_remove(&n->changed);
    free(n->text);
    if (r->limits.pool != NULL) {
        oc_ring_pool_put(r->limits.pool, n->tokens);
    } else {
        free(n->tokens);
    }
    free(n);
}

void oc_ring_done(struct oc_ring *r) {
    for (uint32_t i = 0; i < r->count; i++) {
        node_free(r, r->nodes[i]);
    }
    free(r->nodes);
    free(r->scratch);
    oc_buf_done(&r->plain);
    *r = (struct oc_ring){0};
    oc_list_init(&r->changed);
}

/* Where id is, or where it would go. */
static uint32_t position(const struct oc_ring *r, struct oc_span id) {
    uint32_t low = 0;
    uint32_t high = r->count;

    while (low < high) {
        uint32_t mid = low + (high - low) / 2;

        if (oc_span_compare(r->nodes[mid]->id, id) < 0) {
            low = mid + 1;
        } else {
            high = mid;
        }
    }
    return low;
}

static struct oc_ring_node *find(const struct oc_ring *r, struct oc_span id) {
    uint32_t at = position(r, id);

    return at < r->count && oc_span_equal(r->nodes[at]->id, id) ? r->nodes[at] : NULL;
}

const struct oc_ring_node *oc_ring_find(const struct oc_ring *r, struct oc_span id) {
    return find(r, id);
}

static int compare_tokens(const void *a, const void *b) {
    uint32_t x = oc_load32(a);
    uint32_t y = oc_load32(b);

    return (x > y) - (x < y);
}

uint32_t oc_ring_tokens_normalise(uint32_t *tokens, uint32_t count) {
    uint32_t kept = 0;
    bool sorted = true;

    for (uint32_t i = 1; i < count && sorted; i++) {
        sorted = tokens[i - 1] < tokens[i];
    }
    if (sorted) {
        return count;
    }
    qsort(tokens, count, sizeof *tokens, compare_tokens);
    for (uint32_t i = 0; i < count; i++) {
        if (kept == 0 || tokens[kept - 1] != tokens[i]) {
            tokens[kept++] = tokens[i];
        }
    }
    return kept;
}

bool oc_ring_id_ok(struct oc_span id) {
    if (id.len == 0 || id.len > OC_RING_TEXT_MAX || !oc_utf8_valid(id)) {
        return false;
    }
    for (size_t i = 0; i < id.len; i++) {
        if (id.p[i] < 0x20 || id.p[i] == 0x7f) {
            return false;
        }
    }
    return true;
}

/* Give the node these texts; nothing is touched when they are the same, or without memory. */
static bool set_text(struct oc_ring_node *n, const struct oc_dskit_instance *in,
                     struct oc_span unknown, bool *changed) {
    struct oc_span parts[4] = {in->id, in->addr, in->zone, unknown};
    struct oc_span *own[4] = {&n->id, &n->addr, &n->zone, &n->unknown};
    size_t total = 1; /* so that even nothing has an address */
    bool same = n->text != NULL;

    for (size_t i = 0; i < 4; i++) {
        total += parts[i].len;
        same = same && oc_span_equal(parts[i], *own[i]);
    }
    if (same) {
        return true;
    }
    uint8_t *text = malloc(total);
    uint8_t *p = text;

    if (text == NULL) {
        return false;
    }
    for (size_t i = 0; i < 4; i++) {
        if (parts[i].len > 0) {
            memcpy(p, parts[i].p, parts[i].len);
        }
        *own[i] = oc_span(p, parts[i].len);
        p += parts[i].len;
    }
    free(n->text);
    n->text = text;
    *changed = true;
    return true;
}

static bool set_pooled(struct oc_ring_pool *p, struct oc_ring_node *n, const uint32_t *tokens,
                       uint32_t count) {
    uint32_t *list = count == 0 ? NULL : oc_ring_pool_get(p, tokens, count);

    if (list == NULL && count > 0) {
        return false;
    }
    oc_ring_pool_put(p, n->tokens);
    n->tokens = list;
    n->token_count = count;
    return true;
}

/* `tokens` are normalised. */
static bool set_tokens(struct oc_ring *r, struct oc_ring_node *n, const uint32_t *tokens,
                       uint32_t count, bool *changed) {
    if (count == n->token_count &&
        (count == 0 || memcmp(tokens, n->tokens, count * sizeof *tokens) == 0)) {
        return true;
    }
    if (r->limits.pool != NULL) {
        *changed = true;
        return set_pooled(r->limits.pool, n, tokens, count);
    }
    if (count > n->token_cap) {
        uint32_t *grown = realloc(n->tokens, count * sizeof *tokens);

        if (grown == NULL) {
            return false;
        }
        n->tokens = grown;
        n->token_cap = count;
    }
    if (count > 0) {
        memcpy(n->tokens, tokens, count * sizeof *tokens);
    }
    n->token_count = count;
    *changed = true;
    return true;
}

bool ring_drop_token(struct oc_ring *r, struct oc_ring_node *n, uint32_t without) {
    uint32_t kept = 0;
    bool changed = false;

    for (uint32_t i = 0; i < n->token_count; i++) {
        r->scratch[kept] = n->tokens[i];
        kept += i == without ? 0 : 1;
    }
    return set_tokens(r, n, r->scratch, kept, &changed);
}

static struct oc_ring_node *insert(struct oc_ring *r, struct oc_span id) {
    uint32_t at = position(r, id);

    if (r->count == r->limits.max_nodes) {
        return NULL;
    }
    if (r->count == r->cap) {
        uint32_t cap = r->cap == 0 ? 16 : r->cap * 2;
        struct oc_ring_node **grown = realloc(r->nodes, cap * sizeof(*grown));

        if (grown == NULL) {
            return NULL;
        }
        r->nodes = grown;
        r->cap = cap;
    }
    struct oc_ring_node *n = calloc(1, sizeof *n);

    if (n == NULL) {
        return NULL;
    }
    oc_list_init(&n->changed);
    memmove(r->nodes + at + 1, r->nodes + at, (r->count - at) * sizeof(*r->nodes));
    r->nodes[at] = n;
    r->count++;
    return n;
}

static void remove_at(struct oc_ring *r, uint32_t at) {
    r->unresolved -= r->nodes[at]->unresolved ? 1 : 0;
    node_free(r, r->nodes[at]);
    r->count--;
    memmove(r->nodes + at, r->nodes + at + 1, (r->count - at) * sizeof(*r->nodes));
}

static void mark_changed(struct oc_ring *r, struct oc_ring_node *n) {
    oc_list_remove(&n->changed);
    oc_list_push_back(&r->changed, &n->changed);
}

static uint64_t hash_number(uint64_t h, uint64_t v) {
    uint8_t b[8];

    oc_store64(b, v);
    return oc_hash_seeded(oc_span(b, sizeof b), h);
}

/* Everything about an entry but when it was told. Never 0. */
static uint64_t content_of(const struct oc_dskit_instance *in, struct oc_span unknown,
                           const uint32_t *tokens, uint32_t count) {
    uint64_t h = oc_hash_seeded(in->addr, hash_number(in->addr.len, (uint64_t)in->state));

    h = oc_hash_seeded(in->zone, hash_number(h, in->zone.len));
    h = oc_hash_seeded(unknown, hash_number(h, unknown.len));
    h = hash_number(h, (uint64_t)in->registered_s);
    h = oc_hash_seeded(oc_span((const uint8_t *)tokens, count * sizeof *tokens), h);
    return h + (h == 0 ? 1 : 0);
}

/* When a heartbeat was sent, by our monotonic clock. Its age dates it, since gossip may deliver it
 * late. The age is too high if the sender's clock is behind, so the previous heartbeat dates it
 * too, and one that follows the previous one in step with our clock is current. */
static int64_t sent_ns(const struct oc_ring_node *n, int64_t timestamp_s, struct oc_now now) {
    const int64_t second = (int64_t)OC_NS_PER_S;
    int64_t mono = (int64_t)now.mono_ns;
    int64_t by_age = mono - ((int64_t)now.wall_ns - timestamp_s * second);
    int64_t moved = (timestamp_s - n->timestamp_s) * second;
    int64_t passed = mono - (int64_t)n->heard_mono_ns;

    if (n->timestamp_s == 0 || n->state == OC_RING_LEFT || by_age > mono - second) {
        return by_age;
    }
    if (moved > mono - second - n->alive_ns ||
        (passed >= second / 2 && llabs(moved - passed) <= second)) {
        return mono - second;
    }
    return n->alive_ns + moved > by_age ? n->alive_ns + moved : by_age;
}

/* Before its state changes. */
static void heard(const struct oc_ring *r, struct oc_ring_node *n, int64_t timestamp_s,
                  struct oc_now now) {
    if (n->state == OC_RING_LEFT || n->timestamp_s == 0 || !oc_ring_fresh(r, n, now)) {
        n->back_s = oc_now_s(now);
    }
    n->alive_ns = sent_ns(n, timestamp_s, now);
    n->timestamp_s = timestamp_s;
    n->heard_mono_ns = now.mono_ns;
}

/* Store it. `tokens` are normalised and at most max_tokens. */
static bool take(struct oc_ring *r, struct oc_ring_node *n, const struct oc_dskit_instance *in,
                 struct oc_span unknown, const uint32_t *tokens, uint32_t count,
                 struct oc_now now) {
    bool fresh_node = n == NULL;
    bool content = fresh_node;
    bool tokens_differ = false;

    if (fresh_node) {
        n = insert(r, in->id);
        if (n == NULL) {
            r->stats.refused_full++;
            return false;
        }
        n->id = in->id; /* so that it can be found again until set_text copied it */
    }
    if (!set_tokens(r, n, tokens, count, &tokens_differ) || !set_text(n, in, unknown, &content)) {
        r->stats.refused_full++;
        if (fresh_node) {
            remove_at(r, position(r, in->id));
        }
        return false;
    }
    content =
        content || tokens_differ || n->state != in->state || n->registered_s != in->registered_s;
    /* Receivers ignore the heartbeat of a tombstone, so it is always announced in full. */
    if (content || tokens_differ || n->content == 0 || in->state == OC_RING_LEFT) {
        n->content = content_of(in, unknown, tokens, count);
        n->told = false;
    }
    heard(r, n, in->timestamp_s, now);
    n->state = in->state;
    n->registered_s = in->registered_s;
    if (tokens_differ && !n->unresolved) {
        n->unresolved = true;
        r->unresolved++;
    }
    r->version += content ? 1 : 0;
    r->stats.updates++;
    mark_changed(r, n);
    return true;
}

static bool acceptable(struct oc_ring *r, const struct oc_dskit_instance *in, struct oc_now now) {
    if (!oc_ring_id_ok(in->id) || in->addr.len > OC_RING_TEXT_MAX ||
        in->zone.len > OC_RING_TEXT_MAX || in->token_count > r->limits.max_tokens ||
        in->timestamp_s < 0) {
        r->stats.refused_form++;
        return false;
    }
    if (in->state != OC_RING_LEFT) {
        ring_clock_heard(r, in->id, in->timestamp_s, in->state == OC_RING_ACTIVE, now);
    }
    if (in->timestamp_s > oc_now_s(now) + r->limits.max_ahead_s) {
        r->stats.refused_future++;
        return false;
    }
    return true;
}

/* What we do not know must be younger than any tombstone that we purged: a node whose clock was set
 * back takes no news of who left, and tells for long that they are there. */
static bool worth_knowing(struct oc_ring *r, const struct oc_dskit_instance *in, int64_t now_s) {
    if (in->timestamp_s < now_s - r->limits.tombstone_s) {
        r->stats.ignored_old++;
        return false;
    }
    return true;
}

static bool wins(const struct oc_ring_node *ours, const struct oc_dskit_instance *in) {
    return in->timestamp_s > ours->timestamp_s ||
           (in->timestamp_s == ours->timestamp_s && ours->state != OC_RING_LEFT &&
            in->state == OC_RING_LEFT);
}

static bool offer(struct oc_ring *r, const struct oc_dskit_instance *in, struct oc_now now) {
    uint8_t unknown[OC_RING_UNKNOWN_MAX];
    struct oc_ring_node *ours;
    uint32_t count = 0;

    if (!acceptable(r, in, now)) {
        return false;
    }
    ours = find(r, in->id);
    if (ours != NULL ? !wins(ours, in)
                     : in->timestamp_s == 0 || !worth_knowing(r, in, oc_now_s(now))) {
        return false;
    }
    if (in->state != OC_RING_LEFT) {
        oc_dskit_tokens(in, r->scratch);
        count = oc_ring_tokens_normalise(r->scratch, in->token_count);
    }
    size_t unknown_len = oc_dskit_unknown(in, unknown, sizeof unknown);

    return take(r, ours, in, oc_span(unknown, unknown_len), r->scratch, count, now);
}

static void leave(struct oc_ring *r, struct oc_ring_node *n, int64_t timestamp_s,
                  struct oc_now now) {
    n->state = OC_RING_LEFT;
    n->content = 0;
    n->told = false;
    n->token_count = 0;
    n->timestamp_s = timestamp_s;
    n->heard_mono_ns = now.mono_ns;
    r->version++;
    mark_changed(r, n);
}

static bool named_in(struct oc_span desc, struct oc_span id) {
    struct oc_dskit_ring_reader reader = oc_dskit_ring_reader(desc);
    struct oc_dskit_instance in;

    while (oc_dskit_ring_next(&reader, &in) == 1) {
        if (oc_span_equal(in.id, id)) {
            return true;
        }
    }
    return false;
}

/* LEFT with an older timestamp than the last heartbeat would be ignored everywhere. */
static int leave_missing(struct oc_ring *r, struct oc_span desc, struct oc_now now) {
    int left = 0;

    for (uint32_t i = 0; i < r->count; i++) {
        struct oc_ring_node *n = r->nodes[i];
        int64_t now_s = oc_now_s(now);

        if (n->state != OC_RING_LEFT && !named_in(desc, n->id)) {
            leave(r, n, now_s > n->timestamp_s ? now_s : n->timestamp_s, now);
            left++;
        }
    }
    return left;
}

int oc_ring_merge(struct oc_ring *r, struct oc_span desc, bool local_cas, struct oc_now now) {
    struct oc_dskit_ring_reader reader = oc_dskit_ring_reader(desc);
    struct oc_dskit_instance in;
    int taken = 0;
    int n;

    r->stats.merges++;
    while ((n = oc_dskit_ring_next(&reader, &in)) == 1) { /* all of it or nothing */
    }
    if (n < 0) {
        r->stats.malformed++;
        return n;
    }
    reader = oc_dskit_ring_reader(desc);
    while (oc_dskit_ring_next(&reader, &in) == 1) {
        taken += offer(r, &in, now) ? 1 : 0;
    }
    if (local_cas) {
        taken += leave_missing(r, desc, now);
    }
    if (r->unresolved > 0) {
        (void)oc_ring_resolve(r);
    }
    return taken;
}

/* One at a time: a stream brings everything. */
static void note_behind(struct oc_ring *r, struct oc_span id, uint64_t content) {
    r->stats.behind++;
    if (r->want.id_len == 0) {
        memcpy(r->want.id, id.p, id.len);
        r->want.id_len = id.len;
        r->want.content = content;
        r->want.ask_at_ns = 0;
    }
}

bool oc_ring_beat(struct oc_ring *r, struct oc_span id, int64_t timestamp_s, uint64_t content,
                  struct oc_now now) {
    int64_t now_s = oc_now_s(now);
    struct oc_ring_node *n;

    if (!oc_ring_id_ok(id) || timestamp_s < 0) {
        r->stats.refused_form++;
        return false;
    }
    n = find(r, id);
    ring_clock_heard(r, id, timestamp_s, n != NULL && n->state == OC_RING_ACTIVE, now);
    if (timestamp_s > now_s + r->limits.max_ahead_s) {
        r->stats.refused_future++;
        return false;
    }
    if (n != NULL && timestamp_s <= n->timestamp_s) {
        if (OC_PLANT(RING_ECHO)) {
            mark_changed(r, n);
        }
        return false;
    }
    if (n == NULL || (n->content != content && !OC_PLANT(RING_BEAT_ANY)) ||
        n->state == OC_RING_LEFT) {
        if (timestamp_s >= now_s - r->limits.heartbeat_timeout_s) {
            note_behind(r, id, content);
        }
        return false;
    }
    heard(r, n, timestamp_s, now);
    r->stats.updates++;
    r->stats.beats++;
    mark_changed(r, n);
    return true;
}

int oc_ring_put(struct oc_ring *r, const struct oc_dskit_instance *in, const uint32_t *tokens,
                uint32_t token_count, struct oc_now now) {
    struct oc_ring_node *ours = find(r, in->id);

    if (!oc_ring_id_ok(in->id) || in->addr.len > OC_RING_TEXT_MAX ||
        in->zone.len > OC_RING_TEXT_MAX || token_count > r->limits.max_tokens) {
        return OC_E_INVALID;
    }
    if (token_count > 0) {
        memcpy(r->scratch, tokens, token_count * sizeof *tokens);
    }
    uint32_t count =
        in->state == OC_RING_LEFT ? 0 : oc_ring_tokens_normalise(r->scratch, token_count);

    if (!take(r, ours, in, OC_SPAN_EMPTY, r->scratch, count, now)) {
        return OC_E_EXHAUSTED;
    }
    if (r->unresolved > 0) {
        (void)oc_ring_resolve(r);
    }
    return OC_OK;
}

void oc_ring_tick(struct oc_ring *r, struct oc_span self, struct oc_now now) {
    int64_t now_s = oc_now_s(now);

    for (uint32_t i = 0; i < r->count;) {
        struct oc_ring_node *n = r->nodes[i];
        int64_t age_s = now_s - n->timestamp_s;
        /* By our own steady clock too: a wall clock that leaps must not empty the ring. */
        uint64_t silent_s = (now.mono_ns - n->heard_mono_ns) / OC_NS_PER_S;
        bool left = n->state == OC_RING_LEFT;

        bool over = age_s > r->limits.tombstone_s && silent_s > (uint64_t)r->limits.tombstone_s;

        if (left && (over || OC_PLANT(RING_NO_TOMBSTONE))) {
            r->stats.tombstones_purged++;
            remove_at(r, i);
            continue;
        }
        if (!left && r->limits.forget_s > 0 && !oc_span_equal(n->id, self) &&
            age_s > r->limits.forget_s && silent_s > (uint64_t)r->limits.forget_s) {
            r->stats.forgotten++;
            leave(r, n, n->timestamp_s, now);
        }
        i++;
    }
}

int oc_ring_forget(struct oc_ring *r, struct oc_span id, struct oc_now now) {
    struct oc_ring_node *n = find(r, id);

    if (n == NULL || n->state == OC_RING_LEFT) {
        return OC_E_NOT_FOUND;
    }
    int64_t now_s = oc_now_s(now);

    /* Others may have heard heartbeats that we have not: the word must be newer than those, too. */
    r->stats.forgotten++;
    leave(r, n, now_s > n->timestamp_s ? now_s : n->timestamp_s, now);
    return OC_OK;
}

void oc_ring_repeat(struct oc_ring *r, struct oc_span id) {
    struct oc_ring_node *n = find(r, id);

    if (n != NULL) {
        n->told = false; /* whole: others may hold something else */
        mark_changed(r, n);
    }
}

bool oc_ring_other_active(const struct oc_ring *r, struct oc_span self, struct oc_now now) {
    for (uint32_t i = 0; i < r->count; i++) {
        const struct oc_ring_node *n = r->nodes[i];

        if (n->state == OC_RING_ACTIVE && oc_ring_fresh(r, n, now) && !oc_span_equal(n->id, self)) {
            return true;
        }
    }
    return false;
}

bool oc_ring_claimed(const struct oc_ring *r, uint32_t token) {
    for (uint32_t i = 0; i < r->count; i++) {
        const struct oc_ring_node *n = r->nodes[i];

        if (n->token_count > 0 &&
            bsearch(&token, n->tokens, n->token_count, sizeof token, compare_tokens) != NULL) {
            return true;
        }
    }
    return false;
}

struct oc_ring_node *ring_next_change(struct oc_ring *r) {
    struct oc_list *l = oc_list_pop_front(&r->changed);

    return l == NULL ? NULL : OC_CONTAINER(l, struct oc_ring_node, changed);
}

const struct oc_ring_node *oc_ring_next_change(struct oc_ring *r) {
    return ring_next_change(r);
}

int oc_ring_encode_node(const struct oc_ring_node *n, struct oc_buf *out) {
    struct oc_dskit_instance in = {
        .id = n->id,
        .addr = n->addr,
        .zone = n->zone,
        .timestamp_s = n->timestamp_s,
        .registered_s = n->registered_s,
        .state = n->state,
    };

    return oc_dskit_ring_append(out, &in, n->tokens, n->token_count, n->unknown);
}

int oc_ring_encode(const struct oc_ring *r, struct oc_buf *out) {
    int result = OC_OK;

    for (uint32_t i = 0; i < r->count && result == OC_OK; i++) {
        result = oc_ring_encode_node(r->nodes[i], out);
    }
    return result;
}

static uint64_t fnv64(uint64_t h, const void *p, size_t len) {
    const uint8_t *b = p;

    for (size_t i = 0; i < len; i++) {
        h = (h ^ b[i]) * 0x100000001b3ull;
    }
    return h;
}

static uint64_t fnv64_number(uint64_t h, uint32_t v) {
    char digits[10];
    size_t at = sizeof digits;

    do {
        digits[--at] = (char)('0' + v % 10);
        v /= 10;
    } while (v > 0);
    return fnv64(h, digits + at, sizeof digits - at);
}

uint64_t oc_ring_epoch_compat(const struct oc_ring *r) {
    uint64_t h = 0xcbf29ce484222325ull;
    bool any = false;

    for (uint32_t i = 0; i < r->count; i++) {
        const struct oc_ring_node *n = r->nodes[i];

        if (n->state == OC_RING_LEFT) {
            continue;
        }
        any = true;
        h = fnv64(h, n->id.p, n->id.len);
        h = fnv64(h, ":", 1);
        h = fnv64_number(h, (uint32_t)n->state);
        h = fnv64(h, ":", 1);
        h = fnv64_number(h, n->token_count);
        h = fnv64(h, ";", 1);
    }
    return any ? h : 0;
}
