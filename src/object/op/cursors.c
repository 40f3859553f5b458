/* A cursor is random, except for its low bits, which are the index of its scan in a fixed table. */
#include "object/op/cursors.h"

#include <pthread.h>
#include <stdlib.h>

#include "base/err.h"
#include "base/hash.h"

struct position {
    uint64_t cursor; /* 0: none */
    uint8_t *bytes;
    size_t len;
};

/* Of scans: a token, or `complete`. A token's is freed with its last scan. */
struct scan_owner {
    struct oc_list link;
    struct oc_list scans; /* the first is forgotten first */
    uint64_t id;
    size_t count, bytes;
};

struct saved_scan {
    struct oc_list link;
    struct scan_owner *owner;
    struct position positions[2];
};

struct oc_cursors {
    pthread_mutex_t lock; /* a leaf */
    struct oc_list owners, unused;
    struct scan_owner complete;
    uint64_t seed, issued;
    size_t bytes;
    struct saved_scan scans[OC_SCANS_MAX];
};

struct oc_cursors *oc_cursors_new(uint64_t seed) {
    struct oc_cursors *t = calloc(1, sizeof *t);

    if (t != NULL) {
        pthread_mutex_init(&t->lock, NULL);
        t->seed = seed;
        oc_list_init(&t->owners);
        oc_list_init(&t->complete.scans);
        oc_list_init(&t->unused);
        for (size_t i = 0; i < OC_SCANS_MAX; i++) {
            oc_list_push_back(&t->unused, &t->scans[i].link);
        }
    }
    return t;
}

static size_t bytes_of(const struct saved_scan *scan) {
    return scan->positions[0].len + scan->positions[1].len;
}

static void clear(struct oc_cursors *t, struct position *p) {
    t->bytes -= p->len;
    free(p->bytes);
    *p = (struct position){0};
}

static void attach(struct saved_scan *scan, struct scan_owner *owner) {
    scan->owner = owner;
    owner->count++;
    owner->bytes += bytes_of(scan);
    oc_list_push_back(&owner->scans, &scan->link);
}

static void detach(struct oc_cursors *t, struct saved_scan *scan) {
    struct scan_owner *owner = OC_TAKE(scan->owner);

    oc_list_remove(&scan->link);
    owner->bytes -= bytes_of(scan);
    if (--owner->count == 0 && owner != &t->complete) {
        oc_list_remove(&owner->link);
        free(owner);
    }
}

/* NULL when out of memory. */
static struct scan_owner *owner_get(struct oc_cursors *t, uint64_t id) {
    oc_list_each (link, &t->owners) {
        if (OC_CONTAINER(link, struct scan_owner, link)->id == id) {
            return OC_CONTAINER(link, struct scan_owner, link);
        }
    }
    struct scan_owner *owner = calloc(1, sizeof *owner);

    if (owner != NULL) {
        owner->id = id;
        oc_list_init(&owner->scans);
        oc_list_push_back(&t->owners, &owner->link);
    }
    return owner;
}

static bool holds_more(const struct scan_owner *a, const struct scan_owner *b, bool in_bytes) {
    if (in_bytes) {
        return a->bytes > b->bytes;
    }
    return a->count > b->count;
}

static void forget_one(struct oc_cursors *t, bool for_bytes) {
    struct scan_owner *most = &t->complete;

    oc_list_each (link, &t->owners) {
        struct scan_owner *o = OC_CONTAINER(link, struct scan_owner, link);

        if (t->complete.count == 0 && holds_more(o, most, for_bytes)) {
            most = o;
        }
    }
    struct saved_scan *scan = OC_CONTAINER(most->scans.next, struct saved_scan, link);

    detach(t, scan);
    clear(t, &scan->positions[0]);
    clear(t, &scan->positions[1]);
    oc_list_push_back(&t->unused, &scan->link);
}

void oc_cursors_free(struct oc_cursors *t) {
    while (t->complete.count > 0 || !oc_list_empty(&t->owners)) {
        forget_one(t, false);
    }
    pthread_mutex_destroy(&t->lock);
    free(t);
}

/* Which position of its scan the cursor is; -1: none. */
static int position_of(const struct oc_cursors *t, uint64_t cursor) {
    const struct position *p = t->scans[cursor % OC_SCANS_MAX].positions;

    if (cursor == 0) {
        return -1;
    }
    for (int i = 0; i < 2; i++) {
        if (p[i].cursor == cursor) {
            return i;
        }
    }
    return -1;
}

int oc_cursors_find(struct oc_cursors *t, uint64_t cursor, struct oc_buf *ret) {
    int r = OC_E_NOT_FOUND;

    pthread_mutex_lock(&t->lock);
    int which = position_of(t, cursor);

    if (which >= 0) {
        const struct position *p = &t->scans[cursor % OC_SCANS_MAX].positions[which];

        r = oc_buf_append(ret, p->bytes, p->len);
    }
    pthread_mutex_unlock(&t->lock);
    return r;
}

uint64_t oc_cursors_next(struct oc_cursors *t, uint64_t owner_id, uint64_t cursor,
                         struct oc_span position) {
    uint8_t *bytes = malloc(position.len);

    if (bytes == NULL) {
        return 0;
    }
    memcpy(bytes, position.p, position.len);
    pthread_mutex_lock(&t->lock);
    int which = position_of(t, cursor);

    if (which < 0 && oc_list_empty(&t->unused)) {
        forget_one(t, false);
    }
    struct saved_scan *scan = &t->scans[cursor % OC_SCANS_MAX];

    if (which < 0) {
        scan = OC_CONTAINER(t->unused.next, struct saved_scan, link);
    }
    /* The given cursor keeps its position, so that the client can retry with it. */
    struct position *p = &scan->positions[which == 0 ? 1 : 0];

    t->issued++;
    uint64_t high = oc_hash_seeded(oc_span(&t->issued, sizeof t->issued), t->seed) >> 26;
    uint64_t next = (high + 1) * OC_SCANS_MAX + (uint64_t)(scan - t->scans);

    if (which >= 0) {
        detach(t, scan);
    } else {
        oc_list_remove(&scan->link);
    }
    clear(t, p);
    *p = (struct position){next, bytes, position.len};
    t->bytes += position.len;
    struct scan_owner *owner = owner_get(t, owner_id);

    attach(scan, owner != NULL ? owner : &t->complete);
    while (t->bytes > OC_SCANS_BYTES_MAX) {
        forget_one(t, true);
    }
    pthread_mutex_unlock(&t->lock);
    return next;
}

void oc_cursors_end(struct oc_cursors *t, uint64_t cursor) {
    struct saved_scan *scan = &t->scans[cursor % OC_SCANS_MAX];

    pthread_mutex_lock(&t->lock);
    if (position_of(t, cursor) >= 0) {
        detach(t, scan);
        attach(scan, &t->complete);
    }
    pthread_mutex_unlock(&t->lock);
}
