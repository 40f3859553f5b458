/* The load generator of bench/versus. It speaks gRPC, RESP and memcached's text protocol, so that
 * all servers get the same keys, values, connections and depth. It checks each reply's length, and
 * prints one line of JSON. It writes its HTTP/2 frames itself: a library would cost more CPU than
 * the servers that share the machine with it. */
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#define USAGE                                                                                      \
    "usage: versus_load grpc|resp|memcached get|mget|put|fill|read PORT CONNECTIONS DEPTH SIZE "   \
    "KEYS BATCH COUNT MILLISECONDS\nfill and read take the keys in order, the others at random"

enum { MAX_CONNS = 64, MAX_DEPTH = 64, MAX_BATCH = 100, KEY_BYTES = 16, INPUT_BYTES = 1 << 19 };
enum { WINDOW = 1 << 30, POOL_BYTES = 1 << 22, PATIENCE_S = 60 };
enum protocol { GRPC, RESP, MEMCACHED };
/* RFC 9113, section 6 */
enum { DATA, HEADERS, RST_STREAM = 3, SETTINGS, PING = 6, GOAWAY, WINDOW_UPDATE, FRAME_HEADER = 9 };
enum { END_STREAM = 1, ACK = 1, END_HEADERS = 4, INITIAL_WINDOW_SIZE = 4, MAX_FRAME_SIZE = 5 };

struct call {
    uint32_t id; /* 0: unused */
    double began;
    const char *value;
    long received, window, prefix_len, sent, total;
    uint8_t prefix[16 + MAX_BATCH * (2 + KEY_BYTES)]; /* of a gRPC message, before the value */
};

struct conn {
    int fd, open, first;
    bool greeted;
    char *out, *in;
    long out_len, out_at, out_cap, in_len;
    long skip, values, hits;                       /* of a text reply */
    long window, first_window, frame_max, unacked; /* of HTTP/2 */
    uint32_t next_id;
    struct call calls[MAX_DEPTH];
};

static struct {
    enum protocol protocol;
    bool put, mget, in_order;
    long port, conns, depth, size, keys, batch, count, milliseconds;
} job;
static long begun, done, bad, next_key;
static uint64_t random_state;
static double *latencies;
static char *pool; /* values are slices of it */

static _Noreturn void die(const char *why) {
    fprintf(stderr, "%s\n", why);
    exit(1);
}

static void *checked(void *p) {
    if (p == NULL) {
        die("out of memory");
    }
    return p;
}

static double now_s(void) {
    struct timespec t;

    clock_gettime(CLOCK_MONOTONIC, &t);
    return (double)t.tv_sec + (double)t.tv_nsec / 1e9;
}

static uint64_t next_random(void) {
    random_state ^= random_state << 13;
    random_state ^= random_state >> 7;
    return random_state ^= random_state << 17;
}

static long least(long a, long b) {
    return a < b ? a : b;
}

static void add(struct conn *c, const void *p, long len) {
    if (c->out_len + len > c->out_cap) {
        c->out_cap = 2 * (c->out_len + len);
        c->out = checked(realloc(c->out, (size_t)c->out_cap));
    }
    memcpy(c->out + c->out_len, p, (size_t)len);
    c->out_len += len;
}
#define ADD(c, literal) add(c, literal, sizeof(literal) - 1)

static void write_key(uint8_t dst[KEY_BYTES]) {
    long k = job.in_order ? next_key++ % job.keys : (long)(next_random() % (uint64_t)job.keys);

    for (int i = KEY_BYTES - 1; i >= 0; i--, k /= 10) {
        dst[i] = (uint8_t)(i < 4 ? "key:"[i] : '0' + k % 10);
    }
}

static void finish(struct conn *c, struct call *call, bool good) {
    latencies[done++] = now_s() - call->began;
    bad += !good;
    call->id = 0;
    c->open--;
}

/* ---- gRPC ---- */

static uint32_t load32(const uint8_t *p) {
    return (uint32_t)p[0] << 24 | (uint32_t)p[1] << 16 | (uint32_t)p[2] << 8 | p[3];
}

static void add32(struct conn *c, uint32_t value) {
    value = htonl(value);
    add(c, &value, sizeof value);
}

static void add_frame(struct conn *c, long len, int type, int flags, uint32_t id) {
    add32(c, (uint32_t)(len << 8 | type));
    add(c, &(uint8_t){(uint8_t)flags}, 1);
    add32(c, id);
}

static void add_credit(struct conn *c, long bytes) {
    add_frame(c, 4, WINDOW_UPDATE, 0, 0);
    add32(c, (uint32_t)bytes);
}

