/* A node's way into its cluster: the identity file, the wait for peers, and what becomes of a data
 * directory that was another node's. The rules are in core/ring/identity.h. */
#include "base/hash.h"
#include "object/membership/membership_int.h"

#include <stdio.h>

#define JOIN_TIMEOUT_MS 30000u
#define FIRST_START_MS  10000u
/* An earlier release recorded no members. Without seeds the node can only wait to be called, and
 * peers call their seeds every 30 to 60 s. */
#define UPGRADE_MS 65000u
#define RETRY_NS   (5 * OC_NS_PER_S)
#define WARNING_NS (60 * OC_NS_PER_S)
/* Members are forgotten without an event, so the file is refreshed now and then. */
#define REFRESH_NS (600 * OC_NS_PER_S)

static uint64_t seeds_hash(const struct oc_membership *m) {
    uint64_t sum = 0;

    for (size_t i = 0; i < m->seed_count; i++) {
        sum += oc_hash_key(oc_span_str(m->seeds[i]));
    }
    return sum;
}

static bool is_recorded(const struct oc_membership *m) {
    return oc_span_equal(m->join.file.node, oc_span_str(m->cfg.options.node_id));
}

static void tell_discard(const struct oc_membership *m) {
    if (m->cfg.discard != NULL && m->join.file.discard_before != OC_DISCARD_PENDING) {
        m->cfg.discard(m->cfg.arg, m->join.file.discard_before);
    }
}

void oc_join_load(struct oc_membership *m) {
    struct oc_join *j = &m->join;
    struct oc_error why = {0};

    if (oc_identity_load(m->cfg.disk, &j->text, &j->file, &why) != 0) {
        oc_membership_event(m, true, why.msg, OC_SPAN_EMPTY, "");
    }
    /* With another id or other seeds the node may be meant for another cluster, so it calls none
     * of its former peers. A renamed node without seeds keeps its cluster's id, and waits for the
     * members that have it as their seed. */
    bool renamed_seed = !is_recorded(m) && m->seed_count == 0 && j->file.peer_count > 0;

    if (!is_recorded(m) || (m->seed_count > 0 && j->file.seeds != seeds_hash(m))) {
        j->file.cluster = renamed_seed ? j->file.cluster : 0;
        j->file.peer_count = 0;
    }
    /* Replication corrects it, should the directory have lost its member table. */
    j->home = m->cfg.options.replicates ? j->file.home : 0;
    atomic_store(&m->home, j->home);
    j->upgraded = renamed_seed || (j->file.node.len == 0 && m->away.file.others);
    tell_discard(m);
}

void oc_join_configure(struct oc_membership *m, struct oc_swim_config *swim) {
    struct oc_join *j = &m->join;
    uint64_t ms = m->cfg.options.join_timeout_ms;

    if (ms == 0) {
        ms = j->upgraded && m->seed_count == 0 ? UPGRADE_MS
             : m->file_count == 0              ? FIRST_START_MS
                                               : JOIN_TIMEOUT_MS;
    }
    swim->join_timeout_ns = ms * OC_NS_PER_MS;
    swim->cluster = j->file.cluster != 0 ? j->file.cluster : oc_rng_next(&m->rng) | 1;
    swim->home = j->home;
    swim->label = oc_span_str(m->cfg.options.gossip_label);
    j->deadline_ns = oc_membership_now(m).mono_ns + swim->join_timeout_ns;
    j->timeout_ns = swim->join_timeout_ns;
    j->warning_ns = j->deadline_ns;
}

void oc_join_recall(struct oc_membership *m) {
    const struct oc_identity *file = &m->join.file;
    struct oc_host_addr addrs[OC_SWIM_PEERS_MAX];

    oc_swim_recall(m->swim, file->peers, file->peer_count);
    m->join.expected_peers = !oc_swim_found_most(m->swim);
    for (uint32_t i = 0; i < file->peer_count; i++) {
        const struct oc_swim_addr *a = &file->peers[i].addr;

        addrs[i] = (struct oc_host_addr){.len = a->len, .port = a->port};
        memcpy(addrs[i].ip, a->ip, a->len);
    }
    if (file->peer_count > 0) {
        (void)oc_membership_locate(m, addrs, file->peer_count, 0); /* no entry yet: no effects */
    }
}

