/* Each step checks the deadlines, applies the event, and then sends the most urgent request that is
 * due. Handlers only change the state, so every retry takes the same path as the first attempt. */
#include "core/kv/member/machine.h"

#include <stdio.h>

#include "base/minmax.h"
#include "base/check.h"
#include "base/clock.h"
#include "base/plant.h"
#include "core/kv/member/excerpt.h"
#include "core/kv/member/requests.h"

#define TIMEOUT_NS     (OC_ETCD_TIMEOUT_MS * OC_NS_PER_MS)
#define BACKOFF_MIN_NS (50 * OC_NS_PER_MS)
#define BACKOFF_MAX_NS (3 * OC_NS_PER_S)
#define POLL_NS        (200 * OC_NS_PER_MS) /* while a predecessor's key remains */
#define DROPS_SEEN     (1u << (OC_KV_KEY_COUNT + 1))
#define NEVER          UINT64_MAX

#define PLACEMENT_DIFFERS                                                                          \
    "the cluster's placement differs from --catalog-nodes or --catalog-replicas"

struct step {
    struct oc_kv_membership *m;
    struct oc_kv_membership_effects *fx;
    uint64_t now_ns;
};

static const char *const fence_texts[OC_KV_FENCE_COUNT] = {
    [OC_KV_FENCE_STALLED] = "etcd did not renew the lease in time; registering again",
    [OC_KV_FENCE_LEASE_LOST] = "the etcd lease expired or was revoked; registering again",
    [OC_KV_FENCE_KEY_CHANGED] = "our member key in etcd was changed or deleted; registering again",
    [OC_KV_FENCE_ETCD_REPLACED] = "etcd has another cluster id; registering again",
    [OC_KV_FENCE_CONFIGURATION] =
        "fenced: the placement or format in etcd was changed or deleted; trying to register again",
};

static struct oc_span key_of(const struct oc_kv_membership *m, enum oc_kv_membership_key key) {
    return oc_span_str(m->keys[key]);
}

/* OC_KV_KEY_COUNT for any other key. */
static enum oc_kv_membership_key classify(const struct oc_kv_membership *m, struct oc_span name) {
    enum oc_kv_membership_key key = 0;

    while (key < OC_KV_KEY_COUNT && !oc_span_equal(name, key_of(m, key))) {
        key++;
    }
    return key;
}

static bool is_registered(const struct oc_kv_membership *m) {
    return m->phase >= OC_KV_PHASE_SNAPSHOT && m->phase <= OC_KV_PHASE_WATCH;
}

/* ---- transitions ---- */

static void back_off(const struct step *s, struct oc_kv_retry *retry) {
    uint64_t limit_ns = oc_min(BACKOFF_MAX_NS, s->m->cfg.ttl_s * OC_NS_PER_S / 6);
    uint64_t wait_ns = oc_min(BACKOFF_MIN_NS << oc_min(retry->failures++, 16), limit_ns);

    retry->due_ns = s->now_ns + wait_ns - oc_rng_below(&s->m->cfg.rng, wait_ns / 2);
}

static void drop_snapshot_and_watch(const struct step *s) {
    struct oc_kv_membership *m = s->m;

    s->fx->cancel_watch = true;
    oc_kv_member_view_clear(&m->staged);
    m->cursor.len = 0;
    m->keys_seen = 0;
    m->revision = 0;
    m->deadline_ns = 0;
}

/* Ends the registration, or the attempt at one. Its lease is revoked next. */
static void abandon(const struct step *s, enum oc_kv_membership_phase next, const char *problem) {
    struct oc_kv_membership *m = s->m;

    drop_snapshot_and_watch(s);
    s->fx->cancel_request = true;
    m->request.open = false;
    if (m->lease != 0) {
        OC_CHECK(m->old_lease == 0);
        m->old_lease = m->lease;
        m->lease = 0;
    }
    m->candidate.epoch = 0;
    m->proposal.len = 0;
    m->predecessor.is_registered = false;
    m->pending.is_written = false;
    m->phase = next;
    m->problem = problem;
    back_off(s, &m->work);
}

static void say_goodbye(const struct step *s, enum oc_kv_membership_phase next, const char *why) {
    struct oc_kv_membership *m = s->m;

    OC_CHECK(m->phase < next);
    if (is_registered(m) || (m->self.epoch == 0 && m->pending.is_written)) {
        m->goodbye.is_due = true;
    }
    abandon(s, next, why);
    m->work = (struct oc_kv_retry){0};
}

