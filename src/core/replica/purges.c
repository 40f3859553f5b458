/* The list of recent deletions by prefix. */
#include <stdlib.h>

#include "core/replica/purge.h"
#include "core/replica/members.h"

#define PURGES_MAX 1024u

bool oc_is_purged(const struct oc_replica *r, struct oc_span key, uint64_t stamp) {
    if (stamp < r->purged_stamp) {
        oc_list_each (it, &r->purges) {
            const struct oc_purge *p = OC_CONTAINER(it, struct oc_purge, link);

            if (stamp < p->stamp && oc_purge_covers(oc_span(p->prefix, p->len), key)) {
                return true;
            }
        }
    }
    return false;
}

/* A finished purge stays for a while, to refuse copies that were on their way. */
static void trim_purges(struct oc_replica *r) {
    oc_list_each_safe (it, next, &r->purges) {
        struct oc_purge *p = OC_CONTAINER(it, struct oc_purge, link);
        uint64_t keep_ns = p->done_ns + OC_PURGE_KEEP_NS;

        if (p->done_ns == 0 || (r->ticked_ns < keep_ns && r->purge_count < PURGES_MAX)) {
            return;
        }
        if (r->ticked_ns < keep_ns) {
            r->forgotten_stamp = oc_max(r->forgotten_stamp, p->stamp);
            r->forgotten_until_ns = keep_ns;
        }
        oc_list_remove(it);
        r->purge_count--;
        free(p);
    }
}

struct oc_purge *oc_purge_add(struct oc_replica *r, const struct oc_replica_item *item) {
    oc_list_each (it, &r->purges) {
        struct oc_purge *p = OC_CONTAINER(it, struct oc_purge, link);

        if (p->stamp == item->stamp && oc_span_equal(oc_span(p->prefix, p->len), item->key)) {
            return p;
        }
    }
    trim_purges(r);
    struct oc_purge *p = r->purge_count < PURGES_MAX ? calloc(1, sizeof *p + item->key.len) : NULL;

    if (p != NULL) {
        p->stamp = item->stamp;
        p->through_seq = oc_absence_unordered_seq(r->members, item->from);
        p->len = item->key.len;
        if (p->len > 0) {
            memcpy(p->prefix, item->key.p, p->len);
        }
        oc_list_push_back(&r->purges, &p->link);
        r->purge_count++;
        r->purged_stamp = oc_max(r->purged_stamp, p->stamp);
    }
    return p;
}

void oc_purge_restore(struct oc_replica *r, struct oc_span prefix, uint64_t stamp) {
    struct oc_purge *p = oc_purge_add(r, &(struct oc_replica_item){.key = prefix, .stamp = stamp});

    /* A node that keeps its values after a power loss may have lost the deletions. */
    bool repeats = r->cfg.lost_writes && (r->cfg.factor == 1 || r->cfg.keep_doubted);

    if (p != NULL && !repeats) {
        p->done_ns = r->ticked_ns + 1;
    }
}
