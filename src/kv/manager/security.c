/* Opening and reloading the credentials, and their metrics. */
#include "kv/manager/security.h"

#include <errno.h>
#include <fcntl.h>
#include <unistd.h>

#include "base/log.h"
#include "base/text.h"

static const char *const uses[] = {"peer", "http", "etcd", "peer"};
static const char *const results[] = {"ok", "bad_client", "failed", "incomplete"};
static const struct oc_metric_label by_port = {"port", uses, OC_KV_TLS_ETCD};
static const struct oc_metric_label by_use = {"use", uses, OC_KV_TLS_PEER_CLIENT};
static const struct oc_metric_label by_result = {"result", results, OC_ARRAY_LEN(results)};

#define SECURITY_METRICS(X)                                                                        \
    X(COUNTER, HANDSHAKES, "orbitkv_tls_handshakes_total",                                         \
      "TLS handshakes on our ports, by result.", .labels = {&by_port, &by_result})                 \
    X(GAUGE, EXPIRY, "orbitkv_tls_certificate_expiry_seconds",                                     \
      "Unix time at which our certificate expires; 0 if there is none.", .labels = {&by_use})      \
    X(COUNTER, REFUSED, "orbitkv_auth_refused_total",                                              \
      "HTTP requests and subscribers to events without a valid token.")                            \
    X(COUNTER, RELOADS, "orbitkv_credential_reloads_total", "Reloads on SIGHUP.")                  \
    X(GAUGE, RELOAD_FAILED, "orbitkv_credential_reload_failed",                                    \
      "1 if the last reload could not use a file.")

#define METRIC_ID(kind, id, ...) M_##id,
enum { SECURITY_METRICS(METRIC_ID) };
static const struct oc_metric metric_table[] = {SECURITY_METRICS(OC_METRIC_ROW)};

static bool given(const char *text) {
    return text != NULL && text[0] != '\0';
}

static uint64_t unix_now_s(void) {
    return oc_clock_now(oc_clock_real()).wall_ns / OC_NS_PER_S;
}

static struct oc_tls_stats stats_of(const struct oc_kv_security *s, unsigned use) {
    struct oc_tls *tls = use == OC_KV_TLS_PEER_SERVER ? s->calls_server : s->tls[use];
    struct oc_tls_stats stats = {0};

    if (tls != NULL) {
        oc_tls_stats(tls, &stats);
    }
    return stats;
}

static int64_t refusals(const struct oc_auth *tokens) {
    return tokens != NULL ? (int64_t)oc_auth_refused(tokens) : 0;
}

static void collect(struct oc_metrics *m, void *arg) {
    const struct oc_kv_security *s = arg;

    for (unsigned use = 0; use < by_use.count; use++) {
        const struct oc_tls_stats stats = stats_of(s, use);
        const uint64_t counts[] = {stats.ok, stats.bad_client, stats.failed, stats.incomplete};

        for (unsigned i = 0; use < by_port.count && i < by_result.count; i++) {
            oc_metrics_set(m, M_HANDSHAKES, oc_metrics_series(m, M_HANDSHAKES, use, i, 0),
                           (int64_t)counts[i]);
        }
        oc_metrics_set(m, M_EXPIRY, oc_metrics_series(m, M_EXPIRY, use, 0, 0),
                       (int64_t)stats.expiry_s);
    }
    oc_metrics_set(m, M_RELOADS, 0, (int64_t)s->reloads);
    oc_metrics_set(m, M_RELOAD_FAILED, 0, s->reload_failed);
    oc_metrics_set(m, M_REFUSED, 0, refusals(s->tokens) + refusals(s->event_tokens));
}

/* The password is the file's only line that is not blank. On failure the old one stays. */
static int read_password(struct oc_kv_security *s, struct oc_error *err) {
    const char *path = s->cfg.etcd_password_file;
    uint8_t bytes[4 * OC_ETCD_PASSWORD_MAX];
    int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    ssize_t n = fd < 0 ? -1 : read(fd, bytes, sizeof bytes);
    int r = n < 0 ? oc_error_errno(err, errno, "cannot read the etcd password file '%s'", path) : 0;

    if (fd >= 0) {
        (void)close(fd); /* only read */
    }
    if (r != 0) {
        return r;
    }
    struct oc_span line = oc_text_trim(oc_text_narrow(bytes, (size_t)n));
    bool valid = line.len > 0 && line.len <= OC_ETCD_PASSWORD_MAX && (size_t)n < sizeof bytes;
    for (size_t at = 0, len; valid && at < line.len; at += len) {
        len = oc_text_printable(line.p + at, line.len - at);
        valid = len > 0;
    }
    if (valid) {
        memcpy(s->password, line.p, line.len);
        s->password[line.len] = '\0';
    }
    explicit_bzero(bytes, sizeof bytes);
    return valid ? 0
                 : oc_error_set(
                       err, OC_E_INVALID,
                       "the etcd password file '%s' must hold one line of 1 to %u bytes of UTF-8",
                       path, OC_ETCD_PASSWORD_MAX);
}

