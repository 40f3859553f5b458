/* Lookups run on a thread that nobody waits for: the system's resolver cannot be told to stop, and
 * a node that is to end must not wait for a name server that is gone. */
#include "io/names.h"

#include <arpa/inet.h>
#include <ifaddrs.h>
#include <net/if.h>
#include <netdb.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <sys/socket.h>
#include <unistd.h>

#include "io/srv.h"
#include "io/tcp_impl.h"

struct oc_lookup {
    struct oc_letter letter;
    pthread_mutex_t lock; /* the next */
    bool cancelled;
    struct oc_loop *loop;
    void (*fn)(void *arg, const struct oc_host_addr *addrs, size_t addr_count, size_t failed,
               size_t first_failed);
    /* Instead of `fn`. */
    void (*host_fn)(void *arg, const union oc_sockaddr *addrs, size_t count, const char *why);
    void *arg;
    int status;                                        /* of the last getaddrinfo */
    union oc_sockaddr sockaddrs[OC_CONNECT_ADDRS_MAX]; /* the first `addrs`, with their scopes */
    struct oc_host_addr addrs[OC_LOOKUP_ADDRS_MAX];
    size_t addr_count, failed, first_failed, count;
    struct oc_lookup_name names[];
};

static void lookup_free(struct oc_lookup *l) {
    pthread_mutex_destroy(&l->lock);
    free(l);
}

static struct oc_host_addr from_sockaddr(const union oc_sockaddr *a) {
    struct oc_host_addr h = {0};

    if (a->any.sa_family == AF_INET) {
        h.len = 4;
        memcpy(h.ip, &a->v4.sin_addr, 4);
        h.port = ntohs(a->v4.sin_port);
    } else {
        h.len = 16;
        memcpy(h.ip, &a->v6.sin6_addr, 16);
        h.port = ntohs(a->v6.sin6_port);
    }
    return h;
}

static void add(struct oc_lookup *l, const union oc_sockaddr *addr, bool named) {
    if (l->addr_count < OC_CONNECT_ADDRS_MAX) {
        l->sockaddrs[l->addr_count] = *addr;
    }
    l->addrs[l->addr_count] = from_sockaddr(addr);
    l->addrs[l->addr_count++].named = named;
}

/* True when it gave an address. */
static bool look_up_host(struct oc_lookup *l, const char *host, uint16_t port) {
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM};
    struct addrinfo *list = NULL;
    union oc_sockaddr addr;
    size_t before = l->addr_count;
    bool literal = oc_sockaddr_parse(host, port, &addr);

    if (literal && l->addr_count < OC_LOOKUP_ADDRS_MAX) {
        add(l, &addr, false);
        return true;
    }
    l->status = literal ? EAI_MEMORY : getaddrinfo(host, NULL, &hints, &list);
    if (l->status != 0) {
        return false;
    }
    for (const struct addrinfo *it = list; it != NULL && l->addr_count < OC_LOOKUP_ADDRS_MAX;
         it = it->ai_next) {
        if (oc_sockaddr_take(it->ai_addr, port, &addr)) {
            add(l, &addr, true);
        }
    }
    freeaddrinfo(list);
    return l->addr_count > before;
}

static bool look_up(struct oc_lookup *l, const struct oc_lookup_name *n) {
    struct oc_srv found[OC_LOOKUP_NAMES_MAX];
    bool any = false;

    if (!n->service) {
        return look_up_host(l, n->host, n->port);
    }
    size_t count = oc_srv_find(n->host, found, OC_ARRAY_LEN(found));

    for (size_t i = 0; i < count; i++) {
        any |= look_up_host(l, found[i].host, n->port != 0 ? n->port : found[i].port);
    }
    return any;
}

/* On the loop. */
static void deliver(struct oc_letter *letter) {
    struct oc_lookup *l = OC_CONTAINER(letter, struct oc_lookup, letter);

    /* Whoever posted is out of the lock before it goes. */
    pthread_mutex_lock(&l->lock);
    bool cancelled = l->cancelled;
    pthread_mutex_unlock(&l->lock);
    if (!cancelled && l->host_fn != NULL) {
        l->host_fn(l->arg, l->sockaddrs,
                   l->addr_count < OC_CONNECT_ADDRS_MAX ? l->addr_count : OC_CONNECT_ADDRS_MAX,
                   l->status != 0 ? gai_strerror(l->status) : "it has no address");
    } else if (!cancelled) {
        l->fn(l->arg, l->addrs, l->addr_count, l->failed, l->first_failed);
    }
    lookup_free(l);
}