static void grpc_send(struct conn *c, struct call *call) {
    for (;;) {
        long len =
            least(least(call->total - call->sent, c->frame_max), least(c->window, call->window));
        long prefix = least(call->prefix_len - least(call->sent, call->prefix_len), len);

        if (len <= 0) {
            return;
        }
        add_frame(c, len, DATA, call->sent + len == call->total ? END_STREAM : 0, call->id);
        if (prefix > 0) {
            add(c, call->prefix + call->sent, prefix);
        }
        if (len > prefix) {
            add(c, call->value + call->sent + prefix - call->prefix_len, len - prefix);
        }
        call->sent += len;
        call->window -= len;
        c->window -= len;
    }
}

/* As gRPC's clients do, it puts the fields into HPACK's table once and then sends their indexes. */
static void grpc_add_headers(struct conn *c) {
    const char *path = job.put    ? "/cache.CacheService/PutObject"
                       : job.mget ? "/ocache.v1.Objects/MultiGet"
                                  : "/cache.CacheService/Get";
    char block[200];

    if (c->next_id > 1) {
        add_frame(c, 6, HEADERS, END_HEADERS, c->next_id);
        ADD(c, "\x83\x86\xc1\xc0\xbf\xbe");
        return;
    }
    int len = snprintf(block, sizeof block,
                       "\x83\x86\x44%c%s\x41\x09localhost\x5f\x10%s\x40\x02te\x08trailers",
                       (int)strlen(path), path, "application/grpc");

    add_frame(c, len, HEADERS, END_HEADERS, c->next_id);
    add(c, block, len);
}

static void grpc_begin(struct conn *c, struct call *call) {
    uint8_t *p = call->prefix + 5;

    grpc_add_headers(c);
    call->id = c->next_id;
    c->next_id += 2;
    for (long i = 0; i < job.batch; i++, p += KEY_BYTES) {
        *p++ = 0x0a; /* field 1: a key */
        *p++ = KEY_BYTES;
        write_key(p);
    }
    if (job.put) {
        long rest = job.size;

        for (*p++ = 0x1a; rest > 127; rest >>= 7) { /* field 3: the value */
            *p++ = (uint8_t)(rest | 128);
        }
        *p++ = (uint8_t)rest;
    }
    call->prefix_len = p - call->prefix;
    call->total = call->prefix_len + (job.put ? job.size : 0);
    call->sent = call->received = 0;
    call->window = c->first_window;
    uint32_t len = htonl((uint32_t)call->total - 5);

    call->prefix[0] = 0;
    memcpy(call->prefix + 1, &len, sizeof len);
    grpc_send(c, call);
}

static void grpc_settings(struct conn *c, const uint8_t *p, long len) {
    for (long at = 0; at + 6 <= len; at += 6) {
        long value = load32(p + at + 2);

        if (p[at + 1] == INITIAL_WINDOW_SIZE) {
            for (long i = 0; i < job.depth; i++) {
                c->calls[i].window += value - c->first_window;
            }
            c->first_window = value;
        } else if (p[at + 1] == MAX_FRAME_SIZE) {
            c->frame_max = value;
        }
    }
    add_frame(c, 0, SETTINGS, ACK, 0);
    c->greeted = true;
}

static struct call *find_call(struct conn *c, uint32_t id) {
    for (long i = 0; id != 0 && i < job.depth; i++) {
        if (c->calls[i].id == id) {
            return &c->calls[i];
        }
    }
    return NULL;
}

static void grpc_frame(struct conn *c, const uint8_t *header, long len) {
    const long put_reply = 7; /* success: true */
    const uint8_t *p = header + FRAME_HEADER;
    uint8_t type = header[3], flags = header[4];
    uint32_t id = load32(header + 5);
    struct call *call = find_call(c, id);

    if (type == DATA && call != NULL) {
        call->received += len;
        c->unacked += len;
        if (c->unacked > WINDOW / 4) {
            add_credit(c, c->unacked);
            c->unacked = 0;
        }
    } else if (type == HEADERS && (flags & END_STREAM) != 0 && call != NULL) {
        finish(c, call,
               job.put ? call->received == put_reply : call->received > job.size * job.batch);
    } else if (type == RST_STREAM && call != NULL) {
        finish(c, call, false);
    } else if (type == SETTINGS && (flags & ACK) == 0) {
        grpc_settings(c, p, len);
    } else if (type == PING && (flags & ACK) == 0) {
        add_frame(c, len, PING, ACK, 0);
        add(c, p, len);
    } else if (type == WINDOW_UPDATE && (call != NULL || id == 0)) {
        *(call != NULL ? &call->window : &c->window) += load32(p);
    } else if (type == GOAWAY) {
        die("the server sent GOAWAY");
    }
}

