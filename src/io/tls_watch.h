/* Notices that certificates, keys or CA files were replaced. It polls, because that also sees a
 * swapped symbolic link, as in a Kubernetes Secret, and a change on a network file system.
 * A zeroed watch is empty. One thread uses it at a time, and may block on the disk. */
#ifndef OC_IO_TLS_WATCH_H
#define OC_IO_TLS_WATCH_H

#include "io/tls.h"

#define OC_TLS_WATCH_FILES 12u

struct oc_tls_watch {
    char *paths[OC_TLS_WATCH_FILES];
    unsigned count;
    uint64_t loaded, seen; /* digests of the files' metadata: when last read, and last polled */
    uint64_t poll_ns;
    uint64_t retry_ns; /* 0: the last load succeeded */
};

/* Adds the files of `cfg`. Call it before they are first read. 0 or OC_E_EXHAUSTED. */
int oc_tls_watch_add(struct oc_tls_watch *w, const struct oc_tls_config *cfg, struct oc_error *err);
/* The same for another file that is read together with them. NULL or empty: none. */
int oc_tls_watch_add_file(struct oc_tls_watch *w, const char *file, struct oc_error *err);
/* True if the caller should read the files now: they have changed, and have then stayed the same
 * for a second, so that a certificate is not read before its key is written. */
bool oc_tls_watch_due(struct oc_tls_watch *w, uint64_t now_ns);
/* The files could not be used. They are due again in a minute, because a new certificate may not be
 * valid yet. */
void oc_tls_watch_failed(struct oc_tls_watch *w, uint64_t now_ns);
/* The caller is about to read the files for another reason. */
void oc_tls_watch_reset(struct oc_tls_watch *w);
void oc_tls_watch_done(struct oc_tls_watch *w);

#endif
