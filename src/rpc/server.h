/* The server side of both protocols on one port: HTTP/2 with gRPC (nghttp2) and HTTP/1.1 (llhttp).
 * The first bytes of a connection decide which is spoken. Knows nothing of what the methods mean.
 *
 * Threading: one oc_rpc_server per process, one oc_rpc_worker per loop. A connection and its calls
 * live on one worker; every callback and every oc_call_* function runs on that worker's thread. */
#ifndef OC_RPC_SERVER_H
#define OC_RPC_SERVER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/err.h"
#include "base/mem.h"
#include "base/span.h"
#include "io/loop.h"
#include "io/tls.h"

struct oc_call; /* one gRPC call */
struct oc_auth;
struct oc_grant;

struct oc_method {
    const char *path; /* "/cache.CacheService/Get" */
    /* PIECES off: `message` gets each request message whole (bounded by max_message_bytes; larger
     * ones are refused with RESOURCE_EXHAUSTED). PIECES on: `piece` gets the bytes as they arrive.
     */
    bool pieces;
    bool request_stream;        /* more than one request message is allowed */
    bool response_stream;       /* there may be more than one; only `observe` wants to know */
    bool always;                /* also while the service is closed for calls */
    uint64_t max_message_bytes; /* 0: 128 MiB */
    /* The call begins; user data is set with oc_call_set_user. Refuse with oc_call_finish. May be
     * NULL. */
    void (*start)(struct oc_call *call, void *service);
    /* PIECES off. The bytes are gone on return. */
    void (*message)(struct oc_call *call, struct oc_span message);
    /* PIECES on. message_len is the length of the message these bytes belong to; begin/end mark its
     * first and last piece (an empty message is one empty piece with both). The bytes are gone on
     * return, but count against the stream's flow-control window until oc_call_consumed. */
    void (*piece)(struct oc_call *call, struct oc_span bytes, uint64_t message_len, bool begin,
                  bool end);
    /* The client half-closed after complete messages. */
    void (*half_closed)(struct oc_call *call);
    /* The send queue fell under its low-water mark after oc_call_send returned false. May be NULL.
     */
    void (*writable)(struct oc_call *call);
    /* The last callback, exactly once for every started call: finished, cancelled, reset, deadline
     * or connection lost (code says which; 0 = finished and flushed to the kernel or the peer is
     * gone after that). Free user data here. The call is invalid afterwards. */
    void (*closed)(struct oc_call *call, int code);
};

void oc_call_set_user(struct oc_call *call, void *user);
void *oc_call_user(const struct oc_call *call);
struct oc_rpc_worker *oc_call_worker(const struct oc_call *call);
const struct oc_method *oc_call_method(const struct oc_call *call);
struct oc_arena *oc_call_arena(struct oc_call *call); /* freed when the call closes; 64 KiB bound */
uint64_t oc_call_deadline_ns(const struct oc_call *call); /* monotonic; UINT64_MAX = none */
const char *oc_call_peer(const struct oc_call *call);
bool oc_call_peer_is(const struct oc_call *call, const char *name); /* see oc_tcp_peer_is */
/* As oc_tcp_peer_user. */
int oc_call_peer_user(const struct oc_call *call, uint32_t *ret_uid, struct oc_error *err);
/* What `authorize` gave the call; NULL: everything. Valid until closed. */
const struct oc_grant *oc_call_grant(const struct oc_call *call);
/* A number of the connection's for the service's own use; 0 at first. */
uint32_t *oc_call_connection_number(const struct oc_call *call);
/* Bytes that the call's connection has written and its peer has not acknowledged. A system call. */
uint64_t oc_call_untaken(const struct oc_call *call);
/* A request header by lower-case name; len 0 when absent. Valid until closed. Not kept are what the
 * layer itself reads: :method, :scheme, :path, te, content-type, grpc-timeout,
 * grpc-accept-encoding; nor is :authority. */
struct oc_span oc_call_header(const struct oc_call *call, const char *name);
/* Of a field that was sent in several lines: the values of up to `max` of them; how many there are.
 */
unsigned oc_call_header_lines(const struct oc_call *call, const char *name, struct oc_span *dst,
                              unsigned max);
