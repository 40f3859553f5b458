/* A LocateBlocks reply for three blocks. A bad one must leave the cache empty, and a good one must
 * put exactly its rows there. */
#include "catalog_fuzz.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    static const uint64_t ids[] = {1, 2, 3};
    Orbitkv__V1__LocateBlocksResponse *reply =
        orbitkv__v1__locate_blocks_response__unpack(NULL, size, data);
    struct oc_kv_candidates cache;

    if (reply == NULL) {
        return 0;
    }
    OC_CHECK(oc_kv_candidates_init(&cache, 4096, 1) == OC_OK);
    int r = oc_kv_locate_reply_read(reply, ids, OC_ARRAY_LEN(ids), &cache, 0);
    for (size_t i = 0; i < OC_ARRAY_LEN(ids); i++) {
        const struct oc_kv_answer *answer = oc_kv_candidates_find(&cache, ids[i], 0);

        OC_CHECK((answer == NULL ? 0 : answer->count) == (r < 0 ? 0 : reply->counts.data[i]));
    }
    oc_kv_candidates_done(&cache);
    orbitkv__v1__locate_blocks_response__free_unpacked(reply, NULL);
    return 0;
}
