/* The updates of one key wait in a lane of their worker. Those at its front form a batch, which
 * shares one read and one write, so a busy key costs less per update than an idle one. Only a
 * failed condition is retried: after any other failure the write may have taken effect. */
#include "object/op/update.h"

#include <stdlib.h>

#include "base/hash.h"
#include "base/rng.h"
#include "object/op/rewrite.h"
#include "object/op/service.h"

#define BUCKETS       1024u
#define BATCH_CHANGES 1024u /* unless its first update has more */
/* An update that reads or writes a longer value forms a batch of its own. */
#define SHARED_BYTES  ((size_t)8 << 10)
#define PIECE_BYTES   ((size_t)256 << 10) /* given to a put at once */
#define SLICE_NS      (5 * OC_NS_PER_MS)  /* of applying, before other work goes first */
#define CLOCK_CHANGES 64u                 /* between two looks at the clock */
#define QUICK_RETRIES 2u
#define BACKOFF_MS    2u                 /* at most, after those */
#define BUSY_NS       (2 * OC_NS_PER_MS) /* see pause_ms */

static const char aborted_text[] = "the key is too busy; nothing was changed: try again";

struct bucket {
    struct oc_list lanes;
    uint64_t local_hash, local_ns; /* of the last batch that wrote a key of this node */
};

struct oc_updates {
    uint64_t seed;
    struct oc_rng rng;
    struct bucket buckets[BUCKETS];
};

enum lane_state {
    LANE_WAITING, /* for the timer, with an empty batch */
    LANE_READING,
    LANE_APPLYING,
    LANE_WRITING,
    LANE_ENDING, /* the batch's callbacks run */
};

/* How an attempt knows the key. */
enum basis {
    BASIS_READ,
    BASIS_NONE, /* it replaces the key, so its write has no condition */
    BASIS_PEEK, /* from the index, possibly uncommitted: only a successful write confirms it */
};

struct oc_update_lane {
    struct oc_list link; /* first: oc_svc_free_later */
    struct oc_svc_worker *w;
    struct oc_list batch, queue;
    struct oc_timer timer;
    enum lane_state state;
    unsigned lost; /* races in a row */
    bool local;    /* the last read found the key on this node */
    uint64_t hash;

    /* Of this attempt: */
    enum basis basis;
    struct oc_op get, write;
    struct oc_key_state read, changed;
    uint64_t now_ms, read_max_bytes, received;
    uint64_t absence;         /* as read, if the leader watches one */
    uint8_t *into;            /* where the value is read to; NULL: it is not needed */
    struct oc_list *applying; /* in the batch */
    uint32_t applied, cursor; /* of that update */
    struct oc_span unwritten;

    size_t key_len;
    uint8_t key[];
};

static struct oc_update *update_at(struct oc_list *link) {
    return OC_CONTAINER(link, struct oc_update, link);
}

static struct oc_update *leader(const struct oc_update_lane *l) {
    return update_at(l->batch.next);
}

static struct oc_span key_of(const struct oc_update_lane *l) {
    return oc_span(l->key, l->key_len);
}

static bool watches_absence(const struct oc_update *u) {
    return u->condition == OC_IF_VERSION && oc_is_absence(u->if_version);
}

static struct bucket *bucket_of(const struct oc_svc_worker *w, uint64_t hash) {
    return &w->updates->buckets[hash % BUCKETS];
}

static uint64_t mono_ns(const struct oc_update_lane *l) {
    return oc_loop_now(l->w->loop).mono_ns;
}

static struct oc_op_result failure(int code, const char *text) {
    return (struct oc_op_result){.code = code, .text = oc_span_str(text)};
}

/* ---- the end of an attempt ---- */

static void stop_attempt(struct oc_update_lane *l, enum lane_state state) {
    oc_op_cancel(&l->get);
    oc_op_cancel(&l->write);
    oc_timer_stop(&l->timer);
    l->unwritten = OC_SPAN_EMPTY;
    l->state = state;
}

/* Moves the updates after `last` back to the front of the queue. */
static void cut_batch(struct oc_update_lane *l, const struct oc_list *last) {
    while (l->batch.prev != last) {
        struct oc_update *u = update_at(l->batch.prev);

        oc_list_remove(&u->link);
        oc_list_push_front(&l->queue, &u->link);
        u->in_batch = false;
    }
}

