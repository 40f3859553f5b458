/* The stream of one owner's inventory to one catalog host: a snapshot, then deltas from a bounded
 * journal, with one update outstanding at a time.
 *
 * An update that got no answer is sent again unchanged. A new snapshot repairs everything else: a
 * journal overflow, a host that has lost the stream, and blocks that a full host left out. Changes
 * made during a snapshot travel with it, so the journal need only last for one round trip. The
 * newest changes from before it go first, so blocks saved during an outage are found early. */
#ifndef OC_CORE_KV_CATALOG_PUBLISHER_H
#define OC_CORE_KV_CATALOG_PUBLISHER_H

#include "base/clock.h"
#include "base/rng.h"
#include "core/kv/block/store.h"
#include "core/kv/catalog/types.h"

#define OC_KV_HEARTBEAT_NS (10 * OC_NS_PER_S)

enum oc_kv_stream_phase {
    OC_KV_STREAM_CLOSED,   /* there is no host to send to */
    OC_KV_STREAM_RESTART,  /* the next update starts a snapshot */
    OC_KV_STREAM_SNAPSHOT, /* the scan is open */
    OC_KV_STREAM_LIVE,
};

enum oc_kv_update_state { OC_KV_UPDATE_NONE, OC_KV_UPDATE_SENT, OC_KV_UPDATE_FAILED };

/* A point in the stream: so many changes of the store, and so many updates made. */
struct oc_kv_mark {
    uint64_t changes, updates;
};

struct oc_kv_journal_entry {
    uint64_t id;
    uint64_t sequence : OC_KV_SEQUENCE_BITS, share : OC_KV_SHARE_BITS;
};

struct oc_kv_publisher_stats {
    uint64_t records_sent; /* and acknowledged */
    uint64_t failures, heartbeat_failures;
    uint64_t snapshots_started, snapshots_completed, history_gaps;
};

struct oc_kv_publisher {
    struct oc_kv_store *store;
    unsigned shards; /* the host's set */
    enum oc_kv_stream_phase phase;
    struct oc_kv_scan scan;
    uint64_t blocks; /* that the store has in these shards */

    /* The caller may change these two. */
    uint64_t heartbeat_ns;
    size_t members; /* in the cluster: the more there are, the longer deltas are collected */

    struct oc_kv_journal_entry *journal; /* a ring of the changes that are in no update yet */
    size_t journal_capacity, journal_head, journal_count;

    struct oc_kv_update update; /* the last one */
    enum oc_kv_update_state update_state;
    uint64_t ids[OC_KV_UPDATE_RECORDS], sequences[OC_KV_UPDATE_RECORDS];
    uint8_t shares[OC_KV_UPDATE_RECORDS];
    struct oc_kv_ack ack; /* the last one about a committed inventory */

    struct oc_kv_mark made;   /* up to now */
    struct oc_kv_mark sent;   /* what the host shows after the last update */
    struct oc_kv_mark shown;  /* what it is known to show */
    uint64_t updates_awaited; /* by the last mark */

    uint64_t sent_ns, started_ns; /* of the last update, and of the last snapshot */
    /* The earliest times for a retry, for replacing an unfinished snapshot, and for a snapshot that
     * adds missing blocks. */
    uint64_t retry_ns, snapshot_ns, repair_ns;
    unsigned failures; /* since the last acknowledgement */
    unsigned attempts; /* snapshots started since the last commit */
    struct oc_rng rng;
    struct oc_kv_publisher_stats stats;
};

/* It starts closed, and must not move. Set `blocks` unless the store is empty. */
int oc_kv_publisher_init(struct oc_kv_publisher *p, struct oc_kv_store *store, unsigned shards,
                         uint64_t journal_bytes, uint64_t seed);
void oc_kv_publisher_done(struct oc_kv_publisher *p);

/* After either of these, the answer to an outstanding update must not be reported. */
/* Starts the stream with a snapshot: the host or the owner is a new incarnation. */
void oc_kv_publisher_open(struct oc_kv_publisher *p);
void oc_kv_publisher_close(struct oc_kv_publisher *p);
/* Closes the stream, and returns an update that removes the whole inventory from the host. */
const struct oc_kv_update *oc_kv_publisher_withdraw(struct oc_kv_publisher *p);

/* Takes every change of the store in the host's shards. */
void oc_kv_publisher_record(struct oc_kv_publisher *p, uint64_t id,
                            const struct oc_kv_record *record);
/* Whether the host is nearly full, and the journal has room to spare for a use. */
bool oc_kv_publisher_wants_uses(const struct oc_kv_publisher *p);
/* If so, sends the record of a block in the store again, so that the host keeps it or takes it
 * back. */
void oc_kv_publisher_use(struct oc_kv_publisher *p, uint64_t id, const struct oc_kv_record *record);

/* When the next update is due; UINT64_MAX while it is closed or waits for an answer. */
uint64_t oc_kv_publisher_due_ns(const struct oc_kv_publisher *p);
/* The update that is due. It stays valid until the next call of this function. */
const struct oc_kv_update *oc_kv_publisher_next(struct oc_kv_publisher *p, uint64_t now_ns);
/* One of these two reports what became of it. */
void oc_kv_publisher_acked(struct oc_kv_publisher *p, struct oc_kv_ack ack, uint64_t now_ns);
void oc_kv_publisher_failed(struct oc_kv_publisher *p, int code, uint64_t now_ns);

/* Marks the present point, and makes an update due at once even if nothing has changed. */
struct oc_kv_mark oc_kv_publisher_mark(struct oc_kv_publisher *p);
/* 0 if the host has since confirmed that it shows every change up to the mark, OC_E_EXHAUSTED if it
 * has no room for them all, otherwise OC_AGAIN. */
int oc_kv_publisher_reached(const struct oc_kv_publisher *p, struct oc_kv_mark mark);

#endif
