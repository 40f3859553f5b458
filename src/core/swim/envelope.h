/* What is around a packet's or a stream's payload besides the transport: a label that keeps
 * clusters apart, and encryption. Both are set from outside; the cipher is a hook, because core
 * links no crypto library. */
#ifndef OC_CORE_SWIM_ENVELOPE_H
#define OC_CORE_SWIM_ENVELOPE_H

#include "base/mem.h"
#include "core/codec/memberlist.h"

#define OC_ENVELOPE_SEAL_BYTES 29 /* version, nonce, tag of AES-GCM */

/* Seal appends the sealed form of `plain` to *out, open appends the plain form of `sealed`; both
 * authenticate `aad` along. 0, or OC_E_UNAUTHENTICATED, or OC_E_EXHAUSTED. Open tries every key of
 * the ring. */
struct oc_envelope_cipher {
    int (*seal)(void *ctx, struct oc_span aad, struct oc_span plain, struct oc_buf *out);
    int (*open)(void *ctx, struct oc_span aad, struct oc_span sealed, struct oc_buf *out);
    void *ctx;
    size_t more_bytes; /* that seal adds to each message, beyond OC_ENVELOPE_SEAL_BYTES */
};

struct oc_envelope {
    struct oc_span label;                    /* at most OC_ML_LABEL_MAX bytes; empty: none */
    const struct oc_envelope_cipher *cipher; /* NULL: in the clear */
    uint64_t wrong_label;
    uint64_t not_authentic;
};

/* What a packet grows by: for oc_swim_config.packet_overhead_bytes. */
size_t oc_envelope_overhead(const struct oc_envelope *e);

/* Append the packet's bytes: label, then the payload, sealed if there is a cipher. */
int oc_envelope_packet_put(const struct oc_envelope *e, struct oc_span payload, struct oc_buf *out);
/* The payload of a packet: points into it, or into *plain, which is emptied before. A packet of
 * another label (none included) or one that is not authentic is OC_E_UNAUTHENTICATED: drop it. */
int oc_envelope_packet_open(struct oc_envelope *e, struct oc_span packet, struct oc_buf *plain,
                            struct oc_span *ret);

/* Streams: the initiator writes the label once, then its message; the responder answers without a
 * label. With a cipher each message is 0a, its sealed length in 32 bits, the sealed bytes; those
 * five bytes and the label are authenticated along. */
int oc_envelope_stream_put(const struct oc_envelope *e, struct oc_span message, bool initiator,
                           struct oc_buf *out);
/* `so_far`: what came on the connection behind the transport's type byte. 0: *ret is the plain
 * stream so far (without cipher it may grow: ask oc_ml_scan), OC_AGAIN: more is needed, or
 * OC_E_UNAUTHENTICATED, or OC_E_EXHAUSTED beyond max_bytes. */
int oc_envelope_stream_open(struct oc_envelope *e, struct oc_span so_far, bool from_initiator,
                            size_t max_bytes, struct oc_buf *plain, struct oc_span *ret);

#endif
