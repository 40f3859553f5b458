/* The parameters are in the query, and an unknown one is an error: a misspelt time must not become
 * the default. json_pack fails only without memory, and then frees its arguments. */
#include "kv/manager/http/hint_routes.h"

#include <stdlib.h>

#include "core/codec/http_query.h"

#define QUERY_BYTES       4096u
#define DEFAULT_TTL_S     300
#define DEFAULT_TIMEOUT_S 60
#define TIMEOUT_MAX_S     3600
#define LISTED            1000u

/* A prefetch under way. It is the user of its call. */
struct prefetch {
    struct oc_kv_waiter waiter;
    struct oc_kv_cache *cache;
    struct oc_call *call; /* NULL: cancelled */
    struct oc_kv_budget budget;
    struct oc_kv_lease lease;
    struct oc_timer deadline;
};

/* Answers the call if it returns false. */
static bool read_query(struct oc_call *call, struct oc_http_param *params, unsigned count,
                       uint8_t room[QUERY_BYTES], const char *usage) {
    struct oc_span query = oc_http_call_query(call), rest = query, unknown;
    struct oc_error err;

    if (query.len > QUERY_BYTES || oc_http_query_unknown(&rest, params, count, &unknown) ||
        oc_http_query_read(query, params, count, room, &err) != 0) {
        oc_kv_http_error(call, 400, usage);
        return false;
    }
    return true;
}

static void reply(struct oc_call *call, size_t blocks, bool limited) {
    oc_kv_http_reply(call, 200,
                     json_pack("{s:I,s:b}", "blocks", (json_int_t)blocks, "limited", limited));
}

static void on_prefetched(struct oc_kv_waiter *w, struct oc_kv_result result) {
    struct prefetch *p = OC_CONTAINER(w, struct prefetch, waiter);
    struct oc_call *call = p->call;

    oc_kv_lease_release(&p->lease, p->cache->store);
    oc_timer_done(&p->deadline);
    free(p);
    if (call == NULL) {
        return;
    }
    oc_call_set_user(call, NULL);
    if (result.error != NULL) {
        oc_kv_http_error(call, result.error->code == OC_E_INVALID ? 400 : 429, result.error->msg);
    } else {
        reply(call, result.blocks, oc_kv_is_limit(result.miss) || result.miss == OC_KV_DEADLINE);
    }
}

static void on_deadline(struct oc_timer *timer) {
    oc_kv_waiter_interrupt(&OC_CONTAINER(timer, struct prefetch, deadline)->waiter, OC_KV_DEADLINE);
}

/* Answers the call if it returns NULL. */
static struct prefetch *prefetch_new(struct oc_call *call, struct oc_kv_manager *m, uint8_t share,
                                     uint64_t timeout_ms) {
    struct prefetch *p = malloc(sizeof *p);

    if (p == NULL) {
        oc_kv_http_error(call, 503, "out of memory");
        return NULL;
    }
    *p = (struct prefetch){.waiter = {.done = on_prefetched, .kind = OC_KV_LOAD_PREFETCH},
                           .cache = &m->cache,
                           .call = call,
                           .budget = {.limit = m->engines.instance_budget_bytes},
                           .lease = {.manager = &m->cache.query_budget,
                                     .instance = &p->budget,
                                     .rations = &m->engines.leased,
                                     .share = share}};
    oc_timer_init(&p->deadline, m->loop, on_deadline);
    (void)OC_COUNT(oc_timer_start(&p->deadline, timeout_ms, 0) == 0);
    oc_call_set_user(call, p);
    return p;
}

void oc_kv_hint_cancel(struct oc_call *call) {
    struct prefetch *p = oc_call_user(call);

    if (p != NULL) {
        oc_call_set_user(OC_TAKE(p->call), NULL);
        oc_kv_waiter_cancel(&p->waiter);
    }
}

