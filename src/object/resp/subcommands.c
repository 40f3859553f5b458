/* The checks of subcommands, which a transaction makes before it queues one. */
#include "core/codec/resp_script.h"
#include "object/resp/commands.h"

struct subcommand {
    const char *name;
    enum oc_resp_command command;
    uint32_t least, most; /* arguments after the name */
    uint32_t max_bytes;   /* of each; 0: no limit */
};

static const struct subcommand subcommands[] = {
    {"id", OC_RESP_CLIENT, 0, 0, 0},
    {"getname", OC_RESP_CLIENT, 0, 0, 0},
    {"setname", OC_RESP_CLIENT, 1, 1, OC_RESP_NAME_MAX},
    {"setinfo", OC_RESP_CLIENT, 2, 2, 0},
    {"count", OC_RESP_COMMAND, 0, 0, 0},
    {"list", OC_RESP_COMMAND, 0, 0, 0},
    {"get", OC_RESP_CONFIG, 1, UINT32_MAX, OC_RESP_GLOB_MAX},
    {"load", OC_RESP_SCRIPT, 1, 1, 0},
    {"exists", OC_RESP_SCRIPT, 1, UINT32_MAX, 0},
};

static enum oc_resp_outcome check_arguments(struct oc_resp_conn *c, const struct subcommand *sub,
                                            struct oc_resp_args args) {
    const char *command = oc_resp_command_name(c->command);
    bool loads = sub->command == OC_RESP_SCRIPT && strcmp(sub->name, "load") == 0;

    if (args.left < sub->least || args.left > sub->most) {
        return oc_resp_refuse(c, "ERR wrong number of arguments for '%s|%s' command", command,
                              sub->name);
    }
    while (args.left > 0) {
        struct oc_span arg = oc_resp_next(&args);

        if (sub->max_bytes != 0 && arg.len > sub->max_bytes) {
            return oc_resp_refuse(c, "ERR an argument of '%s|%s' is too long: at most %u bytes",
                                  command, sub->name, sub->max_bytes);
        }
        if (loads && oc_resp_script_find_text(arg) == NULL) {
            return oc_resp_refuse(c, OC_RESP_UNKNOWN_SCRIPT);
        }
    }
    return OC_RESP_PASSED;
}

enum oc_resp_outcome oc_resp_check_subcommand(struct oc_resp_conn *c, struct oc_resp_args args) {
    bool has_subcommands = false;

    if (args.left == 0) {
        return OC_RESP_PASSED;
    }
    struct oc_span name = oc_resp_next(&args);

    for (size_t i = 0; i < OC_ARRAY_LEN(subcommands); i++) {
        if (subcommands[i].command != c->command) {
            continue;
        }
        if (oc_text_is(name, oc_span_str(subcommands[i].name))) {
            return check_arguments(c, &subcommands[i], args);
        }
        has_subcommands = true;
    }
    if (!has_subcommands) {
        return OC_RESP_PASSED;
    }
    if (c->command != OC_RESP_SCRIPT) { /* oc_resp_refuse counts that */
        oc_resp_count_refusal(c, oc_span_str(oc_resp_command_name(c->command)), name);
    }
    /* After this error for COMMAND DOCS, valkey-cli uses its own help texts. */
    return oc_resp_refuse(c, "%s unknown subcommand '%.*s' of '%s'",
                          c->command == OC_RESP_SCRIPT ? "UNSUPPORTED" : "ERR", OC_RESP_QUOTE(name),
                          oc_resp_command_name(c->command));
}
