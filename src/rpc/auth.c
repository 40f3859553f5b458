/* The tokens are held as one block; readers share a lock that only a reload takes alone. */
#include "rpc/auth.h"

#include <errno.h>
#include <fcntl.h>
#include <openssl/hmac.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/check.h"
#include "base/hash.h"
#include "base/text.h"
#include "core/codec/base64.h"
#include "io/path.h"

#define FILE_BYTES_MAX ((size_t)256 << 10)
#define TOKENS_MAX     1024u
#define TOKEN_MAX      OC_AUTH_TOKEN_MAX

struct tokens {
    bool open; /* everybody can read the file */
    unsigned count;
    unsigned doubtful_line; /* the first whose token may be a mistake, or 0 */
    unsigned doubtful_count;
    unsigned template_line; /* the first that was skipped as a variable or heading, or 0 */
    unsigned own[OC_AUTH_PEER_TOKENS]; /* in `list`: the admin tokens for peers */
    unsigned own_count;
    struct oc_span list[TOKENS_MAX];
    struct oc_grant grants[TOKENS_MAX];
    uint8_t text[FILE_BYTES_MAX + 1];
};

struct oc_auth {
    char *path;
    bool needs_own;
    pthread_rwlock_t lock; /* tokens; a leaf */
    struct tokens *tokens;
    _Atomic uint64_t refused, rejected, generation;
    _Atomic bool outdated;
    pthread_mutex_t reloading; /* the rest; taken before `lock` */
    uint64_t judged, seen;     /* digests: of the last contents that were parsed, and read */
    uint64_t poll_ns;
};

/* ---- the file ---- */

/* Its length, or a negative code. */
static int64_t read_file(const char *path, struct tokens *t, struct oc_error *err) {
    size_t len = 0;
    struct stat st;
    int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);

    if (fd < 0) {
        return oc_error_errno(err, errno, "cannot read the token file '%s'", path);
    }
    t->open = fstat(fd, &st) == 0 && (st.st_mode & S_IROTH) != 0;
    while (len < sizeof t->text) {
        ssize_t n = read(fd, t->text + len, sizeof t->text - len);

        if (n < 0 && errno == EINTR) {
            continue;
        }
        if (n < 0) {
            int e = errno;

            (void)close(fd); /* only read */
            return oc_error_errno(err, e, "cannot read the token file '%s'", path);
        }
        if (n == 0) {
            break;
        }
        len += (size_t)n;
    }
    (void)close(fd); /* only read */
    if (len == sizeof t->text) {
        return oc_error_set(err, OC_E_INVALID, "the token file '%s' is larger than %zu bytes", path,
                            FILE_BYTES_MAX);
    }
    return (int64_t)len;
}

/* RFC 6750's b64token and whatever else is visible: spaces and controls end a token in a header. */
static bool is_token(struct oc_span s) {
    for (size_t i = 0; i < s.len; i++) {
        if (s.p[i] <= ' ' || s.p[i] >= 0x7f) {
            return false;
        }
    }
    return s.len <= TOKEN_MAX;
}

static int add_line(const char *path, struct tokens *t, unsigned line, struct oc_span text,
                    struct oc_error *err) {
    struct oc_span token = oc_span(text.p, 0);
    struct oc_grant grant;
    struct oc_error why;

    while (token.len < text.len && text.p[token.len] != ' ' && text.p[token.len] != '\t') {
        token.len++;
    }
    if (!is_token(token)) {
        return oc_error_set(err, OC_E_INVALID,
                            "the token file '%s' has no valid token in line %u: at most %u "
                            "visible ASCII characters; look for no-break spaces, control "
                            "characters and a change of encoding",
                            path, line, TOKEN_MAX);
    }
    if (oc_grant_lacks_token(text)) {
        return oc_error_set(err, OC_E_INVALID,
                            "the token file '%s' has a scope or a separator instead of a token in "
                            "line %u: write a scope after its token, on the same line",
                            path, line);
    }
    if (oc_grant_parse(oc_span_part(text, token.len, text.len - token.len), &grant, &why) != 0) {
        return oc_error_set(err, OC_E_INVALID,
                            "the token file '%s' has no valid token in line %u: %s", path, line,
                            why.msg);
    }
    if (oc_grant_token_is_template(token)) {
        if (t->template_line == 0) {
            t->template_line = line;
        }
        return 0;
    }
    grant.token_id = (uint32_t)oc_hash_seeded(token, 0);
    if (t->count == TOKENS_MAX) {
        return oc_error_set(err, OC_E_INVALID, "the token file '%s' holds more than %u tokens",
                            path, TOKENS_MAX);
    }
    for (unsigned i = 0; i < t->count; i++) {
        if (oc_span_equal(token, t->list[i]) && memcmp(&grant, &t->grants[i], sizeof grant) != 0) {
            return oc_error_set(err, OC_E_INVALID,
                                "the token file '%s' repeats a token with another scope in line %u",
                                path, line);
        }
    }
    if (oc_grant_token_is_placeholder(token) ||
        (oc_grant_has(&grant, OC_RIGHT_ADMIN) && oc_grant_token_is_doubtful(token))) {
        if (t->doubtful_count++ == 0) {
            t->doubtful_line = line;
        }
    }
    if (t->own_count == 0 && oc_grant_has(&grant, OC_RIGHT_ADMIN)) {
        t->own[t->own_count++] = t->count;
    }
    t->list[t->count] = token;
    t->grants[t->count++] = grant;
    return 0;
}

