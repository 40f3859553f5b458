/* Start, stop and the root. One timer starts whatever is due: a connection, a read of the root, a
 * check or a write. */
#include <stdlib.h>

#include "base/log.h"
#include "kv/shared/link.h"

#define BUSY_MS    20u /* between two looks at a backlog, or at a stop */
#define QUICK_PUTS 4u  /* of the root, after which it is read again at once */
#define JOBS_MAX   4096u
/* The copy of a pack pins at most this part of the pool, or one block. */
#define POOL_PART 8u

struct root_poll {
    struct oc_kv_shared_call call;
    bool found;
    uint64_t version;
    struct oc_buf value, put;
};

static void wake_in(struct oc_kv_shared *s, uint64_t timeout_ms) {
    (void)OC_COUNT(oc_timer_start(&s->work, timeout_ms, 0) == 0);
}

void oc_kv_shared_wake(struct oc_kv_shared *s) {
    wake_in(s, 0);
}

/* ---- failures ---- */

static void note_failure(struct oc_kv_shared *s, const struct oc_error *err) {
    s->read_error = *err;
    s->settled = true;
    if (!s->outage && s->phase != OC_KV_SHARED_CLOSING) {
        oc_log_limited(OC_LOG_WARN, "cannot use the shared tier; its blocks miss until it answers",
                       OC_F_STR("reason", err->msg));
    }
    s->outage = true;
}

enum oc_kv_miss oc_kv_shared_trip(struct oc_kv_shared *s, const struct oc_error *err) {
    if (err->code != OC_E_CANCELLED) { /* our own cancellation says nothing about the tier */
        oc_kv_root_trip(&s->root, oc_mono_ns());
        note_failure(s, err);
    }
    return err->code == OC_E_DEADLINE ? OC_KV_MISS_TRANSFER_TIMEOUT : OC_KV_MISS_TRANSFER_FAILED;
}

const char *oc_kv_shared_problem(const struct oc_kv_shared *s) {
    if (!oc_kv_shared_on(s) || oc_kv_shared_usable(s)) {
        return NULL;
    }
    if (s->read_error.code != 0) {
        return s->read_error.msg;
    }
    return "the object cache has not answered yet";
}

static void note_absence(struct oc_kv_shared *s, const struct oc_error *err) {
    oc_kv_root_lost(&s->root);
    note_failure(s, err);
}

void oc_kv_shared_connected(struct oc_kv_shared *s, const struct oc_error *err) {
    s->connect_ns = oc_mono_ns() + OC_KV_ROOT_POLL_NS;
    if (err == NULL) {
        s->poll_ns = 0;
    } else if (s->link == NULL) {
        note_absence(s, err);
    } else {
        s->stale = true;
        oc_log_limited(OC_LOG_WARN, "cannot connect to the shared tier with the new credentials",
                       OC_F_STR("reason", err->msg));
    }
    oc_kv_shared_wake(s);
}

/* ---- the root ---- */

static void poll_end(struct oc_kv_shared *s, struct root_poll *p) {
    s->polling = false;
    oc_buf_done(&p->value);
    oc_buf_done(&p->put);
    free(p);
    oc_kv_shared_wake(s);
}

static void on_root_put(struct oc_kv_shared_call *call) {
    static const struct oc_error not_kept = {OC_E_ABORTED,
                                             "the object cache does not keep the root"};
    struct oc_kv_shared *s = call->link->shared;
    int code = call->error.code;
    bool answered = code == 0 || code == OC_E_PRECONDITION;

    if (answered && s->puts < QUICK_PUTS) {
        s->puts++;
        s->poll_ns = 0;
    } else if (!oc_kv_shared_usable(s)) {
        note_absence(s, answered ? &not_kept : &call->error);
    } else if (!answered) {
        s->write_error = call->error;
    }
    poll_end(s, OC_CONTAINER(call, struct root_poll, call));
}

static void put_root(struct oc_kv_shared *s, struct root_poll *p, size_t len) {
    struct oc_kv_object_key key;

    oc_kv_root_key(s->cfg.prefix, &key);
    const struct ocache_change change = {.condition =
                                             p->found ? OCACHE_IF_VERSION : OCACHE_IF_ABSENT,
                                         .version = p->version,
                                         .key = key.text,
                                         .key_len = key.len,
                                         .value = p->put.data,
                                         .value_len = len,
                                         .ttl_s = OCACHE_TTL_NEVER};
    const struct ocache_options opt = {.deadline_ms = s->cfg.timeout_ms};
    oc_kv_shared_call_begin(s, &p->call, OC_KV_SHARED_ROOT, on_root_put);
    oc_kv_shared_call_sent(&p->call, ocache_apply_async(s->link->small, &change, &opt,
                                                        oc_kv_shared_call_end, &p->call));
}

