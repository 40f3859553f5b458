/* Merging pages, and tokens of other kinds of nodes. */
#include "core/route/list_merge.h"

#include <jansson.h>
#include <string.h>

#include "base/err.h"
#include "core/codec/base64.h"
#include "core/codec/json.h"
#include "core/codec/pb.h"

#define CURSORS_MAX 16384u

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

static struct oc_span text_of(const json_t *string) {
    return oc_span(json_string_value(string), json_string_length(string));
}

/* {"node_cursors":{"id":"key",…},"prefix":"…"} and nothing else. */
static bool parse(json_t *root, struct oc_span *greatest, struct oc_span *prefix) {
    json_t *cursors = NULL, *made_for = NULL;

    if (json_unpack(root, "{s:o,s?o!}", "node_cursors", &cursors, "prefix", &made_for) != 0 ||
        !json_is_object(cursors) || (made_for != NULL && !json_is_string(made_for))) {
        return false;
    }
    for (void *it = json_object_iter(cursors); it != NULL;
         it = json_object_iter_next(cursors, it)) {
        const json_t *key = json_object_iter_value(it);

        if (!json_is_string(key)) {
            return false;
        }
        *greatest = oc_span_compare(*greatest, text_of(key)) < 0 ? text_of(key) : *greatest;
    }
    *prefix = text_of(made_for);
    return true;
}

/* The parser allocates for each value. A token is flat, and has one string for each node. */
static bool is_modest(const uint8_t *text, size_t len) {
    unsigned open = 0, commas = 0;
    bool in_string = false;

    for (size_t i = 0; i < len; i++) {
        if (text[i] == '"') {
            in_string = !in_string;
        } else if (in_string) {
            i += text[i] == '\\';
        } else {
            open += text[i] == '{' || text[i] == '[';
            commas += text[i] == ',';
        }
    }
    return open == 2 && commas <= CURSORS_MAX;
}

int oc_list_token(struct oc_span token, struct oc_span prefix, uint8_t *room, struct oc_span *ret) {
    struct oc_span greatest = OC_SPAN_EMPTY, made_for = OC_SPAN_EMPTY;
    size_t n;
    int r = 0;

    *ret = token;
    if (token.len < 4 || token.len % 4 != 0 || oc_base64_decode(room, token, &n) != 0 ||
        !is_modest(room, n)) {
        return 0;
    }
    json_t *root = json_loadb((const char *)room, n, JSON_ALLOW_NUL, NULL);
    if (root != NULL && parse(root, &greatest, &made_for)) {
        r = oc_span_equal(made_for, prefix) ? 0 : OC_E_INVALID;
        *ret = oc_span(room, greatest.len); /* never longer than it was with its escapes */
        if (greatest.len > 0) {
            memcpy(room, greatest.p, greatest.len);
        }
    }
    json_decref(root);
    return r;
}

int oc_list_token_write(struct oc_span key, struct oc_span prefix, struct oc_buf *out) {
    struct oc_json json = {0};
    struct oc_span read;

    if (oc_buf_reserve(out, key.len + 4) != 0) {
        return OC_E_EXHAUSTED;
    }
    (void)oc_list_token(key, prefix, out->data + out->len, &read); /* `read` tells which kind */
    if (read.p == key.p) {
        return oc_buf_append(out, key.p, key.len);
    }
    oc_buf_init(&json.buf, out->max_bytes);
    oc_json_string(&json, "{\"node_cursors\":{\"\":", key);
    oc_json_string(&json, "},\"prefix\":", prefix);
    oc_json_put(&json, "}");
    int r = json.r != 0 ? json.r : oc_buf_reserve(out, oc_base64_encoded_size(json.buf.len));

    out->len += r == 0 ? oc_base64_encode(out->data + out->len, oc_buf_span(&json.buf)) : 0;
    oc_buf_done(&json.buf);
    return r;
}
