/* Answers lie in a ring in order of arrival, which is also their order of expiry. Hash chains run
 * from newer to older answers, so a chain simply ends at the first one that has expired or been
 * overwritten, and nothing is ever swept. */
#include "core/kv/catalog/candidates.h"

#include <stdlib.h>

#include "base/check.h"

int oc_kv_candidates_init(struct oc_kv_candidates *c, size_t bytes, uint64_t seed) {
    size_t buckets = 1;

    OC_CHECK(bytes >= 2 * sizeof *c->ring);
    while (buckets * 4 <= bytes / sizeof *c->ring) {
        buckets *= 2;
    }
    *c = (struct oc_kv_candidates){.bucket_mask = buckets - 1, .seed = seed};
    c->capacity = (bytes - buckets * sizeof *c->buckets) / sizeof *c->ring;
    c->ring = malloc(c->capacity * sizeof *c->ring);
    c->buckets = malloc(buckets * sizeof *c->buckets);
    if (c->ring == NULL || c->buckets == NULL) {
        oc_kv_candidates_done(c);
        return OC_E_EXHAUSTED;
    }
    /* Unlike calloc, this takes the page faults now and not during the first lookups. */
    explicit_bzero(c->buckets, buckets * sizeof *c->buckets);
    return OC_OK;
}

void oc_kv_candidates_done(struct oc_kv_candidates *c) {
    free(OC_TAKE(c->ring));
    free(OC_TAKE(c->buckets));
}

static uint64_t *bucket_of(struct oc_kv_candidates *c, uint64_t id) {
    return &c->buckets[oc_kv_mix(id ^ c->seed) & c->bucket_mask];
}

static struct oc_kv_answer *answer_at(struct oc_kv_candidates *c, uint64_t position) {
    return &c->ring[position % c->capacity];
}

/* What points to the block's answer, or NULL. Position 0 is never used. */
static uint64_t *find_link(struct oc_kv_candidates *c, uint64_t id, uint64_t now_ns) {
    uint64_t *link = bucket_of(c, id);

    while (*link != 0 && c->position - *link < c->capacity) {
        struct oc_kv_answer *answer = answer_at(c, *link);

        if (answer->expires_ns <= now_ns) {
            break;
        }
        if (answer->id == id) {
            return link;
        }
        link = &answer->older;
    }
    return NULL;
}

void oc_kv_candidates_put(struct oc_kv_candidates *c, uint64_t id,
                          const struct oc_kv_candidate *candidates, size_t count, uint64_t now_ns) {
    OC_CHECK(count <= OC_KV_CANDIDATES_MAX);
    if (count == 0) {
        return;
    }
    uint64_t *replaced = find_link(c, id, now_ns);
    if (replaced != NULL) {
        *replaced = answer_at(c, *replaced)->older;
    }
    uint64_t *bucket = bucket_of(c, id);
    struct oc_kv_answer *answer = answer_at(c, ++c->position);
    answer->id = id;
    answer->expires_ns = now_ns + OC_KV_CANDIDATE_TTL_NS;
    answer->older = *bucket;
    answer->count = count;
    memcpy(answer->candidates, candidates, count * sizeof *candidates);
    *bucket = c->position;
}

static struct oc_kv_answer *find(struct oc_kv_candidates *c, uint64_t id, uint64_t now_ns) {
    const uint64_t *link = find_link(c, id, now_ns);

    return link == NULL ? NULL : answer_at(c, *link);
}

const struct oc_kv_answer *oc_kv_candidates_find(struct oc_kv_candidates *c, uint64_t id,
                                                 uint64_t now_ns) {
    return find(c, id, now_ns);
}

void oc_kv_candidates_reject(struct oc_kv_candidates *c, uint64_t id,
                             const struct oc_kv_candidate *candidate, uint64_t now_ns) {
    struct oc_kv_answer *answer = find(c, id, now_ns);
    const struct oc_kv_candidate rejected = *candidate; /* it may point into the answer */
    size_t kept = 0;

    if (answer == NULL) {
        return;
    }
    for (size_t i = 0; i < answer->count; i++) {
        if (answer->candidates[i].sequence != rejected.sequence ||
            !oc_kv_uuid_equal(&answer->candidates[i].owner, &rejected.owner)) {
            answer->candidates[kept++] = answer->candidates[i];
        }
    }
    answer->count = kept;
}
