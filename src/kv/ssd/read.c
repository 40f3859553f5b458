/* Reads. A load brings a run of blocks into the pool, in batches that each read one segment. A
 * batch owns its blocks, which stay private until they are verified. A timeout only ends the
 * waiting: the memory is reused when the kernel has let go of it, however long that takes.
 *
 * The loads take turns at each directory, one batch at a time. A load wakes its waiters whenever
 * its first batch ends, so a prefix grows in small steps. */
#include <stdlib.h>

#include "base/log.h"
#include "kv/ssd/path.h"

#define LOAD_BLOCKS 1024u
/* Counting ticks, not time, keeps a pause of this process from being blamed on the disk. */
#define TICKS_MAX 8u
/* A read that gets nowhere has stalled after this many ticks, even if the directory does other
 * work. */
#define OWN_TICKS_MAX (10 * TICKS_MAX)
/* A batch should take about this long. */
#define BATCH_NS (25 * OC_NS_PER_MS)

struct oc_kv_ssd_load {
    struct oc_list link, waiters;
    struct oc_kv_ssd *ssd;
    struct oc_list batches; /* that have not ended */
    enum oc_kv_miss miss;
    uint64_t queued; /* a bit for each directory in whose queue it has a batch */
    size_t count;
    struct oc_kv_block *blocks[]; /* referenced and sealed, or NULL */
};

struct oc_kv_ssd_batch {
    struct oc_list link, load_link;
    struct oc_kv_ssd_load *load; /* NULL once that has ended */
    struct oc_kv_path *path;
    uint64_t segment_id;
    bool held; /* it is in no queue yet */
    struct oc_kv_io io;
    struct item {
        struct oc_kv_block *block;
        uint64_t checksum;
        size_t place; /* in the load */
        bool verified;
    } items[OC_KV_BATCH_BLOCKS];
};

/* ---- on I/O threads ---- */

static void verify(struct oc_kv_io *io, size_t index) {
    struct item *item = &OC_CONTAINER(io, struct oc_kv_ssd_batch, io)->items[index];
    const uint8_t *bytes = io->memory[index].iov_base;
    struct oc_kv_block *b = item->block;
    const uint64_t *offsets = b->ns->slot_offsets;

    for (size_t i = 0; i < b->ns->slot_count; i++) {
        b->crcs[i] = oc_crc32c(0, bytes + offsets[i], offsets[i + 1] - offsets[i]);
    }
    item->verified = oc_kv_block_checksum(b) == item->checksum;
}

static void run_batch(struct oc_job *job) {
    struct oc_kv_reader *r = OC_CONTAINER(job, struct oc_kv_reader, job);

    oc_kv_files_read(&r->path->files, r->batch->segment_id, &r->batch->io, &r->ring);
}

/* ---- endings ---- */

static struct oc_kv_ssd_batch *batch_of(struct oc_list *load_link) {
    return OC_CONTAINER(load_link, struct oc_kv_ssd_batch, load_link);
}

static uint64_t bit_of(const struct oc_kv_path *p) {
    return UINT64_C(1) << (p - p->ssd->paths);
}

static void enqueue(struct oc_kv_ssd_batch *batch) {
    batch->held = false;
    batch->load->queued |= bit_of(batch->path);
    oc_list_push_back(&batch->path->batches, &batch->link);
}

/* No prefix reaches what was read after a damaged block. If a peer supplies that block, the
 * rest is read again. */
static void discard_read_ahead(const struct oc_kv_ssd_load *load) {
    bool cut = false;

    for (size_t i = 0; i < load->count; i++) {
        struct oc_kv_block *b = load->blocks[i];

        if (b == NULL) {
            cut = true;
        } else if (cut && b->from_ssd && b->refs == 1 && oc_kv_node_has_parent(&b->node) &&
                   (b->node.backed || b->node.lost)) {
            oc_kv_block_remove(b, OC_KV_REMOVE_DAMAGED);
        }
    }
}

static void end_load(struct oc_kv_ssd_load *load) {
    struct oc_list *link;

    while ((link = oc_list_pop_front(&load->batches)) != NULL) {
        if (batch_of(link)->held) {
            enqueue(batch_of(link));
        }
        batch_of(link)->load = NULL;
    }
    oc_list_remove(&load->link);
    oc_kv_tier_wake(&load->waiters, load->miss);
    if (load->miss == OC_KV_MISS_CHECKSUM || load->miss == OC_KV_MISS_TRANSFER_FAILED) {
        discard_read_ahead(load);
    }
    while (load->count-- > 0) {
        if (load->blocks[load->count] != NULL) {
            oc_kv_block_unref(load->ssd->store, load->blocks[load->count]);
        }
    }
    free(load);
}

