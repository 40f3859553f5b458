/* Lookups and reads for queries. A lookup fills the memo. A fetch is one ranged get of a pack,
 * which a client's thread copies into private blocks. A query has a window of fetches ahead of it,
 * and shares those that others have begun. Its fetches are sealed in order, so what arrives early
 * stays pinned until the query reaches it. */
#include <stdatomic.h>
#include <stdlib.h>

#include "base/log.h"
#include "base/stream_copy.h"
#include "core/kv/request/fill.h"
#include "kv/shared/survey.h"

#define LOOKUPS_SENT     32u
#define WAITING_KEYS_MAX (1u << 18)
#define FETCHES_MAX      32u
#define FETCHING_BYTES   (UINT64_C(128) << 20)
#define WINDOW_BYTES     (UINT64_C(32) << 20)
#define WINDOW_BLOCKS    2048u
/* While the link makes progress, a fetch gets this many timeouts for each started multiple of these
 * bytes that may share the link with it. */
#define SLOW_TIMEOUTS 10u
#define SLOW_BYTES    (UINT64_C(8) << 20)

/* One call of the tier's `locate`, which has a lookup for each of its lists. */
struct locate {
    struct oc_list waiters; /* one, until it stops waiting */
    size_t open_lookups;
    enum oc_kv_miss miss;
};

struct lookup {
    struct oc_list link;
    struct locate *locate;
    struct oc_kv_shared *shared;
    struct oc_kv_survey survey;
};

struct pack_fetch {
    struct oc_list link, waiters;
    struct oc_kv_shared *shared;
    struct oc_kv_shared_call call;
    struct pack_fetch *before, *after; /* in the window that began it */
    struct oc_kv_fill fill;
    struct oc_kv_object_key key;
    uint64_t generation, pack, bytes;
    uint64_t rival_bytes; /* the most that were being fetched at once in its time */
    struct ocache_client *lane;
    uint64_t number;     /* of its operation there */
    size_t first, count; /* of the pack's blocks */
    bool arrived, stalled;
    /* Where the next byte goes. The client's thread owns these and the blocks until it ends. */
    size_t block, slot;
    uint64_t offset;
    uint64_t *checksums; /* that the locators name; they follow the arrivals */
    struct oc_kv_arrival arrivals[];
};

static struct oc_kv_shared *shared_of(struct oc_kv_tier *tier) {
    return OC_CONTAINER(tier, struct oc_kv_shared, tier);
}

/* ---- lookups ---- */

static void lookup_end(struct lookup *l, enum oc_kv_miss miss) {
    struct locate *locate = l->locate;

    if (miss != OC_KV_NO_MISS) {
        locate->miss = miss;
    }
    if (--locate->open_lookups == 0) {
        oc_kv_tier_wake(&locate->waiters, locate->miss);
        free(locate);
    }
    oc_kv_roster_done(&l->survey.roster);
    free(l);
}

static void on_looked_up(struct oc_kv_shared_call *call);

static void send_lookups(struct oc_kv_shared *s) {
    while (s->lookups_sent < LOOKUPS_SENT && !oc_list_empty(&s->lookups)) {
        struct lookup *l = OC_CONTAINER(oc_list_pop_front(&s->lookups), struct lookup, link);

        s->waiting_keys -= l->survey.roster.count;
        if (oc_list_empty(&l->locate->waiters) || !oc_kv_shared_readable(s)) {
            lookup_end(l, OC_KV_MISS_UNREACHABLE);
        } else {
            s->lookups_sent++;
            oc_kv_shared_call_begin(s, &l->survey.call, OC_KV_SHARED_LOOKUP, on_looked_up);
            oc_kv_survey_send(&l->survey, s->cfg.timeout_ms);
        }
    }
}

