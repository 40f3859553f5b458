/* Versions and time.
 *
 * The file CLOCK holds the ceiling of versions (core/seglog/hlc.h) and, behind each of its slots,
 * the time that expiry goes by: the wall clock, and after a step back what it would have shown, so
 * that nothing revives, and what is put then lives as long as it should. It is never that of
 * versions: after a start that found the ceiling above the wall clock they run ahead of it, and
 * objects would die early. A clock that is set back between two processes can therefore show again
 * what expired since CLOCK was last written (a minute at most), but never what was removed: expired
 * objects are removed only once the time that condemned them is durable (I23).
 *
 * Behind that stands how far the log is durable. MARKs in the log say the same, but never of the
 * last records, and only where there is space for one more: a clean end writes it here, and so does
 * the tick, a few seconds after the last sync at the latest.
 *
 * Last come the newest stamp, the version of the newest put, and what tells the next start whether
 * writes may have been lost. */
#include <string.h>

#include "base/check.h"
#include "base/hash.h"
#include "base/plant.h"
#include "store/log/seglog.h"

#define TIME_MAGIC UINT64_C(0x31454d4954434f) /* "OCTIME1" */
#define TIME_AT    64u                        /* behind the start of a slot */
#define MARK_MAGIC UINT64_C(0x314b52414d434f) /* "OCMARK1" */
#define MARK_AT    96u
#define CUT_MAGIC  UINT64_C(0x31545543434f) /* "OCCUT1" */
#define CUT_AT     128u
#define RUN_MAGIC  UINT64_C(0x314e5552434f) /* "OCRUN1" */
#define RUN_AT     160u
#define ODD_MAGIC  UINT64_C(0x3144444f434f) /* "OCODD1" */
#define PUT_MAGIC  UINT64_C(0x31545550434f) /* "OCPUT1" */
#define MARK_EVERY (5 * OC_NS_PER_S)

struct time_slot {
    uint64_t magic;
    uint64_t sequence;
    uint64_t wall_us; /* the time of expiry */
    uint32_t format;  /* of the directory */
    uint32_t crc;
};
static_assert(sizeof(struct time_slot) == 32, "disk layout");

struct mark_slot { /* missing where an older release wrote the slot */
    uint64_t magic;
    uint64_t sequence; /* of the time beside it, or it is left from an earlier write */
    uint64_t offset;
    uint32_t segment;
    uint32_t crc;
};
static_assert(sizeof(struct mark_slot) == 32, "disk layout");

struct cut_slot { /* written only once there is a cut-off */
    uint64_t magic;
    uint64_t version;
    uint32_t zero;
    uint32_t crc;
};
static_assert(sizeof(struct cut_slot) == 24, "disk layout");

struct run_slot { /* since format 2 */
    uint64_t magic;
    uint64_t sequence;
    uint64_t newest_stamp;
    uint8_t boot_id[16];
    uint32_t flags;
    uint32_t crc;
};
static_assert(sizeof(struct run_slot) == 48, "disk layout");
#define RUN_SAFE 1u /* oc_seglog.clock_safe */
#define RUN_LOST 2u /* oc_seglog.loss_pending */

#define RUN_DAMAGE_SHIFT 2u /* the other bits are oc_seglog.clock_damage */

#define SLOT_BYTES (RUN_AT + sizeof(struct run_slot))

/* Two of these follow the others: oc_seglog.odd_from once it is set, and oc_seglog.newest_put. An
 * earlier release keeps to neither, but it also leaves `sequence` behind, which voids the slot. */
struct version_slot {
    uint64_t magic;
    uint64_t sequence;
    uint64_t version;
    uint32_t zero;
    uint32_t crc;
};
static_assert(sizeof(struct version_slot) == 32, "disk layout");

