/* No event is lost on the way: epoll reports a socket's current state when it is added. */
#include "io/tcp_move.h"

#include "io/names.h"
#include "io/tcp_impl.h"

bool oc_tcp_is_local(const struct oc_tcp *t) {
    struct oc_host_addr peer = {0};

    if (t->addr.any.sa_family == AF_INET) {
        peer.len = sizeof t->addr.v4.sin_addr;
        memcpy(peer.ip, &t->addr.v4.sin_addr, peer.len);
    } else {
        peer.len = sizeof t->addr.v6.sin6_addr;
        memcpy(peer.ip, &t->addr.v6.sin6_addr, peer.len);
    }
    return oc_host_addr_is_loopback(&peer);
}

void oc_tcp_leave_loop(struct oc_tcp *t) {
    OC_MAGIC_CHECK(t, OC_TCP_MAGIC);
    OC_CHECK(!t->closing && t->tls == NULL);
    oc_loop_poll_remove(t->loop, t->fd);
    oc_list_remove(&t->link);
    oc_list_remove(&t->ready_link);
    t->loop = NULL;
}

int oc_tcp_join_loop(struct oc_tcp *t, struct oc_loop *loop) {
    OC_CHECK(t->loop == NULL && !loop->closing);
    t->loop = loop; /* also for the close after a failure */
    return oc_tcp_attach(t, loop);
}
