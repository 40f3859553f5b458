/* What the parts of a node see of it beside include/ocache_node.h. */
#ifndef OC_OBJECT_NODE_H
#define OC_OBJECT_NODE_H

#include "object/node/service.h"
#include "ocache_node.h"

/* node_config.c: OC_E_INVALID and the field that is wrong; what is 0 and means a default. */
int oc_node_config_check(const struct ocache_node_config *cfg, struct oc_error *err);
void oc_node_config_defaults(struct ocache_node_config *cfg);

/* node_check.c: what a start would refuse in the options, files and addresses, and in the data
 * directory. Both change nothing. Warnings go to on_notice. */
int oc_node_check(const struct ocache_node_config *cfg, struct oc_error *err);
int oc_node_check_disk(const char *dir, const char *node_id, struct oc_error *err);
/* OC_E_PRECONDITION if the directory is that of a node with other members, and that node is
 * not `node_id`. NULL stands for a standalone node, here and above. */
int oc_node_check_owner(struct oc_disk *disk, const char *dir, const char *node_id,
                        struct oc_error *err);

/* The bound on values in memory; what "auto" (OCACHE_MEMORY_AUTO) means: a quarter of the usable
 * memory, none where that would be too little to be of use. */
uint64_t oc_memory_for_values(uint64_t configured);
/* The index's share of `usable` bytes of memory; 0, for no limit, if these are unknown. */
uint64_t oc_memory_for_index(uint64_t usable, uint64_t for_values);

/* Lives as long as the node. */
struct oc_svc *oc_node_service(struct ocache_local_node *node);
/* Whether the watchdog has found a stuck event loop. Also after a stop that has timed out. */
bool oc_node_is_stuck(const struct ocache_local_node *n);

/* Fills in the addresses that `cfg` leaves empty. It may point into `http` afterwards. */
#define OC_NODE_ADDR_BYTES 272u
void oc_node_default_addresses(struct ocache_node_config *cfg, char http[OC_NODE_ADDR_BYTES]);
/* After that: the host names to serve if none are given; NULL: any. */
const char *oc_node_default_hosts(const struct ocache_node_config *cfg);
/* Of each port: -max-connections, or what the limit on open files allows. */
unsigned oc_node_max_connections(const struct ocache_local_node *n);

#endif
