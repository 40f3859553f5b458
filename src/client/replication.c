/* Parses ocache.v1.Replication into one allocation: the struct, its members, then the rest. */
#include <stdlib.h>

#include "client/client_internal.h"

#define MEMBERS_FIELD  12u
#define REFUSAL_FIELD  14u
#define RECOVERY_FIELD 15u
#define FIELDS         14u /* the fields of `struct fields` are below this */

/* A message whose first fields are texts and whose others are numbers. */
struct fields {
    const char *texts[FIELDS];
    uint64_t numbers[FIELDS];
};

/* Copies the text to *at, and advances it. A text and its zero byte are shorter than its field. */
static int read_text(const struct oc_pb_field *f, char **at, const char **ret) {
    struct oc_span text = OC_SPAN_EMPTY;
    int rc = oc_pb_as_string(f, &text);

    *ret = text.len > 0 ? memcpy(*at, text.p, text.len) : "";
    *at += text.len + 1;
    return rc;
}

/* The field with the number `skipped` is neither. */
static int read_fields(struct oc_span message, uint32_t texts, uint32_t skipped, char **at,
                       struct fields *ret) {
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_pb_field f;
    int rc = 0;

    for (size_t i = 0; i < FIELDS; i++) {
        ret->texts[i] = "";
        ret->numbers[i] = 0;
    }
    while (rc == 0 && (rc = oc_pb_next(&r, &f)) == 1) {
        if (f.number <= texts) {
            rc = read_text(&f, at, &ret->texts[f.number]);
        } else if (f.number < FIELDS && f.number != skipped) {
            rc = oc_pb_as_uint64(&f, &ret->numbers[f.number]);
        } else {
            rc = 0;
        }
    }
    return rc;
}

static int as_enum(uint64_t number) {
    return number > INT32_MAX ? INT32_MAX : (int)number;
}

static int read_member(struct oc_span message, char **at, struct ocache_member *ret,
                       struct ocache_absence *ret_absence, int *ret_vote) {
    struct fields f;
    int rc = read_fields(message, 3, 13, at, &f);

    *ret = (struct ocache_member){
        .id = f.texts[1],
        .address = f.texts[2],
        .zone = f.texts[3],
        .role = as_enum(f.numbers[4]),
        .presence = as_enum(f.numbers[5]),
        .health = as_enum(f.numbers[6]),
        .wait = as_enum(f.numbers[7]),
        .hints = f.numbers[8],
    };
    *ret_absence = (struct ocache_absence){.hides_values = f.numbers[9] != 0,
                                           .missed_writes = f.numbers[11] != 0,
                                           .removal_in_ms = f.numbers[10]};
    *ret_vote = as_enum(f.numbers[12]);
    return rc;
}

static size_t count_members(struct oc_span message) {
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_pb_field f;
    size_t count = 0;

    while (oc_pb_next(&r, &f) == 1) {
        count += f.number == MEMBERS_FIELD;
    }
    return count;
}

struct ocache_replication *cl_replication_parse(struct oc_span message) {
    size_t count = count_members(message);
    struct ocache_replication *report = NULL;

    if (count <= CL_TOPOLOGY_NODES && message.len <= CL_TOPOLOGY_BYTES) {
        report = calloc(1, sizeof *report +
                               count * (sizeof *report->members + sizeof *report->absences +
                                        sizeof *report->votes) +
                               message.len);
    }
    if (report == NULL) {
        return NULL;
    }
    struct ocache_member *members = (struct ocache_member *)(report + 1);
    struct ocache_absence *absences = (struct ocache_absence *)(members + count);
    int *votes = (int *)(absences + count);
    char *at = (char *)(votes + count);
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_pb_field field;
    struct fields f;
    int rc = read_fields(message, 1, MEMBERS_FIELD, &at, &f);

    *report = (struct ocache_replication){
        .node_id = f.texts[1],
        .mode = as_enum(f.numbers[2]),
        .role = as_enum(f.numbers[3]),
        .factor = (uint32_t)f.numbers[4],
        .next_factor = (uint32_t)f.numbers[5],
        .under_replicated_ppm = (uint32_t)f.numbers[6],
        .unavailable_ppm = (uint32_t)f.numbers[7],
        .copy_done = f.numbers[8] < f.numbers[9] ? f.numbers[8] : f.numbers[9],
        .copy_total = f.numbers[9],
        .values_sent = f.numbers[10],
        .bytes_sent = f.numbers[11],
        .members = members,
        .absences = absences,
        .ownerless_ppm = (uint32_t)f.numbers[13],
        .votes = votes,
        .refusal = "",
        .recovery = "",
    };
    while (rc == 0 && oc_pb_next(&r, &field) == 1) {
        if (field.number == MEMBERS_FIELD) {
            rc = field.wire == OC_PB_LEN
                     ? read_member(field.bytes, &at, &members[report->member_count++], absences++,
                                   votes++)
                     : OC_E_INVALID;
        } else if (field.number == REFUSAL_FIELD) {
            rc = read_text(&field, &at, &report->refusal);
        } else if (field.number == RECOVERY_FIELD) {
            rc = read_text(&field, &at, &report->recovery);
        }
    }
    if (rc != 0) {
        free(OC_TAKE(report));
    }
    return report;
}

void ocache_replication_free(struct ocache_replication *replication) {
    free(replication);
}
