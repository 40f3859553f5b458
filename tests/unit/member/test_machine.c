/* The membership machine, driven through its step function by scripts. Node "a" has a TTL of 30 s,
 * so it renews after 5 s and admits for 15 s. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>

#include <cmocka.h>

#include "base/check.h"
#include "base/clock.h"
#include "core/kv/member/machine.h"

#define PREFIX                    "/orbitkv/v1/c/"
#define RECORD(version, node, id) RECORD_AT("10.0.0.2:1", version, node, id)
#define RECORD_AT(endpoint, version, node, id)                                                     \
    "{\"version\":" #version ",\"node_id\":\"" node "\",\"epoch\":1,\"key_sha256\":\"" KEY         \
    "\",\"owner\":{\"endpoint\":\"" endpoint                                                       \
    "\",\"incarnation\":\"0000000000000000000000000000000" #id "\"}}"
#define KEY            "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff"
#define CLAIM_REVISION 10

enum sent { NOTHING, READ, GRANT, CLAIM, PAGE, WATCH, RENEW, REVOKE, GOODBYE, ANNOUNCE };
enum action { END, WAKE, ANSWER, EVENTS, STOP };

/* A step, and what must hold after it. */
struct row {
    enum action action; /* WAKE advances the time to the machine's timer */
    enum sent sent;
    const char *keys; /* of the reply, one letter for each; see key_for */
    unsigned at_ms;   /* the time of the step, if it is not 0; for WAKE, the expected time */
    int code;
    bool more, refused, expired, other_cluster; /* properties of the reply */
    bool admits, changed, failed, stopped;
    uint64_t epoch;
    const char *view;   /* the nodes in it, of "abc" */
    const char *notice; /* a part of it */
    const char *problem;
};

struct script {
    const char *name;
    enum { FRESH, JOINED, AWAITS_NODE_ID } start;
    struct row rows[14];
};

static const char *const nodes[] = {"a", "b"};
static const struct oc_kv_membership_config config = {.cluster_name = "c",
                                                      .node_id = "a",
                                                      .endpoint = "10.0.0.1:1",
                                                      .key = KEY,
                                                      .catalog_nodes = nodes,
                                                      .catalog_node_count = 2,
                                                      .ttl_s = 30,
                                                      .rng = {{11, 222, 3333, 44444}}};
static struct oc_kv_membership machine;
static struct oc_kv_membership_effects fx;
static uint64_t now_ns;
static int64_t granted_lease;
static char claimed[OC_KV_VALUE_MAX];
static char claimed_copy[OC_KV_VALUE_MAX]; /* the same, for node "0" */

static struct oc_etcd_kv key_for(char letter) {
    const struct {
        char letter;
        const char *key, *value; /* value NULL: deleted */
        int64_t lease, revision;
    } keys[] = {
        {'e', PREFIX "epochs/a", "7", 0, 3},
        {'E', PREFIX "epochs/a", "\033x", 0, 3},
        {'f', PREFIX "format", "{\"version\":1}", 0, 2},
        {'F', PREFIX "format", "{\"version\":2}", 0, 2},
        {'p', PREFIX "placement", "{\"version\":1,\"nodes\":[\"b\",\"a\"]}", 0, 2},
        {'P', PREFIX "placement", "{\"version\":1,\"nodes\":[\"a\"]}", 0, 2},
        {'q', PREFIX "placement", NULL, 0, 12},
        {'a', PREFIX "members/a", claimed, granted_lease, CLAIM_REVISION},
        {'r', PREFIX "members/a", claimed, granted_lease, 12}, /* written again */
        {'l', PREFIX "members/a", claimed, 99, CLAIM_REVISION},
        {'o', PREFIX "members/a", RECORD(3, "a", 9), 99, 4},                  /* another process */
        {'d', PREFIX "members/a", RECORD_AT("10.0.0.1:1", 3, "a", 9), 99, 4}, /* at our address */
        {'D', PREFIX "members/a", RECORD_AT("10.0.0.1:1", 1, "a", 9), 99, 4}, /* and of 0.7.0 */
        {'i', PREFIX "invalidations", "complete\n", 0, 7},
        {'n', PREFIX "members/a", RECORD(3, "a", 9), 0, 4},
        {'x', PREFIX "members/a", NULL, 0, 12},
        {'b', PREFIX "members/b", RECORD(3, "b", 1), 98, 5},
        {'y', PREFIX "members/b", NULL, 0, 12},
        {'j', PREFIX "members/b", "junk", 98, 12},
        {'v', PREFIX "members/b", RECORD(2, "b", 1), 98, 12},
        {'w', PREFIX "members/b", RECORD(3, "c", 1), 98, 12}, /* under the wrong key */
        {'c', PREFIX "members/c", RECORD(3, "c", 1), 97, 6},  /* with b's incarnation */
        {'z', PREFIX "members/b", RECORD(3, "b", 1), 0, 12},
        {'0', PREFIX "members/0", claimed_copy, 96, 6},
        {'u', PREFIX "other", "", 0, 6},
    };
    size_t i = 0;

