/* The Redis protocol front end: one server for a node, and one worker for each of its loops. */
#ifndef OC_OBJECT_RESP_H
#define OC_OBJECT_RESP_H

#include "object/op/service.h"

struct oc_resp_server;
struct oc_resp_worker;

/* As in struct oc_rpc_config, with the same defaults for 0. */
struct oc_resp_config {
    uint64_t memory_bytes; /* of requests and replies that wait, over all connections */
    uint64_t idle_ms, handshake_ms, stall_ms, pressed_stall_ms;
    bool (*pressed)(void *service);
    bool (*takes_traffic)(void *service); /* for PING */
    /* oc_remote_find_cursor in a cluster, else NULL */
    void (*find_cursor)(struct oc_op *op, uint64_t cursor);
};

/* NULL when out of memory. */
struct oc_resp_server *oc_resp_server_new(struct oc_svc *svc, const struct oc_resp_config *cfg);
void oc_resp_server_free(struct oc_resp_server *s); /* its workers are gone; NULL is fine */

/* All of these run on the worker's thread. NULL when out of memory. */
struct oc_resp_worker *oc_resp_worker_new(struct oc_resp_server *s, struct oc_svc_worker *svc);
/* For struct oc_worker_slot. */
void oc_resp_worker_accept(void *worker, struct oc_tcp *tcp);
/* Connections finish the commands that have begun and close; after timeout_ms they are reset. */
void oc_resp_worker_drain(struct oc_resp_worker *w, uint64_t timeout_ms);
/* Calls `done` once a draining worker has no connection left, which may be at once. */
void oc_resp_worker_await(struct oc_resp_worker *w, void (*done)(void *arg), void *arg);
void oc_resp_worker_free(struct oc_resp_worker *w); /* its loop has stopped; NULL is fine */

#endif