static void *lookup_main(void *arg) {
    struct oc_lookup *l = (struct oc_lookup *)arg;

    for (size_t i = 0; i < l->count; i++) {
        if (!look_up(l, &l->names[i]) && l->failed++ == 0) {
            l->first_failed = i;
        }
    }
    pthread_mutex_lock(&l->lock);
    bool cancelled = l->cancelled;
    if (!cancelled) {
        oc_loop_post(l->loop, &l->letter); /* under the lock: so long the loop is there */
    }
    pthread_mutex_unlock(&l->lock);
    if (cancelled) {
        lookup_free(l);
    }
    return NULL;
}

static int start_thread(struct oc_lookup *l) {
    pthread_attr_t attr;
    pthread_t thread;

    if (pthread_attr_init(&attr) != 0) {
        return OC_E_EXHAUSTED;
    }
    (void)pthread_attr_setdetachstate(&attr, PTHREAD_CREATE_DETACHED); /* a valid value */
    int e = pthread_create(&thread, &attr, lookup_main, l);
    (void)pthread_attr_destroy(&attr); /* cannot fail */
    return e == 0 ? 0 : OC_E_EXHAUSTED;
}

static struct oc_lookup *lookup_new(struct oc_loop *loop, size_t count, void *arg) {
    struct oc_lookup *l = (struct oc_lookup *)calloc(1, sizeof *l + count * sizeof l->names[0]);

    if (l != NULL) {
        pthread_mutex_init(&l->lock, NULL);
        l->letter.fn = deliver;
        l->loop = loop;
        l->arg = arg;
        l->count = count;
    }
    return l;
}

int oc_lookup_host(struct oc_loop *loop, const struct oc_lookup_name *name,
                   void (*fn)(void *arg, const union oc_sockaddr *addrs, size_t count,
                              const char *why),
                   void *arg, struct oc_lookup **ret) {
    struct oc_lookup *l = lookup_new(loop, 1, arg);

    if (l == NULL) {
        return OC_E_EXHAUSTED;
    }
    l->host_fn = fn;
    l->names[0] = *name;
    if (start_thread(l) != 0) {
        lookup_free(l);
        return OC_E_EXHAUSTED;
    }
    *ret = l;
    return 0;
}

int oc_lookup_start(struct oc_loop *loop, const char *const *texts, size_t count,
                    void (*fn)(void *arg, const struct oc_host_addr *addrs, size_t addr_count,
                               size_t failed, size_t first_failed),
                    void *arg, struct oc_lookup **ret) {
    if (count > OC_LOOKUP_NAMES_MAX) {
        return OC_E_INVALID;
    }
    struct oc_lookup *l = lookup_new(loop, count, arg);

    if (l == NULL) {
        return OC_E_EXHAUSTED;
    }
    l->fn = fn;
    int r = 0;

    for (size_t i = 0; i < count && r == 0; i++) {
        r = oc_lookup_name_read(texts[i], &l->names[i]) ? 0 : OC_E_INVALID;
    }
    *ret = l;
    r = r == 0 ? start_thread(l) : r;
    if (r != 0) {
        *ret = NULL;
        lookup_free(l);
    }
    return r;
}

void oc_lookup_cancel(struct oc_lookup *l) {
    pthread_mutex_lock(&l->lock);
    l->cancelled = true; /* its thread frees it, or the letter that is on its way */
    pthread_mutex_unlock(&l->lock);
}

/* ---- our own addresses ---- */

bool oc_addr_is_loopback(const char *addr) {
    char host[256];
    uint16_t port;

    return oc_addr_split(addr, host, sizeof host, &port, NULL) == 0 &&
           (strcmp(host, "localhost") == 0 || strcmp(host, "::1") == 0 ||
            strncmp(host, "127.", 4) == 0);
}

bool oc_host_addr_is_loopback(const struct oc_host_addr *a) {
    static const uint8_t mapped[12] = {0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff};
    static const uint8_t one[16] = {[15] = 1};

    if (a->len == 4) {
        return a->ip[0] == 127;
    }
    return memcmp(a->ip, one, sizeof one) == 0 ||
           (memcmp(a->ip, mapped, sizeof mapped) == 0 && a->ip[12] == 127);
}