    while (keys[i].letter != letter) {
        assert_true(++i < OC_ARRAY_LEN(keys));
    }
    return (struct oc_etcd_kv){oc_span_str(keys[i].key),
                               keys[i].value != NULL ? oc_span_str(keys[i].value) : OC_SPAN_EMPTY,
                               keys[i].lease, keys[i].revision, keys[i].value == NULL};
}

static void record_claim(const struct oc_etcd_request *r) {
    assert_int_equal(r->guard_count, 4);
    for (size_t i = 0; i < r->put_count; i++) {
        bool member = oc_span_equal(r->puts[i].key, OC_SPAN_LIT(PREFIX "members/a"));

        assert_int_equal(r->puts[i].lease, member ? granted_lease : 0);
        if (member) {
            assert_int_equal(r->puts[i].mod_revision, 0);
            (void)snprintf(claimed, sizeof claimed, "%.*s", (int)r->puts[i].value.len,
                           (const char *)r->puts[i].value.p);
            memcpy(claimed_copy, claimed, sizeof claimed);
            strstr(claimed_copy, "\"a\"")[1] = '0';
        }
    }
}

static enum sent observe_request(void) {
    const struct oc_etcd_request *r = &fx.request;

    if (!fx.send) {
        return NOTHING;
    }
    switch (r->method) {
    case OC_ETCD_GRANT:
        assert_int_equal(r->ttl_s, 30);
        granted_lease = r->lease;
        return GRANT;
    case OC_ETCD_WATCH:
        return WATCH;
    case OC_ETCD_TXN:
        if (r->put_count == 0) {
            return r->range_count == 1 ? PAGE : READ;
        }
        if (oc_span_equal(r->puts[0].key, OC_SPAN_LIT(PREFIX "parting/a"))) {
            assert_int_equal(r->puts[0].lease, granted_lease);
            return GOODBYE;
        }
        if (oc_span_starts_with(r->puts[0].key, OC_SPAN_LIT(PREFIX "pending/"))) {
            assert_int_equal(r->puts[0].lease, granted_lease);
            return r->guard_count == 1 ? ANNOUNCE : GOODBYE;
        }
        record_claim(r);
        return CLAIM;
    default:
        assert_int_equal(r->lease, granted_lease); /* never the lease of another process */
        return r->method == OC_ETCD_REVOKE ? REVOKE : RENEW;
    }
}

static void apply(const struct row *row) {
    static const enum oc_kv_membership_event events[] = {[WAKE] = OC_KV_MEMBERSHIP_TIMER,
                                                         [ANSWER] = OC_KV_MEMBERSHIP_REPLY,
                                                         [EVENTS] = OC_KV_MEMBERSHIP_WATCH,
                                                         [STOP] = OC_KV_MEMBERSHIP_STOP};
    struct oc_etcd_kv kvs[8];
    struct oc_etcd_reply reply = {.code = row->code,
                                  .cluster_id = row->other_cluster ? 2 : 1,
                                  .revision = CLAIM_REVISION,
                                  .ttl_s = row->expired ? 0 : 30,
                                  .succeeded = !row->refused,
                                  .more = row->more,
                                  .kvs = kvs};

    for (const char *letter = row->keys; letter != NULL && *letter != '\0'; letter++) {
        kvs[reply.kv_count++] = key_for(*letter);
    }
    if (row->action == WAKE) {
        assert_true(fx.wake_ns != UINT64_MAX);
        assert_true(row->at_ms == 0 || fx.wake_ns == row->at_ms * OC_NS_PER_MS);
        now_ns = fx.wake_ns;
    } else if (row->at_ms != 0) {
        now_ns = row->at_ms * OC_NS_PER_MS;
    }
    oc_kv_membership_step(&machine, events[row->action], &reply, now_ns, &fx);
}

