/* One process: its store, its journal, the machine's environment, and a model of gossip. */
#include <stdio.h>
#include <stdlib.h>

#include "sim.h"

#define HANDOFF_MS  20000u
#define ANNOUNCE_MS 2000u /* then the process ends even if no member knows */

static struct oc_now read_clock(void *ctx) {
    return sim_world_now(((struct sim_node *)ctx)->host);
}

static uint64_t now_ns(void *ctx) {
    return read_clock(ctx).mono_ns;
}

static uint64_t wall_ns(void *ctx) {
    return read_clock(ctx).wall_ns;
}

static const void *locked;

static void lock(void *ctx) {
    OC_CHECK(locked == NULL);
    locked = ctx;
}

static void unlock(void *ctx) {
    OC_CHECK(locked == ctx);
    locked = NULL;
    ((struct sim_node *)ctx)->checked = false;
}

static void on_wake(void *arg) {
    struct sim_node *n = arg;

    n->woken = false;
    if (!sim_is_dead(n) && n->ticks > 0) { /* the first tick comes after the contacts */
        sim.messages++;
        oc_replica_tick(&n->thread);
    }
}

static void wake(void *ctx) {
    struct sim_node *n = ctx;

    if (!n->woken && !sim_is_dead(n)) {
        n->woken = true;
        sim_later(n, 20000 + sim_below(200000), on_wake, n);
    }
}

static void event(void *ctx, bool warning, const char *what, struct oc_span member) {
    (void)warning;

    if (strstr(what, "declines copies") != NULL) {
        sim.declines++;
    }
    if (strstr(what, "is passed over") != NULL) {
        sim.overlap = sim.overlap || sim.kind == SIM_PARTITIONS; /* it is a second outage */
    }
    if (!sim_is_dead(ctx)) {
        sim_log("%s: %s %.*s", ((struct sim_node *)ctx)->id, what, (int)member.len,
                member.len > 0 ? (const char *)member.p : "");
    }
}

/* ---- the store ---- */

static struct oc_copy copy_of(const struct oc_object *obj) {
    return (struct oc_copy){.stamp = obj->version,
                            .seq = obj->seq,
                            .len = obj->len,
                            .expires_at_s = obj->expires_at_s,
                            .kind = (enum oc_copy_kind)obj->kind,
                            .reads = obj->reads};
}

static bool peek(void *ctx, struct oc_span key, struct oc_copy *ret) {
    struct oc_object obj;

    if (oc_objects_peek(((struct sim_node *)ctx)->store, key, &obj) != 0) {
        return false;
    }
    *ret = copy_of(&obj);
    return true;
}

static void touch(void *ctx, struct oc_span key) {
    struct oc_object obj;

    (void)oc_objects_find(((struct sim_node *)ctx)->store, key, &obj); /* it may have gone */
}

static uint64_t newest_put(void *ctx) {
    return oc_objects_newest_put(((struct sim_node *)ctx)->store);
}

static void raise_fence(void *ctx, uint64_t fence) {
    oc_objects_raise_fence(((struct sim_node *)ctx)->store, fence);
}

static uint64_t newest_seq(void *ctx) {
    return oc_objects_newest_version(((struct sim_node *)ctx)->store);
}

static uint32_t time_s(void *ctx) {
    return oc_objects_time_s(((struct sim_node *)ctx)->store);
}

/* Room comes and goes, so that an older copy can find some after a later one has not. */
static struct oc_store_space space(void *ctx) {
    (void)ctx;
    return (struct oc_store_space){.free_bytes = sim.full && sim_chance(0.7) ? 0 : UINT64_MAX};
}

static bool has_evicted(void *ctx) {
    return ((struct sim_node *)ctx)->evicted;
}

static void *scan_new(void *ctx, struct oc_span prefix) {
    return oc_scan_new(((struct sim_node *)ctx)->store, prefix, true);
}

struct visitor {
    oc_copy_fn *each;
    void *arg;
};

