/* No Lua runs. But some scripts of cache frameworks do what one command does, and are recognized by
 * their SHA-1 digest, which is also their name in EVALSHA. */
#ifndef OC_CODEC_RESP_SCRIPT_H
#define OC_CODEC_RESP_SCRIPT_H

#include "base/span.h"

#define OC_RESP_UNKNOWN_SCRIPT                                                                     \
    "UNSUPPORTED OCache runs no Lua, and knows only a few scripts of cache frameworks"

/* Each takes one key, and the arguments in the comment. */
enum oc_resp_script_kind {
    OC_SCRIPT_INCRBY,            /* increment */
    OC_SCRIPT_INCRBY_IF_PRESENT, /* increment */
    OC_SCRIPT_DELIFEQ,           /* expected value */
    OC_SCRIPT_SET_IFEQ,          /* value, expected value, and optionally EX or PX with a time */
    OC_SCRIPT_SETEX_IF_ABSENT,   /* value, seconds */
    OC_SCRIPT_REACQUIRE,         /* expected value, milliseconds */
    OC_SCRIPT_EXTEND,            /* the same, and "0" to add them to the present TTL */
    /* The same two, but a TTL that is not positive leaves the lock as it is. */
    OC_SCRIPT_REACQUIRE_IF_POSITIVE,
    OC_SCRIPT_EXTEND_IF_POSITIVE,
};

struct oc_resp_script {
    const char *digest; /* in lowercase hexadecimal */
    enum oc_resp_script_kind kind;
};

/* NULL: it is not known. */
const struct oc_resp_script *oc_resp_script_find(struct oc_span digest);
const struct oc_resp_script *oc_resp_script_find_text(struct oc_span text);

#endif
