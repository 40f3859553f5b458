/* The routes of the page at /ui: its three files, which are the same for everybody, and the data
 * that it asks for every few seconds (docs/guide/object-cache.md). */
#include <inttypes.h>
#include <stdlib.h>

#include "core/codec/json.h"
#include "object/admin/admin.h"
#include "object/admin/replication.h"
#include "object/replica/replica.h"
#include "object/admin/ui.h"
#include "object/remote/ring_peers.h"
#include "io/host/process.h"
#include "server/build_info.h"
#include "server/watchdog.h"

#define DATA_BYTES ((size_t)512 << 10)
/* Nodes are listed while there is room for one whose texts are all escapes, and for what follows.
 */
#define NODE_BYTES ((size_t)12 * OC_RING_TEXT_MAX + 512)
#define TAIL_BYTES ((size_t)32 << 10)
/* Replicas come first, and leave at least half of the room to the ring. */
#define REPLICAS_BYTES (DATA_BYTES / 4)

/* The build makes these from ui/. */
extern const unsigned char oc_ui_html[], oc_ui_js[];
extern const size_t oc_ui_html_bytes, oc_ui_js_bytes;

void oc_ui_page(struct oc_http *req, void *service) {
    (void)service;
    oc_ui_reply(req, "text/html; charset=utf-8", oc_span(oc_ui_html, oc_ui_html_bytes));
}

void oc_ui_script(struct oc_http *req, void *service) {
    (void)service;
    oc_ui_reply(req, "text/javascript; charset=utf-8", oc_span(oc_ui_js, oc_ui_js_bytes));
}

/* ---- the data ---- */

static const char *phase_of(struct oc_svc *s, enum oc_svc_part part) {
    const char *refusal = oc_svc_probe_failure(s, OC_PROBE_READY);

    if (oc_watchdog_stuck(s->cfg.watchdog)) {
        return OC_WATCHDOG_STUCK;
    }
    switch (oc_svc_get_phase(s)) {
    case OC_SVC_READY:
        return part == OC_SVC_NO_MEMBER ? "joining" : refusal != NULL ? refusal : "ready";
    case OC_SVC_DRAINING:
        return "stopping";
    default:
        return atomic_load(&s->load) == OC_SVC_LOAD_FAILED ? "failed" : "loading";
    }
}

static void put_node(struct oc_json *j, struct oc_svc *s, enum oc_svc_part part) {
    const char *id = s->cluster ? s->cluster_cfg.node_id : "";
    struct oc_objects_stats st = {0};
    struct oc_process_stats p;

    if (atomic_load(&s->load) == OC_SVC_LOADED) {
        oc_objects_stats(s->cfg.objects, &st);
    }
    oc_process_stats(&p);
    oc_json_string(j, "{\"node\":{\"id\":", oc_span_str(id));
    oc_json_string(j, ",\"version\":", oc_span_str(oc_build_version));
    oc_json_string(j, ",\"phase\":", oc_span_str(phase_of(s, part)));
    oc_json_number(j, ",\"time\":", oc_clock_now(oc_clock_real()).wall_ns / OC_NS_PER_S);
    oc_json_number(j, ",\"started\":", p.start_time_cs / 100);
    oc_json_number(j, ",\"residentBytes\":", p.resident_bytes);
    oc_json_number(j, ",\"keys\":", st.keys);
    oc_json_number(j, ",\"valueBytes\":", st.value_bytes);
    oc_json_number(j, ",\"diskBytes\":", st.physical_bytes);
    oc_json_number(j, ",\"diskCapBytes\":", st.cap_bytes);
    oc_json_number(j, ",\"garbageBytes\":",
                   st.physical_bytes > st.live_bytes ? st.physical_bytes - st.live_bytes : 0);
    oc_json_number(j, ",\"memoryBytes\":", st.memory_used_bytes);
    oc_json_number(j, ",\"memoryLimitBytes\":", st.memory_limit_bytes);
    oc_json_number(j, ",\"evicted\":", st.evicted);
    oc_json_put(j, "}");
}

static const char *gossip_state(const struct oc_ring_member *m) {
    static const char *const states[] = {"active", "leaving", "joining", "joining"};

    if (!m->fresh) {
        return "down";
    }
    return (size_t)m->state < OC_ARRAY_LEN(states) ? states[m->state] : "left";
}

/* Without a majority nobody is put out, so the members that have died stay suspect. */
static bool serves(const struct oc_report *report, const struct oc_report_member *m) {
    if (oc_span_equal(m->seat->id, report->node_id) && report->refusal[0] != '\0') {
        return false;
    }
    return m->health == OC_HEALTH_UP;
}

