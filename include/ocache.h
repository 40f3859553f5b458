/* libocache: the C client of an OCache node, of several independent ones, or of a cluster.
 *
 * Plain C11, usable from C++. Link with -locache (pkg-config ocache).
 *
 * Threads. A client has one thread of its own that does all network work. Every function may be
 * called from any thread unless it says otherwise; one client can serve the whole process.
 * Functions named
 * ..._async return at once and report through a callback on the client's thread. Such a callback
 * must not block and must not call the waiting functions (they refuse with
 * OCACHE_FAILED_PRECONDITION there); starting further ..._async operations is fine and cheap.
 *
 * Errors. Functions that can fail return 0 (OCACHE_OK) or a positive enum ocache_code, the numbers
 * of the gRPC status codes. `err` may be NULL; it is written only on failure.
 *
 * Keys are 1 to 65535 bytes of UTF-8 and may contain zero bytes, hence the explicit lengths. Values
 * are any bytes, none included. Sizes are bytes, times are in the unit that the name ends with
 * (_ms, _s).
 *
 * Repeating. An operation that failed with OCACHE_UNAVAILABLE before any byte of its result was
 * delivered is repeated once, on another connection (in a cluster, when its owner is still the
 * same, through another node), within its deadline. So a put or a deletion can happen twice, the
 * second time after what another client wrote to the key meanwhile. Only when the server certainly
 * has not begun are repeated: a put from a reader callback (if nothing of it was sent yet),
 * a change with a condition, ocache_delete_prefix unless it only counts, ocache_cluster_forget and
 * ocache_cluster_leave.
 *
 * Failover. In a cluster, up to four nodes are tried: for a key, those that follow its owner on the
 * ring. A put or a deletion goes to a third or fourth node, and at a replication factor above 1 to
 * any further node, only when the last one certainly has not begun it. A node that could not be
 * reached gets no operations until it answers again. Unless replication is off, connect_timeout_ms
 * and keepalive_timeout_ms default to 3000, and keepalive_ms to 1000 while operations wait. A write
 * that may have reached a node is not repeated after that wait. */
#ifndef OCACHE_H
#define OCACHE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

/* ---- errors ---- */

/* The gRPC status codes (https://grpc.io/docs/guides/status-codes/). */
enum ocache_code {
    OCACHE_OK = 0,
    OCACHE_CANCELLED = 1,
    OCACHE_UNKNOWN = 2,
    OCACHE_INVALID_ARGUMENT = 3,
    OCACHE_DEADLINE_EXCEEDED = 4,
    OCACHE_NOT_FOUND = 5,
    OCACHE_ALREADY_EXISTS = 6,
    OCACHE_PERMISSION_DENIED = 7,
    OCACHE_RESOURCE_EXHAUSTED = 8,
    OCACHE_FAILED_PRECONDITION = 9,
    OCACHE_ABORTED = 10,
    OCACHE_OUT_OF_RANGE = 11,
    OCACHE_UNIMPLEMENTED = 12,
    OCACHE_INTERNAL = 13,
    OCACHE_UNAVAILABLE = 14,
    OCACHE_DATA_LOSS = 15,
    OCACHE_UNAUTHENTICATED = 16
};

struct ocache_error {
    int code;          /* enum ocache_code */
    char message[512]; /* for a person; always terminated */
};

/* "not found" and so on; never NULL, static. */
const char *ocache_strerror(int code);
/* "NotFound" and so on, as gRPC libraries print codes; never NULL, static. */
const char *ocache_code_name(int code);

/* ---- the client ---- */

struct ocache_client;

enum ocache_mode {
    OCACHE_MODE_AUTO = 0,   /* cluster when one of the nodes tells of one, else simple */
    OCACHE_MODE_SIMPLE = 1, /* key to address by hash; lists go round-robin */
    /* The addresses are those of some nodes. Keys go to their owner, the node with the first token
     * above the key's FNV-1a hash; everything else to one node after another. The topology is asked
     * for again every topology_refresh_ms, when a reply tells of another epoch (at most every
     * 100 ms), and before an operation that failed with OCACHE_UNAVAILABLE is repeated. */
    OCACHE_MODE_CLUSTER = 2
};

#define OCACHE_NO_DEADLINE UINT64_MAX

/* The oldest TLS version to accept. 0 means 1.3. */
enum ocache_tls_version { OCACHE_TLS_1_2 = 0x0303, OCACHE_TLS_1_3 = 0x0304 };

