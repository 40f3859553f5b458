/* Flags, environment, configuration file, and what is done instead of running a node. */
#include "apps/ocache_config.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/check.h"
#include "base/opt_complete.h"
#include "base/opt_file.h"
#include "base/text.h"
#include "core/codec/http_origin.h"
#include "io/path.h"
#include "io/tcp.h"
#include "object/membership/membership.h"
#include "object/node/node.h"
#include "ocache_node.h"
#include "store/objects/objects.h"

#define TEXT_BYTES (4u << 20) /* bound on what is printed */
#define BAD_USAGE  2

#define ROW(...) OC_OPT_ROW(struct ocache_app_options, __VA_ARGS__)
static const struct oc_opt opts[] = {OCACHE_OPTIONS(ROW)};
#undef ROW

static const struct oc_opt_table table = {
    .program = "ocache",
    .usage = "[flags]",
    .about = "Run a node of the OCache object cache. It stores values of any size under string "
             "keys, on disk and in memory, and serves them over gRPC and HTTP. Flags override "
             "environment variables, which override the -config file. A SIZE is written as 4096, "
             "64MiB or 30gb (powers of 1024), a DURATION as 500ms, 10s or 1h30m.",
    .examples = "ocache -disk /srv/cache -max-disk-usage 200GiB -memory 8GiB\n"
                "ocache -tls-cert node.pem -tls-key node.key -auth-token-file tokens\n"
                "ocache -cluster-enabled -node-id node1 -seeds node2:7000,node3:7000\n",
    .env_prefix = "OCACHE_",
    .opts = opts,
    .count = OC_ARRAY_LEN(opts),
};

/* ---- printing ---- */

static int print(FILE *to, int r, struct oc_buf *text) {
    if (r == 0) {
        (void)fwrite(text->data, 1, text->len, to);
    }
    oc_buf_done(text);
    return r == 0 && fflush(to) == 0 && ferror(to) == 0 ? 0 : 1;
}

static int print_help(const struct oc_opts *o) {
    struct oc_buf text;

    oc_buf_init(&text, TEXT_BYTES);
    return print(stdout, oc_opts_help(o, NULL, &text), &text);
}

static int print_version(void) {
    printf("ocache version %s\n  commit: %s\n  built:  %s\n", OC_VERSION, OC_COMMIT, OC_BUILT);
    return fflush(stdout) == 0 ? 0 : 1;
}

/* `shell` counts from 1; 0 is none. */
static int print_completion(int shell) {
    struct oc_buf text;

    oc_buf_init(&text, TEXT_BYTES);
    return print(stdout, oc_opts_complete(&table, NULL, 0, (enum oc_opt_shell)(shell - 1), &text),
                 &text);
}

static int print_config(struct oc_opts *o) {
    struct oc_error err = {0};
    struct oc_buf text;

    oc_buf_init(&text, TEXT_BYTES);
    int r = oc_opts_dump(o, &text, &err);
    if (r != 0) {
        fprintf(stderr, "ocache: %s\n", OC_SHOWN(err.msg));
    }
    return print(stdout, r, &text);
}

static int bad_usage(const struct oc_opts *o, const char *message) {
    fprintf(stderr, "ocache: %s\nUsage: ocache %s\nRun 'ocache -h' for details.\n",
            OC_SHOWN(message), o->table->usage);
    return BAD_USAGE;
}

/* ---- the file ---- */

/* The whole file, which must be a regular one: anything else could block or never end. `buf` is
 * done by the caller. */
static int read_all(int fd, const char *path, struct oc_buf *buf, struct oc_error *err) {
    struct stat st;

    if (fstat(fd, &st) != 0) {
        return oc_error_errno(err, errno, "cannot read the configuration file '%.200s'", path);
    }
    if (!S_ISREG(st.st_mode)) {
        return oc_error_set(err, OC_E_INVALID,
                            "the configuration file '%.200s' is not a regular file", path);
    }
    for (;;) {
        if (oc_buf_reserve(buf, 65536) != 0) {
            return oc_error_set(err, OC_E_INVALID,
                                "the configuration file '%.200s' is larger than 1 MiB", path);
        }
        ssize_t n = read(fd, buf->data + buf->len, 65536);
        if (n == 0) {
            return 0;
        }
        if (n < 0 && errno != EINTR) {
            return oc_error_errno(err, errno, "cannot read the configuration file '%.200s'", path);
        }
        buf->len += n > 0 ? (size_t)n : 0;
    }
}

