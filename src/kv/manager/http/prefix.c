/* Our own prefix is exact. Those of other managers come from the catalog, and are hints. */
#include "kv/manager/http/prefix.h"

#include <stdlib.h>

#include "core/kv/events/holders.h"
#include "core/kv/events/question.h"
#include "kv/manager/http/access.h"
#include "kv/manager/http/hint_routes.h"

#define BODY_BYTES (1u << 20)
#define ALL_BYTES  (64u << 20) /* of all requests in progress */
#define BUSY       "too many requests are in progress"
/* One loop iteration reads so much of the bodies, and counts this much more for each. */
#define TURN_BYTES    (128u << 10)
#define QUESTION_COST 1024u
/* Leaves most of the catalog's queues to the engines. */
#define LOCATING_KEYS 16384u

struct question {
    struct oc_list link; /* while it waits for its turn */
    uint64_t complete_ns;
    size_t locating_keys;
    bool is_hint;
    struct oc_kv_manager *manager;
    struct oc_call *call;
    struct oc_buf body; /* then the hashes */
    struct oc_kv_digest digest;
    struct oc_kv_discovery discovery;
    struct oc_kv_question sought;
    struct oc_kv_tier_waiter layout; /* of a hint for an unknown namespace */
    struct oc_kv_prefix prefix;
};

/* ---- the answer ---- */

static size_t local_prefix(const struct question *q) {
    const struct oc_kv_store *store = q->manager->cache.store;
    const struct oc_kv_namespace *ns = oc_kv_namespace_find(store, &q->digest);
    struct oc_kv_keys rest = q->prefix.keys;
    size_t count = 0;

    while (ns != NULL && rest.count > 0 && oc_kv_store_has(store, ns, oc_kv_keys_next(&rest))) {
        count++;
    }
    return count;
}

/* Keeps the longest first, and of equal ones the earlier. Without memory a row is left out. */
static void add_row(json_t *rows, const char *node_id, const char *endpoint, size_t blocks) {
    size_t at = 0;

    while (at < json_array_size(rows) &&
           json_integer_value(json_object_get(json_array_get(rows, at), "blocks")) >=
               (json_int_t)blocks) {
        at++;
    }
    if (blocks > 0) {
        (void)json_array_insert_new(rows, at,
                                    json_pack("{s:s?,s:s?,s:I}", "node_id", node_id, "endpoint",
                                              endpoint, "blocks", (json_int_t)blocks));
    }
}

static void add_peers(const struct question *q, json_t *rows) {
    const struct oc_kv_transfer *t = &q->manager->transfer;
    struct oc_kv_candidate list[OC_KV_CANDIDATES_MAX];
    struct oc_kv_holders holders = {0};
    struct oc_kv_keys rest = q->prefix.keys;

    for (size_t count = 1; count > 0 && rest.count > 0;) {
        count = oc_kv_catalog_candidates(t->catalog, &q->digest, oc_kv_keys_next(&rest), list);
        oc_kv_holders_add(&holders, list, count);
    }
    for (size_t i = 0; i < holders.count; i++) {
        const struct oc_kv_member *member =
            oc_kv_members_by_incarnation(t->members, &holders.items[i].owner);

        add_row(rows, member->node_id, member->endpoint, holders.items[i].blocks);
    }
}

static void stop_waiting(struct question *q) {
    oc_list_remove(&q->link);
    oc_list_remove(&q->layout.link);
    oc_kv_hint_cancel(q->call);
    oc_kv_discovery_stop(&q->discovery);
    if (q->locating_keys > 0) {
        q->manager->questions.locating_keys -= q->locating_keys;
        q->locating_keys = 0;
        (void)OC_COUNT(oc_timer_start(&q->manager->questions.timer, 0, 0) ==
                       0); /* the next has room */
    }
}

static void answer(struct question *q, bool complete) {
    const struct oc_kv_manager *m = q->manager;
    bool cluster = m->transfer.catalog != NULL;
    json_t *rows = json_array();

    stop_waiting(q);
    add_row(rows, cluster ? m->cfg.members.node_id : NULL, cluster ? m->endpoint : NULL,
            local_prefix(q));
    if (cluster) {
        add_peers(q, rows);
    }
    oc_kv_http_reply(q->call, 200, json_pack("{s:o,s:b}", "managers", rows, "complete", complete));
}

static void on_located(struct oc_kv_discovery *d) {
    answer(OC_CONTAINER(d, struct question, discovery), d->miss == OC_KV_NO_MISS);
}

static void ask_catalog(struct question *q) {
    q->sought = (struct oc_kv_question){.ns = &q->digest, .keys = q->prefix.keys};
    oc_kv_discovery_init(&q->discovery, &q->manager->fetcher, on_located);
    if (oc_kv_discovery_start(&q->discovery, &q->sought, 1)) {
        q->locating_keys = q->prefix.keys.count;
        q->manager->questions.locating_keys += q->locating_keys;
    } else {
        on_located(&q->discovery);
    }
}

/* ---- the question ---- */

static struct oc_kv_digest current_digest(const struct question *q) {
    const struct oc_kv_digest *name = &q->prefix.name;

    return oc_kv_epoch_digest(name,
                              oc_kv_epochs_get(oc_kv_store_epochs(q->manager->cache.store), name));
}

static void start_hint(struct oc_kv_tier_waiter *w) {
    struct question *q = OC_CONTAINER(w, struct question, layout);

    if (w->miss == OC_KV_NO_MISS || w->miss == OC_KV_MISS_NOT_FOUND) {
        q->digest = current_digest(q);
        oc_kv_hint_start(q->call, q->manager, &q->digest, q->prefix.keys);
    } else if (w->miss == OC_KV_MISS_POOL_FULL) {
        oc_kv_http_error(q->call, 429,
                         "a block is larger than the pool, or the manager has too many namespaces");
    } else {
        oc_kv_http_error(q->call, 503,
                         "cannot read the namespace's layout from the shared tier now");
    }
}

