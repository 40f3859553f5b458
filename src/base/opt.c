/* Loading: defaults, environment, flags; positional arguments; suggestions for slips. */
#include "base/opt.h"

#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "base/opt_int.h"

#define OPT_ARENA_BYTES (4u << 20) /* a file of the largest size, and flags besides */
#define ORIGIN_BYTES    8192u      /* a path and a line */

static const char *dashes(const struct oc_opts *o) {
    return o->table->interspersed ? "--" : "-";
}

char *oc_opt_flag_text(const struct oc_opts *o, const struct oc_opt *opt,
                       char dst[OC_OPT_FLAG_MAX]) {
    (void)snprintf(dst, OC_OPT_FLAG_MAX, "%s%s", dashes(o), opt->name);
    return dst;
}

char *oc_opt_env_name(const struct oc_opts *o, const struct oc_opt *opt, char dst[OC_OPT_ENV_MAX]) {
    const char *prefix = o->table->env_prefix;
    int n;

    dst[0] = 0;
    if (prefix == NULL || opt->flag_only) {
        return dst;
    }
    n = snprintf(dst, OC_OPT_ENV_MAX, "%s%s", prefix, opt->name);
    OC_CHECK(n > 0 && n < OC_OPT_ENV_MAX); /* a fault of the table */
    for (char *p = dst + strlen(prefix); *p != 0; p++) {
        if (*p >= 'a' && *p <= 'z') {
            *p = (char)(*p - 32);
        } else if (*p == '-') {
            *p = '_';
        }
    }
    return dst;
}

static const struct oc_opt *find_name(const struct oc_opts *o, struct oc_span name) {
    for (size_t i = 0; i < o->table->count; i++) {
        if (oc_span_equal(oc_span_str(o->table->opts[i].name), name)) {
            return &o->table->opts[i];
        }
    }
    return NULL;
}

/* By alias, or by a name that is one letter. `letter` is not 0. */
static const struct oc_opt *find_letter(const struct oc_opts *o, char letter) {
    for (size_t i = 0; i < o->table->count; i++) {
        const struct oc_opt *opt = &o->table->opts[i];

        if (opt->letter == letter || (opt->name[0] == letter && opt->name[1] == 0)) {
            return opt;
        }
    }
    return NULL;
}

/* ---- suggestions: edit distance with swaps of neighbours ---- */
#define NEAR_MAX 48
#define SLIP_MAX 2 /* edits in the name of a variable */

static size_t min3(size_t a, size_t b, size_t c) {
    size_t m = a < b ? a : b;

    return m < c ? m : c;
}

static size_t edit_distance(const char *a, const char *b) {
    size_t rows[3][NEAR_MAX + 1];
    size_t la = strlen(a);
    size_t lb = strlen(b);

    if (la > NEAR_MAX || lb > NEAR_MAX) {
        return SIZE_MAX;
    }
    for (size_t j = 0; j <= lb; j++) {
        rows[0][j] = j;
    }
    for (size_t i = 1; i <= la; i++) {
        size_t *row = rows[i % 3];
        const size_t *above = rows[(i + 2) % 3];
        const size_t *above2 = rows[(i + 1) % 3];

        row[0] = i;
        for (size_t j = 1; j <= lb; j++) {
            row[j] =
                min3(above[j] + 1, row[j - 1] + 1, above[j - 1] + (a[i - 1] == b[j - 1] ? 0 : 1));
            if (i > 1 && j > 1 && a[i - 1] == b[j - 2] && a[i - 2] == b[j - 1] &&
                above2[j - 2] + 1 < row[j]) {
                row[j] = above2[j - 2] + 1;
            }
        }
    }
    return rows[la % 3][lb];
}

const char *oc_opts_nearest(const char *word, const char *(*name_at)(void *arg, size_t i),
                            void *arg, size_t count) {
    const char *best = NULL;
    size_t best_distance = strlen(word) / 3 + 1;

    for (size_t i = 0; i < count; i++) {
        const char *name = name_at(arg, i);
        size_t d = edit_distance(word, name);

        /* A word of which nothing would be left is no slip. */
        if (d < strlen(word) && (d < best_distance || (d == best_distance && best == NULL))) {
            best = name;
            best_distance = d;
        }
    }
    return best;
}

static const char *table_name_at(void *arg, size_t i) {
    const struct oc_opt_table *t = arg;

    return t->opts[i].hidden ? "" : t->opts[i].name;
}

