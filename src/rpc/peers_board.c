/* What all workers share for a member: its breaker and its counts. */
#include <pthread.h>
#include <stdlib.h>
#include <string.h>

#include "rpc/peers.h"

void oc_peer_board_init(struct oc_peer_board *b) {
    pthread_mutex_init(&b->lock, NULL);
    oc_list_init(&b->stats);
}

void oc_peer_board_done(struct oc_peer_board *b) {
    OC_CHECK(oc_list_empty(&b->stats));
    pthread_mutex_destroy(&b->lock);
}

struct oc_peer_stats *oc_peer_stats_ref(struct oc_peer_board *b, const char *id) {
    struct oc_peer_stats *found = NULL;

    pthread_mutex_lock(&b->lock);
    oc_list_each (it, &b->stats) {
        struct oc_peer_stats *s = OC_CONTAINER(it, struct oc_peer_stats, link);

        if (strcmp(s->id, id) == 0) {
            found = s;
            break;
        }
    }
    if (found == NULL) {
        found = (struct oc_peer_stats *)calloc(1, sizeof *found);
        if (found != NULL && (found->id = strdup(id)) == NULL) {
            free(OC_TAKE(found));
        }
        if (found != NULL) {
            oc_list_push_back(&b->stats, &found->link);
        }
    }
    if (found != NULL) {
        found->users++;
    }
    pthread_mutex_unlock(&b->lock);
    return found;
}

void oc_peer_stats_unref(struct oc_peer_board *b, struct oc_peer_stats *s) {
    if (s == NULL) {
        return;
    }
    pthread_mutex_lock(&b->lock);
    if (--s->users == 0) {
        oc_list_remove(&s->link);
        free(s->id);
        free(s);
    }
    pthread_mutex_unlock(&b->lock);
}

static void breaker_new(struct oc_peer_stats *s) {
    s->breaker = (struct oc_breaker){0};
    atomic_store(&s->doubted, false);
    atomic_fetch_add(&s->renewed, 1);
}

void oc_peer_stats_meet(struct oc_peer_board *b, struct oc_peer_stats *s, uint64_t who) {
    pthread_mutex_lock(&b->lock);
    if (s->who != who) {
        s->who = who;
        breaker_new(s);
    }
    pthread_mutex_unlock(&b->lock);
}

void oc_peer_board_alive(struct oc_peer_board *b, struct oc_span id) {
    pthread_mutex_lock(&b->lock);
    oc_list_each (it, &b->stats) {
        struct oc_peer_stats *s = OC_CONTAINER(it, struct oc_peer_stats, link);

        if (oc_span_equal(oc_span_str(s->id), id)) {
            breaker_new(s);
        }
    }
    pthread_mutex_unlock(&b->lock);
}

bool oc_peer_stats_allows(struct oc_peer_board *b, struct oc_peer_stats *s, uint64_t now_ns,
                          bool *ret_probe) {
    *ret_probe = false;
    if (!atomic_load_explicit(&s->doubted, memory_order_relaxed)) {
        return true;
    }
    pthread_mutex_lock(&b->lock);
    bool allows = oc_breaker_allows(&s->breaker, now_ns, ret_probe);
    pthread_mutex_unlock(&b->lock);
    return allows;
}

bool oc_peer_stats_ended(struct oc_peer_board *b, struct oc_peer_stats *s, enum oc_peer_end end,
                         uint64_t now_ns, bool probe) {
    if (end != OC_PEER_FAILED && !atomic_load_explicit(&s->doubted, memory_order_relaxed)) {
        return true;
    }
    pthread_mutex_lock(&b->lock);
    if (end == OC_PEER_WORKED) {
        oc_breaker_worked(&s->breaker);
    } else if (end == OC_PEER_UNKNOWN) {
        oc_breaker_unknown(&s->breaker, probe);
    } else {
        atomic_fetch_add(&s->failures, 1);
        atomic_fetch_add(&s->opened, oc_breaker_failed(&s->breaker, now_ns, probe));
        if (atomic_load(&s->named)) {
            oc_breaker_probe_by(&s->breaker, now_ns + OC_BREAKER_NAMED_OPEN_NS);
        }
    }
    bool open = s->breaker.open;
    atomic_store(&s->doubted, open || s->breaker.failures > 0);
    pthread_mutex_unlock(&b->lock);
    return !open;
}
