/* Hints: for each member, the keys and prefixes of writes that it missed, with their stamps. They
 * are kept in memory, in key order, and in the journal. */
#include "base/plant.h"
#include "core/replica/state.h"

struct oc_span oc_hint_make(struct oc_replica *r, enum oc_hint_type type, struct oc_span key) {
    /* No room for the type byte: delete by the key's beginning instead. */
    if (key.len == OC_INDEX_KEY_MAX) {
        key.len--;
        type = OC_HINT_PURGE;
    }
    r->hint[0] = (uint8_t)type;
    if (key.len > 0) {
        memcpy(r->hint + 1, key.p, key.len);
    }
    return oc_span(r->hint, key.len + 1);
}

int oc_hints_add(struct oc_replica *r, struct oc_fellow *f, struct oc_span hint, uint64_t stamp) {
    struct oc_entry entry = {.version = stamp};
    struct oc_entry old;
    bool had = false;

    f->hints = f->hints != NULL ? f->hints : oc_index_new();
    int rc = f->hints == NULL ? OC_E_EXHAUSTED : oc_index_apply(f->hints, hint, &entry, &old, &had);

    if (rc > 0 && !had) {
        f->hint_count++;
        f->hint_bytes += oc_hint_cost(hint);
        r->stats.hints++;
        r->stats.hint_bytes += oc_hint_cost(hint);
    }
    return rc < 0 ? rc : 0;
}

void oc_hints_free(struct oc_replica *r, struct oc_fellow *f) {
    r->stats.hints -= f->hint_count;
    r->stats.hint_bytes -= f->hint_bytes;
    f->hint_count = f->hint_bytes = 0;
    oc_index_free(OC_TAKE(f->hints));
}

void oc_hints_clear(struct oc_replica *r, struct oc_fellow *f) {
    if (f->hints != NULL) {
        oc_hints_free(r, f);
        /* Without this record the hints are delivered once more, which is harmless. */
        (void)oc_journal_append(r, &(struct oc_journal_record){.hint_for = f->seat->key});
    }
}

void oc_hints_delivered(struct oc_replica *r, struct oc_fellow *f, struct oc_span hint,
                        uint64_t stamp) {
    if (f->hints == NULL || !oc_index_remove(f->hints, hint, stamp)) {
        return;
    }
    f->hint_count--;
    f->hint_bytes -= oc_hint_cost(hint);
    r->stats.hints--;
    r->stats.hint_bytes -= oc_hint_cost(hint);
    r->stats.hints_delivered++;
    if (f->hint_count == 0) {
        oc_hints_clear(r, f);
        f->next_hello_ns = 0;
    }
}

static int record(struct oc_replica *r, struct oc_fellow *f, struct oc_span hint, uint64_t stamp,
                  uint64_t now) {
    struct oc_journal_record rec = {.hint_for = f->seat->key, .hint = hint, .stamp = stamp};

    if (hint.p[0] == OC_HINT_DIRTY) {
        oc_hints_free(r, f); /* it stands for all of them, also when the journal is read */
    }
    int rc = oc_hints_add(r, f, hint, stamp);

    f->owed_at = now;
    r->stats.hints_recorded++;
    r->hello_flags &= ~(uint64_t)OC_HELLO_QUIET;
    if (oc_is_up(f)) {
        r->env.wake(r->env.ctx);
    }
    return rc != 0 ? rc : oc_journal_append(r, &rec);
}

/* The member with the most hints gets a single one instead, which invalidates all it has. */
static int overflow(struct oc_replica *r, uint64_t now) {
    static const uint8_t dirty = OC_HINT_DIRTY;
    struct oc_fellow *most = r->self;

    oc_fellows_each (f, r) {
        most = f->hint_bytes > most->hint_bytes ? f : most;
    }
    r->stats.hint_overflows++;
    r->env.event(r->env.ctx, true, "too many hints; the replica will drop its values",
                 most->seat->id);
    int rc = record(r, most, oc_span(&dirty, 1), now, now);

    /* It must still refuse the writes that recent purges have overtaken. */
    oc_list_each (it, &r->purges) {
        const struct oc_purge *p = OC_CONTAINER(it, struct oc_purge, link);

        if (rc == 0 && oc_purge_is_recent(r, p)) {
            rc = record(r, most, oc_hint_make(r, OC_HINT_PURGE, oc_span(p->prefix, p->len)),
                        p->stamp, now);
        }
    }
    return rc;
}

uint64_t oc_hints_record(struct oc_replica *r, struct oc_span members, enum oc_hint_type type,
                         struct oc_span key, uint64_t stamp) {
    uint64_t now = oc_clock_read(r);
    int rc = 0;

    for (size_t at = 0; rc == 0 && at < members.len && !OC_PLANT(REPLICA_NO_HINT); at += 8) {
        struct oc_fellow *f = oc_fellow_find(r, oc_load64(members.p + at));

        if (f != NULL && f != r->self && oc_is_member(f)) {
            oc_split_lose(r, f);
            rc = record(r, f, oc_hint_make(r, type, key), stamp, now);
        }
    }
    oc_split_note(r, type, key, stamp);
    if (rc == 0 && r->stats.hint_bytes > r->cfg.hint_bytes) {
        rc = overflow(r, now);
    }
    return rc == 0 ? now : 0;
}
