/* Any value of etcd's record of drops. What a manager writes back must settle it. */
#include "base/check.h"
#include "base/clock.h"
#include "base/hash.h"
#include "core/kv/drops/record.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void settle(struct oc_span value) {
    static struct oc_kv_drop_record record;
    static struct oc_kv_epochs ours;
    static uint8_t written[OC_KV_DROP_RECORD_BYTES_MAX];
    const uint64_t later_ns = 60 * OC_NS_PER_S;

    oc_kv_drop_record_init(&record, 30);
    oc_kv_drop_record_observe(&record, value, true, 0);
    OC_CHECK(record.was_complete == (record.state == OC_KV_DROPS_COMPLETE));
    ours = record.epochs;
    OC_CHECK(!oc_kv_drop_record_is_behind(&record, &ours, 0));
    (void)oc_kv_epochs_raise(&ours, &(struct oc_kv_digest){{1}}, 7); /* it may be higher */
    if (oc_kv_drop_record_is_behind(&record, &ours, later_ns)) {
        size_t len = oc_kv_drop_record_encode(&record, &ours, later_ns, written);

        oc_kv_drop_record_observe(&record, oc_span(written, len), true, later_ns);
        OC_CHECK(record.was_complete && !oc_kv_drop_record_is_behind(&record, &ours, later_ns));
        OC_CHECK(oc_kv_drop_record_has(&record, &(struct oc_kv_digest){{1}}, 7));
    }
}

/* The second value has the input as the body of a state record with a right checksum. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    static uint8_t value[OC_KV_DROP_RECORD_BYTES_MAX] = "partial\nOKVS";
    uint8_t *state = value + strlen("partial\n");

    settle(oc_span(data, size));
    if (size > 0 && size <= OC_KV_STATE_BYTES_MAX - 16) {
        memcpy(state + 16, data, size);
        oc_store32(state + 8, (uint32_t)size + 16);
        oc_store32(state + 12, OC_KV_SSD_VERSION);
        oc_store32(state + 4, oc_crc32c(0, state + 8, size + 8));
        settle(oc_span(value, (size_t)(state - value) + 16 + size));
    }
    return 0;
}
