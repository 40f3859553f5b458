#include "played.h"

#include <stdio.h>

#include "base/rng.h"

struct played_world world = {.now_ns = OC_NS_PER_S};

static uint64_t now_ns(void *ctx) {
    (void)ctx;
    return world.now_ns;
}

static uint64_t no_entries(void *ctx) {
    (void)ctx;
    return 0;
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

static int journal(void *ctx, struct oc_span bytes, enum oc_journal_mode mode) {
    (void)ctx, (void)mode;
    world.journal_bytes += bytes.len;
    return 0;
}

static void *scan_new(void *ctx, struct oc_span prefix) {
    (void)ctx, (void)prefix;
    return &world;
}

static bool scan_next(void *scan, size_t budget, oc_copy_fn *each, void *arg) {
    (void)scan, (void)budget, (void)each, (void)arg;
    return false;
}

static int after(struct oc_replica_io *io, struct oc_replica_timer *timer, uint64_t ms) {
    (void)io, (void)ms;
    timer->fire(timer);
    return 0;
}

static int hello(struct oc_replica_io *io, const struct oc_seat *to, struct oc_span request) {
    (void)io, (void)to;
    return oc_wire_get(request, OC_WIRE_HELLO, &world.sent[world.count++]);
}

uint64_t greet(struct oc_replica *r, const struct oc_hello *h, struct oc_buf *request) {
    struct oc_buf response;
    struct oc_hello reply;

    oc_buf_init(&response, SIZE_MAX);
    OC_CHECK(oc_wire_put(request, 0, OC_WIRE_HELLO, h) == 0 &&
             oc_replica_hello(r, oc_buf_span(request), &response) == 0 &&
             oc_wire_get(oc_buf_span(&response), OC_WIRE_HELLO, &reply) == 0);
    oc_buf_done(&response);
    return reply.lease_ms;
}

static void draw_tokens(struct oc_rng *rng, uint32_t tokens[TOKENS]) {
    for (unsigned i = 0; i < TOKENS; i++) {
        tokens[i] = (uint32_t)oc_rng_next(rng);
    }
}

static void introduce(struct oc_replica *r, unsigned members) {
    struct oc_hello h = {.to = oc_replica_key(r), .factor = 3, .birth = 1};
    struct oc_buf request;
    struct oc_rng rng;
    char id[16];

    oc_rng_init(&rng, 1);
    oc_buf_init(&request, SIZE_MAX);
    for (unsigned i = 1; i < members; i++) {
        uint32_t tokens[TOKENS];

        draw_tokens(&rng, tokens);
        struct oc_span name = oc_span(id, (size_t)snprintf(id, sizeof id, "n%u", i));
        struct oc_row row = {.id = name,
                             .addr = name,
                             .tokens = oc_span(tokens, sizeof tokens),
                             .birth = 1,
                             .role = OC_ROLE_FULL,
                             .wanted_factor = 3,
                             .voter = true};

        OC_CHECK(oc_wire_put(&request, OC_ROWS_FIELD, OC_WIRE_ROW, &row) == 0);
        h.from = oc_seat_key(name);
    }
    world.lease_ms = greet(r, &h, &request);
    oc_buf_done(&request);
}

void play_members(struct oc_replica_io *io) {
    for (unsigned tick = 0; tick < SECONDS * 1000 / OC_REPLICA_TICK_MS; tick++) {
        world.now_ns += OC_REPLICA_TICK_MS * OC_NS_PER_MS;
        oc_replica_tick(io);
        while (world.count > 0) {
            const struct oc_hello *sent = &world.sent[--world.count];
            struct oc_hello h = {.from = sent->to,
                                 .to = sent->from,
                                 .clock = sent->clock,
                                 .view = sent->view,
                                 .factor = 3,
                                 .birth = 1,
                                 .lease_ms = world.lease_ms,
                                 .flags = OC_HELLO_COPIED | OC_HELLO_QUIET | OC_HELLO_ALL_UP};
            struct oc_buf bytes;

            oc_buf_init(&bytes, SIZE_MAX);
            world.last_hello = h;
            world.lease_ms = greet(io->replica, &h, &bytes);
            oc_replica_hello_done(io->replica, h.from, 0, oc_buf_span(&bytes));
            oc_buf_done(&bytes);
        }
    }
}

void start_node(struct oc_replica_io *io, unsigned members) {
    static uint32_t tokens[TOKENS];
    struct oc_rng rng;
    struct oc_replica_env env = {NULL,
                                 now_ns,
                                 now_ns,
                                 nothing,
                                 nothing,
                                 nothing,
                                 event,
                                 .newest_seq = no_entries,
                                 .newest_put = no_entries,
                                 .raise_fence = raise_fence,
                                 .scan_new = scan_new,
                                 .scan_next = scan_next,
                                 .scan_free = nothing,
                                 .journal = journal};
    struct oc_replica_config cfg = {.id = oc_span_str("n0"),
                                    .addr = oc_span_str("n0"),
                                    .tokens = oc_span(tokens, sizeof tokens),
                                    .factor = 3,
                                    .heartbeat_timeout_ms = 60000,
                                    .empty = true};

    world.count = 0;
    *io = (struct oc_replica_io){.after = after, .hello = hello};
    oc_rng_init(&rng, 2);
    draw_tokens(&rng, tokens);
    OC_CHECK(oc_replica_new(&cfg, &env, &io->replica) == 0);
    introduce(io->replica, members);
    play_members(io);
}

void stop_node(struct oc_replica_io *io) {
    oc_ref_put(&io->layout->ref);
    oc_replica_free(io->replica);
}
