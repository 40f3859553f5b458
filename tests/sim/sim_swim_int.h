/* Between the files of the membership simulator. */
#ifndef OC_SIM_SWIM_INT_H
#define OC_SIM_SWIM_INT_H

#include "sim_cluster.h"
#include "core/ring/snapshot.h"
#include "sim_swim.h"

#define SETTLED_S 150u /* so long undisturbed, a node must not be declared dead without loss */
#define GONE_S    200u /* so long gone, a node must not be said to be up */
#define WRONGED_S 300u /* so long at most is one that can be reached held for dead */
#define LOSSY_S   60u  /* longer than any suspicion lasts that began while packets were lost */
#define SUSPECT_S 19u  /* no suspicion ends sooner: 4 probe intervals, less rounding */
#define EVERY_MAX 16u  /* up to so many nodes each step is looked at, … */
#define SAMPLE    257u /* … beyond one in so many */

struct seen {
    int64_t timestamp_s;
    bool left;
    bool known;
};

/* A picture of the ring that a node routed by. */
struct sim_picture {
    uint64_t version, now; /* of its newest: the ring's, and the epoch */
    uint64_t epoch, view;  /* of the newest that was looked at; a hash of what it was made of */
};

struct run {
    struct oc_rng rng;
    bool verbose;
    bool failed;
    char *why;
    size_t why_len;
    uint64_t *disturbed_ns; /* of each node: when it last started, stopped, or its clock stepped */
    uint64_t *gone_ns;      /* when it last stopped; 0: it runs */
    uint64_t *versions;     /* of its ring when its tokens were last looked at */
    bool *told_left;        /* it left properly and has not come back */
    int64_t *own_s;         /* timestamp of its own entry when last looked at, … */
    int *own_state;         /* … and state */
    int64_t *left_s;        /* the second of its clock at which it did */
    struct seen *seen;      /* [i * count + j]: the ring entry of j as i had it */
    uint32_t *down_at;      /* the incarnation at which i held j for dead */
    uint64_t *suspect_ns;   /* when i first began to suspect j; 0: never */
    uint64_t *wronged_ns;   /* since when i holds j for dead though it can be reached; 0: not */
    struct sim_picture *pictures;
    uint64_t cut_ns;   /* when the network last changed, for all */
    uint64_t lossy_ns; /* when packets were last lost */
    uint64_t woke_ns;  /* when the last of those that stood still goes on */
    uint64_t storm_end_ns;
    uint64_t flap_until_ns;
    uint64_t steps, changes;
    struct sim_traffic said; /* until the window began in which traffic is counted, … */
    uint64_t window_ns, looked_ns;
    double node_s;        /* … and how long nodes have run in it, together */
    uint32_t token_space; /* tokens are below it, so that they collide; 0: as they come */
    bool *known;          /* it was started before */
    bool cut;
    uint32_t far; /* whose clock is minutes away */
    bool mixed;   /* some nodes understand no heartbeats alone */
};

/* count 0: as the seed has it. */
struct run *sim_run_new(uint64_t seed, uint32_t count, char *why, size_t why_len);
void sim_run_free(struct run *r);
void sim_start(struct run *r, uint32_t i);
void sim_leave(struct run *r, uint32_t i);
/* Run for a second, and look. */
void sim_second(struct run *r);

void sim_fail(struct run *r, const char *what, uint32_t a, uint32_t b);
void sim_tell(const struct run *r, const char *what, uint32_t a);
uint32_t sim_index(struct oc_span name);
bool sim_older(uint64_t then_ns, uint64_t seconds);
uint32_t sim_running(void);

/* sim_swim_check.c: what must hold. */
void sim_on_event(uint32_t i, const struct oc_swim_effect *e);
void sim_on_step(uint32_t i);
void sim_check_second(struct run *r);
/* sim_swim_traffic.c: each second. */
void sim_check_traffic(struct run *r);
/* sim_swim_view.c: after a step, if the picture of i has changed. */
void sim_check_picture(struct run *r, uint32_t i);
/* After the calm: rings are equal in all that decides, and so are the decisions. */
void sim_check_equal(struct run *r);
void sim_check_left(struct run *r);
/* Every node sees exactly those that run as alive. */
bool sim_members_agree(void *arg);

#endif
