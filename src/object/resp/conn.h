/* A connection, and the queue of its requests.
 *
 * Commands start only from conn.c, on new bytes or at the end of a loop iteration. The callbacks of
 * operations only queue replies and mark the connection dirty, so they never start a command. */
#ifndef OC_OBJECT_RESP_CONN_H
#define OC_OBJECT_RESP_CONN_H

#include "base/share.h"
#include "core/codec/resp.h"
#include "object/op/cursors.h"
#include "object/resp/output.h"
#include "object/resp/resp.h"
#include "rpc/auth.h"

#define OC_RESP_DEPTH     256u /* requests of one connection in progress */
#define OC_RESP_READS_MAX 128u /* gets among them */
/* No get starts while more than this waits to be sent. */
#define OC_RESP_SEND_AHEAD  ((uint64_t)256 << 10)
#define OC_RESP_BUCKETS     256u
#define OC_RESP_ERROR_BYTES 448u

struct oc_resp_server {
    struct oc_svc *svc;
    struct oc_resp_config cfg;
    struct oc_budget memory;
    struct oc_shares shares; /* of `memory` */
    uint64_t started_ns, hash_seed;
    _Atomic uint64_t last_id;
};

struct oc_resp_worker {
    struct oc_resp_server *server;
    struct oc_svc_worker *svc;
    struct oc_list conns, dirty;
    struct oc_turn_hook hook;
    uint64_t hook_ns; /* the loop's time when the hook last ran */
    struct oc_timer tick;
    struct oc_pool requests;
    uint8_t *scratch; /* for the parser */
    bool draining;
    uint64_t drain_deadline_ns;
    void (*drained)(void *arg);
    void *drained_arg;
    uint8_t key_room[OC_KEY_MAX], name_room[OC_KEY_MAX]; /* for core/codec/resp_key.h */
};

/* What a check or a handler has done with the current command. */
enum oc_resp_outcome {
    OC_RESP_PASSED,  /* from a check: the command goes on */
    OC_RESP_SERVED,  /* from a handler: it has replied, or started all its requests */
    OC_RESP_REFUSED, /* it has got an error reply, and is over */
    OC_RESP_WAITS,   /* it cannot go on now; call again later with the same arguments */
};

/* What a command's requests add up to. */
enum oc_resp_reply {
    OC_RESP_REPLY_BYTES, /* each writes its own part of the reply */
    OC_RESP_REPLY_SUM,   /* the sum of their numbers, or the first error */
    OC_RESP_REPLY_OK,    /* OK if that sum is positive, else null; or the first error */
};

enum oc_resp_access { OC_RESP_NO_KEY, OC_RESP_READ, OC_RESP_WRITE };

/* The start of the state of a request that takes several operations. It is freed with that. */
struct oc_resp_task {
    struct oc_resp_request *rq;
    struct oc_timer timer;
    void (*step)(struct oc_resp_task *task);
    void (*stop)(struct oc_resp_task *task); /* optional; may be called twice */
    size_t bytes;
    struct oc_buf after; /* of a list: the name after which it goes on */
};

/* One key of a command, or a reply that waits for its turn. */
struct oc_resp_request {
    struct oc_resp_request *next;
    struct oc_resp_conn *conn;
    enum oc_resp_command command;
    enum oc_resp_reply reply;
    enum oc_resp_access access;
    bool last; /* of its command */
    bool done;
    bool held; /* it is not freed yet, even if it is done */
    bool is_get;
    bool resp3;
    bool paused;    /* a get that waits for oc_op_resume, or a put that waits for `writable` */
    bool begun;     /* a get whose value was found */
    bool unsized;   /* ... but whose length is only known at its end */
    bool if_absent; /* a put with NX */
    int code;
    int64_t number;
    int64_t start, end;              /* of a get, as in GETRANGE */
    uint64_t left;                   /* bytes of a get's value still to be replied */
    uint64_t hash, weight, began_ns; /* weight: bytes of a put */
    struct oc_span key;              /* after oc_resp_keep_key, until it is done */
    struct oc_resp_out out;          /* what it has replied before its turn */
    struct oc_resp_task *task;
    /* From here on a new request is not zeroed. */
    struct oc_op op;
    uint8_t short_key[96];
};

enum oc_resp_state {
    OC_RESP_OPEN,
    OC_RESP_FINISHING, /* no command starts; it closes when the replies are sent */
    OC_RESP_LINGERING, /* input is discarded, so that closing does not reset the replies */
    OC_RESP_CLOSED,
};

struct oc_resp_login {
    struct oc_grant grant;
    uint64_t generation; /* of the token file when the token was last checked */
    size_t token_len;
    uint8_t token[OC_AUTH_TOKEN_MAX];
};

struct oc_resp_transaction {
    enum oc_resp_transaction_state {
        OC_RESP_TX_NONE,
        OC_RESP_TX_OPEN,
        OC_RESP_TX_FAILED, /* a command was refused, so EXEC will be */
        OC_RESP_TX_RUNNING,
    } state;
    uint32_t count;
    size_t at; /* in the queue: where to copy or run next */
    struct oc_buf queue;
    unsigned db;                /* after the queued commands */
    struct oc_resp_args unseen; /* of the last one: keys that are no steps yet */

