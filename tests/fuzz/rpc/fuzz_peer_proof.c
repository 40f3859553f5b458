/* The offer and the answer of the proof between nodes. Nothing passes without the token. */
#include <stdio.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/check.h"
#include "rpc/peer_proof.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static struct oc_auth *auth_new(void) {
    static const char token[] = "a3f1c09be2d47785\n";
    struct oc_auth *auth = NULL;
    char path[32];
    int fd = memfd_create("tokens", MFD_CLOEXEC);

    OC_CHECK(fd >= 0 && write(fd, token, sizeof token - 1) == (ssize_t)sizeof token - 1);
    (void)snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    OC_CHECK(oc_auth_new(path, &auth, NULL) == 0);
    (void)close(fd); /* in memory */
    return auth;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    static struct oc_auth *auth;
    struct oc_proof proof = {0};
    struct oc_grant grant;
    char text[OC_PROOF_TEXT_BYTES];

    if (size == 0 || data[0] >= size) {
        return 0;
    }
    if (auth == NULL) {
        auth = auth_new();
    }
    struct oc_span target = oc_span(data + 1, data[0]);
    struct oc_span offer = oc_span(data + 1 + target.len, size - 1 - target.len);
    bool parsed = oc_proof_parse(&proof, offer, target);

    OC_CHECK(parsed == (proof.macs.count > 0) && proof.macs.count <= OC_AUTH_PEER_TOKENS);
    OC_CHECK(!oc_proof_accept(&proof, auth, &grant, text));
    OC_CHECK(!oc_proof_confirms(&proof, auth, offer));
    return 0;
}
