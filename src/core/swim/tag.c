/* Keeping clusters apart. A member's address can pass to a node of another cluster, which then gets
 * our gossip and would answer it. So every packet and state exchange carries a tag, in a form that
 * memberlist ignores. It names the sender's cluster: a random number on which members agree as they
 * meet. Only a seed request joins two clusters. Input without a tag is from another implementation
 * and is accepted.
 *
 * Not even a seed request joins two established clusters, which the tag's `home` tells apart. A
 * node without a home takes that of its peers, or it would carry gossip from one cluster to the
 * other. */
#include "core/swim/swim_int.h"

#include "base/hash.h"

#define MAGIC 0x4f

enum { TAG_JOINED = 1, TAG_SEED = 2 };
enum { AT_FLAGS = 1, AT_CLUSTER = 2, AT_LABEL = 10, AT_TO = 14, AT_FROM = 18, AT_HOME = 22 };

uint32_t swim_tag_hash(struct oc_span text) {
    return text.len == 0 ? 0 : oc_fnv1a32(text) | 1;
}

static uint32_t sender_hash(const struct oc_swim_member *m) {
    const uint8_t *ip_end = m->addr.ip + m->addr.len - 4; /* alike in both forms of IPv4 */

    return (uint32_t)oc_hash_seeded(m->name, (uint64_t)m->addr.port << 32 | oc_load32(ip_end));
}

static uint64_t home_of(const struct oc_swim *s) {
    if (s->cfg.home != 0) {
        return s->cfg.home;
    }
    return s->live > 1 ? s->peers_home : 0;
}

/* The tags of 0.7.0 end before it. */
static uint64_t home_in(struct oc_span tag) {
    return tag.len >= SWIM_TAG_BYTES ? oc_load64(tag.p + AT_HOME) : 0;
}

struct oc_span swim_tag(const struct oc_swim *s, struct oc_span to, bool seed,
                        uint8_t dst[SWIM_TAG_BYTES]) {
    if (s->cfg.cluster == 0) {
        return OC_SPAN_EMPTY;
    }
    dst[0] = MAGIC;
    dst[AT_FLAGS] = (uint8_t)((s->joined ? TAG_JOINED : 0) | (seed ? TAG_SEED : 0));
    oc_store64(dst + AT_CLUSTER, s->cfg.cluster);
    oc_store32(dst + AT_LABEL, s->label);
    oc_store32(dst + AT_TO, swim_tag_hash(to));
    oc_store32(dst + AT_FROM, sender_hash(s->self));
    oc_store64(dst + AT_HOME, home_of(s));
    return oc_span(dst, SWIM_TAG_BYTES);
}

bool swim_is_tag(struct oc_span bytes) {
    return bytes.len >= AT_HOME && bytes.p[0] == MAGIC && oc_load64(bytes.p + AT_CLUSTER) != 0;
}

bool swim_tag_has_other_home(const struct oc_swim *s, struct oc_span tag) {
    return swim_is_tag(tag) && home_in(tag) != 0 && home_of(s) != 0 && home_in(tag) != home_of(s);
}

static bool knows_sender(const struct oc_swim *s, uint32_t from) {
    for (uint32_t i = 0; i < s->count; i++) {
        if (s->members[i]->addr.len > 0 && sender_hash(s->members[i]) == from) {
            return true;
        }
    }
    return false;
}

static bool belongs(const struct oc_swim *s, const uint8_t *tag, bool reply) {
    uint32_t label = oc_load32(tag + AT_LABEL);
    uint32_t to = oc_load32(tag + AT_TO);
    bool labels = label != 0 && s->label != 0;
    bool for_us = to == swim_tag_hash(s->self->name);

    if (labels && label != s->label) {
        return false;
    }
    if (reply || oc_load64(tag + AT_CLUSTER) == s->cfg.cluster) {
        return true;
    }
    /* A seed request names the member that the sender last knew at this address, if any. */
    if ((tag[AT_FLAGS] & TAG_SEED) != 0 && (to == 0 || for_us || labels)) {
        return true;
    }
    return (s->unattached && s->count == 1 && for_us) || knows_sender(s, oc_load32(tag + AT_FROM));
}

bool swim_tag_admits(struct oc_swim *s, struct oc_span tag, bool reply) {
    if (s->cfg.cluster == 0 || !swim_is_tag(tag)) {
        return true;
    }
    if (swim_tag_has_other_home(s, tag) || !belongs(s, tag.p, reply)) {
        s->stats.foreign++;
        return false;
    }
    s->peers_home = home_in(tag) != 0 ? home_in(tag) : home_of(s);
    uint64_t theirs = oc_load64(tag.p + AT_CLUSTER);
    bool joined = (tag.p[AT_FLAGS] & TAG_JOINED) != 0;

    /* A newcomer never renames a cluster. */
    if (joined != s->joined ? joined : theirs < s->cfg.cluster) {
        s->cfg.cluster = theirs;
    }
    return true;
}

uint64_t oc_swim_cluster(const struct oc_swim *s) {
    return s->cfg.cluster;
}

void oc_swim_set_unattached(struct oc_swim *s, bool unattached) {
    s->unattached = unattached;
}

void oc_swim_set_home(struct oc_swim *s, uint64_t home) {
    s->cfg.home = home;
    s->peers_home = 0;
}
