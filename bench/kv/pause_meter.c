/* Preloaded into a manager by bench/kv/pauses. It measures the CPU time that a thread uses between
 * two calls of epoll_wait, which is one iteration of its loop, in any version of the manager. */
#include <fcntl.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

/* In the file $PAUSE_METER_FILE. The benchmark reads and clears it. */
static _Atomic uint64_t *longest_ns;
static _Thread_local uint64_t start_ns;

__attribute__((constructor)) static void map_file(void) {
    const char *path = getenv("PAUSE_METER_FILE");
    int fd = path != NULL ? open(path, O_RDWR | O_CLOEXEC) : -1;

    longest_ns = mmap(NULL, sizeof *longest_ns, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (longest_ns == MAP_FAILED) {
        abort();
    }
    (void)close(fd); /* the mapping stays */
}

static uint64_t cpu_ns(void) {
    struct timespec t;

    (void)clock_gettime(CLOCK_THREAD_CPUTIME_ID, &t); /* cannot fail for this clock */
    return (uint64_t)t.tv_sec * 1000000000 + (uint64_t)t.tv_nsec;
}

__attribute__((visibility("default"))) int epoll_wait(int epfd, struct epoll_event *events,
                                                      int maxevents, int timeout) {
    uint64_t used_ns = start_ns != 0 ? cpu_ns() - start_ns : 0;
    uint64_t seen_ns = atomic_load(longest_ns);

    while (used_ns > seen_ns && !atomic_compare_exchange_weak(longest_ns, &seen_ns, used_ns)) {
    }
    int n = epoll_pwait(epfd, events, maxevents, timeout, NULL);
    start_ns = cpu_ns();
    return n;
}
