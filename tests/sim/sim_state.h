/* What one run of the simulator has in hand, and what its two files share. */
#ifndef OC_SIM_STATE_H
#define OC_SIM_STATE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/clock.h"
#include "base/rng.h"
#include "core/seglog/format.h"
#include "model.h"
#include "sim_disk.h"
#include "store/objects/objects.h"

#define WRITERS      3u
#define BATCH_WRITES 6u
#define VALUE_MAX    (3u * OC_CHUNK_BYTES)
#define LIVES        6u /* starts of the process in one run */

/* What a run is about (sim_scene.c). */
enum sim_scene {
    SIM_PLAIN,
    SIM_CHURN, /* reclaim: much at once, and what is written and read changes from life to life */
    SIM_KEPT,  /* what overwrote a kept value is evicted behind a start */
    SIM_IN_ORDER, /* one segment after the other goes, some keys are deleted, the power goes */
    SIM_UPLOADS,  /* large values, most of them given up by their clients */
};

enum sim_ending { SIM_DEATH, SIM_POWER, SIM_CLEAN, SIM_FLIP };

/* A batch on its way: built and appended, not yet published. */
struct writer {
    struct oc_batch batch;
    struct oc_write writes[BATCH_WRITES];
    struct model_key *keys[BATCH_WRITES];
    size_t index[BATCH_WRITES]; /* among the key's writes */
    uint8_t *values[BATCH_WRITES];
    bool may_miss[BATCH_WRITES]; /* nothing to delete would have been a right answer */
    uint64_t seqs[BATCH_WRITES]; /* as appended; a write that fails loses its own */
    size_t count;
    bool appended;
    uint64_t appended_ns;
};

/* What sim_stamps.c knows of a write, and of a key. */
struct stamp_write {
    uint64_t seq, stamp; /* a deletion has no stamp */
    uint64_t at_ns;
    enum oc_object_kind kind;
    bool expires;
};
struct key_stamps {
    struct stamp_write *ever; /* all puts that were appended */
    size_t count;
    uint64_t greatest;        /* of their stamps */
    uint64_t last_seq;        /* of any write */
    struct stamp_write acked; /* the newest since the start */
};

struct sim {
    struct oc_rng rng;
    uint64_t seed;
    struct sim_disk *disk;
    struct oc_objects *store;
    struct model model;
    struct writer writers[WRITERS];
    struct key_stamps stamps[MODEL_KEYS];
    struct oc_clock clock;
    struct oc_objects_config cfg;
    uint64_t mono_ns;
    uint64_t acked_seq;            /* newest acknowledged write */
    uint64_t acked_put;            /* newest acknowledged put of this life */
    uint64_t tick_ns, tick_seq;    /* an earlier tick and what was acknowledged before it */
    uint64_t floor_seq;            /* what the sync mode promises to survive a power loss */
    bool replaced[MODEL_KEYS];     /* in this life, by a write of a key that had a value before */
    bool stopping, stop_is_synced; /* oc_objects_begin_stop was called; a tick has followed */
    bool slow_marks;  /* each write of CLOCK takes so long that the budget for waits is two */
    bool keeps;       /* the store keeps values that lost writes may have replaced */
    uint64_t evicted; /* values that the store said it evicted, in earlier lives */
    uint64_t physical_floor; /* the least bytes since the start */
    uint64_t sync_failures;
    bool was_suspect;     /* the log, at some time of this life */
    bool sync_faults;     /* syncs have failed since the last start */
    bool died_reclaiming; /* the last life ended in the middle of reclaim */
    enum sim_scene scene;
    unsigned life;
    bool deleting; /* nothing else is written */
    size_t filler; /* the key that was written last of those that fill the log */
    bool verbose;
    uint8_t *scratch, *chunk;
    struct model_seen seen[MODEL_KEYS];
    uint8_t *seen_bytes[MODEL_KEYS];
};

/* sim_store.c */
void sim_tell(const struct sim *s, const char *fmt, ...) __attribute__((format(printf, 2, 3)));
uint64_t sim_below(struct sim *s, uint64_t n);
bool sim_failed(const struct sim *s); /* the model has found a fault */

/* sim_scene.c */
enum sim_scene sim_scene_of(uint64_t seed);
bool sim_is_short(const struct sim *s); /* of space, far too much */
void sim_scene_config(struct sim *s);
void sim_scene_start(struct sim *s); /* before each start */
struct model_key *sim_pick_key(struct sim *s, bool to_read);
uint32_t sim_pick_len(struct sim *s, const struct model_key *k);
/* The length of a value with a file of its own; 0: it is to be a record. */
uint32_t sim_pick_upload(struct sim *s);
bool sim_pick_cancel(struct sim *s); /* behind a chunk of an upload */
bool sim_pick_delete(struct sim *s);
unsigned sim_reads(const struct sim *s); /* at once */
bool sim_pick_expiry(struct sim *s, const struct model_key *k);
enum sim_ending sim_pick_ending(struct sim *s);

/* sim_stamps.c */
/* Sets the stamp, kind and options of a put. */
void sim_stamps_pick(struct sim *s, const struct model_key *k, struct oc_write *o);
void sim_stamps_appended(struct sim *s, struct writer *w);
void sim_stamps_published(struct sim *s, const struct writer *w, size_t i);
/* Of an entry that the store has shown. */
void sim_stamps_check(struct sim *s, const struct model_key *k, const struct oc_object *obj);
void sim_stamps_restarted(struct sim *s, enum sim_ending end);

/* sim_loss.c: what a start may show after writes were lost */
void sim_check_power_loss(struct sim *s);
void sim_check_flip(struct sim *s, const struct sim_flip *flip);

/* sim_upgrade.c */
bool sim_upgrades(const struct sim *s);    /* the run's first life stands for format 1 */
bool sim_is_format_1(const struct sim *s); /* this life */
/* After that life: makes the directory one of format 1, and crashes some starts on it. */
void sim_upgrade(struct sim *s, enum sim_ending end);

/* sim_read.c */
/* What the store says of one key now; the value goes to dst, which has VALUE_MAX bytes. 1: an error
 * that is neither a value nor a miss. */
int sim_look(struct sim *s, struct model_key *k, uint8_t *dst, struct model_seen *seen);
void sim_read_one(struct sim *s);
void sim_list_some(struct sim *s);

#endif
