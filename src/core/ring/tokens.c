/* Token generation and the token file. */
#include "core/ring/tokens.h"

#include <stdlib.h>

#include "base/text.h"

static int compare(const void *a, const void *b) {
    uint32_t x = oc_load32(a);
    uint32_t y = oc_load32(b);

    return (x > y) - (x < y);
}

/* Draws allowed for each token wanted: at 2^32 places more than a few never happen. */
#define DRAWS 64u

int oc_ring_tokens_generate(const struct oc_ring *r, struct oc_rng *rng, uint32_t *dst,
                            uint32_t have, uint32_t count) {
    size_t taken = 0;
    uint32_t end = have + count;

    for (uint32_t i = 0; i < r->count; i++) {
        taken += r->nodes[i]->token_count;
    }
    uint32_t *all = malloc((taken + 1) * sizeof *all);

    if (all == NULL) {
        return OC_E_EXHAUSTED;
    }
    taken = 0;
    for (uint32_t i = 0; i < r->count; i++) {
        const struct oc_ring_node *n = r->nodes[i];

        for (uint32_t j = 0; j < n->token_count; j++) {
            all[taken++] = n->tokens[j];
        }
    }
    qsort(all, taken, sizeof *all, compare);
    for (uint64_t draws = 0; have < end && draws < (uint64_t)count * DRAWS; draws++) {
        uint32_t t = (uint32_t)(oc_rng_next(rng) >> 32);
        bool used = taken > 0 && bsearch(&t, all, taken, sizeof *all, compare) != NULL;

        if (used) {
            continue;
        }
        dst[have++] = t;
        if (have == end) { /* duplicates among the new ones are replaced in the next round */
            have = oc_ring_tokens_normalise(dst, have);
        }
    }
    free(all);
    return have == end ? OC_OK : OC_E_EXHAUSTED;
}

int oc_ring_tokens_file_encode(const uint32_t *tokens, uint32_t count, struct oc_buf *out) {
    int r = oc_buf_printf(out, count == 0 ? "{\"tokens\":null}" : "{\"tokens\":[");

    for (uint32_t i = 0; i < count && r == OC_OK; i++) {
        r = oc_buf_printf(out, i == 0 ? "%u" : ",%u", tokens[i]);
    }
    return r == OC_OK && count > 0 ? oc_buf_append(out, "]}", 2) : r;
}

static void skip_space(struct oc_span *s) {
    *s = oc_text_trim(*s);
}

static bool expect(struct oc_span *s, const char *text) {
    struct oc_span want = oc_span_str(text);

    skip_space(s);
    /* Go matches the names of JSON fields in any case. */
    if (s->len < want.len || !oc_text_is(oc_span(s->p, want.len), want)) {
        return false;
    }
    *s = oc_span(s->p + want.len, s->len - want.len);
    return true;
}

/* A JSON integer: no sign, no leading zero. */
static bool read_number(struct oc_span *s, uint32_t *ret) {
    uint64_t v = 0;
    size_t n = 0;

    skip_space(s);
    while (n < s->len && s->p[n] >= '0' && s->p[n] <= '9' && v <= UINT32_MAX) {
        v = v * 10 + (uint64_t)(s->p[n] - '0');
        n++;
    }
    if (n == 0 || v > UINT32_MAX || (n > 1 && s->p[0] == '0')) {
        return false;
    }
    *ret = (uint32_t)v;
    *s = oc_span(s->p + n, s->len - n);
    return true;
}

static int read_list(struct oc_span *s, uint32_t *dst, uint32_t max, uint32_t *ret_count) {
    uint32_t count = 0;

    if (expect(s, "]")) {
        *ret_count = 0;
        return OC_OK;
    }
    do {
        uint32_t v;

        if (!read_number(s, &v)) {
            return OC_E_INVALID;
        }
        if (count == max) {
            return OC_E_EXHAUSTED;
        }
        dst[count++] = v;
    } while (expect(s, ","));
    *ret_count = count;
    return expect(s, "]") ? OC_OK : OC_E_INVALID;
}

int oc_ring_tokens_file_decode(struct oc_span text, uint32_t *dst, uint32_t max,
                               uint32_t *ret_count) {
    struct oc_span s = text;
    uint32_t count = 0;

    if (!expect(&s, "{") || !expect(&s, "\"tokens\"") || !expect(&s, ":")) {
        return OC_E_INVALID;
    }
    if (!expect(&s, "null")) {
        int r = expect(&s, "[") ? read_list(&s, dst, max, &count) : OC_E_INVALID;

        if (r != OC_OK) {
            return r;
        }
    }
    if (!expect(&s, "}")) {
        return OC_E_INVALID;
    }
    skip_space(&s);
    if (s.len > 0) {
        return OC_E_INVALID;
    }
    *ret_count = oc_ring_tokens_normalise(dst, count);
    return OC_OK;
}
