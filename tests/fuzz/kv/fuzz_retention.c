/* A peer's requests to a manager that has one block, which a retention and a handoff named "n"
 * both keep. No request may pin more, or for longer than the limit. */
#include "base/check.h"
#include "kv/manager/retention_wire.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void notify(struct oc_kv_retentions *all, struct oc_span in) {
    static const struct oc_kv_tenants tenants;
    Orbitkv__V1__NotifyRequest *rq = orbitkv__v1__notify_request__unpack(NULL, in.len, in.p);
    Orbitkv__V1__NotifyReply reply;
    struct oc_kv_notices notices;

    oc_kv_notices_init(&notices, all, 0, 0);
    if (rq != NULL && oc_kv_answer_notify(&notices, &tenants, rq, 0, &reply)) {
        OC_CHECK(reply.clock > 0 && notices.end <= rq->n_notices);
    }
    oc_list_each (it, &all->all) {
        OC_CHECK(OC_CONTAINER(it, struct oc_kv_retention, link)->expires_ns <=
                 OC_KV_RETENTION_TTL_MAX_MS * OC_NS_PER_MS);
    }
    oc_kv_notices_done(&notices);
    orbitkv__v1__notify_request__free_unpacked(rq, NULL);
}

static void find(const struct oc_kv_retentions *all, struct oc_span in) {
    Orbitkv__V1__FindHandoffRequest *rq =
        orbitkv__v1__find_handoff_request__unpack(NULL, in.len, in.p);
    Orbitkv__V1__FindHandoffReply reply;
    uint64_t sequences[OC_KV_HANDOFF_KEYS];

    if (rq != NULL && oc_kv_answer_handoff(all, rq, sequences, &reply)) {
        OC_CHECK(reply.n_sequences == rq->hash_lengths.len);
    }
    orbitkv__v1__find_handoff_request__free_unpacked(rq, NULL);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    static const uint8_t one = 1;
    struct oc_kv_store *store =
        oc_kv_store_new(&(struct oc_kv_store_config){.capacity_bytes = 4096, .seed = 1});
    struct oc_kv_retention_name name = {.text = OC_SPAN_LIT("n")};
    struct oc_kv_retention_part part = {.keys = {&one, &one, 1}};
    struct oc_kv_retentions all;

    OC_CHECK(store != NULL && oc_kv_namespace_ref(store, &(struct oc_kv_digest){0},
                                                  &(uint64_t){256}, 1, &part.ns, NULL) == 0);
    oc_kv_retentions_init(&all, store, 1024);
    oc_kv_block_unref(store,
                      oc_kv_block_seal(store, oc_kv_block_new(store, part.ns, oc_span(&one, 1))));
    OC_CHECK(oc_kv_retain(&all, name, 1000, &part, 1, 0, NULL) == 0);
    name.kind = OC_KV_HANDOFF;
    OC_CHECK(oc_kv_handoff_begin(&all, name, 1000, &part, 1, &all, 0, NULL) == 0);
    find(&all, oc_span(data, size));
    notify(&all, oc_span(data, size));
    OC_CHECK(all.shares[0].retained_bytes + all.shares[0].handoff_bytes ==
             oc_kv_store_stats(store)->referenced_bytes);
    oc_kv_retentions_clear(&all);
    oc_kv_namespace_unref(store, part.ns);
    oc_kv_store_free(store);
    return 0;
}
