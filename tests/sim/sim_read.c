/* What the simulator's clients read: single keys, from memory and from disk, and listings, each
 * held against the model. */
#include <stdio.h>
#include <string.h>

#include "base/check.h"
#include "sim_state.h"

/* A large object in pieces. Returns 0, OC_E_NOT_FOUND or another error. */
static int read_large(struct sim *s, struct oc_span key, const struct oc_object *obj,
                      uint8_t *dst) {
    struct oc_reader *r = NULL;
    int e = oc_reader_open(s->store, key, obj, &r, NULL);
    uint64_t at = 0;

    while (e == 0 && at < obj->len) {
        struct oc_span piece;

        e = oc_reader_chunk(r, at, s->chunk, sim_below(s, 2) == 0, &piece);
        if (e == OC_AGAIN) {
            e = oc_reader_chunk(r, at, s->chunk, false, &piece);
        }
        if (e == 0) {
            memcpy(dst + at, piece.p, piece.len);
            at += piece.len;
        }
    }
    if (r != NULL) {
        oc_reader_close(r);
    }
    return e == OC_E_DATA_LOSS ? OC_E_NOT_FOUND : e;
}

/* The value that came with the lookup. */
static void take_hot(struct oc_hot *hot, uint64_t obj_len, uint8_t *dst, struct model_seen *seen) {
    struct oc_slice slices[OC_HOT_SLICES_MAX];

    if (hot->body == NULL) {
        seen->bytes = oc_span(dst, hot->value.len);
    } else {
        unsigned n = oc_hot_slices(hot, 0, obj_len, slices);
        size_t at = 0;

        for (unsigned i = 0; i < n; i++) {
            memcpy(dst + at, slices[i].p, slices[i].len);
            at += slices[i].len;
        }
        seen->bytes = oc_span(dst, at);
    }
    oc_hot_done(hot);
}

/* What a client would get: looks up, reads, looks up once more when the bytes are gone. 1: an error
 * that is neither a value nor a miss. `dst` has room for VALUE_MAX. */
int sim_look(struct sim *s, struct model_key *k, uint8_t *dst, struct model_seen *seen) {
    struct oc_span key = model_name(k);

    for (int attempt = 0; attempt < 2; attempt++) {
        struct oc_object obj;
        struct oc_hot hot = {.there = false};
        /* Half of the time around what is in memory, so that the disk is looked at too. */
        int e = s->cfg.memory_bytes == 0 || sim_below(s, 2) == 0
                    ? oc_objects_find(s->store, key, &obj)
                    : oc_objects_find_hot(s->store, key, dst, &obj, &hot);

        if (e == 0) {
            sim_stamps_check(s, k, &obj);
        }
        if (e == 0 && obj.len > VALUE_MAX) {
            model_fault(&s->model, "a value of %llu bytes", (unsigned long long)obj.len);
            return 1;
        }
        *seen = (struct model_seen){.found = e == 0, .expires_at_s = e == 0 ? obj.expires_at_s : 0};
        if (hot.there) {
            take_hot(&hot, obj.len, dst, seen);
        } else if (e == 0 && oc_object_is_small(&obj)) {
            struct oc_span value;

            if (sim_below(s, 3) == 0) {
                struct oc_read read = {.key = key, .obj = &obj, .dst = s->scratch};

                oc_objects_read_many(s->store, &read, 1);
                e = read.result;
                value = read.value;
            } else {
                e = oc_objects_read(s->store, key, &obj, s->scratch, sim_below(s, 2) == 0, &value);
            }
            if (e == OC_AGAIN) {
                e = oc_objects_read(s->store, key, &obj, s->scratch, false, &value);
            }
            if (e == 0) {
                OC_CHECK(value.len <= VALUE_MAX);
                if (value.len > 0) {
                    memcpy(dst, value.p, value.len);
                }
                seen->bytes = oc_span(dst, value.len);
            }
        } else if (e == 0) {
            e = read_large(s, key, &obj, dst);
            seen->bytes = oc_span(dst, obj.len);
        }
        if (e == 0) {
            return 0;
        }
        *seen = (struct model_seen){.found = false};
        if (e != OC_E_NOT_FOUND) {
            return 1;
        }
    }
    return 0;
}

void sim_read_one(struct sim *s) {
    struct model_key *k = sim_pick_key(s, true);
    struct model_seen seen;

    if (sim_look(s, k, s->seen_bytes[0], &seen) == 0 && !sim_disk_dead(s->disk)) {
        (void)model_check_read(&s->model, k, &seen);
    }
}

struct listing {
    struct sim *s;
    struct oc_span prefix, after;
    size_t at; /* the next key that may come, in sorted order */
    size_t count;
    uint8_t last[80];
    size_t last_len;
};

static int list_each(void *arg, struct oc_span key, const struct oc_object *obj) {
    struct listing *l = arg;
    struct model *m = &l->s->model;

    (void)obj;
    if (l->count > 0 && oc_span_compare(oc_span(l->last, l->last_len), key) >= 0) {
        model_fault(m, "the listing is not in order");
    }
    if (!oc_span_starts_with(key, l->prefix) || oc_span_compare(key, l->after) <= 0) {
        model_fault(m, "the listing leaves its bounds");
    }
    for (size_t i = 0; i < MODEL_KEYS; i++) {
        bool either, is = oc_span_equal(model_name(&m->keys[i]), key);

        if (is && !model_listed(m, &m->keys[i], &either) && !either) {
            model_fault(m, "key %zu is listed but must not be there", i);
        }
    }
    OC_CHECK(key.len <= sizeof l->last);
    memcpy(l->last, key.p, key.len);
    l->last_len = key.len;
    l->count++;
    return 0;
}

void sim_list_some(struct sim *s) {
    struct model_key *k = &s->model.keys[sim_below(s, MODEL_KEYS)];
    struct oc_span name = model_name(k);
    size_t limit = 1 + sim_below(s, MODEL_KEYS + 4);
    bool more = false;
    struct listing l = {.s = s};

    l.prefix = sim_below(s, 2) == 0 ? oc_span(name.p, sim_below(s, name.len + 1)) : OC_SPAN_EMPTY;
    k = &s->model.keys[sim_below(s, MODEL_KEYS)];
    l.after = sim_below(s, 2) == 0 ? model_name(k) : OC_SPAN_EMPTY;
    if (oc_objects_list(s->store, l.prefix, l.after, limit, list_each, &l, &more) != 0) {
        return;
    }
    /* Every key that must be in the range is either listed or behind the last one of a full page.
     */
    size_t must = 0;
    for (size_t i = 0; i < MODEL_KEYS; i++) {
        bool either;
        struct oc_span n = model_name(&s->model.keys[i]);
        bool in = oc_span_starts_with(n, l.prefix) && oc_span_compare(n, l.after) > 0;
        bool before = l.count > 0 && oc_span_compare(n, oc_span(l.last, l.last_len)) <= 0;

        if (in && model_listed(&s->model, &s->model.keys[i], &either) && !either) {
            if (before || l.count < limit) {
                must++;
            } else if (!more) {
                model_fault(&s->model, "has_more is false though key %zu follows", i);
            }
        }
    }
    if (must > l.count) {
        model_fault(&s->model, "a listing of %zu lacks keys: %zu must be in it", l.count, must);
    }
}
