/* The life of our own entry. */
#include "core/ring/lifecycle.h"

#include <stdlib.h>

#include "base/plant.h"

#define HEARTBEAT_MIN_NS OC_NS_PER_S /* the merge clock counts seconds */

static struct oc_span copy(uint8_t **p, struct oc_span s) {
    struct oc_span kept = oc_span(*p, s.len);

    if (s.len > 0) {
        memcpy(*p, s.p, s.len);
    }
    *p += s.len;
    return kept;
}

bool oc_ring_addr_ok(struct oc_span addr) {
    static const char *const wildcards[] = {"", "0.0.0.0", "[::]", "::", "*"};
    size_t colon = addr.len;
    uint32_t port = 0;

    while (colon > 0 && addr.p[colon - 1] != ':') {
        colon--;
    }
    if (colon == 0 || addr.len > OC_RING_TEXT_MAX || addr.len - colon > 5 || colon == addr.len ||
        !oc_ring_id_ok(addr)) {
        return false;
    }
    for (size_t i = colon; i < addr.len; i++) {
        if (addr.p[i] < '0' || addr.p[i] > '9') {
            return false;
        }
        port = port * 10 + (uint32_t)(addr.p[i] - '0');
    }
    for (size_t i = 0; i < OC_ARRAY_LEN(wildcards); i++) {
        if (oc_span_equal(oc_span(addr.p, colon - 1), oc_span_str(wildcards[i]))) {
            return false;
        }
    }
    return port >= 1 && port <= UINT16_MAX;
}

int oc_lifecycle_init(struct oc_lifecycle *l, const struct oc_lifecycle_config *cfg) {
    *l = (struct oc_lifecycle){.cfg = *cfg, .phase = OC_LIFE_IDLE, .repaired_s = -1};
    if (!oc_ring_id_ok(cfg->id) || !oc_ring_addr_ok(cfg->addr) ||
        cfg->zone.len > OC_RING_TEXT_MAX || cfg->tokens < 1) {
        return OC_E_INVALID;
    }
    l->text = malloc(cfg->id.len + cfg->zone.len + OC_RING_TEXT_MAX); /* it may move */
    l->tokens = malloc(2 * (size_t)cfg->tokens * sizeof *l->tokens);
    if (l->text == NULL || l->tokens == NULL) {
        return OC_E_EXHAUSTED;
    }
    l->home = l->tokens + cfg->tokens;
    uint8_t *p = l->text;

    l->cfg.id = copy(&p, cfg->id);
    l->cfg.zone = copy(&p, cfg->zone);
    l->addr = p;
    l->cfg.addr = copy(&p, cfg->addr);
    if (l->cfg.heartbeat_ns < HEARTBEAT_MIN_NS) {
        l->cfg.heartbeat_ns = HEARTBEAT_MIN_NS;
    }
    return OC_OK;
}

void oc_lifecycle_done(struct oc_lifecycle *l) {
    free(l->text);
    free(l->tokens);
    *l = (struct oc_lifecycle){0};
}

static enum oc_ring_state ring_state(const struct oc_lifecycle *l) {
    switch (l->phase) {
    case OC_LIFE_ACTIVE:
        return OC_RING_ACTIVE;
    case OC_LIFE_LEAVING:
        return OC_RING_LEAVING;
    case OC_LIFE_LEFT:
        return OC_RING_LEFT;
    default:
        return OC_RING_JOINING;
    }
}

static bool registered(const struct oc_lifecycle *l) {
    return l->phase != OC_LIFE_IDLE && l->phase != OC_LIFE_LEFT;
}

/* The newest timestamp of ours that others can have: what is much further ahead of our clock than a
 * peer puts up with is from when that clock was wrong, and was refused. */
static int64_t known_s(const struct oc_lifecycle *l, const struct oc_ring *r, struct oc_now now) {
    const struct oc_ring_node *n = oc_ring_find(r, l->cfg.id);
    int64_t newest_s = n != NULL && n->timestamp_s > l->told_s ? n->timestamp_s : l->told_s;

    return newest_s > oc_now_s(now) + 2 * r->limits.max_ahead_s ? 0 : newest_s;
}

