/* The simulator of the object store: the objects that ship, on a disk that misbehaves, under a
 * virtual clock, in one thread, one seed a run. Writers are interleaved between append and publish;
 * the process dies in the middle of calls; power is lost; bits flip; writes and syncs fail; space
 * runs out. After every start the model says whether what is there was promised.
 *
 * There is no protocol logic here: only calls, faults and the model. */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "base/clock.h"
#include "base/rng.h"
#include "core/seglog/format.h"
#include "model.h"
#include "sim_disk.h"
#include "sim_state.h"
#include "sim_store.h"
#include "sim_unlinks.h"
#include "store/objects/store.h"

void sim_tell(const struct sim *s, const char *fmt, ...) {
    va_list ap;

    if (!s->verbose) {
        return;
    }
    va_start(ap, fmt);
    (void)vprintf(fmt, ap);
    va_end(ap);
    (void)putchar('\n');
    (void)fflush(stdout);
}

static struct oc_now sim_now(void *ctx) {
    struct sim *s = ctx;

    return (struct oc_now){.mono_ns = s->mono_ns, .wall_ns = s->model.wall_ns};
}

static void advance(struct sim *s, uint64_t ns) {
    s->mono_ns += ns;
    s->model.wall_ns += ns;
}

static struct sim *slow_sim;

static int sync_clock_slowly(struct oc_file *f, struct oc_error *err) {
    if (slow_sim->store != NULL && f == slow_sim->store->log.clock_file) {
        advance(slow_sim, 40 * OC_NS_PER_MS);
    }
    return sim_disk_table(slow_sim->disk)->sync(f, err);
}

static const struct oc_disk *disk_of(struct sim *s) {
    static struct oc_disk slow;

    s->slow_marks = s->seed % 3 == 0;
    if (!s->slow_marks) {
        return sim_disk_table(s->disk);
    }
    slow_sim = s;
    slow = *sim_disk_table(s->disk);
    slow.sync = sync_clock_slowly;
    return &slow;
}

uint64_t sim_below(struct sim *s, uint64_t n) {
    return oc_rng_below(&s->rng, n);
}

bool sim_failed(const struct sim *s) {
    return s->model.fault[0] != 0;
}

/* ---- writing ---- */

/* A value too large for a record: uploaded chunk by chunk. NULL when it could not be (full,
 * failing). */
static struct oc_upload *upload(struct sim *s, const uint8_t *bytes, uint32_t len) {
    struct oc_upload *u = NULL;
    int r = oc_upload_begin(s->store, &u, NULL);

    for (uint32_t at = 0; r == 0 && at < len; at += OC_CHUNK_BYTES) {
        r = oc_upload_write(u, bytes + at, len - at < OC_CHUNK_BYTES ? len - at : OC_CHUNK_BYTES,
                            NULL);
        if (sim_pick_cancel(s)) {
            r = -1; /* the client went away */
        }
    }
    r = r == 0 ? oc_upload_finish(u, NULL) : r;
    if (r != 0 && u != NULL) {
        oc_upload_free(u);
        u = NULL;
    }
    return u;
}

static bool write_build(struct sim *s, struct writer *w, size_t i) {
    struct oc_write *o = &w->writes[i];
    struct model_key *k = sim_pick_key(s, false);
    uint32_t len = sim_pick_len(s, k);

    for (size_t j = 0; j < i; j++) {
        if (w->keys[j] == k) {
            return false; /* one write a key in a batch keeps the model's order unambiguous */
        }
    }
    *o = (struct oc_write){.key = model_name(k)};
    w->keys[i] = k;
    w->values[i] = NULL;
    if (sim_pick_delete(s)) {
        o->is_delete = true;
        return true;
    }
    sim_stamps_pick(s, k, o);
    uint32_t large = sim_pick_upload(s);
    len = o->kind != OC_OBJECT_VALUE ? 0 : large != 0 ? large : len;
    uint64_t value = o->kind != OC_OBJECT_VALUE ? 0 : s->model.next_value++;
    w->values[i] = malloc(len + 8u);
    OC_CHECK(w->values[i] != NULL);
    value_fill(value, w->values[i], len);
    if (sim_pick_expiry(s, k)) {
        o->expires_at_s = (uint32_t)(s->model.wall_ns / OC_NS_PER_S + 1 + sim_below(s, 8));
    }
    if (len > OC_INLINE_MAX) {
        o->upload = upload(s, w->values[i], len);
        if (o->upload == NULL) {
            free(w->values[i]);
            return false;
        }
    } else {
        o->value = (struct oc_slice){.p = w->values[i], .len = len};
    }
    /* The model learns of it when it is appended; until then the id waits in `version`. */
    o->version = value;
    w->index[i] = len;
    return true;
}

