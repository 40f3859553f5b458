/* What a start may show after a power loss or a flipped bit. By default that is never a value that
 * an acknowledged write has replaced, and values are dropped only if such a write may be lost. */
#include <string.h>

#include "sim_state.h"

/* Each key is a miss, or has its newest acknowledged value or one that was in flight. */
static void check_no_old_value(struct sim *s) {
    for (size_t i = 0; i < MODEL_KEYS && !sim_failed(s); i++) {
        if (s->seen[i].found) {
            (void)model_check_read(&s->model, &s->model.keys[i], &s->seen[i]);
        }
    }
}

static bool has_dropped(struct sim *s) {
    struct oc_objects_stats st;

    oc_objects_stats(s->store, &st);
    return st.outdated > 0;
}

/* Format 1 has no replace mark, and a power loss in the upgrade may have dropped the values. */
static bool is_upgraded(const struct sim *s) {
    return sim_upgrades(s) && s->life == 0;
}

void sim_check_power_loss(struct sim *s) {
    bool always = s->cfg.sync == OC_SYNC_ALWAYS;

    if (!s->keeps) {
        check_no_old_value(s);
        if (is_upgraded(s)) {
            return;
        }
    }
    if (has_dropped(s)) {
        if (s->keeps || always || s->replaced_seq == 0) {
            model_fault(&s->model,
                        "values were dropped, though no lost write can have replaced one");
        }
    } else if (always || !s->sync_faults) {
        (void)model_check_prefix(&s->model, s->seen, s->floor_seq);
    }
}

/* One flipped bit costs one record, or everything in a segment whose header it hits; a checkpoint,
 * a footer or a clock costs nothing. After a clean end the checkpoint has every key, so only a
 * damaged header can make a start drop more. */
void sim_check_flip(struct sim *s, const struct sim_flip *flip) {
    size_t wrong = 0, last = 0;
    bool header = strncmp(flip->path, "seg/", 4) == 0 && flip->offset < OC_SEG_HEADER_BYTES;
    bool data = strncmp(flip->path, "seg/", 4) == 0 || strncmp(flip->path, "val/", 4) == 0;

    if (!s->keeps) {
        check_no_old_value(s);
        if (is_upgraded(s)) {
            return;
        }
    }
    for (size_t i = 0; i < MODEL_KEYS && !sim_failed(s); i++) {
        struct model_key *k = &s->model.keys[i];

        if (!model_check_ever(&s->model, k, &s->seen[i])) {
            return;
        }
        if (!model_check_read(&s->model, k, &s->seen[i])) {
            sim_tell(s, "  %s", s->model.fault);
            s->model.fault[0] = 0;
            wrong++;
            last = i;
        }
    }
    if (!header && wrong > (data ? 1u : 0u)) {
        model_fault(&s->model, "one bit in %s at %llu of %llu cost %zu keys (the last is %zu)",
                    flip->path, (unsigned long long)flip->offset, (unsigned long long)flip->size,
                    wrong, last);
    }
}
