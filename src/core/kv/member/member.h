/* A manager as its registration in etcd describes it. */
#ifndef OC_CORE_KV_MEMBER_MEMBER_H
#define OC_CORE_KV_MEMBER_MEMBER_H

#include "core/kv/block/key.h"

#define OC_KV_NODE_ID_MAX  128u
#define OC_KV_ENDPOINT_MAX 63u
#define OC_KV_HOSTS_MAX    16u /* catalog nodes */
#define OC_KV_MEMBERS_MAX  4096u
#define OC_KV_KEY_DIGITS   64u

/* The version of the peer protocol, which registrations and requests name. Managers of different
 * versions leave each other out. Unknown feature bits and fields are ignored. */
#define OC_KV_PEER_VERSION  3u
#define OC_KV_PEER_FEATURES UINT64_C(0)
/* Only in a registration. Managers of 0.9.0 limit the list of drops to 1,024 names beside a member
 * that lacks it. */
#define OC_KV_FEATURE_SPLIT_DROPS UINT64_C(1)
/* Only under pending/: it serves engines while another registration has its node id. */
#define OC_KV_FEATURE_PENDING UINT64_C(2)

struct oc_kv_member {
    char node_id[OC_KV_NODE_ID_MAX + 1];
    char endpoint[OC_KV_ENDPOINT_MAX + 1]; /* "ip:port" of its gRPC listener */
    struct oc_kv_uuid incarnation;         /* new for every registration */
    uint64_t epoch;                        /* counts the registrations of this node id */
    char key[OC_KV_KEY_DIGITS + 1];        /* the digest of its process's TLS key */
    uint64_t features;
    uint16_t http_port; /* at the same IP address, for operators; 0: unknown */
    bool drained;       /* it asks not to host the catalog; this has its own key in etcd */
    bool said_goodbye;  /* it is stopping, and serves no engine any more; likewise */
    /* What this manager has noted for contact.h; not in etcd. */
    bool heard;
    uint32_t silent_s;
};

/* The name that TLS proves for a member: its node id if a CA has `certified` the managers. */
static inline const char *oc_kv_member_tls_name(const struct oc_kv_member *member, bool certified) {
    return certified ? member->node_id : member->key;
}

/* Node ids and cluster names: 1 to 128 letters, digits, '_', '.' and '-'. */
static inline bool oc_kv_label_valid(const char *text) {
    size_t len = strspn(text, "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_.-");

    return len > 0 && len <= OC_KV_NODE_ID_MAX && text[len] == '\0';
}

#endif
