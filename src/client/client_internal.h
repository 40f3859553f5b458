/* What the files of libocache share. Everything but the API functions themselves runs on the
 * client's loop thread; API functions hand an operation over as a letter (or begin it directly when
 * called there). */
#ifndef OC_CLIENT_INTERNAL_H
#define OC_CLIENT_INTERNAL_H

#include <pthread.h>
#include <stdatomic.h>

#include "base/list.h"
#include "base/mem.h"
#include "core/codec/cache_pb.h"
#include "core/route/target.h"
#include "io/loop.h"
#include "ocache.h"
#include "rpc/client.h"

#define CL_CLIENT_MAGIC 0x6f634c63u
#define CL_OP_MAGIC     0x6f634f70u

#define CL_BUCKETS         1024u
#define CL_KEY_MAX         65535u
#define CL_UNARY_MAX       (4u << 20)   /* a larger value goes as a stream */
#define CL_MESSAGE_BYTES   (1u << 20)   /* pieces of a value in memory */
#define CL_BLOCK_BYTES     (256u << 10) /* pieces of a value from a reader */
#define CL_BLOCKS          4u           /* of them per upload */
#define CL_SMALL_MESSAGE   1000u        /* encoded on the stack and copied */
#define CL_BATCH_KEYS      1000u        /* the server's limit */
#define CL_BATCH_BYTES     (512u << 10) /* half of what the server takes in a multi-get */
#define CL_LIST_ENTRIES    (1u << 20)   /* in a page; servers send a thousand */
#define CL_TOPOLOGY_BYTES  (16u << 20)
#define CL_TOPOLOGY_NODES  4096u
#define CL_TOPOLOGY_TOKENS (4096u * 512u)
#define CL_REFUSED_BYTES   256u
#define CL_TRIES           4u /* of one operation in a cluster */
#define CL_NUMBERS         8u /* of an answer that is mostly numbers */

enum cl_kind {
    CL_PUT,
    CL_PUT_STREAM,
    CL_GET,
    CL_GET_STREAM,
    CL_DELETE,
    CL_LIST,
    CL_LIST_VALUES,
    CL_TOPOLOGY,  /* key: as for CL_REPLICATION */
    CL_MULTI_GET, /* key: nothing; value: the request, encoded */
    CL_DELETE_PREFIX,
    CL_STAT,
    CL_FORGET, /* key: the node's id */
    CL_LEAVE,
    CL_DRAIN,
    CL_RECOVER,     /* value: the request, encoded */
    CL_REPLICATION, /* key: a node's address, or nothing */
    CL_INFO,        /* likewise */
    CL_KEEP_VALUES, /* key: a node's address; value: the request, encoded */
    CL_CHANGE,      /* a deletion or a TTL change of ocache.v1; its puts are CL_PUT[_STREAM] */
    CL_CHANGE_BATCH,
    CL_GET_BATCH,
};

enum cl_block_kind {
    CL_BLOCK_MORE,
    CL_BLOCK_LAST,   /* may be empty */
    CL_BLOCK_FAILED, /* the reader gave up */
};

/* A buffer of an upload: filled by whoever reads, referenced by the connection until sent. */
struct cl_block {
    struct oc_ref ref;
    struct oc_letter letter; /* the waiting form hands it to the loop thread */
    struct cl_feed *feed;
    struct cl_op *op; /* while the connection has it */
    struct cl_block *next;
    enum cl_block_kind kind;
    size_t len;
    uint8_t data[CL_BLOCK_BYTES];
};

/* The blocks of one upload. `returned` is called on the loop thread when one comes back. */
struct cl_feed {
    struct cl_block *blocks; /* free ones */
    unsigned allocated;
    void (*returned)(struct cl_feed *feed, struct cl_block *block);
};

struct cl_op {
    uint32_t magic;
    enum cl_kind kind;
    uint64_t id;
    struct ocache_client *client;
    struct oc_letter letter;
    struct oc_list link; /* client.buckets */
    struct ocache_options opt;
    ocache_done_fn done;
    void *user;
    size_t addr; /* SIZE_MAX: by key or round-robin */
    bool
        internal; /* our own question for the topology: neither repeated nor looked at for epochs */
    struct oc_list parked; /* cluster.parked: waits for a topology before its repetition */
    struct oc_timer park_timer;
    struct cl_pool *pool;                   /* of the last try; only to be compared */
    const struct cl_pool *failed[CL_TRIES]; /* of the earlier tries; likewise */
    uint64_t try_ns;                        /* when that began */

