/* orbitkv_describe. Descriptions go over the socket, in as many packets as it takes now. */
#include "io/loop.h"
#include "kv/client/client.h"
#include "proto/orbitkv_channel.pb-c.h"

#define PACKET_BLOCKS 1024u
#define PACKET_BYTES  (OC_KV_PACKET_MAX - 1024) /* the rest is for the topic and the parent */

static size_t length_of(const struct orbitkv_keys *keys, size_t i) {
    return keys->lengths != NULL ? keys->lengths[i] : keys->hash_bytes;
}

static int check(const struct orbitkv_keys *keys, const struct orbitkv_description *d,
                 struct oc_error *err) {
    if (d->topic != NULL && strlen(d->topic) > ORBITKV_MAX_TOPIC_BYTES) {
        return oc_error_set(err, OC_E_INVALID, "the topic is longer than %d bytes",
                            ORBITKV_MAX_TOPIC_BYTES);
    }
    if (d->block_tokens == 0 || d->block_tokens > ORBITKV_MAX_BLOCK_TOKENS) {
        return oc_error_set(err, OC_E_INVALID, "a block must have 1 to %d tokens",
                            ORBITKV_MAX_BLOCK_TOKENS);
    }
    if (keys->count > 0 && (keys->hashes == NULL || d->tokens == NULL)) {
        return oc_error_set(err, OC_E_INVALID, "the hashes or the tokens are NULL");
    }
    bool fit = d->hash_bytes <= OC_KV_HASH_MAX && d->parent_bytes <= OC_KV_HASH_MAX;
    for (size_t i = 0; i < keys->count; i++) {
        if (length_of(keys, i) == 0 || length_of(keys, i) > OC_KV_HASH_MAX) {
            fit = false;
        }
    }
    return fit ? 0
               : oc_error_set(err, OC_E_INVALID, "a hash must have 1 to %u bytes", OC_KV_HASH_MAX);
}

/* Returns the number of blocks sent. */
static size_t send_packets(struct oc_kv_link *l, uint32_t id, const struct orbitkv_keys *keys,
                           const struct orbitkv_description *d) {
    Orbitkv__V1__DescribeBlocks m = ORBITKV__V1__DESCRIBE_BLOCKS__INIT;
    Orbitkv__V1__Control control = ORBITKV__V1__CONTROL__INIT;
    uint8_t lengths[PACKET_BLOCKS];
    size_t sent = 0;

    control.describe_blocks = &m;
    m.id = id;
    m.topic = d->topic != NULL ? (char *)d->topic : m.topic;
    m.hash_bytes = (uint32_t)d->hash_bytes;
    m.block_tokens = (uint32_t)d->block_tokens;
    m.parent = (ProtobufCBinaryData){d->parent != NULL ? d->parent_bytes : 0, (uint8_t *)d->parent};
    m.hashes.data = (uint8_t *)keys->hashes;
    m.tokens = (uint32_t *)d->tokens;
    for (;;) {
        size_t count = 0, fixed_bytes = 1 + d->block_tokens * sizeof *d->tokens;

        m.hashes.len = 0;
        while (sent + count < keys->count && count < PACKET_BLOCKS &&
               m.hashes.len + OC_KV_HASH_MAX + (count + 1) * fixed_bytes <= PACKET_BYTES) {
            lengths[count] = (uint8_t)length_of(keys, sent + count);
            m.hashes.len += lengths[count++];
        }
        m.hash_lengths = (ProtobufCBinaryData){count, lengths};
        m.n_tokens = count * d->block_tokens;
        if (oc_kv_link_control(l, &control.base, -1) != 0 || count == 0) {
            return sent;
        }
        if ((sent += count) == keys->count) {
            return sent;
        }
        m.hashes.data += m.hashes.len;
        m.tokens += m.n_tokens;
        m.parent = (ProtobufCBinaryData){lengths[count - 1], m.hashes.data - lengths[count - 1]};
    }
}

int orbitkv_describe(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys,
                     const struct orbitkv_description *description, size_t *ret_blocks,
                     struct orbitkv_error *ret_err) {
    struct oc_kv_link *l = NULL;
    struct oc_error err;
    int r = check(keys, description, &err);

    *ret_blocks = 0;
    if (r != 0) {
        return oc_kv_public_error(r, &err, ret_err);
    }
    oc_kv_client_lock(ns->client);
    if (oc_kv_client_link(ns->client, oc_mono_ns(), &l, &err) == 0 &&
        oc_kv_namespace_announce(ns, l) == 0) {
        *ret_blocks = send_packets(l, ns->id, keys, description);
    }
    oc_kv_link_unref(l);
    oc_kv_client_unlock(ns->client);
    return 0;
}