static void warn(const struct oc_kv_security *s) {
    uint64_t now_s = unix_now_s();
    struct oc_error why;

    for (unsigned use = 0; use < by_use.count; use++) {
        for (unsigned n = 0; s->tls[use] != NULL && oc_tls_warning(s->tls[use], n, now_s, &why);
             n++) {
            oc_log(OC_LOG_WARN, "check a certificate", OC_F_STR("reason", why.msg));
        }
    }
    struct oc_auth *files[] = {s->tokens, s->event_tokens};
    for (size_t i = 0; i < OC_ARRAY_LEN(files); i++) {
        if (files[i] != NULL && oc_auth_file_is_open(files[i])) {
            oc_log(OC_LOG_WARN, "a token file is world-readable (chmod o-r)");
        }
        if (files[i] != NULL && oc_auth_warning(files[i], &why)) {
            oc_log(OC_LOG_WARN, "check a token file", OC_F_STR("reason", why.msg));
        }
    }
}

static int secure_calls(struct oc_kv_security *s, struct oc_error *err) {
    int r = oc_tls_new_pinned(&s->calls_server, &s->calls_client, &s->key, err);

    if (r == 0 && s->tls[OC_KV_TLS_PEER_SERVER] != NULL) {
        oc_tls_unref(s->calls_server);
        oc_tls_unref(s->calls_client);
        s->calls_server = oc_tls_ref(s->tls[OC_KV_TLS_PEER_SERVER]);
        s->calls_client = oc_tls_ref(s->tls[OC_KV_TLS_PEER_CLIENT]);
    }
    return r;
}

int oc_kv_security_open(struct oc_kv_security *s, const struct oc_kv_security_config *cfg,
                        struct oc_error *err) {
    const struct oc_tls_config tls[] = {
        [OC_KV_TLS_PEER_SERVER] = {true, cfg->peer_cert, cfg->peer_key, cfg->peer_ca, cfg->node_id,
                                   false},
        [OC_KV_TLS_HTTP] = {true, cfg->http_cert, cfg->http_key, NULL, NULL, true},
        [OC_KV_TLS_ETCD] = {false, cfg->etcd_cert, cfg->etcd_key, cfg->etcd_ca, NULL, true},
        [OC_KV_TLS_PEER_CLIENT] = {false, cfg->peer_cert, cfg->peer_key, cfg->peer_ca, cfg->node_id,
                                   false},
    };
    int r = 0;

    s->cfg = *cfg;
    for (unsigned use = 0; r == 0 && use < OC_KV_TLS_USES; use++) {
        if (use == OC_KV_TLS_ETCD ? cfg->etcd_tls : given(tls[use].cert_file)) {
            r = oc_tls_watch_add(&s->tls_files, &tls[use], err);
            if (r == 0) {
                r = oc_tls_new(&tls[use], &s->tls[use], err);
            }
        }
    }
    if (r == 0 && given(cfg->node_id)) {
        r = secure_calls(s, err);
    }
    if (r == 0 && given(cfg->http_token_file)) {
        r = oc_auth_new(cfg->http_token_file, &s->tokens, err);
    }
    if (r == 0 && given(cfg->events_token_file)) {
        r = oc_auth_new(cfg->events_token_file, &s->event_tokens, err);
    }
    if (r == 0 && given(cfg->etcd_user)) {
        s->etcd.user = cfg->etcd_user;
        r = read_password(s, err);
    }
    if (r == 0 && oc_metrics_new(metric_table, OC_ARRAY_LEN(metric_table), &s->metrics) != 0) {
        r = oc_error_set(err, OC_E_EXHAUSTED, "out of memory");
    }
    if (r != 0) {
        return r;
    }
    oc_metrics_on_collect(s->metrics, collect, s);
    s->etcd.tls = s->tls[OC_KV_TLS_ETCD];
    memcpy(s->etcd.password, s->password, sizeof s->password);
    warn(s);
    return 0;
}

