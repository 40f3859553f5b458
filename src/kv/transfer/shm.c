/* Links between managers on one host. The source connects and sends before it replies to the call
 * that opens the window, so the requester finds the link waiting and never blocks. */
#include "kv/transfer/shm.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/log.h"
#include "kv/channel/socket.h"

#define LINKS_MAX 128u /* in both directions; further peers use TCP */

struct shm_link {
    struct oc_list list;
    struct oc_kv_shm *shm;
    int fd;
    struct oc_fd_watch *watch;
    struct oc_kv_uuid window;
    bool served; /* we are the source */
    /* At the requester. */
    unsigned refs; /* one while it is listed, and one for each read */
    struct oc_shm pool;
    ino_t inode; /* of the pool */
    struct oc_job unmap;
};

struct shm_copy {
    struct oc_kv_verification verification;
    struct shm_link *link;
};

static socklen_t address_of(const struct oc_kv_uuid *name, struct sockaddr_un *ret) {
    *ret = (struct sockaddr_un){.sun_family = AF_UNIX};
    size_t len = 1 + (size_t)snprintf(ret->sun_path + 1, sizeof ret->sun_path - 1, "orbitkv-");

    for (size_t i = 0; i < sizeof name->bytes; i++) {
        len += (size_t)snprintf(ret->sun_path + len, 3, "%02x", name->bytes[i]);
    }
    return (socklen_t)(offsetof(struct sockaddr_un, sun_path) + len);
}

/* ---- links ---- */

static void link_free(struct oc_job *job) {
    struct shm_link *l = OC_CONTAINER(job, struct shm_link, unmap);

    oc_shm_done(&l->pool);
    free(l);
}

static void unmap_pool(struct oc_job *job) {
    oc_shm_done(&OC_CONTAINER(job, struct shm_link, unmap)->pool);
}

static void link_unref(struct shm_link *l) {
    struct oc_movers *threads = l->shm->verifier->threads;

    if (--l->refs > 0) {
        return;
    }
    (void)close(l->fd); /* nothing was written that matters now */
    l->shm->link_count--;
    /* Unmapping the pool of a dead source frees its pages, which can take seconds. */
    l->unmap = (struct oc_job){.run = unmap_pool, .done = link_free};
    if (l->pool.base == NULL || threads == NULL ||
        oc_movers_submit(threads, NULL, &l->unmap) != 0) {
        link_free(&l->unmap);
    }
}

static void link_end(struct shm_link *l) {
    oc_fd_watch_free(l->watch);
    oc_list_remove(&l->list);
    link_unref(l);
}

static struct shm_link *link_find(const struct oc_list *links, const struct oc_kv_uuid *window) {
    oc_list_each (it, links) {
        struct shm_link *l = OC_CONTAINER(it, struct shm_link, list);

        if (oc_kv_uuid_equal(&l->window, window)) {
            return l;
        }
    }
    return NULL;
}

static bool map_pool(struct shm_link *l, const struct oc_kv_packet *packet) {
    const Orbitkv__V1__PoolLink *message = (const void *)packet->message;
    struct oc_error err;
    struct stat st;

    if (l->pool.base != NULL || fstat(packet->fds[0], &st) != 0 ||
        !oc_kv_uuid_parse(oc_kv_field_span(message->window), &l->window)) {
        return false;
    }
    if (oc_shm_import_read_only(&l->pool, packet->fds[0], message->pool_bytes, &err) != 0) {
        oc_log_limited(OC_LOG_WARN, "cannot map a peer's pool", OC_F_STR("reason", err.msg));
        return false;
    }
    /* A source has one window for us at a time. */
    oc_list_each_safe (it, tmp, &l->shm->mapped) {
        struct shm_link *old = OC_CONTAINER(it, struct shm_link, list);

        if (old->inode == st.st_ino) {
            link_end(old);
        }
    }
    l->inode = st.st_ino;
    oc_list_remove(&l->list);
    oc_list_push_back(&l->shm->mapped, &l->list);
    return true;
}