/* Returns the bytes that it consumed. */
static long grpc_read(struct conn *c) {
    long at = 0;

    while (c->in_len - at >= FRAME_HEADER) {
        const uint8_t *header = (const uint8_t *)c->in + at;
        long len = load32(header) >> 8;

        if (len > INPUT_BYTES - FRAME_HEADER) {
            die("a frame is too long");
        }
        if (c->in_len - at < FRAME_HEADER + len) {
            break;
        }
        grpc_frame(c, header, len);
        at += FRAME_HEADER + len;
    }
    return at;
}

/* ---- RESP and memcached ---- */

static void text_begin(struct conn *c, struct call *call) {
    bool resp = job.protocol == RESP;
    uint8_t key[KEY_BYTES];
    char line[64];

    call->id = 1;
    if (!resp) {
        add(c, job.put ? "set" : "get", 3);
    } else if (job.mget) {
        add(c, line, snprintf(line, sizeof line, "*%ld\r\n$4\r\nMGET\r\n", job.batch + 1));
    } else {
        add(c, job.put ? "*3\r\n$3\r\nSET\r\n" : "*2\r\n$3\r\nGET\r\n", 13);
    }
    for (long i = 0; i < job.batch; i++) {
        write_key(key);
        add(c, resp ? "$16\r\n" : " ", resp ? 5 : 1);
        add(c, key, KEY_BYTES);
        add(c, "\r\n", resp ? 2 : 0);
    }
    if (job.put) {
        add(c, line, snprintf(line, sizeof line, "%s%ld\r\n", resp ? "$" : " 0 0 ", job.size));
        add(c, call->value, job.size);
    }
    add(c, "\r\n", job.put || !resp ? 2 : 0);
}

static void text_finish(struct conn *c, bool good) {
    finish(c, &c->calls[c->first], good);
    c->first = (c->first + 1) % (int)job.depth;
    c->values = c->hits = 0;
}

static void text_line(struct conn *c, const char *line, long len) {
    if (job.put) {
        text_finish(c, strncmp(line, "+OK", 3) == 0 || strncmp(line, "STORED", 6) == 0);
    } else if (line[0] == '$' || line[0] == 'V') {
        const char *number = line[0] == '$' ? line + 1 : memrchr(line, ' ', (size_t)len);
        long bytes = number != NULL ? strtol(number, NULL, 10) : -1;

        c->values++;
        c->hits += bytes == job.size;
        c->skip = bytes < 0 ? 0 : bytes + 2;
    } else if (line[0] == '-' && job.mget) {
        die("MGET failed");
    } else if (line[0] != '*') {
        text_finish(c, strncmp(line, "END", 3) == 0 && c->hits == job.batch);
    }
}

static long text_read(struct conn *c) {
    for (long at = 0;;) {
        long skipped = least(c->in_len - at, c->skip);

        at += skipped;
        c->skip -= skipped;
        if (c->skip > 0) {
            return at;
        }
        if (job.protocol == RESP && c->values == job.batch) {
            text_finish(c, c->hits == job.batch);
        }
        const char *line = c->in + at, *end = memchr(line, '\n', (size_t)(c->in_len - at));

        if (end == NULL) {
            return at;
        }
        text_line(c, line, end - line);
        at = end + 1 - c->in;
    }
}

/* ---- the run ---- */

