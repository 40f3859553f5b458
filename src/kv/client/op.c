/* The state machine of an operation. The client's lock is held only to send a request and to free
 * its cell; copying and waiting happen outside it. */
#include "kv/client/op.h"

#include <poll.h>
#include <stdlib.h>

#include "base/minmax.h"
#include "base/stream_copy.h"
#include "io/loop.h"

/* The size of a staged part, unless one block is larger. The manager copies so much without waking
 * a thread. */
#define PART_BYTES (UINT64_C(256) << 10)
/* The same for GPU memory, where each part costs a wait for the driver. */
#define DEVICE_PART_BYTES (UINT64_C(4) << 20)
/* Below this a save copies without first asking what the manager has. */
#define PROBE_BYTES (UINT64_C(256) << 10)
/* Larger copies bypass the CPU cache: memory is faster than taking lines from another core. */
#define STREAM_BYTES (UINT64_C(256) << 10)
/* How often a sleeping waiter looks whether the manager has gone. */
#define CHECK_NS (10 * OC_NS_PER_MS)
/* How long a call waits for a manager that timed out before and has not answered since. */
#define SUSPECT_NS (20 * OC_NS_PER_MS)
#define PAGE_BYTES 4096u
/* A living manager gets this long, and this many of the client's timeouts, for one GPU copy. */
#define GPU_NS       (10 * OC_NS_PER_S)
#define GPU_TIMEOUTS 10u
/* A save gives way to loads, so it gets this many times as long while those keep ending. */
#define YIELDING_SAVE_FACTOR 10u

static bool is_copy(const struct orbitkv_op *op) {
    return op->kind == OC_KV_OP_SAVE || op->kind == OC_KV_OP_RESTORE;
}

static uint8_t *piece_at(const struct orbitkv_op *op, size_t piece, size_t block) {
    const struct orbitkv_piece *p = &op->layout.pieces[piece];

    return (uint8_t *)p->base + op->block_ids[block] * p->stride;
}

/* Keeps the first failure. */
static void stop(struct orbitkv_op *op, const struct oc_error *why) {
    if (!op->stopped) {
        op->error = *why;
    }
    op->stopped = true;
}

/* ---- planning a copy; with the lock ---- */

static bool find_memories(struct orbitkv_op *op, uint32_t last_id) {
    for (size_t i = 0; i < op->layout.piece_count; i++) {
        const struct orbitkv_piece *p = &op->layout.pieces[i];
        struct oc_kv_memory *m =
            oc_kv_memory_find(op->ns->client, p->base, last_id * p->stride + p->bytes);

        if (m == NULL || m->detached) {
            return false;
        }
        op->memories[i] = m;
        op->wire[i] =
            (struct oc_kv_wire_piece){.memory = m->id,
                                      .offset = (uint64_t)((uint8_t *)p->base - m->shm.base),
                                      .bytes = p->bytes,
                                      .stride = p->stride};
    }
    return true;
}

static void count_restores(struct orbitkv_op *op, bool add) {
    if (op->kind == OC_KV_OP_RESTORE && op->memories != NULL) {
        for (size_t i = 0; i < op->layout.piece_count; i++) {
            op->memories[i]->restores += add ? 1 : UINT32_MAX;
        }
    }
}

static void plan_staging(struct orbitkv_op *op) {
    uint64_t part_bytes = op->device != NULL ? DEVICE_PART_BYTES : PART_BYTES;

    op->staged = true;
    op->part_blocks =
        oc_min(OC_KV_PART_KEYS, op->span_bytes < part_bytes ? part_bytes / op->span_bytes : 1);
    op->depth = op->span_bytes <= 16 * PART_BYTES ? OC_KV_PARTS : 2;
    op->probing = op->kind == OC_KV_OP_SAVE && op->keys.count * op->span_bytes > PROBE_BYTES;
}

/* A save of several parts holds the earlier ones, so that the later ones cannot evict them. */
static void plan_lease(struct orbitkv_op *op) {
    if (op->lease == 0 &&
        (op->kind == OC_KV_OP_QUERY ||
         (op->kind == OC_KV_OP_SAVE && (op->probing || op->keys.count > op->part_blocks)))) {
        op->lease = ++op->ns->client->last_lease;
    }
}