/* ---- the wait ---- */

bool oc_join_expects_peers(const struct oc_membership *m) {
    return m->others_expected || !oc_swim_found_most(m->swim);
}

static bool found_cluster(const struct oc_membership *m) {
    return !m->join.ring_outdated &&
           oc_identity_found_cluster(&m->ring, m->swim, m->life.cfg.id, oc_membership_now(m));
}

void oc_join_check_seeds(struct oc_membership *m) {
    struct oc_join *j = &m->join;
    bool has_members = j->expected_peers || oc_swim_live(m->swim) > 1;

    if (!has_members || m->others_expected || m->cfg.options.seeds_complete || j->warned_of_seeds) {
        return;
    }
    j->warned_of_seeds = true;
    oc_membership_event(m, true,
                        "-seeds names no other node: with a new disk, this node would serve as a "
                        "cluster of its own, and reads would return old values (add other members "
                        "to -seeds)",
                        OC_SPAN_EMPTY, "");
}

void oc_join_seeds_found(struct oc_membership *m) {
    struct oc_join *j = &m->join;
    bool listed = m->sought_count == OC_LOOKUP_ADDRS_MAX; /* ours may have been cut off */

    if (!m->cfg.options.seeds_complete) {
        return;
    }
    for (size_t i = 0; i < m->sought_count; i++) {
        listed = listed || oc_swim_addr_same(&m->sought[i], &m->own);
    }
    if (listed && !j->listed) {
        j->deadline_ns = oc_membership_now(m).mono_ns + j->timeout_ns;
    }
    j->listed = listed;
}

static bool has_answered(const struct oc_join *j, const struct oc_swim_addr *addr) {
    for (size_t i = 0; i < OC_ARRAY_LEN(j->answered) && i < j->answered_count; i++) {
        if (oc_swim_addr_same(&j->answered[i], addr)) {
            return true;
        }
    }
    return false;
}

void oc_join_answered(struct oc_membership *m, const struct oc_swim_addr *to, int result) {
    struct oc_join *j = &m->join;
    uint64_t now_ns = oc_membership_now(m).mono_ns;
    char addr[OC_SWIM_ADDR_TEXT_MAX];

    if (result == 0 && !oc_swim_knows(m->swim, to) && !has_answered(j, to)) {
        j->answered[j->answered_count++ % OC_ARRAY_LEN(j->answered)] = *to;
    }
    if (result == OC_E_PERMISSION) {
        j->foreign = *to;
    } else if (oc_swim_addr_same(&j->foreign, to)) {
        j->foreign.len = 0;
    }
    if (result == OC_E_PERMISSION && now_ns >= j->foreign_warning_ns) {
        j->foreign_warning_ns = now_ns + WARNING_NS;
        (void)oc_swim_addr_format(addr, to);
        oc_membership_event(m, true,
                            "refusing a node of another cluster; correct -seeds, or empty the data "
                            "directory of the node that is to move",
                            OC_SPAN_EMPTY, addr);
    }
}

/* A name may have addresses of both families, and its node listen on only one. */
static bool is_sought_family(const struct oc_membership *m, const struct oc_swim_addr *addr) {
    return addr->len == m->own.len || !m->sought_own_family;
}

static bool do_seeds_run(const struct oc_membership *m) {
    for (size_t i = 0; i < m->resolved_count; i++) {
        if (is_sought_family(m, &m->sought[i]) && !oc_swim_is_live_at(m->swim, &m->sought[i])) {
            return false;
        }
    }
    return true;
}

/* Not one that answers at an address which gossip does not list, as after a move or behind NAT. */
static const struct oc_swim_addr *find_dead_seed(const struct oc_membership *m) {
    for (size_t i = 0; i < m->resolved_count; i++) {
        if (oc_swim_knows(m->swim, &m->sought[i]) && !oc_swim_is_live_at(m->swim, &m->sought[i])) {
            return &m->sought[i];
        }
    }
    return NULL;
}

static void name_silent_seed(const struct oc_swim_addr *seed, char *ret_why, size_t size) {
    char addr[OC_SWIM_ADDR_TEXT_MAX];

    (void)oc_swim_addr_format(addr, seed);
    (void)snprintf(ret_why, size, "waiting for the seed %s: it does not answer", addr);
}

