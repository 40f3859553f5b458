/* Pages and bodies of the tier. Extents are runs of 2^order blocks, aligned to their size within a
 * page; a page's free blocks are a mask of 16 bits, so that merging is no step of its own. */
#include "store/tier/tier_mem.h"

#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#include "base/check.h"
#include "base/err.h"

#define BLOCKS       16u /* of a page */
#define ALL_FREE     UINT16_MAX
#define PAGES_A_SLAB (uint32_t)(OC_TIER_SLAB / OC_TIER_PAGE)
/* The first slabs come without huge pages, so that a tier that holds little takes little. */
#define SMALL_SLABS 16u
/* Block numbers have 29 bits: 2 TiB. */
static_assert(OC_TIER_MEMORY_MAX / OC_TIER_BLOCK <= UINT64_C(1) << 29, "extents name blocks");

int oc_tier_mem_init(struct oc_tier_mem *m, uint64_t limit_bytes) {
    uint64_t slabs = limit_bytes / OC_TIER_SLAB;

    memset(m, 0, sizeof *m);
    if (limit_bytes > OC_TIER_MEMORY_MAX || slabs == 0) {
        return OC_E_INVALID;
    }
    m->page_limit = (uint32_t)(slabs * PAGES_A_SLAB);
    m->pages = calloc(m->page_limit, sizeof *m->pages);
    m->mapping_bytes = (size_t)(slabs + 1) * OC_TIER_SLAB;
    m->mapping =
        mmap(NULL, m->mapping_bytes, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (m->pages == NULL || m->mapping == MAP_FAILED) {
        if (m->mapping != MAP_FAILED) {
            (void)munmap(m->mapping, m->mapping_bytes);
        }
        free(m->pages);
        return OC_E_EXHAUSTED;
    }
    uintptr_t at = ((uintptr_t)m->mapping + OC_TIER_SLAB - 1) / OC_TIER_SLAB * OC_TIER_SLAB;
    m->base = (uint8_t *)at;
    m->free_pages = OC_TIER_NO_PAGE;
    for (unsigned i = 0; i < OC_TIER_ORDERS; i++) {
        m->partial[i] = OC_TIER_NO_PAGE;
    }
    pthread_mutex_init(&m->mu, NULL);
    return 0;
}

void oc_tier_mem_done(struct oc_tier_mem *m) {
    OC_CHECK(atomic_load(&m->bodies) == 0);
    (void)munmap(m->mapping, m->mapping_bytes); /* ours, whole */
    free(m->pages);
    pthread_mutex_destroy(&m->mu);
}

/* ---- pages; mu held from here on ---- */

static bool grow(struct oc_tier_mem *m) {
    uint8_t *slab = oc_tier_page_at(m, m->pages_grown);

    if (m->pages_grown == m->page_limit ||
        mprotect(slab, OC_TIER_SLAB, PROT_READ | PROT_WRITE) != 0) {
        return false;
    }
    if (m->pages_grown >= SMALL_SLABS * PAGES_A_SLAB) {
        (void)madvise(slab, OC_TIER_SLAB, MADV_HUGEPAGE); /* only faster */
    }
    for (uint32_t i = PAGES_A_SLAB; i-- > 0;) {
        struct oc_tier_page *p = &m->pages[m->pages_grown + i];

        *p = (struct oc_tier_page){.next = m->free_pages, .order = OC_TIER_ORDERS};
        m->free_pages = m->pages_grown + i;
    }
    m->pages_grown += PAGES_A_SLAB;
    atomic_store_explicit(&m->mapped_bytes, m->pages_grown * OC_TIER_PAGE, memory_order_relaxed);
    return true;
}

static void count_used(struct oc_tier_mem *m, int64_t bytes) {
    atomic_fetch_add_explicit(&m->used_bytes, (uint64_t)bytes, memory_order_relaxed);
}

static uint32_t take_page(struct oc_tier_mem *m) {
    if (m->free_pages == OC_TIER_NO_PAGE && !grow(m)) {
        return OC_TIER_NO_PAGE;
    }
    uint32_t page = m->free_pages;
    m->free_pages = m->pages[page].next;
    return page;
}

static void give_page(struct oc_tier_mem *m, uint32_t page) {
    m->pages[page] = (struct oc_tier_page){.next = m->free_pages, .order = OC_TIER_ORDERS};
    m->free_pages = page;
}

/* ---- extents ---- */

/* Blocks at which a free run of 2^order begins that is aligned to its size. */
static uint32_t runs(uint16_t free_mask, unsigned order) {
    static const uint32_t aligned[OC_TIER_ORDERS] = {0xffff, 0x5555, 0x1111, 0x0101, 0x0001};
    uint32_t m = free_mask;

    for (unsigned i = 0; i < order; i++) {
        m &= m >> (1u << i);
    }
    return m & aligned[order];
}

static void unlink_page(struct oc_tier_mem *m, uint32_t page) {
    struct oc_tier_page *p = &m->pages[page];

    if (p->order == OC_TIER_ORDERS) {
        return;
    }
    if (p->prev == OC_TIER_NO_PAGE) {
        m->partial[p->order] = p->next;
    } else {
        m->pages[p->prev].next = p->next;
    }
    if (p->next != OC_TIER_NO_PAGE) {
        m->pages[p->next].prev = p->prev;
    }
    p->order = OC_TIER_ORDERS;
}

/* The page's free blocks have changed: into the list where it belongs. */
static void relink_page(struct oc_tier_mem *m, uint32_t page) {
    struct oc_tier_page *p = &m->pages[page];
    unsigned order = OC_TIER_ORDERS;

    unlink_page(m, page);
    if (p->free_mask == ALL_FREE) {
        give_page(m, page);
        return;
    }
    while (order > 0 && runs(p->free_mask, order - 1) == 0) {
        order--;
    }
    if (order == 0) {
        return; /* full */
    }
    p->order = (uint8_t)(order - 1);
    p->prev = OC_TIER_NO_PAGE;
    p->next = m->partial[p->order];
    if (p->next != OC_TIER_NO_PAGE) {
        m->pages[p->next].prev = page;
    }
    m->partial[p->order] = page;
}

static uint16_t mask_of(unsigned block, unsigned order) {
    return (uint16_t)(((1u << (1u << order)) - 1) << block);
}

/* An extent of this order, or of a smaller one when there is none: *ret names it. */
static bool take_extent(struct oc_tier_mem *m, unsigned order, uint32_t *ret) {
    uint32_t page = OC_TIER_NO_PAGE;

    for (unsigned o = order; o < OC_TIER_ORDERS && page == OC_TIER_NO_PAGE; o++) {
        page = m->partial[o];
    }
    if (page == OC_TIER_NO_PAGE) {
        page = take_page(m);
        if (page != OC_TIER_NO_PAGE) {
            m->pages[page].free_mask = ALL_FREE;
        }
    }
    while (page == OC_TIER_NO_PAGE && order > 0) {
        page = m->partial[--order];
    }
    if (page == OC_TIER_NO_PAGE) {
        return false;
    }
    unsigned block = (unsigned)__builtin_ctz(runs(m->pages[page].free_mask, order));
    m->pages[page].free_mask = (uint16_t)(m->pages[page].free_mask & ~mask_of(block, order));
    relink_page(m, page);
    *ret = (page * BLOCKS + block) << 3 | order;
    return true;
}

static void give_extent(struct oc_tier_mem *m, uint32_t extent) {
    unsigned order = extent & 7;
    uint32_t page = (extent >> 3) / BLOCKS;
    uint16_t mask = mask_of((extent >> 3) % BLOCKS, order);

    OC_CHECK((m->pages[page].free_mask & mask) == 0);
    m->pages[page].free_mask |= mask;
    relink_page(m, page);
}

/* ---- with the mutex taken here ---- */

uint32_t oc_tier_page_get(struct oc_tier_mem *m) {
    pthread_mutex_lock(&m->mu);
    uint32_t page = take_page(m);
    pthread_mutex_unlock(&m->mu);
    if (page != OC_TIER_NO_PAGE) {
        count_used(m, (int64_t)OC_TIER_PAGE);
    }
    return page;
}

void oc_tier_page_put(struct oc_tier_mem *m, uint32_t page) {
    pthread_mutex_lock(&m->mu);
    give_page(m, page);
    pthread_mutex_unlock(&m->mu);
    count_used(m, -(int64_t)OC_TIER_PAGE);
}

static uint8_t *extent_at(const struct oc_tier_mem *m, uint32_t extent) {
    return m->base + (extent >> 3) * OC_TIER_BLOCK;
}

static size_t extent_bytes(uint32_t extent) {
    return OC_TIER_BLOCK << (extent & 7);
}

size_t oc_tier_body_bytes(size_t len_bytes) {
    size_t bytes = OC_TIER_BODY_ROOM + len_bytes;

    return (bytes + OC_TIER_BLOCK - 1) / OC_TIER_BLOCK * OC_TIER_BLOCK;
}

static void give_extents(struct oc_tier_mem *m, const uint32_t *extents, uint32_t count,
                         uint32_t blocks) {
    pthread_mutex_lock(&m->mu);
    for (uint32_t i = 0; i < count; i++) {
        give_extent(m, extents[i]);
    }
    pthread_mutex_unlock(&m->mu);
    count_used(m, -(int64_t)(blocks * OC_TIER_BLOCK));
}

static void body_release(struct oc_ref *ref) {
    struct oc_tier_body *b = OC_CONTAINER(ref, struct oc_tier_body, ref);
    struct oc_tier_mem *m = b->mem;
    uint32_t extents[OC_TIER_EXTENTS_MAX];

    /* The list lies in the memory that it gives back. */
    memcpy(extents, b->extents, b->count * sizeof extents[0]);
    give_extents(m, extents, b->count, b->blocks);
    atomic_fetch_sub_explicit(&m->bodies, 1, memory_order_release);
}

/* The largest order that fits into so many blocks. */
static unsigned order_for(uint32_t blocks) {
    unsigned order = 31u - (unsigned)__builtin_clz(blocks);

    return order < OC_TIER_ORDERS ? order : OC_TIER_ORDERS - 1;
}

struct oc_tier_body *oc_tier_body_new(struct oc_tier_mem *m, size_t len_bytes) {
    uint32_t extents[OC_TIER_EXTENTS_MAX], count = 0, taken = 0;
    uint32_t blocks = (uint32_t)(oc_tier_body_bytes(len_bytes) / OC_TIER_BLOCK);

    pthread_mutex_lock(&m->mu);
    while (taken < blocks && count < OC_TIER_EXTENTS_MAX &&
           take_extent(m, order_for(blocks - taken), &extents[count])) {
        taken += 1u << (extents[count++] & 7);
    }
    pthread_mutex_unlock(&m->mu);
    count_used(m, (int64_t)(taken * OC_TIER_BLOCK));
    if (taken < blocks) {
        give_extents(m, extents, count, taken);
        return NULL;
    }
    struct oc_tier_body *b = (struct oc_tier_body *)(void *)extent_at(m, extents[0]);
    oc_ref_init(&b->ref, body_release);
    b->mem = m;
    b->len = len_bytes;
    b->blocks = blocks;
    b->count = count;
    memcpy(b->extents, extents, count * sizeof extents[0]);
    atomic_fetch_add_explicit(&m->bodies, 1, memory_order_relaxed);
    return b;
}

struct oc_span oc_tier_body_piece(const struct oc_tier_body *b, uint64_t offset) {
    uint64_t at = offset + OC_TIER_BODY_ROOM;

    if (offset >= b->len) {
        return OC_SPAN_EMPTY;
    }
    for (uint32_t i = 0; i < b->count; i++) {
        size_t n = extent_bytes(b->extents[i]);

        if (at < n) {
            size_t rest = n - (size_t)at;

            rest = rest < b->len - offset ? rest : (size_t)(b->len - offset);
            return oc_span(extent_at(b->mem, b->extents[i]) + at, rest);
        }
        at -= n;
    }
    OC_CHECK(at == 0);
    return OC_SPAN_EMPTY;
}

void oc_tier_body_write(struct oc_tier_body *b, uint64_t offset, struct oc_span bytes) {
    OC_CHECK(offset <= b->len && bytes.len <= b->len - offset);
    while (bytes.len > 0) {
        struct oc_span to = oc_tier_body_piece(b, offset);
        size_t n = to.len < bytes.len ? to.len : bytes.len;

        memcpy((uint8_t *)(uintptr_t)to.p, bytes.p, n);
        offset += n;
        bytes = oc_span(bytes.p + n, bytes.len - n);
    }
}
