/* Fallbacks for old system headers, down to glibc 2.28 and Linux 4.18. The wheels are built with
 * those and run on newer systems, so each feature is detected at run time: a kernel that lacks one
 * returns an error, which the caller must handle. The numbers hold on x86-64 and arm64. */
#ifndef OC_BASE_COMPAT_H
#define OC_BASE_COMPAT_H

#include <fcntl.h>
#include <netinet/tcp.h>
#include <semaphore.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>

#ifndef F_SEAL_FUTURE_WRITE
#define F_SEAL_FUTURE_WRITE 0x10 /* Linux 5.1 */
#endif
#ifndef SYS_pidfd_open
#define SYS_pidfd_open 434 /* Linux 5.3 */
#endif
#ifndef MADV_POPULATE_WRITE
#define MADV_POPULATE_WRITE 23 /* Linux 5.14 */
#endif
#ifndef MADV_COLLAPSE
#define MADV_COLLAPSE 25 /* Linux 6.1 */
#endif
#ifndef TCP_RTO_MIN_US
#define TCP_RTO_MIN_US 45 /* Linux 6.15 */
#endif
#ifndef TCP_DELACK_MAX_US
#define TCP_DELACK_MAX_US 46 /* Linux 6.15 */
#endif

#if __GLIBC_PREREQ(2, 30)
#define OC_HAS_SEM_CLOCKWAIT 1
#else
extern int sem_clockwait(sem_t *sem, clockid_t clock, const struct timespec *end)
    __attribute__((weak));
#define OC_HAS_SEM_CLOCKWAIT (sem_clockwait != NULL)
#endif

#endif
