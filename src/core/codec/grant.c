/* A scope that is not understood is an error: guessing could give a token too many rights. */
#include "core/codec/grant.h"

#include <string.h>

#include "base/mem.h"
#include "base/text.h"
#include "core/codec/percent.h"

#define PREFIX_WORD   "prefix="
#define SHORT_TOKEN   12u
#define WORD_DIGITS   8u /* a date */
#define WORD_SWITCHES 3u

/* Empty at the end. */
static struct oc_span next_word(struct oc_span *rest) {
    struct oc_span text = oc_text_trim(*rest);
    size_t len = 0;

    while (len < text.len && text.p[len] != ' ' && text.p[len] != '\t') {
        len++;
    }
    *rest = oc_span_part(text, len, text.len - len);
    return oc_span_part(text, 0, len);
}

static unsigned rights_named(struct oc_span word) {
    static const struct {
        const char *name;
        unsigned rights;
    } scopes[] = {
        {"read", OC_RIGHT_READ},       {"write", OC_RIGHT_READ | OC_RIGHT_WRITE},
        {"metrics", OC_RIGHT_METRICS}, {"router", OC_RIGHT_ROUTER},
        {"admin", OC_RIGHTS_ALL},
    };

    for (size_t i = 0; i < OC_ARRAY_LEN(scopes); i++) {
        if (oc_text_is(word, oc_span_str(scopes[i].name))) {
            return scopes[i].rights;
        }
    }
    return 0;
}

static bool is_prefix(struct oc_span word) {
    const struct oc_span start = OC_SPAN_LIT(PREFIX_WORD);

    return word.len >= start.len && oc_text_is(oc_span_part(word, 0, start.len), start);
}

/* Also what people write for a scope, although oc_grant_parse refuses it. */
static bool suggests_scope(struct oc_span word) {
    static const char *const others[] = {"only", "readonly", "readwrite", "ro",
                                         "rw",   "scope",    "scopes",    "prefix"};

    for (size_t i = 0; i < OC_ARRAY_LEN(others); i++) {
        if (oc_text_is(word, oc_span_str(others[i]))) {
            return true;
        }
    }
    return rights_named(word) != 0;
}

static bool is_alphanumeric(uint8_t c) {
    return (c >= '0' && c <= '9') || ((c | 0x20) >= 'a' && (c | 0x20) <= 'z');
}

bool oc_grant_lacks_token(struct oc_span line) {
    struct oc_span word = next_word(&line);
    bool scope = false, uniform = true;

    if (oc_span_equal(word, next_word(&line))) {
        return false;
    }
    for (size_t at = 0, len = 0; at < word.len; at += len + 1, len = 0) {
        struct oc_span rest = oc_span_part(word, at, word.len - at);

        while (len < rest.len && is_alphanumeric(rest.p[len])) {
            len++;
        }
        if (is_prefix(rest) || (scope && rest.p[-1] == '#')) {
            return true;
        }
        if (len > 0 && !suggests_scope(oc_span_part(rest, 0, len))) {
            return false;
        }
        scope = scope || len > 0;
        uniform = uniform && rest.p[0] == word.p[0];
    }
    return scope || uniform;
}

static bool contains(struct oc_span text, const char *part) {
    return memmem(text.p, text.len, part, strlen(part)) != NULL;
}

bool oc_grant_token_is_placeholder(struct oc_span token) {
    return strchr("$%<@{", token.p[0]) != NULL || contains(token, "${") || contains(token, "$(") ||
           contains(token, "{{");
}

/* Brackets may be nested, as in ${A:-${B}}. But ${A}text${B} may have a secret in the middle. */
static bool is_enclosed(struct oc_span token, const char *opening, uint8_t closing) {
    size_t len = token.len;

    while (len > 0 && token.p[len - 1] == closing) {
        len--;
    }
    return len < token.len && oc_span_starts_with(token, oc_span_str(opening)) &&
           memchr(token.p, closing, len) == NULL;
}

bool oc_grant_token_is_template(struct oc_span token) {
    return is_enclosed(token, "${", '}') || is_enclosed(token, "$(", ')') ||
           is_enclosed(token, "{{", '}') || is_enclosed(token, "[", ']');
}

/* Brackets, quotes, another language's comment, a list or NAME=VALUE. Hex and Base64 have none. */
static bool has_markup(struct oc_span token) {
    while (token.len > 1 && token.p[token.len - 1] == '=') {
        token.len--;
    }
    uint8_t first = token.p[0];
    uint8_t last = token.p[token.len - 1];

    return (!is_alphanumeric(first) && strchr("+/-_", first) == NULL) ||
           (!is_alphanumeric(last) && strchr("+/-_", last) == NULL) ||
           oc_span_starts_with(token, OC_SPAN_LIT("//")) ||
           oc_span_starts_with(token, OC_SPAN_LIT("---")) || contains(token, "=") ||
           contains(token, ",") || contains(token, ";");
}