/* The entry that an item reads, or NULL if it has been evicted, replaced or dropped since. */
static struct oc_kv_entry *entry_of(const struct oc_kv_ssd_batch *batch, size_t index) {
    const struct oc_kv_block *b = batch->items[index].block;
    struct oc_kv_entry *e = oc_kv_entry_find(batch->path->ssd->store, b->ns, oc_kv_block_hash(b));

    return e != NULL && oc_kv_entry_segment(e)->volume == &batch->path->volume &&
                   oc_kv_entry_segment(e)->id == batch->segment_id &&
                   e->page == batch->io.offsets[index] / OC_KV_PAGE_BYTES
               ? e
               : NULL;
}

/* Forgets a copy that could not be read, and returns why. */
static enum oc_kv_miss reject(const struct oc_kv_ssd_batch *batch, size_t index,
                              struct oc_kv_entry *e) {
    int errnum = batch->io.errors[index];

    if (e == NULL) {
        return OC_KV_MISS_NOT_FOUND;
    }
    oc_kv_entry_remove(batch->path->ssd->store, e);
    oc_log_limited(OC_LOG_WARN, "cannot read a block from the SSD cache",
                   OC_F_STR("path", batch->path->files.path),
                   OC_F_U64("segment", batch->segment_id),
                   OC_F_STR("reason", errnum != 0 ? strerror(errnum) : "wrong checksum"));
    return errnum != 0 ? OC_KV_MISS_TRANSFER_FAILED : OC_KV_MISS_CHECKSUM;
}

static enum oc_kv_miss end_item(struct oc_kv_ssd_batch *batch, size_t index, bool was_read) {
    struct oc_kv_ssd *ssd = batch->path->ssd;
    const struct item *item = &batch->items[index];
    struct oc_kv_entry *e = entry_of(batch, index);
    struct oc_kv_block *b = item->block;

    if (e != NULL) {
        e->reading = false;
    }
    if (!item->verified) {
        oc_kv_block_unref(ssd->store, b);
        return was_read ? reject(batch, index, e) : OC_KV_MISS_TRANSFER_TIMEOUT;
    }
    b->from_ssd = true;
    if ((b = oc_kv_block_seal(ssd->store, b)) == NULL) {
        (void)reject(batch, index, e); /* out of memory: keep queries from retrying */
        return OC_KV_MISS_NOT_FOUND;
    }
    oc_kv_count(ssd->metrics, OC_KV_S_READ_BYTES, 0, (int64_t)b->ns->block_bytes);
    if (batch->load != NULL) {
        batch->load->blocks[item->place] = b;
    } else {
        oc_kv_block_unref(ssd->store, b);
    }
    return OC_KV_NO_MISS;
}

static void end_batch(struct oc_kv_ssd_batch *batch, bool was_read) {
    struct oc_kv_ssd *ssd = batch->path->ssd;
    struct oc_kv_ssd_load *load = batch->load;

    for (size_t i = batch->io.count; i-- > 0;) {
        enum oc_kv_miss miss = end_item(batch, i, was_read);

        if (miss != OC_KV_NO_MISS) {
            oc_kv_count(ssd->metrics, OC_KV_S_READ_FAILURES, oc_kv_storage_label(miss), 1);
        }
        if (miss != OC_KV_NO_MISS && load != NULL) {
            load->miss = miss;
        }
    }
    ssd->reading_blocks -= batch->io.count;
    ssd->read_blocks += was_read ? batch->io.count : 0;
    bool was_first = load != NULL && load->batches.next == &batch->load_link;
    oc_list_remove(&batch->load_link);
    free(batch);
    if (load != NULL && oc_list_empty(&load->batches)) {
        end_load(load);
    } else if (was_first) {
        oc_kv_tier_wake(&load->waiters, load->miss);
    }
}

/* ---- readers ---- */

static void on_batch_read(struct oc_job *job);

/* The next batch of its load goes to the end of the queue. */
static struct oc_kv_ssd_batch *dequeue(struct oc_kv_path *p) {
    struct oc_kv_ssd_batch *batch =
        OC_CONTAINER(oc_list_pop_front(&p->batches), struct oc_kv_ssd_batch, link);
    struct oc_kv_ssd_load *load = batch->load;

