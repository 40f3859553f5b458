/* Virtual time, and loops, timers, letters, movers and names in it. */
#include "sim_world.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/check.h"

#define START_S 1700000000ull

struct sim_world sim_world;

struct oc_loop {
    struct sim_host *host;
    struct oc_letter *first, *last;
    bool stopped;
};

struct oc_movers {
    struct sim_host *host;
    struct oc_job *first, *last;
    size_t queued, max_queued;
    uint64_t busy_until_ns;
};

struct oc_lookup {
    void (*fn)(void *arg, const struct oc_host_addr *addrs, size_t addr_count, size_t failed,
               size_t first_failed);
    void *arg;
    size_t count;
    char names[][256];
};

static void *zeros(size_t count, size_t size) {
    void *p = calloc(count, size);

    OC_CHECK(p != NULL);
    return p;
}

/* ---- what happens, by time ---- */

/* The heaps hold only what they compare, because sifting takes much of a run's time. */
struct sim_due {
    uint64_t at_ns, order;
    void *what;
};

static bool before(const struct sim_due *a, const struct sim_due *b) {
    /* As one number, so that there is no branch to mispredict. */
    return ((__uint128_t)a->at_ns << 64 | a->order) < ((__uint128_t)b->at_ns << 64 | b->order);
}

static size_t earlier_child(const struct sim_due *heap, size_t count, size_t parent) {
    size_t left = 2 * parent + 1;

    if (left + 1 == count) {
        return left;
    }
    return left + (before(&heap[left + 1], &heap[left]) ? 1 : 0);
}

void sim_world_push(struct sim_event e) {
    struct sim_world *w = &sim_world;
    struct sim_event *copy = malloc(sizeof *copy);
    size_t i = w->event_count++;

    if (i == w->event_cap) {
        w->event_cap = w->event_cap == 0 ? 256 : w->event_cap * 2;
        w->events = realloc(w->events, w->event_cap * sizeof *w->events);
    }
    OC_CHECK(w->events != NULL && copy != NULL);
    *copy = e;
    copy->order = w->order++;
    struct sim_due due = {e.at_ns, copy->order, copy};

    while (i > 0 && before(&due, &w->events[(i - 1) / 2])) {
        w->events[i] = w->events[(i - 1) / 2];
        i = (i - 1) / 2;
    }
    w->events[i] = due;
}

/* The caller frees it. */
static struct sim_event *pop(void) {
    struct sim_due *heap = sim_world.events;
    struct sim_event *top = heap[0].what;
    size_t count = --sim_world.event_count;
    struct sim_due last = heap[count];
    size_t i = 0;

    while (2 * i + 1 < count) {
        size_t c = earlier_child(heap, count, i);

        if (!before(&heap[c], &last)) {
            break;
        }
        heap[i] = heap[c];
        i = c;
    }
    heap[i] = last;
    return top;
}

/* ---- timers ---- */

static uint64_t to_host_ns(const struct sim_host *h, uint64_t ns) {
    return h->drift_percent == 0 ? ns : ns * (uint64_t)(100 + h->drift_percent) / 100;
}

/* Rounds up, so that no timer fires early. */
static uint64_t to_world_ns(const struct sim_host *h, uint64_t ns) {
    uint64_t rate = (uint64_t)(100 + h->drift_percent);

    return rate == 100 ? ns : (ns * 100 + rate - 1) / rate;
}

uint64_t sim_host_wait_ns(const struct sim_host *h, uint64_t ms) {
    return to_world_ns(h, ms * OC_NS_PER_MS);
}

/* A timer's due_ns is on its host's clock, as the code under test expects. */
static uint64_t world_due_ns(const struct oc_timer *t) {
    const struct sim_host *h = t->loop->host;

    return to_world_ns(h, t->due_ns - h->ahead_ns);
}

static void place(size_t i, struct sim_due due) {
    sim_world.timers[i] = due;
    ((struct oc_timer *)due.what)->slot = i + 1;
}

/* From `i`, where there is a gap, up or down to where it belongs. */
static void settle(size_t i, struct sim_due t) {
    struct sim_world *w = &sim_world;

    while (i > 0 && before(&t, &w->timers[(i - 1) / 2])) {
        place(i, w->timers[(i - 1) / 2]);
        i = (i - 1) / 2;
    }
    while (2 * i + 1 < w->timer_count) {
        size_t c = earlier_child(w->timers, w->timer_count, i);

        if (!before(&w->timers[c], &t)) {
            break;
        }
        place(i, w->timers[c]);
        i = c;
    }
    place(i, t);
}

