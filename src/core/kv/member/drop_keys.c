/* The parts are an array by their number, since writers use the lowest number that is free. */
#include "core/kv/member/drop_keys.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/check.h"
#include "base/parse.h"

#define VALUE_MAX_BYTES (16u << 20) /* above any value that etcd accepts */

void oc_kv_drop_keys_init(struct oc_kv_drop_keys *k, const char *cluster_name) {
    *k = (struct oc_kv_drop_keys){0};
    int len = snprintf(k->key, sizeof k->key, "/orbitkv/v1/%s/invalidations", cluster_name);

    OC_CHECK(len > 0 && (size_t)len + 1 < sizeof k->key);
    memcpy(k->end, k->key, (size_t)len);
    k->end[len] = '/' + 1;
    oc_buf_init(&k->head, VALUE_MAX_BYTES);
    oc_buf_init(&k->write.head, VALUE_MAX_BYTES);
    oc_buf_init(&k->write.part, VALUE_MAX_BYTES);
}

void oc_kv_drop_keys_forget_parts(struct oc_kv_drop_keys *k) {
    for (size_t i = 0; i < k->part_count; i++) {
        oc_buf_done(&k->parts[i].value);
    }
    k->part_count = 0;
    k->removal_version = ++k->version;
}

void oc_kv_drop_keys_done(struct oc_kv_drop_keys *k) {
    oc_kv_drop_keys_forget_parts(k);
    free(k->parts);
    oc_buf_done(&k->head);
    oc_buf_done(&k->write.head);
    oc_buf_done(&k->write.part);
}

bool oc_kv_drop_keys_is_head(const struct oc_kv_drop_keys *k, struct oc_span key) {
    return oc_span_equal(key, oc_span_str(k->key));
}

static bool parse_index(const struct oc_kv_drop_keys *k, struct oc_span key, uint64_t *ret) {
    size_t at = strlen(k->key) + 1;

    return key.len > at && oc_span_starts_with(key, oc_span_str(k->key)) && key.p[at - 1] == '/' &&
           oc_parse_uint64(oc_span_part(key, at, key.len - at), ret) == 0 &&
           *ret < OC_KV_DROP_PARTS_MAX;
}

/* NULL without memory. */
static struct oc_kv_drop_part *part_at(struct oc_kv_drop_keys *k, size_t index) {
    if (index >= k->part_capacity) {
        struct oc_kv_drop_part *parts = realloc(k->parts, 2 * (index + 1) * sizeof *parts);

        if (parts == NULL) {
            return NULL;
        }
        k->parts = parts;
        k->part_capacity = 2 * (index + 1);
    }
    for (; k->part_count <= index; k->part_count++) {
        k->parts[k->part_count].version = 0;
        oc_buf_init(&k->parts[k->part_count].value, VALUE_MAX_BYTES);
    }
    return &k->parts[index];
}

static bool replace(struct oc_buf *b, struct oc_span value, bool *changed) {
    if (oc_span_equal(value, oc_buf_span(b))) {
        return true;
    }
    *changed = true;
    b->len = 0;
    return value.len == 0 || oc_buf_append(b, value.p, value.len) == 0;
}

bool oc_kv_drop_keys_note(struct oc_kv_drop_keys *k, const struct oc_etcd_kv *kv, bool *changed) {
    struct oc_span value = kv->deleted ? OC_SPAN_EMPTY : kv->value;
    uint64_t index;

    if (oc_kv_drop_keys_is_head(k, kv->key)) {
        k->revision = kv->deleted ? 0 : kv->mod_revision;
        return replace(&k->head, value, changed);
    }
    if (!parse_index(k, kv->key, &index)) {
        return true;
    }
    struct oc_kv_drop_part *part = part_at(k, (size_t)index);
    if (part == NULL) {
        return false;
    }
    part->version = ++k->version;
    if (value.len == 0) {
        k->removal_version = k->version;
    }
    return replace(&part->value, value, changed);
}

void oc_kv_drop_keys_build_write(struct oc_kv_drop_keys *k, struct oc_etcd_request *r) {
    r->guards[r->guard_count++] = r->puts[r->put_count++] =
        (struct oc_etcd_kv){.key = oc_span_str(k->key),
                            .value = oc_buf_span(&k->write.head),
                            .mod_revision = k->write_revision};
    if (k->write.part.len > 0) {
        (void)snprintf(k->write_key, sizeof k->write_key, "%s/%zu", k->key, /* it fits */
                       k->write.part_index);
        r->puts[r->put_count++] = (struct oc_etcd_kv){.key = oc_span_str(k->write_key),
                                                      .value = oc_buf_span(&k->write.part)};
    }
}
