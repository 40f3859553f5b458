/* Lookups walk the whole set: it has a few kilobytes, and who asks is a person with a tool. */
#include "rpc/reflection_set.h"

#define NESTING_MAX 8u /* of messages in messages; ours have none */

enum { SET_FILE = 1 };
enum { NAME = 1 }; /* of every descriptor */
enum { FILE_PACKAGE = 2, FILE_DEPENDENCY, FILE_MESSAGE, FILE_ENUM, FILE_SERVICE, FILE_EXTENSION };
enum { MESSAGE_FIELD = 2, MESSAGE_NESTED, MESSAGE_ENUM, MESSAGE_EXTENSION = 6, MESSAGE_ONEOF = 8 };
enum { ENUM_VALUE = 2 };
enum { SERVICE_METHOD = 2 };

bool oc_descriptor_next(struct oc_pb_reader *r, uint32_t number, struct oc_span *ret) {
    struct oc_pb_field f;

    while (oc_pb_next(r, &f) == 1) {
        if (f.number == number && oc_pb_as_bytes(&f, ret) == 0) {
            return true;
        }
    }
    return false;
}

static struct oc_span first(struct oc_span descriptor, uint32_t number) {
    struct oc_pb_reader r = oc_pb_reader(descriptor);
    struct oc_span s = OC_SPAN_EMPTY;

    return oc_descriptor_next(&r, number, &s) ? s : OC_SPAN_EMPTY;
}

struct oc_span oc_descriptor_name(struct oc_span descriptor) {
    return first(descriptor, NAME);
}

struct oc_span oc_file_package(struct oc_span file) {
    return first(file, FILE_PACKAGE);
}

bool oc_file_by_name(struct oc_span set, struct oc_span name, struct oc_span *ret) {
    struct oc_pb_reader r = oc_pb_reader(set);

    while (oc_descriptor_next(&r, SET_FILE, ret)) {
        if (oc_span_equal(oc_descriptor_name(*ret), name)) {
            return true;
        }
    }
    return false;
}

/* What is left of a qualified name inside the scope `name`; false when it lies elsewhere. */
static bool enter(struct oc_span qualified, struct oc_span name, struct oc_span *ret) {
    if (name.len == 0) {
        *ret = qualified;
        return true;
    }
    if (qualified.len <= name.len + 1 || !oc_span_starts_with(qualified, name) ||
        qualified.p[name.len] != '.') {
        return false;
    }
    *ret = oc_span(qualified.p + name.len + 1, qualified.len - name.len - 1);
    return true;
}

/* One of the descriptor's parts of this kind has that very name. */
static bool has_part(struct oc_span descriptor, uint32_t number, struct oc_span name) {
    struct oc_pb_reader r = oc_pb_reader(descriptor);
    struct oc_span part;

    while (oc_descriptor_next(&r, number, &part)) {
        if (oc_span_equal(oc_descriptor_name(part), name)) {
            return true;
        }
    }
    return false;
}

/* An enum's values live beside the enum, not in it. */
static bool in_enums(struct oc_span scope, uint32_t number, struct oc_span name) {
    struct oc_pb_reader r = oc_pb_reader(scope);
    struct oc_span e;

    while (oc_descriptor_next(&r, number, &e)) {
        if (oc_span_equal(oc_descriptor_name(e), name) || has_part(e, ENUM_VALUE, name)) {
            return true;
        }
    }
    return false;
}

static bool in_services(struct oc_span file, struct oc_span name) {
    struct oc_pb_reader r = oc_pb_reader(file);
    struct oc_span service, rest;

    while (oc_descriptor_next(&r, FILE_SERVICE, &service)) {
        struct oc_span mine = oc_descriptor_name(service);

        if (oc_span_equal(mine, name) ||
            (enter(name, mine, &rest) && has_part(service, SERVICE_METHOD, rest))) {
            return true;
        }
    }
    return false;
}

static bool in_messages(struct oc_span scope, uint32_t number, struct oc_span name,
                        bool messages_only, unsigned depth) {
    struct oc_pb_reader r = oc_pb_reader(scope);
    struct oc_span m, rest;

    while (depth < NESTING_MAX && oc_descriptor_next(&r, number, &m)) {
        struct oc_span mine = oc_descriptor_name(m);

        if (oc_span_equal(mine, name)) {
            return true;
        }
        if (!enter(name, mine, &rest)) {
            continue;
        }
        if (in_messages(m, MESSAGE_NESTED, rest, messages_only, depth + 1) ||
            (!messages_only &&
             (has_part(m, MESSAGE_FIELD, rest) || has_part(m, MESSAGE_ONEOF, rest) ||
              has_part(m, MESSAGE_EXTENSION, rest) || in_enums(m, MESSAGE_ENUM, rest)))) {
            return true;
        }
    }
    return false;
}

static bool find(struct oc_span set, struct oc_span symbol, bool messages_only,
                 struct oc_span *ret) {
    struct oc_pb_reader r = oc_pb_reader(set);
    struct oc_span rest;

    while (oc_descriptor_next(&r, SET_FILE, ret)) {
        if (!enter(symbol, oc_file_package(*ret), &rest)) {
            continue;
        }
        if (in_messages(*ret, FILE_MESSAGE, rest, messages_only, 0) ||
            (!messages_only && (in_services(*ret, rest) || in_enums(*ret, FILE_ENUM, rest) ||
                                has_part(*ret, FILE_EXTENSION, rest)))) {
            return true;
        }
    }
    return false;
}

bool oc_file_by_symbol(struct oc_span set, struct oc_span symbol, struct oc_span *ret) {
    return find(set, symbol, false, ret);
}

bool oc_message_exists(struct oc_span set, struct oc_span name) {
    struct oc_span file;

    return find(set, name, true, &file);
}

static bool among(const struct oc_span *files, size_t count, struct oc_span file) {
    for (size_t i = 0; i < count; i++) {
        if (files[i].p == file.p) {
            return true;
        }
    }
    return false;
}

size_t oc_file_closure(struct oc_span set, struct oc_span file, struct oc_span *ret, size_t cap) {
    size_t count = 0;

    if (cap > 0) {
        ret[count++] = file;
    }
    for (size_t i = 0; i < count; i++) {
        struct oc_pb_reader r = oc_pb_reader(ret[i]);
        struct oc_span name, import;

        while (count < cap && oc_descriptor_next(&r, FILE_DEPENDENCY, &name)) {
            if (oc_file_by_name(set, name, &import) && !among(ret, count, import)) {
                ret[count++] = import;
            }
        }
    }
    return count;
}
