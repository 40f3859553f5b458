/* Requests are built on the stack, and replies are unpacked into an arena. */
#include "etcd/wire.h"

#include "base/check.h"
#include "proto/etcd.pb-c.h"

#define TOKEN_BYTES_MAX 8192u /* a JWT has a few hundred */

const char *oc_etcd_path(enum oc_etcd_method method) {
    static const char *const paths[] = {
        [OC_ETCD_TXN] = "/etcdserverpb.KV/Txn",
        [OC_ETCD_GRANT] = "/etcdserverpb.Lease/LeaseGrant",
        [OC_ETCD_KEEP_ALIVE] = "/etcdserverpb.Lease/LeaseKeepAlive",
        [OC_ETCD_REVOKE] = "/etcdserverpb.Lease/LeaseRevoke",
        [OC_ETCD_WATCH] = "/etcdserverpb.Watch/Watch",
    };

    return paths[method];
}

static ProtobufCBinaryData to_bytes(struct oc_span s) {
    return (ProtobufCBinaryData){s.len, (uint8_t *)s.p};
}

static struct oc_span to_span(ProtobufCBinaryData b) {
    return oc_span(b.data, b.len);
}

static int pack(const ProtobufCMessage *message, struct oc_buf *out) {
    int rv = oc_buf_reserve(out, protobuf_c_message_get_packed_size(message) + 1);

    if (rv == 0) {
        out->len += protobuf_c_message_pack(message, out->data + out->len);
    }
    return rv;
}

static int encode_txn(const struct oc_etcd_request *r, struct oc_buf *out) {
    Etcd__Compare guards[OC_ETCD_TXN_MAX];
    Etcd__Compare *guard_list[OC_ETCD_TXN_MAX];
    Etcd__PutRequest puts[OC_ETCD_TXN_MAX];
    Etcd__RangeRequest ranges[OC_ETCD_TXN_MAX];
    Etcd__RequestOp ops[2 * OC_ETCD_TXN_MAX];
    Etcd__RequestOp *op_list[2 * OC_ETCD_TXN_MAX];
    Etcd__TxnRequest txn = ETCD__TXN_REQUEST__INIT;

    OC_CHECK(r->guard_count <= OC_ETCD_TXN_MAX && r->put_count <= OC_ETCD_TXN_MAX &&
             r->range_count <= OC_ETCD_TXN_MAX);
    for (size_t i = 0; i < OC_ARRAY_LEN(ops); i++) {
        etcd__request_op__init(&ops[i]);
        op_list[i] = &ops[i];
    }
    for (size_t i = 0; i < r->guard_count; i++) {
        etcd__compare__init(&guards[i]);
        guards[i].target = ETCD__COMPARE__TARGET__MOD;
        guards[i].key = to_bytes(r->guards[i].key);
        guards[i].operand_case = ETCD__COMPARE__OPERAND_MOD_REVISION;
        guards[i].mod_revision = r->guards[i].mod_revision;
        guard_list[txn.n_compare++] = &guards[i];
    }
    for (size_t i = 0; i < r->put_count; i++) {
        etcd__put_request__init(&puts[i]);
        puts[i].key = to_bytes(r->puts[i].key);
        puts[i].value = to_bytes(r->puts[i].value);
        puts[i].lease = r->puts[i].lease;
        ops[txn.n_success++].put = &puts[i];
    }
    for (size_t i = 0; i < r->range_count; i++) {
        etcd__range_request__init(&ranges[i]);
        ranges[i].key = to_bytes(r->ranges[i].key);
        ranges[i].range_end = to_bytes(r->ranges[i].end);
        ranges[i].limit = r->ranges[i].limit;
        ranges[i].revision = r->ranges[i].revision;
        ops[txn.n_success++].range = &ranges[i];
    }
    txn.compare = guard_list;
    txn.success = op_list;
    return pack(&txn.base, out);
}

static int encode_watch(const struct oc_etcd_range *range, struct oc_buf *out) {
    Etcd__WatchRequest__Create create = ETCD__WATCH_REQUEST__CREATE__INIT;
    Etcd__WatchRequest watch = ETCD__WATCH_REQUEST__INIT;

    create.key = to_bytes(range->key);
    create.range_end = to_bytes(range->end);
    create.start_revision = range->revision;
    watch.create = &create;
    return pack(&watch.base, out);
}

int oc_etcd_encode(const struct oc_etcd_request *request, struct oc_buf *out) {
    Etcd__GrantRequest grant = ETCD__GRANT_REQUEST__INIT;
    Etcd__LeaseRequest lease = ETCD__LEASE_REQUEST__INIT;

    switch (request->method) {
    case OC_ETCD_TXN:
        return encode_txn(request, out);
    case OC_ETCD_WATCH:
        return encode_watch(&request->ranges[0], out);
    case OC_ETCD_GRANT:
        grant.id = request->lease;
        grant.ttl = request->ttl_s;
        return pack(&grant.base, out);
    default:
        lease.id = request->lease;
        return pack(&lease.base, out);
    }
}

static void *arena_alloc(void *arena, size_t len) {
    return oc_arena_alloc(arena, len);
}

static void arena_keep(void *arena, void *p) {
    (void)arena;
    (void)p;
}

