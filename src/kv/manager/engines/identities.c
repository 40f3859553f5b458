/* An identity is the engine's own text, which the manager never parses. */
#include "kv/manager/engines/identities.h"

#include <stdlib.h>
#include <string.h>

#include "kv/manager/engines/session.h"

#define PAGE_BYTES    (128u << 10) /* an adapter has less than 1 KiB */
#define CLUSTER_BYTES (512u << 10)

static size_t length_of(const char *text) {
    return text != NULL ? strlen(text) : 0;
}

/* A row is left out if it is not UTF-8, or without memory. */
json_t *oc_kv_identities_page(const struct oc_kv_engines *e) {
    json_t *list = json_array();
    size_t bytes = 0;
    bool truncated = false;

    oc_list_each (it, &e->sessions) {
        const struct oc_kv_session *s = OC_CONTAINER(it, struct oc_kv_session, link);

        if (s->channel == NULL || s->closing || s->identity == NULL) {
            continue;
        }
        if (bytes >= PAGE_BYTES) {
            truncated = true;
            break;
        }
        json_t *row = json_pack("{s:o?,s:s,s:s,s:s*,s:s*}", "id", json_string(s->instance),
                                "tenant", oc_kv_tenant_name(&e->tenants, s->tenant), "identity",
                                s->identity, "model", s->model, "details", s->details);
        (void)json_array_append_new(list, row); /* see above */
        bytes += strlen(s->identity) + length_of(s->model) + length_of(s->details);
    }
    return json_pack("{s:o,s:b}", "identities", list, "truncated", truncated);
}

/* False if the row is lost. */
static bool add_row(struct oc_kv_identities *all, const char *node_id, json_t *row) {
    json_t *id = json_incref(json_object_get(row, "id"));

    (void)json_object_del(row, "id"); /* a malformed row has none */
    OC_CLEANUP(oc_free_ptr) char *key = json_dumps(row, JSON_COMPACT);
    bool kept = key != NULL && json_object_get(all->rows, key) != NULL;

    if (!kept && key != NULL && all->bytes < CLUSTER_BYTES) {
        all->bytes += strlen(key) + json_string_length(id);
        kept = json_object_set(row, "id", json_is_string(id) ? id : json_null()) == 0 &&
               json_object_set_new(row, "node_id", json_string(node_id)) == 0 &&
               json_object_set(all->rows, key, row) == 0;
    }
    json_decref(id);
    return kept;
}

void oc_kv_identities_add(struct oc_kv_identities *all, const char *node_id, json_t *page) {
    const json_t *rows = json_object_get(page, "identities");

    if (all->rows == NULL) {
        all->rows = json_object();
    }
    if (!json_is_false(json_object_get(page, "truncated"))) {
        all->truncated = true;
    }
    for (size_t i = 0; i < json_array_size(rows); i++) {
        if (!add_row(all, node_id, json_array_get(rows, i))) {
            all->truncated = true;
        }
    }
    json_decref(page);
}

json_t *oc_kv_identities_list(const struct oc_kv_identities *all) {
    json_t *list = json_array();

    for (void *it = json_object_iter(all->rows); it != NULL;
         it = json_object_iter_next(all->rows, it)) {
        if (json_array_append(list, json_object_iter_value(it)) != 0) {
            json_decref(list);
            return NULL;
        }
    }
    return list;
}

void oc_kv_identities_done(struct oc_kv_identities *all) {
    json_decref(all->rows);
    *all = (struct oc_kv_identities){0};
}
