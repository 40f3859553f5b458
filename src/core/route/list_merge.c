/* Merging pages, and tokens of other kinds of nodes. */
#include "core/route/list_merge.h"

#include <string.h>

#include "base/err.h"
#include "core/codec/base64.h"
#include "core/codec/pb.h"

enum { ITEM = 1, TOKEN, MORE };

/* ---- pages ---- */

static int key_of(bool entries, struct oc_span item, struct oc_span *ret) {
    struct oc_pb_reader r = oc_pb_reader(item);
    struct oc_pb_field f;
    int more;

    *ret = item;
    if (!entries) {
        return 0;
    }
    *ret = OC_SPAN_EMPTY;
    while ((more = oc_pb_next(&r, &f)) == 1) {
        if (f.number == 1 && f.wire == OC_PB_LEN) {
            *ret = f.bytes;
        }
    }
    return more;
}

/* The next entry of a page; its keys must ascend. */
static int advance(bool entries, struct oc_merge_page *p) {
    struct oc_span before = p->key;
    struct oc_pb_reader r = oc_pb_reader(p->rest);
    struct oc_pb_field f;
    int more;

    p->key = OC_SPAN_EMPTY;
    for (;;) {
        const uint8_t *at = r.p;

        more = oc_pb_next(&r, &f);
        if (more != 1) {
            p->rest = OC_SPAN_EMPTY;
            return more;
        }
        if (f.number == MORE && f.wire == OC_PB_VARINT) {
            p->more = f.value != 0;
        } else if (f.number == ITEM) {
            if (f.wire != OC_PB_LEN || key_of(entries, f.bytes, &p->key) != 0 || p->key.len == 0 ||
                (before.p != NULL && oc_span_compare(before, p->key) >= 0)) {
                return OC_E_INVALID;
            }
            p->item = oc_span(at, (size_t)(r.p - at));
            p->rest = oc_span(r.p, (size_t)(r.end - r.p));
            return 0;
        }
    }
}

static struct oc_merge_page *least(struct oc_merge_page *pages, size_t n) {
    struct oc_merge_page *best = NULL;

    for (size_t i = 0; i < n; i++) {
        if (pages[i].key.p != NULL &&
            (best == NULL || oc_span_compare(pages[i].key, best->key) < 0)) {
            best = &pages[i];
        }
    }
    return best;
}

/* A page is at its end and keys follow on its node: what others have behind it must wait. */
static bool ran_out(const struct oc_merge_page *pages, size_t n) {
    for (size_t i = 0; i < n; i++) {
        if (pages[i].key.p == NULL && pages[i].more) {
            return true;
        }
    }
    return false;
}

/* The page whose entry for this key counts; NULL: none does. */
static const struct oc_merge_page *owner_of(const struct oc_merge *m,
                                            const struct oc_merge_page *pages, size_t n,
                                            struct oc_span key) {
    for (size_t i = 0; i < n; i++) {
        if (pages[i].key.p != NULL && oc_span_equal(pages[i].key, key) &&
            (m->owns == NULL || m->owns(m->user, i, key))) {
            return &pages[i];
        }
    }
    return NULL;
}

int oc_list_merge(struct oc_merge *m, struct oc_merge_page *pages, size_t page_count,
                  size_t *ret_bad) {
    m->count = 0;
    m->bytes = 0;
    m->last = OC_SPAN_EMPTY;
    for (size_t i = 0; i < page_count; i++) {
        *ret_bad = i;
        pages[i].key = OC_SPAN_EMPTY;
        if (advance(m->entries, &pages[i]) != 0) {
            return OC_E_INVALID;
        }
    }
    for (;;) {
        struct oc_merge_page *p = ran_out(pages, page_count) ? NULL : least(pages, page_count);

        if (p == NULL) {
            break;
        }
        const struct oc_merge_page *owner = owner_of(m, pages, page_count, p->key);
        if (owner != NULL) {
            if (m->count == m->limit ||
                (m->count > 0 && m->bytes + owner->item.len > m->max_bytes)) {
                break;
            }
            m->items[m->count++] = owner->item;
            m->bytes += owner->item.len;
        }
        m->last = p->key;
        for (size_t i = 0; i < page_count; i++) { /* all that have this key: it is listed once */
            *ret_bad = i;
            if (pages[i].key.p != NULL && oc_span_equal(pages[i].key, m->last) &&
                advance(m->entries, &pages[i]) != 0) {
                return OC_E_INVALID;
            }
        }
    }
    m->more = ran_out(pages, page_count) || least(pages, page_count) != NULL;
    return 0;
}

/* ---- tokens ---- */

struct text {
    const uint8_t *p, *end;
};

static void blanks(struct text *t) {
    while (t->p < t->end && (*t->p == ' ' || *t->p == '\t' || *t->p == '\n' || *t->p == '\r')) {
        t->p++;
    }
}

static bool eat(struct text *t, char c) {
    blanks(t);
    if (t->p < t->end && *t->p == (uint8_t)c) {
        t->p++;
        return true;
    }
    return false;
}

