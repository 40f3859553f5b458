/* Requests of the Redis protocol, which are the same in RESP2 and RESP3: an array of bulk strings,
 * or an inline command (one line of words). Also its glob patterns. */
#ifndef OC_CODEC_RESP_H
#define OC_CODEC_RESP_H

#include "base/span.h"

#define OC_RESP_ARGS_MAX   (1u << 20)
#define OC_RESP_INLINE_MAX ((size_t)64 << 10)
/* An inline command is rewritten as bulk strings: at worst 2 bytes become 11. */
#define OC_RESP_SCRATCH_BYTES (6 * OC_RESP_INLINE_MAX)

/* Which arguments of a command are keys. */
enum oc_resp_key_layout {
    OC_RESP_KEYS_NONE, /* also of a script, whose arguments say where its keys are */
    OC_RESP_KEYS_FIRST,
    OC_RESP_KEYS_ALL,
    OC_RESP_KEYS_PAIRS, /* each key is followed by its value */
};

/* The commands that a node knows: identifier, name, arity as COMMAND reports it, and key layout.
 * The arity counts the name, and a negative one is a minimum. */
#define OC_RESP_COMMANDS(X)                                                                        \
    X(GET, "get", 2, FIRST)                                                                        \
    X(SET, "set", -3, FIRST)                                                                       \
    X(MGET, "mget", -2, ALL)                                                                       \
    X(DEL, "del", -2, ALL)                                                                         \
    X(SETEX, "setex", 4, FIRST)                                                                    \
    X(EXISTS, "exists", -2, ALL)                                                                   \
    X(EXPIRE, "expire", -3, FIRST)                                                                 \
    X(MSET, "mset", -3, PAIRS)                                                                     \
    X(SETNX, "setnx", 3, FIRST)                                                                    \
    X(PSETEX, "psetex", 4, FIRST)                                                                  \
    X(UNLINK, "unlink", -2, ALL)                                                                   \
    X(TTL, "ttl", 2, FIRST)                                                                        \
    X(PTTL, "pttl", 2, FIRST)                                                                      \
    X(PEXPIRE, "pexpire", -3, FIRST)                                                               \
    X(PERSIST, "persist", 2, FIRST)                                                                \
    X(GETRANGE, "getrange", 4, FIRST)                                                              \
    X(STRLEN, "strlen", 2, FIRST)                                                                  \
    X(TYPE, "type", 2, FIRST)                                                                      \
    X(INCR, "incr", 2, FIRST)                                                                      \
    X(INCRBY, "incrby", 3, FIRST)                                                                  \
    X(DECR, "decr", 2, FIRST)                                                                      \
    X(DECRBY, "decrby", 3, FIRST)                                                                  \
    X(INCRBYFLOAT, "incrbyfloat", 3, FIRST)                                                        \
    X(GETEX, "getex", -2, FIRST)                                                                   \
    X(GETDEL, "getdel", 2, FIRST)                                                                  \
    X(GETSET, "getset", 3, FIRST)                                                                  \
    X(TOUCH, "touch", -2, ALL)                                                                     \
    X(EXPIREAT, "expireat", -3, FIRST)                                                             \
    X(PEXPIREAT, "pexpireat", -3, FIRST)                                                           \
    X(EXPIRETIME, "expiretime", 2, FIRST)                                                          \
    X(PEXPIRETIME, "pexpiretime", 2, FIRST)                                                        \
    X(DELIFEQ, "delifeq", 3, FIRST)                                                                \
    X(WATCH, "watch", -2, ALL)                                                                     \
    X(SCAN, "scan", -2, NONE)                                                                      \
    X(DBSIZE, "dbsize", 1, NONE)                                                                   \
    X(KEYS, "keys", 2, NONE)                                                                       \
    X(FLUSHDB, "flushdb", -1, NONE)                                                                \
    X(FLUSHALL, "flushall", -1, NONE)                                                              \
    X(EVAL, "eval", -3, NONE)                                                                      \
    X(EVALSHA, "evalsha", -3, NONE)                                                                \
    X(SCRIPT, "script", -2, NONE)                                                                  \
    X(PING, "ping", -1, NONE)                                                                      \
    X(HELLO, "hello", -1, NONE)                                                                    \
    X(AUTH, "auth", -2, NONE)                                                                      \
    X(CLIENT, "client", -2, NONE)                                                                  \
    X(SELECT, "select", 2, NONE)                                                                   \
    X(INFO, "info", -1, NONE)                                                                      \
    X(ECHO, "echo", 2, NONE)                                                                       \
    X(COMMAND, "command", -1, NONE)                                                                \
    X(CONFIG, "config", -2, NONE)                                                                  \
    X(CLUSTER, "cluster", -2, NONE)                                                                \
    X(QUIT, "quit", -1, NONE)                                                                      \
    X(UNWATCH, "unwatch", 1, NONE)                                                                 \
    X(MULTI, "multi", 1, NONE)                                                                     \
    X(EXEC, "exec", 1, NONE)                                                                       \
    X(DISCARD, "discard", 1, NONE)

