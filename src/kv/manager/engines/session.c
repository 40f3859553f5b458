/* A session's life and its control messages. */
#include "kv/manager/engines/session.h"

#include <openssl/evp.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/compat.h"
#include "base/log.h"
#include "base/minmax.h"
#include "kv/manager/drop/drop.h"
#include "core/codec/pb.h"
#include "core/kv/block/labels.h"
#include "orbitkv.h"
#include "kv/manager/handoff.h"
#include "proto/orbitkv_channel.pb-c.h"

/* More than a client allows itself: an opening can overtake a closing, and staging buffers count.
 */
#define NAMESPACES_MAX (2 * (size_t)ORBITKV_MAX_NAMESPACES)
#define REGIONS_MAX    (3 * (size_t)ORBITKV_MAX_MEMORIES)
#define LEASES_MAX     1024u
#define ENTRIES_MAX    (UINT64_C(1) << 20) /* in its leases */
#define PENDING_BYTES  (64u << 20)
/* A turn ends after so many small messages, or after one request of this many KiB. */
#define TURN_MESSAGES 16u

static void close_fd(int *fd) {
    if (*fd >= 0) {
        (void)close(*fd); /* none of them holds data */
    }
    *fd = -1;
}

static void send_welcome(int socket, Orbitkv__V1__Welcome *welcome) {
    welcome->version = OC_KV_CHANNEL_VERSION;
    (void)oc_kv_socket_send(socket, &welcome->base, NULL, 0); /* fails if the engine has gone */
}

static void publish_connections(const struct oc_kv_engines *e, uint8_t tenant) {
    oc_list_each (it, &e->sessions) {
        const struct oc_kv_session *s = OC_CONTAINER(it, struct oc_kv_session, link);

        if (s->tenant == tenant && s->channel != NULL) {
            atomic_store(&s->channel->connections, (uint32_t)e->connections.used[tenant]);
        }
    }
}

static void accept_engine(const struct oc_kv_session *s, uint64_t features) {
    Orbitkv__V1__Welcome welcome = ORBITKV__V1__WELCOME__INIT;
    const struct oc_kv_cache *cache = s->engines->cache;

    welcome.features = features;
    welcome.node_id = (char *)oc_kv_handoff_source(cache);
    welcome.pool_bytes = oc_kv_requests_pool_bytes(&cache->requests, s->tenant);
    welcome.other_tiers = (uint32_t)cache->requests.tier_count;
    publish_connections(s->engines, s->tenant);
    send_welcome(s->socket, &welcome);
}

static void refuse(struct oc_kv_engines *e, int socket, pid_t pid, const struct oc_error *why) {
    Orbitkv__V1__Welcome welcome = ORBITKV__V1__WELCOME__INIT;

    welcome.code = (uint32_t)-why->code;
    welcome.message = (char *)why->msg;
    send_welcome(socket, &welcome);
    oc_kv_count(e->cache->metrics, OC_KV_M_BAD_SESSIONS, 0, 1);
    oc_log_limited(OC_LOG_WARN, "closing an engine connection", OC_F_I64("pid", pid),
                   OC_F_STR("reason", why->msg));
}

/* ---- namespaces and memory ---- */

void oc_kv_session_drop(struct oc_kv_session *s, struct oc_map *handles, uint32_t id) {
    struct oc_kv_handle *h = oc_map_remove(handles, oc_span(&id, sizeof id));

    if (h == NULL) {
        return;
    }
    oc_kv_feed_free(h->feed);
    if (h->ns != NULL) {
        oc_kv_namespace_unref(s->engines->cache->store, h->ns);
    }
    if (h->region != NULL) {
        oc_kv_region_unref(h->region);
    }
    oc_kv_topic_release(h->topic);
    free(h->error);
    free(h);
}

static void drop_all(struct oc_kv_session *s, struct oc_map *handles) {
    struct oc_span key;
    void *handle;

    /* A removal can move the next entry into the same place. */
    for (size_t at = 0; handles->count > 0; at = at > 0 ? at - 1 : 0) {
        if (oc_map_next(handles, &at, &key, &handle)) {
            oc_kv_session_drop(s, handles, ((struct oc_kv_handle *)handle)->id);
        } else {
            at = 0;
        }
    }
    oc_map_done(handles);
}

