/* Tells which versions belong to the last so many bytes that were written, from a fixed number of
 * samples. LRU needs this because a write is a use that leaves no read count. */
#ifndef OC_CORE_EVICT_RECENT_H
#define OC_CORE_EVICT_RECENT_H

#include <stdint.h>

#define OC_RECENT_SAMPLES 64u

/* All zero is the initial state. Not thread-safe. */
struct oc_recent {
    uint64_t written_bytes;
    uint64_t count; /* of samples taken */
    struct {
        uint64_t version, written_bytes;
    } samples[OC_RECENT_SAMPLES];
};

/* Records a write of `bytes` whose versions are all above `version`. `window_bytes` is the window
 * that oc_recent_from is expected to be asked about; it sets the distance between samples. */
void oc_recent_note(struct oc_recent *r, uint64_t version, uint64_t bytes, uint64_t window_bytes);

/* Returns a version above which at most `window_bytes` were written, as low as the samples allow,
 * or UINT64_MAX if no sample is that recent. */
uint64_t oc_recent_from(const struct oc_recent *r, uint64_t window_bytes);

#endif
