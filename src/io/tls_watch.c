/* Polls the metadata of TLS files. */
#include "io/tls_watch.h"

#include <openssl/x509.h>
#include <stdlib.h>
#include <sys/stat.h>

#include "base/check.h"
#include "base/clock.h"
#include "base/hash.h"
#include "io/path.h"

#define POLL_NS  OC_NS_PER_S
#define RETRY_NS (60 * OC_NS_PER_S)

static uint64_t digest_file(const char *path, uint64_t digest) {
    struct stat st;

    if (stat(path, &st) != 0) {
        return digest;
    }
    /* Unlike the modification time, the change time is not kept by `cp -p`. */
    const uint64_t facts[] = {st.st_ino, (uint64_t)st.st_size, (uint64_t)st.st_ctim.tv_sec,
                              (uint64_t)st.st_ctim.tv_nsec};

    return oc_hash_seeded(oc_span(facts, sizeof facts), digest);
}

static uint64_t digest_all(const struct oc_tls_watch *w) {
    uint64_t digest = 0;

    for (unsigned i = 0; i < w->count; i++) {
        digest = digest_file(w->paths[i], digest);
    }
    return digest;
}

static bool given(const char *path) {
    return path != NULL && path[0] != '\0';
}

int oc_tls_watch_add_file(struct oc_tls_watch *w, const char *file, struct oc_error *err) {
    if (!given(file)) {
        return 0;
    }
    OC_CHECK(w->count < OC_TLS_WATCH_FILES);
    char *path = oc_path_dup(file);

    if (path == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for TLS");
    }
    w->paths[w->count++] = path;
    w->seen = w->loaded = digest_file(path, w->loaded);
    return 0;
}

int oc_tls_watch_add(struct oc_tls_watch *w, const struct oc_tls_config *cfg,
                     struct oc_error *err) {
    const char *ca_file = cfg->ca_file;

    if (!given(ca_file) && !cfg->server) {
        ca_file = secure_getenv(X509_get_default_cert_file_env());
    }
    const char *const files[] = {cfg->cert_file, cfg->key_file, ca_file};
    int r = 0;

    for (size_t i = 0; r == 0 && i < OC_ARRAY_LEN(files); i++) {
        r = oc_tls_watch_add_file(w, files[i], err);
    }
    return r;
}

bool oc_tls_watch_due(struct oc_tls_watch *w, uint64_t now_ns) {
    if (now_ns < w->poll_ns) {
        return false;
    }
    uint64_t before = w->seen;

    w->poll_ns = now_ns + POLL_NS;
    w->seen = digest_all(w);
    if (w->seen != before) {
        return false;
    }
    bool retry = w->retry_ns != 0 && now_ns >= w->retry_ns;

    if (w->seen == w->loaded && !retry) {
        return false;
    }
    w->loaded = w->seen;
    w->retry_ns = 0;
    return true;
}

void oc_tls_watch_failed(struct oc_tls_watch *w, uint64_t now_ns) {
    w->retry_ns = now_ns + RETRY_NS;
}

void oc_tls_watch_reset(struct oc_tls_watch *w) {
    w->loaded = digest_all(w);
    w->retry_ns = 0;
}

void oc_tls_watch_done(struct oc_tls_watch *w) {
    for (unsigned i = 0; i < w->count; i++) {
        free(w->paths[i]);
    }
    *w = (struct oc_tls_watch){0};
}
