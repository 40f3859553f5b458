/* The journal: what a node must remember across a restart. It is a sequence of records, each a
 * 32-bit length, a CRC32C and a struct oc_journal_record. Reading stops at the first bad one.
 *
 * The state is saved as a base, which has the tokens and the held ranges, and an update, which has
 * the rows without tokens. While only the members' presence changes, only updates are added.
 * Earlier releases skip updates, so a base alone must be safe to start from. A clean stop saves the
 * whole state in one record, as they do. */
#include <stdlib.h>

#include "base/hash.h"
#include "core/replica/members/private.h"

#define FRAME_BYTES 8u
#define SLACK_BYTES (1u << 20) /* growth that is always allowed before a rewrite */
/* A write reaches the store within this time of its stamp, in the unit of stamps. */
#define SETTLE_MARGIN (UINT64_C(2000000) << 8)

/* Which rows follow a record. */
enum rows { ROWS_NONE, ROWS_WHOLE, ROWS_BASE, ROWS_UPDATE };

/* Leaves out what updates change, and assumes the worst of it. */
static void make_base(struct oc_row *row, bool own) {
    row->presence = OC_PRESENCE_READY;
    row->handed = row->run = 0;
    row->overlapped = true;
    if (own) {
        return;
    }
    row->seq = 0; /* the member's own row replaces this one */
    row->voter = row->doubted = row->missed = true;
    if (row->split == OC_SPLIT_NONE) {
        row->split = OC_SPLIT_LOGGED;
    }
}

static struct oc_row row_to_save(const struct oc_members *m, const struct peer *peer,
                                 enum rows rows) {
    struct oc_row row = peer->row;

    row.doubted =
        peer == m->self ? m->incomplete : oc_is_up(peer) || peer->may_owe || peer->doubt_seq != 0;
    row.missed = peer->missed;
    row.foreign = peer->foreign != OC_FOREIGN_NO;
    row.run = peer->run;
    row.overlapped = peer->overlapped;
    if (rows == ROWS_UPDATE) {
        row.tokens = OC_SPAN_EMPTY;
    } else if (rows == ROWS_BASE && oc_is_member(peer)) {
        make_base(&row, peer == m->self);
    }
    return row;
}

static int put_rows(struct oc_members *m, struct oc_buf *out, enum rows rows) {
    oc_table_each (peer, m) {
        struct oc_row row = row_to_save(m, peer, rows);

        if (row.birth != 0 && oc_wire_put(out, OC_ROWS_FIELD, OC_WIRE_ROW, &row) != 0) {
            return OC_E_EXHAUSTED;
        }
    }
    return 0;
}

static int put_record(struct oc_members *m, struct oc_buf *out,
                      const struct oc_journal_record *record, enum rows rows) {
    struct oc_journal_record full = *record;
    struct oc_buf witnessed;
    struct oc_buf witnessed_seqs;
    size_t start = out->len;
    /* While a layout is due, what we have heard has not yet changed the held ranges. */
    bool with_members = (rows != ROWS_NONE || record->settled != 0) && !m->layout_due;

    oc_buf_init(&witnessed, SIZE_MAX);
    oc_buf_init(&witnessed_seqs, SIZE_MAX);
    int rc = with_members ? oc_progress_save(m, &witnessed, &witnessed_seqs) : 0;

    if (record->progress != 0) {
        uint64_t wall = oc_clock_wall(m->r);

        full.lead = oc_greater(oc_clock_peek(m->r), wall) - wall;
    }
    full.witnessed = oc_buf_span(&witnessed);
    full.witnessed_seqs = oc_buf_span(&witnessed_seqs);
    rc = rc != 0 ? rc : oc_buf_append(out, (uint8_t[FRAME_BYTES]){0}, FRAME_BYTES);
    rc = rc != 0 ? rc : oc_wire_put(out, 0, OC_WIRE_RECORD, &full);
    oc_buf_done(&witnessed);
    oc_buf_done(&witnessed_seqs);
    if (rc != 0 || (rows != ROWS_NONE && put_rows(m, out, rows) != 0)) {
        return OC_E_EXHAUSTED;
    }
    size_t len = out->len - start - FRAME_BYTES;

    oc_store32(out->data + start, (uint32_t)len);
    oc_store32(out->data + start + 4, oc_crc32c(1, out->data + start + FRAME_BYTES, len));
    return 0;
}