static void end_update(struct oc_update *u, struct oc_op_result result) {
    oc_list_remove(&u->link);
    u->lane = NULL;
    if (result.code == 0 && u->code == OC_E_PRECONDITION) {
        result = failure(u->code, "the key has changed");
    } else if (result.code == 0 && u->code != 0) {
        bool too_long = oc_update_is_too_long(u);

        result =
            failure(u->code, too_long ? "a write returns an old value of at most 16 MiB, and a "
                                        "transaction one of 64 MiB: use GET first"
                                      : oc_svc_no_memory);
    }
    u->source->end(u, &result);
}

static void close_lane(struct oc_update_lane *l) {
    stop_attempt(l, LANE_ENDING);
    oc_list_remove(&l->link);
    cut_batch(l, &l->batch);
    while (!oc_list_empty(&l->queue)) { /* only if the timer could not be started */
        end_update(update_at(l->queue.next), failure(OC_E_EXHAUSTED, oc_svc_no_memory));
    }
    oc_svc_free_later(l->w, &l->link);
}

static void continue_in(struct oc_update_lane *l, uint64_t delay_ms) {
    if (oc_timer_start(&l->timer, delay_ms, 0) != 0) {
        close_lane(l);
    }
}

static void start_over(struct oc_update_lane *l, uint64_t delay_ms) {
    stop_attempt(l, LANE_WAITING);
    cut_batch(l, &l->batch);
    if (oc_list_empty(&l->queue)) {
        close_lane(l);
    } else {
        continue_in(l, delay_ms);
    }
}

static void end_batch(struct oc_update_lane *l, struct oc_op_result result) {
    stop_attempt(l, LANE_ENDING);
    while (!oc_list_empty(&l->batch)) {
        end_update(leader(l), result);
    }
    l->lost = 0;
    start_over(l, 0);
}

static void retry(struct oc_update_lane *l) {
    uint64_t delay_ms = 0;

    if (++l->lost > QUICK_RETRIES) {
        delay_ms = oc_rng_below(&l->w->updates->rng, BACKOFF_MS + 1);
    }
    start_over(l, delay_ms);
}

/* ---- the write ---- */

struct oc_op_meta oc_update_meta(struct oc_lifetime lifetime) {
    switch (lifetime.kind) {
    case OC_LIFETIME_FOR:
        return (struct oc_op_meta){.ttl_ms = (uint64_t)lifetime.ms};
    case OC_LIFETIME_UNTIL:
        return (struct oc_op_meta){.expires_at_ms = (uint64_t)lifetime.ms};
    case OC_LIFETIME_NEVER:
        return (struct oc_op_meta){.never_expires = true};
    default:
        return (struct oc_op_meta){.expires_at_ms = (uint64_t)lifetime.ms, .default_expiry = true};
    }
}

static void init_op(struct oc_update_lane *l, struct oc_op *op, const struct oc_op_sink *sink) {
    oc_op_init_child(op, leader(l)->parent, sink);
    op->client = (struct oc_op_client){0}; /* the lane takes what it reads */
    if (l->batch.next != l->batch.prev) {  /* it may outlive the leader and its connection */
        op->waiting = NULL;
        op->deadline_ns = UINT64_MAX;
    }
}

static void on_written(struct oc_op *write, const struct oc_op_result *result) {
    struct oc_update_lane *l = OC_CONTAINER(write, struct oc_update_lane, write);

    if (result->code == OC_E_PRECONDITION || result->code == OC_E_NOT_FOUND) {
        retry(l);
        return;
    }
    if (result->code == 0 && l->local) {
        bucket_of(l->w, l->hash)->local_hash = l->hash;
        bucket_of(l->w, l->hash)->local_ns = mono_ns(l);
    }
    end_batch(l, *result);
}

/* The value of a shared batch fits in one piece, so its update may leave after the first call. */
static void write_value(struct oc_update_lane *l) {
    bool go_on = true;

    while (go_on && l->unwritten.len > 0) {
        struct oc_span rest = l->unwritten;
        size_t n = rest.len < PIECE_BYTES ? rest.len : PIECE_BYTES;

        l->unwritten = oc_span_part(rest, n, rest.len - n);
        go_on = oc_op_write(&l->write, oc_span(rest.p, n), rest.len - n);
    }
    if (l->unwritten.len == 0) {
        oc_op_finish(&l->write, NULL);
    }
}

