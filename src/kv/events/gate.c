/* A link has no buffer. It peeks at libzmq's bytes and consumes those that TCP has taken. A peer
 * sends so little that one whose bytes libzmq cannot take at once is closed. */
#include "kv/events/gate.h"

#include <arpa/inet.h>
#include <errno.h>
#include <ifaddrs.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/un.h>
#include <unistd.h>

#include "base/log.h"
#include "core/kv/events/zmtp.h"

#define SCHEME      "ipc://"
#define CHUNK_BYTES 65536u
#define TURN_CHUNKS 16u
#define STALL_MS    30000u
/* Of subscriptions: room for 3,000 topics on one connection. libzmq needs many times as much. */
#define LINK_BYTES (128u << 10)
#define GATE_BYTES (1u << 20)

struct link {
    struct oc_list list; /* empty while its TCP connection closes */
    struct oc_kv_gate *gate;
    struct oc_tcp *tcp;
    int fd; /* to libzmq */
    struct oc_fd_watch *watch;
    struct oc_timer drain;
    uint64_t behind_ns; /* since when libzmq has had more to send; 0: it has nothing */
    uint64_t kept_bytes;
    struct oc_zmtp zmtp;
};

static struct link *link_of(const struct oc_list *list) {
    return OC_CONTAINER(list, struct link, list);
}

static struct oc_span password_of(const struct link *l) {
    return oc_span(l->zmtp.password, l->zmtp.password_len);
}

static void detach(struct link *l) {
    oc_list_remove(&l->list);
    l->gate->kept_bytes -= l->kept_bytes;
    l->kept_bytes = 0;
}

/* `why` is NULL unless a limit ends it. */
static void link_close(struct link *l, const char *why) {
    if (why != NULL) {
        oc_log_limited(OC_LOG_WARN, "closing a connection for KV events",
                       OC_F_STR("peer", oc_tcp_peer(l->tcp)), OC_F_STR("reason", why));
    }
    detach(l);
    oc_tcp_close(l->tcp, why != NULL);
}

/* ---- relaying ---- */

static void pump(void *user) {
    struct link *l = user;
    uint8_t chunk[CHUNK_BYTES];

    for (unsigned i = 0; i < TURN_CHUNKS; i++) {
        ssize_t n = recv(l->fd, chunk, sizeof chunk, MSG_PEEK);

        if (n < 0 && errno == EAGAIN) {
            l->behind_ns = 0;
            return;
        }
        int64_t sent = n > 0 ? oc_tcp_try_writev(l->tcp, &(struct iovec){chunk, (size_t)n}, 1) : -1;
        if (sent < 0 || (sent > 0 && recv(l->fd, chunk, (size_t)sent, 0) != sent)) {
            link_close(l, NULL);
            return;
        }
        if (sent < n) {
            break;
        }
    }
    l->behind_ns = l->behind_ns != 0 ? l->behind_ns : oc_loop_now(l->gate->loop).mono_ns;
    oc_tcp_want_write(l->tcp);
}

/* The connection with the most subscriptions pays for an excess. It subscribes anew when it
 * returns.
 */
static void count_subscriptions(struct link *l) {
    struct oc_kv_gate *g = l->gate;

    g->kept_bytes += l->zmtp.sent_bytes - l->kept_bytes;
    l->kept_bytes = l->zmtp.sent_bytes;
    while (l->kept_bytes > LINK_BYTES || g->kept_bytes > GATE_BYTES) {
        struct link *largest = l;

        oc_list_each (it, &g->links) {
            largest = link_of(it)->kept_bytes > largest->kept_bytes ? link_of(it) : largest;
        }
        link_close(largest, "it has sent too many subscriptions");
    }
}

static void on_read(void *user, struct oc_span bytes) {
    struct link *l = user;
    const char *problem = oc_zmtp_read(&l->zmtp, bytes);

    if (problem != NULL) {
        link_close(l, problem);
    } else if (l->gate->subscribers) {
        count_subscriptions(l);
    }
    if (!oc_list_empty(&l->list) &&
        send(l->fd, bytes.p, bytes.len, MSG_NOSIGNAL) != (ssize_t)bytes.len) {
        link_close(l, errno == EPIPE ? NULL : "it sends faster than its requests are answered");
    }
}

static void on_ended(void *user, int code) {
    (void)code; /* the subscriber reconnects */
    link_close(user, NULL);
}

static void link_free(struct link *l) {
    oc_list_remove(&l->list);
    oc_fd_watch_free(l->watch);
    oc_timer_done(&l->drain);
    (void)close(l->fd); /* what is unread is lost with the connection */
    l->gate->count--;
    free(l);
}

/* libzmq keeps its descriptor until it has worked off the peer's requests. So the link counts
 * against the limit until then, and discards the answers. */
static void drain(struct oc_timer *timer) {
    struct link *l = OC_CONTAINER(timer, struct link, drain);
    uint8_t chunk[CHUNK_BYTES];
    ssize_t n = 1;

    for (unsigned i = 0; n > 0 && i < TURN_CHUNKS; i++) {
        n = recv(l->fd, chunk, sizeof chunk, 0);
    }
    if (n > 0 ? oc_timer_start(timer, 0, 0) != 0 : n == 0 || errno != EAGAIN) {
        link_free(l);
    }
}

static void on_closed(void *user) {
    struct link *l = user;

    detach(l);
    l->tcp = NULL;
    oc_list_push_back(&l->gate->draining, &l->list);
    if (l->watch == NULL || shutdown(l->fd, SHUT_WR) != 0) {
        link_free(l);
    } else {
        drain(&l->drain);
    }
}

