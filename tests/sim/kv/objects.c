/* The calls of libocache that the tier makes. Each takes effect at one moment, some time after it
 * has begun, and then reports its end. */
#include <stdlib.h>

#include "base/map.h"
#include "sim.h"

#define DELAY_MS   11u
#define FOREVER_MS 50000u

struct object {
    struct oc_list link; /* least recently used first */
    uint64_t version;
    struct oc_span key;
    size_t len;
    uint8_t bytes[]; /* the value, then the key */
};

struct ocache_client {
    struct oc_list calls;
    unsigned manager;
    uint64_t stall_ms;
};

enum kind { GET, PUT, DELETE, LIST, DELETE_PREFIX };

struct call {
    struct oc_list link;
    enum kind kind;
    bool batch, ended;
    uint64_t number;
    int forced; /* the code of a call that is cancelled or cut off */
    struct ocache_options opt;
    ocache_write_fn piece;
    ocache_done_fn done;
    void *user;
    size_t count;
    struct ocache_change changes[]; /* with copies of the keys and values */
};

struct sim_objects sim_objects;
static struct oc_list order = {&order, &order};
static struct oc_map by_key = {.max_count = 1u << 20};
static uint64_t used_bytes, versions, numbers;

/* ---- the store ---- */

static void erase(struct object *o) {
    if (o != NULL) {
        OC_CHECK(oc_map_remove(&by_key, o->key) == o);
        oc_list_remove(&o->link);
        used_bytes -= o->len;
        free(o);
    }
}

static struct object *oldest(void) {
    return OC_CONTAINER(order.next, struct object, link);
}

static int put(const struct ocache_change *c) {
    struct object *old = oc_map_find(&by_key, oc_span(c->key, c->key_len));

    if ((c->condition == OCACHE_IF_ABSENT && old != NULL) ||
        (c->condition == OCACHE_IF_VERSION && (old == NULL || old->version != c->version))) {
        return OCACHE_FAILED_PRECONDITION;
    }
    erase(old);
    for (; used_bytes + c->value_len > sim_objects.capacity_bytes; sim_objects.evictions++) {
        erase(oldest());
    }
    struct object *o = malloc(sizeof *o + c->value_len + c->key_len);
    OC_CHECK(o != NULL);
    *o = (struct object){.version = ++versions, .len = c->value_len};
    memcpy(o->bytes, c->value, o->len);
    o->key = oc_span(memcpy(o->bytes + o->len, c->key, c->key_len), c->key_len);
    OC_CHECK(oc_map_put(&by_key, o->key, o, NULL) == 0);
    oc_list_push_back(&order, &o->link);
    used_bytes += o->len;
    return OCACHE_OK;
}

static struct ocache_item get(const struct ocache_change *c, const struct ocache_options *opt) {
    struct object *o = oc_map_find(&by_key, oc_span(c->key, c->key_len));

    if (o == NULL) {
        return (struct ocache_item){.code = OCACHE_NOT_FOUND};
    }
    size_t end = opt->end > 0 && (size_t)opt->end < o->len ? (size_t)opt->end + 1 : o->len;
    size_t start = (size_t)opt->start < end ? (size_t)opt->start : end;
    oc_list_remove(&o->link);
    oc_list_push_back(&order, &o->link);
    return (struct ocache_item){OCACHE_OK, o->version, o->bytes + start, end - start};
}

void sim_objects_delete(const char *key) {
    erase(oc_map_find(&by_key, oc_span_str(key)));
}

void sim_objects_damage(void) {
    struct oc_list *it = order.next;

    for (uint64_t i = sim_below(by_key.count + 1); i > 1; i--) {
        it = it->next;
    }
    struct object *o = it != &order ? OC_CONTAINER(it, struct object, link) : NULL;
    if (o == NULL || o->len == 0 || o->key.p[o->key.len - 1] == 't') { /* the root */
        return;
    }
    size_t at = sim_below(o->len);
    o->bytes[at] ^= 1;
    if (sim_below(2) == 0) {
        used_bytes -= o->len - at;
        o->len = at;
    }
}

/* ---- calls ---- */

static void stream(const struct call *c, struct ocache_result *result, bool breaks) {
    size_t left = breaks ? sim_below(result->value_len + 1) : result->value_len;

    for (const uint8_t *at = result->value; left > 0 && result->code == OCACHE_OK;) {
        size_t len = 1 + sim_below(left);

        result->code = c->piece(c->user, at, len) != 0 ? OCACHE_CANCELLED : OCACHE_OK;
        at += len;
        left -= len;
    }
}

