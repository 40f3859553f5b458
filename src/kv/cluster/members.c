/* Runs the membership machine of core/kv/member against etcd, and logs and exports what it does. */
#include "kv/cluster/members.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/check.h"
#include "base/log.h"
#include "base/metrics.h"
#include "core/kv/member/contact.h"
#include "core/kv/member/failover.h"
#include "core/kv/member/machine.h"
#include "core/kv/member/outage.h"
#include "etcd/client.h"

#define LOG_REPEAT_NS (30 * OC_NS_PER_S)
#define FAILOVER_MS   500u /* between two looks at an automatic placement */
#define HANDOVER_MS   50u  /* between two looks at whether a stop may go on */

static const char *const fence_names[OC_KV_FENCE_COUNT] = {
    [OC_KV_FENCE_STALLED] = "stalled",
    [OC_KV_FENCE_LEASE_LOST] = "lease_lost",
    [OC_KV_FENCE_KEY_CHANGED] = "key_changed",
    [OC_KV_FENCE_ETCD_REPLACED] = "etcd_replaced",
    [OC_KV_FENCE_CONFIGURATION] = "configuration",
};
static const struct oc_metric_label by_fence = {"reason", fence_names, OC_KV_FENCE_COUNT};
static const char *const skip_names[] = {"malformed", "unsupported_version"};
static const struct oc_metric_label by_skip = {"reason", skip_names, OC_ARRAY_LEN(skip_names)};

#define MEMBERS_METRICS(X)                                                                         \
    X(GAUGE, ADMITTING, "orbitkv_membership_admitting", "1 while new remote work is allowed.")     \
    X(GAUGE, MEMBERS, "orbitkv_membership_members", "Members in the last complete view.")          \
    X(GAUGE, EPOCH, "orbitkv_membership_epoch", "Epoch of the current or last registration.")      \
    X(GAUGE, OLDER, "orbitkv_membership_older_members",                                            \
      "Registered managers that speak another version of the peer protocol.")                      \
    X(GAUGE, GENERATION, "orbitkv_placement_generation",                                           \
      "Updates of the catalog placement in etcd that this manager has seen.")                      \
    X(GAUGE, CHANGING, "orbitkv_placement_changing",                                               \
      "1 while new catalog nodes are being filled.")                                               \
    X(COUNTER, REGISTRATIONS, "orbitkv_membership_registrations_total", "Registrations in etcd.")  \
    X(COUNTER, KEEP_ALIVES, "orbitkv_membership_keepalives_total", "Lease renewals.")              \
    X(COUNTER, FENCES, "orbitkv_membership_fences_total", "Registrations that were lost.",         \
      .labels = {&by_fence})                                                                       \
    X(COUNTER, SNAPSHOTS, "orbitkv_membership_snapshots_total", "Complete member snapshots.")      \
    X(COUNTER, COMPACTIONS, "orbitkv_membership_compactions_total",                                \
      "Snapshots and Watches that were restarted because their revision was compacted.")           \
    X(COUNTER, OVERFLOWS, "orbitkv_membership_overflows_total",                                    \
      "Times that the view exceeded 4096 members.")                                                \
    X(COUNTER, SKIPPED, "orbitkv_membership_skipped_records_total",                                \
      "Member records left out of the view, counted each time they are read.",                     \
      .labels = {&by_skip})                                                                        \
    X(COUNTER, ETCD_ERRORS, "orbitkv_membership_etcd_errors_total", "Failed etcd calls.")

#define METRIC_ID(kind, id, ...) M_##id,
enum { MEMBERS_METRICS(METRIC_ID) };
static const struct oc_metric metric_table[] = {MEMBERS_METRICS(OC_METRIC_ROW)};

struct oc_kv_members {
    struct oc_kv_members_config cfg;
    struct oc_kv_membership machine;
    struct oc_kv_outage outage;
    struct oc_etcd *etcd;
    struct oc_timer timer;
    struct oc_kv_failover failover;
    struct oc_timer failover_timer;
    struct oc_kv_contact contact;
    bool drained; /* by an operator, or for a stop */
    bool has_joined;
    struct {
        struct oc_timer timer;
        uint64_t deadline_ns;
        void (*done)(void *arg);
        void *arg;
    } handover;
    struct oc_metrics *metrics;
    struct {
        uint64_t hash, until_ns;
    } logged[16];
    size_t logged_next;
    struct oc_error etcd_error;
    void (*stopped)(void *arg); /* set by oc_kv_members_stop */
    void *stopped_arg;
};

