/* Checks and writes of the backlog. One check runs at a time, while the packs of the last one are
 * still being written. An I/O thread copies a pack out of the pool before it is sent, so a slow
 * object cache pins nothing. Its locators are put only after the pack has been stored. */
#include <stdlib.h>

#include "base/log.h"
#include "base/minmax.h"
#include "kv/shared/survey.h"

#define WRITES_MAX 16u
/* A smaller pack does not take one of the full-size buffers, which are reused. */
#define SMALL_BYTES (UINT64_C(256) << 10)
/* A check passes at most so many queued blocks that have been evicted. */
#define STEP_BLOCKS 8192u
/* After so many waits for the SSD, a pack is written as far as it is in the pool. */
#define LOAD_WAITS 256u

struct write {
    struct oc_job job;
    struct oc_kv_shared *shared;
    struct oc_kv_shared_call call;
    struct oc_kv_roster roster;
    uint8_t *buffer;
    uint64_t bytes;
    uint64_t expires_ns;          /* with a maximum age: when its oldest block does */
    uint64_t purge_version;       /* at its start */
    struct oc_kv_block *blocks[]; /* referenced until they are copied */
};

/* On any thread. 0 is the object cache's default. */
static int64_t ttl_of(const struct write *w) {
    if (w->expires_ns == 0) {
        return 0;
    }
    return (int64_t)(oc_excess(w->expires_ns, oc_mono_ns()) / OC_NS_PER_S) + 1;
}

static void note_result(struct oc_kv_shared *s, const struct oc_error *err) {
    if (err->code == OC_E_CANCELLED) {
        return;
    }
    if (err->code != 0 && s->phase != OC_KV_SHARED_CLOSING) {
        oc_kv_pause_begin(&s->write_pause, oc_mono_ns());
        oc_log_limited(OC_LOG_WARN, "cannot write to the shared tier",
                       OC_F_STR("reason", err->msg));
    }
    s->write_error = *err;
}

static void retry_all(struct oc_kv_shared *s, const struct oc_kv_roster *r, bool refused) {
    for (size_t i = r->count; i-- > 0;) {
        oc_kv_backlog_retry(&s->backlog, r->items[i].code, refused);
    }
}

/* ---- checks ---- */

static void on_checked(struct oc_kv_shared_call *call) {
    struct oc_kv_survey *v = OC_CONTAINER(call, struct oc_kv_survey, call);
    struct oc_kv_shared *s = call->link->shared;
    const struct oc_kv_roster *r = &v->roster;
    bool valid = call->error.code == 0 && r->generation == s->root.generation;

    if (call->error.code != 0) {
        note_result(s, &call->error);
    }
    if (!valid) {
        retry_all(s, r, false);
    }
    for (const struct oc_kv_listed *item = r->items; valid && item < r->items + r->count; item++) {
        if (item->present) {
            oc_kv_backlog_present(&s->backlog, item->code, &item->locator, call->began_ns);
            oc_kv_count(s->metrics, OC_KV_H_REFRESHED, 0, 1);
        } else {
            oc_kv_backlog_absent(&s->backlog, item->code);
        }
    }
    oc_kv_count(s->metrics, OC_KV_H_DAMAGED, 0, v->damaged);
    s->checking_blocks = 0;
    oc_kv_roster_done(&v->roster);
    free(v);
    oc_kv_shared_wake(s);
}

static void start_check(struct oc_kv_shared *s, uint64_t now_ns) {
    struct oc_kv_backlog *b = &s->backlog;
    size_t most = b->count < OC_KV_PACK_BLOCKS ? b->count : OC_KV_PACK_BLOCKS;
    struct oc_kv_survey *v = calloc(1, sizeof *v);

    if (v == NULL) {
        return;
    }
    bool listed = oc_kv_roster_init(&v->roster, s, most);
    for (size_t i = 0; listed && i < STEP_BLOCKS && b->count > 0 && v->roster.count < most; i++) {
        struct oc_kv_namespace *ns;
        struct oc_span hash;
        uint64_t code;

        if (!oc_kv_backlog_take(b, now_ns, &code, &ns, &hash)) {
            continue;
        }
        oc_kv_shared_put_layout(s, ns, now_ns);
        if (!(listed = oc_kv_roster_add(&v->roster, s, ns, hash))) {
            oc_kv_backlog_retry(b, code, true);
        }
    }
    if (v->roster.count == 0) {
        oc_kv_roster_done(&v->roster);
        free(v);
        return;
    }
    s->checking_blocks = v->roster.count;
    oc_kv_shared_call_begin(s, &v->call, OC_KV_SHARED_CHECK, on_checked);
    oc_kv_survey_send(v, OC_KV_BACKGROUND_MS);
}

/* ---- buffers ---- */

static bool is_full_size(const struct oc_kv_shared *s, uint64_t bytes) {
    return bytes > SMALL_BYTES && bytes <= s->backlog.pack_bytes;
}