static void *unpack(const ProtobufCMessageDescriptor *type, struct oc_span message,
                    struct oc_arena *arena) {
    ProtobufCAllocator allocator = {arena_alloc, arena_keep, arena};

    return message.len > 0 ? protobuf_c_message_unpack(type, &allocator, message.len, message.p)
                           : NULL;
}

static bool read_header(const Etcd__Header *header, struct oc_etcd_reply *reply) {
    if (header == NULL || header->cluster_id == 0 || header->revision < 0 ||
        header->revision == INT64_MAX) {
        return false;
    }
    reply->cluster_id = header->cluster_id;
    reply->revision = header->revision;
    return true;
}

static bool read_kv(const Etcd__KeyValue *kv, bool deleted, struct oc_etcd_kv *ret) {
    if (kv == NULL || kv->mod_revision <= 0) {
        return false;
    }
    *ret = (struct oc_etcd_kv){to_span(kv->key), to_span(kv->value), kv->lease, kv->mod_revision,
                               deleted};
    return true;
}

static bool decode_txn(const Etcd__TxnResponse *txn, struct oc_arena *arena,
                       struct oc_etcd_reply *reply) {
    size_t count = 0;

    if (txn == NULL || !read_header(txn->header, reply)) {
        return false;
    }
    for (size_t i = 0; i < txn->n_responses; i++) {
        count += txn->responses[i]->range != NULL ? txn->responses[i]->range->n_kvs : 0;
    }
    struct oc_etcd_kv *kvs = oc_arena_alloc(arena, (count + 1) * sizeof *kvs);
    if (kvs == NULL) {
        return false;
    }
    for (size_t i = 0; i < txn->n_responses; i++) {
        const Etcd__RangeResponse *range = txn->responses[i]->range;

        for (size_t k = 0; range != NULL && k < range->n_kvs; k++) {
            if (!read_kv(range->kvs[k], false, &kvs[reply->kv_count++])) {
                return false;
            }
        }
        reply->more |= range != NULL && range->more;
    }
    reply->kvs = kvs;
    reply->succeeded = txn->succeeded;
    return true;
}

static bool decode_watch(const Etcd__WatchResponse *watch, struct oc_arena *arena,
                         struct oc_etcd_reply *reply) {
    if (watch == NULL) {
        return false;
    }
    if (watch->compact_revision != 0) {
        reply->code = OC_E_RANGE;
        reply->cause = OC_SPAN_LIT("the revision to watch from has been compacted");
        return true;
    }
    if (watch->canceled) {
        reply->code = OC_E_ABORTED;
        reply->cause = to_span(watch->cancel_reason);
        return true;
    }
    if (watch->n_events == 0 && watch->header != NULL && watch->header->cluster_id == 0) {
        return true; /* etcd's proxy confirms a Watch itself if it has an equal one open */
    }
    struct oc_etcd_kv *kvs = oc_arena_alloc(arena, (watch->n_events + 1) * sizeof *kvs);
    if (kvs == NULL || !read_header(watch->header, reply)) {
        return false;
    }
    for (size_t i = 0; i < watch->n_events; i++) {
        const Etcd__Event *event = watch->events[i];

        if (!read_kv(event->kv, event->type == ETCD__EVENT__TYPE__DELETE, &kvs[i])) {
            return false;
        }
    }
    reply->kvs = kvs;
    reply->kv_count = watch->n_events;
    return true;
}

static bool decode_lease(const Etcd__LeaseResponse *lease, struct oc_etcd_reply *reply) {
    if (lease == NULL) {
        return false;
    }
    reply->ttl_s = lease->ttl;
    return read_header(lease->header, reply);
}

struct oc_etcd_reply oc_etcd_decode(enum oc_etcd_method method, struct oc_span message,
                                    struct oc_arena *arena) {
    struct oc_etcd_reply reply = {0};
    bool ok;

    if (method == OC_ETCD_TXN) {
        ok = decode_txn(unpack(&etcd__txn_response__descriptor, message, arena), arena, &reply);
    } else if (method == OC_ETCD_WATCH) {
        ok = decode_watch(unpack(&etcd__watch_response__descriptor, message, arena), arena, &reply);
    } else {
        ok = decode_lease(unpack(&etcd__lease_response__descriptor, message, arena), &reply);
    }
    if (!ok) {
        return (struct oc_etcd_reply){.code = OC_E_DATA_LOSS,
                                      .cause = OC_SPAN_LIT("the reply is malformed or too large")};
    }
    return reply;
}

int oc_etcd_encode_login(const char *user, const char *password, struct oc_buf *out) {
    Etcd__AuthenticateRequest login = ETCD__AUTHENTICATE_REQUEST__INIT;

    login.name = to_bytes(oc_span_str(user));
    login.password = to_bytes(oc_span_str(password));
    return pack(&login.base, out);
}

struct oc_span oc_etcd_decode_token(struct oc_span message, struct oc_arena *arena) {
    const Etcd__AuthenticateResponse *reply =
        unpack(&etcd__authenticate_response__descriptor, message, arena);
    bool ok = reply != NULL && reply->token.len <= TOKEN_BYTES_MAX;

    for (size_t i = 0; ok && i < reply->token.len; i++) {
        ok = reply->token.data[i] > ' ' && reply->token.data[i] < 0x7f;
    }
    return ok ? to_span(reply->token) : OC_SPAN_EMPTY;
}