struct ocache_config {
    /* "host:port" each; copied. In simple mode a key belongs to address fnv1a32(key) mod
     * addr_count, so the order matters. At most 1024. */
    const char *const *addrs;
    size_t addr_count;
    enum ocache_mode mode;
    unsigned connections;        /* per address; 0: 4; at most 64 */
    uint64_t connect_timeout_ms; /* 0: 5000 */
    uint64_t deadline_ms;        /* of deletes, lists, topology, puts up to 4 MiB; 0: 30000 */
    uint64_t stall_ms;           /* gets and longer puts: longest wait for progress; 0: 30000 */
    /* PING after silence, also when idle. 0: 30000, and less often where gRPC's default policy
     * requires it. Doubled whenever a server complains of too many pings. */
    uint64_t keepalive_ms;
    uint64_t keepalive_timeout_ms; /* an unanswered PING ends the connection; 0: 10000 */
    uint64_t max_value_bytes; /* the largest value that ocache_get gathers in memory; 0: 1 GiB */
    uint64_t detect_ms;       /* unless simple: the longest that ocache_client_new takes; 0: 2000 */
    /* TLS. Any of the files turns it on as well. PEM; all are read by ocache_client_new. */
    bool tls;
    enum ocache_tls_version tls_min_version;
    const char *tls_ca;             /* who signs servers; NULL: the system's authorities */
    const char *tls_cert, *tls_key; /* ours, for servers that ask; both or neither */
    const char *tls_server_name; /* whose certificate servers must have; NULL: the address' host */
    const char
        *token_file; /* a bearer token, its first line that is not blank or a #; NULL: none */
    uint64_t topology_refresh_ms; /* cluster: 0: 30000 */
};

/* All zero: every field has its default. */
void ocache_config_init(struct ocache_config *cfg);

/* Connections are made when first needed: an unreachable server shows in the first operation. With
 * OCACHE_MODE_AUTO and OCACHE_MODE_CLUSTER this waits for the nodes' answers, at most detect_ms.
 * Fails with OCACHE_INVALID_ARGUMENT (addresses, files that are not usable), the codes of files
 * that cannot be opened (OCACHE_NOT_FOUND, OCACHE_PERMISSION_DENIED), OCACHE_RESOURCE_EXHAUSTED,
 * OCACHE_FAILED_PRECONDITION (a topology that is malformed or too large), and in cluster mode, when
 * no node told of a cluster, with the code of the last failure. */
int ocache_client_new(const struct ocache_config *cfg, struct ocache_client **ret,
                      struct ocache_error *err);
/* The same, with a bearer token (copied) instead of cfg->token_file. NULL: as above. */
int ocache_client_new_with_token(const struct ocache_config *cfg, const char *token,
                                 struct ocache_client **ret, struct ocache_error *err);
/* Cancels what is in flight (callbacks run), joins the client's thread. No other call on the client
 * may be running or follow; not from a callback. NULL is fine. */
void ocache_client_free(struct ocache_client *client);
/* The mode in effect, never OCACHE_MODE_AUTO. */
enum ocache_mode ocache_client_mode(const struct ocache_client *client);
/* The address that serves this key: valid until the client is freed; in cluster mode the owner as
 * of now, valid at least until a thousand other addresses were seen; NULL when no node is active.
 */
const char *ocache_client_addr_for(const struct ocache_client *client, const void *key,
                                   size_t key_len);

/* What an operation may be told besides its key. A pointer to it may be NULL: all zero. */
struct ocache_options {
    /* Of the whole operation. 0: the client's deadline_ms for short operations; for gets and
     * streams none, but the client's stall_ms holds. OCACHE_NO_DEADLINE: none, and no stall_ms for
     * short operations. */
    uint64_t deadline_ms;
    int64_t ttl_s; /* puts: seconds to live; <= 0: the server's default */
    /* Gets: first and last byte wanted, counted from 0. end <= 0 means to the end of the value; a
     * range beyond the value is cut, one behind it is empty. */
    int64_t start;
    int64_t end;
    bool force_stream; /* ocache_put: send as a stream also when short */
};

/* ---- waiting functions ---- */

/* Store a value; readers see it whole or not at all. Values above 4 MiB are streamed without a
 * copy. */
int ocache_put(struct ocache_client *client, const void *key, size_t key_len, const void *value,
               size_t value_len, const struct ocache_options *opt, struct ocache_error *err);

