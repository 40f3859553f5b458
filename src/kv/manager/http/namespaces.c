/* An engine's handle can still point to a dropped namespace, so rows are matched by name. Without
 * memory, a row or a name is left out.
 *
 * The rows are written as text. Building and encoding a JSON object for each would hold up the
 * engines' requests for tens of milliseconds. */
#include "kv/manager/http/namespaces.h"

#include <inttypes.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>

#include "kv/manager/probe.h"
#include "kv/manager/engines/session.h"

/* Engines can open millions of handles. Of more than this many, each gets an equal part. */
#define HANDLES_MAX 4096u

struct namespaces_page {
    FILE *text;
    /* By name: an array of encoded instance names, or null if the row is written or skipped. */
    json_t *instances;
    size_t rows;
};

/* A JSON string, which the caller frees. NULL without memory, and for a name that is not UTF-8. */
static char *encode(const char *name) {
    json_t *value = json_string(name);
    char *text = json_dumps(value, JSON_ENCODE_ANY);

    json_decref(value);
    return text;
}

static json_t *encoded_instance(const struct oc_kv_session *s) {
    OC_CLEANUP(oc_free_ptr) char *text = encode(s->instance);

    return text != NULL ? json_string(text) : NULL;
}

static void add_instance(struct namespaces_page *p, const struct oc_kv_namespace *ns,
                         json_t *instance) {
    const struct oc_kv_digest_text name = oc_kv_digest_format(&ns->name);

    if (json_object_get(p->instances, name.text) == NULL) {
        (void)json_object_set_new_nocheck(p->instances, name.text, json_array()); /* see above */
    }
    (void)json_array_append(json_object_get(p->instances, name.text), instance); /* see above */
}

/* The stream remembers a write that fails. */
static void write_row(struct namespaces_page *p, const struct oc_kv_namespace *ns) {
    const struct oc_kv_digest_text name = oc_kv_digest_format(&ns->name);
    const json_t *instances = json_object_get(p->instances, name.text);

    if (json_is_null(instances)) {
        return;
    }
    (void)fprintf(p->text,
                  "%s{\"name\":\"%s\",\"block_bytes\":%" PRIu64 ",\"blocks\":%" PRIu64
                  ",\"ssd_blocks\":%" PRIu64 ",\"instances\":[",
                  p->rows > 0 ? "," : "", name.text, (uint64_t)ns->block_bytes,
                  (uint64_t)ns->blocks, (uint64_t)(ns->dropped ? 0 : ns->ssd_blocks));
    for (size_t i = 0; i < json_array_size(instances); i++) {
        (void)fputs(i > 0 ? "," : "", p->text);
        (void)fputs(json_string_value(json_array_get(instances, i)), p->text);
    }
    (void)fputs("]", p->text);
    OC_CLEANUP(oc_free_ptr) char *model = ns->model != NULL ? encode(ns->model) : NULL;
    if (model != NULL) {
        (void)fprintf(p->text, ",\"model\":%s", model);
    }
    (void)fputs("}", p->text);
    p->rows++;
    (void)json_object_set_new_nocheck(p->instances, name.text, json_null()); /* see above */
}

static void skip_test_namespaces(struct namespaces_page *p) {
    struct oc_kv_digest names[2];
    const size_t count = oc_kv_probe_namespaces(names);

    for (size_t i = 0; i < count; i++) {
        const struct oc_kv_digest_text name = oc_kv_digest_format(&names[i]);

        (void)json_object_set_new_nocheck(p->instances, name.text,
                                          json_null()); /* or it is listed */
    }
}

enum handle_pass { ADD_INSTANCES, WRITE_ROWS };

static void visit_handles(struct namespaces_page *p, const struct oc_kv_engines *e,
                          enum handle_pass pass) {
    struct oc_span key;
    void *value;
    size_t handles = 0;

    oc_list_each (it, &e->sessions) {
        handles += OC_CONTAINER(it, struct oc_kv_session, link)->namespaces.count;
    }
    size_t most = handles > HANDLES_MAX ? HANDLES_MAX / e->session_count : HANDLES_MAX;
    oc_list_each (it, &e->sessions) {
        const struct oc_kv_session *s = OC_CONTAINER(it, struct oc_kv_session, link);
        json_t *instance = pass == ADD_INSTANCES ? encoded_instance(s) : NULL;
        size_t left = s->closing ? 0 : most;

        for (size_t at = 0; left-- > 0 && oc_map_next(&s->namespaces, &at, &key, &value);) {
            const struct oc_kv_handle *h = value;

            if (h->ns != NULL && pass == ADD_INSTANCES) {
                add_instance(p, h->ns, instance);
            } else if (h->ns != NULL) {
                write_row(p, h->ns);
            }
        }
        json_decref(instance);
    }
}

char *oc_kv_namespaces_page(const struct oc_kv_engines *e) {
    char *text = NULL;
    size_t size = 0;
    struct namespaces_page p = {.text = open_memstream(&text, &size)};
    struct oc_span key;
    void *value;

    if (p.text == NULL) {
        return NULL;
    }
    p.instances = json_object();
    visit_handles(&p, e, ADD_INSTANCES);
    skip_test_namespaces(&p);
    (void)fputs("{\"namespaces\":[", p.text); /* checked below */
    for (size_t at = 0; oc_map_next(oc_kv_store_namespaces(e->cache->store), &at, &key, &value);) {
        write_row(&p, value);
    }
    visit_handles(&p, e, WRITE_ROWS);
    (void)fputs("]}", p.text); /* checked below */
    json_decref(p.instances);

    const bool failed = ferror(p.text) != 0;
    if (fclose(p.text) != 0 || failed) {
        free(text);
        return NULL;
    }
    return text;
}
