/* The choice of the next table: single-decree Paxos among the voters of the table in force
 * (Lamport, "Paxos Made Simple"). Hellos carry the ballots and the votes as state, so a lost one is
 * simply followed by the next. A vote is shown only once it is in the vote file, which is written
 * off the lock.
 *
 * The first ballots of a table need no sync for their promises: a node that restarts counts as
 * having promised them all. So a failover usually waits for one sync, that of the acceptances. */
#include "core/replica/members/private.h"

#define SAVE_RETRY_NS  OC_NS_PER_S
#define SAVE_LATE_NS   (5 * OC_NS_PER_S) /* beyond twice the last save; then others should lead */
#define IMPLIED_BALLOT (UINT64_C(64) * OC_MEMBERS_MAX) /* the last of those first ballots */

/* ---- the voter ---- */

void oc_vote_request_save(struct oc_members *m) {
    m->vote.version++;
    m->r->env.wake(m->r->env.ctx);
}

static bool is_saved(const struct oc_vote *v) {
    return v->saved_version == v->version;
}

/* A table that has this run is later than any in which an earlier run has voted. */
static bool is_table_of_this_run(const struct oc_members *m) {
    return m->self->row->run == oc_desired_row(m)->run;
}

void oc_vote_enter_table(struct oc_members *m) {
    if (!is_table_of_this_run(m)) {
        m->vote.promised = oc_max(m->vote.promised, IMPLIED_BALLOT);
    } else if (m->vote.damaged) {
        m->vote.damaged = false;
        oc_vote_request_save(m); /* so that the next start finds a whole file */
    }
}

/* A restored directory or a damaged file may lack a vote for a table that is in force elsewhere.
 * Its successor must come from the other voters, unless all of them say that there is none. */
static bool may_have_lost_votes(const struct oc_members *m) {
    bool restored = m->progress.restored && m->self->row->reset_at != oc_desired_row(m)->reset_at;

    if (!restored && !m->vote.damaged) {
        return false;
    }
    oc_table_each (member, m->table) {
        if (member->row.voter && !oc_voter_is_reached(m, member)) {
            return true;
        }
    }
    return false;
}

static bool is_fit_to_vote(const struct oc_members *m) {
    return m->vote.saved_directory_id == oc_desired_row(m)->directory_id && !m->vote.save_failed &&
           !m->closing && !may_have_lost_votes(m);
}

static bool is_save_late(const struct oc_vote *v, uint64_t now_ns) {
    return v->save == OC_SAVE_RUNS && now_ns > v->save_ns + 2 * v->last_save_took_ns + SAVE_LATE_NS;
}

/* Any member may know of a later table, or that this node has gone back in time. */
static bool may_vote_now(const struct oc_members *m) {
    return m->self->row->voter && (m->hello_flags & OC_HELLO_CAN_VOTE) != 0 &&
           !may_have_lost_votes(m) && !oc_known_has_unknown(m);
}

static void promise(struct oc_members *m, uint64_t ballot) {
    if (ballot > oc_max(m->vote.promised, IMPLIED_BALLOT)) {
        oc_vote_request_save(m);
    }
    m->vote.promised = oc_max(m->vote.promised, ballot);
}

/* Takes the table over. */
static void accept_table(struct oc_members *m, uint64_t ballot, struct oc_table *t) {
    OC_CHECK(ballot == m->vote.promised && ballot > m->vote.accepted);
    oc_table_free(m->vote.table);
    m->vote.table = t;
    m->vote.accepted = ballot;
    oc_vote_request_save(m);
}

/* OC_E_EXHAUSTED; any other error means that the bytes are no successor of our table. */
static int read_successor(const struct oc_members *m, struct oc_span bytes, struct oc_table **ret) {
    const struct oc_table_head *own = &m->table->head;
    struct oc_table *t = NULL;
    int rc = oc_table_get(bytes, m->table, &t);

    if (rc != 0) {
        return rc;
    }
    if (t->head.cluster != own->cluster || t->head.term != own->term ||
        t->head.epoch != own->epoch + 1) {
        oc_table_free(t);
        return OC_E_INVALID;
    }
    *ret = t;
    return 0;
}