static struct oc_kv_handle *handle_new(struct oc_map *handles, uint32_t id, const char *what,
                                       struct oc_error *err) {
    struct oc_kv_handle *h = NULL;

    if (oc_map_find(handles, oc_span(&id, sizeof id)) != NULL) {
        (void)oc_error_set(err, OC_E_INVALID, "an id is used for two %s", what);
        return NULL;
    }
    if ((h = calloc(1, sizeof *h)) != NULL) {
        h->id = id;
    }
    if (h == NULL || oc_map_put(handles, oc_span(&h->id, sizeof id), h, NULL) != 0) {
        free(h);
        (void)oc_error_set(err, OC_E_EXHAUSTED, "a connection can have at most %zu %s",
                           handles->max_count, what);
        return NULL;
    }
    return h;
}

/* Keeps the failure for the requests that use the handle. */
static int remember(struct oc_kv_handle *h, int code, struct oc_error *err) {
    if (code == 0) {
        return 0;
    }
    if ((h->error = malloc(sizeof *err)) == NULL) {
        return err->code = code;
    }
    *h->error = *err;
    h->error->code = code;
    return 0;
}

/* It has the tenant's name and not its uid, which may differ between hosts. */
int oc_kv_session_name_namespace(const char *tenant, struct oc_span identity,
                                 const uint64_t *slot_bytes, size_t slots, struct oc_kv_digest *ret,
                                 struct oc_error *err) {
    static const char domain[] = "orbitkv namespace 1";
    const uint64_t identity_len = identity.len;

    if (identity_len == 0 || identity_len > ORBITKV_MAX_IDENTITY_BYTES ||
        slots > ORBITKV_MAX_SLOTS) {
        return oc_error_set(err, OC_E_INVALID,
                            "the identity is empty or too long, or there are "
                            "too many slots");
    }
    EVP_MD_CTX *sha = EVP_MD_CTX_new();
    bool ok = sha != NULL && EVP_DigestInit_ex(sha, EVP_sha256(), NULL) == 1 &&
              EVP_DigestUpdate(sha, domain, sizeof domain) == 1 &&
              EVP_DigestUpdate(sha, tenant, strlen(tenant) + 1) == 1 &&
              EVP_DigestUpdate(sha, &identity_len, sizeof identity_len) == 1 &&
              EVP_DigestUpdate(sha, identity.p, identity_len) == 1 &&
              EVP_DigestUpdate(sha, slot_bytes, slots * sizeof(uint64_t)) == 1 &&
              EVP_DigestFinal_ex(sha, ret->bytes, NULL) == 1;
    EVP_MD_CTX_free(sha);
    return ok ? 0 : oc_error_set(err, OC_E_INTERNAL, "OpenSSL cannot compute SHA-256");
}

static bool is_label(ProtobufCBinaryData text, size_t max_bytes) {
    return text.len > 0 && text.len <= max_bytes && oc_utf8_valid(oc_span(text.data, text.len));
}

/* NULL if it is not valid, and without memory. */
static char *copy_label(ProtobufCBinaryData text, size_t max_bytes) {
    return is_label(text, max_bytes) ? strndup((const char *)text.data, text.len) : NULL;
}

/* The adapters log theirs. That of another program may be a secret, so it is not kept. */
static void keep_identity(struct oc_kv_session *s, const Orbitkv__V1__OpenNamespace *open) {
    static const char start[] = "{\"engine\": ";
    const ProtobufCBinaryData identity = open->identity;

    if (s->identity == NULL && identity.len >= sizeof start &&
        memcmp(identity.data, start, sizeof start - 1) == 0) {
        s->identity = strndup((const char *)identity.data, identity.len);
        if (s->identity != NULL) {
            s->model = copy_label(open->model, ORBITKV_MAX_MODEL_BYTES);
            s->details = copy_label(open->details, ORBITKV_MAX_DETAILS_BYTES);
        }
    }
}

static void note_block_size(struct oc_kv_session *s, const Orbitkv__V1__OpenNamespace *open) {
    uint64_t bytes = 0;

    for (size_t i = 0; i < open->n_slot_bytes; i++) {
        bytes += oc_min(open->slot_bytes[i], (uint64_t)INT64_MAX - bytes);
    }
    s->largest_block_bytes = oc_max(s->largest_block_bytes, bytes);
}

