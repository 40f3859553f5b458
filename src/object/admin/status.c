/* Readiness, and what the service shows of its membership. */
#include <stdio.h>

#include "object/admin/admin.h"
#include "object/admin/replication.h"
#include "object/membership/membership.h"
#include "object/replica/replica.h"
#include "server/watchdog.h"

void oc_svc_set_membership(struct oc_svc *s, struct oc_membership *m) {
    pthread_mutex_lock(&s->attached);
    s->clustered = s->clustered || m != NULL;
    s->membership = m;
    pthread_mutex_unlock(&s->attached);
}

static struct oc_membership_stats membership_stats(struct oc_svc *s) {
    struct oc_membership_stats stats = {0};

    pthread_mutex_lock(&s->attached);
    if (s->membership != NULL) {
        oc_membership_stats(s->membership, &stats);
    }
    pthread_mutex_unlock(&s->attached);
    return stats;
}

uint64_t oc_svc_cluster_write_failures(struct oc_svc *s) {
    return membership_stats(s).file_failures;
}

bool oc_svc_refuses(struct oc_svc *s, char ret_reason[OC_REPLICA_REASON_MAX]) {
    struct oc_replica *replica = oc_svc_replica(s);

    if (replica != NULL && !oc_replica_refuses(replica, ret_reason)) {
        return false;
    }
    struct oc_membership_stats stats = membership_stats(s);

    if (replica == NULL) {
        if (stats.refusal == NULL && stats.awaited[0] == 0) {
            return false;
        }
        (void)snprintf(ret_reason, OC_REPLICA_REASON_MAX, "%s",
                       stats.refusal != NULL ? stats.refusal
                                             : "this node has not found its cluster");
    }
    if (stats.awaited[0] != 0) {
        size_t len = strlen(ret_reason);

        (void)snprintf(ret_reason + len, OC_REPLICA_REASON_MAX - len, "; %s", stats.awaited);
    }
    return true;
}

const char *oc_svc_probe_failure(struct oc_svc *s, enum oc_probe probe) {
    const char *failure = oc_replication_probe_failure(s, probe);

    if (failure != NULL || probe != OC_PROBE_RESTART || oc_report_mode(s) == OC_REPORT_ON) {
        return failure;
    }
    /* Without replication, only the ring knows every member. Gossip notices a crash before the
     * ring's heartbeat times out. */
    struct oc_membership_stats stats = membership_stats(s);
    uint64_t members = stats.nodes[OC_MEMBERS_TOTAL];

    if (stats.nodes[OC_MEMBERS_ACTIVE] < members || stats.live < members) {
        return OC_PROBE_MEMBER_DOWN;
    }
    return NULL;
}

void oc_svc_set_writable(struct oc_svc *s, bool writable) {
    atomic_store(&s->unwritable, !writable);
    pthread_mutex_lock(&s->attached);
    if (s->membership != NULL) {
        oc_membership_set_writable(s->membership, writable);
    }
    pthread_mutex_unlock(&s->attached);
}

static bool passes(struct oc_svc *s, enum oc_probe probe) {
    bool isolated;

    return oc_svc_get_phase(s) == OC_SVC_READY && !atomic_load(&s->unwritable) &&
           !oc_watchdog_stuck(s->cfg.watchdog) && oc_svc_part(s, &isolated) != OC_SVC_NO_MEMBER &&
           oc_svc_probe_failure(s, probe) == NULL;
}

bool oc_svc_ready(void *service) {
    return passes(service, OC_PROBE_READY);
}

bool oc_svc_takes_traffic(void *service) {
    return passes(service, OC_PROBE_TRAFFIC);
}

enum oc_svc_part oc_svc_part(struct oc_svc *s, bool *ret_isolated) {
    enum oc_svc_part part = OC_SVC_ALONE;

    *ret_isolated = false;
    pthread_mutex_lock(&s->attached);
    if (s->clustered) {
        bool active = s->membership != NULL &&
                      oc_membership_phase(s->membership) == OC_LIFE_ACTIVE &&
                      oc_replication_is_ready(s);

        part = active ? OC_SVC_MEMBER : OC_SVC_NO_MEMBER;
        *ret_isolated =
            oc_replication_refuses(s) || (active && oc_membership_isolated(s->membership));
    }
    pthread_mutex_unlock(&s->attached);
    return part;
}
