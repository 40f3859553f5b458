/* A sample is one field of fixed records, so decoding allocates once, whatever a peer sends. */
#include "kv/manager/ceiling_wire.h"

#include "base/minmax.h"

/* The counts of all members then add up to less than 2^63. */
#define COUNT_MAX (UINT64_C(1) << 48)

ProtobufCBinaryData oc_kv_write_misses(const struct oc_kv_miss_sample *misses, uint64_t now_ms,
                                       uint8_t bytes[OC_KV_MISSES_BYTES]) {
    for (size_t i = 0; i < misses->count; i++) {
        const struct oc_kv_missed *missed = &misses->items[i];
        uint8_t *record = bytes + i * OC_KV_MISS_BYTES;

        oc_store64(record, missed->block);
        oc_store64(record + 8, missed->first);
        oc_store32(record + 16, (uint32_t)oc_min(oc_excess(now_ms, missed->at_ms), UINT32_MAX));
        oc_store32(record + 20, missed->weight);
    }
    return (ProtobufCBinaryData){misses->count * OC_KV_MISS_BYTES, bytes};
}

Orbitkv__V1__DemandReport oc_kv_write_report(const struct oc_kv_demand_report *report,
                                             uint64_t now_ms, uint8_t bytes[OC_KV_MISSES_BYTES]) {
    Orbitkv__V1__DemandReport message = ORBITKV__V1__DEMAND_REPORT__INIT;

    message.queries = report->counts.queries;
    message.hits = report->counts.hits;
    message.absent = report->counts.absent;
    message.evicted = report->counts.evicted;
    message.failed = report->counts.failed;
    message.skipped = report->counts.skipped;
    message.wanted_tokens = report->counts.wanted_tokens;
    message.usable_tokens = report->counts.usable_tokens;
    message.counts_lookups = report->counts_lookups;
    message.uptime_s = report->uptime_s;
    message.history_threshold = report->history_threshold;
    message.threshold = report->misses.threshold;
    message.misses = oc_kv_write_misses(&report->misses, now_ms, bytes);
    return message;
}

static bool are_records(ProtobufCBinaryData misses) {
    return misses.len <= OC_KV_MISSES_BYTES && misses.len % OC_KV_MISS_BYTES == 0;
}

static struct oc_kv_missed read_miss(const uint8_t *record, uint64_t now_ms) {
    return (struct oc_kv_missed){.block = oc_load64(record),
                                 .first = oc_load64(record + 8),
                                 .at_ms = oc_excess(now_ms, oc_load32(record + 16)),
                                 .weight = oc_load32(record + 20)};
}

bool oc_kv_read_report(const Orbitkv__V1__DemandReport *message, uint64_t asked_ms,
                       struct oc_kv_demand_report *ret) {
    if (!are_records(message->misses) || message->evicted > message->absent ||
        (message->queries | message->hits | message->absent | message->failed | message->skipped |
         message->wanted_tokens | message->usable_tokens) >= COUNT_MAX) {
        return false;
    }
    ret->counts = (struct oc_kv_demand_counts){.queries = message->queries,
                                               .hits = message->hits,
                                               .absent = message->absent,
                                               .evicted = message->evicted,
                                               .failed = message->failed,
                                               .skipped = message->skipped,
                                               .wanted_tokens = message->wanted_tokens,
                                               .usable_tokens = message->usable_tokens};
    ret->counts_lookups = message->counts_lookups;
    ret->uptime_s = message->uptime_s;
    ret->history_threshold = message->history_threshold;
    oc_kv_miss_sample_init(&ret->misses, message->threshold);
    for (size_t at = 0; at < message->misses.len; at += OC_KV_MISS_BYTES) {
        oc_kv_miss_sample_add(&ret->misses, read_miss(message->misses.data + at, asked_ms));
    }
    return true;
}

bool oc_kv_answer_misses(const struct oc_kv_demand *d, ProtobufCBinaryData misses, uint64_t now_ms,
                         uint8_t answers[OC_KV_MISS_SAMPLES], size_t *ret_count) {
    if (!are_records(misses)) {
        return false;
    }
    *ret_count = misses.len / OC_KV_MISS_BYTES;
    for (size_t i = 0; i < *ret_count; i++) {
        answers[i] =
            oc_kv_census_answer(d, read_miss(misses.data + i * OC_KV_MISS_BYTES, now_ms), now_ms);
    }
    return true;
}

bool oc_kv_read_answers(const Orbitkv__V1__EvictedReply *message, struct oc_kv_census *census) {
    if (message->answers.len != census->sum.misses.count) {
        return false;
    }
    oc_kv_census_add_answers(census, message->answers.data);
    return true;
}
