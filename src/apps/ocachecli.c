/* ocachecli: the command line of the object cache. This file parses, dispatches and catches Ctrl-C;
 * the commands are in the other files named ocachecli_*.c.
 *
 * Ctrl-C is taken by a thread that waits for the signal and cancels what the client has in flight,
 * again and again until the program ends, because an operation may begin just after the first time.
 */
#include <errno.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "apps/ocachecli.h"
#include "base/check.h"
#include "base/log.h"
#include "base/opt_complete.h"
#include "io/loop.h"
#include "io/path.h"

#define CANCEL_AGAIN_NS 50000000
#define HELP_BYTES      65536u
#define MGET_KEYS       100000u

extern char **environ;

static const struct oc_opt options[] = {
#define ROW(...) OC_OPT_ROW(struct cli_options, __VA_ARGS__)
    CLI_OPTIONS(ROW)
#undef ROW
};

struct command {
    struct oc_opt_command is;
    const char *usage; /* behind "ocachecli " */
    size_t min_args, max_args;
    int (*run)(struct cli *cli);
    const char *examples;
};

static int print_completion(struct cli *cli);

static const struct command commands[] = {
    {{"put", NULL,
      "Store a value. Without a value argument it is streamed from standard input; empty input "
      "stores an empty value. Prints OK.",
      NULL},
     "put <key> [value] [flags]",
     1,
     2,
     cli_put,
     "ocachecli put greeting 'hello, world'\n"
     "ocachecli put backup --ttl 86400 <backup.tar\n"},
    {{"get", NULL, "Read a value. Writes it to standard output without adding a newline.", NULL},
     "get <key> [flags]",
     1,
     1,
     cli_get,
     "ocachecli get backup --output backup.tar\n"
     "ocachecli get greeting --start 7 --end 11\n"},
    {{"mget", NULL,
      "Read several values in one request. For each key, prints a line with the key and the "
      "length, then the value and a newline. A missing key has the length '-'.",
      NULL},
     "mget <key>... [flags]",
     1,
     MGET_KEYS,
     cli_mget,
     "ocachecli mget greeting backup\n"},
    {{"stat", NULL, "Print a value's size, version and expiry time.", NULL},
     "stat <key> [flags]",
     1,
     1,
     cli_stat,
     "ocachecli stat greeting --json\n"},
    {{"exists", NULL,
      "Test whether a key exists. Exits with 0 if it does, with 1 if it does not, and with 2 on "
      "any failure.",
      NULL},
     "exists <key> [flags]",
     1,
     1,
     cli_exists,
     "ocachecli exists greeting && echo cached\n"},
    {{"expire", NULL, "Change when a value expires. Needs --ttl or --no-expiry. Prints OK.", NULL},
     "expire <key> --ttl <seconds> | --no-expiry [flags]",
     1,
     1,
     cli_expire,
     "ocachecli expire greeting --ttl 1h\n"},
    {{"cp", NULL,
      "Copy files to or from the cache. One argument is a path and the other is ocache:KEY. With "
      "--recursive, the files under a folder correspond to the keys under a prefix. Shows a "
      "progress bar on a terminal.",
      NULL},
     "cp <source> <target> [flags]",
     2,
     2,
     cli_copy,
     "ocachecli cp backup.tar ocache:backups/\n"
     "ocachecli cp -r ocache:backups/ restored\n"},
    {{"del", "delete",
      "Delete a key, or every key with a prefix. Prints OK even if the key did not exist. With "
      "--prefix, prints the number of keys.",
      NULL},
     "del <key> | --prefix <text> [flags]",
     0,
     1,
     cli_delete,
     "ocachecli del greeting\n"
     "ocachecli del --prefix tenant-1/ --dry-run\n"},
    {{"list", NULL, "List keys in byte order, one per line.", NULL},
     "list [flags]",
     0,
     0,
     cli_list,
     "ocachecli list --prefix tenant-1/ --limit 100\n"},
    {{"ls", NULL, "List the keys with a prefix. With -l, also their sizes and expiry times.", NULL},
     "ls [prefix] [flags]",
     0,
     1,
     cli_list,
     "ocachecli ls -l tenant-1/\n"},
    {{"info", NULL, "Print each node's version, keys, and use of disk and memory.", NULL},
     "info [flags]",
     0,
     0,
     cli_info,
     "ocachecli info --json\n"},
    {{"cluster", NULL,
      "Inspect a cluster or remove a node. 'topology' lists the nodes and the state of "
      "replication, 'node' shows one node or a "
      "key's owner, 'owner' shows a key's owner, 'epoch' prints the ring epoch, and 'watch' prints "
      "changes. 'forget' removes a dead node from the ring. 'leave' stops the node at --addr "
      "gracefully; its keys stay assigned to it for ten minutes. 'drain' moves the keys of the "
      "node at --addr to other nodes, shows the progress, and removes the node permanently. "
      "'recover' makes the node at --addr serve again after a majority of the nodes is lost "
      "permanently. Values that only they had replaced or deleted can return. Stop those nodes "
      "first: if they still run, both sides serve and reads return stale values. "
      "--dry-run says what it would drop.",
      "topology|node|epoch|owner|watch|forget|leave|drain|recover"},
     "cluster topology|node <id or key>|epoch|owner <key>|watch|forget <id>|leave|drain|recover "
     "[flags]",
     1,
     2,
     cli_cluster,
     "ocachecli cluster topology --addr node1:9000\n"
     "ocachecli cluster drain --addr localhost:9000\n"
     "ocachecli cluster forget node3\n"},
    {{"bench", NULL,
      "Measure throughput and latency. Stores the keys, runs a mix of reads and updates, and "
      "verifies every value read.",
      NULL},
     "bench [flags]",
     0,
     0,
     cli_bench,
     "ocachecli bench --workload B --num-ops 100000 --value-size 1KiB\n"},
    {{"completion", NULL, "Print a shell completion script.", "bash|zsh|fish"},
     "completion bash|zsh|fish",
     1,
     1,
     print_completion,
     "ocachecli completion bash >ocachecli.bash\n"},
    {{"version", NULL, "Print the version, the commit and its date.", NULL},
     "version",
     0,
     0,
     cli_version,
     NULL},
};

