/* ocache.v1: multi-get, deletion by prefix, stat; what is said to a cluster. All wait. A multi-get
 * sorts its keys by node and makes calls of bounded size, one at a time; the raw bytes of the
 * answers travel to the waiting thread, which puts messages together and reports them. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "client/client_wait.h"

#define MESSAGE_MAX (4u << 20) /* of an answer; servers send chunks of 256 KiB */

/* MultiGetRequest, MultiGetResponse */
enum { KEYS = 1 };
enum { INDEX = 1, FOUND, VERSION, VALUE_LENGTH, CHUNK };

/* ---- multi-get: receiving ---- */

/* On the loop thread. */
void cl_on_multi_piece(struct oc_client_call *call, struct oc_span bytes, uint64_t message_len,
                       bool begin, bool end) {
    struct cl_op *op = oc_client_call_user(call);

    (void)end; /* the length says so */
    op->progress_ns = oc_loop_now(op->client->loop).mono_ns;
    op->delivered = true;
    op->unconsumed += bytes.len;
    (void)cl_download_push(op->user, op, bytes, message_len, begin); /* false: it has been ended */
}

struct multi {
    struct cl_download d;
    struct ocache_client *client;
    ocache_multi_fn fn;
    void *user;
    /* The call in progress: its keys are keys[order[i]]. */
    const size_t *order;
    size_t count;
    size_t next;     /* of `order`: the key that is expected */
    uint64_t offset; /* of its value */
    uint64_t version, length;
    struct oc_buf message;
    uint64_t message_len;
    const char *fault; /* what is wrong with the answer */
};

int cl_multi_parse(struct oc_span message, struct ocache_multi_piece *ret) {
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_span chunk = OC_SPAN_EMPTY;
    uint64_t index = 0;
    struct oc_pb_field f;
    int more, e = 0;

    *ret = (struct ocache_multi_piece){.found = false};
    while (e == 0 && (more = oc_pb_next(&r, &f)) != 0) {
        if (more < 0) {
            return more;
        }
        switch (f.number) {
        case INDEX:
            e = oc_pb_as_uint64(&f, &index);
            break;
        case FOUND:
            e = oc_pb_as_bool(&f, &ret->found);
            break;
        case VERSION:
            e = oc_pb_as_uint64(&f, &ret->version);
            break;
        case VALUE_LENGTH:
            e = oc_pb_as_uint64(&f, &ret->value_length);
            break;
        case CHUNK:
            e = oc_pb_as_bytes(&f, &chunk);
            break;
        default:
            break;
        }
    }
    ret->index = (size_t)index;
    ret->data = chunk.p;
    ret->len = chunk.len;
    return e;
}

/* Is this what the protocol allows to come next? */
static bool in_order(const struct multi *m, const struct ocache_multi_piece *p) {
    if (p->index != m->next || p->index >= m->count) {
        return false;
    }
    if (!p->found) {
        return m->offset == 0 && p->len == 0;
    }
    if (m->offset > 0 && (p->version != m->version || p->value_length != m->length)) {
        return false;
    }
    return p->len <= p->value_length - m->offset && (p->len > 0 || p->value_length == 0);
}

/* Non-zero: stop, because the receiver wants it or for m->fault. */
static int deliver(struct multi *m, struct oc_span message) {
    struct ocache_multi_piece p;

    if (cl_multi_parse(message, &p) != 0) {
        m->fault = "malformed response from the server";
        return 1;
    }
    if (!in_order(m, &p)) {
        m->fault = "the server's response does not match the requested keys";
        return 1;
    }
    p.index = m->order[m->next];
    p.offset = m->offset;
    m->version = p.version;
    m->length = p.value_length;
    m->offset += p.len;
    if (!p.found || m->offset == p.value_length) {
        m->offset = 0;
        m->next++;
    }
    return m->fn(m->user, &p);
}

static int take_piece(struct multi *m, const struct cl_piece *piece) {
    struct oc_span bytes = oc_span(piece->data, piece->len);

    if (piece->begin) {
        m->message.len = 0;
        m->message_len = piece->message_len;
        if (piece->message_len > MESSAGE_MAX) {
            m->fault = "the server's message is too long";
            return 1;
        }
        if (piece->len == piece->message_len) {
            return deliver(m, bytes);
        }
    }
    if (oc_buf_append(&m->message, bytes.p, bytes.len) != 0) {
        m->fault = "out of memory";
        return 1;
    }
    return m->message.len == m->message_len ? deliver(m, oc_buf_span(&m->message)) : 0;
}

