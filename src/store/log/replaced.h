/* The replace marks of a log (I41): core/seglog/marks.h with its lock and its writes of CLOCK. */
#ifndef OC_STORE_REPLACED_H
#define OC_STORE_REPLACED_H

#include <pthread.h>
#include <stdatomic.h>

#include "core/seglog/marks.h"

struct oc_seglog;

struct oc_replaced {
    pthread_mutex_t mu;      /* a leaf */
    pthread_cond_t progress; /* an update has ended, or clock_mu is free */
    struct oc_marks marks;
    /* While oc_marks_cover_all holds, writers take no lock and only raise `newest`. */
    _Atomic bool all;
    _Atomic uint64_t newest;
    _Atomic bool awaited; /* oc_marks_are_awaited */
    _Atomic uint64_t updates;
    /* The start has found these marks after lost writes. Until the values that they cover are
     * dropped durably, every start must find the same. Under clock_mu. */
    struct oc_mark_set lost;
    _Atomic bool stopping;       /* every write is synced before it is acknowledged */
    _Atomic bool stop_has_tried; /* oc_objects_sync_for_stop has ended, perhaps with a failure */
    bool stop_is_synced;         /* the tick's */
};

/* True: no write that was appended so far needs oc_replaced_note. Call it only for a write that
 * would, because it keeps the marks from being given up. */
bool oc_replaced_covers_all(struct oc_seglog *log);
/* Call it in the critical section that publishes the write, so that no later write of the key can
 * pass it. False: the write is acknowledged only after oc_replaced_confirm. */
bool oc_replaced_note(struct oc_seglog *log, struct oc_replacement r);
/* False: no write needs a mark of its own at present. No lock. */
bool oc_replaced_marks_keys(struct oc_seglog *log);
void oc_replaced_expect(struct oc_seglog *log, struct oc_replacement r); /* see oc_marks_expect */
/* It stands for the writes that were noted so far. Tickets never decrease. */
uint64_t oc_replaced_ticket(struct oc_seglog *log);
/* Makes the writes of the ticket safe to acknowledge, or returns OC_E_UNAVAILABLE. BLOCKS. */
int oc_replaced_confirm(struct oc_seglog *log, uint64_t ticket);
/* clock_mu held. As oc_marks_begin_update and oc_marks_end_update. */
bool oc_replaced_begin_update(struct oc_seglog *log, uint64_t now_ns);
void oc_replaced_end_update(struct oc_seglog *log, bool ok, uint64_t began_ns);
/* By one thread at a time. BLOCKS. */
void oc_replaced_tick(struct oc_seglog *log);
/* Gives up the marks now if all their writes are durable. BLOCKS. */
void oc_replaced_clear(struct oc_seglog *log);
/* clock_mu held. The marks for a write of CLOCK. Returns 0 without any, and otherwise a version
 * that the log has reached unless it has lost writes. */
uint64_t oc_replaced_for_clock(struct oc_seglog *log, struct oc_mark_set *ret);

#endif
