/* The public calls on blocks: they check their arguments and run operations. */
#include <poll.h>
#include <stdlib.h>

#include "base/minmax.h"
#include "io/loop.h"
#include "kv/client/op.h"

/* The blocking calls handle this many hashes without allocating. */
#define INLINE_KEYS 1024u
/* How long a restore waits for other queries to free the budget that a fetch needs. */
#define BUDGET_WAIT_NS (200 * OC_NS_PER_MS)
#define KEYS_MAX       (UINT32_C(1) << 28)

static int no_memory(struct oc_error *err) {
    return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for an operation");
}

/* Writes a length for each hash. */
static int read_keys(const struct orbitkv_keys *in, uint8_t *lengths, struct oc_kv_keys *ret,
                     struct oc_error *err) {
    *ret = (struct oc_kv_keys){lengths, in->hashes, in->count};
    if (in->count == 0) {
        return 0;
    }
    if (in->lengths != NULL) {
        memcpy(lengths, in->lengths, in->count);
    } else {
        memset(lengths, in->hash_bytes <= OC_KV_HASH_MAX ? (int)in->hash_bytes : 0, in->count);
    }
    const uint8_t *bad = memchr(lengths, 0, in->count);
    return bad == NULL ? 0
                       : oc_error_set(err, OC_E_INVALID, "hash %td must have 1 to %u bytes",
                                      bad - lengths, OC_KV_HASH_MAX);
}

static int check_count(const struct orbitkv_keys *keys, struct oc_error *err) {
    return keys->count <= KEYS_MAX
               ? 0
               : oc_error_set(err, OC_E_INVALID, "%zu hashes are too many", keys->count);
}

/* Stands for the parents of a plain save: each key continues the one before it. */
static const struct orbitkv_keys chained;

/* `lengths` has room for one for each key. */
static int read_parents(const struct orbitkv_keys *in, struct oc_kv_keys keys, uint8_t *lengths,
                        struct oc_kv_keys *ret, struct oc_error *err) {
    *ret = (struct oc_kv_keys){0};
    if (in == NULL || keys.count == 0) {
        return 0;
    }
    if (in == &chained) {
        lengths[0] = 0;
        memcpy(lengths + 1, keys.lengths, keys.count - 1);
    } else if (in->count != keys.count) {
        return oc_error_set(err, OC_E_INVALID, "%zu hashes cannot have %zu parents", keys.count,
                            in->count);
    } else if (in->lengths != NULL) {
        memcpy(lengths, in->lengths, keys.count);
    } else if (in->hash_bytes <= OC_KV_HASH_MAX) {
        memset(lengths, (int)in->hash_bytes, keys.count);
    } else {
        return oc_error_set(err, OC_E_INVALID, "a parent has at most %u bytes", OC_KV_HASH_MAX);
    }
    /* The hashes may be NULL if all are empty. */
    *ret = (struct oc_kv_keys){lengths, in->hashes != NULL ? in->hashes : keys.hashes, keys.count};
    return 0;
}

/* ---- blocking calls ---- */

/* Saves or restores whole blocks that lie one after another, and adds their number to *blocks. */
static int copy_contiguous(struct orbitkv_namespace *ns, enum oc_kv_op kind, struct oc_kv_keys keys,
                           struct oc_kv_keys parents, uint32_t drop_mark, uint8_t *data,
                           size_t *blocks, struct oc_error *err) {
    OC_CLEANUP(oc_free_ptr)
    struct orbitkv_piece *pieces =
        malloc(ns->slot_count * sizeof *pieces + keys.count * sizeof(uint32_t));

    if (pieces == NULL) {
        return no_memory(err);
    }
    uint32_t *ids = (void *)(pieces + ns->slot_count);
    for (size_t i = 0; i < ns->slot_count; data += ns->slot_bytes[i++]) {
        pieces[i] = (struct orbitkv_piece){data, ns->slot_bytes[i], ns->block_bytes};
    }
    for (uint32_t i = 0; i < keys.count; i++) {
        ids[i] = i;
    }
    struct orbitkv_op op = {.kind = kind,
                            .ns = ns,
                            .keys = keys,
                            .parents = parents,
                            .drop_mark = drop_mark,
                            .layout = {pieces, ns->slot_count, 0},
                            .block_ids = ids};
    int r = oc_kv_op_run(&op, err);
    *blocks += op.blocks;
    return r;
}