static bool multi_run(struct multi *m, uint64_t id) {
    struct cl_piece *piece;
    bool stopped = false;

    while ((piece = cl_download_next(&m->d)) != NULL) {
        if (!stopped && take_piece(m, piece) != 0) {
            stopped = true;
            (void)ocache_cancel(m->client, id); /* without memory: the rest is read and dropped */
        }
        piece->letter.fn = cl_on_consumed;
        oc_loop_post(m->client->loop, &piece->letter);
    }
    return stopped;
}

/* ---- multi-get: asking ---- */

static int multi_call(struct multi *m, struct oc_span request, size_t addr,
                      const struct ocache_options *opt, struct ocache_error *err) {
    struct cl_op *op = cl_op_new(m->client, CL_MULTI_GET, opt, OC_SPAN_EMPTY, OC_SPAN_EMPTY,
                                 OC_SPAN_EMPTY, request);

    if (op == NULL) {
        return cl_no_memory(err);
    }
    m->d = (struct cl_download){.w = CL_WAITER_INIT};
    m->d.last = &m->d.first;
    m->next = 0;
    m->offset = 0;
    m->fault = NULL;
    op->addr = addr;
    op->done = cl_on_done;
    op->user = &m->d;
    bool stopped = multi_run(m, cl_op_submit(op));
    int rv = cl_wait_end(&m->d.w, err);
    cl_waiter_done(&m->d.w);
    if (m->fault != NULL) {
        return cl_error_set(err, OCACHE_INTERNAL, "%s", m->fault);
    }
    if (stopped) {
        return cl_error_set(err, OCACHE_CANCELLED, "stopped by the receiver");
    }
    if (rv == 0 && m->next != m->count) {
        return cl_error_set(err, OCACHE_INTERNAL, "the server left keys unanswered");
    }
    return rv;
}

/* As many of order[0..left) as fit in one call, encoded. */
static int encode(struct oc_buf *b, const struct ocache_key *keys, const size_t *order, size_t left,
                  size_t *ret_count) {
    size_t n = 0;

    b->len = 0;
    while (n < left && n < CL_BATCH_KEYS) {
        struct oc_span key = oc_span(keys[order[n]].key, keys[order[n]].key_len);
        size_t len = oc_pb_len_size(KEYS, key.len) + key.len;

        if (n > 0 && b->len + len > CL_BATCH_BYTES) {
            break;
        }
        if (oc_buf_reserve(b, len) != 0) {
            return OC_E_EXHAUSTED;
        }
        struct oc_pb_writer w = oc_pb_writer(b->data + b->len, len);
        oc_pb_put_bytes(&w, KEYS, key);
        b->len += len;
        n++;
    }
    *ret_count = n;
    return 0;
}

/* All keys of one node. */
static int multi_node(struct multi *m, const struct ocache_key *keys, const size_t *order,
                      size_t count, size_t addr, const struct ocache_options *opt,
                      struct ocache_error *err) {
    struct oc_buf request;
    int rv = 0;

    oc_buf_init(&request, (size_t)CL_BATCH_BYTES + OC_PB_VARINT_MAX + (1u << 20));
    for (size_t at = 0; at < count && rv == 0; at += m->count) {
        if (encode(&request, keys, order + at, count - at, &m->count) != 0) {
            rv = cl_no_memory(err);
            break;
        }
        m->order = order + at;
        rv = multi_call(m, oc_buf_span(&request), addr, opt, err);
    }
    oc_buf_done(&request);
    return rv;
}

static int check_keys(const struct ocache_key *keys, size_t count, struct ocache_error *err) {
    for (size_t i = 0; i < count; i++) {
        if (keys[i].key_len > CL_KEY_MAX) {
            return cl_error_set(err, OCACHE_INVALID_ARGUMENT, "key longer than 65535 bytes");
        }
        if (!oc_utf8_valid(oc_span(keys[i].key, keys[i].key_len))) {
            return cl_error_set(err, OCACHE_INVALID_ARGUMENT, "key is not valid UTF-8");
        }
    }
    return 0;
}

