/* See server.h. */
#include "server.h"

#include <arpa/inet.h>
#include <fcntl.h>
#include <openssl/evp.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <sys/prctl.h>
#include <sys/wait.h>

#include <cmocka.h>

#include "../scratch.h"
#include "../wait.h"
#include "base/mem.h"
#include "io/loop.h"

static struct sockaddr_in loopback(uint16_t port) {
    return (struct sockaddr_in){
        .sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
}

/* etcd also sets SO_REUSEADDR, so it can listen on a port that this socket has only bound. */
static uint16_t reserve_port(int *ret_fd) {
    struct sockaddr_in addr = loopback(0);
    socklen_t len = sizeof addr;

    *ret_fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    assert_int_equal(bind(*ret_fd, (struct sockaddr *)&addr, len), 0);
    assert_int_equal(setsockopt(*ret_fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int)), 0);
    assert_int_equal(getsockname(*ret_fd, (struct sockaddr *)&addr, &len), 0);
    return ntohs(addr.sin_port);
}

void server_init(struct server *s) {
    *s = (struct server){0};
    assert_true(scratch_make(s->dir, sizeof s->dir, "oc-etcd"));
    s->port = reserve_port(&s->reserved[0]);
    (void)snprintf(s->url, sizeof s->url, "http://127.0.0.1:%u", s->port);
    (void)snprintf(s->peer_url, sizeof s->peer_url, "http://127.0.0.1:%u",
                   reserve_port(&s->reserved[1]));
}

void server_kill(struct server *s) {
    if (s->pid != 0) {
        kill(s->pid, SIGKILL);
        waitpid(s->pid, NULL, 0);
        s->pid = 0;
    }
}

void server_wipe(const struct server *s) {
    assert_int_equal(scratch_remove(s->dir), 0);
    assert_int_equal(mkdir(s->dir, 0700), 0);
}

void server_done(struct server *s) {
    server_kill(s);
    close(s->reserved[0]);
    close(s->reserved[1]);
    assert_int_equal(scratch_remove(s->dir), 0);
}

static const char *etcd_binary(void) {
    const char *path = getenv("ETCD_BIN");

    path = path != NULL && path[0] != '\0' ? path : DEFAULT_ETCD_BIN;
    if (access(path, X_OK) != 0) {
        fail_msg("cannot run etcd at %s: run 'tools/deps etcd' or set ETCD_BIN", path);
    }
    return path;
}

static void spawn(struct server *s, const char *cluster, size_t count, const char *token) {
    const char *binary = etcd_binary();
    char *no_environment[] = {NULL}; /* etcd reads ETCD_* and proxy variables */
    char name[8];
    char log_path[160];

    (void)snprintf(name, sizeof name, "%u", s->port);
    (void)snprintf(log_path, sizeof log_path, "%s/log", s->dir);
    s->pid = fork();
    assert_true(s->pid >= 0);
    if (s->pid == 0) {
        int fd = open(log_path, O_WRONLY | O_CREAT | O_TRUNC, 0600);

        prctl(PR_SET_PDEATHSIG, SIGKILL);
        dup2(fd, STDOUT_FILENO);
        dup2(fd, STDERR_FILENO);
        execle(binary, "etcd", "--name", name, "--data-dir", s->dir, "--listen-client-urls", s->url,
               "--advertise-client-urls", s->url, "--listen-peer-urls", s->peer_url,
               "--initial-advertise-peer-urls", s->peer_url, "--initial-cluster", cluster,
               "--initial-cluster-token", token, "--heartbeat-interval", count > 1 ? "100" : "10",
               "--election-timeout", count > 1 ? "1000" : "100", NULL, no_environment);
        _exit(127);
    }
}

/* NULL unless etcd answers with status 200. */
static json_t *post(const struct server *s, const char *path, const char *body) {
    static char response[1 << 16];
    struct sockaddr_in addr = loopback(s->port);
    struct timeval timeout = {.tv_sec = 30};
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    ssize_t len = 0;

    (void)signal(SIGPIPE, SIG_IGN);
    setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
    if (connect(fd, (struct sockaddr *)&addr, sizeof addr) == 0 &&
        dprintf(fd, "POST /%s/%s HTTP/1.0\r\nHost: 127.0.0.1\r\nContent-Length: %zu\r\n\r\n%s",
                s->api, path, strlen(body), body) > 0) {
        len = recv(fd, response, sizeof response - 1, MSG_WAITALL);
    }
    close(fd);
    response[len > 0 ? len : 0] = '\0';

    const char *header_end = strstr(response, "\r\n\r\n");
    if (header_end == NULL || strncmp(response, "HTTP/1.0 200", 12) != 0) {
        return NULL;
    }
    return json_loads(header_end, 0, NULL);
}