/* The key of a change is the prefix, and its value the key to list after. */
static void walk(const struct call *c, struct ocache_result *result) {
    static struct ocache_entry entry;
    static struct ocache_list list = {.entries = &entry};
    const struct ocache_change *range = &c->changes[0];

    list.count = 0;
    result->list = c->kind == LIST ? &list : NULL;
    oc_list_each_safe (it, tmp, &order) {
        struct object *o = OC_CONTAINER(it, struct object, link);

        if (!oc_span_starts_with(o->key, oc_span(range->key, range->key_len))) {
            continue;
        }
        if (c->kind == DELETE_PREFIX) {
            erase(o);
            result->deleted++;
        } else if (oc_span_compare(o->key, oc_span(range->value, range->value_len)) > 0 &&
                   (list.count == 0 ||
                    oc_span_compare(o->key, oc_span(entry.key, entry.key_len)) < 0)) {
            entry = (struct ocache_entry){.key = (const char *)o->key.p, .key_len = o->key.len};
            list.count = 1;
        }
    }
}

static void execute(struct call *c) {
    static struct ocache_item items[OC_KV_PACK_BLOCKS];
    struct ocache_result result = {.message = "simulated", .items = items};
    bool fails = c->forced != 0 || sim_below(100) < sim_objects.failure_percent;
    bool acts = !fails || (c->forced != OCACHE_DEADLINE_EXCEEDED && sim_below(2) == 0);

    for (size_t i = 0; acts && i < c->count; i++) {
        const struct ocache_change *change = &c->changes[i];

        items[i] = c->kind == GET ? get(change, &c->opt)
                                  : (struct ocache_item){.code = c->kind == PUT ? put(change) : 0};
        if (c->kind == DELETE) {
            erase(oc_map_find(&by_key, oc_span(change->key, change->key_len)));
        }
    }
    if (acts && c->kind >= LIST) {
        walk(c, &result);
    }
    if (acts && !c->batch) {
        result.code = items[0].code;
        result.value = items[0].data;
        result.value_len = items[0].len;
    }
    if (acts && c->piece != NULL) {
        stream(c, &result, fails);
    }
    result.code = c->forced != 0 ? c->forced : fails ? sim_objects.failure_code : result.code;
    oc_list_remove(&c->link);
    c->ended = true;
    c->done(c->user, &result);
}

static void on_due(struct sim_host *at, const struct sim_event *e) {
    struct call *c = e->arg;

    (void)at;
    if (!c->ended) {
        execute(c);
    }
    for (size_t i = 0; i < c->count; i++) {
        free((void *)(uintptr_t)c->changes[i].key); /* NOLINT(performance-no-int-to-ptr) */
    }
    free(c);
}

static uint64_t begin(struct ocache_client *client, struct call head,
                      const struct ocache_change *changes, const struct ocache_options *opt) {
    struct call *c = malloc(sizeof *c + head.count * sizeof *changes);

    OC_CHECK(c != NULL && head.count >= 1 && head.count <= OC_KV_PACK_BLOCKS);
    *c = head;
    c->opt = opt != NULL ? *opt : (struct ocache_options){0};
    for (size_t i = 0; i < c->count; i++) {
        uint8_t *copy = malloc(changes[i].key_len + changes[i].value_len);

        OC_CHECK(copy != NULL);
        c->changes[i] = changes[i];
        c->changes[i].key = memcpy(copy, changes[i].key, changes[i].key_len);
        if (c->kind == PUT || c->kind == LIST) {
            c->changes[i].value =
                memcpy(copy + changes[i].key_len, changes[i].value, changes[i].value_len);
        }
    }
    oc_list_push_back(&client->calls, &c->link);
    c->forced = sim_objects.cut_off[client->manager] ? OCACHE_DEADLINE_EXCEEDED : 0;
    uint64_t limit_ms = c->opt.deadline_ms != 0 ? c->opt.deadline_ms : client->stall_ms;
    limit_ms = limit_ms == OCACHE_NO_DEADLINE ? FOREVER_MS : limit_ms;
    sim_after(c->forced != 0 ? limit_ms : sim_below(DELAY_MS), on_due, c, 0);
    return c->number = ++numbers;
}

/* ---- ocache.h ---- */

const char *ocache_strerror(int code) {
    return oc_err_name(-code);
}

int ocache_client_new(const struct ocache_config *cfg, struct ocache_client **ret,
                      struct ocache_error *err) {
    unsigned manager = (unsigned)strtoul(cfg->addrs[0] + 1, NULL, 10);

    if (cfg->mode == OCACHE_MODE_CLUSTER && sim_objects.cut_off[manager]) {
        *err = (struct ocache_error){OCACHE_UNAVAILABLE, "simulated"};
        return err->code;
    }
    OC_CHECK((*ret = malloc(sizeof **ret)) != NULL);
    **ret = (struct ocache_client){.manager = manager, .stall_ms = cfg->stall_ms};
    oc_list_init(&(*ret)->calls);
    return 0;
}

