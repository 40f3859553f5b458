/* A model is driven as the pool is, except that it touches only the last block of a prefix: tree.h
 * counts that for all of its ancestors. */
#include "core/kv/curve/curve.h"

#include <stdlib.h>

#include "base/clock.h"

/* Of all models together. */
#define NODES_MIN 256u
#define NODES_MAX 8192u
/* With its part of the index while that grows, of the ghost table and of the tags. */
#define NODE_COST 104u
#define NODE_TAGS 8u
/* This part of the nodes is for the times when more blocks than average are sampled. */
#define SLACK_PART 8u
#define UNIT       256u /* the weight of a node that stands for `node_bytes` */
/* To save time, a model with room for every block still samples, if that leaves enough nodes. */
#define CHEAP_STRIDE 8
#define ENOUGH_NODES 512
/* The search for a sampled ancestor ends after so many times the distance between samples. */
#define CLIMB_STRIDES 8
#define CLIMB_MAX     16384u
/* Fewer recent queries, or fewer samples of their blocks in the largest model, predict nothing. */
#define EVIDENCE_MIN 100
#define FADE_NS      (60 * OC_NS_PER_S)
#define FADE         0.988514 /* 60 times: a half */
#define FADES_MAX    600u

struct oc_kv_sample {
    struct oc_kv_node node;
    uint32_t weight;
    uint32_t serial; /* a parent's is earlier, so there is no cycle */
};

/* Keys of which each continues the one before it. */
struct key_run {
    enum oc_kv_use use;
    const uint64_t *codes;
    size_t count;
    size_t resident;  /* leading keys that are in the pool */
    uint64_t parent;  /* 0: none is known */
    double uncounted; /* the part of its misses that no earlier lookup has counted */
};

/* How a model samples one namespace. */
struct sieve {
    double stride;
    uint64_t threshold;
    double weight; /* of one block */
};

static struct oc_kv_sample *sample_of(struct oc_kv_node *n) {
    return OC_CONTAINER(n, struct oc_kv_sample, node);
}

/* The index and the ghost table use the code's own bits, so these are mixed first. */
static bool passes(const struct sieve *s, uint64_t code) {
    return code * UINT64_C(0x9e3779b97f4a7c15) >> 32 < s->threshold;
}

static double clamp(double value, double least, double most) {
    if (value < least) {
        return least;
    }
    return value < most ? value : most;
}

static struct sieve sieve_of(const struct oc_kv_model *m, const struct oc_kv_namespace *ns) {
    double nodes = (double)oc_kv_pool_bytes(ns) / m->node_bytes; /* for one block */
    double stride = (double)m->capacity / UNIT / nodes / ENOUGH_NODES;

    stride = clamp(stride, 1, CHEAP_STRIDE);
    if (stride * nodes < 1) {
        stride = 1 / nodes;
    }
    return (struct sieve){stride, (uint64_t)(0x1p32 / stride), nodes * UNIT};
}

/* ---- one model ---- */

static void remove_sample(struct oc_kv_model *m, struct oc_kv_node *n) {
    oc_kv_tree_remove(&m->tree, n);
    oc_list_push_back(&m->spare, &n->link);
    m->weight -= sample_of(n)->weight;
    m->count--;
}

/* A pinned node, or NULL if there is no room. */
static struct oc_kv_node *add_sample(struct oc_kv_model *m, uint64_t code, uint32_t weight,
                                     const struct oc_kv_node *parent) {
    while (m->weight + weight > m->limit || m->count == m->sample_count) {
        struct oc_kv_node *victim =
            weight <= m->limit ? oc_kv_tree_victim(&m->order, m->count, false, false) : NULL;

        if (victim == NULL) {
            return NULL;
        }
        oc_kv_order_remember(&m->order, victim->code, victim->reused, m->count);
        remove_sample(m, victim);
    }
    struct oc_kv_sample *s =
        OC_CONTAINER(oc_list_pop_front(&m->spare), struct oc_kv_sample, node.link);
    *s = (struct oc_kv_sample){
        {.code = code, .parent = parent != NULL ? parent->code : 0}, weight, m->order.clock++};
    oc_kv_order_recall(&m->order, &s->node);
    if (!oc_kv_tree_add(&m->tree, &s->node)) {
        oc_list_push_back(&m->spare, &s->node.link);
        return NULL;
    }
    m->weight += weight;
    m->count++;
    return &s->node;
}

