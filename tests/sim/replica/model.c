/* The clients, and the check of their results. Stamps order the writes of a key. The history is
 * linearizable if no operation ends with a stamp below one that had been acknowledged or read
 * before it began: the key's `floor`.
 *
 * Stamps can fall if no node has kept running. Real time then orders the writes: the floor falls,
 * and the earlier writes with greater stamps must not be read again. */
#include <stdio.h>
#include <stdlib.h>

#include "base/hash.h"
#include "sim.h"

#define IN_FLIGHT_MAX 64u

struct write {
    uint64_t stamp, id;
    uint32_t len; /* 0: a delete */
    uint32_t expires_at_s;
    bool seen;         /* it was acknowledged or read */
    uint64_t replaced; /* by an acknowledged conditional write */
    uint64_t stamped_ns;
    uint64_t outdated_ns; /* by a later write with a lower stamp; or 0 */
};

static struct key {
    char name[12];
    uint64_t floor;
    uint64_t floor_ns; /* when its write was first acknowledged or read */
    uint64_t lost;     /* writes up to this stamp may be missing */
    uint64_t stamped;  /* the greatest */
    struct oc_buf writes;
} keys[SIM_KEYS_MAX];

static int purges_running[SIM_PREFIXES];
static uint32_t latest_s, in_flight;
static uint64_t last_id;
static uint64_t set_back_ns; /* a store has then shortened the TTLs of its values */

struct operation {
    struct sim_request request;
    struct sim_node *node;
    uint64_t started_ns, floors[SIM_BATCH_MAX], floors_ns[SIM_BATCH_MAX];
};

/* Of an operation, for one of its keys. */
struct outcome {
    uint32_t key;
    uint64_t floor, floor_ns, stamp;
    bool wrote;
};

static const char *const op_names[] = {"get", "put", "delete", "purge", "multi-get", "list"};

#define each_write(w, k)                                                                           \
    for (struct write * (w) = (void *)(k)->writes.data,                                            \
                        *end_ = (void *)((k)->writes.data + (k)->writes.len);                      \
         (w) != end_; (w)++)

struct oc_span sim_key(uint32_t key) {
    return oc_span_str(keys[key].name);
}

struct oc_span sim_prefix(uint32_t key) {
    return oc_span(keys[key].name, 2);
}

uint32_t sim_key_number(struct oc_span key) {
    /* A slash ends both numbers. */
    return (uint32_t)(key.len > 2 ? strtoul((const char *)key.p + 2, NULL, 10)
                                  : strtoul((const char *)key.p, NULL, 16));
}

void sim_cover_prefix(struct sim_request *request) {
    request->count = 0;
    for (uint32_t k = request->keys[0] % SIM_PREFIXES; k < sim.keys; k += SIM_PREFIXES) {
        request->keys[request->count++] = k;
    }
}

static void raise_to(uint64_t *value, uint64_t least) {
    *value = *value > least ? *value : least;
}

void sim_value(const struct sim_request *request, struct oc_buf *out) {
    OC_CHECK(oc_buf_reserve(out, request->len) == 0);
    memset(out->data, (int)(request->id & 0xff), request->len);
    oc_store64(out->data, request->id);
    out->len = request->len;
}

void sim_note_write(const struct sim_request *request, uint64_t stamp, uint32_t expires_at_s) {
    struct write w = {stamp, request->id, request->len,     expires_at_s,
                      false, 0,           sim_world.now_ns, 0};

    raise_to(&keys[request->keys[0]].stamped, stamp);
    OC_CHECK(oc_buf_append(&keys[request->keys[0]].writes, &w, sizeof w) == 0);
}

void sim_note_loss(uint32_t key, uint64_t stamp) {
    raise_to(&keys[key].lost, stamp == UINT64_MAX ? keys[key].stamped : stamp);
}

/* A purge is not atomic: until it has succeeded, a key may miss and then be found again. */
void sim_note_purge(uint32_t key, uint64_t stamp, int running) {
    purges_running[key % SIM_PREFIXES] += running;
    for (uint32_t k = key % SIM_PREFIXES; k < sim.keys; k += SIM_PREFIXES) {
        sim_note_loss(k, stamp);
    }
}

void sim_note_time(uint32_t time_s) {
    latest_s = time_s > latest_s ? time_s : latest_s;
}

