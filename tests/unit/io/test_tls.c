/* TLS on connections, ours against ours; other implementations are met in tests/e2e/test_tls.py.
 * Certificates are made by the openssl command. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include "../scratch.h"
#include "base/mem.h"
#include "echo.h"
#include "rig.h"

/* ---- certificates ---- */

static char dir[96];

/* A shell command in the directory; $a and $b in it stand for the two names. */
static void run(const char *cmd, const char *a, const char *b) {
    char text[1024];

    assert_int_equal(setenv("a", a, 1) + setenv("b", b, 1), 0);
    (void)snprintf(text, sizeof text, "cd %s && { %s; } >/dev/null 2>>log", dir, cmd);
    if (system(text) != 0) {
        fail_msg("%s", text);
    }
}

/* NAME.pem and NAME.key, for localhost and 127.0.0.1, signed by CA. */
static void issue(const char *name, const char *ca) {
    run("openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout $a.key "
        "-subj /CN=$a -out req.pem && openssl x509 -req -in req.pem -CA $b.pem -CAkey $b.key "
        "-CAcreateserial -days 30 -extfile ext -out $a.pem",
        name, ca);
}

static void authority(const char *name) {
    run("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout $a.key "
        "-subj /CN=$a -days 30 -out $a.pem",
        name, "");
}

static int make_certificates(void **state) {
    (void)state;
    assert_true(scratch_make(dir, sizeof dir, "oc-tls"));
    run("printf 'subjectAltName=DNS:localhost,IP:127.0.0.1' > ext", "", "");
    authority("ca");
    authority("other-ca");
    issue("server", "ca");
    issue("client", "ca");
    issue("stranger", "other-ca");
    /* A day behind us. */
    run("openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout old.key -subj "
        "/CN=old -out req.pem && mkdir db && touch db/index && echo 01 > db/serial && "
        "printf "
        "'[ca]\\ndefault_ca=d\\n[d]\\ndatabase=db/index\\nserial=db/serial\\nnew_certs_dir=db"
        "\\ndefault_md=sha256\\npolicy=p\\n[p]\\ncommonName=supplied\\n' > cnf && openssl ca "
        "-batch "
        "-config cnf -cert ca.pem -keyfile ca.key -in req.pem -startdate 20200101000000Z -enddate "
        "20200102000000Z -notext -extfile ext -out old.pem",
        "", "");
    return 0;
}

static int remove_certificates(void **state) {
    (void)state;
    return scratch_remove(dir);
}

static const char *path(const char *name) {
    static char text[8][128];
    static unsigned next;
    char *p = text[next++ % 8];

    if (name == NULL) {
        return NULL;
    }
    (void)snprintf(p, sizeof text[0], "%s/%s", dir, name);
    return p;
}

static int open_tls(bool server, const char *cert, const char *key, const char *ca,
                    struct oc_tls **ret, struct oc_error *err) {
    struct oc_tls_config cfg = {server, path(cert), path(key), path(ca), NULL, false};

    return oc_tls_new(&cfg, ret, err);
}

static struct oc_tls *tls_of(bool server, const char *cert, const char *key, const char *ca) {
    struct oc_tls *tls = NULL;
    struct oc_error err;

    if (open_tls(server, cert, key, ca, &tls, &err) != 0) {
        fail_msg("%s", err.msg);
    }
    return tls;
}

/* ---- a server and a client ---- */

struct server {
    struct loop_thread *thread;
    struct oc_listener *listener;
    struct echo_stats stats;
    struct oc_worker_slot slot;
    struct oc_letter letter;
    _Atomic bool open;
};

static void open_listener(struct oc_letter *letter) {
    struct server *s = OC_CONTAINER(letter, struct server, letter);
    struct oc_listener_config cfg = {.addr = "127.0.0.1:0", .workers = &s->slot, .worker_count = 1};

    assert_int_equal(oc_listener_open(s->slot.loop, &cfg, &s->listener, NULL), 0);
    atomic_store(&s->open, true);
}

static void server_start(struct server *s, struct oc_tls *tls,
                         void (*accepted)(void *, struct oc_tcp *)) {
    memset(s, 0, sizeof *s);
    s->stats.tls = tls;
    s->thread = loop_thread_start();
    s->slot = (struct oc_worker_slot){loop_thread_loop(s->thread), accepted, &s->stats};
    s->letter.fn = open_listener;
    oc_loop_post(s->slot.loop, &s->letter);
    wait_for(atomic_load(&s->open));
}

