/* TLS: certificates, keys, authorities, and their reload. All that can be wrong with a file is said
 * with its name; OpenSSL's own words alone help nobody. */
#include <errno.h>
#include <fcntl.h>
#include <openssl/err.h>
#include <openssl/x509.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "base/check.h"
#include "io/tls_int.h"

/* The fastest first; all three are sound. */
#define CIPHERS "TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256"

/* What is read from the files. */
struct loaded {
    SSL_CTX *ctx;
    uint64_t from_s, expiry_s;
    bool key_is_open;
};

const char *oc_tls_reason(void) {
    const char *text = ERR_reason_error_string(ERR_peek_error()); /* the first is the cause */

    return text != NULL ? text : "not understood";
}

/* ---- reading files ---- */

/* The operating system's reasons first: they are the frequent ones. */
static int check_readable(const char *what, const char *path, bool *ret_open,
                          struct oc_error *err) {
    struct stat st;
    char byte;
    int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);

    if (fd < 0) {
        return oc_error_errno(err, errno, "cannot read the TLS %s '%s'", what, path);
    }
    int r = fstat(fd, &st) != 0 || (st.st_mode & S_IFMT) == S_IFDIR ? -1 : 0;
    if (r == 0 && ret_open != NULL) {
        *ret_open = (st.st_mode & S_IROTH) != 0;
    }
    ssize_t n = r == 0 ? read(fd, &byte, 1) : -1;
    (void)close(fd);
    if (n != 1) {
        return oc_error_set(err, OC_E_INVALID, "the TLS %s '%s' is %s", what, path,
                            n == 0 ? "empty" : "not a readable file");
    }
    return 0;
}

/* Never ask on a terminal. */
static int no_password(char *buf, int size, int writing, void *user) {
    (void)buf;
    (void)size;
    (void)writing;
    *(bool *)user = true;
    return 0;
}

static uint64_t unix_of(const ASN1_TIME *t) {
    struct tm tm;

    if (t == NULL || ASN1_TIME_to_tm(t, &tm) != 1) {
        return 0;
    }
    time_t s = timegm(&tm);
    return s > 0 ? (uint64_t)s : 1; /* 0 means that there is no certificate */
}

static int load_own(const struct oc_tls *tls, struct loaded *l, struct oc_error *err) {
    bool encrypted = false;
    int r = check_readable("certificate", tls->cert_file, NULL, err);

    if (r == 0) {
        r = check_readable("key", tls->key_file, &l->key_is_open, err);
    }
    if (r != 0) {
        return r;
    }
    if (SSL_CTX_use_certificate_chain_file(l->ctx, tls->cert_file) != 1) {
        return oc_error_set(err, OC_E_INVALID, "the TLS certificate '%s' is not usable PEM: %s",
                            tls->cert_file, oc_tls_reason());
    }
    SSL_CTX_set_default_passwd_cb(l->ctx, no_password);
    SSL_CTX_set_default_passwd_cb_userdata(l->ctx, &encrypted);
    int done = SSL_CTX_use_PrivateKey_file(l->ctx, tls->key_file, SSL_FILETYPE_PEM);
    SSL_CTX_set_default_passwd_cb_userdata(l->ctx, NULL);
    SSL_CTX_set_default_passwd_cb(l->ctx, NULL);
    if (done != 1) {
        int reason = ERR_GET_REASON(ERR_peek_last_error());

        if (reason == X509_R_KEY_VALUES_MISMATCH || reason == X509_R_KEY_TYPE_MISMATCH) {
            return oc_error_set(err, OC_E_INVALID,
                                "the TLS key '%s' does not match the certificate '%s'",
                                tls->key_file, tls->cert_file);
        }
        return oc_error_set(err, OC_E_INVALID, "the TLS key '%s' is not usable: %s", tls->key_file,
                            encrypted ? "it is encrypted with a password" : oc_tls_reason());
    }
    if (SSL_CTX_check_private_key(l->ctx) != 1) {
        return oc_error_set(err, OC_E_INVALID,
                            "the TLS key '%s' does not match the certificate '%s'", tls->key_file,
                            tls->cert_file);
    }
    const X509 *own = SSL_CTX_get0_certificate(l->ctx);
    l->from_s = unix_of(X509_get0_notBefore(own));
    l->expiry_s = unix_of(X509_get0_notAfter(own));
    return 0;
}

