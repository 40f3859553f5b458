/* An absent key has no version, so a put followed by a delete would leave no trace. A watcher gets
 * a name for the absence, which the next write of the key erases. */
#include <stdlib.h>

#include "store/objects/store.h"

#define SLOTS 1024u /* of a shard. Two keys that meet in one end the older watch. */

struct oc_absent_key {
    uint64_t hash, name;
    uint64_t fence; /* another node may have written the key before it rose */
};

/* With the shard's mutex. 0: it has none. */
uint64_t oc_absent_key_name(struct oc_objects *s, const struct oc_shard *shard, uint64_t hash) {
    if (shard->absences == NULL) {
        return 0;
    }
    const struct oc_absent_key *a = &shard->absences[hash % SLOTS];

    return a->hash == hash && a->fence == atomic_load(&s->fence) ? a->name : 0;
}

void oc_absent_key_written(struct oc_shard *shard, uint64_t hash) {
    if (shard->absences[hash % SLOTS].hash == hash) {
        shard->absences[hash % SLOTS].name = 0;
    }
}

uint64_t oc_objects_name_absence(struct oc_objects *s, struct oc_span key, uint64_t random) {
    uint64_t hash = oc_hash_key(key);
    struct oc_shard *shard = oc_shard_at(s, hash);

    pthread_mutex_lock(&shard->mu);
    uint64_t name = oc_absent_key_name(s, shard, hash);

    if (name == 0) {
        name = OC_ABSENCE_BIT | random >> 2;
        if (shard->absences == NULL) {
            shard->absences = calloc(SLOTS, sizeof *shard->absences);
        }
        if (shard->absences != NULL) {
            shard->absences[hash % SLOTS] =
                (struct oc_absent_key){hash, name, atomic_load(&s->fence)};
        }
    }
    pthread_mutex_unlock(&shard->mu);
    return name;
}
