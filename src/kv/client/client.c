/* The client's life: connecting, reconnecting, forks, and its namespaces. */
#include "kv/client/client.h"

#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "io/loop.h"
#include "kv/client/op.h"
#include "proto/orbitkv_channel.pb-c.h"

#define DEFAULT_TIMEOUT_MS 2000u
/* After this long without a sign of the manager, look at the socket before trusting the link. */
#define RECHECK_NS OC_NS_PER_MS

static unsigned process_forks;

static void count_fork(void) {
    process_forks++;
}

static void watch_forks(void) {
    OC_CHECK(pthread_atfork(NULL, NULL, count_fork) == 0);
}

int oc_kv_public_error(int code, const struct oc_error *from, struct orbitkv_error *to) {
    if (code != 0 && to != NULL) {
        to->code = -code;
        (void)snprintf(to->message, sizeof to->message, "%s", from->msg);
    }
    return -code;
}

void oc_kv_client_lock(struct orbitkv_client *c) {
    OC_CHECK(pthread_mutex_lock(&c->lock) == 0);
    if (c->forks == process_forks) {
        return;
    }
    /* The link and the staging buffers are shared with the parent: drop them without a word. */
    c->forks = process_forks;
    oc_kv_link_unref(OC_TAKE(c->link));
    oc_list_each_safe (it, tmp, &c->memories) {
        struct oc_kv_memory *m = OC_CONTAINER(it, struct oc_kv_memory, link);

        if (m->staging && !m->busy) {
            oc_kv_memory_free(c, m);
        }
    }
}

void oc_kv_client_unlock(struct orbitkv_client *c) {
    OC_CHECK(pthread_mutex_unlock(&c->lock) == 0);
}

/* ---- the link ---- */

void oc_kv_client_fail(struct orbitkv_client *c, struct oc_kv_link *l, const struct oc_error *why) {
    if (l != c->link) {
        return;
    }
    oc_kv_link_fail(l, why);
    if (l->exposed && !c->pinned && oc_kv_memory_detach(c)) {
        (void)oc_error_set(&l->failed, why->code,
                           "%.200s; it stopped during a restore, so that registered memory is now "
                           "private, and copies to it are slower",
                           why->msg);
    }
    oc_kv_link_unref(OC_TAKE(c->link));
}

void oc_kv_client_check(struct orbitkv_client *c, struct oc_kv_link *l) {
    struct oc_error why;

    if (l != c->link) {
        return;
    }
    int r = oc_kv_link_check(l, &why);
    c->suspect = c->suspect && r == 0 && !l->welcomed;
    if (r != 0) {
        oc_kv_client_fail(c, l, &why);
    }
}

/* Chosen for each connection, because an engine may start before its manager. */
static const char *choose_path(const struct orbitkv_client *c) {
    if (c->given_path != NULL) {
        return c->given_path;
    }
    if (access(ORBITKV_DEFAULT_SOCKET, F_OK) != 0 && access(ORBITKV_IMAGE_SOCKET, F_OK) == 0) {
        return ORBITKV_IMAGE_SOCKET;
    }
    return ORBITKV_DEFAULT_SOCKET;
}

int oc_kv_client_link(struct orbitkv_client *c, uint64_t now_ns, struct oc_kv_link **ret,
                      struct oc_error *err) {
    if (c->link != NULL && now_ns > c->link->checked_ns + RECHECK_NS) {
        oc_kv_client_check(c, c->link);
    }
    if (c->link == NULL) {
        char name[32];

        (void)snprintf(name, sizeof name, "pid-%ld", (long)getpid());
        c->path = choose_path(c);
        int r = oc_kv_link_open(c->path, c->instance[0] != 0 ? c->instance : name, &c->link, err);
        if (c->link == NULL) {
            OC_CHECK(r != 0);
            return r;
        }
        c->link->serial = ++c->last_serial;
    }
    c->link->refs++;
    *ret = c->link;
    return 0;
}