/* Returns the write of this value. */
static const struct write *check_value(uint32_t key, uint64_t stamp, struct oc_span value) {
    each_write (w, &keys[key]) {
        if (w->stamp == stamp && w->len == value.len && oc_load64(value.p) == w->id &&
            value.p[value.len - 1] == (w->id & 0xff)) {
            return w;
        }
    }
    sim_fail(SIM_BYTES, "key %u has a value that was not written with stamp %lx", key, stamp);
}

static void watch_times(void) {
    static uint32_t last_s[SIM_NODES_MAX];
    static uint64_t last_corrections[SIM_NODES_MAX];

    sim_nodes_each (n) {
        if (n->store == NULL) {
            continue;
        }
        uint32_t time_s = oc_objects_time_s(n->store);
        struct oc_objects_stats stats;

        /* A step of less than a second need not show in the time. */
        oc_objects_stats(n->store, &stats);
        if (time_s < last_s[n->index] || stats.clock_corrections > last_corrections[n->index]) {
            set_back_ns = sim_world.now_ns;
        }
        last_corrections[n->index] = stats.clock_corrections;
        last_s[n->index] = time_s;
        sim_note_time(time_s);
    }
}

/* Whether eviction, expiry or a purge may have removed a write from `floor` on. */
static bool may_be_gone(uint32_t key, uint64_t floor) {
    bool gone = floor <= keys[key].lost || purges_running[key % SIM_PREFIXES] > 0;

    watch_times();
    each_write (w, &keys[key]) {
        bool expired = w->expires_at_s <= latest_s || w->stamped_ns <= set_back_ns;

        gone = gone || (w->stamp >= floor && w->expires_at_s != 0 && expired);
    }
    return gone;
}

/* The first delete from `floor` on, or UINT64_MAX. */
static uint64_t next_delete(uint32_t key, uint64_t floor) {
    uint64_t stamp = UINT64_MAX;

    each_write (w, &keys[key]) {
        stamp = w->len == 0 && w->stamp >= floor && w->stamp < stamp ? w->stamp : stamp;
    }
    return stamp;
}

/* Whether the key's last write is a value that some running node still holds. */
static bool has_a_copy(uint32_t key, uint64_t floor) {
    if (floor != keys[key].stamped || purges_running[key % SIM_PREFIXES] > 0) {
        return false;
    }
    sim_nodes_each (n) {
        const struct oc_layout *l = n->thread.layout;
        struct oc_object obj;

        if (!sim_is_dead(n) && l != NULL && oc_objects_peek(n->store, sim_key(key), &obj) == 0 &&
            obj.kind == OC_OBJECT_VALUE && obj.version == floor &&
            obj.seq > oc_layout_since(l, oc_fnv1a32(sim_key(key)))) {
            return true;
        }
    }
    return false;
}

static void check_miss(const struct operation *o, struct outcome result) {
    uint32_t key = result.key;

    if (may_be_gone(key, result.floor)) {
        /* A list shows only what the primaries have. */
        if (o->request.op != SIM_LIST && has_a_copy(key, result.floor)) {
            sim.misses++;
        }
        return;
    }
    uint64_t deleted = next_delete(key, result.floor);

    sim.misses += deleted == UINT64_MAX;
    if (sim.overlap && deleted == UINT64_MAX) {
        sim.overlap_misses++;
    }
    if (o->started_ns < sim.misses_until_ns || sim.overlap) {
        return;
    }
    if (deleted == UINT64_MAX) {
        sim_fail(SIM_NO_MISS, "key %u missed through %s; it has stamp %lx", key, o->node->id,
                 result.floor);
    }
    raise_to(&keys[key].floor, deleted);
}

/* No write may count that lies between a conditional one and the value that it replaced. */
static void check_conditions(const struct operation *o, struct outcome result) {
    const struct key *k = &keys[result.key];

    /* A plain write that nobody has read counts as made just before a later plain one or a purge.
     */
    if (result.wrote && (result.stamp & OC_STAMP_CONDITIONAL) == 0) {
        bool overtaken = may_be_gone(result.key, result.stamp);

        each_write (w, k) {
            overtaken =
                overtaken || (w->stamp > result.stamp && (w->stamp & OC_STAMP_CONDITIONAL) == 0);
        }
        if (overtaken) {
            return;
        }
    }
    each_write (w, k) {
        w->seen = w->seen || w->stamp == result.stamp;
        w->replaced = w->stamp == result.stamp && result.wrote ? o->request.if_stamp : w->replaced;
    }
    each_write (w, k) {
        uint64_t from = result.wrote && o->request.if_stamp != 0 ? o->request.if_stamp : UINT64_MAX;

        if ((w->seen && from < w->stamp && w->stamp < result.stamp) ||
            (w->replaced != 0 && w->replaced < result.stamp && result.stamp < w->stamp)) {
            sim_fail(SIM_ATOMIC,
                     "key %u: of the writes %lx and %lx, the later one's condition has missed the "
                     "earlier",
                     result.key, result.stamp, w->stamp);
        }
    }
}

