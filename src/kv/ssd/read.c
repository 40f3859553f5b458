/* Reads. A run of blocks is one fill, in batches that each read one segment. A timeout only ends
 * the waiting: the memory is reused when the kernel has let go of it, however long that takes.
 *
 * A series is one run, or the runs of a restore that a peer asks for in several requests. The
 * series take turns at each directory, one batch at a time. A run wakes its waiters whenever its
 * first batch ends, so a prefix grows in small steps.
 *
 * A batch is verified as its blocks arrive, unless other batches are queued. The next batch is
 * then submitted first, because some disks complete all requests at once. */
#include <stdlib.h>

#include "base/log.h"
#include "base/minmax.h"
#include "core/kv/block/expiry.h"
#include "core/kv/request/fill.h"
#include "kv/ssd/path.h"

#define RUN_BLOCKS 1024u
/* Counting ticks, not time, keeps a pause of this process from being blamed on the disk. */
#define TICKS_MAX 8u
/* A read that gets nowhere has stalled after this many ticks, even if the directory does other
 * work. */
#define OWN_TICKS_MAX (10 * TICKS_MAX)
/* A batch should take about this long. */
#define BATCH_NS (25 * OC_NS_PER_MS)

struct read_run {
    struct oc_kv_fill fill;
    struct oc_list waiters;
    struct oc_list batches; /* that have not ended */
    enum oc_kv_miss miss;
    uint64_t series; /* 0: it is a series by itself */
    struct oc_kv_arrival arrivals[];
};

struct oc_kv_ssd_batch {
    struct oc_list link, run_link;
    struct read_run *run;
    struct oc_kv_path *path;
    uint64_t segment_id;
    struct oc_list followers; /* while it is queued: the later batches of its series there */
    bool is_verified_later;
    struct oc_kv_io io;
    struct read_item {
        struct oc_kv_arrival *arrival;
        uint64_t checksum;
        bool verified;
    } items[OC_KV_BATCH_BLOCKS];
};

/* ---- on I/O threads ---- */

static void verify(struct oc_kv_ssd_batch *batch, size_t index) {
    struct read_item *item = &batch->items[index];
    const uint8_t *bytes = batch->io.memory[index].iov_base;
    struct oc_kv_block *b = item->arrival->block;
    const uint64_t *offsets = b->ns->slot_offsets;

    for (size_t i = 0; i < b->ns->slot_count; i++) {
        oc_kv_block_set_crc(b, i, oc_crc32c(0, bytes + offsets[i], offsets[i + 1] - offsets[i]));
    }
    item->verified = oc_kv_block_checksum(b) == item->checksum;
}

static void on_arrived(struct oc_kv_io *io, size_t index) {
    struct oc_kv_ssd_batch *batch = OC_CONTAINER(io, struct oc_kv_ssd_batch, io);

    if (!batch->is_verified_later) {
        verify(batch, index);
    }
}

static void verify_batch(struct oc_job *job) {
    struct oc_kv_ssd_batch *batch = OC_CONTAINER(job, struct oc_kv_reader, job)->batch;

    for (size_t i = 0; i < batch->io.count; i++) {
        if (batch->io.errors[i] == 0) {
            verify(batch, i);
        }
    }
}

static void run_batch(struct oc_job *job) {
    struct oc_kv_reader *r = OC_CONTAINER(job, struct oc_kv_reader, job);

    oc_kv_files_read(&r->path->files, r->batch->segment_id, &r->batch->io, &r->ring);
}

/* ---- endings ---- */

static struct oc_kv_ssd_batch *batch_of(struct oc_list *run_link) {
    return OC_CONTAINER(run_link, struct oc_kv_ssd_batch, run_link);
}

static bool are_one_series(const struct read_run *a, const struct read_run *b) {
    return a == b || (a->series != 0 && a->series == b->series);
}

