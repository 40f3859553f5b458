/* Gets that arrive together are served together: while one waits for memory, the next ones' lines
 * are already on their way, and what only the disk has is read by one system call. A get waits here
 * for the others of its turn, at most for the turn's end, and without any allocation; one with a
 * long key does not wait. */
#include <stdlib.h>
#include <string.h>

#include "object/op/internal.h"

#define TOGETHER OC_READ_MANY_MAX
#define KEY_MAX  64u

struct oc_svc_early {
    struct oc_call *call; /* NULL: over, or served */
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

bool oc_svc_early_cancel(struct oc_svc_worker *w, const struct oc_call *call) {
    for (unsigned i = 0; i < w->early_count; i++) {
        if (w->early[i].call == call) {
            w->early[i].call = NULL;
            return true;
        }
    }
    return false;
}

static struct oc_svc_want want_of(int64_t start, int64_t end) {
    return (struct oc_svc_want){.kind = OC_SVC_WANT_CALL, .start = start, .end = end};
}

/* Answers those that need no disk; returns how many are to be read. */
static unsigned begin_all(struct oc_svc_worker *w, struct oc_read *reads,
                          struct oc_svc_early **ret) {
    unsigned n = 0;

    for (unsigned i = 0; i < w->early_count; i++) {
        struct oc_svc_early *e = &w->early[i];
        struct oc_call *call = e->call;

        if (call == NULL) {
            continue;
        }
        struct oc_svc_want want = want_of(e->start, e->end);
        e->call = NULL; /* being answered ends it */
        if (oc_svc_get_begin(call, oc_span(e->key, e->key_len), &want, &e->rq)) {
            e->call = call;
            reads[n] = (struct oc_read){.key = e->rq.key, .obj = &e->rq.obj, .dst = e->record};
            ret[n++] = e;
        }
    }
    return n;
}

void oc_svc_early_turn(struct oc_svc_worker *w) {
    if (w->early_count > 1) {
        for (unsigned i = 0; i < w->early_count; i++) {
            struct oc_svc_early *e = &w->early[i];

            oc_objects_prefetch_value(w->svc->cfg.objects, e->hash, oc_span(e->key, e->key_len),
                                      false);
        }
    }
    /* Answering one may end others of its connection, so the list stays until all are answered. No
     * message arrives meanwhile. */
    struct oc_read reads[TOGETHER];
    struct oc_svc_early *waiting[TOGETHER];
    unsigned n = begin_all(w, reads, waiting);

    if (n > 0) {
        oc_objects_read_many(w->svc->cfg.objects, reads, n);
    }
    for (unsigned i = 0; i < n; i++) {
        struct oc_svc_early *e = waiting[i];

        if (e->call != NULL) {
            struct oc_svc_want want = want_of(e->start, e->end);

            oc_svc_get_end(OC_TAKE(e->call), &want, &e->rq, &reads[i]);
        }
    }
    w->early_count = 0;
}

void oc_svc_get_message(struct oc_call *call, struct oc_span message) {
    struct oc_svc_worker *w = oc_svc_worker_of(call);
    struct oc_cache_get_request m;

    if (oc_cache_get_request_decode(message, &m) != 0) {
        oc_svc_malformed(w, call);
        return;
    }
    if (m.key.len == 0 || m.key.len > KEY_MAX || w->early_count == TOGETHER) {
        struct oc_svc_want want = want_of(m.start, m.end);

        oc_svc_get(call, m.key, &want);
        return;
    }
    struct oc_svc_early *e = &w->early[w->early_count++];
    e->call = call;
    e->start = m.start;
    e->end = m.end;
    e->key_len = m.key.len;
    memcpy(e->key, m.key.p, m.key.len);
    e->hash = oc_objects_prefetch(w->svc->cfg.objects, m.key, false);
    if (w->early_count == TOGETHER) {
        oc_svc_early_turn(w);
    }
}