/* A field that is a list: its lines, the first OC_CALL_LIST_LINES of them, joined with commas (RFC
 * 9110, 5.3) in the call's arena; without memory the first one. */
#define OC_CALL_LIST_LINES 16u
struct oc_span oc_call_header_list(struct oc_call *call, const char *name);
/* Add to the response's initial headers; before the first send or finish. Copied. */
int oc_call_add_header(struct oc_call *call, const char *name, struct oc_span value);

/* Queue one response message made of these slices (each owner is referenced until sent). False:
 * queued all the same, but wait for `writable` before sending more. */
bool oc_call_send(struct oc_call *call, const struct oc_slice *slices, size_t count);
/* As above for small messages: copied. */
bool oc_call_send_copy(struct oc_call *call, struct oc_span message);
/* End the call with a status (0 or OC_E_…) and a message (any bytes; percent-encoded by the layer).
 * Before half-close: the request side is reset with NO_ERROR as gRPC servers do. */
void oc_call_finish(struct oc_call *call, int code, struct oc_span message);
bool oc_call_finished(const struct oc_call *call);
/* Within `piece`: true only if these bytes end a message and the request. */
bool oc_call_is_last_piece(const struct oc_call *call);
/* PIECES: give n received bytes' window back. */
void oc_call_consumed(struct oc_call *call, size_t n);
/* The peer passes this call on for a client whose pace it watches itself, and moves bytes in larger
 * steps than that client: it gets 64 stall times (1 MiB for the client's 16 KiB), unless `pressed`.
 * Its connection may reset 64 times as many streams. */
void oc_call_set_relayed(struct oc_call *call);
/* Another server has made the call, and no client. Only `observe` is told. */
void oc_call_set_from_peer(struct oc_call *call);
/* For `misdirected`: the call offers a proof of peer_proof.h. */
bool oc_call_is_proof(const struct oc_call *call);

/* ---- plain HTTP, spoken over HTTP/1.1 or HTTP/2 ---- */
struct oc_http;
struct oc_http_calls;
struct oc_http_route {
    const char *path;
    bool prefix;   /* every path that begins so; exact ones come first */
    bool any_host; /* `allowed_hosts` does not apply, as for a probe that reveals nothing */
    /* Pages: asked when the request is complete; its body is dropped. */
    void (*handle)(struct oc_http *req, void *service);
    /* Instead of `handle`: each request is a call. */
    const struct oc_http_calls *calls;
};
struct oc_span oc_http_method(const struct oc_http *req);
struct oc_span oc_http_path(const struct oc_http *req); /* without the query, still encoded */
struct oc_span oc_http_query(const struct oc_http *req);
/* Answer at once; body is copied. HEAD gets the headers only. */
void oc_http_reply(struct oc_http *req, int status, const char *content_type, struct oc_span body);
/* … with further header fields, at most OC_HTTP_FIELDS of them; names in lower case. */
#define OC_HTTP_FIELDS 6u
struct oc_http_field {
    const char *name, *value;
};
void oc_http_reply_with(struct oc_http *req, int status, const char *content_type,
                        const struct oc_http_field *fields, size_t count, struct oc_span body);

/* ---- HTTP requests that are calls ----
 * A request to a route with `calls` is a struct oc_call from the end of its head on: it has
 * headers, a deadline (Grpc-Timeout), an arena, and budgets and stall limits as gRPC calls have.
 * Its
 * route answers with oc_http_call_*; a status given to oc_call_finish comes to the route first. */
