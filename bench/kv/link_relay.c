/* An ideal network between managers at 127.0.1.N, without slow start or loss. A handshake and a
 * request each take one round trip. The flows that send block data share their host's link equally,
 * up to the cap of one flow. */
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "link_model.h"

#define FLOWS_MAX   2048u
#define DELAYED_MAX 256u /* reads from one requester that are on their way */
#define CHUNK_BYTES 65536
#define PORTS       2u

struct request {
    double due_s;
    char *bytes;
    size_t len, sent; /* len 0: the requester has closed its side */
};

struct flow {
    int requester, source;
    uint8_t host; /* the source's */
    bool paced, sending, closed;
    double connected_s, credit_bytes;
    unsigned first, end; /* of `requests` */
    struct request requests[DELAYED_MAX];
};

static struct flow *flows[FLOWS_MAX];
static size_t flow_count;
static double rtt_s, link_bytes_per_s, flow_bytes_per_s;
static char chunk[CHUNK_BYTES];

static void require(bool holds, const char *what) {
    if (!holds) {
        perror(what);
        exit(1);
    }
}

static int open_socket(int flags) {
    int fd = socket(AF_INET, SOCK_STREAM | flags, 0);

    require(fd >= 0 && setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)) == 0,
            "cannot open a socket");
    return fd;
}

static void end_flow(size_t index) {
    struct flow *f = flows[index];

    for (; f->first != f->end; f->first++) {
        free(f->requests[f->first % DELAYED_MAX].bytes);
    }
    close(f->requester);
    close(f->source);
    free(f);
    flows[index] = flows[--flow_count];
}

static void accept_flows(int listener) {
    int fd;

    while (flow_count < FLOWS_MAX && (fd = accept(listener, NULL, NULL)) >= 0) {
        struct flow *f = flows[flow_count++] = calloc(1, sizeof *f);
        struct sockaddr_in to = {0};
        socklen_t len = sizeof to;

        require(f != NULL && getsockname(fd, (struct sockaddr *)&to, &len) == 0, "cannot accept");
        to.sin_port = htons(ntohs(to.sin_port) - LINK_RELAY_OFFSET);
        f->requester = fd;
        f->source = open_socket(0);
        f->host = (uint8_t)ntohl(to.sin_addr.s_addr);
        f->paced = ntohs(to.sin_port) == LINK_DATA_PORT;
        f->connected_s = link_now_s() + rtt_s;
        if (connect(f->source, (struct sockaddr *)&to, len) != 0) {
            end_flow(flow_count - 1);
        }
    }
}

static void delay_request(struct flow *f, double now_s) {
    struct request *r = &f->requests[f->end++ % DELAYED_MAX];
    ssize_t n = recv(f->requester, chunk, sizeof chunk, MSG_DONTWAIT);

    *r = (struct request){.due_s = (now_s > f->connected_s ? now_s : f->connected_s) + rtt_s};
    if (n <= 0) {
        f->closed = true;
        return;
    }
    r->len = (size_t)n;
    r->bytes = malloc(r->len);
    require(r->bytes != NULL, "cannot keep a request");
    memcpy(r->bytes, chunk, r->len);
}

/* These two return false if the flow has ended. */
static bool deliver_requests(struct flow *f, double now_s) {
    while (f->first != f->end && f->requests[f->first % DELAYED_MAX].due_s <= now_s) {
        struct request *r = &f->requests[f->first % DELAYED_MAX];

        if (r->len == 0) {
            f->first++;
            return shutdown(f->source, SHUT_WR) == 0;
        }
        ssize_t n =
            send(f->source, r->bytes + r->sent, r->len - r->sent, MSG_DONTWAIT | MSG_NOSIGNAL);
        if (n < 0) {
            return errno == EAGAIN;
        }
        r->sent += (size_t)n;
        if (r->sent == r->len) {
            free(r->bytes);
            f->first++;
        }
    }
    return true;
}

