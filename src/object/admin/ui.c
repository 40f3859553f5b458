/* The page's figures: see ui.h. */
#include "object/admin/ui.h"
#include "object/op/service.h"

#include <stdlib.h>
#include <string.h>

#define RING_NS (OC_UI_RING_MS * OC_NS_PER_MS)

/* ---- history ---- */

void oc_ui_history_begin(struct oc_ui_history *h, uint64_t mono_ns,
                         const uint64_t counts[OC_UI_COUNTS]) {
    h->next = h->count = 0;
    h->mono_ns = mono_ns;
    memcpy(h->last, counts, sizeof h->last);
}

void oc_ui_history_add(struct oc_ui_history *h, uint64_t mono_ns,
                       const uint64_t counts[OC_UI_COUNTS]) {
    struct oc_ui_sample *s = &h->samples[h->next];

    s->ms = (mono_ns - h->mono_ns) / OC_NS_PER_MS;
    for (unsigned i = 0; i < OC_UI_COUNTS; i++) {
        s->counts[i] = counts[i] - h->last[i];
        h->last[i] = counts[i];
    }
    h->mono_ns = mono_ns;
    h->next = (h->next + 1) % OC_UI_SAMPLES;
    h->count += h->count < OC_UI_SAMPLES;
}

const struct oc_ui_sample *oc_ui_history_at(const struct oc_ui_history *h, unsigned i) {
    return &h->samples[(h->next + OC_UI_SAMPLES - h->count + i) % OC_UI_SAMPLES];
}

/* ---- whose the ring is ---- */

struct ring_sums {
    uint64_t *owned;
    uint32_t *cells;
    uint64_t *in_cell; /* of each member, in the cell that is being filled */
    uint32_t members, cell;
};

static uint64_t cell_begin(uint32_t cell) {
    return (((uint64_t)cell << 32) + OC_UI_CELLS - 1) / OC_UI_CELLS;
}

static void close_cell(struct ring_sums *s) {
    uint64_t most = 0;

    s->cells[s->cell] = OC_RING_NOBODY;
    for (uint32_t m = 0; m < s->members; m++) {
        if (s->in_cell[m] > most) {
            most = s->in_cell[m];
            s->cells[s->cell] = m;
        }
    }
    memset(s->in_cell, 0, s->members * sizeof s->in_cell[0]);
    s->cell++;
}

/* Ranges come in order and leave nothing out. */
static void add_range(struct ring_sums *s, uint32_t member, uint64_t begin, uint64_t end) {
    s->owned[member] += end - begin;
    while (begin < end) {
        uint64_t limit = cell_begin(s->cell + 1);
        uint64_t until = end < limit ? end : limit;

        s->in_cell[member] += until - begin;
        begin = until;
        if (until == limit) {
            close_cell(s);
        }
    }
}

int oc_ui_ring_sums(const struct oc_ring_snapshot *view, uint64_t *owned,
                    uint32_t cells[OC_UI_CELLS]) {
    struct ring_sums s = {.owned = owned, .cells = cells, .members = view->member_count};
    uint64_t begin = 0;

    for (unsigned i = 0; i < OC_UI_CELLS; i++) {
        cells[i] = OC_RING_NOBODY;
    }
    memset(owned, 0, view->member_count * sizeof owned[0]);
    if (view->slot_count == 0) {
        return OC_OK;
    }
    s.in_cell = (uint64_t *)calloc(view->member_count, sizeof *s.in_cell);
    if (s.in_cell == NULL) {
        return OC_E_EXHAUSTED;
    }
    for (uint32_t i = 0; i < view->slot_count; i++) { /* a token's range ends in front of it */
        add_range(&s, view->slots[i].member, begin, view->slots[i].token);
        begin = view->slots[i].token;
    }
    add_range(&s, view->slots[0].member, begin, UINT64_C(1) << 32);
    free(s.in_cell);
    return OC_OK;
}