/* The code of the nearest sampled block from `code` upward that the store knows of, or 0. */
static uint64_t sampled_ancestor(const struct oc_kv_store *store, const struct sieve *s,
                                 uint64_t code) {
    double most = CLIMB_STRIDES * s->stride < CLIMB_MAX ? CLIMB_STRIDES * s->stride : CLIMB_MAX;

    for (size_t left = (size_t)most; code != 0 && !passes(s, code); left--) {
        const struct oc_kv_node *n = oc_kv_reach_find(store, code);

        code = left > 0 && n != NULL && oc_kv_node_has_parent(n) ? n->parent : 0;
    }
    return code;
}

/* The first sampled key from `at` on, or `end`. */
static size_t next_sample(const struct sieve *s, const struct key_run *run, size_t at, size_t end) {
    while (at < end && !passes(s, run->codes[at])) {
        at++;
    }
    return at;
}

/* The blocks that the samples from the one at `first` to `end` stand for: those, and the expected
 * gap before it. On average that is a stride for each sample, but it has far less noise. */
static double span(const struct sieve *s, size_t first, size_t end) {
    return first < end ? (double)(end - first) + s->stride - 1 : 0;
}

/* Adds the samples from `at` to `end` after `last`, which may be NULL. */
static void extend(struct oc_kv_model *m, const struct sieve *s, const struct key_run *run,
                   size_t at, size_t end, struct oc_kv_node *last) {
    if (last != NULL) {
        oc_kv_tree_pin(&m->tree, last);
    }
    for (size_t next; at < end; at = next) {
        struct oc_kv_node *n = oc_kv_tree_find(&m->tree, run->codes[at]);

        next = next_sample(s, run, at + 1, end);
        double blocks = span(s, at, end) - span(s, next, end);
        if (n != NULL) {
            oc_kv_tree_pin(&m->tree, n);
        } else if ((n = add_sample(m, run->codes[at], (uint32_t)(blocks * s->weight + 0.5),
                                   last)) == NULL) {
            break;
        }
        if (last != NULL && last != n) {
            oc_kv_tree_release(&m->tree, last);
        }
        last = n;
    }
    if (last != NULL) {
        oc_kv_tree_release(&m->tree, last);
    }
}

/* Returns the first sample that the model lacks, or the end, and gives the node before it. */
static size_t follow(struct oc_kv_model *m, const struct sieve *s, const struct key_run *run,
                     struct oc_kv_node **ret_last) {
    struct oc_kv_node *last = NULL, *n;
    size_t at = 0;

    while ((at = next_sample(s, run, at, run->count)) < run->count &&
           (n = oc_kv_tree_find(&m->tree, run->codes[at])) != NULL) {
        if (last != NULL && n->parent == 0 &&
            (int32_t)(sample_of(n)->serial - sample_of(last)->serial) > 0) {
            oc_kv_tree_link(&m->tree, n, last->code); /* its parent was still being saved */
        }
        last = n;
        at++;
    }
    *ret_last = last;
    return at;
}

static bool asks(const struct key_run *run) {
    return run->use == OC_KV_USE_QUERY || run->use == OC_KV_USE_LOOKUP;
}

