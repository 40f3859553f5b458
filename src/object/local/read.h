/* What gets, multi-gets and lists share. */
#ifndef OC_OBJECT_LOCAL_READ_H
#define OC_OBJECT_LOCAL_READ_H

#include "object/local/local.h"

/* Reads an object that was found. It may be overwritten, or prove unreadable, before it is read;
 * then whatever the index names now counts. Twice is a miss: OC_E_NOT_FOUND. Otherwise the result
 * is that of `read`, or of `find` if that failed. */
static inline int oc_local_read(int (*read)(void *arg), int (*find)(void *arg), void *arg) {
    int r = read(arg);

    if (r == OC_E_NOT_FOUND || r == OC_E_DATA_LOSS) {
        r = find(arg);
        r = r == 0 ? read(arg) : r;
    }
    return r == OC_E_DATA_LOSS ? OC_E_NOT_FOUND : r;
}

static inline struct oc_op_value oc_local_value(const struct oc_object *obj) {
    return (struct oc_op_value){.version = obj->version,
                                .seq = obj->seq,
                                .len = obj->len,
                                .expires_at_ms =
                                    oc_expiry_ms(obj->expires_at_s, obj->expiry_detail),
                                .default_expiry = obj->expiry_detail == OC_EXPIRY_DEFAULT};
}

/* A get that does not wait for others. */
void oc_svc_get(struct oc_op *caller, struct oc_span key, const struct oc_op_read *read);

/* What a get found. */
struct oc_svc_request {
    struct oc_span key;
    struct oc_object obj;
    struct oc_hot hot; /* hot.there: the value is in memory */
    uint64_t begin, end;
    bool quiet;      /* as in struct oc_op_read */
    bool needs_type; /* the object has one, and it is wanted */
};
/* Gets whose records are read together. _begin answers what it can, or returns true: the record
 * that `rq` names is to be read into OC_SVC_RECORD_MAX bytes and given to _end, if the call still
 * lives. */
#define OC_SVC_RECORD_MAX ((size_t)4352) /* a value of 4 KiB, its key of 64 bytes and header */
bool oc_svc_get_begin(struct oc_op *caller, struct oc_span key, const struct oc_svc_want *want,
                      struct oc_svc_request *rq);
void oc_svc_get_end(struct oc_op *caller, const struct oc_svc_want *want,
                    const struct oc_svc_request *rq, const struct oc_read *read);

#endif