static void visit(void *arg, struct oc_span key, const struct oc_object *obj) {
    struct visitor *v = arg;
    struct oc_copy copy = copy_of(obj);

    v->each(v->arg, key, &copy);
}

/* Small steps make a pass over few keys take as many slices as a real one. */
static bool scan_next(void *scan, size_t budget, oc_copy_fn *each, void *arg) {
    return oc_scan_next(scan, 1 + sim_below(budget / 4), visit, &(struct visitor){each, arg});
}

static void scan_free(void *scan) {
    oc_scan_free(scan);
}

static int journal(void *ctx, struct oc_span bytes, enum oc_journal_mode mode) {
    struct sim_node *n = ctx;

    if (sim_is_dead(n)) {
        return OC_E_UNAVAILABLE;
    }
    n->journal.len = mode == OC_JOURNAL_REPLACE ? 0 : n->journal.len;
    return oc_buf_append(&n->journal, bytes.p, bytes.len);
}

int sim_store_put(struct sim_node *n, struct oc_write *w) {
    struct oc_batch batch;

    if (sim_is_dead(n)) {
        return OC_E_UNAVAILABLE;
    }
    oc_batch_init(&batch);
    oc_batch_add(&batch, w);
    (void)oc_objects_commit(n->store, &batch); /* the write has its result */
    if (sim.traced_key >= 0 && oc_span_equal(w->key, sim_key((uint32_t)sim.traced_key))) {
        sim_log("  %s %s kind %d stamp %lx: %d, seq %lx%s", n->id,
                w->is_delete ? "drops" : "stores", (int)w->kind, w->stamp, w->result, w->seq,
                w->superseded ? ", superseded" : "");
    }
    return w->result == OC_AGAIN ? OC_E_UNAVAILABLE : w->result;
}

void sim_store_read(struct sim_node *n, struct oc_span key, const struct oc_object *obj,
                    struct oc_buf *out) {
    void *room = sim_alloc(oc_objects_read_room(key, obj));
    struct oc_span value;

    OC_CHECK(oc_objects_read(n->store, key, obj, room, false, &value) == 0);
    OC_CHECK(oc_buf_append(out, value.p, value.len) == 0);
    free(room);
}

uint64_t sim_node_evict(struct sim_node *n, uint32_t key) {
    struct oc_object obj;

    if (oc_objects_peek(n->store, sim_key(key), &obj) != 0) {
        return 0;
    }
    struct oc_write w = {
        .is_delete = true, .evicts = true, .key = sim_key(key), .only_seq = obj.seq};

    n->evicted = true;
    (void)sim_store_put(n, &w); /* it fails only if the process dies */
    return obj.version;
}

/* ---- gossip ---- */

static bool reaches(const struct sim_node *a, const struct sim_node *b) {
    return !sim.cut[a->index][b->index] && !sim.cut[b->index][a->index] && b->state != SIM_OFF &&
           b->host->paused_until_ns <= sim_world.now_ns;
}

static void gossip(struct sim_node *n) {
    struct oc_contact contacts[SIM_NODES_MAX];
    uint32_t count = 0;
    uint32_t bits = 0;
    uint32_t was_withdrawn = n->seen_withdrawn;

    sim_nodes_each (other) {
        uint64_t *seen_ns = &n->seen_ns[other->index];
        uint32_t bit = 1u << other->index;

        if (other != n && reaches(n, other)) {
            *seen_ns = other->state == SIM_RUNNING ? sim_world.now_ns : 0;
            n->seen_withdrawn =
                other->replication.withdrawn ? n->seen_withdrawn | bit : n->seen_withdrawn & ~bit;
        }
        if (*seen_ns == 0 || sim_world.now_ns >= *seen_ns + sim.heartbeat_ms * SIM_MS) {
            continue;
        }
        contacts[count++] = (struct oc_contact){oc_span_str(other->id), oc_span_str(other->id),
                                                (n->seen_withdrawn & bit) != 0};
        bits |= bit;
    }
    if (bits != n->contacts || was_withdrawn != n->seen_withdrawn) {
        n->contacts = bits;
        oc_replica_set_contacts(n->replica, contacts, count);
    }
    if (n->seeds == 0) {
        oc_replica_set_seeds(n->replica, OC_SEEDS_NONE);
    } else {
        oc_replica_set_seeds(n->replica,
                             (n->seeds & ~bits) == 0 ? OC_SEEDS_RUNNING : OC_SEEDS_MISSING);
    }
}

