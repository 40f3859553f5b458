/* Concurrent clients that record a history; tests/e2e/history.py drives them and checks it.
 *
 *   history_load FILE KEYS THREADS DEADLINE_MS LARGE_EVERY
 *
 * Each request goes to a random node and is sent once. Values are 256 bytes that follow from the
 * key and a unique number; one in LARGE_EVERY (0: none) is 80,000 bytes.
 *
 * Commands, one a line on stdin. Each is answered with "done" once FILE is up to date:
 *   nodes ADDR...           the nodes to use; waits for the requests that other nodes still have
 *   mix US G M L P T D      each thread pauses for US microseconds between requests, and chooses by
 *                           these weights: get, multi-get, list, put, put with a TTL, delete
 *   sweep G M L P T D       every key once, by these weights, instead of the mix
 *   flush
 *
 * FILE has a line for each key of each request: "KIND KEY VALUE START END CODE [MESSAGE]". VALUE is
 * the value's number, 0 for none and -1 for wrong bytes. Times are of CLOCK_MONOTONIC, in ns. */
#include <inttypes.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "client/client_internal.h"
#include "ocache.h"

#define GROUP       10u /* keys that differ in the last digit: one list or multi-get */
#define KEY_LEN     8u
#define SMALL_BYTES 256u
#define LARGE_BYTES 80000u
#define TTL_S       2
#define NODES_MAX   16u
#define THREADS_MAX 256u
#define BACKOFF_US  50000u /* after an error */
#define WRONG       (-1)

enum kind { GET, MULTI, LIST, PUT, PUT_TTL, DELETE, KINDS };

struct node {
    char addr[64];
    struct ocache_client *client; /* NULL: the slot is free */
    bool used;
    unsigned requests;
};

static struct {
    FILE *history;
    unsigned keys, large_every;
    uint64_t deadline_ms;
    _Atomic int64_t last_value;

    pthread_mutex_t lock; /* for the rest */
    pthread_cond_t changed, progress;
    struct node nodes[NODES_MAX];
    unsigned pause_us, mix[KINDS], sweep[KINDS];
    unsigned sweep_next, sweep_open; /* the next key; 1 + its open requests, or 0 */
    bool over;
} g = {
    .lock = PTHREAD_MUTEX_INITIALIZER,
    .changed = PTHREAD_COND_INITIALIZER,
    .progress = PTHREAD_COND_INITIALIZER,
};

struct request {
    enum kind kind;
    unsigned key, count;
    bool swept;
    struct node *node;
    int64_t values[GROUP];
    uint8_t bytes[LARGE_BYTES], expected[LARGE_BYTES];
};

/* libocache retries a first attempt that fails with UNAVAILABLE. That would hide errors, and a put
 * could take effect twice, so the linker (--wrap) makes every attempt look like a late one. */
// NOLINTBEGIN(bugprone-reserved-identifier,cert-dcl37-c,cert-dcl51-cpp)
void *__real_oc_client_call_user(const struct oc_client_call *call);
void *__wrap_oc_client_call_user(const struct oc_client_call *call);

void *__wrap_oc_client_call_user(const struct oc_client_call *call) {
    struct cl_op *op = __real_oc_client_call_user(call);

    op->tries = 1000;
    return op;
}
// NOLINTEND(bugprone-reserved-identifier,cert-dcl37-c,cert-dcl51-cpp)

static uint64_t now_ns(void) {
    struct timespec ts;

    (void)clock_gettime(CLOCK_MONOTONIC, &ts);
    return (uint64_t)ts.tv_sec * 1000000000u + (uint64_t)ts.tv_nsec;
}

/* SplitMix64. */
static uint64_t next_random(uint64_t *state) {
    uint64_t z = *state += 0x9e3779b97f4a7c15u;

    z = (z ^ (z >> 30)) * 0xbf58476d1ce4e5b9u;
    z = (z ^ (z >> 27)) * 0x94d049bb133111ebu;
    return z ^ (z >> 31);
}

/* ---- requests ---- */

static size_t make_value(unsigned key, int64_t number, uint8_t *out) {
    size_t len = g.large_every != 0 && number % g.large_every == 0 ? LARGE_BYTES : SMALL_BYTES;
    uint64_t state = (uint64_t)number << 20 | key;

    memcpy(out, &number, sizeof number);
    for (size_t at = sizeof number; at < len; at += sizeof state) {
        uint64_t word = next_random(&state);

        memcpy(out + at, &word, sizeof word);
    }
    return len;
}

static void note_value(struct request *r, size_t index, const void *value, size_t len) {
    int64_t number = 0;

    if (len >= sizeof number) {
        memcpy(&number, value, sizeof number);
    }
    bool right = r->values[index] == 0 && number > 0 &&
                 len == make_value(r->key + (unsigned)index, number, r->expected) &&
                 memcmp(value, r->expected, len) == 0;

    r->values[index] = right ? number : WRONG;
}

