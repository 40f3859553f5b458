/* The inside of a client: its current link, its namespaces and its shared memory. Namespaces and
 * memory are announced on a link when they are first used there, so reconnecting replays nothing.
 * Hold the lock for every function here. */
#ifndef OC_KV_CLIENT_CLIENT_H
#define OC_KV_CLIENT_CLIENT_H

#include <pthread.h>

#include "base/list.h"
#include "kv/client/link.h"
#include "kv/cuda/driver.h"
#include "orbitkv.h"

/* Shared memory: the engine's own, or a staging buffer. */
struct oc_kv_memory {
    struct oc_list link;
    struct oc_shm shm;
    uint32_t id;
    uint64_t announced; /* the serial of the link that knows it */
    unsigned restores;  /* pieces of operations that let the manager write to it */
    bool staging, busy;
    bool detached;             /* no longer shared with any manager; see oc_kv_client_fail */
    struct oc_cuda_gpu pinner; /* open if this staging buffer is pinned */
};

struct orbitkv_namespace {
    struct oc_list link;
    struct orbitkv_client *client;
    uint32_t id;
    uint64_t announced;
    uint8_t *identity;
    size_t identity_bytes;
    char *model, *details; /* each may be NULL */
    uint64_t block_bytes;
    size_t slot_count;
    uint64_t slot_bytes[];
};

struct orbitkv_feed {
    struct orbitkv_namespace *ns;
    const struct oc_kv_memory *memory; /* a struct oc_kv_removals */
};

struct orbitkv_client {
    pthread_mutex_t lock;
    char *given_path;                      /* NULL: one of the defaults */
    const char *_Atomic path;              /* of the latest connection */
    char instance[OC_KV_INSTANCE_MAX + 1]; /* empty: named after the process */
    uint64_t timeout_ns;
    unsigned forks;          /* the fork count of the process that owns `link` */
    struct oc_kv_link *link; /* NULL: not connected */
    bool suspect;            /* the last link timed out, and no manager has answered since */
    bool pinned;             /* ORBITKV_CONNECT_PINNED */
    _Atomic bool gpu_failed; /* a GPU copy has failed, here or in a manager */
    uint64_t last_serial, last_lease;
    uint64_t ids_issued;
    struct oc_list namespaces, memories, devices;
    struct oc_list retains;               /* the sets of the operations that retain */
    pid_t device_pid;                     /* the process that registered GPU memory, or 0 */
    size_t namespace_count, memory_count; /* without staging buffers */
};

void oc_kv_client_lock(struct orbitkv_client *c);
void oc_kv_client_unlock(struct orbitkv_client *c);

/* For a namespace or memory. Ids have 32 bits; after they wrap, those in use are skipped. */
uint32_t oc_kv_client_new_id(struct orbitkv_client *c);

/* A reference to the current link, which it opens if needed. */
int oc_kv_client_link(struct orbitkv_client *c, uint64_t now_ns, struct oc_kv_link **ret,
                      struct oc_error *err);
/* Reads the link's socket, and fails the link if the manager has gone. */
void oc_kv_client_check(struct orbitkv_client *c, struct oc_kv_link *l);
/* Fails the link, unless it has failed before. */
void oc_kv_client_fail(struct orbitkv_client *c, struct oc_kv_link *l, const struct oc_error *why);
/* Sends a request without a result, if the link with that serial is still current. */
void oc_kv_client_notify(struct orbitkv_client *c, uint64_t serial, struct oc_kv_header header);

/* These do nothing the second time, and return as oc_kv_link_control. */
int oc_kv_namespace_announce(struct orbitkv_namespace *ns, struct oc_kv_link *l);
int oc_kv_memory_announce(struct oc_kv_memory *m, struct oc_kv_link *l);

/* The engine's shared memory that contains this range, or NULL. */
struct oc_kv_memory *oc_kv_memory_find(struct orbitkv_client *c, const void *base, uint64_t bytes);
/* A staging buffer of at least `bytes`. OC_AGAIN if too many are in use. */
int oc_kv_staging_take(struct orbitkv_client *c, size_t bytes, struct oc_kv_memory **ret,
                       struct oc_error *err);
/* Not `reusable` if a manager may still use it. */
void oc_kv_staging_give(struct orbitkv_client *c, struct oc_kv_memory *m, bool reusable);
void oc_kv_memory_free(struct orbitkv_client *c, struct oc_kv_memory *m);
/* Makes every memory that a restore is writing private to this process. False if none is. */
bool oc_kv_memory_detach(struct orbitkv_client *c);

/* OC_E_UNAVAILABLE if the feed has ended. */
int oc_kv_feed_check(const struct orbitkv_feed *feed, struct oc_error *err);

/* Converts a result for the public interface. Needs no lock. */
int oc_kv_public_error(int code, const struct oc_error *from, struct orbitkv_error *to);

#endif
