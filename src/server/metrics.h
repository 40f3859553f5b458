/* The /metrics endpoint, in Prometheus text format. */
#ifndef OC_SERVER_METRICS_H
#define OC_SERVER_METRICS_H

#include "base/mem.h"
#include "rpc/server.h"

/* Replies with what `write` appends, followed by the process_* metrics, <prefix>_build_info and
 * <prefix>_unexpected_total. The reply is 500 if `write` fails or the text exceeds 1 MiB. */
void oc_metrics_reply(struct oc_http *req, const char *prefix,
                      int (*write)(void *arg, struct oc_buf *out), void *arg);

#endif
