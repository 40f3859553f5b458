/* Small memory for nghttp2: it takes and gives back about a dozen small objects per request, in
 * bursts that glibc's thread cache is too small for. Each worker and each
 * channel keeps free objects by size; all its sessions share them. */
#include <stdlib.h>
#include <string.h>

#include "base/mem.h"
#include "rpc/h2_mem.h"

#define CLASS_BYTES 32u /* sizes are rounded up to this */

/* In front of every object; 16 bytes keep the alignment that malloc promises. */
struct h2_mem_head {
    _Alignas(16) union {
        struct h2_mem_head *next; /* while free */
        size_t size_class;        /* H2_MEM_CLASSES: straight from malloc */
    };
};

static size_t class_of(size_t size) {
    return size == 0 ? 0 : (size - 1) / CLASS_BYTES;
}

static void *mem_malloc(size_t size, void *user) {
    struct h2_mem *mem = user;
    size_t c = class_of(size);
    struct h2_mem_head *h;

    if (c >= H2_MEM_CLASSES) {
        h = size > SIZE_MAX - sizeof *h ? NULL : malloc(sizeof *h + size);
        c = H2_MEM_CLASSES;
    } else if ((h = mem->free[c]) != NULL) {
        mem->free[c] = h->next;
        __builtin_prefetch(h->next, 1);
        mem->kept[c]--;
    } else {
        h = malloc(sizeof *h + (c + 1) * CLASS_BYTES);
    }
    if (h == NULL) {
        return NULL;
    }
    h->size_class = c;
    return h + 1;
}

static void mem_free(void *p, void *user) {
    struct h2_mem *mem = user;

    if (p == NULL) {
        return;
    }
    struct h2_mem_head *h = (struct h2_mem_head *)p - 1;
    size_t c = h->size_class;
    if (c == H2_MEM_CLASSES || (mem->kept[c] + 1) * (c + 1) * CLASS_BYTES > mem->keep_bytes) {
        free(h);
        return;
    }
    h->next = mem->free[c];
    mem->free[c] = h;
    mem->kept[c]++;
}

static void *mem_calloc(size_t n, size_t size, void *user) {
    size_t total;
    void *p = oc_mul_ok(n, size, &total) ? mem_malloc(total, user) : NULL;

    if (p != NULL) {
        memset(p, 0, total);
    }
    return p;
}

static void *mem_realloc(void *p, size_t size, void *user) {
    if (p == NULL) {
        return mem_malloc(size, user);
    }
    struct h2_mem_head *h = (struct h2_mem_head *)p - 1;
    if (h->size_class == H2_MEM_CLASSES && class_of(size) >= H2_MEM_CLASSES) {
        h = size > SIZE_MAX - sizeof *h ? NULL : realloc(h, sizeof *h + size);
        return h != NULL ? h + 1 : NULL;
    }
    size_t have = h->size_class == H2_MEM_CLASSES ? size : (h->size_class + 1) * CLASS_BYTES;
    if (size <= have && h->size_class != H2_MEM_CLASSES) {
        return p;
    }
    void *q = mem_malloc(size, user);
    if (q != NULL) {
        /* From malloc to a class means that it shrinks: size bytes are there. */
        memcpy(q, p, have < size ? have : size);
        mem_free(p, user);
    }
    return q;
}

void h2_mem_init(struct h2_mem *mem, size_t keep_bytes, nghttp2_mem *ret) {
    *mem = (struct h2_mem){.keep_bytes = keep_bytes};
    *ret = (nghttp2_mem){mem, mem_malloc, mem_free, mem_calloc, mem_realloc};
}

void h2_mem_done(struct h2_mem *mem) {
    for (size_t c = 0; c < H2_MEM_CLASSES; c++) {
        while (mem->free[c] != NULL) {
            struct h2_mem_head *h = mem->free[c];

            mem->free[c] = h->next;
            free(h);
        }
    }
}