struct oc_http_calls {
    /* The head is here. */
    void (*start)(struct oc_call *call, void *service);
    /* Bytes of the body: gone on return, and back in the window with oc_http_call_consumed. */
    void (*piece)(struct oc_call *call, struct oc_span bytes);
    /* The header of an HTTP/1.1 chunk says that so many bytes follow. May be NULL. */
    void (*announced)(struct oc_call *call, uint64_t len);
    /* The body is complete. */
    void (*half_closed)(struct oc_call *call);
    /* oc_call_finish, once; or the layer ends the call: deadline, stall, budget. */
    void (*finish)(struct oc_call *call, int code, struct oc_span text);
    /* The send queue fell under its low-water mark after oc_http_call_write returned false. */
    void (*writable)(struct oc_call *call);
    /* The last callback, as a method's. */
    void (*closed)(struct oc_call *call, int code);
};
bool oc_call_is_http(const struct oc_call *call);
struct oc_span oc_http_call_verb(const struct oc_call *call);
struct oc_span oc_http_call_path(const struct oc_call *call); /* still encoded */
struct oc_span oc_http_call_query(const struct oc_call *call);
/* A web page of another origin sent it. Browsers send a POST to any site without asking first. */
bool oc_http_call_is_cross_origin(const struct oc_call *call);
/* An HTTP/1 request with neither Content-Length nor chunks, which therefore has no body. */
bool oc_http_call_lacks_length(const struct oc_call *call);
bool oc_http_call_bad_timeout(const struct oc_call *call); /* Grpc-Timeout is malformed */
/* What oc_call_method says from now on; who observes calls hears of those that have one. */
void oc_http_call_set_method(struct oc_call *call, const struct oc_method *method);
/* The route's own pointer, besides the method's (oc_call_set_user). */
void oc_http_call_set_front(struct oc_call *call, void *front);
void *oc_http_call_front(const struct oc_call *call);
void oc_http_call_consumed(struct oc_call *call, size_t n);
/* The response's head, with the headers added before, once. length: of the body, or
 * OC_HTTP_STREAMED. HEAD, 204 and 304 have no body whatever is written. */
#define OC_HTTP_STREAMED UINT64_MAX
void oc_http_call_begin(struct oc_call *call, int status, uint64_t length);
bool oc_http_call_begun(const struct oc_call *call);
/* The body; false: queued all the same, wait for `writable`. */
bool oc_http_call_write(struct oc_call *call, const struct oc_slice *slices, size_t count);
bool oc_http_call_write_copy(struct oc_call *call, struct oc_span bytes);
/* The response is complete. What is left of the request is dropped, or ends the connection. */
void oc_http_call_end(struct oc_call *call);
/* It cannot be completed: the peer sees a broken response. */
void oc_http_call_reset(struct oc_call *call);

/* ---- the server ---- */
/* What the methods of reflection.h answer from. */
struct oc_reflection {
    struct oc_span descriptors; /* an encoded FileDescriptorSet */
    /* Services, without their package, that are described but not listed. Ends with NULL; may be
     * NULL. */
    const char *const *unlisted;
};

struct oc_rpc_config {
    const struct oc_method *methods;
    size_t method_count;
    const struct oc_http_route *routes;
    size_t route_count;
    /* Answers requests for any other path; NULL: 404 with a plain text. */
    void (*not_found)(struct oc_http *req, void *service);
    void *service; /* passed to start and handle */
    /* grpc.health.v1 answers for "" and for these; NULL behind the last; may be NULL. */
    const char *const *service_names;
    struct oc_reflection reflection;
    /* Limits; 0 = the default in brackets. */
    unsigned max_streams_per_connection; /* [1024] */
    uint64_t receive_budget_bytes;       /* [256 MiB] unconsumed request bytes, whole process */
    uint64_t send_budget_bytes;          /* [256 MiB] queued response bytes, whole process */
    uint64_t max_header_bytes;           /* [32 KiB] per request */
    unsigned reset_burst, reset_per_s;   /* [1000, 33] rapid-reset defence */
    uint64_t keepalive_ms, keepalive_timeout_ms; /* [60000, 20000] our pings to silent peers */
    /* [0 = never] close connections without calls; HTTP/1.1's in any case after stall_ms */
    uint64_t idle_ms;
    /* [10000] from accept to HTTP/2's preface and SETTINGS or HTTP/1.1's first request head, and
     * for every further head that has begun */
    uint64_t handshake_ms;
    /* [60000] a request body (while the service waits for it) or a response without any progress; a
     * message that has begun, and a response, must move by 16 KiB in this time */
    uint64_t stall_ms;
    /* While this returns true somebody waits for what slow peers hold: those that stand still are
     * given up after pressed_stall_ms [5000], when that is less than stall_ms. May be NULL; called
     * on every worker, now and then. */
    bool (*pressed)(void *service);
    uint64_t pressed_stall_ms;
    /* NULL: open. Otherwise every method that is not `always` answers UNAVAILABLE with this text;
     * routes decide for themselves. May be NULL. */
    const char *(*closed_for_calls)(void *service);
    /* False: grpc.health.v1 answers NOT_SERVING, though calls are taken. May be NULL. */
    bool (*ready)(void *service);
    /* Asked once for every request, when its head is complete: may it go on? `path` is without the
     * query; authorization is that header, empty when there is none. Returns 0,
     * OC_E_UNAUTHENTICATED (401) or OC_E_PERMISSION (403). *ret allows nothing until it is set.
     * NULL: everybody may. */
    int (*authorize)(void *service, struct oc_span path, struct oc_span authorization,
                     struct oc_grant *ret);
    /* A connection that proves one of these tokens (peer_proof.h) may make any gRPC call. May be
     * NULL. */
    struct oc_auth *peer_auth;
    /* Plain HTTP requests under another name get 403; see core/codec/http_origin.h. Browsers cannot
     * make gRPC calls, so those pass. NULL or empty: any name. Must outlive the server. */
    const char *allowed_hosts;
    /* Called for every request that is a call, before anything is said: it may add headers. May be
     * NULL. */
    void (*begun)(struct oc_call *call);
    /* Asked first for every gRPC call: is it meant for another server? It then gets UNAVAILABLE
     * with the header x-misdirected, on which our client reconnects. May be NULL. */
    bool (*misdirected)(void *service, const struct oc_call *call);
    /* Speak TLS on every connection. NULL: none. Must outlive the server. */
    struct oc_tls *tls;
    /* For mutual TLS: close a connection whose certificate has since expired or lost its CA. */
    bool recheck_clients;
    /* Called for every finished call, for metrics and request logs. May be NULL. */
    void (*observe)(void *service, const struct oc_method *method, int code, uint64_t duration_ns,
                    const char *peer, bool from_peer);
};

