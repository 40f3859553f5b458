/* Between tls.c (certificates) and tls_conn.c (connections). */
#ifndef OC_IO_TLS_INT_H
#define OC_IO_TLS_INT_H

#include <openssl/ssl.h>
#include <pthread.h>
#include <stdatomic.h>

#include "io/tls.h"

struct oc_tls {
    _Atomic unsigned refs;
    bool server, allow_tls12;
    bool pinned; /* see oc_tls_new_pinned */
    char *cert_file, *key_file, *ca_file;
    const char *own_name;
    _Atomic unsigned loads; /* of the files, so far */
    pthread_mutex_t lock;   /* the next five; a leaf */
    SSL_CTX *ctx;
    uint64_t from_s, expiry_s;   /* of our certificate; 0, 0: there is none */
    bool key_is_open;            /* everybody can read it */
    bool no_names;               /* our certificate has no subjectAltName */
    const char *_Atomic refusal; /* static */
    _Atomic uint64_t ok, bad_client, failed, incomplete;
};

/* A reference to what is in use now. */
SSL_CTX *oc_tls_context(struct oc_tls *tls);
/* The cleaned text of a PEM file, for BIO_free. `what` names it in errors. *ret_open (may be NULL):
 * everybody can read the file. */
int oc_tls_read_pem(const char *what, const char *path, BIO **ret, bool *ret_open,
                    struct oc_error *err);
/* By the rules for a server's name: a DNS name or an IP address. */
bool oc_tls_certifies(X509 *cert, const char *name);
/* Verifies the peer's chain against the CAs in use now. Returns the unix time at which its first
 * certificate expires, or 0 if it is not trusted. */
uint64_t oc_tls_verify_again(struct oc_tls *tls, const SSL *ssl);
/* tls_key.c. A new key with a certificate that it has signed itself. */
bool oc_tls_key_make(EVP_PKEY **ret_key, X509 **ret_cert);
bool oc_tls_key_digest(const X509 *cert, struct oc_tls_digest *ret);
/* For SSL_CTX_set_cert_verify_callback. The connection's application data is a digest: a client's
 * must be that of the server's key, and a server's becomes that of the client's key. */
int oc_tls_key_verify(X509_STORE_CTX *store, void *arg);
/* What OpenSSL has against it, in words; static. */
const char *oc_tls_reason(void);

#endif
