/* The client's end of the socket and the channel. */
#include "kv/client/link.h"

#include <errno.h>
#include <poll.h>
#include <stdlib.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "base/check.h"
#include "base/minmax.h"
#include "base/parse.h"
#include "io/loop.h"
#include "proto/orbitkv_channel.pb-c.h"

/* Ring space that only releases may use. */
#define RESERVE_BYTES (128u << 10)
/* How long a failing link waits for the manager's running copies, each of a few milliseconds. */
#define DRAIN_MS 200

static bool is_named_manager(uid_t uid) {
    const char *text = secure_getenv("ORBITKV_MANAGER_UID");
    uint64_t named;

    return text != NULL && oc_parse_uint64(oc_span_str(text), &named) == 0 && named == uid;
}

static int connect_socket(struct oc_kv_link *l, const char *path, struct oc_error *err) {
    struct sockaddr_un address;
    int r = oc_kv_socket_address(path, &address, err);

    if (r != 0) {
        return r;
    }
    l->socket = oc_kv_socket_new();
    if (l->socket < 0 || connect(l->socket, (struct sockaddr *)&address, sizeof address) != 0) {
        bool denied = errno == EACCES || errno == EPERM;

        (void)oc_error_errno(err, errno,
                             denied ? "cannot use the socket '%s' (run as the manager's user, or "
                                      "give the manager a --tenant)"
                                    : "cannot reach orbitkv-cache-manager at '%s' (is it running?)",
                             path);
        return err->code = denied ? OC_E_PERMISSION : OC_E_UNAVAILABLE;
    }
    /* Whoever listens will map our memory. */
    uid_t uid = oc_kv_socket_peer(l->socket).uid;
    if (uid != geteuid() && uid != 0 && !is_named_manager(uid)) {
        return oc_error_set(
            err, OC_E_PERMISSION,
            "the manager at '%s' runs as uid %u and this process as uid %u; they "
            "must run as the same user, or ORBITKV_MANAGER_UID must name the manager's",
            path, uid, geteuid());
    }
    return 0;
}

static int greet(struct oc_kv_link *l, const char *instance, struct oc_error *err) {
    int r = oc_shm_create(&l->memory, "orbitkv-channel", sizeof(struct oc_kv_set_channel), 0, err);

    if (r != 0) {
        return r;
    }
    l->channel = (void *)l->memory.base;
    l->doorbell = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    if (l->doorbell < 0) {
        return oc_error_errno(err, errno, "cannot create an eventfd");
    }
    Orbitkv__V1__Hello hello = ORBITKV__V1__HELLO__INIT;
    Orbitkv__V1__Control control = ORBITKV__V1__CONTROL__INIT;
    hello.version = hello.max_version = OC_KV_CHANNEL_VERSION;
    hello.features = OC_KV_CHANNEL_FEATURES;
    hello.instance = (ProtobufCBinaryData){strlen(instance), (uint8_t *)instance};
    control.hello = &hello;
    const int fds[] = {l->memory.fd, l->doorbell};
    if (oc_kv_socket_send(l->socket, &control.base, fds, OC_ARRAY_LEN(fds)) != 0) {
        r = oc_kv_link_check(l, err); /* a refusal says why */
        return r != 0 ? r : oc_error_set(err, OC_E_UNAVAILABLE, "cannot write to the manager");
    }
    l->controls = 1;
    return 0;
}

int oc_kv_link_open(const char *path, const char *instance, struct oc_kv_link **ret,
                    struct oc_error *err) {
    struct oc_kv_link *l = calloc(1, sizeof *l);

    if (l == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for a connection");
    }
    l->refs = 1;
    l->socket = l->doorbell = -1;
    int r = connect_socket(l, path, err);
    if (r != 0 || (r = greet(l, instance, err)) != 0) {
        oc_kv_link_unref(l);
        return r;
    }
    *ret = l;
    return 0;
}

void oc_kv_link_unref(struct oc_kv_link *l) {
    if (l == NULL || --l->refs > 0) {
        return;
    }
    if (l->socket >= 0) {
        (void)close(l->socket); /* nothing to report */
    }
    if (l->doorbell >= 0) {
        (void)close(l->doorbell); /* holds no data */
    }
    oc_shm_done(&l->memory);
    free(l);
}

int oc_kv_link_check(struct oc_kv_link *l, struct oc_error *err) {
    struct oc_kv_packet packet;
    int r;

    while ((r = oc_kv_socket_receive(l->socket, &orbitkv__v1__welcome__descriptor, &packet)) == 0) {
        const Orbitkv__V1__Welcome *welcome = (const void *)packet.message;

        if (welcome->code != 0) {
            r = oc_error_set(err, welcome->code <= 16 ? -(int)welcome->code : OC_E_INTERNAL,
                             "the manager refused the connection: %s", welcome->message);
        } else if (welcome->version != OC_KV_CHANNEL_VERSION) {
            r = oc_error_set(
                err, OC_E_UNIMPLEMENTED,
                "the manager chose channel version %u, which this library did not offer",
                welcome->version);
        } else if ((welcome->features & OC_KV_REQUIRED_FEATURES) != OC_KV_REQUIRED_FEATURES) {
            r = oc_error_set(err, OC_E_UNIMPLEMENTED,
                             "the manager is too old; install 0.9.0 or later");
        }
        l->welcomed = true;
        l->capacity = (struct orbitkv_capacity){.pool_bytes = welcome->pool_bytes,
                                                .other_tiers = welcome->other_tiers};
        memcpy(l->node_id, welcome->node_id, strnlen(welcome->node_id, sizeof l->node_id - 1));
        oc_kv_packet_done(&packet);
        if (r != 0) {
            return r;
        }
    }
    if (r == OC_AGAIN) {
        l->checked_ns = oc_mono_ns();
        return 0;
    }
    if (r == OC_E_UNAVAILABLE && !l->ended) {
        l->ended = true;
        l->ended_ns = oc_mono_ns();
    }
    return oc_error_set(err, OC_E_UNAVAILABLE, "lost the connection to the manager");
}

