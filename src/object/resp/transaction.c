/* MULTI, EXEC and DISCARD. Commands are checked and copied into a queue. EXEC stays at the start of
 * the input while they run, each after the one before has taken effect. Commands that share a key
 * take effect together: see groups.c. */
#include "base/minmax.h"
#include "object/resp/commands.h"

#define QUEUE_MAX   ((size_t)64 << 20)
#define PIECE_BYTES ((size_t)128 << 10) /* copied at once */
#define OTHER_KEY   "UNSUPPORTED after WATCH, a transaction can use only the watched key"

/* In the queue, before a command's arguments. */
struct header {
    uint32_t count, bytes;
};

static void reset(struct oc_resp_conn *c, enum oc_resp_transaction_state state) {
    oc_resp_groups_done(c);
    oc_buf_done(&c->transaction.queue);
    c->transaction = (struct oc_resp_transaction){.state = state, .db = c->db};
}

void oc_resp_transaction_end(struct oc_resp_conn *c) {
    reset(c, OC_RESP_TX_NONE);
    oc_resp_watch_clear(c);
}

/* ---- queueing ---- */

/* Adds the header and makes room for the arguments. */
static enum oc_resp_outcome reserve_command(struct oc_resp_conn *c, struct oc_resp_args args,
                                            struct oc_resp_args after_name) {
    struct oc_resp_transaction *t = &c->transaction;
    struct oc_resp_args end = args;

    while (end.left > 0) {
        (void)oc_resp_next(&end); /* skips it */
    }
    size_t bytes = (size_t)(end.p - args.p);
    struct header header = {args.left, (uint32_t)bytes};

    if (t->count == OC_RESP_ARGS_MAX || t->queue.len + sizeof header + bytes > QUEUE_MAX) {
        return oc_resp_refuse(c, "ERR a transaction has at most 64 MiB and %u commands",
                              OC_RESP_ARGS_MAX);
    }
    if (!oc_resp_conn_reserve(c, &t->queue, sizeof header + bytes)) {
        return oc_resp_refuse(c, OC_RESP_NO_MEMORY);
    }
    memcpy(t->queue.data + t->queue.len, &header, sizeof header);
    t->at = t->queue.len + sizeof header;
    t->queue.len = t->at + bytes;
    t->count++;
    /* As in Valkey, an MSET that lacks a value fails only when it runs. */
    if (oc_resp_is_change(c->command) && (c->command != OC_RESP_MSET || after_name.left % 2 == 0)) {
        t->unseen =
            (struct oc_resp_args){t->queue.data + t->at + (after_name.p - args.p), after_name.left};
    }
    c->resume_at = 0;
    c->resume_left = 1;
    return OC_RESP_PASSED;
}

/* False: it has yielded. */
static bool copy(struct oc_resp_conn *c, struct oc_resp_args args) {
    struct oc_resp_transaction *t = &c->transaction;

    while (t->at < t->queue.len && !oc_resp_must_yield(c)) {
        size_t n = oc_min(t->queue.len - t->at, PIECE_BYTES);

        memcpy(t->queue.data + t->at, args.p + c->resume_at, n);
        t->at += n;
        c->resume_at += n;
    }
    return t->at == t->queue.len;
}

static enum oc_resp_outcome add_step(struct oc_resp_conn *c, struct oc_resp_args args) {
    uint64_t now_ms = oc_objects_time_ms(c->svc->cfg.objects);
    struct oc_resp_change asked;
    struct oc_error err;
    int rc = oc_resp_change_parse(c->command, args, now_ms, &asked, &err);

    if (rc == OC_E_INVALID) { /* as in Valkey, a bad argument is reported when the command runs */
        return OC_RESP_PASSED;
    }
    if (rc != 0) {
        return oc_resp_refuse(c, "%s", err.msg);
    }
    struct oc_span name = asked.key;

