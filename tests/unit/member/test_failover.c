/* The rules of the automatic placement. Each letter is a node id; a capital one is drained. */
#include <ctype.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#include "base/check.h"
#include "core/kv/member/failover.h"

#define DELAY_NS 30u

static struct oc_kv_hosts hosts_of(const char *letters, unsigned replicas) {
    struct oc_kv_hosts hosts = {.count = strlen(letters), .replicas = replicas};

    for (size_t i = 0; i < hosts.count; i++) {
        hosts.nodes[i][0] = letters[i];
    }
    return hosts;
}

static void view_of(const char *letters, struct oc_kv_member_view *ret) {
    oc_kv_member_view_init(ret, 1);
    for (const char *at = letters; *at != '\0'; at++) {
        const struct oc_kv_member member = {.node_id = {(char)tolower(*at)},
                                            .incarnation = {{(uint8_t)*at}},
                                            .drained = isupper(*at) != 0};

        assert_int_equal(oc_kv_member_view_add(ret, &member), 0);
    }
}

static void test_decisions(void **state) {
    static const struct row {
        const char *current, *next, *members;
        unsigned replicas, after_ns;
        const char *then_current, *then_next; /* NULL: no write */
    } rows[] = {
        {"a", "", "b", 1, DELAY_NS, NULL, NULL},
        {"a", "", "b", 1, DELAY_NS + 1, "a", "b"},
        {"a", "", "ABc", 1, 0, "a", "c"},
        {"a", "", "AB", 1, DELAY_NS + 1, NULL, NULL},
        {"ab", "", "bc", 2, DELAY_NS + 1, "ab", "bc"},
        {"ab", "", "Ab", 2, 0, "ab", "b"},
        {"a", "b", "Ac", 1, DELAY_NS + 1, "a", "c"},
        {"ab", "", "Acd", 2, 0, "ab", "cd"},
        {"a", "b", "Ac", 1, 0, "a", "c"},
        {"a", "b", "aB", 1, 0, "a", ""},
        /* A change that does not finish is forced only if shards have no host. */
        {"a", "b", "b", 1, DELAY_NS + 1, "b", ""},
        {"a", "b", "Ab", 1, DELAY_NS + 1, NULL, NULL},
        {"ab", "bc", "bc", 2, DELAY_NS + 1, NULL, NULL},
    };

    (void)state;
    for (const struct row *r = rows; r < rows + OC_ARRAY_LEN(rows); r++) {
        const struct oc_kv_placement_record known = {.current = hosts_of(r->current, r->replicas),
                                                     .next = hosts_of(r->next, r->replicas)};
        struct oc_kv_failover f = {.delay_ns = DELAY_NS};
        struct oc_kv_placement_record write;
        struct oc_kv_member_view view;

        view_of(r->members, &view);
        oc_kv_failover_observe(&f, &known, &view, 0);
        oc_kv_failover_observe(&f, &known, &view, r->after_ns);
        int code = oc_kv_failover_decide(&f, &known, &view, r->after_ns, &write, NULL);
        oc_kv_member_view_clear(&view);
        assert_int_equal(code, r->then_current != NULL ? 0 : OC_E_EXISTS);
        if (r->then_current != NULL) {
            const struct oc_kv_hosts current = hosts_of(r->then_current, 1),
                                     next = hosts_of(r->then_next, 1);

            assert_memory_equal(write.current.nodes, current.nodes, sizeof current.nodes);
            assert_memory_equal(write.next.nodes, next.nodes, sizeof next.nodes);
        }
    }
}

static void test_an_outage_of_etcd_starts_the_delay_again(void **state) {
    struct oc_kv_placement_record known = {.current = hosts_of("a", 1)}, write;
    struct oc_kv_failover f = {.delay_ns = DELAY_NS};
    struct oc_kv_member_view view;

    (void)state;
    view_of("b", &view);
    oc_kv_failover_observe(&f, &known, &view, 0);
    oc_kv_failover_observe(&f, &known, NULL, 1);
    oc_kv_failover_observe(&f, &known, &view, 100);
    assert_int_equal(oc_kv_failover_decide(&f, &known, &view, 100 + DELAY_NS, &write, NULL),
                     OC_E_EXISTS);
    assert_int_equal(oc_kv_failover_decide(&f, &known, &view, 101 + DELAY_NS, &write, NULL), 0);
    oc_kv_member_view_clear(&view);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_decisions),
        cmocka_unit_test(test_an_outage_of_etcd_starts_the_delay_again),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
