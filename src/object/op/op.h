/* The operations of the object cache, between the front ends and what serves them.
 *
 * Four tables implement them: oc_local_ops (this node's store), oc_replica_ops (a key's owners; the
 * default in a cluster), oc_remote_ops (other nodes, over the public protocol) and oc_route_ops,
 * which picks local or remote while replication is off. Front ends call `svc->ops`.
 *
 * The caller owns a struct oc_op, usually as a member of its own state. It calls oc_op_init, may
 * change the public fields, and passes the operation to one function of a table. Everything happens
 * on the worker's thread. Arguments are copied: they need only last for the call.
 *
 * - Starting cannot fail. Every outcome comes through `end`, once, unless the caller cancels.
 * - Operations that are in progress at the same time take effect in any order.
 * - Any callback, `end` included, may run before the function that causes it has returned.
 * - The struct must not move. It may be freed or used again from `end` on, or after oc_op_cancel.
 * - A callback may cancel its own operation, but the struct must then stay untouched until that
 *   callback has returned to the loop or to the function that started the operation.
 * - Bytes that a callback gets are valid until it returns or starts a get, unless they have an
 *   owner and it takes a reference. */
#ifndef OC_OBJECT_OP_H
#define OC_OBJECT_OP_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/err.h"
#include "base/mem.h"
#include "base/share.h"
#include "base/span.h"
#include "core/codec/stored_type.h"
#include "core/seglog/expiry.h"
#include "io/loop.h"
#include "object/op/share.h"
#include "object/op/want.h"
#include "store/objects/objects.h"

struct oc_call;
struct oc_grant;
struct oc_op;
struct oc_svc_worker;

/* ---- requests ---- */

struct oc_op_read {
    struct oc_svc_want want; /* range and conditions; all zero: the whole value */
    bool stat;  /* only `found`; of `want` only `details` counts. Neither hit nor miss */
    bool quiet; /* local only: not a use of the key, and no hit or miss */
    /* With `stat`: another node reports an absent key as found, with oc_op_absence as its version.
     * After OC_E_NOT_FOUND the caller asks that function itself. */
    bool watch;
};

/* When a write takes place. Otherwise it ends with OC_E_PRECONDITION and changes nothing. The key's
 * coordinator decides, atomically. An expired or evicted key is absent. A delete IF_PRESENT of an
 * absent key ends so too, but still removes the copies that other nodes may have. */
enum oc_op_if {
    OC_IF_ALWAYS,
    OC_IF_ABSENT,
    OC_IF_PRESENT,
    OC_IF_VERSION, /* present, with the version `if_version`; or see oc_op_absence */
};

#define OC_OP_TYPE_MAX OC_STORED_TYPE_MAX /* bytes of a content type */

/* Of a put or a delete. It reaches local/commit.c as the caller gave it. */
struct oc_op_meta {
    /* The first of these four that is set counts. Without any, the default TTL of the node that
     * stores the value applies. */
    bool never_expires;
    uint64_t expires_at_ms; /* unix time */
    uint64_t ttl_ms;        /* from the commit on */
    int64_t ttl_s;          /* from the start of the commit's second on; 0 or less: not set */
    /* Marks the default TTL, or expires_at_ms, as an expiry that no client set. */
    bool default_expiry;
    uint64_t size_hint; /* at least so many bytes: to refuse early, and to choose a file */
    enum oc_op_if condition;
    uint64_t if_version;
    /* rewrite.c: a put without bytes that keeps the value file of `if_version`. Not forwarded. */
    bool same_value;
    /* Of a put: oc_op_finish brings the condition and the expiry, however large the value is. Then
     * a Go node may refuse it. */
    bool late;
    /* Empty: none. Only `put` reads it, not oc_op_finish; see oc_op_check_type. */
    struct oc_span content_type;

    /* Replication; as in struct oc_write. A delete with a `kind` stores that marker. */
    uint64_t stamp, ignore_through, only_seq, fence;
    enum oc_object_kind kind;
    bool copy; /* of another node's value: no default TTL, and not into the memory tier */
    /* A put with a stamp that goes to another node, or comes from one (struct oc_push_header): */
    bool pending;
    uint64_t pushed_at;
};

