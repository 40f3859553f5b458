/* The queue is one buffer of copied bytes, and references that are spliced in at offsets of it. */
#include "object/resp/output.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "base/text.h"

#define COPY_MAX    16384u /* so that a short value does not keep a pooled buffer */
#define FIRST_BYTES 256u
#define KEPT_BYTES  ((size_t)32 << 10) /* a larger buffer shrinks as it empties */
#define FIRST_REFS  16u
#define IOVECS      128
#define NUMBER_MAX  24u /* type, sign, 19 digits, CRLF */

struct oc_resp_ref {
    size_t at; /* it is sent before this byte of the buffer */
    struct oc_slice slice;
};

void oc_resp_out_done(struct oc_resp_out *o) {
    for (uint32_t i = o->refs_sent; i < o->refs_used; i++) {
        oc_ref_put(o->refs[i].slice.owner);
    }
    free(o->bytes);
    free(o->refs);
    *o = (struct oc_resp_out){0};
}

uint64_t oc_resp_out_bytes(const struct oc_resp_out *o) {
    return o->cap + o->refs_cap * sizeof *o->refs;
}

/* ---- appending ---- */

static bool resize(struct oc_resp_out *o, size_t cap) {
    uint8_t *bytes = realloc(o->bytes, cap);

    if (bytes != NULL) {
        o->bytes = bytes;
        o->cap = cap;
    }
    return bytes != NULL;
}

static bool grow(struct oc_resp_out *o, size_t len) {
    size_t cap = 2 * o->cap;

    if (o->cap == 0) {
        cap = FIRST_BYTES;
    } else if (o->cap >= KEPT_BYTES) {
        cap = o->cap + o->cap / 4; /* capacity is charged, so a large buffer has little to spare */
    }
    if (cap < o->used + len) {
        cap = o->used + len + NUMBER_MAX;
    }
    if (!resize(o, cap)) {
        o->failed = true;
        return false;
    }
    return true;
}

static inline bool reserve(struct oc_resp_out *o, size_t len) {
    return len <= o->cap - o->used || grow(o, len);
}

void oc_resp_put_bytes(struct oc_resp_out *o, struct oc_span bytes) {
    if (bytes.len > 0 && reserve(o, bytes.len)) {
        memcpy(o->bytes + o->used, bytes.p, bytes.len);
        o->used += bytes.len;
        o->len += bytes.len;
    }
}

static void put_reference(struct oc_resp_out *o, struct oc_slice slice) {
    if (o->refs_used == o->refs_cap) {
        uint32_t cap = o->refs_cap == 0 ? FIRST_REFS : o->refs_cap * 2;
        struct oc_resp_ref *refs = realloc(o->refs, cap * sizeof *refs);

        if (refs == NULL) {
            o->failed = true;
            return;
        }
        o->refs = refs;
        o->refs_cap = cap;
    }
    oc_ref_get(slice.owner);
    o->refs[o->refs_used++] = (struct oc_resp_ref){o->used, slice};
    o->len += slice.len;
}

void oc_resp_put_slice(struct oc_resp_out *o, struct oc_slice slice) {
    if (slice.owner == NULL || slice.len <= COPY_MAX) {
        oc_resp_put_bytes(o, oc_span(slice.p, slice.len));
    } else {
        put_reference(o, slice);
    }
}

void oc_resp_out_move(struct oc_resp_out *to, struct oc_resp_out *from) {
    struct oc_span bytes = oc_span(from->bytes, from->used);
    size_t at = 0;

    for (uint32_t i = 0; i < from->refs_used; i++) {
        oc_resp_put_bytes(to, oc_span_part(bytes, at, from->refs[i].at - at));
        put_reference(to, from->refs[i].slice);
        at = from->refs[i].at;
    }
    oc_resp_put_bytes(to, oc_span_part(bytes, at, bytes.len - at));
    to->failed = to->failed || from->failed;
    oc_resp_out_done(from);
}

void oc_resp_put_number(struct oc_resp_out *o, char type, int64_t number) {
    uint64_t rest = number < 0 ? 0 - (uint64_t)number : (uint64_t)number;
    size_t len = number < 0 ? 5 : 4;

    if (!reserve(o, NUMBER_MAX)) {
        return;
    }
    for (uint64_t n = rest; n >= 10; n /= 10) {
        len++;
    }
    uint8_t *line = o->bytes + o->used, *p = line + len;

    line[0] = (uint8_t)type;
    line[1] = '-';
    *--p = '\n';
    *--p = '\r';
    do {
        *--p = (uint8_t)('0' + rest % 10);
        rest /= 10;
    } while (rest > 0);
    o->used += len;
    o->len += len;
}

