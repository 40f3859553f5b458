/* The manager itself gets zeros, like any member that it has not read from. */
#include "kv/manager/http/peer_reads.h"

static json_t *rate_or_null(uint64_t bytes_per_s) {
    return bytes_per_s > 0 ? json_integer((json_int_t)bytes_per_s) : json_null();
}

json_t *oc_kv_peer_reads(const struct oc_kv_manager *m, const struct oc_kv_member *member) {
    static const struct oc_kv_peer unread;
    const struct oc_kv_peer *peer = oc_kv_peer_find(&m->fetcher.peers, &member->incarnation);

    if (peer == NULL) {
        peer = &unread;
    }
    struct oc_history_counts counts = oc_history_recent(&peer->history);

    return json_pack(
        "{s:i,s:I,s:I,s:I,s:o,s:o,s:I,s:b}", "window_seconds", (int)OC_HISTORY_MINUTES * 60,
        "bytes", (json_int_t)counts.bytes, "fetches", (json_int_t)counts.fetches, "failures",
        (json_int_t)counts.failures, "bytes_per_second", rate_or_null(peer->verdict.rate),
        "median_bytes_per_second", rate_or_null(peer->verdict.median_rate), "grant_wait_us",
        (json_int_t)(peer->speed.grant_ns / 1000), "slow", (int)peer->verdict.slow);
}