/* The shared tier does not record whose a namespace is, so it cannot help if there are tenants. */
static bool awaits_layout(struct question *q) {
    struct oc_kv_manager *m = q->manager;

    return !m->stopping && m->engines.tenants.others == 0 &&
           oc_kv_namespace_find(m->cache.store, &q->digest) == NULL &&
           oc_kv_shared_open_namespace(&m->cache.shared, &q->prefix.name, &q->layout);
}

/* With `locate` false, it answers from the candidates that are cached. */
static void ask(struct question *q, bool locate) {
    const struct oc_kv_transfer *t = &q->manager->transfer;
    const char *problem = oc_kv_prefix_parse(q->body.data, q->body.len, &q->prefix);

    if (problem == NULL && q->is_hint && q->prefix.has_others) {
        problem = "the body takes only namespace and hashes; pass other parameters in the URL";
    }
    if (problem != NULL) {
        oc_kv_http_error(q->call, 400, problem);
        return;
    }
    q->digest = current_digest(q);
    if (q->is_hint) {
        if (!awaits_layout(q)) {
            start_hint(&q->layout);
        }
        return;
    }
    if (t->catalog == NULL || q->prefix.keys.count == 0) {
        answer(q, true);
    } else if (!locate || q->manager->stopping) {
        answer(q, false);
    } else {
        ask_catalog(q);
    }
}

static void on_turn(struct oc_timer *timer) {
    struct oc_kv_questions *all = OC_CONTAINER(timer, struct oc_kv_questions, timer);
    uint64_t now_ns = oc_loop_now(timer->loop).mono_ns, pause_ms = 0;

    for (size_t bytes = 0; bytes < TURN_BYTES && !oc_list_empty(&all->waiting);) {
        struct question *q = OC_CONTAINER(all->waiting.next, struct question, link);
        bool has_room = all->locating_keys < LOCATING_KEYS;
        uint64_t waited_ms = (now_ns - q->complete_ns) / OC_NS_PER_MS;

        if (!has_room && waited_ms < q->manager->transfer.limits.stall_ms) {
            pause_ms = q->manager->transfer.limits.stall_ms - waited_ms;
            break;
        }
        oc_list_remove(&q->link);
        bytes += QUESTION_COST + q->body.len;
        ask(q, has_room);
    }
    if (!oc_list_empty(&all->waiting)) {
        (void)OC_COUNT(oc_timer_start(timer, pause_ms, 0) == 0);
    }
}

void oc_kv_questions_init(struct oc_kv_questions *all, struct oc_loop *loop) {
    oc_list_init(&all->waiting);
    oc_timer_init(&all->timer, loop, on_turn);
}

static void on_request(struct oc_call *call) {
    struct question *q = oc_http_call_front(call);

    if (oc_http_call_begun(call)) {
        return;
    }
    if (oc_timer_start(&q->manager->questions.timer, 0, 0) != 0) {
        oc_kv_http_error(call, 503, BUSY);
        return;
    }
    q->complete_ns = oc_loop_now(q->manager->loop).mono_ns;
    oc_list_push_back(&q->manager->questions.waiting, &q->link);
}

static void on_start(struct oc_call *call, void *service) {
    struct oc_kv_manager *m = service;
    bool is_hint = !oc_span_equal(oc_http_call_path(call), OC_SPAN_LIT("/prefix"));

    if (!oc_kv_http_admit(call, m)) {
        return;
    }
    struct question *q = m->questions.bytes < ALL_BYTES ? calloc(1, sizeof *q) : NULL;
    if (q == NULL) {
        oc_kv_http_error(call, 503, BUSY);
        return;
    }
    m->questions.bytes += sizeof *q;
    oc_list_init(&q->link);
    oc_kv_tier_waiter_init(&q->layout, start_hint);
    q->manager = m;
    q->call = call;
    q->is_hint = is_hint;
    oc_buf_init(&q->body, BODY_BYTES);
    oc_http_call_set_front(call, q);
}

static void on_piece(struct oc_call *call, struct oc_span bytes) {
    struct question *q = oc_http_call_front(call);

    oc_http_call_consumed(call, bytes.len);
    if (oc_http_call_begun(call)) {
        return;
    }
    size_t before = q->body.cap;
    if (q->manager->questions.bytes > ALL_BYTES) {
        oc_kv_http_error(call, 503, BUSY);
    } else if (oc_buf_append(&q->body, bytes.p, bytes.len) != 0) {
        oc_kv_http_error(call, 413, "the body is larger than 1 MiB");
    } else {
        q->manager->questions.bytes += q->body.cap - before;
    }
}

static void on_writable(struct oc_call *call) {
    (void)call; /* the answer is written at once */
}

static void on_closed(struct oc_call *call, int code) {
    struct question *q = oc_http_call_front(call);

    (void)code; /* nobody is left to tell */
    if (q != NULL) {
        stop_waiting(q);
        q->manager->questions.bytes -= sizeof *q + q->body.cap;
        oc_buf_done(&q->body);
        free(q);
    }
}

static void on_finish(struct oc_call *call, int code, struct oc_span text) {
    (void)text; /* the status is enough */
    if (oc_http_call_front(call) != NULL) {
        stop_waiting(oc_http_call_front(call));
    }
    oc_kv_http_abort(call, code);
}

const struct oc_http_calls oc_kv_prefix_calls = {.start = on_start,
                                                 .piece = on_piece,
                                                 .half_closed = on_request,
                                                 .finish = on_finish,
                                                 .writable = on_writable,
                                                 .closed = on_closed};
