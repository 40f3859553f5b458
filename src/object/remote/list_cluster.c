/* List and ListWithValues of all members: each is asked for what follows one cursor, the last key
 * returned, and the pages are merged. A member that cannot answer fails the page, as an incomplete
 * list that says that it is complete is a lie; who wants what there is says x-allow-partial.
 * A member that is known to be down is not asked. The page names it if its keys can return.
 *
 * Only the entry of a key's owner counts: other nodes may still have an older value. Our nodes
 * leave such entries out themselves; those of Go nodes are dropped here. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "core/route/route_choice.h"
#include "object/remote/fan.h"
#include "object/remote/missing.h"
#include "core/route/list_merge.h"

#define PAGE_BYTES    ((uint64_t)8 << 20)
#define LEG_BYTES_MIN ((uint64_t)256 << 10)
#define MESSAGE_MAX   ((uint64_t)12 << 20)
#define ROUNDS_MAX    64u /* of asking again because no entry of a page counted */

/* A list that finds the forwarding buffers full gives back what it has and starts again later. */
#define RETRY_MS     10u
#define RETRYING_MAX 2u /* of a worker's at once, so that they do not fill them again */

struct cluster_listing {
    struct oc_fan *fan;
    struct oc_timer retry;
    uint64_t give_up_ns, page_bytes;
    bool retrying; /* counted in the worker's lists_retrying */
    bool entries;
    size_t limit;
    char bytes[24], epoch[24];
    unsigned rounds;
    struct oc_missing missing;
    struct oc_span items[OC_OP_KEYS_MAX]; /* last: not zeroed */
};

static void refuse(struct oc_fan *fan, int code, const char *text) {
    oc_fan_end(fan, code, oc_span_str(text));
}

static void set_retrying(struct cluster_listing *l, bool retrying) {
    l->fan->w->routes->lists_retrying += (unsigned)retrying - (unsigned)l->retrying;
    l->retrying = retrying;
}

/* Ends the fan if it has waited long enough. */
static void retry_later(struct cluster_listing *l) {
    struct oc_svc_worker *w = l->fan->w;

    if (oc_loop_now(w->loop).mono_ns >= l->give_up_ns ||
        oc_timer_start(&l->retry, RETRY_MS, 0) != 0) {
        oc_svc_count(w->svc, OC_SVC_X_buffer_refused, 1);
        refuse(l->fan, OC_E_EXHAUSTED, oc_forward_no_room);
    }
}

static void on_retry(struct oc_timer *timer) {
    struct cluster_listing *l = OC_CONTAINER(timer, struct cluster_listing, retry);
    struct oc_svc *s = l->fan->w->svc;

    if (l->fan->w->routes->lists_retrying >= RETRYING_MAX ||
        atomic_load(&s->forward.budget.used) > s->forward.budget.limit / 2) {
        retry_later(l);
        return;
    }
    set_retrying(l, true);
    oc_fan_restart(l->fan);
}

static void wait_for_room(struct oc_fan *fan) {
    struct cluster_listing *l = (struct cluster_listing *)fan->more;

    oc_svc_count(fan->w->svc, OC_SVC_X_buffer_waits, 1);
    oc_fan_stop(fan);
    set_retrying(l, false);
    retry_later(l);
}

static bool lacks_room(const struct oc_fan *fan) {
    for (uint32_t i = 0; i < fan->leg_count; i++) {
        if (fan->legs[i].no_room) {
            return true;
        }
    }
    return false;
}

/* False: too many could not answer; the page fails, and has been answered. */
static bool tolerate(struct oc_fan *fan) {
    uint32_t bad = 0;

    for (uint32_t i = 0; i < fan->leg_count; i++) {
        if (fan->legs[i].code != 0 && (!fan->partial || ++bad == fan->leg_count)) {
            oc_fan_fail(&fan->legs[i]);
            return false;
        }
    }
    return true;
}

/* Only a member itself knows whether it hides values. */
static void read_headers(struct oc_fan_leg *leg) {
    struct cluster_listing *l = (struct cluster_listing *)leg->fan->more;

    oc_missing_add(&l->missing, oc_peer_call_header(leg->pc, "x-partial"));
}

static struct oc_span name_missing(const struct oc_fan *fan) {
    struct cluster_listing *l = (struct cluster_listing *)fan->more;

    for (uint32_t i = 0; i < fan->leg_count; i++) {
        if (fan->legs[i].code != 0) {
            oc_missing_add(&l->missing, oc_span_str(oc_fan_id(&fan->legs[i])));
        }
    }
    oc_missing_add_fan(&l->missing, fan);
    return oc_missing_ids(&l->missing);
}

