/* The commands and their checks. A handler gets the arguments without the name. A check passes or
 * refuses, and waits only where that is stated. */
#ifndef OC_OBJECT_RESP_COMMANDS_H
#define OC_OBJECT_RESP_COMMANDS_H

#include "base/text.h"
#include "core/codec/resp_change.h"
#include "core/codec/resp_key.h"
#include "object/op/update.h"
#include "object/resp/conn.h"

typedef enum oc_resp_outcome oc_resp_handler(struct oc_resp_conn *c, struct oc_resp_args args);
/* Takes one key's arguments off *args. The key is the last one if none is left then. */
typedef enum oc_resp_outcome oc_resp_key_handler(struct oc_resp_conn *c, struct oc_resp_args *args);

#define OC_RESP_NO_MEMORY "ERR too many requests at once: -receive-memory is used up"

#define oc_resp_is(arg, word) oc_text_is(arg, OC_SPAN_LIT(word))
/* For "%.*s": the start of an argument in an error. */
#define OC_RESP_QUOTE(arg) (int)((arg).len < 64 ? (arg).len : 64), (const char *)(arg).p

/* ---- commands.c ---- */
/* With the name as the first argument. */
oc_resp_handler oc_resp_execute;
/* Checks a command of `count` arguments. */
enum oc_resp_outcome oc_resp_admit(struct oc_resp_conn *c, struct oc_span name, uint32_t count);
enum oc_resp_outcome oc_resp_refuse_arity(struct oc_resp_conn *c);
/* A token's scope covers the keys that the client sends, in every database, and not their stored
 * names. So it is checked by the next three functions, and operations carry no grant. */
/* Replaces *key with its stored name, which is valid until the next is made. Refuses
 * if the token may not do this to the key, or it is too long. */
enum oc_resp_outcome oc_resp_take_key(struct oc_resp_conn *c, struct oc_span *key);
/* Checks all keys of a command once, so that a bad one changes nothing. It may wait. */
enum oc_resp_outcome oc_resp_check_keys(struct oc_resp_conn *c, struct oc_resp_args args);
/* For a command on all keys with this prefix. */
enum oc_resp_outcome oc_resp_check_prefix(struct oc_resp_conn *c, struct oc_span prefix);
/* Refuses if no value of this length can be stored. */
enum oc_resp_outcome oc_resp_check_value(struct oc_resp_conn *c, uint64_t len);
bool oc_resp_value_fits(const struct oc_resp_conn *c, uint64_t len);
/* The stored name of a key that was checked; empty if it has none. */
static inline struct oc_span oc_resp_name(const struct oc_resp_conn *c, struct oc_span key) {
    if (c->db == 0 && oc_resp_key_is_ascii(key)) {
        return key;
    }
    return oc_resp_key_encode(c->db, key, c->w->name_room);
}
/* Calls `start` for each key that was not started yet, until one waits. */
enum oc_resp_outcome oc_resp_each_key(struct oc_resp_conn *c, struct oc_resp_args args,
                                      oc_resp_key_handler *start);

/* ---- read.c ---- */
oc_resp_handler oc_resp_get, oc_resp_mget, oc_resp_getrange, oc_resp_stat;

/* ---- write.c ---- */
oc_resp_handler oc_resp_write, oc_resp_mset, oc_resp_del;
/* Ends a request with the result of its write. It counts 1 if that took place. */
void oc_resp_write_end(struct oc_op *op, const struct oc_op_result *result);
/* Whether the incomplete argument of `frame` is a value that is to be passed on as it arrives. */
bool oc_resp_streams_next(const struct oc_resp_conn *c, const struct oc_resp_frame *frame);
/* Then: starts that command. */
enum oc_resp_outcome oc_resp_stream_begin(struct oc_resp_conn *c,
                                          const struct oc_resp_frame *frame);
/* Passes on bytes of the value, or discards them if the command has failed. Returns how many. */
size_t oc_resp_stream_write(struct oc_resp_conn *c, struct oc_span bytes, uint64_t more);
/* If its put has failed, replies now instead of after the rest of the value. */
void oc_resp_stream_report(struct oc_resp_conn *c);
/* With the arguments that follow the value. */
void oc_resp_stream_end(struct oc_resp_conn *c, struct oc_resp_args options);
/* The value will not be completed. */
void oc_resp_stream_abort(struct oc_resp_conn *c);

