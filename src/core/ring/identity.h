/* What a data directory records about its node and that node's cluster, and the rules for a node
 * that starts from it: whether the directory is its own, and when it may become ACTIVE. */
#ifndef OC_CORE_RING_IDENTITY_H
#define OC_CORE_RING_IDENTITY_H

#include "core/ring/ring.h"
#include "core/swim/swim.h"

#define OC_DISCARD_PENDING UINT64_MAX /* all values; the newest version is not known yet */

struct oc_identity {
    struct oc_span node;     /* its id; empty: unknown */
    uint64_t cluster;        /* as in struct oc_swim_config */
    uint64_t home;           /* likewise */
    uint64_t seeds;          /* a hash of -seeds; 0: none */
    uint64_t discard_before; /* values up to this version are another node's */
    struct oc_swim_peer peers[OC_SWIM_PEERS_MAX];
    uint32_t peer_count;
};

/* Lines of a keyword and a value. */
int oc_identity_encode(const struct oc_identity *id, struct oc_buf *out);
/* 0 or OC_E_INVALID. The result points into `text`. Unknown keywords are skipped. */
int oc_identity_decode(struct oc_span text, struct oc_identity *ret);

enum oc_origin {
    OC_ORIGIN_OWN,
    OC_ORIGIN_RENAMED, /* its node has stopped: the tokens and values stay valid */
    OC_ORIGIN_COPY,    /* its node went on without it: neither may be used */
};

struct oc_origin_facts {
    struct oc_span self, recorded; /* ids; `recorded` may be empty */
    const uint32_t *tokens;        /* of the token file, ascending */
    uint32_t token_count;
    int64_t last_active_s; /* when the directory was last in use; 0: unknown */
    bool ring_known;       /* false: peers are expected, but none answered */
};

/* *ret_original: the entry of the node that had the directory, or NULL. */
enum oc_origin oc_identity_origin(const struct oc_ring *r, const struct oc_origin_facts *facts,
                                  struct oc_now now, const struct oc_ring_node **ret_original);

/* Whether a starting node knows its cluster well enough to own keys: it has exchanged state with a
 * peer, agrees on the time, and has found an ACTIVE node or most of the members it remembers. */
bool oc_identity_found_cluster(const struct oc_ring *r, const struct oc_swim *s,
                               struct oc_span self, struct oc_now now);

/* What a starting node knows if its seeds resolve to every node, itself included. */
struct oc_seed_facts {
    bool listed;         /* the last answer has this node's address */
    bool found_listed;   /* every address in that answer is a member's */
    bool alone;          /* it has exchanged state with nobody */
    bool found_cluster;  /* oc_identity_found_cluster */
    bool found_active;   /* another node serves */
    bool was_member;     /* it remembers other members */
    bool expected_peers; /* some of which had not left when it stopped */
    bool timed_out;      /* it has been listed for the whole join timeout */
};

/* Whether that node may own keys. An answer that lists a node is newer than its start. So of two
 * listed nodes at least one has the other's address, and they cannot found two clusters. */
bool oc_identity_may_start(const struct oc_seed_facts *facts);

#endif