#define ODD_AT      SLOT_BYTES
#define PUT_AT      (ODD_AT + sizeof(struct version_slot))
#define WRITE_BYTES (PUT_AT + sizeof(struct version_slot))
#define FILE_BYTES  (OC_CLOCK_STRIDE + WRITE_BYTES)

static void time_seen(struct oc_seglog *log, const struct oc_now *now, uint64_t wall_us) {
    int64_t ahead_us = (int64_t)(wall_us - now->mono_ns / OC_NS_PER_US);
    int64_t seen = atomic_load_explicit(&log->time_ahead_us, memory_order_relaxed);

    while (seen < ahead_us &&
           !atomic_compare_exchange_weak_explicit(&log->time_ahead_us, &seen, ahead_us,
                                                  memory_order_relaxed, memory_order_relaxed)) {
    }
}

static uint64_t time_us(struct oc_seglog *log, const struct oc_now *now) {
    time_seen(log, now, now->wall_ns / OC_NS_PER_US);
    return now->mono_ns / OC_NS_PER_US +
           (uint64_t)atomic_load_explicit(&log->time_ahead_us, memory_order_relaxed);
}

static uint32_t whole_s(uint64_t us) {
    return us / 1000000 < UINT32_MAX ? (uint32_t)(us / 1000000) : UINT32_MAX;
}

uint32_t oc_vclock_time_s(struct oc_seglog *log, const struct oc_now *now) {
    return whole_s(time_us(log, now));
}

uint64_t oc_vclock_time_ms(struct oc_seglog *log, const struct oc_now *now) {
    return time_us(log, now) / 1000;
}

uint32_t oc_vclock_durable_s(struct oc_seglog *log) {
    return whole_s(atomic_load_explicit(&log->time_durable_us, memory_order_relaxed));
}

static void encode_run(struct oc_seglog *log, uint64_t sequence, uint8_t *to) {
    struct run_slot r = {.magic = RUN_MAGIC,
                         .sequence = sequence,
                         .newest_stamp = oc_n_get(&log->newest_stamp),
                         .flags = (log->clock_safe ? RUN_SAFE : 0) |
                                  (atomic_load(&log->loss_pending) ? RUN_LOST : 0) |
                                  log->clock_damage << RUN_DAMAGE_SHIFT};

    memcpy(r.boot_id, log->boot_id, sizeof r.boot_id);
    r.crc = oc_crc32c(0, &r, offsetof(struct run_slot, crc));
    memcpy(to, &r, sizeof r);
}

static void encode_version(uint64_t magic, uint64_t sequence, uint64_t version, uint8_t *to) {
    struct version_slot v = {.magic = magic, .sequence = sequence, .version = version};

    v.crc = oc_crc32c(0, &v, offsetof(struct version_slot, crc));
    memcpy(to, &v, sizeof v);
}