static void apply(struct oc_kv_shared *s, struct oc_kv_root_step step) {
    static const struct oc_error foreign = {
        OC_E_UNIMPLEMENTED, "a newer release has written the shared tier; upgrade this manager, or "
                            "give it another --shared-cache-prefix"};

    if (step.foreign) {
        note_absence(s, &foreign);
    }
    if (step.renewed) {
        oc_log(OC_LOG_WARN, "the shared tier has lost its root or is new, and has started empty");
        oc_kv_memo_forget_all(&s->backlog.memo);
        /* Calls in flight use the old generation's keys, and one that hangs would hold up the
         * refill. */
        oc_kv_shared_link_cancel_all(s);
    }
    if (step.restored) {
        oc_log_limited(OC_LOG_INFO, "putting back the root of the shared tier");
        s->backlog.memo.doubted_ns = s->backlog.memo.latest_ns; /* blocks may be lost too */
    }
    if (step.dropped) {
        oc_log_limited(OC_LOG_INFO, "the shared tier has a record of a dropped namespace");
    }
    if (step.dropped_all) {
        oc_log(OC_LOG_WARN, "the shared tier may have lost a drop, so all namespaces are dropped");
    }
    if (step.raised) {
        s->on_dropped(s->on_dropped_arg);
    }
    if (oc_kv_shared_usable(s) && (s->outage || !s->settled)) {
        oc_log_limited(OC_LOG_INFO, "the shared tier is available");
        s->outage = false;
        s->settled = true;
        s->read_error.code = 0;
    }
}

static void on_root_read(struct oc_kv_shared_call *call) {
    struct root_poll *p = OC_CONTAINER(call, struct root_poll, call);
    struct oc_kv_shared *s = call->link->shared;
    struct oc_kv_root_step step = {0};

    if (call->error.code != 0) {
        note_absence(s, &call->error);
    } else if (s->phase != OC_KV_SHARED_CLOSING) {
        step = oc_kv_root_read(
            &s->root, s->store, oc_buf_span(&p->value), call->began_ns, oc_mono_ns(),
            oc_kv_generation(oc_loop_now(s->loop).wall_ns, oc_random_seed()), &p->put);
        apply(s, step);
    }
    if (step.to_put > 0) {
        put_root(s, p, step.to_put);
    } else {
        s->puts = 0;
        poll_end(s, p);
    }
}

/* On a client's thread. */
static void copy_root(void *call, const struct ocache_result *result) {
    struct root_poll *p = OC_CONTAINER(call, struct root_poll, call);

    p->found = result->code == OCACHE_OK && result->items[0].code == OCACHE_OK;
    if (p->found && result->items[0].len > OC_KV_ROOT_BYTES_MAX) {
        (void)oc_error_set(&p->call.error, OC_E_UNIMPLEMENTED, /* it returns the code */
                           "the root of the shared tier is too large for this release");
    } else if (p->found) {
        p->version = result->items[0].version;
        if (result->items[0].len > 0 &&
            oc_buf_append(&p->value, result->items[0].data, result->items[0].len) != 0) {
            (void)oc_error_set(&p->call.error, OC_E_EXHAUSTED, "out of memory"); /* likewise */
        }
    }
    oc_kv_shared_call_end(call, result);
}

/* Only a batch returns a value together with its version. */
static void read_root(struct oc_kv_shared *s, uint64_t now_ns) {
    const struct ocache_options opt = {.deadline_ms = s->cfg.timeout_ms};
    struct root_poll *p = calloc(1, sizeof *p);
    struct oc_kv_object_key key;

    s->poll_ns = now_ns + OC_KV_ROOT_POLL_NS;
    if (p != NULL) {
        s->polling = true;
        oc_buf_init(&p->value, OC_KV_ROOT_BYTES_MAX);
        oc_buf_init(&p->put, OC_KV_ROOT_BYTES_MAX);
        oc_kv_root_key(s->cfg.prefix, &key);
        oc_kv_shared_call_begin(s, &p->call, OC_KV_SHARED_ROOT, on_root_read);
        oc_kv_shared_call_sent(&p->call,
                               ocache_get_batch_async(s->link->small,
                                                      &(struct ocache_key){key.text, key.len}, 1,
                                                      &opt, copy_root, &p->call));
    }
}

