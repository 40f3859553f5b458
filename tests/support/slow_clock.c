/* Preloaded into a server, this divides the speed of its clocks by the number in the file
 * $SLOW_CLOCK, which a test changes at any time. See slow_clock.py.
 *
 * The allocators of sanitizers read the clock too, so reading it calls nothing they intercept. */
#include <fcntl.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define NS_PER_S INT64_C(1000000000)
/* A later time is of the wall clock, because no machine has been up for 31 years. */
#define UPTIME_MAX_S 1000000000

static const _Atomic uint32_t *factor;
static atomic_flag locked = ATOMIC_FLAG_INIT;
static int64_t last_ns, wall_offset_ns, boot_offset_ns;
static _Atomic int64_t lag_ns;

static int64_t to_ns(const struct timespec *ts) {
    return ts->tv_sec * NS_PER_S + ts->tv_nsec;
}

static struct timespec from_ns(int64_t ns) {
    return (struct timespec){ns / NS_PER_S, ns % NS_PER_S};
}

static int64_t real_ns(clockid_t id) {
    struct timespec ts = {0};

    (void)syscall(SYS_clock_gettime, id, &ts); /* cannot fail for the clocks used here */
    return to_ns(&ts);
}

__attribute__((constructor)) static void map_factor(void) {
    const char *path = getenv("SLOW_CLOCK");

    if (path == NULL) {
        abort();
    }
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    void *mapped = mmap(NULL, sizeof *factor, PROT_READ, MAP_SHARED, fd, 0);
    if (mapped == MAP_FAILED) {
        abort();
    }
    (void)close(fd); /* nothing was written */
    last_ns = real_ns(CLOCK_MONOTONIC);
    wall_offset_ns = real_ns(CLOCK_REALTIME) - last_ns;
    boot_offset_ns = real_ns(CLOCK_BOOTTIME) - last_ns;
    factor = mapped;
}

static int64_t monotonic_ns(void) {
    while (atomic_flag_test_and_set(&locked)) {
        (void)syscall(SYS_sched_yield); /* cannot fail */
    }
    int64_t passed_ns = real_ns(CLOCK_MONOTONIC) - last_ns;

    last_ns += passed_ns;
    lag_ns += passed_ns - passed_ns / *factor;
    int64_t now_ns = last_ns - lag_ns;
    atomic_flag_clear(&locked);
    return now_ns;
}

/* NOLINTBEGIN(readability-inconsistent-declaration-parameter-name): glibc's are reserved. */
int clock_gettime(clockid_t id, struct timespec *ts) {
    if (factor == NULL || (id != CLOCK_MONOTONIC && id != CLOCK_REALTIME && id != CLOCK_BOOTTIME)) {
        return (int)syscall(SYS_clock_gettime, id, ts);
    }
    int64_t now_ns = monotonic_ns();

    if (id == CLOCK_REALTIME) {
        now_ns += wall_offset_ns;
    } else if (id == CLOCK_BOOTTIME) {
        now_ns += boot_offset_ns;
    }
    *ts = from_ns(now_ns);
    return 0;
}

/* The kernel would take a deadline of the late clock for past, and the caller would spin. */
int pthread_cond_timedwait(pthread_cond_t *cond, pthread_mutex_t *lock, const struct timespec *at) {
    clockid_t id = at->tv_sec > UPTIME_MAX_S ? CLOCK_REALTIME : CLOCK_MONOTONIC;
    struct timespec real = from_ns(to_ns(at) + lag_ns);

    return pthread_cond_clockwait(cond, lock, id, &real);
}
/* NOLINTEND(readability-inconsistent-declaration-parameter-name) */
