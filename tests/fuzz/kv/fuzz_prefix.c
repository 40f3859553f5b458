/* The body of POST /prefix. */
#include <stdlib.h>

#include "base/check.h"
#include "kv/manager/prefix.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    static struct oc_kv_prefix prefix;
    uint8_t *body = size > 0 ? malloc(size) : NULL;

    if (body != NULL && oc_kv_prefix_parse(memcpy(body, data, size), size, &prefix) == NULL) {
        OC_CHECK(prefix.keys.count <= OC_KV_PREFIX_HASHES &&
                 memchr(prefix.lengths, 0, prefix.keys.count) == NULL);
        OC_CHECK(2 * oc_kv_keys_bytes(prefix.keys) < size);
    }
    free(body);
    return 0;
}