struct sim_node *sim_node_of(const struct oc_seat *seat) {
    return &sim.nodes[seat->addr.p[1] - '0'];
}

/* ---- the process ---- */

static void on_tick(void *arg) {
    struct sim_node *n = arg;
    struct oc_replica_status status;

    if (sim_is_dead(n)) {
        return;
    }
    if (n->ticks++ == 0 || sim_chance(0.05)) {
        gossip(n);
    }
    if (n->ticks % 4 == 0) {
        oc_objects_tick(n->store);
    }
    if (sim.evicts && !sim.idle && sim_chance(0.05)) {
        uint32_t key = (uint32_t)sim_below(sim_chance(0.3) ? 4 : sim.keys);

        sim_note_loss(key, sim_node_evict(n, key));
    }
    oc_replica_tick(&n->thread);
    oc_replica_status(n->replica, &status);
    if (status.saved) {
        oc_objects_acknowledge_loss(n->store);
    }
    n->replication.withdrawn = status.withdrawn;
    if (status.resets > 0 && !n->went_back) {
        sim_fail(SIM_NO_MISS, "%s has dropped its values, but had lost no write", n->id);
    }
    if (status.ready && !n->ready) {
        sim_log("%s is ready", n->id);
        n->ready = true;
        n->admitted_ns = sim_world.now_ns;
    }
    if (oc_replica_layout(&n->thread) != NULL) {
        oc_probes_update(&n->probes, n->thread.layout, &status, 0, now_ns(n));
    }
    n->votes_lost = n->votes_lost && !status.ready;
    if (status.stopped ||
        sim_world.now_ns >= n->exit_ns) { /* also after a restart in the middle of a drain */
        n->draining = status.role == OC_ROLE_REMOVED;
        n->state = SIM_CLOSING;
    }
    sim_later(n, sim_host_wait_ns(n->host, OC_REPLICA_TICK_MS), on_tick, n);
}

bool sim_node_passes_ready(const struct sim_node *n) {
    return n->probes.ready && n->probes.failures[OC_PROBE_READY] == NULL;
}

static void open_store(struct sim_node *n) {
    if (n->disk == NULL) {
        n->disk = sim_disk_new(oc_rng_next(&sim_world.rng), UINT64_C(1) << 40);
        oc_buf_init(&n->journal, SIZE_MAX);
        oc_buf_init(&n->vote, SIZE_MAX);
    }
    sim_disk_faults(n->disk,
                    &(struct sim_faults){.space_bytes = UINT64_C(1) << 40, .whole_pages = true});
    n->clock = (struct oc_clock){.now = read_clock, .ctx = n};
    struct oc_objects_config cfg = {
        .disk = sim_disk_table(n->disk),
        .clock = &n->clock,
        .seed = oc_rng_next(&sim_world.rng),
        .segment_bytes = 1u << 20,
        .max_disk_bytes = UINT64_C(1) << 36,
        .index_bytes = 8u << 20,
        .shards = 2,
        .recovery_threads = 1,
        .stamped = true,
        .sync = sim.syncs ? OC_SYNC_ALWAYS : OC_SYNC_NONE,
    };

    OC_CHECK(oc_objects_open(&cfg, &n->store, NULL) == 0 && oc_objects_load(n->store, NULL) == 0);
}

static void choose_seeds(struct sim_node *n) {
    sim_nodes_each (other) {
        if (other->disk != NULL) {
            n->seeds |= 1u << other->index;
        }
    }
}

