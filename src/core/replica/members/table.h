/* The member table: who the members are, which of them are up, and which vote. Each table is
 * chosen by a majority of the voters of the one before it, and is immutable from then on. */
#ifndef OC_CORE_REPLICA_MEMBERS_TABLE_H
#define OC_CORE_REPLICA_MEMBERS_TABLE_H

#include "core/replica/layout.h"
#include "core/replica/wire.h"

struct oc_member {
    struct oc_seat *seat;
    struct oc_row row; /* its spans point into `seat` */
};

struct oc_table {
    struct oc_table_head head;
    uint32_t count;
    struct oc_member *members; /* by seat key */
};

#define oc_table_each(it, t)                                                                       \
    for (struct oc_member * (it) = (t)->members; (it) != (t)->members + (t)->count; (it)++)

/* These return NULL when out of memory. */
struct oc_table *oc_table_new(void);
struct oc_table *oc_table_copy(const struct oc_table *t);
void oc_table_free(struct oc_table *t); /* it may be NULL */

struct oc_member *oc_table_find(const struct oc_table *t, uint64_t key);
/* Adds or replaces the row with this id, and copies its spans. Pointers to members do not outlast
 * this call or the next. NULL: no room. */
struct oc_member *oc_table_set(struct oc_table *t, const struct oc_row *row);
void oc_table_delete(struct oc_table *t, struct oc_member *member);
/* Copies the row and its spans. Keeps the seat if that is unchanged. OC_E_EXHAUSTED. */
int oc_member_set(struct oc_member *member, const struct oc_row *row);
void oc_member_done(struct oc_member *member);

/* Sets head.view. Call it after the last change. */
void oc_table_seal(struct oc_table *t);
/* Whether `a` replaces `b`. Equal epochs differ only if a node has lost its votes. */
bool oc_table_is_later(const struct oc_table_head *a, const struct oc_table_head *b);
/* The factor changes only when every member is configured with the same new one. */
uint32_t oc_table_next_factor(const struct oc_table *t);

/* Whether the voters for which `counts` holds are more than half of all, or half of them with the
 * tie-breaker. That is the voter with the first id among those that are up. */
bool oc_table_has_majority(const struct oc_table *t,
                           bool (*counts)(const void *arg, const struct oc_member *voter),
                           const void *arg);
/* Every table in force has such a majority. So each majority includes a member that is up. */
bool oc_table_has_majority_up(const struct oc_table *t);

/* Appends the table, without the tokens that a reader with the table of `base_epoch` has. */
int oc_table_put(struct oc_buf *out, const struct oc_table *t, uint64_t base_epoch);
/* OC_E_INVALID; OC_E_NOT_FOUND: `base` lacks tokens that were left out; OC_E_EXHAUSTED. */
int oc_table_get(struct oc_span bytes, const struct oc_table *base, struct oc_table **ret);

#endif
