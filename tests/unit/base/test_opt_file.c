/* base/opt_file.h: what is read of a configuration file, what is refused and in which words. */
#include <stdarg.h>
#include <stddef.h>
#include <setjmp.h>
#include <stdint.h>
#include <cmocka.h>

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "base/opt_file.h"

#define TEST_OPTIONS(X)                                                                            \
    X(STRING, disk, "disk", "/var/cache", "data directory")                                        \
    X(INT64, ttl_s, "ttl", "0", "default time to live, in seconds", .max = 1000)                   \
    X(UINT64, seed, "seed", "0", "seed of the random numbers")                                     \
    X(DOUBLE, fraction, "fragmentation-threshold", "0.5", "dead fraction", .dmax = 1)              \
    X(DURATION, drain_ns, "drain-timeout", "30s", "how long to wait for calls in progress")        \
    X(SIZE, cap_bytes, "max-disk-usage", "0", "cap on what the store takes")                       \
    X(ENUM, sync, "sync", "none", "when to sync", .words = "none|interval|always")                 \
    X(LIST, seeds, "seeds", "", "peers to join")                                                   \
    X(BOOL, verbose, "v", "false", "log more")                                                     \
    X(INT64, old, "compaction-threads", "1", "of an older engine", .ignored = true,                \
      .hidden = true)                                                                              \
    X(STRING, config, "config", "", "the file", .not_in_file = true)                               \
    X(BOOL, version, "version", "false", "print the version", .flag_only = true)

struct test_options {
    TEST_OPTIONS(OC_OPT_FIELD)
};
#define ROW(...) OC_OPT_ROW(struct test_options, __VA_ARGS__)
static const struct oc_opt rows[] = {TEST_OPTIONS(ROW)};

static const struct oc_opt_table table = {
    .program = "tester",
    .usage = "[flags]",
    .env_prefix = "OCACHE_",
    .opts = rows,
    .count = OC_ARRAY_LEN(rows),
};

static struct oc_opts opts;
static struct test_options values;
static struct oc_error error;

static int teardown(void **state) {
    (void)state;
    oc_opts_done(&opts);
    return 0;
}

static int load_span(const char *const *env, const char *const *argv, struct oc_span text) {
    int argc = 0;

    while (argv != NULL && argv[argc] != NULL) {
        argc++;
    }
    oc_opts_done(&opts);
    memset(&values, 0, sizeof values);
    error = (struct oc_error){0};
    assert_int_equal(oc_opts_load(&opts, &table, &values, argc, (char *const *)(uintptr_t)argv,
                                  (char *const *)(uintptr_t)env, &error),
                     0);
    return oc_opts_load_file(&opts, "t.yaml", text, &error);
}

static int load(const char *text) {
    return load_span(NULL, NULL, oc_span_str(text));
}

static void assert_loads(const char *text) {
    if (load(text) != 0) {
        fail_msg("refused: %s\n%s", error.msg, text);
    }
}

static void test_every_kind(void **state) {
    (void)state;
    assert_loads("# a comment\n"
                 "disk: /srv/cache dir # another\n"
                 "ttl: 60\n"
                 "seed: \"0x10\"\n"
                 "fragmentation-threshold: .25\n"
                 "drain-timeout: 1h30m\n"
                 "max-disk-usage: 30gb\n"
                 "sync: 'always'\n"
                 "seeds: [a:1, \" b:2 \"]\n"
                 "v: true\n"
                 "compaction-threads: 7\n");
    assert_string_equal(values.disk, "/srv/cache dir");
    assert_int_equal(values.ttl_s, 60);
    assert_int_equal(values.seed, 16);
    assert_true(values.fraction == 0.25);
    assert_int_equal(values.drain_ns, 5400000000000);
    assert_true(values.cap_bytes == 30ull << 30);
    assert_int_equal(values.sync, 2);
    assert_int_equal(values.seeds.count, 2);
    assert_string_equal(values.seeds.items[0], "a:1");
    assert_string_equal(values.seeds.items[1], "b:2");
    assert_true(values.verbose);
    assert_string_equal(oc_opts_origin(&opts, "ttl"), "t.yaml:3");
    assert_true(oc_opts_is_set(&opts, "ttl"));
    assert_string_equal(oc_opts_origin(&opts, "config"), "default");
    size_t at = 0;
    assert_string_equal(oc_opts_next_ignored(&opts, &at)->name, "compaction-threads");
}

