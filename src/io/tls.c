/* TLS: certificates, keys, authorities, and their reload. All that can be wrong with a file is said
 * with its name; OpenSSL's own words alone help nobody. */
#include <openssl/err.h>
#include <openssl/x509v3.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/check.h"
#include "io/path.h"
#include "io/tls_int.h"

/* The fastest first; all three are sound. */
#define CIPHERS "TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256"
/* Forward secrecy and AEAD only (RFC 9113, 9.2.2). */
#define CIPHERS_TLS12 "ECDHE+AESGCM:ECDHE+CHACHA20"

/* What is read from the files. */
struct loaded {
    SSL_CTX *ctx;
    uint64_t from_s, expiry_s;
    bool key_is_open, no_names;
};

const char *oc_tls_reason(void) {
    const char *text = ERR_reason_error_string(ERR_peek_error()); /* the first is the cause */

    return text != NULL ? text : "not understood";
}

/* ---- reading files ---- */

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

/* Whether the certificate has a DNS name or an IP address as a subjectAltName. */
static bool has_alt_names(const X509 *cert) {
    GENERAL_NAMES *names = X509_get_ext_d2i(cert, NID_subject_alt_name, NULL, NULL);
    bool found = false;

    for (int i = 0; i < sk_GENERAL_NAME_num(names); i++) {
        int type = sk_GENERAL_NAME_value(names, i)->type;

        found = found || type == GEN_DNS || type == GEN_IPADD;
    }
    GENERAL_NAMES_free(names);
    return found;
}

bool oc_tls_certifies(X509 *cert, const char *name) {
    unsigned flags = X509_CHECK_FLAG_NO_PARTIAL_WILDCARDS |
                     (has_alt_names(cert) ? X509_CHECK_FLAG_NEVER_CHECK_SUBJECT : 0);
    int by_address = X509_check_ip_asc(cert, name, 0); /* -2: the name is no address */

    return by_address == 1 ||
           (by_address == -2 && name[0] != '.' && X509_check_host(cert, name, 0, flags, NULL) == 1);
}

static bool use_chain(SSL_CTX *ctx, BIO *pem) {
    bool encrypted;
    X509 *cert = PEM_read_bio_X509_AUX(pem, NULL, no_password, &encrypted);
    bool ok = cert != NULL && SSL_CTX_use_certificate(ctx, cert) == 1;

    X509_free(cert);
    while (ok && (cert = PEM_read_bio_X509(pem, NULL, no_password, &encrypted)) != NULL) {
        ok = SSL_CTX_add1_chain_cert(ctx, cert) == 1;
        X509_free(cert);
    }
    ok = ok && ERR_GET_REASON(ERR_peek_last_error()) == PEM_R_NO_START_LINE; /* the end */
    if (ok) {
        ERR_clear_error();
    }
    return ok;
}

static int use_key(const struct oc_tls *tls, SSL_CTX *ctx, BIO *pem, struct oc_error *err) {
    bool encrypted = false;
    EVP_PKEY *key = PEM_read_bio_PrivateKey(pem, NULL, no_password, &encrypted);

    if (key == NULL) {
        return oc_error_set(err, OC_E_INVALID, "the TLS key '%s' is not usable: %s", tls->key_file,
                            encrypted ? "it is encrypted with a password"
                                      : "it holds no complete PEM private key");
    }
    bool matches = SSL_CTX_use_PrivateKey(ctx, key) == 1 && SSL_CTX_check_private_key(ctx) == 1;
    EVP_PKEY_free(key);
    return matches ? 0
                   : oc_error_set(err, OC_E_INVALID,
                                  "the TLS key '%s' does not match the certificate '%s'",
                                  tls->key_file, tls->cert_file);
}

static int load_own(const struct oc_tls *tls, struct loaded *l, struct oc_error *err) {
    BIO *chain = NULL, *key = NULL;
    int r = oc_tls_read_pem("certificate", tls->cert_file, &chain, NULL, err);

    r = r == 0 ? oc_tls_read_pem("key", tls->key_file, &key, &l->key_is_open, err) : r;
    if (r == 0 && !use_chain(l->ctx, chain)) {
        r = oc_error_set(err, OC_E_INVALID, "the TLS certificate '%s' is not usable PEM: %s",
                         tls->cert_file, oc_tls_reason());
    }
    r = r == 0 ? use_key(tls, l->ctx, key, err) : r;
    BIO_free(chain);
    BIO_free(key);
    if (r != 0) {
        return r;
    }
    X509 *own = SSL_CTX_get0_certificate(l->ctx);
    if (tls->own_name != NULL && !oc_tls_certifies(own, tls->own_name)) {
        return oc_error_set(err, OC_E_INVALID,
                            "the TLS certificate '%s' is not for '%s' (add it as a subjectAltName)",
                            tls->cert_file, tls->own_name);
    }
    l->from_s = unix_of(X509_get0_notBefore(own));
    l->expiry_s = unix_of(X509_get0_notAfter(own));
    l->no_names = !has_alt_names(own);
    return 0;
}