/* clock_mu held. Makes `ceiling` durable, and that the log is so up to `durable`. */
static int write_clock(struct oc_seglog *log, uint64_t ceiling, struct oc_log_pos durable,
                       struct oc_error *err) {
    struct oc_now now = oc_clock_now(log->cfg.clock);
    struct oc_log_pos mark = oc_log_pos_max(durable, log->clock_marked);
    uint8_t bytes[WRITE_BYTES] = {0};
    struct oc_clock_slot slot = {.sequence = log->clock_sequence + 1, .ceiling = ceiling};
    struct time_slot t = {.magic = TIME_MAGIC,
                          .sequence = slot.sequence,
                          .wall_us = time_us(log, &now),
                          .format = log->clock_detailed ? OC_FORMAT_DETAILED : OC_FORMAT_VERSION};
    struct mark_slot m = {.magic = MARK_MAGIC,
                          .sequence = slot.sequence,
                          .offset = mark.offset,
                          .segment = oc_id_short(mark.segment)};
    struct cut_slot c = {.magic = CUT_MAGIC, .version = oc_n_get(&log->cut_off)};
    uint64_t odd_from = oc_n_get(&log->odd_from);
    uint64_t newest_put = atomic_load(&log->newest_put);
    struct iovec iov = {bytes, sizeof bytes};

    oc_clock_slot_encode(bytes, &slot);
    t.crc = oc_crc32c(0, &t, offsetof(struct time_slot, crc));
    memcpy(bytes + TIME_AT, &t, sizeof t);
    m.crc = oc_crc32c(0, &m, offsetof(struct mark_slot, crc));
    memcpy(bytes + MARK_AT, &m, sizeof m);
    c.crc = oc_crc32c(0, &c, offsetof(struct cut_slot, crc));
    if (c.version != 0) {
        memcpy(bytes + CUT_AT, &c, sizeof c);
    }
    encode_run(log, slot.sequence, bytes + RUN_AT);
    if (odd_from != 0) {
        encode_version(ODD_MAGIC, slot.sequence, odd_from, bytes + ODD_AT);
    }
    encode_version(PUT_MAGIC, slot.sequence, newest_put, bytes + PUT_AT);
    log->clock_at_ns = now.mono_ns;
    int rc = log->disk->pwritev(log->clock_file, &iov, 1, oc_clock_slot_offset(slot.sequence), err);
    if (rc == 0) {
        rc = log->disk->sync(log->clock_file, err);
    }
    if (rc == 0) {
        log->clock_sequence = slot.sequence;
        log->clock_ceiling = ceiling;
        log->clock_marked = mark;
        log->clock_put = newest_put;
        atomic_store(&log->time_durable_us, t.wall_us);
    }
    return rc;
}

/* Make a ceiling durable that was chosen before the lock was taken: a greater one may be there by
 * now, and versions up to it given out. Likewise, but not each time, how far the log is `durable`.
 */
static int renew_clock(struct oc_seglog *log, uint64_t ceiling, struct oc_log_pos durable) {
    uint64_t now_ns = oc_clock_now(log->cfg.clock).mono_ns;
    int rc = 0;

    pthread_mutex_lock(&log->clock_mu);
    bool unmarked = oc_log_pos_compare(durable, log->clock_marked) > 0;
    if (ceiling > log->clock_ceiling || (unmarked && now_ns >= log->clock_at_ns + MARK_EVERY)) {
        rc = write_clock(log, ceiling > log->clock_ceiling ? ceiling : log->clock_ceiling, durable,
                         NULL);
    }
    pthread_mutex_unlock(&log->clock_mu);
    if (rc != 0) {
        oc_n_add(&log->n.write_failures, 1);
    }
    return rc;
}

/* The newest of the time slots; zero when there is none. */
static struct time_slot read_time(struct oc_span file) {
    struct time_slot best = {0};

    for (uint64_t i = 0; i < 2; i++) {
        uint64_t at = oc_clock_slot_offset(i) + TIME_AT;
        struct time_slot t;

        if (file.len < at + sizeof t) {
            continue;
        }
        memcpy(&t, file.p + at, sizeof t);
        if (t.magic == TIME_MAGIC && t.crc == oc_crc32c(0, &t, offsetof(struct time_slot, crc)) &&
            t.sequence > best.sequence) {
            best = t;
        }
    }
    return best;
}

/* What there is of the file; `bytes` has FILE_BYTES. */
static struct oc_span read_file(const struct oc_disk *disk, uint8_t *bytes) {
    struct oc_file *f = NULL;

    if (disk->open(disk->ctx, "CLOCK", OC_OPEN_READ, &f, NULL) != 0) {
        return OC_SPAN_EMPTY;
    }
    int64_t n = disk->pread(f, bytes, FILE_BYTES, 0, false, NULL);
    disk->close(f);
    return n > 0 ? oc_span(bytes, (size_t)n) : OC_SPAN_EMPTY;
}

uint32_t oc_vclock_format(const struct oc_disk *disk) {
    uint8_t bytes[FILE_BYTES];

    return read_time(read_file(disk, bytes)).format;
}

