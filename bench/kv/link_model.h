/* The emulated hardware, which emulator.py describes in the environment. Its rates and times are
 * those of the managers' slowed clock. */
#ifndef OC_BENCH_KV_LINK_MODEL_H
#define OC_BENCH_KV_LINK_MODEL_H

#include <stdlib.h>
#include <time.h>

/* Managers listen on the first two ports, and the relay so far above them. */
enum { LINK_CALL_PORT = 7000, LINK_DATA_PORT = 7001, LINK_RELAY_OFFSET = 100 };

/* 0 if it is not set. */
static inline double link_setting(const char *name) {
    const char *text = getenv(name);

    return text != NULL ? strtod(text, NULL) : 0;
}

static inline double link_now_s(void) {
    struct timespec now = {0};

    (void)clock_gettime(CLOCK_MONOTONIC, &now); /* cannot fail for this clock */
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

#endif
