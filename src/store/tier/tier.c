/* The tier's logs and what is in them. See tier.h. */
#include "store/tier/tier.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/err.h"
#include "store/tier/tier_impl.h"

#define FIRST_AT    sizeof(struct tier_page_head) /* of a page's records */
#define LEN_MASK    0xffffffu                     /* of tier_record.len */
#define DATA_AT     offsetof(struct tier_record, data)
#define SLACK_PAGES 4u /* both queues' first and last page may be partly in use */
/* Records judged to make room for one; then the next ones go whatever was read of them, so that an
 * insertion stays short. */
#define JUDGED_MAX 128u
/* Records passed over to get a page when the memory itself is short. */
#define FORCED_MAX 4096u
/* For each byte that becomes garbage so many are moved while there is too much of it. */
#define ROTATE_FACTOR 8u

/* Bits of the recency byte that the policy leaves alone: reads that were not taken yet. */
#define UNTOLD     UINT8_C(0x30)
#define UNTOLD_ONE UINT8_C(0x10)

static_assert((UNTOLD & OC_RECENCY_BITS) == 0, "the policy has bits of its own");
static_assert(sizeof(struct tier_page_head) == 16 && sizeof(struct oc_tier_bucket) == 64,
              "handles count 16 bytes, a bucket is a line");
static_assert(OC_TIER_MEMORY_MAX / 16 <= UINT64_C(1) << TIER_HANDLE_BITS, "handles reach all");

int oc_tier_new(uint64_t memory_bytes, unsigned parts, struct oc_tier **ret) {
    if (parts == 0 || memory_bytes / parts < OC_TIER_SHARE_MIN) {
        return OC_E_INVALID;
    }
    struct oc_tier *t = calloc(1, sizeof *t);
    if (t == NULL) {
        return OC_E_EXHAUSTED;
    }
    t->parts = calloc(parts, sizeof *t->parts);
    int r = t->parts == NULL ? OC_E_EXHAUSTED : oc_tier_mem_init(&t->mem, memory_bytes);
    if (r != 0) {
        free(t->parts);
        free(t);
        return r;
    }
    t->limit_bytes = memory_bytes;
    t->share_bytes = memory_bytes / parts;
    while (r == 0 && t->part_count < parts) {
        struct oc_tier_part *p = &t->parts[t->part_count];

        p->tier = t;
        for (int q = 0; q < 2; q++) {
            p->queues[q] = (struct oc_tier_queue){.head = OC_TIER_NO_PAGE, .tail = OC_TIER_NO_PAGE};
        }
        r = tier_table_init(p);
        t->part_count += r == 0;
    }
    if (r != 0) {
        oc_tier_free(t);
        return r;
    }
    *ret = t;
    return 0;
}

struct oc_tier_part *oc_tier_part_at(struct oc_tier *t, unsigned i) {
    OC_CHECK(i < t->part_count);
    return &t->parts[i];
}

static uint64_t limit_of(const struct oc_tier_part *p) {
    return p->tier->share_bytes - SLACK_PAGES * OC_TIER_PAGE;
}

static uint64_t charge_of(const struct oc_tier_part *p) {
    return p->queues[0].bytes + p->queues[1].bytes + tier_table_bytes(p);
}

static uint64_t dead_of(const struct oc_tier_part *p) {
    return p->queues[0].dead_bytes + p->queues[1].dead_bytes;
}

/* ---- records ---- */

static size_t record_bytes(size_t key_len, size_t rest) {
    return (DATA_AT + key_len + rest + 15) / 16 * 16;
}

static size_t size_of(const struct tier_record *r) {
    return record_bytes(r->key_len,
                        (r->state & TIER_BODY) != 0 ? sizeof(struct oc_tier_body *) : r->len);
}

static struct oc_tier_body *body_of(const struct tier_record *r) {
    struct oc_tier_body *b;

    memcpy(&b, r->data + r->key_len, sizeof b);
    return b;
}

/* What the record's body, if it has one, adds to its queue. */
static uint64_t body_bytes(const struct tier_record *r) {
    return (r->state & TIER_BODY) != 0 ? oc_tier_body_bytes(r->len) : 0;
}

static struct oc_tier_queue *queue_of(struct oc_tier_part *p, const struct tier_record *r) {
    return &p->queues[(r->state & TIER_IN_KEPT) != 0 ? OC_EVICT_KEPT : OC_EVICT_YOUNG];
}

/* ---- queues ---- */

