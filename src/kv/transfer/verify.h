/* The last step of a one-sided read: checks its blocks against the grant's checksums, on several
 * threads. With shared memory it copies them in the same pass. */
#ifndef OC_KV_TRANSFER_VERIFY_H
#define OC_KV_TRANSFER_VERIFY_H

#include "kv/transfer/transport.h"

#define OC_KV_VERIFY_THREADS_MAX 64u

struct oc_kv_verifier {
    struct oc_loop *control;
    struct oc_movers *threads; /* NULL after the manager has stopped them */
    unsigned thread_count;
    uint8_t *pool;
    struct oc_metrics *metrics;
};

struct oc_kv_verification {
    const struct oc_kv_verifier *verifier;
    struct oc_kv_read *read;
    /* The source's pool, in which the read's addresses are valid offsets. NULL: the blocks are
     * already in ours. */
    const uint8_t *from;
    /* Called later on the control loop, with the arguments for the read's `done`. */
    void (*done)(struct oc_kv_verification *v, size_t verified, int code);

    _Atomic size_t next;
    bool good[OC_TICKET_KEYS];
    _Atomic bool corrupt;
    unsigned running;
    struct oc_kv_verify_job {
        struct oc_job job;
        struct oc_kv_verification *v;
    } jobs[OC_KV_LANES_MAX];
};

/* On the control loop. The fields after `done` are zero. */
void oc_kv_verify(struct oc_kv_verification *v);

#endif
