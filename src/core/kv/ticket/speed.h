/* How fast each peer is, and so who sends which part of a prefix, and what engines can expect.
 *
 * A prefix is read in order, in fetches that each take about 50 ms. So shares follow speed, and
 * whatever has arrived at a deadline is nearly a prefix.
 *
 * A tenant has a limit on the bytes in flight from each holder, which follows its measured rate and
 * latency. The oldest query uses as much of it as it can, and later ones get the rest once it has
 * asked for all its blocks. Every query may have one small fetch in any case, so none starves.
 *
 * Invariants, which speed.c asserts:
 * 1. A rate is positive and finite, also for a source that has sent nothing.
 * 2. A query without a fetch at the chosen holder gets at least one block, whatever is in flight.
 * 3. A fetch has no more blocks than the query has left, and than one ticket names.
 * 4. A fetch has one block, or exceeds OC_SPEED_FETCH_BYTES by at most half a block.
 * 5. A block has one stripe, or stripes of at least oc_speed_part_bytes, at most one for each
 * thread. */
#ifndef OC_CORE_KV_TICKET_SPEED_H
#define OC_CORE_KV_TICKET_SPEED_H

#include "core/kv/ticket/ticket.h"

#define OC_SPEED_TRIAL_BYTES (UINT64_C(2) << 20)
#define OC_SPEED_FETCH_BYTES (UINT64_C(64) << 20)  /* the largest fetch, rounded to whole blocks */
#define OC_SPEED_PART_BYTES  (UINT64_C(512) << 10) /* is always worth a flow of its own */

/* The least that is worth a flow in a read of this size. A short read waits for its slowest flow,
 * so it may use eight with as little as 128 KiB each. */
uint64_t oc_speed_part_bytes(uint64_t read_bytes);

/* What a source has delivered lately, and for how long it had work for us meanwhile. That includes
 * waits for its disk and its budget. It starts zeroed. */
struct oc_speed {
    uint64_t bytes, ns;
    uint64_t latency_ns;  /* the part of `ns` in which no link could have sent anything */
    uint64_t at_ns;       /* of the last measurement */
    uint64_t total_bytes; /* ever */
    uint64_t grant_ns;    /* how long its recent grants took */
    unsigned trials;      /* since it last got work; the driver counts them */
};

void oc_speed_add(struct oc_speed *s, uint64_t bytes, uint64_t ns, uint64_t rtt_ns,
                  uint64_t now_ns);
/* One fetch has ended, and replaces the estimate if it was much faster. If it was `given_up`,
 * `bytes` is all that the source delivered meanwhile, and replaces the estimate if that is less. */
void oc_speed_fetched(struct oc_speed *s, uint64_t bytes, uint64_t ns, bool given_up);
/* A request was granted after this time, which includes waits for the source's SSD. */
void oc_speed_granted(struct oc_speed *s, uint64_t ns);

/* So much of its time has gone into opening a connection, or into the round trips of a first read.
 */
void oc_speed_note_latency(struct oc_speed *s, uint64_t ns);
/* The latter, for a read whose grant took `grant_ns`. */
uint64_t oc_speed_read_latency_ns(uint64_t grant_ns, uint64_t rtt_ns);
/* What a long read can expect, for an engine's choice between that and a prefill. It is 0 if the
 * recent reads were too short to tell. */
uint64_t oc_speed_bytes_per_s(const struct oc_speed *s);

/* A source that has the next block of a query. */
struct oc_speed_holder {
    struct oc_speed speed;
    uint64_t rtt_ns;
    uint64_t pending_bytes, own_bytes; /* that it has yet to send: to us all; to this query */
    uint64_t ahead_bytes;              /* in flight for the queries that this one yields to */
    bool ahead_waits;                  /* one of them waits for room, and gets it first */
    bool ahead_on_disk;                /* one of them is passed, because its grants are late */
    unsigned fetches, own_fetches;
    unsigned foreign_fetches; /* of other tenants */
    unsigned threads;         /* of ours; a fetch uses at most one flow on each */
};

/* A query's place in the order. It is zeroed for a fetch that serves no query. */
struct oc_speed_query {
    uint64_t began_ns;
    uint64_t number; /* from 1; it breaks ties */
    uint64_t left_bytes;
    uint64_t grant_ns; /* how long its last fetch waited for its grant */
    size_t share;      /* its tenant */
};

/* A running fetch that some query waits for. */
struct oc_speed_fetch {
    const struct oc_speed_query *query;
    uint64_t bytes;
    uint64_t silent_ns;    /* since it last received a byte, or began */
    uint64_t ungranted_ns; /* how long it has waited for its grant; 0 once it has one */
    bool waits_for_room;   /* its query has more to ask for, but has reached the limit */
};

/* Adds the fetch to the holder's `ahead_` fields if `query` yields to it. A query yields to older
 * ones of its tenant, unless they are much longer, have stalled, or wait for the holder's disk
 * while it does not. */
void oc_speed_count_ahead(struct oc_speed_holder *h, const struct oc_speed_query *query,
                          const struct oc_speed_fetch *f);

/* Chooses the holder for the next of `left` blocks, and returns its index. Among equals it is the
 * first. *ret_blocks is how many to ask it for, or 0 if the query has enough under way there. */
size_t oc_speed_divide(const struct oc_speed_holder *holders, size_t count, uint64_t block_bytes,
                       size_t left, size_t *ret_blocks);
/* Over how many flows each block should be spread, because the query's `left_bytes` and the
 * holder's other work are too few blocks to fill the link. It is 1 on a slow link or one not yet
 * measured. */
unsigned oc_speed_stripes(const struct oc_speed_holder *h, uint64_t block_bytes,
                          uint64_t left_bytes);
/* When a query that has enough in flight should ask again. Fetches that share a link end together,
 * so waiting for one's end would leave the link idle. */
uint64_t oc_speed_replan_ms(const struct oc_speed_holder *h);
/* Whether a fetch of this size should follow the query's previous one on the same connections. On a
 * short path the pause between them is small. Once the threads are busy, more connections only fill
 * the CPU's cache with their buffers. */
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
