/* What a client shows of itself: its TLS and its bearer token. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/text.h"
#include "client/client_internal.h"
#include "io/path.h"

#define LINE_BYTES 2048
#define FILE_BYTES ((size_t)256 << 10) /* what a node reads of its token file */

static bool given(const char *text) {
    return text != NULL && text[0] != '\0';
}

/* The first word of the first line that is not blank or a comment, as "Bearer …" in `ret`. */
static int find_token(const char *path, struct oc_span rest, char *ret, size_t len,
                      struct oc_error *err) {
    struct oc_span line;

    while (oc_text_next_line(&rest, &line)) {
        int n = 0;

        if (line.len == 0 || line.p[0] == '#') {
            continue;
        }
        for (; (size_t)n < line.len && line.p[n] != ' ' && line.p[n] != '\t'; n++) {
            if (line.p[n] < ' ' || line.p[n] == 0xff) {
                return oc_error_set(err, OC_E_INVALID, "the token in '%s' is not plain text", path);
            }
        }
        return (size_t)snprintf(ret, len, "Bearer %.*s", n, (const char *)line.p) < len
                   ? 0
                   : oc_error_set(err, OC_E_INVALID, "the token in '%s' is too long", path);
    }
    return oc_error_set(err, OC_E_INVALID, "the token file '%s' holds no token", path);
}

static int read_token(const char *written, char *ret, size_t len, struct oc_error *err) {
    char *path = oc_path_dup(written);
    uint8_t *text = malloc(FILE_BYTES);
    FILE *f = path != NULL && text != NULL ? fopen(path, "re") : NULL;
    int r;

    if (f == NULL) {
        r = oc_error_errno(err, errno, "cannot read the token file '%s'", written);
    } else {
        size_t n = fread(text, 1, FILE_BYTES, f);

        r = ferror(f) != 0
                ? oc_error_set(err, OC_E_INVALID, "the token file '%s' cannot be read", path)
                : find_token(path, oc_text_narrow(text, n), ret, len, err);
        explicit_bzero(text, n);
        (void)fclose(f); /* only read */
    }
    free(text);
    free(path);
    return r;
}

static int use_token(const char *token, char *ret, size_t len, struct oc_error *err) {
    bool plain = token[0] != 0;

    for (const uint8_t *p = (const uint8_t *)token; *p != 0; p++) {
        plain = plain && *p > ' ' && *p != 0x7f && *p != 0xff;
    }
    if (!plain) {
        return oc_error_set(err, OC_E_INVALID,
                            "the token is empty, or has blanks or control characters");
    }
    return (size_t)snprintf(ret, len, "Bearer %s", token) < len
               ? 0
               : oc_error_set(err, OC_E_INVALID, "the token is too long");
}

int cl_secure_open(const struct ocache_config *cfg, const char *token, struct cl_secure *ret,
                   struct oc_error *err) {
    int r = 0;

    if (cfg->tls || given(cfg->tls_ca) || given(cfg->tls_cert) || given(cfg->tls_key)) {
        struct oc_tls_config tls = {.cert_file = cfg->tls_cert,
                                    .key_file = cfg->tls_key,
                                    .ca_file = cfg->tls_ca,
                                    .allow_tls12 = cfg->tls_min_version == OCACHE_TLS_1_2};

        r = oc_tls_new(&tls, &ret->tls, err);
    }
    if (r == 0 && given(cfg->tls_server_name)) {
        ret->server_name = strdup(cfg->tls_server_name);
        r = ret->server_name != NULL ? 0 : oc_error_set(err, OC_E_EXHAUSTED, "out of memory");
    }
    if (r == 0 && (token != NULL || given(cfg->token_file))) {
        char text[LINE_BYTES];

        r = token != NULL ? use_token(token, text, sizeof text, err)
                          : read_token(cfg->token_file, text, sizeof text, err);
        if (r == 0) {
            ret->authorization = strdup(text);
            r = ret->authorization != NULL ? 0 : oc_error_set(err, OC_E_EXHAUSTED, "out of memory");
        }
    }
    return r;
}

void cl_secure_close(struct cl_secure *s) {
    oc_tls_unref(s->tls);
    free(s->server_name);
    free(s->authorization);
}
