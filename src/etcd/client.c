/* Only the current endpoint has a channel. Failing over frees it, which also discards a connection
 * to a stalled server and makes the next attempt resolve the host name again.
 *
 * With a user, the client logs in before its first call. A login costs etcd a password hash, so the
 * token is kept for later channels; all members accept it. etcd lets tokens expire, so a call that
 * is refused with an earlier token logs in again and is sent once more. */
#include "etcd/client.h"

#include <stdlib.h>
#include <strings.h>

#include "base/check.h"
#include "etcd/wire.h"
#include "io/tcp.h"
#include "rpc/client.h"

#define MESSAGE_MAX_BYTES (32u << 20)
#define DECODED_MAX_BYTES (64u << 20)
#define PING_INTERVAL_MS  10000u /* etcd disconnects clients that ping more often than every 5 s */
/* A member forwards a keep-alive to the leader, and waits for a leader that hangs even after
 * another has been elected. So this last part of the deadline goes to a second attempt at the same
 * member. That keeps the Watch open, and spares a move to the next endpoint, which may be the hung
 * leader. */
#define SECOND_ATTEMPT_MS 1000u
/* For the same reason we stay with a member that refuses so many keep-alives in a row during an
 * election. The caller's pauses make that about a second, which the shortest lease can spare. */
#define LEADERLESS_MAX 5u
/* After its restart, etcd hashes the passwords of all managers side by side, and goes on with
 * abandoned logins. Connection attempts and pings find a dead member before this deadline. */
#define LOGIN_TIMEOUT_MS 600000u
/* It is slow to answer pings meanwhile. Other calls find a hung member by their own deadlines. */
#define LOGIN_PING_TIMEOUT_MS 30000u
/* A restored or replaced etcd does not refuse a token from its future, but waits for that. So a
 * token is given up after so many calls in a row have timed out. */
#define TOKEN_TIMEOUTS_MAX 3u

struct call_slot {
    struct oc_client_call *call; /* NULL: free, or waiting */
    bool waiting;                /* for the login */
    bool logged_in;              /* since this call began */
    bool may_repeat;             /* the first attempt of a keep-alive */
    struct oc_buf message;
    uint64_t deadline_ns; /* not of a Watch */
    enum oc_etcd_method method;
    size_t endpoint;
    bool orphaned; /* its channel was freed because the other slot failed */
};

struct oc_etcd {
    struct oc_etcd_config cfg;
    struct call_slot slots[2];
    struct oc_channel *channel; /* to `current`; NULL until a call needs it */
    struct oc_client_call *login;
    struct oc_buf token; /* empty if etcd has authentication turned off */
    bool has_token;
    unsigned token_timeouts;
    size_t current;
    unsigned leaderless; /* keep-alives in a row that this channel refused for that reason */
    unsigned refs;       /* the owner's, and one for each channel that is not freed yet */
    struct oc_letter release;
    void (*freed)(void *arg);
    void *freed_arg;
    char addrs[][OC_ETCD_ADDR_MAX];
};

static int bad_endpoint(struct oc_error *err, const char *text, const char *why) {
    return oc_error_set(err, OC_E_INVALID, "cannot use the etcd endpoint '%.200s': %s", text, why);
}

static bool strip_scheme(struct oc_span *text, const char *scheme) {
    size_t len = strlen(scheme);

    if (text->len < len || strncasecmp((const char *)text->p, scheme, len) != 0) {
        return false;
    }
    *text = oc_span_part(*text, len, text->len - len);
    return true;
}

bool oc_etcd_has_scheme(const char *text, const char *scheme) {
    struct oc_span rest = oc_span_trim(oc_span_str(text));

    return strip_scheme(&rest, scheme);
}

