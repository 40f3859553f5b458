/* Between the files of the membership only. Everything belongs to its thread unless it says
 * otherwise. */
#ifndef OC_OBJECT_MEMBERSHIP_INT_H
#define OC_OBJECT_MEMBERSHIP_INT_H

#include <pthread.h>
#include <stdatomic.h>

#include "base/rng.h"
#include "core/ring/announce.h"
#include "io/names.h"
#include "object/membership/membership.h"

#define OC_HOST_TEXT_MAX 320u /* a host name or an address in brackets, and a port */

struct oc_token_job {
    struct oc_job job;
    struct oc_membership *m;
    uint32_t tokens[OC_MEMBERSHIP_TOKENS_MAX];
    uint32_t count;
    struct oc_error err;
    int result;
};

struct oc_away_job {
    struct oc_job job;
    struct oc_membership *m;
    bool returning; /* from an absence … */
    bool counts;    /* … in which others owned our ranges */
    bool cuts;      /* what the file says of our values must not be lost */
    struct oc_presence file;
    uint64_t newest;
    struct oc_error err;
    int result;
    bool removed; /* the file, because it could not be written */
};

/* membership_away.c */
struct oc_away {
    struct oc_presence file; /* as it was, or is to be */
    bool file_there;
    bool returning;  /* from an absence whose cut is not yet made */
    bool pending;    /* the cut is made, but nobody is known who could have owned our ranges */
    int64_t alone_s; /* wall second at which we last heard of no other node */
    int64_t met_s;   /* who is back since no later than this does not count any more */
    bool failed;     /* the last write of the file */
    bool held;       /* not ACTIVE because of that */
    uint64_t cut;    /* the newest version when we returned */
    uint64_t written_before; /* stale_before in the file */
    int64_t returned_s;      /* wall clock */
    uint64_t counted_ns;     /* when an absence was last counted */
    bool job_runs;
    uint64_t due_ns; /* when the file is to be written next */
    struct oc_away_job job;
};

struct oc_identity_job {
    struct oc_job job;
    struct oc_membership *m;
    struct oc_identity file;
    uint8_t names[OC_SWIM_PEERS_MAX][OC_SWIM_NAME_MAX]; /* of file.peers */
    bool loaded;                                        /* the store */
    struct oc_error err;
    int result;
};

/* membership_join.c */
struct oc_join {
    enum { OC_JOIN_WAITING, OC_JOIN_DONE, OC_JOIN_TIMED_OUT } state;
    uint64_t deadline_ns;
    struct oc_buf text;      /* the identity file as it was read */
    struct oc_identity file; /* its peers stay those of the start */
    bool upgraded;           /* it had peers that it cannot call: upgraded or renamed */
    bool ring_outdated;      /* the clock jumped, and no peer's state has come since */
    bool warned_of_seeds;
    bool was_active;
    struct oc_swim_addr foreign; /* the last to answer from another cluster; len 0: none */
    uint64_t home;               /* as swim has it */
    uint64_t twin_warning_ns, foreign_warning_ns, seed_warning_ns; /* when the next may be given */
    bool is_copy; /* of the directory of a member that was running */
    /* Seeds that have answered; the oldest give way. A seed's address need not be a member's. */
    struct oc_swim_addr answered[OC_MEMBERSHIP_SEEDS_MAX];
    uint64_t answered_count;
    /* With complete seeds: */
    bool listed, expected_peers; /* as in struct oc_seed_facts */
    uint64_t timeout_ns;
    uint64_t look_ns, warning_ns; /* when the next lookup and the next warning are due */

    bool changed, failed, job_runs;
    uint64_t due_ns; /* when the file is written even without a change */
    struct oc_identity_job job;
};

struct oc_membership {
    struct oc_membership_config cfg;
    char *text; /* copies of the options, behind which the seeds lie one by one */
    const char *seeds[OC_MEMBERSHIP_SEEDS_MAX];
    size_t seed_count;
    /* From the last lookup: a seed without an address or NULL, and the addresses. Of those, the
     * first `sought_count` are still to be found. */
    const char *unresolved;
    size_t resolved_count;
    struct oc_swim_addr sought[OC_LOOKUP_ADDRS_MAX];
    size_t sought_count;
    bool sought_own_family; /* some address was of the family of `own` */

    struct oc_loop *loop;
    pthread_t thread;
    struct oc_movers *movers; /* one thread, for the files beside the store */
    struct oc_gossip *gossip;
    struct oc_timer timer, hurry;
    struct oc_letter begin, ready, new_home, leave, stop;

    struct oc_swim *swim; /* NULL until the loop runs */
    struct oc_ring ring;
    struct oc_lifecycle life;
    bool life_made;
    struct oc_rng rng;
    struct oc_ring_snapshot *snapshot;
    struct oc_swim_addr bound; /* where the gossip listens */
    struct oc_swim_addr own;   /* what others are told */
    bool guessed;              /* because nobody is known yet whom it must be reachable for */

    struct oc_lookup *lookup;
    bool looked_up;       /* a lookup of the seeds has ended */
    bool others_expected; /* by the seeds */
    bool forgot_all;      /* an operator removed the last other node, and none has come since */
    bool marked_ready, leaving, stopping, left, ended;
    uint64_t start_life_ns; /* register by then even if nobody answers */
    uint64_t next_second_ns;
    uint64_t last_conflict_ns;
    uint64_t conflicts_seen, future_seen, foreign_seen;
    uint64_t events_second; /* how many were told in which second */
    uint32_t events;

    uint32_t file_tokens[OC_MEMBERSHIP_TOKENS_MAX];
    uint32_t file_count;
    struct oc_token_job save;
    bool save_due, save_runs;
    uint64_t save_after_ns;
    struct oc_away away;
    struct oc_join join;
    int64_t forget_s;          /* of the ring's limits, where all nodes are ours */
    uint64_t clock_warning_ns; /* when the next may be given */