/* Retries repeat the same few messages. Each is logged once in LOG_REPEAT_NS. */
static bool is_news(struct oc_kv_members *m, const char *subject, struct oc_span text) {
    uint64_t hash = oc_hash_seeded(text, oc_hash_key(oc_span_str(subject)));
    uint64_t now_ns = oc_mono_ns();

    for (size_t i = 0; i < OC_ARRAY_LEN(m->logged); i++) {
        if (m->logged[i].hash == hash && now_ns < m->logged[i].until_ns) {
            return false;
        }
    }
    size_t slot = m->logged_next++ % OC_ARRAY_LEN(m->logged);
    m->logged[slot].hash = hash;
    m->logged[slot].until_ns = now_ns + LOG_REPEAT_NS;
    return true;
}

static void log_effects(struct oc_kv_members *m, const struct oc_kv_membership_effects *fx) {
    const struct oc_kv_member *self = &m->machine.self;

    if (fx->registered) {
        memset(m->logged, 0, sizeof m->logged);
        oc_log(OC_LOG_INFO, "registered in etcd", OC_F_STR("cluster", m->cfg.cluster_name),
               OC_F_STR("node_id", self->node_id), OC_F_U64("epoch", self->epoch));
    }
    if (fx->notice.code == 0 || fx->failed) {
        return; /* the owner reports a failure */
    }
    if (is_news(m, "", oc_span_str(fx->notice.msg))) {
        oc_log_limited(OC_LOG_WARN, "membership problem", OC_F_STR("cause", fx->notice.msg));
    }
}

static void set_timer(struct oc_kv_members *m, uint64_t wake_ns) {
    uint64_t now_ns = oc_mono_ns();
    uint64_t wait_ms = wake_ns > now_ns ? (wake_ns - now_ns) / OC_NS_PER_MS + 1 : 0;

    if (wake_ns == UINT64_MAX) {
        oc_timer_stop(&m->timer);
    } else {
        /* Without memory the timer is lost, but admission still ends on time. */
        (void)OC_COUNT(oc_timer_start(&m->timer, wait_ms, 0) == 0);
    }
}

static enum oc_kv_membership_event event_of(enum oc_etcd_method method) {
    return method == OC_ETCD_WATCH ? OC_KV_MEMBERSHIP_WATCH : OC_KV_MEMBERSHIP_REPLY;
}

/* Returns an error if the step's request could not be sent. */
static int step(struct oc_kv_members *m, enum oc_kv_membership_event event,
                const struct oc_etcd_reply *reply, struct oc_kv_membership_effects *fx) {
    oc_kv_membership_step(&m->machine, event, reply, oc_mono_ns(), fx);
    log_effects(m, fx);
    if (fx->changed) {
        m->has_joined = m->has_joined || oc_kv_members_admits(m);
        oc_kv_outage_observe(&m->outage, oc_kv_members_admits(m), oc_kv_members_count(m) > 1,
                             oc_mono_ns());
        oc_kv_failover_observe(&m->failover, &m->machine.placement,
                               oc_kv_members_admits(m) ? &m->machine.view : NULL, oc_mono_ns());
    }
    set_timer(m, fx->wake_ns);
    if (fx->cancel_request) {
        oc_etcd_cancel(m->etcd, OC_ETCD_SLOT_REQUEST);
    }
    if (fx->cancel_watch) {
        oc_etcd_cancel(m->etcd, OC_ETCD_SLOT_WATCH);
    }
    if (fx->stopped) {
        oc_etcd_free(OC_TAKE(m->etcd), m->stopped, m->stopped_arg);
    }
    return fx->send ? oc_etcd_send(m->etcd, &fx->request) : 0;
}

static void run(struct oc_kv_members *m, enum oc_kv_membership_event event,
                const struct oc_etcd_reply *reply) {
    struct oc_kv_membership_effects fx;
    struct oc_etcd_reply unsent = {.code = step(m, event, reply, &fx)};
    struct oc_error failure = fx.failed ? fx.notice : (struct oc_error){0};
    bool changed = fx.changed;

    while (unsent.code != 0) { /* ends, because the machine backs off */
        unsent.code = step(m, event_of(fx.request.method), &unsent, &fx);
        if (fx.changed) {
            changed = true;
        }
    }
    /* The callbacks come last, because they may call oc_kv_members_stop. */
    if (changed && m->stopped == NULL) {
        m->cfg.changed(m->cfg.arg);
    }
    if (failure.code != 0 && m->stopped == NULL) {
        m->cfg.failed(m->cfg.arg, &failure);
    }
}

