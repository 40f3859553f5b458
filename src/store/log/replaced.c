/* Replace marks (I41). A write whose loss could bring back an older value is acknowledged only
 * after both slots of CLOCK have a mark that covers that value. So a start can trust whichever of
 * them is intact. */
#include "base/minmax.h"
#include "store/log/seglog.h"

static void lock(struct oc_replaced *r) {
    pthread_mutex_lock(&r->mu);
}

static void unlock(struct oc_replaced *r) {
    bool all = oc_marks_cover_all(&r->marks), awaited = oc_marks_are_awaited(&r->marks);

    if (all != atomic_load(&r->all)) {
        atomic_store(&r->all, all);
    }
    if (awaited != atomic_load(&r->awaited)) {
        atomic_store(&r->awaited, awaited);
    }
    pthread_mutex_unlock(&r->mu);
}

/* Before marks are given up. In this order, and the reverse in oc_replaced_covers_all: one of the
 * two sees the other. */
static void lock_out_writers(struct oc_replaced *r) {
    lock(r);
    atomic_store(&r->all, false);
    oc_marks_keep_all(&r->marks, atomic_exchange(&r->newest, 0));
}

bool oc_replaced_covers_all(struct oc_seglog *log) {
    struct oc_replaced *r = &log->replaced;

    if (log->cfg.ack_after_sync || log->cfg.keep_outdated) {
        return true;
    }
    if (!atomic_load(&r->all)) {
        return false;
    }
    oc_n_raise(&r->newest, oc_n_get(&log->last_written));
    atomic_thread_fence(memory_order_seq_cst);
    return atomic_load(&r->all);
}

bool oc_replaced_note(struct oc_seglog *log, struct oc_replacement w) {
    struct oc_replaced *r = &log->replaced;

    if (log->cfg.marks_all) {
        w = (struct oc_replacement){.version = w.version, .from = OC_MARKS_ALL, .coarse = true};
    }
    lock(r);
    bool stored = oc_marks_note(&r->marks, &w);

    unlock(r);
    return stored;
}

/* clock_mu held. */
static int update(struct oc_seglog *log, struct oc_log_pos durable) {
    struct oc_replaced *r = &log->replaced;
    uint64_t began_ns = oc_clock_now(log->cfg.clock).mono_ns;

    lock(r);
    oc_marks_begin_update(&r->marks);
    unlock(r);
    int rc = oc_vclock_write_one(log, durable);

    lock(r);
    bool restarts = oc_marks_restart_update(&r->marks);

    unlock(r);
    if (rc == 0) {
        rc = restarts ? oc_vclock_write_both(log, durable) : oc_vclock_write_one(log, durable);
    }
    lock(r);
    oc_marks_end_update(&r->marks, rc == 0, began_ns, oc_clock_now(log->cfg.clock).mono_ns);
    unlock(r);
    oc_n_add(&r->updates, 1);
    return rc;
}

int oc_replaced_confirm(struct oc_seglog *log) {
    struct oc_replaced *r = &log->replaced;
    int rc = 0;

    if (atomic_load(&r->stopping)) {
        return oc_seglog_sync(log, NULL);
    }
    lock(r);
    uint64_t asked = r->marks.asked;

    unlock(r);
    pthread_mutex_lock(&log->clock_mu);
    if (r->marks.served < asked) { /* it changes only under both locks */
        rc = update(log, log->clock_marked);
    }
    pthread_mutex_unlock(&log->clock_mu);
    return rc == 0 ? 0 : OC_E_UNAVAILABLE;
}

void oc_replaced_note_sync(struct oc_seglog *log, uint64_t began_ns) {
    uint64_t took_ns = oc_clock_now(log->cfg.clock).mono_ns - began_ns;

    lock(&log->replaced);
    oc_marks_note_sync(&log->replaced.marks, took_ns);
    unlock(&log->replaced);
}

/* After a failure, the next write of CLOCK has the change. */
static void give_up_marks(struct oc_seglog *log) {
    pthread_mutex_lock(&log->append_mu);
    struct oc_log_pos durable = log->durable;
    pthread_mutex_unlock(&log->append_mu);

    pthread_mutex_lock(&log->clock_mu);
    (void)update(log, durable);
    pthread_mutex_unlock(&log->clock_mu);
}

void oc_replaced_tick(struct oc_seglog *log) {
    struct oc_replaced *r = &log->replaced;
    struct oc_now now = oc_clock_now(log->cfg.clock);
    uint32_t time_s = oc_time_s(log, &now);

    lock_out_writers(r);
    bool changed = oc_marks_tick(&r->marks, oc_n_get(&log->durable_version), now.mono_ns, time_s);

    unlock(r);
    if (changed) {
        give_up_marks(log);
    }
}

void oc_replaced_clear(struct oc_seglog *log) {
    struct oc_replaced *r = &log->replaced;

    lock_out_writers(r);
    bool changed = oc_marks_clear(&r->marks, oc_n_get(&log->durable_version));

    unlock(r);
    if (changed) {
        give_up_marks(log);
    }
}

uint64_t oc_replaced_for_clock(struct oc_seglog *log, struct oc_mark_set *ret) {
    struct oc_replaced *r = &log->replaced;

    if (!oc_mark_set_is_empty(&r->lost)) {
        *ret = r->lost;
        return UINT64_MAX;
    }
    lock(r);
    uint64_t newest = oc_max(r->marks.newest, atomic_load(&r->newest));

    *ret = r->marks.writing;
    unlock(r);
    if (log->clock_safe) {
        *ret = (struct oc_mark_set){0};
    } else if (log->cfg.keep_outdated && !log->cfg.ack_after_sync) {
        /* This process notes no writes, and a later one may not accept stale values. */
        *ret = (struct oc_mark_set){.from = OC_MARKS_ALL};
    }
    return oc_mark_set_is_empty(ret) ? 0 : oc_max(newest, 1);
}
