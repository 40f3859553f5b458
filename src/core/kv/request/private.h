/* The state of a load. Each step function does the work of one state and returns the next. */
#ifndef OC_CORE_KV_REQUEST_PRIVATE_H
#define OC_CORE_KV_REQUEST_PRIVATE_H

#include "core/kv/request/load.h"

enum load_state {
    /* States with work to do. */
    LOAD_SURVEY,  /* find where each key is */
    LOAD_RESERVE, /* ask for the budgets */
    LOAD_PLAN,    /* choose the next run */
    LOAD_LEASE,   /* lease what the pool has of the run, and ask a tier for more */
    LOAD_REVIEW,  /* find where the rest of a failed run is now */
    LOAD_FINISH,
    /* States that wait, each with the state that follows. */
    LOAD_LOCATING,       /* for a tier's locate; LOAD_SURVEY */
    LOAD_QUEUED,         /* for the budgets, or for its turn; LOAD_PLAN */
    LOAD_READING,        /* for a tier's read; LOAD_LEASE */
    LOAD_AWAITING_MOVES, /* for pooling to make room; LOAD_LEASE */
    LOAD_AWAITING_UNPIN, /* while others have pinned the whole pool; LOAD_LEASE */
    LOAD_RELOCATING,     /* for the locates after a failed read; LOAD_REVIEW */
};

/* Whether it was interrupted, after which it never waits again. */
enum load_ending {
    LOAD_UNINTERRUPTED,
    LOAD_LATE,
    LOAD_LATE_BEFORE_READS, /* so no tier has had its time */
    LOAD_CANCELLED,
};

struct load_key {
    uint8_t found; /* enum oc_kv_where, until it has been leased or tried in vain */
    uint8_t why;   /* enum oc_kv_reason, if it ends as a miss */
};

struct load_part {
    struct oc_kv_set_part given; /* its namespace is referenced, and its keys are our copy */
    struct load_key *keys;
    uint8_t *hits;                     /* for each key, an enum oc_kv_where */
    uint32_t known;                    /* leading keys that were found */
    uint32_t located[OC_KV_TIERS_MAX]; /* leading keys that need no locate of that tier */
    unsigned failures;                 /* runs in a row that brought nothing */
};

/* Keys of one part, packed, with their places in it. */
struct load_list {
    struct oc_kv_keys keys;
    const uint32_t *places;
};

struct load_sample {
    bool begun;
    uint64_t earlier_ns, earlier_bytes; /* the lease's reads before it */
};

/* Keys that are read as if they were a prefix, so that the tiers can batch them. */
struct load_run {
    struct load_list left;
    size_t leased;
    struct oc_span parent;   /* of the next key; empty if it has none */
    enum oc_kv_where origin; /* the tier on another host that it last waited for, or expects to */
    uint64_t sequence; /* the store's before the first such wait; later blocks came from there */
    enum oc_kv_where reading; /* the tier that it waits for in LOAD_READING */
    struct oc_kv_pace pace;
    size_t paced_end;    /* it may read until it has leased so many blocks */
    uint64_t give_up_ns; /* 0, or the end of its wait for pinned blocks */
    struct load_sample sample;
};

/* A load's wait for one source. */
struct load_read {
    struct oc_kv_rate *rate; /* NULL: it does not wait, or its source is not measured */
    uint64_t queued_bytes;
    bool has_failed;
};

enum watch_state {
    WATCH_OFF,     /* it has no least rate, or its source has kept up */
    WATCH_OPENING, /* no bytes are on their way yet */
    WATCH_TIMING,
};

/* What a source had delivered at some time. */
struct load_mark {
    uint64_t at_ns, bytes;
};

/* See watch.c. */
struct load_watch {
    enum watch_state state;
    struct oc_kv_wait tick;
    uint64_t period_ns;   /* before which there is no verdict */
    uint64_t patience_ns; /* before which no read is too slow */
    uint64_t locate_ns;   /* how long the survey has waited */
    uint64_t asked_bytes; /* in the latest read of a tier without `progress` */
    const struct oc_kv_rate *source;
    struct load_mark first, marks[2]; /* of the last two ticks, the newer one first */
};

/* A load's dealings with one tier. */
struct load_tier {
    struct oc_kv_tier *tier;
    struct oc_kv_load *load;
    struct oc_kv_tier_waiter locate, read;
    enum oc_kv_miss miss; /* its reason for a key that no tier supplied */
};

