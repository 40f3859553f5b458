/* ocachecli's commands but bench. Texts and exit codes are what scripts rely on: results on
 * standard output,
 * "<What> failed: <status>" on standard error, exit 1. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "apps/ocachecli.h"
#include "apps/ocachecli_pipeline.h"
#include "base/check.h"
#include "base/span.h"

/* ---- writes ---- */

static struct ocache_change change_of(const struct cli *cli, enum ocache_action action,
                                      const char *key) {
    const struct cli_options *o = cli->opt;

    return (struct ocache_change){
        .action = action,
        .condition = o->if_absent            ? OCACHE_IF_ABSENT
                     : o->if_present         ? OCACHE_IF_PRESENT
                     : cli->if_version_given ? OCACHE_IF_VERSION
                                             : OCACHE_ALWAYS,
        .version = o->if_version,
        .key = key,
        .key_len = strlen(key),
        .ttl_s = o->no_expiry   ? OCACHE_TTL_NEVER
                 : o->ttl_s > 0 ? o->ttl_s
                                : 0,
        .content_type = o->content_type,
    };
}

/* A plain write uses cache.CacheService, which Go nodes have too. */
static bool is_plain(const struct ocache_change *c) {
    return c->condition == OCACHE_ALWAYS && c->ttl_s >= 0 && c->content_type[0] == 0;
}

static int report_write(const struct cli *cli, const char *what, int rv, uint64_t version,
                        const struct ocache_error *err) {
    bool conditional = change_of(cli, OCACHE_PUT, "").condition != OCACHE_ALWAYS;

    if (rv != 0) {
        (void)cli_failed(what, err); /* the exit code is chosen here */
        return conditional && rv == OCACHE_FAILED_PRECONDITION ? CLI_CONDITION_FAILED : CLI_FAILED;
    }
    if (!cli->opt->json) {
        puts("OK");
        return cli_flush();
    }
    cli_print_json_text("{\"key\": ", cli->args[0]);
    if (version != 0) {
        printf(", \"version\": \"%" PRIu64 "\"", version);
    }
    puts("}");
    return cli_flush();
}

int cli_store(const struct cli *cli, const char *key, uint64_t expected_bytes, ocache_read_fn read,
              void *user, uint64_t *ret_version, struct ocache_error *err) {
    struct ocache_change change = change_of(cli, OCACHE_PUT, key);
    struct ocache_options opt = cli_operation(cli);

    opt.ttl_s = change.ttl_s;
    change.value_len = expected_bytes;
    return is_plain(&change) && ret_version == NULL
               ? ocache_put_stream_sized(cli->client, key, change.key_len, expected_bytes, read,
                                         user, &opt, err)
               : ocache_apply_stream(cli->client, &change, read, user, &opt, ret_version, err);
}

uint64_t cli_store_async(const struct cli *cli, const char *key, const void *value, size_t len,
                         ocache_done_fn done, void *user) {
    struct ocache_change change = change_of(cli, OCACHE_PUT, key);
    struct ocache_options opt = cli_operation(cli);

    if (is_plain(&change)) {
        opt.ttl_s = change.ttl_s;
        return ocache_put_async(cli->client, key, change.key_len, value, len, &opt, done, user);
    }
    change.value = value;
    change.value_len = len;
    return ocache_apply_async(cli->client, &change, &opt, done, user);
}

int cli_put(struct cli *cli) {
    struct ocache_change change = change_of(cli, OCACHE_PUT, cli->args[0]);
    struct ocache_options opt = cli_operation(cli);
    struct cli_input in = {.fd = STDIN_FILENO};
    struct ocache_error err = {0};
    uint64_t version = 0;
    int rv;

    if (cli_connect(cli, 0) != 0) {
        return CLI_FAILED;
    }
    opt.ttl_s = cli->opt->ttl_s;
    if (opt.ttl_s < 0) {
        fprintf(stderr, "Warning: a negative --ttl is the same as 0: the value gets the server's "
                        "default TTL\n");
    }
    if (cli->arg_count == 2) {
        change.value = cli->args[1];
        change.value_len = strlen(cli->args[1]);
        rv = is_plain(&change) && !cli->opt->json
                 ? ocache_put(cli->client, change.key, change.key_len, change.value,
                              change.value_len, &opt, &err)
                 : ocache_apply(cli->client, &change, &opt, &version, &err);
    } else {
        rv = cli_store(cli, cli->args[0], cli_input_bytes(in.fd), cli_input_read, &in,
                       cli->opt->json ? &version : NULL, &err);
    }
    cli_disconnect(cli);
    if (rv != 0 && in.errnum != 0) {
        fprintf(stderr, "Put failed: cannot read standard input: %s\n", strerror(in.errnum));
        return CLI_FAILED;
    }
    return report_write(cli, "Put", rv, version, &err);
}

