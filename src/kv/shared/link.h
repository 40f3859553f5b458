/* The clients of the object cache, and calls on them. Private to kv/shared. */
#ifndef OC_KV_SHARED_LINK_H
#define OC_KV_SHARED_LINK_H

#include "kv/shared/shared.h"

/* The keys of one lookup: at most, and in the first for a chain. */
#define OC_KV_LOCATE_KEYS 1000u
#define OC_KV_FIRST_KEYS  128u

/* The deadline of a call that no query waits for. */
#define OC_KV_BACKGROUND_MS 30000u

/* Each client has a thread. Small calls have their own, so that they never queue behind blocks. */
struct oc_kv_shared_link {
    struct oc_list link;
    struct oc_job job;
    struct oc_kv_shared *shared;
    size_t refs; /* its calls, and one while it is the tier's current link */
    struct ocache_client *small, *lanes[OC_KV_SHARED_LANES_MAX];
    unsigned next_lane;
    unsigned cancellations;    /* of all its calls */
    struct ocache_error error; /* of its opening */
};

/* One or more operations of libocache, one after another, whose end returns to the control loop. */
struct oc_kv_shared_call {
    struct oc_letter letter;
    struct oc_kv_shared_link *link;
    enum oc_kv_shared_op op;
    unsigned cancellations; /* of its link, when it began */
    uint64_t began_ns;
    /* Its code is 0 after a success, and OC_E_CANCELLED only if we have cancelled all calls. Other
     * cancellations, such as a server's, are OC_E_ABORTED. */
    struct oc_error error;
    void (*done)(struct oc_kv_shared_call *call);
};

/* Whether the configuration can make a client. It does not wait for the network. */
int oc_kv_shared_link_check(const struct oc_kv_shared_config *cfg, struct oc_error *err);
/* Opens a link in the background, and then calls oc_kv_shared_connected. */
void oc_kv_shared_link_connect(struct oc_kv_shared *s);
void oc_kv_shared_link_cancel_all(struct oc_kv_shared *s);
/* Gives up the current link and cancels all calls. Repeat it until s->links is empty. */
void oc_kv_shared_link_close_all(struct oc_kv_shared *s);
struct ocache_client *oc_kv_shared_link_lane(struct oc_kv_shared_link *link);

/* The tier must have a link. `done` is called on the control loop, after oc_kv_shared_call_end. */
void oc_kv_shared_call_begin(struct oc_kv_shared *s, struct oc_kv_shared_call *call,
                             enum oc_kv_shared_op op, void (*done)(struct oc_kv_shared_call *call));
/* An ocache_done_fn, for any thread. */
void oc_kv_shared_call_end(void *call, const struct ocache_result *result);
/* Takes the number that libocache has returned, and ends the call if it could not start. */
void oc_kv_shared_call_sent(struct oc_kv_shared_call *call, uint64_t number);

/* ---- shared.c ---- */

void oc_kv_shared_wake(struct oc_kv_shared *s);
/* `err` is NULL after a success. */
void oc_kv_shared_connected(struct oc_kv_shared *s, const struct oc_error *err);
/* A call for a query has failed. Unless we cancelled it, queries skip the tier for a while.
 * Returns their reason. */
enum oc_kv_miss oc_kv_shared_trip(struct oc_kv_shared *s, const struct oc_error *err);

static inline bool oc_kv_shared_usable(const struct oc_kv_shared *s) {
    return s->link != NULL && oc_kv_root_usable(&s->root, oc_loop_now(s->loop).mono_ns);
}

static inline bool oc_kv_shared_readable(const struct oc_kv_shared *s) {
    return !s->withheld && oc_kv_shared_usable(s);
}

/* ---- aging.c ---- */

/* Starts the next call that gives older objects a TTL, if one is due. */
void oc_kv_shared_age(struct oc_kv_shared *s, uint64_t now_ns);

/* ---- layout.c ---- */

/* Does nothing if it was put lately. The tier must have a link. */
void oc_kv_shared_put_layout(struct oc_kv_shared *s, struct oc_kv_namespace *ns, uint64_t now_ns);

/* ---- purge.c ---- */

/* Starts the next call that deletes dropped blocks, if one is due. */
void oc_kv_shared_purge(struct oc_kv_shared *s, uint64_t now_ns);

/* ---- read.c ---- */

bool oc_kv_shared_locate(struct oc_kv_tier *tier, const struct oc_kv_sought *lists, size_t count,
                         struct oc_kv_tier_waiter *w);
bool oc_kv_shared_read(struct oc_kv_tier *tier, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                       uint64_t max_blocks, struct oc_kv_tier_waiter *w);
/* Cancels the fetches that have stalled. Call it often while there are any. */
void oc_kv_shared_watch(struct oc_kv_shared *s, uint64_t now_ns);

/* ---- write.c ---- */

/* Starts the checks and writes that are due. */
void oc_kv_shared_write(struct oc_kv_shared *s);

#endif