/* From beside the newest time slot; `otherwise` if it is missing or void. */
static uint64_t read_version(struct oc_span file, uint64_t magic, uint64_t offset,
                             uint64_t otherwise) {
    uint64_t sequence = read_time(file).sequence;
    uint64_t at = oc_clock_slot_offset(sequence) + offset;
    struct version_slot v;

    if (file.len < at + sizeof v) {
        return otherwise;
    }
    memcpy(&v, file.p + at, sizeof v);
    if (v.magic != magic || v.sequence != sequence ||
        v.crc != oc_crc32c(0, &v, offsetof(struct version_slot, crc))) {
        return otherwise;
    }
    return v.version;
}

static uint64_t read_odd_from(struct oc_span file) {
    return read_version(file, ODD_MAGIC, ODD_AT, 0);
}

uint64_t oc_vclock_odd_from(const struct oc_disk *disk) {
    uint8_t bytes[FILE_BYTES];

    return read_odd_from(read_file(disk, bytes));
}

struct oc_log_pos oc_vclock_marked(const struct oc_disk *disk, uint64_t newest_id) {
    uint8_t bytes[FILE_BYTES];
    struct oc_span file = read_file(disk, bytes);
    struct oc_log_pos best = {0, 0};

    for (uint64_t i = 0; i < 2; i++) {
        uint64_t at = oc_clock_slot_offset(i);
        struct time_slot t;
        struct mark_slot m;

        if (file.len < at + MARK_AT + sizeof m) {
            continue;
        }
        memcpy(&t, file.p + at + TIME_AT, sizeof t);
        memcpy(&m, file.p + at + MARK_AT, sizeof m);
        if (m.magic == MARK_MAGIC && m.sequence == t.sequence &&
            m.crc == oc_crc32c(0, &m, offsetof(struct mark_slot, crc))) {
            best = oc_log_pos_max(best,
                                  (struct oc_log_pos){oc_id_widen(m.segment, newest_id), m.offset});
        }
    }
    return best;
}

static uint64_t read_cut_off(struct oc_span file) {
    uint64_t best = 0;

    for (uint64_t i = 0; i < 2; i++) {
        uint64_t at = oc_clock_slot_offset(i) + CUT_AT;
        struct cut_slot c;

        if (file.len < at + sizeof c) {
            continue;
        }
        memcpy(&c, file.p + at, sizeof c);
        if (c.magic == CUT_MAGIC && c.crc == oc_crc32c(0, &c, offsetof(struct cut_slot, crc)) &&
            c.version > best) {
            best = c.version;
        }
    }
    return best;
}

uint64_t oc_vclock_cut_off(const struct oc_disk *disk) {
    uint8_t bytes[FILE_BYTES];

    return read_cut_off(read_file(disk, bytes));
}

/* The newest of the run slots; zero when there is none. */
static struct run_slot read_run(struct oc_span file) {
    struct run_slot best = {0};
    unsigned valid = 0;

    for (uint64_t i = 0; i < 2; i++) {
        uint64_t at = oc_clock_slot_offset(i) + RUN_AT;
        struct run_slot r;

        if (file.len < at + sizeof r) {
            continue;
        }
        memcpy(&r, file.p + at, sizeof r);
        if (r.magic == RUN_MAGIC && r.crc == oc_crc32c(0, &r, offsetof(struct run_slot, crc))) {
            valid++;
            best = r.sequence > best.sequence ? r : best;
        }
    }
    if (valid < 2 && best.sequence > 1) {
        best.flags &= ~RUN_SAFE; /* the damaged one may have been newer */
    }
    return best;
}

void oc_vclock_note_damage(struct oc_seglog *log, uint64_t segment, uint64_t offset,
                           uint64_t bytes) {
    uint64_t place[] = {segment, offset, bytes};

    oc_n_add(&log->damage, oc_hash_seeded(oc_span(place, sizeof place), 0));
}