static bool contains(const char *text, const char *part) {
    return part == NULL || (text != NULL && strstr(text, part) != NULL);
}

static bool view_is(const char *expected) {
    for (const char *node = "abc"; expected != NULL && *node != '\0'; node++) {
        bool present = oc_kv_member_view_by_node(&machine.view, oc_span(node, 1)) != NULL;

        if (present != (strchr(expected, *node) != NULL)) {
            return false;
        }
    }
    return machine.view.by_node.count == machine.view.by_incarnation.count;
}

static void run(const struct row *rows) {
    for (const struct row *row = rows; row->action != END; row++) {
        apply(row);

        const char *problem = oc_kv_membership_problem(&machine, now_ns);
        enum sent sent = observe_request();
        if (sent != row->sent || (problem == NULL) != row->admits || fx.changed != row->changed ||
            fx.failed != row->failed || fx.stopped != row->stopped ||
            (row->epoch != 0 && machine.self.epoch != row->epoch) || !view_is(row->view) ||
            !contains(fx.notice.msg, row->notice) || !contains(problem, row->problem)) {
            fail_msg("row %td: sent %d, changed %d, problem '%s', notice '%s'", row - rows, sent,
                     fx.changed, problem != NULL ? problem : "", fx.notice.msg);
        }
    }
}

#define ROW(action_, sent_, ...)                                                                   \
    { .action = (action_), .sent = (sent_), __VA_ARGS__ }
#define UNTIL_CLAIM ROW(WAKE, READ), ROW(ANSWER, GRANT), ROW(ANSWER, CLAIM)
#define LOSE_KEY                                                                                   \
    ROW(EVENTS, NOTHING, .keys = "x", .changed = true), ROW(WAKE, REVOKE), ROW(ANSWER, READ)
#define LOSE_WATCH ROW(EVENTS, NOTHING, .code = OC_E_UNAVAILABLE, .changed = true), ROW(WAKE, PAGE)

#define REVOKE_AND_READ ROW(WAKE, REVOKE), ROW(ANSWER, READ, .problem = "fenced")

static const struct row join[] = {
    UNTIL_CLAIM,
    ROW(ANSWER, PAGE, .changed = true, .epoch = 1, .view = ""),
    ROW(ANSWER, WATCH, .keys = "fabp", .changed = true, .view = "ab"),
    ROW(EVENTS, NOTHING, .admits = true, .changed = true),
    {0},
};