    if (load != NULL) {
        load->queued &= ~bit_of(p);
        for (struct oc_list *it = batch->load_link.next; it != &load->batches; it = it->next) {
            if (batch_of(it)->path == p && batch_of(it)->held) {
                enqueue(batch_of(it));
                break;
            }
        }
    }
    return batch;
}

static void dispatch(struct oc_kv_path *p) {
    struct oc_kv_ssd *ssd = p->ssd;
    uint64_t tick_ms = (ssd->cfg.read_timeout_ms + TICKS_MAX - 1) / TICKS_MAX;

    for (unsigned i = 0; i < p->reader_count && !oc_list_empty(&p->batches); i++) {
        struct oc_kv_reader *r = &p->readers[i];

        if (r->batch == NULL) {
            r->batch = dequeue(p);
            r->progress = 0;
            r->start_ns = oc_loop_now(ssd->loop).mono_ns;
            r->job = (struct oc_job){.run = run_batch, .done = on_batch_read};
            OC_CHECK(oc_movers_submit(p->threads, ssd->loop, &r->job) == 0);
        }
    }
    if (!oc_timer_running(&ssd->watchdog)) {
        (void)OC_COUNT(oc_timer_start(&ssd->watchdog, tick_ms, tick_ms) == 0);
    }
}

static bool has_stalled_reader(const struct oc_kv_path *p) {
    for (unsigned i = 0; i < p->reader_count; i++) {
        if (p->readers[i].ticks > TICKS_MAX || p->readers[i].own_ticks > OWN_TICKS_MAX) {
            return true;
        }
    }
    return false;
}

static void adapt_batches(struct oc_kv_path *p, const struct oc_kv_io *io, uint64_t took_ns) {
    if (took_ns > 2 * BATCH_NS && p->read_batch_bytes > OC_KV_REQUEST_BYTES) {
        p->read_batch_bytes /= 2;
    } else if (took_ns < BATCH_NS / 2 && p->read_batch_bytes < p->read_batch_limit &&
               io->count * io->memory[0].iov_len > p->read_batch_bytes / 2) {
        p->read_batch_bytes *= 2;
    }
}

static void on_batch_read(struct oc_job *job) {
    struct oc_kv_reader *r = OC_CONTAINER(job, struct oc_kv_reader, job);
    struct oc_kv_ssd_batch *batch = OC_TAKE(r->batch);
    struct oc_kv_path *p = r->path;
    uint64_t took_ns = oc_mono_ns() - r->start_ns;

    oc_kv_path_count_fallbacks(p, r->ring);
    oc_kv_observe(p->ssd->metrics, OC_KV_S_READ_TIME, 0, took_ns);
    adapt_batches(p, &batch->io, took_ns);
    r->ticks = r->own_ticks = 0;
    p->volume.stalled = has_stalled_reader(p);
    dispatch(p);
    end_batch(batch, true);
    if (p->ssd->stopped != NULL) {
        oc_kv_ssd_wake(p->ssd);
    }
}

static void time_out(struct oc_kv_ssd_batch *batch) {
    if (batch != NULL && batch->load != NULL) {
        batch->load->miss = OC_KV_MISS_TRANSFER_TIMEOUT;
        end_load(OC_TAKE(batch->load));
    }
}

void oc_kv_path_give_up(struct oc_kv_path *p) {
    struct oc_list *link;

    for (unsigned i = 0; i < p->reader_count; i++) {
        time_out(p->readers[i].batch);
    }
    while ((link = oc_list_pop_front(&p->batches)) != NULL) {
        struct oc_kv_ssd_batch *batch = OC_CONTAINER(link, struct oc_kv_ssd_batch, link);

        time_out(batch);
        end_batch(batch, false);
    }
}

/* Once a read has stalled, only its own progress ends that. */
static void count_ticks(struct oc_kv_path *p) {
    uint64_t progress = atomic_load(&p->files.progress);
    bool works = progress != p->progress && !p->volume.stalled;

    p->progress = progress;
    for (struct oc_kv_reader *r = p->readers; r < p->readers + p->reader_count; r++) {
        uint64_t own = r->batch != NULL ? atomic_load(&r->batch->io.progress) : 0;
        bool waits = r->batch != NULL && own == r->progress;

        r->progress = own;
        r->ticks = waits && !works ? r->ticks + (r->ticks <= TICKS_MAX) : 0;
        r->own_ticks = waits ? r->own_ticks + (r->own_ticks <= OWN_TICKS_MAX) : 0;
    }
    p->volume.stalled = p->volume.stalled && has_stalled_reader(p);
}

