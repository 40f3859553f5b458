/* DeletePrefix, which asks all members. A Go node does not have the method, so its keys are listed
 * page by page and deleted one by one. */
#include <stdio.h>
#include <stdlib.h>

#include "core/route/route_choice.h"
#include "object/remote/fan.h"
#include "object/remote/missing.h"

#define PAGE_KEYS        128
#define PAGE_MESSAGE_MAX ((uint64_t)12 << 20)

/* DeletePrefixRequest, DeletePrefixResponse, ListResponse */
enum { PREFIX = 1, ALL, DRY_RUN };
enum { DELETED = 1 };
enum { LIST_KEYS = 1, LIST_TOKEN, LIST_MORE };

/* Where the deletion stands on one Go node. */
struct prefix_walk {
    struct oc_forward_buffer *page; /* its last ListResponse */
    struct oc_pb_reader rest;       /* of that, after `key` */
    struct oc_span key;             /* the last one handled; empty: none of this page */
    bool more;
};

struct deletion {
    struct oc_span prefix; /* in the fan's request */
    bool dry_run;
    uint64_t deleted;
    struct member {
        struct prefix_walk walk;
        bool done;
    } members[]; /* by leg */
};

static const struct oc_fan_kind list_kind = {
    .path = "/cache.CacheService/ListLocal", .max_message_bytes = PAGE_MESSAGE_MAX, .unary = true};
static const struct oc_fan_kind key_kind = {
    .path = "/cache.CacheService/Delete", .max_message_bytes = 4096, .unary = true};

/* The leg stays failed; the other members go on. Returns true, as the member is done. */
static bool fail(struct oc_fan_leg *leg, int code, const char *why) {
    char text[400];

    (void)snprintf(text, sizeof text, "node '%s': %s", oc_fan_id(leg), why);
    free(leg->text);
    leg->text = strdup(text); /* without memory the code goes alone */
    leg->code = code;
    return true;
}

static bool ask_page(const struct deletion *d, struct oc_fan_leg *leg, struct prefix_walk *walk) {
    struct oc_cache_list_request m = {
        .prefix = d->prefix, .start_key = walk->key, .limit = PAGE_KEYS};

    if (oc_fan_list_request(&leg->request, &m) != 0) {
        return fail(leg, OC_E_EXHAUSTED, oc_forward_no_room);
    }
    oc_forward_buffer_put(OC_TAKE(walk->page));
    *walk = (struct prefix_walk){.more = false};
    oc_fan_again(leg, &list_kind);
    return false;
}

/* Deletes the next key of the page, or asks for the next page. True: the member is done. */
static bool walk_on(struct deletion *d, struct oc_fan_leg *leg, struct prefix_walk *walk) {
    struct oc_pb_field f;
    int r;

    while ((r = oc_pb_next(&walk->rest, &f)) == 1) {
        if (f.number == LIST_MORE && f.wire == OC_PB_VARINT) {
            walk->more = f.value != 0;
        }
        if (f.number != LIST_KEYS || f.wire != OC_PB_LEN) {
            continue;
        }
        if (!oc_span_starts_with(f.bytes, d->prefix)) {
            return fail(leg, OC_E_INTERNAL, "it listed a key without the prefix");
        }
        walk->key = f.bytes;
        d->deleted += oc_fan_owner(leg->fan, walk->key) == leg->member;
        if (d->dry_run) {
            continue;
        }
        if (oc_fan_key_request(&leg->request, walk->key) != 0) {
            return fail(leg, OC_E_EXHAUSTED, oc_forward_no_room);
        }
        oc_fan_again(leg, &key_kind);
        return false;
    }
    if (r != 0) {
        return fail(leg, OC_E_INTERNAL, oc_fan_malformed);
    }
    /* A Go node may announce more when only expired keys follow. */
    return !walk->more || walk->key.len == 0 || ask_page(d, leg, walk);
}