/* Connecting a datagram socket chooses the route and sends nothing. */
static bool source_of(const union oc_sockaddr *to, struct oc_host_addr *ret) {
    union oc_sockaddr own;
    socklen_t len = sizeof own;
    int fd = socket(to->any.sa_family, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    bool found = fd >= 0 && connect(fd, &to->any, oc_sockaddr_len(to)) == 0 &&
                 getsockname(fd, &own.any, &len) == 0;

    if (fd >= 0) {
        (void)close(fd); /* never used */
    }
    if (found) {
        *ret = from_sockaddr(&own);
        ret->port = 0;
    }
    return found;
}

/* Of an interface that is up; IPv4 before IPv6. */
static bool any_interface(struct oc_host_addr *ret) {
    const unsigned up = IFF_UP | IFF_RUNNING;
    struct ifaddrs *list = NULL;
    union oc_sockaddr addr;
    bool found = false;

    if (getifaddrs(&list) != 0) {
        return false;
    }
    for (const struct ifaddrs *it = list; it != NULL; it = it->ifa_next) {
        if (it->ifa_addr == NULL || (it->ifa_flags & up) != up ||
            !oc_sockaddr_take(it->ifa_addr, 0, &addr)) {
            continue;
        }
        struct oc_host_addr one = from_sockaddr(&addr);
        bool of_link = one.len == 16 && IN6_IS_ADDR_LINKLOCAL(&addr.v6.sin6_addr);

        if (!oc_host_addr_is_loopback(&one) && !of_link && (!found || one.len < ret->len)) {
            *ret = one;
            found = true;
        }
    }
    freeifaddrs(list);
    return found;
}

void oc_listener_host(const struct oc_listener *l, struct oc_host_addr *ret) {
    union oc_sockaddr addr;

    oc_listener_sockaddr(l, &addr);
    *ret = from_sockaddr(&addr);
}

int oc_route_source(const struct oc_host_addr *to, struct oc_host_addr *ret) {
    /* Addresses of documentation, which nobody has: what leads to them is the default route. */
    static const char *const outside[] = {"192.0.2.1", "2001:db8::1"};
    union oc_sockaddr addr;

    if (to == NULL) {
        for (size_t i = 0; i < 2; i++) {
            if (oc_sockaddr_parse(outside[i], 9, &addr) && source_of(&addr, ret)) {
                return 0;
            }
        }
        return any_interface(ret) ? 0 : OC_E_UNAVAILABLE;
    }
    memset(&addr, 0, sizeof addr);
    if (to->len == 4) {
        addr.v4.sin_family = AF_INET;
        memcpy(&addr.v4.sin_addr, to->ip, 4);
    } else {
        addr.v6.sin6_family = AF_INET6;
        memcpy(&addr.v6.sin6_addr, to->ip, 16);
    }
    oc_sockaddr_set_port(&addr, to->port == 0 ? 9 : to->port);
    return source_of(&addr, ret) ? 0 : OC_E_UNAVAILABLE;
}

int oc_route_source_text(const char *host, uint16_t port, char ret[OC_ADDR_TEXT_MAX],
                         struct oc_error *err) {
    const struct addrinfo hints = {.ai_socktype = SOCK_DGRAM};
    struct addrinfo *list = NULL;
    struct oc_host_addr from = {0}, outward;
    union oc_sockaddr addr;
    char ip[INET6_ADDRSTRLEN] = "";
    bool found = false;
    const int status = getaddrinfo(host, NULL, &hints, &list);

    if (status != 0) {
        return oc_error_set(err, OC_E_UNAVAILABLE, "cannot resolve '%.100s': %s", host,
                            gai_strerror(status));
    }
    for (const struct addrinfo *it = list; it != NULL && !found; it = it->ai_next) {
        found = oc_sockaddr_take(it->ai_addr, 9, &addr) && source_of(&addr, &from);
    }
    freeaddrinfo(list);
    if (!found) {
        return oc_error_set(err, OC_E_UNAVAILABLE, "there is no route to '%.100s'", host);
    }
    if (oc_host_addr_is_loopback(&from) && !oc_sockaddr_parse(host, 0, &addr) &&
        strcasecmp(host, "localhost") != 0 && oc_route_source(NULL, &outward) == 0) {
        from = outward;
    }
    OC_CHECK(inet_ntop(from.len == 4 ? AF_INET : AF_INET6, from.ip, ip, sizeof ip) != NULL);
    (void)snprintf(ret, OC_ADDR_TEXT_MAX, from.len == 4 ? "%s:%u" : "[%s]:%u", ip, port);
    return 0;
}
