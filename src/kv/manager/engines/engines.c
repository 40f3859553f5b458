/* The engine socket, and when sessions are served. After a request the loop polls the active rings
 * for a moment, because the next request usually follows sooner than a sleeping thread wakes up. */
#include <errno.h>
#include <fcntl.h>
#include <libgen.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/log.h"
#include "kv/manager/engines/session.h"
#include "orbitkv.h"

#define BACKLOG     1024
#define SLICE_NS    (10 * OC_NS_PER_US) /* of polling, between two looks at the sockets */
#define PULSE_MS    20u
#define SWEEP_MS    5000u
#define GREETING_NS (5 * OC_NS_PER_S)
/* Of all sessions together. */
#define REQUEST_BYTES (256u << 20)
#define LEASE_ENTRIES (8u << 20)

static struct oc_kv_session *polled_session(struct oc_list *link) {
    return OC_CONTAINER(link, struct oc_kv_session, polled_link);
}

/* ---- serving ---- */

void oc_kv_engines_wake(struct oc_kv_engines *e, struct oc_list *polled_link) {
    if (oc_list_empty(polled_link)) {
        oc_list_push_back(&e->polled, polled_link);
    }
    oc_loop_again(e->loop);
}

/* Returns whether an engine on another CPU has just been answered. */
static bool serve_polled(struct oc_kv_engines *e) {
    bool expect_more = false;

    oc_list_each_safe (it, tmp, &e->polled) {
        struct oc_kv_session *s = polled_session(it);
        struct oc_kv_channel *ch = s->channel;
        bool woken = ch != NULL && atomic_load_explicit(&ch->polled, memory_order_relaxed) == 0;

        if (woken) {
            atomic_store(&ch->polled, 1);
        }
        if ((oc_kv_session_serve(s) || woken) && ch != NULL) {
            if (!oc_kv_shares_cpu(&ch->manager_cpu, &ch->engine_cpu)) {
                expect_more = true;
            }
        }
        if (s->closing) {
            oc_list_remove(it);
        }
        if (s->closing && s->pending == 0) {
            oc_kv_session_free(s);
        }
    }
    return expect_more;
}

/* Hands the idle sessions back to their doorbells. */
static void stop_polling(struct oc_kv_engines *e) {
    oc_list_each_safe (it, tmp, &e->polled) {
        struct oc_kv_session *s = polled_session(it);

        if (s->channel != NULL) {
            atomic_store(&s->channel->polled, 0);
        }
        if (!s->closing && !s->readable &&
            (s->channel == NULL || atomic_load(&s->channel->head) == s->tail ||
             oc_kv_session_is_full(s))) {
            oc_list_remove(it);
        }
    }
}

static void end_of_iteration(struct oc_turn_hook *hook) {
    struct oc_kv_engines *e = OC_CONTAINER(hook, struct oc_kv_engines, hook);
    uint64_t now_ns = oc_loop_now(e->loop).mono_ns, slice_end_ns = now_ns + SLICE_NS;

    oc_kv_engines_release(e, false);
    while (!oc_list_empty(&e->polled)) {
        bool expect_more = serve_polled(e);

        now_ns = oc_mono_ns();
        if (expect_more) {
            e->poll_until_ns = now_ns + OC_KV_SPIN_NS;
        }
        /* While copies or transfers run, they need the CPU more. */
        if (e->pending > 0 || now_ns >= e->poll_until_ns) {
            stop_polling(e);
            break;
        }
        if (now_ns >= slice_end_ns) {
            break;
        }
        oc_kv_cpu_relax();
    }
    if (!oc_list_empty(&e->polled)) {
        oc_loop_again(e->loop);
    }
    if (e->pending > 0 && !oc_timer_running(&e->pulse)) {
        (void)oc_timer_start(&e->pulse, PULSE_MS, 0); /* without it, long waits become misses */
    }
    if (e->stopped != NULL && e->session_count == 0) {
        oc_kv_engines_release(e, true);
        oc_loop_hook_remove(hook);
        OC_TAKE(e->stopped)(e->stopped_arg);
        oc_loop_again(e->loop);
    }
}

/* Shows waiting engines that this process is alive. */
static void on_pulse(struct oc_timer *timer) {
    oc_list_each (it, &OC_CONTAINER(timer, struct oc_kv_engines, pulse)->sessions) {
        struct oc_kv_session *s = OC_CONTAINER(it, struct oc_kv_session, link);

        if (s->pending > 0) {
            atomic_fetch_add(&s->channel->pulse, 1);
        }
    }
}