static struct script scripts[] = {
    {"the epoch continues from etcd",
     FRESH,
     {ROW(WAKE, READ), ROW(ANSWER, GRANT, .keys = "efp"), ROW(ANSWER, CLAIM),
      ROW(ANSWER, PAGE, .changed = true, .epoch = 8)}},
    {"a duplicate id fails",
     FRESH,
     {ROW(WAKE, READ), ROW(ANSWER, NOTHING, .keys = "fop", .failed = true,
                           .notice = "'a' already has a live registration (at 10.0.0.2:1)")}},
    {"a crashed predecessor is waited for, and each new record of drops is confirmed",
     FRESH,
     {ROW(WAKE, READ),
      ROW(ANSWER, GRANT, .keys = "efdp", .changed = true, .notice = "previous process"),
      ROW(ANSWER, ANNOUNCE), ROW(ANSWER, NOTHING, .changed = true), ROW(WAKE, READ, .at_ms = 200),
      ROW(ANSWER, NOTHING, .keys = "efdp", .problem = "previous process"),
      ROW(WAKE, READ, .at_ms = 400), ROW(ANSWER, ANNOUNCE, .keys = "efdpi", .changed = true),
      ROW(ANSWER, NOTHING, .changed = true), ROW(WAKE, READ),
      ROW(ANSWER, CLAIM, .keys = "efpi", .changed = true),
      ROW(ANSWER, PAGE, .changed = true, .epoch = 8)}},
    {"an announcement that a drop has overtaken is repeated",
     FRESH,
     {ROW(WAKE, READ), ROW(ANSWER, GRANT, .keys = "efdp", .changed = true), ROW(ANSWER, ANNOUNCE),
      ROW(ANSWER, NOTHING, .refused = true), ROW(WAKE, READ),
      ROW(ANSWER, ANNOUNCE, .keys = "efdp")}},
    {"a holder at our address that outlives its lease is a duplicate",
     FRESH,
     {ROW(WAKE, READ), ROW(ANSWER, GRANT, .keys = "fdp", .changed = true),
      ROW(ANSWER, NOTHING, .code = OC_E_EXHAUSTED, .changed = true, .at_ms = 63100),
      ROW(WAKE, READ),
      ROW(ANSWER, NOTHING, .keys = "fdp", .failed = true, .notice = "live registration")}},
    {"a holder elsewhere is waited for on request, and a stop says goodbye",
     AWAITS_NODE_ID,
     {ROW(WAKE, READ),
      ROW(ANSWER, GRANT, .keys = "efop", .changed = true,
          .problem = "registration (at 10.0.0.2:1)"),
      ROW(ANSWER, ANNOUNCE), ROW(ANSWER, NOTHING, .changed = true),
      ROW(STOP, GOODBYE, .changed = true), ROW(ANSWER, REVOKE),
      ROW(ANSWER, NOTHING, .stopped = true)}},
    {"a predecessor of another peer version is waited for",
     FRESH,
     {ROW(WAKE, READ),
      ROW(ANSWER, GRANT, .keys = "efDp", .changed = true, .problem = "previous process")}},
    {"a drop in the Watch is a change",
     JOINED,
     {ROW(EVENTS, NOTHING, .keys = "i", .admits = true, .changed = true),
      ROW(EVENTS, NOTHING, .keys = "i", .admits = true)}},
    {"a key without a lease is named",
     FRESH,
     {ROW(WAKE, READ),
      ROW(ANSWER, NOTHING, .keys = "fnp", .failed = true, .notice = "delete " PREFIX "members/a")}},
    {"a malformed epoch is shown as text",
     FRESH,
     {ROW(WAKE, READ), ROW(ANSWER, NOTHING, .keys = "Efp", .failed = true, .notice = "'?x'")}},
    {"another placement fails",
     FRESH,
     {ROW(WAKE, READ), ROW(ANSWER, NOTHING, .keys = "fP", .failed = true, .notice = "placement")}},
    {"another format fails",
     FRESH,
     {ROW(WAKE, READ), ROW(ANSWER, NOTHING, .keys = "Fp", .failed = true, .notice = "format")}},
    {"the loser of a race for the id revokes its lease",
     FRESH,
     {UNTIL_CLAIM, ROW(ANSWER, NOTHING, .refused = true), ROW(WAKE, READ),
      ROW(ANSWER, NOTHING, .keys = "fop", .failed = true), ROW(STOP, REVOKE),
      ROW(ANSWER, NOTHING, .stopped = true)}},
    {"the loser of a race for the placement joins",
     FRESH,
     {UNTIL_CLAIM, ROW(ANSWER, NOTHING, .refused = true), ROW(WAKE, READ),
      ROW(ANSWER, CLAIM, .keys = "fp"), ROW(ANSWER, PAGE, .changed = true, .epoch = 1)}},
    {"a claim whose reply was lost is recognized",
     FRESH,
     {UNTIL_CLAIM, ROW(ANSWER, NOTHING, .code = OC_E_DEADLINE), ROW(WAKE, READ),
      ROW(ANSWER, PAGE, .keys = "efap", .changed = true, .epoch = 1),
      ROW(ANSWER, WATCH, .keys = "fap", .changed = true)}},
    {"our bytes on another lease are not our claim",
     FRESH,
     {UNTIL_CLAIM, ROW(ANSWER, NOTHING, .code = OC_E_DEADLINE), ROW(WAKE, READ),
      ROW(ANSWER, NOTHING, .keys = "flp", .failed = true)}},
    {"the lease is renewed during a slow snapshot",
     FRESH,
     {UNTIL_CLAIM, ROW(ANSWER, PAGE, .changed = true),
      ROW(ANSWER, RENEW, .keys = "fa", .more = true, .at_ms = 5000, .view = ""), ROW(ANSWER, PAGE),
      ROW(ANSWER, WATCH, .keys = "bup", .changed = true, .view = "ab")}},
    {"validity counts from the send time",
     JOINED,
     {ROW(WAKE, RENEW, .at_ms = 5000, .admits = true),
      ROW(ANSWER, NOTHING, .at_ms = 7000, .admits = true),
      ROW(WAKE, RENEW, .at_ms = 10000, .admits = true),
      ROW(EVENTS, NOTHING, .at_ms = 19999, .admits = true),
      ROW(WAKE, NOTHING, .at_ms = 20000, .changed = true, .problem = "did not renew")}},
    {"a late acknowledgement does not revive",
     JOINED,
     {ROW(WAKE, RENEW, .admits = true), ROW(ANSWER, NOTHING, .at_ms = 15000, .changed = true),
      ROW(WAKE, REVOKE), ROW(ANSWER, NOTHING, .code = OC_E_UNAVAILABLE), ROW(WAKE, REVOKE),
      ROW(ANSWER, READ), ROW(ANSWER, GRANT, .keys = "efp"), ROW(ANSWER, CLAIM),
      ROW(ANSWER, PAGE, .changed = true, .epoch = 8)}},
    {"a failed renewal is retried",
     JOINED,
     {ROW(WAKE, RENEW, .admits = true), ROW(ANSWER, NOTHING, .code = OC_E_DEADLINE, .admits = true),
      ROW(WAKE, RENEW, .admits = true), ROW(ANSWER, NOTHING, .admits = true, .epoch = 1)}},
    {"an expired lease is replaced",
     JOINED,
     {ROW(WAKE, RENEW, .admits = true),
      ROW(ANSWER, NOTHING, .expired = true, .changed = true, .problem = "expired"),
      ROW(WAKE, REVOKE), ROW(ANSWER, READ, .code = OC_E_NOT_FOUND)}},
    {"an empty etcd gets our next epoch",
     JOINED,
     {ROW(EVENTS, NOTHING, .other_cluster = true, .changed = true, .problem = "cluster id"),
      ROW(WAKE, REVOKE), ROW(ANSWER, READ, .code = OC_E_NOT_FOUND),
      ROW(ANSWER, GRANT, .other_cluster = true), ROW(ANSWER, CLAIM, .other_cluster = true),
      ROW(ANSWER, PAGE, .other_cluster = true, .changed = true, .epoch = 2)}},
    {"a former member waits for its id",
     JOINED,
     {LOSE_KEY, ROW(ANSWER, NOTHING, .keys = "fop", .problem = "another process", .notice = "'a'"),
      ROW(WAKE, READ), ROW(ANSWER, GRANT, .keys = "fp")}},
    {"a former member creates a deleted placement again",
     JOINED,
     {LOSE_KEY, ROW(ANSWER, GRANT, .keys = "ef")}},
    {"a former member waits while the placement differs from its flags",
     JOINED,
     {LOSE_KEY,
      ROW(ANSWER, NOTHING, .keys = "fP", .problem = "fenced", .notice = "orbitkv placement set"),
      ROW(WAKE, READ), ROW(ANSWER, GRANT, .keys = "fp")}},
    {"a transient change of our key fences",
     JOINED,
     {ROW(EVENTS, NOTHING, .keys = "xr", .changed = true, .problem = "our member key")}},
    {"a snapshot reveals a rewritten key",
     JOINED,
     {LOSE_WATCH, ROW(ANSWER, NOTHING, .keys = "frp", .problem = "our member key")}},
    {"a snapshot reveals a deleted key",
     JOINED,
     {LOSE_WATCH, ROW(ANSWER, NOTHING, .keys = "fbp", .problem = "our member key")}},
    {"a snapshot reveals a deleted placement",
     JOINED,
     {LOSE_WATCH, ROW(ANSWER, NOTHING, .keys = "fa"), REVOKE_AND_READ}},
    {"a transient change of the placement fences",
     JOINED,
     {ROW(EVENTS, NOTHING, .keys = "Pp", .changed = true), REVOKE_AND_READ}},
    {"deleting all keys fences",
     JOINED,
     {ROW(EVENTS, NOTHING, .keys = "xyq", .changed = true), REVOKE_AND_READ}},
    {"an equal placement changes nothing",
     JOINED,
     {ROW(EVENTS, NOTHING, .keys = "pfu", .admits = true, .view = "ab")}},
    {"repair keeps the old view until the new one is complete",
     JOINED,
     {ROW(EVENTS, NOTHING, .code = OC_E_RANGE, .changed = true, .view = "ab"), ROW(WAKE, PAGE),
      ROW(ANSWER, PAGE, .keys = "fab", .more = true), ROW(ANSWER, NOTHING, .code = OC_E_RANGE),
      ROW(WAKE, PAGE, .view = "ab"),
      ROW(ANSWER, WATCH, .keys = "fap", .changed = true, .view = "a"),
      ROW(EVENTS, NOTHING, .admits = true, .changed = true, .epoch = 1)}},
    {"a page without progress ends the snapshot",
     JOINED,
     {LOSE_WATCH, ROW(ANSWER, PAGE, .keys = "fa", .more = true),
      ROW(ANSWER, NOTHING, .keys = "a", .more = true, .problem = "incomplete")}},
    {"an unconfirmed Watch times out",
     FRESH,
     {UNTIL_CLAIM, ROW(ANSWER, PAGE, .changed = true),
      ROW(ANSWER, WATCH, .keys = "fap", .changed = true), ROW(WAKE, NOTHING, .at_ms = 3000),
      ROW(WAKE, PAGE)}},
    {"unusable records leave the view",
     JOINED,
     {ROW(EVENTS, NOTHING, .keys = "c", .admits = true, .changed = true, .view = "ab"),
      ROW(EVENTS, NOTHING, .keys = "j", .admits = true, .changed = true, .view = "a",
          .notice = "'b': its record is malformed"),
      ROW(EVENTS, NOTHING, .keys = "bv", .admits = true, .changed = true, .view = "a",
          .notice = "another version of the peer protocol"),
      ROW(EVENTS, NOTHING, .keys = "bw", .admits = true, .changed = true, .view = "a"),
      ROW(EVENTS, NOTHING, .keys = "bz", .admits = true, .changed = true, .view = "a"),
      ROW(EVENTS, NOTHING, .keys = "byc", .admits = true, .changed = true, .view = "ac")}},
    {"a copy of our incarnation does not displace us",
     JOINED,
     {LOSE_WATCH, ROW(ANSWER, WATCH, .keys = "f0ap", .changed = true, .view = "a")}},
    {"stop without a lease is immediate",
     FRESH,
     {ROW(WAKE, READ), ROW(STOP, NOTHING, .stopped = true)}},
    {"stop retries for three seconds",
     JOINED,
     {ROW(STOP, GOODBYE, .changed = true), ROW(ANSWER, REVOKE, .code = OC_E_EXHAUSTED),
      ROW(ANSWER, NOTHING, .code = OC_E_UNAVAILABLE), ROW(WAKE, REVOKE),
      ROW(WAKE, NOTHING, .at_ms = 3000, .stopped = true, .notice = "cannot revoke")}},
};