static uint8_t *buffer_take(struct oc_kv_shared *s, uint64_t bytes) {
    if (!is_full_size(s, bytes)) {
        return malloc(bytes);
    }
    return s->buffer_count > 0 ? s->buffers[--s->buffer_count] : malloc(s->backlog.pack_bytes);
}

static void buffer_give(struct oc_kv_shared *s, uint8_t *buffer, uint64_t bytes) {
    if (buffer != NULL && is_full_size(s, bytes) && s->buffer_count < OC_KV_SPARE_BUFFERS) {
        s->buffers[s->buffer_count++] = buffer;
    } else {
        free(buffer);
    }
}

/* What a write takes of the limit on memory. */
static uint64_t charge_of(const struct write *w) {
    return is_full_size(w->shared, w->bytes) ? w->shared->backlog.pack_bytes : w->bytes;
}

/* ---- writes ---- */

static void write_free(struct write *w) {
    buffer_give(w->shared, w->buffer, w->bytes);
    oc_kv_roster_done(&w->roster);
    free(w);
}

static void write_end(struct write *w, bool stored) {
    struct oc_kv_shared *s = w->shared;
    const struct oc_kv_roster *r = &w->roster;

    if (stored && r->generation == s->root.generation) {
        for (const struct oc_kv_listed *item = r->items; item < r->items + r->count; item++) {
            oc_kv_backlog_present(&s->backlog, item->code, &item->locator, w->call.began_ns);
        }
        oc_kv_count(s->metrics, OC_KV_H_WRITE_BYTES, 0, (int64_t)w->bytes);
        oc_kv_count(s->metrics, OC_KV_H_PACKS, 0, 1);
        s->root.wrote_blocks = true;
    } else {
        retry_all(s, r, w->call.error.code != 0 && w->call.error.code != OC_E_CANCELLED);
    }
    if (w->purge_version != s->purge_version) {
        OC_CHECK(s->older_writes-- > 0);
    }
    s->write_count--;
    s->writing_blocks -= r->count;
    s->writing_bytes -= charge_of(w);
    write_free(w);
    oc_kv_shared_wake(s);
}

static void on_written(struct oc_kv_shared_call *call) {
    struct write *w = OC_CONTAINER(call, struct write, call);

    note_result(w->shared, &call->error);
    write_end(w, call->error.code == 0);
}

/* On a client's thread, like the next function. */
static void on_locators_put(void *call, const struct ocache_result *result) {
    struct write *w = OC_CONTAINER(call, struct write, call);

    for (size_t i = 0; result->code == OCACHE_OK && i < w->roster.count; i++) {
        const struct ocache_item *item = &result->items[i];

        if (item->code != OCACHE_OK) {
            (void)oc_error_set(&w->call.error, OC_E_ABORTED, "%s: %.*s",
                               ocache_strerror(item->code), (int)item->len,
                               item->len > 0 ? (const char *)item->data : "");
            break; /* the result above is only the code */
        }
    }
    oc_kv_shared_call_end(call, result);
}

static void on_pack_put(void *call, const struct ocache_result *result) {
    struct write *w = OC_CONTAINER(call, struct write, call);
    const struct oc_kv_roster *r = &w->roster;
    uint8_t values[OC_KV_PACK_BLOCKS][OC_KV_LOCATOR_BYTES];
    struct ocache_change changes[OC_KV_PACK_BLOCKS];
    int64_t ttl_s = ttl_of(w);

    if (result->code != OCACHE_OK) {
        oc_kv_shared_call_end(call, result);
        return;
    }
    for (size_t i = 0; i < r->count; i++) {
        const struct oc_span key = oc_kv_roster_key(r, i);

        oc_kv_locator_encode(&r->items[i].locator, key, values[i]);
        changes[i] = (struct ocache_change){.key = key.p,
                                            .key_len = key.len,
                                            .value = values[i],
                                            .value_len = sizeof values[i],
                                            .ttl_s = ttl_s};
    }
    const struct ocache_options opt = {.deadline_ms = OC_KV_BACKGROUND_MS};
    oc_kv_shared_call_sent(call, ocache_apply_batch_async(w->call.link->small, changes, r->count,
                                                          &opt, on_locators_put, call));
}

/* On an I/O thread. */
static void copy_blocks(struct oc_job *job) {
    struct write *w = OC_CONTAINER(job, struct write, job);
    uint64_t block_bytes = w->bytes / w->roster.count;

    for (size_t i = 0; i < w->roster.count; i++) {
        memcpy(w->buffer + i * block_bytes, w->shared->pool + w->blocks[i]->extent.offset,
               block_bytes);
    }
}

static void on_copied(struct oc_job *job) {
    struct write *w = OC_CONTAINER(job, struct write, job);
    struct oc_kv_shared *s = w->shared;
    struct oc_kv_object_key *key = &w->roster.key;

    for (size_t i = w->roster.count; i-- > 0;) {
        oc_kv_block_unref(s->store, w->blocks[i]);
    }
    s->copying = false;
    if (s->link == NULL) {
        write_end(w, false);
        return;
    }
    const struct ocache_options opt = {.deadline_ms = OC_KV_BACKGROUND_MS, .ttl_s = ttl_of(w)};
    oc_kv_pack_key(key, w->roster.items[0].locator.pack);
    oc_kv_shared_call_begin(s, &w->call, OC_KV_SHARED_WRITE, on_written);
    oc_kv_shared_call_sent(&w->call,
                           ocache_put_async(oc_kv_shared_link_lane(s->link), key->text, key->len,
                                            w->buffer, w->bytes, &opt, on_pack_put, &w->call));
    oc_kv_shared_write(s);
}

