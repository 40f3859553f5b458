/* TLS on a connection: OpenSSL between memory and memory.
 *
 * In: what a recv brought lies in the loop's read buffer, OpenSSL takes it from there, and the
 * plain bytes are handed on at once. Out: up to CHUNK_BYTES of plain bytes are encrypted into a
 * buffer of the loop's, in full records, and leave in one system call; small pieces are gathered
 * first, so that a frame's head does not get a record of its own. Only what the kernel does not
 * take of that is kept with the connection, so one that does nothing holds no buffers. */
#include <openssl/err.h>
#include <openssl/x509v3.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "io/tls_impl.h"
#include "io/tls_int.h"

#define RECORD_BYTES  ((size_t)16384)
#define CHUNK_BYTES   (16 * RECORD_BYTES) /* encrypted at once */
#define OUT_BYTES     (CHUNK_BYTES + 64 * 1024)
#define PLAIN_BYTES   (OC_LOOP_READ_BYTES + RECORD_BYTES)
#define BUFFERS_BYTES (OUT_BYTES + PLAIN_BYTES + RECORD_BYTES)
/* What may wait for the kernel: a chunk, and then answers that TLS itself owes the peer. */
#define PENDING_BYTES (OUT_BYTES * 2)

struct oc_tls_conn {
    struct oc_tls *tls;
    SSL *ssl;
    struct oc_span in; /* what OpenSSL may read now */
    uint8_t *out;      /* where it writes: the loop's, while we are in here */
    size_t out_len;
    uint8_t *pending;
    size_t pending_len, pending_at;
    bool established, counted, broken, said_end;
    char why[192];
    /* What oc_tcp_peer_is has found: with which load, until when, and the last name that matched.
     */
    unsigned verified_load;
    uint64_t trusted_until_s;
    char *peer_name;
    struct oc_tls_digest peer_key; /* with pinned keys; see oc_tls_key_verify */
};

/* ---- OpenSSL's side: memory ---- */

static int bio_write(BIO *bio, const char *p, int len) {
    struct oc_tls_conn *c = BIO_get_data(bio);

    if (len <= 0 || c->out == NULL || (size_t)len > OUT_BYTES - c->out_len) {
        return -1; /* never in a chunk; the connection fails */
    }
    memcpy(c->out + c->out_len, p, (size_t)len);
    c->out_len += (size_t)len;
    return len;
}

static int bio_read(BIO *bio, char *p, int len) {
    struct oc_tls_conn *c = BIO_get_data(bio);
    size_t n = len > 0 && (size_t)len < c->in.len ? (size_t)len : c->in.len;

    BIO_clear_retry_flags(bio);
    if (n == 0 || len <= 0) {
        BIO_set_retry_read(bio);
        return -1;
    }
    memcpy(p, c->in.p, n);
    c->in.p += n;
    c->in.len -= n;
    return (int)n;
}

static long bio_ctrl(BIO *bio, int cmd, long num, void *ptr) {
    (void)bio;
    (void)num;
    (void)ptr;
    return cmd == BIO_CTRL_FLUSH; /* nothing to do, and done */
}

static BIO_METHOD *bio_method;

static void make_method(void) {
    bio_method = BIO_meth_new(BIO_get_new_index() | BIO_TYPE_SOURCE_SINK, "ocache");
    if (bio_method != NULL) {
        (void)BIO_meth_set_write(bio_method, bio_write); /* plain setters */
        (void)BIO_meth_set_read(bio_method, bio_read);
        (void)BIO_meth_set_ctrl(bio_method, bio_ctrl);
    }
}

static bool attach_memory(struct oc_tls_conn *c) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;

    (void)pthread_once(&once, make_method);
    BIO *bio = bio_method != NULL ? BIO_new(bio_method) : NULL;
    if (bio == NULL) {
        return false;
    }
    BIO_set_data(bio, c);
    BIO_set_init(bio, 1);
    SSL_set_bio(c->ssl, bio, bio);
    return true;
}

