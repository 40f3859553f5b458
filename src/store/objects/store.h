/* The object store's insides: the segment log (seglog.h) and an ordered index in shards.
 *
 * Locks: reclaim.mu comes first of all (reclaim.h), then sweep_mu, then format_mu. A shard's mutex
 * comes behind the log's append_mu and before the leaves; it is held for memory work only, and no
 * two shards are locked at once. */
#ifndef OC_STORE_STORE_H
#define OC_STORE_STORE_H

#include "base/hash.h"
#include "core/index/departed.h"
#include "core/index/guard.h"
#include "core/index/index.h"
#include "store/objects/objects.h"
#include "store/objects/reclaim.h"
#include "store/log/recover.h"
#include "store/tier/tier.h"

#define OC_OBJECTS_MAGIC     UINT32_C(0x4f424a53)
#define OC_UPLOAD_MAGIC      UINT32_C(0x55504c44)
#define OC_READER_MAGIC      UINT32_C(0x52454144)
#define OC_SHARDS_MAX        4096u
#define OC_TOMBSTONES_MAX    256u /* remembered by a shard; more are found by a sweep */
#define OC_CHECKPOINT_FACTOR 16u
#define OC_EXPIRY_SLOTS      16381u /* a prime, so that round TTLs are no multiple of it */

/* A deletion whose tombstone waits in the index until no older write can arrive. */
struct oc_tombstone {
    struct oc_list link;
    uint64_t version;
    uint32_t key_len;
    uint8_t key[];
};

struct oc_shard {
    _Alignas(64) pthread_mutex_t mu;
    struct oc_index *index;
    struct oc_list tombstones; /* oldest first */
    unsigned tombstone_count;
    bool tombstones_lost;     /* some are in the index only */
    struct oc_tier_part *hot; /* values in memory; NULL: there is no tier */
    struct oc_guard *guard;   /* NULL without cfg.stamped */
    /* Evicted keys: until their tombstones are durable, or else until their segment is gone. The
     * first also has the keys of deletes that had to wait for their mark. */
    struct oc_departed unsynced_evictions, silent_evictions;
    struct oc_absent_key *absences; /* NULL until an absent key is watched */
};

/* Which sequence numbers were given more than OC_GUARD_S ago, by the monotonic clock. */
#define OC_AGE_SAMPLES 64u
struct oc_ages {
    _Atomic uint64_t old_through;
    struct {
        uint64_t at_ns, seq;
    } samples[OC_AGE_SAMPLES]; /* the tick's: a ring, at least a second apart */
    uint64_t taken, used;
};

/* Of the uploads of unknown length (upload_limit.c). */
struct oc_upload_limit {
    pthread_mutex_t mu;                    /* a leaf */
    struct oc_list uploads;                /* struct oc_upload.link, of those that hold something */
    uint64_t bytes, peak;                  /* that they hold; the most since they began */
    uint64_t wanted_bytes;                 /* of that, what uploads hold that were not refused */
    uint64_t large_bytes;                  /* of that, what the large ones hold */
    uint64_t leaving_bytes;                /* of `bytes`, what those hold that have failed */
    uint64_t records_before, files_before; /* what reclaim had evicted when they began */
    uint64_t refused_until_ns;
};