/* The chosen entries and the tail as one message. */
static void send_page(struct oc_fan *fan, const struct oc_merge *m, struct oc_span token) {
    size_t tail = oc_cache_list_tail_encode(NULL, 0, token, m->more);
    size_t len = (size_t)m->bytes + tail;
    struct oc_forward_buffer *b = oc_forward_buffer_new(fan->w->svc, fan->caller, len);

    if (b == NULL) {
        wait_for_room(fan);
        return;
    }
    uint8_t *at = oc_forward_bytes(b);
    for (size_t i = 0; i < m->count; i++) {
        memcpy(at, m->items[i].p, m->items[i].len);
        at += m->items[i].len;
    }
    (void)oc_cache_list_tail_encode(at, tail, token, m->more);
    struct oc_slice slice = {oc_forward_bytes(b), len, &b->ref};
    struct oc_op_page page = {&slice, len > 0, name_missing(fan)};
    fan->caller->sink->page(fan->caller, &page);
    oc_forward_buffer_put(b);
    oc_fan_end(fan, 0, OC_SPAN_EMPTY);
}

static void finish_page(struct oc_fan *fan, const struct oc_merge *m) {
    struct oc_cache_list_request asked;
    struct oc_buf token;

    OC_CHECK(oc_cache_list_request_decode(oc_buf_span(&fan->request), &asked) == 0);
    oc_buf_init(&token, OC_SVC_REQUEST_MAX);
    if (m->more && oc_list_token_write(m->last, asked.prefix, &token) != 0) {
        refuse(fan, OC_E_EXHAUSTED, oc_forward_no_room);
    } else {
        send_page(fan, m, oc_buf_span(&token));
    }
    oc_buf_done(&token);
}

static bool owns(void *user, size_t page, struct oc_span key) {
    const struct oc_fan *fan = (const struct oc_fan *)user;
    struct oc_plan plan;

    if (fan->layout == NULL) {
        return oc_svc_owns(fan->view, fan->legs[page].member, key);
    }
    oc_layout_plan(fan->layout, oc_fnv1a32(key), &plan);
    return oc_share_lists(fan->layout, &plan, fan->legs[page].member);
}

/* No entry counted and more follow. Clients that continue from a page's last key could not go on
 * from an empty one, so the members are asked for what follows `after`. */
static void ask_again(struct oc_fan *fan, struct oc_span after) {
    struct oc_cache_list_request m;
    struct oc_buf request;

    OC_CHECK(oc_cache_list_request_decode(oc_buf_span(&fan->request), &m) == 0);
    m.start_key = after;
    m.limit = OC_OP_KEYS_MAX;
    oc_buf_init(&request, (size_t)OC_SVC_REQUEST_MAX * 2);
    if (oc_fan_list_request(&request, &m) != 0) {
        oc_buf_done(&request);
        refuse(fan, OC_E_EXHAUSTED, oc_forward_no_room);
        return;
    }
    oc_buf_done(&fan->request);
    fan->request = request;
    oc_fan_stop(fan);
    oc_fan_restart(fan);
}

static void progress(struct oc_fan *fan) {
    struct cluster_listing *l = (struct cluster_listing *)fan->more;
    size_t bad = 0;

    if (lacks_room(fan)) {
        wait_for_room(fan);
        return;
    }
    if (!tolerate(fan) || fan->ended < fan->leg_count) {
        return;
    }
    struct oc_merge_page *pages = (struct oc_merge_page *)calloc(fan->leg_count, sizeof *pages);
    struct oc_merge m = {.entries = l->entries,
                         .limit = l->limit,
                         .max_bytes = l->page_bytes,
                         .owns = owns,
                         .user = fan,
                         .items = l->items};
    if (pages == NULL) {
        refuse(fan, OC_E_EXHAUSTED, oc_forward_no_room);
        return;
    }
    for (uint32_t i = 0; i < fan->leg_count; i++) {
        pages[i].rest = oc_fan_message(&fan->legs[i]);
    }
    int r = oc_list_merge(&m, pages, fan->leg_count, &bad);
    free(pages);
    if (r != 0 || (m.more && m.last.len == 0)) {
        char text[400];

        (void)snprintf(text, sizeof text, "the list of node '%s' is malformed or out of order",
                       oc_fan_id(&fan->legs[bad]));
        refuse(fan, OC_E_INTERNAL, text);
    } else if (m.more && m.count == 0 && ++l->rounds < ROUNDS_MAX) {
        ask_again(fan, m.last);
    } else {
        finish_page(fan, &m);
    }
}

