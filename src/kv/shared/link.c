/* Making and freeing a client can block, so an I/O thread does both. A link is freed only after its
 * last call has returned to the control loop, so a callback may always start another operation. */
#include "kv/shared/link.h"

#include <stdlib.h>

#define CONNECTIONS 2u /* of each client to each node */

/* ---- on I/O threads ---- */

static int client_new(const struct oc_kv_shared_config *cfg, enum ocache_mode mode,
                      struct ocache_client **ret, struct ocache_error *err) {
    struct ocache_config client = cfg->client;

    client.mode = mode;
    client.connections = CONNECTIONS;
    client.stall_ms = cfg->timeout_ms;
    client.max_value_bytes = UINT64_C(16) << 20; /* far more than a batch of locators has */
    return ocache_client_new(&client, ret, err);
}

static void free_clients(struct oc_job *job) {
    struct oc_kv_shared_link *link = OC_CONTAINER(job, struct oc_kv_shared_link, job);

    ocache_client_free(OC_TAKE(link->small));
    for (size_t i = 0; i < OC_KV_SHARED_LANES_MAX; i++) {
        ocache_client_free(OC_TAKE(link->lanes[i]));
    }
}

/* OCACHE_MODE_AUTO would take a cluster that is down for independent nodes, and keep that view. */
static void open_clients(struct oc_job *job) {
    struct oc_kv_shared_link *link = OC_CONTAINER(job, struct oc_kv_shared_link, job);
    const struct oc_kv_shared_config *cfg = &link->shared->cfg;
    enum ocache_mode mode = OCACHE_MODE_CLUSTER;
    int code = client_new(cfg, mode, &link->small, &link->error);

    if (code == OCACHE_FAILED_PRECONDITION && cfg->client.addr_count == 1) {
        mode = OCACHE_MODE_SIMPLE;
        code = client_new(cfg, mode, &link->small, &link->error);
    }
    for (unsigned i = 0; code == 0 && i < cfg->lanes; i++) {
        code = client_new(cfg, mode, &link->lanes[i], &link->error);
    }
    link->error.code = code;
    if (code != 0) {
        free_clients(job);
    }
}

/* ---- links ---- */

int oc_kv_shared_link_check(const struct oc_kv_shared_config *cfg, struct oc_error *err) {
    struct ocache_client *client = NULL;
    struct ocache_error why;
    int code = client_new(cfg, OCACHE_MODE_SIMPLE, &client, &why);

    ocache_client_free(client);
    return code == 0 ? 0 : oc_error_set(err, -code, "--shared-cache: %s", why.message);
}

static void on_freed(struct oc_job *job) {
    struct oc_kv_shared_link *link = OC_CONTAINER(job, struct oc_kv_shared_link, job);

    oc_list_remove(&link->link);
    free(link);
}

static void unref(struct oc_kv_shared_link *link) {
    if (link != NULL && --link->refs == 0) {
        link->job = (struct oc_job){.run = free_clients, .done = on_freed};
        OC_CHECK(oc_movers_submit(link->shared->threads, link->shared->loop, &link->job) == 0);
    }
}

static void on_opened(struct oc_job *job) {
    struct oc_kv_shared_link *link = OC_CONTAINER(job, struct oc_kv_shared_link, job);
    struct oc_kv_shared *s = link->shared;
    struct oc_error err;

    s->connecting = false;
    if (link->error.code == 0) {
        unref(s->link);
        link->refs = 1;
        s->link = link;
        oc_kv_shared_connected(s, NULL);
        return;
    }
    (void)oc_error_set(&err, -link->error.code, "%s%s", link->error.message,
                       link->error.code == OCACHE_FAILED_PRECONDITION
                           ? " (several addresses must be nodes of one cluster)"
                           : ""); /* it returns the code */
    on_freed(job);
    oc_kv_shared_connected(s, &err);
}

void oc_kv_shared_link_connect(struct oc_kv_shared *s) {
    struct oc_kv_shared_link *link = malloc(sizeof *link);

    if (link == NULL) {
        oc_kv_shared_connected(s, &(struct oc_error){OC_E_EXHAUSTED, "out of memory"});
        return;
    }
    *link =
        (struct oc_kv_shared_link){.shared = s, .job = {.run = open_clients, .done = on_opened}};
    oc_list_push_back(&s->links, &link->link);
    s->connecting = true;
    OC_CHECK(oc_movers_submit(s->threads, s->loop, &link->job) == 0);
}

void oc_kv_shared_link_cancel_all(struct oc_kv_shared *s) {
    oc_list_each (it, &s->links) {
        struct oc_kv_shared_link *link = OC_CONTAINER(it, struct oc_kv_shared_link, link);

        link->cancellations++;
        for (unsigned i = 0; link->refs > 0 && i <= s->cfg.lanes; i++) {
            /* If this fails, the calls end at their deadlines. */
            (void)ocache_cancel_all(i == 0 ? link->small : link->lanes[i - 1]);
        }
    }
}

void oc_kv_shared_link_close_all(struct oc_kv_shared *s) {
    unref(OC_TAKE(s->link));
    oc_kv_shared_link_cancel_all(s);
}

struct ocache_client *oc_kv_shared_link_lane(struct oc_kv_shared_link *link) {
    return link->lanes[link->next_lane++ % link->shared->cfg.lanes];
}

/* ---- calls ---- */

static void on_returned(struct oc_letter *letter) {
    struct oc_kv_shared_call *call = OC_CONTAINER(letter, struct oc_kv_shared_call, letter);
    struct oc_kv_shared_link *link = call->link;
    struct oc_metrics *metrics = link->shared->metrics;

    if (call->error.code == OC_E_CANCELLED && call->cancellations == link->cancellations) {
        call->error.code = OC_E_ABORTED;
    }
    int code = call->error.code;
    oc_kv_observe(metrics, OC_KV_H_CALL_TIME, call->op, oc_mono_ns() - call->began_ns);
    if (code != 0 && code != OC_E_NOT_FOUND && code != OC_E_PRECONDITION &&
        code != OC_E_CANCELLED) {
        oc_kv_count(metrics, OC_KV_H_FAILURES, call->op, 1);
    }
    call->done(call);
    unref(link);
}

void oc_kv_shared_call_begin(struct oc_kv_shared *s, struct oc_kv_shared_call *call,
                             enum oc_kv_shared_op op,
                             void (*done)(struct oc_kv_shared_call *call)) {
    *call = (struct oc_kv_shared_call){.letter = {.fn = on_returned},
                                       .link = s->link,
                                       .op = op,
                                       .cancellations = s->link->cancellations,
                                       .began_ns = oc_mono_ns(),
                                       .done = done};
    s->link->refs++;
}

void oc_kv_shared_call_end(void *call, const struct ocache_result *result) {
    struct oc_kv_shared_call *c = call;

    if (result->code != 0 && c->error.code == 0) {
        (void)oc_error_set(&c->error, -result->code, "%s", result->message); /* returns the code */
    }
    oc_loop_post(c->link->shared->loop, &c->letter);
}

void oc_kv_shared_call_sent(struct oc_kv_shared_call *call, uint64_t number) {
    if (number == 0) {
        oc_kv_shared_call_end(call, &(struct ocache_result){.code = OCACHE_RESOURCE_EXHAUSTED,
                                                            .message = "out of memory"});
    }
}
