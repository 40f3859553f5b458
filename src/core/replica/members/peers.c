/* The nodes that this one knows of, with or without a row in the table. */
#include <stdlib.h>

#include "core/replica/members/private.h"

static const struct oc_row no_row;

static uint64_t key_at(const void *m, uint32_t at) {
    return ((const struct oc_members *)m)->peers[at]->key;
}

struct peer *oc_known_find(const struct oc_members *m, uint64_t key) {
    uint32_t at = oc_seat_position(m, m->peer_count, key, key_at);

    return at < m->peer_count && m->peers[at]->key == key ? m->peers[at] : NULL;
}

struct peer *oc_known_add(struct oc_members *m, struct oc_span id, struct oc_span addr) {
    uint64_t key = oc_seat_key(id);
    struct peer *peer = oc_known_find(m, key);

    if (peer != NULL || m->peer_count == OC_PEERS_MAX) {
        return peer;
    }
    peer = calloc(1, sizeof *peer);
    if (peer == NULL) {
        return NULL;
    }
    peer->seat = oc_seat_new(id, addr, OC_SPAN_EMPTY, OC_SPAN_EMPTY);
    if (peer->seat == NULL) {
        free(peer);
        return NULL;
    }
    peer->key = key;
    peer->row = &no_row;
    oc_buf_init(&peer->unreached, SIZE_MAX);
    oc_buf_init(&peer->forget, SIZE_MAX);
    /* A directory that has gone back in time may have lost the members that can tell it so. */
    if (m->admitted_epoch == 0) {
        peer->progress.unconfirmed = m->progress.at_start;
    }
    uint32_t at = oc_seat_position(m, m->peer_count, key, key_at);

    for (uint32_t i = m->peer_count++; i > at; i--) {
        m->peers[i] = m->peers[i - 1];
    }
    m->peers[at] = peer;
    return peer;
}

void oc_known_delete(struct oc_members *m, struct peer *peer) {
    for (uint32_t i = oc_seat_position(m, m->peer_count, peer->key, key_at); i + 1 < m->peer_count;
         i++) {
        m->peers[i] = m->peers[i + 1];
    }
    m->peer_count--;
    oc_hints_free(m, peer);
    oc_ref_put(&peer->seat->ref);
    oc_ref_put(peer->next_seat != NULL ? &peer->next_seat->ref : NULL);
    oc_member_done(&peer->desired);
    oc_buf_done(&peer->unreached);
    oc_buf_done(&peer->forget);
    free(peer);
}

static void set_seat(struct peer *peer, struct oc_seat *seat) {
    oc_ref_get(&seat->ref);
    oc_ref_put(&peer->seat->ref);
    peer->seat = seat;
}

static void set_next_seat(struct peer *peer, struct oc_seat *seat) {
    oc_ref_put(peer->next_seat != NULL ? &peer->next_seat->ref : NULL);
    peer->next_seat = seat;
}

void oc_known_move(struct peer *peer, struct oc_span addr, struct oc_span tokens) {
    bool same_tokens = tokens.len == 0 || oc_span_equal(peer->seat->tokens, tokens);

    if (!oc_span_equal(peer->seat->addr, addr) || !same_tokens) {
        set_next_seat(peer, oc_seat_new(peer->seat->id, addr, OC_SPAN_EMPTY, tokens));
    }
}

void oc_known_review_seat(struct peer *peer, bool answered) {
    if (peer->next_seat != NULL && peer->link == OC_LINK_BROKEN && !answered) {
        set_seat(peer, peer->next_seat);
    }
    if (answered || peer->link == OC_LINK_BROKEN) {
        set_next_seat(peer, NULL);
    }
}

int oc_known_add_members(struct oc_members *m, const struct oc_table *t) {
    oc_table_each (member, t) {
        if (oc_known_add(m, member->row.id, member->row.addr) == NULL) {
            return OC_E_EXHAUSTED;
        }
    }
    return 0;
}

void oc_known_link_rows(struct oc_members *m) {
    oc_known_each (peer, m) {
        struct oc_member *member = oc_table_find(m->table, peer->key);

        if (member == NULL ||
            (peer == m->self && member->row.directory_id != oc_desired_row(m)->directory_id)) {
            peer->row = &no_row;
            peer->load = NULL;
            continue;
        }
        /* One that is out may have moved, and told us so. */
        if (member->row.up || oc_span_equal(peer->seat->addr, member->row.addr)) {
            set_seat(peer, member->seat);
        }
        peer->row = &member->row;
        peer->load = &member->seat->load;
    }
}

bool oc_keys_have(const struct oc_buf *keys, uint64_t key) {
    for (size_t at = 0; at < keys->len; at += sizeof key) {
        if (oc_load64(keys->data + at) == key) {
            return true;
        }
    }
    return false;
}

bool oc_cannot_call(const struct oc_members *m, const struct peer *from, const struct peer *to) {
    if (from == m->self) {
        return to != m->self && to->link != OC_LINK_WORKS;
    }
    return oc_keys_have(&from->unreached, to->key);
}

bool oc_voter_is_reached(const void *arg, const struct oc_member *voter) {
    const struct peer *peer = oc_known_find(arg, voter->seat->key);

    return peer->row == &voter->row && oc_is_reached(arg, peer);
}

bool oc_has_gone(const struct oc_members *m, const struct peer *peer) {
    return !oc_is_reached(m, peer) || (peer->heard.flags & OC_HELLO_STOPS) != 0;
}

const struct oc_row *oc_wish_of(const struct peer *peer) {
    return peer->desired.seat != NULL ? &peer->desired.row : peer->row;
}

bool oc_is_aside(const struct peer *peer) {
    const struct oc_row *wish = oc_wish_of(peer);

    return !oc_is_up(peer) && oc_has_stopped(peer->row) && oc_has_stopped(wish) &&
           peer->heard.run == wish->run && (peer->heard.flags & OC_HELLO_STOPS) == 0;
}

bool oc_has_handed_over(const struct oc_members *m, const struct peer *gone) {
    oc_known_each (peer, m) {
        uint64_t flags = oc_flags_of(m, peer);

        if (oc_is_up(peer) && (flags & OC_HELLO_EVICTS) != 0 && (flags & OC_HELLO_TOOK_ALL) == 0) {
            return false;
        }
    }
    return gone->row->copied_in != 0;
}

bool oc_any_up_has(const struct oc_members *m, uint64_t flag) {
    oc_known_each (peer, m) {
        if (oc_is_up(peer) && (oc_flags_of(m, peer) & flag) != 0) {
            return true;
        }
    }
    return false;
}

bool oc_known_has_unknown(const struct oc_members *m) {
    oc_known_each (peer, m) {
        /* A backup may be older than all the nodes that can tell that it is one. */
        bool matters = oc_is_member(peer) || (peer->in_ring && m->admitted_epoch == 0);

        if (peer->link == OC_LINK_UNKNOWN && matters) {
            return true;
        }
    }
    return !m->has_ticked;
}
