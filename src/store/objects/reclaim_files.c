/* Evicts value files in the same order as the records of segments, without copying them.
 *
 * A file that was never judged is found through its commit record, and its place in the order is
 * its version. Each segment has a cursor for this. A file that the policy keeps joins the kept
 * queue in memory, with the current version as its place. OC_RECENCY_KEPT on a file's entry means
 * exactly that it is in this queue. A file that the policy drops gets a tombstone. */
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "store/objects/store.h"

#define KEPT_PER_STEP 4096u

struct kept_file {
    struct oc_list link;
    uint64_t version, queued_at;
    uint32_t key_len;
    uint8_t key[];
};

struct reclaim_pass {
    struct oc_objects *s;
    unsigned queues;
    uint64_t until;      /* files with a later place stay */
    uint64_t most_bytes; /* that may still be judged */
    size_t most_files;   /* that may be dropped */
    uint64_t want_bytes, freed_bytes, seen_bytes;
    unsigned kept_left;
    struct oc_list dropped; /* kept files whose tombstones are not written yet */
    struct oc_segment *seg;
    bool advanced, done;
};

static uint8_t recency_of(const struct oc_entry *e) {
    return (uint8_t)((e->flags & OC_ENTRY_RECENCY) >> OC_ENTRY_RECENCY_SHIFT);
}

/* Also moves the reads that the memory tier served into the index. */
static bool find_file(struct oc_objects *s, struct oc_span key, uint64_t version,
                      struct oc_entry *ret) {
    struct oc_shard *shard = oc_shard_of(s, key);

    pthread_mutex_lock(&shard->mu);
    oc_index_add_reads(shard->index, key, oc_hot_take_reads(shard, key));
    bool live = oc_index_find(shard->index, key, ret) && ret->version == version &&
                (ret->flags & OC_ENTRY_FILE) != 0;
    pthread_mutex_unlock(&shard->mu);
    return live;
}

static bool enqueue(struct oc_objects *s, struct oc_span key, uint64_t version, uint8_t recency) {
    struct kept_file *f = malloc(sizeof *f + key.len);

    if (f == NULL) {
        return false;
    }
    *f = (struct kept_file){
        .version = version, .queued_at = s->reclaim.queue_end, .key_len = (uint32_t)key.len};
    memcpy(f->key, key.p, key.len);
    oc_list_push_back(&s->reclaim.kept_files, &f->link);
    oc_reclaim_set_recency(s, key, version, recency);
    return true;
}

enum verdict { UNJUDGED, KEPT, DROPPED };

static enum verdict judge(struct reclaim_pass *p, enum oc_evict_queue queue, struct oc_span key,
                          const struct oc_entry *e) {
    struct oc_objects *s = p->s;
    uint64_t bytes = oc_space_round(oc_valfile_bytes(e->value_len));
    struct oc_evict_verdict v;

    if (p->done || bytes > p->most_bytes) {
        p->done = true;
        return UNJUDGED;
    }
    p->most_bytes -= bytes;
    v = oc_reclaim_judge(s, queue, e, bytes);
    if (v.keep && enqueue(s, key, e->version, v.recency)) {
        return KEPT;
    }
    if (oc_drops_add(s, &s->reclaim.drops, key, e, OC_DROP_EVICTED) != 0) {
        p->done = true;
        return UNJUDGED;
    }
    p->freed_bytes += bytes;
    p->done = p->freed_bytes >= p->want_bytes || oc_drops_count(s->reclaim.drops) >= p->most_files;
    return DROPPED;
}