static int load_file(struct oc_opts *o, const char *path, struct oc_error *err) {
    int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK | O_NOCTTY);
    struct oc_buf buf;

    if (fd < 0) {
        return oc_error_errno(err, errno, "cannot open the configuration file '%.200s' (%s)", path,
                              oc_opts_origin(o, "config"));
    }
    /* Room for the largest file and the read that finds its end. */
    oc_buf_init(&buf, OC_OPTS_FILE_MAX + 65536);
    int r = read_all(fd, path, &buf, err);
    (void)close(fd); /* was only read */
    r = r == 0 ? oc_opts_load_file(o, path, oc_buf_span(&buf), err) : r;
    oc_buf_done(&buf);
    return r;
}

/* With -env-defaults, an image can preset a variable without overriding the user's file. */
static int load_config(struct oc_opts *o, const struct ocache_app_options *app,
                       struct oc_error *err) {
    bool preset[OC_ARRAY_LEN(opts)] = {0};

    for (size_t i = 0; i < OC_ARRAY_LEN(opts); i++) {
        for (size_t k = 0; k < app->env_defaults.count; k++) {
            if (o->sources[i] == OC_OPT_FROM_ENV &&
                strcmp(opts[i].name, app->env_defaults.items[k]) == 0) {
                preset[i] = true;
                o->sources[i] = OC_OPT_FROM_DEFAULT;
            }
        }
    }
    int r = app->config[0] != 0 ? load_file(o, app->config, err) : 0;

    for (size_t i = 0; i < OC_ARRAY_LEN(opts); i++) {
        if (preset[i] && o->sources[i] == OC_OPT_FROM_DEFAULT) {
            o->sources[i] = OC_OPT_FROM_ENV;
        }
    }
    return r;
}

/* ---- the default directory ---- */

static bool is_dir(DIR *d, const char *name) {
    struct stat st;

    return fstatat(dirfd(d), name, &st, AT_SYMLINK_NOFOLLOW) == 0 && S_ISDIR(st.st_mode);
}

/* Whether something in it is no node's, and no FORMAT says that it is a data directory. */
static bool is_shared(DIR *d) {
    const struct dirent *e;
    bool foreign = false;

    while ((e = readdir(d)) != NULL) {
        if (strcmp(e->d_name, "FORMAT") == 0) {
            return false;
        }
        foreign = foreign || (strcmp(e->d_name, ".") != 0 && strcmp(e->d_name, "..") != 0 &&
                              !oc_objects_is_root_entry(e->d_name, is_dir(d, e->d_name)));
    }
    return foreign;
}

const char *ocache_default_disk(const char *dir, char dst[OCACHE_DISK_MAX]) {
    DIR *d = opendir(dir);

    if (d == NULL) {
        return dir;
    }
    bool shared = is_shared(d);
    (void)closedir(d); /* was only read */
    int n = shared ? snprintf(dst, OCACHE_DISK_MAX, "%s/ocache", dir) : 0;
    return n > 0 && n < OCACHE_DISK_MAX ? dst : dir;
}

static int choose_disk(struct oc_opts *o, struct ocache_app_options *app) {
    char path[OCACHE_DISK_MAX];

    if (oc_opts_is_set(o, "disk")) {
        return 0;
    }
    struct oc_span copy =
        oc_arena_copy(&o->arena, oc_span_str(ocache_default_disk(app->disk, path)));
    if (copy.p == NULL) {
        return 1;
    }
    app->disk = (const char *)copy.p;
    return 0;
}

/* ---- addresses ---- */

