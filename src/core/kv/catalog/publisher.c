/* An update holds the oldest entries of the journal. Only if that empties the journal, it also
 * holds blocks from the scan. Every record is therefore newer than those before it, the host
 * applies them blindly, and a snapshot equals the store at the moment when its scan ends. */
#include "core/kv/catalog/publisher.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "base/plant.h"

#define SCAN_STEPS 2048u        /* blocks visited for one update; other hosts' blocks count too */
#define BATCH_NS   OC_NS_PER_MS /* between deltas that are not full */
/* In a larger cluster that time is longer, so that a host gets at most 4,000 such deltas a second.
 */
#define BATCH_NS_PER_MEMBER (OC_NS_PER_S / 4000)
#define RETRY_MIN_NS        (10 * OC_NS_PER_MS)
#define RETRY_MAX_NS        OC_NS_PER_S
/* While blocks are missing, the host is asked this often whether it has room. */
#define REPAIR_NS OC_NS_PER_S
/* Snapshots for missing blocks are also at least so many times their duration apart. */
#define REPAIR_PAUSE_FACTOR 10u
#define BACKLOG_RECORDS     65536u /* that go before a snapshot */

int oc_kv_publisher_init(struct oc_kv_publisher *p, struct oc_kv_store *store, unsigned shards,
                         uint64_t journal_bytes, uint64_t seed) {
    size_t capacity = journal_bytes / sizeof *p->journal;

    *p = (struct oc_kv_publisher){
        .store = store, .shards = shards, .heartbeat_ns = OC_KV_HEARTBEAT_NS};
    p->update.ids = p->ids;
    p->update.sequences = p->sequences;
    oc_rng_init(&p->rng, seed);
    p->journal_capacity = capacity > 0 ? capacity : 1;
    p->journal = malloc(p->journal_capacity * sizeof *p->journal);
    return p->journal == NULL ? OC_E_EXHAUSTED : OC_OK;
}

/* Any gapless run of the newest changes may precede a scan. Half of the journal stays free for the
 * changes during it. */
static void trim_backlog(struct oc_kv_publisher *p) {
    size_t excess = oc_excess(p->journal_count, oc_min(p->journal_capacity / 2, BACKLOG_RECORDS));

    if (excess > 0) {
        p->journal_head = (p->journal_head + excess) % p->journal_capacity;
        p->journal_count -= excess;
    }
}

/* Leaves the present generation. */
static void abandon(struct oc_kv_publisher *p, enum oc_kv_stream_phase phase) {
    if (p->phase == OC_KV_STREAM_SNAPSHOT) {
        oc_kv_scan_end(&p->scan);
    }
    p->phase = phase;
    trim_backlog(p);
}

void oc_kv_publisher_done(struct oc_kv_publisher *p) {
    oc_kv_publisher_close(p);
    free(OC_TAKE(p->journal));
}

void oc_kv_publisher_close(struct oc_kv_publisher *p) {
    abandon(p, OC_KV_STREAM_CLOSED);
    p->update_state = OC_KV_UPDATE_NONE;
    p->shown = (struct oc_kv_mark){0};
}

void oc_kv_publisher_open(struct oc_kv_publisher *p) {
    oc_kv_publisher_close(p);
    p->phase = OC_KV_STREAM_RESTART;
    p->retry_ns = 0;
    p->failures = 0;
    p->attempts = 0;
}

const struct oc_kv_update *oc_kv_publisher_withdraw(struct oc_kv_publisher *p) {
    oc_kv_publisher_close(p);
    p->update.generation++;
    p->update.index = 0;
    p->update.count = 0;
    p->update.commit = true;
    return &p->update;
}

static struct oc_kv_journal_entry entry_of(uint64_t id, const struct oc_kv_record *record) {
    _Static_assert(OC_KV_SHARES_MAX == OC_KV_SHARE_MASK + 1, "a share fits its bits");
    return (struct oc_kv_journal_entry){
        id, (record->present ? record->sequence : 0) & OC_KV_SEQUENCE_MASK,
        record->share & OC_KV_SHARE_MASK};
}

