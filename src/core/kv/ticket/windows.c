/* Windows, slots and generations at the source. */
#include "core/kv/ticket/windows.h"

#include <stdlib.h>

struct oc_window {
    struct oc_list link; /* in `idle` while it has no hold */
    struct oc_kv_uuid id, requester;
    char reader[OC_KV_NODE_ID_MAX + 1];
    unsigned hold_count;
    uint64_t held_bytes;
    struct {
        uint64_t generation; /* the newest that was spent */
        struct oc_hold *hold;
    } slots[OC_TICKET_SLOTS];
};

static struct oc_span key_of(const struct oc_kv_uuid *id) {
    return oc_span(id, sizeof *id);
}

static bool evict_idle(struct oc_windows *w) {
    struct oc_list *link = oc_list_pop_front(&w->idle);

    if (link != NULL) {
        free(oc_map_remove(&w->by_id, key_of(&OC_CONTAINER(link, struct oc_window, link)->id)));
    }
    return link != NULL;
}

void oc_windows_init(struct oc_windows *w, uint64_t budget_bytes, uint64_t seed) {
    *w = (struct oc_windows){.budget_bytes = budget_bytes, .orphan_ns = OC_HOLD_ORPHAN_NS};
    oc_map_init(&w->by_id, OC_WINDOWS_MAX, seed);
    oc_list_init(&w->idle);
    oc_list_init(&w->holds);
}

void oc_windows_done(struct oc_windows *w) {
    OC_CHECK(w->hold_count == 0 && w->held_bytes == 0);
    while (evict_idle(w)) {
    }
    oc_map_done(&w->by_id);
}

int oc_windows_open(struct oc_windows *w, const struct oc_kv_uuid *id,
                    const struct oc_kv_uuid *requester) {
    if (w->by_id.count == OC_WINDOWS_MAX && !evict_idle(w)) {
        return OC_E_EXHAUSTED;
    }
    struct oc_window *window = calloc(1, sizeof *window);
    if (window == NULL) {
        return OC_E_EXHAUSTED;
    }
    window->id = *id;
    window->requester = *requester;
    if (oc_map_put(&w->by_id, key_of(&window->id), window, NULL) != 0) {
        free(window);
        return OC_E_EXHAUSTED;
    }
    oc_list_push_back(&w->idle, &window->link);
    return 0;
}

void oc_windows_bind(struct oc_windows *w, const struct oc_kv_uuid *id, const char *reader) {
    struct oc_window *window = oc_map_find(&w->by_id, key_of(id));
    size_t len = strlen(reader);

    OC_CHECK(window != NULL && len < sizeof window->reader);
    memcpy(window->reader, reader, len + 1);
}

const char *oc_windows_reader(const struct oc_windows *w, const struct oc_kv_uuid *id) {
    const struct oc_window *window = oc_map_find(&w->by_id, key_of(id));

    return window != NULL ? window->reader : NULL;
}

static bool is_valid(const struct oc_ticket *t) {
    return t->slot < OC_TICKET_SLOTS && t->generation > 0;
}

int oc_windows_spend(struct oc_windows *w, const struct oc_ticket *t,
                     const struct oc_kv_uuid *requester) {
    struct oc_window *window = oc_map_find(&w->by_id, key_of(&t->window));

    if (!is_valid(t)) {
        return OC_E_INVALID;
    }
    if (window == NULL || !oc_kv_uuid_equal(&window->requester, requester)) {
        return OC_E_NOT_FOUND;
    }
    if (t->generation <= window->slots[t->slot].generation || window->slots[t->slot].hold != NULL) {
        return OC_E_PRECONDITION;
    }
    window->slots[t->slot].generation = t->generation;
    if (window->hold_count == 0) {
        oc_list_remove(&window->link);
        oc_list_push_back(&w->idle, &window->link);
    }
    return 0;
}

uint64_t oc_windows_room(const struct oc_windows *w) {
    return w->hold_count < OC_HOLDS_MAX ? w->budget_bytes - w->held_bytes : 0;
}

uint64_t oc_windows_held(const struct oc_windows *w, const struct oc_kv_uuid *id) {
    const struct oc_window *window = oc_map_find(&w->by_id, key_of(id));

    return window != NULL ? window->held_bytes : 0;
}

void oc_windows_hold(struct oc_windows *w, const struct oc_ticket *t, struct oc_hold *hold,
                     uint64_t bytes) {
    struct oc_window *window = oc_map_find(&w->by_id, key_of(&t->window));

    OC_CHECK(window != NULL && window->slots[t->slot].generation == t->generation);
    OC_CHECK(window->slots[t->slot].hold == NULL && bytes > 0 && bytes <= oc_windows_room(w));
    *hold = (struct oc_hold){.window = window, .slot = t->slot, .bytes = bytes};
    window->slots[t->slot].hold = hold;
    window->hold_count++;
    window->held_bytes += bytes;
    oc_list_remove(&window->link);
    oc_list_push_back(&w->holds, &hold->link);
    w->hold_count++;
    w->held_bytes += bytes;
}

int oc_windows_close(struct oc_windows *w, const struct oc_ticket *t, struct oc_hold **ret) {
    struct oc_window *window = oc_map_find(&w->by_id, key_of(&t->window));

    *ret = NULL;
    if (!is_valid(t)) {
        return OC_E_INVALID;
    }
    if (window == NULL || t->generation < window->slots[t->slot].generation) {
        return 0;
    }
    if (t->generation == window->slots[t->slot].generation) {
        *ret = window->slots[t->slot].hold;
        return 0;
    }
    if (window->slots[t->slot].hold != NULL) {
        return OC_E_PRECONDITION;
    }
    window->slots[t->slot].generation = t->generation; /* fences a late authorization */
    return 0;
}

void oc_windows_release(struct oc_windows *w, struct oc_hold *hold) {
    struct oc_window *window = hold->window;

    OC_CHECK(window->slots[hold->slot].hold == hold && w->held_bytes >= hold->bytes);
    window->slots[hold->slot].hold = NULL;
    window->held_bytes -= hold->bytes;
    if (--window->hold_count == 0) {
        oc_list_push_back(&w->idle, &window->link);
    }
    oc_list_remove(&hold->link);
    w->hold_count--;
    w->held_bytes -= hold->bytes;
}

bool oc_windows_expired(const struct oc_windows *w, const struct oc_hold *hold, uint64_t now_ns,
                        uint64_t active_ns, uint64_t timeout_ns) {
    if (hold->transport == OC_TRANSPORT_TCP && now_ns > active_ns + w->orphan_ns) {
        return true;
    }
    return now_ns > hold->created_ns + timeout_ns;
}

struct oc_hold *oc_windows_unlinked(const struct oc_windows *w, const struct oc_kv_uuid *id) {
    const struct oc_window *window = oc_map_find(&w->by_id, key_of(id));

    for (size_t i = 0; window != NULL && i < OC_TICKET_SLOTS; i++) {
        struct oc_hold *hold = window->slots[i].hold;

        if (hold != NULL && hold->transport == OC_TRANSPORT_SHM) {
            return hold;
        }
    }
    return NULL;
}