static int parse(const char *path, struct tokens *t, size_t len, struct oc_error *err) {
    struct oc_span rest = oc_text_narrow(t->text, len);
    struct oc_span s;

    for (unsigned line = 1; oc_text_next_line(&rest, &s); line++) {
        if (s.len > 0 && s.p[0] != '#' && add_line(path, t, line, s, err) != 0) {
            return OC_E_INVALID;
        }
    }
    return t->count > 0 || t->template_line > 0
               ? 0
               : oc_error_set(err, OC_E_INVALID, "the token file '%s' holds no token", path);
}

static int check_own(const struct oc_auth *a, const struct tokens *t, struct oc_error *err) {
    if (a->needs_own && t->own_count == 0) {
        return oc_error_set(
            err, OC_E_INVALID,
            "the token file '%s' has no token with the scope admin, which the nodes "
            "of a cluster need to call each other%s",
            a->path, t->template_line > 0 ? "; a variable or a heading is no token" : "");
    }
    return 0;
}

static struct oc_span own_token(const struct tokens *t, unsigned i) {
    return t->list[t->own[i]];
}

static bool is_own(const struct tokens *t, struct oc_span token) {
    for (unsigned i = 0; i < t->own_count; i++) {
        if (oc_span_equal(own_token(t, i), token)) {
            return true;
        }
    }
    return false;
}

static void add_own(struct tokens *t, unsigned index) {
    if (t->own_count < OC_AUTH_PEER_TOKENS && oc_grant_has(&t->grants[index], OC_RIGHT_ADMIN) &&
        !is_own(t, t->list[index])) {
        t->own[t->own_count++] = index;
    }
}

/* The parser has chosen the first. `before` is NULL at the start. */
static void choose_own(struct tokens *t, const struct tokens *before) {
    for (unsigned old = 0; before != NULL && old < before->own_count; old++) {
        for (unsigned i = 0; i < t->count; i++) {
            if (oc_span_equal(t->list[i], own_token(before, old))) {
                add_own(t, i);
            }
        }
    }
    for (unsigned i = 0; i < t->count; i++) {
        add_own(t, i);
    }
}

static void tokens_free(struct tokens *t) {
    if (t != NULL) {
        explicit_bzero(t->text, sizeof t->text);
        free(t);
    }
}

/* One read of the file, which may have failed. */
struct token_read {
    struct tokens *tokens; /* not parsed yet */
    int64_t len;           /* or a negative code */
    uint64_t digest;       /* of the text, or of that code */
};

static struct token_read read_tokens(const struct oc_auth *a, struct oc_error *err) {
    struct token_read r = {.tokens = calloc(1, sizeof *r.tokens), .len = OC_E_EXHAUSTED};

    if (r.tokens == NULL) {
        (void)oc_error_set(err, OC_E_EXHAUSTED, "out of memory for the token file '%s'", a->path);
    } else {
        r.len = read_file(a->path, r.tokens, err);
    }
    r.digest = r.len < 0 ? (uint64_t)r.len : oc_hash_key(oc_span(r.tokens->text, (size_t)r.len));
    return r;
}

/* With `reloading` held. Afterwards read->tokens are those that are not in force. */
static int adopt(struct oc_auth *a, struct token_read *read, bool needs_token,
                 struct oc_error *err) {
    struct tokens *t = read->tokens;
    int r = read->len < 0 ? (int)read->len : parse(a->path, t, (size_t)read->len, err);

    if (r == 0) {
        r = check_own(a, t, err);
    }
    if (r == 0 && needs_token && t->count == 0) {
        r = oc_error_set(err, OC_E_INVALID, "the token file '%s' holds only variables or headings",
                         a->path);
    }
    a->judged = a->seen = read->digest;
    atomic_store(&a->outdated, r != 0);
    if (r != 0) {
        return r;
    }
    choose_own(t, a->tokens);
    (void)pthread_rwlock_wrlock(&a->lock);
    read->tokens = a->tokens;
    a->tokens = t;
    (void)pthread_rwlock_unlock(&a->lock);
    atomic_fetch_add(&a->generation, 1);
    return 0;
}