void oc_kv_client_notify(struct orbitkv_client *c, uint64_t serial, struct oc_kv_header header) {
    static const struct oc_error full = {OC_E_UNAVAILABLE, "the manager is not reading requests"};

    if (c->link != NULL && c->link->serial == serial && oc_kv_link_notify(c->link, header) != 0) {
        oc_kv_client_fail(c, c->link, &full); /* which releases everything */
    }
}

static int await_welcome(struct orbitkv_client *c, struct oc_error *err) {
    OC_CLEANUP(oc_kv_link_unref_ptr) struct oc_kv_link *l = NULL;
    uint64_t now_ns = oc_mono_ns(), deadline_ns = now_ns + c->timeout_ns;
    int r = oc_kv_client_link(c, now_ns, &l, err);

    while (r == 0 && !l->welcomed) {
        struct pollfd socket = {.fd = l->socket, .events = POLLIN};

        if (oc_mono_ns() > deadline_ns) {
            return oc_error_set(err, OC_E_UNAVAILABLE, "the manager at '%s' does not answer",
                                c->path);
        }
        (void)poll(&socket, 1, 10); /* the check tells what happened */
        r = oc_kv_link_check(l, err);
    }
    return r;
}

static int configure(struct orbitkv_client *c, const struct orbitkv_config *cfg,
                     struct oc_error *err) {
    struct sockaddr_un address;

    if (cfg->instance != NULL && strlen(cfg->instance) > OC_KV_INSTANCE_MAX) {
        return oc_error_set(err, OC_E_INVALID, "the instance name is longer than %u bytes",
                            OC_KV_INSTANCE_MAX);
    }
    (void)snprintf(c->instance, sizeof c->instance, "%s",
                   cfg->instance != NULL ? cfg->instance : "");
    c->timeout_ns = (cfg->timeout_ms != 0 ? cfg->timeout_ms : DEFAULT_TIMEOUT_MS) * OC_NS_PER_MS;
    const char *path = cfg->socket_path;

    if (path == NULL) {
        path = secure_getenv("ORBITKV_BOOTSTRAP_SOCKET");
        if (path == NULL || path[0] == '\0') {
            return 0;
        }
    }
    c->given_path = strdup(path);
    if (c->given_path == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for a client");
    }
    return oc_kv_socket_address(path, &address, err);
}

int orbitkv_connect(const struct orbitkv_config *config, struct orbitkv_client **ret,
                    struct orbitkv_error *ret_err) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    const struct orbitkv_config cfg = config != NULL ? *config : (struct orbitkv_config){0};
    struct oc_error err = {OC_E_EXHAUSTED, "out of memory for a client"};
    struct orbitkv_client *c = calloc(1, sizeof *c);

    if (c == NULL) {
        return oc_kv_public_error(err.code, &err, ret_err);
    }
    OC_CHECK(pthread_once(&once, watch_forks) == 0 && pthread_mutex_init(&c->lock, NULL) == 0);
    c->forks = process_forks;
    c->pinned = (cfg.flags & ORBITKV_CONNECT_PINNED) != 0;
    oc_list_init(&c->namespaces);
    oc_list_init(&c->retains);
    oc_list_init(&c->memories);
    oc_list_init(&c->devices);
    int r = configure(c, &cfg, &err);
    if (r == 0) {
        r = await_welcome(c, &err);
    }
    if (r == OC_E_UNAVAILABLE && (cfg.flags & ORBITKV_CONNECT_LAZY) != 0) {
        c->suspect = c->link != NULL;
    } else if (r != 0) {
        orbitkv_close(c);
        return oc_kv_public_error(r, &err, ret_err);
    }
    *ret = c;
    return 0;
}

static void namespace_free(struct orbitkv_namespace *ns) {
    oc_kv_client_notify(ns->client, ns->announced,
                        (struct oc_kv_header){.op = OC_KV_OP_CLOSE_NAMESPACE, .id = ns->id});
    oc_list_remove(&ns->link);
    ns->client->namespace_count--;
    free(ns->model);
    free(ns->details);
    free(ns);
}

