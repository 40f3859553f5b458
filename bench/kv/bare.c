/* The ceilings: see bare.h. */
#include "bare.h"

#include <netinet/in.h>
#include <netinet/tcp.h>
#include <openssl/ssl.h>
#include <pthread.h>
#include <sched.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>
#if defined(__x86_64__)
#include <immintrin.h>
#endif

#define THREADS_MAX 16u

void require(bool ok, const char *what) {
    if (!ok) {
        (void)fprintf(stderr, "kv_bench: %s failed\n", what);
        exit(1);
    }
}

static double last_cpu_s;

double now_s(void) {
    return clock_s(CLOCK_MONOTONIC);
}

double bare_last_cpu_s(void) {
    return last_cpu_s;
}

double clock_s(clockid_t clock) {
    struct timespec t;

    require(clock_gettime(clock, &t) == 0, "clock_gettime");
    return (double)t.tv_sec + (double)t.tv_nsec / 1e9;
}

static int compare(const void *a, const void *b) {
    return (*(const double *)a > *(const double *)b) - (*(const double *)a < *(const double *)b);
}

double median(double *values, size_t count) {
    qsort(values, count, sizeof *values, compare);
    return values[count / 2];
}

uint8_t *bare_alloc(size_t bytes) {
    uint8_t *p = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);

    require(p != MAP_FAILED, "mmap");
    return memset(p, 0, bytes);
}

/* ---- threads that start together ---- */

struct task {
    void (*run)(const struct task *t);
    uint8_t *to;
    const uint8_t *from;
    size_t bytes;
    int fd;
    SSL *ssl;
    _Atomic unsigned *waiting;
    double start_s, end_s, cpu_s;
};

static void *run_task(void *arg) {
    struct task *t = arg;

    atomic_fetch_sub(t->waiting, 1);
    while (atomic_load(t->waiting) > 0) {
        sched_yield();
    }
    t->cpu_s = -clock_s(CLOCK_THREAD_CPUTIME_ID);
    t->start_s = now_s();
    t->run(t);
    t->end_s = now_s();
    t->cpu_s += clock_s(CLOCK_THREAD_CPUTIME_ID);
    return NULL;
}

/* Puts each thread on a CPU of its own. The scheduler takes longer to do so than a copy lasts. */
static void pin(pthread_attr_t *attr, unsigned index) {
    cpu_set_t allowed, one;

    require(sched_getaffinity(0, sizeof allowed, &allowed) == 0, "sched_getaffinity");
    CPU_ZERO(&one);
    for (size_t cpu = 0; cpu < CPU_SETSIZE; cpu++) {
        if (CPU_ISSET(cpu, &allowed) && index-- == 0) {
            CPU_SET(cpu, &one);
        }
    }
    require(pthread_attr_setaffinity_np(attr, sizeof one, &one) == 0, "pinning a thread");
}

static double run_together(struct task *tasks, unsigned count, bool pinned) {
    _Atomic unsigned waiting = count;
    pthread_t threads[THREADS_MAX];
    double start_s = 1e300, end_s = 0;

    last_cpu_s = 0;
    for (unsigned i = 0; i < count; i++) {
        pthread_attr_t attr;

        require(pthread_attr_init(&attr) == 0, "pthread_attr_init");
        if (pinned) {
            pin(&attr, i);
        }
        tasks[i].waiting = &waiting;
        require(pthread_create(&threads[i], &attr, run_task, &tasks[i]) == 0, "pthread_create");
        pthread_attr_destroy(&attr);
    }
    for (unsigned i = 0; i < count; i++) {
        require(pthread_join(threads[i], NULL) == 0, "pthread_join");
        tasks[i].waiting = NULL;
        last_cpu_s += tasks[i].cpu_s;
        start_s = tasks[i].start_s < start_s ? tasks[i].start_s : start_s;
        end_s = tasks[i].end_s > end_s ? tasks[i].end_s : end_s;
    }
    return end_s - start_s;
}