/* NULL without memory. */
static struct write *write_new(struct oc_kv_shared *s, struct oc_kv_block **blocks, size_t count) {
    struct write *w = calloc(1, sizeof *w + count * sizeof(void *));
    uint64_t pack = 0, oldest_s = UINT32_MAX;

    if (w == NULL) {
        return NULL;
    }
    w->shared = s;
    w->bytes = count * blocks[0]->ns->block_bytes;
    w->buffer = buffer_take(s, w->bytes);
    bool ok = oc_kv_roster_init(&w->roster, s, count) && w->buffer != NULL;
    for (size_t i = 0; ok && i < count; i++) {
        w->blocks[i] = blocks[i];
        ok = oc_kv_roster_add(&w->roster, s, blocks[i]->ns, oc_kv_block_hash(blocks[i]));
        pack = oc_kv_pack_name(pack, oc_kv_block_checksum(blocks[i]));
    }
    if (!ok) {
        write_free(w);
        return NULL;
    }
    for (size_t i = 0; i < count; i++) {
        w->roster.items[i].locator =
            (struct oc_kv_locator){pack, oc_kv_block_checksum(blocks[i]), (uint16_t)i};
        oc_kv_block_ref(s->store, blocks[i]);
        oldest_s = oc_min(oldest_s, oc_kv_block_used_s(blocks[i]));
    }
    if (oc_kv_store_max_age_s(s->store) > 0) {
        uint64_t left_s =
            oc_excess(oldest_s + oc_kv_store_max_age_s(s->store), oc_kv_store_time_s(s->store));

        w->expires_ns = oc_mono_ns() + left_s * OC_NS_PER_S;
    }
    return w;
}

static void start_write(struct oc_kv_shared *s) {
    struct oc_kv_block *blocks[OC_KV_PACK_BLOCKS];
    size_t count = oc_kv_backlog_pack(&s->backlog, blocks);
    struct write *w = count > 0 ? write_new(s, blocks, count) : NULL;

    if (w == NULL) {
        while (count-- > 0) {
            oc_kv_backlog_retry(&s->backlog, blocks[count]->node.code, true);
        }
        return;
    }
    s->copying = true;
    w->purge_version = s->purge_version;
    s->write_count++;
    s->writing_blocks += count;
    s->writing_bytes += charge_of(w);
    w->job = (struct oc_job){.run = copy_blocks, .done = on_copied};
    OC_CHECK(oc_movers_submit(s->threads, s->loop, &w->job) == 0);
}

/* The blocks that were read are pinned during this call. */
static void on_loaded(struct oc_kv_tier_waiter *w) {
    struct oc_kv_shared *s = OC_CONTAINER(w, struct oc_kv_shared, load);

    s->loading = false;
    oc_kv_shared_write(s);
}

/* True if the next pack waits for the SSD. */
static bool load_pack(struct oc_kv_shared *s) {
    struct oc_kv_pack_keys pack;

    if (s->loading || oc_kv_store_withholds_entries(s->store)) {
        return true;
    }
    if (oc_kv_store_stats(s->store)->entries == 0 || s->load_waits == LOAD_WAITS) {
        return false;
    }
    if (s->load_waits++ == 0) {
        oc_kv_tier_waiter_init(&s->load, on_loaded);
    }
    oc_kv_backlog_peek(&s->backlog, &pack);
    s->loading =
        pack.count > 0 &&
        oc_kv_tier_read(s->ssd, pack.ns, (struct oc_kv_keys){pack.lengths, pack.hashes, pack.count},
                        pack.count, &s->load);
    return s->loading;
}

void oc_kv_shared_write(struct oc_kv_shared *s) {
    uint64_t now_ns = oc_loop_now(s->loop).mono_ns;

    oc_kv_backlog_tick(&s->backlog, now_ns, s->phase == OC_KV_SHARED_FLUSHING);
    if (!oc_kv_shared_usable(s) || now_ns < s->write_pause.until_ns) {
        oc_kv_backlog_prune(&s->backlog);
        return;
    }
    if (s->backlog.absent_count > 0 && !s->copying && s->write_count < WRITES_MAX &&
        s->writing_bytes < OC_KV_SPARE_BUFFERS * s->backlog.pack_bytes && !load_pack(s)) {
        s->load_waits = 0;
        start_write(s);
    }
    if (s->checking_blocks == 0 &&
        oc_kv_backlog_due(&s->backlog, now_ns, s->phase == OC_KV_SHARED_FLUSHING)) {
        start_check(s, now_ns);
    }
}
