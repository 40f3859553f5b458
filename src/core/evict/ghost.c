/* The ghost table. The set comes from the upper half of the hash and the fragment from the lower,
 * so that two keys are confused only when both agree. */
#include "core/evict/ghost.h"

#include <assert.h>
#include <string.h>

#include "base/check.h"
#include "base/err.h"
#include "base/mem.h"

#define SET_BYTES sizeof(struct oc_ghost_set)

static_assert(SET_BYTES == 64, "a set is one cache line");

int oc_ghost_init(struct oc_ghost *g, size_t entries) {
    size_t sets = entries / OC_GHOST_WAYS + (entries % OC_GHOST_WAYS != 0);
    size_t bytes;

    *g = (struct oc_ghost){.set_count = 0};
    sets = sets == 0 ? 1 : sets;
    if (sets > UINT32_MAX || !oc_mul_ok(sets, SET_BYTES, &bytes) ||
        !oc_add_ok(bytes, SET_BYTES, &bytes)) {
        return OC_E_EXHAUSTED;
    }
    g->memory = oc_zeroed_new(bytes);
    if (g->memory == NULL) {
        return OC_E_EXHAUSTED;
    }
    uintptr_t at = ((uintptr_t)g->memory + SET_BYTES - 1) / SET_BYTES * SET_BYTES;
    g->sets = (struct oc_ghost_set *)at;
    g->set_count = (uint32_t)sets;
    return 0;
}

void oc_ghost_done(struct oc_ghost *g) {
    oc_zeroed_free(g->memory, ((size_t)g->set_count + 1) * SET_BYTES);
    *g = (struct oc_ghost){.set_count = 0};
}

static struct oc_ghost_set *set_of(const struct oc_ghost *g, uint64_t hash) {
    return &g->sets[oc_ghost_set_index(g, hash)];
}

/* Zero says "none". */
static uint32_t fragment_of(uint64_t hash) {
    uint32_t fragment = (uint32_t)hash;

    return fragment == 0 ? 1 : fragment;
}

/* Where the fragment lies in its set; OC_GHOST_WAYS when it does not. */
static unsigned position(const struct oc_ghost_set *set, uint32_t fragment) {
    unsigned i = 0;

    while (i < OC_GHOST_WAYS && set->fragments[i] != fragment) {
        i++;
    }
    return i;
}

static void forget(struct oc_ghost_set *set, unsigned at) {
    memmove(&set->fragments[at], &set->fragments[at + 1],
            (OC_GHOST_WAYS - 1 - at) * sizeof set->fragments[0]);
    set->fragments[OC_GHOST_WAYS - 1] = 0;
}

void oc_ghost_note(struct oc_ghost *g, uint64_t hash) {
    struct oc_ghost_set *set = set_of(g, hash);
    uint32_t fragment = fragment_of(hash);
    unsigned at = position(set, fragment);

    if (at == OC_GHOST_WAYS) {
        at = OC_GHOST_WAYS - 1; /* the oldest makes room */
    }
    memmove(&set->fragments[1], &set->fragments[0], at * sizeof set->fragments[0]);
    set->fragments[0] = fragment;
}

bool oc_ghost_has(const struct oc_ghost *g, uint64_t hash) {
    return position(set_of(g, hash), fragment_of(hash)) < OC_GHOST_WAYS;
}

bool oc_ghost_take(struct oc_ghost *g, uint64_t hash) {
    struct oc_ghost_set *set = set_of(g, hash);
    unsigned at = position(set, fragment_of(hash));

    if (at == OC_GHOST_WAYS) {
        return false;
    }
    forget(set, at);
    return true;
}

size_t oc_ghost_bytes(const struct oc_ghost *g) {
    return g->set_count * SET_BYTES;
}
