/* The table-driven codec of the replication messages. */
#include "core/replica/wire.h"

#include "base/hash.h"
#include "core/codec/pb.h"
#include "core/replica/layout.h"
#include "core/ring/ring.h"
#include "core/seglog/format.h"

#define TOKENS_MAX 4096u
#define KEYS_MAX   (UINT64_C(8) * OC_MEMBERS_MAX)

/* A field's number is its position plus one. `max` limits a number, or the length of bytes. It is 0
 * in the gaps, which are skipped: OC_ROWS_FIELD, and fields that an earlier journal may have. */
struct wire_field {
    size_t offset;
    bool bytes;
    uint64_t max;
};

#define NUMBER(type, name, max)                                                                    \
    { offsetof(struct type, name), false, max }
#define BYTES(type, name, max)                                                                     \
    { offsetof(struct type, name), true, max }

static const struct wire_field item_fields[] = {
    NUMBER(oc_replica_item, op, OC_ITEM_LAST),
    BYTES(oc_replica_item, key, OC_KEY_MAX),
    NUMBER(oc_replica_item, stamp, OC_STAMP_MAX),
    NUMBER(oc_replica_item, kind, OC_COPY_MISSING),
    NUMBER(oc_replica_item, expires_at_s, UINT32_MAX),
    BYTES(oc_replica_item, value, OC_INLINE_MAX),
    NUMBER(oc_replica_item, view, UINT64_MAX),
    BYTES(oc_replica_item, skipped, 1u << 16),
    NUMBER(oc_replica_item, hinted_at, OC_STAMP_MAX),
    NUMBER(oc_replica_item, primary, 1),
    NUMBER(oc_replica_item, age_us, OC_STAMP_MAX),
    NUMBER(oc_replica_item, from, UINT64_MAX),
    BYTES(oc_replica_item, content_type, UINT8_MAX),
    NUMBER(oc_replica_item, reads, 3),
    NUMBER(oc_replica_item, len, UINT64_C(1) << 50),
    NUMBER(oc_replica_item, expiry_detail, OC_EXPIRY_DEFAULT),
    NUMBER(oc_replica_item, from_progress.stamp, OC_STAMP_MAX),
    NUMBER(oc_replica_item, from_progress.put_seq, UINT64_MAX),
};
static const struct wire_field reply_fields[] = {
    NUMBER(oc_reply, answer, OC_ANSWER_COMING),     NUMBER(oc_reply, wait_ms, 60000),
    NUMBER(oc_reply, hinted_at, OC_STAMP_MAX),      NUMBER(oc_reply, clock, OC_STAMP_MAX),
    NUMBER(oc_reply, progress.stamp, OC_STAMP_MAX), NUMBER(oc_reply, progress.put_seq, UINT64_MAX),
};
static const struct wire_field row_fields[] = {
    BYTES(oc_row, id, OC_RING_TEXT_MAX),
    BYTES(oc_row, addr, OC_RING_TEXT_MAX),
    BYTES(oc_row, zone, OC_RING_TEXT_MAX),
    BYTES(oc_row, tokens, UINT64_C(4) * TOKENS_MAX),
    NUMBER(oc_row, directory_id, OC_STAMP_MAX),
    NUMBER(oc_row, seq, OC_STAMP_MAX),
    NUMBER(oc_row, role, OC_ROLE_REMOVED),
    NUMBER(oc_row, presence, OC_PRESENCE_STOPPED),
    NUMBER(oc_row, wanted_factor, OC_FACTOR_MAX),
    NUMBER(oc_row, voter, 1),
    [12 - 1] = NUMBER(oc_row, handed, 1),
    NUMBER(oc_row, incomplete, 1),
    NUMBER(oc_row, replaces, 1),
    [20 - 1] = NUMBER(oc_row, run, UINT64_MAX),
    [22 - 1] = NUMBER(oc_row, lease_ms, OC_LEASE_MAX_MS),
    NUMBER(oc_row, reset_at, OC_STAMP_MAX),
    NUMBER(oc_row, up, 1),
    NUMBER(oc_row, outs, OC_STAMP_MAX),
    NUMBER(oc_row, in_epoch, OC_STAMP_MAX),
    NUMBER(oc_row, out_epoch, OC_STAMP_MAX),
    NUMBER(oc_row, added, OC_STAMP_MAX),
    NUMBER(oc_row, seated, OC_STAMP_MAX),
    NUMBER(oc_row, copied_in, OC_STAMP_MAX),
    NUMBER(oc_row, drain_epoch, OC_STAMP_MAX),
};
static const struct wire_field table_fields[] = {
    NUMBER(oc_table_head, cluster, UINT64_MAX),
    NUMBER(oc_table_head, term, OC_STAMP_MAX),
    NUMBER(oc_table_head, term_epoch, OC_STAMP_MAX),
    NUMBER(oc_table_head, epoch, OC_STAMP_MAX),
    NUMBER(oc_table_head, view, UINT64_MAX),
    NUMBER(oc_table_head, factor, OC_FACTOR_MAX),
    NUMBER(oc_table_head, shape_epoch, OC_STAMP_MAX),
    NUMBER(oc_table_head, lost_epoch, OC_STAMP_MAX),
    NUMBER(oc_table_head, changes, OC_STAMP_MAX),
    NUMBER(oc_table_head, moves, OC_STAMP_MAX),
    NUMBER(oc_table_head, thin_epoch, OC_STAMP_MAX),
    NUMBER(oc_table_head, kept_epoch, OC_STAMP_MAX),
};
static const struct wire_field hello_fields[] = {
    NUMBER(oc_hello, from, UINT64_MAX),
    NUMBER(oc_hello, to, UINT64_MAX),
    NUMBER(oc_hello, run, UINT64_MAX),
    NUMBER(oc_hello, clock, OC_STAMP_MAX),
    NUMBER(oc_hello, view, UINT64_MAX),
    /* Without field 6, a node of 0.7.0 rejects the hello as invalid. */
    [7 - 1] = NUMBER(oc_hello, epoch, OC_STAMP_MAX),
    NUMBER(oc_hello, serial, UINT64_MAX),
    NUMBER(oc_hello, flags, UINT64_MAX),
    NUMBER(oc_hello, cluster, UINT64_MAX),
    NUMBER(oc_hello, lease_ms, OC_LEASE_MAX_MS),
    NUMBER(oc_hello, to_directory_id, OC_STAMP_MAX),
    NUMBER(oc_hello, factor, OC_FACTOR_MAX),
    NUMBER(oc_hello, directory_id, OC_STAMP_MAX),
    [16 - 1] = NUMBER(oc_hello, term, OC_STAMP_MAX),
    NUMBER(oc_hello, progress.stamp, OC_STAMP_MAX),
    NUMBER(oc_hello, to_progress.stamp, OC_STAMP_MAX),
    NUMBER(oc_hello, reset_at, OC_STAMP_MAX),
    NUMBER(oc_hello, bootstrap_hash, UINT64_MAX),
    NUMBER(oc_hello, progress.put_seq, UINT64_MAX),
    NUMBER(oc_hello, to_progress.put_seq, UINT64_MAX),
    NUMBER(oc_hello, to_run, UINT64_MAX),
    NUMBER(oc_hello, protocol, UINT32_MAX),
    BYTES(oc_hello, table, UINT32_MAX),
    BYTES(oc_hello, unreached, KEYS_MAX),
    BYTES(oc_hello, forget, KEYS_MAX),
    NUMBER(oc_hello, ballot, OC_STAMP_MAX),
    BYTES(oc_hello, proposal, UINT32_MAX),
    NUMBER(oc_hello, promised, OC_STAMP_MAX),
    NUMBER(oc_hello, accepted, OC_STAMP_MAX),
    BYTES(oc_hello, accepted_table, UINT32_MAX),
};
static const struct wire_field record_fields[] = {
    BYTES(oc_journal_record, held, UINT32_MAX),
    NUMBER(oc_journal_record, factor, OC_FACTOR_MAX),
    [4 - 1] = NUMBER(oc_journal_record, settled, OC_STAMP_MAX),
    NUMBER(oc_journal_record, hint_for, UINT64_MAX),
    BYTES(oc_journal_record, hint, OC_KEY_MAX),
    NUMBER(oc_journal_record, stamp, OC_STAMP_MAX),
    NUMBER(oc_journal_record, self, UINT64_MAX),
    [13 - 1] = NUMBER(oc_journal_record, progress, OC_STAMP_MAX),
    NUMBER(oc_journal_record, reset_at, OC_STAMP_MAX),
    [16 - 1] = BYTES(oc_journal_record, witnessed, UINT32_MAX),
    NUMBER(oc_journal_record, distrust_seq, UINT64_MAX),
    [21 - 1] = NUMBER(oc_journal_record, lead, OC_STAMP_MAX),
    [23 - 1] = NUMBER(oc_journal_record, update, 1),
    [25 - 1] = BYTES(oc_journal_record, witnessed_seqs, UINT32_MAX),
    NUMBER(oc_journal_record, purged_stamp, OC_STAMP_MAX),
    [28 - 1] = BYTES(oc_journal_record, table, UINT32_MAX),
    BYTES(oc_journal_record, doubts, UINT32_MAX),
    NUMBER(oc_journal_record, directory_id, OC_STAMP_MAX),
    NUMBER(oc_journal_record, absent_seq, UINT64_MAX),
    NUMBER(oc_journal_record, lost_stamp, OC_STAMP_MAX),
    NUMBER(oc_journal_record, unordered, 1),
    NUMBER(oc_journal_record, incomplete, 1),
    NUMBER(oc_journal_record, promised, OC_STAMP_MAX),
    NUMBER(oc_journal_record, accepted, OC_STAMP_MAX),
    BYTES(oc_journal_record, accepted_table, UINT32_MAX),
};

