/* A node of a cluster whose ring is a file: for tests and measurements of routing without gossip.
 *
 *     ring_node ID DATA_DIRECTORY PORTS_FILE RING_FILE [WORKERS]
 *
 * Writes its ports as ocache does. Each SIGHUP reads the ring (ring_file.h). Says "ring EPOCH" on
 * its standard output when the service has the new one. */
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/mem.h"
#include "object/node/node.h"
#include "object/route/route.h"
#include "ring_file.h"

static int fail(const char *what) {
    (void)fprintf(stderr, "ring_node: %s\n", what);
    return 1;
}

static int write_ports(const char *path, const struct ocache_local_node *node) {
    char other[512];

    (void)snprintf(other, sizeof other, "%s.new", path);
    FILE *f = fopen(other, "w");
    if (f == NULL) {
        return -1;
    }
    (void)fprintf(f, "grpc=%u\nhttp=%u\nresp=%u\npid=%ld\n", ocache_node_grpc_port(node),
                  ocache_node_http_port(node), ocache_node_resp_port(node), (long)getpid());
    return fclose(f) == 0 && rename(other, path) == 0 ? 0 : -1;
}

static int serve(struct ocache_local_node *node, const char *ring_path, const char *id,
                 const sigset_t *signals) {
    for (;;) {
        int number = 0;

        (void)sigwait(signals, &number); /* cannot fail with these */
        if (number == SIGTERM) {
            return ocache_node_stop(node, 10000);
        }
        struct oc_ring_snapshot *view = ring_file_read(ring_path, id);
        if (view == NULL) {
            return fail("the ring cannot be read");
        }
        oc_svc_set_ring(oc_node_service(node), view);
        (void)printf("ring %" PRIu64 "\n", view->epoch);
        (void)fflush(stdout);
        oc_ring_snapshot_unref(view);
    }
}

int main(int argc, char **argv) {
    struct ocache_node_config cfg;
    struct ocache_local_node *node = NULL;
    struct ocache_error err = {0};
    sigset_t signals;

    if (argc < 5) {
        return fail("ID DATA_DIRECTORY PORTS_FILE RING_FILE [WORKERS]");
    }
    sigemptyset(&signals);
    sigaddset(&signals, SIGHUP);
    sigaddset(&signals, SIGTERM);
    (void)sigprocmask(SIG_BLOCK, &signals, NULL);
    (void)signal(SIGPIPE, SIG_IGN);
    oc_mem_init();
    ocache_node_config_init(&cfg);
    cfg.node_id = argv[1];
    cfg.disk = argv[2];
    cfg.listen_addr = cfg.listen_http = cfg.listen_resp = "127.0.0.1:0";
    cfg.memory_bytes = (uint64_t)64 << 20;
    cfg.workers = argc > 5 ? (unsigned)strtoul(argv[5], NULL, 10) : 1;
    cfg.auth_token_file = getenv("RING_NODE_TOKENS");
    cfg.tls_cert = getenv("RING_NODE_CERT");
    cfg.tls_key = getenv("RING_NODE_KEY");
    cfg.tls_client_ca = getenv("RING_NODE_CA");
    if (ocache_node_start(&cfg, &node, &err) != 0 ||
        ocache_node_wait_loaded(node, 60000, &err) != 0) {
        return fail(err.message);
    }
    if (write_ports(argv[3], node) != 0) {
        return fail("the ports file cannot be written");
    }
    return serve(node, argv[4], argv[1], &signals);
}
