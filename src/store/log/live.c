/* Live bytes by segment: a counter for each id, in pages that are made when a segment is and
 * dropped when all of theirs are gone. Ids only grow, so the counters in use are a window that
 * moves.
 *
 * No lock: a counter is touched only for entries that name its segment, and a segment goes only
 * when no entry names it any more. */
#include <stdlib.h>
#include <sys/mman.h>

#include "base/check.h"
#include "store/log/seglog.h"

#define PAGES (UINT64_C(1) << 20) /* of OC_LIVE_PAGE ids: all of 32 bits */

int oc_live_init(struct oc_live *t) {
    /* Untouched, it costs address space only. calloc would clear all 8 MiB of a reused block. */
    void *table = mmap(NULL, PAGES * sizeof *t->pages, PROT_READ | PROT_WRITE,
                       MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

    t->pages = table == MAP_FAILED ? NULL : table;
    return t->pages == NULL ? OC_E_EXHAUSTED : 0;
}

void oc_live_done(struct oc_live *t) {
    if (t->pages == NULL) {
        return;
    }
    for (uint64_t i = 0; i < atomic_load(&t->page_count); i++) {
        free(atomic_load(&t->pages[i]));
    }
    OC_CHECK(munmap(t->pages, PAGES * sizeof *t->pages) == 0);
    t->pages = NULL;
}

static _Atomic uint64_t *counter(struct oc_live *t, uint64_t segment) {
    _Atomic uint64_t *page =
        atomic_load_explicit(&t->pages[oc_id_short(segment) / OC_LIVE_PAGE], memory_order_acquire);

    return page == NULL ? NULL : &page[segment % OC_LIVE_PAGE];
}

int oc_live_ensure(struct oc_live *t, uint64_t segment) {
    _Atomic uint64_t *none = NULL;

    if (counter(t, segment) != NULL) {
        return 0;
    }
    _Atomic uint64_t *page = calloc(OC_LIVE_PAGE, sizeof *page);
    if (page == NULL) {
        return OC_E_EXHAUSTED;
    }
    if (!atomic_compare_exchange_strong(&t->pages[oc_id_short(segment) / OC_LIVE_PAGE], &none,
                                        page)) {
        free(page);
    }
    uint64_t count = atomic_load(&t->page_count), want = oc_id_short(segment) / OC_LIVE_PAGE + 1;
    while (count < want && !atomic_compare_exchange_weak(&t->page_count, &count, want)) {
    }
    return 0;
}

uint64_t oc_live_bytes(struct oc_live *t, uint64_t segment) {
    _Atomic uint64_t *c = counter(t, segment);

    return c == NULL ? 0 : atomic_load_explicit(c, memory_order_acquire);
}

void oc_live_add(struct oc_live *t, uint64_t segment, uint64_t bytes) {
    _Atomic uint64_t *c = counter(t, segment);

    if (OC_COUNT(c != NULL)) {
        atomic_fetch_add_explicit(c, bytes, memory_order_release);
        atomic_fetch_add_explicit(&t->total, bytes, memory_order_relaxed);
    }
}

void oc_live_sub(struct oc_live *t, uint64_t segment, uint64_t bytes) {
    _Atomic uint64_t *c = counter(t, segment);

    if (OC_COUNT(c != NULL)) {
        atomic_fetch_sub_explicit(c, bytes, memory_order_release);
        atomic_fetch_sub_explicit(&t->total, bytes, memory_order_relaxed);
    }
}

void oc_live_each(struct oc_live *t, void (*each)(void *arg, uint32_t segment, uint64_t bytes),
                  void *arg) {
    for (uint64_t i = 0; i < atomic_load(&t->page_count); i++) {
        _Atomic uint64_t *page = atomic_load(&t->pages[i]);

        for (uint32_t k = 0; page != NULL && k < OC_LIVE_PAGE; k++) {
            uint64_t bytes = atomic_load(&page[k]);

            if (bytes != 0) {
                each(arg, (uint32_t)(i * OC_LIVE_PAGE + k), bytes);
            }
        }
    }
}

void oc_live_trim(struct oc_live *t, uint64_t segment) {
    for (uint64_t i = oc_id_short(segment) / OC_LIVE_PAGE; i-- > 0;) {
        _Atomic uint64_t *page = atomic_exchange(&t->pages[i], NULL);

        if (page == NULL) {
            break; /* those before went earlier */
        }
        free(page);
    }
}

void oc_live_clear(struct oc_live *t) {
    for (uint64_t i = 0; i < atomic_load(&t->page_count); i++) {
        _Atomic uint64_t *page = atomic_load(&t->pages[i]);

        for (uint32_t k = 0; page != NULL && k < OC_LIVE_PAGE; k++) {
            atomic_store(&page[k], 0);
        }
    }
    atomic_store(&t->total, 0);
    atomic_store(&t->key_cost, 0);
    atomic_store(&t->lost_key_cost, 0);
    atomic_store(&t->commits, 0);
    atomic_store(&t->files, 0);
    atomic_store(&t->files_kept, 0);
}