static void writer_drop(struct writer *w) {
    for (size_t i = 0; i < w->count; i++) {
        if (w->writes[i].upload != NULL) {
            oc_upload_free(w->writes[i].upload);
        }
        free(w->values[i]);
    }
    w->count = 0;
    w->appended = false;
}

static void writer_append(struct sim *s, struct writer *w) {
    size_t want = 1 + sim_below(s, BATCH_WRITES);

    oc_batch_init(&w->batch);
    w->count = 0;
    for (size_t i = 0; i < want && !sim_disk_dead(s->disk); i++) {
        if (write_build(s, w, w->count)) {
            w->count++;
        }
    }
    for (size_t i = 0; i < w->count; i++) {
        struct oc_write *o = &w->writes[i];

        w->may_miss[i] = model_may_miss(&s->model, w->keys[i]);
        w->index[i] = model_begin(&s->model, w->keys[i], o->is_delete ? 0 : o->version,
                                  (uint32_t)w->index[i], o->expires_at_s);
        if (w->keys[i]->ever_count > (o->is_delete ? 0u : 1u) || s->cfg.stamped) {
            s->replaced[w->keys[i] - s->model.keys] = true;
        }
        o->version = 0;
        oc_batch_add(&w->batch, o);
    }
    if (w->count > 0) {
        w->appended = true;
        oc_objects_append(s->store, &w->batch);
        sim_stamps_appended(s, w);
        sim_tell(s, "append %zu writes up to seq %llu", w->count,
                 (unsigned long long)s->model.next_seq - 1);
    }
}

static void writer_publish(struct sim *s, struct writer *w) {
    size_t bad = oc_objects_publish(s->store, &w->batch);

    if (sim_disk_dead(s->disk)) {
        return; /* nobody is there to be told */
    }
    for (size_t i = 0; i < w->count; i++) {
        struct model_write *mw = &w->keys[i]->writes[w->index[i]];

        sim_stamps_published(s, w, i);
        if (w->writes[i].result == 0 && w->writes[i].is_delete && w->writes[i].version == 0) {
            model_ack_nothing(&s->model, w->keys[i], w->index[i], w->may_miss[i]);
        } else if (w->writes[i].result == 0 && !w->writes[i].superseded) {
            model_ack(w->keys[i], w->index[i]);
            if (mw->seq > s->acked_seq) {
                s->acked_seq = mw->seq;
            }
            if ((s->cfg.sync == OC_SYNC_ALWAYS || s->stop_is_synced) &&
                s->acked_seq > s->floor_seq) {
                s->floor_seq = s->acked_seq;
            }
        }
        sim_tell(s, "  key %td seq %llu value %llu: %s", w->keys[i] - s->model.keys,
                 (unsigned long long)mw->seq, (unsigned long long)mw->value,
                 w->writes[i].superseded ? "superseded" : oc_err_name(w->writes[i].result));
    }
    if (bad > w->count) {
        model_fault(&s->model, "publish reports %zu failures of %zu writes", bad, w->count);
    }
    writer_drop(w);
}

/* ---- running ---- */

