/* Replicas lie in chunks that never move. One malloc for each would add a header, and the C library
 * would later merge millions of small free blocks in one long step. */
#include "core/kv/catalog/records.h"

#include <stdlib.h>

#include "base/check.h"

static bool add_chunk(struct oc_kv_records *all) {
    struct oc_kv_replica **chunks = realloc(all->chunks, (all->chunk_count + 1) * sizeof(void *));

    if (chunks == NULL) {
        return false;
    }
    all->chunks = chunks;
    chunks[all->chunk_count] = malloc(OC_KV_CHUNK_RECORDS * sizeof **chunks);
    if (chunks[all->chunk_count] == NULL) {
        return false;
    }
    all->chunk_count++;
    return true;
}

uint32_t oc_kv_records_get(struct oc_kv_records *all) {
    uint32_t n = all->free_list;

    if (n != 0) {
        all->free_list = oc_kv_record_at(all, n)->ring_next;
    } else if (all->last < UINT32_MAX &&
               ((all->last + 1) / OC_KV_CHUNK_RECORDS < all->chunk_count || add_chunk(all))) {
        n = ++all->last;
    }
    if (n != 0) {
        all->live++;
    }
    return n;
}

void oc_kv_records_put(struct oc_kv_records *all, uint32_t n) {
    *oc_kv_record_at(all, n) = (struct oc_kv_replica){.ring_next = all->free_list};
    all->free_list = n;
    all->live--;
}

bool oc_kv_records_release(struct oc_kv_records *all, size_t chunks) {
    OC_CHECK(all->live == 0);
    all->last = all->free_list = 0;
    for (; chunks > 0 && all->chunk_count > 0; chunks--) {
        free(all->chunks[--all->chunk_count]);
    }
    if (all->chunk_count == 0) {
        free(OC_TAKE(all->chunks));
    }
    return all->chunk_count > 0;
}
