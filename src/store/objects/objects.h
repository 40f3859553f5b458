/* The object store: ordered keys, acknowledged writes, verified reads, on a segment log.
 *
 * Promises, in order: never wrong bytes; never an older value after a newer one was acknowledged;
 * bounded memory and disk. See docs/design/store.md for the rules and src/store/README.md for
 * their numbers.
 *
 * Threading: every function may be called from any thread unless it says otherwise. Functions
 * marked BLOCKS do device I/O and belong on a mover or background thread; oc_objects_try_commit
 * writes to the page cache inline.
 *
 * Every entry has two numbers. Its sequence number (`seq`) is its place in this store's log. Its
 * stamp
 * (`version` in the structs below) orders the writes of one key across nodes.
 *
 * Time is passed in. Expiry follows the wall clock, and a clock that steps back never revives a
 * key (log/expiry_time.c). */
#ifndef OC_STORE_OBJECTS_H
#define OC_STORE_OBJECTS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/err.h"
#include "base/mem.h"
#include "base/span.h"
#include "base/clock.h"
#include "core/evict/policy.h"
#include "io/disk.h"
#include "store/log/flight.h"

enum oc_sync_mode {
    OC_SYNC_NONE,     /* power loss may lose a suffix of the log */
    OC_SYNC_INTERVAL, /* … of at most about sync_interval_ms */
    OC_SYNC_ALWAYS,   /* nothing acknowledged */
};

/* Bounds of memory_bytes, with the default number of shards, when it is not 0. */
#define OC_OBJECTS_MEMORY_MIN ((uint64_t)32 << 20)
#define OC_OBJECTS_MEMORY_MAX ((uint64_t)1 << 40)

/* The least max_disk_bytes, other than 0, with which values of every kind can be stored. */
#define OC_OBJECTS_DISK_MIN ((uint64_t)1 << 20)

struct oc_objects_config {
    const struct oc_disk *disk;
    const struct oc_clock *clock;
    uint64_t seed; /* for salts and ids */
    enum oc_sync_mode sync;
    uint64_t sync_interval_ms; /* default 1000 */
    uint64_t segment_bytes;  /* 0: chosen by the cap; less is used if the cap is too small for it */
    uint64_t max_disk_bytes; /* cap on physical bytes; 0: free space less a reserve */
    uint64_t memory_bytes;   /* of values held in DRAM, tables included; 0: none are */
    uint64_t index_bytes;    /* memory of the index, kept by evicting; 0: no limit */
    unsigned shards;         /* power of two; 0: 64 */
    unsigned recovery_threads; /* 0: as many as CPUs; 1 in the simulator: no threads are started */
    unsigned max_open_files;   /* value files and segments kept open; 0: 4096 */
    uint64_t checkpoint_bytes; /* write a checkpoint after so much log at the least; 0: 64 MiB */
    /* How long it may then wait, if that log is mostly large values that nothing else syncs. */
    uint64_t checkpoint_delay_ms;
    /* Reclaiming space. Without `reclaim` nobody calls oc_objects_reclaim, and a full store says
     * so. */
    bool reclaim;
    enum oc_evict_policy policy;
    bool no_compaction;                   /* in the background; when space is short all the same */
    uint64_t compaction_bytes_per_second; /* read in the background; 0: no limit */
    double fragmentation_threshold;       /* garbage of a segment that is compacted; 0: 0.5 */
    /* Guard against late copies. When an entry that was written less than 60 s ago is evicted,
     * expires or is dropped as damaged, its stamp refuses smaller ones for 60 s more. */
    bool stamped;
    /* After lost writes, keep the values that those may have overwritten or deleted. */
    bool keep_outdated;
    /* After lost writes other nodes refill this one, so no write waits for a mark of its key. */
    bool marks_all;
};

struct oc_objects;

/* Opens the directory's format (creating an empty one, upgrading an older one) but loads nothing:
 * fails fast on a foreign file, a newer format, a read-only directory, naming it. BLOCKS. */
int oc_objects_open(const struct oc_objects_config *cfg, struct oc_objects **ret,
                    struct oc_error *err);
