/* Silence is no agreement: a peer that is slow to answer may still serve with other tokens. */
#include "core/route/acceptance.h"

#include "base/check.h"

void oc_acceptance_step(struct oc_acceptance *a, enum oc_acceptance_event event, uint64_t version,
                        uint64_t now_ns) {
    OC_CHECK(version != 0);
    /* A new node with the wrong file must not stop its cluster. */
    if (a->agreed_version == 0) {
        a->agreed_version = version;
    }
    switch (event) {
    case OC_ACCEPTANCE_GREETED:
    case OC_ACCEPTANCE_STARTING:
        *a = (struct oc_acceptance){.agreed_version = version};
        break;
    case OC_ACCEPTANCE_REFUSED:
        a->refused = true;
        a->excused_until_ns = 0;
        a->yields = false;
        break;
    case OC_ACCEPTANCE_REJECTED:
        if (a->refused && a->excused_until_ns == 0) {
            a->excused_until_ns = now_ns + OC_ACCEPTANCE_RESTART_NS;
        }
        a->yields = version != a->agreed_version && now_ns >= a->excused_until_ns;
        break;
    case OC_ACCEPTANCE_REJECTED_UNHEARD:
        a->yields = version != a->agreed_version && !a->refused;
        break;
    case OC_ACCEPTANCE_ACCEPTED:
    case OC_ACCEPTANCE_LOST:
        a->yields = false;
        break;
    case OC_ACCEPTANCE_SILENT:
        break;
    }
}
