/* Builds the report from the machine's status and its layout, and encodes it. */
#include "object/admin/replication.h"

#include <stdlib.h>

#include "core/codec/pb.h"
#include "object/admin/admin.h"
#include "object/replica/replica.h"

#define RING_SIZE    (UINT64_C(1) << 32)
#define PPM_BITS     20u
#define PPM_MASK     ((1u << PPM_BITS) - 1)
#define NUMBER_BYTES ((size_t)1 + OC_PB_VARINT_MAX) /* a tag, and a number or a length */

static enum oc_report_mode mode_of(const struct oc_svc *s, const struct oc_layout *l) {
    if (l == NULL) {
        return s->replication == NULL ? OC_REPORT_OFF : OC_REPORT_STARTING;
    }
    return l->fallback ? OC_REPORT_FALLBACK : OC_REPORT_ON;
}

enum oc_report_mode oc_report_mode(const struct oc_svc *s) {
    struct oc_replica *replica = oc_svc_replica(s);
    struct oc_layout *l = replica != NULL ? oc_replica_layout_ref(replica) : NULL;
    enum oc_report_mode mode = mode_of(s, l);

    oc_ref_put(l != NULL ? &l->ref : NULL);
    return mode;
}

/* ---- shares of the ring ---- */

static uint32_t complete_owners(const struct oc_layout *l, const struct oc_plan *plan) {
    uint32_t count = 0;

    for (uint32_t i = 0; i < plan->count; i++) {
        enum oc_presence_state presence = l->members[plan->parties[i]].presence;

        count += (plan->owners & plan->up & 1u << i) != 0 &&
                 (presence == OC_PRESENCE_READY || presence == OC_PRESENCE_STOPPING);
    }
    return count;
}

static uint64_t to_ppm(uint64_t hashes) {
    return (hashes * 1000000 + RING_SIZE - 1) / RING_SIZE;
}

static uint64_t range_end(const struct oc_token_table *t, uint32_t i) {
    return i + 1 < t->count ? t->slots[i + 1].token : RING_SIZE + t->slots[0].token;
}

uint32_t oc_report_ownerless_ppm(const struct oc_report *report) {
    const struct oc_layout *l = report->layout;
    uint64_t hashes = 0;

    for (uint32_t i = 0; !l->all_up && i < l->tokens->count; i++) {
        struct oc_plan plan;

        oc_layout_plan(l, l->tokens->slots[i].token, &plan);
        if ((plan.owners & plan.up) == 0) {
            hashes += range_end(l->tokens, i) - plan.hash;
        }
    }
    return (uint32_t)to_ppm(hashes);
}

static uint64_t measure_under_replicated(const struct oc_layout *l) {
    const struct oc_token_table *t = l->tokens;
    uint64_t under = 0;

    for (uint32_t i = 0; i < t->count; i++) {
        uint32_t first = t->slots[i].token;
        uint64_t end = range_end(t, i);
        struct oc_plan plan;

        oc_layout_plan(l, first, &plan);
        under += complete_owners(l, &plan) < l->factor ? end - first : 0;
    }
    return to_ppm(under);
}

/* Measuring plans every token, so the result is kept until the layout changes. */
static void take_shares(struct oc_svc *s, struct oc_report *report) {
    uint64_t generation = report->layout->generation << PPM_BITS;
    uint64_t shares = atomic_load(&s->ring_shares);

    if ((shares ^ generation) >> PPM_BITS != 0) {
        shares = generation | measure_under_replicated(report->layout);
        atomic_store(&s->ring_shares, shares);
    }
    report->under_replicated_ppm = shares & PPM_MASK;
}

/* ---- members ---- */

static bool change_is_pending(const struct oc_layout *l) {
    bool pending = l->factor != l->next_factor;

    for (uint32_t i = 0; i < l->count; i++) {
        pending = pending || l->members[i].role != OC_ROLE_FULL;
    }
    return pending && !l->fallback;
}