void oc_kv_shared_epochs_changed(struct oc_kv_shared *s) {
    oc_kv_root_epochs_changed(&s->root, oc_kv_store_epochs(s->store));
    if (oc_kv_shared_on(s) && s->phase == OC_KV_SHARED_SERVING) {
        s->poll_ns = 0;
        oc_kv_shared_wake(s);
    }
}

/* ---- the timer ---- */

/* Whether nothing is left to write. The root comes last. */
static bool flushed(struct oc_kv_shared *s) {
    if (oc_kv_shared_pending(s) > 0 || s->polling) {
        return false;
    }
    if (!oc_kv_shared_is_purged(s) && s->purge_error.code == 0 && oc_kv_shared_usable(s)) {
        return false;
    }
    if (s->root.wrote_blocks) {
        s->root.rewrite_ns = s->poll_ns = 0;
        return false;
    }
    return oc_kv_root_covers(&s->root, s->store, oc_kv_store_epochs_version(s->store));
}

static void close_step(struct oc_kv_shared *s) {
    oc_kv_shared_link_close_all(s);
    if (!oc_list_empty(&s->links) || s->copying) {
        wake_in(s, 1);
        return;
    }
    if (oc_kv_shared_pending(s) > 0) {
        oc_log(OC_LOG_WARN, "stopping with blocks that were not written to the shared tier",
               OC_F_U64("blocks", oc_kv_shared_pending(s)));
    }
    OC_TAKE(s->stopped)(s->stopped_arg);
}

static void on_work(struct oc_timer *timer) {
    struct oc_kv_shared *s = OC_CONTAINER(timer, struct oc_kv_shared, work);
    uint64_t now_ns = oc_mono_ns();

    if (s->phase == OC_KV_SHARED_FLUSHING && (now_ns >= s->stop_ns || flushed(s))) {
        s->phase = OC_KV_SHARED_CLOSING;
        oc_kv_listener_stop(&s->used);
        oc_kv_listener_stop(&s->computed);
        oc_kv_store_set_elsewhere(s->store, NULL, NULL);
        if (s->loading) {
            oc_kv_tier_cancel(s->ssd, &s->load);
        }
    }
    if (s->phase == OC_KV_SHARED_CLOSING) {
        close_step(s);
        return;
    }
    if (oc_kv_root_await(&s->root, s->store, s->outage, oc_loop_now(s->loop).wall_ns)) {
        s->on_dropped(s->on_dropped_arg);
    }
    if ((s->link == NULL || s->stale) && !s->connecting && now_ns >= s->connect_ns) {
        s->stale = false;
        oc_kv_shared_link_connect(s);
    }
    if (s->link != NULL && !s->polling && now_ns >= s->poll_ns) {
        read_root(s, now_ns);
    }
    oc_kv_shared_watch(s, now_ns);
    oc_kv_shared_purge(s, now_ns);
    oc_kv_shared_age(s, now_ns);
    oc_kv_shared_write(s);
    bool busy = s->phase == OC_KV_SHARED_FLUSHING || oc_kv_shared_pending(s) + s->fetch_count > 0;
    uint64_t idle_ns = s->poll_ns > now_ns ? s->poll_ns - now_ns : OC_KV_ROOT_POLL_NS;
    wake_in(s, busy ? BUSY_MS : idle_ns / OC_NS_PER_MS + 1);
}

static void on_computed(void *backlog, const struct oc_kv_store_event *e) {
    oc_kv_backlog_saved(backlog, e->block);
}

static void on_use(void *arg, const struct oc_kv_store_event *e) {
    struct oc_kv_shared *s = arg;
    bool was_empty = s->backlog.count + s->backlog.growing_blocks == 0;

    oc_kv_backlog_offer(&s->backlog, e->block, oc_loop_now(s->loop).mono_ns);
    if (was_empty && s->backlog.count + s->backlog.growing_blocks > 0) {
        oc_kv_shared_wake(s);
    }
}

static bool is_shared(void *arg, uint64_t code) {
    struct oc_kv_shared *s = arg;

    return oc_kv_memo_present(&s->backlog.memo, code) != NULL;
}

/* ---- the tier ---- */

