/* Lookups and verified reads. What a read returns has passed its checksums and is the record that
 * the lookup named: same key, same version. Anything else is a miss, and the entry is marked so
 * that the next read does not try again. */
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "base/event.h"
#include "base/plant.h"
#include "store/objects/store.h"

#define MOVED_TRIES 3

void oc_object_of(struct oc_objects *s, const struct oc_entry *e, struct oc_object *ret) {
    *ret =
        (struct oc_object){.version = oc_entry_stamp(e),
                           .seq = e->version,
                           .kind = (enum oc_object_kind)e->marker,
                           .len = e->value_len - e->type_len,
                           .type_len = e->type_len,
                           .expires_at_s = oc_time_expiry_s(&s->log, e->version, e->expires_at_s),
                           .expiry_detail = e->expiry_detail,
                           .segment = e->segment,
                           .offset = e->offset,
                           .flags = e->flags};
}

uint64_t oc_objects_time_ms(struct oc_objects *s) {
    struct oc_now now = oc_clock_now(s->cfg.clock);

    return oc_time_us(&s->log, &now) / 1000;
}

uint32_t oc_objects_time_s(struct oc_objects *s) {
    struct oc_now now = oc_clock_now(s->cfg.clock);

    return oc_time_s(&s->log, &now);
}

uint64_t oc_objects_newest_version(struct oc_objects *s) {
    pthread_mutex_lock(&s->log.append_mu);
    uint64_t newest = s->log.hlc.last;
    pthread_mutex_unlock(&s->log.append_mu);
    return newest;
}

uint64_t oc_objects_newest_stamp(struct oc_objects *s) {
    return oc_n_get(&s->log.newest_stamp);
}

uint64_t oc_objects_newest_put(struct oc_objects *s) {
    return atomic_load(&s->log.newest_put);
}

bool oc_objects_lost_writes(struct oc_objects *s) {
    OC_CHECK(s->loaded);
    return s->log.lost_writes;
}

void oc_objects_acknowledge_loss(struct oc_objects *s) {
    if (atomic_exchange(&s->log.loss_pending, false)) {
        (void)oc_vclock_persist(&s->log); /* or with the next ceiling */
    }
}

void oc_objects_acknowledge_loss_soon(struct oc_objects *s) {
    if (atomic_exchange(&s->log.loss_pending, false)) {
        atomic_store(&s->log.clock_due, true);
    }
}

void oc_objects_set_floor(struct oc_objects *s, uint64_t seq, bool for_good) {
    atomic_store(&s->floor, seq);
    if (for_good && seq > atomic_load(&s->floor_for_good)) {
        atomic_store(&s->floor_for_good, seq);
    }
}

static bool is_live(struct oc_objects *s, const struct oc_entry *e) {
    return (e->flags & (OC_ENTRY_TOMBSTONE | OC_ENTRY_LOST)) == 0 &&
           !oc_objects_expired(s, e->version, e->expires_at_s, e->expiry_detail) &&
           !oc_objects_below_floor(s, e->version);
}

int oc_objects_found(struct oc_objects *s, bool there, const struct oc_entry *e,
                     struct oc_object *ret) {
    if (!there || e->marker != 0 || !is_live(s, e)) {
        return OC_E_NOT_FOUND;
    }
    oc_object_of(s, e, ret);
    return 0;
}

int oc_objects_peeked(struct oc_objects *s, struct oc_shard *shard, struct oc_span key,
                      const struct oc_entry *e, struct oc_object *ret) {
    struct oc_entry with_reads = *e;

    if (!is_live(s, e)) {
        return OC_E_NOT_FOUND;
    }
    oc_entry_add_reads(&with_reads, oc_hot_reads(shard, key));
    oc_object_of(s, e, ret);
    ret->reads = (uint8_t)((with_reads.flags & OC_ENTRY_READS) / OC_ENTRY_READ);
    ret->quiet = true;
    return 0;
}

