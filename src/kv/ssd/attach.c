/* Takes directories into use: at the start, and later those that were left out then. A late one is
 * read on its I/O thread, one segment in each job, while the tier serves the others. */
#include <errno.h>
#include <stdlib.h>

#include "base/log.h"
#include "core/kv/ssd/quorum.h"
#include "io/activity.h"
#include "kv/ssd/path.h"

#define RETRY_NS        OC_NS_PER_S
#define FAILED_RETRY_NS (60 * OC_NS_PER_S) /* each attempt makes a failing drive log errors */

/* A mistake in the configuration or a volume that is not mounted yet, and no failed drive. */
static bool is_wrong_path(int errnum) {
    return errnum == ENOENT || errnum == ENOTDIR || errnum == EACCES || errnum == ENAMETOOLONG;
}

static bool is_open(const struct oc_kv_path *p) {
    return !oc_kv_path_is_left_out(p) || p->attachment.step != OC_KV_ATTACH_OPEN;
}

static bool has_quorum(const struct oc_kv_ssd *ssd) {
    size_t states = 0, unreadable = 0;

    for (const struct oc_kv_path *p = ssd->paths; p < ssd->paths + ssd->path_count; p++) {
        if (p->files.has_state) {
            states++;
        } else if (!is_open(p)) {
            unreadable++;
        }
    }
    return states == 0 || oc_kv_quorum_knows_drops(ssd->path_count, states, unreadable);
}

/* Its files stay as they are, until more directories can be read. */
static void await_quorum(struct oc_kv_path *p) {
    p->attachment.step = OC_KV_ATTACH_DROPS;
    oc_error_set(&p->failure, OC_E_PRECONDITION,
                 "'%.150s' is kept but not used, because only the unreadable directories may know "
                 "of a drop",
                 p->files.path);
}

/* Among the usable directories, so that adding a wrong path evicts nothing from them. */
static void divide_capacity(struct oc_kv_ssd *ssd) {
    size_t usable = 0;

    for (size_t i = 0; i < ssd->path_count; i++) {
        if (!oc_kv_path_is_left_out(&ssd->paths[i])) {
            usable++;
        }
    }
    for (size_t i = 0; usable > 0 && i < ssd->path_count; i++) {
        struct oc_kv_path *p = &ssd->paths[i];

        if (!oc_kv_path_is_left_out(p)) {
            p->capacity_bytes = ssd->cfg.capacity_bytes / usable;
            if (p->volume.capacity == 0 || p->volume.capacity > p->capacity_bytes) {
                p->volume.capacity = p->capacity_bytes;
            }
        }
    }
}

static void retry_later(struct oc_kv_path *p) {
    int errnum = p->files.errnum;

    p->attachment.step = OC_KV_ATTACH_OPEN;
    p->attachment.due_ns =
        oc_mono_ns() + (errnum == 0 || is_wrong_path(errnum) ? RETRY_NS : FAILED_RETRY_NS);
}

static void add_segment(struct oc_kv_path *p, struct oc_kv_found_segment *found) {
    p->volume.next_id = found->id + 1;
    if (found->exists &&
        oc_kv_volume_recover(&p->ssd->index, &p->volume, found->id, found->data_bytes,
                             found->index_bytes, oc_span(found->index, found->index_len),
                             oc_span(found->times, found->times_len)) != 0) {
        found->is_damaged = true;
    }
    if (found->is_damaged) {
        p->damaged++;
    }
    if (found->is_left_over) {
        p->has_leftovers = true;
    }
    free(OC_TAKE(found->index));
    free(OC_TAKE(found->times));
}

static void add_labels(struct oc_kv_path *p) {
    struct oc_kv_attachment *a = &p->attachment;

    if (a->models_len > 0 &&
        oc_kv_models_parse(oc_span(a->models, a->models_len), p->ssd->store) != 0) {
        oc_log(OC_LOG_WARN,
               "cannot read orbitkv.models, so `orbitkv drop` lists the SSD's older namespaces "
               "without their models",
               OC_F_STR("path", p->files.path));
    }
    free(OC_TAKE(a->models));
    a->models_len = 0;
}

static void report_opened(struct oc_kv_path *p, uint64_t room_bytes) {
    oc_kv_path_fit(p, room_bytes);
    oc_kv_count(p->ssd->metrics, OC_KV_S_DAMAGED, 0, (int64_t)p->damaged);
    oc_log(p->damaged > 0 ? OC_LOG_WARN : OC_LOG_INFO, "opened an SSD cache",
           OC_F_STR("path", p->files.path), OC_F_U64("capacity_bytes", p->volume.capacity),
           OC_F_U64("used_bytes", p->volume.used), OC_F_U64("damaged_segments", p->damaged));
}

/* ---- at the start ---- */

static void leave_out(struct oc_kv_path *p) {
    p->capacity_bytes = p->volume.capacity = 0;
    p->volume.paused = true;
    p->resume_ns = UINT64_MAX;
    p->durable_version = oc_kv_store_epochs_version(p->ssd->store); /* no drop waits for that one */
    if (!is_open(p)) {
        retry_later(p);
    }
    /* Chains that it cuts are whole again when it returns, so they leave only to make room. */
    oc_kv_store_begin_unproven_gap(p->ssd->store);
    oc_log(OC_LOG_WARN, "starting without an SSD directory; it is used once it works",
           OC_F_STR("cause", p->failure.msg));
}

static bool all_paths_are_wrong(const struct oc_kv_ssd *ssd) {
    for (size_t i = 0; i < ssd->path_count; i++) {
        if (!is_wrong_path(ssd->paths[i].files.errnum)) {
            return false;
        }
    }
    return ssd->path_count > 0;
}

