/* A model of etcd behind etcd/client.h: revisions, transactions, leases on its own clock, Watches
 * and compaction. tests/unit/etcd runs the same client interface against the real server. */
#include <stdlib.h>

#include "core/kv/member/record.h"
#include "etcd/client.h"
#include "sim.h"

#define KEYS_MAX   (4 * SIM_MANAGERS_MAX + 128)
#define PAGE_MAX   128u
#define EVENTS_MAX 32768u
#define LEASES_MAX 16384u

struct oc_etcd {
    struct oc_etcd_config cfg;
    struct sim_host *host;
    uint32_t life;
    struct call *slots[2];
    void (*freed)(void *arg);
    void *freed_arg;
};

struct call {
    struct oc_etcd *client;
    struct oc_etcd_request request;
    uint64_t lost_ns; /* sim.etcd_lost_ns when it was sent; a later loss breaks its connection */
    /* A Watch. */
    size_t next_event;
    uint64_t arrival_ns; /* of its last reply, which the next must not overtake */
};

/* A reply as an event carries it. */
struct packet {
    struct oc_etcd_reply reply;
    struct oc_etcd_kv kvs[PAGE_MAX];
};

static struct {
    int64_t revision, compacted;
    struct oc_etcd_kv events[EVENTS_MAX]; /* the whole history */
    size_t event_count;
    struct oc_etcd_kv keys[KEYS_MAX]; /* sorted; the newest event of each */
    size_t key_count;
    struct lease {
        int64_t id, ttl_s;
        uint64_t expires_ns;
    } leases[LEASES_MAX];
    size_t lease_count;
    struct call *watches[SIM_MANAGERS_MAX];
    struct oc_kv_uuid registered[SIM_MANAGERS_MAX]; /* by the member keys */
    int64_t member_leases[SIM_MANAGERS_MAX];
} etcd = {.revision = 1};

/* ---- the client ---- */

static void deliver(struct call *call, const struct oc_etcd_reply *reply) {
    struct oc_etcd *e = call->client;
    enum oc_etcd_slot slot = oc_etcd_slot_of(call->request.method);

    if (e->slots[slot] == call) {
        e->slots[slot] = slot == OC_ETCD_SLOT_WATCH && reply->code == 0 ? call : NULL;
        e->cfg.reply(e->cfg.arg, call->request.method, "etcd", reply);
    }
}

static void on_reply(struct sim_host *at, const struct sim_event *e) {
    struct packet *p = (void *)e->bytes;

    (void)at;
    p->reply.kvs = p->kvs;
    deliver(e->arg, &p->reply);
}

/* Both calls share a connection, which the client gives up. */
static void on_deadline(struct sim_host *at, const struct sim_event *e) {
    struct call *call = e->arg, *watch = call->client->slots[OC_ETCD_SLOT_WATCH];

    (void)at;
    if (call->client->slots[OC_ETCD_SLOT_REQUEST] == call) {
        deliver(call, &(struct oc_etcd_reply){.code = OC_E_DEADLINE});
        if (watch != NULL) {
            deliver(watch, &(struct oc_etcd_reply){.code = OC_E_UNAVAILABLE});
        }
    }
}

static void keep(struct oc_span *s) {
    s->p = s->len == 0 ? NULL : memcpy(sim_alloc(s->len), s->p, s->len);
}

static void on_request(struct sim_host *at, const struct sim_event *e);

int oc_etcd_send(struct oc_etcd *e, const struct oc_etcd_request *request) {
    struct call *call = sim_alloc(sizeof *call);
    struct oc_etcd_request *r = &call->request;

    OC_CHECK(e->slots[oc_etcd_slot_of(request->method)] == NULL);
    *call = (struct call){.client = e, .request = *request, .lost_ns = sim.etcd_lost_ns};
    for (size_t i = 0; i < OC_ETCD_TXN_MAX; i++) {
        keep(&r->guards[i].key), keep(&r->puts[i].key), keep(&r->puts[i].value);
        keep(&r->ranges[i].key), keep(&r->ranges[i].end);
    }
    e->slots[oc_etcd_slot_of(r->method)] = call;
    sim_send((struct sim_event){.fn = on_request, .host = sim.count, .arg = call});
    if (r->method != OC_ETCD_WATCH) {
        sim_after(OC_ETCD_TIMEOUT_MS, on_deadline, call, 0);
    }
    return 0;
}

void oc_etcd_cancel(struct oc_etcd *e, enum oc_etcd_slot slot) {
    e->slots[slot] = NULL;
}

int oc_etcd_new(const struct oc_etcd_config *cfg, struct oc_etcd **ret, struct oc_error *err) {
    (void)err;
    *ret = sim_alloc(sizeof **ret);
    **ret =
        (struct oc_etcd){.cfg = *cfg, .host = sim_world.current, .life = sim_world.current->life};
    return 0;
}

static void on_freed(struct sim_host *at, const struct sim_event *e) {
    const struct oc_etcd *client = e->arg;

    (void)at;
    client->freed(client->freed_arg);
}