static void test_forms(void **state) {
    static const char *const none[] = {
        "ttl:\n", "ttl: null\n", "",     "\n",           "# nothing\n",
        "---\n",  "--- ~\n",     "{}\n", "\xef\xbb\xbf", "%YAML 1.1\n---\n{}\n...\n"};
    static const char *const three[] = {"TTL: 3\n",
                                        "\xef\xbb\xbfseed: 1\nttl: 3\n",
                                        "ttl: 3",
                                        "ttl: 3\r\n",
                                        "{ttl: 3}",
                                        "\xef\xbb\xbfttl: 3\n",
                                        "\"ttl\": '3'\n",
                                        "? ttl\n: 3\n",
                                        "---\nttl: 3\n...\n",
                                        "ttl:\n  3\n",
                                        "{\"ttl\": \"3\"}",
                                        "# x\n\nttl: 3 "};
    static const char *const caps[] = {"max-disk-usage: 5\n", "max_disk_usage: 5\n",
                                       "maxdiskusage: 5\n", "max_disk-usage: 5\n"};

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(none); i++) {
        assert_loads(none[i]);
        assert_false(oc_opts_is_set(&opts, "ttl"));
    }
    for (size_t i = 0; i < OC_ARRAY_LEN(three); i++) {
        assert_loads(three[i]);
        assert_int_equal(values.ttl_s, 3);
    }
    for (size_t i = 0; i < OC_ARRAY_LEN(caps); i++) {
        assert_loads(caps[i]);
        assert_int_equal(values.cap_bytes, 5);
    }
    assert_loads("seeds: a, b,c\ndisk: \"\"\n");
    assert_int_equal(values.seeds.count, 3);
    assert_string_equal(values.disk, "/var/cache");
    assert_loads("seeds: []\ndisk: 'null'\n");
    assert_int_equal(values.seeds.count, 0);
    assert_string_equal(values.disk, "null");
    assert_loads("seeds:\n- a\n- b\ndisk: \"a\\tb\\u00e9\"\n");
    assert_int_equal(values.seeds.count, 2);
    assert_string_equal(values.disk, "a\tb\xc3\xa9");
}

static void test_precedence(void **state) {
    static const char *const env[] = {"OCACHE_TTL=5", "OCACHE_SEEDS=e", NULL};
    static const char *const argv[] = {"tester", "-ttl=9", "-disk", "/flag", NULL};
    const char *text = "ttl: 3\ndisk: /file\nseeds: [f]\nseed: 4\n";

    (void)state;
    assert_int_equal(load_span(env, argv, oc_span_str(text)), 0);
    assert_int_equal(values.ttl_s, 9);
    assert_string_equal(values.disk, "/flag");
    assert_int_equal(values.seeds.count, 1);
    assert_string_equal(values.seeds.items[0], "e");
    assert_int_equal(values.seed, 4);
    assert_string_equal(oc_opts_origin(&opts, "ttl"), "flag -ttl");
    assert_string_equal(oc_opts_origin(&opts, "seeds"), "environment OCACHE_SEEDS");
    assert_string_equal(oc_opts_origin(&opts, "seed"), "t.yaml:4");
    /* What is overridden has to be right all the same: it would be wrong on the next start. */
    assert_int_equal(load_span(env, argv, oc_span_str("ttl: soon\n")), OC_E_INVALID);
    assert_non_null(strstr(error.msg, "t.yaml:1:6: bad value \"soon\" (key 'ttl')"));
    assert_int_equal(values.ttl_s, 9);
}