/* Whether the seeds keep this node from founding a cluster, and why. */
static bool awaits_seeds(struct oc_membership *m, char *ret_why, size_t size) {
    for (; m->sought_count > 0; m->sought_count--) {
        const struct oc_swim_addr *last = &m->sought[m->sought_count - 1];

        if (is_sought_family(m, last) && !oc_swim_knows(m->swim, last) &&
            !has_answered(&m->join, last)) {
            break;
        }
    }
    if (m->seed_count == 0) {
        return false;
    }
    if (m->unresolved != NULL) {
        (void)snprintf(ret_why, size, "waiting for the seed %.110s: it does not resolve",
                       m->unresolved);
    } else if (m->sought_count > 0) {
        name_silent_seed(&m->sought[m->sought_count - 1], ret_why, size);
    } else if (m->resolved_count == 0) {
        (void)snprintf(ret_why, size, "waiting for the name server to resolve -seeds");
    } else if (m->cfg.options.seeds_complete && !m->join.listed) {
        (void)snprintf(ret_why, size, "waiting for -seeds to resolve to this node's address");
    } else {
        return false;
    }
    return true;
}

void oc_join_review_seeds(struct oc_membership *m) {
    struct oc_join *j = &m->join;
    bool founds = atomic_load(&m->held) && j->home == 0;
    char *why = m->stats.awaited;
    char addr[OC_SWIM_ADDR_TEXT_MAX];

    m->stats.found_seeds = !awaits_seeds(m, why, sizeof m->stats.awaited);
    const struct oc_swim_addr *dead = founds && m->stats.found_seeds ? find_dead_seed(m) : NULL;

    m->stats.seeds_run = founds && m->stats.found_seeds && do_seeds_run(m);
    m->stats.has_dead_seed = dead != NULL;
    if (j->foreign.len > 0 && (j->state == OC_JOIN_WAITING || founds)) {
        (void)oc_swim_addr_format(addr, &j->foreign);
        (void)snprintf(why, sizeof m->stats.awaited,
                       "waiting for %s: it belongs to another cluster; correct -seeds", addr);
    } else if (dead != NULL) {
        name_silent_seed(dead, why, sizeof m->stats.awaited);
    } else if (!founds || m->stats.found_seeds) {
        why[0] = 0;
    }
}

void oc_join_follow_home(struct oc_membership *m) {
    struct oc_join *j = &m->join;
    uint64_t home = atomic_load(&m->home);

    if (home != j->home) {
        j->home = home;
        j->changed = true;
        oc_swim_set_home(m->swim, home);
        oc_join_save(m); /* A stop may come before the next tick, and saves nothing. */
    }
}

void oc_join_tick(struct oc_membership *m) {
    uint64_t now_ns = oc_membership_now(m).mono_ns;

    /* Gossip asks only about once a minute, and a node with a new disk waits for all its seeds. */
    if (atomic_load(&m->held) && (!m->stats.found_seeds || m->stats.has_dead_seed)) {
        oc_membership_look(m);
    }
    if (m->stats.awaited[0] != 0 && m->join.foreign.len == 0 && now_ns >= m->join.seed_warning_ns) {
        m->join.seed_warning_ns = now_ns + WARNING_NS;
        oc_membership_event(m, true, m->stats.awaited, OC_SPAN_EMPTY, "");
    }
    if (m->seed_count == 0) {
        oc_join_check_seeds(m);
    }
}

/* A node with addresses of both families gossips from only one of them. */
static const struct oc_swim_addr *find_missing_seed(const struct oc_membership *m) {
    for (size_t i = 0; i < m->sought_count; i++) {
        if (m->sought[i].len == m->own.len && !oc_swim_knows(m->swim, &m->sought[i])) {
            return &m->sought[i];
        }
    }
    return NULL;
}

static void warn_of_wait(struct oc_membership *m, const struct oc_swim_addr *missing) {
    char addr[OC_SWIM_ADDR_TEXT_MAX] = "";
    const char *what = "not ready: waiting for the other nodes in -seeds";

    if (!m->join.listed) {
        what = "not ready: waiting for -seeds to resolve to this node's address";
        (void)oc_swim_addr_format(addr, &m->own);
    } else if (missing != NULL) {
        (void)oc_swim_addr_format(addr, missing);
    }
    oc_membership_event(m, true, what, OC_SPAN_EMPTY, addr);
}

