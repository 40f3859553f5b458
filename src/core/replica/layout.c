/* Layouts: their construction, and the choice of a key's parties and primary. */
#include "core/replica/layout.h"

#include <stdlib.h>

#include "base/err.h"
#include "base/hash.h"

#define HASH_END (UINT64_C(1) << 32)

/* Seats and token tables begin with their reference count. */
static void release_plain(struct oc_ref *ref) {
    free(ref);
}

uint64_t oc_seat_key(struct oc_span id) {
    return oc_hash_key(id);
}

static struct oc_span copy_text(uint8_t **at, struct oc_span text) {
    struct oc_span copy = oc_span(*at, text.len);

    if (text.len > 0) {
        memcpy(*at, text.p, text.len);
    }
    *at += text.len + 1;
    return copy;
}

struct oc_seat *oc_seat_new(struct oc_span id, struct oc_span addr, struct oc_span zone,
                            struct oc_span tokens) {
    struct oc_seat *s = calloc(1, sizeof *s + id.len + addr.len + zone.len + tokens.len + 4);

    if (s == NULL) {
        return NULL;
    }
    uint8_t *at = (uint8_t *)(s + 1);

    oc_ref_init(&s->ref, release_plain);
    s->key = oc_seat_key(id);
    s->zone_key = zone.len == 0 ? 0 : oc_hash_key(zone);
    s->id = copy_text(&at, id);
    s->addr = copy_text(&at, addr);
    s->zone = copy_text(&at, zone);
    s->tokens = copy_text(&at, tokens);
    return s;
}

static void release_layout(struct oc_ref *ref) {
    struct oc_layout *l = OC_CONTAINER(ref, struct oc_layout, ref);

    for (uint32_t i = 0; i < l->count; i++) {
        oc_ref_put(&l->members[i].seat->ref);
    }
    if (l->tokens != NULL) {
        oc_ref_put(&l->tokens->ref);
    }
    free(l->held);
    free(l);
}

struct oc_layout *oc_layout_new(uint32_t count) {
    struct oc_layout *l = calloc(1, sizeof *l + count * sizeof l->members[0]);

    if (l != NULL) {
        oc_ref_init(&l->ref, release_layout);
        l->self = OC_NO_MEMBER;
    }
    return l;
}

static int compare_slots(const void *a, const void *b) {
    const struct oc_token_slot *x = a;
    const struct oc_token_slot *y = b;

    if (x->token != y->token) {
        return x->token < y->token ? -1 : 1;
    }
    return (x->member > y->member) - (x->member < y->member);
}

static int build_tokens(struct oc_layout *l) {
    size_t total = 0;

    for (uint32_t i = 0; i < l->count; i++) {
        total += l->members[i].seat->tokens.len / 4;
    }
    struct oc_token_table *t = calloc(1, sizeof *t + total * sizeof t->slots[0]);

    if (t == NULL) {
        return OC_E_EXHAUSTED;
    }
    oc_ref_init(&t->ref, release_plain);
    for (uint32_t i = 0; i < l->count; i++) {
        struct oc_span tokens = l->members[i].seat->tokens;

        for (size_t at = 0; at + 4 <= tokens.len; at += 4) {
            t->slots[t->count++] = (struct oc_token_slot){oc_load32(tokens.p + at), i};
        }
    }
    qsort(t->slots, t->count, sizeof t->slots[0], compare_slots);
    l->tokens = t;
    return 0;
}

/* Members without a zone count as one zone. Counts up to OC_FACTOR_MAX. */
static uint32_t count_zones(const struct oc_layout *l) {
    uint64_t seen[OC_FACTOR_MAX];
    uint32_t count = 0;

    for (uint32_t i = 0; i < l->count && count < OC_FACTOR_MAX; i++) {
        uint32_t at = 0;

        while (at < count && seen[at] != l->members[i].seat->zone_key) {
            at++;
        }
        if (at == count) {
            seen[count++] = l->members[i].seat->zone_key;
        }
    }
    return count;
}

