/* A run that ages a store. The model is a table of slots, each with at most one live key of a fixed
 * size. A slot gets a new key once the old one was deleted or has expired, so the live data has a
 * known upper limit while the keys keep changing. */
#include "sim_aging.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "model.h"
#include "sim_unlinks.h"
#include "store/objects/store.h" /* to scale the segments down */

#define TURNOVERS   20u
#define TICK_NS     (100 * OC_NS_PER_MS)
#define DEADLINE_NS (60 * OC_NS_PER_S) /* of a put, as in the service */
#define WALL_NS     (UINT64_C(1700000000) * OC_NS_PER_S)
#define VOLUME      (UINT64_C(1) << 40)
#define FILE_BYTES  (OC_INLINE_MAX + 1000u)
#define SETTLE_S    60u  /* after which an idle store may write only CLOCK */
#define IDLE_CALLS  16u  /* in the next minute */
#define STEPS_MAX   200u /* of reclaim between two ticks */

struct slot {
    uint32_t generation, len, expires_at_s;
    bool was_there;       /* when the last process ended */
    bool in_doubt;        /* its last write failed */
    uint64_t value, seq;  /* 0: it has no key */
    uint64_t evicted_seq; /* reclaim has decided to write a tombstone for it */
};

struct aging {
    const struct aging_load *load;
    struct oc_rng rng;
    struct sim_disk *disk;
    struct oc_clock clock;
    struct oc_objects_config cfg;
    struct oc_objects *store;
    uint64_t now_ns, tick_ns, written_bytes, next_value;
    uint64_t most_bytes; /* the disk limit, or more while files that a power loss restored remain */
    struct slot *slots;
    size_t count, last;
    uint64_t *strays; /* names of keys that a restart brought back */
    size_t stray_count;
    bool may_lose; /* the last restart could lose acknowledged writes */
    char fault[256];
    uint8_t key[OC_KEY_MAX], value[FILE_BYTES], buffer[OC_REC_TOTAL_MAX];
};

__attribute__((format(printf, 3, 4))) static void require(struct aging *a, bool holds,
                                                          const char *fmt, ...) {
    va_list ap;

    if (!holds && a->fault[0] == 0) {
        va_start(ap, fmt);
        (void)vsnprintf(a->fault, sizeof a->fault, fmt, ap);
        va_end(ap);
    }
}

static bool runs(const struct aging *a) {
    return a->fault[0] == 0 && !sim_disk_dead(a->disk);
}

static bool chance(struct aging *a, unsigned percent) {
    return oc_rng_below(&a->rng, 100) < percent;
}

static struct oc_now now_of(void *ctx) {
    const struct aging *a = ctx;

    return (struct oc_now){.mono_ns = a->now_ns, .wall_ns = WALL_NS + a->now_ns};
}

static struct oc_objects_stats stats_of(struct aging *a) {
    struct oc_objects_stats st;

    oc_objects_stats(a->store, &st);
    return st;
}

/* ---- the model ---- */

static uint64_t name_of(const struct aging *a, size_t slot) {
    return (uint64_t)a->slots[slot].generation << 32 | slot;
}

static struct oc_span key_of(struct aging *a, uint64_t name) {
    value_fill(name + 1, a->key, a->load->key_bytes);
    oc_store64(a->key, name);
    return oc_span(a->key, a->load->key_bytes);
}

static bool is_live(struct aging *a, const struct slot *slot) {
    return slot->seq != 0 &&
           (slot->expires_at_s == 0 || slot->expires_at_s > oc_objects_time_s(a->store));
}

static bool everything_fits(const struct aging *a) {
    return a->load->fill_percent <= 70 && a->load->segments >= 64;
}

static void make_slots(struct aging *a) {
    const struct aging_load *load = a->load;
    uint64_t left = a->cfg.max_disk_bytes * load->fill_percent / 100;
    /* A checkpoint takes at least this much for such a key, so the store is no emptier than said.
     */
    uint64_t checkpoints = 2 * (UINT64_C(6) + load->key_bytes);

    a->slots = calloc(left / checkpoints, sizeof *a->slots);
    OC_CHECK(a->slots != NULL);
    for (;;) {
        uint32_t len =
            load->value_bytes - (uint32_t)oc_rng_below(&a->rng, load->value_bytes / 2 + 1);

        if (oc_rng_below(&a->rng, 1000) < load->file_permille) {
            len = FILE_BYTES;
        }
        uint64_t bytes = oc_rec_total(load->key_bytes, len) + checkpoints;

        if (load->stamped) {
            bytes += UINT64_C(3) * OC_REC_STAMP_BYTES;
        }
        if (bytes > left) {
            return;
        }
        left -= bytes;
        a->slots[a->count++].len = len;
    }
}