/* ---- memory ---- */

#if defined(__x86_64__)
__attribute__((target("avx2"))) static void copy_avx2(uint8_t *to, const uint8_t *from, size_t n) {
    for (size_t i = 0; i < n; i += 32) {
        _mm256_stream_si256((void *)(to + i), _mm256_load_si256((const void *)(from + i)));
    }
    _mm_sfence();
}
#endif

static void copy_task(const struct task *t) {
#if defined(__x86_64__)
    if (__builtin_cpu_supports("avx2")) {
        copy_avx2(t->to, t->from, t->bytes);
        return;
    }
#endif
    memcpy(t->to, t->from, t->bytes);
}

double bare_copy(uint8_t *to, const uint8_t *from, size_t bytes, unsigned threads) {
    struct task tasks[THREADS_MAX];
    size_t pages = bytes / 4096;

    for (unsigned i = 0; i < threads; i++) {
        size_t at = pages * i / threads * 4096, end = pages * (i + 1) / threads * 4096;

        tasks[i] =
            (struct task){.run = copy_task, .to = to + at, .from = from + at, .bytes = end - at};
    }
    return run_together(tasks, threads, true);
}

double bare_ring(size_t rounds) {
    struct line {
        _Alignas(128) _Atomic uint64_t number;
        uint8_t payload[56];
    } *lines = (void *)bare_alloc(4096);
    double *times = (void *)bare_alloc(rounds * sizeof *times);
    pid_t child = fork();

    require(child >= 0, "fork");
    for (uint64_t i = 1; i <= rounds; i++) {
        double start_s = child != 0 ? now_s() : 0;

        if (child != 0) {
            memset(lines[0].payload, (int)(i & 0xff), sizeof lines[0].payload);
            atomic_store(&lines[0].number, i);
        }
        for (unsigned spins = 1; atomic_load(&lines[child != 0].number) != i; spins++) {
            if (spins % 100000 == 0) {
                sched_yield(); /* the other side is not running */
            }
        }
        if (child == 0) {
            memcpy(lines[1].payload, lines[0].payload, sizeof lines[1].payload);
            atomic_store(&lines[1].number, i);
        } else {
            times[i - 1] = now_s() - start_s;
        }
    }
    if (child == 0) {
        _exit(0);
    }
    require(waitpid(child, NULL, 0) == child, "waitpid");
    return median(times, rounds);
}

/* ---- TCP ---- */

/* As between managers: no delay, and the kernel's own buffer sizes. */
static void tcp_pair(int ret[2]) {
    struct sockaddr_in addr = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    socklen_t len = sizeof addr;
    int listener = socket(AF_INET, SOCK_STREAM, 0), on = 1;

    ret[0] = socket(AF_INET, SOCK_STREAM, 0);
    require(bind(listener, (void *)&addr, len) == 0 && listen(listener, 1) == 0 &&
                getsockname(listener, (void *)&addr, &len) == 0 &&
                connect(ret[0], (void *)&addr, len) == 0,
            "connecting over loopback");
    ret[1] = accept(listener, NULL, NULL);
    for (int i = 0; i < 2; i++) {
        require(setsockopt(ret[i], IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) == 0, "setsockopt");
    }
    close(listener);
}

static void send_task(const struct task *t) {
    require(send(t->fd, t->from, t->bytes, 0) == (ssize_t)t->bytes, "send");
}

static void receive_task(const struct task *t) {
    require(recv(t->fd, t->to, t->bytes, MSG_WAITALL) == (ssize_t)t->bytes, "recv");
}

static void encrypt_task(const struct task *t) {
    size_t n;

    require(SSL_write_ex(t->ssl, t->from, t->bytes, &n) == 1 && n == t->bytes, "SSL_write");
}