static int set_up(void **state) {
    (void)state;
    now_ns = 0;
    fx = (struct oc_kv_membership_effects){0};
    return oc_kv_membership_init(&machine, &config, NULL);
}

static int tear_down(void **state) {
    (void)state;
    oc_kv_membership_done(&machine);
    return 0;
}

static void test_script(void **state) {
    const struct script *script = *state;

    machine.cfg.awaits_node_id = script->start == AWAITS_NODE_ID;
    if (script->start == JOINED) {
        run(join);
    }
    run(script->rows);
    if (machine.phase == OC_KV_PHASE_FENCED || machine.phase == OC_KV_PHASE_STOPPED) {
        assert_true(fx.wake_ns == UINT64_MAX || machine.old_lease != 0);
    }
}

static void test_a_silent_manager_is_written_off_until_it_answers(void **state) {
    struct oc_kv_departed_member e = {.silence_ends_ns = 3 * OC_KV_SILENCE_NS};

    (void)state;
    oc_kv_departed_note_call(&e, OC_KV_DEPARTED_SILENT, 2 * OC_KV_SILENCE_NS);
    oc_kv_departed_note_call(&e, OC_KV_DEPARTED_SILENT, 3 * OC_KV_SILENCE_NS - 1);
    assert_true(oc_kv_departed_may_run(&e));
    oc_kv_departed_note_call(&e, OC_KV_DEPARTED_SILENT, 3 * OC_KV_SILENCE_NS);
    assert_false(oc_kv_departed_may_run(&e));
    oc_kv_departed_note_call(&e, OC_KV_DEPARTED_RUNNING, 4 * OC_KV_SILENCE_NS);
    assert_true(oc_kv_departed_may_run(&e));
    oc_kv_departed_note_call(&e, OC_KV_DEPARTED_SILENT, 5 * OC_KV_SILENCE_NS - 1);
    assert_true(oc_kv_departed_may_run(&e));
}