static void start_at(struct oc_timer *t, uint64_t due_ns) {
    struct sim_world *w = &sim_world;

    if (w->timer_count == w->timer_cap) {
        w->timer_cap = w->timer_cap == 0 ? 256 : w->timer_cap * 2;
        w->timers = realloc(w->timers, w->timer_cap * sizeof(*w->timers));
        OC_CHECK(w->timers != NULL);
    }
    t->due_ns = due_ns;
    t->seq = w->order++;
    settle(w->timer_count++, (struct sim_due){world_due_ns(t), t->seq, t});
}

void oc_timer_init(struct oc_timer *t, struct oc_loop *loop, void (*fn)(struct oc_timer *timer)) {
    *t = (struct oc_timer){.loop = loop, .fn = fn};
}

int oc_timer_start(struct oc_timer *t, uint64_t timeout_ms, uint64_t repeat_ms) {
    oc_timer_stop(t);
    t->repeat_ms = repeat_ms;
    start_at(t, oc_loop_now(t->loop).mono_ns + timeout_ms * OC_NS_PER_MS);
    return 0;
}

void oc_timer_stop(struct oc_timer *t) {
    struct sim_world *w = &sim_world;

    if (t->slot != 0) {
        size_t i = t->slot - 1;
        struct sim_due last = w->timers[--w->timer_count];

        t->slot = 0;
        if (last.what != t) {
            settle(i, last);
        }
    }
}

void oc_timer_done(struct oc_timer *t) {
    oc_timer_stop(t);
}

void sim_host_drop_timers(const struct sim_host *h) {
    for (size_t i = 0; i < sim_world.timer_count;) {
        struct oc_timer *t = sim_world.timers[i].what;

        if (t->loop->host == h) {
            oc_timer_stop(t);
            i = 0; /* the heap has changed */
        } else {
            i++;
        }
    }
}

void sim_host_set_back(struct sim_host *h, uint64_t ns) {
    size_t count = sim_world.timer_count;

    h->ahead_ns -= ns;
    for (sim_world.timer_count = 0; sim_world.timer_count < count;) {
        struct sim_due due = sim_world.timers[sim_world.timer_count];

        due.at_ns = world_due_ns(due.what);
        settle(sim_world.timer_count++, due);
    }
}

static void fire(struct oc_timer *t) {
    struct sim_host *h = t->loop->host;

    if (h->paused_until_ns > sim_world.now_ns) {
        oc_timer_stop(t);
        start_at(t, h->ahead_ns + to_host_ns(h, h->paused_until_ns) + (h->drift_percent != 0));
        return;
    }
    oc_timer_stop(t);
    if (t->repeat_ms > 0) {
        start_at(t, oc_loop_now(t->loop).mono_ns + t->repeat_ms * OC_NS_PER_MS);
    }
    sim_host_enter(h);
    t->fn(t); /* may free it */
    sim_host_leave();
    if (sim_world.step != NULL) {
        sim_world.step(h);
    }
}

/* ---- loops and letters ---- */

struct oc_now sim_world_now(const struct sim_host *h) {
    return (struct oc_now){.mono_ns = to_host_ns(h, sim_world.now_ns) + h->ahead_ns,
                           .wall_ns =
                               START_S * OC_NS_PER_S + sim_world.now_ns + (uint64_t)h->skew_ns};
}

void oc_loop_yield(struct oc_loop *loop) {
    (void)loop; /* every event has an iteration of its own */
}

struct oc_now oc_loop_now(struct oc_loop *loop) {
    return sim_world_now(loop->host);
}

uint64_t oc_random_seed(void) {
    return oc_rng_next(&sim_world.rng);
}

int oc_loop_new(struct oc_loop **ret, struct oc_error *err) {
    struct oc_loop *loop = zeros(1, sizeof *loop);

    (void)err; /* cannot fail */
    loop->host = sim_world.current;
    OC_CHECK(loop->host != NULL);
    *ret = loop;
    return 0;
}

static void deliver(struct oc_loop *loop) {
    while (loop->first != NULL) {
        struct oc_letter *letter = loop->first;

        loop->first = letter->next;
        letter->fn(letter);
    }
}

static void letters(struct sim_host *at, const struct sim_event *e) {
    (void)at; /* it is the loop's */
    deliver((struct oc_loop *)e->arg);
}

void oc_loop_post(struct oc_loop *loop, struct oc_letter *letter) {
    struct sim_host *h = loop->host;

    letter->next = NULL;
    if (loop->first == NULL) {
        loop->first = letter;
        sim_world_push((struct sim_event){.at_ns = sim_world.now_ns,
                                          .fn = letters,
                                          .host = h->index,
                                          .life = h->life,
                                          .arg = loop});
    } else {
        loop->last->next = letter;
    }
    loop->last = letter;
}