/* ---- the end ---- */

static bool peer_certificate_failed(const struct oc_tls_conn *c) {
    int reason = ERR_GET_REASON(ERR_peek_last_error());

    return SSL_get_verify_result(c->ssl) != X509_V_OK ||
           reason == SSL_R_PEER_DID_NOT_RETURN_A_CERTIFICATE ||
           reason == SSL_R_CERTIFICATE_VERIFY_FAILED;
}

static void count(struct oc_tls_conn *c, _Atomic uint64_t *which) {
    if (!c->counted && c->tls->server) {
        atomic_fetch_add_explicit(which, 1, memory_order_relaxed);
    }
    c->counted = true;
}

/* Somebody took https for http: the one mistake that deserves an answer in its own language. */
static void answer_http(struct oc_tls_conn *c) {
    static const char text[] = "HTTP/1.0 400 Bad Request\r\n"
                               "Content-Type: text/plain; charset=utf-8\r\n"
                               "Connection: close\r\n\r\n"
                               "this port speaks TLS: use https\n";

    if (c->tls->server && !c->established && c->out_len == 0 &&
        ERR_GET_REASON(ERR_peek_error()) == SSL_R_HTTP_REQUEST) {
        memcpy(c->out, text, sizeof text - 1);
        c->out_len = sizeof text - 1;
    }
}

static int broke(struct oc_tls_conn *c) {
    long verify = SSL_get_verify_result(c->ssl);

    answer_http(c);

    c->broken = true;
    if (!c->established) {
        atomic_store(&c->tls->refusal,
                     verify != X509_V_OK ? X509_verify_cert_error_string(verify) : oc_tls_reason());
        count(c, peer_certificate_failed(c) ? &c->tls->bad_client : &c->tls->failed);
    }
    if (verify == X509_V_ERR_APPLICATION_VERIFICATION) {
        (void)snprintf(c->why, sizeof c->why, "the peer does not have the expected key");
    } else if (verify != X509_V_OK) {
        (void)snprintf(c->why, sizeof c->why, "the certificate is not accepted: %s",
                       X509_verify_cert_error_string(verify));
    } else if (!c->tls->server && !c->established &&
               ERR_GET_REASON(ERR_peek_error()) == SSL_R_WRONG_VERSION_NUMBER) {
        (void)snprintf(c->why, sizeof c->why, "the port does not speak TLS");
    } else {
        (void)snprintf(c->why, sizeof c->why, "%s", oc_tls_reason());
    }
    ERR_clear_error();
    return OC_E_UNAVAILABLE;
}

/* ---- to the kernel ---- */

static int keep(struct oc_tls_conn *c, const uint8_t *p, size_t len) {
    size_t left = c->pending_len - c->pending_at;

    if (len > PENDING_BYTES - left) {
        (void)snprintf(c->why, sizeof c->why, "the peer is not reading TLS responses");
        return OC_E_EXHAUSTED;
    }
    uint8_t *bytes = malloc(left + len);
    if (bytes == NULL) {
        return OC_E_EXHAUSTED;
    }
    if (left > 0) {
        memcpy(bytes, c->pending + c->pending_at, left);
    }
    memcpy(bytes + left, p, len);
    free(c->pending);
    c->pending = bytes;
    c->pending_at = 0;
    c->pending_len = left + len;
    return 0;
}

size_t oc_tls_pending(const struct oc_tcp *t) {
    return t->tls->pending_len - t->tls->pending_at;
}

int oc_tls_flush(struct oc_tcp *t) {
    struct oc_tls_conn *c = t->tls;

    while (c->pending_at < c->pending_len) {
        struct iovec iov = {c->pending + c->pending_at, c->pending_len - c->pending_at};
        int64_t n = oc_tcp_raw_writev(t, &iov, 1);

        if (n <= 0) {
            return (int)n;
        }
        c->pending_at += (size_t)n;
    }
    free(c->pending);
    c->pending = NULL;
    c->pending_at = c->pending_len = 0;
    return 0;
}

