/* Planted bugs: OC_PLANT(name) is constant false in everything that ships. The simulator's second
 * build defines OC_PLANTED_BUGS and turns one on at run time, to prove that it would be found. */
#ifndef OC_BASE_PLANT_H
#define OC_BASE_PLANT_H

enum oc_plant {
    OC_PLANT_NONE = 0,
    OC_PLANT_EARLY_ACK,         /* acknowledge before the record is written */
    OC_PLANT_DROP_TOMBSTONE,    /* delete from memory only */
    OC_PLANT_TRUST_FOOTER,      /* use a footer without verifying its checksum */
    OC_PLANT_CHECKPOINT_AHEAD,  /* publish a checkpoint before the log it covers is durable */
    OC_PLANT_LOST_RENAME,       /* rename without making the directory durable */
    OC_PLANT_NO_VERIFY,         /* return a value without checking its checksum */
    OC_PLANT_EARLY_UNLINK,      /* unlink a superseded value file before its successor is durable */
    OC_PLANT_STALE_TIER,        /* keep a value in memory though its key was overwritten */
    OC_PLANT_SKIP_HOLE,         /* after a power loss go on behind the first torn record */
    OC_PLANT_EARLY_SOURCE,      /* unlink a moved segment's source before its copies are durable */
    OC_PLANT_DROP_CARRIED,      /* drop a tombstone with its segment though it hides something */
    OC_PLANT_SILENT_EVICT,      /* evict without a tombstone though an older record is there */
    OC_PLANT_MOVE_UNCHECKED,    /* move records without asking the index for them */
    OC_PLANT_UNORDERED_UNLINK,  /* unlink segments without syncing the directory in between */
    OC_PLANT_FILE_ID_AGAIN,     /* resume the ids of value files where versions go on */
    OC_PLANT_ADMIT_PAST_FLIGHT, /* admit a stamp without looking at the writes in flight */
    OC_PLANT_EVICTED_IS_NEW,    /* give no replace mark to a key whose eviction is unsynced */
    OC_PLANT_STOP_UNSYNCED,     /* acknowledge unsynced writes during a stop */
    OC_PLANT_COUNT,
    /* Of membership and ring; tests/sim/sim_swim.c finds these. */
    OC_PLANT_SWIM_NO_REFUTE = 100, /* let accusations against ourselves stand */
    OC_PLANT_SWIM_NO_REJOIN,       /* ask nobody again after the first join */
    OC_PLANT_SWIM_EQUAL_ALIVE,     /* let an alive as old as the accusation win */
    OC_PLANT_SWIM_HASTY,           /* give suspects a twentieth of their time */
    OC_PLANT_RING_BOTH_KEEP,       /* leave contested tokens to both */
    OC_PLANT_RING_SAME_SECOND,     /* tell a change with the timestamp of the last one */
    OC_PLANT_RING_NO_TOMBSTONE,    /* drop a tombstone as soon as it is there */
    OC_PLANT_RING_STALE_ROUTED,    /* route to nodes that fell silent */
    OC_PLANT_RING_BEAT_ANY,        /* take a heartbeat for whatever entry is there */
    OC_PLANT_ROUTE_SEND_ON,        /* send on what another node sent here */
    OC_PLANT_RING_ECHO,            /* pass on heartbeats that are no news */
    OC_PLANT_DRIVE_AGAIN,          /* repeat a push/pull that failed at once */
    OC_PLANT_DRIVE_SEEDS_ONCE,     /* look the seeds up only once */
    OC_PLANT_DRIVE_HASTY_END,      /* end before others were told that we leave */
    OC_PLANT_AWAY_HASTY,           /* be ACTIVE before the store is loaded */
    OC_PLANT_AWAY_UNCOUNTED,       /* trust what was stored before an absence */
    OC_PLANT_SWIM_END,
    /* Of replication. */
    OC_PLANT_REPLICA_NO_MAJORITY = 150, /* serve and write in a minority */
    OC_PLANT_REPLICA_NO_LEASE,          /* read without checking the leases */
    OC_PLANT_REPLICA_NO_LEASE_WAIT,     /* acknowledge while a skipped member has its lease */
    OC_PLANT_REPLICA_NO_HINT,           /* skip a member without a hint */
    OC_PLANT_REPLICA_UNCOMMITTED_READ,  /* serve a write before it is committed */
    OC_PLANT_REPLICA_KEEP_LEFTOVERS,    /* trust old entries when a range comes back */
    OC_PLANT_REPLICA_OWN_CLOCK,         /* ignore the clocks of other members */
    OC_PLANT_REPLICA_EARLY_JOIN,        /* become an owner before the copies have arrived */
    OC_PLANT_REPLICA_HELD_READ,         /* answer a waiting read after a change of primary */
    OC_PLANT_REPLICA_NO_RESET,          /* trust a data directory that went back in time */
    OC_PLANT_REPLICA_LOST_HINTS,        /* trust entries whose hints such a directory has lost */
    OC_PLANT_REPLICA_ANY_WITNESS,       /* take the word of a member that was absent too */
    /* Of the KV cache; tests/sim/kv/main.c describes and finds these. */
    OC_PLANT_KV_UNPINNED = 200,
    OC_PLANT_KV_NO_VERIFY,
    OC_PLANT_KV_FENCED_GRANT,
    OC_PLANT_KV_WHOLE_TTL,
    OC_PLANT_KV_CHARGED_TWICE,
    OC_PLANT_KV_BUDGET_MISSES,
    OC_PLANT_KV_ORPHANS_STAY,
    OC_PLANT_KV_JOURNAL_GAP,
    OC_PLANT_KV_NO_FAILOVER,
    OC_PLANT_KV_NO_HEDGE,
    OC_PLANT_KV_TRUST_EMPTY_HOST,
    OC_PLANT_KV_ONE_REPLICA_FED,
    OC_PLANT_KV_EARLY_SWITCH,
    OC_PLANT_KV_EARLY_RETIREMENT,
    OC_PLANT_KV_OLD_PLACEMENT,
    OC_PLANT_KV_HASTY_FAILOVER,
    OC_PLANT_KV_NO_REFERRAL,
    OC_PLANT_KV_NO_WAITING,
    OC_PLANT_KV_NO_FALLBACK,
    OC_PLANT_KV_SLOW_IS_DEAD,
    OC_PLANT_KV_NEVER_STALLED,
    OC_PLANT_KV_NO_CHAINS,
    OC_PLANT_KV_RETAINED_ONCE,
    OC_PLANT_KV_LATE_RELEASE,
    OC_PLANT_KV_BOTH_YIELD,
    OC_PLANT_KV_SURPLUS_PROMISES,
    OC_PLANT_KV_NO_TAKE_BACK,
    OC_PLANT_KV_NO_RECHECK,
    OC_PLANT_KV_NO_REVOCATION,
    OC_PLANT_KV_ALWAYS_WAITS,
    OC_PLANT_KV_ALWAYS_LOOKS_UP,
    OC_PLANT_KV_SMALL_NEVER_WAITS,
    OC_PLANT_KV_EARLY_REFUSAL,
    OC_PLANT_KV_NONE_SUPERSEDED,
    OC_PLANT_KV_HOT_YIELDS,
    OC_PLANT_KV_WARM_DISPLACED,
    /* Of its shared tier. */
    OC_PLANT_KV_SHARED_NO_ANCESTORS = 300,
    OC_PLANT_KV_SHARED_ONE_GENERATION,
    OC_PLANT_KV_SHARED_DROPS_UNREAD,
    OC_PLANT_KV_SHARED_ROOT_PUT_BACK,
    OC_PLANT_KV_SHARED_KEEPS_OLD_BLOCKS,
    OC_PLANT_KV_SHARED_NO_HOLD,
};

#ifdef OC_PLANTED_BUGS
extern enum oc_plant oc_planted;
#define OC_PLANT(name) (oc_planted == OC_PLANT_##name)
#else
#define OC_PLANT(name) 0
#endif

#endif
