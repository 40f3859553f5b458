/* Who keeps a token that two nodes claim. Every node decides alike from what it knows: LEAVING
 * yields to JOINING, that to ACTIVE, then the bytewise smaller id keeps it. Nodes are held in the
 * order of their ids, so that the smaller index is the smaller id. */
#include "core/ring/ring_int.h"

#include <stdlib.h>

#include "base/plant.h"

struct claim {
    uint32_t token;
    uint32_t node; /* the index, and above it the state: the smaller wins */
};

#define LEAVING_BIT 0x80000000u
#define JOINING_BIT 0x40000000u
#define INDEX_MASK  (JOINING_BIT - 1)
#define PLACE_BITS  16 /* 8 KiB */
#define FEW         8u

static int compare(const void *a, const void *b) {
    uint32_t x = oc_load32(a);
    uint32_t y = oc_load32(b);

    return (x > y) - (x < y);
}

/* Least significant digit first, 11 bits at a time; stable, so that claims of one token stay in
 * the order of the array, which is the order of their nodes. */
static void sort_claims(struct claim *a, struct claim *b, size_t n) {
    for (unsigned shift = 0; shift < 33; shift += 11) {
        uint32_t start[2049] = {0};
        struct claim *t = a;

        for (size_t i = 0; i < n; i++) {
            start[1 + (a[i].token >> shift & 2047)]++;
        }
        for (size_t i = 0; i < 2047; i++) {
            start[i + 1] += start[i];
        }
        for (size_t i = 0; i < n; i++) {
            b[start[a[i].token >> shift & 2047]++] = a[i];
        }
        a = b;
        b = t;
    }
}

static size_t collect(const struct oc_ring *r, struct claim *ret) {
    size_t n = 0;

    for (uint32_t i = 0; i < r->count; i++) {
        const struct oc_ring_node *node = r->nodes[i];
        uint32_t rank = i | (node->state == OC_RING_LEAVING  ? LEAVING_BIT
                             : node->state == OC_RING_ACTIVE ? 0
                                                             : JOINING_BIT);

        for (uint32_t j = 0; j < node->token_count; j++) {
            ret[n++] = (struct claim){node->tokens[j], rank};
        }
    }
    return n;
}

static void drop_token(struct oc_ring *r, struct oc_ring_node *n, uint32_t token) {
    uint32_t low = 0;
    uint32_t high = n->token_count;

    while (low < high) {
        uint32_t mid = low + (high - low) / 2;

        if (n->tokens[mid] < token) {
            low = mid + 1;
        } else {
            high = mid;
        }
    }
    OC_CHECK(low < n->token_count && n->tokens[low] == token);
    n->content = 0; /* its owner tells a new one when it hears of the conflict */
    n->told = false;
    if (r->limits.pool != NULL) { /* others may look at the list */
        OC_CHECK(ring_drop_token(r, n, low));
        return;
    }
    n->token_count--;
    memmove(n->tokens + low, n->tokens + low + 1, (n->token_count - low) * sizeof *n->tokens);
}

static void settle(struct oc_ring *r, const struct claim *claims, size_t from, size_t to) {
    size_t best = from;

    for (size_t i = from + 1; i < to; i++) {
        best = claims[i].node < claims[best].node ? i : best;
    }
    for (size_t i = from; i < to; i++) {
        if (i != best) {
            drop_token(r, r->nodes[claims[i].node & INDEX_MASK], claims[i].token);
            r->stats.conflicts++;
            r->version++;
        }
    }
}

static bool holds(const struct oc_ring_node *n, uint32_t token) {
    return bsearch(&token, n->tokens, n->token_count, sizeof token, compare) != NULL;
}

/* Whether somebody else claims a token of n. A bit for each place of the upper bits says no to
 * nearly all tokens of all others with one read of a small table. */
static bool contested(const struct oc_ring *r, const struct oc_ring_node *n) {
    uint64_t places[(1u << PLACE_BITS) / 64] = {0};

    for (uint32_t i = 0; i < n->token_count; i++) {
        uint32_t p = n->tokens[i] >> (32 - PLACE_BITS);

        places[p / 64] |= UINT64_C(1) << p % 64;
    }
    for (uint32_t i = 0; i < r->count; i++) {
        const struct oc_ring_node *other = r->nodes[i];

        for (uint32_t j = 0; other != n && j < other->token_count; j++) {
            uint32_t p = other->tokens[j] >> (32 - PLACE_BITS);

            if ((places[p / 64] >> p % 64 & 1) != 0 && holds(n, other->tokens[j])) {
                return true;
            }
        }
    }
    return false;
}

/* A few entries came: what was settled before need not be sorted again. */
static bool none_contested(const struct oc_ring *r) {
    for (uint32_t i = 0; i < r->count; i++) {
        if (r->nodes[i]->unresolved && contested(r, r->nodes[i])) {
            return false;
        }
    }
    return true;
}

static void all_resolved(struct oc_ring *r) {
    for (uint32_t i = 0; i < r->count; i++) {
        r->nodes[i]->unresolved = false;
    }
    r->unresolved = 0;
}

bool oc_ring_resolve(struct oc_ring *r) {
    size_t total = 0;

    if (r->unresolved <= FEW && none_contested(r)) {
        all_resolved(r);
        return true;
    }

    for (uint32_t i = 0; i < r->count; i++) {
        total += r->nodes[i]->token_count;
    }
    struct claim *claims = malloc((2 * total + 1) * sizeof *claims);

    if (claims == NULL) {
        return false;
    }
    (void)collect(r, claims);
    /* Three passes: the result is in the second half. */
    sort_claims(claims, claims + total, total);
    const struct claim *sorted = claims + total;

    for (size_t i = 0; i < total;) {
        size_t j = i + 1;

        while (j < total && sorted[j].token == sorted[i].token) {
            j++;
        }
        if (j - i > 1 && !OC_PLANT(RING_BOTH_KEEP)) {
            settle(r, sorted, i, j);
        }
        i = j;
    }
    free(claims);
    all_resolved(r);
    return true;
}