static void on_connection(void *arg) {
    struct oc_kv_engines *e = arg;

    for (int i = 0; i < BACKLOG; i++) {
        int fd = accept4(e->socket, NULL, NULL, SOCK_NONBLOCK | SOCK_CLOEXEC);

        if (fd >= 0) {
            oc_kv_session_open(e, fd);
        } else if (errno != ECONNABORTED) {
            return; /* if descriptors have run out, the sweep tries again */
        }
    }
}

/* ---- the socket file ---- */

/* Removes a socket that a dead manager has left, and nothing else. */
static int clear_path(const struct sockaddr_un *address, struct oc_error *err) {
    const char *path = address->sun_path;
    struct stat st;

    if (lstat(path, &st) != 0) {
        return 0; /* bind reports any problem */
    }
    if (!S_ISSOCK(st.st_mode)) {
        return oc_error_set(err, OC_E_EXISTS,
                            "'%s' exists and is not a socket (pass another --bootstrap-socket)",
                            path);
    }
    int probe = oc_kv_socket_new();
    int errnum = connect(probe, (const struct sockaddr *)address, sizeof *address) == 0 ? 0 : errno;
    (void)close(probe); /* nothing was sent */
    if (errnum != ECONNREFUSED) {
        return oc_error_set(err, OC_E_EXISTS,
                            "the socket '%s' belongs to another process or user (stop it, or pass "
                            "another --bootstrap-socket)",
                            path);
    }
    return unlink(path) == 0 ? 0
                             : oc_error_errno(err, errno, "cannot remove the socket '%s'", path);
}

static int cannot_listen(const char *path, struct oc_error *err) {
    return oc_error_errno(err, errno, "cannot listen on the socket '%s' (--bootstrap-socket)",
                          path);
}

/* It creates no file, because scripts wait for that as a sign that the manager is up. */
static int check_path(const char *path, struct oc_error *err) {
    struct sockaddr_un address;
    int r = oc_kv_socket_address(path, &address, err);

    if (r != 0 || (r = clear_path(&address, err)) != 0) {
        return r;
    }
    if (faccessat(AT_FDCWD, dirname(address.sun_path), W_OK | X_OK, AT_EACCESS) != 0 &&
        errno != EPERM) { /* old seccomp profiles deny the call itself */
        return cannot_listen(path, err);
    }
    return 0;
}

int oc_kv_engines_check(const char *path, const char *other_path, struct oc_error *err) {
    int r = check_path(path, err);

    if (r == OC_E_EXISTS && other_path != NULL) {
        r = check_path(other_path, err);
    }
    return r;
}

/* Replaces the listening socket, if there is one. On failure, `e` keeps it. */
static int listen_at(struct oc_kv_engines *e, const char *path, struct oc_error *err) {
    struct sockaddr_un address;
    struct oc_fd_watch *watch = NULL;
    struct stat file;
    int r = oc_kv_socket_address(path, &address, err);

    if (r != 0 || (r = clear_path(&address, err)) != 0) {
        return r;
    }
    /* Linux gives the file the mode of the socket, so it is never open to others. */
    int fd = oc_kv_socket_new();
    if (fd < 0 || fchmod(fd, S_IRUSR | S_IWUSR) != 0 ||
        bind(fd, (struct sockaddr *)&address, sizeof address) != 0 || lstat(path, &file) != 0 ||
        listen(fd, BACKLOG) != 0 ||
        /* With tenants anyone may connect, and the session checks who it is. */
        (e->tenants.others > 0 && chmod(path, DEFFILEMODE) != 0)) {
        r = cannot_listen(path, err);
    } else if (oc_fd_watch_new(e->loop, fd, on_connection, e, &watch) != 0) {
        r = oc_error_set(err, OC_E_EXHAUSTED, "out of memory for the engine socket");
    }
    if (r != 0) {
        (void)close(fd); /* holds no data */
        return r;
    }
    oc_fd_watch_free(e->watch);
    if (e->socket >= 0) {
        (void)close(e->socket); /* holds no data */
    }
    e->socket = fd;
    e->watch = watch;
    e->address = address;
    e->file = file;
    return 0;
}

static bool has_own_file(const struct oc_kv_engines *e) {
    struct stat now;

    return e->file.st_ino != 0 && lstat(e->address.sun_path, &now) == 0 &&
           now.st_ino == e->file.st_ino && now.st_dev == e->file.st_dev;
}

