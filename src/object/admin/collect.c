/* The collector that asks store, server and movers when a page is written. */
#include <pthread.h>
#include <string.h>

#include "core/seglog/hlc.h"
#include "object/admin/admin.h"
#include "object/admin/watch.h"
#include "object/membership/membership.h"
#include "rpc/auth.h"

enum reason { EXPIRED, DISK_LIMIT, UNREADABLE, STALE };

static void set(struct oc_metrics *m, enum oc_svc_metric which, uint64_t value) {
    oc_metrics_set(m, which, 0, (int64_t)value);
}

static void set_at(struct oc_metrics *m, enum oc_svc_metric which, unsigned label, uint64_t value) {
    oc_metrics_set(m, which, oc_metrics_series(m, which, label, 0, 0), (int64_t)value);
}

/* ---- asking ---- */

/* Of all ports together; `attached` is held. False: they are not open. */
static bool sum_listeners(const struct oc_svc *s, struct oc_listener_stats *ret) {
    *ret = (struct oc_listener_stats){0};
    for (size_t i = 0; i < OC_ARRAY_LEN(s->listeners); i++) {
        struct oc_listener_stats one;

        if (s->listeners[i] != NULL) {
            oc_listener_stats(s->listeners[i], &one);
            ret->accepted += one.accepted;
            ret->refused += one.refused;
        }
    }
    return s->listeners[0] != NULL;
}

static void collect_server(struct oc_metrics *m, struct oc_svc *s) {
    struct oc_rpc_stats rpc;
    struct oc_listener_stats ports;

    pthread_mutex_lock(&s->attached);
    bool known = s->rpc != NULL;
    if (known) {
        oc_rpc_server_stats(s->rpc, &rpc);
    }
    bool listening = sum_listeners(s, &ports);
    pthread_mutex_unlock(&s->attached);
    if (listening) {
        set(m, OC_SVC_X_connections_accepted, ports.accepted);
        set(m, OC_SVC_X_connections_refused, ports.refused);
    }
    if (!known) {
        return;
    }
    set(m, OC_SVC_X_streams_active, rpc.streams);
    set(m, OC_SVC_X_connections_active, rpc.connections);
    set_at(m, OC_SVC_X_network_bytes, 0, rpc.bytes_in);
    set_at(m, OC_SVC_X_network_bytes, 1, rpc.bytes_out);
    set(m, OC_SVC_X_calls_started, rpc.calls_total);
    set(m, OC_SVC_X_streams_refused, rpc.refused_streams);
    set(m, OC_SVC_X_resets, rpc.resets_received);
    set(m, OC_SVC_X_rapid_resets, rpc.rapid_reset_closed);
    set(m, OC_SVC_X_protocol_errors, rpc.protocol_errors);
    set(m, OC_SVC_X_stalled, rpc.stalled_closed);
    set(m, OC_SVC_X_keepalive, rpc.keepalive_closed);
    set(m, OC_SVC_X_receive_used, rpc.receive_used);
    set(m, OC_SVC_X_receive_denied, rpc.receive_denied);
    set(m, OC_SVC_X_send_used, rpc.send_used);
    set(m, OC_SVC_X_http1_requests, rpc.http1_requests);
}

static void collect_security(struct oc_metrics *m, const struct oc_svc *s) {
    if (s->cfg.tls != NULL) {
        struct oc_tls_stats tls;

        oc_tls_stats(s->cfg.tls, &tls);
        set_at(m, OC_SVC_X_handshakes, 0, tls.ok);
        set_at(m, OC_SVC_X_handshakes, 1, tls.bad_client);
        set_at(m, OC_SVC_X_handshakes, 2, tls.failed);
        set_at(m, OC_SVC_X_handshakes, 3, tls.incomplete);
        set(m, OC_SVC_X_tls_expiry, tls.expiry_s);
    }
    if (s->cfg.auth != NULL) {
        set(m, OC_SVC_X_auth_refused, oc_auth_refused(s->cfg.auth));
    }
}

