/* The start of every get. A value in memory, and what the page cache has of a small one, is sent
 * within this loop iteration and needs no state. Everything else goes to get.c. */
#include "object/local/get_answer.h"

/* Up to here a value is read into the worker's scratch and copied into the send queue. */
#define COPY_MAX 4096u
/* Where a value from memory lies in the scratch: behind the bytes in front of its message. */
#define HOT_AT 64u
static_assert(HOT_AT >= OC_OP_ROOM && HOT_AT + OC_HOT_COPY_MAX <= OC_SVC_SMALL_BLOCK,
              "the scratch has room for a value from memory");
static_assert(OC_REC_HEADER_BYTES >= OC_OP_ROOM && OC_CHUNK_HEADER_BYTES >= OC_OP_ROOM &&
                  OC_HOT_SLICES_MAX <= OC_OP_SLICES_MAX,
              "what struct oc_op_data promises");
/* A value from memory goes out in messages of so many bytes, as one from disk does. */
#define MESSAGE_MAX ((uint64_t)OC_CHUNK_BYTES)

/* ---- in memory: at once ---- */

/* [begin, end) of a body, by reference: nothing is copied, and nothing waits for room, as what is
 * queued is in memory anyway. */
static void send_body(struct oc_op *caller, const struct oc_svc_request *rq) {
    struct oc_slice slices[OC_HOT_SLICES_MAX];

    oc_svc_count_download(caller->w->svc, rq->end - rq->begin);
    for (uint64_t at = rq->begin, next; at < rq->end; at = next) {
        next = rq->end - at > MESSAGE_MAX ? at + MESSAGE_MAX : rq->end;
        unsigned n = oc_hot_slices(&rq->hot, at, next, slices);
        (void)oc_op_data(caller, &(struct oc_op_data){slices, n, (size_t)(next - at), false});
    }
}

/* ---- small and in memory or in the page cache: at once ---- */

/* The value is verified; `block` is what holds it, or NULL: the sink copies it. */
static void send_record(struct oc_op *caller, const struct oc_svc_request *rq, struct oc_span value,
                        struct oc_block *block) {
    struct oc_span part = oc_span(value.p + rq->begin, (size_t)(rq->end - rq->begin));

    found(caller, &rq->obj, rq->needs_type ? oc_object_type(&rq->obj, value.p) : OC_SPAN_EMPTY);
    if (part.len > 0) {
        (void)send_bytes(caller, part, block == NULL ? NULL : &block->ref); /* the only bytes */
    }
    answer_hit(caller, &rq->obj, rq->quiet);
}

/* 0: sent. OC_AGAIN: not without waiting. Anything else: as oc_objects_read. */
static int send_inline(struct oc_svc_worker *w, struct oc_op *caller,
                       const struct oc_svc_request *rq) {
    struct oc_objects *objects = w->svc->cfg.objects;
    size_t room = oc_objects_read_room(rq->key, &rq->obj);
    struct oc_block *block = NULL;
    uint8_t *dst = w->scratch;
    struct oc_span value;

    if (room > OC_SVC_SMALL_BLOCK && oc_svc_large_scarce(w->svc)) {
        return OC_AGAIN; /* get.c can send it in parts */
    }
    if (rq->obj.len > COPY_MAX || room > OC_SVC_SMALL_BLOCK) {
        block = oc_svc_block_get(w, room <= OC_SVC_SMALL_BLOCK ? OC_SVC_SMALL : OC_SVC_LARGE);
        if (block == NULL) {
            return OC_AGAIN;
        }
        dst = block->data;
    }
    int r = oc_objects_read(objects, rq->key, &rq->obj, dst, true, &value);
    if (r == 0) {
        if (rq->needs_type && rq->begin == rq->end) {
            oc_types_note(w->svc->types, rq->key, &rq->obj, oc_object_type(&rq->obj, value.p).p);
        }
        send_record(caller, rq, value, block);
    }
    if (block != NULL) {
        oc_block_put(block);
    }
    return r;
}

/* With rq->key and rq->quiet set. */
static int find(struct oc_svc_worker *w, const struct oc_svc_want *want,
                struct oc_svc_request *rq) {
    struct oc_objects *objects = w->svc->cfg.objects;
    int r;

    if (rq->quiet || rq->key.len > OC_KEY_MAX) {
        rq->hot = (struct oc_hot){0};
        r = find_object(objects, rq->key, rq->quiet, &rq->obj);
    } else {
        r = oc_objects_find_hot(objects, rq->key, w->scratch + HOT_AT, &rq->obj, &rq->hot);
    }
    if (r == 0) {
        oc_svc_want_range(want, rq->obj.version, rq->obj.len, &rq->begin, &rq->end);
        rq->needs_type = want->details && rq->obj.type_len > 0;
    }
    return r;
}