static void play(const struct oc_kv_store *store, struct oc_kv_model *m, const struct sieve *s,
                 const struct key_run *run) {
    struct oc_kv_node *last;
    size_t at = follow(m, s, run, &last), end = run->count;

    if (asks(run)) {
        double missed = span(s, next_sample(s, run, run->resident, end), end);

        m->missed += missed * run->uncounted;
        m->gained += at > run->resident ? (missed - span(s, at, end)) * run->uncounted : 0;
        if (run->use == OC_KV_USE_LOOKUP && at <= run->resident) {
            return;
        }
        m->lost += span(s, at, run->resident);
        if (last != NULL) {
            last->reused = true;
        }
        end = run->resident; /* the model's engine would have saved these again */
    }
    if (last == NULL && at < end) {
        uint64_t ancestor = sampled_ancestor(store, s, run->parent);

        if (ancestor != 0 && (last = oc_kv_tree_find(&m->tree, ancestor)) == NULL) {
            return; /* no prefix could reach these blocks */
        }
    }
    extend(m, s, run, at, end, last);
}

/* ---- requests ---- */

/* Whether it is in the pool, and was at this sequence number. */
static bool is_resident(const struct oc_kv_store *store, uint64_t code, uint64_t sequence) {
    const struct oc_kv_block *b = oc_kv_store_find_code(store, code);

    return b != NULL && b->state == OC_KV_SEALED && b->sequence <= sequence;
}