static void enqueue(struct oc_kv_ssd_batch *batch) {
    struct oc_list *queue = &batch->path->batches;

    oc_list_init(&batch->followers);
    /* From the end, where a run that is starting has its batch. */
    for (struct oc_list *it = queue->prev; it != queue; it = it->prev) {
        struct oc_kv_ssd_batch *leader = OC_CONTAINER(it, struct oc_kv_ssd_batch, link);

        if (are_one_series(leader->run, batch->run)) {
            oc_list_push_back(&leader->followers, &batch->link);
            return;
        }
    }
    oc_list_push_back(queue, &batch->link);
}

/* No prefix reaches what was read after a damaged block. If a peer supplies that block, the
 * rest is read again. */
static void discard_read_ahead(const struct read_run *run) {
    bool cut = false;

    for (size_t i = 0; i < run->fill.count; i++) {
        struct oc_kv_block *b = oc_kv_arrival_sealed(&run->arrivals[i]);

        if (b == NULL) {
            cut = true;
        } else if (cut && b->from_ssd && b->refs == 1 && oc_kv_node_has_parent(&b->node) &&
                   (b->node.backed || b->node.lost)) {
            oc_kv_block_remove(b, OC_KV_REMOVE_DAMAGED);
        }
    }
}

static void end_run(struct read_run *run) {
    OC_CHECK(oc_list_empty(&run->batches));
    oc_kv_tier_wake(&run->waiters, run->miss);
    if (run->miss == OC_KV_MISS_CHECKSUM || run->miss == OC_KV_MISS_TRANSFER_FAILED) {
        discard_read_ahead(run);
    }
    oc_kv_fill_end(&run->fill);
    free(run);
}

/* The entry that an item reads, or NULL if it has been evicted, replaced or dropped since. */
static struct oc_kv_entry *entry_of(const struct oc_kv_ssd_batch *batch, size_t index) {
    const struct oc_kv_block *b = batch->items[index].arrival->block;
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
    oc_kv_entry_discard(batch->path->ssd->store, e);
    oc_log_limited(OC_LOG_WARN, "cannot read a block from the SSD cache",
                   OC_F_STR("path", batch->path->files.path),
                   OC_F_U64("segment", batch->segment_id),
                   OC_F_STR("reason", errnum != 0 ? strerror(errnum) : "wrong checksum"));
    return errnum != 0 ? OC_KV_MISS_TRANSFER_FAILED : OC_KV_MISS_CHECKSUM;
}

static enum oc_kv_miss end_item(struct oc_kv_ssd_batch *batch, size_t index, bool was_read) {
    struct oc_kv_ssd *ssd = batch->path->ssd;
    const struct read_item *item = &batch->items[index];
    struct oc_kv_entry *e = entry_of(batch, index);
    const struct oc_kv_fill *fill = &batch->run->fill;

    if (!item->verified) {
        oc_kv_arrival_release(item->arrival);
        return was_read ? reject(batch, index, e) : OC_KV_MISS_TRANSFER_TIMEOUT;
    }
    if (e != NULL) {
        oc_kv_block_inherit_parent(item->arrival->block, e); /* a query may have corrected it */
    }
    if (!oc_kv_arrival_seal(item->arrival)) {
        (void)reject(batch, index, e); /* out of memory: keep queries from retrying */
        return OC_KV_MISS_NOT_FOUND;
    }
    oc_kv_count(ssd->metrics, OC_KV_S_READ_BYTES, 0, (int64_t)fill->ns->block_bytes);
    if (fill->state == OC_KV_FILL_STALLED) {
        oc_kv_arrival_release(item->arrival);
    }
    return OC_KV_NO_MISS;
}

static void end_batch(struct oc_kv_ssd_batch *batch, bool was_read) {
    struct oc_kv_ssd *ssd = batch->path->ssd;
    struct read_run *run = batch->run;

    for (size_t i = batch->io.count; i-- > 0;) {
        enum oc_kv_miss miss = end_item(batch, i, was_read);

        if (miss != OC_KV_NO_MISS) {
            oc_kv_count(ssd->metrics, OC_KV_S_READ_FAILURES, oc_kv_storage_label(miss), 1);
            run->miss = miss;
        }
    }
    ssd->reading_blocks -= batch->io.count;
    ssd->read_blocks += was_read ? batch->io.count : 0;
    bool was_first = run->batches.next == &batch->run_link;
    oc_list_remove(&batch->run_link);
    free(batch);
    if (oc_list_empty(&run->batches)) {
        end_run(run);
    } else if (was_first) {
        oc_kv_tier_wake(&run->waiters, run->miss);
    }
}

