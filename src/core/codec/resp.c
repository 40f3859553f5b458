/* The Redis protocol's requests (https://valkey.io/topics/protocol/). */
#include "core/codec/resp.h"

#include "base/minmax.h"
#include "base/text.h"

#define DIGITS_MAX    18u /* of a length, so that sums of lengths cannot overflow */
#define INLINE_DIGITS 5u

/* ---- commands ---- */

#define COMMAND_ROW(id, name, arity, keys) {name, sizeof(name) - 1, arity, OC_RESP_KEYS_##keys},
static const struct {
    const char *name;
    size_t len;
    int arity;
    enum oc_resp_key_layout keys;
} commands[] = {OC_RESP_COMMANDS(COMMAND_ROW){"unknown", 0, -1, OC_RESP_KEYS_NONE}};

enum oc_resp_command oc_resp_command_find(struct oc_span name) {
    for (unsigned i = 0; i < OC_RESP_UNKNOWN; i++) {
        size_t same = 0;

        if (commands[i].len != name.len) {
            continue;
        }
        while (same < name.len && (name.p[same] | 0x20) == commands[i].name[same]) {
            same++;
        }
        if (same == name.len) {
            return (enum oc_resp_command)i;
        }
    }
    return OC_RESP_UNKNOWN;
}

bool oc_resp_command_is_unsupported(struct oc_span name) {
    static const char names[] =
        "append bitcount bitfield bitfield_ro bitop bitpos blmove blmpop blpop brpop brpoplpush "
        "bzmpop bzpopmax bzpopmin copy dump eval_ro evalsha_ro fcall fcall_ro function geoadd "
        "geodist geohash geopos georadius georadius_ro georadiusbymember georadiusbymember_ro "
        "geosearch geosearchstore getbit hdel hexists hexpire hexpireat hexpiretime hget hgetall "
        "hgetdel hgetex hincrby hincrbyfloat hkeys hlen hmget hmset hpersist hpexpire hpexpireat "
        "hpexpiretime hpttl hrandfield hscan hset hsetex hsetnx hstrlen httl hvals lcs lindex "
        "linsert llen lmove lmpop lpop lpos lpush lpushx lrange lrem lset ltrim migrate move "
        "msetex msetnx object pfadd pfcount pfmerge psubscribe publish randomkey rename renamenx "
        "restore rpop rpoplpush rpush rpushx sadd scard sdiff sdiffstore setbit setrange sinter "
        "sintercard sinterstore sismember smembers smismember smove sort sort_ro spop spublish "
        "srandmember srem sscan ssubscribe subscribe substr sunion sunionstore swapdb wait "
        "waitaof xack xadd xautoclaim xclaim xdel xgroup xinfo xlen xpending xrange xread "
        "xreadgroup xrevrange xsetid xtrim zadd zcard zcount zdiff zdiffstore zincrby zinter "
        "zintercard zinterstore zlexcount zmpop zmscore zpopmax zpopmin zrandmember zrange "
        "zrangebylex zrangebyscore zrangestore zrank zrem zremrangebylex zremrangebyrank "
        "zremrangebyscore zrevrange zrevrangebylex zrevrangebyscore zrevrank zscan zscore zunion "
        "zunionstore ";

    for (const char *p = names; *p != '\0';) {
        size_t len = strcspn(p, " ");

        if (oc_text_is(name, oc_span(p, len))) {
            return true;
        }
        p += len + 1;
    }
    return false;
}

const char *oc_resp_command_name(enum oc_resp_command command) {
    return commands[command].name;
}

int oc_resp_command_arity(enum oc_resp_command command) {
    return commands[command].arity;
}

enum oc_resp_key_layout oc_resp_command_keys(enum oc_resp_command command) {
    return commands[command].keys;
}

unsigned oc_resp_command_step(enum oc_resp_command command) {
    switch (commands[command].keys) {
    case OC_RESP_KEYS_ALL:
        return 1;
    case OC_RESP_KEYS_PAIRS:
        return 2;
    default:
        return 0;
    }
}

struct oc_resp_args oc_resp_after_key(enum oc_resp_command command, struct oc_resp_args args) {
    unsigned step = oc_resp_command_step(command);

    if (step == 0) {
        args.left = 0;
    }
    for (unsigned i = 0; i < step; i++) {
        (void)oc_resp_next(&args); /* skips it */
    }
    return args;
}

