/* The table of commands, and the checks that they share. */
#include "object/resp/commands.h"

#include <inttypes.h>

#define OPTIONS_MAX 256u /* arguments of a command that takes no list of keys */

enum needs {
    NEEDS_NOTHING,
    NEEDS_LOGIN,
    NEEDS_STORE, /* and a login */
    NEEDS_WRITE, /* and the store */
};

static const struct {
    oc_resp_handler *run;
    enum needs needs;
    bool alone; /* it waits until all earlier commands are done */
} commands[OC_RESP_UNKNOWN] = {
    [OC_RESP_GET] = {oc_resp_get, NEEDS_STORE, false},
    [OC_RESP_MGET] = {oc_resp_mget, NEEDS_STORE, false},
    [OC_RESP_GETRANGE] = {oc_resp_getrange, NEEDS_STORE, false},
    [OC_RESP_EXISTS] = {oc_resp_stat, NEEDS_STORE, false},
    [OC_RESP_TOUCH] = {oc_resp_stat, NEEDS_STORE, false},
    [OC_RESP_STRLEN] = {oc_resp_stat, NEEDS_STORE, false},
    [OC_RESP_TTL] = {oc_resp_stat, NEEDS_STORE, false},
    [OC_RESP_PTTL] = {oc_resp_stat, NEEDS_STORE, false},
    [OC_RESP_EXPIRETIME] = {oc_resp_stat, NEEDS_STORE, false},
    [OC_RESP_PEXPIRETIME] = {oc_resp_stat, NEEDS_STORE, false},
    [OC_RESP_TYPE] = {oc_resp_stat, NEEDS_STORE, false},
    [OC_RESP_SET] = {oc_resp_write, NEEDS_WRITE, false},
    [OC_RESP_SETNX] = {oc_resp_write, NEEDS_WRITE, false},
    [OC_RESP_SETEX] = {oc_resp_write, NEEDS_WRITE, false},
    [OC_RESP_PSETEX] = {oc_resp_write, NEEDS_WRITE, false},
    [OC_RESP_GETSET] = {oc_resp_write, NEEDS_WRITE, false},
    [OC_RESP_MSET] = {oc_resp_mset, NEEDS_WRITE, false},
    [OC_RESP_DEL] = {oc_resp_del, NEEDS_WRITE, false},
    [OC_RESP_UNLINK] = {oc_resp_del, NEEDS_WRITE, false},
    [OC_RESP_INCR] = {oc_resp_write, NEEDS_WRITE, false},
    [OC_RESP_INCRBY] = {oc_resp_write, NEEDS_WRITE, false},
    [OC_RESP_DECR] = {oc_resp_write, NEEDS_WRITE, false},
    [OC_RESP_DECRBY] = {oc_resp_write, NEEDS_WRITE, false},
    [OC_RESP_INCRBYFLOAT] = {oc_resp_write, NEEDS_WRITE, false},
    [OC_RESP_GETEX] = {oc_resp_write, NEEDS_WRITE, false},
    [OC_RESP_GETDEL] = {oc_resp_write, NEEDS_WRITE, false},
    [OC_RESP_EXPIRE] = {oc_resp_write, NEEDS_WRITE, false},
    [OC_RESP_PEXPIRE] = {oc_resp_write, NEEDS_WRITE, false},
    [OC_RESP_EXPIREAT] = {oc_resp_write, NEEDS_WRITE, false},
    [OC_RESP_PEXPIREAT] = {oc_resp_write, NEEDS_WRITE, false},
    [OC_RESP_PERSIST] = {oc_resp_write, NEEDS_WRITE, false},
    [OC_RESP_EVAL] = {oc_resp_write, NEEDS_WRITE, false},
    [OC_RESP_EVALSHA] = {oc_resp_write, NEEDS_WRITE, false},
    [OC_RESP_DELIFEQ] = {oc_resp_write, NEEDS_WRITE, false},
    [OC_RESP_SCRIPT] = {oc_resp_script, NEEDS_LOGIN, false},
    [OC_RESP_WATCH] = {oc_resp_watch, NEEDS_STORE, true},
    [OC_RESP_UNWATCH] = {oc_resp_unwatch, NEEDS_LOGIN, false},
    [OC_RESP_FLUSHDB] = {oc_resp_flush, NEEDS_WRITE, true},
    [OC_RESP_FLUSHALL] = {oc_resp_flush, NEEDS_WRITE, true},
    [OC_RESP_KEYS] = {oc_resp_keys, NEEDS_STORE, true},
    [OC_RESP_SCAN] = {oc_resp_scan, NEEDS_STORE, true},
    [OC_RESP_DBSIZE] = {oc_resp_dbsize, NEEDS_STORE, true},
    [OC_RESP_PING] = {oc_resp_ping, NEEDS_STORE, false}, /* health checks wait for PONG */
    [OC_RESP_HELLO] = {oc_resp_hello, NEEDS_NOTHING, true},
    [OC_RESP_AUTH] = {oc_resp_auth, NEEDS_NOTHING, true},
    [OC_RESP_QUIT] = {oc_resp_quit, NEEDS_NOTHING, false},
    [OC_RESP_CLIENT] = {oc_resp_client, NEEDS_LOGIN, false},
    [OC_RESP_SELECT] = {oc_resp_select, NEEDS_LOGIN, false},
    [OC_RESP_ECHO] = {oc_resp_echo, NEEDS_LOGIN, false},
    [OC_RESP_INFO] = {oc_resp_info, NEEDS_LOGIN, true},
    [OC_RESP_COMMAND] = {oc_resp_command, NEEDS_LOGIN, false},
    [OC_RESP_CONFIG] = {oc_resp_config, NEEDS_LOGIN, false},
    [OC_RESP_CLUSTER] = {oc_resp_cluster, NEEDS_LOGIN, false},
    [OC_RESP_MULTI] = {oc_resp_multi, NEEDS_LOGIN, false},
    [OC_RESP_EXEC] = {oc_resp_multi, NEEDS_LOGIN, false},
    [OC_RESP_DISCARD] = {oc_resp_multi, NEEDS_LOGIN, false},
};

