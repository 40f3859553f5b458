/* The values that managers store in etcd. README.md lists the keys and shows each value. Parsers
 * accept any bytes and ignore unknown fields and feature bits. */
#ifndef OC_CORE_KV_MEMBER_RECORD_H
#define OC_CORE_KV_MEMBER_RECORD_H

#include "base/err.h"
#include "core/kv/member/hosts.h"

#define OC_KV_VALUE_MAX 5120u                 /* bytes; a longer value is malformed */
#define OC_KV_EPOCH_MAX ((uint64_t)INT64_MAX) /* the largest JSON integer of jansson */

struct oc_kv_value {
    size_t len;
    char text[OC_KV_VALUE_MAX]; /* terminated */
};

static inline struct oc_span oc_kv_value_span(const struct oc_kv_value *v) {
    return oc_span(v->text, v->len);
}

/* True for "ip:port" and "[ipv6]:port" with a port other than 0 and a specific address. */
bool oc_kv_endpoint_valid(const char *text);

/* The node id and the endpoint must be valid. */
void oc_kv_member_encode(const struct oc_kv_member *member, struct oc_kv_value *ret);
/* OC_E_INVALID for a malformed record. OC_E_UNIMPLEMENTED for one of another peer version, and *ret
 * then has all but the key. */
int oc_kv_member_decode(struct oc_span value, struct oc_kv_member *ret);

void oc_kv_format_encode(struct oc_kv_value *ret);
bool oc_kv_format_supported(struct oc_span value);

/* A record that was changed online has a checksum, which covers the cluster's name. */
void oc_kv_placement_encode(const struct oc_kv_placement_record *record, const char *cluster_name,
                            struct oc_kv_value *ret);
/* False if it is malformed, has an unknown version or fails its checksum. */
bool oc_kv_placement_decode(struct oc_span value, const char *cluster_name,
                            struct oc_kv_placement_record *ret);

void oc_kv_epoch_encode(uint64_t epoch, struct oc_kv_value *ret);
/* False unless it is a number that can still be incremented. */
bool oc_kv_epoch_decode(struct oc_span value, uint64_t *ret);

#endif
