/* Hints: for each member, the keys and prefixes of writes that it missed, with their stamps. They
 * are kept in memory, in key order, and in the journal. */
#include "base/plant.h"
#include "core/replica/members/private.h"

/* Its memory in an index. */
static uint64_t hint_cost(struct oc_span hint) {
    return hint.len + 64;
}

/* The result lasts until the next call. */
static struct oc_span make_hint(struct oc_members *m, enum oc_hint_type type, struct oc_span key) {
    /* No room for the type byte: delete by the key's beginning instead. */
    if (key.len == OC_INDEX_KEY_MAX) {
        key.len--;
        type = OC_HINT_PURGE;
    }
    m->hint[0] = (uint8_t)type;
    if (key.len > 0) {
        memcpy(m->hint + 1, key.p, key.len);
    }
    return oc_span(m->hint, key.len + 1);
}

int oc_hints_add(struct oc_members *m, struct peer *peer, struct oc_span hint, uint64_t stamp) {
    struct oc_entry entry = {.version = stamp};
    struct oc_entry old;
    bool had = false;

    peer->hints = peer->hints != NULL ? peer->hints : oc_index_new();
    int rc = peer->hints == NULL ? OC_E_EXHAUSTED
                                 : oc_index_apply(peer->hints, hint, &entry, &old, &had);

    if (rc > 0 && !had) {
        peer->hint_count++;
        peer->hint_bytes += hint_cost(hint);
        m->r->stats.hints++;
        m->r->stats.hint_bytes += hint_cost(hint);
    }
    return rc < 0 ? rc : 0;
}

void oc_hints_free(struct oc_members *m, struct peer *peer) {
    m->r->stats.hints -= peer->hint_count;
    m->r->stats.hint_bytes -= peer->hint_bytes;
    peer->hint_count = peer->hint_bytes = 0;
    oc_index_free(OC_TAKE(peer->hints));
}

void oc_hints_clear(struct oc_members *m, struct peer *peer) {
    if (peer->hints != NULL) {
        oc_hints_free(m, peer);
        /* Without this record the hints are delivered once more, which is harmless. */
        (void)oc_journal_append(m, &(struct oc_journal_record){.hint_for = peer->key});
    }
}

void oc_hints_delivered(struct oc_members *m, uint64_t member, struct oc_span hint,
                        uint64_t stamp) {
    struct peer *peer = oc_known_find(m, member);

    if (peer == NULL || peer->hints == NULL || !oc_index_remove(peer->hints, hint, stamp)) {
        return;
    }
    peer->hint_count--;
    peer->hint_bytes -= hint_cost(hint);
    m->r->stats.hints--;
    m->r->stats.hint_bytes -= hint_cost(hint);
    m->r->stats.hints_delivered++;
    if (peer->hint_count == 0) {
        oc_hints_clear(m, peer);
        peer->next_hello_ns = 0;
    }
}

static int record(struct oc_members *m, struct peer *peer, struct oc_span hint, uint64_t stamp,
                  uint64_t now) {
    struct oc_journal_record rec = {.hint_for = peer->key, .hint = hint, .stamp = stamp};

    if (hint.p[0] == OC_HINT_DIRTY) {
        rec.stamp = now;
        oc_hints_free(m, peer); /* it stands for all of them, also when the journal is read */
    }
    int rc = oc_hints_add(m, peer, hint, rec.stamp);

    peer->owed_at = now;
    m->r->stats.hints_recorded++;
    m->hello_flags &= ~(uint64_t)OC_HELLO_QUIET;
    if (oc_is_up(peer)) {
        m->r->env.wake(m->r->env.ctx);
    }
    return rc != 0 ? rc : oc_journal_append(m, &rec);
}

/* The member with the most hints gets a single one instead, which invalidates all it has. */
static int overflow(struct oc_members *m, uint64_t now) {
    static const uint8_t dirty = OC_HINT_DIRTY;
    struct peer *most = m->self;

    oc_known_each (peer, m) {
        most = peer->hint_bytes > most->hint_bytes ? peer : most;
    }
    m->r->stats.hint_overflows++;
    oc_members_log(m, true, "too many hints; the replica will drop its values", most->seat->id);
    int rc = record(m, most, oc_span(&dirty, 1), now, now);

    /* It must still refuse the writes that recent purges have overtaken. */
    oc_list_each (it, &m->r->purges) {
        const struct oc_purge *p = OC_CONTAINER(it, struct oc_purge, link);

        if (rc == 0 && oc_purge_is_recent(m->r, p)) {
            rc = record(m, most, make_hint(m, OC_HINT_PURGE, oc_span(p->prefix, p->len)), p->stamp,
                        now);
        }
    }
    return rc;
}

uint64_t oc_hints_record(struct oc_members *m, struct oc_span members, enum oc_hint_type type,
                         struct oc_span key, uint64_t stamp) {
    uint64_t now = oc_clock_read(m->r);
    int rc = 0;

    if (m->self->row->presence != OC_PRESENCE_STOPPING) {
        m->has_later_hints = true;
    }
    for (size_t at = 0; rc == 0 && at < members.len && !OC_PLANT(REPLICA_NO_HINT); at += 8) {
        struct peer *peer = oc_known_find(m, oc_load64(members.p + at));

        if (peer != NULL && peer != m->self && oc_is_member(peer)) {
            rc = record(m, peer, make_hint(m, type, key), stamp, now);
        }
    }
    if (rc == 0 && m->r->stats.hint_bytes > m->r->cfg.hint_bytes) {
        rc = overflow(m, now);
    }
    return rc == 0 ? now : 0;
}

uint64_t oc_hints_lease_end(const struct oc_members *m, struct oc_span members) {
    uint64_t until_ns = 0;

    for (size_t i = 0; i < members.len; i += 8) {
        const struct peer *peer = oc_known_find(m, oc_load64(members.p + i));

        if (peer != NULL) {
            until_ns = oc_max(until_ns, oc_lease_old_until(m, peer));
        }
    }
    return until_ns;
}

uint64_t oc_hints_next_member(const struct oc_members *m, uint64_t after, enum oc_owed which) {
    if (m->r->stats.hints == 0) {
        return 0;
    }
    oc_known_each (peer, m) {
        if (peer->key > after && peer->hint_count > 0 &&
            oc_is_up(peer) == (which != OC_OWED_DOWN) &&
            (which != OC_OWED_UNTOLD || !oc_hints_are_told(peer))) {
            return peer->key;
        }
    }
    return 0;
}

bool oc_hints_are_untold(const struct oc_members *m, uint64_t member) {
    const struct peer *peer = oc_known_find(m, member);

    return peer != NULL && !oc_hints_are_told(peer);
}

struct oc_index *oc_hints_of(const struct oc_members *m, uint64_t member) {
    const struct peer *peer = oc_known_find(m, member);

    return peer != NULL ? peer->hints : NULL;
}