static enum oc_wait wait_of(const struct oc_layout_member *m, uint64_t flags) {
    if (!m->up) {
        return OC_WAIT_DOWN;
    }
    if (m->presence != OC_PRESENCE_READY && m->presence != OC_PRESENCE_FILLING) {
        return OC_WAIT_RESTART;
    }
    if ((flags & OC_HELLO_COPIED) == 0) {
        return OC_WAIT_COPIES;
    }
    return (flags & OC_HELLO_QUIET) == 0 ? OC_WAIT_HINTS : OC_WAIT_NONE;
}

static int compare_ids(const void *a, const void *b) {
    const struct oc_report_member *x = a;
    const struct oc_report_member *y = b;

    return strcmp((const char *)x->seat->id.p, (const char *)y->seat->id.p);
}

/* As oc_table_has_majority chooses it. The members are in the order of their ids. */
static void mark_tie_breaker(struct oc_report *report) {
    struct oc_report_member *first_up = NULL;
    uint32_t voters = 0;

    for (struct oc_report_member *m = report->members; m < report->members + report->count; m++) {
        if (m->vote == OC_VOTE_NONE) {
            continue;
        }
        voters++;
        if (first_up == NULL && m->health != OC_HEALTH_DOWN) {
            first_up = m;
        }
    }
    if (voters % 2 == 0 && first_up != NULL) {
        first_up->vote = OC_VOTE_TIE_BREAKER;
    }
}

static int take_members(struct oc_replica *replica, struct oc_report *report) {
    const struct oc_layout *l = report->layout;
    bool pending = change_is_pending(l);

    report->members = calloc(l->count + 1, sizeof *report->members);
    if (report->members == NULL) {
        return OC_E_EXHAUSTED;
    }
    for (uint32_t i = 0; i < l->count; i++) {
        const struct oc_layout_member *m = &l->members[i];
        struct oc_member_status status = oc_replica_member_status(replica, m->seat->key);
        enum oc_health health = status.suspect ? OC_HEALTH_SUSPECT : OC_HEALTH_UP;

        report->members[i] = (struct oc_report_member){
            .seat = m->seat,
            .role = m->role,
            .presence = m->presence,
            .health = m->up ? health : OC_HEALTH_DOWN,
            /* The others cannot finish while a member is down, so only that one is named. */
            .wait = pending && (l->all_up || !m->up) ? wait_of(m, status.flags) : OC_WAIT_NONE,
            .vote = m->voter && !l->fallback ? OC_VOTE_VOTER : OC_VOTE_NONE,
            .hints = status.hints,
            .hides_values = l->hides && m->doubt_seq != 0,
            .missed_writes = !m->up && status.owes,
            .removal_in_ms = m->up ? 0 : oc_max(status.removal_in_ms, 1),
        };
    }
    report->count = l->count;
    qsort(report->members, report->count, sizeof *report->members, compare_ids);
    mark_tie_breaker(report);
    return 0;
}

/* ---- the report ---- */

static void take_progress(const struct oc_svc *s, struct oc_report *report) {
    struct oc_objects_stats stats;

    oc_objects_stats(s->cfg.objects, &stats);
    report->copy_total = stats.keys + stats.markers;
    report->copy_done = report->status.pass_scanned < report->copy_total
                            ? report->status.pass_scanned
                            : report->copy_total;
}

int oc_report_take(struct oc_svc *s, struct oc_report *ret) {
    struct oc_replica *replica = oc_svc_replica(s);

    *ret = (struct oc_report){.node_id = oc_span_str(s->cluster ? s->cluster_cfg.node_id : "")};
    if (replica != NULL) {
        ret->layout = oc_replica_layout_ref(replica);
        oc_replica_status(replica, &ret->status);
        oc_replica_explain_recovery(replica, ret->recovery);
    }
    ret->mode = mode_of(s, ret->layout);
    ret->unavailable_ppm = oc_svc_refuses(s, ret->refusal) ? (uint32_t)to_ppm(RING_SIZE) : 0;
    if (ret->layout == NULL) {
        return 0;
    }
    ret->factor = ret->layout->factor;
    ret->next_factor = ret->layout->next_factor;
    if (ret->mode == OC_REPORT_ON) {
        take_shares(s, ret);
    }
    if (ret->status.copying) {
        take_progress(s, ret);
    }
    return take_members(replica, ret);
}

