/* liborbitkv: the client that an inference engine uses to save and restore KV blocks through the
 * orbitkv-cache-manager of its host. Plain C11; C++ can include it.
 *
 * A block is named by a namespace and a hash. The hash must be chained: it covers the block's
 * tokens and all tokens before them. Except for sets, every result is the length of a prefix of the
 * given hashes.
 *
 * A manager that dies or stops responding makes calls fail with ORBITKV_UNAVAILABLE within the
 * timeout. Treat that as a miss. The client reconnects on a later call; namespaces and memory stay
 * valid. Once a call or an operation has ended, the manager no longer uses its buffers.
 *
 * Threads may share a client and its namespaces. One thread at a time may use an operation. After
 * fork() the child may use an idle client, and gets a connection of its own. */
#ifndef ORBITKV_H
#define ORBITKV_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

#define ORBITKV_DEFAULT_SOCKET "/tmp/orbitkv-50055.sock"
#define ORBITKV_IMAGE_SOCKET   "/run/orbitkv/manager.sock" /* of the container image */

#define ORBITKV_MAX_HASH_BYTES     255
#define ORBITKV_MAX_IDENTITY_BYTES 16384
#define ORBITKV_MAX_SLOTS          2048
#define ORBITKV_MAX_PIECES         2048
/* Limits of one client. */
#define ORBITKV_MAX_NAMESPACES 1024
#define ORBITKV_MAX_MEMORIES   256
/* Limits of one orbitkv_query_start. Other calls take any number of hashes. */
#define ORBITKV_MAX_QUERY_BLOCKS     16384
#define ORBITKV_MAX_QUERY_HASH_BYTES 524288

/* Results. Failures have the number of the gRPC status with the same meaning. */
enum orbitkv_code {
    ORBITKV_PENDING = -1, /* orbitkv_op_wait only: the operation has not ended */
    ORBITKV_OK = 0,
    ORBITKV_INVALID_ARGUMENT = 3,
    ORBITKV_PERMISSION_DENIED = 7,
    ORBITKV_RESOURCE_EXHAUSTED = 8,
    ORBITKV_FAILED_PRECONDITION = 9,
    ORBITKV_UNIMPLEMENTED = 12,
    ORBITKV_INTERNAL = 13,
    ORBITKV_UNAVAILABLE = 14,
};

/* Written on failure only. Every `err` argument may be NULL. */
struct orbitkv_error {
    int code;
    char message[384];
};

struct orbitkv_client;
struct orbitkv_device_memory;
struct orbitkv_namespace;
struct orbitkv_op;

/* ---- connection ---- */

/* Succeed even if no manager is running yet. */
#define ORBITKV_CONNECT_LAZY 1u
/* Never remap memory from orbitkv_memory_alloc, because a device has pinned it. If the manager is
 * stopped while it writes to a buffer, the restores in progress wait until it resumes or dies. */
#define ORBITKV_CONNECT_PINNED 2u

/* Zero it, then set what you need. Strings are copied. */
struct orbitkv_config {
    /* NULL: the variable ORBITKV_BOOTSTRAP_SOCKET. Without that, each connection goes to
     * ORBITKV_DEFAULT_SOCKET, or to ORBITKV_IMAGE_SOCKET if only that exists. */
    const char *socket_path;
    const char *instance; /* the name in /instances, at most 128 bytes; NULL: "pid-<pid>" */
    uint32_t timeout_ms;  /* how long the manager may be silent; 0: 2000 */
    uint32_t flags;       /* ORBITKV_CONNECT_* */
    uint64_t reserved[4]; /* must be 0 */
};

/* `config` may be NULL. */
int orbitkv_connect(const struct orbitkv_config *config, struct orbitkv_client **ret,
                    struct orbitkv_error *err);
/* Free its operations first. Frees its namespaces and its memory. NULL is allowed. */
void orbitkv_close(struct orbitkv_client *client);

