/* Continuation tokens of a list, and the merge of the nodes' pages. A token that is written for any
 * key leads back to that key, and merged keys ascend. */
#include <stdlib.h>

#include "../kv/input.h"
#include "base/check.h"
#include "base/mem.h"
#include "core/codec/base64.h"
#include "core/codec/pb.h"
#include "core/route/list_merge.h"

#define PAGES 3u
#define LIMIT 16u

static void read_token(struct oc_span token, struct oc_span prefix) {
    uint8_t *room = malloc(token.len + 4);
    struct oc_span key;

    OC_CHECK(room != NULL);
    if (oc_list_token(token, prefix, room, &key) == 0) {
        OC_CHECK(key.len <= token.len && (key.p == token.p || key.p == room));
    }
    free(room);
}

static void round_trip(struct oc_span key, struct oc_span prefix) {
    struct oc_buf token;
    struct oc_span read;

    oc_buf_init(&token, (size_t)1 << 26);
    OC_CHECK(oc_list_token_write(key, prefix, &token) == 0);
    uint8_t *room = malloc(token.len + 4);

    OC_CHECK(room != NULL && oc_list_token(oc_buf_span(&token), prefix, room, &read) == 0);
    OC_CHECK(oc_span_equal(read, key));
    free(room);
    oc_buf_done(&token);
}

static void try_token(struct oc_span token, struct oc_span prefix) {
    read_token(token, prefix);
    if (token.len > 0 && oc_utf8_valid(prefix)) { /* as a list's request guarantees */
        round_trip(token, prefix);
    }
}

static void merge(struct oc_span in, bool entries) {
    struct oc_merge_page pages[PAGES] = {0};
    struct oc_span items[LIMIT];
    struct oc_merge m = {.entries = entries, .items = items};
    size_t bad = 0;

    m.limit = take_byte(&in) % LIMIT + 1;
    m.max_bytes = take_byte(&in);
    for (size_t i = 0; i < PAGES; i++) {
        size_t len = take_byte(&in);

        pages[i].rest = take_bytes(&in, len);
    }
    if (oc_list_merge(&m, pages, PAGES, &bad) != 0) {
        OC_CHECK(bad < PAGES);
        return;
    }
    OC_CHECK(m.count <= m.limit && (m.count <= 1 || m.bytes <= m.max_bytes));
    struct oc_span before = OC_SPAN_EMPTY;

    for (size_t i = 0; !entries && i < m.count; i++) {
        struct oc_pb_reader r = oc_pb_reader(items[i]);
        struct oc_pb_field key;

        OC_CHECK(oc_pb_next(&r, &key) == 1 && key.wire == OC_PB_LEN);
        OC_CHECK(i == 0 || oc_span_compare(before, key.bytes) < 0);
        before = key.bytes;
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct oc_span in = oc_span(data, size);
    uint8_t kind = take_byte(&in) % 4;

    if (kind >= 2) {
        merge(in, kind == 3);
        return 0;
    }
    size_t prefix_len = take_byte(&in);
    struct oc_span prefix = take_bytes(&in, prefix_len);

    if (kind == 0) {
        try_token(in, prefix);
        return 0;
    }
    /* Mutations of base64 rarely give JSON. */
    uint8_t *encoded = malloc(oc_base64_encoded_size(in.len) + 1);

    OC_CHECK(encoded != NULL);
    try_token(oc_span(encoded, oc_base64_encode(encoded, in)), prefix);
    free(encoded);
    return 0;
}