/* Give up to `cap` bytes of the value: their number, 0 at the end, negative to give up (the put
 * ends with OCACHE_CANCELLED and stores nothing). Called on the thread that called
 * ocache_put_stream; may block. */
typedef ptrdiff_t (*ocache_read_fn)(void *user, void *buf, size_t cap);

/* Store a value of any length as it comes from `read`. An empty one is stored as an empty value. */
int ocache_put_stream(struct ocache_client *client, const void *key, size_t key_len,
                      ocache_read_fn read, void *user, const struct ocache_options *opt,
                      struct ocache_error *err);
/* The same, with the length that the caller expects (0: unknown). A node refuses a value that is
 * too large before it evicts anything for it. What is stored is still what `read` gives. */
int ocache_put_stream_sized(struct ocache_client *client, const void *key, size_t key_len,
                            uint64_t expected_bytes, ocache_read_fn read, void *user,
                            const struct ocache_options *opt, struct ocache_error *err);

/* The value or a range of it, in memory that the caller frees with ocache_free; never NULL on
 * success, with one zero byte behind the value. OCACHE_NOT_FOUND when there is none. */
int ocache_get(struct ocache_client *client, const void *key, size_t key_len,
               const struct ocache_options *opt, void **ret_value, size_t *ret_len,
               struct ocache_error *err);
/* As above; start and end override those of `opt`. */
int ocache_get_range(struct ocache_client *client, const void *key, size_t key_len, int64_t start,
                     int64_t end, const struct ocache_options *opt, void **ret_value,
                     size_t *ret_len, struct ocache_error *err);
void ocache_free(void *value);

/* A piece of the value, in order, valid during the call. Non-zero stops the get, which then ends
 * with OCACHE_CANCELLED. */
typedef int (*ocache_write_fn)(void *user, const void *data, size_t len);

/* Hand the value over as it arrives, on the calling thread; `write` may block (the server waits).
 * After a failure some of the value may have been written already. */
int ocache_get_stream(struct ocache_client *client, const void *key, size_t key_len,
                      ocache_write_fn write, void *user, const struct ocache_options *opt,
                      struct ocache_error *err);

/* Success also when the key is absent. */
int ocache_delete(struct ocache_client *client, const void *key, size_t key_len,
                  const struct ocache_options *opt, struct ocache_error *err);

/* ---- lists: bytewise ascending by key; each page is a scan of its own ---- */

struct ocache_entry {
    const char *key; /* key_len bytes and a zero byte; valid as long as the list */
    size_t key_len;
    /* With values only. A value above 1 MiB is left out: value_omitted is set and value_length
     * tells its size. */
    const void *value;
    size_t value_len;
    int64_t value_length;
    bool value_omitted;
};

struct ocache_list {
    /* In a page without values, each key follows the zero byte of the one before. */
    const struct ocache_entry *entries;
    size_t count;
    bool has_more;
    const char *token; /* continue here; token_len bytes; empty unless has_more */
    size_t token_len;
    /* The ids of the nodes whose keys this page lacks, separated by commas (as many as a node says:
     * a kilobyte of them); never NULL, empty when nothing is missing. See allow_partial. */
    const char *missing;
};

struct ocache_list_query {
    const void *prefix; /* NULL or empty: every key */
    size_t prefix_len;
    const void *start_key; /* exclusive; token goes first when both are given */
    size_t start_key_len;
    const void *token;
    size_t token_len;
    int32_t limit; /* entries per page; <= 0 or above 1000: 1000 */
    /* A node whose keys are missing is an error, which names it. With this the others'
     * keys are listed all the same, unless there are none. */
    bool allow_partial;
    /* For the lists of all pages: called with the caller's `user` and `missing` of each page that
     * lacks something, in front of its entries. May be NULL. */
    void (*partial)(void *user, const char *missing);
};

/* One page. Free it with ocache_list_free. */
int ocache_list_page(struct ocache_client *client, const struct ocache_list_query *query,
                     const struct ocache_options *opt, struct ocache_list **ret,
                     struct ocache_error *err);
int ocache_list_values_page(struct ocache_client *client, const struct ocache_list_query *query,
                            const struct ocache_options *opt, struct ocache_list **ret,
                            struct ocache_error *err);
void ocache_list_free(struct ocache_list *list);

/* One entry; valid during the call. Non-zero stops (the list then returns OCACHE_CANCELLED). */
typedef int (*ocache_entry_fn)(void *user, const struct ocache_entry *entry);

/* Every key under the query's prefix, page after page, on the calling thread. The deadline is that
 * of each page. */
