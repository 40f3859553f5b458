/* An engine that sends damaged control messages and requests to a real session. Nothing may crash,
 * and when the session has closed, nothing may be left pinned or charged. */
#include <sys/eventfd.h>
#include <unistd.h>

#include "base/log.h"
#include "input.h"
#include "kv/channel/removals.h"
#include "kv/manager/engines/session.h"
#include "orbitkv.h"
#include "proto/orbitkv_channel.pb-c.h"

#define POOL_BYTES 4096u

struct engine {
    int socket, doorbell;
    struct oc_shm channel, memory;
    uint64_t head;
    uint32_t controls;
};

static void send_control(struct engine *e, struct oc_span *in, const Orbitkv__V1__Control *control,
                         const int *fds, size_t fd_count) {
    union {
        struct cmsghdr header;
        char bytes[CMSG_SPACE(2 * sizeof(int))];
    } rights = {{CMSG_LEN(fd_count * sizeof(int)), SOL_SOCKET, SCM_RIGHTS}};
    uint8_t bytes[192];
    struct iovec iov = {bytes, orbitkv__v1__control__pack(control, bytes)};
    struct msghdr msg = {.msg_iov = &iov, .msg_iovlen = 1, .msg_control = &rights};

    msg.msg_controllen = CMSG_SPACE(fd_count * sizeof(int));
    memcpy(rights.bytes + CMSG_LEN(0), fds, fd_count * sizeof(int));
    (void)patch(in, bytes, iov.iov_len); /* either is a valid test */
    e->controls += sendmsg(e->socket, &msg, MSG_NOSIGNAL | MSG_DONTWAIT) > 0;
}

static void send_opening(struct engine *e, struct oc_span *in, uint32_t id) {
    uint64_t slots[] = {100, 200};
    Orbitkv__V1__OpenNamespace open = ORBITKV__V1__OPEN_NAMESPACE__INIT;
    Orbitkv__V1__RegisterMemory memory = ORBITKV__V1__REGISTER_MEMORY__INIT;
    Orbitkv__V1__Control control = ORBITKV__V1__CONTROL__INIT;

    open.id = memory.id = id;
    open.identity = (ProtobufCBinaryData){1, (uint8_t *)"m"};
    open.n_slot_bytes = 2;
    open.slot_bytes = slots;
    memory.bytes = e->memory.bytes;
    if (id >= 128) {
        memory.gpu_uuid = (ProtobufCBinaryData){16, e->memory.base};
        memory.ipc_handle = (ProtobufCBinaryData){id % 2 == 0 ? 64 : 0, e->memory.base};
    }
    control.open_namespace = &open;
    send_control(e, in, &control, &e->memory.fd, 0);
    control.open_namespace = NULL;
    control.register_memory = &memory;
    send_control(e, in, &control, &e->memory.fd, 1);
}

static void send_description(struct engine *e, struct oc_span *in) {
    Orbitkv__V1__DescribeBlocks m = ORBITKV__V1__DESCRIBE_BLOCKS__INIT;
    Orbitkv__V1__Control control = ORBITKV__V1__CONTROL__INIT;
    uint8_t lengths[] = {1, 1, 1}, hashes[] = {0, 1, 2};
    uint32_t tokens[] = {1, 2, 3, 4, 5, 6};

    m.topic = (char *)"t";
    m.hash_bytes = 1;
    m.parent = (ProtobufCBinaryData){1, hashes};
    m.hash_lengths = (ProtobufCBinaryData){3, lengths};
    m.hashes = (ProtobufCBinaryData){3, hashes};
    m.block_tokens = 2;
    m.n_tokens = OC_ARRAY_LEN(tokens);
    m.tokens = tokens;
    control.describe_blocks = &m;
    send_control(e, in, &control, &e->memory.fd, 0);
}