static void test_refused(void **state) {
    static const struct {
        const char *text, *says;
    } cases[] = {
        {"tll: 3\n", "t.yaml:1:1: key 'tll' is not an option; did you mean 'ttl'?"},
        {"\n  zzzzzzzzz: 3\n", "t.yaml:2:3: key 'zzzzzzzzz' is not an option ('tester -h'"},
        {"compactio-threads: 3\n", "key 'compactio-threads' is not an option ('tester -h'"},
        {"-ttl: 3\n", "key '-ttl' is not an option; did you mean 'ttl'?"},
        {"ttl_: 3\n", "key 'ttl_' is not an option"},
        {"tt: 3\n", "did you mean 'ttl'?"},
        {"? ''\n: 3\n", "key '' is not an option"},
        {"<<: {ttl: 3}\n", "t.yaml:1:1: key '<<': merging is not supported"},
        {"ttl: 3\nseed: 1\nttl: 3\n", "t.yaml:3:1: key 'ttl' is already set in line 1"},
        {"max_disk_usage: 3\nmax-disk-usage: 3\n",
         "t.yaml:2:1: key 'max-disk-usage' is already set in line 1"},
        {"version: true\n", "t.yaml:1:1: key 'version' is not allowed in a file"},
        {"config: x\n", "t.yaml:1:1: key 'config' is not allowed in a file"},
        {"ttl: [3]\n", "t.yaml:1:6: key 'ttl' has a list as its value: expected a whole number, "
                       "from 0 to 1000"},
        {"disk: {a: b}\n", "t.yaml:1:7: key 'disk' has a mapping as its value: expected text (the "
                           "file is one flat mapping)"},
        {"seeds: {a: b}\n", "key 'seeds' has a mapping"},
        {"seeds: [a, [b]]\n", "t.yaml:1:12: key 'seeds': list items must be strings"},
        {"seeds: [a, {b: c}]\n", "t.yaml:1:12: key 'seeds': list items must be strings"},
        {"seeds: ['a,b']\n", "t.yaml:1:9: key 'seeds': a comma in an item"},
        {"ttl: 1001\n", "t.yaml:1:6: bad value \"1001\" (key 'ttl'): out of range"},
        {"sync: no\n", "t.yaml:1:7: bad value \"no\" (key 'sync'): expected one of none interval"},
        {"v: maybe\n", "expected true or false"},
        {"max-disk-usage: 3 apples\n", "expected a size such as 65536, 64KiB or 30gb"},
        {"drain-timeout: 30\n", "t.yaml:1:16: bad value \"30\" (key 'drain-timeout'): expected a "
                                "duration such as 500ms, 30s or 1h30m"},
        {"compaction-threads: x\n", "(key 'compaction-threads'): expected a whole number"},
        {"disk: \"a\\0b\"\n", "t.yaml:1:7: key 'disk': a zero byte in the value"},
        {"ttl: &a 3\n", "t.yaml:1:6: key 'ttl': anchors (&name) are not supported"},
        {"ttl: *a\n", "t.yaml:1:6: key 'ttl': aliases (*name) are not supported"},
        {"ttl: !!int 3\n", "t.yaml:1:6: key 'ttl': tags (!name) are not supported"},
        {"seeds: !x [a]\n", "key 'seeds': tags (!name) are not supported"},
        {"seeds: &x [a]\n", "key 'seeds': anchors (&name) are not supported"},
        {"seeds: [a, *x]\n", "key 'seeds': aliases (*name) are not supported"},
        {"&a ttl: 3\n", "t.yaml:1:1: anchors (&name) are not supported"},
        {"!!map {ttl: 3}\n", "t.yaml:1:1: tags (!name) are not supported"},
        {"%TAG ! tag:a,b:\n---\nttl: 3\n", "a %TAG directive: tags are not supported"},
        {"ttl: 3\n---\nseed: 4\n", "t.yaml:2:1: a second document"},
        {"---\n---\n", "t.yaml:2:1: a second document"},
        {"- ttl\n", "t.yaml:1:1: the file must be one mapping of options, in lines such as 'disk: "
                    "/var/cache'"},
        {"ttl:\xc2\xa0"
         "3\n",
         "the file has a no-break space (U+00A0) after a colon"},
        {"ttl\n", "t.yaml:1:1: the file must be one mapping"},
        {"? [a]\n: b\n", "t.yaml:1:3: a key must be the name of an option"},
        {"{[a]: b}\n", "a key must be the name of an option"},
        {"ttl: 3\n\tseed: 4\n", "t.yaml:2:1: "},
        {"ttl: 'a\n", "t.yaml:2:1: found unexpected end of stream"},
        {"ttl: 3\nseed: \xff\n", "t.yaml:2:7: invalid leading UTF-8 octet (the file must be UTF-8"},
        {"ttl: \x01\n", "control characters are not allowed"},
        {"\xff\xfet", "incomplete UTF-16 character"},
        {"%YAML 3.0\n---\nttl: 3\n", "incompatible YAML document"},
    };

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        if (load(cases[i].text) != OC_E_INVALID) {
            fail_msg("taken: %s", cases[i].text);
        }
        if (strstr(error.msg, cases[i].says) == NULL) {
            fail_msg("%s\n\"%s\" does not say \"%s\"", cases[i].text, error.msg, cases[i].says);
        }
    }
}

