/* Which members reach this manager, with an automatic placement. Every member sends each catalog
 * host a heartbeat, so a host can tell by itself that it is cut off. It then publishes itself as
 * drained, and the others replace it. No manager judges another, so one with a broken link cannot
 * remove healthy hosts.
 *
 * Time is counted in ticks, so a pause of this process is nobody's silence. The counts are part of
 * the view, and start again with it after an outage of etcd. */
#ifndef OC_CORE_KV_MEMBER_CONTACT_H
#define OC_CORE_KV_MEMBER_CONTACT_H

#include "core/kv/member/view.h"

#define OC_KV_CONTACT_TICK_MS     1000u
#define OC_KV_CONTACT_HEARTBEAT_S 10u

/* Zero it and set `delay_s`. */
struct oc_kv_contact {
    unsigned delay_s; /* for which a member's call may be overdue */
    bool cut_off;     /* no other member reaches it, or fewer than half of all are on its side */
};

void oc_kv_contact_hear(struct oc_kv_member_view *view, struct oc_span incarnation);
/* Every OC_KV_CONTACT_TICK_MS while the view is reliable. */
void oc_kv_contact_tick(struct oc_kv_contact *c, struct oc_kv_member_view *view,
                        const struct oc_kv_uuid *self, bool hosts_shards);
/* Whether this host may count as complete without the member's inventory. */
bool oc_kv_contact_excuses(const struct oc_kv_contact *c, const struct oc_kv_member *member);

#endif