static const struct {
    const struct wire_field *fields;
    uint32_t count;
    size_t size;
} types[] = {
    [OC_WIRE_ITEM] = {item_fields, OC_ARRAY_LEN(item_fields), sizeof(struct oc_replica_item)},
    [OC_WIRE_REPLY] = {reply_fields, OC_ARRAY_LEN(reply_fields), sizeof(struct oc_reply)},
    [OC_WIRE_ROW] = {row_fields, OC_ARRAY_LEN(row_fields), sizeof(struct oc_row)},
    [OC_WIRE_HELLO] = {hello_fields, OC_ARRAY_LEN(hello_fields), sizeof(struct oc_hello)},
    [OC_WIRE_RECORD] = {record_fields, OC_ARRAY_LEN(record_fields),
                        sizeof(struct oc_journal_record)},
    [OC_WIRE_TABLE] = {table_fields, OC_ARRAY_LEN(table_fields), sizeof(struct oc_table_head)},
};

/* Returns the size; writes too unless `w` is NULL. */
static size_t put_fields(struct oc_pb_writer *w, enum oc_wire_type type, const void *message) {
    size_t size = 0;

    for (uint32_t i = 0; i < types[type].count; i++) {
        if (types[type].fields[i].max == 0) {
            continue;
        }
        const void *at = (const uint8_t *)message + types[type].fields[i].offset;
        const struct oc_span *bytes = at;
        const uint64_t *number = at;

        if (types[type].fields[i].bytes) {
            if (w != NULL) {
                oc_pb_put_bytes_opt(w, i + 1, *bytes);
            } else {
                size += oc_pb_bytes_opt_size(i + 1, *bytes);
            }
        } else if (*number != 0 && w != NULL) {
            oc_pb_put_uint64(w, i + 1, *number);
        } else if (*number != 0) {
            size += oc_pb_uint64_size(i + 1, *number);
        }
    }
    return size;
}