static struct tier_page_head *page_head(const struct oc_tier_part *p, uint32_t page) {
    return (struct tier_page_head *)(void *)oc_tier_page_at(&p->tier->mem, page);
}

/* Nothing is between the first byte and the last: start over in the page. */
static void queue_rewind(struct oc_tier_queue *q) {
    if (q->head == q->tail && q->head_at == q->tail_at) {
        q->head_at = q->tail_at = FIRST_AT;
    }
}

/* Room for a record at the queue's end; NULL when no page is to be had. */
static struct tier_record *queue_append(struct oc_tier_part *p, struct oc_tier_queue *q,
                                        size_t bytes) {
    if (q->tail == OC_TIER_NO_PAGE || q->tail_at + bytes > OC_TIER_PAGE) {
        uint32_t page = oc_tier_page_get(&p->tier->mem);

        if (page == OC_TIER_NO_PAGE) {
            return NULL;
        }
        if (q->tail == OC_TIER_NO_PAGE) {
            q->head = page;
            q->head_at = FIRST_AT;
        } else {
            *page_head(p, q->tail) = (struct tier_page_head){.next = page, .end = q->tail_at};
            q->bytes += OC_TIER_PAGE - q->tail_at;
        }
        q->tail = page;
        q->tail_at = FIRST_AT;
    }
    struct tier_record *r = tier_record_at(p, tier_handle(q->tail, q->tail_at));
    q->tail_at += (uint32_t)bytes;
    q->bytes += bytes;
    return r;
}

static struct tier_record *queue_first(struct oc_tier_part *p, const struct oc_tier_queue *q) {
    if (q->head == OC_TIER_NO_PAGE || (q->head == q->tail && q->head_at == q->tail_at)) {
        return NULL;
    }
    return tier_record_at(p, tier_handle(q->head, q->head_at));
}

/* The first record, which is dead and of this size, goes. */
static void queue_pop(struct oc_tier_part *p, struct oc_tier_queue *q, size_t bytes) {
    q->head_at += (uint32_t)bytes;
    q->bytes -= bytes;
    q->dead_bytes -= bytes;
    if (q->head != q->tail && q->head_at == page_head(p, q->head)->end) {
        uint32_t page = q->head;

        q->bytes -= OC_TIER_PAGE - q->head_at;
        q->head = page_head(p, page)->next;
        q->head_at = FIRST_AT;
        oc_tier_page_put(&p->tier->mem, page);
    }
    queue_rewind(q);
}

/* ---- eviction ---- */

static unsigned untold_reads(uint8_t recency) {
    return (recency & UNTOLD) / UNTOLD_ONE;
}

/* The key has no entry from now on that could keep its reads. */
static void tell_reads(const struct oc_tier_part *p, struct oc_span key, uint8_t recency) {
    if (untold_reads(recency) > 0 && p->untold != NULL) {
        p->untold(p->untold_arg, key, untold_reads(recency));
    }
}

/* Nothing points to the record any more: its body goes, its bytes wait for their turn. */
static void record_kill(struct oc_tier_part *p, struct tier_record *r) {
    struct oc_tier_queue *q = queue_of(p, r);

    tier_table_remove(p, r->hash, tier_handle_of(p, r));
    if ((r->state & TIER_BODY) != 0) {
        q->bytes -= body_bytes(r);
        oc_ref_put(&body_of(r)->ref);
    }
    q->dead_bytes += size_of(r);
    r->state |= TIER_DEAD;
}

/* Moves the live record to the end of a queue; false when there is no page. */
static bool record_move(struct oc_tier_part *p, struct tier_record *r, enum oc_evict_queue to,
                        uint8_t recency) {
    struct oc_tier_queue *from = queue_of(p, r);
    size_t bytes = size_of(r);
    struct tier_record *copy = queue_append(p, &p->queues[to], bytes);

    if (copy == NULL) {
        return false;
    }
    memcpy(copy, r, bytes);
    copy->recency = recency;
    copy->state = (uint8_t)((r->state & ~TIER_IN_KEPT) | (to == OC_EVICT_KEPT ? TIER_IN_KEPT : 0));
    from->bytes -= body_bytes(r);
    p->queues[to].bytes += body_bytes(r);
    tier_table_move(p, r->hash, tier_handle_of(p, r), tier_handle_of(p, copy));
    r->state = TIER_DEAD | (r->state & TIER_BODY);
    from->dead_bytes += bytes;
    return true;
}

