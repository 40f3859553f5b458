/* Registering GPU memory, and ordering copies after the engine's own work. We wait for that work
 * here and only then send the request, so an engine's stream can never hold up the manager. */
#include "kv/client/device.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/minmax.h"
#include "base/parse.h"
#include "io/loop.h"
#include "proto/orbitkv_channel.pb-c.h"

#define STREAM_WAIT_S  300u
#define CLOSE_CHECK_NS (10 * OC_NS_PER_MS)

static _Thread_local CUstream thread_stream;

void orbitkv_set_stream(void *stream) {
    thread_stream = stream;
}

/* The driver does not work in a forked child. */
static bool owns_driver(const struct orbitkv_client *c) {
    return c->device_pid == getpid();
}

/* ---- registrations ---- */

static bool holds(const struct orbitkv_device_memory *m, const void *base, uint64_t bytes) {
    uint64_t offset = (uintptr_t)base - m->range.base;

    return offset < m->range.bytes && bytes <= m->range.bytes - offset;
}

/* Exported memory comes first in the list, so it is preferred. */
static struct orbitkv_device_memory *find(struct orbitkv_client *c, const void *base,
                                          uint64_t bytes) {
    oc_list_each (it, &c->devices) {
        struct orbitkv_device_memory *m = OC_CONTAINER(it, struct orbitkv_device_memory, link);

        if (!m->replaced && holds(m, base, bytes)) {
            return m;
        }
    }
    return NULL;
}

static void destroy(struct orbitkv_device_memory *m) {
    if (m->client == NULL || owns_driver(m->client)) {
        oc_cuda_gpu_close(&m->gpu);
    }
    free(m);
}

static bool is_staged(const struct orbitkv_device_memory *m, const struct oc_kv_link *l) {
    return !m->exported || m->abandoned || (l != NULL && m->refused == l->serial);
}

/* Tells the manager why memory is staged, or that none is. If the socket is full, the next
 * operation tries again. */
static void send_staging(struct orbitkv_client *c, struct oc_kv_link *l) {
    Orbitkv__V1__Staging staging = ORBITKV__V1__STAGING__INIT;
    Orbitkv__V1__Control control = ORBITKV__V1__CONTROL__INIT;

    oc_list_each (it, &c->devices) {
        struct orbitkv_device_memory *m = OC_CONTAINER(it, struct orbitkv_device_memory, link);

        if (!m->asked_staged && is_staged(m, l)) {
            m->reported = l->serial;
            staging.reason =
                (ProtobufCBinaryData){strlen(m->why_staged.msg), (uint8_t *)m->why_staged.msg};
        }
    }
    control.staging = &staging;
    l->staging_unsent = oc_kv_link_control(l, &control.base, -1) != 0;
}

static void unlist(struct orbitkv_device_memory *m) {
    struct orbitkv_client *c = m->client;

    oc_list_remove(&m->link);
    if (m->exported) {
        c->memory_count--;
    }
    if (c->link != NULL && m->reported == c->link->serial) {
        send_staging(c, c->link);
    }
}

int oc_kv_device_announce(struct orbitkv_device_memory *m, struct oc_kv_link *l,
                          struct oc_error *err) {
    int fd = -1, r;

    if (m->announced == l->serial) {
        return 0;
    }
    Orbitkv__V1__RegisterMemory memory = ORBITKV__V1__REGISTER_MEMORY__INIT;
    Orbitkv__V1__Control control = ORBITKV__V1__CONTROL__INIT;
    memory.id = m->id;
    memory.bytes = m->range.bytes;
    memory.gpu_uuid = (ProtobufCBinaryData){sizeof m->gpu.uuid, (uint8_t *)&m->gpu.uuid};
    if (m->range.sharing == OC_CUDA_BY_IPC) {
        memory.ipc_handle =
            (ProtobufCBinaryData){sizeof m->range.handle, (uint8_t *)&m->range.handle};
    } else if ((r = oc_cuda_export_descriptor(&m->gpu, &m->range, &fd, err)) != 0) {
        return r;
    }
    control.register_memory = &memory;
    r = oc_kv_link_control(l, &control.base, fd);
    if (fd >= 0) {
        (void)close(fd); /* the message has its own reference */
    }
    m->announced = r == 0 ? l->serial : 0;
    return r;
}