static void on_readable(void *arg) {
    struct shm_link *l = arg;
    struct oc_kv_packet packet;
    int r = 0;

    while (r == 0) {
        r = oc_kv_socket_receive(l->fd, &orbitkv__v1__pool_link__descriptor, &packet);
        if (r == 0) {
            r = !l->served && map_pool(l, &packet) ? 0 : OC_E_INVALID;
            oc_kv_packet_done(&packet);
        }
    }
    /* Without memory we cannot tell whether the link has ended, so it stays. */
    if (r == OC_AGAIN || r == OC_E_EXHAUSTED) {
        return;
    }
    if (l->served) {
        l->shm->unlinked(l->shm->arg, &l->window);
    }
    link_end(l);
}

/* Takes the connected socket. NULL if the other end is another user's, or there is no room. */
static struct shm_link *link_new(struct oc_kv_shm *shm, struct oc_list *links, int fd) {
    bool allowed = shm->link_count < LINKS_MAX && oc_kv_socket_peer(fd).uid == geteuid();
    struct shm_link *l = allowed ? calloc(1, sizeof *l) : NULL;

    if (l == NULL || oc_fd_watch_new(shm->verifier->control, fd, on_readable, l, &l->watch) != 0) {
        free(l);
        (void)close(fd); /* nothing was written */
        return NULL;
    }
    l->shm = shm;
    l->fd = fd;
    l->refs = 1;
    l->served = links == &shm->served;
    oc_list_push_back(links, &l->list);
    shm->link_count++;
    return l;
}

/* ---- the source ---- */

static struct oc_kv_shm *shm_of(struct oc_kv_transport *t) {
    return OC_CONTAINER(t, struct oc_kv_shm, transport);
}

static bool accept_window(struct oc_kv_transport *t,
                          const Orbitkv__V1__OpenTransferWindowRequest *rq,
                          const struct oc_kv_uuid *window,
                          Orbitkv__V1__OpenTransferWindowReply *reply) {
    Orbitkv__V1__PoolLink message = ORBITKV__V1__POOL_LINK__INIT;
    struct oc_kv_shm *shm = shm_of(t);
    struct sockaddr_un address;
    struct oc_kv_uuid name;

    (void)reply; /* the link is the answer */
    if (!oc_kv_uuid_parse(oc_kv_field_span(rq->shm_socket), &name)) {
        return false;
    }
    socklen_t len = address_of(&name, &address);
    int fd = oc_kv_socket_new();
    if (fd < 0) {
        return false;
    }
    if (connect(fd, (const struct sockaddr *)&address, len) != 0) {
        (void)close(fd); /* the requester is on another host, or in another namespace */
        return false;
    }
    struct shm_link *l = link_new(shm, &shm->served, fd);
    if (l == NULL) {
        return false;
    }
    l->window = *window;
    message.window = oc_kv_field(window, sizeof *window);
    message.pool_bytes = shm->pool->bytes;
    if (oc_kv_socket_send(fd, &message.base, &shm->pool->fd, 1) != 0) {
        link_end(l);
        return false;
    }
    return true;
}

static bool serves(struct oc_kv_transport *t, const struct oc_kv_uuid *window) {
    return link_find(&shm_of(t)->served, window) != NULL ||
           link_find(&shm_of(t)->mapped, window) != NULL;
}

/* ---- the requester ---- */

static void accept_links(void *arg) {
    struct oc_kv_shm *shm = arg;

    /* The backlog holds no more. Whoever connects meanwhile causes another call. */
    for (unsigned i = 0; i <= LINKS_MAX; i++) {
        int fd = accept4(shm->listener, NULL, NULL, SOCK_NONBLOCK | SOCK_CLOEXEC);

        if (fd < 0) {
            return;
        }
        (void)link_new(shm, &shm->accepted, fd); /* a refused link leaves the window to TCP */
    }
}

static void propose(struct oc_kv_transport *t, Orbitkv__V1__OpenTransferWindowRequest *rq) {
    rq->shm_socket = oc_kv_field(&shm_of(t)->name, sizeof(struct oc_kv_uuid));
}

