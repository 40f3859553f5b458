/* Tables, votes and leases, for one key on three nodes at FACTOR 1, 2 or 3. It shows that no node
 * reads by an earlier table once a write has skipped it. tools/check-model verifies it.
 *
 * The ring's order is 0, 1, 2. The leader may put out any members, and nothing forces a node to hear
 * of a table. That covers all losses, pauses and partitions. Nodes restart at any moment, RESTARTS
 * times. There is no limit on writes or tables, but no node is more than BEHIND tables behind.
 *
 * Paxos is one step, which needs the acceptances of a majority. Time is left out: a lease is renewed
 * for as long as its grantor may do that, and then lasts until some node has waited for it. A node
 * that was out drops its entry; trust.pml has the real rule. Owners do not change, so a write waits
 * only for the leases of its key's parties. Each BUG_* macro removes one rule. */
#define ALL 7
#define NOT_YET 9
#define BIT(n) (1 << (n))
#define HAS(set, n) (((set) >> (n)) & 1)
#define ADD(set, n) set = set | BIT(n)
#define DEL(set, n) set = set & ~BIT(n)
#define COUNT(set) (HAS(set, 0) + HAS(set, 1) + HAS(set, 2))
#define LOWEST(set) ((set) & -(set))
#define WHEN(condition, action) if :: condition -> action :: else fi
#define LEASE(holder, grantor) ((holder) * 3 + (grantor))
#define LEASES_OF(holder) (ALL << (holder) * 3)

/* The tables, counted from the oldest that a node has: */
byte up[BEHIND + 1] = ALL;
byte latest;
byte voters = ALL; /* of the latest */
byte accepted;     /* the voters that have accepted its successor */

byte epoch[3];
byte run_epoch[3]; /* the first table that has the node's present run */
byte binds;        /* it has accepted the successor of its table */
byte stale;        /* its entry is older than an acknowledged write */

/* Sets of LEASE: */
short leases = 511; /* those in force */
short renewed = 511;
short outlasts[3];  /* these end before the node's assumed grants do */

/* For each node, sets of peers that may serve by an earlier table: */
byte granted[3], assumed[3];

byte restarts;
hidden byte n, p, e, next, since, was_out;

#define UP(n) up[epoch[n]]
#define PARTIES(up) (BIT(FACTOR) - 1 | 2 * LOWEST(up) - 1)
#define IS_PRIMARY(n) (LOWEST(UP(n)) == BIT(n))
#define ADMITTED(n) (HAS(UP(n), n) && run_epoch[n] <= epoch[n])
#define MAY_GRANT(n) (ADMITTED(n) && (!HAS(binds, n) || BUG_VOTE_DOES_NOT_BIND))
#define NEEDED(n) (BUG_OWN_LEASE_ONLY -> BIT(n) : UP(n))
#define FRESH(n) (ADMITTED(n) && (leases >> (n) * 3 & NEEDED(n)) == NEEDED(n))
#define CLEAR(n) (epoch[n] == latest && (granted[n] | assumed[n]) == 0)
/* oc_table_has_majority */
#define MAJORITY(voters, up, set) (2 * COUNT((voters) & (set)) > COUNT(voters) || \
    2 * COUNT((voters) & (set)) == COUNT(voters) && (LOWEST((voters) & (up)) & (set)) != 0)
#define ACKNOWLEDGES(n) (!HAS(PARTIES(UP(_pid)) & UP(_pid), n) || epoch[n] == epoch[_pid] && \
    ((granted[n] & PARTIES(UP(n)) | assumed[n]) == 0 || BUG_NO_LEASE_WAIT))

/* oc_lease_grant, for every pair. Then the promise: a read does not go back. */
inline settle() {
    renewed = 0;
    for (n : 0 .. 2) {
        for (p : 0 .. 2) {
            WHEN(epoch[n] == epoch[p] && ADMITTED(n) && MAY_GRANT(p), ADD(renewed, LEASE(n, p)))
        }
    }
    leases = leases | renewed;
    /* Not in the code: a node that can never get some lease has no use for the others. */
    for (n : 0 .. 2) {
        for (p : 0 .. 2) {
            if
            :: HAS(NEEDED(n), p) && !HAS(leases, LEASE(n, p)) && epoch[p] + HAS(binds, p) > epoch[n] ->
                leases = leases & ~LEASES_OF(n)
            :: else
            fi
        }
        for (p : 0 .. 2) { WHEN(!HAS(leases, LEASE(n, p)), DEL(granted[p], n)) }
    }
    for (n : 0 .. 2) {
        for (p : 0 .. 2) { WHEN(ADMITTED(n) && epoch[p] >= epoch[n], DEL(assumed[n], p)) } /* oc_lease_hear */
        outlasts[n] = (assumed[n] != 0 -> outlasts[n] & leases & ~renewed : 0);
        assert(!(IS_PRIMARY(n) && FRESH(n) && HAS(stale, n)))
    }
    skip /* a d_step cannot end in a loop */
}

inline assume_grants(peers) {
    assumed[_pid] = (peers) & ~BIT(_pid);
    outlasts[_pid] = leases & ~renewed
}

