/* etcd requests and replies as plain values. The membership machine produces and consumes them, and
 * src/etcd puts them on the wire. All bytes are borrowed. */
#ifndef OC_CORE_KV_MEMBER_ETCD_OPS_H
#define OC_CORE_KV_MEMBER_ETCD_OPS_H

#include "base/span.h"

#define OC_ETCD_TXN_MAX    5u
#define OC_ETCD_TIMEOUT_MS 3000u /* the deadline of every request except a Watch */

enum oc_etcd_method {
    OC_ETCD_TXN,
    OC_ETCD_GRANT,
    OC_ETCD_KEEP_ALIVE,
    OC_ETCD_REVOKE,
    OC_ETCD_WATCH,
};

struct oc_etcd_kv {
    struct oc_span key, value;
    int64_t lease;        /* 0: none */
    int64_t mod_revision; /* 0: the key does not exist */
    bool deleted;         /* only in Watch events */
};

struct oc_etcd_range {
    struct oc_span key, end; /* `end` is excluded; empty: only `key` */
    int64_t limit;           /* 0: none */
    int64_t revision;        /* to read at or to watch from; 0: the newest */
};

struct oc_etcd_request {
    enum oc_etcd_method method;
    int64_t lease; /* the lease methods */
    int64_t ttl_s; /* GRANT */
    /* TXN: if every guard's key has its mod_revision, does the puts and reads the ranges.
     * WATCH: follows ranges[0]. */
    struct oc_etcd_kv guards[OC_ETCD_TXN_MAX], puts[OC_ETCD_TXN_MAX];
    struct oc_etcd_range ranges[OC_ETCD_TXN_MAX];
    size_t guard_count, put_count, range_count;
};

struct oc_etcd_reply {
    /* 0, or an error, and then only `cause` is set. OC_E_NOT_FOUND: the lease does not exist.
     * OC_E_RANGE: the revision is compacted or in the future. An error ends a Watch. */
    int code;
    struct oc_span cause;
    uint64_t cluster_id; /* 0 only from a Watch, without events */
    int64_t revision;
    int64_t ttl_s;                /* GRANT and KEEP_ALIVE; 0 or less: the lease has expired */
    bool succeeded;               /* TXN: the guards held */
    bool more;                    /* TXN: a range reached its limit */
    const struct oc_etcd_kv *kvs; /* the keys of all ranges, or the events, in order */
    size_t kv_count;
};

#endif
