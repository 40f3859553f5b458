/* Requests of the Redis protocol. Fed in pieces, and with an argument skipped, the parser must find
 * what it finds in the whole input. The arguments also serve as integers, patterns, keys, and
 * the options and values of commands that change a key. */
#include <stdlib.h>

#include "base/check.h"
#include "core/codec/pb.h"
#include "core/codec/resp_change.h"
#include "core/codec/resp_key.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

#define NOW_MS      INT64_C(1800000000000)
#define PATTERN_MAX OC_RESP_GLOB_MAX

static uint8_t scratch[OC_RESP_SCRATCH_BYTES], other_scratch[OC_RESP_SCRATCH_BYTES];

static void check_same(struct oc_resp_args a, struct oc_resp_args b) {
    OC_CHECK(a.left == b.left);
    while (a.left > 0) {
        OC_CHECK(oc_span_equal(oc_resp_next(&a), oc_resp_next(&b)));
    }
}

/* Keys and names correspond one to one. */
static void check_key(struct oc_span key, unsigned db, size_t cut) {
    static uint8_t room[OC_KEY_MAX], other_room[OC_KEY_MAX];
    struct oc_span name = oc_resp_key_encode(db, key, room), back;

    OC_CHECK(name.len > 0 || key.len > OC_RESP_KEY_FITS);
    OC_CHECK(db > 0 || !oc_resp_key_is_ascii(key) || name.p == key.p);
    if (name.len > 0) {
        OC_CHECK(oc_utf8_valid(name) && (oc_resp_key_apart(name).len == 0 || db == 0));
        OC_CHECK(oc_resp_key_decode(db, name, other_room, &back) && oc_span_equal(back, key));
        OC_CHECK(!oc_resp_key_decode((db + 1) % OC_RESP_DATABASES, name, other_room, &back));
        back = oc_resp_key_prefix(db, oc_span(key.p, cut % (key.len + 1)), other_room);
        OC_CHECK(oc_utf8_valid(back) && oc_span_starts_with(name, back));
    }
    if (oc_utf8_valid(key) && oc_resp_key_decode(db, key, room, &back)) {
        OC_CHECK(oc_span_equal(oc_resp_key_encode(db, back, other_room), key));
    }
}

/* The key's name is also what it holds. Bytes that a change does not ask for are withheld, and its
 * room is no larger than it asks for. */
static void check_apply(enum oc_resp_command command, const struct oc_resp_change *asked,
                        struct oc_key_state read) {
    struct oc_change_needs needs = {0};

    oc_change_needs_add(&needs, &asked->change);
    if (read.version != 0) {
        read.value =
            oc_span(asked->key.len <= needs.read_bytes ? asked->key.p : NULL, asked->key.len);
    }
    uint8_t *room = needs.room_bytes > 0 ? malloc(needs.room_bytes) : NULL;
    struct oc_key_state key = read;
    struct oc_change_result result = oc_change_apply(&asked->change, &key, NOW_MS, room);
    enum oc_key_write write = oc_change_write(&read, &key);

    OC_CHECK(result.error == NULL || !result.applied);
    OC_CHECK(result.applied || write == OC_KEY_UNCHANGED ||
             (write == OC_KEY_DELETE && read.version == 0));
    OC_CHECK(write != OC_KEY_SET_TTL || read.version != 0);
    OC_CHECK(!needs.blind || key.replaced);
    OC_CHECK(oc_lifetime_end_ms(key.lifetime, NOW_MS) > NOW_MS);
    OC_CHECK(oc_resp_stat_number(command, &key, NOW_MS) >= -2);
    free(room);
}

static void check_change(struct oc_resp_args args) {
    static const struct oc_key_state states[] = {
        {0},
        {.version = 1, .lifetime = {OC_LIFETIME_NEVER, 0}},
        {.version = 1, .lifetime = {OC_LIFETIME_UNTIL, NOW_MS + 100}},
        {.version = 1, .lifetime = {OC_LIFETIME_DEFAULT, NOW_MS + 100}},
    };
    struct oc_span name = oc_resp_next(&args);
    enum oc_resp_command command = oc_resp_command_find(name);
    struct oc_resp_change asked;

    OC_CHECK(!oc_resp_command_is_unsupported(name) || command == OC_RESP_UNKNOWN);
    if (!oc_resp_is_change(command) ||
        oc_resp_change_parse(command, args, NOW_MS, &asked, NULL) != 0) {
        return;
    }
    OC_CHECK(oc_resp_change_parse(command, args, 0, &asked, NULL) == 0); /* groups.c relies on it */
    for (size_t i = 0; i < OC_ARRAY_LEN(states); i++) {
        check_apply(command, &asked, states[i]);
    }
}

