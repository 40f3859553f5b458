/* Encodes and parses the records of the SSD tier. */
#include "core/kv/ssd/format.h"

#define FRAME_MAGIC   0x49564b4fu /* "OKVI" */
#define FLOOR_VERSION 1001u
#define STATE_MAGIC   0x53564b4fu /* "OKVS" */
#define MODELS_MAGIC  0x4d564b4fu /* "OKVM" */
#define CLOCK_MAGIC   0x43564b4fu /* "OKVC" */
#define HEADER_BYTES  16u
#define FRAME_FIXED   64u
#define EPOCH_BYTES   40u
/* Offsets and epochs stay far from overflowing. */
#define NUMBER_MAX      ((uint64_t)INT64_MAX)
#define BLOCK_BYTES_MAX (UINT64_C(1) << 38)

/* ---- records ---- */

static uint8_t *put64(uint8_t *at, uint64_t value) {
    oc_store64(at, value);
    return at + sizeof value;
}

static uint8_t *put_bytes(uint8_t *at, const void *data, size_t len) {
    return (uint8_t *)memcpy(at, data, len) + len;
}

static size_t seal_record(uint8_t *record, const uint8_t *end, uint32_t magic, uint32_t version) {
    size_t len = (size_t)(end - record);

    oc_store32(record, magic);
    oc_store32(record + 8, (uint32_t)len);
    oc_store32(record + 12, version);
    oc_store32(record + 4, oc_crc32c(0, record + 8, len - 8));
    return len;
}

/* Removes the first record from `bytes`. */
static int take_record(struct oc_span *bytes, uint32_t magic, uint32_t version,
                       struct oc_span *ret_body) {
    size_t len = bytes->len >= HEADER_BYTES ? oc_load32(bytes->p + 8) : 0;

    if (len < HEADER_BYTES || len > bytes->len || oc_load32(bytes->p) != magic ||
        oc_load32(bytes->p + 4) != oc_crc32c(0, bytes->p + 8, len - 8)) {
        return OC_E_DATA_LOSS;
    }
    if (oc_load32(bytes->p + 12) != version) {
        return OC_E_UNIMPLEMENTED;
    }
    *ret_body = oc_span_part(*bytes, HEADER_BYTES, len - HEADER_BYTES);
    *bytes = oc_span_part(*bytes, len, bytes->len - len);
    return 0;
}

/* ---- frames ---- */

static_assert(2 * (HEADER_BYTES + FRAME_FIXED + OC_KV_BATCH_BLOCKS * (9 + OC_KV_HASH_MAX)) +
                      8 * OC_KV_FRAME_SLOTS_MAX <=
                  OC_KV_FRAME_BYTES_MAX,
              "the links and the frame of any write fit");

/* What a frame lists for each block. */
struct rows {
    size_t count;
    uint64_t numbers[OC_KV_BATCH_BLOCKS];
    struct oc_span hashes[OC_KV_BATCH_BLOCKS];
};

static void add_row(struct rows *rows, uint64_t number, struct oc_span hash) {
    rows->numbers[rows->count] = number;
    rows->hashes[rows->count++] = hash;
}

static void add_frame(struct oc_kv_write *w, uint64_t epoch, size_t slot_count,
                      const struct rows *rows) {
    const struct oc_kv_namespace *ns = w->entries[0]->ns;
    uint8_t *dst = w->frame + w->index_bytes, *at = put64(dst + HEADER_BYTES, w->segment_id);

    at = put64(at, w->data_offset);
    at = put64(at, epoch);
    at = put_bytes(at, &ns->name, sizeof ns->name);
    at = put64(at, slot_count | (uint64_t)rows->count << 32);
    for (size_t i = 0; i < slot_count; i++) {
        at = put64(at, ns->slot_offsets[i + 1] - ns->slot_offsets[i]);
    }
    for (size_t i = 0; i < rows->count; i++) {
        at = put64(at, rows->numbers[i]);
    }
    for (size_t i = 0; i < rows->count; i++) {
        *at++ = (uint8_t)rows->hashes[i].len;
    }
    for (size_t i = 0; i < rows->count; i++) {
        at = put_bytes(at, rows->hashes[i].p, rows->hashes[i].len);
    }
    w->index_bytes += seal_record(dst, at, FRAME_MAGIC, OC_KV_SSD_VERSION);
}

