/* A world in virtual time for what ships and runs on loops: this defines what io/loop.h and
 * io/names.h declare (clock, timers, letters, movers, names, randomness), and sim_wire.c the
 * gossip's transport, so that the node's own objects are linked to it as they are. One thread, one
 * world at a time, everything from one seed.
 *
 * A host is a machine with one process on it. While anything happens to a host it is
 * sim_world.current: what is made then belongs to it. */
#ifndef OC_SIM_WORLD_H
#define OC_SIM_WORLD_H

#include "base/rng.h"
#include "io/loop.h"
#include "io/names.h"

#define SIM_HOSTS_MAX 1024u
#define SIM_PORT      7000u /* of every gossip */

struct sim_traffic {
    uint64_t packets, bytes;
    uint64_t streams, stream_bytes;
};

struct sim_host {
    uint32_t index;
    uint32_t life; /* counts its processes: what was meant for an earlier one is void */
    uint8_t ip[4];
    uint32_t group;           /* of a network that is cut */
    uint64_t paused_until_ns; /* its process is stopped: what comes meanwhile waits */
    int64_t skew_ns;          /* of its wall clock */
    uint64_t ahead_ns;        /* of its steady clock */
    int drift_percent;        /* how much faster that clock runs; set before any timer */
    bool killed;              /* its process ends without a word */
    bool stopped;             /* a loop of it was told to stop */
    struct oc_gossip *gossip; /* that listens, or NULL */
    struct sim_traffic in, out;
};

struct sim_event {
    uint64_t at_ns;
    uint64_t order; /* among equals; set when it is pushed */
    void (*fn)(struct sim_host *at, const struct sim_event *e);
    uint32_t host;
    uint32_t life; /* 0: whichever process is there by then */
    uint32_t from; /* a host */
    uint64_t number;
    void *arg; /* lives as long as that process */
    uint8_t *bytes;
    size_t len; /* of bytes, which are freed behind fn, or when it is void */
};

struct sim_world {
    struct sim_host *hosts;
    uint32_t count;
    struct sim_host *current;
    uint64_t now_ns;
    struct oc_rng rng;
    uint64_t order;
    struct sim_due *events; /* a heap by time */
    size_t event_count, event_cap;
    struct sim_due *timers; /* likewise */
    size_t timer_count, timer_cap;

    /* The network. */
    double loss;           /* of packets on the wire */
    double dup;            /* datagrams that arrive twice */
    uint64_t max_delay_ns; /* one way */
    bool datagrams;        /* how gossip travels; else by connections */
    bool one_way;          /* of two groups, what the higher sends to the lower still arrives */
    uint32_t packet_max;   /* largest payload seen */

    /* What a name leads to: appended to dst, at most `room`. False: nothing. */
    bool (*resolve)(const char *host, struct oc_host_addr *dst, size_t room, size_t *count);
    /* After each thing that happened to a host. */
    void (*step)(struct sim_host *host);
};
extern struct sim_world sim_world;

void sim_world_init(uint32_t hosts, uint64_t seed);
/* All processes have ended. */
void sim_world_done(void);
void sim_world_push(struct sim_event e);
void sim_world_run(uint64_t ms);
struct oc_now sim_world_now(const struct sim_host *h);

/* What all hosts sent. */
struct sim_traffic sim_sent(void);

/* Whose address it is; NULL: nobody's. */
struct sim_host *sim_host_at(const uint8_t *ip, size_t len);
/* Another address than before. */
void sim_host_move(struct sim_host *h);
/* A process begins: until sim_host_leave all that is made belongs to it. */
void sim_host_enter(struct sim_host *h);
void sim_host_leave(void);
/* What was meant for this process is void from now on. */
void sim_host_end(struct sim_host *h);
/* For a process that ends without stopping its timers. */
void sim_host_drop_timers(const struct sim_host *h);
/* Sets its steady clock back, which delays its timers. */
void sim_host_set_back(struct sim_host *h, uint64_t ns);
/* How long so many milliseconds of its clock take. */
uint64_t sim_host_wait_ns(const struct sim_host *h, uint64_t ms);

/* sim_wire.c: does what `a` sends arrive at `b` now? */
bool sim_wire_passes(const struct sim_host *a, const struct sim_host *b);
/* One way over the network. */
uint64_t sim_wire_delay_ns(void);

#endif