static int open_namespace(struct oc_kv_session *s, const Orbitkv__V1__OpenNamespace *open,
                          struct oc_error *err) {
    struct oc_kv_handle *h = handle_new(&s->namespaces, open->id, "namespaces", err);
    const struct oc_span model = oc_span(open->model.data, open->model.len);
    bool has_model = is_label(open->model, ORBITKV_MAX_MODEL_BYTES);
    /* Applying an earlier drop of the model must not void the engine's first requests. */
    uint32_t drops = s->drops;
    struct oc_kv_digest digest;

    if (h == NULL) {
        return err->code;
    }
    note_block_size(s, open);
    int r = oc_kv_session_name_namespace(oc_kv_tenant_name(&s->engines->tenants, s->tenant),
                                         oc_span(open->identity.data, open->identity.len),
                                         open->slot_bytes, open->n_slot_bytes, &digest, err);
    if (r == 0 && has_model) {
        h->model = oc_kv_name_of_model(model);
        r = oc_kv_dropper_label(s->engines->dropper, &digest, &h->model, s->tenant, err);
    }
    if (r == 0) {
        r = oc_kv_namespace_ref(s->engines->cache->store, &digest, open->slot_bytes,
                                open->n_slot_bytes, &h->ns, err);
    }
    if (r == 0 && (r = oc_kv_namespace_charge(h->ns, s->tenant, err)) != 0) {
        oc_kv_namespace_unref(s->engines->cache->store, OC_TAKE(h->ns));
    }
    if (r == 0) {
        keep_identity(s, open);
    }
    if (r == 0 && has_model) {
        h->has_model = true;
        oc_kv_namespace_set_model(h->ns, model);
        oc_kv_store_add_label(s->engines->cache->store, &digest, &h->model);
    }
    h->drops = r == 0 && h->ns->epoch != 0 ? drops : 0;
    return remember(h, r, err);
}

static int describe_blocks(struct oc_kv_session *s, const Orbitkv__V1__DescribeBlocks *message,
                           struct oc_error *err) {
    struct oc_kv_handle *h = oc_map_find(&s->namespaces, oc_span(&message->id, sizeof message->id));

    /* The namespace may have failed to open, or its closing may have overtaken this message. */
    return h == NULL || h->ns == NULL
               ? 0
               : oc_kv_events_describe(s->engines->events, h->ns, message, &h->topic, err);
}

static int open_gpu_memory(struct oc_kv_engines *e, const Orbitkv__V1__RegisterMemory *memory,
                           int *fd, struct oc_kv_region **ret, struct oc_error *err) {
    struct oc_cuda_allocation allocation = {.bytes = memory->bytes,
                                            .sharing = OC_CUDA_BY_DESCRIPTOR};
    const ProtobufCBinaryData handle = memory->ipc_handle;
    CUuuid uuid;

    if (memory->gpu_uuid.len != sizeof uuid ||
        (handle.len > 0 && handle.len != sizeof allocation.handle)) {
        return oc_error_set(err, OC_E_INVALID, "a GPU's UUID or an IPC handle has a wrong length");
    }
    memcpy(&uuid, memory->gpu_uuid.data, sizeof uuid);
    if (handle.len > 0) {
        allocation.sharing = OC_CUDA_BY_IPC;
        memcpy(&allocation.handle, handle.data, handle.len);
    }
    struct oc_kv_gpu *gpu = oc_kv_gpus_find(&e->cache->gpus, &uuid);
    if (gpu == NULL) {
        return oc_error_set(
            err, OC_E_PRECONDITION,
            "%s is not among the manager's --devices, or it cannot use that GPU; its log says why",
            oc_cuda_name_of(&uuid).text);
    }
    return oc_kv_region_open_gpu(e->loop, gpu, &allocation, fd, ret, err);
}

static int register_memory(struct oc_kv_session *s, const Orbitkv__V1__RegisterMemory *memory,
                           int *fd, struct oc_error *err) {
    struct oc_kv_handle *h = handle_new(&s->regions, memory->id, "memory regions", err);
    struct oc_kv_engines *e = s->engines;

    if (h == NULL) {
        return err->code;
    }
    int r = oc_kv_mappings_admit(&e->mappings, s->tenant, memory->bytes, err);
    if (memory->gpu_uuid.len > 0 || memory->ipc_handle.len > 0) {
        if (r == 0) {
            r = open_gpu_memory(e, memory, fd, &h->region, err);
        }
        oc_kv_descriptor_discard(e->background, fd);
    } else if (r == 0) {
        r = oc_kv_region_open(e->loop, e->background, *fd, memory->bytes, &h->region, err);
    }
    if (r == 0) {
        oc_kv_region_charge(h->region, &e->mappings, s->tenant);
    }
    return remember(h, r, err);
}

