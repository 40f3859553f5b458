/* The digests that a request gives for its body: Content-Digest and Repr-Digest (RFC 9530), and the
 * older Digest (RFC 3230) and Content-MD5 (RFC 1864). */
#ifndef OC_CORE_CODEC_HTTP_DIGEST_H
#define OC_CORE_CODEC_HTTP_DIGEST_H

#include "base/span.h"

enum oc_digest_kind {
    OC_DIGEST_MD5,
    OC_DIGEST_SHA1,
    OC_DIGEST_SHA256,
    OC_DIGEST_SHA512,
    OC_DIGEST_KINDS
};

#define OC_DIGEST_MAX 64u

/* All zero: none. */
struct oc_http_digests {
    uint8_t len[OC_DIGEST_KINDS]; /* 0: not given */
    uint8_t bytes[OC_DIGEST_KINDS][OC_DIGEST_MAX];
};

/* Adds one in base64. False: it is not a digest of this kind, or differs from one that was added.
 */
bool oc_http_digests_add(struct oc_http_digests *d, enum oc_digest_kind kind, struct oc_span text);
/* The same for a list such as "sha-256=:…:, md5=…". Other algorithms are skipped. */
bool oc_http_digests_add_list(struct oc_http_digests *d, struct oc_span list);

#endif