int ocache_list_all(struct ocache_client *client, const struct ocache_list_query *query,
                    ocache_entry_fn fn, void *user, const struct ocache_options *opt,
                    struct ocache_error *err);
int ocache_list_values_all(struct ocache_client *client, const struct ocache_list_query *query,
                           ocache_entry_fn fn, void *user, const struct ocache_options *opt,
                           struct ocache_error *err);

/* ---- many keys at once, prefixes, and objects without their bytes ----
 * The service ocache.v1.Objects; a Go node answers OCACHE_UNIMPLEMENTED, and in cluster mode the
 * other nodes are then tried. Version 0 means that a Go node owns the key: its version and expiry
 * are unknown. All of these wait.
 */

struct ocache_key {
    const void *key;
    size_t key_len;
};

struct ocache_multi_piece {
    size_t index; /* of the key in the array that was given */
    bool found;   /* false: there is no such key; nothing else is set */
    uint64_t version;
    uint64_t value_length; /* of the whole value */
    uint64_t offset;       /* of this piece in it; at value_length after the last one */
    const void *data;      /* valid during the call */
    size_t len;
};
/* Non-zero stops (ocache_multi_get then returns OCACHE_CANCELLED). May block: the server waits. */
typedef int (*ocache_multi_fn)(void *user, const struct ocache_multi_piece *piece);

/* Any number of keys, in as few calls as their number and length allow (1000 and 512 KiB each).
 * `fn` is called on the calling thread, at least once for each key: once when it is absent or its
 * value is empty, else with the value's pieces, in order and one after another. Keys that one node
 * has are reported in the order given; with several nodes, node after node. All pieces of a key are
 * of one version; different keys are read at different moments. The keys are borrowed during the
 * call. A deadline is that of each call; without one, the client's stall_ms holds. After a failure
 * some keys were reported already; of the last one perhaps not all. */
int ocache_multi_get(struct ocache_client *client, const struct ocache_key *keys, size_t count,
                     ocache_multi_fn fn, void *user, const struct ocache_options *opt,
                     struct ocache_error *err);

/* For ocache_delete_prefix, to be added up. */
enum ocache_delete_flags {
    OCACHE_DELETE_ALL = 1,    /* allow an empty prefix, which is every key */
    OCACHE_DELETE_DRY_RUN = 2 /* count, delete nothing */
};

/* Delete every key that begins with `prefix`, on every address of the client, one after another. A
 * key that is written while this runs may stay. *ret_deleted (may be NULL) is how many there were.
 * After a failure (one node's is enough), a cancellation or a deadline some are deleted and others
 * not; calling again goes on. opt->deadline_ms is that of each node's call; 0: none, as there may
 * be millions of keys (a node that is gone is noticed all the same). OCACHE_INVALID_ARGUMENT: an
 * empty prefix without OCACHE_DELETE_ALL. */
int ocache_delete_prefix(struct ocache_client *client, const void *prefix, size_t prefix_len,
                         unsigned flags, const struct ocache_options *opt, uint64_t *ret_deleted,
                         struct ocache_error *err);

struct ocache_object_info {
    uint64_t value_length;
    uint64_t version;     /* greater for each later write of a key */
    int64_t expires_at_s; /* unix time; 0: never */
};
/* OCACHE_NOT_FOUND when there is no such key. */
int ocache_stat(struct ocache_client *client, const void *key, size_t key_len,
                const struct ocache_options *opt, struct ocache_object_info *ret,
                struct ocache_error *err);

#define OCACHE_CONTENT_TYPE_BYTES 256 /* with the zero byte */
/* The same, with the content type; it is empty if the value has none. */
int ocache_stat_typed(struct ocache_client *client, const void *key, size_t key_len,
                      const struct ocache_options *opt, struct ocache_object_info *ret,
                      char ret_content_type[OCACHE_CONTENT_TYPE_BYTES], struct ocache_error *err);

/* ---- changes: writes with a condition, a content type or a new TTL (ocache.v1.Objects) ---- */

enum ocache_action { OCACHE_PUT = 0, OCACHE_DELETE = 1, OCACHE_SET_TTL = 2 };

/* An expired or evicted key is absent. */
enum ocache_condition {
    OCACHE_ALWAYS = 0,
    OCACHE_IF_ABSENT = 1,
    OCACHE_IF_PRESENT = 2,
    OCACHE_IF_VERSION = 3
};

#define OCACHE_TTL_NEVER ((int64_t)-1)

