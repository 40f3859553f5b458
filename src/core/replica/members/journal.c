/* The journal: what a node must remember across a restart. It is a sequence of records, each a
 * 32-bit length, a CRC32C and a struct oc_journal_record. Reading stops at the first bad one.
 *
 * A state record leaves out the tokens and the held ranges that the one before it has. */
#include <stdlib.h>

#include "base/hash.h"
#include "core/replica/members/private.h"

#define FRAME_BYTES 8u
#define SLACK_BYTES (1u << 20) /* growth that is always allowed before a rewrite */
/* A write reaches the store within this time of its stamp, in the unit of stamps. */
#define SETTLE_MARGIN (UINT64_C(2000000) << 8)

int oc_journal_frame(struct oc_buf *out, const struct oc_journal_record *record) {
    size_t start = out->len;

    if (oc_buf_append(out, (uint8_t[FRAME_BYTES]){0}, FRAME_BYTES) != 0 ||
        oc_wire_put(out, 0, OC_WIRE_RECORD, record) != 0) {
        return OC_E_EXHAUSTED;
    }
    size_t len = out->len - start - FRAME_BYTES;

    oc_store32(out->data + start, (uint32_t)len);
    oc_store32(out->data + start + 4, oc_crc32c(1, out->data + start + FRAME_BYTES, len));
    return 0;
}

static int put_record(struct oc_members *m, struct oc_buf *out,
                      const struct oc_journal_record *record) {
    struct oc_journal_record full = *record;
    struct oc_buf witnessed;
    struct oc_buf witnessed_seqs;
    /* While a layout is due, what we have heard has not yet changed the held ranges. */
    bool with_members = (record->table.len > 0 || record->settled != 0) && !m->layout_due;

    oc_buf_init(&witnessed, SIZE_MAX);
    oc_buf_init(&witnessed_seqs, SIZE_MAX);
    int rc = with_members ? oc_progress_save(m, &witnessed, &witnessed_seqs) : 0;

    if (record->progress != 0) {
        uint64_t wall = oc_clock_wall(m->r);

        full.lead = oc_max(oc_clock_peek(m->r), wall) - wall;
    }
    full.witnessed = oc_buf_span(&witnessed);
    full.witnessed_seqs = oc_buf_span(&witnessed_seqs);
    rc = rc != 0 ? rc : oc_journal_frame(out, &full);
    oc_buf_done(&witnessed);
    oc_buf_done(&witnessed_seqs);
    return rc;
}

/* If `out` does not reach the journal, that must be rewritten. */
static int put_state(struct oc_members *m, struct oc_buf *out) {
    const struct oc_table_head *head = &m->table->head;
    uint64_t held = oc_hash_key(oc_buf_span(&m->held)) | 1;
    struct oc_buf table;
    struct oc_buf doubts;

    oc_buf_init(&table, SIZE_MAX);
    oc_buf_init(&doubts, SIZE_MAX);
    oc_progress_advance(m->r, oc_clock_read(m->r));
    int rc = oc_table_put(&table, m->table, m->journal_epoch);

    rc = rc != 0 ? rc : oc_absence_save(m, &doubts);
    struct oc_journal_record state = {
        .table = oc_buf_span(&table),
        .held = held == m->journal_held ? OC_SPAN_EMPTY : oc_buf_span(&m->held),
        .doubts = oc_buf_span(&doubts),
        .self = m->r->key,
        .directory_id = oc_desired_row(m)->directory_id,
        .settled = m->settled,
        .progress = m->r->progress,
        .reset_at = oc_desired_row(m)->reset_at,
        .distrust_seq = m->distrust_seq,
        .absent_seq = m->absent_seq,
        .lost_stamp = m->lost_stamp,
        .unordered = m->unordered,
        .incomplete = m->incomplete || m->refill_due,
        .purged_stamp = m->r->purged_stamp,
    };

    rc = rc != 0 ? rc : put_record(m, out, &state);
    m->journal_epoch = head->epoch;
    m->journal_held = held;
    oc_buf_done(&table);
    oc_buf_done(&doubts);
    return rc;
}

static int note_result(struct oc_members *m, int rc) {
    if (rc != 0 && !m->journal_broken) {
        oc_members_log(m, true, "cannot write the replication journal", OC_SPAN_EMPTY);
    }
    m->r->stats.journal_failures += rc != 0;
    m->journal_broken = rc != 0;
    return rc;
}