static void decrypt_task(const struct task *t) {
    for (size_t at = 0, n; at < t->bytes; at += n) {
        require(SSL_read_ex(t->ssl, t->to + at, t->bytes - at, &n) == 1, "SSL_read");
    }
}

/* The sender is the server, with a self-signed certificate. The receiver reads ahead. */
static void secure_pair(struct task *sender, struct task *receiver) {
    SSL_CTX *ctx = SSL_CTX_new(TLS_method());
    EVP_PKEY *key = EVP_EC_gen("P-256");
    X509 *cert = X509_new();

    require(ctx != NULL && key != NULL && cert != NULL && X509_set_pubkey(cert, key) == 1 &&
                X509_gmtime_adj(X509_getm_notBefore(cert), 0) != NULL &&
                X509_gmtime_adj(X509_getm_notAfter(cert), 3600) != NULL &&
                X509_sign(cert, key, EVP_sha256()) > 0 &&
                SSL_CTX_use_cert_and_key(ctx, cert, key, NULL, 1) == 1 &&
                SSL_CTX_set_ciphersuites(ctx, "TLS_AES_128_GCM_SHA256") == 1,
            "setting up TLS");
    SSL_CTX_set_read_ahead(ctx, 1);
    SSL_CTX_set_default_read_buffer_len(ctx, 256 << 10);
    sender->ssl = SSL_new(ctx);
    receiver->ssl = SSL_new(ctx);
    require(sender->ssl != NULL && receiver->ssl != NULL &&
                SSL_set_fd(sender->ssl, sender->fd) == 1 &&
                SSL_set_fd(receiver->ssl, receiver->fd) == 1,
            "SSL_new");
    SSL_set_accept_state(sender->ssl);
    SSL_set_connect_state(receiver->ssl);
    sender->run = encrypt_task;
    receiver->run = decrypt_task;
    X509_free(cert);
    EVP_PKEY_free(key);
    SSL_CTX_free(ctx);
}

double bare_tcp(uint8_t *to, const uint8_t *from, size_t bytes, unsigned connections, bool tls) {
    struct task tasks[THREADS_MAX];
    size_t share = bytes / connections;
    double seconds = 0;

    for (size_t i = 0; i < connections; i++) {
        int fds[2];

        tcp_pair(fds);
        tasks[2 * i] = (struct task){.run = send_task, .bytes = share, .fd = fds[0]};
        tasks[2 * i + 1] = (struct task){.run = receive_task, .bytes = share, .fd = fds[1]};
        if (tls) {
            secure_pair(&tasks[2 * i], &tasks[2 * i + 1]);
        }
    }
    for (size_t pass = 0; pass < 3; pass++) {
        for (size_t i = 0; i < connections; i++) {
            tasks[2 * i].from = from + pass * bytes + i * share;
            tasks[2 * i + 1].to = to + pass * bytes + i * share;
        }
        seconds = run_together(tasks, 2 * connections, false);
    }
    for (unsigned i = 0; i < 2 * connections; i++) {
        SSL_free(tasks[i].ssl);
        close(tasks[i].fd);
    }
    return seconds;
}

double bare_tcp_round_trip(size_t rounds) {
    double *times = (void *)bare_alloc(rounds * sizeof *times);
    uint8_t message[64] = {0};
    struct task t = {.to = message, .from = message, .bytes = sizeof message};
    int fds[2];

    tcp_pair(fds);
    pid_t child = fork();
    require(child >= 0, "fork");
    t.fd = fds[child == 0];
    for (size_t i = 0; i < rounds; i++) {
        double start_s = now_s();

        (child != 0 ? send_task : receive_task)(&t);
        (child != 0 ? receive_task : send_task)(&t);
        if (child != 0) {
            times[i] = now_s() - start_s;
        }
    }
    if (child == 0) {
        _exit(0);
    }
    require(waitpid(child, NULL, 0) == child, "waitpid");
    close(fds[0]);
    close(fds[1]);
    return median(times, rounds);
}
