/* Reading and writing the record, and when it is complete. */
#include "core/kv/drops/record.h"

#include <stdlib.h>

#include "base/check.h"
#include "base/minmax.h"
#include "core/kv/member/outage.h"

#define PARTIAL  "partial\n"
#define COMPLETE "complete\n"
/* A member notices a lost etcd at its next renewal, or at the next ping of its connection. */
#define NOTICE_NS_MAX  (10 * OC_NS_PER_S)
#define HEAD_NAMES_MAX 32u    /* 1.3 KiB */
#define PART_NAMES_MAX 16384u /* 640 KiB; etcd accepts requests of 1.5 MiB */
#define NO_PART        OC_KV_DROP_PARTS_MAX

void oc_kv_drop_record_init(struct oc_kv_drop_record *r, unsigned ttl_s) {
    *r = (struct oc_kv_drop_record){.damaged_part = NO_PART,
                                    .rejoin_ns = oc_min(ttl_s * OC_NS_PER_S / 6, NOTICE_NS_MAX) +
                                                 OC_KV_REJOIN_NS};
}

void oc_kv_drop_record_done(struct oc_kv_drop_record *r) {
    oc_kv_epochs_done(&r->head);
    oc_kv_epochs_done(&r->parts);
}

/* ---- reading ---- */

static enum oc_kv_drop_record_state parse_head(struct oc_kv_drop_record *r, struct oc_span value) {
    bool complete = oc_span_starts_with(value, OC_SPAN_LIT(COMPLETE));
    size_t skip = strlen(complete ? COMPLETE : PARTIAL);
    int code = 0;

    r->head.floor = r->head.count = 0;
    r->is_split = false;
    if (!complete && !oc_span_starts_with(value, OC_SPAN_LIT(PARTIAL))) {
        return OC_KV_DROPS_PARTIAL;
    }
    const struct oc_span state = oc_span_part(value, skip, value.len - skip);
    if (oc_kv_floor_parse(state, &r->head.floor) == 0) {
        r->is_split = true;
    } else if (state.len > 0) {
        code = oc_kv_state_parse(state, &r->head);
    }
    if (code != 0) {
        r->head.floor = r->head.count = 0;
        return code == OC_E_UNIMPLEMENTED ? OC_KV_DROPS_FOREIGN : OC_KV_DROPS_PARTIAL;
    }
    return complete ? OC_KV_DROPS_COMPLETE : OC_KV_DROPS_PARTIAL;
}

static int by_name(const void *a, const void *b) {
    return memcmp(&((const struct oc_kv_epoch *)a)->name, &((const struct oc_kv_epoch *)b)->name,
                  sizeof(struct oc_kv_digest));
}

/* Adds the names in their order, so that filling an empty table moves no item. */
static void raise_all(struct oc_kv_epochs *t, struct oc_buf *found) {
    struct oc_kv_epoch *items = (void *)found->data;
    size_t count = found->len / sizeof *items;

    if (count > 0) {
        qsort(items, count, sizeof *items, by_name);
    }
    for (size_t i = 0; i < count; i++) {
        (void)oc_kv_epochs_raise(t, &items[i].name, items[i].epoch); /* it may be outdated */
    }
}

/* A writer replaces only a part that others have outdated, so new values can be merged in. */
static void merge_parts(struct oc_kv_drop_record *r, const struct oc_kv_drop_keys *keys) {
    OC_CLEANUP(oc_kv_epochs_done) struct oc_kv_epochs part = {0};
    OC_CLEANUP(oc_buf_done) struct oc_buf found;

    oc_buf_init(&found, 4 * OC_KV_STATE_BYTES_MAX);
    (void)oc_kv_epochs_raise(&r->parts, NULL, r->head.floor); /* usually it has that floor */
    for (size_t i = 0; r->parts_version < keys->version && i < keys->part_count; i++) {
        const struct oc_kv_drop_part *p = &keys->parts[i];

        if (p->version <= r->parts_version || p->value.len == 0) {
            continue;
        }
        if (oc_kv_state_parse(oc_buf_span(&p->value), &part) != 0) {
            r->damaged_part = i;
        } else if (part.count > 0 &&
                   oc_buf_append(&found, part.items, part.count * sizeof *part.items) != 0) {
            (void)oc_kv_epochs_merge(&r->parts, &part); /* only slower */
        }
    }
    raise_all(&r->parts, &found);
    r->parts_version = keys->version;
}

static void read_parts(struct oc_kv_drop_record *r, const struct oc_kv_drop_keys *keys) {
    if (keys->removal_version <= r->parts_version && r->parts.floor <= r->head.floor) {
        merge_parts(r, keys);
        if (r->damaged_part == NO_PART) {
            return;
        }
    }
    /* Names may have been lost, so start over. */
    r->parts.floor = r->parts.count = r->parts_version = 0;
    r->damaged_part = NO_PART;
    merge_parts(r, keys);
}

