/* One engine connection: its channel, namespaces, registered memory and leases. Closing it, for
 * whatever reason, releases all of them. */
#ifndef OC_KV_MANAGER_ENGINES_SESSION_H
#define OC_KV_MANAGER_ENGINES_SESSION_H

#include "kv/manager/engines/engines.h"
#include "kv/manager/engines/feed.h"

/* A namespace or a region under the id that the engine gave it, or why it could not be opened. */
struct oc_kv_handle {
    uint32_t id;
    struct oc_kv_namespace *ns;
    uint32_t drops; /* a save that began before the session's count reached this is too old */
    /* The name under which its model is dropped. Engines can give one namespace several labels. */
    bool has_model;
    struct oc_kv_digest model;
    struct oc_kv_topic *topic;
    struct oc_kv_region *region;
    struct oc_kv_feed *feed; /* that writes to the region, or NULL */
    struct oc_error *error;
};

struct oc_kv_session_lease {
    struct oc_list link; /* while it is released in steps */
    uint64_t id, expires_ns;
    struct oc_kv_lease lease;
    struct oc_kv_slot *filling; /* the query that is still adding to it, or NULL */
};

/* The request that a result cell is waiting for. */
struct oc_kv_slot {
    struct oc_kv_waiter waiter;
    struct oc_kv_session *session; /* NULL: the cell is free */
    struct oc_kv_session_lease *lease;
    bool extends;       /* the lease had blocks before */
    bool has_checksums; /* see OC_KV_HAS_CHECKSUMS */
    uint32_t tag;
    uint32_t bytes; /* of memory that it is charged */
};

struct oc_kv_session {
    struct oc_list link, polled_link;
    struct oc_kv_engines *engines;
    char instance[OC_KV_INSTANCE_MAX + 1];
    uint64_t largest_block_bytes; /* that it has asked for, also if that was refused */
    char staging[320];            /* why it has fallen back to staging, in ASCII; or empty */
    char *identity; /* the first that one of our engine adapters has opened, or NULL */
    char *model;    /* of the label that came with it, or NULL */
    char *details;  /* the same */
    pid_t pid;
    uint8_t tenant;
    uint64_t opened_ns;
    int socket, doorbell, process;
    struct oc_fd_watch *socket_watch, *doorbell_watch, *process_watch;
    bool readable; /* the socket may have messages */
    bool closing;
    uint8_t asker;     /* see struct oc_kv_query_outcome */
    bool uses_chains;  /* it has asked for a prefix */
    uint32_t controls; /* messages read */
    uint32_t drops;    /* of any namespace, since it connected */
    struct oc_shm memory;
    struct oc_kv_channel *channel;  /* NULL before the greeting */
    struct oc_kv_set_channel *sets; /* the same memory */
    uint64_t tail;
    struct oc_map namespaces, regions, leases;
    struct oc_kv_budget budget, lease_entries;
    size_t pending, pending_bytes;
    struct oc_kv_slot slots[OC_KV_CELLS];
};

/* ---- session.c ---- */

/* Takes the descriptor. It refuses, with a reason, a peer that is no tenant or one too many. */
void oc_kv_session_open(struct oc_kv_engines *e, int socket);
/* Reads a limited number of messages and requests. Returns whether there were any. It may close the
 * session, but does not free it. */
bool oc_kv_session_serve(struct oc_kv_session *s);
/* Whether its requests stay in the ring until one of those in progress has freed its memory. */
bool oc_kv_session_is_full(const struct oc_kv_session *s);
/* Whether it is nearly full. Its queries then do not wait for a budget, because the restores and
 * releases that would free one could not be read. */
bool oc_kv_session_is_crowded(const struct oc_kv_session *s);
/* Releases what it holds. `why` is NULL, or the error to send and log. */
void oc_kv_session_close(struct oc_kv_session *s, const struct oc_error *why);
/* When it is closing and has no pending request. */
void oc_kv_session_free(struct oc_kv_session *s);
/* The name of the namespace that an engine of this tenant opens with this identity and layout. */
int oc_kv_session_name_namespace(const char *tenant, struct oc_span identity,
                                 const uint64_t *slot_bytes, size_t slots, struct oc_kv_digest *ret,
                                 struct oc_error *err);
/* Removes a namespace or a region, if it exists. */
void oc_kv_session_drop(struct oc_kv_session *s, struct oc_map *handles, uint32_t id);

/* ---- requests.c ---- */

/* A failure is a breach of the protocol, which must close the session. */
int oc_kv_session_execute(struct oc_kv_session *s, const struct oc_kv_request *rq,
                          struct oc_error *err);

/* ---- leases.c ---- */

/* The request's lease. A query needs a new one; a save or a set may add to an earlier one. */
int oc_kv_session_lease(struct oc_kv_session *s, const struct oc_kv_header *h,
                        struct oc_kv_session_lease **ret, struct oc_error *err);
/* Does nothing if there is no such lease. */
void oc_kv_session_release(struct oc_kv_session *s, uint64_t id);
/* Goes on with the leases that were too large to release at once. */
void oc_kv_engines_release(struct oc_kv_engines *e, bool all);
/* Releases the leases that expire before this time. Returns their number. */
size_t oc_kv_session_expire(struct oc_kv_session *s, uint64_t now_ns);

#endif
