/* The catalog's messages: a valid exchange, and one fault at a time in requests and replies. */
#include "catalog_test.h"
#include "kv/cluster/catalog_wire.h"

#define PLACEMENT 77u
#define HOSTED    0x7fffu
#define KEYS      3u

enum { HOST, OWNER, REQUESTER, STRANGER };

static struct oc_kv_uuid uuids[4];
static struct oc_kv_directory dir;
static struct oc_kv_candidates cache;
static struct oc_kv_host host;
static uint8_t lengths[OC_KV_BATCH_KEYS + 1];
static uint8_t hashes[OC_KV_BATCH_KEYS + 1];
static uint64_t ids[KEYS];
static uint64_t sequences[] = {5, 0, 7};
static const struct oc_kv_update update = {1, 0, true, KEYS, ids, sequences, NULL};
static struct oc_kv_sync_request sync_request;
static Orbitkv__V1__SyncInventoryResponse sync_reply;
static struct oc_kv_locate_request locate_request;
static struct oc_kv_locate_reply locate_reply;

static bool is_member(void *arg, const struct oc_kv_uuid *incarnation) {
    (void)arg;
    return !oc_kv_uuid_equal(incarnation, &uuids[STRANGER]);
}

/* Makes both requests valid. */
static void reset_requests(void) {
    static struct oc_kv_batch batch;

    host = (struct oc_kv_host){&dir, PLACEMENT, &uuids[HOST], is_member, NULL};
    batch = (struct oc_kv_batch){.keys = {lengths, hashes, KEYS}};
    memset(lengths, 1, sizeof lengths);
    for (uint8_t i = 0; i < KEYS; i++) {
        hashes[i] = i;
        ids[i] = oc_kv_id(oc_kv_id_seed(&batch.ns), oc_span(&hashes[i], 1));
        batch.shards |= oc_kv_shard_bit(ids[i]);
    }
    oc_kv_sync_request_init(&sync_request,
                            &(struct oc_kv_envelope){PLACEMENT, &uuids[OWNER], &uuids[HOST]},
                            batch.shards, &update);
    oc_kv_locate_request_init(&locate_request,
                              &(struct oc_kv_envelope){PLACEMENT, &uuids[REQUESTER], &uuids[HOST]},
                              &batch);
}

static int set_up(void **state) {
    (void)state;
    for (unsigned i = 0; i < OC_ARRAY_LEN(uuids); i++) {
        uuids[i] = uuid_of(i);
    }
    oc_kv_directory_init(&dir, HOSTED, 1 << 20, 1);
    reset_requests();
    return oc_kv_candidates_init(&cache, 4096, 1);
}

static int tear_down(void **state) {
    (void)state;
    oc_kv_candidates_done(&cache);
    oc_kv_directory_done(&dir);
    return 0;
}

static int serve_sync(void) {
    return oc_kv_host_sync(&host, &sync_request.message, &sync_reply, NULL);
}

static int serve_locate(void) {
    return oc_kv_host_locate(&host, &locate_request.message, &locate_reply, NULL);
}

static int read_locate_reply(void) {
    return oc_kv_locate_reply_read(&locate_reply.message, ids, KEYS, &cache, 0);
}

static void test_rows_follow_the_keys_and_unknown_features_are_ignored(void **state) {
    struct oc_kv_ack ack;

    (void)state;
    sync_request.message.features = UINT64_MAX;
    locate_request.message.features = UINT64_MAX;
    assert_int_equal(serve_sync(), 0);
    assert_int_equal(oc_kv_sync_reply_read(&sync_reply, &update, &ack), 0);
    assert_int_equal(serve_locate(), 0);
    assert_int_equal(locate_reply.message.owners.len, sizeof uuids[OWNER]);
    assert_int_equal(read_locate_reply(), 0);
    assert_null(oc_kv_candidates_find(&cache, ids[1], 0));
    for (size_t i = 0; i < KEYS; i += 2) {
        const struct oc_kv_candidate expected = {uuids[OWNER], sequences[i]};

        assert_int_equal(oc_kv_candidates_find(&cache, ids[i], 0)->count, 1);
        assert_memory_equal(oc_kv_candidates_find(&cache, ids[i], 0)->candidates, &expected,
                            sizeof expected);
    }
    locate_request.message.requester.data = uuids[OWNER].bytes;
    assert_int_equal(serve_locate(), 0);
    assert_int_equal(locate_reply.message.n_sequences, 0);
}

#define REFUSED(serve, fault, code)                                                                \
    (reset_requests(), (fault), assert_int_equal(serve(), code),                                   \
     assert_int_equal(dir.owners_by_incarnation.count, 0))

