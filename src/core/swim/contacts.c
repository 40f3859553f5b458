/* Addresses of nodes that are not live members: those remembered from an earlier run, dead members,
 * and seeds that were members. Somebody else may have such an address by now, so it is pinged by
 * name before it gets our state. */
#include "core/swim/swim_int.h"

static struct oc_span name_of(const struct contact *c) {
    return oc_span(c->name, c->name_len);
}

static bool is_live(const struct oc_swim_member *m) {
    return m != NULL && (m->state == OC_ML_S_ALIVE || m->state == OC_ML_S_SUSPECT);
}

const struct oc_swim_member *swim_member_at(const struct oc_swim *s,
                                            const struct oc_swim_addr *addr) {
    const struct oc_swim_member *found = NULL;

    for (uint32_t i = 0; i < s->count && !is_live(found); i++) {
        const struct oc_swim_member *m = s->members[i];

        if (oc_swim_addr_same(&m->addr, addr) &&
            (found == NULL || is_live(m) || m->since_ns > found->since_ns)) {
            found = m;
        }
    }
    return found;
}

static uint32_t find(const struct oc_swim *s, const struct oc_swim_addr *addr) {
    uint32_t at = 0;

    while (at < SWIM_CONTACTS && !oc_swim_addr_same(&s->contacts[at].addr, addr)) {
        at++;
    }
    return at;
}

struct oc_span swim_name_at(const struct oc_swim *s, const struct oc_swim_addr *addr) {
    const struct oc_swim_member *m = swim_member_at(s, addr);
    uint32_t at = find(s, addr);

    return m != NULL ? m->name : at < SWIM_CONTACTS ? name_of(&s->contacts[at]) : OC_SPAN_EMPTY;
}

static void set(struct contact *c, struct oc_span name, const struct oc_swim_addr *addr) {
    if (!oc_span_equal(name_of(c), name) || !oc_swim_addr_same(&c->addr, addr)) {
        *c = (struct contact){.addr = *addr, .name_len = name.len};
        memcpy(c->name, name.p, name.len);
    }
}

/* The remembered ones keep the first places; the others take the rest in turn. */
struct contact *swim_contact(struct oc_swim *s, const struct oc_swim_member *m) {
    uint32_t at = find(s, &m->addr);

    if (at == SWIM_CONTACTS) {
        at = OC_SWIM_PEERS_MAX + s->next_contact++ % (SWIM_CONTACTS - OC_SWIM_PEERS_MAX);
    }
    set(&s->contacts[at], m->name, &m->addr);
    return &s->contacts[at];
}

/* ---- asking ---- */

/* Twice, because the next try may be a minute away. */
void swim_contact_ping(struct oc_swim *s, struct contact *c) {
    s->seq_no += s->seq_no == UINT32_MAX ? 2 : 1; /* 0 marks no ping */
    c->seq_no = s->seq_no;
    struct oc_ml_msg ping = swim_ping_msg(s, c->seq_no, name_of(c));

    swim_send(s, &c->addr, NULL, OC_ML_PING, &ping, false);
    swim_send(s, &c->addr, NULL, OC_ML_PING, &ping, false);
}

void swim_contact_acked(struct oc_swim *s, uint32_t seq_no) {
    for (uint32_t i = 0; i < SWIM_CONTACTS && seq_no != 0 && !s->leaving; i++) {
        if (s->contacts[i].seq_no == seq_no) {
            s->contacts[i].seq_no = 0;
            swim_request_push_pull(s, &s->contacts[i].addr, false);
        }
    }
}

/* ---- the members of an earlier run ---- */

void oc_swim_recall(struct oc_swim *s, const struct oc_swim_peer *peers, uint32_t count) {
    OC_CHECK(count <= OC_SWIM_PEERS_MAX);
    for (uint32_t i = 0; i < count; i++) {
        OC_CHECK(peers[i].name.len > 0 && peers[i].name.len <= OC_SWIM_NAME_MAX);
        set(&s->contacts[i], peers[i].name, &peers[i].addr);
        s->contacts[i].missing = true;
        s->contacts[i].expected = !peers[i].left;
    }
}

static bool is_missing(const struct oc_swim *s, const struct contact *c) {
    return c->missing && swim_find(s, name_of(c)) == NULL;
}

void swim_ask_recalled(struct oc_swim *s, struct oc_now now) {
    for (uint32_t i = 0; i < OC_SWIM_PEERS_MAX; i++) {
        struct contact *c = &s->contacts[i];

        c->missing = is_missing(s, c) && now.mono_ns < s->started_ns + s->cfg.dead_retain_ns;
        if (c->missing && (c->expected || !s->joined)) {
            swim_contact_ping(s, c);
        }
    }
}

bool oc_swim_knows(const struct oc_swim *s, const struct oc_swim_addr *addr) {
    return swim_member_at(s, addr) != NULL;
}

bool oc_swim_is_live_at(const struct oc_swim *s, const struct oc_swim_addr *addr) {
    return is_live(swim_member_at(s, addr));
}

bool oc_swim_found_most(const struct oc_swim *s) {
    uint32_t expected = 1, found = 1; /* ourselves */

    for (uint32_t i = 0; i < OC_SWIM_PEERS_MAX; i++) {
        expected += s->contacts[i].expected;
        found += s->contacts[i].expected && !is_missing(s, &s->contacts[i]);
    }
    return 2 * found > expected;
}

static uint32_t add_members(const struct oc_swim *s, enum oc_ml_state state,
                            struct oc_swim_peer ret[OC_SWIM_PEERS_MAX], uint32_t count) {
    for (uint32_t i = 0; i < s->count && count < OC_SWIM_PEERS_MAX; i++) {
        const struct oc_swim_member *m = s->members[i];

        if (m != s->self && m->state == state && m->addr.len > 0) {
            ret[count++] = (struct oc_swim_peer){m->name, m->addr, state == OC_ML_S_LEFT};
        }
    }
    return count;
}

uint32_t oc_swim_peers(const struct oc_swim *s, struct oc_swim_peer ret[OC_SWIM_PEERS_MAX]) {
    uint32_t count = add_members(s, OC_ML_S_ALIVE, ret, 0);

    count = add_members(s, OC_ML_S_SUSPECT, ret, count);
    count = add_members(s, OC_ML_S_DEAD, ret, count);
    for (uint32_t i = 0; i < OC_SWIM_PEERS_MAX && count < OC_SWIM_PEERS_MAX; i++) {
        const struct contact *c = &s->contacts[i];

        if (is_missing(s, c) && (c->expected || !s->joined)) {
            ret[count++] = (struct oc_swim_peer){name_of(c), c->addr, !c->expected};
        }
    }
    return add_members(s, OC_ML_S_LEFT, ret, count);
}