static bool answers(struct server *s) {
    static const char *const apis[] = {"v3", "v3beta"}; /* etcd 3.3 has only the second */

    if (waitpid(s->pid, NULL, WNOHANG) != 0) {
        s->pid = 0;
        fail_msg("%s exited during start-up", etcd_binary());
    }
    for (size_t i = 0; i < sizeof apis / sizeof *apis; i++) {
        s->api = apis[i];
        json_auto_t *reply = post(s, "kv/range", "{\"key\":\"AA==\"}");
        if (reply != NULL) {
            return true;
        }
    }
    return false;
}

void servers_start(struct server *servers, size_t count, const char *token) {
    char cluster[256] = "";

    for (size_t i = 0; i < count; i++) {
        size_t len = strlen(cluster);

        (void)snprintf(cluster + len, sizeof cluster - len, "%s%u=%s", i > 0 ? "," : "",
                       servers[i].port, servers[i].peer_url);
    }
    for (size_t i = 0; i < count; i++) {
        spawn(&servers[i], cluster, count, token);
    }
    for (size_t i = 0; i < count; i++) {
        wait_for(answers(&servers[i]));
    }
}

const json_t *server_call(const struct server *s, const char *path, json_t *body) {
    static json_t *reply;
    char *text = json_dumps(body, 0);

    assert_non_null(text);
    json_decref(body);
    json_decref(reply);
    reply = post(s, path, text);
    free(text);
    if (reply == NULL) {
        fail_msg("etcd at %s did not accept %s", s->url, path);
    }
    return reply;
}

static json_t *base64(const char *text) {
    unsigned char encoded[1024];

    assert_true(strlen(text) < sizeof encoded / 2);
    EVP_EncodeBlock(encoded, (const unsigned char *)text, (int)strlen(text));
    return json_string((const char *)encoded);
}

/* The gateway writes 64-bit numbers as strings and leaves out zeros. */
static int64_t number(const json_t *object, const char *name) {
    const char *text = json_string_value(json_object_get(object, name));

    return text != NULL ? strtoll(text, NULL, 10) : 0;
}

json_t *put_request(const char *key, const char *value, int64_t lease) {
    return json_pack("{s:o s:o s:I}", "key", base64(key), "value", base64(value), "lease",
                     (json_int_t)lease);
}

struct stored server_get(const struct server *s, const char *key) {
    const json_t *reply = server_call(s, "kv/range", json_pack("{s:o}", "key", base64(key)));
    const json_t *kv = json_array_get(json_object_get(reply, "kvs"), 0);
    const char *value = json_string_value(json_object_get(kv, "value"));
    struct stored stored = {.lease = number(kv, "lease"),
                            .revision = number(json_object_get(reply, "header"), "revision")};

    if (value != NULL) {
        assert_true(strlen(value) < sizeof stored.value);
        EVP_DecodeBlock((unsigned char *)stored.value, (const unsigned char *)value,
                        (int)strlen(value));
    }
    return stored;
}

void server_put(const struct server *s, const char *key, const char *value, int64_t lease) {
    server_call(s, "kv/put", put_request(key, value, lease));
}

void server_delete(const struct server *s, const char *key) {
    server_call(s, "kv/deleterange", json_pack("{s:o}", "key", base64(key)));
}

int64_t server_grant(const struct server *s) {
    return number(server_call(s, "lease/grant", json_pack("{s:i}", "TTL", 600)), "ID");
}

void server_revoke(const struct server *s, int64_t lease) {
    server_call(s, "kv/lease/revoke", json_pack("{s:I}", "ID", (json_int_t)lease));
}

size_t server_lease_count(const struct server *s) {
    const json_t *reply = server_call(s, "kv/lease/leases", json_object());

    return json_array_size(json_object_get(reply, "leases"));
}