/* Put our entry with a timestamp above every one that others may know of it. */
static int put(struct oc_lifecycle *l, struct oc_ring *r, struct oc_now now) {
    int64_t floor_s = known_s(l, r, now);
    int64_t now_s = oc_now_s(now);
    struct oc_dskit_instance in = {
        .id = l->cfg.id,
        .addr = l->cfg.addr,
        .zone = l->cfg.zone,
        .state = ring_state(l),
        .registered_s = l->registered_s,
        .timestamp_s = now_s > floor_s ? now_s : floor_s + 1,
    };
    if (OC_PLANT(RING_SAME_SECOND) && floor_s > 0) {
        in.timestamp_s = now_s > floor_s ? now_s : floor_s;
    }
    int result = oc_ring_put(r, &in, l->tokens, l->token_count, now);

    if (result == OC_OK) {
        l->told_s = in.timestamp_s;
        l->next_beat_ns = now.mono_ns + l->cfg.heartbeat_ns;
    }
    return result;
}

/* Without memory for it the entry stays as it was; the next tick tries again. */
static uint32_t put_or_retry(struct oc_lifecycle *l, struct oc_ring *r, struct oc_now now) {
    if (put(l, r, now) == OC_OK) {
        return OC_LIFE_CHANGED;
    }
    l->next_beat_ns = now.mono_ns + HEARTBEAT_MIN_NS;
    return 0;
}

static void adopt(struct oc_lifecycle *l, const uint32_t *tokens, uint32_t count) {
    l->token_count = count < l->cfg.tokens ? count : l->cfg.tokens;
    if (count > 0) {
        memcpy(l->tokens, tokens, l->token_count * sizeof *tokens);
    }
    l->token_count = oc_ring_tokens_normalise(l->tokens, l->token_count);
}

/* Before our entry is put: other implementations would give a contested token to the smaller id. */
static void drop_contested(struct oc_lifecycle *l, const struct oc_ring *r) {
    for (uint32_t i = 0; i < r->count; i++) {
        const struct oc_ring_node *n = r->nodes[i];
        uint32_t kept = 0, at = 0;

        if (n->state != OC_RING_ACTIVE || oc_span_equal(n->id, l->cfg.id)) {
            continue;
        }
        for (uint32_t k = 0; k < l->token_count; k++) {
            while (at < n->token_count && n->tokens[at] < l->tokens[k]) {
                at++;
            }
            if (at == n->token_count || n->tokens[at] != l->tokens[k]) {
                l->tokens[kept++] = l->tokens[k];
            }
        }
        l->stats.tokens_lost += l->token_count - kept;
        l->token_count = kept;
    }
}

int oc_lifecycle_start(struct oc_lifecycle *l, struct oc_ring *r, struct oc_rng *rng,
                       const uint32_t *file_tokens, uint32_t file_count, struct oc_now now,
                       uint32_t *ret_effects) {
    const struct oc_ring_node *n = oc_ring_find(r, l->cfg.id);
    bool was_there = n != NULL && n->state != OC_RING_LEFT;
    int result = OC_OK;

    OC_CHECK(l->phase == OC_LIFE_IDLE);
    *ret_effects = 0;
    l->token_count = 0;
    if (file_count > 0) {
        adopt(l, file_tokens, file_count);
    } else if (was_there && n->token_count > 0) {
        adopt(l, n->tokens, n->token_count);
    }
    drop_contested(l, r);
    if (l->token_count < l->cfg.tokens) {
        result = oc_ring_tokens_generate(r, rng, l->tokens, l->token_count,
                                         l->cfg.tokens - l->token_count);
        if (result != OC_OK) {
            return result;
        }
        l->token_count = l->cfg.tokens;
    }
    l->registered_s = was_there && n->registered_s > 0 ? n->registered_s : oc_now_s(now);
    l->phase = l->ready ? OC_LIFE_ACTIVE : OC_LIFE_JOINING;
    result = put(l, r, now);
    if (result != OC_OK) {
        l->phase = OC_LIFE_IDLE;
        return result;
    }
    *ret_effects = OC_LIFE_CHANGED | OC_LIFE_SAVE_TOKENS | oc_lifecycle_merged(l, r, rng, now);
    return OC_OK;
}

