/* A thread that notices when an event loop of a node or manager stops making progress. It reports
 * that and fails the probes. Only a supervisor that `main` has set can end the process. */
#ifndef OC_SERVER_WATCHDOG_H
#define OC_SERVER_WATCHDOG_H

#include "io/activity.h"
#include "io/tcp.h"
#include "rpc/server.h"

#define OC_WATCHDOG_STUCK "an event loop is stuck; see the log"

struct oc_watchdog;

/* On the watchdog's thread, with a line for the log. `advice` may be NULL. */
typedef void oc_watchdog_report_fn(void *arg, const char *text, const char *advice);

/* Call it first: the supervisor hears from it also during a long start. */
int oc_watchdog_new(oc_watchdog_report_fn *report, void *arg, struct oc_watchdog **ret,
                    struct oc_error *err);
void oc_watchdog_free(struct oc_watchdog *w); /* NULL is allowed */
/* The group that it watches. Create loops and I/O threads on a thread that has joined it. */
uint64_t oc_watchdog_group(const struct oc_watchdog *w);
/* Begins to watch, at the end of the start. While `loop` is stalled, the watchdog answers probes on
 * its listener `http`. `tls` may be NULL, and must outlive the watchdog. */
void oc_watchdog_arm(struct oc_watchdog *w, const struct oc_loop *loop,
                     const struct oc_listener *http, struct oc_tls *tls);
/* Call it before that listener is closed. The loops are still watched. */
void oc_watchdog_release_port(struct oc_watchdog *w);

bool oc_watchdog_stuck(const struct oc_watchdog *w); /* any thread; false for NULL */
/* Answers a probe with 503. `reason` is a literal that needs no escaping in JSON. */
void oc_watchdog_refuse(struct oc_http *req, const char *reason);

/* For `main`, before any thread starts: `fn` gets the verdict at least once a second. */
void oc_watchdog_set_supervisor(void (*fn)(bool stuck));

#endif
