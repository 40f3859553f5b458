/* The parameters are in the query, and an unknown one is an error: a misspelt time must not become
 * the default. json_pack fails only without memory, and then frees its arguments. */
#include "kv/manager/hint_routes.h"

#include <stdlib.h>

#include "core/codec/http_query.h"

#define QUERY_BYTES   4096u
#define DEFAULT_TTL_S 300
#define LISTED        1000u

/* A prefetch under way. It is the user of its call. */
struct prefetch {
    struct oc_kv_waiter waiter;
    struct oc_kv_cache *cache;
    struct oc_call *call; /* NULL: cancelled */
    struct oc_kv_budget budget;
    struct oc_kv_lease lease;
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

    oc_kv_lease_release(&p->lease, &p->cache->store);
    free(p);
    if (call == NULL) {
        return;
    }
    oc_call_set_user(call, NULL);
    if (result.error != NULL) {
        oc_kv_http_error(call, 503, result.error->msg);
    } else {
        reply(call, result.blocks, oc_kv_is_limit(result.miss));
    }
}

static void prefetch(struct oc_call *call, struct oc_kv_manager *m,
                     const struct oc_kv_set_part *part) {
    struct prefetch *p = malloc(sizeof *p);

    if (p == NULL) {
        oc_kv_http_error(call, 503, "out of memory");
        return;
    }
    *p = (struct prefetch){.waiter = {.done = on_prefetched, .prefetch = true},
                           .cache = &m->cache,
                           .call = call,
                           .budget = {.limit = m->engines.instance_budget_bytes},
                           .lease = {.manager = &m->cache.query_budget,
                                     .instance = &p->budget,
                                     .rations = &m->engines.leased,
                                     .share = part->ns->share}};
    oc_call_set_user(call, p);
    oc_kv_cache_set(&m->cache, part, 1, &p->lease, &p->waiter);
}

void oc_kv_hint_cancel(struct oc_call *call) {
    struct prefetch *p = oc_call_user(call);

    if (p != NULL) {
        oc_call_set_user(OC_TAKE(p->call), NULL);
        oc_kv_cache_cancel(&p->waiter);
    }
}

void oc_kv_hint_start(struct oc_call *call, struct oc_kv_manager *m,
                      const struct oc_kv_digest *digest, struct oc_kv_keys keys) {
    struct oc_http_param params[] = {{"prefix", "prefix", OC_HTTP_INT32, .number = 1},
                                     {"name", "name", OC_HTTP_STRING, .set = false},
                                     {"ttl_s", "ttl_s", OC_HTTP_INT32, .number = DEFAULT_TTL_S}};
    bool retains = oc_span_equal(oc_http_call_path(call), OC_SPAN_LIT("/cache/retain"));
    uint8_t room[QUERY_BYTES];
    struct oc_error err;

    if (!read_query(call, params, retains ? 3 : 1, room,
                    retains ? "pass name=NAME and, optionally, ttl_s=WHOLE_SECONDS and prefix=0"
                            : "the only parameter is prefix=0")) {
        return;
    }
    const struct oc_kv_set_part part = {oc_kv_namespace_find(&m->cache.store, digest), keys,
                                        .chain = params[0].number != 0};
    if (m->stopping || part.ns == NULL) {
        oc_kv_http_error(call, m->stopping ? 503 : 404,
                         m->stopping ? "the manager is shutting down"
                                     : "no engine of this manager has opened the namespace");
        return;
    }
    int r = !retains
                ? OC_AGAIN
                : oc_kv_hints_retain(&m->cache.hints,
                                     (struct oc_kv_retention_name){part.ns->share, params[1].text},
                                     params[2].number > 0 ? (uint64_t)params[2].number * 1000 : 0,
                                     &part, 1, &err);
    if (r < 0) {
        oc_kv_http_error(call, r == OC_E_INVALID ? 400 : 429, err.msg);
    } else if (r == 0) {
        reply(call, keys.count, false);
    } else {
        prefetch(call, m, &part);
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
    uint64_t blocks = oc_kv_retention_release(&m->cache.hints.retentions,
                                              (struct oc_kv_retention_name){share, params[0].text});
    oc_kv_http_reply(call, 200, json_pack("{s:I}", "blocks", (json_int_t)blocks));
}

/* A name that is not UTF-8 becomes null. */
json_t *oc_kv_retentions_page(const struct oc_kv_manager *m) {
    const struct oc_kv_retentions *all = &m->cache.hints.retentions;
    uint64_t now_ns = oc_loop_now(m->loop).mono_ns;
    json_t *rows = json_array();
    size_t listed = 0;

    for (const struct oc_list *it = all->all.next; it != &all->all && listed++ < LISTED;
         it = it->next) {
        const struct oc_kv_retention *r = OC_CONTAINER(it, struct oc_kv_retention, link);
        uint64_t left_ns = r->expires_ns > now_ns ? r->expires_ns - now_ns : 0;

        (void)json_array_append_new(
            rows, json_pack("{s:o?,s:s,s:I,s:I,s:I}", "name",
                            json_stringn((const char *)r->key + 1, r->key_bytes - 1), "tenant",
                            oc_kv_tenant_name(&m->engines.tenants, r->key[0]), "blocks",
                            (json_int_t)r->blocks, "bytes", (json_int_t)r->bytes, "ttl_s",
                            (json_int_t)((left_ns + OC_NS_PER_S - 1) / OC_NS_PER_S)));
    }
    return json_pack("{s:I,s:o}", "count", (json_int_t)all->names.count, "retentions", rows);
}
