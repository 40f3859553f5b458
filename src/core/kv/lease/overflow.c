/* There are few records, and usually none, so they are searched in order. */
#include "core/kv/lease/overflow.h"

#include <stdlib.h>

#define RECORDS_MAX 4096u
#define CODES_MAX   (1u << 20)

static struct oc_kv_displaced *record_at(struct oc_list *link) {
    return OC_CONTAINER(link, struct oc_kv_displaced, link);
}

static void record_free(struct oc_kv_overflow *o, struct oc_list *link) {
    o->records--;
    o->codes -= record_at(link)->count;
    oc_list_remove(link);
    free(record_at(link));
}

static void forget_oldest(struct oc_kv_overflow *o) {
    record_free(o, oc_list_pop_front(oc_list_empty(&o->offered) ? &o->waiting : &o->offered));
}

void oc_kv_overflow_init(struct oc_kv_overflow *o) {
    *o = (struct oc_kv_overflow){0};
    oc_list_init(&o->waiting);
    oc_list_init(&o->offered);
}

void oc_kv_overflow_clear(struct oc_kv_overflow *o) {
    while (o->records > 0) {
        forget_oldest(o);
    }
}

struct oc_kv_displaced *oc_kv_overflow_add(struct oc_kv_overflow *o, uint8_t share,
                                           struct oc_span name, uint64_t expires_ns, size_t count) {
    if (o->on_work == NULL || count > CODES_MAX) {
        return NULL;
    }
    while (o->records == RECORDS_MAX || o->codes + count > CODES_MAX) {
        forget_oldest(o);
    }
    struct oc_kv_displaced *d = malloc(sizeof *d + count * sizeof *d->codes + name.len);
    if (d == NULL) {
        return NULL;
    }
    *d = (struct oc_kv_displaced){.share = share, .expires_ns = expires_ns, .count = count};
    d->name = oc_span(memcpy(d->codes + count, name.p, name.len), name.len);
    oc_list_push_back(&o->waiting, &d->link);
    o->records++;
    o->codes += count;
    o->on_work(o->on_work_arg);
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

        if (d->offered < d->count && d->expires_ns > now_ns) {
            return d;
        }
        oc_list_remove(it);
        oc_list_push_back(&o->offered, it);
    }
    return NULL;
}

bool oc_kv_overflow_end(struct oc_kv_overflow *o, uint8_t share, struct oc_span name) {
    struct oc_list *lists[] = {&o->offered, &o->waiting};
    bool was_offered = false;

    for (size_t i = 0; i < OC_ARRAY_LEN(lists); i++) {
        oc_list_each_safe (it, tmp, lists[i]) {
            const struct oc_kv_displaced *d = record_at(it);

            if (d->share == share && oc_span_equal(d->name, name)) {
                was_offered = was_offered || d->offered > 0;
                record_free(o, it);
            }
        }
    }
    return was_offered;
}