#define OC_RESP_COMMAND_ID(id, name, arity, keys) OC_RESP_##id,
enum oc_resp_command { OC_RESP_COMMANDS(OC_RESP_COMMAND_ID) OC_RESP_UNKNOWN };

enum oc_resp_command oc_resp_command_find(struct oc_span name); /* in any case */
/* Whether Valkey has such a command on data, and a node does not. */
bool oc_resp_command_is_unsupported(struct oc_span name);
const char *oc_resp_command_name(enum oc_resp_command command);
int oc_resp_command_arity(enum oc_resp_command command);
enum oc_resp_key_layout oc_resp_command_keys(enum oc_resp_command command);
/* For a command with a list of keys, the number of arguments for each; else 0. */
unsigned oc_resp_command_step(enum oc_resp_command command);

/* Arguments that the parser has checked. */
struct oc_resp_args {
    const uint8_t *p;
    uint32_t left;
};

/* Takes the next argument. Empty if none is left. */
static inline struct oc_span oc_resp_next(struct oc_resp_args *args) {
    size_t len = 0;

    if (args->left == 0) {
        return OC_SPAN_EMPTY;
    }
    const uint8_t *p = args->p + 1;

    for (; *p != '\r'; p++) {
        len = len * 10 + (size_t)(*p - '0');
    }
    args->p = p + 2 + len + 2;
    args->left--;
    return oc_span(p + 2, len);
}

/* The arguments from a command's next key on; none unless it takes a list of keys. */
struct oc_resp_args oc_resp_after_key(enum oc_resp_command command, struct oc_resp_args args);

/* How far one request was checked. All zero before each request. */
struct oc_resp_parser {
    size_t at, args_at;
    uint32_t count, seen;
    bool counted; /* the array's header was read */
    bool skipped; /* the input begins with the line end after a skipped argument */
};

enum oc_resp_status { OC_RESP_WHOLE, OC_RESP_PARTIAL, OC_RESP_BAD };

struct oc_resp_frame {
    struct oc_resp_args args; /* those that are complete; none for an empty request */
    size_t len;        /* WHOLE: of the request. PARTIAL with open_len: up to that argument */
    uint32_t missing;  /* PARTIAL: arguments that are not complete, if that is known */
    uint64_t open_len; /* PARTIAL: length of the first of them; 0 if it is not known */
    const char *error; /* BAD; static */
};

/* Parses the request at the start of `input`. Call it again with the same bytes, and any that came
 * since, at any address; it does not check an array's bytes twice. The arguments point into `input`
 * or `scratch`, which has OC_RESP_SCRATCH_BYTES. A line of an HTTP request is BAD. */
enum oc_resp_status oc_resp_parse(struct oc_resp_parser *p, struct oc_span input, uint8_t *scratch,
                                  struct oc_resp_frame *ret);
/* After PARTIAL with open_len: the caller consumes frame.len bytes and that argument itself. The
 * next input begins after them, and the frame then has only the arguments that follow. */
void oc_resp_skip(struct oc_resp_parser *p);

/* The bytes [*ret_begin, *ret_end) that GETRANGE selects from a value of `len` bytes. */
void oc_resp_range(int64_t start, int64_t end, uint64_t len, uint64_t *ret_begin,
                   uint64_t *ret_end);

/* Glob patterns over bytes: `*`, `?`, `[a-z]`, `[^a]` and `\` to escape. The time is at most
 * proportional to the product of both lengths. */
bool oc_resp_glob_match(struct oc_span pattern, struct oc_span text);
/* The same in a time that is proportional to the text alone. */
#define OC_RESP_GLOB_MAX   256u /* bytes of a pattern after its literal prefix */
#define OC_RESP_GLOB_WORDS (OC_RESP_GLOB_MAX / 64 + 1)
struct oc_resp_glob {
    struct oc_span prefix;
    unsigned count; /* of the elements after it, stars aside */
    /* Bit i: a star comes before element i; element i matches this byte. */
    uint64_t stars[OC_RESP_GLOB_WORDS], accepts[256][OC_RESP_GLOB_WORDS];
};
/* `prefix` is that of oc_resp_glob_prefix and must outlive *ret; at most OC_RESP_GLOB_MAX bytes of
 * the pattern follow it. */
void oc_resp_glob_compile(struct oc_span pattern, struct oc_span prefix, struct oc_resp_glob *ret);
bool oc_resp_glob_run(const struct oc_resp_glob *glob, struct oc_span text);
/* Writes the bytes that every match begins with; `dst` has room for pattern.len. */
size_t oc_resp_glob_prefix(struct oc_span pattern, uint8_t *dst);

#endif