static void on_looked_up(struct oc_kv_shared_call *call) {
    struct lookup *l = OC_CONTAINER(call, struct lookup, survey.call);
    const struct oc_kv_roster *r = &l->survey.roster;
    struct oc_kv_shared *s = l->shared;
    bool valid = call->error.code == 0 && r->generation == s->root.generation;
    enum oc_kv_miss miss =
        call->error.code != 0 ? oc_kv_shared_trip(s, &call->error) : OC_KV_NO_MISS;

    for (const struct oc_kv_listed *item = r->items; valid && item < r->items + r->count; item++) {
        oc_kv_memo_learn(&s->backlog.memo, item->code, item->present ? &item->locator : NULL,
                         call->began_ns + s->backlog.refresh_ns);
    }
    oc_kv_count(s->metrics, OC_KV_H_DAMAGED, 0, l->survey.damaged);
    s->lookups_sent--;
    send_lookups(s);
    lookup_end(l, miss);
}

/* False if the queue is full, or without memory. */
static bool queue_lookup(struct oc_kv_shared *s, struct locate *locate, struct oc_kv_sought list) {
    struct lookup *l = s->waiting_keys < WAITING_KEYS_MAX ? calloc(1, sizeof *l) : NULL;

    if (l == NULL) {
        return false;
    }
    bool listed = oc_kv_roster_init(&l->survey.roster, s, list.keys.count);
    while (listed && list.keys.count > 0) {
        listed = oc_kv_roster_add(&l->survey.roster, s, list.ns, oc_kv_keys_next(&list.keys));
    }
    if (!listed) {
        oc_kv_roster_done(&l->survey.roster);
        free(l);
        return false;
    }
    l->shared = s;
    l->locate = locate;
    locate->open_lookups++;
    oc_list_push_back(&s->lookups, &l->link);
    s->waiting_keys += l->survey.roster.count;
    return true;
}

bool oc_kv_shared_locate(struct oc_kv_tier *tier, const struct oc_kv_sought *lists, size_t count,
                         struct oc_kv_tier_waiter *w) {
    struct oc_kv_shared *s = shared_of(tier);

    w->miss = OC_KV_MISS_UNREACHABLE;
    struct locate *locate = oc_kv_shared_readable(s) ? malloc(sizeof *locate) : NULL;
    if (locate == NULL) {
        return false;
    }
    *locate = (struct locate){.miss = OC_KV_NO_MISS};
    for (size_t i = 0; i < count; i++) {
        if (!queue_lookup(s, locate, lists[i])) {
            locate->miss = OC_KV_MISS_UNREACHABLE;
        }
    }
    if (locate->open_lookups == 0) {
        free(locate);
        return false;
    }
    oc_list_init(&locate->waiters);
    oc_list_push_back(&locate->waiters, &w->link);
    send_lookups(s); /* the tier is usable, so this wakes nobody */
    return true;
}

/* ---- fetches, on a client's thread ---- */

static int on_piece(void *call, const void *data, size_t len) {
    struct pack_fetch *f = OC_CONTAINER(call, struct pack_fetch, call);
    const uint64_t *offsets = f->fill.ns->slot_offsets;

    /* A range cannot end at byte 0, so one more byte than was wanted may come. */
    for (const uint8_t *from = data; len > 0 && f->block < f->count;) {
        struct oc_kv_block *b = f->arrivals[f->block].block;
        size_t left = offsets[f->slot + 1] - f->offset, n = len < left ? len : left;

        uint8_t *to = f->shared->pool + b->extent.offset + f->offset;
        oc_kv_block_set_crc(b, f->slot, oc_stream_copy_crc32c(b->crcs[f->slot], to, from, n));
        from += n;
        len -= n;
        f->offset += n;
        if (n == left) {
            f->slot++;
        }
        if (f->slot == f->fill.ns->slot_count) {
            f->block++;
            f->slot = f->offset = 0;
        }
    }
    atomic_store_explicit(&f->shared->progress_ns, oc_mono_ns(), memory_order_relaxed);
    return 0;
}

/* ---- the end of a fetch ---- */

