/* The keys of a transaction. Each use of a key is a step, and several steps on one key form a
 * group, which runs as one update. Each step is then applied again at its own turn, to what the
 * update read, which gives its reply. So no results are kept, and replies wait for the client like
 * any others.
 *
 * A group takes effect at the place of its last write, so that a flag or an unlock at the end does
 * not overtake the other keys. Its first reply is due earlier, so updates run ahead of the replies.
 * A key that is used once needs a group only if it is passed in that way, or is watched. */
#include <stdlib.h>

#include "base/hash.h"
#include "base/minmax.h"
#include "object/resp/commands.h"

#define NONE          UINT32_MAX
#define DISSOLVED     (UINT32_MAX - 1)
#define AHEAD_MAX     256u /* updates in progress, and steps that run before they are due */
#define FIRST_SLOTS   16u
#define AHEAD_PART    4u /* of -receive-memory, for results whose replies are not due */
#define OLD_VALUE_MAX ((uint64_t)64 << 20)

/* What a step is the first of. */
enum opens { OPENS_NOTHING, OPENS_COMMAND, OPENS_PART };

struct key_step {
    uint32_t at, count; /* its arguments in the queue */
    uint32_t next;      /* in its group */
    uint32_t group;
    uint32_t hash;
    uint8_t command, db, opens;
    bool superseded : 1; /* a later step has the same key */
    bool written : 1;    /* this or an earlier step can change the key */
    bool spans_list : 1; /* SCAN, KEYS or DBSIZE is between two of those steps */
};

struct group {
    struct oc_change_needs needs;
    uint32_t first;
    uint32_t place; /* the last step that writes the value, else the expiry, else the first */
    bool writes_value;
    uint32_t last_reader; /* no later step needs the old value's bytes */
    struct oc_resp_run *run;
};

/* A group, from the start of its update to its last reply. */
struct oc_resp_run {
    struct oc_update update;
    struct oc_resp_conn *conn;
    uint32_t first;
    int code;    /* OC_AGAIN until it has ended */
    char *error; /* the reply after a failure; NULL without memory */
    size_t held, value_held;
    uint8_t room[];
};

static struct key_step *step_at(const struct oc_resp_transaction *t, uint32_t index) {
    return (struct key_step *)t->steps.data + index;
}

static bool has_group(const struct key_step *s) {
    return s->group != NONE && s->group != DISSOLVED;
}

static uint32_t step_count(const struct oc_resp_transaction *t) {
    return (uint32_t)(t->steps.len / sizeof(struct key_step));
}

static struct group *group_at(const struct oc_resp_transaction *t, uint32_t index) {
    return (struct group *)t->groups.data + index;
}

static uint32_t group_count(const struct oc_resp_transaction *t) {
    return (uint32_t)(t->groups.len / sizeof(struct group));
}

static struct oc_resp_change parse(const struct oc_resp_transaction *t, uint32_t index) {
    const struct key_step *s = step_at(t, index);
    struct oc_resp_args args = {t->queue.data + s->at, s->count};
    struct oc_resp_change asked;

    /* It was valid when it was queued, and at the time 0 nothing more overflows. */
    OC_CHECK(oc_resp_change_parse(s->command, args, 0, &asked, NULL) == 0);
    return asked;
}

/* ---- queueing ---- */

/* The slot with the last step on this key, or an empty one. */
static uint32_t *find_slot(const struct oc_resp_transaction *t, uint32_t hash, struct oc_span key) {
    uint32_t *slots = (uint32_t *)t->slots.data;
    size_t mask = t->slots.len / sizeof *slots - 1, i = hash & mask;

    for (; slots[i] != NONE; i = (i + 1) & mask) {
        const struct key_step *s = step_at(t, slots[i]);

        if (s->hash == hash && s->db == t->db && oc_span_equal(parse(t, slots[i]).key, key)) {
            break;
        }
    }
    return &slots[i];
}

