/* Readers share a lock that only a reload takes alone. */
#include "object/membership/gossip_keys.h"

#include <errno.h>
#include <fcntl.h>
#include <openssl/rand.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/text.h"
#include "core/codec/base64.h"
#include "io/path.h"
#include "rpc/auth.h"

#define BLOCK_BYTES 16 /* what version 0 pads to */

struct oc_gossip_keys {
    char *path; /* or: */
    struct oc_auth *auth;
    pthread_rwlock_t lock; /* ring; a leaf */
    struct oc_gossip_ring ring;
    struct oc_envelope_cipher cipher;
};

/* ---- the file ---- */

static bool parse_key(struct oc_span text, struct oc_aead_key *ret) {
    uint8_t bytes[OC_AEAD_KEY_MAX * 2];
    size_t len;

    if (oc_base64_decoded_max(text.len) > sizeof bytes ||
        oc_base64_decode(bytes, text, &len) != 0 || (len != 16 && len != 24 && len != 32)) {
        return false;
    }
    memcpy(ret->bytes, bytes, len);
    ret->len = (uint8_t)len;
    explicit_bzero(bytes, sizeof bytes);
    return true;
}

int oc_gossip_ring_parse(struct oc_span text, struct oc_gossip_ring *ret, unsigned *ret_line) {
    struct oc_span s;

    *ret = (struct oc_gossip_ring){0};
    for (unsigned line = 1; oc_text_next_line(&text, &s); line++) {
        if (s.len == 0 || s.p[0] == '#') {
            continue;
        }
        *ret_line = line;
        if (ret->count == OC_GOSSIP_KEYS_MAX || !parse_key(s, &ret->keys[ret->count])) {
            return OC_E_INVALID;
        }
        ret->count++;
    }
    *ret_line = 0;
    return ret->count > 0 ? 0 : OC_E_INVALID;
}

static int refuse(struct oc_error *err, const char *path, const char *why) {
    return oc_error_set(err, OC_E_INVALID, "cannot use the gossip keys in '%.200s': %s", path, why);
}

static int64_t read_open_file(int fd, const char *path, uint8_t *dst, struct oc_error *err) {
    struct stat st;
    size_t len = 0;

    if (fstat(fd, &st) != 0 || !S_ISREG(st.st_mode)) {
        return refuse(err, path, "not a regular file");
    }
    /* The group may: Kubernetes gives a Secret to root and the pod's fsGroup, with mode 0440. */
    if ((st.st_mode & S_IRWXO) != 0) {
        return refuse(
            err, path,
            "it is accessible to all users (chmod 600, or defaultMode: 0440 in Kubernetes)");
    }
    while (len <= OC_GOSSIP_KEYS_FILE_MAX) {
        ssize_t n = read(fd, dst + len, OC_GOSSIP_KEYS_FILE_MAX + 1 - len);

        if (n < 0 && errno != EINTR) {
            return oc_error_errno(err, errno, "cannot read '%.200s'", path);
        }
        if (n == 0) {
            return (int64_t)len;
        }
        len += n > 0 ? (size_t)n : 0;
    }
    return refuse(err, path, "the file is too large");
}

static int load(const char *path, struct oc_gossip_ring *ret, struct oc_error *err) {
    uint8_t text[OC_GOSSIP_KEYS_FILE_MAX + 1];
    unsigned line = 0;
    int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);

    if (fd < 0) {
        return oc_error_errno(err, errno, "cannot read the gossip keys in '%.200s'", path);
    }
    int64_t len = read_open_file(fd, path, text, err);

    (void)close(fd); /* only read */
    int r =
        len < 0 ? (int)len : oc_gossip_ring_parse(oc_text_narrow(text, (size_t)len), ret, &line);

    explicit_bzero(text, sizeof text);
    if (len < 0 || r == 0) {
        return r;
    }
    return line == 0
               ? refuse(err, path, "the file contains no key")
               : oc_error_set(err, OC_E_INVALID,
                              "cannot use the gossip keys in '%.200s': line %u is not a base64 key "
                              "of 16, 24 or 32 bytes, or there are more than %u keys",
                              path, line, OC_GOSSIP_KEYS_MAX);
}

/* ---- seals ---- */