static void collect_bounds(struct oc_metrics *m, struct oc_svc *s) {
    struct oc_movers *movers[] = {s->read_movers, s->bulk_movers, s->write_movers,
                                  s->commit_movers};

    for (unsigned i = 0; i < OC_ARRAY_LEN(movers); i++) {
        struct oc_movers_stats stats;

        if (movers[i] != NULL) {
            oc_movers_stats(movers[i], &stats);
            set_at(m, OC_SVC_X_mover_queue, i, stats.queued);
            set_at(m, OC_SVC_X_mover_jobs, i, stats.submitted);
            set_at(m, OC_SVC_X_mover_refused, i, stats.refused);
        }
    }
    set(m, OC_SVC_X_forward_used, atomic_load(&s->forward.budget.used));
    set(m, OC_SVC_X_forward_denied, atomic_load(&s->forward.budget.denied));
    for (unsigned size = 0; size < OC_SVC_BLOCKS; size++) {
        struct oc_blockpool_stats stats;

        oc_blockpool_stats(s->pools[size], &stats);
        set_at(m, OC_SVC_X_buffer_used, size, stats.in_use_bytes);
        set_at(m, OC_SVC_X_buffer_mapped, size, stats.allocated_bytes);
        set_at(m, OC_SVC_X_buffer_limit, size, stats.limit_bytes);
    }
}

static void collect_reclaim(struct oc_metrics *m, struct oc_svc *s,
                            const struct oc_objects_stats *st) {
    set(m, OC_SVC_X_live_bytes, st->live_bytes);
    set(m, OC_SVC_X_garbage_bytes,
        st->physical_bytes > st->live_bytes ? st->physical_bytes - st->live_bytes : 0);
    set(m, OC_SVC_X_moved_segments, st->moved_segments);
    uint64_t made_s = oc_hlc_wall_s(st->oldest_version);
    uint32_t now_s = oc_objects_time_s(s->cfg.objects);

    set(m, OC_SVC_X_oldest_age, made_s > 0 && now_s > made_s ? now_s - made_s : 0);
    set_at(m, OC_SVC_X_cleaned, EXPIRED, st->expired);
    set_at(m, OC_SVC_X_cleaned, DISK_LIMIT, st->evicted);
    set_at(m, OC_SVC_X_cleaned, UNREADABLE, st->unreadable);
    set_at(m, OC_SVC_X_cleaned, STALE, st->floored);
    set(m, OC_SVC_X_evicted_bytes, st->evicted_bytes);
    set(m, OC_SVC_X_evicted_files, st->evicted_files);
    set(m, OC_SVC_X_compactions, st->compactions);
    set(m, OC_SVC_X_copied_records, st->moved_records - st->kept_records);
    set(m, OC_SVC_X_copied_bytes, st->moved_bytes - st->kept_bytes);
    set(m, OC_SVC_X_kept_records, st->kept_records);
    set(m, OC_SVC_X_kept_bytes, st->kept_bytes);
    set(m, OC_SVC_X_reclaimed_segments, st->reclaimed_segments);
    set(m, OC_SVC_X_reclaimed_bytes, st->reclaimed_bytes);
    set(m, OC_SVC_X_reclaim_read, st->walked_bytes);
    set(m, OC_SVC_X_carried, st->carried_tombstones);
    set(m, OC_SVC_X_space_refused, st->refused);
}

