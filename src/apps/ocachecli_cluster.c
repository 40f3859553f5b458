/* ocachecli cluster: what the nodes say of themselves, and what an operator says to them. Texts and
 * JSON are what scripts rely on; the JSON is written here as epochs need all 64 bits. */
#include <errno.h>
#include <inttypes.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "apps/ocachecli.h"
#include "apps/ocachecli_replication.h"
#include "base/check.h"

#define TIME_BYTES 48
#define COLUMNS    4
#define ANSWER_MS  2000u /* for one address, before the next is tried */

int cli_topology(struct cli *cli, struct ocache_topology **ret, struct ocache_error *err) {
    size_t count = cli->opt->addr.count;
    int rv = OCACHE_UNAVAILABLE;

    for (size_t i = 0; i < count && rv != 0 && rv != OCACHE_CANCELLED; i++) {
        struct ocache_options opt = cli_operation(cli);

        if (i + 1 < count && (opt.deadline_ms == 0 || opt.deadline_ms > ANSWER_MS)) {
            opt.deadline_ms = ANSWER_MS;
        }
        rv = ocache_topology_get_at(cli->client, cli->opt->addr.items[i], &opt, ret, err);
        cli->node = rv == 0 ? cli->opt->addr.items[i] : cli->node;
    }
    return rv;
}

static const char *status_name(int status) {
    static const char *const names[] = {"ACTIVE", "JOINING", "LEAVING", "DOWN"};

    return status >= 0 && status < (int)OC_ARRAY_LEN(names) ? names[status] : "UNKNOWN";
}

/* RFC 3339 in local time. A node that has left the ring has no time. */
static const char *time_text(uint64_t unix_s, char dst[TIME_BYTES]) {
    time_t t = (time_t)unix_s;
    struct tm tm;
    size_t n = 0;

    if (unix_s == 0) {
        return "-";
    }
    if (unix_s > INT64_MAX || localtime_r(&t, &tm) == NULL ||
        (n = strftime(dst, TIME_BYTES - 8, "%Y-%m-%dT%H:%M:%S", &tm)) == 0) {
        (void)snprintf(dst, TIME_BYTES, "%" PRIu64, unix_s);
        return dst;
    }
    long minutes = labs(tm.tm_gmtoff) / 60;
    if (tm.tm_gmtoff == 0) {
        (void)snprintf(dst + n, TIME_BYTES - n, "Z");
    } else {
        (void)snprintf(dst + n, TIME_BYTES - n, "%c%02ld:%02ld", tm.tm_gmtoff < 0 ? '-' : '+',
                       minutes / 60 % 24, minutes % 60);
    }
    return dst;
}

/* ---- JSON ---- */

/* A failure is a lost write, which cli_flush tells, or memory, for which there is no text at all.
 */
static void print_string(const char *s) {
    if (cli_print_json_string(s, strlen(s)) != 0) {
        fputs("\"\"", stdout);
    }
}

static void json_field(int indent, bool *first, const char *name) {
    printf("%s\n%*s\"%s\": ", *first ? "" : ",", indent, "", name);
    *first = false;
}

static void json_text(int indent, bool *first, const char *name, const char *value) {
    if (value[0] != 0) {
        json_field(indent, first, name);
        print_string(value);
    }
}

static void json_number(int indent, bool *first, const char *name, uint64_t value) {
    if (value != 0) {
        json_field(indent, first, name);
        printf("%" PRIu64, value);
    }
}

static void json_signed(int indent, bool *first, const char *name, int64_t value) {
    if (value != 0) {
        json_field(indent, first, name);
        printf("%" PRId64, value);
    }
}

static void json_end(int indent, bool empty, char bracket) {
    if (!empty) {
        printf("\n%*s", indent, "");
    }
    putchar(bracket);
}

