/* One connection of the client to its manager. A link that fails is never repaired: the client
 * opens a new one. The client's lock guards everything here unless a function says otherwise. */
#ifndef OC_KV_CLIENT_LINK_H
#define OC_KV_CLIENT_LINK_H

#include "io/shm.h"
#include "kv/channel/channel.h"
#include "kv/channel/socket.h"
#include "orbitkv.h"

/* A request that was sent. Its result is in its cell until it is collected. */
struct oc_kv_receipt {
    uint32_t cell, tag;
    int code;
    uint32_t flags;
    uint64_t blocks;
    uint8_t *sources; /* of a set: where to put its result */
    size_t source_count;
    uint32_t *checksums; /* of a restore: NULL, or the same */
    size_t checksum_count;
    union {
        char text[sizeof((struct oc_kv_cell *)NULL)->text];
        struct oc_kv_wire_forecast forecasts[OC_KV_CELL_FORECASTS];
    };
};

struct oc_kv_link {
    unsigned refs;
    uint64_t serial; /* counts the client's links, from 1 */
    int socket, doorbell;
    struct oc_shm memory;
    struct oc_kv_channel *channel;
    uint64_t head, tail;  /* the tail as it was last read */
    uint32_t controls;    /* messages sent */
    uint64_t checked_ns;  /* when the manager last showed that it is connected */
    uint64_t gpu_load_ns; /* when the manager last ended a copy to a GPU */
    bool welcomed;
    bool staging_unsent; /* the latest Staging message did not fit into the socket */
    char node_id[ORBITKV_MAX_NODE_ID_BYTES + 1]; /* likewise */
    struct orbitkv_capacity capacity;            /* likewise */
    bool ended;                 /* the manager has closed the socket, so its copies have stopped */
    uint64_t ended_ns;          /* when we saw that */
    bool exposed;               /* it failed while the manager may still write to our memory */
    struct oc_error failed;     /* code 0 while it works */
    uint32_t tags[OC_KV_CELLS]; /* of each cell's last request */
    struct oc_kv_receipt *awaited[OC_KV_CELLS]; /* NULL: collected or abandoned */
    struct oc_kv_receipt late_close; /* a CLOSE_MEMORY that timed out, unless its tag is 0 */
};

/* Connects and sends the greeting, without waiting for the answer. The link has one reference. */
int oc_kv_link_open(const char *path, const char *instance, struct oc_kv_link **ret,
                    struct oc_error *err);
void oc_kv_link_unref(struct oc_kv_link *l);
static inline void oc_kv_link_unref_ptr(struct oc_kv_link **l) {
    oc_kv_link_unref(*l);
}
/* Reads the socket. Returns 0, or the reason why the link should fail. */
int oc_kv_link_check(struct oc_kv_link *l, struct oc_error *err);
/* Forbids further copies, waits briefly for running ones, and disconnects. */
void oc_kv_link_fail(struct oc_kv_link *l, const struct oc_error *why);
/* Whether the manager of a failed link may still write to our GPU or pinned memory. */
bool oc_kv_link_may_write(struct oc_kv_link *l);

/* These return 0, OC_AGAIN if there is no room now, or OC_E_UNAVAILABLE. */
int oc_kv_link_control(struct oc_kv_link *l, const ProtobufCMessage *message, int fd_or_none);
/* `answer` must stay where it is until it has been collected or the link has failed. */
int oc_kv_link_request(struct oc_kv_link *l, struct oc_kv_request *rq,
                       struct oc_kv_receipt *answer);
/* A request that has no result. It may use room that the others leave free. */
int oc_kv_link_notify(struct oc_kv_link *l, struct oc_kv_header header);
/* Asks for the request's result now. */
int oc_kv_link_finish(struct oc_kv_link *l, const struct oc_kv_receipt *answer);

/* Needs no lock. */
static inline bool oc_kv_link_answered(const struct oc_kv_link *l, const struct oc_kv_receipt *a) {
    uint32_t tag = atomic_load_explicit(&l->channel->cells[a->cell].tag, memory_order_acquire);

    return tag - a->tag < INT32_MAX; /* a later request may have the cell by now */
}
/* Completes `answer` if it has been answered, and otherwise abandons it. */
void oc_kv_link_collect(struct oc_kv_link *l, struct oc_kv_receipt *answer);

#endif
