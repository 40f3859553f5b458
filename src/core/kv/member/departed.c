/* An array in the order of departure. It is usually empty. */
#include "core/kv/member/departed.h"

#include <stdlib.h>

#include "base/check.h"
#include "base/hash.h"
#include "base/minmax.h"
#include "core/kv/member/record.h"

/* All members depart at once when etcd loses its data. */
#define ENTRIES_MAX OC_KV_MEMBERS_MAX

void oc_kv_departed_done(struct oc_kv_departed *d) {
    free(d->items);
    *d = (struct oc_kv_departed){0};
}

static bool is_pending(const struct oc_kv_member *member) {
    return (member->features & OC_KV_FEATURE_PENDING) != 0;
}

/* A pending manager may have the address of the member that it waits for, whose epoch is lower. */
static bool is_replaced_by(const struct oc_kv_member *old, const struct oc_kv_member *member) {
    if (is_pending(old)) {
        return strcmp(old->endpoint, member->endpoint) == 0 && member->epoch >= old->epoch;
    }
    return strcmp(old->endpoint, member->endpoint) == 0;
}

static bool is_replaced(const struct oc_kv_member *old, const struct oc_kv_member_view *view) {
    struct oc_span node_id;
    void *value;

    for (size_t at = 0; oc_map_next(&view->by_node, &at, &node_id, &value);) {
        if (is_replaced_by(old, value)) {
            return true;
        }
    }
    return false;
}

/* Of the entry of its kind at its address, or `d->count`. */
static size_t position(const struct oc_kv_departed *d, const struct oc_kv_member *member) {
    size_t at = 0;

    while (at < d->count && (strcmp(d->items[at].member.endpoint, member->endpoint) != 0 ||
                             is_pending(&d->items[at].member) != is_pending(member))) {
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

static void append(struct oc_kv_departed *d, const struct oc_kv_member *member,
                   uint64_t silence_ends_ns) {
    if (d->count == d->capacity) {
        grow(d);
    }
    if (d->count == d->capacity) {
        remove_at(d, victim(d));
    }
    if (OC_COUNT(d->count < d->capacity)) {
        d->items[d->count++] =
            (struct oc_kv_departed_member){.member = *member, .silence_ends_ns = silence_ends_ns};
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
    remove_at(d, position(d, member));
    if (!member->said_goodbye) {
        append(d, member, now_ns + OC_KV_SILENCE_NS);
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
                                const struct oc_kv_member *member, uint64_t silence_ends_ns) {
    struct oc_kv_departed_member *e = oc_kv_departed_find(d, &member->incarnation);

    if (e != NULL && !e->has_answered) { /* we may have seen it leave late, after an outage */
        e->silence_ends_ns = oc_min(e->silence_ends_ns, silence_ends_ns);
    } else if (position(d, member) == d->count && !is_replaced(member, view)) {
        append(d, member, silence_ends_ns);
    }
}

/* Its time begins when its key has gone. */
static void forget_key(struct oc_kv_departed_member *e, uint64_t now_ns) {
    if (e->key_revision != 0) {
        e->key_revision = 0;
        e->silence_ends_ns = now_ns + OC_KV_SILENCE_NS;
    }
}

void oc_kv_departed_note_pending(struct oc_kv_departed *d, const struct oc_kv_member_view *view,
                                 const struct oc_etcd_kv *kv, uint64_t now_ns) {
    uint64_t key_hash = oc_hash_key(kv->key);
    struct oc_kv_member member;

    for (size_t at = 0; at < d->count; at++) {
        if (d->items[at].key_hash == key_hash) {
            forget_key(&d->items[at], now_ns);
        }
    }
    if (kv->deleted || oc_kv_member_decode(kv->value, &member) != 0) {
        return;
    }
    bool is_goodbye = !is_pending(&member);
    member.features |= OC_KV_FEATURE_PENDING;
    remove_at(d, position(d, &member));
    if (is_goodbye || is_replaced(&member, view)) {
        return;
    }
    append(d, &member, now_ns + OC_KV_SILENCE_NS);
    size_t at = position(d, &member);
    if (at < d->count) {
        d->items[at].key_hash = key_hash;
        d->items[at].key_revision = kv->mod_revision;
    }
}

void oc_kv_departed_forget_keys(struct oc_kv_departed *d, uint64_t now_ns) {
    for (size_t at = 0; at < d->count; at++) {
        forget_key(&d->items[at], now_ns);
    }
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
    if (outcome == OC_KV_DEPARTED_SILENT && e->state == OC_KV_DEPARTED_GONE) {
        return;
    }
    e->state = outcome;
    if (outcome == OC_KV_DEPARTED_RUNNING) {
        e->has_answered = true;
        e->silence_ends_ns = now_ns + OC_KV_SILENCE_NS;
    } else if (outcome == OC_KV_DEPARTED_SILENT && now_ns >= e->silence_ends_ns) {
        e->state = OC_KV_DEPARTED_WRITTEN_OFF;
    }
}
