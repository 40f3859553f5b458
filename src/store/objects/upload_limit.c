/* Uploads of unknown length may use the free space, and evict a part of the cache. Without that
 * limit, one stream that turns out too large would evict every value before it fails. Small ones
 * may evict a fixed amount more, so that even a small cache takes a dozen side by side. At a limit,
 * the largest upload is refused.
 *
 * Their own evictions must not count as free space, neither for them nor for a retry. So the limit
 * goes by the space that the values would take without those evictions. */
#include "base/minmax.h"
#include "core/evict/gain.h"
#include "store/objects/store.h"

#define SMALL_PART       16u /* of the cache: an upload is large beyond that */
#define LARGE_EVICT_PART 8u
#define ALL_EVICT_PART   2u
#define RETRY_NS         (60 * OC_NS_PER_S) /* so long after a refusal, its evictions still count */

#define SMALL_EXTRA_BYTES (UINT64_C(48) << 20)

/* All of these with the mutex. */
static uint64_t free_space(struct oc_objects *s, struct oc_upload_limit *l, uint64_t now_ns) {
    uint64_t records = oc_n_get(&s->reclaim.evicted_record_space);
    uint64_t files = oc_n_get(&s->reclaim.evicted_file_space);

    if (l->bytes == 0 && now_ns >= l->refused_until_ns) {
        l->records_before = records;
        l->files_before = files;
        l->peak = 0;
    }
    /* Other writes evict too. These uploads cannot have caused much more than they have held. */
    uint64_t most = l->peak + oc_reclaim_batch_bytes(s) + s->log.segment_bytes;

    records = oc_min(records - l->records_before, most);
    files = oc_min(files - l->files_before, most - records);
    uint64_t compacted =
        oc_reclaim_compacted_bytes(s) + (uint64_t)((double)records / (1 - OC_GAIN_FULL_YIELD));
    uint64_t used =
        oc_excess(oc_n_get(&s->log.space.used), l->bytes + oc_n_get(&s->log.doomed_bytes));

    return oc_reclaim_room_beside(s, oc_min(compacted, used + records) + files);
}

static void stop_counting(struct oc_upload_limit *l, struct oc_upload *u) {
    if (u->standing != OC_UPLOAD_REFUSED) {
        l->wanted_bytes -= u->unplanned;
    }
    if (u->standing == OC_UPLOAD_LARGE) {
        l->large_bytes -= u->unplanned;
    }
    u->standing = OC_UPLOAD_REFUSED;
}

/* `u` is about to grow by `bytes`. Another upload learns of it at its next write. */
static void refuse_largest(struct oc_upload_limit *l, struct oc_upload *u, uint64_t bytes) {
    struct oc_upload *largest = u;
    uint64_t most = u->unplanned + bytes;

    oc_list_each (it, &l->uploads) {
        struct oc_upload *other = OC_CONTAINER(it, struct oc_upload, link);

        if (other->standing != OC_UPLOAD_REFUSED && other->unplanned > most) {
            largest = other;
            most = other->unplanned;
        }
    }
    stop_counting(l, largest);
}

/* Its file is about to go. A retry can come first, and must wait for that space instead of
 * evicting.
 */
static void start_leaving(struct oc_upload_limit *l, struct oc_upload *u) {
    if (!u->leaving) {
        u->leaving = true;
        l->leaving_bytes += u->unplanned;
    }
}

static void grow(struct oc_upload_limit *l, struct oc_upload *u, uint64_t bytes) {
    if (u->unplanned == 0) {
        oc_list_push_back(&l->uploads, &u->link);
    }
    u->unplanned += bytes;
    l->bytes += bytes;
    l->wanted_bytes += bytes;
    if (u->standing == OC_UPLOAD_LARGE) {
        l->large_bytes += bytes;
    }
    l->peak = oc_max(l->peak, l->bytes);
}

int oc_upload_limit_take(struct oc_upload *u, uint64_t bytes) {
    struct oc_objects *s = u->store;
    struct oc_upload_limit *l = &s->upload_limit;
    uint64_t now_ns = oc_clock_now(s->cfg.clock).mono_ns, cap = oc_n_get(&s->log.space.cap);
    int rc = 0;

    if (!s->cfg.reclaim) {
        return 0;
    }
    pthread_mutex_lock(&l->mu);
    uint64_t room = free_space(s, l, now_ns);
    uint64_t all = room + oc_min(cap / LARGE_EVICT_PART + SMALL_EXTRA_BYTES, cap / ALL_EVICT_PART);

    if (u->standing == OC_UPLOAD_SMALL && u->unplanned + bytes > cap / SMALL_PART) {
        u->standing = OC_UPLOAD_LARGE;
        l->large_bytes += u->unplanned;
    }
    while (u->standing != OC_UPLOAD_REFUSED &&
           (l->wanted_bytes + bytes > all ||
            (u->standing == OC_UPLOAD_LARGE &&
             l->large_bytes + bytes > room + cap / LARGE_EVICT_PART))) {
        refuse_largest(l, u, bytes);
        l->refused_until_ns = now_ns + RETRY_NS;
    }
    if (u->standing == OC_UPLOAD_REFUSED) {
        start_leaving(l, u);
        rc = OC_E_RANGE;
    } else if (l->bytes + bytes > all ||
               (l->leaving_bytes > 0 && l->bytes + bytes > room + cap / LARGE_EVICT_PART)) {
        rc = OC_AGAIN;
    } else {
        grow(l, u, bytes);
    }
    pthread_mutex_unlock(&l->mu);
    return rc;
}

void oc_upload_limit_give(struct oc_upload *u) {
    struct oc_upload_limit *l = &u->store->upload_limit;

    if (u->unplanned == 0) {
        return;
    }
    pthread_mutex_lock(&l->mu);
    OC_CHECK(u->unplanned <= l->bytes);
    stop_counting(l, u);
    if (u->leaving) {
        l->leaving_bytes -= u->unplanned;
    }
    l->bytes -= u->unplanned;
    oc_list_remove(&u->link);
    pthread_mutex_unlock(&l->mu);
}
