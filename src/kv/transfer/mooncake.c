/* One thread submits and polls all batches, and others open segments. A read becomes one batch with
 * a task for each block. It ends only when Mooncake has accepted freeing that batch: no status,
 * error or timeout proves that the other tasks have stopped. */
#include "kv/transfer/mooncake.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/timerfd.h>
#include <unistd.h>

#include "base/log.h"
#include "base/minmax.h"
#include "io/activity.h"
#include "server/workers.h"

#define PEER_TASKS_MAX 1024u /* Mooncake fails the requests beyond this */
#define PEERS_MAX      256u  /* idle ones are forgotten beyond this */
#define OPENERS        8u
/* There is nothing to wait on. The pause between polls is an eighth of the time without progress,
 * within these limits. */
#define POLL_NS_MIN UINT64_C(50000)
#define POLL_NS_MAX UINT64_C(20000000)

struct mooncake {
    struct oc_kv_transport transport;
    const struct oc_te *te;
    const struct oc_kv_verifier *verifier;
    struct oc_workers *thread;
    struct oc_movers *openers;
    /* The rest belongs to that thread. */
    struct oc_loop *loop;
    int timer;
    struct oc_fd_watch *watch;
    struct oc_list batches; /* oldest first */
    struct oc_list peers;   /* least recently used first */
    size_t peer_count;
    uint64_t progress_ns;
};

/* One incarnation of a source. A handle outlives its process and would reach the next one. */
struct source_segment {
    struct oc_list link;
    struct mooncake *m;
    struct oc_kv_uuid incarnation;
    char addr[OC_KV_ADDR_BYTES];
    enum { CLOSED, OPENING, OPEN } state;
    int32_t segment;
    struct oc_job open;
    size_t batches, tasks;
};

struct transfer_batch {
    struct oc_list link;
    struct oc_letter letter;
    struct mooncake *m;
    struct source_segment *peer;
    struct oc_kv_verification verification;
    bool submitted;
    uint64_t id;
    size_t completed; /* leading tasks */
    uint64_t partial; /* bytes of the next one */
    int code;
};

static void poll_batches(void *arg);

/* ---- the end of a batch ---- */

static void on_verified(struct oc_kv_verification *v, size_t verified, int code) {
    struct oc_kv_read *read = v->read;

    free(OC_CONTAINER(v, struct transfer_batch, verification));
    read->done(read, verified, code);
}

/* On the control loop. COMPLETED does not say whose bytes came, so every block is checked. */
static void report(struct oc_letter *letter) {
    struct transfer_batch *b = OC_CONTAINER(letter, struct transfer_batch, letter);

    if (b->code == 0) {
        oc_kv_verify(&b->verification);
    } else {
        on_verified(&b->verification, 0, b->code);
    }
}

static void batch_end(struct transfer_batch *b, int code) {
    if (b->peer != NULL) {
        b->peer->batches--;
        b->peer->tasks -= b->submitted ? b->verification.read->count : 0;
    }
    oc_list_remove(&b->link);
    b->code = code;
    b->letter.fn = report;
    oc_loop_post(b->m->verifier->control, &b->letter);
}

/* ---- peers ---- */

static void open_segment(struct oc_job *job) {
    struct source_segment *p = OC_CONTAINER(job, struct source_segment, open);

    p->segment = p->m->te->api.openSegmentNoCache(p->m->te->engine, p->addr);
}

static void on_opened(struct oc_job *job) {
    struct source_segment *p = OC_CONTAINER(job, struct source_segment, open);

    p->state = p->segment >= 0 ? OPEN : CLOSED;
    if (p->state == CLOSED) {
        oc_log_limited(OC_LOG_WARN, "cannot reach a peer's Mooncake port",
                       OC_F_STR("addr", p->addr));
    }
    poll_batches(p->m);
}

static struct source_segment *peer_get(struct mooncake *m, const struct oc_kv_read *read) {
    struct source_segment *found = NULL;

    oc_list_each_safe (it, tmp, &m->peers) {
        struct source_segment *p = OC_CONTAINER(it, struct source_segment, link);

        if (oc_kv_uuid_equal(&p->incarnation, &read->source)) {
            found = p;
            oc_list_remove(it);
        } else if (m->peer_count > PEERS_MAX && p->batches == 0 && p->state != OPENING) {
            oc_list_remove(it);
            m->peer_count--;
            free(p);
        }
    }
    if (found == NULL && (found = calloc(1, sizeof *found)) != NULL) {
        found->m = m;
        found->incarnation = read->source;
        memcpy(found->addr, read->addr, sizeof found->addr);
        m->peer_count++;
    }
    if (found != NULL) {
        oc_list_push_back(&m->peers, &found->link);
    }
    return found;
}

