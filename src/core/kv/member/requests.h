/* The membership machine's requests to etcd. Each function fills in a zeroed one. Private to
 * core/kv/member. */
#ifndef OC_CORE_KV_MEMBER_REQUESTS_H
#define OC_CORE_KV_MEMBER_REQUESTS_H

#include "core/kv/member/machine.h"

/* The request after which the present phase is named. */
void oc_kv_membership_build_phase(struct oc_kv_membership *m, struct oc_etcd_request *r);
void oc_kv_membership_build_proposal(const struct oc_kv_membership *m, struct oc_etcd_request *r);
void oc_kv_membership_build_drain(const struct oc_kv_membership *m, struct oc_etcd_request *r);
void oc_kv_membership_build_drops(struct oc_kv_membership *m, struct oc_etcd_request *r);

#endif
