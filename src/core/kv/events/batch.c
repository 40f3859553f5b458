/* A batch is [time, events, nil]. llm-d needs all three, and hashes that take all 8 bytes. */
#include "core/kv/events/batch.h"

#include "base/check.h"
#include "base/minmax.h"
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
    if (b->kind == OC_KV_EVENT_STORED) {
        OC_CHECK(b->mark_count < OC_KV_EVENT_MARKS_MAX);
        b->marks[b->mark_count++] = (struct oc_kv_event_mark){
            b->origin, (uint32_t)(HEADER_BYTES + b->len), (uint32_t)w.need};
    }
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

static bool is_same_namespace(const struct oc_kv_event_origin *a,
                              const struct oc_kv_event_origin *b) {
    return a->epoch == b->epoch && memcmp(&a->name, &b->name, sizeof a->name) == 0;
}

bool oc_kv_event_batch_add(struct oc_kv_event_batch *b, enum oc_kv_event_kind kind, uint64_t hash,
                           const struct oc_kv_event_origin *origin,
                           const struct oc_kv_description *what) {
    static const struct oc_kv_description unknown;
    static const struct oc_kv_event_origin none;

    OC_CHECK((origin != NULL) == (kind == OC_KV_EVENT_STORED));
    origin = origin != NULL ? origin : &none;
    what = what != NULL ? what : &unknown;
    OC_CHECK(b->len < OC_KV_EVENTS_DUE_BYTES && what->token_count <= OC_KV_BLOCK_TOKENS_MAX);
    if (!continues(b, kind, what) || !is_same_namespace(origin, &b->origin)) {
        end_event(b);
        b->kind = kind;
        b->first = *what;
        b->origin = *origin;
    }
    b->origin.used_s = (uint32_t)oc_min(b->origin.used_s, origin->used_s);
    if (what->token_count > 0) {
        memcpy(b->tokens + (size_t)b->block_count * what->token_count, what->tokens,
               what->token_count * sizeof *b->tokens);
    }
    b->hashes[b->block_count++] = hash;
    return b->len >= OC_KV_EVENTS_DUE_BYTES;
}

struct oc_kv_event_payload oc_kv_event_batch_take(struct oc_kv_event_batch *b, uint64_t wall_ns) {
    struct oc_mp_writer w = oc_mp_writer(b->bytes, HEADER_BYTES);
    double seconds = (double)wall_ns / 1e9;
    uint64_t bits;

    end_event(b);
    if (b->event_count == 0) {
        return (struct oc_kv_event_payload){0};
    }
    memcpy(&bits, &seconds, sizeof bits);
    put_tagged(&w, FIXARRAY | 3, 0, 0);
    put_tagged(&w, FLOAT64, bits, 8);
    put_tagged(&w, ARRAY32, b->event_count, 4);
    w = oc_mp_writer(b->bytes + HEADER_BYTES + b->len, 1);
    oc_mp_put_nil(&w);
    const struct oc_kv_event_payload payload = {b->bytes, HEADER_BYTES + b->len + 1, b->marks,
                                                b->mark_count};
    b->len = b->mark_count = b->event_count = 0;
    return payload;
}

/* ---- filters ---- */

static bool covers(const struct oc_kv_event_filter *f, const struct oc_kv_event_origin *origin) {
    return origin->used_s < f->expired_s ||
           origin->epoch < oc_kv_epochs_get(&f->epochs, &origin->name);
}

bool oc_kv_event_filter_matches(const struct oc_kv_event_filter *f,
                                const struct oc_kv_event_payload *p) {
    for (size_t i = 0; i < p->mark_count; i++) {
        if (covers(f, &p->marks[i].origin)) {
            return true;
        }
    }
    return false;
}

void oc_kv_event_filter_apply(const struct oc_kv_event_filter *f, struct oc_kv_event_payload *p) {
    uint8_t *count_bytes = p->bytes + HEADER_BYTES - sizeof(uint32_t);
    size_t from = 0, to = 0, kept = 0; /* the bytes before `from` now end at `to` */
    uint32_t event_count = 0;

    for (size_t i = 0; i < sizeof event_count; i++) {
        event_count = event_count << 8 | count_bytes[i];
    }
    for (size_t i = 0; i < p->mark_count; i++) {
        struct oc_kv_event_mark mark = p->marks[i];

        OC_CHECK(mark.offset >= from && mark.offset + mark.len < p->len);
        if (covers(f, &mark.origin)) {
            memmove(p->bytes + to, p->bytes + from, mark.offset - from);
            to += mark.offset - from;
            from = mark.offset + mark.len;
            event_count--;
        } else {
            mark.offset -= (uint32_t)(from - to);
            p->marks[kept++] = mark;
        }
    }
    memmove(p->bytes + to, p->bytes + from, p->len - from);
    p->len -= from - to;
    p->mark_count = kept;
    struct oc_mp_writer w = oc_mp_writer(count_bytes - 1, 1 + sizeof event_count);
    put_tagged(&w, ARRAY32, event_count, sizeof event_count);
}