static int on_piece(void *user, const struct ocache_multi_piece *piece) {
    struct request *r = user;

    if (piece->found && piece->value_length > LARGE_BYTES) {
        r->values[piece->index] = WRONG;
    } else if (piece->found && piece->len > 0) {
        memcpy(r->bytes + piece->offset, piece->data, piece->len);
        if (piece->offset + piece->len == piece->value_length) {
            note_value(r, piece->index, r->bytes, piece->value_length);
        }
    }
    return 0;
}

static int on_entry(void *user, const struct ocache_entry *entry) {
    size_t index = entry->key_len == KEY_LEN ? (size_t)(entry->key[KEY_LEN - 1] - '0') : GROUP;

    if (index < GROUP) {
        note_value(user, index, entry->value, entry->value_len);
    }
    return index >= GROUP;
}

static int send_request(struct request *r, struct ocache_error *err) {
    struct ocache_client *client = r->node->client;
    struct ocache_options opt = {.deadline_ms = g.deadline_ms,
                                 .ttl_s = r->kind == PUT_TTL ? TTL_S : 0};
    char names[GROUP][16];
    struct ocache_key keys[GROUP];
    void *value = NULL;
    size_t len = 0;
    int code;

    for (unsigned i = 0; i < r->count; i++) {
        (void)snprintf(names[i], sizeof names[i], "k/%06u", r->key + i);
        keys[i] = (struct ocache_key){names[i], KEY_LEN};
        r->values[i] = 0;
    }
    switch (r->kind) {
    case GET:
        code = ocache_get(client, names[0], KEY_LEN, &opt, &value, &len, err);
        if (code == 0) {
            note_value(r, 0, value, len);
            ocache_free(value);
        }
        return code == OCACHE_NOT_FOUND ? 0 : code;
    case MULTI:
        return ocache_multi_get(client, keys, r->count, on_piece, r, &opt, err);
    case LIST:
        return ocache_list_values_all(
            client, &(struct ocache_list_query){.prefix = names[0], .prefix_len = KEY_LEN - 1},
            on_entry, r, &opt, err);
    case DELETE:
        return ocache_delete(client, names[0], KEY_LEN, &opt, err);
    default:
        r->values[0] = atomic_fetch_add(&g.last_value, 1) + 1;
        len = make_value(r->key, r->values[0], r->bytes);
        return ocache_put(client, names[0], KEY_LEN, r->bytes, len, &opt, err);
    }
}

static int run_request(struct request *r) {
    static const char *const names[KINDS] = {"get", "multi", "list", "put", "ttl", "delete"};
    struct ocache_error err = {0};
    uint64_t start_ns = now_ns();
    int code = send_request(r, &err);
    uint64_t end_ns = now_ns();

    for (unsigned i = 0; i < (code == 0 ? r->count : 1); i++) {
        (void)fprintf(g.history, "%s %u %" PRId64 " %" PRIu64 " %" PRIu64 " %d %s\n",
                      names[r->kind], r->key + i, r->values[i], start_ns, end_ns, code,
                      code == 0 ? "" : err.message);
    }
    return code;
}

/* ---- threads ---- */

/* With the lock. False: there is nothing to do. */
static bool choose(struct request *r, uint64_t *rng) {
    r->swept = g.sweep_open > 0 && g.sweep_next < g.keys;
    const unsigned *weights = r->swept ? g.sweep : g.mix;
    struct node *used[NODES_MAX];
    unsigned count = 0;
    uint64_t total = 0;

    for (unsigned i = 0; i < NODES_MAX; i++) {
        if (g.nodes[i].used) {
            used[count++] = &g.nodes[i];
        }
    }
    for (unsigned i = 0; i < KINDS; i++) {
        total += weights[i];
    }
    if (count == 0 || total == 0) {
        return false;
    }
    r->kind = GET;
    for (uint64_t pick = next_random(rng) % total; pick >= weights[r->kind]; r->kind++) {
        pick -= weights[r->kind];
    }
    r->count = r->kind == MULTI || r->kind == LIST ? GROUP : 1;
    r->key = r->swept ? g.sweep_next : (unsigned)(next_random(rng) % g.keys);
    r->key -= r->key % r->count;
    g.sweep_next = r->swept ? r->key + r->count : g.sweep_next;
    g.sweep_open += r->swept;
    r->node = used[next_random(rng) % count];
    r->node->requests++;
    return true;
}