static void send_request(struct engine *e, struct oc_span *in, uint8_t op) {
    static const uint8_t lengths[] = {1, 1, 1, 1, 1, 1, 1, 1};
    static const uint8_t parent_lengths[] = {0, 1, 1, 1, 0, 1, 1, 1};
    static const uint32_t ids[] = {0, 1, 2, 3, 4, 5, 6, 7};
    static const struct oc_kv_wire_piece pieces[] = {
        {0, 0, 0, 100, 512}, {0, 0, 100, 50, 512}, {0, 0, 150, 150, 512}};
    struct oc_kv_channel *ch = (void *)e->channel.base;
    struct oc_span hashes = take_bytes(in, take_byte(in) % 9);
    uint8_t shape = take_byte(in), slot = shape & 1;
    struct oc_kv_request rq = {.header = {.op = op,
                                          .controls = e->controls,
                                          .lease = shape >> 6,
                                          .first_slot = slot,
                                          .piece_count = (shape >> 1 & 3u) % (4u - slot)},
                               .pieces = pieces + slot,
                               .block_ids = ids,
                               .keys = {lengths, hashes.p, hashes.len}};
    const uint32_t first = (uint32_t)hashes.len / 2;
    const struct oc_kv_wire_part parts[] = {{0, shape & 1u, first, shape},
                                            {0, shape >> 1 & 1u, (uint32_t)hashes.len - first, 0}};

    if (op == OC_KV_OP_RETAIN || op == OC_KV_OP_END_RETENTION || oc_kv_op_is_handoff(op)) {
        rq.name = take_bytes(in, take_byte(in) % 3);
        rq.header.id = take_byte(in);
    }
    if (op == OC_KV_OP_FIND || op == OC_KV_OP_LEASE || op == OC_KV_OP_RETAIN ||
        op >= OC_KV_OP_BEGIN_HANDOFF) {
        rq.parts = parts;
        rq.header.part_count = OC_ARRAY_LEN(parts);
    }
    const struct oc_kv_wire_part whole = {.key_count = (uint32_t)hashes.len};
    if (op == OC_KV_OP_FEED_FIND) {
        rq.parts = &whole;
        rq.header.part_count = 1;
        (void)patch(in, e->memory.base, 256); /* the feed's positions */
    }
    if (op == OC_KV_OP_SAVE && hashes.len > 1 && hashes.p[0] % 2 != 0) {
        rq.header.flags = OC_KV_HAS_PARENTS;
        rq.parents = (struct oc_kv_keys){parent_lengths, hashes.p, hashes.len};
    } else if (hashes.len > 0) {
        rq.header.flags =
            hashes.p[0] & (OC_KV_SLIDING | OC_KV_NO_WAIT | OC_KV_PREFETCH | OC_KV_SAVING);
        if (hashes.p[0] >= 128) {
            rq.header.flags |= OC_KV_OVERLAP;
        }
    }
    oc_kv_request_measure(&rq);
    (void)oc_kv_channel_write(ch, e->head, &rq); /* the session is served without its doorbell */
    (void)patch(in, ch->ring + e->head, rq.header.bytes);
    (void)patch(in, e->channel.base, sizeof ch->head);
    e->head += rq.header.bytes;
}