/* The faults are in the last route, so every route must be checked. */
#define REFUSES_BAD_ROUTES(serve, m)                                                               \
    REFUSED(serve, (m)->version = OC_KV_PEER_VERSION + 1, OC_E_PRECONDITION);                      \
    REFUSED(serve, host.incarnation = NULL, OC_E_PRECONDITION);                                    \
    REFUSED(serve, (m)->routes[(m)->n_routes - 1]->placement++, OC_E_PRECONDITION);                \
    REFUSED(serve, (m)->routes[(m)->n_routes - 1]->incarnation.data = uuids[OWNER].bytes,          \
            OC_E_PRECONDITION);                                                                    \
    REFUSED(serve, (m)->routes[(m)->n_routes - 1]->shard = 15, OC_E_PRECONDITION);                 \
    REFUSED(serve, (m)->routes[(m)->n_routes - 1]->shard = 16, OC_E_INVALID);                      \
    REFUSED(serve, (m)->n_routes--, OC_E_INVALID);                                                 \
    REFUSED(serve, (m)->n_routes = 0, OC_E_INVALID)

static void test_bad_updates_are_refused(void **state) {
    Orbitkv__V1__SyncInventoryRequest *m = &sync_request.message;

    (void)state;
    REFUSES_BAD_ROUTES(serve_sync, m);
    REFUSED(serve_sync, m->owner.len--, OC_E_INVALID);
    REFUSED(serve_sync, m->n_sequences--, OC_E_INVALID);
    uint8_t tenants[KEYS] = {0, 1, 64};
    REFUSED(serve_sync, (m->tenants = (ProtobufCBinaryData){KEYS - 1, tenants}), OC_E_INVALID);
    REFUSED(serve_sync, (m->tenants = (ProtobufCBinaryData){KEYS, tenants}), OC_E_INVALID);
    REFUSED(serve_sync, m->owner.data = uuids[STRANGER].bytes, OC_E_PRECONDITION);
    REFUSED(serve_sync, m->owner.data = uuids[HOST].bytes, OC_E_PRECONDITION);
}

static void test_bad_lookups_are_refused(void **state) {
    Orbitkv__V1__LocateBlocksRequest *m = &locate_request.message;

    (void)state;
    REFUSES_BAD_ROUTES(serve_locate, m);
    REFUSED(serve_locate, m->requester.len = 0, OC_E_INVALID);
    REFUSED(serve_locate, m->namespace_digest.len--, OC_E_INVALID);
    REFUSED(serve_locate, m->hashes.len--, OC_E_INVALID);
    REFUSED(serve_locate, (lengths[0] = 0, m->hashes.len--), OC_E_INVALID);
    REFUSED(serve_locate, m->lengths.len = m->hashes.len = 0, OC_E_INVALID);
    REFUSED(serve_locate, m->lengths.len = m->hashes.len = OC_KV_BATCH_KEYS + 1, OC_E_INVALID);
    REFUSED(serve_locate, m->lengths.len = m->hashes.len = OC_KV_BATCH_KEYS, OC_OK);
}

#define BAD_ROWS(fault)                                                                            \
    (assert_int_equal(serve_locate(), 0), (fault),                                                 \
     assert_int_equal(read_locate_reply(), OC_E_INTERNAL), assert_int_equal(cache.position, 0))
#define BAD_ACK(fault)                                                                             \
    (assert_int_equal(serve_sync(), 0), (fault),                                                   \
     assert_int_equal(oc_kv_sync_reply_read(&sync_reply, &update, &ack), OC_E_INTERNAL))

static void test_bad_replies_are_not_used(void **state) {
    Orbitkv__V1__LocateBlocksResponse *m = &locate_reply.message;
    struct oc_kv_ack ack;

    (void)state;
    BAD_ACK(sync_reply.version = OC_KV_PEER_VERSION + 1);
    BAD_ACK(sync_reply.generation++);
    BAD_ACK(sync_reply.index++);
    BAD_ACK(sync_reply.has_room = true);
    BAD_ROWS(m->version = OC_KV_PEER_VERSION + 1);
    BAD_ROWS(m->counts.len--);
    BAD_ROWS(m->counts.data[1]++);
    BAD_ROWS(m->owners.len++);
    BAD_ROWS(m->n_sequences--);
    BAD_ROWS(m->owner_indexes[1]++);
    BAD_ROWS(m->sequences[1] = 0);
}

int main(void) {
#define TEST(fn) cmocka_unit_test_setup_teardown(fn, set_up, tear_down)
    const struct CMUnitTest tests[] = {
        TEST(test_rows_follow_the_keys_and_unknown_features_are_ignored),
        TEST(test_bad_updates_are_refused),
        TEST(test_bad_lookups_are_refused),
        TEST(test_bad_replies_are_not_used),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
