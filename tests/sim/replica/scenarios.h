/* The steps of scenarios.c that the scripts use too. */
#ifndef OC_SIM_REPLICA_SCENARIOS_H
#define OC_SIM_REPLICA_SCENARIOS_H

#include "sim.h"

#define ALWAYS    UINT64_MAX
#define SETTLE_MS 40000u

enum script_trait {
    /* Members are removed soon, and no digests hide a lack of hints. */
    REMOVES = 1,
    /* No node evicts or drops its hints, so every handover is complete. */
    HAS_ROOM = 2,
};

struct script {
    const char *name;  /* "situation/factor" */
    void (*run)(void); /* NULL: the seed chooses the faults, the factor and the nodes */
    uint32_t factor, nodes;
    unsigned traits;
};
extern const struct script sim_scripts[]; /* in any order */
extern const size_t sim_script_count;

void sim_run(uint64_t seed, const struct script *script);

uint64_t in_ms(uint64_t ms);
struct sim_node *pick(enum sim_state state, bool member);
void settle(void);
void await(const struct sim_node *n, bool ready);
void start(struct sim_node *n);
void restart(struct sim_node *n);
void rolling_restart(void);
void pause_node(struct sim_node *n, uint64_t ms);
void crash(struct sim_node *n);
void forget(const struct sim_node *gone);
void heal(void);
void allow_losses(void); /* of all writes so far */
void cut_in_two(uint64_t side);
void break_network(void);
void purge_every_prefix(struct sim_node *n);
void step_clock(void);
void chaos_step(void);
void use_default_timers(void); /* for the nodes that start from now on */

/* scripts.c */
void allow_outages(void); /* keys may miss, and requests may fail where no majority is in touch */
/* Sets sim.overlap, for outages in which every node may be away. Stamps may then fall. */
void begin_overlap(void);

/* drains.c */
void drain_while_joining(void);
void join_while_draining(void);
void drain_after_drain(void);
void forget_a_drain(void);
void change_a_full_cache(void);
void drain_as_a_join_ends(void);
void drain_as_a_join_ends_with_small_values(void);

/* new_members.c */
void return_as_a_new_member(void);
void operate_at_random(void);

/* overlap.c */
void overlap_at_random(void);
void overlap_with_clock_steps(void);
void stand_in_by_turns(void);
void serve_before_a_stand_in(void);
void keep_handed_values(void);
void return_before_the_last_writer(void);
void write_between_two_stops(void);
void restart_beside_a_dead_node(void);
void stop_the_majority_of_a_split(void);
void stop_two_behind_one_cut_link(void);
void restart_all_into_a_split(void);
void forget_an_owner_while_joining(void);
void hold_up_a_hint(void);
void stop_while_filling(void);
void miss_the_end_of_a_join(void);
void take_turns_with_a_slow_clock(void);
void take_turns_with_a_clock_set_back(void);

/* planned.c */
void change_at_random(void);
void replace_nodes_in_turn(void);
void replace_half_full_nodes_in_turn(void);
void change_half_full_nodes_at_random(void);
void replace_full_nodes_in_turn(void);
void restart_a_full_node_beside_a_join(void);
void return_after_an_overflow(void);
void return_after_overflows_in_turn(void);
void restart_during_copies_after_an_overflow(void);
void drain_a_slow_node(void);
void replace_a_slow_node(void);
void drain_a_replaced_node(void);
void join_beside_a_briefly_slow_node(void);
void join_beside_a_read_only_node(void);
void restart_a_read_only_node_beside_a_join(void);
void join_beside_a_crash_and_a_stop(void);
void join_slowly(void);
void scale_in_permanently(void);
void scale_in_and_out(void);
void crash_again_after_a_replacement(void);
void return_after_a_join(void);
void restart_during_a_join(void);

/* sizes.c */
void crash_during_a_restart(void);
void crash_after_a_scale_in(void);
void return_with_empty_disks(void);
void return_empty_under_reused_ids(void);
void lose_the_disks_beside_new_nodes(void);
void lose_the_disks_of_former_voters(void);
void start_with_a_damaged_vote(void);
void recover_with_the_values(void);
void fail_over_on_slow_disks(void);
void scale_down_to_one(void);
void replace_every_node_gracefully(void);
void replace_every_node_after_a_crash(void);
void recover_on_a_survivor(void);
void return_late_after_a_full_stop(void);
void start_without_the_seeds(void);
void replace_a_founder(void);
void partition_for_long(void);
void partition_in_every_shape(void);

/* starts.c */
/* Gives the node a name or token that keeps calls from passing, in one direction or in both. */
void break_link(struct sim_node *n);
/* Starts the node with a wrong name or token, and repairs that after this time. */
void start_out_of_touch_for(struct sim_node *n, uint64_t ms);
void scale_up_out_of_touch(void);
void restart_out_of_touch_until_removed(void);
void replace_the_token_by_force(void);
void return_beside_a_held_node(void);
void restart_behind_a_firewall(void);

/* power.c */
void restore_a_volume(void);
void restore_without_late_writes(void);
void restore_before_replies_arrive(void);
void restart_before_replies_arrive(void);
void restart_beside_a_closing_node(void);
void restart_after_an_absurd_clock(void);
void restore_during_a_catch_up(void);
void restore_without_a_purge(void);
void lose_power_with_hints(void);
void lose_power_everywhere(void);
void lose_power_with_syncs(void);
void lose_power_and_an_hour(void);
void lose_power_and_a_moment(void);
void lose_power_after_a_pause(void);
void lose_power_and_start_alone(void);
void lose_power_and_the_journal(void);

#endif