/* Here, as a wrong option, because a node that is started again has no better one. */
static int check_address(struct oc_opts *o, const char *name, const char *addr,
                         struct oc_error *err) {
    struct oc_error why;
    char host[256];
    uint16_t port;

    return strcmp(addr, "auto") == 0 || oc_addr_split(addr, host, sizeof host, &port, &why) == 0
               ? 0
               : oc_error_set(err, OC_E_INVALID, "%s: %s", oc_opts_origin(o, name), why.msg);
}

/* ---- the cluster ---- */

static int check_cluster(const struct ocache_app_options *app, struct oc_error *err) {
    const struct oc_membership_options o = {
        .node_id = app->node_id,
        .cluster_addr = app->cluster_addr,
        .seeds = app->seeds,
        .seeds_complete = app->seeds_complete,
        .advertise_addr = app->advertise_addr,
        .heartbeat_interval_ms = (uint64_t)app->heartbeat_interval_ns / OC_NS_PER_MS,
        .heartbeat_timeout_ms = (uint64_t)app->heartbeat_timeout_ns / OC_NS_PER_MS,
        .tokens = app->tokens,
        .replication_factor = app->replication_factor,
        .gossip_label = app->gossip_label,
        .gossip_udp = app->gossip_transport == OCACHE_GOSSIP_UDP,
        .gossip_tls = app->gossip_tls,
        .tls_mutual =
            app->tls_cert[0] != '\0' && app->tls_key[0] != '\0' && app->tls_client_ca[0] != '\0',
        .gossip_tls_name = app->gossip_tls_server_name,
    };

    return app->cluster_enabled ? oc_membership_check(&o, err) : 0;
}

/* ---- warnings and -check-config ---- */

/* Why an option that was changed has no effect; NULL: it has one. */
static const char *without_effect(const struct ocache_app_options *app, const struct oc_opt *opt,
                                  const char *group) {
    if (strcmp(opt->name, "rejoin") == 0 && app->rejoin == OCACHE_APP_REJOIN_KEEP) {
        return NULL; /* it also applies after a power loss */
    }
    if (!app->cluster_enabled && (strcmp(group, "Cluster") == 0 || strcmp(group, "Gossip") == 0)) {
        return "has no effect without -cluster-enabled: this node runs standalone";
    }
    if (strcmp(opt->name, "sync-interval") == 0 && app->sync != OCACHE_SYNC_INTERVAL) {
        return "has no effect without -sync interval";
    }
    if (strcmp(opt->name, "tls-min-version") == 0 && app->tls_cert[0] == 0) {
        return "has no effect without -tls-cert";
    }
    return NULL;
}

/* Text that works, but probably not as it was meant. */
static const char *taken_literally(const struct ocache_app_options *app, const struct oc_opt *opt) {
    if (opt->kind != OC_OPT_STRING) {
        return NULL;
    }
    const char *text = *(const char *const *)(const void *)((const char *)app + opt->offset);

    if (oc_text_trim(oc_span_str(text)).len != strlen(text)) {
        return "starts or ends with a blank, a carriage return or another invisible character, "
               "which is kept";
    }
    if (opt->hint != OC_OPT_HINT_NONE && text[0] == '~') {
        return "starts with ~, which is kept: the path exists as written, or there is no such home "
               "directory";
    }
    if (opt->hint != OC_OPT_HINT_NONE && strspn(text, "$\"'") > 0) {
        return "starts with $ or a quote, which is kept as a part of the name";
    }
    return NULL;
}

void ocache_config_warn(struct oc_opts *o, const struct ocache_app_options *app,
                        void (*warn)(void *user, const struct ocache_notice *notice)) {
    const char *group = "";
    char text[512];

    for (const struct oc_opt *opt = opts; opt < opts + OC_ARRAY_LEN(opts); opt++) {
        group = opt->group != NULL ? opt->group : group;
        const char *why = without_effect(app, opt, group);

        why = why != NULL ? why : taken_literally(app, opt);
        if (why != NULL && oc_opts_is_changed(o, opt)) {
            (void)snprintf(text, sizeof text, "%s (%.200s) %s", opt->name,
                           oc_opts_origin(o, opt->name), why);
            warn(NULL, &(struct ocache_notice){.level = OCACHE_NOTICE_WARNING, .text = text});
        }
    }
}