    struct oc_span key;   /* or a list's prefix; in `strings` */
    struct oc_span value; /* CL_PUT: the caller's */
    struct oc_span start_key, token;
    int32_t limit;
    bool allow_partial;
    bool all, dry_run; /* CL_DELETE_PREFIX */

    const char *refusal; /* not NULL: it ends at once, with INVALID_ARGUMENT and this text */

    /* change.c */
    const char *path;      /* NULL: by its kind */
    struct oc_buf request; /* encoded; of a put, its header */
    bool conditional;
    struct ocache_item *items; /* of a batch */
    size_t item_count, items_done;
    uint64_t item_left; /* CL_GET_BATCH: bytes to come of items[items_done] */

    /* CL_PUT_STREAM */
    ocache_read_fn read;
    uint64_t expected_bytes;              /* 0: unknown */
    void (*begin_feed)(struct cl_op *op); /* the call is on a connection: start reading */
    struct cl_feed feed;
    struct cl_block *held; /* came while there was no call to send them on */
    unsigned blocks_out;   /* with the connection */
    bool fed;              /* something was sent: not repeatable */
    bool first_sent;       /* the message with the key */
    bool ended_input;
    bool in_read; /* cl_read_more is on the stack */
    /* CL_GET_STREAM: non-zero stops. Returns with the bytes consumed unless manual_window. */
    int (*piece)(struct cl_op *op, struct oc_span bytes);
    ocache_write_fn write;
    bool manual_window;

    bool stall_watched; /* no deadline, but the server must make progress */
    struct oc_client_call *call;
    struct oc_channel *channel; /* of the last try */
    unsigned tries;
    size_t passed_over; /* nodes of a cluster that do not have the method */
    bool delivered;     /* a byte of the result went out */
    bool answered;      /* unary: the response message came */
    int forced_code;    /* how to end whatever the call says; 0: as the call says */
    const char *forced_text;
    uint64_t begun_ns, progress_ns;
    uint64_t put_offset; /* CL_PUT as a stream */
    uint64_t unconsumed;
    size_t piece_bulk; /* value bytes within the piece being parsed */

    struct oc_pb_stream pb;
    uint8_t *gathered; /* values, a content type, or the struct of CL_REPLICATION */
    size_t gathered_len, gathered_cap;
    bool value_seen; /* in the current message */
    struct ocache_list *list;
    struct ocache_topology *topology;
    uint64_t numbers[CL_NUMBERS]; /* the answer's first fields */

    struct ocache_result result;
    char message[512];
    char reason[256];  /* of the last UNAVAILABLE that a node sent itself */
    uint8_t strings[]; /* copies of key, start_key, token */
};

struct cl_pool {
    char *addr;
    struct oc_channel **channels;
    unsigned count, next;
    /* Of a node in cluster mode. */
    struct oc_list link;
    uint32_t hash;                     /* of addr */
    uint64_t generation;               /* of the newest topology that has it */
    char target[OC_TARGET_TEXT_BYTES]; /* the node that calls name; empty: none */
    bool unreachable;                  /* operations go to other nodes until it answers a probe */
    bool replaceable;    /* others serve its keys if it hangs, so it is given up early */
    bool had_short_wait; /* for a PING, now or at any earlier time */
    uint64_t probe_ns;   /* the next probe is not sent before this */
};

/* A token and who owns what lies before it. */
struct cl_slot {
    uint32_t token;
    struct cl_pool *pool;
};

/* Cluster mode. Changed by the loop thread alone, under the client's lock as other threads ask for
 * owners. */