/* ---- the background threads ---- */

/* If the process dies while it writes an eviction's tombstone, the index still has the value and
 * the next start may not. The linker routes these evictions through here. */
static struct aging *running;

int real_drop(struct oc_objects *s, struct oc_drops **drops, struct oc_span key,
              const struct oc_entry *e, enum oc_drop_reason reason) __asm__("__real_oc_drops_add");
int note_drop(struct oc_objects *s, struct oc_drops **drops, struct oc_span key,
              const struct oc_entry *e, enum oc_drop_reason reason) __asm__("__wrap_oc_drops_add");

int note_drop(struct oc_objects *s, struct oc_drops **drops, struct oc_span key,
              const struct oc_entry *e, enum oc_drop_reason reason) {
    if (running != NULL && reason == OC_DROP_EVICTED) {
        running->slots[(uint32_t)oc_load64(key.p)].evicted_seq = e->version;
    }
    return real_drop(s, drops, key, e, reason);
}

static void check_space(struct aging *a) {
    uint64_t used = oc_n_get(&a->store->log.space.used);

    if (used <= a->cfg.max_disk_bytes) {
        a->most_bytes = a->cfg.max_disk_bytes;
    }
    require(a, used <= a->most_bytes, "%" PRIu64 " bytes exceed the disk limit", used);
    require(a, !everything_fits(a) || oc_n_get(&a->store->reclaim.evicted) == 0,
            "values were evicted although they fit");
}

static bool reclaim(struct aging *a) {
    oc_objects_prepare(a->store);
    bool more = oc_objects_reclaim(a->store);

    if (runs(a)) {
        check_space(a);
    }
    return more && runs(a);
}

static void pass_time(struct aging *a, uint64_t ns, bool reclaims) {
    a->now_ns += ns;
    if (a->now_ns < a->tick_ns) {
        return;
    }
    a->tick_ns = a->now_ns + TICK_NS;
    oc_objects_tick(a->store);
    for (unsigned i = 0; reclaims && i < STEPS_MAX && reclaim(a); i++) {
    }
}

/* Whether to give the write to the store again. */
static bool waits(struct aging *a, int rc, uint64_t deadline_ns) {
    if (rc != OC_AGAIN || !runs(a) || a->now_ns >= deadline_ns) {
        return false;
    }
    pass_time(a, reclaim(a) ? OC_NS_PER_MS : 10 * OC_NS_PER_MS, false);
    return true;
}

/* ---- clients ---- */

static int upload(struct aging *a, struct oc_write *w, uint64_t deadline_ns) {
    int rc;

    do {
        rc = oc_upload_begin(a->store, &w->upload, NULL);
    } while (waits(a, rc, deadline_ns));
    for (size_t at = 0; rc == 0 && at < w->value.len; at += OC_CHUNK_BYTES) {
        size_t left = w->value.len - at;

        do {
            rc = oc_upload_write(w->upload, w->value.p + at,
                                 left < OC_CHUNK_BYTES ? left : OC_CHUNK_BYTES, NULL);
        } while (waits(a, rc, deadline_ns));
    }
    w->value.len = 0;
    return rc == 0 ? oc_upload_finish(w->upload, NULL) : rc;
}

static bool commit(struct aging *a, struct oc_write *w) {
    uint64_t deadline_ns = a->now_ns + DEADLINE_NS, bytes = oc_rec_total(w->key.len, w->value.len);
    int rc = w->value.len > OC_INLINE_MAX ? upload(a, w, deadline_ns) : 0;
    struct oc_batch batch;

    if (rc == 0) {
        do {
            oc_batch_init(&batch);
            oc_batch_add(&batch, w);
            (void)oc_objects_commit(a->store, &batch); /* the write has the result */
            rc = w->result;
        } while (waits(a, rc, deadline_ns));
    }
    if (w->upload != NULL) {
        oc_upload_free(w->upload);
    }
    require(a, rc == 0 || sim_disk_dead(a->disk), "a write that fits failed: %s",
            rc == OC_AGAIN ? "no space until its deadline" : oc_err_name(rc));
    a->written_bytes += bytes;
    pass_time(a, bytes * a->load->turnover_ms * OC_NS_PER_MS / a->cfg.max_disk_bytes,
              a->load->eager);
    return rc == 0;
}

