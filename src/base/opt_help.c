/* The generated help. */
#include <stdio.h>
#include <string.h>

#include "base/opt_int.h"

#define HELP_COLUMNS 80u
#define HELP_INDENT  6u

/* Append `text` in lines of at most HELP_COLUMNS, each indented. */
static int wrap(struct oc_buf *out, const char *text, unsigned indent) {
    unsigned column = 0;
    int r = OC_OK;

    while (*text != 0 && r == OC_OK) {
        unsigned n = (unsigned)strcspn(text, " ");

        if (column > 0 && column + 1 + n > HELP_COLUMNS) {
            r = oc_buf_printf(out, "\n");
            column = 0;
        }
        if (r == OC_OK && column == 0) {
            r = oc_buf_printf(out, "%*s%.*s", (int)indent, "", (int)n, text);
            column = indent + n;
        } else if (r == OC_OK) {
            r = oc_buf_printf(out, " %.*s", (int)n, text);
            column += 1 + n;
        }
        text += n;
        text += strspn(text, " ");
    }
    return r == OC_OK ? oc_buf_printf(out, "\n") : r;
}

/* The name of the flag's value; empty for a BOOL. */
static const char *placeholder(const struct oc_opt *opt) {
    static const char *const names[] = {
        [OC_OPT_BOOL] = "",       [OC_OPT_INT64] = "N",           [OC_OPT_UINT64] = "N",
        [OC_OPT_DOUBLE] = "X",    [OC_OPT_DURATION] = "DURATION", [OC_OPT_SIZE] = "SIZE",
        [OC_OPT_STRING] = "TEXT", [OC_OPT_LIST] = "LIST",
    };

    if (opt->arg != NULL) {
        return opt->arg;
    }
    if (opt->hint != OC_OPT_HINT_NONE) {
        return opt->hint == OC_OPT_HINT_DIR ? "DIR" : "FILE";
    }
    return opt->kind == OC_OPT_ENUM ? opt->words : names[opt->kind];
}

static int help_option(const struct oc_opts *o, const struct oc_opt *opt, struct oc_buf *out) {
    char flag[OC_OPT_FLAG_MAX];
    char env[OC_OPT_ENV_MAX];
    char text[1536];
    char letter[8] = "";
    bool quote = opt->kind == OC_OPT_STRING || opt->kind == OC_OPT_LIST;
    const char *initial = opt->initial;
    int r;

    if (opt->default_help != NULL) {
        initial = opt->default_help;
        quote = false;
    }
    if (opt->letter != 0) {
        (void)snprintf(letter, sizeof letter, "-%c, ", opt->letter);
    }
    r = oc_buf_printf(out, "  %s%s%s%s\n", letter, oc_opt_flag_text(o, opt, flag),
                      opt->kind == OC_OPT_BOOL ? "" : " ", placeholder(opt));
    (void)oc_opt_env_name(o, opt, env);
    (void)snprintf(text, sizeof text, "%s%s (default %s%s%s%s%s)", opt->help,
                   opt->ignored ? "; accepted and ignored" : "", quote ? "\"" : "", initial,
                   quote ? "\"" : "", env[0] != 0 ? "; " : "", env);
    return r == OC_OK ? wrap(out, text, HELP_INDENT) : r;
}

/* A command's own flags, or those of every command; without a command all are its own. */
static int help_flags(const struct oc_opts *o, const char *command, bool shared,
                      struct oc_buf *out) {
    const char *title = shared ? "Flags of every command" : "Flags";
    int r = OC_OK;

    for (size_t i = 0; i < o->table->count && r == OC_OK; i++) {
        const struct oc_opt *opt = &o->table->opts[i];

        if (!opt->hidden && oc_opt_belongs(opt, command) &&
            shared == (command != NULL && opt->commands == NULL)) {
            title = opt->group != NULL ? opt->group : title;
            r = title != NULL ? oc_buf_printf(out, "\n%s:\n", title) : r;
            r = r == OC_OK ? help_option(o, opt, out) : r;
            title = NULL;
        }
    }
    return r;
}

static int help_common(const struct oc_opts *o, struct oc_buf *out) {
    int r = oc_buf_printf(out, "\nCommon flags:\n");

    for (const char *const *name = o->table->common; *name != NULL; name++) {
        for (size_t i = 0; i < o->table->count && r == OC_OK; i++) {
            if (strcmp(o->table->opts[i].name, *name) == 0) {
                r = help_option(o, &o->table->opts[i], out);
            }
        }
    }
    return r;
}

static int help_examples(const char *lines, struct oc_buf *out) {
    int r = oc_buf_printf(out, "\nExamples:\n");

    while (*lines != 0 && r == OC_OK) {
        size_t n = strcspn(lines, "\n");

        r = oc_buf_printf(out, "  $ %.*s\n", (int)n, lines);
        lines += n + strspn(lines + n, "\n");
    }
    return r;
}

int oc_opts_help(const struct oc_opts *o, const char *command, struct oc_buf *out) {
    const struct oc_opt_table *t = o->table;
    int r = oc_buf_printf(out, "Usage: %s %s\n", t->program, t->usage);

    if (r == OC_OK && t->about != NULL) {
        r = oc_buf_printf(out, "\n");
        r = r == OC_OK ? wrap(out, t->about, 0) : r;
    }
    if (r == OC_OK && t->common != NULL) {
        r = help_common(o, out);
    }
    r = r == OC_OK ? help_flags(o, command, false, out) : r;
    r = r == OC_OK ? help_flags(o, command, true, out) : r;
    return r == OC_OK && t->examples != NULL ? help_examples(t->examples, out) : r;
}