static struct oc_journal_record state_record(struct oc_members *m) {
    oc_progress_advance(m->r, oc_clock_read(m->r));
    return (struct oc_journal_record){
        .held =
            oc_span(m->r->layout->held, m->r->layout->held_count * sizeof(struct oc_held_range)),
        .factor = m->factor,
        .factor_epoch = m->factor_epoch,
        .settled = m->settled,
        .self = m->r->key,
        .distrust_seq = m->r->layout->distrust_seq,
        .progress = m->r->progress,
        .purged_stamp = m->r->purged_stamp,
        .reset_at = m->progress.reset_at,
        .stored_until_s = m->stored_until_s,
        .lone = m->footing == OC_FOOTING_LONE,
        .found_seeds = m->footing == OC_FOOTING_LONE && m->was_complete,
        .stray = m->footing == OC_FOOTING_STRAY,
        .leftover_op = m->leftover_op,
        .disputed = m->split.disputed,
        .discarded_stamp = m->split.discarded_stamp,
        .apart_stamp = m->split.unlogged > 0 ? OC_STAMP_MAX : m->apart_stamp,
        .ownerless_stamp = m->split.no_owner && m->self->row.role == OC_ROLE_JOINING
                               ? OC_STAMP_MAX
                               : m->split.ownerless_stamp,
    };
}

/* Equal as long as the last base will do. Never 0. */
static uint64_t hash_base(const struct oc_members *m, struct oc_journal_record state) {
    state.settled = state.progress = state.purged_stamp = 0;
    uint64_t hash = oc_wire_hash(OC_WIRE_RECORD, &state, 0);

    oc_table_each (peer, m) {
        struct oc_row row = row_to_save(m, peer, ROWS_BASE);

        row.seq = row.served = 0; /* the members tell us if ours are behind */
        if (row.birth != 0) {
            hash = oc_wire_hash(OC_WIRE_ROW, &row, hash);
        }
    }
    return hash | 1;
}

