/* The identity file's text, and the rules for a start. */
#include "core/ring/identity.h"

#include <inttypes.h>

#include "base/parse.h"

/* A directory records its use every 15 s, and its node may take a while to stop. */
#define LAST_USE_SLACK_S 60

int oc_identity_encode(const struct oc_identity *id, struct oc_buf *out) {
    int r = oc_buf_printf(
        out, "node %.*s\ncluster %" PRIu64 "\nseeds %" PRIu64 "\ndiscard_before %" PRIu64 "\n",
        (int)id->node.len, (const char *)id->node.p, id->cluster, id->seeds, id->discard_before);

    if (r == OC_OK && id->home != 0) {
        r = oc_buf_printf(out, "home %" PRIu64 "\n", id->home);
    }
    for (uint32_t i = 0; i < id->peer_count && r == OC_OK; i++) {
        const struct oc_swim_peer *p = &id->peers[i];
        char addr[OC_SWIM_ADDR_TEXT_MAX];

        (void)oc_swim_addr_format(addr, &p->addr); /* read as a string */
        r = oc_buf_printf(out, "%s %s %.*s\n", p->left ? "left" : "member", addr, (int)p->name.len,
                          (const char *)p->name.p);
    }
    return r;
}

/* Takes the text before the first `separator` off *rest. */
static struct oc_span cut(struct oc_span *rest, uint8_t separator) {
    size_t len = 0;

    while (len < rest->len && rest->p[len] != separator) {
        len++;
    }
    struct oc_span first = oc_span(rest->p, len);

    *rest = len == rest->len ? OC_SPAN_EMPTY : oc_span(rest->p + len + 1, rest->len - len - 1);
    return first;
}

static bool read_peer(struct oc_span line, bool left, struct oc_identity *id) {
    struct oc_swim_peer peer = {.left = left};

    if (oc_swim_addr_parse(cut(&line, ' '), &peer.addr) != OC_OK || !oc_ring_id_ok(line)) {
        return false;
    }
    peer.name = line;
    if (id->peer_count < OC_SWIM_PEERS_MAX) {
        id->peers[id->peer_count++] = peer;
    }
    return true;
}

static bool read_line(struct oc_span line, struct oc_identity *id) {
    struct oc_span key = cut(&line, ' ');
    bool left = oc_span_equal(key, OC_SPAN_LIT("left"));
    uint64_t *number = oc_span_equal(key, OC_SPAN_LIT("cluster"))          ? &id->cluster
                       : oc_span_equal(key, OC_SPAN_LIT("home"))           ? &id->home
                       : oc_span_equal(key, OC_SPAN_LIT("seeds"))          ? &id->seeds
                       : oc_span_equal(key, OC_SPAN_LIT("discard_before")) ? &id->discard_before
                                                                           : NULL;

    if (number != NULL) {
        return oc_parse_uint64(line, number) == OC_OK;
    }
    if (left || oc_span_equal(key, OC_SPAN_LIT("member"))) {
        return read_peer(line, left, id);
    }
    if (oc_span_equal(key, OC_SPAN_LIT("node"))) {
        id->node = line;
    }
    return true;
}

int oc_identity_decode(struct oc_span text, struct oc_identity *ret) {
    const struct oc_span bom = OC_SPAN_LIT("\xef\xbb\xbf");
    struct oc_identity id = {0};

    if (oc_span_starts_with(text, bom)) {
        text = oc_span(text.p + bom.len, text.len - bom.len);
    }
    while (text.len > 0) {
        struct oc_span line = cut(&text, '\n');

        if (!read_line(cut(&line, '\r'), &id)) {
            return OC_E_INVALID;
        }
    }
    if (!oc_ring_id_ok(id.node)) {
        return OC_E_INVALID;
    }
    *ret = id;
    return OC_OK;
}

/* A directory of an earlier release records no id, but its tokens show whose it is. */
static const struct oc_ring_node *holder(const struct oc_ring *r, const uint32_t *tokens,
                                         uint32_t count) {
    for (uint32_t i = 0; i < r->count; i++) {
        const struct oc_ring_node *n = r->nodes[i];
        uint32_t shared = 0;

        for (uint32_t a = 0, b = 0; a < count && b < n->token_count;) {
            uint32_t ours = tokens[a], theirs = n->tokens[b];

            shared += ours == theirs;
            a += ours <= theirs;
            b += theirs <= ours;
        }
        if (2 * shared > count) {
            return n;
        }
    }
    return NULL;
}

enum oc_origin oc_identity_origin(const struct oc_ring *r, const struct oc_origin_facts *facts,
                                  struct oc_now now, const struct oc_ring_node **ret_original) {
    const struct oc_ring_node *n = facts->recorded.len > 0
                                       ? oc_ring_find(r, facts->recorded)
                                       : holder(r, facts->tokens, facts->token_count);

    *ret_original = n;
    struct oc_span owner = n != NULL ? n->id : facts->recorded;

    if (owner.len == 0 || oc_span_equal(owner, facts->self)) {
        return OC_ORIGIN_OWN;
    }
    if (n == NULL) {
        return facts->ring_known ? OC_ORIGIN_RENAMED : OC_ORIGIN_COPY;
    }
    bool runs = n->state != OC_RING_LEFT && oc_ring_fresh(r, n, now);
    bool ran_later =
        facts->last_active_s > 0 && n->timestamp_s - LAST_USE_SLACK_S > facts->last_active_s;

    return runs || ran_later ? OC_ORIGIN_COPY : OC_ORIGIN_RENAMED;
}

bool oc_identity_found_cluster(const struct oc_ring *r, const struct oc_swim *s,
                               struct oc_span self, struct oc_now now) {
    return oc_swim_joined(s) && !oc_ring_clock_in_doubt(r, self, now) &&
           (oc_ring_other_active(r, self, now) || oc_swim_found_most(s));
}

bool oc_identity_may_start(const struct oc_seed_facts *facts) {
    if (facts->found_cluster && (facts->found_active || facts->expected_peers)) {
        return true;
    }
    if (!facts->listed) {
        return false;
    }
    if (facts->found_listed && (facts->found_cluster || (facts->alone && !facts->expected_peers))) {
        return true;
    }
    /* A last survivor must be able to restart while the addresses of dead nodes are listed. */
    return facts->timed_out && (facts->was_member || facts->found_listed);
}
