/* The file CLOCK.
 *
 * It holds the ceiling of versions (core/seglog/hlc.h) and, behind each of its slots, the time that
 * expiry goes by (expiry_time.c).
 *
 * Behind that stands how far the log is durable. MARKs in the log say the same, but never of the
 * last records, and only where there is space for one more: a clean end writes it here, and so does
 * the tick, a few seconds after the last sync at the latest.
 *
 * Last come the newest stamp, the version of the newest put, and what tells the next start whether
 * writes may have been lost: among that the replace marks (replaced.c). A write that changes them
 * also puts a copy into a page after the two slots, so that one sync stores them twice. */
#include <string.h>

#include "base/check.h"
#include "base/hash.h"
#include "base/minmax.h"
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
/* If the other slot were written at once, a client's next key would wait for two syncs. */
#define EVEN_AFTER_NS (100 * OC_NS_PER_MS)

#define REPLACED_MAGIC UINT64_C(0x31504552434f) /* "OCREP1" */
#define EXPIRED_MAGIC  UINT64_C(0x31505845434f) /* "OCEXP1" */
#define KEYS_MAGIC     UINT64_C(0x3159454b434f) /* "OCKEY1" */
#define STEPS_MAGIC    UINT64_C(0x31505453434f) /* "OCSTP1" */
#define COPY_MAGIC     UINT64_C(0x31595043434f) /* "OCCPY1" */
#define EARLIER_MAGIC  UINT64_C(0x31534b4d434f) /* "OCMKS1": what 0.8 writes at KEYS_AT */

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

/* Four of these follow the others: odd_from, newest_put, whether there are replace marks, and the
 * version before the last step of the clock. An earlier release does not keep to them, but it also
 * leaves `sequence` behind, which voids the slot. */
struct version_slot {
    uint64_t magic;
    uint64_t sequence;
    uint64_t version;
    uint32_t zero;
    uint32_t crc;
};
static_assert(sizeof(struct version_slot) == 32, "disk layout");

/* The next two refine the last two of those. Without them, the marks cover every value, and all
 * values from before the step have expired. */
struct keys_slot {
    uint64_t magic;
    uint64_t sequence;
    struct oc_mark_set marks;
    uint32_t zero;
    uint32_t crc;
};
static_assert(sizeof(struct keys_slot) == 168, "disk layout");

struct copy_slot { /* of the marks, in a page of its own */
    uint64_t magic;
    uint64_t sequence;
    uint64_t version; /* as at REPLACED_AT */
    struct oc_mark_set marks;
    uint32_t zero;
    uint32_t crc;
};
static_assert(sizeof(struct copy_slot) == 176, "disk layout");

struct steps_slot { /* written only once there is a step */
    uint64_t magic;
    uint64_t sequence;
    uint64_t time_us; /* after the steps; the time slot follows one write later */
    struct oc_steps steps;
    uint32_t zero;
    uint32_t crc;
};
static_assert(sizeof(struct steps_slot) == 136, "disk layout");

#define ODD_AT      SLOT_BYTES
#define PUT_AT      (ODD_AT + sizeof(struct version_slot))
#define REPLACED_AT (PUT_AT + sizeof(struct version_slot))
#define EXPIRED_AT  (REPLACED_AT + sizeof(struct version_slot))
#define KEYS_AT     (EXPIRED_AT + sizeof(struct version_slot))
#define STEPS_AT    512u
#define WRITE_BYTES (STEPS_AT + sizeof(struct steps_slot))
#define COPY_AT     (UINT64_C(2) * OC_CLOCK_STRIDE)
#define FILE_BYTES  (OC_CLOCK_STRIDE + COPY_AT + sizeof(struct copy_slot))
static_assert(KEYS_AT + sizeof(struct keys_slot) <= STEPS_AT, "the marks lie in the first sector");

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

static void encode_marks(const struct copy_slot *c, uint8_t *slot) {
    struct keys_slot k = {.magic = KEYS_MAGIC, .sequence = c->sequence, .marks = c->marks};

    encode_version(REPLACED_MAGIC, c->sequence, c->version, slot + REPLACED_AT);
    k.crc = oc_crc32c(0, &k, offsetof(struct keys_slot, crc));
    memcpy(slot + KEYS_AT, &k, sizeof k);
}

static uint64_t last_step(const struct oc_steps *steps) {
    return steps->count == 0 ? 0 : steps->through[steps->count - 1];
}

