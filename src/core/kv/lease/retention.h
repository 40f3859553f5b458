/* Retentions: named sets of keys whose blocks are not evicted for a time. A key is retained whether
 * its block is in the pool or arrives later, and is charged from the start, once however many
 * retentions have it. So the limits hold without any later decision.
 *
 * A handoff is a retention with names and limits of its own. It is never refused: the tenant's
 * oldest handoffs end when those and its ordinary retentions would take more than three quarters of
 * its quota. So handoffs that nobody reads cannot block newer ones. overflow.h has
 * what becomes of those. */
#ifndef OC_CORE_KV_LEASE_RETENTION_H
#define OC_CORE_KV_LEASE_RETENTION_H

#include "base/clock.h"
#include "base/mem.h"
#include "core/kv/lease/overflow.h"
#include "core/kv/lease/ration.h"

#define OC_KV_RETENTION_NAME_MAX   1024u
#define OC_KV_RETENTION_TTL_MAX_MS 86400000u
/* Of one retention in one namespace. */
#define OC_KV_RETENTION_KEYS 131072u

enum oc_kv_retention_kind { OC_KV_ORDINARY, OC_KV_HANDOFF, OC_KV_RETENTION_KINDS };

/* Each share has its own names of each kind. */
struct oc_kv_retention_name {
    uint8_t share;
    struct oc_span text;
    /* A large set is retained by several calls with one `series`. All but the first continue it. */
    uint64_t series;
    bool continues;
    bool is_unfinished; /* a further call follows */
    enum oc_kv_retention_kind kind;
};

/* A series that begins by naming a turn holds its windows only until a later turn replaces it. */
enum oc_kv_retention_role {
    OC_KV_RETAIN_CHAIN,
    OC_KV_RETAIN_WINDOW, /* or any other keys that are no chain */
    OC_KV_RETAIN_TURN,   /* its first key, which a later turn has in its chain */
};

/* The keys of a set that are in one namespace. */
struct oc_kv_retention_part {
    struct oc_kv_namespace *ns;
    struct oc_kv_keys keys;
    enum oc_kv_retention_role role;
};

enum oc_kv_retention_event {
    OC_KV_RETENTION_GRANTED,
    OC_KV_RETENTION_REFUSED, /* of a handoff: it was displaced, or did not fit whole */
    OC_KV_RETENTION_RELEASED,
    OC_KV_RETENTION_EXPIRED,
    OC_KV_RETENTION_DROPPED,
    OC_KV_RETENTION_EVENTS,
};

struct oc_kv_retentions {
    struct oc_kv_store *store;
    struct oc_kv_listener sealed, namespaces;
    /* Called when oc_kv_handoff_find may no longer give a handoff with a saver where it did, and
     * when a peer's has been adopted. It must not use the retentions or the store. While it is
     * NULL, none is adopted. */
    void (*on_handoff_change)(struct oc_kv_retentions *all);
    struct oc_kv_overflow overflow;
    struct oc_kv_index index; /* of the marks; it is made for the first one */
    struct oc_kv_retention_share {
        uint64_t retain_limit_bytes, retained_bytes; /* of keys, whether or not the pool has them */
        uint64_t handoff_bytes;                      /* of the keys that only handoffs have */
        struct oc_list handoffs;                     /* oldest first */
        struct oc_list adopted; /* those of peers, which are displaced before these */
    } shares[OC_KV_SHARES_MAX];
    struct oc_map names[OC_KV_RETENTION_KINDS];
    struct oc_list all;     /* oldest first */
    struct oc_list ending;  /* holdings whose keys are let go in steps */
    struct oc_list marks;   /* the next one to check first */
    struct oc_list *cursor; /* in `all`, during a search for those that are due */
    struct oc_kv_ration holdings[OC_KV_RETENTION_KINDS], entries[OC_KV_RETENTION_KINDS];
    uint64_t next_expiry_ns, dropped_version;
    uint64_t events[OC_KV_RETENTION_KINDS][OC_KV_RETENTION_EVENTS];
};

