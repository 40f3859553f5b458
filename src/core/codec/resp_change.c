/* The arguments of the Redis commands on one key. Errors are those of Valkey. */
#include "core/codec/resp_change.h"

#include "base/check.h"
#include "base/text.h"
#include "core/codec/resp_script.h"

#define OTHER_ARGUMENTS "UNSUPPORTED OCache runs this script only with its framework's arguments"
#define IS(arg, word)   oc_text_is(arg, OC_SPAN_LIT(word))

/* ---- arguments ---- */

/* How a time is given. */
enum form { NO_TIME, EX, PX, EXAT, PXAT, KEEPTTL, PERSIST };

struct change_request {
    enum oc_resp_command command;
    struct oc_resp_args args;
    enum form form;
    struct oc_span time;
};

static bool takes_time(enum form form) {
    return form == EX || form == PX || form == EXAT || form == PXAT;
}

static int parse_time(const struct change_request *rq, uint64_t now_ms, bool positive,
                      struct oc_lifetime *ret, struct oc_error *err) {
    bool relative = rq->form == EX || rq->form == PX;
    bool in_seconds = rq->form == EX || rq->form == EXAT;
    int64_t number, ms, at_ms;

    if (!oc_number_parse_integer(rq->time, &number)) {
        return oc_error_set(err, OC_E_INVALID, OC_RESP_NOT_INTEGER);
    }
    if ((positive && number <= 0) || __builtin_mul_overflow(number, in_seconds ? 1000 : 1, &ms) ||
        __builtin_add_overflow(ms, relative ? now_ms : 0, &at_ms)) {
        return oc_error_set(err, OC_E_INVALID, "ERR invalid expire time in '%s' command",
                            oc_resp_command_name(rq->command));
    }
    *ret = (struct oc_lifetime){relative ? OC_LIFETIME_FOR : OC_LIFETIME_UNTIL, ms};
    return 0;
}

static enum form form_of(struct oc_span option, bool set) {
    if (IS(option, "ex")) {
        return EX;
    }
    if (IS(option, "px")) {
        return PX;
    }
    if (IS(option, "exat")) {
        return EXAT;
    }
    if (IS(option, "pxat")) {
        return PXAT;
    }
    if (set && IS(option, "keepttl")) {
        return KEEPTTL;
    }
    if (!set && IS(option, "persist")) {
        return PERSIST;
    }
    return NO_TIME;
}

/* Of SET and GETEX. An option may be repeated. */
static int parse_options(struct change_request *rq, struct oc_change *change,
                         struct oc_error *err) {
    bool set = rq->command == OC_RESP_SET;

    while (rq->args.left > 0) {
        struct oc_span option = oc_resp_next(&rq->args);
        enum form form = form_of(option, set);

        if (form != NO_TIME && (rq->form == NO_TIME || rq->form == form) &&
            (!takes_time(form) || rq->args.left > 0)) {
            rq->form = form;
            if (takes_time(form)) {
                rq->time = oc_resp_next(&rq->args);
            }
        } else if (set && IS(option, "nx") && (change->only & ~OC_ONLY_NX) == 0) {
            change->only = OC_ONLY_NX;
        } else if (set && IS(option, "xx") && (change->only & ~OC_ONLY_XX) == 0) {
            change->only = OC_ONLY_XX;
        } else if (set && IS(option, "ifeq") && change->only == 0 && rq->args.left > 0) {
            change->only = OC_ONLY_EQ;
            change->equals = oc_resp_next(&rq->args);
        } else if (set && IS(option, "get")) {
            change->get = true;
        } else {
            return oc_error_set(err, OC_E_INVALID, OC_RESP_SYNTAX);
        }
    }
    return 0;
}

/* Of EXPIRE and its variants. */
static int parse_conditions(struct oc_resp_args args, uint8_t *only, struct oc_error *err) {
    static const struct {
        const char *name;
        uint8_t flag;
    } conditions[] = {
        {"nx", OC_ONLY_NX}, {"xx", OC_ONLY_XX}, {"gt", OC_ONLY_GT}, {"lt", OC_ONLY_LT}};

    while (args.left > 0) {
        struct oc_span option = oc_resp_next(&args);
        unsigned i = 0;

        while (i < OC_ARRAY_LEN(conditions) &&
               !oc_text_is(option, oc_span_str(conditions[i].name))) {
            i++;
        }
        if (i == OC_ARRAY_LEN(conditions)) {
            return oc_error_set(err, OC_E_INVALID, "ERR Unsupported option %.*s",
                                option.len < 64 ? (int)option.len : 64, (const char *)option.p);
        }
        *only |= conditions[i].flag;
    }
    if ((*only & OC_ONLY_NX) != 0 && *only != OC_ONLY_NX) {
        return oc_error_set(err, OC_E_INVALID,
                            "ERR NX and XX, GT or LT options at the same time are not compatible");
    }
    if ((*only & OC_ONLY_GT) != 0 && (*only & OC_ONLY_LT) != 0) {
        return oc_error_set(err, OC_E_INVALID,
                            "ERR GT and LT options at the same time are not compatible");
    }
    return 0;
}

