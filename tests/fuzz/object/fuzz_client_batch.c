/* libocache's parsers of the answers to batches: every item lies within what was gathered. The
 * first byte chooses the parser. A multi-get's messages follow, each after a byte with its length.
 */
#include <stdlib.h>

#include "client/client_internal.h"

#define KEYS 3u

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void check_gets(struct cl_op *op, const uint8_t *data, size_t size) {
    size_t total = 0;

    for (size_t at = 0; at < size && data[at] < size - at; at += 1u + data[at]) {
        cl_on_get_batch(op, oc_span(data + at + 1, data[at]));
    }
    for (size_t i = 0; i < KEYS; i++) {
        total += op->items[i].len;
    }
    OC_CHECK(total == op->gathered_len);
}

static void check_changes(struct cl_op *op, const uint8_t *data, size_t size) {
    cl_on_change_batch(op, oc_span(data, size));
    for (size_t i = 0; i < op->items_done; i++) {
        const uint8_t *text = op->items[i].data;

        OC_CHECK(
            op->items[i].len == 0 ||
            (text >= op->gathered && text + op->items[i].len <= op->gathered + op->gathered_len));
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    static struct ocache_client client = {.cfg.max_value_bytes = 512};
    struct ocache_item items[KEYS] = {{0}};
    struct cl_op op = {.client = &client, .items = items, .item_count = KEYS};

    if (size == 0) {
        return 0;
    }
    OC_CHECK(client.loop != NULL || oc_loop_new(&client.loop, NULL) == 0);
    oc_list_init(&op.parked);
    (data[0] % 2 == 0 ? check_gets : check_changes)(&op, data + 1, size - 1);
    OC_CHECK(op.items_done <= KEYS);
    free(op.gathered);
    return 0;
}
