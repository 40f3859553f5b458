/* The state of a gRPC call, and the handlers of the method table. */
#ifndef OC_OBJECT_GRPC_CALL_H
#define OC_OBJECT_GRPC_CALL_H

#include "core/codec/cache_pb.h"
#include "object/grpc/grpc.h"

/* What write.c knows of a request stream. */
struct oc_grpc_put {
    struct oc_cache_put_stream in;
    struct oc_op_meta meta;
    struct oc_svc_charge key_held; /* oc_svc_hold_key */
    uint64_t key_hash;   /* of the key that the put began with, before its first message ended */
    uint64_t field_len;  /* of the value's bytes in this message: so many came */
    uint64_t field_left; /* and so many follow */
    size_t owed;         /* received, window held back */
    struct oc_list kept; /* struct oc_forward_buffer.link: bytes that are not written yet */
    uint64_t kept_bytes;
    bool started, blocked, half_closed;
};

/* What objects.c knows of one. */
struct oc_grpc_upload {
    struct oc_pb_stream in;
    struct oc_svc_charge key_held; /* oc_svc_hold_key */
    uint64_t chunk_left;           /* bytes that follow in this message */
    size_t owed;                   /* received, window held back */
    bool started, blocked, has_chunk;
    bool late;               /* a second header is due (OC_OP_LATE_HEADER) */
    struct oc_op_meta *last; /* of that header; in the call's arena */
};

struct oc_grpc_batch {
    struct oc_grpc_outcome *outcomes; /* in the call's arena */
    size_t count;
    struct oc_span last_text;
};

struct oc_grpc_call {
    struct oc_op op;
    struct oc_call *call;
    struct oc_list link; /* in the worker's closed_calls */
    union {
        struct oc_grpc_put put;
        struct oc_grpc_upload upload;
        struct oc_grpc_batch batch;
        uint64_t absence; /* of a Stat that watches: from before its read; else 0 */
    };
};

static inline struct oc_grpc_call *oc_grpc_of(struct oc_op *op) {
    return OC_CONTAINER(op, struct oc_grpc_call, op);
}

/* ---- methods.c ---- */
/* Becomes the call's user pointer. NULL: the call was refused. */
struct oc_grpc_call *oc_grpc_call_new(struct oc_call *call, const struct oc_op_sink *sink);
/* Cancels the operation. The state is freed later, as a callback of it may be running. */
void oc_grpc_closed(struct oc_call *call, int code);
/* For sinks: finishes the call and frees the state. */
void oc_grpc_end(struct oc_op *op, const struct oc_op_result *result);
/* Adds a number to the response's headers. */
void oc_grpc_tell(struct oc_call *call, const char *name, uint64_t number);

/* ---- read.c ---- */
void oc_grpc_get(struct oc_call *call, struct oc_span message);
void oc_grpc_stat(struct oc_call *call, struct oc_span message);
void oc_grpc_multi_get(struct oc_call *call, struct oc_span message);
void oc_grpc_list(struct oc_call *call, struct oc_span message);

/* ---- write.c ---- */
void oc_grpc_put_start(struct oc_call *call, void *service);
void oc_grpc_put_piece(struct oc_call *call, struct oc_span bytes, uint64_t message_len, bool begin,
                       bool end);
void oc_grpc_put_half_closed(struct oc_call *call);
void oc_grpc_put_closed(struct oc_call *call, int code);
void oc_grpc_delete(struct oc_call *call, struct oc_span message);
void oc_grpc_delete_prefix(struct oc_call *call, struct oc_span message);

/* ---- objects.c ---- */
#define OC_GRPC_BATCH_MAX ((uint64_t)16 << 20) /* bytes of a MultiPut or MultiDelete request */
void oc_grpc_upload_start(struct oc_call *call, void *service);
void oc_grpc_upload_piece(struct oc_call *call, struct oc_span bytes, uint64_t message_len,
                          bool begin, bool end);
void oc_grpc_upload_half_closed(struct oc_call *call);
void oc_grpc_upload_closed(struct oc_call *call, int code);
void oc_grpc_change(struct oc_call *call, struct oc_span message); /* Delete and SetTtl */
void oc_grpc_batch(struct oc_call *call, struct oc_span message);

#endif
