/* Exchanges the notices of core/kv/lease/notices.h with the other members. It belongs to the
 * control loop. A zeroed notifier is off, and all calls but the start then do nothing. */
#ifndef OC_KV_MANAGER_NOTIFIER_H
#define OC_KV_MANAGER_NOTIFIER_H

#include "kv/cluster/calls.h"
#include "kv/manager/cache/hints.h"
#include "kv/manager/engines/tenants.h"

#define OC_KV_NOTIFY_CALLS 64u

struct oc_kv_notifier {
    struct oc_kv_fetcher *fetcher; /* NULL: off */
    const struct oc_kv_tenants *tenants;
    struct oc_kv_notices notices;
    struct oc_timer timer;
    uint64_t round_ns;  /* the next round of calls is not before this time */
    size_t next_member; /* where it begins */
    struct oc_kv_notify_call {
        struct oc_kv_notifier *notifier;
        struct oc_kv_call *call; /* NULL: free */
        struct oc_kv_uuid peer;
        uint64_t position, log_end; /* after its notices; when it began */
    } calls[OC_KV_NOTIFY_CALLS];
};

void oc_kv_notifier_start(struct oc_kv_notifier *n, struct oc_kv_hints *hints,
                          struct oc_kv_fetcher *fetcher, const struct oc_kv_tenants *tenants);
void oc_kv_notifier_stop(struct oc_kv_notifier *n);
/* Call it when the members have changed. */
void oc_kv_notifier_wake(struct oc_kv_notifier *n);

extern const struct oc_method oc_kv_notify_method;

#endif