/* A server also tells its clients which CAs it accepts, each name once. */
static bool trust(const struct oc_tls *tls, SSL_CTX *ctx, X509 *ca) {
    const STACK_OF(X509_NAME) *names = SSL_CTX_get_client_CA_list(ctx);
    bool announce = tls->server;

    for (int i = 0; announce && i < sk_X509_NAME_num(names); i++) {
        announce = X509_NAME_cmp(sk_X509_NAME_value(names, i), X509_get_subject_name(ca)) != 0;
    }
    return X509_STORE_add_cert(SSL_CTX_get_cert_store(ctx), ca) == 1 &&
           (!announce || SSL_CTX_add_client_CA(ctx, ca) == 1);
}

static int load_authorities(const struct oc_tls *tls, struct loaded *l, struct oc_error *err) {
    bool encrypted;
    BIO *pem;

    if (tls->ca_file == NULL) {
        if (!tls->server && SSL_CTX_set_default_verify_paths(l->ctx) != 1) {
            return oc_error_set(err, OC_E_INTERNAL, "cannot find the system's CA certificates: %s",
                                oc_tls_reason());
        }
        return 0;
    }
    int r = oc_tls_read_pem("CA file", tls->ca_file, &pem, NULL, err);
    if (r != 0) {
        return r;
    }
    STACK_OF(X509_INFO) *all = PEM_X509_INFO_read_bio(pem, NULL, no_password, &encrypted);
    bool ok = all != NULL, any = false;

    for (int i = 0; ok && i < sk_X509_INFO_num(all); i++) {
        X509 *ca = sk_X509_INFO_value(all, i)->x509;

        ok = ca == NULL || trust(tls, l->ctx, ca);
        any = any || ca != NULL;
    }
    sk_X509_INFO_pop_free(all, X509_INFO_free);
    BIO_free(pem);
    return ok && any
               ? 0
               : oc_error_set(err, OC_E_INVALID, "the TLS CA file '%s' holds no usable PEM: %s",
                              tls->ca_file, ok ? "no certificate found" : oc_tls_reason());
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

/* OpenSSL matches more than RFC 9525 and curl do: the common name when the certificate has IP
 * addresses as its only alternative names, and every subdomain for a name that starts with a dot.
 */
static int verify_server(X509_STORE_CTX *store, void *arg) {
    X509_VERIFY_PARAM *param = X509_STORE_CTX_get0_param(store);
    const char *host = X509_VERIFY_PARAM_get0_host(param, 0);
    unsigned flags = X509_CHECK_FLAG_NO_PARTIAL_WILDCARDS;

    (void)arg;
    if (host != NULL && host[0] == '.') {
        X509_STORE_CTX_set_error(store, X509_V_ERR_HOSTNAME_MISMATCH);
        return 0;
    }
    if (has_alt_names(X509_STORE_CTX_get0_cert(store))) {
        flags |= X509_CHECK_FLAG_NEVER_CHECK_SUBJECT;
    }
    X509_VERIFY_PARAM_set_hostflags(param, flags);
    return X509_verify_cert(store) == 1;
}

static int set_up(const struct oc_tls *tls, SSL_CTX *ctx) {
    static const unsigned char session[] = "ocache";
    bool mutual = tls->server && (tls->ca_file != NULL || tls->pinned);

    (void)SSL_CTX_set_options(ctx, SSL_OP_NO_RENEGOTIATION | SSL_OP_CIPHER_SERVER_PREFERENCE |
                                       SSL_OP_NO_COMPRESSION | (mutual ? SSL_OP_NO_TICKET : 0));
    (void)SSL_CTX_set_mode(ctx, SSL_MODE_RELEASE_BUFFERS | SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER);
    (void)SSL_CTX_set_session_cache_mode(ctx, SSL_SESS_CACHE_OFF);
    /* A partial chain: every certificate in the CA file is trusted, root or not. */
    if (X509_VERIFY_PARAM_set_flags(SSL_CTX_get0_param(ctx), X509_V_FLAG_PARTIAL_CHAIN) != 1 ||
        SSL_CTX_set_min_proto_version(ctx, tls->allow_tls12 ? TLS1_2_VERSION : TLS1_3_VERSION) !=
            1 ||
        SSL_CTX_set_cipher_list(ctx, CIPHERS_TLS12) != 1 ||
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
    SSL_CTX_set_cert_verify_callback(ctx, verify_server, NULL);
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
    tls->no_names = l->no_names;
    atomic_fetch_add(&tls->loads, 1);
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

uint64_t oc_tls_verify_again(struct oc_tls *tls, const SSL *ssl) {
    SSL_CTX *ctx = oc_tls_context(tls);
    X509_STORE_CTX *check = X509_STORE_CTX_new();
    uint64_t until_s = 0;

    if (ctx != NULL && check != NULL &&
        X509_STORE_CTX_init(check, SSL_CTX_get_cert_store(ctx), SSL_get0_peer_certificate(ssl),
                            SSL_get_peer_cert_chain(ssl)) == 1) {
        X509_STORE_CTX_set_flags(check, X509_V_FLAG_PARTIAL_CHAIN);
        until_s = X509_verify_cert(check) == 1 ? UINT64_MAX : 0;
    }
    for (int i = 0; until_s > 0 && i < sk_X509_num(X509_STORE_CTX_get0_chain(check)); i++) {
        uint64_t expiry_s =
            unix_of(X509_get0_notAfter(sk_X509_value(X509_STORE_CTX_get0_chain(check), i)));

        until_s = expiry_s < until_s ? expiry_s : until_s;
    }
    X509_STORE_CTX_free(check);
    SSL_CTX_free(ctx);
    ERR_clear_error();
    return until_s;
}

/* ---- life ---- */

static char *copy(const char *name) {
    return name != NULL && name[0] != '\0' ? oc_path_dup(name) : NULL;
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
    tls->allow_tls12 = cfg->allow_tls12;
    tls->own_name = cfg->own_name;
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

/* NULL on failure. */
static struct oc_tls *new_pinned_side(bool server, EVP_PKEY *key, X509 *cert) {
    struct oc_tls *tls = calloc(1, sizeof *tls);

    if (tls == NULL) {
        return NULL;
    }
    (void)pthread_mutex_init(&tls->lock, NULL);
    atomic_init(&tls->refs, 1);
    tls->server = server;
    tls->pinned = true;
    tls->ctx = SSL_CTX_new(server ? TLS_server_method() : TLS_client_method());
    if (tls->ctx == NULL || set_up(tls, tls->ctx) != 0 ||
        SSL_CTX_use_cert_and_key(tls->ctx, cert, key, NULL, 1) != 1) {
        oc_tls_unref(tls);
        return NULL;
    }
    (void)SSL_CTX_set_mode(tls->ctx, SSL_MODE_NO_AUTO_CHAIN); /* it returns the new mode */
    SSL_CTX_set_cert_verify_callback(tls->ctx, oc_tls_key_verify, NULL);
    return tls;
}

int oc_tls_new_pinned(struct oc_tls **ret_server, struct oc_tls **ret_client,
                      struct oc_tls_digest *ret_digest, struct oc_error *err) {
    struct oc_tls *server = NULL, *client = NULL;
    EVP_PKEY *key = NULL;
    X509 *cert = NULL;
    int r = 0;

    ERR_clear_error();
    if (oc_tls_key_make(&key, &cert) && oc_tls_key_digest(cert, ret_digest) &&
        (server = new_pinned_side(true, key, cert)) != NULL &&
        (client = new_pinned_side(false, key, cert)) != NULL) {
        *ret_server = server;
        *ret_client = client;
    } else {
        r = oc_error_set(err, OC_E_INTERNAL, "cannot make a TLS key: %s", oc_tls_reason());
        oc_tls_unref(server);
    }
    EVP_PKEY_free(key);
    X509_free(cert);
    ERR_clear_error();
    return r;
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
    bool key_is_open = tls->key_is_open, no_names = tls->no_names;
    (void)pthread_mutex_unlock(&tls->lock);
    if (time_error(tls, from_s, expiry_s, unix_s, ret) != 0 && n-- == 0) {
        return true;
    }
    if (key_is_open && n-- == 0) {
        (void)oc_error_set(ret, OC_E_INVALID, "the TLS key '%s' is world-readable (chmod o-r)",
                           tls->key_file);
        return true;
    }
    if (no_names && tls->server && n == 0) {
        (void)oc_error_set(
            ret, OC_E_INVALID,
            "the TLS certificate '%s' has no subjectAltName, which many clients require",
            tls->cert_file);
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
    ret->refusal = atomic_load(&tls->refusal);
    ret->incomplete = atomic_load_explicit(&tls->incomplete, memory_order_relaxed);
}
