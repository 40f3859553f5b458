/* The member table as a value: its rows, its majority and its encoding. */
#include "core/replica/members/table.h"

#include <stdlib.h>

#include "base/err.h"
#include "base/plant.h"

struct oc_table *oc_table_new(void) {
    struct oc_table *t = calloc(1, sizeof *t);
    struct oc_member *members = malloc(sizeof *members);

    if (t == NULL || members == NULL) {
        free(t);
        free(members);
        return NULL;
    }
    t->members = members;
    return t;
}

void oc_table_free(struct oc_table *t) {
    if (t == NULL) {
        return;
    }
    oc_table_each (member, t) {
        oc_member_done(member);
    }
    free(t->members);
    free(t);
}

/* Makes room for `count` members. */
static int reserve(struct oc_table *t, uint32_t count) {
    struct oc_member *members = realloc(t->members, (count + 1) * sizeof *members);

    if (members == NULL) {
        return OC_E_EXHAUSTED;
    }
    t->members = members;
    return 0;
}

struct oc_table *oc_table_copy(const struct oc_table *t) {
    struct oc_table *copy = oc_table_new();

    if (copy == NULL || reserve(copy, t->count) != 0) {
        oc_table_free(copy);
        return NULL;
    }
    copy->head = t->head;
    oc_table_each (member, t) {
        oc_ref_get(&member->seat->ref);
        copy->members[copy->count++] = *member;
    }
    return copy;
}

static uint64_t key_at(const void *t, uint32_t at) {
    return ((const struct oc_table *)t)->members[at].seat->key;
}

struct oc_member *oc_table_find(const struct oc_table *t, uint64_t key) {
    uint32_t at = oc_seat_position(t, t->count, key, key_at);

    return at < t->count && t->members[at].seat->key == key ? &t->members[at] : NULL;
}

static bool has_seat(const struct oc_seat *seat, const struct oc_row *row) {
    return seat != NULL && oc_span_equal(seat->addr, row->addr) &&
           oc_span_equal(seat->zone, row->zone) && oc_span_equal(seat->tokens, row->tokens);
}

int oc_member_set(struct oc_member *member, const struct oc_row *row) {
    struct oc_seat *old = member->seat;
    struct oc_seat *seat = old;

    if (!has_seat(old, row)) {
        seat = oc_seat_new(row->id, row->addr, row->zone, row->tokens);
    }
    if (seat == NULL) {
        return OC_E_EXHAUSTED;
    }
    member->seat = seat;
    member->row = *row;
    member->row.id = seat->id;
    member->row.addr = seat->addr;
    member->row.zone = seat->zone;
    member->row.tokens = seat->tokens;
    if (old != NULL && old != seat) {
        oc_ref_put(&old->ref);
    }
    return 0;
}

void oc_member_done(struct oc_member *member) {
    if (member->seat != NULL) {
        oc_ref_put(&member->seat->ref);
    }
    *member = (struct oc_member){0};
}

/* Takes over the seat of `member`, also on failure. */
static struct oc_member *insert(struct oc_table *t, struct oc_member member) {
    uint32_t at = oc_seat_position(t, t->count, member.seat->key, key_at);

    if (t->count == OC_MEMBERS_MAX || reserve(t, t->count + 1) != 0) {
        oc_member_done(&member);
        return NULL;
    }
    memmove(&t->members[at + 1], &t->members[at], (t->count - at) * sizeof member);
    t->count++;
    t->members[at] = member;
    return &t->members[at];
}

struct oc_member *oc_table_set(struct oc_table *t, const struct oc_row *row) {
    struct oc_member *known = oc_table_find(t, oc_seat_key(row->id));
    struct oc_member added = {0};

    if (known != NULL) {
        return oc_member_set(known, row) == 0 ? known : NULL;
    }
    return oc_member_set(&added, row) == 0 ? insert(t, added) : NULL;
}

void oc_table_delete(struct oc_table *t, struct oc_member *member) {
    oc_member_done(member);
    t->count--;
    memmove(member, member + 1, (size_t)(t->members + t->count - member) * sizeof *member);
}

void oc_table_seal(struct oc_table *t) {
    uint64_t view = oc_wire_hash(OC_WIRE_TABLE, &t->head, 0);

    OC_CHECK(oc_table_has_majority_up(t));
    oc_table_each (member, t) {
        view = oc_wire_hash(OC_WIRE_ROW, &member->row, view);
    }
    t->head.view = view | 1;
}