/* Fetches queue behind each other on a slow link, so the progress of one counts for all. */
void oc_kv_shared_watch(struct oc_kv_shared *s, uint64_t now_ns) {
    uint64_t timeout_ns = s->cfg.timeout_ms * OC_NS_PER_MS;
    bool silent = now_ns > atomic_load_explicit(&s->progress_ns, memory_order_relaxed) + timeout_ns;

    oc_list_each (it, &s->fetches) {
        struct pack_fetch *f = OC_CONTAINER(it, struct pack_fetch, link);

        f->rival_bytes = s->fetching_bytes > f->rival_bytes ? s->fetching_bytes : f->rival_bytes;
        uint64_t timeouts = silent ? 1 : (f->rival_bytes / SLOW_BYTES + 1) * SLOW_TIMEOUTS;
        if (!f->arrived && now_ns > f->call.began_ns + timeouts * timeout_ns) {
            f->stalled = true;
            (void)ocache_cancel(f->lane, f->number); /* it is repeated */
        }
    }
}

static bool has_free_fetch(const struct oc_kv_shared *s) {
    return s->fetch_count < FETCHES_MAX && s->fetching_bytes < FETCHING_BYTES;
}

/* In their order, for as long as they can begin a fetch. */
static void wake_starved(struct oc_kv_shared *s) {
    struct oc_list due;

    oc_list_insert_before(&s->starved, &due);
    oc_list_remove(&s->starved);
    while (!oc_list_empty(&due) && (has_free_fetch(s) || !oc_kv_shared_readable(s))) {
        struct oc_kv_tier_waiter *w =
            OC_CONTAINER(oc_list_pop_front(&due), struct oc_kv_tier_waiter, link);

        w->miss = OC_KV_NO_MISS;
        w->wake(w);
    }
    while (!oc_list_empty(&due)) {
        struct oc_list *last = due.prev;

        oc_list_remove(last);
        oc_list_push_front(&s->starved, last);
    }
}

static void on_deleted(struct oc_kv_shared_call *call) {
    free(call);
}

/* Otherwise every check would find it present, and nobody would write its blocks again. */
static void delete_pack(const struct pack_fetch *f) {
    struct oc_kv_shared *s = f->shared;
    struct oc_kv_shared_call *call = s->link != NULL ? malloc(sizeof *call) : NULL;

    oc_kv_count(s->metrics, OC_KV_H_DAMAGED, 0, 1);
    oc_log_limited(OC_LOG_WARN, "an object of the shared tier is damaged, and is deleted",
                   OC_F_STR("namespace", oc_kv_digest_format(&f->fill.ns->name).text));
    if (call != NULL) {
        oc_kv_shared_call_begin(s, call, OC_KV_SHARED_WRITE, on_deleted);
        oc_kv_shared_call_sent(call, ocache_delete_async(s->link->small, f->key.text, f->key.len,
                                                         NULL, oc_kv_shared_call_end, call));
    }
}

/* Seals the leading blocks that are intact. Returns why the next one is not. */
static enum oc_kv_miss seal(struct pack_fetch *f) {
    struct oc_kv_shared *s = f->shared;
    int code = f->call.error.code;
    size_t good = 0;

    while (good < f->block && oc_kv_block_checksum(f->arrivals[good].block) == f->checksums[good]) {
        good++;
    }
    bool damaged = good < f->block || (good < f->count && (code == 0 || code == OC_E_DATA_LOSS));
    for (size_t i = 0; (damaged || code == OC_E_NOT_FOUND) && i < f->count; i++) {
        oc_kv_memo_learn(&s->backlog.memo, f->arrivals[i].block->node.code, NULL, 0);
    }
    if (damaged) {
        delete_pack(f);
    }
    oc_kv_count(s->metrics, OC_KV_H_READ_BYTES, 0, (int64_t)(good * f->fill.ns->block_bytes));
    bool sealed = true;
    for (size_t i = 0; i < good && sealed; i++) {
        sealed = oc_kv_arrival_seal(&f->arrivals[i]);
    }
    if (damaged) {
        return OC_KV_MISS_CHECKSUM;
    }
    if (sealed && (code == 0 || code == OC_E_NOT_FOUND)) {
        return OC_KV_NO_MISS;
    }
    return code == OC_E_DEADLINE ? OC_KV_MISS_TRANSFER_TIMEOUT : OC_KV_MISS_TRANSFER_FAILED;
}

