/* The stamps of keys that left the index a short while ago, so that a late copy of an older value
 * does not take their place. A table of fixed size. When a bucket overflows, its smallest stamp
 * counts for all keys of the bucket: the answer may be too great, never too small. Not thread-safe.
 */
#ifndef OC_CORE_INDEX_GUARD_H
#define OC_CORE_INDEX_GUARD_H

#include <stddef.h>
#include <stdint.h>

#define OC_GUARD_S 60u /* a stamp is remembered for this long, and at most a second more */

struct oc_guard;

/* Takes about `bytes`, and at least one bucket. NULL when out of memory. */
struct oc_guard *oc_guard_new(size_t bytes);
void oc_guard_free(struct oc_guard *g);
/* `hash` is that of the key, `seq` the entry's sequence number, `now_s` a monotonic time. */
void oc_guard_note(struct oc_guard *g, uint64_t hash, uint64_t stamp, uint64_t seq, uint32_t now_s);
/* The greatest stamp remembered for the key with a sequence number above `after_seq`; 0: none. */
uint64_t oc_guard_stamp(const struct oc_guard *g, uint64_t hash, uint64_t after_seq,
                        uint32_t now_s);

#endif