/* The store follows up to 0.5 s slowly. A restart can leave that much of a larger step. */
static bool makes_up_for_a_step(struct sim *s) {
    struct oc_now now = sim_now(s);
    uint64_t lag_us = oc_time_us(&s->store->log, &now) - now.wall_ns / OC_NS_PER_US;

    return lag_us > 0 && lag_us <= 500000;
}

static void tick(struct sim *s) {
    struct oc_objects_stats st;
    uint64_t acked = s->acked_seq, at = s->mono_ns;

    oc_objects_tick(s->store);
    oc_objects_stats(s->store, &st);
    if (st.write_failures == 0 && !sim_disk_dead(s->disk) && !makes_up_for_a_step(s)) {
        s->model.followed_ns = s->model.stepped_ns;
    }
    if (st.sync_failures != s->sync_failures) {
        s->sync_failures = st.sync_failures;
        s->sync_faults = true;
        s->tick_ns = 0;
        return;
    }
    if (s->stopping && !s->sync_faults && st.write_failures == 0 && !sim_disk_dead(s->disk)) {
        s->stop_is_synced = true;
        s->floor_seq = acked;
    }
    if (sim_disk_dead(s->disk) || s->cfg.sync != OC_SYNC_INTERVAL) {
        return;
    }
    if (s->tick_ns == 0) {
        s->tick_ns = at;
        s->tick_seq = acked;
    } else if (at - s->tick_ns >= s->cfg.sync_interval_ms * OC_NS_PER_MS) {
        /* What was acknowledged an interval ago has been synced by this tick at the latest. */
        s->floor_seq = s->tick_seq > s->floor_seq ? s->tick_seq : s->floor_seq;
        s->tick_ns = at;
        s->tick_seq = acked;
    }
}

static int tell_file(void *arg, const char *name, uint64_t size_bytes) {
    sim_tell(arg, "  %s: %llu bytes", name, (unsigned long long)size_bytes);
    return 0;
}

static void tell_files(struct sim *s) {
    const struct oc_disk *disk = s->cfg.disk;

    (void)disk->list_dir(disk->ctx, "", tell_file, s, NULL);
    (void)disk->list_dir(disk->ctx, "seg", tell_file, s, NULL);
    for (unsigned i = 0; i < 256; i++) {
        char dir[8];

        (void)snprintf(dir, sizeof dir, "val/%02x", i);
        (void)disk->list_dir(disk->ctx, dir, tell_file, s, NULL);
    }
}

/* What must hold at every step. */
static void check_space(struct sim *s) {
    struct oc_objects_stats st;
    uint64_t bound;

    if (sim_disk_dead(s->disk)) {
        return;
    }
    oc_objects_stats(s->store, &st);
    if (st.physical_bytes < s->physical_floor) {
        s->physical_floor = st.physical_bytes;
    }
    /* On the way down to a smaller cap there is space to move in above the least there was. */
    bound = s->physical_floor <= s->cfg.max_disk_bytes
                ? s->cfg.max_disk_bytes
                : s->physical_floor + 4 * s->cfg.segment_bytes;
    if (st.physical_bytes > bound) {
        model_fault(&s->model, "%llu physical bytes with a cap of %llu",
                    (unsigned long long)st.physical_bytes, (unsigned long long)bound);
    }
    /* The clock, the format and what marks a failed sync are not counted. */
    if (sim_disk_used(s->disk) > st.physical_bytes + 65536) {
        tell_files(s);
        model_fault(&s->model, "%llu bytes on the disk, and %llu accounted for",
                    (unsigned long long)sim_disk_used(s->disk),
                    (unsigned long long)st.physical_bytes);
    }
    if (!s->model.evicts && st.evicted != 0) {
        model_fault(&s->model, "evicted %llu values with space enough",
                    (unsigned long long)st.evicted);
    }
    if (s->model.missed > s->evicted + st.evicted) {
        model_fault(&s->model, "%llu values are gone, and %llu were evicted",
                    (unsigned long long)s->model.missed,
                    (unsigned long long)(s->evicted + st.evicted));
    }
}

