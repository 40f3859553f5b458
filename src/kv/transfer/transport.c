/* What the transports share. */
#include "kv/transfer/transport.h"

#include <stdio.h>

void oc_kv_addr_at_port(const char *endpoint, uint16_t port, char ret[OC_KV_ADDR_BYTES]) {
    const char *colon = strrchr(endpoint, ':');

    OC_CHECK(colon != NULL);
    (void)snprintf(ret, OC_KV_ADDR_BYTES, "%.*s:%u", (int)(colon - endpoint), endpoint, port);
}

static void report_refusal(struct oc_letter *letter) {
    struct oc_kv_read *read = OC_CONTAINER(letter, struct oc_kv_read, letter);

    read->done(read, 0, OC_E_UNAVAILABLE);
}

void oc_kv_read_refuse(struct oc_loop *control, struct oc_kv_read *read) {
    read->letter.fn = report_refusal;
    oc_loop_post(control, &read->letter);
}

struct oc_kv_uuid oc_kv_random_uuid(void) {
    struct oc_kv_uuid id;

    oc_store64(id.bytes, oc_random_seed() | 1);
    oc_store64(id.bytes + 8, oc_random_seed());
    return id;
}
