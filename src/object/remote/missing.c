/* Who is missing from a list. Keys are hashed, so the answer is the same for every prefix. */
#include "object/remote/missing.h"

#include "object/remote/fan.h"

static struct oc_span take_id(struct oc_span *ids) {
    const uint8_t *comma = memchr(ids->p, ',', ids->len);
    struct oc_span id = *ids;

    if (comma == NULL) {
        *ids = OC_SPAN_EMPTY;
    } else {
        id.len = (size_t)(comma - id.p);
        *ids = oc_span(comma + 1, ids->len - id.len - 1);
    }
    return id;
}

static bool contains(struct oc_span ids, struct oc_span id) {
    while (ids.len > 0) {
        if (oc_span_equal(take_id(&ids), id)) {
            return true;
        }
    }
    return false;
}

void oc_missing_add(struct oc_missing *m, struct oc_span ids) {
    while (ids.len > 0) {
        struct oc_span id = take_id(&ids);

        if (id.len == 0 || m->len + id.len >= sizeof m->text || contains(oc_missing_ids(m), id)) {
            continue;
        }
        if (m->len > 0) {
            m->text[m->len++] = ',';
        }
        memcpy(m->text + m->len, id.p, id.len);
        m->len += id.len;
    }
}

/* An owner whose handover was incomplete returns with the rest of its keys. */
static void add_owners(struct oc_missing *m, const struct oc_layout *l,
                       const struct oc_plan *plan) {
    uint32_t missing = 0;

    if ((oc_plan_bit(plan, plan->primary) & plan->owners) == 0) {
        missing = plan->owners;
    } else if (l->members[plan->primary].presence == OC_PRESENCE_FILLING) {
        missing = plan->owners & ~plan->up;
    }
    for (uint32_t i = 0; i < plan->count; i++) {
        const struct oc_layout_member *owner = &l->members[plan->parties[i]];

        if ((missing & 1u << i) != 0 && !owner->covered) {
            oc_missing_add(m, owner->seat->id);
        }
    }
}

void oc_missing_add_layout(struct oc_missing *m, const struct oc_layout *l) {
    bool hides_values = false;

    if (l->steady) {
        return;
    }
    for (uint32_t i = 0; i < l->tokens->count; i++) {
        const struct oc_token_slot *slot = &l->tokens->slots[i];
        const struct oc_layout_member *first = &l->members[slot->member];
        struct oc_plan plan;

        /* Most ranges need no plan, because their first owner serves them. */
        if (!l->doubts && first->up && first->role == OC_ROLE_FULL &&
            first->presence == OC_PRESENCE_READY) {
            continue;
        }
        oc_layout_plan(l, slot->token - 1, &plan); /* a token owns the hashes below it */
        add_owners(m, l, &plan);
        if (plan.primary == l->self && plan.doubt_seq > oc_layout_since(l, plan.hash)) {
            hides_values = true;
        }
    }
    for (uint32_t i = 0; hides_values && i < l->count; i++) {
        if (l->members[i].doubt_seq != 0) {
            oc_missing_add(m, l->members[i].seat->id);
        }
    }
}

void oc_missing_add_ring(struct oc_missing *m, const struct oc_ring_snapshot *view) {
    for (uint32_t i = 0; i < view->member_count; i++) {
        if (!view->members[i].fresh && view->members[i].token_count > 0) {
            oc_missing_add(m, view->members[i].id);
        }
    }
}

void oc_missing_add_fan(struct oc_missing *m, const struct oc_fan *fan) {
    if (fan->layout != NULL) {
        oc_missing_add_layout(m, fan->layout);
    } else if (fan->only == OC_RING_NOBODY && !fan->w->svc->cfg.drop_stale) {
        oc_missing_add_ring(m, fan->view);
    }
}