static void reclaim(struct sim *s) {
    unsigned steps = (unsigned)sim_below(s, sim_is_short(s) ? 60 : 12);
    struct oc_objects_stats was, st;

    if (!s->cfg.reclaim) {
        return;
    }
    oc_objects_stats(s->store, &was);
    for (unsigned i = 0; i < steps && !sim_disk_dead(s->disk); i++) {
        bool more = oc_objects_reclaim(s->store);

        check_space(s);
        if (!more || sim_failed(s)) {
            break;
        }
    }
    oc_objects_stats(s->store, &st);
    s->died_reclaiming = sim_disk_dead(s->disk);
    if (st.reclaimed_segments != was.reclaimed_segments || st.evicted != was.evicted ||
        sim_disk_dead(s->disk)) {
        sim_tell(s, "reclaimed %llu segments, evicted %llu values, moved %llu records",
                 (unsigned long long)(st.reclaimed_segments - was.reclaimed_segments),
                 (unsigned long long)(st.evicted - was.evicted),
                 (unsigned long long)(st.moved_records - was.moved_records));
    }
    if (!sim_disk_dead(s->disk) && !oc_objects_verify(s->store)) {
        model_fault(&s->model, "live bytes are not what the index says");
    }
}

static void step(struct sim *s) {
    struct writer *w = &s->writers[sim_below(s, WRITERS)];
    uint64_t r = sim_below(s, 100);

    advance(s, sim_below(s, 3 * OC_NS_PER_MS));
    if (sim_below(s, sim_is_short(s) ? 15 : 3) == 0) {
        reclaim(s);
    }
    if (sim_disk_dead(s->disk)) {
        return;
    }
    if (r < 60) {
        if (w->appended) {
            writer_publish(s, w);
        } else {
            writer_append(s, w);
        }
    } else if (r < 82) {
        for (unsigned i = 0; i < sim_reads(s) && !sim_disk_dead(s->disk); i++) {
            sim_read_one(s);
        }
    } else if (r < 86) {
        sim_list_some(s);
    } else if (r < 99) {
        advance(s, sim_below(s, 300) * OC_NS_PER_MS);
        tick(s);
    } else {
        /* The wall clock is set: forward, or back. */
        if (sim_below(s, 2) == 0 || sim_is_format_1(s)) {
            advance(s, sim_below(s, 5) * OC_NS_PER_S);
        } else {
            uint64_t step_ns = sim_below(s, 5) * OC_NS_PER_S;

            s->model.wall_ns -= step_ns;
            s->model.stepped_ns += step_ns;
            sim_tell(s, "the clock steps back by %llu s",
                     (unsigned long long)(step_ns / OC_NS_PER_S));
        }
    }
}

static void config(struct sim *s) {
    /* None; so little that most goes again; enough for all. */
    static const uint64_t memory[] = {0, UINT64_C(2) << 20, UINT64_C(32) << 20};

    s->clock = (struct oc_clock){.now = sim_now, .ctx = s};
    s->cfg = (struct oc_objects_config){
        .disk = disk_of(s),
        .clock = &s->clock,
        .seed = s->seed,
        .sync = (enum oc_sync_mode)sim_below(s, 3),
        .sync_interval_ms = 500,
        .segment_bytes = 1u << 20,
        .max_disk_bytes = UINT64_C(1) << 40,
        .memory_bytes = memory[s->seed % OC_ARRAY_LEN(memory)],
        .shards = 4,
        .recovery_threads = 1,
        .max_open_files = 8,
        .checkpoint_bytes = 1u << 20,
        .stamped = sim_upgrades(s) || s->seed % 7 == 6,
        .keep_outdated = s->keeps,
    };
    /* A third without reclaim; a third with space enough, where nothing may be evicted; a third
     * with too little. */
    uint64_t kind = sim_below(s, 3);
    kind = sim_is_short(s) ? 2 : kind;
    s->cfg.reclaim = kind != 0;
    s->cfg.policy = (enum oc_evict_policy)sim_below(s, OC_EVICT_POLICIES);
    s->cfg.fragmentation_threshold = 0.1 + 0.1 * (double)sim_below(s, 5);
    s->cfg.compaction_bytes_per_second = sim_below(s, 2) == 0 ? 0 : 8u << 20;
    s->model.evicts = kind == 2;
    if (s->model.evicts) {
        s->cfg.max_disk_bytes = (8u << 20) + sim_below(s, 12u << 20);
    }
    sim_scene_config(s);
}