/* A background load's wait for its next reservation. */
struct load_turn {
    struct oc_list link;
    struct oc_kv_wait wait;
    uint64_t deadline_ns;    /* of the wait for other background loads */
    uint64_t yield_until_ns; /* of the wait for foreground loads and their leases */
    bool overdue;            /* that time has passed, so it yields no more in this turn */
};

struct oc_kv_load {
    struct oc_kv_requests *requests;
    struct oc_kv_lease *lease;
    struct oc_kv_waiter *waiter;
    enum oc_kv_load_kind kind;
    bool background;
    enum load_state state;
    enum load_ending ending;
    uint64_t wait_began_ns;  /* 0 before its first wait */
    uint64_t reads_began_ns; /* 0 before its first read */

    struct load_tier tiers[OC_KV_TIERS_MAX];
    size_t tier_count, open_locates;
    struct oc_kv_queued queued;
    struct load_turn turn;
    bool needs_budget;     /* waiting for it is worth the time, as last measured */
    uint64_t passed_bytes; /* that a prefetch has brought and no longer leases */
    struct oc_kv_wait wait;
    struct load_run run;
    struct load_read read;
    struct load_watch watch;
    struct oc_kv_forecast forecasts[OC_KV_FORECASTS_MAX];
    size_t forecast_count;

    /* Room for all keys once more, which holds the lists of a locate, or the run. */
    struct oc_kv_sought *sought;
    uint8_t *list_lengths, *list_hashes;
    uint32_t *list_places;
    size_t listed_keys, listed_bytes;

    size_t key_count, part_count;
    struct load_key *keys;     /* of all parts */
    uint8_t *hits;             /* the same */
    struct load_part *current; /* the earlier parts have ended */
    struct load_part parts[];
};

static inline struct load_part *parts_end(struct oc_kv_load *l) {
    return l->parts + l->part_count;
}

static inline struct oc_kv_keys keys_from(const struct load_part *p, size_t first) {
    struct oc_kv_keys keys = p->given.keys;

    (void)oc_kv_keys_take(&keys, first); /* skips them */
    return keys;
}

static inline bool is_linked(const struct load_part *p) {
    return p->given.chain && !p->given.unlinked;
}

static inline enum oc_kv_reason interruption_of(const struct oc_kv_load *l) {
    OC_CHECK(l->ending != LOAD_UNINTERRUPTED);
    return l->ending == LOAD_CANCELLED ? OC_KV_CANCELLED : OC_KV_DEADLINE;
}

/* The last part, if the engine will send more of it unless its last key misses. Otherwise NULL. */
static inline const struct load_part *continued_part(const struct oc_kv_load *l) {
    if (l->part_count == 0) {
        return NULL;
    }
    const struct load_part *p = &l->parts[l->part_count - 1];
    if (p->given.keys.count == 0 || !p->given.chain || p->given.beyond == 0 ||
        p->given.ns->dropped) {
        return NULL;
    }
    return p;
}

/* A failure says more than the lack of a block. */
static inline void note_tier_miss(struct load_tier *t, enum oc_kv_miss miss) {
    if (oc_kv_is_failure(miss) || (miss != OC_KV_NO_MISS && !oc_kv_is_failure(t->miss))) {
        t->miss = miss;
    }
}

/* ---- lists ---- */

/* No tier may still be using one. */
static inline void lists_clear(struct oc_kv_load *l) {
    l->listed_keys = l->listed_bytes = 0;
}

static inline struct load_list list_begin(const struct oc_kv_load *l) {
    return (struct load_list){
        {l->list_lengths + l->listed_keys, l->list_hashes + l->listed_bytes, 0},
        l->list_places + l->listed_keys};
}

/* To the list that was begun last. */
static inline void list_add(struct oc_kv_load *l, struct load_list *list, size_t place,
                            struct oc_span hash) {
    OC_CHECK(l->listed_keys < l->key_count);
    l->list_places[l->listed_keys] = (uint32_t)place;
    l->list_lengths[l->listed_keys++] = (uint8_t)hash.len;
    memcpy(l->list_hashes + l->listed_bytes, hash.p, hash.len);
    l->listed_bytes += hash.len;
    list->keys.count++;
}