static void fence(const struct step *s, enum oc_kv_fence why) {
    if (is_registered(s->m)) {
        s->m->stats.fences[why]++;
    }
    oc_error_set(&s->fx->notice, OC_E_ABORTED, "%s", fence_texts[why]);
    abandon(s, OC_KV_PHASE_READ, fence_texts[why]);
}

static void set_placement(struct oc_kv_membership *m, const struct oc_kv_placement_record *record) {
    m->placement = *record;
    oc_kv_placement_encode(record, m->cfg.cluster_name, &m->values[OC_KV_KEY_PLACEMENT]);
}

static bool contradicts_flags(const struct oc_kv_membership *m, const struct oc_kv_hosts *hosts) {
    const struct oc_kv_hosts *listed = &m->configured.current;

    if (m->cfg.catalog_node_count == 0) {
        return false;
    }
    if (m->cfg.catalog_replicas != 0) {
        return !oc_kv_hosts_alike(listed, hosts);
    }
    if (listed->count == 1) { /* the second replica has its own node */
        return !oc_kv_hosts_contain(hosts, listed->nodes[0]);
    }
    return memcmp(listed->nodes, hosts->nodes, sizeof hosts->nodes) != 0;
}

/* A member follows only online changes. A manager that registers has no history: it compares with
 * its flags, unless the placement is automatic. */
static bool may_adopt(const struct step *s, const struct oc_kv_placement_record *found) {
    const struct oc_kv_membership *m = s->m;

    if (is_registered(m)) {
        return oc_kv_placement_follows(&m->placement, found);
    }
    if (!m->cfg.automatic_placement) {
        return oc_kv_placement_follows(&m->configured, found);
    }
    /* Each stop of a catalog node changes an automatic placement, so only the first can match. */
    if (found->current.since == 0 && contradicts_flags(m, &found->current)) {
        oc_error_set(&s->fx->notice, OC_E_PRECONDITION,
                     PLACEMENT_DIFFERS
                     "; using the cluster's, which `orbitkv placement set` changes");
    }
    return true;
}

/* `kv` is the format or the placement. An accepted placement becomes ours. */
static bool accept_configuration(const struct step *s, const struct oc_etcd_kv *kv) {
    struct oc_kv_membership *m = s->m;
    struct oc_kv_placement_record found;

    if (classify(m, kv->key) == OC_KV_KEY_FORMAT) {
        return oc_kv_format_supported(kv->value);
    }
    if (!oc_kv_placement_decode(kv->value, m->cfg.cluster_name, &found) || !may_adopt(s, &found)) {
        return false;
    }
    if (!oc_kv_placement_equal(&found, &m->placement)) {
        s->fx->changed = true;
    }
    m->revisions[OC_KV_KEY_PLACEMENT] = kv->mod_revision;
    set_placement(m, &found);
    return true;
}

/* Our keys are not usable. Only a manager that has been a member before waits for that to end. */
static void refuse(const struct step *s, const char *problem) {
    s->fx->failed = s->m->self.epoch == 0;
    abandon(s, s->fx->failed ? OC_KV_PHASE_FENCED : OC_KV_PHASE_READ, problem);
}

static void refuse_configuration(const struct step *s, enum oc_kv_membership_key key,
                                 struct oc_span found) {
    const struct oc_kv_membership *m = s->m;
    const char *what = "the cluster's format is not supported (use a new --cluster-name)";
    struct oc_kv_value expected = m->values[key];

    if (key == OC_KV_KEY_PLACEMENT) {
        what = PLACEMENT_DIFFERS " (use its values, run `orbitkv placement set` on a member, or "
                                 "use a new --cluster-name)";
        oc_kv_placement_encode(&m->configured, m->cfg.cluster_name, &expected);
    }
    oc_error_set(&s->fx->notice, OC_E_PRECONDITION, "%s: %s is %s, expected %s", what, m->keys[key],
                 excerpt(found).text, expected.text);
    refuse(s, fence_texts[OC_KV_FENCE_CONFIGURATION]);
}

static void repair_view(const struct step *s, const char *problem) {
    drop_snapshot_and_watch(s);
    s->m->phase = OC_KV_PHASE_SNAPSHOT;
    s->m->problem = problem;
    back_off(s, &s->m->work);
}

