/* Replace marks (I41). A write whose loss could bring back an older value is acknowledged only
 * after two pages of CLOCK have a mark that covers that value. So a start can trust whichever of
 * them is intact. */
#include "base/check.h"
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

bool oc_replaced_marks_keys(struct oc_seglog *log) {
    return !log->cfg.ack_after_sync && !log->cfg.keep_outdated && !log->cfg.marks_all &&
           !atomic_load(&log->replaced.all) && !atomic_load(&log->replaced.stopping);
}

void oc_replaced_expect(struct oc_seglog *log, struct oc_replacement r) {
    lock(&log->replaced);
    oc_marks_expect(&log->replaced.marks, &r);
    unlock(&log->replaced);
}

bool oc_replaced_begin_update(struct oc_seglog *log, uint64_t now_ns) {
    lock(&log->replaced);
    bool updates = oc_marks_begin_update(&log->replaced.marks, now_ns);

    unlock(&log->replaced);
    return updates;
}

void oc_replaced_end_update(struct oc_seglog *log, bool ok, uint64_t began_ns) {
    struct oc_replaced *r = &log->replaced;

    lock(r);
    if (r->marks.updating) {
        oc_n_add(&r->updates, 1);
    }
    oc_marks_end_update(&r->marks, ok, began_ns, oc_clock_now(log->cfg.clock).mono_ns);
    pthread_cond_broadcast(&r->progress);
    unlock(r);
}

void oc_vclock_unlock(struct oc_seglog *log) {
    pthread_mutex_unlock(&log->clock_mu);
    lock(&log->replaced);
    pthread_cond_broadcast(&log->replaced.progress);
    unlock(&log->replaced);
}

uint64_t oc_replaced_ticket(struct oc_seglog *log) {
    lock(&log->replaced);
    uint64_t ticket = log->replaced.marks.asked;

    unlock(&log->replaced);
    return ticket;
}

int oc_replaced_confirm(struct oc_seglog *log, uint64_t ticket) {
    struct oc_replaced *r = &log->replaced;

    if (atomic_load(&r->stopping)) {
        return oc_seglog_sync(log, NULL);
    }
    lock(r);
    /* In the queue of clock_mu, it would also wait for the writes after the one that serves it. */
    while (r->marks.served < ticket && pthread_mutex_trylock(&log->clock_mu) != 0) {
        pthread_cond_wait(&r->progress, &r->mu);
    }
    bool served = r->marks.served >= ticket;

    unlock(r);
    if (served) {
        return 0;
    }
    int rc = oc_vclock_write_one(log, log->clock_marked);

    OC_CHECK(rc != 0 || r->marks.served >= ticket); /* it changes only under both locks */
    oc_vclock_unlock(log);
    return rc == 0 ? 0 : OC_E_UNAVAILABLE;
}

/* After a failure, the next write of CLOCK has the change. */
static void give_up_marks(struct oc_seglog *log) {
    pthread_mutex_lock(&log->append_mu);
    struct oc_log_pos durable = log->durable;
    pthread_mutex_unlock(&log->append_mu);

    (void)oc_vclock_mark_twice(log, durable);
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