static void server_stop(struct server *s) {
    wait_for(atomic_load(&s->stats.accepted) == atomic_load(&s->stats.closed));
    loop_thread_stop(s->thread);
    oc_tls_unref(s->stats.tls);
}

struct client {
    struct rig rig;
    struct oc_tls *tls;
    const char *name;
    struct oc_tcp *tcp;
    const uint8_t *out;
    size_t out_len, out_at, step; /* step: pieces of one writev are so long; 0: all at once */
    struct oc_buf in;
    size_t want; /* stop after so many bytes */
    int code;    /* of the end; 1: none */
    char why[256];
    const _Atomic uint64_t *gate; /* if given, the first read lasts while this is 0 */
};

static void client_write(struct client *c) {
    while (c->out_at < c->out_len) {
        struct iovec iov[64];
        int count = 0;

        for (size_t at = c->out_at; at < c->out_len && count < 64; count++) {
            size_t n = c->step == 0 || c->out_len - at < c->step ? c->out_len - at : c->step;

            iov[count] = (struct iovec){(void *)(uintptr_t)(c->out + at), n};
            at += n;
        }
        int64_t n = oc_tcp_try_writev(c->tcp, iov, count);
        if (n < 0) {
            return; /* `ended` says why */
        }
        if (n == 0) {
            oc_tcp_want_write(c->tcp);
            return;
        }
        c->out_at += (size_t)n;
    }
}

static void client_read(void *user, struct oc_span bytes) {
    struct client *c = user;

    wait_for(c->gate == NULL || atomic_load(c->gate) != 0);
    assert_int_equal(oc_buf_append(&c->in, bytes.p, bytes.len), 0);
    if (c->in.len >= c->want) {
        oc_tcp_close(c->tcp, false);
    }
}

static void client_ended(void *user, int code) {
    struct client *c = user;

    c->code = code;
    const char *why = oc_tcp_tls_error(c->tcp);
    (void)snprintf(c->why, sizeof c->why, "%s", why == NULL ? "" : why);
    oc_tcp_close(c->tcp, false);
}

static void client_drained(void *user) {
    client_write(user);
}

static void client_closed(void *user) {
    oc_loop_stop(((struct client *)user)->rig.loop);
}

static void client_connected(void *arg, struct oc_tcp *tcp, const struct oc_error *err) {
    static const struct oc_tcp_events events = {client_read, client_drained, client_ended,
                                                client_closed};
    struct client *c = arg;

    if (tcp == NULL) {
        fail_msg("%s", err->msg);
    }
    c->tcp = tcp;
    if (c->tls != NULL) {
        assert_int_equal(oc_tcp_secure(tcp, c->tls, c->name), 0);
    }
    oc_tcp_set_user(tcp, &events, c);
    oc_tcp_read_start(tcp);
    client_write(c);
}

/* To the end, or until what was sent has come back. Takes over `tls`. */
static void client_run(struct client *c, struct server *s, struct oc_tls *tls) {
    struct oc_connect *connect;
    char addr[32];

    rig_init(&c->rig);
    c->tls = tls;
    c->name = c->name != NULL ? c->name : "127.0.0.1";
    c->code = 1;
    c->why[0] = '\0';
    c->want = c->want != 0 ? c->want : c->out_len;
    oc_buf_init(&c->in, (size_t)1 << 28);
    (void)snprintf(addr, sizeof addr, "127.0.0.1:%u", oc_listener_port(s->listener));
    assert_int_equal(
        oc_tcp_connect(c->rig.loop, addr, RIG_DEADLINE_MS, client_connected, c, &connect), 0);
    rig_run(&c->rig);
    rig_done(&c->rig);
    oc_tls_unref(tls);
}

static struct oc_tls_stats stats_of(struct server *s) {
    struct oc_tls_stats st;

    oc_tls_stats(s->stats.tls, &st);
    return st;
}

/* Exchanges a few bytes. */
static void greet(struct client *c, struct server *s, struct oc_tls *tls, const char *name) {
    *c = (struct client){.name = name, .out = (const uint8_t *)"hello", .out_len = 5};
    client_run(c, s, tls);
}