static int recover_now(struct oc_kv_path *p) {
    struct oc_kv_segment_ids ids = {0};
    int r = oc_kv_files_list(&p->files, &ids, &p->failure);

    p->attachment.models_len = oc_kv_files_load_models(&p->files, &p->attachment.models);
    add_labels(p);
    for (size_t i = 0; i < ids.count; i++) {
        struct oc_kv_found_segment found;

        oc_kv_files_load(&p->files, ids.items[i], &found);
        add_segment(p, &found);
    }
    free(ids.items);
    return r;
}

int oc_kv_paths_recover(struct oc_kv_ssd *ssd, struct oc_error *err) {
    struct oc_kv_path *end = ssd->paths + ssd->path_count;
    bool knows_drops = has_quorum(ssd);

    if (all_paths_are_wrong(ssd) && !ssd->cfg.starts_without_paths) {
        return oc_error_set(err, ssd->paths->failure.code, "%s", ssd->paths->failure.msg);
    }
    for (struct oc_kv_path *p = ssd->paths; p < end; p++) {
        p->volume.capacity = 0;
        if (!knows_drops && !oc_kv_path_is_left_out(p)) {
            await_quorum(p);
        }
    }
    divide_capacity(ssd);
    oc_kv_store_set_ssd_capacity(ssd->store, ssd->cfg.capacity_bytes);
    for (struct oc_kv_path *p = ssd->paths; p < end; p++) {
        if (oc_kv_path_is_left_out(p) || recover_now(p) != 0) {
            leave_out(p);
        }
    }
    for (struct oc_kv_path *p = ssd->paths; p < end; p++) {
        if (!oc_kv_path_is_left_out(p)) {
            report_opened(p, oc_kv_files_room(&p->files));
        }
    }
    return 0;
}

/* ---- later ---- */

/* On an I/O thread. The loop reads p->files meanwhile, so the job changes only a copy. */
static void run_step(struct oc_job *job) {
    OC_DEVICE_CALL();
    struct oc_kv_path *p = OC_CONTAINER(job, struct oc_kv_path, job);
    struct oc_kv_attachment *a = &p->attachment;

    a->code = 0;
    if (a->step == OC_KV_ATTACH_OPEN) {
        oc_kv_files_close(&a->files);
        a->files.errnum = 0;
        a->code = oc_kv_files_open(&a->files, p->files.path, &a->epochs, &a->error);
    } else if (a->step == OC_KV_ATTACH_LIST) {
        a->code = oc_kv_files_list(&a->files, &a->ids, &a->error);
        a->models_len = oc_kv_files_load_models(&a->files, &a->models);
        p->room_bytes = oc_kv_files_room(&a->files);
    } else {
        oc_kv_files_load(&a->files, a->ids.items[a->loaded], &a->segment);
    }
}

static void take_into_use(struct oc_kv_path *p) {
    oc_kv_attachment_done(&p->attachment);
    p->failure.code = 0;
    p->resume_ns = 0;
    divide_capacity(p->ssd);
    report_opened(p, p->room_bytes);
    oc_kv_store_end_unproven_gap(p->ssd->store);
}

static void on_step(struct oc_job *job) {
    struct oc_kv_path *p = OC_CONTAINER(job, struct oc_kv_path, job);
    struct oc_kv_attachment *a = &p->attachment;

    p->writing = false;
    if (a->step != OC_KV_ATTACH_LOAD) {
        p->files = a->files;
    }
    if (a->step == OC_KV_ATTACH_OPEN) {
        p->ssd->drops.learn(p->ssd->drops.arg, &a->epochs);
        oc_kv_epochs_done(&a->epochs);
        oc_kv_store_resume_time(p->ssd->store, p->files.last_clock);
    }
    add_labels(p);
    if (a->code != 0) {
        p->failure = a->error;
        retry_later(p);
    } else if (a->step == OC_KV_ATTACH_OPEN) {
        a->step = OC_KV_ATTACH_DROPS;
        oc_error_set(&p->failure, OC_E_UNAVAILABLE,
                     "'%.150s' is back, and is read once the dropped namespaces are known",
                     p->files.path);
    } else if (a->step == OC_KV_ATTACH_LIST) {
        a->step = OC_KV_ATTACH_LOAD;
        oc_error_set(&p->failure, OC_E_UNAVAILABLE, "'%.150s' is being read", p->files.path);
    } else {
        add_segment(p, &a->segment);
        a->loaded++;
    }
    if (a->step == OC_KV_ATTACH_LOAD && a->loaded == a->ids.count) {
        take_into_use(p);
    }
    oc_kv_ssd_wake(p->ssd);
}

void oc_kv_path_attach(struct oc_kv_path *p, uint64_t now_ns) {
    const struct oc_kv_ssd_drops *drops = &p->ssd->drops;
    struct oc_kv_attachment *a = &p->attachment;

    if (drops->learn == NULL || now_ns < a->due_ns) {
        return;
    }
    if (a->step == OC_KV_ATTACH_DROPS && !has_quorum(p->ssd)) {
        await_quorum(p);
        return;
    }
    if (a->step == OC_KV_ATTACH_DROPS && !drops->are_known(drops->arg)) {
        return;
    }
    if (a->step == OC_KV_ATTACH_DROPS) {
        a->step = OC_KV_ATTACH_LIST;
    }
    if (a->step != OC_KV_ATTACH_LOAD) {
        a->files = p->files;
    }
    p->writing = true;
    p->job = (struct oc_job){.run = run_step, .done = on_step};
    OC_CHECK(oc_movers_submit(p->threads, p->ssd->loop, &p->job) == 0);
}

void oc_kv_attachment_done(struct oc_kv_attachment *a) {
    free(OC_TAKE(a->ids.items));
}