static void on_writable(struct oc_op *write) {
    struct oc_update_lane *l = OC_CONTAINER(write, struct oc_update_lane, write);

    if (l->unwritten.len > 0) {
        continue_in(l, 0);
    }
}

/* A batch that begins with a plain delete has learned only that the key exists, so it need not race
 * with puts. */
static enum oc_op_if write_condition(const struct oc_update_lane *l, enum oc_key_write kind) {
    const struct oc_update *u = leader(l);

    if (l->basis == BASIS_NONE) {
        return OC_IF_ALWAYS;
    }
    if (l->read.version == 0) {
        return l->absence != 0 ? OC_IF_VERSION : OC_IF_ABSENT;
    }
    if (kind == OC_KEY_PUT && u->needs.replaced && !u->needs.inspects &&
        u->condition == OC_IF_ALWAYS) {
        return OC_IF_PRESENT;
    }
    return OC_IF_VERSION;
}

static void start_write(struct oc_update_lane *l, enum oc_key_write kind) {
    static const struct oc_op_sink sink = {.writable = on_writable, .end = on_written};
    struct oc_update *u = leader(l);
    struct oc_op_meta meta = {0};

    if (kind != OC_KEY_DELETE) {
        meta = oc_update_meta(l->changed.lifetime);
    }
    meta.condition = write_condition(l, kind);
    if (meta.condition == OC_IF_VERSION) {
        meta.if_version = l->absence != 0 ? l->absence : l->read.version;
    }
    l->state = LANE_WRITING;
    init_op(l, &l->write, &sink);
    if (kind == OC_KEY_DELETE) {
        u->ops->del(&l->write, key_of(l), &meta);
    } else if (kind == OC_KEY_SET_TTL && u->store == NULL) {
        u->ops->set_ttl(&l->write, key_of(l), &meta);
    } else if (kind == OC_KEY_SET_TTL) {
        meta.size_hint = l->read.value.len;
        oc_op_rewrite(&l->write, u->store, u->ops, key_of(l), &meta);
    } else if (u->upload != NULL) {
        oc_op_finish(u->upload, &meta);
    } else {
        l->unwritten = l->changed.value;
        meta.size_hint = l->unwritten.len;
        u->ops->put(&l->write, key_of(l), &meta);
        write_value(l);
    }
}

/* This node's store still has an upload whose condition has failed. */
bool oc_update_upload_keep(struct oc_update *u, bool unmet) {
    if (unmet) {
        retry(u->lane);
    }
    return unmet;
}

void oc_update_upload_end(struct oc_update *u, const struct oc_op_result *result) {
    struct oc_op_result told = *result;

    if (result->code == OC_E_PRECONDITION) {
        told =
            failure(OC_E_ABORTED, "the key was written meanwhile; nothing was changed: try again");
    }
    if (u->in_batch) {
        end_batch(u->lane, told);
    } else {
        oc_update_done(u);
        u->source->end(u, &told);
    }
}

/* ---- applying ---- */

static uint64_t read_max_bytes(const struct oc_update *u) {
    if (watches_absence(u)) {
        return 0;
    }
    return u->needs.get ? u->get_max_bytes : u->needs.read_bytes;
}

/* For the update's copy of the old value. NULL: there is no room. */
static uint8_t *reserve_copy(struct oc_update *u, size_t len) {
    if (len <= sizeof u->short_copy) {
        return u->short_copy;
    }
    if (len > u->copy_bytes) {
        uint8_t *copy = u->source->charge(u, len - u->copy_bytes) ? malloc(len) : NULL;

        if (copy == NULL) {
            return NULL;
        }
        free(u->copy);
        u->copy = copy;
        u->copy_bytes = len;
    }
    return u->copy;
}