/* The oldest record of a queue is judged (or goes, with `force`); false when the part is empty. */
static bool evict_step(struct oc_tier_part *p, bool force) {
    enum oc_evict_queue from = oc_evict_s3fifo_queue(p->queues[OC_EVICT_YOUNG].bytes,
                                                     p->queues[OC_EVICT_KEPT].bytes, limit_of(p));
    struct tier_record *r = queue_first(p, &p->queues[from]);

    if (r == NULL) {
        from = from == OC_EVICT_YOUNG ? OC_EVICT_KEPT : OC_EVICT_YOUNG;
        r = queue_first(p, &p->queues[from]);
    }
    if (r == NULL) {
        return false;
    }
    size_t bytes = size_of(r);
    if ((r->state & TIER_DEAD) == 0) {
        struct oc_evict_verdict v = oc_evict_judge(OC_EVICT_S3FIFO, from, r->recency);

        if (force || !v.keep || !record_move(p, r, OC_EVICT_KEPT, v.recency)) {
            oc_evict_dropped(OC_EVICT_S3FIFO, from, &p->ghost, r->hash);
            tell_reads(p, oc_span(r->data, r->key_len), r->recency);
            record_kill(p, r);
            p->evicted++;
        }
    }
    queue_pop(p, &p->queues[from], bytes);
    return true;
}

static bool make_room(struct oc_tier_part *p, uint64_t need) {
    for (unsigned judged = 0; charge_of(p) + need > limit_of(p); judged++) {
        if (!evict_step(p, judged >= JUDGED_MAX)) {
            return false;
        }
    }
    return true;
}

/* More than a quarter of the part is garbage: move the oldest records to the end of their own
 * queue, which frees what lies between them. Its cost is bounded by the garbage that was made. */
static void rotate(struct oc_tier_part *p, size_t garbage) {
    size_t budget = garbage * ROTATE_FACTOR;

    while (budget > 0 && dead_of(p) > limit_of(p) / 4) {
        bool young = p->queues[OC_EVICT_YOUNG].dead_bytes >= p->queues[OC_EVICT_KEPT].dead_bytes;
        enum oc_evict_queue which = young ? OC_EVICT_YOUNG : OC_EVICT_KEPT;
        struct tier_record *r = queue_first(p, &p->queues[which]);

        if (r == NULL) {
            return;
        }
        size_t bytes = size_of(r);
        if ((r->state & TIER_DEAD) == 0 && !record_move(p, r, which, r->recency)) {
            return;
        }
        queue_pop(p, &p->queues[which], bytes);
        budget -= bytes < budget ? bytes : budget;
    }
}

/* ---- entries ---- */

static void fill_hit(const struct tier_record *r, struct oc_tier_hit *ret) {
    *ret = (struct oc_tier_hit){.version = r->version,
                                .stamp = r->stamp,
                                .len = r->len,
                                .type_len = r->type_len,
                                .expires_at_s = r->expires_at_s,
                                .expiry_detail = r->expiry_detail};
    if ((r->state & TIER_BODY) != 0) {
        ret->body = body_of(r);
    } else {
        ret->value = oc_span(r->data + r->key_len, r->len);
    }
}

bool oc_tier_peek(struct oc_tier_part *p, uint64_t hash, struct oc_span key,
                  struct oc_tier_hit *ret) {
    const struct tier_record *r = tier_table_find(p, hash, key);

    if (r != NULL) {
        fill_hit(r, ret);
    }
    return r != NULL;
}

/* Twice, each up to 3; so most reads of what is hot write nothing. */
static void count_read(struct tier_record *r) {
    if (oc_evict_hit_counts(r->recency)) {
        r->recency = oc_evict_hit(r->recency);
    }
    if ((r->recency & UNTOLD) != UNTOLD) {
        r->recency = (uint8_t)(r->recency + UNTOLD_ONE);
    }
}

bool oc_tier_find(struct oc_tier_part *p, uint64_t hash, struct oc_span key,
                  struct oc_tier_hit *ret) {
    struct tier_record *r = tier_table_find(p, hash, key);

    if (r == NULL) {
        p->misses++;
        return false;
    }
    p->hits++;
    count_read(r);
    fill_hit(r, ret);
    return true;
}

unsigned oc_tier_reads(const struct oc_tier_part *p, uint64_t hash, struct oc_span key) {
    const struct tier_record *r = tier_table_find(p, hash, key);

    return r == NULL ? 0 : untold_reads(r->recency);
}

unsigned oc_tier_take_reads(struct oc_tier_part *p, uint64_t hash, struct oc_span key) {
    struct tier_record *r = tier_table_find(p, hash, key);
    unsigned reads = r == NULL ? 0 : untold_reads(r->recency);

    if (reads > 0) {
        r->recency &= (uint8_t)~UNTOLD;
    }
    return reads;
}