/* Whether the condition holds for a value with this version; 0: for an absent key. */
bool oc_op_meets(const struct oc_op_meta *meta, uint64_t version);
/* oc_objects_name_absence, for a key that this node has found absent. */
uint64_t oc_op_absence(const struct oc_svc_worker *w, struct oc_span key);
#define OC_OP_WATCH_HEADER "x-watch"
/* Counts a failed condition, and returns the text for OC_E_PRECONDITION. */
const char *oc_op_unmet(const struct oc_svc_worker *w, const struct oc_op_meta *meta);
extern const char oc_op_absent_text[]; /* that of OC_IF_PRESENT */
/* Sets expires_at_ms (0: never) and default_expiry to what a write would store now, by the store's
 * time, and clears the TTLs. */
void oc_op_resolve_expiry(const struct oc_svc_worker *w, struct oc_op_meta *meta);

static inline uint16_t oc_op_expiry_detail(const struct oc_op_meta *meta) {
    return oc_expiry_detail(meta->expires_at_ms, meta->default_expiry);
}

/* The TTL for a node that knows only seconds. Such a node counts from the start of the current
 * second, so ttl_ms gets one more. */
static inline int64_t oc_op_ttl_seconds(const struct oc_op_meta *meta) {
    if (meta->ttl_ms != 0) {
        return (int64_t)oc_expiry_seconds(meta->ttl_ms) + 1;
    }
    return meta->ttl_s;
}

/* In a forwarded cache.CacheService/Put: ttl_ms, or 0 for default_expiry. */
#define OC_OP_TTL_HEADER "x-ttl-ms"
/* In the response to a forwarded Get: the detail of x-object-expires. */
#define OC_OP_DETAIL_HEADER "x-expiry-detail"

/* Carries a content type between nodes, in a forwarded Put or the response to a forwarded Get. A Go
 * node ignores it and stores the bytes alone. */
#define OC_OP_TYPE_HEADER "x-object-type"

/* Marks a forwarded, `late` put. Its last message is a second PutHeader. */
#define OC_OP_LATE_HEADER "x-header-last"

/* The request header of a put with a stamp: stamp, expiry second, pushed_at, pending and expiry
 * detail, with commas. */
#define OC_OP_COPY_HEADER "x-replica"
#define OC_OP_COPY_BYTES  64u
struct oc_span oc_op_copy_format(const struct oc_op_meta *meta, char dst[OC_OP_COPY_BYTES]);
bool oc_op_copy_parse(struct oc_span text, struct oc_op_meta *meta);

/* The member that has forwarded a write, and its epoch (oc_replica_check_forwarded). In the
 * header the numbers have commas between them. */
#define OC_OP_SENDER_HEADER "x-sender"
struct oc_op_sender {
    uint64_t key; /* 0: none */
    uint64_t epoch;
    uint64_t sent_at; /* by the cluster's clock */
};
/* None if the text is malformed. */
struct oc_op_sender oc_op_sender_parse(struct oc_span text);

#define OC_OP_KEYS_MAX 1000u /* of a multi-get, and of a page */

/* One page of keys in ascending order. */
struct oc_op_scan {
    struct oc_span prefix;
    struct oc_span after; /* exclusive; empty: from the first key */
    struct oc_span token; /* of the page before; not empty: used instead of `after` */
    int32_t limit;        /* 0 or less: OC_OP_KEYS_MAX */
    bool values;
    bool partial;         /* leave out members that cannot answer */
    bool local;           /* for routing: only what this node has */
    uint64_t page_bytes;  /* a smaller page than the default; 0: the default */
    struct oc_span epoch; /* for routing: the ring by which the calling node merges; may be empty */
    struct oc_share share; /* local only: list just these keys */
};

struct oc_op_prefix {
    struct oc_span prefix; /* empty: every key */
    bool dry_run;
    bool flush; /* local only: it empties a database, so it is treated like the empty prefix */
    struct oc_share share; /* local only: count just these keys, delete all */
};

/* ---- what comes back ---- */

struct oc_op_value {
    uint64_t version;            /* 0: the peer did not tell */
    uint64_t len;                /* of the whole value, whatever range is read */
    uint64_t expires_at_ms;      /* 0: never. A peer tells it only for a stat, or with `details` */
    bool default_expiry;         /* it was stored with that mark */
    uint64_t seq;                /* local only */
    struct oc_span content_type; /* of a get with want.details; valid during `found` */
    bool unsized;                /* the peer told nothing but that there is a value */
};

/* The next bytes of a value. Not empty, except in an item. */
#define OC_OP_SLICES_MAX 40u
#define OC_OP_ROOM       16u
#define OC_OP_ITEM_ROOM  48u
struct oc_op_data {
    /* An owner of NULL: there is one slice, and who keeps its bytes must copy them. */
    const struct oc_slice *slices;
    unsigned count;
    size_t len;
    /* The sink may overwrite OC_OP_ROOM bytes in front of the first slice with a header of its own.
     * False only for slices that have an owner. */
    bool room;
};

