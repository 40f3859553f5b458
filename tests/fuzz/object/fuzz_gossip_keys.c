/* The text of a file of keys, and packets and streams that come sealed, or pretend to: nothing that
 * was not sealed by us opens, whatever it is. The first byte says which. */
#include <string.h>

#include "base/check.h"
#include "object/membership/gossip_keys.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static struct oc_aead_key key = {.bytes = "0123456789abcdef", .len = 16};

static int seal(void *ctx, struct oc_span aad, struct oc_span plain, struct oc_buf *out) {
    (void)ctx;
    return oc_aead_seal(&key, aad, plain, out);
}

static int open_sealed(void *ctx, struct oc_span aad, struct oc_span sealed, struct oc_buf *out) {
    (void)ctx;
    return oc_aead_open(&key, aad, sealed, out);
}

static void text(struct oc_span input) {
    struct oc_gossip_ring ring;
    unsigned line = 1;
    int r = oc_gossip_ring_parse(input, &ring, &line);

    OC_CHECK(ring.count <= OC_GOSSIP_KEYS_MAX);
    if (r == 0) {
        OC_CHECK(ring.count > 0 && line == 0);
    }
    for (unsigned i = 0; i < ring.count; i++) {
        OC_CHECK(ring.keys[i].len == 16 || ring.keys[i].len == 24 || ring.keys[i].len == 32);
    }
}

static void wire(struct oc_span input, bool labelled, bool sealed, bool initiator) {
    static const struct oc_envelope_cipher cipher = {.seal = seal, .open = open_sealed};
    struct oc_envelope e = {.label = labelled ? OC_SPAN_LIT("lbl") : OC_SPAN_EMPTY,
                            .cipher = sealed ? &cipher : NULL};
    struct oc_buf plain, again;
    struct oc_span got = OC_SPAN_EMPTY;

    oc_buf_init(&plain, 1 << 20);
    oc_buf_init(&again, 1 << 20);
    int r = oc_envelope_packet_open(&e, input, &plain, &got);
    OC_CHECK(r != 0 || !sealed); /* nobody guesses a tag */
    if (r == 0) {
        OC_CHECK(oc_envelope_packet_put(&e, got, &again) == 0);
        OC_CHECK(oc_span_equal(oc_buf_span(&again), input));
    }
    r = oc_envelope_stream_open(&e, input, initiator, 1 << 16, &plain, &got);
    OC_CHECK(r != 0 || (!sealed && got.len <= input.len));
    oc_buf_done(&plain);
    oc_buf_done(&again);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    if (size == 0) {
        return 0;
    }
    struct oc_span rest = oc_span(data + 1, size - 1);

    if ((data[0] & 8) != 0) {
        text(rest);
    } else {
        wire(rest, (data[0] & 1) != 0, (data[0] & 2) != 0, (data[0] & 4) != 0);
    }
    return 0;
}
