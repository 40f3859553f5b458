/* It is an update with one change. */
#include "object/op/set_ttl.h"

#include <stdlib.h>

#include "object/op/service.h"
#include "object/op/update.h"

struct set_ttl {
    struct oc_list link; /* first: oc_svc_free_later */
    struct oc_svc_worker *w;
    struct oc_op *caller;
    struct oc_op_meta meta;
    struct oc_svc_charge key_held;
    struct oc_update update;
};

static void cancel(void *state) {
    struct set_ttl *s = state;

    oc_update_done(&s->update);
    oc_svc_discharge(&s->w->svc->keys, &s->key_held);
    oc_svc_free_later(s->w, &s->link);
}

static void next_change(struct oc_update *u, uint32_t *cursor, struct oc_change *ret) {
    struct set_ttl *s = OC_CONTAINER(u, struct set_ttl, update);
    struct oc_op_meta meta = s->meta;

    oc_op_resolve_expiry(s->w, &meta); /* a TTL counts from the attempt that succeeds */
    *ret =
        (struct oc_change){.action = OC_CHANGE_EXPIRE,
                           .lifetime = oc_lifetime_stored(meta.expires_at_ms, meta.default_expiry)};
    ++*cursor;
}

static void on_end(struct oc_update *u, const struct oc_op_result *result) {
    struct set_ttl *s = OC_CONTAINER(u, struct set_ttl, update);
    struct oc_op_result told = *result;

    cancel(s);
    if ((told.code == 0 || told.code == OC_E_PRECONDITION) && u->key.version == 0) {
        oc_op_detach(s->caller);
        oc_op_refuse(s->caller, OC_E_NOT_FOUND, NULL);
        return;
    }
    if (told.code == OC_E_PRECONDITION) {
        told.text = oc_span_str(oc_op_unmet(s->w, &s->meta));
    }
    oc_op_end(s->caller, &told);
}

void oc_op_set_ttl(struct oc_op *caller, const struct oc_ops *store, const struct oc_ops *ops,
                   struct oc_span key, const struct oc_op_meta *meta) {
    static const struct oc_op_driver driver = {.cancel = cancel};
    static const struct oc_update_source source = {.next = next_change, .end = on_end};
    const char *text = NULL;
    int rc = oc_svc_check_key(key.len, &text);

    if (rc != 0) {
        oc_op_refuse(caller, rc, text);
        return;
    }
    struct set_ttl *s = calloc(1, sizeof *s);

    if (s == NULL || !oc_svc_hold_key(caller->w->svc, caller, &s->key_held, key.len)) {
        free(s);
        oc_op_refuse(caller, OC_E_EXHAUSTED, oc_svc_no_memory);
        return;
    }
    s->w = caller->w;
    s->caller = caller;
    s->meta = *meta;
    s->update = (struct oc_update){.source = &source,
                                   .parent = caller,
                                   .ops = ops,
                                   .store = store,
                                   .needs.count = 1,
                                   .own_version = meta->ttl_ms == 0, /* else it is from Redis */
                                   .condition = meta->condition,
                                   .if_version = meta->if_version};
    oc_op_attach(caller, &driver, s);
    oc_update_start(&s->update, key);
}