int oc_layout_finish(struct oc_layout *l, const struct oc_layout *before) {
    bool same_seats = before != NULL && before->count == l->count;

    l->steady = l->factor == l->next_factor;
    l->changing = !l->steady;
    l->all_up = true;
    for (uint32_t i = 0; i < l->count; i++) {
        const struct oc_layout_member *m = &l->members[i];

        l->steady =
            l->steady && m->up && m->role == OC_ROLE_FULL && m->presence == OC_PRESENCE_READY;
        l->changing = l->changing || m->role != OC_ROLE_FULL;
        l->all_up = l->all_up && m->up;
        l->has_lost = l->has_lost || (!m->up && m->presence != OC_PRESENCE_STOPPED);
        same_seats = same_seats && before->members[i].seat == m->seat;
    }
    l->zones = count_zones(l);
    if (!same_seats) {
        return build_tokens(l);
    }
    l->same_owners = l->factor == before->factor && l->next_factor == before->next_factor;
    for (uint32_t i = 0; i < l->count; i++) {
        l->same_owners = l->same_owners && l->members[i].role == before->members[i].role;
    }
    l->tokens = before->tokens;
    oc_ref_get(&l->tokens->ref);
    return 0;
}

static uint64_t key_at(const void *l, uint32_t at) {
    return ((const struct oc_layout *)l)->members[at].seat->key;
}

uint32_t oc_layout_find(const struct oc_layout *l, uint64_t key) {
    uint32_t low = oc_seat_position(l, l->count, key, key_at);

    return low < l->count && l->members[low].seat->key == key ? low : OC_NO_MEMBER;
}

/* ---- plans ---- */

/* The first slot with a token above `hash`; t->count if there is none. Without branches, since
 * hashes are random. */
static uint32_t slot_after(const struct oc_token_table *t, uint32_t hash) {
    uint32_t low = 0;

    for (uint32_t left = t->count; left > 1; left -= left / 2) {
        low += t->slots[low + left / 2 - 1].token <= hash ? left / 2 : 0;
    }
    return low + (t->count > 0 && t->slots[low].token <= hash);
}

/* Visits the distinct members clockwise, at most WALK_MAX of them. */
#define WALK_MAX 64u
struct walk {
    const struct oc_layout *l;
    uint32_t slot, slots_left, count;
    uint32_t members[WALK_MAX];
};

/* The member at this position of the walk, or OC_NO_MEMBER. */
static uint32_t walk_at(struct walk *w, uint32_t position) {
    const struct oc_token_table *t = w->l->tokens;

    while (w->count <= position) {
        if (w->slots_left == 0 || w->count == WALK_MAX || w->count == w->l->count) {
            return OC_NO_MEMBER;
        }
        w->slot = w->slot == t->count ? 0 : w->slot;
        uint32_t member = t->slots[w->slot++].member;
        uint32_t at = 0;

        w->slots_left--;
        while (at < w->count && w->members[at] != member) {
            at++;
        }
        if (at == w->count) {
            w->members[w->count++] = member;
        }
    }
    return w->members[position];
}

uint32_t oc_plan_bit(const struct oc_plan *p, uint32_t member) {
    for (uint32_t i = 0; i < p->count; i++) {
        if (p->parties[i] == member) {
            return 1u << i;
        }
    }
    return 0;
}

/* Returns the member's bit; 0 if the plan is full. */
static uint32_t add_party(const struct oc_layout *l, struct oc_plan *p, uint32_t member) {
    uint32_t bit = oc_plan_bit(p, member);

    if (bit == 0 && p->count < OC_PARTIES_MAX) {
        bit = 1u << p->count;
        p->parties[p->count++] = member;
        p->up |= l->members[member].up ? bit : 0;
    }
    return bit;
}

/* Adds the first `want` members that do not have the role `except`. Each round takes at most one
 * more member of every zone, so removing a member never displaces another one. */
