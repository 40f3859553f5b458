/* Options, expiry times and counters of the Redis commands that change one key. */
#include "core/codec/resp_change.h"

#include <errno.h>
#include <inttypes.h>
#include <locale.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/check.h"
#include "base/hash.h"
#include "base/text.h"

#define NOT_FLOAT     "ERR value is not a valid float"
#define IS(arg, word) oc_text_is(arg, OC_SPAN_LIT(word))

/* ---- floating point, with a dot in the locale of any program that embeds a node ---- */

static locale_t enter_c_locale(void) {
    locale_t c = newlocale(LC_ALL_MASK, "C", (locale_t)0);

    OC_CHECK(c != (locale_t)0); /* this one needs no memory */
    return uselocale(c);
}

static void leave_c_locale(locale_t before) {
    freelocale(uselocale(before));
}

static bool parse_float(struct oc_span text, long double *ret) {
    char copy[OC_RESP_FLOAT_BYTES], *end;

    if (text.len == 0 || text.len >= sizeof copy || text.p[0] <= ' ') {
        return false;
    }
    memcpy(copy, text.p, text.len);
    copy[text.len] = '\0';
    locale_t before = enter_c_locale();

    errno = 0;
    *ret = strtold(copy, &end);
    bool lost = errno == ERANGE && (isinf(*ret) || fpclassify(*ret) == FP_ZERO);

    leave_c_locale(before);
    return end == copy + text.len && !lost && !isnan(*ret);
}

/* With 17 decimals, less the zeros at the end. */
static struct oc_span format_float(long double number, uint8_t dst[OC_RESP_FLOAT_BYTES]) {
    locale_t before = enter_c_locale();
    int len = snprintf((char *)dst, OC_RESP_FLOAT_BYTES, "%.17Lf", number);

    leave_c_locale(before);
    OC_CHECK(len > 0 && len < (int)OC_RESP_FLOAT_BYTES);
    while (dst[len - 1] == '0') {
        len--;
    }
    struct oc_span text = oc_span(dst, (size_t)len - (dst[len - 1] == '.'));

    return oc_span_equal(text, OC_SPAN_LIT("-0")) ? oc_span(dst + 1, 1) : text;
}

/* ---- arguments ---- */

/* How a time is given. */
enum form { NO_TIME, EX, PX, EXAT, PXAT, KEEPTTL, PERSIST };

struct change_request {
    enum oc_resp_command command;
    struct oc_resp_args args;
    enum form form;
    struct oc_span time;
};

static int parse_time(const struct change_request *rq, uint64_t now_ms, bool positive,
                      struct oc_resp_expiry *ret, struct oc_error *err) {
    bool relative = rq->form == EX || rq->form == PX;
    int64_t number, ms, at_ms;

    if (!oc_resp_integer(rq->time, &number)) {
        return oc_error_set(err, OC_E_INVALID, OC_RESP_NOT_INTEGER);
    }
    if ((positive && number <= 0) ||
        __builtin_mul_overflow(number, rq->form == EX || rq->form == EXAT ? 1000 : 1, &ms) ||
        __builtin_add_overflow(ms, relative ? now_ms : 0, &at_ms)) {
        return oc_error_set(err, OC_E_INVALID, "ERR invalid expire time in '%s' command",
                            oc_resp_command_name(rq->command));
    }
    if (at_ms <= (int64_t)now_ms) {
        *ret = (struct oc_resp_expiry){OC_RESP_EXPIRY_PAST, 0};
        return 0;
    }
    int64_t seconds = (ms - 1) / 1000 + 1;

    *ret = relative ? (struct oc_resp_expiry){OC_RESP_EXPIRY_IN, seconds + 1}
                    : (struct oc_resp_expiry){OC_RESP_EXPIRY_AT,
                                              seconds < UINT32_MAX ? seconds : UINT32_MAX};
    return 0;
}

static enum form form_of(struct oc_span option, bool set) {
    if (IS(option, "ex") || IS(option, "px")) {
        return (option.p[0] | 0x20) == 'e' ? EX : PX;
    }
    if (IS(option, "exat") || IS(option, "pxat")) {
        return (option.p[0] | 0x20) == 'e' ? EXAT : PXAT;
    }
    if (set) {
        return IS(option, "keepttl") ? KEEPTTL : NO_TIME;
    }
    return IS(option, "persist") ? PERSIST : NO_TIME;
}

