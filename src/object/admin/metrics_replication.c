/* The ocache_replication_* metrics. */
#include "object/admin/admin.h"
#include "object/admin/replication.h"

static void set_all(struct oc_metrics *m, enum oc_svc_metric which, const int64_t *values,
                    unsigned count) {
    for (unsigned i = 0; i < count; i++) {
        oc_metrics_set(m, which, oc_metrics_series(m, which, i, 0, 0), values[i]);
    }
}

static void collect_members(struct oc_metrics *m, const struct oc_report *report) {
    int64_t health[OC_HEALTH_DOWN + 1] = {0};
    int64_t roles[OC_ROLE_REMOVED + 1] = {0};
    int64_t presences[OC_PRESENCE_STOPPED + 1] = {0};
    int64_t waits[OC_WAIT_HINTS + 1] = {0};

    for (uint32_t i = 0; i < report->count; i++) {
        health[report->members[i].health]++;
        roles[report->members[i].role]++;
        presences[report->members[i].presence]++;
        waits[report->members[i].wait]++;
    }
    set_all(m, OC_SVC_X_replica_members, health, oc_svc_by_health.count);
    set_all(m, OC_SVC_X_replica_roles, roles, oc_svc_by_role.count);
    set_all(m, OC_SVC_X_replica_presences, presences, oc_svc_by_presence.count);
    set_all(m, OC_SVC_X_replica_awaited, waits + OC_WAIT_DOWN, oc_svc_by_wait.count);
}

void oc_svc_collect_replication(struct oc_metrics *m, struct oc_svc *s) {
    OC_CLEANUP(oc_report_done) struct oc_report report = {0};
    const struct oc_replica_status *st = &report.status;

    if (oc_report_take(s, &report) != 0) {
        return;
    }
    const struct {
        enum oc_svc_metric which;
        uint64_t value;
    } rows[] = {
        {OC_SVC_X_replica_factor, report.factor},
        {OC_SVC_X_replica_next_factor, report.next_factor},
        {OC_SVC_X_replica_fallback, report.mode == OC_REPORT_FALLBACK},
        {OC_SVC_X_replica_under, report.under_replicated_ppm},
        {OC_SVC_X_replica_unavailable, report.unavailable_ppm},
        {OC_SVC_X_replica_copy_left, report.copy_total - report.copy_done},
        {OC_SVC_X_replica_copy_total, report.copy_total},
        {OC_SVC_X_replica_hints, st->hints},
        {OC_SVC_X_replica_hint_bytes, st->hint_bytes},
        {OC_SVC_X_replica_pending, st->pending_writes},
        {OC_SVC_X_replica_hints_recorded, st->hints_recorded},
        {OC_SVC_X_replica_hints_delivered, st->hints_delivered},
        {OC_SVC_X_replica_hint_overflows, st->hint_overflows},
        {OC_SVC_X_replica_journal_failures, st->journal_failures},
        {OC_SVC_X_replica_offered, st->keys_offered},
        {OC_SVC_X_replica_values_sent, st->values_pushed},
        {OC_SVC_X_replica_bytes_sent, st->bytes_pushed},
        {OC_SVC_X_replica_leftovers, st->leftovers_dropped},
        {OC_SVC_X_replica_repairs, st->repairs},
        {OC_SVC_X_replica_completed, st->completed_writes},
        {OC_SVC_X_replica_hellos, st->hellos},
        {OC_SVC_X_replica_views, st->view_changes},
        {OC_SVC_X_replica_rejoins, st->rejoins},
        {OC_SVC_X_replica_resets, st->resets},
        {OC_SVC_X_replica_range_drops, st->range_drops},
        {OC_SVC_X_replica_lent, st->values_lent},
        {OC_SVC_X_replica_aside, st->times_aside},
        {OC_SVC_X_replica_zone_risk,
         report.layout != NULL && oc_layout_depends_on_a_zone(report.layout)},
    };

    for (size_t i = 0; i < OC_ARRAY_LEN(rows); i++) {
        oc_metrics_set(m, rows[i].which, 0, (int64_t)rows[i].value);
    }
    collect_members(m, &report);
}
