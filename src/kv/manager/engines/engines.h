/* The manager's end of the engine channel: the Unix socket, and a session for each connection.
 * Everything here belongs to the control loop. */
#ifndef OC_KV_MANAGER_ENGINES_H
#define OC_KV_MANAGER_ENGINES_H

#include <sys/stat.h>

#include "kv/channel/channel.h"
#include "kv/channel/socket.h"
#include "kv/events/events.h"
#include "kv/manager/cache/cache.h"
#include "kv/manager/engines/fresh.h"
#include "kv/manager/engines/tenants.h"

/* A manager that may have missed a drop serves no block from before that time. */
enum oc_kv_engines_access {
    OC_KV_ENGINES_SERVED,
    OC_KV_ENGINES_WAIT,  /* their requests are not read */
    OC_KV_ENGINES_FRESH, /* their requests for older blocks are refused as unavailable */
};

struct oc_kv_engines {
    /* Set by the owner. */
    struct oc_loop *loop;
    struct oc_kv_cache *cache;
    struct oc_kv_dropper *dropper; /* may be NULL */
    struct oc_kv_events *events;
    unsigned feed_count[OC_KV_SHARES_MAX];
    struct oc_movers *background;
    uint64_t instance_budget_bytes;
    unsigned max_sessions;
    struct oc_kv_tenants tenants;
    /* The JSON text of Welcome.description, to be freed; NULL without memory. May be NULL. */
    char *(*describe)(void *arg, uint8_t tenant);
    void *describe_arg;
    void (*on_greeting)(void *arg); /* an engine has connected; may be NULL */
    void *on_greeting_arg;

    enum oc_kv_engines_access access;
    struct oc_kv_fresh_keys fresh; /* since `access` last changed */
    struct oc_list sessions;
    struct oc_list polled; /* sessions that are served at the end of each loop iteration */
    size_t session_count;
    uint8_t next_asker;
    /* What the tenants share. */
    struct oc_kv_ration connections, request_bytes;
    struct oc_kv_lease_rations leased;
    struct oc_kv_mappings mappings;
    /* See leases.c. */
    struct oc_list releasing;
    uint64_t release_ns;
    size_t released_blocks;

    size_t pending; /* requests that wait for a copy or a peer */
    uint64_t poll_until_ns;
    struct oc_turn_hook hook;
    struct oc_timer pulse, sweep;
    void (*stopped)(void *arg);
    void *stopped_arg;

    int socket;
    struct oc_fd_watch *watch;
    struct sockaddr_un address;
    struct stat file; /* the socket file that we made */
    bool socket_lost; /* that file is gone, and cannot be made again */

    /* Scratch space for one request. */
    uint8_t *buffer;
    struct oc_kv_piece *pieces;
};

/* Fails if oc_kv_engines_open could use neither path now. Removes a dead manager's socket. */
int oc_kv_engines_check(const char *path, const char *other_path, struct oc_error *err);
/* Listens at `path`, or if that is taken at `other_path`, which may be NULL. oc_kv_engines_stop and
 * oc_kv_engines_done are due even if this fails. */
int oc_kv_engines_open(struct oc_kv_engines *e, const char *path, const char *other_path,
                       struct oc_error *err);
/* Removes the socket and closes every session. Calls `stopped` when their copies have ended. */
void oc_kv_engines_stop(struct oc_kv_engines *e, void (*stopped)(void *arg), void *arg);
void oc_kv_engines_done(struct oc_kv_engines *e);

void oc_kv_engines_set_access(struct oc_kv_engines *e, enum oc_kv_engines_access access);

/* For sessions: serve this one at the end of the loop iteration. */
void oc_kv_engines_wake(struct oc_kv_engines *e, struct oc_list *polled_link);

#endif
