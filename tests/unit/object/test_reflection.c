/* Lookups in a descriptor set that has what ours has not: messages in messages, a file without a
 * package, imports in a circle. Our own set is asked over the wire, in
 * tests/e2e/test_reflection.py. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#include <cmocka.h>

#include "base/check.h"
#include "base/mem.h"
#include "rpc/reflection_set.h"

enum { FILE_NAME = 1, PACKAGE, DEPENDENCY, MESSAGE, ENUM, SERVICE, EXTENSION };

/* A descriptor under construction; the parts are added as bytes. */
static void add(struct oc_buf *b, uint32_t number, struct oc_span bytes) {
    uint8_t head[2 * OC_PB_VARINT_MAX];
    struct oc_pb_writer w = oc_pb_writer(head, sizeof head);

    oc_pb_put_len(&w, number, bytes.len);
    assert_int_equal(oc_buf_append(b, head, (size_t)(w.p - head)), 0);
    if (bytes.len > 0) {
        assert_int_equal(oc_buf_append(b, bytes.p, bytes.len), 0);
    }
}

static void add_str(struct oc_buf *b, uint32_t number, const char *s) {
    add(b, number, oc_span_str(s));
}

/* Hands a finished part over. */
static void add_part(struct oc_buf *b, uint32_t number, struct oc_buf *part) {
    add(b, number, oc_buf_span(part));
    part->len = 0;
}

static struct oc_buf set, part, inner, deeper;

static int make(void **state) {
    struct oc_buf file;

    (void)state;
    oc_buf_init(&set, 65536);
    oc_buf_init(&part, 65536);
    oc_buf_init(&inner, 65536);
    oc_buf_init(&deeper, 65536);
    oc_buf_init(&file, 65536);
    /* message M { message N { f; oneof o; } enum E { V } extension x }  service S { rpc Do }
     * extension
     * y */
    add_str(&deeper, 1, "f");
    add_str(&inner, 1, "N");
    add_part(&inner, 2, &deeper);
    add_str(&deeper, 1, "o");
    add_part(&inner, 8, &deeper);
    add_str(&part, 1, "M");
    add_part(&part, 3, &inner);
    add_str(&deeper, 1, "V");
    add_str(&inner, 1, "E");
    add_part(&inner, 2, &deeper);
    add_part(&part, 4, &inner);
    add_str(&inner, 1, "x");
    add_part(&part, 6, &inner);
    add_str(&file, FILE_NAME, "a.proto");
    add_str(&file, PACKAGE, "p.q");
    add_str(&file, DEPENDENCY, "b.proto");
    add_str(&file, DEPENDENCY, "missing.proto");
    add_part(&file, MESSAGE, &part);
    add_str(&inner, 1, "Do");
    add_str(&part, 1, "S");
    add_part(&part, 2, &inner);
    add_part(&file, SERVICE, &part);
    add_str(&part, 1, "y");
    add_part(&file, EXTENSION, &part);
    add_part(&set, 1, &file);
    /* No package; imports the first, which imports it. */
    add_str(&file, FILE_NAME, "b.proto");
    add_str(&file, DEPENDENCY, "a.proto");
    add_str(&part, 1, "Bare");
    add_part(&file, MESSAGE, &part);
    add_part(&set, 1, &file);
    oc_buf_done(&file);
    return 0;
}

static int unmake(void **state) {
    (void)state;
    oc_buf_done(&set);
    oc_buf_done(&part);
    oc_buf_done(&inner);
    oc_buf_done(&deeper);
    return 0;
}

