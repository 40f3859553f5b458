/* Temporary etcd processes for tests, and an operator's access to them. That access uses etcd's
 * JSON gateway, so it shares no code with the client under test. Failures fail the cmocka test. */
#ifndef OC_TEST_ETCD_SERVER_H
#define OC_TEST_ETCD_SERVER_H

#include <jansson.h>
#include <stdint.h>
#include <sys/types.h>

struct server {
    const char *api; /* the prefix of its JSON gateway */
    pid_t pid;       /* 0: not running */
    char dir[128];
    char url[32], peer_url[32];
    uint16_t port;
    int reserved[2]; /* sockets that keep both ports ours while etcd is down */
};

void server_init(struct server *s);
/* Kills the process and removes its files. */
void server_done(struct server *s);
/* Starts `count` servers as one cluster and waits until each answers. The cluster id depends on
 * `token`. A server that has run before keeps its data. */
void servers_start(struct server *servers, size_t count, const char *token);
void server_kill(struct server *s);
void server_wipe(const struct server *s);

/* Posts `body` (consumed) to /v3/<path>. The reply is valid until the next call. */
const json_t *server_call(const struct server *s, const char *path, json_t *body);
json_t *put_request(const char *key, const char *value, int64_t lease);

struct stored {
    char value[512]; /* empty if the key does not exist */
    int64_t lease;
    int64_t revision; /* of the store */
};
struct stored server_get(const struct server *s, const char *key);
void server_put(const struct server *s, const char *key, const char *value, int64_t lease);
void server_delete(const struct server *s, const char *key);
int64_t server_grant(const struct server *s);
void server_revoke(const struct server *s, int64_t lease);
size_t server_lease_count(const struct server *s);

#endif