/* Keeps the table at most half full. */
static bool reserve_slot(struct oc_resp_conn *c) {
    struct oc_resp_transaction *t = &c->transaction;
    size_t count = t->slots.len / sizeof(uint32_t);

    if (step_count(t) < count / 2) {
        return true;
    }
    count = count == 0 ? FIRST_SLOTS : 2 * count;
    t->slots.len = 0;
    if (!oc_resp_conn_reserve(c, &t->slots, count * sizeof(uint32_t))) {
        return false;
    }
    t->slots.len = count * sizeof(uint32_t);
    uint32_t *slots = memset(t->slots.data, 0xff, t->slots.len);

    for (uint32_t index = 0; index < step_count(t); index++) {
        size_t i = step_at(t, index)->hash & (count - 1);

        if (step_at(t, index)->superseded) {
            continue;
        }
        while (slots[i] != NONE) {
            i = (i + 1) & (count - 1);
        }
        slots[i] = index;
    }
    return true;
}

static void join(struct oc_resp_conn *c, uint32_t group, uint32_t index,
                 const struct oc_change *change) {
    struct group *g = group_at(&c->transaction, group);
    struct oc_change_needs own = {0};

    step_at(&c->transaction, index)->group = group;
    oc_change_needs_add(&g->needs, change);
    oc_change_needs_add(&own, change);
    if (own.get || own.read_bytes > 0) {
        g->last_reader = index;
    }
    if (oc_change_writes_value(change, oc_objects_time_ms(c->svc->cfg.objects))) {
        g->place = index;
        g->writes_value = true;
    } else if (change->action == OC_CHANGE_EXPIRE && !g->writes_value) {
        g->place = index;
    }
}

/* `first` may be NONE. */
static bool add_group(struct oc_resp_conn *c, uint32_t first) {
    struct oc_resp_transaction *t = &c->transaction;
    uint32_t group = group_count(t);

    if (!oc_resp_conn_reserve(c, &t->groups, sizeof(struct group))) {
        return false;
    }
    t->groups.len += sizeof(struct group);
    *group_at(t, group) = (struct group){.first = first, .place = first};
    if (first != NONE) {
        struct oc_resp_change asked = parse(t, first);

        join(c, group, first, &asked.change);
    }
    return true;
}

/* False: the key is written, and a key listing splits its steps, so they are not one update. */
static bool follow(struct oc_resp_transaction *t, uint32_t before, uint32_t index) {
    struct key_step *earlier = step_at(t, before);
    struct key_step *s = step_at(t, index);

    earlier->superseded = true;
    s->written = s->written || earlier->written;
    s->spans_list = earlier->spans_list || before < t->after_list;
    return !(s->written && s->spans_list);
}

int oc_resp_groups_add(struct oc_resp_conn *c, struct oc_resp_args args,
                       const struct oc_resp_change *asked) {
    struct oc_resp_transaction *t = &c->transaction;
    uint32_t hash = (uint32_t)oc_hash_seeded(asked->key, c->w->server->hash_seed);
    uint32_t index = step_count(t);

    if (!reserve_slot(c) || !oc_resp_conn_reserve(c, &t->steps, sizeof(struct key_step))) {
        return OC_E_EXHAUSTED;
    }
    uint32_t *slot = find_slot(t, hash, asked->key);
    uint32_t before = *slot;

    *slot = index;
    t->steps.len += sizeof(struct key_step);
    *step_at(t, index) = (struct key_step){.at = (uint32_t)(args.p - t->queue.data),
                                           .count = args.left,
                                           .next = NONE,
                                           .group = NONE,
                                           .hash = hash,
                                           .command = (uint8_t)c->command,
                                           .db = (uint8_t)t->db};
    step_at(t, index)->written =
        asked->change.action != OC_CHANGE_READ && asked->change.action != OC_CHANGE_READ_END;
    if (index == t->part_start) {
        step_at(t, index)->opens = OPENS_PART;
    } else if (t->last_command != t->count) {
        step_at(t, index)->opens = OPENS_COMMAND;
    }
    t->last_command = t->count;
    if (before != NONE && !follow(t, before, index)) {
        return OC_E_UNIMPLEMENTED;
    }
    if (before == NONE || before < t->part_start) {
        return 0;
    }
    if (step_at(t, before)->group == NONE && !add_group(c, before)) {
        return OC_E_EXHAUSTED;
    }
    step_at(t, before)->next = index;
    join(c, step_at(t, before)->group, index, &asked->change);
    return 0;
}