static uint32_t add_owners(struct walk *w, struct oc_plan *p, uint32_t want, enum oc_role except) {
    const struct oc_layout *l = w->l;
    uint64_t zones[OC_FACTOR_MAX];
    uint64_t left = UINT64_MAX; /* positions of the walk that are not taken */
    uint32_t bits = 0;
    uint32_t count = 0;

    for (uint32_t round = 0; count < want && round < want; round++) {
        uint32_t first = count;
        uint32_t member;

        for (uint32_t i = (uint32_t)__builtin_ctzll(left);
             count < want && count - first < l->zones && (member = walk_at(w, i)) != OC_NO_MEMBER;
             i++) {
            const struct oc_layout_member *m = &l->members[member];
            bool taken = m->role == except || (left >> i & 1) == 0;

            for (uint32_t z = first; z < count; z++) {
                taken = taken || zones[z] == m->seat->zone_key;
            }
            if (!taken) {
                zones[count++] = m->seat->zone_key;
                left &= ~(UINT64_C(1) << i);
                bits |= add_party(l, p, member);
            }
        }
    }
    return bits;
}

#define STATE(name) (1u << OC_PRESENCE_##name)
#define COMPLETE    (STATE(READY) | STATE(STOPPING))
#define ANY_STATE   UINT32_MAX

/* The first of these parties that is up and in one of the states. */
static uint32_t first_of(const struct oc_layout *l, const struct oc_plan *p, uint32_t bits,
                         uint32_t states) {
    for (uint32_t i = 0; i < p->count; i++) {
        if ((bits & p->up & 1u << i) != 0 && (states & 1u << l->members[p->parties[i]].presence)) {
            return p->parties[i];
        }
    }
    return OC_NO_MEMBER;
}

/* Adds members clockwise up to the first that is up and in one of the states, and returns it.
 * Those that it passes would have stood in, so they must learn of the writes too. It passes joining
 * members: a join must not take the keys from the stand-in that has them. */
static uint32_t add_stand_in(struct walk *w, struct oc_plan *p, uint32_t states) {
    uint32_t member;

    for (uint32_t i = 0; (member = walk_at(w, i)) != OC_NO_MEMBER; i++) {
        if (first_of(w->l, p, add_party(w->l, p, member), states) != OC_NO_MEMBER &&
            w->l->members[member].role != OC_ROLE_JOINING) {
            break;
        }
    }
    return member;
}

/* After a removal all members are filling. A key's new owner follows its old ones, unless it is in
 * the removed member's zone. */
static uint32_t old_owners(const struct oc_layout *l, const struct oc_plan *p) {
    uint32_t bits = p->owners;

    for (uint32_t i = 0; i < p->count; i++) {
        bits &= ~((uint32_t)l->members[p->parties[i]].replaces << i);
    }
    return bits;
}

/* Until an owner has all the values, the member that would stand in stays a party: it may have the
 * only copies. It does not serve, so the members before it are not added. */
static void add_standby(struct walk *w, struct oc_plan *p) {
    uint32_t member;

    for (uint32_t i = 0; (member = walk_at(w, i)) != OC_NO_MEMBER; i++) {
        const struct oc_layout_member *m = &w->l->members[member];

        if (m->up && m->role != OC_ROLE_JOINING && (COMPLETE & 1u << m->presence) != 0) {
            p->standby = oc_plan_bit(p, member) == 0 ? add_party(w->l, p, member) : 0;
            return;
        }
    }
}

static void choose_primary(struct walk *w, struct oc_plan *p) {
    const struct oc_layout *l = w->l;
    /* At factor 1 the stand-in has the newer values until the owner has caught up. */
    uint32_t usable = l->factor > 1 ? ANY_STATE : STATE(FILLING);
    uint32_t running = STATE(READY) | STATE(FILLING);
    uint32_t future = l->factor > 1 ? p->future : 0;
    const uint32_t choices[][2] = {
        {p->owners, COMPLETE},      {p->owners, usable & STATE(CATCHING_UP)},
        {old_owners(l, p), usable}, {p->owners, usable},
        {future, COMPLETE},         {future, usable},
    };

    for (size_t i = 0; i < OC_ARRAY_LEN(choices) && p->primary == OC_NO_MEMBER; i++) {
        p->primary = first_of(l, p, choices[i][0], choices[i][1]);
    }
    if (p->primary == OC_NO_MEMBER) {
        p->primary = add_stand_in(w, p, running | STATE(STOPPING));
    }
    if (p->primary == OC_NO_MEMBER) {
        p->primary = first_of(l, p, UINT32_MAX, ANY_STATE);
    }
    if (p->primary != OC_NO_MEMBER && l->members[p->primary].presence == OC_PRESENCE_STOPPING &&
        first_of(l, p, p->owners | future, (usable | running) & ~STATE(STOPPING)) == OC_NO_MEMBER) {
        (void)add_stand_in(w, p, running); /* the successor is a party now; it needs no name */
    }
    if (l->factor > 1 && first_of(l, p, p->owners, COMPLETE) == OC_NO_MEMBER) {
        add_standby(w, p);
    }
}

