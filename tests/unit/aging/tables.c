/* Adapters from struct aging_table to each table. One table is open at a time. */
#include "tables.h"

#include "base/hash.h"
#include "base/map.h"
#include "core/evict/ghost.h"
#include "core/kv/block/index.h"
#include "core/kv/catalog/candidates.h"
#include "core/kv/catalog/table.h"
#include "core/kv/shared/memo.h"
#include "store/log/seglog.h"
#include "store/tier/tier.h"

static struct oc_span span_of(const uint64_t *key) {
    return oc_span(key, sizeof *key);
}

/* ---- the general map ---- */

static struct oc_map map;
static uint64_t map_keys[AGING_ENTRIES_MAX];

static void map_open(size_t entries) {
    oc_map_init(&map, entries, entries);
}

static void map_close(void) {
    oc_map_done(&map);
}

static void map_add(uint64_t key, size_t place) {
    map_keys[place] = key;
    OC_CHECK(oc_map_put(&map, span_of(&map_keys[place]), &map_keys[place], NULL) == 0);
}

static void map_remove(uint64_t key, size_t place) {
    OC_CHECK(oc_map_remove(&map, span_of(&key)) == &map_keys[place]);
}

static bool map_has(uint64_t key) {
    return oc_map_find(&map, span_of(&key)) != NULL;
}

/* ---- the object store's memory tier ---- */

static struct oc_tier *tier;

static void tier_open(size_t entries) {
    (void)entries; /* the most entries take a small part of this */
    OC_CHECK(oc_tier_new(16u << 20, 1, &tier) == 0);
}

static void tier_close(void) {
    oc_tier_validate(oc_tier_part_at(tier, 0));
    oc_tier_free(tier);
}

static void tier_add(uint64_t key, size_t place) {
    oc_tier_put(oc_tier_part_at(tier, 0), oc_hash_key(span_of(&key)), span_of(&key), place + 1, 0,
                0, 0, 0, span_of(&key));
}

static void tier_remove(uint64_t key, size_t place) {
    (void)place;
    oc_tier_remove(oc_tier_part_at(tier, 0), oc_hash_key(span_of(&key)), span_of(&key));
}

static bool tier_has(uint64_t key) {
    struct oc_tier_hit hit;

    return oc_tier_peek(oc_tier_part_at(tier, 0), oc_hash_key(span_of(&key)), span_of(&key), &hit);
}

/* ---- the object store's open files, on a disk whose files are only names ---- */

static struct oc_files files;

static int open_name(void *ctx, const char *path, unsigned flags, struct oc_file **ret,
                     struct oc_error *err) {
    (void)path;
    (void)flags;
    (void)err;
    *ret = ctx;
    return 0;
}

static void close_name(struct oc_file *file) {
    (void)file;
}

static void files_open(size_t entries) {
    static const struct oc_disk disk = {.ctx = &files, .open = open_name, .close = close_name};

    OC_CHECK(oc_files_init(&files, &disk, (unsigned)entries) == 0);
}

static void files_close(void) {
    oc_files_done(&files);
}

static void files_add(uint64_t key, size_t place) {
    struct oc_handle *handle;

    OC_CHECK(oc_files_get(&files, OC_KIND_VALUE, key, place, &handle, NULL) == 0);
    oc_handle_put(handle);
}

static void files_remove(uint64_t key, size_t place) {
    (void)place;
    oc_files_forget(&files, OC_KIND_VALUE, key);
}

static bool files_has(uint64_t key) {
    struct oc_handle *handle = oc_files_peek(&files, OC_KIND_VALUE, key);
    bool found = handle != NULL;

    oc_handle_put(handle);
    return found;
}

/* ---- recently evicted keys ---- */

static struct oc_ghost ghost;

static void ghost_open(size_t entries) {
    OC_CHECK(oc_ghost_init(&ghost, 2 * entries) == 0);
}

static void ghost_close(void) {
    oc_ghost_done(&ghost);
}

static void ghost_add(uint64_t key, size_t place) {
    (void)place;
    oc_ghost_note(&ghost, key);
}

static void ghost_remove(uint64_t key, size_t place) {
    (void)place;
    (void)oc_ghost_take(&ghost, key); /* it may be forgotten */
}

