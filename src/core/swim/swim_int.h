/* Between the files of core/swim only. */
#ifndef OC_CORE_SWIM_SWIM_INT_H
#define OC_CORE_SWIM_SWIM_INT_H

#include "core/swim/swim.h"

enum { QUEUE_MEMBERS, QUEUE_OWN, QUEUE_RELAYED, QUEUES };

struct fx {
    struct oc_swim_effect public;
    size_t at; /* of its bytes in `out` */
    size_t len;
    size_t name_at;
    size_t name_len;
};

struct probe {
    bool active;
    bool indirect; /* peers were asked */
    uint32_t seq_no;
    struct oc_swim_member *target; /* NULL when it was forgotten meanwhile */
    uint64_t timeout_ns;
    uint64_t deadline_ns;
    uint32_t nacks_expected;
    uint32_t nacks;
};

struct relay {
    uint32_t seq_no; /* ours; 0: free */
    uint32_t their_seq_no;
    struct oc_swim_addr reply_to;
    uint64_t until_ns;
    bool nack;
};

#define SWIM_CONTACTS  64u
#define SWIM_TAG_BYTES 30u

struct contact {
    struct oc_swim_addr addr; /* len 0: a free place */
    uint8_t name[OC_SWIM_NAME_MAX];
    size_t name_len;
    uint32_t seq_no; /* of an unanswered ping; 0: none */
    bool missing;    /* recalled, and not found yet */
    bool expected;   /* recalled, and it had not left */
};

/* Another address that has our name. */
struct twin {
    struct oc_swim_addr addr; /* len 0: none */
    uint32_t seq_no;          /* of our pings to it */
    uint64_t ping_ns;         /* when the next is due */
    uint64_t until_ns;        /* it is gone unless it answers by then; 0: it is gone */
    bool answered;
};

struct oc_swim {
    struct oc_swim_config cfg;
    struct oc_rng rng;
    uint64_t hash_seed;
    struct oc_swim_member **members; /* in the order of probing */
    uint32_t count;
    uint32_t live;
    uint32_t suspects;
    struct oc_map by_name;
    struct oc_swim_member *self;
    bool leaving;
    bool left_told;
    uint64_t leave_until_ns;
    uint32_t awareness;
    uint32_t seq_no;
    struct probe probe;
    uint32_t probe_at; /* next index */
    struct relay relays[OC_SWIM_RELAYS_MAX];
    uint64_t next_probe_ns;
    uint64_t next_gossip_ns;
    uint64_t next_push_pull_ns;
    uint64_t next_join_ns;
    uint64_t join_pause_ns;
    bool joined;
    bool unattached;
    uint32_t label;      /* its hash */
    uint64_t peers_home; /* the last `home` in a tag that we accepted */
    struct twin twin;
    uint64_t started_ns;
    struct contact contacts[SWIM_CONTACTS];
    uint32_t next_contact;
    uint64_t heard_ns;   /* when somebody last said something that could be read */
    uint32_t unanswered; /* probes since then that got no answer in time */
    bool uniform;        /* all that live tell our meta */
    struct oc_swim_queue queues[QUEUES];
    struct oc_swim_batch batch;
    struct oc_buf plain; /* a decompressed message */
    struct oc_buf out;   /* bytes of effects */
    struct fx *fx;
    uint32_t fx_count;
    uint32_t fx_cap;
    uint32_t fx_next;
    struct oc_swim_stats stats;
};

/* swim.c */
void swim_begin(struct oc_swim *s); /* an event starts: bytes of effects already taken may go */
/* Somebody spoke to us. */
void swim_heard(struct oc_swim *s, struct oc_now now);
/* A fact about `name` for everybody. */
void swim_spread(struct oc_swim *s, struct oc_span name, enum oc_ml_type type,
                 const struct oc_ml_msg *m);
struct fx *swim_effect(struct oc_swim *s, enum oc_swim_kind kind, struct oc_span bytes);
void swim_member_event(struct oc_swim *s, enum oc_swim_kind kind, const struct oc_swim_member *m);
void swim_request_push_pull(struct oc_swim *s, const struct oc_swim_addr *to, bool join);
/* Up to `want` distinct random members that `ok` admits, never ourselves. */
uint32_t swim_choose(struct oc_swim *s, uint32_t want,
                     bool (*ok)(const struct oc_swim *s, const struct oc_swim_member *m, void *arg),
                     void *arg, struct oc_swim_member *ret[OC_SWIM_PEERS_MAX]);
uint64_t swim_name_hash(const struct oc_swim *s, struct oc_span name);

/* send.c */
/* One message, with what waits in the queues if `piggyback`; `to_member`: whose address it is, if
 * known. */
void swim_send(struct oc_swim *s, const struct oc_swim_addr *to,
               const struct oc_swim_member *to_member, enum oc_ml_type type,
               const struct oc_ml_msg *m, bool piggyback);
/* Two messages in one packet. */
void swim_send_two(struct oc_swim *s, const struct oc_swim_member *to, enum oc_ml_type type1,
                   const struct oc_ml_msg *m1, enum oc_ml_type type2, const struct oc_ml_msg *m2);
