/* Finds a node whose data directory has gone back in time, after a power loss or a restore.
 *
 * A node's progress has two parts. One is the greatest stamp or clock reading in its store and its
 * journal. Writes arrive in any order, so the other is the store's sequence number of the last one.
 * The other members witness both in hellos, items and replies. A node that starts with less of
 * either than a member has witnessed cannot tell which of its entries were replaced, so it is
 * reset: it invalidates all of them and is refilled. Its hints are lost too, which each other
 * member checks for itself.
 *
 * A reply from before the restart may reach a member late. So the node compares until the member
 * has heard one of its hellos, and that hello makes the member discard such replies.
 *
 * A reset moves the stamp past all that was lost. Sequence numbers go on from the backup, so those
 * from before a reset are not compared with later ones. */
#include "base/plant.h"
#include "core/replica/members/private.h"

/* As a difference of stamps, 35 s: Linux writes pages back once they have been dirty for 30 s, and
 * looks for them every 5 s. */
#define WRITEBACK (UINT64_C(35000000) << 8)
/* If a lead comes from a fast clock, it grows by up to 10 %. This covers one second; more would put
 * the nodes of a split too far apart. */
#define LEAD_GROWTH (UINT64_C(100000) << 8)
/* One day. A longer lead is from a wall clock that was not set, and may have been set since. */
#define LEAD_MAX (UINT64_C(86400000000) << 8)

/* What the cluster's clock shows at this wall-clock time. */
static uint64_t add_lead(const struct oc_members *m, uint64_t wall) {
    return m->progress.lead <= LEAD_MAX ? wall + m->progress.lead : wall;
}

static void mark_reset(struct oc_members *m) {
    oc_progress_advance(m->r, oc_clock_read(m->r));
    m->progress.reset_at = m->r->progress;
    m->layout_due = true;
}

static void reset(struct oc_members *m, uint64_t factor, struct oc_span witness) {
    /* Without a second copy, a restored backup is all that there is. */
    bool keeps = factor == 1 || m->r->cfg.keep_doubted || OC_PLANT(REPLICA_NO_RESET);

    oc_members_log(
        m, true,
        keeps
            ? "writes and hints from before the restart may be lost"
            : "the data directory may have lost writes; copying all values from other nodes again",
        witness);
    mark_reset(m);
    if (m->footing == OC_FOOTING_STRAY) {
        m->footing = OC_FOOTING_ESTABLISHED; /* the log has gone back too */
    }
    if (!keeps) {
        m->r->stats.resets++;
        oc_self_invalidate(m);
    }
}

void oc_progress_start(struct oc_members *m, bool known) {
    struct oc_progress *at_start = &m->progress.at_start;

    *at_start = oc_progress_own(m->r);
    at_start->stamp = oc_greater(oc_greater(at_start->stamp, m->r->started_stamp), 1);
    m->progress.reset_at = oc_greater(m->progress.reset_at, 1);
    /* Stamps may have run ahead of the wall clock, and no member may remember the lost ones. The
     * limit is for a wall clock that the reboot has moved far in either direction. */
    if (m->r->cfg.lost_writes) {
        uint64_t ahead =
            oc_clock_wall(m->r) + m->progress.lead + oc_lesser(m->progress.lead, LEAD_GROWTH);
        uint64_t limit = at_start->stamp + WRITEBACK;
        bool plausible = ahead + WRITEBACK > at_start->stamp && ahead < limit;

        /* The lost writes may have followed a long time without any progress. */
        m->progress.lost_until = oc_greater(limit, add_lead(m, m->r->cfg.wall_limit));
        (void)oc_clock_see(m->r, plausible ? ahead : limit); /* nobody to tell yet */
    }
    if (!known && m->r->cfg.empty) {
        mark_reset(m); /* it may replace a lost disk */
        at_start->stamp = m->progress.reset_at;
    } else if (m->r->cfg.lost_writes) {
        /* If the journal is lost too, only the setting tells of other copies. */
        reset(m, known ? m->factor : m->r->cfg.factor, OC_SPAN_EMPTY);
        /* With neither a row nor a valid entry, it joins like an empty node. */
        m->self->row.newcomer |= !known && m->r->stats.resets > 0;
    }
    oc_progress_advance(m->r, at_start->stamp);
    oc_table_each (peer, m) {
        /* The journal may have lost a rise of the factor. Claim no progress, so that the first
         * witness makes us decide again. */
        if (m->r->cfg.lost_writes && m->factor == 1) {
            peer->progress.unconfirmed = (struct oc_progress){.stamp = 1};
        }
        /* An earlier start may not have heard this member. */
        if (peer->progress.unconfirmed.stamp == 0) {
            peer->progress.unconfirmed = *at_start;
        }
    }
}

