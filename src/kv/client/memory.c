/* The client's shared memory: what the engine allocates, and the staging buffers. */
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "kv/client/device.h"
#include "proto/orbitkv_channel.pb-c.h"

#define STAGING_MAX      32u
#define STAGING_IDLE_MAX 8u

static int memory_new(size_t bytes, struct oc_kv_memory **ret, struct oc_error *err) {
    uint64_t machine = (uint64_t)sysconf(_SC_PHYS_PAGES) * (uint64_t)sysconf(_SC_PAGESIZE);

    if (bytes == 0 || bytes > machine) {
        return oc_error_set(err, bytes == 0 ? OC_E_INVALID : OC_E_EXHAUSTED,
                            "cannot allocate %zu bytes on a machine with %zu bytes of memory",
                            bytes, (size_t)machine);
    }
    struct oc_kv_memory *m = calloc(1, sizeof *m);
    if (m == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory");
    }
    /* Populating here charges the pages to the engine, not to the manager that first writes them.
     */
    int r = oc_shm_create(&m->shm, "orbitkv-engine", bytes, 0, err);
    if (r != 0 || (r = oc_shm_allocate(&m->shm, err)) != 0) {
        oc_shm_done(&m->shm);
        free(m);
        return r;
    }
    *ret = m;
    return 0;
}

static void memory_add(struct orbitkv_client *c, struct oc_kv_memory *m) {
    m->id = oc_kv_client_new_id(c);
    if (!m->staging) {
        c->memory_count++;
    }
    oc_list_push_back(&c->memories, &m->link);
}

void oc_kv_memory_free(struct orbitkv_client *c, struct oc_kv_memory *m) {
    oc_list_remove(&m->link);
    if (!m->staging) {
        c->memory_count--;
    }
    oc_kv_client_notify(c, m->announced,
                        (struct oc_kv_header){.op = OC_KV_OP_UNREGISTER, .id = m->id});
    oc_kv_staging_unpin(c, m);
    oc_shm_done(&m->shm);
    free(m);
}

int oc_kv_memory_announce(struct oc_kv_memory *m, struct oc_kv_link *l) {
    if (m->announced == l->serial) {
        return 0;
    }
    Orbitkv__V1__RegisterMemory memory = ORBITKV__V1__REGISTER_MEMORY__INIT;
    Orbitkv__V1__Control control = ORBITKV__V1__CONTROL__INIT;
    memory.id = m->id;
    memory.bytes = m->shm.bytes;
    control.register_memory = &memory;
    int r = oc_kv_link_control(l, &control.base, m->shm.fd);
    m->announced = r == 0 ? l->serial : 0;
    return r;
}

struct oc_kv_memory *oc_kv_memory_find(struct orbitkv_client *c, const void *base, uint64_t bytes) {
    oc_list_each (it, &c->memories) {
        struct oc_kv_memory *m = OC_CONTAINER(it, struct oc_kv_memory, link);
        uintptr_t offset = (uintptr_t)base - (uintptr_t)m->shm.base;

        if (!m->staging && offset < m->shm.bytes && bytes <= m->shm.bytes - offset) {
            return m;
        }
    }
    return NULL;
}

/* A manager that was stopped in the middle of a copy finishes it when it resumes, long after the
 * engine has reused the blocks. Replacing the mapping with a private one is atomic for the engine's
 * other threads and keeps the contents. A page is safe from the manager once we have written to it,
 * which each interrupted restore does to its destination before it ends. */
bool oc_kv_memory_detach(struct orbitkv_client *c) {
    bool any = false;

    oc_list_each (it, &c->memories) {
        struct oc_kv_memory *m = OC_CONTAINER(it, struct oc_kv_memory, link);

        if (m->restores > 0 && !m->detached) {
            OC_CHECK(mmap(m->shm.base, m->shm.bytes, PROT_READ | PROT_WRITE,
                          MAP_PRIVATE | MAP_FIXED | MAP_NORESERVE, m->shm.fd, 0) == m->shm.base);
            m->detached = any = true;
        }
    }
    return any;
}

int orbitkv_memory_alloc(struct orbitkv_client *c, size_t bytes, void **ret,
                         struct orbitkv_error *ret_err) {
    struct oc_kv_memory *m = NULL;
    struct oc_error err;
    int r = memory_new(bytes, &m, &err);

    if (m == NULL) {
        return oc_kv_public_error(r, &err, ret_err);
    }
    oc_kv_client_lock(c);
    memory_add(c, m);
    if (c->memory_count > ORBITKV_MAX_MEMORIES) {
        oc_kv_memory_free(c, m);
        r = oc_error_set(&err, OC_E_EXHAUSTED, "a client can have at most %d allocations",
                         ORBITKV_MAX_MEMORIES);
    } else {
        *ret = m->shm.base;
        /* Lets the manager map it ahead of time. The first request repeats this if it fails. */
        (void)(c->link != NULL && oc_kv_memory_announce(m, c->link) == 0);
    }
    oc_kv_client_unlock(c);
    return oc_kv_public_error(r, &err, ret_err);
}

void orbitkv_memory_free(struct orbitkv_client *c, void *memory) {
    if (memory != NULL) {
        oc_kv_client_lock(c);
        struct oc_kv_memory *m = oc_kv_memory_find(c, memory, 0);
        OC_CHECK(m != NULL && m->shm.base == memory && m->restores == 0);
        oc_kv_memory_free(c, m);
        oc_kv_client_unlock(c);
    }
}

/* ---- staging ---- */

static size_t count_staging(struct orbitkv_client *c, bool busy) {
    size_t count = 0;

    oc_list_each (it, &c->memories) {
        const struct oc_kv_memory *m = OC_CONTAINER(it, struct oc_kv_memory, link);

        if (m->staging && m->busy == busy) {
            count++;
        }
    }
    return count;
}

int oc_kv_staging_take(struct orbitkv_client *c, size_t bytes, struct oc_kv_memory **ret,
                       struct oc_error *err) {
    struct oc_kv_memory *m = NULL;

    oc_list_each_safe (it, tmp, &c->memories) {
        struct oc_kv_memory *idle = OC_CONTAINER(it, struct oc_kv_memory, link);

        if (idle->staging && !idle->busy) {
            if (idle->shm.bytes >= bytes) {
                idle->busy = true;
                *ret = idle;
                return 0;
            }
            oc_kv_memory_free(c, idle); /* the larger one replaces it */
        }
    }
    if (count_staging(c, true) >= STAGING_MAX) {
        return OC_AGAIN;
    }
    int r = memory_new(bytes, &m, err);
    if (m != NULL) {
        m->staging = m->busy = true;
        memory_add(c, m);
        *ret = m;
    }
    return r;
}

void oc_kv_staging_give(struct orbitkv_client *c, struct oc_kv_memory *m, bool reusable) {
    if (reusable && count_staging(c, false) < STAGING_IDLE_MAX) {
        m->busy = false;
    } else {
        oc_kv_memory_free(c, m);
    }
}
