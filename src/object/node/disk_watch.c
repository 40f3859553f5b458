/* The test write, and how many results it takes to change the verdict. */
#include "object/node/disk_watch.h"

#include "base/clock.h"

#define PATH          "write-test"
#define PAUSE_NS      OC_NS_PER_S
#define TESTS_TO_FAIL 2u
#define TESTS_TO_HEAL 5u /* every return moves keys, so a flapping disk stays out */

static int test_write(const struct oc_disk *disk, struct oc_error *err) {
    char byte = '\n';
    const struct iovec iov = {&byte, 1};
    struct oc_file *f = NULL;
    int r = disk->open(disk->ctx, PATH, OC_OPEN_CREATE, &f, err);

    if (r != 0) {
        return r;
    }
    r = disk->pwritev(f, &iov, 1, 0, err);
    r = r == 0 ? disk->sync(f, err) : r;
    disk->close(f);
    (void)disk->unlink(disk->ctx, PATH, NULL); /* a leftover is reused */
    return r;
}

bool oc_disk_watch_look(struct oc_disk_watch *w, const struct oc_disk *disk, uint64_t failures,
                        uint64_t now_ns) {
    if (now_ns < w->next_ns || (failures == w->failures && !w->unwritable && w->contrary == 0)) {
        return false;
    }
    w->failures = failures;
    w->next_ns = now_ns + PAUSE_NS;
    int r = test_write(disk, &w->why);
    bool failed = r != 0 && r != OC_E_EXHAUSTED; /* eviction deals with a lack of space */

    w->contrary = failed != w->unwritable ? w->contrary + 1 : 0;
    if (w->contrary < (w->unwritable ? TESTS_TO_HEAL : TESTS_TO_FAIL)) {
        return false;
    }
    w->unwritable = failed;
    w->contrary = 0;
    return true;
}