static void faults(struct sim *s, bool on) {
    /* By default, a segment that ends anywhere else counts as damaged. */
    struct sim_faults f = {
        .space_bytes = UINT64_C(1) << 40, .whole_pages = !s->keeps, .whole_sectors = !s->keeps};

    if (on && sim_below(s, 3) == 0) {
        f.write_eio = (unsigned)sim_below(s, 1500);
    }
    if (on && sim_below(s, 4) == 0) {
        f.sync_eio = (unsigned)sim_below(s, 3000);
    }
    if (on && sim_below(s, 4) == 0) {
        f.read_eio = (unsigned)sim_below(s, 1500);
    }
    bool may_evict = s->model.evicts || !s->cfg.reclaim;
    if (on && sim_below(s, 5) == 0 && may_evict) {
        f.space_bytes = sim_disk_used(s->disk) + (3u << 20) + sim_below(s, 8u << 20);
    }
    sim_disk_faults(s->disk, &f);
}

/* False when the store could not be opened (recorded as a violation). */
static bool start(struct sim *s) {
    struct oc_error err = {0};

    sim_scene_start(s);
    sim_unlinks_watch(s->disk, s->model.fault, sizeof s->model.fault);
    int r = oc_objects_open(&s->cfg, &s->store, &err);

    if (r == 0) {
        r = oc_objects_load(s->store, &err);
        if (r != 0) {
            oc_objects_close(s->store, false);
        }
    }
    if (r != 0) {
        s->store = NULL;
        model_fault(&s->model, "the store does not open: %s: %s", oc_err_name(r), err.msg);
        return false;
    }
    s->sync_failures = 0;
    struct oc_objects_stats st;
    oc_objects_stats(s->store, &st);
    s->physical_floor = st.physical_bytes;
    if (!oc_objects_verify(s->store)) {
        model_fault(&s->model, "after a start live bytes are not what the index says");
    }
    return true;
}

static bool look_at_all(struct sim *s) {
    for (size_t i = 0; i < MODEL_KEYS; i++) {
        if (sim_look(s, &s->model.keys[i], s->seen_bytes[i], &s->seen[i]) != 0) {
            model_fault(&s->model, "key %zu cannot be read though nothing fails", i);
            return false;
        }
    }
    return true;
}

static const char *const ending_names[] = {"the process dies", "power is lost", "clean end",
                                           "clean end and a flipped bit"};