static void remove_record(struct oc_tier_part *p, struct tier_record *r) {
    size_t bytes = size_of(r);

    record_kill(p, r);
    rotate(p, bytes);
}

void oc_tier_remove(struct oc_tier_part *p, uint64_t hash, struct oc_span key) {
    struct tier_record *r = tier_table_find(p, hash, key);

    if (r != NULL) {
        remove_record(p, r);
    }
}

/* Room for a record behind which nothing can fail; NULL: refused. */
static struct tier_record *append_new(struct oc_tier_part *p, size_t bytes, uint64_t body,
                                      uint8_t recency) {
    enum oc_evict_queue to = (recency & OC_RECENCY_KEPT) != 0 ? OC_EVICT_KEPT : OC_EVICT_YOUNG;
    struct tier_record *r = NULL;

    if (make_room(p, bytes + body) && tier_table_reserve(p) == 0) {
        r = queue_append(p, &p->queues[to], bytes);
        for (unsigned i = 0; r == NULL && i < FORCED_MAX && evict_step(p, true); i++) {
            r = queue_append(p, &p->queues[to], bytes);
        }
    }
    if (r == NULL) {
        p->refused++;
        return NULL;
    }
    p->queues[to].bytes += body;
    r->recency = recency;
    r->state = to == OC_EVICT_KEPT ? TIER_IN_KEPT : 0;
    return r;
}

static void record_fill(struct oc_tier_part *p, struct tier_record *r, uint64_t hash,
                        struct oc_span key, uint64_t version, uint64_t stamp, uint32_t expires_at_s,
                        uint16_t expiry_detail, uint8_t type_len, size_t len) {
    r->version = version;
    r->stamp = stamp;
    r->hash = hash;
    r->expires_at_s = expires_at_s;
    r->expiry_detail = expiry_detail;
    r->len = len & LEN_MASK;
    r->type_len = type_len;
    r->key_len = (uint16_t)key.len;
    memcpy(r->data, key.p, key.len);
    tier_table_insert(p, hash, tier_handle_of(p, r));
    p->inserted++;
}

/* The recency of the key's next entry; what is there goes. */
static uint8_t succeed(struct oc_tier_part *p, struct tier_record *old, uint64_t hash) {
    if (old == NULL) {
        return oc_evict_insert(OC_EVICT_S3FIFO, &p->ghost, hash);
    }
    uint8_t recency = oc_evict_overwrite(old->recency);
    remove_record(p, old);
    return recency;
}

void oc_tier_put(struct oc_tier_part *p, uint64_t hash, struct oc_span key, uint64_t version,
                 uint64_t stamp, uint32_t expires_at_s, uint16_t expiry_detail, uint8_t type_len,
                 struct oc_span value) {
    struct tier_record *old = tier_table_find(p, hash, key);
    size_t bytes = record_bytes(key.len, value.len);

    OC_CHECK(value.len <= OC_TIER_COPY_MAX);
    if (old != NULL && (old->state & TIER_BODY) == 0 && size_of(old) == bytes) {
        old->version = version;
        old->stamp = stamp;
        old->expires_at_s = expires_at_s;
        old->expiry_detail = expiry_detail;
        old->len = value.len & LEN_MASK;
        old->type_len = type_len;
        if (value.len > 0) {
            memcpy(old->data + key.len, value.p, value.len);
        }
        return;
    }
    uint8_t recency = succeed(p, old, hash);
    struct tier_record *r = key.len <= OC_TIER_KEY_MAX ? append_new(p, bytes, 0, recency) : NULL;
    if (r == NULL) {
        tell_reads(p, key, recency);
        return;
    }
    if (value.len > 0) {
        memcpy(r->data + key.len, value.p, value.len);
    }
    record_fill(p, r, hash, key, version, stamp, expires_at_s, expiry_detail, type_len, value.len);
}

bool oc_tier_wants(struct oc_tier_part *p, uint64_t hash, struct oc_span key, uint64_t len) {
    if (key.len > OC_TIER_KEY_MAX || len > OC_TIER_VALUE_MAX) {
        return false;
    }
    if (len <= OC_TIER_COPY_MAX) {
        return true;
    }
    if (oc_tier_body_bytes(len) > limit_of(p) / OC_TIER_BODY_SHARE) {
        return false;
    }
    if (oc_ghost_has(&p->ghost, hash)) {
        return true; /* and stays remembered until it is there */
    }
    oc_ghost_note(&p->ghost, hash);
    return false;
}

