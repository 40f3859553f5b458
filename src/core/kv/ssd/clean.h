/* A cleaning erases the remains of the blocks that have left a segment: their bytes in the data
 * file, and their hashes and checksums in the index. The live blocks stay where they are. A segment
 * is due for one when it may have remains of dropped or expired blocks. With a maximum age, a
 * cleaning also records the times of the live blocks. */
#ifndef OC_CORE_KV_SSD_CLEAN_H
#define OC_CORE_KV_SSD_CLEAN_H

#include "core/kv/ssd/index.h"

#define OC_KV_CLEANINGS_MAX 16u

struct oc_kv_kept {
    uint32_t page, pages, used_s;
};

struct oc_kv_cleaning {
    uint64_t segment_id;
    uint64_t data_bytes, index_bytes, rows; /* at the plan; what is appended later stays */
    bool has_remains, has_times;
    struct oc_kv_kept *kept; /* the live blocks, by page */
    size_t kept_count;
    bool failed, is_postponed; /* set by the driver */
};

struct oc_kv_cleanings {
    struct oc_kv_cleaning items[OC_KV_CLEANINGS_MAX];
    size_t count;
};

/* With a maximum age, call it every few seconds. It finds the segments whose remains have expired.
 * Those with new uses are due in every 16th of that age, and with `is_last` at once. */
void oc_kv_cleanings_review(struct oc_kv_ssd_index *x, bool is_last);
/* Takes some of the segments that are due. The volume must have no write under way, here and at the
 * commit. Writes may run between the two. */
void oc_kv_cleanings_plan(const struct oc_kv_ssd_index *x, struct oc_kv_volume *v,
                          struct oc_kv_cleanings *ret);
/* A segment whose cleaning has failed loses its entries, so that its files are deleted. One whose
 * cleaning was postponed is due again. */
void oc_kv_cleanings_commit(struct oc_kv_ssd_index *x, struct oc_kv_volume *v,
                            struct oc_kv_cleanings *c);

/* Whether no entry of a dropped namespace is left, and no segment is due for a cleaning or its
 * deletion. It does not count the steps that are under way. */
bool oc_kv_volume_is_erased(const struct oc_kv_ssd_index *x, const struct oc_kv_volume *v);

struct oc_kv_byte_range {
    uint64_t offset, bytes;
};

/* For any thread: the next range of the data file that no live block has. Start with *at = 0. False
 * at the end. */
bool oc_kv_cleaning_next_hole(const struct oc_kv_cleaning *c, size_t *at,
                              struct oc_kv_byte_range *ret);
/* For any thread: erases the other blocks from the segment's index, and zeroes what follows a
 * damaged frame. `len` is at most c->index_bytes. Returns the part that has changed. `times` is
 * NULL, or zeroed and has room for c->rows, and then gets the segment's times. */
struct oc_kv_byte_range oc_kv_cleaning_edit_index(const struct oc_kv_cleaning *c, uint8_t *index,
                                                  size_t len, uint8_t *times);

#endif