/* What a packet of ours can hold. */
size_t swim_largest_message(const struct oc_swim *s);
void swim_gossip(struct oc_swim *s, struct oc_now now);

/* members.c */
struct oc_swim_member *swim_find(const struct oc_swim *s, struct oc_span name);
struct oc_swim_member *swim_add(struct oc_swim *s, struct oc_span name, struct oc_now now);
void swim_forget_old(struct oc_swim *s,
                     struct oc_now now); /* and shuffle: a round of probing ended */
void swim_member_free(struct oc_swim_member *m);
bool swim_set_meta(struct oc_swim_member *m, struct oc_span meta);
void swim_set_state(struct oc_swim *s, struct oc_swim_member *m, enum oc_ml_state state,
                    struct oc_now now);

/* facts.c: the rules for incoming facts. All have been decoded, nothing else was checked. */
void swim_alive(struct oc_swim *s, const struct oc_ml_msg *m, struct oc_now now);
void swim_suspect(struct oc_swim *s, const struct oc_ml_msg *m, struct oc_now now);
void swim_dead(struct oc_swim *s, const struct oc_ml_msg *m, struct oc_now now);
void swim_node_state(struct oc_swim *s, const struct oc_ml_msg *m, struct oc_now now);
void swim_suspicions(struct oc_swim *s, struct oc_now now); /* deadlines */
struct oc_ml_msg swim_alive_msg(const struct oc_swim_member *m);
void swim_awareness(struct oc_swim *s, int delta);
/* Tell a member that speaks to us what we hold against it, at most once in ten seconds. */
void swim_nudge(struct oc_swim *s, struct oc_swim_member *m, const struct oc_swim_addr *addr,
                struct oc_now now);

/* probe.c */
struct oc_ml_msg swim_ping_msg(const struct oc_swim *s, uint32_t seq_no, struct oc_span node);
void swim_probe_tick(struct oc_swim *s, struct oc_now now);
void swim_on_ping(struct oc_swim *s, const struct oc_swim_addr *from, const struct oc_ml_msg *m,
                  struct oc_now now);
void swim_on_indirect(struct oc_swim *s, const struct oc_swim_addr *from, const struct oc_ml_msg *m,
                      struct oc_now now);
void swim_on_ack(struct oc_swim *s, const struct oc_ml_msg *m, struct oc_now now);
void swim_on_nack(struct oc_swim *s, const struct oc_ml_msg *m);
struct oc_swim_addr swim_addr_of(struct oc_span bytes, uint16_t port); /* len 0: not an address */
static inline struct oc_span swim_addr_bytes(const struct oc_swim_addr *a) {
    return oc_span(a->ip, a->len);
}

/* join.c */
void swim_join_tick(struct oc_swim *s, struct oc_now now);
void swim_joined(struct oc_swim *s, struct oc_now now);

/* contacts.c */
/* The live member at this address, else the one that was there last, else NULL. */
const struct oc_swim_member *swim_member_at(const struct oc_swim *s,
                                            const struct oc_swim_addr *addr);
/* Who we last knew at this address; empty: nobody. */
struct oc_span swim_name_at(const struct oc_swim *s, const struct oc_swim_addr *addr);
/* Notes the member's name and address, which then outlast its record. */
struct contact *swim_contact(struct oc_swim *s, const struct oc_swim_member *m);
/* A push/pull follows if it answers to its name. */
void swim_contact_ping(struct oc_swim *s, struct contact *c);
void swim_contact_acked(struct oc_swim *s, uint32_t seq_no);
void swim_ask_recalled(struct oc_swim *s, struct oc_now now);

/* tag.c */
uint32_t swim_tag_hash(struct oc_span text);
/* Our tag for the node named `to`, which may be empty. Empty if we use no tags. */
struct oc_span swim_tag(const struct oc_swim *s, struct oc_span to, bool seed,
                        uint8_t dst[SWIM_TAG_BYTES]);
bool swim_is_tag(struct oc_span bytes);
/* Whether to accept what came with this tag, or with none. `reply`: to a push/pull of ours. */
bool swim_tag_admits(struct oc_swim *s, struct oc_span tag, bool reply);
/* Whether the tag's sender and this node are members of two established clusters. */
bool swim_tag_has_other_home(const struct oc_swim *s, struct oc_span tag);

/* twin.c */
/* A peer holds our name as alive at this other address. */
void swim_twin_reported(struct oc_swim *s, const struct oc_swim_addr *addr, struct oc_now now);
void swim_twin_tick(struct oc_swim *s, struct oc_now now);
void swim_twin_acked(struct oc_swim *s, uint32_t seq_no, struct oc_now now);
/* Whether this ping, whose answer would go to `source`, is our own to the twin's address. */
bool swim_twin_is_self(struct oc_swim *s, uint32_t seq_no, const struct oc_swim_addr *source);

/* packet.c */
/* The content of a compress message, in s->plain. */
int swim_unpack(struct oc_swim *s, const struct oc_ml_msg *m, struct oc_span *ret);
void swim_user(struct oc_swim *s, struct oc_span payload);

#endif