static int plan_copy(struct orbitkv_op *op, struct oc_error *err) {
    size_t pieces = op->layout.piece_count;
    uint32_t last_id = 0;

    OC_CHECK(pieces > 0);
    op->wire = malloc(pieces * (sizeof *op->wire + sizeof(void *)));
    if (op->wire == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for an operation");
    }
    for (size_t i = 0; i < pieces; i++) {
        op->span_bytes += op->layout.pieces[i].bytes;
    }
    for (size_t i = 0; i < op->keys.count; i++) {
        last_id = op->block_ids[i] > last_id ? op->block_ids[i] : last_id;
    }
    int r = oc_kv_device_op_new(op->ns->client, &op->layout, last_id, &op->device, err);
    if (r != 0 || (op->device != NULL &&
                   oc_kv_device_op_direct(op->device, &op->layout, op->link, op->wire))) {
        return r;
    }
    op->memories = (void *)(op->wire + pieces);
    if (op->device == NULL && find_memories(op, last_id)) {
        count_restores(op, true);
        return 0;
    }
    op->memories = NULL;
    plan_staging(op);
    return 0;
}

/* ---- staging ---- */

static uint64_t staging_offset(const struct orbitkv_op *op, size_t part_number) {
    return part_number % op->depth * op->part_blocks * op->span_bytes;
}

static int stage_device(const struct orbitkv_op *op, uint8_t *at, size_t first, size_t count,
                        struct oc_error *err) {
    struct oc_cuda_queue *q = op->device->queue;
    struct orbitkv_client *c = op->ns->client;

    /* The batch call may have caused the failure, and here it would cost the engine its context. */
    oc_cuda_queue_begin(q, op->kind == OC_KV_OP_RESTORE, op->device->no_batch || c->gpu_failed);
    for (size_t block = first; block < first + count; block++) {
        for (size_t i = 0; i < op->layout.piece_count; i++) {
            uint64_t bytes = op->layout.pieces[i].bytes;

            oc_cuda_queue_add(q, (struct oc_cuda_range){(uintptr_t)piece_at(op, i, block), at,
                                                        bytes, op->device->memories[i]});
            at += bytes;
        }
    }
    oc_cuda_queue_submit(q);
    int r = oc_cuda_queue_wait(q, err);
    if (r != 0) {
        c->gpu_failed = true;
    }
    return r;
}

/* Copies between the engine's memory and a part's range of the staging buffer. */
static int stage(const struct orbitkv_op *op, size_t part_number, size_t first, size_t count,
                 struct oc_error *err) {
    uint8_t *at = op->staging->shm.base + staging_offset(op, part_number);
    bool large = op->keys.count * op->span_bytes >= STREAM_BYTES;

    if (op->device != NULL) {
        return stage_device(op, at, first, count, err);
    }
    for (size_t block = first; block < first + count; block++) {
        for (size_t i = 0; i < op->layout.piece_count; i++) {
            uint64_t bytes = op->layout.pieces[i].bytes;
            uint8_t *to = op->kind == OC_KV_OP_SAVE ? at : piece_at(op, i, block);
            const uint8_t *from = op->kind == OC_KV_OP_SAVE ? piece_at(op, i, block) : at;

            if (large && bytes >= PAGE_BYTES) {
                oc_stream_copy(to, from, bytes);
            } else {
                memcpy(to, from, bytes);
            }
            at += bytes;
        }
    }
    return 0;
}