static int hex4(const uint8_t *p) {
    int v = 0;

    for (int i = 0; i < 4; i++) {
        uint8_t c = p[i];
        int d = c >= '0' && c <= '9'   ? c - '0'
                : c >= 'a' && c <= 'f' ? c - 'a' + 10
                : c >= 'A' && c <= 'F' ? c - 'A' + 10
                                       : -1;

        if (d < 0) {
            return -1;
        }
        v = v * 16 + d;
    }
    return v;
}

static size_t put_utf8(uint8_t *dst, uint32_t c) {
    if (c < 0x80) {
        dst[0] = (uint8_t)c;
        return 1;
    }
    if (c < 0x800) {
        dst[0] = (uint8_t)(0xc0 | c >> 6);
        dst[1] = (uint8_t)(0x80 | (c & 63));
        return 2;
    }
    if (c < 0x10000) {
        dst[0] = (uint8_t)(0xe0 | c >> 12);
        dst[1] = (uint8_t)(0x80 | (c >> 6 & 63));
        dst[2] = (uint8_t)(0x80 | (c & 63));
        return 3;
    }
    dst[0] = (uint8_t)(0xf0 | c >> 18);
    dst[1] = (uint8_t)(0x80 | (c >> 12 & 63));
    dst[2] = (uint8_t)(0x80 | (c >> 6 & 63));
    dst[3] = (uint8_t)(0x80 | (c & 63));
    return 4;
}

static bool unicode(struct text *t, uint32_t *ret) {
    int v = t->end - t->p >= 4 ? hex4(t->p) : -1;

    if (v < 0) {
        return false;
    }
    t->p += 4;
    *ret = (uint32_t)v;
    if (v >= 0xd800 && v < 0xdc00) {
        int low = t->end - t->p >= 6 && t->p[0] == '\\' && t->p[1] == 'u' ? hex4(t->p + 2) : -1;

        if (low < 0xdc00 || low > 0xdfff) {
            return false;
        }
        t->p += 6;
        *ret = 0x10000 + (((uint32_t)v - 0xd800) << 10) + ((uint32_t)low - 0xdc00);
    }
    return true;
}

/* A string, unescaped in place: never longer than it was. */
static bool string(struct text *t, struct oc_span *ret) {
    static const char from[] = "\"\\/bfnrt", to[] = "\"\\/\b\f\n\r\t";
    uint8_t *dst;

    if (!eat(t, '"')) {
        return false;
    }
    dst = (uint8_t *)(uintptr_t)t->p;
    const uint8_t *start = dst;
    while (t->p < t->end && *t->p != '"') {
        uint32_t c = *t->p++;
        const char *known;

        if (c != '\\') {
            *dst++ = (uint8_t)c;
            continue;
        }
        if (t->p == t->end) {
            return false;
        }
        c = *t->p++;
        if (c == 'u') {
            if (!unicode(t, &c)) {
                return false;
            }
            dst += put_utf8(dst, c);
        } else if (c != 0 && (known = strchr(from, (int)c)) != NULL) {
            *dst++ = (uint8_t)to[known - from];
        } else {
            return false;
        }
    }
    *ret = oc_span(start, (size_t)(dst - start));
    return eat(t, '"');
}

static bool cursors(struct text *t, struct oc_span *greatest) {
    struct oc_span id, key;

    if (!eat(t, '{')) {
        return false;
    }
    if (eat(t, '}')) {
        return true;
    }
    do {
        if (!string(t, &id) || !eat(t, ':') || !string(t, &key)) {
            return false;
        }
        if (oc_span_compare(*greatest, key) < 0) {
            *greatest = key;
        }
    } while (eat(t, ','));
    return eat(t, '}');
}

/* {"node_cursors":{"id":"key",…},"prefix":"…"} and nothing else. */
static bool parse(struct text *t, struct oc_span *greatest, struct oc_span *prefix) {
    bool seen = false;
    struct oc_span name;

    if (!eat(t, '{')) {
        return false;
    }
    do {
        if (!string(t, &name) || !eat(t, ':')) {
            return false;
        }
        if (oc_span_equal(name, OC_SPAN_LIT("node_cursors"))) {
            seen = true;
            if (!cursors(t, greatest)) {
                return false;
            }
        } else if (!oc_span_equal(name, OC_SPAN_LIT("prefix")) || !string(t, prefix)) {
            return false;
        }
    } while (eat(t, ','));
    bool closed = eat(t, '}');
    blanks(t);
    return seen && closed && t->p == t->end;
}

int oc_list_token(struct oc_span token, struct oc_span prefix, uint8_t *room, struct oc_span *ret) {
    struct oc_span greatest = OC_SPAN_EMPTY, made_for = OC_SPAN_EMPTY;
    size_t n;

    *ret = token;
    if (token.len < 4 || token.len % 4 != 0 || oc_base64_decode(room, token, &n) != 0) {
        return 0;
    }
    struct text t = {room, room + n};
    if (!parse(&t, &greatest, &made_for)) {
        return 0;
    }
    if (!oc_span_equal(made_for, prefix)) {
        return OC_E_INVALID;
    }
    *ret = greatest;
    return 0;
}
