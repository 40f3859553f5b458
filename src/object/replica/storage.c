/* The machine's way to the store and to its journal. */
#include <stdlib.h>

#include "object/local/local.h"
#include "object/replica/worker.h"

#define JOURNAL_DIR "coordinator"
#define JOURNAL     JOURNAL_DIR "/replica"
#define JOURNAL_NEW JOURNAL ".new"

static_assert((int)OC_COPY_DELETED == OC_OBJECT_DELETED &&
                  (int)OC_COPY_MISSING == OC_OBJECT_MISSING,
              "the kinds are cast");

static struct oc_objects *store_of(void *ctx) {
    return ((struct oc_replication *)ctx)->svc->cfg.objects;
}

static struct oc_copy copy_of(const struct oc_object *obj) {
    return (struct oc_copy){
        .stamp = obj->version,
        .seq = obj->seq,
        .len = obj->len,
        .expires_at_s = obj->expires_at_s,
        .kind = (enum oc_copy_kind)obj->kind,
        .reads = obj->reads,
    };
}

static bool peek(void *ctx, struct oc_span key, struct oc_copy *ret) {
    struct oc_object obj;
    bool there = key.len <= OC_KEY_MAX && oc_objects_peek(store_of(ctx), key, &obj) == 0;

    if (there) {
        *ret = copy_of(&obj);
    }
    return there;
}

static void touch(void *ctx, struct oc_span key) {
    struct oc_object obj;

    (void)oc_objects_find(store_of(ctx), key, &obj); /* it may have gone meanwhile */
}

static uint64_t newest_seq(void *ctx) {
    return oc_objects_newest_version(store_of(ctx));
}

static uint64_t newest_put(void *ctx) {
    return oc_objects_newest_put(store_of(ctx));
}

static void raise_fence(void *ctx, uint64_t fence) {
    oc_objects_raise_fence(store_of(ctx), fence);
}

static uint32_t time_s(void *ctx) {
    return oc_objects_time_s(store_of(ctx));
}

static bool has_evicted(void *ctx) {
    return atomic_load(&((struct oc_replication *)ctx)->evicted);
}

static struct oc_store_space space(void *ctx) {
    return (struct oc_store_space){.free_bytes = oc_objects_room(store_of(ctx)),
                                   .favored_bytes = oc_objects_favored_bytes(store_of(ctx))};
}

static void *scan_new(void *ctx, struct oc_span prefix) {
    return oc_scan_new(store_of(ctx), prefix, true);
}

struct visitor {
    oc_copy_fn *each;
    void *arg;
};

static void visit(void *arg, struct oc_span key, const struct oc_object *obj) {
    const struct visitor *v = arg;
    struct oc_copy copy = copy_of(obj);

    v->each(v->arg, key, &copy);
}

static bool scan_next(void *scan, size_t budget, oc_copy_fn *each, void *arg) {
    return oc_scan_next(scan, budget, visit, &(struct visitor){each, arg});
}

static void scan_free(void *scan) {
    oc_scan_free(scan);
}

/* ---- the journal ---- */

/* Like the store's log, it is synced only under -sync always. */
static int write_at(const struct oc_replication *rep, struct oc_file *file, struct oc_span bytes,
                    uint64_t offset) {
    const struct oc_disk *disk = rep->svc->cfg.disk;
    struct iovec iov = {.iov_len = bytes.len};

    memcpy((void *)&iov.iov_base, (const void *)&bytes.p, sizeof iov.iov_base);
    int rc = disk->pwritev(file, &iov, 1, offset, NULL);

    return rc == 0 && rep->svc->cfg.sync == OC_SYNC_ALWAYS ? disk->sync(file, NULL) : rc;
}

static int replace_journal(struct oc_replication *rep, struct oc_span bytes) {
    const struct oc_disk *disk = rep->svc->cfg.disk;
    struct oc_file *file = NULL;
    int rc = disk->make_dir(disk->ctx, JOURNAL_DIR, NULL);

    rc = rc != 0 ? rc : disk->open(disk->ctx, JOURNAL_NEW, OC_OPEN_CREATE, &file, NULL);
    if (rc != 0) {
        return rc;
    }
    rc = disk->truncate(file, 0, NULL);
    rc = rc != 0 ? rc : write_at(rep, file, bytes, 0);
    rc = rc != 0 ? rc : disk->rename(disk->ctx, JOURNAL_NEW, JOURNAL, NULL);
    if (rc != 0) {
        disk->close(file);
        return rc;
    }
    if (rep->journal != NULL) {
        disk->close(rep->journal);
    }
    rep->journal = file;
    rep->journal_bytes = bytes.len;
    return rep->svc->cfg.sync == OC_SYNC_ALWAYS ? disk->sync_dir(disk->ctx, JOURNAL_DIR, NULL) : 0;
}

static int journal(void *ctx, struct oc_span bytes, enum oc_journal_mode mode) {
    struct oc_replication *rep = ctx;

    if (mode == OC_JOURNAL_REPLACE) {
        return replace_journal(rep, bytes);
    }
    rep->journal_bytes += bytes.len;
    return write_at(rep, rep->journal, bytes, rep->journal_bytes - bytes.len);
}