    /* groups.c: */
    struct oc_buf steps, groups;
    struct oc_buf slots;   /* a hash table of each key's last step */
    uint32_t part_start;   /* the first step after the last list or flush */
    uint32_t after_list;   /* the first step after the last list */
    uint32_t step;         /* the next to reply */
    uint32_t ahead;        /* the next to take effect */
    uint32_t running;      /* updates */
    uint32_t last_command; /* `count` when the last step was added */
    struct oc_op parent;
    uint32_t unpassable; /* the last place of a group whose update was impossible */
};

struct oc_resp_watch {
    enum oc_resp_watch_state {
        OC_RESP_WATCH_NONE,
        OC_RESP_WATCH_SET,
        OC_RESP_WATCH_CHANGED, /* the connection itself has written the key or seen it change */
        OC_RESP_WATCH_REFUSED,
    } state;
    uint64_t hash;
    uint64_t version; /* 0: the key was absent */
    uint64_t absence; /* then this is its name */
    struct oc_buf name;
};

/* Unless it is READING, replies are discarded. */
enum oc_resp_client {
    OC_RESP_CLIENT_READING,
    OC_RESP_CLIENT_GONE,      /* the commands that have arrived still run */
    OC_RESP_CLIENT_ABANDONED, /* see oc_resp_conn_abandon */
};

struct oc_resp_conn {
    struct oc_resp_worker *w;
    struct oc_svc *svc;
    struct oc_tcp *tcp;
    struct oc_list link, dirty;
    enum oc_resp_state state;
    unsigned db;
    bool resp3;
    bool handshaking; /* TLS */
    bool input_ended;
    enum oc_resp_client client;
    bool blocked;                /* a command in `in` could not start or go on */
    bool socket_full;            /* `drained` is awaited */
    struct oc_resp_login *login; /* NULL: not authenticated */

    struct oc_buf in; /* received and not consumed, from in_at on */
    size_t in_at;
    struct oc_resp_parser parser;
    struct oc_resp_out out;
    struct oc_resp_transaction transaction;
    struct oc_resp_watch watch;
    size_t held;             /* oc_resp_hold */
    uint64_t charged;        /* to the server's memory */
    struct oc_holder holder; /* its first token, whose share pays for that */

    /* Of the current run of commands; see oc_resp_must_yield. */
    unsigned steps;
    uint64_t slice_ns;
    bool yielded;

    /* The command at the start of the input: */
    enum oc_resp_command command;
    bool admitted;                  /* it has passed its checks, and may have begun */
    bool checked;                   /* ... also those of all its keys */
    bool streaming;                 /* its value is passed on as it arrives */
    uint64_t value_left;            /* of that value */
    size_t resume_at;               /* offset of its first argument that was not started */
    uint32_t resume_left;           /* arguments from there on; 0: none was started */
    struct oc_resp_request *upload; /* its put that takes bytes */

    struct oc_resp_request *first, *last;
    struct oc_resp_request *barrier; /* no command starts before it is done */
    unsigned depth, gets, get_window, writes;
    uint64_t write_bytes;
    uint32_t waiting; /* oc_op.waiting */
    /* Of the command that `first` belongs to: */
    int64_t sum;
    int code;
    struct oc_resp_out error;

    /* For the deadlines: */
    uint64_t received, sent;
    uint64_t active_ns, anonymous_ns, closing_ns;
    uint64_t stall_ns, stall_moved; /* since when it waits for the client; 0: it does not */
    uint64_t commands, stall_commands;

    uint64_t id;
    char *name;                       /* CLIENT SETNAME; may be NULL */
    uint16_t in_use[OC_RESP_BUCKETS]; /* requests with a key that are not done, by hash */
};

static inline uint64_t oc_resp_now_ns(const struct oc_resp_worker *w) {
    return oc_loop_now(w->svc->loop).mono_ns;
}

/* NULL allows everything. */
static inline const struct oc_grant *oc_resp_grant(const struct oc_resp_conn *c) {
    return c->login != NULL ? &c->login->grant : NULL;
}

static inline bool oc_resp_authenticated(const struct oc_resp_conn *c) {
    return c->svc->cfg.auth == NULL || c->login != NULL;
}

static inline void oc_resp_next_command(struct oc_resp_conn *c) {
    c->streaming = c->admitted = c->checked = false;
    c->resume_left = 0;
}

/* ---- conn.c ---- */
void oc_resp_conn_new(struct oc_resp_worker *w, struct oc_tcp *tcp);
void oc_resp_conn_dirty(struct oc_resp_conn *c);
void oc_resp_conn_turn(struct oc_resp_conn *c);
/* Counts one step of work. True: other connections go first, and this one goes on in the next loop
 * iteration. */
bool oc_resp_must_yield(struct oc_resp_conn *c);
/* Cancels its requests and closes it at once. Allowed in their callbacks. */
void oc_resp_conn_close(struct oc_resp_conn *c, bool reset);
/* The client takes no more replies. They are discarded until the transaction or the writes that
 * have begun are complete, and then it closes. */
