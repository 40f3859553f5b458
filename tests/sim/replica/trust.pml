/* The rule for trust, for one key on three nodes at FACTOR 1, 2 or 3. It shows that a node that was
 * out serves no entry that a write has replaced meanwhile. tools/check-model verifies it.
 *
 * The ring's order is 0, 1, 2. With JOIN, node 0 is joining at first. The key is overwritten WRITES
 * times. Members are put out or stop OUTAGES times, and come in again in any order. One that is out
 * hears of the latest table at any moment, or never. One that is up does so before the next table,
 * unless that puts it out. The names are those of src/core/replica.
 *
 * Only the latest table is served by, as protocol.pml shows. Numbers without a limit are replaced by
 * what the code compares: whether an entry is within a doubt_seq, and who was up in the tables that a
 * node has missed. Stamps rise. Each BUG_* macro removes one rule. */
#define NONE 3
#define ALL 7
#define BIT(n) (1 << (n))
#define HAS(set, n) (((set) >> (n)) & 1)
#define ADD(set, n) set = set | BIT(n)
#define DEL(set, n) set = set & ~BIT(n)
#define FIRST(set) (HAS(set, 0) -> 0 : (HAS(set, 1) -> 1 : (HAS(set, 2) -> 2 : NONE)))
#define UP_TO(n) ((BIT((n) + 1) - 1) & ALL)
#define OTHERS(n) (ALL - BIT(n))
#define AT(n, peer) ((n) * 3 + (peer))
#define WHEN(condition, action) if :: condition -> action :: else fi
#define FUTURE (BIT(FACTOR) - 1)
#define OWNERS_IF(joins) (FUTURE << (joins) & ALL)
#define OWNERS OWNERS_IF(joining)

/* The latest table, and its plan for the key: */
byte up = ALL, catching_up, stopping, handed;
bit joining = JOIN;
byte parties = OWNERS_IF(JOIN) | FUTURE, primary = JOIN, standby;

/* Sets of nodes: */
byte has_value = OWNERS_IF(JOIN) | FUTURE; /* its entry is no marker */
byte held = OWNERS_IF(JOIN) | FUTURE;      /* it holds the range */
byte leftover;      /* its entry is from before it last began to */
byte in_absent_seq; /* its entry is from before its last absence */
byte has_handed;    /* OC_HAND_DONE */
byte stamp[3] = 1;  /* of its entry */
byte hint[9];       /* its stamp */
byte acknowledged = 1;

/* For each node, sets of its peers: */
byte may_owe[3], doubted[3], overlapped[3];
byte in_doubt_seq[3]; /* the doubt covers the node's entry */

/* What a node can tell from its table and the latest one (struct table_gap). Sets of nodes: */
byte behind, far_behind; /* it lacks one table; more than one */
byte was_out;            /* in its own table */
byte absent;             /* in a later one: out_epoch != 0 */
byte moved;              /* the join has ended since */
/* For each node, sets of its peers. The second half counts from its first unseen table. */
byte been_up[6]; /* may_have_been_up */
byte came_in[6]; /* in_epoch > out_epoch */
byte lasted[3];  /* up in the last table without this node, or later */

byte outages;
hidden byte n, p, a, b, before, trusted;

#define DOUBTED(n) (may_owe[n] | doubted[n])
#define IS_TOLD(n, p) (!HAS(up, p) || !HAS(DOUBTED(n), p) && (BUG_LEASE_BEFORE_HINTS || \
    hint[AT(p, n)] <= (HAS(leftover, n) -> 0 : stamp[n]) || !HAS(held, n)))
#define FRESH(n) (HAS(up, n) && (up & behind) == 0 && IS_TOLD(n, 0) && IS_TOLD(n, 1) && IS_TOLD(n, 2))
#define HINTED(n) ((hint[AT(n, 0)] > 0) | (hint[AT(n, 1)] > 0) << 1 | (hint[AT(n, 2)] > 0) << 2)
#define OWED ((HAS(up, 0) -> HINTED(0) : 0) | (HAS(up, 1) -> HINTED(1) : 0) | (HAS(up, 2) -> HINTED(2) : 0))