static void hear_ballot(struct oc_members *m, const struct oc_hello *h) {
    if (h->ballot == 0 || !may_vote_now(m)) {
        return;
    }
    promise(m, h->ballot);
    if (h->ballot == m->vote.promised && h->ballot > m->vote.accepted && h->proposal.len > 0) {
        struct oc_table *t = NULL;

        if (read_successor(m, h->proposal, &t) == 0) {
            accept_table(m, h->ballot, t);
        }
    }
}

/* ---- the leader ---- */

static void end_ballot(struct oc_vote *v) {
    v->phase = OC_LEAD_IDLE;
    v->ballot = v->best_ballot = 0;
    oc_table_free(OC_TAKE(v->proposal));
}

static void hear_vote(struct oc_members *m, struct peer *peer, const struct oc_hello *h) {
    struct oc_vote *v = &m->vote;

    if (v->phase == OC_LEAD_IDLE || h->promised != v->ballot) {
        return;
    }
    if (v->phase == OC_LEAD_PREPARES && h->accepted > v->best_ballot) {
        struct oc_table *t = NULL;

        if (read_successor(m, h->accepted_table, &t) != 0) {
            return;
        }
        oc_table_free(v->proposal);
        v->proposal = t;
        v->best_ballot = h->accepted;
    }
    peer->promised_ballot = h->promised;
    peer->accepted_ballot = h->accepted;
}

/* The low part of each of its ballots. */
static uint64_t index_of(const struct oc_members *m, const struct peer *voter) {
    return (uint64_t)(oc_table_find(m->table, voter->key) - m->table->members);
}

void oc_vote_hear(struct oc_members *m, struct peer *peer, const struct oc_hello *h) {
    if (!peer->row->voter || h->directory_id != peer->row->directory_id ||
        (h->ballot != 0 && h->ballot % OC_MEMBERS_MAX != index_of(m, peer)) ||
        oc_max(h->ballot, h->promised) > OC_STAMP_MAX / 2) {
        return;
    }
    m->vote.greatest_seen = oc_max(m->vote.greatest_seen, oc_max(h->ballot, h->promised));
    hear_ballot(m, h);
    hear_vote(m, peer, h);
}

static bool can_be_asked(const void *arg, const struct oc_member *voter) {
    const struct oc_members *m = arg;
    const struct peer *peer = oc_known_find(m, voter->seat->key);

    return peer == m->self ||
           (oc_is_reached(m, peer) && (peer->heard.flags & OC_HELLO_CAN_VOTE) != 0);
}

static bool has_promised(const void *arg, const struct oc_member *voter) {
    const struct oc_members *m = arg;
    const struct peer *peer = oc_known_find(m, voter->seat->key);

    return peer == m->self || peer->promised_ballot == m->vote.ballot;
}

static bool may_still_accept(const void *arg, const struct oc_member *voter) {
    return oc_voter_is_reached(arg, voter) && has_promised(arg, voter);
}

/* Slow disks do not end a ballot, because the next one would wait for the same disks. */
static bool awaits_syncs(const struct oc_members *m) {
    return m->vote.phase == OC_LEAD_PROPOSES && is_fit_to_vote(m) &&
           oc_table_has_majority(m->table, may_still_accept, m);
}

uint64_t oc_vote_flags(const struct oc_members *m, uint64_t now_ns) {
    if (!is_fit_to_vote(m) || is_save_late(&m->vote, now_ns)) {
        return 0;
    }
    oc_known_each (peer, m) {
        if (peer->takes_us_for_a_twin) {
            return 0;
        }
    }
    if (!m->self->row->voter ||
        !(oc_table_has_majority(m->table, can_be_asked, m) || awaits_syncs(m))) {
        return OC_HELLO_CAN_VOTE;
    }
    return OC_HELLO_CAN_VOTE | OC_HELLO_CAN_LEAD;
}