static void done(struct oc_fan *fan) {
    struct cluster_listing *l = (struct cluster_listing *)fan->more;

    if (l != NULL) {
        set_retrying(l, false);
        oc_timer_done(&l->retry);
        free(l);
    }
}

static const struct oc_fan_kind keys_kind = {.path = "/cache.CacheService/ListLocal",
                                             .max_message_bytes = MESSAGE_MAX,
                                             .at_once = OC_FAN_AT_ONCE,
                                             .unary = true,
                                             .progress = progress,
                                             .headers = read_headers,
                                             .done = done};
static const struct oc_fan_kind entries_kind = {.path = "/cache.CacheService/ListLocalWithValues",
                                                .max_message_bytes = MESSAGE_MAX,
                                                .at_once = OC_FAN_AT_ONCE,
                                                .unary = true,
                                                .progress = progress,
                                                .headers = read_headers,
                                                .done = done};

/* Between two characters, since members take only UTF-8. */
static struct oc_span cut_after_longest_key(struct oc_span text) {
    size_t len = OC_KEY_MAX + 1;

    while (len < text.len && (text.p[len] & 0xc0) == 0x80) {
        len++;
    }
    return oc_span(text.p, len < text.len ? len : text.len);
}

/* What each member is asked. 0, or the fan has ended. */
static int make_request(struct oc_fan *fan, const struct oc_op_scan *m) {
    struct oc_cache_list_request ask = {
        .prefix = m->prefix, .start_key = m->after, .limit = m->limit};
    uint8_t *room = (uint8_t *)malloc(m->token.len + 4);

    if (room == NULL) {
        refuse(fan, OC_E_EXHAUSTED, oc_forward_no_room);
        return OC_E_EXHAUSTED;
    }
    if (m->token.len > 0) {
        if (oc_list_token(m->token, m->prefix, room, &ask.start_key) != 0) {
            free(room);
            refuse(fan, OC_E_INVALID, "invalid continuation token: prefix mismatch");
            return OC_E_INVALID;
        }
    }
    /* These cuts change no result, and keep the request within a member's limit. */
    ask.start_key = cut_after_longest_key(ask.start_key);
    ask.prefix = cut_after_longest_key(ask.prefix);
    int r = oc_fan_list_request(&fan->request, &ask);
    if (r != 0) {
        refuse(fan, r, oc_forward_no_room);
    }
    free(room);
    return r;
}

void oc_list_cluster(struct oc_op *caller, const struct oc_op_scan *scan) {
    struct oc_fan *fan = oc_fan_new(caller, scan->values ? &entries_kind : &keys_kind,
                                    scan->prefix.len + scan->after.len + scan->token.len);

    if (fan == NULL) {
        return;
    }
    struct cluster_listing *l = (struct cluster_listing *)malloc(sizeof *l);
    fan->more = l;
    if (l == NULL) {
        refuse(fan, OC_E_EXHAUSTED, oc_forward_no_room);
        return;
    }
    memset(l, 0, offsetof(struct cluster_listing, items));
    l->fan = fan;
    oc_timer_init(&l->retry, fan->w->loop, on_retry);
    l->give_up_ns = oc_loop_now(fan->w->loop).mono_ns + fan->w->svc->cfg.wait_ms * OC_NS_PER_MS;
    l->entries = scan->values;
    l->limit = scan->limit <= 0 || (uint32_t)scan->limit > OC_OP_KEYS_MAX ? OC_OP_KEYS_MAX
                                                                          : (size_t)scan->limit;
    l->page_bytes =
        scan->page_bytes > 0 && scan->page_bytes < PAGE_BYTES ? scan->page_bytes : PAGE_BYTES;
    uint64_t share = l->page_bytes / (fan->only != OC_RING_NOBODY ? 1 : fan->routed_count);
    (void)snprintf(l->bytes, sizeof l->bytes, "%" PRIu64,
                   share > LEG_BYTES_MIN ? share : LEG_BYTES_MIN);
    (void)snprintf(l->epoch, sizeof l->epoch, "%" PRIu64, fan->epoch);
    fan->metadata[0] = (struct oc_metadata){"x-page-bytes", oc_span_str(l->bytes)};
    fan->metadata[1] = (struct oc_metadata){"x-list-epoch", oc_span_str(l->epoch)};
    fan->partial = scan->partial;
    if (make_request(fan, scan) == 0) {
        oc_fan_add_all(fan);
        oc_fan_run(fan);
    }
}