void oc_report_done(struct oc_report *report) {
    free(report->members);
    oc_ref_put(report->layout != NULL ? &report->layout->ref : NULL);
}

/* ---- ocache.v1.Replication: both messages have their texts first, then their numbers ---- */

enum { MEMBER_TEXTS = 3, MEMBER_NUMBERS = 9, REPORT_NUMBERS = 10 };
enum { MEMBERS_FIELD = 12, OWNERLESS_FIELD = 13, REFUSAL_FIELD = 14, RECOVERY_FIELD = 15 };

/* Texts come from other nodes, and a parser refuses a whole message for one that is not UTF-8. */
static struct oc_span as_string(struct oc_span text) {
    return oc_utf8_valid(text) ? text : OC_SPAN_LIT("?");
}

/* Returns the size of the fields. With `w`, also writes them. */
static size_t put_member(struct oc_pb_writer *w, const struct oc_report_member *m) {
    const struct oc_span texts[MEMBER_TEXTS] = {as_string(m->seat->id), as_string(m->seat->addr),
                                                as_string(m->seat->zone)};
    const uint64_t numbers[MEMBER_NUMBERS] = {m->role,          m->presence,      m->health,
                                              m->wait,          m->hints,         m->hides_values,
                                              m->removal_in_ms, m->missed_writes, m->vote};
    size_t size = 0;

    for (uint32_t i = 0; i < MEMBER_TEXTS; i++) {
        size += oc_pb_bytes_opt_size(1 + i, texts[i]);
        if (w != NULL) {
            oc_pb_put_bytes_opt(w, 1 + i, texts[i]);
        }
    }
    for (uint32_t i = 0; i < MEMBER_NUMBERS; i++) {
        size += oc_pb_uint64_size(1 + MEMBER_TEXTS + i, numbers[i]);
        if (w != NULL) {
            oc_pb_put_uint64(w, 1 + MEMBER_TEXTS + i, numbers[i]);
        }
    }
    return size;
}

void *oc_report_encode(const struct oc_report *report, size_t *ret_len) {
    const uint64_t numbers[REPORT_NUMBERS] = {
        report->mode,
        report->status.role,
        report->factor,
        report->next_factor,
        report->under_replicated_ppm,
        report->unavailable_ppm,
        report->copy_done,
        report->copy_total,
        report->status.values_pushed,
        report->status.bytes_pushed,
    };
    struct oc_span refusal = oc_span_str(report->refusal);
    struct oc_span recovery = as_string(oc_span_str(report->recovery));
    size_t size =
        report->node_id.len + refusal.len + recovery.len + (4 + REPORT_NUMBERS) * NUMBER_BYTES;

    for (uint32_t i = 0; i < report->count; i++) {
        size += NUMBER_BYTES + put_member(NULL, &report->members[i]);
    }
    uint8_t *bytes = malloc(size);

    if (bytes == NULL) {
        return NULL;
    }
    struct oc_pb_writer w = oc_pb_writer(bytes, size);

    oc_pb_put_bytes_opt(&w, 1, report->node_id);
    for (uint32_t i = 0; i < REPORT_NUMBERS; i++) {
        oc_pb_put_uint64(&w, 2 + i, numbers[i]);
    }
    for (uint32_t i = 0; i < report->count; i++) {
        oc_pb_put_len(&w, MEMBERS_FIELD, put_member(NULL, &report->members[i]));
        (void)put_member(&w, &report->members[i]); /* the size is known */
    }
    if (report->mode == OC_REPORT_ON) {
        oc_pb_put_uint64(&w, OWNERLESS_FIELD, oc_report_ownerless_ppm(report));
    }
    oc_pb_put_bytes_opt(&w, REFUSAL_FIELD, refusal);
    oc_pb_put_bytes_opt(&w, RECOVERY_FIELD, recovery);
    *ret_len = (size_t)(w.p - bytes);
    return bytes;
}
