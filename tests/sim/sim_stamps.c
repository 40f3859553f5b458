/* The store simulator's model of stamps: which writes may be admitted, which must be, and that each
 * entry keeps the stamp and kind it was written with. To model.c a marker is a deletion. */
#include <stdlib.h>

#include "base/check.h"
#include "sim_state.h"

#define GUARD_NS (60 * OC_NS_PER_S)

static bool has_stamps(const struct sim *s) {
    return s->cfg.stamped && !sim_is_format_1(s);
}

static struct key_stamps *stamps_of(struct sim *s, const struct model_key *k) {
    return &s->stamps[k - s->model.keys];
}

void sim_stamps_pick(struct sim *s, const struct model_key *k, struct oc_write *o) {
    const struct key_stamps *ks = stamps_of(s, k);

    if (!has_stamps(s) || sim_below(s, 8) == 0) {
        return;
    }
    /* Near the key's last stamp, so that many are late or equal; seldom ahead of all clocks. */
    uint64_t last = ks->count > 0 ? ks->ever[ks->count - 1].stamp : 1;
    o->stamp = (last > 3 ? last - 3 : 1) + sim_below(s, 12) +
               (sim_below(s, 400) == 0 ? UINT64_C(1) << 50 : 0);
    o->quiet = sim_below(s, 4) == 0;
    if (sim_below(s, 16) == 0) {
        o->ignore_through = ks->count > 0 ? ks->ever[ks->count - 1].seq - sim_below(s, 2) : 0;
    }
    if (sim_below(s, 6) == 0) {
        o->kind = sim_below(s, 2) == 0 ? OC_OBJECT_DELETED : OC_OBJECT_MISSING;
    }
}

/* `readable`: the entry is known to be, so an equal stamp does not repair it. */
static bool beats(const struct oc_write *o, uint64_t seq, uint64_t stamp, enum oc_object_kind kind,
                  bool readable) {
    if (seq <= o->ignore_through || o->stamp > stamp) {
        return true;
    }
    return o->stamp == stamp &&
           (!readable || (kind == OC_OBJECT_MISSING && o->kind != OC_OBJECT_MISSING));
}

static bool beats_flights(struct sim *s, const struct writer *own, size_t i) {
    for (const struct writer *w = s->writers; w < s->writers + WRITERS; w++) {
        for (size_t j = 0; w != own && w->appended && j < w->count; j++) {
            const struct oc_write *f = &w->writes[j];

            if (w->keys[j] == own->keys[i] && f->seq != 0 && !f->is_delete &&
                !beats(&own->writes[i], f->seq, f->version, f->kind, true)) {
                return false;
            }
        }
    }
    return true;
}

static void check_admission(struct sim *s, const struct writer *w, size_t i) {
    const struct oc_write *o = &w->writes[i];
    const struct stamp_write *acked = &stamps_of(s, w->keys[i])->acked;
    struct oc_object obj;
    bool there = oc_objects_peek(s->store, o->key, &obj) == 0;
    bool may = beats_flights(s, w, i) && (!there || beats(o, obj.seq, obj.version, obj.kind, true));

    /* Whether it is still there or was evicted or has expired, a recent write refuses older ones.
     */
    if (acked->stamp != 0 && s->mono_ns - acked->at_ns < GUARD_NS) {
        may = may && beats(o, acked->seq, acked->stamp, acked->kind, false);
    }
    bool must = may && (there || o->stamp > stamps_of(s, w->keys[i])->greatest);
    if (o->seq != 0 ? !may || o->version != o->stamp : must && o->result == 0) {
        model_fault(&s->model, "key %td: stamp %llu was wrongly %s", w->keys[i] - s->model.keys,
                    (unsigned long long)o->stamp, o->seq != 0 ? "admitted" : "refused");
    }
}

static struct stamp_write written(const struct sim *s, const struct oc_write *o) {
    return (struct stamp_write){.seq = o->seq,
                                .stamp = o->is_delete ? 0 : o->version,
                                .kind = o->kind,
                                .expires = o->expires_at_s != 0,
                                .at_ns = s->mono_ns};
}

void sim_stamps_appended(struct sim *s, struct writer *w) {
    w->appended_ns = s->mono_ns;
    for (size_t i = 0; i < w->count; i++) {
        const struct oc_write *o = &w->writes[i];
        struct key_stamps *ks = stamps_of(s, w->keys[i]);

        if (o->stamp != 0) {
            check_admission(s, w, i);
            w->keys[i]->writes[w->index[i]].nothing = o->seq == 0;
        }
        w->seqs[i] = o->seq;
        ks->last_seq = o->seq != 0 ? o->seq : ks->last_seq;
        if (o->seq == 0 || o->is_delete) {
            continue;
        }
        if (o->stamp == 0 && o->result == 0 && o->version <= ks->acked.stamp) {
            model_fault(&s->model, "key %td: the store picked an old stamp",
                        w->keys[i] - s->model.keys);
        }
        ks->ever = realloc(ks->ever, (ks->count + 1) * sizeof *ks->ever);
        OC_CHECK(ks->ever != NULL);
        ks->ever[ks->count++] = written(s, o);
        ks->greatest = o->version > ks->greatest ? o->version : ks->greatest;
    }
}