static void use_arguments(struct oc_resp_args args) {
    struct oc_span before = OC_SPAN_EMPTY;

    check_change(args);

    while (args.left > 0) {
        struct oc_span arg = oc_resp_next(&args);
        uint8_t prefix[PATTERN_MAX];
        int64_t start, end;
        uint64_t from, to;

        OC_CHECK(oc_resp_command_name(oc_resp_command_find(arg)) != NULL);
        if (oc_number_parse_integer(before, &start) && oc_number_parse_integer(arg, &end)) {
            oc_resp_range(start, end, args.left, &from, &to);
            OC_CHECK(from <= to && to <= args.left);
        }
        if (before.len <= PATTERN_MAX) {
            struct oc_resp_glob glob;

            oc_resp_glob_compile(before, oc_span(prefix, oc_resp_glob_prefix(before, prefix)),
                                 &glob);
            OC_CHECK(oc_resp_glob_run(&glob, arg) == oc_resp_glob_match(before, arg));
        }
        check_key(arg, 0, before.len);
        check_key(arg, 1 + args.left % (OC_RESP_DATABASES - 1), before.len);
        before = arg;
    }
}

static void check_skipping(struct oc_resp_parser p, const struct oc_resp_frame *partial,
                           struct oc_span in, struct oc_resp_frame whole) {
    size_t at = partial->len + (size_t)partial->open_len;
    struct oc_resp_frame rest;

    OC_CHECK(partial->args.left + partial->missing == whole.args.left);
    for (uint32_t i = 0; i < partial->args.left; i++) {
        (void)oc_resp_next(&whole.args); /* before the skipped one */
    }
    OC_CHECK(oc_resp_next(&whole.args).len == partial->open_len);
    oc_resp_skip(&p);
    OC_CHECK(oc_resp_parse(&p, oc_span(in.p + at, in.len - at), other_scratch, &rest) ==
             OC_RESP_WHOLE);
    OC_CHECK(at + rest.len == whole.len);
    check_same(rest.args, whole.args);
}

/* Each piece is a heap copy of its own, so that reading past it is found. */
static void check_in_pieces(struct oc_span in, enum oc_resp_status expected,
                            const struct oc_resp_frame *whole) {
    enum oc_resp_status status = OC_RESP_PARTIAL;
    struct oc_resp_parser p = {0};
    bool skipped = false;

    for (size_t len = 0; status == OC_RESP_PARTIAL && len < in.len;) {
        struct oc_resp_frame frame;

        len += 1 + len / 32;
        len = len < in.len ? len : in.len;
        uint8_t *copy = malloc(len);

        OC_CHECK(copy != NULL);
        status = oc_resp_parse(&p, oc_span(memcpy(copy, in.p, len), len), other_scratch, &frame);
        if (status == OC_RESP_WHOLE) {
            OC_CHECK(expected == OC_RESP_WHOLE && frame.len == whole->len);
            check_same(frame.args, whole->args);
        } else if (expected == OC_RESP_WHOLE && frame.open_len > 0 && !skipped) {
            check_skipping(p, &frame, in, *whole);
            skipped = true;
        }
        free(copy);
    }
    OC_CHECK(status == expected);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    for (struct oc_span in = oc_span(data, size); in.len > 0;) {
        struct oc_resp_parser p = {0};
        struct oc_resp_frame frame;
        enum oc_resp_status status = oc_resp_parse(&p, in, scratch, &frame);

        check_in_pieces(in, status, &frame);
        if (status != OC_RESP_WHOLE) {
            OC_CHECK(status == OC_RESP_PARTIAL || frame.error != NULL);
            break;
        }
        OC_CHECK(frame.len > 0 && frame.len <= in.len);
        use_arguments(frame.args);
        in = oc_span(in.p + frame.len, in.len - frame.len);
    }
    return 0;
}
