/* The requester's lanes. A read is cut into parts, one for each lane. Bytes are received into the
 * loop's buffer, which stays in the CPU cache, and checksummed on their way from there to the pool.
 * That is faster than letting the kernel write to the cold pool and reading it again. */
#include <stdio.h>
#include <stdlib.h>

#include "base/log.h"
#include "base/minmax.h"
#include "base/plant.h"
#include "base/stream_copy.h"
#include "core/kv/member/member.h"
#include "core/kv/ticket/speed.h"
#include "kv/transfer/tcp.h"

#define CHECK_MS 50u /* how soon a silent lane sees that its read is cancelled */
/* Opened ahead of the first read. Only large reads need more, and open them. */
#define PREPARED_LANES 8u
#define IDLE_LANES_MAX 64u /* of one thread */

struct receive_lane {
    struct oc_list link; /* in the thread's `idle` while it has no part */
    struct oc_list serial_link;
    struct oc_kv_tcp_thread *thread;
    char addr[OC_KV_ADDR_BYTES], node_id[OC_KV_NODE_ID_MAX + 1];
    struct oc_kv_uuid source;
    unsigned reloads; /* the transport's, when the lane was made */
    struct oc_connect *connect;
    struct oc_tcp *tcp;
    bool ready;        /* connected, and past the TLS handshake */
    bool has_timers;   /* oc_tcp_shorten_timers has been called */
    bool may_be_stale; /* it has idled since its last byte, so the source may have closed it */
    struct oc_timer timer;
    struct oc_kv_read_part *part;
    uint64_t silent_ms; /* counted in checks, so a pause of this process does not count */
};

/* ---- parts ---- */

static void read_done(struct oc_letter *letter) {
    struct oc_kv_read *read = OC_CONTAINER(letter, struct oc_kv_read, letter);
    size_t verified = 0;
    int code = 0;

    read->parts[0].thread->tcp->running_parts -= read->part_count;
    for (unsigned i = 0; i < read->part_count && code == 0; i++) {
        code = read->parts[i].code;
    }
    while (verified < read->count && atomic_load(&read->complete[verified])) {
        verified++;
    }
    OC_CHECK(code != 0 || verified == read->count);
    read->done(read, verified, code);
}

static void part_end(struct oc_kv_read_part *part, int code) {
    struct oc_kv_read *read = part->read;
    struct oc_loop *control = part->thread->tcp->control;

    part->code = code;
    if (atomic_fetch_sub(&read->running, 1) == 1) {
        read->letter.fn = read_done;
        oc_loop_post(control, &read->letter);
    }
}

/* ---- lanes ---- */

static void leave_idle(struct receive_lane *l) {
    if (!oc_list_empty(&l->link)) {
        oc_list_remove(&l->link);
        l->thread->idle_count--;
    }
}

/* Returns the parts that were waiting for the lane. */
static struct oc_kv_read_part *end_lane_part(struct receive_lane *l, int code) {
    struct oc_kv_read_part *next = l->part->next;

    oc_list_remove(&l->serial_link);
    part_end(OC_TAKE(l->part), code);
    return next;
}

static void detach(struct receive_lane *l, int code) {
    leave_idle(l);
    oc_timer_done(&l->timer);
    for (struct oc_kv_read_part *p = l->part != NULL ? end_lane_part(l, code) : NULL, *next;
         p != NULL; p = next) {
        next = p->next;
        part_end(p, code == OC_E_DEADLINE ? code : OC_E_UNAVAILABLE);
    }
}

static void fail(struct receive_lane *l, int code) {
    if (l->tcp != NULL) {
        oc_tcp_close(l->tcp, true); /* no byte is read after this */
        detach(l, code);
        return;
    }
    if (l->connect != NULL) {
        oc_tcp_connect_cancel(l->connect);
    }
    detach(l, code);
    free(l);
}

static void start_part(struct oc_letter *letter);