static void assert_greeted(struct client *c) {
    if (c->in.len != 5) {
        fail_msg("no greeting came back: %d %s", c->code, c->why);
    }
    assert_memory_equal(c->in.data, "hello", 5);
    oc_buf_done(&c->in);
}

static void assert_refused(struct client *c, const char *why) {
    assert_int_equal(c->in.len, 0);
    if (strstr(c->why, why) == NULL) {
        fail_msg("'%s' is not in '%s'", why, c->why);
    }
    oc_buf_done(&c->in);
}

static uint8_t *noise(size_t len) {
    uint8_t *p = malloc(len);
    uint32_t seed = 1;

    assert_non_null(p);
    for (size_t i = 0; i < len; i++) {
        seed = seed * 1664525u + 1013904223u;
        p[i] = (uint8_t)(seed >> 24);
    }
    return p;
}

/* ---- tests ---- */

static void bytes_of_any_cut_come_back(void **state) {
    static const size_t steps[] = {0, 1, 7, 1000, 16383, 16384, 16385, 100000};
    static const size_t lens[] = {1, 16384, 16385, 262144, 300001, 20000000};
    struct server s;

    (void)state;
    server_start(&s, tls_of(true, "server.pem", "server.key", NULL), echo_accepted);
    for (size_t i = 0; i < OC_ARRAY_LEN(lens); i++) {
        uint8_t *bytes = noise(lens[i]);

        for (size_t k = 0; k < OC_ARRAY_LEN(steps); k++) {
            struct client c = {.out = bytes, .out_len = lens[i], .step = steps[k]};

            if (steps[k] != 0 && lens[i] / steps[k] > 100000) {
                continue;
            }
            client_run(&c, &s, tls_of(false, NULL, NULL, "ca.pem"));
            assert_int_equal(c.in.len, lens[i]);
            assert_memory_equal(c.in.data, bytes, lens[i]);
            oc_buf_done(&c.in);
        }
        free(bytes);
    }
    assert_true(stats_of(&s).ok > 40);
    assert_int_equal(stats_of(&s).failed + stats_of(&s).bad_client + stats_of(&s).incomplete, 0);
    server_stop(&s);
}

static void the_server_is_verified(void **state) {
    struct client c;
    struct server s;

    (void)state;
    server_start(&s, tls_of(true, "server.pem", "server.key", NULL), echo_accepted);
    greet(&c, &s, tls_of(false, NULL, NULL, "ca.pem"), "localhost");
    assert_greeted(&c);
    greet(&c, &s, tls_of(false, NULL, NULL, "ca.pem"), "elsewhere");
    assert_refused(&c, "hostname mismatch");
    greet(&c, &s, tls_of(false, NULL, NULL, "ca.pem"), "127.0.0.2");
    assert_refused(&c, "IP address mismatch");
    greet(&c, &s, tls_of(false, NULL, NULL, "other-ca.pem"), "localhost");
    assert_refused(&c, "unable to get local issuer certificate");
    wait_for(stats_of(&s).failed == 3);
    assert_int_equal(stats_of(&s).ok, 1);
    server_stop(&s);
    server_start(&s, tls_of(true, "old.pem", "old.key", NULL), echo_accepted);
    greet(&c, &s, tls_of(false, NULL, NULL, "ca.pem"), "localhost");
    assert_refused(&c, "certificate has expired");
    server_stop(&s);
}

static void the_client_is_verified(void **state) {
    struct client c;
    struct server s;

    (void)state;
    server_start(&s, tls_of(true, "server.pem", "server.key", "ca.pem"), echo_accepted);
    greet(&c, &s, tls_of(false, "client.pem", "client.key", "ca.pem"), NULL);
    assert_greeted(&c);
    greet(&c, &s, tls_of(false, NULL, NULL, "ca.pem"), NULL);
    assert_refused(&c, "certificate required");
    greet(&c, &s, tls_of(false, "stranger.pem", "stranger.key", "ca.pem"), NULL);
    assert_refused(&c, "unknown ca");
    greet(&c, &s, tls_of(false, "old.pem", "old.key", "ca.pem"), NULL);
    assert_refused(&c, "certificate expired");
    assert_int_equal(stats_of(&s).ok, 1);
    assert_int_equal(stats_of(&s).bad_client, 3);
    server_stop(&s);
}

