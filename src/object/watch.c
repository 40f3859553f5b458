/* The counters that are told, and when. */
#include "object/watch.h"

#include <assert.h>
#include <stdio.h>

#include "base/check.h"

#define PAUSE_NS (60 * OC_NS_PER_S) /* between two notices of one fault */

#define STORE(field) offsetof(struct oc_watch_figures, store.field)
#define SWIM(field)  offsetof(struct oc_watch_figures, swim.field)

static const struct row {
    size_t at; /* of a uint64_t in the figures that only grows */
    const char *text;
    const char *advice; /* NULL: no fault */
} rows[] = {
    {STORE(write_failures), "writes to the disk failed",
     "see the kernel's log and the free space; puts fail meanwhile"},
    {STORE(sync_failures), "syncs of the disk failed",
     "the disk fails; what was written last may not outlive a loss of power"},
    {STORE(corrupt_records), "damaged records were found, and are not served",
     "the disk or the memory of this machine fails"},
    {STORE(quarantined_segments), "segments of the log were closed for a fault",
     "what can be read of them is served; look at the disk"},
    {STORE(refused), "writes found no space, and nothing that could be evicted for them",
     "make room on the volume, or raise -max-disk-usage"},
    {STORE(cut_bytes), "bytes at the end of the log did not outlive a loss of power",
     "-sync says how much that may be"},
    {offsetof(struct oc_watch_figures, connections_refused),
     "connections were closed at once: too many are open",
     "raise -max-connections, or the limit on open files"},
    {STORE(checkpoints), "checkpoints written", NULL},
    {STORE(syncs), "syncs of the log", NULL},
    {STORE(compactions), "segments compacted", NULL},
    {STORE(reclaimed_segments), "segments removed", NULL},
    {STORE(evicted), "values evicted", NULL},
    {STORE(expired), "values expired", NULL},
    {SWIM(probes_failed), "members did not answer a probe", NULL},
    {SWIM(suspicions), "members were suspected", NULL},
    {SWIM(refutations), "this node had to say that it lives", NULL},
    {SWIM(push_pulls_in), "exchanges with members, begun by them", NULL},
    {SWIM(push_pulls_out), "exchanges with members, begun by this node", NULL},
};
static_assert(OC_ARRAY_LEN(rows) == OC_WATCH_ROWS, "one state per row");

struct teller {
    void (*tell)(void *user, const struct ocache_notice *notice);
    void *user;
};

static void tell_site(void *arg, const struct oc_count_site *site, uint64_t hits) {
    const struct teller *t = arg;
    char text[384];

    (void)snprintf(text, sizeof text, "an unexpected state did no harm: not (%.200s) at %.80s:%d",
                   site->expr, site->file, site->line);
    t->tell(t->user, &(struct ocache_notice){
                         .level = OCACHE_NOTICE_WARNING,
                         .text = text,
                         .count = hits,
                         .advice = "it is a fault of this program: please report it",
                     });
}

void oc_watch_look(struct oc_watch *w, const struct oc_watch_figures *now_figures, uint64_t now_ns,
                   bool last, void (*tell)(void *user, const struct ocache_notice *notice),
                   void *user) {
    for (size_t i = 0; i < OC_WATCH_ROWS; i++) {
        const struct row *r = &rows[i];
        uint64_t count = *(const uint64_t *)(const void *)((const char *)now_figures + r->at);

        /* Less: whoever counted it, the listeners for one, is gone. */
        if (count <= w->rows[i].told || (now_ns < w->rows[i].next_ns && !last)) {
            continue;
        }
        tell(user, &(struct ocache_notice){
                       .level = r->advice == NULL ? OCACHE_NOTICE_DEBUG : OCACHE_NOTICE_WARNING,
                       .text = r->text,
                       .count = count - w->rows[i].told,
                       .advice = r->advice,
                   });
        w->rows[i].told = count;
        w->rows[i].next_ns = r->advice == NULL ? 0 : now_ns + PAUSE_NS;
    }
    if (now_ns >= w->checks_ns || last) {
        struct teller t = {tell, user};

        if (oc_count_news(tell_site, &t)) {
            w->checks_ns = now_ns + PAUSE_NS;
        }
    }
}
