/* One lookup for each gap. If it fails, no query could find the block either. */
#include "kv/pooling/gaps.h"

#include <stdlib.h>

#include "kv/transfer/search.h"

#define GAPS_MAX 256u /* the blocks after further ones leave by their age */

struct gap {
    struct oc_list link;
    struct oc_kv_gaps *gaps;
    struct oc_timer timer;
    struct oc_kv_locate *locate;
    struct oc_kv_search search;
    struct oc_kv_namespace *ns;
    uint8_t hash_len, hash[];
};

static void gap_free(struct gap *gap) {
    if (gap->locate != NULL) {
        oc_kv_locate_cancel(gap->locate);
    }
    oc_timer_done(&gap->timer);
    oc_kv_namespace_unref(gap->ns->store, gap->ns);
    oc_list_remove(&gap->link);
    gap->gaps->fetcher->transfer->store->open_gaps--;
    free(gap);
}

static void judge(struct gap *gap) {
    const struct oc_span hash = oc_span(gap->hash, gap->hash_len);
    struct oc_kv_candidate found[OC_KV_CANDIDATES_MAX];

    if (oc_kv_catalog_candidates(gap->gaps->fetcher->transfer->catalog, &gap->ns->digest, hash,
                                 found) == 0) {
        oc_kv_store_confirm_gap(gap->ns, hash);
    } else {
        oc_kv_store_close_gap(gap->ns, hash);
    }
    gap_free(gap);
}

static void on_located(void *arg, int code) {
    struct gap *gap = arg;

    if (code != OC_AGAIN) {
        gap->locate = NULL;
        judge(gap);
    }
}

static void on_tick(struct oc_timer *timer) {
    struct gap *gap = OC_CONTAINER(timer, struct gap, timer);
    struct oc_kv_fetcher *f = gap->gaps->fetcher;

    if (gap->locate == NULL) {
        on_located(gap, oc_kv_catalog_refresh(f->transfer->catalog, &gap->ns->digest,
                                              (struct oc_kv_keys){&gap->hash_len, gap->hash, 1},
                                              on_located, gap, &gap->locate));
    } else if (!oc_kv_search_tick(&gap->search, f, oc_kv_search_heard(f, gap->locate))) {
        judge(gap);
    }
}

static void on_gap(void *arg, struct oc_kv_namespace *ns, struct oc_span hash) {
    struct oc_kv_gaps *g = arg;
    struct gap *gap =
        ns->store->open_gaps < GAPS_MAX && !ns->dropped ? malloc(sizeof *gap + hash.len) : NULL;

    if (gap == NULL) {
        return;
    }
    *gap = (struct gap){.gaps = g, .ns = ns, .hash_len = (uint8_t)hash.len};
    memcpy(gap->hash, hash.p, hash.len);
    ns->refs++;
    ns->store->open_gaps++;
    oc_list_push_back(&g->open, &gap->link);
    oc_timer_init(&gap->timer, g->fetcher->transfer->loop, on_tick);
    if (oc_timer_start(&gap->timer, 0, OC_PULSE_TICK_MS) != 0) {
        gap_free(gap);
    }
}

void oc_kv_gaps_start(struct oc_kv_gaps *g, struct oc_kv_fetcher *fetcher) {
    *g = (struct oc_kv_gaps){.fetcher = fetcher};
    oc_list_init(&g->open);
    fetcher->transfer->store->on_gap = on_gap;
    fetcher->transfer->store->on_gap_arg = g;
}

void oc_kv_gaps_stop(struct oc_kv_gaps *g) {
    g->fetcher->transfer->store->on_gap = NULL;
    oc_list_each_safe (it, tmp, &g->open) {
        gap_free(OC_CONTAINER(it, struct gap, link));
    }
}