static void view_interrupted(const struct step *s, int code) {
    if (code == OC_E_RANGE) {
        s->m->stats.compactions++;
    }
    repair_view(s, "the member view is incomplete; reading it again from etcd");
}

static void note_no_drops(const struct step *s) {
    const struct oc_etcd_kv none = {.key = oc_span_str(s->m->drops.key)};

    (void)oc_kv_drop_keys_note(&s->m->drops, &none, &s->fx->changed); /* it needs no memory */
}

/* Applies the drops of a READ. False without memory. */
static bool read_drops(const struct step *s, const struct oc_etcd_reply *reply) {
    struct oc_kv_membership *m = s->m;
    int64_t revision = 0;

    for (size_t i = 0; i < reply->kv_count; i++) {
        if (oc_kv_drop_keys_is_head(&m->drops, reply->kvs[i].key)) {
            revision = reply->kvs[i].mod_revision;
        }
    }
    if (m->predecessor.skips_parts) {
        m->predecessor.skips_parts = revision == m->drops.revision;
        return true;
    }
    oc_kv_drop_keys_forget_parts(&m->drops);
    if (revision == 0) {
        note_no_drops(s);
    }
    for (size_t i = 0; i < reply->kv_count; i++) {
        if (!oc_kv_drop_keys_note(&m->drops, &reply->kvs[i], &s->fx->changed)) {
            return false;
        }
    }
    m->predecessor.skips_parts = m->drops.part_count > 0;
    return true;
}

/* ---- registration ---- */

static void become_member(const struct step *s, int64_t revision) {
    struct oc_kv_membership *m = s->m;

    m->self = m->candidate;
    m->claim_revision = revision;
    m->phase = OC_KV_PHASE_SNAPSHOT;
    m->problem = "reading the members from etcd";
    m->stats.registrations++;
    s->fx->registered = true;
    s->fx->changed = true;
}

static bool is_our_record(const struct oc_kv_membership *m, const struct oc_etcd_kv *kv) {
    return m->lease != 0 && kv->lease == m->lease &&
           oc_span_equal(kv->value, oc_kv_value_span(&m->values[OC_KV_KEY_MEMBER]));
}

/* A CLAIM whose reply was lost can still take effect, so its retry writes the same bytes. */
static void prepare_claim(struct oc_kv_membership *m, uint64_t epoch) {
    if (m->candidate.epoch == epoch) {
        return;
    }
    m->candidate = m->self;
    m->candidate.epoch = epoch;
    oc_store64(m->candidate.incarnation.bytes, oc_rng_next(&m->cfg.rng) | 1);
    oc_store64(m->candidate.incarnation.bytes + 8, oc_rng_next(&m->cfg.rng));
    oc_kv_member_encode(&m->candidate, &m->values[OC_KV_KEY_MEMBER]);
    oc_kv_epoch_encode(epoch, &m->values[OC_KV_KEY_EPOCH]);
}

static void poll_predecessor(const struct step *s) {
    s->m->phase = OC_KV_PHASE_READ;
    s->m->work = (struct oc_kv_retry){.due_ns = s->now_ns + POLL_NS};
}

static void describe_predecessor(const struct step *s, const struct oc_kv_member *holder) {
    struct oc_kv_membership *m = s->m;
    char *text = m->predecessor.problem;

    if (strcmp(holder->endpoint, m->self.endpoint) == 0) {
        m->problem = "waiting for the previous process's etcd lease to expire; only local caching "
                     "works until then";
    } else {
        (void)snprintf(text, sizeof m->predecessor.problem, /* it may lose its end */
                       "node id '%s' already has a live registration (at %s); only local caching "
                       "works until that ends. If that manager still runs, give each its own "
                       "--node-id",
                       m->self.node_id, holder->endpoint);
        m->problem = text;
    }
    oc_error_set(&s->fx->notice, OC_E_EXISTS, "%s", m->problem);
}

/* If we listen at the holder's address, it has died, unless another network has that address too.
 * Its key is left to expire. False if we do not wait for this holder, or not any longer. */