void sim_stamps_published(struct sim *s, const struct writer *w, size_t i) {
    const struct oc_write *o = &w->writes[i];
    struct key_stamps *ks = stamps_of(s, w->keys[i]);
    struct oc_object obj;

    if (!o->is_delete && o->seq > s->acked_put) {
        s->acked_put = o->seq;
    }
    if (o->seq > ks->acked.seq) {
        ks->acked = written(s, o);
        ks->acked.at_ns = w->appended_ns;
    }
    /* A deletion whose sync has failed may have taken effect, and removed the stamp. That includes
     * the stamp of an earlier write that is still in flight. */
    if (o->is_delete && o->result == OC_E_UNAVAILABLE &&
        oc_objects_peek(s->store, o->key, &obj) != 0) {
        ks->acked.stamp = 0;
        if (w->seqs[i] > ks->acked.seq) {
            ks->acked = (struct stamp_write){.seq = w->seqs[i], .kind = OC_OBJECT_VALUE};
        }
    }
    if (o->superseded && oc_objects_peek(s->store, o->key, &obj) == 0 && obj.version < o->stamp) {
        model_fault(&s->model, "key %td: superseded, but an older stamp is read",
                    w->keys[i] - s->model.keys);
    }
}

void sim_stamps_check(struct sim *s, const struct model_key *k, const struct oc_object *obj) {
    const struct key_stamps *ks = stamps_of(s, k);

    for (size_t i = ks->count; i-- > 0;) {
        const struct stamp_write *w = &ks->ever[i];

        if (w->seq == obj->seq && w->stamp == obj->version && w->kind == obj->kind &&
            w->stamp <= oc_objects_newest_stamp(s->store) &&
            w->seq <= oc_objects_newest_put(s->store)) {
            return;
        }
    }
    model_fault(&s->model, "key %td: stamp %llu and kind %d were not written so", k - s->model.keys,
                (unsigned long long)obj->version, (int)obj->kind);
}

struct visits {
    struct sim *s;
    unsigned count[MODEL_KEYS];
};

static void visit(void *arg, struct oc_span key, const struct oc_object *obj) {
    struct visits *v = arg;

    for (size_t i = 0; i < MODEL_KEYS; i++) {
        if (oc_span_equal(key, model_name(&v->s->model.keys[i]))) {
            sim_stamps_check(v->s, &v->s->model.keys[i], obj);
            v->count[i]++;
        }
    }
}

void sim_stamps_restarted(struct sim *s, enum sim_ending end) {
    struct oc_scan *scan = oc_scan_new(s->store, OC_SPAN_EMPTY, false);
    bool keeps_all = (end == SIM_DEATH || end == SIM_CLEAN) && !s->model.evicts;
    struct visits v = {.s = s};
    uint64_t greatest = 0;

    OC_CHECK(scan != NULL);
    while (oc_scan_next(scan, 5, visit, &v)) {
    }
    oc_scan_free(scan);
    for (size_t i = 0; i < MODEL_KEYS; i++) {
        struct key_stamps *ks = &s->stamps[i];
        struct oc_object obj;
        bool there = oc_objects_peek(s->store, model_name(&s->model.keys[i]), &obj) == 0;

        if (v.count[i] != (there ? 1u : 0u)) {
            model_fault(&s->model, "key %zu was scanned %u times", i, v.count[i]);
        }
        if (keeps_all && ks->acked.kind != OC_OBJECT_VALUE && !ks->acked.expires &&
            ks->acked.seq == ks->last_seq && (!there || obj.seq != ks->acked.seq)) {
            model_fault(&s->model, "key %zu has lost its marker", i);
        }
        greatest = ks->greatest > greatest ? ks->greatest : greatest;
        ks->acked = (struct stamp_write){0};
    }
    if (oc_objects_newest_stamp(s->store) > greatest) {
        model_fault(&s->model, "the newest stamp is one that no write had");
    }
    if (!oc_objects_lost_writes(s->store) && oc_objects_newest_put(s->store) < s->acked_put) {
        model_fault(&s->model, "the newest put has gone back, and no loss is reported");
    }
    s->acked_put = 0;
    /* After the sync for a stop, sim_check_power_loss allows no loss instead. */
    bool may_be_safe = s->cfg.sync == OC_SYNC_ALWAYS || (s->stopping && !s->cfg.stamped);

    if (end == SIM_POWER && !may_be_safe && !oc_objects_lost_writes(s->store)) {
        model_fault(&s->model, "a power loss is not reported");
    }
}