void oc_kv_frame_encode(struct oc_kv_write *w, const struct oc_span *parents) {
    const struct oc_kv_namespace *ns = w->entries[0]->ns;
    struct rows rows;

    OC_CHECK(ns->slot_count <= OC_KV_FRAME_SLOTS_MAX);
    w->index_bytes = rows.count = 0;
    for (size_t i = 0; i < w->count; i++) {
        if (parents[i].len > 0) {
            add_row(&rows, i, parents[i]);
        }
    }
    if (rows.count > 0) {
        add_frame(w, OC_KV_LINKS_EPOCH, 0, &rows);
    }
    rows.count = 0;
    for (size_t i = 0; i < w->count; i++) {
        add_row(&rows, w->entries[i]->checksum, oc_kv_entry_hash(w->entries[i]));
    }
    add_frame(w, ns->epoch, ns->slot_count, &rows);
}

int oc_kv_frame_parse(struct oc_span *bytes, uint64_t segment_id, struct oc_kv_frame *ret) {
    struct oc_span body;

    if (take_record(bytes, FRAME_MAGIC, OC_KV_SSD_VERSION, &body) != 0 || body.len < FRAME_FIXED ||
        oc_load64(body.p) != segment_id) {
        return OC_E_DATA_LOSS;
    }
    ret->offset = oc_load64(body.p + 8);
    ret->epoch = oc_load64(body.p + 16);
    memcpy(&ret->name, body.p + 24, sizeof ret->name);
    ret->slot_count = oc_load32(body.p + 56);
    size_t count = oc_load32(body.p + 60);
    size_t hashes_at = FRAME_FIXED + 8 * ret->slot_count + 9 * count;
    if (ret->offset % OC_KV_PAGE_BYTES != 0 || ret->offset > NUMBER_MAX ||
        ret->slot_count > OC_KV_FRAME_SLOTS_MAX || hashes_at > body.len ||
        !oc_kv_keys_parse(oc_span_part(body, hashes_at - count, count),
                          oc_span_part(body, hashes_at, body.len - hashes_at), &ret->keys)) {
        return OC_E_DATA_LOSS;
    }
    for (size_t i = 0; i < ret->slot_count; i++) {
        ret->slot_bytes[i] = oc_load64(body.p + FRAME_FIXED + 8 * i);
    }
    ret->checksums = body.p + FRAME_FIXED + 8 * ret->slot_count;
    return 0;
}

uint64_t oc_kv_frame_block_bytes(const struct oc_kv_frame *f) {
    uint64_t bytes = 0;

    for (size_t i = 0; i < f->slot_count; i++) {
        if (!oc_add_ok(bytes, f->slot_bytes[i], &bytes) || bytes > BLOCK_BYTES_MAX) {
            return 0;
        }
    }
    return oc_kv_page_round(bytes);
}

bool oc_kv_row_is_erased(uint64_t checksum, struct oc_span hash) {
    static const uint8_t zeros[OC_KV_HASH_MAX];

    return checksum == 0 && memcmp(hash.p, zeros, hash.len) == 0;
}

void oc_kv_frame_reseal(uint8_t *record, size_t len) {
    (void)seal_record(record, record + len, FRAME_MAGIC, OC_KV_SSD_VERSION); /* it returns `len` */
}

/* ---- the state ---- */

static int encode_state(const struct oc_kv_epochs *epochs, uint32_t version, struct oc_buf *out) {
    if (oc_buf_reserve(out, OC_KV_STATE_BYTES(epochs->count)) != 0) {
        return OC_E_EXHAUSTED;
    }
    uint8_t *dst = out->data + out->len;
    uint8_t *at = put64(dst + HEADER_BYTES, epochs->floor);

    for (size_t i = 0; i < epochs->count; i++) {
        at = put_bytes(at, &epochs->items[i].name, sizeof epochs->items[i].name);
        at = put64(at, epochs->items[i].epoch);
    }
    out->len += seal_record(dst, at, STATE_MAGIC, version);
    return 0;
}

int oc_kv_state_encode(const struct oc_kv_epochs *epochs, struct oc_buf *out) {
    return encode_state(epochs, OC_KV_SSD_VERSION, out);
}

