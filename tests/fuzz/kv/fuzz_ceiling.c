/* A peer's report, its question and its answers. Whatever they say, the ceiling stays between the
 * hit rate and 100 %. */
#include "base/check.h"
#include "kv/manager/ceiling_wire.h"
#include "kv/manager/engines/identities.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static struct oc_kv_census census;

static void add_report(struct oc_span in, uint64_t now_ms) {
    static struct oc_kv_demand_report report;
    static uint8_t bytes[OC_KV_MISSES_BYTES];
    Orbitkv__V1__DemandReport *message = orbitkv__v1__demand_report__unpack(NULL, in.len, in.p);

    if (message != NULL && oc_kv_read_report(message, now_ms, &report)) {
        oc_kv_census_add(&census, &report);
        const Orbitkv__V1__DemandReport again = oc_kv_write_report(&report, now_ms, bytes);
        OC_CHECK(oc_kv_read_report(&again, now_ms, &report));
        oc_kv_census_add(&census, &report);
    }
    orbitkv__v1__demand_report__free_unpacked(message, NULL);
}

static void add_identities(struct oc_span in) {
    struct oc_kv_identities all = {0};

    oc_kv_identities_add(&all, "a", json_loadb((const char *)in.p, in.len, 0, NULL));
    const size_t count = json_object_size(all.rows);
    oc_kv_identities_add(&all, "b", json_loadb((const char *)in.p, in.len, 0, NULL));
    json_t *list = oc_kv_identities_list(&all);
    OC_CHECK(json_array_size(list) == count);
    json_decref(list);
    oc_kv_identities_done(&all);
}

static void answer(struct oc_span in, uint64_t now_ms) {
    Orbitkv__V1__EvictedRequest *rq = orbitkv__v1__evicted_request__unpack(NULL, in.len, in.p);
    uint8_t answers[OC_KV_MISS_SAMPLES];
    struct oc_kv_demand demand = {0};
    size_t count;

    OC_CHECK(oc_kv_history_init(&demand.history, 2));
    oc_kv_history_add(&demand.history, 0, now_ms - 1);
    if (rq != NULL && oc_kv_answer_misses(&demand, rq->misses, now_ms, answers, &count)) {
        OC_CHECK(count * OC_KV_MISS_BYTES == rq->misses.len);
    }
    oc_kv_demand_done(&demand);
    orbitkv__v1__evicted_request__free_unpacked(rq, NULL);
}

static void add_answers(struct oc_span in) {
    Orbitkv__V1__EvictedReply *reply = orbitkv__v1__evicted_reply__unpack(NULL, in.len, in.p);

    if (reply != NULL && oc_kv_read_answers(reply, &census)) {
        OC_CHECK(reply->answers.len == census.sum.misses.count);
    }
    orbitkv__v1__evicted_reply__free_unpacked(reply, NULL);
}

/* The first byte is the length of the answers, which come before the other two messages. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    if (size == 0 || data[0] >= size) {
        return 0;
    }
    const struct oc_span rest = oc_span(data + 1 + data[0], size - 1 - data[0]);

    oc_kv_census_init(&census);
    add_report(rest, oc_kv_demand_ms(0));
    answer(rest, oc_kv_demand_ms(0));
    add_identities(rest);
    add_answers(oc_span(data + 1, data[0]));
    const struct oc_kv_ceiling c = oc_kv_census_result(&census);
    OC_CHECK(c.evicted <= census.sum.counts.absent && c.blocks <= INT64_MAX);
    OC_CHECK(c.blocks == c.hits + c.evicted + c.fresh + c.failed + c.skipped);
    return 0;
}
