/* Forget goes to the membership thread and comes back by the worker's mailbox; Leave asks the
 * program around the node to stop it. */
#include "object/admin/admin.h"

#include "core/codec/pb.h"
#include "object/admin/replication.h"
#include "object/membership/membership.h"
#include "object/replica/replica.h"
#include "server/build_info.h"

#include <stdio.h>
#include <stdlib.h>

#define REQUEST_MAX     1024u
#define REMOVAL_NS      (20 * OC_NS_PER_S)
#define REMOVAL_POLL_MS 20u
#define NOT_SERVING                                                                                \
    "this node does not serve: ask one that is ready, or see 'ocachecli cluster recover'"

enum { NODE_ID = 1 };

/* A question to the membership; lives until the answer is back, whatever becomes of the call. */
struct forget {
    struct oc_membership_ask ask;
    struct oc_letter back;
    struct oc_svc_worker *w;
    struct oc_call *call; /* NULL: it is over */
    struct oc_timer poll; /* until a majority has removed the replica */
    uint64_t deadline_ns;
};

bool oc_svc_admin_peer_is_local(const char *peer) {
    return strncmp(peer, "127.", 4) == 0 || strncmp(peer, "[::1]:", 6) == 0 ||
           strncmp(peer, "[::ffff:127.", 12) == 0;
}

/* With a token file, access.c has let only the scope admin through. */
static bool may(struct oc_call *call) {
    const struct oc_svc *s = oc_svc_worker_of(call)->svc;

    if (s->cfg.auth != NULL || s->cfg.clients_known ||
        oc_svc_admin_peer_is_local(oc_call_peer(call))) {
        return true;
    }
    oc_call_finish(call, OC_E_PERMISSION,
                   OC_SPAN_LIT("without -auth-token-file or -tls-client-ca, this request is "
                               "accepted from loopback only"));
    return false;
}

static void answer(struct oc_call *call, int code, struct oc_span text) {
    if (code == 0) {
        (void)oc_call_send_copy(call, OC_SPAN_EMPTY); /* the only message: it has no fields */
    }
    oc_call_finish(call, code, text);
}

/* ---- Forget ---- */

/* On the membership thread. */
static int forget_replica(struct oc_membership_ask *ask) {
    struct oc_replica *replica = oc_svc_replica(OC_CONTAINER(ask, struct forget, ask)->w->svc);

    if (replica == NULL) {
        return OC_E_NOT_FOUND;
    }
    int rc = oc_replica_forget(replica, oc_span(ask->node, ask->node_len));

    if (rc == OC_E_UNAVAILABLE) {
        (void)snprintf(ask->text, sizeof ask->text, NOT_SERVING);
    } else if (rc == OC_E_PRECONDITION) {
        (void)snprintf(ask->text, sizeof ask->text,
                       "the node is alive as a replica: stop it and try again");
    }
    return rc;
}

static void end_forget(struct forget *f, int code, const char *text) {
    oc_timer_done(&f->poll);
    f->w->live--;
    if (f->call != NULL) {
        oc_call_set_user(f->call, NULL);
        answer(f->call, code, oc_span_str(text));
    }
    free(f);
}

static void await_removal(struct oc_timer *timer) {
    struct forget *f = OC_CONTAINER(timer, struct forget, poll);
    struct oc_span id = oc_span(f->ask.node, f->ask.node_len);
    bool more;
    enum oc_sighting seen = oc_replication_sees(f->w->svc, id, &more);

    if (f->call == NULL || seen == OC_SEEN_NO_MEMBER) {
        end_forget(f, 0, "");
    } else if (seen == OC_SEEN_UP) {
        end_forget(f, OC_E_PRECONDITION,
                   "the node came back before it was removed: stop it and try again");
    } else if (oc_mono_ns() >= f->deadline_ns ||
               oc_timer_start(&f->poll, REMOVAL_POLL_MS, 0) != 0) {
        end_forget(f, OC_E_DEADLINE,
                   "a majority has not agreed on the removal yet: 'cluster topology' shows when it "
                   "has");
    }
}

static void forget_back(struct oc_letter *letter) {
    struct forget *f = OC_CONTAINER(letter, struct forget, back);

    oc_timer_init(&f->poll, f->w->loop, await_removal);
    if (f->ask.result != 0) {
        end_forget(f, f->ask.result, f->ask.text);
        return;
    }
    f->deadline_ns = oc_mono_ns() + REMOVAL_NS;
    await_removal(&f->poll);
}

/* On the membership thread. */
static void forgotten(struct oc_membership_ask *ask) {
    struct forget *f = OC_CONTAINER(ask, struct forget, ask);

    oc_loop_post(f->w->loop, &f->back);
}

/* False: there is no membership to ask. */
static bool submit(struct oc_svc *s, struct oc_membership_ask *ask) {
    pthread_mutex_lock(&s->attached);
    bool there = s->membership != NULL;
    if (there) {
        oc_membership_forget(s->membership, ask);
    }
    pthread_mutex_unlock(&s->attached);
    return there;
}