struct orbitkv_capacity {
    uint64_t pool_bytes;  /* that this client's tenant may use */
    uint32_t other_tiers; /* how many the manager has of the SSD, peers and the shared tier */
    uint32_t connections; /* that the tenant has now, with this one */
    /* It changes when the manager learns of a drop of any namespace. Managers that know of the same
     * drops have the same mark, also across restarts. 1: it knows of none. */
    uint32_t drop_mark;
    uint32_t reserved[3];
};

/* The room that the manager has for this client and others. It never waits, but orbitkv_connect
 * has waited for a manager that was running. ORBITKV_UNAVAILABLE: it is not connected; ask again
 * later. */
int orbitkv_get_capacity(struct orbitkv_client *client, struct orbitkv_capacity *ret,
                         struct orbitkv_error *err);

/* ---- namespaces ---- */

/* `identity` must cover everything that decides a block's bytes besides its tokens: weights, data
 * type, attention kernel and so on. A block consists of `slot_count` slots of `slot_bytes[i]`
 * bytes, such as one for each rank, or for each layer of each rank. Slots may be saved separately
 * and by different processes; a block becomes visible when it has all of them.
 *
 * Succeeds while the manager is unavailable. ORBITKV_RESOURCE_EXHAUSTED: one block is larger than
 * the manager's pool, or there are too many namespaces. */
int orbitkv_namespace_open(struct orbitkv_client *client, const void *identity,
                           size_t identity_bytes, const uint64_t *slot_bytes, size_t slot_count,
                           struct orbitkv_namespace **ret, struct orbitkv_error *err);

#define ORBITKV_MAX_MODEL_BYTES   255
#define ORBITKV_MAX_DETAILS_BYTES 2048

/* UTF-8 text for operators, which has no effect on what is shared. Whoever can read the manager's
 * HTTP port sees it. Zero it, then set what you need. Strings are copied. */
struct orbitkv_label {
    const char *model;    /* in /namespaces, while the namespace is open or has blocks */
    const char *details;  /* in /identities, which lists only connected engine adapters */
    uint64_t reserved[4]; /* must be 0 */
};

/* orbitkv_namespace_open with a label, which may be NULL. The manager keeps the latest model name
 * that is not empty. */
int orbitkv_namespace_open_labeled(struct orbitkv_client *client, const void *identity,
                                   size_t identity_bytes, const uint64_t *slot_bytes,
                                   size_t slot_count, const struct orbitkv_label *label,
                                   struct orbitkv_namespace **ret, struct orbitkv_error *err);
/* Free its operations first. The blocks stay cached. NULL is allowed. */
void orbitkv_namespace_close(struct orbitkv_namespace *ns);
/* Drops its blocks from every tier of every manager, for use after the weights have changed. Saves
 * that began earlier store nothing more. The namespace stays open. It waits up to 10 seconds.
 *
 * ORBITKV_FAILED_PRECONDITION: this host's manager has dropped them, but another manager or a disk
 * has not confirmed yet. A manager that has left etcd and is silent does not count. After any other
 * failure they may still be cached. */
int orbitkv_namespace_drop(struct orbitkv_namespace *ns, struct orbitkv_error *err);
/* A number that rises with each drop of this namespace, and is the same on all managers that know
 * of that drop. 0: this manager knows of none. It waits for the manager, so ask only when the
 * `drop_mark` of orbitkv_get_capacity has changed. */
int orbitkv_namespace_last_drop(struct orbitkv_namespace *ns, uint64_t *ret,
                                struct orbitkv_error *err);

/* ---- registered memory ---- */

/* Allocates zeroed, page-aligned memory that the manager can map. The manager copies blocks
 * directly between this memory and its pool. Any other memory works too, at the cost of a second
 * copy through a staging buffer. Succeeds while the manager is unavailable. A forked child shares
 * it with its parent. */
int orbitkv_memory_alloc(struct orbitkv_client *client, size_t bytes, void **ret,
                         struct orbitkv_error *err);