/* Alternates between leasing and copying, so that a prefix may exceed the budgets and the pool. */
static int restore(struct orbitkv_namespace *ns, struct oc_kv_keys keys, uint8_t *out,
                   size_t *blocks, struct oc_error *err) {
    uint64_t give_up_ns = 0;
    bool more = true;
    int r = 0;

    while (r == 0 && more && keys.count > 0) {
        struct oc_kv_keys rest = keys;
        struct orbitkv_op query = {.kind = OC_KV_OP_QUERY,
                                   .flags = OC_KV_SLIDING | OC_KV_OVERLAP | OC_KV_WHOLE_REQUEST,
                                   .ns = ns,
                                   .keys = oc_kv_keys_take(&rest, OC_KV_PART_KEYS)};
        size_t before = *blocks;

        oc_kv_op_begin(&query);
        (void)oc_kv_op_advance(&query, UINT64_MAX); /* without a time limit it always ends */
        /* If others hold the whole budget, local blocks can still be restored without a lease. */
        size_t count = query.blocks == 0 && query.limited ? query.keys.count : query.blocks;
        if ((r = query.error.code) != 0) {
            *err = query.error;
        } else if (count > 0) {
            rest = keys;
            r = copy_contiguous(ns, OC_KV_OP_RESTORE, oc_kv_keys_take(&rest, count),
                                (struct oc_kv_keys){0}, 0, out + before * ns->block_bytes, blocks,
                                err);
        }
        oc_kv_op_done(&query);
        more = *blocks - before == count && (query.limited || count == query.keys.count);
        (void)oc_kv_keys_take(&keys, *blocks - before); /* these are done */
        give_up_ns = *blocks > before ? 0 : give_up_ns;
        if (!more && query.limited && query.blocks == 0) {
            give_up_ns = give_up_ns != 0 ? give_up_ns : oc_mono_ns() + BUDGET_WAIT_NS;
            more = oc_mono_ns() < give_up_ns;
            (void)poll(NULL, 0, 2); /* a pause; its length is not important */
        }
    }
    return r;
}

static int run(struct orbitkv_namespace *ns, enum oc_kv_op kind, const struct orbitkv_keys *in,
               const struct orbitkv_keys *in_parents, uint32_t drop_mark, void *data,
               size_t *ret_blocks, struct orbitkv_error *ret_err) {
    OC_CLEANUP(oc_free_ptr) uint8_t *allocated = NULL;
    uint8_t inline_lengths[2 * INLINE_KEYS];
    struct oc_kv_keys keys, parents;
    struct oc_error err;
    int r = check_count(in, &err);

    *ret_blocks = 0;
    if (r == 0 && in->count > INLINE_KEYS && (allocated = malloc(2 * in->count)) == NULL) {
        r = no_memory(&err);
    }
    uint8_t *lengths = allocated != NULL ? allocated : inline_lengths;
    if (r != 0 || in->count == 0 || (r = read_keys(in, lengths, &keys, &err)) != 0 ||
        (r = read_parents(in_parents, keys, lengths + keys.count, &parents, &err)) != 0) {
        return oc_kv_public_error(r, &err, ret_err);
    }
    if (kind == OC_KV_OP_LOOKUP) {
        struct orbitkv_op op = {.kind = kind, .ns = ns, .keys = keys};

        r = oc_kv_op_run(&op, &err);
        *ret_blocks = op.blocks;
    } else if (data == NULL) {
        r = oc_error_set(&err, OC_E_INVALID, "the buffer is NULL");
    } else if (kind == OC_KV_OP_SAVE) {
        r = copy_contiguous(ns, kind, keys, parents, drop_mark, data, ret_blocks, &err);
    } else {
        r = restore(ns, keys, data, ret_blocks, &err);
    }
    return oc_kv_public_error(r, &err, ret_err);
}

int orbitkv_lookup(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys,
                   size_t *ret_blocks, struct orbitkv_error *err) {
    return run(ns, OC_KV_OP_LOOKUP, keys, NULL, 0, NULL, ret_blocks, err);
}

int orbitkv_save(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys, const void *data,
                 size_t *ret_blocks, struct orbitkv_error *err) {
    return orbitkv_save_linked(ns, keys, &chained, data, ret_blocks, err);
}

int orbitkv_save_linked(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys,
                        const struct orbitkv_keys *parents, const void *data, size_t *ret_blocks,
                        struct orbitkv_error *err) {
    /* A save only reads the data. */
    return run(ns, OC_KV_OP_SAVE, keys, parents, 0, (void *)data, ret_blocks, err);
}

