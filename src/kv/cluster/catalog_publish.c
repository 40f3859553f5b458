/* The catalog as an owner: it drives one publisher for each host, ends the syncs that wait for
 * them, and withdraws the inventory at shutdown. All of it runs from one timer, so a save only
 * appends to a journal. */
#include <inttypes.h>
#include <stdlib.h>

#include "base/log.h"
#include "base/plant.h"
#include "kv/cluster/catalog_int.h"

#define SYNCS_MAX        64u
#define SYNC_DEADLINE_NS (30 * OC_NS_PER_S)
/* A sync waits this long for a registration, ours or a host's, that may be on its way. */
#define SYNC_GRACE_NS OC_NS_PER_S
#define STOP_MS       1000u
/* The first failures of a stream are normal: the host may not have seen our registration yet. */
#define FAILURES_BEFORE_WARNING 8u
/* How often a host is asked for its state while that is not good: by a new host that waits to
 * switch the placement, and by everyone else. */
#define SWITCH_POLL_NS (100 * OC_NS_PER_MS)
#define POLL_NS        OC_NS_PER_S

struct oc_kv_sync {
    struct oc_kv_catalog *catalog;
    struct oc_list link;
    uint64_t start_ns;
    struct oc_kv_mark marks[OC_KV_RETIRED][OC_KV_HOSTS_MAX]; /* by role and host */
    void (*fn)(void *arg, const struct oc_error *err);
    void *arg;
};

/* ---- updates ---- */

static void publish(struct oc_kv_layout *l, uint64_t id, const struct oc_kv_record *record) {
    for (size_t i = 0; i < l->hosts.count; i++) {
        struct oc_kv_publisher *p = &l->links[i].publisher;

        if ((p->shards & oc_kv_shard_bit(id)) == 0 ||
            (OC_PLANT(KV_ONE_REPLICA_FED) && i != oc_kv_placement_host(&l->placement, id))) {
            continue;
        }
        uint64_t due_ns = oc_kv_publisher_due_ns(p);
        oc_kv_publisher_record(p, id, record);
        if (oc_kv_publisher_due_ns(p) < due_ns) {
            oc_kv_catalog_wake(&l->catalog->publish_timer, oc_kv_publisher_due_ns(p));
        }
    }
}

void oc_kv_catalog_on_record(void *catalog, const struct oc_kv_store_event *event) {
    const struct oc_kv_record *record = event->record;
    struct oc_kv_catalog *c = catalog;
    uint64_t id = oc_kv_id(oc_kv_id_seed(record->ns), record->hash);
    uint64_t *blocks = &c->blocks[oc_kv_shard(id)];

    *blocks = record->present ? *blocks + 1 : *blocks - 1;
    oc_kv_each_layout (l, c) {
        publish(l, id, record);
    }
}

static void drop_call(struct oc_kv_host_link *link) {
    if (link->call != NULL) {
        oc_kv_call_drop(OC_TAKE(link->call));
    }
}

void oc_kv_link_restart(struct oc_kv_host_link *link) {
    drop_call(link);
    link->failure = 0;
    if (oc_kv_catalog_is_member(link->layout->catalog, &link->incarnation)) {
        oc_kv_publisher_open(&link->publisher);
    } else {
        oc_kv_publisher_close(&link->publisher);
    }
}

static void set_heartbeat(struct oc_kv_host_link *link) {
    const struct oc_kv_layout *l = link->layout;
    bool matters = l->role == OC_KV_NEXT || l->hosts.replicas > 1;

    if (l->role == OC_KV_NEXT && l->directory.hosted != 0) {
        link->publisher.heartbeat_ns = SWITCH_POLL_NS;
    } else if (matters && !oc_kv_standing_good(oc_kv_link_standing(link))) {
        link->publisher.heartbeat_ns = POLL_NS;
    } else {
        link->publisher.heartbeat_ns = OC_KV_HEARTBEAT_NS;
    }
}

int oc_kv_catalog_failure(const struct oc_kv_catalog *c, const char *node_id) {
    const struct oc_kv_layout *l = c->layouts[OC_KV_CURRENT];

    for (const struct oc_kv_host_link *link = l->links; link < l->links + l->hosts.count; link++) {
        bool is_busy = link->failure == OC_E_EXHAUSTED;

        if (strcmp(link->node_id, node_id) == 0 && !is_busy &&
            oc_kv_catalog_now(c) - link->failing_ns >= OC_KV_RPC_MS * OC_NS_PER_MS) {
            return link->failure;
        }
    }
    return 0;
}