int cli_delete(struct cli *cli) {
    struct ocache_options opt = cli_operation(cli);
    struct ocache_error err = {0};

    if (cli->arg_count == 0) {
        return cli_delete_prefix(cli);
    }
    struct ocache_change change = change_of(cli, OCACHE_DELETE, cli->args[0]);
    if (cli_connect(cli, 0) != 0) {
        return CLI_FAILED;
    }
    int rv = is_plain(&change) ? ocache_delete(cli->client, change.key, change.key_len, &opt, &err)
                               : ocache_apply(cli->client, &change, &opt, NULL, &err);
    cli_disconnect(cli);
    return report_write(cli, "Delete", rv, 0, &err);
}

int cli_expire(struct cli *cli) {
    struct ocache_change change = change_of(cli, OCACHE_SET_TTL, cli->args[0]);
    struct ocache_options opt = cli_operation(cli);
    struct ocache_error err = {0};
    uint64_t version = 0;

    if (cli_connect(cli, 0) != 0) {
        return CLI_FAILED;
    }
    int rv = ocache_apply(cli->client, &change, &opt, &version, &err);
    cli_disconnect(cli);
    return report_write(cli, "Expire", rv, version, &err);
}

/* ---- get ---- */

/* The object begins with the first bytes, so that a miss prints nothing. */
struct json_value {
    const char *key;
    struct cli_base64 base64;
    uint64_t bytes;
    bool begun;
};

static int print_json_value(void *user, const void *data, size_t len) {
    struct json_value *v = user;

    if (!v->begun) {
        cli_print_json_text("{\"key\": ", v->key);
        fputs(", \"value_base64\": \"", stdout);
        v->begun = true;
    }
    v->bytes += len;
    return cli_interrupted() ? -1 : cli_base64_add(&v->base64, data, len);
}

static int get_json(struct cli *cli, const struct ocache_options *opt) {
    struct json_value v = {.key = cli->args[0]};
    struct ocache_error err = {0};

    if (cli_connect(cli, 0) != 0) {
        return CLI_FAILED;
    }
    int rv = ocache_get_stream(cli->client, v.key, strlen(v.key), print_json_value, &v, opt, &err);
    cli_disconnect(cli);
    if (rv == 0 && print_json_value(&v, "", 0) == 0 && cli_base64_end(&v.base64) == 0) {
        printf("\", \"size\": %" PRIu64 "}\n", v.bytes);
        return cli_flush();
    }
    return cli_flush() != 0 ? CLI_FAILED : cli_failed("Get", &err);
}

static int cannot_write(const struct cli_output *out) {
    fprintf(stderr, "Get failed: cannot write to '%s': %s\n",
            OC_SHOWN(out->path == NULL ? "standard output" : out->path), strerror(out->errnum));
    return CLI_FAILED;
}

int cli_get(struct cli *cli) {
    struct ocache_options opt = cli_operation(cli);
    struct ocache_error err = {0};
    struct cli_output out;
    const char *key = cli->args[0];

    opt.start = cli->opt->start;
    opt.end = cli->opt->end;
    if (cli->opt->json && cli->opt->output[0] == 0) {
        return get_json(cli, &opt);
    }
    if (cli_output_open(&out, cli->opt->output) != 0) {
        return cannot_write(&out);
    }
    if (cli_connect(cli, 0) != 0) {
        cli_output_close(&out, false);
        return CLI_FAILED;
    }
    int rv = ocache_get_stream(cli->client, key, strlen(key), cli_output_write, &out, &opt, &err);
    cli_disconnect(cli);
    cli_output_close(&out, rv == 0);
    if (out.errnum != 0 && !cli_interrupted()) {
        return cannot_write(&out);
    }
    if (rv == 0 && cli->opt->json) {
        cli_print_json_text("{\"key\": ", key);
        printf(", \"size\": %" PRIu64 "}\n", out.bytes);
        return cli_flush();
    }
    return rv == 0 ? 0 : cli_failed("Get", &err);
}