int oc_objects_find(struct oc_objects *s, struct oc_span key, struct oc_object *ret) {
    struct oc_shard *shard = oc_shard_of(s, key);
    struct oc_entry e;

    OC_MAGIC_CHECK(s, OC_OBJECTS_MAGIC);
    pthread_mutex_lock(&shard->mu);
    bool there = oc_index_find_read(shard->index, key, &e);
    pthread_mutex_unlock(&shard->mu);
    return oc_objects_found(s, there, &e, ret);
}

int oc_objects_peek(struct oc_objects *s, struct oc_span key, struct oc_object *ret) {
    struct oc_shard *shard = oc_shard_of(s, key);
    struct oc_entry e;

    OC_MAGIC_CHECK(s, OC_OBJECTS_MAGIC);
    pthread_mutex_lock(&shard->mu);
    int rc = oc_index_find(shard->index, key, &e) ? oc_objects_peeked(s, shard, key, &e, ret)
                                                  : OC_E_NOT_FOUND;
    pthread_mutex_unlock(&shard->mu);
    return rc;
}

bool oc_objects_unreadable(struct oc_objects *s, struct oc_span key, struct oc_object *obj) {
    struct oc_shard *shard = oc_shard_of(s, key);
    struct oc_entry e;
    bool moved = false, lost = false;

    pthread_mutex_lock(&shard->mu);
    if (oc_index_find(shard->index, key, &e) && e.version == obj->seq) {
        if (e.segment != obj->segment || e.offset != obj->offset) {
            obj->segment = e.segment;
            obj->offset = e.offset;
            obj->flags = e.flags;
            moved = true;
        } else if ((e.flags & OC_ENTRY_LOST) == 0) {
            struct oc_entry was = e;

            e.flags |= OC_ENTRY_LOST;
            lost = oc_index_update(shard->index, key, e.version, &e);
            oc_hot_forget(shard, key);
            oc_objects_account(s, key.len, &was, &e);
        }
    }
    pthread_mutex_unlock(&shard->mu);
    if (lost) {
        oc_n_add(&s->lost_entries, 1);
        oc_n_add(&s->log.n.corrupt_records, 1);
        oc_event(OC_EV_QUARANTINE, obj->segment, obj->offset);
    }
    return moved;
}

bool oc_object_is_small(const struct oc_object *obj) {
    return (obj->flags & OC_ENTRY_FILE) == 0;
}

size_t oc_objects_read_room(struct oc_span key, const struct oc_object *obj) {
    return OC_REC_HEADER_BYTES + (obj->version != obj->seq ? OC_REC_STAMP_BYTES : 0) + key.len +
           obj->type_len + (size_t)obj->len;
}

static uint64_t offset_of(const struct oc_object *obj) {
    return (uint64_t)obj->offset * 8;
}

/* What a read of `n` bytes gave. OC_E_DATA_LOSS: they are not that record. */
static int verify_record(struct oc_span key, const struct oc_object *obj, uint64_t salt, void *dst,
                         int64_t n, struct oc_span *ret_value) {
    size_t want = oc_objects_read_room(key, obj), need;
    uint64_t offset = offset_of(obj);
    struct oc_record r;

    if (n == OC_DISK_WOULD_WAIT) {
        return OC_AGAIN;
    }
    if (n < 0) {
        return OC_E_UNAVAILABLE;
    }
    if (OC_PLANT(NO_VERIFY) && (size_t)n == want) {
        *ret_value = oc_span((const uint8_t *)dst + want - obj->len, (size_t)obj->len);
        return 0;
    }
    if ((size_t)n < want ||
        oc_rec_decode(oc_span(dst, want), salt, offset, offset + want + 8, &r, &need) != 0 ||
        r.kind != OC_REC_PUT || r.version != obj->seq || !oc_span_equal(r.key, key) ||
        r.type_len != obj->type_len || r.value.len != obj->type_len + obj->len ||
        !oc_rec_value_ok(&r)) {
        return OC_E_DATA_LOSS;
    }
    *ret_value = oc_span(r.value.p + r.type_len, (size_t)obj->len);
    return 0;
}