/* No operation may be using it. NULL is allowed. */
void orbitkv_memory_free(struct orbitkv_client *client, void *memory);

/* ---- GPU memory ----
 * Once a range is registered, its addresses may be used wherever a buffer is expected. The pieces
 * of a layout must be all in host memory or all on one GPU. libcuda.so.1 is loaded on first use,
 * and the GPU's primary context is used, as by the CUDA runtime. A forked child cannot use it.
 *
 * A copy begins when the work that was queued on the caller's stream before the call has ended. An
 * asynchronous one begins in orbitkv_op_wait or orbitkv_op_send. After its end, any stream may use
 * the blocks. While a call waits for the stream, a thread of the library sleeps in the driver.
 *
 * A restore has no time limit while a write to GPU memory is under way, because that write cannot
 * be cancelled: it stays pending while the manager is stopped in it or the GPU hangs. Any other
 * copy that the manager has not finished after 10 s and ten timeouts fails with
 * ORBITKV_UNAVAILABLE, and that memory is staged from then on. */

/* Do not export the memory. This suits a buffer that is used once. */
#define ORBITKV_DEVICE_STAGED 1u
/* Avoid cuMemcpyBatchAsync for the allocation, in this process and in the manager.
 * ORBITKV_DISABLE_GPU_BATCH=true in the environment sets it for all memory.
 */
#define ORBITKV_DEVICE_NO_BATCH 2u

/* Loads and initializes the driver. ORBITKV_FAILED_PRECONDITION names a cause and a cure. */
int orbitkv_device_check(struct orbitkv_error *err);
/* Exports the allocation that holds the range, so that the manager copies directly between it and
 * the pool: by CUDA IPC, or as a POSIX descriptor if the range lies in one allocation of
 * cuMemCreate with that handle type. If it cannot be exported, or the manager cannot open it, this
 * process copies through a staging buffer instead. Ranges may overlap. Succeeds while the manager
 * is unavailable. ORBITKV_FAILED_PRECONDITION: there is no working driver. */
int orbitkv_device_register(struct orbitkv_client *client, const void *base, size_t bytes,
                            uint32_t flags, struct orbitkv_device_memory **ret,
                            struct orbitkv_error *err);
/* ORBITKV_FAILED_PRECONDITION, with the cause, if copies are staged. A refusal by the manager is
 * known after the first copy. */
int orbitkv_device_status(struct orbitkv_device_memory *memory, struct orbitkv_error *err);
/* Call it once for each registration, before freeing or remapping the memory. The last one of an
 * allocation waits, at most for the client's timeout, until the manager has closed its handle. No
 * operation may be using it. NULL is allowed. */
void orbitkv_device_unregister(struct orbitkv_device_memory *memory);
/* Sets the CUstream or cudaStream_t for the calling thread's later calls. NULL, the initial value,
 * is the legacy default stream. With ORBITKV_NO_STREAM a copy waits for no queued work, so the
 * caller must know that none reads or writes its blocks. */
#define ORBITKV_NO_STREAM ((void *)-1)
void orbitkv_set_stream(void *stream);

/* ---- blocking calls on whole blocks ---- */

/* `count` hashes, one after another, each of 1 to ORBITKV_MAX_HASH_BYTES bytes. */
struct orbitkv_keys {
    const void *hashes;
    size_t count;
    size_t hash_bytes;      /* the length of every hash; ignored if `lengths` is set */
    const uint8_t *lengths; /* NULL, or the length of each hash */
};

/* These always write *ret_blocks, also on failure: the prefix that was completed. */

/* The longest prefix that is cached on this or another manager. It reserves nothing, so a later
 * restore may find less. */
int orbitkv_lookup(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys,
                   size_t *ret_blocks, struct orbitkv_error *err);
/* `data` holds the blocks one after another. Each continues the one before it. A block that is
 * already cached keeps its bytes. The prefix is short if the pool has no room. */