void oc_resp_conn_abandon(struct oc_resp_conn *c, bool reset);
/* Whether it could be charged so many more bytes now. */
bool oc_resp_has_room(const struct oc_resp_conn *c, uint64_t bytes);
/* Makes room for `len` more bytes in its input or its transaction. False: there is no memory. */
bool oc_resp_conn_reserve(struct oc_resp_conn *c, struct oc_buf *buf, size_t len);
/* Charges it for more bytes that are allocated elsewhere, and adds them to *held. False: no room.
 */
bool oc_resp_hold(struct oc_resp_conn *c, size_t *held, size_t bytes);
void oc_resp_release(struct oc_resp_conn *c, size_t *held);
/* Half of the memory for requests and replies is in use. */
bool oc_resp_memory_short(const struct oc_resp_server *s);
/* Whether it may hold much of that memory while its client does not read. */
bool oc_resp_may_buffer(const struct oc_resp_conn *c);
void oc_resp_count_close(struct oc_resp_conn *c, enum oc_svc_resp_close reason);

/* ---- server.c ---- */
void oc_resp_worker_conn_gone(struct oc_resp_worker *w);

/* ---- request.c ---- */
/* Appends a request for the current command. NULL: out of memory, and the connection will close. */
struct oc_resp_request *oc_resp_request_new(struct oc_resp_conn *c, enum oc_resp_reply reply,
                                            const struct oc_op_sink *sink);
/* The same, for an operation on `key`. NULL: also when it must wait for earlier ones. */
struct oc_resp_request *oc_resp_request_for(struct oc_resp_conn *c, enum oc_resp_reply reply,
                                            const struct oc_op_sink *sink, struct oc_span key,
                                            enum oc_resp_access access);
bool oc_resp_may_start(const struct oc_resp_conn *c);
void oc_resp_op_init(struct oc_resp_conn *c, struct oc_op *op, const struct oc_op_sink *sink);
/* Prepares the operation of a request for a second step. */
void oc_resp_request_again(struct oc_resp_request *rq, const struct oc_op_sink *sink);
/* False: out of memory, and the request is done. */
bool oc_resp_keep_key(struct oc_resp_request *rq, struct oc_span key);
/* Gives a request a zeroed task of `size` bytes, and `extra` that are not zeroed. NULL: out of
 * memory, and the request is done. */
void *oc_resp_task_new(struct oc_resp_request *rq, size_t size, size_t extra);
/* The same with a new request, before whose end no command starts. */
void *oc_resp_task_alone(struct oc_resp_conn *c, enum oc_resp_reply reply, size_t size,
                         size_t extra);
/* Calls `step` from the loop, unless the task is stopped first. */
void oc_resp_task_later(struct oc_resp_task *task, void (*step)(struct oc_resp_task *task),
                        uint64_t delay_ms);
/* Also cancels the request's operation. */
void oc_resp_task_stop(struct oc_resp_task *task);
/* The error reply for a failed operation, which begins with the word `prefix`. */
void oc_resp_format_failure(char dst[OC_RESP_ERROR_BYTES], const char *prefix,
                            const struct oc_op_result *result);
/* These four end a request, which may be freed by them. */
void oc_resp_done(struct oc_resp_request *rq, int64_t number);
void oc_resp_fail(struct oc_resp_request *rq, const struct oc_op_result *result);
void oc_resp_fail_text(struct oc_resp_request *rq, int code, const char *text);
/* `line` is the whole error reply. */
void oc_resp_reject(struct oc_resp_request *rq, int code, const char *line);
/* Moves the replies whose turn has come to the connection's queue. */
void oc_resp_settle(struct oc_resp_conn *c);
/* The memory that its requests have allocated. */
uint64_t oc_resp_request_bytes(const struct oc_resp_conn *c);
void oc_resp_cancel_all(struct oc_resp_conn *c);
void oc_resp_free_all(struct oc_resp_conn *c);
/* Where to write a reply that is complete before the current command returns. */
struct oc_resp_out *oc_resp_reply(struct oc_resp_conn *c);
/* Shows the operator that a client needs what this node lacks. */
void oc_resp_count_refusal(struct oc_resp_conn *c, struct oc_span command, struct oc_span sub);
/* Replies to the current command with an error, and returns OC_RESP_REFUSED. */
enum oc_resp_outcome oc_resp_refuse(struct oc_resp_conn *c, const char *format, ...)
    __attribute__((format(printf, 2, 3)));

static inline struct oc_resp_request *oc_resp_request_of(struct oc_op *op) {
    return OC_CONTAINER(op, struct oc_resp_request, op);
}

/* Whether a whole value may be copied into the replies now. */
static inline bool oc_resp_may_copy_value(const struct oc_resp_conn *c) {
    return c->first == NULL && c->out.len < OC_RESP_SEND_AHEAD;
}

/* Where a request of the kind REPLY_BYTES writes. */
static inline struct oc_resp_out *oc_resp_out_of(struct oc_resp_request *rq) {
    return rq == rq->conn->first && !rq->unsized ? &rq->conn->out : &rq->out;
}

#endif