static void *run_thread(void *arg) {
    struct request *r = arg;
    uint64_t rng = now_ns() ^ (uintptr_t)arg;

    pthread_mutex_lock(&g.lock);
    while (!g.over) {
        if (!choose(r, &rng)) {
            pthread_cond_wait(&g.changed, &g.lock);
            continue;
        }
        unsigned pause_us = r->swept ? 0 : g.pause_us;

        pthread_mutex_unlock(&g.lock);
        pause_us = run_request(r) != 0 ? BACKOFF_US : pause_us;
        pthread_mutex_lock(&g.lock);
        r->node->requests--;
        g.sweep_open -= r->swept;
        if (!r->node->used || (r->swept && g.sweep_next == g.keys)) {
            pthread_cond_signal(&g.progress);
        }
        if (pause_us > 0) {
            pthread_mutex_unlock(&g.lock);
            (void)usleep((unsigned)(next_random(&rng) % ((uint64_t)pause_us * 2)));
            pthread_mutex_lock(&g.lock);
        }
    }
    pthread_mutex_unlock(&g.lock);
    return NULL;
}

/* ---- commands; all with the lock ---- */

static bool use_node(const char *addr) {
    struct ocache_config cfg = {
        .addrs = &addr, .addr_count = 1, .mode = OCACHE_MODE_SIMPLE, .connections = 2};
    struct node *n = NULL;

    for (unsigned i = 0; i < NODES_MAX; i++) {
        if (g.nodes[i].client != NULL && strcmp(g.nodes[i].addr, addr) == 0) {
            g.nodes[i].used = true;
            return true;
        }
        n = g.nodes[i].client == NULL ? &g.nodes[i] : n;
    }
    if (n == NULL || ocache_client_new(&cfg, &n->client, NULL) != 0) {
        return false;
    }
    (void)snprintf(n->addr, sizeof n->addr, "%s", addr);
    n->used = true;
    return true;
}

static bool set_nodes(char **words) {
    bool ok = true;

    for (unsigned i = 0; i < NODES_MAX; i++) {
        g.nodes[i].used = false;
    }
    for (const char *addr; (addr = strsep(words, " ")) != NULL;) {
        ok = ok && use_node(addr);
    }
    for (struct node *n = g.nodes; n < g.nodes + NODES_MAX; n++) {
        while (!n->used && n->requests > 0) {
            pthread_cond_wait(&g.progress, &g.lock);
        }
        if (!n->used) {
            ocache_client_free(OC_TAKE(n->client));
        }
    }
    return ok;
}

static unsigned number(const char *word) {
    return word != NULL ? (unsigned)strtoul(word, NULL, 10) : 0;
}

static void read_weights(char **words, unsigned *weights) {
    for (unsigned i = 0; i < KINDS; i++) {
        weights[i] = number(strsep(words, " "));
    }
    pthread_cond_broadcast(&g.changed);
}

static bool run_command(char *words) {
    const char *command = strsep(&words, " ");

    if (strcmp(command, "nodes") == 0) {
        pthread_cond_broadcast(&g.changed);
        return set_nodes(&words);
    }
    if (strcmp(command, "mix") == 0) {
        g.pause_us = number(strsep(&words, " "));
        read_weights(&words, g.mix);
        return true;
    }
    if (strcmp(command, "sweep") == 0) {
        read_weights(&words, g.sweep);
        g.sweep_next = 0;
        g.sweep_open = 1;
        while (g.sweep_next < g.keys || g.sweep_open > 1) {
            pthread_cond_wait(&g.progress, &g.lock);
        }
        g.sweep_open = 0;
        return true;
    }
    return strcmp(command, "flush") == 0;
}

int main(int argc, char **argv) {
    static struct request requests[THREADS_MAX];
    pthread_t threads[THREADS_MAX];
    unsigned count = argc == 6 ? number(argv[3]) : 0;
    char line[2048];
    bool ok = true;

    if (count == 0 || count > THREADS_MAX || number(argv[2]) == 0 || number(argv[2]) % GROUP != 0) {
        (void)fputs("usage: history_load FILE KEYS THREADS DEADLINE_MS LARGE_EVERY\n"
                    "KEYS is a multiple of 10, and THREADS at most 256\n",
                    stderr);
        return 2;
    }
    g.keys = number(argv[2]);
    g.deadline_ms = number(argv[4]);
    g.large_every = number(argv[5]);
    g.history = fopen(argv[1], "w");
    if (g.history == NULL) {
        perror(argv[1]);
        return 1;
    }
    for (unsigned i = 0; i < count; i++) {
        OC_CHECK(pthread_create(&threads[i], NULL, run_thread, &requests[i]) == 0);
    }
    while (ok && fgets(line, sizeof line, stdin) != NULL) {
        line[strcspn(line, "\n")] = 0;
        pthread_mutex_lock(&g.lock);
        ok = run_command(line);
        pthread_mutex_unlock(&g.lock);
        ok = ok && fflush(g.history) == 0 && puts("done") >= 0 && fflush(stdout) == 0;
    }
    pthread_mutex_lock(&g.lock);
    g.over = true;
    (void)set_nodes(&(char *){NULL}); /* none */
    pthread_cond_broadcast(&g.changed);
    pthread_mutex_unlock(&g.lock);
    for (unsigned i = 0; i < count; i++) {
        pthread_join(threads[i], NULL);
    }
    return fclose(g.history) == 0 && ok ? 0 : 1;
}
