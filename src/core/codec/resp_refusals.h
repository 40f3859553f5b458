/* Counts of the Redis commands that were refused for lack of support, by name. Clients choose the
 * names, so there is a limit on them. Not thread-safe. Zero is an empty table. */
#ifndef OC_CORE_CODEC_RESP_REFUSALS_H
#define OC_CORE_CODEC_RESP_REFUSALS_H

#include <stdint.h>

#include "base/span.h"

#define OC_REFUSALS_MAX       128u
#define OC_REFUSALS_STRANGE   32u /* of these, names that are no command that we know of */
#define OC_REFUSAL_NAME_BYTES 40u
#define OC_REFUSAL_OTHER      "other"

struct oc_refusals {
    /* In the order of their first refusal. The one beyond the limit is for OC_REFUSAL_OTHER. */
    struct oc_refusal {
        char name[OC_REFUSAL_NAME_BYTES]; /* in lower case, and safe in a log or a label */
        uint64_t count;
    } v[OC_REFUSALS_MAX + 1];
    unsigned count, strange;
};

/* `sub` is the subcommand, or empty. The name is then "command|sub". */
void oc_refusals_add(struct oc_refusals *r, struct oc_span command, struct oc_span sub);

#endif