/* What oc_objects_open would say of the directory. Writes nothing. */
int oc_objects_check_format(const struct oc_disk *disk, struct oc_error *err);
/* Whether a data directory that has no FORMAT yet may hold this entry: another one makes
 * oc_objects_open refuse it. */
bool oc_objects_is_root_entry(const char *name, bool is_dir);
/* Rebuild the index; until it returns 0 no other call than progress and close is allowed. BLOCKS.
 */
int oc_objects_load(struct oc_objects *s, struct oc_error *err);
struct oc_load_progress {
    uint64_t bytes_done, bytes_total, records;
};
void oc_objects_load_progress(struct oc_objects *s, struct oc_load_progress *ret);
/* Flush, sync, write a checkpoint, free. No call may be in progress. `clean` false: free only, as
 * after a crash (the simulator). BLOCKS. */
void oc_objects_close(struct oc_objects *s, bool clean);

/* The process is about to end. From now on a write is acknowledged only once it is durable. The
 * next tick, or the second function on the tick's thread, syncs the earlier ones and records that,
 * so that a kill and a power loss then cost nothing. With marks_all, neither does anything. The
 * second BLOCKS. */
void oc_objects_begin_stop(struct oc_objects *s);
void oc_objects_sync_for_stop(struct oc_objects *s);
/* That sync has not ended, or not even begun. A process that exits now gives up its promise. No
 * lock. */
bool oc_objects_owes_stop_sync(struct oc_objects *s);

/* Periodic work: interval syncs, deferred unlinks, checkpoints, expiry sweep, version ceiling. Call
 * about every 100 ms from ONE background thread. BLOCKS. */
void oc_objects_tick(struct oc_objects *s);

/* Makes the next segment's file if that is due, so that no write waits for it. The tick does this
 * too, but too rarely for fast writers. Any thread. BLOCKS. */
void oc_objects_prepare(struct oc_objects *s);

/* Reclaiming space: one bounded step (a few MiB read and written). Call it from ONE thread of its
 * own; true: there is more to do at once, false: come again after a few ten milliseconds, or when
 * writes were refused. BLOCKS. */
bool oc_objects_reclaim(struct oc_objects *s);
/* A write was refused since the last step, or space is short: do not wait long. Any thread, no
 * lock. */
bool oc_objects_reclaim_wanted(struct oc_objects *s);
/* A sync of the log has been running for 10 s. Puts and reclaim may wait for it. Any thread. */
bool oc_objects_sync_is_stalled(struct oc_objects *s);

/* About how many bytes can be written before a value is evicted; rather too few. No lock. */
uint64_t oc_objects_room(struct oc_objects *s);
/* How many bytes of unread values the policy may keep while it evicts read ones. No lock. */
uint64_t oc_objects_favored_bytes(struct oc_objects *s);

/* No sequence number given so far is greater, and all that follow are. Waits for an append. */
uint64_t oc_objects_newest_version(struct oc_objects *s);
/* No stamp in the store is greater, and some write had this one; 0: none had any. No lock. */
uint64_t oc_objects_newest_stamp(struct oc_objects *s);
/* The greatest sequence number of a value or marker that was ever published; 0: none was. Only
 * puts raise it, and it falls only if they are lost. So it tells whether a copy of the directory
 * lacks one. It can be too great after a run of an earlier release. No lock. */
uint64_t oc_objects_newest_put(struct oc_objects *s);
/* After load: acknowledged writes may be missing, because the last process did not stop cleanly
 * before a reboot and ran without OC_SYNC_ALWAYS, or because the log is damaged. A stamped store
 * says so at every start until the loss is acknowledged. */
bool oc_objects_lost_writes(struct oc_objects *s);
/* Later starts do not report this loss, or the same damage. The first call after a loss BLOCKS. The
 * second function is for an event loop, and leaves that to the next tick. */