static uint32_t count_broken_links(const struct oc_members *m, const struct peer *peer) {
    const struct oc_buf *keys = peer == m->self ? &m->unreached : &peer->unreached;
    uint32_t count = 0;

    for (size_t at = 0; at < keys->len; at += sizeof(uint64_t)) {
        const struct peer *other = oc_known_find(m, oc_load64(keys->data + at));

        if (other != NULL && oc_is_up(other)) {
            count++;
        }
    }
    return count;
}

/* A member that is out must not disturb those that serve. Among those, the best connected one
 * knows most. */
static bool is_better_leader(const struct oc_members *m, const struct peer *peer) {
    if (oc_is_up(peer) != oc_is_up(m->self)) {
        return oc_is_up(peer);
    }
    uint32_t theirs = count_broken_links(m, peer);
    uint32_t ours = count_broken_links(m, m->self);

    return theirs != ours ? theirs < ours : oc_span_compare(peer->row->id, m->self->row->id) < 0;
}

/* Two leaders cannot break the rule. They only delay each other. */
static bool is_our_turn(const struct oc_members *m) {
    oc_known_each (peer, m) {
        if (peer == m->self || !peer->row->voter || !oc_is_reached(m, peer) ||
            (peer->heard.flags & OC_HELLO_CAN_LEAD) == 0) {
            continue;
        }
        if (is_better_leader(m, peer) || (oc_has_our_table(m, peer) && peer->heard.ballot != 0)) {
            return false;
        }
    }
    return true;
}

/* A voter that has accepted a table grants no leases until some table is chosen. */
static bool is_half_chosen(const struct oc_members *m) {
    oc_known_each (peer, m) {
        if (peer != m->self && oc_is_reached(m, peer) && oc_has_our_table(m, peer) &&
            (peer->heard.flags & OC_HELLO_BOUND) != 0) {
            return true;
        }
    }
    return m->vote.accepted != 0;
}

static void greet_voters(struct oc_members *m) {
    oc_known_each (peer, m) {
        if (peer->row->voter) {
            oc_hello_greet(m, peer);
        }
    }
}

static void prepare(struct oc_members *m, uint64_t now_ns) {
    struct oc_vote *v = &m->vote;

    if (now_ns < v->retry_ns || !is_our_turn(m)) {
        return;
    }
    struct oc_table *next = oc_next_table(m, now_ns);

    if (next == NULL && !is_half_chosen(m)) {
        return;
    }
    oc_table_free(next); /* it is made anew from what is known once the promises are in */
    v->phase = OC_LEAD_PREPARES;
    v->ballot = (oc_max(v->promised, v->greatest_seen) / OC_MEMBERS_MAX + 1) * OC_MEMBERS_MAX +
                index_of(m, m->self);
    promise(m, v->ballot);
    greet_voters(m);
}

static bool has_accepted(const void *arg, const struct oc_member *voter) {
    const struct oc_members *m = arg;
    const struct peer *peer = oc_known_find(m, voter->seat->key);

    if (peer == m->self) {
        return is_saved(&m->vote) && m->vote.accepted == m->vote.ballot;
    }
    return peer->accepted_ballot == m->vote.ballot;
}

static struct oc_table *repeat_table(const struct oc_members *m) {
    struct oc_table *t = oc_table_copy(m->table);

    if (t != NULL) {
        t->head.epoch++;
        oc_table_seal(t);
    }
    return t;
}

static void propose(struct oc_members *m, uint64_t now_ns) {
    struct oc_vote *v = &m->vote;

    if (v->accepted > v->best_ballot) {
        oc_table_free(v->proposal);
        v->proposal = oc_table_copy(v->table);
    } else if (v->proposal == NULL) {
        v->proposal = oc_next_table(m, now_ns);
        if (v->proposal == NULL && is_half_chosen(m)) {
            v->proposal = repeat_table(m);
        }
    }
    struct oc_table *own = v->proposal != NULL ? oc_table_copy(v->proposal) : NULL;

    if (own == NULL) {
        end_ballot(v);
    } else {
        v->phase = OC_LEAD_PROPOSES;
        accept_table(m, v->ballot, own);
    }
    greet_voters(m);
}