/* What OpenSSL has written goes out, behind what waits. */
static int out_send(struct oc_tcp *t) {
    struct oc_tls_conn *c = t->tls;
    size_t sent = 0;
    int r = oc_tls_flush(t);

    if (r == 0 && c->out_len > 0 && !oc_tls_pending(t)) {
        struct iovec iov = {c->out, c->out_len};
        int64_t n = oc_tcp_raw_writev(t, &iov, 1);

        r = n < 0 ? (int)n : 0;
        sent = n < 0 ? 0 : (size_t)n;
    }
    if (r == 0 && sent < c->out_len) {
        r = keep(c, c->out + sent, c->out_len - sent);
    }
    c->out_len = 0;
    return r;
}

static uint8_t *plain_buffer(const struct oc_tcp *t) {
    return t->loop->tls_buffers + OUT_BYTES;
}

/* Of its own: a user may write while it looks at what was read. */
static uint8_t *stage_buffer(const struct oc_tcp *t) {
    return plain_buffer(t) + PLAIN_BYTES;
}

static void enter(struct oc_tcp *t) {
    t->tls->out = t->loop->tls_buffers;
    t->tls->out_len = 0;
    ERR_clear_error(); /* another library's leavings would be taken for ours */
}

/* ---- in ---- */

/* True when it is done, or broke. */
static bool handshake(struct oc_tls_conn *c, int *ret_code) {
    int rv = SSL_do_handshake(c->ssl);

    *ret_code = 0;
    if (rv == 1) {
        c->established = true;
        count(c, &c->tls->ok);
        return true;
    }
    if (SSL_get_error(c->ssl, rv) == SSL_ERROR_WANT_READ) {
        return false;
    }
    *ret_code = broke(c);
    return true;
}

/* Decrypts all of c->in into the plain buffer. */
static enum oc_tls_input decrypt(struct oc_tcp *t, size_t *ret_len) {
    struct oc_tls_conn *c = t->tls;
    uint8_t *plain = plain_buffer(t);
    size_t len = 0, n;
    int code;

    *ret_len = 0;
    if (!c->established && (!handshake(c, &code) || code != 0)) {
        return c->broken ? OC_TLS_BROKEN : OC_TLS_MORE;
    }
    for (;;) {
        size_t room = PLAIN_BYTES - len;
        int rv = room > 0 ? SSL_read_ex(c->ssl, plain + len, room, &n) : 0;

        if (rv != 1) {
            int why = room > 0 ? SSL_get_error(c->ssl, rv) : SSL_ERROR_SSL;

            *ret_len = len;
            if (why == SSL_ERROR_WANT_READ) {
                return OC_TLS_MORE;
            }
            if (why == SSL_ERROR_ZERO_RETURN) {
                return OC_TLS_END;
            }
            (void)broke(c);
            return OC_TLS_BROKEN;
        }
        len += n;
    }
}

enum oc_tls_input oc_tls_input(struct oc_tcp *t, struct oc_span bytes) {
    struct oc_tls_conn *c = t->tls;
    size_t len;

    if (c->broken) {
        return OC_TLS_BROKEN;
    }
    bool handshaking = !c->established;
    enter(t);
    c->in = bytes;
    enum oc_tls_input r = decrypt(t, &len);
    c->in = OC_SPAN_EMPTY;
    int sent = out_send(t);
    bool reads_on = sent == OC_E_UNAVAILABLE && t->keeps_input; /* the peer has closed */

    if (sent < 0 && r == OC_TLS_MORE && !reads_on) { /* an alert is good will only */
        c->broken = true;
        r = OC_TLS_BROKEN;
    }
    if (len > 0) {
        t->events->read(t->user, oc_span(plain_buffer(t), len));
    }
    /* A refused handshake ends in order: a reset could overtake the alert that says why. */
    return r == OC_TLS_BROKEN && handshaking && c->tls->server ? OC_TLS_END : r;
}

