/* The header x-replica: what is accepted has a stamp, and reads the same after it is written. */
#include "base/check.h"
#include "object/op/op.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct oc_op_meta meta = {0};
    struct oc_op_meta again = {0};
    char text[OC_OP_COPY_BYTES];

    if (oc_op_copy_parse(oc_span(data, size), &meta)) {
        struct oc_span written = oc_op_copy_format(&meta, text);

        OC_CHECK(meta.stamp != 0 && written.len < sizeof text);
        OC_CHECK(oc_op_copy_parse(written, &again));
        OC_CHECK(again.stamp == meta.stamp && again.expires_at_ms == meta.expires_at_ms &&
                 again.default_expiry == meta.default_expiry && again.pushed_at == meta.pushed_at &&
                 again.pending == meta.pending);
    }
    return 0;
}
