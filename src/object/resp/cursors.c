/* A cursor is random, except for its low bits, which are the index of its scan in a fixed table. */
#include "object/resp/cursors.h"

#include <pthread.h>
#include <stdlib.h>

#include "base/err.h"
#include "base/hash.h"

struct position {
    uint64_t cursor; /* 0: none */
    uint8_t *bytes;
    size_t len;
};

struct scan {
    struct oc_list link;
    struct position positions[2];
};

struct oc_resp_cursors {
    pthread_mutex_t lock;        /* a leaf */
    struct oc_list used, unused; /* the first of `used` is forgotten first */
    uint64_t seed, issued;
    size_t bytes;
    struct scan scans[OC_RESP_SCANS_MAX];
};

struct oc_resp_cursors *oc_resp_cursors_new(uint64_t seed) {
    struct oc_resp_cursors *t = calloc(1, sizeof *t);

    if (t != NULL) {
        pthread_mutex_init(&t->lock, NULL);
        t->seed = seed;
        oc_list_init(&t->used);
        oc_list_init(&t->unused);
        for (size_t i = 0; i < OC_RESP_SCANS_MAX; i++) {
            oc_list_push_back(&t->unused, &t->scans[i].link);
        }
    }
    return t;
}

static void clear(struct oc_resp_cursors *t, struct position *p) {
    t->bytes -= p->len;
    free(p->bytes);
    *p = (struct position){0};
}

static void forget_oldest(struct oc_resp_cursors *t) {
    struct scan *scan = OC_CONTAINER(oc_list_pop_front(&t->used), struct scan, link);

    clear(t, &scan->positions[0]);
    clear(t, &scan->positions[1]);
    oc_list_push_back(&t->unused, &scan->link);
}

void oc_resp_cursors_free(struct oc_resp_cursors *t) {
    while (!oc_list_empty(&t->used)) {
        forget_oldest(t);
    }
    pthread_mutex_destroy(&t->lock);
    free(t);
}

/* Which position of its scan the cursor is; -1: none. */
static int position_of(const struct oc_resp_cursors *t, uint64_t cursor) {
    const struct position *p = t->scans[cursor % OC_RESP_SCANS_MAX].positions;

    return cursor == 0 ? -1 : p[0].cursor == cursor ? 0 : p[1].cursor == cursor ? 1 : -1;
}

int oc_resp_cursors_find(struct oc_resp_cursors *t, uint64_t cursor, struct oc_buf *ret) {
    int r = OC_E_NOT_FOUND;

    pthread_mutex_lock(&t->lock);
    int which = position_of(t, cursor);

    if (which >= 0) {
        const struct position *p = &t->scans[cursor % OC_RESP_SCANS_MAX].positions[which];

        r = oc_buf_append(ret, p->bytes, p->len);
    }
    pthread_mutex_unlock(&t->lock);
    return r;
}

uint64_t oc_resp_cursors_next(struct oc_resp_cursors *t, uint64_t cursor, struct oc_span position) {
    uint8_t *bytes = malloc(position.len);

    if (bytes == NULL) {
        return 0;
    }
    memcpy(bytes, position.p, position.len);
    pthread_mutex_lock(&t->lock);
    int which = position_of(t, cursor);

    if (which < 0 && oc_list_empty(&t->unused)) {
        forget_oldest(t);
    }
    struct scan *scan = which >= 0 ? &t->scans[cursor % OC_RESP_SCANS_MAX]
                                   : OC_CONTAINER(t->unused.next, struct scan, link);
    struct position *p = &scan->positions[which == 0];

    t->issued++;
    uint64_t high = oc_hash_seeded(oc_span(&t->issued, sizeof t->issued), t->seed) >> 26;
    uint64_t next = (high + 1) * OC_RESP_SCANS_MAX + (uint64_t)(scan - t->scans);

    clear(t, p);
    *p = (struct position){next, bytes, position.len};
    t->bytes += position.len;
    oc_list_remove(&scan->link);
    oc_list_push_back(&t->used, &scan->link);
    while (t->bytes > OC_RESP_SCANS_BYTES_MAX) {
        forget_oldest(t);
    }
    pthread_mutex_unlock(&t->lock);
    return next;
}

void oc_resp_cursors_end(struct oc_resp_cursors *t, uint64_t cursor) {
    struct scan *scan = &t->scans[cursor % OC_RESP_SCANS_MAX];

    pthread_mutex_lock(&t->lock);
    if (position_of(t, cursor) >= 0) {
        oc_list_remove(&scan->link);
        oc_list_push_front(&t->used, &scan->link);
    }
    pthread_mutex_unlock(&t->lock);
}