void sim_node_start(struct sim_node *n) {
    struct oc_replica_env env = {n,           now_ns,     wall_ns,     lock,       unlock,
                                 wake,        event,      peek,        newest_seq, time_s,
                                 has_evicted, scan_new,   scan_next,   scan_free,  journal,
                                 touch,       newest_put, raise_fence, space};
    struct oc_objects_stats stats;

    sim_log("%s starts%s at factor %u", n->id, n->disk == NULL ? " empty" : "", n->factor);
    if (n->disk == NULL) {
        choose_seeds(n);
    }
    open_store(n);
    oc_objects_stats(n->store, &stats);
    struct oc_replica_config cfg = {
        .id = oc_span_str(n->id),
        .addr = oc_span_str(n->id),
        .zone = oc_span_str(n->zone),
        .tokens = oc_span(n->tokens, n->token_count * sizeof n->tokens[0]),
        .factor = n->factor,
        .heartbeat_timeout_ms = sim.heartbeat_ms,
        .remove_after_ms = sim.remove_ms,
        .replace_after_ms = sim.replace_ms,
        .repair_interval_ms = sim.repair_ms,
        .bytes_per_second = sim.bytes_per_second,
        .hint_bytes = sim.hint_bytes,
        .unique_id = !sim.ids_may_repeat,
        .vote_damaged = n->vote_damaged,
        .journal = oc_buf_span(&n->journal),
        .vote = oc_buf_span(&n->vote),
        .newest_stamp = oc_objects_newest_stamp(n->store),
        .wall_limit = oc_objects_newest_version(n->store),
        .empty = stats.keys + stats.markers == 0,
        .lost_writes = oc_objects_lost_writes(n->store),
    };

    n->state = SIM_RUNNING;
    n->ready = n->draining = n->woken = n->silent = n->checked = false;
    n->owner = false;
    n->probes = (struct oc_probes){0};
    n->ticks = 0;
    n->started_ns = sim_world.now_ns;
    n->admitted_ns = n->exit_ns = UINT64_MAX;
    n->contacts = UINT32_MAX;
    memset(n->seen_ns, 0, sizeof n->seen_ns);
    OC_CHECK(oc_replica_new(&cfg, &env, &n->replica) == 0);
    if (sim.evicts || sim.half_full) {
        oc_replica_expect_eviction(n->replica);
    }
    sim_service_open(n);
    sim_io_init(n, &n->thread);
    sim_io_init(n, n->worker.replica);
    sim_later(n, SIM_MS + sim_below(20 * SIM_MS), on_tick, n);
}

static void end_process(struct sim_node *n, bool clean) {
    sim_log("%s %s", n->id, clean ? "exits" : "is killed");
    sim_note_time(time_s(n));
    n->state = clean ? n->state : SIM_DYING;
    oc_replica_close(n->replica);
    n->state = SIM_DYING;
    n->replication.closed = true;
    sim_fail_requests(n);
    sim_end_calls(n);
    oc_ref_put(n->thread.layout != NULL ? &n->thread.layout->ref : NULL);
    sim_service_close(n);
    oc_replica_free(OC_TAKE(n->replica));
    oc_objects_close(OC_TAKE(n->store), clean);
    sim_disk_restart(n->disk);
    sim_host_end(n->host);
    n->state = SIM_OFF;
    n->ready = false;
}

void sim_node_kill(struct sim_node *n) {
    if (n->state != SIM_OFF) {
        end_process(n, false);
    }
}

void sim_node_stop(struct sim_node *n) {
    sim_log("%s stops", n->id);
    n->state = SIM_LEAVING;
    n->exit_ns = sim_world.now_ns + sim_host_wait_ns(n->host, HANDOFF_MS + ANNOUNCE_MS);
    oc_replica_stop(n->replica, HANDOFF_MS);
}

bool sim_node_drain(struct sim_node *n) {
    n->draining = oc_replica_drain(n->replica) == 0;
    n->state = n->draining ? SIM_LEAVING : n->state;
    sim_log("%s %s", n->id, n->draining ? "drains" : "cannot drain");
    return n->draining;
}

