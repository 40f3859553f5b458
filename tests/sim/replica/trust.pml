/* The rule for trust, for one key on three nodes at FACTOR 1, 2 or 3. tools/check-model verifies it.
 *
 * The ring's order is 0, 1, 2. The key is overwritten twice. Nodes stop, crash and start in any
 * order, OUTAGES times or, with 0, without a limit. The names are those of src/core/replica.
 *
 * Numbers without a limit are replaced by what the code compares: whether an entry is within a
 * doubt_seq, whether a run has changed, and who has the later row. Stamps rise. All running nodes
 * agree on a view and grant their leases in one step, and a write reaches its parties in one step;
 * protocol.pml takes those apart.
 * No majority is needed, as after the heartbeat timeout. Each BUG_* macro removes one rule. */
#define NONE 3
#define ALL 7
#define BIT(n) (1 << (n))
#define HAS(set, n) (((set) >> (n)) & 1)
#define ADD(set, n) set = set | BIT(n)
#define DEL(set, n) set = set & ~BIT(n)
#define COUNT(set) (HAS(set, 0) + HAS(set, 1) + HAS(set, 2))
#define FIRST(set) (HAS(set, 0) -> 0 : (HAS(set, 1) -> 1 : (HAS(set, 2) -> 2 : NONE)))
#define UP_TO(n) ((BIT((n) + 1) - 1) & ALL)
#define OTHERS(n) (ALL - BIT(n))
#define AT(n, peer) ((n) * 3 + (peer))
#define OWNERS (BIT(FACTOR) - 1)
#define WHEN(condition, action) if :: condition -> action :: else fi

/* Sets of nodes: */
byte running = ALL, catching_up, stopping;
byte has_value = OWNERS; /* its entry is no marker */
byte held = OWNERS;      /* it holds the range */
byte leftover = ALL - OWNERS; /* its entry is from before it last did */
byte in_absent_seq;      /* its entry is from before its last absence */
byte stamp[3] = 1;       /* of its entry */
byte acknowledged = 1;

/* The layout: */
byte up = ALL, parties = OWNERS, primary = 0;

/* For each node, sets of its peers: */
byte unheard[3], overlapped[3], may_owe[3], doubted[3];
byte in_doubt_seq[3]; /* the doubt covers the node's entry */
byte new_run[3];      /* the peer has another run than the node has heard */
byte handed[3];       /* as in the row that the node has */
byte served[3];       /* a row that the node lacks shows that the peer may have served */

byte age[9];  /* of a node's copy of a peer's row: 0 is the latest */
byte hint[9]; /* its stamp */
byte outages;
bool decided; /* both writes are done, and no older value is left */
hidden byte n, p, q, a, b, witnesses, doubts, trusted, served_alone, heirs_heard;

#define WITNESSES(n) (OTHERS(n) & ~unheard[n] & ~overlapped[n])
#define FRESH(n) HAS(running, n)
#define OWED(n) (hint[AT(0, n)] && HAS(up, 0) || hint[AT(1, n)] && HAS(up, 1) || hint[AT(2, n)] && HAS(up, 2))
#define HINTED(n) ((hint[AT(n, 0)] > 0) | (hint[AT(n, 1)] > 0) << 1 | (hint[AT(n, 2)] > 0) << 2)

/* Sets `trusted`. With the last part of oc_absence_describe, and find_doubt. */
inline oc_layout_trusted_after(node) {
    doubts = doubted[node] & ~up;
    a = in_doubt_seq[node] & ~up;
    if
    :: WITNESSES(node) == 0 && !BUG_TRUST_STOPPED ->
        doubts = doubts | unheard[node] & ~up;
        WHEN(HAS(in_absent_seq, node), a = a | unheard[node] & ~up)
    :: else
    fi;
    witnesses = WITNESSES(node) & ~doubts;
    if
    :: witnesses & OWNERS -> b = (COUNT(doubts & OWNERS) > COUNT(witnesses & OWNERS) -> parties : 0)
    :: else -> b = parties | UP_TO(FIRST(witnesses))
    fi;
    trusted = HAS(held & ~leftover, node) && (a & b) == 0
}

inline store(node, new_stamp, is_value) {
    if
    :: HAS(held, node) && (HAS(leftover, node) || stamp[node] < new_stamp ||
                           stamp[node] == new_stamp && !HAS(has_value, node)) ->
        stamp[node] = new_stamp;
        has_value = has_value & ~BIT(node) | (is_value) << node;
        DEL(leftover, node);
        DEL(in_absent_seq, node);
        in_doubt_seq[node] = 0
    :: else
    fi
}

/* Both other nodes have an older row now. Their order stays. */
inline oc_self_changed(node) {
    a = AT((node + 1) % 3, node);
    b = AT((node + 2) % 3, node);
    q = age[a];
    age[a] = (q > age[b] -> 2 : 1);
    age[b] = (age[b] > q -> 2 : 1)
}