int ocache_multi_get(struct ocache_client *client, const struct ocache_key *keys, size_t count,
                     ocache_multi_fn fn, void *user, const struct ocache_options *opt,
                     struct ocache_error *err) {
    struct multi m = {.client = client, .fn = fn, .user = user};
    int rv = cl_refuse_on_loop(client, err);

    rv = rv == 0 ? check_keys(keys, count, err) : rv;
    if (rv != 0 || count == 0) {
        return rv;
    }
    size_t *order = calloc(count, sizeof *order); /* checks the product */
    if (order == NULL) {
        return cl_no_memory(err);
    }
    oc_buf_init(&m.message, MESSAGE_MAX);
    if (client->cluster.on) { /* any node splits them by owner */
        for (size_t i = 0; i < count; i++) {
            order[i] = i;
        }
        rv = multi_node(&m, keys, order, count, SIZE_MAX, opt, err);
    }
    for (size_t addr = 0; !client->cluster.on && addr < client->pool_count && rv == 0; addr++) {
        size_t n = 0;

        for (size_t i = 0; i < count; i++) {
            if (cl_addr_of(client, oc_span(keys[i].key, keys[i].key_len)) == addr) {
                order[n++] = i;
            }
        }
        rv = multi_node(&m, keys, order, n, addr, opt, err);
    }
    oc_buf_done(&m.message);
    free(order);
    return rv;
}

/* ---- the others: an answer of numbers ---- */

static int ask(struct cl_op *op, struct cl_waiter *w, struct ocache_error *err) {
    if (op == NULL) {
        return cl_no_memory(err);
    }
    op->done = cl_on_done;
    op->user = w;
    (void)cl_op_submit(op);
    return cl_wait_end(w, err);
}

static int delete_prefix_at(struct ocache_client *client, size_t addr, struct oc_span prefix,
                            unsigned flags, const struct ocache_options *opt, uint64_t *ret_deleted,
                            struct ocache_error *err) {
    struct cl_waiter w = CL_WAITER_INIT;
    struct cl_op *op = cl_op_new(client, CL_DELETE_PREFIX, opt, prefix, OC_SPAN_EMPTY,
                                 OC_SPAN_EMPTY, OC_SPAN_EMPTY);

    if (op != NULL) {
        op->addr = addr;
        op->all = (flags & OCACHE_DELETE_ALL) != 0;
        op->dry_run = (flags & OCACHE_DELETE_DRY_RUN) != 0;
    }
    int rv = ask(op, &w, err);
    *ret_deleted = rv == 0 ? w.numbers[0] : 0;
    cl_waiter_done(&w);
    return rv;
}

int ocache_delete_prefix(struct ocache_client *client, const void *prefix, size_t prefix_len,
                         unsigned flags, const struct ocache_options *opt, uint64_t *ret_deleted,
                         struct ocache_error *err) {
    struct ocache_options mine = {0};
    uint64_t total = 0, one;
    int rv = cl_refuse_on_loop(client, err);

    if (opt != NULL) {
        mine = *opt;
    }
    if (mine.deadline_ms == 0) {
        mine.deadline_ms = OCACHE_NO_DEADLINE;
    }
    size_t askees = client->cluster.on ? 1 : client->pool_count; /* any node asks the others */
    for (size_t i = 0; rv == 0 && i < askees; i++) {
        size_t addr = client->cluster.on ? SIZE_MAX : i;

        rv = delete_prefix_at(client, addr, oc_span(prefix, prefix_len), flags, &mine, &one, err);
        total += one;
    }
    if (rv == 0 && ret_deleted != NULL) {
        *ret_deleted = total;
    }
    return rv;
}

int ocache_stat(struct ocache_client *client, const void *key, size_t key_len,
                const struct ocache_options *opt, struct ocache_object_info *ret,
                struct ocache_error *err) {
    char content_type[OCACHE_CONTENT_TYPE_BYTES];

    return ocache_stat_typed(client, key, key_len, opt, ret, content_type, err);
}

int ocache_stat_typed(struct ocache_client *client, const void *key, size_t key_len,
                      const struct ocache_options *opt, struct ocache_object_info *ret,
                      char ret_content_type[OCACHE_CONTENT_TYPE_BYTES], struct ocache_error *err) {
    struct cl_waiter w = CL_WAITER_INIT;
    int rv = cl_refuse_on_loop(client, err);

    if (rv == 0) {
        rv = ask(cl_op_new(client, CL_STAT, opt, oc_span(key, key_len), OC_SPAN_EMPTY,
                           OC_SPAN_EMPTY, OC_SPAN_EMPTY),
                 &w, err);
    }
    if (rv == 0) {
        *ret = (struct ocache_object_info){.value_length = w.numbers[0],
                                           .version = w.numbers[1],
                                           .expires_at_s = (int64_t)w.numbers[2]};
        (void)snprintf(ret_content_type, OCACHE_CONTENT_TYPE_BYTES, "%.*s", (int)w.value_len,
                       w.value != NULL ? (const char *)w.value : "");
    }
    free(w.value);
    cl_waiter_done(&w);
    return rv;
}

