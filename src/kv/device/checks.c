/* A check lives only as long as the restores that have joined it, so no result outlasts a load. */
#include "kv/device/checks.h"

#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>

#include "base/hash.h"
#include "io/loop.h"

/* Further checks are not shared. */
#define SHARED_MAX 65536u
/* A rank whose copy ends this much later than the check repeats it. */
#define VALID_NS OC_NS_PER_S

struct oc_kv_check {
    struct oc_kv_slot_range slots;
    unsigned refs;
    _Atomic bool begun;   /* set before the first byte is read */
    pthread_mutex_t lock; /* of the rest; held while the bytes are read */
    enum { CHECK_DUE, CHECK_PASSED, CHECK_FAILED } state;
    uint64_t ended_ns;
};

static struct oc_span key_of(const struct oc_kv_slot_range *slots) {
    static_assert(sizeof *slots == sizeof(void *) + 2 * sizeof(uint32_t), "a key has no padding");
    return oc_span(slots, sizeof *slots);
}

void oc_kv_checks_init(struct oc_kv_checks *all, unsigned skipped_percent, uint64_t seed) {
    all->skipped_percent = skipped_percent;
    oc_map_init(&all->newest, SHARED_MAX, seed);
}

void oc_kv_checks_done(struct oc_kv_checks *all) {
    oc_map_done(&all->newest);
}

bool oc_kv_checks_sample(const struct oc_kv_checks *all, const struct oc_kv_block *b,
                         uint64_t now_ns) {
    if (all->skipped_percent == 0) {
        return true;
    }
    const uint64_t draw[] = {b->sequence, now_ns / OC_NS_PER_S};
    return oc_hash_seeded(oc_span(draw, sizeof draw), b->ns->seed) % 100 >= all->skipped_percent;
}

struct oc_kv_check *oc_kv_check_join(struct oc_kv_checks *all, struct oc_kv_slot_range slots) {
    struct oc_kv_check *check = oc_map_find(&all->newest, key_of(&slots));

    if (check != NULL && !atomic_load(&check->begun)) {
        check->refs++;
        return check;
    }
    if ((check = malloc(sizeof *check)) == NULL) {
        return NULL;
    }
    *check = (struct oc_kv_check){.slots = slots, .refs = 1};
    OC_CHECK(pthread_mutex_init(&check->lock, NULL) == 0);
    (void)oc_map_put(&all->newest, key_of(&check->slots), check, NULL); /* or it is not shared */
    return check;
}

void oc_kv_check_leave(struct oc_kv_checks *all, struct oc_kv_check *check) {
    if (--check->refs > 0) {
        return;
    }
    if (oc_map_find(&all->newest, key_of(&check->slots)) == check) {
        (void)oc_map_remove(&all->newest, key_of(&check->slots)); /* it returns this check */
    }
    OC_CHECK(pthread_mutex_destroy(&check->lock) == 0);
    free(check);
}

uint32_t oc_kv_slot_checksum(const uint8_t *pool, const struct oc_kv_block *b, uint32_t slot) {
    const uint64_t *offsets = b->ns->slot_offsets;

    return oc_crc32c(0, pool + b->extent.offset + offsets[slot], offsets[slot + 1] - offsets[slot]);
}

uint32_t oc_kv_range_checksum(struct oc_kv_slot_range slots) {
    uint32_t sum = 0;

    for (uint32_t i = 0; i < slots.count; i++) {
        sum += (uint32_t)((2 * (uint64_t)i + 1) * slots.block->crcs[slots.first + i]);
    }
    return sum;
}

/* With the lock. */
static void run(struct oc_kv_check *check, const uint8_t *pool, _Atomic uint64_t *read_bytes) {
    const struct oc_kv_block *b = check->slots.block;
    uint32_t first = check->slots.first, end = first + check->slots.count;

    atomic_store(&check->begun, true);
    check->state = CHECK_PASSED;
    for (uint32_t slot = first; slot < end; slot++) {
        if (oc_kv_slot_checksum(pool, b, slot) != b->crcs[slot]) {
            check->state = CHECK_FAILED;
        }
    }
    check->ended_ns = oc_mono_ns();
    atomic_fetch_add(read_bytes, b->ns->slot_offsets[end] - b->ns->slot_offsets[first]);
}

void oc_kv_check_try(struct oc_kv_check *check, const uint8_t *pool, _Atomic uint64_t *read_bytes) {
    if (pthread_mutex_trylock(&check->lock) != 0) {
        return;
    }
    if (check->state == CHECK_DUE) {
        run(check, pool, read_bytes);
    }
    OC_CHECK(pthread_mutex_unlock(&check->lock) == 0);
}

bool oc_kv_check_passes(struct oc_kv_check *check, const uint8_t *pool,
                        _Atomic uint64_t *read_bytes) {
    OC_CHECK(pthread_mutex_lock(&check->lock) == 0);
    if (check->state == CHECK_DUE ||
        (check->state == CHECK_PASSED && oc_mono_ns() - check->ended_ns > VALID_NS)) {
        run(check, pool, read_bytes);
    }
    bool passed = check->state == CHECK_PASSED;
    OC_CHECK(pthread_mutex_unlock(&check->lock) == 0);
    return passed;
}
