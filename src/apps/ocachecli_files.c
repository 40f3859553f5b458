/* Where ocachecli reads values from and writes them to. */
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <unistd.h>

#include "apps/ocachecli.h"

ptrdiff_t cli_input_read(void *input, void *buf, size_t cap) {
    struct cli_input *in = input;

    for (;;) {
        struct pollfd fds[2] = {{.fd = in->fd, .events = POLLIN},
                                {.fd = cli_interrupt_fd(), .events = POLLIN}};

        if (poll(fds, 2, -1) < 0 && errno != EINTR) {
            in->errnum = errno;
            return -1;
        }
        if (cli_interrupted()) {
            return -1;
        }
        if (fds[0].revents == 0) {
            continue;
        }
        ssize_t n = read(in->fd, buf, cap);
        if (n >= 0) {
            return n;
        }
        if (errno != EINTR && errno != EAGAIN) {
            in->errnum = errno;
            return -1;
        }
    }
}

uint64_t cli_input_bytes(int fd) {
    struct stat st;
    off_t at = fstat(fd, &st) == 0 ? lseek(fd, 0, SEEK_CUR) : -1;
    uint64_t size = at >= 0 && S_ISREG(st.st_mode) ? (uint64_t)st.st_size : 0;

    if (at >= 0 && S_ISBLK(st.st_mode) && ioctl(fd, BLKGETSIZE64, &size) != 0) {
        return 0;
    }
    return size > (uint64_t)at ? size - (uint64_t)at : 0;
}

int cli_output_write(void *output, const void *data, size_t len) {
    struct cli_output *out = output;
    const char *p = data;

    out->bytes += len;
    if (out->path == NULL && cli_to_terminal()) {
        bool lost =
            !cli_interrupted() && (cli_print_escaped(data, len, true) != 0 || fflush(stdout) != 0);

        out->errnum = lost ? errno : 0;
        return lost || cli_interrupted() ? -1 : 0;
    }
    while (len > 0) {
        ssize_t n = cli_interrupted() ? -1 : write(out->fd, p, len);

        if (n < 0 && cli_interrupted()) {
            return -1;
        }
        if (n < 0 && errno == EINTR) {
            continue;
        }
        if (n < 0) {
            out->errnum = errno;
            return -1;
        }
        p += n;
        len -= (size_t)n;
    }
    return 0;
}

/* A private file stays private when it is replaced. */
static int open_temporary(struct cli_output *out, const char *stem) {
    struct stat st;
    bool replaces =
        fstatat(out->dir, out->path, &st, AT_SYMLINK_NOFOLLOW) == 0 && S_ISREG(st.st_mode);
    mode_t mode = replaces ? st.st_mode & 0777 : 0666;

    if (asprintf(&out->temporary, "%s.%ld.part", stem, (long)getpid()) < 0) {
        out->errnum = ENOMEM;
        return -1;
    }
    out->fd = openat(out->dir, out->temporary, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, mode);
    if (out->fd < 0) {
        out->errnum = errno;
        free(out->temporary);
        return -1;
    }
    if (replaces) {
        (void)fchmod(out->fd, mode); /* undoes the umask; some file systems have no permissions */
    }
    return 0;
}

int cli_output_open(struct cli_output *out, const char *path) {
    struct stat st;

    *out = (struct cli_output){.fd = STDOUT_FILENO, .dir = AT_FDCWD};
    if (path[0] == 0) {
        return 0;
    }
    out->path = path;
    if (stat(path, &st) != 0 || S_ISREG(st.st_mode)) {
        return open_temporary(out, path);
    }
    out->fd = open(path, O_WRONLY | O_CLOEXEC);
    out->errnum = out->fd < 0 ? errno : 0;
    return out->fd < 0 ? -1 : 0;
}

int cli_output_open_at(struct cli_output *out, int dir, const char *name) {
    *out = (struct cli_output){.dir = dir, .path = name};
    return open_temporary(out, ".ocachecli"); /* `name` may be too long for a suffix */
}

void cli_output_close(struct cli_output *out, bool keep) {
    if (out->path == NULL) {
        return;
    }
    if (close(out->fd) != 0 && out->errnum == 0) {
        out->errnum = errno;
        keep = false;
    }
    if (out->temporary != NULL && keep &&
        renameat(out->dir, out->temporary, out->dir, out->path) != 0) {
        out->errnum = errno;
        keep = false;
    }
    if (!keep && out->temporary != NULL) {
        (void)unlinkat(out->dir, out->temporary,
                       0); /* it is incomplete; nothing else can be done */
    }
    free(out->temporary);
}