/* ---- batches ---- */

static void submit(struct transfer_batch *b) {
    OC_DEVICE_CALL();
    const struct oc_te *te = b->m->te;
    const struct oc_kv_read *read = b->verification.read;
    struct oc_te_request requests[OC_TICKET_KEYS];

    b->id = te->api.allocateBatchID(te->engine, read->count);
    if (b->id == OC_TE_INVALID_BATCH) {
        batch_end(b, OC_E_UNAVAILABLE);
        return;
    }
    for (size_t i = 0; i < read->count; i++) {
        const struct oc_kv_block *block = read->blocks[i];

        requests[i] =
            (struct oc_te_request){OC_TE_READ, b->m->verifier->pool + block->extent.offset,
                                   b->peer->segment, read->addresses[i], block->ns->block_bytes};
    }
    b->submitted = true;
    b->peer->tasks += read->count;
    b->m->progress_ns = oc_mono_ns();
    /* A submission that fails may still have started some of the tasks. */
    if (te->api.submitTransfer(te->engine, b->id, requests, read->count) != 0) {
        b->code = OC_E_UNAVAILABLE;
    }
}

static void note_progress(struct transfer_batch *b, uint64_t bytes) {
    if (bytes > b->partial) {
        atomic_fetch_add_explicit(&b->verification.read->received_bytes, bytes - b->partial,
                                  memory_order_relaxed);
        oc_kv_count(b->m->verifier->metrics, OC_KV_T_RECEIVED_BYTES, 0,
                    (int64_t)(bytes - b->partial));
        b->partial = bytes;
        b->m->progress_ns = oc_mono_ns();
    }
}

static void poll_tasks(struct transfer_batch *b) {
    OC_DEVICE_CALL();
    const struct oc_te *te = b->m->te;
    const struct oc_kv_read *read = b->verification.read;
    uint64_t block_bytes = read->blocks[0]->ns->block_bytes;
    struct oc_te_status s;

    while (b->code == 0 && b->completed < read->count) {
        if (te->api.getTransferStatus(te->engine, b->id, b->completed, &s) != 0 ||
            (s.status != OC_TE_COMPLETED && s.status != OC_TE_WAITING &&
             s.status != OC_TE_PENDING)) {
            b->code = OC_E_UNAVAILABLE;
        } else if (s.status == OC_TE_COMPLETED) {
            note_progress(b, block_bytes);
            b->partial = 0;
            b->completed++;
        } else {
            note_progress(b, s.transferred_bytes < block_bytes ? s.transferred_bytes : block_bytes);
            return;
        }
    }
    /* Mooncake counts a task as finished only after its status was asked for. */
    for (size_t i = b->completed; i < read->count; i++) {
        (void)te->api.getTransferStatus(te->engine, b->id, i, &s);
    }
    if (te->api.freeBatchID(te->engine, b->id) == 0) {
        batch_end(b, b->code);
    }
}

static void poll_batches(void *arg) {
    struct mooncake *m = arg;

    oc_list_each_safe (it, tmp, &m->batches) {
        struct transfer_batch *b = OC_CONTAINER(it, struct transfer_batch, link);
        const struct oc_kv_read *read = b->verification.read;

        if (b->submitted) {
            poll_tasks(b);
        } else if (atomic_load(&read->cancelled)) {
            batch_end(b, OC_E_DEADLINE);
        } else if (b->peer->state == CLOSED) {
            batch_end(b, OC_E_UNAVAILABLE);
        } else if (b->peer->state == OPEN && b->peer->tasks + read->count <= PEER_TASKS_MAX) {
            submit(b);
        }
    }
    uint64_t ns = (oc_mono_ns() - m->progress_ns) / 8;
    ns = oc_min(oc_max(ns, POLL_NS_MIN), POLL_NS_MAX);
    const struct itimerspec next = {.it_value.tv_nsec = oc_list_empty(&m->batches) ? 0 : (long)ns};
    OC_CHECK(timerfd_settime(m->timer, 0, &next, NULL) == 0); /* also clears the last expiry */
}

