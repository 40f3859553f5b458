/* A ring of calls. The library's thread only stores results, so a slow disk or a full pipe never
 * holds it up, and uses up no call's deadline. */
#include "apps/ocachecli_pipeline.h"

#include <stdlib.h>
#include <string.h>

#include "base/check.h"

static char *copy_of(const void *data, size_t len) {
    char *copy = malloc(len + 1);

    if (copy == NULL) {
        return NULL;
    }
    if (len > 0) {
        memcpy(copy, data, len);
    }
    copy[len] = 0;
    return copy;
}

void cli_pipeline_init(struct cli_pipeline *p, cli_finish_fn finish, void *user) {
    *p = (struct cli_pipeline){.finish = finish,
                               .user = user,
                               .lock = PTHREAD_MUTEX_INITIALIZER,
                               .changed = PTHREAD_COND_INITIALIZER};
}

static void finish_oldest(struct cli_pipeline *p) {
    struct cli_call *call = &p->calls[p->first];

    OC_CHECK(p->count > 0);
    pthread_mutex_lock(&p->lock);
    while (!call->done) {
        pthread_cond_wait(&p->changed, &p->lock); /* every operation has a deadline */
    }
    pthread_mutex_unlock(&p->lock);
    p->finish(p->user, call);
    free(call->name);
    free(call->sent);
    free(call->received);
    p->bytes -= call->reserved_bytes;
    p->first = (p->first + 1) % CLI_PIPELINE_CALLS;
    p->count--;
}

struct cli_call *cli_pipeline_add(struct cli_pipeline *p, const char *name, size_t name_len,
                                  size_t bytes) {
    OC_CHECK(bytes <= CLI_PIPELINE_BYTES);
    while (p->count == CLI_PIPELINE_CALLS || p->bytes + bytes > CLI_PIPELINE_BYTES) {
        finish_oldest(p);
    }
    struct cli_call *call = &p->calls[(p->first + p->count) % CLI_PIPELINE_CALLS];

    *call = (struct cli_call){.pipeline = p,
                              .name = copy_of(name, name_len),
                              .name_len = name_len,
                              .reserved_bytes = bytes};
    if (call->name == NULL) {
        return NULL;
    }
    p->count++;
    p->bytes += bytes;
    return call;
}

void cli_pipeline_drain(struct cli_pipeline *p) {
    while (p->count > 0) {
        finish_oldest(p);
    }
}

void cli_call_end(struct cli_call *call, int code, const char *message) {
    struct cli_pipeline *p = call->pipeline;

    call->err.code = code;
    (void)snprintf(call->err.message, sizeof call->err.message, "%s", message);
    pthread_mutex_lock(&p->lock);
    call->done = true;
    pthread_cond_signal(&p->changed);
    pthread_mutex_unlock(&p->lock);
}

void cli_call_done(void *user, const struct ocache_result *result) {
    struct cli_call *call = user;

    call->info = result->info;
    call->received = copy_of(result->value, result->value_len);
    call->received_len = result->value_len;
    if (call->received == NULL) {
        cli_call_end(call, OCACHE_RESOURCE_EXHAUSTED, "out of memory");
    } else {
        cli_call_end(call, result->code, result->message);
    }
}

void cli_call_started(struct cli_call *call, uint64_t op) {
    if (op == 0) {
        cli_call_end(call, OCACHE_RESOURCE_EXHAUSTED, "out of memory");
    }
}

/* ---- a list with stats ---- */

struct stat_list {
    const struct cli *cli;
    const struct ocache_list_query *query;
    uint64_t limit;
    cli_stat_fn fn;
    void *user;
    struct cli_pipeline pipeline;
    bool stopped, out_of_memory;
};

static void finish_stat(void *user, const struct cli_call *call) {
    struct stat_list *l = user;

    if (!l->stopped) {
        l->stopped = l->fn(l->user, call) != 0;
    }
}

static int start_stat(void *user, const struct ocache_entry *entry) {
    struct stat_list *l = user;
    struct ocache_options opt = cli_operation(l->cli);
    struct cli_call *call = cli_pipeline_add(&l->pipeline, entry->key, entry->key_len, 0);

    if (call == NULL) {
        l->out_of_memory = true;
    } else if (l->stopped) {
        cli_call_end(call, OCACHE_CANCELLED, "");
    } else {
        cli_call_started(call, ocache_stat_async(l->cli->client, entry->key, entry->key_len, &opt,
                                                 cli_call_done, call));
    }
    if (l->pipeline.count == l->limit) {
        cli_pipeline_drain(&l->pipeline);
    }
    return l->stopped || l->out_of_memory;
}

static void pass_missing(void *user, const char *missing) {
    struct stat_list *l = user;

    if (l->query->partial != NULL) {
        l->query->partial(l->user, missing);
    }
}

int cli_list_stats(const struct cli *cli, const struct ocache_list_query *query, uint64_t limit,
                   cli_stat_fn fn, void *user, struct ocache_error *err) {
    struct stat_list l = {.cli = cli, .query = query, .limit = limit, .fn = fn, .user = user};
    struct ocache_options opt = cli_operation(cli);
    struct ocache_list_query own = *query;

    own.partial = pass_missing;
    cli_pipeline_init(&l.pipeline, finish_stat, &l);
    int rv = ocache_list_all(cli->client, &own, start_stat, &l, &opt, err);

    cli_pipeline_drain(&l.pipeline);
    if (l.stopped) {
        *err = (struct ocache_error){OCACHE_CANCELLED, "stopped by the receiver"};
        return err->code;
    }
    if (l.out_of_memory) {
        *err = (struct ocache_error){OCACHE_RESOURCE_EXHAUSTED, "out of memory"};
        return err->code;
    }
    return rv;
}