int orbitkv_save_stamped(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys,
                         const struct orbitkv_keys *parents, uint32_t drop_mark, const void *data,
                         size_t *ret_blocks, struct orbitkv_error *err) {
    return run(ns, OC_KV_OP_SAVE, keys, parents != NULL ? parents : &chained, drop_mark,
               (void *)data, ret_blocks, err);
}

int orbitkv_restore(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys, void *out,
                    size_t *ret_blocks, struct orbitkv_error *err) {
    return run(ns, OC_KV_OP_RESTORE, keys, NULL, 0, out, ret_blocks, err);
}

int orbitkv_namespace_drop(struct orbitkv_namespace *ns, struct orbitkv_error *ret_err) {
    struct orbitkv_op op = {.kind = OC_KV_OP_DROP, .ns = ns};
    struct oc_error err;

    return oc_kv_public_error(oc_kv_op_run(&op, &err), &err, ret_err);
}

int orbitkv_namespace_last_drop(struct orbitkv_namespace *ns, uint64_t *ret,
                                struct orbitkv_error *ret_err) {
    struct orbitkv_op op = {.kind = OC_KV_OP_LAST_DROP, .ns = ns};
    struct oc_error err;
    int r = oc_kv_op_run(&op, &err);

    *ret = r == 0 ? op.parts[0].answer.blocks : 0;
    return oc_kv_public_error(r, &err, ret_err);
}

/* ---- asynchronous operations ---- */

static int check_layout(const struct orbitkv_namespace *ns, const struct orbitkv_layout *layout,
                        struct oc_error *err) {
    size_t slot = layout->first_slot;
    uint64_t filled = 0;

    if (layout->piece_count == 0 || layout->piece_count > ORBITKV_MAX_PIECES) {
        return oc_error_set(err, OC_E_INVALID, "the layout has %zu pieces; it must have 1 to %d",
                            layout->piece_count, ORBITKV_MAX_PIECES);
    }
    for (size_t i = 0; i < layout->piece_count; i++) {
        const struct orbitkv_piece *p = &layout->pieces[i];

        if (p->base == NULL || p->bytes == 0 || slot >= ns->slot_count ||
            p->bytes > ns->slot_bytes[slot] - filled) {
            return oc_error_set(err, OC_E_INVALID, "piece %zu is empty or does not fit slot %zu", i,
                                slot);
        }
        filled += p->bytes;
        if (filled == ns->slot_bytes[slot]) {
            slot++;
            filled = 0;
        }
    }
    return filled == 0 ? 0
                       : oc_error_set(err, OC_E_INVALID, "the pieces do not fill slot %zu", slot);
}

static void *append(uint8_t **at, const void *data, size_t len) {
    void *copy = len > 0 ? memcpy(*at, data, len) : *at;

    *at += len;
    return copy;
}

/* What only some operations have. */
struct extras {
    const struct orbitkv_keys *parents;
    uint32_t drop_mark;
    uint32_t *checksums;
};

/* One allocation holds the operation and copies of its arguments. */
static int start(struct orbitkv_namespace *ns, enum oc_kv_op kind, const struct orbitkv_keys *in,
                 struct extras extras, const struct orbitkv_layout *layout,
                 const uint32_t *block_ids, struct orbitkv_op **ret, struct oc_error *err) {
    int r = check_count(in, err);

    if (r != 0 || (layout != NULL && (r = check_layout(ns, layout, err)) != 0)) {
        return r;
    }
    OC_CLEANUP(oc_free_ptr) uint8_t *lengths = malloc(2 * in->count + 1);
    struct oc_kv_keys keys, parents;
    if (lengths == NULL || (r = read_keys(in, lengths, &keys, err)) != 0 ||
        (r = read_parents(extras.parents, keys, lengths + keys.count, &parents, err)) != 0) {
        return lengths == NULL ? no_memory(err) : r;
    }
    size_t hash_bytes = oc_kv_keys_bytes(keys);
    if (kind == OC_KV_OP_QUERY &&
        (keys.count > ORBITKV_MAX_QUERY_BLOCKS || hash_bytes > ORBITKV_MAX_QUERY_HASH_BYTES)) {
        return oc_error_set(err, OC_E_INVALID,
                            "a query takes at most %d hashes and %d bytes of them",
                            ORBITKV_MAX_QUERY_BLOCKS, ORBITKV_MAX_QUERY_HASH_BYTES);
    }
    size_t pieces_bytes = layout != NULL ? layout->piece_count * sizeof *layout->pieces : 0;
    size_t ids_bytes = layout != NULL ? keys.count * sizeof *block_ids : 0;
    struct orbitkv_op *op = malloc(sizeof *op + pieces_bytes + ids_bytes + keys.count + hash_bytes +
                                   oc_kv_keys_size(parents));
    if (op == NULL) {
        return no_memory(err);
    }
    uint8_t *at = (uint8_t *)(op + 1);
    *op = (struct orbitkv_op){.kind = kind, .ns = ns, .keys = keys, .drop_mark = extras.drop_mark};
    if (extras.checksums != NULL) {
        op->checksums = memset(extras.checksums, 0, keys.count * sizeof *op->checksums);
    }
    if (layout != NULL) {
        op->layout = *layout;
        op->layout.pieces = append(&at, layout->pieces, pieces_bytes);
        op->block_ids = append(&at, block_ids, ids_bytes);
    }
    op->keys = oc_kv_keys_copy(at, keys);
    op->parents = oc_kv_keys_copy(at + keys.count + hash_bytes, parents);
    oc_kv_op_begin(op);
    *ret = op;
    return 0;
}