static void add_batch(struct oc_letter *letter) {
    struct transfer_batch *b = OC_CONTAINER(letter, struct transfer_batch, letter);
    struct mooncake *m = b->m;
    struct source_segment *p = b->peer = peer_get(m, b->verification.read);

    oc_list_push_back(&m->batches, &b->link);
    if (p == NULL) {
        batch_end(b, OC_E_UNAVAILABLE);
        return;
    }
    p->batches++;
    if (p->state == CLOSED) {
        p->open = (struct oc_job){.run = open_segment, .done = on_opened};
        p->state = oc_movers_submit(m->openers, m->loop, &p->open) == 0 ? OPENING : CLOSED;
    }
    poll_batches(m);
}

/* ---- on the control loop ---- */

static struct mooncake *mooncake_of(struct oc_kv_transport *t) {
    return OC_CONTAINER(t, struct mooncake, transport);
}

static Orbitkv__V1__MooncakeProtocol protocol_of(struct oc_kv_transport *t) {
    return mooncake_of(t)->te->rdma ? ORBITKV__V1__MOONCAKE_PROTOCOL__MOONCAKE_RDMA
                                    : ORBITKV__V1__MOONCAKE_PROTOCOL__MOONCAKE_TCP;
}

static void propose(struct oc_kv_transport *t, Orbitkv__V1__OpenTransferWindowRequest *rq) {
    rq->mooncake = protocol_of(t);
}

static bool accept_window(struct oc_kv_transport *t,
                          const Orbitkv__V1__OpenTransferWindowRequest *rq,
                          const struct oc_kv_uuid *window,
                          Orbitkv__V1__OpenTransferWindowReply *reply) {
    (void)window; /* the engine serves them all */
    reply->mooncake = protocol_of(t);
    reply->mooncake_port = mooncake_of(t)->te->port;
    return rq->mooncake == reply->mooncake;
}

static uint16_t attach(struct oc_kv_transport *t, const struct oc_kv_member *source,
                       const Orbitkv__V1__OpenTransferWindowReply *reply) {
    if (reply->mooncake == protocol_of(t) && reply->mooncake_port <= UINT16_MAX) {
        return (uint16_t)reply->mooncake_port;
    }
    oc_log_limited(OC_LOG_WARN, "cannot use Mooncake with a peer",
                   OC_F_STR("addr", source->endpoint),
                   OC_F_STR("reason", reply->mooncake_port == 0
                                          ? "it does not run Mooncake"
                                          : "one of us runs it over RDMA, the other over TCP"));
    return 0;
}

static void start_read(struct oc_kv_transport *t, struct oc_kv_read *read) {
    struct mooncake *m = mooncake_of(t);
    struct transfer_batch *b = malloc(sizeof *b);

    if (b == NULL) {
        oc_kv_read_refuse(m->verifier->control, read);
        return;
    }
    *b = (struct transfer_batch){
        .letter = {.fn = add_batch},
        .m = m,
        .verification = {.verifier = m->verifier, .read = read, .done = on_verified}};
    oc_loop_post(m->loop, &b->letter);
}

static int init_thread(void *arg, unsigned index, struct oc_loop *loop, struct oc_error *err) {
    struct mooncake *m = arg;

    (void)index; /* there is one */
    m->loop = loop;
    m->timer = timerfd_create(CLOCK_MONOTONIC, TFD_NONBLOCK | TFD_CLOEXEC);
    if (m->timer < 0 || oc_fd_watch_new(loop, m->timer, poll_batches, m, &m->watch) != 0) {
        return oc_error_errno(err, errno, "cannot create a timer for Mooncake");
    }
    return 0;
}

int oc_kv_mooncake_new(const struct oc_te *te, const struct oc_kv_verifier *verifier,
                       struct oc_kv_transport **ret, struct oc_error *err) {
    struct mooncake *m = malloc(sizeof *m);
    const struct oc_workers_config thread = {"kv-mooncake", 1, init_thread, NULL, m};

    if (m == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory");
    }
    *m = (struct mooncake){.transport = {.propose = propose,
                                         .accept = accept_window,
                                         .attach = attach,
                                         .read = start_read,
                                         .base = (uintptr_t)verifier->pool},
                           .te = te,
                           .verifier = verifier};
    oc_list_init(&m->batches);
    oc_list_init(&m->peers);
    int r = oc_movers_new(&m->openers, OPENERS, PEERS_MAX, err);
    if (r != 0 || (r = oc_workers_start(&thread, &m->thread, err)) != 0) {
        oc_movers_free(m->openers);
        free(m);
        return r;
    }
    *ret = &m->transport;
    return 0;
}