static void print_json_node(const struct ocache_node *n, int indent, const struct cli_survey *s) {
    bool first = true;

    putchar('{');
    json_text(indent + 2, &first, "id", n->id);
    json_text(indent + 2, &first, "address", n->address);
    json_signed(indent + 2, &first, "status", n->status);
    json_number(indent + 2, &first, "joined_at", n->joined_at_s);
    json_text(indent + 2, &first, "listen_address", n->listen_address);
    if (s != NULL && cli_survey_find(s, n->id) != NULL) {
        json_field(indent + 2, &first, "replica");
        cli_member_print_json(cli_survey_find(s, n->id));
    }
    json_end(indent, first, '}');
}

static void print_json_tokens(const struct ocache_node *n) {
    bool first = true;

    printf("\n      {");
    json_text(8, &first, "node_id", n->id);
    json_field(8, &first, "tokens");
    for (size_t i = 0; i < n->token_count; i++) {
        printf("%s\n          %" PRIu32, i == 0 ? "[" : ",", n->tokens[i]);
    }
    printf("\n        ]\n      }");
}

static void print_json_ring(const struct ocache_topology *t, size_t tokens) {
    bool first = true, first_node = true;

    putchar('{');
    json_signed(4, &first, "replication_factor", t->replication_factor);
    if (tokens > 0) {
        json_field(4, &first, "node_tokens");
        putchar('[');
        for (size_t i = 0; i < t->node_count; i++) {
            if (t->nodes[i].token_count > 0) {
                fputs(first_node ? "" : ",", stdout);
                first_node = false;
                print_json_tokens(&t->nodes[i]);
            }
        }
        json_end(4, false, ']');
    }
    json_end(2, first, '}');
}

static void print_json_topology(const struct ocache_topology *t, size_t tokens,
                                const struct cli_survey *s) {
    bool first = true;

    putchar('{');
    json_number(2, &first, "epoch", t->epoch);
    if (t->node_count > 0) {
        json_field(2, &first, "nodes");
        putchar('[');
        for (size_t i = 0; i < t->node_count; i++) {
            printf("%s\n    ", i == 0 ? "" : ",");
            print_json_node(&t->nodes[i], 4, NULL);
        }
        json_end(2, false, ']');
    }
    json_field(2, &first, "ring_config");
    print_json_ring(t, tokens);
    if (s->report != NULL) {
        json_field(2, &first, "replication");
        cli_survey_print_json(s);
    }
    json_end(0, false, '}');
    putchar('\n');
}

/* ---- text ---- */

/* As it is printed. */
int cli_characters(const char *text) {
    struct oc_shown shown = oc_text_shown(text);
    int n = 0;

    for (const char *s = shown.text; *s != 0; s++) {
        n += ((unsigned char)*s & 0xc0) != 0x80;
    }
    return n;
}

static void row_of(const struct ocache_node *n, char time_dst[TIME_BYTES],
                   const char *cells[COLUMNS]) {
    cells[0] = n->id;
    cells[1] = status_name(n->status);
    cells[2] = n->listen_address;
    cells[3] = time_text(n->joined_at_s, time_dst);
}

static void print_row(const char *const cells[COLUMNS], const int widths[COLUMNS]) {
    for (size_t i = 0; i < COLUMNS; i++) {
        int pad = i + 1 < COLUMNS ? widths[i] + 2 - cli_characters(cells[i]) : 0;

        printf("%s%*s", OC_SHOWN(cells[i]), pad, "");
    }
    putchar('\n');
}

static void print_table(const struct ocache_topology *t) {
    static const char *const head[COLUMNS] = {"NODE ID", "STATUS", "LISTEN ADDRESS", "JOINED AT"};
    static const char *const rule[COLUMNS] = {"-------", "------", "--------------", "---------"};
    const char *cells[COLUMNS];
    char when[TIME_BYTES];
    int widths[COLUMNS];

    for (size_t k = 0; k < COLUMNS; k++) {
        widths[k] = cli_characters(head[k]);
    }
    for (size_t i = 0; i < t->node_count; i++) {
        row_of(&t->nodes[i], when, cells);
        for (size_t k = 0; k < COLUMNS; k++) {
            int n = cli_characters(cells[k]);

            widths[k] = n > widths[k] ? n : widths[k];
        }
    }
    print_row(head, widths);
    print_row(rule, widths);
    for (size_t i = 0; i < t->node_count; i++) {
        row_of(&t->nodes[i], when, cells);
        print_row(cells, widths);
    }
}

