/* The Redis commands that change one key: what their arguments ask for, and what that means for
 * the key as it is. Errors are those of Valkey, beginning with "ERR". */
#ifndef OC_CODEC_RESP_CHANGE_H
#define OC_CODEC_RESP_CHANGE_H

#include "base/err.h"
#include "core/codec/resp.h"

#define OC_RESP_SYNTAX      "ERR syntax error"
#define OC_RESP_NOT_INTEGER "ERR value is not an integer or out of range"
/* More than the text of any such number has. The largest long double has 4,933 digits. */
#define OC_RESP_INTEGER_BYTES 24u
#define OC_RESP_FLOAT_BYTES   5120u

/* In the store's whole seconds, rounded so that a value never expires early. */
struct oc_resp_expiry {
    enum oc_resp_expiry_kind {
        OC_RESP_EXPIRY_DEFAULT, /* none was given */
        OC_RESP_EXPIRY_IN,      /* `seconds` after the start of the current one */
        OC_RESP_EXPIRY_AT,      /* at the unix time `seconds`, which fits in 32 bits */
        OC_RESP_EXPIRY_NEVER,
        OC_RESP_EXPIRY_PAST,
        OC_RESP_EXPIRY_KEEP,
    } kind;
    int64_t seconds;
};

enum oc_resp_action {
    OC_RESP_DO_PUT,
    OC_RESP_DO_EXPIRE,
    OC_RESP_DO_DELETE,
    OC_RESP_DO_ADD,
    OC_RESP_DO_ADD_FLOAT,
    OC_RESP_DO_NOTHING,
};

/* NX and XX concern the key for a put or a counter, and else its expiry. */
enum { OC_RESP_NX = 1, OC_RESP_XX = 2, OC_RESP_GT = 4, OC_RESP_LT = 8 };

/* All zero is a SET without options. */
struct oc_resp_change {
    enum oc_resp_action action;
    uint8_t only; /* conditions */
    bool get;     /* the reply is the old value */
    struct oc_resp_expiry expiry;
    union {
        int64_t by;
        long double by_float;
    };
};

/* `args` are those after the key, without the value; their number suits the command's arity.
 * `now_ms` is the unix time. 0 or OC_E_INVALID. */
int oc_resp_change_parse(enum oc_resp_command command, struct oc_resp_args args, uint64_t now_ms,
                         struct oc_resp_change *ret, struct oc_error *err);

/* The same for EVAL, with all its arguments. No Lua runs, but the two scripts that django-redis
 * sends for `incr` are recognized and become an INCRBY. After an error for those, it would get and
 * set the value instead, and silently lose increments. */
int oc_resp_change_parse_script(struct oc_resp_args args, struct oc_span *ret_key,
                                struct oc_resp_change *ret, struct oc_error *err);

/* Bytes of the buffer for a counter's text; 0 for other changes. */
size_t oc_resp_change_room(const struct oc_resp_change *change);

/* A key, as it was read. */
struct oc_resp_found {
    bool present;
    uint32_t expires_at_s; /* 0: never */
    uint64_t len;
    uint8_t *text; /* of a counter: that buffer, which holds the value if it is shorter */
};

struct oc_resp_plan {
    enum oc_resp_action action;   /* PUT, EXPIRE, DELETE or NOTHING */
    struct oc_resp_expiry expiry; /* to write: neither PAST nor KEEP */
    int64_t number;               /* an integer's new value; else 1 if the conditions hold */
    struct oc_span text;          /* a counter's new value, which has replaced the old one */
};

/* `now_s` is the store's time. Returns an error, or NULL. */
const char *oc_resp_change_plan(const struct oc_resp_change *change,
                                const struct oc_resp_found *found, uint32_t now_s,
                                struct oc_resp_plan *ret);

#endif