/* ---- update.c ---- */
/* Starts a change that depends on what the key holds. */
enum oc_resp_outcome oc_resp_update(struct oc_resp_conn *c, struct oc_span name,
                                    const struct oc_resp_change *asked);
/* Goes on with the copy of the value, after oc_resp_update has yielded and set c->resume_left. */
enum oc_resp_outcome oc_resp_update_resume(struct oc_resp_conn *c, const struct oc_change *change);
/* The same for a request that has kept its key, and whose put has the whole value. */
void oc_resp_update_streamed(struct oc_resp_request *rq, const struct oc_resp_change *asked);
enum oc_resp_reply oc_resp_reply_kind(enum oc_resp_form form);
/* Applies the next change of a successful update to u->key, and ends the request with its reply. */
void oc_resp_answer(struct oc_resp_request *rq, const struct oc_resp_change *asked,
                    struct oc_update *u);

/* ---- scan.c ---- */
oc_resp_handler oc_resp_scan, oc_resp_keys, oc_resp_dbsize;
/* The limits and the scope of one of these. */
enum oc_resp_outcome oc_resp_check_scan(struct oc_resp_conn *c, struct oc_resp_args args);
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
/* Frees the transaction and the watch. */
void oc_resp_transaction_end(struct oc_resp_conn *c);

/* ---- groups.c ---- */
/* Adds a step of the current command, whose `args` are in the queue. OC_E_EXHAUSTED: there is no
 * memory. OC_E_UNIMPLEMENTED: its key is written, and has steps on both sides of a list. */
int oc_resp_groups_add(struct oc_resp_conn *c, struct oc_resp_args args,
                       const struct oc_resp_change *asked);
/* No group spans this point, which is a list (SCAN, KEYS or DBSIZE) or a flush. */
void oc_resp_groups_split(struct oc_resp_conn *c, bool lists);
/* Before the commands run: tells the store which keys they will write, so that they wait for one
 * sync instead of one each. */
void oc_resp_groups_announce(struct oc_resp_conn *c);
/* Runs all steps, which are on the watched key. OC_AGAIN: call it again later. OC_E_PRECONDITION:
 * the key has changed. Any other error comes with a reply, which lasts as long as the transaction.
 */
int oc_resp_groups_run_watched(struct oc_resp_conn *c, const char **ret_error);
/* While the transaction runs: serves the key at `args` if it belongs to a group. Any other key
 * passes, and is left to its handler. */
enum oc_resp_outcome oc_resp_groups_step(struct oc_resp_conn *c, struct oc_resp_args args,
                                         bool last);
void oc_resp_groups_cancel(struct oc_resp_conn *c);
void oc_resp_groups_done(struct oc_resp_conn *c);

/* ---- watch.c ---- */
oc_resp_handler oc_resp_watch, oc_resp_unwatch;
void oc_resp_watch_clear(struct oc_resp_conn *c);
bool oc_resp_is_watched(const struct oc_resp_conn *c, unsigned db, struct oc_span key);
/* A request has found or left its key with this version. An absent key has no version that would
 * show at EXEC that it existed meanwhile, so this notes it if the client could know. */
static inline void oc_resp_watch_saw(const struct oc_resp_request *rq, uint64_t version) {
    struct oc_resp_watch *watch = &rq->conn->watch;

    if (watch->state == OC_RESP_WATCH_SET && watch->hash == rq->hash && watch->version != version) {
        watch->state = OC_RESP_WATCH_CHANGED;
    }
}

/* ---- session.c ---- */
oc_resp_handler oc_resp_hello, oc_resp_auth, oc_resp_client, oc_resp_select, oc_resp_ping,
    oc_resp_echo, oc_resp_quit;
#define OC_RESP_NAME_MAX 256u /* bytes of a client's name */
/* After a reload of the token file, takes over the new scope of the token or logs the client out.
 */
void oc_resp_check_login(struct oc_resp_conn *c);
void oc_resp_logout(struct oc_resp_conn *c);

/* ---- subcommands.c ---- */
/* The name, arity and limits of the current command's subcommand, if it has any. */
enum oc_resp_outcome oc_resp_check_subcommand(struct oc_resp_conn *c, struct oc_resp_args args);

/* ---- script.c ---- */
oc_resp_handler oc_resp_script;

/* ---- info.c ---- */
oc_resp_handler oc_resp_info, oc_resp_cluster, oc_resp_command, oc_resp_config;
/* Clients choose commands and options by this version. */
#define OC_RESP_REDIS_VERSION "7.0.0"

#endif
