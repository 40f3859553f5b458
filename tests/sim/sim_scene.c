/* What a run is about: which keys are written, read and deleted, how large values are, how a life
 * ends. Half of the seeds are plain; the others have far too little space and bring about what
 * reclaim must be right about, which chance alone does too seldom. */
#include "sim_state.h"

/* In SIM_CHURN values fill segments fast, reclaim comes seldom and then does much at once, and the
 * keys that are written and read change from life to life. So what was kept because it was read is
 * overwritten, what overwrote it is evicted unread while the older record stays, and several
 * segments go one after the other. */
#define GROUPS 3u

/* In SIM_KEPT the first keys are small, read all the time and so kept; in each second life a few of
 * them, the quiet ones, are written again and no more read; these are tiny, so that the segments
 * with their older records are not worth compacting. All others fill the log, each once before it
 * is written again. */
#define KEPT_KEYS 12u

/* In SIM_UPLOADS nearly all values have files of their own, and most clients go away before the
 * end. Each second life ends well and begins where versions are ahead of the wall clock, after a
 * death: so ids of files are given out faster than versions. */

enum sim_scene sim_scene_of(uint64_t seed) {
    return seed % 4 == 3     ? SIM_CHURN
           : seed % 8 == 1   ? SIM_KEPT
           : seed % 8 == 5   ? SIM_IN_ORDER
           : seed % 16 == 14 ? SIM_UPLOADS
                             : SIM_PLAIN;
}

bool sim_is_short(const struct sim *s) {
    return s->scene != SIM_PLAIN && s->scene != SIM_UPLOADS;
}

void sim_scene_config(struct sim *s) {
    if (!sim_is_short(s)) {
        return;
    }
    s->cfg.max_disk_bytes = (6u << 20) + sim_below(s, 3u << 20);
    if (sim_below(s, 2) == 0 || s->scene != SIM_CHURN) {
        s->cfg.checkpoint_bytes = UINT64_C(1) << 40; /* none but at a clean end */
    }
    if (s->scene == SIM_KEPT) {
        s->cfg.policy = OC_EVICT_S3FIFO; /* kept ones go behind younger ones */
        s->cfg.max_disk_bytes = 6u << 20;
    } else if (s->scene == SIM_IN_ORDER) {
        s->cfg.policy = OC_EVICT_FIFO;
    }
}

/* In some runs the index has room for about 16 keys in every second life. */
void sim_scene_start(struct sim *s) {
    if (s->seed % 16 == 15) {
        s->cfg.index_bytes = s->life % 2 == 0 ? 1200 : 0;
    }
}

static bool is_kept(const struct sim *s, const struct model_key *k) {
    return (size_t)(k - s->model.keys) < KEPT_KEYS;
}

static bool is_quiet(const struct sim *s, size_t key) {
    return key % 2 == 1 && key / 2 % 3 == s->life / 2 % 3;
}

static struct model_key *next_filler(struct sim *s, size_t first) {
    s->filler = s->filler + 1 < MODEL_KEYS && s->filler >= first ? s->filler + 1 : first;
    return &s->model.keys[s->filler];
}

static struct model_key *pick_kept(struct sim *s, bool to_read) {
    size_t key = sim_below(s, KEPT_KEYS);

    if (to_read) {
        return &s->model.keys[is_quiet(s, key) ? (key + 1) % KEPT_KEYS : key];
    }
    if (s->life == 0 ? sim_below(s, 3) == 0 : s->life % 2 == 0 && sim_below(s, 12) == 0) {
        return &s->model.keys[s->life == 0 || is_quiet(s, key) ? key : sim_below(s, KEPT_KEYS)];
    }
    return next_filler(s, KEPT_KEYS);
}

struct model_key *sim_pick_key(struct sim *s, bool to_read) {
    unsigned group = (s->life + (to_read ? GROUPS - 1 : 0)) % GROUPS;

