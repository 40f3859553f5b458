/* The object store's side of the tier in DRAM: what enters it, what is served from it, and the one
 * rule that keeps it right: it is changed in the critical section that changes the index, and what
 * was read from disk enters only while the index still names that very version. */
#include <string.h>

#include "base/check.h"
#include "base/plant.h"
#include "store/objects/store.h"

static_assert(OC_HOT_COPY_MAX == OC_TIER_COPY_MAX && OC_HOT_SLICES_MAX == OC_TIER_EXTENTS_MAX,
              "objects.h says how the tier gives values");

static bool is_live(const struct oc_entry *e) {
    return (e->flags & (OC_ENTRY_TOMBSTONE | OC_ENTRY_LOST)) == 0 && e->marker == 0;
}

/* ---- in the critical sections of others ---- */

void oc_hot_publish(struct oc_shard *shard, const struct oc_write *w) {
    if (shard->hot == NULL || OC_PLANT(STALE_TIER)) {
        return;
    }
    uint64_t hash = w->hash;
    if (w->is_delete || w->quiet || w->kind != OC_OBJECT_VALUE || w->upload != NULL ||
        w->value.len > OC_TIER_COPY_MAX) {
        oc_index_add_reads(shard->index, w->key, oc_tier_take_reads(shard->hot, hash, w->key));
        oc_tier_remove(shard->hot, hash, w->key);
    } else {
        oc_tier_put(shard->hot, hash, w->key, w->seq, w->version, w->expires_at_s, w->expiry_detail,
                    w->type_len, oc_span(w->value.p, w->value.len));
    }
}

void oc_hot_untold(void *arg, struct oc_span key, unsigned reads) {
    struct oc_shard *shard = arg;

    oc_index_add_reads(shard->index, key, reads);
}

void oc_hot_forget(struct oc_shard *shard, struct oc_span key) {
    if (shard->hot != NULL) {
        oc_tier_remove(shard->hot, oc_hash_key(key), key);
    }
}

unsigned oc_hot_reads(struct oc_shard *shard, struct oc_span key) {
    return shard->hot == NULL ? 0 : oc_tier_reads(shard->hot, oc_hash_key(key), key);
}

unsigned oc_hot_take_reads(struct oc_shard *shard, struct oc_span key) {
    return shard->hot == NULL ? 0 : oc_tier_take_reads(shard->hot, oc_hash_key(key), key);
}

/* ---- reading ---- */

static int serve(struct oc_objects *s, struct oc_shard *shard, const struct oc_tier_hit *hit,
                 void *dst, struct oc_object *ret, struct oc_hot *hot) {
    hot->there = true;
    hot->type_len = hit->type_len;
    hot->body = hit->body;
    if (hit->body != NULL) {
        oc_ref_get(&hit->body->ref);
    } else {
        hot->value = oc_span((uint8_t *)dst + hit->type_len, hit->value.len - hit->type_len);
        if (hit->value.len > 0) {
            memcpy(dst, hit->value.p, hit->value.len);
        }
    }
    pthread_mutex_unlock(&shard->mu);
    if (oc_objects_expired(s, hit->version, hit->expires_at_s, hit->expiry_detail) ||
        oc_objects_below_floor(s, hit->version)) {
        oc_hot_done(hot);
        return OC_E_NOT_FOUND;
    }
    *ret = (struct oc_object){.version = hit->stamp,
                              .seq = hit->version,
                              .len = hit->len - hit->type_len,
                              .type_len = hit->type_len,
                              .expires_at_s =
                                  oc_time_expiry_s(&s->log, hit->version, hit->expires_at_s),
                              .expiry_detail = hit->expiry_detail,
                              .flags = hit->len > OC_INLINE_MAX ? OC_ENTRY_FILE : 0};
    return 0;
}

int oc_objects_find_hot(struct oc_objects *s, struct oc_span key, void *dst, struct oc_object *ret,
                        struct oc_hot *hot) {
    OC_MAGIC_CHECK(s, OC_OBJECTS_MAGIC);
    *hot = (struct oc_hot){.there = false};
    if (s->tier == NULL) {
        return oc_objects_find(s, key, ret);
    }
    uint64_t hash = oc_hash_key(key);
    struct oc_shard *shard = oc_shard_at(s, hash);
    struct oc_tier_hit hit;
    struct oc_entry e;

    pthread_mutex_lock(&shard->mu);
    if (oc_tier_find(shard->hot, hash, key, &hit)) {
        return serve(s, shard, &hit, dst, ret, hot); /* lets go of the mutex */
    }
    bool there = oc_index_find_read(shard->index, key, &e);
    pthread_mutex_unlock(&shard->mu);
    return oc_objects_found(s, there, &e, ret);
}

/* A lookup that memory answers does not look at the index. */
static bool wants_index(const struct oc_objects *s, bool write) {
    return write || s->tier == NULL;
}

uint64_t oc_objects_prefetch(struct oc_objects *s, struct oc_span key, bool write) {
    uint64_t hash = oc_hash_key(key);
    struct oc_shard *shard = oc_shard_at(s, hash);

    if (s->tier != NULL) {
        oc_tier_prefetch(shard->hot, hash);
    }
    if (wants_index(s, write)) {
        pthread_mutex_lock(&shard->mu);
        oc_index_prefetch(shard->index, key);
        pthread_mutex_unlock(&shard->mu);
    }
    return hash;
}

