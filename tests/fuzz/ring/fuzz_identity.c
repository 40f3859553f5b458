/* The identity file: whatever is accepted can be written, and reads back the same. */
#include "core/ring/identity.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct oc_identity first, second;
    struct oc_buf a, b;

    if (oc_identity_decode(oc_span(data, size), &first) != OC_OK) {
        return 0;
    }
    oc_buf_init(&a, 1 << 16);
    oc_buf_init(&b, 1 << 16);
    OC_CHECK(oc_identity_encode(&first, &a) == OC_OK);
    OC_CHECK(oc_identity_decode(oc_buf_span(&a), &second) == OC_OK);
    OC_CHECK(oc_identity_encode(&second, &b) == OC_OK);
    OC_CHECK(oc_span_equal(oc_buf_span(&a), oc_buf_span(&b)));
    oc_buf_done(&a);
    oc_buf_done(&b);
    return 0;
}