static bool await_predecessor(const struct step *s, const struct oc_etcd_kv *kv) {
    struct oc_kv_membership *m = s->m;
    bool is_first = m->predecessor.until_ns == 0;
    struct oc_kv_member holder;

    if (m->self.epoch != 0 || kv->lease == 0 ||
        oc_kv_member_decode(kv->value, &holder) == OC_E_INVALID) {
        return false;
    }
    /* With a lease but no wait we have seen the key absent, so the holder has registered since. */
    bool has_died = strcmp(holder.endpoint, m->self.endpoint) == 0 &&
                    (is_first ? m->lease == 0 : m->request.sent_ns <= m->predecessor.until_ns);
    if (!has_died && !m->cfg.awaits_node_id) {
        return false;
    }
    if (is_first) {
        /* A new etcd leader starts every lease again. */
        m->predecessor.until_ns = s->now_ns + 2 * OC_NS_PER_S * m->cfg.ttl_s + TIMEOUT_NS;
        m->predecessor.expiry_ns = s->now_ns + OC_NS_PER_S * m->cfg.ttl_s;
    }
    describe_predecessor(s, &holder);
    m->predecessor.is_registered = true;
    prepare_claim(m, oc_min(holder.epoch, OC_KV_EPOCH_MAX - 1) + 1);
    if (m->lease == 0) {
        m->phase = OC_KV_PHASE_GRANT;
    } else if (!m->pending.is_written || m->pending.revision != m->drops.revision) {
        m->phase = OC_KV_PHASE_ANNOUNCE;
    } else {
        poll_predecessor(s);
    }
    return true;
}

static void refuse_duplicate(const struct step *s, const struct oc_etcd_kv *kv) {
    const struct oc_kv_membership *m = s->m;
    struct oc_kv_member holder;

    if (kv->lease == 0) {
        oc_error_set(&s->fx->notice, OC_E_EXISTS,
                     "node id '%s' is blocked by an etcd key without a lease; delete %s",
                     m->self.node_id, m->keys[OC_KV_KEY_MEMBER]);
    } else {
        oc_error_set(&s->fx->notice, OC_E_EXISTS,
                     "node id '%s' already has a live registration (at %s); give each manager its "
                     "own --node-id. If that manager was killed, its lease expires within the "
                     "membership TTL (%u s here)",
                     m->self.node_id,
                     oc_kv_member_decode(kv->value, &holder) != OC_E_INVALID ? holder.endpoint
                                                                             : "an unknown address",
                     m->cfg.ttl_s);
    }
    refuse(s, "another process has registered this node id; retrying");
}

/* CLAIM creates the format and the placement if they are absent. */
static bool check_configuration(const struct step *s, const struct oc_etcd_kv *found) {
    static const enum oc_kv_membership_key keys[] = {OC_KV_KEY_FORMAT, OC_KV_KEY_PLACEMENT};

    for (size_t i = 0; i < 2; i++) {
        const struct oc_etcd_kv *kv = &found[keys[i]];

        if (kv->mod_revision != 0 && !accept_configuration(s, kv)) {
            refuse_configuration(s, keys[i], kv->value);
            return false;
        }
    }
    return true;
}

static void on_read(const struct step *s, const struct oc_etcd_reply *reply) {
    struct oc_kv_membership *m = s->m;
    struct oc_etcd_kv found[OC_KV_KEY_COUNT + 1] = {0};
    const struct oc_etcd_kv *member = &found[OC_KV_KEY_MEMBER];
    const struct oc_etcd_kv *counter = &found[OC_KV_KEY_EPOCH];
    uint64_t epoch = 0;

    for (size_t i = 0; i < reply->kv_count; i++) {
        found[classify(m, reply->kvs[i].key)] = reply->kvs[i];
    }
    if (!read_drops(s, reply)) {
        back_off(s, &m->work);
        return;
    }
    for (size_t key = 0; key < OC_KV_KEY_COUNT; key++) {
        m->revisions[key] = found[key].mod_revision;
    }
    m->cluster_id = reply->cluster_id;
    if (!check_configuration(s, found)) {
        return;
    }
    if (is_our_record(m, member)) {
        become_member(s, member->mod_revision);
    } else if (member->mod_revision != 0) {
        if (!await_predecessor(s, member)) {
            refuse_duplicate(s, member);
        }
    } else if ((counter->mod_revision != 0 && !oc_kv_epoch_decode(counter->value, &epoch)) ||
               m->self.epoch == OC_KV_EPOCH_MAX) {
        oc_error_set(&s->fx->notice, OC_E_DATA_LOSS, "cannot increment the etcd key %s: it is '%s'",
                     m->keys[OC_KV_KEY_EPOCH], excerpt(counter->value).text);
        refuse(s, "our epoch key in etcd is malformed; retrying");
    } else {
        /* Our own count survives an etcd that lost its data. */
        prepare_claim(m, (epoch > m->self.epoch ? epoch : m->self.epoch) + 1);
        m->phase = m->lease != 0 ? OC_KV_PHASE_CLAIM : OC_KV_PHASE_GRANT;
    }
}