/* Node n takes the row of p from q. With oc_absence_see_row. */
inline oc_table_merge() {
    age[AT(n, p)] = age[AT(q, p)];
    handed[n] = handed[n] & ~BIT(p) | handed[q] & BIT(p);
    if
    :: HAS(unheard[n], p) && WITNESSES(n) == 0 ->
        ADD(doubted[n], p);
        WHEN(HAS(in_absent_seq, n), ADD(in_doubt_seq[n], p))
    :: else
    fi;
    served_alone = served_alone | served[n] & BIT(p);
    served[n] = served[n] & ~BIT(p) | served[q] & BIT(p)
}

inline oc_absence_describe(node) {
    heirs_heard = ((may_owe[node] | doubted[node]) & ~handed[node]) == 0;
    a = (heirs_heard -> handed[node] & ~up : 0);
    doubted[node] = (doubted[node] | may_owe[node] & ~up) & ~a;
    in_doubt_seq[node] = (in_doubt_seq[node] | may_owe[node] & ~up) & ~a;
    may_owe[node] = may_owe[node] & up
}

inline choose_primary() {
    parties = OWNERS;
    primary = FIRST(OWNERS & up & ~catching_up);
    WHEN(primary == NONE && FACTOR > 1, primary = FIRST(OWNERS & up));
    WHEN(primary == NONE, primary = FIRST(up & ~catching_up); parties = parties | UP_TO(primary));
    WHEN(primary == NONE, primary = FIRST(up));
    a = up & ~stopping & ~catching_up;
    if
    :: HAS(stopping, primary) && (OWNERS & (FACTOR > 1 -> up & ~stopping : a)) == 0 ->
        parties = parties | UP_TO(FIRST(a))
    :: else
    fi
}

inline hold_since() {
    /* The code also drops the range for a later stand-in that has crashed. */
    a = served_alone & parties & (UP_TO(n) | OWNERS);
    if
    :: !HAS(parties, n) || !HAS(OWNERS, n) && a != 0 && !BUG_KEEP_STAND_IN ->
        ADD(leftover, n)
    :: else
    fi;
    held = held & ~BIT(n) | parties & BIT(n)
}

/* The running nodes hear each other, and `leaver` (a set) for the last time. */
inline publish_layout(leaver) {
    up = running;
    choose_primary();
    for (n : 0 .. 2) {
        if
        :: HAS(running, n) ->
            served_alone = 0;
            for (p : 0 .. 2) {
                for (q : 0 .. 2) {
                    WHEN(HAS(running | leaver, q) && age[AT(q, p)] < age[AT(n, p)], oc_table_merge())
                }
            }
            /* oc_absence_hear_run */
            WHEN(!BUG_ANY_WITNESS, overlapped[n] = overlapped[n] | unheard[n] & new_run[n] & up);
            new_run[n] = new_run[n] & ~up;
            oc_absence_describe(n);
            hold_since()
        :: else
        fi
    }
    /* Only the order of the ages counts. */
    for (p : 0 .. 2) {
        a = AT((p + 1) % 3, p);
        b = AT((p + 2) % 3, p);
        WHEN(age[a] + age[b] == 2 && age[a] != 1, age[a] = age[a] / 2; age[b] = age[b] / 2)
    }
}

/* By row.served, or oc_may_have_served for nodes that are off. It matters only to stand-ins. */
inline show_served(to) {
    for (n : 0 .. 2) { WHEN(n != _pid && n >= FACTOR && HAS(to, n), ADD(served[n], _pid)) }
}

/* What row_to_save keeps, and oc_absence_note at the next start. */
inline end_process() {
    outages = (OUTAGES > 0 -> outages + 1 : 0);
    may_owe[_pid] = (may_owe[_pid] | doubted[_pid] | up) & OTHERS(_pid);
    doubted[_pid] = 0;
    in_doubt_seq[_pid] = 0;
    unheard[_pid] = OTHERS(_pid);
    ADD(in_absent_seq, _pid);
    DEL(running, _pid);
    DEL(stopping, _pid);
    DEL(catching_up, _pid)
}

#define MAY_END (HAS(running, _pid) && (OUTAGES == 0 || outages < OUTAGES))
#define IN_TOUCH(peer) (HAS(running, _pid) && HAS(running, peer))

/* Node p tells its hint to n, and grants a lease. */
inline oc_absence_take_lease() {
    WHEN(hint[AT(p, n)] != 0, store(n, hint[AT(p, n)], 0));
    DEL(may_owe[n], p);
    DEL(doubted[n], p);
    DEL(in_doubt_seq[n], p);
    DEL(unheard[n], p);
    WHEN(unheard[n] == 0, overlapped[n] = 0);
    oc_absence_describe(n)
}

inline grant_leases() {
    for (n : 0 .. 2) {
        for (p : 0 .. 2) { WHEN(n != p && HAS(up, n) && HAS(up, p), oc_absence_take_lease()) }
    }
}