static int gpu_of(CUdeviceptr address, struct oc_cuda_gpu *ret, struct oc_error *err) {
    int ordinal = -1;

    if (oc_cuda.cuPointerGetAttribute(&ordinal, CU_POINTER_ATTRIBUTE_DEVICE_ORDINAL, address) !=
            CUDA_SUCCESS ||
        ordinal < 0) {
        return oc_error_set(err, OC_E_INVALID, "the address %#llx is not in GPU memory", address);
    }
    return oc_cuda_gpu_find(ordinal, ret, err);
}

static int choose_calls(struct orbitkv_device_memory *m, uint32_t flags, struct oc_error *err) {
    const char *text = getenv("ORBITKV_DISABLE_GPU_BATCH");
    bool disabled = false;

    if (text != NULL && text[0] != '\0' && oc_parse_bool(oc_span_str(text), &disabled) != 0) {
        return oc_error_set(err, OC_E_INVALID,
                            "ORBITKV_DISABLE_GPU_BATCH must be true or false, not '%.100s'", text);
    }
    m->no_batch =
        disabled || (flags & ORBITKV_DEVICE_NO_BATCH) != 0 || !oc_cuda_gpu_takes_batches(&m->gpu);
    return 0;
}

/* Fills in the GPU and the range. */
static int inspect(struct orbitkv_device_memory *m, CUdeviceptr base, size_t bytes, uint32_t flags,
                   struct oc_error *err) {
    struct oc_cuda_gpu last;

    if (bytes == 0 || base + bytes < base ||
        (flags & ~(ORBITKV_DEVICE_STAGED | ORBITKV_DEVICE_NO_BATCH)) != 0) {
        return oc_error_set(err, OC_E_INVALID, "the size or the flags of the GPU memory are wrong");
    }
    if (oc_cuda_load(err) != 0) {
        return err->code = OC_E_PRECONDITION;
    }
    int r = gpu_of(base, &m->gpu, err);
    if (r != 0 || (r = choose_calls(m, flags, err)) != 0 ||
        (r = gpu_of(base + bytes - 1, &last, err)) != 0 ||
        (r = oc_cuda_gpu_open(&m->gpu, err)) != 0) {
        return r;
    }
    m->asked_staged = (flags & ORBITKV_DEVICE_STAGED) != 0;
    r = m->asked_staged
            ? oc_error_set(&m->why_staged, OC_E_PRECONDITION, "it was registered for staging")
            : oc_cuda_export(&m->gpu, base, bytes, &m->range, &m->why_staged);
    if (r == OC_E_RANGE) {
        return oc_error_set(err, OC_E_INVALID, "%.300s", m->why_staged.msg);
    }
    m->exported = r == 0;
    if (!m->exported) {
        m->range = (struct oc_cuda_allocation){.base = base, .bytes = bytes};
    }
    return 0;
}

/* An operation that was never freed keeps its registration, and the manager its mapping, even when
 * the engine has put other memory at those addresses. */
static void mark_replaced(struct orbitkv_client *c, const struct oc_cuda_allocation *fresh) {
    oc_list_each (it, &c->devices) {
        struct orbitkv_device_memory *m = OC_CONTAINER(it, struct orbitkv_device_memory, link);
        bool overlaps = m->range.base < fresh->base + fresh->bytes &&
                        fresh->base < m->range.base + m->range.bytes;

        if (m->exported && overlaps && oc_cuda_is_replaced(&m->gpu, &m->range)) {
            m->replaced = true;
        }
    }
}

