/* Silence is no agreement: a peer that is slow to answer may still serve with other tokens. */
#include "core/route/acceptance.h"

#include "base/check.h"

void oc_acceptance_step(struct oc_acceptance *a, enum oc_acceptance_event event, uint64_t version) {
    OC_CHECK(version != 0);
    /* A new node with the wrong file must not stop its cluster. */
    if (a->agreed_version == 0) {
        a->agreed_version = version;
    }
    switch (event) {
    case OC_ACCEPTANCE_GREETED:
    case OC_ACCEPTANCE_NOT_SERVING:
        a->agreed_version = version;
        a->yields = false;
        break;
    case OC_ACCEPTANCE_REJECTED:
        a->yields = version != a->agreed_version;
        break;
    case OC_ACCEPTANCE_ACCEPTED:
    case OC_ACCEPTANCE_LOST:
        a->yields = false;
        break;
    case OC_ACCEPTANCE_SILENT:
        break;
    }
}