struct ocache_change {
    enum ocache_action action;
    enum ocache_condition condition;
    uint64_t version; /* for OCACHE_IF_VERSION */
    const void *key;
    size_t key_len;
    const void *value; /* OCACHE_PUT */
    size_t value_len;
    int64_t ttl_s;            /* seconds, OCACHE_TTL_NEVER, or 0: the server's default */
    const char *content_type; /* OCACHE_PUT; may be NULL */
};

/* *ret_version (may be NULL) is the value's version after a put or a TTL change. opt->ttl_s is not
 * used. OCACHE_FAILED_PRECONDITION: the condition does not hold, and nothing has changed.
 * OCACHE_NOT_FOUND: OCACHE_SET_TTL of an absent key. After OCACHE_UNAVAILABLE, OCACHE_CANCELLED or
 * OCACHE_DEADLINE_EXCEEDED the change may or may not have taken effect. */
int ocache_apply(struct ocache_client *client, const struct ocache_change *change,
                 const struct ocache_options *opt, uint64_t *ret_version, struct ocache_error *err);
/* A put whose value comes from `read`; change->value_len is the expected length, or 0. */
int ocache_apply_stream(struct ocache_client *client, const struct ocache_change *change,
                        ocache_read_fn read, void *user, const struct ocache_options *opt,
                        uint64_t *ret_version, struct ocache_error *err);

/* ---- topology ---- */

enum ocache_node_status {
    OCACHE_NODE_ACTIVE = 0,
    OCACHE_NODE_JOINING = 1,
    OCACHE_NODE_LEAVING = 2,
    OCACHE_NODE_DOWN = 3
};

struct ocache_node {
    const char *id;
    const char *address;        /* as published for the cluster */
    const char *listen_address; /* for clients */
    int status;           /* enum ocache_node_status, or a number that this version does not know */
    uint64_t joined_at_s; /* unix time */
    const uint32_t *tokens; /* ascending */
    size_t token_count;
};

struct ocache_topology {
    uint64_t epoch;
    int32_t replication_factor;
    const struct ocache_node *nodes;
    size_t node_count;
};

/* Ask one node (round-robin). OCACHE_FAILED_PRECONDITION with the node's text ("cluster mode not
 * enabled") when it knows of no cluster. Free with ocache_topology_free. */
int ocache_topology_get(struct ocache_client *client, const struct ocache_options *opt,
                        struct ocache_topology **ret, struct ocache_error *err);
/* The same from one certain node. `address` is as for ocache_replication_get. */
int ocache_topology_get_at(struct ocache_client *client, const char *address,
                           const struct ocache_options *opt, struct ocache_topology **ret,
                           struct ocache_error *err);
void ocache_topology_free(struct ocache_topology *topology);
/* The owner of a key by this topology: the active node with an address and the first token strictly
 * above the key's 32-bit FNV-1a hash, wrapping. NULL when there is none. */
const struct ocache_node *ocache_topology_owner(const struct ocache_topology *topology,
                                                const void *key, size_t key_len);

/* A node that will not come back goes out of the ring, on all nodes. OCACHE_FAILED_PRECONDITION
 * while it is alive, OCACHE_NOT_FOUND when no node or replica has this id, OCACHE_UNAVAILABLE
 * from a node that does not serve. It returns once a majority has removed the node. */
int ocache_cluster_forget(struct ocache_client *client, const char *node_id,
                          const struct ocache_options *opt, struct ocache_error *err);
/* The same, sent to `address` instead of any node. OCACHE_INVALID_ARGUMENT unless that is one of
 * the client's addresses. */
int ocache_cluster_forget_at(struct ocache_client *client, const char *address, const char *node_id,
                             const struct ocache_options *opt, struct ocache_error *err);
/* The node at `address` (as for ocache_replication_get, but not NULL) serves the values again that
 * it hides because `node_id` is down, and keeps them when that member is forgotten. They are old if
 * the member took writes while the node was away. */
int ocache_cluster_keep_values(struct ocache_client *client, const char *address,
                               const char *node_id, const struct ocache_options *opt,
                               struct ocache_error *err);
/* The node at the client's only address leaves the cluster and stops; on return it has begun to.
 * OCACHE_FAILED_PRECONDITION when the client has several addresses. */
int ocache_cluster_leave(struct ocache_client *client, const struct ocache_options *opt,
                         struct ocache_error *err);

