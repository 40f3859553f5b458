/* Reads a fuzzer's input piece by piece. Past its end it yields zeros and empty spans. */
#ifndef TESTS_FUZZ_KV_INPUT_H
#define TESTS_FUZZ_KV_INPUT_H

#include "base/span.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static inline struct oc_span take_bytes(struct oc_span *in, size_t len) {
    struct oc_span head = oc_span_part(*in, 0, len < in->len ? len : in->len);

    *in = oc_span_part(*in, head.len, in->len - head.len);
    return head;
}

static inline uint8_t take_byte(struct oc_span *in) {
    return in->len > 0 ? take_bytes(in, 1).p[0] : 0;
}

/* Leaves a message as it is, or overwrites a part of it. Returns whether it did. */
static inline bool patch(struct oc_span *in, uint8_t *message, size_t len) {
    uint8_t mode = take_byte(in);

    if (mode < 128 || len == 0) {
        return false;
    }
    size_t at = take_byte(in) % len, most = mode % 16u + 1;
    struct oc_span bytes = take_bytes(in, most < len - at ? most : len - at);
    if (bytes.len > 0) {
        memcpy(message + at, bytes.p, bytes.len);
    }
    return true;
}

#endif