int orbitkv_save(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys, const void *data,
                 size_t *ret_blocks, struct orbitkv_error *err);
/* The same, for blocks that continue an earlier save or belong to several prompts. `parents` has
 * the hash of the block before each, or a length of 0 if a block needs no other. The manager evicts
 * a block before its parent. NULL: no block has a parent, as for sliding windows and states. */
int orbitkv_save_linked(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys,
                        const struct orbitkv_keys *parents, const void *data, size_t *ret_blocks,
                        struct orbitkv_error *err);
/* A save of blocks that a request has computed from cached ones. `drop_mark` is what
 * orbitkv_get_capacity reported before that request's lookup, in any process of the cluster; 0 is
 * no stamp. It stores nothing if the namespace has been dropped since. With NULL for `parents`,
 * each block continues the one before it. */
int orbitkv_save_stamped(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys,
                         const struct orbitkv_keys *parents, uint32_t drop_mark, const void *data,
                         size_t *ret_blocks, struct orbitkv_error *err);
/* Fills the first *ret_blocks blocks of `out`, fetching from other managers as needed. It copies
 * while later blocks arrive, and a source that fails shortens the prefix. The rest of `out` is not
 * written, unless a block fails its checksum or the call fails. */
int orbitkv_restore(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys, void *out,
                    size_t *ret_blocks, struct orbitkv_error *err);

/* ---- asynchronous operations ----
 * The start functions copy their arguments and never wait for the manager. They fail only on
 * invalid arguments or without memory; orbitkv_op_wait reports everything else. */

/* One contiguous part of every block: that of block id `i` is at `base + i * stride`. */
struct orbitkv_piece {
    void *base;
    uint64_t bytes;
    uint64_t stride;
};

/* Where the engine keeps the slots from `first_slot` on. The pieces, in order, must fill a whole
 * number of slots, and no piece may span two slots. */
struct orbitkv_layout {
    const struct orbitkv_piece *pieces;
    size_t piece_count;
    size_t first_slot;
};

/* Brings the longest cached prefix into the local pool and leases it: until the operation is freed
 * (at most 10 minutes), any process on this host can restore those blocks. It waits its turn for
 * the manager's query budget. The prefix is cut short if it is larger than that budget, or if other
 * leases keep the budget for longer than the manager's --query-stall-ms. */
int orbitkv_query_start(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys,
                        struct orbitkv_op **ret, struct orbitkv_error *err);
/* `block_ids` has one entry for each hash. Do not change the blocks until the operation ends. */
int orbitkv_save_start(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys,
                       const struct orbitkv_layout *layout, const uint32_t *block_ids,
                       struct orbitkv_op **ret, struct orbitkv_error *err);
/* See orbitkv_save_linked. */
int orbitkv_save_linked_start(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys,
                              const struct orbitkv_keys *parents,
                              const struct orbitkv_layout *layout, const uint32_t *block_ids,
                              struct orbitkv_op **ret, struct orbitkv_error *err);
/* See orbitkv_save_stamped. */
int orbitkv_save_stamped_start(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys,
                               const struct orbitkv_keys *parents, uint32_t drop_mark,
                               const struct orbitkv_layout *layout, const uint32_t *block_ids,
                               struct orbitkv_op **ret, struct orbitkv_error *err);
/* Restores the blocks that are in the local pool or in a sliding lease. Run a query first to read
 * from the SSD and from other managers. */
int orbitkv_restore_start(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys,
                          const struct orbitkv_layout *layout, const uint32_t *block_ids,
                          struct orbitkv_op **ret, struct orbitkv_error *err);
/* The same, but the caller verifies what the manager copies directly to a GPU, which spares the
 * manager's cores. `ret_checksums` has an entry for each key, and must outlive the operation.
 * A restored block whose entry is 0 needs no check. Any other is correct only if its entry equals
 * the sum of (2 * i + 1) * CRC32C(the layout's slot i) modulo 2^32, where i counts from 0.
 * The manager drops a damaged block when orbitkv_restore_start next finds it. */
