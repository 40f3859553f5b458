/* A transport with the rules of Mooncake: the requester reads the source's memory directly, at any
 * later time, and nobody can stop the read. The source keeps the blocks for its timeout. After that
 * they may change, which the checksums must turn into a miss. */
#include "base/minmax.h"
#include "kv/transfer/fetch_int.h"
#include "sim.h"

struct progress {
    struct oc_kv_read *read;
    const struct sim_manager *source;
    size_t verified;
    uint64_t pinned_until_ns; /* at least, on the world's clock */
};

static void read_block(struct sim_host *at, const struct sim_event *e);

static void schedule(struct progress *p) {
    sim_after(sim_below(sim_chance(sim.late) ? 12000 : 10), read_block, p, 0);
}

static bool is_intact(const struct oc_kv_block *b, const uint8_t *bytes) {
    const uint64_t *offsets = b->ns->slot_offsets;

    for (size_t i = 0; i < b->ns->slot_count; i++) {
        if (oc_crc32c(0, bytes + offsets[i], offsets[i + 1] - offsets[i]) != b->crcs[i]) {
            return false;
        }
    }
    return true;
}

static void read_block(struct sim_host *at, const struct sim_event *e) {
    struct progress *p = e->arg;
    struct oc_kv_read *read = p->read;
    const struct sim_manager *self = sim.managers[at->index];
    const struct oc_kv_block *b = read->blocks[p->verified];

    if (sim.managers[p->source->host->index] != p->source) {
        read->done(read, p->verified, OC_E_UNAVAILABLE);
        return;
    }
    if (!sim_connected(at, p->source->host)) {
        sim_after(200, read_block, p, 0);
        return;
    }
    const uint8_t *from = p->source->kv.pool.base + (uint32_t)read->addresses[p->verified];
    uint8_t *to = self->kv.pool.base + b->extent.offset;
    /* A read that starts after its grant has expired has no time left, not even this instant. */
    bool is_late = sim_world.now_ns >= p->pinned_until_ns;
    if (!is_late) {
        sim_check_pinned(p->source, from, b->ns->block_bytes);
    }
    sim_check_pinned(self, to, b->ns->block_bytes);
    memcpy(to, from, b->ns->block_bytes);
    read->received_bytes += b->ns->block_bytes;
    if (!is_intact(b, to) && !is_late) {
        sim_fail(SIM_PINNED, "a block changed while it was granted");
    }
    if (!is_intact(b, to)) {
        read->done(read, p->verified, OC_E_DATA_LOSS);
    } else if (++p->verified == read->count) {
        read->done(read, p->verified, 0);
    } else {
        schedule(p);
    }
}

static void refuse(struct sim_host *at, const struct sim_event *e) {
    struct oc_kv_read *read = e->arg;

    (void)at;
    read->done(read, 0, OC_E_UNAVAILABLE);
}

/* The upper half of an address says which life of the source has granted it. */
static void start_read(struct oc_kv_transport *t, struct oc_kv_read *read) {
    const struct sim_manager *source = sim.managers[sim_host_of(read->addr)->index];
    struct progress *p = sim_alloc(sizeof *p);

    (void)t;
    if (source == NULL || source->host->life != read->addresses[0] >> 32) {
        sim_after(0, refuse, read, 0);
        return;
    }
    /* The grant came after the start of the fetch, and clocks are up to a tenth apart. */
    const struct oc_kv_fetch *f = OC_CONTAINER(read, struct oc_kv_fetch, read);
    uint64_t left_ns = oc_excess(sim.transfer_timeout_ns, oc_mono_ns() - f->start_ns);
    *p = (struct progress){.read = read,
                           .source = source,
                           .pinned_until_ns =
                               sim_world.now_ns + oc_excess(left_ns, sim.transfer_timeout_ns / 8)};
    schedule(p);
}

static bool accept_window(struct oc_kv_transport *t,
                          const Orbitkv__V1__OpenTransferWindowRequest *rq,
                          const struct oc_kv_uuid *window,
                          Orbitkv__V1__OpenTransferWindowReply *reply) {
    (void)t, (void)rq, (void)window, (void)reply;
    return true;
}

static uint16_t attach(struct oc_kv_transport *t, const struct oc_kv_member *source,
                       const Orbitkv__V1__OpenTransferWindowReply *reply) {
    (void)t, (void)source, (void)reply;
    return 1;
}

struct oc_kv_transport *sim_one_sided_new(void) {
    struct oc_kv_transport *t = sim_alloc(sizeof *t);

    *t = (struct oc_kv_transport){.accept = accept_window,
                                  .attach = attach,
                                  .read = start_read,
                                  .base = (uint64_t)sim_world.current->life << 32};
    return t;
}