/* Garbage and plain HTTP end at once; whoever goes in the middle is counted, too. */
static void no_tls_at_all(void **state) {
    struct server s;
    uint8_t got[512];

    (void)state;
    server_start(&s, tls_of(true, "server.pem", "server.key", NULL), echo_accepted);
    int fd = peer_connect(oc_listener_port(s.listener));
    peer_send(fd, "GET / HTTP/1.1\r\nHost: a\r\n\r\n", 27);
    int64_t n = peer_recv(fd, got, sizeof got); /* an answer, and an orderly end */
    assert_true(n > 24);
    assert_memory_equal(got, "HTTP/1.0 400 Bad Request", 24);
    (void)close(fd);
    fd = peer_connect(oc_listener_port(s.listener));
    peer_send(fd, "\xff\x00\x17 not anything", 17);
    assert_true(peer_recv(fd, got, sizeof got) >= 0);
    (void)close(fd);
    wait_for(stats_of(&s).failed == 2);
    fd = peer_connect(oc_listener_port(s.listener));
    peer_send(fd, "\x16\x03\x01", 3);
    (void)close(fd);
    wait_for(stats_of(&s).incomplete == 1);
    assert_int_equal(stats_of(&s).ok, 0);
    server_stop(&s);
}

/* The server closes with megabytes on their way: all that was taken arrives, then the end.
 * The client waits for that: one that keeps up would never let the kernel's buffer fill. */
static _Atomic uint64_t closed_behind;

static void push_and_close(void *user, struct oc_span bytes) {
    struct oc_tcp *tcp = user;
    uint8_t *out = noise(16u << 20);
    struct iovec iov = {out, 16u << 20};

    (void)bytes;
    int64_t n = oc_tcp_try_writev(tcp, &iov, 1);
    assert_true(n > 0 && n < 16 << 20); /* the kernel's buffer is full */
    atomic_store(&closed_behind, (uint64_t)n);
    free(out);
    oc_tcp_close(tcp, false);
}

static void no_more(void *user) {
    (void)user;
}

static void pusher_accepted(void *user, struct oc_tcp *tcp) {
    static const struct oc_tcp_events events = {push_and_close, no_more, NULL, no_more};
    struct echo_stats *stats = user;

    assert_int_equal(oc_tcp_secure(tcp, stats->tls, NULL), 0);
    oc_tcp_set_user(tcp, &events, tcp);
    oc_tcp_read_start(tcp);
}

static void a_close_takes_nothing_back(void **state) {
    struct client c = {
        .out = (const uint8_t *)"x", .out_len = 1, .want = SIZE_MAX, .gate = &closed_behind};
    struct server s;

    (void)state;
    server_start(&s, tls_of(true, "server.pem", "server.key", NULL), pusher_accepted);
    client_run(&c, &s, tls_of(false, NULL, NULL, "ca.pem"));
    assert_int_equal(c.code, 0);
    assert_int_equal(c.in.len, atomic_load(&closed_behind));
    uint8_t *same = noise(16u << 20);
    assert_memory_equal(c.in.data, same, c.in.len);
    free(same);
    oc_buf_done(&c.in);
    server_stop(&s);
}

/* ---- files ---- */

static void assert_not_loaded(bool server, const char *cert, const char *key, const char *ca,
                              const char *text) {
    struct oc_tls *tls = NULL;
    struct oc_error err = {0};

    assert_true(open_tls(server, cert, key, ca, &tls, &err) < 0);
    assert_null(tls);
    if (strstr(err.msg, text) == NULL) {
        fail_msg("'%s' is not in '%s'", text, err.msg);
    }
}

