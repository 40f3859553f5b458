/* A batch is [time, events, nil]. llm-d needs all three, and hashes that take all 8 bytes. */
#include "core/kv/events/batch.h"

#include "base/check.h"
#include "base/minmax.h"
#include "core/codec/msgpack.h"

#define HEADER_BYTES  15u /* an array of three, a float64, an array32 */
#define ARRAY32_BYTES 5u
#define HASH_BYTES    9u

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

static void put_chain(const struct oc_kv_event_batch *b, struct oc_mp_writer *w,
                      struct oc_kv_event_mark *mark) {
    uint32_t token_count = b->block_count * b->first.token_count;

    put_name(b, w, "parent_block_hash");
    if (b->first.has_parent) {
        put_tagged(w, UINT64, b->first.parent, 8);
    } else {
        oc_mp_put_nil(w);
    }
    put_name(b, w, "token_ids");
    mark->tokens_at = (uint32_t)w->need;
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
    struct oc_kv_event_mark mark = {.name = b->origin.name,
                                    .epoch = b->origin.epoch,
                                    .used_s = b->origin.used_s,
                                    .offset = (uint32_t)(HEADER_BYTES + b->len),
                                    .block_count = b->block_count,
                                    .kept_count = b->block_count,
                                    .block_tokens = (uint32_t)b->first.token_count};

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
        mark.hashes_at = (uint32_t)w.need;
        put_tagged(&w, ARRAY32, b->block_count, 4);
        for (uint32_t i = 0; i < b->block_count; i++) {
            put_tagged(&w, UINT64, b->hashes[i], 8);
        }
        if (b->kind == OC_KV_EVENT_STORED) {
            put_chain(b, &w, &mark);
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
        mark.len = (uint32_t)w.need;
        b->marks[b->mark_count++] = mark;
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
    if (kind == OC_KV_EVENT_STORED && b->keeps_codes) {
        OC_CHECK(b->code_count < OC_KV_EVENT_CODES_MAX);
        b->codes[b->code_count++] = origin->code;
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
    const struct oc_kv_event_payload payload = {
        b->bytes, HEADER_BYTES + b->len + 1, b->marks, b->mark_count, b->codes, b->code_count};
    b->len = b->mark_count = b->code_count = b->event_count = 0;
    return payload;
}

/* ---- reviews ---- */

bool oc_kv_event_payload_is_due(const struct oc_kv_event_payload *p, uint32_t expired_s) {
    for (size_t i = 0; i < p->mark_count; i++) {
        if (p->marks[i].used_s < expired_s) {
            return true;
        }
    }
    return false;
}

static void review_event(struct oc_kv_event_mark *mark, uint64_t *codes, uint32_t expired_s,
                         oc_kv_event_use_fn used_s, void *arg) {
    uint32_t oldest_s = UINT32_MAX;

    mark->kept_count = 0;
    for (uint32_t i = 0; i < mark->block_count; i++) {
        bool is_cut_off = mark->block_tokens > 0 && mark->kept_count < i;
        uint32_t time_s = is_cut_off || codes[i] == 0 ? 0 : used_s(arg, codes[i]);

        if (time_s == 0) {
            codes[i] = 0;
        } else {
            mark->kept_count++;
            oldest_s = (uint32_t)oc_min(oldest_s, time_s);
        }
    }
    /* A block that is overdue may still be used before the store removes it. */
    mark->used_s = (uint32_t)oc_max(oldest_s, expired_s);
}

void oc_kv_event_payload_review(struct oc_kv_event_payload *p, uint32_t expired_s,
                                oc_kv_event_use_fn used_s, void *arg) {
    size_t first_code = 0;

    for (struct oc_kv_event_mark *mark = p->marks; mark < p->marks + p->mark_count; mark++) {
        OC_CHECK(first_code + mark->block_count <= p->code_count);
        if (mark->used_s < expired_s) {
            review_event(mark, p->codes + first_code, expired_s, used_s, arg);
        }
        first_code += mark->block_count;
    }
}

/* ---- filters ---- */

static bool is_dropped(const struct oc_kv_event_mark *mark, const struct oc_kv_epochs *epochs) {
    return mark->epoch < oc_kv_epochs_get(epochs, &mark->name);
}

bool oc_kv_event_payload_is_outdated(const struct oc_kv_event_payload *p,
                                     const struct oc_kv_epochs *epochs) {
    for (const struct oc_kv_event_mark *mark = p->marks; mark < p->marks + p->mark_count; mark++) {
        if (mark->kept_count < mark->block_count || is_dropped(mark, epochs)) {
            return true;
        }
    }
    return false;
}

/* Removes ranges from a payload, in ascending order. The bytes from `from` on have not moved. */
struct cutter {
    uint8_t *bytes;
    size_t len, from, removed;
};

static void cut(struct cutter *c, size_t offset, size_t len) {
    OC_CHECK(offset >= c->from && offset + len <= c->len);
    memmove(c->bytes + c->from - c->removed, c->bytes + c->from, offset - c->from);
    c->from = offset + len;
    c->removed += len;
}

static void set_array_count(uint8_t *array, uint32_t count) {
    struct oc_mp_writer w = oc_mp_writer(array, ARRAY32_BYTES);

    put_tagged(&w, ARRAY32, count, sizeof count);
}

static struct oc_mp_value read_value(const struct cutter *c, size_t *at) {
    struct oc_mp_reader r = oc_mp_reader(oc_span(c->bytes + *at, c->len - *at));
    struct oc_mp_value value;

    OC_CHECK(oc_mp_next(&r, &value) == 1);
    *at = (size_t)(r.p - c->bytes);
    return value;
}

static size_t skip_tokens(const struct cutter *c, size_t at, uint32_t count) {
    for (uint32_t i = 0; i < count; i++) {
        OC_CHECK(read_value(c, &at).kind == OC_MP_UINT);
    }
    return at;
}

/* Removes the hashes whose codes are 0. Blocks with tokens leave only from the end. */
static void shorten_event(struct cutter *c, struct oc_kv_event_mark *mark, const uint64_t *codes) {
    size_t hashes = mark->offset + mark->hashes_at, tokens = mark->offset + mark->tokens_at;
    uint32_t gone = mark->block_count - mark->kept_count;

    set_array_count(c->bytes + hashes, mark->kept_count);
    set_array_count(c->bytes + tokens, mark->kept_count * mark->block_tokens);
    for (size_t i = 0; i < mark->block_count; i++) {
        if (codes[i] == 0) {
            cut(c, hashes + ARRAY32_BYTES + i * HASH_BYTES, HASH_BYTES);
        }
    }
    size_t kept_end = skip_tokens(c, tokens + ARRAY32_BYTES, mark->kept_count * mark->block_tokens);
    size_t token_bytes = skip_tokens(c, kept_end, gone * mark->block_tokens) - kept_end;
    cut(c, kept_end, token_bytes);
    mark->tokens_at -= gone * HASH_BYTES;
    mark->len -= gone * HASH_BYTES + (uint32_t)token_bytes;
    mark->block_count = mark->kept_count;
}

static void remove_zero_codes(struct oc_kv_event_payload *p) {
    size_t kept = 0;

    for (size_t i = 0; i < p->code_count; i++) {
        if (p->codes[i] != 0) {
            p->codes[kept++] = p->codes[i];
        }
    }
    p->code_count = kept;
}

void oc_kv_event_payload_filter(struct oc_kv_event_payload *p, const struct oc_kv_epochs *epochs) {
    struct cutter c = {.bytes = p->bytes, .len = p->len};
    size_t events_at = HEADER_BYTES - ARRAY32_BYTES, kept = 0, first_code = 0;
    uint32_t event_count = read_value(&c, &events_at).count;

    for (size_t i = 0; i < p->mark_count; i++) {
        struct oc_kv_event_mark mark = p->marks[i];
        size_t removed = c.removed, code_count = p->code_count > 0 ? mark.block_count : 0;

        if (mark.kept_count == 0 || is_dropped(&mark, epochs)) {
            cut(&c, mark.offset, mark.len);
            memset(p->codes + first_code, 0, code_count * sizeof *p->codes);
            event_count--;
        } else {
            if (mark.kept_count < mark.block_count) {
                shorten_event(&c, &mark, p->codes + first_code);
            }
            mark.offset -= (uint32_t)removed;
            p->marks[kept++] = mark;
        }
        first_code += code_count;
    }
    cut(&c, p->len, 0);
    p->len -= c.removed;
    p->mark_count = kept;
    remove_zero_codes(p);
    set_array_count(p->bytes + HEADER_BYTES - ARRAY32_BYTES, event_count);
}