static void print_warning(void *user, const struct ocache_notice *notice) {
    (void)user;
    fprintf(stderr, "ocache: warning: %s\n", OC_SHOWN(notice->text));
}

static int check_paths(const struct oc_opts *o, const struct ocache_app_options *app,
                       struct oc_error *err) {
    int r = oc_node_check_disk(app->disk, app->cluster_enabled ? app->node_id : NULL, err);

    /* The unit or image that starts the node often names the directory, and has another user. */
    if (r == OC_E_PERMISSION && !oc_opts_is_set(o, "disk")) {
        print_warning(NULL, &(struct ocache_notice){.text = err->msg});
        r = 0;
    }
    /* A start first creates the data directory and those above it. */
    const char *slash = strrchr(app->ports_file, '/');
    size_t len = slash == NULL ? 0 : (size_t)(slash - app->ports_file);
    bool in_disk = strncmp(app->ports_file, app->disk, len) == 0 &&
                   (app->disk[len] == 0 || app->disk[len] == '/');
    int errnum = app->ports_file[0] == 0 ? 0 : oc_path_check_writable(app->ports_file, in_disk);

    return r != 0 || errnum == 0
               ? r
               : oc_error_errno(err, errnum, "cannot write the ports file '%.200s'",
                                app->ports_file);
}

int ocache_config_check(struct oc_opts *o, const struct ocache_app_options *app,
                        struct ocache_node_config *cfg, char **envp) {
    struct oc_error err;

    for (size_t at = 0; oc_opts_next_stray(o, envp, &at, &err);) {
        fprintf(stderr, "ocache: %s\n", OC_SHOWN(err.msg));
    }
    ocache_config_warn(o, app, print_warning);
    cfg->on_notice = print_warning;
    if (oc_node_check(cfg, &err) != 0 || check_paths(o, app, &err) != 0) {
        fprintf(stderr, "ocache: %s\n", OC_SHOWN(err.msg));
        return BAD_USAGE;
    }
    printf("ocache: the configuration is valid\n");
    return fflush(stdout) == 0 ? 0 : 1;
}

/* ---- everything ---- */

int ocache_config_load(struct oc_opts *o, struct ocache_app_options *app, int argc, char **argv,
                       char **envp) {
    struct oc_error err = {0};
    int r = oc_opts_load(o, &table, app, argc, argv, envp, &err);

    if (r == OC_OPT_HELP) {
        return print_help(o);
    }
    /* These say what the program is, whatever surrounds it. */
    if (o->flags_loaded && app->version) {
        return print_version();
    }
    if (o->flags_loaded && app->completion > 0) {
        return print_completion(app->completion);
    }
    if (r != 0) {
        return bad_usage(o, err.msg);
    }
    if (o->arg_count > 0) {
        (void)oc_error_set(&err, OC_E_INVALID, "unexpected argument '%.100s'", o->args[0]);
        return bad_usage(o, err.msg);
    }
    /* Once for the path of the file, and once for the paths in it. */
    if (oc_path_resolve_options(o, &err) != 0 || load_config(o, app, &err) != 0 ||
        oc_path_resolve_options(o, &err) != 0 || oc_opts_check_protection(o, envp, &err) != 0) {
        fprintf(stderr, "ocache: %s\n", OC_SHOWN(err.msg));
        return BAD_USAGE;
    }
    if (choose_disk(o, app) != 0) {
        fprintf(stderr, "ocache: out of memory\n");
        return 1;
    }
    if (app->print_config) {
        return print_config(o);
    }
    if (check_address(o, "listen-addr", app->listen_addr, &err) != 0 ||
        check_address(o, "listen-http", app->listen_http, &err) != 0 ||
        (app->listen_resp[0] != '\0' &&
         check_address(o, "listen-resp", app->listen_resp, &err) != 0) ||
        oc_http_hosts_check(oc_span_str(app->allowed_hosts), "-allowed-hosts", &err) != 0 ||
        check_cluster(app, &err) != 0) {
        return bad_usage(o, err.msg);
    }
    return -1;
}