struct cl_cluster {
    bool on;
    bool replicated; /* the factor is above 1 */
    bool fails_over; /* the last topology came with x-failover */
    bool reached;    /* some member has answered at the address that it advertises */
    bool
        given_inactive; /* an address that the caller gave is that of a member that is not ACTIVE */
    uint64_t epoch, generation;
    struct cl_slot *slots; /* by token */
    size_t slot_count;
    struct cl_pool **nodes; /* routed */
    size_t node_count, next_node;
    struct oc_list pools; /* of all nodes, gone ones behind */
    struct oc_list parked;
    struct oc_timer refresh, sweep;
    bool asking;
    unsigned attempt;
    uint64_t asked_ns, adopted_ns;  /* the refresh began; its topology was taken over */
    char refused[CL_REFUSED_BYTES]; /* why the last bad topology was, or "" */
};

struct cl_secure {
    struct oc_tls *tls; /* NULL: plain */
    char *server_name, *authorization;
};

struct ocache_client {
    uint32_t magic;
    struct oc_loop *loop;
    pthread_t thread;
    struct ocache_config cfg;
    struct cl_secure secure;
    struct cl_pool *pools;
    size_t pool_count;
    size_t next_pool;
    struct cl_cluster cluster;
    _Atomic uint64_t next_id;
    struct oc_list buckets[CL_BUCKETS];
    size_t op_count;
    unsigned stream_count; /* operations that the stall watch looks after */
    struct oc_timer stall;
    bool freeing;
    unsigned channels_left;
    struct oc_letter free_letter;
    /* The thread's start. */
    pthread_mutex_t lock;
    pthread_cond_t changed;
    bool started;
    int start_code;
    struct oc_error start_error;
};

/* ---- secure.c ---- */
/* What cfg names is read into `ret`, which is closed in any case. */
int cl_secure_open(const struct ocache_config *cfg, const char *token, struct cl_secure *ret,
                   struct oc_error *err);
void cl_secure_close(struct cl_secure *s);

/* ---- client.c ---- */
/* The index of the address that a key belongs to. */
size_t cl_addr_of(const struct ocache_client *client, struct oc_span key);
/* NULL: there is none. */
struct oc_channel *cl_channel_pick(struct ocache_client *client, struct cl_op *op);
void cl_stall_watch(struct ocache_client *client, int change);
/* One connection more, on the loop thread. */
int cl_pool_add(struct ocache_client *client, struct cl_pool *pool, struct oc_error *err);
void cl_pool_set_replaceable(struct ocache_client *client, struct cl_pool *pool, bool replaceable);
void cl_channel_close(struct ocache_client *client, struct oc_channel *channel);

/* ---- cluster.c: the loop thread, unless it says otherwise ---- */
void cl_cluster_init(struct ocache_client *client);
/* Begin to route by this topology: 0, or OC_E_… with the reason in cluster.refused. */
int cl_cluster_adopt(struct ocache_client *client, const struct ocache_topology *t);
/* The slot of the key's owner. There must be slots. */
size_t cl_cluster_slot(const struct cl_cluster *c, struct oc_span key);
/* A reply carried this x-ring-epoch (may be empty). */
void cl_cluster_epoch_seen(struct ocache_client *client, const struct cl_op *op,
                           struct oc_span value);
/* The operation continues (cl_op_resume) when the topology was asked for anew. False: go on now. */
bool cl_cluster_park(struct cl_op *op);
/* Take it out of the waiting ones; false: it was not there. */
bool cl_cluster_unpark(struct cl_op *op);
/* Parked operations end; connections close. */
void cl_cluster_stop(struct ocache_client *client);
void cl_cluster_done(struct ocache_client *client); /* when the loop runs no more: any thread */
/* Any thread: the owner's address, NULL when nobody is active. */
const char *cl_cluster_addr(struct ocache_client *client, struct oc_span key);

/* ---- failover.c: cluster mode with at least one node ---- */
/* The node for the operation's next try. NULL: it names a node that the ring does not have. */
struct cl_pool *cl_cluster_pick(struct ocache_client *client, const struct cl_op *op);
/* The last try ended with UNAVAILABLE; `answered`: the node itself said so. */
void cl_failover_note(struct cl_op *op, bool answered);
/* Adds advice to the message of a failed operation if only the given addresses have ever worked. */
void cl_failover_advise(struct cl_op *op);