/* ---- out ---- */

bool oc_tls_can_write(const struct oc_tcp *t) {
    return t->tls->established && t->tls->pending_len == 0;
}

struct cursor {
    const struct iovec *iov;
    int count, at;
    size_t offset;
};

static size_t piece(struct cursor *cur, const uint8_t **ret) {
    while (cur->at < cur->count && cur->offset == cur->iov[cur->at].iov_len) {
        cur->at++;
        cur->offset = 0;
    }
    if (cur->at == cur->count) {
        return 0;
    }
    *ret = (const uint8_t *)cur->iov[cur->at].iov_base + cur->offset;
    return cur->iov[cur->at].iov_len - cur->offset;
}

/* The next bytes to encrypt, at most `max`: a long piece as it is, in full records, short ones
 * gathered into one record in `stage`. */
static size_t next_plain(struct cursor *cur, size_t max, uint8_t *stage, const uint8_t **ret) {
    const uint8_t *p = NULL;
    size_t n = piece(cur, &p);

    if (n >= RECORD_BYTES && max >= RECORD_BYTES) {
        n = n < max ? n : max;
        n -= n % RECORD_BYTES;
        cur->offset += n;
        *ret = p;
        return n;
    }
    size_t len = 0, room = max < RECORD_BYTES ? max : RECORD_BYTES;
    for (; n > 0 && len < room; n = piece(cur, &p)) {
        n = n < room - len ? n : room - len;
        memcpy(stage + len, p, n);
        len += n;
        cur->offset += n;
    }
    *ret = stage;
    return len;
}

/* Encrypt up to a chunk; *ret_len: plain bytes, 0 at the end. */
static int encrypt_chunk(struct oc_tcp *t, struct cursor *cur, size_t *ret_len) {
    struct oc_tls_conn *c = t->tls;
    const uint8_t *p;
    size_t done = 0, n, wrote;

    while (done < CHUNK_BYTES &&
           (n = next_plain(cur, CHUNK_BYTES - done, stage_buffer(t), &p)) > 0) {
        if (SSL_write_ex(c->ssl, p, n, &wrote) != 1 || wrote != n) {
            return broke(c);
        }
        done += n;
    }
    *ret_len = done;
    return 0;
}

int64_t oc_tls_writev(struct oc_tcp *t, const struct iovec *iov, int iov_count) {
    struct oc_tls_conn *c = t->tls;
    struct cursor cur = {iov, iov_count, 0, 0};
    int64_t total = 0;

    if (c->broken || c->said_end) {
        return OC_E_UNAVAILABLE;
    }
    if (!c->established || !t->writable) {
        return 0;
    }
    int r = oc_tls_flush(t);
    while (r == 0 && t->writable && !oc_tls_pending(t)) {
        size_t n = 0;

        enter(t);
        r = encrypt_chunk(t, &cur, &n);
        if (r == 0) {
            r = out_send(t);
        }
        if (n == 0) {
            break;
        }
        total += (int64_t)n;
    }
    return r < 0 ? r : total;
}

void oc_tls_shutdown(struct oc_tcp *t) {
    struct oc_tls_conn *c = t->tls;

    if (c->said_end || c->broken || !c->established) {
        return;
    }
    c->said_end = true;
    enter(t);
    (void)SSL_shutdown(c->ssl); /* only writes: nobody waits for the peer's */
    (void)out_send(t);          /* the connection ends in any case */
    ERR_clear_error();
}

/* ---- birth and death ---- */

/* Certificates and SNI (RFC 6066, 3) have a name without its final dot, and an address without
 * brackets or zone. */
