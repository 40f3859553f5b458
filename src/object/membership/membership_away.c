/* Absences. While a node is away others own its ranges, and what it has stored may have been
 * overwritten there. So before it becomes ACTIVE again it takes the newest version that it has
 * given (what is stored later is newer), has that written down beside the token file, and gives it
 * out: values up to it are from before the absence.
 *
 * A start is no absence when the others never stopped routing to us: our entry is ACTIVE and fresh
 * in their ring, the file says that we were ACTIVE within the heartbeat timeout, and the store is
 * loaded, so that JOINING is not shown. A running node notices that it was away when it could not
 * say for longer than the timeout that it lives, when others declared it LEFT, and when the network
 * was cut in two: nodes that it did not hear of for longer than the timeout are back, and have not
 * started anew. For them it was silent, and they owned its ranges. That takes two of them, or one
 * when nobody else was left: a single node among many that comes back was away itself, as a rule
 * without being asked anything, and must not make all others forget what they have.
 *
 * Without others nothing can have been overwritten: the absence counts only once a node appears
 * that was in the ring before our return.
 *
 * A cut that cannot be written down must not be undone by a crash: then the file is removed, so
 * that the next start is an absence whatever speaks against it. A node that starts, and can neither
 * write nor remove the file, is not ACTIVE before one of them works. */
#include "base/plant.h"
#include "object/membership/membership_int.h"

#define FILE_EVERY_NS (15 * OC_NS_PER_S) /* and at least four times in a heartbeat timeout */
#define RETRY_NS      (10 * OC_NS_PER_S)
#define HELD_RETRY_NS OC_NS_PER_S /* nobody is served until it works */
#define TOGETHER_S    15          /* within which gossip tells of all nodes of a part */

static int64_t timeout_s(const struct oc_membership *m) {
    return m->ring.limits.heartbeat_timeout_s;
}

/* ---- the file ---- */

static void file_run(struct oc_job *job) {
    struct oc_away_job *j = OC_CONTAINER(job, struct oc_away_job, job);

    if (j->returning) {
        j->newest = j->m->cfg.newest == NULL ? 0 : j->m->cfg.newest(j->m->cfg.arg);
        if (j->counts) {
            j->file.stale_before = j->newest;
        }
    }
    j->result = oc_presence_save(j->m->cfg.disk, &j->file, &j->err);
    j->removed = j->result != 0 && j->cuts && oc_presence_remove(j->m->cfg.disk) == 0;
}

static void tell(struct oc_membership *m, uint64_t version) {
    if (m->cfg.stale != NULL) {
        m->cfg.stale(m->cfg.arg, version);
    }
}

/* What is stored up to the cut may be old from now on. */
static void cut(struct oc_membership *m) {
    struct oc_away *a = &m->away;

    a->pending = false;
    a->file.stale_before = a->cut;
    tell(m, OC_PLANT(AWAY_UNCOUNTED) ? 0 : a->cut);
    if (a->cut == 0) {
        return; /* nothing was ever stored here */
    }
    /* A node that stood still notices twice: it was silent, and then so was everybody else. */
    uint64_t now_ns = oc_membership_now(m).mono_ns;
    if (m->stats.absences > 0 && now_ns < a->counted_ns + (uint64_t)timeout_s(m) * OC_NS_PER_S) {
        return;
    }
    a->counted_ns = now_ns;
    m->stats.absences++;
    oc_membership_event(m, false,
                        m->cfg.options.catches_up
                            ? "rejoined after downtime"
                            : "rejoined: values stored before the downtime may be stale",
                        OC_SPAN_EMPTY, "");
}

static const char held_text[] = "cannot write or remove coordinator/presence; staying JOINING, "
                                "because a crash could bring back stale values";