enum oc_resp_outcome oc_resp_refuse_arity(struct oc_resp_conn *c) {
    return oc_resp_refuse(c, "ERR wrong number of arguments for '%s' command",
                          oc_resp_command_name(c->command));
}

static bool fits_arity(enum oc_resp_command command, uint32_t count) {
    int arity = oc_resp_command_arity(command);

    if (arity < 0) {
        return count >= (uint32_t)-arity;
    }
    return count == (uint32_t)arity;
}

static enum oc_resp_outcome check_command(struct oc_resp_conn *c, struct oc_span name,
                                          uint32_t count) {
    if (c->command == OC_RESP_UNKNOWN) {
        oc_resp_count_refusal(c, name, OC_SPAN_EMPTY);
        /* phpredis turns a reply that begins with ERR into `false`, which looks like a miss. */
        return oc_resp_refuse(c, "%s unknown command '%.*s', see COMMAND LIST for what OCache has",
                              oc_resp_command_is_unsupported(name) ? "UNSUPPORTED" : "ERR",
                              OC_RESP_QUOTE(name));
    }
    enum needs needs = commands[c->command].needs;

    if (!fits_arity(c->command, count)) {
        return oc_resp_refuse_arity(c);
    }
    if (count > OPTIONS_MAX && oc_resp_command_step(c->command) == 0) {
        bool script = c->command == OC_RESP_EVAL || c->command == OC_RESP_EVALSHA;

        return oc_resp_refuse(c, "%s '%s' takes at most %u arguments",
                              script ? "UNSUPPORTED" : "ERR", oc_resp_command_name(c->command),
                              OPTIONS_MAX - 1);
    }
    if (needs != NEEDS_NOTHING && !oc_resp_authenticated(c)) {
        return oc_resp_refuse(c, "NOAUTH Authentication required.");
    }
    if (c->command == OC_RESP_WATCH && c->transaction.state != OC_RESP_TX_NONE) {
        return oc_resp_refuse(c, "ERR Command 'watch' not allowed inside a transaction");
    }
    if (needs != NEEDS_STORE && needs != NEEDS_WRITE) {
        return OC_RESP_PASSED;
    }
    const char *closed = oc_svc_closed_for_calls(c->svc);

    if (closed == NULL) {
        return OC_RESP_PASSED;
    }
    if (oc_svc_get_phase(c->svc) == OC_SVC_LOADING) {
        return oc_resp_refuse(c, "LOADING %s", closed);
    }
    return oc_resp_refuse(c, "ERR %s", closed);
}

