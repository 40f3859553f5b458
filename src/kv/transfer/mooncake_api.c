/* Finds Mooncake. Its wheel has no C API, only a Python class, so the adapter runs in a Python
 * interpreter inside this process. The adapter is a script, which pip installs beside the manager
 * and ties to the right interpreter. Run as a program, it checks the wheel and says how to embed
 * that interpreter. */
#include "kv/transfer/mooncake_api.h"

#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <poll.h>
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/check.h"

#define LIBRARY      "libtransfer_engine.so"
#define ADAPTER      "orbitkv-mooncake-adapter"
#define ADAPTER_MS   120000
#define ANSWER_BYTES 16384u

struct symbol {
    const char *name;
    size_t offset;
};

static int resolve(void *library, const char *library_name, const struct symbol *symbols,
                   size_t count, void *table, struct oc_error *err) {
    for (size_t i = 0; i < count; i++) {
        void *address = dlsym(library, symbols[i].name);

        if (address == NULL) {
            return oc_error_set(err, OC_E_UNAVAILABLE, "%s has no function %s", library_name,
                                symbols[i].name);
        }
        memcpy((char *)table + symbols[i].offset, (const void *)&address, sizeof address);
    }
    return 0;
}

/* ---- the adapter ---- */

static void find_adapter(char path[PATH_MAX]) {
    ssize_t len = readlink("/proc/self/exe", path, PATH_MAX - sizeof ADAPTER);
    char *slash = len > 0 ? memrchr(path, '/', (size_t)len) : NULL;

    if (slash != NULL) {
        memcpy(slash + 1, ADAPTER, sizeof ADAPTER);
    }
    if (slash == NULL || access(path, X_OK) != 0) {
        memcpy(path, ADAPTER, sizeof ADAPTER); /* on PATH */
    }
}

/* Reads to the end, or as far as it gets in time. */
static void read_text(int fd, char text[ANSWER_BYTES]) {
    struct pollfd readable = {.fd = fd, .events = POLLIN};
    size_t len = 0;
    ssize_t n;

    while (poll(&readable, 1, ADAPTER_MS) == 1 &&
           (n = read(fd, text + len, ANSWER_BYTES - 1 - len)) > 0) {
        len += (size_t)n;
    }
    text[len] = '\0';
}

static int ask_adapter(char answer[ANSWER_BYTES], struct oc_error *err) {
    char path[PATH_MAX];
    char *argv[] = {path, NULL};
    posix_spawn_file_actions_t actions;
    int pipe_fds[2];
    pid_t pid;

    find_adapter(path);
    if (pipe2(pipe_fds, O_CLOEXEC) != 0) {
        return oc_error_errno(err, errno, "cannot run " ADAPTER);
    }
    OC_CHECK(posix_spawn_file_actions_init(&actions) == 0);
    int r = posix_spawn_file_actions_adddup2(&actions, pipe_fds[1], STDOUT_FILENO);
    r = r != 0 ? r : posix_spawnp(&pid, path, &actions, NULL, argv, environ);
    (void)posix_spawn_file_actions_destroy(&actions); /* cannot fail */
    (void)close(pipe_fds[1]);                         /* we wrote nothing */
    if (r == 0) {
        read_text(pipe_fds[0], answer);
        (void)kill(pid, SIGKILL);    /* it has said all, or is stuck */
        (void)waitpid(pid, NULL, 0); /* the answer counts, not the status */
    }
    (void)close(pipe_fds[0]); /* only read */
    return r == 0 ? 0
                  : oc_error_set(err, OC_E_UNAVAILABLE,
                                 "found neither " LIBRARY " nor " ADAPTER
                                 " (%s); run pip install \".[mooncake]\"",
                                 strerror(r));
}

static int embed(const char *library_path, const char *statement, struct oc_te_api *ret,
                 struct oc_error *err) {
    struct python {
        void (*initialize)(int signals);
        int (*run)(const char *code);
        void *(*release_gil)(void);
    } python;
    static const struct symbol symbols[] = {
        {"Py_InitializeEx", offsetof(struct python, initialize)},
        {"PyRun_SimpleString", offsetof(struct python, run)},
        {"PyEval_SaveThread", offsetof(struct python, release_gil)}};
    void *library = dlopen(library_path, RTLD_NOW | RTLD_GLOBAL);
    char code[ANSWER_BYTES + 64];

    if (library == NULL) {
        return oc_error_set(err, OC_E_UNAVAILABLE, "cannot load Python: %s", dlerror());
    }
    int r = resolve(library, library_path, symbols, OC_ARRAY_LEN(symbols), &python, err);
    if (r != 0) {
        return r;
    }
    (void)snprintf(code, sizeof code, "table = %" PRIuPTR "\n%s\n", (uintptr_t)ret, statement);
    python.initialize(0);
    r = python.run(code);
    (void)python.release_gil(); /* the adapter's functions take it when they are called */
    return r == 0 ? 0
                  : oc_error_set(err, OC_E_UNAVAILABLE,
                                 ADAPTER " failed; Python has printed the reason");
}

/* The answer is one line with a problem, or three: Python's library, its home, and a statement
 * that fills the table at the address `table`. */
static int load_adapter(struct oc_te_api *ret, struct oc_error *err) {
    char answer[ANSWER_BYTES], *rest = answer;
    int r = ask_adapter(answer, err);

    if (r != 0) {
        return r;
    }
    const char *library = strsep(&rest, "\n"), *home = strsep(&rest, "\n");
    const char *statement = strsep(&rest, "\n");
    if (rest == NULL) {
        return oc_error_set(err, OC_E_UNAVAILABLE, "%s",
                            library[0] != '\0' ? library : ADAPTER " gave no answer");
    }
    if (setenv("PYTHONHOME", home, 1) != 0) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory");
    }
    return embed(library, statement, ret, err);
}

int oc_te_api_load(struct oc_te_api *ret, struct oc_error *err) {
#define SYMBOL(name)                                                                               \
    { #name, offsetof(struct oc_te_api, name) }
    static const struct symbol symbols[] = {
        SYMBOL(createTransferEngine), SYMBOL(installTransport),   SYMBOL(getLocalIpAndPort),
        SYMBOL(registerLocalMemory),  SYMBOL(openSegmentNoCache), SYMBOL(allocateBatchID),
        SYMBOL(submitTransfer),       SYMBOL(getTransferStatus),  SYMBOL(freeBatchID),
        SYMBOL(destroyTransferEngine)};
    void *library = dlopen(LIBRARY, RTLD_NOW);

    if (library != NULL) {
        return resolve(library, LIBRARY, symbols, OC_ARRAY_LEN(symbols), ret, err);
    }
    const char *why = dlerror();
    /* The message begins with the name of the file that is missing. */
    if (why != NULL && strncmp(why, LIBRARY ":", sizeof LIBRARY) != 0) {
        return oc_error_set(err, OC_E_UNAVAILABLE, "cannot load " LIBRARY ": %s", why);
    }
    return load_adapter(ret, err);
}
