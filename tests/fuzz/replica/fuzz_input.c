/* What the replication machine reads: journal records, votes, hellos, their responses, and items.
 * The input is a series of steps, each a type byte, a length byte and a message. The files that the
 * node writes meanwhile must start a node again. */
#include <stdlib.h>

#include "base/hash.h"
#include "core/replica/replica.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum step { RECORD, HELLO, RESPONSE, ITEM, TICK, STEPS };

static struct {
    uint64_t now_ns;
    struct oc_buf journal, vote;
    bool saving;
    uint64_t greeted[1024]; /* members with a hello out */
    struct oc_ask *asks;
    struct oc_replica_timer *timers[8];
    size_t greeted_count, timer_count;
    bool answered;
} world;

static uint64_t now_ns(void *ctx) {
    (void)ctx;
    return world.now_ns;
}

static void nothing(void *ctx) {
    (void)ctx;
}

static void raise_fence(void *ctx, uint64_t fence) {
    (void)ctx, (void)fence;
}

static void event(void *ctx, bool warning, const char *what, struct oc_span member) {
    (void)ctx, (void)warning, (void)what, (void)member;
}

static bool peek(void *ctx, struct oc_span key, struct oc_copy *ret) {
    (void)ctx;
    *ret = (struct oc_copy){.stamp = 2, .seq = 1, .kind = (enum oc_copy_kind)(key.len % 3)};
    return key.len % 2 == 1;
}

static void touch(void *ctx, struct oc_span key) {
    (void)ctx, (void)key;
}

static uint32_t time_s(void *ctx) {
    return (uint32_t)(now_ns(ctx) / OC_NS_PER_S);
}

static struct oc_store_space space(void *ctx) {
    (void)ctx;
    return (struct oc_store_space){.free_bytes = 4096};
}

static bool has_evicted(void *ctx) {
    return time_s(ctx) % 2 == 0;
}

static void *scan_new(void *ctx, struct oc_span prefix) {
    (void)ctx, (void)prefix;
    return &world;
}

static bool scan_next(void *scan, size_t budget, oc_copy_fn *each, void *arg) {
    (void)scan, (void)budget;
    each(arg, oc_span_str("key"), &(struct oc_copy){.stamp = 2, .seq = 1});
    return false;
}

static int journal(void *ctx, struct oc_span bytes, enum oc_journal_mode mode) {
    (void)ctx;
    world.journal.len = mode == OC_JOURNAL_REPLACE ? 0 : world.journal.len;
    return oc_buf_append(&world.journal, bytes.p, bytes.len);
}

static void ask(struct oc_replica_io *io, const struct oc_layout_member *to, struct oc_ask *a) {
    (void)io, (void)to;
    a->next = world.asks;
    world.asks = a;
}

static void tell(struct oc_replica_io *io, const struct oc_layout_member *to,
                 const struct oc_replica_item *item) {
    (void)io, (void)to, (void)item;
}

static void store(struct oc_replica_io *io, struct oc_ask *a) {
    (void)io;
    a->write.done(a);
}

static int after(struct oc_replica_io *io, struct oc_replica_timer *timer, uint64_t ms) {
    (void)io, (void)ms;
    if (world.timer_count == OC_ARRAY_LEN(world.timers)) {
        return OC_E_EXHAUSTED;
    }
    world.timers[world.timer_count++] = timer;
    return 0;
}

static int hello(struct oc_replica_io *io, const struct oc_seat *to, struct oc_span request) {
    (void)io, (void)request;
    if (world.greeted_count == OC_ARRAY_LEN(world.greeted)) {
        return OC_E_EXHAUSTED;
    }
    world.greeted[world.greeted_count++] = to->key;
    return 0;
}

static int save_vote(struct oc_replica_io *io, struct oc_span bytes) {
    (void)io;
    world.saving = true;
    world.vote.len = 0;
    return oc_buf_append(&world.vote, bytes.p, bytes.len);
}

static void end_save(struct oc_replica_io *io) {
    if (world.saving) {
        world.saving = false;
        oc_replica_vote_saved(io->replica, 0);
    }
}

static void deliver_callbacks(uint64_t answer) {
    for (struct oc_ask *a = OC_TAKE(world.asks), *next; a != NULL; a = next) {
        next = a->next;
        a->reply = (struct oc_reply){.answer = answer};
        a->done(a);
    }
    for (size_t left = world.timer_count; left > 0 && world.timer_count > 0; left--) {
        struct oc_replica_timer *timer = world.timers[--world.timer_count];

        timer->fire(timer);
    }
}

static void on_served(struct oc_ask *a) {
    OC_CHECK(!world.answered && a->reply.answer <= OC_ANSWER_COMING);
    world.answered = true;
}

/* The fuzzer cannot guess hashes. These fields are put after its own, which they replace. */
static void address(struct oc_replica_io *io, uint64_t from, struct oc_span bytes, bool agree,
                    struct oc_buf *out) {
    const struct oc_layout *l = oc_replica_layout(io);
    struct oc_hello h = {
        .protocol = OC_HELLO_PROTOCOL, .from = from, .to = oc_seat_key(oc_span_str("a"))};
    struct oc_replica_status status;

    oc_replica_status(io->replica, &status);
    if (agree && l != NULL) {
        h.cluster = status.cluster;
        h.epoch = l->epoch;
        h.view = l->view;
    }
    OC_CHECK(oc_buf_append(out, bytes.p, bytes.len) == 0 &&
             oc_wire_put(out, 0, OC_WIRE_HELLO, &h) == 0);
}

