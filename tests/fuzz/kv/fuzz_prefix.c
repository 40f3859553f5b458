/* The body of POST /prefix, compared with what Jansson reads. */
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>
#include <strings.h>

#include "base/check.h"
#include "base/text.h"
#include "core/kv/block/epochs.h"
#include "core/kv/events/question.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void check_hashes(const json_t *hashes, struct oc_kv_keys keys) {
    OC_CHECK(json_is_array(hashes) && json_array_size(hashes) == keys.count);
    for (size_t i = 0; keys.count > 0; i++) {
        struct oc_span hash = oc_kv_keys_next(&keys);
        char text[2 * OC_KV_HASH_MAX + 1] = "";

        for (size_t k = 0; k < hash.len; k++) {
            (void)snprintf(text + 2 * k, 3, "%02x", hash.p[k]);
        }
        OC_CHECK(hash.len > 0 &&
                 strcasecmp(text, json_string_value(json_array_get(hashes, i))) == 0);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    static struct oc_kv_prefix prefix;
    struct oc_span text = oc_text_trim(oc_span(data, size));
    uint8_t *body = size > 0 ? malloc(size) : NULL;
    json_error_t error;

    if (body == NULL) {
        return 0;
    }
    const char *problem = oc_kv_prefix_parse(memcpy(body, data, size), size, &prefix);
    json_t *request = json_loadb((const char *)text.p, text.len, JSON_REJECT_DUPLICATES, &error);
    const json_t *name = json_object_get(request, "namespace");
    const json_t *hashes = json_object_get(request, "hashes");
    if (problem == NULL && request != NULL) {
        OC_CHECK(strcmp(oc_kv_digest_format(&prefix.name).text, json_string_value(name)) == 0);
        check_hashes(hashes, prefix.keys);
    } else if (json_is_string(name) && json_is_array(hashes) && memchr(data, 0, size) == NULL) {
        OC_CHECK(strstr(problem, "JSON") == NULL);
    }
    json_decref(request);
    free(body);
    return 0;
}
