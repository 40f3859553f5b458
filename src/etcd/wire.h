/* Converts between the requests and replies of etcd_ops.h and etcd's protobuf messages. */
#ifndef OC_ETCD_WIRE_H
#define OC_ETCD_WIRE_H

#include "base/err.h"
#include "base/mem.h"
#include "core/kv/member/etcd_ops.h"

/* The gRPC path of a method. */
const char *oc_etcd_path(enum oc_etcd_method method);
/* Appends the message. OC_E_EXHAUSTED if it does not fit. */
int oc_etcd_encode(const struct oc_etcd_request *request, struct oc_buf *out);
/* Accepts any bytes. The reply points into `arena`. A message that is malformed or too large for
 * the arena gives the code OC_E_DATA_LOSS. A cancelled Watch gives an error, too. */
struct oc_etcd_reply oc_etcd_decode(enum oc_etcd_method method, struct oc_span message,
                                    struct oc_arena *arena);

#define OC_ETCD_LOGIN_PATH "/etcdserverpb.Auth/Authenticate"
int oc_etcd_encode_login(const char *user, const char *password, struct oc_buf *out);
/* Accepts any bytes. The token is in `arena`; it is empty unless a header can carry it. */
struct oc_span oc_etcd_decode_token(struct oc_span message, struct oc_arena *arena);

#endif