static const char about[] = "Run 'ocachecli <command> --help' for the flags of a command.";

static const struct oc_opt_table table = {
    .program = "ocachecli",
    .usage = "<command> [flags]",
    .about = about,
    .examples = "ocachecli put greeting 'hello, world'\n"
                "ocachecli get greeting --addr cache.example:9000\n",
    .env_prefix = "OCACHECLI_",
    .opts = options,
    .count = OC_ARRAY_LEN(options),
    .interspersed = true,
};

static int print_completion(struct cli *cli) {
    static const char *const shells[] = {"bash", "zsh", "fish"}; /* as enum oc_opt_shell */
    struct oc_opt_command names[OC_ARRAY_LEN(commands)];
    struct oc_buf text;
    size_t shell = 0;

    for (size_t i = 0; i < OC_ARRAY_LEN(commands); i++) {
        names[i] = commands[i].is;
    }
    while (shell < OC_ARRAY_LEN(shells) && strcmp(cli->args[0], shells[shell]) != 0) {
        shell++;
    }
    if (shell == OC_ARRAY_LEN(shells)) {
        fprintf(stderr, "Error: unknown shell \"%.100s\": expected bash, zsh or fish\n",
                OC_SHOWN(cli->args[0]));
        return CLI_FAILED;
    }
    oc_buf_init(&text, HELP_BYTES);
    int rv = oc_opts_complete(&table, names, OC_ARRAY_LEN(names), (enum oc_opt_shell)shell, &text);
    if (rv == 0 && cli->opt->json) {
        printf("{\"shell\": \"%s\", \"script\": ", shells[shell]);
        (void)cli_print_json_string((const char *)text.data, text.len); /* cli_flush tells */
        puts("}");
    } else if (rv == 0) {
        (void)fwrite(text.data, 1, text.len, stdout); /* cli_flush tells */
    }
    oc_buf_done(&text);
    return cli_flush();
}

/* ---- Ctrl-C ---- */

static struct {
    atomic_bool interrupted;
    int exit_code;
    int event_fd;
    pthread_t main_thread;
    pthread_mutex_t lock;
    struct ocache_client *client; /* under the lock */
} interrupt = {.event_fd = -1, .lock = PTHREAD_MUTEX_INITIALIZER};

static void cancel_in_flight(void) {
    pthread_mutex_lock(&interrupt.lock);
    if (interrupt.client != NULL) {
        (void)ocache_cancel_all(interrupt.client); /* without memory: tried again soon */
    }
    pthread_mutex_unlock(&interrupt.lock);
}