    if (s->scene == SIM_KEPT) {
        return pick_kept(s, to_read);
    }
    if (s->scene == SIM_IN_ORDER && !to_read && !s->deleting) {
        size_t back = sim_below(s, 8);

        return sim_below(s, 10) == 0 && s->filler >= back ? &s->model.keys[s->filler - back]
                                                          : next_filler(s, 0);
    }
    if (s->scene != SIM_CHURN || sim_below(s, 6) == 0) {
        return &s->model.keys[sim_below(s, MODEL_KEYS)];
    }
    return &s->model.keys[group * (MODEL_KEYS / GROUPS) + sim_below(s, MODEL_KEYS / GROUPS)];
}

uint32_t sim_pick_len(struct sim *s, const struct model_key *k) {
    if (s->scene == SIM_KEPT && is_kept(s, k)) {
        return (k - s->model.keys) % 2 == 1 ? (uint32_t)sim_below(s, 600)
                                            : 40000 + (uint32_t)sim_below(s, 60000);
    }
    if (s->scene == SIM_KEPT) {
        return 100000 + (uint32_t)sim_below(s, 150000); /* more than there is space for */
    }
    if (s->scene == SIM_IN_ORDER || (s->scene == SIM_CHURN && sim_below(s, 3) != 0)) {
        return 20000 + (uint32_t)sim_below(s, 180000);
    }
    switch (sim_below(s, 10)) {
    case 0:
        return 0;
    case 1:
        return (uint32_t)sim_below(s, 8);
    case 2:
        return (uint32_t)(OC_INLINE_MAX - sim_below(s, 3));
    case 3:
        return (uint32_t)sim_below(s, 60000);
    default:
        return (uint32_t)sim_below(s, 600);
    }
}

uint32_t sim_pick_upload(struct sim *s) {
    uint32_t most = VALUE_MAX - OC_INLINE_MAX - 1;

    if (s->scene == SIM_UPLOADS) {
        return sim_below(s, 8) == 0 ? 0 : OC_INLINE_MAX + 1 + (uint32_t)sim_below(s, most / 16);
    }
    return sim_below(s, 12) == 0 ? OC_INLINE_MAX + 1 + (uint32_t)sim_below(s, most) : 0;
}

bool sim_pick_cancel(struct sim *s) {
    return sim_below(s, s->scene == SIM_UPLOADS ? 2 : 24) == 0;
}

unsigned sim_reads(const struct sim *s) {
    static const unsigned reads[] = {
        [SIM_PLAIN] = 1, [SIM_CHURN] = 6, [SIM_KEPT] = 20, [SIM_IN_ORDER] = 1, [SIM_UPLOADS] = 1};

    return reads[s->scene];
}

bool sim_pick_delete(struct sim *s) {
    return s->deleting ||
           sim_below(s, s->scene == SIM_KEPT || s->scene == SIM_IN_ORDER ? 40 : 4) == 0;
}

bool sim_pick_expiry(struct sim *s, const struct model_key *k) {
    if (s->scene == SIM_KEPT) {
        return is_kept(s, k) && s->life > 0; /* what it hides does not expire */
    }
    return sim_below(s, 5) == 0;
}

enum sim_ending sim_pick_ending(struct sim *s) {
    uint64_t r = sim_below(s, 20);

    switch (s->scene) {
    case SIM_CHURN:
        return r < 2 ? SIM_DEATH : r < 9 ? SIM_POWER : r < 13 ? SIM_CLEAN : SIM_FLIP;
    case SIM_KEPT:
        return r < 2 ? SIM_DEATH : s->life % 2 == 0 ? SIM_CLEAN : SIM_FLIP;
    case SIM_IN_ORDER:
        return r < 2 ? SIM_DEATH : SIM_POWER;
    case SIM_UPLOADS:
        return r < 2 ? SIM_POWER : s->life % 2 == 0 ? SIM_DEATH : SIM_CLEAN;
    case SIM_PLAIN:
        break;
    }
    return r < 9 ? SIM_DEATH : r < 15 ? SIM_POWER : r < 16 ? SIM_CLEAN : SIM_FLIP;
}