/* If `out` does not reach the journal, that must be rewritten. */
static int put_state(struct oc_members *m, struct oc_buf *out) {
    struct oc_journal_record state = state_record(m);
    struct oc_journal_record update = {
        .update = 1, .settled = state.settled, .progress = state.progress};
    uint64_t hash = hash_base(m, state);

    if (hash != m->base_hash && put_record(m, out, &state, ROWS_BASE) != 0) {
        return OC_E_EXHAUSTED;
    }
    m->base_hash = hash;
    return put_record(m, out, &update, ROWS_UPDATE);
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
static int append(struct oc_members *m, int rc, struct oc_buf *out, enum oc_journal_mode mode) {
    if (rc == 0) {
        rc = m->r->env.journal(m->r->env.ctx, oc_buf_span(out), mode);
    }
    m->journal_bytes += out->len;
    oc_buf_done(out);
    return note_result(m, rc);
}

int oc_journal_append(struct oc_members *m, const struct oc_journal_record *record) {
    /* The store has the write too, and a sync under the lock would hold up all others. */
    enum oc_journal_mode mode =
        record->split != 0 && record->hint.len > 0 && record->hint.p[0] == OC_HINT_KEY
            ? OC_JOURNAL_NOTE
            : OC_JOURNAL_APPEND;
    struct oc_buf out;

    if (!may_append(m)) {
        return OC_E_UNAVAILABLE;
    }
    oc_buf_init(&out, SIZE_MAX);
    return append(m, put_record(m, &out, record, ROWS_NONE), &out, mode);
}

static struct oc_journal_record purge_record(const struct oc_members *m, const struct oc_purge *p) {
    return (struct oc_journal_record){
        .hint_for = m->r->key, .hint = oc_span(p->prefix, p->len), .stamp = p->stamp};
}

int oc_journal_save_purge(struct oc_members *m, const struct oc_purge *p) {
    struct oc_journal_record record = purge_record(m, p);

    /* Its own stamp would not raise the progress if a later write has overtaken it. */
    oc_progress_advance(m->r, oc_greater(oc_clock_read(m->r), p->stamp));
    record.progress = m->r->progress;
    return oc_journal_append(m, &record);
}

struct rewriting {
    struct oc_members *m;
    struct oc_buf out;
    uint64_t member; /* 0: the split log */
    int rc;
};

static int put_hint(void *arg, struct oc_span hint, const struct oc_entry *e) {
    struct rewriting *w = arg;
    struct oc_journal_record record = {
        .hint_for = w->member, .split = w->member == 0, .hint = hint, .stamp = e->version};

    w->rc = put_record(w->m, &w->out, &record, ROWS_NONE);
    return w->rc;
}

static void rewrite(struct oc_members *m) {
    struct rewriting w = {.m = m};

    oc_buf_init(&w.out, SIZE_MAX);
    m->base_hash = 0;
    w.rc = put_state(m, &w.out);
    if (w.rc == 0 && m->split.log != NULL) {
        oc_index_walk(m->split.log, OC_SPAN_EMPTY, false, put_hint, &w);
    }
    oc_table_each (peer, m) {
        if (w.rc == 0 && peer->hints != NULL) {
            w.member = peer->seat->key;
            oc_index_walk(peer->hints, OC_SPAN_EMPTY, false, put_hint, &w);
        }
    }
    oc_list_each (it, &m->r->purges) {
        const struct oc_purge *p = OC_CONTAINER(it, struct oc_purge, link);
        struct oc_journal_record record = purge_record(m, p);

        if (w.rc == 0 && p->done_ns != 0 && oc_purge_is_recent(m->r, p)) {
            w.rc = put_record(m, &w.out, &record, ROWS_NONE);
        }
    }
    w.rc = w.rc != 0 ? w.rc
                     : m->r->env.journal(m->r->env.ctx, oc_buf_span(&w.out), OC_JOURNAL_REPLACE);
    if (note_result(m, w.rc) == 0) {
        m->journal_bytes = m->journal_base = w.out.len;
    }
    oc_buf_done(&w.out);
}

void oc_journal_save_state(struct oc_members *m) {
    struct oc_buf out;

    oc_buf_init(&out, SIZE_MAX);
    if (!may_append(m) || append(m, put_state(m, &out), &out, OC_JOURNAL_APPEND) != 0) {
        rewrite(m);
    }
}

void oc_journal_request_rewrite(struct oc_members *m) {
    m->journal_base = 0;
    m->layout_due = true;
}

void oc_journal_save_whole(struct oc_members *m) {
    if (m->layout_due || !may_append(m)) {
        return;
    }
    struct oc_journal_record state = state_record(m);
    struct oc_buf out;

    oc_buf_init(&out, SIZE_MAX);
    m->base_hash = 0;
    /* After a failure the last base and update remain. */
    (void)append(m, put_record(m, &out, &state, ROWS_WHOLE), &out, OC_JOURNAL_APPEND);
}

void oc_journal_tick(struct oc_members *m, uint64_t now_ns) {
    if (m->r->layout == NULL || m->layout_due || now_ns < m->settled_ns + OC_NS_PER_S) {
        return;
    }
    uint64_t seq = m->r->env.newest_seq(m->r->env.ctx);

    m->settled_ns = now_ns;
    if (atomic_load(&m->r->recover_from) == 0 && (seq != m->settled_seq || m->settled_due > 0)) {
        /* It goes on for a few seconds after the last write, until the margin has passed. */
        m->settled_due = seq != m->settled_seq || m->r->pending.count > 0 ? 3 : m->settled_due - 1;
        m->settled_seq = seq;
        m->settled = oc_lesser(oc_clock_peek(m->r) - SETTLE_MARGIN, oc_pending_oldest_stamp(m->r));
        /* A failure is noted, and an earlier value only costs time. */
        (void)oc_journal_append(
            m, &(struct oc_journal_record){.settled = m->settled, .progress = m->r->progress});
    }
    uint64_t hint_bytes = m->r->stats.hint_bytes + m->split.bytes;
    uint64_t needed = oc_greater(hint_bytes, hint_bytes > 0 ? m->journal_base : 0) +
                      (uint64_t)m->r->layout->tokens->count * 4 +
                      m->r->layout->held_count * sizeof(struct oc_held_range);

    if (m->journal_broken || m->journal_bytes > 2 * needed + SLACK_BYTES) {
        rewrite(m);
    }
}

/* ---- loading ---- */

static bool next_record(struct oc_span *rest, struct oc_span *ret_bytes,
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

static bool load_held(struct oc_members *m, struct oc_span bytes) {
    struct oc_held_range *held = malloc(bytes.len);
    size_t count = bytes.len / sizeof *held;
    bool ok = held != NULL && bytes.len % sizeof *held == 0;

    if (ok) {
        memcpy(held, bytes.p, bytes.len);
    }
    for (size_t i = 0; ok && i < count; i++) {
        ok = i == 0 ? held[i].first == 0 : held[i].first > held[i - 1].first;
    }
    if (!ok) {
        free(held);
        return false;
    }
    free(m->loaded_held);
    m->loaded_held = held;
    m->loaded_count = (uint32_t)count;
    return true;
}

static void load_rows(struct oc_members *m, struct oc_span bytes) {
    struct oc_row row;

    while (oc_wire_next(&bytes, OC_ROWS_FIELD, OC_WIRE_ROW, &row) > 0) {
        struct peer *peer = oc_table_add(m, row.id, row.addr);

        if (peer != NULL && row.tokens.len == 0) {
            row.tokens = peer->row.tokens; /* from the base */
        }
        if (peer == NULL || oc_table_set_row(m, peer, &row) != 0) {
            continue;
        }
        peer->may_owe = row.doubted != 0 && peer != m->self;
        peer->missed = row.missed != 0;
        peer->foreign = row.foreign != 0 ? OC_FOREIGN_UNHEARD : OC_FOREIGN_NO;
        peer->run = row.run;
        peer->overlapped = row.overlapped != 0;
        m->incomplete = peer == m->self ? row.doubted != 0 : m->incomplete;
    }
}

static void load_state(struct oc_members *m, struct oc_span bytes, struct oc_span update) {
    struct oc_journal_record state;

    if (oc_wire_get(bytes, OC_WIRE_RECORD, &state) != 0 || state.factor == 0 ||
        !load_held(m, state.held)) {
        return;
    }
    if (state.self != m->r->key) {
        return; /* the node was renamed: it keeps its ranges and joins as a new member */
    }
    m->factor = state.factor;
    m->stored_until_s = state.stored_until_s;
    if (state.lone != 0) {
        m->footing = OC_FOOTING_LONE;
        m->was_complete = state.found_seeds != 0;
    } else if (state.stray != 0) {
        m->footing = OC_FOOTING_STRAY;
    }
    m->distrust_seq = state.distrust_seq;
    m->progress.reset_at = oc_lesser(state.reset_at, m->r->progress);
    m->factor_epoch = state.factor_epoch;
    m->apart_stamp = oc_lesser(state.apart_stamp, m->earlier_write_stamp);
    m->split.ownerless_stamp = oc_lesser(state.ownerless_stamp, m->earlier_write_stamp);
    if (state.leftover_op == OC_ITEM_OFFER || state.leftover_op == OC_ITEM_OUTDATE) {
        m->leftover_op = (enum oc_item_op)state.leftover_op;
    }
    load_rows(m, bytes);
    load_rows(m, update);
}

static void load_hint(struct oc_members *m, const struct oc_journal_record *record) {
    struct peer *peer = oc_table_find(m, record->hint_for);

    if (record->split != 0 &&
        (record->hint.len == 0 ||
         (record->stamp != 0 &&
          (record->hint.p[0] == OC_HINT_KEY ? record->hint.len > 1
                                            : record->hint.p[0] == OC_HINT_PURGE)))) {
        (void)oc_split_add(m, record->hint, record->stamp); /* it is in the journal already */
    }
    if (peer == m->self && record->stamp + (OC_PURGE_KEEP_NS / OC_NS_PER_US << 8) >= m->settled) {
        oc_purge_restore(m->r, record->hint, record->stamp);
    }
    if (peer == NULL || peer == m->self || !oc_is_member(peer)) {
        return;
    }
    if (record->hint.len == 0 || record->hint.p[0] == OC_HINT_DIRTY) {
        oc_hints_clear(m, peer);
    }
    if (record->hint.len > 0 && record->hint.p[0] <= OC_HINT_KEY && record->stamp != 0) {
        peer->owed_at = 1;
        oc_split_lose(m, peer);
        (void)OC_COUNT(oc_hints_add(m, peer, record->hint, record->stamp) == 0);
    }
}

void oc_journal_load(struct oc_members *m, struct oc_span bytes) {
    struct oc_journal_record record;
    struct oc_span state = OC_SPAN_EMPTY;
    struct oc_span witnessed = OC_SPAN_EMPTY;
    struct oc_span witnessed_seqs = OC_SPAN_EMPTY;
    struct oc_span update = OC_SPAN_EMPTY;
    struct oc_span one;
    bool disputed = false;
    uint64_t logged = 0;

    for (struct oc_span rest = bytes; next_record(&rest, &one, &record);) {
        if (record.held.len > 0) {
            state = one;
            update = OC_SPAN_EMPTY;
            disputed = record.disputed != 0;
        } else if (record.update != 0) {
            update = one;
        }
        if (record.held.len > 0 || record.discarded_stamp != 0) {
            m->split.discarded_stamp = record.discarded_stamp;
        }
        m->settled = record.settled != 0 ? record.settled : m->settled;
        if (record.witnessed.len > 0) {
            witnessed = record.witnessed;
            witnessed_seqs = record.witnessed_seqs;
        }
        m->progress.lead = record.progress != 0 ? record.lead : m->progress.lead;
        oc_progress_advance(m->r, record.progress);
        uint64_t purged = record.hint_for == m->r->key ? record.stamp : record.purged_stamp;

        m->r->purged_stamp = oc_greater(m->r->purged_stamp, purged);
    }
    m->earlier_write_stamp = oc_greater(m->r->started_stamp, m->r->purged_stamp);
    if (state.len > 0) {
        load_state(m, state, update);
        oc_progress_load(m, witnessed, witnessed_seqs);
    }
    for (struct oc_span rest = bytes; next_record(&rest, &one, &record);) {
        load_hint(m, &record);
        logged = oc_greater(logged, record.split != 0 ? record.stamp : 0);
    }
    /* In a group the newest entry can be a copy, which is in the log of its sender. */
    if (m->footing == OC_FOOTING_STRAY) {
        logged = oc_greater(logged, m->settled);
    }
    /* The store may have a write that did not reach the log. */
    if (logged < m->r->started_stamp || m->r->cfg.lost_writes) {
        m->footing = OC_FOOTING_ESTABLISHED;
    }
    m->split.disputed = disputed && m->split.log != NULL;
}
