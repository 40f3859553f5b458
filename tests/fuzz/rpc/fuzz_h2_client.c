/* A real gRPC channel, with this file as its loop, clock and network. The input is the server's
 * frames, mixed with calls, cancellations, time and lost connections. Every call ends exactly once,
 * and none begins on a channel that requires a proof, because the input lacks the token. */
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "../kv/input.h"
#include "base/check.h"
#include "base/log.h"
#include "core/codec/pb.h"
#include "io/tcp.h"
#include "rpc/auth.h"
#include "rpc/client.h"

#define MOST          32u /* calls and connections of one input */
#define TIMERS        (4 * MOST)
#define MESSAGE_BYTES 4096u
#define MOST_TURNS    1000u

enum { PROOF = 1, PIECES = 2, FIRST_WINDOW = 4, STREAM_FLOW = 8 };

struct oc_tcp {
    void (*connected)(void *arg, struct oc_tcp *tcp, const struct oc_error *err);
    const struct oc_tcp_events *events;
    void *user;
    bool wants_write, ended, closed;
};

struct call {
    struct oc_client_call *call; /* NULL once it has closed */
    size_t unconsumed;
};

static struct world {
    uint8_t flags;
    uint64_t now_ns;
    struct oc_tcp tcps[MOST];
    struct call calls[MOST];
    size_t tcp_count, call_count, write_room;
    struct oc_timer *timers[TIMERS];
    struct oc_turn_hook *hook;
    struct oc_letter *letter;
    bool again, freed;
} w;

/* ---- the clock and the loop ---- */

struct oc_loop *oc_loop_current(void) {
    return (void *)&w;
}
struct oc_now oc_loop_now(struct oc_loop *loop) {
    (void)loop;
    return (struct oc_now){w.now_ns, 0};
}
void oc_loop_again(struct oc_loop *loop) {
    (void)loop;
    w.again = true;
}
void oc_loop_post(struct oc_loop *loop, struct oc_letter *letter) {
    (void)loop;
    OC_CHECK(w.letter == NULL); /* a channel has one */
    w.letter = letter;
}
void oc_loop_hook_add(struct oc_loop *loop, struct oc_turn_hook *hook) {
    (void)loop;
    w.hook = hook;
}
void oc_loop_hook_add_first(struct oc_loop *loop, struct oc_turn_hook *hook) {
    oc_loop_hook_add(loop, hook);
}
void oc_loop_hook_remove(struct oc_turn_hook *hook) {
    (void)hook;
    w.hook = NULL;
}
void oc_timer_init(struct oc_timer *t, struct oc_loop *loop, void (*fn)(struct oc_timer *timer)) {
    *t = (struct oc_timer){.loop = loop, .fn = fn};
}
void oc_timer_stop(struct oc_timer *t) {
    if (t->slot != 0) {
        w.timers[t->slot - 1] = NULL;
    }
    t->slot = 0;
}
void oc_timer_done(struct oc_timer *t) {
    oc_timer_stop(t);
}
int oc_timer_start(struct oc_timer *t, uint64_t timeout_ms, uint64_t repeat_ms) {
    for (size_t i = 0; i < TIMERS && t->slot == 0; i++) {
        if (w.timers[i] == NULL) {
            w.timers[i] = t;
            t->slot = i + 1;
        }
    }
    OC_CHECK(t->slot != 0 && repeat_ms == 0);
    t->due_ns = w.now_ns + timeout_ms * OC_NS_PER_MS;
    return 0;
}

static void pass_time(uint64_t ms) {
    w.now_ns += ms * OC_NS_PER_MS;
    for (size_t i = 0; i < TIMERS; i++) {
        struct oc_timer *t = w.timers[i];

        if (t != NULL && t->due_ns <= w.now_ns) {
            oc_timer_stop(t);
            t->fn(t);
        }
    }
}

/* ---- TCP ---- */