/* The write with this stamp has replaced all that were known when it began. */
static void lower_floor(uint32_t key, uint64_t stamp, uint64_t began_ns) {
    struct key *k = &keys[key];

    if (k->floor <= stamp || k->floor_ns > began_ns) {
        return;
    }
    each_write (w, k) {
        if (stamp < w->stamp && w->stamp <= k->floor && w->stamped_ns <= k->floor_ns) {
            w->outdated_ns = sim_world.now_ns;
            w->seen = false;
            w->replaced = 0;
        }
    }
    k->floor = stamp;
    k->floor_ns = sim_world.now_ns;
    sim.falls++;
}

static bool is_outdated(uint32_t key, uint64_t stamp) {
    each_write (w, &keys[key]) {
        if (w->stamp == stamp && w->outdated_ns != 0) {
            return true;
        }
    }
    return false;
}

/* Whether outages overlap, a clock or a disk has gone wrong, and every node has been off or paused
 * since this time. */
static bool may_have_lost_clock(uint64_t since_ns) {
    bool disturbed = false;

    sim_nodes_each (n) {
        disturbed =
            disturbed || n->host->skew_ns != 0 || n->host->drift_percent != 0 || n->went_back;
        if (n->state != SIM_OFF && n->state != SIM_CLOSING && n->admitted_ns < since_ns &&
            n->host->paused_until_ns < since_ns) {
            return false;
        }
    }
    return disturbed && !sim.rising && sim.misses_until_ns == UINT64_MAX;
}

/* `found` is the write that a read has found, or NULL. */
static void check_order(const struct operation *o, struct outcome result,
                        const struct write *found) {
    uint32_t key = result.key;

    uint64_t began_ns = found != NULL ? found->stamped_ns : o->started_ns;
    bool outdated = found != NULL && found->outdated_ns != 0;
    bool old = result.stamp < result.floor;

    if (outdated) {
        old = old || found->outdated_ns < o->started_ns;
    } else if (old && began_ns >= result.floor_ns && may_have_lost_clock(result.floor_ns)) {
        lower_floor(key, result.stamp, began_ns);
        old = false;
    }
    if (old) {
        sim_fail(SIM_NOT_OLDER, "key %u was %s through %s with stamp %lx, after stamp %lx", key,
                 result.wrote ? "written" : "read", o->node->id, result.stamp, result.floor);
    }
    if (o->request.op != SIM_PURGE) {
        check_conditions(o, result);
    }
    if (result.stamp > keys[key].floor && !outdated) {
        keys[key].floor = result.stamp;
        keys[key].floor_ns = sim_world.now_ns;
    }
}

/* A condition fails rightly only if its value was replaced, or misses. */
static void check_refusal(const struct operation *o, struct outcome result) {
    if (keys[result.key].stamped <= o->request.if_stamp) {
        check_miss(o, result);
    }
}

static void check_key(const struct operation *o, uint32_t index, struct sim_result end,
                      struct oc_span entries) {
    const struct sim_request *q = &o->request;
    struct outcome result = {q->keys[index], o->floors[index], o->floors_ns[index], end.stamp,
                             q->op == SIM_PUT || q->op == SIM_DELETE || q->op == SIM_PURGE};
    struct oc_span value = OC_SPAN_EMPTY;

    result.stamp = result.wrote ? end.stamp : sim_entry_find(entries, result.key, &value).stamp;
    if ((int)result.key == sim.traced_key) {
        sim_log("  %s from %.4f at %s: %s, stamp %lx", op_names[q->op], (double)o->started_ns / 1e9,
                o->node->id, oc_err_name(end.code), result.stamp);
    }
    if (end.code == OC_E_PRECONDITION) {
        check_refusal(o, result);
    } else if (result.stamp == 0) {
        check_miss(o, result);
    } else {
        check_order(o, result, result.wrote ? NULL : check_value(result.key, result.stamp, value));
        sim.reads += !result.wrote;
        sim.writes += result.wrote;
    }
}