static void fetch_end(struct pack_fetch *f) {
    struct oc_kv_shared *s = f->shared;
    enum oc_kv_miss miss = f->generation == s->root.generation ? seal(f) : OC_KV_MISS_UNREACHABLE;

    oc_list_remove(&f->link);
    oc_kv_fill_unlist(&f->fill);
    s->fetch_count--;
    s->fetching_bytes -= f->bytes;
    wake_starved(s); /* or this fetch's waiters would take its place for ever */
    oc_kv_tier_wake(&f->waiters, miss);
    oc_kv_fill_end(&f->fill);
}

static void on_fetched(struct oc_kv_shared_call *call) {
    struct pack_fetch *f = OC_CONTAINER(call, struct pack_fetch, call);
    struct oc_kv_shared *s = f->shared;
    int code = call->error.code;

    if (code == OC_E_ABORTED && f->stalled) {
        code = oc_error_set(&call->error, OC_E_DEADLINE, "the object cache sends too slowly");
    }
    if (code != 0 && code != OC_E_NOT_FOUND && code != OC_E_DATA_LOSS) {
        (void)oc_kv_shared_trip(s, &call->error); /* the reason follows from the code */
    }
    f->arrived = true;
    while (f != NULL && f->arrived && f->before == NULL) {
        fetch_end(f);
        struct pack_fetch *after = f->after;
        if (after != NULL) {
            after->before = NULL;
        }
        free(f);
        f = after;
    }
    wake_starved(s);
}

/* ---- starting fetches ---- */

/* One pass over the keys that are ahead of a query. */
struct window {
    struct oc_kv_shared *shared;
    struct oc_kv_namespace *ns;
    struct oc_kv_effort *effort;
    struct pack_fetch *first, *last; /* of those that bring its keys */
    struct pack_fetch *open;         /* `last`, while it has not been sent */
};

static void send_open(struct window *win) {
    struct oc_kv_shared *s = win->shared;
    struct pack_fetch *f = OC_TAKE(win->open);

    if (f == NULL) {
        return;
    }
    uint64_t start = f->first * f->fill.ns->block_bytes, end = start + f->bytes - 1;
    const struct ocache_options opt = {.deadline_ms =
                                           OCACHE_NO_DEADLINE, /* see oc_kv_shared_watch */
                                       .start = (int64_t)start,
                                       .end = end > 0 ? (int64_t)end : 1};
    oc_kv_folder_key(s->cfg.prefix, s->root.generation, f->fill.ns, &f->key);
    oc_kv_pack_key(&f->key, f->pack);
    oc_kv_shared_call_begin(s, &f->call, OC_KV_SHARED_READ, on_fetched);
    f->generation = s->root.generation;
    f->lane = oc_kv_shared_link_lane(s->link);
    f->number = ocache_get_stream_async(f->lane, f->key.text, f->key.len, &opt, on_piece,
                                        oc_kv_shared_call_end, &f->call);
    oc_kv_shared_call_sent(&f->call, f->number);
    if (s->fetch_count == 1) {
        oc_kv_shared_wake(s);
    }
}

/* False if the block has no room. The fetch then takes no more. */
static bool extend(struct window *win, struct pack_fetch *f, struct oc_span hash,
                   uint64_t checksum) {
    struct oc_kv_arrival *a = oc_kv_fill_add(&f->fill, hash);

    if (!oc_kv_arrival_allocate(a, hash, win->effort)) {
        return false;
    }
    oc_kv_arrival_list(a);
    f->checksums[f->count++] = checksum;
    f->bytes += win->ns->block_bytes;
    win->shared->fetching_bytes += win->ns->block_bytes;
    return true;
}