/* Removes the first key and returns its place. */
static inline size_t list_next(struct load_list *list) {
    (void)oc_kv_keys_next(&list->keys); /* the caller has looked at it */
    return *list->places++;
}

/* ---- load.c ---- */

/* Runs steps until the load waits, or has finished and is freed. */
void oc_kv_load_advance(struct oc_kv_load *l, enum load_state state);

/* ---- survey.c ---- */

enum load_state oc_kv_load_survey(struct oc_kv_load *l);
/* The first key of the run has failed, and was taken off it. */
enum load_state oc_kv_load_relocate(struct oc_kv_load *l);
enum load_state oc_kv_load_review(struct oc_kv_load *l);

/* ---- forecast.c ---- */

/* Call it whenever the steps of a lease have ended, with the bytes that they took from tiers. */
void oc_kv_load_measure(struct oc_kv_load *l, uint64_t received_bytes);
/* Fills l->forecasts after the survey. True if a source is below the waiter's least rate. */
bool oc_kv_load_forecast(struct oc_kv_load *l);

/* Ends a lease whose source delivers only so many bytes per second, as if its survey had known. It
 * must have stopped its reads. What has arrived counts as found in the pool. */
void oc_kv_load_decline(struct oc_kv_load *l, uint64_t bytes_per_s);

/* ---- watch.c ---- */

/* Every load calls the first, and a lease that may still decline the second. */
void oc_kv_watch_init(struct oc_kv_load *l);
void oc_kv_watch_begin(struct oc_kv_load *l);
/* How many of these blocks the tier should read now. */
uint64_t oc_kv_watch_limit(struct oc_kv_load *l, const struct oc_kv_tier *t, uint64_t max_blocks);
/* Call it after oc_kv_load_measure. Returns the source's bytes per second if the lease should
 * decline, or else 0. */
uint64_t oc_kv_watch_look(struct oc_kv_load *l, bool has_received);

/* ---- budget.c ---- */

enum load_state oc_kv_load_reserve(struct oc_kv_load *l);
/* The run has used up the reservation. True if the load should ask for another. */
bool oc_kv_load_renews_budget(struct oc_kv_load *l);

/* ---- background.c ---- */

/* Every load calls these two. */
void oc_kv_turn_init(struct oc_kv_load *l);
void oc_kv_turn_done(struct oc_kv_load *l);
/* The most that one turn reserves of a budget. */
uint64_t oc_kv_turn_bytes(uint64_t ceiling);
/* As oc_kv_load_reserve, once that has set up the applicant. */
enum load_state oc_kv_turn_reserve(struct oc_kv_load *l);
/* Whether the load should end its turn instead of reading more. */
bool oc_kv_turn_yields(const struct oc_kv_load *l);

/* ---- run.c ---- */

enum load_state oc_kv_load_plan(struct oc_kv_load *l);
enum load_state oc_kv_load_lease(struct oc_kv_load *l);
void oc_kv_load_stop_reading(struct oc_kv_load *l);
/* Adds a block to a lease as an engine's hit. Returns its source on this host, or OC_KV_NOWHERE if
 * the lease has no room. `parent` may be empty. */
enum oc_kv_where oc_kv_load_take(struct oc_kv_lease *lease, struct oc_kv_block *b,
                                 struct oc_span parent);

/* ---- result.c ---- */

/* Counts a prefix or a part as demand, if the waiter asks for that. */
void oc_kv_count_demand(struct oc_kv_requests *r, const struct oc_kv_waiter *w,
                        const struct oc_kv_query_outcome *outcome, const struct oc_kv_tally *tally);
/* Settles the lease, counts the load and answers its waiter. */
void oc_kv_load_answer(struct oc_kv_load *l);
/* For a load that waits for a read. If the rest of its hits will arrive in time, it answers its
 * waiter now and goes on as an OC_KV_LOAD_REST. The waiter may end it within this call. */
void oc_kv_load_answer_early(struct oc_kv_load *l);

/* ---- sample.c ---- */

/* How many blocks the run may read now, if the lease has room for so many. Never 0. */
uint64_t oc_kv_sample_limit(struct oc_kv_load *l, uint64_t room);
/* Corrects the lease's speed at the end of a run. */
void oc_kv_sample_end(struct oc_kv_load *l);

#endif