int orbitkv_query_start(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys,
                        struct orbitkv_op **ret, struct orbitkv_error *ret_err) {
    struct oc_error err;

    return oc_kv_public_error(
        start(ns, OC_KV_OP_QUERY, keys, (struct extras){0}, NULL, NULL, ret, &err), &err, ret_err);
}

int orbitkv_save_start(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys,
                       const struct orbitkv_layout *layout, const uint32_t *block_ids,
                       struct orbitkv_op **ret, struct orbitkv_error *ret_err) {
    return orbitkv_save_linked_start(ns, keys, &chained, layout, block_ids, ret, ret_err);
}

int orbitkv_save_linked_start(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys,
                              const struct orbitkv_keys *parents,
                              const struct orbitkv_layout *layout, const uint32_t *block_ids,
                              struct orbitkv_op **ret, struct orbitkv_error *ret_err) {
    struct oc_error err;

    OC_CHECK(layout != NULL);
    return oc_kv_public_error(start(ns, OC_KV_OP_SAVE, keys, (struct extras){.parents = parents},
                                    layout, block_ids, ret, &err),
                              &err, ret_err);
}

int orbitkv_save_stamped_start(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys,
                               const struct orbitkv_keys *parents, uint32_t drop_mark,
                               const struct orbitkv_layout *layout, const uint32_t *block_ids,
                               struct orbitkv_op **ret, struct orbitkv_error *ret_err) {
    struct oc_error err;

    OC_CHECK(layout != NULL);
    const struct extras extras = {.parents = parents != NULL ? parents : &chained,
                                  .drop_mark = drop_mark};
    int r = start(ns, OC_KV_OP_SAVE, keys, extras, layout, block_ids, ret, &err);
    return oc_kv_public_error(r, &err, ret_err);
}

int orbitkv_restore_start(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys,
                          const struct orbitkv_layout *layout, const uint32_t *block_ids,
                          struct orbitkv_op **ret, struct orbitkv_error *ret_err) {
    return orbitkv_restore_unverified_start(ns, keys, layout, block_ids, NULL, ret, ret_err);
}

int orbitkv_restore_unverified_start(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys,
                                     const struct orbitkv_layout *layout, const uint32_t *block_ids,
                                     uint32_t *ret_checksums, struct orbitkv_op **ret,
                                     struct orbitkv_error *ret_err) {
    struct extras extras = {0};
    struct oc_error err;

    OC_CHECK(layout != NULL);
    extras.checksums = ret_checksums;
    return oc_kv_public_error(
        start(ns, OC_KV_OP_RESTORE, keys, extras, layout, block_ids, ret, &err), &err, ret_err);
}

/* Adds up the keys of the parts and their bytes. */
static int measure_set(const struct orbitkv_client *c, const struct orbitkv_part *parts,
                       size_t part_count, bool retains, size_t *keys, size_t *bytes,
                       struct oc_error *err) {
    for (size_t i = 0; i < part_count; i++) {
        const struct orbitkv_keys *in = &parts[i].keys;
        uint32_t known = ORBITKV_PART_PREFIX | ORBITKV_PART_UNLINKED;

        if (retains && i == 0) {
            known |= ORBITKV_PART_TURN;
        }
        if (parts[i].ns == NULL || parts[i].ns->client != c) {
            return oc_error_set(err, OC_E_INVALID,
                                "the namespace of part %zu does not belong to this client", i);
        }
        if ((parts[i].flags & ~known) != 0 || parts[i].reserved != 0) {
            return oc_error_set(err, OC_E_INVALID, "part %zu has an unknown flag", i);
        }
        if (in->count > KEYS_MAX - *keys) {
            return oc_error_set(err, OC_E_INVALID, "a set has more than %u hashes", KEYS_MAX);
        }
        *keys += in->count;
        /* A length that is too large is refused when the keys are read. */
        *bytes += in->lengths != NULL
                      ? oc_kv_keys_bytes((struct oc_kv_keys){in->lengths, NULL, in->count})
                      : in->count * (uint8_t)in->hash_bytes;
    }
    return 0;
}