static void file_done(struct oc_job *job) {
    struct oc_away_job *j = OC_CONTAINER(job, struct oc_away_job, job);
    struct oc_membership *m = j->m;
    struct oc_away *a = &m->away;
    struct oc_now now = oc_membership_now(m);

    a->job_runs = false;
    if (j->result != 0) {
        m->stats.file_failures++;
        a->due_ns = now.mono_ns + RETRY_NS;
        if (!a->failed) {
            oc_membership_event(m, true, j->err.msg, OC_SPAN_EMPTY, "");
        }
    }
    a->failed = j->result != 0; /* told once */
    a->written_before = j->result == 0 ? j->file.stale_before : a->written_before;
    if (!j->returning) {
        return;
    }
    if (j->result != 0 && !j->removed && m->life.phase != OC_LIFE_ACTIVE && !m->leaving) {
        a->returning = true; /* again: who is not ACTIVE has been given nothing meanwhile */
        a->due_ns = now.mono_ns + HELD_RETRY_NS;
        if (!a->held) {
            a->held = true;
            oc_membership_event(m, true, held_text, OC_SPAN_EMPTY, "");
        }
        return;
    }
    a->held = false;
    a->cut = j->newest;
    a->returned_s = oc_now_s(now);
    if (j->counts) {
        cut(m);
    } else {
        a->pending = true;
        tell(m, a->file.stale_before);
    }
    if (!m->ended) {
        uint32_t fx = m->leaving ? 0 : oc_lifecycle_ready(&m->life, &m->ring, now);

        oc_membership_settle(m, fx);
    }
}

/* ---- others ---- */

static bool is_self(const struct oc_membership *m, const struct oc_ring_node *n) {
    return oc_span_equal(n->id, m->life.cfg.id);
}

/* Is, or was lately, anybody else in the ring who came by then? */
static bool others_by(const struct oc_membership *m, int64_t since_s) {
    for (uint32_t i = 0; i < m->ring.count; i++) {
        const struct oc_ring_node *n = m->ring.nodes[i];

        if (!is_self(m, n) && n->registered_s <= since_s) { /* 0: unknown */
            return true;
        }
    }
    return false;
}

static void submit(struct oc_membership *m, uint64_t now_ns) {
    struct oc_away *a = &m->away;
    struct oc_away_job *j = &a->job;
    uint64_t every = m->cfg.options.heartbeat_timeout_ms * OC_NS_PER_MS / 4;

    a->file.others = a->file.others || m->others_expected || others_by(m, INT64_MAX); /* stays so */
    if (m->life.phase == OC_LIFE_ACTIVE) {
        a->file.last_active_s = oc_now_s(oc_membership_now(m));
    }
    *j = (struct oc_away_job){.job = {.run = file_run, .done = file_done},
                              .m = m,
                              .returning = a->returning,
                              .counts = a->returning && a->file.others,
                              .cuts = a->returning || a->file.stale_before != a->written_before,
                              .file = a->file};
    a->job_runs = oc_movers_submit(m->movers, m->loop, &j->job) == 0;
    a->returning = a->returning && !a->job_runs; /* from now on another absence may begin */
    a->due_ns = now_ns + (every < FILE_EVERY_NS ? every : FILE_EVERY_NS);
}

/* ---- when ---- */

void oc_away_begin(struct oc_membership *m) {
    struct oc_away *a = &m->away;
    struct oc_error why = {0};

    if (oc_presence_load(m->cfg.disk, &a->file, &a->file_there, &why) != 0) {
        oc_membership_event(m, true, why.msg, OC_SPAN_EMPTY, "");
    }
    a->written_before = a->file.stale_before;
}

bool oc_away_start(struct oc_membership *m) {
    const struct oc_ring_node *n = oc_ring_find(&m->ring, m->life.cfg.id);
    struct oc_away *a = &m->away;
    int64_t now_s = oc_now_s(oc_membership_now(m));
    int64_t ago_s = now_s - a->file.last_active_s;

    /* The ring that we have so far may lack our last entry, and our clock may be slower now. */
    if (-ago_s <= OC_RING_CLOCK_TOLERANCE_S) {
        m->life.told_s = a->file.last_active_s;
    }
    a->returning = !m->marked_ready || !oc_join_admitted(m) || !a->file_there || n == NULL ||
                   n->state != OC_RING_ACTIVE ||
                   !oc_ring_fresh(&m->ring, n, oc_membership_now(m)) || ago_s < 0 ||
                   ago_s > timeout_s(m);
    if (!a->returning) {
        tell(m, a->file.stale_before);
    }
    return !a->returning || OC_PLANT(AWAY_HASTY);
}

