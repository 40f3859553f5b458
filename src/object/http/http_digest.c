/* A body is hashed as it arrives, and compared with its digests before anything is stored. */
#include <openssl/evp.h>

#include "core/codec/http_digest.h"
#include "object/http/http_api.h"

struct oc_svc_http_digest {
    struct oc_http_digests wanted;
    EVP_MD_CTX *states[OC_DIGEST_KINDS];
};

/* False: refused. */
static bool start_hashing(struct oc_svc_http *h, const struct oc_http_digests *wanted) {
    const EVP_MD *const algorithms[OC_DIGEST_KINDS] = {[OC_DIGEST_MD5] = EVP_md5(),
                                                       [OC_DIGEST_SHA1] = EVP_sha1(),
                                                       [OC_DIGEST_SHA256] = EVP_sha256(),
                                                       [OC_DIGEST_SHA512] = EVP_sha512()};
    struct oc_svc_http_digest *d = oc_arena_alloc(oc_call_arena(h->call), sizeof *d);
    bool ok = d != NULL, any = false;

    if (ok) {
        *d = (struct oc_svc_http_digest){.wanted = *wanted};
        h->digest = d;
    }
    for (size_t i = 0; ok && i < OC_DIGEST_KINDS; i++) {
        if (wanted->len[i] > 0) {
            d->states[i] = EVP_MD_CTX_new();
            ok = d->states[i] != NULL && EVP_DigestInit_ex(d->states[i], algorithms[i], NULL) == 1;
            any = true;
        }
    }
    if (!ok) {
        oc_svc_http_refuse(h, OC_E_INTERNAL, "cannot compute the body's digest");
    } else if (!any) {
        oc_svc_http_warn(h, "the digest is not checked: use sha-256 or sha-512");
    }
    return ok;
}

bool oc_svc_http_digest_begin(struct oc_svc_http *h) {
    static const char *const lists[] = {"content-digest", "repr-digest", "digest"};
    struct oc_span md5 = oc_call_header(h->call, "content-md5");
    struct oc_http_digests wanted = {0};
    bool given = md5.len > 0, valid = !given || oc_http_digests_add(&wanted, OC_DIGEST_MD5, md5);

    for (size_t i = 0; i < OC_ARRAY_LEN(lists); i++) {
        struct oc_span list = oc_call_header_list(h->call, lists[i]);

        given = given || list.len > 0;
        valid = valid && oc_http_digests_add_list(&wanted, list);
    }
    if (!valid) {
        oc_svc_http_refuse(h, OC_E_INVALID,
                           "a digest is malformed or contradicts another: write it in base64, as "
                           "in Content-Digest: sha-256=:BASE64:");
    }
    return valid && (!given || start_hashing(h, &wanted));
}

void oc_svc_http_digest_piece(struct oc_svc_http *h, struct oc_span bytes) {
    for (size_t i = 0; h->digest != NULL && i < OC_DIGEST_KINDS; i++) {
        if (h->digest->states[i] != NULL) { /* a failure shows as a mismatch */
            (void)EVP_DigestUpdate(h->digest->states[i], bytes.p, bytes.len);
        }
    }
}

bool oc_svc_http_digest_matches(struct oc_svc_http *h) {
    const struct oc_svc_http_digest *d = h->digest;
    uint8_t got[EVP_MAX_MD_SIZE];

    for (size_t i = 0; d != NULL && i < OC_DIGEST_KINDS; i++) {
        if (d->states[i] != NULL && (EVP_DigestFinal_ex(d->states[i], got, NULL) != 1 ||
                                     memcmp(got, d->wanted.bytes[i], d->wanted.len[i]) != 0)) {
            return false;
        }
    }
    return true;
}

void oc_svc_http_digest_done(struct oc_svc_http *h) {
    for (size_t i = 0; h->digest != NULL && i < OC_DIGEST_KINDS; i++) {
        EVP_MD_CTX_free(OC_TAKE(h->digest->states[i]));
    }
}
