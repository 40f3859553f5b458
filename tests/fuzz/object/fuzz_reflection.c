/* Server reflection: whatever is asked, the answer is an error code or a message that parses,
 * carries the request, holds exactly one kind of response and stays within its bound; and the same
 * question has the same answer. */
#include "base/check.h"
#include "core/codec/pb.h"
#include "object/node/service.h"
#include "rpc/reflection.h"
#include "rpc/reflection_set.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void check_answer(struct oc_span request, struct oc_span answer) {
    struct oc_pb_reader r = oc_pb_reader(answer);
    struct oc_pb_field f;
    unsigned originals = 0, responses = 0;
    int more;

    while ((more = oc_pb_next(&r, &f)) == 1) {
        OC_CHECK(f.wire == OC_PB_LEN);
        if (f.number == 2) {
            OC_CHECK(oc_span_equal(f.bytes, request));
            originals++;
        } else if (f.number != 1) {
            OC_CHECK(f.number >= 4 && f.number <= 7);
            responses++;
        }
    }
    OC_CHECK(more == 0 && originals == 1 && responses == 1);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct oc_span request = oc_span(data, size);
    struct oc_reflection what = oc_svc_reflection(size % 2 == 0);
    struct oc_buf answer, again;

    if (size > OC_REFLECTION_REQUEST_MAX) {
        return 0;
    }
    oc_buf_init(&answer, OC_REFLECTION_ANSWER_MAX);
    oc_buf_init(&again, OC_REFLECTION_ANSWER_MAX);
    int e = oc_reflection_answer(&what, request, &answer);
    OC_CHECK(e == OC_OK || e == OC_E_INVALID);
    OC_CHECK(oc_reflection_answer(&what, request, &again) == e);
    if (e == OC_OK) {
        OC_CHECK(oc_span_equal(oc_buf_span(&answer), oc_buf_span(&again)));
        check_answer(request, oc_buf_span(&answer));
    }
    /* The lookups themselves, in a set that is anything at all. */
    struct oc_span files[4], file;
    struct oc_span half = oc_span(data, size / 2);
    struct oc_span rest = oc_span(size == 0 ? NULL : data + half.len, size - half.len);
    (void)oc_message_exists(half, rest);
    if (oc_file_by_symbol(half, rest, &file) || oc_file_by_name(half, rest, &file)) {
        size_t n = oc_file_closure(half, file, files, 4);

        OC_CHECK(n >= 1 && n <= 4);
    }
    oc_buf_done(&answer);
    oc_buf_done(&again);
    return 0;
}
