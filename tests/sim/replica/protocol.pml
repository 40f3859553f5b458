/* Membership, leases and writes at factor 3, for one key. tools/check-model verifies it with spin.
 *
 * The ring's order is 3, 0, 1, 2. With CHANGES, node 3 joins and then node 0 drains, so node 2 loses the key and
 * gains it again. At any moment the key is overwritten once, and up to FAULTS of these happen: a node
 * crashes, a node or a link is cut off, or (as the only fault) a node loses power.
 *
 * Time is left out. A lease that is not renewed can end at any moment, and a wait for it is a guard.
 * A node greets all others in one step, and takes leases once all in reach have its view.
 * Splits are shorter than the heartbeat timeout.
 * Each BUG_* macro removes one rule. */
#define NONE 4
#define ALL 15
#define BIT(n) (1 << (n))
#define HAS(set, n) (((set) >> (n)) & 1)
#define COUNT(set) (HAS(set, 0) + HAS(set, 1) + HAS(set, 2) + HAS(set, 3))
#define FIRST(set) (HAS(set, 3) -> 3 : (HAS(set, 0) -> 0 : (HAS(set, 1) -> 1 : 2)))

/* Views: 0 before the join, 1 during it, 2 after it, 3 during the drain, 4 after it. */
#define OWNERS(v) ((v) < 2 -> 7 : ((v) < 4 -> 11 : 14))
#define FUTURE(v) OWNERS((v) + (v) % 2)
#define PARTIES(v) (OWNERS(v) | FUTURE(v))
#define QUORUM(v, set) (BUG_MINORITY || (COUNT(OWNERS(v) & (set)) > 1 && COUNT(FUTURE(v) & (set)) > 1))

#define MISS 0
#define OLD 1
#define NEW 2

byte view[4];
byte value[4] = {OLD, OLD, OLD, MISS};
byte up[4] = ALL;     /* the members that a node sees as up */
byte leases[4] = ALL; /* ... whose lease it holds */
byte hints[4];        /* ... for which it has a hint */
byte dead, pending, filling; /* sets of nodes */
byte side_a, side_b;  /* these cannot reach each other */
byte faults;
byte coordinator = NONE, acked;
bool written, copied;
byte least = OLD;     /* what clients were told */
hidden byte j, before;

#define REACHES(a, b) (!HAS(dead, a) && !HAS(dead, b) && !((side_a & (BIT(a) | BIT(b))) && (side_b & (BIT(a) | BIT(b)))))
#define GRANTS(by, to) (REACHES(by, to) && view[by] == view[to] && HAS(up[by], to) && !HAS(hints[by], to))
#define LAGS(n) (REACHES(_pid, n) && view[n] < view[_pid])
#define FRESH(n) (!HAS(dead, n) && (BUG_NO_LEASE || (leases[n] & up[n]) == up[n]))
#define SERVES(n) (FRESH(n) && QUORUM(view[n], up[n]) && (OWNERS(view[n]) & up[n] & ~filling) && FIRST(OWNERS(view[n]) & up[n] & ~filling) == n)
#define TARGETS (PARTIES(view[coordinator]) & up[coordinator])
/* Whether `other` can still read with a lease from n, without knowing of the write. */
#define BLOCKS(n, other) (HAS(leases[other], n) && ((!BUG_NO_LEASE_WAIT && HAS(hints[n], other)) || view[other] < view[n]))
#define AGREED (view[0] == view[1] && view[1] == view[2] && view[2] == view[3])
#define CALM ((up[0] & up[1] & up[2] & up[3]) == ALL && (hints[0] | hints[1] | hints[2] | hints[3]) == 0)

inline start_over() {
    acked = (coordinator == _pid -> 0 : acked);
    copied = false
}

inline enter(next) {
    value[_pid] = (HAS(PARTIES(next), _pid) -> value[_pid] : MISS);
    pending = pending & (PARTIES(next) | ~BIT(_pid));
    view[_pid] = next;
    leases[_pid] = BIT(_pid);
    start_over()
}

inline take_from(source) {
    if
    :: value[source] > value[_pid] && HAS(PARTIES(view[_pid]), _pid) ->
        value[_pid] = value[source];
        pending = pending | HAS(pending, source) << _pid
    :: else
    fi
}

inline greet() {
    before = up[_pid];
    for (j : 0 .. 3) {
        if
        :: REACHES(_pid, j) && view[j] > view[_pid] -> enter(view[j])
        :: else
        fi
    }
    for (j : 0 .. 3) {
        if
        :: !REACHES(_pid, j) -> up[_pid] = up[_pid] & ~BIT(j)
        :: REACHES(_pid, j) && view[j] == view[_pid] -> up[_pid] = up[_pid] | BIT(j)
        :: else
        fi;
        leases[_pid] = (leases[_pid] | (GRANTS(j, _pid) && !(LAGS(0) || LAGS(1) || LAGS(2) || LAGS(3))) << j) & up[_pid]
    }
    if
    :: up[_pid] != before -> start_over()
    :: else
    fi
}