static void on_result(void *arg, struct sim_result result, struct oc_span entries) {
    struct operation *o = arg;
    const struct sim_request *q = &o->request;
    bool answered =
        result.code == 0 || result.code == OC_E_NOT_FOUND || result.code == OC_E_PRECONDITION;
    /* A node that resumes gives up the writes that it took before it knew that it was out. */
    bool lost = sim_is_dead(o->node) || o->started_ns < o->node->back_in_ns ||
                o->started_ns < o->node->host->paused_until_ns + 20 * SIM_MS ||
                (result.code == SIM_CONTESTED && sim.layout_changed_ns >= o->started_ns);

    if (!answered && !lost) {
        sim_check_failure(o->node, o->started_ns);
    }
    if (answered) {
        for (uint32_t i = 0; i < q->count; i++) {
            check_key(o, i, result, entries);
        }
    } else if (sim.overlap) {
        sim.errors++;
        sim.overlap_errors++;
    } else if (o->started_ns < sim.errors_until_ns || lost) {
        sim.errors++;
    } else {
        sim_fail(SIM_NO_ERROR, "%s of key %u from %.4f at %s failed: %s", op_names[q->op],
                 q->keys[0], (double)o->started_ns / 1e9, o->node->id, oc_err_name(result.code));
    }
    in_flight--;
    free(o);
}

static void widen_read(struct sim_request *q) {
    if (!sim.no_lists && sim_chance(0.02)) {
        q->op = SIM_LIST;
        sim_cover_prefix(q);
    } else if (sim_chance(0.05)) {
        q->op = SIM_MULTI_GET;
        for (uint64_t more = sim_below(5); more > 0; more--, q->count++) {
            q->keys[q->count] = (q->keys[0] + q->count) % sim.keys;
        }
    }
}

/* Most keys are written seldom, so that a later write does not hide what went wrong. */
static struct sim_request choose_request(void) {
    struct sim_request q = {.id = ++last_id, .keys = {(uint32_t)sim_below(sim.keys)}, .count = 1};

    q.deadline_ns = sim_world.now_ns + SIM_DEADLINE_MS * SIM_MS;
    q.keys[0] = sim.busy || sim_chance(0.4) ? q.keys[0] % SIM_HOT_KEYS : q.keys[0];
    if (!sim_chance(keys[q.keys[0]].stamped == 0 ? 1 : q.keys[0] < SIM_HOT_KEYS ? 0.3 : 0.15)) {
        widen_read(&q);
        return q;
    }
    q.op = sim.purges && sim_chance(0.01) ? SIM_PURGE : sim_chance(0.15) ? SIM_DELETE : SIM_PUT;
    if (q.op == SIM_PURGE) {
        sim_cover_prefix(&q);
    } else if (q.op == SIM_PUT) {
        q.len = (uint32_t)(sim_chance(0.02) && !sim.small_values ? OC_REPLICA_INLINE_MAX + 1
                                                                 : 9 + sim_below(50));
        q.if_stamp = sim_chance(0.3) ? keys[q.keys[0]].floor : 0;
        q.ttl_s = (uint32_t)(sim.expires && sim_chance(0.2) ? 1 + sim_below(10) : 0);
    }
    return q;
}

static void send_request(struct sim_node *n, struct sim_request request, sim_result_fn *done) {
    struct operation *o = sim_alloc(sizeof *o);

    *o = (struct operation){request, n, sim_world.now_ns, {0}, {0}};
    for (uint32_t i = 0; i < o->request.count; i++) {
        o->floors[i] = keys[o->request.keys[i]].floor;
        o->floors_ns[i] = keys[o->request.keys[i]].floor_ns;
    }
    in_flight++;
    sim_request(n, &o->request, done, o);
}

static void (*after_purge)(void);

static void on_own_purge(void *arg, struct sim_result result, struct oc_span entries) {
    on_result(arg, result, entries);
    after_purge();
}

void sim_send_purge(struct sim_node *n, uint32_t key, void (*ended)(void)) {
    struct sim_request q = {.op = SIM_PURGE,
                            .id = ++last_id,
                            .keys = {key},
                            .deadline_ns = sim_world.now_ns + SIM_DEADLINE_MS * SIM_MS};

    sim_cover_prefix(&q);
    after_purge = ended;
    send_request(n, q, on_own_purge);
}

