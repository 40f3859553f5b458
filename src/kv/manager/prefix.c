/* Our own prefix is exact. Those of other managers come from the catalog, and are hints. */
#include "kv/manager/prefix.h"

#include <stdlib.h>

#include "base/text.h"
#include "core/routing/holders.h"
#include "kv/manager/http.h"

#define BODY_BYTES (1u << 20)
#define ALL_BYTES  (64u << 20) /* of all requests in progress */
#define BUSY       "too many requests are in progress"
#define WAIT_MS    200u /* as long as an engine waits for the catalog */

struct question {
    struct oc_kv_manager *manager;
    struct oc_call *call;
    struct oc_buf body; /* then the hashes */
    struct oc_kv_digest digest;
    struct oc_kv_locate *locate;
    struct oc_timer timer;
    struct oc_kv_prefix prefix;
};

/* ---- the answer ---- */

static size_t local_prefix(const struct question *q) {
    const struct oc_kv_store *store = &q->manager->cache.store;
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
    oc_timer_stop(&q->timer);
    if (q->locate != NULL) {
        oc_kv_locate_cancel(OC_TAKE(q->locate));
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

static void on_timeout(struct oc_timer *timer) {
    answer(OC_CONTAINER(timer, struct question, timer), false);
}

static void on_located(void *arg, int code) {
    struct question *q = arg;

    if (code != OC_AGAIN) {
        q->locate = NULL;
        answer(q, code == 0);
    }
}

/* ---- the question ---- */

static uint8_t digit(char c) {
    return (uint8_t)(c <= '9' ? c - '0' : (c | 0x20) - 'a' + 10);
}

/* The hashes are shorter than the body that they replace. */
static const char *parse(const json_t *request, uint8_t *out, struct oc_kv_prefix *ret) {
    const json_t *name = json_object_get(request, "namespace");
    const json_t *hashes = json_object_get(request, "hashes");

    ret->keys = (struct oc_kv_keys){ret->lengths, out, json_array_size(hashes)};
    if (!json_is_string(name) || !json_is_array(hashes)) {
        return "send JSON such as {\"namespace\": NAME, \"hashes\": [HEX, ...]}";
    }
    if (!oc_kv_digest_parse(oc_span_str(json_string_value(name)), &ret->name)) {
        return "the namespace must be a name from /namespaces (64 hex digits)";
    }
    if (json_array_size(hashes) > OC_KV_PREFIX_HASHES) {
        return "send at most 8192 hashes";
    }
    for (size_t i = 0; i < json_array_size(hashes); i++) {
        const char *text = json_string_value(json_array_get(hashes, i));
        size_t len = text != NULL ? strspn(text, "0123456789abcdefABCDEF") : 0;

        if (len == 0 || len % 2 != 0 || len / 2 > OC_KV_HASH_MAX || text[len] != '\0') {
            return "each hash must be a string of 1 to 255 bytes in hex";
        }
        ret->lengths[i] = (uint8_t)(len / 2);
        for (size_t k = 0; k < len; k += 2) {
            *out++ = (uint8_t)(digit(text[k]) << 4 | digit(text[k + 1]));
        }
    }
    return NULL;
}

const char *oc_kv_prefix_parse(uint8_t *body, size_t len, struct oc_kv_prefix *ret) {
    struct oc_span text = oc_text_trim(oc_span(body, len));
    json_t *request = json_loadb((const char *)text.p, text.len, 0, NULL);
    const char *problem = parse(request, body, ret);

    json_decref(request);
    return problem;
}

static void on_request(struct oc_call *call) {
    struct question *q = oc_http_call_front(call);

    if (oc_http_call_begun(call)) {
        return;
    }
    const struct oc_kv_transfer *t = &q->manager->transfer;
    const char *problem = oc_kv_prefix_parse(q->body.data, q->body.len, &q->prefix);
    if (problem != NULL) {
        oc_kv_http_error(call, 400, problem);
        return;
    }
    const struct oc_kv_digest *name = &q->prefix.name;
    q->digest = oc_kv_epoch_digest(name, oc_kv_epochs_get(&q->manager->cache.store.epochs, name));
    int r = t->catalog == NULL || q->prefix.keys.count == 0 ? 0
            : !oc_kv_members_admits(t->members) || q->manager->stopping
                ? OC_E_UNAVAILABLE
                : oc_kv_catalog_locate(t->catalog, &q->digest, q->prefix.keys, on_located, q,
                                       &q->locate);
    if (r != OC_AGAIN || oc_timer_start(&q->timer, WAIT_MS, 0) != 0) {
        answer(q, r == 0);
    }
}

static void on_start(struct oc_call *call, void *service) {
    struct oc_kv_manager *m = service;
    bool post = oc_span_equal(oc_http_call_verb(call), OC_SPAN_LIT("POST"));
    struct question *q = post && m->question_bytes < ALL_BYTES ? calloc(1, sizeof *q) : NULL;

    if (q == NULL) {
        (void)oc_call_add_header(call, "allow", OC_SPAN_LIT("POST")); /* the body says it too */
        oc_kv_http_error(call, post ? 503 : 405, post ? BUSY : "use POST");
        return;
    }
    m->question_bytes += sizeof *q;
    q->manager = m;
    q->call = call;
    oc_buf_init(&q->body, BODY_BYTES);
    oc_timer_init(&q->timer, q->manager->loop, on_timeout);
    oc_http_call_set_front(call, q);
}

static void on_piece(struct oc_call *call, struct oc_span bytes) {
    struct question *q = oc_http_call_front(call);

    oc_http_call_consumed(call, bytes.len);
    if (oc_http_call_begun(call)) {
        return;
    }
    if (q->manager->question_bytes > ALL_BYTES) {
        oc_kv_http_error(call, 503, BUSY);
    } else if (oc_buf_append(&q->body, bytes.p, bytes.len) != 0) {
        oc_kv_http_error(call, 413, "the body is larger than 1 MiB");
    } else {
        q->manager->question_bytes += bytes.len;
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
        q->manager->question_bytes -= sizeof *q + q->body.len;
        oc_timer_done(&q->timer);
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