static bool ghost_has(uint64_t key) {
    return oc_ghost_has(&ghost, key);
}

/* ---- a KV tier's blocks ---- */

static struct oc_kv_index blocks;
static struct oc_kv_node nodes[AGING_ENTRIES_MAX];

static void blocks_open(size_t entries) {
    (void)entries;
    OC_CHECK(oc_kv_index_init(&blocks));
}

static void blocks_close(void) {
    oc_kv_index_done(&blocks);
}

static void blocks_add(uint64_t key, size_t place) {
    nodes[place].code = key;
    OC_CHECK(oc_kv_index_add(&blocks, &nodes[place]));
}

static void blocks_remove(uint64_t key, size_t place) {
    (void)key;
    oc_kv_index_remove(&blocks, &nodes[place]);
}

static bool blocks_has(uint64_t key) {
    return oc_kv_index_find(&blocks, key) != NULL;
}

/* ---- the catalog's replicas ---- */

static struct oc_kv_records records;
static struct oc_kv_table replicas;

static void replicas_open(size_t entries) {
    records = (struct oc_kv_records){0};
    oc_kv_table_init(&replicas, OC_KV_TABLE_OF_SHARD, &records, entries);
}

static void replicas_close(void) {
    OC_CHECK(replicas.buckets == 1 && !oc_kv_records_release(&records, SIZE_MAX));
}

static void replicas_add(uint64_t key, size_t place) {
    uint32_t replica = oc_kv_records_get(&records);

    (void)place;
    OC_CHECK(replica != 0 && replica <= AGING_ENTRIES_MAX); /* numbers are reused */
    oc_kv_record_at(&records, replica)->id = key;
    oc_kv_table_add(&replicas, replica);
}

static void replicas_remove(uint64_t key, size_t place) {
    uint32_t replica = oc_kv_table_find(&replicas, key);

    (void)place;
    oc_kv_table_remove(&replicas, replica);
    oc_kv_records_put(&records, replica);
}

static bool replicas_has(uint64_t key) {
    return oc_kv_table_find(&replicas, key) != 0;
}

/* ---- the catalog's cached answers ---- */

static struct oc_kv_candidates answers;
static const struct oc_kv_candidate owner = {.sequence = 1};

static void answers_open(size_t entries) {
    OC_CHECK(oc_kv_candidates_init(&answers, 2 * entries * sizeof *answers.ring, entries) == 0);
}

static void answers_close(void) {
    oc_kv_candidates_done(&answers);
}

static void answers_add(uint64_t key, size_t place) {
    (void)place;
    oc_kv_candidates_put(&answers, key, &owner, 1, 0);
}

static void answers_remove(uint64_t key, size_t place) {
    (void)place;
    oc_kv_candidates_reject(&answers, key, &owner, 0);
}

static bool answers_has(uint64_t key) {
    const struct oc_kv_answer *answer = oc_kv_candidates_find(&answers, key, 0);

    return answer != NULL && answer->count > 0;
}

/* ---- what is known of the shared tier ---- */

static struct oc_kv_memo memo;

static void memo_open(size_t entries) {
    OC_CHECK(oc_kv_memo_init(&memo, (2 * entries / OC_KV_MEMO_WAYS + 1) * OC_KV_MEMO_WAYS));
}

static void memo_close(void) {
    oc_kv_memo_done(&memo);
}

static void memo_add(uint64_t key, size_t place) {
    oc_kv_memo_learn(&memo, key, &(struct oc_kv_locator){.pack = place}, 1);
}

static void memo_remove(uint64_t key, size_t place) {
    (void)place;
    oc_kv_memo_learn(&memo, key, NULL, 0);
}

static bool memo_has(uint64_t key) {
    return oc_kv_memo_present(&memo, key) != NULL;
}

#define TABLE(t, forgets)                                                                          \
    { #t, t##_open, t##_close, t##_add, t##_remove, t##_has, forgets }

const struct aging_table aging_tables[] = {
    TABLE(map, false),      TABLE(tier, false), TABLE(files, false),  TABLE(blocks, false),
    TABLE(replicas, false), TABLE(ghost, true), TABLE(answers, true), TABLE(memo, true),
};
const size_t aging_table_count = OC_ARRAY_LEN(aging_tables);