void oc_progress_resume_clock(struct oc_members *m) {
    bool all_up = true;

    oc_table_each (peer, m) {
        if (peer == m->self || !oc_is_member(peer)) {
            continue;
        }
        if (!oc_is_up(peer)) {
            all_up = false;
        } else if (!peer->overlapped) {
            return; /* it has kept running, and knows the clock */
        }
    }
    /* A member that is down may have written by the cluster's clock while we were off. It may also
     * be serving in a split, so a step past the lost stamps would outrank its later writes. */
    uint64_t stamp = all_up ? m->progress.lost_until : add_lead(m, oc_clock_wall(m->r));

    (void)oc_clock_see(m->r, stamp); /* the first layout greets all members */
}

/* New progress replaces the member's evidence, so our verdict must be in the journal first. */
static bool may_show(const struct oc_members *m, const struct peer *to) {
    return to->progress.unconfirmed.stamp == 0 && !m->layout_due && !m->journal_broken;
}

struct oc_progress oc_progress_for(const struct oc_members *m, const struct oc_replica_item *item) {
    /* Such an item is acknowledged only in the sender's view, on which hellos have agreed. */
    if (item->view != 0 && !m->journal_broken) {
        return oc_progress_own(m->r);
    }
    const struct peer *peer = oc_table_find(m, item->from);

    /* A member learns of a reset only from a hello that is ahead of all that it has witnessed. */
    if (peer == NULL || !may_show(m, peer) || peer->progress.echo < m->progress.reset_at) {
        return (struct oc_progress){0};
    }
    return oc_progress_own(m->r);
}

void oc_progress_tell(struct oc_members *m, const struct peer *to, struct oc_hello *h) {
    if (may_show(m, to)) {
        h->progress = oc_progress_own(m->r);
    }
    if (to->progress.unconfirmed.stamp != 0) {
        h->flags |= OC_HELLO_COMPARING;
    }
    h->to_run = oc_greater(to->run, 1);
    h->to_progress = to->progress.seen;
    h->reset_at = m->progress.reset_at;
}

static uint64_t factor_in_effect(const struct oc_members *m, const struct oc_hello *h) {
    if (h->factor_epoch == m->factor_epoch) {
        return oc_greater(m->factor, h->factor);
    }
    return h->factor_epoch > m->factor_epoch ? h->factor : m->factor;
}

static bool has_gone_back(const struct oc_members *m, const struct peer *peer,
                          struct oc_progress witnessed) {
    struct oc_progress found = peer->progress.unconfirmed;

    if (found.stamp == 0) {
        return witnessed.stamp > m->r->progress;
    }
    if (witnessed.stamp > found.stamp) {
        return true;
    }
    return witnessed.stamp >= m->progress.reset_at && witnessed.put_seq > found.put_seq &&
           !OC_PLANT(REPLICA_STAMPS_ONLY);
}

static void check_own(struct oc_members *m, struct peer *peer, const struct oc_hello *h,
                      bool is_response) {
    bool unconfirmed = peer->progress.unconfirmed.stamp != 0;
    bool went_back = has_gone_back(m, peer, h->to_progress);

    /* A power loss can take the end of the journal and leave the store's last writes. Within a
     * lease of what the member saw, we cannot have served without it. */
    uint64_t lease = oc_lease_ns(m) / OC_NS_PER_US << 8;

    peer->progress.knew_us |=
        went_back || (m->r->cfg.lost_writes && unconfirmed && h->to_progress.stamp != 0 &&
                      m->r->started_stamp < h->to_progress.stamp + lease);
    peer->progress.echo = h->to_progress.stamp;
    /* A member that has left answers no hello. One of an earlier release goes on to witness this
     * run, which would look like a loss. */
    if (unconfirmed && (is_response || h->to_run == m->run || h->to_run == 0)) {
        peer->progress.unconfirmed = (struct oc_progress){0};
        m->layout_due = true; /* which saves it */
    }
    if (!went_back) {
        return;
    }
    peer->progress.witness_birth = (h->flags & OC_HELLO_NO_OWNER) == 0 ? h->birth : 0;
    (void)oc_clock_see(m->r, h->to_progress.stamp); /* hellos spread a step of the clock */
    reset(m, factor_in_effect(m, h), peer->seat->id);
    m->progress.at_start = (struct oc_progress){0};
    oc_table_each (other, m) {
        other->progress.unconfirmed = (struct oc_progress){0};
    }
}

void oc_progress_witness(struct peer *peer, struct oc_progress shown) {
    struct oc_progress *seen = &peer->progress.seen;

    /* This is the first evidence from after its reset. */
    if (seen->stamp < peer->progress.reset_at && shown.stamp >= peer->progress.reset_at) {
        seen->put_seq = 0;
    }
    seen->stamp = oc_greater(seen->stamp, shown.stamp);
    seen->put_seq = oc_greater(seen->put_seq, shown.put_seq);
}

bool oc_progress_take_reply(struct oc_members *m, uint64_t member, uint64_t asked_ns,
                            struct oc_progress shown) {
    struct peer *peer = oc_table_find(m, member);

    if (peer == NULL || peer->progress.seen.stamp == 0) {
        return true;
    }
    /* It may be from the earlier process, whose loss would go unnoticed. Or it is from the new one,
     * which would mistake that progress for a loss. */
    if (asked_ns < peer->progress.compared_ns) {
        return false;
    }
    oc_progress_witness(peer, shown);
    return true;
}