/* Else its end may be torn, and it is rewritten first. */
static bool may_append(const struct oc_members *m) {
    return !m->journal_broken && m->journal_base != 0;
}

/* Frees `out`. `rc` is the result of filling it. */
static int append(struct oc_members *m, int rc, struct oc_buf *out) {
    if (rc == 0) {
        rc = m->r->env.journal(m->r->env.ctx, oc_buf_span(out), OC_JOURNAL_APPEND);
    }
    m->journal_bytes += out->len;
    oc_buf_done(out);
    return note_result(m, rc);
}

int oc_journal_append(struct oc_members *m, const struct oc_journal_record *record) {
    struct oc_buf out;

    if (!may_append(m)) {
        return OC_E_UNAVAILABLE;
    }
    oc_buf_init(&out, SIZE_MAX);
    return append(m, put_record(m, &out, record), &out);
}

static struct oc_journal_record purge_record(const struct oc_members *m, const struct oc_purge *p) {
    return (struct oc_journal_record){
        .hint_for = m->r->key, .hint = oc_span(p->prefix, p->len), .stamp = p->stamp};
}

int oc_journal_save_purge(struct oc_members *m, const struct oc_purge *p) {
    struct oc_journal_record record = purge_record(m, p);

    /* Its own stamp would not raise the progress if a later write has overtaken it. */
    oc_progress_advance(m->r, oc_max(oc_clock_read(m->r), p->stamp));
    record.progress = m->r->progress;
    return oc_journal_append(m, &record);
}

struct rewriting {
    struct oc_members *m;
    struct oc_buf out;
    uint64_t member;
    int rc;
};

static int put_hint(void *arg, struct oc_span hint, const struct oc_entry *e) {
    struct rewriting *w = arg;
    struct oc_journal_record record = {.hint_for = w->member, .hint = hint, .stamp = e->version};

    w->rc = oc_journal_frame(&w->out, &record);
    return w->rc;
}

static void rewrite(struct oc_members *m) {
    struct rewriting w = {.m = m};

    oc_buf_init(&w.out, SIZE_MAX);
    m->journal_epoch = m->journal_held = 0;
    w.rc = put_state(m, &w.out);
    oc_known_each (peer, m) {
        if (w.rc == 0 && peer->hints != NULL) {
            w.member = peer->key;
            oc_index_walk(peer->hints, OC_SPAN_EMPTY, false, put_hint, &w);
        }
    }
    oc_list_each (it, &m->r->purges) {
        const struct oc_purge *p = OC_CONTAINER(it, struct oc_purge, link);
        struct oc_journal_record record = purge_record(m, p);

        if (w.rc == 0 && p->done_ns != 0 && oc_purge_is_recent(m->r, p)) {
            w.rc = oc_journal_frame(&w.out, &record);
        }
    }
    w.rc = w.rc != 0 ? w.rc
                     : m->r->env.journal(m->r->env.ctx, oc_buf_span(&w.out), OC_JOURNAL_REPLACE);
    if (note_result(m, w.rc) == 0) {
        m->journal_bytes = m->journal_base = w.out.len;
    }
    oc_buf_done(&w.out);
}

/* Until there is a table, a journal of 0.7.0 stays as it is, so that release can still open it. */
void oc_journal_save_state(struct oc_members *m) {
    struct oc_buf out;

    oc_buf_init(&out, SIZE_MAX);
    if (oc_has_table(m) && (!may_append(m) || append(m, put_state(m, &out), &out) != 0)) {
        rewrite(m);
    }
}

void oc_journal_tick(struct oc_members *m, uint64_t now_ns) {
    if (!oc_has_table(m) || m->layout_due || now_ns < m->settled_ns + OC_NS_PER_S) {
        return;
    }
    uint64_t seq = m->r->env.newest_seq(m->r->env.ctx);

    m->settled_ns = now_ns;
    if (atomic_load(&m->r->recover_from) == 0 && (seq != m->settled_seq || m->settled_due > 0)) {
        /* It goes on for a few seconds after the last write, until the margin has passed. */
        m->settled_due = seq != m->settled_seq || m->r->pending.count > 0 ? 3 : m->settled_due - 1;
        m->settled_seq = seq;
        m->settled = oc_min(oc_clock_peek(m->r) - SETTLE_MARGIN, oc_pending_oldest_stamp(m->r));
        /* A failure is noted, and an earlier value only costs time. */
        (void)oc_journal_append(
            m, &(struct oc_journal_record){.settled = m->settled, .progress = m->r->progress});
    }
    uint64_t hint_bytes = m->r->stats.hint_bytes;
    uint64_t needed = oc_max(hint_bytes, hint_bytes > 0 ? m->journal_base : 0) +
                      (uint64_t)m->r->layout->tokens->count * 4 + m->held.len;

    if (m->journal_broken || m->journal_bytes > 2 * needed + SLACK_BYTES) {
        rewrite(m);
    }
}