/* Sets `trusted`. With find_doubt. */
inline oc_layout_trusted_after(node) {
    a = OTHERS(node) & ~DOUBTED(node) & (BUG_ANY_WITNESS -> ALL : ~overlapped[node]); /* witnesses */
    b = (a & OWNERS -> 0 : parties | UP_TO(FIRST(a & ~joining)));
    trusted = HAS(held & ~leftover, node) && ((in_doubt_seq[node] & b) == 0 || BUG_NO_DOUBTS)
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

inline choose_primary() {
    parties = OWNERS | FUTURE;
    a = up & ~catching_up;
    primary = FIRST(OWNERS & a);
    WHEN(primary == NONE && FACTOR > 1, primary = FIRST(OWNERS & up));
    WHEN(primary == NONE && FACTOR > 1, primary = FIRST(FUTURE & up));
    WHEN(primary == NONE, primary = FIRST(a & ~joining); parties = parties | UP_TO(primary));
    WHEN(primary == NONE, primary = (OWNERS & up -> FIRST(OWNERS & up) : FIRST(up)));
    if
    :: HAS(stopping, primary) && (FACTOR > 1 -> (OWNERS | FUTURE) & up & ~stopping : OWNERS & a & ~stopping) == 0 ->
        parties = parties | UP_TO(FIRST(a & ~stopping & ~joining))
    :: else
    fi;
    standby = 0;
    WHEN(FACTOR > 1 && (OWNERS & a) == 0, standby = BIT(FIRST(a & ~joining)) & ALL & ~parties);
    parties = parties | standby
}

/* Follows each change of the table. `before` has the members that were up. */
inline choose_table() {
    far_behind = behind;
    behind = ALL;
    catching_up = catching_up & up;
    stopping = stopping & up;
    handed = handed & ~up;
    has_handed = (before & ~up -> 0 : has_handed);
    choose_primary();
    for (n : 0 .. 2) {
        been_up[n + 3] = been_up[n + 3] | up;
        WHEN(HAS(far_behind, n), came_in[n + 3] = came_in[n + 3] | up & ~before);
        if /* first_epoch_out */
        :: !HAS(up, n) && !HAS(absent | was_out, n) -> been_up[n] = up; came_in[n] = 0
        :: !HAS(up, n) && HAS(was_out & ~absent | absent & before, n) ->
            been_up[n] = been_up[n + 3];
            came_in[n] = came_in[n + 3]
        :: else ->
            WHEN(HAS(absent, n), been_up[n] = been_up[n] | up; came_in[n] = came_in[n] | up & ~before)
        fi;
        WHEN(!HAS(up, n), ADD(absent, n));
        WHEN(HAS(absent, n), lasted[n] = (HAS(up, n) -> lasted[n] : 0) | up)
    }
    skip /* a d_step cannot end in a loop */
}

inline oc_absence_describe(node) {
    a = (HAS(up, node) && (DOUBTED(node) & ~handed) == 0 -> handed : 0);
    doubted[node] = (doubted[node] | may_owe[node] & ~up) & ~a;
    in_doubt_seq[node] = (in_doubt_seq[node] | may_owe[node] & ~up) & ~a;
    may_owe[node] = may_owe[node] & up
}

/* With oc_absence_enter_table and hold_since. */
inline oc_adopt() {
    WHEN(DOUBTED(_pid) == 0, overlapped[_pid] = 0);
    if
    :: HAS(absent, _pid) ->
        overlapped[_pid] = overlapped[_pid] | came_in[_pid] | ALL & ~lasted[_pid];
        may_owe[_pid] = may_owe[_pid] | been_up[_pid] & OTHERS(_pid);
        a = OWNERS_IF(joining || HAS(moved, _pid)) | FUTURE;
        b = been_up[_pid] & (a | UP_TO(_pid)) & OTHERS(_pid); /* may_have_been_passed */
        WHEN(FACTOR == 1 && (joining || HAS(moved, _pid)), DEL(b, 0));
        WHEN(!HAS(a, _pid) && b != 0 && !BUG_KEEP_STAND_IN, ADD(leftover, _pid));
        WHEN(HAS(moved & far_behind, _pid) && !BUG_UNSEEN_MOVE, ADD(leftover, _pid)) /* must_drop_all */
    :: else
    fi;
    WHEN(HAS(moved, _pid), overlapped[_pid] = ALL);
    overlapped[_pid] = overlapped[_pid] & OTHERS(_pid);
    WHEN(HAS(absent | was_out, _pid), ADD(in_absent_seq, _pid));
    oc_absence_describe(_pid);
    WHEN(!HAS(parties & held, _pid), ADD(leftover, _pid));
    held = held & ~BIT(_pid) | parties & BIT(_pid);
    was_out = was_out & ~BIT(_pid) | ~up & BIT(_pid);
    DEL(behind, _pid); DEL(far_behind, _pid); DEL(absent, _pid); DEL(moved, _pid);
    been_up[_pid] = 0; been_up[_pid + 3] = 0; came_in[_pid] = 0; came_in[_pid + 3] = 0; lasted[_pid] = 0
}

/* Not in the code. It clears what can no longer affect a read, so that such states coincide. */
inline reduce() {
    has_value = has_value & ~(leftover & (FACTOR == 1 -> in_absent_seq : ALL));
    in_absent_seq = (FACTOR == 1 -> in_absent_seq & has_value : 0);
    for (n : 0 .. 2) {
        WHEN(HAS(leftover & ~has_value, n), stamp[n] = 0);
        WHEN(HAS(leftover | ~has_value, n), in_doubt_seq[n] = 0);
        WHEN(DOUBTED(n) == 0, overlapped[n] = 0)
    }
    skip /* a d_step cannot end in a loop */
}

#define IS_OLD(n) (HAS(has_value, n) && stamp[n] <= WRITES)
#define MAY_END (outages < OUTAGES)
#define IN_TOUCH(peer) (peer != _pid && HAS(up & ~behind, _pid) && HAS(up & ~behind, peer))

/* It ends when no value is left that is or may become old. */
active [3] proctype member() provided (IS_OLD(0) || IS_OLD(1) || IS_OLD(2)) {
    byte peer;
end:
    do
    /* The promise: a read may miss, but does not go back. */
    :: d_step { primary == _pid && FRESH(_pid) && HAS(has_value, _pid) ->
        oc_layout_trusted_after(_pid);
        assert(!trusted || stamp[_pid] >= acknowledged) }
    :: d_step { primary == _pid && FRESH(_pid) && acknowledged <= WRITES ->
        acknowledged++;
        for (n : 0 .. 2) {
            WHEN(HAS(parties & up, n) && !(BUG_SKIP_STANDBY && HAS(standby, n)), store(n, acknowledged, 1));
            for (p : 0 .. 2) {
                if
                :: HAS(parties & up, n) && HAS(parties & ~up, p) && (n == _pid || !BUG_ONE_HINT) ->
                    hint[AT(n, p)] = acknowledged
                :: else
                fi
            }
        }; reduce() }

    :: d_step { HAS(behind, _pid) -> oc_adopt(); reduce() }

    :: atomic { HAS(up & ~behind, _pid) -> select(peer : 0 .. 2);
        if
        /* The peer tells its hint, and grants a lease. */
        :: d_step { IN_TOUCH(peer) && !IS_TOLD(_pid, peer) ->
            WHEN(hint[AT(peer, _pid)] != 0 && !BUG_LEASE_BEFORE_HINTS, store(_pid, hint[AT(peer, _pid)], 0));
            DEL(may_owe[_pid], peer);
            DEL(doubted[_pid], peer);
            DEL(in_doubt_seq[_pid], peer);
            oc_absence_describe(_pid) }
        /* fill_deliver, with oc_layout_may_deliver. */
        :: d_step { IN_TOUCH(peer) && FRESH(_pid) && hint[AT(_pid, peer)] != 0 ->
            oc_layout_trusted_after(_pid);
            trusted = trusted || BUG_SEND_DOUBTED ||
                      FACTOR == 1 && up == ALL && !HAS(in_absent_seq, _pid) && HAS(OWNERS, peer);
            a = hint[AT(_pid, peer)];
            store(peer, a, 0);
            WHEN(trusted && HAS(has_value, _pid) && stamp[_pid] >= a, store(peer, stamp[_pid], 1));
            hint[AT(_pid, peer)] = 0 }
        /* A handover, a repair or a fetch. */
        :: d_step { IN_TOUCH(peer) && FRESH(_pid) && HAS(has_value, _pid) && HAS(parties, peer) ->
            oc_layout_trusted_after(_pid);
            WHEN(trusted || BUG_SEND_DOUBTED && !HAS(leftover, _pid), store(peer, stamp[_pid], 1)) }
        /* hand_hint: the peer is the heir. */
        :: d_step { IN_TOUCH(peer) && FRESH(_pid) && HINTED(_pid) == ALL & ~up && HINTED(_pid) != 0 &&
                    !HAS(stopping, peer) && (HAS(stopping, _pid) || BUG_HAND_EARLY) ->
            p = FIRST(HINTED(_pid));
            WHEN(hint[AT(peer, p)] < hint[AT(_pid, p)], hint[AT(peer, p)] = hint[AT(_pid, p)]);
            ADD(has_handed, _pid) }
        :: d_step { IN_TOUCH(peer) && FRESH(_pid) && BUG_HAND_EARLY && HINTED(_pid) == 0 -> ADD(has_handed, _pid) }
        :: skip
        fi;
        d_step { peer = 0; reduce() } }

    /* Each of these makes a table. */
    :: atomic { true ->
        select(peer : 0 .. 2);
        d_step {
            before = up;
            a = true;
            if /* This node comes in, and the peer, if it is another, goes out. */
            :: !HAS(up, _pid) && ((up | BIT(_pid)) & behind) == 0 && (peer == _pid || MAY_END && HAS(up, peer)) ->
                up = up & ~BIT(peer) | BIT(_pid);
                ADD(catching_up, _pid);
                outages = outages + (peer != _pid)
            /* It is put out, and so is the peer. */
            :: HAS(up, _pid) && HAS(up, peer) && _pid <= peer && (up & ~BIT(_pid) & ~BIT(peer)) != 0 &&
               (up & behind & ~BIT(_pid) & ~BIT(peer)) == 0 && outages + (peer != _pid) < OUTAGES ->
                up = up & ~BIT(_pid) & ~BIT(peer);
                outages = outages + 1 + (peer != _pid)
            :: else -> a = false
            fi;
            WHEN(a, choose_table());
            peer = 0 } }
    :: d_step { HAS(catching_up, _pid) && FRESH(_pid) && !HAS(OWED, _pid) -> /* catch_up */
        before = up; DEL(catching_up, _pid); choose_table() }
    :: d_step { MAY_END && FRESH(_pid) && !HAS(catching_up | stopping, _pid) && (up & ~stopping) != BIT(_pid) ->
        before = up; outages++; ADD(stopping, _pid); choose_table() }
    :: d_step { FRESH(_pid) && (HAS(stopping, _pid) || MAY_END && HAS(catching_up, _pid) || BUG_HAND_EARLY && MAY_END) &&
                up != BIT(_pid) && (HINTED(_pid) & (HAS(has_handed, _pid) -> up : ALL)) == 0 -> /* leave_table */
        before = up; outages = outages + !HAS(stopping, _pid); DEL(up, _pid); ADD(handed, _pid); choose_table() }
    :: d_step { joining && up == ALL && (behind | catching_up | stopping | OWED) == 0 -> /* complete_changes */
        before = up; joining = false; moved = ALL; choose_table() }
    od
}