enum oc_resp_outcome oc_resp_admit(struct oc_resp_conn *c, struct oc_span name, uint32_t count) {
    c->command = oc_resp_command_find(name);
    /* A queued command was counted and checked. It runs also while the node stops. */
    if (c->transaction.state == OC_RESP_TX_RUNNING) {
        c->admitted = true;
        return OC_RESP_PASSED;
    }
    oc_metrics_inc(c->svc->metrics, OC_SVC_X_resp_commands, c->command);
    oc_resp_check_login(c);
    if (check_command(c, name, count) == OC_RESP_REFUSED) {
        if (c->command == OC_RESP_WATCH) {
            c->watch.state = OC_RESP_WATCH_REFUSED;
        }
        return OC_RESP_REFUSED;
    }
    c->admitted = true;
    return OC_RESP_PASSED;
}

/* A read whose reply nobody will get. */
static bool is_pointless(const struct oc_resp_conn *c) {
    return c->client == OC_RESP_CLIENT_GONE && commands[c->command].needs == NEEDS_STORE &&
           c->command != OC_RESP_WATCH && c->transaction.state == OC_RESP_TX_NONE;
}

enum oc_resp_outcome oc_resp_execute(struct oc_resp_conn *c, struct oc_resp_args args) {
    struct oc_span name = oc_resp_next(&args);

    if (!c->admitted) {
        if (!oc_resp_may_start(c)) {
            return OC_RESP_WAITS;
        }
        if (oc_resp_admit(c, name, args.left + 1) == OC_RESP_REFUSED) {
            return OC_RESP_REFUSED;
        }
        if (is_pointless(c)) {
            return OC_RESP_SERVED;
        }
    }
    if (c->transaction.state == OC_RESP_TX_RUNNING && oc_resp_command_step(c->command) == 0) {
        enum oc_resp_outcome outcome = oc_resp_groups_step(c, args, true);

        if (outcome != OC_RESP_PASSED) {
            return outcome;
        }
    }
    if (commands[c->command].alone && c->first != NULL) {
        return OC_RESP_WAITS;
    }
    return commands[c->command].run(c, args);
}

/* ---- keys ---- */

static enum oc_resp_outcome check_scope(struct oc_resp_conn *c, struct oc_span key,
                                        const char *what) {
    const struct oc_grant *grant = oc_resp_grant(c);

    if (grant == NULL || c->transaction.state == OC_RESP_TX_RUNNING) {
        return OC_RESP_PASSED;
    }
    bool writes = commands[c->command].needs == NEEDS_WRITE;

    if (oc_grant_has(grant, writes ? OC_RIGHT_WRITE : OC_RIGHT_READ) &&
        oc_grant_covers(grant, key)) {
        return OC_RESP_PASSED;
    }
    oc_svc_count(c->svc, OC_SVC_X_auth_denied, 1);
    return oc_resp_refuse(c, "NOPERM this token may not %s %s '%.*s'", writes ? "write" : "read",
                          what, OC_RESP_QUOTE(key));
}

enum oc_resp_outcome oc_resp_check_prefix(struct oc_resp_conn *c, struct oc_span prefix) {
    return check_scope(c, prefix.len > 0 ? prefix : OC_SPAN_LIT(""), "all keys that begin with");
}