struct oc_objects {
    uint32_t magic;
    bool loaded;
    bool syncs_later; /* the start is deleting values, and syncs all their tombstones at once */
    struct oc_objects_config cfg;
    struct oc_seglog log;
    struct oc_shard *shards;
    unsigned shard_count;
    struct oc_tier *tier; /* NULL: none */
    struct oc_reclaim reclaim;
    struct oc_ages ages;
    struct oc_upload_limit upload_limit;
    /* By hash, a stamp that no entry or write in flight exceeds. Under append_mu. */
    uint64_t stamp_ceilings[1024];
    _Atomic uint32_t format;   /* of the directory */
    pthread_mutex_t format_mu; /* held across its upgrade */
    _Atomic bool evicting; /* entries are gone from the index whose records are still on the disk */
    _Atomic uint64_t tombstones_waiting; /* in the lists of all shards, and lost ones */
    _Atomic uint64_t lost_entries, expired, checkpoints, checkpoint_bytes, recovery_ms;
    _Atomic uint64_t floor, floor_for_good; /* oc_objects_set_floor */
    _Atomic uint64_t fence;                 /* oc_objects_raise_fence */
    struct {
        _Atomic uint64_t index_bytes; /* by oc_key_cost, tombstones included */
        _Atomic bool trimmed;         /* this load raised the cut-off */
        uint64_t outdated;            /* values that it dropped after lost writes */
        uint64_t maybe_expired;       /* and those that it dropped under a clock that is behind */
    } load;
    _Atomic uint64_t uploads, uploads_waiting; /* with a file; of those, refused their last chunk */
    /* The size of the last checkpoint, even if it found no room, and live.key_cost at that time. */
    _Atomic uint64_t sized_checkpoint_bytes, sized_key_cost;
    _Atomic uint64_t checkpoint_writing;  /* bytes accounted for the one being written */
    _Atomic uint64_t checkpoint_retry_ns; /* after a failure; 0 after a success */
    _Atomic bool checkpoint_wanted;       /* by reclaim */
    uint64_t checkpoint_charged;          /* bytes accounted for the file. Under reclaim.mu */
    /* the tick's own */
    uint64_t checkpoint_at_key_cost; /* appended_key_cost when the last one began */
    uint64_t last_sync_ns, last_space_ns;
    struct oc_log_pos aging_end; /* where the log ended at aging_since_ns */
    uint64_t aging_since_ns;
    uint64_t checkpoint_at_bytes; /* appended_bytes when the last one began */
    uint64_t checkpoint_by_ns;    /* the latest time for one that is due; 0: none is */
    uint64_t save_time_ns;        /* not before then */
    struct oc_index_cursor *dump;
    pthread_mutex_t sweep_mu; /* held across I/O, by the tick and by reclaim */
    /* -- under sweep_mu -- */
    unsigned sweep_shard;
    uint64_t floor_swept; /* the floor that the sweep goes by */
    unsigned floor_left;  /* shards that may still have entries below it */
    struct oc_index_cursor *sweep;
    uint32_t round_began_s; /* the durable time when this round over the shards began */
    /* -- no lock -- */
    uint32_t loaded_s;                    /* when the load began */
    _Atomic uint64_t expired_before_load; /* stands for the slots of all seconds up to then */
    _Atomic bool expiry_waits;            /* for a later time in CLOCK */
    _Atomic uint32_t swept_s;             /* that of the last complete round */
    /* No stored expiry is below both: the least that the last round of the sweep has met or that
     * was set during it, and the same for this round. They are subtracted from UINT32_MAX. */
    _Atomic uint64_t soonest_before, soonest;
    _Atomic uint64_t expiring[OC_EXPIRY_SLOTS]; /* live disk bytes by their second of expiry */
};

static inline void oc_expiry_note(struct oc_objects *s, uint32_t at_s) {
    oc_n_raise(&s->soonest, UINT32_MAX - at_s);
}

static inline _Atomic uint64_t *oc_expiry_slot(struct oc_objects *s, uint64_t at_s) {
    if (at_s <= s->loaded_s) {
        return &s->expired_before_load;
    }
    return &s->expiring[at_s % OC_EXPIRY_SLOTS];
}

static inline bool oc_objects_expired(struct oc_objects *s, uint64_t version, uint32_t at_s,
                                      uint16_t detail) {
    return at_s != 0 && oc_time_has_expired(&s->log, version, at_s, detail);
}

static inline struct oc_shard *oc_shard_at(struct oc_objects *s, uint64_t hash) {
    return &s->shards[hash >> 32 & (s->shard_count - 1)];
}
/* Reads that the tier answered count as much as those of the disk. */
static inline void oc_entry_add_reads(struct oc_entry *e, unsigned reads) {
    unsigned have = (e->flags & OC_ENTRY_READS) / OC_ENTRY_READ;
    unsigned all = have + reads < OC_ENTRY_READS / OC_ENTRY_READ ? have + reads
                                                                 : OC_ENTRY_READS / OC_ENTRY_READ;

    e->flags = (uint8_t)((e->flags & ~(unsigned)OC_ENTRY_READS) | all * OC_ENTRY_READ);
}

/* A record's bytes in its segment as long as the entry names it. A lost one counts a little, so
 * that its segment is not taken for empty. */
static inline uint64_t oc_entry_record_bytes(size_t key_len, const struct oc_entry *e) {
    if ((e->flags & (OC_ENTRY_TOMBSTONE | OC_ENTRY_FILE)) != 0) {
        return 0;
    }
    return (e->flags & OC_ENTRY_LOST) != 0
               ? 8
               : oc_rec_total(key_len, e->value_len) + oc_rec_stamp_bytes(e->stamp);
}
/* The shard's mutex held: an entry of the index came (was NULL), changed, or went (now NULL). */
void oc_objects_account(struct oc_objects *s, size_t key_len, const struct oc_entry *was,
                        const struct oc_entry *now);
