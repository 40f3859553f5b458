/* Labels and seals around payloads. */
#include "core/swim/envelope.h"

#include "base/check.h"
#include "base/err.h"

#define STREAM_HEAD 5

static size_t seal_bytes(const struct oc_envelope *e) {
    return e->cipher != NULL ? OC_ENVELOPE_SEAL_BYTES + e->cipher->more_bytes : 0;
}

size_t oc_envelope_overhead(const struct oc_envelope *e) {
    return (e->label.len > 0 ? e->label.len + 2 : 0) + seal_bytes(e);
}

static int put_label(const struct oc_envelope *e, struct oc_buf *out) {
    size_t n = oc_ml_label_put(e->label, NULL, 0);
    int r = oc_buf_reserve(out, n);

    if (r == OC_OK && n > 0) {
        (void)oc_ml_label_put(e->label, out->data + out->len, n);
        out->len += n;
    }
    return r;
}

int oc_envelope_packet_put(const struct oc_envelope *e, struct oc_span payload,
                           struct oc_buf *out) {
    int r = put_label(e, out);

    if (r != OC_OK) {
        return r;
    }
    return e->cipher == NULL ? oc_buf_append(out, payload.p, payload.len)
                             : e->cipher->seal(e->cipher->ctx, e->label, payload, out);
}

static int take_label(struct oc_envelope *e, struct oc_span *s, struct oc_span expected) {
    struct oc_span label;

    if (oc_ml_label_peel(s, &label) != OC_OK || !oc_span_equal(label, expected)) {
        e->wrong_label++;
        return OC_E_UNAUTHENTICATED;
    }
    return OC_OK;
}

static int open_seal(struct oc_envelope *e, struct oc_span aad, struct oc_span sealed,
                     struct oc_buf *plain, struct oc_span *ret) {
    plain->len = 0;
    int r = e->cipher->open(e->cipher->ctx, aad, sealed, plain);

    if (r != OC_OK) {
        e->not_authentic++;
        return r;
    }
    *ret = oc_buf_span(plain);
    return OC_OK;
}

int oc_envelope_packet_open(struct oc_envelope *e, struct oc_span packet, struct oc_buf *plain,
                            struct oc_span *ret) {
    int r = take_label(e, &packet, e->label);

    if (r != OC_OK) {
        return r;
    }
    if (e->cipher != NULL) {
        return open_seal(e, e->label, packet, plain, ret);
    }
    *ret = packet;
    return OC_OK;
}

/* Five bytes and the label: what a stream's seal authenticates along. */
static size_t stream_aad(const struct oc_envelope *e, uint32_t sealed_len,
                         uint8_t dst[STREAM_HEAD + OC_ML_LABEL_MAX]) {
    OC_CHECK(e->label.len <= OC_ML_LABEL_MAX);
    dst[0] = OC_ML_ENCRYPT;
    oc_store32(dst + 1, __builtin_bswap32(sealed_len));
    if (e->label.len > 0) {
        memcpy(dst + STREAM_HEAD, e->label.p, e->label.len);
    }
    return STREAM_HEAD + e->label.len;
}

int oc_envelope_stream_put(const struct oc_envelope *e, struct oc_span message, bool initiator,
                           struct oc_buf *out) {
    uint8_t aad[STREAM_HEAD + OC_ML_LABEL_MAX];
    int r = initiator ? put_label(e, out) : OC_OK;

    if (r != OC_OK || e->cipher == NULL) {
        return r == OC_OK ? oc_buf_append(out, message.p, message.len) : r;
    }
    if (message.len > UINT32_MAX - seal_bytes(e)) {
        return OC_E_EXHAUSTED;
    }
    size_t n = stream_aad(e, (uint32_t)(message.len + seal_bytes(e)), aad);

    r = oc_buf_append(out, aad, STREAM_HEAD);
    return r == OC_OK ? e->cipher->seal(e->cipher->ctx, oc_span(aad, n), message, out) : r;
}

/* Whether the label's header is still incomplete. */
static bool label_cut(struct oc_span s) {
    return s.len == 0 || (s.p[0] == OC_ML_LABEL && (s.len < 2 || s.len - 2 < s.p[1]));
}

int oc_envelope_stream_open(struct oc_envelope *e, struct oc_span so_far, bool from_initiator,
                            size_t max_bytes, struct oc_buf *plain, struct oc_span *ret) {
    uint8_t aad[STREAM_HEAD + OC_ML_LABEL_MAX];

    if (label_cut(so_far)) {
        return OC_AGAIN;
    }
    int r = take_label(e, &so_far, from_initiator ? e->label : OC_SPAN_EMPTY);

    if (r != OC_OK) {
        return r;
    }
    if (e->cipher == NULL) {
        *ret = so_far;
        return so_far.len > max_bytes ? OC_E_EXHAUSTED : OC_OK;
    }
    if (so_far.len < STREAM_HEAD) {
        return OC_AGAIN;
    }
    uint32_t len = __builtin_bswap32(oc_load32(so_far.p + 1));

    if (so_far.p[0] != OC_ML_ENCRYPT) {
        e->not_authentic++;
        return OC_E_UNAUTHENTICATED;
    }
    if (len > max_bytes) {
        return OC_E_EXHAUSTED;
    }
    if (so_far.len - STREAM_HEAD < len) {
        return OC_AGAIN;
    }
    size_t n = stream_aad(e, len, aad);

    return open_seal(e, oc_span(aad, n), oc_span(so_far.p + STREAM_HEAD, len), plain, ret);
}
