/* ocachecli's commands on many keys, prefixes, and objects without their bytes: mget, del --prefix,
 * stat, exists. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "apps/ocachecli.h"

/* ---- mget ---- */

/* One thread, the calling one: output goes through stdio. */
static int print_piece(void *user, const struct ocache_multi_piece *p) {
    const struct cli *cli = user;
    const char *key = cli->args[p->index];

    if (cli_interrupted()) {
        return -1;
    }
    if ((!p->found || p->offset == 0) && cli_print_data(key, strlen(key), false) != 0) {
        return -1;
    }
    if (!p->found) {
        return printf(" -\n") < 0;
    }
    if (p->offset == 0 && printf(" %" PRIu64 "\n", p->value_length) < 0) {
        return -1;
    }
    if (cli_print_data(p->data, p->len, true) != 0) {
        return -1;
    }
    return p->offset + p->len == p->value_length && putchar('\n') == EOF;
}

struct json_values {
    const struct cli *cli;
    struct cli_base64 base64;
    bool begun;
};

static int print_json_piece(void *user, const struct ocache_multi_piece *p) {
    struct json_values *v = user;

    if (!p->found || p->offset == 0) {
        cli_print_json_text(v->begun ? ",\n {\"key\": " : "[{\"key\": ", v->cli->args[p->index]);
        v->begun = true;
        if (!p->found) {
            return printf(", \"found\": false}") < 0;
        }
        printf(", \"found\": true, \"size\": %" PRIu64 ", \"version\": \"%" PRIu64
               "\", \"value_base64\": \"",
               p->value_length, p->version);
    }
    if (cli_interrupted() || cli_base64_add(&v->base64, p->data, p->len) != 0) {
        return -1;
    }
    return p->offset + p->len == p->value_length &&
           (cli_base64_end(&v->base64) != 0 || fputs("\"}", stdout) == EOF);
}

int cli_mget(struct cli *cli) {
    struct ocache_options opt = cli_operation(cli);
    struct ocache_error err = {0};
    struct ocache_key *keys = calloc(cli->arg_count, sizeof *keys);

    if (keys == NULL) {
        fprintf(stderr, "Get failed: out of memory\n");
        return CLI_FAILED;
    }
    for (size_t i = 0; i < cli->arg_count; i++) {
        keys[i] = (struct ocache_key){cli->args[i], strlen(cli->args[i])};
    }
    if (cli_connect(cli, 0) != 0) {
        free(keys);
        return CLI_FAILED;
    }
    struct json_values values = {.cli = cli};
    bool json = cli->opt->json;
    int rv =
        ocache_multi_get(cli->client, keys, cli->arg_count, json ? print_json_piece : print_piece,
                         json ? (void *)&values : cli, &opt, &err);
    if (rv == 0 && json) {
        puts("]");
    }
    cli_disconnect(cli);
    free(keys);
    int flushed = cli_flush();
    if (flushed != 0) {
        return flushed;
    }
    return rv == 0 ? 0 : cli_failed("Get", &err);
}

/* ---- del --prefix ---- */

int cli_delete_prefix(struct cli *cli) {
    struct ocache_options opt = cli_operation(cli);
    struct ocache_error err = {0};
    const char *prefix = cli->opt->prefix;
    unsigned flags = (cli->opt->all ? (unsigned)OCACHE_DELETE_ALL : 0u) |
                     (cli->opt->dry_run ? (unsigned)OCACHE_DELETE_DRY_RUN : 0u);
    uint64_t deleted = 0;

    if (cli_connect(cli, 0) != 0) {
        return CLI_FAILED;
    }
    int rv = ocache_delete_prefix(cli->client, prefix, strlen(prefix), flags, &opt, &deleted, &err);
    cli_disconnect(cli);
    if (rv != 0) {
        return cli_failed("Delete", &err);
    }
    if (cli->opt->json) {
        printf("{\"deleted\": %" PRIu64 ", \"dry_run\": %s}\n", deleted,
               cli->opt->dry_run ? "true" : "false");
    } else {
        printf("%" PRIu64 "\n", deleted);
    }
    return cli_flush();
}