static const char *replica_state(const struct oc_report *report, const struct oc_report_member *m) {
    if (m->health == OC_HEALTH_DOWN && m->presence == OC_PRESENCE_STOPPED) {
        return "stopped";
    }
    if (m->health != OC_HEALTH_UP) {
        return m->health == OC_HEALTH_DOWN ? "down" : "suspect";
    }
    if (!serves(report, m)) {
        return "refusing";
    }
    if (m->role == OC_ROLE_DRAINING || m->presence >= OC_PRESENCE_STOPPING) {
        return "leaving";
    }
    return m->role == OC_ROLE_JOINING ? "joining" : "active";
}

static void put_member(struct oc_json *j, const struct oc_ring_snapshot *view, uint32_t at,
                       const char *state, uint64_t owned, const struct oc_peer_count *count) {
    const struct oc_ring_member *m = &view->members[at];

    oc_json_string(j, "{\"id\":", m->id);
    oc_json_string(j, ",\"address\":", m->addr);
    oc_json_string(j, ",\"state\":", oc_span_str(state));
    oc_json_bool(j, ",\"self\":", at == view->self);
    oc_json_bool(j, ",\"routed\":", m->routed);
    oc_json_number(j, ",\"tokens\":", m->token_count);
    oc_json_number(j, ",\"owned\":", owned);
    oc_json_number(j, ",\"calls\":", count->calls);
    oc_json_number(j, ",\"breaker\":", count->state);
    oc_json_put(j, "}");
}

static void put_cells(struct oc_json *j, const uint32_t cells[OC_UI_CELLS]) {
    oc_json_put(j, ",\"cells\":[");
    for (unsigned i = 0; i < OC_UI_CELLS; i++) {
        oc_json_put(j, i == 0 ? "" : ",");
        if (cells[i] == OC_RING_NOBODY) {
            oc_json_put(j, "-1");
        } else {
            oc_json_number(j, "", cells[i]);
        }
    }
    oc_json_put(j, "]");
}

/* A picture of the ring and what belongs to it: copied, so that it is written down without a lock.
 */
struct ring_copy {
    struct oc_ring_snapshot *view; /* a reference; NULL: none yet */
    uint64_t *owned;
    struct oc_peer_count *counts;
    uint32_t cells[OC_UI_CELLS];
};

static void ring_copy_done(struct ring_copy *c) {
    oc_ring_snapshot_unref(c->view);
    free(c->owned);
    free(c->counts);
}

/* Each lock in its turn, never two. */
static int ring_copy_take(struct ring_copy *c, struct oc_svc *s) {
    struct oc_ui *ui = s->ui;
    int r = OC_OK;

    *c = (struct ring_copy){0};
    pthread_mutex_lock(&s->attached);
    struct oc_ring_snapshot *last = s->view;
    if (last != NULL) {
        oc_ring_snapshot_ref(last);
    }
    pthread_mutex_unlock(&s->attached);
    if (last == NULL) {
        return OC_OK;
    }
    pthread_mutex_lock(&ui->lock);
    if (oc_ui_sums_of(ui, last, oc_clock_now(oc_clock_real()).mono_ns)) {
        c->view = ui->view;
        oc_ring_snapshot_ref(c->view);
        c->owned = (uint64_t *)malloc((c->view->member_count + 1u) * sizeof *c->owned);
        memcpy(c->cells, ui->cells, sizeof c->cells);
    }
    if (c->owned != NULL) {
        memcpy(c->owned, ui->owned, c->view->member_count * sizeof *c->owned);
    } else {
        r = OC_E_EXHAUSTED;
    }
    pthread_mutex_unlock(&ui->lock);
    oc_ring_snapshot_unref(last);
    if (r == OC_OK) {
        c->counts = (struct oc_peer_count *)calloc(c->view->member_count + 1u, sizeof *c->counts);
        r = c->counts == NULL ? OC_E_EXHAUSTED : OC_OK;
    }
    if (r == OC_OK) {
        oc_peer_board_read(&s->board, c->view, oc_clock_now(oc_clock_real()).mono_ns, c->counts);
    }
    return r;
}

/* `report` has the same members as the view, or is NULL. */
static void put_ring(struct oc_json *j, const struct ring_copy *c,
                     const struct oc_ring_snapshot *view, const struct oc_report *report,
                     bool isolated) {
    oc_json_bool(j, ",\"cluster\":{\"isolated\":", isolated);
    if (j->r == 0) { /* a text: numbers of 64 bits are none in JavaScript */
        j->r = oc_buf_printf(&j->buf, ",\"epoch\":\"%016" PRIx64 "\"", view->epoch);
    }
    oc_json_number(j, ",\"replication\":", view->replication);
    oc_json_number(j, ",\"members\":", view->member_count);
    oc_json_put(j, ",\"nodes\":[");
    for (uint32_t i = 0; i < view->member_count && j->r == 0; i++) {
        if (j->buf.len + NODE_BYTES + TAIL_BYTES > DATA_BYTES) {
            break; /* `members` says how many there are */
        }
        oc_json_put(j, i == 0 ? "" : ",");
        const char *state = report != NULL ? replica_state(report, &report->members[i])
                                           : gossip_state(&view->members[i]);

        put_member(j, view, i, state, c->owned[i], &c->counts[i]);
    }
    oc_json_put(j, "]");
    put_cells(j, c->cells);
    oc_json_put(j, "}");
}