/* Connected engines do not notice a deleted file, but their successors would find no manager. */
static void restore_socket(struct oc_kv_engines *e) {
    struct oc_error err;

    e->socket_lost = false;
    if (has_own_file(e)) {
        return;
    }
    if (listen_at(e, e->address.sun_path, &err) == 0) {
        oc_log(OC_LOG_WARN, "the socket file was deleted; created it again",
               OC_F_STR("socket", e->address.sun_path));
    } else {
        e->socket_lost = true;
        oc_log_limited(OC_LOG_ERROR, "the socket file was deleted, so no new engine can connect",
                       OC_F_STR("reason", err.msg));
    }
}

static void on_sweep(struct oc_timer *timer) {
    static const struct oc_error silent = {OC_E_DEADLINE, "the engine sent no greeting"};
    struct oc_kv_engines *e = OC_CONTAINER(timer, struct oc_kv_engines, sweep);
    uint64_t now_ns = oc_loop_now(e->loop).mono_ns;

    oc_list_each (it, &e->sessions) {
        struct oc_kv_session *s = OC_CONTAINER(it, struct oc_kv_session, link);

        if (s->channel == NULL && !s->readable && now_ns - s->opened_ns > GREETING_NS) {
            oc_kv_session_close(s, &silent);
        } else if (!s->closing) {
            oc_kv_count(e->cache->metrics, OC_KV_M_LEASES_EXPIRED, 0,
                        (int64_t)oc_kv_session_expire(s, now_ns));
        }
    }
    on_connection(e);
    restore_socket(e);
}

static void divide_limits(struct oc_kv_engines *e) {
    size_t count = e->tenants.others + 1;

    oc_kv_ration_init(&e->connections, e->max_sessions, count);
    oc_kv_ration_init(&e->request_bytes, REQUEST_BYTES, count);
    oc_kv_ration_init(&e->leased.entries, LEASE_ENTRIES, count);
    oc_kv_ration_init(&e->leased.bytes, e->cache->query_budget.limit, count);
    for (size_t i = 0; i < count; i++) {
        oc_kv_ration_trim(&e->leased.bytes, i, oc_kv_store_share(e->cache->store, i)->quota_bytes);
    }
    oc_kv_mappings_init(&e->mappings, count);
}

int oc_kv_engines_open(struct oc_kv_engines *e, const char *path, const char *other_path,
                       struct oc_error *err) {
    e->socket = -1;
    oc_list_init(&e->sessions);
    oc_list_init(&e->polled);
    oc_list_init(&e->releasing);
    divide_limits(e);
    oc_timer_init(&e->pulse, e->loop, on_pulse);
    oc_timer_init(&e->sweep, e->loop, on_sweep);
    e->hook.fn = end_of_iteration;
    oc_loop_hook_add_first(e->loop, &e->hook); /* its calls to peers leave in the same iteration */
    e->buffer = malloc(OC_KV_REQUEST_MAX);
    e->pieces = calloc(ORBITKV_MAX_PIECES, sizeof *e->pieces);
    int r = listen_at(e, path, err);
    if (r == OC_E_EXISTS && other_path != NULL) {
        oc_log(OC_LOG_WARN, "the default socket is taken; engines must be given the other path",
               OC_F_STR("default", path), OC_F_STR("socket", other_path));
        r = listen_at(e, other_path, err);
    }
    if (r == 0 && (e->buffer == NULL || e->pieces == NULL ||
                   oc_timer_start(&e->sweep, SWEEP_MS, SWEEP_MS) != 0)) {
        r = oc_error_set(err, OC_E_EXHAUSTED, "out of memory for the engine socket");
    }
    return r;
}

void oc_kv_engines_stop(struct oc_kv_engines *e, void (*stopped)(void *arg), void *arg) {
    oc_timer_done(&e->sweep);
    oc_fd_watch_free(OC_TAKE(e->watch));
    if (has_own_file(e)) {
        (void)unlink(e->address.sun_path); /* otherwise the next start removes it */
    }
    if (e->socket >= 0) {
        (void)close(e->socket); /* holds no data */
    }
    oc_list_each (it, &e->sessions) {
        oc_kv_session_close(OC_CONTAINER(it, struct oc_kv_session, link), NULL);
    }
    e->stopped = stopped;
    e->stopped_arg = arg;
}

void oc_kv_engines_done(struct oc_kv_engines *e) {
    oc_timer_done(&e->pulse);
    free(e->buffer);
    free(e->pieces);
    oc_kv_fresh_keys_done(&e->fresh);
}

void oc_kv_engines_set_access(struct oc_kv_engines *e, enum oc_kv_engines_access access) {
    if (e->access == access) {
        return;
    }
    e->access = access;
    oc_kv_fresh_keys_done(&e->fresh);
    oc_list_each (it, &e->sessions) {
        oc_kv_engines_wake(e, &OC_CONTAINER(it, struct oc_kv_session, link)->polled_link);
    }
}
