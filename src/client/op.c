/* Operations: from submission to their one end. An operation makes another call when the last one
 * could not have had any effect that matters (see should_repeat). */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "client/client_internal.h"

static void op_try(struct cl_op *op);

static const char *path_of(const struct cl_op *op) {
    if (op->path != NULL) {
        return op->path;
    }
    switch (op->kind) {
    case CL_PUT:
        return op->opt.force_stream || op->value.len > CL_UNARY_MAX
                   ? "/cache.CacheService/Put"
                   : "/cache.CacheService/PutObject";
    case CL_PUT_STREAM:
        return "/cache.CacheService/Put";
    case CL_GET:
    case CL_GET_STREAM:
        return "/cache.CacheService/Get";
    case CL_DELETE:
        return "/cache.CacheService/Delete";
    case CL_LIST:
        return "/cache.CacheService/List";
    case CL_LIST_VALUES:
        return "/cache.CacheService/ListWithValues";
    case CL_MULTI_GET:
        return "/ocache.v1.Objects/MultiGet";
    case CL_DELETE_PREFIX:
        return "/ocache.v1.Objects/DeletePrefix";
    case CL_STAT:
        return "/ocache.v1.Objects/Stat";
    case CL_FORGET:
        return "/ocache.v1.Cluster/Forget";
    case CL_KEEP_VALUES:
        return "/ocache.v1.Cluster/KeepValues";
    case CL_LEAVE:
        return "/ocache.v1.Cluster/Leave";
    case CL_RECOVER:
        return "/ocache.v1.Cluster/Recover";
    case CL_DRAIN:
        return "/ocache.v1.Cluster/Drain";
    case CL_REPLICATION:
        return "/ocache.v1.Cluster/GetReplication";
    case CL_INFO:
        return "/ocache.v1.Objects/Info";
    default:
        return "/cache.CacheService/GetTopology";
    }
}

static bool is_short(enum cl_kind kind, size_t value_len) {
    switch (kind) {
    case CL_PUT:
        return value_len <= CL_UNARY_MAX;
    case CL_PUT_STREAM:
    case CL_GET:
    case CL_GET_STREAM:
    case CL_MULTI_GET:
    case CL_GET_BATCH:
        return false;
    default:
        return true;
    }
}

/* ---- life ---- */

static struct oc_span copy_string(struct cl_op *op, size_t *at, struct oc_span s) {
    uint8_t *p = op->strings + *at;

    if (s.len > 0) {
        memcpy(p, s.p, s.len);
    }
    *at += s.len;
    return oc_span(p, s.len);
}

struct cl_op *cl_op_new(struct ocache_client *client, enum cl_kind kind,
                        const struct ocache_options *opt, struct oc_span key,
                        struct oc_span start_key, struct oc_span token, struct oc_span value) {
    size_t strings, total, at = 0;

    OC_MAGIC_CHECK(client, CL_CLIENT_MAGIC);
    if (!oc_add_ok(key.len, start_key.len, &strings) || !oc_add_ok(strings, token.len, &strings) ||
        !oc_add_ok(strings, sizeof(struct cl_op), &total)) {
        return NULL;
    }
    struct cl_op *op = malloc(total);
    if (op == NULL) {
        return NULL;
    }
    memset(op, 0, sizeof *op);
    op->magic = CL_OP_MAGIC;
    op->kind = kind;
    op->client = client;
    op->addr = SIZE_MAX;
    op->key = copy_string(op, &at, key);
    op->start_key = copy_string(op, &at, start_key);
    op->token = copy_string(op, &at, token);
    if (opt != NULL) {
        op->opt = *opt;
    }
    op->value = value;
    if (op->opt.deadline_ms == 0) {
        op->stall_watched = !is_short(kind, value.len);
        op->opt.deadline_ms = op->stall_watched ? OCACHE_NO_DEADLINE : client->cfg.deadline_ms;
    }
    oc_list_init(&op->link);
    oc_list_init(&op->parked);
    oc_pb_stream_init(&op->pb, &cl_get_pb, op);
    op->id = atomic_fetch_add_explicit(&client->next_id, 1, memory_order_relaxed);
    return op;
}