/* ACTIVE for ourselves: others owned our ranges all the same. */
void oc_away_happened(struct oc_membership *m) {
    if (m->life.phase == OC_LIFE_ACTIVE) {
        m->away.returning = true;
    }
}

uint32_t oc_away_check_disk(struct oc_membership *m) {
    struct oc_now now = oc_membership_now(m);

    if (m->life.phase == OC_LIFE_ACTIVE && atomic_load(&m->held)) {
        oc_away_happened(m);
        return oc_lifecycle_withdraw(&m->life, &m->ring, now);
    }
    if (m->life.phase != OC_LIFE_ACTIVE || !atomic_load(&m->unwritable) ||
        !oc_ring_other_active(&m->ring, m->life.cfg.id, now)) {
        return 0;
    }
    oc_away_happened(m);
    oc_membership_event(m, true, "leaving the ring until the disk is writable again", OC_SPAN_EMPTY,
                        "");
    return oc_lifecycle_withdraw(&m->life, &m->ring, now);
}

void oc_away_silent(struct oc_membership *m) {
    if (oc_now_s(oc_membership_now(m)) - m->life.told_s > timeout_s(m)) {
        oc_away_happened(m);
    }
}

void oc_away_merged(struct oc_membership *m) {
    const struct oc_ring_node *n = oc_ring_find(&m->ring, m->life.cfg.id);

    if (n != NULL && n->state == OC_RING_LEFT) {
        oc_away_happened(m);
    }
}

/* It ran all the while that we did not hear of it: nodes of our kind begin a life with the second
 * of their start as their incarnation. Of others nothing is known, so they have. Until swim has
 * found it, it may still be an earlier life that it tells of. */
static bool lived_on(const struct oc_membership *m, const struct oc_ring_node *n) {
    const struct oc_swim_member *member = oc_swim_find(m->swim, n->id);

    return member != NULL && member->state == OC_ML_S_ALIVE &&
           (int64_t)member->incarnation <= n->back_s - timeout_s(m);
}

void oc_away_meet(struct oc_membership *m) {
    const struct oc_ring_node *own = oc_ring_find(&m->ring, m->life.cfg.id);
    struct oc_away *a = &m->away;
    int64_t now_s = oc_now_s(oc_membership_now(m));
    uint32_t fresh = 0, back = 0;
    bool was_alone = false;

    if (m->life.phase != OC_LIFE_ACTIVE) {
        a->met_s = now_s;
        return;
    }
    for (uint32_t i = 0; i < m->ring.count; i++) {
        const struct oc_ring_node *n = m->ring.nodes[i];

        if (n == own || n->state == OC_RING_LEFT ||
            !oc_ring_fresh(&m->ring, n, oc_membership_now(m))) {
            continue;
        }
        fresh++;
        if (n->back_s > a->met_s && n->back_s > now_s - TOGETHER_S && lived_on(m, n)) {
            back++;
            was_alone = was_alone || n->back_s <= a->alone_s + 2; /* looked at each second */
        }
    }
    a->alone_s = fresh == 0 ? now_s : a->alone_s;
    if (back > 1 || was_alone) {
        a->met_s = now_s + TOGETHER_S; /* the others of them */
        oc_away_happened(m);
    }
}

void oc_away_step(struct oc_membership *m) {
    struct oc_away *a = &m->away;
    uint64_t now_ns = oc_membership_now(m).mono_ns;

    if (m->life.phase == OC_LIFE_LEFT && m->life.told_s > a->file.last_active_s && !a->returning &&
        !a->job_runs) {
        a->file.last_active_s = m->life.told_s; /* the next run must begin after the tombstone */
        submit(m, now_ns);
    }
    if (m->life.phase == OC_LIFE_IDLE || !m->marked_ready || m->leaving || !oc_join_admitted(m) ||
        (m->life.phase != OC_LIFE_ACTIVE &&
         (atomic_load(&m->unwritable) || atomic_load(&m->held)))) {
        return;
    }
    if (a->pending && (m->others_expected || others_by(m, a->returned_s))) {
        cut(m);
        a->due_ns = now_ns;
    }
    bool due = a->returning ? !a->held || now_ns >= a->due_ns
                            : m->life.phase == OC_LIFE_ACTIVE && now_ns >= a->due_ns;
    if (due && !a->job_runs) {
        submit(m, now_ns);
    }
}