static int parse_counter(struct change_request *rq, struct oc_change *change,
                         struct oc_error *err) {
    bool down = rq->command == OC_RESP_DECR || rq->command == OC_RESP_DECRBY;
    struct oc_span by = rq->args.left > 0 ? oc_resp_next(&rq->args) : OC_SPAN_LIT("1");

    rq->form = KEEPTTL;
    if (rq->command == OC_RESP_INCRBYFLOAT) {
        change->action = OC_CHANGE_ADD_FLOAT;
        if (!oc_number_parse_float(by, &change->by_float)) {
            return oc_error_set(err, OC_E_INVALID, OC_NOT_FLOAT);
        }
        return 0;
    }
    change->action = OC_CHANGE_ADD;
    if (!oc_number_parse_integer(by, &change->by)) {
        return oc_error_set(err, OC_E_INVALID, OC_RESP_NOT_INTEGER);
    }
    if (down && __builtin_sub_overflow(0, change->by, &change->by)) {
        return oc_error_set(err, OC_E_INVALID, "ERR decrement would overflow");
    }
    return 0;
}

/* All but the time. */
static int parse_command(struct change_request *rq, struct oc_change *change,
                         struct oc_error *err) {
    switch (rq->command) {
    case OC_RESP_SET:
        return parse_options(rq, change, err);
    case OC_RESP_MSET:
        return 0;
    case OC_RESP_DEL:
    case OC_RESP_UNLINK:
        change->action = OC_CHANGE_DELETE;
        return 0;
    case OC_RESP_DELIFEQ:
        change->action = OC_CHANGE_DELETE;
        change->only = OC_ONLY_EQ;
        change->equals = oc_resp_next(&rq->args);
        return 0;
    case OC_RESP_SETNX:
        change->only = OC_ONLY_NX;
        return 0;
    case OC_RESP_SETEX:
    case OC_RESP_PSETEX:
        rq->form = rq->command == OC_RESP_SETEX ? EX : PX;
        rq->time = oc_resp_next(&rq->args);
        return 0;
    case OC_RESP_GETSET:
    case OC_RESP_GETDEL:
        change->action = rq->command == OC_RESP_GETSET ? OC_CHANGE_PUT : OC_CHANGE_DELETE;
        change->get = true;
        return 0;
    case OC_RESP_GETEX:
        change->action = rq->args.left > 0 ? OC_CHANGE_EXPIRE : OC_CHANGE_READ;
        change->get = true;
        return parse_options(rq, change, err);
    case OC_RESP_PERSIST:
        change->action = OC_CHANGE_EXPIRE;
        rq->form = PERSIST;
        return 0;
    case OC_RESP_EXPIRE:
    case OC_RESP_PEXPIRE:
        rq->form = rq->command == OC_RESP_EXPIRE ? EX : PX;
        break;
    case OC_RESP_EXPIREAT:
    case OC_RESP_PEXPIREAT:
        rq->form = rq->command == OC_RESP_EXPIREAT ? EXAT : PXAT;
        break;
    default:
        return parse_counter(rq, change, err);
    }
    change->action = OC_CHANGE_EXPIRE;
    rq->time = oc_resp_next(&rq->args);
    return parse_conditions(rq->args, &change->only, err);
}

static enum oc_resp_form reply_form(enum oc_resp_command command, const struct oc_change *change) {
    if (change->get) {
        return OC_RESP_OLD_VALUE;
    }
    if (command == OC_RESP_PERSIST) {
        return OC_RESP_OLD_STAT;
    }
    switch (change->action) {
    case OC_CHANGE_PUT:
        return command == OC_RESP_SETNX ? OC_RESP_ONE_OR_ZERO : OC_RESP_OK_OR_NULL;
    case OC_CHANGE_ADD:
        return OC_RESP_NUMBER_OR_NULL;
    case OC_CHANGE_ADD_FLOAT:
        return OC_RESP_NEW_VALUE;
    default:
        return OC_RESP_ONE_OR_ZERO;
    }
}

