/* What others are told to be our addresses. A wildcard is never told: with it every node would take
 * itself for the owner of everybody's keys. Nor is loopback while others are elsewhere.
 *
 * What is written down holds: the address that the gossip is bound to, an address in the option for
 * the other port. Otherwise only the way to the others tells, and until somebody is known it is
 * guessed, again and again: this machine's network may be there later than this process. */
#include <stdio.h>
#include <string.h>

#include "object/membership/membership_int.h"

static bool is_wildcard(const char *host) {
    return host[0] == '\0' || strcmp(host, "0.0.0.0") == 0 || strcmp(host, "::") == 0 ||
           strcmp(host, "*") == 0;
}

static struct oc_swim_addr swim_addr(const struct oc_host_addr *a, uint16_t port) {
    struct oc_swim_addr s = {.len = a->len, .port = port};

    memcpy(s.ip, a->ip, a->len);
    return s;
}

/* The listener's own address, or the one in -advertise-addr when it is no name. */
static bool written(const struct oc_membership *m, struct oc_swim_addr *ret) {
    static const uint8_t every[sizeof ret->ip];

    if (memcmp(m->bound.ip, every, m->bound.len) != 0) {
        *ret = m->bound;
        return true;
    }
    if (oc_swim_addr_parse(oc_span_str(m->cfg.options.advertise_addr), ret) != 0) {
        return false;
    }
    ret->port = m->bound.port;
    return true;
}

/* By the way to others: to one that is elsewhere, from the address that we have if that leads to
 * any of them; loopback when all were written as loopback. A name that leads to loopback says
 * nothing: it is our own in /etc/hosts. */
static bool by_others(const struct oc_membership *m, const struct oc_host_addr *others,
                      size_t count, size_t failed, struct oc_swim_addr *ret) {
    bool found = false, all_here = count > 0 && failed == 0;
    struct oc_host_addr from;

    for (size_t i = 0; i < count; i++) {
        bool here = oc_host_addr_is_loopback(&others[i]);

        all_here = all_here && here && !others[i].named;
        if (here || oc_route_source(&others[i], &from) != 0 || oc_host_addr_is_loopback(&from)) {
            continue;
        }
        struct oc_swim_addr one = swim_addr(&from, m->bound.port);

        if (!found || oc_swim_addr_same(&one, &m->own)) {
            *ret = one;
            found = true;
        }
    }
    if (!found && all_here && oc_route_source(&others[0], &from) == 0) {
        *ret = swim_addr(&from, m->bound.port);
        found = true;
    }
    return found;
}

/* False: this machine has no address but loopback. */
static bool guess(const struct oc_membership *m, struct oc_swim_addr *ret) {
    struct oc_host_addr from = {.ip = {127, 0, 0, 1}, .len = 4};
    bool found = oc_route_source(NULL, &from) == 0;

    *ret = swim_addr(&from, m->bound.port);
    return found;
}

/* What clients and nodes are told of the other port: the option, else the host that it listens on,
 * else that of the gossip. */
static void grpc_addr(const struct oc_membership *m, char dst[OC_HOST_TEXT_MAX]) {
    const char *option = m->cfg.options.advertise_addr;
    struct oc_swim_addr a = m->own;
    char host[256] = "";
    uint16_t ignored;

    if (option[0] != '\0') {
        (void)snprintf(dst, OC_HOST_TEXT_MAX, "%s", option); /* its length was checked */
    } else if (oc_addr_split(m->cfg.grpc_addr, host, sizeof host, &ignored, NULL) == 0 &&
               !is_wildcard(host)) {
        (void)snprintf(dst, OC_HOST_TEXT_MAX, strchr(host, ':') != NULL ? "[%s]:%u" : "%s:%u", host,
                       (unsigned)m->cfg.grpc_port); /* a host has at most 255 characters */
    } else {
        char text[OC_SWIM_ADDR_TEXT_MAX];

        a.port = m->cfg.grpc_port;
        (void)oc_swim_addr_format(text, &a);
        (void)snprintf(dst, OC_HOST_TEXT_MAX, "%s", text); /* is shorter */
    }
}

void oc_membership_first_addr(struct oc_membership *m, char grpc[OC_HOST_TEXT_MAX]) {
    m->guessed = !written(m, &m->own);
    if (m->guessed) {
        (void)guess(m, &m->own); /* loopback will do while nobody is there */
    }
    oc_gossip_set_own(m->gossip, &m->own);
    grpc_addr(m, grpc);
}

uint32_t oc_membership_locate(struct oc_membership *m, const struct oc_host_addr *others,
                              size_t count, size_t failed) {
    struct oc_swim_addr own;
    char grpc[OC_HOST_TEXT_MAX];

    if (written(m, &own)) {
        return 0;
    }
    if (by_others(m, others, count, failed, &own)) {
        m->guessed = false;
    } else if (!m->guessed || !guess(m, &own)) {
        return 0; /* no better than what we have */
    }
    if (oc_swim_addr_same(&own, &m->own)) {
        return 0;
    }
    m->own = own;
    oc_gossip_set_own(m->gossip, &own);
    oc_swim_move(m->swim, &own);
    grpc_addr(m, grpc);
    uint32_t fx = oc_lifecycle_move(&m->life, &m->ring, oc_span_str(grpc), oc_membership_now(m));

    if (m->life.phase != OC_LIFE_IDLE) {
        oc_membership_tell_addr(m);
    }
    return fx;
}

void oc_membership_tell_addr(struct oc_membership *m) {
    char text[OC_SWIM_ADDR_TEXT_MAX], grpc[OC_HOST_TEXT_MAX];

    (void)oc_swim_addr_format(text, &m->own);
    grpc_addr(m, grpc);
    oc_membership_event(m, false, "gossip address", OC_SPAN_EMPTY, text);
    oc_membership_event(m, false, "advertised address", OC_SPAN_EMPTY, grpc);
}