void ocache_client_free(struct ocache_client *client) {
    OC_CHECK(client == NULL || oc_list_empty(&client->calls));
    free(client);
}

int ocache_cancel(struct ocache_client *client, uint64_t op) {
    oc_list_each_safe (it, tmp, &client->calls) {
        struct call *c = OC_CONTAINER(it, struct call, link);

        if (c->number == op) {
            c->forced = c->forced != 0 ? c->forced : OCACHE_CANCELLED;
            execute(c);
        }
    }
    return 0;
}

int ocache_cancel_all(struct ocache_client *client) {
    while (!oc_list_empty(&client->calls)) {
        struct call *c = OC_CONTAINER(client->calls.next, struct call, link);

        c->forced = c->forced != 0 ? c->forced : OCACHE_CANCELLED;
        execute(c);
    }
    return 0;
}

uint64_t ocache_get_stream_async(struct ocache_client *client, const void *key, size_t key_len,
                                 const struct ocache_options *opt, ocache_write_fn piece,
                                 ocache_done_fn done, void *user) {
    return begin(client,
                 (struct call){.kind = GET, .piece = piece, .done = done, .user = user, .count = 1},
                 &(struct ocache_change){.key = key, .key_len = key_len}, opt);
}

uint64_t ocache_get_async(struct ocache_client *client, const void *key, size_t key_len,
                          const struct ocache_options *opt, ocache_done_fn done, void *user) {
    return ocache_get_stream_async(client, key, key_len, opt, NULL, done, user);
}

uint64_t ocache_get_batch_async(struct ocache_client *client, const struct ocache_key *keys,
                                size_t count, const struct ocache_options *opt, ocache_done_fn done,
                                void *user) {
    static struct ocache_change changes[OC_KV_PACK_BLOCKS];

    for (size_t i = 0; i < count; i++) {
        changes[i] = (struct ocache_change){.key = keys[i].key, .key_len = keys[i].key_len};
    }
    return begin(
        client,
        (struct call){.kind = GET, .batch = true, .done = done, .user = user, .count = count},
        changes, opt);
}

uint64_t ocache_apply_async(struct ocache_client *client, const struct ocache_change *change,
                            const struct ocache_options *opt, ocache_done_fn done, void *user) {
    return begin(client, (struct call){.kind = PUT, .done = done, .user = user, .count = 1}, change,
                 opt);
}

uint64_t ocache_apply_batch_async(struct ocache_client *client, const struct ocache_change *changes,
                                  size_t count, const struct ocache_options *opt,
                                  ocache_done_fn done, void *user) {
    return begin(
        client,
        (struct call){.kind = PUT, .batch = true, .done = done, .user = user, .count = count},
        changes, opt);
}

uint64_t ocache_put_async(struct ocache_client *client, const void *key, size_t key_len,
                          const void *value, size_t value_len, const struct ocache_options *opt,
                          ocache_done_fn done, void *user) {
    const struct ocache_change change = {
        .key = key, .key_len = key_len, .value = value, .value_len = value_len};

    return ocache_apply_async(client, &change, opt, done, user);
}

uint64_t ocache_delete_async(struct ocache_client *client, const void *key, size_t key_len,
                             const struct ocache_options *opt, ocache_done_fn done, void *user) {
    return begin(client, (struct call){.kind = DELETE, .done = done, .user = user, .count = 1},
                 &(struct ocache_change){.key = key, .key_len = key_len}, opt);
}

uint64_t ocache_list_page_async(struct ocache_client *client, const struct ocache_list_query *query,
                                const struct ocache_options *opt, ocache_done_fn done, void *user) {
    const struct ocache_change range = {.key = query->prefix,
                                        .key_len = query->prefix_len,
                                        .value = query->start_key,
                                        .value_len = query->start_key_len};

    OC_CHECK(query->limit == 1);
    return begin(client, (struct call){.kind = LIST, .done = done, .user = user, .count = 1},
                 &range, opt);
}

uint64_t ocache_delete_prefix_async(struct ocache_client *client, const void *prefix,
                                    size_t prefix_len, unsigned flags,
                                    const struct ocache_options *opt, ocache_done_fn done,
                                    void *user) {
    OC_CHECK(flags == 0);
    return begin(client,
                 (struct call){.kind = DELETE_PREFIX, .done = done, .user = user, .count = 1},
                 &(struct ocache_change){.key = prefix, .key_len = prefix_len}, opt);
}