static void journal_add(struct oc_kv_publisher *p, uint64_t id, const struct oc_kv_record *record) {
    size_t at = (p->journal_head + p->journal_count++) % p->journal_capacity;

    p->journal[at] = entry_of(id, record);
}

void oc_kv_publisher_record(struct oc_kv_publisher *p, uint64_t id,
                            const struct oc_kv_record *record) {
    OC_DCHECK((p->shards & oc_kv_shard_bit(id)) != 0 && (record->present || p->blocks > 0));
    p->blocks = record->present ? p->blocks + 1 : p->blocks - 1;
    p->made.changes++;
    if (p->update.generation == 0) {
        return; /* the blocks that a start recovers are not new */
    }
    if (p->journal_count == p->journal_capacity) {
        p->stats.history_gaps++;
        if (OC_PLANT(KV_JOURNAL_GAP)) {
            return;
        }
        abandon(p, OC_KV_STREAM_RESTART);
    }
    journal_add(p, id, record);
    if (p->phase == OC_KV_STREAM_CLOSED || p->phase == OC_KV_STREAM_RESTART) {
        trim_backlog(p);
    }
}

bool oc_kv_publisher_wants_uses(const struct oc_kv_publisher *p) {
    return p->ack.wants_uses && p->phase == OC_KV_STREAM_LIVE &&
           p->journal_count < p->journal_capacity / 4;
}

void oc_kv_publisher_use(struct oc_kv_publisher *p, uint64_t id,
                         const struct oc_kv_record *record) {
    if (oc_kv_publisher_wants_uses(p)) {
        p->made.changes++;
        journal_add(p, id, record);
    }
}

/* Doubles with each try from 1 on. Up to a quarter is taken off at random. */
static uint64_t backoff_ns(struct oc_kv_publisher *p, unsigned tries) {
    uint64_t ns = RETRY_MIN_NS << (tries < 16 ? tries - 1 : 15);

    ns = ns < RETRY_MAX_NS ? ns : RETRY_MAX_NS;
    return ns - oc_rng_below(&p->rng, ns / 4);
}

uint64_t oc_kv_publisher_due_ns(const struct oc_kv_publisher *p) {
    if (p->phase == OC_KV_STREAM_CLOSED || p->update_state == OC_KV_UPDATE_SENT) {
        return UINT64_MAX;
    }
    if (p->phase == OC_KV_STREAM_RESTART) {
        return p->retry_ns > p->snapshot_ns || p->attempts == 0 ? p->retry_ns : p->snapshot_ns;
    }
    if (p->update_state == OC_KV_UPDATE_FAILED) {
        return p->retry_ns;
    }
    if (p->phase == OC_KV_STREAM_SNAPSHOT || p->made.updates < p->updates_awaited ||
        p->journal_count >= OC_KV_UPDATE_RECORDS || p->journal_count > p->journal_capacity / 2) {
        return 0;
    }
    if (p->journal_count > 0) {
        uint64_t pause_ns = p->members * BATCH_NS_PER_MEMBER;

        return p->sent_ns + (pause_ns > BATCH_NS ? pause_ns : BATCH_NS);
    }
    return p->sent_ns +
           (p->ack.missing > 0 && REPAIR_NS < p->heartbeat_ns ? REPAIR_NS : p->heartbeat_ns);
}

static void append(struct oc_kv_publisher *p, struct oc_kv_journal_entry e) {
    p->ids[p->update.count] = e.id;
    p->sequences[p->update.count] = e.sequence;
    p->shares[p->update.count++] = e.share;
    p->update.shares = e.share != 0 ? p->shares : p->update.shares;
}

static void take_from_journal(struct oc_kv_publisher *p) {
    while (p->journal_count > 0 && p->update.count < OC_KV_UPDATE_RECORDS) {
        append(p, p->journal[p->journal_head]);
        p->journal_count--;
        /* Restarting an empty ring keeps most of its pages untouched. */
        p->journal_head = p->journal_count == 0 ? 0 : (p->journal_head + 1) % p->journal_capacity;
    }
}