/* Of SET and GETEX. An option may be repeated. */
static int parse_options(struct change_request *rq, struct oc_resp_change *change,
                         struct oc_error *err) {
    bool set = rq->command == OC_RESP_SET;

    while (rq->args.left > 0) {
        struct oc_span option = oc_resp_next(&rq->args);
        enum form form = form_of(option, set);

        if (form != NO_TIME && (rq->form == NO_TIME || rq->form == form) &&
            (form >= KEEPTTL || rq->args.left > 0)) {
            rq->form = form;
            rq->time = form < KEEPTTL ? oc_resp_next(&rq->args) : OC_SPAN_EMPTY;
        } else if (set && IS(option, "nx") && change->only != OC_RESP_XX) {
            change->only = OC_RESP_NX;
        } else if (set && IS(option, "xx") && change->only != OC_RESP_NX) {
            change->only = OC_RESP_XX;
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
    static const char *const names[] = {"nx", "xx", "gt", "lt"};

    while (args.left > 0) {
        struct oc_span option = oc_resp_next(&args);
        unsigned i = 0;

        while (i < OC_ARRAY_LEN(names) && !oc_text_is(option, oc_span_str(names[i]))) {
            i++;
        }
        if (i == OC_ARRAY_LEN(names)) {
            return oc_error_set(err, OC_E_INVALID, "ERR Unsupported option %.*s",
                                option.len < 64 ? (int)option.len : 64, (const char *)option.p);
        }
        *only |= (uint8_t)(1u << i);
    }
    if ((*only & OC_RESP_NX) != 0 && *only != OC_RESP_NX) {
        return oc_error_set(err, OC_E_INVALID,
                            "ERR NX and XX, GT or LT options at the same time are not compatible");
    }
    if ((*only & OC_RESP_GT) != 0 && (*only & OC_RESP_LT) != 0) {
        return oc_error_set(err, OC_E_INVALID,
                            "ERR GT and LT options at the same time are not compatible");
    }
    return 0;
}

static int parse_counter(struct change_request *rq, struct oc_resp_change *change,
                         struct oc_error *err) {
    bool down = rq->command == OC_RESP_DECR || rq->command == OC_RESP_DECRBY;
    struct oc_span by = rq->args.left > 0 ? oc_resp_next(&rq->args) : OC_SPAN_LIT("1");

    rq->form = KEEPTTL;
    if (rq->command == OC_RESP_INCRBYFLOAT) {
        change->action = OC_RESP_DO_ADD_FLOAT;
        return parse_float(by, &change->by_float) ? 0 : oc_error_set(err, OC_E_INVALID, NOT_FLOAT);
    }
    change->action = OC_RESP_DO_ADD;
    if (!oc_resp_integer(by, &change->by)) {
        return oc_error_set(err, OC_E_INVALID, OC_RESP_NOT_INTEGER);
    }
    return down && __builtin_sub_overflow(0, change->by, &change->by)
               ? oc_error_set(err, OC_E_INVALID, "ERR decrement would overflow")
               : 0;
}

/* All but the time. */
static int parse_command(struct change_request *rq, struct oc_resp_change *change,
                         struct oc_error *err) {
    switch (rq->command) {
    case OC_RESP_SET:
        return parse_options(rq, change, err);
    case OC_RESP_SETNX:
        change->only = OC_RESP_NX;
        return 0;
    case OC_RESP_SETEX:
    case OC_RESP_PSETEX:
        rq->form = rq->command == OC_RESP_SETEX ? EX : PX;
        rq->time = oc_resp_next(&rq->args);
        return 0;
    case OC_RESP_GETSET:
    case OC_RESP_GETDEL:
        change->action = rq->command == OC_RESP_GETSET ? OC_RESP_DO_PUT : OC_RESP_DO_DELETE;
        change->get = true;
        return 0;
    case OC_RESP_GETEX:
        change->action = OC_RESP_DO_EXPIRE;
        change->get = true;
        rq->form = rq->args.left == 0 ? KEEPTTL : NO_TIME;
        return parse_options(rq, change, err);
    case OC_RESP_PERSIST:
        change->action = OC_RESP_DO_EXPIRE;
        change->only = OC_RESP_XX;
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
    change->action = OC_RESP_DO_EXPIRE;
    rq->time = oc_resp_next(&rq->args);
    return parse_conditions(rq->args, &change->only, err);
}

int oc_resp_change_parse(enum oc_resp_command command, struct oc_resp_args args, uint64_t now_ms,
                         struct oc_resp_change *ret, struct oc_error *err) {
    struct change_request rq = {.command = command, .args = args};
    struct oc_resp_change change = {0};
    int rc = parse_command(&rq, &change, err);

    if (rq.form >= KEEPTTL) {
        change.expiry.kind = rq.form == KEEPTTL ? OC_RESP_EXPIRY_KEEP : OC_RESP_EXPIRY_NEVER;
    } else if (rc == 0 && rq.form != NO_TIME) {
        rc = parse_time(&rq, now_ms, change.action == OC_RESP_DO_PUT || change.get, &change.expiry,
                        err);
    }
    if (rc == 0) {
        *ret = change;
    }
    return rc;
}

int oc_resp_change_parse_script(struct oc_resp_args args, struct oc_span *ret_key,
                                struct oc_resp_change *ret, struct oc_error *err) {
    /* Each text is the same from django-redis 4.12 to 7.0. */
    static const struct {
        size_t len;
        uint64_t hash;
        uint8_t only;
    } scripts[] = {{240, 0xbf989812af933aba, OC_RESP_XX}, {87, 0x4093b4d61d59d9a6, 0}};
    struct oc_span text = oc_resp_next(&args), key_count = oc_resp_next(&args);

    for (size_t i = 0; i < OC_ARRAY_LEN(scripts); i++) {
        if (text.len == scripts[i].len && oc_hash_key(text) == scripts[i].hash &&
            IS(key_count, "1") && args.left == 2) {
            struct oc_span key = oc_resp_next(&args);
            int rc = oc_resp_change_parse(OC_RESP_INCRBY, args, 0, ret, err);

            if (rc == 0) {
                *ret_key = key;
                ret->only = scripts[i].only;
            }
            return rc;
        }
    }
    return oc_error_set(
        err, OC_E_INVALID,
        "ERR OCache runs no Lua: EVAL takes only the scripts of django-redis's incr");
}

/* ---- plans ---- */

size_t oc_resp_change_room(const struct oc_resp_change *change) {
    return change->action == OC_RESP_DO_ADD         ? OC_RESP_INTEGER_BYTES
           : change->action == OC_RESP_DO_ADD_FLOAT ? OC_RESP_FLOAT_BYTES
                                                    : 0;
}

static const char *add(const struct oc_resp_change *change, const struct oc_resp_found *found,
                       struct oc_resp_plan *plan) {
    struct oc_span old = !found->present ? OC_SPAN_LIT("0")
                         : found->len < oc_resp_change_room(change)
                             ? oc_span(found->text, found->len)
                             : OC_SPAN_EMPTY;
    long double real;

    plan->action = OC_RESP_DO_PUT;
    if (change->action == OC_RESP_DO_ADD_FLOAT) {
        if (!parse_float(old, &real)) {
            return NOT_FLOAT;
        }
        if (!isfinite(real + change->by_float)) {
            return "ERR increment would produce NaN or Infinity";
        }
        plan->text = format_float(real + change->by_float, found->text);
        return NULL;
    }
    if (!oc_resp_integer(old, &plan->number)) {
        return OC_RESP_NOT_INTEGER;
    }
    if (__builtin_add_overflow(plan->number, change->by, &plan->number)) {
        return "ERR increment or decrement would overflow";
    }
    int len = snprintf((char *)found->text, OC_RESP_INTEGER_BYTES, "%" PRId64, plan->number);

    plan->text = oc_span(found->text, (size_t)len);
    return NULL;
}

/* A unix time for comparisons, in which "never" is the latest. */
static int64_t moment(struct oc_resp_expiry expiry, uint32_t now_s) {
    int64_t at = expiry.seconds + (expiry.kind == OC_RESP_EXPIRY_IN ? now_s : 0);

    return expiry.kind == OC_RESP_EXPIRY_NEVER ? INT64_MAX : at < UINT32_MAX ? at : UINT32_MAX;
}

const char *oc_resp_change_plan(const struct oc_resp_change *change,
                                const struct oc_resp_found *found, uint32_t now_s,
                                struct oc_resp_plan *ret) {
    struct oc_resp_expiry old = {!found->present            ? OC_RESP_EXPIRY_DEFAULT
                                 : found->expires_at_s == 0 ? OC_RESP_EXPIRY_NEVER
                                                            : OC_RESP_EXPIRY_AT,
                                 found->expires_at_s};
    bool put = change->action == OC_RESP_DO_PUT;

    *ret = (struct oc_resp_plan){
        .action = change->action,
        .expiry = change->expiry.kind == OC_RESP_EXPIRY_KEEP ? old : change->expiry,
        .number = 1,
    };
    if (oc_resp_change_room(change) > 0 && (found->present || change->only == 0)) {
        return add(change, found, ret);
    }
    int64_t before = moment(old, now_s), after = moment(ret->expiry, now_s);
    unsigned holds = (put ? found->present : found->expires_at_s != 0) ? OC_RESP_XX : OC_RESP_NX;

    holds |= after > before ? OC_RESP_GT : after < before ? OC_RESP_LT : 0;
    if ((change->only & ~holds) != 0 || (!put && !found->present)) {
        *ret = (struct oc_resp_plan){.action = OC_RESP_DO_NOTHING};
    } else if (ret->expiry.kind == OC_RESP_EXPIRY_PAST) {
        ret->action = found->present ? OC_RESP_DO_DELETE : OC_RESP_DO_NOTHING;
        ret->expiry.kind = OC_RESP_EXPIRY_DEFAULT;
    } else if (change->action == OC_RESP_DO_EXPIRE && after == before) {
        ret->action = OC_RESP_DO_NOTHING;
    }
    return NULL;
}
