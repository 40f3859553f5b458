/* Finds out which of some blocks the shared tier has, in two round trips: one batch for their
 * locators, then the first bytes of each pack that these name. The object cache evicts the two
 * kinds separately, so a locator alone proves nothing. Both reads count as a use there. Private to
 * kv/shared. */
#ifndef OC_KV_SHARED_SURVEY_H
#define OC_KV_SHARED_SURVEY_H

#include "base/mem.h"
#include "kv/shared/link.h"

/* Blocks with the keys of their locators. It holds no references, and any thread may own it. */
struct oc_kv_roster {
    uint64_t generation;
    struct oc_buf text;
    const struct oc_kv_namespace *ns; /* of `key`, while blocks are added */
    struct oc_kv_object_key key;
    size_t count;
    struct oc_kv_listed {
        uint64_t code;
        struct oc_kv_locator locator;
        size_t key_at, key_len, folder_len;
        bool present;
    } * items;
};

/* Room for `most` blocks. False without memory; call `done` anyway. */
bool oc_kv_roster_init(struct oc_kv_roster *r, const struct oc_kv_shared *s, size_t most);
void oc_kv_roster_done(struct oc_kv_roster *r);
/* False without memory. */
bool oc_kv_roster_add(struct oc_kv_roster *r, const struct oc_kv_shared *s,
                      const struct oc_kv_namespace *ns, struct oc_span hash);

static inline struct oc_span oc_kv_roster_key(const struct oc_kv_roster *r, size_t i) {
    return oc_span(r->text.data + r->items[i].key_at, r->items[i].key_len);
}

struct oc_kv_survey {
    struct oc_kv_shared_call call;
    struct oc_kv_roster roster; /* 1 to OC_KV_LOCATE_KEYS blocks; it sets their `present` */
    int64_t damaged;            /* locators */
    /* The client's thread owns the rest. */
    uint64_t deadline_ns;
    size_t next, probe_count, open;
    struct oc_kv_survey_probe *probes;
};

/* Call oc_kv_shared_call_begin first. */
void oc_kv_survey_send(struct oc_kv_survey *v, uint64_t timeout_ms);

#endif
