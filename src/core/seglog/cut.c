/* The cut rule. One candidate is kept: the first fault behind what is durable. A later segment that
 * settles everything before itself takes the candidate back, so that only the last run of segments
 * of one lost kernel can end in a cut. */
#include "core/seglog/cut.h"

#include <string.h>

#include "base/check.h"
#include "base/minmax.h"
#include "base/plant.h"

#define SECTOR_BYTES 512u

void oc_cut_init(struct oc_cut *c, const uint8_t running_boot_id[16]) {
    memset(c, 0, sizeof *c);
    memcpy(c->running, running_boot_id, sizeof c->running);
}

void oc_cut_durable(struct oc_cut *c, struct oc_log_pos before) {
    OC_CHECK(!c->any);
    c->durable = oc_log_pos_max(c->durable, before);
}

/* Nothing good is in [from, to), which was written under the segment's kernel. */
static void lost(struct oc_cut *c, struct oc_log_pos from, struct oc_log_pos to) {
    bool power_lost = !c->boot_known || memcmp(c->boot_id, c->running, sizeof c->running) != 0;

    if (c->has_cut || !power_lost || oc_log_pos_compare(to, c->durable) <= 0) {
        return;
    }
    if (OC_PLANT(SKIP_HOLE)) {
        return;
    }
    c->has_cut = true;
    c->cut = oc_log_pos_max(from, c->durable);
}

/* Does this segment's existence prove that everything before it is settled? Another kernel than the
 * last one says so, unless its header tells of segments in between that are missing: those may be
 * that same kernel's, lost with the power. */
static bool settles(const struct oc_cut *c, uint64_t segment, const struct oc_seg_header *h) {
    if (h == NULL) {
        return false;
    }
    bool other_kernel = c->boot_known && memcmp(h->boot_id, c->boot_id, sizeof c->boot_id) != 0;
    return (h->flags & OC_SEG_SETTLED) != 0 ||
           (other_kernel && oc_id_widen(h->prev_segment, segment) <= c->boot_segment);
}

/* Where the log must have been when this segment took over. Its header says so; without one all
 * that is sure is that it lies in front of the segment. */
static struct oc_log_pos taken_over_at(uint64_t segment, const struct oc_seg_header *h) {
    if (h != NULL && h->prev_segment != 0) {
        return (struct oc_log_pos){oc_id_widen(h->prev_segment, segment),
                                   (uint64_t)h->prev_end * 8};
    }
    return (struct oc_log_pos){segment, 0};
}

/* Does this segment go on where the one before ended? Without a header that says where that was,
 * ids without a gap and a complete segment before are the proof. */
static bool follows(const struct oc_cut *c, uint64_t segment, const struct oc_seg_header *h) {
    if (h != NULL && h->prev_segment != 0) {
        return oc_log_pos_compare(taken_over_at(segment, h), c->any ? c->end : c->durable) <= 0;
    }
    if (c->any) {
        return c->complete && segment - c->segment == 1;
    }
    return c->durable.segment == 0 || segment <= c->durable.segment ||
           segment - c->durable.segment == 1;
}

void oc_cut_segment(struct oc_cut *c, uint64_t segment, const struct oc_seg_header *h) {
    struct oc_log_pos start = {segment, 0};
    bool first = !c->any;
    bool gap = !follows(c, segment, h);

    OC_CHECK(!c->open && (first || segment > c->segment));
    if (settles(c, segment, h)) {
        c->durable = oc_log_pos_max(c->durable, start);
        c->has_cut = false;
        gap = false;
    } else if (!first && gap) {
        lost(c, c->end, taken_over_at(segment, h));
    }
    if (h != NULL) {
        c->boot_known = true;
        memcpy(c->boot_id, h->boot_id, sizeof c->boot_id);
        c->boot_segment = segment;
    }
    c->any = true;
    c->open = true;
    c->complete = false;
    c->segment = segment;
    c->end = start;
    if (first && gap) {
        lost(c, c->durable, taken_over_at(segment, h)); /* what lay between is missing */
    }
    if (h == NULL) {
        lost(c, start, (struct oc_log_pos){segment, OC_SEG_HEADER_BYTES});
    }
}

void oc_cut_fault(struct oc_cut *c, uint64_t offset, uint64_t end_offset) {
    OC_CHECK(c->open && offset < end_offset);
    lost(c, (struct oc_log_pos){c->segment, offset}, (struct oc_log_pos){c->segment, end_offset});
}

void oc_cut_segment_end(struct oc_cut *c, uint64_t end_offset, bool complete) {
    OC_CHECK(c->open);
    c->open = false;
    c->complete = complete;
    c->end = (struct oc_log_pos){c->segment, end_offset};
}

bool oc_cut_done(const struct oc_cut *c, struct oc_log_pos *ret) {
    OC_CHECK(!c->open);
    if (c->has_cut) {
        *ret = c->cut;
    }
    return c->has_cut;
}

/* ---- unsynced writes outside the log's order ---- */

/* Whether a sector that was never written, and so reads as zeros, touches the first `len` bytes. */
static bool has_hole(const struct oc_cut_range *r, uint64_t len) {
    static const uint8_t zeros[SECTOR_BYTES];

    for (uint64_t at = 0; at < oc_min(len, r->bytes.len);) {
        uint64_t part = oc_min(SECTOR_BYTES - (r->offset + at) % SECTOR_BYTES, r->bytes.len - at);

        if (memcmp(r->bytes.p + at, zeros, part) == 0) {
            return true;
        }
        at += part;
    }
    return false;
}

/* One flipped bit leaves either its lengths, or its kind and the era of its version. */
static bool resembles_record(const struct oc_cut_range *r, const struct oc_rec_header *h) {
    uint64_t len = oc_rec_value_len((enum oc_rec_kind)h->kind, h->object_len & OC_FILE_LEN_MAX);
    uint64_t total = oc_rec_total(h->key_len, len) + oc_rec_stamp_bytes(h->flags & OC_REC_STAMPED);
    bool same_era = h->version >> 56 != 0 && h->version >> 56 == r->header->version_base >> 56;

    if (h->kind < OC_REC_PUT || h->kind > OC_REC_MARK) {
        return same_era && (h->object_len & OC_FILE_LEN_MAX) <= OC_INLINE_MAX;
    }
    return same_era || total == r->end - r->offset;
}

bool oc_cut_was_unsynced(const struct oc_cut_range *r) {
    uint64_t len = r->end - r->offset;
    bool is_tail = r->end == r->file_bytes;
    struct oc_rec_header h = {0};
    struct oc_record record;
    size_t need;
    int rc = oc_rec_decode(r->bytes, r->header->salt, r->offset, UINT64_MAX, &record, &need);

    if (rc == 0) { /* its value is bad or cut short */
        return r->may_be_copies && (record.total_len > len || has_hole(r, record.total_len));
    }
    memcpy(&h, r->bytes.p, oc_min(sizeof h, r->bytes.len));
    uint64_t head_len = sizeof h + oc_rec_stamp_bytes(h.flags & OC_REC_STAMPED) + h.key_len;
    bool cut_short = is_tail && rc == OC_AGAIN && r->end % SECTOR_BYTES == 0;

    if (r->may_be_copies && (cut_short || has_hole(r, head_len))) {
        return true;
    }
    return is_tail && len <= oc_footer_max_bytes(r->offset) && !resembles_record(r, &h);
}
