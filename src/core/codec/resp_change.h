/* What a Redis command asks of one key, and the form of its reply. */
#ifndef OC_CODEC_RESP_CHANGE_H
#define OC_CODEC_RESP_CHANGE_H

#include "base/err.h"
#include "core/codec/resp.h"
#include "core/update/change.h"

#define OC_RESP_SYNTAX      "ERR syntax error"
#define OC_RESP_NOT_INTEGER OC_NOT_INTEGER

/* "Or" is the reply when the change was not applied. */
enum oc_resp_form {
    OC_RESP_OK_OR_NULL,
    OC_RESP_OK_OR_ZERO,
    OC_RESP_ONE_OR_ZERO,
    OC_RESP_NUMBER_OR_NULL,
    OC_RESP_NEW_VALUE,
    OC_RESP_OLD_VALUE,
    OC_RESP_OLD_RANGE,
    OC_RESP_OLD_TYPE,
    OC_RESP_OLD_STAT, /* oc_resp_stat_number */
};

struct oc_resp_change {
    struct oc_change change;
    struct oc_span key;
    enum oc_resp_form form;
    int64_t start, end; /* of OC_RESP_OLD_RANGE */
};

/* Whether the next function takes this command. */
bool oc_resp_is_change(enum oc_resp_command command);
/* `args` follow the name and suit the arity. For a list of keys, they begin at the key that is
 * meant. `now_ms` only decides which times overflow. 0, or the error reply in `err` with
 * OC_E_INVALID, or with OC_E_UNIMPLEMENTED for an unknown script. */
int oc_resp_change_parse(enum oc_resp_command command, struct oc_resp_args args, uint64_t now_ms,
                         struct oc_resp_change *ret, struct oc_error *err);
/* The same for arguments that lack the key and the value. */
int oc_resp_change_parse_options(enum oc_resp_command command, struct oc_resp_args args,
                                 uint64_t now_ms, struct oc_resp_change *ret, struct oc_error *err);

/* The reply of EXISTS, STRLEN, TTL, PERSIST and their like for a key in this state. */
int64_t oc_resp_stat_number(enum oc_resp_command command, const struct oc_key_state *key,
                            uint64_t now_ms);

#endif
