/* `info`: what each node holds. In a cluster these are the nodes of the ring, else the addresses.
 */
#include <inttypes.h>
#include <string.h>

#include "apps/ocachecli.h"

static void print_use(const char *name, uint64_t bytes, uint64_t limit) {
    char size[CLI_SIZE_BYTES];

    printf("%-8s %s", name, cli_size_text(bytes, size));
    if (limit != 0) {
        printf(" of %s", cli_size_text(limit, size));
    }
    putchar('\n');
}

static void print_text(const struct ocache_node_info *n) {
    printf("version  %s\nkeys     %" PRIu64 "\n", OC_SHOWN(n->version), n->keys);
    print_use("values", n->value_bytes, 0);
    print_use("disk", n->disk_bytes, n->disk_limit_bytes);
    print_use("memory", n->memory_bytes, n->memory_limit_bytes);
    printf("evicted  %" PRIu64 "\nexpired  %" PRIu64 "\n", n->evicted, n->expired);
}

static void print_json(const struct ocache_node_info *n) {
    cli_print_json_text(", \"version\": ", n->version);
    printf(", \"keys\": %" PRIu64 ", \"value_bytes\": %" PRIu64, n->keys, n->value_bytes);
    printf(", \"disk_bytes\": %" PRIu64 ", \"disk_limit_bytes\": %" PRIu64, n->disk_bytes,
           n->disk_limit_bytes);
    printf(", \"memory_bytes\": %" PRIu64 ", \"memory_limit_bytes\": %" PRIu64, n->memory_bytes,
           n->memory_limit_bytes);
    printf(", \"evicted\": %" PRIu64 ", \"expired\": %" PRIu64 "}", n->evicted, n->expired);
}

/* `id` is NULL outside a cluster. */
static int print_node(const struct cli *cli, bool first, const char *address, const char *id) {
    struct ocache_options opt = cli_operation(cli);
    struct ocache_error err = {0};
    struct ocache_node_info info;
    int rv = ocache_node_info_get(cli->client, address, &opt, &info, &err);

    if (cli->opt->json) {
        cli_print_json_text(first ? "{\"address\": " : ",\n {\"address\": ", address);
        if (id != NULL) {
            cli_print_json_text(", \"id\": ", id);
        }
    } else {
        printf("%saddress  %s\n", first ? "" : "\n", OC_SHOWN(address));
        if (id != NULL) {
            printf("id       %s\n", OC_SHOWN(id));
        }
    }
    if (rv == 0) {
        (cli->opt->json ? print_json : print_text)(&info);
        return 0;
    }
    if (cli->opt->json) {
        cli_print_json_text(", \"error\": ", err.message);
        putchar('}');
    }
    (void)fflush(stdout); /* for the order of the lines; cli_flush reports a failure */
    return cli_failed("Info", &err);
}

int cli_info(struct cli *cli) {
    struct ocache_topology *t = NULL;
    struct ocache_error err = {0};
    int rv = 0;

    if (cli_connect(cli, 0) != 0) {
        return CLI_FAILED;
    }
    if (ocache_client_mode(cli->client) == OCACHE_MODE_CLUSTER &&
        cli_topology(cli, &t, &err) != 0) {
        cli_disconnect(cli);
        return cli_failed("Info", &err);
    }
    fputs(cli->opt->json ? "[" : "", stdout);
    for (size_t i = 0; i < (t != NULL ? t->node_count : cli->opt->addr.count); i++) {
        rv |= t != NULL ? print_node(cli, i == 0, t->nodes[i].listen_address, t->nodes[i].id)
                        : print_node(cli, i == 0, cli->opt->addr.items[i], NULL);
    }
    fputs(cli->opt->json ? "]\n" : "", stdout);
    ocache_topology_free(t);
    cli_disconnect(cli);
    return rv | cli_flush();
}
