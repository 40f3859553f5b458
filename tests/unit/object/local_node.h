/* A node in the test's own process, on a folder of its own, and a client of it. */
#ifndef OC_TEST_LOCAL_NODE_H
#define OC_TEST_LOCAL_NODE_H

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#include <cmocka.h>

#include "ocache.h"
#include "ocache_node.h"

#include "../scratch.h"

static char dir[128];

static inline int setup(void **state) {
    (void)state;
    return scratch_make(dir, sizeof dir, "oc-test-node") ? 0 : -1;
}

static inline int teardown(void **state) {
    (void)state;
    return scratch_remove(dir);
}

static inline struct ocache_node_config config(void) {
    struct ocache_node_config cfg;

    ocache_node_config_init(&cfg);
    assert_string_equal(cfg.listen_addr, "");
    assert_string_equal(cfg.listen_http, "");
    cfg.disk = dir;
    cfg.listen_addr = cfg.listen_http = "127.0.0.1:0";
    return cfg;
}

static inline struct ocache_local_node *start(const struct ocache_node_config *cfg) {
    struct ocache_local_node *node = NULL;
    struct ocache_error err = {0};

    if (ocache_node_start(cfg, &node, &err) != 0) {
        fail_msg("%s", err.message);
    }
    return node;
}

static inline void wait_loaded(struct ocache_local_node *node) {
    struct ocache_error err = {0};

    if (ocache_node_wait_loaded(node, UINT64_MAX, &err) != 0) {
        fail_msg("%s", err.message);
    }
}

static inline struct ocache_client *client_of(const struct ocache_local_node *node) {
    char addr[32];
    const char *addrs[] = {addr};
    struct ocache_config cfg;
    struct ocache_client *client = NULL;

    (void)snprintf(addr, sizeof addr, "127.0.0.1:%u", ocache_node_grpc_port(node));
    ocache_config_init(&cfg);
    cfg.addrs = addrs;
    cfg.addr_count = 1;
    cfg.mode = OCACHE_MODE_SIMPLE;
    assert_int_equal(ocache_client_new(&cfg, &client, NULL), 0);
    return client;
}

#endif
