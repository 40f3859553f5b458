/* The circuit breaker's states: closed, open, and half open while one call probes. */
#include "core/route/breaker.h"

bool oc_breaker_allows(struct oc_breaker *b, uint64_t now_ns, bool *ret_probe) {
    *ret_probe = false;
    if (!b->open) {
        return true;
    }
    if (b->probing || now_ns < b->until_ns) {
        return false;
    }
    b->probing = *ret_probe = true;
    return true;
}

bool oc_breaker_failed(struct oc_breaker *b, uint64_t now_ns, bool probe) {
    if (b->open) {
        if (probe) {
            b->probing = false;
            b->until_ns = now_ns + OC_BREAKER_OPEN_NS;
        }
        return false;
    }
    if (b->failures > 0 && now_ns < b->counted_ns + OC_BREAKER_MOMENT_NS) {
        return false;
    }
    b->counted_ns = now_ns;
    if (++b->failures < OC_BREAKER_FAILURES) {
        return false;
    }
    b->open = true;
    b->until_ns = now_ns + OC_BREAKER_OPEN_NS;
    return true;
}

void oc_breaker_probe_by(struct oc_breaker *b, uint64_t at_ns) {
    b->until_ns = at_ns < b->until_ns ? at_ns : b->until_ns;
}

void oc_breaker_worked(struct oc_breaker *b) {
    *b = (struct oc_breaker){0};
}

void oc_breaker_unknown(struct oc_breaker *b, bool probe) {
    if (probe) {
        b->probing = false; /* the next call is the probe */
    }
}

enum oc_breaker_state oc_breaker_state(const struct oc_breaker *b, uint64_t now_ns) {
    return !b->open                              ? OC_BREAKER_CLOSED
           : b->probing || now_ns >= b->until_ns ? OC_BREAKER_HALF_OPEN
                                                 : OC_BREAKER_OPEN;
}
