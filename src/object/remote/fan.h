/* One call that asks several members: its legs, at most 32 of them at once. What a leg receives is
 * gathered message by message in counted buffers and taken by the call's own handlers; until then
 * what comes behind the oldest message keeps the member's window shut. */
#ifndef OC_OBJECT_FAN_H
#define OC_OBJECT_FAN_H

#include "object/remote/forward.h"

#define OC_FAN_AT_ONCE 32u

struct oc_fan;
struct oc_fan_kind;

struct oc_fan_leg {
    struct oc_fan *fan;
    uint32_t member;
    struct oc_peer_call *pc;
    const struct oc_fan_kind *kind; /* of its call: the fan's, or that of oc_fan_again */
    struct oc_buf request;          /* its own, or empty: the fan's */
    struct oc_list got;             /* struct oc_forward_buffer.link: whole messages, in order */
    struct oc_forward_buffer *fill;
    size_t consumed; /* of the oldest message, in `got` or else `fill`: its window went back */
    bool begun, ended;
    bool no_room; /* it failed for want of forwarding buffers */
    int code;
    char *text; /* of a failure */
    /* MultiGet */
    uint32_t *indices; /* of its keys in the request */
    uint32_t count, cap;
};

struct oc_fan_kind {
    const char *path;
    uint64_t max_message_bytes;
    uint32_t at_once; /* members asked */
    bool unary;
    bool patient; /* a member may be silent for as long as the caller waits */
    /* A message came, or a leg ended. May end the fan. */
    void (*progress)(struct oc_fan *fan);
    /* A message begins, so the response headers of `leg->pc` can be read. May be NULL. */
    void (*headers)(struct oc_fan_leg *leg);
    /* What the kind holds by itself. */
    void (*done)(struct oc_fan *fan);
};

struct oc_fan {
    const struct oc_fan_kind *kind;
    struct oc_svc_worker *w;
    struct oc_op *caller; /* NULL once it is over */
    /* Members are those of one of these; the other is NULL. */
    struct oc_ring_snapshot *view;
    struct oc_layout *layout;
    uint32_t member_count, routed_count;
    uint64_t epoch;
    uint32_t only;                  /* oc_op.member in the view, or OC_RING_NOBODY */
    struct oc_buf request;          /* of all legs that have none of their own */
    struct oc_svc_charge charged;   /* for it, or what the legs have of it */
    bool partial;                   /* what cannot answer is left out */
    struct oc_metadata metadata[2]; /* those that have a name are sent */
    struct oc_fan_leg *legs;
    uint32_t leg_count, running, next, ended;
    bool blocked, busy, over;
    bool again; /* `progress` is due once more */
    void *more; /* the kind's */
};

extern const char oc_fan_malformed[];

/* The request's `bytes` count among the bytes between nodes until the fan ends. Refuses the
 * operation when there is no room for them or nobody to ask, and gives NULL. */
struct oc_fan *oc_fan_new(struct oc_op *caller, const struct oc_fan_kind *kind, size_t bytes);
/* The member to ask for this key. */
uint32_t oc_fan_owner(const struct oc_fan *fan, struct oc_span key);
/* A leg to each member that is asked for a prefix. */
void oc_fan_add_all(struct oc_fan *fan);
/* A leg to this member of the view: one for each, and one more for each half of
 * OC_SVC_REQUEST_MAX in the request's bytes. */
struct oc_fan_leg *oc_fan_add(struct oc_fan *fan, uint32_t member);
/* Begin as many legs as may be; may end the fan. */
void oc_fan_run(struct oc_fan *fan);
/* A message was taken: the member may send on. */
void oc_fan_took(struct oc_fan_leg *leg, struct oc_forward_buffer *b);
void oc_fan_finish(struct oc_fan *fan, const struct oc_op_result *result);
void oc_fan_end(struct oc_fan *fan, int code, struct oc_span text);
/* End the fan with the failure of this leg. */
void oc_fan_fail(struct oc_fan_leg *leg);
/* The oldest whole message that was not taken; empty if there is none. */
struct oc_span oc_fan_message(const struct oc_fan_leg *leg);
/* For `progress`: a leg that has ended forgets what it received and sends its `request` to the
 * method of `kind`, whose callbacks are not used. */
void oc_fan_again(struct oc_fan_leg *leg, const struct oc_fan_kind *kind);
/* For `progress`: all legs drop their calls and what they received. */
void oc_fan_stop(struct oc_fan *fan);
/* After oc_fan_stop: all legs begin anew. May end the fan. */
void oc_fan_restart(struct oc_fan *fan);
/* Replace the contents of `request`. 0 or OC_E_EXHAUSTED. */
int oc_fan_list_request(struct oc_buf *request, const struct oc_cache_list_request *m);
/* The same for a GetRequest or DeleteRequest with only a key. */
int oc_fan_key_request(struct oc_buf *request, struct oc_span key);
const char *oc_fan_id(const struct oc_fan_leg *leg);

#endif
