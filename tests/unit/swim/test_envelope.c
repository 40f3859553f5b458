/* Labels and seals, with a cipher for tests. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <cmocka.h>

#include "base/err.h"
#include "core/swim/envelope.h"

#define S(lit) OC_SPAN_LIT(lit)

/* A cipher for tests: xor, and the sum of data and aad as the tag. */
static int toy_seal(void *ctx, struct oc_span aad, struct oc_span plain, struct oc_buf *out) {
    uint8_t b[OC_ENVELOPE_SEAL_BYTES] = {1};
    uint8_t sum = 0;

    (void)ctx;
    for (size_t i = 0; i < aad.len; i++) {
        sum = (uint8_t)(sum * 3 + aad.p[i]);
    }
    for (size_t i = 0; i < plain.len; i++) {
        sum = (uint8_t)(sum * 3 + plain.p[i]);
    }
    b[1] = sum;
    int r = oc_buf_append(out, b, sizeof b);

    for (size_t i = 0; i < plain.len && r == OC_OK; i++) {
        uint8_t c = plain.p[i] ^ 0x55;

        r = oc_buf_append(out, &c, 1);
    }
    return r;
}

static int toy_open(void *ctx, struct oc_span aad, struct oc_span sealed, struct oc_buf *out) {
    struct oc_buf again;

    (void)ctx;
    for (size_t i = OC_ENVELOPE_SEAL_BYTES; i < sealed.len; i++) {
        uint8_t c = sealed.p[i] ^ 0x55;

        assert_int_equal(oc_buf_append(out, &c, 1), OC_OK);
    }
    oc_buf_init(&again, 1 << 16);
    assert_int_equal(toy_seal(NULL, aad, oc_buf_span(out), &again), OC_OK);
    bool same = oc_span_equal(oc_buf_span(&again), sealed);

    oc_buf_done(&again);
    return same ? OC_OK : OC_E_UNAUTHENTICATED;
}

static const struct oc_envelope_cipher toy = {.seal = toy_seal, .open = toy_open};

static void test_envelope(void **state) {
    struct oc_envelope plain = {.label = OC_SPAN_EMPTY};
    struct oc_envelope labelled = {.label = S("lbl")};
    struct oc_envelope sealed = {.label = S("lbl"), .cipher = &toy};
    struct oc_envelope *all[] = {&plain, &labelled, &sealed};
    struct oc_span got;
    struct oc_buf out, scratch;

    (void)state;
    oc_buf_init(&out, 1 << 16);
    oc_buf_init(&scratch, 1 << 16);
    for (size_t i = 0; i < 3; i++) {
        out.len = 0;
        assert_int_equal(oc_envelope_packet_put(all[i], S("message"), &out), OC_OK);
        assert_int_equal(out.len, 7 + oc_envelope_overhead(all[i]));
        for (size_t j = 0; j < 3; j++) {
            int r = oc_envelope_packet_open(all[j], oc_buf_span(&out), &scratch, &got);

            /* An open reader of another label drops it; 1.6: so does one without a label. A
             * labelled reader without the key cannot know that the bytes are sealed. */
            if (i == j) {
                assert_int_equal(r, OC_OK);
                assert_true(oc_span_equal(got, S("message")));
            } else if (!(j == 1 && i == 2)) {
                assert_int_equal(r, OC_E_UNAUTHENTICATED);
            }
        }
        /* Streams: every prefix asks for more or is the plain beginning. */
        out.len = 0;
        assert_int_equal(oc_envelope_stream_put(all[i], S("message"), true, &out), OC_OK);
        int r = OC_AGAIN;

        for (size_t n = 0; n < out.len; n++) {
            r = oc_envelope_stream_open(all[i], oc_span(out.data, n), true, 100, &scratch, &got);
            assert_true(r == OC_AGAIN || (i < 2 && r == OC_OK && got.len < 7));
        }
        assert_int_equal(
            oc_envelope_stream_open(all[i], oc_buf_span(&out), true, 100, &scratch, &got), OC_OK);
        assert_true(oc_span_equal(got, S("message")));
        /* The answer has no label. */
        out.len = 0;
        assert_int_equal(oc_envelope_stream_put(all[i], S("answer"), false, &out), OC_OK);
        assert_int_equal(
            oc_envelope_stream_open(all[i], oc_buf_span(&out), false, 100, &scratch, &got), OC_OK);
        assert_true(oc_span_equal(got, S("answer")));
    }
    /* Damage, and a length beyond the bound. */
    out.len = 0;
    assert_int_equal(oc_envelope_packet_put(&sealed, S("message"), &out), OC_OK);
    out.data[out.len - 1] ^= 1;
    assert_int_equal(oc_envelope_packet_open(&sealed, oc_buf_span(&out), &scratch, &got),
                     OC_E_UNAUTHENTICATED);
    assert_int_equal(oc_envelope_stream_open(&sealed, S("\xf4\x03lbl\x0a\x7f\xff\xff\xff"), true,
                                             1000, &scratch, &got),
                     OC_E_EXHAUSTED);
    assert_int_equal(
        oc_envelope_stream_open(&sealed, S("\xf4\x03lbl\x06...."), true, 1000, &scratch, &got),
        OC_E_UNAUTHENTICATED);
    oc_buf_done(&out);
    oc_buf_done(&scratch);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_envelope),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
