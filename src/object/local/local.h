/* The operations on this node's own store. */
#ifndef OC_OBJECT_LOCAL_LOCAL_H
#define OC_OBJECT_LOCAL_LOCAL_H

#include "object/op/service.h"

extern const struct oc_ops oc_local_ops;

void oc_local_get(struct oc_op *caller, struct oc_span key, const struct oc_op_read *read);
void oc_local_put(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta);
void oc_local_delete(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta);
void oc_local_scan(struct oc_op *caller, const struct oc_op_scan *scan);
void oc_local_multi_get(struct oc_op *caller, const struct oc_span *keys, size_t count);
void oc_local_delete_prefix(struct oc_op *caller, const struct oc_op_prefix *what);

/* A put whose key may follow its value. The second function is due before oc_op_finish. */
void oc_local_put_unnamed(struct oc_op *caller, const struct oc_op_meta *meta);
void oc_local_put_name(struct oc_op *caller, struct oc_span key);

/* ---- the worker's part ---- */
int oc_svc_early_init(struct oc_svc_worker *w);
void oc_svc_early_done(struct oc_svc_worker *w);
void oc_svc_early_turn(struct oc_svc_worker *w);
void oc_svc_get_turn(struct oc_svc_worker *w);
size_t oc_svc_get_bytes(void);
size_t oc_svc_list_bytes(void);
int oc_svc_commit_init(struct oc_svc_worker *w);
void oc_svc_commit_done(struct oc_svc_worker *w);
void oc_svc_commit_turn(struct oc_svc_worker *w);
void oc_svc_writes_done(struct oc_svc_worker *w); /* the kept ones */

#endif
