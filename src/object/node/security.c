/* What a person should know about it is said through the configuration's on_notice. */
#include "object/node/security.h"

#include <stdio.h>
#include <string.h>

#include "io/loop.h"
#include "io/names.h"

static bool given(const char *text) {
    return text != NULL && text[0] != '\0';
}

static void notice(const struct oc_security *s, const char *text) {
    if (s->on_notice != NULL) {
        s->on_notice(s->user,
                     &(struct ocache_notice){.level = OCACHE_NOTICE_WARNING, .text = text});
    }
}

static void warn(struct oc_security *s) {
    uint64_t now_s = oc_clock_now(oc_clock_real()).wall_ns / OC_NS_PER_S;
    struct oc_error err;

    for (unsigned n = 0; s->tls != NULL && oc_tls_warning(s->tls, n, now_s, &err); n++) {
        notice(s, err.msg);
    }
    if (s->auth != NULL && oc_auth_warning(s->auth, &err)) {
        notice(s, err.msg);
    }
    if (s->auth != NULL && oc_auth_file_is_open(s->auth)) {
        notice(s, "the token file is world-readable (chmod o-r)");
    }
}

/* Once: for the first port that others can reach. */
static void warn_plain(const struct oc_security *s, const struct ocache_node_config *cfg) {
    const char *const addrs[] = {cfg->listen_addr, cfg->listen_http, cfg->listen_resp};

    for (size_t i = 0; i < OC_ARRAY_LEN(addrs) && s->tls == NULL; i++) {
        if (given(addrs[i]) && !oc_addr_is_loopback(addrs[i])) {
            char text[320];

            (void)snprintf(text, sizeof text,
                           "no TLS on '%.100s': anyone on the network can read and change the "
                           "traffic%s (see -tls-cert and -auth-token-file)",
                           addrs[i], s->auth == NULL ? ", and use the cache" : ", tokens included");
            notice(s, text);
            return;
        }
    }
}

static void warn_gossip(const struct oc_security *s, const struct ocache_node_config *cfg) {
    const char *addr = given(cfg->cluster_addr) ? cfg->cluster_addr : ":7000";
    char text[320];

    if (!cfg->cluster_enabled && given(cfg->seeds)) {
        notice(s, "seeds has no effect without cluster_enabled: this node runs standalone");
    }
    if (cfg->cluster_enabled && s->gossip_keys == NULL && !given(cfg->tls_client_ca) &&
        !oc_addr_is_loopback(addr)) {
        (void)snprintf(text, sizeof text,
                       "gossip on '%.100s' is not encrypted or authenticated: anyone who reaches "
                       "it can change the ring (use -auth-token-file, mutual TLS or -gossip-keys)",
                       addr);
        notice(s, text);
    }
}

void oc_security_warn_exposed(const struct oc_security *s, const struct ocache_node_config *cfg) {
    warn_plain(s, cfg);
    warn_gossip(s, cfg);
}

static int open_tls(struct oc_security *s, const struct oc_tls_config *cfg, struct oc_tls **ret,
                    struct oc_error *err) {
    int r = oc_tls_watch_add(&s->tls_files, cfg, err);

    return r == 0 ? oc_tls_new(cfg, ret, err) : r;
}

int oc_security_open(const struct ocache_node_config *cfg, struct oc_security *ret,
                     struct oc_error *err) {
    struct oc_security s = {.on_notice = cfg->on_notice, .user = cfg->user};
    int r = 0;

    if (given(cfg->tls_cert) || given(cfg->tls_key) || given(cfg->tls_client_ca)) {
        struct oc_tls_config tls = {
            .server = true,
            .allow_tls12 = cfg->tls_min_version == OCACHE_TLS_1_2,
            .cert_file = cfg->tls_cert,
            .key_file = cfg->tls_key,
            .ca_file = cfg->tls_client_ca,
        };

        r = open_tls(&s, &tls, &s.tls, err);
        if (r == 0 && given(cfg->node_id)) {
            tls.server = false; /* nodes show each other the certificate that they serve with */
            r = open_tls(&s, &tls, &s.peer_tls, err);
        }
    }
    if (r == 0 && given(cfg->auth_token_file)) {
        r = oc_auth_new(cfg->auth_token_file, &s.auth, err);
        if (r == 0 && cfg->node_id != NULL) {
            r = oc_auth_require_own(s.auth, err);
        }
    }
    if (r == 0 && cfg->cluster_enabled && given(cfg->gossip_keys)) {
        r = oc_gossip_keys_new(cfg->gossip_keys, &s.gossip_keys, err);
    } else if (r == 0 && cfg->cluster_enabled && s.auth != NULL) {
        r = oc_gossip_keys_derive(s.auth, &s.gossip_keys, err);
    }
    if (r == 0 && cfg->cluster_enabled && given(cfg->tls_client_ca) && s.gossip_keys == NULL &&
        cfg->gossip_transport == OCACHE_GOSSIP_UDP) {
        r = oc_error_set(err, OC_E_INVALID,
                         "mutual TLS cannot keep strangers out of UDP gossip: add -gossip-keys or "
                         "-auth-token-file, or use -gossip-transport tcp");
    }
    if (r != 0) {
        oc_security_close(&s);
        return r;
    }
    warn(&s);
    *ret = s;
    return 0;
}

