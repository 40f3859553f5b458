/* The SSD tier's files: the input is read as a state and as a segment's index. If its length is
 * odd, the CRCs of its records are repaired first, so that the fuzzer gets past them. */
#include <stdlib.h>

#include "core/kv/block/private.h"
#include "core/kv/ssd/clean.h"
#include "core/kv/ssd/format.h"

#define DATA_BYTES (UINT64_C(1) << 20)

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void repair(uint8_t *at, size_t left) {
    for (size_t len; left >= 16 && (len = oc_load32(at + 8)) >= 16 && len <= left; left -= len) {
        oc_store32(at + 4, oc_crc32c(0, at + 8, len - 8));
        at += len;
    }
}

static void parse_state(struct oc_span bytes) {
    static struct oc_kv_epochs first, second;
    static struct oc_buf encoded = {.max_bytes = OC_KV_STATE_BYTES_MAX};

    if (oc_kv_state_parse(bytes, &first) == 0) {
        encoded.len = 0;
        OC_CHECK(oc_kv_state_encode(&first, &encoded) == 0);
        OC_CHECK(oc_kv_state_parse(oc_buf_span(&encoded), &second) == 0);
        OC_CHECK(!oc_kv_epochs_merge(&first, &second) && !oc_kv_epochs_merge(&second, &first));
    }
}

/* With every second block live, an edit leaves frames that parse as far as before. */
static void clean(struct oc_span index) {
    static struct oc_kv_kept kept[DATA_BYTES / OC_KV_PAGE_BYTES / 2];
    static struct oc_kv_frame frame;
    const struct oc_kv_cleaning c = {.kept = kept, .kept_count = OC_ARRAY_LEN(kept)};
    OC_CLEANUP(oc_free_ptr) uint8_t *copy = malloc(index.len);

    OC_CHECK(copy != NULL);
    for (uint32_t i = 0; i < OC_ARRAY_LEN(kept); i++) {
        kept[i] = (struct oc_kv_kept){.page = 2 * i, .pages = 1};
    }
    struct oc_span edited = oc_span(memcpy(copy, index.p, index.len), index.len);
    (void)oc_kv_cleaning_edit_index(&c, copy, index.len, NULL); /* it may change anything */
    OC_CHECK(oc_kv_cleaning_edit_index(&c, copy, index.len, NULL).bytes == 0);
    while (oc_kv_frame_parse(&index, 0, &frame) == 0) {
        OC_CHECK(oc_kv_frame_parse(&edited, 0, &frame) == 0);
    }
}

static void parse_models(struct oc_span bytes) {
    static struct oc_kv_store store;
    OC_CLEANUP(oc_buf_done) struct oc_buf encoded;

    oc_buf_init(&encoded, OC_KV_MODELS_BYTES_MAX);
    OC_CHECK(oc_kv_store_init(&store, DATA_BYTES, 1) == 0);
    if (oc_kv_models_parse(bytes, &store) == 0) {
        uint64_t version = oc_kv_store_labels(&store)->version;

        OC_CHECK(oc_kv_models_encode(oc_kv_store_labels(&store), &encoded) == 0);
        OC_CHECK(oc_kv_models_parse(oc_buf_span(&encoded), &store) == 0);
        OC_CHECK(oc_kv_store_labels(&store)->version == version);
    }
    oc_kv_store_done(&store);
}

static void parse_clock(struct oc_span bytes) {
    const struct oc_kv_store_clock reading = oc_kv_clock_parse(bytes);
    uint8_t encoded[OC_KV_CLOCK_BYTES];

    oc_kv_clock_encode(reading, encoded);
    OC_CHECK(reading.time_s == 0 || memcmp(encoded, bytes.p, sizeof encoded) == 0);
}

static void recover(struct oc_span index) {
    static struct oc_kv_store store;
    static struct oc_kv_ssd_index ssd;
    struct oc_kv_volume volume;

    OC_CHECK(oc_kv_store_init(&store, DATA_BYTES, 1) == 0);
    oc_kv_ssd_index_init(&ssd, &store);
    oc_kv_ssd_index_enable(&ssd, OC_KV_WRITE_ALL);
    oc_kv_volume_init(&ssd, &volume, DATA_BYTES);
    (void)oc_kv_volume_recover(&ssd, &volume, 0, DATA_BYTES, index.len, index,
                               OC_SPAN_EMPTY); /* may fail */
    oc_kv_ssd_announce(&ssd);
    while (oc_kv_gc_step(&store) != OC_KV_NO_GC) {
    }
    for (struct oc_kv_entry *e = NULL; (e = oc_kv_entry_after(&store, e)) != NULL;) {
        OC_CHECK((uint64_t)e->page * OC_KV_PAGE_BYTES + e->ns->block_bytes <= DATA_BYTES &&
                 oc_kv_entry_find(&store, e->ns, oc_kv_entry_hash(e)) == e);
    }
    /* Whatever the links say, every entry that is left can be evicted as the end of a chain. */
    OC_CHECK(store.ssd.tree.holes == 0 && store.ssd.tree.lost_bytes == 0);
    for (struct oc_kv_node *n;
         (n = oc_kv_tree_victim(store.ssd.orders, 0, false, false)) != NULL;) {
        oc_kv_entry_remove(&store, oc_kv_entry_of(n));
    }
    OC_CHECK(store.stats.entries == 0);
    oc_kv_volume_done(&ssd, &volume);
    oc_kv_store_done(&store);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    size_t len = size & ~(size_t)1;
    uint8_t *bytes = len > 0 ? malloc(len) : NULL;

    if (bytes != NULL) {
        memcpy(bytes, data, len);
        if (len < size) {
            repair(bytes, len);
        }
        parse_state(oc_span(bytes, len));
        parse_models(oc_span(bytes, len));
        parse_clock(oc_span(bytes, len));
        recover(oc_span(bytes, len));
        clean(oc_span(bytes, len));
        free(bytes);
    }
    return 0;
}
