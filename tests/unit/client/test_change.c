/* Changes and batches against a scripted server: retries, and answers that no node sends. */
#include <semaphore.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "base/mem.h"
#include "play.h"

#define SET_TTL      "/ocache.v1.Objects/SetTtl"
#define MULTI_GET    "/ocache.v1.Objects/MultiGet"
#define MULTI_DELETE "/ocache.v1.Objects/MultiDelete"
#define REFUSED      7u /* REFUSED_STREAM */

static void a_condition_is_retried_only_if_nothing_began(void **state) {
    static const struct {
        struct step first;
        enum ocache_condition condition;
        bool retried;
    } cases[] = {
        {{.act = HANG_UP, .path = SET_TTL}, OCACHE_ALWAYS, true},
        {{.act = HANG_UP, .path = SET_TTL}, OCACHE_IF_VERSION, false},
        {{.act = STATUS, .path = SET_TTL, .status = "14"}, OCACHE_IF_PRESENT, false},
        {{.act = RESET, .path = SET_TTL, .code = REFUSED}, OCACHE_IF_VERSION, true},
    };

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        struct step steps[3] = {cases[i].first};
        struct ocache_change change = {
            .action = OCACHE_SET_TTL, .condition = cases[i].condition, .key = "k", .key_len = 1};
        uint64_t version = 0;
        struct stage st;

        if (cases[i].retried) {
            steps[1] = (struct step){.act = ANSWER, .path = SET_TTL, .data = "\x08\x05", .len = 2};
        }
        stage_open(&st, steps, (struct ocache_config){0});
        assert_int_equal(ocache_apply(st.client, &change, NULL, &version, NULL),
                         cases[i].retried ? OCACHE_OK : OCACHE_UNAVAILABLE);
        assert_int_equal(version, cases[i].retried ? 5 : 0);
        stage_close(&st, cases[i].retried ? 2 : 1);
    }
}

static void a_nodes_reason_outlasts_a_later_refusal(void **state) {
    static const struct step steps[3] = {
        {.act = STATUS, .path = DELETE, .status = "14", .message = "no majority"},
        {.act = RESET, .path = DELETE, .code = REFUSED}};
    struct ocache_error err;
    struct stage st;

    (void)state;
    stage_open(&st, steps, (struct ocache_config){0});
    assert_int_equal(ocache_delete(st.client, "k", 1, NULL, &err), OCACHE_UNAVAILABLE);
    assert_string_equal(err.message, "no majority");
    stage_close(&st, 2);
}

struct outcome {
    sem_t done;
    int code;
    char item[64]; /* "code version data" */
};

static void on_batch(void *user, const struct ocache_result *result) {
    struct outcome *o = user;
    const struct ocache_item *item = result->items;

    o->code = result->code;
    if (result->code == OCACHE_OK) {
        (void)snprintf(o->item, sizeof o->item, "%d %u %.*s", item->code, (unsigned)item->version,
                       (int)item->len, item->len > 0 ? (const char *)item->data : "");
    }
    sem_post(&o->done);
}

/* MultiGetResponse: found, version 7, a value of `length`, and the chunk "xy". */
#define PIECE(length) STR("\x10\x01\x18\x07\x20" length "\x2a\x02xy")

static void answers_to_a_batch_of_one_key(void **state) {
    static const struct {
        enum act act;
        const char *path, *data;
        size_t len;
        const char *item; /* NULL: it is refused */
    } cases[] = {
        {ANSWER, MULTI_GET, PIECE("\x02"), "0 7 xy"},
        {TWICE, MULTI_GET, PIECE("\x04"), "0 7 xyxy"},
        {ANSWER, MULTI_GET, STR(""), "5 0 "},
        {ANSWER, MULTI_GET, PIECE("\x04"), NULL},   /* cut short */
        {TWICE, MULTI_GET, PIECE("\x03"), NULL},    /* too long */
        {TWICE, MULTI_GET, PIECE("\x02"), NULL},    /* answered twice */
        {ANSWER, MULTI_GET, STR("\x08\x01"), NULL}, /* another key */
        {EMPTY, MULTI_GET, STR(""), NULL},
        {ANSWER, MULTI_DELETE, STR("\x0a\x06\x08\x09\x12\x02no"), "9 0 no"},
        {ANSWER, MULTI_DELETE, STR(""), NULL},
        {ANSWER, MULTI_DELETE, STR("\x0a\x00\x0a\x00"), NULL},
        {ANSWER, MULTI_DELETE, STR("\x0a\x01\x08"), NULL},
    };
    static const struct ocache_change change = {.action = OCACHE_DELETE, .key = "k", .key_len = 1};
    static const struct ocache_key key = {"k", 1};

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        struct step steps[2] = {{.act = cases[i].act,
                                 .path = cases[i].path,
                                 .data = cases[i].data,
                                 .len = cases[i].len}};
        struct outcome o = {.code = -1};
        struct stage st;

        assert_int_equal(sem_init(&o.done, 0, 0), 0);
        stage_open(&st, steps, (struct ocache_config){0});
        assert_true(strcmp(cases[i].path, MULTI_GET) == 0
                        ? ocache_get_batch_async(st.client, &key, 1, NULL, on_batch, &o)
                        : ocache_apply_batch_async(st.client, &change, 1, NULL, on_batch, &o));
        assert_int_equal(sem_wait(&o.done), 0); /* the operation has a deadline */
        stage_close(&st, 1);
        assert_int_equal(o.code, cases[i].item != NULL ? OCACHE_OK : OCACHE_INTERNAL);
        assert_string_equal(o.item, cases[i].item != NULL ? cases[i].item : "");
        sem_destroy(&o.done);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_condition_is_retried_only_if_nothing_began),
        cmocka_unit_test(a_nodes_reason_outlasts_a_later_refusal),
        cmocka_unit_test(answers_to_a_batch_of_one_key),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