/* Each party of a write keeps a hint for those that it skipped. So the doubt about members that are
 * down ends with the hints of a witness that every write of the key had to reach. */
static uint64_t find_doubt(struct walk *w, const struct oc_plan *p) {
    const struct oc_layout *l = w->l;
    uint64_t doubt_seq = 0;
    uint32_t member;

    for (uint32_t i = 0; i < p->count; i++) {
        const struct oc_layout_member *m = &l->members[p->parties[i]];

        if ((p->owners & 1u << i) != 0 && m->witness) {
            return 0;
        }
        doubt_seq = oc_max(doubt_seq, m->doubt_seq);
    }
    /* Every member before the first witness may have stood in for the owners. */
    for (uint32_t i = 0; (member = walk_at(w, i)) != OC_NO_MEMBER; i++) {
        const struct oc_layout_member *m = &l->members[member];

        if (m->witness && m->role != OC_ROLE_JOINING) {
            break;
        }
        doubt_seq = oc_max(doubt_seq, m->doubt_seq);
    }
    return doubt_seq;
}

void oc_layout_plan(const struct oc_layout *l, uint32_t hash, struct oc_plan *ret) {
    struct walk w;

    w.l = l;
    w.slot = slot_after(l->tokens, hash);
    w.slots_left = l->tokens->count;
    w.count = 0;
    ret->hash = hash;
    ret->count = ret->up = ret->standby = 0;
    ret->write_after_ns = ret->doubt_seq = 0;
    ret->owners = ret->future = add_owners(&w, ret, l->factor, OC_ROLE_JOINING);
    if (l->steady && ret->count > 0) {
        ret->primary = ret->parties[0];
        return;
    }
    ret->future = l->changing ? add_owners(&w, ret, l->next_factor, OC_ROLE_DRAINING) : ret->owners;
    ret->owners = ret->owners != 0 ? ret->owners : ret->future; /* all owners were removed */
    ret->primary = OC_NO_MEMBER;
    choose_primary(&w, ret);
    for (uint32_t i = 0; i < ret->count; i++) {
        ret->write_after_ns =
            oc_max(ret->write_after_ns, l->members[ret->parties[i]].lease_ends_ns);
    }
    if (l->doubts) {
        ret->doubt_seq = find_doubt(&w, ret);
    }
}

uint32_t oc_layout_primary(const struct oc_layout *l, struct oc_span key) {
    struct oc_plan plan;

    oc_layout_plan(l, oc_fnv1a32(key), &plan);
    return plan.primary;
}

bool oc_layout_depends_on_a_zone(const struct oc_layout *l) {
    uint32_t voters = 0;
    uint32_t most = 0;

    for (uint32_t i = 0; i < l->count && l->zones > 1; i++) {
        uint64_t zone = l->members[i].seat->zone_key;
        uint32_t votes = 0;
        uint32_t j = 0;

        /* Each zone is counted at its first member. */
        while (l->members[j].seat->zone_key != zone) {
            j++;
        }
        for (bool first = j == i; first && j < l->count; j++) {
            if (l->members[j].voter && l->members[j].seat->zone_key == zone) {
                votes++;
            }
        }
        voters += votes;
        most = votes > most ? votes : most;
    }
    return voters > 0 && 2 * most >= voters;
}

/* ---- held ranges ---- */