/* With oc_layout_may_deliver. */
#define fill_deliver(peer) \
    IN_TOUCH(peer) && FRESH(_pid) && hint[AT(_pid, peer)] != 0 -> \
    oc_layout_trusted_after(_pid); \
    trusted = trusted || BUG_SEND_DOUBTED || FACTOR == 1 && up == ALL && !HAS(in_absent_seq, _pid) && \
              (HAS(OWNERS, peer) || BUG_SEND_LEFTOVER); \
    store(peer, hint[AT(_pid, peer)], 0); \
    WHEN(trusted && HAS(has_value, _pid) && stamp[_pid] >= hint[AT(_pid, peer)], store(peer, stamp[_pid], 1)); \
    hint[AT(_pid, peer)] = 0

/* A handover, a repair or a fetch. */
#define offer(peer) \
    IN_TOUCH(peer) && FRESH(_pid) && HAS(has_value, _pid) && HAS(parties, peer) -> \
    oc_layout_trusted_after(_pid); \
    WHEN(trusted, store(peer, stamp[_pid], 1))

/* Not in the code. It clears what can no longer affect a read, so that such states coincide. */
inline reduce() {
    has_value = has_value & ~(leftover & (BUG_SEND_DOUBTED -> 0 : in_absent_seq));
    in_absent_seq = in_absent_seq & has_value;
    a = 0;
    for (n : 0 .. 2) {
        WHEN(HAS(leftover & ~has_value, n), stamp[n] = 0);
        WHEN(HAS(leftover | ~has_value, n), in_doubt_seq[n] = 0);
        WHEN(HAS(has_value, n) && stamp[n] < 3, a = 1)
    }
    decided = acknowledged == 3 && a == 0
}

#define NEXT ((_pid + 1) % 3)
#define LAST ((_pid + 2) % 3)

active [3] proctype member() provided (!decided) {
end: /* once the outages are used up, or the run is decided */
    do
    /* The promise: a read may miss, but does not go back. */
    :: d_step { primary == _pid && FRESH(_pid) && HAS(has_value, _pid) ->
        oc_layout_trusted_after(_pid);
        assert(!trusted || stamp[_pid] >= acknowledged) }
    :: d_step { primary == _pid && FRESH(_pid) && acknowledged < 3 && (parties & up & ~running) == 0 ->
        acknowledged++;
        for (n : 0 .. 2) {
            WHEN(HAS(parties & up, n), store(n, acknowledged, 1));
            for (p : 0 .. 2) {
                WHEN(HAS(parties & up, n) && HAS(parties & ~up, p), hint[AT(n, p)] = acknowledged)
            }
        }; reduce() }

    :: d_step { fill_deliver(NEXT); reduce() }
    :: d_step { fill_deliver(LAST); reduce() }
    :: d_step { offer(NEXT); reduce() }
    :: d_step { offer(LAST); reduce() }

    /* Each of these ends in a new layout. */
    :: d_step {
        if
        :: !HAS(running, _pid) -> /* start_self */
            ADD(running, _pid);
            ADD(catching_up, _pid);
            DEL(handed[_pid], _pid);
            for (n : 0 .. 2) {
                WHEN(n != _pid, ADD(new_run[n], _pid));
                WHEN(age[AT(n, _pid)] > 0 && n >= FACTOR, ADD(served[n], _pid))
            }
            WHEN(FACTOR > 1 && !BUG_START_IS_IDLE, show_served(~running));
            oc_self_changed(_pid)
        :: HAS(running, _pid) && up != running /* a crash is noticed */
        :: up == running && HAS(catching_up, _pid) && FRESH(_pid) && !OWED(_pid) -> /* catch_up */
            DEL(catching_up, _pid);
            show_served(ALL);
            oc_self_changed(_pid)
        :: up == running && MAY_END && !HAS(catching_up | stopping, _pid) -> /* OC_SELF_HAND_OVER */
            ADD(stopping, _pid);
            show_served(~running);
            oc_self_changed(_pid)
        fi;
        publish_layout(0); grant_leases(); reduce() }

    /* OC_SELF_STOP, with hand_hint. */
    :: d_step { MAY_END && up == running ->
        q = FIRST(up & ~stopping);
        if
        :: HINTED(_pid) == 0 -> ADD(handed[_pid], _pid)
        :: HINTED(_pid) != 0 && (HINTED(_pid) & up) == 0 && HAS(stopping, _pid) && FRESH(_pid) && q != NONE ->
            p = FIRST(HINTED(_pid));
            WHEN(hint[AT(q, p)] < hint[AT(_pid, p)], hint[AT(q, p)] = hint[AT(_pid, p)]);
            ADD(handed[_pid], _pid)
        :: else
        fi;
        show_served(~running);
        oc_self_changed(_pid);
        end_process();
        publish_layout(BIT(_pid)); grant_leases(); reduce() }

    /* A crash. */
    :: d_step { MAY_END -> end_process(); reduce() }
    od
}