static void check_after(struct sim *s, enum sim_ending end, const struct sim_flip *flip) {
    uint64_t missed = s->model.missed;

    if (!look_at_all(s)) {
        return;
    }
    for (size_t i = 0; i < MODEL_KEYS; i++) {
        struct model_key *k = &s->model.keys[i];

        if (end == SIM_DEATH || end == SIM_CLEAN) {
            uint64_t before = s->model.missed;

            (void)model_check_read(&s->model, k, &s->seen[i]);
            if (s->model.missed != before) {
                sim_tell(s, "  key %zu is gone", i);
            }
        } else if (end == SIM_POWER) {
            (void)model_check_ever(&s->model, k, &s->seen[i]);
        }
    }
    if (end == SIM_POWER && !sim_failed(s)) {
        sim_check_power_loss(s);
        s->model.missed = s->keeps ? s->model.missed : missed; /* dropped, not evicted */
    }
    if (end == SIM_FLIP && !sim_failed(s)) {
        sim_check_flip(s, flip);
        s->model.missed = missed; /* what the bit cost was not evicted */
    }
    if (s->died_reclaiming && s->model.evicts) {
        s->model.missed = missed; /* tombstones were written, and nobody was left to count them */
    }
    s->died_reclaiming = false;
    if (end != SIM_FLIP && !sim_failed(s)) {
        check_space(s);
    }
    size_t large = 0;
    for (size_t i = 0; i < MODEL_KEYS && !sim_failed(s); i++) {
        model_collapse(&s->model, &s->model.keys[i], &s->seen[i]);
        large += s->seen[i].found && s->seen[i].bytes.len > OC_INLINE_MAX;
    }
    size_t files = sim_disk_count(s->disk, "val/");
    if (!sim_failed(s) && end != SIM_FLIP && files < large) {
        model_fault(&s->model, "%zu value files for %zu large values", files, large);
    }
    sim_list_some(s);
}

static void end_life(struct sim *s, enum sim_ending end, struct sim_flip *flip) {
    bool clean = (end == SIM_CLEAN || end == SIM_FLIP) && !sim_disk_dead(s->disk);

    if (clean) {
        for (size_t i = 0; i < WRITERS; i++) {
            if (s->writers[i].appended) {
                writer_publish(s, &s->writers[i]);
            }
        }
        faults(s, false);
    } else {
        sim_disk_die_at(s->disk, 1);
    }
    for (size_t i = 0; i < WRITERS; i++) {
        writer_drop(&s->writers[i]);
    }
    struct oc_objects_stats st;
    oc_objects_stats(s->store, &st);
    s->evicted += st.evicted;
    s->was_suspect = s->was_suspect || oc_seglog_suspects(&s->store->log);
    oc_objects_close(s->store, clean);
    s->store = NULL;
    sim_unlinks_watch(s->disk, s->model.fault, sizeof s->model.fault);
    if (end == SIM_POWER) {
        sim_disk_power_loss(s->disk);
    } else {
        sim_disk_restart(s->disk);
    }
    if (end == SIM_FLIP) {
        static const char *const where[] = {"seg/",       "seg/",  "val/",
                                            "checkpoint", "CLOCK", "FORMAT"};

        const char *what =
            sim_is_short(s) ? "checkpoint" : where[sim_below(s, OC_ARRAY_LEN(where))];

        if (!sim_disk_flip(s->disk, what, flip)) {
            (void)sim_disk_flip(s->disk, "seg/", flip);
        }
        sim_tell(s, "flipped a bit of %s at %llu", flip->path, (unsigned long long)flip->offset);
    }
    faults(s, false);
    s->model.wall_ns += sim_below(s, 3) * OC_NS_PER_S;
    /* If only the start finds a step of D, a value may expire D before its TTL has passed. */
    s->model.stepped_ns += s->model.stepped_ns - s->model.followed_ns;
}

static void sim_free(struct sim *s) {
    if (s->store != NULL) {
        sim_disk_die_at(s->disk, 1);
        for (size_t i = 0; i < WRITERS; i++) {
            writer_drop(&s->writers[i]);
        }
        oc_objects_close(s->store, false);
    }
    sim_disk_free(s->disk);
    model_done(&s->model);
    free(s->scratch);
    free(s->chunk);
    for (size_t i = 0; i < MODEL_KEYS; i++) {
        free(s->seen_bytes[i]);
        free(s->stamps[i].ever);
    }
    free(s);
}

/* Deleting a key that was evicted writes nothing down, so its segment must not come back. */
static void delete_some(struct sim *s) {
    struct writer *w = &s->writers[0];

    s->deleting = true;
    if (w->appended) {
        writer_publish(s, w);
    }
    for (unsigned i = 0; i < 4; i++) {
        writer_append(s, w);
        writer_publish(s, w);
    }
    s->deleting = false;
}