static int unknown_flag(const struct oc_opts *o, struct oc_span name, struct oc_error *err) {
    char word[64];
    int n = name.len < sizeof word ? (int)name.len : (int)sizeof word - 1;
    const char *near;

    (void)snprintf(word, sizeof word, "%.*s", n, (const char *)name.p);
    near = oc_opts_nearest(word, table_name_at, (void *)(uintptr_t)o->table, o->table->count);
    if (near != NULL) {
        return oc_error_set(err, OC_E_INVALID,
                            "unknown flag %s%s; did you mean %s%s? (%shelp lists all)", dashes(o),
                            word, dashes(o), near, dashes(o));
    }
    return oc_error_set(err, OC_E_INVALID, "unknown flag %s%s (%shelp lists all)", dashes(o), word,
                        dashes(o));
}

/* ---- flags ---- */
struct cursor {
    int argc;
    char *const *argv;
    int at;
};

static int set_flag(struct oc_opts *o, const struct oc_opt *opt, struct oc_span value,
                    struct oc_error *err) {
    char flag[OC_OPT_FLAG_MAX];
    char origin[OC_OPT_FLAG_MAX + 8];
    int r;

    (void)snprintf(origin, sizeof origin, "flag %s", oc_opt_flag_text(o, opt, flag));
    r = oc_opt_set(o, opt, value, origin, err);
    if (r == OC_OK) {
        o->sources[oc_opt_index(o, opt)] = OC_OPT_FROM_FLAG;
    }
    return r;
}

/* The flag's value: behind `=` (has_value), `true` for a boolean, else the next argument. */
static int take_value(struct oc_opts *o, const struct oc_opt *opt, struct cursor *c, bool has_value,
                      struct oc_span value, struct oc_error *err) {
    if (!has_value && opt->kind == OC_OPT_BOOL) {
        value = OC_SPAN_LIT("true");
    } else if (!has_value) {
        if (c->at >= c->argc) {
            char flag[OC_OPT_FLAG_MAX];
            char expected[OC_OPT_EXPECT_MAX];

            oc_opt_expected(opt, expected);
            return oc_error_set(err, OC_E_INVALID, "flag %s needs a value: %s",
                                oc_opt_flag_text(o, opt, flag), expected);
        }
        value = oc_span_str(c->argv[c->at++]);
    }
    return set_flag(o, opt, value, err);
}

static bool is_help(const struct oc_opts *o, struct oc_span name) {
    return (oc_span_equal(name, OC_SPAN_LIT("help")) && find_name(o, name) == NULL) ||
           (oc_span_equal(name, OC_SPAN_LIT("h")) && find_name(o, name) == NULL &&
            find_letter(o, 'h') == NULL);
}

/* -abc, -xVALUE, -x VALUE, -x=VALUE. `letters` starts behind the dash. */
static int take_letters(struct oc_opts *o, const char *letters, struct cursor *c,
                        struct oc_error *err) {
    for (const char *p = letters; *p != 0; p++) {
        const struct oc_opt *opt = find_letter(o, *p);
        int r;

        if (opt == NULL && *p == 'h') {
            return OC_OPT_HELP;
        }
        if (opt == NULL) {
            return unknown_flag(o, oc_span_str(letters), err);
        }
        if (opt->kind == OC_OPT_BOOL && p[1] != '=') {
            r = set_flag(o, opt, OC_SPAN_LIT("true"), err);
            if (r < 0) {
                return r;
            }
            continue;
        }
        bool has_value = p[1] != 0;
        return take_value(o, opt, c, has_value, oc_span_str(p + 1 + (p[1] == '=')), err);
    }
    return OC_OK;
}

/* One argument that starts with a dash and is neither `-` nor `--`. */
static int take_flag(struct oc_opts *o, const char *arg, struct cursor *c, struct oc_error *err) {
    bool two = arg[1] == '-';
    const char *name = arg + 1 + two;
    const char *equals = strchr(name, '=');
    struct oc_span key = oc_span(name, equals == NULL ? strlen(name) : (size_t)(equals - name));
    const struct oc_opt *opt = find_name(o, key);

    if (key.len == 0 || name[0] == '-') {
        return oc_error_set(err, OC_E_INVALID, "bad flag syntax: %.80s", arg);
    }
    if (is_help(o, key)) {
        return OC_OPT_HELP;
    }
    if (opt == NULL && key.len == 1) {
        opt = find_letter(o, name[0]);
    }
    if (opt == NULL && o->table->interspersed && !two && find_letter(o, name[0]) != NULL) {
        return take_letters(o, name, c, err);
    }
    if (opt == NULL) {
        return unknown_flag(o, key, err);
    }
    return take_value(o, opt, c, equals != NULL,
                      equals == NULL ? OC_SPAN_EMPTY : oc_span_str(equals + 1), err);
}

