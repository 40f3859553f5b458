/* Feeds of removals. A feed's memory is announced on one link only, so that a manager which we have
 * given up cannot write to the ring of its successor. */
#include <stdlib.h>

#include "io/loop.h"
#include "kv/channel/removals.h"
#include "kv/client/client.h"

static_assert(ORBITKV_FEED_BYTES == OC_KV_REMOVALS_BYTES, "the header states the ring's size");

/* This comes first, so that a retry while the manager is away allocates nothing. */
static int connect_client(struct orbitkv_client *c, struct oc_error *err) {
    struct oc_kv_link *l = NULL;

    oc_kv_client_lock(c);
    int r = oc_kv_client_link(c, oc_mono_ns(), &l, err);
    oc_kv_link_unref(l);
    oc_kv_client_unlock(c);
    return r;
}

int orbitkv_feed_open(struct orbitkv_namespace *ns, struct orbitkv_feed **ret,
                      struct orbitkv_error *ret_err) {
    struct orbitkv_client *c = ns->client;
    struct oc_error err;
    void *base = NULL;
    int r = connect_client(c, &err);

    if (r != 0) {
        return oc_kv_public_error(r, &err, ret_err);
    }
    r = orbitkv_memory_alloc(c, sizeof(struct oc_kv_removals), &base, ret_err);
    if (r != ORBITKV_OK) {
        return r;
    }
    oc_kv_client_lock(c);
    const struct oc_kv_memory *memory = oc_kv_memory_find(c, base, 0);
    oc_kv_client_unlock(c);
    if (memory->announced == 0) {
        r = oc_error_set(&err, OC_E_UNAVAILABLE, "cannot write to the manager");
    } else {
        struct orbitkv_feed *feed = malloc(sizeof *feed);

        if (feed != NULL) {
            *feed = (struct orbitkv_feed){ns, memory};
            *ret = feed;
            return ORBITKV_OK;
        }
        r = oc_error_set(&err, OC_E_EXHAUSTED, "out of memory for a feed");
    }
    orbitkv_memory_free(c, base);
    return oc_kv_public_error(r, &err, ret_err);
}

void orbitkv_feed_close(struct orbitkv_feed *feed) {
    if (feed != NULL) {
        orbitkv_memory_free(feed->ns->client, feed->memory->shm.base);
        free(feed);
    }
}

int oc_kv_feed_check(const struct orbitkv_feed *feed, struct oc_error *err) {
    struct orbitkv_client *c = feed->ns->client;
    struct oc_kv_removals *removals = (void *)feed->memory->shm.base;

    if (c->link != NULL) {
        oc_kv_client_check(c, c->link);
    }
    if (c->link == NULL || c->link->serial != feed->memory->announced) {
        return oc_error_set(err, OC_E_UNAVAILABLE,
                            "the feed has ended with its connection to the manager");
    }
    if (atomic_load(&removals->overflowed) != 0) {
        return oc_error_set(err, OC_E_UNAVAILABLE,
                            "the feed has ended, because %u bytes of removals were not read",
                            OC_KV_REMOVALS_BYTES);
    }
    return 0;
}

int orbitkv_feed_read(struct orbitkv_feed *feed, void *buffer, size_t capacity, size_t *ret_bytes,
                      struct orbitkv_error *ret_err) {
    struct oc_error err;
    int r;

    if (buffer == NULL || capacity <= ORBITKV_MAX_HASH_BYTES) {
        r = oc_error_set(&err, OC_E_INVALID, "the buffer must have more than %d bytes",
                         ORBITKV_MAX_HASH_BYTES);
        return oc_kv_public_error(r, &err, ret_err);
    }
    oc_kv_client_lock(feed->ns->client);
    r = oc_kv_feed_check(feed, &err);
    if (r == 0) {
        *ret_bytes = oc_kv_removals_read((void *)feed->memory->shm.base, buffer, capacity);
    }
    oc_kv_client_unlock(feed->ns->client);
    return oc_kv_public_error(r, &err, ret_err);
}