/* False: the call was refused. */
static bool take_node_id(struct oc_call *call, struct oc_span message, struct oc_span *ret) {
    struct oc_svc_worker *w = oc_svc_worker_of(call);
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_span id = OC_SPAN_EMPTY;
    struct oc_pb_field field;
    int e = 0, more;

    while (e == 0 && (more = oc_pb_next(&r, &field)) != 0) {
        e = more < 0 ? more : field.number == NODE_ID ? oc_pb_as_string(&field, &id) : 0;
    }
    if (e != 0) {
        oc_svc_malformed(w, call);
        return false;
    }
    if (!may(call)) {
        return false;
    }
    if (!oc_ring_id_ok(id)) {
        oc_call_finish(call, OC_E_INVALID, OC_SPAN_LIT("node_id is empty or invalid"));
        return false;
    }
    *ret = id;
    return true;
}

static void forget_message(struct oc_call *call, struct oc_span message) {
    struct oc_svc_worker *w = oc_svc_worker_of(call);
    struct oc_span id;

    if (!take_node_id(call, message, &id)) {
        return;
    }
    if (oc_replication_refuses(w->svc)) { /* it cannot tell who is down */
        oc_call_finish(call, OC_E_UNAVAILABLE, OC_SPAN_LIT(NOT_SERVING));
        return;
    }
    struct forget *f = (struct forget *)calloc(1, sizeof *f);
    if (f == NULL) {
        oc_call_finish(call, OC_E_EXHAUSTED, OC_SPAN_LIT("out of memory"));
        return;
    }
    *f = (struct forget){.ask.forget_replica = forget_replica,
                         .ask.done = forgotten,
                         .back.fn = forget_back,
                         .w = w,
                         .call = call};
    f->ask.down = oc_replication_sees(w->svc, id, &f->ask.more_replicas) == OC_SEEN_DOWN;
    f->ask.node_len = id.len;
    memcpy(f->ask.node, id.p, id.len);
    w->live++;
    oc_call_set_user(call, f);
    if (!submit(w->svc, &f->ask)) {
        w->live--;
        oc_call_set_user(call, NULL);
        free(f);
        oc_call_finish(call, OC_E_UNAVAILABLE, OC_SPAN_LIT("this node is shutting down"));
    }
}

static void forget_closed(struct oc_call *call, int code) {
    struct forget *f = (struct forget *)oc_call_user(call);

    (void)code; /* the node is forgotten all the same */
    if (f != NULL) {
        f->call = NULL;
    }
}

/* ---- KeepValues ---- */

static void keep_values_message(struct oc_call *call, struct oc_span message) {
    struct oc_replica *replica = oc_svc_replica(oc_svc_worker_of(call)->svc);
    const char *why = "";
    struct oc_span id;

    if (!take_node_id(call, message, &id)) {
        return;
    }
    int code = replica != NULL ? oc_replica_keep_values(replica, id) : OC_E_UNAVAILABLE;

    if (code == OC_E_NOT_FOUND) {
        why = "no replica has this id";
    } else if (code == OC_E_PRECONDITION) {
        why = "the node is alive, or has reported writes that this node missed";
    } else if (code != 0) {
        why = NOT_SERVING;
    }
    answer(call, code, oc_span_str(why));
}

/* ---- Recover ---- */

static int read_recover_request(struct oc_span message, bool *ret_keep_values) {
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_pb_field field;
    int rc;

    while ((rc = oc_pb_next(&r, &field)) > 0) {
        if (field.number == 1 && (rc = oc_pb_as_bool(&field, ret_keep_values)) != 0) {
            break;
        }
    }
    return rc;
}

static void recover_message(struct oc_call *call, struct oc_span message) {
    const struct oc_svc *s = oc_svc_worker_of(call)->svc;
    struct oc_replica *replica = oc_svc_replica(s);
    const char *why = "";
    bool keep_values = false;

    if (read_recover_request(message, &keep_values) != 0) {
        oc_svc_malformed(oc_svc_worker_of(call), call);
        return;
    }
    if (!may(call)) {
        return;
    }
    int code = replica != NULL ? oc_replica_recover(replica, keep_values) : OC_E_UNAVAILABLE;

    if (s->replication == NULL) {
        code = OC_E_PRECONDITION;
        why = "this node runs without replication, and needs no majority";
    } else if (replica == NULL) {
        why = "this node is still loading or within its -join-timeout: try again when /ready names "
              "another cause";
    } else if (code == OC_E_PRECONDITION) {
        why = "this node does not refuse requests for lack of a majority: /ready has its state";
    } else if (code != 0) {
        why = "out of memory";
    }
    answer(call, code, oc_span_str(why));
}

/* ---- Leave ---- */

