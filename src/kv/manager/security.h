/* The manager's certificates, tokens and etcd password. The main thread opens, reloads and closes
 * them. */
#ifndef OC_KV_MANAGER_SECURITY_H
#define OC_KV_MANAGER_SECURITY_H

#include "base/metrics.h"
#include "etcd/client.h"
#include "io/tls_watch.h"
#include "rpc/auth.h"

/* NULL or an empty text means that the flag was not given. */
struct oc_kv_security_config {
    const char *peer_cert, *peer_key, *peer_ca, *node_id;
    const char *http_cert, *http_key, *http_token_file;
    bool etcd_tls;
    const char *etcd_cert, *etcd_key, *etcd_ca, *etcd_user, *etcd_password_file;
    const char *events_token_file;
};

/* The servers come first. */
enum oc_kv_tls_use {
    OC_KV_TLS_PEER_SERVER,
    OC_KV_TLS_HTTP,
    OC_KV_TLS_ETCD,
    OC_KV_TLS_PEER_CLIENT,
    OC_KV_TLS_USES
};

struct oc_kv_security {
    struct oc_kv_security_config cfg;
    struct oc_tls *tls[OC_KV_TLS_USES]; /* NULL: plain */
    /* Of the calls between managers: the peer certificate's, or else with a key made at startup. */
    struct oc_tls *calls_server, *calls_client;
    struct oc_tls_digest key;
    struct oc_auth *tokens;       /* NULL: HTTP needs none */
    struct oc_auth *event_tokens; /* NULL: nor do subscribers to events */
    struct oc_etcd_access etcd;
    char
        password[OC_ETCD_PASSWORD_MAX + 1]; /* as last read; the control loop copies it to `etcd` */
    struct oc_tls_watch tls_files;
    struct oc_tls_watch shared_files;  /* of the shared tier, whose clients read them themselves */
    bool tls_failed, password_failed;  /* their last reload */
    _Atomic bool reload_failed;        /* one of those, or of a token file */
    uint64_t reloads;                  /* that the control loop has applied */
    uint64_t reported[OC_KV_TLS_ETCD]; /* refused handshakes of each server */
    struct oc_metrics *metrics;
};

/* `s` is zeroed. oc_kv_security_close is due in any case. */
int oc_kv_security_open(struct oc_kv_security *s, const struct oc_kv_security_config *cfg,
                        struct oc_error *err);
/* Reads every file again and logs the result. What cannot be used stays as it was. */
void oc_kv_security_reload(struct oc_kv_security *s);
/* The same for the TLS files only, if they have changed. False: they have not. */
bool oc_kv_security_renew(struct oc_kv_security *s);
/* The same for the token files. True: tokens have changed. */
bool oc_kv_security_renew_tokens(struct oc_kv_security *s);
/* "peer", "http" or "etcd" if our certificate for that use has expired, else NULL. Any thread. */
const char *oc_kv_security_expired(const struct oc_kv_security *s, enum oc_kv_tls_use use);
/* Logs the handshakes that were refused since the last call. */
void oc_kv_security_watch(struct oc_kv_security *s);
void oc_kv_security_close(struct oc_kv_security *s);

#endif
