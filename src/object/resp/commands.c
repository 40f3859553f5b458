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

bool oc_resp_refuse_arity(struct oc_resp_conn *c) {
    return oc_resp_refuse(c, "ERR wrong number of arguments for '%s' command",
                          oc_resp_command_name(c->command));
}

/* True: the command was refused. */
static bool refuse(struct oc_resp_conn *c, struct oc_span name, uint32_t count) {
    int arity = oc_resp_command_arity(c->command);

    if (c->command == OC_RESP_UNKNOWN) {
        /* phpredis turns a reply that begins with ERR into `false`, which looks like a miss. */
        return oc_resp_refuse(c, "%s unknown command '%.*s', see COMMAND LIST for what OCache has",
                              oc_resp_command_is_unsupported(name) ? "UNSUPPORTED" : "ERR",
                              OC_RESP_QUOTE(name));
    }
    enum needs needs = commands[c->command].needs;

    if (arity > 0 ? count != (uint32_t)arity : count < (uint32_t)-arity) {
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
    const char *closed = needs >= NEEDS_STORE ? oc_svc_closed_for_calls(c->svc) : NULL;

    return closed != NULL &&
           oc_resp_refuse(c, "%s %s",
                          oc_svc_get_phase(c->svc) == OC_SVC_LOADING ? "LOADING" : "ERR", closed);
}

bool oc_resp_admit(struct oc_resp_conn *c, struct oc_span name, uint32_t count) {
    c->command = oc_resp_command_find(name);
    /* A queued command was counted and checked. It runs also while the node stops. */
    if (c->transaction.state == OC_RESP_TX_RUNNING) {
        c->admitted = true;
        return true;
    }
    oc_metrics_inc(c->svc->metrics, OC_SVC_X_resp_commands, c->command);
    oc_resp_check_login(c);
    c->admitted = !refuse(c, name, count);
    if (!c->admitted && c->command == OC_RESP_WATCH) {
        c->watch.state = OC_RESP_WATCH_REFUSED;
    }
    return c->admitted;
}

/* A read whose reply nobody will get. */
static bool is_pointless(const struct oc_resp_conn *c) {
    return c->client == OC_RESP_CLIENT_GONE && commands[c->command].needs == NEEDS_STORE &&
           c->command != OC_RESP_WATCH && c->transaction.state == OC_RESP_TX_NONE;
}

bool oc_resp_execute(struct oc_resp_conn *c, struct oc_resp_args args) {
    struct oc_span name = oc_resp_next(&args);

    if (!c->admitted) {
        if (!oc_resp_may_start(c)) {
            return false;
        }
        if (!oc_resp_admit(c, name, args.left + 1) || is_pointless(c)) {
            return true;
        }
    }
    if (c->transaction.state == OC_RESP_TX_RUNNING && oc_resp_command_step(c->command) == 0) {
        enum oc_resp_grouping grouping = oc_resp_groups_step(c, args, true);

        if (grouping != OC_RESP_UNGROUPED) {
            return grouping == OC_RESP_GROUP_ANSWERED;
        }
    }
    return !(commands[c->command].alone && c->first != NULL) && commands[c->command].run(c, args) &&
           !c->yielded;
}

/* ---- keys ---- */

/* False: the command was refused. */
static bool check_scope(struct oc_resp_conn *c, struct oc_span key, const char *what) {
    const struct oc_grant *grant = oc_resp_grant(c);
    bool writes = grant != NULL && commands[c->command].needs == NEEDS_WRITE;

    if (grant == NULL || c->transaction.state == OC_RESP_TX_RUNNING ||
        (oc_grant_has(grant, writes ? OC_RIGHT_WRITE : OC_RIGHT_READ) &&
         oc_grant_covers(grant, key))) {
        return true;
    }
    oc_svc_count(c->svc, OC_SVC_X_auth_denied, 1);
    return !oc_resp_refuse(c, "NOPERM this token may not %s %s '%.*s'", writes ? "write" : "read",
                           what, OC_RESP_QUOTE(key));
}

bool oc_resp_check_prefix(struct oc_resp_conn *c, struct oc_span prefix) {
    return check_scope(c, prefix.len > 0 ? prefix : OC_SPAN_LIT(""), "all keys that begin with");
}

bool oc_resp_take_key(struct oc_resp_conn *c, struct oc_span *key) {
    if (c->login != NULL && !check_scope(c, *key, "the key")) {
        return false;
    }
    *key = oc_resp_name(c, *key);
    return key->len > 0 ||
           !oc_resp_refuse(c,
                           "ERR the key is too long: at most 65535 bytes of UTF-8 in database 0, "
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

bool oc_resp_check_value(struct oc_resp_conn *c, uint64_t len) {
    if (is_over_limit(c, len)) {
        return !oc_resp_refuse(c,
                               "ERR RESOURCE_EXHAUSTED: " OC_SVC_TOO_LARGE " (%" PRIu64 " bytes)",
                               c->svc->cfg.max_value_bytes);
    }
    return oc_resp_value_fits(c, len) ||
           !oc_resp_refuse(c, "ERR RESOURCE_EXHAUSTED: the value is larger than the disk limit");
}

/* Where an earlier call has stopped. */
static struct oc_resp_args resumed(const struct oc_resp_conn *c, struct oc_resp_args args) {
    return c->resume_left > 0 ? (struct oc_resp_args){args.p + c->resume_at, c->resume_left} : args;
}

bool oc_resp_check_keys(struct oc_resp_conn *c, struct oc_resp_args all) {
    unsigned step = oc_resp_command_step(c->command);
    bool flush = c->command == OC_RESP_FLUSHDB || c->command == OC_RESP_FLUSHALL;

    if (c->checked || c->transaction.state == OC_RESP_TX_RUNNING) {
        c->checked = true;
        return true;
    }
    if (flush && !oc_resp_check_prefix(c, OC_SPAN_EMPTY)) {
        return false;
    }
    all.left = step > 0 ? all.left : c->command < OC_RESP_SCAN;
    for (struct oc_resp_args args = resumed(c, all); args.left > 0;) {
        if (oc_resp_must_yield(c)) {
            c->resume_at = (size_t)(args.p - all.p);
            c->resume_left = args.left;
            return false;
        }
        struct oc_span key = oc_resp_next(&args);

        if (c->command == OC_RESP_MSET && !oc_resp_check_value(c, oc_resp_next(&args).len)) {
            return false;
        }
        if (key.len > OC_RESP_KEY_FITS ? !oc_resp_take_key(c, &key)
                                       : !check_scope(c, key, "the key")) {
            return false;
        }
    }
    c->checked = true;
    c->resume_left = 0;
    return true;
}

static bool start_key(struct oc_resp_conn *c, struct oc_resp_args *args,
                      bool (*start)(struct oc_resp_conn *c, struct oc_resp_args *args)) {
    if (c->transaction.state != OC_RESP_TX_RUNNING) {
        return start(c, args);
    }
    struct oc_resp_args rest = oc_resp_after_key(c->command, *args);
    enum oc_resp_grouping grouping = oc_resp_groups_step(c, *args, rest.left == 0);

    if (grouping == OC_RESP_UNGROUPED) {
        return start(c, args);
    }
    *args = rest;
    return grouping == OC_RESP_GROUP_ANSWERED;
}

bool oc_resp_each_key(struct oc_resp_conn *c, struct oc_resp_args args,
                      bool (*start)(struct oc_resp_conn *c, struct oc_resp_args *args)) {
    const uint8_t *first = args.p;

    for (args = resumed(c, args); args.left > 0;) {
        c->resume_at = (size_t)(args.p - first);
        c->resume_left = args.left;
        if (c->state == OC_RESP_CLOSED || oc_resp_must_yield(c) || !start_key(c, &args, start)) {
            return false;
        }
    }
    return true;
}