/* A default for `allowed_hosts`: localhost and this host's name. */
#define OC_OWN_HOSTS_BYTES 80u
void oc_rpc_own_hosts(char ret[static OC_OWN_HOSTS_BYTES]);

struct oc_rpc_server;
struct oc_rpc_worker;
int oc_rpc_server_new(const struct oc_rpc_config *cfg, struct oc_rpc_server **ret,
                      struct oc_error *err);
void oc_rpc_server_free(struct oc_rpc_server *s); /* workers gone */
/* On the loop's thread, or before it runs. worker user data is for the service's own per-worker
 * state. Turn hooks that finish calls are added before this, so that they run before the one that
 * sends. */
int oc_rpc_worker_new(struct oc_rpc_server *s, struct oc_loop *loop, void *user,
                      struct oc_rpc_worker **ret);
void *oc_rpc_worker_user(const struct oc_rpc_worker *w);
struct oc_loop *oc_rpc_worker_loop(const struct oc_rpc_worker *w);
/* Hand a fresh connection over. */
void oc_rpc_worker_accept(struct oc_rpc_worker *w, struct oc_tcp *tcp);
/* Makes room for a new connection: ends the one that has had no call for the longest time, if that
 * is at least `idle_ms`, or `new_ms` before its first call. A request that is on its way over
 * HTTP/2 is still served. */
void oc_rpc_worker_close_idle(struct oc_rpc_worker *w, uint64_t idle_ms, uint64_t new_ms);
/* GOAWAY on every connection; new streams are refused; `done` is called (once) when the last call
 * has ended or after timeout_ms, when what is left has been reset. */
void oc_rpc_worker_drain(struct oc_rpc_worker *w, uint64_t timeout_ms, void (*done)(void *arg),
                         void *arg);
void oc_rpc_worker_free(struct oc_rpc_worker *w); /* drained */

struct oc_rpc_stats {
    /* connections, streams, receive_used and send_used are what is there now; the rest counts up */
    uint64_t connections, streams, calls_total, refused_streams, resets_received,
        rapid_reset_closed, protocol_errors, http1_requests, receive_used, receive_denied,
        send_used, bytes_in, bytes_out, stalled_closed, keepalive_closed;
};
void oc_rpc_server_stats(struct oc_rpc_server *s, struct oc_rpc_stats *ret); /* any thread */

/* grpc.health.v1 Check and Watch for service "" and `service_names`; append to the method table.
 * The status is SERVING while the service is not closed for calls and the server is not draining.
 */
extern const struct oc_method oc_health_methods[2];

#endif
