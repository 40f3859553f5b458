/* Reads PEM files and cleans their lines before OpenSSL sees them. It silently skips a block whose
 * first line is indented or has a byte order mark, as in files that were joined with cat. */
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/text.h"
#include "io/tls_int.h"

#define PEM_BYTES_MAX (64 << 20)

/* Takes the descriptor of a file of `size` bytes. */
static BIO *clean_lines(int fd, size_t size) {
    FILE *f = fdopen(fd, "r");
    uint8_t *bytes = malloc(size);
    BIO *bio = f != NULL && bytes != NULL ? BIO_new(BIO_s_mem()) : NULL; /* wipes what it frees */
    size_t len = bio != NULL ? fread(bytes, 1, size, f) : 0;
    struct oc_span rest = oc_text_narrow(bytes, len);
    struct oc_span line;
    bool ok = len > 0;

    while (ok && oc_text_next_line(&rest, &line)) {
        /* An empty line ends the headers of an old encrypted key, and is wrong anywhere else. */
        if (line.len > 0) {
            bool ends_headers = oc_span_starts_with(line, OC_SPAN_LIT("DEK-Info:"));

            ok = BIO_write(bio, line.p, (int)line.len) > 0 &&
                 BIO_puts(bio, ends_headers ? "\n\n" : "\n") > 0;
        }
    }
    OPENSSL_cleanse(bytes, len);
    free(bytes);
    (void)(f != NULL ? fclose(f) : close(fd)); /* only read */
    if (!ok) {
        BIO_free(bio);
    }
    return ok ? bio : NULL;
}

int oc_tls_read_pem(const char *what, const char *path, BIO **ret, bool *ret_open,
                    struct oc_error *err) {
    struct stat st;
    int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);

    if (fd < 0) {
        return oc_error_errno(err, errno, "cannot read the TLS %s '%s'", what, path);
    }
    const char *why = fstat(fd, &st) != 0 || !S_ISREG(st.st_mode) ? "not a readable file"
                      : st.st_size == 0                           ? "empty"
                      : st.st_size > PEM_BYTES_MAX                ? "larger than 64 MiB"
                                                                  : NULL;
    if (why != NULL) {
        (void)close(fd); /* only read */
        return oc_error_set(err, OC_E_INVALID, "the TLS %s '%s' is %s", what, path, why);
    }
    if (ret_open != NULL) {
        *ret_open = (st.st_mode & S_IROTH) != 0;
    }
    *ret = clean_lines(fd, (size_t)st.st_size);
    return *ret != NULL
               ? 0
               : oc_error_set(err, OC_E_INVALID, "cannot read the TLS %s '%s'", what, path);
}