static void restart_parts(struct oc_kv_read_part *p) {
    for (struct oc_kv_read_part *next; p != NULL; p = next) {
        next = OC_TAKE(p->next);
        if (atomic_load(&p->read->cancelled)) {
            part_end(p, OC_E_DEADLINE);
        } else {
            start_part(&p->letter);
        }
    }
}

/* Only the lane's current part is given up. Those that wait for it move to another lane. */
static void abandon_part(struct receive_lane *l) {
    struct oc_kv_read_part *waiting = OC_TAKE(l->part->next);

    fail(l, OC_E_DEADLINE);
    restart_parts(waiting);
}

/* The connection has ended. A request that may have crossed the source's closing of an idle lane is
 * sent again. Each retry uses up such a lane, so the last one is on a new connection. */
static void lose(struct receive_lane *l) {
    struct oc_kv_read_part *unanswered = NULL;

    if (l->may_be_stale) {
        oc_list_remove(&l->serial_link);
        unanswered = OC_TAKE(l->part);
    }
    fail(l, OC_E_UNAVAILABLE);
    restart_parts(unanswered);
}

static void on_timer(struct oc_timer *timer) {
    struct receive_lane *l = OC_CONTAINER(timer, struct receive_lane, timer);

    l->silent_ms += CHECK_MS;
    if (l->part == NULL || l->silent_ms > l->thread->tcp->retry_ms) {
        fail(l, OC_E_DEADLINE);
    } else if (atomic_load(&l->part->read->cancelled) ||
               oc_loop_now(timer->loop).mono_ns > l->part->read->deadline_ns) {
        abandon_part(l);
    }
}

static void log_lane_limit(const struct oc_kv_tcp *tcp) {
    oc_log_limited(OC_LOG_WARN, "reads from peers have reached their limit on connections",
                   OC_F_U64("connections", tcp->max_lanes),
                   OC_F_STR("advice", "raise the limit on open files (ulimit -n)"));
}

static void become_idle(struct receive_lane *l) {
    struct oc_kv_tcp_thread *thread = l->thread;

    uint64_t most = oc_max(thread->tcp->max_lanes / thread->tcp->thread_count, 1);

    if (thread->idle_count == oc_min(most, IDLE_LANES_MAX)) {
        if (most < IDLE_LANES_MAX) {
            log_lane_limit(thread->tcp);
        }
        fail(OC_CONTAINER(thread->idle.next, struct receive_lane, link), 0);
    }
    oc_list_push_back(&thread->idle, &l->link);
    thread->idle_count++;
    l->may_be_stale = true;
    if (oc_timer_start(&l->timer, OC_KV_LANE_IDLE_MS, 0) != 0) {
        fail(l, 0);
    }
}

static void send_request(struct receive_lane *l) {
    struct oc_kv_read_request request = {.magic = OC_KV_READ_MAGIC,
                                         .version = OC_KV_READ_VERSION,
                                         .features = OC_KV_PEER_FEATURES,
                                         .token = l->part->read->token,
                                         .first = l->part->first,
                                         .count = l->part->count,
                                         .ack_ms = l->thread->tcp->ack_ms};
    const struct iovec iov = {&request, sizeof request};

    if (l->part->read->stripes > 1) {
        request.from = l->part->stripe.from;
        request.to = l->part->stripe.to;
    }
    if (!l->has_timers) {
        l->has_timers = true;
        oc_tcp_shorten_timers(l->tcp, request.ack_ms, l->part->read->source_ack_ms);
    }
    /* The socket's send buffer is empty, so it takes all or has failed. */
    if (oc_tcp_try_writev(l->tcp, &iov, 1) != (int64_t)sizeof request) {
        lose(l);
    }
}

static void begin_part(struct receive_lane *l, struct oc_kv_read_part *part) {
    l->part = part;
    l->silent_ms = 0;
    if (part->read->series != 0) {
        oc_list_push_back(&l->thread->serial, &l->serial_link);
    }
    if (oc_timer_start(&l->timer, CHECK_MS, CHECK_MS) != 0) {
        fail(l, OC_E_UNAVAILABLE);
    } else if (l->ready) {
        send_request(l);
    }
}