static int print_topology(const struct cli *cli, const struct ocache_topology *t) {
    OC_CLEANUP(cli_survey_done) struct cli_survey survey = cli_survey_take(cli, t);
    size_t tokens = 0;

    for (size_t i = 0; i < t->node_count; i++) {
        tokens += t->nodes[i].token_count;
    }
    if (cli->opt->json) {
        print_json_topology(t, tokens, &survey);
        return cli_flush();
    }
    printf("Cluster Topology (Epoch: %" PRIu64 ")\n\nRing Configuration:\n", t->epoch);
    printf("  Replication Factor: %" PRId32 "\n", t->replication_factor);
    if (tokens > 0) {
        printf("  Total Tokens: %zu\n", tokens);
    }
    printf("\nNodes:\n");
    print_table(t);
    cli_survey_print(&survey);
    return cli_flush();
}

static int print_epoch(const struct cli *cli, const struct ocache_topology *t) {
    printf(cli->opt->json ? "{\n  \"epoch\": %" PRIu64 "\n}\n" : "Epoch: %" PRIu64 "\n", t->epoch);
    return cli_flush();
}

static int print_owner(const struct cli *cli, const struct ocache_topology *t) {
    const char *key = cli->args[1];
    const struct ocache_node *n = ocache_topology_owner(t, key, strlen(key));

    if (n == NULL) {
        fprintf(stderr, "Failed to get node for key: no active node has an address and tokens\n");
        return CLI_FAILED;
    }
    if (cli->opt->json) {
        printf("{\n  \"address\": ");
        print_string(n->listen_address);
        printf(",\n  \"key\": ");
        print_string(key);
        printf(",\n  \"node_id\": ");
        print_string(n->id);
        printf("\n}\n");
    } else {
        printf("Key: ");
        (void)cli_print_escaped(key, strlen(key), false); /* cli_flush reports a failure */
        printf("\nNode: %s\nAddress: %s\n", OC_SHOWN(n->id), OC_SHOWN(n->listen_address));
    }
    return cli_flush();
}

/* A node's id shows the node; all else is a key. */
static int print_node(const struct cli *cli, const struct ocache_topology *t) {
    OC_CLEANUP(cli_survey_done) struct cli_survey survey = cli_survey_take(cli, t);
    const struct cli_member *member = cli_survey_find(&survey, cli->args[1]);
    const struct ocache_node *n = NULL;
    struct ocache_node stopped;
    char when[TIME_BYTES];

    for (size_t i = 0; i < t->node_count && n == NULL; i++) {
        n = strcmp(t->nodes[i].id, cli->args[1]) == 0 ? &t->nodes[i] : NULL;
    }
    if (n == NULL && member != NULL) { /* it has left the ring, and is still a replica */
        stopped = (struct ocache_node){member->seen->id, member->seen->address,
                                       member->seen->address, .status = OCACHE_NODE_DOWN};
        n = &stopped;
    }
    if (n == NULL) {
        return print_owner(cli, t);
    }
    if (cli->opt->json) {
        print_json_node(n, 0, &survey);
        putchar('\n');
    } else {
        printf("Node: %s\nStatus: %s\nListen Address: %s\nJoined At: %s\n"
               "Tokens: %zu\n",
               OC_SHOWN(n->id), status_name(n->status), OC_SHOWN(n->listen_address),
               time_text(n->joined_at_s, when), n->token_count);
        cli_member_print(member);
    }
    return cli_flush();
}

/* ---- watch ---- */

static const struct ocache_node *find(const struct ocache_topology *t, const char *id) {
    for (size_t i = 0; i < t->node_count; i++) {
        if (strcmp(t->nodes[i].id, id) == 0) {
            return &t->nodes[i];
        }
    }
    return NULL;
}

