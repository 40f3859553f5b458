/* The shared-memory transport, for managers of one user in one network namespace. The requester
 * listens on an abstract Unix socket. When it opens a window, the source connects, passes its
 * pool's descriptor, and keeps the connection: the "link". The requester maps the pool read-only
 * and copies from it. It closes a link only when no copy uses it, and the kernel closes it when the
 * process ends. The end of a link therefore proves that nothing reads the window's holds. */
#ifndef OC_KV_TRANSFER_SHM_H
#define OC_KV_TRANSFER_SHM_H

#include "io/shm.h"
#include "kv/transfer/verify.h"

struct oc_kv_shm {
    struct oc_kv_transport transport;
    const struct oc_kv_verifier *verifier;
    const struct oc_shm *pool;
    /* At the source: the link of this window has ended. */
    void (*unlinked)(void *arg, const struct oc_kv_uuid *window);
    void *arg;

    struct oc_kv_uuid name;
    int listener;
    struct oc_fd_watch *watch;
    struct oc_list served;           /* our links as a source */
    struct oc_list accepted, mapped; /* as a requester, before and after the pool has arrived */
    size_t link_count;
};

/* The caller has set verifier, pool, unlinked and arg. Close it only if this succeeds. */
int oc_kv_shm_open(struct oc_kv_shm *shm, struct oc_error *err);
/* Ends all links; a running read keeps its own until it is done. `unlinked` is not called. */
void oc_kv_shm_close(struct oc_kv_shm *shm);

#endif