static void wait_for_complete_seeds(struct oc_membership *m) {
    struct oc_join *j = &m->join;
    struct oc_now now = oc_membership_now(m);
    const struct oc_swim_addr *missing = find_missing_seed(m);
    const struct oc_seed_facts facts = {
        .listed = j->listed,
        .found_listed = m->resolved_count > 0 && m->unresolved == NULL && missing == NULL,
        .alone = !oc_swim_joined(m->swim) && oc_swim_live(m->swim) <= 1,
        .found_cluster = found_cluster(m),
        .found_active = oc_ring_other_active(&m->ring, m->life.cfg.id, now),
        .was_member = j->file.peer_count > 0 || j->upgraded,
        .expected_peers = j->expected_peers,
        .timed_out = now.mono_ns >= j->deadline_ns,
    };

    if (oc_identity_may_start(&facts)) {
        j->state = facts.timed_out && !facts.found_cluster ? OC_JOIN_TIMED_OUT : OC_JOIN_DONE;
        return;
    }
    /* Gossip asks only about once a minute after it has found anybody. */
    if (now.mono_ns >= j->look_ns) {
        j->look_ns = now.mono_ns + OC_NS_PER_S;
        oc_membership_look(m);
    }
    if (now.mono_ns >= j->warning_ns) {
        j->warning_ns = now.mono_ns + WARNING_NS;
        warn_of_wait(m, missing);
    }
}

bool oc_join_step(struct oc_membership *m) {
    struct oc_join *j = &m->join;
    uint64_t now_ns = oc_membership_now(m).mono_ns;
    bool expects = oc_join_expects_peers(m) || j->upgraded || oc_swim_joined(m->swim);

    oc_swim_set_unattached(m->swim, !oc_join_expects_peers(m));
    if (j->state != OC_JOIN_WAITING) {
        return true;
    }
    if (m->cfg.options.seeds_complete) {
        wait_for_complete_seeds(m);
    } else if (expects ? found_cluster(m) : j->file.peer_count == 0 || now_ns >= m->start_life_ns) {
        /* Members that had left may be back: they get a moment to answer. */
        j->state = OC_JOIN_DONE;
    } else if (now_ns >= j->deadline_ns) {
        j->state = expects ? OC_JOIN_TIMED_OUT : OC_JOIN_DONE;
    }
    if (j->state == OC_JOIN_TIMED_OUT) {
        oc_membership_event(
            m, true,
            m->cfg.options.replicates
                ? "the cluster was not found within -join-timeout: this node stays "
                  "unready until it has a majority"
                : "the cluster was not found within -join-timeout: starting without it",
            OC_SPAN_EMPTY, "");
    }
    return j->state != OC_JOIN_WAITING;
}

bool oc_join_has_twin(struct oc_membership *m) {
    static const char refusal[] = "another process has this -node-id; stop one of them, or give "
                                  "this one an id and a data directory of its own";
    uint64_t now_ns = oc_membership_now(m).mono_ns;
    char text[OC_SWIM_ADDR_TEXT_MAX];
    struct oc_swim_addr addr;
    enum oc_swim_twin twin = oc_swim_twin(m->swim, &addr);

    /* The silence of the other process may be a partition, in which its vote would count twice. */
    m->join.is_copy =
        m->join.is_copy || (twin == OC_SWIM_TWIN_ALIVE && m->join.file.peer_count > 0);
    if (m->join.is_copy) {
        twin = OC_SWIM_TWIN_ALIVE;
    }
    m->stats.refusal = twin == OC_SWIM_TWIN_ALIVE ? refusal : NULL;
    if (twin == OC_SWIM_TWIN_ALIVE && now_ns >= m->join.twin_warning_ns) {
        m->join.twin_warning_ns = now_ns + WARNING_NS;
        (void)oc_swim_addr_format(text, &addr);
        oc_membership_event(m, true, refusal, m->life.cfg.id, text);
    }
    return twin != OC_SWIM_TWIN_NONE;
}

