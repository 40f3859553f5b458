/* A token file, through the reader that the daemons use. Each line of a file that loads has a scope
 * that keeps the promises of grant.h, and only `admin` or no scope at all gives full rights. */
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/check.h"
#include "base/text.h"
#include "rpc/auth.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static bool names_admin(struct oc_span words) {
    const struct oc_span admin = OC_SPAN_LIT("admin");

    for (size_t i = 0; i + admin.len <= words.len; i++) {
        if (oc_text_is(oc_span_part(words, i, admin.len), admin)) {
            return true;
        }
    }
    return false;
}

static void check_line(struct oc_auth *auth, struct oc_span line) {
    struct oc_grant grant;
    size_t len = 0;

    while (len < line.len && line.p[len] > ' ') {
        len++;
    }
    OC_CHECK(oc_auth_grant(auth, oc_span_part(line, 0, len), &grant));
    OC_CHECK(!oc_text_is(line, OC_SPAN_LIT("read")) && !oc_text_is(line, OC_SPAN_LIT("admin")));
    (void)oc_auth_grant_header(auth, line, &(struct oc_grant){0}); /* as a header */
    OC_CHECK(grant.rights != 0 && grant.prefix_count <= OC_GRANT_PREFIXES);
    OC_CHECK(!oc_grant_has(&grant, OC_RIGHT_WRITE) || oc_grant_has(&grant, OC_RIGHT_READ));
    OC_CHECK(len < line.len || grant.rights == OC_RIGHTS_ALL);
    if (oc_grant_has(&grant, OC_RIGHT_ADMIN)) {
        OC_CHECK(grant.rights == OC_RIGHTS_ALL && grant.prefix_count == 0);
        OC_CHECK(len == line.len || names_admin(oc_span_part(line, len, line.len - len)));
    }
    OC_CHECK(oc_grant_covers(&grant, OC_SPAN_EMPTY) == (grant.prefix_count == 0));
    for (size_t i = 0, start = 0; i < grant.prefix_count; start = grant.ends[i++]) {
        OC_CHECK(grant.ends[i] > start);
        OC_CHECK(oc_grant_covers(&grant, oc_span(grant.prefixes + start, grant.ends[i] - start)));
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    static uint8_t copy[1 << 16];
    struct oc_auth *auth = NULL;
    struct oc_error err;
    struct oc_span line;
    char path[32];

    if (size == 0 || size > sizeof copy) {
        return 0;
    }
    int fd = memfd_create("tokens", MFD_CLOEXEC);
    OC_CHECK(fd >= 0 && write(fd, data, size) == (ssize_t)size);
    (void)snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    if (oc_auth_new(path, &auth, &err) == 0) {
        memcpy(copy, data, size);
        for (struct oc_span rest = oc_text_narrow(copy, size); oc_text_next_line(&rest, &line);) {
            if (line.len > 0 && line.p[0] != '#') {
                check_line(auth, line);
            }
        }
    }
    oc_auth_free(auth);
    (void)close(fd); /* in memory */
    return 0;
}
