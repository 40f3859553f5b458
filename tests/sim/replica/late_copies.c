/* A node that has invalidated its entries refuses the copies that were sent before that. */
#include "played.h"

static const char key[] = "key";

static void on_answer(struct oc_ask *ask) {
    OC_CHECK(ask->reply.answer == OC_ANSWER_DONE);
}

static void overflow_hints(struct oc_replica_io *io) {
    struct oc_ask ask = {
        .item = {.op = OC_ITEM_DIRTY, .from = world.last_hello.from, .stamp = 1},
        .done = on_answer,
    };

    oc_replica_serve(io, &ask);
}

static struct oc_push_header send_copy(struct oc_replica_io *io) {
    world.now_ns += OC_NS_PER_MS;
    return oc_replica_push_header(io->replica, oc_span_str(key), 1);
}

static int receive(struct oc_replica_io *io, struct oc_push_header header) {
    uint64_t ignore_through;
    uint64_t fence;
    unsigned ticket;
    int rc = oc_replica_receive(io, oc_span_str(key), 1, &header, &ignore_through, &fence, &ticket);

    if (rc == 0) {
        oc_replica_received(io->replica, ticket);
    }
    return rc;
}

int main(void) {
    struct oc_replica_io io;

    start_node(&io, 2);
    struct oc_push_header early = send_copy(&io);

    OC_CHECK(receive(&io, early) == 0);
    world.now_ns += OC_NS_PER_MS;
    overflow_hints(&io);
    OC_CHECK(receive(&io, early) == OC_E_UNAVAILABLE);
    OC_CHECK(receive(&io, send_copy(&io)) == 0);
    stop_node(&io);
    return 0;
}