/* Points the wire pieces at the next part's range, and fills it for a save. */
static int prepare_staging(struct orbitkv_op *op, size_t first, size_t count,
                           struct oc_error *err) {
    if (op->staging == NULL) {
        size_t parts =
            oc_min(op->depth, (op->unsent.count + op->part_blocks - 1) / op->part_blocks);

        op->depth = parts;
        oc_kv_client_lock(op->ns->client);
        int r = oc_kv_staging_take(op->ns->client, parts * op->part_blocks * op->span_bytes,
                                   &op->staging, err);
        oc_kv_client_unlock(op->ns->client);
        if (r != 0 || (op->device != NULL &&
                       (r = oc_kv_device_op_stage(op->device, op->staging, err)) != 0)) {
            return r;
        }
    }
    uint64_t offset = staging_offset(op, op->sent);
    for (size_t i = 0; i < op->layout.piece_count; i++) {
        op->wire[i] = (struct oc_kv_wire_piece){.memory = op->staging->id,
                                                .offset = offset,
                                                .bytes = op->layout.pieces[i].bytes,
                                                .stride = op->span_bytes};
        offset += op->wire[i].bytes;
    }
    if (op->kind == OC_KV_OP_SAVE && !op->gathered) {
        op->gathered = true;
        return stage(op, op->sent, first, count, err);
    }
    return 0;
}

/* The manager cannot copy to or from this GPU memory: repeats the rest through a staging buffer. */
static void fall_back(struct orbitkv_op *op, const struct oc_error *why) {
    oc_kv_client_lock(op->ns->client);
    oc_kv_device_op_refuse(op->device, op->link, why);
    plan_staging(op);
    plan_lease(op);
    oc_kv_client_unlock(op->ns->client);
    op->has_gap = false;
    op->unsent = op->keys;
    (void)oc_kv_keys_take(&op->unsent, op->blocks); /* these are done */
}

/* ---- sending ---- */

static int announce(struct orbitkv_op *op, struct oc_error *err) {
    int r = oc_kv_namespace_announce(op->ns, op->link);

    if (r == 0 && op->staging != NULL) {
        r = oc_kv_memory_announce(op->staging, op->link);
    }
    for (size_t i = 0; r == 0 && op->memories != NULL && i < op->layout.piece_count; i++) {
        r = oc_kv_memory_announce(op->memories[i], op->link);
    }
    for (size_t i = 0; r == 0 && op->device != NULL && !op->staged && i < op->device->count; i++) {
        r = oc_kv_device_announce(op->device->memories[i], op->link, err);
    }
    return r;
}

static int submit(struct orbitkv_op *op, struct oc_kv_request *rq) {
    struct orbitkv_client *c = op->ns->client;
    struct oc_error why;
    int r = OC_AGAIN;

    oc_kv_client_lock(c);
    if (op->link == c->link && !c->suspect && (r = announce(op, &why)) == 0) {
        r = oc_kv_link_request(op->link, rq, &op->parts[op->sent % OC_KV_PARTS].answer);
    }
    oc_kv_client_unlock(c);
    if (r == OC_E_PRECONDITION) {
        fall_back(op, &why);
    }
    return r == 0 ? 0 : OC_AGAIN; /* the wait that follows finds out why */
}

static bool send_set(struct orbitkv_op *op) {
    struct orbitkv_client *c = op->ns->client;

    oc_kv_client_lock(c);
    if (!op->link->welcomed) {
        oc_kv_client_check(c, op->link); /* the welcome says which requests the manager has */
    }
    bool sent = op->link == c->link && !c->suspect && op->link->welcomed &&
                oc_kv_set_send(op, &op->parts[op->sent % OC_KV_PARTS]) == 0;
    oc_kv_client_unlock(c);
    if (sent) {
        op->sent++;
        op->heard_ns = 0;
    }
    return sent;
}

static bool is_stamped(const struct orbitkv_op *op) {
    return op->drop_mark != 0;
}

