/* A round trip to one peer, for `orbitkv doctor`. The peer stores a test block, and this manager
 * finds and reads it through the catalog, a ticket and the transport, as a query would. */
#ifndef OC_KV_MANAGER_PROBE_H
#define OC_KV_MANAGER_PROBE_H

#include "kv/manager/manager.h"

struct oc_kv_probe;

/* `failure` is NULL, or the step that failed: "control", "catalog" or "transfer". */
typedef void (*oc_kv_probe_fn)(void *arg, const char *failure, const char *cause);

/* If this returns 0, `fn` is called later, unless the probe is cancelled first. */
int oc_kv_probe_start(struct oc_kv_manager *m, const struct oc_kv_member *peer, oc_kv_probe_fn fn,
                      void *arg, struct oc_kv_probe **ret);
void oc_kv_probe_cancel(struct oc_kv_probe *p);

/* The names of the namespaces that hold doctor's test blocks. Returns their number. */
size_t oc_kv_probe_namespaces(struct oc_kv_digest ret[static 2]);

extern const struct oc_method oc_kv_probe_method;
bool oc_kv_is_probe_namespace(const struct oc_kv_digest *name);

#endif