/* With the lock. The tensors of one allocation share a registration. */
static int add(struct orbitkv_client *c, struct orbitkv_device_memory *m, const void *base,
               struct orbitkv_device_memory **ret, struct oc_error *err) {
    if (c->device_pid != 0 && !owns_driver(c)) {
        return oc_error_set(err, OC_E_PRECONDITION, "a forked child needs a client of its own");
    }
    mark_replaced(c, &m->range);
    struct orbitkv_device_memory *same = m->exported ? find(c, base, 0) : NULL;
    if (same != NULL && same->exported) {
        same->refs++;
        same->no_batch = same->no_batch || m->no_batch;
        *ret = same;
        return 0;
    }
    if (m->exported && c->memory_count >= ORBITKV_MAX_MEMORIES) {
        m->exported = false;
        (void)oc_error_set(&m->why_staged, OC_E_PRECONDITION,
                           "a client can share at most %d allocations", ORBITKV_MAX_MEMORIES);
    }
    c->device_pid = getpid();
    m->client = c;
    m->refs = 1;
    m->id = oc_kv_client_new_id(c);
    if (m->exported) {
        c->memory_count++;
        oc_list_push_front(&c->devices, &m->link);
        /* Lets the manager open it ahead of time. The first request repeats this if it fails. */
        (void)(c->link != NULL && oc_kv_device_announce(m, c->link, NULL) == 0);
    } else {
        oc_list_push_back(&c->devices, &m->link);
    }
    *ret = m;
    return 0;
}

int orbitkv_device_check(struct orbitkv_error *ret_err) {
    struct oc_error err = {0};

    return oc_kv_public_error(oc_cuda_load(&err) == 0 ? 0 : OC_E_PRECONDITION, &err, ret_err);
}

int orbitkv_device_register(struct orbitkv_client *c, const void *base, size_t bytes,
                            uint32_t flags, struct orbitkv_device_memory **ret,
                            struct orbitkv_error *ret_err) {
    struct oc_error err = {OC_E_EXHAUSTED, "out of memory"};
    struct orbitkv_device_memory *m = calloc(1, sizeof *m);

    if (m == NULL) {
        return oc_kv_public_error(err.code, &err, ret_err);
    }
    int r = inspect(m, (uintptr_t)base, bytes, flags, &err);
    if (r == 0) {
        oc_kv_client_lock(c);
        r = add(c, m, base, ret, &err);
        oc_kv_client_unlock(c);
    }
    if (r != 0 || *ret != m) {
        destroy(m);
    }
    return oc_kv_public_error(r, &err, ret_err);
}

int orbitkv_device_status(struct orbitkv_device_memory *m, struct orbitkv_error *err) {
    struct orbitkv_client *c = m->client;

    oc_kv_client_lock(c);
    int r = oc_kv_public_error(is_staged(m, c->link) ? OC_E_PRECONDITION : 0, &m->why_staged, err);
    oc_kv_client_unlock(c);
    return r;
}

/* With the lock, which it releases while it waits. CUDA forbids freeing memory that another process
 * still has open. */
static void await_close(struct orbitkv_client *c, uint32_t id) {
    OC_CLEANUP(oc_kv_link_unref_ptr) struct oc_kv_link *l = c->link;
    struct oc_kv_request rq = {.header = {.op = OC_KV_OP_CLOSE_MEMORY, .id = id}};
    /* An engine with an allocation for each layer must not wait a whole timeout for each. */
    bool stalled = l->late_close.tag != 0 && !oc_kv_link_answered(l, &l->late_close);
    uint64_t deadline_ns = oc_mono_ns() + (c->suspect || stalled ? 0 : c->timeout_ns);
    struct oc_kv_receipt answer = {0};

    l->refs++;
    if (oc_kv_link_request(l, &rq, &answer) != 0) {
        oc_kv_client_notify(c, l->serial,
                            (struct oc_kv_header){.op = OC_KV_OP_UNREGISTER, .id = id});
        return;
    }
    while (l == c->link && !oc_kv_link_answered(l, &answer) && oc_mono_ns() < deadline_ns) {
        oc_kv_client_unlock(c);
        oc_kv_cell_sleep(&l->channel->cells[answer.cell], answer.tag, CLOSE_CHECK_NS);
        oc_kv_client_lock(c);
        oc_kv_client_check(c, l);
    }
    if (!oc_kv_link_answered(l, &answer)) {
        l->late_close = answer;
    }
    oc_kv_link_collect(l, &answer);
}

