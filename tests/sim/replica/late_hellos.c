/* A hello with another view ends the lease of its sender, unless it is older than that lease. */
#include "played.h"

struct sender {
    uint64_t birth, run;
    bool earlier; /* than the hello that got the lease, by its clock */
};

/* For half a lease. */
static void cut_off_members(struct oc_replica_io *io) {
    for (uint64_t ms = 0; ms < world.lease_ms / 2; ms += OC_REPLICA_TICK_MS) {
        world.now_ns += OC_REPLICA_TICK_MS * OC_NS_PER_MS;
        oc_replica_tick(io);
        while (world.count > 0) {
            oc_replica_hello_done(io->replica, world.sent[--world.count].to, OC_E_UNAVAILABLE,
                                  OC_SPAN_EMPTY);
        }
    }
}

/* Whether writes still wait for the lease of the member, whose birth is 1 and whose run is 0. */
static bool lease_outlasts_hello(struct sender sender) {
    struct oc_replica_io io;
    struct oc_buf request;

    start_node(&io, 2);
    struct oc_hello h = world.last_hello;

    h.view++;
    h.birth = sender.birth;
    h.run = sender.run;
    h.clock = sender.earlier ? h.clock - 1 : h.clock + 1;
    oc_buf_init(&request, SIZE_MAX);
    OC_CHECK(greet(io.replica, &h, &request) == 0);
    oc_buf_done(&request);
    cut_off_members(&io);
    const struct oc_layout *l = oc_replica_layout(&io);
    unsigned member = l->members[0].seat->key == h.from ? 0 : 1;
    bool lasts = l->members[member].lease_ends_ns > world.now_ns;

    OC_CHECK(!l->members[member].up);
    stop_node(&io);
    return lasts;
}

int main(void) {
    OC_CHECK(!lease_outlasts_hello((struct sender){.birth = 1}));
    OC_CHECK(!lease_outlasts_hello((struct sender){.birth = 1, .run = 1})); /* a restart */
    OC_CHECK(lease_outlasts_hello((struct sender){.birth = 1, .earlier = true}));
    OC_CHECK(lease_outlasts_hello((struct sender){.birth = 1, .run = 1, .earlier = true}));
    OC_CHECK(lease_outlasts_hello((struct sender){.birth = 0, .run = 1})); /* an older twin */
    return 0;
}