static void leave_message(struct oc_call *call, struct oc_span message) {
    const struct oc_svc *s = oc_svc_worker_of(call)->svc;

    (void)message; /* has no fields */
    if (!may(call)) {
        return;
    }
    if (s->cfg.leave == NULL) {
        oc_call_finish(call, OC_E_UNIMPLEMENTED,
                       OC_SPAN_LIT("the program that embeds this node does not support Leave"));
        return;
    }
    answer(call, 0, OC_SPAN_EMPTY);
    s->cfg.leave(s->cfg.leave_arg);
}

static void leave_closed(struct oc_call *call, int code) {
    (void)call; /* no state of our own */
    (void)code;
}

/* ---- Drain ---- */

static void drain_message(struct oc_call *call, struct oc_span message) {
    const struct oc_svc *s = oc_svc_worker_of(call)->svc;
    enum oc_report_mode mode = oc_report_mode(s);
    int code = OC_E_PRECONDITION;
    const char *why = "";

    (void)message; /* has no fields */
    if (!may(call)) {
        return;
    }
    if (s->cfg.leave == NULL) {
        code = OC_E_UNIMPLEMENTED;
        why = "the program that embeds this node does not support Drain";
    } else if (mode == OC_REPORT_STARTING) {
        code = OC_E_UNAVAILABLE;
        why = "this node has not joined the cluster yet";
    } else if (mode != OC_REPORT_ON) {
        why = "keys move only while every node of the ring runs with -rejoin sync; 'cluster leave' "
              "stops this node without moving them";
    } else if (oc_replica_drain(oc_svc_replica(s)) != 0) {
        why = "no other member is up to take this node's keys";
    } else {
        code = 0;
    }
    answer(call, code, oc_span_str(why));
}

/* ---- GetReplication ---- */

static void replication_message(struct oc_call *call, struct oc_span message) {
    OC_CLEANUP(oc_report_done) struct oc_report report = {0};
    OC_CLEANUP(oc_free_ptr) void *bytes = NULL;
    size_t len = 0;

    (void)message; /* has no fields */
    if (oc_report_take(oc_svc_worker_of(call)->svc, &report) == 0) {
        bytes = oc_report_encode(&report, &len);
    }
    if (bytes == NULL) {
        oc_call_finish(call, OC_E_EXHAUSTED, OC_SPAN_LIT("out of memory"));
        return;
    }
    (void)oc_call_send_copy(call, oc_span(bytes, len)); /* the only message */
    oc_call_finish(call, 0, OC_SPAN_EMPTY);
}

/* ---- Info ---- */

static void info_message(struct oc_call *call, struct oc_span message) {
    struct oc_objects_stats st;
    uint8_t bytes[256];
    struct oc_pb_writer w = oc_pb_writer(bytes, sizeof bytes);
    uint32_t field = 1;

    (void)message; /* has no fields */
    oc_objects_stats(oc_svc_worker_of(call)->svc->cfg.objects, &st);
    const uint64_t numbers[] = {st.keys,
                                st.value_bytes,
                                st.physical_bytes,
                                st.cap_bytes,
                                st.memory_used_bytes,
                                st.memory_limit_bytes,
                                st.evicted,
                                st.expired};

    for (size_t i = 0; i < OC_ARRAY_LEN(numbers); i++) {
        oc_pb_put_uint64(&w, field++, numbers[i]);
    }
    oc_pb_put_bytes(&w, field, oc_span_str(oc_build_version));
    (void)oc_call_send_copy(call, oc_span(bytes, (size_t)(w.p - bytes))); /* the only message */
    oc_call_finish(call, 0, OC_SPAN_EMPTY);
}

const struct oc_method oc_svc_info_method = {.path = "/ocache.v1.Objects/Info",
                                             .max_message_bytes = REQUEST_MAX,
                                             .message = info_message,
                                             .closed = leave_closed};

const struct oc_method oc_svc_admin_methods[OC_SVC_ADMIN_METHODS] = {
    {.path = "/ocache.v1.Cluster/Forget",
     .always = true,
     .max_message_bytes = REQUEST_MAX,
     .message = forget_message,
     .closed = forget_closed},
    {.path = "/ocache.v1.Cluster/KeepValues",
     .always = true,
     .max_message_bytes = REQUEST_MAX,
     .message = keep_values_message,
     .closed = leave_closed},
    {.path = "/ocache.v1.Cluster/Recover",
     .always = true,
     .max_message_bytes = REQUEST_MAX,
     .message = recover_message,
     .closed = leave_closed},
    {.path = "/ocache.v1.Cluster/Leave",
     .always = true,
     .max_message_bytes = REQUEST_MAX,
     .message = leave_message,
     .closed = leave_closed},
    {.path = "/ocache.v1.Cluster/Drain",
     .always = true,
     .max_message_bytes = REQUEST_MAX,
     .message = drain_message,
     .closed = leave_closed},
    {.path = "/ocache.v1.Cluster/GetReplication",
     .always = true,
     .max_message_bytes = REQUEST_MAX,
     .message = replication_message,
     .closed = leave_closed},
};