/* As ocache_cluster_leave, but the node first copies its keys to their next owners, and leaves
 * permanently. ocache_replication_get shows the progress. OCACHE_FAILED_PRECONDITION also when
 * replication is not on, or no other node can take the keys. */
int ocache_cluster_drain(struct ocache_client *client, const struct ocache_options *opt,
                         struct ocache_error *err);

/* The node at the client's only address serves again without a majority, and removes the members
 * that it does not reach. Only for members that are lost permanently: if they still run, both sides
 * serve, and reads return stale values. Even if not, values that only they had replaced or deleted
 * can return. OCACHE_FAILED_PRECONDITION unless the node refuses requests because it has no
 * majority, or has not found its cluster. */
int ocache_cluster_recover(struct ocache_client *client, const struct ocache_options *opt,
                           struct ocache_error *err);
/* The same, but no node drops the values that the removed members may have overwritten. */
int ocache_cluster_recover_keeping_values(struct ocache_client *client,
                                          const struct ocache_options *opt,
                                          struct ocache_error *err);

/* ---- replication: fields of type int may hold numbers that this version does not know ---- */

enum ocache_replication_mode {
    OCACHE_REPLICATION_OFF = 0,      /* the node runs with -rejoin keep or drop at factor 1 */
    OCACHE_REPLICATION_STARTING = 1, /* it has not heard from the other members yet */
    OCACHE_REPLICATION_ON = 2,
    OCACHE_REPLICATION_FALLBACK = 3 /* another node does not replicate, so keys have one copy */
};

enum ocache_role {
    OCACHE_ROLE_JOINING = 0,
    OCACHE_ROLE_FULL = 1,
    OCACHE_ROLE_DRAINING = 2,
    OCACHE_ROLE_REMOVED = 3
};

enum ocache_presence {
    OCACHE_PRESENCE_READY = 0,
    OCACHE_PRESENCE_CATCHING_UP = 1, /* waits for hints */
    OCACHE_PRESENCE_FILLING = 2,     /* waits for copies of its ranges */
    OCACHE_PRESENCE_STOPPING = 3,
    OCACHE_PRESENCE_STOPPED = 4
};

enum ocache_health { OCACHE_HEALTH_UP = 0, OCACHE_HEALTH_SUSPECT = 1, OCACHE_HEALTH_DOWN = 2 };

/* Why a join, a drain or a change of the factor waits for a member. */
enum ocache_wait {
    OCACHE_WAIT_NONE = 0,
    OCACHE_WAIT_DOWN = 1,
    OCACHE_WAIT_RESTART = 2, /* it is stopping or catching up */
    OCACHE_WAIT_COPIES = 3,  /* it is sending copies */
    OCACHE_WAIT_HINTS = 4    /* it has hints to deliver */
};

/* Among an even number of voters, the half with the tie-breaker is a majority. */
enum ocache_vote { OCACHE_VOTE_NONE = 0, OCACHE_VOTE_VOTER = 1, OCACHE_VOTE_TIE_BREAKER = 2 };

struct ocache_member {
    const char *id, *address, *zone;  /* never NULL */
    int role, presence, health, wait; /* of the enums above */
    uint64_t hints;                   /* that the answering node holds for this member */
};

/* Zeros unless the member is down. */
struct ocache_absence {
    int hides_values;       /* the answering node hides values that the member may have replaced */
    int missed_writes;      /* the member has reported writes that the node missed */
    uint64_t removal_in_ms; /* until it removes the member, and drops those values */
};

/* What one node knows. */
struct ocache_replication {
    const char *node_id;
    int mode; /* enum ocache_replication_mode */
    int role; /* enum ocache_role */
    uint32_t factor, next_factor;
    /* Millionths of the ring with fewer up-to-date owners up than the factor (an upper bound while
     * members are filling), and millionths that it refuses: all or none. */
    uint32_t under_replicated_ppm, unavailable_ppm;
    uint64_t copy_done, copy_total;   /* entries of its current copy pass; 0 without one */
    uint64_t values_sent, bytes_sent; /* in the background, since it started */
    const struct ocache_member *members;
    size_t member_count;
    const struct ocache_absence *absences; /* one for each of `members` */
    uint32_t ownerless_ppm;                /* millionths of the ring whose owners are all down */
    const int *votes;                      /* enum ocache_vote, one for each of `members` */
    const char *refusal;                   /* why it refuses requests; "" if it does not */
    const char
        *recovery; /* what ocache_cluster_recover would remove and drop; "" if it would fail */
};