/* etcd starts the TTL after we sent the request, so counting from the send time is safe. */
static void lease_acknowledged(struct oc_kv_membership *m, int64_t ttl_s) {
    uint64_t ttl_ns = oc_min((uint64_t)ttl_s, OC_KV_TTL_MAX_S) * OC_NS_PER_S;

    m->valid_until_ns = m->request.sent_ns + (OC_PLANT(KV_WHOLE_TTL) ? ttl_ns : ttl_ns / 2);
    m->keep_alive = (struct oc_kv_retry){.due_ns = m->request.sent_ns + ttl_ns / 6};
}

static void on_registration_reply(const struct step *s, const struct oc_etcd_reply *reply) {
    struct oc_kv_membership *m = s->m;

    if (reply->code != 0 || m->phase == OC_KV_PHASE_READ) {
        m->predecessor.is_registered = false;
    }
    if (reply->code == 0 && m->phase == OC_KV_PHASE_READ) {
        on_read(s, reply);
    } else if (reply->code == 0 && m->phase == OC_KV_PHASE_GRANT && reply->ttl_s > 0) {
        m->lease = m->request.lease;
        lease_acknowledged(m, reply->ttl_s);
        m->phase = m->predecessor.is_registered ? OC_KV_PHASE_ANNOUNCE : OC_KV_PHASE_CLAIM;
    } else if (reply->code == 0 && m->phase == OC_KV_PHASE_ANNOUNCE && reply->succeeded) {
        m->pending.is_written = m->pending.was_written = true;
        m->pending.revision = m->pending.sent_revision;
        s->fx->changed = true;
        poll_predecessor(s);
    } else if (reply->code == 0 && m->phase == OC_KV_PHASE_CLAIM && reply->succeeded) {
        become_member(s, reply->revision);
    } else {
        m->phase = OC_KV_PHASE_READ;
        back_off(s, &m->work);
    }
}

static void on_keep_alive(const struct step *s, const struct oc_etcd_reply *reply) {
    struct oc_kv_membership *m = s->m;

    if (reply->code != 0) {
        back_off(s, &m->keep_alive);
    } else if (reply->ttl_s <= 0) {
        fence(s, OC_KV_FENCE_LEASE_LOST);
    } else {
        lease_acknowledged(m, reply->ttl_s);
        m->stats.keep_alives++;
        if (m->phase == OC_KV_PHASE_WATCH) {
            m->work.failures = 0;
        }
    }
}

/* ---- the view ---- */

static int add_member(struct oc_kv_membership *m, struct oc_kv_member_view *view,
                      struct oc_span node_id, const struct oc_etcd_kv *kv) {
    struct oc_kv_member member;
    int rv = oc_kv_member_decode(kv->value, &member);

    if (rv == OC_E_INVALID) {
        return rv;
    }
    /* A record that copies our incarnation must not displace ours. */
    if (kv->lease == 0 || !oc_span_equal(node_id, oc_span_str(member.node_id)) ||
        (oc_kv_uuid_equal(&member.incarnation, &m->self.incarnation) && !is_our_record(m, kv))) {
        return OC_E_INVALID;
    }
    oc_kv_listed_note_member(&m->listed, member.node_id);
    if (rv == OC_E_UNIMPLEMENTED) {
        return oc_kv_member_view_add_incompatible(view, &member) == 0 ? rv : OC_E_EXHAUSTED;
    }
    if (view == &m->view) {
        oc_kv_departed_note_registered(&m->departed, &member);
    }
    return oc_kv_member_view_add(view, &member);
}