int orbitkv_restore_unverified_start(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys,
                                     const struct orbitkv_layout *layout, const uint32_t *block_ids,
                                     uint32_t *ret_checksums, struct orbitkv_op **ret,
                                     struct orbitkv_error *err);

/* Advances the operation and waits up to `timeout_ms` for its end: 0 polls, -1 waits until it ends
 * or the manager has been silent for the client's timeout. Returns ORBITKV_PENDING or the result,
 * which later calls repeat. *ret_blocks is the completed prefix once the operation has ended, also
 * on failure. An operation on unregistered memory moves its data during this call. */
int orbitkv_op_wait(struct orbitkv_op *op, int timeout_ms, size_t *ret_blocks,
                    struct orbitkv_error *err);
/* Advances it like orbitkv_op_wait, but returns ORBITKV_OK as soon as all of it has been sent to
 * the manager, or else ORBITKV_PENDING. Sending GPU saves in their order before waiting for any
 * lets them overlap. A staged copy runs to its end. orbitkv_op_wait reports the result. */
int orbitkv_op_send(struct orbitkv_op *op, int timeout_ms);
/* Waits only for the work that was queued on the engine's stream before a GPU copy, so that the
 * caller can time the copy itself. Returns ORBITKV_PENDING, or ORBITKV_OK also for any other
 * operation and after a failure, which orbitkv_op_wait reports. */
int orbitkv_op_await_stream(struct orbitkv_op *op, int timeout_ms);
/* Makes a query, lease or find end now, with the blocks that have arrived. orbitkv_op_wait then
 * reports them. It never waits, and does nothing for other operations. */
void orbitkv_op_finish(struct orbitkv_op *op);
/* Cancels a query and releases its lease without waiting. For a save or restore it first waits for
 * the copies that have started. NULL is allowed. */
void orbitkv_op_free(struct orbitkv_op *op);

/* ---- sets of keys ----
 * For models whose groups of layers need different blocks, such as a whole prefix, a trailing
 * window or one state. Each group is a namespace, and a set spans namespaces of one client.
 *
 * The start functions behave like those above and take any number of parts and hashes. For a set,
 * *ret_blocks of orbitkv_op_wait is the number of keys found; after a failure every key is a miss.
 * A set of more than 16,384 hashes or 512 KiB of them needs orbitkv_op_wait to send the rest. */

/* The keys are a chain: all after its first miss are misses, and are not searched for. */
#define ORBITKV_PART_PREFIX 1u
/* With ORBITKV_PART_PREFIX: the blocks do not depend on each other, as those of a sliding window.
 */
#define ORBITKV_PART_UNLINKED 2u
/* Only for the first part of orbitkv_retain_start, which then retains one turn of a conversation.
 * The part has one key of the turn's chain, the last that the next turn is sure to repeat. The
 * call's parts that are no linked prefix, its windows and states, stay only until a later turn with
 * the same name has that key in its chain. Put them before the chain. */
#define ORBITKV_PART_TURN 4u

struct orbitkv_part {
    struct orbitkv_namespace *ns;
    struct orbitkv_keys keys; /* may be empty */
    uint32_t flags;           /* ORBITKV_PART_* */
    uint32_t reserved;        /* must be 0 */
};

enum orbitkv_source {
    ORBITKV_SOURCE_MISS = 0,
    ORBITKV_SOURCE_DRAM = 1,
    ORBITKV_SOURCE_SSD = 2,
    ORBITKV_SOURCE_PEER = 3,
};

/* Finds which keys exist, on any tier or manager. It reserves and moves nothing, so a later lease
 * may find less. Misses are not remembered. */
int orbitkv_find_start(struct orbitkv_client *client, const struct orbitkv_part *parts,
                       size_t part_count, struct orbitkv_op **ret, struct orbitkv_error *err);