/* ---- loading ---- */

bool oc_journal_next(struct oc_span *rest, struct oc_span *ret_bytes,
                     struct oc_journal_record *ret) {
    if (rest->len < FRAME_BYTES || oc_load32(rest->p) > rest->len - FRAME_BYTES) {
        return false;
    }
    struct oc_span bytes = oc_span(rest->p + FRAME_BYTES, oc_load32(rest->p));

    if (oc_crc32c(1, bytes.p, bytes.len) != oc_load32(rest->p + 4) ||
        oc_wire_get(bytes, OC_WIRE_RECORD, ret) != 0) {
        return false;
    }
    *rest = oc_span(bytes.p + bytes.len, rest->len - FRAME_BYTES - bytes.len);
    *ret_bytes = bytes;
    return true;
}

/* What the records say up to some point. */
struct loading {
    struct oc_table *table;
    struct oc_journal_record state;
    struct oc_span held, witnessed, witnessed_seqs;
};

/* 0.7.0 had no agreed table. Its members make the first one; see found.c. */
static int read_old_rows(struct loading *l, struct oc_span bytes, uint64_t self) {
    struct oc_row row;

    while (oc_wire_next(&bytes, OC_ROWS_FIELD, OC_WIRE_ROW, &row) > 0) {
        struct oc_member *known = oc_table_find(l->table, oc_seat_key(row.id));

        if (oc_seat_key(row.id) == self) {
            l->state.directory_id = row.role != OC_ROLE_REMOVED ? row.directory_id : 0;
            l->state.incomplete = row.incomplete;
        }
        if (known != NULL && row.tokens.len == 0) {
            row.tokens = known->row.tokens;
        }
        row.voter = row.handed = row.incomplete = row.up = row.added = row.outs = 0;
        if (row.role == OC_ROLE_REMOVED && known != NULL) {
            oc_table_delete(l->table, known);
        } else if (row.role != OC_ROLE_REMOVED && oc_table_set(l->table, &row) == NULL) {
            return OC_E_EXHAUSTED;
        }
    }
    return 0;
}

static int read_state(struct loading *l, const struct oc_journal_record *record,
                      struct oc_span bytes) {
    struct oc_table *t = NULL;
    int rc = 0;

    if (record->table.len > 0) {
        rc = oc_table_get(record->table, l->table, &t);
    } else if (record->factor != 0) {
        t = oc_table_new();
        rc = t == NULL ? OC_E_EXHAUSTED : 0;
    }
    if (t != NULL) {
        oc_table_free(l->table);
        l->table = t;
        l->state = *record;
        l->held = record->held.len > 0 ? record->held : l->held;
    }
    if (rc == 0 && l->state.table.len == 0 && (record->factor != 0 || record->update != 0)) {
        l->table->head.factor = l->state.factor;
        rc = read_old_rows(l, bytes, l->state.self);
    }
    return rc;
}

static bool are_ranges(struct oc_span held) {
    const size_t size = sizeof(struct oc_held_range);

    for (size_t at = size; at + size <= held.len; at += size) {
        if (oc_load32(held.p + at) <= oc_load32(held.p + at - size)) {
            return false;
        }
    }
    return held.len > 0 && held.len % size == 0 && oc_load32(held.p) == 0;
}

