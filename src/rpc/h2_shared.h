/* What the HTTP/2 sessions of the client and the server have in common. */
#ifndef OC_RPC_H2_SHARED_H
#define OC_RPC_H2_SHARED_H

#include <nghttp2/nghttp2.h>

/* A private SETTINGS identifier; other implementations ignore it (RFC 9113, 6.5.2). With the value
 * 1, the server accepts keepalive pings at any interval, also without calls. */
#define H2_SETTINGS_PINGS_WELCOME 0xf0ca
/* So many private identifiers from this one on carry the server's nonce (peer_proof.h). */
#define H2_SETTINGS_NONCE       0xf0d0
#define H2_SETTINGS_NONCE_PARTS 4

/* Turns off the rate limits that some versions of nghttp2 have. They count ordinary traffic, such
 * as frames that were in flight when a stream was reset, and then end the whole connection. The
 * server has its own limits (h2.c). */
void h2_disable_rate_limits(nghttp2_option *option);

#endif