/* Applies a key under members/ and ignores any other. False if the view has become invalid. */
static bool apply_member(const struct step *s, struct oc_kv_member_view *view,
                         const struct oc_etcd_kv *kv) {
    struct oc_kv_membership *m = s->m;
    struct oc_span prefix = key_of(m, OC_KV_KEY_MEMBER);

    prefix.len -= strlen(m->self.node_id);
    if (!oc_span_starts_with(kv->key, prefix)) {
        return true;
    }
    struct oc_span node_id = oc_span_part(kv->key, prefix.len, kv->key.len - prefix.len);
    const struct oc_kv_member *old = oc_kv_member_view_by_node(view, node_id);
    if (view == &m->view) {
        s->fx->changed = true;
    }
    if (view == &m->view && old != NULL) {
        oc_kv_departed_note_left(&m->departed, old, s->now_ns);
    }
    oc_kv_member_view_remove(view, node_id);

    int rv = kv->deleted ? 0 : add_member(m, view, node_id, kv);
    if (rv == OC_E_EXHAUSTED) {
        m->stats.overflows++;
        oc_error_set(&s->fx->notice, rv, "the member view exceeds its budget of %u members",
                     OC_KV_MEMBERS_MAX);
        repair_view(s, "the cluster has more than 4096 members");
        return false;
    }
    if (rv != 0) {
        bool unsupported = rv == OC_E_UNIMPLEMENTED;

        if (unsupported) {
            m->stats.unsupported_records++;
        } else {
            m->stats.malformed_records++;
        }
        oc_error_set(&s->fx->notice, rv, "ignoring member '%s': %s", excerpt(node_id).text,
                     unsupported ? "it speaks another version of the peer protocol"
                                 : "its record is malformed");
    }
    return true;
}

/* The member for which `key` is what `own` is for us, or NULL. */
static struct oc_kv_member *owner_of(const struct oc_kv_membership *m,
                                     const struct oc_kv_member_view *view, const char *own,
                                     struct oc_span key) {
    size_t len = strlen(own) - strlen(m->self.node_id);

    if (!oc_span_starts_with(key, oc_span(own, len))) {
        return NULL;
    }
    return oc_map_find(&view->by_node, oc_span_part(key, len, key.len - len));
}

/* Applies a key under outgoing/ or parting/ and ignores any other. It sorts after its member's key,
 * is written after it, and has the same lease. */
static void apply_flags(const struct oc_kv_membership *m, struct oc_kv_member_view *view,
                        const struct oc_etcd_kv *kv) {
    struct oc_kv_member *member = owner_of(m, view, m->drain.key, kv->key);

    if (member != NULL) {
        member->drained = !kv->deleted && oc_span_equal(kv->value, OC_SPAN_LIT("1"));
    } else if (!kv->deleted && (member = owner_of(m, view, m->goodbye.key, kv->key)) != NULL) {
        member->said_goodbye = true;
    }
}

/* Applies a key under pending/ and ignores any other. It sorts after the members. */
static void apply_pending(const struct step *s, const struct oc_kv_member_view *view,
                          const struct oc_etcd_kv *kv) {
    if (oc_span_starts_with(kv->key, oc_span_str(s->m->pending.prefix))) {
        oc_kv_departed_note_pending(&s->m->departed, view, kv, s->now_ns);
    }
}

/* Comes before the members of the same reply, so that a fence names this cause. */
static bool check_configuration_keys(const struct step *s, const struct oc_etcd_reply *reply) {
    for (size_t i = 0; i < reply->kv_count; i++) {
        const struct oc_etcd_kv *kv = &reply->kvs[i];
        enum oc_kv_membership_key key = classify(s->m, kv->key);

        if ((key == OC_KV_KEY_FORMAT || key == OC_KV_KEY_PLACEMENT) &&
            (kv->deleted || !accept_configuration(s, kv))) {
            fence(s, OC_KV_FENCE_CONFIGURATION);
            return false;
        }
    }
    return true;
}

/* False if the registration has ended or the view has become invalid. */
static bool apply_keys(const struct step *s, struct oc_kv_member_view *view,
                       const struct oc_etcd_reply *reply) {
    struct oc_kv_membership *m = s->m;

    if (!check_configuration_keys(s, reply)) {
        return false;
    }
    for (size_t i = 0; i < reply->kv_count; i++) {
        const struct oc_etcd_kv *kv = &reply->kvs[i];
        enum oc_kv_membership_key key = classify(m, kv->key);

        /* The revision reveals a key that was deleted and written again with the same bytes. */
        if (key == OC_KV_KEY_MEMBER &&
            (kv->deleted || kv->mod_revision != m->claim_revision || !is_our_record(m, kv))) {
            fence(s, OC_KV_FENCE_KEY_CHANGED);
            return false;
        }
        if (!oc_kv_drop_keys_note(&m->drops, kv, &s->fx->changed)) {
            view_interrupted(s, OC_E_EXHAUSTED);
            return false;
        }
        m->keys_seen |= oc_kv_drop_keys_is_head(&m->drops, kv->key) ? DROPS_SEEN : 1u << key;
        apply_flags(m, view, kv);
        apply_pending(s, view, kv);
        if (!apply_member(s, view, kv)) {
            return false;
        }
    }
    return true;
}