void oc_objects_acknowledge_loss(struct oc_objects *s);
void oc_objects_acknowledge_loss_soon(struct oc_objects *s);
/* From now on values with a sequence number up to this one are answered as if they were not there.
 * Only those below a floor that was set `for_good`, which never sinks, are removed from the disk as
 * well (by the tick, with tombstones); any other floor may be lowered again. 0, the initial one,
 * hides nothing. */
void oc_objects_set_floor(struct oc_objects *s, uint64_t seq, bool for_good);
/* Writes with a lower `fence` are refused from now on. Each that got through has a sequence number
 * up to the next result of oc_objects_newest_version. No lock. */
void oc_objects_raise_fence(struct oc_objects *s, uint64_t fence);

/* All but VALUE are markers: empty entries that are stored, expired and evicted like values. Only
 * oc_objects_peek and oc_scan_next show them. */
enum oc_object_kind {
    OC_OBJECT_VALUE,
    OC_OBJECT_DELETED, /* by a client */
    OC_OBJECT_MISSING, /* the value with this stamp exists on another node */
};

/* What a write requires of its key. A key is present if oc_objects_find would find it. */
enum oc_write_if { OC_WRITE_ALWAYS, OC_WRITE_IF_ABSENT, OC_WRITE_IF_PRESENT, OC_WRITE_IF_VERSION };

/* ---- small writes: a batch is the writes of one loop turn; they go out in one pwritev ---- */
struct oc_write {
    struct oc_list link;      /* internal */
    bool is_delete;           /* remove the entry and its stamp; `kind` and `stamp` must be 0 */
    bool quiet;               /* keep the value out of the memory tier */
    enum oc_object_kind kind; /* a marker has an empty value and no upload */
    /* 0: the store picks one above all others. Otherwise the write is admitted only if this is
     * greater than the stamp of the key's entry, also an expired, unreadable or floored one, and of
     * the key's writes in flight. An equal stamp is admitted over a MISSING marker and over an
     * unreadable or floored entry, unless the write is a MISSING marker itself. */
    uint64_t stamp;
    uint64_t ignore_through;  /* entries up to this sequence number refuse no stamp */
    uint64_t fence;           /* not 0: OC_E_ABORTED if oc_objects_raise_fence has passed it */
    struct oc_span key;       /* valid until commit returns */
    struct oc_slice value;    /* at most OC_INLINE_MAX bytes; borrowed until commit returns */
    uint8_t type_len;         /* the first bytes of `value` or `upload` are the content type */
    uint32_t expires_at_s;    /* 0 = never */
    uint16_t expiry_detail;   /* core/seglog/expiry.h */
    struct oc_upload *upload; /* non-NULL: commit this finished upload instead of `value` */
    /* After commit: 0 or OC_E_…. OC_AGAIN: there is no space now, but reclaim will make some; too
     * much waits for a sync; or the write that beat this one failed or is gone. The write may be
     * given to the store once more. */
    int result;
    /* Of a deletion: only if the key's entry has this stamp, or sequence number, and no write of
     * the key is in flight (else OC_E_PRECONDITION). 0: any. */
    uint64_t only_version, only_seq;
    /* Decided atomically with the append; entries up to `ignore_through` are absent. If it does not
     * hold, the result is OC_E_PRECONDITION. If that depends on a write in flight, the result is
     * OC_AGAIN with `contended`, and the write may be given to the store again at once.
     * A deletion or DELETED marker IF_PRESENT is stored in any case, because a copy that is hidden
     * or elsewhere must not come back; `was_absent` tells the outcome. */
    enum oc_write_if condition;
    uint64_t if_version;
    bool contended, was_absent;
    /* After commit: the stamp and the sequence number, or 0 when nothing was written. */
    uint64_t version, seq;
    bool superseded;  /* after commit: not admitted; result is 0, and what beat it is published */
    bool unconfirmed; /* after oc_objects_try_commit: see there */
    uint64_t ticket;  /* of an unconfirmed write */
    /* internal: */
    bool evicts; /* a deletion whose entry the guard remembers */
    uint32_t segment, value_crc;
    uint64_t offset, hash;
    uint64_t beaten_by; /* the sequence number of a write in flight */
    uint64_t follows;   /* that of a put of its key that was in flight at its append; 0: none */
    struct oc_write *next_chained;
};

