/* An etcd v3 client with one request and one Watch open at a time. Both use one connection to one
 * endpoint, so a successful request also shows that the Watch is connected. When either fails
 * because of the endpoint, the other fails too, and the next call goes to the next endpoint. A
 * request that etcd refuses fails alone. The caller paces the retries. Everything runs on one loop,
 * and no callback runs inside a call. */
#ifndef OC_ETCD_CLIENT_H
#define OC_ETCD_CLIENT_H

#include "base/err.h"
#include "core/kv/member/etcd_ops.h"
#include "io/loop.h"

#define OC_ETCD_ENDPOINTS_MAX 32u
#define OC_ETCD_ADDR_MAX      264u /* a host name, a port and the terminating zero */

#define OC_ETCD_PASSWORD_MAX 512u

struct oc_etcd;
struct oc_tls;

/* How to get in. Zeroed, it means plain HTTP/2 without a login. */
struct oc_etcd_access {
    struct oc_tls *tls;
    const char *user;
    char password[OC_ETCD_PASSWORD_MAX + 1]; /* may be changed on the loop */
};

enum oc_etcd_slot {
    OC_ETCD_SLOT_REQUEST,
    OC_ETCD_SLOT_WATCH,
};

static inline enum oc_etcd_slot oc_etcd_slot_of(enum oc_etcd_method method) {
    return method == OC_ETCD_WATCH ? OC_ETCD_SLOT_WATCH : OC_ETCD_SLOT_REQUEST;
}

struct oc_etcd_config {
    struct oc_loop *loop;
    const char *const *endpoints; /* see oc_etcd_parse_endpoint */
    size_t endpoint_count;
    const struct oc_etcd_access *access; /* may be NULL; must outlive the client */
    /* Once for a request. For a Watch, when it is created, for each batch of events, and for the
     * error that ends it. `addr` is where the call went. The reply is valid until this returns. */
    void (*reply)(void *arg, enum oc_etcd_method method, const char *addr,
                  const struct oc_etcd_reply *reply);
    void *arg;
};

/* Whether an endpoint is written with this scheme, such as "https://". */
bool oc_etcd_has_scheme(const char *text, const char *scheme);
/* Turns "http://host:port", "https://host:port" or "host:port" into "host:port". The scheme may
 * have any case, and surrounding spaces and trailing slashes are ignored. OC_E_INVALID names the
 * text and the cause.
 */
int oc_etcd_parse_endpoint(const char *text, char ret_addr[OC_ETCD_ADDR_MAX], struct oc_error *err);

int oc_etcd_new(const struct oc_etcd_config *cfg, struct oc_etcd **ret, struct oc_error *err);
/* Cancels what is open. Frees the client from the loop, and then calls `freed`. */
void oc_etcd_free(struct oc_etcd *e, void (*freed)(void *arg), void *arg);

/* Its slot must be free. OC_E_EXHAUSTED without memory; then no reply comes. */
int oc_etcd_send(struct oc_etcd *e, const struct oc_etcd_request *request);
/* Frees the slot. No further reply comes for the call that was in it, if any. */
void oc_etcd_cancel(struct oc_etcd *e, enum oc_etcd_slot slot);

#endif