/* Gives an update the key as those before it have left it. Not 0: its changes are left out. */
static int admit(struct oc_update_lane *l, struct oc_update *u) {
    const struct oc_op_meta condition = {.condition = u->condition, .if_version = u->if_version};
    struct oc_span value = l->changed.value;

    u->key = l->changed;
    u->key.value.p = NULL;
    u->now_ms = l->now_ms;
    if (!oc_op_meets(&condition, l->absence != 0 ? l->absence : u->key.version)) {
        return OC_E_PRECONDITION;
    }
    if (value.len > read_max_bytes(u)) {
        return u->needs.get ? OC_E_EXHAUSTED : 0;
    }
    uint8_t *copy = reserve_copy(u, value.len);

    if (copy == NULL) {
        return OC_E_EXHAUSTED;
    }
    if (value.len > 0 && copy != value.p) {
        memcpy(copy, value.p, value.len);
    }
    u->key.value.p = copy;
    return 0;
}

/* False: its time slice is over. */
static bool apply_batch(struct oc_update_lane *l) {
    uint64_t until_ns = oc_mono_ns() + SLICE_NS;

    for (unsigned steps = 0; l->applying != &l->batch; l->applying = l->applying->next) {
        struct oc_update *u = update_at(l->applying);

        if (l->applied == 0) {
            u->code = admit(l, u);
        }
        while (u->code == 0 && l->applied < u->needs.count) {
            struct oc_change change;

            u->source->next(u, &l->cursor, &change);
            /* The source gets the result when it applies the change again. */
            (void)oc_change_apply(&change, &l->changed, l->now_ms, u->room);
            l->applied++;
            if (++steps % CLOCK_CHANGES == 0 && oc_mono_ns() >= until_ns) {
                return false;
            }
        }
        l->applied = l->cursor = 0;
    }
    return true;
}

static void apply(struct oc_update_lane *l) {
    if (!apply_batch(l)) {
        continue_in(l, 0);
        return;
    }
    enum oc_key_write kind = oc_change_write(&l->read, &l->changed);

    if (kind != OC_KEY_UNCHANGED) {
        start_write(l, kind);
    } else if (l->basis == BASIS_PEEK) {
        l->local = false; /* so the next attempt reads */
        start_over(l, 0);
    } else {
        end_batch(l, (struct oc_op_result){.version = l->read.version});
    }
}

static void start_applying(struct oc_update_lane *l, enum basis basis) {
    l->state = LANE_APPLYING;
    l->basis = basis;
    l->changed = l->read;
    l->now_ms = oc_objects_time_ms(l->w->svc->cfg.objects);
    l->applying = l->batch.next;
    l->applied = l->cursor = 0;
    apply(l);
}

/* ---- the read ---- */

static void on_found(struct oc_op *get, const struct oc_op_value *value) {
    struct oc_update_lane *l = OC_CONTAINER(get, struct oc_update_lane, get);

    if (oc_is_absence(value->version)) {
        l->absence = value->version;
        return;
    }
    l->local = value->seq != 0;
    if (value->version == 0) {
        end_batch(l, failure(OC_E_UNIMPLEMENTED,
                             "a Go node owns this key: it has no conditional writes"));
        return;
    }
    if (!l->local && leader(l)->store != NULL) {
        end_batch(l, failure(OC_E_UNAVAILABLE, oc_op_moved_text));
        return;
    }
    if (value->len > SHARED_BYTES && value->len <= l->read_max_bytes) {
        cut_batch(l, l->batch.next);
        l->read_max_bytes = read_max_bytes(leader(l));
    }
    if (value->len <= l->read_max_bytes) {
        l->into = reserve_copy(leader(l), value->len);
        if (l->into == NULL) {
            cut_batch(l, l->batch.next);
            end_batch(l, failure(OC_E_EXHAUSTED, oc_svc_no_memory));
            return;
        }
    }
    l->read.version = value->version;
    l->read.value = (struct oc_span){l->into, value->len};
    l->read.lifetime = oc_lifetime_stored(value->expires_at_ms, value->default_expiry);
}

static bool on_data(struct oc_op *get, const struct oc_op_data *data) {
    struct oc_update_lane *l = OC_CONTAINER(get, struct oc_update_lane, get);

    for (unsigned i = 0; i < data->count && l->into != NULL; i++) {
        uint64_t at = l->received;

        l->received += data->slices[i].len;
        if (l->received <= l->read.value.len) {
            memcpy(l->into + at, data->slices[i].p, data->slices[i].len);
        }
    }
    return true;
}