#define OC_BATCH_CHAINS 256u
struct oc_batch {
    struct oc_list writes; /* struct oc_write.link, in order */
    size_t count;
    uint64_t bytes;          /* about what will be appended; flush at OC_BATCH_BYTES */
    struct oc_flight flight; /* internal: between append and publish */
    /* internal: the writes up to `chained` by hash; NULL: `chains` is not set up */
    struct oc_list *chained;
    bool deletes; /* internal: some of the writes are deletions */
    bool marked;  /* internal: oc_replaced_covers_all has held */
    struct oc_write *chains[OC_BATCH_CHAINS];
};
#define OC_BATCH_BYTES (1u << 20)

void oc_batch_init(struct oc_batch *b);
void oc_batch_add(struct oc_batch *b, struct oc_write *w);

/* append + publish: on return every write of the batch has its result and, when 0, is readable and
 * acknowledged to the mode's promise. The batch is empty afterwards; the writes are the caller's.
 * Returns the number that failed. BLOCKS. */
size_t oc_objects_commit(struct oc_objects *s, struct oc_batch *b);
/* The same for an event loop: it waits for no sync. False: the batch needs one first, and is left
 * to oc_objects_commit. A write that comes back `unconfirmed` is readable, but may be acknowledged
 * only after a later oc_objects_confirm with its ticket, or a greater one, has returned 0; if that
 * fails, its outcome is unknown. */
bool oc_objects_try_commit(struct oc_objects *s, struct oc_batch *b);
int oc_objects_confirm(struct oc_objects *s, uint64_t ticket); /* BLOCKS */
/* This key is about to be written, after others that may wait for oc_objects_confirm. One such wait
 * then serves them all. False: further keys need not be named. */
bool oc_objects_expect_write(struct oc_objects *s, struct oc_span key);
/* The two halves, so that the simulator can interleave writers between them. Unlike commit,
 * publish does not wait for another batch: a write that is beaten by one in flight gets OC_AGAIN.
 */
void oc_objects_append(struct oc_objects *s, struct oc_batch *b);
size_t oc_objects_publish(struct oc_objects *s, struct oc_batch *b);

/* ---- removing every value without a record for each ---- */
struct oc_clearing;
/* Whether the store has so many keys that this is faster than to delete them. No lock. */
bool oc_objects_clearing_pays(struct oc_objects *s);
/* The newest version, once the index has every write up to it. BLOCKS, shortly. */
uint64_t oc_objects_landed_version(struct oc_objects *s);
/* No later start finds a value up to `through`, which is such a version. After a failure a start
 * may still drop them, so the caller should delete them one by one. BLOCKS. */
int oc_clearing_begin(struct oc_objects *s, uint64_t through, struct oc_clearing **ret);
/* Removes some more of those from the index, and adds the live ones to *removed. False: it has
 * ended. A value that is being rewritten stays, for the caller to delete. BLOCKS, shortly. */
bool oc_clearing_next(struct oc_clearing *c, uint64_t *removed);
void oc_clearing_free(struct oc_clearing *c);

/* ---- large writes: chunks go to a value file as they arrive; nothing is visible until committed
 * ---- */
struct oc_upload;
/* BLOCKS (creates the file). OC_AGAIN when there is no space now but reclaim will make some;
 * OC_E_EXHAUSTED when the disk or the cap is full. */
int oc_upload_begin(struct oc_objects *s, struct oc_upload **ret, struct oc_error *err);
/* Only so many bytes of the value were announced. Those beyond count against the limit for uploads
 * of unknown length, at which oc_upload_write fails with OC_E_RANGE. */
void oc_upload_expect(struct oc_upload *u, uint64_t len);
/* The next bytes, up to the end of their chunk of OC_CHUNK_BYTES. Whole chunks cost least. In
 * order, one at a time, from any thread. OC_AGAIN: as above, and the same chunk may be written once
 * more. OC_E_EXHAUSTED: also when the value is greater than the cap. BLOCKS. */
