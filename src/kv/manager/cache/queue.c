/* Admits one query in each loop iteration, since leasing a long prefix takes a while. */
#include "kv/manager/cache/cache.h"

/* How often the limits on waiting are checked. */
#define TICK_MS 20u

static uint64_t now_ns(const struct oc_kv_queue *q) {
    return oc_loop_now(q->loop).mono_ns;
}

static void schedule(struct oc_kv_queue *q) {
    if (q->admission.count > 0) {
        (void)OC_COUNT(oc_timer_start(&q->timer, 0, TICK_MS) == 0); /* the next change retries */
    } else {
        oc_timer_stop(&q->timer);
    }
}

static void on_timer(struct oc_timer *timer) {
    struct oc_kv_cache *c = OC_CONTAINER(timer, struct oc_kv_cache, queue.timer);
    struct oc_kv_applicant *a = oc_kv_admission_next(&c->queue.admission, now_ns(&c->queue));

    if (a != NULL) {
        struct oc_kv_queued *queued = OC_CONTAINER(a, struct oc_kv_queued, applicant);

        oc_kv_observe(c->metrics, OC_KV_M_QUERY_WAIT_TIME, 0, now_ns(&c->queue) - a->joined_ns);
        schedule(&c->queue);
        queued->admitted(queued);
    }
}

static void on_room(struct oc_kv_budget *budget) {
    schedule(&OC_CONTAINER(budget, struct oc_kv_cache, query_budget)->queue);
}

bool oc_kv_queue_join(struct oc_kv_queue *q, struct oc_kv_queued *queued) {
    struct oc_kv_applicant *a = &queued->applicant;
    const struct oc_kv_charge need = a->measure(a);

    if (oc_kv_admission_try(&q->admission, a, need)) {
        return false;
    }
    oc_kv_admission_join(&q->admission, a, need, now_ns(q));
    schedule(q);
    return true;
}

void oc_kv_queue_leave(struct oc_kv_queue *q, struct oc_kv_applicant *a) {
    oc_kv_admission_end(&q->admission, a, now_ns(q));
    schedule(q);
}

void oc_kv_cache_start(struct oc_kv_cache *c, struct oc_loop *loop, struct oc_kv_queue_config cfg) {
    c->copier.loop = loop;
    c->queue = (struct oc_kv_queue){.cfg = cfg, .loop = loop};
    c->query_budget.on_room = on_room;
    oc_kv_admission_init(&c->queue.admission);
    oc_timer_init(&c->queue.timer, loop, on_timer);
    oc_list_init(&c->sliders);
    oc_list_init(&c->paused_saves);
}
