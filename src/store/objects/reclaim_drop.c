/* Evictions that need a tombstone: value files, and entries of which an older record may be on
 * disk. They go out as one batch of deletions, each of which is written only if its entry is still
 * the one that was judged. */
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "base/plant.h"
#include "store/objects/store.h"

struct drop {
    struct oc_write write;
    struct oc_entry entry;
    enum oc_drop_reason reason;
    uint8_t key[];
};

struct oc_drops {
    size_t count;
    struct drop *v[OC_RECLAIM_DROPS_MAX];
};

size_t oc_drops_count(const struct oc_drops *d) {
    return d == NULL ? 0 : d->count;
}

int oc_drops_add(struct oc_objects *s, struct oc_drops **drops, struct oc_span key,
                 const struct oc_entry *e, enum oc_drop_reason reason) {
    (void)s;
    if (*drops == NULL) {
        *drops = calloc(1, sizeof **drops);
        if (*drops == NULL) {
            return OC_E_EXHAUSTED;
        }
    }
    struct oc_drops *d = *drops;
    if (d->count == OC_RECLAIM_DROPS_MAX) {
        return OC_AGAIN;
    }
    struct drop *one = calloc(1, sizeof *one + key.len);
    if (one == NULL) {
        return OC_E_EXHAUSTED;
    }
    memcpy(one->key, key.p, key.len);
    one->entry = *e;
    one->reason = reason;
    one->write = (struct oc_write){.is_delete = true,
                                   .key = oc_span(one->key, key.len),
                                   .only_seq = e->version,
                                   .evicts = reason != OC_DROP_FLOORED};
    d->v[d->count++] = one;
    return 0;
}

void oc_drops_free(struct oc_drops *d) {
    for (size_t i = 0; d != NULL && i < d->count; i++) {
        free(d->v[i]);
    }
    free(d);
}

static void mark_lost(struct oc_objects *s, struct oc_span key, uint64_t version) {
    struct oc_shard *shard = oc_shard_of(s, key);
    struct oc_entry was;

    pthread_mutex_lock(&shard->mu);
    if (oc_index_find(shard->index, key, &was) && was.version == version) {
        struct oc_entry now = was;

        now.flags |= OC_ENTRY_LOST;
        if (oc_index_update(shard->index, key, version, &now)) {
            oc_hot_forget(shard, key);
            oc_objects_account(s, key.len, &was, &now);
        }
    }
    pthread_mutex_unlock(&shard->mu);
}

void oc_drops_spare_reserve(struct oc_objects *s, struct oc_drops *d) {
    uint64_t bytes = s->log.segment_bytes;
    size_t kept = 0;

    if (d == NULL || !s->cfg.reclaim) {
        return;
    }
    for (size_t i = 0; i < d->count; i++) {
        struct drop *one = d->v[i];

        bytes += oc_rec_total(one->write.key.len, 0);
        if ((one->entry.flags & OC_ENTRY_FILE) != 0 ||
            oc_space_has(&s->log.space, bytes, OC_SPACE_WRITES)) {
            d->v[kept++] = one;
        } else {
            mark_lost(s, one->write.key, one->entry.version);
            free(one);
        }
    }
    d->count = kept;
}

size_t oc_drops_run(struct oc_objects *s, struct oc_drops **drops, bool *ret_raced) {
    struct oc_drops *d = OC_TAKE(*drops);
    struct oc_batch b;
    size_t written = 0;

    if (d == NULL) {
        return 0;
    }
    oc_batch_init(&b);
    for (size_t i = 0; i < d->count; i++) {
        oc_batch_add(&b, &d->v[i]->write);
    }
    (void)oc_objects_commit(s, &b); /* each has its result */
    for (size_t i = 0; i < d->count; i++) {
        struct drop *one = d->v[i];

        if (one->write.result == 0 && one->write.seq != 0) {
            oc_reclaim_count(s, one->reason, one->write.key, &one->entry);
            written++;
        }
        if (ret_raced != NULL && one->write.result == OC_E_PRECONDITION) {
            *ret_raced = true;
        }
    }
    oc_drops_free(d);
    return written;
}

void oc_reclaim_count(struct oc_objects *s, enum oc_drop_reason reason, struct oc_span key,
                      const struct oc_entry *e) {
    struct oc_reclaim *r = &s->reclaim;
    bool file = (e->flags & OC_ENTRY_FILE) != 0;
    bool kept = (e->flags >> OC_ENTRY_RECENCY_SHIFT & OC_RECENCY_KEPT) != 0;

    if (reason == OC_DROP_EXPIRED) {
        oc_n_add(&s->expired, 1);
        return;
    }
    if (reason == OC_DROP_OUTDATED) {
        s->load.outdated += e->marker == 0;
        return;
    }
    if (reason == OC_DROP_MAYBE_EXPIRED) {
        if (oc_objects_expired(s, e->version, e->expires_at_s, e->expiry_detail)) {
            oc_n_add(&s->expired, 1);
        } else if (e->marker == 0) {
            s->load.maybe_expired++;
        }
        return;
    }
    if (reason == OC_DROP_FLOORED) {
        oc_n_add(&r->floored, 1);
        return;
    }
    if (reason != OC_DROP_EVICTED) {
        oc_n_add(&r->unreadable, 1);
        return;
    }
    oc_n_add(&r->evicted, 1);
    oc_n_add(&r->evicted_bytes, e->value_len);
    oc_n_add(&r->evicted_files, file);
    if (file) {
        oc_n_add(&r->evicted_file_space, oc_space_round(oc_valfile_bytes(e->value_len)));
    } else {
        oc_n_add(&r->evicted_record_space, oc_entry_record_bytes(key.len, e));
    }
    if (s->cfg.policy == OC_EVICT_S3FIFO) {
        pthread_mutex_lock(&r->ghost_mu);
        oc_evict_dropped(s->cfg.policy, kept ? OC_EVICT_KEPT : OC_EVICT_YOUNG, &r->ghost,
                         oc_hash_key(key));
        pthread_mutex_unlock(&r->ghost_mu);
    }
}

bool oc_reclaim_hides(struct oc_objects *s, const struct oc_entry *e, uint64_t other_base) {
    if (OC_PLANT(SILENT_EVICT)) {
        return false;
    }
    return ((e->flags & OC_ENTRY_OLDER) != 0 || oc_seglog_suspects(&s->log)) &&
           other_base < e->version;
}
