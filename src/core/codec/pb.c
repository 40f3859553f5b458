/* The reader and writer of whole messages; the streaming parser is in pb_stream.c. */
#include "core/codec/pb.h"

#include "base/varint.h"

/* 1: read, 0: at the end, negative: cut short or beyond 64 bits. */
static inline int next_varint(struct oc_pb_reader *r, uint64_t *ret) {
    const uint8_t *p = r->p;

    if (p == r->end) {
        return 0;
    }
    if (*p < 0x80) {
        *ret = *p;
        r->p = p + 1;
        return 1;
    }
    uint64_t value; /* not *ret, so that a caller's variable can stay in a register */
    size_t n = oc_varint_read(p, (size_t)(r->end - p), &value);

    if (n == 0) {
        return OC_E_INVALID;
    }
    *ret = value;
    r->p = p + n;
    return 1;
}

int oc_pb_next_varint(struct oc_pb_reader *r, uint64_t *ret) {
    return next_varint(r, ret);
}

static bool tag_ok(uint64_t tag) {
    uint64_t number = tag >> 3;

    return number >= 1 && number <= OC_PB_FIELD_MAX;
}

int oc_pb_next(struct oc_pb_reader *r, struct oc_pb_field *ret) {
    struct oc_pb_reader at = *r;
    struct oc_pb_field f = {0};
    uint64_t v;
    int n = next_varint(&at, &v);

    if (n <= 0) {
        return n;
    }
    if (!tag_ok(v)) {
        return OC_E_INVALID;
    }
    f.number = (uint32_t)(v >> 3);
    f.wire = (enum oc_pb_wire)(v & 7);
    switch (f.wire) {
    case OC_PB_VARINT:
        if (next_varint(&at, &f.value) != 1) {
            return OC_E_INVALID;
        }
        break;
    case OC_PB_FIXED64:
        if (at.end - at.p < 8) {
            return OC_E_INVALID;
        }
        f.value = oc_load64(at.p);
        at.p += 8;
        break;
    case OC_PB_FIXED32:
        if (at.end - at.p < 4) {
            return OC_E_INVALID;
        }
        f.value = oc_load32(at.p);
        at.p += 4;
        break;
    case OC_PB_LEN:
        if (next_varint(&at, &v) != 1 || v > (uint64_t)(at.end - at.p)) {
            return OC_E_INVALID;
        }
        f.bytes = oc_span(at.p, (size_t)v);
        at.p += v;
        break;
    default: /* groups (3, 4) and the unused 6 and 7 */
        return OC_E_INVALID;
    }
    *r = at;
    *ret = f;
    return 1;
}

int oc_pb_as_uint64(const struct oc_pb_field *f, uint64_t *ret) {
    if (f->wire != OC_PB_VARINT) {
        return OC_E_INVALID;
    }
    *ret = f->value;
    return OC_OK;
}

int oc_pb_as_int64(const struct oc_pb_field *f, int64_t *ret) {
    uint64_t v;
    int r = oc_pb_as_uint64(f, &v);

    if (r == OC_OK) {
        *ret = (int64_t)v;
    }
    return r;
}

int oc_pb_as_int32(const struct oc_pb_field *f, int32_t *ret) {
    uint64_t v;
    int r = oc_pb_as_uint64(f, &v);

    if (r == OC_OK) {
        *ret = (int32_t)(uint32_t)v;
    }
    return r;
}

int oc_pb_as_bool(const struct oc_pb_field *f, bool *ret) {
    uint64_t v;
    int r = oc_pb_as_uint64(f, &v);

    if (r == OC_OK) {
        *ret = v != 0;
    }
    return r;
}

int oc_pb_as_bytes(const struct oc_pb_field *f, struct oc_span *ret) {
    if (f->wire != OC_PB_LEN) {
        return OC_E_INVALID;
    }
    *ret = f->bytes;
    return OC_OK;
}

int oc_pb_as_string(const struct oc_pb_field *f, struct oc_span *ret) {
    if (f->wire != OC_PB_LEN || !oc_utf8_valid(f->bytes)) {
        return OC_E_INVALID;
    }
    *ret = f->bytes;
    return OC_OK;
}

typedef uint8_t utf8_block __attribute__((vector_size(16)));
#define UTF8_BEHIND 3u /* whether a byte is allowed depends on this many before it */

static utf8_block load_block(const uint8_t *p) {
    utf8_block block;

    memcpy(&block, p, sizeof block);
    return block;
}

