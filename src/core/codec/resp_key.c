/* Redis keys as stored names, and back. */
#include "core/codec/resp_key.h"

#include "base/minmax.h"
#include "base/utf8.h"
#include "core/codec/pb.h"

#define CHAR_MAX_BYTES 4u
#define DB_BYTES       (sizeof OC_RESP_OTHERS - 1 + 2)

static size_t before_mark(struct oc_span text) {
    if (text.len == 0) {
        return 0;
    }
    const uint8_t *mark = memmem(text.p, text.len, OC_RESP_MARK, sizeof OC_RESP_MARK - 1);

    return mark != NULL ? (size_t)(mark - text.p) : text.len;
}

static size_t head_len(struct oc_span key) {
    size_t at = 0;

    key.len = before_mark(key);
    if (oc_utf8_valid(key)) {
        return key.len;
    }
    while (at < key.len) {
        uint32_t code;
        size_t n = oc_utf8_read(key.p + at, key.len - at, &code);

        if (n == 0) {
            break;
        }
        at += n;
    }
    return at;
}

static uint8_t *put(uint8_t *dst, struct oc_span bytes) {
    if (bytes.len > 0) {
        memcpy(dst, bytes.p, bytes.len);
    }
    return dst + bytes.len;
}

static uint8_t *put_database(uint8_t *dst, unsigned db) {
    if (db > 0) {
        dst = put(dst, OC_SPAN_LIT(OC_RESP_OTHERS));
        *dst++ = (uint8_t)('0' + db / 10);
        *dst++ = (uint8_t)('0' + db % 10);
    }
    return dst;
}

struct oc_span oc_resp_key_encode(unsigned db, struct oc_span key, uint8_t *room) {
    if (key.len > OC_KEY_MAX) {
        return OC_SPAN_EMPTY;
    }
    size_t head = head_len(key);
    bool escaped = head < key.len || key.len == 0;
    size_t len = key.len;

    if (db == 0 && !escaped) {
        return key;
    }
    if (db > 0) {
        len += DB_BYTES;
    }
    if (escaped) {
        len += sizeof OC_RESP_ESCAPE - 1;
    }
    for (size_t i = head; i < key.len; i++) {
        if (key.p[i] >= 0x80) {
            len++; /* it becomes a character of two bytes */
        }
    }
    if (len > OC_KEY_MAX) {
        return OC_SPAN_EMPTY;
    }
    uint8_t *p = put(put_database(room, db), oc_span(key.p, head));

    if (escaped) {
        p = put(p, OC_SPAN_LIT(OC_RESP_ESCAPE));
    }
    for (size_t i = head; i < key.len; i++) {
        if (key.p[i] >= 0x80) {
            *p++ = (uint8_t)(0xc0 | key.p[i] >> 6);
            *p++ = (uint8_t)(0x80 | (key.p[i] & 0x3f));
        } else {
            *p++ = key.p[i];
        }
    }
    return oc_span(room, len);
}

bool oc_resp_key_decode(unsigned db, struct oc_span name, uint8_t *room, struct oc_span *ret) {
    size_t skipped = (size_t)(put_database(room, db) - room);

    if (name.len <= skipped || name.len > OC_KEY_MAX || memcmp(name.p, room, skipped) != 0) {
        return false;
    }
    name = oc_span_part(name, skipped, name.len - skipped);
    size_t head = before_mark(name);

    if (head == name.len) {
        *ret = name;
        return true;
    }
    if (!oc_span_starts_with(oc_span_part(name, head, name.len - head),
                             OC_SPAN_LIT(OC_RESP_ESCAPE))) {
        return false;
    }
    uint8_t *p = put(room, oc_span(name.p, head));

    for (size_t i = head + sizeof OC_RESP_ESCAPE - 1; i < name.len; i++) {
        uint8_t c = name.p[i];

        if (c >= 0x80) {
            i++;
            if (c > 0xc3 || i == name.len) {
                return false;
            }
            c = (uint8_t)(c << 6 | (name.p[i] & 0x3f));
        }
        *p++ = c;
    }
    struct oc_span key = oc_span(room, (size_t)(p - room));

    if (head_len(key) != head || (head == key.len && head > 0)) { /* its name is another */
        return false;
    }
    *ret = key;
    return true;
}

struct oc_span oc_resp_key_prefix(unsigned db, struct oc_span prefix, uint8_t *room) {
    prefix.len = oc_min(prefix.len, OC_RESP_KEY_FITS);
    size_t head = head_len(prefix);

    if (prefix.len - head >= CHAR_MAX_BYTES) { /* no further byte can make the head longer */
        return oc_resp_key_encode(db, prefix, room);
    }
    return oc_span(room, (size_t)(put(put_database(room, db), oc_span(prefix.p, head)) - room));
}

struct oc_span oc_resp_key_apart(struct oc_span name) {
    const struct oc_span others = OC_SPAN_LIT(OC_RESP_OTHERS);

    for (size_t len = 0; len < name.len && len < others.len;) {
        len += oc_utf8_len(name.p[len]);
        if (len <= name.len && !oc_span_starts_with(others, oc_span(name.p, len))) {
            return oc_span(name.p, len);
        }
    }
    return OC_SPAN_EMPTY;
}