int oc_tcp_connect(struct oc_loop *loop, const char *addr, uint64_t timeout_ms,
                   void (*fn)(void *arg, struct oc_tcp *tcp_or_null, const struct oc_error *err),
                   void *arg, struct oc_connect **ret) {
    (void)loop, (void)addr, (void)timeout_ms;
    if (w.tcp_count == MOST) {
        return OC_E_EXHAUSTED;
    }
    w.tcps[w.tcp_count] = (struct oc_tcp){.connected = fn, .user = arg};
    *ret = (void *)&w.tcps[w.tcp_count++];
    return 0;
}
void oc_tcp_connect_cancel(struct oc_connect *c) {
    ((struct oc_tcp *)(void *)c)->connected = NULL;
}
void oc_tcp_set_user(struct oc_tcp *tcp, const struct oc_tcp_events *events, void *user) {
    tcp->events = events;
    tcp->user = user;
}
void oc_tcp_read_start(struct oc_tcp *tcp) {
    (void)tcp;
}
void oc_tcp_want_write(struct oc_tcp *tcp) {
    tcp->wants_write = true;
}
void oc_tcp_close(struct oc_tcp *tcp, bool reset) {
    (void)reset;
    tcp->closed = true;
}
int64_t oc_tcp_try_writev(struct oc_tcp *tcp, const struct iovec *iov, int iov_count) {
    static uint8_t sink[1 << 16];
    size_t taken = 0;

    OC_CHECK(!tcp->closed);
    for (int i = 0; i < iov_count && w.write_room > 0; i++) {
        size_t n = iov[i].iov_len < w.write_room ? iov[i].iov_len : w.write_room;

        memcpy(sink, iov[i].iov_base, n < sizeof sink ? n : sizeof sink); /* for the sanitizer */
        w.write_room -= n;
        taken += n;
    }
    return (int64_t)taken;
}
int oc_tcp_secure(struct oc_tcp *tcp, struct oc_tls *tls, const char *server_name) {
    (void)tcp, (void)tls, (void)server_name;
    abort(); /* there is no TLS here */
}
const char *oc_tcp_tls_error(const struct oc_tcp *tcp) {
    (void)tcp;
    return NULL;
}
struct oc_tls *oc_tls_ref(struct oc_tls *tls) {
    return tls;
}
void oc_tls_unref(struct oc_tls *tls) {
    OC_CHECK(tls == NULL);
}

/* Returns whether the connection had an event. */
static bool serve(struct oc_tcp *tcp) {
    if (tcp->connected != NULL) {
        OC_TAKE(tcp->connected)(tcp->user, tcp, NULL);
    } else if (tcp->events != NULL && tcp->closed) {
        OC_TAKE(tcp->events)->closed(tcp->user);
    } else if (tcp->events != NULL && tcp->wants_write && w.write_room > 0) {
        tcp->wants_write = false;
        tcp->events->drained(tcp->user);
    } else {
        return false;
    }
    return true;
}

/* Runs the loop until it would sleep. */
static void settle(void) {
    unsigned turns = 0;

    do {
        OC_CHECK(turns++ < MOST_TURNS);
        w.again = false;
        if (w.letter != NULL) {
            struct oc_letter *letter = OC_TAKE(w.letter);

            letter->fn(letter);
        }
        if (w.hook != NULL) {
            w.hook->fn(w.hook);
        }
        for (size_t i = 0; i < w.tcp_count; i++) {
            w.again = serve(&w.tcps[i]) || w.again;
        }
        w.now_ns++;
    } while (w.again || w.letter != NULL);
}

/* The newest connection, or with `older` the one before it. NULL unless it can receive. */
static struct oc_tcp *open_tcp(bool older) {
    size_t back = older ? 2 : 1;
    struct oc_tcp *tcp = w.tcp_count >= back ? &w.tcps[w.tcp_count - back] : NULL;

    return tcp != NULL && tcp->events != NULL && !tcp->ended && !tcp->closed ? tcp : NULL;
}

static void receive(bool older, struct oc_span bytes) {
    struct oc_tcp *tcp = open_tcp(older);

    if (tcp != NULL && bytes.len > 0) {
        tcp->events->read(tcp->user, bytes);
    }
}

/* ---- calls ---- */

static struct call *call_of(struct oc_client_call *call) {
    struct call *c = oc_client_call_user(call);

    OC_CHECK(c->call == call);
    return c;
}

static void on_started(struct oc_client_call *call) {
    OC_CHECK(call_of(call) != NULL && (w.flags & PROOF) == 0);
}

static void on_message(struct oc_client_call *call, struct oc_span message) {
    on_started(call);
    OC_CHECK(message.len <= MESSAGE_BYTES);
    (void)oc_utf8_valid(message); /* reads it, for the sanitizer */
}

static void on_piece(struct oc_client_call *call, struct oc_span bytes, uint64_t message_len,
                     bool begin, bool end) {
    on_message(call, bytes);
    OC_CHECK(bytes.len <= message_len && (!begin || !end || bytes.len == message_len));
    call_of(call)->unconsumed += bytes.len;
}

static void on_closed(struct oc_client_call *call, int code, struct oc_span message) {
    OC_CHECK(code <= 0 && code >= OC_E_UNAUTHENTICATED);
    OC_CHECK(code != 0 || (oc_client_call_answered(call) && (w.flags & PROOF) == 0));
    (void)oc_utf8_valid(message); /* both are read for the sanitizer */
    (void)oc_utf8_valid(oc_client_call_header(call, "x-partial"));
    call_of(call)->call = NULL;
}