/* The leg's call has ended. True: the member is done, well or with the leg's failure. */
static bool leg_ended(struct deletion *d, struct oc_fan_leg *leg, struct prefix_walk *walk) {
    struct oc_span message = oc_fan_message(leg);
    struct oc_cache_result result = {0};

    if (leg->code != 0) {
        bool go_node = leg->code == OC_E_UNIMPLEMENTED && leg->kind == leg->fan->kind;

        return !go_node || ask_page(d, leg, walk);
    }
    if (leg->kind == &key_kind) {
        if (oc_cache_result_decode(message, &result) != 0 || !result.success) {
            return fail(leg, OC_E_INTERNAL, "it could not delete a key");
        }
        return walk_on(d, leg, walk);
    }
    struct oc_pb_reader r = oc_pb_reader(message);
    if (leg->kind == &list_kind && message.len > 0) {
        walk->page = OC_CONTAINER(leg->got.next, struct oc_forward_buffer, link);
        walk->rest = r;
        oc_fan_took(leg, walk->page);
        return walk_on(d, leg, walk);
    }
    for (struct oc_pb_field f; oc_pb_next(&r, &f) == 1;) {
        d->deleted += f.number == DELETED ? f.value : 0;
    }
    return true;
}

/* A count cannot say that it is partial. */
static bool refuse_partial_count(struct oc_fan *fan) {
    struct oc_missing missing = {0};
    char text[OC_SVC_MISSING_BYTES];

    oc_missing_add_fan(&missing, fan);
    if (missing.len > 0) {
        oc_fan_end(fan, OC_E_UNAVAILABLE, oc_svc_missing_text(text, oc_missing_ids(&missing)));
    }
    return missing.len > 0;
}

static void progress(struct oc_fan *fan) {
    struct deletion *d = (struct deletion *)fan->more;
    bool all_done = true;

    for (uint32_t i = 0; i < fan->leg_count; i++) {
        struct member *m = &d->members[i];

        if (!m->done && fan->legs[i].ended) {
            m->done = leg_ended(d, &fan->legs[i], &m->walk);
        }
        all_done = all_done && m->done;
    }
    if (!all_done) {
        return; /* also when one has failed: the others' deletions are to be complete */
    }
    if (d->dry_run && refuse_partial_count(fan)) {
        return;
    }
    for (uint32_t i = 0; i < fan->leg_count; i++) {
        if (fan->legs[i].code != 0) {
            oc_fan_fail(&fan->legs[i]);
            return;
        }
    }
    oc_fan_finish(fan, &(struct oc_op_result){.deleted = d->deleted});
}

static void done(struct oc_fan *fan) {
    struct deletion *d = (struct deletion *)fan->more;

    for (uint32_t i = 0; d != NULL && i < fan->leg_count; i++) {
        oc_forward_buffer_put(d->members[i].walk.page);
    }
    free(d);
}

static const struct oc_fan_kind prefix_kind = {.path = "/ocache.v1.Objects/DeletePrefix",
                                               .max_message_bytes = 4096,
                                               .at_once = OC_FAN_AT_ONCE,
                                               .unary = true,
                                               .patient = true,
                                               .progress = progress,
                                               .done = done};

void oc_forward_delete_prefix(struct oc_op *caller, const struct oc_op_prefix *what) {
    size_t key_end = oc_pb_bytes_opt_size(PREFIX, what->prefix), cap = key_end + 4;
    struct oc_fan *fan = oc_fan_new(caller, &prefix_kind, cap);

    if (fan == NULL) {
        return;
    }
    struct deletion *d =
        (struct deletion *)calloc(1, sizeof *d + fan->member_count * sizeof d->members[0]);
    fan->more = d;
    if (d == NULL || oc_buf_reserve(&fan->request, cap) != 0) {
        oc_fan_end(fan, OC_E_EXHAUSTED, oc_span_str(oc_forward_no_room));
        return;
    }
    struct oc_pb_writer w = oc_pb_writer(fan->request.data, cap);
    oc_pb_put_bytes_opt(&w, PREFIX, what->prefix);
    oc_pb_put_int64_opt(&w, ALL, what->prefix.len == 0);
    oc_pb_put_int64_opt(&w, DRY_RUN, what->dry_run);
    fan->request.len = (size_t)(w.p - fan->request.data);
    d->prefix = oc_span(fan->request.data + key_end - what->prefix.len, what->prefix.len);
    d->dry_run = what->dry_run;
    oc_fan_add_all(fan);
    oc_fan_run(fan);
}