static void on_client(struct sim_host *at, const struct sim_event *e) {
    struct sim_node *n = &sim.nodes[sim_below(SIM_NODES_MAX)];

    sim_watch_faults();
    watch_times();
    for (unsigned i = 0; i < SIM_NODES_MAX && (!n->ready || n->state == SIM_CLOSING); i++) {
        n = &sim.nodes[(n->index + 1) % SIM_NODES_MAX];
    }
    if (n->ready && n->state != SIM_CLOSING && !sim.idle && in_flight < IN_FLIGHT_MAX &&
        (n->host->paused_until_ns < sim_world.now_ns + 100 * SIM_MS)) {
        send_request(n, choose_request(), on_result);
    }
    uint64_t wait_ns = sim_below(sim.busy || sim_chance(0.5) ? SIM_MS : 30 * SIM_MS);

    sim_world_push(
        (struct sim_event){.at_ns = sim_world.now_ns + wait_ns, .fn = e->fn, .host = at->index});
}

void sim_model_init(void) {
    for (uint32_t k = 0; k < sim.keys; k++) {
        /* The hash of the ring spreads keys that differ only at the end badly. */
        (void)snprintf(keys[k].name, sizeof keys[k].name, "%x/%u/key", k % SIM_PREFIXES, k % 1000);
        oc_buf_init(&keys[k].writes, SIZE_MAX);
        OC_CHECK(oc_buf_reserve(&keys[k].writes, 1) == 0);
    }
    sim_world_push((struct sim_event){.fn = on_client, .host = SIM_NODES_MAX});
}

void sim_model_done(void) {
    for (uint32_t k = 0; k < sim.keys; k++) {
        oc_buf_done(&keys[k].writes);
    }
}

/* Returns the stamp of the node's value, or 0. */
static uint64_t check_replica(struct sim_node *n, uint32_t key, bool *ret_owner) {
    const struct oc_layout *l = oc_replica_layout(n->worker.replica);
    struct oc_plan plan;
    struct oc_object obj;

    oc_layout_plan(l, oc_fnv1a32(sim_key(key)), &plan);
    *ret_owner = oc_plan_bit(&plan, l->self) != 0;
    if (plan.count != (l->count < sim.factor ? l->count : sim.factor)) {
        sim_fail(SIM_SETTLES, "key %u has %u owners", key, plan.count);
    }
    if (oc_objects_peek(n->store, sim_key(key), &obj) != 0) {
        return 0;
    }
    if (!*ret_owner || obj.seq <= oc_layout_since(l, plan.hash)) {
        sim_fail(SIM_SETTLES, "key %u is left over on %s", key, n->id);
    }
    /* A write that failed may have left nothing but a hint's marker. */
    raise_to(&keys[key].floor, obj.kind == OC_OBJECT_MISSING ? 0 : obj.version);
    /* A marker that outranks two unordered writes has a stamp of its own, and stands for them. */
    if (obj.kind != OC_OBJECT_VALUE && obj.version > keys[key].stamped &&
        keys[key].lost >= keys[key].stamped) {
        sim_note_loss(key, obj.version);
    }
    return obj.kind == OC_OBJECT_VALUE ? obj.version : 0;
}

void sim_check_served(void) {
    for (uint32_t key = 0; key < sim.keys; key++) {
        sim_nodes_each (n) {
            struct oc_object obj;

            if (n->state != SIM_OFF && oc_objects_peek(n->store, sim_key(key), &obj) == 0 &&
                obj.kind == OC_OBJECT_VALUE &&
                (obj.version < keys[key].floor || is_outdated(key, obj.version)) &&
                oc_layout_serves(oc_replica_layout(n->worker.replica), sim_key(key), obj.seq)) {
                sim_fail(SIM_CONVERGES, "at rest, %s serves key %u with stamp %lx instead of %lx",
                         n->id, key, obj.version, keys[key].floor);
            }
        }
    }
}

void sim_check_replicas(void) {
    for (uint32_t key = 0; key < sim.keys; key++) {
        uint64_t stamps[SIM_NODES_MAX] = {0};
        bool owners[SIM_NODES_MAX] = {false};
        uint64_t known = keys[key].floor;

        sim_nodes_each (n) {
            stamps[n->index] = n->state != SIM_OFF ? check_replica(n, key, &owners[n->index]) : 0;
        }
        bool gone = may_be_gone(key, known) || next_delete(key, known) != UINT64_MAX;

        for (uint32_t i = 0; i < SIM_NODES_MAX; i++) {
            if (stamps[i] != 0 && (stamps[i] < keys[key].floor || is_outdated(key, stamps[i]))) {
                sim_fail(SIM_CONVERGES, "key %u has stamp %lx on n%u instead of %lx", key,
                         stamps[i], i, keys[key].floor);
            }
            if (owners[i] && stamps[i] == 0 && !gone) {
                sim_fail(SIM_NO_MISS, "key %u with stamp %lx is not on its owner n%u", key,
                         keys[key].floor, i);
            }
        }
    }
}
