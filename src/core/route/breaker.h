/* A circuit breaker: stops calls to a node whose connections keep failing. */
#ifndef OC_CORE_ROUTE_BREAKER_H
#define OC_CORE_ROUTE_BREAKER_H

#include <stdbool.h>
#include <stdint.h>

#include "base/clock.h"

#define OC_BREAKER_FAILURES 5u
#define OC_BREAKER_OPEN_NS  (30 * OC_NS_PER_S)
/* For a node with a host name: DNS may give a working address at any moment. */
#define OC_BREAKER_NAMED_OPEN_NS (2 * OC_NS_PER_S)
/* What fails within this time of a failure is part of it: the connections of all workers end when a
 * member does. */
#define OC_BREAKER_MOMENT_NS (100 * OC_NS_PER_MS)

enum oc_breaker_state { OC_BREAKER_CLOSED, OC_BREAKER_HALF_OPEN, OC_BREAKER_OPEN };

/* Zeroed: closed. */
struct oc_breaker {
    unsigned failures; /* in a row */
    bool open, probing;
    uint64_t until_ns, counted_ns;
};

/* May a call go out? After OC_BREAKER_OPEN_NS one may, and *ret_probe says that it is the one whose
 * end must be told by one of the three below. */
bool oc_breaker_allows(struct oc_breaker *b, uint64_t now_ns, bool *ret_probe);
/* The connection failed. True: this opened it. */
bool oc_breaker_failed(struct oc_breaker *b, uint64_t now_ns, bool probe);
/* An open breaker lets the next call through no later than this. */
void oc_breaker_probe_by(struct oc_breaker *b, uint64_t at_ns);
void oc_breaker_worked(struct oc_breaker *b); /* the member answered, whatever it said */
void oc_breaker_unknown(struct oc_breaker *b, bool probe); /* ended before it could tell */
enum oc_breaker_state oc_breaker_state(const struct oc_breaker *b, uint64_t now_ns);

#endif
