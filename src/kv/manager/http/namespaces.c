/* An engine's handle can still point to a dropped namespace, so rows are matched by name. Without
 * memory, a row or a name is left out. */
#include "kv/manager/http/namespaces.h"

#include "kv/manager/session.h"

/* Engines can open millions of handles. Of more than this many, each gets an equal part. */
#define HANDLES_MAX 4096u

static json_t *row_of(json_t *by_name, json_t *rows, const struct oc_kv_namespace *ns) {
    const struct oc_kv_digest_text name = oc_kv_digest_format(&ns->name);

    if (json_object_get(by_name, name.text) == NULL) {
        json_t *row =
            json_pack("{s:s,s:I,s:I,s:I,s:[]}", "name", name.text, "block_bytes",
                      (json_int_t)ns->block_bytes, "blocks", (json_int_t)ns->blocks, "ssd_blocks",
                      (json_int_t)(ns->dropped ? 0 : ns->ssd_blocks), "instances");

        (void)json_array_append(rows, row);                 /* see above */
        (void)json_object_set_new(by_name, name.text, row); /* see above */
    }
    return json_object_get(by_name, name.text);
}

json_t *oc_kv_namespaces_page(const struct oc_kv_engines *e) {
    json_t *by_name = json_object(), *rows = json_array();
    struct oc_span key;
    void *value;
    size_t handles = 0;

    for (size_t at = 0; oc_map_next(&e->cache->store.namespaces, &at, &key, &value);) {
        (void)row_of(by_name, rows, value); /* it is in `rows` */
    }
    oc_list_each (it, &e->sessions) {
        handles += OC_CONTAINER(it, struct oc_kv_session, link)->namespaces.count;
    }
    size_t most = handles > HANDLES_MAX ? HANDLES_MAX / e->session_count : HANDLES_MAX;
    oc_list_each (it, &e->sessions) {
        const struct oc_kv_session *s = OC_CONTAINER(it, struct oc_kv_session, link);
        size_t left = s->closing ? 0 : most;

        for (size_t at = 0; left-- > 0 && oc_map_next(&s->namespaces, &at, &key, &value);) {
            const struct oc_kv_handle *h = value;

            if (h->ns != NULL) {
                (void)json_array_append_new(/* also fails for a name that is not UTF-8 */
                                            json_object_get(row_of(by_name, rows, h->ns),
                                                            "instances"),
                                            json_string(s->instance));
            }
        }
    }
    json_decref(by_name);
    return json_pack("{s:o}", "namespaces", rows);
}
