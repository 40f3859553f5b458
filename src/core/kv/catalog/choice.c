/* Only a fetch that brings a block resets the counts, so every query ends. Slow attempts end when
 * their peer counts as stuck. */
#include "core/kv/catalog/choice.h"

#include "base/check.h"
#include "base/plant.h"

size_t oc_kv_choice_order(const struct oc_kv_choice *c, const struct oc_kv_candidate *owners,
                          size_t count, unsigned suspects,
                          struct oc_kv_uuid ret[OC_KV_CANDIDATES_MAX]) {
    size_t kept = 0;

    OC_CHECK(count <= OC_KV_CANDIDATES_MAX && suspects >> count == 0);
    if (c->failures >= count - (unsigned)__builtin_popcount(suspects)) {
        suspects = 0;
    }
    for (size_t i = 0; i < count; i++) {
        size_t at = (i + c->failures) % count;

        if ((suspects & 1u << at) == 0) {
            ret[kept++] = owners[at].owner;
        }
    }
    return c->failures > 0 && kept > 0 ? 1 : kept;
}

void oc_kv_choice_ended(struct oc_kv_choice *c, enum oc_kv_attempt attempt) {
    if (attempt == OC_KV_ATTEMPT_OK) {
        *c = (struct oc_kv_choice){0};
    } else if (c->mode == OC_KV_CHOICE_REFERRED && attempt != OC_KV_ATTEMPT_HOPELESS &&
               !OC_PLANT(KV_NO_FALLBACK)) {
        c->mode = OC_KV_CHOICE_INSISTS;
    } else if (attempt != OC_KV_ATTEMPT_SLOW) {
        c->failures = attempt == OC_KV_ATTEMPT_FAILED ? c->failures + 1 : OC_KV_CHOICE_FAILURES;
    }
}

bool oc_kv_choice_referred(struct oc_kv_choice *c, const struct oc_kv_uuid *from,
                           const struct oc_kv_referral *referral) {
    bool waits = oc_kv_uuid_equal(from, &referral->peer);

    if (c->mode == OC_KV_CHOICE_INSISTS) {
        c->failures++;
        return false;
    }
    if (!waits || referral->progress > c->referral.progress || c->mode == OC_KV_CHOICE_OWNERS) {
        c->referral = *referral;
        c->idle_polls = 0;
    }
    if (waits) {
        c->idle_polls++;
    } else {
        c->hops++;
    }
    c->mode = c->hops > OC_KV_CHOICE_HOPS || c->idle_polls > OC_KV_CHOICE_POLLS
                  ? OC_KV_CHOICE_INSISTS
                  : OC_KV_CHOICE_REFERRED;
    return waits && c->mode == OC_KV_CHOICE_REFERRED;
}