/* False without memory, or without room for its first block. */
static bool open_fetch(struct window *win, struct oc_span hash, struct oc_kv_known k, size_t most) {
    struct pack_fetch *f = malloc(sizeof *f + most * (sizeof *f->arrivals + sizeof *f->checksums));

    if (f == NULL) {
        return false;
    }
    *f = (struct pack_fetch){.shared = win->shared,
                             .pack = k.pack,
                             .first = k.index,
                             .checksums = (void *)(f->arrivals + most)};
    oc_kv_fill_init(&f->fill, &win->shared->tier, win->ns, f->arrivals);
    if (!extend(win, f, hash, k.checksum)) {
        oc_kv_fill_end(&f->fill);
        free(f);
        return false;
    }
    if (win->last != NULL && win->last->after == NULL) {
        f->before = win->last;
        win->last->after = f;
    }
    oc_list_init(&f->waiters);
    oc_list_push_back(&win->shared->fetches, &f->link);
    win->shared->fetch_count++;
    win->open = win->last = f;
    return true;
}

/* Has a fetch bring this block. `most` are left, with this one. False if none can now. */
static bool add(struct window *win, struct oc_span hash, struct oc_kv_known k, size_t most,
                bool may_open) {
    struct pack_fetch *f = win->open;

    if (f != NULL && f->pack == k.pack && f->first + f->count == k.index) {
        return extend(win, f, hash, k.checksum);
    }
    send_open(win);
    const struct oc_kv_arrival *a = oc_kv_arrival_find(&win->shared->tier, win->ns, hash);
    if (a != NULL) {
        win->last = OC_CONTAINER(a->fill, struct pack_fetch, fill);
        return true;
    }
    return may_open && has_free_fetch(win->shared) && open_fetch(win, hash, k, most);
}

/* The first key is present. A fetch that begins within the window may go beyond it. */
static void start_fetches(struct window *win, struct oc_kv_keys keys) {
    for (uint64_t bytes = 0; keys.count > 0; bytes += win->ns->block_bytes) {
        size_t most = keys.count;
        struct oc_span hash = oc_kv_keys_next(&keys);
        const struct oc_kv_known *k =
            oc_kv_memo_present(&win->shared->backlog.memo, oc_kv_code(win->ns, hash));

        if (k == NULL || (bytes > 0 && oc_kv_store_has(win->shared->store, win->ns, hash)) ||
            !add(win, hash, *k, most, bytes < WINDOW_BYTES)) {
            break;
        }
        win->first = win->first != NULL ? win->first : win->last;
    }
    send_open(win);
}

bool oc_kv_shared_read(struct oc_kv_tier *tier, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                       uint64_t max_blocks, struct oc_kv_tier_waiter *w) {
    struct oc_kv_shared *s = shared_of(tier);
    struct window win = {.shared = s, .ns = ns, .effort = &w->effort};

    if (oc_kv_is_failure(w->miss)) {
        return false;
    }
    if (!oc_kv_shared_readable(s)) {
        w->miss = OC_KV_MISS_UNREACHABLE;
        return false;
    }
    if (tier->ops->find(tier, ns, oc_kv_keys_first(keys)) != OC_KV_NO_MISS) {
        if (keys.count > w->unlocated) {
            w->miss = OC_KV_MISS_NOT_FOUND;
            return false;
        }
        const struct oc_kv_keys asked =
            oc_kv_keys_take(&keys, w->unlocated == SIZE_MAX ? OC_KV_FIRST_KEYS : OC_KV_LOCATE_KEYS);
        w->unlocated = keys.count;
        return oc_kv_shared_locate(tier, &(struct oc_kv_sought){ns, asked}, 1, w);
    }
    start_fetches(&win,
                  oc_kv_keys_take(&keys, max_blocks < WINDOW_BLOCKS ? max_blocks : WINDOW_BLOCKS));
    if (win.first != NULL) {
        oc_list_push_back(&win.first->waiters, &w->link);
    } else if (!has_free_fetch(s)) {
        oc_list_push_back(&s->starved, &w->link);
    } else {
        w->miss = OC_KV_MISS_POOL_FULL;
        return false;
    }
    return true;
}