static void *signal_thread(void *arg) {
    sigset_t *set = arg;
    struct timespec again = {.tv_nsec = CANCEL_AGAIN_NS};
    uint64_t one = 1;
    int sig = sigwaitinfo(set, NULL);

    while (sig <= 0 && errno == EINTR) {
        sig = sigwaitinfo(set, NULL);
    }
    atomic_store(&interrupt.interrupted, true);
    (void)!write(interrupt.event_fd, &one, sizeof one); /* cannot fail for 1 */
    do {
        cancel_in_flight();
        (void)pthread_kill(interrupt.main_thread, SIGUSR1); /* a write to a full pipe ends */
        sig = sigtimedwait(set, NULL, &again);
    } while (sig <= 0);
    _exit(interrupt.exit_code); /* asked a second time */
}

static void on_wake(int sig) {
    (void)sig; /* that a system call ended with EINTR is all */
}

static int catch_signals(int exit_code) {
    static sigset_t set;
    struct sigaction wake = {.sa_handler = on_wake}; /* without SA_RESTART */
    pthread_t thread;

    interrupt.main_thread = pthread_self();
    interrupt.exit_code = exit_code;
    interrupt.event_fd = eventfd(0, EFD_CLOEXEC);
    sigemptyset(&set);
    sigaddset(&set, SIGINT);
    sigaddset(&set, SIGTERM);
    if (interrupt.event_fd < 0 || sigaction(SIGUSR1, &wake, NULL) != 0 ||
        pthread_sigmask(SIG_BLOCK, &set, NULL) != 0 ||
        pthread_create(&thread, NULL, signal_thread, &set) != 0) {
        fprintf(stderr, "Error: cannot watch for signals\n");
        return exit_code;
    }
    (void)pthread_detach(thread); /* lives until the program ends */
    return 0;
}

bool cli_interrupted(void) {
    return atomic_load(&interrupt.interrupted);
}

int cli_interrupt_fd(void) {
    return interrupt.event_fd;
}

/* ---- for the commands ---- */

int cli_connect(struct cli *cli, unsigned connections) {
    struct ocache_config cfg;
    struct ocache_error err;

    ocache_config_init(&cfg);
    cfg.addrs = cli->opt->addr.items;
    cfg.addr_count = cli->opt->addr.count;
    cfg.mode = (enum ocache_mode)cli->opt->mode;
    cfg.connections = connections;
    cfg.tls = cli->opt->tls;
    cfg.tls_min_version = cli->opt->tls_min_version == 0 ? OCACHE_TLS_1_2 : OCACHE_TLS_1_3;
    cfg.tls_ca = cli->opt->tls_ca;
    cfg.tls_cert = cli->opt->tls_cert;
    cfg.tls_key = cli->opt->tls_key;
    cfg.tls_server_name = cli->opt->tls_server_name;
    cfg.token_file = cli->opt->token_file;
    cfg.topology_refresh_ms =
        ((uint64_t)cli->opt->topology_refresh_ns + OC_NS_PER_MS - 1) / OC_NS_PER_MS;
    if (!cfg.tls && cfg.tls_ca[0] == 0 && cfg.tls_cert[0] == 0 && cfg.tls_key[0] == 0 &&
        (cfg.tls_server_name[0] != 0 || cfg.tls_min_version != OCACHE_TLS_1_3)) {
        fprintf(
            stderr,
            "ocachecli: --tls-server-name and --tls-min-version have no effect without --tls\n");
    }
    if (ocache_client_new(&cfg, &cli->client, &err) != 0) {
        fprintf(stderr, "Failed to create client: %s\n", OC_SHOWN(err.message));
        return CLI_FAILED;
    }
    pthread_mutex_lock(&interrupt.lock);
    interrupt.client = cli->client;
    pthread_mutex_unlock(&interrupt.lock);
    return 0;
}

void cli_stop_cancelling(void) {
    pthread_mutex_lock(&interrupt.lock);
    interrupt.client = NULL;
    pthread_mutex_unlock(&interrupt.lock);
}

void cli_disconnect(struct cli *cli) {
    cli_stop_cancelling();
    ocache_client_free(OC_TAKE(cli->client));
}

struct ocache_options cli_operation(const struct cli *cli) {
    int64_t ns = cli->opt->timeout_ns;
    struct ocache_options opt = {0};

    if (ns > 0) {
        opt.deadline_ms = ((uint64_t)ns + OC_NS_PER_MS - 1) / OC_NS_PER_MS;
    }
    return opt;
}

void cli_print_error(FILE *to, const struct ocache_error *err) {
    fprintf(to, "rpc error: code = %s desc = %s", ocache_code_name(err->code),
            OC_SHOWN(err->message));
}