/* The same for an entry that oc_index_apply made of `e`: an overwrite leaves the recency. */
static inline void oc_objects_applied(struct oc_objects *s, size_t key_len,
                                      const struct oc_entry *was, const struct oc_entry *e) {
    struct oc_entry now = *e;

    if (was != NULL && ((was->flags | e->flags) & OC_ENTRY_TOMBSTONE) == 0 &&
        (was->version == e->version || (e->flags & OC_ENTRY_RECENCY) == 0)) {
        now.flags |= was->flags & OC_ENTRY_RECENCY;
    }
    oc_objects_account(s, key_len, was, &now);
}

/* With the shard's mutex: the key leaves the index, and the victim still has its record. */
static inline void oc_objects_note_silent(struct oc_objects *s, struct oc_span key) {
    uint64_t hash = oc_hash_key(key), gone = oc_n_get(&s->reclaim.segments);

    oc_departed_add(&oc_shard_at(s, hash)->silent_evictions, hash, gone + 1, gone);
}

/* Hidden by oc_objects_set_floor. */
static inline bool oc_objects_below_floor(struct oc_objects *s, uint64_t version) {
    return version <= atomic_load_explicit(&s->floor, memory_order_relaxed);
}

static inline struct oc_shard *oc_shard_of(struct oc_objects *s, struct oc_span key) {
    return oc_shard_at(s, oc_hash_key(key));
}

static inline uint64_t oc_entry_file(const struct oc_entry *e) {
    return (uint64_t)e->segment << 32 | e->offset;
}
/* Where a record is, or with OC_ENTRY_FILE the id of the value file in the same two fields. */
static inline void oc_entry_set_file(struct oc_entry *e, uint64_t file) {
    e->segment = (uint32_t)(file >> 32);
    e->offset = (uint32_t)file;
}

struct oc_upload {
    uint32_t magic;
    bool finished;
    bool committed;    /* the file belongs to the index */
    bool same;         /* oc_upload_same: it never owns the file */
    bool in_doubt;     /* the commit failed, and its record may be in the log all the same */
    uint64_t expected; /* oc_upload_expect */
    /* Under upload_limit.mu; its own thread may read `unplanned` without: */
    struct oc_list link;
    uint64_t unplanned; /* bytes taken from the limit for uploads of unknown length */
    enum { OC_UPLOAD_SMALL, OC_UPLOAD_LARGE, OC_UPLOAD_REFUSED } standing;
    bool leaving; /* a write has reported the refusal */
    struct oc_objects *store;
    struct oc_valfile file;
    struct oc_file_ref ref;
};

/* The key's entry is unreadable if it still is this very record: mark it so that reads miss. True
 * when the record moved instead and *obj is where it is now. */
bool oc_objects_unreadable(struct oc_objects *s, struct oc_span key, struct oc_object *obj);
/* Take tombstones that nothing waits for any more out of the index. `between` runs between the
 * slices of a long sweep. */
void oc_objects_prune(struct oc_objects *s, void (*between)(struct oc_objects *s));

/* admit.c: which stamped writes are admitted */
int oc_admit_init(struct oc_objects *s);
void oc_admit_start(struct oc_objects *s); /* after load */
void oc_admit_appended(struct oc_objects *s, const struct oc_write *w);
void oc_admit_tick(struct oc_objects *s);
/* With append_mu, for `w` of the batch that is being appended. Sets w->beaten_by. */
bool oc_admit(struct oc_objects *s, struct oc_batch *b, struct oc_write *w);
/* Likewise: the newest put of its key that was appended and may not be published yet; 0: none. */
uint64_t oc_admit_in_flight(struct oc_objects *s, struct oc_batch *b, struct oc_write *w);
/* Likewise: 0 if its condition holds, else OC_E_PRECONDITION. OC_AGAIN with w->beaten_by: that
 * depends on a write in flight. */
int oc_admit_condition(struct oc_objects *s, struct oc_batch *b, struct oc_write *w);
/* Whether what is published refuses the write. */
bool oc_admit_refused(struct oc_objects *s, const struct oc_write *w);
/* With the shard's mutex: the entry leaves the index by eviction, expiry or damage. */
void oc_admit_remember(struct oc_objects *s, struct oc_span key, const struct oc_entry *e);

/* absence.c, with the shard's mutex. */
uint64_t oc_absent_key_name(struct oc_objects *s, const struct oc_shard *shard, uint64_t hash);
void oc_absent_key_written(struct oc_shard *shard, uint64_t hash); /* needs shard->absences */

void oc_object_of(struct oc_objects *s, const struct oc_entry *e, struct oc_object *ret);
/* With the shard's mutex: 0 and *ret as oc_objects_peek gives it, or OC_E_NOT_FOUND. */
int oc_objects_peeked(struct oc_objects *s, struct oc_shard *shard, struct oc_span key,
                      const struct oc_entry *e, struct oc_object *ret);