void oc_etcd_free(struct oc_etcd *e, void (*freed)(void *arg), void *arg) {
    *e = (struct oc_etcd){.host = e->host, .life = e->life, .freed = freed, .freed_arg = arg};
    sim_after(0, on_freed, e, 0);
}

/* ---- the server ---- */

static struct sim_event reply_event(struct call *call, struct packet *p) {
    size_t bytes = offsetof(struct packet, kvs) + p->reply.kv_count * sizeof *p->kvs;

    p->reply.cluster_id = 1;
    p->reply.revision = etcd.revision;
    return (struct sim_event){.fn = on_reply,
                              .host = call->client->host->index,
                              .life = call->client->life,
                              .arg = call,
                              .bytes = memcpy(sim_alloc(sizeof *p), p, bytes)};
}

static bool in_range(const struct oc_etcd_range *r, struct oc_span key) {
    return r->end.len == 0 ? oc_span_equal(key, r->key)
                           : oc_span_compare(key, r->key) >= 0 && oc_span_compare(key, r->end) < 0;
}

/* Sends the next revision of a Watch, or its confirmation if the event's number is 1. */
static void pump_watch(struct sim_host *at, const struct sim_event *e) {
    struct call *w = e->arg;
    struct packet p = {0};

    if (w->client->slots[OC_ETCD_SLOT_WATCH] != w || w->client->life != w->client->host->life ||
        w->lost_ns != sim.etcd_lost_ns ||
        (e->number == 0 && (w->arrival_ns == 0 || w->next_event == etcd.event_count))) {
        return;
    }
    if (!sim_connected(at, w->client->host)) {
        sim_after(500, pump_watch, w, e->number);
        return;
    }
    for (int64_t revision = etcd.events[w->next_event].mod_revision;
         e->number == 0 && etcd.events[w->next_event].mod_revision == revision; w->next_event++) {
        p.reply.code = revision < etcd.compacted ? OC_E_RANGE : 0;
        if (in_range(&w->request.ranges[0], etcd.events[w->next_event].key)) {
            p.kvs[p.reply.kv_count++] = etcd.events[w->next_event];
        }
    }
    struct sim_event reply = reply_event(w, &p);
    reply.at_ns = sim_world.now_ns + sim_delay_ns();
    reply.at_ns += reply.host == 0 ? sim.slow_watch_ms * OC_NS_PER_MS : 0;
    w->arrival_ns = reply.at_ns = reply.at_ns > w->arrival_ns ? reply.at_ns : w->arrival_ns;
    sim_world_push(reply);
    sim_after(0, pump_watch, w, 0);
}

/* Part of the current revision. */
static void write_key(struct oc_etcd_kv kv) {
    const uint8_t *node = memmem(kv.key.p, kv.key.len, "/members/n", 10);
    struct oc_kv_member member = {0};
    size_t i = 0;

    while (i < etcd.key_count && oc_span_compare(etcd.keys[i].key, kv.key) < 0) {
        i++;
    }
    if (i == etcd.key_count || !oc_span_equal(etcd.keys[i].key, kv.key)) {
        memmove(&etcd.keys[i + 1], &etcd.keys[i], (etcd.key_count++ - i) * sizeof kv);
    }
    OC_CHECK(etcd.event_count + 1 < EVENTS_MAX);
    kv.mod_revision = etcd.revision;
    etcd.keys[i] = etcd.events[etcd.event_count++] = kv;
    if (node != NULL) {
        size_t index = strtoul((const char *)node + 10, NULL, 10);

        OC_CHECK(kv.deleted || oc_kv_member_decode(kv.value, &member) == 0);
        etcd.registered[index] = member.incarnation;
        etcd.member_leases[index] = kv.lease;
    }
    for (size_t w = 0; w < sim.count; w++) {
        if (etcd.watches[w] != NULL) {
            sim_after(0, pump_watch, etcd.watches[w], 0);
        }
    }
}

static struct lease *find_lease(int64_t id) {
    for (size_t i = 0; i < etcd.lease_count; i++) {
        if (etcd.leases[i].id == id) {
            return &etcd.leases[i];
        }
    }
    return NULL;
}

static int revoke(int64_t id) {
    struct lease *lease = find_lease(id);

    if (lease == NULL) {
        return OC_E_NOT_FOUND;
    }
    *lease = etcd.leases[--etcd.lease_count];
    for (size_t i = 0; i < etcd.key_count; i++) {
        if (etcd.keys[i].lease == id) {
            etcd.revision++;
            write_key((struct oc_etcd_kv){.key = etcd.keys[i].key, .deleted = true});
        }
    }
    return 0;
}

static void on_expiry(struct sim_host *at, const struct sim_event *e) {
    const struct lease *lease = find_lease((int64_t)e->number);

    if (lease != NULL && sim_world_now(at).mono_ns >= lease->expires_ns) {
        (void)revoke(lease->id); /* it exists */
    }
}