static void test_silence_counts_from_the_departure_on_every_manager(void **state) {
    const struct oc_kv_member dead = {.node_id = "b", .endpoint = "10.0.0.2:1"};
    struct oc_kv_departed witness = {0}, late = {0}, restarted = {0};
    struct oc_kv_departed *const all[] = {&witness, &late, &restarted};
    struct oc_kv_member_view view;

    (void)state;
    oc_kv_member_view_init(&view, 1);
    oc_kv_departed_note_left(&witness, &dead, 1);
    oc_kv_departed_note_left(&late, &dead, OC_KV_SILENCE_NS / 2);
    oc_kv_departed_note_report(&late, &view, &dead, witness.items[0].silence_ends_ns);
    oc_kv_departed_note_report(&restarted, &view, &dead, witness.items[0].silence_ends_ns);
    for (size_t i = 0; i < OC_ARRAY_LEN(all); i++) {
        struct oc_kv_departed_member *e = all[i]->items;

        assert_int_equal(all[i]->count, 1);
        oc_kv_departed_note_call(e, OC_KV_DEPARTED_SILENT, OC_KV_SILENCE_NS);
        assert_true(oc_kv_departed_may_run(e));
        oc_kv_departed_note_call(e, OC_KV_DEPARTED_SILENT, OC_KV_SILENCE_NS + 1);
        assert_false(oc_kv_departed_may_run(e));
        oc_kv_departed_done(all[i]);
    }
    oc_kv_member_view_clear(&view);
}

