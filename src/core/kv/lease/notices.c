/* The log is a ring of pointers. Each notice is one allocation, with its name at the end. */
#include "core/kv/lease/notices.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "base/plant.h"

/* Times that differ by less count as the same, because each delivery adds its delay. */
#define SLACK_NS (100 * OC_NS_PER_MS)

void oc_kv_notices_init(struct oc_kv_notices *n, struct oc_kv_retentions *retentions,
                        uint64_t now_ns, uint64_t wall_ns) {
    *n = (struct oc_kv_notices){.retentions = retentions, .offset_ns = wall_ns - now_ns};
}

void oc_kv_notices_done(struct oc_kv_notices *n) {
    for (size_t i = 0; i < oc_min(n->end, OC_KV_NOTICES_MAX); i++) {
        free(n->ring[i]);
    }
    free(OC_TAKE(n->ring));
    n->end = 0;
}

uint64_t oc_kv_notices_stamp(struct oc_kv_notices *n, uint64_t now_ns) {
    return now_ns + ++n->offset_ns;
}

void oc_kv_notices_hear(struct oc_kv_notices *n, uint64_t stamp, uint64_t now_ns) {
    if (stamp <= OC_KV_STAMP_MAX && stamp > now_ns + n->offset_ns) {
        n->offset_ns = stamp - now_ns;
    }
}

/* Without memory the notice is lost. */
static void append(struct oc_kv_notices *n, struct oc_kv_notice notice) {
    if (n->ring == NULL && (n->ring = calloc(OC_KV_NOTICES_MAX, sizeof(void *))) == NULL) {
        return;
    }
    struct oc_kv_notice *copy = malloc(sizeof *copy + notice.name.len);
    if (copy == NULL) {
        return;
    }
    *copy = notice;
    copy->name.p = memcpy(copy + 1, notice.name.p, notice.name.len);
    free(n->ring[n->end % OC_KV_NOTICES_MAX]);
    n->ring[n->end++ % OC_KV_NOTICES_MAX] = copy;
}

static bool ends_handoff(const struct oc_kv_notice *notice) {
    return notice->kind == OC_KV_NOTICE_HANDED_OFF || notice->kind == OC_KV_NOTICE_OVERFLOW_ENDED;
}

/* A reader tells only the source, which may have passed the blocks on. */
static void end_overflow(struct oc_kv_notices *n, struct oc_kv_notice notice) {
    if (ends_handoff(&notice) &&
        oc_kv_overflow_end(&n->retentions->overflow, notice.share, notice.name) &&
        notice.kind == OC_KV_NOTICE_HANDED_OFF) {
        notice.kind = OC_KV_NOTICE_OVERFLOW_ENDED;
        notice.addressee = 0;
        append(n, notice);
    }
}

static struct oc_kv_retention_name name_of(const struct oc_kv_notice *notice) {
    struct oc_kv_retention_name name = {.share = notice->share, .text = notice->name};

    if (ends_handoff(notice)) {
        name.kind = OC_KV_HANDOFF;
    }
    return name;
}

void oc_kv_notices_post(struct oc_kv_notices *n, struct oc_kv_notice notice, uint64_t now_ns) {
    struct oc_kv_retention *r = oc_kv_retention_find(n->retentions, name_of(&notice));

    if (notice.name.len == 0 || notice.name.len > OC_KV_RETENTION_NAME_MAX) {
        return;
    }
    notice.stamp = oc_kv_notices_stamp(n, now_ns);
    if (r != NULL && notice.kind == OC_KV_NOTICE_RETAINED) {
        r->last_stamp = notice.stamp;
        if (r->first_stamp == 0) {
            r->first_stamp = notice.stamp;
        }
    }
    append(n, notice);
    end_overflow(n, notice);
}

void oc_kv_notices_apply(struct oc_kv_notices *n, struct oc_kv_notice notice, uint64_t now_ns) {
    struct oc_kv_retention *r = oc_kv_retention_find(n->retentions, name_of(&notice));

    end_overflow(n, notice);
    if (r == NULL || r->expires_ns <= now_ns) {
        return;
    }
    if (notice.kind == OC_KV_NOTICE_RELEASED || ends_handoff(&notice)) {
        if (notice.stamp > r->last_stamp || OC_PLANT(KV_LATE_RELEASE)) {
            (void)oc_kv_retention_release(n->retentions, name_of(&notice)); /* it exists */
        }
        return;
    }
    if (notice.stamp < r->first_stamp) {
        return; /* it may be about an earlier use of the name */
    }
    r->expires_ns = oc_max(r->expires_ns, notice.expires_ns);
    if (notice.kind == OC_KV_NOTICE_RETAINED && r->expires_ns > notice.expires_ns + SLACK_NS) {
        notice.kind = OC_KV_NOTICE_OUTLASTS;
        notice.expires_ns = r->expires_ns;
        append(n, notice);
    }
}

const struct oc_kv_notice *oc_kv_notices_next(const struct oc_kv_notices *n, uint64_t addressee,
                                              uint64_t *position) {
    *position = oc_max(*position, oc_excess(n->end, OC_KV_NOTICES_MAX));
    while (*position < n->end) {
        const struct oc_kv_notice *notice = n->ring[(*position)++ % OC_KV_NOTICES_MAX];

        if (notice->addressee == 0 || notice->addressee == addressee) {
            return notice;
        }
    }
    return NULL;
}
