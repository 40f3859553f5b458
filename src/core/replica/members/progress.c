/* Finds a node whose data directory has gone back in time, after a power loss or a restore.
 *
 * A node's progress has two parts. One is the greatest stamp or clock reading in its store and its
 * journal. Writes arrive in any order, so the other is the store's sequence number of the last one.
 * The other members witness both in hellos, items and replies. A node that starts with less of
 * either than a member has witnessed cannot tell which of its entries were replaced, so it is
 * reset: it invalidates all of them and is refilled. Its hints are lost too, which the table tells
 * the other members.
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
 * the nodes too far apart. */
#define LEAD_GROWTH (UINT64_C(100000) << 8)
/* One day. A longer lead is from a wall clock that was not set, and may have been set since. */
#define LEAD_MAX (UINT64_C(86400000000) << 8)

/* What the cluster's clock shows at this wall-clock time. */
static uint64_t add_lead(const struct oc_members *m, uint64_t wall) {
    return m->progress.lead <= LEAD_MAX ? wall + m->progress.lead : wall;
}

/* The table then tells the members that our hints may be lost. */
static void reset(struct oc_members *m, bool keeps_values, struct oc_span witness) {
    oc_members_log(m, true,
                   keeps_values ? "writes and hints from before the restart may be lost"
                                : "the data directory may have lost writes; dropping all values",
                   witness);
    oc_progress_advance(m->r, oc_clock_read(m->r));
    oc_desired_row(m)->reset_at = m->r->progress;
    oc_self_announce(m);
    m->layout_due = true;
    if (!keeps_values) {
        m->r->stats.resets++;
        oc_self_invalidate(m);
    }
}

static bool keeps_doubted(const struct oc_members *m) {
    return m->r->cfg.keep_doubted || OC_PLANT(REPLICA_NO_RESET);
}

void oc_progress_start(struct oc_members *m) {
    struct oc_progress *at_start = &m->progress.at_start;

    *at_start = oc_progress_own(m->r);
    at_start->stamp = oc_max(oc_max(at_start->stamp, m->r->started_stamp), 1);
    m->progress.first_put_seq = at_start->put_seq;
    /* Stamps may have run ahead of the wall clock, and no member may remember the lost ones. The
     * limit is for a wall clock that the reboot has moved far in either direction. */
    if (m->r->cfg.lost_writes) {
        uint64_t ahead =
            oc_clock_wall(m->r) + m->progress.lead + oc_min(m->progress.lead, LEAD_GROWTH);
        uint64_t limit = at_start->stamp + WRITEBACK;
        bool plausible = ahead + WRITEBACK > at_start->stamp && ahead < limit;
        /* If the journal is lost too, only the setting tells of other copies. */
        uint64_t factor = oc_is_member(m->self) ? m->table->head.factor : m->r->cfg.factor;

        /* The lost writes may have followed a long time without any progress. */
        m->progress.lost_until = oc_max(limit, add_lead(m, m->r->cfg.wall_limit));
        (void)oc_clock_see(m->r, plausible ? ahead : limit); /* nobody to tell yet */
        /* The store has dropped the values that its lost writes may have replaced. Without another
         * copy, the rest stays unless a member has seen more of this node. */
        reset(m, factor == 1 || keeps_doubted(m), OC_SPAN_EMPTY);
    }
    oc_progress_advance(m->r, at_start->stamp);
    oc_known_each (peer, m) {
        /* An earlier start may not have heard this member. */
        if (peer->progress.unconfirmed.stamp == 0) {
            peer->progress.unconfirmed = *at_start;
        }
    }
}

void oc_progress_resume_clock(struct oc_members *m, bool kept_running) {
    if (kept_running) {
        return; /* that member knows the clock */
    }
    /* A member that is down may have written by the cluster's clock before we all stopped. */
    if (oc_clock_see(m->r, oc_max(m->progress.lost_until, add_lead(m, oc_clock_wall(m->r)))) != 0) {
        oc_hello_greet_all(m);
    }
}

