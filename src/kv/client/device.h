/* The engine's GPU memory, and what an operation on it needs. */
#ifndef OC_KV_CLIENT_DEVICE_H
#define OC_KV_CLIENT_DEVICE_H

#include "kv/client/client.h"
#include "kv/client/stream_mark.h"
#include "kv/cuda/queue.h"
#include "kv/cuda/sharing.h"

struct orbitkv_device_memory {
    struct oc_list link; /* in the client's `devices` */
    struct orbitkv_client *client;
    unsigned refs; /* registrations, and pieces of operations */
    struct oc_cuda_gpu gpu;
    struct oc_cuda_allocation range; /* the whole allocation if it is exported */
    bool exported;
    bool asked_staged; /* ORBITKV_DEVICE_STAGED */
    bool no_batch;     /* ORBITKV_DEVICE_NO_BATCH, or the GPU takes none */
    bool abandoned;    /* a copy by the manager has hung */
    bool replaced;     /* other memory has its addresses, so no new operation may use it */
    uint32_t id;
    uint64_t announced; /* the serial of the link that knows it */
    uint64_t refused;   /* the serial of the link whose manager cannot copy to it */
    uint64_t reported;  /* the serial of the link whose manager knows that it is staged */
    struct oc_error why_staged;
};

/* The GPU side of a save or restore. */
struct oc_kv_device_op {
    /* Follows the engine's earlier work; NULL once that has ended. */
    struct oc_kv_stream_mark *ready;
    uint64_t deadline_ns;
    struct oc_cuda_queue *queue; /* for staged copies */
    bool no_batch;               /* as any of its memories */
    size_t count;
    struct orbitkv_device_memory *memories[]; /* of each piece */
};

/* ---- with the client's lock ---- */

bool oc_kv_device_has_id(const struct orbitkv_client *c, uint32_t id);

/* Sets *ret unless the layout is in host memory. `last_id` is the highest block id. */
int oc_kv_device_op_new(struct orbitkv_client *c, const struct orbitkv_layout *layout,
                        uint32_t last_id, struct oc_kv_device_op **ret, struct oc_error *err);
void oc_kv_device_op_free(struct oc_kv_device_op *d);
/* Whether the link's manager can copy every piece by itself. If so, it fills `wire`. If not, it
 * tells the manager why. */
bool oc_kv_device_op_direct(const struct oc_kv_device_op *d, const struct orbitkv_layout *layout,
                            struct oc_kv_link *l, struct oc_kv_wire_piece *wire);
/* Stages later copies of these memories, as long as this link lasts. */
void oc_kv_device_op_refuse(const struct oc_kv_device_op *d, struct oc_kv_link *l,
                            const struct oc_error *why);
/* Stages them permanently. Each further copy that hung would pin more of the manager's pool. */
void oc_kv_device_op_abandon(const struct oc_kv_device_op *d, const struct oc_error *why);
/* As oc_kv_memory_announce. OC_E_PRECONDITION, which alone sets `err`: it must be staged. */
int oc_kv_device_announce(struct orbitkv_device_memory *m, struct oc_kv_link *l,
                          struct oc_error *err);
/* Unpins a staging buffer, if it is pinned. */
void oc_kv_staging_unpin(const struct orbitkv_client *c, struct oc_kv_memory *staging);

/* ---- without it ---- */

/* Notes the work that is queued on the calling thread's stream. */
int oc_kv_device_op_order(struct oc_kv_device_op *d, uint64_t now_ns, struct oc_error *err);
/* Waits for that work until the monotonic clock passes `until_ns`. OC_AGAIN if it has not ended. */
int oc_kv_device_op_await(struct oc_kv_device_op *d, uint64_t until_ns, struct oc_error *err);
/* Prepares `queue`, and pins the buffer. */
int oc_kv_device_op_stage(struct oc_kv_device_op *d, struct oc_kv_memory *staging,
                          struct oc_error *err);
/* Ends every registration. No other thread may be using the client. */
void oc_kv_devices_close(struct orbitkv_client *c);

#endif