static int load_authorities(const struct oc_tls *tls, struct loaded *l, struct oc_error *err) {
    if (tls->ca_file == NULL) {
        if (!tls->server && SSL_CTX_set_default_verify_paths(l->ctx) != 1) {
            return oc_error_set(err, OC_E_INTERNAL, "cannot find the system's CA certificates: %s",
                                oc_tls_reason());
        }
        return 0;
    }
    int r = check_readable("CA file", tls->ca_file, NULL, err);
    if (r != 0) {
        return r;
    }
    if (SSL_CTX_load_verify_file(l->ctx, tls->ca_file) != 1) {
        return oc_error_set(err, OC_E_INVALID, "the TLS CA file '%s' holds no usable PEM: %s",
                            tls->ca_file, oc_tls_reason());
    }
    if (tls->server) {
        STACK_OF(X509_NAME) *names = SSL_load_client_CA_file(tls->ca_file);

        if (names == NULL) {
            return oc_error_set(err, OC_E_INVALID, "the TLS CA file '%s' is not usable: %s",
                                tls->ca_file, oc_tls_reason());
        }
        SSL_CTX_set_client_CA_list(l->ctx, names); /* takes it over */
    }
    return 0;
}

/* ---- the context ---- */

/* Among what the client offers, h2 first. Nothing in common is an error of the client's, as the
 * standard wants it; no offer at all is none. */
static int choose_alpn(SSL *ssl, const unsigned char **out, unsigned char *out_len,
                       const unsigned char *in, unsigned in_len, void *arg) {
    static const unsigned char ours[] = "\x02h2\x08http/1.1";
    unsigned char *chosen;

    (void)ssl;
    (void)arg;
    if (SSL_select_next_proto(&chosen, out_len, ours, sizeof ours - 1, in, in_len) !=
        OPENSSL_NPN_NEGOTIATED) {
        return SSL_TLSEXT_ERR_ALERT_FATAL;
    }
    *out = chosen;
    return SSL_TLSEXT_ERR_OK;
}

static int set_up(const struct oc_tls *tls, SSL_CTX *ctx) {
    static const unsigned char session[] = "ocache";
    bool mutual = tls->server && tls->ca_file != NULL;

    (void)SSL_CTX_set_options(ctx, SSL_OP_NO_RENEGOTIATION | SSL_OP_CIPHER_SERVER_PREFERENCE |
                                       SSL_OP_NO_COMPRESSION);
    (void)SSL_CTX_set_mode(ctx, SSL_MODE_RELEASE_BUFFERS | SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER);
    (void)SSL_CTX_set_session_cache_mode(ctx, SSL_SESS_CACHE_OFF);
    if (SSL_CTX_set_min_proto_version(ctx, TLS1_3_VERSION) != 1 ||
        SSL_CTX_set_ciphersuites(ctx, CIPHERS) != 1 || SSL_CTX_set_max_early_data(ctx, 0) != 1 ||
        SSL_CTX_set_num_tickets(ctx, mutual ? 0 : 1) != 1 ||
        SSL_CTX_set_session_id_context(ctx, session, sizeof session - 1) != 1) {
        return -1;
    }
    if (tls->server) {
        SSL_CTX_set_alpn_select_cb(ctx, choose_alpn, NULL);
        SSL_CTX_set_verify(
            ctx, mutual ? SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT : SSL_VERIFY_NONE,
            NULL);
        return 0;
    }
    SSL_CTX_set_verify(ctx, SSL_VERIFY_PEER, NULL);
    return SSL_CTX_set_alpn_protos(ctx, (const unsigned char *)"\x02h2", 3);
}

static int load(const struct oc_tls *tls, struct loaded *l, struct oc_error *err) {
    *l = (struct loaded){0};
    ERR_clear_error();
    l->ctx = SSL_CTX_new(tls->server ? TLS_server_method() : TLS_client_method());
    if (l->ctx == NULL || set_up(tls, l->ctx) != 0) {
        SSL_CTX_free(l->ctx);
        return oc_error_set(err, OC_E_INTERNAL, "cannot set up TLS: %s", oc_tls_reason());
    }
    int r = load_authorities(tls, l, err);
    if (r == 0 && tls->cert_file != NULL) {
        r = load_own(tls, l, err);
    }
    if (r != 0) {
        SSL_CTX_free(l->ctx);
    }
    ERR_clear_error();
    return r;
}

static void install(struct oc_tls *tls, const struct loaded *l) {
    (void)pthread_mutex_lock(&tls->lock);
    SSL_CTX *old = tls->ctx;
    tls->ctx = l->ctx;
    tls->from_s = l->from_s;
    tls->expiry_s = l->expiry_s;
    tls->key_is_open = l->key_is_open;
    (void)pthread_mutex_unlock(&tls->lock);
    SSL_CTX_free(old);
}

SSL_CTX *oc_tls_context(struct oc_tls *tls) {
    (void)pthread_mutex_lock(&tls->lock);
    SSL_CTX *ctx = tls->ctx;
    int r = SSL_CTX_up_ref(ctx);
    (void)pthread_mutex_unlock(&tls->lock);
    return r == 1 ? ctx : NULL;
}

/* ---- life ---- */

static char *copy(const char *name) {
    return name != NULL && name[0] != '\0' ? strdup(name) : NULL;
}

static bool given(const char *name) {
    return name != NULL && name[0] != '\0';
}