int ocache_apply(struct ocache_client *client, const struct ocache_change *change,
                 const struct ocache_options *opt, uint64_t *ret_version,
                 struct ocache_error *err) {
    struct cl_waiter w = CL_WAITER_INIT;
    int rv = cl_refuse_on_loop(client, err);

    if (rv == 0) {
        rv = ask(cl_change_new(client, change, false, opt), &w, err);
    }
    if (rv == 0 && ret_version != NULL) {
        *ret_version = w.numbers[0];
    }
    cl_waiter_done(&w);
    return rv;
}

/* ---- ocache.v1.Cluster ---- */

static int tell(struct ocache_client *client, enum cl_kind kind, struct oc_span id, size_t addr,
                const struct ocache_options *opt, struct ocache_error *err) {
    struct cl_waiter w = CL_WAITER_INIT;
    struct cl_op *op =
        cl_op_new(client, kind, opt, id, OC_SPAN_EMPTY, OC_SPAN_EMPTY, OC_SPAN_EMPTY);

    if (op != NULL) {
        op->addr = addr;
    }
    int rv = ask(op, &w, err);
    cl_waiter_done(&w);
    return rv;
}

int ocache_cluster_forget(struct ocache_client *client, const char *node_id,
                          const struct ocache_options *opt, struct ocache_error *err) {
    int rv = cl_refuse_on_loop(client, err);

    return rv != 0 ? rv : tell(client, CL_FORGET, oc_span_str(node_id), SIZE_MAX, opt, err);
}

/* SIZE_MAX unless it is one of the client's addresses. */
static size_t find_address(const struct ocache_client *client, const char *address) {
    for (size_t i = 0; address != NULL && i < client->pool_count; i++) {
        if (strcmp(client->pools[i].addr, address) == 0) {
            return i;
        }
    }
    return SIZE_MAX;
}

int ocache_cluster_forget_at(struct ocache_client *client, const char *address, const char *node_id,
                             const struct ocache_options *opt, struct ocache_error *err) {
    int rv = cl_refuse_on_loop(client, err);
    size_t addr = find_address(client, address);

    if (rv == 0 && addr == SIZE_MAX) {
        rv = cl_error_set(err, OCACHE_INVALID_ARGUMENT, "the address is not one of the client's");
    }
    return rv != 0 ? rv : tell(client, CL_FORGET, oc_span_str(node_id), addr, opt, err);
}

int ocache_cluster_keep_values(struct ocache_client *client, const char *address,
                               const char *node_id, const struct ocache_options *opt,
                               struct ocache_error *err) {
    uint8_t request[1024]; /* the most that a node accepts */
    struct oc_pb_writer pb = oc_pb_writer(request, sizeof request);
    size_t addr = find_address(client, address);
    int rv = cl_refuse_on_loop(client, err);

    if (rv != 0) {
        return rv;
    }
    if (address == NULL || address[0] == 0 ||
        (addr == SIZE_MAX && ocache_client_mode(client) != OCACHE_MODE_CLUSTER) ||
        oc_pb_bytes_opt_size(1, oc_span_str(node_id)) > sizeof request) {
        return cl_error_set(err, OCACHE_INVALID_ARGUMENT, "the address or the node id is invalid");
    }
    oc_pb_put_bytes_opt(&pb, 1, oc_span_str(node_id));
    struct cl_waiter w = CL_WAITER_INIT;
    struct cl_op *op = cl_op_new(client, CL_KEEP_VALUES, opt, oc_span_str(address), OC_SPAN_EMPTY,
                                 OC_SPAN_EMPTY, oc_span(request, (size_t)(pb.p - request)));

    if (op != NULL) {
        op->addr = addr;
    }
    rv = ask(op, &w, err);
    cl_waiter_done(&w);
    return rv;
}