static void op_free(struct cl_op *op) {
    struct ocache_client *client = op->client;

    if (!oc_list_empty(&op->link)) {
        oc_list_remove(&op->link);
        client->op_count--;
        if (op->stall_watched) {
            cl_stall_watch(client, -1);
        }
    }
    cl_held_drop(op);
    cl_feed_done(&op->feed);
    oc_pb_stream_done(&op->pb);
    oc_buf_done(&op->request);
    free(op->items);
    free(op->gathered);
    ocache_list_free(op->list);
    ocache_topology_free(op->topology);
    op->magic = 0;
    free(op);
}

/* What only some kinds report. */
static void fill_result(struct cl_op *op) {
    if (op->kind == CL_STAT) {
        op->result.info = (struct ocache_object_info){.value_length = op->numbers[0],
                                                      .version = op->numbers[1],
                                                      .expires_at_s = (int64_t)op->numbers[2]};
    } else if (op->kind == CL_DELETE_PREFIX) {
        op->result.deleted = op->numbers[0];
    } else if (op->path != NULL) {
        op->result.info.version = op->numbers[0];
    }
    op->result.items = op->items;
    /* The values lie one after another, in memory that has moved while it grew. */
    for (size_t i = 0, at = 0; op->kind == CL_GET_BATCH && i < op->item_count; i++) {
        op->items[i].data = op->gathered + at;
        at += op->items[i].len;
    }
}

static void op_finish(struct cl_op *op) {
    if (op->result.code == OCACHE_OK) {
        op->message[0] = 0;
        op->result.value = op->gathered;
        op->result.value_len = op->gathered_len;
        op->result.list = op->list;
        op->result.topology = op->topology;
        fill_result(op);
    }
    cl_failover_advise(op);
    op->result.message = op->message;
    op->done(op->user, &op->result);
    op_free(op);
}

void cl_op_set_end(struct cl_op *op, int code, struct oc_span text) {
    op->result.code = code;
    (void)snprintf(op->message, sizeof op->message, "%.*s",
                   (int)(text.len < sizeof op->message ? text.len : sizeof op->message - 1),
                   (const char *)(text.len == 0 ? (const void *)"" : text.p));
    if (code != OCACHE_OK && op->message[0] == 0) {
        (void)snprintf(op->message, sizeof op->message, "%s", ocache_strerror(code));
    }
}

static void on_finish_letter(struct oc_letter *letter) {
    op_finish(OC_CONTAINER(letter, struct cl_op, letter));
}

/* For ends that are found while the operation is being started: `done` must not run inside of that.
 */
static void finish_later(struct cl_op *op, int code, const char *text) {
    cl_op_set_end(op, code, oc_span_str(text));
    op->letter.fn = on_finish_letter;
    oc_loop_post(op->client->loop, &op->letter);
}

/* ---- calls ---- */

/* Two, or one for each node of a cluster. An operation for one certain node has two. */
static size_t tries_of(const struct cl_op *op) {
    size_t nodes = op->client->cluster.node_count;
    bool by_address = op->kind == CL_TOPOLOGY || op->kind == CL_REPLICATION ||
                      op->kind == CL_INFO || op->kind == CL_KEEP_VALUES;
    bool pinned = op->addr != SIZE_MAX || (by_address && op->key.len > 0);

    return pinned || nodes < 2 ? 2 : nodes < CL_TRIES ? nodes : CL_TRIES;
}

/* A node that has missed a rotation rejects a token that the others accept. */
static bool is_rejected_by_member(const struct cl_op *op, int code) {
    return code == OC_E_UNAUTHENTICATED && op->client->cluster.node_count > 1 &&
           op->addr == SIZE_MAX && !op->fed;
}

/* `delivered` covers reads; a put from memory or a deletion leaves the same behind when it is done
 * twice. For the others the second time would answer something else than the first. */