static void put(struct aging *a, size_t i, bool expires) {
    struct slot *slot = &a->slots[i];

    if (!is_live(a, slot) && chance(a, 90)) {
        slot->generation++;
    }
    struct oc_write w = {.key = key_of(a, name_of(a, i)),
                         .value = {.p = a->value, .len = slot->len}};

    slot->value = ++a->next_value;
    value_fill(slot->value, a->value, slot->len);
    if (expires) {
        w.expires_at_s = oc_objects_time_s(a->store) + 1 + (uint32_t)oc_rng_below(&a->rng, 3);
    }
    if (a->load->stamped) {
        w.stamp = oc_hlc_at(WALL_NS + a->now_ns) + slot->value;
    }
    slot->in_doubt = !commit(a, &w);
    slot->seq = w.seq;
    slot->expires_at_s = w.expires_at_s;
}

static bool delete_key(struct aging *a, uint64_t name) {
    return commit(a, &(struct oc_write){.key = key_of(a, name), .is_delete = true});
}

static void request(struct aging *a) {
    const struct aging_load *load = a->load;
    struct oc_object obj;

    if (!chance(a, load->repeat_percent)) {
        a->last = oc_rng_below(&a->rng, (a->count * load->hot_percent + 99) / 100);
    }
    struct slot *slot = &a->slots[a->last];

    if (is_live(a, slot) && chance(a, load->delete_percent)) {
        slot->in_doubt = !delete_key(a, name_of(a, a->last));
        slot->seq = 0;
    } else {
        put(a, a->last, chance(a, load->ttl_percent));
    }
    if (chance(a, load->read_percent)) {
        size_t i = oc_rng_below(&a->rng, a->count);
        bool hit = oc_objects_find(a->store, key_of(a, name_of(a, i)), &obj) == 0;

        require(a, !hit || obj.seq == a->slots[i].seq || !runs(a), "a get found an old value");
    }
}

/* ---- checks ---- */

static bool has_bytes(struct aging *a, struct oc_span key, const struct oc_object *obj,
                      const struct slot *slot) {
    struct oc_reader *reader = NULL;
    struct oc_span got = OC_SPAN_EMPTY;

    value_fill(slot->value, a->value, slot->len);
    if (oc_object_is_small(obj)) {
        return oc_objects_read(a->store, key, obj, a->buffer, false, &got) == 0 &&
               oc_span_equal(got, oc_span(a->value, slot->len));
    }
    if (oc_reader_open(a->store, key, obj, &reader, NULL) != 0) {
        return false;
    }
    bool same = true;

    for (size_t at = 0; same && at < slot->len; at += got.len) {
        same = oc_reader_chunk(reader, at, a->buffer, false, &got) == 0 &&
               oc_span_equal(got, oc_span(a->value + at, got.len));
    }
    oc_reader_close(reader);
    return same;
}

/* Returns how many values are gone that were there before the restart. */
static size_t check_values(struct aging *a) {
    size_t lost = 0;

    for (size_t i = 0; i < a->count; i++) {
        struct slot *slot = &a->slots[i];
        struct oc_span key = key_of(a, name_of(a, i));
        struct oc_object obj;

        if (oc_objects_peek(a->store, key, &obj) == 0 && obj.seq == slot->seq) {
            require(a, has_bytes(a, key, &obj, slot), "the value of slot %zu is unreadable", i);
        } else if (is_live(a, slot) && (slot->was_there || everything_fits(a))) {
            slot->seq = a->may_lose ? 0 : slot->seq;
            lost++;
        }
        slot->in_doubt = false;
    }
    return lost;
}

static int note_stray(void *arg, struct oc_span key, const struct oc_object *obj) {
    struct aging *a = arg;
    uint64_t name = oc_load64(key.p);
    const struct slot *slot = &a->slots[(uint32_t)name];

    if (obj->seq != slot->seq) {
        require(a, slot->in_doubt, "an old or deleted value came back");
        require(a, a->stray_count < a->count, "more keys came back than ever lived at once");
        if (runs(a)) {
            a->strays[a->stray_count++] = name;
        }
    }
    return 0;
}