static void encode_steps(struct oc_seglog *log, uint64_t sequence, uint64_t time_us,
                         uint8_t *slot) {
    struct steps_slot s = {
        .magic = STEPS_MAGIC, .sequence = sequence, .time_us = time_us, .steps = log->time.steps};

    encode_version(EXPIRED_MAGIC, sequence, last_step(&s.steps), slot + EXPIRED_AT);
    if (s.steps.count > 0) {
        s.crc = oc_crc32c(0, &s, offsetof(struct steps_slot, crc));
        memcpy(slot + STEPS_AT, &s, sizeof s);
    }
}

/* Adds the marks to the slot, and makes it durable. With `lacks_copy`, it also writes their copy,
 * and says there if that has failed. */
static int store_slot(struct oc_seglog *log, uint64_t sequence, uint8_t *slot, bool *lacks_copy,
                      struct oc_error *err) {
    struct copy_slot copy = {.magic = COPY_MAGIC, .sequence = sequence};
    struct iovec slot_iov = {slot, WRITE_BYTES}, copy_iov = {&copy, sizeof copy};
    uint64_t at = oc_clock_slot_offset(sequence);

    copy.version = oc_replaced_for_clock(log, &copy.marks);
    copy.crc = oc_crc32c(0, &copy, offsetof(struct copy_slot, crc));
    encode_marks(&copy, slot);
    int rc = log->disk->pwritev(log->clock_file, &slot_iov, 1, at, err);

    if (rc == 0 && lacks_copy != NULL && copy.version != 0) {
        *lacks_copy = log->disk->pwritev(log->clock_file, &copy_iov, 1, at + COPY_AT, NULL) != 0;
    }
    return rc == 0 ? log->disk->sync(log->clock_file, err) : rc;
}

static int write_slot(struct oc_seglog *log, uint64_t ceiling, struct oc_log_pos durable,
                      bool *lacks_copy, struct oc_error *err) {
    struct oc_now now = oc_clock_now(log->cfg.clock);
    struct oc_log_pos mark = oc_log_pos_max(durable, log->clock_marked);
    uint64_t time_us = oc_time_us(log, &now);
    uint8_t bytes[WRITE_BYTES] = {0};
    struct oc_clock_slot slot = {.sequence = log->clock_sequence + 1, .ceiling = ceiling};
    struct time_slot t = {.magic = TIME_MAGIC,
                          .sequence = slot.sequence,
                          .wall_us = time_us + oc_n_get(&log->time.unsaved_us),
                          .format = log->clock_detailed ? OC_FORMAT_DETAILED : OC_FORMAT_VERSION};
    struct mark_slot m = {.magic = MARK_MAGIC,
                          .sequence = slot.sequence,
                          .offset = mark.offset,
                          .segment = oc_id_short(mark.segment)};
    struct cut_slot c = {.magic = CUT_MAGIC, .version = oc_n_get(&log->cut_off)};
    uint64_t newest_put = atomic_load(&log->newest_put);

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
    encode_version(ODD_MAGIC, slot.sequence, oc_n_get(&log->odd_from), bytes + ODD_AT);
    encode_version(PUT_MAGIC, slot.sequence, newest_put, bytes + PUT_AT);
    encode_steps(log, slot.sequence, time_us, bytes);
    log->clock_at_ns = now.mono_ns;
    int rc = store_slot(log, slot.sequence, bytes, lacks_copy, err);

    if (rc == 0) {
        log->clock_sequence = slot.sequence;
        log->clock_ceiling = ceiling;
        log->clock_marked = mark;
        log->clock_put = newest_put;
        atomic_store(&log->time.durable_us, time_us);
        atomic_store(&log->time.unsaved_us, 0);
    }
    return rc;
}

/* clock_mu held. Makes `ceiling` durable, and that the log is so up to `durable`. */
static int write_clock(struct oc_seglog *log, uint64_t ceiling, struct oc_log_pos durable,
                       struct oc_error *err) {
    uint64_t began_ns = oc_clock_now(log->cfg.clock).mono_ns;
    bool updates = oc_replaced_begin_update(log, began_ns), lacks_copy = false;
    int rc = write_slot(log, ceiling, durable, updates ? &lacks_copy : NULL, err);

    log->clock_even_at_ns = 0;
    if (rc == 0 && lacks_copy) {
        /* A full volume may have no page for the copy, but it has the other slot. */
        rc = write_slot(log, ceiling, durable, NULL, err);
    } else if (rc == 0 && updates) {
        log->clock_even_at_ns = oc_clock_now(log->cfg.clock).mono_ns + EVEN_AFTER_NS;
    }
    oc_replaced_end_update(log, rc == 0, began_ns);
    return rc;
}