struct oc_tier_body *oc_tier_reserve(struct oc_tier_part *p, uint64_t len) {
    uint64_t need = oc_tier_body_bytes(len) + record_bytes(OC_TIER_KEY_MAX, sizeof(void *));
    struct oc_tier_body *b = NULL;

    if (make_room(p, need)) {
        b = oc_tier_body_new(&p->tier->mem, len);
    }
    p->refused += b == NULL;
    return b;
}

void oc_tier_put_body(struct oc_tier_part *p, uint64_t hash, struct oc_span key, uint64_t version,
                      uint64_t stamp, uint32_t expires_at_s, uint16_t expiry_detail,
                      uint8_t type_len, struct oc_tier_body *body) {
    struct tier_record *old = tier_table_find(p, hash, key);
    uint8_t recency = succeed(p, old, hash);
    struct tier_record *r = key.len <= OC_TIER_KEY_MAX
                                ? append_new(p, record_bytes(key.len, sizeof body),
                                             oc_tier_body_bytes(body->len), recency)
                                : NULL;

    if (r == NULL) {
        tell_reads(p, key, recency);
        oc_ref_put(&body->ref);
        return;
    }
    r->state |= TIER_BODY;
    memcpy(r->data + key.len, &body, sizeof body);
    record_fill(p, r, hash, key, version, stamp, expires_at_s, expiry_detail, type_len, body->len);
}

/* ---- the whole ---- */

void oc_tier_free(struct oc_tier *t) {
    for (unsigned i = 0; i < t->part_count; i++) {
        struct oc_tier_part *p = &t->parts[i];

        p->untold = NULL;
        while (evict_step(p, true)) {
        }
        for (int q = 0; q < 2; q++) {
            if (p->queues[q].head != OC_TIER_NO_PAGE) {
                oc_tier_page_put(&t->mem, p->queues[q].head);
            }
        }
        tier_table_done(p);
    }
    OC_CHECK(atomic_load(&t->mem.used_bytes) == 0);
    oc_tier_mem_done(&t->mem);
    free(t->parts);
    free(t);
}

void oc_tier_part_stats(const struct oc_tier_part *p, struct oc_tier_stats *sum) {
    sum->hits += p->hits;
    sum->misses += p->misses;
    sum->inserted += p->inserted;
    sum->evicted += p->evicted;
    sum->refused += p->refused;
    sum->entries += p->entries;
}

void oc_tier_stats(struct oc_tier *t, struct oc_tier_stats *ret) {
    uint64_t tables = atomic_load_explicit(&t->table_bytes, memory_order_relaxed);

    ret->used_bytes = tables + atomic_load_explicit(&t->mem.used_bytes, memory_order_relaxed);
    ret->mapped_bytes = tables + atomic_load_explicit(&t->mem.mapped_bytes, memory_order_relaxed);
    ret->limit_bytes = t->limit_bytes;
}

static uint64_t validate_queue(const struct oc_tier_part *p, int which) {
    const struct oc_tier_queue *q = &p->queues[which];
    uint64_t live = 0, dead = 0, bytes = 0;
    uint32_t page = q->head, at = q->head_at;

    while (page != OC_TIER_NO_PAGE && !(page == q->tail && at == q->tail_at)) {
        if (page != q->tail && at == page_head(p, page)->end) {
            bytes += OC_TIER_PAGE - at;
            page = page_head(p, page)->next;
            at = FIRST_AT;
            continue;
        }
        struct tier_record *r = tier_record_at(p, tier_handle(page, at));
        if ((r->state & TIER_DEAD) != 0) {
            dead += size_of(r);
        } else {
            OC_CHECK(tier_table_find(p, r->hash, oc_span(r->data, r->key_len)) == r);
            OC_CHECK(((r->state & TIER_IN_KEPT) != 0) == (which == OC_EVICT_KEPT));
            bytes += body_bytes(r);
            live++;
        }
        bytes += size_of(r);
        at += (uint32_t)size_of(r);
        OC_CHECK(at <= OC_TIER_PAGE);
    }
    OC_CHECK(bytes == q->bytes);
    OC_CHECK(dead == q->dead_bytes);
    return live;
}

void oc_tier_validate(const struct oc_tier_part *p) {
    uint64_t live = validate_queue(p, OC_EVICT_YOUNG) + validate_queue(p, OC_EVICT_KEPT);

    OC_CHECK(live == p->entries);
    OC_CHECK(charge_of(p) <= p->tier->share_bytes);
}
