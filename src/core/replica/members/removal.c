/* When a member that is out is removed. It stays for ten minutes, so that it can return with its
 * values. But a join or a drain needs every member, so it goes sooner if that loses no value. */
#include "core/replica/members/private.h"

/* A removal waits this many times longer, a day by default, while it would drop hidden values. */
#define HIDDEN_PATIENCE 144u

static bool is_forgotten(const struct oc_members *m, const struct peer *gone) {
    oc_known_each (peer, m) {
        if (peer->link == OC_LINK_WORKS && oc_has_our_table(m, peer) &&
            oc_keys_have(&peer->forget, gone->key)) {
            return true;
        }
    }
    return gone->forgotten;
}

uint64_t oc_removal_in_ns(const struct oc_members *m, const struct peer *peer) {
    uint64_t after_ns = m->r->cfg.remove_after_ms * OC_NS_PER_MS;

    if (oc_any_up_has(m, OC_HELLO_HIDES)) {
        after_ns *= HIDDEN_PATIENCE;
    }
    return oc_excess(after_ns, peer->down_ns);
}

/* A joining member owns no key. */
static bool is_absent_owner(const struct oc_row *row) {
    return !row->up && (row->role == OC_ROLE_FULL || row->role == OC_ROLE_DRAINING);
}

static bool is_overdue(const struct oc_members *m, uint64_t waited_ns) {
    return waited_ns > m->r->cfg.replace_after_ms * OC_NS_PER_MS;
}

/* Whether every key still had a complete owner once the members had gone that were out by `epoch`.
 * A key's owners are in two zones at least, if there are that many. */
static bool left_a_copy(const struct oc_table *t, uint64_t epoch) {
    const struct oc_seat *gone = NULL;
    bool one_zone = true;
    bool other_zone = false;
    uint32_t count = 0;

    oc_table_each (member, t) {
        if (is_absent_owner(&member->row) && member->row.out_epoch <= epoch) {
            one_zone = one_zone && (gone == NULL || gone->zone_key == member->seat->zone_key);
            gone = member->seat;
            count++;
        }
    }
    OC_CHECK(gone != NULL);
    oc_table_each (member, t) {
        if (member->row.up && member->row.role != OC_ROLE_JOINING) {
            other_zone = other_zone || member->seat->zone_key != gone->zone_key;
        }
    }
    if (t->head.factor == 1 || t->head.thin_epoch >= epoch) {
        return false;
    }
    return count < t->head.factor || (one_zone && other_zone);
}

/* A member that has shut down and kept values gets the time for a restart, and then loses them. */
bool oc_removal_is_allowed(const struct oc_members *m, bool in_time) {
    uint64_t epoch = 0; /* the last in which an owner went out without handing its values over */
    bool lapsed = true; /* all such owners have had that time */

    oc_known_each (peer, m) {
        if (is_absent_owner(peer->row) && !oc_has_handed_over(m, peer)) {
            epoch = oc_max(epoch, peer->row->out_epoch);
            lapsed = lapsed && oc_has_shut_down(peer) && (in_time || is_overdue(m, peer->off_ns));
        }
    }
    return !oc_any_up_has(m, OC_HELLO_HIDES) && (lapsed || left_a_copy(m->table, epoch));
}

/* One that has stepped aside first finishes its writes. An owner then gets some time to recover. */
static bool has_been_aside_too_long(const struct oc_members *m, const struct peer *out) {
    return oc_is_aside(out) && out->down_ns > OC_RECENT_NS &&
           (oc_wish_of(out)->role != OC_ROLE_FULL || is_overdue(m, out->aside_ns));
}

/* A member that goes out during a change is probably restarting, so it gets some time for that. */
static bool holds_up_a_change(const struct oc_members *m, const struct oc_table *t,
                              const struct peer *out, bool join_begins) {
    bool runs = !oc_has_gone(m, out), overdue = runs || is_overdue(m, out->down_ns);

    if (runs && !has_been_aside_too_long(m, out)) {
        return false;
    }
    oc_table_each (member, t) {
        const struct oc_row *row = &member->row;
        uint64_t began = row->role == OC_ROLE_JOINING ? row->added : row->drain_epoch;

        if (row->up && row->role != OC_ROLE_FULL &&
            (overdue || began > oc_max(out->row->out_epoch, out->row->added))) {
            return true;
        }
    }
    return join_begins || (runs && oc_wish_of(out)->role == OC_ROLE_DRAINING);
}

bool oc_removal_clears_the_way(const struct oc_members *m, const struct oc_table *t,
                               bool join_begins) {
    oc_known_each (peer, m) {
        const struct oc_member *next = oc_table_find(t, peer->key);
        bool stays_out = oc_is_member(peer) && !oc_is_up(peer) && next != NULL && !next->row.up;
        bool knows_its_doubts =
            oc_has_our_table(m, peer) && peer->row->presence != OC_PRESENCE_CATCHING_UP;

        if ((stays_out && !holds_up_a_change(m, t, peer, join_begins)) ||
            (oc_is_up(peer) && !knows_its_doubts)) {
            return false;
        }
    }
    return oc_removal_is_allowed(m, false);
}

/* With zones, a stand-in is sure to become an owner only once all members before it have gone. So
 * those that have handed their values over are removed together, within twice the usual time. */
static bool waits_for_others(const struct oc_members *m, const struct peer *gone) {
    if (m->table->head.factor == 1 || m->r->layout->zones < 2 ||
        gone->down_ns >= 2 * m->r->cfg.remove_after_ms * OC_NS_PER_MS) {
        return false;
    }
    oc_known_each (peer, m) {
        if (oc_is_member(peer) && is_absent_owner(peer->row) && peer->row->copied_in != 0 &&
            oc_removal_in_ns(m, peer) > 0) {
            return true;
        }
    }
    return false;
}

bool oc_removal_is_due(const struct oc_members *m, const struct peer *gone) {
    OC_CHECK(!oc_is_up(gone));
    return is_forgotten(m, gone) || (oc_removal_in_ns(m, gone) == 0 && !waits_for_others(m, gone));
}
