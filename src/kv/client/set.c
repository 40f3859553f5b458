/* The requests of an operation on a set. Each takes as many of the unsent keys as fit, from any
 * number of parts. */
#include "kv/client/op.h"

static_assert((int)OC_KV_FROM_DRAM == ORBITKV_SOURCE_DRAM &&
                  (int)OC_KV_FROM_SSD == ORBITKV_SOURCE_SSD &&
                  (int)OC_KV_FROM_PEER == ORBITKV_SOURCE_PEER,
              "sources pass through unchanged");

static size_t first_unsent(const struct orbitkv_op *op) {
    return op->keys.count - op->unsent.count;
}

/* How many of the unsent keys fit one request. */
static size_t fitting(const struct orbitkv_op *op) {
    struct oc_kv_keys keys = op->unsent;

    keys.count = keys.count < OC_KV_REQUEST_KEYS ? keys.count : OC_KV_REQUEST_KEYS;
    for (size_t bytes = oc_kv_keys_bytes(keys); bytes > ORBITKV_MAX_QUERY_HASH_BYTES;) {
        bytes -= keys.lengths[--keys.count];
    }
    return keys.count;
}

void oc_kv_set_begin(struct orbitkv_op *op) {
    struct oc_list *retains = &op->ns->client->retains;

    oc_list_init(&op->set->link);
    if (op->set->ttl_ms > 0) {
        oc_list_push_back(retains, &op->set->link);
    } else if (op->set->retention.len > 0 && op->set->request == 0) {
        oc_list_each_safe (it, tmp, retains) {
            if (oc_span_equal(OC_CONTAINER(it, struct oc_kv_client_set, link)->retention,
                              op->set->retention)) {
                oc_list_remove(it);
            }
        }
    }
}

int oc_kv_set_send(struct orbitkv_op *op, struct oc_kv_op_part *part) {
    const struct oc_kv_client_set *set = op->set;
    struct oc_kv_wire_part wire[OC_KV_REQUEST_PARTS];
    struct oc_kv_request rq = {.header = {.op = (uint16_t)op->kind, .flags = op->flags},
                               .parts = wire};
    size_t first = first_unsent(op), limit = first + fitting(op), at = first;
    uint32_t count = 0;

    for (; at < limit && count < OC_KV_REQUEST_PARTS; count++) {
        const struct oc_kv_client_part *p = &set->parts[set->current + count];
        size_t end = p->end < limit ? p->end : limit;
        int r = oc_kv_namespace_announce(p->ns, op->link);

        if (r != 0) {
            return r;
        }
        wire[count] = (struct oc_kv_wire_part){
            p->ns->id, (p->chain ? OC_KV_PART_CHAIN : 0) | (p->unlinked ? OC_KV_PART_UNLINKED : 0),
            (uint32_t)(end - at), (uint32_t)(p->end - end)};
        if (p->names_turn) {
            wire[count].flags |= OC_KV_PART_TURN;
        }
        if (set->request == OC_KV_OP_RESUME_POINT) {
            wire[count].beyond = p->needed;
        }
        at = end;
    }
    if (op->kind == OC_KV_OP_LEASE && op->lease == 0) {
        op->lease = ++op->ns->client->last_lease;
    }
    *part = (struct oc_kv_op_part){.first = first, .count = at - first};
    rq.keys = (struct oc_kv_keys){op->unsent.lengths, op->unsent.hashes, part->count};
    rq.header.lease = op->lease;
    rq.header.time_ms = set->limit_ms;
    rq.header.min_kib_per_s = set->min_kib_per_s;
    if (part->count < op->keys.count) {
        rq.header.flags &= (uint16_t) ~(OC_KV_OVERLAP | OC_KV_FORECAST);
    }
    if (set->request != 0) {
        rq.header.op = (uint16_t)set->request;
        rq.name = set->retention;
    } else if (set->ttl_ms > 0 && oc_list_empty(&set->link)) {
        rq.header.flags |= OC_KV_PREFETCH;
    } else if (set->retention.len > 0) {
        rq.header.flags |= first > 0 ? OC_KV_CONTINUES : 0;
        rq.header.flags |= at < op->keys.count ? OC_KV_UNFINISHED : 0;
        rq.header.op = set->ttl_ms > 0 ? OC_KV_OP_RETAIN : OC_KV_OP_END_RETENTION;
        rq.header.time_ms = set->ttl_ms;
        rq.name = set->retention;
    }
    rq.header.part_count = count;
    part->answer.sources = set->sources + first;
    part->answer.source_count = set->request == 0 ? part->count : 0;
    if (set->request == OC_KV_OP_FEED_FIND) {
        rq.header.id = set->feed_id;
        part->answer.source_count = part->count;
    }
    return oc_kv_link_request(op->link, &rq, &part->answer);
}

bool oc_kv_set_is_last(const struct orbitkv_op *op, const struct oc_kv_op_part *part) {
    return part->first + part->count == op->keys.count;
}

static void take_forecasts(struct oc_kv_client_set *set, const struct oc_kv_receipt *answer) {
    size_t count = 0;

    for (; count < OC_KV_CELL_FORECASTS && answer->forecasts[count].end > 0; count++) {
        const struct oc_kv_wire_forecast *f = &answer->forecasts[count];

        set->forecasts[count] =
            (struct orbitkv_forecast){.end = f->end,
                                      .source = f->source,
                                      .bytes_per_s = (uint64_t)f->kib_per_s * 1024,
                                      .wait_us = f->wait_us};
    }
    set->forecast_count = count;
}

void oc_kv_set_take_result(struct orbitkv_op *op, const struct oc_kv_op_part *part) {
    struct oc_kv_client_set *set = op->set;
    const struct oc_kv_receipt *answer = &part->answer;
    size_t blocks = answer->blocks < part->count ? answer->blocks : part->count;
    size_t next = part->first + part->count;

    if (answer->code != 0) {
        op->stopped = true;
        (void)oc_error_set(&op->error, answer->code, "%.231s", answer->text);
        return;
    }
    if (part->count == 0) { /* it has released a retention, or only prolonged one */
        op->blocks = answer->blocks;
        return;
    }
    op->blocks += blocks;
    if ((answer->flags & OC_KV_LIMITED) != 0) {
        op->limited = true;
    }
    if ((answer->flags & OC_KV_HAS_FORECASTS) != 0) {
        take_forecasts(set, answer);
    }
    set->holds_blocks = op->blocks > 0;
    while (set->parts[set->current].end < next) {
        set->current++;
    }
    if (set->parts[set->current].chain && set->sources[next - 1] == OC_KV_NOWHERE &&
        set->retention.len == 0) {
        next = set->parts[set->current].end;
    }
    if (next == set->parts[set->current].end) {
        set->current++;
    }
    (void)oc_kv_keys_take(&op->unsent, next - part->first); /* these are done */
}

void oc_kv_set_release(struct orbitkv_op *op) {
    oc_list_remove(&op->set->link);
    if (op->set->holds_blocks || op->finished < op->sent) { /* a request may be filling it */
        oc_kv_client_notify(op->ns->client, op->link->serial,
                            (struct oc_kv_header){.op = OC_KV_OP_RELEASE, .lease = op->lease});
    }
}