/* ---- stat ---- */

static void print_expiry(int64_t at_s, bool json) {
    time_t at = (time_t)at_s;
    char text[64];
    struct tm tm;

    if (at_s == 0) {
        (void)fputs(json ? "null" : "never", stdout); /* a lost line shows in cli_flush */
    } else if (gmtime_r(&at, &tm) == NULL ||
               strftime(text, sizeof text, "%Y-%m-%dT%H:%M:%SZ", &tm) == 0) {
        printf("%" PRId64, at_s);
    } else {
        printf(json ? "\"%s\"" : "%s", text);
    }
}

int cli_print_long(const struct ocache_entry *entry, const struct ocache_object_info *info,
                   const char *content_type, bool json) {
    if (!json) {
        printf("%12" PRIu64 "  ", info->value_length);
        if (info->expires_at_s == 0) { /* as wide as a time */
            printf("%-20s", info->version == 0 ? "unknown" : "never");
        } else {
            print_expiry(info->expires_at_s, false);
        }
        fputs("  ", stdout);
        return cli_print_data(entry->key, entry->key_len, false);
    }
    fputs("{\"key\": ", stdout);
    int rv = cli_print_json_string(entry->key, entry->key_len);

    printf(", \"size\": %" PRIu64 ", \"version\": \"%" PRIu64 "\", \"expires\": ",
           info->value_length, info->version);
    print_expiry(info->expires_at_s, true);
    if (content_type[0] != 0) {
        cli_print_json_text(", \"content_type\": ", content_type);
    }
    return putchar('}') == EOF ? -1 : rv;
}

int cli_exists(struct cli *cli) {
    struct ocache_options opt = cli_operation(cli);
    struct ocache_error err = {0};
    struct ocache_object_info st;
    const char *key = cli->args[0];

    if (cli_connect(cli, 0) != 0) {
        return CLI_UNDECIDED;
    }
    int rv = ocache_stat(cli->client, key, strlen(key), &opt, &st, &err);
    cli_disconnect(cli);
    if (rv != 0 && rv != OCACHE_NOT_FOUND) {
        (void)cli_failed("Exists", &err); /* the exit code is another */
        return CLI_UNDECIDED;
    }
    if (cli->opt->json) {
        cli_print_json_text("{\"key\": ", key);
        printf(", \"exists\": %s}\n", rv == 0 ? "true" : "false");
    }
    return cli_flush() != 0 ? CLI_UNDECIDED : rv == 0 ? 0 : CLI_FAILED;
}

int cli_stat(struct cli *cli) {
    struct ocache_options opt = cli_operation(cli);
    struct ocache_error err = {0};
    const char *key = cli->args[0];
    bool json = cli->opt->json;
    char content_type[OCACHE_CONTENT_TYPE_BYTES];
    struct ocache_object_info st;

    if (cli_connect(cli, 0) != 0) {
        return CLI_FAILED;
    }
    int rv = ocache_stat_typed(cli->client, key, strlen(key), &opt, &st, content_type, &err);
    cli_disconnect(cli);
    if (rv != 0) {
        return cli_failed("Stat", &err);
    }
    printf(json ? "{\"size\": %" PRIu64 ", \"version\": \"%" PRIu64 "\", \"expires\": "
                : "size     %" PRIu64 "\nversion  %" PRIu64 "\nexpires  ",
           st.value_length, st.version);
    if (st.version == 0 && !json) { /* a key of a Go node */
        (void)fputs("unknown", stdout);
    } else {
        print_expiry(st.expires_at_s, json);
    }
    if (content_type[0] != 0 && json) {
        cli_print_json_text(", \"content_type\": ", content_type);
    } else if (content_type[0] != 0) {
        printf("\ntype     %s", OC_SHOWN(content_type));
    }
    (void)fputs(json ? "}\n" : "\n", stdout);
    return cli_flush();
}