static void start_call(struct oc_channel *ch, uint8_t arg) {
    static const struct oc_client_events whole = {
        .started = on_started, .message = on_message, .closed = on_closed};
    static const struct oc_client_events pieces = {
        .started = on_started, .piece = on_piece, .closed = on_closed};
    static const uint8_t request[70000]; /* more than the first window */

    if (w.call_count == MOST) {
        return;
    }
    struct call *c = &w.calls[w.call_count++];

    OC_CHECK(oc_client_call_new(ch, "/a/b", (w.flags & PIECES) != 0 ? &pieces : &whole, c,
                                (arg & 1) != 0 ? 1000 : 0, NULL, 0, &c->call) == 0);
    struct oc_slice slice = {request, (arg & 2) != 0 ? sizeof request : 10, NULL};

    (void)oc_client_call_send(c->call, &slice, 1); /* the only message */
    if ((arg & 4) == 0) {
        oc_client_call_half_close(c->call);
    }
}

static void nudge_call(uint8_t arg, bool cancel) {
    struct call *c = &w.calls[arg % MOST];

    if (c->call != NULL && cancel) {
        oc_client_call_cancel(c->call);
    } else if (c->call != NULL && c->unconsumed > 0) {
        oc_client_call_consumed(c->call, c->unconsumed);
        c->unconsumed = 0;
    }
}

static void step(struct oc_channel *ch, struct oc_span *in) {
    uint8_t op = take_byte(in), arg = take_byte(in);
    bool older = op >= 128;

    if (op % 8 == 0) { /* a frame: length, type, flags, stream, payload */
        uint8_t head[9] = {0};

        head[3] = take_byte(in) % 16;
        head[4] = take_byte(in);
        head[8] = take_byte(in);
        struct oc_span payload = take_bytes(in, arg);

        head[2] = (uint8_t)payload.len;
        receive(older, oc_span(head, sizeof head));
        receive(older, payload);
    } else if (op % 8 == 1) {
        receive(older, take_bytes(in, arg));
    } else if (op % 8 == 2) {
        start_call(ch, arg);
    } else if (op % 8 <= 4) {
        nudge_call(arg, op % 8 == 3);
    } else if (op % 8 == 5) {
        pass_time((uint64_t)arg * arg);
    } else if (op % 8 == 6) {
        w.write_room = arg < 128 ? arg : SIZE_MAX;
    } else if (open_tcp(older) != NULL) {
        struct oc_tcp *tcp = open_tcp(older);

        tcp->ended = true;
        tcp->events->ended(tcp->user, (arg & 1) != 0 ? OC_E_UNAVAILABLE : 0);
    }
}

static struct oc_auth *auth_new(void) {
    static const char token[] = "a3f1c09be2d47785\n";
    struct oc_auth *auth = NULL;
    char path[32];
    int fd = memfd_create("tokens", MFD_CLOEXEC);

    OC_CHECK(fd >= 0 && write(fd, token, sizeof token - 1) == (ssize_t)sizeof token - 1);
    (void)snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    OC_CHECK(oc_auth_new(path, &auth, NULL) == 0);
    (void)close(fd); /* in memory */
    return auth;
}

static void on_freed(void *arg) {
    (void)arg;
    w.freed = true;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    static struct oc_auth *auth;
    struct oc_span in = oc_span(data, size);
    struct oc_channel *ch;

    if (auth == NULL) {
        auth = auth_new();
        oc_log_set_level(OC_LOG_ERROR);
    }
    w = (struct world){.flags = take_byte(&in), .now_ns = OC_NS_PER_S, .write_room = SIZE_MAX};
    const struct oc_channel_config cfg = {.addr = "127.0.0.1:1",
                                          .max_message_bytes = MESSAGE_BYTES,
                                          .first_window = (w.flags & FIRST_WINDOW) != 0 ? 256 : 0,
                                          .stream_flow_only = (w.flags & STREAM_FLOW) != 0,
                                          .auth = (w.flags & PROOF) != 0 ? auth : NULL};

    OC_CHECK(oc_channel_new(oc_loop_current(), &cfg, &ch, NULL) == 0);
    while (in.len > 0) {
        step(ch, &in);
        settle();
    }
    oc_channel_free(ch, on_freed, NULL);
    settle();
    OC_CHECK(w.freed);
    for (size_t i = 0; i < MOST; i++) {
        OC_CHECK(w.calls[i].call == NULL && w.tcps[i].events == NULL);
    }
    for (size_t i = 0; i < TIMERS; i++) {
        OC_CHECK(w.timers[i] == NULL);
    }
    return 0;
}