static void take_from_scan(struct oc_kv_publisher *p) {
    struct oc_kv_record record;

    for (unsigned i = 0; i < SCAN_STEPS && p->update.count < OC_KV_UPDATE_RECORDS; i++) {
        if (!oc_kv_scan_next(p->store, &p->scan, &record)) {
            oc_kv_scan_end(&p->scan);
            p->phase = OC_KV_STREAM_LIVE;
            p->update.commit = true;
            return;
        }
        if (!record.present) {
            continue;
        }
        uint64_t id = oc_kv_id(oc_kv_id_seed(record.ns), record.hash);
        if ((p->shards & oc_kv_shard_bit(id)) != 0) {
            append(p, entry_of(id, &record));
        }
    }
}

static void make_update(struct oc_kv_publisher *p, uint64_t now_ns) {
    p->update.index++;
    p->update.count = 0;
    p->update.commit = false;
    if (p->phase == OC_KV_STREAM_RESTART) {
        p->phase = OC_KV_STREAM_SNAPSHOT;
        p->update.generation++;
        p->update.index = 0;
        p->started_ns = now_ns;
        p->snapshot_ns = now_ns + backoff_ns(p, ++p->attempts);
        p->stats.snapshots_started++;
        oc_kv_scan_begin(p->store, &p->scan);
    }
    take_from_journal(p);
    if (p->phase == OC_KV_STREAM_SNAPSHOT) {
        take_from_scan(p);
    }
    p->made.updates++;
    if (p->phase == OC_KV_STREAM_LIVE) {
        p->sent = (struct oc_kv_mark){p->made.changes - p->journal_count, p->made.updates};
    }
}

const struct oc_kv_update *oc_kv_publisher_next(struct oc_kv_publisher *p, uint64_t now_ns) {
    OC_CHECK(oc_kv_publisher_due_ns(p) <= now_ns);
    if (p->update_state == OC_KV_UPDATE_NONE || p->phase == OC_KV_STREAM_RESTART) {
        make_update(p, now_ns);
    }
    p->update_state = OC_KV_UPDATE_SENT;
    p->sent_ns = now_ns;
    return &p->update;
}

void oc_kv_publisher_acked(struct oc_kv_publisher *p, struct oc_kv_ack ack, uint64_t now_ns) {
    OC_CHECK(p->update_state == OC_KV_UPDATE_SENT);
    p->update_state = OC_KV_UPDATE_NONE;
    p->failures = 0;
    if (p->sent.updates == p->made.updates) { /* not a part of an unfinished snapshot */
        p->ack = ack;
        p->shown = p->sent;
    }
    p->stats.records_sent += p->update.count;
    if (p->update.commit) {
        p->stats.snapshots_completed++;
        p->attempts = 0;
        p->repair_ns = now_ns + REPAIR_NS + REPAIR_PAUSE_FACTOR * (now_ns - p->started_ns);
    }
    if (p->phase == OC_KV_STREAM_LIVE && ack.has_room && now_ns >= p->repair_ns) {
        abandon(p, OC_KV_STREAM_RESTART);
    }
}

void oc_kv_publisher_failed(struct oc_kv_publisher *p, int code, uint64_t now_ns) {
    OC_CHECK(p->update_state == OC_KV_UPDATE_SENT);
    p->update_state = OC_KV_UPDATE_FAILED;
    p->retry_ns = now_ns + backoff_ns(p, ++p->failures);
    p->stats.failures++;
    if (p->phase == OC_KV_STREAM_LIVE && p->update.count == 0 && !p->update.commit) {
        p->stats.heartbeat_failures++;
    }
    if (code == OC_E_ABORTED || code == OC_E_INVALID) {
        abandon(p, OC_KV_STREAM_RESTART);
        p->shown = (struct oc_kv_mark){0};
    }
}

struct oc_kv_mark oc_kv_publisher_mark(struct oc_kv_publisher *p) {
    p->updates_awaited = p->made.updates + 1;
    p->retry_ns = 0;
    return (struct oc_kv_mark){p->made.changes, p->updates_awaited};
}

int oc_kv_publisher_reached(const struct oc_kv_publisher *p, struct oc_kv_mark mark) {
    if (p->shown.changes < mark.changes || p->shown.updates < mark.updates) {
        return OC_AGAIN;
    }
    if (p->ack.missing > 0) {
        return p->ack.has_room ? OC_AGAIN : OC_E_EXHAUSTED;
    }
    return OC_OK;
}