static void on_inside(void *user) {
    struct link *l = user;

    if (l->tcp == NULL) {
        drain(&l->drain);
    } else if (!oc_list_empty(&l->list)) {
        pump(l);
    }
}

static int connect_inside(const struct oc_kv_gate *g) {
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    const char *name = g->url + strlen(SCHEME "@");
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);

    memcpy(address.sun_path + 1, name, strlen(name) + 1);
    if (fd >= 0 &&
        connect(fd, (const struct sockaddr *)&address,
                (socklen_t)(offsetof(struct sockaddr_un, sun_path) + 1 + strlen(name))) != 0) {
        (void)close(fd); /* never used */
        return -1;
    }
    return fd;
}

static void on_accepted(void *user, struct oc_tcp *tcp) {
    static const struct oc_tcp_events events = {on_read, pump, on_ended, on_closed};
    struct oc_kv_gate *g = user;
    struct link *l = g->count < g->max_connections ? calloc(1, sizeof *l) : NULL;

    if (l == NULL || (l->fd = connect_inside(g)) < 0) {
        free(l);
        oc_tcp_close(tcp, true);
        return;
    }
    l->gate = g;
    l->tcp = tcp;
    g->count++;
    oc_timer_init(&l->drain, g->loop, drain);
    oc_list_push_back(&g->links, &l->list);
    oc_tcp_set_user(tcp, &events, l);
    oc_tcp_stall_limit(tcp, STALL_MS);
    oc_tcp_keep_alive(tcp);
    oc_tcp_read_start(tcp);
    if (oc_fd_watch_new(g->loop, l->fd, on_inside, l, &l->watch) != 0) {
        link_close(l, "out of memory");
    }
}

/* ---- the gate ---- */

void oc_kv_gate_init(struct oc_kv_gate *g) {
    oc_list_init(&g->links);
    oc_list_init(&g->draining);
    (void)snprintf(g->url, sizeof g->url, SCHEME "@orbitkv-events-%016" PRIx64, oc_random_seed());
}

void oc_kv_gate_done(struct oc_kv_gate *g) {
    while (g->count > 0) {
        link_free(link_of(oc_list_pop_front(&g->draining)));
    }
}

/* Replaces the name of an interface with its IPv4 address. */
static void resolve_interface(char *host, socklen_t size) {
    struct ifaddrs *all = NULL;

    for (const struct ifaddrs *it = getifaddrs(&all) == 0 ? all : NULL; it != NULL;
         it = it->ifa_next) {
        if (it->ifa_addr != NULL && it->ifa_addr->sa_family == AF_INET &&
            strcmp(it->ifa_name, host) == 0) {
            const struct sockaddr_in *v4 = (const void *)it->ifa_addr;

            OC_CHECK(inet_ntop(AF_INET, &v4->sin_addr, host, size) != NULL);
        }
    }
    freeifaddrs(all);
}

/* Translates ZeroMQ's names for all interfaces and for loopback. */
static const char *listener_host(const char *host) {
    if (strcmp(host, "*") == 0) {
        return "";
    }
    if (strcmp(host, "localhost") == 0) {
        return "127.0.0.1";
    }
    return host;
}

int oc_kv_gate_listen(struct oc_kv_gate *g, const char *addr, const char *flag,
                      struct oc_error *err) {
    struct oc_worker_slot slot = {g->loop, on_accepted, g};
    char host[256], resolved[300];
    struct oc_listener *listener;
    uint16_t port;
    int r = oc_addr_split(addr, host, sizeof host, &port, err);

    if (r != 0) {
        return r;
    }
    resolve_interface(host, sizeof host);
    (void)snprintf(resolved, sizeof resolved, addr[0] == '[' ? "[%s]:%u" : "%s:%u",
                   listener_host(host), port);
    const struct oc_listener_config cfg = {.addr = resolved,
                                           .flag = flag,
                                           .max_connections = g->max_connections,
                                           .workers = &slot,
                                           .worker_count = 1};
    r = oc_listener_open(g->loop, &cfg, &listener, err);
    g->port = r == 0 ? oc_listener_port(listener) : 0;
    return r;
}

void oc_kv_gate_shed(struct oc_kv_gate *g) {
    oc_list_each_safe (it, tmp, &g->links) {
        uint64_t behind_ns = link_of(it)->behind_ns;

        if (behind_ns != 0 && oc_loop_now(g->loop).mono_ns - behind_ns > OC_NS_PER_S) {
            link_close(link_of(it), "it reads too slowly");
        }
    }
}

void oc_kv_gate_recheck(struct oc_kv_gate *g, struct oc_auth *tokens) {
    oc_list_each_safe (it, tmp, &g->links) {
        struct link *l = link_of(it);
        struct oc_grant grant;

        if (l->zmtp.introduced && !(oc_auth_grant(tokens, password_of(l), &grant) &&
                                    oc_grant_has(&grant, OC_RIGHT_ADMIN))) {
            link_close(l, "its token is no longer valid");
        }
    }
}

const char *oc_kv_gate_peer(const struct oc_kv_gate *g, struct oc_span password) {
    for (const struct oc_list *it = g->links.prev; it != &g->links; it = it->prev) {
        if (link_of(it)->zmtp.introduced && oc_span_equal(password_of(link_of(it)), password)) {
            return oc_tcp_peer(link_of(it)->tcp);
        }
    }
    return NULL;
}
