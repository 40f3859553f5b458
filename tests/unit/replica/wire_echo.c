/* For tests/e2e/test_replication_wire.py: decodes the named message from standard input, prints its
 * fields to standard error, and encodes it again to standard output. */
#include <stdio.h>

#include "core/replica/wire.h"

#define NUMBER(name) (void)fprintf(stderr, #name " %lu\n", m.name)
#define BYTES(name)  (void)fprintf(stderr, #name " %.*s\n", (int)m.name.len, (const char *)m.name.p)

static void echo_item(struct oc_span in, struct oc_buf *out) {
    struct oc_replica_item m;

    OC_CHECK(oc_wire_get(in, OC_WIRE_ITEM, &m) == 0 && oc_wire_put(out, 0, OC_WIRE_ITEM, &m) == 0);
    NUMBER(op);
    NUMBER(stamp);
    NUMBER(kind);
    NUMBER(expires_at_s);
    NUMBER(expiry_detail);
    NUMBER(view);
    NUMBER(hinted_at);
    NUMBER(primary);
    NUMBER(age_us);
    NUMBER(from);
    NUMBER(reads);
    NUMBER(len);
    NUMBER(from_progress.stamp);
    NUMBER(from_progress.put_seq);
    BYTES(key);
    BYTES(value);
    BYTES(skipped);
    BYTES(content_type);
}

static void echo_reply(struct oc_span in, struct oc_buf *out) {
    struct oc_reply m;

    OC_CHECK(oc_wire_get(in, OC_WIRE_REPLY, &m) == 0 &&
             oc_wire_put(out, 0, OC_WIRE_REPLY, &m) == 0);
    NUMBER(answer);
    NUMBER(wait_ms);
    NUMBER(hinted_at);
    NUMBER(clock);
    NUMBER(progress.stamp);
    NUMBER(progress.put_seq);
}

static void echo_row(struct oc_span in, struct oc_buf *out) {
    struct oc_row m;

    OC_CHECK(oc_wire_get(in, OC_WIRE_ROW, &m) == 0 && oc_wire_put(out, 0, OC_WIRE_ROW, &m) == 0);
    NUMBER(directory_id);
    NUMBER(seq);
    NUMBER(role);
    NUMBER(presence);
    NUMBER(wanted_factor);
    NUMBER(voter);
    NUMBER(handed);
    NUMBER(incomplete);
    NUMBER(replaces);
    NUMBER(run);
    NUMBER(lease_ms);
    NUMBER(reset_at);
    NUMBER(up);
    NUMBER(outs);
    NUMBER(in_epoch);
    NUMBER(out_epoch);
    NUMBER(added);
    NUMBER(seated);
    NUMBER(copied_in);
    NUMBER(drain_epoch);
    BYTES(id);
    BYTES(addr);
    BYTES(zone);
    BYTES(tokens);
}

static void put_rows(struct oc_span in, struct oc_buf *out) {
    for (struct oc_row row; oc_wire_next(&in, OC_ROWS_FIELD, OC_WIRE_ROW, &row) > 0;) {
        OC_CHECK(oc_wire_put(out, OC_ROWS_FIELD, OC_WIRE_ROW, &row) == 0);
    }
}

static void echo_hello(struct oc_span in, struct oc_buf *out) {
    struct oc_hello m;

    OC_CHECK(oc_wire_get(in, OC_WIRE_HELLO, &m) == 0 &&
             oc_wire_put(out, 0, OC_WIRE_HELLO, &m) == 0);
    NUMBER(from);
    NUMBER(to);
    NUMBER(run);
    NUMBER(clock);
    NUMBER(view);
    NUMBER(factor);
    NUMBER(epoch);
    NUMBER(serial);
    NUMBER(flags);
    NUMBER(cluster);
    NUMBER(lease_ms);
    NUMBER(to_directory_id);
    NUMBER(directory_id);
    NUMBER(term);
    NUMBER(progress.stamp);
    NUMBER(progress.put_seq);
    NUMBER(to_progress.stamp);
    NUMBER(to_progress.put_seq);
    NUMBER(reset_at);
    NUMBER(bootstrap_hash);
    NUMBER(to_run);
    NUMBER(protocol);
    NUMBER(ballot);
    NUMBER(promised);
    NUMBER(accepted);
    BYTES(unreached);
    BYTES(forget);
    put_rows(in, out);
}

static void echo_table(struct oc_span in, struct oc_buf *out) {
    struct oc_table_head m;

    OC_CHECK(oc_wire_get(in, OC_WIRE_TABLE, &m) == 0 &&
             oc_wire_put(out, 0, OC_WIRE_TABLE, &m) == 0);
    NUMBER(cluster);
    NUMBER(term);
    NUMBER(term_epoch);
    NUMBER(epoch);
    NUMBER(view);
    NUMBER(factor);
    NUMBER(shape_epoch);
    NUMBER(lost_epoch);
    NUMBER(changes);
    NUMBER(moves);
    NUMBER(thin_epoch);
    NUMBER(kept_epoch);
    put_rows(in, out);
}

int main(int argc, char **argv) {
    uint8_t bytes[4096];
    struct oc_span in = oc_span(bytes, fread(bytes, 1, sizeof bytes, stdin));
    struct oc_buf out;

    OC_CHECK(argc == 2);
    oc_buf_init(&out, SIZE_MAX);
    (strcmp(argv[1], "Item") == 0    ? echo_item
     : strcmp(argv[1], "Reply") == 0 ? echo_reply
     : strcmp(argv[1], "Row") == 0   ? echo_row
     : strcmp(argv[1], "Table") == 0 ? echo_table
                                     : echo_hello)(in, &out);
    OC_CHECK(fwrite(out.data, 1, out.len, stdout) == out.len);
    oc_buf_done(&out);
    return 0;
}
