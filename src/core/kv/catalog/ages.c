/* The ticks are in the heap's array and a node's children lie side by side, so moving down a
 * level reads no replica. */
#include "core/kv/catalog/ages.h"

#include <stdlib.h>

#include "base/check.h"

#define CHILDREN  8u
#define MIN_SLOTS 4u

static size_t page_count(const struct oc_kv_ages *a) {
    return (a->capacity + OC_KV_PAGE_AGES - 1) / OC_KV_PAGE_AGES;
}

void oc_kv_ages_done(struct oc_kv_ages *a) {
    for (size_t i = 0; i < page_count(a); i++) {
        free(a->pages[i]);
    }
    free(a->pages);
    *a = (struct oc_kv_ages){0};
}

/* Of a heap with one page. */
static bool resize(struct oc_kv_ages *a) {
    size_t capacity = a->count + a->count / 4 + MIN_SLOTS;

    capacity = capacity < OC_KV_PAGE_AGES ? capacity : OC_KV_PAGE_AGES;
    struct oc_kv_age *page = realloc(a->pages[0], capacity * sizeof *page);
    if (page != NULL) {
        a->pages[0] = page;
        a->capacity = capacity;
    }
    return page != NULL;
}

static bool add_page(struct oc_kv_ages *a, size_t slots) {
    size_t count = page_count(a);
    struct oc_kv_age **pages = realloc(a->pages, (count + 1) * sizeof(void *));

    if (pages == NULL) {
        return false;
    }
    a->pages = pages;
    pages[count] = malloc(slots * sizeof **pages);
    a->capacity += pages[count] != NULL ? slots : 0;
    return pages[count] != NULL;
}

bool oc_kv_ages_reserve(struct oc_kv_ages *a) {
    if (a->count < a->capacity) {
        return true;
    }
    if (a->count >= INT32_MAX) {
        return false;
    }
    if (a->capacity > 0 && a->capacity < OC_KV_PAGE_AGES) {
        return resize(a);
    }
    return add_page(a, a->capacity == 0 ? MIN_SLOTS : OC_KV_PAGE_AGES);
}

static void place(struct oc_kv_ages *a, const struct oc_kv_records *all, size_t at,
                  struct oc_kv_age age) {
    *oc_kv_age_at(a, at) = age;
    oc_kv_record_at(all, age.replica)->position = at & INT32_MAX;
}

static size_t oldest_child(const struct oc_kv_ages *a, size_t first) {
    size_t oldest = first;

    for (size_t i = first + 1; i < first + CHILDREN && i < a->count; i++) {
        oldest =
            oc_kv_tick_before(oc_kv_age_at(a, i)->tick, oc_kv_age_at(a, oldest)->tick) ? i : oldest;
    }
    return oldest;
}

void oc_kv_ages_set(struct oc_kv_ages *a, const struct oc_kv_records *all, size_t position,
                    struct oc_kv_age age) {
    size_t at = position;

    OC_CHECK(at < a->count);
    while (at > 0 && oc_kv_tick_before(age.tick, oc_kv_age_at(a, (at - 1) / CHILDREN)->tick)) {
        place(a, all, at, *oc_kv_age_at(a, (at - 1) / CHILDREN));
        at = (at - 1) / CHILDREN;
    }
    while (at >= position && at * CHILDREN + 1 < a->count) {
        size_t child = oldest_child(a, at * CHILDREN + 1);

        if (!oc_kv_tick_before(oc_kv_age_at(a, child)->tick, age.tick)) {
            break;
        }
        place(a, all, at, *oc_kv_age_at(a, child));
        at = child;
    }
    place(a, all, at, age);
}

void oc_kv_ages_add(struct oc_kv_ages *a, const struct oc_kv_records *all, struct oc_kv_age age) {
    OC_CHECK(a->count < a->capacity);
    oc_kv_ages_set(a, all, a->count++, age);
}

void oc_kv_ages_limit(struct oc_kv_ages *a, const struct oc_kv_records *all, uint32_t now) {
    if (a->count == 0) {
        return;
    }
    const struct oc_kv_age oldest = *oc_kv_age_at(a, 0);
    uint32_t tick = oc_kv_tick_limited(oldest.tick, now);
    if (tick != oldest.tick) {
        oc_kv_ages_set(a, all, 0, (struct oc_kv_age){tick, oldest.replica});
    }
}

void oc_kv_ages_remove(struct oc_kv_ages *a, const struct oc_kv_records *all, size_t position) {
    OC_CHECK(position < a->count);
    if (position < --a->count) {
        oc_kv_ages_set(a, all, position, *oc_kv_age_at(a, a->count));
    }
    if (a->count == 0) {
        oc_kv_ages_done(a);
    } else if (a->capacity > OC_KV_PAGE_AGES) {
        if (a->capacity - a->count > OC_KV_PAGE_AGES + OC_KV_PAGE_AGES / 8) {
            free(a->pages[page_count(a) - 1]);
            a->capacity -= OC_KV_PAGE_AGES;
        }
    } else if (a->capacity > a->count + a->count / 2 + 2 * (size_t)MIN_SLOTS) {
        (void)resize(a); /* or it stays larger */
    }
}
