/* TLS under a TCP connection: after oc_tcp_secure everything that tcp.h offers works on plain
 * bytes. With a CA on the server's side it is mutual: a client without a valid certificate is
 * refused in the handshake.
 *
 * Certificates are read at oc_tls_new and at oc_tls_reload; a connection keeps those that it began
 * with. No renegotiation and no early data exist; session tickets are bound to one process and one
 * load, and are not given out with mutual TLS, so that every client is verified every time. */
#ifndef OC_IO_TLS_H
#define OC_IO_TLS_H

#include <stdbool.h>
#include <stdint.h>

#include "base/err.h"
#include "io/tcp.h"

/* Certificates and settings of one side. May be used by all threads; counted. */
struct oc_tls;

struct oc_tls_config {
    bool server;
    /* PEM files, copied names. A server needs both; a client has both or neither. The certificate
     * file holds the whole chain, its own first. */
    const char *cert_file, *key_file;
    /* Who may sign the peer; need not be a root. Server: NULL means that clients need no
     * certificate. Client: NULL means the system's. */
    const char *ca_file;
    /* NULL, or a name that our own certificate must be for; must outlive the object. */
    const char *own_name;
    bool allow_tls12; /* with the cipher suites that HTTP/2 allows; otherwise only TLS 1.3 */
};

/* Fails with a text that names the file and the reason. A certificate out of its time is no reason
 * to fail here: see oc_tls_warning. */
int oc_tls_new(const struct oc_tls_config *cfg, struct oc_tls **ret, struct oc_error *err);

/* The SHA-256 of a public key's SubjectPublicKeyInfo, in lower-case hexadecimal digits. */
struct oc_tls_digest {
    char text[65];
};
/* Both sides of mutual TLS 1.3 without files or a CA, with a new key. For them, a peer's name is
 * the digest of its key. The server completes the handshake with any key, so its user must ask
 * oc_tcp_peer_is. They cannot be reloaded. */
int oc_tls_new_pinned(struct oc_tls **ret_server, struct oc_tls **ret_client,
                      struct oc_tls_digest *ret_digest, struct oc_error *err);

struct oc_tls *oc_tls_ref(struct oc_tls *tls);
void oc_tls_unref(struct oc_tls *tls); /* NULL is fine */
/* Read the files again, for connections from now on. When anything is wrong with them, expiry
 * included, all stays as it was. Any thread; blocks on the disk. */
int oc_tls_reload(struct oc_tls *tls, struct oc_error *err);
/* The n-th thing a person should know about the files in use (a key that everybody can read, a
 * certificate out of its time at `unix_s`); false: there are no more. */
bool oc_tls_warning(struct oc_tls *tls, unsigned n, uint64_t unix_s, struct oc_error *ret);

struct oc_tls_stats {
    /* Handshakes of servers by their end: done; no valid certificate from the client; anything else
     * that is not TLS of an accepted version; given up by the peer or by a timeout. */
    uint64_t ok, bad_client, failed, incomplete;
    const char *refusal; /* why the last handshake was refused; static; NULL: none was */
    uint64_t expiry_s;   /* of our certificate, unix time; 0: there is none */
};
void oc_tls_stats(struct oc_tls *tls, struct oc_tls_stats *ret); /* any thread */

/* Speak TLS on a connection that has not been used yet, before its user is set. Clients name the
 * server that the certificate must be for (a DNS name or an IP address; NULL: any). Nothing can be
 * written before the handshake is done: oc_tcp_try_writev takes 0 bytes, and `drained` comes after
 * it. OC_E_EXHAUSTED when out of memory; the connection can then only be closed. */
int oc_tcp_secure(struct oc_tcp *tcp, struct oc_tls *tls, const char *server_name);
/* For `ended`: what TLS had against the connection; NULL: nothing, or there is no TLS. */
const char *oc_tcp_tls_error(const struct oc_tcp *tcp);
/* Whether the peer's certificate is for `name` (NULL: for any), has not expired since the handshake
 * and is trusted by the CA file as last loaded. False without TLS or before the handshake. */
bool oc_tcp_peer_is(struct oc_tcp *tcp, const char *name);

#endif