int oc_etcd_parse_endpoint(const char *text, char ret_addr[OC_ETCD_ADDR_MAX],
                           struct oc_error *err) {
    static const char allowed[] =
        "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_.-:[]%";
    struct oc_span rest = oc_span_trim(oc_span_str(text));
    char addr[OC_ETCD_ADDR_MAX] = "";
    char host[256];
    uint16_t port;

    if (!strip_scheme(&rest, "https://")) {
        strip_scheme(&rest, "http://");
    }
    while (rest.len > 0 && rest.p[rest.len - 1] == '/') {
        rest.len--;
    }
    if (rest.len >= sizeof addr) {
        return bad_endpoint(err, text, "it is too long");
    }
    memcpy(addr, rest.p, rest.len);
    if (strspn(addr, allowed) != rest.len ||
        oc_addr_split(addr, host, sizeof host, &port, NULL) != 0 || host[0] == '\0' || port == 0) {
        return bad_endpoint(err, text, "write http://HOST:PORT, as in http://10.0.0.1:2379");
    }
    memcpy(ret_addr, addr, sizeof addr);
    return 0;
}

static void unref(void *arg) {
    struct oc_etcd *e = arg;

    if (--e->refs == 0) {
        void (*freed)(void *) = e->freed;
        void *freed_arg = e->freed_arg;

        oc_buf_done(&e->slots[OC_ETCD_SLOT_REQUEST].message);
        oc_buf_done(&e->slots[OC_ETCD_SLOT_WATCH].message);
        oc_buf_done(&e->token);
        free(e);
        freed(freed_arg);
    }
}

static void on_release(struct oc_letter *letter) {
    unref(OC_CONTAINER(letter, struct oc_etcd, release));
}

int oc_etcd_new(const struct oc_etcd_config *cfg, struct oc_etcd **ret, struct oc_error *err) {
    static const struct oc_etcd_access plain;
    const struct oc_etcd_access *access = cfg->access != NULL ? cfg->access : &plain;

    /* Before any endpoint is quoted: a comma in a password has split it over several of them. */
    for (size_t i = 0; i < cfg->endpoint_count; i++) {
        if (strchr(cfg->endpoints[i], '@') != NULL) {
            return oc_error_set(err, OC_E_INVALID,
                                "cannot use an etcd endpoint with a user or password in it: use "
                                "--etcd-user and --etcd-password-file");
        }
    }
    if (cfg->endpoint_count == 0 || cfg->endpoint_count > OC_ETCD_ENDPOINTS_MAX) {
        return oc_error_set(err, OC_E_INVALID, "give 1 to %u etcd endpoints, not %zu",
                            OC_ETCD_ENDPOINTS_MAX, cfg->endpoint_count);
    }
    struct oc_etcd *e = calloc(1, sizeof *e + cfg->endpoint_count * sizeof e->addrs[0]);
    if (e == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory");
    }
    for (size_t i = 0; i < cfg->endpoint_count; i++) {
        int rv = oc_etcd_parse_endpoint(cfg->endpoints[i], e->addrs[i], err);

        if (rv == 0 &&
            oc_etcd_has_scheme(cfg->endpoints[i], access->tls != NULL ? "http://" : "https://")) {
            rv = bad_endpoint(err, cfg->endpoints[i], "with TLS, every endpoint must be https://");
        }
        if (rv != 0) {
            free(e);
            return rv;
        }
    }
    e->cfg = *cfg;
    e->cfg.access = access;
    oc_buf_init(&e->slots[OC_ETCD_SLOT_REQUEST].message, MESSAGE_MAX_BYTES);
    oc_buf_init(&e->slots[OC_ETCD_SLOT_WATCH].message, MESSAGE_MAX_BYTES);
    oc_buf_init(&e->token, MESSAGE_MAX_BYTES);
    e->refs = 1;
    e->release.fn = on_release;
    *ret = e;
    return 0;
}