static void on_timer(struct oc_timer *timer) {
    run(OC_CONTAINER(timer, struct oc_kv_members, timer), OC_KV_MEMBERSHIP_TIMER, NULL);
}

static void on_reply(void *arg, enum oc_etcd_method method, const char *addr,
                     const struct oc_etcd_reply *reply) {
    struct oc_kv_members *m = arg;
    bool already_revoked = method == OC_ETCD_REVOKE && reply->code == OC_E_NOT_FOUND;

    m->etcd_error.msg[0] = '\0';
    if (reply->code != 0 && !already_revoked) {
        (void)oc_error_set(&m->etcd_error, reply->code, "%s: %.*s", addr, (int)reply->cause.len,
                           reply->cause.len > 0 ? (const char *)reply->cause.p : "");
        oc_metrics_inc(m->metrics, M_ETCD_ERRORS, 0);
        if (is_news(m, addr, reply->cause)) {
            oc_log_limited(OC_LOG_WARN, "etcd call failed; retrying", OC_F_STR("endpoint", addr),
                           OC_F_CODE("code", reply->code), OC_F_SPAN("cause", reply->cause));
        }
    }
    run(m, event_of(method), reply);
}

static int propose(struct oc_kv_members *m, const struct oc_kv_placement_record *record,
                   struct oc_error *err) {
    int r = oc_kv_membership_propose(&m->machine, record, err);

    if (r == 0) {
        set_timer(m, 0);
    }
    return r;
}

static void on_failover(struct oc_timer *timer) {
    struct oc_kv_members *m = OC_CONTAINER(timer, struct oc_kv_members, failover_timer);
    struct oc_kv_placement_record record;
    struct oc_error err;

    if (!oc_kv_members_admits(m) || oc_kv_members_in_outage(m) || m->contact.cut_off) {
        return;
    }
    int r = oc_kv_failover_decide(&m->failover, &m->machine.placement, &m->machine.view,
                                  oc_mono_ns(), &record, &err);
    if (r == 0 && propose(m, &record, NULL) == 0) {
        oc_log_limited(OC_LOG_INFO, "proposing other catalog nodes (--catalog-placement auto)",
                       OC_F_U64("generation", record.generation));
    } else if (r == OC_E_PRECONDITION && is_news(m, "", oc_span_str(err.msg))) {
        oc_log(OC_LOG_WARN, "cannot move the catalog yet", OC_F_STR("cause", err.msg));
    }
}

static void set_metric(struct oc_metrics *metrics, unsigned id, unsigned label, uint64_t value) {
    oc_metrics_set(metrics, id, oc_metrics_series(metrics, id, label, 0, 0), (int64_t)value);
}

bool oc_kv_members_awaits_successors(const struct oc_kv_members *m) {
    const struct oc_kv_placement_record *record = &m->machine.placement;
    struct oc_kv_hosts successors;

    if (!oc_kv_hosts_contain(&record->current, m->cfg.node_id) &&
        !oc_kv_hosts_contain(&record->next, m->cfg.node_id)) {
        return false;
    }
    return m->drained && oc_kv_members_admits(m) && !m->contact.cut_off &&
           oc_kv_members_successors(m, &successors);
}

static void on_handover(struct oc_timer *timer) {
    struct oc_kv_members *m = OC_CONTAINER(timer, struct oc_kv_members, handover.timer);

    if (oc_kv_members_awaits_successors(m) && oc_mono_ns() < m->handover.deadline_ns) {
        return;
    }
    oc_timer_stop(timer);
    m->handover.done(m->handover.arg);
}