    if (oc_resp_take_key(c, &name) == OC_RESP_REFUSED ||
        oc_resp_check_value(c, asked.change.value.len) == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    if (c->watch.state != OC_RESP_WATCH_NONE &&
        !oc_resp_is_watched(c, c->transaction.db, asked.key)) {
        return oc_resp_refuse(c, OTHER_KEY);
    }
    rc = oc_resp_groups_add(c, args, &asked);
    if (rc == OC_E_UNIMPLEMENTED) {
        return oc_resp_refuse(c, "UNSUPPORTED a transaction cannot use a key that it writes both "
                                 "before and after SCAN, KEYS or DBSIZE");
    }
    if (rc != 0) {
        return oc_resp_refuse(c, OC_RESP_NO_MEMORY);
    }
    return OC_RESP_PASSED;
}

/* It may wait. */
static enum oc_resp_outcome add_steps(struct oc_resp_conn *c, struct oc_resp_args args) {
    struct oc_resp_transaction *t = &c->transaction;
    int64_t db;

    for (; t->unseen.left > 0; t->unseen = oc_resp_after_key(c->command, t->unseen)) {
        if (oc_resp_must_yield(c)) {
            return OC_RESP_WAITS;
        }
        if (add_step(c, t->unseen) == OC_RESP_REFUSED) {
            return OC_RESP_REFUSED;
        }
    }
    if (c->command == OC_RESP_SELECT && oc_number_parse_integer(oc_resp_next(&args), &db) &&
        db >= 0 && db < OC_RESP_DATABASES) {
        t->db = (unsigned)db;
    }
    bool lists =
        c->command == OC_RESP_SCAN || c->command == OC_RESP_KEYS || c->command == OC_RESP_DBSIZE;