static void update_ended(struct oc_kv_host_link *link, int code, struct oc_kv_ack ack) {
    struct oc_kv_publisher *p = &link->publisher;
    uint64_t now_ns = oc_kv_catalog_now(link->layout->catalog);
    bool was_complete = p->ack.missing == 0;

    if (link->failure == 0) {
        link->failing_ns = p->sent_ns;
    }
    link->failure = code;
    if (code < 0) {
        oc_kv_publisher_failed(p, code, now_ns);
    } else {
        oc_kv_publisher_acked(p, ack, now_ns);
        oc_kv_standings_heard(&link->layout->finder.standings, link->host, ack.complete, now_ns);
        oc_kv_layout_try_switch(link->layout);
    }
    if (oc_kv_link_unreachable(link)) {
        oc_kv_standings_failed(&link->layout->finder.standings, link->host, now_ns);
    }
    set_heartbeat(link);
    if (p->failures == FAILURES_BEFORE_WARNING && link->layout->role != OC_KV_PREVIOUS) {
        oc_log_limited(OC_LOG_WARN, "cannot publish the inventory to a catalog host; retrying",
                       OC_F_STR("host", link->node_id), OC_F_CODE("status", code));
    }
    if (was_complete && p->ack.missing > 0) {
        oc_log_limited(OC_LOG_WARN,
                       "a catalog host is full, so peers cannot find some blocks; raise its "
                       "--catalog-budget",
                       OC_F_STR("host", link->node_id), OC_F_U64("blocks", p->ack.missing));
    }
}

static void on_update_reply(void *arg, int code, const ProtobufCMessage *reply) {
    struct oc_kv_host_link *link = arg;
    struct oc_kv_catalog *c = link->layout->catalog;
    struct oc_kv_ack ack = {0};

    link->call = NULL;
    if (code == OC_OK) {
        code = oc_kv_sync_reply_read((const void *)reply, &link->publisher.update, &ack);
    }
    update_ended(link, code, ack);
    oc_kv_catalog_wake(&c->publish_timer,
                       c->sync_count > 0 ? 0 : oc_kv_publisher_due_ns(&link->publisher));
}

static int call_host(struct oc_kv_host_link *link, const struct oc_kv_member *host,
                     const struct oc_kv_update *update, oc_kv_reply_fn fn) {
    struct oc_kv_catalog *c = link->layout->catalog;
    const struct oc_kv_envelope envelope = {link->layout->placement.fingerprint, &c->incarnation,
                                            &host->incarnation};
    struct oc_kv_sync_request request;

    oc_kv_sync_request_init(&request, &envelope, link->publisher.shards, update);
    return oc_kv_call_start(c->cfg.calls, host, OC_KV_SYNC_PATH, &request.message.base,
                            &orbitkv__v1__sync_inventory_response__descriptor, fn, link,
                            &link->call);
}

static void send_update(struct oc_kv_host_link *link, const struct oc_kv_member *host) {
    struct oc_kv_catalog *c = link->layout->catalog;
    const struct oc_kv_update *update =
        oc_kv_publisher_next(&link->publisher, oc_kv_catalog_now(c));
    struct oc_kv_ack ack = {0};

    if (link->local) {
        int r =
            oc_kv_directory_apply(&link->layout->directory, &c->incarnation, update, &ack, NULL);

        update_ended(link, r, ack);
        if (update->index == 0 || update->commit) {
            oc_kv_catalog_wake(&c->reap_timer, 0);
        }
        return;
    }
    int r = call_host(link, host, update, on_update_reply);
    if (r < 0) {
        update_ended(link, r, ack);
    }
}

/* Sends the updates that are due, in turn, and at most one large one in a loop iteration. Returns
 * when the next is due. While we do not admit remote work, the streams pause. */
static uint64_t send_updates(struct oc_kv_layout *l) {
    const struct oc_kv_catalog *c = l->catalog;
    uint64_t next_ns = UINT64_MAX;

    for (size_t i = 0; i < l->hosts.count; i++) {
        struct oc_kv_host_link *link = &l->links[l->next_link++ % l->hosts.count];
        const struct oc_kv_publisher *p = &link->publisher;
        const struct oc_kv_member *host = oc_kv_link_member(link);

        if (host == NULL) {
            continue;
        }
        set_heartbeat(link);
        if (oc_kv_publisher_due_ns(p) <= oc_kv_catalog_now(c)) {
            send_update(link, host);
            if (p->phase == OC_KV_STREAM_SNAPSHOT || p->update.count == OC_KV_UPDATE_RECORDS) {
                return 0;
            }
        }
        uint64_t due_ns = oc_kv_publisher_due_ns(p);
        next_ns = due_ns < next_ns ? due_ns : next_ns;
    }
    return next_ns;
}

/* ---- syncs ---- */