/* Brings the keys that exist into the local pool and leases them, as orbitkv_query_start does for a
 * prefix. The parts are given room in their order. */
int orbitkv_lease_start(struct orbitkv_client *client, const struct orbitkv_part *parts,
                        size_t part_count, struct orbitkv_op **ret, struct orbitkv_error *err);

/* The lease may be larger than the query budget and the pool. It pins the blocks that fit, and the
 * manager reads the others while they are restored, so restore them in order. Those others can be
 * evicted meanwhile, and the restore then ends early. */
#define ORBITKV_LEASE_SLIDING 1u
/* Do not wait for the query budget. Use it while you hold another lease for the same request. */
#define ORBITKV_LEASE_NO_WAIT 2u
/* With ORBITKV_LEASE_SLIDING: report the hits once the first blocks have been read, if the rest
 * would arrive in half of the time that is left. Restores then copy while the manager reads. They
 * end early if a read fails or the time runs out.
 *
 * It has an effect only if every part has ORBITKV_PART_PREFIX or none.
 * The set must have at most 256 parts and fit the limits of one query. Unlinked parts are read
 * before the report, so put them first. */
#define ORBITKV_LEASE_OVERLAP 4u
/* For the hit rate: this is a request's first lease. Otherwise a lease counts as a retry of one
 * with the same last key, until that key is saved or restored, or a minute has passed. */
#define ORBITKV_LEASE_NEW_REQUEST 8u

/* As orbitkv_lease_start, with ORBITKV_LEASE_* flags. A manager that lacks them ignores them. */
int orbitkv_lease_start_with(struct orbitkv_client *client, const struct orbitkv_part *parts,
                             size_t part_count, uint32_t flags, struct orbitkv_op **ret,
                             struct orbitkv_error *err);
/* The same, for a sliding lease that is worth only `limit_ms` of waiting (0: no limit). Of the
 * blocks that it does not pin, it reports those that would arrive in that time, at the speed of its
 * own reads. If it has read nothing, it reports them all. The lease itself still ends early only
 * through orbitkv_op_finish. */
int orbitkv_lease_start_within(struct orbitkv_client *client, const struct orbitkv_part *parts,
                               size_t part_count, uint32_t flags, uint32_t limit_ms,
                               struct orbitkv_op **ret, struct orbitkv_error *err);
/* The same, but it declines to read if a source is known to deliver less than `min_bytes_per_s`,
 * counting the wait for reads that are under way. It then leases nothing and has 0 blocks, while
 * its sources and forecasts are those of a find. It also declines if its first reads prove that
 * slow, and the blocks that have arrived are then found in the pool. Only its misses are counted,
 * so lease what is worth reading, up to the last hit at most. It never declines if the rate is
 * below 1,024, or the set exceeds the limits of one query. */
int orbitkv_lease_start_unless_slow(struct orbitkv_client *client, const struct orbitkv_part *parts,
                                    size_t part_count, uint32_t flags, uint32_t limit_ms,
                                    uint64_t min_bytes_per_s, struct orbitkv_op **ret,
                                    struct orbitkv_error *err);

/* What the manager's recent reads predict for the keys before `end`, from the previous forecast's
 * `end` on, that were found outside its pool. Keys are numbered part after part. */
struct orbitkv_forecast {
    uint32_t end;
    uint32_t source;      /* tells the SSD, the shared tier and each peer apart; 0: unmeasured */
    uint64_t bytes_per_s; /* 0: unmeasured */
    uint64_t wait_us;     /* for the reads of that source that are under way */
};

/* The number of forecasts of a find that has ended, or of a lease that has declined to read, and
 * otherwise 0. *ret is then valid until the operation is freed. */
size_t orbitkv_op_forecasts(const struct orbitkv_op *op, const struct orbitkv_forecast **ret);
/* An enum orbitkv_source for each key, part after part, valid until the operation is freed. NULL
 * before orbitkv_op_wait has reported its end, and for other operations. */