static int open_channel(struct oc_etcd *e) {
    uint64_t ping_timeout_ms =
        e->cfg.access->user != NULL ? LOGIN_PING_TIMEOUT_MS : OC_ETCD_TIMEOUT_MS;
    /* With "hasleader", a member that is cut off from its cluster fails calls and ends Watches. */
    const struct oc_channel_config cfg = {.addr = e->addrs[e->current],
                                          .connect_timeout_ms = OC_ETCD_TIMEOUT_MS,
                                          .keepalive_ms = PING_INTERVAL_MS,
                                          .keepalive_timeout_ms = ping_timeout_ms,
                                          .ping_sparingly = true,
                                          .max_message_bytes = MESSAGE_MAX_BYTES,
                                          .tls = e->cfg.access->tls,
                                          .metadata = {{"hasleader", OC_SPAN_LIT("true")}}};
    int rv = oc_channel_new(e->cfg.loop, &cfg, &e->channel, NULL);

    e->refs += rv == 0;
    return rv;
}

static void close_channel(struct oc_etcd *e) {
    if (e->channel != NULL) {
        e->slots[OC_ETCD_SLOT_REQUEST].orphaned = true;
        e->slots[OC_ETCD_SLOT_WATCH].orphaned = true;
        e->leaderless = 0;
        oc_channel_free(OC_TAKE(e->channel), unref, e);
    }
}

void oc_etcd_cancel(struct oc_etcd *e, enum oc_etcd_slot slot) {
    e->slots[slot].waiting = false;
    if (e->slots[slot].call != NULL) {
        oc_client_call_cancel(OC_TAKE(e->slots[slot].call));
    }
}

void oc_etcd_free(struct oc_etcd *e, void (*freed)(void *arg), void *arg) {
    OC_CHECK(e->freed == NULL && freed != NULL);
    e->freed = freed;
    e->freed_arg = arg;
    oc_etcd_cancel(e, OC_ETCD_SLOT_REQUEST);
    oc_etcd_cancel(e, OC_ETCD_SLOT_WATCH);
    close_channel(e);
    oc_loop_post(e->cfg.loop, &e->release);
}

/* NULL if the call was cancelled or has had its reply. */
static struct call_slot *find_slot(struct oc_etcd *e, const struct oc_client_call *call) {
    for (size_t i = 0; i < OC_ARRAY_LEN(e->slots); i++) {
        if (e->slots[i].call == call) {
            return &e->slots[i];
        }
    }
    return NULL;
}

/* etcd answers UNKNOWN if it notices the deadline before we do. */
static bool is_timeout(int code) {
    return code == OC_E_DEADLINE || code == OC_E_UNKNOWN;
}

static void set_deadline(const struct oc_etcd *e, struct call_slot *slot) {
    uint64_t timeout_ms = OC_ETCD_TIMEOUT_MS;

    if (slot->may_repeat) {
        timeout_ms -= SECOND_ATTEMPT_MS;
    }
    slot->deadline_ns = oc_loop_now(e->cfg.loop).mono_ns + timeout_ms * OC_NS_PER_MS;
}

/* etcd has answered, but will not do this, as at its quota. Only an open Watch shows that a refusal
 * for another reason is not due to this endpoint's configuration. */
static bool is_refusal(const struct oc_etcd *e, enum oc_etcd_method method, int code) {
    if (method == OC_ETCD_WATCH || method == OC_ETCD_KEEP_ALIVE) {
        return false;
    }
    return code == OC_E_EXHAUSTED ||
           (e->slots[OC_ETCD_SLOT_WATCH].call != NULL &&
            (code == OC_E_INVALID || code == OC_E_PERMISSION || code == OC_E_PRECONDITION));
}

static void deliver(struct oc_etcd *e, const struct call_slot *slot,
                    const struct oc_etcd_reply *reply) {
    bool endpoint_works = reply->code == 0 || reply->code == OC_E_NOT_FOUND ||
                          reply->code == OC_E_RANGE || is_refusal(e, slot->method, reply->code);

    if (slot->method == OC_ETCD_KEEP_ALIVE && !slot->orphaned) {
        bool electing = reply->code == OC_E_UNAVAILABLE &&
                        oc_span_equal(reply->cause, OC_SPAN_LIT("etcdserver: no leader"));

        e->leaderless = electing ? e->leaderless + 1 : 0;
        endpoint_works |= electing && e->leaderless <= LEADERLESS_MAX;
    }
    if (!endpoint_works && !slot->orphaned) {
        close_channel(e);
        e->current = (e->current + 1) % e->cfg.endpoint_count;
    }
    e->cfg.reply(e->cfg.arg, slot->method, e->addrs[slot->endpoint], reply);
}

