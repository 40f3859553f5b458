/* The rule of the spare worker. CPU use is in percent of one core. */
#include "core/route/spare.h"

#include "base/clock.h"

#define PERIOD_NS    (900 * OC_NS_PER_MS)
#define RETRY_NS     (10 * OC_NS_PER_S)
#define BUSY_PERCENT UINT64_C(85) /* of each other worker */
#define GAIN_PERCENT 25u          /* less only pays for the smaller batches of one more worker */

void oc_spare_step(struct oc_spare *s, unsigned others, uint64_t now_ns, uint64_t cpu_ns) {
    if (now_ns - s->sampled_ns < PERIOD_NS) {
        return;
    }
    uint64_t percent = (cpu_ns - s->cpu_ns) / ((now_ns - s->sampled_ns) / 100);
    bool busy = percent >= others * BUSY_PERCENT;

    s->sampled_ns = now_ns;
    s->cpu_ns = cpu_ns;
    if (!s->in_use) {
        s->in_use = busy && now_ns >= s->next_try_ns;
    } else if (percent < others * UINT64_C(100) + GAIN_PERCENT) {
        s->in_use = false;
        if (busy) { /* the load is still there, and the spare did not help */
            s->next_try_ns = now_ns + RETRY_NS;
        }
    }
}
