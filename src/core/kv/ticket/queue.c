/* The order of grants. */
#include "core/kv/ticket/queue.h"

static struct oc_grant_request *request_at(struct oc_list *link) {
    return OC_CONTAINER(link, struct oc_grant_request, link);
}

void oc_grant_queue_init(struct oc_grant_queue *q) {
    *q = (struct oc_grant_queue){0};
    oc_list_init(&q->requests);
}

bool oc_grant_queue_blocks(const struct oc_grant_queue *q, const struct oc_windows *w,
                           uint64_t block_bytes) {
    return block_bytes <= w->budget_bytes && (q->count > 0 || oc_windows_room(w) < block_bytes);
}

static bool is_older(const struct oc_grant_request *a, const struct oc_grant_request *b) {
    return a->arrived_ns + b->age_ns < b->arrived_ns + a->age_ns;
}

bool oc_grant_queue_add(struct oc_grant_queue *q, struct oc_grant_request *r) {
    struct oc_list *before = q->requests.prev;

    if (q->count == OC_GRANT_QUEUE_MAX ||
        q->memory_bytes + r->memory_bytes > OC_GRANT_QUEUE_BYTES) {
        return false;
    }
    while (before != &q->requests && is_older(r, request_at(before))) {
        before = before->prev;
    }
    oc_list_insert_before(before->next, &r->link);
    q->count++;
    q->memory_bytes += r->memory_bytes;
    return true;
}

void oc_grant_queue_remove(struct oc_grant_queue *q, struct oc_grant_request *r) {
    OC_CHECK(q->count > 0 && q->memory_bytes >= r->memory_bytes);
    oc_list_remove(&r->link);
    q->count--;
    q->memory_bytes -= r->memory_bytes;
}

struct oc_grant_request *oc_grant_queue_next(const struct oc_grant_queue *q,
                                             const struct oc_windows *w) {
    struct oc_grant_request *next = NULL;
    uint64_t fewest = UINT64_MAX;

    for (struct oc_list *it = q->requests.next; it != &q->requests && fewest > 0; it = it->next) {
        uint64_t held = oc_windows_held(w, &request_at(it)->window);

        if (held < fewest) {
            next = request_at(it);
            fewest = held;
        }
    }
    return next != NULL && next->block_bytes <= oc_windows_room(w) ? next : NULL;
}

uint64_t oc_grant_queue_allowance(const struct oc_grant_queue *q, const struct oc_windows *w,
                                  uint64_t block_bytes) {
    uint64_t room = oc_windows_room(w) / block_bytes;
    uint64_t share = w->budget_bytes / (q->count + 1) / block_bytes;

    share = share > 0 ? share : 1;
    return share < room ? share : room;
}
