/* Who tells a person what the node only counts: it compares the counters with what it told before.
 * Faults are told at once and then at most once a minute each, with how many there were, so that
 * one that lasts fills no log; what the node does in the background whenever it is looked at, for
 * those who look closely. Pure: who calls it brings the figures and the time. */
#ifndef OC_OBJECT_WATCH_H
#define OC_OBJECT_WATCH_H

#include "core/swim/swim.h"
#include "ocache_node.h"
#include "store/objects/objects.h"

struct oc_svc;

struct oc_watch_figures {
    struct oc_objects_stats store;
    struct oc_swim_stats swim; /* 0 without a cluster */
    uint64_t connections_refused, calls_rejected;
};

/* All 0 to begin with. Belongs to one thread. */
#define OC_WATCH_ROWS 24u
struct oc_watch {
    struct {
        uint64_t told, next_ns;
    } rows[OC_WATCH_ROWS];
    uint64_t checks_ns; /* when sites of OC_COUNT may be told again */
};

/* `last`: there will be no other look, so everything is told. */
void oc_watch_look(struct oc_watch *w, const struct oc_watch_figures *now_figures, uint64_t now_ns,
                   bool last, void (*tell)(void *user, const struct ocache_notice *notice),
                   void *user);

/* The figures of a service whose store has loaded (collect.c). Any thread. */
void oc_svc_figures(struct oc_svc *s, struct oc_watch_figures *ret);

#endif