void oc_loop_stop(struct oc_loop *loop) {
    loop->stopped = loop->host->stopped = true;
}

void oc_loop_free(struct oc_loop *loop) {
    if (!loop->host->killed) {
        deliver(loop);
    }
    free(loop);
}

/* ---- movers ---- */

static void job_done(struct oc_letter *letter) {
    struct oc_job *job = OC_CONTAINER(letter, struct oc_job, letter);

    job->done(job);
}

static void run_first(struct oc_movers *m) {
    struct oc_job *job = m->first;

    m->first = job->next;
    m->queued--;
    job->run(job);
    job->letter.fn = job_done;
    oc_loop_post(job->home, &job->letter);
}

static void run_job(struct sim_host *at, const struct sim_event *e) {
    (void)at; /* it is the movers' */
    run_first((struct oc_movers *)e->arg);
}

int oc_movers_new(struct oc_movers **ret, unsigned threads, size_t max_queued,
                  struct oc_error *err) {
    struct oc_movers *m = zeros(1, sizeof *m);

    (void)err; /* cannot fail */
    OC_CHECK(threads == 1);
    m->host = sim_world.current;
    m->max_queued = max_queued;
    *ret = m;
    return 0;
}

/* A disk takes a few milliseconds, and now and then its time. */
static uint64_t disk_ns(void) {
    struct oc_rng *r = &sim_world.rng;

    return oc_rng_below(r, oc_rng_below(r, 16) == 0 ? 3 * OC_NS_PER_S : 20 * OC_NS_PER_MS);
}

int oc_movers_submit(struct oc_movers *m, struct oc_loop *home, struct oc_job *job) {
    if (m->queued == m->max_queued) {
        return OC_E_EXHAUSTED;
    }
    job->next = NULL;
    job->home = home;
    if (m->first == NULL) {
        m->first = job;
    } else {
        m->last->next = job;
    }
    m->last = job;
    m->queued++;
    m->busy_until_ns =
        (m->busy_until_ns > sim_world.now_ns ? m->busy_until_ns : sim_world.now_ns) + disk_ns();
    sim_world_push((struct sim_event){.at_ns = m->busy_until_ns,
                                      .fn = run_job,
                                      .host = m->host->index,
                                      .life = m->host->life,
                                      .arg = m});
    return 0;
}

/* A job in whose middle the process is killed gets as far as the disk lets it. */
void oc_movers_free(struct oc_movers *m) {
    if (m->host->killed) {
        if (m->first != NULL) {
            m->first->run(m->first);
        }
    } else {
        while (m->first != NULL) {
            run_first(m);
        }
    }
    free(m);
}

/* ---- names ---- */

static void resolved(struct sim_host *at, const struct sim_event *e) {
    struct oc_lookup *l = (struct oc_lookup *)(void *)e->bytes;
    struct oc_host_addr addrs[OC_LOOKUP_ADDRS_MAX];
    size_t count = 0, failed = 0, first_failed = 0;

    (void)at; /* its user knows */
    if (l->fn == NULL) {
        return; /* cancelled */
    }
    for (size_t i = 0; i < l->count; i++) {
        if (!sim_world.resolve(l->names[i], addrs, OC_LOOKUP_ADDRS_MAX, &count) && failed++ == 0) {
            first_failed = i;
        }
    }
    l->fn(l->arg, addrs, count, failed, first_failed);
}

int oc_lookup_start(struct oc_loop *loop, const char *const *texts, size_t count,
                    void (*fn)(void *arg, const struct oc_host_addr *addrs, size_t addr_count,
                               size_t failed, size_t first_failed),
                    void *arg, struct oc_lookup **ret) {
    struct oc_lookup *l = zeros(1, sizeof *l + count * sizeof l->names[0]);
    struct oc_rng *r = &sim_world.rng;

    *l = (struct oc_lookup){.fn = fn, .arg = arg, .count = count};
    for (size_t i = 0; i < count; i++) {
        (void)snprintf(l->names[i], sizeof l->names[i], "%.*s", (int)strcspn(texts[i], ":"),
                       texts[i]);
    }
    /* A name server that does not answer costs seconds. */
    sim_world_push((struct sim_event){
        .at_ns = sim_world.now_ns +
                 oc_rng_below(r, oc_rng_below(r, 8) == 0 ? 10 * OC_NS_PER_S : 20 * OC_NS_PER_MS),
        .fn = resolved,
        .host = loop->host->index,
        .life = loop->host->life,
        .bytes = (uint8_t *)l,
        .len = sizeof *l});
    *ret = l;
    return 0;
}