static void live(struct sim *s, enum sim_ending end) {
    uint64_t steps = sim_is_short(s) ? 150 + sim_below(s, 250) : 20 + sim_below(s, 260);

    faults(s, !sim_is_short(s) || s->seed % 8 == 7);
    if (end == SIM_DEATH || (end == SIM_POWER && !sim_is_short(s))) {
        sim_disk_die_at(s->disk, 1 + sim_below(s, 220));
    }
    for (uint64_t i = 0; i < steps && !sim_failed(s) && !sim_disk_dead(s->disk); i++) {
        if (i == steps / 4 && (s->seed + s->life) % 5 == 0) {
            sim_tell(s, "the stop begins");
            s->stopping = true;
            oc_objects_begin_stop(s->store);
        }
        s->was_suspect = s->was_suspect || oc_seglog_suspects(&s->store->log);
        step(s);
        if (!sim_failed(s)) {
            check_space(s);
        }
    }
    if (sim_is_short(s) && end == SIM_POWER && !sim_failed(s) && !sim_disk_dead(s->disk)) {
        reclaim(s);
        if (s->scene == SIM_IN_ORDER) {
            delete_some(s);
        } /* and then the power goes */
    }
}

static bool run(uint64_t seed, bool keeps, bool verbose, char *why, size_t why_len) {
    struct sim *s = calloc(1, sizeof *s);

    OC_CHECK(s != NULL);
    s->seed = seed;
    s->scene = sim_scene_of(seed);
    s->keeps = keeps;
    s->verbose = verbose;
    oc_rng_init(&s->rng, seed * 2 + 1);
    s->mono_ns = OC_NS_PER_S;
    s->disk = sim_disk_new(seed, UINT64_C(1) << 40);
    s->scratch = malloc(VALUE_MAX + 70000);
    s->chunk = malloc(OC_CHUNK_HEADER_BYTES + OC_CHUNK_BYTES);
    OC_CHECK(s->scratch != NULL && s->chunk != NULL);
    for (size_t i = 0; i < MODEL_KEYS; i++) {
        s->seen_bytes[i] = malloc(VALUE_MAX);
        OC_CHECK(s->seen_bytes[i] != NULL);
    }
    model_init(&s->model, UINT64_C(1700000000) * OC_NS_PER_S);
    config(s);
    sim_tell(s, "sync mode %d, keep_outdated %d", (int)s->cfg.sync, keeps);
    bool up = start(s);
    for (unsigned n = 0; up && n < LIVES && !sim_failed(s); n++) {
        s->life = n;
        enum sim_ending end = sim_pick_ending(s);
        struct sim_flip flip = {0};

        live(s, end);
        if (sim_failed(s)) {
            break;
        }
        sim_tell(s, "-- %s at %llu calls", ending_names[end],
                 (unsigned long long)sim_disk_calls(s->disk));
        if (sim_disk_dead(s->disk) && end != SIM_POWER) {
            end = SIM_DEATH;
        }
        end_life(s, end, &flip);
        if (sim_is_format_1(s)) {
            sim_upgrade(s, end);
        }
        up = start(s);
        if (up) {
            sim_stamps_restarted(s, end);
            check_after(s, end, &flip);
            s->acked_seq = s->floor_seq = s->tick_ns = s->tick_seq = 0;
            s->sync_faults = s->was_suspect = s->stopping = s->stop_is_synced = false;
            memset(s->replaced, 0, sizeof s->replaced);
            s->model.next_seq = 1;
        }
    }
    bool ok = !sim_failed(s);
    (void)snprintf(why, why_len, "%s", s->model.fault);
    sim_free(s);
    return ok;
}

/* By default many power losses empty the store, which would hide a faulty recovery. So each seed
 * also runs with keep_outdated. */
bool sim_run_seed(uint64_t seed, bool verbose, char *why, size_t why_len) {
    return run(seed, true, verbose, why, why_len) && run(seed, false, verbose, why, why_len);
}
