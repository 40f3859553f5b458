/* The files of the SSD tier, version 1. Numbers are little-endian.
 *
 * A segment's data file holds only payload, each block padded to whole pages. Its index file is a
 * series of frames, one for each write, appended after that write has completed. A directory's
 * state file is one record with the epochs; managers exchange the same record.
 *
 * Every version begins a record with: magic (4), CRC32C of the rest (4), length of the whole
 * record (4), version (4).
 *
 * frame: segment id (8), data offset (8), epoch (8), namespace name (32), slot count (4), block
 *        count (4), bytes of each slot (8), checksum of each block (8), length of each hash (1),
 *        the hashes
 * links: a frame with the epoch 2^64 - 1 and no slots, just before the frame that it describes. Its
 *        hashes are those of parents, and in place of a checksum each has the position of its
 * child. The first directories of format 1 have no links.
 * erased: a block whose checksum and hash are zeros. Its link has zeros for a hash.
 * times: a third file of a segment, only with a maximum age. For each block of its frames, the Unix
 *        time (4) of its last use that was recorded; 0 if that is unknown.
 * state: floor (8), then for each dropped namespace its name (32) and epoch (8)
 * models: a file of its own. For each label, the namespace's name (32) and its model (32).
 * clock: a file of its own, only with a maximum age. The store's time (4) and the wall clock's (4).
 */
#ifndef OC_CORE_KV_SSD_FORMAT_H
#define OC_CORE_KV_SSD_FORMAT_H

#include "base/mem.h"
#include "core/kv/block/expiry.h"
#include "core/kv/block/labels.h"
#include "core/kv/ssd/index.h"

#define OC_KV_SSD_VERSION        1u
#define OC_KV_LINKS_EPOCH        UINT64_MAX
#define OC_KV_FRAME_SLOTS_MAX    2048u
#define OC_KV_STATE_BYTES(names) (24u + 40u * (size_t)(names))
#define OC_KV_STATE_BYTES_MAX    OC_KV_STATE_BYTES(OC_KV_EPOCHS_MAX)
#define OC_KV_CLOCK_BYTES        24u
#define OC_KV_MODELS_BYTES_MAX   (16u + 64u * OC_KV_LABELS_MAX * OC_KV_LABEL_MODELS)

/* `checksums` and `keys` point into the parsed bytes. */
struct oc_kv_frame {
    uint64_t offset, epoch;
    struct oc_kv_digest name;
    size_t slot_count;
    uint64_t slot_bytes[OC_KV_FRAME_SLOTS_MAX];
    const uint8_t *checksums;
    struct oc_kv_keys keys;
};

/* Fills w->frame and w->index_bytes for w->count entries of one namespace. `parents` has a hash for
 * each, which is empty if there is none. */
void oc_kv_frame_encode(struct oc_kv_write *w, const struct oc_span *parents);
/* Removes the first frame from `bytes`. OC_E_DATA_LOSS if it is not a frame of this segment. */
int oc_kv_frame_parse(struct oc_span *bytes, uint64_t segment_id, struct oc_kv_frame *ret);

/* What each block of a frame takes in the data file. 0 if that is impossible. */
uint64_t oc_kv_frame_block_bytes(const struct oc_kv_frame *f);
bool oc_kv_row_is_erased(uint64_t checksum, struct oc_span hash);
/* Updates the CRC of a frame that was changed in place. */
void oc_kv_frame_reseal(uint8_t *record, size_t len);

/* Appends it. OC_E_EXHAUSTED without memory. */
int oc_kv_state_encode(const struct oc_kv_epochs *epochs, struct oc_buf *out);
/* Replaces what `ret` has. OC_E_UNIMPLEMENTED: it is intact, but of another version.
 * OC_E_DATA_LOSS: it is damaged. */
int oc_kv_state_parse(struct oc_span bytes, struct oc_kv_epochs *ret);

/* The same for a state whose names are kept elsewhere. It has only the floor, and a version of its
 * own, so that no reader of states takes it for the whole table. */
int oc_kv_floor_encode(uint64_t floor, struct oc_buf *out);
int oc_kv_floor_parse(struct oc_span bytes, uint64_t *ret);

/* Appends the record of the labels. OC_E_EXHAUSTED without memory. */
int oc_kv_models_encode(const struct oc_kv_labels *labels, struct oc_buf *out);
/* Adds them to the store's, or none if it fails as oc_kv_state_parse does. */
int oc_kv_models_parse(struct oc_span bytes, struct oc_kv_store *store);

void oc_kv_clock_encode(struct oc_kv_store_clock reading, uint8_t ret[OC_KV_CLOCK_BYTES]);
/* Zeroed if it is damaged or of another version. */
struct oc_kv_store_clock oc_kv_clock_parse(struct oc_span bytes);

#endif
