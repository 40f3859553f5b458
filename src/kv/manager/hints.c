/* One timer ends the retentions that are due. */
#include "kv/manager/hints.h"

#include "kv/channel/channel.h"
#include "kv/manager/cache.h"
#include "orbitkv.h"

#define STEP_MS 100u

static_assert(ORBITKV_MAX_RETENTION_NAME_BYTES == OC_KV_RETENTION_NAME_MAX &&
                  ORBITKV_MAX_RETENTION_MS == OC_KV_RETENTION_TTL_MAX_MS,
              "the public limits");

static void on_step(struct oc_timer *timer) {
    struct oc_kv_hints *h = OC_CONTAINER(timer, struct oc_kv_hints, timer);
    bool more = oc_kv_retentions_step(&h->retentions, oc_loop_now(h->loop).mono_ns);

    if (more || !oc_list_empty(&h->retentions.marks)) {
        (void)OC_COUNT(oc_timer_start(timer, more ? 0 : STEP_MS, 0) == 0);
    }
}

void oc_kv_hints_start(struct oc_kv_hints *h, struct oc_kv_store *store, struct oc_loop *loop,
                       uint64_t limit_bytes) {
    h->loop = loop;
    oc_kv_retentions_init(&h->retentions, store, limit_bytes);
    oc_timer_init(&h->timer, loop, on_step);
}

void oc_kv_hints_stop(struct oc_kv_hints *h) {
    oc_timer_done(&h->timer);
    oc_kv_retentions_clear(&h->retentions);
}

int oc_kv_hints_retain(struct oc_kv_hints *h, struct oc_kv_retention_name name, uint64_t ttl_ms,
                       const struct oc_kv_set_part *parts, size_t part_count,
                       struct oc_error *err) {
    struct oc_kv_retention_part keys[OC_KV_REQUEST_PARTS];
    bool resident = true;

    OC_CHECK(part_count <= OC_ARRAY_LEN(keys));
    if (!oc_timer_running(&h->timer) && oc_timer_start(&h->timer, 0, 0) != 0) {
        return oc_error_set(err, OC_E_EXHAUSTED, "the manager is out of memory");
    }
    for (size_t i = 0; i < part_count; i++) {
        keys[i] = (struct oc_kv_retention_part){parts[i].ns, parts[i].keys};
        resident = resident && oc_kv_store_prefix(h->retentions.store, keys[i].ns, keys[i].keys,
                                                  NULL) == keys[i].keys.count;
    }
    int r = oc_kv_retain(&h->retentions, name, ttl_ms, keys, part_count,
                         oc_loop_now(h->loop).mono_ns, err);
    return r != 0 || resident ? r : OC_AGAIN;
}