static void files_are_named_with_the_reason(void **state) {
    (void)state;
    run("touch empty.pem && echo nonsense > nonsense.pem", "", "");
    run("openssl ec -in server.key -aes128 -passout pass:secret -out locked.key", "", "");
    assert_not_loaded(true, "absent.pem", "server.key", NULL,
                      "/absent.pem': No such file or directory");
    assert_not_loaded(true, "server.pem", "absent.key", NULL,
                      "/absent.key': No such file or directory");
    assert_not_loaded(true, "empty.pem", "server.key", NULL, "/empty.pem' is empty");
    assert_not_loaded(true, ".", "server.key", NULL, "/.' is not a readable file");
    assert_not_loaded(true, "nonsense.pem", "server.key", NULL,
                      "/nonsense.pem' is not usable PEM: no start line");
    assert_not_loaded(true, "server.pem", "nonsense.pem", NULL, "/nonsense.pem' is not usable");
    assert_not_loaded(true, "server.pem", "client.key", NULL, "/client.key' does not match");
    assert_not_loaded(true, "server.pem", "locked.key", NULL, "encrypted with a password");
    assert_not_loaded(true, "server.pem", "server.key", "nonsense.pem",
                      "/nonsense.pem' holds no usable PEM");
    assert_not_loaded(true, "server.pem", NULL, NULL, "only the certificate is given");
    assert_not_loaded(false, NULL, "client.key", NULL, "only the key is given");
    assert_not_loaded(true, NULL, NULL, "ca.pem", "no server certificate");
}

static void warnings(void **state) {
    struct oc_error err;
    struct oc_tls *tls = tls_of(true, "server.pem", "server.key", NULL);
    struct oc_tls_stats st;

    (void)state;
    oc_tls_stats(tls, &st);
    assert_false(oc_tls_warning(tls, 0, st.expiry_s - 5, &err));
    assert_true(oc_tls_warning(tls, 0, st.expiry_s + 5, &err));
    assert_non_null(strstr(err.msg, "expired on"));
    assert_true(oc_tls_warning(tls, 0, 1000, &err));
    assert_non_null(strstr(err.msg, "is not valid before"));
    assert_int_equal(chmod(path("server.key"), 0644), 0);
    assert_int_equal(oc_tls_reload(tls, &err), 0);
    assert_true(oc_tls_warning(tls, 0, st.expiry_s - 5, &err));
    assert_non_null(strstr(err.msg, "is world-readable"));
    assert_true(oc_tls_warning(tls, 1, st.expiry_s + 5, &err));
    assert_false(oc_tls_warning(tls, 2, st.expiry_s + 5, &err));
    assert_int_equal(chmod(path("server.key"), 0600), 0);
    oc_tls_unref(tls);
}

static void copy(const char *from, const char *to) {
    run("cp $a $b", from, to);
}

/* New files count from the next connection on; bad ones change nothing. */
static void reload(void **state) {
    struct oc_error err;
    struct client c;
    struct server s;

    (void)state;
    copy("server.pem", "live.pem");
    copy("server.key", "live.key");
    server_start(&s, tls_of(true, "live.pem", "live.key", NULL), echo_accepted);
    copy("stranger.pem", "live.pem");
    assert_int_equal(oc_tls_reload(s.stats.tls, &err), OC_E_INVALID);
    assert_non_null(strstr(err.msg, "/live.key' does not match the certificate"));
    greet(&c, &s, tls_of(false, NULL, NULL, "ca.pem"), NULL);
    assert_greeted(&c);
    copy("stranger.key", "live.key");
    assert_int_equal(oc_tls_reload(s.stats.tls, &err), 0);
    greet(&c, &s, tls_of(false, NULL, NULL, "ca.pem"), NULL);
    assert_refused(&c, "unable to get local issuer certificate");
    greet(&c, &s, tls_of(false, NULL, NULL, "other-ca.pem"), NULL);
    assert_greeted(&c);
    copy("old.pem", "live.pem");
    copy("old.key", "live.key");
    assert_int_equal(oc_tls_reload(s.stats.tls, &err), OC_E_INVALID);
    assert_non_null(strstr(err.msg, "/live.pem' expired on 2020-01-02 00:00:00 UTC"));
    greet(&c, &s, tls_of(false, NULL, NULL, "other-ca.pem"), NULL);
    assert_greeted(&c);
    server_stop(&s);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(bytes_of_any_cut_come_back),
        cmocka_unit_test(the_server_is_verified),
        cmocka_unit_test(the_client_is_verified),
        cmocka_unit_test(no_tls_at_all),
        cmocka_unit_test(a_close_takes_nothing_back),
        cmocka_unit_test(files_are_named_with_the_reason),
        cmocka_unit_test(warnings),
        cmocka_unit_test(reload),
    };

    return cmocka_run_group_tests_name("tls", tests, make_certificates, remove_certificates);
}
