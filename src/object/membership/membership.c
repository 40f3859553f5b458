/* The membership's life on its loop: options, the start, what the node tells it, the end. */
#include "core/replica/layout.h"
#include "object/membership/membership.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "io/tcp.h"
#include "object/membership/membership_int.h"

/* How long the first lookup of the seeds may take: it costs seconds to lose one answer. */
#define LOOK_AGAIN_MS 3000u
/* At the end: the leave's own bound, and what is then still on its way. */
#define END_MS 6500u

/* ---- options ---- */

static int bad(struct oc_error *err, const char *flag, const char *value, const char *why) {
    return oc_error_set(err, OC_E_INVALID, "bad value \"%.100s\" (flag %s): %s", value, flag, why);
}

static int check_seed(const char *text, size_t len, struct oc_error *err) {
    char one[OC_HOST_TEXT_MAX];

    (void)snprintf(one, sizeof one, "%.*s", (int)(len < sizeof one ? len : sizeof one - 1), text);
    return len < sizeof one && oc_lookup_text_ok(one)
               ? 0
               : bad(err, "-seeds", one,
                     "expected a comma-separated list of HOST:PORT or _SERVICE._tcp.NAME (SRV "
                     "records)");
}

/* The next entry of a list with commas, without the blanks around it; false at the end. */
static bool next_seed(const char **at, const char **ret, size_t *ret_len) {
    while (**at == ' ' || **at == ',' || **at == '\t') {
        (*at)++;
    }
    size_t len = strcspn(*at, ",");

    *ret = *at;
    *at += len;
    while (len > 0 && ((*ret)[len - 1] == ' ' || (*ret)[len - 1] == '\t')) {
        len--;
    }
    *ret_len = len;
    return len > 0;
}

static int check_seeds(const char *list, struct oc_error *err) {
    const char *at = list, *one;
    size_t len, count = 0;
    int r = 0;

    while (r == 0 && next_seed(&at, &one, &len)) {
        r = check_seed(one, len, err);
        if (r == 0 && ++count > OC_MEMBERSHIP_SEEDS_MAX) {
            r = bad(err, "-seeds", list, "expected at most 64 seeds");
        }
    }
    return r;
}

static int check_numbers(const struct oc_membership_options *o, struct oc_error *err) {
    if (o->heartbeat_interval_ms < 1 || o->heartbeat_timeout_ms < 1000 ||
        o->heartbeat_timeout_ms < 2 * o->heartbeat_interval_ms) {
        return oc_error_set(err, OC_E_INVALID,
                            "-heartbeat-timeout must be a second or more, and at least twice "
                            "-heartbeat-interval");
    }
    if (o->tokens < 1 || o->tokens > OC_MEMBERSHIP_TOKENS_MAX) {
        return oc_error_set(err, OC_E_INVALID, "-tokens must be from 1 to %u",
                            OC_MEMBERSHIP_TOKENS_MAX);
    }
    if (o->replication_factor < 1 || o->replication_factor > OC_FACTOR_MAX) {
        return oc_error_set(err, OC_E_INVALID, "-replication-factor must be from 1 to %u",
                            OC_FACTOR_MAX);
    }
    return 0;
}

static int check_gossip(const struct oc_membership_options *o, struct oc_error *err) {
    if (strlen(o->gossip_label) > OC_ML_LABEL_MAX) {
        return bad(err, "-gossip-label", o->gossip_label, "expected at most 255 bytes");
    }
    if (o->gossip_tls && o->gossip_udp) {
        return oc_error_set(
            err, OC_E_INVALID,
            "-gossip-tls needs -gossip-transport tcp; use -gossip-keys to encrypt UDP gossip");
    }
    if (o->gossip_tls && !o->tls_mutual) {
        return oc_error_set(err, OC_E_INVALID,
                            "-gossip-tls needs -tls-cert, -tls-key and -tls-client-ca for mutual "
                            "TLS between nodes");
    }
    if (o->gossip_tls_name[0] != '\0' && !o->gossip_tls) {
        return oc_error_set(err, OC_E_INVALID, "-gossip-tls-server-name needs -gossip-tls");
    }
    return 0;
}

int oc_membership_check(const struct oc_membership_options *o, struct oc_error *err) {
    struct oc_error why;
    char host[256];
    uint16_t port;

    if (o->node_id[0] == '\0') {
        return oc_error_set(err, OC_E_INVALID,
                            "flag -node-id is required with -cluster-enabled: a unique name that "
                            "stays the same across restarts");
    }
    if (!oc_ring_id_ok(oc_span_str(o->node_id))) {
        return bad(err, "-node-id", o->node_id,
                   "expected at most 256 bytes of UTF-8 without control characters");
    }
    if (oc_addr_split(o->cluster_addr, host, sizeof host, &port, &why) != 0) {
        return bad(err, "-cluster-addr", o->cluster_addr, why.msg);
    }
    if (o->advertise_addr[0] != '\0' && !oc_ring_addr_ok(oc_span_str(o->advertise_addr))) {
        return bad(err, "-advertise-addr", o->advertise_addr,
                   "expected HOST:PORT that other machines can reach");
    }
    if (o->seeds_complete && o->seeds[0] == '\0') {
        return oc_error_set(err, OC_E_INVALID, "flag -seeds-complete needs -seeds");
    }
    int r = check_seeds(o->seeds, err);

    r = r == 0 ? check_gossip(o, err) : r;
    return r == 0 ? check_numbers(o, err) : r;
}

