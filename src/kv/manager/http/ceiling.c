/* The page has only totals, and the sentences that `orbitkv status` and /ui both show.
 * json_array_append_new fails only without memory, and then frees its argument. */
#include "kv/manager/http/ceiling.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "kv/manager/http/http.h"

struct waiting_call {
    struct oc_kv_census_waiter waiter;
    struct oc_call *call;
};

/* ---- the page ---- */

static const char *const verdict_names[] = {[OC_KV_TOO_FEW_QUERIES] = "too_few_queries",
                                            [OC_KV_NO_MISSES] = "no_misses",
                                            [OC_KV_CAPACITY] = "capacity",
                                            [OC_KV_NEW_PROMPTS] = "new_prompts",
                                            [OC_KV_FAILURES] = "failures",
                                            [OC_KV_SKIPPED_HITS] = "skipped_hits",
                                            [OC_KV_UNUSABLE_HITS] = "unusable_hits"};

static json_t *conclusion_of(const struct oc_kv_ceiling *c) {
    static const char *const causes[] = {
        [OC_KV_NO_MISSES] = "nearly every block hits",
        [OC_KV_CAPACITY] = "most misses are evicted blocks",
        [OC_KV_NEW_PROMPTS] = "most misses are new prompts",
        [OC_KV_FAILURES] = "most misses are timeouts, limits or failures; see the miss reasons",
        [OC_KV_SKIPPED_HITS] =
            "most misses are skipped hits; look for a slow source, or missing windows or states"};

    if (c->verdict == OC_KV_TOO_FEW_QUERIES) {
        return json_sprintf("There were too few queries for a conclusion, which needs %u.",
                            OC_KV_CEILING_QUERIES_MIN);
    }
    if (c->verdict == OC_KV_UNUSABLE_HITS) {
        return json_sprintf(
            "Engines could use only %.1f %% of their tokens. If they lack windows or "
            "states, more capacity may gain more than the ceiling shows.",
            100.0 * (double)c->usable_tokens / (double)c->wanted_tokens);
    }
    double points = 100.0 * (double)c->evicted / (double)c->blocks;
    if (points < 1) { /* If those are the largest kind, nearly nothing has missed. */
        enum oc_kv_verdict cause = c->verdict == OC_KV_CAPACITY ? OC_KV_NO_MISSES : c->verdict;

        return json_sprintf("More capacity would not help: %s.", causes[cause]);
    }
    return json_sprintf("More capacity would gain up to %.1f points%s %s.", points,
                        c->verdict == OC_KV_CAPACITY ? ":" : ", but", causes[c->verdict]);
}

static const char *reason_of(int code) {
    switch (code) {
    case OC_E_UNIMPLEMENTED:
        return "another release";
    case OC_E_NOT_FOUND:
        return "has left the cluster";
    case OC_E_DEADLINE:
        return "no answer in time";
    case OC_E_UNAVAILABLE:
        return "unreachable";
    case OC_E_PRECONDITION:
        return "one of the two is not registered in etcd";
    default:
        return oc_err_name(code);
    }
}

static json_t *missing_of(const struct oc_kv_census_outcome *o) {
    json_t *list = json_array();

    for (size_t i = 0; i < o->named_count; i++) {
        (void)json_array_append_new(list,
                                    json_pack("{s:s,s:s,s:b}", "node_id", o->named[i].node_id,
                                              "reason", reason_of(o->named[i].code), "registered",
                                              o->named[i].code != OC_E_NOT_FOUND));
    }
    return list;
}

static json_t *notes_of(const struct oc_kv_census_outcome *o) {
    json_t *notes = json_array();

    if (o->missing > 0) {
        (void)json_array_append_new(
            notes,
            json_sprintf("Partial: the queries of %zu of %zu managers are missing, and blocks "
                         "that only they evicted count as new.",
                         o->missing, o->members));
    }
    if (o->recent > 0 && o->ceiling.fresh > 0) {
        (void)json_array_append_new(
            notes, json_sprintf("%zu of %zu managers started in the last %u minutes. Blocks that "
                                "they lost or evicted before that count as new.",
                                o->recent, o->members, OC_KV_WINDOW_MINUTES));
    }
    if (o->ceiling.is_rough) {
        (void)json_array_append_new(notes,
                                    json_string("The gain is rough: few misses were sampled."));
    }
    return notes;
}

static json_t *ratio_of(uint64_t part, uint64_t whole) {
    return whole > 0 ? json_real((double)part / (double)whole) : json_null();
}

static void reply_identities(struct oc_call *call, const struct oc_kv_census_outcome *o) {
    oc_kv_http_reply(call, 200,
                     json_pack("{s:o,s:b,s:i,s:o}", "identities",
                               oc_kv_identities_list(&o->identities), "truncated",
                               o->identities.truncated, "missing_members", (int)o->missing,
                               "missing", missing_of(o)));
}