int oc_kv_members_write_metrics(struct oc_kv_members *m, struct oc_buf *out) {
    const struct oc_kv_membership_stats *stats = &m->machine.stats;

    set_metric(m->metrics, M_ADMITTING, 0, oc_kv_members_admits(m));
    set_metric(m->metrics, M_MEMBERS, 0, m->machine.view.by_node.count);
    set_metric(m->metrics, M_EPOCH, 0, m->machine.self.epoch);
    set_metric(m->metrics, M_OLDER, 0, m->machine.view.incompatible.count);
    set_metric(m->metrics, M_GENERATION, 0, m->machine.placement.generation);
    set_metric(m->metrics, M_CHANGING, 0, m->machine.placement.next.count > 0);
    set_metric(m->metrics, M_REGISTRATIONS, 0, stats->registrations);
    set_metric(m->metrics, M_KEEP_ALIVES, 0, stats->keep_alives);
    set_metric(m->metrics, M_SNAPSHOTS, 0, stats->snapshots);
    set_metric(m->metrics, M_COMPACTIONS, 0, stats->compactions);
    set_metric(m->metrics, M_OVERFLOWS, 0, stats->overflows);
    set_metric(m->metrics, M_SKIPPED, 0, stats->malformed_records);
    set_metric(m->metrics, M_SKIPPED, 1, stats->unsupported_records);
    for (unsigned why = 0; why < OC_KV_FENCE_COUNT; why++) {
        set_metric(m->metrics, M_FENCES, why, stats->fences[why]);
    }
    return oc_metrics_write(m->metrics, out);
}

static int init_machine(struct oc_kv_members *m, struct oc_error *err) {
    struct oc_kv_membership_config cfg = {.cluster_name = m->cfg.cluster_name,
                                          .node_id = m->cfg.node_id,
                                          .endpoint = m->cfg.endpoint,
                                          .catalog_nodes = m->cfg.catalog_nodes,
                                          .catalog_node_count = m->cfg.catalog_node_count,
                                          .catalog_replicas = m->cfg.catalog_replicas,
                                          .automatic_placement = m->cfg.failover_s > 0,
                                          .awaits_node_id = m->cfg.awaits_node_id,
                                          .ttl_s = m->cfg.ttl_s,
                                          .http_port = m->cfg.http_port};

    (void)snprintf(cfg.key, sizeof cfg.key, "%s", m->cfg.key);
    /* An incarnation has 128 bits, so one 64-bit seed is not enough. */
    for (size_t i = 0; i < OC_ARRAY_LEN(cfg.rng.s); i++) {
        cfg.rng.s[i] = oc_random_seed();
    }
    return oc_kv_membership_init(&m->machine, &cfg, err);
}

int oc_kv_members_new(const struct oc_kv_members_config *cfg, struct oc_kv_members **ret,
                      struct oc_error *err) {
    struct oc_kv_members *m = calloc(1, sizeof *m);

    if (m == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory");
    }
    const struct oc_etcd_config etcd = {.loop = cfg->loop,
                                        .endpoints = cfg->etcd_endpoints,
                                        .endpoint_count = cfg->etcd_endpoint_count,
                                        .access = cfg->etcd_access,
                                        .reply = on_reply,
                                        .arg = m};
    m->cfg = *cfg;
    oc_timer_init(&m->timer, cfg->loop, on_timer);
    m->failover.delay_ns = cfg->failover_s * OC_NS_PER_S;
    m->contact.delay_s = cfg->failover_s;
    oc_timer_init(&m->failover_timer, cfg->loop, on_failover);
    oc_timer_init(&m->handover.timer, cfg->loop, on_handover);

    int rv = init_machine(m, err);
    if (rv == 0 && (oc_metrics_new(metric_table, OC_ARRAY_LEN(metric_table), &m->metrics) != 0 ||
                    oc_timer_start(&m->timer, 0, 0) != 0)) {
        rv = oc_error_set(err, OC_E_EXHAUSTED, "out of memory");
    }
    if (rv == 0 && cfg->failover_s > 0 &&
        oc_timer_start(&m->failover_timer, FAILOVER_MS, FAILOVER_MS) != 0) {
        rv = oc_error_set(err, OC_E_EXHAUSTED, "out of memory");
    }
    if (rv == 0) {
        rv = oc_etcd_new(&etcd, &m->etcd, err);
    }
    if (rv != 0) {
        oc_kv_members_free(m);
        return rv;
    }
    *ret = m;
    return 0;
}

void oc_kv_members_start(struct oc_kv_members *m) {
    oc_kv_membership_set_endpoint(&m->machine, m->cfg.endpoint);
    set_timer(m, 0);
}