/* The lane that brings a block's last stripe verifies the slots that its stripes share. */
static bool end_stripe(struct oc_kv_read *read, size_t block) {
    uint32_t sum = 0;

    if (atomic_fetch_sub(&read->stripes_left[block], 1) > 1) {
        return true;
    }
    for (size_t i = block * read->stripes; i < (block + 1) * read->stripes; i++) {
        if (!oc_stripe_join(&read->parts[i].stripe, &sum)) {
            return false;
        }
    }
    atomic_store(&read->complete[block], true);
    return true;
}

/* Takes bytes up to the end of the current slot or stripe. False if a checksum is wrong. */
static bool consume(struct oc_kv_read_part *p, struct oc_span *bytes) {
    size_t block = p->first + p->arrived;
    const struct oc_kv_block *b = p->read->blocks[block];
    const struct oc_stripe_slots slots = {b->ns->slot_offsets, b->crcs};
    struct oc_stripe *s = &p->stripe;
    size_t n = oc_min(bytes->len, oc_stripe_run(s, slots));

    s->crc = oc_stream_copy_crc32c(s->crc, p->thread->tcp->pool->base + b->extent.offset + s->at,
                                   bytes->p, n);
    *bytes = oc_span(bytes->p + n, bytes->len - n);
    if (!oc_stripe_advance(s, slots, n) && !OC_PLANT(KV_NO_VERIFY)) {
        return false;
    }
    if (s->at < s->to) {
        return true;
    }
    p->arrived++;
    if (p->read->stripes > 1) {
        return end_stripe(p->read, block);
    }
    oc_stripe_init(s, b->ns->block_bytes, 0, 1);
    atomic_store(&p->read->complete[block], true);
    return true;
}

static void on_read(void *user, struct oc_span bytes) {
    struct receive_lane *l = user;

    if (l->part == NULL) {
        fail(l, 0);
        return;
    }
    l->silent_ms = 0;
    l->may_be_stale = false;
    atomic_fetch_add_explicit(&l->part->read->received_bytes, bytes.len, memory_order_relaxed);
    oc_kv_count(l->thread->tcp->metrics, OC_KV_T_RECEIVED_BYTES, 0, (int64_t)bytes.len);
    if (l->part->read->stripes > 1) {
        oc_kv_count(l->thread->tcp->metrics, OC_KV_T_STRIPED_BYTES, 0, (int64_t)bytes.len);
    }
    while (bytes.len > 0 && l->part->arrived < l->part->count) {
        if (!consume(l->part, &bytes)) {
            fail(l, OC_E_DATA_LOSS);
            return;
        }
    }
    if (l->part->arrived < l->part->count) {
        return;
    }
    if (bytes.len > 0) {
        fail(l, 0); /* the blocks are good, but the source is out of step */
        return;
    }
    struct oc_kv_read_part *next = end_lane_part(l, 0);
    if (next != NULL) {
        l->may_be_stale = true; /* for the source it idles until the request arrives */
        begin_part(l, next);
    } else {
        become_idle(l);
    }
}

static void on_ended(void *user, int code) {
    struct receive_lane *l = user;
    const char *why = l->thread->tcp->client_tls != NULL ? oc_tcp_tls_error(l->tcp) : NULL;

    (void)code; /* an orderly end in the middle of a read is a failure too */
    if (why != NULL) {
        oc_log_limited(OC_LOG_WARN, "TLS to a peer's transfer port failed",
                       OC_F_STR("node_id", l->node_id), OC_F_STR("reason", why));
    }
    lose(l);
}

static void on_ready(void *user) {
    struct receive_lane *l = user;

    l->ready = true;
    if (l->part != NULL) {
        send_request(l);
    }
}

static void on_closed(void *user) {
    detach(user, OC_E_UNAVAILABLE);
    free(user);
}