static const char *kind_of(const struct oc_kv_ceiling *c) {
    if (!c->has_lookups) {
        return "restores";
    }
    return c->has_restores ? "mixed" : "lookups";
}

static void reply_ceiling(struct oc_call *call, const struct oc_kv_census_outcome *o) {
    const struct oc_kv_ceiling *c = &o->ceiling;

    oc_kv_http_reply(
        call, 200,
        json_pack("{s:i,s:i,s:I,s:I,s:I,s:I,s:I,s:I,s:I,s:o,s:o,s:s,s:o,s:i,s:b,s:i,s:o,s:o,s:s}",
                  "window_seconds", (int)(60 * OC_KV_WINDOW_MINUTES), "history_seconds",
                  (int)oc_min(o->uptime_s, OC_KV_HISTORY_S), "queries", (json_int_t)c->queries,
                  "blocks", (json_int_t)c->blocks, "hit_blocks", (json_int_t)c->hits,
                  "evicted_blocks", (json_int_t)c->evicted, "new_blocks", (json_int_t)c->fresh,
                  "failed_blocks", (json_int_t)c->failed, "skipped_blocks", (json_int_t)c->skipped,
                  "hit_ratio", ratio_of(c->hits, c->blocks), "ceiling_ratio",
                  ratio_of(c->hits + c->evicted, c->blocks), "verdict", verdict_names[c->verdict],
                  "conclusion", conclusion_of(c), "members", (int)o->members, "partial",
                  o->missing > 0, "missing_members", (int)o->missing, "missing", missing_of(o),
                  "notes", notes_of(o), "kind", kind_of(c)));
}

/* ---- the call ---- */

static void reply(struct oc_call *call, const struct oc_kv_census_outcome *o) {
    if (oc_span_equal(oc_http_call_path(call), OC_SPAN_LIT(OC_KV_CLUSTER_IDENTITIES_PATH))) {
        reply_identities(call, o);
    } else {
        reply_ceiling(call, o);
    }
}

static void stop_waiting(struct oc_call *call, int code) {
    struct waiting_call *w = oc_call_user(call);

    (void)code; /* the census goes on for the others */
    if (w != NULL) {
        oc_list_remove(&w->waiter.link);
        oc_call_set_user(call, NULL);
        free(w);
    }
}

static void on_outcome(struct oc_kv_census_waiter *w, const struct oc_kv_census_outcome *outcome) {
    struct oc_call *call = OC_CONTAINER(w, struct waiting_call, waiter)->call;

    stop_waiting(call, 0);
    reply(call, outcome);
}

/* False without memory. */
static bool await_census(struct oc_call *call, struct oc_kv_census_taker *taker) {
    struct waiting_call *w = malloc(sizeof *w);

    if (w == NULL) {
        return false;
    }
    *w = (struct waiting_call){.waiter = {.done = on_outcome}, .call = call};
    oc_list_init(&w->waiter.link);
    oc_call_set_user(call, w);
    if (!oc_kv_census_take(taker, &w->waiter)) {
        stop_waiting(call, 0);
        return false;
    }
    return true;
}

static void start(struct oc_call *call, void *service) {
    struct oc_kv_census_taker *taker = &((struct oc_kv_manager *)service)->census;
    const struct oc_span query = oc_http_call_query(call);
    struct oc_kv_census_outcome outcome;

    if (!oc_span_equal(oc_http_call_verb(call), OC_SPAN_LIT("GET"))) {
        (void)oc_call_add_header(call, "allow", OC_SPAN_LIT("GET")); /* the body says it too */
        oc_kv_http_error(call, 405, "use GET");
    } else if (query.len == 0) {
        if (!await_census(call, taker)) {
            oc_kv_http_error(call, 503, "out of memory");
        }
    } else if (!oc_span_equal(query, OC_SPAN_LIT("local"))) {
        oc_kv_http_error(call, 400, "the only parameter is local");
    } else if (oc_kv_census_take_local(taker, &outcome)) {
        reply(call, &outcome);
        oc_kv_identities_done(&outcome.identities);
    } else {
        oc_kv_http_error(call, 503, "out of memory");
    }
}

static void discard(struct oc_call *call, struct oc_span bytes) {
    oc_http_call_consumed(call, bytes.len);
}

static void ignore(struct oc_call *call) {
    (void)call; /* it reads no body, and its reply is short */
}

static void finish(struct oc_call *call, int code, struct oc_span text) {
    (void)text; /* the status is enough */
    stop_waiting(call, code);
    oc_kv_http_abort(call, code);
}

const struct oc_http_calls oc_kv_ceiling_calls = {.start = start,
                                                  .piece = discard,
                                                  .half_closed = ignore,
                                                  .finish = finish,
                                                  .writable = ignore,
                                                  .closed = stop_waiting};