void oc_kv_link_fail(struct oc_kv_link *l, const struct oc_error *why) {
    l->failed = *why;
    atomic_fetch_or(&l->channel->writers, OC_KV_REVOKED);
    for (uint64_t ms = 0; !l->ended && atomic_load(&l->channel->writers) != OC_KV_REVOKED; ms++) {
        if (ms == DRAIN_MS) {
            l->exposed = true;
            break;
        }
        (void)poll(NULL, 0, 1);          /* a pause; its length is not important */
        (void)oc_kv_link_check(l, NULL); /* only `ended` matters now */
    }
    /* This also ends the copies that child processes hold, and we still see the manager close. */
    (void)shutdown(l->socket, SHUT_WR);
}

bool oc_kv_link_may_write(struct oc_kv_link *l) {
    if (l->failed.code == 0 || atomic_load(&l->channel->writers) == OC_KV_REVOKED) {
        return false;
    }
    (void)oc_kv_link_check(l, NULL); /* only `ended` matters now */
    /* The socket of a killed manager can close before the GPU has finished its last batches. */
    return !l->ended || oc_mono_ns() - l->ended_ns < DRAIN_MS * OC_NS_PER_MS;
}

int oc_kv_link_control(struct oc_kv_link *l, const ProtobufCMessage *message, int fd_or_none) {
    int r = oc_kv_socket_send(l->socket, message, &fd_or_none, fd_or_none >= 0 ? 1 : 0);

    if (r == 0) {
        l->controls++;
    }
    return r < 0 ? OC_E_UNAVAILABLE : r;
}

static int write_request(struct oc_kv_link *l, struct oc_kv_request *rq, uint32_t reserve_bytes) {
    const uint64_t one = 1;

    oc_kv_request_measure(rq);
    uint64_t end = l->head + rq->header.bytes + reserve_bytes;
    if (end - l->tail > OC_KV_RING_BYTES) {
        l->tail = atomic_load_explicit(&l->channel->tail, memory_order_acquire);
        if (end - l->tail > OC_KV_RING_BYTES) {
            return OC_AGAIN;
        }
    }
    rq->header.controls = l->controls;
    if (oc_kv_channel_write(l->channel, l->head, rq)) {
        (void)!write(l->doorbell, &one, sizeof one); /* fails only after 2^64 writes */
    }
    l->head += rq->header.bytes;
    return 0;
}

void oc_kv_link_collect(struct oc_kv_link *l, struct oc_kv_receipt *answer) {
    const struct oc_kv_cell *cell = &l->channel->cells[answer->cell];

    if (l->awaited[answer->cell] != answer) {
        return;
    }
    l->awaited[answer->cell] = NULL;
    if (oc_kv_link_answered(l, answer)) {
        answer->code = cell->code;
        answer->flags = cell->flags;
        answer->blocks = cell->blocks;
        if (answer->code != 0 || (answer->flags & OC_KV_HAS_FORECASTS) != 0) {
            memcpy(answer->text, cell->text, sizeof answer->text);
        }
        oc_kv_sources_read((void *)l->channel, answer->cell, answer->sources, answer->source_count);
        if ((answer->flags & OC_KV_HAS_CHECKSUMS) != 0 && answer->checksums != NULL) {
            const struct oc_kv_set_channel *ch = (void *)l->channel;

            memcpy(answer->checksums, ch->checksums[answer->cell],
                   oc_min(answer->blocks, answer->checksum_count) * sizeof *answer->checksums);
        }
    }
}

/* If every cell is taken, it collects a result for its operation, which may not be polled soon. */
static uint32_t free_cell(struct oc_kv_link *l) {
    for (uint32_t n = 0; n < 2 * OC_KV_CELLS; n++) {
        uint32_t i = n % OC_KV_CELLS;

        if ((l->awaited[i] == NULL || n >= OC_KV_CELLS) &&
            atomic_load(&l->channel->cells[i].tag) == l->tags[i]) {
            if (l->awaited[i] != NULL) {
                oc_kv_link_collect(l, l->awaited[i]);
            }
            return i;
        }
    }
    return OC_KV_CELLS;
}

int oc_kv_link_request(struct oc_kv_link *l, struct oc_kv_request *rq,
                       struct oc_kv_receipt *answer) {
    uint32_t cell = free_cell(l);

    if (cell == OC_KV_CELLS) {
        return OC_AGAIN;
    }
    answer->cell = rq->header.cell = cell;
    answer->tag = rq->header.tag = l->tags[cell] + 1;
    int r = write_request(l, rq, RESERVE_BYTES);
    if (r == 0) {
        l->awaited[cell] = answer;
        l->tags[cell]++;
    }
    return r;
}

int oc_kv_link_notify(struct oc_kv_link *l, struct oc_kv_header header) {
    struct oc_kv_request rq = {.header = header};

    return write_request(l, &rq, 0);
}

int oc_kv_link_finish(struct oc_kv_link *l, const struct oc_kv_receipt *answer) {
    struct oc_kv_request rq = {
        .header = {.op = OC_KV_OP_FINISH, .cell = answer->cell, .tag = answer->tag}};

    return write_request(l, &rq, 0);
}
