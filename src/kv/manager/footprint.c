/* The figures are those of docs/reference/kv/capacity.md. */
#include "kv/manager/footprint.h"

#include "base/log.h"
#include "base/minmax.h"
#include "core/kv/catalog/candidates.h"
#include "io/host/memory.h"

#define MIB                (UINT64_C(1) << 20)
#define PROCESS_BYTES      (32 * MIB) /* code, stacks and connections */
#define CUDA_CONTEXT_BYTES (512 * MIB)
#define SHARED_QUEUE_BYTES (12 * MIB)
#define SHARED_OBJECTS     5u /* that are being sent */
/* The NVIDIA driver's tables take 4 MiB for each GiB that is pinned. */
#define PINNED_PER_TABLE_BYTE 256u
/* No engine has connected yet, so the size of a block is an assumption. */
#define BLOCK_BYTES      MIB
#define POOL_ENTRY_BYTES 512u
#define SSD_ENTRY_BYTES  160u
/* Larger budgets count as this much, so that the sum cannot overflow. */
#define BUDGET_BYTES_MAX (UINT64_C(1) << 60)

static uint64_t buffer_and_index_bytes(const struct oc_kv_manager_config *cfg) {
    uint64_t bytes = PROCESS_BYTES + cfg->pool.bytes / BLOCK_BYTES * POOL_ENTRY_BYTES;

    if (cfg->ssd.path_count > 0) {
        bytes += cfg->ssd.capacity_bytes / BLOCK_BYTES * SSD_ENTRY_BYTES;
        bytes += cfg->ssd.path_count * cfg->ssd.write_batch_bytes;
    }
    if (cfg->shared.client.addr_count > 0) {
        bytes += SHARED_QUEUE_BYTES + SHARED_OBJECTS * cfg->shared.pack_bytes;
    }
    if (cfg->members.etcd_endpoint_count > 0) {
        bytes += oc_min(cfg->journal_bytes, BUDGET_BYTES_MAX) + OC_KV_CANDIDATE_CACHE_BYTES;
    }
    return bytes;
}

void oc_kv_footprint_check(const struct oc_kv_manager_config *cfg, size_t gpu_count) {
    uint64_t limit = oc_memory_usable(), pool = 0, catalog = 0;
    uint64_t gpus = gpu_count * CUDA_CONTEXT_BYTES, other = buffer_and_index_bytes(cfg);

    if (gpu_count > 0) {
        gpus += cfg->pool.bytes / PINNED_PER_TABLE_BYTE;
    }
    if (!cfg->pool.huge_pages) { /* those have a limit of their own */
        pool = cfg->pool.bytes;
    }
    if (cfg->members.etcd_endpoint_count > 0) { /* any member can become a catalog node */
        catalog = oc_min(cfg->catalog_budget_bytes, BUDGET_BYTES_MAX);
    }
    if (limit != 0 && pool + catalog + gpus + other > limit) {
        oc_log(OC_LOG_WARN,
               "the manager can outgrow the memory limit of its cgroup or machine and be killed; "
               "raise the limit, or lower --pool-size or --catalog-budget",
               OC_F_U64("limit_bytes", limit), OC_F_U64("pool_bytes", pool),
               OC_F_U64("catalog_bytes", catalog), OC_F_U64("cuda_bytes", gpus),
               OC_F_U64("other_bytes", other));
    }
}
