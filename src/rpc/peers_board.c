/* What all workers share for a member: its breaker, its counts and its fallback address. */
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "rpc/peers.h"

struct location {
    struct oc_list link;
    struct oc_fallback fallback;
    size_t id_len;
    uint8_t id[];
};

void oc_peer_board_init(struct oc_peer_board *b) {
    pthread_mutex_init(&b->lock, NULL);
    oc_list_init(&b->stats);
    oc_list_init(&b->fallbacks);
}

void oc_peer_board_done(struct oc_peer_board *b) {
    OC_CHECK(oc_list_empty(&b->stats));
    oc_list_each_safe (it, next, &b->fallbacks) {
        free(OC_CONTAINER(it, struct location, link));
    }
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

/* ---- fallback addresses ---- */

static struct location *location_find(struct oc_peer_board *b, struct oc_span id) {
    oc_list_each (it, &b->fallbacks) {
        struct location *l = OC_CONTAINER(it, struct location, link);

        if (oc_span_equal(oc_span(l->id, l->id_len), id)) {
            return l;
        }
    }
    return NULL;
}

static struct location *location_new(struct oc_span id, const char *addr) {
    const char *port = strrchr(addr, ':');

    if (port == NULL) {
        return NULL;
    }
    struct location *l = calloc(1, sizeof *l + id.len);

    if (l != NULL) {
        l->id_len = id.len;
        memcpy(l->id, id.p, id.len);
        (void)snprintf(l->fallback.host, sizeof l->fallback.host, "%.*s", (int)(port - addr), addr);
    }
    return l;
}

void oc_peer_board_locate(struct oc_peer_board *b, struct oc_span id, const char *addr) {
    struct location *fresh = addr != NULL ? location_new(id, addr) : NULL;

    pthread_mutex_lock(&b->lock);
    struct location *old = location_find(b, id);

    if (old != NULL) {
        oc_list_remove(&old->link);
    }
    if (fresh != NULL) { /* without memory, the member has only its name */
        oc_list_push_back(&b->fallbacks, &fresh->link);
    }
    pthread_mutex_unlock(&b->lock);
    free(old);
}

bool oc_peer_board_fallback(struct oc_peer_board *b, struct oc_span id, struct oc_fallback *ret) {
    pthread_mutex_lock(&b->lock);
    const struct location *l = location_find(b, id);

    if (l != NULL) {
        *ret = l->fallback;
    }
    pthread_mutex_unlock(&b->lock);
    return l != NULL;
}

void oc_peer_board_prefer(struct oc_peer_board *b, struct oc_span id, bool fallback) {
    pthread_mutex_lock(&b->lock);
    struct location *l = location_find(b, id);

    if (l != NULL) {
        l->fallback.preferred = fallback;
    }
    pthread_mutex_unlock(&b->lock);
}