static bool send_keys(struct orbitkv_op *op) {
    uint32_t in_order[OC_KV_PART_KEYS];
    struct oc_kv_keys rest = op->unsent;
    size_t first = op->keys.count - rest.count;
    struct oc_kv_request rq = {
        .header = {.op = (uint16_t)op->kind,
                   .flags = op->flags | (is_stamped(op) ? OC_KV_STAMPED : OC_KV_HAS_DROPS),
                   .id = op->ns->id,
                   .lease = op->lease,
                   .drops = is_stamped(op) ? op->drop_mark : op->drops},
        .keys = oc_kv_keys_take(&rest, op->probing ? OC_KV_PART_KEYS : op->part_blocks)};

    if (is_copy(op) && !op->probing) {
        rq.header.piece_count = (uint32_t)op->layout.piece_count;
        rq.header.first_slot = (uint32_t)op->layout.first_slot;
        rq.pieces = op->wire;
        rq.block_ids = op->block_ids + first;
    }
    if (op->kind == OC_KV_OP_RESTORE) {
        rq.header.load.began_us = op->began_us;
        rq.header.load.later_keys = (uint32_t)oc_min(rest.count, UINT32_MAX);
    }
    if (op->device != NULL && op->device->no_batch) {
        rq.header.flags |= OC_KV_NO_BATCH;
    }
    if (op->parents.count > 0) {
        struct oc_kv_keys parents = op->parents;

        (void)oc_kv_keys_take(&parents, first); /* these were sent */
        rq.parents = oc_kv_keys_take(&parents, rq.keys.count);
        rq.header.flags |= OC_KV_HAS_PARENTS;
    }
    if (op->staged && !op->probing) {
        struct oc_error err;
        int r = prepare_staging(op, first, rq.keys.count, &err);

        if (r != 0) {
            if (r < 0) {
                stop(op, &err);
            }
            return false;
        }
        rq.block_ids = in_order;
        for (uint32_t i = 0; i < rq.keys.count; i++) {
            in_order[i] = i;
        }
    }
    struct oc_kv_op_part *part = &op->parts[op->sent % OC_KV_PARTS];
    if (op->checksums != NULL) {
        rq.header.flags |= OC_KV_UNVERIFIED;
        part->answer.checksums = op->checksums + first;
        part->answer.checksum_count = rq.keys.count;
    }
    if (submit(op, &rq) != 0) {
        return false;
    }
    op->heard_ns = op->finished == op->sent ? 0 : op->heard_ns;
    op->sent++;
    part->sent_ns = op->device != NULL ? oc_mono_ns() : 0;
    part->first = first;
    part->count = rq.keys.count;
    op->unsent = rest;
    op->gathered = false;
    return true;
}

/* False if it cannot be sent now. */
static bool send_part(struct orbitkv_op *op) {
    return op->set != NULL ? send_set(op) : send_keys(op);
}

static bool has_unsent(const struct orbitkv_op *op) {
    return !op->stopped && !op->finishing &&
           (op->unsent.count > 0 || (op->sent == 0 && !is_copy(op)));
}

/* ---- results ---- */

static struct oc_kv_op_part *oldest_part(struct orbitkv_op *op) {
    return op->finished < op->sent ? &op->parts[op->finished % OC_KV_PARTS] : NULL;
}

/* Whether a save goes on after a block that found no room. It does unless it is one whole prompt:
 * other prompts may find room, and the manager must learn which chains it has cut. */
static bool outlasts_gap(const struct orbitkv_op *op) {
    struct oc_kv_keys keys = op->keys, parents = op->parents;

    for (struct oc_span before = {0}; parents.count > 0; before = oc_kv_keys_next(&keys)) {
        struct oc_span parent = oc_kv_keys_next(&parents);

        if (parent.len != before.len || (parent.len > 0 && !oc_span_equal(parent, before))) {
            return true;
        }
    }
    return false;
}

static void take_result(struct orbitkv_op *op, struct oc_kv_op_part *part, uint64_t now_ns) {
    const struct oc_kv_receipt *answer = &part->answer;

    oc_kv_client_lock(op->ns->client);
    oc_kv_link_collect(op->link, &part->answer);
    if (now_ns > op->link->checked_ns) {
        op->link->checked_ns = now_ns;
    }
    if (op->kind == OC_KV_OP_RESTORE && op->device != NULL && !op->staged && answer->blocks > 0) {
        op->link->gpu_load_ns = now_ns;
    }
    oc_kv_client_unlock(op->ns->client);
    size_t blocks = oc_min(answer->blocks, part->count);

    if (!op->stopped && op->kind == OC_KV_OP_RESTORE && op->staged &&
        stage(op, op->finished, part->first, blocks, &op->error) != 0) {
        op->stopped = true;
    }
    if (!op->stopped && op->set != NULL) {
        oc_kv_set_take_result(op, part);
    } else if (!op->stopped && op->device != NULL && !op->staged &&
               answer->code == OC_E_PRECONDITION) {
        struct oc_error why;

        (void)oc_error_set(&why, answer->code, "the manager reports: %.231s", answer->text);
        op->ns->client->gpu_failed = true;
        fall_back(op, &why);
    } else if (!op->stopped) {
        op->blocks += op->has_gap ? 0 : blocks;
        op->limited = (answer->flags & OC_KV_LIMITED) != 0;
        if (answer->code != 0) {
            op->stopped = true;
            (void)oc_error_set(&op->error, answer->code, "%.231s", answer->text);
        } else if (blocks < part->count && op->probing) {
            op->probing = false;
            op->unsent = op->keys;
            (void)oc_kv_keys_take(&op->unsent, op->blocks); /* the manager has these */
        } else if (blocks < part->count && !op->has_gap) {
            op->has_gap = true;
            op->stopped = !outlasts_gap(op);
        }
    }
    op->finished++;
    op->heard_ns = 0;
}