static int64_t renew(struct lease *lease) {
    if (lease == NULL) {
        return 0;
    }
    lease->expires_ns = oc_mono_ns() + (uint64_t)lease->ttl_s * OC_NS_PER_S;
    sim_after((uint64_t)lease->ttl_s * 1000 + 1, on_expiry, NULL, (uint64_t)lease->id);
    return lease->ttl_s;
}

/* The key as it was at a revision. It is deleted if it did not exist. */
static struct oc_etcd_kv key_at(struct oc_etcd_kv kv, int64_t revision) {
    for (size_t i = etcd.event_count; kv.mod_revision > revision;) {
        if (i-- == 0) {
            return (struct oc_etcd_kv){.deleted = true};
        }
        kv = oc_span_equal(etcd.events[i].key, kv.key) ? etcd.events[i] : kv;
    }
    return kv;
}

/* Pages are shorter than their limit, so that small clusters need several too. */
static void read_range(const struct oc_etcd_range *r, struct packet *p) {
    size_t limit =
        r->limit == 0 || sim.count + 3 > PAGE_MAX ? PAGE_MAX : 2 + sim_below(sim.count + 2);

    if (r->revision != 0 && r->revision < etcd.compacted) {
        p->reply.code = OC_E_RANGE;
    }
    for (size_t i = 0; i < etcd.key_count; i++) {
        if (in_range(r, etcd.keys[i].key)) {
            struct oc_etcd_kv kv = key_at(etcd.keys[i], r->revision != 0 ? r->revision : INT64_MAX);

            p->reply.more |= !kv.deleted && p->reply.kv_count == limit;
            if (!kv.deleted && !p->reply.more) {
                p->kvs[p->reply.kv_count++] = kv;
            }
        }
    }
}

static void transact(const struct oc_etcd_request *r, struct packet *p) {
    for (size_t i = 0; i < r->guard_count; i++) {
        struct packet found = {0};

        read_range(&(struct oc_etcd_range){.key = r->guards[i].key}, &found);
        if (found.kvs[0].mod_revision != r->guards[i].mod_revision) {
            return;
        }
    }
    for (size_t i = 0; i < r->put_count; i++) {
        if (r->puts[i].lease != 0 && find_lease(r->puts[i].lease) == NULL) {
            p->reply.code = OC_E_NOT_FOUND;
            return;
        }
    }
    p->reply.succeeded = true;
    etcd.revision += r->put_count > 0;
    for (size_t i = 0; i < r->put_count; i++) {
        write_key(r->puts[i]);
    }
    for (size_t i = 0; i < r->range_count; i++) {
        read_range(&r->ranges[i], p);
    }
}

static void on_request(struct sim_host *at, const struct sim_event *e) {
    struct call *call = e->arg;
    const struct oc_etcd_request *r = &call->request;
    struct packet p = {0};

    (void)at;
    if (call->lost_ns != sim.etcd_lost_ns) {
        return;
    }
    switch (r->method) {
    case OC_ETCD_TXN:
        transact(r, &p);
        break;
    case OC_ETCD_GRANT:
        OC_CHECK(etcd.lease_count < LEASES_MAX);
        etcd.leases[etcd.lease_count] = (struct lease){.id = r->lease, .ttl_s = r->ttl_s};
        p.reply.ttl_s = renew(&etcd.leases[etcd.lease_count++]);
        break;
    case OC_ETCD_KEEP_ALIVE:
        p.reply.ttl_s = renew(find_lease(r->lease));
        break;
    case OC_ETCD_REVOKE:
        p.reply.code = revoke(r->lease);
        break;
    case OC_ETCD_WATCH:
        while (call->next_event < etcd.event_count &&
               etcd.events[call->next_event].mod_revision < r->ranges[0].revision) {
            call->next_event++;
        }
        if (call->client->slots[OC_ETCD_SLOT_WATCH] == call &&
            call->client->life == call->client->host->life) {
            etcd.watches[call->client->host->index] = call;
            sim_after(0, pump_watch, call, 1);
        }
        return;
    }
    sim_send(reply_event(call, &p));
}

bool sim_etcd_has(const struct sim_manager *m, const struct oc_kv_uuid *incarnation) {
    return oc_kv_uuid_equal(&etcd.registered[m->host->index], incarnation);
}

void sim_etcd_put(const char *key, struct oc_span value) {
    keep(&value);
    etcd.revision++;
    write_key((struct oc_etcd_kv){.key = oc_span_str(key), .value = value});
}

/* Some clients get a reset. The others notice at their next request. */
void sim_etcd_lose_data(void) {
    for (size_t i = 0; i < sim.count; i++) {
        if (etcd.watches[i] != NULL && sim_chance(0.5)) {
            sim_send(
                reply_event(etcd.watches[i], &(struct packet){.reply.code = OC_E_UNAVAILABLE}));
        }
    }
    memset(&etcd, 0, sizeof etcd);
    etcd.revision = 1;
    sim.etcd_lost_ns = sim_world.now_ns;
}

void sim_etcd_compact(void) {
    etcd.compacted = etcd.revision;
}

void sim_etcd_revoke(const struct sim_manager *m) {
    (void)revoke(etcd.member_leases[m->host->index]); /* it may have none */
}
