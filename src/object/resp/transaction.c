/* MULTI, EXEC and DISCARD. Commands are checked and copied into a queue. EXEC stays at the start of
 * the input while they run, each after the one before has taken effect. */
#include "object/resp/commands.h"

#define QUEUE_MAX   ((size_t)64 << 20)
#define PIECE_BYTES ((size_t)128 << 10) /* copied at once */

/* In the queue, before a command's arguments. */
struct header {
    uint32_t count, bytes;
};

static void reset(struct oc_resp_conn *c, enum oc_resp_transaction_state state) {
    oc_buf_done(&c->transaction.queue);
    c->transaction = (struct oc_resp_transaction){.state = state};
}

/* ---- queueing ---- */

/* Adds the header and makes room for the arguments. False: the command was refused. */
static bool reserve(struct oc_resp_conn *c, struct oc_resp_args args) {
    struct oc_resp_transaction *t = &c->transaction;
    struct oc_resp_args end = args;

    while (end.left > 0) {
        (void)oc_resp_next(&end); /* skips it */
    }
    size_t bytes = (size_t)(end.p - args.p);
    struct header header = {args.left, (uint32_t)bytes};

    if (t->count == OC_RESP_ARGS_MAX || t->queue.len + sizeof header + bytes > QUEUE_MAX) {
        return !oc_resp_refuse(c, "ERR a transaction has at most 64 MiB and %u commands",
                               OC_RESP_ARGS_MAX);
    }
    if (!oc_resp_conn_reserve(c, &t->queue, sizeof header + bytes)) {
        return !oc_resp_refuse(c, "ERR too many requests at once: -receive-memory is used up");
    }
    memcpy(t->queue.data + t->queue.len, &header, sizeof header);
    t->at = t->queue.len + sizeof header;
    t->queue.len = t->at + bytes;
    t->count++;
    c->resume_at = 0;
    c->resume_left = 1;
    return true;
}

/* False: it has yielded. */
static bool copy(struct oc_resp_conn *c, struct oc_resp_args args) {
    struct oc_resp_transaction *t = &c->transaction;

    while (t->at < t->queue.len && !oc_resp_must_yield(c)) {
        size_t n = t->queue.len - t->at < PIECE_BYTES ? t->queue.len - t->at : PIECE_BYTES;

        memcpy(t->queue.data + t->at, args.p + c->resume_at, n);
        t->at += n;
        c->resume_at += n;
    }
    return t->at == t->queue.len;
}

/* False: the command was refused. */
static bool check_subcommand(struct oc_resp_conn *c, struct oc_resp_args args) {
    struct oc_span what = args.left > 0 ? oc_resp_next(&args) : OC_SPAN_LIT("list");
    bool known = true;

    if (c->command == OC_RESP_CONFIG) {
        known = oc_resp_is(what, "get");
    } else if (c->command == OC_RESP_COMMAND) {
        known = oc_resp_is(what, "count") || oc_resp_is(what, "list");
    } else if (c->command == OC_RESP_CLIENT) {
        known = oc_resp_is(what, "id") || oc_resp_is(what, "getname") ||
                oc_resp_is(what, "setname") || oc_resp_is(what, "setinfo");
    }
    return known || !oc_resp_refuse(c, "ERR unknown subcommand '%.*s'", OC_RESP_QUOTE(what));
}

static bool enqueue(struct oc_resp_conn *c, struct oc_resp_args all, struct oc_resp_args args) {
    bool open = c->transaction.state == OC_RESP_TX_OPEN;

    if (!check_subcommand(c, args) || !oc_resp_check_keys(c, args) ||
        (open && c->resume_left == 0 && !reserve(c, all))) {
        if (!c->yielded) {
            reset(c, OC_RESP_TX_FAILED);
        }
        return !c->yielded;
    }
    if (open && !copy(c, all)) {
        return false;
    }
    oc_resp_put(oc_resp_reply(c), "+QUEUED\r\n");
    return true;
}

/* ---- running ---- */

static bool run_queue(struct oc_resp_conn *c) {
    struct oc_resp_transaction *t = &c->transaction;

    while (t->at < t->queue.len) {
        const uint8_t *p = t->queue.data + t->at;
        struct header header;

        memcpy(&header, p, sizeof header);
        if (c->state != OC_RESP_OPEN || c->out.failed || (!c->admitted && c->first != NULL) ||
            oc_resp_must_yield(c) ||
            !oc_resp_execute(c, (struct oc_resp_args){p + sizeof header, header.count})) {
            return false;
        }
        oc_resp_next_command(c);
        t->at += sizeof header + header.bytes;
    }
    reset(c, OC_RESP_TX_NONE);
    return true;
}

bool oc_resp_transact(struct oc_resp_conn *c, struct oc_resp_args all) {
    struct oc_resp_args args = all;
    struct oc_span name = oc_resp_next(&args);

    if (c->transaction.state == OC_RESP_TX_RUNNING) {
        return run_queue(c);
    }
    if (!c->admitted && !oc_resp_may_start(c)) {
        return false;
    }
    if (!c->admitted && !oc_resp_admit(c, name, all.left)) {
        reset(c, c->command == OC_RESP_EXEC ? OC_RESP_TX_NONE : OC_RESP_TX_FAILED);
        return true;
    }
    if (c->command == OC_RESP_MULTI) {
        reset(c, OC_RESP_TX_FAILED);
        return oc_resp_refuse(c, "ERR MULTI calls can not be nested");
    }
    return c->command == OC_RESP_EXEC || c->command == OC_RESP_DISCARD || c->command == OC_RESP_QUIT
               ? oc_resp_execute(c, all)
               : enqueue(c, all, args);
}

bool oc_resp_multi(struct oc_resp_conn *c, struct oc_resp_args args) {
    enum oc_resp_transaction_state state = c->transaction.state;

    (void)args; /* there are none */
    if (c->command != OC_RESP_MULTI && state == OC_RESP_TX_NONE) {
        return oc_resp_refuse(c, "ERR %s without MULTI",
                              c->command == OC_RESP_EXEC ? "EXEC" : "DISCARD");
    }
    if (c->command != OC_RESP_EXEC) {
        reset(c, c->command == OC_RESP_MULTI ? OC_RESP_TX_OPEN : OC_RESP_TX_NONE);
        oc_resp_put(oc_resp_reply(c), "+OK\r\n");
        return true;
    }
    if (state == OC_RESP_TX_FAILED) {
        reset(c, OC_RESP_TX_NONE);
        return oc_resp_refuse(c, "EXECABORT Transaction discarded because of previous errors.");
    }
    oc_resp_put_number(oc_resp_reply(c), '*', c->transaction.count);
    c->transaction.state = OC_RESP_TX_RUNNING;
    c->transaction.at = 0;
    oc_resp_next_command(c);
    return run_queue(c);
}
