/* A set-associative table. Codes are hashes with a random seed, so they choose the set directly. */
#include "core/kv/shared/memo.h"

#include <stdlib.h>

bool oc_kv_memo_init(struct oc_kv_memo *t, size_t entries) {
    OC_CHECK(entries > 0 && entries % OC_KV_MEMO_WAYS == 0);
    *t = (struct oc_kv_memo){.entries = calloc(entries, sizeof *t->entries),
                             .sets = entries / OC_KV_MEMO_WAYS};
    return t->entries != NULL;
}

void oc_kv_memo_done(struct oc_kv_memo *t) {
    free(t->entries);
}

static struct oc_kv_known *set_of(const struct oc_kv_memo *t, uint64_t code) {
    return t->entries + code % t->sets * OC_KV_MEMO_WAYS;
}

struct oc_kv_known *oc_kv_memo_find(struct oc_kv_memo *t, uint64_t code) {
    struct oc_kv_known *set = set_of(t, code);

    for (struct oc_kv_known *k = set; k < set + OC_KV_MEMO_WAYS; k++) {
        if (k->code == code) {
            k->used = ++t->clock;
            return k;
        }
    }
    return NULL;
}

static uint64_t idle_time(const struct oc_kv_memo *t, const struct oc_kv_known *k) {
    return k->present || k->queued || k->skipped ? (uint32_t)(t->clock - k->used) : UINT64_MAX;
}

struct oc_kv_known *oc_kv_memo_get(struct oc_kv_memo *t, uint64_t code) {
    struct oc_kv_known *set = set_of(t, code), *found = oc_kv_memo_find(t, code);

    if (found == NULL) {
        found = set;
        for (struct oc_kv_known *k = set + 1; k < set + OC_KV_MEMO_WAYS; k++) {
            found = idle_time(t, k) > idle_time(t, found) ? k : found;
        }
        *found = (struct oc_kv_known){.code = code, .used = ++t->clock};
    }
    return found;
}

struct oc_kv_known *oc_kv_memo_present(struct oc_kv_memo *t, uint64_t code) {
    struct oc_kv_known *k = oc_kv_memo_find(t, code);

    return k != NULL && k->present ? k : NULL;
}

void oc_kv_memo_learn(struct oc_kv_memo *t, uint64_t code, const struct oc_kv_locator *l,
                      uint64_t due_ns) {
    struct oc_kv_known *k;

    if (l != NULL) {
        k = oc_kv_memo_get(t, code);
        k->present = true;
        k->pack = l->pack;
        k->checksum = l->checksum;
        k->index = l->index;
        k->due_ns = due_ns;
        k->skipped = false;
        t->latest_ns = due_ns > t->latest_ns ? due_ns : t->latest_ns;
    } else if ((k = oc_kv_memo_find(t, code)) != NULL) {
        t->doubted_ns = oc_kv_memo_trusts(t, k, 0) ? t->latest_ns : t->doubted_ns;
        k->present = false;
    }
}

void oc_kv_memo_forget_all(struct oc_kv_memo *t) {
    for (size_t i = 0; i < t->sets * OC_KV_MEMO_WAYS; i++) {
        t->entries[i].present = false;
    }
}
