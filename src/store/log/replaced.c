/* The replace mark (I41). A write that overwrites or deletes a value is acknowledged only after
 * CLOCK says that such writes may be unsynced. A start that finds the mark after a power loss
 * cannot tell which values were replaced, so it drops all of them. Puts of new keys need no mark:
 * losing one uncovers nothing.
 *
 * Setting the mark costs two syncs of CLOCK, so it stays while such writes keep coming. */
#include "store/log/seglog.h"

#define QUIET_NS OC_NS_PER_S /* without such a write, before the mark is cleared */

int oc_replaced_mark(struct oc_seglog *log, uint64_t version) {
    struct oc_replaced *r = &log->replaced;
    int rc = 0;

    if (log->cfg.ack_after_sync || version <= oc_n_get(&log->durable_version)) {
        return 0;
    }
    /* In this order, and the reverse in oc_replaced_tick: one of the two sees the other. */
    oc_n_raise(&r->newest, version);
    atomic_thread_fence(memory_order_seq_cst);
    if (atomic_load(&r->marked)) {
        return 0;
    }
    pthread_mutex_lock(&log->clock_mu);
    if (!atomic_load(&r->marked)) {
        r->in_clock = true;
        r->clock_marks++;
        /* Both slots, so that a start can trust whichever of them is intact. */
        rc = oc_vclock_write(log, (struct oc_log_pos){0, 0});
        if (rc == 0) {
            rc = oc_vclock_write(log, (struct oc_log_pos){0, 0});
        }
        if (rc == 0) {
            atomic_store(&r->marks, r->clock_marks);
            atomic_store(&r->marked, true);
        }
    }
    pthread_mutex_unlock(&log->clock_mu);
    return rc == 0 ? 0 : OC_E_UNAVAILABLE;
}

void oc_replaced_tick(struct oc_seglog *log) {
    struct oc_replaced *r = &log->replaced;
    uint64_t now_ns = oc_clock_now(log->cfg.clock).mono_ns;
    uint64_t newest = atomic_load(&r->newest);

    if (newest != r->seen) {
        r->seen = newest;
        r->seen_ns = now_ns;
    }
    if (log->cfg.keep_outdated || newest == r->cleared || now_ns - r->seen_ns < QUIET_NS ||
        newest > atomic_load(&log->durable_version)) {
        return;
    }
    pthread_mutex_lock(&log->append_mu);
    struct oc_log_pos durable = log->durable;
    pthread_mutex_unlock(&log->append_mu);

    pthread_mutex_lock(&log->clock_mu);
    bool was_marked = atomic_exchange(&r->marked, false);

    if (atomic_load(&r->newest) != newest) {
        atomic_store(&r->marked, was_marked);
    } else {
        r->in_clock = false;
        r->cleared = newest;
        (void)oc_vclock_write(log, durable); /* or with the next ceiling */
    }
    pthread_mutex_unlock(&log->clock_mu);
}
