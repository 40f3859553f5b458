/* Engines whose ranks each save some slots of a block. The ranks start at different times, their
 * copies wait for an I/O thread, and some are aborted. A second engine, whose ranks divide the
 * slots differently, may save the same blocks meanwhile. */
#include <stdlib.h>

#include "kv/channel/channel.h"
#include "sim.h"

/* Limits of random times. They are alike, so that copies overlap in any order. */
#define RANK_SKEW_MS  30u
#define BLOCK_COPY_MS 8u

static void on_rank_ready(struct sim_host *at, const struct sim_event *e) {
    struct sim_manager *m = sim.managers[at->index];
    struct sim_save *save = e->arg;

    if (!m->kv.stopping) {
        sim_engine_save_slots(m, *save);
    }
    free(save);
}

/* Ranks have consecutive ranges of slots. One rank may have them all. */
static void start_ranks(const struct sim_manager *m, struct sim_save blocks) {
    uint32_t slots = m->namespaces[blocks.chain % SIM_NAMESPACES]->slot_count;

    for (uint32_t slot = 0; slot < slots;) {
        struct sim_save *rank = sim_alloc(sizeof *rank);

        *rank = blocks;
        rank->first_slot = slot;
        rank->slot_count = 1 + (uint32_t)sim_below(slots - slot);
        slot += rank->slot_count;
        sim_after(sim_below(RANK_SKEW_MS), on_rank_ready, rank, 0);
    }
}

void sim_ranks_save(const struct sim_manager *m, unsigned chain, size_t first, size_t end) {
    start_ranks(m, (struct sim_save){.chain = chain, .first = first, .end = end});
    if (sim_chance(0.3)) {
        start_ranks(m, (struct sim_save){.chain = chain, .first = sim_below(end), .end = end});
    }
}

/* ---- copies ---- */

/* The simulator's blocks are so small that every copy would end inside this call. */
void real_copy_start(struct oc_kv_copy *copy, uint64_t bytes) __asm__("__real_oc_kv_copy_start");
void slow_copy_start(struct oc_kv_copy *copy, uint64_t bytes) __asm__("__wrap_oc_kv_copy_start");

/* The engine has given up waiting, and uses its memory for something else. */
static void revoke_memory(const struct oc_kv_target *target) {
    const struct oc_shm *memory = &target->pieces[0].region->shm;

    atomic_fetch_or(target->writers, OC_KV_REVOKED);
    memset(memory->base, 0xee, memory->bytes);
}

static void on_thread_free(struct sim_host *at, const struct sim_event *e) {
    struct oc_kv_copy *copy = e->arg;

    (void)at;
    if (sim_chance(0.05)) {
        revoke_memory(&copy->target);
    }
    real_copy_start(copy, e->number);
}

void slow_copy_start(struct oc_kv_copy *copy, uint64_t bytes) {
    if (!sim.ranks || !copy->save || bytes == 0) {
        real_copy_start(copy, bytes);
    } else if (sim_chance(0.02)) {
        copy->done(copy); /* as when the threads' queue is full: every item is still due */
    } else {
        sim_after(sim_below(BLOCK_COPY_MS * copy->item_count), on_thread_free, copy, bytes);
    }
}
