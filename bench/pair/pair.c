/* The raw ceilings of bulk transfer: bytes from one socket to another, and from a socket to a file,
 * with nothing in between. Two processes over loopback TCP.
 *
 *   pair socket BYTES      the sender writes 256 KiB pieces from memory, the receiver forgets them
 *   pair hot BYTES         the same, always the same piece
 *   pair tls BYTES         the same as hot, encrypted by the one and decrypted by the other
 *   pair file BYTES PATH   as hot; the receiver writes them to PATH by pwrite, as the store does
 *   pair copy FROM PATH    as file; the sender reads its pieces from the file FROM
 *
 * What `socket` sends is 64 MiB, cycled, so that it is not all in a cache.
 * Prints one JSON line. */
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sched.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "tls_pair.h"

#define PIECE     262144u
#define POOL      (64u << 20)
#define FILE_WRAP (1u << 30) /* the file is rewritten from its start after this many bytes */

static int source = -1; /* the file FROM */

static double now_s(void) {
    struct timespec ts;

    (void)clock_gettime(CLOCK_MONOTONIC, &ts);
    return (double)ts.tv_sec + (double)ts.tv_nsec * 1e-9;
}

static double cpu_s(void) {
    struct rusage u;

    (void)getrusage(RUSAGE_SELF, &u);
    return (double)u.ru_utime.tv_sec + (double)u.ru_utime.tv_usec * 1e-6 +
           (double)u.ru_stime.tv_sec + (double)u.ru_stime.tv_usec * 1e-6;
}

static void die(const char *what) {
    perror(what);
    exit(1);
}

/* Left to itself the scheduler keeps both sides on one CPU at times, at half the speed. */
static void pin(unsigned cpu) {
    cpu_set_t set;

    CPU_ZERO(&set);
    CPU_SET(cpu, &set);
    (void)sched_setaffinity(0, sizeof set, &set); /* without that CPU: wherever it may run */
}

static void send_all(uint16_t port, uint64_t total, size_t pool_bytes, int tls, double *cpu) {
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    struct sockaddr_in sa = {
        .sin_family = AF_INET, .sin_port = htons(port), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    uint8_t *pool =
        mmap(NULL, POOL, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_POPULATE, -1, 0);

    if (pool == MAP_FAILED) {
        die("mmap");
    }
    memset(pool, 'p', POOL); /* before the connection, with which the receiver's clock starts */
    if (connect(fd, (struct sockaddr *)&sa, sizeof sa) != 0) {
        die("connect");
    }
    struct tls_pair *t = tls ? tls_pair_server(fd) : NULL;
    *cpu = cpu_s();
    for (uint64_t sent = 0; sent < total;) {
        uint64_t at = sent % pool_bytes;
        size_t want = PIECE - at % PIECE;
        want = want < total - sent ? want : total - sent;
        if (source >= 0 && at == 0 && pread(source, pool, want, (off_t)sent) != (ssize_t)want) {
            die("pread");
        }
        if (tls) {
            tls_pair_send(t, pool + at, want);
            sent += want;
            continue;
        }
        ssize_t n = send(fd, pool + at, want, MSG_NOSIGNAL);

        if (n <= 0) {
            die("send");
        }
        sent += (uint64_t)n;
    }
    if (tls) {
        tls_pair_end(t);
    }
    *cpu = cpu_s() - *cpu;
    (void)close(fd);
    exit(0);
}

/* Fill one piece from the socket; short only at the end of the stream. */
static size_t receive_piece(int fd, uint8_t *buf) {
    size_t have = 0;

    while (have < PIECE) {
        ssize_t n = recv(fd, buf + have, PIECE - have, 0);

        if (n < 0 && errno == EINTR) {
            continue;
        }
        if (n < 0) {
            die("recv");
        }
        if (n == 0) {
            break;
        }
        have += (size_t)n;
    }
    return have;
}

/* Returns its size. */
static uint64_t open_source(const char *path) {
    source = open(path, O_RDONLY);
    if (source < 0) {
        die(path);
    }
    return (uint64_t)lseek(source, 0, SEEK_END);
}

int main(int argc, char **argv) {
    int copy = argc == 4 && strcmp(argv[1], "copy") == 0;
    int to_file = copy || (argc == 4 && strcmp(argv[1], "file") == 0);
    int tls = argc == 3 && strcmp(argv[1], "tls") == 0;
    int hot = tls || to_file || (argc == 3 && strcmp(argv[1], "hot") == 0);
    uint64_t total = copy ? open_source(argv[2]) : argc >= 3 ? strtoull(argv[2], NULL, 10) : 0;
    struct sockaddr_in sa = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t len = sizeof sa;
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    int out = -1;
    static uint8_t buf[PIECE];

    if (total == 0 || (!hot && (argc != 3 || strcmp(argv[1], "socket") != 0))) {
        fprintf(stderr,
                "usage: pair socket|hot|tls BYTES | pair file BYTES PATH | pair copy FROM PATH\n");
        return 2;
    }
    if (to_file && (out = open(argv[3], O_CREAT | O_RDWR | O_TRUNC, 0600)) < 0) {
        die(argv[3]);
    }
    if (bind(listener, (struct sockaddr *)&sa, sizeof sa) != 0 || listen(listener, 1) != 0 ||
        getsockname(listener, (struct sockaddr *)&sa, &len) != 0) {
        die("listen");
    }
    double *sender_cpu =
        mmap(NULL, sizeof *sender_cpu, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (sender_cpu == MAP_FAILED) {
        die("mmap");
    }
    pid_t child = fork();
    pin(child == 0 ? 1 : 0);
    if (child == 0) {
        send_all(ntohs(sa.sin_port), total, hot ? PIECE : POOL, tls, sender_cpu);
    }
    int fd = accept(listener, NULL, NULL);
    struct tls_pair *t = tls ? tls_pair_client(fd) : NULL;
    double begin = now_s(), cpu = cpu_s();
    uint64_t got = 0;
    size_t n;
    while ((n = tls ? tls_pair_receive(t, buf, PIECE) : receive_piece(fd, buf)) > 0) {
        if (to_file && pwrite(out, buf, n, (off_t)(got % FILE_WRAP)) != (ssize_t)n) {
            die("pwrite");
        }
        got += n;
    }
    double wall = now_s() - begin;
    cpu = cpu_s() - cpu;
    int status = 0;
    (void)waitpid(child, &status, 0);
    if (to_file) {
        (void)unlink(argv[3]);
    }
    printf("{\"bytes\": %llu, \"seconds\": %.6f, \"gb_per_s\": %.4f, \"sender_cpu_s\": %.6f, "
           "\"receiver_cpu_s\": %.6f}\n",
           (unsigned long long)got, wall, (double)got / wall / 1e9, *sender_cpu, cpu);
    return got == total && status == 0 ? 0 : 1;
}