static void on_message(struct oc_client_call *call, struct oc_span message) {
    struct oc_etcd *e = oc_client_call_user(call);
    struct call_slot *slot = find_slot(e, call);
    struct oc_arena arena;

    if (slot == NULL) {
        return;
    }
    e->token_timeouts = 0;
    oc_arena_init(&arena, DECODED_MAX_BYTES);
    struct oc_etcd_reply reply = oc_etcd_decode(slot->method, message, &arena);
    if (reply.code != 0) {
        oc_client_call_cancel(OC_TAKE(slot->call));
    } else if (slot->method == OC_ETCD_KEEP_ALIVE) {
        oc_client_call_half_close(OC_TAKE(slot->call));
    } else if (slot->method != OC_ETCD_WATCH) {
        slot->call = NULL;
    }
    deliver(e, slot, &reply);
    oc_arena_done(&arena);
}

static int start_call(struct oc_etcd *e, struct call_slot *slot);

/* etcd answers an expired token with the first, and a token from before a change of its users or
 * roles with one of the others. */
static bool login_may_help(const struct oc_etcd *e, const struct call_slot *slot, int code) {
    return e->cfg.access->user != NULL && !slot->logged_in && !slot->orphaned &&
           (code == OC_E_UNAUTHENTICATED || code == OC_E_INVALID || code == OC_E_PERMISSION);
}

static void on_closed(struct oc_client_call *call, int code, struct oc_span message) {
    struct oc_etcd *e = oc_client_call_user(call);
    struct call_slot *slot = find_slot(e, call);
    struct oc_etcd_reply reply = {.code = code, .cause = message};

    if (slot == NULL) {
        return;
    }
    slot->call = NULL;
    if (is_timeout(code) && slot->may_repeat && !slot->orphaned) {
        slot->may_repeat = false;
        slot->deadline_ns = oc_loop_now(e->cfg.loop).mono_ns + SECOND_ATTEMPT_MS * OC_NS_PER_MS;
        if (start_call(e, slot) == 0) {
            return;
        }
    }
    if (is_timeout(code) && !oc_client_call_unprocessed(call) &&
        ++e->token_timeouts >= TOKEN_TIMEOUTS_MAX) {
        e->has_token = false;
    }
    if (login_may_help(e, slot, code)) {
        e->has_token = false;
        if (start_call(e, slot) == 0) {
            return;
        }
    }
    if (code == 0) {
        reply.code = OC_E_UNAVAILABLE;
        reply.cause = OC_SPAN_LIT("the server ended the call without a reply");
    } else if (code == OC_E_CANCELLED && slot->orphaned) {
        reply.code = OC_E_UNAVAILABLE;
        reply.cause = OC_SPAN_LIT("another call on the same connection failed");
    }
    deliver(e, slot, &reply);
}

static void on_token(struct oc_client_call *call, struct oc_span message) {
    struct oc_etcd *e = oc_client_call_user(call);
    struct oc_arena arena;

    oc_arena_init(&arena, DECODED_MAX_BYTES);
    e->token.len = 0;
    struct oc_span token = oc_etcd_decode_token(message, &arena);
    (void)oc_buf_append(&e->token, token.p, token.len); /* without it, etcd refuses the next call */
    oc_arena_done(&arena);
}