enum oc_resp_outcome oc_resp_take_key(struct oc_resp_conn *c, struct oc_span *key) {
    if (c->login != NULL && check_scope(c, *key, "the key") == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    *key = oc_resp_name(c, *key);
    if (key->len > 0) {
        return OC_RESP_PASSED;
    }
    return oc_resp_refuse(c, "ERR the key is too long: at most 65535 bytes of UTF-8 in database 0, "
                             "65516 in the others, or 32000 of any kind");
}

static bool is_over_limit(const struct oc_resp_conn *c, uint64_t len) {
    return c->svc->cfg.max_value_bytes != 0 && len > c->svc->cfg.max_value_bytes;
}

/* In a cluster, the disk that counts may be another node's. */
bool oc_resp_value_fits(const struct oc_resp_conn *c, uint64_t len) {
    return !is_over_limit(c, len) &&
           (len <= OC_CHUNK_BYTES || c->svc->cluster || oc_objects_fits(c->svc->cfg.objects, len));
}

enum oc_resp_outcome oc_resp_check_value(struct oc_resp_conn *c, uint64_t len) {
    if (is_over_limit(c, len)) {
        return oc_resp_refuse(c, "ERR RESOURCE_EXHAUSTED: " OC_SVC_TOO_LARGE " (%" PRIu64 " bytes)",
                              c->svc->cfg.max_value_bytes);
    }
    if (oc_resp_value_fits(c, len)) {
        return OC_RESP_PASSED;
    }
    return oc_resp_refuse(c, "ERR RESOURCE_EXHAUSTED: the value is larger than the disk limit");
}

/* Where an earlier call has stopped. */
static struct oc_resp_args resumed(const struct oc_resp_conn *c, struct oc_resp_args args) {
    if (c->resume_left == 0) {
        return args;
    }
    return (struct oc_resp_args){args.p + c->resume_at, c->resume_left};
}

static enum oc_resp_outcome check_key(struct oc_resp_conn *c, struct oc_span key) {
    if (key.len > OC_RESP_KEY_FITS) { /* only its stored name shows whether it is too long */
        return oc_resp_take_key(c, &key);
    }
    return check_scope(c, key, "the key");
}

enum oc_resp_outcome oc_resp_check_keys(struct oc_resp_conn *c, struct oc_resp_args all) {
    enum oc_resp_key_layout keys = oc_resp_command_keys(c->command);
    bool flush = c->command == OC_RESP_FLUSHDB || c->command == OC_RESP_FLUSHALL;

    if (c->checked || c->transaction.state == OC_RESP_TX_RUNNING) {
        c->checked = true;
        return OC_RESP_PASSED;
    }
    if (flush && oc_resp_check_prefix(c, OC_SPAN_EMPTY) == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    if (keys == OC_RESP_KEYS_NONE) {
        all.left = 0;
    } else if (keys == OC_RESP_KEYS_FIRST) {
        all.left = 1;
    }
    for (struct oc_resp_args args = resumed(c, all); args.left > 0;) {
        if (oc_resp_must_yield(c)) {
            c->resume_at = (size_t)(args.p - all.p);
            c->resume_left = args.left;
            return OC_RESP_WAITS;
        }
        struct oc_span key = oc_resp_next(&args);

        if (c->command == OC_RESP_MSET &&
            oc_resp_check_value(c, oc_resp_next(&args).len) == OC_RESP_REFUSED) {
            return OC_RESP_REFUSED;
        }
        if (check_key(c, key) == OC_RESP_REFUSED) {
            return OC_RESP_REFUSED;
        }
    }
    c->checked = true;
    c->resume_left = 0;
    return OC_RESP_PASSED;
}

static enum oc_resp_outcome start_key(struct oc_resp_conn *c, struct oc_resp_args *args,
                                      oc_resp_key_handler *start) {
    if (c->transaction.state != OC_RESP_TX_RUNNING) {
        return start(c, args);
    }
    struct oc_resp_args rest = oc_resp_after_key(c->command, *args);
    enum oc_resp_outcome outcome = oc_resp_groups_step(c, *args, rest.left == 0);

    if (outcome == OC_RESP_PASSED) {
        return start(c, args);
    }
    *args = rest;
    return outcome;
}

enum oc_resp_outcome oc_resp_each_key(struct oc_resp_conn *c, struct oc_resp_args args,
                                      oc_resp_key_handler *start) {
    const uint8_t *first = args.p;

    for (args = resumed(c, args); args.left > 0;) {
        c->resume_at = (size_t)(args.p - first);
        c->resume_left = args.left;
        if (c->state == OC_RESP_CLOSED || oc_resp_must_yield(c)) {
            return OC_RESP_WAITS;
        }
        if (start_key(c, &args, start) == OC_RESP_WAITS) {
            return OC_RESP_WAITS;
        }
    }
    return OC_RESP_SERVED;
}