/* ---- arrays ---- */

static enum oc_resp_status bad(struct oc_resp_frame *ret, const char *error) {
    ret->error = error;
    return OC_RESP_BAD;
}

/* Digits and CRLF from *at on. *at moves past them if they are whole. */
static inline enum oc_resp_status read_length(struct oc_span in, size_t *at, uint64_t *ret) {
    uint64_t value = 0;
    size_t i = *at;

    for (; i < in.len && in.p[i] >= '0' && in.p[i] <= '9'; i++) {
        if (i - *at == DIGITS_MAX) {
            return OC_RESP_BAD;
        }
        value = value * 10 + (uint64_t)(in.p[i] - '0');
    }
    if (i < in.len && (i == *at || in.p[i] != '\r')) {
        return OC_RESP_BAD;
    }
    if (i + 2 > in.len) {
        return OC_RESP_PARTIAL;
    }
    *at = i + 2;
    *ret = value;
    return in.p[i + 1] == '\n' ? OC_RESP_WHOLE : OC_RESP_BAD;
}

static bool is_line_end(const uint8_t *p) {
    return p[0] == '\r' && p[1] == '\n';
}

static enum oc_resp_status read_arguments(struct oc_resp_parser *p, struct oc_span in,
                                          struct oc_resp_frame *ret) {
    while (p->seen < p->count) {
        size_t at = p->at + 1;
        uint64_t len;

        if (p->at == in.len) {
            return OC_RESP_PARTIAL;
        }
        if (in.p[p->at] != '$') {
            return bad(ret, "expected '$'");
        }
        enum oc_resp_status status = read_length(in, &at, &len);

        if (status == OC_RESP_BAD) {
            return bad(ret, "invalid bulk length");
        }
        if (status == OC_RESP_PARTIAL) {
            return status;
        }
        if (len + 2 > in.len - at) {
            ret->len = at;
            ret->open_len = len;
            return OC_RESP_PARTIAL;
        }
        if (!is_line_end(in.p + at + len)) {
            return bad(ret, "expected CRLF after a bulk string");
        }
        p->at = at + (size_t)len + 2;
        p->seen++;
    }
    ret->len = p->at;
    return OC_RESP_WHOLE;
}

static enum oc_resp_status parse_array(struct oc_resp_parser *p, struct oc_span in,
                                       struct oc_resp_frame *ret) {
    if (p->skipped) {
        if (in.len < 2) {
            return OC_RESP_PARTIAL;
        }
        if (!is_line_end(in.p)) {
            return bad(ret, "expected CRLF after a bulk string");
        }
        p->skipped = false;
        p->at = p->args_at = 2;
    } else if (!p->counted) {
        uint64_t count = 0;
        size_t at = 1;
        enum oc_resp_status status = read_length(in, &at, &count);

        if (status == OC_RESP_PARTIAL) {
            return status;
        }
        if (status == OC_RESP_BAD || count > OC_RESP_ARGS_MAX) {
            return bad(ret, "invalid multibulk length");
        }
        p->counted = true;
        p->count = (uint32_t)count;
        p->at = p->args_at = at;
    }
    enum oc_resp_status status = read_arguments(p, in, ret);

    ret->args = (struct oc_resp_args){in.p + p->args_at, p->seen};
    ret->missing = p->count - p->seen;
    return status;
}

void oc_resp_skip(struct oc_resp_parser *p) {
    *p = (struct oc_resp_parser){.count = p->count - p->seen - 1, .counted = true, .skipped = true};
}

/* ---- inline commands ---- */

static bool is_blank(uint8_t c) {
    return c == ' ' || (c >= '\t' && c <= '\r');
}

static int hex_value(uint8_t c) {
    if (c >= '0' && c <= '9') {
        return c - '0';
    }
    int lower = c | 0x20;

    if (lower >= 'a' && lower <= 'f') {
        return lower - 'a' + 10;
    }
    return -1;
}

/* Within double quotes; *at is after the backslash and before the end. */
static uint8_t unescape(struct oc_span line, size_t *at) {
    static const char letters[] = "nrtba", bytes[] = "\n\r\t\b\a";
    uint8_t c = line.p[(*at)++];
    const char *letter = memchr(letters, c, sizeof letters - 1);

    if (c == 'x' && line.len - *at >= 2) {
        int high = hex_value(line.p[*at]), low = hex_value(line.p[*at + 1]);

        if (high >= 0 && low >= 0) {
            *at += 2;
            return (uint8_t)(high * 16 + low);
        }
    }
    return letter != NULL ? (uint8_t)bytes[letter - letters] : c;
}