static int check(const struct oc_tls_config *cfg, struct oc_error *err) {
    if (given(cfg->cert_file) != given(cfg->key_file)) {
        return oc_error_set(err, OC_E_INVALID,
                            "TLS needs a certificate and its key: only the %s is given",
                            given(cfg->cert_file) ? "certificate" : "key");
    }
    if (cfg->server && !given(cfg->cert_file)) {
        return oc_error_set(err, OC_E_INVALID,
                            "a TLS client CA is given, but no server certificate");
    }
    return 0;
}

int oc_tls_new(const struct oc_tls_config *cfg, struct oc_tls **ret, struct oc_error *err) {
    struct loaded l;
    int r = check(cfg, err);

    if (r != 0) {
        return r;
    }
    struct oc_tls *tls = calloc(1, sizeof *tls);
    if (tls == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for TLS");
    }
    (void)pthread_mutex_init(&tls->lock, NULL);
    atomic_init(&tls->refs, 1);
    tls->server = cfg->server;
    tls->cert_file = copy(cfg->cert_file);
    tls->key_file = copy(cfg->key_file);
    tls->ca_file = copy(cfg->ca_file);
    if (given(cfg->cert_file) != (tls->cert_file != NULL) ||
        given(cfg->key_file) != (tls->key_file != NULL) ||
        given(cfg->ca_file) != (tls->ca_file != NULL)) {
        r = oc_error_set(err, OC_E_EXHAUSTED, "out of memory for TLS");
    }
    if (r == 0) {
        r = load(tls, &l, err);
    }
    if (r != 0) {
        oc_tls_unref(tls);
        return r;
    }
    install(tls, &l);
    *ret = tls;
    return 0;
}

struct oc_tls *oc_tls_ref(struct oc_tls *tls) {
    atomic_fetch_add_explicit(&tls->refs, 1, memory_order_relaxed);
    return tls;
}

void oc_tls_unref(struct oc_tls *tls) {
    if (tls == NULL || atomic_fetch_sub(&tls->refs, 1) != 1) {
        return;
    }
    SSL_CTX_free(tls->ctx);
    (void)pthread_mutex_destroy(&tls->lock);
    free(tls->cert_file);
    free(tls->key_file);
    free(tls->ca_file);
    free(tls);
}

/* ---- reload, warnings, figures ---- */

static void date_of(uint64_t unix_s, char *dst, size_t len) {
    time_t t = (time_t)unix_s;
    struct tm tm;

    if (gmtime_r(&t, &tm) == NULL || strftime(dst, len, "%Y-%m-%d %H:%M:%S UTC", &tm) == 0) {
        dst[0] = '\0';
    }
}

static int time_error(const struct oc_tls *tls, uint64_t from_s, uint64_t expiry_s, uint64_t unix_s,
                      struct oc_error *err) {
    char date[64];

    if (expiry_s == 0 || (unix_s >= from_s && unix_s <= expiry_s)) {
        return 0;
    }
    bool early = unix_s < from_s;
    date_of(early ? from_s : expiry_s, date, sizeof date);
    return oc_error_set(err, OC_E_INVALID, "the TLS certificate '%s' %s %s", tls->cert_file,
                        early ? "is not valid before" : "expired on", date);
}

int oc_tls_reload(struct oc_tls *tls, struct oc_error *err) {
    struct loaded l;
    int r = load(tls, &l, err);

    if (r != 0) {
        return r;
    }
    uint64_t now_s = oc_clock_now(oc_clock_real()).wall_ns / OC_NS_PER_S;
    r = time_error(tls, l.from_s, l.expiry_s, now_s, err);
    if (r != 0) {
        SSL_CTX_free(l.ctx);
        return r;
    }
    install(tls, &l);
    return 0;
}

bool oc_tls_warning(struct oc_tls *tls, unsigned n, uint64_t unix_s, struct oc_error *ret) {
    (void)pthread_mutex_lock(&tls->lock);
    uint64_t from_s = tls->from_s, expiry_s = tls->expiry_s;
    bool key_is_open = tls->key_is_open;
    (void)pthread_mutex_unlock(&tls->lock);
    if (time_error(tls, from_s, expiry_s, unix_s, ret) != 0 && n-- == 0) {
        return true;
    }
    if (key_is_open && n-- == 0) {
        (void)oc_error_set(ret, OC_E_INVALID, "the TLS key '%s' is world-readable (chmod o-r)",
                           tls->key_file);
        return true;
    }
    return false;
}

void oc_tls_stats(struct oc_tls *tls, struct oc_tls_stats *ret) {
    (void)pthread_mutex_lock(&tls->lock);
    ret->expiry_s = tls->expiry_s;
    (void)pthread_mutex_unlock(&tls->lock);
    ret->ok = atomic_load_explicit(&tls->ok, memory_order_relaxed);
    ret->bad_client = atomic_load_explicit(&tls->bad_client, memory_order_relaxed);
    ret->failed = atomic_load_explicit(&tls->failed, memory_order_relaxed);
    ret->incomplete = atomic_load_explicit(&tls->incomplete, memory_order_relaxed);
}