void oc_kv_members_stop(struct oc_kv_members *m, void (*stopped)(void *arg), void *arg) {
    OC_CHECK(m->stopped == NULL && stopped != NULL);
    if (oc_kv_members_awaits_successors(m)) {
        oc_log(OC_LOG_WARN,
               "stopping before other members have taken the catalog; raise --drain-timeout-secs");
    }
    m->stopped = stopped;
    m->stopped_arg = arg;
    oc_timer_stop(&m->failover_timer);
    run(m, OC_KV_MEMBERSHIP_STOP, NULL);
}

bool oc_kv_members_is_awaited(const struct oc_kv_members *m) {
    return oc_kv_membership_is_awaited(&m->machine);
}

void oc_kv_members_leave(struct oc_kv_members *m) {
    OC_CHECK(oc_kv_members_is_awaited(m));
    m->outage = (struct oc_kv_outage){0}; /* the peers stay, so nobody need wait for them later */
    run(m, OC_KV_MEMBERSHIP_LEAVE, NULL);
}

bool oc_kv_members_has_left(const struct oc_kv_members *m) {
    return m->machine.phase == OC_KV_PHASE_AWAY && m->machine.old_lease == 0;
}

void oc_kv_members_return(struct oc_kv_members *m) {
    oc_kv_membership_return(&m->machine);
    set_timer(m, 0);
}

void oc_kv_members_free(struct oc_kv_members *m) {
    if (m == NULL) {
        return;
    }
    OC_CHECK(m->etcd == NULL);
    oc_timer_done(&m->timer);
    oc_timer_done(&m->failover_timer);
    oc_timer_done(&m->handover.timer);
    if (m->metrics != NULL) {
        oc_metrics_free(m->metrics);
    }
    oc_kv_membership_done(&m->machine);
    free(m);
}

bool oc_kv_members_admits(const struct oc_kv_members *m) {
    return oc_kv_members_problem(m) == NULL;
}

bool oc_kv_members_admits_peer(const struct oc_kv_members *m, struct oc_span incarnation) {
    struct oc_kv_uuid id;

    return oc_kv_members_admits(m) && oc_kv_uuid_parse(incarnation, &id) &&
           oc_kv_members_by_incarnation(m, &id) != NULL;
}

bool oc_kv_members_in_outage(const struct oc_kv_members *m) {
    return oc_kv_outage_lasts(&m->outage, oc_mono_ns());
}

const char *oc_kv_members_problem(const struct oc_kv_members *m) {
    return oc_kv_membership_problem(&m->machine, oc_mono_ns());
}

bool oc_kv_members_has_joined(const struct oc_kv_members *m) {
    return m->has_joined;
}

bool oc_kv_members_is_stray(const struct oc_kv_members *m) {
    return oc_kv_listed_never_joined(&m->machine.listed);
}

const char *oc_kv_members_etcd_error(const struct oc_kv_members *m) {
    return m->etcd_error.msg;
}

const struct oc_kv_member *oc_kv_members_self(const struct oc_kv_members *m) {
    return &m->machine.self;
}

const struct oc_kv_member *oc_kv_members_by_node(const struct oc_kv_members *m,
                                                 const char *node_id) {
    return oc_kv_member_view_by_node(&m->machine.view, oc_span_str(node_id));
}

const struct oc_kv_member *oc_kv_members_by_incarnation(const struct oc_kv_members *m,
                                                        const struct oc_kv_uuid *incarnation) {
    return oc_kv_member_view_by_incarnation(&m->machine.view, incarnation);
}

const struct oc_kv_member *oc_kv_members_next(const struct oc_kv_members *m, size_t *at) {
    struct oc_span node_id;
    void *member;

    return oc_map_next(&m->machine.view.by_node, at, &node_id, &member) ? member : NULL;
}

const struct oc_kv_member *oc_kv_members_next_incompatible(const struct oc_kv_members *m,
                                                           size_t *at) {
    struct oc_span node_id;
    void *member;

    return oc_map_next(&m->machine.view.incompatible, at, &node_id, &member) ? member : NULL;
}

size_t oc_kv_members_count(const struct oc_kv_members *m) {
    return m->machine.view.by_node.count;
}

const struct oc_kv_placement_record *oc_kv_members_placement(const struct oc_kv_members *m) {
    return &m->machine.placement;
}