static void drop_snapshot(struct sim_node *n) {
    if (n->snapshot != NULL) {
        sim_disk_free(OC_TAKE(n->snapshot));
        oc_buf_done(&n->snapshot_journal);
        oc_buf_done(&n->snapshot_vote);
    }
}

static void copy_file(struct oc_buf *to, const struct oc_buf *from) {
    oc_buf_init(to, SIZE_MAX);
    OC_CHECK(oc_buf_append(to, from->data, from->len) == 0);
}

void sim_node_snapshot(struct sim_node *n) {
    sim_log("%s's volume is copied", n->id);
    drop_snapshot(n);
    n->snapshot = sim_disk_copy(n->disk);
    copy_file(&n->snapshot_journal, &n->journal);
    copy_file(&n->snapshot_vote, &n->vote);
}

void sim_node_restore(struct sim_node *n) {
    sim_log("%s's volume is restored", n->id);
    sim_disk_free(n->disk);
    oc_buf_done(&n->journal);
    n->disk = OC_TAKE(n->snapshot);
    n->journal = n->snapshot_journal;
    oc_buf_done(&n->vote);
    n->vote = n->snapshot_vote;
    n->went_back = n->votes_lost = true;
}

void sim_node_lose_power(struct sim_node *n) {
    sim_log("%s has lost power", n->id);
    sim_disk_power_loss(n->disk);
    if (sim.syncs) {
        return;
    }
    n->journal.len -= sim_below(n->journal.len / (sim_chance(0.3) ? 1 : 8) + 1);
    n->went_back = true;
}

void sim_node_erase(struct sim_node *n) {
    drop_snapshot(n);
    if (n->disk != NULL) {
        n->went_back = true;
        sim_disk_free(OC_TAKE(n->disk));
        oc_buf_done(&n->journal);
        oc_buf_done(&n->vote);
        n->evicted = false;
        n->votes_lost = true;
        n->seeds = 0;
    }
}

static void log_layout(struct sim_node *n) {
    static const char *const roles[] = {"joining ", "", "draining "};
    static const char *const presences[] = {"ready", "catching", "filling", "stopping", "stopped"};
    static uint64_t logged[SIM_NODES_MAX];
    struct oc_layout *l = oc_replica_layout_ref(n->replica);

    if (l != NULL && logged[n->index] != l->generation + l->view) {
        logged[n->index] = l->generation + l->view;
        printf("%9.4f   %s epoch %lu, factor %u>%u:", (double)sim_world.now_ns / 1e9, n->id,
               l->epoch, l->factor, l->next_factor);
        for (const struct oc_layout_member *m = l->members; m < l->members + l->count; m++) {
            printf(" %s(%s%s%s%s%s%s)", (const char *)m->seat->id.p, roles[m->role],
                   presences[m->presence], m->up ? "" : " down", m->voter ? "" : " novote",
                   m->doubt_seq != 0 ? " doubt" : "", m->witness ? " witness" : "");
        }
        printf("\n");
    }
    oc_ref_put(l != NULL ? &l->ref : NULL);
}

void sim_node_step(struct sim_host *host) {
    struct sim_node *n = host->index < SIM_NODES_MAX ? &sim.nodes[host->index] : NULL;

    if (n == NULL || n->state == SIM_OFF) {
        return;
    }
    if (!n->checked) {
        oc_replica_check(n->replica);
        n->checked = true;
    }
    oc_replica_worker_turn(&n->worker);
    const struct oc_layout *l = oc_replica_layout(&n->thread);

    if (l != NULL && l->generation != n->replication.told_generation) {
        n->replication.told_generation = l->generation;
        sim.layout_changed_ns = sim_world.now_ns;
        sim_note_layout(n, l);
        oc_replica_tell_workers(&n->svc);
    }
    if (sim.verbose) {
        log_layout(n);
    }
    if (sim_disk_dead(n->disk) || (n->state == SIM_CLOSING && n->requests == 0)) {
        end_process(n, !sim_disk_dead(n->disk));
    }
}