/* Copies the word at *at without its quotes. False: they are unbalanced. */
static bool read_word(struct oc_span line, size_t *at, uint8_t *dst, size_t *ret_len) {
    uint8_t quote = 0;
    size_t n = 0;

    while (*at < line.len && (quote != 0 || !is_blank(line.p[*at]))) {
        uint8_t c = line.p[(*at)++];
        bool more = *at < line.len;

        if (quote == 0 && (c == '"' || c == '\'')) {
            quote = c;
        } else if (quote != 0 && c == quote) {
            *ret_len = n;
            return !more || is_blank(line.p[*at]);
        } else if (c == '\\' && more && (quote == '"' || (quote != 0 && line.p[*at] == quote))) {
            dst[n++] = unescape(line, at);
        } else {
            dst[n++] = c;
        }
    }
    *ret_len = n;
    return quote == 0;
}

/* A web page can make a browser send a request to any port, with commands in the body. */
static bool is_http(struct oc_span line) {
    static const char version[] = " HTTP/";
    const size_t tail = sizeof " HTTP/1.1" - 1;

    if (line.len > 0 && line.p[line.len - 1] == '\r') {
        line.len--;
    }
    return (line.len >= tail &&
            memcmp(line.p + line.len - tail, version, sizeof version - 1) == 0) ||
           (line.len >= 5 && oc_text_is(oc_span(line.p, 5), OC_SPAN_LIT("host:")));
}

static enum oc_resp_status parse_inline(struct oc_resp_parser *p, struct oc_span in,
                                        uint8_t *scratch, struct oc_resp_frame *ret) {
    size_t most = oc_min(in.len, OC_RESP_INLINE_MAX);
    const uint8_t *end = memchr(in.p + p->at, '\n', most - p->at);

    if (end == NULL) {
        p->at = most;
        if (most == OC_RESP_INLINE_MAX) {
            return bad(ret, "too big inline request");
        }
        return OC_RESP_PARTIAL;
    }
    struct oc_span line = oc_span(in.p, (size_t)(end - in.p));

    if (is_http(line)) {
        return bad(ret, "this port speaks the Redis protocol, not HTTP");
    }
    ret->len = line.len + 1;
    ret->args.p = scratch;
    for (size_t at = 0; at < line.len; at++) {
        uint8_t *word = scratch + 1 + INLINE_DIGITS + 2;
        size_t len;

        if (is_blank(line.p[at])) {
            continue;
        }
        if (!read_word(line, &at, word, &len)) {
            return bad(ret, "unbalanced quotes in request");
        }
        scratch[0] = '$';
        for (size_t i = INLINE_DIGITS, rest = len; i > 0; i--, rest /= 10) {
            scratch[i] = (uint8_t)('0' + rest % 10);
        }
        word[-2] = word[len] = '\r';
        word[-1] = word[len + 1] = '\n';
        scratch = word + len + 2;
        ret->args.left++;
    }
    return OC_RESP_WHOLE;
}

enum oc_resp_status oc_resp_parse(struct oc_resp_parser *p, struct oc_span input, uint8_t *scratch,
                                  struct oc_resp_frame *ret) {
    *ret = (struct oc_resp_frame){0};
    if (input.len == 0) {
        return OC_RESP_PARTIAL;
    }
    if (p->counted || input.p[0] == '*') {
        return parse_array(p, input, ret);
    }
    return parse_inline(p, input, scratch, ret);
}

/* ---- arguments ---- */

static uint64_t position(int64_t index, uint64_t len) {
    uint64_t back = 0 - (uint64_t)index;

    if (index >= 0) {
        return (uint64_t)index;
    }
    return oc_excess(len, back);
}

void oc_resp_range(int64_t start, int64_t end, uint64_t len, uint64_t *ret_begin,
                   uint64_t *ret_end) {
    uint64_t first = position(start, len), last = position(end, len);
    bool empty = (start < 0 && end < 0 && start > end) || first > last || first >= len;

    if (empty) {
        *ret_begin = *ret_end = 0;
        return;
    }
    *ret_begin = first;
    *ret_end = oc_min(last, len - 1) + 1;
}