static void take_step(struct oc_replica_io *io, uint8_t type, struct oc_span bytes) {
    uint8_t variant = type / STEPS;
    struct oc_ask a = {.done = on_served};
    struct oc_buf in;
    struct oc_buf out;

    oc_buf_init(&in, SIZE_MAX);
    oc_buf_init(&out, SIZE_MAX);
    if (type % STEPS == HELLO) {
        address(io, oc_seat_key(oc_span(&"bc"[variant % 2], 1)), bytes, variant % 4 < 2, &in);
        (void)oc_replica_hello(io->replica, oc_buf_span(&in), &out); /* any result is right */
    } else if (type % STEPS == RESPONSE && world.greeted_count > 0) {
        uint64_t key = world.greeted[--world.greeted_count];

        address(io, key, bytes, variant % 2 == 0, &in);
        oc_replica_hello_done(io->replica, key, variant < 32 ? 0 : 32 - variant, oc_buf_span(&in));
    } else if (type % STEPS == ITEM && oc_wire_get(bytes, OC_WIRE_ITEM, &a.item) == 0) {
        uint64_t skipped = oc_seat_key(oc_span_str("b"));

        a.item.view = variant % 2 == 0 && oc_replica_layout(io) != NULL ? io->layout->view : 0;
        a.item.skipped = variant % 4 < 2 ? oc_span(&skipped, sizeof skipped) : a.item.skipped;
        world.answered = false;
        oc_replica_serve(io, &a);
        if (a.item.op == OC_ITEM_FETCH) {
            deliver_callbacks(OC_ANSWER_DONE); /* of its push */
        }
        OC_CHECK(world.answered);
    } else if (type % STEPS == TICK) {
        world.now_ns += (uint64_t)variant * 20 * OC_NS_PER_MS;
        oc_replica_set_seeds(io->replica, (enum oc_seeds)(variant % 5));
        oc_replica_tick(io);
        end_save(io);
        deliver_callbacks(bytes.len % (OC_ANSWER_COMING + 1));
    }
    oc_buf_done(&in);
    oc_buf_done(&out);
}

static bool next_step(struct oc_span *rest, uint8_t *ret_type, struct oc_span *ret) {
    if (rest->len < 2 || rest->p[1] > rest->len - 2) {
        return false;
    }
    *ret_type = rest->p[0];
    *ret = oc_span(rest->p + 2, rest->p[1]);
    *rest = oc_span(ret->p + ret->len, rest->len - 2 - ret->len);
    return true;
}

static void run_node(struct oc_span input) {
    struct oc_replica_env env = {NULL,    now_ns, now_ns, nothing,     nothing,  nothing,   event,
                                 peek,    now_ns, time_s, has_evicted, scan_new, scan_next, nothing,
                                 journal, touch,  now_ns, raise_fence, space};
    struct oc_replica_io io = {NULL, NULL, ask, tell, ask, store, after, hello, save_vote};
    struct oc_replica_config cfg = {.id = oc_span_str("a"),
                                    .addr = oc_span_str("a"),
                                    .tokens = oc_span_str("two 1234"),
                                    .factor = 2,
                                    .heartbeat_timeout_ms = 500,
                                    .remove_after_ms = 1000,
                                    .repair_interval_ms = 1000,
                                    .hint_bytes = 256,
                                    .journal = oc_buf_span(&world.journal),
                                    .vote = oc_buf_span(&world.vote),
                                    .empty = true};
    struct oc_span bytes;
    uint8_t type;

    OC_CHECK(oc_replica_new(&cfg, &env, &io.replica) == 0);
    oc_replica_tick(&io);
    while (next_step(&input, &type, &bytes)) {
        take_step(&io, type, bytes);
    }
    oc_replica_close(io.replica);
    end_save(&io);
    while (world.asks != NULL || world.timer_count > 0) {
        deliver_callbacks(OC_ANSWER_FAILED);
    }
    while (world.greeted_count > 0) {
        oc_replica_hello_done(io.replica, world.greeted[--world.greeted_count], OC_E_UNAVAILABLE,
                              OC_SPAN_EMPTY);
    }
    oc_ref_put(io.layout != NULL ? &io.layout->ref : NULL);
    oc_replica_free(io.replica);
}

/* Frames the record, as one that this node wrote. */
static void add_record(struct oc_buf *j, struct oc_span bytes) {
    struct oc_journal_record own = {.self = oc_seat_key(oc_span_str("a"))};
    size_t start = j->len + 8;

    OC_CHECK(oc_buf_append(j, (uint8_t[8]){0}, 8) == 0 &&
             oc_buf_append(j, bytes.p, bytes.len) == 0 &&
             oc_wire_put(j, 0, OC_WIRE_RECORD, &own) == 0);
    oc_store32(j->data + start - 8, (uint32_t)(j->len - start));
    oc_store32(j->data + start - 4, oc_crc32c(1, j->data + start, j->len - start));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct oc_span bytes;
    uint8_t type;

    world.now_ns = OC_NS_PER_S;
    oc_buf_init(&world.journal, SIZE_MAX);
    oc_buf_init(&world.vote, SIZE_MAX);
    for (struct oc_span rest = oc_span(data, size); next_step(&rest, &type, &bytes);) {
        if (type % STEPS == RECORD) {
            add_record(type / STEPS % 4 == 3 ? &world.vote : &world.journal, bytes);
        }
    }
    OC_CHECK(oc_buf_append(&world.journal, data, size) == 0); /* a damaged end */
    run_node(oc_span(data, size));
    run_node(oc_span(data, size));
    oc_buf_done(&world.journal);
    oc_buf_done(&world.vote);
    return 0;
}