static void test_symbols(void **state) {
    static const struct {
        const char *symbol, *file; /* NULL: none has it */
    } cases[] = {
        {"p.q.M", "a.proto"},
        {"p.q.M.N", "a.proto"},
        {"p.q.M.N.f", "a.proto"},
        {"p.q.M.N.o", "a.proto"},
        {"p.q.M.E", "a.proto"},
        {"p.q.M.V", "a.proto"}, /* beside E */
        {"p.q.M.E.V", NULL},
        {"p.q.M.x", "a.proto"},
        {"p.q.y", "a.proto"},
        {"p.q.S", "a.proto"},
        {"p.q.S.Do", "a.proto"},
        {"p.q.S.Do.", NULL},
        {"p.q.Do", NULL},
        {"p.q.N", NULL},
        {"p.q.M.N.f.g", NULL},
        {"p.q.M.", NULL},
        {"p.q.", NULL},
        {"p.q", NULL},
        {"p.M", NULL},
        {"M", NULL},
        {"Bare", "b.proto"},
        {"p.q.Bare", NULL},
        {"", NULL},
        {".p.q.M", NULL},
    };

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        struct oc_span file;
        bool found = oc_file_by_symbol(oc_buf_span(&set), oc_span_str(cases[i].symbol), &file);

        if (found != (cases[i].file != NULL)) {
            fail_msg("%s", cases[i].symbol);
        }
        if (found) {
            assert_true(oc_span_equal(oc_descriptor_name(file), oc_span_str(cases[i].file)));
        }
    }
}

static void test_only_messages(void **state) {
    static const char *const there[] = {"p.q.M", "p.q.M.N", "Bare"};
    static const char *const absent[] = {"p.q.S", "p.q.M.E", "p.q.M.N.f", "p.q.y", ""};

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(there); i++) {
        assert_true(oc_message_exists(oc_buf_span(&set), oc_span_str(there[i])));
    }
    for (size_t i = 0; i < OC_ARRAY_LEN(absent); i++) {
        assert_false(oc_message_exists(oc_buf_span(&set), oc_span_str(absent[i])));
    }
}

static void test_imports_in_a_circle(void **state) {
    struct oc_span file, files[4];

    (void)state;
    assert_true(oc_file_by_name(oc_buf_span(&set), oc_span_str("a.proto"), &file));
    assert_int_equal(oc_file_closure(oc_buf_span(&set), file, files, 4), 2);
    assert_true(oc_span_equal(oc_descriptor_name(files[0]), oc_span_str("a.proto")));
    assert_true(oc_span_equal(oc_descriptor_name(files[1]), oc_span_str("b.proto")));
    assert_int_equal(oc_file_closure(oc_buf_span(&set), file, files, 1), 1);
    assert_int_equal(oc_file_closure(oc_buf_span(&set), file, files, 0), 0);
    assert_false(oc_file_by_name(oc_buf_span(&set), oc_span_str("missing.proto"), &file));
}

/* The nesting that lookups follow has a bound: the stack's use does not follow the input. */
static void test_nesting_is_bounded(void **state) {
    struct oc_buf deep, next;
    struct oc_span file;
    char name[64] = "m";

    (void)state;
    oc_buf_init(&deep, 1 << 20);
    oc_buf_init(&next, 1 << 20);
    add_str(&deep, 1, "m");
    for (int i = 0; i < 20; i++) {
        add_str(&next, 1, "m");
        add_part(&next, 3, &deep);
        struct oc_buf other = deep;
        deep = next;
        next = other;
    }
    add_part(&next, MESSAGE, &deep);
    add_part(&deep, 1, &next);
    for (int depth = 1; depth <= 20; depth++) {
        assert_int_equal(oc_file_by_symbol(oc_buf_span(&deep), oc_span_str(name), &file),
                         depth <= 8);
        size_t at = strlen(name);
        (void)snprintf(name + at, sizeof name - at, ".m");
    }
    oc_buf_done(&deep);
    oc_buf_done(&next);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_symbols),
        cmocka_unit_test(test_only_messages),
        cmocka_unit_test(test_imports_in_a_circle),
        cmocka_unit_test(test_nesting_is_bounded),
    };

    return cmocka_run_group_tests(tests, make, unmake);
}
