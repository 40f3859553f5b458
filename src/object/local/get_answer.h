/* For get.c and get_inline.c: what a get finds, tells its caller, and counts. */
#ifndef OC_OBJECT_LOCAL_GET_ANSWER_H
#define OC_OBJECT_LOCAL_GET_ANSWER_H

#include "object/local/read.h"
#include "object/local/types.h"

/* get.c: continues a get that must wait. */
void oc_svc_get_start(struct oc_svc_worker *w, struct oc_op *caller,
                      const struct oc_svc_request *rq, const struct oc_svc_want *want);

/* In the index alone. */
static inline int find_object(struct oc_objects *objects, struct oc_span key, bool quiet,
                              struct oc_object *ret) {
    if (key.len > OC_KEY_MAX) {
        return OC_E_NOT_FOUND; /* cannot have been put */
    }
    int r = quiet ? oc_objects_peek(objects, key, ret) : oc_objects_find(objects, key, ret);

    return r == 0 && ret->kind != OC_OBJECT_VALUE ? OC_E_NOT_FOUND : r;
}

static inline void answer_miss(struct oc_op *caller, bool quiet) {
    if (!quiet && !caller->caller_counts_miss) {
        oc_svc_count_read(caller->w->svc, false, OC_E_NOT_FOUND, 0);
    }
    oc_op_refuse(caller, OC_E_NOT_FOUND, NULL);
}

/* This is the object; before its first byte, or the end when there is none. */
static inline void found(struct oc_op *caller, const struct oc_object *obj, struct oc_span type) {
    struct oc_op_value value = oc_local_value(obj);

    value.content_type = type;
    oc_op_found(caller, &value);
}

static inline void answer_hit(struct oc_op *caller, const struct oc_object *obj, bool quiet) {
    if (!quiet) {
        oc_svc_count_read(caller->w->svc, !oc_object_is_small(obj), 0, obj->len);
        oc_svc_count_stale(caller->w->svc, obj);
    }
    oc_op_end(caller, &(struct oc_op_result){0});
}

/* Bytes with room in front of them. False: the sink wants a pause. */
static inline bool send_bytes(struct oc_op *caller, struct oc_span bytes, struct oc_ref *owner) {
    struct oc_slice slice = {bytes.p, bytes.len, owner};

    oc_svc_count_download(caller->w->svc, bytes.len);
    return oc_op_data(caller, &(struct oc_op_data){&slice, 1, bytes.len, true});
}

#endif