/* Checks 16 bytes at once against Unicode 15, table 3-7. It also reads UTF8_BEHIND before them. */
static inline bool is_utf8_block(const uint8_t *p) {
    utf8_block byte = load_block(p);
    utf8_block last = load_block(p - 1);
    __auto_type must_continue =
        (last >= 0xc0) | (load_block(p - 2) >= 0xe0) | (load_block(p - 3) >= 0xf0);
    __auto_type continues = (byte & 0xc0) == 0x80;
    __auto_type overlong = ((byte & 0xfe) == 0xc0) | ((last == 0xe0) & (byte < 0xa0)) |
                           ((last == 0xf0) & (byte < 0x90));
    __auto_type surrogate = (last == 0xed) & (byte >= 0xa0);
    __auto_type too_large = (byte > 0xf4) | ((last == 0xf4) & (byte >= 0x90));
    __auto_type wrong = (must_continue ^ continues) | overlong | surrogate | too_large;
    uint64_t halves[2];

    memcpy(halves, &wrong, sizeof halves);
    return (halves[0] | halves[1]) == 0;
}

/* For the first and the last block. Zeros stand for the bytes around the text. */
static bool is_utf8_edge(struct oc_span s, size_t at) {
    uint8_t padded[UTF8_BEHIND + sizeof(utf8_block)] = {0};
    size_t behind = at < UTF8_BEHIND ? at : UTF8_BEHIND;
    size_t ahead = s.len - at < sizeof(utf8_block) ? s.len - at : sizeof(utf8_block);

    memcpy(padded + UTF8_BEHIND - behind, s.p + at - behind, behind + ahead);
    return is_utf8_block(padded + UTF8_BEHIND);
}

bool oc_utf8_valid(struct oc_span s) {
    size_t at = 0;

    while (s.len - at >= 8 && (oc_load64(s.p + at) & 0x8080808080808080ull) == 0) {
        at += 8;
    }
    while (at < s.len && s.p[at] < 0x80) {
        at++;
    }
    if (at == s.len) {
        return true;
    }
    for (; s.len - at >= sizeof(utf8_block); at += sizeof(utf8_block)) {
        bool valid = at < UTF8_BEHIND ? is_utf8_edge(s, at) : is_utf8_block(s.p + at);

        if (!valid) {
            return false;
        }
    }
    return is_utf8_edge(s, at); /* its first zero shows a sequence that is cut short */
}

size_t oc_pb_varint_size(uint64_t v) {
    unsigned bits = 64u - (unsigned)__builtin_clzll(v | 1);

    return (bits + 6) / 7;
}

static bool writer_room(struct oc_pb_writer *w, size_t need) {
    if (w->overflow || need > (size_t)(w->end - w->p)) {
        w->overflow = true;
    }
    return !w->overflow;
}

static void write_varint(struct oc_pb_writer *w, uint64_t v) {
    uint8_t *p = w->p; /* a byte stored through w->p might be w->p, for all the compiler knows */

    while (v >= 0x80) {
        *p++ = (uint8_t)(v | 0x80);
        v >>= 7;
    }
    *p++ = (uint8_t)v;
    w->p = p;
}

void oc_pb_put_varint(struct oc_pb_writer *w, uint64_t v) {
    if (writer_room(w, oc_pb_varint_size(v))) {
        write_varint(w, v);
    }
}

void oc_pb_put_uint64(struct oc_pb_writer *w, uint32_t number, uint64_t v) {
    if (writer_room(w, oc_pb_uint64_size(number, v))) {
        write_varint(w, (uint64_t)number << 3 | OC_PB_VARINT);
        write_varint(w, v);
    }
}

void oc_pb_put_int64(struct oc_pb_writer *w, uint32_t number, int64_t v) {
    oc_pb_put_uint64(w, number, (uint64_t)v);
}

void oc_pb_put_bool(struct oc_pb_writer *w, uint32_t number, bool v) {
    oc_pb_put_uint64(w, number, v ? 1 : 0);
}

void oc_pb_put_len(struct oc_pb_writer *w, uint32_t number, uint64_t len) {
    if (writer_room(w, oc_pb_len_size(number, len))) {
        write_varint(w, (uint64_t)number << 3 | OC_PB_LEN);
        write_varint(w, len);
    }
}

void oc_pb_put_bytes(struct oc_pb_writer *w, uint32_t number, struct oc_span bytes) {
    size_t need;

    if (!oc_add_ok(oc_pb_len_size(number, bytes.len), bytes.len, &need)) {
        w->overflow = true;
        return;
    }
    if (writer_room(w, need)) {
        write_varint(w, (uint64_t)number << 3 | OC_PB_LEN);
        write_varint(w, bytes.len);
        if (bytes.len > 0) {
            memcpy(w->p, bytes.p, bytes.len);
            w->p += bytes.len;
        }
    }
}