/* Gives the view the members of the report, and the tokens of those that own keys. */
static void fill_view(const struct oc_report *report, struct oc_ring_snapshot *view,
                      struct oc_ring_member *members, struct oc_ring_slot *slots,
                      uint32_t *places) {
    const struct oc_layout *l = report->layout;

    for (uint32_t i = 0; i < report->count; i++) {
        const struct oc_report_member *m = &report->members[i];

        members[i] = (struct oc_ring_member){
            .id = m->seat->id,
            .addr = m->seat->addr,
            .token_count = (uint32_t)(m->seat->tokens.len / sizeof(uint32_t)),
            .routed = m->role != OC_ROLE_JOINING && serves(report, m)};
        if (oc_span_equal(m->seat->id, report->node_id)) {
            view->self = i;
        }
    }
    view->members = members;
    view->member_count = report->count;
    for (uint32_t i = 0; i < l->count; i++) {
        places[i] = oc_ring_member_find(view, l->members[i].seat->id);
        OC_CHECK(places[i] != OC_RING_NOBODY);
    }
    for (const struct oc_token_slot *t = l->tokens->slots; t < l->tokens->slots + l->tokens->count;
         t++) {
        if (l->members[t->member].role != OC_ROLE_JOINING) {
            slots[view->slot_count++] =
                (struct oc_ring_slot){.token = t->token, .member = places[t->member]};
        }
    }
    view->slots = slots;
}

/* With replication the member table decides who owns and who is down, whatever gossip says. */
static int put_table(struct oc_json *j, struct oc_svc *s, const struct oc_report *report,
                     uint64_t epoch, bool isolated) {
    struct oc_ring_snapshot view = {
        .epoch = epoch, .replication = report->factor, .self = OC_RING_NOBODY};
    size_t room = report->count + 1u;
    struct oc_ring_member *members = calloc(room, sizeof *members);
    struct oc_ring_slot *slots = calloc(report->layout->tokens->count + 1u, sizeof *slots);
    uint32_t *places = calloc(room, sizeof *places);
    struct ring_copy c = {.owned = calloc(room, sizeof *c.owned),
                          .counts = calloc(room, sizeof *c.counts)};
    int r = OC_E_EXHAUSTED;

    if (members != NULL && slots != NULL && places != NULL && c.owned != NULL && c.counts != NULL) {
        fill_view(report, &view, members, slots, places);
        r = oc_ui_ring_sums(&view, c.owned, c.cells);
    }
    if (r == 0) {
        oc_peer_board_read(&s->board, &view, oc_clock_now(oc_clock_real()).mono_ns, c.counts);
        put_ring(j, &c, &view, report, isolated);
    }
    ring_copy_done(&c);
    free(members);
    free(slots);
    free(places);
    return r;
}

static void put_cluster(struct oc_json *j, struct oc_svc *s, const struct oc_report *report,
                        bool isolated) {
    struct ring_copy c;

    if (!s->cluster) {
        oc_json_put(j, ",\"cluster\":null");
        return;
    }
    int r = ring_copy_take(&c, s);

    if (r == 0 && c.view == NULL) {
        oc_json_put(j, ",\"cluster\":{\"nodes\":[],\"cells\":[]}");
    } else if (r == 0 && report->mode == OC_REPORT_ON && report->layout->self != OC_NO_MEMBER) {
        r = put_table(j, s, report, c.view->epoch, isolated);
    } else if (r == 0) {
        put_ring(j, &c, c.view, NULL, isolated);
    }
    j->r = j->r == 0 ? r : j->r;
    ring_copy_done(&c);
}

static bool is_ordinary(const struct oc_report_member *m) {
    return m->health == OC_HEALTH_UP && m->role == OC_ROLE_FULL &&
           m->presence == OC_PRESENCE_READY && m->wait == OC_WAIT_NONE && m->hints == 0;
}

static void put_votes(struct oc_json *j, const struct oc_report *report) {
    struct oc_span tie_breaker = OC_SPAN_EMPTY;
    uint32_t voters = 0;

    for (uint32_t i = 0; i < report->count; i++) {
        if (report->members[i].vote != OC_VOTE_NONE) {
            voters++;
        }
        if (report->members[i].vote == OC_VOTE_TIE_BREAKER) {
            tie_breaker = report->members[i].seat->id;
        }
    }
    oc_json_number(j, ",\"voters\":", voters);
    oc_json_string(j, ",\"tieBreaker\":", tie_breaker);
}

