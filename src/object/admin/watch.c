/* The counters that are told, and when. */
#include "object/admin/watch.h"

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
    {STORE(write_failures), "disk writes failed",
     "puts are failing; check the kernel log and the free space"},
    {STORE(sync_failures), "fsync failed",
     "check the disk; recent writes may not survive a power loss"},
    {STORE(corrupt_records), "corrupt records were found and treated as misses",
     "check this machine's disk and memory"},
    {STORE(quarantined_segments), "log segments were quarantined after an error",
     "their readable records are still served; check the disk"},
    {STORE(leaked_files), "the files of deleted values could not be removed",
     "check the disk; they take up space until the next start"},
    {STORE(refused), "writes found no space and nothing to evict",
     "free space on the volume, or raise -max-disk-usage"},
    {STORE(inode_shortages), "the volume is short of inodes, so new files replace old ones or fail",
     "each value over 256 KiB takes one; remove other files, or use a file system with more"},
    {STORE(cut_bytes), "bytes at the end of the log were lost in a power failure",
     "-sync controls how much can be lost"},
    {STORE(outdated), "values were dropped, because lost writes may have replaced them",
     "the cause is a power loss or a damaged log; with -sync always, a power loss drops nothing"},
    {STORE(maybe_expired), "values were dropped, because they may have expired before a crash",
     "the clock was behind at this start; synchronize it before the node starts"},
    {STORE(clock_corrections),
     "the clock was set back, so the expiry of older values was moved back with it",
     "keep this machine's clock synchronized"},
    {offsetof(struct oc_watch_figures, connections_refused),
     "connections were refused: too many are open",
     "raise -max-connections, or the limit on open files"},
    {offsetof(struct oc_watch_figures, calls_rejected),
     "authentication failed in calls to other nodes", "use the same token file on all nodes"},
    {STORE(checkpoints), "checkpoints written", NULL},
    {STORE(syncs), "log fsyncs", NULL},
    {STORE(compactions), "segments compacted", NULL},
    {STORE(reclaimed_segments), "segments removed", NULL},
    {STORE(evicted), "values evicted", NULL},
    {STORE(expired), "values expired", NULL},
    {SWIM(probes_failed), "members did not answer a probe", NULL},
    {SWIM(suspicions), "members were suspected", NULL},
    {SWIM(refutations), "suspicions of this node refuted", NULL},
    {SWIM(push_pulls_in), "incoming gossip state exchanges", NULL},
    {SWIM(push_pulls_out), "outgoing gossip state exchanges", NULL},
};
static_assert(OC_ARRAY_LEN(rows) == OC_WATCH_ROWS, "one state per row");

struct teller {
    void (*tell)(void *user, const struct ocache_notice *notice);
    void *user;
};

static void tell_site(void *arg, const struct oc_count_site *site, uint64_t hits) {
    const struct teller *t = arg;
    char text[384];

    (void)snprintf(text, sizeof text, "non-fatal internal check failed: (%.200s) at %.80s:%d",
                   site->expr, site->file, site->line);
    t->tell(t->user, &(struct ocache_notice){
                         .level = OCACHE_NOTICE_WARNING,
                         .text = text,
                         .count = hits,
                         .advice = "this is a bug: please report it",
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
