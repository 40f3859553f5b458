/* What the metrics page shows of the membership. */
#include "object/admin/admin.h"
#include "object/replica/replica.h"
#include "object/membership/membership.h"

static void set(struct oc_metrics *m, enum oc_svc_metric which, uint64_t value) {
    oc_metrics_set(m, which, 0, (int64_t)value);
}

static void set_at(struct oc_metrics *m, enum oc_svc_metric which, unsigned label, uint64_t value) {
    oc_metrics_set(m, which, oc_metrics_series(m, which, label, 0, 0), (int64_t)value);
}

static void collect_ring(struct oc_metrics *m, const struct oc_membership_stats *st) {
    for (unsigned i = 0; i < OC_MEMBERS_STATUSES; i++) {
        set_at(m, OC_SVC_X_cluster_nodes, i, st->nodes[i]);
    }
    set(m, OC_SVC_X_cluster_tokens, st->tokens_owned);
    set(m, OC_SVC_X_cluster_epoch, st->epoch & ((UINT64_C(1) << 53) - 1));
    set(m, OC_SVC_X_cluster_added, st->added);
    set(m, OC_SVC_X_cluster_removed, st->removed);
    set(m, OC_SVC_X_cluster_down, st->marked_down);
    set(m, OC_SVC_X_cluster_heartbeats, st->life.heartbeats);
    set(m, OC_SVC_X_cluster_updates, st->ring.updates);
    set_at(m, OC_SVC_X_cluster_refused, 0, st->ring.refused_future);
    set_at(m, OC_SVC_X_cluster_refused, 1, st->ring.refused_form + st->ring.malformed);
    set_at(m, OC_SVC_X_cluster_refused, 2, st->ring.refused_full);
    set_at(m, OC_SVC_X_cluster_refused, 3, st->ring.ignored_old);
    set(m, OC_SVC_X_cluster_conflicts, st->ring.conflicts);
    set(m, OC_SVC_X_cluster_absences, st->absences);
    set(m, OC_SVC_X_cluster_id_conflicts, st->swim.name_conflicts + st->life.overwritten);
    set_at(m, OC_SVC_X_cluster_token_file, 0, st->token_writes);
    set_at(m, OC_SVC_X_cluster_token_file, 1, st->token_failures);
}

static void collect_gossip(struct oc_metrics *m, const struct oc_membership_stats *st) {
    const struct oc_gossip_stats *g = &st->gossip;

    set_at(m, OC_SVC_X_gossip_packets, 0, g->packets_in);
    set_at(m, OC_SVC_X_gossip_packets, 1, g->packets_out);
    set_at(m, OC_SVC_X_gossip_streams, 0, g->streams_in);
    set_at(m, OC_SVC_X_gossip_streams, 1, g->streams_out);
    set_at(m, OC_SVC_X_gossip_bytes, 0, g->bytes_in);
    set_at(m, OC_SVC_X_gossip_bytes, 1, g->bytes_out);
    set_at(m, OC_SVC_X_gossip_connections, 0, g->in_open);
    set_at(m, OC_SVC_X_gossip_connections, 1, g->out_open);
    for (unsigned i = 0; i < OC_GOSSIP_REFUSALS; i++) {
        set_at(m, OC_SVC_X_gossip_refused, i, g->refused[i]);
    }
    set(m, OC_SVC_X_gossip_failed, g->failed);
    set(m, OC_SVC_X_gossip_dropped, g->dropped + st->swim.sends_dropped + st->states_dropped);
}

static void collect_messages(struct oc_metrics *m, const struct oc_membership_stats *st) {
    const struct oc_swim_stats *w = &st->swim;
    const uint64_t counts[] = {
        w->crc_errors,   w->malformed + w->compound_cut, w->unknown_type, w->misdirected,
        w->refused_form, w->address_conflicts,           w->refused_full, w->user_refused};

    for (unsigned i = 0; i < OC_ARRAY_LEN(counts); i++) {
        set_at(m, OC_SVC_X_gossip_messages_refused, i, counts[i]);
    }
}

void oc_svc_collect_cluster(struct oc_metrics *m, struct oc_svc *s) {
    struct oc_membership_stats st;

    pthread_mutex_lock(&s->attached);
    bool there = s->membership != NULL;
    if (there) {
        oc_membership_stats(s->membership, &st);
    }
    pthread_mutex_unlock(&s->attached);
    if (!there) {
        return;
    }
    collect_ring(m, &st);
    collect_gossip(m, &st);
    collect_messages(m, &st);
    set(m, OC_SVC_X_cluster_members, st.live);
    set(m, OC_SVC_X_cluster_isolated, st.isolated || oc_replication_refuses(s));
    oc_metrics_set(m, OC_SVC_X_cluster_clock_offset, 0, st.clock_offset_s);
    set(m, OC_SVC_X_gossip_foreign, st.swim.foreign);
    set(m, OC_SVC_X_cluster_probes, st.swim.probes);
    set(m, OC_SVC_X_cluster_probes_failed, st.swim.probes_failed);
    set(m, OC_SVC_X_cluster_suspicions, st.swim.suspicions);
    set(m, OC_SVC_X_cluster_deaths, st.swim.deaths);
    set(m, OC_SVC_X_cluster_refutations, st.swim.refutations);
    set_at(m, OC_SVC_X_cluster_lookups, 0, st.lookups_ok);
    set_at(m, OC_SVC_X_cluster_lookups, 1, st.lookups_failed);
}