/* Judges the kept files whose place is at most `until`. */
static void judge_kept(struct reclaim_pass *p, uint64_t until) {
    struct oc_list *queue = &p->s->reclaim.kept_files;

    while ((p->queues & OC_FILES_KEPT) != 0 && !p->done && !oc_list_empty(queue)) {
        struct kept_file *f = OC_CONTAINER(queue->next, struct kept_file, link);
        struct oc_span key = oc_span(f->key, f->key_len);
        enum verdict verdict = KEPT;
        struct oc_entry e;

        if (f->queued_at > until || f->queued_at > p->until) {
            return;
        }
        if (find_file(p->s, key, f->version, &e)) {
            verdict = judge(p, OC_EVICT_KEPT, key, &e);
        }
        if (verdict == UNJUDGED) {
            return;
        }
        p->advanced = true;
        p->done = p->done || --p->kept_left == 0;
        (void)oc_list_pop_front(queue); /* it is `f` */
        if (verdict == DROPPED) {
            oc_list_push_front(&p->dropped, &f->link);
        } else {
            free(f);
        }
    }
}

/* Returns false if the cursor must stay in front of this commit record. */
static bool judge_young(struct reclaim_pass *p, const struct oc_record *rec) {
    struct oc_entry e;

    if (rec->version >= oc_seglog_horizon(&p->s->log)) {
        /* It may not be in the index yet. */
        p->s->reclaim.raced = p->s->reclaim.raced || rec->version <= p->until;
        return false;
    }
    if (!find_file(p->s, rec->key, rec->version, &e) || (recency_of(&e) & OC_RECENCY_KEPT) != 0) {
        return true;
    }
    judge_kept(p, rec->version - 1);
    if (rec->version <= p->until && judge(p, OC_EVICT_YOUNG, rec->key, &e) != UNJUDGED) {
        return true;
    }
    p->advanced = p->advanced || p->seg->cursor_version != rec->version;
    p->seg->cursor_version = rec->version;
    return false;
}

static int each_record(void *arg, uint64_t offset, const struct oc_record *rec) {
    struct reclaim_pass *p = arg;

    if (rec->kind == OC_REC_FILE && !judge_young(p, rec)) {
        return OC_WALK_STOP;
    }
    p->advanced = true;
    p->seg->cursor = offset + rec->total_len;
    p->seen_bytes += oc_rec_head_len(rec) + rec->value.len;
    return p->seen_bytes >= OC_RECLAIM_SLICE_BYTES ? OC_WALK_STOP : 0;
}

/* Estimates the version of the segment's next commit record. A moved segment from an earlier
 * process is read only when its turn comes, or the first eviction would read all of them. */
static uint64_t next_version(struct oc_segment *seg) {
    uint64_t first = !seg->moved ? seg->base : atomic_load(&seg->seen) ? 0 : oc_n_get(&seg->newest);

    return seg->cursor_version != 0 ? seg->cursor_version : first;
}

/* The segment with the oldest commit record that was not judged, or NULL. */
static struct oc_segment *next_segment(struct oc_objects *s, uint64_t *ret_version,
                                       uint64_t *ret_end) {
    struct oc_seglog *log = &s->log;
    struct oc_segment *best = NULL;

    pthread_mutex_lock(&log->append_mu);
    pthread_mutex_lock(&log->segs.mu);
    for (size_t i = 0; i < log->segs.count; i++) {
        struct oc_segment *seg = log->segs.v[i];
        uint64_t end = seg->moved && seg->state == OC_SEGMENT_OPEN ? seg->synced : seg->end;

        if (seg->is_void || !seg->readable || seg->cursor >= end ||
            (atomic_load(&seg->seen) && oc_n_get(&seg->commits) == 0)) {
            continue;
        }
        if (best == NULL || next_version(seg) < *ret_version) {
            best = seg;
            *ret_version = next_version(seg);
            *ret_end = end;
        }
    }
    pthread_mutex_unlock(&log->segs.mu);
    pthread_mutex_unlock(&log->append_mu);
    return best;
}