/* ---- list ---- */

#define ID_BYTES 256

struct listing {
    struct ocache_error stat_error;
    uint64_t count;
    uint64_t limit; /* 0: none */
    bool json;
    char missing[1024]; /* ids of nodes that did not answer, a comma around each */
};

/* A node may be missing from some pages only. */
static void note_missing(void *user, const char *missing) {
    struct listing *l = user;

    for (size_t len; *missing != 0; missing += len + (missing[len] == ',')) {
        size_t at = strlen(l->missing);
        char id[ID_BYTES];

        len = strcspn(missing, ",");
        (void)snprintf(id, sizeof id, ",%.*s,", (int)len, missing);
        if (strstr(l->missing, id) == NULL) {
            /* Cut when it gets too long: a kilobyte of names says enough. */
            (void)snprintf(l->missing + at, sizeof l->missing - at, "%s", id + (at > 0));
        }
    }
}

static void begin_entry(const struct listing *l) {
    if (l->json && l->count > 0) {
        fputs(",\n ", stdout);
    }
}

/* `printed`: the result of printing the entry. Non-zero stops the list. */
static int end_entry(struct listing *l, int printed) {
    if (printed != 0 || (!l->json && putchar('\n') == EOF)) {
        return -1;
    }
    l->count++;
    return l->limit > 0 && l->count >= l->limit;
}

static int print_key(void *user, const struct ocache_entry *entry) {
    struct listing *l = user;

    begin_entry(l);
    if (l->json) {
        return end_entry(l, cli_print_json_string(entry->key, entry->key_len));
    }
    return end_entry(l, cli_print_data(entry->key, entry->key_len, false));
}

static int print_details(void *user, const struct cli_call *stat) {
    struct listing *l = user;
    struct ocache_entry entry = {.key = stat->name, .key_len = stat->name_len};

    if (stat->err.code == OCACHE_NOT_FOUND) { /* deleted since it was listed */
        return 0;
    }
    if (stat->err.code != 0) {
        l->stat_error = stat->err;
        return -1;
    }
    begin_entry(l);
    return end_entry(l, cli_print_long(&entry, &stat->info, stat->received, l->json));
}

int cli_list(struct cli *cli) {
    struct ocache_options opt = cli_operation(cli);
    const char *prefix = cli->arg_count > 0 ? cli->args[0] : cli->opt->prefix;
    struct listing l = {.limit = cli->opt->limit, .json = cli->opt->json};
    struct ocache_list_query query = {.prefix = prefix,
                                      .prefix_len = strlen(prefix),
                                      .allow_partial = cli->opt->allow_partial,
                                      .partial = note_missing};
    struct ocache_error err = {0};

    if (l.limit > 0 && l.limit < 1000) {
        query.limit = (int32_t)l.limit;
    }
    if (cli_connect(cli, 0) != 0) {
        return CLI_FAILED;
    }
    if (l.json) {
        putchar('[');
    }
    int rv = cli->opt->long_format
                 ? cli_list_stats(cli, &query, l.limit, print_details, &l, &err)
                 : ocache_list_all(cli->client, &query, print_key, &l, &opt, &err);
    cli_disconnect(cli);
    bool reached = l.limit > 0 && l.count >= l.limit;
    if (rv != 0 && !reached) {
        (void)fflush(stdout); /* what was found stays useful; the failure below is what counts */
        return cli_failed("List", l.stat_error.code != 0 ? &l.stat_error : &err);
    }
    if (l.missing[0] != 0) {
        l.missing[strlen(l.missing) - 1] = 0;
        fprintf(stderr, "The list is incomplete; these nodes did not answer: %s\n",
                OC_SHOWN(l.missing + 1));
    }
    if (l.json) {
        puts("]");
    }
    if (cli_flush() != 0 || (l.missing[0] != 0 && !cli->opt->allow_partial)) {
        return CLI_FAILED;
    }
    return 0;
}

/* ---- version ---- */

int cli_version(struct cli *cli) {
    printf(cli->opt->json ? "{\"version\": \"%s\", \"commit\": \"%s\", \"built\": \"%s\"}\n"
                          : "ocachecli version %s\n  commit: %s\n  built:  %s\n",
           OC_VERSION, OC_COMMIT, OC_BUILT);
    return cli_flush();
}