bool oc_progress_is_compared(const struct oc_members *m) {
    oc_known_each (peer, m) {
        if (peer != m->self && oc_is_up(peer) && peer->progress.unconfirmed.stamp != 0) {
            return false;
        }
    }
    return true;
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
    const struct peer *peer = oc_known_find(m, item->from);

    /* A member learns of a reset only from a hello that is ahead of all that it has witnessed. */
    if (peer == NULL || !may_show(m, peer) || peer->progress.echo < oc_desired_row(m)->reset_at) {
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
    h->to_run = to->heard.run;
    h->to_directory_id = to->row->directory_id;
    h->to_progress = to->progress.seen;
    h->reset_at = oc_desired_row(m)->reset_at;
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
    return witnessed.stamp >= oc_desired_row(m)->reset_at && witnessed.put_seq > found.put_seq;
}

/* A power loss takes only the last moments, and leaves the vote file as it was. */
static bool was_restored(const struct oc_members *m, struct oc_progress witnessed) {
    return !m->r->cfg.lost_writes || witnessed.stamp > m->progress.at_start.stamp + 4 * WRITEBACK;
}

static void check_own(struct oc_members *m, struct peer *peer, const struct oc_hello *h,
                      bool is_response) {
    /* The numbers may be those of another directory with the same node id. */
    struct oc_progress witnessed = h->to_directory_id == oc_desired_row(m)->directory_id
                                       ? h->to_progress
                                       : (struct oc_progress){0};
    bool went_back = has_gone_back(m, peer, witnessed);

    peer->progress.echo = witnessed.stamp;
    /* A member that has left answers no hello. */
    if (peer->progress.unconfirmed.stamp != 0 &&
        (is_response || h->to_run == oc_desired_row(m)->run)) {
        peer->progress.unconfirmed = (struct oc_progress){0};
        m->layout_due = m->layout_due || oc_is_member(peer); /* which saves it */
    }
    if (!went_back) {
        return;
    }
    m->progress.restored = was_restored(m, witnessed);
    (void)oc_clock_see(m->r, witnessed.stamp); /* hellos spread a step of the clock */
    reset(m, keeps_doubted(m), peer->seat->id);
    m->progress.at_start = (struct oc_progress){0};
    oc_known_each (other, m) {
        other->progress.unconfirmed = (struct oc_progress){0};
    }
}

void oc_progress_witness(struct peer *peer, struct oc_progress shown) {
    struct oc_progress *seen = &peer->progress.seen;

    /* This is the first evidence from after its reset. */
    if (seen->stamp < peer->progress.reset_at && shown.stamp >= peer->progress.reset_at) {
        seen->put_seq = 0;
    }
    seen->stamp = oc_max(seen->stamp, shown.stamp);
    seen->put_seq = oc_max(seen->put_seq, shown.put_seq);
}

bool oc_progress_take_reply(struct oc_members *m, uint64_t member, uint64_t asked_ns,
                            struct oc_progress shown) {
    struct peer *peer = oc_known_find(m, member);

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
    if (h->run == peer->heard.run && h->serial < peer->heard.serial) {
        return; /* overtaken by a later message */
    }
    if ((h->flags & OC_HELLO_COMPARING) != 0) {
        /* The member adopts our clock, but neither of us adopts an absurd reading. */
        uint64_t clock = oc_min(h->clock, oc_clock_peek(m->r));

        peer->progress.compared_ns = UINT64_MAX;
        peer->progress.comparing_clock = oc_max(peer->progress.comparing_clock, clock);
    } else if (peer->progress.compared_ns == UINT64_MAX &&
               h->clock >= peer->progress.comparing_clock) {
        peer->progress.compared_ns = oc_replica_now_ns(m->r);
    }
}

void oc_progress_hear(struct oc_members *m, struct peer *peer, const struct oc_hello *h,
                      bool is_response) {
    check_own(m, peer, h, is_response);
    if (h->directory_id != peer->row->directory_id) {
        return;
    }
    note_comparison(m, peer, h);
    if (peer->progress.seen.stamp != 0 && h->reset_at > peer->progress.seen.stamp) {
        peer->progress.reset_at = oc_max(peer->progress.reset_at, h->reset_at);
    }
    if (h->reset_at >= peer->progress.reset_at) {
        oc_progress_witness(peer, h->progress);
    } else {
        /* A late hello, or one from a backup that is older than the last reset. */
        oc_progress_witness(peer, (struct oc_progress){.stamp = h->progress.stamp});
    }
}

int oc_progress_save(const struct oc_members *m, struct oc_buf *stamps, struct oc_buf *seqs) {
    oc_known_each (peer, m) {
        uint64_t row[] = {peer->key, peer->progress.seen.stamp, peer->progress.unconfirmed.stamp,
                          peer->progress.overflow};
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
        /* A journal of 0.2.0 has no sequence numbers, so the one that we have now must do. */
        uint64_t pair[] = {0, oc_progress_own(m->r).put_seq};

        memcpy(row, stamps.p + i * sizeof row, sizeof row);
        if (i < seqs.len / sizeof pair) {
            memcpy(pair, seqs.p + i * sizeof pair, sizeof pair);
        }
        struct peer *peer = oc_known_find(m, row[0]);

        if (peer != NULL) {
            peer->progress.seen = (struct oc_progress){oc_min(row[1], OC_STAMP_MAX), pair[0]};
            peer->progress.unconfirmed = (struct oc_progress){row[2], pair[1]};
            peer->progress.overflow = row[3];
        }
    }
}