struct oc_kv_retention {
    struct oc_list link;
    struct oc_list holdings; /* one for each namespace */
    enum oc_kv_retention_kind kind;
    struct oc_list handoff_link;
    const void *saver;                /* of a handoff: who is still saving its blocks, or NULL */
    uint64_t first_stamp, last_stamp; /* of its retains; see notices.h */
    uint64_t expires_ns;
    uint64_t series;        /* of the last call */
    uint64_t turn;          /* the code that this series has named, or 0 */
    uint64_t blocks, bytes; /* of its keys */
    size_t key_bytes;
    uint8_t key[]; /* the share, and then the name */
};

/* Divides `limit_bytes` among the store's shares in proportion to their quotas. */
void oc_kv_retentions_init(struct oc_kv_retentions *all, struct oc_kv_store *store,
                           uint64_t limit_bytes);
/* Appends the codes of the keys that retentions of this kind hold, parents first, while they fit.
 */
void oc_kv_retentions_list(const struct oc_kv_retentions *all, enum oc_kv_retention_kind kind,
                           struct oc_buf *codes);
/* Ends all at once, except the handoffs that are still being saved. The other handoffs are
 * displaced. With `keeps_ordinary`, it ends only handoffs. */
void oc_kv_retentions_release_all(struct oc_kv_retentions *all, bool keeps_ordinary);
/* Unpins the blocks that only ordinary retentions hold, so that they can migrate, or pins them
 * again. The retentions go on. */
void oc_kv_retentions_set_pinned(struct oc_kv_retentions *all, bool pinned);
/* Ends all retentions at once. New ones may follow. */
void oc_kv_retentions_clear(struct oc_kv_retentions *all);

/* Adds the keys to a new or existing retention, which then lasts at least `ttl_ms` from now.
 * OC_E_EXHAUSTED if they exceed a limit: none is added, but an existing retention is prolonged.
 * That also takes back what the series has added since any other call for this name. A series whose
 * retention has ended adds nothing more. */
int oc_kv_retain(struct oc_kv_retentions *all, struct oc_kv_retention_name name, uint64_t ttl_ms,
                 const struct oc_kv_retention_part *parts, size_t part_count, uint64_t now_ns,
                 struct oc_error *err);
/* Begins or extends a handoff with the leading keys that fit. `saver` replaces the earlier one. */
int oc_kv_handoff_begin(struct oc_kv_retentions *all, struct oc_kv_retention_name name,
                        uint64_t ttl_ms, const struct oc_kv_retention_part *parts,
                        size_t part_count, const void *saver, uint64_t now_ns,
                        struct oc_error *err);
/* Whether so many more bytes would exceed the share's limit on pins. */
bool oc_kv_pins_lack_room(const struct oc_kv_retentions *all, uint8_t share, uint64_t bytes);
/* The bytes that handoffs may pin before one is displaced. */
uint64_t oc_kv_handoff_room(const struct oc_kv_retentions *all, uint8_t share);
/* How many of the leading keys would displace none. */
size_t oc_kv_handoff_fitting(const struct oc_kv_retentions *all,
                             const struct oc_kv_retention_part *part);
/* Pins keys of a handoff that a peer has displaced. False if they do not fit, or the name or the
 * time is invalid. */
bool oc_kv_handoff_adopt(struct oc_kv_retentions *all, struct oc_span text, uint64_t ttl_ms,
                         const struct oc_kv_retention_part *part, uint64_t now_ns);
/* The handoff of this name and of the namespace's tenant, or NULL. */
const struct oc_kv_retention *oc_kv_handoff_find(const struct oc_kv_retentions *all,
                                                 const struct oc_kv_namespace *ns,
                                                 struct oc_span text);
/* No more blocks come for this saver's handoffs. */
void oc_kv_retentions_forget_saver(struct oc_kv_retentions *all, uint8_t share, const void *saver);
/* NULL if there is none. It may be overdue. */
struct oc_kv_retention *oc_kv_retention_find(const struct oc_kv_retentions *all,
                                             struct oc_kv_retention_name name);
/* Returns how many keys the retention had: 0 if there is none. */
uint64_t oc_kv_retention_release(struct oc_kv_retentions *all, struct oc_kv_retention_name name);

/* Ends what has expired or was dropped, and works for about a millisecond. True: call it again at
 * once. Otherwise call it several times a second while `all` is not empty. */
bool oc_kv_retentions_step(struct oc_kv_retentions *all, uint64_t now_ns);

#endif