void oc_lookup_cancel(struct oc_lookup *l) {
    l->fn = NULL; /* its event frees it */
}

int oc_route_source(const struct oc_host_addr *to, struct oc_host_addr *ret) {
    (void)to; /* every host has one address */
    *ret = (struct oc_host_addr){.len = 4};
    memcpy(ret->ip, sim_world.current->ip, 4);
    return 0;
}

bool oc_host_addr_is_loopback(const struct oc_host_addr *a) {
    return a->len == 4 && a->ip[0] == 127;
}

/* ---- hosts ---- */

struct sim_host *sim_host_at(const uint8_t *ip, size_t len) {
    uint32_t i = ((uint32_t)ip[2] << 8 | ip[3]) - 1;

    return len == 4 && i < sim_world.count && sim_world.hosts[i].ip[1] == ip[1]
               ? &sim_world.hosts[i]
               : NULL;
}

void sim_host_move(struct sim_host *h) {
    h->ip[1]++;
}

void sim_host_enter(struct sim_host *h) {
    OC_CHECK(sim_world.current == NULL);
    sim_world.current = h;
}

void sim_host_leave(void) {
    sim_world.current = NULL;
}

void sim_host_end(struct sim_host *h) {
    h->life++;
    h->killed = h->stopped = false;
    h->paused_until_ns = 0;
    h->gossip = NULL;
}

/* ---- the world ---- */

void sim_world_init(uint32_t hosts, uint64_t seed) {
    OC_CHECK(hosts <= SIM_HOSTS_MAX);
    sim_world = (struct sim_world){.count = hosts, .max_delay_ns = 20 * OC_NS_PER_MS};
    sim_world.hosts = zeros(hosts, sizeof *sim_world.hosts);
    oc_rng_init(&sim_world.rng, seed);
    for (uint32_t i = 0; i < hosts; i++) {
        sim_world.hosts[i] = (struct sim_host){
            .index = i,
            .life = 1,
            .ip = {10, 0, (uint8_t)((i + 1) >> 8), (uint8_t)(i + 1)},
            .ahead_ns = (1 + oc_rng_below(&sim_world.rng, 1u << 20)) * OC_NS_PER_S};
    }
}

void sim_world_done(void) {
    OC_CHECK(sim_world.timer_count == 0);
    for (size_t i = 0; i < sim_world.event_count; i++) {
        struct sim_event *e = sim_world.events[i].what;

        free(e->bytes);
        free(e);
    }
    free(sim_world.events);
    free(sim_world.timers);
    free(sim_world.hosts);
    sim_world = (struct sim_world){0};
}

struct sim_traffic sim_sent(void) {
    struct sim_traffic sum = {0};

    for (uint32_t i = 0; i < sim_world.count; i++) {
        const struct sim_traffic *t = &sim_world.hosts[i].out;

        sum.packets += t->packets;
        sum.bytes += t->bytes;
        sum.streams += t->streams;
        sum.stream_bytes += t->stream_bytes;
    }
    return sum;
}

static void happen(struct sim_event *e) {
    struct sim_host *h = &sim_world.hosts[e->host];

    if (e->life != 0 && e->life != h->life) {
        free(e->bytes);
        return;
    }
    if (h->paused_until_ns > sim_world.now_ns) {
        e->at_ns = h->paused_until_ns; /* the kernel keeps it */
        sim_world_push(*e);
        return;
    }
    sim_host_enter(h);
    e->fn(h, e);
    sim_host_leave();
    free(e->bytes);
    if (sim_world.step != NULL) {
        sim_world.step(h);
    }
}

void sim_world_run(uint64_t ms) {
    struct sim_world *w = &sim_world;
    uint64_t end = w->now_ns + ms * OC_NS_PER_MS;

    for (;;) {
        const struct sim_due *t = w->timer_count > 0 ? &w->timers[0] : NULL;
        const struct sim_due *e = w->event_count > 0 ? &w->events[0] : NULL;
        bool timer = t != NULL && (e == NULL || before(t, e));
        uint64_t at_ns = timer ? t->at_ns : e != NULL ? e->at_ns : UINT64_MAX;

        if (at_ns > end) {
            break;
        }
        w->now_ns = at_ns > w->now_ns ? at_ns : w->now_ns;
        if (timer) {
            fire(t->what);
        } else {
            struct sim_event *next = pop();

            happen(next);
            free(next);
        }
    }
    w->now_ns = end;
}