void oc_resp_groups_split(struct oc_resp_conn *c, bool lists) {
    c->transaction.part_start = step_count(&c->transaction);
    if (lists) {
        c->transaction.after_list = c->transaction.part_start;
    }
}

void oc_resp_groups_announce(struct oc_resp_conn *c) {
    const struct oc_resp_transaction *t = &c->transaction;

    if (step_count(t) < 2 || atomic_load(&c->svc->load) != OC_SVC_LOADED) {
        return;
    }
    for (uint32_t i = 0; i < oc_min(step_count(t), AHEAD_MAX); i++) {
        struct oc_resp_change asked = parse(t, i);
        enum oc_change_action action = asked.change.action;

        /* A write that does not happen must put no value in doubt. */
        if (action == OC_CHANGE_READ || action == OC_CHANGE_READ_END || asked.change.only != 0) {
            continue;
        }
        struct oc_span name = oc_resp_key_encode(step_at(t, i)->db, asked.key, c->w->name_room);

        if (!oc_objects_expect_write(c->svc->cfg.objects, name)) {
            return;
        }
    }
}

/* ---- a group's update ---- */

static struct oc_resp_run *run_of(struct oc_update *u) {
    return OC_CONTAINER(u, struct oc_resp_run, update);
}

static void next_change(struct oc_update *u, uint32_t *cursor, struct oc_change *ret) {
    const struct oc_resp_transaction *t = &run_of(u)->conn->transaction;
    uint32_t index = *cursor == 0 ? run_of(u)->first : *cursor;

    *ret = parse(t, index).change;
    *cursor = step_at(t, index)->next;
}

static bool charge(struct oc_update *u, size_t bytes) {
    return oc_resp_hold(run_of(u)->conn, &run_of(u)->value_held, bytes);
}

/* A Go node owns the key, or its value is too long to hold. Nothing has changed, and a single step
 * can run as a plain command. */
static bool must_run_alone(const struct oc_resp_run *run) {
    if (run->update.needs.count != 1) {
        return false;
    }
    return run->code == OC_E_UNIMPLEMENTED ||
           (run->code == OC_E_EXHAUSTED && oc_update_is_too_long(&run->update));
}

static void on_updated(struct oc_update *u, const struct oc_op_result *result) {
    struct oc_resp_run *run = run_of(u);
    struct oc_resp_transaction *t = &run->conn->transaction;
    char line[OC_RESP_ERROR_BYTES];

    run->code = result->code;
    if (result->code != 0) {
        oc_resp_format_failure(line, "ERR", result);
        if (oc_resp_hold(run->conn, &run->held, strlen(line))) {
            run->error = strdup(line);
        }
    }
    if (must_run_alone(run)) {
        t->unpassable =
            (uint32_t)oc_max(t->unpassable, group_at(t, step_at(t, run->first)->group)->place);
    }
    t->running--;
    oc_resp_conn_dirty(run->conn);
}

static const char *error_of(const struct oc_resp_run *run) {
    return run->error != NULL ? run->error : "ERR UNAVAILABLE: the update has failed";
}

static void close_for_memory(struct oc_resp_conn *c) {
    oc_resp_count_close(c, OC_SVC_RESP_MEMORY);
    c->out.failed = true;
}

/* False: the connection is closed. */
static bool add_run(struct oc_resp_conn *c, struct group *g) {
    static const struct oc_update_source source = {
        .next = next_change, .charge = charge, .end = on_updated};
    struct oc_resp_transaction *t = &c->transaction;
    size_t held = 0, bytes = sizeof *g->run + g->needs.room_bytes;
    struct oc_resp_run *run = NULL;

    if (oc_resp_hold(c, &held, bytes)) {
        run = malloc(bytes);
    }
    if (run == NULL) {
        close_for_memory(c);
        return false;
    }
    oc_resp_op_init(c, &t->parent, NULL);
    *run = (struct oc_resp_run){.conn = c, .first = g->first, .held = held};
    run->update = (struct oc_update){.source = &source,
                                     .parent = &t->parent,
                                     .ops = c->svc->ops,
                                     .needs = g->needs,
                                     .get_max_bytes = OLD_VALUE_MAX,
                                     .room = run->room};
    if (c->watch.state == OC_RESP_WATCH_SET) {
        run->update.condition = OC_IF_VERSION;
        run->update.if_version = c->watch.version != 0 ? c->watch.version : c->watch.absence;
    }
    g->run = run;
    g->run->code = OC_AGAIN;
    t->running++;
    return true;
}