bool oc_table_is_later(const struct oc_table_head *a, const struct oc_table_head *b) {
    if (a->term != b->term) {
        return a->term > b->term;
    }
    if (a->epoch != b->epoch) {
        return a->epoch > b->epoch;
    }
    return a->view > b->view;
}

uint32_t oc_table_next_factor(const struct oc_table *t) {
    uint64_t wanted = 0;

    oc_table_each (member, t) {
        if (member->row.role == OC_ROLE_REMOVED) {
            continue;
        }
        if (wanted != 0 && member->row.wanted_factor != wanted) {
            return (uint32_t)t->head.factor;
        }
        wanted = member->row.wanted_factor;
    }
    return (uint32_t)(wanted != 0 ? wanted : t->head.factor);
}

bool oc_table_has_majority(const struct oc_table *t,
                           bool (*counts)(const void *arg, const struct oc_member *voter),
                           const void *arg) {
    const struct oc_member *tie_breaker = NULL;
    uint32_t voters = 0;
    uint32_t votes = 0;

    oc_table_each (member, t) {
        if (!member->row.voter) {
            continue;
        }
        voters++;
        if (counts(arg, member)) {
            votes++;
        }
        if (member->row.up &&
            (tie_breaker == NULL || oc_span_compare(member->row.id, tie_breaker->row.id) < 0)) {
            tie_breaker = member;
        }
    }
    if (2 * votes == voters) {
        return tie_breaker != NULL && counts(arg, tie_breaker);
    }
    return 2 * votes > voters || (OC_PLANT(REPLICA_NO_MAJORITY) && votes > 0);
}

static bool is_up(const void *arg, const struct oc_member *voter) {
    (void)arg;
    return voter->row.up;
}

bool oc_table_has_majority_up(const struct oc_table *t) {
    return oc_table_has_majority(t, is_up, NULL);
}

/* ---- encoding ---- */

int oc_table_put(struct oc_buf *out, const struct oc_table *t, uint64_t base_epoch) {
    int rc = oc_wire_put(out, 0, OC_WIRE_TABLE, &t->head);

    oc_table_each (member, t) {
        struct oc_row row = member->row;

        if (row.seated <= base_epoch) {
            row.tokens = OC_SPAN_EMPTY;
        }
        if (rc == 0) {
            rc = oc_wire_put(out, OC_ROWS_FIELD, OC_WIRE_ROW, &row);
        }
    }
    return rc;
}

/* Layouts share their tokens, and count the load of a member, only while its seat stays the same
 * object. */
static int get_member(struct oc_table *t, struct oc_row *row, const struct oc_table *base) {
    uint64_t key = oc_seat_key(row->id);
    const struct oc_member *known = oc_table_find(base, key);
    struct oc_member member = {0};

    if (oc_table_find(t, key) != NULL || row->seated == 0 || row->seated > t->head.epoch ||
        (row->up && (row->role == OC_ROLE_REMOVED || row->presence == OC_PRESENCE_STOPPED))) {
        return OC_E_INVALID;
    }
    if (row->tokens.len == 0) {
        if (known == NULL || known->row.directory_id != row->directory_id ||
            known->row.seated != row->seated) {
            return OC_E_NOT_FOUND;
        }
        row->tokens = known->row.tokens;
    }
    if (known != NULL) {
        member.seat = known->seat;
        oc_ref_get(&member.seat->ref);
    }
    if (oc_member_set(&member, row) != 0) {
        oc_member_done(&member);
        return OC_E_EXHAUSTED;
    }
    return insert(t, member) != NULL ? 0 : OC_E_EXHAUSTED;
}

int oc_table_get(struct oc_span bytes, const struct oc_table *base, struct oc_table **ret) {
    struct oc_table *t = oc_table_new();
    struct oc_row row;

    if (t == NULL) {
        return OC_E_EXHAUSTED;
    }
    int rc = oc_wire_get(bytes, OC_WIRE_TABLE, &t->head);

    while (rc == 0 && (rc = oc_wire_next(&bytes, OC_ROWS_FIELD, OC_WIRE_ROW, &row)) > 0) {
        rc = get_member(t, &row, base);
    }
    if (rc == 0 && !oc_table_has_majority_up(t)) {
        rc = OC_E_INVALID;
    }
    if (rc != 0) {
        oc_table_free(t);
        return rc;
    }
    *ret = t;
    return 0;
}