static void finish_snapshot(const struct step *s) {
    struct oc_kv_membership *m = s->m;
    struct oc_kv_member_view old = m->view;

    if ((m->keys_seen & 1u << OC_KV_KEY_MEMBER) == 0) {
        fence(s, OC_KV_FENCE_KEY_CHANGED);
    } else if ((m->keys_seen & 1u << OC_KV_KEY_PLACEMENT) == 0 ||
               (m->keys_seen & 1u << OC_KV_KEY_FORMAT) == 0) {
        fence(s, OC_KV_FENCE_CONFIGURATION);
    } else {
        if ((m->keys_seen & DROPS_SEEN) == 0) {
            note_no_drops(s);
        }
        oc_kv_departed_note_view(&m->departed, &m->view, &m->staged, s->now_ns);
        m->view = m->staged;
        m->staged = old;
        oc_kv_member_view_clear(&m->staged);
        m->phase = OC_KV_PHASE_OPEN_WATCH;
        m->listed.unknown = 0; /* one may have come and gone while there was no Watch */
        m->stats.snapshots++;
        s->fx->changed = true;
    }
}

/* False if the page made no progress, or without memory. */
static bool advance_cursor(struct oc_kv_membership *m, const struct oc_etcd_reply *reply) {
    struct oc_span last = reply->kv_count > 0 ? reply->kvs[reply->kv_count - 1].key : OC_SPAN_EMPTY;

    if (last.len == 0 || oc_span_compare(last, oc_buf_span(&m->cursor)) < 0) {
        return false;
    }
    m->cursor.len = 0;
    return oc_buf_append(&m->cursor, last.p, last.len) == 0 &&
           oc_buf_append(&m->cursor, "", 1) == 0;
}

static void on_page(const struct step *s, const struct oc_etcd_reply *reply) {
    struct oc_kv_membership *m = s->m;

    if (reply->code != 0 || (reply->more && !advance_cursor(m, reply))) {
        view_interrupted(s, reply->code);
        return;
    }
    if (m->revision == 0) {
        m->revision = reply->revision;
        oc_kv_departed_forget_keys(&m->departed, s->now_ns);
        oc_kv_drop_keys_forget_parts(&m->drops);
    }
    if (apply_keys(s, &m->staged, reply) && !reply->more) {
        finish_snapshot(s);
    }
}

static void on_watch(const struct step *s, const struct oc_etcd_reply *reply) {
    struct oc_kv_membership *m = s->m;

    OC_CHECK(m->phase == OC_KV_PHASE_OPEN_WATCH || m->phase == OC_KV_PHASE_WATCH);
    if (reply->code != 0) {
        view_interrupted(s, reply->code);
    } else if (apply_keys(s, &m->view, reply)) {
        m->phase = OC_KV_PHASE_WATCH;
        m->deadline_ns = 0;
    }
}

/* ---- the step ---- */

static void pace_writes(const struct step *s, const struct oc_etcd_reply *reply) {
    if (reply->code != 0) {
        back_off(s, &s->m->write_retry);
    } else {
        s->m->write_retry = (struct oc_kv_retry){0};
    }
}

static void on_reply(const struct step *s, const struct oc_etcd_reply *reply) {
    struct oc_kv_membership *m = s->m;

    if (m->request.errand == OC_KV_WRITES_DRAIN) {
        back_off(s, &m->drain.retry);
    } else if (m->request.errand == OC_KV_WRITES_PLACEMENT) {
        m->proposal.len = 0; /* the Watch brings the result */
        pace_writes(s, reply);
    } else if (m->request.errand == OC_KV_WRITES_DROPS) {
        m->drops.write.head.len = 0; /* likewise, or the next READ */
        pace_writes(s, reply);
    } else if (m->request.errand == OC_KV_WRITES_GOODBYE) {
        m->goodbye.is_due = false; /* without it, the next drop finds our port closed */
    } else if (m->request.errand == OC_KV_READS_LISTED && reply->code != 0) {
        back_off(s, &m->listed_retry);
    } else if (m->request.errand == OC_KV_READS_LISTED) {
        oc_kv_listed_note_reply(&m->listed, reply);
    } else if (m->request.method == OC_ETCD_KEEP_ALIVE) {
        on_keep_alive(s, reply);
    } else if (m->request.method == OC_ETCD_REVOKE) {
        if (reply->code == 0 || reply->code == OC_E_NOT_FOUND) {
            m->old_lease = 0;
        } else {
            back_off(s, &m->work);
        }
    } else if (m->phase == OC_KV_PHASE_SNAPSHOT) {
        on_page(s, reply);
    } else {
        on_registration_reply(s, reply);
    }
}