/* ---- readers ---- */

static void on_batch_read(struct oc_job *job);

/* The next batch of its series goes to the end of the queue. */
static struct oc_kv_ssd_batch *dequeue(struct oc_kv_path *p) {
    struct oc_kv_ssd_batch *batch =
        OC_CONTAINER(oc_list_pop_front(&p->batches), struct oc_kv_ssd_batch, link);
    struct oc_list *link = oc_list_pop_front(&batch->followers);

    if (link != NULL) {
        struct oc_kv_ssd_batch *next = OC_CONTAINER(link, struct oc_kv_ssd_batch, link);

        oc_list_insert_before(&batch->followers, &next->followers); /* the new head of that list */
        oc_list_remove(&batch->followers);
        oc_list_push_back(&p->batches, link);
    }
    return batch;
}

static bool uses_disk(const struct oc_kv_reader *r) {
    return r->batch != NULL && !r->verifies;
}

static unsigned count_reads(const struct oc_kv_path *p) {
    unsigned count = 0;

    for (unsigned i = 0; i < p->reader_count; i++) {
        if (uses_disk(&p->readers[i])) {
            count++;
        }
    }
    return count;
}

static void dispatch(struct oc_kv_path *p) {
    struct oc_kv_ssd *ssd = p->ssd;
    uint64_t tick_ms = (ssd->cfg.read_timeout_ms + TICKS_MAX - 1) / TICKS_MAX;
    unsigned reads = count_reads(p);

    atomic_store(&p->files.write_depth, ssd->cfg.write_depth); /* ends a burst at once */
    for (unsigned i = 0; i < p->reader_count && !oc_list_empty(&p->batches); i++) {
        struct oc_kv_reader *r = &p->readers[i];

        if (r->batch == NULL && reads < p->read_slots) {
            reads++;
            r->batch = dequeue(p);
            r->batch->is_verified_later =
                p->reader_count > p->read_slots && !oc_list_empty(&p->batches);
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

static void on_batch_verified(struct oc_job *job) {
    struct oc_kv_reader *r = OC_CONTAINER(job, struct oc_kv_reader, job);
    struct oc_kv_ssd_batch *batch = OC_TAKE(r->batch);
    struct oc_kv_path *p = r->path;

    r->verifies = false;
    oc_kv_observe(p->ssd->metrics, OC_KV_S_READ_TIME, 0, oc_mono_ns() - r->start_ns);
    dispatch(p);
    end_batch(batch, true);
    if (p->ssd->stopped != NULL) {
        oc_kv_ssd_wake(p->ssd);
    }
}

static void on_batch_read(struct oc_job *job) {
    struct oc_kv_reader *r = OC_CONTAINER(job, struct oc_kv_reader, job);
    struct oc_kv_path *p = r->path;

    p->read_ns = oc_mono_ns();
    oc_kv_path_count_fallbacks(p, r->ring);
    adapt_batches(p, &r->batch->io, p->read_ns - r->start_ns);
    r->ticks = r->own_ticks = 0;
    p->volume.stalled = has_stalled_reader(p);
    if (r->batch->is_verified_later) {
        r->verifies = true;
        dispatch(p);
        r->job = (struct oc_job){.run = verify_batch, .done = on_batch_verified};
        OC_CHECK(oc_movers_submit(p->threads, p->ssd->loop, &r->job) == 0);
    } else {
        on_batch_verified(job);
    }
}

/* Its waiters miss, and it keeps only the blocks that are still being read. */
static void time_out(struct read_run *run) {
    oc_kv_fill_stall(&run->fill);
    oc_kv_tier_wake(&run->waiters, OC_KV_MISS_TRANSFER_TIMEOUT);
    for (size_t i = run->fill.count; i-- > 0;) {
        if (run->arrivals[i].arrived) {
            oc_kv_arrival_release(&run->arrivals[i]);
        }
    }
}

void oc_kv_path_give_up(struct oc_kv_path *p) {
    for (unsigned i = 0; i < p->reader_count; i++) {
        if (p->readers[i].batch != NULL) {
            time_out(p->readers[i].batch->run);
        }
    }
    while (!oc_list_empty(&p->batches)) {
        struct oc_kv_ssd_batch *batch = dequeue(p);

        time_out(batch->run);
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
        bool waits = uses_disk(r) && own == r->progress;

        r->progress = own;
        if (!waits || works) {
            r->ticks = 0;
        } else if (r->ticks <= TICKS_MAX) {
            r->ticks++;
        }
        if (!waits) {
            r->own_ticks = 0;
        } else if (r->own_ticks <= OWN_TICKS_MAX) {
            r->own_ticks++;
        }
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

/* ---- starting a run ---- */

static struct oc_kv_block *find_sealed(const struct oc_kv_namespace *ns, struct oc_span hash) {
    struct oc_kv_block *b = oc_kv_store_find(ns->store, ns, hash);

    return b != NULL && b->state == OC_KV_SEALED ? b : NULL;
}

/* The leading keys that are in the pool or can be read now, and what ends them. */
struct readable {
    size_t count, reads;
    enum oc_kv_miss miss;   /* for the next key */
    struct read_run *other; /* that reads the next key, or NULL */
};

static struct readable measure(struct oc_kv_tier *tier, const struct oc_kv_namespace *ns,
                               struct oc_kv_keys keys) {
    struct readable r = {.miss = OC_KV_MISS_NOT_FOUND};

    for (; keys.count > 0; r.count++) {
        struct oc_span hash = oc_kv_keys_next(&keys);

        if (find_sealed(ns, hash) != NULL) {
            continue;
        }
        enum oc_kv_miss miss = tier->ops->find(tier, ns, hash);
        if (miss != OC_KV_NO_MISS) {
            r.miss = miss;
            break;
        }
        const struct oc_kv_arrival *a = oc_kv_arrival_find(tier, ns, hash);
        if (a != NULL) {
            r.miss = OC_KV_MISS_TRANSFER_TIMEOUT;
            if (a->fill->state != OC_KV_FILL_STALLED) {
                r.other = OC_CONTAINER(a->fill, struct read_run, fill);
            }
            break;
        }
        r.reads++;
    }
    return r;
}

static bool batch_takes(const struct oc_kv_ssd_batch *batch, const struct oc_kv_entry *e) {
    return oc_kv_entry_segment(e)->volume == &batch->path->volume &&
           oc_kv_entry_segment(e)->id == batch->segment_id &&
           batch->io.count < OC_KV_BATCH_BLOCKS &&
           (batch->io.count + 1) * batch->io.memory[0].iov_len <= batch->path->read_batch_bytes;
}

/* False if there is no room in the pool now, or no memory. */
static bool add_read(struct read_run *run, struct oc_kv_arrival *a, struct oc_kv_entry *e,
                     struct oc_kv_effort *effort) {
    struct oc_kv_path *p = OC_CONTAINER(oc_kv_entry_segment(e)->volume, struct oc_kv_path, volume);
    struct oc_kv_ssd_batch *batch =
        oc_list_empty(&run->batches) ? NULL : batch_of(run->batches.prev);

    if (!oc_kv_arrival_allocate(a, oc_kv_entry_hash(e), effort)) {
        return false;
    }
    oc_kv_block_set_used_s(a->block, oc_kv_entry_used_s(e));
    if (batch == NULL || !batch_takes(batch, e)) {
        if (batch != NULL) {
            dispatch(batch->path); /* the disk works while the rest is allocated */
        }
        if ((batch = malloc(sizeof *batch)) == NULL) {
            oc_kv_arrival_release(a);
            return false;
        }
        *batch = (struct oc_kv_ssd_batch){.run = run,
                                          .path = p,
                                          .segment_id = oc_kv_entry_segment(e)->id,
                                          .io = {.arrived = on_arrived}};
        oc_list_push_back(&run->batches, &batch->run_link);
        enqueue(batch);
    }
    size_t i = batch->io.count++;
    batch->io.memory[i] =
        (struct iovec){p->ssd->pool + a->block->extent.offset, a->block->extent.bytes};
    batch->io.offsets[i] = (uint64_t)e->page * OC_KV_PAGE_BYTES;
    batch->items[i] = (struct read_item){.arrival = a, .checksum = e->checksum};
    oc_kv_block_inherit_parent(a->block, e); /* the entry may be evicted meanwhile */
    oc_kv_arrival_list(a);
    oc_kv_entry_touch(p->ssd->store, e);
    p->ssd->reading_blocks++;
    return true;
}

/* NULL if not one block found room. */
static struct read_run *start_run(struct oc_kv_ssd *ssd, struct oc_kv_namespace *ns,
                                  struct oc_kv_keys keys, struct oc_kv_tier_waiter *w) {
    struct read_run *run = malloc(sizeof *run + keys.count * sizeof *run->arrivals);

    if (run == NULL) {
        return NULL;
    }
    *run = (struct read_run){.miss = OC_KV_NO_MISS, .series = w->series};
    oc_list_init(&run->waiters);
    oc_list_init(&run->batches);
    oc_kv_fill_init(&run->fill, &ssd->tier, ns, run->arrivals);
    /* First pin what is in the pool, or making room for the rest could evict it. */
    for (struct oc_kv_keys rest = keys; rest.count > 0;) {
        struct oc_span hash = oc_kv_keys_next(&rest);

        oc_kv_arrival_pin_resident(oc_kv_fill_add(&run->fill, hash), hash);
    }
    for (size_t i = 0; i < run->fill.count; i++) {
        struct oc_span hash = oc_kv_keys_next(&keys);

        if (run->arrivals[i].arrived || oc_kv_arrival_find(&ssd->tier, ns, hash) != NULL) {
            continue; /* a key may occur twice */
        }
        struct oc_kv_entry *e = oc_kv_entry_find(ssd->store, ns, hash);
        if (e != NULL && !oc_kv_entry_is_withheld(e) &&
            !add_read(run, &run->arrivals[i], e, &w->effort)) {
            break;
        }
    }
    if (oc_list_empty(&run->batches)) {
        end_run(run);
        return NULL;
    }
    dispatch(batch_of(run->batches.prev)->path);
    return run;
}

bool oc_kv_ssd_read(struct oc_kv_tier *tier, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                    uint64_t max_blocks, struct oc_kv_tier_waiter *w) {
    struct oc_kv_ssd *ssd = OC_CONTAINER(tier, struct oc_kv_ssd, tier);
    struct oc_kv_keys asked = oc_kv_keys_take(&keys, oc_min(max_blocks, RUN_BLOCKS));
    const struct readable readable = measure(tier, ns, asked);
    struct read_run *run = readable.other;
    /* An entry that could not be read is gone, but that failure stays the reason. */
    bool rejected = w->miss == OC_KV_MISS_CHECKSUM || w->miss == OC_KV_MISS_TRANSFER_FAILED;

    if (readable.reads > 0) {
        run = start_run(ssd, ns, oc_kv_keys_take(&asked, readable.count), w);
        if (w->effort.paused) {
            oc_kv_count(ssd->metrics, OC_KV_S_READ_PAUSES, 0, 1);
        }
        w->miss = OC_KV_MISS_POOL_FULL;
    } else if (readable.miss != OC_KV_MISS_NOT_FOUND || !rejected) {
        w->miss = readable.miss;
    }
    if (run == NULL) {
        return false;
    }
    oc_list_push_back(&run->waiters, &w->link);
    return true;
}
