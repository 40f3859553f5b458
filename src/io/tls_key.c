/* A key that exists only in this process. Peers know it by its digest, so its certificate is just
 * the envelope that TLS needs: nobody checks its names, dates or signature. */
#include <openssl/ec.h>
#include <openssl/x509.h>
#include <stdio.h>

#include "io/tls_int.h"

bool oc_tls_key_make(EVP_PKEY **ret_key, X509 **ret_cert) {
    EVP_PKEY *key = EVP_EC_gen("P-256");
    X509 *cert = X509_new();

    /* RFC 5280, 4.1.2.5 reserves that date for a certificate without an expiry. */
    if (key == NULL || cert == NULL ||
        X509_NAME_add_entry_by_txt(X509_get_subject_name(cert), "CN", MBSTRING_ASC,
                                   (const unsigned char *)"peer", -1, -1, 0) != 1 ||
        X509_set_issuer_name(cert, X509_get_subject_name(cert)) != 1 ||
        ASN1_INTEGER_set(X509_get_serialNumber(cert), 1) != 1 ||
        X509_gmtime_adj(X509_getm_notBefore(cert), 0) == NULL ||
        ASN1_TIME_set_string(X509_getm_notAfter(cert), "99991231235959Z") != 1 ||
        X509_set_pubkey(cert, key) != 1 || X509_sign(cert, key, EVP_sha256()) == 0) {
        EVP_PKEY_free(key);
        X509_free(cert);
        return false;
    }
    *ret_key = key;
    *ret_cert = cert;
    return true;
}

/* The whole SubjectPublicKeyInfo counts, as in RFC 7469: the same point on another curve is
 * another key. */
bool oc_tls_key_digest(const X509 *cert, struct oc_tls_digest *ret) {
    unsigned char *der = NULL, hash[EVP_MAX_MD_SIZE];
    int len = i2d_X509_PUBKEY(X509_get_X509_PUBKEY(cert), &der);
    bool ok = len > 0 && EVP_Digest(der, (size_t)len, hash, NULL, EVP_sha256(), NULL) == 1;

    OPENSSL_free(der);
    for (size_t i = 0; ok && i < sizeof ret->text / 2; i++) {
        (void)snprintf(ret->text + 2 * i, 3, "%02x", hash[i]); /* it fits */
    }
    return ok;
}

int oc_tls_key_verify(X509_STORE_CTX *store, void *arg) {
    const SSL *ssl = X509_STORE_CTX_get_ex_data(store, SSL_get_ex_data_X509_STORE_CTX_idx());
    struct oc_tls_digest *expected = SSL_get_app_data(ssl), found;

    (void)arg;
    if (!oc_tls_key_digest(X509_STORE_CTX_get0_cert(store), &found) ||
        (!SSL_is_server(ssl) && strcmp(found.text, expected->text) != 0)) {
        X509_STORE_CTX_set_error(store, X509_V_ERR_APPLICATION_VERIFICATION);
        return 0;
    }
    *expected = found;
    return 1;
}