/* See oc_kv_memory_detach. */
static void protect_destination(const struct orbitkv_op *op, const struct oc_kv_op_part *part) {
    for (size_t block = part->first; block < part->first + part->count; block++) {
        for (size_t i = 0; i < op->layout.piece_count; i++) {
            volatile uint8_t *piece = piece_at(op, i, block);
            uint64_t bytes = op->layout.pieces[i].bytes;

            for (uint64_t at = 0; at < bytes; at += PAGE_BYTES) {
                piece[at] = 0;
            }
            piece[bytes - 1] = 0;
        }
    }
}

static bool gpu_hangs(const struct orbitkv_op *op, const struct oc_kv_op_part *part,
                      uint64_t now_ns) {
    uint64_t limit_ns = GPU_NS + GPU_TIMEOUTS * op->ns->client->timeout_ns;

    if (part == NULL || op->device == NULL || op->staged) {
        return false;
    }
    if (op->kind == OC_KV_OP_SAVE && now_ns <= op->link->gpu_load_ns + limit_ns) {
        limit_ns *= YIELDING_SAVE_FACTOR;
    }
    return now_ns > part->sent_ns + limit_ns;
}

/* Looks for signs of life. False if the operation has to end without its results. */
static bool manager_lives(struct orbitkv_op *op, uint64_t now_ns) {
    struct orbitkv_client *c = op->ns->client;
    uint64_t tail = atomic_load(&op->link->channel->tail);
    uint64_t pulse = tail + atomic_load(&op->link->channel->pulse);
    struct oc_kv_op_part *part = oldest_part(op);
    struct oc_error why = {0};

    if (part != NULL && atomic_load(&op->link->channel->reading) > 0) {
        part->sent_ns = now_ns; /* it may be waiting for a disk or a peer, and not for the GPU */
    }
    if (op->heard_ns == 0 || pulse != op->pulse) {
        op->heard_ns = now_ns;
        op->pulse = pulse;
    }
    oc_kv_client_lock(c);
    bool was_suspect = c->suspect;
    oc_kv_client_check(c, op->link);
    if (was_suspect && !c->suspect) {
        op->heard_ns = now_ns;
    }
    if (op->link != c->link) {
        why = op->link->failed;
        if (why.code == 0) {
            (void)oc_error_set(&why, OC_E_UNAVAILABLE, "the operation began before a fork");
        }
    } else if (now_ns - op->heard_ns > (c->suspect ? SUSPECT_NS : c->timeout_ns)) {
        bool overloaded =
            part == NULL && !c->suspect && op->link->welcomed && tail == op->link->head;

        (void)oc_error_set(&why, overloaded ? OC_E_EXHAUSTED : OC_E_UNAVAILABLE,
                           overloaded ? "too many operations are waiting on the connection to '%s'"
                                      : "the manager at '%s' does not answer",
                           c->path);
        if (!overloaded && !c->suspect) {
            oc_kv_client_fail(c, op->link, &why);
            c->suspect = true;
            why = op->link->failed;
        }
    } else if (gpu_hangs(op, part, now_ns)) {
        (void)oc_error_set(&why, OC_E_UNAVAILABLE, "a GPU copy of the manager at '%s' hangs",
                           c->path);
        c->gpu_failed = true;
        oc_kv_device_op_abandon(op->device, &why);
        oc_kv_client_fail(c, op->link, &why);
    }
    oc_kv_client_unlock(c);
    if (why.code == 0) {
        return true;
    }
    stop(op, &why);
    if (part != NULL && op->link->exposed && op->kind == OC_KV_OP_RESTORE && op->memories != NULL &&
        !c->pinned) {
        protect_destination(op, part);
    }
    return false;
}