int oc_kv_members_begin_change(struct oc_kv_members *m, const struct oc_kv_hosts *wanted,
                               struct oc_error *err) {
    struct oc_kv_placement_record record;

    if (!oc_kv_members_admits(m)) {
        return oc_error_set(err, OC_E_UNAVAILABLE, "%s", oc_kv_members_problem(m));
    }
    int r = oc_kv_placement_begin(&m->machine.placement, wanted, &m->machine.view, &record, err);
    return r != 0 ? r : propose(m, &record, err);
}

void oc_kv_members_finish_change(struct oc_kv_members *m, const struct oc_kv_hosts *hosts) {
    struct oc_kv_placement_record record;

    if (oc_kv_hosts_equal(&m->machine.placement.next, hosts)) {
        oc_kv_placement_finish(&m->machine.placement, &record);
        (void)propose(m, &record, NULL); /* the caller repeats it */
    }
}

void oc_kv_members_set_drained(struct oc_kv_members *m, bool drained) {
    if (m->cfg.failover_s > 0) {
        m->drained = drained;
        oc_kv_membership_set_drained(&m->machine, drained || m->contact.cut_off);
        set_timer(m, 0);
    }
}

void oc_kv_members_await_successors(struct oc_kv_members *m, uint64_t deadline_ns,
                                    void (*done)(void *arg), void *arg) {
    m->handover.deadline_ns = deadline_ns;
    m->handover.done = done;
    m->handover.arg = arg;
    /* Without memory the timer is lost, and the caller's own deadline ends the stop. */
    (void)OC_COUNT(oc_timer_start(&m->handover.timer, 0, HANDOVER_MS) == 0);
}

bool oc_kv_members_automatic(const struct oc_kv_members *m) {
    return m->cfg.failover_s > 0;
}

bool oc_kv_members_lists_catalog_nodes(const struct oc_kv_members *m) {
    return m->cfg.catalog_node_count > 0;
}

void oc_kv_members_hear(struct oc_kv_members *m, struct oc_span incarnation) {
    oc_kv_contact_hear(&m->machine.view, incarnation);
}

void oc_kv_members_tick_contact(struct oc_kv_members *m, bool hosts_shards) {
    bool was_cut_off = m->contact.cut_off;

    oc_kv_contact_tick(&m->contact, &m->machine.view, &m->machine.self.incarnation, hosts_shards);
    if (m->contact.cut_off == was_cut_off) {
        return;
    }
    if (was_cut_off) {
        oc_log(OC_LOG_INFO, "peers reach this manager again, so it may host the catalog");
    } else {
        oc_log(OC_LOG_WARN,
               "most peers do not reach this manager, so it gives up the catalog; check --addr and "
               "firewalls",
               OC_F_STR("addr", m->cfg.endpoint));
    }
    oc_kv_members_set_drained(m, m->drained);
}

bool oc_kv_members_excuses(const struct oc_kv_members *m, const struct oc_kv_member *member) {
    return oc_kv_contact_excuses(&m->contact, member);
}

bool oc_kv_members_successors(const struct oc_kv_members *m, struct oc_kv_hosts *ret) {
    return oc_kv_failover_choose(&m->failover, &m->machine.placement, &m->machine.view,
                                 m->cfg.node_id, oc_mono_ns(), ret);
}

bool oc_kv_members_drops(const struct oc_kv_members *m, const struct oc_kv_drop_keys **ret) {
    *ret = &m->machine.drops;
    return oc_kv_membership_follows_drops(&m->machine);
}

bool oc_kv_members_is_known(const struct oc_kv_members *m) {
    return m->has_joined || m->machine.pending.was_written;
}

struct oc_kv_drop_write *oc_kv_members_write_drops(struct oc_kv_members *m) {
    if (m->stopped != NULL) {
        return NULL;
    }
    set_timer(m, 0);
    return oc_kv_membership_write_drops(&m->machine);
}

const struct oc_kv_departed *oc_kv_members_departed(const struct oc_kv_members *m) {
    return &m->machine.departed;
}

void oc_kv_members_note_departed(struct oc_kv_members *m, const struct oc_kv_member *member,
                                 uint64_t silence_ends_ns) {
    oc_kv_departed_note_report(&m->machine.departed, &m->machine.view, member, silence_ends_ns);
}

uint64_t oc_kv_members_predecessor_ns(const struct oc_kv_members *m) {
    return m->machine.predecessor.is_registered ? m->machine.predecessor.expiry_ns : 0;
}

unsigned oc_kv_members_ttl_s(const struct oc_kv_members *m) {
    return m->cfg.ttl_s;
}