int oc_vclock_write_one(struct oc_seglog *log, struct oc_log_pos durable) {
    int rc = write_clock(log, log->clock_ceiling, durable, NULL);

    if (rc != 0) {
        oc_n_add(&log->n.write_failures, 1);
    }
    return rc;
}

int oc_vclock_write_both(struct oc_seglog *log, struct oc_log_pos durable) {
    int rc = oc_vclock_write_one(log, durable);

    return rc == 0 ? oc_vclock_write_one(log, durable) : rc;
}

int oc_vclock_renew(struct oc_seglog *log, uint64_t ceiling, struct oc_log_pos durable) {
    uint64_t now_ns = oc_clock_now(log->cfg.clock).mono_ns;
    int rc = 0;

    pthread_mutex_lock(&log->clock_mu);
    bool unmarked = oc_log_pos_compare(durable, log->clock_marked) > 0;
    bool uneven = log->clock_even_at_ns != 0 && now_ns >= log->clock_even_at_ns;
    if (atomic_exchange(&log->clock_due, false) || uneven || ceiling > log->clock_ceiling ||
        (unmarked && now_ns >= log->clock_at_ns + MARK_EVERY)) {
        rc = write_clock(log, ceiling > log->clock_ceiling ? ceiling : log->clock_ceiling, durable,
                         NULL);
    }
    oc_vclock_unlock(log);
    if (rc != 0) {
        oc_n_add(&log->n.write_failures, 1);
    }
    return rc;
}

/* Copies the newest intact one of the two slots at `offset` into *ret, or zeros. Such a slot begins
 * with its magic and its sequence, and ends with its checksum. */
static void read_newest(struct oc_span file, uint64_t magic, uint64_t offset, void *ret,
                        size_t size) {
    uint64_t newest = 0;

    memset(ret, 0, size);
    for (uint64_t i = 0; i < 2; i++) {
        uint64_t at = oc_clock_slot_offset(i) + offset, head[2];
        uint32_t crc;

        if (file.len < at + size) {
            continue;
        }
        memcpy(head, file.p + at, sizeof head);
        memcpy(&crc, file.p + at + size - sizeof crc, sizeof crc);
        if (head[0] == magic && head[1] > newest &&
            crc == oc_crc32c(0, file.p + at, size - sizeof crc)) {
            newest = head[1];
            memcpy(ret, file.p + at, size);
        }
    }
}

static struct time_slot read_time(struct oc_span file) {
    struct time_slot t;

    read_newest(file, TIME_MAGIC, TIME_AT, &t, sizeof t);
    return t;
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

static struct version_slot read_version_slot(struct oc_span file, uint64_t magic, uint64_t offset) {
    struct version_slot v;