/* ---- on the thread ---- */

static void tick(struct oc_timer *timer) {
    oc_membership_tick(OC_CONTAINER(timer, struct oc_membership, timer));
}

static void hurry(struct oc_timer *timer) {
    struct oc_membership *m = OC_CONTAINER(timer, struct oc_membership, hurry);

    if (m->stopping) {
        oc_membership_end(m);
    } else if (m->lookup != NULL && !m->looked_up) {
        oc_lookup_cancel(OC_TAKE(m->lookup));
        m->stats.lookups_failed += m->seed_count;
        oc_membership_look(m);
    }
}

static void begin(struct oc_letter *letter) {
    struct oc_membership *m = OC_CONTAINER(letter, struct oc_membership, begin);

    if (m->stopping) {
        return;
    }
    if (oc_membership_come_up(m) != 0) {
        oc_membership_event(m, true, "cannot join the cluster: out of memory", OC_SPAN_EMPTY, "");
        return; /* stays not ready */
    }
    (void)oc_timer_start(&m->hurry, LOOK_AGAIN_MS, 0); /* without it names may take longer */
    oc_membership_tick(m);
}

static void become_ready(struct oc_letter *letter) {
    struct oc_membership *m = OC_CONTAINER(letter, struct oc_membership, ready);

    m->marked_ready = true;
    if (m->swim != NULL && !m->leaving) {
        oc_membership_settle(m, 0); /* ACTIVE at the end of our absence (membership_away.c) */
    }
}

static void take_home(struct oc_letter *letter) {
    struct oc_membership *m = OC_CONTAINER(letter, struct oc_membership, new_home);

    atomic_store(&m->home_posted, false);
    if (m->swim != NULL) {
        oc_join_follow_home(m);
    }
}

static void show_leaving(struct oc_letter *letter) {
    struct oc_membership *m = OC_CONTAINER(letter, struct oc_membership, leave);
    bool shown = m->swim != NULL && m->life.phase != OC_LIFE_IDLE;

    m->leaving = true;
    if (shown) {
        oc_membership_settle(m, oc_lifecycle_leave(&m->life, &m->ring, oc_membership_now(m)));
    }
    pthread_mutex_lock(&m->lock);
    m->leave_told = true;
    m->alone = !shown || oc_swim_live(m->swim) <= 1;
    pthread_cond_broadcast(&m->changed);
    pthread_mutex_unlock(&m->lock);
}

static void begin_end(struct oc_letter *letter) {
    struct oc_membership *m = OC_CONTAINER(letter, struct oc_membership, stop);

    m->stopping = m->leaving = true;
    if (m->lookup != NULL) {
        oc_lookup_cancel(OC_TAKE(m->lookup));
    }
    /* A twin's farewell would be taken for that of the node whose id it has. */
    if (m->swim == NULL || (m->life.phase == OC_LIFE_IDLE && oc_join_has_twin(m)) ||
        oc_timer_start(&m->hurry, END_MS, 0) != 0) {
        oc_membership_end(m);
        return;
    }
    oc_membership_settle(m, oc_lifecycle_end(&m->life, &m->ring, oc_membership_now(m)));
}

/* ---- start and end ---- */

static const char *keep(char **at, const char *text) {
    const char *kept = *at;
    size_t len = strlen(text) + 1;

    memcpy(*at, text, len);
    *at += len;
    return kept;
}

static int copy_options(struct oc_membership *m, const struct oc_membership_config *cfg) {
    const struct oc_membership_options *o = &cfg->options;
    const char *at = o->seeds, *one;
    size_t len;

    m->text = (char *)malloc(strlen(o->node_id) + strlen(o->cluster_addr) + strlen(o->seeds) * 2 +
                             strlen(o->advertise_addr) + strlen(cfg->grpc_addr) +
                             strlen(o->gossip_label) + strlen(o->gossip_tls_name) + 16);
    if (m->text == NULL) {
        return OC_E_EXHAUSTED;
    }
    char *p = m->text;

    m->cfg.options.node_id = keep(&p, o->node_id);
    m->cfg.options.cluster_addr = keep(&p, o->cluster_addr);
    m->cfg.options.advertise_addr = keep(&p, o->advertise_addr);
    m->cfg.options.gossip_label = keep(&p, o->gossip_label);
    m->cfg.options.gossip_tls_name = keep(&p, o->gossip_tls_name);
    m->cfg.grpc_addr = keep(&p, cfg->grpc_addr);
    m->cfg.options.seeds = keep(&p, "");
    while (m->seed_count < OC_MEMBERSHIP_SEEDS_MAX && next_seed(&at, &one, &len)) {
        m->seeds[m->seed_count++] = p;
        memcpy(p, one, len);
        p[len] = '\0';
        p += len + 1;
    }
    return 0;
}