static void collect_store(struct oc_metrics *m, struct oc_svc *s) {
    struct oc_objects_stats st;

    oc_objects_stats(s->cfg.objects, &st);
    set(m, OC_SVC_X_keys, st.keys);
    set(m, OC_SVC_X_bytes, st.value_bytes);
    set(m, OC_SVC_X_key_bytes, st.key_bytes);
    set(m, OC_SVC_X_index_bytes, st.index_bytes);
    set(m, OC_SVC_X_index_limit_bytes, st.index_limit_bytes);
    set(m, OC_SVC_X_tombstones, st.tombstones);
    set(m, OC_SVC_X_replica_markers, st.markers);
    set(m, OC_SVC_X_segments, st.segments);
    set(m, OC_SVC_X_value_files, st.value_files);
    set(m, OC_SVC_X_disk_usage, st.physical_bytes);
    set(m, OC_SVC_X_disk_cap, st.cap_bytes);
    if (st.cap_bytes > 0) {
        set(m, OC_SVC_X_disk_ratio,
            (uint64_t)((double)st.physical_bytes * 1e6 / (double)st.cap_bytes));
    }
    set(m, OC_SVC_X_open_files, st.open_files);
    set(m, OC_SVC_X_appended_bytes, st.appended_bytes);
    set(m, OC_SVC_X_appended_records, st.appended_records);
    set(m, OC_SVC_X_synced_bytes, st.synced_bytes);
    set(m, OC_SVC_X_syncs, st.syncs);
    set(m, OC_SVC_X_sync_failures, st.sync_failures);
    set(m, OC_SVC_X_write_failures, st.write_failures);
    set(m, OC_SVC_X_corrupt, st.corrupt_records);
    set(m, OC_SVC_X_lost, st.lost_entries);
    set(m, OC_SVC_X_quarantined, st.quarantined_segments);
    set(m, OC_SVC_X_checkpoints, st.checkpoints);
    set(m, OC_SVC_X_checkpoint_bytes, st.checkpoint_bytes);
    set(m, OC_SVC_X_unlink_queue, st.unlink_queue);
    set(m, OC_SVC_X_unlink_queue_bytes, st.unlink_queue_bytes);
    set(m, OC_SVC_X_memory_hits, st.memory_hits);
    set(m, OC_SVC_X_memory_misses, st.memory_misses);
    set(m, OC_SVC_X_memory_inserted, st.memory_inserted);
    set(m, OC_SVC_X_memory_evicted, st.memory_evicted);
    set(m, OC_SVC_X_memory_refused, st.memory_refused);
    set(m, OC_SVC_X_memory_values, st.memory_values);
    set(m, OC_SVC_X_memory_used, st.memory_used_bytes);
    set(m, OC_SVC_X_memory_mapped, st.memory_mapped_bytes);
    set(m, OC_SVC_X_memory_limit, st.memory_limit_bytes);
    set(m, OC_SVC_X_recovery_bytes, st.recovered_bytes);
    set(m, OC_SVC_X_recovery_cut, st.cut_bytes);
    set(m, OC_SVC_X_recovery_dropped, st.outdated + st.maybe_expired);
    collect_reclaim(m, s, &st);
}

static void collect_volume(struct oc_metrics *m, const struct oc_svc *s) {
    struct oc_disk_space space;

    if (s->cfg.disk->space(s->cfg.disk->ctx, &space, NULL) == 0) {
        set(m, OC_SVC_X_fs_free, space.free_bytes);
    }
}

void oc_svc_collect(struct oc_metrics *m, void *arg) {
    struct oc_svc *s = (struct oc_svc *)arg;
    int load = atomic_load(&s->load);

    set(m, OC_SVC_X_ready, oc_svc_ready(s));
    set(m, OC_SVC_X_recovery_runs, load != OC_SVC_LOAD_RUNS);
    set(m, OC_SVC_X_recovery_ms, atomic_load(&s->load_ms));
    set(m, OC_SVC_X_recovered, atomic_load(&s->load_keys));
    collect_server(m, s);
    oc_svc_collect_cluster(m, s);
    oc_svc_collect_replication(m, s);
    collect_security(m, s);
    collect_bounds(m, s);
    collect_volume(m, s);
    if (load == OC_SVC_LOADED) {
        collect_store(m, s);
    }
}

void oc_svc_figures(struct oc_svc *s, struct oc_watch_figures *ret) {
    struct oc_listener_stats ports;
    struct oc_membership_stats member = {0};

    oc_objects_stats(s->cfg.objects, &ret->store);
    pthread_mutex_lock(&s->attached);
    (void)sum_listeners(s, &ports); /* 0 when they are closed */
    if (s->membership != NULL) {
        oc_membership_stats(s->membership, &member);
    }
    pthread_mutex_unlock(&s->attached);
    ret->connections_refused = ports.refused;
    ret->calls_rejected = s->cfg.auth != NULL ? oc_auth_rejected(s->cfg.auth) : 0;
    ret->swim = member.swim;
}
