/* A manager as its registration in etcd describes it. */
#ifndef OC_CORE_KV_MEMBER_MEMBER_H
#define OC_CORE_KV_MEMBER_MEMBER_H

#include "core/kv/block/key.h"

#define OC_KV_NODE_ID_MAX  128u
#define OC_KV_ENDPOINT_MAX 63u
#define OC_KV_HOSTS_MAX    16u /* catalog nodes */
#define OC_KV_MEMBERS_MAX  4096u

/* The oldest and the newest version of the peer protocol that this build speaks. A registration
 * names both, and a request has the newest that its two managers share. A manager refuses other
 * versions, and ignores unknown feature bits and unknown fields.
 *
 * Version 2 adds catalog replicas, placement changes and referrals. */
#define OC_KV_PEER_VERSION     1u
#define OC_KV_PEER_VERSION_MAX 2u
#define OC_KV_PEER_FEATURES    UINT64_C(0)

struct oc_kv_member {
    char node_id[OC_KV_NODE_ID_MAX + 1];
    char endpoint[OC_KV_ENDPOINT_MAX + 1]; /* "ip:port" of its gRPC listener */
    struct oc_kv_uuid incarnation;         /* new for every registration */
    uint64_t epoch;                        /* counts the registrations of this node id */
    uint64_t features;
    uint16_t http_port;   /* at the same IP address, for operators; 0: unknown */
    bool drained;         /* it asks not to host the catalog; this has its own key in etcd */
    uint32_t max_version; /* the newest that it speaks; 0: OC_KV_PEER_VERSION */
    /* What this manager has noted for contact.h; not in etcd. */
    bool heard;
    uint32_t silent_s;
};

static inline bool oc_kv_version_spoken(uint32_t version) {
    return version >= OC_KV_PEER_VERSION && version <= OC_KV_PEER_VERSION_MAX;
}

/* The version of our requests to this member. */
static inline uint32_t oc_kv_member_version(const struct oc_kv_member *member) {
    if (member->max_version < OC_KV_PEER_VERSION) {
        return OC_KV_PEER_VERSION;
    }
    if (member->max_version > OC_KV_PEER_VERSION_MAX) {
        return OC_KV_PEER_VERSION_MAX;
    }
    return member->max_version;
}

/* Node ids and cluster names: 1 to 128 letters, digits, '_', '.' and '-'. */
static inline bool oc_kv_label_valid(const char *text) {
    size_t len = strspn(text, "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_.-");

    return len > 0 && len <= OC_KV_NODE_ID_MAX && text[len] == '\0';
}

#endif