static void start(struct aging *a) {
    struct oc_error err = {0};

    sim_unlinks_watch(a->disk, a->fault, sizeof a->fault);
    OC_CHECK(oc_objects_open(&a->cfg, &a->store, &err) == 0);
    struct oc_seglog *log = &a->store->log;
    uint64_t reserved_segments = log->space.moves / log->segment_bytes;

    log->segment_bytes = (uint64_t)a->load->segment_kib << 10;
    log->space.moves = reserved_segments * log->segment_bytes;
    int rc = oc_objects_load(a->store, &err);
    require(a, rc == 0, "the store does not open: %s", err.msg);
    a->most_bytes = oc_n_get(&log->space.used) + 2 * log->space.moves;
    check_space(a);
}

static void check_start(struct aging *a) {
    bool more;

    a->stray_count = 0;
    OC_CHECK(oc_objects_list(a->store, OC_SPAN_EMPTY, OC_SPAN_EMPTY, 2 * a->count, note_stray, a,
                             &more) == 0);
    size_t lost = check_values(a);
    struct oc_objects_stats st = stats_of(a);

    require(a, st.corrupt_records + st.quarantined_segments == 0,
            "a sound disk was reported as corrupt");
    require(a, a->may_lose || lost == 0, "%zu acknowledged values are lost", lost);
    require(a, a->may_lose || !oc_objects_lost_writes(a->store), "the start reported lost writes");
    require(a, oc_objects_verify(a->store), "live bytes are not what the index says");
    oc_objects_acknowledge_loss(a->store);
    OC_CHECK(oc_vclock_persist(&a->store->log) == 0); /* without stamps that writes nothing */
    for (size_t i = 0; i < a->stray_count && runs(a); i++) {
        (void)delete_key(a, a->strays[i]); /* a failure is a fault */
    }
}

static void restart(struct aging *a, bool clean, bool power) {
    struct oc_object obj;

    for (size_t i = 0; i < a->count; i++) {
        a->slots[i].was_there = oc_objects_peek(a->store, key_of(a, name_of(a, i)), &obj) == 0 &&
                                obj.seq != a->slots[i].evicted_seq;
    }
    oc_objects_close(a->store, clean);
    if (power) {
        sim_disk_power_loss(a->disk);
    } else {
        sim_disk_restart(a->disk);
    }
    a->may_lose = power && !clean && a->cfg.sync != OC_SYNC_ALWAYS;
    start(a);
    if (runs(a)) {
        check_start(a);
    }
}

static void interrupt(struct aging *a) {
    bool clean = chance(a, 15);

    if (!clean && chance(a, 70)) {
        sim_disk_die_at(a->disk, 1 + oc_rng_below(&a->rng, 40));
        while (runs(a)) {
            if (!reclaim(a) && runs(a)) {
                request(a);
            }
        }
    }
    if (a->fault[0] == 0) {
        restart(a, clean, chance(a, 75));
    }
}

static void idle(struct aging *a, unsigned seconds) {
    for (unsigned i = 0; i < 2 * seconds && runs(a); i++) {
        pass_time(a, OC_NS_PER_S / 2, true);
    }
}

static void check_idle(struct aging *a) {
    idle(a, SETTLE_S);
    uint64_t calls = sim_disk_calls(a->disk);

    idle(a, 60);
    calls = sim_disk_calls(a->disk) - calls;
    require(a, calls <= IDLE_CALLS, "an idle store changed its files %" PRIu64 " times in a minute",
            calls);
    /* CLOCK, FORMAT and UNSYNCED are not counted. CLOCK ends early in its fourth page. */
    require(a, sim_disk_used(a->disk) <= stats_of(a).physical_bytes + 3 * 4096 + 2048,
            "some bytes on the disk are not accounted for");
}

/* ---- a run ---- */

static void set_faults(struct aging *a, unsigned sync_eio) {
    sim_disk_faults(a->disk, &(struct sim_faults){.space_bytes = VOLUME,
                                                  .whole_pages = true,
                                                  .whole_sectors = true,
                                                  .sync_eio = sync_eio});
}

static void fail_a_sync(struct aging *a) {
    set_faults(a, 65536);
    require(a, oc_seglog_sync(&a->store->log, NULL) != 0, "the sync did not fail");
    set_faults(a, 0);
}

static void tell(struct aging *a) {
    struct oc_objects_stats st = stats_of(a);

    printf("turnover %.1f at %.1f s: %" PRIu64 " keys, %" PRIu64 " of %" PRIu64
           " KiB live, %" PRIu64 " KiB moved, %" PRIu64 " evicted, %" PRIu64
           " checkpoints of %" PRIu64 " KiB\n",
           (double)a->written_bytes / (double)a->cfg.max_disk_bytes, (double)a->now_ns / 1e9,
           st.keys, st.live_bytes >> 10, st.physical_bytes >> 10, st.moved_bytes >> 10, st.evicted,
           st.checkpoints, st.checkpoint_bytes >> 10);
}