static int parse_write(struct change_request rq, uint64_t now_ms, struct oc_resp_change *ret,
                       struct oc_error *err) {
    struct oc_change change = {0};
    int rc = parse_command(&rq, &change, err);

    if (rq.form == KEEPTTL) {
        change.lifetime.kind = OC_LIFETIME_KEEP;
    } else if (rq.form == PERSIST) {
        change.lifetime.kind = OC_LIFETIME_NEVER;
    } else if (rc == 0 && rq.form != NO_TIME) {
        rc = parse_time(&rq, now_ms, change.action == OC_CHANGE_PUT || change.get, &change.lifetime,
                        err);
    }
    if (rc == 0) {
        *ret = (struct oc_resp_change){.change = change, .form = reply_form(rq.command, &change)};
    }
    return rc;
}

int oc_resp_change_parse_options(enum oc_resp_command command, struct oc_resp_args args,
                                 uint64_t now_ms, struct oc_resp_change *ret,
                                 struct oc_error *err) {
    struct oc_resp_change read = {.change.action = OC_CHANGE_READ, .form = OC_RESP_OLD_STAT};

    switch (command) {
    case OC_RESP_GET:
    case OC_RESP_MGET:
        read.change.get = true;
        read.form = OC_RESP_OLD_VALUE;
        break;
    case OC_RESP_GETRANGE:
        if (!oc_number_parse_integer(oc_resp_next(&args), &read.start) ||
            !oc_number_parse_integer(oc_resp_next(&args), &read.end)) {
            return oc_error_set(err, OC_E_INVALID, OC_RESP_NOT_INTEGER);
        }
        read.change.get = true;
        read.form = OC_RESP_OLD_RANGE;
        break;
    case OC_RESP_TYPE:
        read.form = OC_RESP_OLD_TYPE;
        break;
    case OC_RESP_EXPIRETIME:
    case OC_RESP_PEXPIRETIME:
        read.change.action = OC_CHANGE_READ_END;
        break;
    case OC_RESP_EXISTS:
    case OC_RESP_TOUCH:
    case OC_RESP_STRLEN:
    case OC_RESP_TTL:
    case OC_RESP_PTTL:
        break;
    default:
        return parse_write((struct change_request){.command = command, .args = args}, now_ms, ret,
                           err);
    }
    *ret = read;
    return 0;
}

/* ---- scripts ---- */

/* A new TTL for a lock that the client still holds. Only a lock with a TTL can be extended. */
static int parse_renewal(struct oc_resp_args args, uint64_t now_ms, struct oc_resp_change *to,
                         struct oc_error *err) {
    struct oc_change change = {
        .action = OC_CHANGE_EXPIRE, .only = OC_ONLY_EQ, .equals = oc_resp_next(&args)};
    const struct change_request rq = {
        .command = OC_RESP_PEXPIRE, .form = PX, .time = oc_resp_next(&args)};
    int rc = parse_time(&rq, now_ms, false, &change.lifetime, err);

    if (args.left > 0) {
        change.only |= OC_ONLY_XX;
        if (IS(oc_resp_next(&args), "0")) {
            change.lifetime.kind = OC_LIFETIME_MORE;
        }
    }
    *to = (struct oc_resp_change){.change = change, .form = OC_RESP_ONE_OR_ZERO};
    return rc;
}

/* `args` are those after the key. */
static int parse_script_arguments(enum oc_resp_script_kind kind, struct oc_resp_args args,
                                  uint64_t now_ms, struct oc_resp_change *to,
                                  struct oc_error *err) {
    struct oc_span value = OC_SPAN_EMPTY;
    int rc;

    if (kind == OC_SCRIPT_DELIFEQ && args.left == 1) {
        rc = oc_resp_change_parse_options(OC_RESP_DELIFEQ, args, now_ms, to, err);
    } else if (kind == OC_SCRIPT_INCRBY && args.left == 1) {
        rc = oc_resp_change_parse_options(OC_RESP_INCRBY, args, now_ms, to, err);
    } else if (kind == OC_SCRIPT_INCRBY_IF_PRESENT && args.left == 1) {
        rc = oc_resp_change_parse_options(OC_RESP_INCRBY, args, now_ms, to, err);
        to->change.only = OC_ONLY_XX;
    } else if (kind == OC_SCRIPT_SETEX_IF_ABSENT && args.left == 2) {
        value = oc_resp_next(&args);
        rc = oc_resp_change_parse_options(OC_RESP_SETEX, args, now_ms, to, err);
        to->change.only = OC_ONLY_NX;
    } else if ((kind == OC_SCRIPT_REACQUIRE && args.left == 2) ||
               (kind == OC_SCRIPT_EXTEND && args.left == 3)) {
        rc = parse_renewal(args, now_ms, to, err);
    } else if ((kind == OC_SCRIPT_REACQUIRE_IF_POSITIVE && args.left == 2) ||
               (kind == OC_SCRIPT_EXTEND_IF_POSITIVE && args.left == 3)) {
        rc = parse_renewal(args, now_ms, to, err);
        to->change.ignores_past = true;
    } else if (kind == OC_SCRIPT_SET_IFEQ && (args.left == 2 || args.left == 4)) {
        value = oc_resp_next(&args);
        struct oc_span expected = oc_resp_next(&args);

        rc = oc_resp_change_parse_options(OC_RESP_SET, args, now_ms, to, err);
        if (to->change.only != 0 || to->change.get) {
            return oc_error_set(err, OC_E_UNIMPLEMENTED, OTHER_ARGUMENTS);
        }
        to->change.only = OC_ONLY_EQ;
        to->change.equals = expected;
        to->form = OC_RESP_OK_OR_ZERO;
    } else {
        return oc_error_set(err, OC_E_UNIMPLEMENTED, OTHER_ARGUMENTS);
    }
    to->change.value = value;
    return rc;
}

