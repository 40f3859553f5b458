/* A node that has invalidated its entries, or declined a later copy, refuses the copies that were
 * sent before that. */
#include "core/replica/members/private.h"
#include "played.h"

static const char key[] = "key";

static void on_answer(struct oc_ask *ask) {
    OC_CHECK(ask->reply.answer == OC_ANSWER_DONE);
}

static void overflow_hints(struct oc_replica_io *io) {
    struct oc_ask ask = {
        .item = {.op = OC_ITEM_DIRTY, .from = PLAYED_KEY, .stamp = 1},
        .done = on_answer,
    };

    oc_replica_serve(io, &ask);
}

static struct oc_push_header send_copy(struct oc_replica_io *io) {
    world.now_ns += OC_NS_PER_MS;
    return oc_replica_push_header(io->replica, oc_span_str(key), 1);
}

static uint64_t admitted_fence;

static int receive(struct oc_replica_io *io, struct oc_push_header header) {
    uint64_t ignore_through;
    unsigned ticket;
    int rc = oc_replica_receive(io, oc_span_str(key), 1, &header, &ignore_through, &admitted_fence,
                                &ticket);

    if (rc == 0) {
        oc_replica_received(io->replica, ticket);
    }
    return rc;
}

static struct oc_store_space no_space(void *ctx) {
    (void)ctx;
    return (struct oc_store_space){0};
}

static bool no_entry(void *ctx, struct oc_span name, struct oc_copy *ret) {
    (void)ctx;
    (void)name;
    (void)ret;
    return false;
}

static bool never(void *ctx) {
    (void)ctx;
    return false;
}

static void ignore_answer(struct oc_ask *ask) {
    (void)ask;
}

static uint64_t offer_later_copy(struct oc_replica_io *io, enum oc_item_op op) {
    struct oc_ask ask = {
        .item = {.op = op, .key = oc_span_str(key), .kind = OC_COPY_VALUE, .stamp = 2, .len = 9},
        .done = ignore_answer,
    };

    oc_replica_serve(io, &ask);
    return ask.reply.answer;
}

static void check_decline(void) {
    struct oc_replica_io io;

    start_node(&io, 2);
    io.replica->env.space = no_space;
    io.replica->env.peek = no_entry;
    io.replica->env.has_evicted = never;
    struct oc_push_header early = send_copy(&io);

    OC_CHECK(offer_later_copy(&io, OC_ITEM_OFFER) == OC_ANSWER_LATER);
    oc_replica_tick(&io); /* counts the entries */
    OC_CHECK(offer_later_copy(&io, OC_ITEM_OFFER) == OC_ANSWER_DONE);
    OC_CHECK(offer_later_copy(&io, OC_ITEM_REPAIR) == OC_ANSWER_DONE);
    OC_CHECK(receive(&io, early) == OC_E_UNAVAILABLE);
    OC_CHECK(receive(&io, send_copy(&io)) == 0);
    stop_node(&io);
}

/* The room of a removed entry is spent once, even if the store does not report it as free. */
static void check_refill(void) {
    struct oc_replica_io io;
    struct oc_replica_item item = {.op = OC_ITEM_OFFER, .key = oc_span_str(key), .len = 9};

    start_node(&io, 2);
    struct oc_replica *r = io.replica;

    r->env.space = no_space;
    r->env.peek = no_entry;
    overflow_hints(&io);
    play_presence(&io, OC_PRESENCE_READY);
    oc_replica_tick(&io);
    OC_CHECK(oc_room_admit(r, &item, &r->claims[0]) == OC_ANSWER_LATER);
    oc_room_note_removal(r, item.len);
    oc_room_tick(r);
    OC_CHECK(oc_room_admit(r, &item, &r->claims[0]) == OC_ANSWER_WANT);
    OC_CHECK(oc_room_admit(r, &item, &r->claims[1]) == OC_ANSWER_DONE);
    stop_node(&io);
}

static uint64_t entry_stamp;

static bool one_entry(void *ctx, struct oc_span name, struct oc_copy *ret) {
    (void)ctx;
    (void)name;
    *ret = (struct oc_copy){.stamp = entry_stamp};
    return true;
}

/* A forwarded write fails only if it is late, and would replace a later one. */
static void check_late_forward(void) {
    struct oc_replica_io io;

    start_node(&io, 2);
    io.replica->env.peek = one_entry;
    OC_CHECK(oc_replica_layout(&io) != NULL);
    uint64_t sent_at = oc_replica_clock(io.replica);

    world.now_ns += (LEASE_MS / 2 - 1) * OC_NS_PER_MS;
    entry_stamp = oc_replica_clock(io.replica);
    OC_CHECK(!oc_replica_is_overtaken(&io, oc_span_str(key), sent_at));
    world.now_ns += 2 * OC_NS_PER_MS;
    OC_CHECK(oc_replica_is_overtaken(&io, oc_span_str(key), sent_at));
    entry_stamp = sent_at - 1;
    OC_CHECK(!oc_replica_is_overtaken(&io, oc_span_str(key), sent_at));
    stop_node(&io);
}

int main(void) {
    struct oc_replica_io io;

    start_node(&io, 2);
    struct oc_push_header early = send_copy(&io);

    OC_CHECK(receive(&io, early) == 0);
    world.now_ns += OC_NS_PER_MS;
    overflow_hints(&io);
    OC_CHECK(world.fence > admitted_fence); /* so the store refuses what is on its way there */
    OC_CHECK(receive(&io, early) == OC_E_UNAVAILABLE);
    OC_CHECK(receive(&io, send_copy(&io)) == 0);
    stop_node(&io);
    check_decline();
    check_refill();
    check_late_forward();
    return 0;
}
