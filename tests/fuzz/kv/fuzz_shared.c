/* The shared tier's values: the input is read as a locator, a layout and a root. If its length is
 * odd, its CRCs are repaired first, so that the fuzzer gets past them. */
#include <stdlib.h>

#include "base/minmax.h"
#include "core/kv/block/private.h"
#include "core/kv/shared/purge.h"
#include "core/kv/shared/root.h"

#define STATE_AT 20u /* in a root */

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void repair(uint8_t *at, size_t len) {
    if (len >= 12) {
        oc_store32(at + 4, oc_crc32c(0, at + 8, len - 8));
    }
}

static void read_locator(struct oc_span bytes) {
    uint8_t encoded[OC_KV_LOCATOR_BYTES];
    struct oc_kv_locator locator;

    if (oc_kv_locator_parse(bytes, OC_SPAN_EMPTY, &locator)) {
        oc_kv_locator_encode(&locator, OC_SPAN_EMPTY, encoded);
        OC_CHECK(oc_span_equal(bytes, oc_span(encoded, sizeof encoded)) &&
                 locator.index < OC_KV_PACK_BLOCKS &&
                 !oc_kv_locator_parse(bytes, OC_SPAN_LIT("another key"), &locator));
    }
}

static void read_layout(struct oc_span bytes) {
    uint64_t slot_bytes[OC_KV_FRAME_SLOTS_MAX];
    size_t count = oc_kv_layout_parse(bytes, OC_SPAN_EMPTY, slot_bytes);

    OC_CHECK(count == 0 ||
             (slot_bytes[count - 1] == oc_load64(bytes.p + bytes.len - 8) &&
              oc_kv_layout_parse(bytes, OC_SPAN_LIT("another key"), slot_bytes) == 0));
}

/* Whatever was there, a manager is content with what it has put in its place. */
static void read_root(struct oc_span bytes) {
    static struct oc_buf put = {.max_bytes = OC_KV_ROOT_BYTES_MAX};
    static struct oc_buf again = {.max_bytes = OC_KV_ROOT_BYTES_MAX};
    static struct oc_kv_store store;
    struct oc_kv_root root = {0};

    store.epochs.count = store.epochs.floor = 0;
    OC_CHECK(oc_kv_epochs_raise(&store.epochs, &(struct oc_kv_digest){{1}}, 1000));
    struct oc_kv_root_step step = oc_kv_root_read(&root, &store, bytes, 1, 1, 2, &put);
    if (step.to_put > 0) {
        step = oc_kv_root_read(&root, &store, oc_buf_span(&put), 1, 1, 2, &again);
    }
    OC_CHECK(step.to_put == 0 && oc_kv_root_usable(&root, 1) == !step.foreign);
}

/* As the only key in the object cache, after the part that all keys share. A pass must end. */
static void purge_key(struct oc_span bytes) {
    const struct oc_kv_epochs epochs = {.floor = 1000};
    OC_CLEANUP(oc_kv_purge_done) struct oc_kv_purge purge = {.takes_inventory = true};
    struct oc_kv_object_key key;

    oc_kv_name_key("p", bytes.p[0] % 2 == 0 ? &(struct oc_kv_digest){{1}} : NULL, &key);
    size_t len = oc_min(bytes.len - 1, sizeof key.text - key.len);
    memcpy(key.text + key.len, bytes.p + 1, len);
    OC_CHECK(oc_kv_purge_begin(&purge, "p", &epochs));
    for (unsigned steps = 0; purge.step != OC_KV_PURGE_IDLE; steps++) {
        OC_CHECK(steps < 4);
        if (purge.step == OC_KV_PURGE_DELETES) {
            OC_CHECK(purge.cursor.len > purge.scope.len + 2 * sizeof(struct oc_kv_digest));
            oc_kv_purge_deleted(&purge);
        } else {
            struct oc_kv_label_object label;

            OC_CHECK(!oc_kv_purge_listed(&purge, "p", oc_span(key.text, key.len + len), &label));
        }
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    size_t len = size & ~(size_t)1;
    uint8_t *bytes = len > 0 ? malloc(len) : NULL;

    if (bytes != NULL) {
        memcpy(bytes, data, len);
        if (len < size) {
            repair(bytes + (len > STATE_AT ? STATE_AT : 0), len > STATE_AT ? len - STATE_AT : 0);
            repair(bytes, len);
        }
        read_locator(oc_span(bytes, len));
        read_layout(oc_span(bytes, len));
        read_root(oc_span(bytes, len));
        purge_key(oc_span(bytes, len));
        free(bytes);
    }
    return 0;
}
