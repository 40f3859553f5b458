/* Moves a connection from one loop to another. */
#ifndef OC_IO_TCP_MOVE_H
#define OC_IO_TCP_MOVE_H

#include "io/tcp.h"

/* Whether the peer has a loopback address. */
bool oc_tcp_is_local(const struct oc_tcp *tcp);
/* Call it from a turn hook, for an open connection without TLS. No callback follows, and the next
 * call must be oc_tcp_join_loop. */
void oc_tcp_leave_loop(struct oc_tcp *tcp);
/* On the thread of `loop`, which has not stopped. After a failure, close the connection. */
int oc_tcp_join_loop(struct oc_tcp *tcp, struct oc_loop *loop);

#endif