static int load_flags(struct oc_opts *o, int argc, char *const *argv, struct oc_error *err) {
    struct cursor c = {argc, argv, 1};
    bool flags = true;

    while (c.at < argc) {
        const char *arg = argv[c.at++];

        if (!flags || arg[0] != '-' || arg[1] == 0) {
            o->args[o->arg_count++] = arg;
            flags = flags && o->table->interspersed;
        } else if (strcmp(arg, "--") == 0) {
            flags = false;
        } else {
            int r = take_flag(o, arg, &c, err);

            if (r != OC_OK) {
                return r;
            }
        }
    }
    return OC_OK;
}

/* ---- environment and defaults ---- */
static const char *env_find(char *const *envp, const char *name) {
    size_t len = strlen(name);

    for (; envp != NULL && *envp != NULL && len > 0; envp++) {
        if (strncmp(*envp, name, len) == 0 && (*envp)[len] == '=') {
            return *envp + len + 1;
        }
    }
    return NULL;
}

/* Kubernetes sets NAME_PORT=tcp://10.0.0.1:9000 for each Service. */
static bool is_service_port(const char *name, const char *value) {
    size_t len = strlen(name);

    return len > 5 && strcmp(name + len - 5, "_PORT") == 0 &&
           (strncmp(value, "tcp://", 6) == 0 || strncmp(value, "udp://", 6) == 0);
}

static int load_env(struct oc_opts *o, char *const *envp, struct oc_error *err) {
    for (size_t i = 0; i < o->table->count; i++) {
        const struct oc_opt *opt = &o->table->opts[i];
        char name[OC_OPT_ENV_MAX];
        char origin[OC_OPT_ENV_MAX + 16];
        const char *value = env_find(envp, oc_opt_env_name(o, opt, name));
        int r;

        if (value == NULL || o->sources[i] == OC_OPT_FROM_FLAG || is_service_port(name, value) ||
            oc_opt_is_unset(opt, oc_span_str(value))) {
            continue;
        }
        (void)snprintf(origin, sizeof origin, "environment %s", name);
        r = oc_opt_set(o, opt, oc_span_str(value), origin, err);
        if (r < 0) {
            return r;
        }
        o->sources[i] = OC_OPT_FROM_ENV;
    }
    return OC_OK;
}

/* OCACHE_SERVICE_HOST, OCACHE_PORT=tcp://10.0.0.1:9000, OCACHE_PORT_9000_TCP_ADDR … */
static bool is_service_link(const char *var) {
    const char *value = strchr(var, '=') + 1;
    const char *port = strstr(var, "_PORT_");

    return strncmp(value, "tcp://", 6) == 0 || strncmp(value, "udp://", 6) == 0 ||
           (port != NULL && port < value && port[6] >= '0' && port[6] <= '9') ||
           strstr(var, "_SERVICE_HOST") != NULL || strstr(var, "_SERVICE_PORT") != NULL;
}

static bool is_variable(const struct oc_opts *o, struct oc_span name) {
    char env[OC_OPT_ENV_MAX];

    for (size_t i = 0; i < o->table->count; i++) {
        if (oc_span_equal(oc_span_str(oc_opt_env_name(o, &o->table->opts[i], env)), name)) {
            return true;
        }
    }
    return false;
}

/* The option that a variable's name behind the prefix could mean, word for word or nearly. */
static const struct oc_opt *option_meant(const struct oc_opts *o, struct oc_span name) {
    char word[OC_OPT_ENV_MAX];
    size_t len = name.len < sizeof word ? name.len : sizeof word - 1;

    for (size_t i = 0; i < len; i++) {
        word[i] = name.p[i] == '_' ? '-' : (char)tolower(name.p[i]);
    }
    word[len] = 0;
    const char *near =
        oc_opts_nearest(word, table_name_at, (void *)(uintptr_t)o->table, o->table->count);
    return near == NULL ? NULL : find_name(o, oc_span_str(near));
}

