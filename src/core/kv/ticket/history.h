/* What each source has delivered in the last minutes, and whether one is much slower than the rest.
 * It is only reported. The estimate in speed.h, which divides the work, cannot serve for that: it
 * forgets within a second, and includes waits for the source's SSD and budget.
 *
 * The time of a source runs while it has a granted read. A sample is about a second of the clock in
 * which it was read, and is slow if the median source would have sent OC_HISTORY_FACTOR times the
 * bytes in that time, both then and now. Two allowances keep a healthy source's samples from being
 * slow: each read gets time for its latency, and other sources' bytes get time on the requester's
 * link. A source is slow if OC_HISTORY_SLOW_SAMPLES and three quarters of its samples are, so one
 * pause is not enough, and five good samples always clear it. */
#ifndef OC_CORE_KV_TICKET_HISTORY_H
#define OC_CORE_KV_TICKET_HISTORY_H

#include "core/kv/ticket/ticket.h"

#define OC_HISTORY_MINUTES      10u
#define OC_HISTORY_SAMPLES      16u
#define OC_HISTORY_SLOW_SAMPLES 5u
#define OC_HISTORY_FACTOR       5u

struct oc_history_sample {
    uint64_t bytes, ns;
    uint64_t latency_ns;  /* the allowance for its reads */
    uint64_t other_bytes; /* that other sources delivered in its time */
    uint64_t ended_ns;
    uint64_t median_rate; /* in its first comparison; 0 before that */
};

struct oc_history_counts {
    uint64_t bytes, fetches, failures;
};

/* It starts zeroed. */
struct oc_history {
    unsigned reads;       /* that are under way */
    uint64_t counted_ns;  /* `open` includes the time up to here */
    uint64_t link_bytes;  /* what all sources had delivered by then */
    uint64_t base_rtt_ns; /* the shortest, since a slow link's queue adds to the others */
    struct oc_history_sample open;
    struct oc_history_sample samples[OC_HISTORY_SAMPLES]; /* the newest first; unused: no bytes */
    uint64_t minute;                                      /* of the clock, for `minutes[0]` */
    struct oc_history_counts minutes[OC_HISTORY_MINUTES];
};

/* The source has delivered `bytes` since the last call, and all sources together `link_bytes` ever,
 * including these. Call it also just before each of the next two functions. */
void oc_history_add(struct oc_history *h, uint64_t bytes, uint64_t link_bytes, uint64_t now_ns);
/* `rtt_ns` is 0 if it is unknown. */
void oc_history_begin_read(struct oc_history *h, uint64_t rtt_ns);
void oc_history_end_read(struct oc_history *h);
/* A fetch has ended, with or without a read. */
void oc_history_count_fetch(struct oc_history *h, bool failed, uint64_t now_ns);
/* Call it about once a second. It ends a sample, and forgets what is older than the window. */
void oc_history_tick(struct oc_history *h, uint64_t now_ns);
struct oc_history_counts oc_history_recent(const struct oc_history *h);

/* Rates are in bytes per second, and 0 if they are unknown. */
struct oc_history_verdict {
    uint64_t rate;        /* of its median sample */
    uint64_t median_rate; /* among the sources on the same kind of path, if there are several */
    bool slow;
};

struct oc_history_source {
    struct oc_history *history;
    unsigned path; /* only sources with the same number are compared */
    struct oc_history_verdict *verdict;
};

/* Sets the verdict of each source. It reorders the array. */
void oc_history_compare(struct oc_history_source *sources, size_t count);

#endif