static int name_server(SSL *ssl, const char *written) {
    const char *host = written + (written[0] == '[');
    size_t len = strcspn(host, strchr(host, ':') != NULL ? "%]" : "");
    char name[256];

    len -= len > 1 && host[len - 1] == '.';
    if (len == 0 || len >= sizeof name) {
        return -1;
    }
    memcpy(name, host, len);
    name[len] = '\0';
    if (X509_VERIFY_PARAM_set1_ip_asc(SSL_get0_param(ssl), name) == 1) {
        return 0; /* an address is not sent as a name */
    }
    ERR_clear_error();
    long sent = SSL_set_tlsext_host_name(ssl, name);
    return SSL_set1_host(ssl, name) == 1 && sent == 1 ? 0 : -1;
}

static bool expect_peer(struct oc_tls_conn *c, const struct oc_tls *tls, const char *server_name) {
    if (!tls->pinned) {
        return tls->server || server_name == NULL || name_server(c->ssl, server_name) == 0;
    }
    if (!tls->server) {
        OC_CHECK(server_name != NULL);
        (void)snprintf(c->peer_key.text, sizeof c->peer_key.text, "%s", server_name);
    }
    return SSL_set_app_data(c->ssl, &c->peer_key) == 1;
}

static bool buffers(struct oc_loop *loop) {
    if (loop->tls_buffers == NULL) {
        loop->tls_buffers = malloc(BUFFERS_BYTES);
    }
    return loop->tls_buffers != NULL;
}

int oc_tcp_secure(struct oc_tcp *t, struct oc_tls *tls, const char *server_name) {
    OC_MAGIC_CHECK(t, OC_TCP_MAGIC);
    OC_CHECK(t->tls == NULL && t->events == NULL);
    struct oc_tls_conn *c = calloc(1, sizeof *c);
    SSL_CTX *ctx = c != NULL && buffers(t->loop) ? oc_tls_context(tls) : NULL;

    if (ctx != NULL) {
        c->ssl = SSL_new(ctx);
        SSL_CTX_free(ctx);
    }
    if (ctx == NULL || c->ssl == NULL || !attach_memory(c) || !expect_peer(c, tls, server_name)) {
        ERR_clear_error();
        if (c != NULL) {
            SSL_free(c->ssl);
        }
        free(c);
        return OC_E_EXHAUSTED;
    }
    c->tls = oc_tls_ref(tls);
    t->tls = c;
    if (tls->server) {
        SSL_set_accept_state(c->ssl);
        return 0;
    }
    int code;
    SSL_set_connect_state(c->ssl);
    enter(t);
    (void)handshake(c, &code); /* it cannot be done yet */
    return code == 0 ? out_send(t) : code;
}

const char *oc_tcp_tls_error(const struct oc_tcp *t) {
    return t->tls != NULL && t->tls->why[0] != '\0' ? t->tls->why : NULL;
}

bool oc_tcp_peer_is(struct oc_tcp *t, const char *name) {
    struct oc_tls_conn *c = t->tls;
    X509 *cert = c != NULL && c->established ? SSL_get0_peer_certificate(c->ssl) : NULL;

    if (cert == NULL) {
        return false;
    }
    if (c->tls->pinned) {
        return name == NULL || strcmp(c->peer_key.text, name) == 0;
    }
    unsigned load = atomic_load(&c->tls->loads);
    if (c->verified_load != load) {
        c->verified_load = load;
        c->trusted_until_s = oc_tls_verify_again(c->tls, c->ssl);
    }
    if (oc_loop_now(t->loop).wall_ns / OC_NS_PER_S >= c->trusted_until_s) {
        return false;
    }
    if (name == NULL || (c->peer_name != NULL && strcmp(c->peer_name, name) == 0)) {
        return true;
    }
    free(c->peer_name);
    bool matches = oc_tls_certifies(cert, name);
    c->peer_name = matches ? strdup(name) : NULL;
    return matches;
}

void oc_tls_free(struct oc_tcp *t) {
    struct oc_tls_conn *c = t->tls;

    if (c == NULL) {
        return;
    }
    t->tls = NULL;
    count(c, &c->tls->incomplete);
    SSL_free(c->ssl);
    ERR_clear_error();
    oc_tls_unref(c->tls);
    free(c->pending);
    free(c->peer_name);
    free(c);
}