uint32_t oc_lifecycle_ready(struct oc_lifecycle *l, struct oc_ring *r, struct oc_now now) {
    l->ready = true;
    if (l->phase != OC_LIFE_JOINING) {
        return 0;
    }
    l->phase = OC_LIFE_ACTIVE;
    return put_or_retry(l, r, now);
}

uint32_t oc_lifecycle_withdraw(struct oc_lifecycle *l, struct oc_ring *r, struct oc_now now) {
    l->ready = false;
    if (l->phase != OC_LIFE_ACTIVE) {
        return 0;
    }
    l->phase = OC_LIFE_JOINING;
    return put_or_retry(l, r, now);
}

uint32_t oc_lifecycle_clock_jumped(struct oc_lifecycle *l, struct oc_ring *r, int64_t jump_s,
                                   struct oc_now now) {
    if (l->told_s > oc_now_s(now) + r->limits.max_ahead_s) {
        l->told_s += jump_s; /* peers with the new time refused it */
    }
    oc_ring_repeat(r, l->cfg.id);
    return registered(l) ? put_or_retry(l, r, now) : 0;
}

uint32_t oc_lifecycle_move(struct oc_lifecycle *l, struct oc_ring *r, struct oc_span addr,
                           struct oc_now now) {
    uint8_t *p = l->addr;

    if (oc_span_equal(addr, l->cfg.addr) || !oc_ring_addr_ok(addr)) {
        return 0;
    }
    l->cfg.addr = copy(&p, addr);
    return registered(l) ? put_or_retry(l, r, now) : 0;
}

uint32_t oc_lifecycle_leave(struct oc_lifecycle *l, struct oc_ring *r, struct oc_now now) {
    if (l->phase == OC_LIFE_IDLE) {
        l->phase = OC_LIFE_LEFT;
        return OC_LIFE_DONE;
    }
    if (l->phase != OC_LIFE_JOINING && l->phase != OC_LIFE_ACTIVE) {
        return 0;
    }
    l->phase = OC_LIFE_LEAVING;
    l->left_at_ns = now.mono_ns + l->cfg.leaving_ns;
    return put_or_retry(l, r, now);
}

uint32_t oc_lifecycle_end(struct oc_lifecycle *l, struct oc_ring *r, struct oc_now now) {
    bool told = registered(l);

    if (l->phase == OC_LIFE_LEFT) {
        return 0;
    }
    l->phase = OC_LIFE_LEFT;
    /* Without memory for the tombstone others find out by silence. */
    return (told ? put_or_retry(l, r, now) : 0) | OC_LIFE_DONE;
}

static bool contains(const uint32_t *tokens, uint32_t count, uint32_t token) {
    uint32_t low = 0, high = count;

    while (low < high) {
        uint32_t mid = low + (high - low) / 2;

        low = tokens[mid] < token ? mid + 1 : low;
        high = tokens[mid] < token ? high : mid;
    }
    return low < count && tokens[low] == token;
}

/* Lost tokens that nobody claims any more take the places of their replacements. */
static bool take_back(struct oc_lifecycle *l, const struct oc_ring *r) {
    const struct oc_ring_node *own = oc_ring_find(r, l->cfg.id);
    uint32_t back = 0, claimed = 0, at = 0;

    for (uint32_t i = 0; i < l->home_count; i++) {
        if (contains(own->tokens, own->token_count, l->home[i])) {
            continue;
        }
        if (oc_ring_claimed(r, l->home[i])) {
            claimed++;
            continue;
        }
        while (at < l->token_count && contains(l->home, l->home_count, l->tokens[at])) {
            at++;
        }
        if (at < l->cfg.tokens) {
            l->token_count += at == l->token_count; /* it was not replaced */
            l->tokens[at++] = l->home[i];
            back++;
        }
    }
    l->token_count = oc_ring_tokens_normalise(l->tokens, l->token_count);
    l->home_count = claimed > 0 ? l->home_count : 0;
    l->lost_at = r->version;
    l->stats.tokens_back += back;
    return back > 0;
}