static int open_parts(struct oc_membership *m, struct oc_error *err) {
    struct oc_gossip_config gossip;
    struct oc_ring_limits limits;
    int64_t timeout_s = (int64_t)(m->cfg.options.heartbeat_timeout_ms / 1000);

    oc_ring_limits_default(&limits);
    limits.heartbeat_timeout_s = timeout_s;
    limits.forget_s = limits.forget_s > 2 * timeout_s ? limits.forget_s : 2 * timeout_s;
    int r = oc_ring_init(&m->ring, &limits);

    if (r != 0) {
        return oc_error_set(err, r, "out of memory for the ring");
    }
    m->forget_s = limits.forget_s;
    oc_ring_clock_start(&m->ring, oc_loop_now(m->loop));
    oc_gossip_config_default(&gossip);
    gossip.loop = m->loop;
    gossip.addr = m->cfg.options.cluster_addr;
    gossip.packet = oc_membership_on_packet;
    gossip.stream = oc_membership_on_stream;
    gossip.say = oc_membership_say;
    gossip.answer = oc_membership_on_answer;
    gossip.user = m;
    gossip.udp = m->cfg.options.gossip_udp;
    gossip.label = oc_span_str(m->cfg.options.gossip_label);
    gossip.label_mode = m->cfg.options.gossip_label_mode;
    gossip.cipher = m->cfg.cipher;
    /* With mutual TLS and no keys, only a certificate can keep strangers out of the gossip. */
    if (m->cfg.options.gossip_tls || (m->cfg.options.tls_mutual && m->cfg.cipher == NULL)) {
        gossip.tls_any_name = !m->cfg.options.gossip_tls;
        gossip.tls_server = m->cfg.tls_server;
        gossip.tls_client = m->cfg.tls_client;
    }
    gossip.tls_name =
        m->cfg.options.gossip_tls_name[0] != '\0' ? m->cfg.options.gossip_tls_name : NULL;
    r = oc_gossip_open(&gossip, &m->gossip, err);
    if (r == 0) {
        oc_gossip_bound(m->gossip, &m->bound);
    }
    return r;
}

static void load_files(struct oc_membership *m) {
    struct oc_error why = {0};

    if (oc_tokens_load(m->cfg.disk, m->file_tokens, &m->file_count, &why) != 0) {
        oc_membership_event(m, true, why.msg, OC_SPAN_EMPTY, ""); /* new ones are made */
    }
    oc_away_begin(m);
    oc_join_load(m);
}

static void set_up(struct oc_membership *m) {
    pthread_condattr_t attr;

    pthread_condattr_init(&attr);
    pthread_condattr_setclock(&attr, CLOCK_MONOTONIC);
    pthread_cond_init(&m->changed, &attr);
    pthread_condattr_destroy(&attr);
    pthread_mutex_init(&m->lock, NULL);
    oc_rng_init(&m->rng, oc_random_seed());
    m->begin.fn = begin;
    m->ready.fn = become_ready;
    m->new_home.fn = take_home;
    m->leave.fn = show_leaving;
    m->stop.fn = begin_end;
}

void oc_membership_free(struct oc_membership *m) {
    if (m->movers != NULL) {
        oc_movers_free(m->movers); /* its last letter is delivered with the loop's end */
    }
    if (m->loop != NULL) {
        if (m->gossip != NULL && !m->ended) { /* the loop never ran */
            oc_gossip_close(m->gossip);
        }
        oc_timer_done(&m->timer);
        oc_timer_done(&m->hurry);
        oc_loop_free(m->loop);
    }
    oc_gossip_free(m->gossip);
    oc_swim_free(m->swim);
    if (m->life_made) {
        oc_lifecycle_done(&m->life);
    }
    oc_ring_snapshot_unref(m->snapshot);
    oc_ring_done(&m->ring);
    oc_buf_done(&m->join.text);
    pthread_cond_destroy(&m->changed);
    pthread_mutex_destroy(&m->lock);
    free(m->text);
    free(m);
}

int oc_membership_new(const struct oc_membership_config *cfg, struct oc_membership **ret,
                      struct oc_error *err) {
    int r = oc_membership_check(&cfg->options, err);
    struct oc_membership *m = r == 0 ? (struct oc_membership *)calloc(1, sizeof *m) : NULL;

    if (m == NULL) {
        return r != 0 ? r : oc_error_set(err, OC_E_EXHAUSTED, "out of memory for the membership");
    }
    m->cfg = *cfg;
    set_up(m);
    r = copy_options(m, cfg);
    if (r != 0) {
        (void)oc_error_set(err, r, "out of memory for the membership");
    }
    r = r == 0 ? oc_loop_new(&m->loop, err) : r;
    if (r == 0) {
        oc_timer_init(&m->timer, m->loop, tick);
        oc_timer_init(&m->hurry, m->loop, hurry);
        r = oc_movers_new(&m->movers, 1, 4, err);
    }
    r = r == 0 ? open_parts(m, err) : r;
    if (r != 0) {
        oc_membership_free(m);
        return r;
    }
    load_files(m);
    *ret = m;
    return 0;
}
