/* An array in the order of departure. It is usually empty. */
#include "core/kv/member/departed.h"

#include <stdlib.h>

#include "base/check.h"

/* All members depart at once when etcd loses its data. */
#define ENTRIES_MAX OC_KV_MEMBERS_MAX

void oc_kv_departed_done(struct oc_kv_departed *d) {
    free(d->items);
    *d = (struct oc_kv_departed){0};
}

/* A manager of 0.8.0 says no goodbye, so its node's next registration stands in for one. */
static bool is_replaced_by(const struct oc_kv_member *old, const struct oc_kv_member *member) {
    return strcmp(old->endpoint, member->endpoint) == 0 ||
           ((old->features & OC_KV_FEATURE_SPLIT_DROPS) == 0 &&
            strcmp(old->node_id, member->node_id) == 0);
}

/* `d->count` if there is none. */
static size_t position(const struct oc_kv_departed *d, const char *endpoint) {
    size_t at = 0;

    while (at < d->count && strcmp(d->items[at].member.endpoint, endpoint) != 0) {
        at++;
    }
    return at;
}

static void remove_at(struct oc_kv_departed *d, size_t at) {
    if (at < d->count) {
        memmove(&d->items[at], &d->items[at + 1], (--d->count - at) * sizeof *d->items);
    }
}

static void grow(struct oc_kv_departed *d) {
    size_t capacity = d->capacity > 0 ? 2 * d->capacity : 4;
    struct oc_kv_departed_member *items =
        capacity <= ENTRIES_MAX ? realloc(d->items, capacity * sizeof *items) : NULL;

    if (items != NULL) {
        d->items = items;
        d->capacity = capacity;
    }
}

/* The oldest that no drop needs, or else the oldest. */
static size_t victim(const struct oc_kv_departed *d) {
    for (size_t at = 0; at < d->count; at++) {
        if (!oc_kv_departed_may_run(&d->items[at])) {
            return at;
        }
    }
    return 0;
}

static void append(struct oc_kv_departed *d, const struct oc_kv_member *member) {
    if (d->count == d->capacity) {
        grow(d);
    }
    if (d->count == d->capacity) {
        remove_at(d, victim(d));
    }
    if (OC_COUNT(d->count < d->capacity)) {
        d->items[d->count++] = (struct oc_kv_departed_member){.member = *member};
    }
}

void oc_kv_departed_note_registered(struct oc_kv_departed *d, const struct oc_kv_member *member) {
    for (size_t at = d->count; at-- > 0;) {
        if (is_replaced_by(&d->items[at].member, member)) {
            remove_at(d, at);
        }
    }
}

void oc_kv_departed_note_left(struct oc_kv_departed *d, const struct oc_kv_member *member,
                              uint64_t now_ns) {
    d->last_ns = now_ns;
    remove_at(d, position(d, member->endpoint));
    if (!member->said_goodbye) {
        append(d, member);
    }
}

void oc_kv_departed_note_view(struct oc_kv_departed *d, const struct oc_kv_member_view *before,
                              const struct oc_kv_member_view *after, uint64_t now_ns) {
    struct oc_span node_id;
    void *value;

    for (size_t at = 0; oc_map_next(&before->by_node, &at, &node_id, &value);) {
        const struct oc_kv_member *member = value;

        if (oc_kv_member_view_by_incarnation(after, &member->incarnation) == NULL) {
            oc_kv_departed_note_left(d, member, now_ns);
        }
    }
    for (size_t at = 0; oc_map_next(&after->by_node, &at, &node_id, &value);) {
        oc_kv_departed_note_registered(d, value);
    }
}

void oc_kv_departed_note_report(struct oc_kv_departed *d, const struct oc_kv_member_view *view,
                                const struct oc_kv_member *member) {
    struct oc_span node_id;
    void *value;

    if (position(d, member->endpoint) < d->count) {
        return;
    }
    for (size_t at = 0; oc_map_next(&view->by_node, &at, &node_id, &value);) {
        if (is_replaced_by(member, value)) {
            return;
        }
    }
    append(d, member);
}

struct oc_kv_departed_member *oc_kv_departed_find(const struct oc_kv_departed *d,
                                                  const struct oc_kv_uuid *incarnation) {
    for (size_t at = 0; at < d->count; at++) {
        if (oc_kv_uuid_equal(&d->items[at].member.incarnation, incarnation)) {
            return &d->items[at];
        }
    }
    return NULL;
}

void oc_kv_departed_note_call(struct oc_kv_departed_member *e, enum oc_kv_departed_state outcome,
                              uint64_t now_ns) {
    OC_CHECK(outcome != OC_KV_DEPARTED_UNASKED && outcome != OC_KV_DEPARTED_WRITTEN_OFF);
    if (outcome != OC_KV_DEPARTED_SILENT || e->state < OC_KV_DEPARTED_SILENT) {
        e->state = outcome;
        e->silent_since_ns = now_ns;
    } else if (e->state == OC_KV_DEPARTED_SILENT &&
               now_ns - e->silent_since_ns >= OC_KV_SILENCE_NS) {
        e->state = OC_KV_DEPARTED_WRITTEN_OFF;
    }
}