static void on_read(struct oc_op *get, const struct oc_op_result *result) {
    struct oc_update_lane *l = OC_CONTAINER(get, struct oc_update_lane, get);

    if (result->code == OC_E_NOT_FOUND && watches_absence(leader(l))) {
        l->absence = oc_op_absence(l->w, key_of(l));
    }
    if (result->code != 0 && (result->code != OC_E_NOT_FOUND || l->read.version != 0)) {
        end_batch(l, *result);
    } else if (l->into != NULL && l->received != l->read.value.len) {
        end_batch(l,
                  failure(OC_E_DATA_LOSS, "the key's owner sent another length than it announced"));
    } else {
        start_applying(l, BASIS_READ);
    }
}

/* A read waits until what it found is replicated, and by then a busy key has another version. So
 * after a lost race, the owner takes the version from its index. False: the key must be read. */
static bool peek(struct oc_update_lane *l) {
    struct oc_object obj;

    if (l->lost % 2 == 0 || !l->local || leader(l)->store == NULL ||
        oc_objects_peek(l->w->svc->cfg.objects, key_of(l), &obj) != 0 ||
        obj.kind != OC_OBJECT_VALUE) {
        return false;
    }
    l->read.version = obj.version;
    l->read.value.len = obj.len;
    l->read.lifetime = oc_lifetime_stored(oc_expiry_ms(obj.expires_at_s, obj.expiry_detail),
                                          obj.expiry_detail == OC_EXPIRY_DEFAULT);
    return true;
}

static void start_read(struct oc_update_lane *l) {
    static const struct oc_op_sink sink = {.found = on_found, .data = on_data, .end = on_read};
    const struct oc_op_read read = {.stat = l->read_max_bytes == 0,
                                    .watch = watches_absence(leader(l)),
                                    .quiet = leader(l)->store != NULL,
                                    .want = {.details = true, .end = (int64_t)l->read_max_bytes}};

    l->state = LANE_READING;
    l->into = NULL;
    l->received = 0;
    init_op(l, &l->get, &sink);
    l->get.want_version = true;
    leader(l)->ops->get(&l->get, key_of(l), &read);
}

/* ---- the start of an attempt ---- */

static bool is_shareable(const struct oc_update *u) {
    return u->upload == NULL && !u->own_version && !watches_absence(u) &&
           u->needs.put_bytes <= SHARED_BYTES;
}

/* One write must be routed and checked in the same way for both. */
static bool may_share(const struct oc_update *a, const struct oc_update *b) {
    return is_shareable(a) && is_shareable(b) && a->ops == b->ops && a->store == b->store &&
           a->parent->forwarded == b->parent->forwarded && a->parent->hops == b->parent->hops &&
           a->parent->sender.key == b->parent->sender.key &&
           a->parent->sender.epoch == b->parent->sender.epoch;
}

static void take_batch(struct oc_update_lane *l) {
    uint64_t changes = 0;

    l->read_max_bytes = 0;
    while (!oc_list_empty(&l->queue)) {
        struct oc_update *u = update_at(l->queue.next);

        changes += u->needs.count;
        if (!oc_list_empty(&l->batch) && (changes > BATCH_CHANGES || !may_share(leader(l), u))) {
            break;
        }
        oc_list_remove(&u->link);
        oc_list_push_back(&l->batch, &u->link);
        u->in_batch = true;
        if (read_max_bytes(u) > l->read_max_bytes) {
            l->read_max_bytes = read_max_bytes(u);
        }
    }
}

/* The owner's updates of a busy key take part in the pause of races.h. */
static uint64_t pause_ms(const struct oc_update_lane *l) {
    const struct bucket *bucket = bucket_of(l->w, l->hash);

    if (l->w->svc->cluster && bucket->local_hash == l->hash &&
        mono_ns(l) - bucket->local_ns < BUSY_NS) {
        return oc_races_pause_ms(&l->w->svc->races, mono_ns(l));
    }
    return 0;
}

/* It may be the write of another update, which would wait for it forever in the same lane. */
static bool skips_queue(const struct oc_update *u) {
    return u->store != NULL && u->condition == OC_IF_VERSION;
}