/* What an operation on a set does. */
struct purpose {
    enum oc_kv_op kind;
    uint16_t flags;
    struct oc_span retention;
    uint32_t ttl_ms;
    uint32_t limit_ms; /* of a sliding lease; 0: none */
    uint32_t min_kib_per_s;
    enum oc_kv_op request;
    uint32_t feed_id;
    const uint32_t *needed; /* for each part, or NULL */
};

/* One allocation holds the operation, its parts that have keys, its result, the keys and the name.
 * A set may have no namespace, so it also holds one that only names the client. */
static int start_set(struct orbitkv_client *c, struct purpose purpose,
                     const struct orbitkv_part *parts, size_t part_count, struct orbitkv_op **ret,
                     struct oc_error *err) {
    size_t count = 0, bytes = 0;
    int r = measure_set(c, parts, part_count, purpose.ttl_ms > 0, &count, &bytes, err);

    if (r != 0) {
        return r;
    }
    if (purpose.request == OC_KV_OP_RESUME_POINT &&
        (part_count > OC_KV_REQUEST_PARTS || count > OC_KV_REQUEST_KEYS ||
         bytes > ORBITKV_MAX_QUERY_HASH_BYTES)) {
        return oc_error_set(err, OC_E_INVALID,
                            "a resume point takes at most %u parts, %u hashes and %d bytes of them",
                            OC_KV_REQUEST_PARTS, OC_KV_REQUEST_KEYS, ORBITKV_MAX_QUERY_HASH_BYTES);
    }
    struct oc_kv_client_set *set;
    OC_CLEANUP(oc_free_ptr)
    struct orbitkv_op *op =
        malloc(sizeof *op + sizeof *op->ns + sizeof *set + part_count * sizeof *set->parts +
               2 * count + bytes + purpose.retention.len);
    if (op == NULL) {
        return no_memory(err);
    }
    struct orbitkv_namespace *ns = (void *)(op + 1);
    *ns = (struct orbitkv_namespace){.client = c};
    set = (void *)ns->slot_bytes;
    *set = (struct oc_kv_client_set){.sources = (uint8_t *)(set->parts + part_count),
                                     .request = purpose.request,
                                     .feed_id = purpose.feed_id,
                                     .ttl_ms = purpose.ttl_ms,
                                     .limit_ms = purpose.limit_ms,
                                     .min_kib_per_s = purpose.min_kib_per_s};
    uint8_t *lengths = (uint8_t *)memset(set->sources, OC_KV_NOWHERE, count) + count;
    uint8_t *at = lengths + count;
    *op = (struct orbitkv_op){
        .kind = purpose.kind, .flags = purpose.flags, .keys = {lengths, at, 0}, .set = set};
    for (const struct orbitkv_part *p = parts; p < parts + part_count; p++) {
        struct oc_kv_keys keys;

        if ((r = read_keys(&p->keys, lengths + op->keys.count, &keys, err)) != 0) {
            return r;
        }
        if (keys.count > 0) {
            (void)append(&at, keys.hashes, oc_kv_keys_bytes(keys)); /* op->keys covers them */
            op->keys.count += keys.count;
            set->parts[set->part_count++] =
                (struct oc_kv_client_part){p->ns,
                                           op->keys.count,
                                           (p->flags & ORBITKV_PART_PREFIX) != 0,
                                           (p->flags & ORBITKV_PART_UNLINKED) != 0,
                                           (p->flags & ORBITKV_PART_TURN) != 0,
                                           purpose.needed != NULL ? purpose.needed[p - parts] : 0};
        }
    }
    set->retention =
        oc_span(append(&at, purpose.retention.p, purpose.retention.len), purpose.retention.len);
    op->ended = count == 0 && purpose.retention.len == 0;
    if (!op->ended) {
        op->ns = ns;
        oc_kv_op_begin(op);
    }
    *ret = OC_TAKE(op);
    return 0;
}