int oc_upload_write(struct oc_upload *u, const void *bytes, size_t len, struct oc_error *err);
/* All bytes were written; under OC_SYNC_ALWAYS makes the file durable. Then commit with a struct
 * oc_write. BLOCKS. */
int oc_upload_finish(struct oc_upload *u, struct oc_error *err);
/* A finished upload that stands for the value file that its key has, with its content type. Commit
 * it with OC_WRITE_IF_VERSION; the result is OC_E_PRECONDITION if that version is not in a file.
 * NULL: out of memory. */
struct oc_upload *oc_upload_same(struct oc_objects *s);
/* Could a value of so many bytes be stored at all? The second: once other files leave the volume.
 */
bool oc_objects_fits(struct oc_objects *s, uint64_t value_len);
bool oc_objects_could_fit(struct oc_objects *s, uint64_t value_len);
uint64_t oc_upload_len(const struct oc_upload *u);
/* Drop it: removes the file unless it was committed (or may have been: a failed commit is an
 * unknown outcome). Always the last call for an upload. BLOCKS. */
void oc_upload_free(struct oc_upload *u);
/* Frees a committed one without waiting and returns true, or returns false and does nothing. */
bool oc_upload_try_free(struct oc_upload *u);

/* ---- reads ---- */
struct oc_object {
    uint64_t version; /* the stamp */
    uint64_t seq;
    uint64_t len; /* value bytes, without the type */
    uint32_t expires_at_s;
    uint16_t expiry_detail; /* core/seglog/expiry.h */
    enum oc_object_kind kind;
    uint8_t type_len; /* see oc_object_type */
    uint8_t reads;    /* from peek and scan: recent reads, 0 to 3 */
    bool quiet;       /* reading it does not fill the memory tier; set by peek and scan */
    /* internal: */
    uint32_t segment, offset;
    uint8_t flags;
};
/* The content type is stored directly before the value, and is read and verified with it. `first`
 * is where a function below has put byte 0 of the value, also of an empty one. */
static inline struct oc_span oc_object_type(const struct oc_object *obj, const uint8_t *first) {
    return obj->type_len > 0 ? oc_span(first - obj->type_len, obj->type_len) : OC_SPAN_EMPTY;
}
/* The time that expiry compares with, in whole seconds: the wall clock, except shortly after a
 * step back. */
uint32_t oc_objects_time_s(struct oc_objects *s);
uint64_t oc_objects_time_ms(struct oc_objects *s);
/* Memory only. OC_E_NOT_FOUND when absent, expired or unreadable. */
int oc_objects_find(struct oc_objects *s, struct oc_span key, struct oc_object *ret);
/* The same, but it finds markers too and counts no use. */
int oc_objects_peek(struct oc_objects *s, struct oc_span key, struct oc_object *ret);

/* Names the absence of a key that the caller has found absent. The name stays the same until the
 * key is written, or rarely ends sooner. As `if_version` it means "absent ever since". */
#define OC_ABSENCE_BIT ((uint64_t)1 << 63)
uint64_t oc_objects_name_absence(struct oc_objects *s, struct oc_span key, uint64_t random);
static inline bool oc_is_absence(uint64_t version) {
    return version >> 62 == OC_ABSENCE_BIT >> 62;
}

/* Bytes of a small object's record that were read before, from the page cache. False: they are not
 * there, or not as they were. */
bool oc_objects_try_part(struct oc_objects *s, const struct oc_object *obj, uint64_t offset,
                         void *dst, size_t len, uint32_t crc);

/* ---- values in memory ---- */
#define OC_HOT_COPY_MAX   (12u << 10) /* longer values are not copied but referred to */
#define OC_HOT_SLICES_MAX 40u
struct oc_hot {
    bool there;                /* the value is in memory; one of the next two has it */
    uint8_t type_len;          /* internal */
    struct oc_span value;      /* in the caller's dst */
    struct oc_tier_body *body; /* a reference */
};
/* As oc_objects_find, and gives the value with it when that is in memory; `dst` has room for
 * OC_HOT_COPY_MAX bytes. When it is (hot->there), *ret names no place on disk: it is not for
 * reading by the functions below. oc_hot_done is due after 0, and may be called in any case. */