static bool should_repeat(const struct cl_op *op, const struct oc_client_call *call, int code) {
    if (op->tries >= tries_of(op) || op->delivered || op->internal || op->client->freeing) {
        return false;
    }
    if (code != OC_E_UNAVAILABLE) {
        return is_rejected_by_member(op, code);
    }
    switch (op->kind) {
    case CL_PUT:
    case CL_DELETE:
    case CL_CHANGE:
    case CL_CHANGE_BATCH:
        /* With replicas, a write that failed may have been read, and replaced since. A condition
         * would fail because of the first try. A node that was given up early may only pause, and
         * then still has the first. */
        return oc_client_call_unprocessed(call) ||
               oc_client_call_header(call, "x-not-started").len > 0 ||
               (op->tries == 1 && !op->client->cluster.replicated && !op->conditional &&
                !(op->pool->had_short_wait && oc_client_call_abandoned(call)));
    case CL_PUT_STREAM:
        return !op->fed && oc_client_call_unprocessed(call);
    case CL_DELETE_PREFIX: /* what is deleted already would not be counted */
        return op->dry_run || oc_client_call_unprocessed(call);
    case CL_FORGET: /* there would be none of this id */
    case CL_LEAVE:  /* it may have been started again since */
        return oc_client_call_unprocessed(call) || oc_client_call_answered(call);
    default:
        return true;
    }
}

/* A Go node does not have ocache.v1.Objects, but any of our nodes serves it for the whole ring. */
static bool should_pass_over(const struct cl_op *op, int code) {
    return code == OC_E_UNIMPLEMENTED && !op->delivered && !op->fed && !op->client->freeing &&
           op->passed_over < op->client->cluster.node_count &&
           (op->kind == CL_MULTI_GET || op->kind == CL_DELETE_PREFIX || op->kind == CL_STAT ||
            op->path != NULL);
}

/* Nothing of the first call's answer may show in the second's. */
static void forget_answer(struct cl_op *op) {
    op->gathered_len = 0;
    op->put_offset = 0;
    op->items_done = 0;
    op->item_left = 0;
    op->answered = false;
    op->result.code = OCACHE_OK;
    ocache_list_free(OC_TAKE(op->list));
    ocache_topology_free(OC_TAKE(op->topology));
    memset(op->numbers, 0, sizeof op->numbers);
}

static void on_started(struct oc_client_call *call) {
    struct cl_op *op = oc_client_call_user(call);

    op->progress_ns = oc_loop_now(op->client->loop).mono_ns;
    if (op->kind == CL_PUT_STREAM) {
        op->begin_feed(op);
    }
}

static void on_writable(struct oc_client_call *call) {
    cl_request_writable(oc_client_call_user(call));
}

static bool answers_in_pieces(const struct cl_op *op) {
    return op->kind == CL_GET || op->kind == CL_GET_STREAM || op->kind == CL_MULTI_GET;
}

/* A node's own reason, such as a missing majority, says more than a later failure to connect. */
static struct oc_span best_reason(struct cl_op *op, const struct oc_client_call *call,
                                  struct oc_span message) {
    if (oc_client_call_answered(call) && message.len > 0) {
        (void)snprintf(op->reason, sizeof op->reason, "%.*s", (int)message.len,
                       (const char *)message.p);
        return message;
    }
    return op->reason[0] != 0 && oc_client_call_unprocessed(call) ? oc_span_str(op->reason)
                                                                  : message;
}

static void on_closed(struct oc_client_call *call, int code, struct oc_span message) {
    struct cl_op *op = oc_client_call_user(call);

    OC_MAGIC_CHECK(op, CL_OP_MAGIC);
    op->call = NULL;
    if (!op->internal) {
        cl_cluster_epoch_seen(op->client, op, oc_client_call_header(call, "x-ring-epoch"));
    }
    if (op->kind == CL_TOPOLOGY && code == 0) {
        op->client->cluster.fails_over = oc_client_call_header(call, "x-failover").len > 0;
    }
    if (op->pool->target[0] != 0 && oc_client_call_answered(call)) {
        op->client->cluster.reached = true;
    }
    if (code == OC_E_UNAVAILABLE) {
        cl_failover_note(op, oc_client_call_answered(call));
        message = best_reason(op, call, message);
    } else if (is_rejected_by_member(op, code)) {
        cl_failover_note(op, true);
    }
    if (op->forced_code != 0) {
        cl_op_set_end(op, op->forced_code, oc_span_str(op->forced_text));
    } else if (should_pass_over(op, code)) {
        op->passed_over++;
        forget_answer(op);
        op_try(op);
        return;
    } else if (should_repeat(op, call, code)) {
        forget_answer(op);
        if (op->tries > 1 || code != OC_E_UNAVAILABLE || !cl_cluster_park(op)) {
            op_try(op);
        }
        return;
    } else if (code == 0 && !op->answered && !answers_in_pieces(op)) {
        cl_op_set_end(op, OCACHE_INTERNAL, OC_SPAN_LIT("the server sent no response message"));
    } else if (code != 0 || op->result.code == OCACHE_OK) {
        cl_op_set_end(op, -code, message); /* else the response message itself told of a failure */
    }
    if (op->result.code == OCACHE_OK && op->items_done != op->item_count) {
        cl_op_set_end(op, OCACHE_INTERNAL, OC_SPAN_LIT("the server left keys unanswered"));
    }
    op_finish(op);
}