static enum oc_kv_miss find(struct oc_kv_tier *tier, const struct oc_kv_namespace *ns,
                            struct oc_span hash) {
    struct oc_kv_shared *s = OC_CONTAINER(tier, struct oc_kv_shared, tier);

    if (!oc_kv_shared_usable(s)) {
        return OC_KV_MISS_UNREACHABLE;
    }
    if (ns->dropped || oc_kv_memo_present(&s->backlog.memo, oc_kv_code(ns, hash)) == NULL) {
        return OC_KV_MISS_NOT_FOUND;
    }
    return OC_KV_NO_MISS;
}

static void count_miss(struct oc_kv_tier *tier, enum oc_kv_miss miss) {
    oc_kv_count(OC_CONTAINER(tier, struct oc_kv_shared, tier)->metrics, OC_KV_H_MISSES,
                oc_kv_storage_label(miss), 1);
}

static bool durable(struct oc_kv_tier *tier, uint64_t epochs_version) {
    const struct oc_kv_shared *s = OC_CONTAINER(tier, struct oc_kv_shared, tier);

    return oc_kv_root_covers(&s->root, s->store, epochs_version);
}

static const struct oc_kv_tier_ops ops = {.source = OC_KV_FROM_SHARED,
                                          .failure = OC_KV_SHARED_FAILED,
                                          .find = find,
                                          .locate = oc_kv_shared_locate,
                                          .first_keys = OC_KV_FIRST_KEYS,
                                          .most_keys = OC_KV_LOCATE_KEYS,
                                          .always_locates = true,
                                          .read = oc_kv_shared_read,
                                          .count_miss = count_miss,
                                          .durable = durable};

/* ---- start and stop ---- */

int oc_kv_shared_open(struct oc_kv_shared *s, const struct oc_kv_shared_config *cfg,
                      struct oc_kv_store *store, uint8_t *pool, struct oc_error *err) {
    uint64_t most = oc_kv_store_capacity(store) / POOL_PART;

    s->cfg = *cfg;
    s->store = store;
    s->pool = pool;
    s->root.timeout_ns = cfg->timeout_ms * OC_NS_PER_MS;
    oc_list_init(&s->links);
    oc_list_init(&s->layout_reads);
    oc_list_init(&s->lookups);
    oc_list_init(&s->fetches);
    oc_list_init(&s->starved);
    if (oc_kv_shared_metrics_new(s, &s->metrics) != 0) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory");
    }
    if (cfg->client.addr_count == 0) {
        return 0;
    }
    if (!oc_kv_backlog_init(&s->backlog, store, cfg->backlog_blocks, cfg->refresh_ms * OC_NS_PER_MS,
                            cfg->pack_bytes < most ? cfg->pack_bytes : most)) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory");
    }
    s->tier.ops = &ops;
    int r = oc_kv_shared_link_check(cfg, err);
    return r != 0 ? r : oc_movers_new(&s->threads, 2, JOBS_MAX, err);
}

void oc_kv_shared_start(struct oc_kv_shared *s, struct oc_loop *loop) {
    if (oc_kv_shared_on(s)) {
        s->loop = loop;
        oc_timer_init(&s->work, loop, on_work);
        oc_kv_store_listen(s->store, OC_KV_ON_USED, &s->used, on_use, s);
        oc_kv_store_listen(s->store, OC_KV_ON_COMPUTED, &s->computed, on_computed, &s->backlog);
        oc_kv_store_set_elsewhere(s->store, is_shared, s);
        oc_kv_shared_wake(s);
    }
}

void oc_kv_shared_reload(struct oc_kv_shared *s) {
    s->stale = true;
}

void oc_kv_shared_stop(struct oc_kv_shared *s, void (*stopped)(void *arg), void *arg) {
    if (!oc_kv_shared_on(s)) {
        stopped(arg);
        return;
    }
    s->phase = OC_KV_SHARED_FLUSHING;
    s->stop_ns = oc_mono_ns() + s->cfg.flush_ms * OC_NS_PER_MS;
    s->stopped = stopped;
    s->stopped_arg = arg;
    oc_kv_shared_wake(s);
}

void oc_kv_shared_close(struct oc_kv_shared *s) {
    oc_movers_free(s->threads);
    while (s->buffer_count > 0) {
        free(s->buffers[--s->buffer_count]);
    }
    oc_kv_purge_done(&s->purge);
    oc_kv_backlog_done(&s->backlog);
    oc_metrics_free(s->metrics);
}
