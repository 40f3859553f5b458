/* A report on replication as this node sees it. GetReplication, the metrics and /ui all show it.
 * Any thread may take one. The numbers of the enums are those of ocache_cluster.proto. */
#ifndef OC_OBJECT_ADMIN_REPLICATION_H
#define OC_OBJECT_ADMIN_REPLICATION_H

#include "core/replica/replica.h"
#include "object/op/service.h"

enum oc_report_mode { OC_REPORT_OFF, OC_REPORT_STARTING, OC_REPORT_ON, OC_REPORT_FALLBACK };
enum oc_health { OC_HEALTH_UP, OC_HEALTH_SUSPECT, OC_HEALTH_DOWN };
/* Why a join, a drain or a change of the factor waits for a member. */
enum oc_wait { OC_WAIT_NONE, OC_WAIT_DOWN, OC_WAIT_RESTART, OC_WAIT_COPIES, OC_WAIT_HINTS };
/* Among an even number of voters, the half with the tie-breaker is a majority. */
enum oc_vote { OC_VOTE_NONE, OC_VOTE_VOTER, OC_VOTE_TIE_BREAKER };

struct oc_report_member {
    const struct oc_seat *seat;
    enum oc_role role;
    enum oc_presence_state presence;
    enum oc_health health;
    enum oc_wait wait;
    enum oc_vote vote;
    uint64_t hints;         /* that this node holds for it */
    bool hides_values;      /* this node does, because the member may have replaced them */
    bool missed_writes;     /* it is down, and has reported writes that this node missed */
    uint64_t removal_in_ms; /* 0 unless it is down */
};

struct oc_report {
    struct oc_span node_id;
    enum oc_report_mode mode;
    struct oc_replica_status status;
    uint32_t factor, next_factor;
    uint32_t under_replicated_ppm, unavailable_ppm; /* millionths of the ring, rounded up */
    uint64_t copy_done, copy_total;                 /* entries; 0 without a copy pass */
    struct oc_report_member *members;               /* by id */
    uint32_t count;
    struct oc_layout *layout;             /* keeps the seats */
    char refusal[OC_REPLICA_REASON_MAX];  /* empty unless this node refuses requests */
    char recovery[OC_REPLICA_REASON_MAX]; /* empty unless it can be recovered */
};

enum oc_report_mode oc_report_mode(const struct oc_svc *s);
/* OC_E_EXHAUSTED. Call oc_report_done in either case. */
int oc_report_take(struct oc_svc *s, struct oc_report *ret);
void oc_report_done(struct oc_report *report);
/* Millionths of the ring whose owners are all down. With a member down, it plans every token. */
uint32_t oc_report_ownerless_ppm(const struct oc_report *report);
/* As ocache.v1.Replication; the caller frees it. NULL when out of memory. */
void *oc_report_encode(const struct oc_report *report, size_t *ret_len);

#endif
