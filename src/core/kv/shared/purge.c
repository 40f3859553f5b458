/* A name's folders sort before its layout, which goes too if only outdated ones were found. */
#include "core/kv/shared/purge.h"

#include "base/minmax.h"

/* With more changed names, one walk over all is cheaper than a list for each. */
#define NAMES_MAX 64u
#define AFTER_ALL '~' /* that follows a folder in its keys */

void oc_kv_purge_done(struct oc_kv_purge *p) {
    oc_kv_epochs_done(&p->done);
    oc_kv_epochs_done(&p->wanted);
    oc_kv_epochs_done(&p->stored);
    oc_kv_epochs_done(&p->labelled);
}

/* An entry that is just above the floor is a mark; see root.h. */
static bool is_new_drop(const struct oc_kv_purge *p, size_t at) {
    const struct oc_kv_epoch *e = &p->wanted.items[at];

    return e->epoch > p->wanted.floor + 1 && e->epoch > oc_kv_epochs_get(&p->done, &e->name);
}

static void next_scope(struct oc_kv_purge *p, const char *prefix) {
    while (p->next_name < p->wanted.count && !is_new_drop(p, p->next_name)) {
        p->next_name++;
    }
    p->cursor.len = 0;
    if (!p->visits_all && p->next_name < p->wanted.count) {
        oc_kv_name_key(prefix, &p->wanted.items[p->next_name++].name, &p->scope);
        return;
    }
    if (p->awaits_drops) {
        oc_kv_epochs_done(&p->wanted);
    } else {
        oc_kv_epochs_done(&p->done);
        p->done = p->wanted;
        p->wanted = (struct oc_kv_epochs){0};
    }
    p->takes_inventory = false;
    p->step = OC_KV_PURGE_IDLE;
}

bool oc_kv_purge_begin(struct oc_kv_purge *p, const char *prefix,
                       const struct oc_kv_epochs *epochs) {
    size_t names = 0;

    OC_CHECK(p->step == OC_KV_PURGE_IDLE);
    (void)oc_kv_epochs_merge(&p->wanted, epochs); /* it was empty */
    if (p->wanted.floor != epochs->floor) {       /* out of memory, which has raised all names */
        oc_kv_epochs_done(&p->wanted);
        return false;
    }
    for (size_t at = 0; at < p->wanted.count; at++) {
        if (is_new_drop(p, at)) {
            names++;
        }
    }
    p->step = OC_KV_PURGE_LISTS;
    p->visits_all = p->wanted.floor > p->done.floor || names > NAMES_MAX || p->takes_inventory;
    p->next_name = p->cursor.len = 0;
    p->has_outdated = p->has_current = p->awaits_drops = false;
    if (p->takes_inventory) {
        oc_kv_epochs_done(&p->stored);
        oc_kv_epochs_done(&p->labelled);
    }
    if (p->visits_all) {
        oc_kv_name_key(prefix, NULL, &p->scope);
    } else {
        next_scope(p, prefix);
    }
    return true;
}

static void set_cursor(struct oc_kv_purge *p, struct oc_span text) {
    p->cursor.len = oc_min(text.len, sizeof p->cursor.text - 1);
    memcpy(p->cursor.text, text.p, p->cursor.len);
}

/* A set that overflows then includes every name. */
static void take_stock(const struct oc_kv_purge *p, struct oc_kv_epochs *set,
                       const struct oc_kv_digest *name) {
    if (p->takes_inventory) {
        (void)oc_kv_epochs_raise(set, name, 1); /* it may be listed already */
    }
}

/* A label stays until its namespace's drop is in the root, so no crash can lose both. */
static bool visit_label(struct oc_kv_purge *p, const struct oc_kv_label_object *label) {
    uint64_t epoch = oc_kv_epochs_get(&p->wanted, &label->name);

    if (oc_kv_epochs_get(&p->wanted, &label->model) > epoch) {
        p->awaits_drops = true;
        return true;
    }
    if (label->epoch < epoch) {
        p->step = OC_KV_PURGE_DELETES;
    } else {
        take_stock(p, &p->labelled, &label->name);
    }
    return false;
}

static void visit_folder(struct oc_kv_purge *p, const struct oc_kv_key_parts *parts) {
    if (memcmp(&parts->name, &p->last_name, sizeof parts->name) != 0) {
        p->last_name = parts->name;
        p->has_outdated = p->has_current = false;
    }
    if (parts->is_layout ? p->has_outdated && !p->has_current
                         : parts->epoch < oc_kv_epochs_get(&p->wanted, &parts->name)) {
        p->has_outdated = true;
        p->step = OC_KV_PURGE_DELETES;
        return;
    }
    if (!parts->is_layout) {
        take_stock(p, &p->stored, &parts->name);
    }
    p->has_current = true;
    p->cursor.text[p->cursor.len++] = AFTER_ALL;
}

bool oc_kv_purge_listed(struct oc_kv_purge *p, const char *prefix, struct oc_span key,
                        struct oc_kv_label_object *ret) {
    struct oc_kv_key_parts parts;

    OC_CHECK(p->step == OC_KV_PURGE_LISTS);
    /* Each step must advance, also over keys that are not ours. */
    if (key.len == 0 ||
        oc_span_compare(oc_span_part(key, 0, oc_min(key.len, sizeof p->cursor.text - 1)),
                        oc_span(p->cursor.text, p->cursor.len)) <= 0) {
        next_scope(p, prefix);
        return false;
    }
    if (oc_kv_key_parse(prefix, key, &parts)) {
        set_cursor(p, oc_span_part(key, 0, parts.folder_len));
        visit_folder(p, &parts);
        return false;
    }
    set_cursor(p, key);
    return oc_kv_label_key_parse(prefix, key, ret) && visit_label(p, ret);
}

void oc_kv_purge_deleted(struct oc_kv_purge *p) {
    OC_CHECK(p->step == OC_KV_PURGE_DELETES);
    p->cursor.text[p->cursor.len++] = AFTER_ALL;
    p->step = OC_KV_PURGE_LISTS;
}
