/* For the messages of this folder. */
#ifndef OC_CORE_KV_MEMBER_EXCERPT_H
#define OC_CORE_KV_MEMBER_EXCERPT_H

#include "base/minmax.h"
#include "base/span.h"

/* The start of bytes from etcd, made safe for a terminal. */
struct excerpt {
    char text[160];
};

static inline struct excerpt excerpt(struct oc_span bytes) {
    struct excerpt e = {""};

    for (size_t i = 0; i < oc_min(bytes.len, sizeof e.text - 1); i++) {
        e.text[i] = (char)(bytes.p[i] >= ' ' && bytes.p[i] <= '~' ? bytes.p[i] : '?');
    }
    return e;
}

#endif
