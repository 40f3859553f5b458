/* What the page at /ui shows and nobody else keeps: the node's traffic of the last minutes, in a
 * buffer of fixed size, and which part of the ring is whose, summed up once for each picture of it
 * that is shown, and for no more than one picture in OC_UI_RING_MS.
 * The page itself is in ui/, its routes in http_ui.c. */
#ifndef OC_OBJECT_UI_H
#define OC_OBJECT_UI_H

#include <pthread.h>

#include "core/ring/snapshot.h"
#include "io/loop.h"
#include "server/ui.h"

#define OC_UI_SAMPLES   120u
#define OC_UI_SAMPLE_MS 5000u
#define OC_UI_CELLS     360u
#define OC_UI_RING_MS   1000u

enum oc_ui_count {
    OC_UI_CALLS,
    OC_UI_ERRORS,
    OC_UI_HITS,
    OC_UI_MISSES,
    OC_UI_UPLOADED,
    OC_UI_DOWNLOADED,
    OC_UI_FORWARDED,
    OC_UI_COUNTS,
};

/* What was counted since the sample before. */
struct oc_ui_sample {
    uint64_t ms;
    uint64_t counts[OC_UI_COUNTS];
};

struct oc_ui_history {
    struct oc_ui_sample samples[OC_UI_SAMPLES];
    unsigned next, count;
    uint64_t mono_ns; /* of the last one, or of the beginning */
    uint64_t last[OC_UI_COUNTS];
};

/* `counts` are the totals at this time. Pure. */
void oc_ui_history_begin(struct oc_ui_history *h, uint64_t mono_ns,
                         const uint64_t counts[OC_UI_COUNTS]);
void oc_ui_history_add(struct oc_ui_history *h, uint64_t mono_ns,
                       const uint64_t counts[OC_UI_COUNTS]);
/* The i-th oldest, i < h->count. */
const struct oc_ui_sample *oc_ui_history_at(const struct oc_ui_history *h, unsigned i);

/* Hashes that each member of the view owns (member_count of them; together 2^32 while anybody is
 * routed), and who owns most of each of the ring's OC_UI_CELLS equal parts, or OC_RING_NOBODY.
 * OC_E_EXHAUSTED without memory. Pure. */
int oc_ui_ring_sums(const struct oc_ring_snapshot *view, uint64_t *owned,
                    uint32_t cells[OC_UI_CELLS]);

struct oc_svc;
struct oc_ui {
    struct oc_svc *svc;
    struct oc_timer timer; /* of worker 0 */
    pthread_mutex_t lock;  /* everything below; a leaf */
    struct oc_ui_history history;
    struct oc_ring_snapshot *view; /* what the sums are of; a reference, or NULL */
    uint64_t *owned;
    uint32_t cells[OC_UI_CELLS];
    uint64_t summed_ns; /* when */
};

void oc_ui_init(struct oc_ui *ui, struct oc_svc *s);
void oc_ui_done(struct oc_ui *ui);
/* On worker 0's thread. */
void oc_ui_start(struct oc_ui *ui, struct oc_loop *loop);
void oc_ui_stop(struct oc_ui *ui);
/* With the lock held: the sums are those of ui->view, which is this view, or another one that they
 * were made of less than OC_UI_RING_MS ago. False: out of memory. */
bool oc_ui_sums_of(struct oc_ui *ui, struct oc_ring_snapshot *view, uint64_t now_ns);

/* The routes (http_ui.c). */
struct oc_http;
void oc_ui_page(struct oc_http *req, void *service);
void oc_ui_script(struct oc_http *req, void *service);
void oc_ui_data(struct oc_http *req, void *service);

#endif