/* What a lookup in the index makes of an entry: 0 and *ret, or OC_E_NOT_FOUND. */
int oc_objects_found(struct oc_objects *s, bool there, const struct oc_entry *e,
                     struct oc_object *ret);

/* objects_hot.c: the values in memory. All up to oc_hot_take_reads with the shard's mutex held, in
 * the critical section that changes the index. */
/* The write has just become its key's entry. */
void oc_hot_publish(struct oc_shard *shard, const struct oc_write *w);
/* The key's entry was removed, or its record proved unreadable. */
void oc_hot_forget(struct oc_shard *shard, struct oc_span key);
/* For struct oc_tier_part.untold, with the shard: reads that memory served count in the index once
 * memory has no place for them. */
void oc_hot_untold(void *arg, struct oc_span key, unsigned reads);
/* Reads of the key that the index did not see, as memory served them; up to 3. The second takes
 * them, so that each counts for one verdict on the entry only: otherwise what was read three times
 * once would never leave the disk while memory has room for it. */
unsigned oc_hot_reads(struct oc_shard *shard, struct oc_span key);
unsigned oc_hot_take_reads(struct oc_shard *shard, struct oc_span key);
/* A whole value of `obj`, read from disk and verified: for memory, if it is wanted there. */
void oc_hot_admit(struct oc_objects *s, struct oc_span key, const struct oc_object *obj,
                  struct oc_span value);
/* The same for a value that is read in chunks, from its first to its last. */
struct oc_hot_reader {
    struct oc_tier_body *body;
    uint64_t filled;
    bool asked;
};
void oc_hot_reader_chunk(struct oc_objects *s, struct oc_hot_reader *h, struct oc_span key,
                         const struct oc_object *obj, uint64_t offset, struct oc_span value);
void oc_hot_reader_done(struct oc_hot_reader *h);

/* load_limit.c: for the threads that load the index */
/* Is the entry below the cut-off? Call it with the mutex of the entry's shard. */
bool oc_load_skips(struct oc_objects *s, const struct oc_entry *e);
bool oc_load_is_full(struct oc_objects *s);
/* Drops the oldest entries if the index is full. No shard's mutex may be held. */
int oc_load_make_room(struct oc_objects *s);
/* After the replay: raises the cut-off to this version, and drops the entries up to it. */
int oc_load_drop_outdated(struct oc_objects *s, uint64_t version);

/* objects_clear.c: before a load corrects the time, drops what oc_time_is_in_doubt covers. */
void oc_load_drop_expired(struct oc_objects *s);
/* objects_clear.c: the last step of a load, which drops what log.replaced.lost covers. */
int oc_load_drop_marked(struct oc_objects *s, struct oc_error *err);

/* upload_limit.c */
/* 0; OC_E_RANGE: the upload is refused; OC_AGAIN: refused ones still hold the space. */
int oc_upload_limit_take(struct oc_upload *u, uint64_t bytes);
void oc_upload_limit_give(struct oc_upload *u);

/* sweep.c: expired entries, and those below the floor */
void oc_sweep_tick(struct oc_objects *s); /* BLOCKS */
/* Keeps the time in CLOCK recent while values expire (I23). By the tick. BLOCKS. */
void oc_sweep_save_time(struct oc_objects *s);
/* An upper limit of the live bytes that have expired, or will within this second. No lock. */
uint64_t oc_sweep_due_bytes(struct oc_objects *s);
/* One more slice, for reclaim. False: there is nothing to do before the next second. BLOCKS. */
bool oc_sweep_now(struct oc_objects *s);

/* checkpoint.c */
/* About how large the next one will be; too small if many keys were added. No lock. */
uint64_t oc_checkpoint_next_bytes(struct oc_objects *s);
/* Whether the next one can begin now. */
bool oc_checkpoint_has_room(struct oc_objects *s);
/* Until the next one, a start replays every segment. With reclaim.mu. BLOCKS. */
int oc_checkpoint_remove(struct oc_objects *s);
/* BLOCKS, long. `between` is called now and then while it runs, and may be NULL. */
int oc_checkpoint_write(struct oc_objects *s, void (*between)(struct oc_objects *s),
                        struct oc_error *err);
/* Load the last checkpoint into the (empty) shards. 0 with rec->from at 0:0 when there is none or
 * it is no good; only a failing device or a newer format is an error. */
int oc_checkpoint_load(struct oc_objects *s, struct oc_recovery *rec, struct oc_error *err);

/* format.c: the directory itself */
int oc_store_format_open(const struct oc_disk *disk, uint32_t *ret_format, struct oc_error *err);
/* Call it before a record that stores a detail is appended. BLOCKS once in the life of a
 * directory. */
int oc_store_format_allow_details(struct oc_objects *s);

#endif