/* The first failure, or the one that is new; this one is told at once when it is not the first. */
static int first_of(const struct oc_security *s, int before, int now, const struct oc_error *why,
                    struct oc_error *err) {
    if (now != 0 && before != 0) {
        notice(s, why->msg);
    } else if (now != 0) {
        *err = *why;
    }
    return before != 0 ? before : now;
}

static int reload_tls(struct oc_security *s, struct oc_error *err) {
    int r = s->tls != NULL ? oc_tls_reload(s->tls, err) : 0;
    if (r == 0 && s->peer_tls != NULL) {
        r = oc_tls_reload(s->peer_tls, err);
    }
    return r;
}

void oc_security_renew(struct oc_security *s, uint64_t now_ns) {
    struct ocache_notice result = {.level = OCACHE_NOTICE_DEBUG,
                                   .text = "read the changed TLS files"};
    struct oc_error why;

    if (!oc_tls_watch_due(&s->tls_files, now_ns)) {
        return;
    }
    if (reload_tls(s, &why) == 0) {
        warn(s);
    } else {
        oc_tls_watch_failed(&s->tls_files, now_ns);
        result.level = OCACHE_NOTICE_WARNING;
        result.text = "cannot use the changed TLS files; keeping the previous ones";
        result.advice = why.msg;
    }
    if (s->on_notice != NULL) {
        s->on_notice(s->user, &result);
    }
}

void oc_security_renew_tokens(struct oc_security *s) {
    struct ocache_notice result = {.level = OCACHE_NOTICE_WARNING,
                                   .text = "read the changed token file"};
    struct oc_error why;
    enum oc_auth_renewal renewal =
        s->auth != NULL ? oc_auth_renew(s->auth, oc_clock_real(), &why) : OC_AUTH_UNCHANGED;

    if (renewal == OC_AUTH_UNCHANGED) {
        return;
    }
    if (renewal == OC_AUTH_RENEWED) {
        warn(s);
    } else {
        result.text = "cannot use the changed token file; keeping the previous tokens";
        result.advice = why.msg;
    }
    if (s->on_notice != NULL) {
        s->on_notice(s->user, &result);
    }
}

int oc_security_reload(struct oc_security *s, struct oc_error *err) {
    struct oc_error why;
    int r = reload_tls(s, err);

    if (s->auth != NULL) {
        r = first_of(s, r, oc_auth_reload(s->auth, &why), &why, err);
    }
    if (s->gossip_keys != NULL) {
        r = first_of(s, r, oc_gossip_keys_reload(s->gossip_keys, &why), &why, err);
    }
    warn(s);
    return r;
}

void oc_security_watch(struct oc_security *s, uint64_t now_ns) {
    struct oc_tls_stats stats;
    char text[320];

    if (s->tls == NULL || now_ns < s->next_report_ns) {
        return;
    }
    oc_tls_stats(s->tls, &stats);
    uint64_t count = stats.bad_client + stats.failed - s->reported;
    if (count == 0 || stats.refusal == NULL) {
        return;
    }
    (void)snprintf(text, sizeof text, "TLS handshakes failed, the last with: %s", stats.refusal);
    s->on_notice(
        s->user,
        &(struct ocache_notice){
            .level = OCACHE_NOTICE_WARNING,
            .text = text,
            .count = count,
            .advice =
                "check the clients' certificates and CAs, -tls-client-ca and -tls-min-version",
        });
    s->reported += count;
    s->next_report_ns = now_ns + 60 * OC_NS_PER_S;
}

void oc_security_close(struct oc_security *s) {
    oc_tls_unref(s->tls);
    oc_tls_unref(s->peer_tls);
    oc_tls_watch_done(&s->tls_files);
    oc_gossip_keys_free(s->gossip_keys);
    oc_auth_free(s->auth);
    s->tls = s->peer_tls = NULL;
    s->auth = NULL;
    s->gossip_keys = NULL;
}