/* Whether two lower-case letters follow the capital at `at`. */
static bool starts_word(struct oc_span token, size_t at) {
    return at + 2 < token.len && token.p[at + 1] >= 'a' && token.p[at + 2] >= 'a';
}

/* Such as Production-tokens-2025 or CHANGE_ME_PLEASE. Random text switches often between digits and
 * letters, and from lower to upper case. */
static bool is_words(struct oc_span token) {
    unsigned switches = 0;
    unsigned digits = 0;

    for (size_t i = 1; i < token.len; i++) {
        uint8_t before = token.p[i - 1];
        uint8_t c = token.p[i];

        if (!is_alphanumeric(before) || !is_alphanumeric(c)) {
            continue;
        }
        if ((before <= '9') != (c <= '9') ||
            (before >= 'a' && c <= 'Z' && !starts_word(token, i))) {
            switches++;
        }
        if (c <= '9') {
            digits++;
        }
    }
    return digits <= WORD_DIGITS && switches <= WORD_SWITCHES;
}

bool oc_grant_token_is_doubtful(struct oc_span token) {
    size_t at = token.len;

    while (at > 0 && strchr(",:;=", token.p[at - 1]) == NULL) {
        at--;
    }
    return token.len < SHORT_TOKEN || has_markup(token) || is_words(token) ||
           suggests_scope(oc_span_part(token, at, token.len - at));
}

/* Quotes, lists and wildcards would be taken literally, which nobody who writes them expects. */
static bool is_literal(struct oc_span text) {
    for (size_t i = 0; i < text.len; i++) {
        if (text.p[i] <= ' ' || text.p[i] >= 0x7f || strchr("\"'*,", text.p[i]) != NULL) {
            return false;
        }
    }
    return true;
}

static int add_prefix(struct oc_grant *grant, struct oc_span text, struct oc_error *err) {
    size_t used = grant->prefix_count > 0 ? grant->ends[grant->prefix_count - 1] : 0;
    uint8_t decoded[3 * OC_GRANT_PREFIX_BYTES];
    size_t len = text.len;

    if (text.len == 0) {
        return oc_error_set(err, OC_E_INVALID,
                            "a prefix is empty (leave it out to allow all keys)");
    }
    if (!is_literal(text) || (text.len <= sizeof decoded &&
                              oc_percent_decode_url(decoded, text, OC_PERCENT_PATH, &len) != 0)) {
        return oc_error_set(
            err, OC_E_INVALID,
            "a prefix is literal: write %%XX for blanks, quotes, '*', ',', '%%' and "
            "bytes outside ASCII");
    }
    if (grant->prefix_count == OC_GRANT_PREFIXES || len > OC_GRANT_PREFIX_BYTES - used) {
        return oc_error_set(err, OC_E_INVALID,
                            "a token has at most %u prefixes, of %u bytes in all",
                            OC_GRANT_PREFIXES, OC_GRANT_PREFIX_BYTES);
    }
    memcpy(grant->prefixes + used, decoded, len);
    grant->ends[grant->prefix_count++] = (uint8_t)(used + len);
    return 0;
}

int oc_grant_parse(struct oc_span words, struct oc_grant *ret, struct oc_error *err) {
    const size_t skip = sizeof PREFIX_WORD - 1;
    struct oc_span word = next_word(&words);
    struct oc_grant grant = {.rights = word.len == 0 ? OC_RIGHTS_ALL : 0};

    for (unsigned n = 2; word.len > 0 && word.p[0] != '#'; n++, word = next_word(&words)) {
        unsigned rights = rights_named(word);

        if (rights != 0 && grant.prefix_count > 0 && grant.rights != 0) {
            return oc_error_set(
                err, OC_E_INVALID,
                "all rights apply to all prefixes: write the rights first, or use two tokens");
        }
        if (rights != 0) {
            grant.rights |= (uint8_t)rights;
        } else if (!is_prefix(word)) {
            return oc_error_set(
                err, OC_E_INVALID,
                "word %u is not read, write, metrics, router, admin or prefix=TEXT (a token "
                "has no spaces)",
                n);
        } else if (add_prefix(&grant, oc_span_part(word, skip, word.len - skip), err) != 0) {
            return OC_E_INVALID;
        }
    }
    if (grant.prefix_count > 0 &&
        (!oc_grant_has(&grant, OC_RIGHT_READ) || oc_grant_has(&grant, OC_RIGHT_ADMIN))) {
        return oc_error_set(err, OC_E_INVALID, "a prefix needs read or write, and excludes admin");
    }
    if (grant.rights == 0) {
        return oc_error_set(err, OC_E_INVALID,
                            "write read, write, metrics or admin before the comment");
    }
    *ret = grant;
    return 0;
}

bool oc_grant_covers(const struct oc_grant *grant, struct oc_span key) {
    if (grant == NULL || grant->prefix_count == 0) {
        return true;
    }
    for (size_t i = 0, start = 0; i < grant->prefix_count; start = grant->ends[i++]) {
        if (oc_span_starts_with(key, oc_span(grant->prefixes + start, grant->ends[i] - start))) {
            return true;
        }
    }
    return false;
}