static const struct oc_client_events unary_events = {
    .started = on_started,
    .message = cl_on_message,
    .writable = on_writable,
    .closed = on_closed,
};

static const struct oc_client_events get_events = {
    .started = on_started,
    .piece = cl_on_piece,
    .closed = on_closed,
};

static const struct oc_client_events multi_events = {
    .started = on_started,
    .piece = cl_on_multi_piece,
    .closed = on_closed,
};

static const struct oc_client_events *events_of(const struct cl_op *op) {
    return op->kind == CL_MULTI_GET ? &multi_events
           : answers_in_pieces(op)  ? &get_events
                                    : &unary_events;
}

/* A stream does not tell how long it will be, and the node may have no room for so much. Returns
 * how many there are; the text of the length goes to `digits`. */
static size_t metadata_of(const struct cl_op *op, struct oc_metadata md[3], char digits[24]) {
    size_t n = 0;

    if (op->pool->target[0] != 0) {
        md[n++] = (struct oc_metadata){OC_TARGET_HEADER, oc_span_str(op->pool->target)};
    }
    if (op->allow_partial) {
        md[n++] = (struct oc_metadata){"x-allow-partial", OC_SPAN_LIT("true")};
    }
    bool streamed = op->kind == CL_PUT && (op->opt.force_stream || op->value.len > CL_UNARY_MAX);
    unsigned long long bytes = streamed ? op->value.len : op->expected_bytes;
    if (bytes > 0) {
        int len = snprintf(digits, 24, "%llu", bytes);

        md[n++] = (struct oc_metadata){"x-value-bytes", oc_span(digits, (size_t)len)};
    }
    return n;
}

static void op_try(struct cl_op *op) {
    struct oc_metadata md[3];
    char digits[24];
    uint64_t deadline_ms = op->opt.deadline_ms == OCACHE_NO_DEADLINE ? 0 : op->opt.deadline_ms;

    op->tries++;
    op->try_ns = oc_loop_now(op->client->loop).mono_ns;
    if (deadline_ms != 0) {
        uint64_t gone_ms = (oc_loop_now(op->client->loop).mono_ns - op->begun_ns) / OC_NS_PER_MS;

        if (gone_ms >= deadline_ms) {
            finish_later(op, OCACHE_DEADLINE_EXCEEDED, "deadline exceeded");
            return;
        }
        deadline_ms -= gone_ms;
    }
    struct oc_channel *channel = cl_channel_pick(op->client, op);
    if (channel == NULL) {
        finish_later(op, OCACHE_UNAVAILABLE, "no node can be reached");
        return;
    }
    op->channel = channel;
    int rv = oc_client_call_new(channel, path_of(op), events_of(op), op, deadline_ms, md,
                                metadata_of(op, md, digits), &op->call);
    if (rv != 0) {
        finish_later(op, -rv, "too many operations in flight");
        return;
    }
    if (!cl_request_send(op)) {
        cl_op_abort(op, OCACHE_RESOURCE_EXHAUSTED, "out of memory");
    }
}

static void op_begin(struct cl_op *op) {
    struct ocache_client *client = op->client;

    if (client->freeing) {
        finish_later(op, OCACHE_CANCELLED, "the client is being freed");
        return;
    }
    if (op->refusal != NULL) {
        finish_later(op, OCACHE_INVALID_ARGUMENT, op->refusal);
        return;
    }
    if (!oc_utf8_valid(op->key) || !oc_utf8_valid(op->start_key) || !oc_utf8_valid(op->token)) {
        finish_later(op, OCACHE_INVALID_ARGUMENT, "key is not valid UTF-8");
        return;
    }
    op->begun_ns = op->progress_ns = oc_loop_now(client->loop).mono_ns;
    oc_list_push_back(&client->buckets[op->id % CL_BUCKETS], &op->link);
    client->op_count++;
    if (op->stall_watched) {
        cl_stall_watch(client, 1);
    }
    op_try(op);
}