static bool same_tokens(const struct ocache_node *a, const struct ocache_node *b) {
    return a->token_count == b->token_count &&
           (a->token_count == 0 ||
            memcmp(a->tokens, b->tokens, a->token_count * sizeof *a->tokens) == 0);
}

static void print_json_change(const char *change, const char *id, const char *from,
                              const char *to) {
    printf("{\"change\": \"%s\"", change);
    cli_print_json_text(", \"node_id\": ", id);
    if (from != NULL) {
        cli_print_json_text(", \"from\": ", from);
    }
    if (to != NULL) {
        cli_print_json_text(", \"to\": ", to);
    }
    puts("}");
}

static uint64_t print_node_changes(const struct ocache_node *old, const struct ocache_node *n,
                                   bool json) {
    bool status = old->status != n->status;
    bool address = strcmp(old->listen_address, n->listen_address) != 0;
    bool tokens = !same_tokens(old, n);

    if (status && json) {
        print_json_change("status", n->id, status_name(old->status), status_name(n->status));
    } else if (status) {
        printf("%s: %s -> %s\n", OC_SHOWN(n->id), status_name(old->status), status_name(n->status));
    }
    if (address && json) {
        print_json_change("address", n->id, old->listen_address, n->listen_address);
    } else if (address) {
        printf("%s: address %s -> %s\n", OC_SHOWN(n->id), OC_SHOWN(old->listen_address),
               OC_SHOWN(n->listen_address));
    }
    if (tokens && json) {
        print_json_change("tokens", n->id, NULL, NULL);
    } else if (tokens) {
        printf("%s: other tokens (%zu -> %zu)\n", OC_SHOWN(n->id), old->token_count,
               n->token_count);
    }
    return (uint64_t)status + address + tokens;
}

/* One line per difference; how many there were. */
static uint64_t print_changes(const struct ocache_topology *before,
                              const struct ocache_topology *now, bool json) {
    uint64_t count = 0;

    for (size_t i = 0; i < now->node_count; i++) {
        const struct ocache_node *n = &now->nodes[i], *old = find(before, n->id);

        count += old != NULL ? print_node_changes(old, n, json) : 1;
        if (old == NULL && json) {
            print_json_change("appeared", n->id, NULL, status_name(n->status));
        } else if (old == NULL) {
            printf("%s appeared: %s at %s\n", OC_SHOWN(n->id), status_name(n->status),
                   OC_SHOWN(n->listen_address));
        }
    }
    for (size_t i = 0; i < before->node_count; i++) {
        bool gone = find(now, before->nodes[i].id) == NULL;

        count += gone;
        if (gone && json) {
            print_json_change("gone", before->nodes[i].id, NULL, NULL);
        } else if (gone) {
            printf("%s is gone\n", OC_SHOWN(before->nodes[i].id));
        }
    }
    if (before->epoch != now->epoch) {
        count++;
        printf(json ? "{\"change\": \"epoch\", \"from\": %" PRIu64 ", \"to\": %" PRIu64 "}\n"
                    : "epoch %" PRIu64 " -> %" PRIu64 "\n",
               before->epoch, now->epoch);
    }
    return count;
}

void cli_wait_interval(const struct cli *cli) {
    struct pollfd fd = {.fd = cli_interrupt_fd(), .events = POLLIN};
    int64_t ms = cli->opt->interval_ns / 1000000;

    (void)poll(&fd, 1, ms > INT32_MAX ? INT32_MAX : (int)ms); /* an early end asks earlier */
}

