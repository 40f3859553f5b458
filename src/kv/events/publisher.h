/* Sends batches of events over ZeroMQ, on a thread of its own, and keeps the latest for replay. */
#ifndef OC_KV_EVENTS_PUBLISHER_H
#define OC_KV_EVENTS_PUBLISHER_H

#include <stdatomic.h>

#include "base/list.h"
#include "core/kv/events/batch.h"
#include "kv/events/gate.h"
#include "kv/events/zmq.h"
#include "server/workers.h"

/* Addresses are "HOST:PORT", with or without "tcp://". NULL or empty: none. */
struct oc_kv_publisher_config {
    const char *addr, *replay_addr;
    const char *const *routers; /* to connect to */
    size_t router_count;
    struct oc_auth *tokens;   /* NULL: subscribers need no password */
    unsigned max_connections; /* of each port */
};

#define OC_KV_DUE_BATCHES 16u /* that one review covers */

enum { OC_KV_SOCKET_LOGIN, OC_KV_SOCKET_LIVE, OC_KV_SOCKET_REPLAY, OC_KV_SOCKETS };

struct oc_kv_event_publisher {
    struct oc_kv_publisher_config cfg;
    struct oc_workers *thread;
    uint64_t sequence;           /* of the next batch; the caller's */
    _Atomic size_t posted_bytes; /* on their way to the thread */
    _Atomic size_t held_bytes;   /* of all batches that exist, and of their queued messages */
    _Atomic int64_t subscriptions;
    _Atomic bool is_filtering;         /* a filter is on its way, or is being applied */
    _Atomic uint64_t filtered_version; /* that came with the last one */
    uint16_t ports[OC_KV_SOCKETS];
    /* Referenced batches that the last filter has found due for a review. They and the marks and
     * codes of all batches are the thread's while `is_filtering`, and otherwise the caller's. */
    struct oc_kv_event_payload *due[OC_KV_DUE_BATCHES];
    size_t due_count;

    /* The thread's. */
    struct oc_zmq zmq;
    void *context, *sockets[OC_KV_SOCKETS];
    struct oc_fd_watch *watches[OC_KV_SOCKETS];
    struct oc_kv_gate gates[OC_KV_SOCKETS];
    struct oc_timer replay; /* for the next request */
    struct oc_list kept;    /* oldest first */
    size_t kept_count, kept_bytes;
    uint64_t unsent; /* the first sequence that waits for a subscriber */
};

/* `p` is zeroed. */
int oc_kv_publisher_start(struct oc_kv_event_publisher *p, const struct oc_kv_publisher_config *cfg,
                          struct oc_error *err);
/* One thread. Copies both. False if the batch is lost, which leaves a gap in the sequence. */
bool oc_kv_publisher_send(struct oc_kv_event_publisher *p, const char *topic,
                          const struct oc_kv_event_payload *payload);
/* The same thread calls these two in turn, and neither while `is_filtering`. The first reviews the
 * batches that are due, and returns their number. */
size_t oc_kv_publisher_review(struct oc_kv_event_publisher *p, uint32_t expired_s,
                              oc_kv_event_use_fn used_s, void *arg);
/* Has the batches so far leave out the blocks that reviews have found gone, and those of dropped
 * epochs unless `epochs` is NULL. It also finds the next batches that are due. It does nothing
 * without memory, so repeat it until `filtered_version` is `version`. */
void oc_kv_publisher_filter(struct oc_kv_event_publisher *p, const struct oc_kv_epochs *epochs,
                            uint32_t expired_s, uint64_t version);
/* Closes the connections of removed tokens. On the thread that started it, if any did. */
void oc_kv_publisher_recheck(struct oc_kv_event_publisher *p);
void oc_kv_publisher_stop(struct oc_kv_event_publisher *p);

#endif