static int take_state(struct oc_members *m, struct loading *l) {
    const struct oc_journal_record *state = &l->state;

    m->held.len = 0;
    if (oc_buf_append(&m->held, l->held.p, l->held.len) != 0) {
        return OC_E_EXHAUSTED;
    }
    m->distrust_seq = state->distrust_seq;
    /* A renamed or drained node keeps its ranges, in case it founds a cluster. */
    if (state->self != m->r->key || state->directory_id == 0) {
        return 0;
    }
    if (oc_known_add_members(m, l->table) != 0) {
        return OC_E_EXHAUSTED;
    }
    oc_table_free(m->table);
    m->table = OC_TAKE(l->table);
    oc_desired_row(m)->directory_id = state->directory_id;
    /* The rows of 0.7.0 show no resets, so the members would take an old one for a new one. */
    oc_desired_row(m)->reset_at = oc_has_table(m) ? oc_min(state->reset_at, m->r->progress) : 0;
    oc_known_link_rows(m);
    m->absent_seq = state->absent_seq;
    m->lost_stamp = state->lost_stamp;
    m->unordered = state->unordered != 0;
    m->incomplete = state->incomplete != 0;
    oc_absence_load(m, state->doubts);
    oc_progress_load(m, l->witnessed, l->witnessed_seqs);
    /* Any member of 0.7.0 may have served without this node. */
    oc_known_each (peer, m) {
        if (!oc_has_table(m) && peer != m->self) {
            peer->may_owe = peer->overlapped = true;
        }
    }
    return 0;
}

static void load_hint(struct oc_members *m, const struct oc_journal_record *record) {
    struct peer *peer = oc_known_find(m, record->hint_for);

    if (peer == m->self && record->stamp + (OC_PURGE_KEEP_NS / OC_NS_PER_US << 8) >= m->settled) {
        oc_purge_restore(m->r, record->hint, record->stamp);
    }
    if (peer == NULL || peer == m->self || !oc_is_member(peer)) {
        return;
    }
    if (record->hint.len == 0 || record->hint.p[0] == OC_HINT_DIRTY) {
        oc_hints_free(m, peer);
    }
    if (record->hint.len > 0 && record->hint.p[0] <= OC_HINT_KEY && record->stamp != 0) {
        peer->owed_at = 1;
        (void)OC_COUNT(oc_hints_add(m, peer, record->hint, record->stamp) == 0);
    }
}

static void read_progress(struct oc_members *m, struct loading *l,
                          const struct oc_journal_record *record) {
    uint64_t purged = record->hint_for == m->r->key ? record->stamp : record->purged_stamp;

    m->settled = record->settled != 0 ? record->settled : m->settled;
    if (record->witnessed.len > 0) {
        l->witnessed = record->witnessed;
        l->witnessed_seqs = record->witnessed_seqs;
    }
    m->progress.lead = record->progress != 0 ? record->lead : m->progress.lead;
    oc_progress_advance(m->r, record->progress);
    m->r->purged_stamp = oc_max(m->r->purged_stamp, purged);
}

/* Reads up to the first record that is damaged or does not follow from those before it. `m` may be
 * NULL. Leaves the part that it has read in *bytes. */
static int read_records(struct oc_members *m, struct loading *l, struct oc_span *bytes) {
    struct oc_journal_record record;
    struct oc_span rest = *bytes;
    struct oc_span one;

    l->table = oc_table_new();
    int rc = l->table == NULL ? OC_E_EXHAUSTED : 0;

    bytes->len = 0;
    while (rc == 0 && oc_journal_next(&rest, &one, &record) &&
           (rc = read_state(l, &record, one)) == 0) {
        bytes->len += FRAME_BYTES + one.len;
        if (m != NULL) {
            read_progress(m, l, &record);
        }
    }
    return rc == OC_E_EXHAUSTED ? rc : 0;
}

int oc_journal_load(struct oc_members *m, struct oc_span bytes) {
    struct oc_journal_record record;
    struct loading l = {0};
    struct oc_span one;
    int rc = read_records(m, &l, &bytes);

    if (rc == 0 && are_ranges(l.held)) {
        rc = take_state(m, &l);
    }
    oc_table_free(l.table);
    while (rc == 0 && oc_journal_next(&bytes, &one, &record)) {
        load_hint(m, &record);
    }
    return rc;
}

int oc_replica_count_members(struct oc_span journal) {
    struct loading l = {0};
    int rc = read_records(NULL, &l, &journal);
    int others = 0;

    if (rc == 0) {
        oc_table_each (member, l.table) {
            if (member->row.role != OC_ROLE_REMOVED && member->seat->key != l.state.self) {
                others++;
            }
        }
    }
    oc_table_free(l.table);
    return rc != 0 ? rc : others;
}