static void on_connected(void *arg, struct oc_tcp *tcp, const struct oc_error *err) {
    static const struct oc_tcp_events events = {
        .read = on_read, .drained = on_ready, .ended = on_ended, .closed = on_closed};
    struct receive_lane *l = arg;
    struct oc_tls *tls = l->thread->tcp->client_tls;

    l->connect = NULL;
    if (tcp == NULL) {
        fail(l, err->code == OC_E_DEADLINE ? OC_E_DEADLINE : OC_E_UNAVAILABLE);
        return;
    }
    l->tcp = tcp;
    int r = tls != NULL ? oc_tcp_secure(tcp, tls, l->node_id) : 0;
    oc_tcp_set_user(tcp, &events, l);
    oc_tcp_read_start(tcp);
    if (r != 0) {
        fail(l, OC_E_UNAVAILABLE);
    } else if (tls != NULL) {
        oc_tcp_want_write(tcp);
    } else {
        on_ready(l);
    }
}

/* A lane that may not be used stays idle until its timer closes it. One that was opened for an
 * earlier incarnation may lead to whoever had the address in between, who must get no token. */
static bool leads_to(struct receive_lane *l, const char *addr, const char *node_id,
                     const struct oc_kv_uuid *source) {
    const struct oc_kv_tcp *tcp = l->thread->tcp;

    return strcmp(l->addr, addr) == 0 && oc_kv_uuid_equal(&l->source, source) &&
           (tcp->client_tls == NULL ||
            (l->reloads == atomic_load(&tcp->reloads) &&
             (l->ready ? oc_tcp_peer_is(l->tcp, node_id) : strcmp(l->node_id, node_id) == 0)));
}

/* An idle lane to `addr`, or a new one that is connecting. NULL on failure. */
static struct receive_lane *take_lane(struct oc_kv_tcp_thread *thread, const char *addr,
                                      const char *node_id, const struct oc_kv_uuid *source) {
    for (struct oc_list *it = thread->idle.prev; it != &thread->idle; it = it->prev) {
        struct receive_lane *idle = OC_CONTAINER(it, struct receive_lane, link);

        if (leads_to(idle, addr, node_id, source)) {
            leave_idle(idle);
            return idle;
        }
    }
    struct receive_lane *l = calloc(1, sizeof *l);
    if (l == NULL || oc_tcp_connect(thread->loop, addr, thread->tcp->retry_ms, on_connected, l,
                                    &l->connect) != 0) {
        free(l);
        return NULL;
    }
    l->thread = thread;
    l->source = *source;
    (void)snprintf(l->addr, sizeof l->addr, "%s", addr);
    (void)snprintf(l->node_id, sizeof l->node_id, "%s", node_id);
    l->reloads = atomic_load(&thread->tcp->reloads);
    oc_list_init(&l->link);
    oc_list_init(&l->serial_link);
    oc_timer_init(&l->timer, thread->loop, on_timer);
    return l;
}

/* False if no lane works on its series. */
static bool follow_series(struct oc_kv_read_part *part) {
    const struct oc_kv_read *read = part->read;

    oc_list_each (it, &part->thread->serial) {
        struct receive_lane *l = OC_CONTAINER(it, struct receive_lane, serial_link);
        struct oc_kv_read_part *last = l->part;
        bool wanted = !atomic_load(&last->read->cancelled);

        if (last->read->series != read->series ||
            !leads_to(l, read->addr, read->node_id, &read->source)) {
            continue;
        }
        while (last->next != NULL) {
            last = last->next;
            wanted = wanted && !atomic_load(&last->read->cancelled);
        }
        if (wanted) {
            last->next = part;
            return true;
        }
    }
    return false;
}

static void start_part(struct oc_letter *letter) {
    struct oc_kv_read_part *part = OC_CONTAINER(letter, struct oc_kv_read_part, letter);

    if (part->read->series != 0 && follow_series(part)) {
        return;
    }
    struct receive_lane *l =
        take_lane(part->thread, part->read->addr, part->read->node_id, &part->read->source);
    if (l == NULL) {
        part_end(part, OC_E_UNAVAILABLE);
    } else {
        begin_part(l, part);
    }
}

/* ---- from the control loop ---- */

