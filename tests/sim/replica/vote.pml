/* The choice of one table by three voters, of which two may lead. It shows that only one table is
 * chosen, although promises up to the ballot IMPLIED are not synced. tools/check-model verifies it.
 *
 * A message that was sent can arrive at any later time, or never. Nodes restart RESTARTS times, and
 * then have only their vote files. Each BUG_* macro removes one rule. */
#define BALLOTS 4
#define IMPLIED 2
#define BIT(n) (1 << (n))
#define HAS(set, n) (((set) >> (n)) & 1)
#define ADD(set, n) set = set | BIT(n)
#define WHEN(condition, action) if :: condition -> action :: else fi
#define MAJORITY(set) (HAS(set, 0) + HAS(set, 1) + HAS(set, 2) >= 2)
#define AT(ballot, n) (((ballot) - 1) * 3 + (n))
#define LEADER(ballot) ((ballot) % 2)

/* For each node: */
byte promised[3], saved_promise[3];
byte accepted[3], table[3]; /* on disk, since they are shown only from there */
byte preparing[3];          /* its ballot, or 0 */

/* The messages, for each ballot: */
byte prepared;                     /* a set of ballots */
byte promises[BALLOTS + 1];        /* sets of nodes */
byte shown_ballot[BALLOTS * 3], shown_table[BALLOTS * 3];
byte proposals[BALLOTS + 1];       /* sets of tables */
byte votes[(BALLOTS + 1) * 8];     /* for each table too: sets of nodes */

byte tables, chosen, restarts;
hidden byte n, best, value;

/* Not in the code: forgets the promises for which no leader waits, so that such states coincide. */
inline reduce() {
    for (best : 1 .. BALLOTS) {
        if
        :: preparing[LEADER(best)] != best ->
            promises[best] = 0;
            for (n : 0 .. 2) { shown_ballot[AT(best, n)] = 0; shown_table[AT(best, n)] = 0 }
        :: else
        fi
    }
    skip /* a d_step cannot end in a loop */
}

inline promise(ballot) {
    promised[_pid] = ballot;
    WHEN(ballot > IMPLIED && !BUG_NO_PROMISE_SYNCED, saved_promise[_pid] = ballot);
    ADD(promises[ballot], _pid);
    shown_ballot[AT(ballot, _pid)] = accepted[_pid];
    shown_table[AT(ballot, _pid)] = table[_pid];
    reduce()
}

#define take_part(ballot) \
    d_step { ballot > promised[_pid] && (LEADER(ballot) == _pid || HAS(prepared, ballot)) -> \
        WHEN(LEADER(ballot) == _pid, preparing[_pid] = ballot; ADD(prepared, ballot)); \
        promise(ballot) }

active [3] proctype voter() {
    byte ballot, proposal;
end:
    do
    :: take_part(1)
    :: take_part(2)
    :: take_part(3)
    :: take_part(4)

    /* propose */
    :: d_step { preparing[_pid] != 0 && MAJORITY(promises[preparing[_pid]]) ->
        best = 0;
        for (n : 0 .. 2) {
            if
            :: shown_ballot[AT(preparing[_pid], n)] > best ->
                best = shown_ballot[AT(preparing[_pid], n)];
                value = shown_table[AT(preparing[_pid], n)]
            :: else
            fi
        }
        WHEN(best == 0, tables++; value = tables);
        ADD(proposals[preparing[_pid]], value);
        preparing[_pid] = 0;
        reduce() }

    /* accept_table, and the sync that follows */
    :: atomic { tables > 0 ->
        select(ballot : 1 .. BALLOTS);
        select(proposal : 1 .. tables);
        d_step {
            if
            :: HAS(proposals[ballot], proposal) && ballot >= promised[_pid] && ballot > accepted[_pid] ->
                promised[_pid] = ballot;
                saved_promise[_pid] = ballot;
                accepted[_pid] = ballot;
                table[_pid] = proposal;
                ADD(votes[ballot * 8 + proposal], _pid);
                if
                :: MAJORITY(votes[ballot * 8 + proposal]) ->
                    assert(chosen == 0 || chosen == proposal);
                    chosen = proposal
                :: else
                fi
            :: else
            fi;
            ballot = 0;
            proposal = 0 } }

    /* A crash and a start, with oc_vote_enter_table. */
    :: d_step { restarts < RESTARTS ->
        restarts++;
        preparing[_pid] = 0;
        promised[_pid] = saved_promise[_pid];
        WHEN(promised[_pid] < IMPLIED && !BUG_NOTHING_IMPLIED, promised[_pid] = IMPLIED);
        reduce() }
    od
}