static void open_conn(struct conn *c) {
    struct sockaddr_in to = {.sin_family = AF_INET,
                             .sin_port = htons((uint16_t)job.port),
                             .sin_addr = {htonl(INADDR_LOOPBACK)}};
    int on = 1;

    c->fd = socket(AF_INET, SOCK_STREAM, 0);
    if (c->fd < 0 || connect(c->fd, (struct sockaddr *)&to, sizeof to) != 0 ||
        setsockopt(c->fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) != 0 ||
        fcntl(c->fd, F_SETFL, O_NONBLOCK) != 0) {
        die(strerror(errno));
    }
    c->in = checked(malloc(INPUT_BYTES));
    c->next_id = 1;
    c->window = c->first_window = 65535;
    c->frame_max = 16384;
    c->greeted = job.protocol != GRPC;
    if (job.protocol == GRPC) {
        ADD(c, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        add_frame(c, 6, SETTINGS, 0, 0);
        add(c, (uint8_t[]){0, INITIAL_WINDOW_SIZE}, 2);
        add32(c, WINDOW);
        add_credit(c, WINDOW);
    }
}

static void begin(struct conn *c) {
    struct call *call = c->calls + (job.protocol == GRPC ? 0 : (c->first + c->open) % job.depth);

    while (call->id != 0) {
        call++;
    }
    call->began = now_s();
    call->value = pool + next_random() % POOL_BYTES;
    c->open++;
    begun++;
    (job.protocol == GRPC ? grpc_begin : text_begin)(c, call);
}

static void send_some(struct conn *c, bool begin_more) {
    for (long i = 0; job.protocol == GRPC && i < job.depth; i++) {
        if (c->calls[i].id != 0) {
            grpc_send(c, &c->calls[i]);
        }
    }
    while (begin_more && c->greeted && c->open < job.depth && begun < job.count) {
        begin(c);
    }
    if (c->out_len > 0) {
        long n = send(c->fd, c->out + c->out_at, (size_t)(c->out_len - c->out_at), MSG_NOSIGNAL);

        if (n < 0 && errno != EAGAIN) {
            die(strerror(errno));
        }
        c->out_at += n > 0 ? n : 0;
        if (c->out_at == c->out_len) {
            c->out_at = c->out_len = 0;
        }
    }
}

static void receive_some(struct conn *c) {
    long n = read(c->fd, c->in + c->in_len, (size_t)(INPUT_BYTES - c->in_len));

    if (n <= 0) {
        die("the server closed the connection");
    }
    c->in_len += n;
    long used = job.protocol == GRPC ? grpc_read(c) : text_read(c);

    c->in_len -= used;
    memmove(c->in, c->in + used, (size_t)c->in_len);
}

/* Returns the seconds that it took. */
static double run(void) {
    static struct conn conns[MAX_CONNS];
    struct pollfd fds[MAX_CONNS];
    const long count = job.conns;

    for (long i = 0; i < count; i++) {
        open_conn(&conns[i]);
    }
    double start = now_s(), stop = start + (double)job.milliseconds / 1000;

    for (;;) {
        double now = now_s();
        bool more = (now < stop || begun == 0) && begun < job.count;

        if (done == begun && !more) {
            return now - start;
        }
        if (now > stop + PATIENCE_S) {
            die("no answer from the server");
        }
        for (long i = 0; i < count; i++) {
            send_some(&conns[i], more);
            fds[i] = (struct pollfd){.fd = conns[i].fd,
                                     .events = conns[i].out_len > 0 ? POLLIN | POLLOUT : POLLIN};
        }
        (void)poll(fds, (nfds_t)count, 100); /* after a failure no event is set */
        for (long i = 0; i < count; i++) {
            if ((fds[i].revents & ~POLLOUT) != 0) {
                receive_some(&conns[i]);
            }
        }
    }
}

static long number(const char *text, long max) {
    char *end;
    long value = strtol(text, &end, 10);

    if (*end != '\0' || value < 1 || value > max) {
        die(USAGE);
    }
    return value;
}

static int choice(const char *text, const char *const *names) {
    for (int i = 0; names[i] != NULL; i++) {
        if (strcmp(text, names[i]) == 0) {
            return i;
        }
    }
    die(USAGE);
}

static void parse_arguments(char **argv) {
    enum { GET, MGET, PUT, FILL, READ };
    int op = choice(argv[2], (const char *[]){"get", "mget", "put", "fill", "read", NULL});

    job.protocol =
        (enum protocol)choice(argv[1], (const char *[]){"grpc", "resp", "memcached", NULL});
    job.put = op == PUT || op == FILL;
    job.mget = op == MGET;
    job.in_order = op == FILL || op == READ;
    job.port = number(argv[3], UINT16_MAX);
    job.conns = number(argv[4], MAX_CONNS);
    job.depth = number(argv[5], MAX_DEPTH);
    job.size = number(argv[6], 1 << 26);
    job.keys = number(argv[7], INT32_MAX);
    job.batch = number(argv[8], job.mget ? MAX_BATCH : 1);
    job.count = number(argv[9], 1 << 27);
    job.milliseconds = number(argv[10], INT32_MAX);
}

static int ascending(const void *a, const void *b) {
    return (*(const double *)a > *(const double *)b) - (*(const double *)a < *(const double *)b);
}

int main(int argc, char **argv) {
    if (argc != 11) {
        die(USAGE);
    }
    parse_arguments(argv);
    random_state = (uint64_t)getpid() * 0x9e3779b97f4a7c15u | 1;
    latencies = checked(calloc((size_t)job.count, sizeof *latencies));
    pool = checked(malloc((size_t)(POOL_BYTES + job.size) + sizeof(uint64_t)));
    for (long i = 0; i < POOL_BYTES + job.size; i += (long)sizeof(uint64_t)) {
        memcpy(pool + i, &(uint64_t){next_random()}, sizeof(uint64_t));
    }
    double seconds = run();

    qsort(latencies, (size_t)done, sizeof *latencies, ascending);
    printf("{\"done\": %ld, \"bad\": %ld, \"seconds\": %f, \"p50_us\": %.1f, \"p99_us\": %.1f}\n",
           done, bad, seconds, latencies[done / 2] * 1e6, latencies[done * 99 / 100] * 1e6);
    return 0;
}