int cli_failed(const char *what, const struct ocache_error *err) {
    if (cli_interrupted()) {
        fprintf(stderr, "%s cancelled\n", what);
    } else {
        fprintf(stderr, "%s failed: ", what);
        cli_print_error(stderr, err);
        fputc('\n', stderr);
    }
    return CLI_FAILED;
}

int cli_flush(void) {
    if (fflush(stdout) != 0 || ferror(stdout)) {
        fprintf(stderr, "Error: cannot write to standard output: %s\n", strerror(errno));
        return CLI_FAILED;
    }
    return 0;
}

/* ---- parsing ---- */

/* What follows "ocachecli" when no command is given: what there are, a line each. */
static int all_commands(struct oc_buf *out) {
    int r = oc_buf_printf(out, "%s\n\nCommands:", table.usage);

    for (size_t i = 0; i < OC_ARRAY_LEN(commands) && r == 0; i++) {
        const struct oc_opt_command *c = &commands[i].is;

        r = oc_buf_printf(out, "\n  %-12s%.*s", c->name, (int)strcspn(c->about, ".:"), c->about);
    }
    return r == 0 ? oc_buf_append(out, "", 1) : r;
}

static void print_help(struct oc_opts *opts, const struct command *command) {
    struct oc_opt_table mine = table;
    struct oc_buf usage;
    struct oc_buf buf;

    oc_buf_init(&usage, HELP_BYTES);
    if (command != NULL) {
        mine.usage = command->usage;
        mine.about = command->is.about;
        mine.examples = command->examples;
    } else if (all_commands(&usage) == 0) {
        mine.usage = (const char *)usage.data;
    }
    opts->table = &mine;
    oc_buf_init(&buf, HELP_BYTES);
    if (oc_opts_help(opts, command == NULL ? "" : command->is.name, &buf) == 0) {
        (void)fwrite(buf.data, 1, buf.len, stdout); /* a lost help text is seen by whoever asked */
    }
    oc_buf_done(&buf);
    oc_buf_done(&usage);
    opts->table = &table;
}

static int failure_of(const struct command *command) {
    return command != NULL && command->run == cli_exists ? CLI_UNDECIDED : CLI_FAILED;
}

static int usage_error(const struct command *command, const char *text) {
    fprintf(stderr, "Error: %s\nUsage: ocachecli %s\nRun 'ocachecli %s%s--help' for details.\n",
            OC_SHOWN(text), command != NULL ? command->usage : table.usage,
            command != NULL ? command->is.name : "", command != NULL ? " " : "");
    return failure_of(command);
}

static const struct command *find_command(const char *name) {
    for (size_t i = 0; i < OC_ARRAY_LEN(commands); i++) {
        const struct oc_opt_command *c = &commands[i].is;

        if (strcmp(c->name, name) == 0 || (c->alias != NULL && strcmp(c->alias, name) == 0)) {
            return &commands[i];
        }
    }
    return NULL;
}

static const char *command_name_at(void *arg, size_t i) {
    (void)arg;
    return commands[i].is.name;
}

/* What other tools call a command counts before the spelling: "set" is no slip for "get". */
static const char *command_meant(const char *name) {
    static const struct {
        const char *theirs, *ours;
    } synonyms[] = {
        {"set", "put"}, {"rm", "del"}, {"remove", "del"}, {"ls", "list"}, {"keys", "list"}};

    for (size_t i = 0; i < OC_ARRAY_LEN(synonyms); i++) {
        if (strcasecmp(name, synonyms[i].theirs) == 0) {
            return synonyms[i].ours;
        }
    }
    return oc_opts_nearest(name, command_name_at, NULL, OC_ARRAY_LEN(commands));
}

static int unknown_command(const char *name) {
    const char *near = command_meant(name);
    char text[256];

    (void)snprintf(text, sizeof text, "unknown command \"%.100s\" for \"ocachecli\"%s%s%s", name,
                   near == NULL ? "" : " (did you mean \"", near == NULL ? "" : near,
                   near == NULL ? "" : "\"?)");
    return usage_error(NULL, text);
}

static int check_args(const struct command *command, size_t count) {
    char text[128];

    if (count >= command->min_args && count <= command->max_args) {
        return 0;
    }
    if (command->min_args == command->max_args) {
        (void)snprintf(text, sizeof text, "accepts %zu arg(s), received %zu", command->min_args,
                       count);
    } else {
        (void)snprintf(text, sizeof text, "accepts between %zu and %zu arg(s), received %zu",
                       command->min_args, command->max_args, count);
    }
    return usage_error(command, text);
}