static int seal(void *ctx, struct oc_span aad, struct oc_span plain, struct oc_buf *out) {
    struct oc_gossip_keys *k = (struct oc_gossip_keys *)ctx;
    const uint8_t version = OC_GOSSIP_SEALED_VERSION;
    struct oc_aead_key key;

    pthread_rwlock_rdlock(&k->lock);
    key = k->ring.keys[0];
    pthread_rwlock_unlock(&k->lock);
    int r = oc_buf_append(out, &version, 1);

    if (r == 0) {
        r = oc_aead_seal(&key, aad, plain, out);
        out->len -= r != 0;
    }
    explicit_bzero(&key, sizeof key);
    return r;
}

/* The padding of version 0 (PKCS7) goes. It is behind the seal, so that its form tells nobody
 * anything. */
static int unpad(struct oc_buf *out, size_t start) {
    size_t len = out->len - start;
    size_t pad = len > 0 ? out->data[out->len - 1] : 0;

    if (pad == 0 || pad > BLOCK_BYTES || pad > len) {
        return OC_E_UNAUTHENTICATED;
    }
    out->len -= pad;
    return 0;
}

static int open_sealed(void *ctx, struct oc_span aad, struct oc_span sealed, struct oc_buf *out) {
    struct oc_gossip_keys *k = (struct oc_gossip_keys *)ctx;
    size_t start = out->len;
    int r = OC_E_UNAUTHENTICATED;

    if (sealed.len < 1 || sealed.p[0] > OC_GOSSIP_SEALED_VERSION) {
        return r;
    }
    pthread_rwlock_rdlock(&k->lock);
    for (unsigned i = 0; i < k->ring.count && r == OC_E_UNAUTHENTICATED; i++) {
        r = oc_aead_open(&k->ring.keys[i], aad, oc_span(sealed.p + 1, sealed.len - 1), out);
    }
    pthread_rwlock_unlock(&k->lock);
    return r == 0 && sealed.p[0] == 0 ? unpad(out, start) : r;
}

/* ---- seals under tokens ----
 *
 * During a rotation a sender cannot know which of its tokens the receiver has. So each message has
 * a random key, which is sealed under the key of each token: a version byte, OC_AUTH_PEER_TOKENS
 * slots, and the sealed message. Unused slots are zeros. */

#define TOKENS_VERSION    2
#define MESSAGE_KEY_BYTES 16u
#define SLOT_BYTES        ((size_t)MESSAGE_KEY_BYTES + OC_AEAD_EXTRA_BYTES)
#define SLOTS_BYTES       (OC_AUTH_PEER_TOKENS * SLOT_BYTES)

static const uint8_t unused_slot[SLOT_BYTES];

/* Returns how many; 0 when out of memory. */
static unsigned token_keys(const struct oc_gossip_keys *k,
                           struct oc_aead_key ret[OC_AUTH_PEER_TOKENS]) {
    struct oc_auth_macs macs;
    unsigned count =
        oc_auth_sign(k->auth, OC_SPAN_LIT("ocache gossip key"), &macs) ? macs.count : 0;

    for (unsigned i = 0; i < count; i++) {
        memcpy(ret[i].bytes, macs.v[i], OC_AUTH_MAC_BYTES);
        ret[i].len = OC_AUTH_MAC_BYTES;
    }
    explicit_bzero(&macs, sizeof macs);
    return count;
}

static int seal_under_tokens(void *ctx, struct oc_span aad, struct oc_span plain,
                             struct oc_buf *out) {
    const uint8_t version = TOKENS_VERSION;
    struct oc_aead_key keys[OC_AUTH_PEER_TOKENS], key = {.len = MESSAGE_KEY_BYTES};
    unsigned count = token_keys(ctx, keys);
    size_t start = out->len;
    int r = OC_E_INTERNAL;

    if (count > 0 && RAND_bytes(key.bytes, key.len) == 1) {
        r = oc_buf_append(out, &version, 1);
    }
    for (unsigned i = 0; i < OC_AUTH_PEER_TOKENS && r == 0; i++) {
        r = i < count ? oc_aead_seal(&keys[i], aad, oc_span(key.bytes, key.len), out)
                      : oc_buf_append(out, unused_slot, SLOT_BYTES);
    }
    if (r == 0) {
        r = oc_aead_seal(&key, aad, plain, out);
    }
    if (r != 0) {
        out->len = start;
    }
    explicit_bzero(keys, sizeof keys);
    explicit_bzero(&key, sizeof key);
    return r;
}

