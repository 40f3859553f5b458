/* The ticks are in the heap's array and a node's children fill one cache line, so moving down a
 * level reads no replica and costs about one cache miss. */
#include "core/catalog/ages.h"

#include <stdlib.h>

#include "base/check.h"

#define CHILDREN  8u
#define MIN_SLOTS 4u

static bool resize(struct oc_kv_ages *a, size_t capacity) {
    struct oc_kv_age *slots = realloc(a->slots, capacity * sizeof *slots);

    if (slots != NULL) {
        a->slots = slots;
        a->capacity = capacity;
    }
    return slots != NULL;
}

bool oc_kv_ages_reserve(struct oc_kv_ages *a) {
    return a->count < a->capacity || resize(a, a->count + a->count / 4 + MIN_SLOTS);
}

static void place(struct oc_kv_ages *a, const struct oc_kv_records *all, size_t at,
                  struct oc_kv_age age) {
    a->slots[at] = age;
    oc_kv_record_at(all, age.replica)->position = (uint32_t)at;
}

static size_t oldest_child(const struct oc_kv_ages *a, size_t first) {
    size_t oldest = first;

    for (size_t i = first + 1; i < first + CHILDREN && i < a->count; i++) {
        oldest = oc_kv_tick_before(a->slots[i].tick, a->slots[oldest].tick) ? i : oldest;
    }
    return oldest;
}

void oc_kv_ages_set(struct oc_kv_ages *a, const struct oc_kv_records *all, size_t position,
                    struct oc_kv_age age) {
    size_t at = position;

    OC_CHECK(at < a->count);
    while (at > 0 && oc_kv_tick_before(age.tick, a->slots[(at - 1) / CHILDREN].tick)) {
        place(a, all, at, a->slots[(at - 1) / CHILDREN]);
        at = (at - 1) / CHILDREN;
    }
    while (at >= position && at * CHILDREN + 1 < a->count) {
        size_t child = oldest_child(a, at * CHILDREN + 1);

        if (!oc_kv_tick_before(a->slots[child].tick, age.tick)) {
            break;
        }
        place(a, all, at, a->slots[child]);
        at = child;
    }
    place(a, all, at, age);
}

void oc_kv_ages_add(struct oc_kv_ages *a, const struct oc_kv_records *all, struct oc_kv_age age) {
    OC_CHECK(a->count < a->capacity);
    oc_kv_ages_set(a, all, a->count++, age);
}

void oc_kv_ages_remove(struct oc_kv_ages *a, const struct oc_kv_records *all, size_t position) {
    OC_CHECK(position < a->count);
    if (position < --a->count) {
        oc_kv_ages_set(a, all, position, a->slots[a->count]);
    }
    if (a->count == 0) {
        free(a->slots);
        *a = (struct oc_kv_ages){0};
    } else if (a->capacity > a->count + a->count / 2 + 2 * (size_t)MIN_SLOTS) {
        (void)resize(a, a->count + a->count / 4 + MIN_SLOTS); /* or it stays larger */
    }
}
