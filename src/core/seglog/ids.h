/* Segment ids have 64 bits in memory and in file names. Headers, MARKs, CLOCK, checkpoints and
 * index entries hold the low 32 bits, the short id. It is unambiguous because all ids in use lie
 * within OC_ID_SPAN of each other (I40). No segment has the short id 0 or UINT32_MAX. */
#ifndef OC_CORE_SEGLOG_IDS_H
#define OC_CORE_SEGLOG_IDS_H

#include <stdbool.h>
#include <stdint.h>

#define OC_ID_SPAN (UINT64_C(1) << 32)
/* A segment that is this far behind the next id is rewritten. */
#define OC_ID_SPAN_OLD (OC_ID_SPAN / 2)
/* From here on only reclaim gets new ids. Only earlier releases leave such a directory. */
#define OC_ID_SPAN_TIGHT (OC_ID_SPAN - OC_ID_MARGIN)
#define OC_ID_MARGIN     (UINT64_C(1) << 16)

static inline uint32_t oc_id_short(uint64_t id) {
    return (uint32_t)id;
}

static inline bool oc_id_is_valid(uint64_t id) {
    return oc_id_short(id) != 0 && oc_id_short(id) != UINT32_MAX;
}

static inline uint64_t oc_id_after(uint64_t id) {
    do {
        id++;
    } while (!oc_id_is_valid(id));
    return id;
}

/* 0 before the first id. */
static inline uint64_t oc_id_before(uint64_t id) {
    do {
        id--;
    } while (id != 0 && !oc_id_is_valid(id));
    return id;
}

/* The greatest id up to `newest` with this short id, or else the short id itself. 0 stays 0. */
static inline uint64_t oc_id_widen(uint64_t short_id, uint64_t newest) {
    if (short_id == 0 || short_id >= newest) {
        return short_id;
    }
    return newest - oc_id_short(newest - short_id);
}

/* For two short ids of which `later` is known not to be the older one: did they wrap in between? */
static inline bool oc_id_wrapped(uint64_t earlier, uint64_t later) {
    return later != 0 && later + OC_ID_SPAN / 2 < earlier;
}

#endif