static void on_begin_letter(struct oc_letter *letter) {
    op_begin(OC_CONTAINER(letter, struct cl_op, letter));
}

uint64_t cl_op_submit(struct cl_op *op) {
    uint64_t id = op->id;

    if (oc_loop_current() == op->client->loop) {
        op_begin(op);
    } else {
        op->letter.fn = on_begin_letter;
        oc_loop_post(op->client->loop, &op->letter);
    }
    return id;
}

uint64_t cl_op_start(struct cl_op *op, ocache_done_fn done, void *user) {
    if (op == NULL) {
        return 0;
    }
    op->done = done;
    op->user = user;
    return cl_op_submit(op);
}

struct cl_op *cl_op_find(struct ocache_client *client, uint64_t id) {
    oc_list_each (it, &client->buckets[id % CL_BUCKETS]) {
        struct cl_op *op = OC_CONTAINER(it, struct cl_op, link);

        if (op->id == id) {
            return op;
        }
    }
    return NULL;
}

void cl_op_abort(struct cl_op *op, int ocache_code, const char *text) {
    if (op->call != NULL && op->forced_code == 0) {
        op->forced_code = ocache_code;
        op->forced_text = text;
        oc_client_call_cancel(op->call); /* `closed` follows */
    } else if (cl_cluster_unpark(op)) {
        finish_later(op, ocache_code, text);
    }
}

void cl_op_resume(struct cl_op *op) {
    op_try(op);
}

void cl_op_end(struct cl_op *op, int ocache_code, const char *text) {
    cl_op_set_end(op, ocache_code, oc_span_str(text));
    op_finish(op);
}

/* ---- cancelling and resuming by number ---- */

struct nudge {
    struct oc_letter letter;
    struct ocache_client *client;
    uint64_t id; /* 0: all */
    bool cancel;
    size_t consumed; /* bytes of a paced get */
};

static void nudge_all(struct ocache_client *client) {
    for (size_t i = 0; i < CL_BUCKETS; i++) {
        oc_list_each (it, &client->buckets[i]) {
            cl_op_abort(OC_CONTAINER(it, struct cl_op, link), OCACHE_CANCELLED, "cancelled");
        }
    }
}

static void on_nudge(struct oc_letter *letter) {
    struct nudge *n = OC_CONTAINER(letter, struct nudge, letter);
    struct cl_op *op = n->id == 0 ? NULL : cl_op_find(n->client, n->id);

    if (n->id == 0) {
        nudge_all(n->client);
    } else if (op != NULL && n->cancel) {
        cl_op_abort(op, OCACHE_CANCELLED, "cancelled");
    } else if (op != NULL && op->kind == CL_PUT_STREAM && op->read != NULL) {
        cl_read_more(op);
    } else if (op != NULL && op->call != NULL && op->write != NULL &&
               n->consumed <= op->unconsumed) {
        op->unconsumed -= n->consumed;
        oc_client_call_consumed(op->call, n->consumed);
    }
    free(n);
}

static int nudge(struct ocache_client *client, uint64_t id, bool cancel, size_t consumed) {
    struct nudge *n = malloc(sizeof *n);

    OC_MAGIC_CHECK(client, CL_CLIENT_MAGIC);
    if (n == NULL) {
        return OCACHE_RESOURCE_EXHAUSTED;
    }
    *n = (struct nudge){
        .letter.fn = on_nudge, .client = client, .id = id, .cancel = cancel, .consumed = consumed};
    oc_loop_post(client->loop, &n->letter);
    return 0;
}

int ocache_cancel(struct ocache_client *client, uint64_t op) {
    return op == 0 ? 0 : nudge(client, op, true, 0);
}

int ocache_cancel_all(struct ocache_client *client) {
    return nudge(client, 0, true, 0);
}

int ocache_resume(struct ocache_client *client, uint64_t op) {
    return op == 0 ? 0 : nudge(client, op, false, 0);
}

int ocache_consumed(struct ocache_client *client, uint64_t op, size_t bytes) {
    return op == 0 ? 0 : nudge(client, op, false, bytes);
}