static void test_bounds(void **state) {
    char *text = malloc(OC_OPTS_FILE_MAX + 1);
    char path[300];

    (void)state;
    assert_non_null(text);
    /* The largest file is read, a comment that fills it, and a byte more is too much. */
    memset(text, 'x', OC_OPTS_FILE_MAX + 1);
    memcpy(text, "ttl: 3\n#", 8);
    assert_int_equal(load_span(NULL, NULL, oc_span(text, OC_OPTS_FILE_MAX)), 0);
    assert_int_equal(values.ttl_s, 3);
    assert_int_equal(load_span(NULL, NULL, oc_span(text, OC_OPTS_FILE_MAX + 1)), OC_E_INVALID);
    assert_non_null(strstr(error.msg, "t.yaml:1:1: the file is larger than 1 MiB"));
    /* A value of that size, in the file and from nowhere else. */
    memcpy(text, "disk: x", 7);
    assert_int_equal(load_span(NULL, NULL, oc_span(text, OC_OPTS_FILE_MAX)), 0);
    assert_int_equal(strlen(values.disk), OC_OPTS_FILE_MAX - 6);
    /* Depth: the first level too deep is the last one looked at. */
    memset(text, '[', OC_OPTS_FILE_MAX);
    memcpy(text, "ttl: ", 5);
    assert_int_equal(load_span(NULL, NULL, oc_span(text, OC_OPTS_FILE_MAX)), OC_E_INVALID);
    /* A long path does not push the message out. */
    memset(path, 'p', sizeof path);
    path[sizeof path - 1] = 0;
    oc_opts_done(&opts);
    assert_int_equal(oc_opts_load(&opts, &table, &values, 0, NULL, NULL, &error), 0);
    assert_int_equal(oc_opts_load_file(&opts, path, oc_span_str("sync: no\n"), &error),
                     OC_E_INVALID);
    assert_non_null(strstr(error.msg, "ppp:1:7: bad value \"no\" (key 'sync'): expected one of "));
    free(text);
}

/* The dump is a file that gives the same values again, whatever the texts hold. */
static void test_dump_reads_back(void **state) {
    static const char *const argv[] = {"tester",
                                       "-disk=a \"b\" \\c\n\t\x01\x7f\xc2\x85 \xe2\x80\xa8 "
                                       "\xef\xbb\xbf \xc3\xa9 \xf0\x9f\x98\x80 # x: {y}",
                                       "-seeds=&a,*b,null,- c,\"",
                                       "-ttl=7",
                                       "-fragmentation-threshold=0.1",
                                       "-drain-timeout=1.5s",
                                       "-max-disk-usage=3g",
                                       "-sync=interval",
                                       "-v",
                                       NULL};
    static const char *const bad[] = {"tester", "-disk=\xc3(", NULL};
    struct oc_buf one;
    struct test_options before;
    char disk[128];

    (void)state;
    oc_buf_init(&one, 1 << 16);
    assert_int_equal(load_span(NULL, argv, OC_SPAN_EMPTY), 0);
    assert_int_equal(oc_opts_dump(&opts, &one, &error), 0);
    before = values;
    (void)snprintf(disk, sizeof disk, "%s", values.disk);
    assert_int_equal(load_span(NULL, NULL, oc_buf_span(&one)), 0);
    assert_string_equal(values.disk, disk);
    assert_int_equal(values.seeds.count, 5);
    assert_string_equal(values.seeds.items[0], "&a");
    assert_string_equal(values.seeds.items[2], "null");
    assert_string_equal(values.seeds.items[4], "\"");
    assert_int_equal(values.ttl_s, before.ttl_s);
    assert_true(values.fraction == before.fraction);
    assert_int_equal(values.drain_ns, before.drain_ns);
    assert_int_equal(values.cap_bytes, before.cap_bytes);
    assert_int_equal(values.sync, before.sync);
    assert_true(values.verbose);
    assert_string_equal(oc_opts_origin(&opts, "v"), "t.yaml:9");
    /* What YAML cannot hold is said, not written wrongly. */
    one.len = 0;
    assert_int_equal(load_span(NULL, bad, OC_SPAN_EMPTY), 0);
    assert_int_equal(oc_opts_dump(&opts, &one, &error), OC_E_INVALID);
    assert_non_null(strstr(error.msg, "disk (flag -disk) is not UTF-8"));
    oc_buf_done(&one);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(test_every_kind, teardown),
        cmocka_unit_test_teardown(test_forms, teardown),
        cmocka_unit_test_teardown(test_precedence, teardown),
        cmocka_unit_test_teardown(test_refused, teardown),
        cmocka_unit_test_teardown(test_bounds, teardown),
        cmocka_unit_test_teardown(test_dump_reads_back, teardown),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
