/* Drops namespaces, here and on the other managers. A drop goes into etcd's record, or a standalone
 * manager's file, and the members confirm it in calls. docs/reference/kv/weights.md states the
 * guarantees, and core/kv/drops/README.md the rules. It belongs to the control loop. */
#ifndef OC_KV_MANAGER_DROP_H
#define OC_KV_MANAGER_DROP_H

#include <jansson.h>

#include "core/kv/drops/marks.h"
#include "core/kv/drops/record.h"
#include "kv/cluster/calls.h"
#include "kv/manager/drop/file.h"
#include "kv/manager/engines/engines.h"

struct oc_kv_drop;
struct oc_kv_inquiry;

struct oc_kv_dropper {
    struct oc_kv_engines *engines;
    struct oc_kv_members *members; /* NULL: standalone */
    struct oc_kv_calls *calls;
    struct oc_map by_incarnation;
    struct oc_list peers, drops;
    size_t drop_count, call_count;
    struct oc_kv_ration waiting; /* the drops */
    struct oc_timer timer;
    struct oc_kv_drop_record record;
    struct oc_kv_marks marks;
    uint64_t write_ns; /* 0, or when the record that is behind will be written */
    struct oc_kv_drop_file *file;
    struct oc_kv_listener new_labels;
    uint64_t labels_version; /* of the store's, which have followed their models' drops */
    struct oc_list inquiries;
    uint64_t started_ns;
    bool has_left; /* etcd with a goodbye, and has not read the drops again */
    /* The epoch of that registration if the record was partial then, otherwise UINT64_MAX. */
    uint64_t partial_epoch;
    bool stopped;
};

/* It withholds the SSD's recovered blocks and the shared tier until it has read the drops. `file`
 * is open if there are no `members`. */
void oc_kv_dropper_init(struct oc_kv_dropper *d, struct oc_kv_engines *engines,
                        struct oc_kv_members *members, struct oc_kv_calls *calls,
                        struct oc_kv_drop_file *file);
/* Applies etcd's record, so it precedes whatever serves peers. */
void oc_kv_dropper_members_changed(struct oc_kv_dropper *d);
/* Call it before a goodbye after which the manager may return. */
void oc_kv_dropper_leave(struct oc_kv_dropper *d);
/* Ends the waiting drops with an error. It goes on learning of the others' drops. */
void oc_kv_dropper_stop(struct oc_kv_dropper *d);
void oc_kv_dropper_done(struct oc_kv_dropper *d); /* also if it is zeroed */
/* What it waits for before it serves the withheld blocks, or NULL. */
const char *oc_kv_dropper_awaits(const struct oc_kv_dropper *d);
/* The same as a reason not to be ready. A shared tier that is down counts only at first. */
const char *oc_kv_dropper_problem(const struct oc_kv_dropper *d);
/* Why this process will never serve the SSD's recovered blocks, or NULL. */
const char *oc_kv_dropper_doubt(const struct oc_kv_dropper *d);

extern const struct oc_method oc_kv_drop_method;

/* With `err` NULL, etcd, all managers that may be running and their disks have confirmed. Otherwise
 * its code is OC_E_PRECONDITION. `is_unknown`: it was of a model, which no member lists. */
typedef void (*oc_kv_drop_fn)(void *arg, const struct oc_error *err, bool is_unknown);

/* Drops a name, or with NULL all of them, on this manager before it returns. `fn` is called later.
 * If this fails, nothing was dropped. The operator is tenant 0. `ret` may be NULL. */
int oc_kv_drop_start(struct oc_kv_dropper *d, const struct oc_kv_digest *name, uint8_t tenant,
                     oc_kv_drop_fn fn, void *arg, struct oc_kv_drop **ret, struct oc_error *err);
/* The same for an engine. A manager that has left etcd and is silent does not make it fail. */
int oc_kv_drop_reset(struct oc_kv_dropper *d, const struct oc_kv_digest *name, uint8_t tenant,
                     oc_kv_drop_fn fn, void *arg, struct oc_error *err);
/* The same for an operator's drop of every namespace that has this label, or gets it later. `ret`
 * is required. */
int oc_kv_drop_model(struct oc_kv_dropper *d, struct oc_span model, oc_kv_drop_fn fn, void *arg,
                     struct oc_kv_drop **ret, struct oc_error *err);
/* `fn` is not called. The drop goes on. */
void oc_kv_drop_cancel(struct oc_kv_drop *drop);
/* A model's drop is recorded under a name of its own, from which every manager derives the same
 * epoch for each of the model's namespaces when it learns the label. */
struct oc_kv_digest oc_kv_name_of_model(struct oc_span model);
/* Call it before a namespace is opened with this label: it applies the model's last drop. If it
 * fails, the namespace must not be used. */
int oc_kv_dropper_label(struct oc_kv_dropper *d, const struct oc_kv_digest *name,
                        const struct oc_kv_digest *model, uint8_t tenant, struct oc_error *err);

/* Takes `page`, which is NULL without memory and at a stop. docs/reference/kv/operations.md has its
 * form. */
typedef void (*oc_kv_inquiry_fn)(void *arg, json_t *page);
/* Asks every member once whether it has erased all dropped blocks, and if `asks_unnamed`, which
 * namespaces have blocks but no model. `fn` is called later. OC_E_EXHAUSTED if too many are open.
 */
int oc_kv_inquiry_start(struct oc_kv_dropper *d, bool asks_unnamed, oc_kv_inquiry_fn fn, void *arg,
                        struct oc_kv_inquiry **ret);
void oc_kv_inquiry_cancel(struct oc_kv_inquiry *q); /* `fn` is not called */

#endif
