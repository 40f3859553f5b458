/* The memory that a manager's options allow it to use. */
#ifndef OC_KV_MANAGER_FOOTPRINT_H
#define OC_KV_MANAGER_FOOTPRINT_H

#include "kv/manager/manager.h"

/* Logs a warning if that is more than the cgroup or the machine has. It is not an error, because
 * most budgets fill only under load. */
void oc_kv_footprint_check(const struct oc_kv_manager_config *cfg, size_t gpu_count);

#endif