int oc_auth_reload(struct oc_auth *a, struct oc_error *err) {
    pthread_mutex_lock(&a->reloading);
    struct token_read read = read_tokens(a, err);
    int r = adopt(a, &read, false, err);

    pthread_mutex_unlock(&a->reloading);
    tokens_free(read.tokens);
    return r;
}

/* A pipe gives its contents only once. */
static bool is_stream(const char *path) {
    struct stat st;

    return stat(path, &st) == 0 && !S_ISREG(st.st_mode) && !S_ISDIR(st.st_mode);
}

enum oc_auth_renewal oc_auth_renew(struct oc_auth *a, const struct oc_clock *clock,
                                   struct oc_error *err) {
    enum oc_auth_renewal result = OC_AUTH_UNCHANGED;

    pthread_mutex_lock(&a->reloading);
    if (oc_clock_now(clock).mono_ns >= a->poll_ns && !is_stream(a->path)) {
        struct token_read read = read_tokens(a, err);

        a->poll_ns = oc_clock_now(clock).mono_ns + OC_NS_PER_S;
        if (read.digest == a->seen && read.digest != a->judged) {
            result = adopt(a, &read, true, err) == 0 ? OC_AUTH_RENEWED : OC_AUTH_REJECTED;
        }
        a->seen = read.digest;
        tokens_free(read.tokens);
    }
    pthread_mutex_unlock(&a->reloading);
    return result;
}

bool oc_auth_is_outdated(const struct oc_auth *a) {
    return atomic_load(&a->outdated);
}

uint64_t oc_auth_generation(const struct oc_auth *a) {
    return atomic_load(&a->generation);
}

/* ---- life ---- */

int oc_auth_new(const char *path, struct oc_auth **ret, struct oc_error *err) {
    struct oc_auth *a = calloc(1, sizeof *a);

    if (a == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for the token file '%s'", path);
    }
    (void)pthread_rwlock_init(&a->lock, NULL);
    pthread_mutex_init(&a->reloading, NULL);
    a->path = oc_path_dup(path);
    int r = a->path != NULL ? oc_auth_reload(a, err)
                            : oc_error_set(err, OC_E_EXHAUSTED, "out of memory for '%s'", path);
    if (r != 0) {
        oc_auth_free(a);
        return r;
    }
    *ret = a;
    return 0;
}

void oc_auth_free(struct oc_auth *a) {
    if (a != NULL) {
        tokens_free(a->tokens);
        (void)pthread_rwlock_destroy(&a->lock);
        pthread_mutex_destroy(&a->reloading);
        free(a->path);
        free(a);
    }
}

bool oc_auth_file_is_open(struct oc_auth *a) {
    (void)pthread_rwlock_rdlock(&a->lock);
    bool open = a->tokens->open;
    (void)pthread_rwlock_unlock(&a->lock);
    return open;
}

int oc_auth_check(struct oc_auth *a, struct oc_error *err) {
    (void)pthread_rwlock_rdlock(&a->lock);
    unsigned line = a->tokens->template_line;
    unsigned doubtful_line = a->tokens->doubtful_line;
    (void)pthread_rwlock_unlock(&a->lock);
    char also[80] = "";

    if (line == 0) {
        return 0;
    }
    if (doubtful_line > 0) {
        (void)snprintf(also, sizeof also, "; line %u counts as a token, but does not look random",
                       doubtful_line);
    }
    return oc_error_set(err, OC_E_INVALID,
                        "line %u of the token file '%s' grants nothing: expand variables, and "
                        "start headings with #%s",
                        line, a->path, also);
}

bool oc_auth_warning(struct oc_auth *a, struct oc_error *ret) {
    if (oc_auth_check(a, ret) != 0) {
        return true;
    }
    (void)pthread_rwlock_rdlock(&a->lock);
    unsigned line = a->tokens->doubtful_line;
    unsigned count = a->tokens->doubtful_count;
    (void)pthread_rwlock_unlock(&a->lock);
    return line > 0 && oc_error_set(ret, OC_E_INVALID,
                                    "line %u of the token file '%s' counts as a token, but does "
                                    "not look random (such lines: %u): expand variables, start "
                                    "headings with #, drop quotes, and put a space before a scope",
                                    line, a->path, count) != 0;
}

/* ---- asking ---- */

/* All bytes are looked at, whatever they are; only lengths show. */
static bool same(struct oc_span a, struct oc_span b) {
    volatile uint8_t differ = 0;

    if (a.len != b.len) {
        return false;
    }
    for (size_t i = 0; i < a.len; i++) {
        differ = (uint8_t)(differ | (a.p[i] ^ b.p[i]));
    }
    return differ == 0;
}

