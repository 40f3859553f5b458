/* Names in the KV cache: of blocks, and of the things that have a random identity. */
#ifndef OC_CORE_KV_BLOCK_KEY_H
#define OC_CORE_KV_BLOCK_KEY_H

#include "base/hash.h"
#include "base/span.h"

#define OC_KV_HASH_MAX 255u

/* A namespace: the SHA-256 of tenant, identity and geometry. */
struct oc_kv_digest {
    uint8_t bytes[32];
};

/* 128 random bits: an incarnation, a transfer window, a read token. All zero means none. */
struct oc_kv_uuid {
    uint8_t bytes[16];
};

static inline bool oc_kv_uuid_equal(const struct oc_kv_uuid *a, const struct oc_kv_uuid *b) {
    return memcmp(a, b, sizeof *a) == 0;
}

/* Reads one from a message. False if it has the wrong length or is all zero. */
static inline bool oc_kv_uuid_parse(struct oc_span bytes, struct oc_kv_uuid *ret) {
    if (bytes.len != sizeof *ret || (oc_load64(bytes.p) | oc_load64(bytes.p + 8)) == 0) {
        return false;
    }
    memcpy(ret, bytes.p, sizeof *ret);
    return true;
}

/* A list of block hashes, borrowed: their lengths (1 to 255), and their bytes one after another.
 * Messages carry the same two arrays, so decoding allocates nothing per hash. */
struct oc_kv_keys {
    const uint8_t *lengths;
    const uint8_t *hashes;
    size_t count;
};

/* False if a length is 0 or the lengths do not add up to the bytes. */
static inline bool oc_kv_keys_parse(struct oc_span lengths, struct oc_span hashes,
                                    struct oc_kv_keys *ret) {
    size_t total = 0;
    bool empty = false;

    for (size_t i = 0; i < lengths.len; i++) {
        total += lengths.p[i];
        if (lengths.p[i] == 0) {
            empty = true;
        }
    }
    *ret = (struct oc_kv_keys){lengths.p, hashes.p, lengths.len};
    return !empty && total == hashes.len;
}

/* Of a list that is not empty. */
static inline struct oc_span oc_kv_keys_first(struct oc_kv_keys keys) {
    return oc_span(keys.hashes, keys.lengths[0]);
}

/* Removes and returns the first hash of a list that is not empty. */
static inline struct oc_span oc_kv_keys_next(struct oc_kv_keys *keys) {
    struct oc_span hash = oc_span(keys->hashes, keys->lengths[0]);

    keys->lengths++;
    keys->hashes += hash.len;
    keys->count--;
    return hash;
}

/* The bytes of all hashes together. */
static inline size_t oc_kv_keys_bytes(struct oc_kv_keys keys) {
    size_t total = 0;

    for (size_t i = 0; i < keys.count; i++) {
        total += keys.lengths[i];
    }
    return total;
}

/* The memory that a copy of the list takes. */
static inline size_t oc_kv_keys_size(struct oc_kv_keys keys) {
    return keys.count + oc_kv_keys_bytes(keys);
}

static inline struct oc_kv_keys oc_kv_keys_copy(uint8_t *to, struct oc_kv_keys keys) {
    if (keys.count > 0) {
        keys.hashes = memcpy(to + keys.count, keys.hashes, oc_kv_keys_bytes(keys));
        keys.lengths = memcpy(to, keys.lengths, keys.count);
    }
    return keys;
}

/* Removes and returns the first `count` hashes, or all if there are fewer. */
static inline struct oc_kv_keys oc_kv_keys_take(struct oc_kv_keys *keys, size_t count) {
    struct oc_kv_keys head = *keys;

    head.count = count < keys->count ? count : keys->count;
    if (head.count > 0) {
        keys->lengths += head.count;
        keys->hashes += oc_kv_keys_bytes(head);
        keys->count -= head.count;
    }
    return head;
}

/* Where a key was found, nearest first. The same numbers as enum orbitkv_source, in which the
 * shared tier counts as a peer. */
enum oc_kv_where {
    OC_KV_NOWHERE,
    OC_KV_FROM_DRAM,
    OC_KV_FROM_SSD,
    OC_KV_FROM_PEER,
    OC_KV_FROM_SHARED,
    OC_KV_SOURCES,
    /* Only inside a load: the key should exist, but no tier has been asked where. */
    OC_KV_UNLOCATED
};

/* A sealed block entered or left a manager (its pool and SSD together). Each such event takes the
 * next number of one sequence, which starts at 1. A block's insertion sequence identifies that copy
 * of it. */
struct oc_kv_record {
    const struct oc_kv_digest *ns;
    struct oc_span hash;
    uint64_t sequence;
    bool present;
    uint8_t share;
};

#endif
