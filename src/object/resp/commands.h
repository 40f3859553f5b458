/* The commands. Each gets its arguments without the name, and returns true once it has started all
 * its requests or replied. After false it is called again later with the same arguments. */
#ifndef OC_OBJECT_RESP_COMMANDS_H
#define OC_OBJECT_RESP_COMMANDS_H

#include "base/text.h"
#include "core/codec/resp_change.h"
#include "core/codec/resp_key.h"
#include "object/resp/conn.h"

typedef bool oc_resp_handler(struct oc_resp_conn *c, struct oc_resp_args args);

#define oc_resp_is(arg, word) oc_text_is(arg, OC_SPAN_LIT(word))
/* For "%.*s": the start of an argument in an error. */
#define OC_RESP_QUOTE(arg) (int)((arg).len < 64 ? (arg).len : 64), (const char *)(arg).p

/* ---- commands.c ---- */
/* With the name as the first argument. */
oc_resp_handler oc_resp_execute;
/* Checks a command of `count` arguments. False: it was refused. */
bool oc_resp_admit(struct oc_resp_conn *c, struct oc_span name, uint32_t count);
bool oc_resp_refuse_arity(struct oc_resp_conn *c);
/* A token's scope covers the keys that the client sends, in every database, and not their stored
 * names. So it is checked by the next three functions, and operations carry no grant. */
/* Replaces *key with its stored name, which is valid until the next is made. False: the command was
 * refused, because the token may not do this to the key, or it is too long. */
bool oc_resp_take_key(struct oc_resp_conn *c, struct oc_span *key);
/* Checks all keys of a command once, so that a bad one changes nothing. False: the command was
 * refused, or has yielded and is called again whatever its handler returns. */
bool oc_resp_check_keys(struct oc_resp_conn *c, struct oc_resp_args args);
/* For a command on all keys with this prefix. False: it was refused. */
bool oc_resp_check_prefix(struct oc_resp_conn *c, struct oc_span prefix);
/* The stored name of a key that was checked; empty if it has none. */
static inline struct oc_span oc_resp_name(const struct oc_resp_conn *c, struct oc_span key) {
    return c->db == 0 && oc_resp_key_is_ascii(key)
               ? key
               : oc_resp_key_encode(c->db, key, c->w->name_room);
}
/* Calls `start` for each key that was not started yet, until it returns false. It takes the key's
 * arguments, and the key is the last one if none is left then. */
bool oc_resp_each_key(struct oc_resp_conn *c, struct oc_resp_args args,
                      bool (*start)(struct oc_resp_conn *c, struct oc_resp_args *args));

/* ---- read.c ---- */
oc_resp_handler oc_resp_get, oc_resp_mget, oc_resp_getrange, oc_resp_stat;

/* ---- write.c ---- */
oc_resp_handler oc_resp_set, oc_resp_mset, oc_resp_del;
/* Of the commands that take a key but no value. */
oc_resp_handler oc_resp_modify, oc_resp_eval;
/* Neither PAST nor KEEP. */
struct oc_op_meta oc_resp_meta(struct oc_resp_expiry expiry);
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

/* ---- update.c ---- */
/* Starts a change that depends on what the key holds. False: try again later. */
bool oc_resp_update(struct oc_resp_conn *c, struct oc_span name,
                    const struct oc_resp_change *change, struct oc_span value);
/* Goes on with the copy of the value, after oc_resp_update has yielded and set c->resume_left. */
bool oc_resp_update_resume(struct oc_resp_conn *c, struct oc_span value);
/* The same for a request that has kept its key, and whose put has the whole value. */
void oc_resp_update_streamed(struct oc_resp_request *rq, const struct oc_resp_change *change);

/* ---- scan.c ---- */
oc_resp_handler oc_resp_scan, oc_resp_keys, oc_resp_dbsize;
/* Sets task->after. False: out of memory, and the connection closes when the request is done. */
bool oc_resp_list_from(struct oc_resp_task *task, struct oc_span name);
/* Calls `each` for the names in a page of the list with this prefix, and moves task->after past
 * them. True: more follow. */
bool oc_resp_list_page(struct oc_resp_task *task, const struct oc_op_page *page,
                       struct oc_span prefix, void (*each)(void *arg, struct oc_span name),
                       void *arg);

/* ---- flush.c ---- */
oc_resp_handler oc_resp_flush;

/* ---- transaction.c ---- */
oc_resp_handler oc_resp_multi;
/* Takes the place of oc_resp_execute from MULTI to the end of EXEC. */
oc_resp_handler oc_resp_transact;

/* ---- session.c ---- */
oc_resp_handler oc_resp_hello, oc_resp_auth, oc_resp_client, oc_resp_select, oc_resp_ping,
    oc_resp_echo, oc_resp_quit;
/* After a reload of the token file, takes over the new scope of the token or logs the client out.
 */
void oc_resp_check_login(struct oc_resp_conn *c);
void oc_resp_logout(struct oc_resp_conn *c);

/* ---- info.c ---- */
oc_resp_handler oc_resp_info, oc_resp_command, oc_resp_config;
/* Clients choose commands and options by this version. */
#define OC_RESP_REDIS_VERSION "7.0.0"

#endif