/* Damage stays in the log until its segment is reclaimed, but it is only one loss. */
static uint32_t digest_damage(struct oc_seglog *log, uint32_t reported) {
    uint64_t damage = oc_n_get(&log->damage);

    return damage == 0 ? reported : (uint32_t)(damage % (UINT32_MAX >> RUN_DAMAGE_SHIFT)) + 1;
}

/* How did the last process end? */
static void resume_run(struct oc_seglog *log, struct oc_span file) {
    struct run_slot r = read_run(file);
    bool safe = (r.flags & RUN_SAFE) != 0, is_new = file.len == 0 && log->end.segment == 0;
    bool same_boot =
        r.sequence != 0 ? memcmp(r.boot_id, log->boot_id, sizeof r.boot_id) == 0 : log->same_boot;

    oc_n_raise(&log->newest_stamp, r.newest_stamp);
    log->clock_damage = digest_damage(log, r.flags >> RUN_DAMAGE_SHIFT);
    /* After a safe run, a cut takes only writes that were never acknowledged. */
    log->lost_writes = (r.flags & RUN_LOST) != 0 ||
                       log->clock_damage != r.flags >> RUN_DAMAGE_SHIFT ||
                       (!safe && (oc_n_get(&log->n.cut_bytes) > 0 || !(same_boot || is_new)));
    atomic_store(&log->loss_pending, log->lost_writes);
    log->clock_safe =
        log->cfg.ack_after_sync && (safe || oc_log_pos_compare(log->durable, log->end) >= 0);
}

static int read_clock(struct oc_seglog *log, struct oc_clock_slot *slot, struct time_slot *t,
                      struct oc_error *err) {
    uint8_t bytes[FILE_BYTES];
    int64_t n = log->disk->pread(log->clock_file, bytes, sizeof bytes, 0, false, err);

    if (n < 0) {
        return (int)n;
    }
    if (read_cut_off(oc_span(bytes, (size_t)n)) > oc_n_get(&log->cut_off) ||
        read_odd_from(oc_span(bytes, (size_t)n)) > oc_n_get(&log->odd_from)) {
        return oc_error_set(err, OC_E_UNAVAILABLE, "a read of CLOCK failed (see the kernel log)");
    }
    *slot = (struct oc_clock_slot){0};
    if (n > 0 && oc_clock_decode(oc_span(bytes, (size_t)n), slot) != 0) {
        /* Both slots are gone: only the log says which versions were given. */
        (void)OC_COUNT(n == 0);
    }
    *t = read_time(oc_span(bytes, (size_t)n));
    resume_run(log, oc_span(bytes, (size_t)n));
    /* An earlier release may have removed the newest put. Only the ceiling is sure to cover it. */
    oc_n_raise(&log->newest_put,
               read_version(oc_span(bytes, (size_t)n), PUT_MAGIC, PUT_AT, slot->ceiling));
    return 0;
}