const uint8_t *orbitkv_op_sources(const struct orbitkv_op *op);
/* 1 if a lease or query has ended, and a budget or a full pool left out keys that exist. */
int orbitkv_op_limited(const struct orbitkv_op *op);

/* ---- hints ----
 * These are operations on sets too. They count as neither hits nor misses. Freeing one that has not
 * ended cancels its reads, but undoes nothing. */

#define ORBITKV_MAX_RETENTION_NAME_BYTES 1024
#define ORBITKV_MAX_RETENTION_MS         86400000

/* Brings the keys that exist into the local pool, and does not pin them. A client's prefetches read
 * one after another, within an eighth of the query budget, and give way to all leases. */
int orbitkv_prefetch_start(struct orbitkv_client *client, const struct orbitkv_part *parts,
                           size_t part_count, struct orbitkv_op **ret, struct orbitkv_error *err);
/* Prefetches the keys, and keeps them in the local pool for `ttl_ms`, also those that are saved
 * only later. Pass a chain from its first block. The retention outlives the client. Engines of one
 * tenant share its `name`; using that again adds keys and may prolong it. *ret_blocks is the number
 * of keys that are in the pool now.
 *
 * ORBITKV_RESOURCE_EXHAUSTED: the keys exceed the tenant's part of --retain-limit. None of them
 * was added. */
int orbitkv_retain_start(struct orbitkv_client *client, const char *name,
                         const struct orbitkv_part *parts, size_t part_count, uint32_t ttl_ms,
                         struct orbitkv_op **ret, struct orbitkv_error *err);
/* Ends a retention, and soon afterwards on the other managers. Its blocks stay cached. *ret_blocks
 * is the number of its keys on this manager. */
int orbitkv_release_start(struct orbitkv_client *client, const char *name, struct orbitkv_op **ret,
                          struct orbitkv_error *err);

/* ---- reports about a prompt ---- */

/* For a model with windows or states, after a prompt's saves have ended. Each part has all keys of
 * one group for the same run of tokens, which ends where the prompt can now be resumed. needed[i]
 * is how many of the last keys of part i that takes, or 0 for a group that needs the whole prefix.
 *
 * Those blocks are then evicted together. The other windows and states are evicted first, unless
 * prompts branch there; *ret_blocks is their number. The keys must fit the limits of one query, in
 * at most 256 parts. A report without a whole-prefix group marks such a branch, as after a system
 * prompt. */
int orbitkv_resume_point_start(struct orbitkv_client *client, const struct orbitkv_part *parts,
                               size_t part_count, const uint32_t *needed, struct orbitkv_op **ret,
                               struct orbitkv_error *err);
/* For the manager's statistics: a request searched for so many tokens, and can use so many. It
 * never waits, and does nothing if the manager is away. */
void orbitkv_count_prompt(struct orbitkv_client *client, uint32_t wanted_tokens,
                          uint32_t usable_tokens);
/* Likewise, once for each request: how many of its prompt tokens came from the engine's own cache,
 * from the manager, and from a prefill. */
void orbitkv_count_prefill(struct orbitkv_client *client, uint32_t engine_tokens,
                           uint32_t loaded_tokens, uint32_t computed_tokens);

/* ---- handoffs from one engine to another ---- */

#define ORBITKV_MAX_NODE_ID_BYTES 128

