/* Updates: read a key, apply a list of changes at one instant, and make one conditional write. If
 * another write came between, the update starts over. See core/update/README.md.
 *
 * Everything happens on the worker's thread. */
#ifndef OC_OBJECT_OP_UPDATE_H
#define OC_OBJECT_OP_UPDATE_H

#include "core/update/change.h"
#include "object/op/op.h"

#define OC_UPDATE_GIVE_UP_NS (30 * OC_NS_PER_S)

struct oc_update;

struct oc_update_source {
    /* Gives the change at *cursor, which starts at 0, and moves it on. Each attempt asks
     * again. The bytes must last until `end`. */
    void (*next)(struct oc_update *u, uint32_t *cursor, struct oc_change *ret);
    /* The copy of the old value is to grow by so many bytes. False: there is no room. Required if
     * the changes need any bytes. */
    bool (*charge)(struct oc_update *u, size_t bytes);
    /* Once, unless it is cancelled, and possibly before oc_update_start returns. Codes:
     * OC_E_PRECONDITION, the update's own condition failed; OC_E_ABORTED, it lost every race;
     * OC_E_UNIMPLEMENTED, the owner has no conditional writes. Nothing has changed after those. */
    void (*end)(struct oc_update *u, const struct oc_op_result *result);
};

/* The caller zeroes it and sets the first group of fields. It must not move. */
struct oc_update {
    const struct oc_update_source *source;
    const struct oc_op *parent; /* for oc_op_init_child; it need not be started */
    const struct oc_ops *ops;
    /* This node's store, if the update itself implements ops->set_ttl. Else NULL. */
    const struct oc_ops *store;
    struct oc_change_needs needs;
    uint64_t get_max_bytes; /* with needs.get, a longer value ends it with OC_E_EXHAUSTED */
    uint8_t *room;          /* of needs.room_bytes */
    enum oc_op_if condition;
    uint64_t if_version; /* it may name an absence */
    bool own_version;    /* the version in its result must be that of its own changes */
    /* Optional: an unfinished put that holds the value of the only change. Its sink calls the two
     * oc_update_upload functions, and the caller cancels it after `end`. */
    struct oc_op *upload;

    /* From a successful `end` until oc_update_done: the key before the first change, and the time.
     * Apply the changes to it to get their results. */
    struct oc_key_state key;
    uint64_t now_ms;

    /* Private: */
    struct oc_list link;
    struct oc_update_lane *lane;
    bool in_batch;
    int code;
    uint64_t give_up_ns;
    uint8_t *copy;
    size_t copy_bytes;
    uint8_t short_copy[OC_INTEGER_BYTES];
};

/* Of a worker: the keys that have updates in progress. NULL: out of memory. */
struct oc_updates *oc_updates_new(void);
void oc_updates_free(struct oc_updates *updates); /* NULL is fine */

/* The key is copied. */
void oc_update_start(struct oc_update *u, struct oc_span key);
/* Cancels it if it is in progress, after which it may still take effect, and frees what it holds.
 * Allowed in `end`, before the start, and more than once. */
void oc_update_done(struct oc_update *u);
/* Whether an update that started now would wait for others, and share a write with them. */
bool oc_update_is_busy(const struct oc_svc_worker *w, struct oc_span key);

/* After OC_E_EXHAUSTED: whether the cause is get_max_bytes. */
static inline bool oc_update_is_too_long(const struct oc_update *u) {
    return u->needs.get && u->key.value.len > u->get_max_bytes;
}

/* For `keep` and `end` of the upload's sink. */
bool oc_update_upload_keep(struct oc_update *u, bool unmet);
void oc_update_upload_end(struct oc_update *u, const struct oc_op_result *result);

/* For an unconditional write with this lifetime, which is neither KEEP nor over. */
struct oc_op_meta oc_update_meta(struct oc_lifetime lifetime);

#endif