void orbitkv_close(struct orbitkv_client *c) {
    static const struct oc_error closed = {OC_E_UNAVAILABLE, "the client is closed"};

    if (c == NULL) {
        return;
    }
    oc_kv_devices_close(c);
    oc_kv_client_lock(c);
    if (c->link != NULL) {
        oc_kv_client_fail(c, c->link, &closed);
    }
    oc_list_each_safe (it, tmp, &c->namespaces) {
        namespace_free(OC_CONTAINER(it, struct orbitkv_namespace, link));
    }
    oc_list_each_safe (it, tmp, &c->memories) {
        oc_kv_memory_free(c, OC_CONTAINER(it, struct oc_kv_memory, link));
    }
    oc_kv_client_unlock(c);
    OC_CHECK(pthread_mutex_destroy(&c->lock) == 0);
    free(c->given_path);
    free(c);
}

/* ---- namespaces ---- */

static ProtobufCBinaryData bytes_of(char *text) {
    return (ProtobufCBinaryData){text != NULL ? strlen(text) : 0, (uint8_t *)text};
}

static bool id_is_used(const struct orbitkv_client *c, uint32_t id) {
    oc_list_each (it, &c->namespaces) {
        if (OC_CONTAINER(it, struct orbitkv_namespace, link)->id == id) {
            return true;
        }
    }
    oc_list_each (it, &c->memories) {
        if (OC_CONTAINER(it, struct oc_kv_memory, link)->id == id) {
            return true;
        }
    }
    return id == 0 || oc_kv_device_has_id(c, id);
}

uint32_t oc_kv_client_new_id(struct orbitkv_client *c) {
    do { /* it ends, because namespaces and memories are limited */
        c->ids_issued++;
    } while (c->ids_issued > UINT32_MAX && id_is_used(c, (uint32_t)c->ids_issued));
    return (uint32_t)c->ids_issued;
}

int oc_kv_namespace_announce(struct orbitkv_namespace *ns, struct oc_kv_link *l) {
    if (ns->announced == l->serial) {
        return 0;
    }
    Orbitkv__V1__OpenNamespace open = ORBITKV__V1__OPEN_NAMESPACE__INIT;
    Orbitkv__V1__Control control = ORBITKV__V1__CONTROL__INIT;
    open.id = ns->id;
    open.identity = (ProtobufCBinaryData){ns->identity_bytes, ns->identity};
    open.n_slot_bytes = ns->slot_count;
    open.slot_bytes = ns->slot_bytes;
    open.model = bytes_of(ns->model);
    open.details = bytes_of(ns->details);
    control.open_namespace = &open;
    int r = oc_kv_link_control(l, &control.base, -1);
    ns->announced = r == 0 ? l->serial : 0;
    return r;
}