void oc_kv_ssd_on_watchdog(struct oc_timer *timer) {
    struct oc_kv_ssd *ssd = OC_CONTAINER(timer, struct oc_kv_ssd, watchdog);

    for (struct oc_kv_path *p = ssd->paths; p < ssd->paths + ssd->path_count; p++) {
        count_ticks(p);
        if (!p->volume.stalled && has_stalled_reader(p)) {
            oc_log_limited(OC_LOG_WARN,
                           "a read from the SSD cache has stalled; its blocks miss until that ends",
                           OC_F_STR("path", p->files.path));
            p->volume.stalled = true;
            oc_kv_path_give_up(p);
        }
    }
    if (ssd->reading_blocks == 0) {
        oc_timer_stop(timer);
    }
}

/* ---- starting a load ---- */

static struct oc_kv_block *find_sealed(const struct oc_kv_namespace *ns, struct oc_span hash) {
    struct oc_kv_block *b = oc_kv_store_find(ns->store, ns, hash);

    return b != NULL && b->state == OC_KV_SEALED ? b : NULL;
}

/* The leading keys that are in the pool or can be read now. */
struct run {
    size_t count, reads;
    const struct oc_kv_entry *obstacle; /* it ends the run: it is stalled or being read */
};

static struct run measure(const struct oc_kv_namespace *ns, struct oc_kv_keys keys) {
    struct run run = {0};

    for (; keys.count > 0; run.count++) {
        struct oc_span hash = oc_kv_keys_next(&keys);

        if (find_sealed(ns, hash) == NULL) {
            const struct oc_kv_entry *e = oc_kv_store_withholds_entries(ns->store)
                                              ? NULL
                                              : oc_kv_entry_find(ns->store, ns, hash);

            if (e == NULL || e->reading || oc_kv_entry_segment(e)->volume->stalled) {
                run.obstacle = e;
                break;
            }
            run.reads++;
        }
    }
    return run;
}

static bool batch_takes(const struct oc_kv_ssd_batch *batch, const struct oc_kv_entry *e) {
    return oc_kv_entry_segment(e)->volume == &batch->path->volume &&
           oc_kv_entry_segment(e)->id == batch->segment_id &&
           batch->io.count < OC_KV_BATCH_BLOCKS &&
           (batch->io.count + 1) * batch->io.memory[0].iov_len <= batch->path->read_batch_bytes;
}

/* False if there is no room in the pool now, or no memory. */
static bool add_read(struct oc_kv_ssd_load *load, struct oc_kv_effort *effort, size_t place,
                     struct oc_kv_entry *e) {
    struct oc_kv_path *p = OC_CONTAINER(oc_kv_entry_segment(e)->volume, struct oc_kv_path, volume);
    struct oc_kv_block *b =
        oc_kv_block_alloc(e->ns->store, e->ns, oc_kv_entry_hash(e), OC_KV_CLAIM_ANY, effort);
    struct oc_kv_ssd_batch *batch =
        oc_list_empty(&load->batches)
            ? NULL
            : OC_CONTAINER(load->batches.prev, struct oc_kv_ssd_batch, load_link);

    if (b == NULL) {
        return false;
    }
    if (batch == NULL || !batch_takes(batch, e)) {
        if (batch != NULL) {
            dispatch(batch->path); /* the disk works while the rest is allocated */
        }
        if ((batch = malloc(sizeof *batch)) == NULL) {
            oc_kv_block_unref(load->ssd->store, b);
            return false;
        }
        *batch = (struct oc_kv_ssd_batch){.load = load,
                                          .path = p,
                                          .segment_id = oc_kv_entry_segment(e)->id,
                                          .held = true,
                                          .io = {.arrived = verify}};
        oc_list_push_back(&load->batches, &batch->load_link);
        if ((load->queued & bit_of(p)) == 0) {
            enqueue(batch);
        }
    }
    size_t i = batch->io.count++;
    batch->io.memory[i] = (struct iovec){load->ssd->pool + b->extent.offset, b->extent.bytes};
    batch->io.offsets[i] = (uint64_t)e->page * OC_KV_PAGE_BYTES;
    batch->items[i] = (struct item){.block = b, .checksum = e->checksum, .place = place};
    e->reading = true;
    oc_kv_entry_touch(load->ssd->store, e);
    load->ssd->reading_blocks++;
    return true;
}