/* ---- glob patterns ---- */

/* *at is after the '[' and moves past the ']', or to the end if there is none. */
static bool class_matches(struct oc_span pattern, size_t *at, uint8_t c) {
    bool negated = *at < pattern.len && pattern.p[*at] == '^';
    bool found = false;
    size_t i = *at;

    if (negated) {
        i++;
    }
    for (; i < pattern.len && pattern.p[i] != ']'; i++) {
        uint8_t from = pattern.p[i], to = from;

        if (from == '\\' && i + 1 < pattern.len) {
            from = to = pattern.p[++i];
        } else if (i + 2 < pattern.len && pattern.p[i + 1] == '-') {
            i += 2;
            to = pattern.p[i];
        }
        found = found || (c >= from && c <= to) || (c >= to && c <= from);
    }
    *at = oc_min(i + 1, pattern.len);
    return found != negated;
}

/* Whether the element at *at, which is not a star, matches `c`. *at moves past it. */
static bool element_matches(struct oc_span pattern, size_t *at, uint8_t c) {
    uint8_t first = pattern.p[(*at)++];

    if (first == '[') {
        return class_matches(pattern, at, c);
    }
    if (first == '\\' && *at < pattern.len) {
        return pattern.p[(*at)++] == c;
    }
    return first == '?' || first == c;
}

/* After a mismatch only the last star needs to take one more byte. */
bool oc_resp_glob_match(struct oc_span pattern, struct oc_span text) {
    size_t at = 0, after_star = 0, star_end = 0;

    for (size_t i = 0; i < text.len;) {
        if (at < pattern.len && pattern.p[at] == '*') {
            after_star = ++at;
            star_end = i;
            if (at == pattern.len) {
                return true;
            }
        } else if (at < pattern.len && element_matches(pattern, &at, text.p[i])) {
            i++;
        } else if (after_star != 0) {
            at = after_star;
            i = ++star_end;
        } else {
            return false;
        }
    }
    while (at < pattern.len && pattern.p[at] == '*') {
        at++;
    }
    return at == pattern.len;
}

void oc_resp_glob_compile(struct oc_span pattern, struct oc_span prefix, struct oc_resp_glob *ret) {
    size_t at = 0;

    *ret = (struct oc_resp_glob){.prefix = prefix};
    for (size_t i = 0; i < prefix.len; i++) {
        (void)element_matches(pattern, &at, 0); /* skips it */
    }
    while (at < pattern.len) {
        unsigned word = ret->count / 64;
        uint64_t bit = UINT64_C(1) << ret->count % 64;
        size_t start = at;

        if (pattern.p[at] == '*') {
            ret->stars[word] |= bit;
            at++;
            continue;
        }
        for (unsigned c = 0; c < 256; c++) {
            at = start;
            if (element_matches(pattern, &at, (uint8_t)c)) {
                ret->accepts[c][word] |= bit;
            }
        }
        ret->count++;
    }
}

/* Shift-And: bit i of the state says that the first i elements match the text so far. */
bool oc_resp_glob_run(const struct oc_resp_glob *glob, struct oc_span text) {
    const unsigned last = glob->count / 64;
    const uint64_t all = UINT64_C(1) << glob->count % 64;
    uint64_t state[OC_RESP_GLOB_WORDS] = {1};

    if (!oc_span_starts_with(text, glob->prefix)) {
        return false;
    }
    for (size_t i = glob->prefix.len; i < text.len && (state[last] & glob->stars[last] & all) == 0;
         i++) {
        uint64_t carry = 0;

        for (unsigned w = 0; w <= last; w++) {
            uint64_t moving = state[w] & glob->accepts[text.p[i]][w];

            state[w] = moving << 1 | carry | (state[w] & glob->stars[w]);
            carry = moving >> 63;
        }
    }
    return (state[last] & all) != 0;
}

size_t oc_resp_glob_prefix(struct oc_span pattern, uint8_t *dst) {
    size_t n = 0;

    for (size_t i = 0; i < pattern.len; i++) {
        uint8_t c = pattern.p[i];

        if (c == '*' || c == '?' || c == '[') {
            break;
        }
        if (c == '\\' && i + 1 < pattern.len) {
            c = pattern.p[++i];
        }
        dst[n++] = c;
    }
    return n;
}