int oc_objects_find_hot(struct oc_objects *s, struct oc_span key, void *dst, struct oc_object *ret,
                        struct oc_hot *hot);
/* For several lookups, or writes, one behind the other: first this for each key, which returns its
 * hash, then the second for each, then the lookups. Whatever they touch is in the CPU's cache by
 * then, and the waits for memory overlap. */
uint64_t oc_objects_prefetch(struct oc_objects *s, struct oc_span key, bool write);
void oc_objects_prefetch_value(struct oc_objects *s, uint64_t hash, struct oc_span key, bool write);
/* The bytes [begin, end) of a body; their owner is the body, whose reference *hot keeps. Returns
 * how many slices. They stay valid while somebody holds a reference, whatever becomes of the
 * object. */
unsigned oc_hot_slices(const struct oc_hot *hot, uint64_t begin, uint64_t end,
                       struct oc_slice ret[OC_HOT_SLICES_MAX]);
/* The content type of a value that is in memory. */
struct oc_span oc_hot_type(const struct oc_hot *hot);
void oc_hot_done(struct oc_hot *hot);

/* ---- values on disk ---- */
/* Read a small object (len <= OC_INLINE_MAX and not in a file) whole and verified into dst, which
 * has room for oc_objects_read_room(key, obj) bytes; *ret_value points into dst. With `nowait`,
 * OC_AGAIN when it would wait for the device. OC_E_NOT_FOUND: gone or unreadable meanwhile
 * (counted, quarantined); callers look the key up once more and then give up. OC_E_UNAVAILABLE: the
 * device failed. */
size_t oc_objects_read_room(struct oc_span key, const struct oc_object *obj);
int oc_objects_read(struct oc_objects *s, struct oc_span key, const struct oc_object *obj,
                    void *dst, bool nowait, struct oc_span *ret_value);
bool oc_object_is_small(const struct oc_object *obj);

/* Small objects that were found together, read together and without waiting: one system call where
 * the disk has a way. `result` is 0, or OC_AGAIN: whatever kept it from being read, oc_objects_read
 * finds out. */
struct oc_read {
    struct oc_span key;
    const struct oc_object *obj;
    void *dst; /* as oc_objects_read's */
    struct oc_span value;
    int result;
};
#define OC_READ_MANY_MAX 16u
void oc_objects_read_many(struct oc_objects *s, struct oc_read *reads, unsigned count);

/* A reader keeps a large object readable though it is overwritten or deleted. If that happened
 * before the opening, the opening or the first read may fail: then look the key up again. */
struct oc_reader;
int oc_reader_open(struct oc_objects *s, struct oc_span key, const struct oc_object *obj,
                   struct oc_reader **ret, struct oc_error *err); /* BLOCKS, shortly */
/* As above without ever waiting: OC_AGAIN unless the object's file is open already. */
int oc_reader_try_open(struct oc_objects *s, struct oc_span key, const struct oc_object *obj,
                       struct oc_reader **ret);
/* Read and verify the chunk with the value byte `offset` into `dst` (OC_CHUNK_HEADER_BYTES +
 * OC_CHUNK_BYTES of room). *ret is the part of the value from `offset` to the chunk's end.
 * With `nowait`, OC_AGAIN. OC_E_DATA_LOSS: unreadable (quarantined and counted). BLOCKS unless
 * nowait. */
int oc_reader_chunk(struct oc_reader *r, uint64_t offset, void *dst, bool nowait,
                    struct oc_span *ret);
/* Reads bytes again that oc_reader_chunk has returned, and whose CRC32C the caller has kept. Never
 * waits. False: they are not in the page cache, or not the same. */
bool oc_reader_try_part(struct oc_reader *r, uint64_t offset, void *dst, size_t len, uint32_t crc);
void oc_reader_close(struct oc_reader *r); /* BLOCKS when it is the last user of a removed file */
/* Closes without waiting and returns true, or returns false and does nothing. */
bool oc_reader_try_close(struct oc_reader *r);

