/* Any value of etcd's record of drops. What a manager writes back must settle it. */
#include "base/check.h"
#include "base/clock.h"
#include "base/hash.h"
#include "core/kv/drops/record.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void note(struct oc_kv_drop_keys *keys, const char *key, struct oc_span value) {
    const struct oc_etcd_kv kv = {.key = oc_span_str(key), .value = value};
    bool changed;

    OC_CHECK(oc_kv_drop_keys_note(keys, &kv, &changed));
}

static void settle(struct oc_span head, struct oc_span part) {
    OC_CLEANUP(oc_kv_drop_record_done) struct oc_kv_drop_record record;
    OC_CLEANUP(oc_kv_drop_keys_done) struct oc_kv_drop_keys keys;
    OC_CLEANUP(oc_kv_epochs_done) struct oc_kv_epochs ours = {0};
    const uint64_t later_ns = 60 * OC_NS_PER_S;

    oc_kv_drop_record_init(&record, 30);
    oc_kv_drop_keys_init(&keys, "c");
    note(&keys, keys.key, head);
    note(&keys, "/orbitkv/v1/c/invalidations/0", part);
    oc_kv_drop_record_observe(&record, &keys, true, 0);
    OC_CHECK(record.was_complete == (record.state == OC_KV_DROPS_COMPLETE));
    (void)oc_kv_epochs_merge(&ours, &record.head); /* it may be empty */
    OC_CHECK(record.is_split || !oc_kv_drop_record_is_behind(&record, &ours, 0));
    (void)oc_kv_epochs_merge(&ours, &record.parts);                  /* likewise */
    (void)oc_kv_epochs_raise(&ours, &(struct oc_kv_digest){{1}}, 7); /* it may be higher */
    if (oc_kv_drop_record_is_behind(&record, &ours, later_ns)) {
        struct oc_etcd_request request = {0};
        bool changed;

        oc_kv_drop_record_encode(&record, &keys, &ours, later_ns, &keys.write);
        oc_kv_drop_keys_build_write(&keys, &request);
        for (size_t i = 0; i < request.put_count; i++) {
            OC_CHECK(oc_kv_drop_keys_note(&keys, &request.puts[i], &changed));
        }
        oc_kv_drop_record_observe(&record, &keys, true, later_ns);
        OC_CHECK(record.was_complete && !oc_kv_drop_record_is_behind(&record, &ours, later_ns));
        OC_CHECK(oc_kv_drop_record_has(&record, &(struct oc_kv_digest){{1}}, 7));
    }
}

/* As the head, and as a part of a split record. */
static void settle_both(struct oc_span head, struct oc_span part) {
    OC_CLEANUP(oc_buf_done) struct oc_buf split;

    oc_buf_init(&split, 64);
    OC_CHECK(oc_buf_printf(&split, "complete\n") == 0 && oc_kv_floor_encode(3, &split) == 0);
    settle(head, OC_SPAN_EMPTY);
    settle(oc_buf_span(&split), part);
}

/* The second value has the input as the body of a state record with a right checksum. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    static uint8_t value[16 + OC_KV_STATE_BYTES(4096)] = "partial\nOKVS";
    uint8_t *state = value + strlen("partial\n");

    settle_both(oc_span(data, size), oc_span(data, size));
    if (size > 0 && size <= OC_KV_STATE_BYTES(4096) - 16) {
        memcpy(state + 16, data, size);
        oc_store32(state + 8, (uint32_t)size + 16);
        oc_store32(state + 12, OC_KV_SSD_VERSION);
        oc_store32(state + 4, oc_crc32c(0, state + 8, size + 8));
        settle_both(oc_span(value, (size_t)(state - value) + 16 + size), oc_span(state, 16 + size));
    }
    return 0;
}