void orbitkv_device_unregister(struct orbitkv_device_memory *m) {
    if (m == NULL) {
        return;
    }
    struct orbitkv_client *c = m->client;
    oc_kv_client_lock(c);
    if (--m->refs == 0) {
        unlist(m);
        if (c->link != NULL && c->link->serial == m->announced) {
            await_close(c, m->id);
        }
        destroy(m);
    }
    oc_kv_client_unlock(c);
}

void oc_kv_devices_close(struct orbitkv_client *c) {
    oc_list_each_safe (it, tmp, &c->devices) {
        struct orbitkv_device_memory *m = OC_CONTAINER(it, struct orbitkv_device_memory, link);

        m->refs = 1;
        orbitkv_device_unregister(m);
    }
}

/* ---- operations ---- */

bool oc_kv_device_has_id(const struct orbitkv_client *c, uint32_t id) {
    oc_list_each (it, &c->devices) {
        if (OC_CONTAINER(it, struct orbitkv_device_memory, link)->id == id) {
            return true;
        }
    }
    return false;
}

static int find_piece(struct orbitkv_client *c, const struct orbitkv_piece *p, uint32_t last_id,
                      struct orbitkv_device_memory **ret, struct oc_error *err) {
    uint64_t end;
    bool sane = oc_mul_ok(p->stride, last_id, &end) && oc_add_ok(end, p->bytes, &end);

    *ret = sane ? find(c, p->base, end) : NULL;
    return *ret != NULL || find(c, p->base, 0) == NULL
               ? 0
               : oc_error_set(err, OC_E_INVALID, "block %u lies past the end of its GPU memory",
                              last_id);
}

int oc_kv_device_op_new(struct orbitkv_client *c, const struct orbitkv_layout *layout,
                        uint32_t last_id, struct oc_kv_device_op **ret, struct oc_error *err) {
    if (oc_list_empty(&c->devices)) {
        return 0;
    }
    OC_CLEANUP(oc_free_ptr)
    struct oc_kv_device_op *d = calloc(1, sizeof *d + layout->piece_count * sizeof(void *));
    if (d == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for an operation");
    }
    for (size_t i = 0; i < layout->piece_count; i++) {
        int r = find_piece(c, &layout->pieces[i], last_id, &d->memories[i], err);
        const struct orbitkv_device_memory *m = d->memories[i], *first = d->memories[0];

        if (r != 0) {
            return r;
        }
        if (m != first && (m == NULL || first == NULL || m->gpu.device != first->gpu.device)) {
            return oc_error_set(err, OC_E_INVALID,
                                "the pieces must be all in host memory or all on one GPU");
        }
    }
    if (d->memories[0] == NULL) {
        return 0;
    }
    if (!owns_driver(c)) {
        return oc_error_set(err, OC_E_PRECONDITION, "a forked child cannot use GPU memory");
    }
    for (; d->count < layout->piece_count; d->count++) {
        d->memories[d->count]->refs++;
        d->no_batch = d->no_batch || d->memories[d->count]->no_batch;
    }
    *ret = OC_TAKE(d);
    return 0;
}

void oc_kv_device_op_free(struct oc_kv_device_op *d) {
    if (owns_driver(d->memories[0]->client)) {
        oc_kv_stream_mark_free(d->ready);
        oc_cuda_queue_free(d->queue);
    }
    for (size_t i = 0; i < d->count; i++) {
        struct orbitkv_device_memory *m = d->memories[i];

        if (--m->refs == 0) {
            unlist(m);
            oc_kv_client_notify(m->client, m->announced,
                                (struct oc_kv_header){.op = OC_KV_OP_UNREGISTER, .id = m->id});
            destroy(m);
        }
    }
    free(d);
}

