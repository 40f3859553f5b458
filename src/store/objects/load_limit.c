/* Keeps the index within its memory while it loads.
 *
 * A directory may hold more keys than fit, for example after the memory limit was lowered. The load
 * then raises a cut-off version and ignores every record up to it. That never uncovers an older
 * value, because older records are ignored too. The cut-off is stored in CLOCK before the store is
 * used (I35). The same cut-off drops the values that lost writes may have replaced (I41, I42). */
#include <stdlib.h>

#include "store/objects/store.h"

#define SAMPLES 1024u

struct trim {
    struct oc_objects *s;
    uint64_t step, since; /* index bytes between two samples, and since the last one */
    uint64_t removed;     /* values */
    size_t count;
    uint64_t versions[SAMPLES];
    struct oc_index_cursor cursor;
};

bool oc_load_skips(struct oc_objects *s, const struct oc_entry *e) {
    if (e->version > oc_n_get(&s->log.cut_off)) {
        return false;
    }
    if (atomic_load(&s->load.trimmed) && (e->flags & OC_ENTRY_TOMBSTONE) == 0) {
        oc_n_add(&s->reclaim.evicted, 1);
        oc_n_add(&s->reclaim.evicted_bytes, e->value_len);
    }
    return true;
}

/* Half more than the limit, so that a store that ran within it loads whole after a crash: the load
 * also holds tombstones, and the keys that were evicted since the checkpoint. */
bool oc_load_is_full(struct oc_objects *s) {
    return s->cfg.index_bytes != 0 &&
           oc_n_get(&s->load.index_bytes) > s->cfg.index_bytes + s->cfg.index_bytes / 2;
}

static int sample(void *arg, struct oc_span key, const struct oc_entry *e) {
    struct trim *t = arg;

    for (t->since += oc_key_cost(key.len); t->since >= t->step; t->since -= t->step) {
        if (t->count < SAMPLES) {
            t->versions[t->count++] = e->version;
        }
    }
    return OC_SWEEP_NEXT;
}

static int remove_old(void *arg, struct oc_span key, const struct oc_entry *e) {
    struct trim *t = arg;

    if (!oc_load_skips(t->s, e)) {
        return OC_SWEEP_NEXT;
    }
    if ((e->flags & OC_ENTRY_TOMBSTONE) == 0 && e->marker == 0) {
        t->removed++;
    }
    oc_objects_account(t->s, key.len, e, NULL);
    atomic_fetch_sub(&t->s->load.index_bytes, oc_key_cost(key.len));
    return OC_SWEEP_REMOVE;
}

static void sweep(struct trim *t,
                  int (*each)(void *arg, struct oc_span key, const struct oc_entry *e)) {
    for (unsigned i = 0; i < t->s->shard_count; i++) {
        struct oc_shard *shard = &t->s->shards[i];

        oc_index_cursor_reset(&t->cursor);
        pthread_mutex_lock(&shard->mu);
        (void)oc_index_sweep(shard->index, &t->cursor, SIZE_MAX, each, t); /* to the end */
        pthread_mutex_unlock(&shard->mu);
    }
}

static int ascending(const void *a, const void *b) {
    uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;

    return (x > y) - (x < y);
}

static int drop_oldest_quarter(struct oc_objects *s) {
    struct trim *t = calloc(1, sizeof *t);

    if (t == NULL) {
        return OC_E_EXHAUSTED;
    }
    t->s = s;
    t->step = oc_n_get(&s->load.index_bytes) / SAMPLES + 1;
    sweep(t, sample);
    if (t->count > 0) {
        qsort(t->versions, t->count, sizeof t->versions[0], ascending);
        atomic_store(&s->load.trimmed, true);
        atomic_store(&s->log.cut_off, t->versions[t->count / 4]);
        sweep(t, remove_old);
    }
    free(t);
    return 0;
}

int oc_load_make_room(struct oc_objects *s) {
    int rc = 0;

    if (oc_load_is_full(s)) {
        pthread_mutex_lock(&s->reclaim.mu);
        if (oc_load_is_full(s)) {
            rc = drop_oldest_quarter(s);
        }
        pthread_mutex_unlock(&s->reclaim.mu);
    }
    return rc;
}

int oc_load_drop_outdated(struct oc_objects *s, uint64_t version) {
    if (version <= oc_n_get(&s->log.cut_off)) {
        return 0;
    }
    struct trim *t = calloc(1, sizeof *t);

    if (t == NULL) {
        return OC_E_EXHAUSTED;
    }
    t->s = s;
    atomic_store(&s->log.cut_off, version);
    sweep(t, remove_old);
    s->load.outdated = t->removed;
    /* Later starts then neither replay these records nor judge the same damage again. */
    atomic_store(&s->checkpoint_wanted, true);
    free(t);
    return 0;
}