    if (!lists && c->command != OC_RESP_FLUSHDB && c->command != OC_RESP_FLUSHALL) {
        return OC_RESP_PASSED;
    }
    if (c->watch.state != OC_RESP_WATCH_NONE) {
        return oc_resp_refuse(c, OTHER_KEY);
    }
    oc_resp_groups_split(c, lists); /* it must see the commands before it, and none after it */
    if (lists) {
        return oc_resp_check_scan(c, args);
    }
    return OC_RESP_PASSED;
}

/* `all` has the command's name, and `args` follow it. It may wait. */
static enum oc_resp_outcome check_and_copy(struct oc_resp_conn *c, struct oc_resp_args all,
                                           struct oc_resp_args args) {
    if (oc_resp_check_subcommand(c, args) == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    enum oc_resp_outcome outcome = oc_resp_check_keys(c, args);

    if (outcome != OC_RESP_PASSED) {
        return outcome;
    }
    if (c->transaction.state != OC_RESP_TX_OPEN) {
        return OC_RESP_PASSED; /* EXEC will be refused, so nothing is kept */
    }
    if (c->resume_left == 0 && reserve_command(c, all, args) == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    if (!copy(c, all)) {
        return OC_RESP_WAITS;
    }
    return add_steps(c, args);
}

static enum oc_resp_outcome enqueue(struct oc_resp_conn *c, struct oc_resp_args all,
                                    struct oc_resp_args args) {
    unsigned selected = c->db;

    c->db = c->transaction.db; /* the limit of a key's length depends on it */
    enum oc_resp_outcome outcome = check_and_copy(c, all, args);

    c->db = selected;
    if (outcome == OC_RESP_PASSED) {
        oc_resp_put(oc_resp_reply(c), "+QUEUED\r\n");
        return OC_RESP_SERVED;
    }
    if (outcome == OC_RESP_REFUSED) {
        reset(c, OC_RESP_TX_FAILED);
    }
    return outcome;
}

/* ---- running ---- */

static enum oc_resp_outcome run_queue(struct oc_resp_conn *c) {
    struct oc_resp_transaction *t = &c->transaction;

    while (t->at < t->queue.len) {
        const uint8_t *p = t->queue.data + t->at;
        struct header header;

        memcpy(&header, p, sizeof header);
        /* A node that stops runs different keys concurrently, so that it finishes in time. */
        bool waits = !c->admitted && c->first != NULL && (t->at == 0 || !c->w->draining);

        if (c->state != OC_RESP_OPEN || c->out.failed || waits || oc_resp_must_yield(c)) {
            return OC_RESP_WAITS;
        }
        struct oc_resp_args args = {p + sizeof header, header.count};

        if (oc_resp_execute(c, args) == OC_RESP_WAITS) {
            return OC_RESP_WAITS;
        }
        oc_resp_next_command(c);
        t->at += sizeof header + header.bytes;
    }
    reset(c, OC_RESP_TX_NONE);
    return OC_RESP_SERVED;
}

enum oc_resp_outcome oc_resp_transact(struct oc_resp_conn *c, struct oc_resp_args all) {
    struct oc_resp_args args = all;
    struct oc_span name = oc_resp_next(&args);

    if (c->transaction.state == OC_RESP_TX_RUNNING) {
        return run_queue(c);
    }
    if (!c->admitted && !oc_resp_may_start(c)) {
        return OC_RESP_WAITS;
    }
    if (!c->admitted && oc_resp_admit(c, name, all.left) == OC_RESP_REFUSED) {
        if (c->command == OC_RESP_EXEC) {
            oc_resp_transaction_end(c);
        } else {
            reset(c, OC_RESP_TX_FAILED);
        }
        return OC_RESP_REFUSED;
    }
    if (c->command == OC_RESP_MULTI) {
        reset(c, OC_RESP_TX_FAILED);
        return oc_resp_refuse(c, "ERR MULTI calls can not be nested");
    }
    if (c->command == OC_RESP_EXEC || c->command == OC_RESP_DISCARD || c->command == OC_RESP_QUIT) {
        return oc_resp_execute(c, all);
    }
    return enqueue(c, all, args);
}

static enum oc_resp_outcome exec(struct oc_resp_conn *c) {
    const char *error = "";
    int rc = 0;

    if (c->watch.state != OC_RESP_WATCH_NONE && c->first != NULL) {
        return OC_RESP_WAITS; /* earlier commands may still change the key */
    }
    if (c->watch.state == OC_RESP_WATCH_SET) {
        rc = oc_resp_groups_run_watched(c, &error);
    } else if (c->watch.state == OC_RESP_WATCH_CHANGED) {
        rc = OC_E_PRECONDITION;
    }
    if (rc == OC_AGAIN) {
        return OC_RESP_WAITS;
    }
    if (rc == 0) {
        oc_resp_watch_clear(c);
        oc_resp_groups_announce(c);
        oc_resp_put_number(oc_resp_reply(c), '*', c->transaction.count);
        c->transaction.state = OC_RESP_TX_RUNNING;
        c->transaction.at = 0;
        oc_resp_next_command(c);
        return run_queue(c);
    }
    enum oc_resp_outcome outcome = OC_RESP_SERVED;

    if (rc == OC_E_PRECONDITION) {
        oc_resp_put_bytes(oc_resp_reply(c), oc_span_str(c->resp3 ? "_\r\n" : "*-1\r\n"));
    } else {
        outcome = oc_resp_refuse(c, "%s", error);
    }
    oc_resp_transaction_end(c);
    return outcome;
}

enum oc_resp_outcome oc_resp_multi(struct oc_resp_conn *c, struct oc_resp_args args) {
    (void)args; /* there are none */
    if (c->command == OC_RESP_MULTI) {
        reset(c, c->watch.state == OC_RESP_WATCH_REFUSED ? OC_RESP_TX_FAILED : OC_RESP_TX_OPEN);
    } else if (c->transaction.state == OC_RESP_TX_NONE) {
        return oc_resp_refuse(c, "ERR %s without MULTI",
                              c->command == OC_RESP_EXEC ? "EXEC" : "DISCARD");
    } else if (c->command == OC_RESP_DISCARD) {
        oc_resp_transaction_end(c);
    } else if (c->transaction.state == OC_RESP_TX_FAILED) {
        oc_resp_transaction_end(c);
        return oc_resp_refuse(c, "EXECABORT Transaction discarded because of previous errors.");
    } else {
        return exec(c);
    }
    oc_resp_put(oc_resp_reply(c), "+OK\r\n");
    return OC_RESP_SERVED;
}