/* What was found needs no disk: answered. */
static bool answer_at_once(struct oc_op *caller, struct oc_svc_request *rq) {
    if ((rq->begin == rq->end && !rq->needs_type) || (rq->hot.there && rq->hot.body != NULL)) {
        found(caller, &rq->obj, rq->needs_type ? oc_hot_type(&rq->hot) : OC_SPAN_EMPTY);
        send_body(caller, rq);
        oc_hot_done(&rq->hot);
        answer_hit(caller, &rq->obj, rq->quiet);
        return true;
    }
    if (rq->hot.there) {
        send_record(caller, rq, rq->hot.value, NULL);
        oc_hot_done(&rq->hot);
        return true;
    }
    uint8_t type[OC_OP_TYPE_MAX];

    if (rq->begin == rq->end && oc_types_find(caller->w->svc->types, rq->key, &rq->obj, type)) {
        found(caller, &rq->obj, oc_span(type, rq->obj.type_len));
        answer_hit(caller, &rq->obj, rq->quiet);
        return true;
    }
    return false;
}

/* A get on the worker's thread. */
struct attempt {
    struct oc_op *caller;
    struct oc_svc_request *rq;
    const struct oc_svc_want *want;
};

static int attempt_read(void *arg) {
    const struct attempt *a = (const struct attempt *)arg;

    if (answer_at_once(a->caller, a->rq)) {
        return 0;
    }
    return oc_object_is_small(&a->rq->obj) ? send_inline(a->caller->w, a->caller, a->rq) : OC_AGAIN;
}

static int attempt_find(void *arg) {
    const struct attempt *a = (const struct attempt *)arg;

    return find(a->caller->w, a->want, a->rq);
}

/* What was found. It is looked up again only if it was overwritten, or found unreadable, in
 * between: each lookup counts as a read of the key. */
static void serve(struct oc_op *caller, struct oc_svc_request *rq, const struct oc_svc_want *want) {
    int r = oc_local_read(attempt_read, attempt_find, &(struct attempt){caller, rq, want});

    if (r == OC_AGAIN) {
        oc_svc_get_start(caller->w, caller, rq, want);
    } else if (r == OC_E_NOT_FOUND) {
        answer_miss(caller, rq->quiet);
    } else if (r != 0) {
        oc_svc_count_read(caller->w->svc, false, r, 0);
        oc_op_fail(caller, r);
    }
}

/* False: the caller was answered. */
static bool look_up(struct oc_op *caller, struct oc_span key, const struct oc_svc_want *want,
                    bool quiet, struct oc_svc_request *rq) {
    rq->key = key;
    rq->quiet = quiet;
    if (find(caller->w, want, rq) != 0) {
        answer_miss(caller, quiet);
        return false;
    }
    return true;
}

static void stat_key(struct oc_op *caller, struct oc_span key, const struct oc_op_read *read) {
    static const struct oc_svc_want head = {
        .kind = OC_SVC_WANT_WHOLE, .head = true, .details = true};
    struct oc_object obj;
    int r = find_object(caller->w->svc->cfg.objects, key, read->quiet, &obj);

    if (r == 0 && read->want.details && obj.type_len > 0) {
        serve(caller,
              &(struct oc_svc_request){.key = key, .obj = obj, .quiet = true, .needs_type = true},
              &head);
    } else if (r == 0) {
        found(caller, &obj, OC_SPAN_EMPTY);
        oc_op_end(caller, &(struct oc_op_result){0});
    } else if (r == OC_E_NOT_FOUND) {
        oc_op_refuse(caller, r, NULL);
    } else {
        oc_op_fail(caller, r);
    }
}

void oc_svc_get(struct oc_op *caller, struct oc_span key, const struct oc_op_read *read) {
    struct oc_svc_request rq;

    if (read->stat) {
        stat_key(caller, key, read);
    } else if (look_up(caller, key, &read->want, read->quiet, &rq)) {
        serve(caller, &rq, &read->want);
    }
}

bool oc_svc_get_begin(struct oc_op *caller, struct oc_span key, const struct oc_svc_want *want,
                      struct oc_svc_request *rq) {
    if (!look_up(caller, key, want, false, rq) || answer_at_once(caller, rq)) {
        return false;
    }
    if (oc_object_is_small(&rq->obj) && oc_objects_read_room(key, &rq->obj) <= OC_SVC_RECORD_MAX) {
        return true;
    }
    serve(caller, rq, want);
    return false;
}

void oc_svc_get_end(struct oc_op *caller, const struct oc_svc_want *want,
                    const struct oc_svc_request *rq, const struct oc_read *read) {
    if (read->result == 0) {
        send_record(caller, rq, read->value, NULL);
    } else {
        oc_svc_get_start(caller->w, caller, rq,
                         want); /* a mover may wait, and finds out whatever else it was */
    }
}
