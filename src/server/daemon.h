/* What the main thread of a daemon needs. These functions change the whole process, so a library
 * must not call them. */
#ifndef OC_SERVER_DAEMON_H
#define OC_SERVER_DAEMON_H

#include <signal.h>
#include <stddef.h>

struct oc_port {
    const char *name;
    unsigned number; /* a port or a process id; 0: the line is left out */
};

/* Writes one "name=number" line for each, atomically if `path` is or becomes a regular file.
 * Returns 0, or -1 with errno set. */
int oc_write_ports(const char *path, const struct oc_port *ports, size_t count);

/* Raises the soft limits on open files and on file size to the hard ones. Logs what fails. */
void oc_raise_limits(void);

/* Blocks SIGTERM, SIGINT, SIGHUP and `other` (0: none) and puts them in `set`; ignores SIGPIPE and
 * SIGXFSZ. Call it before any thread starts. */
void oc_block_signals(sigset_t *set, int other);
/* The signal, or 0 when none came within the time. */
int oc_wait_signal(const sigset_t *set, long timeout_ms);
/* Call it when the shutdown begins. From then on SIGTERM and SIGINT end the process at once with
 * status 1, and the rest of `set` is ignored. */
void oc_accept_second_signal(const sigset_t *set);

/* Call it before any thread starts. While no event loop is stuck, the watchdog then keeps systemd's
 * watchdog from expiring. While one is, a request to stop ends the process with status 1. */
void oc_supervise(void);
_Noreturn void oc_exit_stuck(void); /* that exit, with its log line */

#endif