static int read_record(struct oc_objects *s, struct oc_span key, const struct oc_object *obj,
                       void *dst, bool nowait, struct oc_span *ret_value) {
    struct oc_handle *h = NULL;
    int rc = oc_seglog_segment(&s->log, oc_segments_id(&s->log, obj->segment), nowait, &h, NULL);

    if (rc != 0) {
        return rc == OC_E_NOT_FOUND ? OC_E_DATA_LOSS : rc;
    }
    int64_t n = s->log.disk->pread(h->file, dst, oc_objects_read_room(key, obj), offset_of(obj),
                                   nowait, NULL);
    uint64_t salt = h->salt;
    oc_handle_put(h);
    return verify_record(key, obj, salt, dst, n, ret_value);
}

int oc_objects_read(struct oc_objects *s, struct oc_span key, const struct oc_object *obj,
                    void *dst, bool nowait, struct oc_span *ret_value) {
    struct oc_object at = *obj;

    OC_MAGIC_CHECK(s, OC_OBJECTS_MAGIC);
    OC_CHECK(oc_object_is_small(obj));
    for (int i = 0; i < MOVED_TRIES; i++) {
        int rc = read_record(s, key, &at, dst, nowait, ret_value);

        if (rc == 0) {
            oc_hot_admit(s, key, &at, *ret_value);
        }
        if (rc != OC_E_DATA_LOSS) {
            return rc == 0 || rc == OC_AGAIN ? rc : OC_E_UNAVAILABLE;
        }
        if (!oc_objects_unreadable(s, key, &at) || !oc_object_is_small(&at)) {
            break;
        }
    }
    return OC_E_NOT_FOUND;
}

bool oc_objects_try_part(struct oc_objects *s, const struct oc_object *obj, uint64_t offset,
                         void *dst, size_t len, uint32_t crc) {
    struct oc_handle *h;

    if (oc_seglog_segment(&s->log, oc_segments_id(&s->log, obj->segment), true, &h, NULL) != 0) {
        return false;
    }
    int64_t n = s->log.disk->pread(h->file, dst, len, offset_of(obj) + offset, true, NULL);

    oc_handle_put(h);
    return n == (int64_t)len && oc_crc32c(0, dst, len) == crc;
}

static void read_all(const struct oc_disk *disk, struct oc_disk_read *reads, unsigned count) {
    if (disk->pread_many != NULL) {
        disk->pread_many(disk->ctx, reads, count);
        return;
    }
    for (unsigned i = 0; i < count; i++) {
        struct oc_disk_read *r = &reads[i];

        r->result = disk->pread(r->file, r->dst, r->len, r->offset, true, NULL);
    }
}

void oc_objects_read_many(struct oc_objects *s, struct oc_read *reads, unsigned count) {
    struct oc_disk_read disk_reads[OC_READ_MANY_MAX];
    struct oc_handle *handles[OC_READ_MANY_MAX];
    struct oc_read *asked[OC_READ_MANY_MAX];
    unsigned n = 0;

    OC_MAGIC_CHECK(s, OC_OBJECTS_MAGIC);
    OC_CHECK(count <= OC_READ_MANY_MAX);
    for (unsigned i = 0; i < count; i++) {
        struct oc_read *r = &reads[i];

        OC_CHECK(oc_object_is_small(r->obj));
        r->result = OC_AGAIN;
        if (oc_seglog_segment(&s->log, oc_segments_id(&s->log, r->obj->segment), true, &handles[n],
                              NULL) == 0) {
            disk_reads[n] = (struct oc_disk_read){.file = handles[n]->file,
                                                  .dst = r->dst,
                                                  .len = oc_objects_read_room(r->key, r->obj),
                                                  .offset = offset_of(r->obj)};
            asked[n++] = r;
        }
    }
    read_all(s->log.disk, disk_reads, n);
    for (unsigned i = 0; i < n; i++) {
        struct oc_read *r = asked[i];

        if (verify_record(r->key, r->obj, handles[i]->salt, r->dst, disk_reads[i].result,
                          &r->value) == 0) {
            r->result = 0;
            oc_hot_admit(s, r->key, r->obj, r->value);
        }
        oc_handle_put(handles[i]);
    }
}

/* ---- large objects ---- */

struct oc_reader {
    uint32_t magic;
    struct oc_objects *store;
    struct oc_object obj;
    struct oc_handle *handle;
    struct oc_hot_reader hot;
    size_t key_len;
    uint8_t key[];
};

