/* Virtual time: the loop, its timers and the I/O threads, as one list of events. */
#include <stdlib.h>

#include "sim.h"

struct event {
    struct oc_list link;
    uint64_t at_ns;
    void (*fn)(void *arg);
    void *arg;
};

struct oc_rng sim_rng;
static struct oc_list events; /* by time, then in the order of their making */
static uint64_t now_ns;

void sim_world_init(uint64_t seed) {
    oc_rng_init(&sim_rng, seed);
    oc_list_init(&events);
    now_ns = 100 * OC_NS_PER_S;
}

void sim_after(uint64_t delay_ns, void (*fn)(void *arg), void *arg) {
    struct event *e = malloc(sizeof *e);
    struct oc_list *next = events.next;

    OC_CHECK(e != NULL);
    *e = (struct event){.at_ns = now_ns + delay_ns, .fn = fn, .arg = arg};
    while (next != &events && OC_CONTAINER(next, struct event, link)->at_ns <= e->at_ns) {
        next = next->next;
    }
    oc_list_insert_before(next, &e->link);
}

void sim_run_ms(uint64_t ms) {
    uint64_t end_ns = now_ns + ms * OC_NS_PER_MS;
    struct oc_list *link;

    while ((link = oc_list_pop_front(&events)) != NULL) {
        struct event *e = OC_CONTAINER(link, struct event, link);

        if (e->at_ns > end_ns) {
            oc_list_push_front(&events, link);
            break;
        }
        now_ns = e->at_ns;
        e->fn(e->arg);
        free(e);
    }
    now_ns = end_ns;
}

/* ---- io/loop.h ---- */

uint64_t oc_mono_ns(void) {
    return now_ns;
}

struct oc_now oc_loop_now(struct oc_loop *loop) {
    (void)loop;
    return (struct oc_now){.mono_ns = now_ns, .wall_ns = now_ns};
}

uint64_t oc_random_seed(void) {
    return oc_rng_next(&sim_rng);
}

static void deliver(void *arg) {
    struct oc_letter *letter = arg;

    letter->fn(letter);
}

void oc_loop_post(struct oc_loop *loop, struct oc_letter *letter) {
    (void)loop;
    sim_after(0, deliver, letter);
}

static void fire(void *arg) {
    struct oc_timer *t = arg;

    t->slot = 0;
    t->fn(t);
}

void oc_timer_init(struct oc_timer *t, struct oc_loop *loop, void (*fn)(struct oc_timer *timer)) {
    *t = (struct oc_timer){.loop = loop, .fn = fn};
}

void oc_timer_stop(struct oc_timer *t) {
    for (struct oc_list *it = events.next; t->slot != 0; it = it->next) {
        struct event *e = OC_CONTAINER(it, struct event, link);

        if (e->fn == fire && e->arg == t) {
            oc_list_remove(it);
            free(e);
            t->slot = 0;
            return;
        }
    }
}

int oc_timer_start(struct oc_timer *t, uint64_t timeout_ms, uint64_t repeat_ms) {
    OC_CHECK(repeat_ms == 0);
    oc_timer_stop(t);
    t->slot = 1;
    sim_after(timeout_ms * OC_NS_PER_MS + OC_NS_PER_US, fire, t);
    return 0;
}

int oc_movers_new(struct oc_movers **ret, unsigned threads, size_t max_queued,
                  struct oc_error *err) {
    (void)threads, (void)max_queued, (void)err;
    *ret = NULL;
    return 0;
}

void oc_movers_free(struct oc_movers *m) {
    (void)m;
}

static void run_job(void *arg) {
    struct oc_job *job = arg;

    job->run(job);
    job->done(job);
}

int oc_movers_submit(struct oc_movers *m, struct oc_loop *home, struct oc_job *job) {
    (void)m, (void)home;
    sim_after(sim_below(2 * OC_NS_PER_MS), run_job, job);
    return 0;
}
