/* Nodes in the simulated world: each host runs the membership that ships, with a disk of its own.
 * What the driver asks of core/swim and core/ring is looked at on the way (the linker's --wrap), so
 * that the product needs no hooks. */
#ifndef OC_SIM_CLUSTER_H
#define OC_SIM_CLUSTER_H

#include "object/membership/membership_int.h"
#include "sim_disk.h"
#include "sim_world.h"

struct sim_node {
    struct sim_host *host;
    struct oc_membership *m; /* NULL: no process */
    struct sim_disk *disk;
    const char *name;    /* NULL: as sim_name */
    uint64_t discard_to; /* versions that it never serves */
    bool leaving;
    bool loaded;         /* its store */
    bool plain;          /* understands no heartbeats alone, as a node of another kind */
    uint64_t newest;     /* version that its store has given */
    uint64_t stale_to;   /* versions that it holds for possibly out of date */
    uint64_t picture_ns; /* when it may make a new picture of the ring */
};

struct sim_cluster {
    struct sim_node *nodes;
    uint32_t count;
    struct oc_ring_pool *pool; /* of all rings' token lists */
    uint64_t tokens;           /* of each node */
    uint64_t heartbeat_ms;
    uint64_t load_ms;    /* a store takes up to so long until it is ready */
    uint64_t drain_ms;   /* LEAVING is shown for so long */
    uint64_t picture_ms; /* between two pictures of the ring (see sim_routes); 0: as ships */
    char seeds[64];
    /* May be NULL. */
    void (*tweak)(struct oc_swim_config *cfg);
    void (*event)(uint32_t i, const struct oc_swim_effect *e); /* of members, as node i sees them */
    void (*step)(uint32_t i);                                  /* after each thing that happened */
    void *user;
};
extern struct sim_cluster sim_cluster;

/* 16 tokens and a heartbeat every 5 s, until the fields are changed. */
void sim_cluster_init(uint32_t count, uint64_t seed);
void sim_cluster_done(void);

void sim_node_start(uint32_t i);
/* As new, without its files. Not while it runs. */
void sim_node_new_disk(struct sim_node *n);
/* Its process, or the whole machine, is gone at once. */
void sim_node_kill(uint32_t i, bool power);
/* As at SIGTERM. */
void sim_node_leave(uint32_t i);
/* As if its process were stopped: longer than now. */
void sim_node_pause(uint32_t i, uint64_t ms);

/* Run until cond or until it took so long; what it took, or UINT64_MAX. */
uint64_t sim_cluster_until(bool (*cond)(void *arg), void *arg, uint64_t limit_ms);

/* NULL: not running, or its addresses are not yet known. */
static inline struct oc_swim *sim_swim(uint32_t i) {
    const struct oc_membership *m = sim_cluster.nodes[i].m;

    return m == NULL ? NULL : m->swim;
}
static inline bool sim_runs(uint32_t i) {
    return sim_cluster.nodes[i].m != NULL;
}
struct oc_span sim_name(uint32_t i, char text[16]);

/* Whether the node's pictures have their table of tokens. With picture_ms only each sixteenth's do:
 * a thousand tables of 512,000 tokens are 9 GB, and most of the time. */
bool sim_routes(uint32_t i);
/* The picture of a node that runs, made now if it has no whole one; the caller drops the reference.
 */
struct oc_ring_snapshot *sim_whole_picture(uint32_t i);

#endif