/* Not in the code: forgets the tables that no node has. */
inline renumber() {
    do
    :: epoch[0] > 0 && epoch[1] > 0 && epoch[2] > 0 ->
        for (e : 1 .. BEHIND) { up[e - 1] = up[e] }
        up[BEHIND] = ALL;
        latest--;
        for (n : 0 .. 2) {
            epoch[n]--;
            WHEN(run_epoch[n] > 0 && run_epoch[n] != NOT_YET, run_epoch[n]--)
        }
    :: else -> break
    od;
    for (n : 0 .. 2) { WHEN(run_epoch[n] <= epoch[n], run_epoch[n] = 0) }
}

/* oc_adopt, with oc_lease_enter_table. */
inline adopt(new_epoch) {
    next = new_epoch;
    was_out = false;
    since = 0; /* the members that were up in the last table without this node, or later */
    for (e : epoch[_pid] .. next) {
        WHEN(!HAS(up[e], _pid), was_out = true; since = 0);
        since = since | up[e]
    }
    for (p : 0 .. 2) {
        WHEN(p != _pid && epoch[p] == epoch[_pid] && HAS(leases, LEASE(p, _pid)), ADD(granted[_pid], p));
        WHEN(HAS(leases, LEASE(p, _pid)), DEL(renewed, LEASE(p, _pid)))
    }
    leases = leases & ~LEASES_OF(_pid);
    WHEN(was_out || !HAS(PARTIES(up[next]), _pid), DEL(stale, _pid));
    if
    :: !HAS(up[next], _pid) -> assume_grants(ALL) /* oc_lease_all_old_ended */
    :: HAS(up[next], _pid) && was_out -> assume_grants((BUG_RETURN_ASSUMES_NOTHING -> 0 : since))
    :: else
    fi;
    for (p : 0 .. 2) { outlasts[p] = outlasts[p] & leases }
    epoch[_pid] = next;
    DEL(binds, _pid);
    renumber();
    settle()
}

#define HAS_LATEST ((epoch[0] == latest) | (epoch[1] == latest) << 1 | (epoch[2] == latest) << 2)

/* oc_next_table. A proposal may be older than a restart, so it need not admit the present runs. */
inline next_table(set, keeps_votes, admits) {
    latest++;
    up[latest] = set;
    for (n : 0 .. 2) {
        WHEN(admits && HAS(set, n) && run_epoch[n] == NOT_YET && epoch[n] == latest - 1, run_epoch[n] = latest)
    }
    voters = (keeps_votes -> voters : 0) | (set);
    WHEN(!MAJORITY(voters, set, set) && !BUG_OUT_MAJORITY, voters = set);
    accepted = 0
}

#define end_grant(peer) \
    HAS(granted[_pid], peer) -> DEL(granted[_pid], peer); DEL(leases, LEASE(peer, _pid)); settle()

#define NEXT ((_pid + 1) % 3)
#define LAST ((_pid + 2) % 3)

active [3] proctype member() {
    byte choice;
end:
    do
    /* A write, which all parties that are up acknowledge. */
    :: d_step { IS_PRIMARY(_pid) && FRESH(_pid) && ACKNOWLEDGES(0) && ACKNOWLEDGES(1) && ACKNOWLEDGES(2) ->
        for (n : 0 .. 2) {
            WHEN(epoch[n] <= epoch[_pid] && HAS(PARTIES(UP(n)) & UP(n), n), ADD(stale, n))
        }
        stale = stale & ~(PARTIES(UP(_pid)) & UP(_pid));
        settle() }

    :: d_step { epoch[_pid] == latest && latest < BEHIND && HAS(voters & ~accepted, _pid) ->
        ADD(accepted, _pid); ADD(binds, _pid); settle() }
    :: atomic { HAS(accepted, _pid) && (MAJORITY(voters, up[latest], accepted) || BUG_MINORITY) ->
        select(choice : 4 .. 31); /* who is up, and two flags */
        d_step {
            since = choice / 4 & ~up[latest]; /* these come in */
            if
            :: since == 0 || (since & ~HAS_LATEST) == 0 && (CLEAR(_pid) || BUG_NOT_CLEAR) ->
                next_table(choice / 4, HAS(choice, 0), HAS(choice, 1));
                adopt(latest)
            :: else
            fi;
            choice = 0 } }
    :: atomic { epoch[_pid] < latest ->
        select(choice : 0 .. 2); /* whose hello brings a table */
        d_step { WHEN(epoch[choice] > epoch[_pid], adopt(epoch[choice])); choice = 0 } }

    /* Time passes. */
    :: d_step { end_grant(NEXT) }
    :: d_step { end_grant(LAST) }
    :: d_step { assumed[_pid] != 0 -> assumed[_pid] = 0; leases = leases & ~outlasts[_pid]; settle() }

    /* A crash and a start. The vote file keeps `binds`. */
    :: d_step { restarts < RESTARTS ->
        restarts++;
        run_epoch[_pid] = NOT_YET;
        leases = leases & ~LEASES_OF(_pid);
        granted[_pid] = 0;
        settle();
        assume_grants((BUG_START_ASSUMES_NOTHING -> 0 : ALL));
        settle() }
    od
}