bool oc_kv_device_op_direct(const struct oc_kv_device_op *d, const struct orbitkv_layout *layout,
                            struct oc_kv_link *l, struct oc_kv_wire_piece *wire) {
    if (l->staging_unsent) {
        send_staging(d->memories[0]->client, l);
    }
    for (size_t i = 0; i < d->count; i++) {
        struct orbitkv_device_memory *m = d->memories[i];
        const struct orbitkv_piece *p = &layout->pieces[i];

        if (is_staged(m, l)) {
            if (!m->asked_staged && m->reported != l->serial) {
                send_staging(m->client, l);
            }
            return false;
        }
        wire[i] = (struct oc_kv_wire_piece){.memory = m->id,
                                            .offset = (uintptr_t)p->base - m->range.base,
                                            .bytes = p->bytes,
                                            .stride = p->stride};
    }
    return true;
}

void oc_kv_device_op_refuse(const struct oc_kv_device_op *d, struct oc_kv_link *l,
                            const struct oc_error *why) {
    for (size_t i = 0; i < d->count; i++) {
        d->memories[i]->refused = l->serial;
        d->memories[i]->why_staged = *why;
    }
    send_staging(d->memories[0]->client, l);
}

void oc_kv_device_op_abandon(const struct oc_kv_device_op *d, const struct oc_error *why) {
    for (size_t i = 0; i < d->count; i++) {
        d->memories[i]->abandoned = true;
        d->memories[i]->why_staged = *why;
    }
}

int oc_kv_device_op_order(struct oc_kv_device_op *d, uint64_t now_ns, struct oc_error *err) {
    if (thread_stream == ORBITKV_NO_STREAM) {
        return 0;
    }
    d->deadline_ns = now_ns + STREAM_WAIT_S * OC_NS_PER_S;
    return oc_kv_stream_mark_new(&d->memories[0]->gpu, thread_stream, &d->ready, err);
}

int oc_kv_device_op_await(struct oc_kv_device_op *d, uint64_t until_ns, struct oc_error *err) {
    int r = oc_kv_stream_mark_await(d->ready, oc_min(until_ns, d->deadline_ns), err);

    if (r != OC_AGAIN) {
        oc_kv_stream_mark_free(OC_TAKE(d->ready));
    } else if (oc_mono_ns() >= d->deadline_ns) {
        return oc_error_set(err, OC_E_PRECONDITION,
                            "the engine's stream has not finished its work after %u s",
                            STREAM_WAIT_S);
    }
    return r;
}

int oc_kv_device_op_stage(struct oc_kv_device_op *d, struct oc_kv_memory *staging,
                          struct oc_error *err) {
    const struct oc_cuda_gpu *gpu = &d->memories[0]->gpu;
    struct oc_cuda_gpu pinner = *gpu;

    /* Without pinning, the copies are only slower. The buffer outlives this operation's memory, so
     * it takes its own reference to the context. */
    if (staging->pinner.context == NULL && oc_cuda_gpu_open(&pinner, NULL) == 0) {
        if (oc_cuda_pin(&pinner, staging->shm.base, staging->shm.bytes, NULL) == 0) {
            staging->pinner = pinner;
        } else {
            oc_cuda_gpu_close(&pinner);
        }
    }
    return oc_cuda_queue_new(gpu, &d->queue, err);
}

void oc_kv_staging_unpin(const struct orbitkv_client *c, struct oc_kv_memory *staging) {
    if (staging->pinner.context != NULL && owns_driver(c)) {
        oc_cuda_unpin(&staging->pinner, staging->shm.base, staging->shm.bytes);
        oc_cuda_gpu_close(&staging->pinner);
    }
}
