/* Peers may hold our name as alive at another address. That is either an earlier run of this node,
 * whose end they have not noticed yet, or a second process with our name. Only the latter answers a
 * ping there. */
#include "core/swim/swim_int.h"

#define PING_NS (500 * OC_NS_PER_MS)
/* A node that restarts at a new address waits this long. */
#define FIRST_ANSWER_NS (2 * OC_NS_PER_S)
#define SILENCE_NS      (10 * OC_NS_PER_S) /* a twin that has answered may only be stalled */

void swim_twin_reported(struct oc_swim *s, const struct oc_swim_addr *addr, struct oc_now now) {
    /* Peers repeat an address that has stayed silent until they declare it dead. */
    if (s->twin.until_ns != 0 || oc_swim_addr_same(&s->twin.addr, addr)) {
        return;
    }
    s->seq_no += s->seq_no == UINT32_MAX ? 2 : 1;
    s->twin = (struct twin){
        .addr = *addr, .seq_no = s->seq_no, .until_ns = now.mono_ns + FIRST_ANSWER_NS};
}

void swim_twin_tick(struct oc_swim *s, struct oc_now now) {
    struct twin *t = &s->twin;

    if (now.mono_ns >= t->until_ns || s->leaving) {
        t->until_ns = 0;
        return;
    }
    if (now.mono_ns >= t->ping_ns) {
        struct oc_ml_msg ping = swim_ping_msg(s, t->seq_no, s->self->name);

        t->ping_ns = now.mono_ns + PING_NS;
        swim_send(s, &t->addr, NULL, OC_ML_PING, &ping, false);
    }
}

void swim_twin_acked(struct oc_swim *s, uint32_t seq_no, struct oc_now now) {
    if (s->twin.until_ns != 0 && seq_no == s->twin.seq_no) {
        s->twin.answered = true;
        s->twin.until_ns = now.mono_ns + SILENCE_NS;
    }
}

/* A machine with several addresses may have announced another of them before. */
bool swim_twin_is_self(struct oc_swim *s, uint32_t seq_no, const struct oc_swim_addr *source) {
    if (s->twin.addr.len == 0 || seq_no != s->twin.seq_no ||
        !oc_swim_addr_same(source, &s->self->addr)) {
        return false;
    }
    s->twin.until_ns = 0;
    return true;
}

enum oc_swim_twin oc_swim_twin(const struct oc_swim *s, struct oc_swim_addr *ret_addr) {
    if (s->twin.until_ns == 0) {
        return OC_SWIM_TWIN_NONE;
    }
    *ret_addr = s->twin.addr;
    return s->twin.answered ? OC_SWIM_TWIN_ALIVE : OC_SWIM_TWIN_ASKED;
}
