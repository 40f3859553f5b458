/* The lower half of a fingerprint chooses the set, and the upper half is its tag and its rank. */
#include "core/kv/demand/history.h"

#include <stdlib.h>

#include "base/minmax.h"

bool oc_kv_history_init(struct oc_kv_history *h, size_t set_count) {
    OC_CHECK(set_count > 0 && (set_count & (set_count - 1)) == 0);
    *h = (struct oc_kv_history){.sets = calloc(set_count, sizeof *h->sets), .set_count = set_count};
    return h->sets != NULL;
}

void oc_kv_history_done(struct oc_kv_history *h) {
    free(h->sets);
    *h = (struct oc_kv_history){0};
}

static struct oc_kv_history_set *set_of(const struct oc_kv_history *h, uint64_t fingerprint) {
    return &h->sets[fingerprint & (h->set_count - 1)];
}

static uint32_t tag_of(uint64_t fingerprint) {
    return (uint32_t)(fingerprint >> 32);
}

static void lose(struct oc_kv_history *h, uint32_t tag, uint32_t expires_s) {
    size_t level = oc_min((size_t)__builtin_clz(tag | 1), OC_KV_HISTORY_LEVELS - 1);

    if (h->incomplete_until_s[level] < expires_s) {
        h->incomplete_until_s[level] = expires_s;
    }
}

void oc_kv_history_add(struct oc_kv_history *h, uint64_t fingerprint, uint64_t now_ms) {
    struct oc_kv_history_set *set = set_of(h, fingerprint);
    uint32_t tag = tag_of(fingerprint), now_s = (uint32_t)(now_ms / 1000);
    uint32_t expires_s = now_s + OC_KV_HISTORY_S;
    size_t way = OC_KV_HISTORY_WAYS, largest = 0;

    for (size_t i = 0; i < OC_KV_HISTORY_WAYS; i++) {
        if (set->expires_s[i] <= now_s) {
            way = i;
        } else if (set->tags[i] == tag) {
            set->expires_s[i] = expires_s;
            return;
        } else if (set->tags[i] > set->tags[largest]) {
            largest = i;
        }
    }
    if (way == OC_KV_HISTORY_WAYS) {
        if (tag > set->tags[largest]) {
            lose(h, tag, expires_s);
            return;
        }
        way = largest;
        lose(h, set->tags[way], set->expires_s[way]);
    }
    set->tags[way] = tag;
    set->expires_s[way] = expires_s;
    set->first_ms[way] = now_ms;
}

bool oc_kv_history_has(const struct oc_kv_history *h, uint64_t fingerprint, uint64_t before_ms,
                       uint64_t now_ms) {
    const struct oc_kv_history_set *set = set_of(h, fingerprint);

    for (size_t i = 0; i < OC_KV_HISTORY_WAYS; i++) {
        if (set->tags[i] == tag_of(fingerprint) && set->expires_s[i] > now_ms / 1000) {
            return set->first_ms[i] < before_ms;
        }
    }
    return false;
}

uint64_t oc_kv_history_stride(const struct oc_kv_history *h, uint64_t now_ms) {
    size_t level = OC_KV_HISTORY_LEVELS;

    while (level > 0 && h->incomplete_until_s[level - 1] <= now_ms / 1000) {
        level--;
    }
    return UINT64_C(1) << level;
}