static void log_failure(const struct oc_error *why) {
    oc_log(OC_LOG_ERROR, "cannot reload a file; its old contents stay in use",
           OC_F_STR("reason", why->msg));
}

static bool failed(int code, const struct oc_error *why) {
    if (code != 0) {
        log_failure(why);
    }
    return code != 0;
}

static bool reload_tls(struct oc_kv_security *s) {
    struct oc_error why;
    bool ok = true;

    for (unsigned use = 0; use < OC_KV_TLS_USES; use++) {
        if (s->tls[use] != NULL && failed(oc_tls_reload(s->tls[use], &why), &why)) {
            oc_tls_watch_failed(&s->tls_files, oc_mono_ns());
            ok = false;
        }
    }
    return ok;
}

static void note_failures(struct oc_kv_security *s) {
    s->reload_failed = s->tls_failed || s->password_failed ||
                       (s->tokens != NULL && oc_auth_is_outdated(s->tokens)) ||
                       (s->event_tokens != NULL && oc_auth_is_outdated(s->event_tokens));
}

bool oc_kv_security_renew(struct oc_kv_security *s) {
    if (!oc_tls_watch_due(&s->tls_files, oc_mono_ns())) {
        return false;
    }
    s->tls_failed = !reload_tls(s);
    note_failures(s);
    if (!s->tls_failed) {
        oc_log(OC_LOG_INFO, "read the changed TLS files");
        warn(s);
    }
    return true;
}

bool oc_kv_security_renew_tokens(struct oc_kv_security *s) {
    struct oc_auth *files[] = {s->tokens, s->event_tokens};
    bool changed = false;
    struct oc_error why;

    for (size_t i = 0; i < OC_ARRAY_LEN(files); i++) {
        if (files[i] == NULL) {
            continue;
        }
        enum oc_auth_renewal renewal = oc_auth_renew(files[i], oc_clock_real(), &why);

        if (renewal == OC_AUTH_RENEWED) {
            changed = true;
        } else if (renewal == OC_AUTH_REJECTED) {
            log_failure(&why);
        }
    }
    note_failures(s);
    if (changed) {
        oc_log(OC_LOG_INFO, "read the changed token file");
        warn(s);
    }
    return changed;
}

void oc_kv_security_reload(struct oc_kv_security *s) {
    struct oc_auth *files[] = {s->tokens, s->event_tokens};
    struct oc_error why;

    for (size_t i = 0; i < OC_ARRAY_LEN(files); i++) {
        if (files[i] != NULL && oc_auth_reload(files[i], &why) != 0) {
            log_failure(&why);
        }
    }
    s->password_failed = s->etcd.user != NULL && failed(read_password(s, &why), &why);
    oc_tls_watch_reset(&s->tls_files);
    oc_tls_watch_reset(&s->shared_files);
    s->tls_failed = !reload_tls(s);
    note_failures(s);
    if (!s->reload_failed) {
        oc_log(OC_LOG_INFO, "reloaded the credentials");
    }
    warn(s);
}

const char *oc_kv_security_expired(const struct oc_kv_security *s, enum oc_kv_tls_use use) {
    uint64_t expiry_s = stats_of(s, use).expiry_s;

    return expiry_s != 0 && expiry_s < unix_now_s() ? uses[use] : NULL;
}

void oc_kv_security_watch(struct oc_kv_security *s) {
    for (unsigned use = 0; use < by_port.count; use++) {
        const struct oc_tls_stats stats = stats_of(s, use);
        uint64_t count = stats.bad_client + stats.failed - s->reported[use];

        if (count > 0 && stats.refusal != NULL) {
            oc_log_limited(OC_LOG_WARN, "refused TLS handshakes", OC_F_STR("port", uses[use]),
                           OC_F_U64("count", count), OC_F_STR("last_reason", stats.refusal));
            s->reported[use] += count;
        }
    }
}

void oc_kv_security_close(struct oc_kv_security *s) {
    for (unsigned use = 0; use < OC_KV_TLS_USES; use++) {
        oc_tls_unref(s->tls[use]);
    }
    oc_tls_unref(s->calls_server);
    oc_tls_unref(s->calls_client);
    oc_tls_watch_done(&s->tls_files);
    oc_tls_watch_done(&s->shared_files);
    oc_auth_free(s->tokens);
    oc_auth_free(s->event_tokens);
    oc_metrics_free(s->metrics);
    explicit_bzero(s, sizeof *s);
}