static void mark(struct oc_kv_sync *sync) {
    for (size_t role = 0; role < OC_ARRAY_LEN(sync->marks); role++) {
        struct oc_kv_layout *l = sync->catalog->layouts[role];

        for (size_t i = 0; l != NULL && i < l->hosts.count; i++) {
            sync->marks[role][i] = oc_kv_publisher_mark(&l->links[i].publisher);
        }
    }
}

void oc_kv_catalog_mark_syncs(struct oc_kv_catalog *c) {
    oc_list_each (link, &c->syncs) {
        mark(OC_CONTAINER(link, struct oc_kv_sync, link));
    }
}

int oc_kv_catalog_sync(struct oc_kv_catalog *c, void (*fn)(void *arg, const struct oc_error *err),
                       void *arg, struct oc_kv_sync **ret) {
    struct oc_kv_sync *sync = c->sync_count < SYNCS_MAX ? malloc(sizeof *sync) : NULL;

    if (sync == NULL) {
        return OC_E_EXHAUSTED;
    }
    *sync = (struct oc_kv_sync){.catalog = c, .fn = fn, .arg = arg};
    sync->start_ns = oc_kv_catalog_now(c);
    mark(sync);
    oc_list_push_back(&c->syncs, &sync->link);
    c->sync_count++;
    oc_kv_catalog_wake(&c->publish_timer, 0);
    *ret = sync;
    return OC_OK;
}

void oc_kv_sync_cancel(struct oc_kv_sync *sync) {
    sync->catalog->sync_count--;
    oc_list_remove(&sync->link);
    free(sync);
}

static int reached(const struct oc_kv_sync *sync, const struct oc_kv_host_link *link) {
    return oc_kv_publisher_reached(&link->publisher, sync->marks[link->layout->role][link->host]);
}

static bool is_down(const struct oc_kv_host_link *link) {
    return oc_kv_link_unreachable(link) || link->publisher.phase == OC_KV_STREAM_CLOSED;
}

static unsigned confirmed_shards(const struct oc_kv_sync *sync, const struct oc_kv_layout *l) {
    unsigned shards = 0;

    for (size_t i = 0; i < l->hosts.count; i++) {
        shards |= reached(sync, &l->links[i]) == OC_OK ? l->links[i].publisher.shards : 0;
    }
    return shards;
}

/* `l` may be NULL. */
static bool is_pending(const struct oc_kv_sync *sync, const struct oc_kv_layout *l) {
    for (size_t i = 0; l != NULL && i < l->hosts.count; i++) {
        if (!is_down(&l->links[i]) && reached(sync, &l->links[i]) == OC_AGAIN) {
            return true;
        }
    }
    return false;
}

/* 0, OC_AGAIN, or why the sync fails. A host's failure counts only when the other hosts are done,
 * so that what they can show is visible by then. */
static int sync_state(const struct oc_kv_sync *sync, struct oc_error *err) {
    const struct oc_kv_catalog *c = sync->catalog;
    const struct oc_kv_layout *l = c->layouts[OC_KV_CURRENT];
    unsigned confirmed = confirmed_shards(sync, l);
    uint64_t age_ns = oc_kv_catalog_now(c) - sync->start_ns;
    int code = OC_OK;

    if (!oc_kv_members_admits(c->cfg.members) || c->stopping) {
        return age_ns < SYNC_GRACE_NS
                   ? OC_AGAIN
                   : oc_error_set(err, OC_E_UNAVAILABLE, "this manager is not registered in etcd");
    }
    /* Around a switch, a peer may ask the hosts of another layout. */
    if (age_ns < SYNC_GRACE_NS && (is_pending(sync, c->layouts[OC_KV_NEXT]) ||
                                   is_pending(sync, c->layouts[OC_KV_PREVIOUS]))) {
        return OC_AGAIN;
    }
    for (size_t i = 0; i < l->hosts.count; i++) {
        const struct oc_kv_host_link *link = &l->links[i];
        const struct oc_kv_publisher *p = &link->publisher;
        int r = reached(sync, link);

        if (is_down(link) && (p->shards & ~confirmed) == 0) {
            continue;
        }
        if (p->phase == OC_KV_STREAM_CLOSED) {
            if (p->blocks == 0) {
                continue;
            }
            if (age_ns < SYNC_GRACE_NS) {
                return OC_AGAIN;
            }
            code =
                oc_error_set(err, OC_E_UNAVAILABLE, "catalog host '%s' is absent", link->node_id);
        } else if (r == OC_AGAIN) {
            return age_ns < SYNC_DEADLINE_NS
                       ? OC_AGAIN
                       : oc_error_set(err, OC_E_DEADLINE,
                                      "catalog host '%s' did not confirm the inventory in 30 s",
                                      link->node_id);
        } else if (r < 0) {
            code = oc_error_set(err, r,
                                "catalog host '%s' has no room for %" PRIu64
                                " blocks; raise its --catalog-budget",
                                link->node_id, p->ack.missing);
        }
    }
    return code;
}