static int parse_script(enum oc_resp_command command, struct oc_resp_args args, uint64_t now_ms,
                        struct oc_resp_change *ret, struct oc_error *err) {
    struct oc_span name = oc_resp_next(&args);
    struct oc_span key_count = oc_resp_next(&args);
    struct oc_span key = oc_resp_next(&args);
    const struct oc_resp_script *script =
        command == OC_RESP_EVAL ? oc_resp_script_find_text(name) : oc_resp_script_find(name);
    struct oc_resp_change parsed = {0};

    if (script == NULL) {
        return oc_error_set(err, OC_E_UNIMPLEMENTED, OC_RESP_UNKNOWN_SCRIPT);
    }
    if (!IS(key_count, "1")) {
        return oc_error_set(err, OC_E_UNIMPLEMENTED, OTHER_ARGUMENTS);
    }
    int rc = parse_script_arguments(script->kind, args, now_ms, &parsed, err);

    if (rc == 0) {
        *ret = parsed;
        ret->key = key;
    }
    return rc;
}

/* ---- commands ---- */

bool oc_resp_is_change(enum oc_resp_command command) {
    if (command == OC_RESP_EVAL || command == OC_RESP_EVALSHA) {
        return true;
    }
    return command != OC_RESP_WATCH && oc_resp_command_keys(command) != OC_RESP_KEYS_NONE;
}

int oc_resp_change_parse(enum oc_resp_command command, struct oc_resp_args args, uint64_t now_ms,
                         struct oc_resp_change *ret, struct oc_error *err) {
    if (command == OC_RESP_EVAL || command == OC_RESP_EVALSHA) {
        return parse_script(command, args, now_ms, ret, err);
    }
    struct oc_span key = oc_resp_next(&args), value = OC_SPAN_EMPTY;

    if (command == OC_RESP_SETEX || command == OC_RESP_PSETEX) {
        struct oc_resp_args rest = args;

        (void)oc_resp_next(&rest); /* the time, which stays in `args` */
        value = oc_resp_next(&rest);
    } else if (command == OC_RESP_SET || command == OC_RESP_SETNX || command == OC_RESP_GETSET ||
               command == OC_RESP_MSET) {
        value = oc_resp_next(&args);
    }
    int rc = oc_resp_change_parse_options(command, args, now_ms, ret, err);

    if (rc == 0) {
        ret->key = key;
        ret->change.value = value;
    }
    return rc;
}

/* ---- replies ---- */

static int64_t time_reply(const struct oc_key_state *key, int64_t end_ms, uint64_t since_ms,
                          int64_t unit_ms) {
    if (key->version == 0) {
        return -2;
    }
    if (end_ms == OC_LIFETIME_NO_END) {
        return -1;
    }
    if (end_ms <= (int64_t)since_ms) { /* it has expired since it was read */
        return 0;
    }
    return (end_ms - (int64_t)since_ms + unit_ms / 2) / unit_ms;
}

int64_t oc_resp_stat_number(enum oc_resp_command command, const struct oc_key_state *key,
                            uint64_t now_ms) {
    int64_t end_ms = oc_lifetime_end_ms(key->lifetime, now_ms);

    switch (command) {
    case OC_RESP_STRLEN:
        return (int64_t)key->value.len;
    case OC_RESP_TTL:
        return time_reply(key, end_ms, now_ms, 1000);
    case OC_RESP_PTTL:
        return time_reply(key, end_ms, now_ms, 1);
    case OC_RESP_EXPIRETIME:
        return time_reply(key, end_ms, 0, 1000);
    case OC_RESP_PEXPIRETIME:
        return time_reply(key, end_ms, 0, 1);
    case OC_RESP_PERSIST:
        return end_ms != OC_LIFETIME_NO_END ? 1 : 0;
    default:
        return key->version != 0 ? 1 : 0;
    }
}