int ocache_cluster_leave(struct ocache_client *client, const struct ocache_options *opt,
                         struct ocache_error *err) {
    int rv = cl_refuse_on_loop(client, err);

    if (rv == 0 && client->pool_count != 1) {
        rv = cl_error_set(err, OCACHE_FAILED_PRECONDITION,
                          "to leave the cluster, the client must have exactly one address");
    }
    return rv != 0 ? rv : tell(client, CL_LEAVE, OC_SPAN_EMPTY, 0, opt, err);
}

int ocache_cluster_drain(struct ocache_client *client, const struct ocache_options *opt,
                         struct ocache_error *err) {
    int rv = cl_refuse_on_loop(client, err);

    if (rv == 0 && client->pool_count != 1) {
        rv = cl_error_set(err, OCACHE_FAILED_PRECONDITION,
                          "to drain a node, the client must have exactly one address");
    }
    return rv != 0 ? rv : tell(client, CL_DRAIN, OC_SPAN_EMPTY, 0, opt, err);
}

static int recover(struct ocache_client *client, struct oc_span request,
                   const struct ocache_options *opt, struct ocache_error *err) {
    int rv = cl_refuse_on_loop(client, err);

    if (rv != 0) {
        return rv;
    }
    if (client->pool_count != 1) {
        return cl_error_set(err, OCACHE_FAILED_PRECONDITION,
                            "to recover a cluster, the client must have exactly one address");
    }
    struct cl_waiter w = CL_WAITER_INIT;
    struct cl_op *op =
        cl_op_new(client, CL_RECOVER, opt, OC_SPAN_EMPTY, OC_SPAN_EMPTY, OC_SPAN_EMPTY, request);

    if (op != NULL) {
        op->addr = 0;
    }
    rv = ask(op, &w, err);
    cl_waiter_done(&w);
    return rv;
}

int ocache_cluster_recover(struct ocache_client *client, const struct ocache_options *opt,
                           struct ocache_error *err) {
    return recover(client, OC_SPAN_EMPTY, opt, err);
}

int ocache_cluster_recover_keeping_values(struct ocache_client *client,
                                          const struct ocache_options *opt,
                                          struct ocache_error *err) {
    return recover(client, OC_SPAN_LIT("\x08\x01"), opt, err); /* keep_values = true */
}

static int ask_node(struct ocache_client *client, enum cl_kind kind, const char *address,
                    const struct ocache_options *opt, struct cl_waiter *w,
                    struct ocache_error *err) {
    int rv = cl_refuse_on_loop(client, err);

    if (rv != 0) {
        return rv;
    }
    struct cl_op *op = cl_op_new(client, kind, opt, oc_span_str(address != NULL ? address : ""),
                                 OC_SPAN_EMPTY, OC_SPAN_EMPTY, OC_SPAN_EMPTY);

    if (op != NULL) {
        op->addr = find_address(client, address);
    }
    return ask(op, w, err);
}

int ocache_topology_get_at(struct ocache_client *client, const char *address,
                           const struct ocache_options *opt, struct ocache_topology **ret,
                           struct ocache_error *err) {
    struct cl_waiter w = CL_WAITER_INIT;
    int rv = ask_node(client, CL_TOPOLOGY, address, opt, &w, err);

    if (rv == 0) {
        *ret = w.topology;
    }
    cl_waiter_done(&w);
    return rv;
}

int ocache_replication_get(struct ocache_client *client, const char *address,
                           const struct ocache_options *opt, struct ocache_replication **ret,
                           struct ocache_error *err) {
    struct cl_waiter w = CL_WAITER_INIT;
    int rv = ask_node(client, CL_REPLICATION, address, opt, &w, err);

    if (rv == 0) {
        *ret = (void *)OC_TAKE(w.value);
    }
    cl_waiter_done(&w);
    return rv;
}

int ocache_node_info_get(struct ocache_client *client, const char *address,
                         const struct ocache_options *opt, struct ocache_node_info *ret,
                         struct ocache_error *err) {
    struct cl_waiter w = CL_WAITER_INIT;
    int rv = ask_node(client, CL_INFO, address, opt, &w, err);
    const uint64_t *n = w.numbers; /* InfoResponse has the struct's order */

    if (rv == 0) {
        *ret = (struct ocache_node_info){"", n[0], n[1], n[2], n[3], n[4], n[5], n[6], n[7]};
        (void)snprintf(ret->version, sizeof ret->version, "%.*s", (int)w.value_len,
                       w.value != NULL ? (const char *)w.value : "");
    }
    free(w.value);
    cl_waiter_done(&w);
    return rv;
}