static void run_engine(struct oc_kv_session *s, struct engine *e, struct oc_span in) {
    Orbitkv__V1__Hello hello = ORBITKV__V1__HELLO__INIT;
    Orbitkv__V1__Control control = ORBITKV__V1__CONTROL__INIT;

    hello.version = OC_KV_CHANNEL_VERSION;
    hello.features = OC_KV_CHANNEL_FEATURES;
    hello.instance = (ProtobufCBinaryData){1, (uint8_t *)"e"};
    control.hello = &hello;
    send_control(e, &in, &control, (int[]){e->channel.fd, e->doorbell}, 2);
    send_opening(e, &in, 0);
    for (int steps = 0; in.len > 0 && !s->closing && steps < 100; steps++) {
        uint8_t byte = take_byte(&in), op = byte % 10;

        if (byte >= 240) {
            send_description(e, &in);
        } else if (byte >= 200) {
            send_request(e, &in, byte % 2 != 0 ? OC_KV_OP_LEASE : OC_KV_OP_FIND);
        } else if (byte >= 170) {
            send_request(e, &in, byte % 4 != 0 ? OC_KV_OP_RETAIN : OC_KV_OP_END_RETENTION);
        } else if (byte >= 140) {
            send_request(e, &in, (uint8_t)(OC_KV_OP_BEGIN_HANDOFF + byte % 6));
        } else if (op == 0) {
            send_opening(e, &in, take_byte(&in));
        } else {
            send_request(e, &in, op == 9 ? OC_KV_OP_CLOSE_MEMORY : op);
        }
        s->readable = true;
        (void)oc_kv_session_serve(s); /* its effects are checked at the end */
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    static _Alignas(8) uint8_t buffer[OC_KV_REQUEST_MAX], pool[POOL_BYTES];
    static struct oc_kv_piece pieces[ORBITKV_MAX_PIECES];
    static struct oc_kv_cache cache = {.query_budget = {.limit = 2000}, .copier = {.pool = pool}};
    /* The publisher's queue is full, so batches are encoded and then dropped. */
    static struct oc_kv_events events = {.publisher = {.posted_bytes = SIZE_MAX}};
    static struct oc_kv_engines engines = {.cache = &cache,
                                           .events = &events,
                                           .instance_budget_bytes = 2500,
                                           .max_sessions = 1,
                                           .buffer = buffer,
                                           .pieces = pieces};
    struct engine e = {.doorbell = eventfd(0, 0)};
    int sockets[2];

    if (engines.loop == NULL) {
        oc_log_set_fd(-1);
        OC_CHECK(oc_loop_new(&engines.loop, NULL) == 0);
        OC_CHECK(oc_kv_manager_metrics_new(&cache, &cache.metrics) == 0);
        OC_CHECK(oc_kv_events_open(&events,
                                   &(struct oc_kv_events_config){.topic = "all", .medium = "CPU"},
                                   NULL) == 0);
        events.cfg.enabled = true;
        oc_list_init(&engines.sessions);
        oc_list_init(&engines.polled);
        oc_list_init(&engines.releasing);
    }
    cache.store =
        oc_kv_store_new(&(struct oc_kv_store_config){.capacity_bytes = POOL_BYTES, .seed = 1});
    OC_CHECK(cache.store != NULL);
    oc_kv_cache_start(&cache, engines.loop, (struct oc_kv_queue_config){0});
    oc_kv_hints_start(&cache.hints, cache.store, engines.loop, POOL_BYTES / 2);
    oc_kv_events_start(&events, engines.loop, cache.store);
    OC_CHECK(socketpair(AF_UNIX, SOCK_SEQPACKET, 0, sockets) == 0);
    OC_CHECK(oc_shm_create(&e.channel, "channel", sizeof(struct oc_kv_set_channel), 0, NULL) == 0);
    size_t memory_bytes = size % 2 != 0 ? sizeof(struct oc_kv_removals) : 4096;
    OC_CHECK(oc_shm_create(&e.memory, "memory", memory_bytes, 0, NULL) == 0);
    e.socket = sockets[0];
    oc_kv_session_open(&engines, sockets[1]);
    struct oc_kv_session *s = OC_CONTAINER(engines.sessions.next, struct oc_kv_session, link);
    run_engine(s, &e, oc_span(data, size));
    if (engines.feed_count[0] > 0) {
        oc_kv_store_clear(cache.store); /* gives the feeds something to write */
    }
    oc_kv_session_close(s, NULL);
    OC_CHECK(s->budget.used == 0 && engines.feed_count[0] == 0);
    oc_kv_session_free(s);
    oc_kv_engines_release(&engines, true);
    OC_CHECK(oc_kv_store_stats(cache.store)->retained_bytes <= POOL_BYTES - POOL_BYTES / 4);
    OC_CHECK(cache.hints.retentions.shares[0].retained_bytes <= POOL_BYTES / 2);
    oc_kv_hints_stop(&cache.hints);
    OC_CHECK(engines.leased.bytes.used[0] == 0 && engines.leased.entries.used[0] == 0 &&
             engines.request_bytes.used[0] == 0 && engines.mappings.count.used[0] == 0);
    OC_CHECK(cache.query_budget.used == 0 && oc_kv_store_stats(cache.store)->referenced_bytes == 0);
    oc_kv_events_stop(&events);
    OC_CHECK(oc_kv_store_check(cache.store) == NULL);
    oc_kv_cache_stop(&cache);
    oc_kv_store_free(cache.store);
    oc_shm_done(&e.channel);
    oc_shm_done(&e.memory);
    OC_CHECK(close(e.socket) == 0 && close(e.doorbell) == 0);
    return 0;
}
