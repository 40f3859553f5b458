/* A ring of (version, bytes written so far) samples; see recent.h. */
#include "core/evict/recent.h"

#define SAMPLES_PER_WINDOW 16u

void oc_recent_note(struct oc_recent *r, uint64_t version, uint64_t bytes, uint64_t window_bytes) {
    uint64_t last = r->samples[(r->count - 1) % OC_RECENT_SAMPLES].written_bytes;

    if (r->written_bytes - last >= window_bytes / SAMPLES_PER_WINDOW ||
        bytes >= window_bytes / SAMPLES_PER_WINDOW) {
        r->samples[r->count % OC_RECENT_SAMPLES].version = version;
        r->samples[r->count % OC_RECENT_SAMPLES].written_bytes = r->written_bytes;
        r->count++;
    }
    r->written_bytes += bytes;
}

uint64_t oc_recent_from(const struct oc_recent *r, uint64_t window_bytes) {
    uint64_t first = r->count > OC_RECENT_SAMPLES ? r->count - OC_RECENT_SAMPLES : 0;

    for (uint64_t i = first; i < r->count; i++) {
        if (r->written_bytes - r->samples[i % OC_RECENT_SAMPLES].written_bytes <= window_bytes) {
            return r->samples[i % OC_RECENT_SAMPLES].version;
        }
    }
    return UINT64_MAX;
}
