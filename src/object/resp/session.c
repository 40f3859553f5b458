/* The commands that concern the connection itself. */
#include <stdlib.h>

#include "object/resp/commands.h"

#define ECHO_PIECE_BYTES ((size_t)128 << 10)

static enum oc_resp_outcome reply_ok(struct oc_resp_conn *c) {
    oc_resp_put(oc_resp_reply(c), "+OK\r\n");
    return OC_RESP_SERVED;
}

/* ---- tokens ---- */

void oc_resp_logout(struct oc_resp_conn *c) {
    if (c->login != NULL) {
        explicit_bzero(c->login->token, sizeof c->login->token);
        free(OC_TAKE(c->login));
        c->anonymous_ns = c->active_ns;
    }
}

void oc_resp_check_login(struct oc_resp_conn *c) {
    struct oc_resp_login *login = c->login;

    if (login == NULL) {
        return;
    }
    uint64_t generation = oc_auth_generation(c->svc->cfg.auth);

    if (login->generation == generation) {
        return;
    }
    struct oc_grant before = login->grant;

    login->generation = generation;
    if (!oc_auth_grant(c->svc->cfg.auth, oc_span(login->token, login->token_len), &login->grant)) {
        oc_resp_logout(c);
        return;
    }
    before.token_count = login->grant.token_count;
    if (c->transaction.state == OC_RESP_TX_OPEN &&
        memcmp(&before, &login->grant, sizeof before) != 0) {
        c->transaction.state = OC_RESP_TX_FAILED; /* it was checked against the old scope */
    }
}

/* After a refusal, an earlier login stays. */
static enum oc_resp_outcome log_in(struct oc_resp_conn *c, struct oc_span token) {
    struct oc_auth *auth = c->svc->cfg.auth;
    uint64_t generation = oc_auth_generation(auth);
    struct oc_grant grant;

    if (!oc_auth_grant(auth, token, &grant) || token.len > OC_AUTH_TOKEN_MAX) {
        return oc_resp_refuse(c, "WRONGPASS invalid username-password pair or user is disabled.");
    }
    if (!oc_tcp_claim(c->tcp, grant.token_id, grant.token_count)) {
        c->state = OC_RESP_FINISHING;
        return oc_resp_refuse(c, "ERR max number of clients reached: " OC_TCP_NO_SHARE);
    }
    if (c->holder.count == 0) {
        c->holder = oc_holder(grant.token_id, grant.token_count);
        oc_share_add(&c->w->server->shares, c->holder, c->charged);
    }
    if (c->login == NULL) {
        c->login = malloc(sizeof *c->login);
    }
    if (c->login == NULL) {
        return oc_resp_refuse(c, "ERR %s", oc_svc_no_memory);
    }
    c->login->grant = grant;
    c->login->generation = generation;
    c->login->token_len = token.len;
    memcpy(c->login->token, token.p, token.len);
    return OC_RESP_PASSED;
}

enum oc_resp_outcome oc_resp_auth(struct oc_resp_conn *c, struct oc_resp_args args) {
    if (args.left > 2) {
        return oc_resp_refuse(c, OC_RESP_SYNTAX);
    }
    if (c->svc->cfg.auth == NULL) {
        if (args.left == 2) {
            return reply_ok(c);
        }
        return oc_resp_refuse(c, "ERR AUTH <password> called without any password "
                                 "configured: this node has no -auth-token-file");
    }
    if (args.left == 2) {
        (void)oc_resp_next(&args); /* tokens have no user name */
    }
    if (log_in(c, oc_resp_next(&args)) == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    return reply_ok(c);
}

/* ---- HELLO and CLIENT ---- */

static enum oc_resp_outcome set_name(struct oc_resp_conn *c, struct oc_span name) {
    for (size_t i = 0; i < name.len && i < OC_RESP_NAME_MAX; i++) {
        if (name.p[i] <= ' ' || name.p[i] > '~') {
            return oc_resp_refuse(
                c, "ERR Client names cannot contain spaces, newlines or special characters.");
        }
    }
    if (name.len > OC_RESP_NAME_MAX) {
        return oc_resp_refuse(c, "ERR a client name has at most %u bytes", OC_RESP_NAME_MAX);
    }
    free(c->name);
    c->name = name.len > 0 ? strndup((const char *)name.p, name.len) : NULL;
    return OC_RESP_PASSED;
}

static void put_pair(struct oc_resp_out *out, const char *name, const char *value) {
    oc_resp_put_bulk(out, oc_span_str(name));
    oc_resp_put_bulk(out, oc_span_str(value));
}

static void reply_hello(struct oc_resp_conn *c) {
    struct oc_resp_out *out = oc_resp_reply(c);

    oc_resp_put_map(out, c->resp3, 7);
    put_pair(out, "server", "ocache");
    put_pair(out, "version", OC_RESP_REDIS_VERSION);
    oc_resp_put_bulk(out, OC_SPAN_LIT("proto"));
    oc_resp_put_number(out, ':', c->resp3 ? 3 : 2);
    oc_resp_put_bulk(out, OC_SPAN_LIT("id"));
    oc_resp_put_number(out, ':', (int64_t)c->id);
    put_pair(out, "mode", "standalone"); /* also in a cluster: clients need not route */
    put_pair(out, "role", "master");
    oc_resp_put_bulk(out, OC_SPAN_LIT("modules"));
    oc_resp_put_number(out, '*', 0);
}

enum oc_resp_outcome oc_resp_hello(struct oc_resp_conn *c, struct oc_resp_args args) {
    struct oc_span token = OC_SPAN_EMPTY, name = OC_SPAN_EMPTY;
    int64_t version = c->resp3 ? 3 : 2;