/* Asks the node at `address`, which is one of the client's addresses or of an active node of its
 * cluster; NULL asks any node. OCACHE_UNIMPLEMENTED from a single node or a Go node.
 * Free the result with ocache_replication_free. */
int ocache_replication_get(struct ocache_client *client, const char *address,
                           const struct ocache_options *opt, struct ocache_replication **ret,
                           struct ocache_error *err);
void ocache_replication_free(struct ocache_replication *replication);

/* ---- what a node holds ---- */

struct ocache_node_info {
    char version[64];
    uint64_t keys, value_bytes; /* with the copies that it keeps for other nodes */
    uint64_t disk_bytes, disk_limit_bytes;
    uint64_t memory_bytes, memory_limit_bytes; /* of values in memory */
    uint64_t evicted, expired;                 /* values, since it started */
};

/* `address` is as for ocache_replication_get. OCACHE_UNIMPLEMENTED from a Go node. */
int ocache_node_info_get(struct ocache_client *client, const char *address,
                         const struct ocache_options *opt, struct ocache_node_info *ret,
                         struct ocache_error *err);

/* ---- operations with callbacks ---- */

/* The result for one key of a batch. */
struct ocache_item {
    int code; /* enum ocache_code; a miss is OCACHE_NOT_FOUND */
    uint64_t version;
    const void *data; /* the value of a get, or the text of a failed change; not terminated */
    size_t len;
};

struct ocache_result {
    int code;            /* enum ocache_code */
    const char *message; /* never NULL; empty on success */
    const void *value;   /* ocache_get_async */
    size_t value_len;
    const struct ocache_list *list;         /* the list operations */
    const struct ocache_topology *topology; /* ocache_topology_async */
    struct ocache_object_info info;  /* ocache_stat_async; of a change only the version. `value` is
                                        the content type */
    uint64_t deleted;                /* ocache_delete_prefix_async */
    const struct ocache_item *items; /* of a batch: one for each key, in the order given */
};

/* The end of an operation, exactly once, on the client's thread. Everything in the result is gone
 * on return. */
typedef void (*ocache_done_fn)(void *user, const struct ocache_result *result);

/* A future keeps the result of one operation for one thread, which then needs no callback of its
 * own. Start the operation with ocache_future_done as `done` and the future as `user`. */
struct ocache_future;
struct ocache_future *ocache_future_new(void); /* NULL without memory */
/* Only the library may call it. */
void ocache_future_done(void *future, const struct ocache_result *result);
/* Waits for the operation's end; not from a callback. The result is valid until the future is
 * freed. NULL: a signal handler has interrupted the wait. */
const struct ocache_result *ocache_future_wait(struct ocache_future *future);
/* After the wait has returned a result, or if no operation was started. NULL is fine. */
void ocache_future_free(struct ocache_future *future);

/* Each returns the operation's number (never 0, never used again), or 0 when it could not be
 * started for want of memory: then `done` is not called. Keys, queries and options are copied;
 * `value` must stay valid until `done`. */
uint64_t ocache_put_async(struct ocache_client *client, const void *key, size_t key_len,
                          const void *value, size_t value_len, const struct ocache_options *opt,
                          ocache_done_fn done, void *user);
uint64_t ocache_get_async(struct ocache_client *client, const void *key, size_t key_len,
                          const struct ocache_options *opt, ocache_done_fn done, void *user);
uint64_t ocache_delete_async(struct ocache_client *client, const void *key, size_t key_len,
                             const struct ocache_options *opt, ocache_done_fn done, void *user);
uint64_t ocache_list_page_async(struct ocache_client *client, const struct ocache_list_query *query,
                                const struct ocache_options *opt, ocache_done_fn done, void *user);
uint64_t ocache_list_values_page_async(struct ocache_client *client,
                                       const struct ocache_list_query *query,
                                       const struct ocache_options *opt, ocache_done_fn done,
                                       void *user);
uint64_t ocache_topology_async(struct ocache_client *client, const struct ocache_options *opt,
                               ocache_done_fn done, void *user);

uint64_t ocache_stat_async(struct ocache_client *client, const void *key, size_t key_len,
                           const struct ocache_options *opt, ocache_done_fn done, void *user);
uint64_t ocache_apply_async(struct ocache_client *client, const struct ocache_change *change,
                            const struct ocache_options *opt, ocache_done_fn done, void *user);

/* The next four make one call to one node, so they end with OCACHE_INVALID_ARGUMENT in simple
 * mode with several addresses. A batch has 1 to 1000 keys and is not atomic. It goes to the owner
 * of its first key, which forwards what it does not own; see ocache_split_batches. */