bool oc_join_owns_directory(const struct oc_membership *m) {
    return is_recorded(m) || (m->join.file.node.len == 0 && m->file_count == 0);
}

void oc_join_check_origin(struct oc_membership *m) {
    struct oc_join *j = &m->join;
    struct oc_now now = oc_membership_now(m);
    const struct oc_ring_node *original = NULL;
    const struct oc_origin_facts facts = {.self = m->life.cfg.id,
                                          .recorded = j->file.node,
                                          .tokens = m->file_tokens,
                                          .token_count = m->file_count,
                                          .last_active_s = m->away.file.last_active_s,
                                          .ring_known = j->state == OC_JOIN_DONE};
    enum oc_origin origin = oc_identity_origin(&m->ring, &facts, now, &original);
    struct oc_span name = original != NULL ? original->id : facts.recorded;

    if (origin == OC_ORIGIN_COPY) {
        oc_membership_event(m, true,
                            "the data directory is a copy of another node's: discarding its tokens "
                            "and values",
                            name, "");
        m->file_count = 0;
        j->file.discard_before = OC_DISCARD_PENDING;
    } else if (origin == OC_ORIGIN_RENAMED) {
        oc_membership_event(m, true,
                            "the data directory was used with another -node-id: keeping its tokens "
                            "and values",
                            name, "");
        (void)oc_ring_forget(&m->ring, name, now); /* it may have left already */
    }
    j->file.node = m->life.cfg.id;
    j->changed = true;
}

bool oc_join_admitted(const struct oc_membership *m) {
    return m->join.state != OC_JOIN_WAITING && m->join.file.discard_before != OC_DISCARD_PENDING;
}

/* ---- the file ---- */

static void save_run(struct oc_job *job) {
    struct oc_identity_job *s = OC_CONTAINER(job, struct oc_identity_job, job);
    const struct oc_membership_config *cfg = &s->m->cfg;

    if (s->loaded && s->file.discard_before == OC_DISCARD_PENDING) {
        s->file.discard_before = cfg->newest == NULL ? 0 : cfg->newest(cfg->arg);
    }
    s->result = oc_identity_save(cfg->disk, &s->file, &s->err);
}

static void save_done(struct oc_job *job) {
    struct oc_identity_job *s = OC_CONTAINER(job, struct oc_identity_job, job);
    struct oc_membership *m = s->m;
    struct oc_join *j = &m->join;

    j->job_runs = false;
    if (s->result != 0 && !j->failed) {
        oc_membership_event(m, true, s->err.msg, OC_SPAN_EMPTY, "");
    }
    j->failed = s->result != 0;
    j->due_ns = oc_membership_now(m).mono_ns + (j->failed ? RETRY_NS : REFRESH_NS);
    if (!j->failed) {
        j->file.cluster = s->file.cluster;
        j->file.discard_before = s->file.discard_before;
        tell_discard(m);
    }
    oc_membership_settle(m, 0);
}

void oc_join_save(struct oc_membership *m) {
    struct oc_join *j = &m->join;
    struct oc_identity_job *s = &j->job;
    bool changed = j->changed || j->file.cluster != oc_swim_cluster(m->swim) ||
                   (m->marked_ready && j->file.discard_before == OC_DISCARD_PENDING);

    if (m->life.phase == OC_LIFE_IDLE || m->leaving || j->job_runs ||
        ((!changed || j->failed) && oc_membership_now(m).mono_ns < j->due_ns)) {
        return;
    }
    s->job = (struct oc_job){.run = save_run, .done = save_done};
    s->m = m;
    s->loaded = m->marked_ready;
    s->file = (struct oc_identity){.node = m->life.cfg.id,
                                   .cluster = oc_swim_cluster(m->swim),
                                   .home = j->home,
                                   .seeds = seeds_hash(m),
                                   .discard_before = j->file.discard_before};
    s->file.peer_count = oc_swim_peers(m->swim, s->file.peers);
    for (uint32_t i = 0; i < s->file.peer_count; i++) {
        struct oc_span *name = &s->file.peers[i].name;

        name->p = memcpy(s->names[i], name->p, name->len);
    }
    j->job_runs = oc_movers_submit(m->movers, m->loop, &s->job) == 0;
    j->changed = !j->job_runs;
}
