/* What a start may show after a power loss or a flipped bit. By default that is never a value that
 * an acknowledged write has replaced, and a value is dropped only if such a write may be lost. */
#include <string.h>

#include "sim_state.h"
#include "store/objects/store.h"

/* Each key is a miss, or has its newest acknowledged value or one that was in flight. */
static void check_no_old_value(struct sim *s) {
    for (size_t i = 0; i < MODEL_KEYS && !sim_failed(s); i++) {
        if (s->seen[i].found) {
            (void)model_check_read(&s->model, &s->model.keys[i], &s->seen[i]);
        }
    }
}

/* Whether the store may have marked every value, or every one that it had not synced. */
static bool marks_are_coarse(const struct sim *s) {
    unsigned replaced = 0;

    for (size_t i = 0; i < MODEL_KEYS; i++) {
        replaced += s->replaced[i];
    }
    if (s->slow_marks && replaced > 0) {
        return true;
    }
    /* With a log that is suspect, the store does not know which keys are on the disk. */
    return replaced > OC_MARKS_KEYS || s->was_suspect || oc_seglog_suspects(&s->store->log);
}

/* A value that is about to expire may have expired under a clock that was ahead. */
static bool expires_soon(const struct model_key *k) {
    for (size_t i = 0; i < k->count; i++) {
        if (k->writes[i].expires_at_s != 0) {
            return true; /* no TTL here is over 8 s */
        }
    }
    return false;
}

void sim_check_power_loss(struct sim *s) {
    bool always = s->cfg.sync == OC_SYNC_ALWAYS;
    bool may_drop = !s->keeps && !always && !s->stop_is_synced;
    struct oc_objects_stats st;
    uint64_t in_doubt = 0;

    if (!s->keeps) {
        check_no_old_value(s);
        if (sim_is_format_1(s)) {
            return; /* it has no replace mark, so a power loss in the upgrade drops the values */
        }
    }
    for (size_t i = 0; i < MODEL_KEYS; i++) {
        struct model_key *k = &s->model.keys[i];

        k->in_doubt = may_drop && (s->replaced[i] || expires_soon(k) || marks_are_coarse(s));
        in_doubt += k->in_doubt;
    }
    oc_objects_stats(s->store, &st);
    if (st.outdated > 0 && in_doubt == 0) {
        model_fault(&s->model, "values were dropped, though no lost write can have replaced one");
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
        if (sim_is_format_1(s)) {
            return; /* it has no replace mark, so a power loss in the upgrade drops the values */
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