/* ---- the operation ---- */

void oc_kv_op_begin(struct orbitkv_op *op) {
    struct orbitkv_client *c = op->ns->client;
    uint64_t now_ns = oc_mono_ns();

    op->unsent = op->keys;
    op->began_us = (uint32_t)(now_ns / 1000);
    op->depth = 1;
    op->part_blocks = op->kind == OC_KV_OP_QUERY ? ORBITKV_MAX_QUERY_BLOCKS : OC_KV_PART_KEYS;
    oc_kv_client_lock(c);
    int r = oc_kv_client_link(c, now_ns, &op->link, &op->error);
    if (op->set != NULL) {
        oc_kv_set_begin(op);
    }
    if (r == 0 && is_copy(op)) {
        op->drops = atomic_load(&op->link->channel->drops);
        r = plan_copy(op, &op->error);
    }
    plan_lease(op);
    oc_kv_client_unlock(c);
    if (r == 0 && op->device != NULL) {
        r = oc_kv_device_op_order(op->device, now_ns, &op->error);
    }
    if (r != 0) {
        op->error.code = r;
        op->stopped = op->ended = true;
    } else if (!op->staged && op->device == NULL && has_unsent(op)) {
        (void)send_part(op); /* otherwise the first wait sends it */
    }
}

/* Gives back everything but a query's lease and the link. */
static void end(struct orbitkv_op *op) {
    op->ended = true;
    if (op->set != NULL && op->error.code != 0) {
        memset(op->set->sources, OC_KV_NOWHERE, op->keys.count);
        op->blocks = 0;
        op->limited = false;
    }
    if (!is_copy(op)) {
        return;
    }
    oc_kv_client_lock(op->ns->client);
    count_restores(op, false);
    if (op->staging != NULL) {
        oc_kv_staging_give(op->ns->client, OC_TAKE(op->staging), op->finished == op->sent);
    }
    if (op->lease != 0 && op->sent > 0) {
        oc_kv_client_notify(op->ns->client, op->link->serial,
                            (struct oc_kv_header){.op = OC_KV_OP_RELEASE, .lease = op->lease});
    }
    oc_kv_client_unlock(op->ns->client);
}

static void spin(const struct orbitkv_op *op, const struct oc_kv_op_part *part, uint64_t until_ns) {
    for (unsigned i = 1; !oc_kv_link_answered(op->link, &part->answer); i++) {
        if (i % 32 == 0 && oc_mono_ns() >= until_ns) {
            return;
        }
        oc_kv_cpu_relax();
    }
}

bool oc_kv_op_await_stream(struct orbitkv_op *op, uint64_t until_ns) {
    if (op->stopped || op->device == NULL || op->device->ready == NULL) {
        return true;
    }
    int r = oc_kv_device_op_await(op->device, until_ns, &op->error);
    op->stopped = r < 0;
    return r != OC_AGAIN;
}

/* Unlike other memory, GPU and pinned memory cannot be taken out of the manager's reach. */
static bool is_exposed(struct orbitkv_op *op) {
    if (op->kind != OC_KV_OP_RESTORE || (op->device == NULL && !op->ns->client->pinned) ||
        op->staged || op->finished == op->sent) {
        return false;
    }
    oc_kv_client_lock(op->ns->client);
    bool exposed = oc_kv_link_may_write(op->link);
    oc_kv_client_unlock(op->ns->client);
    return exposed;
}