bool oc_opts_next_stray(const struct oc_opts *o, char *const *envp, size_t *at,
                        struct oc_error *ret) {
    const char *prefix = o->table->env_prefix;
    size_t len = prefix == NULL ? 0 : strlen(prefix);

    while (envp != NULL && len > 0 && envp[*at] != NULL) {
        const char *var = envp[(*at)++];
        struct oc_span name = oc_span(var, strcspn(var, "="));

        if (strncmp(var, prefix, len) != 0 || var[name.len] == 0 || is_service_link(var) ||
            is_variable(o, name)) {
            continue;
        }
        const struct oc_opt *near = option_meant(o, oc_span(var + len, name.len - len));
        char env[OC_OPT_ENV_MAX] = "";

        if (near != NULL && near->flag_only) {
            continue; /* OCACHE_VERSION: set for others to read */
        }
        (void)oc_error_set(
            ret, OC_E_INVALID, "environment %.*s is not an option and has no effect%s%s%s",
            (int)(name.len < 100 ? name.len : 100), var, near == NULL ? "" : "; did you mean ",
            near == NULL ? "" : oc_opt_env_name(o, near, env), near == NULL ? "" : "?");
        return true;
    }
    return false;
}

/* How many words of `name` are among those of `other`, and how many it has. */
static size_t shared_words(const char *name, const char *other, size_t *ret_count) {
    size_t shared = 0;

    for (*ret_count = 0; *name != 0; name += strspn(name, "_")) {
        size_t len = strcspn(name, "_");
        const char *at = other;

        while (*at != 0 && (strcspn(at, "_") != len || strncmp(at, name, len) != 0)) {
            at += strcspn(at, "_");
            at += strspn(at, "_");
        }
        shared += *at != 0 ? 1 : 0;
        ++*ret_count;
        name += len;
    }
    return shared;
}

/* Whether the variable, which is no option's, is `env` with a slip, in another case, or with its
 * words reordered, one of them left out or one added. */
static bool looks_like(const char *var, const char *env, const char *prefix) {
    char name[OC_OPT_ENV_MAX];
    size_t len = strcspn(var, "="), skip = strlen(prefix), count, env_count;

    if (len >= sizeof name) {
        return false;
    }
    for (size_t i = 0; i < len; i++) {
        name[i] = var[i] == '-' ? '_' : (char)toupper((unsigned char)var[i]);
    }
    name[len] = 0;
    if (strncmp(name, prefix, skip) != 0) { /* it may well be another program's */
        return name[0] == prefix[0] && edit_distance(name, env) <= 1;
    }
    if (edit_distance(name, env) <= SLIP_MAX) {
        return true;
    }
    size_t shared = shared_words(name + skip, env + skip, &count);

    (void)shared_words(env + skip, name + skip, &env_count); /* only its number of words */
    return shared >= 2 && (count - shared) + (env_count - shared) <= 1;
}

int oc_opts_check_protection(struct oc_opts *o, char *const *envp, struct oc_error *err) {
    for (size_t i = 0; i < o->table->count; i++) {
        const struct oc_opt *opt = &o->table->opts[i];
        char env[OC_OPT_ENV_MAX];

        if (!opt->protects || oc_opts_is_changed(o, opt)) {
            continue;
        }
        if (o->sources[i] == OC_OPT_FROM_ENV || o->sources[i] == OC_OPT_FROM_FLAG) {
            return oc_error_set(err, OC_E_INVALID,
                                "%s is empty, which could leave the server unprotected: give it a "
                                "file, or remove it",
                                oc_opts_origin(o, opt->name));
        }
        (void)oc_opt_env_name(o, opt, env); /* it returns `env` */
        for (char *const *var = envp; var != NULL && *var != NULL; var++) {
            struct oc_span name = oc_span(*var, strcspn(*var, "="));

            if (looks_like(*var, env, o->table->env_prefix) && !is_variable(o, name)) {
                return oc_error_set(err, OC_E_INVALID,
                                    "environment %.*s is not an option, which could leave the "
                                    "server unprotected: did you mean %s?",
                                    (int)name.len, *var, env);
            }
        }
    }
    return OC_OK;
}

static void load_defaults(struct oc_opts *o) {
    for (size_t i = 0; i < o->table->count; i++) {
        const struct oc_opt *opt = &o->table->opts[i];
        struct oc_error err;
        int r = oc_opt_set(o, opt, oc_span_str(opt->initial), opt->name, &err);

        if (r < 0) {
            fprintf(stderr, "options table: %s: %s\n", opt->name, err.msg);
        }
        OC_CHECK(r == OC_OK);
    }
}

