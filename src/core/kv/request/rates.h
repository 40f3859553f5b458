/* The queue of each source of blocks: the SSD, the shared tier and every peer. It also has the
 * rates of the first two; a peer's is in core/kv/ticket/speed.h.
 *
 * A source is busy while any load waits for it, and its rate is the bytes that loads received in
 * that time. Loads that share a read each count its bytes, so errors make a source look faster. */
#ifndef OC_CORE_KV_REQUEST_RATES_H
#define OC_CORE_KV_REQUEST_RATES_H

#include "core/kv/block/key.h"

/* With more sources, the one that has been idle the longest is forgotten. */
#define OC_KV_RATES_MAX 256u

struct oc_kv_source_name {
    enum oc_kv_where tier;
    struct oc_kv_uuid holder; /* a peer's incarnation; zero for the other tiers */
};

struct oc_kv_rate {
    struct oc_kv_source_name name; /* its tier is OC_KV_NOWHERE while the entry is free */
    uint32_t readers;
    uint64_t queued_bytes;    /* that they have yet to receive */
    uint64_t progress_ns;     /* when it last delivered, or its queue began */
    uint64_t delivered_bytes; /* ever */
    uint64_t sample_began_ns, sample_bytes;
    uint64_t bytes_per_s[2]; /* of the last two samples, the newer one first; 0: no sample */
};

struct oc_kv_rates {
    struct oc_kv_rate sources[OC_KV_RATES_MAX];
};

/* What a read that starts now can expect of the keys before `end`, from the previous forecast's
 * `end` on. It applies only to keys that were found outside the pool. */
struct oc_kv_forecast {
    uint32_t end;
    uint32_t source;      /* differs between sources that are known at the same time; 0: unknown */
    uint64_t bytes_per_s; /* 0: unknown */
    uint64_t wait_ns;     /* for the reads that are under way */
};

/* A load starts to wait for so many bytes. NULL if every entry is busy with another source. */
struct oc_kv_rate *oc_kv_rate_enter(struct oc_kv_rates *rates, const struct oc_kv_source_name *name,
                                    uint64_t queued_bytes, uint64_t now_ns);
/* A load has received these bytes. */
void oc_kv_rate_deliver(struct oc_kv_rate *rate, uint64_t bytes, uint64_t now_ns);
/* A read has failed or was cancelled, so the time since the last sample says nothing. */
void oc_kv_rate_discard_sample(struct oc_kv_rate *rate, uint64_t now_ns);
/* Ends a wait, with the `queued_bytes` of its start. A load that reads on enters again first. */
void oc_kv_rate_leave(struct oc_kv_rate *rate, uint64_t queued_bytes, uint64_t now_ns);
/* A watched read was given up at this rate. That is one sample, since it may have met a pause, but
 * enough for a source that has no other. */
void oc_kv_rate_note_slow(struct oc_kv_rate *rate, uint64_t bytes_per_s);
/* 0 if it is not measured here. */
uint64_t oc_kv_rates_bytes_per_s(const struct oc_kv_rates *rates,
                                 const struct oc_kv_source_name *name);
/* For a source with this rate, which may be 0. Its `end` is 0. */
struct oc_kv_forecast oc_kv_rates_forecast(const struct oc_kv_rates *rates,
                                           const struct oc_kv_source_name *name,
                                           uint64_t bytes_per_s, uint64_t now_ns);

#endif