/* An empty reason ends the state. With --devices none, staging is intended and raises no alert. */
static void note_staging(struct oc_kv_session *s, ProtobufCBinaryData reason) {
    bool was_staging = s->staging[0] != '\0', is_staging = reason.len > 0;

    memset(s->staging, 0, sizeof s->staging);
    for (size_t i = 0; i < reason.len && i + 1 < sizeof s->staging; i++) {
        s->staging[i] =
            (char)(reason.data[i] >= ' ' && reason.data[i] <= '~' ? reason.data[i] : '?');
    }
    if (is_staging == was_staging) {
        return;
    }
    if (!s->engines->cache->gpus.disabled) {
        oc_kv_count(s->engines->cache->metrics, OC_KV_M_STAGING, 0, is_staging ? 1 : -1);
    }
    if (is_staging) {
        oc_log_limited(OC_LOG_WARN, "an engine copies through host memory, which is slower",
                       OC_F_STR("instance", s->instance), OC_F_STR("reason", s->staging));
    }
}

/* ---- the socket ---- */

static void on_doorbell(void *arg) {
    struct oc_kv_session *s = arg;

    oc_kv_engines_wake(s->engines, &s->polled_link);
}

static void on_readable(void *arg) {
    ((struct oc_kv_session *)arg)->readable = true;
    on_doorbell(arg);
}

static void on_exit_of_engine(void *arg) {
    oc_kv_session_close(arg, NULL);
}

static int greet(struct oc_kv_session *s, const Orbitkv__V1__Hello *hello, int fds[2],
                 struct oc_error *err) {
    if (hello == NULL) {
        return oc_error_set(err, OC_E_INVALID, "the first message is not a greeting");
    }
    if (hello->version != OC_KV_CHANNEL_VERSION &&
        (hello->version > OC_KV_CHANNEL_VERSION || hello->max_version < OC_KV_CHANNEL_VERSION)) {
        return oc_error_set(err, OC_E_UNIMPLEMENTED,
                            "the engine speaks channel version %u and the manager version %u; "
                            "install matching releases",
                            hello->version, OC_KV_CHANNEL_VERSION);
    }
    if ((hello->features & OC_KV_REQUIRED_FEATURES) != OC_KV_REQUIRED_FEATURES) {
        return oc_error_set(err, OC_E_UNIMPLEMENTED,
                            "the engine's orbitkv package is too old; install 0.9.0 or later");
    }
    if (hello->instance.len == 0 || hello->instance.len > OC_KV_INSTANCE_MAX || fds[1] < 0) {
        return oc_error_set(err, OC_E_INVALID,
                            "the greeting needs an instance name and two descriptors, or the "
                            "manager has reached its limit on open files");
    }
    int r = oc_shm_import(&s->memory, fds[0], sizeof *s->sets, err);
    if (r != 0) {
        return err->code = r;
    }
    if (oc_fd_watch_new(s->engines->loop, fds[1], on_doorbell, s, &s->doorbell_watch) != 0) {
        return oc_error_set(err, OC_E_INVALID, "the second descriptor is not an eventfd");
    }
    s->doorbell = fds[1];
    fds[1] = -1;
    s->channel = (void *)s->memory.base;
    s->sets = (void *)s->memory.base;
    atomic_store(&s->channel->drop_mark,
                 oc_kv_epochs_mark(oc_kv_store_epochs(s->engines->cache->store)));
    atomic_store(&s->channel->drops, s->drops);
    memcpy(s->instance, hello->instance.data, hello->instance.len);
    accept_engine(s, hello->features & OC_KV_CHANNEL_FEATURES);
    if (s->engines->on_greeting != NULL) {
        s->engines->on_greeting(s->engines->on_greeting_arg);
    }
    oc_log(OC_LOG_DEBUG, "engine connected", OC_F_STR("instance", s->instance),
           OC_F_I64("pid", s->pid));
    return 0;
}

static void describe_manager(const struct oc_kv_session *s) {
    OC_CLEANUP(oc_free_ptr) char *text = s->engines->describe(s->engines->describe_arg, s->tenant);
    Orbitkv__V1__Welcome welcome = ORBITKV__V1__WELCOME__INIT;

    if (text != NULL && strlen(text) < OC_KV_PACKET_MAX / 2) {
        welcome.description = text;
    }
    send_welcome(s->socket, &welcome);
}