/* Of a multi-get: one for each key in the order of the request, several for a large value. */
struct oc_op_item {
    uint32_t index;
    bool found;
    struct oc_op_value value;
    struct oc_slice chunk; /* unless it is empty, it has an owner and OC_OP_ITEM_ROOM in front */
};

/* Of a scan: a ListResponse or, with values, a ListWithValuesResponse (core/codec/cache_pb.h).
 * Without values each slice holds whole fields, so oc_cache_list_next_key can read it. */
struct oc_op_page {
    const struct oc_slice *slices; /* each has an owner; none for an empty page */
    unsigned count;
    struct oc_span missing; /* ids of members whose keys the page lacks, with commas */
};

struct oc_op_result {
    int code;            /* 0 or OC_E_…; a miss is OC_E_NOT_FOUND */
    struct oc_span text; /* for the client */
    bool declined;       /* the failure is a peer's response with success = false */
    bool unstarted;      /* a forwarded write that its node has not begun */
    uint64_t version;    /* of what was written; 0: nothing was, or it is not known */
    uint64_t deleted;    /* delete_prefix */
};

/* An operation calls only `end` and the callbacks that are named for its kind. Those that return
 * false have taken the bytes all the same, and ask for a pause until oc_op_resume; what was already
 * read may still follow. */
struct oc_op_sink {
    /* get: once, before any data. If a condition of `want` fails, no data follows and the code is
     * 0: oc_svc_want_plan tells the caller why. */
    void (*found)(struct oc_op *op, const struct oc_op_value *value);
    bool (*data)(struct oc_op *op, const struct oc_op_data *data); /* get */
    bool (*item)(struct oc_op *op, const struct oc_op_item *item); /* multi_get */
    void (*page)(struct oc_op *op, const struct oc_op_page *page); /* scan: once, before `end` */
    void (*writable)(struct oc_op *op); /* put: after oc_op_write returned false */
    void (*written)(struct oc_op *op, uint32_t index,
                    const struct oc_op_result *result); /* batch.h */
    /* Optional, for a local write with a stamp that was not stored, because its condition failed
     * (`unmet`) or a greater stamp was there. True: the operation does not end; the caller later
     * cancels it or, for a put, calls oc_op_finish again. */
    bool (*keep)(struct oc_op *op, bool unmet);
    void (*end)(struct oc_op *op, const struct oc_op_result *result);
};

/* ---- the operation ---- */

/* How an implementation is reached once it has state. Only `cancel` is required of all. */
struct oc_op_driver {
    void (*cancel)(void *state); /* the operation is gone: do not touch it again */
    void (*resume)(void *state);
    bool (*write)(void *state, struct oc_span bytes, uint64_t more);
    bool (*unwrite)(void *state, uint64_t len); /* a put may lack it, too */
    void (*finish)(void *state, const struct oc_op_meta *meta);
    bool (*store)(void *state, struct oc_span value); /* likewise optional */
};

/* The connection that takes the response. */
struct oc_op_client {
    uint64_t (*untaken)(void *conn); /* as oc_tcp_untaken; NULL: there is no connection */
    void *conn;
};

struct oc_op {
    struct oc_svc_worker *w;
    const struct oc_op_sink *sink;
    uint64_t deadline_ns;    /* monotonic; UINT64_MAX: none. Then it ends with OC_E_DEADLINE */
    bool caller_times_out;   /* the caller cancels at the deadline itself, which saves a timer */
    bool caller_counts_miss; /* of a local get, which it may repeat */
    bool want_version;       /* ask a peer for version and length; this costs two headers */
    bool forwarded;          /* another node sent it here, so it is not sent on */
    unsigned hops;           /* how many nodes it came through */
    struct oc_op_sender sender;
    int method; /* enum oc_svc_method, for the counter of storage errors; or -1 */
    /* Operations that share this counter, 0 at first, take turns with others when buffers are
     * short: one for each connection. NULL: the worker's own. */
    uint32_t *waiting;
    struct oc_op_client client;
    /* What the client may do; NULL: everything. `svc->ops` checks it when the operation starts. */
    const struct oc_grant *grant;
    struct oc_holder holder; /* the token to whose shares its memory is charged */
    /* Part of a batch of writes that has been charged and received whole. It does not depend on the
     * client any more, so it may exceed the share. */
    bool admitted;
    /* Remote only: the id of the member to ask, valid until the end. Empty: the owners. */
    struct oc_span member;
    bool by_layout; /* remote only: members and owners are those of the replicas' layout */

