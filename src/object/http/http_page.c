/* A list page as JSON. The message lies in slices of pooled buffers, up to 8 MiB of it; its text
 * would be half as much again. So it is made piece by piece, as the peer takes it, from a cursor
 * over the slices; a first run that writes nothing tells the length. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "core/codec/base64.h"
#include "core/codec/json.h"
#include "core/codec/pb.h"
#include "object/http/http_api.h"

/* Room that every step but those that copy bytes is sure to find. */
#define STEP_ROOM 128u

enum step {
    P_OPEN,
    P_FIELD,
    P_KEY,       /* bytes of an element of `keys` */
    P_ENTRY,     /* the next field of an entry */
    P_ENTRY_KEY, /* bytes of its fields */
    P_VALUE,
    P_TOKEN,
    P_END,
    P_DONE,
};

struct page_cursor {
    unsigned at;
    size_t offset;
    enum step step;
    uint64_t left, entry_left; /* of the bytes being copied, of the entry */
    unsigned member;           /* of an entry: the one written last, from 1 */
    bool first, token_seen, more_seen;
    uint8_t carry[3]; /* of a value, between slices and pieces */
    unsigned carried;
};

struct oc_svc_page {
    bool entries;
    struct page_cursor c;
    unsigned count;
    struct oc_slice slices[];
};

/* Where text goes; dst NULL: only counted. */
struct sink {
    uint8_t *dst;
    size_t cap, len;
};

int oc_svc_page_new(const struct oc_slice *slices, size_t count, bool entries,
                    struct oc_svc_page **ret) {
    struct oc_svc_page *p = (struct oc_svc_page *)malloc(sizeof *p + count * sizeof p->slices[0]);

    if (p == NULL) {
        return OC_E_EXHAUSTED;
    }
    *p = (struct oc_svc_page){.entries = entries};
    for (size_t i = 0; i < count; i++) {
        if (slices[i].len == 0) {
            continue;
        }
        OC_CHECK(slices[i].owner != NULL); /* else it would have to be copied */
        oc_ref_get(slices[i].owner);
        p->slices[p->count++] = slices[i];
    }
    *ret = p;
    return OC_OK;
}

void oc_svc_page_free(struct oc_svc_page *page) {
    if (page != NULL) {
        for (unsigned i = 0; i < page->count; i++) {
            oc_ref_put(page->slices[i].owner);
        }
        free(page);
    }
}

/* ---- the message ---- */

static bool at_end(const struct oc_svc_page *p) {
    return p->c.at == p->count;
}

/* What lies contiguously at the cursor, at most `max`. */
static struct oc_span peek(const struct oc_svc_page *p, uint64_t max) {
    if (at_end(p)) {
        return OC_SPAN_EMPTY;
    }
    const struct oc_slice *s = &p->slices[p->c.at];
    size_t n = s->len - p->c.offset;

    return oc_span(s->p + p->c.offset, max < n ? (size_t)max : n);
}

static void skip(struct oc_svc_page *p, size_t n) {
    p->c.offset += n;
    if (!at_end(p) && p->c.offset == p->slices[p->c.at].len) {
        p->c.at++;
        p->c.offset = 0;
    }
}

static void skip_all(struct oc_svc_page *p, uint64_t n) {
    while (n > 0 && !at_end(p)) {
        size_t len = peek(p, n).len;

        skip(p, len);
        n -= len;
    }
}

/* The message was encoded or checked by this node: what is malformed in it is a fault of ours, and
 * reads as zeros. */
static uint64_t varint(struct oc_svc_page *p, uint64_t *taken) {
    uint64_t v = 0;

    for (unsigned shift = 0; shift < 64; shift += 7) {
        struct oc_span b = peek(p, 1);

        if (!OC_COUNT(b.len == 1)) {
            return 0;
        }
        skip(p, 1);
        ++*taken;
        v |= (uint64_t)(b.p[0] & 0x7f) << shift;
        if (b.p[0] < 0x80) {
            break;
        }
    }
    return v;
}

/* ---- text ---- */

static bool room(const struct sink *s, size_t n) {
    return s->dst == NULL || s->cap - s->len >= n;
}

static void put(struct sink *s, struct oc_span text) {
    if (s->dst != NULL && text.len > 0) {
        memcpy(s->dst + s->len, text.p, text.len);
    }
    s->len += text.len;
}

static void put_str(struct sink *s, const char *text) {
    put(s, oc_span_str(text));
}

/* True: all of the field's bytes are written. */
static bool copy_text(struct oc_svc_page *p, struct sink *s) {
    while (p->c.left > 0) {
        uint64_t max = s->dst == NULL ? p->c.left : (s->cap - s->len) / 6;
        struct oc_span in = peek(p, p->c.left < max ? p->c.left : max);

        if (in.len == 0) {
            return !OC_COUNT(!at_end(p)); /* no room, or a message that is cut */
        }
        s->len += s->dst == NULL ? oc_json_escaped_len(in) : oc_json_escape(s->dst + s->len, in);
        skip(p, in.len);
        p->c.left -= in.len;
    }
    return true;
}

static void put_base64(struct sink *s, struct oc_span in) {
    s->len +=
        s->dst == NULL ? oc_base64_encoded_size(in.len) : oc_base64_encode(s->dst + s->len, in);
}

