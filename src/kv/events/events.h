/* Turns the store's records into KV events. The manager's own topic has those of all namespaces.
 * An engine that describes its blocks adds a topic with those of its namespace. Everything here
 * belongs to the control loop, unless it says otherwise. */
#ifndef OC_KV_EVENTS_EVENTS_H
#define OC_KV_EVENTS_EVENTS_H

#include "base/metrics.h"
#include "core/kv/block/store.h"
#include "core/kv/events/batch.h"
#include "kv/events/publisher.h"
#include "proto/orbitkv_channel.pb-c.h"

#define OC_KV_TOPIC_MAX 255u

struct oc_kv_events_config {
    bool enabled;
    struct oc_kv_publisher_config publisher;
    const char *topic; /* empty: only engines' topics */
    const char *medium;
    bool arrays;
};

struct oc_kv_topic;

struct oc_kv_events {
    struct oc_kv_events_config cfg;
    struct oc_kv_event_publisher publisher;
    struct oc_kv_descriptions descriptions[OC_KV_SHARES_MAX];
    struct oc_kv_store *store; /* NULL: not publishing */
    struct oc_kv_listener changes, drops;
    struct oc_list topics;
    size_t topic_count[OC_KV_SHARES_MAX];
    struct oc_kv_topic *own;
    struct oc_timer flush, filter;
    struct oc_metrics *metrics;
};

/* Before the control loop runs. `e` is zeroed. oc_kv_events_close is due in any case. */
int oc_kv_events_open(struct oc_kv_events *e, const struct oc_kv_events_config *cfg,
                      struct oc_error *err);
void oc_kv_events_start(struct oc_kv_events *e, struct oc_loop *loop, struct oc_kv_store *store);
/* Sends what is left. Engines' topics must have been released. */
void oc_kv_events_stop(struct oc_kv_events *e);
void oc_kv_events_close(struct oc_kv_events *e); /* after the control loop has stopped */

/* Whether the replay buffer has no block of any drop that the store knows. */
bool oc_kv_events_are_erased(const struct oc_kv_events *e);

/* Handles an engine's message. The first for a namespace handle sets *topic, unless there are too
 * many. OC_E_INVALID if the message is malformed. */
int oc_kv_events_describe(struct oc_kv_events *e, const struct oc_kv_namespace *ns,
                          const Orbitkv__V1__DescribeBlocks *message, struct oc_kv_topic **topic,
                          struct oc_error *err);
void oc_kv_topic_release(struct oc_kv_topic *t); /* NULL is allowed */

#endif