static void start_run(struct oc_resp_conn *c, struct group *g, struct oc_span name) {
    if (add_run(c, g)) {
        oc_update_start(&g->run->update, name);
    }
}

/* Its update would have to pass other keys, whose replies cannot be held meanwhile. */
static void refuse_run(struct oc_resp_conn *c, struct group *g) {
    static const char text[] = "the commands on this key did not run, because the replies between "
                               "them are too large to hold: put them next to each other";

    if (add_run(c, g)) {
        on_updated(&g->run->update,
                   &(struct oc_op_result){.code = OC_E_EXHAUSTED, .text = oc_span_str(text)});
    }
}

static void drop_value(struct oc_resp_run *run) {
    oc_update_done(&run->update);
    oc_resp_release(run->conn, &run->value_held);
}

static void run_free(struct oc_resp_run *run) {
    if (run != NULL) {
        drop_value(run);
        oc_resp_release(run->conn, &run->held);
        free(run->error);
        free(run);
    }
}

int oc_resp_groups_run_watched(struct oc_resp_conn *c, const char **ret_error) {
    struct oc_resp_transaction *t = &c->transaction;

    if (group_count(t) == 0 && !add_group(c, step_count(t) > 0 ? 0 : NONE)) {
        *ret_error = OC_RESP_NO_MEMORY;
        return OC_E_EXHAUSTED;
    }
    struct group *g = group_at(t, 0);

    OC_CHECK(group_count(t) == 1 && g->needs.count == step_count(t));
    if (g->run == NULL) {
        start_run(c, g, oc_buf_span(&c->watch.name));
    }
    if (g->run == NULL) {
        return OC_AGAIN;
    }
    *ret_error = error_of(g->run);
    return g->run->code;
}

/* ---- the order of updates ---- */

/* The keys of one command run concurrently, and so do all on a node that has to stop in time. */
static bool may_overlap(const struct oc_resp_conn *c, const struct key_step *s) {
    return s->opens == OPENS_NOTHING || (s->opens == OPENS_COMMAND && c->w->draining);
}

static bool is_busy(const struct oc_resp_conn *c) {
    return c->transaction.running > 0 || c->first != NULL;
}

/* Before its result is needed. */
static bool may_run_early(const struct oc_resp_conn *c, const struct key_step *s) {
    if (!may_overlap(c, s) || oc_resp_memory_short(c->w->server)) {
        return false;
    }
    return c->w->draining || (has_group(s) && !group_at(&c->transaction, s->group)->needs.get);
}

/* Whether the next update must wait for the replies before it: it would overtake a step that runs
 * alone, or too many results are held. A node that stops keeps no order. */
static bool is_blocked(const struct oc_resp_conn *c) {
    const struct oc_resp_transaction *t = &c->transaction;
    uint32_t group = step_at(t, t->ahead)->group;

    if (c->w->draining) {
        return false;
    }
    if (group == DISSOLVED || (t->step < t->unpassable && t->unpassable < t->ahead)) {
        return true;
    }
    return group != step_at(t, t->step)->group && c->held > c->w->server->memory.limit / AHEAD_PART;
}

/* Starts updates in order, as far as it can without waiting. Those up to the step `due` are needed.
 */
