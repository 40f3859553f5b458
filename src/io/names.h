/* Names of hosts, looked up off the loop, and which of our own addresses leads to another. */
#ifndef OC_IO_NAMES_H
#define OC_IO_NAMES_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/err.h"
#include "io/tcp.h"

#define OC_LOOKUP_NAMES_MAX 64u  /* of one lookup */
#define OC_LOOKUP_ADDRS_MAX 256u /* that it gives */
#define OC_ADDR_TEXT_MAX    56u  /* "[ip]:port" */

struct oc_host_addr {
    uint8_t ip[16]; /* network order */
    uint8_t len;    /* 4 or 16 */
    uint16_t port;  /* host order */
    bool named;     /* a name was looked up; an address that was written out otherwise */
};

struct oc_lookup;

/* What can be looked up: "host:port" and "_service._proto.name", whose SRV records have the hosts
 * and ports, or both as users of dskit write them: "dns+host:port", "dnssrv+name". Behind the name
 * of a service a port may stand, which is taken instead of the records'. */
bool oc_lookup_text_ok(const char *text);

/* Look up `count` texts one after another on a thread of its own; `fn` is called once, on the loop,
 * with what was found, how many texts gave nothing, and the index of the first of those. The loop
 * must not be freed before that or oc_lookup_cancel. The texts are copied. OC_E_INVALID for a text
 * that is not ok or more of them than OC_LOOKUP_NAMES_MAX, OC_E_EXHAUSTED. */
int oc_lookup_start(struct oc_loop *loop, const char *const *texts, size_t count,
                    void (*fn)(void *arg, const struct oc_host_addr *addrs, size_t addr_count,
                               size_t failed, size_t first_failed),
                    void *arg, struct oc_lookup **ret);
/* `fn` will not be called. On the loop's thread, or after its run. Does not wait: a resolver that
 * takes its time is left behind and ends by itself. */
void oc_lookup_cancel(struct oc_lookup *l);

/* The address that packets to `to` would leave from; nothing is sent. OC_E_UNAVAILABLE: no route.
 * `to` NULL: to the world outside, by the default route, else by whichever interface there is but
 * loopback. The port is 0. */
int oc_route_source(const struct oc_host_addr *to, struct oc_host_addr *ret);
/* The same for a host name or an IP address, as "ip:port" with `port`. It blocks on the resolver.
 * A name other than localhost that leads to loopback is this host's own in /etc/hosts, so the
 * default route stands in for it. */
int oc_route_source_text(const char *host, uint16_t port, char ret[OC_ADDR_TEXT_MAX],
                         struct oc_error *err);

/* Where it is bound; all zeros: at every address. */
void oc_listener_host(const struct oc_listener *l, struct oc_host_addr *ret);

/* 127.0.0.0/8, ::1 and the like. */
bool oc_host_addr_is_loopback(const struct oc_host_addr *a);
/* The same for HOST:PORT, by its text alone. */
bool oc_addr_is_loopback(const char *addr);

#endif
