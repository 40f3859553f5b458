/* The two RFCs differ only in the colons around the base64, so either form is read anywhere. */
#include "core/codec/http_digest.h"

#include "base/text.h"
#include "core/codec/base64.h"

static const struct {
    const char *name;
    uint8_t len;
} kinds[OC_DIGEST_KINDS] = {
    [OC_DIGEST_MD5] = {"md5", 16},
    [OC_DIGEST_SHA1] = {"sha", 20},
    [OC_DIGEST_SHA256] = {"sha-256", 32},
    [OC_DIGEST_SHA512] = {"sha-512", 64},
};

bool oc_http_digests_add(struct oc_http_digests *d, enum oc_digest_kind kind, struct oc_span text) {
    uint8_t bytes[OC_DIGEST_MAX + 8];
    size_t len = 0;

    if (text.len >= 2 && text.p[0] == ':' && text.p[text.len - 1] == ':') {
        text = oc_span_part(text, 1, text.len - 2);
    }
    if (oc_base64_decoded_max(text.len) > sizeof bytes ||
        oc_base64_decode(bytes, text, &len) != 0 || len != kinds[kind].len ||
        (d->len[kind] > 0 && memcmp(d->bytes[kind], bytes, len) != 0)) {
        return false;
    }
    memcpy(d->bytes[kind], bytes, len);
    d->len[kind] = kinds[kind].len;
    return true;
}

bool oc_http_digests_add_list(struct oc_http_digests *d, struct oc_span list) {
    while (list.len > 0) {
        struct oc_span member = oc_text_cut(&list, ',');
        struct oc_span name = oc_span_trim(oc_text_cut(&member, '='));
        struct oc_span value = oc_span_trim(oc_text_cut(&member, ';')); /* parameters follow */

        for (enum oc_digest_kind kind = 0; kind < OC_DIGEST_KINDS; kind++) {
            if (oc_text_is(name, oc_span_str(kinds[kind].name)) &&
                !oc_http_digests_add(d, kind, value)) {
                return false;
            }
        }
    }
    return true;
}
