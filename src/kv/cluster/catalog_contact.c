/* Drives core/kv/member/contact.h. A host that has stepped down gets no inventories, so members
 * send it heartbeats, from which it learns that it can be reached again. */
#include "core/kv/member/contact.h"
#include "kv/cluster/catalog_int.h"

_Static_assert(OC_KV_HEARTBEAT_NS / OC_NS_PER_S <= OC_KV_CONTACT_HEARTBEAT_S,
               "an idle member is not overdue");

static void on_answer(void *catalog, int code, const ProtobufCMessage *reply) {
    struct oc_kv_catalog *c = catalog;

    (void)code, (void)reply; /* only the receiver learns from it */
    c->heartbeat = NULL;
}

static void call_next_drained(struct oc_kv_catalog *c) {
    Orbitkv__V1__HeartbeatRequest request = ORBITKV__V1__HEARTBEAT_REQUEST__INIT;

    request.requester = (ProtobufCBinaryData){sizeof c->incarnation, c->incarnation.bytes};
    for (size_t i = 0; c->heartbeat == NULL && i <= oc_kv_members_count(c->cfg.members); i++) {
        const struct oc_kv_member *member = oc_kv_members_next(c->cfg.members, &c->next_member);

        if (member == NULL) {
            c->next_member = 0;
        } else if (member->drained && !oc_kv_uuid_equal(&member->incarnation, &c->incarnation)) {
            /* A call that cannot start is like one that is lost. */
            (void)oc_kv_call_start(c->cfg.calls, member, OC_KV_HEARTBEAT_PATH, &request.base,
                                   &orbitkv__v1__heartbeat_response__descriptor, on_answer, c,
                                   &c->heartbeat);
        }
    }
}

static bool awaits_an_inventory(const struct oc_kv_layout *l) {
    const struct oc_kv_members *members = l->catalog->cfg.members;
    const struct oc_kv_member *member;

    for (size_t at = 0; (member = oc_kv_members_next(members, &at)) != NULL;) {
        if (!oc_kv_directory_has_whole(&l->directory, &member->incarnation) &&
            !oc_kv_members_excuses(members, member)) {
            return true;
        }
    }
    return false;
}

static bool has_shards(const struct oc_kv_layout *l) {
    return l != NULL && l->directory.hosted != 0;
}

static void on_tick(struct oc_timer *timer) {
    struct oc_kv_catalog *c = OC_CONTAINER(timer, struct oc_kv_catalog, contact_timer);

    if (!oc_kv_members_admits(c->cfg.members)) {
        return;
    }
    oc_kv_members_tick_contact(c->cfg.members, has_shards(c->layouts[OC_KV_CURRENT]) ||
                                                   has_shards(c->layouts[OC_KV_NEXT]));
    oc_kv_each_layout (l, c) {
        if (!l->directory.complete && !awaits_an_inventory(l)) {
            l->directory.complete = true;
        }
    }
    call_next_drained(c);
}

int oc_kv_catalog_start_contact(struct oc_kv_catalog *c) {
    oc_timer_init(&c->contact_timer, c->cfg.loop, on_tick);
    if (!oc_kv_members_automatic(c->cfg.members)) {
        return 0;
    }
    return oc_timer_start(&c->contact_timer, OC_KV_CONTACT_TICK_MS, OC_KV_CONTACT_TICK_MS);
}

void oc_kv_catalog_stop_contact(struct oc_kv_catalog *c) {
    oc_timer_stop(&c->contact_timer);
    if (c->heartbeat != NULL) {
        oc_kv_call_drop(OC_TAKE(c->heartbeat));
    }
}
