/* Only ages and queues change, so a wrong report can cost its own tenant hits and nothing else. */
#include "core/kv/request/resume.h"

#include "base/minmax.h"
#include "base/plant.h"
#include "core/kv/block/earlier.h"

#define BRANCHES_MAX 16u

/* Where prompts branch: after so many of a chain's `length` keys, in ascending order. */
struct branches {
    size_t after[BRANCHES_MAX];
    size_t count, length;
};

static struct oc_kv_copies next_copies(const struct oc_kv_namespace *ns, struct oc_kv_keys *keys) {
    return oc_kv_store_copies(ns->store, oc_kv_code(ns, oc_kv_keys_next(keys)));
}

static struct oc_kv_keys last_keys(const struct oc_kv_resume_part *p, size_t count) {
    struct oc_kv_keys keys = p->keys;

    (void)oc_kv_keys_take(&keys, oc_excess(keys.count, count)); /* the rest is the result */
    return keys;
}

static void find_branches(const struct oc_kv_resume_part *chain, struct branches *ret) {
    *ret = (struct branches){.length = chain->keys.count};
    for (struct oc_kv_keys keys = chain->keys; keys.count > 0 && ret->count < BRANCHES_MAX;) {
        const struct oc_kv_copies c = next_copies(chain->ns, &keys);

        if ((c.block != NULL && c.block->node.children > 1) ||
            (c.entry != NULL && c.entry->node.children > 1)) {
            ret->after[ret->count++] = ret->length - keys.count;
        }
    }
}

/* Whether the chain goes on from a block that was read and has no other continuation. So it is a
 * conversation's next turn, even if its window was lost. */
static bool continues_a_hit(const struct oc_kv_resume_part *chain) {
    struct oc_kv_keys keys = chain->keys;
    struct oc_kv_copies c = next_copies(chain->ns, &keys);

    if (oc_kv_copies_exist(c)) {
        c = oc_kv_store_copies(chain->ns->store, oc_kv_copies_node(c)->parent);
    }
    return oc_kv_copies_exist(c) && oc_kv_copies_node(c)->reused &&
           oc_kv_copies_node(c)->children == 1;
}

static bool serves_a_branch(const struct oc_kv_resume_part *p, size_t place,
                            const struct branches *b) {
    for (size_t i = 0; i < b->count; i++) {
        size_t end = b->after[i] * p->keys.count / b->length;

        if (place < end) {
            return end - place <= p->needed;
        }
    }
    return b->count == BRANCHES_MAX; /* there may be more */
}

static size_t supersede(const struct oc_kv_resume_part *p, const struct branches *b) {
    struct oc_kv_keys keys = p->keys;
    size_t count = 0;

    for (size_t place = 0; keys.count > p->needed; place++) {
        const struct oc_kv_copies c = next_copies(p->ns, &keys);

        if (!oc_kv_copies_exist(c) || oc_kv_copies_junction(c)) {
            continue;
        }
        if (serves_a_branch(p, place, b)) {
            oc_kv_copies_mark_junction(c);
            continue;
        }
        if (!oc_kv_copies_spare(c)) {
            oc_kv_copies_supersede(c);
        }
        count++;
    }
    return count;
}

/* A chain's last block stands for all before it. */
static void renew(const struct oc_kv_resume_part *p, bool reused) {
    for (struct oc_kv_keys keys = last_keys(p, oc_max(p->needed, 1)); keys.count > 0;) {
        const struct oc_kv_copies c = next_copies(p->ns, &keys);

        if (oc_kv_copies_exist(c)) {
            oc_kv_copies_renew(c, reused);
        }
    }
}

static void mark_junction(const struct oc_kv_resume_part *p) {
    for (struct oc_kv_keys keys = last_keys(p, p->needed); keys.count > 0;) {
        oc_kv_copies_mark_junction(next_copies(p->ns, &keys));
    }
}

size_t oc_kv_mark_resume_point(const struct oc_kv_resume_part *parts, size_t part_count) {
    const struct oc_kv_resume_part *end = parts + part_count;
    struct branches branches = {0};
    size_t superseded = 0;
    bool returned = false;

    for (const struct oc_kv_resume_part *p = parts; p < end; p++) {
        struct oc_kv_keys last = last_keys(p, 1);

        if (last.count == 0 || !oc_kv_copies_readable(next_copies(p->ns, &last))) {
            return 0;
        }
        if (p->needed == 0 && branches.length == 0) {
            find_branches(p, &branches);
            returned = continues_a_hit(p);
        }
    }
    for (const struct oc_kv_resume_part *p = parts; p < end; p++) {
        if (branches.length == 0) {
            mark_junction(p); /* also on a pipeline stage that cannot know the branches */
        } else if (p->needed > 0 && !OC_PLANT(KV_NONE_SUPERSEDED)) {
            superseded += supersede(p, &branches);
        }
    }
    /* The new end of a conversation that has returned takes over the standing of the old one. */
    for (const struct oc_kv_resume_part *p = parts; p < end; p++) {
        renew(p, returned || superseded > 0);
    }
    return superseded;
}
