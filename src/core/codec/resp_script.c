/* The table of scripts. tests/e2e/test_frameworks.py checks it against the frameworks. */
#include "core/codec/resp_script.h"

/* SHA1_Init and its kin only compute. Their successor, EVP, reads a configuration file, which core
 * must not do. It also allocates, and a queued script must be recognized again without fail. */
#define OPENSSL_SUPPRESS_DEPRECATED
#include <openssl/sha.h>

#include "base/check.h"
#include "base/text.h"

#define TEXT_MAX 1024u /* no known script is longer */

static const struct oc_resp_script scripts[] = {
    /* django-redis: incr and decr. After an error it would silently get and set instead. */
    {"f4a7da3e5d8ea3b46642af08427151cae0190400", OC_SCRIPT_INCRBY_IF_PRESENT},
    {"4d15273b16b10c15e1d9202cbe93c959ab7d250b", OC_SCRIPT_INCRBY},
    /* redis-py: Lock.release, which django-redis and dogpile.cache use too */
    {"c3f8721cbb97f72bc19e972846bd7aaf91901658", OC_SCRIPT_DELIFEQ},
    /* redis-py 3.5 to 7.1 and valkey-py, and then redis-py 8.2: Lock.extend and Lock.reacquire */
    {"a4e8783852e6b949f9ef3a97212805108459a890", OC_SCRIPT_EXTEND},
    {"1cac51482acf5858da00f6d685d68f886cd6b6b2", OC_SCRIPT_REACQUIRE},
    {"f335028e570b0f7f958d558097d9857b8dd9b09b", OC_SCRIPT_EXTEND_IF_POSITIVE},
    {"86adac77e1e4eac7090cbbe12386ad98a2b4124c", OC_SCRIPT_REACQUIRE_IF_POSITIVE},
    /* aiocache: RedLock and OptimisticLock */
    {"ae3671744a5dbb24ea37ef607b8b10ac7856d43e", OC_SCRIPT_DELIFEQ},
    {"782e993d12091daacc7a3164ddf5c4624fe56042", OC_SCRIPT_SET_IFEQ},
    /* Laravel: the release of a lock, and add */
    {"647c65a442733a1aa440f99908d249d13b4d6c4a", OC_SCRIPT_DELIFEQ},
    {"a08c9c69b7c07ae2485190873b90d128a23e502d", OC_SCRIPT_SETEX_IF_ABSENT},
    /* phpredis: the release of a session's lock */
    {"b70c2384248f88e6b75b9f89241a180f856ad852", OC_SCRIPT_DELIFEQ},
};

const struct oc_resp_script *oc_resp_script_find(struct oc_span digest) {
    for (size_t i = 0; i < OC_ARRAY_LEN(scripts); i++) {
        if (oc_text_is(digest, oc_span_str(scripts[i].digest))) {
            return &scripts[i];
        }
    }
    return NULL;
}

const struct oc_resp_script *oc_resp_script_find_text(struct oc_span text) {
    static const char digits[] = "0123456789abcdef";
    uint8_t digest[SHA_DIGEST_LENGTH];
    char hex[2 * SHA_DIGEST_LENGTH];
    SHA_CTX sha;

    if (text.len > TEXT_MAX) {
        return NULL;
    }
    OC_CHECK(SHA1_Init(&sha) == 1);
    OC_CHECK(SHA1_Update(&sha, text.p, text.len) == 1);
    OC_CHECK(SHA1_Final(digest, &sha) == 1);
    for (size_t i = 0; i < sizeof digest; i++) {
        hex[2 * i] = digits[digest[i] >> 4];
        hex[2 * i + 1] = digits[digest[i] & 15];
    }
    return oc_resp_script_find(oc_span(hex, sizeof hex));
}