/* Sets `stripes` and `part_count`, for at most so many lanes. */
static void divide(struct oc_kv_read *read, uint64_t lanes) {
    uint64_t bytes = read->count * read->blocks[0]->ns->block_bytes;
    uint64_t worth = bytes / oc_speed_part_bytes(bytes);

    read->stripes = (unsigned)oc_max(oc_min(read->stripes, lanes / read->count), 1);
    if (read->stripes > 1) {
        read->part_count = read->stripes * (unsigned)read->count;
    } else {
        read->part_count = (unsigned)oc_min(oc_min(lanes, read->count), oc_max(worth, 1));
    }
}

static void init_part(struct oc_kv_read *read, unsigned i, struct oc_kv_tcp_thread *thread) {
    struct oc_kv_read_part *p = &read->parts[i];

    *p = (struct oc_kv_read_part){.letter = {.fn = start_part},
                                  .read = read,
                                  .thread = thread,
                                  .first = (uint32_t)(read->count * i / read->part_count)};
    if (read->stripes > 1) {
        p->count = 1;
        atomic_init(&read->stripes_left[p->first], read->stripes);
    } else {
        p->count = (uint32_t)(read->count * (i + 1) / read->part_count) - p->first;
    }
    oc_stripe_init(&p->stripe, read->blocks[0]->ns->block_bytes, i % read->stripes, read->stripes);
}

void oc_kv_tcp_read(struct oc_kv_transport *t, struct oc_kv_read *read) {
    struct oc_kv_tcp *tcp = OC_CONTAINER(t, struct oc_kv_tcp, transport);
    uint64_t spare = oc_max(oc_excess(2 * (uint64_t)tcp->max_lanes, tcp->running_parts), 1);
    bool is_small = read->count * read->blocks[0]->ns->block_bytes < OC_SPEED_PART_BYTES;

    divide(read, tcp->thread_count);
    if (read->part_count > spare) {
        log_lane_limit(tcp);
        divide(read, spare);
    }
    tcp->running_parts += read->part_count;
    atomic_init(&read->running, read->part_count);
    for (unsigned i = 0; i < read->part_count; i++) {
        init_part(read, i, &tcp->threads[(tcp->next_thread + i) % tcp->thread_count]);
    }
    for (unsigned i = 0; i < read->part_count; i++) {
        oc_loop_post(read->parts[i].thread->loop, &read->parts[i].letter);
    }
    /* Small reads stay on the same threads, whose lanes are open. Large ones take turns. */
    if (!is_small) {
        tcp->next_thread += read->part_count;
    }
}

struct preparation {
    struct oc_letter letter;
    struct oc_kv_tcp_thread *thread;
    char addr[OC_KV_ADDR_BYTES], node_id[OC_KV_NODE_ID_MAX + 1];
    struct oc_kv_uuid source;
};

static void prepare(struct oc_letter *letter) {
    struct preparation *p = OC_CONTAINER(letter, struct preparation, letter);
    struct receive_lane *l = take_lane(p->thread, p->addr, p->node_id, &p->source);

    if (l != NULL) {
        become_idle(l);
    }
    free(p);
}

uint16_t oc_kv_tcp_attach(struct oc_kv_transport *t, const struct oc_kv_member *source,
                          const Orbitkv__V1__OpenTransferWindowReply *reply) {
    struct oc_kv_tcp *tcp = OC_CONTAINER(t, struct oc_kv_tcp, transport);

    for (unsigned i = 0; i < tcp->thread_count && i < PREPARED_LANES; i++) {
        struct preparation *p = malloc(sizeof *p);

        if (p != NULL) {
            *p = (struct preparation){
                .letter = {.fn = prepare},
                .source = source->incarnation,
                .thread = &tcp->threads[(tcp->next_thread + i) % tcp->thread_count]};
            oc_kv_addr_at_port(source->endpoint, (uint16_t)reply->tcp_port, p->addr);
            memcpy(p->node_id, source->node_id, sizeof p->node_id);
            oc_loop_post(p->thread->loop, &p->letter);
        }
    }
    return (uint16_t)reply->tcp_port;
}
