/* Requests of the Redis protocol. Fed in pieces, and with an argument skipped, the parser must find
 * what it finds in the whole input. The arguments also serve as integers and patterns. */
#include <stdlib.h>

#include "base/check.h"
#include "core/codec/resp.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

#define PATTERN_MAX OC_RESP_GLOB_MAX

static uint8_t scratch[OC_RESP_SCRATCH_BYTES], other_scratch[OC_RESP_SCRATCH_BYTES];

static void check_same(struct oc_resp_args a, struct oc_resp_args b) {
    OC_CHECK(a.left == b.left);
    while (a.left > 0) {
        OC_CHECK(oc_span_equal(oc_resp_next(&a), oc_resp_next(&b)));
    }
}

static void use_arguments(struct oc_resp_args args) {
    struct oc_span before = OC_SPAN_EMPTY;

    while (args.left > 0) {
        struct oc_span arg = oc_resp_next(&args);
        uint8_t prefix[PATTERN_MAX];
        int64_t start, end;
        uint64_t from, to;

        OC_CHECK(oc_resp_command_name(oc_resp_command_find(arg)) != NULL);
        if (oc_resp_integer(before, &start) && oc_resp_integer(arg, &end)) {
            oc_resp_range(start, end, args.left, &from, &to);
            OC_CHECK(from <= to && to <= args.left);
        }
        if (before.len <= PATTERN_MAX) {
            struct oc_resp_glob glob;

            oc_resp_glob_compile(before, oc_span(prefix, oc_resp_glob_prefix(before, prefix)),
                                 &glob);
            OC_CHECK(oc_resp_glob_run(&glob, arg) == oc_resp_glob_match(before, arg));
        }
        before = arg;
    }
}

static void check_skipping(struct oc_resp_parser p, const struct oc_resp_frame *partial,
                           struct oc_span in, struct oc_resp_frame whole) {
    size_t at = partial->len + (size_t)partial->open_len;
    struct oc_resp_frame rest;

    OC_CHECK(partial->args.left + partial->missing == whole.args.left);
    for (uint32_t i = 0; i < partial->args.left; i++) {
        (void)oc_resp_next(&whole.args); /* before the skipped one */
    }
    OC_CHECK(oc_resp_next(&whole.args).len == partial->open_len);
    oc_resp_skip(&p);
    OC_CHECK(oc_resp_parse(&p, oc_span(in.p + at, in.len - at), other_scratch, &rest) ==
             OC_RESP_WHOLE);
    OC_CHECK(at + rest.len == whole.len);
    check_same(rest.args, whole.args);
}

/* Each piece is a heap copy of its own, so that reading past it is found. */
static void check_in_pieces(struct oc_span in, enum oc_resp_status expected,
                            const struct oc_resp_frame *whole) {
    enum oc_resp_status status = OC_RESP_PARTIAL;
    struct oc_resp_parser p = {0};
    bool skipped = false;

    for (size_t len = 0; status == OC_RESP_PARTIAL && len < in.len;) {
        struct oc_resp_frame frame;

        len += 1 + len / 32;
        len = len < in.len ? len : in.len;
        uint8_t *copy = malloc(len);

        OC_CHECK(copy != NULL);
        status = oc_resp_parse(&p, oc_span(memcpy(copy, in.p, len), len), other_scratch, &frame);
        if (status == OC_RESP_WHOLE) {
            OC_CHECK(expected == OC_RESP_WHOLE && frame.len == whole->len);
            check_same(frame.args, whole->args);
        } else if (expected == OC_RESP_WHOLE && frame.open_len > 0 && !skipped) {
            check_skipping(p, &frame, in, *whole);
            skipped = true;
        }
        free(copy);
    }
    OC_CHECK(status == expected);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    for (struct oc_span in = oc_span(data, size); in.len > 0;) {
        struct oc_resp_parser p = {0};
        struct oc_resp_frame frame;
        enum oc_resp_status status = oc_resp_parse(&p, in, scratch, &frame);

        check_in_pieces(in, status, &frame);
        if (status != OC_RESP_WHOLE) {
            OC_CHECK(status == OC_RESP_PARTIAL || frame.error != NULL);
            break;
        }
        OC_CHECK(frame.len > 0 && frame.len <= in.len);
        use_arguments(frame.args);
        in = oc_span(in.p + frame.len, in.len - frame.len);
    }
    return 0;
}