    if (args.left > 0 && !oc_number_parse_integer(oc_resp_next(&args), &version)) {
        return oc_resp_refuse(c, "ERR Protocol version is not an integer or out of range");
    }
    if (version != 2 && version != 3) {
        return oc_resp_refuse(c, "NOPROTO unsupported protocol version");
    }
    while (args.left > 0) {
        struct oc_span option = oc_resp_next(&args);

        if (oc_resp_is(option, "auth") && args.left >= 2) {
            (void)oc_resp_next(&args); /* tokens have no user name */
            token = oc_resp_next(&args);
        } else if (oc_resp_is(option, "setname") && args.left >= 1) {
            name = oc_resp_next(&args);
        } else {
            return oc_resp_refuse(c, "ERR Syntax error in HELLO option '%.*s'",
                                  OC_RESP_QUOTE(option));
        }
    }
    if (token.p != NULL && c->svc->cfg.auth != NULL && log_in(c, token) == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    if (!oc_resp_authenticated(c)) {
        return oc_resp_refuse(c, "NOAUTH HELLO must be called with the client already "
                                 "authenticated, or as HELLO <proto> AUTH default <token>");
    }
    if (name.p != NULL && set_name(c, name) == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    c->resp3 = version == 3;
    reply_hello(c);
    return OC_RESP_SERVED;
}

enum oc_resp_outcome oc_resp_client(struct oc_resp_conn *c, struct oc_resp_args args) {
    if (oc_resp_check_subcommand(c, args) == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    struct oc_span what = oc_resp_next(&args);

    if (oc_resp_is(what, "setinfo")) {
        return reply_ok(c);
    }
    if (oc_resp_is(what, "setname")) {
        if (set_name(c, oc_resp_next(&args)) == OC_RESP_REFUSED) {
            return OC_RESP_REFUSED;
        }
        return reply_ok(c);
    }
    if (oc_resp_is(what, "id")) {
        oc_resp_put_number(oc_resp_reply(c), ':', (int64_t)c->id);
    } else if (c->name != NULL) {
        oc_resp_put_bulk(oc_resp_reply(c), oc_span_str(c->name));
    } else {
        oc_resp_put_null(oc_resp_reply(c), c->resp3);
    }
    return OC_RESP_SERVED;
}

/* ---- the rest ---- */

enum oc_resp_outcome oc_resp_select(struct oc_resp_conn *c, struct oc_resp_args args) {
    int64_t index;

    if (!oc_number_parse_integer(oc_resp_next(&args), &index)) {
        return oc_resp_refuse(c, OC_RESP_NOT_INTEGER);
    }
    if (index < 0 || index >= OC_RESP_DATABASES) {
        return oc_resp_refuse(c, "ERR DB index is out of range");
    }
    c->db = (unsigned)index;
    return reply_ok(c);
}

enum oc_resp_outcome oc_resp_echo(struct oc_resp_conn *c, struct oc_resp_args args) {
    struct oc_span text = oc_resp_next(&args);

    if (c->first != NULL) { /* it writes to the connection's own queue, piece by piece */
        return OC_RESP_WAITS;
    }
    if (c->resume_left == 0) {
        oc_resp_put_number(&c->out, '$', (int64_t)text.len);
        c->resume_at = 0;
        c->resume_left = 1;
    }
    for (; text.len - c->resume_at > ECHO_PIECE_BYTES; c->resume_at += ECHO_PIECE_BYTES) {
        if (!oc_resp_may_start(c) || oc_resp_must_yield(c)) {
            return OC_RESP_WAITS;
        }
        oc_resp_put_bytes(&c->out, oc_span_part(text, c->resume_at, ECHO_PIECE_BYTES));
    }
    oc_resp_put_bytes(&c->out, oc_span_part(text, c->resume_at, text.len - c->resume_at));
    oc_resp_put(&c->out, "\r\n");
    return OC_RESP_SERVED;
}

enum oc_resp_outcome oc_resp_ping(struct oc_resp_conn *c, struct oc_resp_args args) {
    bool begun = c->resume_left > 0 || c->transaction.state == OC_RESP_TX_RUNNING;

    if (!begun && !c->w->server->cfg.takes_traffic(c->svc)) {
        return oc_resp_refuse(c, "LOADING this node is not ready: /ready/traffic has the reason");
    }
    if (args.left > 1) {
        return oc_resp_refuse_arity(c);
    }
    if (args.left == 1) {
        return oc_resp_echo(c, args);
    }
    oc_resp_put(oc_resp_reply(c), "+PONG\r\n");
    return OC_RESP_SERVED;
}

enum oc_resp_outcome oc_resp_quit(struct oc_resp_conn *c, struct oc_resp_args args) {
    (void)args; /* ignored, as by Redis */
    c->state = OC_RESP_FINISHING;
    return reply_ok(c);
}