int oc_vclock_open(struct oc_seglog *log, uint64_t newest_version, struct oc_error *err) {
    struct oc_now now = oc_clock_now(log->cfg.clock);
    struct oc_clock_slot slot;
    struct time_slot t;
    const struct oc_disk *disk = log->disk;
    int rc = disk->open(disk->ctx, "CLOCK", OC_OPEN_CREATE, &log->clock_file, err);

    if (rc != 0) {
        return rc;
    }
    /* A volume that is full later must not keep a start from renewing it. What cannot be reserved
     * now is written below all the same, or is the error there. */
    (void)disk->reserve(log->clock_file, FILE_BYTES, NULL);
    pthread_mutex_lock(&log->clock_mu);
    rc = read_clock(log, &slot, &t, err);
    if (rc == 0) {
        time_seen(log, &now, t.wall_us);
        log->clock_sequence = slot.sequence > t.sequence ? slot.sequence : t.sequence;
        oc_hlc_resume(&log->hlc, slot.ceiling);
        oc_hlc_see(&log->hlc, newest_version);
        oc_hlc_see(&log->hlc, oc_n_get(&log->cut_off));
        log->last_written = newest_version;
        (void)oc_vclock_time_s(log, &now);
        /* Distinct for every start, whatever the seed: salts and file ids are never repeated. */
        oc_rng_init(&log->rng, log->cfg.seed ^ (log->hlc.last * UINT64_C(0x9e3779b97f4a7c15)));
        atomic_store(&log->next_file, log->hlc.last > oc_hlc_at(now.wall_ns)
                                          ? log->hlc.last
                                          : oc_hlc_at(now.wall_ns));
        log->found_files = atomic_load(&log->next_file);
        uint64_t ceiling = oc_hlc_new_ceiling(&log->hlc, now.wall_ns);
        rc = write_clock(log, ceiling, log->durable, err);
        if (rc == 0 && (oc_n_get(&log->cut_off) != 0 || log->clock_detailed)) {
            rc = write_clock(log, ceiling, log->durable, err); /* into both slots */
        }
        if (rc == 0) {
            oc_hlc_raise(&log->hlc, ceiling);
        }
    }
    pthread_mutex_unlock(&log->clock_mu);
    /* CLOCK may be new, or the last process may have died just after it renamed a checkpoint.
     * Reclaim relies on that one, so a power loss must not bring back the one before. */
    if (rc == 0 && !OC_PLANT(LOST_RENAME)) {
        rc = disk->sync_dir(disk->ctx, "", err);
    }
    return rc;
}

void oc_vclock_settled(struct oc_seglog *log) {
    if (log->cfg.ack_after_sync && !log->clock_safe) {
        log->clock_safe = true;
        (void)oc_vclock_persist(log); /* or with the next ceiling */
    }
}

void oc_vclock_close(struct oc_seglog *log, bool clean) {
    if (log->clock_file == NULL) {
        return;
    }
    if (clean) {
        /* Ids of files count by themselves, and where versions are ahead of the wall clock they may
         * be further than these. One more, so that no start begins where another one did. */
        if (!OC_PLANT(FILE_ID_AGAIN)) {
            oc_hlc_see(&log->hlc, atomic_load(&log->next_file) + 1);
        }
        pthread_mutex_lock(&log->clock_mu);
        log->clock_safe = log->clock_safe || oc_log_pos_compare(log->durable, log->end) >= 0;
        /* Failing leaves the higher ceiling: the next start only skips some versions. */
        (void)write_clock(log, log->hlc.last, log->durable, NULL);
        pthread_mutex_unlock(&log->clock_mu);
    }
    log->disk->close(OC_TAKE(log->clock_file));
}

int oc_vclock_next(struct oc_seglog *log, uint64_t *ret) {
    int rc = oc_hlc_next(&log->hlc, log->now.wall_ns, ret);

    if (rc != OC_AGAIN) {
        return rc;
    }
    uint64_t ceiling = oc_hlc_new_ceiling(&log->hlc, log->now.wall_ns);

    if (renew_clock(log, ceiling, log->durable) != 0) {
        return OC_E_UNAVAILABLE;
    }
    oc_hlc_raise(&log->hlc, ceiling);
    rc = oc_hlc_next(&log->hlc, log->now.wall_ns, ret);
    return OC_COUNT(rc == 0) ? 0 : OC_E_INTERNAL;
}

/* What the version of a record with an expiry says about its TTL. */
struct ttl_source {
    bool recorded; /* false before the directory's first default TTL */
    bool by_default;
};

/* Format 2 has no field for this, so from odd_from on it is the version's lowest bit. */
static struct ttl_source decode_ttl_source(struct oc_seglog *log, uint64_t version) {
    uint64_t from = oc_n_get(&log->odd_from);

