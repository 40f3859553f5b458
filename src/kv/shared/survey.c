/* Once it is sent, a survey runs on the thread of the link's client for small calls. */
#include "kv/shared/survey.h"

#include <stdlib.h>

#include "base/minmax.h"

#define PROBES_OPEN 32u

/* The look at one pack. */
struct oc_kv_survey_probe {
    struct oc_kv_survey *survey;
    const struct oc_kv_listed *first; /* that names it */
    bool found;
};

/* ---- rosters ---- */

bool oc_kv_roster_init(struct oc_kv_roster *r, const struct oc_kv_shared *s, size_t most) {
    *r = (struct oc_kv_roster){.generation = s->root.generation,
                               .items = calloc(most, sizeof *r->items)};
    oc_buf_init(&r->text, most * sizeof r->key.text);
    return r->items != NULL;
}

void oc_kv_roster_done(struct oc_kv_roster *r) {
    oc_buf_done(&r->text);
    free(r->items);
}

bool oc_kv_roster_add(struct oc_kv_roster *r, const struct oc_kv_shared *s,
                      const struct oc_kv_namespace *ns, struct oc_span hash) {
    if (r->ns != ns) {
        oc_kv_folder_key(s->cfg.prefix, r->generation, ns, &r->key);
        r->ns = ns;
    }
    oc_kv_locator_key(&r->key, hash);
    if (oc_buf_append(&r->text, r->key.text, r->key.len) != 0) {
        return false;
    }
    r->items[r->count++] = (struct oc_kv_listed){.code = oc_kv_code(ns, hash),
                                                 .key_at = r->text.len - r->key.len,
                                                 .key_len = r->key.len,
                                                 .folder_len = r->key.folder_len};
    return true;
}

/* ---- packs ---- */

static void fail(struct oc_kv_survey *v, int code, const char *message) {
    if (v->call.error.code == 0) {
        (void)oc_error_set(&v->call.error, code, "%s", message); /* it returns the code */
    }
}

/* The blocks of a pack mostly come in a row, so the search goes backwards. */
static struct oc_kv_survey_probe *probe_of(const struct oc_kv_survey *v, uint64_t pack) {
    for (size_t i = v->probe_count; i-- > 0;) {
        if (v->probes[i].first->locator.pack == pack) {
            return &v->probes[i];
        }
    }
    return NULL;
}

static void finish(struct oc_kv_survey *v) {
    for (size_t i = 0; i < v->roster.count; i++) {
        struct oc_kv_listed *item = &v->roster.items[i];

        item->present = item->present && probe_of(v, item->locator.pack)->found;
    }
    free(OC_TAKE(v->probes));
    oc_kv_shared_call_end(&v->call, &(struct ocache_result){0});
}

static void on_probed(void *user, const struct ocache_result *result);

static void send_probe(struct oc_kv_survey *v, struct oc_kv_survey_probe *p) {
    uint64_t now_ns = oc_mono_ns();
    struct oc_kv_object_key key = {.folder_len = p->first->folder_len};

    if (now_ns >= v->deadline_ns) {
        fail(v, OC_E_DEADLINE, "the object cache did not answer in time");
        return;
    }
    uint64_t left_ms = (v->deadline_ns - now_ns) / OC_NS_PER_MS + 1;
    const struct ocache_options opt = {.deadline_ms = oc_min(left_ms, OC_KV_BACKGROUND_MS),
                                       .end = 1};
    memcpy(key.text, v->roster.text.data + p->first->key_at, key.folder_len);
    oc_kv_pack_key(&key, p->first->locator.pack);
    if (ocache_get_async(v->call.link->small, key.text, key.len, &opt, on_probed, p) == 0) {
        fail(v, OC_E_EXHAUSTED, "out of memory");
    } else {
        v->open++;
    }
}

static void send_probes(struct oc_kv_survey *v) {
    while (v->call.error.code == 0 && v->next < v->probe_count && v->open < PROBES_OPEN) {
        send_probe(v, &v->probes[v->next++]);
    }
    if (v->open == 0) {
        finish(v);
    }
}

static void on_probed(void *user, const struct ocache_result *result) {
    struct oc_kv_survey_probe *p = user;

    p->found = result->code == OCACHE_OK && result->value_len > 0;
    if (result->code != OCACHE_OK && result->code != OCACHE_NOT_FOUND &&
        result->code != OCACHE_DATA_LOSS) {
        fail(p->survey, -result->code, result->message);
    }
    p->survey->open--;
    send_probes(p->survey);
}

/* ---- locators ---- */

static void on_locators(void *user, const struct ocache_result *result) {
    struct oc_kv_survey *v = user;

    if (result->code != OCACHE_OK) {
        oc_kv_shared_call_end(&v->call, result);
        return;
    }
    if ((v->probes = calloc(v->roster.count, sizeof *v->probes)) == NULL) {
        oc_kv_shared_call_sent(&v->call, 0);
        return;
    }
    v->next = v->probe_count = 0;
    for (size_t i = 0; i < v->roster.count; i++) {
        const struct ocache_item *value = &result->items[i];
        struct oc_kv_listed *item = &v->roster.items[i];

        item->present = value->code == OCACHE_OK &&
                        oc_kv_locator_parse(oc_span(value->data, value->len),
                                            oc_kv_roster_key(&v->roster, i), &item->locator);
        if (value->code == OCACHE_OK && !item->present) {
            v->damaged++;
        }
        if (item->present && probe_of(v, item->locator.pack) == NULL) {
            v->probes[v->probe_count++] = (struct oc_kv_survey_probe){.survey = v, .first = item};
        }
    }
    send_probes(v);
}

void oc_kv_survey_send(struct oc_kv_survey *v, uint64_t timeout_ms) {
    struct ocache_key keys[OC_KV_LOCATE_KEYS];

    OC_CHECK(v->roster.count > 0 && v->roster.count <= OC_KV_LOCATE_KEYS);
    for (size_t i = 0; i < v->roster.count; i++) {
        const struct oc_span key = oc_kv_roster_key(&v->roster, i);

        keys[i] = (struct ocache_key){key.p, key.len};
    }
    v->deadline_ns = v->call.began_ns + 2 * timeout_ms * OC_NS_PER_MS;
    oc_kv_shared_call_sent(
        &v->call, ocache_get_batch_async(v->call.link->small, keys, v->roster.count,
                                         &(struct ocache_options){.deadline_ms = timeout_ms},
                                         on_locators, v));
}