int oc_kv_floor_encode(uint64_t floor, struct oc_buf *out) {
    return encode_state(&(struct oc_kv_epochs){.floor = floor}, FLOOR_VERSION, out);
}

int oc_kv_floor_parse(struct oc_span bytes, uint64_t *ret) {
    struct oc_span body;
    int r = take_record(&bytes, STATE_MAGIC, FLOOR_VERSION, &body);

    if (r != 0) {
        return r;
    }
    if (bytes.len > 0 || body.len != 8 || oc_load64(body.p) > NUMBER_MAX) {
        return OC_E_DATA_LOSS;
    }
    *ret = oc_load64(body.p);
    return 0;
}

int oc_kv_state_parse(struct oc_span bytes, struct oc_kv_epochs *ret) {
    struct oc_span body;
    int r = take_record(&bytes, STATE_MAGIC, OC_KV_SSD_VERSION, &body);

    if (r != 0) {
        return r;
    }
    if (bytes.len > 0 || body.len % EPOCH_BYTES != 8 || body.len / EPOCH_BYTES > OC_KV_EPOCHS_MAX) {
        return OC_E_DATA_LOSS;
    }
    ret->floor = oc_load64(body.p);
    ret->count = 0;
    for (size_t at = 8; at < body.len; at += EPOCH_BYTES) {
        struct oc_kv_digest name;

        memcpy(&name, body.p + at, sizeof name);
        (void)oc_kv_epochs_raise(ret, &name, oc_load64(body.p + at + sizeof name)); /* sorts it */
    }
    return oc_kv_epochs_get(ret, NULL) <= NUMBER_MAX ? 0 : OC_E_DATA_LOSS;
}

/* ---- models ---- */

int oc_kv_models_encode(const struct oc_kv_labels *labels, struct oc_buf *out) {
    static const uint8_t header[HEADER_BYTES];
    size_t start = out->len;
    int r = oc_buf_append(out, header, sizeof header);

    for (size_t i = 0; r == 0 && i < labels->count; i++) {
        const struct oc_kv_label *label = &labels->items[i];

        for (size_t k = 0; r == 0 && k < label->model_count; k++) {
            const struct oc_kv_digest pair[] = {label->name, label->models[k]};

            r = oc_buf_append(out, pair, sizeof pair);
        }
    }
    if (r != 0) {
        out->len = start;
        return OC_E_EXHAUSTED;
    }
    (void)seal_record(out->data + start, out->data + out->len, MODELS_MAGIC,
                      OC_KV_SSD_VERSION); /* its length is known */
    return 0;
}

int oc_kv_models_parse(struct oc_span bytes, struct oc_kv_store *store) {
    struct oc_kv_digest pair[2];
    struct oc_span body;
    int r = take_record(&bytes, MODELS_MAGIC, OC_KV_SSD_VERSION, &body);

    if (r != 0) {
        return r;
    }
    if (bytes.len > 0 || body.len % sizeof pair != 0 || body.len > OC_KV_MODELS_BYTES_MAX) {
        return OC_E_DATA_LOSS;
    }
    for (size_t at = 0; at < body.len; at += sizeof pair) {
        memcpy(pair, body.p + at, sizeof pair);
        oc_kv_store_add_label(store, &pair[0], &pair[1]);
    }
    return 0;
}

/* ---- the clock ---- */

void oc_kv_clock_encode(struct oc_kv_store_clock reading, uint8_t ret[OC_KV_CLOCK_BYTES]) {
    uint8_t *end = put64(ret + HEADER_BYTES, reading.time_s | (uint64_t)reading.wall_s << 32);

    OC_CHECK(seal_record(ret, end, CLOCK_MAGIC, OC_KV_SSD_VERSION) == OC_KV_CLOCK_BYTES);
}

struct oc_kv_store_clock oc_kv_clock_parse(struct oc_span bytes) {
    struct oc_span body;

    if (take_record(&bytes, CLOCK_MAGIC, OC_KV_SSD_VERSION, &body) != 0 ||
        body.len != OC_KV_CLOCK_BYTES - HEADER_BYTES) {
        return (struct oc_kv_store_clock){0};
    }
    return (struct oc_kv_store_clock){oc_load32(body.p), oc_load32(body.p + 4)};
}
