/* The board's counts as the object cache shows them: the metrics that carry a member's id. */
#include <inttypes.h>

#include "object/remote/ring_peers.h"

/* As a label's value: quotes, backslashes and line ends are escaped. */
static int write_id(struct oc_buf *out, const char *id) {
    int r = 0;

    for (; *id != '\0' && r == 0; id++) {
        if (*id == '"' || *id == '\\') {
            r = oc_buf_printf(out, "\\%c", *id);
        } else {
            r = *id == '\n' ? oc_buf_printf(out, "\\n") : oc_buf_append(out, id, 1);
        }
    }
    return r;
}

enum field { CONNECTIONS, STATE, OPENED, FAILURES, RETRIES, CALLS, FIELDS };

static int64_t value_of(const struct oc_peer_stats *s, enum field f, uint64_t now_ns) {
    switch (f) {
    case CONNECTIONS:
        return atomic_load(&s->connections);
    case STATE:
        return (int64_t)oc_breaker_state(&s->breaker, now_ns);
    case OPENED:
        return (int64_t)atomic_load(&s->opened);
    case FAILURES:
        return (int64_t)atomic_load(&s->failures);
    case RETRIES:
        return (int64_t)atomic_load(&s->retries);
    default:
        return (int64_t)atomic_load(&s->calls);
    }
}

static const struct {
    const char *name, *type, *help;
} fields[FIELDS] = {
    [CONNECTIONS] = {"ocache_cluster_connections_active", "gauge",
                     "Open connections to another node."},
    [STATE] = {"ocache_cluster_circuit_breaker_state", "gauge",
               "Circuit breaker for another node: 0 closed, 1 half open, 2 open."},
    [OPENED] = {"ocache_cluster_circuit_breaker_opened_total", "counter",
                "Times that the circuit breaker for another node opened."},
    [FAILURES] = {"ocache_cluster_connection_failures_total", "counter",
                  "Calls to another node that failed on the connection."},
    [RETRIES] = {"ocache_cluster_retry_attempts_total", "counter",
                 "Retries of calls to another node."},
    [CALLS] = {"ocache_cluster_calls_total", "counter", "Calls made to another node."},
};

void oc_peer_board_read(struct oc_peer_board *b, const struct oc_ring_snapshot *view,
                        uint64_t now_ns, struct oc_peer_count *ret) {
    for (uint32_t i = 0; i < view->member_count; i++) {
        ret[i] = (struct oc_peer_count){0, OC_BREAKER_CLOSED};
    }
    pthread_mutex_lock(&b->lock);
    oc_list_each (it, &b->stats) {
        const struct oc_peer_stats *s = OC_CONTAINER(it, struct oc_peer_stats, link);
        uint32_t at = oc_ring_member_find(view, oc_span_str(s->id));

        if (at != OC_RING_NOBODY) {
            ret[at] = (struct oc_peer_count){atomic_load(&s->client_calls),
                                             oc_breaker_state(&s->breaker, now_ns)};
        }
    }
    pthread_mutex_unlock(&b->lock);
}

int oc_peer_board_write(struct oc_peer_board *b, uint64_t now_ns, struct oc_buf *out) {
    int r = 0;

    pthread_mutex_lock(&b->lock);
    for (int f = 0; f < FIELDS && r == 0; f++) {
        r = oc_buf_printf(out, "# HELP %s %s\n# TYPE %s %s\n", fields[f].name, fields[f].help,
                          fields[f].name, fields[f].type);
        oc_list_each (it, &b->stats) {
            const struct oc_peer_stats *s = OC_CONTAINER(it, struct oc_peer_stats, link);

            if (r == 0) {
                r = oc_buf_printf(out, "%s{node_id=\"", fields[f].name);
            }
            if (r == 0) {
                r = write_id(out, s->id);
            }
            if (r == 0) {
                r = oc_buf_printf(out, "\"} %" PRId64 "\n", value_of(s, (enum field)f, now_ns));
            }
        }
    }
    pthread_mutex_unlock(&b->lock);
    return r;
}