int oc_opts_load(struct oc_opts *o, const struct oc_opt_table *table, void *values, int argc,
                 char *const *argv, char *const *envp, struct oc_error *err) {
    size_t args = argc > 0 ? (size_t)argc : 0;
    int r;

    *o = (struct oc_opts){.table = table, .values = values};
    oc_arena_init(&o->arena, OPT_ARENA_BYTES);
    o->sources = calloc(table->count + 1, sizeof *o->sources);
    o->lines = calloc(table->count + 1, sizeof *o->lines);
    o->args = calloc(args + 1, sizeof *o->args);
    if (o->sources == NULL || o->lines == NULL || o->args == NULL) {
        return oc_error_set(err, OC_E_INVALID, "out of memory");
    }
    load_defaults(o);
    /* Flags first, so that a variable they override is not even looked at. */
    r = load_flags(o, argc, argv, err);
    o->flags_loaded = r == OC_OK;
    return r == OC_OK ? load_env(o, envp, err) : r;
}

void oc_opts_done(struct oc_opts *o) {
    oc_arena_done(&o->arena);
    free(o->sources);
    free(o->lines);
    free(o->args);
    *o = (struct oc_opts){0};
}

/* Whether the blank-separated list has the word. */
static bool has_word(const char *list, const char *word) {
    size_t len = strlen(word);

    while (*list != 0) {
        size_t n = strcspn(list, " ");

        if (n == len && strncmp(list, word, n) == 0) {
            return true;
        }
        list += n;
        list += strspn(list, " ");
    }
    return false;
}

bool oc_opt_belongs(const struct oc_opt *opt, const char *command) {
    return command == NULL || opt->commands == NULL || has_word(opt->commands, command);
}

int oc_opts_check_command(const struct oc_opts *o, const char *command, struct oc_error *err) {
    for (size_t i = 0; i < o->table->count; i++) {
        const struct oc_opt *opt = &o->table->opts[i];
        char flag[OC_OPT_FLAG_MAX];

        if (o->sources[i] == OC_OPT_FROM_FLAG && !oc_opt_belongs(opt, command)) {
            return oc_error_set(err, OC_E_INVALID,
                                "flag %s does not belong to '%s' (it is for: %s)",
                                oc_opt_flag_text(o, opt, flag), command, opt->commands);
        }
    }
    return OC_OK;
}

const char *oc_opts_origin(struct oc_opts *o, const char *name) {
    const struct oc_opt *opt = find_name(o, oc_span_str(name));
    char part[OC_OPT_ENV_MAX];
    struct oc_buf text;
    int r = OC_OK;

    OC_CHECK(opt != NULL);
    oc_buf_init(&text, ORIGIN_BYTES);
    switch (o->sources[oc_opt_index(o, opt)]) {
    case OC_OPT_FROM_FLAG:
        r = oc_buf_printf(&text, "flag %s", oc_opt_flag_text(o, opt, part));
        break;
    case OC_OPT_FROM_ENV:
        r = oc_buf_printf(&text, "environment %s", oc_opt_env_name(o, opt, part));
        break;
    case OC_OPT_FROM_FILE:
        r = oc_buf_printf(&text, "%s:%u", o->file, o->lines[oc_opt_index(o, opt)]);
        break;
    default:
        return "default";
    }
    struct oc_span copy = OC_SPAN_EMPTY;
    if (r == OC_OK) {
        copy = oc_arena_copy(&o->arena, oc_buf_span(&text));
    }
    oc_buf_done(&text);
    return copy.p == NULL ? "set" : (const char *)copy.p;
}

bool oc_opts_is_set(const struct oc_opts *o, const char *name) {
    const struct oc_opt *opt = find_name(o, oc_span_str(name));

    OC_CHECK(opt != NULL);
    return o->sources[oc_opt_index(o, opt)] != OC_OPT_FROM_DEFAULT;
}

const struct oc_opt *oc_opts_next_ignored(const struct oc_opts *o, size_t *at) {
    while (*at < o->table->count) {
        size_t i = (*at)++;

        if (o->table->opts[i].ignored && o->sources[i] != OC_OPT_FROM_DEFAULT) {
            return &o->table->opts[i];
        }
    }
    return NULL;
}