void oc_vote_review(struct oc_members *m, uint64_t now_ns) {
    struct oc_vote *v = &m->vote;
    bool may_lead = (m->hello_flags & OC_HELLO_CAN_LEAD) != 0 && may_vote_now(m);

    if (v->phase == OC_LEAD_PROPOSES && oc_table_has_majority(m->table, has_accepted, m)) {
        struct oc_table *chosen = oc_table_copy(v->proposal);

        if (chosen != NULL) {
            (void)oc_adopt(m, chosen); /* else the next review tries again */
        }
        return;
    }
    if (v->phase != OC_LEAD_IDLE &&
        (v->greatest_seen > v->ballot || !(may_lead || awaits_syncs(m)))) {
        end_ballot(v);
        v->retry_ns = now_ns + oc_lease_ns(m) / 16;
        greet_voters(m);
    }
    if (v->phase == OC_LEAD_IDLE && may_lead) {
        prepare(m, now_ns);
    }
    /* Our own promise must outlast a restart, which could use the ballot for another table. */
    if (v->phase == OC_LEAD_PREPARES && is_saved(v) &&
        oc_table_has_majority(m->table, has_promised, m)) {
        propose(m, now_ns);
    }
}

void oc_vote_clear(struct oc_members *m) {
    struct oc_vote *v = &m->vote;

    end_ballot(v);
    oc_table_free(OC_TAKE(v->table));
    v->promised = v->accepted = v->greatest_seen = v->retry_ns = v->conflict_ns = 0;
    v->binds = false;
    oc_known_each (peer, m) {
        peer->promised_ballot = peer->accepted_ballot = 0;
    }
}

/* ---- hellos ---- */

int oc_vote_tell(const struct oc_members *m, const struct peer *to, struct oc_hello *h,
                 struct oc_buf *scratch) {
    const struct oc_vote *v = &m->vote;
    uint64_t epoch = m->table->head.epoch;

    h->ballot = v->ballot;
    if (is_saved(v)) {
        h->promised = v->promised;
        h->accepted = v->accepted;
    }
    if (!to->row->voter || !oc_has_our_table(m, to)) {
        return 0;
    }
    if (v->phase == OC_LEAD_PROPOSES && to->accepted_ballot != v->ballot) {
        int rc = oc_table_put(scratch, v->proposal, epoch);

        h->proposal = oc_buf_span(scratch);
        return rc;
    }
    if (h->accepted != 0 && h->accepted < h->promised && to->heard.ballot == h->promised) {
        int rc = oc_table_put(scratch, v->table, epoch);

        h->accepted_table = oc_buf_span(scratch);
        return rc;
    }
    return 0;
}

/* ---- the vote file ---- */

/* It has the table too, because a power loss may take that from the journal. */
static int put_file(const struct oc_members *m, struct oc_buf *out) {
    const struct oc_vote *v = &m->vote;
    struct oc_buf table;
    struct oc_buf accepted;
    int rc = 0;

    oc_buf_init(&table, SIZE_MAX);
    oc_buf_init(&accepted, SIZE_MAX);
    if (oc_has_table(m)) {
        rc = oc_table_put(&table, m->table, 0);
    }
    if (rc == 0 && v->table != NULL) {
        rc = oc_table_put(&accepted, v->table, m->table->head.epoch);
    }
    if (rc == 0) {
        rc = oc_journal_frame(out, &(struct oc_journal_record){
                                       .self = m->r->key,
                                       .directory_id = oc_desired_row(m)->directory_id,
                                       .table = oc_buf_span(&table),
                                       .incomplete = v->damaged,
                                       .promised = v->promised,
                                       .accepted = v->accepted,
                                       .accepted_table = oc_buf_span(&accepted),
                                   });
    }
    oc_buf_done(&table);
    oc_buf_done(&accepted);
    return rc;
}

static void note_failure(struct oc_members *m, uint64_t now_ns) {
    if (!m->vote.save_failed) {
        oc_members_log(m, true, "cannot write coordinator/vote-*; this node does not vote",
                       OC_SPAN_EMPTY);
    }
    m->r->stats.journal_failures++;
    m->vote.save_failed = true;
    m->vote.save_ns = now_ns + SAVE_RETRY_NS;
}