static void run_ahead(struct oc_resp_conn *c, uint32_t due) {
    struct oc_resp_transaction *t = &c->transaction;

    if (t->ahead < t->step) {
        t->ahead = t->step;
    }
    for (; t->ahead < step_count(t) && t->ahead < due + AHEAD_MAX; t->ahead++) {
        const struct key_step *s = step_at(t, t->ahead);

        if ((t->ahead > due && !may_run_early(c, s)) || (is_busy(c) && !may_overlap(c, s))) {
            return;
        }
        if (t->running == AHEAD_MAX || is_blocked(c) || c->barrier != NULL || c->out.failed ||
            oc_resp_must_yield(c)) {
            return;
        }
        if (s->group == NONE && !c->w->draining && !add_group(c, t->ahead)) {
            close_for_memory(c);
        }
        if (!has_group(s)) {
            continue;
        }
        struct group *g = group_at(t, s->group);

        if (g->place == t->ahead && g->run == NULL) {
            if (g->needs.get && t->running > 0 && !c->w->draining) {
                return; /* the size of each value must be known before the next is read */
            }
            start_run(c, g, oc_resp_key_encode(s->db, parse(t, t->ahead).key, c->w->name_room));
        }
    }
}

/* ---- replies ---- */

/* Its only step runs as a plain command. */
static void dissolve(struct oc_resp_conn *c, struct group *g) {
    step_at(&c->transaction, g->first)->group = DISSOLVED;
    run_free(OC_TAKE(g->run));
}

static enum oc_resp_outcome answer(struct oc_resp_conn *c, struct group *g,
                                   const struct oc_resp_change *asked, bool last) {
    struct oc_resp_transaction *t = &c->transaction;

    if (!oc_resp_may_start(c) || (asked->change.get && !oc_resp_may_copy_value(c))) {
        return OC_RESP_WAITS;
    }
    struct oc_resp_request *rq = oc_resp_request_new(c, oc_resp_reply_kind(asked->form), NULL);

    if (rq == NULL) {
        return OC_RESP_WAITS;
    }
    rq->last = last;
    if (g->run->code == 0) {
        oc_resp_answer(rq, asked, &g->run->update);
    } else {
        oc_resp_reject(rq, g->run->code, error_of(g->run));
    }
    if (step_at(t, t->step)->next == NONE) {
        run_free(OC_TAKE(g->run));
    } else if (t->step == g->last_reader) {
        drop_value(g->run);
    }
    return OC_RESP_SERVED;
}

enum oc_resp_outcome oc_resp_groups_step(struct oc_resp_conn *c, struct oc_resp_args args,
                                         bool last) {
    struct oc_resp_transaction *t = &c->transaction;
    size_t at = (size_t)(args.p - t->queue.data);

    while (t->step < step_count(t) && step_at(t, t->step)->at < at) {
        t->step++;
    }
    if (t->step == step_count(t) || step_at(t, t->step)->at != at ||
        !has_group(step_at(t, t->step))) {
        return OC_RESP_PASSED;
    }
    run_ahead(c, group_at(t, step_at(t, t->step)->group)->place); /* which may move the groups */
    struct group *g = group_at(t, step_at(t, t->step)->group);
    struct oc_resp_change asked = parse(t, t->step);

    if (!c->yielded && !c->out.failed && g->run == NULL && !is_busy(c) && is_blocked(c)) {
        if (g->needs.count == 1) {
            dissolve(c, g);
            return OC_RESP_PASSED;
        }
        refuse_run(c, g);
    }
    if (c->yielded || g->run == NULL || g->run->code == OC_AGAIN) {
        return OC_RESP_WAITS;
    }
    if (must_run_alone(g->run)) {
        dissolve(c, g);
        return OC_RESP_PASSED;
    }
    return answer(c, g, &asked, last);
}

/* ---- the end ---- */

void oc_resp_groups_cancel(struct oc_resp_conn *c) {
    const struct oc_resp_transaction *t = &c->transaction;

    for (uint32_t i = 0; t->running > 0 && i < group_count(t); i++) {
        if (group_at(t, i)->run != NULL && group_at(t, i)->run->code == OC_AGAIN) {
            drop_value(group_at(t, i)->run);
        }
    }
}

void oc_resp_groups_done(struct oc_resp_conn *c) {
    struct oc_resp_transaction *t = &c->transaction;

    for (uint32_t i = 0; i < group_count(t); i++) {
        run_free(group_at(t, i)->run);
    }
    oc_buf_done(&t->groups);
    oc_buf_done(&t->steps);
    oc_buf_done(&t->slots);
}