uint64_t ocache_delete_prefix_async(struct ocache_client *client, const void *prefix,
                                    size_t prefix_len, unsigned flags,
                                    const struct ocache_options *opt, ocache_done_fn done,
                                    void *user);
/* The values are gathered in memory, at most max_value_bytes in all. The result's `value` has them
 * one after another. */
uint64_t ocache_get_batch_async(struct ocache_client *client, const struct ocache_key *keys,
                                size_t count, const struct ocache_options *opt, ocache_done_fn done,
                                void *user);
/* All puts or all deletions. The values are copied. */
uint64_t ocache_apply_batch_async(struct ocache_client *client, const struct ocache_change *changes,
                                  size_t count, const struct ocache_options *opt,
                                  ocache_done_fn done, void *user);
/* The same for changes that differ only in key and value. common->value has all values, one after
 * another, and common->key is not used. Deletions need no value_lens. */
uint64_t ocache_apply_packed_async(struct ocache_client *client, const struct ocache_change *common,
                                   const struct ocache_key *keys, const size_t *value_lens,
                                   size_t count, const struct ocache_options *opt,
                                   ocache_done_fn done, void *user);

/* The caller provides the arrays, each with room for one element per key. */
struct ocache_batches {
    struct ocache_key *keys; /* batch after batch; they point into the keys that were given */
    size_t *indexes; /* for each of `keys`, its position among those given; ascending in a batch */
    size_t *ends;    /* for each batch, the position in `keys` after its last key */
    size_t count;    /* of batches */
};
/* Divides any number of keys into batches that each have one owner, at most 1000 keys, and at most
 * 512 KiB of keys and values. A larger value is alone in its batch. `keys` has the keys one after
 * another, and value_lens may be NULL. It sends nothing, and fails only without memory. */
int ocache_split_batches(const struct ocache_client *client, const void *keys,
                         const size_t *key_lens, const size_t *value_lens, size_t count,
                         struct ocache_batches *batches);

/* `piece` gets the value as it arrives, on the client's thread; non-zero stops the get. The pieces'
 * bytes count as consumed when `piece` returns. */
uint64_t ocache_get_stream_async(struct ocache_client *client, const void *key, size_t key_len,
                                 const struct ocache_options *opt, ocache_write_fn piece,
                                 ocache_done_fn done, void *user);

/* The same for a slow receiver: the server sends at most 4 MiB more than ocache_consumed has
 * acknowledged. */
uint64_t ocache_get_paced_async(struct ocache_client *client, const void *key, size_t key_len,
                                const struct ocache_options *opt, ocache_write_fn piece,
                                ocache_done_fn done, void *user);
/* Returns as ocache_resume. */
int ocache_consumed(struct ocache_client *client, uint64_t op, size_t bytes);

/* For ocache_put_stream_async: nothing to read now; ocache_resume when there is. */
#define OCACHE_READ_LATER ((ptrdiff_t)-2)
/* `read` is called on the client's thread and must not block. */
uint64_t ocache_put_stream_async(struct ocache_client *client, const void *key, size_t key_len,
                                 ocache_read_fn read, const struct ocache_options *opt,
                                 ocache_done_fn done, void *user);
/* With the expected length, as ocache_put_stream_sized. */
uint64_t ocache_put_stream_sized_async(struct ocache_client *client, const void *key,
                                       size_t key_len, uint64_t expected_bytes, ocache_read_fn read,
                                       const struct ocache_options *opt, ocache_done_fn done,
                                       void *user);
/* As ocache_apply_stream, with a `read` that must not block. */
uint64_t ocache_apply_stream_async(struct ocache_client *client, const struct ocache_change *change,
                                   ocache_read_fn read, const struct ocache_options *opt,
                                   ocache_done_fn done, void *user);
/* Call `read` again. OCACHE_RESOURCE_EXHAUSTED without memory, else 0, also for a number that is
 * over. */
int ocache_resume(struct ocache_client *client, uint64_t op);
/* The operation ends with OCACHE_CANCELLED unless it has ended already; `done` is called either
 * way. As ocache_resume for the rest. */
int ocache_cancel(struct ocache_client *client, uint64_t op);
/* All operations in flight, the waiting functions' included. */
int ocache_cancel_all(struct ocache_client *client);

/* "0.1.0" */
const char *ocache_version(void);

#ifdef __cplusplus
}
#endif

#endif