void oc_vote_save_due(struct oc_replica_io *io, uint64_t now_ns) {
    struct oc_members *m = io->replica->members;
    struct oc_vote *v = &m->vote;
    struct oc_buf file;

    if (is_saved(v) || v->save == OC_SAVE_RUNS || (v->save_failed && now_ns < v->save_ns)) {
        return;
    }
    oc_buf_init(&file, SIZE_MAX);
    if (put_file(m, &file) == 0 && io->save_vote(io, oc_buf_span(&file)) == 0) {
        v->save = OC_SAVE_RUNS;
        v->save_ns = now_ns;
        v->saving_version = v->version;
        v->saving_directory_id = oc_desired_row(m)->directory_id;
        v->saving_view = v->accepted != 0 ? m->table->head.view : 0;
    } else {
        note_failure(m, now_ns);
    }
    oc_buf_done(&file);
}

void oc_replica_vote_saved(struct oc_replica *r, int code) {
    struct oc_members *m = r->members;
    struct oc_vote *v = &m->vote;

    oc_replica_lock(r);
    uint64_t now_ns = oc_replica_now_ns(r);

    OC_CHECK(v->save == OC_SAVE_RUNS);
    v->save = OC_SAVE_IDLE;
    if (code != 0) {
        note_failure(m, now_ns);
    } else {
        v->save_failed = false;
        v->last_save_took_ns = now_ns - v->save_ns;
        v->saved_version = v->saving_version;
        v->saved_directory_id = v->saving_directory_id;
        v->binds = v->binds || (v->saving_view != 0 && v->saving_view == m->table->head.view);
    }
    oc_known_each (peer, m) {
        if (peer->heard.ballot != 0 && oc_has_our_table(m, peer)) {
            oc_hello_greet(m, peer);
        }
    }
    r->env.wake(r->env.ctx);
    oc_replica_unlock(r);
}

/* OC_E_EXHAUSTED; any other error means that the file is damaged. */
static int take_record(struct oc_members *m, const struct oc_journal_record *record) {
    struct oc_vote *v = &m->vote;
    struct oc_table *t = NULL;

    v->saved_directory_id = record->directory_id;
    if (record->directory_id > oc_desired_row(m)->directory_id) {
        oc_desired_row(m)->directory_id = record->directory_id;
        oc_known_link_rows(m);
    }
    if (record->table.len == 0) {
        return 0;
    }
    int rc = oc_table_get(record->table, m->table, &t);

    if (rc != 0) {
        return rc;
    }
    uint64_t view = t->head.view;

    if (!oc_table_is_later(&t->head, &m->table->head)) {
        oc_table_free(t);
    } else if (!oc_adopt(m, t)) {
        return OC_E_EXHAUSTED;
    }
    if (view != m->table->head.view) {
        return 0; /* the journal has a later table, so that choice is over */
    }
    v->promised = record->promised;
    rc = record->accepted != 0 ? read_successor(m, record->accepted_table, &v->table) : 0;
    if (rc == 0) {
        v->accepted = record->accepted;
        v->binds = v->accepted != 0;
    }
    return rc;
}

int oc_vote_load(struct oc_members *m, struct oc_span file, bool damaged) {
    struct oc_journal_record record = {0};
    struct oc_span bytes;
    int rc = 0;

    if (oc_journal_next(&file, &bytes, &record) && record.self == m->r->key) {
        rc = take_record(m, &record);
    } else if (m->self->row->voter) {
        rc = OC_E_NOT_FOUND;
    }
    if (rc == OC_E_EXHAUSTED) {
        return rc;
    }
    m->vote.damaged = oc_has_table(m) && (damaged || rc != 0 || record.incomplete != 0);
    if (m->vote.damaged) {
        oc_members_log(m, true,
                       "coordinator/vote-* is damaged or missing; until this node has rejoined, it "
                       "votes only if it reaches every voter",
                       OC_SPAN_EMPTY);
    }
    oc_vote_enter_table(m);
    return 0;
}