static void on_login_closed(struct oc_client_call *call, int code, struct oc_span message) {
    struct oc_etcd *e = oc_client_call_user(call);
    bool waited[OC_ARRAY_LEN(e->slots)];

    e->login = NULL;
    /* FAILED_PRECONDITION: authentication is turned off. */
    e->has_token = code == 0 || code == OC_E_PRECONDITION;
    e->token_timeouts = 0;
    for (size_t i = 0; i < OC_ARRAY_LEN(e->slots); i++) {
        waited[i] = e->slots[i].waiting;
    }
    for (size_t i = 0; i < OC_ARRAY_LEN(e->slots); i++) {
        struct call_slot *slot = &e->slots[i];
        struct oc_etcd_reply reply = {.code = code, .cause = message};

        if (!waited[i] || !slot->waiting) {
            continue;
        }
        slot->waiting = false;
        /* After CANCELLED, the call goes to the next endpoint. */
        if (e->has_token || code == OC_E_CANCELLED) {
            set_deadline(e, slot);
            reply = (struct oc_etcd_reply){.code = start_call(e, slot)};
        } else if (code == 0 || code == OC_E_NOT_FOUND || code == OC_E_RANGE) {
            reply.code = OC_E_UNAVAILABLE; /* these mean something else to the caller */
        }
        if (reply.code != 0) {
            deliver(e, slot, &reply);
        }
    }
}

static int start_login(struct oc_etcd *e) {
    static const struct oc_client_events events = {.message = on_token, .closed = on_login_closed};
    struct oc_buf message;

    e->token.len = 0;
    oc_buf_init(&message, MESSAGE_MAX_BYTES);
    int rv = oc_etcd_encode_login(e->cfg.access->user, e->cfg.access->password, &message);
    if (rv == 0) {
        rv = oc_client_call_new(e->channel, OC_ETCD_LOGIN_PATH, &events, e, LOGIN_TIMEOUT_MS, NULL,
                                0, &e->login);
    }
    if (rv == 0) {
        (void)oc_client_call_send_copy(e->login, oc_buf_span(&message)); /* the only message */
        oc_client_call_half_close(e->login);
    }
    oc_buf_done(&message);
    return rv;
}

static int start_call(struct oc_etcd *e, struct call_slot *slot) {
    static const struct oc_client_events events = {.message = on_message, .closed = on_closed};
    const struct oc_metadata token = {"token", oc_buf_span(&e->token)};
    bool watch = slot->method == OC_ETCD_WATCH;
    uint64_t now_ns = oc_loop_now(e->cfg.loop).mono_ns;
    uint64_t left_ms =
        slot->deadline_ns > now_ns + OC_NS_PER_MS ? (slot->deadline_ns - now_ns) / OC_NS_PER_MS : 1;
    int rv = e->channel != NULL ? 0 : open_channel(e);

    slot->endpoint = e->current;
    slot->orphaned = false;
    if (rv == 0 && e->cfg.access->user != NULL && !e->has_token) {
        rv = e->login != NULL ? 0 : start_login(e);
        slot->waiting = slot->logged_in = rv == 0;
        return rv;
    }
    if (rv == 0) {
        rv = oc_client_call_new(e->channel, oc_etcd_path(slot->method), &events, e,
                                watch ? 0 : left_ms, &token, token.value.len > 0, &slot->call);
    }
    if (rv != 0) {
        return rv;
    }
    (void)oc_client_call_send_copy(slot->call, oc_buf_span(&slot->message)); /* the only message */
    /* etcd's proxy cancels a stream that is half-closed before its reply. */
    if (!watch && slot->method != OC_ETCD_KEEP_ALIVE) {
        oc_client_call_half_close(slot->call);
    }
    return 0;
}

int oc_etcd_send(struct oc_etcd *e, const struct oc_etcd_request *request) {
    struct call_slot *slot = &e->slots[oc_etcd_slot_of(request->method)];

    OC_CHECK(slot->call == NULL && !slot->waiting && e->freed == NULL);
    slot->method = request->method;
    slot->logged_in = false;
    slot->may_repeat = request->method == OC_ETCD_KEEP_ALIVE;
    set_deadline(e, slot);
    slot->message.len = 0;
    int rv = oc_etcd_encode(request, &slot->message);
    return rv != 0 ? rv : start_call(e, slot);
}