void oc_replica_close_journal(struct oc_replication *rep) {
    const struct oc_disk *disk = rep->svc->cfg.disk;

    if (rep->journal != NULL) {
        /* On failure, the members find out if a power loss takes its end. */
        (void)disk->sync(rep->journal, NULL);
        (void)disk->sync_dir(disk->ctx, JOURNAL_DIR, NULL);
        disk->close(OC_TAKE(rep->journal));
    }
}

/* A power loss may empty the journal, but must not remove it. If this fails, so does its first
 * write, which is reported. */
static void create_journal(const struct oc_disk *disk) {
    struct oc_file *file;

    if (disk->make_dir(disk->ctx, JOURNAL_DIR, NULL) == 0 &&
        disk->open(disk->ctx, JOURNAL, OC_OPEN_CREATE, &file, NULL) == 0) {
        disk->close(file);
        (void)disk->sync_dir(disk->ctx, JOURNAL_DIR, NULL);
    }
}

int oc_replica_read_file(const struct oc_disk *disk, const char *path, struct oc_buf *out) {
    struct oc_file *file;
    uint64_t size = 0;
    int rc = disk->open(disk->ctx, path, OC_OPEN_READ, &file, NULL);

    if (rc != 0) {
        return rc;
    }
    rc = disk->size(file, &size, NULL);
    rc = rc != 0 ? rc : oc_buf_reserve(out, (size_t)size + 1);
    int64_t got = rc != 0 ? rc : disk->pread(file, out->data, (size_t)size, 0, false, NULL);

    disk->close(file);
    out->len = got > 0 ? (size_t)got : 0;
    return got < 0 ? (int)got : 0;
}

int oc_replica_read_journal(const struct oc_disk *disk, struct oc_buf *out) {
    int rc = oc_replica_read_file(disk, JOURNAL, out);

    if (rc == OC_E_NOT_FOUND) {
        create_journal(disk);
    }
    return rc;
}

int oc_replication_count_members(const struct oc_disk *disk) {
    struct oc_buf journal;

    oc_buf_init(&journal, OC_REPLICA_FILE_MAX);
    int rc = oc_replica_read_file(disk, JOURNAL, &journal);

    rc = rc != 0 ? rc : oc_replica_count_members(oc_buf_span(&journal));
    oc_buf_done(&journal);
    return rc == OC_E_NOT_FOUND ? 0 : rc;
}

int oc_replication_remove_journal(const struct oc_disk *disk, struct oc_error *err) {
    int rc = oc_replica_remove_vote(disk, err);

    rc = rc != 0 ? rc : disk->unlink(disk->ctx, JOURNAL, err);
    return rc == 0 ? disk->sync_dir(disk->ctx, JOURNAL_DIR, err) : rc == OC_E_NOT_FOUND ? 0 : rc;
}

void oc_replica_storage_env(struct oc_replica_env *env) {
    env->peek = peek;
    env->touch = touch;
    env->newest_seq = newest_seq;
    env->newest_put = newest_put;
    env->raise_fence = raise_fence;
    env->time_s = time_s;
    env->has_evicted = has_evicted;
    env->space = space;
    env->scan_new = scan_new;
    env->scan_next = scan_next;
    env->scan_free = scan_free;
    env->journal = journal;
}

/* ---- local writes ---- */

struct storing {
    struct oc_op op;
    struct oc_ask *ask;
    bool starting; /* oc_replica_store has not returned */
    int code;
};

size_t oc_replica_store_bytes(void) {
    return sizeof(struct storing);
}

static void finish_store(struct storing *s) {
    struct oc_ask *ask = s->ask;

    ask->write.code = s->code;
    oc_pool_put(&oc_replica_worker_of(s->op.w->replica)->stores, s);
    ask->write.done(ask);
}

static void stored(struct oc_op *op, const struct oc_op_result *result) {
    struct storing *s = OC_CONTAINER(op, struct storing, op);

    s->code = result->code;
    if (!s->starting) {
        finish_store(s);
    }
}

void oc_replica_store(struct oc_replica_io *io, struct oc_ask *ask) {
    static const struct oc_op_sink sink = {.end = stored};
    struct oc_replica_worker *rw = oc_replica_worker_of(io);
    struct storing *s = oc_pool_get_raw(&rw->stores);
    /* Reads go to the primary, so a copy stays out of the memory tier. */
    struct oc_op_meta meta = {
        .expires_at_ms = oc_expiry_ms(ask->write.expires_at_s, ask->write.expiry_detail),
        .default_expiry = ask->write.expiry_detail == OC_EXPIRY_DEFAULT,
        .content_type = ask->item.content_type,
        .stamp = ask->item.stamp,
        .ignore_through = ask->write.ignore_through,
        .fence = ask->write.fence,
        .only_seq = ask->write.drop_seq,
        .kind = (enum oc_object_kind)ask->write.kind,
        .copy = true,
    };

    if (s == NULL) {
        ask->write.code = OC_E_EXHAUSTED;
        ask->write.done(ask);
        return;
    }
    oc_op_init(&s->op, rw->w, &sink);
    s->ask = ask;
    s->starting = true;
    if (meta.only_seq != 0 || meta.kind != OC_OBJECT_VALUE) {
        oc_local_delete(&s->op, ask->item.key, &meta);
    } else {
        oc_local_put(&s->op, ask->item.key, &meta);
        (void)oc_op_write(&s->op, ask->item.value, 0); /* it is all there is */
        oc_op_finish(&s->op, NULL);
    }
    s->starting = false;
    if (s->op.over) {
        finish_store(s);
    }
}