static uint16_t attach(struct oc_kv_transport *t, const struct oc_kv_member *source,
                       const Orbitkv__V1__OpenTransferWindowReply *reply) {
    struct oc_kv_shm *shm = shm_of(t);
    struct oc_kv_uuid window;

    accept_links(shm); /* the reply may have overtaken the link's events */
    oc_list_each_safe (it, tmp, &shm->accepted) {
        on_readable(OC_CONTAINER(it, struct shm_link, list));
    }
    if (oc_kv_uuid_parse(oc_kv_field_span(reply->window), &window) &&
        link_find(&shm->mapped, &window) != NULL) {
        return (uint16_t)reply->tcp_port; /* it needs none, and 0 would be a refusal */
    }
    if (t->asked) {
        oc_log_limited(OC_LOG_WARN, "cannot share memory with a peer; using TCP",
                       OC_F_STR("addr", source->endpoint),
                       OC_F_STR("reason", "it is on another host or in another network namespace, "
                                          "runs as another user, or has another --transport"));
    }
    return 0;
}

static void on_copied(struct oc_kv_verification *v, size_t verified, int code) {
    struct shm_copy *c = OC_CONTAINER(v, struct shm_copy, verification);
    struct oc_kv_read *read = v->read;

    link_unref(c->link);
    free(c);
    read->done(read, verified, code);
}

static bool lies_within(const struct oc_kv_read *read, uint64_t pool_bytes) {
    uint64_t block_bytes = read->blocks[0]->ns->block_bytes;

    for (size_t i = 0; i < read->count; i++) {
        if (block_bytes > pool_bytes || read->addresses[i] > pool_bytes - block_bytes) {
            return false;
        }
    }
    return true;
}

static void start_read(struct oc_kv_transport *t, struct oc_kv_read *read) {
    struct oc_kv_shm *shm = shm_of(t);
    struct shm_link *l = link_find(&shm->mapped, &read->window);
    struct shm_copy *c = l != NULL && lies_within(read, l->pool.bytes) ? malloc(sizeof *c) : NULL;

    if (c == NULL) {
        oc_kv_read_refuse(shm->verifier->control, read);
        return;
    }
    l->refs++;
    *c = (struct shm_copy){
        {.verifier = shm->verifier, .read = read, .from = l->pool.base, .done = on_copied}, l};
    oc_kv_verify(&c->verification);
}

/* ---- the transport ---- */

int oc_kv_shm_open(struct oc_kv_shm *shm, struct oc_error *err) {
    struct sockaddr_un address;

    shm->transport = (struct oc_kv_transport){.propose = propose,
                                              .accept = accept_window,
                                              .attach = attach,
                                              .serves = serves,
                                              .read = start_read};
    shm->name = oc_kv_random_uuid();
    oc_list_init(&shm->served);
    oc_list_init(&shm->accepted);
    oc_list_init(&shm->mapped);
    socklen_t len = address_of(&shm->name, &address);
    shm->listener = oc_kv_socket_new();
    if (shm->listener >= 0 && bind(shm->listener, (const struct sockaddr *)&address, len) == 0 &&
        listen(shm->listener, (int)LINKS_MAX) == 0 &&
        oc_fd_watch_new(shm->verifier->control, shm->listener, accept_links, shm, &shm->watch) ==
            0) {
        return 0;
    }
    int r = oc_error_errno(err, errno, "cannot open the socket for shared memory between managers");
    if (shm->listener >= 0) {
        (void)close(shm->listener); /* never used */
    }
    return r;
}

static void end_links(struct oc_list *links) {
    oc_list_each_safe (it, tmp, links) {
        link_end(OC_CONTAINER(it, struct shm_link, list));
    }
}

void oc_kv_shm_close(struct oc_kv_shm *shm) {
    oc_fd_watch_free(shm->watch);
    (void)close(shm->listener); /* holds no data */
    end_links(&shm->served);
    end_links(&shm->accepted);
    end_links(&shm->mapped);
}