/* One key, or a prefix: never everything by an oversight. */
static int check_delete(struct oc_opts *opts, const struct command *command,
                        const struct cli_options *values) {
    bool prefix = values->prefix[0] != 0 || values->all;

    if (opts->arg_count > 1 && (prefix || values->dry_run)) {
        return usage_error(command, "--prefix, --all and --dry-run cannot be combined with a key");
    }
    if (opts->arg_count == 1 && !prefix) {
        return usage_error(command, "accepts 1 arg(s), received 0: give a key, --prefix or --all");
    }
    return 0;
}

static bool is_flag(struct oc_opts *opts, const char *name) {
    return strncmp(oc_opts_origin(opts, name), "flag", 4) == 0;
}

static int check_write(struct oc_opts *opts, const struct command *command,
                       const struct cli_options *values) {
    int conditions = values->if_absent + values->if_present + oc_opts_is_set(opts, "if-version");

    if (conditions > 1) {
        return usage_error(command, "give only one of --if-absent, --if-present and --if-version");
    }
    if (conditions > 0 && opts->arg_count == 1) {
        return usage_error(command, "a condition needs a key");
    }
    if (values->no_expiry && values->ttl_s != 0 && is_flag(opts, "ttl")) {
        return usage_error(command, "--ttl cannot be combined with --no-expiry");
    }
    if (command->run == cli_expire && values->ttl_s <= 0 && !values->no_expiry) {
        return usage_error(command, "give a positive --ttl, or --no-expiry");
    }
    return 0;
}

static int run(struct oc_opts *opts, struct cli_options *values) {
    const struct command *command = find_command(opts->args[0]);
    struct oc_error err = {0};

    if (command == NULL) {
        return unknown_command(opts->args[0]);
    }
    if (oc_opts_check_command(opts, command->is.name, &err) != 0) {
        return usage_error(command, err.msg);
    }
    int rv = check_args(command, opts->arg_count - 1);
    if (rv == 0 && command->run == cli_delete) {
        rv = check_delete(opts, command, values);
    }
    rv = rv == 0 ? check_write(opts, command, values) : rv;
    if (rv != 0) {
        return rv;
    }
    if (values->addr.count == 0) {
        return usage_error(command, "--addr is empty");
    }
    struct cli cli = {.opt = values,
                      .args = opts->args + 1,
                      .arg_count = opts->arg_count - 1,
                      .if_version_given = oc_opts_is_set(opts, "if-version")};
    rv = catch_signals(failure_of(command));
    return rv == 0 ? command->run(&cli) : rv;
}

/* For a bad flag before the command, whose exit code must still be the command's. */
static const struct command *guess_command(char **argv) {
    const struct command *command = NULL;

    for (size_t i = 1; argv[i] != NULL && command == NULL; i++) {
        command = find_command(argv[i]);
    }
    return command;
}

int main(int argc, char **argv) {
    struct cli_options values;
    struct oc_opts opts;
    struct oc_error err = {0};
    int rv;

    oc_log_keep_std();
    oc_mem_init();
    rv = oc_opts_load(&opts, &table, &values, argc, argv, environ, &err);
    rv = rv == 0 ? oc_path_resolve_options(&opts, &err) : rv;
    if (rv == 0 && values.version) {
        rv = opts.arg_count == 0
                 ? cli_version(&(struct cli){.opt = &values})
                 : usage_error(find_command(opts.args[0]), "--version takes no command");
    } else if (rv == OC_OPT_HELP || (rv == 0 && opts.arg_count == 0)) {
        print_help(&opts, opts.arg_count > 0 ? find_command(opts.args[0]) : NULL);
        rv = cli_flush();
    } else if (rv == 0 && strcmp(opts.args[0], "help") == 0) {
        print_help(&opts, opts.arg_count > 1 ? find_command(opts.args[1]) : NULL);
        rv = cli_flush();
    } else if (rv != 0) {
        rv = usage_error(opts.arg_count > 0 ? find_command(opts.args[0]) : guess_command(argv),
                         err.msg);
    } else {
        for (size_t at = 0; oc_opts_next_stray(&opts, environ, &at, &err);) {
            fprintf(stderr, "ocachecli: %s\n", OC_SHOWN(err.msg));
        }
        rv = run(&opts, &values);
    }
    oc_opts_done(&opts);
    return rv;
}