void oc_resp_put_bulk(struct oc_resp_out *o, struct oc_span bytes) {
    oc_resp_put_number(o, '$', (int64_t)bytes.len);
    oc_resp_put_bytes(o, bytes);
    oc_resp_put(o, "\r\n");
}

void oc_resp_put_null(struct oc_resp_out *o, bool resp3) {
    oc_resp_put_bytes(o, resp3 ? OC_SPAN_LIT("_\r\n") : OC_SPAN_LIT("$-1\r\n"));
}

void oc_resp_put_map(struct oc_resp_out *o, bool resp3, unsigned pairs) {
    if (resp3) {
        oc_resp_put_number(o, '%', pairs);
    } else {
        oc_resp_put_number(o, '*', 2 * (int64_t)pairs);
    }
}

void oc_resp_put_error(struct oc_resp_out *o, struct oc_span text) {
    oc_resp_put(o, "-");
    for (size_t at = 0; at < text.len;) {
        size_t n = oc_text_printable(text.p + at, text.len - at);

        if (n > 0) {
            oc_resp_put_bytes(o, oc_span(text.p + at, n));
            at += n;
        } else {
            oc_resp_put(o, " ");
            at++;
        }
    }
    oc_resp_put(o, "\r\n");
}

/* ---- sending ---- */

static int gather(const struct oc_resp_out *o, struct iovec iov[IOVECS]) {
    size_t at = o->sent;
    int count = 0;

    for (uint32_t i = o->refs_sent; count + 2 <= IOVECS; i++) {
        size_t until = i < o->refs_used ? o->refs[i].at : o->used;

        if (until > at) {
            iov[count++] = (struct iovec){o->bytes + at, until - at};
            at = until;
        }
        if (i == o->refs_used) {
            break;
        }
        iov[count++] = (struct iovec){(void *)(uintptr_t)o->refs[i].slice.p, o->refs[i].slice.len};
    }
    return count;
}

static void consume(struct oc_resp_out *o, size_t len) {
    o->len -= len;
    for (; o->refs_sent < o->refs_used; o->refs_sent++) {
        struct oc_resp_ref *ref = &o->refs[o->refs_sent];

        if (len <= ref->at - o->sent) {
            break;
        }
        len -= ref->at - o->sent;
        o->sent = ref->at;
        if (len < ref->slice.len) {
            ref->slice.p += len;
            ref->slice.len -= len;
            return;
        }
        len -= ref->slice.len;
        oc_ref_put(ref->slice.owner);
    }
    o->sent += len;
}

/* Each half moves only when most of it was sent, so the cost per byte is constant. */
static void compact(struct oc_resp_out *o) {
    if (o->refs_sent > o->refs_used / 2) {
        o->refs_used -= o->refs_sent;
        memmove(o->refs, o->refs + o->refs_sent, o->refs_used * sizeof *o->refs);
        o->refs_sent = 0;
    }
    if (o->sent > o->used / 2) {
        o->used -= o->sent;
        memmove(o->bytes, o->bytes + o->sent, o->used);
        for (uint32_t i = o->refs_sent; i < o->refs_used; i++) {
            o->refs[i].at -= o->sent;
        }
        o->sent = 0;
        if (o->cap > KEPT_BYTES) { /* if it fails, it stays charged */
            (void)resize(o, oc_max(o->used, KEPT_BYTES));
        }
    }
}

int64_t oc_resp_out_send(struct oc_resp_out *o, struct oc_tcp *tcp) {
    struct iovec iov[IOVECS];
    int64_t total = 0;

    if (o->failed) {
        return OC_E_EXHAUSTED;
    }
    while (o->len > 0) {
        int64_t n = oc_tcp_try_writev(tcp, iov, gather(o, iov));

        if (n < 0) {
            return n;
        }
        if (n == 0) {
            break;
        }
        consume(o, (size_t)n);
        total += n;
    }
    if (o->len == 0 && oc_resp_out_bytes(o) > KEPT_BYTES) {
        oc_resp_out_done(o);
    } else {
        compact(o);
    }
    return total;
}