/* ---- listing ---- */
/* Live keys with `prefix`, greater than `after` (empty: from the start), ascending, at most
 * `limit`. `each` may copy; it must not call the store; non-zero stops. *more: whether a live key
 * follows. */
int oc_objects_list(struct oc_objects *s, struct oc_span prefix, struct oc_span after, size_t limit,
                    int (*each)(void *arg, struct oc_span key, const struct oc_object *obj),
                    void *arg, bool *more);

/* A scan over all that oc_objects_peek would find under a prefix, in any order. An entry that is
 * there throughout is visited exactly once. For one thread at a time. */
struct oc_scan;
/* Copies the prefix. NULL when out of memory. With `expired`, entries that have expired are visited
 * as MISSING markers: until they are removed, a restart with an earlier clock can show them again.
 */
struct oc_scan *oc_scan_new(struct oc_objects *s, struct oc_span prefix, bool expired);
/* Looks at up to `budget` entries, dead ones included, so it may return true without a visit.
 * False: finished. No lock is held in `each`, which may call the store. */
bool oc_scan_next(struct oc_scan *scan, size_t budget,
                  void (*each)(void *arg, struct oc_span key, const struct oc_object *obj),
                  void *arg);
void oc_scan_free(struct oc_scan *scan);

/* ---- figures ---- */
struct oc_objects_stats {
    uint64_t keys, markers, tombstones, value_bytes, key_bytes, index_bytes, index_limit_bytes;
    uint64_t with_expiry; /* keys and markers */
    uint64_t physical_bytes, cap_bytes, segments, value_files;
    uint64_t appended_bytes, appended_records, synced_bytes, syncs, sync_failures, write_failures;
    uint64_t corrupt_records, lost_entries, quarantined_segments;
    uint64_t checkpoints, checkpoint_bytes, expired, unlink_queue, open_files;
    uint64_t unlink_queue_bytes, leaked_files;
    uint64_t recovered_records, recovered_bytes, recovery_ms, cut_bytes;
    /* values in memory: lookups that found one or did not, values that entered, were evicted, found
     * no room; now there; bytes in use, taken from the system, allowed */
    uint64_t memory_hits, memory_misses, memory_inserted, memory_evicted, memory_refused;
    uint64_t memory_values, memory_used_bytes, memory_mapped_bytes, memory_limit_bytes;
    /* Space: of physical_bytes what the index names, and by what. */
    uint64_t live_bytes, live_record_bytes, live_file_bytes, volume_free_bytes, moved_segments;
    uint64_t oldest_version; /* of what may be in the oldest segment; 0: there is none */
    /* Reclaim: */
    uint64_t evicted, evicted_bytes, evicted_files; /* by policy */
    uint64_t reclaimed_segments, reclaimed_bytes;   /* unlinked */
    uint64_t compactions;                           /* segments compacted, … */
    uint64_t moved_records, moved_bytes;            /* … and records copied by that or kept */
    uint64_t kept_records, kept_bytes;              /* of these what the policy kept */
    uint64_t unreadable;                            /* entries dropped because their record was */
    uint64_t floored;                               /* … because they lay below the floor */
    uint64_t walked_bytes, carried_tombstones;
    uint64_t refused;         /* writes that found no space and nothing to reclaim */
    uint64_t inode_shortages; /* creates that failed for lack of inodes */
    uint64_t
        outdated; /* values that the start dropped, because lost writes may have replaced them */
    uint64_t maybe_expired;     /* … because they may have expired before a crash */
    uint64_t clock_corrections; /* steps back that moved the expiry of values */
    uint64_t mark_updates;      /* changes of the replace marks */
};
void oc_objects_stats(struct oc_objects *s, struct oc_objects_stats *ret);
/* For tests: are the live bytes of every segment what a walk of the index says? Nothing else may
 * run meanwhile. */
bool oc_objects_verify(struct oc_objects *s);

#endif