    read_newest(file, magic, offset, &v, sizeof v);
    return v;
}

/* Whether a slot with this sequence is still in force beside one with the `newest`. The write after
 * it may be torn, but must not be that of an earlier release. */
static bool is_current(struct oc_span file, uint64_t sequence, uint64_t newest) {
    return sequence != 0 && sequence + 1 >= newest &&
           read_version_slot(file, EARLIER_MAGIC, KEYS_AT).sequence < sequence;
}

/* From beside the newest time slot; `otherwise` if it is missing or void. */
static uint64_t read_version(struct oc_span file, uint64_t magic, uint64_t offset,
                             uint64_t otherwise) {
    struct version_slot v = read_version_slot(file, magic, offset);

    return v.sequence != 0 && v.sequence == read_time(file).sequence ? v.version : otherwise;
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

static bool is_same_boot(const struct oc_seglog *log, const struct run_slot *r) {
    if (r->sequence == 0) {
        return log->same_boot;
    }
    return memcmp(r->boot_id, log->boot_id, sizeof r->boot_id) == 0;
}

/* The copy of the marks of the last write, if its slot has lost them; otherwise zeros. */
static struct copy_slot read_copy(struct oc_span file) {
    uint64_t newest = oc_max(read_time(file).sequence, read_run(file).sequence);
    struct copy_slot c;
    struct keys_slot k;

    read_newest(file, COPY_MAGIC, COPY_AT, &c, sizeof c);
    read_newest(file, KEYS_MAGIC, KEYS_AT, &k, sizeof k);
    /* It is two writes ahead if one slot is damaged, and the next write has stored only its copy.
     */
    if (c.sequence <= k.sequence || c.sequence < newest || c.sequence > newest + 2 ||
        c.marks.count > OC_MARKS_KEYS) {
        return (struct copy_slot){0};
    }
    return c;
}

/* As oc_replaced_for_clock. Where an earlier release wrote CLOCK, any unsynced write may have been
 * an overwrite. Format 1 shows a clean stop only by a ceiling that is not ahead of the time. */
static uint64_t read_replace_mark(struct oc_span file, uint64_t ceiling) {
    struct version_slot v = read_version_slot(file, REPLACED_MAGIC, REPLACED_AT);
    struct time_slot t = read_time(file);
    struct run_slot r = read_run(file);
    /* Since format 2, a whole write has a run slot. A torn one has changed nothing. */
    uint64_t last_write =
        t.format == OC_FORMAT_OLDEST ? oc_max(t.sequence, r.sequence) : r.sequence;

    if (v.sequence != 0 && v.sequence >= last_write) {
        return v.version;
    }
    if (t.format == OC_FORMAT_OLDEST) {
        return oc_hlc_wall_s(ceiling) <= t.wall_us / 1000000 + 1 ? 0 : 1;
    }
    return (r.flags & RUN_SAFE) != 0 ? 0 : 1;
}

static struct oc_mark_set read_slot_marks(struct oc_span file, uint64_t ceiling) {
    uint64_t newest = oc_max(read_time(file).sequence, read_run(file).sequence);
    struct keys_slot k;

    if (read_replace_mark(file, ceiling) == 0) {
        return (struct oc_mark_set){0};
    }
    read_newest(file, KEYS_MAGIC, KEYS_AT, &k, sizeof k);
    /* A release before 0.8 leaves both the keys and the replace mark as they were. */
    if (!is_current(file, k.sequence, newest) || k.marks.count > OC_MARKS_KEYS ||
        read_version_slot(file, REPLACED_MAGIC, REPLACED_AT).sequence < read_run(file).sequence ||
        read_time(file).format == OC_FORMAT_OLDEST) {
        return (struct oc_mark_set){.from = OC_MARKS_ALL};
    }
    return k.marks;
}

static struct oc_mark_set read_marks(struct oc_span file, uint64_t ceiling) {
    struct oc_mark_set marks = read_slot_marks(file, ceiling);
    struct copy_slot c = read_copy(file);

    /* An earlier release may have used the copy's sequence again, and then has marked all. */
    return c.sequence != 0 && marks.from != OC_MARKS_ALL ? c.marks : marks;
}

uint64_t oc_vclock_lost_marks(struct oc_seglog *log, uint64_t newest, struct oc_mark_set *ret) {
    uint8_t bytes[FILE_BYTES];
    struct oc_span file = read_file(log->disk, bytes);
    struct run_slot r = read_run(file);
    struct oc_clock_slot slot = {0};

    (void)oc_clock_decode(file, &slot); /* without it, only the log has versions */
    bool is_new = newest == 0 && file.len == 0;
    uint64_t reached = oc_max(read_replace_mark(file, slot.ceiling), read_copy(file).version);

    /* A volume can also lose its unsynced writes without a reboot, when it is detached. */
    if (is_new || (is_same_boot(log, &r) && reached <= oc_max(newest, 1))) {
        *ret = (struct oc_mark_set){0};
    } else {
        *ret = read_marks(file, slot.ceiling);
    }
    return oc_max(slot.ceiling, newest);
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
    bool same_boot = is_same_boot(log, &r);

    oc_n_raise(&log->newest_stamp, r.newest_stamp);
    log->clock_damage = digest_damage(log, r.flags >> RUN_DAMAGE_SHIFT);
    /* After a safe run, a cut takes only writes that were never acknowledged. */
    log->lost_writes = (r.flags & RUN_LOST) != 0 || oc_n_get(&log->outdated) > read_cut_off(file) ||
                       !oc_mark_set_is_empty(&log->replaced.lost) ||
                       log->clock_damage != r.flags >> RUN_DAMAGE_SHIFT ||
                       (!safe && (oc_n_get(&log->n.cut_bytes) > 0 || !(same_boot || is_new)));
    atomic_store(&log->loss_pending, log->lost_writes);
    log->clock_safe =
        log->cfg.ack_after_sync && (safe || oc_log_pos_compare(log->durable, log->end) >= 0);
}

/* Whether the write `newest` was the first with a step, and was torn before its steps. Its time is
 * still the one before that step, so the steps of the write before it apply: those of `s`, or none.
 */
static bool is_torn_step(struct oc_span file, uint64_t newest, const struct steps_slot *s) {
    uint64_t at = oc_min(oc_clock_slot_offset(newest - 1), file.len);
    struct oc_span slot = oc_span(file.p + at, oc_min(file.len - at, OC_CLOCK_STRIDE));
    struct version_slot before = read_version_slot(slot, EXPIRED_MAGIC, EXPIRED_AT);

    if (before.sequence + 1 != newest || !is_current(file, before.sequence, newest)) {
        return false;
    }
    if (s->sequence == 0) {
        return before.version == 0;
    }
    return s->sequence == before.sequence && s->steps.count <= OC_STEPS_MAX;
}

/* When the last process ended at the latest, given the time that the write `sequence` has saved.
 * The ceiling says nothing about a clean stop, because versions can be ahead of the time. */
static uint64_t latest_end_s(struct oc_span file, uint64_t sequence, uint64_t time_us,
                             uint64_t ceiling) {
    return oc_clock_is_clean_stop(file, sequence) ? time_us / 1000000 : oc_hlc_wall_s(ceiling);
}

static void resume_time(struct oc_seglog *log, struct oc_span file, uint64_t ceiling) {
    struct time_slot t = read_time(file);
    uint64_t through = read_version_slot(file, EXPIRED_MAGIC, EXPIRED_AT).version;
    struct steps_slot s;

    read_newest(file, STEPS_MAGIC, STEPS_AT, &s, sizeof s);
    if (is_current(file, s.sequence, t.sequence) && s.steps.count <= OC_STEPS_MAX &&
        (s.sequence >= t.sequence || last_step(&s.steps) == through)) {
        /* The time and the steps must be of the same write, or a step would count twice. */
        oc_time_resume(log, s.time_us, latest_end_s(file, s.sequence, s.time_us, ceiling),
                       &s.steps);
        return;
    }
    struct oc_steps steps = {0};

    if (is_torn_step(file, t.sequence, &s)) {
        steps = s.steps;
    } else if (through != 0) {
        oc_steps_add(&steps, through, OC_STEP_EVERY);
    }
    oc_time_resume(log, t.wall_us, latest_end_s(file, t.sequence, t.wall_us, ceiling), &steps);
}

/* The last process's marks stay while anything is unsynced. */
static void resume_marks(struct oc_seglog *log, struct oc_mark_set marks, uint64_t newest_version) {
    if (oc_log_pos_compare(log->durable, log->end) >= 0) {
        atomic_store(&log->durable_version, newest_version);
    } else if (!oc_mark_set_is_empty(&marks)) {
        oc_marks_resume(&log->replaced.marks, &marks, newest_version);
    }
}

static int read_clock(struct oc_seglog *log, uint64_t newest_version, struct oc_error *err) {
    uint8_t bytes[FILE_BYTES];
    int64_t n = log->disk->pread(log->clock_file, bytes, sizeof bytes, 0, false, err);
    struct oc_clock_slot slot = {0};

    if (n < 0) {
        return (int)n;
    }
    struct oc_span file = oc_span(bytes, (size_t)n);

    if (read_cut_off(file) > oc_n_get(&log->cut_off) ||
        read_odd_from(file) > oc_n_get(&log->odd_from)) {
        return oc_error_set(err, OC_E_UNAVAILABLE, "a read of CLOCK failed (see the kernel log)");
    }
    if (n > 0 && oc_clock_decode(file, &slot) != 0) {
        /* Both slots are gone: only the log says which versions were given. */
        (void)OC_COUNT(n == 0);
    }
    resume_run(log, file);
    resume_time(log, file, slot.ceiling);
    resume_marks(log, read_marks(file, slot.ceiling), newest_version);
    /* An earlier release may have removed the newest put. Only the ceiling is sure to cover it. */
    oc_n_raise(&log->newest_put, read_version(file, PUT_MAGIC, PUT_AT, slot.ceiling));
    log->clock_sequence = oc_max(slot.sequence, read_time(file).sequence);
    if (log->clock_sequence == 0) {
        struct copy_slot c; /* it must not look newer than the writes to come */

        read_newest(file, COPY_MAGIC, COPY_AT, &c, sizeof c);
        log->clock_sequence = c.sequence;
    }
    oc_hlc_resume(&log->hlc, slot.ceiling);
    return 0;
}

/* clock_mu held. */
static int write_first_ceiling(struct oc_seglog *log, uint64_t wall_ns, struct oc_error *err) {
    uint64_t ceiling = oc_hlc_new_ceiling(&log->hlc, wall_ns);
    bool both = oc_n_get(&log->cut_off) != 0 || log->clock_detailed || log->cfg.keep_outdated ||
                oc_n_get(&log->odd_from) == 0;

    if (oc_n_get(&log->odd_from) == 0) {
        atomic_store(&log->odd_from, log->hlc.last + 1);
    }
    int rc = write_clock(log, ceiling, log->durable, err);

    if (rc == 0 && both) {
        rc = write_clock(log, ceiling, log->durable, err);
    }
    if (rc == 0) {
        oc_hlc_raise(&log->hlc, ceiling);
    }
    return rc;
}

int oc_vclock_open(struct oc_seglog *log, uint64_t newest_version, struct oc_error *err) {
    struct oc_now now = oc_clock_now(log->cfg.clock);
    const struct oc_disk *disk = log->disk;
    int rc = disk->open(disk->ctx, "CLOCK", OC_OPEN_CREATE, &log->clock_file, err);

    if (rc != 0) {
        return rc;
    }
    /* A volume that is full later must not keep a start from renewing it. What cannot be reserved
     * now is written below all the same, or is the error there. */
    (void)disk->reserve(log->clock_file, FILE_BYTES, NULL);
    pthread_mutex_lock(&log->clock_mu);
    rc = read_clock(log, newest_version, err);
    if (rc == 0) {
        oc_hlc_see(&log->hlc, newest_version);
        oc_hlc_see(&log->hlc, oc_n_get(&log->cut_off));
        log->last_written = newest_version;
        /* Distinct for every start, whatever the seed: salts and file ids are never repeated. */
        oc_rng_init(&log->rng, log->cfg.seed ^ (log->hlc.last * UINT64_C(0x9e3779b97f4a7c15)));
        atomic_store(&log->next_file, oc_max(log->hlc.last, oc_hlc_at(now.wall_ns)));
        log->found_files = atomic_load(&log->next_file);
        rc = write_first_ceiling(log, now.wall_ns, err);
    }
    oc_vclock_unlock(log);
    /* CLOCK may be new, or the last process may have died just after it renamed a checkpoint.
     * Reclaim relies on that one, so a power loss must not bring back the one before. */
    if (rc == 0 && !OC_PLANT(LOST_RENAME)) {
        rc = disk->sync_dir(disk->ctx, "", err);
    }
    return rc;
}

int oc_vclock_set_safe(struct oc_seglog *log) {
    int rc = 0;

    pthread_mutex_lock(&log->clock_mu);
    if (!log->clock_safe) {
        log->clock_safe = true;
        rc = oc_vclock_write_one(log, log->clock_marked);
    }
    oc_vclock_unlock(log);
    return rc;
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
        /* Failing leaves the higher ceiling, which the next start takes for a crash. */
        (void)write_clock(log, log->hlc.last, log->durable, NULL);
        oc_vclock_unlock(log);
    }
    log->disk->close(OC_TAKE(log->clock_file));
}

int oc_vclock_persist(struct oc_seglog *log) {
    pthread_mutex_lock(&log->clock_mu);
    int rc = oc_vclock_write_one(log, log->clock_marked);
    oc_vclock_unlock(log);
    return rc;
}

int oc_vclock_keep_newest_put(struct oc_seglog *log, uint64_t through) {
    uint64_t newest = atomic_load(&log->newest_put);

    pthread_mutex_lock(&log->clock_mu);
    bool kept = newest > through || newest <= log->clock_put;
    oc_vclock_unlock(log);
    return kept ? 0 : oc_vclock_persist(log);
}

int oc_vclock_mark_twice(struct oc_seglog *log, struct oc_log_pos durable) {
    pthread_mutex_lock(&log->clock_mu);
    int rc = oc_vclock_write_both(log, durable);
    oc_vclock_unlock(log);
    return rc;
}

int oc_vclock_set_detailed(struct oc_seglog *log) {
    pthread_mutex_lock(&log->clock_mu);
    log->clock_detailed = true;
    oc_vclock_unlock(log);
    return oc_vclock_mark_twice(log, (struct oc_log_pos){0, 0}); /* the mark stays */
}
