/* The manager's transports: which ones it runs, and their start and stop. Our TCP always runs, so
 * any two managers have one in common. */
#ifndef OC_KV_TRANSFER_TRANSPORTS_H
#define OC_KV_TRANSFER_TRANSPORTS_H

#include "kv/transfer/mooncake.h"
#include "kv/transfer/shm.h"
#include "kv/transfer/source.h"

/* In the order of the words of --transport. */
enum oc_kv_transport_choice {
    OC_KV_CHOOSE_AUTO,
    OC_KV_CHOOSE_TCP,
    OC_KV_CHOOSE_SHM,
    OC_KV_CHOOSE_MOONCAKE
};

struct oc_kv_transports_config {
    enum oc_kv_transport_choice choice;
    bool force_tcp;         /* MC_FORCE_TCP */
    struct oc_kv_nics nics; /* the RDMA devices to use */
    unsigned verify_threads;
};

struct oc_kv_transports {
    struct oc_kv_transports_config cfg;
    struct oc_te te; /* `engine` is NULL unless Mooncake runs */
    bool te_loaded;  /* its code and threads are in the process, even if it failed to start */
    struct oc_error no_rdma; /* unless its code is 0: why it lacks the RDMA that was expected */
    bool rdma_unused;        /* the host has RDMA, and no transport was chosen */
    struct oc_kv_verifier verifier;
    struct oc_kv_shm shm;
};

/* Loads Mooncake if it is wanted. Call it before other threads start. `t` is zeroed. */
int oc_kv_transports_load(struct oc_kv_transports *t, const struct oc_kv_transports_config *cfg,
                          const char *addr, struct oc_error *err);
/* Starts Mooncake if it was loaded. */
int oc_kv_transports_start(struct oc_kv_transports *t, const struct oc_shm *pool,
                           struct oc_error *err);
/* On the control loop: fills transfer->transports. Its loop, metrics and tcp are set. */
int oc_kv_transports_open(struct oc_kv_transports *t, struct oc_kv_transfer *transfer,
                          struct oc_kv_source *source, struct oc_error *err);
/* On the control loop, when no call can arrive and no fetch can start. It waits for the running
 * copies; their reads are done before a message that is posted afterwards. */
void oc_kv_transports_close(struct oc_kv_transports *t, struct oc_kv_transfer *transfer);

#endif