/* A late hello from an earlier run must not end the comparison. */
static void note_comparison(struct oc_members *m, struct peer *peer, const struct oc_hello *h) {
    if (h->clock < peer->heard_clock) {
        return; /* overtaken by a later message */
    }
    if ((h->flags & OC_HELLO_COMPARING) != 0) {
        /* The member adopts our clock, but neither of us adopts an absurd reading. */
        uint64_t clock = oc_lesser(h->clock, oc_clock_peek(m->r));

        peer->progress.compared_ns = UINT64_MAX;
        peer->progress.comparing_clock = oc_greater(peer->progress.comparing_clock, clock);
    } else if (peer->progress.compared_ns == UINT64_MAX &&
               h->clock >= peer->progress.comparing_clock) {
        peer->progress.compared_ns = oc_replica_now_ns(m->r);
    }
}

void oc_progress_hear(struct oc_members *m, struct peer *peer, const struct oc_hello *h,
                      bool is_response) {
    /* With a later birth, the numbers are those of another process with the same id. */
    if (h->to_birth <= m->self->row.birth) {
        check_own(m, peer, h, is_response);
    }
    if (h->birth < peer->row.birth) {
        return;
    }
    note_comparison(m, peer, h);
    if (peer->progress.seen.stamp != 0 && h->reset_at > peer->progress.seen.stamp &&
        h->reset_at > peer->progress.reset_at) {
        peer->progress.reset_at = h->reset_at;
        peer->progress.was_reset = m->layout_due = true;
        /* Its next lease ends our doubt, and may come before the next layout. */
        peer->progress.lost_hints |= oc_absence_doubts(m, peer);
    }
    if (h->reset_at == 0) {
        peer->progress.seen = (struct oc_progress){0};
    } else if (h->reset_at >= peer->progress.reset_at) {
        oc_progress_witness(peer, h->progress);
    } else {
        /* A late hello, or one from a backup that is older than the last reset. */
        oc_progress_witness(peer, (struct oc_progress){.stamp = h->progress.stamp});
    }
}

bool oc_progress_lost_hints(const struct oc_members *m, const struct oc_layout *l,
                            const struct oc_plan *plan) {
    uint32_t lost = 0;
    uint32_t cut_off = 0;
    bool away = false;

    for (uint32_t i = 0; i < plan->count; i++) {
        const struct oc_layout_member *member = &l->members[plan->parties[i]];
        const struct peer *peer = oc_table_find(m, member->seat->key);

        lost |= (uint32_t)peer->progress.was_reset << i;
        cut_off |= (uint32_t)(!member->up && member->presence != OC_PRESENCE_STOPPED) << i;
        away = away || peer->progress.lost_hints;
    }
    if (lost == 0 || l->factor == 1 || m->r->cfg.keep_doubted || OC_PLANT(REPLICA_LOST_HINTS)) {
        return false;
    }
    uint32_t owners = plan->owners;
    bool majority = 2 * __builtin_popcount(owners & plan->up & ~lost) > __builtin_popcount(owners);

    /* A majority without it has every hint. Else it may have formed one with those out of reach. */
    return l->factor < 3 ? away : !majority && (away || (owners & cut_off & ~lost) != 0);
}

int oc_progress_save(const struct oc_members *m, struct oc_buf *stamps, struct oc_buf *seqs) {
    oc_table_each (peer, m) {
        uint64_t row[] = {peer->seat->key, peer->progress.seen.stamp,
                          peer->progress.unconfirmed.stamp, peer->progress.overflow};
        uint64_t pair[] = {peer->progress.seen.put_seq, peer->progress.unconfirmed.put_seq};

        if (oc_is_member(peer) && (oc_buf_append(stamps, row, sizeof row) != 0 ||
                                   oc_buf_append(seqs, pair, sizeof pair) != 0)) {
            return OC_E_EXHAUSTED;
        }
    }
    return 0;
}

void oc_progress_load(struct oc_members *m, struct oc_span stamps, struct oc_span seqs) {
    uint64_t row[4];

    for (size_t i = 0; i < stamps.len / sizeof row; i++) {
        /* An earlier release saves no sequence numbers, so the one that we have now must do. */
        uint64_t pair[] = {0, oc_progress_own(m->r).put_seq};

        memcpy(row, stamps.p + i * sizeof row, sizeof row);
        if (i < seqs.len / sizeof pair) {
            memcpy(pair, seqs.p + i * sizeof pair, sizeof pair);
        }
        struct peer *peer = oc_table_find(m, row[0]);

        if (peer != NULL) {
            peer->progress.seen = (struct oc_progress){oc_lesser(row[1], OC_STAMP_MAX), pair[0]};
            peer->progress.unconfirmed = (struct oc_progress){row[2], pair[1]};
            peer->progress.overflow = row[3];
        }
    }
}