    /* The implementation's: */
    const struct oc_op_driver *driver;
    void *state;
    bool over; /* ended or cancelled */
    struct oc_timer timer;
};

struct oc_ops {
    void (*get)(struct oc_op *op, struct oc_span key, const struct oc_op_read *read);
    /* Then oc_op_write any number of times, and oc_op_finish or oc_op_cancel. */
    void (*put)(struct oc_op *op, struct oc_span key, const struct oc_op_meta *meta);
    void (*del)(struct oc_op *op, struct oc_span key, const struct oc_op_meta *meta);
    /* Gives a value the expiry of `meta`, under its condition, and a new version unless the expiry
     * stays the same. OC_E_NOT_FOUND: there is no value. */
    void (*set_ttl)(struct oc_op *op, struct oc_span key, const struct oc_op_meta *meta);
    void (*scan)(struct oc_op *op, const struct oc_op_scan *scan);
    /* From 1 to OC_OP_KEYS_MAX keys. */
    void (*multi_get)(struct oc_op *op, const struct oc_span *keys, size_t count);
    void (*delete_prefix)(struct oc_op *op, const struct oc_op_prefix *prefix);
};

/* ---- for callers; all but the first three do nothing once the operation is over ---- */

void oc_op_init(struct oc_op *op, struct oc_svc_worker *w, const struct oc_op_sink *sink);
/* For a gRPC or HTTP call: with its deadline, connection, method, grant and hops. The caller
 * cancels the operation when the call closes. */
void oc_op_init_call(struct oc_op *op, struct oc_call *call, const struct oc_op_sink *sink);
/* For an operation that does part of the work of `parent`, which cancels it when it ends. */
void oc_op_init_child(struct oc_op *op, const struct oc_op *parent, const struct oc_op_sink *sink);
/* No callback follows. A write that was finished may still be stored. */
void oc_op_cancel(struct oc_op *op);
void oc_op_resume(struct oc_op *op);
/* Copies the next bytes of a put's value; at least `more` will follow, which picks the buffer.
 * False: they were taken, but wait for `writable`. A caller may go on for one flow-control window;
 * one that is 16 MiB ahead is refused. */
bool oc_op_write(struct oc_op *op, struct oc_span bytes, uint64_t more);
/* Takes back the last `len` bytes. False: they have left the buffer, and nothing was changed. */
bool oc_op_unwrite(struct oc_op *op, uint64_t len);
/* The value is complete; no need to wait for `writable`. `meta` replaces the put's; may be NULL. */
void oc_op_finish(struct oc_op *op, const struct oc_op_meta *meta);

/* Instead of oc_op_write and oc_op_finish, for a whole value: tries to store it at once, without a
 * copy. True: the put has ended, or waits for a sync and ignores oc_op_finish. False: nothing was
 * done. */
bool oc_op_try_store(struct oc_op *op, struct oc_span value);

/* ---- for implementations ---- */

/* False: the put's content type is not a media type of at most OC_OP_TYPE_MAX printable ASCII
 * characters, and the operation was refused. */
bool oc_op_check_type(struct oc_op *op, const struct oc_op_meta *meta);
/* For a type that was checked, and must outlive the call that gave it. */
static inline struct oc_span oc_op_copy_type(uint8_t dst[OC_OP_TYPE_MAX], struct oc_span type) {
    return type.len > 0 ? oc_span(memcpy(dst, type.p, type.len), type.len) : OC_SPAN_EMPTY;
}
/* The operation goes on after the starting function has returned. */
void oc_op_attach(struct oc_op *op, const struct oc_op_driver *driver, void *state);
/* The driver is not called any more, though callbacks may follow. */
static inline void oc_op_detach(struct oc_op *op) {
    op->driver = NULL;
}
/* The last use of `op`. The driver is not called any more. Nothing happens if it was cancelled. */
void oc_op_end(struct oc_op *op, const struct oc_op_result *result);
/* With a status alone; text NULL: the usual one for an error of the store. */
void oc_op_refuse(struct oc_op *op, int code, const char *text);
/* With an error of the store, which is counted. */
void oc_op_fail(struct oc_op *op, int code);

static inline void oc_op_found(struct oc_op *op, const struct oc_op_value *value) {
    if (!op->over) {
        op->sink->found(op, value);
    }
}

static inline bool oc_op_data(struct oc_op *op, const struct oc_op_data *data) {
    return op->over || op->sink->data(op, data);
}

#endif