void oc_objects_prefetch_value(struct oc_objects *s, uint64_t hash, struct oc_span key,
                               bool write) {
    struct oc_shard *shard = oc_shard_at(s, hash);

    pthread_mutex_lock(&shard->mu);
    if (s->tier != NULL) {
        oc_tier_prefetch_record(shard->hot, hash);
    }
    if (wants_index(s, write)) {
        oc_index_prefetch_items(shard->index, key);
    }
    pthread_mutex_unlock(&shard->mu);
}

unsigned oc_hot_slices(const struct oc_hot *hot, uint64_t begin, uint64_t end,
                       struct oc_slice ret[OC_HOT_SLICES_MAX]) {
    unsigned n = 0;

    begin += hot->type_len;
    end += hot->type_len;
    OC_CHECK(hot->body != NULL && end <= hot->body->len);
    while (begin < end) {
        struct oc_span piece = oc_tier_body_piece(hot->body, begin);

        OC_CHECK(n < OC_HOT_SLICES_MAX);
        piece.len = piece.len < end - begin ? piece.len : (size_t)(end - begin);
        ret[n++] = (struct oc_slice){piece.p, piece.len, &hot->body->ref};
        begin += piece.len;
    }
    return n;
}

struct oc_span oc_hot_type(const struct oc_hot *hot) {
    /* The smallest extent of a body has room for any type. */
    return oc_span(hot->body != NULL ? oc_tier_body_piece(hot->body, 0).p
                                     : hot->value.p - hot->type_len,
                   hot->type_len);
}

void oc_hot_done(struct oc_hot *hot) {
    if (hot->body != NULL) {
        oc_ref_put(&hot->body->ref);
    }
    *hot = (struct oc_hot){.there = false};
}

/* ---- admission of what was read from disk ---- */

/* The mutex is held: does the index still name this version? Memory takes the expiry from *e,
 * because that of an object includes the clock's steps. */
static bool still_named(const struct oc_shard *shard, struct oc_span key, uint64_t version,
                        struct oc_entry *e) {
    return oc_index_find(shard->index, key, e) && e->version == version && is_live(e);
}

static uint64_t stored_len(const struct oc_object *obj) {
    return obj->type_len + obj->len;
}

/* A body to be filled, or NULL: not wanted, or no room. */
static struct oc_tier_body *body_begin(struct oc_objects *s, struct oc_span key,
                                       const struct oc_object *obj) {
    uint64_t hash = oc_hash_key(key);
    struct oc_shard *shard = oc_shard_at(s, hash);
    struct oc_tier_body *body = NULL;
    struct oc_tier_hit hit;

    pthread_mutex_lock(&shard->mu);
    if (!oc_tier_peek(shard->hot, hash, key, &hit) &&
        oc_tier_wants(shard->hot, hash, key, stored_len(obj))) {
        body = oc_tier_reserve(shard->hot, stored_len(obj));
    }
    pthread_mutex_unlock(&shard->mu);
    return body;
}

/* The body is filled; the reference passes. */
static void body_end(struct oc_objects *s, struct oc_span key, const struct oc_object *obj,
                     struct oc_tier_body *body) {
    uint64_t hash = oc_hash_key(key);
    struct oc_shard *shard = oc_shard_at(s, hash);
    struct oc_entry e;

    pthread_mutex_lock(&shard->mu);
    if (still_named(shard, key, obj->seq, &e)) {
        oc_tier_put_body(shard->hot, hash, key, obj->seq, obj->version, e.expires_at_s,
                         obj->expiry_detail, obj->type_len, OC_TAKE(body));
    }
    pthread_mutex_unlock(&shard->mu);
    if (body != NULL) {
        oc_ref_put(&body->ref);
    }
}

void oc_hot_admit(struct oc_objects *s, struct oc_span key, const struct oc_object *obj,
                  struct oc_span value) {
    if (s->tier == NULL || obj->quiet || key.len > OC_TIER_KEY_MAX) {
        return;
    }
    value = oc_span(value.p - obj->type_len, obj->type_len + value.len);
    if (value.len > OC_TIER_COPY_MAX) {
        struct oc_tier_body *body = body_begin(s, key, obj);

        if (body != NULL) {
            oc_tier_body_write(body, 0, value);
            body_end(s, key, obj, body);
        }
        return;
    }
    uint64_t hash = oc_hash_key(key);
    struct oc_shard *shard = oc_shard_at(s, hash);
    struct oc_entry e;

    pthread_mutex_lock(&shard->mu);
    if (still_named(shard, key, obj->seq, &e)) {
        oc_tier_put(shard->hot, hash, key, obj->seq, obj->version, e.expires_at_s,
                    obj->expiry_detail, obj->type_len, value);
    }
    pthread_mutex_unlock(&shard->mu);
}

void oc_hot_reader_chunk(struct oc_objects *s, struct oc_hot_reader *h, struct oc_span key,
                         const struct oc_object *obj, uint64_t offset, struct oc_span value) {
    if (s->tier == NULL || obj->quiet || stored_len(obj) > OC_TIER_VALUE_MAX) {
        return;
    }
    if (offset == 0 && !h->asked) {
        h->asked = true;
        h->body = body_begin(s, key, obj);
    }
    if (h->body == NULL || offset != h->filled) {
        return;
    }
    oc_tier_body_write(h->body, offset, value);
    h->filled += value.len;
    if (h->filled == stored_len(obj)) {
        body_end(s, key, obj, OC_TAKE(h->body));
    }
}

void oc_hot_reader_done(struct oc_hot_reader *h) {
    if (h->body != NULL) {
        oc_ref_put(&OC_TAKE(h->body)->ref); /* not read to its end */
    }
}
