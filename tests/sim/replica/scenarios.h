/* The steps of scenarios.c that the scripts use too. */
#ifndef OC_SIM_REPLICA_SCENARIOS_H
#define OC_SIM_REPLICA_SCENARIOS_H

#include "sim.h"

#define ALWAYS UINT64_MAX

struct script {
    void (*run)(void);
    uint32_t factor, nodes;
    bool removes; /* soon, and without the digests, which would hide a lack of hints */
};
extern const struct script sim_scripts[SIM_SCRIPTS + 1];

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

/* overlap.c */
void overlap_at_random(void);
void return_before_the_last_writer(void);
void write_between_two_stops(void);
void restart_beside_a_dead_node(void);

/* power.c */
void restore_a_volume(void);
void lose_power_with_hints(void);
void lose_power_everywhere(void);
void lose_power_with_syncs(void);
void lose_power_and_an_hour(void);
void lose_power_and_a_moment(void);

#endif