static void tell_segments(struct aging *a) {
    struct oc_seglog *log = &a->store->log;

    for (size_t i = 0; i < log->segs.count; i++) {
        struct oc_segment *seg = log->segs.v[i];

        printf("  %s segment %" PRIx64 ", state %d, base %" PRIx64 ": %" PRIu64 " bytes, %" PRIu64
               " live, %" PRIu64 " of tombstones\n",
               seg->moved ? "moved" : "log", seg->id, (int)seg->state, seg->base, seg->end,
               oc_live_bytes(&log->live, seg->id), oc_n_get(&seg->carried));
    }
}

static void age(struct aging *a, bool verbose) {
    uint64_t limit = a->cfg.max_disk_bytes, life = TURNOVERS * limit / (a->load->restarts + 1);
    uint64_t restart_at = life;

    for (size_t i = 0; i < a->count && a->written_bytes < limit && runs(a); i++) {
        put(a, i, false);
    }
    if (a->load->failed_sync && runs(a)) {
        fail_a_sync(a);
    }
    for (unsigned turnover = 1; turnover <= TURNOVERS && runs(a); turnover++) {
        while (a->written_bytes < turnover * limit && runs(a)) {
            if (a->written_bytes >= restart_at) {
                restart_at += life;
                interrupt(a);
            } else {
                request(a);
            }
        }
        if (turnover % 5 == 0 && runs(a)) {
            check_idle(a);
        }
        if (verbose) {
            tell(a);
        }
    }
    if (runs(a)) {
        restart(a, false, true);
        check_idle(a);
    }
}

static void describe(const struct aging_load *l) {
    printf(
        "%s, sync %d, stamped %d, eager %d, failed sync %d, first id %" PRIx64 ", %u segments, "
        "keys of %u and values of %u bytes, %u/1000 files, %u restarts; percent: fill %u, hot %u, "
        "deletes %u, TTLs %u, repeats %u, reads %u\n",
        oc_evict_policy_name(l->policy), (int)l->sync, l->stamped, l->eager, l->failed_sync,
        l->first_id, l->segments, l->key_bytes, l->value_bytes, l->file_permille, l->restarts,
        l->fill_percent, l->hot_percent, l->delete_percent, l->ttl_percent, l->repeat_percent,
        l->read_percent);
}

bool sim_age(const struct aging_load *load, bool verbose, char *why, size_t why_len) {
    struct aging *a = calloc(1, sizeof *a);
    uint64_t limit = (uint64_t)load->segments * load->segment_kib << 10;

    OC_CHECK(a != NULL);
    if (verbose) {
        describe(load);
    }
    a->load = load;
    a->now_ns = OC_NS_PER_S;
    oc_rng_init(&a->rng, load->seed);
    a->disk = sim_disk_new(load->seed, VOLUME);
    set_faults(a, 0);
    a->clock = (struct oc_clock){.now = now_of, .ctx = a};
    a->cfg = (struct oc_objects_config){.disk = sim_disk_table(a->disk),
                                        .clock = &a->clock,
                                        .seed = load->seed,
                                        .sync = load->sync,
                                        .max_disk_bytes = limit,
                                        .shards = 4,
                                        .recovery_threads = 1,
                                        .checkpoint_bytes = limit / 2, /* as at 128 MiB */
                                        .compaction_bytes_per_second = limit / 8,
                                        .reclaim = true,
                                        .policy = load->policy,
                                        .stamped = load->stamped};
    make_slots(a);
    OC_CHECK(a->count > 0);
    a->strays = calloc(a->count, sizeof *a->strays);
    OC_CHECK(a->strays != NULL);
    start(a);
    if (load->first_id != 0) {
        a->store->log.next_segment = load->first_id;
    }
    running = a;
    age(a, verbose);
    running = NULL;
    bool ok = a->fault[0] == 0;

    if (verbose && !ok) {
        tell_segments(a);
    }
    (void)snprintf(why, why_len, "%s", a->fault);
    oc_objects_close(a->store, false);
    sim_disk_free(a->disk);
    free(a->slots);
    free(a->strays);
    free(a);
    return ok;
}