    if (from == 0 || version < from) {
        return (struct ttl_source){.recorded = false};
    }
    return (struct ttl_source){.recorded = true, .by_default = version % 2 == 1};
}

int oc_vclock_next_expiring(struct oc_seglog *log, bool by_default, uint64_t *ret) {
    int rc = oc_vclock_next(log, ret);

    if (rc == 0 && by_default && oc_n_get(&log->odd_from) == 0) {
        atomic_store(&log->odd_from, *ret);
        (void)oc_vclock_mark_twice(log, (struct oc_log_pos){0, 0}); /* or with the next ceiling */
    }
    while (rc == 0) {
        struct ttl_source source = decode_ttl_source(log, *ret);

        if (!source.recorded || source.by_default == by_default) {
            break;
        }
        rc = oc_vclock_next(log, ret); /* it adds 1, except after a new ceiling */
    }
    return rc;
}

uint16_t oc_vclock_detail(struct oc_seglog *log, uint64_t version, uint32_t at_s, uint16_t stored) {
    if (at_s != 0 && decode_ttl_source(log, version).by_default) {
        return OC_EXPIRY_DEFAULT;
    }
    return stored;
}

int oc_vclock_persist(struct oc_seglog *log) {
    pthread_mutex_lock(&log->clock_mu);
    int rc = write_clock(log, log->clock_ceiling, log->clock_marked, NULL);
    pthread_mutex_unlock(&log->clock_mu);
    if (rc != 0) {
        oc_n_add(&log->n.write_failures, 1);
    }
    return rc;
}

int oc_vclock_keep_newest_put(struct oc_seglog *log, uint64_t through) {
    uint64_t newest = atomic_load(&log->newest_put);

    pthread_mutex_lock(&log->clock_mu);
    bool kept = newest > through || newest <= log->clock_put;
    pthread_mutex_unlock(&log->clock_mu);
    return kept ? 0 : oc_vclock_persist(log);
}

int oc_vclock_mark_twice(struct oc_seglog *log, struct oc_log_pos durable) {
    pthread_mutex_lock(&log->clock_mu);
    int rc = write_clock(log, log->clock_ceiling, durable, NULL);
    rc = rc == 0 ? write_clock(log, log->clock_ceiling, durable, NULL) : rc;
    pthread_mutex_unlock(&log->clock_mu);
    if (rc != 0) {
        oc_n_add(&log->n.write_failures, 1);
    }
    return rc;
}

int oc_vclock_set_detailed(struct oc_seglog *log) {
    pthread_mutex_lock(&log->clock_mu);
    log->clock_detailed = true;
    pthread_mutex_unlock(&log->clock_mu);
    return oc_vclock_mark_twice(log, (struct oc_log_pos){0, 0}); /* the mark stays */
}

void oc_vclock_tick(struct oc_seglog *log) {
    struct oc_now now = oc_clock_now(log->cfg.clock);

    (void)oc_vclock_time_s(log, &now);
    pthread_mutex_lock(&log->append_mu);
    /* The next start takes file ids from the ceiling on, so it must stay above these too. The
     * newest version of a store that was never written must stay 0. */
    if (atomic_load(&log->next_file) > log->found_files && !OC_PLANT(FILE_ID_AGAIN)) {
        oc_hlc_see(&log->hlc, atomic_load(&log->next_file));
    }
    bool wanted = oc_hlc_wants_ceiling(&log->hlc, now.wall_ns);
    uint64_t ceiling = wanted ? oc_hlc_new_ceiling(&log->hlc, now.wall_ns) : 0;
    struct oc_log_pos durable = log->durable;
    pthread_mutex_unlock(&log->append_mu);
    if (renew_clock(log, ceiling, durable) != 0 || !wanted) {
        return; /* a failure: tried again by the next tick, or when needed */
    }
    pthread_mutex_lock(&log->append_mu);
    oc_hlc_raise(&log->hlc, ceiling);
    pthread_mutex_unlock(&log->append_mu);
}