/* As in a rolling upgrade of pods that get new addresses. */
static void test_a_successor_at_another_address_is_no_goodbye(void **state) {
    const struct oc_kv_member successor = {.node_id = "b", .endpoint = "10.0.0.3:1"};
    const struct oc_kv_member old = {.node_id = "b", .endpoint = "10.0.0.2:1"};
    struct oc_kv_departed seen = {0}, reported = {0};
    struct oc_kv_member_view view;

    (void)state;
    oc_kv_member_view_init(&view, 1);
    assert_int_equal(oc_kv_member_view_add(&view, &successor), 0);
    oc_kv_departed_note_left(&seen, &old, 1);
    oc_kv_departed_note_registered(&seen, &successor);
    assert_int_equal(seen.count, 1);
    oc_kv_departed_note_report(&reported, &view, &old, 1);
    assert_int_equal(reported.count, 1);
    oc_kv_departed_done(&seen);
    oc_kv_departed_done(&reported);
    oc_kv_member_view_clear(&view);
}

static void test_admission_ends_without_a_step(void **state) {
    (void)state;
    run(join);
    assert_null(oc_kv_membership_problem(&machine, 15 * OC_NS_PER_S - 1));
    assert_non_null(oc_kv_membership_problem(&machine, 15 * OC_NS_PER_S));
}