/* NULL if not one block found room. */
static struct oc_kv_ssd_load *start_load(struct oc_kv_ssd *ssd, const struct oc_kv_namespace *ns,
                                         struct oc_kv_keys keys, struct oc_kv_effort *effort) {
    struct oc_kv_ssd_load *load = calloc(1, sizeof *load + keys.count * sizeof(void *));

    if (load == NULL) {
        return NULL;
    }
    *load = (struct oc_kv_ssd_load){.ssd = ssd, .miss = OC_KV_NO_MISS, .count = keys.count};
    oc_list_init(&load->waiters);
    oc_list_init(&load->batches);
    oc_list_push_back(&ssd->loads, &load->link);
    /* First pin what is in the pool, or making room for the rest could evict it. */
    struct oc_kv_keys rest = keys;
    for (size_t i = 0; i < keys.count; i++) {
        if ((load->blocks[i] = find_sealed(ns, oc_kv_keys_next(&rest))) != NULL) {
            oc_kv_block_ref(ssd->store, load->blocks[i]);
        }
    }
    for (size_t i = 0; keys.count > 0; i++) {
        struct oc_span hash = oc_kv_keys_next(&keys);
        struct oc_kv_entry *e =
            load->blocks[i] == NULL ? oc_kv_entry_find(ssd->store, ns, hash) : NULL;

        if (e != NULL && !e->reading && !add_read(load, effort, i, e)) {
            break;
        }
    }
    if (oc_list_empty(&load->batches)) {
        end_load(load);
        return NULL;
    }
    dispatch(OC_CONTAINER(load->batches.prev, struct oc_kv_ssd_batch, load_link)->path);
    return load;
}

/* The load that reads this entry, or NULL if that load has timed out. */
static struct oc_kv_ssd_load *find_load(const struct oc_kv_ssd *ssd, const struct oc_kv_entry *e) {
    uint64_t offset = (uint64_t)e->page * OC_KV_PAGE_BYTES;

    oc_list_each (it, &ssd->loads) {
        struct oc_kv_ssd_load *load = OC_CONTAINER(it, struct oc_kv_ssd_load, link);

        oc_list_each (link, &load->batches) {
            const struct oc_kv_ssd_batch *batch =
                OC_CONTAINER(link, struct oc_kv_ssd_batch, load_link);
            bool same = oc_kv_entry_segment(e)->volume == &batch->path->volume &&
                        oc_kv_entry_segment(e)->id == batch->segment_id;

            for (size_t i = 0; same && i < batch->io.count; i++) {
                if (batch->io.offsets[i] == offset) {
                    return load;
                }
            }
        }
    }
    return NULL;
}

void oc_kv_ssd_on_resume(struct oc_timer *timer) {
    oc_kv_tier_wake(&OC_CONTAINER(timer, struct oc_kv_ssd, resume)->paused, OC_KV_NO_MISS);
}

bool oc_kv_ssd_read(struct oc_kv_tier *tier, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                    uint64_t max_blocks, struct oc_kv_tier_waiter *w) {
    struct oc_kv_ssd *ssd = OC_CONTAINER(tier, struct oc_kv_ssd, tier);
    struct oc_kv_keys asked =
        oc_kv_keys_take(&keys, max_blocks < LOAD_BLOCKS ? max_blocks : LOAD_BLOCKS);
    const struct run run = measure(ns, asked);
    struct oc_kv_ssd_load *load = NULL;

    if (run.reads > 0) {
        load = start_load(ssd, ns, oc_kv_keys_take(&asked, run.count),
                          oc_kv_effort_resume(&w->effort));
        oc_kv_count(ssd->metrics, OC_KV_S_READ_PAUSES, 0, w->effort.paused);
        if (load == NULL && w->effort.paused && oc_timer_start(&ssd->resume, 0, 0) == 0) {
            oc_list_push_back(&ssd->paused, &w->link);
            return true;
        }
        /* When the other loads have the pool, wait for one of them. */
        if (load == NULL && !oc_list_empty(&ssd->loads)) {
            load = OC_CONTAINER(ssd->loads.next, struct oc_kv_ssd_load, link);
        }
        w->miss = OC_KV_MISS_POOL_FULL;
    } else if (run.obstacle != NULL) {
        load = oc_kv_entry_segment(run.obstacle)->volume->stalled ? NULL
                                                                  : find_load(ssd, run.obstacle);
        w->miss = OC_KV_MISS_TRANSFER_TIMEOUT;
    } else if (w->miss != OC_KV_MISS_CHECKSUM && w->miss != OC_KV_MISS_TRANSFER_FAILED) {
        w->miss = OC_KV_MISS_NOT_FOUND;
    }
    if (load != NULL) {
        oc_list_push_back(&load->waiters, &w->link);
    }
    return load != NULL;
}