uint32_t oc_lifecycle_tick(struct oc_lifecycle *l, struct oc_ring *r, struct oc_now now) {
    const struct oc_ring_node *n = oc_ring_find(r, l->cfg.id);

    if (!registered(l)) {
        return 0;
    }
    if (l->phase == OC_LIFE_LEAVING && now.mono_ns >= l->left_at_ns) {
        return oc_lifecycle_end(l, r, now);
    }
    if (n == NULL || n->state != ring_state(l)) {
        return put_or_retry(l, r, now);
    }
    if (now.mono_ns < l->next_beat_ns) {
        return 0;
    }
    if (n->timestamp_s != l->told_s) { /* others put it there, and may be right about nothing */
        return put_or_retry(l, r, now);
    }
    if (l->home_count > 0 && l->lost_at != r->version && take_back(l, r)) {
        return put_or_retry(l, r, now) | OC_LIFE_SAVE_TOKENS;
    }
    int64_t known = known_s(l, r, now);

    if (known > oc_now_s(now) + 1) { /* as an answer to one from the future */
        oc_ring_repeat(r, l->cfg.id);
        l->next_beat_ns = now.mono_ns + HEARTBEAT_MIN_NS;
        return OC_LIFE_CHANGED;
    }
    if (oc_now_s(now) <= known) {
        l->stats.coalesced++;
        l->next_beat_ns = now.mono_ns + HEARTBEAT_MIN_NS / 4;
        return 0;
    }
    l->stats.heartbeats++;
    return put_or_retry(l, r, now);
}

/* Others hold tokens of ours now, so we draw new ones. After JOINING our values lie at the old
 * ones, and we take those back when they are free. */
static uint32_t lost_tokens(struct oc_lifecycle *l, struct oc_ring *r, const struct oc_ring_node *n,
                            struct oc_rng *rng, struct oc_now now) {
    uint32_t lost = l->token_count - n->token_count;

    l->stats.tokens_lost += lost;
    if (l->phase != OC_LIFE_JOINING && l->home_count == 0) {
        memcpy(l->home, l->tokens, l->token_count * sizeof *l->home);
        l->home_count = l->token_count;
    }
    adopt(l, n->tokens, n->token_count);
    if (oc_ring_tokens_generate(r, rng, l->tokens, l->token_count, lost) == OC_OK) {
        l->token_count += lost;
    }
    return put_or_retry(l, r, now) | OC_LIFE_SAVE_TOKENS;
}

uint32_t oc_lifecycle_merged(struct oc_lifecycle *l, struct oc_ring *r, struct oc_rng *rng,
                             struct oc_now now) {
    const struct oc_ring_node *n = oc_ring_find(r, l->cfg.id);

    if (!registered(l) || n == NULL) {
        return 0;
    }
    if (n->timestamp_s == l->told_s && n->state == ring_state(l)) {
        return n->token_count < l->token_count ? lost_tokens(l, r, n, rng, now) : 0;
    }
    /* Once a second: two processes with one id must not raise timestamps without end. */
    l->stats.overwritten++;
    if (l->repaired_s == oc_now_s(now)) {
        return 0;
    }
    l->repaired_s = oc_now_s(now);
    return put_or_retry(l, r, now);
}

uint64_t oc_lifecycle_next(const struct oc_lifecycle *l) {
    if (!registered(l)) {
        return UINT64_MAX;
    }
    return l->phase == OC_LIFE_LEAVING && l->left_at_ns < l->next_beat_ns ? l->left_at_ns
                                                                          : l->next_beat_ns;
}
