/* Many small calls in flight at once, whose results are handled in the order in which they began.
 * Everything but cli_call_done runs on the command's thread. */
#ifndef OC_APPS_OCACHECLI_PIPELINE_H
#define OC_APPS_OCACHECLI_PIPELINE_H

#include <pthread.h>

#include "apps/ocachecli.h"

/* With these limits, a round trip of 2 ms allows 32,000 calls or 2 GB per second. */
#define CLI_PIPELINE_CALLS 64u
#define CLI_PIPELINE_BYTES (4u << 20)
/* A larger value is streamed. */
#define CLI_PIPELINE_VALUE_BYTES (1u << 20)

struct cli_pipeline;

struct cli_call {
    struct cli_pipeline *pipeline;
    char *name; /* a key or a path, with a zero byte after name_len */
    size_t name_len;
    size_t reserved_bytes;
    void *sent; /* a value to keep until the end; the pipeline frees it */
    bool done;

    struct ocache_error err;
    struct ocache_object_info info;
    char *received; /* a value or a content type, with a zero byte after it */
    size_t received_len;
};

typedef void (*cli_finish_fn)(void *user, const struct cli_call *call);

struct cli_pipeline {
    cli_finish_fn finish;
    void *user;
    pthread_mutex_t lock; /* of each call's `done` */
    pthread_cond_t changed;
    struct cli_call calls[CLI_PIPELINE_CALLS];
    size_t first, count, bytes;
};

void cli_pipeline_init(struct cli_pipeline *p, cli_finish_fn finish, void *user);
/* Finishes older calls until there is room. NULL without memory. The caller starts the operation
 * with cli_call_done and passes its number to cli_call_started, or it calls cli_call_end. */
struct cli_call *cli_pipeline_add(struct cli_pipeline *p, const char *name, size_t name_len,
                                  size_t bytes);
/* Finishes all calls. Required before the pipeline goes out of scope. */
void cli_pipeline_drain(struct cli_pipeline *p);

/* An ocache_done_fn. */
void cli_call_done(void *call, const struct ocache_result *result);
void cli_call_started(struct cli_call *call, uint64_t op);
/* Ends a call that has no operation. */
void cli_call_end(struct cli_call *call, int code, const char *message);

/* Gets a key with the result of its stat. Non-zero stops the list. */
typedef int (*cli_stat_fn)(void *user, const struct cli_call *stat);
/* As ocache_list_all, with a stat of each key. With a `limit`, it asks for no more than that many
 * at once. */
int cli_list_stats(const struct cli *cli, const struct ocache_list_query *query, uint64_t limit,
                   cli_stat_fn fn, void *user, struct ocache_error *err);

#endif
