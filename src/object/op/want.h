/* What part of a value a request is for, and on which condition: pure arithmetic, so that it may be
 * asked again on any thread when the object turns out to be another one. */
#ifndef OC_OBJECT_WANT_H
#define OC_OBJECT_WANT_H

#include <stdbool.h>
#include <stdint.h>

#include "base/span.h"

enum oc_svc_want_kind {
    OC_SVC_WANT_CALL,   /* start and end as GetRequest means them (oc_svc_range) */
    OC_SVC_WANT_WHOLE,  /* everything */
    OC_SVC_WANT_FROM,   /* bytes first … last, both inclusive */
    OC_SVC_WANT_SUFFIX, /* the last `first` bytes */
};

#define OC_SVC_WANT_TAGS 8u

struct oc_svc_want {
    enum oc_svc_want_kind kind;
    bool head;          /* only what would be sent is asked, not the bytes */
    bool details;       /* the content type and the expiry too; the type may cost a read */
    int64_t start, end; /* CALL */
    uint64_t first, last;
    bool none_any;  /* If-None-Match: * */
    bool if_range;  /* the range counts only for version if_range_version */
    unsigned nones; /* If-None-Match: versions that the client has */
    uint64_t none[OC_SVC_WANT_TAGS];
    uint64_t if_range_version;
    bool if_match; /* the version must be one of `match` */
    unsigned matches;
    uint64_t match[OC_SVC_WANT_TAGS];
    bool if_unmodified; /* it must not have been put after this unix time */
    int64_t unmodified_since_s;
};

/* What is due for an object: 200, 206, 304, 412 or 416, and the bytes [*ret_begin, *ret_end) of it;
 * none with the last three. CALL is 200 or 412. */
int oc_svc_want_plan(const struct oc_svc_want *want, uint64_t version, uint64_t len,
                     uint64_t *ret_begin, uint64_t *ret_end);
/* The bytes to read: those of the plan, and none for `head`. */
void oc_svc_want_range(const struct oc_svc_want *want, uint64_t version, uint64_t len,
                       uint64_t *ret_begin, uint64_t *ret_end);

/* The strong entity tag of a version, quotes included: 18 characters. */
#define OC_SVC_TAG_BYTES 18u
void oc_svc_tag_write(char dst[OC_SVC_TAG_BYTES + 1], uint64_t version);
/* False: not a tag that oc_svc_tag_write makes. */
bool oc_svc_tag_read(struct oc_span s, uint64_t *ret);

/* The fields of a request; each may be empty (len 0). A Range that is no single range of bytes is
 * as if it were not there, which RFC 9110 allows and clients must expect. */
void oc_svc_want_fields(struct oc_svc_want *want, struct oc_span range, struct oc_span if_range,
                        struct oc_span if_none_match);
/* If-Match and If-Unmodified-Since; each may be empty. `now_s` is the unix time. */
void oc_svc_want_preconditions(struct oc_svc_want *want, struct oc_span if_match,
                               struct oc_span if_unmodified_since, uint64_t now_s);
/* False: 412. Version 0 stands for an object without a tag or a date. */
bool oc_svc_want_holds(const struct oc_svc_want *want, uint64_t version);

#endif