/* False if there was no message, or the session has closed. */
static bool read_control(struct oc_kv_session *s) {
    struct oc_error err = {OC_E_INVALID, "a control message cannot be decoded"};
    struct oc_kv_packet packet;
    int r = oc_kv_socket_receive(s->socket, &orbitkv__v1__control__descriptor, &packet);

    if (r == 0) {
        const Orbitkv__V1__Control *control = (const void *)packet.message;

        s->controls++;
        if (s->channel == NULL && control->describe != NULL && s->engines->describe != NULL) {
            describe_manager(s);
            oc_kv_session_close(s, NULL);
            r = OC_AGAIN;
        } else if (s->channel == NULL) {
            r = greet(s, control->hello, packet.fds, &err);
        } else if (control->open_namespace != NULL) {
            r = open_namespace(s, control->open_namespace, &err);
        } else if (control->register_memory != NULL) {
            r = register_memory(s, control->register_memory, &packet.fds[0], &err);
        } else if (control->describe_blocks != NULL) {
            r = describe_blocks(s, control->describe_blocks, &err);
        } else if (control->staging != NULL) {
            note_staging(s, control->staging->reason);
        }
        oc_kv_packet_done(&packet);
    } else if (r == OC_E_UNAVAILABLE) {
        oc_kv_session_close(s, NULL);
    }
    if (r < 0) {
        oc_kv_session_close(s, &err);
    }
    s->readable = r == 0;
    return r == 0;
}

/* Whether a request was sent after control messages that have not been read. */
static bool is_ahead(const struct oc_kv_session *s, uint32_t controls) {
    return controls - s->controls - 1 < INT32_MAX;
}

/* Returns how many messages of a turn it counts as: 0 if there was no request. */
static unsigned read_request(struct oc_kv_session *s) {
    static const struct oc_error malformed = {OC_E_INVALID, "a request is malformed"};
    struct oc_kv_request rq;
    struct oc_error err;

    if (atomic_load(&s->channel->head) == s->tail) {
        return 0;
    }
    /* The messages that were sent before it are in the socket by now. */
    if (is_ahead(s, oc_kv_channel_peek(s->channel, s->tail))) {
        if (!read_control(s)) {
            oc_kv_session_close(s, &malformed);
        }
        return 1;
    }
    if (oc_kv_channel_read(s->channel, &s->tail, s->engines->buffer, &rq) != 0) {
        oc_kv_session_close(s, &malformed);
        return 1;
    }
    if (oc_kv_session_execute(s, &rq, &err) != 0) {
        oc_kv_session_close(s, &err);
    }
    return rq.header.op == OC_KV_OP_DROP ? TURN_MESSAGES : 1 + rq.header.bytes / 1024;
}

bool oc_kv_session_is_full(const struct oc_kv_session *s) {
    if (s->engines->access == OC_KV_ENGINES_WAIT) {
        return true;
    }
    return s->pending > 0 && (s->pending_bytes >= PENDING_BYTES ||
                              oc_kv_ration_room(&s->engines->request_bytes, s->tenant) == 0);
}

bool oc_kv_session_is_crowded(const struct oc_kv_session *s) {
    return s->pending >= OC_KV_CELLS - OC_KV_CELLS / 8 ||
           s->pending_bytes >= PENDING_BYTES - PENDING_BYTES / 8;
}

bool oc_kv_session_serve(struct oc_kv_session *s) {
    unsigned served = 0;

    for (unsigned n = 1; n > 0 && !s->closing && served < TURN_MESSAGES; served += n) {
        n = 0;
        if (s->readable && read_control(s)) {
            n = 1;
        } else if (!s->closing && s->channel != NULL && !oc_kv_session_is_full(s)) {
            n = read_request(s);
        }
    }
    return served > 0;
}

/* ---- life ---- */

static int admit(const struct oc_kv_engines *e, int socket, uint8_t *ret_tenant,
                 struct oc_error *err) {
    int r = oc_kv_tenants_admit(&e->tenants, socket, ret_tenant, err);

    if (r != 0) {
        return r;
    }
    if (e->session_count >= e->max_sessions) {
        return oc_error_set(err, OC_E_EXHAUSTED, "the manager already has %u engine connections",
                            e->max_sessions);
    }
    size_t open = e->connections.used[*ret_tenant];
    if ((*ret_tenant != 0 && open * (e->tenants.others + 1) >= e->max_sessions) ||
        oc_kv_ration_room(&e->connections, *ret_tenant) == 0) {
        return oc_error_set(err, OC_E_EXHAUSTED, "the tenant already has %zu engine connections",
                            open);
    }
    return 0;
}