/* ---- replication.c ---- */
/* NULL: malformed, or out of memory. */
struct ocache_replication *cl_replication_parse(struct oc_span message);

/* ---- op.c ---- */
struct cl_op *cl_op_new(struct ocache_client *client, enum cl_kind kind,
                        const struct ocache_options *opt, struct oc_span key,
                        struct oc_span start_key, struct oc_span token, struct oc_span value);
/* Hand it over; returns its number. The op is the client's from here on. */
uint64_t cl_op_submit(struct cl_op *op);
/* The same with its callback; 0 for an op that is NULL. */
uint64_t cl_op_start(struct cl_op *op, ocache_done_fn done, void *user);
struct cl_op *cl_op_find(struct ocache_client *client, uint64_t id);
/* What the end will be, unless something worse comes. An empty text becomes the code's words. */
void cl_op_set_end(struct cl_op *op, int ocache_code, struct oc_span text);
/* Try again, after cl_cluster_park. */
void cl_op_resume(struct cl_op *op);
/* End it now; not from within its start. */
void cl_op_end(struct cl_op *op, int ocache_code, const char *text);
/* End it with this code once its call is over, or now when there is none. */
void cl_op_abort(struct cl_op *op, int ocache_code, const char *text);

/* ---- request.c ---- */
/* First bytes of the request on a fresh call. False: out of memory. */
bool cl_request_send(struct cl_op *op);
void cl_request_writable(struct cl_op *op);
/* Takes the block over. Between two calls it is held for the next one. */
void cl_block_send(struct cl_op *op, struct cl_block *block);
void cl_held_drop(struct cl_op *op);
/* A free block or, below the limit, a new one; NULL: wait for `returned`. The caller holds its one
 * reference. */
struct cl_block *cl_feed_take(struct cl_feed *feed);
/* From `returned`: make it a free one. */
void cl_feed_put(struct cl_feed *feed, struct cl_block *block);
/* Read into the block until it is full or the input ends; sets len and kind. */
void cl_block_fill(struct cl_block *block, ocache_read_fn read, void *user);
void cl_feed_done(struct cl_feed *feed);
void cl_read_more(struct cl_op *op);

/* ---- response.c ---- */
extern const struct oc_pb_stream_config cl_get_pb;
void cl_op_malformed(struct cl_op *op);
/* Appends to op->gathered. Non-zero: the operation is being ended. */
int cl_gather(struct cl_op *op, struct oc_span bytes);
void cl_on_message(struct oc_client_call *call, struct oc_span message);
void cl_on_piece(struct oc_client_call *call, struct oc_span bytes, uint64_t message_len,
                 bool begin, bool end);
/* `missing`: what the header x-partial says. */
struct ocache_list *cl_list_parse(struct oc_span message, bool with_values, struct oc_span missing);
/* 0 and a topology, or OC_E_PRECONDITION with the node's text, or OC_E_INTERNAL. */
int cl_topology_parse(struct oc_span message, struct ocache_topology **ret, char *text,
                      size_t text_size);

/* ---- change.c ---- */
/* `streamed`: a put from a reader, which the caller sets. NULL without memory. */
struct cl_op *cl_change_new(struct ocache_client *client, const struct ocache_change *change,
                            bool streamed, const struct ocache_options *opt);
void cl_on_change_batch(struct cl_op *op, struct oc_span message);
void cl_on_get_batch(struct cl_op *op, struct oc_span message);
/* For an operation that makes one call about keys of any node. */
void cl_need_one_node(struct cl_op *op);

/* ---- objects.c ---- */
/* A MultiGetResponse; ret->offset is not set. */
int cl_multi_parse(struct oc_span message, struct ocache_multi_piece *ret);
void cl_on_multi_piece(struct oc_client_call *call, struct oc_span bytes, uint64_t message_len,
                       bool begin, bool end);

/* ---- error.c ---- */
int cl_error_set(struct ocache_error *err, int code, const char *fmt, ...)
    __attribute__((format(printf, 3, 4)));
/* "rpc error: code = NotFound desc = text" -> its code and text; else OCACHE_UNKNOWN and all of it.
 */
int cl_error_parse(struct oc_span text, struct oc_span *ret_text);

#endif
