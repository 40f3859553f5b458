/* The requests of the membership machine. Private to it. */
#ifndef OC_CORE_KV_MEMBER_REQUESTS_H
#define OC_CORE_KV_MEMBER_REQUESTS_H

#include "core/kv/member/machine.h"

/* Puts the most urgent request that is due, if any, into `fx`, and notes it as open. */
void oc_kv_membership_send_next(struct oc_kv_membership *m, uint64_t now_ns,
                                struct oc_kv_membership_effects *fx);
/* UINT64_MAX if none will become due by itself. */
uint64_t oc_kv_membership_next_due_ns(const struct oc_kv_membership *m);

#endif
