/* Only the current endpoint has a channel. Failing over frees it, which also discards a connection
 * to a stalled server and makes the next attempt resolve the host name again. */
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

struct slot {
    struct oc_client_call *call; /* NULL: free */
    enum oc_etcd_method method;
    size_t endpoint;
    bool orphaned; /* its channel was freed because the other slot failed */
};

struct oc_etcd {
    struct oc_etcd_config cfg;
    struct slot slots[2];
    struct oc_channel *channel; /* to `current`; NULL until a call needs it */
    size_t current;
    unsigned refs; /* the owner's, and one for each channel that is not freed yet */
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

int oc_etcd_parse_endpoint(const char *text, char ret_addr[OC_ETCD_ADDR_MAX],
                           struct oc_error *err) {
    static const char allowed[] =
        "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_.-:[]%";
    struct oc_span rest = oc_span_trim(oc_span_str(text));
    char addr[OC_ETCD_ADDR_MAX] = "";
    char host[256];
    uint16_t port;

    if (strip_scheme(&rest, "https://")) {
        return bad_endpoint(err, text, "https:// is not supported; use http://HOST:PORT");
    }
    strip_scheme(&rest, "http://");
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

        free(e);
        freed(freed_arg);
    }
}

static void on_release(struct oc_letter *letter) {
    unref(OC_CONTAINER(letter, struct oc_etcd, release));
}

int oc_etcd_new(const struct oc_etcd_config *cfg, struct oc_etcd **ret, struct oc_error *err) {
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

        if (rv != 0) {
            free(e);
            return rv;
        }
    }
    e->cfg = *cfg;
    e->refs = 1;
    e->release.fn = on_release;
    *ret = e;
    return 0;
}

static int open_channel(struct oc_etcd *e) {
    /* With "hasleader", a member that is cut off from its cluster fails calls and ends Watches. */
    const struct oc_channel_config cfg = {.addr = e->addrs[e->current],
                                          .connect_timeout_ms = OC_ETCD_TIMEOUT_MS,
                                          .keepalive_ms = PING_INTERVAL_MS,
                                          .keepalive_timeout_ms = OC_ETCD_TIMEOUT_MS,
                                          .ping_sparingly = true,
                                          .max_message_bytes = MESSAGE_MAX_BYTES,
                                          .metadata = {{"hasleader", OC_SPAN_LIT("true")}}};
    int rv = oc_channel_new(e->cfg.loop, &cfg, &e->channel, NULL);

    e->refs += rv == 0;
    return rv;
}

static void close_channel(struct oc_etcd *e) {
    if (e->channel != NULL) {
        e->slots[OC_ETCD_SLOT_REQUEST].orphaned = true;
        e->slots[OC_ETCD_SLOT_WATCH].orphaned = true;
        oc_channel_free(OC_TAKE(e->channel), unref, e);
    }
}

void oc_etcd_cancel(struct oc_etcd *e, enum oc_etcd_slot slot) {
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
static struct slot *find_slot(struct oc_etcd *e, const struct oc_client_call *call) {
    for (size_t i = 0; i < OC_ARRAY_LEN(e->slots); i++) {
        if (e->slots[i].call == call) {
            return &e->slots[i];
        }
    }
    return NULL;
}

static void deliver(struct oc_etcd *e, const struct slot *slot, const struct oc_etcd_reply *reply) {
    bool endpoint_works =
        reply->code == 0 || reply->code == OC_E_NOT_FOUND || reply->code == OC_E_RANGE;

    if (!endpoint_works && !slot->orphaned) {
        close_channel(e);
        e->current = (e->current + 1) % e->cfg.endpoint_count;
    }
    e->cfg.reply(e->cfg.arg, slot->method, e->addrs[slot->endpoint], reply);
}

static void on_message(struct oc_client_call *call, struct oc_span message) {
    struct oc_etcd *e = oc_client_call_user(call);
    struct slot *slot = find_slot(e, call);
    struct oc_arena arena;

    if (slot == NULL) {
        return;
    }
    oc_arena_init(&arena, DECODED_MAX_BYTES);
    struct oc_etcd_reply reply = oc_etcd_decode(slot->method, message, &arena);
    if (reply.code != 0) {
        oc_client_call_cancel(OC_TAKE(slot->call));
    } else if (slot->method != OC_ETCD_WATCH) {
        slot->call = NULL;
    }
    deliver(e, slot, &reply);
    oc_arena_done(&arena);
}

static void on_closed(struct oc_client_call *call, int code, struct oc_span message) {
    struct oc_etcd *e = oc_client_call_user(call);
    struct slot *slot = find_slot(e, call);
    struct oc_etcd_reply reply = {.code = code, .cause = message};

    if (slot == NULL) {
        return;
    }
    if (code == 0) {
        reply.code = OC_E_UNAVAILABLE;
        reply.cause = OC_SPAN_LIT("the server ended the call without a reply");
    } else if (code == OC_E_CANCELLED && slot->orphaned) {
        reply.code = OC_E_UNAVAILABLE;
        reply.cause = OC_SPAN_LIT("another call on the same connection failed");
    }
    slot->call = NULL;
    deliver(e, slot, &reply);
}

static int start_call(struct oc_etcd *e, enum oc_etcd_method method, struct oc_span message) {
    static const struct oc_client_events events = {.message = on_message, .closed = on_closed};
    struct slot *slot = &e->slots[oc_etcd_slot_of(method)];
    bool watch = method == OC_ETCD_WATCH;
    struct oc_client_call *call;
    int rv = e->channel != NULL ? 0 : open_channel(e);

    OC_CHECK(slot->call == NULL && e->freed == NULL);
    if (rv == 0) {
        rv = oc_client_call_new(e->channel, oc_etcd_path(method), &events, e,
                                watch ? 0 : OC_ETCD_TIMEOUT_MS, NULL, 0, &call);
    }
    if (rv != 0) {
        return rv;
    }
    *slot = (struct slot){.call = call, .method = method, .endpoint = e->current};
    (void)oc_client_call_send_copy(call, message); /* the only message: nothing to hold back */
    if (!watch) {
        oc_client_call_half_close(call);
    }
    return 0;
}

int oc_etcd_send(struct oc_etcd *e, const struct oc_etcd_request *request) {
    struct oc_buf message;

    oc_buf_init(&message, MESSAGE_MAX_BYTES);
    int rv = oc_etcd_encode(request, &message);
    if (rv == 0) {
        rv = start_call(e, request->method, oc_buf_span(&message));
    }
    oc_buf_done(&message);
    return rv;
}