static bool copy_value(struct oc_svc_page *p, struct sink *s) {
    struct page_cursor *c = &p->c;

    while (c->left > 0) {
        if (!room(s, 8)) {
            return false;
        }
        uint64_t max = s->dst == NULL ? c->left : (s->cap - s->len) / 4 * 3;
        struct oc_span in = peek(p, c->left < max ? c->left : max);
        if (!OC_COUNT(in.len > 0)) {
            return true; /* a message that is cut */
        }
        if (c->carried > 0 || in.len < 3) {
            c->carry[c->carried++] = in.p[0];
            in.len = 1;
            if (c->carried == 3) {
                put_base64(s, oc_span(c->carry, 3));
                c->carried = 0;
            }
        } else {
            in.len -= in.len % 3;
            put_base64(s, in);
        }
        skip(p, in.len);
        c->left -= in.len;
    }
    if (!room(s, 8)) {
        return false;
    }
    put_base64(s, oc_span(c->carry, c->carried));
    c->carried = 0;
    return true;
}

/* ---- the members of an entry, in their order, whether the message has them or not ---- */

#define MEMBERS 4u

/* Up to where the value of member `number` (from 1) begins. */
static void members_until(struct oc_svc_page *p, struct sink *s, unsigned number) {
    static const char *const before[MEMBERS] = {"{\"key\":\"", "\",\"value\":\"",
                                                "\",\"valueLength\":\"", "\",\"valueOmitted\":"};
    static const char *const nothing[MEMBERS] = {"", "", "0", "false"};

    while (p->c.member < number) {
        put_str(s, before[p->c.member++]);
        if (p->c.member < number) {
            put_str(s, nothing[p->c.member - 1]);
        }
    }
}

static void entry_step(struct oc_svc_page *p, struct sink *s) {
    struct page_cursor *c = &p->c;
    uint64_t taken = 0;

    if (c->entry_left == 0) {
        bool omitted_seen = c->member == MEMBERS;

        members_until(p, s, MEMBERS);
        put_str(s, omitted_seen ? "}" : "false}");
        c->step = P_FIELD;
        return;
    }
    uint64_t tag = varint(p, &taken);
    uint64_t number = tag >> 3;
    unsigned wire = tag & 7;
    uint64_t v = wire == OC_PB_VARINT || wire == OC_PB_LEN ? varint(p, &taken) : 0;
    uint64_t bytes = wire == OC_PB_LEN       ? v
                     : wire == OC_PB_FIXED64 ? 8
                     : wire == OC_PB_FIXED32 ? 4
                                             : 0;
    uint64_t all = taken + bytes;

    c->entry_left -= all < c->entry_left ? all : c->entry_left;
    if (number <= c->member || number > MEMBERS ||
        wire != (number <= 2 ? OC_PB_LEN : OC_PB_VARINT)) {
        skip_all(p, bytes); /* a newer node's entry may have fields that are unknown here */
        return;
    }
    members_until(p, s, (unsigned)number);
    if (number <= 2) {
        c->left = v;
        c->step = number == 1 ? P_ENTRY_KEY : P_VALUE;
        return;
    }
    char text[24];
    (void)snprintf(text, sizeof text, "%" PRIu64, v);
    put_str(s, number == 3 ? text : v != 0 ? "true" : "false");
}

/* ---- the message's own members ---- */

static void field_step(struct oc_svc_page *p, struct sink *s) {
    struct page_cursor *c = &p->c;
    uint64_t taken = 0;

    if (at_end(p)) {
        c->step = P_END;
        return;
    }
    uint64_t number = varint(p, &taken) >> 3;
    uint64_t v = varint(p, &taken);
    if (number == 1) {
        put_str(s, c->first ? "" : ",");
        c->first = false;
        c->left = v;
        c->step = P_KEY;
        if (p->entries) {
            c->step = P_ENTRY;
            c->entry_left = v;
            c->member = 0;
        } else {
            put_str(s, "\"");
        }
    } else if (number == 2) {
        put_str(s, "],\"continuationToken\":\"");
        c->token_seen = true;
        c->left = v;
        c->step = P_TOKEN;
    } else {
        put_str(s, c->token_seen ? "" : "],\"continuationToken\":\"\"");
        c->token_seen = c->more_seen = true;
        put_str(s, v != 0 ? ",\"hasMore\":true" : ",\"hasMore\":false");
    }
}

/* False: no room, or the end. */
static bool step(struct oc_svc_page *p, struct sink *s) {
    struct page_cursor *c = &p->c;

    if (c->step == P_DONE || !room(s, STEP_ROOM)) {
        return false;
    }
    switch (c->step) {
    case P_OPEN:
        put_str(s, p->entries ? "{\"entries\":[" : "{\"keys\":[");
        c->first = true;
        c->step = P_FIELD;
        return true;
    case P_FIELD:
        field_step(p, s);
        return true;
    case P_KEY:
    case P_TOKEN:
        if (!copy_text(p, s)) {
            return false;
        }
        if (!room(s, 1)) {
            return false;
        }
        put_str(s, "\"");
        c->step = P_FIELD;
        return true;
    case P_ENTRY:
        entry_step(p, s);
        return true;
    case P_ENTRY_KEY:
        if (!copy_text(p, s)) {
            return false;
        }
        c->step = P_ENTRY;
        return true;
    case P_VALUE:
        if (!copy_value(p, s)) {
            return false;
        }
        c->step = P_ENTRY;
        return true;
    default: /* P_END */
        put_str(s, c->token_seen ? "" : "],\"continuationToken\":\"\"");
        put_str(s, c->more_seen ? "}" : ",\"hasMore\":false}");
        c->step = P_DONE;
        return true;
    }
}

size_t oc_svc_page_next(struct oc_svc_page *page, uint8_t *dst, size_t cap) {
    struct sink s = {dst, cap, 0};

    while (step(page, &s)) {
    }
    return s.len;
}

uint64_t oc_svc_page_len(const struct oc_svc_page *page) {
    struct oc_svc_page *p = (struct oc_svc_page *)(uintptr_t)page; /* put back as it was */
    struct page_cursor before = p->c;
    struct sink s = {NULL, 0, 0};

    while (step(p, &s)) {
    }
    p->c = before;
    return s.len;
}