static int watch(struct cli *cli, struct ocache_topology *before) {
    uint64_t changes = 0;
    bool failing = false;
    int rv = 0;

    printf(cli->opt->json ? "{\"epoch\": %" PRIu64 ", \"nodes\": %zu}\n"
                          : "epoch %" PRIu64 ", %zu nodes\n",
           before->epoch, before->node_count);
    rv = cli_flush();
    while (rv == 0 && !cli_interrupted() && (cli->opt->count == 0 || changes < cli->opt->count)) {
        struct ocache_topology *now = NULL;
        struct ocache_error err = {0};

        cli_wait_interval(cli);
        if (cli_interrupted()) {
            break;
        }
        if (cli_topology(cli, &now, &err) != 0) {
            if (!failing && !cli_interrupted()) {
                (void)cli_failed("Watch", &err); /* told once; it goes on */
            }
            failing = true;
            continue;
        }
        failing = false;
        changes += print_changes(before, now, cli->opt->json);
        ocache_topology_free(before);
        before = now;
        rv = cli_flush();
    }
    ocache_topology_free(before);
    return rv;
}

/* ---- what an operator says ---- */

static int leave(struct cli *cli) {
    struct ocache_options opt = cli_operation(cli);
    struct ocache_error err = {0};

    if (cli->opt->addr.count != 1) {
        fprintf(stderr, "Error: 'cluster leave' needs exactly one address in --addr.\n");
        return CLI_FAILED;
    }
    if (ocache_cluster_leave(cli->client, &opt, &err) != 0) {
        return cli_failed("Leave", &err);
    }
    if (cli->opt->json) {
        printf("{\n  \"leaving\": ");
        print_string(cli->opt->addr.items[0]);
        printf("\n}\n");
    } else {
        puts("OK");
    }
    return cli_flush();
}

/* Says what a recovery would do. False if the node cannot tell. */
static bool explain_recovery(struct cli *cli) {
    struct ocache_options opt = cli_operation(cli);
    struct ocache_replication *r = NULL;
    struct ocache_error err = {0};
    bool known =
        ocache_replication_get(cli->client, cli->opt->addr.items[0], &opt, &r, &err) == 0 &&
        r->recovery[0] != 0;

    if (known && cli->opt->dry_run && cli->opt->json) {
        cli_print_json_text("{\n  \"recovery\": ", r->recovery);
        printf("\n}\n");
    } else if (known) {
        fprintf(cli->opt->dry_run ? stdout : stderr, "Recovery: %s.\n", OC_SHOWN(r->recovery));
    }
    ocache_replication_free(r);
    return known;
}

static int recover(struct cli *cli) {
    struct ocache_error err = {0};

    if (cli->opt->addr.count != 1) {
        fprintf(stderr, "Error: 'cluster recover' needs exactly one address in --addr.\n");
        return CLI_FAILED;
    }
    /* A node of 0.8.0 would ignore --keep-values, and drop them. */
    if (!explain_recovery(cli) && (cli->opt->dry_run || cli->opt->keep_values)) {
        fprintf(stderr, "Error: this node does not refuse requests for lack of a majority, or runs "
                        "a release without this flag: /ready has its state.\n");
        return CLI_FAILED;
    }
    if (cli->opt->dry_run) {
        return cli_flush();
    }
    struct ocache_options opt = cli_operation(cli);
    int rv = cli->opt->keep_values ? ocache_cluster_recover_keeping_values(cli->client, &opt, &err)
                                   : ocache_cluster_recover(cli->client, &opt, &err);

    if (rv != 0) {
        return cli_failed("Recover", &err);
    }
    fprintf(stderr,
            "Warning: this node now serves without the members that it does not reach, and their "
            "values are lost. Values that only they had replaced or deleted can return. If those "
            "members still "
            "run, both sides serve and reads return stale values: "
            "stop them, and empty their data directories before they start again.\n");
    if (cli->opt->json) {
        printf("{\n  \"recovered\": ");
        print_string(cli->opt->addr.items[0]);
        printf("\n}\n");
    } else {
        puts("OK");
    }
    return cli_flush();
}

/* ---- which of them ---- */

