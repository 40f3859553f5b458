/* A member that has not been heard and is not overdue yet changes no verdict. */
#include "core/kv/member/contact.h"

#define FIRST_CALL_S 3u /* members call a new host at once, not with their next heartbeat */

static bool is_overdue(const struct oc_kv_contact *c, const struct oc_kv_member *member) {
    return member->silent_s > OC_KV_CONTACT_HEARTBEAT_S + c->delay_s;
}

void oc_kv_contact_hear(struct oc_kv_member_view *view, struct oc_span incarnation) {
    struct oc_kv_member *member = oc_map_find(&view->by_incarnation, incarnation);

    if (member != NULL) {
        member->heard = true;
        member->silent_s = 0;
    }
}

void oc_kv_contact_tick(struct oc_kv_contact *c, struct oc_kv_member_view *view,
                        const struct oc_kv_uuid *self, bool hosts_shards) {
    size_t members = view->by_node.count, on_our_side = 1;
    struct oc_span node_id;
    void *item;

    for (size_t at = 0; oc_map_next(&view->by_node, &at, &node_id, &item);) {
        struct oc_kv_member *member = item;

        if (oc_kv_uuid_equal(&member->incarnation, self)) {
            continue;
        }
        if (hosts_shards || c->cut_off) {
            member->silent_s++;
        } else { /* nobody has a reason to call */
            member->heard = false;
            member->silent_s = OC_KV_CONTACT_HEARTBEAT_S - FIRST_CALL_S;
        }
        if (!is_overdue(c, member) && (member->heard || !c->cut_off)) {
            on_our_side++;
        }
    }
    c->cut_off = members > 1 && (on_our_side == 1 || 2 * on_our_side < members);
}

bool oc_kv_contact_excuses(const struct oc_kv_contact *c, const struct oc_kv_member *member) {
    return !c->cut_off && is_overdue(c, member);
}
