/* Scans: shard by shard, in slices that are copied under the shard's mutex and visited without it.
 */
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "store/objects/store.h"

#define SLICE_BYTES (32u << 10)
#define SLICE_MAX   256u /* entries looked at under one lock */

struct scan_item {
    struct oc_object obj;
    struct oc_span key;
};

struct oc_scan {
    struct oc_objects *s;
    unsigned shard;
    bool expired;
    bool past_prefix;       /* in this shard */
    size_t count, keys_len; /* of the slice */
    struct scan_item items[SLICE_MAX];
    uint8_t keys[SLICE_BYTES + OC_KEY_MAX];
    struct oc_index_cursor cursor;
    size_t prefix_len;
    uint8_t prefix[];
};

static struct oc_span prefix_of(const struct oc_scan *scan) {
    return oc_span(scan->prefix, scan->prefix_len);
}

struct oc_scan *oc_scan_new(struct oc_objects *s, struct oc_span prefix, bool expired) {
    bool too_long = prefix.len > OC_KEY_MAX; /* for any key */
    size_t len = too_long ? 0 : prefix.len;

    OC_MAGIC_CHECK(s, OC_OBJECTS_MAGIC);
    struct oc_scan *scan = malloc(sizeof *scan + len);
    if (scan == NULL) {
        return NULL;
    }
    scan->s = s;
    scan->expired = expired;
    scan->shard = too_long ? s->shard_count : 0;
    scan->prefix_len = len;
    if (len > 0) {
        memcpy(scan->prefix, prefix.p, len);
    }
    oc_index_cursor_seek(&scan->cursor, prefix_of(scan));
    return scan;
}

void oc_scan_free(struct oc_scan *scan) {
    free(scan);
}

static int take(void *arg, struct oc_span key, const struct oc_entry *e) {
    struct oc_scan *scan = arg;
    struct scan_item *item = &scan->items[scan->count];

    if (!oc_span_starts_with(key, prefix_of(scan))) {
        scan->past_prefix = true;
        return OC_SWEEP_STOP;
    }
    struct oc_entry seen = *e;

    if (scan->expired &&
        oc_objects_expired(scan->s, e->version, e->expires_at_s, e->expiry_detail)) {
        seen.expires_at_s = 0;
        seen.expiry_detail = 0;
        seen.marker = OC_OBJECT_MISSING;
    }
    if (oc_objects_peeked(scan->s, &scan->s->shards[scan->shard], key, &seen, &item->obj) == 0) {
        memcpy(scan->keys + scan->keys_len, key.p, key.len);
        item->key = oc_span(scan->keys + scan->keys_len, key.len);
        scan->keys_len += key.len;
        scan->count++;
    }
    return scan->keys_len >= SLICE_BYTES ? OC_SWEEP_STOP : OC_SWEEP_NEXT;
}

bool oc_scan_next(struct oc_scan *scan, size_t budget,
                  void (*each)(void *arg, struct oc_span key, const struct oc_object *obj),
                  void *arg) {
    while (budget > 0 && scan->shard < scan->s->shard_count) {
        struct oc_shard *shard = &scan->s->shards[scan->shard];

        scan->count = scan->keys_len = 0;
        scan->past_prefix = false;
        pthread_mutex_lock(&shard->mu);
        size_t seen = oc_index_sweep(shard->index, &scan->cursor,
                                     budget < SLICE_MAX ? budget : SLICE_MAX, take, scan);
        pthread_mutex_unlock(&shard->mu);
        budget -= seen - scan->past_prefix;
        if (scan->past_prefix || scan->cursor.done) {
            scan->shard++;
            oc_index_cursor_seek(&scan->cursor, prefix_of(scan));
        }
        for (size_t i = 0; i < scan->count; i++) {
            each(arg, scan->items[i].key, &scan->items[i].obj);
        }
    }
    return scan->shard < scan->s->shard_count;
}
