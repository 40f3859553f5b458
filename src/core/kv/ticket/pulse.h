/* Whether a peer is slow or dead.
 *
 * A peer is heard when it sends a byte of any transfer, answers any call, or answers a ping. It is
 * stalled when it has not been heard for the stall time. A silent peer gets many pings, each on a
 * connection of its own, so no lost packet can make it look stalled. One that is heard, but whose
 * work makes no progress for a much longer time, is stuck.
 *
 * A full queue that counts packets can drop nearly all pings. So silence is excused while pings are
 * provably lost, which they are if their peer has shown life since. A dead or stopped peer gives
 * no such proof.
 *
 * Time is counted in ticks, which keeps a pause of this process from being blamed on the peer. */
#ifndef OC_CORE_KV_TICKET_PULSE_H
#define OC_CORE_KV_TICKET_PULSE_H

#include <stdbool.h>
#include <stdint.h>

#define OC_PULSE_TICK_MS 25u

struct oc_pulse_limits {
    uint64_t stall_ms;
    uint64_t retry_ms; /* a call or a connection that is silent for this long is replaced */
    uint64_t progress_ms;
};
#define OC_PULSE_DEFAULTS ((struct oc_pulse_limits){200, 3000, 10000})

/* It starts zeroed. */
struct oc_pulse {
    uint64_t silent_ticks, idle_ticks, unpinged_ticks;
    uint64_t excused_ticks; /* of the silent ones */
    bool heard;             /* since the last tick */
    unsigned setbacks;      /* times that it was stuck since its last progress */
    uint64_t rtt_ns;        /* of the network alone; 0: unknown */
    uint64_t first_refusal_ns, last_refusal_ns; /* since its last progress; 0: none */
};

/* One tick while somebody waits for the peer, or while it is stalled. `working`: it has transfers
 * for us. Returns how many pings to send. */
unsigned oc_pulse_tick(struct oc_pulse *p, const struct oc_pulse_limits *limits, bool working);
/* Before a tick: so many recent pings to it, or to a peer that sends us blocks, were lost. */
void oc_pulse_note_losses(struct oc_pulse *p, const struct oc_pulse_limits *limits, unsigned lost);
/* Whether a ping that has not connected is lost, if its peer showed life so long after its start.
 */
bool oc_pulse_proves_loss(const struct oc_pulse *p, uint64_t later_ns);
void oc_pulse_measured(struct oc_pulse *p, uint64_t rtt_ns);

static inline void oc_pulse_heard(struct oc_pulse *p) {
    p->silent_ticks = p->excused_ticks = 0;
    p->heard = true;
}
static inline void oc_pulse_progressed(struct oc_pulse *p) {
    oc_pulse_heard(p);
    p->idle_ticks = p->setbacks = 0;
    p->first_refusal_ns = p->last_refusal_ns = 0;
}
/* It has refused a request that it cannot queue, and may never grant it. Returns whether to ask
 * again: not once it has kept refusing for the retry time without progress. */
bool oc_pulse_refused(struct oc_pulse *p, const struct oc_pulse_limits *limits, uint64_t now_ns);

bool oc_pulse_stalled(const struct oc_pulse *p, const struct oc_pulse_limits *limits);
bool oc_pulse_stuck(const struct oc_pulse *p, const struct oc_pulse_limits *limits);
/* How long to avoid it while it is stuck: the retry time, doubled for each of up to three setbacks.
 */
uint64_t oc_pulse_pause_ms(const struct oc_pulse *p, const struct oc_pulse_limits *limits);
/* It gets work after having had none. If it was stuck, that is a new chance. */
void oc_pulse_resume(struct oc_pulse *p, const struct oc_pulse_limits *limits);
/* Whether an attempt that failed after so long was only slow, and is worth repeating. */
bool oc_pulse_excuses(const struct oc_pulse *p, const struct oc_pulse_limits *limits,
                      uint64_t elapsed_ns);

#endif
