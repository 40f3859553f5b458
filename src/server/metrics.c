/* The metrics that every daemon has, and the reply that carries them. */
#include "server/metrics.h"

#include <inttypes.h>
#include <stdio.h>

#include "base/clock.h"
#include "base/metrics.h"
#include "io/host/process.h"
#include "server/build_info.h"

#define PAGE_BYTES ((size_t)1 << 20) /* the metrics page is some 30 KiB */

static int write_process(struct oc_buf *out) {
    struct oc_process_stats p;

    oc_process_stats(&p);
    return oc_buf_printf(
        out,
        "# HELP process_cpu_seconds_total User and system CPU time of the process.\n"
        "# TYPE process_cpu_seconds_total counter\n"
        "process_cpu_seconds_total %" PRIu64 ".%09" PRIu64 "\n"
        "# HELP process_resident_memory_bytes Resident memory of the process.\n"
        "# TYPE process_resident_memory_bytes gauge\n"
        "process_resident_memory_bytes %" PRIu64 "\n"
        "# HELP process_virtual_memory_bytes Virtual memory of the process.\n"
        "# TYPE process_virtual_memory_bytes gauge\n"
        "process_virtual_memory_bytes %" PRIu64 "\n"
        "# HELP process_open_fds Open file descriptors.\n"
        "# TYPE process_open_fds gauge\n"
        "process_open_fds %" PRIu64 "\n"
        "# HELP process_max_fds Limit on open file descriptors.\n"
        "# TYPE process_max_fds gauge\n"
        "process_max_fds %" PRIu64 "\n"
        "# HELP process_start_time_seconds Start of the process, unix time.\n"
        "# TYPE process_start_time_seconds gauge\n"
        "process_start_time_seconds %" PRIu64 ".%02" PRIu64 "\n",
        (uint64_t)(p.cpu_ns / OC_NS_PER_S), (uint64_t)(p.cpu_ns % OC_NS_PER_S), p.resident_bytes,
        p.virtual_bytes, p.open_fds, p.max_fds, p.start_time_cs / 100, p.start_time_cs % 100);
}

void oc_metrics_reply(struct oc_http *req, const char *prefix,
                      int (*write)(void *arg, struct oc_buf *out), void *arg) {
    const struct oc_metric_text build[] = {{"version", oc_build_version},
                                           {"commit", oc_build_commit}};
    char build_info[64], unexpected[64];
    struct oc_buf page;

    (void)snprintf(build_info, sizeof build_info, "%s_build_info", prefix);
    (void)snprintf(unexpected, sizeof unexpected, "%s_unexpected_total", prefix);
    oc_buf_init(&page, PAGE_BYTES);
    if (write(arg, &page) == 0 && write_process(&page) == 0 &&
        oc_metrics_write_info(&page, build_info, "What this program was built from.", build,
                              OC_ARRAY_LEN(build)) == 0 &&
        oc_metrics_write_count_sites(&page, unexpected) == 0) {
        oc_http_reply(req, 200, "text/plain; version=0.0.4; charset=utf-8", oc_buf_span(&page));
    } else {
        oc_http_reply(req, 500, "text/plain", OC_SPAN_LIT("out of memory\n"));
    }
    oc_buf_done(&page);
}