int orbitkv_find_start(struct orbitkv_client *c, const struct orbitkv_part *parts,
                       size_t part_count, struct orbitkv_op **ret, struct orbitkv_error *ret_err) {
    const struct purpose purpose = {.kind = OC_KV_OP_FIND, .flags = OC_KV_FORECAST};
    struct oc_error err;

    return oc_kv_public_error(start_set(c, purpose, parts, part_count, ret, &err), &err, ret_err);
}

int orbitkv_lease_start(struct orbitkv_client *c, const struct orbitkv_part *parts,
                        size_t part_count, struct orbitkv_op **ret, struct orbitkv_error *ret_err) {
    return orbitkv_lease_start_with(c, parts, part_count, 0, ret, ret_err);
}

int orbitkv_lease_start_with(struct orbitkv_client *c, const struct orbitkv_part *parts,
                             size_t part_count, uint32_t flags, struct orbitkv_op **ret,
                             struct orbitkv_error *ret_err) {
    return orbitkv_lease_start_within(c, parts, part_count, flags, 0, ret, ret_err);
}

static int read_lease_flags(uint32_t flags, uint16_t *wire, struct oc_error *err) {
    const uint32_t known = ORBITKV_LEASE_SLIDING | ORBITKV_LEASE_NO_WAIT | ORBITKV_LEASE_OVERLAP |
                           ORBITKV_LEASE_NEW_REQUEST;

    if ((flags & ~known) != 0) {
        return oc_error_set(err, OC_E_INVALID, "the lease has an unknown flag");
    }
    if ((flags & ORBITKV_LEASE_SLIDING) != 0) {
        *wire |= OC_KV_SLIDING;
    } else if ((flags & ORBITKV_LEASE_OVERLAP) != 0) {
        return oc_error_set(err, OC_E_INVALID, "only a sliding lease can overlap its restores");
    }
    if ((flags & ORBITKV_LEASE_NO_WAIT) != 0) {
        *wire |= OC_KV_NO_WAIT;
    }
    if ((flags & ORBITKV_LEASE_OVERLAP) != 0) {
        *wire |= OC_KV_OVERLAP;
    }
    if ((flags & ORBITKV_LEASE_NEW_REQUEST) != 0) {
        *wire |= OC_KV_NEW_REQUEST;
    }
    return 0;
}

int orbitkv_lease_start_within(struct orbitkv_client *c, const struct orbitkv_part *parts,
                               size_t part_count, uint32_t flags, uint32_t limit_ms,
                               struct orbitkv_op **ret, struct orbitkv_error *ret_err) {
    return orbitkv_lease_start_unless_slow(c, parts, part_count, flags, limit_ms, 0, ret, ret_err);
}

int orbitkv_lease_start_unless_slow(struct orbitkv_client *c, const struct orbitkv_part *parts,
                                    size_t part_count, uint32_t flags, uint32_t limit_ms,
                                    uint64_t min_bytes_per_s, struct orbitkv_op **ret,
                                    struct orbitkv_error *ret_err) {
    struct purpose purpose = {.kind = OC_KV_OP_LEASE, .limit_ms = limit_ms};
    struct oc_error err;
    int r = read_lease_flags(flags, &purpose.flags, &err);

    if (min_bytes_per_s > 0) {
        purpose.flags |= OC_KV_FORECAST;
        purpose.min_kib_per_s = (uint32_t)oc_min(min_bytes_per_s / 1024, UINT32_MAX);
    }
    if (r == 0) {
        r = start_set(c, purpose, parts, part_count, ret, &err);
    }
    return oc_kv_public_error(r, &err, ret_err);
}

int orbitkv_prefetch_start(struct orbitkv_client *c, const struct orbitkv_part *parts,
                           size_t part_count, struct orbitkv_op **ret,
                           struct orbitkv_error *ret_err) {
    const struct purpose purpose = {.kind = OC_KV_OP_LEASE, .flags = OC_KV_PREFETCH};
    struct oc_error err;

    return oc_kv_public_error(start_set(c, purpose, parts, part_count, ret, &err), &err, ret_err);
}

static int start_retention(struct orbitkv_client *c, const char *name, struct purpose purpose,
                           const struct orbitkv_part *parts, size_t part_count,
                           struct orbitkv_op **ret, struct oc_error *err) {
    size_t len = name != NULL ? strnlen(name, ORBITKV_MAX_RETENTION_NAME_BYTES + 1) : 0;

    if (len == 0 || len > ORBITKV_MAX_RETENTION_NAME_BYTES) {
        return oc_error_set(err, OC_E_INVALID, "the name of a retention must have 1 to %d bytes",
                            ORBITKV_MAX_RETENTION_NAME_BYTES);
    }
    purpose.retention = oc_span(name, len);
    return start_set(c, purpose, parts, part_count, ret, err);
}