static void attempt(struct oc_update_lane *l) {
    struct oc_update *first = update_at(l->queue.next);
    uint64_t delay_ms = skips_queue(first) ? 0 : pause_ms(l);

    if (delay_ms > 0) {
        continue_in(l, delay_ms);
        return;
    }
    take_batch(l);
    l->read = (struct oc_key_state){0};
    l->absence = 0;
    if (mono_ns(l) >= first->give_up_ns) {
        cut_batch(l, l->batch.next);
        end_batch(l, failure(OC_E_ABORTED, aborted_text));
    } else if (first->needs.blind && first->condition == OC_IF_ALWAYS) {
        start_applying(l, BASIS_NONE);
    } else if (peek(l)) {
        start_applying(l, BASIS_PEEK);
    } else {
        start_read(l);
    }
}

static void on_timer(struct oc_timer *timer) {
    struct oc_update_lane *l = OC_CONTAINER(timer, struct oc_update_lane, timer);

    if (l->state == LANE_WAITING) {
        attempt(l);
    } else if (l->state == LANE_APPLYING) {
        apply(l);
    } else if (l->unwritten.len > 0) {
        write_value(l);
    }
}

/* ---- lanes ---- */

static struct oc_update_lane *find_lane(const struct oc_svc_worker *w, struct oc_span key,
                                        uint64_t hash) {
    oc_list_each (link, &bucket_of(w, hash)->lanes) {
        struct oc_update_lane *l = OC_CONTAINER(link, struct oc_update_lane, link);

        if (l->hash == hash && oc_span_equal(key_of(l), key)) {
            return l;
        }
    }
    return NULL;
}

bool oc_update_is_busy(const struct oc_svc_worker *w, struct oc_span key) {
    return find_lane(w, key, oc_hash_seeded(key, w->updates->seed)) != NULL;
}

void oc_update_start(struct oc_update *u, struct oc_span key) {
    struct oc_svc_worker *w = u->parent->w;
    uint64_t hash = oc_hash_seeded(key, w->updates->seed);

    oc_list_init(&u->link);
    u->give_up_ns = oc_loop_now(w->loop).mono_ns + OC_UPDATE_GIVE_UP_NS;
    u->lane = skips_queue(u) ? NULL : find_lane(w, key, hash);
    if (u->lane != NULL) {
        oc_list_push_back(&u->lane->queue, &u->link);
        return;
    }
    struct oc_update_lane *l = malloc(sizeof *l + key.len);

    if (l == NULL) {
        end_update(u, failure(OC_E_EXHAUSTED, oc_svc_no_memory));
        return;
    }
    *l = (struct oc_update_lane){.w = w, .hash = hash, .key_len = key.len};
    memcpy(l->key, key.p, key.len);
    oc_list_init(&l->link);
    oc_list_init(&l->batch);
    oc_list_init(&l->queue);
    oc_timer_init(&l->timer, w->loop, on_timer);
    if (!skips_queue(u)) {
        oc_list_push_back(&bucket_of(w, hash)->lanes, &l->link);
    }
    u->lane = l;
    oc_list_push_back(&l->queue, &u->link);
    attempt(l);
}

static void leave_lane(struct oc_update *u) {
    struct oc_update_lane *l = OC_TAKE(u->lane);

    oc_list_remove(&u->link);
    if (l->state == LANE_ENDING) {
        return;
    }
    /* Until the write, an attempt uses the memory of its updates. From then on it must not be
     * repeated for the others. */
    if (oc_list_empty(&l->batch) || (u->in_batch && l->state != LANE_WRITING)) {
        start_over(l, 0);
    }
}

void oc_update_done(struct oc_update *u) {
    if (u->lane != NULL) {
        leave_lane(u);
    }
    free(OC_TAKE(u->copy));
    u->copy_bytes = 0;
}

struct oc_updates *oc_updates_new(void) {
    struct oc_updates *updates = calloc(1, sizeof *updates);

    if (updates == NULL) {
        return NULL;
    }
    updates->seed = oc_random_seed();
    oc_rng_init(&updates->rng, oc_random_seed());
    for (size_t i = 0; i < BUCKETS; i++) {
        oc_list_init(&updates->buckets[i].lanes);
    }
    return updates;
}

void oc_updates_free(struct oc_updates *updates) {
    for (size_t i = 0; updates != NULL && i < BUCKETS; i++) {
        OC_CHECK(oc_list_empty(&updates->buckets[i].lanes));
    }
    free(updates);
}