int oc_wire_put(struct oc_buf *out, uint32_t field, enum oc_wire_type type, const void *message) {
    size_t body = put_fields(NULL, type, message);
    size_t size = body + (field != 0 ? oc_pb_len_size(field, body) : 0);

    if (oc_buf_reserve(out, size + 1) != 0) {
        return OC_E_EXHAUSTED;
    }
    struct oc_pb_writer w = oc_pb_writer(out->data + out->len, size);

    if (field != 0) {
        oc_pb_put_len(&w, field, body);
    }
    (void)put_fields(&w, type, message); /* the size is known */
    out->len += size;
    return 0;
}

uint64_t oc_wire_hash(enum oc_wire_type type, const void *message, uint64_t seed) {
    for (uint32_t i = 0; i < types[type].count; i++) {
        const struct wire_field *field = &types[type].fields[i];

        if (field->max == 0) {
            continue;
        }
        const void *at = (const uint8_t *)message + field->offset;

        seed = oc_hash_seeded(
            field->bytes ? *(const struct oc_span *)at : oc_span(at, sizeof(uint64_t)), seed);
    }
    return seed;
}

static bool is_valid(enum oc_wire_type type, const void *message) {
    const struct oc_replica_item *item = message;
    const struct oc_row *row = message;
    const struct oc_hello *hello = message;
    const struct oc_table_head *table = message;

    switch (type) {
    case OC_WIRE_ITEM:
        return item->op != 0 && item->skipped.len % 8 == 0 &&
               oc_expiry_ok(item->expires_at_s, item->expiry_detail) &&
               (item->op < OC_ITEM_FETCH || item->key.len > 0) &&
               (item->op > OC_ITEM_HINT || (item->key.len > 0 && item->stamp != 0)) &&
               (item->op != OC_ITEM_WRITE || item->kind == OC_COPY_VALUE || item->value.len == 0);
    case OC_WIRE_ROW:
        return oc_ring_id_ok(row->id) && row->tokens.len % 4 == 0 && row->wanted_factor > 0 &&
               row->directory_id != 0 && oc_ring_id_ok(row->addr) &&
               (row->zone.len == 0 || oc_ring_id_ok(row->zone));
    case OC_WIRE_HELLO:
        return hello->protocol == OC_HELLO_PROTOCOL && hello->factor > 0 &&
               hello->unreached.len % 8 == 0 && hello->forget.len % 8 == 0;
    case OC_WIRE_TABLE:
        return table->cluster != 0 && table->epoch != 0 && table->view != 0 && table->factor > 0;
    default:
        return true;
    }
}