/* Lists only the members that need attention, as many as fit. */
static void put_replication(struct oc_json *j, const struct oc_report *report) {
    const char *comma = "";

    oc_json_string(j, ",\"refusal\":", oc_span_str(report->refusal));
    if (report->layout == NULL) {
        oc_json_put(j, ",\"replication\":null");
        return;
    }
    oc_json_bool(j, ",\"replication\":{\"fallback\":", report->mode == OC_REPORT_FALLBACK);
    oc_json_number(j, ",\"factor\":", report->factor);
    oc_json_number(j, ",\"nextFactor\":", report->next_factor);
    oc_json_number(j, ",\"underReplicatedPpm\":", report->under_replicated_ppm);
    oc_json_number(j, ",\"unavailablePpm\":", report->unavailable_ppm);
    oc_json_number(j, ",\"ownerlessPpm\":",
                   report->mode == OC_REPORT_ON ? oc_report_ownerless_ppm(report) : 0);
    oc_json_number(j, ",\"hints\":", report->status.hints);
    oc_json_number(j, ",\"copyDone\":", report->copy_done);
    oc_json_number(j, ",\"copyTotal\":", report->copy_total);
    oc_json_number(j, ",\"bytesSent\":", report->status.bytes_pushed);
    oc_json_number(j, ",\"members\":", report->count);
    put_votes(j, report);
    oc_json_put(j, ",\"notable\":[");
    for (uint32_t i = 0; i < report->count && j->buf.len < REPLICAS_BYTES; i++) {
        const struct oc_report_member *m = &report->members[i];

        if (is_ordinary(m)) {
            continue;
        }
        oc_json_put(j, comma);
        oc_json_string(j, "{\"id\":", m->seat->id);
        oc_json_string(j, ",\"zone\":", m->seat->zone);
        oc_json_number(j, ",\"health\":", m->health);
        oc_json_number(j, ",\"role\":", m->role);
        oc_json_number(j, ",\"presence\":", m->presence);
        oc_json_number(j, ",\"wait\":", m->wait);
        oc_json_number(j, ",\"vote\":", m->vote);
        oc_json_number(j, ",\"hints\":", m->hints);
        oc_json_put(j, "}");
        comma = ",";
    }
    oc_json_put(j, "]}");
}

static void put_history(struct oc_json *j, struct oc_ui *ui) {
    static const char *const names[OC_UI_COUNTS] = {
        [OC_UI_CALLS] = "calls",         [OC_UI_ERRORS] = "errors",
        [OC_UI_HITS] = "hits",           [OC_UI_MISSES] = "misses",
        [OC_UI_UPLOADED] = "uploaded",   [OC_UI_DOWNLOADED] = "downloaded",
        [OC_UI_FORWARDED] = "forwarded",
    };
    pthread_mutex_lock(&ui->lock);
    oc_json_put(j, ",\"history\":{\"milliseconds\":[");
    for (unsigned i = 0; i < ui->history.count; i++) {
        oc_json_number(j, i == 0 ? "" : ",", oc_ui_history_at(&ui->history, i)->ms);
    }
    for (unsigned c = 0; c < OC_UI_COUNTS; c++) {
        oc_json_put(j, "],\"");
        oc_json_put(j, names[c]);
        oc_json_put(j, "\":[");
        for (unsigned i = 0; i < ui->history.count; i++) {
            oc_json_number(j, i == 0 ? "" : ",", oc_ui_history_at(&ui->history, i)->counts[c]);
        }
    }
    oc_json_put(j, "]}}");
    pthread_mutex_unlock(&ui->lock);
}

void oc_ui_data(struct oc_http *req, void *service) {
    struct oc_svc *s = (struct oc_svc *)service;
    OC_CLEANUP(oc_report_done) struct oc_report report = {0};
    struct oc_json j = {.r = oc_report_take(s, &report)};
    bool isolated;

    oc_buf_init(&j.buf, DATA_BYTES);
    enum oc_svc_part part = oc_svc_part(s, &isolated);
    put_node(&j, s, part);
    put_replication(&j, &report);
    put_cluster(&j, s, &report, isolated);
    put_history(&j, s->ui);
    if (j.r == 0) {
        oc_ui_reply(req, "application/json", oc_buf_span(&j.buf));
    } else {
        oc_http_reply(req, 500, "text/plain; charset=utf-8", OC_SPAN_LIT("out of memory\n"));
    }
    oc_buf_done(&j.buf);
}