    struct oc_membership_stats stats;
    pthread_mutex_t lock; /* the next four; a leaf */
    pthread_cond_t changed;
    struct oc_membership_stats shown;
    bool leave_told, alone;
    _Atomic bool ready_told, home_posted;
    _Atomic int phase;
    _Atomic bool isolated;
    _Atomic bool unwritable, held;
    _Atomic uint64_t home;
};

/* With the ring's time in place of the system clock's. */
static inline struct oc_now oc_membership_now(const struct oc_membership *m) {
    return oc_ring_now(&m->ring, oc_loop_now(m->loop));
}

/* ---- membership.c ---- */
/* Everything but the thread: whoever runs the loop posts `begin` to it, then `ready`, `leave` and
 * `stop` as the node comes to them. */
int oc_membership_new(const struct oc_membership_config *cfg, struct oc_membership **ret,
                      struct oc_error *err);
/* The loop's run has ended, or never began. */
void oc_membership_free(struct oc_membership *m);

/* ---- membership_drive.c ---- */
/* The loop runs: start swim and make our entry's life. */
int oc_membership_come_up(struct oc_membership *m);
/* Look the seeds up, unless that is being done. */
void oc_membership_look(struct oc_membership *m);
/* After whatever happened: effects, changes, the picture, the timer. `fx`: of the lifecycle. */
void oc_membership_settle(struct oc_membership *m, uint32_t fx);
void oc_membership_tick(struct oc_membership *m);
/* The connections end, and the loop. */
void oc_membership_end(struct oc_membership *m);
void oc_membership_event(struct oc_membership *m, bool warning, const char *what,
                         struct oc_span node, const char *addr);
/* The gossip's callbacks; user is the membership. */
void oc_membership_on_packet(void *user, struct oc_span from, struct oc_span payload);
void oc_membership_on_stream(void *user, struct oc_span message, struct oc_buf *reply);
int oc_membership_say(void *user, const struct oc_gossip_ask *ask, struct oc_buf *out);
void oc_membership_on_answer(void *user, const struct oc_gossip_ask *ask, struct oc_span message);

/* ---- membership_join.c ---- */
/* Before the thread starts, after oc_away_begin: read the identity file. */
void oc_join_load(struct oc_membership *m);
/* Before and after swim is made. */
void oc_join_configure(struct oc_membership *m, struct oc_swim_config *swim);
void oc_join_recall(struct oc_membership *m);
/* By the seeds, or by the members of the last run. */
bool oc_join_expects_peers(const struct oc_membership *m);
/* Warns once if the node has members, but no seed other than itself. If it has seeds, call this
 * only after a lookup: an earlier result may be older than the members. */
void oc_join_check_seeds(struct oc_membership *m);
/* A lookup of the seeds has filled `sought`. */
void oc_join_seeds_found(struct oc_membership *m);
/* A push/pull with `to` has ended with the result of oc_swim_push_pull_reply. */
void oc_join_answered(struct oc_membership *m, const struct oc_swim_addr *to, int result);
/* Sets stats.awaited and the flags about seeds. The seeds are found once none is left that could
 * belong to a cluster that this node has not met. */
void oc_join_review_seeds(struct oc_membership *m);
/* Gives gossip the id of this node's cluster, so that it refuses other clusters. */
void oc_join_follow_home(struct oc_membership *m);
/* Once a second. */
void oc_join_tick(struct oc_membership *m);
/* Whether another process may have this node's id. Our entry would then replace its own. */
bool oc_join_has_twin(struct oc_membership *m);
/* True once the wait for the cluster is over. */
bool oc_join_step(struct oc_membership *m);
/* True if the directory is certainly ours. Otherwise only the ring can tell. */
bool oc_join_owns_directory(const struct oc_membership *m);
/* Our entry is about to be registered: drop what is another node's. */
void oc_join_check_origin(struct oc_membership *m);
/* Whether the node may become ACTIVE. */
bool oc_join_admitted(const struct oc_membership *m);
/* Write the identity file if it is due. */
void oc_join_save(struct oc_membership *m);

/* ---- membership_away.c ---- */
/* Before the thread starts: read the file. */
void oc_away_begin(struct oc_membership *m);
/* Our entry is about to be registered: true when this start is no absence, and it may be ACTIVE at
 * once. Otherwise the end of the absence makes it so. */
bool oc_away_start(struct oc_membership *m);
/* Others have owned our ranges, though we were ACTIVE. */
void oc_away_happened(struct oc_membership *m);
/* Give up our ranges if the store cannot write or the node is held. Gives effects of the lifecycle.
 */
uint32_t oc_away_check_disk(struct oc_membership *m);
/* Before a heartbeat; after a merge. */
void oc_away_silent(struct oc_membership *m);
void oc_away_merged(struct oc_membership *m);
/* Others may be back: with every new picture, when swim finds somebody, and each second. */
void oc_away_meet(struct oc_membership *m);
/* After everything else: end an absence, keep the file. */
void oc_away_step(struct oc_membership *m);

/* ---- gossip_addr.c ---- */
/* What others are told before anybody is known. */
void oc_membership_first_addr(struct oc_membership *m, char grpc[OC_HOST_TEXT_MAX]);
/* Others are known: seeds as they resolve, of which `failed` did not, or somebody who came. Our
 * addresses change when they reach us at another. Gives effects of the lifecycle. */
uint32_t oc_membership_locate(struct oc_membership *m, const struct oc_host_addr *others,
                              size_t count, size_t failed);
void oc_membership_tell_addr(struct oc_membership *m);

#endif
