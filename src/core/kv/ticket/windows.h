/* The source's side of tickets: its windows, and the holds that they have authorized.
 *
 * A ticket is spent by its first authorization or close, whichever arrives first. An older
 * generation never affects a newer one, and an evicted window is never recreated. */
#ifndef OC_CORE_KV_TICKET_WINDOWS_H
#define OC_CORE_KV_TICKET_WINDOWS_H

#include "base/list.h"
#include "base/map.h"
#include "core/kv/member/member.h"
#include "core/kv/ticket/ticket.h"

#define OC_WINDOWS_MAX 1024u
#define OC_HOLDS_MAX   1024u

/* Embedded in whatever keeps the blocks pinned. */
struct oc_hold {
    struct oc_list link;
    struct oc_window *window;
    uint32_t slot;
    uint64_t bytes;
    /* oc_windows_hold zeroes the rest. The driver sets them. */
    enum oc_transport transport;
    uint64_t created_ns;
};

/* A TCP hold that nobody has read for this long is an orphan: its requester's deadlines have
 * passed. */
#define OC_HOLD_ORPHAN_NS UINT64_C(4000000000)

struct oc_windows {
    struct oc_map by_id;
    struct oc_list idle;  /* windows without a hold, least recently used first */
    struct oc_list holds; /* oldest first */
    size_t hold_count;
    uint64_t held_bytes, budget_bytes;
    uint64_t orphan_ns; /* OC_HOLD_ORPHAN_NS, unless the driver changes it */
};

void oc_windows_init(struct oc_windows *w, uint64_t budget_bytes, uint64_t seed);
void oc_windows_done(struct oc_windows *w); /* no hold may be left */

/* `id` is fresh and random. At the limit it evicts an idle window. OC_E_EXHAUSTED if none is. */
int oc_windows_open(struct oc_windows *w, const struct oc_kv_uuid *id,
                    const struct oc_kv_uuid *requester);
/* Records the TLS name of an open window's requester, which outlives its membership. */
void oc_windows_bind(struct oc_windows *w, const struct oc_kv_uuid *id, const char *reader);
/* That name, or NULL if there is no such window. */
const char *oc_windows_reader(const struct oc_windows *w, const struct oc_kv_uuid *id);
/* Spends the ticket. OC_E_INVALID: it is malformed. OC_E_NOT_FOUND: this requester has no such
 * window. OC_E_PRECONDITION: it is spent, or its slot has a hold. */
int oc_windows_spend(struct oc_windows *w, const struct oc_ticket *t,
                     const struct oc_kv_uuid *requester);
/* The bytes that a new hold may take; 0 if there are too many holds. */
uint64_t oc_windows_room(const struct oc_windows *w);
/* The bytes of this window's holds. */
uint64_t oc_windows_held(const struct oc_windows *w, const struct oc_kv_uuid *id);
/* Right after oc_windows_spend has accepted the ticket. `bytes` is within the room. */
void oc_windows_hold(struct oc_windows *w, const struct oc_ticket *t, struct oc_hold *hold,
                     uint64_t bytes);
/* *ret is the ticket's hold, which the caller must release, or NULL. Repeated, late and early
 * closes succeed. OC_E_INVALID as above. OC_E_PRECONDITION: an older generation is still held. */
int oc_windows_close(struct oc_windows *w, const struct oc_ticket *t, struct oc_hold **ret);
void oc_windows_release(struct oc_windows *w, struct oc_hold *hold);

/* Whether the caller must revoke the hold. With shared memory and Mooncake the source cannot stop a
 * read, but one that comes later finds either the granted bytes or a wrong checksum. `active_ns` is
 * when a TCP hold was created or last sent from. */
bool oc_windows_expired(const struct oc_windows *w, const struct oc_hold *hold, uint64_t now_ns,
                        uint64_t active_ns, uint64_t timeout_ns);
/* The requester has provably stopped reading this window through shared memory: its process or its
 * link has ended. Returns a hold that the caller must therefore release, or NULL if none is left.
 */
struct oc_hold *oc_windows_unlinked(const struct oc_windows *w, const struct oc_kv_uuid *id);

#endif
