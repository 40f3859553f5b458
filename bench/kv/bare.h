/* The ceilings of the KV benchmarks. They use none of the product's code. Times are in seconds. */
#ifndef BENCH_KV_BARE_H
#define BENCH_KV_BARE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <time.h>

/* Exits with a message unless `ok`. */
void require(bool ok, const char *what);
double now_s(void);
double clock_s(clockid_t clock);
/* The CPU time of the last bare_copy, or of the last pass of bare_tcp. */
double bare_last_cpu_s(void);
double median(double *values, size_t count);
/* Page-aligned, with every page touched. */
uint8_t *bare_alloc(size_t bytes);

/* One non-temporal copy, split over threads that are running before the clock starts. */
double bare_copy(uint8_t *to, const uint8_t *from, size_t bytes, unsigned threads);
/* The median round trip of 64 bytes between two processes that spin on shared memory. */
double bare_ring(size_t rounds);
/* Sends the bytes over loopback, with a sending and a receiving thread for each connection. It
 * returns the last of three passes, so that the TCP windows have grown. Both buffers hold three.
 * With `tls`, it uses OpenSSL with the managers' cipher; the handshake is in the first pass. */
double bare_tcp(uint8_t *to, const uint8_t *from, size_t bytes, unsigned connections, bool tls);
/* The median round trip of 64 bytes over loopback TCP between two processes that block. */
double bare_tcp_round_trip(size_t rounds);

#endif
