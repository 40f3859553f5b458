/* When a changed token file takes effect, on a clock that the test sets. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <sys/mman.h>
#include <unistd.h>

#include <cmocka.h>

#include "base/clock.h"
#include "core/codec/base64.h"
#include "rpc/peer_proof.h"

static int file;
static uint64_t now_ms;

static struct oc_now read_clock(void *ctx) {
    (void)ctx;
    return (struct oc_now){.mono_ns = now_ms * OC_NS_PER_MS};
}

static void set_text(const char *text) {
    assert_int_equal(ftruncate(file, 0), 0);
    assert_int_equal(pwrite(file, text, strlen(text), 0), strlen(text));
}

static void test_a_half_written_line_grants_nothing(void **state) {
    static const struct {
        uint64_t at_ms;
        const char *text;
        enum oc_auth_renewal result;
    } steps[] = {
        {0, "first\nsecond", OC_AUTH_UNCHANGED},
        {999, "first\nsecond", OC_AUTH_UNCHANGED},
        {1000, "first\nsecond read\n", OC_AUTH_UNCHANGED},
        {2000, "first\nsecond read\n", OC_AUTH_RENEWED},
        {3000, "first\nsecond", OC_AUTH_UNCHANGED},
        {4000, "${TOKEN}\n", OC_AUTH_UNCHANGED},
        {5000, "${TOKEN}\n", OC_AUTH_REJECTED},
        {6000, "${TOKEN}\n", OC_AUTH_UNCHANGED},
    };
    const struct oc_clock clock = {read_clock, NULL};
    struct oc_auth *auth;
    struct oc_error err;
    char path[64];

    (void)state;
    file = memfd_create("tokens", MFD_CLOEXEC);
    (void)snprintf(path, sizeof path, "/proc/self/fd/%d", file); /* fits */
    set_text("first\n");
    assert_int_equal(oc_auth_new(path, &auth, &err), 0);
    for (size_t i = 0; i < sizeof steps / sizeof *steps; i++) {
        struct oc_grant grant = {0};

        now_ms = steps[i].at_ms;
        set_text(steps[i].text);
        assert_int_equal(oc_auth_renew(auth, &clock, &err), steps[i].result);
        assert_int_equal(oc_auth_grant(auth, OC_SPAN_LIT("second"), &grant), now_ms >= 2000);
        assert_false(oc_grant_has(&grant, OC_RIGHT_ADMIN));
        assert_int_equal(oc_auth_is_outdated(auth), now_ms >= 5000);
    }
    oc_auth_free(auth);
    assert_int_equal(close(file), 0);
}

#define TARGET OC_SPAN_LIT("node2")

static bool accepts(struct oc_auth *server, struct oc_auth *caller) {
    struct oc_proof asked = {0}, heard = {0};
    struct oc_grant grant = {0};
    char offer[OC_PROOF_TEXT_BYTES], answer[OC_PROOF_TEXT_BYTES];

    assert_true(oc_proof_parse(&heard, oc_proof_offer(&asked, caller, TARGET, offer), TARGET));
    bool accepted = oc_proof_accept(&heard, server, &grant, answer);

    assert_int_equal(oc_grant_has(&grant, OC_RIGHT_ADMIN), accepted);
    return accepted && oc_proof_confirms(&asked, caller, oc_span_str(answer));
}

static void test_a_proof_holds_for_one_connection_target_and_direction(void **state) {
    struct oc_proof asked = {0}, heard = {0};
    char path[64], text[OC_PROOF_TEXT_BYTES], answer[OC_PROOF_TEXT_BYTES];
    struct oc_grant grant;
    struct oc_auth *auth;

    (void)state;
    file = memfd_create("tokens", MFD_CLOEXEC);
    (void)snprintf(path, sizeof path, "/proc/self/fd/%d", file); /* fits */
    set_text("a");
    assert_int_equal(oc_auth_new(path, &auth, NULL), 0);
    struct oc_span offer = oc_proof_offer(&asked, auth, TARGET, text);

    assert_true(oc_proof_parse(&heard, offer, OC_SPAN_LIT("node3")));
    assert_false(oc_proof_accept(&heard, auth, &grant, answer));
    assert_true(oc_proof_parse(&heard, offer, TARGET));
    heard.server_nonce[0] ^= 1;
    assert_false(oc_proof_accept(&heard, auth, &grant, answer));
    struct oc_span reflected = oc_span(asked.macs.v[0], OC_AUTH_MAC_BYTES);

    assert_false(
        oc_proof_confirms(&asked, auth, oc_span(answer, oc_base64_encode(answer, reflected))));
    heard.server_nonce[0] ^= 1;
    assert_true(oc_proof_accept(&heard, auth, &grant, answer));
    assert_true(oc_proof_confirms(&asked, auth, oc_span_str(answer)));
    assert_true(oc_proof_offer(&asked, auth, TARGET, text).len > 0);
    assert_false(oc_proof_confirms(&asked, auth, oc_span_str(answer)));
    oc_auth_free(auth);
    assert_int_equal(close(file), 0);
}

static void test_peers_accept_each_other_both_ways_or_not_at_all(void **state) {
    static const struct {
        const char *before, *after;
        bool accepted;
    } edits[] = {
        {"a", "a\napp write", true},
        {"a", "a\nb", true},
        {"a\nb", "a", true},
        {"a", "b\na\nb", true},
        {"a\nb", "b", true},
        {"a", "ab", false},
        {"a", "a write\nb", false},
        {"i", "a\nb\nc\nd\ne\nf\ng\nh\ni", true},
        {"a\nb\nc\nd\ne\nf\ng\nh\ni", "i", false},
    };
    char path[64];

    (void)state;
    file = memfd_create("tokens", MFD_CLOEXEC);
    (void)snprintf(path, sizeof path, "/proc/self/fd/%d", file); /* fits */
    for (size_t i = 0; i < sizeof edits / sizeof *edits; i++) {
        struct oc_auth *early;
        struct oc_auth *late;

        set_text(edits[i].before);
        assert_int_equal(oc_auth_new(path, &early, NULL), 0);
        assert_int_equal(oc_auth_new(path, &late, NULL), 0);
        set_text(edits[i].after);
        assert_int_equal(oc_auth_reload(early, NULL), 0);
        assert_int_equal(accepts(early, late), edits[i].accepted);
        assert_int_equal(accepts(late, early), edits[i].accepted);
        oc_auth_free(early);
        oc_auth_free(late);
    }
    assert_int_equal(close(file), 0);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_half_written_line_grants_nothing),
        cmocka_unit_test(test_a_proof_holds_for_one_connection_target_and_direction),
        cmocka_unit_test(test_peers_accept_each_other_both_ways_or_not_at_all),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