void oc_kv_hint_start(struct oc_call *call, struct oc_kv_manager *m,
                      const struct oc_kv_digest *digest, struct oc_kv_keys keys) {
    struct oc_http_param params[] = {
        {"prefix", "prefix", OC_HTTP_INT32, .number = 1},
        {"timeout_s", "timeout_s", OC_HTTP_INT32, .number = DEFAULT_TIMEOUT_S},
        {"name", "name", OC_HTTP_STRING, .set = false},
        {"ttl_s", "ttl_s", OC_HTTP_INT32, .number = DEFAULT_TTL_S}};
    bool retains = oc_span_equal(oc_http_call_path(call), OC_SPAN_LIT("/cache/retain"));
    uint8_t room[QUERY_BYTES];

    if (!read_query(
            call, params, retains ? 4 : 2, room,
            retains ? "pass name=NAME and, optionally, ttl_s=WHOLE_SECONDS, timeout_s and prefix=0"
                    : "the only parameters are timeout_s and prefix=0")) {
        return;
    }
    if (params[1].number < 1 || params[1].number > TIMEOUT_MAX_S) {
        oc_kv_http_error(call, 400, "timeout_s must be 1 to 3600");
        return;
    }
    const struct oc_kv_set_part part = {oc_kv_namespace_find(m->cache.store, digest), keys,
                                        .chain = params[0].number != 0};
    /* The SSD does not record whose a namespace is. */
    if (m->stopping || part.ns == NULL || (m->engines.tenants.others > 0 && !part.ns->charged)) {
        oc_kv_http_error(call, m->stopping ? 503 : 404,
                         m->stopping ? "the manager is shutting down"
                                     : "no engine of this manager has opened the namespace, so its "
                                       "layout and tenant are unknown; start the engine, wait "
                                       "until GET /namespaces lists it, and repeat this");
        return;
    }
    struct prefetch *p = prefetch_new(call, m, part.ns->share, (uint64_t)params[1].number * 1000);
    if (p != NULL && retains) {
        const struct oc_kv_retention_name name = {.share = part.ns->share, .text = params[2].text};

        oc_kv_cache_retain(&m->cache, name,
                           params[3].number > 0 ? (uint64_t)params[3].number * 1000 : 0, &part, 1,
                           &p->lease, &p->waiter);
    } else if (p != NULL) {
        oc_kv_load_start(&m->cache.requests, &part, 1, &p->lease, &p->waiter);
    }
}

void oc_kv_hint_release(struct oc_call *call, struct oc_kv_manager *m) {
    static const char usage[] = "pass name=NAME and, optionally, tenant=NAME";
    struct oc_http_param params[] = {
        {"name", "name", OC_HTTP_STRING, .set = false},
        {"tenant", "tenant", OC_HTTP_STRING, .text = OC_SPAN_LIT(OC_KV_DEFAULT_TENANT)}};
    const struct oc_kv_tenants *tenants = &m->engines.tenants;
    uint8_t room[QUERY_BYTES], share = 0;

    if (!read_query(call, params, OC_ARRAY_LEN(params), room, usage)) {
        return;
    }
    while (share <= tenants->others &&
           !oc_span_equal(params[1].text, oc_span_str(oc_kv_tenant_name(tenants, share)))) {
        share++;
    }
    if (params[0].text.len == 0 || share > tenants->others) {
        oc_kv_http_error(call, 400, share > tenants->others ? "there is no such tenant" : usage);
        return;
    }
    uint64_t blocks = oc_kv_hints_release(
        &m->cache.hints, (struct oc_kv_retention_name){.share = share, .text = params[0].text});
    oc_kv_http_reply(call, 200, json_pack("{s:I}", "blocks", (json_int_t)blocks));
}

/* A name that is not UTF-8 becomes null. */
json_t *oc_kv_retentions_page(const struct oc_kv_manager *m) {
    const struct oc_kv_retentions *all = &m->cache.hints.retentions;
    uint64_t now_ns = oc_loop_now(m->loop).mono_ns;
    json_t *rows = json_array();
    size_t listed = 0;

    for (const struct oc_list *it = all->all.next; it != &all->all && listed < LISTED;
         it = it->next) {
        const struct oc_kv_retention *r = OC_CONTAINER(it, struct oc_kv_retention, link);
        uint64_t left_ns = r->expires_ns > now_ns ? r->expires_ns - now_ns : 0;

        if (r->kind != OC_KV_ORDINARY) {
            continue;
        }
        listed++;
        (void)json_array_append_new(
            rows, json_pack("{s:o?,s:s,s:I,s:I,s:I}", "name",
                            json_stringn((const char *)r->key + 1, r->key_bytes - 1), "tenant",
                            oc_kv_tenant_name(&m->engines.tenants, r->key[0]), "blocks",
                            (json_int_t)r->blocks, "bytes", (json_int_t)r->bytes, "ttl_s",
                            (json_int_t)((left_ns + OC_NS_PER_S - 1) / OC_NS_PER_S)));
    }
    return json_pack("{s:I,s:o}", "count", (json_int_t)all->names[OC_KV_ORDINARY].count,
                     "retentions", rows);
}
