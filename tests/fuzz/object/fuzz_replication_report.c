/* libocache's parser of ocache.v1.Replication: whatever it accepts has terminated UTF-8 texts. */
#include <stdlib.h>

#include "client/client_internal.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void check_text(const char *text) {
    OC_CHECK(oc_utf8_valid(oc_span_str(text)));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct ocache_replication *report = cl_replication_parse(oc_span(data, size));

    if (report == NULL) {
        return 0;
    }
    check_text(report->node_id);
    check_text(report->refusal);
    OC_CHECK(report->copy_done <= report->copy_total);
    for (size_t i = 0; i < report->member_count; i++) {
        check_text(report->members[i].id);
        check_text(report->members[i].address);
        check_text(report->members[i].zone);
    }
    ocache_replication_free(report);
    return 0;
}
