/* Gets that arrive together are served together: while one waits for memory, the next ones' lines
 * are already on their way, and what only the disk has is read by one system call. A get waits here
 * for the others of its turn, at most for the turn's end, and without any allocation; one with a
 * long key does not wait. */
#include <stdlib.h>
#include <string.h>

#include "object/local/read.h"

#define TOGETHER OC_READ_MANY_MAX
#define KEY_MAX  64u

struct oc_svc_early {
    struct oc_op *caller; /* NULL: over, or served */
    int64_t start, end;
    struct oc_svc_request rq;
    uint64_t hash;
    size_t key_len;
    uint8_t key[KEY_MAX];
    uint8_t record[OC_SVC_RECORD_MAX];
};

int oc_svc_early_init(struct oc_svc_worker *w) {
    w->early = (struct oc_svc_early *)calloc(TOGETHER, sizeof *w->early);
    return w->early == NULL ? OC_E_EXHAUSTED : 0;
}

void oc_svc_early_done(struct oc_svc_worker *w) {
    free(w->early);
}

static void cancel(void *state) {
    ((struct oc_svc_early *)state)->caller = NULL;
}

static const struct oc_op_driver driver = {.cancel = cancel};

static struct oc_svc_want want_of(int64_t start, int64_t end) {
    return (struct oc_svc_want){.kind = OC_SVC_WANT_CALL, .start = start, .end = end};
}

/* Answers those that need no disk; returns how many are to be read. */
static unsigned begin_all(struct oc_svc_worker *w, struct oc_read *reads,
                          struct oc_svc_early **ret) {
    unsigned n = 0;

    for (unsigned i = 0; i < w->early_count; i++) {
        struct oc_svc_early *e = &w->early[i];
        struct oc_op *caller = e->caller;

        if (caller == NULL) {
            continue;
        }
        struct oc_svc_want want = want_of(e->start, e->end);
        e->caller = NULL; /* being answered ends it */
        if (oc_svc_get_begin(caller, oc_span(e->key, e->key_len), &want, &e->rq)) {
            e->caller = caller;
            reads[n] = (struct oc_read){.key = e->rq.key, .obj = &e->rq.obj, .dst = e->record};
            ret[n++] = e;
        }
    }
    return n;
}

void oc_svc_early_turn(struct oc_svc_worker *w) {
    w->early_runs = true;
    if (w->early_count > 1) {
        for (unsigned i = 0; i < w->early_count; i++) {
            struct oc_svc_early *e = &w->early[i];

            oc_objects_prefetch_value(w->svc->cfg.objects, e->hash, oc_span(e->key, e->key_len),
                                      false);
        }
    }
    /* Answering one may end others of its connection, so the list stays until all are answered. A
     * get that a sink starts meanwhile does not join it. */
    struct oc_read reads[TOGETHER];
    struct oc_svc_early *waiting[TOGETHER];
    unsigned n = begin_all(w, reads, waiting);

    if (n > 0) {
        oc_objects_read_many(w->svc->cfg.objects, reads, n);
    }
    for (unsigned i = 0; i < n; i++) {
        struct oc_svc_early *e = waiting[i];

        if (e->caller != NULL) {
            struct oc_svc_want want = want_of(e->start, e->end);

            oc_svc_get_end(OC_TAKE(e->caller), &want, &e->rq, &reads[i]);
        }
    }
    w->early_count = 0;
    w->early_runs = false;
}

/* An entry has room for a range alone. */
static bool is_plain(const struct oc_op_read *read) {
    const struct oc_svc_want *want = &read->want;

    return !read->stat && !read->quiet && want->kind == OC_SVC_WANT_CALL && !want->head &&
           !want->details && !want->if_match && !want->if_unmodified;
}

void oc_local_get(struct oc_op *caller, struct oc_span key, const struct oc_op_read *read) {
    struct oc_svc_worker *w = caller->w;

    if (key.len == 0 || key.len > KEY_MAX || w->early_runs || !is_plain(read)) {
        oc_svc_get(caller, key, read);
        return;
    }
    struct oc_svc_early *e = &w->early[w->early_count++];
    e->caller = caller;
    e->start = read->want.start;
    e->end = read->want.end;
    e->key_len = key.len;
    memcpy(e->key, key.p, key.len);
    e->hash = oc_objects_prefetch(w->svc->cfg.objects, key, false);
    oc_op_attach(caller, &driver, e);
    if (w->early_count == TOGETHER) {
        oc_svc_early_turn(w);
    } else if (w->early_count == 1) {
        oc_svc_hook_due(w);
    }
}
