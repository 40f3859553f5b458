/* A batch is [time, events, nil]. llm-d needs all three, and hashes that take all 8 bytes. */
#include "core/kv/events/batch.h"

#include "base/check.h"
#include "core/codec/msgpack.h"

#define HEADER_BYTES 15u /* an array of three, a float64, an array32 */

enum { FIXARRAY = 0x90, FLOAT64 = 0xcb, UINT64 = 0xcf, ARRAY32 = 0xdd };

static void put_tagged(struct oc_mp_writer *w, uint8_t tag, uint64_t value, unsigned bytes) {
    uint8_t out[9] = {tag};

    for (unsigned i = 0; i < bytes; i++) {
        out[bytes - i] = (uint8_t)(value >> 8 * i);
    }
    oc_mp_put_bytes(w, out, 1 + bytes);
}

static void put_name(const struct oc_kv_event_batch *b, struct oc_mp_writer *w, const char *name) {
    if (!b->arrays) {
        oc_mp_put_raw(w, oc_span_str(name));
    }
}

static void put_chain(const struct oc_kv_event_batch *b, struct oc_mp_writer *w) {
    uint32_t token_count = b->block_count * b->first.token_count;

    put_name(b, w, "parent_block_hash");
    if (b->first.has_parent) {
        put_tagged(w, UINT64, b->first.parent, 8);
    } else {
        oc_mp_put_nil(w);
    }
    put_name(b, w, "token_ids");
    put_tagged(w, ARRAY32, token_count, 4);
    for (uint32_t i = 0; i < token_count; i++) {
        oc_mp_put_uint(w, b->tokens[i]);
    }
    put_name(b, w, "block_size");
    oc_mp_put_uint(w, b->first.token_count);
    put_name(b, w, "lora_id");
    oc_mp_put_nil(w);
}

static void end_event(struct oc_kv_event_batch *b) {
    static const char *const types[] = {"BlockStored", "BlockRemoved", "AllBlocksCleared"};
    static const uint8_t fields[] = {8, 3, 1};
    struct oc_mp_writer w =
        oc_mp_writer(b->bytes + HEADER_BYTES + b->len, sizeof b->bytes - HEADER_BYTES - b->len - 1);

    if (b->block_count == 0) {
        return;
    }
    if (b->arrays) {
        put_tagged(&w, FIXARRAY | fields[b->kind], 0, 0);
    } else {
        oc_mp_put_map(&w, fields[b->kind]);
    }
    put_name(b, &w, "type");
    oc_mp_put_raw(&w, oc_span_str(types[b->kind]));
    if (b->kind != OC_KV_EVENT_CLEARED) {
        put_name(b, &w, "block_hashes");
        put_tagged(&w, ARRAY32, b->block_count, 4);
        for (uint32_t i = 0; i < b->block_count; i++) {
            put_tagged(&w, UINT64, b->hashes[i], 8);
        }
        if (b->kind == OC_KV_EVENT_STORED) {
            put_chain(b, &w);
        }
        put_name(b, &w, "medium");
        oc_mp_put_raw(&w, oc_span_str(b->medium));
    }
    if (b->kind == OC_KV_EVENT_STORED) {
        put_name(b, &w, "lora_name");
        oc_mp_put_nil(&w);
    }
    OC_CHECK(!w.overflow);
    b->len += w.need;
    b->event_count++;
    b->block_count = 0;
}

uint64_t oc_kv_event_hash(struct oc_span key, size_t hash_bytes) {
    size_t len = hash_bytes > 0 && hash_bytes < key.len ? hash_bytes : key.len;
    uint64_t hash = 0;

    for (size_t i = len > 8 ? len - 8 : 0; i < len; i++) {
        hash = hash << 8 | key.p[i];
    }
    return hash;
}

static bool continues(const struct oc_kv_event_batch *b, enum oc_kv_event_kind kind,
                      const struct oc_kv_description *what) {
    return b->block_count > 0 && b->block_count < OC_KV_EVENT_BLOCKS && kind == b->kind &&
           what->token_count == b->first.token_count &&
           (b->block_count + 1) * what->token_count <= OC_KV_BLOCK_TOKENS_MAX &&
           (what->token_count == 0 ||
            (what->has_parent && what->parent == b->hashes[b->block_count - 1]));
}

bool oc_kv_event_batch_add(struct oc_kv_event_batch *b, enum oc_kv_event_kind kind, uint64_t hash,
                           const struct oc_kv_description *what) {
    static const struct oc_kv_description unknown;

    what = what != NULL ? what : &unknown;
    OC_CHECK(b->len < OC_KV_EVENTS_DUE_BYTES && what->token_count <= OC_KV_BLOCK_TOKENS_MAX);
    if (!continues(b, kind, what)) {
        end_event(b);
        b->kind = kind;
        b->first = *what;
    }
    if (what->token_count > 0) {
        memcpy(b->tokens + (size_t)b->block_count * what->token_count, what->tokens,
               what->token_count * sizeof *b->tokens);
    }
    b->hashes[b->block_count++] = hash;
    return b->len >= OC_KV_EVENTS_DUE_BYTES;
}

struct oc_span oc_kv_event_batch_take(struct oc_kv_event_batch *b, uint64_t wall_ns) {
    struct oc_mp_writer w = oc_mp_writer(b->bytes, HEADER_BYTES);
    double seconds = (double)wall_ns / 1e9;
    uint64_t bits;

    end_event(b);
    if (b->event_count == 0) {
        return OC_SPAN_EMPTY;
    }
    memcpy(&bits, &seconds, sizeof bits);
    put_tagged(&w, FIXARRAY | 3, 0, 0);
    put_tagged(&w, FLOAT64, bits, 8);
    put_tagged(&w, ARRAY32, b->event_count, 4);
    w = oc_mp_writer(b->bytes + HEADER_BYTES + b->len, 1);
    oc_mp_put_nil(&w);
    size_t len = HEADER_BYTES + b->len + 1;
    b->len = b->event_count = 0;
    return oc_span(b->bytes, len);
}