/* Bytes stay in the source's socket until the requester's has taken them. */
static bool deliver_replies(struct flow *f) {
    while (f->sending) {
        bool has_credit = !f->paced || f->credit_bytes >= CHUNK_BYTES;
        ssize_t n = recv(f->source, chunk, has_credit ? sizeof chunk : 1, MSG_DONTWAIT | MSG_PEEK);

        if (n <= 0) {
            f->sending = false;
            f->credit_bytes = 0;
            return n < 0 && errno == EAGAIN;
        }
        if (!has_credit) {
            break;
        }
        n = send(f->requester, chunk, (size_t)n, MSG_DONTWAIT | MSG_NOSIGNAL);
        if (n < 0) {
            return errno == EAGAIN;
        }
        f->credit_bytes -= (double)recv(f->source, chunk, (size_t)n, MSG_TRUNC);
    }
    return true;
}

static void share_links(double passed_s) {
    unsigned senders[UINT8_MAX + 1] = {0};

    for (size_t i = 0; i < flow_count; i++) {
        if (flows[i]->paced && flows[i]->sending) {
            senders[flows[i]->host]++;
        }
    }
    for (size_t i = 0; i < flow_count; i++) {
        if (flows[i]->paced && flows[i]->sending) {
            double share = link_bytes_per_s / senders[flows[i]->host];

            flows[i]->credit_bytes +=
                passed_s * (share < flow_bytes_per_s ? share : flow_bytes_per_s);
        }
    }
}

/* After the listeners, `fds` gets each flow's requester and source. */
static void await_events(struct pollfd *fds) {
    int timeout_ms = -1;

    for (size_t i = 0; i < flow_count; i++) {
        const struct flow *f = flows[i];
        bool reads = !f->closed && f->end - f->first < DELAYED_MAX;

        fds[PORTS + 2 * i] = (struct pollfd){.fd = reads ? f->requester : -1, .events = POLLIN};
        fds[PORTS + 2 * i + 1] =
            (struct pollfd){.fd = f->sending ? -1 : f->source, .events = POLLIN};
        if (f->sending || f->first != f->end) {
            timeout_ms = 1;
        }
    }
    require(poll(fds, PORTS + 2 * flow_count, timeout_ms) >= 0, "cannot poll");
}

int main(void) {
    static struct pollfd fds[PORTS + 2 * FLOWS_MAX];
    double before_s = link_now_s();

    rtt_s = link_setting("LINK_RTT_S");
    link_bytes_per_s = link_setting("LINK_BYTES_PER_S");
    flow_bytes_per_s = link_setting("LINK_FLOW_BYTES_PER_S");
    for (unsigned i = 0; i < PORTS; i++) {
        struct sockaddr_in at = {.sin_family = AF_INET,
                                 .sin_port =
                                     htons((uint16_t)(LINK_CALL_PORT + LINK_RELAY_OFFSET + i))};

        fds[i] = (struct pollfd){.fd = open_socket(SOCK_NONBLOCK), .events = POLLIN};
        require(bind(fds[i].fd, (struct sockaddr *)&at, sizeof at) == 0 &&
                    listen(fds[i].fd, FLOWS_MAX) == 0,
                "cannot listen");
    }
    (void)fputs("listening\n", stderr);
    for (;;) {
        await_events(fds);
        double now_s = link_now_s();

        share_links(now_s - before_s);
        before_s = now_s;
        for (size_t i = flow_count; i-- > 0;) {
            if (fds[PORTS + 2 * i].revents != 0) {
                delay_request(flows[i], now_s);
            }
            if (fds[PORTS + 2 * i + 1].revents != 0) {
                flows[i]->sending = true;
            }
            if (!deliver_requests(flows[i], now_s) || !deliver_replies(flows[i])) {
                end_flow(i);
            }
        }
        for (unsigned i = 0; i < PORTS; i++) {
            accept_flows(fds[i].fd);
        }
    }
}