/* A chain loses its end first, so a binary search is right nearly always. */
static size_t resident_prefix(const struct oc_kv_store *store, const struct key_run *run,
                              uint64_t sequence) {
    size_t low = 1, high = run->count;

    if (!is_resident(store, run->codes[0], sequence)) {
        return 0;
    }
    while (low < high) {
        size_t middle = low + (high - low) / 2;

        if (is_resident(store, run->codes[middle], sequence)) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low;
}

/* Tags the keys after the resident ones for a lookup, and else untags them. Returns how many had no
 * tag. */
static size_t retag(struct oc_kv_curve *c, const struct key_run *run) {
    size_t untagged = 0;

    for (size_t i = run->resident; i < run->count; i++) {
        uint8_t *at = &c->tags[(run->codes[i] >> 32) * c->tag_count >> 32];
        uint8_t tag = (uint8_t)(run->codes[i] % UINT8_MAX + 1);

        if (*at != tag) {
            untagged++;
        }
        if (run->use == OC_KV_USE_LOOKUP) {
            *at = tag; /* so that this miss counts only once */
        } else if (*at == tag) {
            *at = 0;
        }
    }
    return untagged;
}

/* By chance the samples stand for too many or too few blocks, which would make the model act as a
 * smaller or larger pool. The blocks that enter the pool show by how much. */
static void calibrate(struct oc_kv_curve *c, const struct sieve *sieves,
                      const struct key_run *run) {
    size_t first = resident_prefix(c->store, run, c->sequence), end = run->count;
    const double most = 1.0 / SLACK_PART;

    for (size_t i = 0; first < end && i < OC_KV_CURVE_POINTS; i++) {
        struct oc_kv_model *m = &c->models[i];
        const struct sieve *s = &sieves[i];

        if (i != OC_KV_CURVE_OWN) {
            m->entered += (double)(end - first) * s->weight;
            m->entered_samples += span(s, next_sample(s, run, first, end), end) * s->weight;
            double excess = (m->entered_samples - m->entered) / (m->entered + EVIDENCE_MIN * UNIT);
            excess = clamp(excess, -most, most);
            m->limit = (uint64_t)((double)m->capacity * (1 + excess));
        }
    }
}

static void play_all(struct oc_kv_curve *c, const struct sieve *sieves, struct key_run *run) {
    run->resident = asks(run) ? resident_prefix(c->store, run, UINT64_MAX) : 0;
    size_t misses = retag(c, run), hits = run->use == OC_KV_USE_QUERY ? run->resident : 0;

    if (run->use == OC_KV_USE_LOOKUP && misses == 0) {
        return;
    }
    if (run->use != OC_KV_USE_SAVE) {
        const struct oc_kv_node *first = oc_kv_reach_find(c->store, run->codes[0]);

        run->parent = first != NULL && oc_kv_node_has_parent(first) ? first->parent : 0;
    }
    if (asks(run)) {
        run->uncounted = misses > 0 ? (double)misses / (double)(run->count - run->resident) : 0;
        c->asked += (double)(hits + misses);
        c->hits += (double)hits;
        c->sampled += (double)(hits + misses) / sieves[OC_KV_CURVE_POINTS - 1].stride;
    } else {
        calibrate(c, sieves, run);
    }
    for (size_t i = 0; i < OC_KV_CURVE_POINTS; i++) {
        if (i != OC_KV_CURVE_OWN) {
            play(c->store, &c->models[i], &sieves[i], run);
        }
    }
}

static bool ends_in_pool(const struct oc_kv_namespace *ns, struct oc_kv_keys keys) {
    (void)oc_kv_keys_take(&keys, keys.count - 1); /* skips them */
    return is_resident(ns->store, oc_kv_code(ns, oc_kv_keys_next(&keys)), UINT64_MAX);
}

static void clear_model(struct oc_kv_model *m) {
    while (m->count > 0) {
        remove_sample(m, oc_kv_tree_victim(&m->order, m->count, false, true));
    }
    oc_kv_order_reset(&m->order);
    m->order.clock = 0;
}

void oc_kv_curve_note(struct oc_kv_curve *c, enum oc_kv_use use, const struct oc_kv_namespace *ns,
                      struct oc_kv_keys keys, struct oc_kv_keys parents, bool linked) {
    uint64_t codes[OC_KV_CURVE_KEYS];
    struct sieve sieves[OC_KV_CURVE_POINTS];
    struct key_run run = {.use = use, .codes = codes};
    bool named = parents.count > 0;
    double asked = c->asked;

    if (c->store == NULL || keys.count == 0 ||
        (use == OC_KV_USE_LOOKUP && linked && ends_in_pool(ns, keys))) {
        return;
    }
    OC_CHECK(keys.count <= OC_KV_CURVE_KEYS);
    for (size_t i = 0; i < OC_KV_CURVE_POINTS; i++) {
        if (c->models[i].order.clock >= OC_KV_SUPERSEDED_AGE) {
            clear_model(&c->models[i]); /* long before its ages and serials wrap */
        }
        sieves[i] = i != OC_KV_CURVE_OWN ? sieve_of(&c->models[i], ns) : (struct sieve){0};
    }
    while (keys.count > 0) {
        struct oc_span hash = oc_kv_keys_next(&keys);
        struct oc_span parent = named ? oc_kv_keys_next(&parents) : (struct oc_span){0};

        if (run.count == 0) {
            run.parent = parent.len > 0 ? oc_kv_code(ns, parent) : 0;
        }
        codes[run.count++] = oc_kv_code(ns, hash);
        if (keys.count == 0 ||
            !(named ? oc_span_equal(oc_span(parents.hashes, parents.lengths[0]), hash) : linked)) {
            play_all(c, sieves, &run);
            run.count = 0;
        }
    }
    if (c->asked > asked) {
        c->queries++;
    }
    c->sequence = oc_kv_store_sequence(c->store);
}

void oc_kv_curve_fade(struct oc_kv_curve *c, uint64_t now_ns) {
    uint64_t fades = (now_ns - c->faded_ns) / FADE_NS;

    c->faded_ns += fades * FADE_NS;
    for (fades = fades < FADES_MAX ? fades : FADES_MAX; fades > 0; fades--) {
        c->asked *= FADE;
        c->hits *= FADE;
        c->queries *= FADE;
        c->sampled *= FADE;
        for (size_t i = 0; i < OC_KV_CURVE_POINTS; i++) {
            c->models[i].missed *= FADE;
            c->models[i].gained *= FADE;
            c->models[i].lost *= FADE;
            c->models[i].entered *= FADE;
            c->models[i].entered_samples *= FADE;
        }
    }
}

static double estimate(const struct oc_kv_curve *c, size_t point) {
    const struct oc_kv_model *m = &c->models[point];
    /* The number of misses is known, which removes the noise in how many of them were sampled. The
     * same for hits would add noise, since a few blocks get most of them. */
    double gained = m->missed > 0 ? m->gained / m->missed * (c->asked - c->hits) : 0;
    return ((m->lost < c->hits ? c->hits - m->lost : 0) + gained) / c->asked;
}

/* Noise, and the hints that only the pool gets, must not make more memory look worse. */
double oc_kv_curve_ratio(const struct oc_kv_curve *c, size_t point) {
    if (c->queries < EVIDENCE_MIN || c->sampled < EVIDENCE_MIN) {
        return -1;
    }
    double ratio = estimate(c, point);
    for (size_t i = point; i != OC_KV_CURVE_OWN;) {
        i = point > OC_KV_CURVE_OWN ? i - 1 : i + 1;
        double nearer = estimate(c, i);
        ratio = (nearer > ratio) == (point > OC_KV_CURVE_OWN) ? nearer : ratio;
    }
    return ratio;
}

/* ---- life ---- */

void oc_kv_curve_init(struct oc_kv_curve *c, const struct oc_kv_store *store) {
    /* In sixteenths. A larger model samples fewer of the blocks, and so has more noise. */
    static const unsigned parts[OC_KV_CURVE_POINTS] = {2, 2, 0, 3, 4, 5};
    uint64_t total = oc_kv_store_capacity(store) / 100 / NODE_COST;

    total = total < NODES_MAX ? total : NODES_MAX;
    *c = (struct oc_kv_curve){0};
    if (total < NODES_MIN || (c->tags = calloc(total, NODE_TAGS)) == NULL) {
        return;
    }
    c->store = store;
    c->tag_count = total * NODE_TAGS;
    for (size_t i = 0; i < OC_KV_CURVE_POINTS; i++) {
        struct oc_kv_model *m = &c->models[i];
        size_t nodes = total * parts[i] / 16;

        if (i == OC_KV_CURVE_OWN) {
            continue;
        }
        m->capacity = (nodes - nodes / SLACK_PART) * UNIT;
        m->node_bytes =
            (double)oc_kv_store_capacity(store) * (1u << i) / 4 * UNIT / (double)m->capacity;
        m->limit = m->capacity;
        m->tree.orders = &m->order;
        m->sample_count = nodes;
        oc_kv_order_init(&m->order);
        oc_list_init(&m->spare);
        if ((m->samples = calloc(nodes, sizeof *m->samples)) == NULL ||
            !oc_kv_index_init(&m->tree.index)) {
            oc_kv_curve_done(c);
            return;
        }
        for (size_t k = 0; k < nodes; k++) {
            oc_list_push_back(&m->spare, &m->samples[k].node.link);
        }
    }
}

void oc_kv_curve_clear(struct oc_kv_curve *c) {
    for (struct oc_kv_model *m = c->models; m < c->models + OC_KV_CURVE_POINTS; m++) {
        clear_model(m);
    }
}

void oc_kv_curve_done(struct oc_kv_curve *c) {
    oc_kv_curve_clear(c);
    for (size_t i = 0; i < OC_KV_CURVE_POINTS; i++) {
        oc_kv_index_done(&c->models[i].tree.index);
        free(c->models[i].samples);
    }
    free(c->tags);
    *c = (struct oc_kv_curve){0};
}

static size_t slot_bytes(const struct oc_kv_slots *t) {
    return t->nodes != NULL ? (t->mask + 1) * (sizeof(void *) + 1) : 0;
}

size_t oc_kv_curve_bytes(const struct oc_kv_curve *c) {
    size_t bytes = c->tag_count;

    for (const struct oc_kv_model *m = c->models; m < c->models + OC_KV_CURVE_POINTS; m++) {
        bytes += m->sample_count * sizeof *m->samples + slot_bytes(&m->tree.index.table) +
                 slot_bytes(&m->tree.index.old) + oc_ghost_bytes(&m->order.ghost) +
                 oc_ghost_bytes(&m->order.larger);
    }
    return bytes;
}