static void test_pages_and_watch_share_one_revision(void **state) {
    struct oc_etcd_kv kvs[2];
    struct oc_etcd_reply page = {.cluster_id = 1, .kvs = kvs, .kv_count = 2};
    const struct oc_etcd_range *range = &fx.request.ranges[0];

    (void)state;
    run((const struct row[]){UNTIL_CLAIM, ROW(ANSWER, PAGE, .changed = true), {0}});
    assert_int_equal(range->revision, 0);
    assert_int_equal(range->limit, 128);

    kvs[0] = key_for('f');
    kvs[1] = key_for('a');
    page.revision = 20;
    page.more = true;
    oc_kv_membership_step(&machine, OC_KV_MEMBERSHIP_REPLY, &page, now_ns, &fx);
    assert_int_equal(range->revision, 20);
    assert_true(oc_span_equal(range->key, OC_SPAN_LIT(PREFIX "members/a\0")));

    kvs[0] = key_for('b');
    kvs[1] = key_for('p');
    page.revision = 25; /* a header always has the newest revision */
    page.more = false;
    oc_kv_membership_step(&machine, OC_KV_MEMBERSHIP_REPLY, &page, now_ns, &fx);
    assert_int_equal(observe_request(), WATCH);
    assert_int_equal(range->revision, 21);
}

static void test_retried_claim_writes_the_same_record(void **state) {
    char first[sizeof claimed];

    (void)state;
    run((const struct row[]){UNTIL_CLAIM, {0}});
    memcpy(first, claimed, sizeof first);
    run((const struct row[]){
        ROW(ANSWER, NOTHING, .code = OC_E_DEADLINE), ROW(WAKE, READ), ROW(ANSWER, CLAIM), {0}});
    assert_string_equal(claimed, first);
}

static void test_backoff_settles_between_1500_ms_and_3_s(void **state) {
    (void)state;
    for (unsigned attempt = 0; attempt < 100; attempt++) {
        run((const struct row[]){
            ROW(WAKE, READ), ROW(ANSWER, NOTHING, .code = OC_E_UNAVAILABLE), {0}});
        assert_in_range((fx.wake_ns - now_ns) / OC_NS_PER_MS, attempt < 6 ? 25 : 1500, 3000);
    }
}

static void test_invalid_settings(void **state) {
    static const char *const bad_nodes[] = {"a", "\"b"};
    static const char *const causes[] = {"cluster name", "node id",       "0.0.0.0:1",
                                         "TTL",          "nodes, not 17", "catalog node '\""};
    struct oc_kv_membership_config bad[] = {config, config, config, config, config, config};
    struct oc_error err;

    (void)state;
    bad[0].cluster_name = "a/b";
    bad[1].node_id = "";
    bad[2].endpoint = "0.0.0.0:1";
    bad[3].ttl_s = 1;
    bad[4].catalog_node_count = 17;
    bad[5].catalog_nodes = bad_nodes;
    for (size_t i = 0; i < OC_ARRAY_LEN(bad); i++) {
        assert_int_equal(oc_kv_membership_init(&machine, &bad[i], &err), OC_E_INVALID);
        assert_true(contains(err.msg, causes[i]));
    }
}

#define TEST(test) cmocka_unit_test_setup_teardown(test, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(test_admission_ends_without_a_step),
        TEST(test_pages_and_watch_share_one_revision),
        TEST(test_retried_claim_writes_the_same_record),
        TEST(test_backoff_settles_between_1500_ms_and_3_s),
        TEST(test_a_silent_manager_is_written_off_until_it_answers),
        TEST(test_silence_counts_from_the_departure_on_every_manager),
        TEST(test_a_successor_at_another_address_is_no_goodbye),
        TEST(test_invalid_settings),
    };
    struct CMUnitTest scripted[OC_ARRAY_LEN(scripts)];

    for (size_t i = 0; i < OC_ARRAY_LEN(scripts); i++) {
        scripted[i] =
            (struct CMUnitTest){scripts[i].name, test_script, set_up, tear_down, &scripts[i]};
    }
    return cmocka_run_group_tests(tests, NULL, NULL) + cmocka_run_group_tests(scripted, NULL, NULL);
}
