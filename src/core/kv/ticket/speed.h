/* How fast each source is, and so who sends which part of a prefix.
 *
 * A prefix is read in order, in fetches that each take about 50 ms, with two of them under way at
 * each holder. So the lanes stay busy, shares follow speed, and whatever has arrived at a deadline
 * is nearly a prefix. */
#ifndef OC_CORE_KV_TICKET_SPEED_H
#define OC_CORE_KV_TICKET_SPEED_H

#include "core/kv/ticket/ticket.h"

#define OC_SPEED_TRIAL_BYTES (UINT64_C(2) << 20)

/* What a source has delivered lately, and for how long it had work for us meanwhile. That includes
 * waits for its disk and its budget. It starts zeroed. */
struct oc_speed {
    uint64_t bytes, ns;
    uint64_t at_ns;       /* of the last measurement */
    uint64_t total_bytes; /* ever */
    unsigned trials;      /* since it last got work; the driver counts them */
};

void oc_speed_add(struct oc_speed *s, uint64_t bytes, uint64_t ns, uint64_t rtt_ns,
                  uint64_t now_ns);
/* One fetch has ended, and replaces the estimate if it was much faster. If it was `given_up`,
 * `bytes` is all that the source delivered meanwhile, and replaces the estimate if that is less. */
void oc_speed_fetched(struct oc_speed *s, uint64_t bytes, uint64_t ns, bool given_up);

/* A source that has the next block of a query. */
struct oc_speed_holder {
    struct oc_speed speed;
    uint64_t rtt_ns;
    uint64_t pending_bytes, own_bytes; /* that it has yet to send: to us all; to this query */
    unsigned fetches, own_fetches;
};

/* Chooses the holder for the next of `left` blocks, and returns its index. Among equals it is the
 * first. *ret_blocks is how many to ask it for, or 0 if the query has enough under way there. */
size_t oc_speed_divide(const struct oc_speed_holder *holders, size_t count, uint64_t block_bytes,
                       size_t left, size_t *ret_blocks);
/* Whether a fetch of this size should follow the query's previous one on the same connections. On a
 * fast and short path the pause between them is small, and more connections only fill the CPU's
 * cache with their buffers. */
bool oc_speed_serial(const struct oc_speed_holder *h, uint64_t bytes);
/* Whether `h` is so much slower than `chosen` that it gets no work, and it is time to measure it
 * again, with a fetch that nobody waits for. The pause doubles from 0.25 to 2 s. */
bool oc_speed_wants_trial(const struct oc_speed_holder *h, const struct oc_speed_holder *chosen,
                          uint64_t now_ns);

struct oc_fetch_progress {
    uint64_t bytes, received_bytes, block_bytes, elapsed_ns;
};

/* Whether `rival` would bring these blocks much sooner. Each such move that a query has made
 * doubles its patience. */
bool oc_speed_overtakes(const struct oc_speed_holder *rival, const struct oc_fetch_progress *f,
                        unsigned moves);
/* Whether the source has become so slow that the fetch should be replaced by smaller ones. */
bool oc_speed_oversized(const struct oc_fetch_progress *f);

#endif
