/* The commands. Each gets its arguments without the name, and returns true once it has started all
 * its requests or replied. After false it is called again later with the same arguments. */
#ifndef OC_OBJECT_RESP_COMMANDS_H
#define OC_OBJECT_RESP_COMMANDS_H

#include "base/text.h"
#include "object/resp/conn.h"

typedef bool oc_resp_handler(struct oc_resp_conn *c, struct oc_resp_args args);

#define OC_RESP_SYNTAX        "ERR syntax error"
#define OC_RESP_NOT_INTEGER   "ERR value is not an integer or out of range"
#define oc_resp_is(arg, word) oc_text_is(arg, OC_SPAN_LIT(word))
/* For "%.*s": the start of an argument in an error. */
#define OC_RESP_QUOTE(arg) (int)((arg).len < 64 ? (arg).len : 64), (const char *)(arg).p

/* ---- commands.c ---- */
/* With the name as the first argument. */
oc_resp_handler oc_resp_execute;
/* Checks a command of `count` arguments. False: it was refused. */
bool oc_resp_admit(struct oc_resp_conn *c, struct oc_span name, uint32_t count);
bool oc_resp_refuse_arity(struct oc_resp_conn *c);
/* False: the command was refused, because no such key can be stored. */
bool oc_resp_check_key(struct oc_resp_conn *c, struct oc_span key);
/* For a command with several keys, one in each `step` arguments. Checks all of them once, so that
 * a bad one changes nothing. False: the command was refused, or has yielded and is called again
 * whatever its handler returns. */
bool oc_resp_check_keys(struct oc_resp_conn *c, struct oc_resp_args args, unsigned step,
                        enum oc_right right);
/* Calls `start` for each key that was not started yet, until it returns false. It takes the key's
 * arguments, and the key is the last one if none is left then. */
bool oc_resp_each_key(struct oc_resp_conn *c, struct oc_resp_args args,
                      bool (*start)(struct oc_resp_conn *c, struct oc_resp_args *args));

/* ---- read.c ---- */
oc_resp_handler oc_resp_get, oc_resp_mget, oc_resp_getrange, oc_resp_stat;

/* ---- write.c ---- */
oc_resp_handler oc_resp_set, oc_resp_mset, oc_resp_del, oc_resp_expire, oc_resp_persist;
/* Whether the incomplete argument of `frame` is a value that is to be passed on as it arrives. */
bool oc_resp_streams_next(const struct oc_resp_conn *c, const struct oc_resp_frame *frame);
/* Then: starts that command. False: try again later. */
bool oc_resp_stream_begin(struct oc_resp_conn *c, const struct oc_resp_frame *frame);
/* Passes on bytes of the value, or discards them if the command has failed. Returns how many. */
size_t oc_resp_stream_write(struct oc_resp_conn *c, struct oc_span bytes, uint64_t more);
/* With the arguments that follow the value. */
void oc_resp_stream_end(struct oc_resp_conn *c, struct oc_resp_args options);
/* The value will not be completed. */
void oc_resp_stream_abort(struct oc_resp_conn *c);

/* ---- scan.c ---- */
oc_resp_handler oc_resp_scan, oc_resp_dbsize;

/* ---- session.c ---- */
oc_resp_handler oc_resp_hello, oc_resp_auth, oc_resp_client, oc_resp_select, oc_resp_ping,
    oc_resp_echo, oc_resp_quit, oc_resp_multi;
/* After a reload of the token file, takes over the new scope of the token or logs the client out.
 * False: that must wait for earlier commands. */
bool oc_resp_check_login(struct oc_resp_conn *c);
void oc_resp_logout(struct oc_resp_conn *c);

/* ---- info.c ---- */
oc_resp_handler oc_resp_info, oc_resp_command, oc_resp_config;
/* Clients choose commands and options by this version. */
#define OC_RESP_REDIS_VERSION "7.0.0"

#endif
