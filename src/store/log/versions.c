/* The versions of new records, under the ceiling that CLOCK holds (vclock.c). */
#include "base/check.h"
#include "base/minmax.h"
#include "base/plant.h"
#include "store/log/seglog.h"

int oc_vclock_next(struct oc_seglog *log, uint64_t *ret) {
    int rc = oc_hlc_next(&log->hlc, log->now.wall_ns, ret);

    if (rc != OC_AGAIN) {
        return rc;
    }
    uint64_t ceiling = oc_hlc_new_ceiling(&log->hlc, log->now.wall_ns);

    if (oc_vclock_renew(log, ceiling, log->durable) != 0) {
        return OC_E_UNAVAILABLE;
    }
    oc_hlc_raise(&log->hlc, ceiling);
    rc = oc_hlc_next(&log->hlc, log->now.wall_ns, ret);
    return OC_COUNT(rc == 0) ? 0 : OC_E_INTERNAL;
}

/* What the version of a record with an expiry says about its TTL. */
struct ttl_source {
    bool recorded; /* false for a record of an earlier release */
    bool by_default;
};

/* Format 2 has no field for this, so from odd_from on it is the version's lowest bit. */
static struct ttl_source decode_ttl_source(struct oc_seglog *log, uint64_t version) {
    uint64_t from = oc_n_get(&log->odd_from);

    if (from == 0 || version < from) {
        return (struct ttl_source){.recorded = false};
    }
    return (struct ttl_source){.recorded = true, .by_default = version % 2 == 1};
}

int oc_vclock_next_expiring(struct oc_seglog *log, bool by_default, uint64_t *ret) {
    int rc = oc_vclock_next(log, ret);

    while (rc == 0) {
        struct ttl_source source = decode_ttl_source(log, *ret);

        if (!source.recorded || source.by_default == by_default) {
            break;
        }
        rc = oc_vclock_next(log, ret); /* it adds 1, except after a new ceiling */
    }
    return rc;
}

uint16_t oc_vclock_detail(struct oc_seglog *log, uint64_t version, uint32_t at_s, uint16_t stored) {
    if (at_s != 0 && decode_ttl_source(log, version).by_default) {
        return OC_EXPIRY_DEFAULT;
    }
    return stored;
}

void oc_vclock_tick(struct oc_seglog *log) {
    struct oc_now now = oc_clock_now(log->cfg.clock);
    /* The ceiling also tells a start how far the time of expiry may have got (oc_time_resume). */
    uint64_t time_ns = oc_max(now.wall_ns, oc_time_us(log, &now) * OC_NS_PER_US);

    pthread_mutex_lock(&log->append_mu);
    /* The next start takes file ids from the ceiling on, so it must stay above these too. The
     * newest version of a store that was never written must stay 0. */
    if (atomic_load(&log->next_file) > log->found_files && !OC_PLANT(FILE_ID_AGAIN)) {
        oc_hlc_see(&log->hlc, atomic_load(&log->next_file));
    }
    bool wanted = oc_hlc_wants_ceiling(&log->hlc, time_ns);
    uint64_t ceiling = wanted ? oc_hlc_new_ceiling(&log->hlc, time_ns) : 0;
    struct oc_log_pos durable = log->durable;
    pthread_mutex_unlock(&log->append_mu);
    if (oc_vclock_renew(log, ceiling, durable) != 0 || !wanted) {
        return; /* a failure: tried again by the next tick, or when needed */
    }
    pthread_mutex_lock(&log->append_mu);
    oc_hlc_raise(&log->hlc, ceiling);
    pthread_mutex_unlock(&log->append_mu);
}