static const struct {
    const char *name;
    size_t args;
    int (*print)(const struct cli *cli, const struct ocache_topology *t); /* NULL: watch, … */
    int (*act)(struct cli *cli);                                          /* … or this */
} kinds[] = {
    {"topology", 1, print_topology, NULL},
    {"node", 2, print_node, NULL},
    {"epoch", 1, print_epoch, NULL},
    {"owner", 2, print_owner, NULL},
    {"watch", 1, NULL, NULL},
    {"forget", 2, NULL, cli_forget},
    {"leave", 1, NULL, leave},
    {"drain", 1, NULL, cli_drain},
    {"recover", 1, NULL, recover},
};

static bool unreached(int rv) {
    return rv == OCACHE_UNAVAILABLE || rv == OCACHE_DEADLINE_EXCEEDED;
}

/* Auto mode does not tell a node without a cluster from one that cannot be reached. */
static int no_cluster(struct cli *cli) {
    struct ocache_options opt = {.deadline_ms = ANSWER_MS};
    struct ocache_error err = {0};
    bool chosen = cli->opt->mode == OCACHE_MODE_SIMPLE;
    int rv = chosen ? OCACHE_FAILED_PRECONDITION : OCACHE_UNAVAILABLE;

    for (size_t i = 0; i < cli->opt->addr.count && unreached(rv); i++) { /* one after another */
        struct ocache_topology *t = NULL;

        rv = ocache_topology_get(cli->client, &opt, &t, &err);
        ocache_topology_free(t);
    }
    switch (rv) {
    case OCACHE_OK: /* by now */
    case OCACHE_FAILED_PRECONDITION:
    case OCACHE_UNIMPLEMENTED:
        fprintf(stderr,
                "Error: cluster commands require cluster mode. Connected in simple mode.\n");
        return CLI_FAILED;
    case OCACHE_UNAVAILABLE:
    case OCACHE_DEADLINE_EXCEEDED:
        fprintf(stderr, "Error: no address answered: ");
        cli_print_error(stderr, &err);
        fputc('\n', stderr);
        return CLI_FAILED;
    default:
        return cli_failed("Topology", &err);
    }
}

int cli_cluster(struct cli *cli) {
    struct ocache_topology *t = NULL;
    struct ocache_error err = {0};
    size_t k = 0;

    while (k < OC_ARRAY_LEN(kinds) && strcmp(kinds[k].name, cli->args[0]) != 0) {
        k++;
    }
    if (k == OC_ARRAY_LEN(kinds)) {
        fprintf(stderr, "Error: unknown command \"%.100s\" for \"ocachecli cluster\"\n",
                OC_SHOWN(cli->args[0]));
        return CLI_FAILED;
    }
    if (cli->arg_count != kinds[k].args) {
        fprintf(stderr, "Error: accepts %zu arg(s), received %zu\n", kinds[k].args - 1,
                cli->arg_count - 1);
        if (kinds[k].act == leave || kinds[k].act == cli_drain || kinds[k].act == recover) {
            fprintf(stderr, "Name the node by its address: ocachecli cluster %s --addr HOST:PORT\n",
                    kinds[k].name);
        }
        return CLI_FAILED;
    }
    if (cli->opt->dry_run && kinds[k].act != recover) {
        fprintf(stderr, "Error: 'cluster %s' has no --dry-run\n", kinds[k].name);
        return CLI_FAILED;
    }
    if (cli_connect(cli, 0) != 0) {
        return CLI_FAILED;
    }
    int rv = CLI_FAILED;
    if (ocache_client_mode(cli->client) != OCACHE_MODE_CLUSTER) {
        rv = no_cluster(cli);
    } else if (kinds[k].act != NULL) {
        rv = kinds[k].act(cli);
    } else if (cli_topology(cli, &t, &err) != 0) {
        fprintf(stderr, "Failed to fetch topology: ");
        cli_print_error(stderr, &err);
        fputc('\n', stderr);
    } else if (kinds[k].print == NULL) {
        rv = watch(cli, t);
    } else {
        rv = kinds[k].print(cli, t);
        ocache_topology_free(t);
    }
    cli_disconnect(cli);
    return rv;
}
