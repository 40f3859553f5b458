/* The gossip's keys: the bytes of the Go implementation, several keys, the file and its rights. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cmocka.h>

#include "base/check.h"
#include "object/membership/gossip_keys.h"

#include "../scratch.h"

#define KEY_A  "MDEyMzQ1Njc4OWFiY2RlZg==\n" /* 0123456789abcdef */
#define KEY_B  "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\n"
#define S(lit) OC_SPAN_LIT(lit)

struct rig {
    char dir[128], path[160];
    struct oc_gossip_keys *keys;
};

static void write_file(const struct rig *r, const char *text, mode_t mode) {
    FILE *f = fopen(r->path, "we");

    assert_non_null(f);
    assert_true(fputs(text, f) >= 0);
    assert_int_equal(fchmod(fileno(f), mode), 0);
    assert_int_equal(fclose(f), 0);
}

static void rig_open(struct rig *r, const char *text) {
    struct oc_error err = {0};

    assert_true(scratch_make(r->dir, sizeof r->dir, "oc-test-keys"));
    (void)snprintf(r->path, sizeof r->path, "%s/keys", r->dir);
    write_file(r, text, 0600);
    assert_int_equal(oc_gossip_keys_new(r->path, &r->keys, &err), 0);
}

static void rig_close(struct rig *r) {
    oc_gossip_keys_free(r->keys);
    assert_int_equal(scratch_remove(r->dir), 0);
}

static int open_with(const struct rig *r, struct oc_span aad, struct oc_span sealed,
                     struct oc_buf *out) {
    const struct oc_envelope_cipher *c = oc_gossip_keys_cipher(r->keys);

    out->len = 0;
    return c->open(c->ctx, aad, sealed, out);
}

/* What memberlist sealed: "hi" under the label "lbl". */
static void test_sealed_by_go(void **state) {
    static const uint8_t sealed[] = {0x01, 0xae, 0x9e, 0x76, 0x17, 0x04, 0xd0, 0x67,
                                     0x84, 0xe8, 0x76, 0x13, 0xa2, 0x8c, 0x78, 0x92,
                                     0xfc, 0x22, 0xa9, 0x85, 0x84, 0x4b, 0x61, 0x82,
                                     0xc3, 0xf1, 0x8f, 0x21, 0x43, 0x3d, 0xcd};
    uint8_t changed[sizeof sealed];
    struct rig r;
    struct oc_buf out;

    (void)state;
    rig_open(&r, KEY_B KEY_A); /* the second opens it */
    oc_buf_init(&out, 1024);
    assert_int_equal(open_with(&r, S("lbl"), oc_span(sealed, sizeof sealed), &out), 0);
    assert_true(oc_span_equal(oc_buf_span(&out), S("hi")));
    assert_int_equal(open_with(&r, S("lbm"), oc_span(sealed, sizeof sealed), &out),
                     OC_E_UNAUTHENTICATED);
    for (size_t i = 0; i < sizeof sealed; i++) {
        assert_int_equal(open_with(&r, S("lbl"), oc_span(sealed, i), &out), OC_E_UNAUTHENTICATED);
        memcpy(changed, sealed, sizeof sealed);
        changed[i] ^= 0x40;
        assert_int_equal(open_with(&r, S("lbl"), oc_span(changed, sizeof changed), &out),
                         OC_E_UNAUTHENTICATED);
    }
    assert_int_equal(out.len, 0);
    oc_buf_done(&out);
    rig_close(&r);
}

