/* Finding others, at the start and again and again: one success is not enough, or two halves that
 * were cut apart would never meet again. Seeds are asked, members that we hold for dead, and
 * those of an earlier run. */
#include "core/swim/swim_int.h"

#include "base/plant.h"

void swim_joined(struct oc_swim *s, struct oc_now now) {
    if (s->joined) {
        return;
    }
    s->joined = true;
    if (oc_swim_found_most(s)) {
        s->next_join_ns = now.mono_ns + s->cfg.rejoin_interval_ns +
                          oc_rng_below(&s->rng, s->cfg.rejoin_interval_ns);
    }
}

static bool is_dead(const struct oc_swim *s, const struct oc_swim_member *m, void *arg) {
    (void)s;
    (void)arg;
    return m->state == OC_ML_S_DEAD && m->incarnation > 0;
}

/* Not yet joined: pauses grow from the backoff to the rejoin interval. Then: once in one to two
 * intervals, so that nodes do not ask in step. */
void swim_join_tick(struct oc_swim *s, struct oc_now now) {
    struct oc_swim_member *dead[OC_SWIM_PEERS_MAX];
    uint64_t pause = s->cfg.rejoin_interval_ns;

    if (now.mono_ns < s->next_join_ns || s->leaving || (s->joined && OC_PLANT(SWIM_NO_REJOIN))) {
        return;
    }
    bool starting = now.mono_ns < s->started_ns + s->cfg.join_timeout_ns;

    swim_ask_recalled(s, now);
    if (starting && (!s->joined || !oc_swim_found_most(s))) {
        pause = s->cfg.join_backoff_ns;
    } else if (!s->joined) {
        pause = s->join_pause_ns;
        s->join_pause_ns =
            pause * 2 < s->cfg.rejoin_interval_ns ? pause * 2 : s->cfg.rejoin_interval_ns;
    } else {
        s->stats.rejoins++;
        if (swim_choose(s, 1, is_dead, NULL, dead) == 1) {
            swim_contact_ping(s, swim_contact(s, dead[0]));
        }
    }
    s->next_join_ns = now.mono_ns + pause + oc_rng_below(&s->rng, pause);
    (void)swim_effect(s, OC_SWIM_SEEDS, OC_SPAN_EMPTY);
}

/* A name and its address in one list, or two names of one host, are one seed. */
static bool asked_already(const struct oc_swim_addr *const *asked, uint32_t count,
                          const struct oc_swim_addr *a) {
    for (uint32_t i = 0; i < count; i++) {
        if (oc_swim_addr_same(asked[i], a)) {
            return true;
        }
    }
    return false;
}

void oc_swim_seeds(struct oc_swim *s, const struct oc_swim_addr *addrs, size_t count,
                   struct oc_now now) {
    const struct oc_swim_addr *asked[OC_SWIM_PEERS_MAX];
    size_t start = count == 0 ? 0 : (size_t)oc_rng_below(&s->rng, count);
    uint32_t n = 0;

    (void)now;
    swim_begin(s);
    for (size_t i = 0; i < count && n < OC_SWIM_PEERS_MAX && !s->leaving; i++) {
        const struct oc_swim_addr *a = &addrs[(start + i) % count];

        if ((a->len != 4 && a->len != OC_ML_ADDR_BYTES) || asked_already(asked, n, a)) {
            continue;
        }
        const struct oc_swim_member *m = swim_member_at(s, a);

        if (m != NULL && m->state != OC_ML_S_DEAD && m->state != OC_ML_S_LEFT) {
            continue;
        }
        if (m != NULL) {
            (void)swim_contact(s, m); /* the request names it, also after it is forgotten */
        }
        swim_request_push_pull(s, a, true);
        asked[n++] = a;
    }
}