void oc_kv_session_open(struct oc_kv_engines *e, int socket) {
    struct oc_error err = {OC_E_EXHAUSTED, "the manager is out of memory"};
    struct ucred peer = oc_kv_socket_peer(socket);
    uint8_t tenant;
    struct oc_kv_session *s = admit(e, socket, &tenant, &err) == 0 ? calloc(1, sizeof *s) : NULL;

    if (s == NULL || oc_fd_watch_new(e->loop, socket, on_readable, s, &s->socket_watch) != 0) {
        refuse(e, socket, peer.pid, &err);
        close_fd(&socket);
        free(s);
        return;
    }
    s->engines = e;
    s->asker = e->next_asker++;
    s->pid = peer.pid;
    s->tenant = tenant;
    oc_kv_ration_take(&e->connections, tenant, 1);
    s->opened_ns = oc_loop_now(e->loop).mono_ns;
    s->socket = socket;
    s->doorbell = -1;
    s->budget.limit = e->instance_budget_bytes;
    s->lease_entries.limit = ENTRIES_MAX;
    oc_map_init(&s->namespaces, NAMESPACES_MAX, oc_kv_store_seed(e->cache->store));
    oc_map_init(&s->regions, REGIONS_MAX, oc_kv_store_seed(e->cache->store));
    oc_map_init(&s->leases, LEASES_MAX, oc_kv_store_seed(e->cache->store));
    /* A child that the engine forked keeps the socket open after the engine has died. Without a
     * pidfd (an old kernel, another pid namespace) the socket alone has to tell. */
    s->process = (int)syscall(SYS_pidfd_open, peer.pid, 0);
    if (s->process >= 0 &&
        oc_fd_watch_new(e->loop, s->process, on_exit_of_engine, s, &s->process_watch) != 0) {
        close_fd(&s->process);
    }
    oc_list_init(&s->polled_link);
    oc_list_push_back(&e->sessions, &s->link);
    oc_kv_gauge(e->cache->metrics, OC_KV_M_SESSIONS, ++e->session_count);
    on_readable(s);
}

void oc_kv_session_close(struct oc_kv_session *s, const struct oc_error *why) {
    if (s->closing) {
        return;
    }
    s->closing = true;
    note_staging(s, (ProtobufCBinaryData){0});
    if (why != NULL) {
        refuse(s->engines, s->socket, s->pid, why);
    }
    if (s->channel != NULL) {
        atomic_fetch_or(&s->channel->writers, OC_KV_REVOKED); /* ends its copies early */
    }
    for (size_t i = 0; i < OC_KV_CELLS; i++) {
        oc_kv_waiter_cancel(&s->slots[i].waiter);
    }
    oc_kv_retentions_forget_saver(&s->engines->cache->hints.retentions, s->tenant, s);
    (void)oc_kv_session_expire(s, UINT64_MAX); /* these are not counted as expired */
    oc_map_done(&s->leases);
    drop_all(s, &s->namespaces);
    drop_all(s, &s->regions);
    oc_fd_watch_free(OC_TAKE(s->socket_watch));
    oc_fd_watch_free(OC_TAKE(s->doorbell_watch));
    oc_fd_watch_free(OC_TAKE(s->process_watch));
    oc_kv_engines_wake(s->engines, &s->polled_link); /* which frees it in due course */
}

void oc_kv_session_free(struct oc_kv_session *s) {
    OC_CHECK(s->closing && s->pending == 0);
    oc_log(OC_LOG_DEBUG, "engine disconnected", OC_F_STR("instance", s->instance));
    /* Only now: the engine takes the end of the socket as proof that no copy is running. */
    close_fd(&s->socket);
    close_fd(&s->doorbell);
    close_fd(&s->process);
    oc_shm_done(&s->memory);
    oc_kv_ration_give(&s->engines->connections, s->tenant, 1);
    oc_list_remove(&s->link);
    oc_list_remove(&s->polled_link);
    publish_connections(s->engines, s->tenant);
    oc_kv_gauge(s->engines->cache->metrics, OC_KV_M_SESSIONS, --s->engines->session_count);
    free(s->identity);
    free(s->model);
    free(s->details);
    free(s);
}