/* The writer chooses a random NAME without a slash, and passes "SOURCE/NAME" on to the reader. */
enum orbitkv_handoff_step {
    /* The writer, with NAME: keeps the keys in the pool for `time_ms`, also those that are saved
     * later. Readers wait for the missing ones until the next step or the end of this client. */
    ORBITKV_HANDOFF_SAVING,
    /* The same, but its saves have ended. It need not repeat the keys. */
    ORBITKV_HANDOFF_SAVED,
    /* The reader, with SOURCE/NAME: ends when the keys can be leased, when no more of them can
     * come, or after `time_ms`. ORBITKV_FAILED_PRECONDITION: the source is unknown, but its blocks
     * may still arrive in the shared tier. */
    ORBITKV_HANDOFF_AWAIT,
    /* The reader, after its restore: lets the source evict the blocks. With NAME alone it reaches
     * every manager. It needs no keys and no time. */
    ORBITKV_HANDOFF_END
};

/* Writes the SOURCE for this client's manager: its node id, or "" if it is standalone. It never
 * waits. ORBITKV_UNAVAILABLE: it is not connected.
 */
int orbitkv_handoff_source(struct orbitkv_client *client, char ret[ORBITKV_MAX_NODE_ID_BYTES + 1],
                           struct orbitkv_error *err);
/* The operation reports no blocks. */
int orbitkv_handoff_start(struct orbitkv_client *client, enum orbitkv_handoff_step step,
                          const char *name, const struct orbitkv_part *parts, size_t part_count,
                          uint32_t time_ms, struct orbitkv_op **ret, struct orbitkv_error *err);

/* ---- KV events for routers ---- */

#define ORBITKV_MAX_TOPIC_BYTES  255
#define ORBITKV_MAX_BLOCK_TOKENS 8192

/* Zero it, then set what you need. */
struct orbitkv_description {
    /* NULL, or a ZeroMQ topic on which the manager publishes this namespace's events while it is
     * open. The first topic that a namespace is given stays. */
    const char *topic;
    size_t hash_bytes;  /* events name a block by so many leading bytes of its hash; 0: by all */
    const void *parent; /* the hash of the block before the first; NULL at the start of a prompt */
    size_t parent_bytes;
    const uint32_t *tokens; /* `block_tokens` for each hash */
    size_t block_tokens;
};

/* Tells the manager the tokens of a chain of blocks, for the events that announce them. Call it
 * before the blocks are saved or queried; `keys` may be empty. It never waits: *ret_blocks is the
 * prefix that was sent, which is short while the manager is busy or unavailable. A manager without
 * events ignores it. */
int orbitkv_describe(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys,
                     const struct orbitkv_description *description, size_t *ret_blocks,
                     struct orbitkv_error *err);

/* A feed lets an engine publish its manager's blocks in its own events. It finds the blocks that
 * the manager has, and from its first find on it reports every block of the namespace that leaves
 * both the pool and the SSD. No call waits for the manager, and threads may share a feed.
 *
 * A feed ends when its connection does, or when more than ORBITKV_FEED_BYTES are unread. Its calls
 * then fail with ORBITKV_UNAVAILABLE: treat all blocks as removed, and open another. */
struct orbitkv_feed;

#define ORBITKV_FEED_BYTES 4194304

/* It counts towards ORBITKV_MAX_MEMORIES. Close it before its namespace. */
int orbitkv_feed_open(struct orbitkv_namespace *ns, struct orbitkv_feed **ret,
                      struct orbitkv_error *err);
void orbitkv_feed_close(struct orbitkv_feed *feed); /* NULL is allowed */
/* As orbitkv_find_start, but it asks no other manager and does not count as a use. The operation
 * ends with ORBITKV_RESOURCE_EXHAUSTED if
 * it has too many feeds. */
int orbitkv_feed_find_start(struct orbitkv_feed *feed, const struct orbitkv_keys *keys,
                            struct orbitkv_op **ret, struct orbitkv_error *err);
/* Moves the oldest removals to `buffer`, as many as fit. Each is one byte with a length, and a hash
 * of that length. `capacity` must exceed ORBITKV_MAX_HASH_BYTES. */
int orbitkv_feed_read(struct orbitkv_feed *feed, void *buffer, size_t capacity, size_t *ret_bytes,
                      struct orbitkv_error *err);

#ifdef __cplusplus
}
#endif

#endif
