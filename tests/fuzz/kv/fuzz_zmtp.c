/* What a subscriber to KV events sends. The result must not depend on how it is cut into reads. */
#include "base/check.h"
#include "core/kv/events/zmtp.h"
#include "input.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct oc_zmtp whole = {0}, cut = {0};
    struct oc_span in = oc_span(data, size);
    const char *problem = oc_zmtp_read(&whole, in), *other = NULL;

    while (other == NULL && in.len > 0) {
        other = oc_zmtp_read(&cut, take_bytes(&in, 1 + in.p[0] % 16u));
    }
    OC_CHECK(problem == other && whole.sent_bytes == cut.sent_bytes && whole.sent_bytes <= size);
    OC_CHECK(oc_span_equal(oc_span(whole.password, whole.password_len),
                           oc_span(cut.password, cut.password_len)));
    return 0;
}