int orbitkv_retain_start(struct orbitkv_client *c, const char *name,
                         const struct orbitkv_part *parts, size_t part_count, uint32_t ttl_ms,
                         struct orbitkv_op **ret, struct orbitkv_error *ret_err) {
    struct oc_error err;
    int r =
        ttl_ms == 0 || ttl_ms > ORBITKV_MAX_RETENTION_MS
            ? oc_error_set(&err, OC_E_INVALID, "a retention must last 1 ms to 24 hours")
            : start_retention(c, name, (struct purpose){.kind = OC_KV_OP_LEASE, .ttl_ms = ttl_ms},
                              parts, part_count, ret, &err);

    return oc_kv_public_error(r, &err, ret_err);
}

int orbitkv_release_start(struct orbitkv_client *c, const char *name, struct orbitkv_op **ret,
                          struct orbitkv_error *ret_err) {
    static const struct orbitkv_part none;
    struct oc_error err;

    return oc_kv_public_error(
        start_retention(c, name, (struct purpose){.kind = OC_KV_OP_LEASE}, &none, 0, ret, &err),
        &err, ret_err);
}

int orbitkv_handoff_start(struct orbitkv_client *c, enum orbitkv_handoff_step step,
                          const char *name, const struct orbitkv_part *parts, size_t part_count,
                          uint32_t time_ms, struct orbitkv_op **ret,
                          struct orbitkv_error *ret_err) {
    static const struct orbitkv_part none;
    static const struct purpose purposes[] = {
        [ORBITKV_HANDOFF_SAVING] = {.request = OC_KV_OP_BEGIN_HANDOFF, .flags = OC_KV_SAVING},
        [ORBITKV_HANDOFF_SAVED] = {.request = OC_KV_OP_BEGIN_HANDOFF},
        [ORBITKV_HANDOFF_AWAIT] = {.request = OC_KV_OP_AWAIT_HANDOFF},
        [ORBITKV_HANDOFF_END] = {.request = OC_KV_OP_END_HANDOFF},
    };
    struct oc_error err;
    int r;

    if ((size_t)step >= OC_ARRAY_LEN(purposes)) {
        r = oc_error_set(&err, OC_E_INVALID, "a handoff has no step %d", (int)step);
    } else if (step != ORBITKV_HANDOFF_END &&
               (time_ms == 0 || time_ms > ORBITKV_MAX_RETENTION_MS)) {
        r = oc_error_set(&err, OC_E_INVALID, "the time of a handoff must be 1 ms to 24 hours");
    } else {
        struct purpose purpose = purposes[step];

        purpose.kind = OC_KV_OP_FIND; /* it has no lease */
        purpose.limit_ms = time_ms;
        r = start_retention(c, name, purpose, part_count > 0 ? parts : &none, part_count, ret,
                            &err);
    }
    return oc_kv_public_error(r, &err, ret_err);
}

/* With the lock. On success, c->link has the manager's welcome. */
static int require_welcome(struct orbitkv_client *c, struct oc_error *err) {
    OC_CLEANUP(oc_kv_link_unref_ptr) struct oc_kv_link *l = NULL;
    int r = oc_kv_client_link(c, oc_mono_ns(), &l, err);

    if (r != 0) {
        return r;
    }
    if (!l->welcomed) {
        oc_kv_client_check(c, l);
    }
    if (l != c->link || !l->welcomed) {
        return oc_error_set(err, OC_E_UNAVAILABLE, "the manager has not answered yet");
    }
    return 0;
}

int orbitkv_handoff_source(struct orbitkv_client *c, char ret[ORBITKV_MAX_NODE_ID_BYTES + 1],
                           struct orbitkv_error *ret_err) {
    struct oc_error err;

    oc_kv_client_lock(c);
    int r = require_welcome(c, &err);
    if (r == 0) {
        memcpy(ret, c->link->node_id, sizeof c->link->node_id);
    }
    oc_kv_client_unlock(c);
    return oc_kv_public_error(r, &err, ret_err);
}

int orbitkv_get_capacity(struct orbitkv_client *c, struct orbitkv_capacity *ret,
                         struct orbitkv_error *ret_err) {
    struct oc_error err;

    oc_kv_client_lock(c);
    int r = require_welcome(c, &err);
    if (r == 0) {
        *ret = c->link->capacity;
        ret->connections = atomic_load(&c->link->channel->connections);
        ret->drop_mark = atomic_load(&c->link->channel->drop_mark);
    }
    oc_kv_client_unlock(c);
    return oc_kv_public_error(r, &err, ret_err);
}