/* What follows the scheme, in any case (RFC 9110, 11.1), and one space or more. */
static struct oc_span credentials(struct oc_span v, struct oc_span scheme) {
    size_t at = scheme.len;

    if (v.len <= at || v.p[at] != ' ' || !oc_text_is(oc_span(v.p, at), scheme)) {
        return OC_SPAN_EMPTY;
    }
    while (at < v.len && v.p[at] == ' ') {
        at++;
    }
    return oc_span(v.p + at, v.len - at);
}

/* RFC 7617: the base64 of "user:password". Tokens have no user name. */
bool oc_auth_grant_header(struct oc_auth *a, struct oc_span authorization, struct oc_grant *ret) {
    struct oc_span basic = credentials(authorization, OC_SPAN_LIT("basic"));
    uint8_t pair[2 * TOKEN_MAX];
    size_t len = 0;

    if (basic.len == 0 || oc_base64_decoded_max(basic.len) > sizeof pair) {
        return oc_auth_grant(a, credentials(authorization, OC_SPAN_LIT("bearer")), ret);
    }
    const uint8_t *colon = oc_base64_decode(pair, basic, &len) == 0 ? memchr(pair, ':', len) : NULL;
    bool allowed = oc_auth_grant(
        a, colon != NULL ? oc_span(colon + 1, len - (size_t)(colon + 1 - pair)) : OC_SPAN_EMPTY,
        ret);

    explicit_bzero(pair, sizeof pair);
    return allowed;
}

bool oc_auth_grant(struct oc_auth *a, struct oc_span token, struct oc_grant *ret) {
    bool allowed = false;

    if (token.len > 0 && token.len <= TOKEN_MAX) {
        (void)pthread_rwlock_rdlock(&a->lock);
        for (unsigned i = 0; i < a->tokens->count; i++) {
            if (same(token, a->tokens->list[i])) {
                *ret = a->tokens->grants[i];
                ret->token_count = (uint16_t)a->tokens->count;
                allowed = true;
            }
        }
        (void)pthread_rwlock_unlock(&a->lock);
    }
    if (!allowed) {
        atomic_fetch_add_explicit(&a->refused, 1, memory_order_relaxed);
    }
    return allowed;
}

uint64_t oc_auth_refused(const struct oc_auth *a) {
    return atomic_load_explicit(&a->refused, memory_order_relaxed);
}

void oc_auth_note_rejected(struct oc_auth *a) {
    atomic_fetch_add_explicit(&a->rejected, 1, memory_order_relaxed);
}

uint64_t oc_auth_rejected(const struct oc_auth *a) {
    return atomic_load_explicit(&a->rejected, memory_order_relaxed);
}

int oc_auth_require_own(struct oc_auth *a, struct oc_error *err) {
    a->needs_own = true;
    return check_own(a, a->tokens, err);
}

static bool mac(struct oc_span token, struct oc_span message, uint8_t ret[OC_AUTH_MAC_BYTES]) {
    return HMAC(EVP_sha256(), token.p, (int)token.len, message.p, message.len, ret, NULL) != NULL;
}

bool oc_auth_sign(struct oc_auth *a, struct oc_span message, struct oc_auth_macs *ret) {
    bool ok = true;

    (void)pthread_rwlock_rdlock(&a->lock);
    ret->count = a->tokens->own_count;
    for (unsigned i = 0; i < ret->count && ok; i++) {
        ok = mac(own_token(a->tokens, i), message, ret->v[i]);
    }
    (void)pthread_rwlock_unlock(&a->lock);
    return ok;
}

static bool has_mac(const struct oc_auth_macs *macs, struct oc_span token, struct oc_span message) {
    uint8_t own[OC_AUTH_MAC_BYTES];
    bool found = false;

    if (!mac(token, message, own)) {
        return false;
    }
    for (unsigned i = 0; i < macs->count && !found; i++) {
        found = same(oc_span(macs->v[i], sizeof own), oc_span(own, sizeof own));
    }
    return found;
}

bool oc_auth_verify(struct oc_auth *a, struct oc_span message, const struct oc_auth_macs *macs,
                    struct oc_auth_reply *reply) {
    bool allowed = false;

    (void)pthread_rwlock_rdlock(&a->lock);
    const struct tokens *t = a->tokens;

    for (unsigned i = 0; i < t->own_count && !allowed; i++) {
        allowed = has_mac(macs, own_token(t, i), message);
        if (allowed && reply != NULL) {
            reply->grant = t->grants[t->own[i]];
            reply->grant.token_count = (uint16_t)t->count;
            allowed = mac(own_token(t, i), reply->message, reply->mac);
        }
    }
    (void)pthread_rwlock_unlock(&a->lock);
    if (!allowed) {
        atomic_fetch_add_explicit(&a->refused, 1, memory_order_relaxed);
    }
    return allowed;
}
