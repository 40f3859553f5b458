/* There are few records, and usually none, so they are searched in order. */
#include "core/kv/lease/overflow.h"

#include <stdlib.h>

#include "base/clock.h"

#define RECORDS_MAX 4096u
#define CODES_MAX   (1u << 20)

static struct oc_kv_displaced *record_at(struct oc_list *link) {
    return OC_CONTAINER(link, struct oc_kv_displaced, link);
}

static void record_free(struct oc_kv_overflow *o, struct oc_list *link) {
    struct oc_kv_displaced *d = record_at(link);

    if (o->moving == d) {
        o->moving = NULL;
    }
    o->records--;
    oc_kv_ration_give(&o->record_ration, d->share, 1);
    oc_kv_ration_give(&o->code_ration, d->share, d->count);
    oc_list_remove(link);
    free(d);
}

static bool is_named(const struct oc_kv_displaced *d, uint8_t share, struct oc_span name) {
    return d->share == share && oc_span_equal(d->name, name);
}

static void enqueue(struct oc_kv_overflow *o, struct oc_kv_displaced *d) {
    oc_list_push_back(&o->waiting, &d->link);
    if (o->on_work != NULL) {
        o->on_work(o->on_work_arg);
    }
}

static bool has_room(const struct oc_kv_overflow *o, uint8_t share, size_t count) {
    return oc_kv_ration_room(&o->record_ration, share) > 0 &&
           oc_kv_ration_room(&o->code_ration, share) >= count;
}

static void make_room(struct oc_kv_overflow *o, struct oc_list *list, uint8_t share, size_t count) {
    oc_list_each_safe (it, tmp, list) {
        if (has_room(o, share, count)) {
            return;
        }
        if (record_at(it)->share == share && record_at(it) != o->moving) {
            record_free(o, it);
        }
    }
}

void oc_kv_overflow_init(struct oc_kv_overflow *o, size_t share_count) {
    *o = (struct oc_kv_overflow){0};
    oc_list_init(&o->waiting);
    oc_list_init(&o->offered);
    oc_kv_ration_init(&o->record_ration, RECORDS_MAX, share_count);
    oc_kv_ration_init(&o->code_ration, CODES_MAX, share_count);
}

void oc_kv_overflow_clear(struct oc_kv_overflow *o) {
    while (o->records > 0) {
        record_free(o, oc_list_pop_front(oc_list_empty(&o->offered) ? &o->waiting : &o->offered));
    }
}

struct oc_kv_displaced *oc_kv_overflow_add(struct oc_kv_overflow *o, uint8_t share,
                                           struct oc_span name, uint64_t expires_ns, size_t count) {
    make_room(o, &o->offered, share, count);
    make_room(o, &o->waiting, share, count);
    if (!has_room(o, share, count)) {
        return NULL;
    }
    struct oc_kv_displaced *d = malloc(sizeof *d + count * sizeof *d->codes + name.len);
    if (d == NULL) {
        return NULL;
    }
    *d = (struct oc_kv_displaced){.share = share, .expires_ns = expires_ns, .count = count};
    d->name = oc_span(memcpy(d->codes + count, name.p, name.len), name.len);
    o->records++;
    oc_kv_ration_take(&o->record_ration, share, 1);
    oc_kv_ration_take(&o->code_ration, share, count);
    enqueue(o, d);
    return d;
}

struct oc_kv_displaced *oc_kv_overflow_next(struct oc_kv_overflow *o, uint64_t now_ns) {
    oc_list_each_safe (it, tmp, &o->offered) {
        if (record_at(it)->expires_ns > now_ns) {
            break;
        }
        record_free(o, it);
    }
    oc_list_each_safe (it, tmp, &o->waiting) {
        struct oc_kv_displaced *d = record_at(it);

        if (d->next == d->count || d->expires_ns <= now_ns) {
            oc_list_remove(it);
            oc_list_push_back(&o->offered, it);
        } else if (now_ns >= o->paused_until_ns[d->share]) {
            return d;
        }
    }
    return NULL;
}

void oc_kv_overflow_refused(struct oc_kv_overflow *o, uint64_t now_ns) {
    o->paused_until_ns[o->moving->share] = now_ns + OC_KV_OVERFLOW_PAUSE_MS * OC_NS_PER_MS;
    oc_list_remove(&o->moving->link);
    oc_list_push_back(&o->waiting, &o->moving->link);
}

/* Or NULL. A handoff that is renewed and displaced again has several records. */
static struct oc_kv_displaced *find(struct oc_kv_overflow *o, uint8_t share, struct oc_span name,
                                    bool is_saved) {
    struct oc_list *lists[] = {&o->offered, &o->waiting};

    for (size_t i = 0; i < OC_ARRAY_LEN(lists); i++) {
        oc_list_each (it, lists[i]) {
            if (record_at(it)->is_saved == is_saved && is_named(record_at(it), share, name)) {
                return record_at(it);
            }
        }
    }
    return NULL;
}

void oc_kv_overflow_note_saved(struct oc_kv_overflow *o, uint8_t share, struct oc_span name) {
    struct oc_kv_displaced *d;

    while ((d = find(o, share, name, false)) != NULL) {
        d->is_saved = true;
        d->next = 0;
        oc_list_remove(&d->link);
        enqueue(o, d);
    }
}

bool oc_kv_overflow_has_saved(struct oc_kv_overflow *o, uint8_t share, struct oc_span name) {
    return find(o, share, name, true) != NULL;
}

bool oc_kv_overflow_end(struct oc_kv_overflow *o, uint8_t share, struct oc_span name) {
    struct oc_list *lists[] = {&o->offered, &o->waiting};
    bool was_offered = false;

    for (size_t i = 0; i < OC_ARRAY_LEN(lists); i++) {
        oc_list_each_safe (it, tmp, lists[i]) {
            const struct oc_kv_displaced *d = record_at(it);

            if (is_named(d, share, name)) {
                was_offered = was_offered || d->was_offered;
                record_free(o, it);
            }
        }
    }
    return was_offered;
}
