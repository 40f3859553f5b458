/* A manager's recent drop marks (oc_kv_epochs_mark). An engine stamps a request with the mark when
 * it looks up, and its saves carry that, perhaps from another process or host. */
#ifndef OC_CORE_KV_DROPS_MARKS_H
#define OC_CORE_KV_DROPS_MARKS_H

#include <stdbool.h>
#include <stdint.h>

#define OC_KV_MARKS_MAX 1024u

/* Zeroed, it has none. No mark is 0. */
struct oc_kv_marks {
    uint32_t items[OC_KV_MARKS_MAX];
    uint32_t newest;
};

/* Call it at the start, and after each change of the epochs. */
static inline void oc_kv_marks_add(struct oc_kv_marks *m, uint32_t mark) {
    m->newest = (m->newest + 1) % OC_KV_MARKS_MAX;
    m->items[m->newest] = mark;
}

/* Whether this mark was current at most so many changes ago. One that is forgotten, or that only
 * another manager has had, was not. */
static inline bool oc_kv_marks_is_within(const struct oc_kv_marks *m, uint32_t mark,
                                         uint32_t changes) {
    for (uint32_t age = 0; mark != 0 && age <= changes && age < OC_KV_MARKS_MAX; age++) {
        if (m->items[(m->newest + OC_KV_MARKS_MAX - age) % OC_KV_MARKS_MAX] == mark) {
            return true;
        }
    }
    return false;
}

#endif
