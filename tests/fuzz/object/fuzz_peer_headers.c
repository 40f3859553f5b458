/* The headers between nodes: x-ocache-target, x-sender, x-hop and x-partial. What is accepted reads
 * the same after it is written. x-replica has a target of its own. */
#include <inttypes.h>
#include <stdio.h>

#include "base/check.h"
#include "core/route/route_choice.h"
#include "core/route/target.h"
#include "object/op/op.h"
#include "object/remote/missing.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void try_target(struct oc_span header) {
    struct oc_target first, second;
    char text[OC_TARGET_TEXT_BYTES];

    if (oc_target_parse(header, &first)) {
        OC_CHECK(oc_target_parse(oc_target_format(&first, text), &second));
        OC_CHECK(first.id == second.id && first.token == second.token &&
                 first.label == second.label);
    }
}

static void try_sender(struct oc_span header) {
    struct oc_op_sender first = oc_op_sender_parse(header);
    char text[64];

    (void)snprintf(text, sizeof text, "%" PRIu64 ",%" PRIu64 ",%" PRIu64, first.key, first.epoch,
                   first.sent_at); /* it fits */
    struct oc_op_sender second = oc_op_sender_parse(oc_span_str(text));

    OC_CHECK(first.key == second.key && first.epoch == second.epoch &&
             first.sent_at == second.sent_at);
}

static void try_hops(struct oc_span header) {
    unsigned hops = oc_route_hops(header);
    char text[16];

    (void)snprintf(text, sizeof text, "%u", hops); /* it fits */
    OC_CHECK(oc_route_hops(oc_span_str(text)) == hops);
}

static void try_missing(struct oc_span header) {
    struct oc_missing first = {0}, second = {0};

    oc_missing_add(&first, header);
    OC_CHECK(first.len <= sizeof first.text && first.len <= header.len);
    oc_missing_add(&second, oc_missing_ids(&first));
    oc_missing_add(&second, header);
    OC_CHECK(oc_span_equal(oc_missing_ids(&first), oc_missing_ids(&second)));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct oc_span header = oc_span(data, size);

    try_target(header);
    try_sender(header);
    try_hops(header);
    try_missing(header);
    return 0;
}