/* The first seals, with a nonce of its own each time; each opens; a reload changes which. */
static void test_several_keys(void **state) {
    struct oc_error err = {0};
    struct oc_buf one, two, out;
    struct rig r;

    (void)state;
    rig_open(&r, KEY_A);
    const struct oc_envelope_cipher *c = oc_gossip_keys_cipher(r.keys);

    oc_buf_init(&one, 1024);
    oc_buf_init(&two, 1024);
    oc_buf_init(&out, 1024);
    assert_int_equal(c->seal(c->ctx, S("aad"), S("text"), &one), 0);
    assert_int_equal(c->seal(c->ctx, S("aad"), S("text"), &two), 0);
    assert_int_equal(one.len, 4 + OC_ENVELOPE_SEAL_BYTES);
    assert_false(oc_span_equal(oc_buf_span(&one), oc_buf_span(&two)));
    write_file(&r, KEY_B, 0600);
    assert_int_equal(oc_gossip_keys_reload(r.keys, &err), 0);
    assert_int_equal(open_with(&r, S("aad"), oc_buf_span(&one), &out), OC_E_UNAUTHENTICATED);
    write_file(&r, "# old one last\n\n " KEY_B "\t" KEY_A, 0600);
    assert_int_equal(oc_gossip_keys_reload(r.keys, &err), 0);
    assert_int_equal(open_with(&r, S("aad"), oc_buf_span(&one), &out), 0);
    assert_true(oc_span_equal(oc_buf_span(&out), S("text")));
    two.len = 0;
    assert_int_equal(c->seal(c->ctx, S("aad"), OC_SPAN_EMPTY, &two), 0);
    /* What cannot be used leaves them as they are. */
    static const char *const bad[] = {"", "# none\n", "x\n", KEY_A "c2hvcnQ=\n"};
    for (size_t i = 0; i < OC_ARRAY_LEN(bad); i++) {
        write_file(&r, bad[i], 0600);
        assert_int_equal(oc_gossip_keys_reload(r.keys, &err), OC_E_INVALID);
        assert_non_null(strstr(err.msg, r.path));
    }
    write_file(&r, KEY_A, 0644);
    assert_int_equal(oc_gossip_keys_reload(r.keys, &err), OC_E_INVALID);
    assert_non_null(strstr(err.msg, "chmod 600"));
    assert_int_equal(open_with(&r, S("aad"), oc_buf_span(&two), &out), 0);
    assert_int_equal(out.len, 0);
    oc_buf_done(&one);
    oc_buf_done(&two);
    oc_buf_done(&out);
    rig_close(&r);
}

/* Version 0 has the plain bytes padded (PKCS7); any version above 1 is none. */
static void test_versions(void **state) {
    static const struct {
        const char *plain;
        size_t len, want;
        int result;
    } cases[] = {
        {"\0text\4\4\4\4", 9, 4, 0},
        {"\0\1", 2, 0, 0},
        {"\0", 1, 0, OC_E_UNAUTHENTICATED},
        {"\0x\0", 3, 0, OC_E_UNAUTHENTICATED},
        {"\0x\3", 3, 0, OC_E_UNAUTHENTICATED},
        {"\0xxxxxxxxxxxxxxxxxxx\x11", 21, 0, OC_E_UNAUTHENTICATED},
        {"\2text", 5, 0, OC_E_UNAUTHENTICATED},
    };
    struct oc_aead_key key = {.bytes = "0123456789abcdef", .len = 16};
    struct oc_buf sealed, out;
    struct rig r;

    (void)state;
    rig_open(&r, KEY_A);
    oc_buf_init(&sealed, 1024);
    oc_buf_init(&out, 1024);
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        sealed.len = 0;
        assert_int_equal(oc_buf_append(&sealed, cases[i].plain, 1), 0);
        assert_int_equal(
            oc_aead_seal(&key, S("aad"), oc_span(cases[i].plain + 1, cases[i].len - 1), &sealed),
            0);
        assert_int_equal(open_with(&r, S("aad"), oc_buf_span(&sealed), &out), cases[i].result);
        if (cases[i].result == 0) {
            assert_int_equal(out.len, cases[i].want);
        }
    }
    oc_buf_done(&sealed);
    oc_buf_done(&out);
    rig_close(&r);
}

static void test_too_many(void **state) {
    static struct oc_gossip_ring ring;
    char text[(OC_GOSSIP_KEYS_MAX + 1) * (sizeof KEY_A - 1) + 1] = "";
    unsigned line = 7;

    (void)state;
    for (size_t i = 0; i <= OC_GOSSIP_KEYS_MAX; i++) {
        memcpy(text + i * (sizeof KEY_A - 1), KEY_A, sizeof KEY_A);
    }
    assert_int_equal(oc_gossip_ring_parse(oc_span_str(text), &ring, &line), OC_E_INVALID);
    assert_int_equal(line, OC_GOSSIP_KEYS_MAX + 1);
    text[OC_GOSSIP_KEYS_MAX * (sizeof KEY_A - 1)] = 0;
    assert_int_equal(oc_gossip_ring_parse(oc_span_str(text), &ring, &line), 0);
    assert_int_equal(ring.count, OC_GOSSIP_KEYS_MAX);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_sealed_by_go),
        cmocka_unit_test(test_several_keys),
        cmocka_unit_test(test_versions),
        cmocka_unit_test(test_too_many),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
