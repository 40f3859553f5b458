/* Any bytes as each kind of value in etcd. What decodes survives a round trip. */
#include "base/check.h"
#include "core/kv/member/record.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct oc_kv_placement_record placement, again;
    struct oc_span input = oc_span(data, size);
    struct oc_kv_member first;
    struct oc_kv_member second;
    struct oc_kv_value value;
    uint64_t epoch;

    if (oc_kv_member_decode(input, &first) == 0) {
        oc_kv_member_encode(&first, &value);
        OC_CHECK(oc_kv_member_decode(oc_kv_value_span(&value), &second) == 0);
        OC_CHECK(strcmp(first.node_id, second.node_id) == 0);
        OC_CHECK(strcmp(first.endpoint, second.endpoint) == 0);
        OC_CHECK(oc_kv_uuid_equal(&first.incarnation, &second.incarnation));
        OC_CHECK(first.epoch == second.epoch && first.features == second.features);
    }
    if (oc_kv_placement_decode(input, "c", &placement)) {
        oc_kv_placement_encode(&placement, "c", &value);
        OC_CHECK(oc_kv_placement_decode(oc_kv_value_span(&value), "c", &again));
        OC_CHECK(again.generation == placement.generation);
        OC_CHECK(oc_kv_placement_follows(&placement, &again));
    }
    OC_CHECK(!oc_kv_format_supported(input) || !oc_kv_epoch_decode(input, &epoch));
    return 0;
}
