#include "played.h"

#include <stdio.h>

#include "base/rng.h"
#include "core/replica/members/private.h"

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
    (void)ctx;
    world.fence = fence;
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

/* It never ends, so the node never leads. */
static int save_vote(struct oc_replica_io *io, struct oc_span bytes) {
    (void)io, (void)bytes;
    return 0;
}

static struct oc_hello hello_from(const struct oc_replica *r, uint64_t from,
                                  const struct oc_table *t) {
    return (struct oc_hello){.protocol = OC_HELLO_PROTOCOL,
                             .from = from,
                             .to = r->key,
                             .directory_id = 1,
                             .run = 1,
                             .to_run = oc_desired_row(r->members)->run,
                             .clock = 1,
                             .cluster = t->head.cluster,
                             .epoch = t->head.epoch,
                             .view = t->head.view,
                             .factor = t->head.factor,
                             .lease_ms = LEASE_MS,
                             .flags = OC_HELLO_COPIED | OC_HELLO_QUIET};
}

/* The hello stays in `request`. */
static void greet(struct oc_replica *r, const struct oc_hello *h, struct oc_buf *request) {
    struct oc_buf response;

    oc_buf_init(request, SIZE_MAX);
    oc_buf_init(&response, SIZE_MAX);
    OC_CHECK(oc_wire_put(request, 0, OC_WIRE_HELLO, h) == 0 &&
             oc_replica_hello(r, oc_buf_span(request), &response) == 0);
    oc_buf_done(&response);
}

/* The members have chosen `t` as the next table, with the node's desired row. Frees `t`. */
static void announce(struct oc_replica *r, struct oc_table *t) {
    struct oc_row own = *oc_desired_row(r->members);
    struct oc_buf table;
    struct oc_buf request;

    own.role = OC_ROLE_FULL;
    own.up = own.in_epoch = own.added = own.seated = 1;
    OC_CHECK(oc_table_set(t, &own) != NULL);
    t->head.epoch++;
    oc_table_seal(t);
    struct oc_hello h = hello_from(r, PLAYED_KEY, t);

    oc_buf_init(&table, SIZE_MAX);
    OC_CHECK(oc_table_put(&table, t, t->head.epoch - 1) == 0);
    h.table = oc_buf_span(&table);
    greet(r, &h, &request);
    OC_CHECK(r->members->table->head.view == t->head.view);
    oc_buf_done(&request);
    oc_buf_done(&table);
    oc_table_free(t);
}

void play_presence(struct oc_replica_io *io, enum oc_presence_state presence) {
    struct oc_table *t = oc_table_copy(io->replica->members->table);

    OC_CHECK(t != NULL);
    oc_table_find(t, PLAYED_KEY)->row.presence = presence;
    announce(io->replica, t);
}

static void draw_tokens(struct oc_rng *rng, uint32_t tokens[TOKENS]) {
    for (unsigned i = 0; i < TOKENS; i++) {
        tokens[i] = (uint32_t)oc_rng_next(rng);
    }
}

static void found_cluster(struct oc_replica *r, unsigned members) {
    struct oc_table *t = oc_table_new();
    struct oc_rng rng;
    char id[16];

    OC_CHECK(t != NULL);
    t->head = (struct oc_table_head){.cluster = 1, .factor = 3};
    oc_rng_init(&rng, 1);
    for (unsigned i = 1; i < members; i++) {
        uint32_t tokens[TOKENS];

        draw_tokens(&rng, tokens);
        struct oc_span name = oc_span(id, (size_t)snprintf(id, sizeof id, "n%u", i));
        struct oc_row row = {.id = name,
                             .addr = name,
                             .tokens = oc_span(tokens, sizeof tokens),
                             .directory_id = 1,
                             .run = 1,
                             .role = OC_ROLE_FULL,
                             .wanted_factor = 3,
                             .voter = true,
                             .up = true,
                             .in_epoch = 1,
                             .added = 1,
                             .seated = 1};

        OC_CHECK(oc_table_set(t, &row) != NULL);
    }
    announce(r, t);
}

void play_members(struct oc_replica_io *io) {
    struct oc_replica *r = io->replica;

    for (unsigned tick = 0; tick < SECONDS * 1000 / OC_REPLICA_TICK_MS; tick++) {
        world.now_ns += OC_REPLICA_TICK_MS * OC_NS_PER_MS;
        oc_replica_tick(io);
        while (world.count > 0) {
            struct oc_hello h = hello_from(r, world.sent[--world.count].to, r->members->table);
            struct oc_buf bytes;

            greet(r, &h, &bytes);
            oc_replica_hello_done(r, h.from, 0, oc_buf_span(&bytes));
            oc_buf_done(&bytes);
        }
        if (!oc_self_is_as_desired(r->members)) {
            play_presence(io, OC_PRESENCE_READY);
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
    *io = (struct oc_replica_io){.after = after, .hello = hello, .save_vote = save_vote};
    oc_rng_init(&rng, 2);
    draw_tokens(&rng, tokens);
    OC_CHECK(oc_replica_new(&cfg, &env, &io->replica) == 0);
    found_cluster(io->replica, members);
    play_members(io);
}

void stop_node(struct oc_replica_io *io) {
    oc_ref_put(&io->layout->ref);
    oc_replica_free(io->replica);
}