static int namespace_new(struct orbitkv_client *c, struct oc_span identity,
                         const uint64_t *slot_bytes, size_t slot_count,
                         struct orbitkv_namespace **ret, struct oc_error *err) {
    uint64_t total = 0;

    if (identity.len == 0 || identity.len > ORBITKV_MAX_IDENTITY_BYTES) {
        return oc_error_set(err, OC_E_INVALID, "the identity has %zu bytes; it must have 1 to %d",
                            identity.len, ORBITKV_MAX_IDENTITY_BYTES);
    }
    if (slot_count == 0 || slot_count > ORBITKV_MAX_SLOTS) {
        return oc_error_set(err, OC_E_INVALID, "a block has %zu slots; it must have 1 to %d",
                            slot_count, ORBITKV_MAX_SLOTS);
    }
    for (size_t i = 0; i < slot_count; i++) {
        if (slot_bytes[i] == 0 || slot_bytes[i] > UINT64_C(1) << 40) {
            return oc_error_set(err, OC_E_INVALID, "slot %zu must have 1 byte to 1 TiB", i);
        }
        total += slot_bytes[i];
    }
    size_t slots_len = slot_count * sizeof *slot_bytes;
    struct orbitkv_namespace *ns = malloc(sizeof *ns + slots_len + identity.len);
    if (ns == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for a namespace");
    }
    *ns = (struct orbitkv_namespace){.client = c,
                                     .identity = (uint8_t *)(ns->slot_bytes + slot_count),
                                     .identity_bytes = identity.len,
                                     .block_bytes = total,
                                     .slot_count = slot_count};
    memcpy(ns->slot_bytes, slot_bytes, slots_len);
    memcpy(ns->identity, identity.p, identity.len);
    oc_kv_client_lock(c);
    ns->id = oc_kv_client_new_id(c);
    oc_list_push_back(&c->namespaces, &ns->link);
    bool too_many = ++c->namespace_count > ORBITKV_MAX_NAMESPACES;
    oc_kv_client_unlock(c);
    *ret = ns;
    return too_many
               ? oc_error_set(err, OC_E_EXHAUSTED, "a client can have at most %d open namespaces",
                              ORBITKV_MAX_NAMESPACES)
               : 0;
}

static int copy_label(const char *text, const char *field, size_t max_bytes, char **ret,
                      struct oc_error *err) {
    if (text == NULL) {
        return 0;
    }
    if (strlen(text) > max_bytes) {
        return oc_error_set(err, OC_E_INVALID, "'%s' is longer than %zu bytes", field, max_bytes);
    }
    *ret = strdup(text);
    if (*ret == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for a namespace");
    }
    return 0;
}

int orbitkv_namespace_open(struct orbitkv_client *c, const void *identity, size_t identity_bytes,
                           const uint64_t *slot_bytes, size_t slot_count,
                           struct orbitkv_namespace **ret, struct orbitkv_error *ret_err) {
    return orbitkv_namespace_open_labeled(c, identity, identity_bytes, slot_bytes, slot_count, NULL,
                                          ret, ret_err);
}

int orbitkv_namespace_open_labeled(struct orbitkv_client *c, const void *identity,
                                   size_t identity_bytes, const uint64_t *slot_bytes,
                                   size_t slot_count, const struct orbitkv_label *label,
                                   struct orbitkv_namespace **ret, struct orbitkv_error *ret_err) {
    struct orbitkv_namespace *ns = NULL;
    struct oc_error err;
    int r = namespace_new(c, oc_span(identity, identity_bytes), slot_bytes, slot_count, &ns, &err);

    for (size_t i = 0; r == 0 && label != NULL && i < OC_ARRAY_LEN(label->reserved); i++) {
        if (label->reserved[i] != 0) {
            r = oc_error_set(&err, OC_E_INVALID, "the label's reserved fields must be 0");
        }
    }
    if (r == 0 && label != NULL) {
        r = copy_label(label->model, "model", ORBITKV_MAX_MODEL_BYTES, &ns->model, &err);
    }
    if (r == 0 && label != NULL) {
        r = copy_label(label->details, "details", ORBITKV_MAX_DETAILS_BYTES, &ns->details, &err);
    }
    if (r == 0) {
        /* An empty lookup fetches the manager's verdict on the namespace. */
        struct orbitkv_op op = {.kind = OC_KV_OP_LOOKUP, .ns = ns};

        r = oc_kv_op_run(&op, &err);
    }
    if (r != 0 && r != OC_E_UNAVAILABLE) {
        orbitkv_namespace_close(ns);
        return oc_kv_public_error(r, &err, ret_err);
    }
    *ret = ns;
    return 0;
}

void orbitkv_namespace_close(struct orbitkv_namespace *ns) {
    if (ns != NULL) {
        struct orbitkv_client *c = ns->client;

        oc_kv_client_lock(c);
        namespace_free(ns);
        oc_kv_client_unlock(c);
    }
}