uint64_t oc_held_since(const struct oc_held_range *held, uint32_t count, uint32_t hash) {
    uint32_t low = 0;

    for (uint32_t left = count; left > 1; left -= left / 2) {
        low += held[low + left / 2].first <= hash ? left / 2 : 0;
    }
    return held[low].since;
}

void oc_layout_index_held(struct oc_layout *l) {
    for (uint32_t step = 0, at = 0; step <= OC_HELD_STEPS; step++) {
        while (at + 1 < l->held_count && l->held[at + 1].first <= (uint64_t)step << 24) {
            at++;
        }
        l->held_at[step] = at;
    }
}

uint64_t oc_layout_trusted_after(const struct oc_layout *l, const struct oc_plan *p,
                                 enum oc_entry_use use) {
    uint64_t held = oc_max(oc_layout_since(l, p->hash), p->doubt_seq);

    switch (use) {
    case OC_USE_SERVE:
        break;
    case OC_USE_FINISH:
        /* A drained node hears of no later write or purge, which a new party may lack too. */
        if (l->self == OC_NO_MEMBER) {
            return oc_max(l->absent_seq, p->doubt_seq);
        }
        /* A node that has stopped only finishes the writes that it began with its leases. But a
         * member that is lost may have stood in meanwhile, unknown to the next stand-in. */
        if (!l->members[l->self].up && !l->has_lost) {
            return 0;
        }
        return p->doubt_seq;
    case OC_USE_RETURN:
        /* At factor 1 a stand-in may have given the range back already. If it has run since the
         * write and sees all members, the owner learns of any later write before it serves. */
        if (l->factor == 1 && l->all_up && oc_max(l->distrust_seq, l->absent_seq) < held) {
            return oc_max(l->distrust_seq, l->absent_seq);
        }
        break;
    }
    return held;
}

bool oc_layout_may_deliver(const struct oc_layout *l, uint32_t hash, uint64_t seq, uint32_t to) {
    struct oc_plan plan;

    oc_layout_plan(l, hash, &plan);
    bool to_owner = (oc_plan_bit(&plan, to) & plan.owners) != 0;

    return seq > oc_layout_trusted_after(l, &plan, to_owner ? OC_USE_RETURN : OC_USE_SERVE);
}

bool oc_layout_serves(const struct oc_layout *l, struct oc_span key, uint64_t seq) {
    struct oc_plan plan;

    oc_layout_plan(l, oc_fnv1a32(key), &plan);
    return plan.primary == l->self && seq > oc_layout_trusted_after(l, &plan, OC_USE_SERVE);
}

/* Whether the first owner serves the hashes below this slot's token, so that nobody stands in. */
static bool needs_no_stand_in(const struct oc_layout *l, uint32_t slot) {
    const struct oc_token_table *t = l->tokens;

    if (t->count == 0) {
        return false;
    }
    const struct oc_layout_member *m = &l->members[t->slots[slot < t->count ? slot : 0].member];

    return m->up && m->role == OC_ROLE_FULL && m->presence == OC_PRESENCE_READY;
}

int oc_layout_hold(const struct oc_layout *l, const struct oc_held_range *before,
                   size_t before_count, oc_hold_fn *update, void *arg, struct oc_buf *out) {
    struct oc_held_range last = {0};
    size_t old = 0;
    uint32_t slot = 0;

    for (uint64_t hash = 0; hash < HASH_END;) {
        struct oc_held_range range = {.first = (uint32_t)hash, .since = before[old].since};

        while (slot < l->tokens->count && l->tokens->slots[slot].token <= hash) {
            slot++;
        }
        if (range.since != OC_NOT_HELD || !l->same_owners || !needs_no_stand_in(l, slot)) {
            struct oc_plan plan;

            oc_layout_plan(l, (uint32_t)hash, &plan);
            update(arg, &plan, &range);
        }
        if ((hash == 0 || range.since != last.since) &&
            oc_buf_append(out, &range, sizeof range) != 0) {
            return OC_E_EXHAUSTED;
        }
        last = range;
        hash = slot < l->tokens->count ? l->tokens->slots[slot].token : HASH_END;
        if (old + 1 < before_count && before[old + 1].first <= hash) {
            hash = before[++old].first;
        }
    }
    return 0;
}