static void on_event(const struct step *s, enum oc_kv_membership_event event,
                     const struct oc_etcd_reply *reply) {
    struct oc_kv_membership *m = s->m;
    bool bound_to_cluster = m->lease != 0 || m->phase == OC_KV_PHASE_GRANT;

    if (event == OC_KV_MEMBERSHIP_STOP) {
        say_goodbye(s, OC_KV_PHASE_STOPPING, "shutting down");
        m->deadline_ns = s->now_ns + TIMEOUT_NS;
    } else if (event == OC_KV_MEMBERSHIP_LEAVE) {
        say_goodbye(s, OC_KV_PHASE_AWAY, "it has left etcd with its last engine, for up to 10 s");
    } else if (m->lease != 0 && s->now_ns >= m->valid_until_ns) {
        fence(s, OC_KV_FENCE_STALLED); /* a late acknowledgement cannot revive the incarnation */
    } else if (event == OC_KV_MEMBERSHIP_TIMER) {
        if (m->phase == OC_KV_PHASE_OPEN_WATCH && m->deadline_ns != 0 &&
            s->now_ns >= m->deadline_ns) {
            view_interrupted(s, OC_E_DEADLINE);
        }
    } else if (bound_to_cluster && reply->code == 0 && reply->cluster_id != 0 &&
               reply->cluster_id != m->cluster_id) {
        fence(s, OC_KV_FENCE_ETCD_REPLACED);
    } else if (event == OC_KV_MEMBERSHIP_WATCH) {
        on_watch(s, reply);
    } else {
        OC_CHECK(m->request.open);
        m->request.open = false;
        on_reply(s, reply);
    }
}

void oc_kv_membership_step(struct oc_kv_membership *m, enum oc_kv_membership_event event,
                           const struct oc_etcd_reply *reply, uint64_t now_ns,
                           struct oc_kv_membership_effects *ret) {
    const struct step s = {m, ret, now_ns};
    bool admitted = m->phase == OC_KV_PHASE_WATCH;
    bool followed = oc_kv_membership_follows_drops(m);

    *ret = (struct oc_kv_membership_effects){0};
    on_event(&s, event, reply);
    if (m->phase == OC_KV_PHASE_STOPPING && (m->old_lease == 0 || now_ns >= m->deadline_ns)) {
        if (m->old_lease != 0) {
            oc_error_set(&ret->notice, OC_E_DEADLINE,
                         "cannot revoke the etcd lease; it expires within %u s", m->cfg.ttl_s);
        }
        abandon(&s, OC_KV_PHASE_STOPPED, m->problem);
        m->old_lease = 0;
        ret->stopped = true;
    }
    if (!oc_kv_membership_follows_drops(m)) {
        m->drops.write.head.len = 0;
    }
    if (!m->predecessor.is_registered) {
        m->predecessor.skips_parts = false;
    }
    oc_kv_membership_send_next(m, now_ns, ret);
    if (admitted != (m->phase == OC_KV_PHASE_WATCH) ||
        followed != oc_kv_membership_follows_drops(m)) {
        ret->changed = true;
    }
    ret->wake_ns = oc_min(oc_kv_membership_next_due_ns(m),
                          oc_min(m->lease != 0 ? m->valid_until_ns : NEVER,
                                 m->deadline_ns != 0 ? m->deadline_ns : NEVER));
}

const char *oc_kv_membership_problem(const struct oc_kv_membership *m, uint64_t now_ns) {
    if (m->phase != OC_KV_PHASE_WATCH) {
        return m->problem;
    }
    return now_ns < m->valid_until_ns ? NULL : fence_texts[OC_KV_FENCE_STALLED];
}