inline crash() {
    dead = dead | BIT(_pid);
    leases[_pid] = BIT(_pid);
    up[_pid] = ALL; /* it serves again once each member has granted a lease or is down */
    start_over();
    coordinator = (coordinator == _pid -> NONE : coordinator)
}

active [4] proctype node() {
    do
    /* The promise: a read neither misses nor goes back. */
    :: d_step { SERVES(_pid) && (BUG_READ_PENDING || !HAS(pending, _pid)) ->
        assert(value[_pid] >= least);
        least = value[_pid] }

    /* Hellos, the end of leases, and hints. */
    :: d_step { !HAS(dead, _pid) -> greet() }
    :: d_step { for (j : 0 .. 3) { leases[_pid] = leases[_pid] & ~((j != _pid && !GRANTS(j, _pid)) << j) }; skip }
    :: d_step {
        for (j : 0 .. 3) {
            if
            :: HAS(hints[j] & up[j], _pid) && REACHES(j, _pid) -> take_from(j); hints[j] = hints[j] & ~BIT(_pid)
            :: else
            fi
        }; skip }

    /* A write: its start or its completion by another node, a party's turn, and the commit. */
    :: d_step { !written && SERVES(_pid) ->
        written = true; value[_pid] = NEW; pending = BIT(_pid); coordinator = _pid }
    :: d_step { coordinator == NONE && HAS(pending, _pid) && value[_pid] == NEW && FRESH(_pid) -> coordinator = _pid }
    :: d_step { coordinator != NONE && HAS(TARGETS & ~acked, _pid) && REACHES(coordinator, _pid) &&
                view[_pid] == view[coordinator] && QUORUM(view[_pid], TARGETS) ->
        pending = pending | (value[_pid] != NEW) << _pid;
        value[_pid] = NEW;
        hints[_pid] = (BUG_NO_HINT -> 0 : hints[_pid] | PARTIES(view[_pid]) & ~TARGETS);
        acked = acked | !(BLOCKS(_pid, 0) || BLOCKS(_pid, 1) || BLOCKS(_pid, 2) || BLOCKS(_pid, 3)) << _pid }
    :: d_step { coordinator == _pid && acked != 0 && acked == TARGETS ->
        for (j : 0 .. 3) { pending = pending & ~((HAS(acked, j) && REACHES(_pid, j)) << j) };
        least = NEW; coordinator = NONE; acked = 0 }

    /* The join and the drain: the start, the copies, and the change of owners. */
    :: d_step { CHANGES && view[_pid] == (_pid == 3 -> 0 : (_pid == 0 -> 2 : 5)) && FRESH(_pid) -> enter(view[_pid] + 1) }
    :: d_step { AGREED && (HAS(FUTURE(view[_pid]) & ~OWNERS(view[_pid]) | filling, _pid)) && dead == 0 && side_a == 0 &&
                CALM && FRESH(0) && FRESH(1) && FRESH(2) && FRESH(3) ->
        for (j : 0 .. 3) { take_from(j) };
        copied = copied || !HAS(filling, _pid);
        filling = filling & ~BIT(_pid) }
    :: d_step { view[_pid] == (_pid == 3 -> 1 : (_pid == 0 -> 3 : 5)) && FRESH(_pid) && AGREED && CALM &&
                (BUG_EARLY_JOIN || copied) ->
        enter(view[_pid] + 1) }

    /* Faults and their repair. */
    :: d_step { faults < FAULTS -> faults++; crash() }
    :: d_step { faults == 0 && FAULTS > 0 && value[_pid] == NEW ->
        faults = FAULTS; crash();
        pending = pending & ~BIT(_pid);
        value[_pid] = (BUG_NO_RESET -> OLD : MISS);
        filling = (BUG_NO_RESET -> 0 : BIT(_pid)) }
    :: d_step { faults < FAULTS && side_a == 0 -> faults++; side_a = BIT(_pid); side_b = ALL - side_a }
    :: d_step { faults < FAULTS && side_a == 0 -> faults++; side_a = BIT(_pid); side_b = BIT((_pid + 1) % 4) }
    :: d_step { HAS(dead, _pid) -> dead = dead & ~BIT(_pid) }
    :: d_step { HAS(side_a, _pid) -> side_a = 0; side_b = 0 }
    od
}