/* Appends the message's key. */
static int open_slots(const struct oc_gossip_keys *k, struct oc_span aad, const uint8_t *slots,
                      struct oc_buf *out) {
    struct oc_aead_key keys[OC_AUTH_PEER_TOKENS];
    unsigned count = token_keys(k, keys);
    int r = OC_E_UNAUTHENTICATED;

    for (size_t at = 0; at < SLOTS_BYTES && memcmp(slots + at, unused_slot, SLOT_BYTES) != 0;
         at += SLOT_BYTES) {
        for (unsigned i = 0; i < count && r == OC_E_UNAUTHENTICATED; i++) {
            r = oc_aead_open(&keys[i], aad, oc_span(slots + at, SLOT_BYTES), out);
        }
    }
    explicit_bzero(keys, sizeof keys);
    return r;
}

static int open_under_tokens(void *ctx, struct oc_span aad, struct oc_span sealed,
                             struct oc_buf *out) {
    struct oc_aead_key key = {.len = MESSAGE_KEY_BYTES};
    size_t start = out->len;

    if (sealed.len < 1 + SLOTS_BYTES || sealed.p[0] != TOKENS_VERSION) {
        return OC_E_UNAUTHENTICATED;
    }
    int r = open_slots(ctx, aad, sealed.p + 1, out);

    if (r != 0) {
        return r;
    }
    memcpy(key.bytes, out->data + start, key.len);
    explicit_bzero(out->data + start, key.len);
    out->len = start;
    r = oc_aead_open(&key, aad, oc_span_part(sealed, 1 + SLOTS_BYTES, sealed.len - 1 - SLOTS_BYTES),
                     out);
    explicit_bzero(&key, sizeof key);
    return r;
}

/* ---- life ---- */

int oc_gossip_keys_new(const char *path, struct oc_gossip_keys **ret, struct oc_error *err) {
    struct oc_gossip_keys *k = (struct oc_gossip_keys *)calloc(1, sizeof *k);

    if (k == NULL || (k->path = oc_path_dup(path)) == NULL) {
        free(k);
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for the gossip keys");
    }
    int r = load(k->path, &k->ring, err);

    if (r != 0) {
        free(k->path);
        free(k);
        return r;
    }
    pthread_rwlock_init(&k->lock, NULL);
    k->cipher = (struct oc_envelope_cipher){.seal = seal, .open = open_sealed, .ctx = k};
    *ret = k;
    return 0;
}

int oc_gossip_keys_derive(struct oc_auth *auth, struct oc_gossip_keys **ret, struct oc_error *err) {
    struct oc_gossip_keys *k = (struct oc_gossip_keys *)calloc(1, sizeof *k);

    if (k == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for the gossip keys");
    }
    k->auth = auth;
    pthread_rwlock_init(&k->lock, NULL);
    k->cipher = (struct oc_envelope_cipher){
        .seal = seal_under_tokens, .open = open_under_tokens, .ctx = k, .more_bytes = SLOTS_BYTES};
    *ret = k;
    return 0;
}

int oc_gossip_keys_reload(struct oc_gossip_keys *k, struct oc_error *err) {
    if (k->auth != NULL) {
        return 0;
    }
    struct oc_gossip_ring ring;
    int r = load(k->path, &ring, err);

    if (r == 0) {
        pthread_rwlock_wrlock(&k->lock);
        k->ring = ring;
        pthread_rwlock_unlock(&k->lock);
    }
    explicit_bzero(&ring, sizeof ring);
    return r;
}

void oc_gossip_keys_free(struct oc_gossip_keys *k) {
    if (k == NULL) {
        return;
    }
    pthread_rwlock_destroy(&k->lock);
    explicit_bzero(&k->ring, sizeof k->ring);
    free(k->path);
    free(k);
}

const struct oc_envelope_cipher *oc_gossip_keys_cipher(const struct oc_gossip_keys *k) {
    return &k->cipher;
}