static bool is_sent(struct orbitkv_op *op) {
    const struct oc_kv_op_part *part = oldest_part(op);

    if (op->staged) {
        return false;
    }
    if (!has_unsent(op)) {
        return true;
    }
    /* The keys of a set count as unsent until their answer has said where to go on. */
    return op->set != NULL && part != NULL && oc_kv_set_is_last(op, part);
}

enum goal { GOAL_SENT, GOAL_ENDED };

static bool advance(struct orbitkv_op *op, enum goal goal, uint64_t until_ns) {
    if (!oc_kv_op_await_stream(op, until_ns)) {
        return false;
    }
    while (!op->ended) {
        while (has_unsent(op) && op->sent - op->finished < (op->probing ? 1 : op->depth) &&
               send_part(op)) {
        }
        if (goal == GOAL_SENT && is_sent(op)) {
            return true;
        }
        struct oc_kv_op_part *part = oldest_part(op);
        uint64_t now_ns = oc_mono_ns();

        struct oc_kv_channel *ch = op->link->channel;
        if (part != NULL && op->heard_ns == 0 &&
            !oc_kv_shares_cpu(&ch->engine_cpu, &ch->manager_cpu)) {
            spin(op, part, oc_min(until_ns, now_ns + OC_KV_SPIN_NS));
        }
        if (part != NULL && oc_kv_link_answered(op->link, &part->answer)) {
            take_result(op, part, now_ns);
        } else if ((part == NULL && !has_unsent(op)) ||
                   (!manager_lives(op, now_ns) && !is_exposed(op))) {
            end(op);
        } else if (now_ns >= until_ns) {
            break;
        } else if (part != NULL) {
            oc_kv_cell_sleep(&op->link->channel->cells[part->answer.cell], part->answer.tag,
                             oc_min(until_ns - now_ns, CHECK_NS));
        } else {
            (void)poll(NULL, 0, 1); /* there is no room to send; a signal may shorten the pause */
        }
    }
    return op->ended;
}

bool oc_kv_op_advance(struct orbitkv_op *op, uint64_t until_ns) {
    return advance(op, GOAL_ENDED, until_ns);
}

bool oc_kv_op_send(struct orbitkv_op *op, uint64_t until_ns) {
    return advance(op, GOAL_SENT, until_ns);
}

void oc_kv_op_finish(struct orbitkv_op *op) {
    struct orbitkv_client *c = op->ns->client;
    struct oc_kv_op_part *part = oldest_part(op);

    if (op->finishing || is_copy(op)) {
        return;
    }
    op->finishing = true;
    oc_kv_client_lock(c);
    if (part != NULL && op->link == c->link && !oc_kv_link_answered(op->link, &part->answer) &&
        oc_kv_link_finish(op->link, &part->answer) != 0) {
        op->stopped = op->ended = true; /* oc_kv_op_done abandons the request */
    }
    oc_kv_client_unlock(c);
}

void oc_kv_op_done(struct orbitkv_op *op) {
    struct orbitkv_client *c = op->ns->client;

    op->stopped = true;
    if (is_copy(op)) {
        (void)oc_kv_op_advance(op, UINT64_MAX); /* without a time limit it always ends */
    }
    oc_kv_client_lock(c);
    if (op->finished < op->sent) {
        oc_kv_link_collect(op->link, &oldest_part(op)->answer);
    }
    if (op->kind == OC_KV_OP_LEASE) {
        oc_kv_set_release(op);
    }
    if (op->kind == OC_KV_OP_QUERY && op->sent > 0 && (op->blocks > 0 || op->finished < op->sent)) {
        oc_kv_client_notify(c, op->link->serial,
                            (struct oc_kv_header){.op = OC_KV_OP_RELEASE, .lease = op->lease});
    }
    if (op->device != NULL) {
        oc_kv_device_op_free(op->device);
    }
    oc_kv_link_unref(op->link);
    oc_kv_client_unlock(c);
    free(op->wire);
}

int oc_kv_op_run(struct orbitkv_op *op, struct oc_error *err) {
    oc_kv_op_begin(op);
    (void)oc_kv_op_advance(op, UINT64_MAX); /* without a time limit it always ends */
    oc_kv_op_done(op);
    if (op->error.code != 0) {
        *err = op->error;
    }
    return op->error.code;
}