void oc_kv_drop_record_observe(struct oc_kv_drop_record *r, const struct oc_kv_drop_keys *keys,
                               bool is_current, uint64_t now_ns) {
    enum oc_kv_drop_record_state found = parse_head(r, oc_buf_span(&keys->head));

    if (!is_current) {
        r->state = OC_KV_DROPS_UNSEEN;
        return;
    }
    read_parts(r, keys);
    if (r->is_split && r->damaged_part != NO_PART) {
        found = OC_KV_DROPS_PARTIAL;
    }
    if (found == OC_KV_DROPS_PARTIAL && r->state != OC_KV_DROPS_PARTIAL) {
        r->complete_ns = now_ns + r->rejoin_ns;
    }
    if (found == OC_KV_DROPS_COMPLETE) {
        r->was_complete = true;
    }
    r->state = found;
}

static const struct oc_kv_epochs *recorded(const struct oc_kv_drop_record *r) {
    return r->is_split ? &r->parts : &r->head;
}

bool oc_kv_drop_record_has(const struct oc_kv_drop_record *r, const struct oc_kv_digest *name,
                           uint64_t epoch) {
    if (r->state == OC_KV_DROPS_UNSEEN) {
        return false;
    }
    return (name != NULL ? oc_kv_epochs_get(recorded(r), name) : r->head.floor) >= epoch;
}

/* ---- writing ---- */

static bool is_complete(const struct oc_kv_drop_record *r, uint64_t now_ns) {
    return r->state == OC_KV_DROPS_COMPLETE || now_ns >= r->complete_ns;
}

static bool should_split(const struct oc_kv_epochs *ours) {
    return ours->count > HEAD_NAMES_MAX;
}

bool oc_kv_drop_record_is_behind(const struct oc_kv_drop_record *r, const struct oc_kv_epochs *ours,
                                 uint64_t now_ns) {
    if (r->state == OC_KV_DROPS_UNSEEN || r->state == OC_KV_DROPS_FOREIGN) {
        return false;
    }
    if (r->head.floor < ours->floor || (r->is_split && !should_split(ours)) ||
        (r->state == OC_KV_DROPS_PARTIAL && is_complete(r, now_ns))) {
        return true;
    }
    for (size_t i = 0; i < ours->count; i++) {
        if (oc_kv_epochs_get(recorded(r), &ours->items[i].name) < ours->items[i].epoch) {
            return true;
        }
    }
    return false;
}

static bool is_outdated(const struct oc_kv_drop_record *r, const struct oc_kv_epochs *part) {
    for (size_t i = 0; i < part->count; i++) {
        const struct oc_kv_epoch *e = &part->items[i];

        if (e->epoch > r->parts.floor && e->epoch >= oc_kv_epochs_get(&r->parts, &e->name)) {
            return false;
        }
    }
    return true;
}

static size_t free_part(const struct oc_kv_drop_record *r, const struct oc_kv_drop_keys *keys) {
    OC_CLEANUP(oc_kv_epochs_done) struct oc_kv_epochs part = {0};
    size_t i = 0;

    if (r->damaged_part != NO_PART) {
        return r->damaged_part;
    }
    while (i < keys->part_count &&
           oc_kv_state_parse(oc_buf_span(&keys->parts[i].value), &part) == 0 &&
           !is_outdated(r, &part)) {
        i++;
    }
    return i;
}

/* False if they do not all fit one part. */
static bool find_missing(const struct oc_kv_drop_record *r, const struct oc_kv_epochs *ours,
                         struct oc_kv_epochs *ret) {
    for (size_t i = 0; i < ours->count; i++) {
        const struct oc_kv_epoch *e = &ours->items[i];

        if (oc_kv_epochs_get(&r->parts, &e->name) >= e->epoch) {
            continue;
        }
        if (ret->count == PART_NAMES_MAX) {
            return false;
        }
        (void)oc_kv_epochs_raise(ret, &e->name, e->epoch); /* each is new */
    }
    return true;
}

void oc_kv_drop_record_encode(const struct oc_kv_drop_record *r, const struct oc_kv_drop_keys *keys,
                              const struct oc_kv_epochs *ours, uint64_t now_ns,
                              struct oc_kv_drop_write *ret) {
    OC_CLEANUP(oc_kv_epochs_done) struct oc_kv_epochs missing = {0};
    bool splits = should_split(ours);
    bool has_all = !splits || find_missing(r, ours, &missing);

    OC_CHECK(r->state == OC_KV_DROPS_PARTIAL || r->state == OC_KV_DROPS_COMPLETE);
    OC_CHECK(oc_kv_epochs_get(ours, NULL) >= oc_kv_epochs_get(recorded(r), NULL));
    ret->head.len = ret->part.len = 0;
    int code = oc_buf_printf(&ret->head, has_all && is_complete(r, now_ns) ? COMPLETE : PARTIAL);
    if (code == 0) {
        code = splits ? oc_kv_floor_encode(ours->floor, &ret->head)
                      : oc_kv_state_encode(ours, &ret->head);
    }
    if (code == 0 && splits && (missing.count > 0 || r->damaged_part != NO_PART)) {
        ret->part_index = free_part(r, keys);
        code = oc_kv_state_encode(&missing, &ret->part);
    }
    if (code != 0 || missing.floor != 0) { /* either has run out of memory */
        ret->head.len = 0;
    }
}
