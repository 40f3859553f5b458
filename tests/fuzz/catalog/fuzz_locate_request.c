/* A LocateBlocks request to a host where six owners have the hashes "a" to "d" of the zero
 * namespace. Its answer must be one that a requester accepts. */
#include "catalog_fuzz.h"

#define OWNERS 6u

static void fill(struct oc_kv_directory *d) {
    const struct oc_kv_digest ns = {{0}};
    uint64_t ids[4];
    uint64_t sequences[] = {1, 2, 3, 4};
    struct oc_kv_update update = {1, 0, true, 0, ids, sequences, NULL};
    struct oc_kv_ack ack;

    for (const char *hash = "abcd"; *hash != '\0'; hash++) {
        ids[update.count] = oc_kv_id(oc_kv_id_seed(&ns), oc_span(hash, 1));
        update.count += (d->hosted & oc_kv_shard_bit(ids[update.count])) != 0;
    }
    for (unsigned i = 1; i <= OWNERS; i++) {
        const struct oc_kv_uuid owner = {{(uint8_t)(2 * i)}};

        OC_CHECK(oc_kv_directory_apply(d, &owner, &update, &ack, NULL) == OC_OK);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    static const uint64_t ids[OC_KV_BATCH_KEYS];
    Orbitkv__V1__LocateBlocksRequest *request =
        orbitkv__v1__locate_blocks_request__unpack(NULL, size, data);
    struct oc_kv_locate_reply reply;
    struct oc_kv_candidates cache;
    struct oc_kv_directory d;
    struct oc_error err;

    if (request == NULL) {
        return 0;
    }
    const struct oc_kv_host host = fuzz_host(&d, OWNERS);
    fill(&d);
    if (oc_kv_host_locate(&host, request, &reply, &err) == OC_OK) {
        OC_CHECK(oc_kv_candidates_init(&cache, 4096, 1) == OC_OK);
        OC_CHECK(oc_kv_locate_reply_read(&reply.message, ids, request->lengths.len, &cache, 0) ==
                 OC_OK);
        oc_kv_candidates_done(&cache);
    }
    oc_kv_directory_done(&d);
    orbitkv__v1__locate_blocks_request__free_unpacked(request, NULL);
    return 0;
}