static void walk(struct reclaim_pass *p, uint64_t end) {
    struct oc_seglog *log = &p->s->log;
    struct oc_walk w = {.arg = p, .record = each_record};
    struct oc_handle *h = NULL;
    uint64_t from = p->seg->cursor > OC_SEG_HEADER_BYTES ? p->seg->cursor : OC_SEG_HEADER_BYTES;
    int rc = oc_seglog_segment(log, p->seg->id, false, &h, NULL);

    if (rc == 0 && from < end) {
        rc = oc_segment_list(log, h, from, end, &w);
        if (rc == OC_E_NOT_FOUND) {
            rc = oc_segment_walk(log, h, from, end, false, p->s->reclaim.buffer, &w);
        }
    }
    oc_handle_put(h);
    if (rc != OC_WALK_STOP) {
        p->seg->cursor = end; /* also past what cannot be read */
        p->advanced = true;
    }
}

/* Some files are left although every cursor is at its end, for example after a read error. Lets
 * the next step look again. */
static void rewind_cursors(struct oc_objects *s) {
    struct oc_segments *t = &s->log.segs;

    pthread_mutex_lock(&t->mu);
    for (size_t i = 0; i < t->count; i++) {
        t->v[i]->cursor = t->v[i]->cursor_version = 0;
    }
    pthread_mutex_unlock(&t->mu);
}

/* Writes the tombstones. Files that did not get one keep their place. Returns how many went. */
static size_t drop_files(struct reclaim_pass *p, uint64_t cursor, uint64_t cursor_version) {
    struct oc_reclaim *r = &p->s->reclaim;
    size_t count = oc_drops_count(r->drops);
    size_t written = oc_drops_run(p->s, &r->drops, &r->raced);
    struct oc_list *l;

    while ((l = oc_list_pop_front(&p->dropped)) != NULL) {
        if (written < count) {
            oc_list_push_front(&r->kept_files, l);
        } else {
            free(OC_CONTAINER(l, struct kept_file, link));
        }
    }
    if (written < count && p->seg != NULL) {
        p->seg->cursor = cursor;
        p->seg->cursor_version = cursor_version;
    }
    return written;
}

enum oc_files_result oc_reclaim_files(struct oc_objects *s, unsigned queues, uint64_t until,
                                      uint64_t most_bytes, size_t most_files) {
    struct oc_live *live = &s->log.live;
    struct reclaim_pass p = {.s = s,
                             .queues = queues,
                             .until = until,
                             .most_bytes = most_bytes,
                             .most_files = most_files,
                             .kept_left = KEPT_PER_STEP};
    uint64_t version = UINT64_MAX, end = 0, cursor = 0, cursor_version = 0;

    oc_list_init(&p.dropped);
    /* If a whole batch is still there, its sync has failed. */
    uint64_t batch = oc_reclaim_batch_bytes(s);
    p.want_bytes = batch - oc_n_get(&s->log.doomed_bytes) % batch;
    if ((queues & OC_FILES_YOUNG) != 0 && oc_n_get(&live->files) > oc_n_get(&live->files_kept)) {
        p.seg = next_segment(s, &version, &end);
        if (p.seg == NULL) {
            rewind_cursors(s);
        }
    }
    judge_kept(&p, version);
    if (p.seg != NULL) {
        cursor = p.seg->cursor;
        cursor_version = p.seg->cursor_version;
        if (!p.done && version <= until) {
            walk(&p, end);
        }
    }
    bool dropping = oc_drops_count(s->reclaim.drops) > 0;
    if (drop_files(&p, cursor, cursor_version) > 0 || (!dropping && p.advanced)) {
        return OC_FILES_PROGRESS;
    }
    /* Without room for the tombstones, a segment must go first. */
    return s->reclaim.raced || (p.done && !dropping) ? OC_FILES_BLOCKED : OC_FILES_NONE;
}

void oc_reclaim_files_done(struct oc_objects *s) {
    struct oc_list *l;

    while ((l = oc_list_pop_front(&s->reclaim.kept_files)) != NULL) {
        free(OC_CONTAINER(l, struct kept_file, link));
    }
}