int orbitkv_resume_point_start(struct orbitkv_client *c, const struct orbitkv_part *parts,
                               size_t part_count, const uint32_t *needed, struct orbitkv_op **ret,
                               struct orbitkv_error *ret_err) {
    const struct purpose purpose = {
        .kind = OC_KV_OP_FIND, .request = OC_KV_OP_RESUME_POINT, .needed = needed};
    struct oc_error err;

    return oc_kv_public_error(start_set(c, purpose, parts, part_count, ret, &err), &err, ret_err);
}

int orbitkv_feed_find_start(struct orbitkv_feed *feed, const struct orbitkv_keys *keys,
                            struct orbitkv_op **ret, struct orbitkv_error *ret_err) {
    const struct purpose purpose = {
        .kind = OC_KV_OP_FIND, .request = OC_KV_OP_FEED_FIND, .feed_id = feed->memory->id};
    const struct orbitkv_part part = {.ns = feed->ns, .keys = *keys};
    struct orbitkv_client *c = feed->ns->client;
    struct oc_error err;

    oc_kv_client_lock(c);
    int r = oc_kv_feed_check(feed, &err);
    oc_kv_client_unlock(c);
    if (r == 0) {
        r = start_set(c, purpose, &part, 1, ret, &err);
    }
    return oc_kv_public_error(r, &err, ret_err);
}

void orbitkv_count_prompt(struct orbitkv_client *c, uint32_t wanted_tokens,
                          uint32_t usable_tokens) {
    oc_kv_client_lock(c);
    if (c->link != NULL) {
        oc_kv_client_notify(c, c->link->serial,
                            (struct oc_kv_header){.op = OC_KV_OP_COUNT_PROMPT,
                                                  .wanted_tokens = wanted_tokens,
                                                  .usable_tokens = usable_tokens});
    }
    oc_kv_client_unlock(c);
}

void orbitkv_count_prefill(struct orbitkv_client *c, uint32_t engine_tokens, uint32_t loaded_tokens,
                           uint32_t computed_tokens) {
    oc_kv_client_lock(c);
    if (c->link != NULL) {
        oc_kv_client_notify(c, c->link->serial,
                            (struct oc_kv_header){.op = OC_KV_OP_COUNT_PREFILL,
                                                  .computed_tokens = computed_tokens,
                                                  .cached = {engine_tokens, loaded_tokens}});
    }
    oc_kv_client_unlock(c);
}

const uint8_t *orbitkv_op_sources(const struct orbitkv_op *op) {
    return op->ended && op->set != NULL ? op->set->sources : NULL;
}

size_t orbitkv_op_forecasts(const struct orbitkv_op *op, const struct orbitkv_forecast **ret) {
    if (!op->ended || op->set == NULL || op->error.code != 0) {
        return 0;
    }
    *ret = op->set->forecasts;
    return op->set->forecast_count;
}

int orbitkv_op_limited(const struct orbitkv_op *op) {
    return op->ended && op->limited;
}

static uint64_t deadline_after(int timeout_ms) {
    return timeout_ms < 0 ? UINT64_MAX : oc_mono_ns() + (unsigned)timeout_ms * OC_NS_PER_MS;
}

int orbitkv_op_send(struct orbitkv_op *op, int timeout_ms) {
    return oc_kv_op_send(op, deadline_after(timeout_ms)) ? ORBITKV_OK : ORBITKV_PENDING;
}

int orbitkv_op_await_stream(struct orbitkv_op *op, int timeout_ms) {
    return oc_kv_op_await_stream(op, deadline_after(timeout_ms)) ? ORBITKV_OK : ORBITKV_PENDING;
}

int orbitkv_op_wait(struct orbitkv_op *op, int timeout_ms, size_t *ret_blocks,
                    struct orbitkv_error *err) {
    if (!oc_kv_op_advance(op, deadline_after(timeout_ms))) {
        return ORBITKV_PENDING;
    }
    *ret_blocks = op->blocks;
    return oc_kv_public_error(op->error.code, &op->error, err);
}

void orbitkv_op_finish(struct orbitkv_op *op) {
    if (!op->ended) {
        oc_kv_op_finish(op);
    }
}

void orbitkv_op_free(struct orbitkv_op *op) {
    if (op != NULL && op->ns != NULL) { /* an empty set has no namespace and never began */
        oc_kv_op_done(op);
    }
    free(op);
}