/* The handle passes to the reader, or is put on failure. */
static int reader_make(struct oc_objects *s, struct oc_span key, const struct oc_object *obj,
                       struct oc_handle *h, struct oc_reader **ret, struct oc_error *err) {
    struct oc_reader *r = malloc(sizeof *r + key.len);
    if (r == NULL) {
        oc_handle_put(h);
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for a reader");
    }
    *r = (struct oc_reader){
        .magic = OC_READER_MAGIC, .store = s, .obj = *obj, .handle = h, .key_len = key.len};
    memcpy(r->key, key.p, key.len);
    *ret = r;
    return 0;
}

int oc_reader_open(struct oc_objects *s, struct oc_span key, const struct oc_object *obj,
                   struct oc_reader **ret, struct oc_error *err) {
    struct oc_entry e = {.segment = obj->segment, .offset = obj->offset};
    struct oc_handle *h = NULL;

    OC_MAGIC_CHECK(s, OC_OBJECTS_MAGIC);
    OC_CHECK(!oc_object_is_small(obj));
    int rc = oc_files_get(&s->log.files, OC_KIND_VALUE, oc_entry_file(&e), 0, &h, err);
    if (rc == OC_E_NOT_FOUND) {
        struct oc_object at = *obj;

        /* Overwritten and unlinked since the lookup, or lost. */
        (void)oc_objects_unreadable(s, key, &at);
        return rc;
    }
    if (rc != 0) {
        return rc == OC_E_EXHAUSTED ? rc : OC_E_UNAVAILABLE;
    }
    return reader_make(s, key, obj, h, ret, err);
}

int oc_reader_try_open(struct oc_objects *s, struct oc_span key, const struct oc_object *obj,
                       struct oc_reader **ret) {
    struct oc_entry e = {.segment = obj->segment, .offset = obj->offset};

    OC_MAGIC_CHECK(s, OC_OBJECTS_MAGIC);
    OC_CHECK(!oc_object_is_small(obj));
    struct oc_handle *h = oc_files_peek(&s->log.files, OC_KIND_VALUE, oc_entry_file(&e));
    return h == NULL ? OC_AGAIN : reader_make(s, key, obj, h, ret, NULL);
}

int oc_reader_chunk(struct oc_reader *r, uint64_t offset, void *dst, bool nowait,
                    struct oc_span *ret) {
    struct oc_span value;

    OC_MAGIC_CHECK(r, OC_READER_MAGIC);
    if (offset >= r->obj.len) {
        return OC_E_RANGE;
    }
    offset += r->obj.type_len;
    int rc = oc_valfile_read(r->handle, r->obj.type_len + r->obj.len, offset / OC_CHUNK_BYTES, dst,
                             nowait, &value, NULL);
    if (rc == OC_E_DATA_LOSS) {
        (void)oc_objects_unreadable(r->store, oc_span(r->key, r->key_len), &r->obj);
    }
    if (rc == 0) {
        size_t skip = (size_t)(offset % OC_CHUNK_BYTES);

        oc_hot_reader_chunk(r->store, &r->hot, oc_span(r->key, r->key_len), &r->obj, offset - skip,
                            value);
        *ret = oc_span(value.p + skip, value.len - skip);
    }
    return rc;
}

static void reader_free(struct oc_reader *r) {
    oc_hot_reader_done(&r->hot);
    r->magic = 0;
    free(r);
}

bool oc_reader_try_part(struct oc_reader *r, uint64_t offset, void *dst, size_t len, uint32_t crc) {
    OC_MAGIC_CHECK(r, OC_READER_MAGIC);
    return oc_valfile_try_read_part(r->handle, r->obj.type_len + offset, dst, len, crc);
}

void oc_reader_close(struct oc_reader *r) {
    OC_MAGIC_CHECK(r, OC_READER_MAGIC);
    oc_handle_put(r->handle);
    reader_free(r);
}

bool oc_reader_try_close(struct oc_reader *r) {
    OC_MAGIC_CHECK(r, OC_READER_MAGIC);
    if (!oc_handle_put_unless_last(r->handle)) {
        return false;
    }
    reader_free(r);
    return true;
}