int oc_wire_get(struct oc_span bytes, enum oc_wire_type type, void *ret) {
    struct oc_pb_reader reader = oc_pb_reader(bytes);
    struct oc_pb_field f;
    int rc;

    memset(ret, 0, types[type].size);
    while ((rc = oc_pb_next(&reader, &f)) > 0) {
        if (f.number > types[type].count || types[type].fields[f.number - 1].max == 0) {
            continue;
        }
        const struct wire_field *known = &types[type].fields[f.number - 1];
        void *at = (uint8_t *)ret + known->offset;

        if (f.wire != (known->bytes ? OC_PB_LEN : OC_PB_VARINT) ||
            (known->bytes ? f.bytes.len : f.value) > known->max) {
            return OC_E_INVALID;
        }
        if (known->bytes) {
            *(struct oc_span *)at = f.bytes;
        } else {
            *(uint64_t *)at = f.value;
        }
    }
    return rc == 0 && is_valid(type, ret) ? 0 : OC_E_INVALID;
}

int oc_wire_next(struct oc_span *rest, uint32_t field, enum oc_wire_type type, void *ret) {
    struct oc_pb_reader reader = oc_pb_reader(*rest);
    struct oc_pb_field f;
    int rc;

    while ((rc = oc_pb_next(&reader, &f)) > 0) {
        if (f.number == field) {
            *rest = oc_span(reader.p, (size_t)(reader.end - reader.p));
            return f.wire == OC_PB_LEN && oc_wire_get(f.bytes, type, ret) == 0 ? 1 : OC_E_INVALID;
        }
    }
    return rc;
}