/* Ends at most one sync, since its callback may cancel others. Returns when to look again. */
static uint64_t check_syncs(struct oc_kv_catalog *c) {
    uint64_t next_ns = UINT64_MAX;

    oc_list_each (link, &c->syncs) {
        struct oc_kv_sync *sync = OC_CONTAINER(link, struct oc_kv_sync, link);
        struct oc_error err;
        int r = sync_state(sync, &err);

        if (r != OC_AGAIN) {
            const struct oc_kv_sync ended = *sync;

            oc_kv_sync_cancel(sync);
            ended.fn(ended.arg, r < 0 ? &err : NULL);
            return c->sync_count > 0 ? 0 : UINT64_MAX;
        }
        uint64_t due_ns = sync->start_ns + SYNC_GRACE_NS;
        due_ns = due_ns > oc_kv_catalog_now(c) ? due_ns : sync->start_ns + SYNC_DEADLINE_NS;
        next_ns = due_ns < next_ns ? due_ns : next_ns;
    }
    return next_ns;
}

void oc_kv_catalog_on_publish(struct oc_timer *timer) {
    struct oc_kv_catalog *c = OC_CONTAINER(timer, struct oc_kv_catalog, publish_timer);

    oc_kv_catalog_climb(c);
    oc_kv_each_layout (l, c) {
        oc_kv_catalog_wake(timer, send_updates(l));
    }
    oc_kv_catalog_wake(timer, check_syncs(c));
}

/* ---- shutdown ---- */

static void stop_when_withdrawn(struct oc_kv_catalog *c) {
    oc_kv_each_layout (l, c) {
        for (size_t i = 0; i < l->hosts.count; i++) {
            if (l->links[i].call != NULL) {
                return;
            }
        }
    }
    oc_kv_catalog_wake(&c->stop_timer, 0);
}

static void on_withdrawn(void *arg, int code, const ProtobufCMessage *reply) {
    struct oc_kv_host_link *link = arg;

    (void)reply;
    link->call = NULL;
    if (code < 0) {
        oc_kv_catalog_count(link->layout->catalog, OC_KV_CM_UNREGISTER_FAILURES, 0, 1);
    }
    stop_when_withdrawn(link->layout->catalog);
}

static void withdraw(struct oc_kv_host_link *link) {
    struct oc_kv_catalog *c = link->layout->catalog;
    const struct oc_kv_member *host = oc_kv_link_member(link);
    const struct oc_kv_update *update = oc_kv_publisher_withdraw(&link->publisher);
    struct oc_kv_ack ack;

    drop_call(link);
    if (host != NULL) {
        int r = link->local ? oc_kv_directory_apply(&link->layout->directory, &c->incarnation,
                                                    update, &ack, NULL)
                            : call_host(link, host, update, on_withdrawn);

        if (r < 0) {
            oc_kv_catalog_count(c, OC_KV_CM_UNREGISTER_FAILURES, 0, 1);
        }
    }
}

void oc_kv_catalog_stop(struct oc_kv_catalog *c, void (*stopped)(void *arg), void *arg) {
    OC_CHECK(!c->stopping && c->sync_count == 0);
    c->stopping = true;
    c->stopped = stopped;
    c->stopped_arg = arg;
    oc_kv_catalog_stop_contact(c);
    oc_kv_each_layout (l, c) {
        for (size_t i = 0; i < l->hosts.count; i++) {
            withdraw(&l->links[i]);
            oc_kv_link_set_lost(&l->links[i], true);
        }
    }
    oc_kv_catalog_end_lost(c);
    oc_kv_catalog_wake(&c->stop_timer, oc_kv_catalog_now(c) + STOP_MS * OC_NS_PER_MS);
    stop_when_withdrawn(c);
}

void oc_kv_catalog_on_stop(struct oc_timer *timer) {
    struct oc_kv_catalog *c = OC_CONTAINER(timer, struct oc_kv_catalog, stop_timer);

    oc_kv_each_layout (l, c) {
        for (size_t i = 0; i < l->hosts.count; i++) {
            if (l->links[i].call != NULL) {
                oc_kv_catalog_count(c, OC_KV_CM_UNREGISTER_FAILURES, 0, 1);
            }
            drop_call(&l->links[i]);
        }
    }
    c->stopped(c->stopped_arg);
}