bool oc_ui_sums_of(struct oc_ui *ui, struct oc_ring_snapshot *view, uint64_t now_ns) {
    if (ui->view != NULL && (ui->view == view || now_ns < ui->summed_ns + RING_NS)) {
        return true;
    }
    uint64_t *owned = (uint64_t *)calloc(view->member_count + 1u, sizeof *owned);
    oc_ring_snapshot_unref(OC_TAKE(ui->view));
    free(OC_TAKE(ui->owned));
    if (owned == NULL || oc_ui_ring_sums(view, owned, ui->cells) != 0) {
        free(owned);
        return false;
    }
    oc_ring_snapshot_ref(view);
    ui->view = view;
    ui->owned = owned;
    ui->summed_ns = now_ns;
    return true;
}

/* ---- life ---- */

static uint64_t sum_of(struct oc_metrics *m, enum oc_svc_metric which, unsigned a, unsigned b) {
    int64_t v = oc_metrics_value(m, which, oc_metrics_series(m, which, a, b, 0));

    return v > 0 ? (uint64_t)v : 0;
}

static void totals(struct oc_svc *s, uint64_t ret[OC_UI_COUNTS]) {
    enum { SUCCEEDED, FAILED }; /* of the label `result` */
    struct oc_metrics *m = s->metrics;

    memset(ret, 0, OC_UI_COUNTS * sizeof ret[0]);
    uint64_t failed = sum_of(m, OC_SVC_X_client_calls, FAILED, 0);

    ret[OC_UI_CALLS] = sum_of(m, OC_SVC_X_client_calls, SUCCEEDED, 0) + failed;
    for (unsigned command = 0; command < oc_svc_by_command.count; command++) {
        ret[OC_UI_CALLS] += sum_of(m, OC_SVC_X_resp_commands, command, 0);
    }
    ret[OC_UI_ERRORS] = failed + sum_of(m, OC_SVC_X_resp_failures, 0, 0);
    ret[OC_UI_HITS] = sum_of(m, OC_SVC_X_hits, 0, 0);
    ret[OC_UI_MISSES] = sum_of(m, OC_SVC_X_misses, 0, 0);
    ret[OC_UI_UPLOADED] = sum_of(m, OC_SVC_X_stream_bytes, 0, 0);
    ret[OC_UI_DOWNLOADED] = sum_of(m, OC_SVC_X_stream_bytes, 1, 0);
    ret[OC_UI_FORWARDED] = sum_of(m, OC_SVC_X_route_requests, OC_SVC_ROUTE_FORWARDED, 0);
}

static void sample(struct oc_timer *timer) {
    struct oc_ui *ui = OC_CONTAINER(timer, struct oc_ui, timer);
    uint64_t counts[OC_UI_COUNTS];

    totals(ui->svc, counts);
    pthread_mutex_lock(&ui->lock);
    oc_ui_history_add(&ui->history, oc_loop_now(timer->loop).mono_ns, counts);
    pthread_mutex_unlock(&ui->lock);
}

void oc_ui_init(struct oc_ui *ui, struct oc_svc *s) {
    *ui = (struct oc_ui){.svc = s};
    pthread_mutex_init(&ui->lock, NULL);
}

void oc_ui_done(struct oc_ui *ui) {
    oc_ring_snapshot_unref(OC_TAKE(ui->view));
    free(OC_TAKE(ui->owned));
    pthread_mutex_destroy(&ui->lock);
}

void oc_ui_start(struct oc_ui *ui, struct oc_loop *loop) {
    uint64_t counts[OC_UI_COUNTS];

    totals(ui->svc, counts);
    pthread_mutex_lock(&ui->lock);
    oc_ui_history_begin(&ui->history, oc_loop_now(loop).mono_ns, counts);
    pthread_mutex_unlock(&ui->lock);
    oc_timer_init(&ui->timer, loop, sample);
    /* Without memory for it the page has no history. */
    (void)oc_timer_start(&ui->timer, OC_UI_SAMPLE_MS, OC_UI_SAMPLE_MS);
}

void oc_ui_stop(struct oc_ui *ui) {
    oc_timer_done(&ui->timer);
}
