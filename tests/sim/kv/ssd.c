/* The speed of an SSD, and the I/O threads. A job runs when it is submitted. Its requests then take
 * turns at the disk with those of other jobs, and it ends with the last of them. */
#include <stdlib.h>

#include "kv/ssd/io.h"
#include "sim.h"

#define LATENCY_NS (100 * OC_NS_PER_MS / 1000)

struct request {
    struct request *next;
    uint64_t bytes;
    struct iovec memory;
    _Atomic uint64_t *progress[2];
};

static struct request **last; /* of the job that runs; NULL during a start */

void sim_ssd_charge(uint64_t bytes, const struct iovec *memory, struct oc_kv_io *io) {
    if (last != NULL) {
        struct request *rq = *last = sim_alloc(sizeof *rq);

        *rq = (struct request){.bytes = bytes};
        last = &rq->next;
        if (io != NULL) {
            rq->memory = *memory;
            rq->progress[0] = io->shared_progress;
            rq->progress[1] = io->arrived != NULL ? &io->progress : NULL; /* others are gone */
        }
    }
}

struct task {
    struct oc_job *job;
    struct request *requests;
};

static void on_request_ended(struct sim_host *at, const struct sim_event *e);

static void queue_request(const struct sim_host *at, struct task *task) {
    struct sim_ssd *ssd = &sim.ssds[at->index];
    uint64_t end_ns = sim_world.now_ns;

    if (task->requests != NULL) {
        end_ns = ssd->free_ns = (ssd->free_ns > end_ns ? ssd->free_ns : end_ns) +
                                task->requests->bytes * OC_NS_PER_S / ssd->bytes_per_s;
    }
    sim_world_push((struct sim_event){.at_ns = end_ns + LATENCY_NS,
                                      .fn = on_request_ended,
                                      .host = at->index,
                                      .life = at->life,
                                      .arg = task});
}

static void on_request_ended(struct sim_host *at, const struct sim_event *e) {
    struct task *task = e->arg;
    struct request *rq = task->requests;

    if (rq == NULL) {
        task->job->done(task->job);
        free(task);
        return;
    }
    sim_check_pinned(sim.managers[at->index], rq->memory.iov_base, rq->memory.iov_len);
    for (size_t i = 0; i < OC_ARRAY_LEN(rq->progress) && rq->progress[i] != NULL; i++) {
        ++*rq->progress[i];
    }
    task->requests = rq->next;
    free(rq);
    queue_request(at, task);
}

static void on_died(struct sim_host *at, const struct sim_event *e) {
    (void)e;
    sim_manager_exit(sim.managers[at->index], sim_below(3000), sim_chance(0.5));
}

/* These replace the single thread of sim_world.c. */
int new_threads(struct oc_movers **ret, unsigned threads, size_t max_queued,
                struct oc_error *err) __asm__("__wrap_oc_movers_new");
int submit(struct oc_movers *m, struct oc_loop *home,
           struct oc_job *job) __asm__("__wrap_oc_movers_submit");
void free_threads(struct oc_movers *m) __asm__("__wrap_oc_movers_free");

int new_threads(struct oc_movers **ret, unsigned threads, size_t max_queued, struct oc_error *err) {
    (void)threads, (void)max_queued, (void)err; /* the tier has a thread for each of its jobs */
    *ret = NULL;
    return 0;
}

void free_threads(struct oc_movers *m) {
    OC_CHECK(m == NULL);
}

int submit(struct oc_movers *m, struct oc_loop *home, struct oc_job *job) {
    const struct sim_disk *disk = sim.ssds[sim_world.current->index].disk;
    struct task *task = sim_alloc(sizeof *task);

    (void)m, (void)home;
    task->job = job;
    last = &task->requests;
    job->run(job);
    last = NULL;
    if (disk != NULL && sim_disk_dead(disk)) {
        sim_after(0, on_died, NULL, 0);
    }
    queue_request(sim_world.current, task);
    return 0;
}

void sim_ssd_open(struct sim_manager *m) {
    static const char *const paths[] = {"ssd"};
    struct sim_ssd *ssd = &sim.ssds[m->host->index];
    const struct oc_kv_ssd_config cfg = {/* the defaults of the flags */
                                         .paths = paths,
                                         .path_count =
                                             sim.ssd_bytes > 0 && !sim.lacks_ssd[m->host->index],
                                         .capacity_bytes = sim.ssd_bytes,
                                         .backend = sim.rings ? OC_KV_SSD_URING : OC_KV_SSD_THREADS,
                                         .write_batch_bytes = UINT64_C(8) << 20,
                                         .write_depth = 2,
                                         .read_depth = 16,
                                         .read_batches = 2,
                                         .read_timeout_ms = 1000};

    if (sim.ssd_bytes > 0 && ssd->disk == NULL) {
        ssd->disk = sim_disk_new(oc_random_seed(), 4 * sim.ssd_bytes);
        ssd->bytes_per_s = SIM_FAST;
    }
    ssd->free_ns = 0;
    OC_CHECK(oc_kv_ssd_open(&m->kv.cache.ssd, &cfg, m->kv.cache.store, m->kv.pool.base, NULL) == 0);
}

void sim_ssd_faults(uint32_t host, unsigned errors) {
    if (sim.ssd_bytes > 0) {
        sim_disk_die_at(sim.ssds[host].disk, 0);
        sim_disk_faults(sim.ssds[host].disk, &(struct sim_faults){errors, errors, errors,
                                                                  4 * sim.ssd_bytes, false, false});
    }
}
