/* A borrowed block is never in the write queue, so its `queue_link` is in one of the lists here. */
#include "core/kv/pooling/loans.h"

#include "core/kv/pooling/moves.h"

/* Parts of a tenant's pool: the most that waits to be sent to lenders, and the most that may wait
 * for the SSD while unwritten blocks are lent. */
#define SOUGHT_PART    8u
#define UNWRITTEN_PART 2u
/* A review begins after so many saves and uses for each block of the pool. */
#define REVIEW_EVENTS 2u
/* A turn may branch off before the last reply. A block with more children is a common prefix, whose
 * conversations should not all gather on one host. */
#define BRANCHES_MAX 2u
/* A lender may be restarting until the members have not changed for so long. */
#define GRACE_TICKS 120u
/* Between revocations for skipped writes. Each makes all peers check what they rely on. */
#define QUIET_TICKS 10u

static struct oc_kv_block *block_at(struct oc_list *link) {
    return OC_CONTAINER(link, struct oc_kv_block, queue_link);
}

static void append_all(struct oc_list *to, struct oc_list *from) {
    if (!oc_list_empty(from)) {
        from->next->prev = to->prev;
        to->prev->next = from->next;
        from->prev->next = to;
        to->prev = from->prev;
        oc_list_init(from);
    }
}

static uint64_t pool_capacity(const struct oc_kv_pooling *p, const struct oc_kv_namespace *ns) {
    return oc_kv_area_capacity(&p->areas[OC_KV_LEVEL_POOL][ns->share]);
}

static bool writes_all(const struct oc_kv_pooling *p) {
    return oc_kv_area_last_level(p->areas[OC_KV_LEVEL_POOL]) == OC_KV_LEVEL_SSD;
}

bool oc_kv_loans_apply(const struct oc_kv_pooling *p) {
    return oc_kv_area_ssd_exceeds_pool(p->areas[OC_KV_LEVEL_POOL]);
}

bool oc_kv_loans_expected(const struct oc_kv_pooling *p) {
    return p != NULL && p->loans.has_lenders && writes_all(p);
}

/* ---- states ---- */

/* `list` is NULL for OC_KV_LOAN_NONE. */
static void enter(struct oc_kv_loans *l, struct oc_kv_block *b, enum oc_kv_loan loan,
                  struct oc_list *list) {
    OC_CHECK((list == NULL) == (loan == OC_KV_LOAN_NONE));
    OC_CHECK(loan != OC_KV_LOAN_SOUGHT || !oc_kv_block_has_lender(b));
    OC_CHECK(loan == OC_KV_LOAN_NONE || !b->node.backed);
    if (b->loan != OC_KV_LOAN_NONE) {
        OC_CHECK(!oc_list_empty(&b->queue_link));
        oc_list_remove(&b->queue_link);
    }
    if (b->loan == OC_KV_LOAN_SOUGHT && !b->from_peer) {
        OC_CHECK(l->sought_bytes[b->node.share] >= b->extent.bytes);
        l->sought_bytes[b->node.share] -= b->extent.bytes;
    }
    if (loan == OC_KV_LOAN_SOUGHT && !b->from_peer) {
        l->sought_bytes[b->node.share] += b->extent.bytes;
    }
    if (list != NULL) {
        oc_list_push_back(list, &b->queue_link);
    }
    oc_kv_block_set_loan(b, loan);
}

static void end_loan(struct oc_kv_pooling *p, struct oc_kv_block *b) {
    enter(&p->loans, b, OC_KV_LOAN_NONE, NULL);
    if (!oc_kv_copies_superseded((struct oc_kv_copies){.block = b})) {
        oc_kv_block_set_surplus(b, false);
        oc_kv_block_offer_to_ssd(b);
        oc_kv_pooling_queue_notice(p, b->node.code);
    }
}

void oc_kv_loans_init(struct oc_kv_loans *l) {
    *l = (struct oc_kv_loans){0};
    oc_list_init(&l->due);
    oc_list_init(&l->asked);
    oc_list_init(&l->unreviewed);
}

void oc_kv_loans_done(struct oc_kv_pooling *p) {
    struct oc_list *lists[] = {&p->loans.due, &p->loans.asked, &p->loans.unreviewed};

    for (size_t i = 0; i < OC_ARRAY_LEN(lists); i++) {
        oc_list_each_safe (it, tmp, lists[i]) {
            bool is_sought = block_at(it)->loan == OC_KV_LOAN_SOUGHT;

            enter(&p->loans, block_at(it), OC_KV_LOAN_NONE, NULL);
            if (is_sought) {
                oc_kv_block_offer_to_ssd(block_at(it));
            }
        }
    }
}

/* ---- events ---- */

static void begin_review(struct oc_kv_pooling *p) {
    struct oc_kv_loans *l = &p->loans;

    l->events = 0;
    if (!oc_list_empty(&l->asked)) {
        append_all(&l->unreviewed, &l->asked);
        p->on_work(p, false);
    }
}

static void doubt_lenders(struct oc_kv_pooling *p) {
    struct oc_kv_loans *l = &p->loans;

    begin_review(p);
    if (!oc_list_empty(&l->unreviewed)) {
        l->doubt = l->grace_ticks > 0 ? OC_KV_LENDERS_AWAY : OC_KV_LENDERS_LOST;
    }
}

void oc_kv_loans_recheck(struct oc_kv_pooling *p) {
    p->loans.grace_ticks = GRACE_TICKS;
    doubt_lenders(p);
}

void oc_kv_loans_hear_revocation(struct oc_kv_pooling *p) {
    doubt_lenders(p);
}

static void count_event(struct oc_kv_pooling *p) {
    if (++p->loans.events > REVIEW_EVENTS * oc_kv_store_stats(p->store)->blocks) {
        begin_review(p);
    }
}

/* Or NULL. */
static struct oc_kv_block *borrowed_parent(const struct oc_kv_block *b) {
    if (!oc_kv_node_has_parent(&b->node)) {
        return NULL;
    }
    struct oc_kv_block *parent = oc_kv_store_find_code(b->ns->store, b->node.parent);
    return parent != NULL && parent->loan != OC_KV_LOAN_NONE ? parent : NULL;
}

static bool is_hot(const struct oc_kv_block *b) {
    return oc_kv_block_heat(b) == OC_KV_HOT_RESTORES;
}

/* Behind a congested link, blocks on a peer's SSD would come too late. */
static bool may_borrow(const struct oc_kv_pooling *p, const struct oc_kv_block *b) {
    return b->state == OC_KV_SEALED && !b->node.backed && !b->write_due &&
           p->congested_bytes == 0 && oc_kv_loans_apply(p);
}

static bool goes_to_lender(const struct oc_kv_pooling *p, const struct oc_kv_block *b) {
    return writes_all(p) && borrowed_parent(b) != NULL &&
           p->loans.sought_bytes[b->node.share] + b->extent.bytes <=
               pool_capacity(p, b->ns) / SOUGHT_PART;
}

bool oc_kv_loans_note_sealed(struct oc_kv_pooling *p, struct oc_kv_block *b) {
    if (b->from_peer && p->loans.has_lenders) {
        return oc_kv_loans_note_use(p, b);
    }
    count_event(p);
    if (!may_borrow(p, b) || !(b->from_peer || goes_to_lender(p, b))) {
        return false;
    }
    enter(&p->loans, b, OC_KV_LOAN_SOUGHT, &p->loans.due);
    p->on_work(p, true);
    return true;
}

bool oc_kv_loans_note_use(struct oc_kv_pooling *p, struct oc_kv_block *b) {
    if (b->loan == OC_KV_LOAN_NONE && !may_borrow(p, b)) {
        return false;
    }
    count_event(p);
    if (b->loan == OC_KV_LOAN_NONE || (oc_kv_block_has_lender(b) && !is_hot(b))) {
        enter(&p->loans, b, OC_KV_LOAN_GRANTED, &p->loans.due);
        p->on_work(p, false);
    }
    return true;
}

void oc_kv_loans_note_removal(struct oc_kv_pooling *p, struct oc_kv_block *b) {
    if (b->loan == OC_KV_LOAN_SOUGHT) {
        enter(&p->loans, b, OC_KV_LOAN_NONE, NULL);
    } else if (b->loan != OC_KV_LOAN_NONE) {
        oc_list_remove(&b->queue_link); /* the store must still see that it leaves no gap */
    }
}

/* ---- questions ---- */

/* No use is reported for a hot or retained block, or for one that only its children keep here. */
static bool is_used_silently(const struct oc_kv_pooling *p, const struct oc_kv_block *b) {
    const struct oc_kv_order *o = oc_kv_store_order(p->store, b->node.share);
    uint32_t oldest = 0;

    if (b->node.surplus) {
        return false;
    }
    if (is_hot(b) || b->retained) {
        return true;
    }
    for (enum oc_kv_place queue = OC_KV_FRESH; queue <= OC_KV_REUSED; queue++) {
        const struct oc_kv_node *n = oc_kv_order_first(o, queue);

        if (n != NULL && !oc_kv_order_superseded(o, n) && o->clock - n->idle_since > oldest) {
            oldest = o->clock - n->idle_since;
        }
    }
    return b->node.children > 0 && o->clock - b->node.idle_since > OC_KV_COLDER * oldest;
}

/* A lender that is away is probably restarting. Second copies of its idle blocks are not worth an
 * eviction. */
static bool has_spare_ssd(const struct oc_kv_pooling *p, const struct oc_kv_namespace *ns) {
    const struct oc_kv_area *a = &p->areas[OC_KV_LEVEL_SSD][ns->share];

    return oc_kv_area_room(a) > oc_kv_area_capacity(a) / OC_KV_ROOM_PART;
}

static void review(struct oc_kv_pooling *p) {
    struct oc_kv_loans *l = &p->loans;
    size_t due = 0;

    for (size_t i = 0; i < OC_KV_POOLING_STEP_BLOCKS && due < OC_KV_OFFER_BLOCKS &&
                       !oc_list_empty(&l->unreviewed);
         i++) {
        struct oc_kv_block *b = block_at(l->unreviewed.next);

        if (is_used_silently(p, b) || l->doubt == OC_KV_LENDERS_LOST ||
            (l->doubt == OC_KV_LENDERS_AWAY && has_spare_ssd(p, b->ns))) {
            enter(l, b, b->loan, &l->due);
            due++;
        } else {
            enter(l, b, b->loan, &l->asked);
        }
    }
    if (oc_list_empty(&l->unreviewed)) {
        l->doubt = OC_KV_LENDERS_SOUND;
    }
}

/* The place of a block among the first `count` of the offer, or `count`. */
static size_t place_in(const struct oc_kv_offer *o, size_t count, uint64_t code) {
    for (size_t i = count; i-- > 0;) {
        if (o->blocks[i].code == code) {
            return i;
        }
    }
    return count;
}

static void add_once(const struct oc_kv_pooling *p, struct oc_kv_offer *o, struct oc_kv_block *b) {
    if (place_in(o, o->count, b->node.code) < o->count) {
        return;
    }
    oc_kv_offer_add(o, (struct oc_kv_copies){.block = b}, &b->node);
    /* These still have the time of an earlier use. */
    if (b->refs > 0 || b->loan == OC_KV_LOAN_SOUGHT || is_used_silently(p, b)) {
        o->blocks[o->count - 1].idle_since = oc_kv_store_order(b->ns->store, b->node.share)->clock;
    }
}

bool oc_kv_loans_take(struct oc_kv_pooling *p, struct oc_kv_offer *o) {
    struct oc_kv_loans *l = &p->loans;
    size_t passed = 0;

    if (oc_list_empty(&l->due) && oc_list_empty(&l->unreviewed)) {
        return false;
    }
    review(p);
    oc_list_each_safe (it, tmp, &l->due) {
        struct oc_kv_block *b = block_at(it), *parent = borrowed_parent(b);

        if (o->count + 2 > OC_KV_OFFER_BLOCKS || passed++ == OC_KV_POOLING_STEP_BLOCKS) {
            break;
        }
        if (b->ns->dropped) {
            enter(l, b, OC_KV_LOAN_NONE, NULL);
        } else if (o->ns == NULL || o->ns == b->ns) {
            if (b->loan == OC_KV_LOAN_SOUGHT && parent != NULL && parent->ns == b->ns) {
                add_once(p, o, parent); /* which leads to the lender */
            }
            add_once(p, o, b);
            enter(l, b, b->loan, &l->asked);
        }
    }
    return true;
}

/* ---- answers ---- */

/* Or NULL. */
static struct oc_kv_block *borrowed_at(const struct oc_kv_offer *o, size_t i) {
    struct oc_kv_block *b = oc_kv_offer_copies(o, i).block;

    return b != NULL && b->loan != OC_KV_LOAN_NONE ? b : NULL;
}

void oc_kv_loans_confirm(struct oc_kv_pooling *p, const struct oc_kv_offer *o) {
    for (size_t i = 0; i < o->count; i++) {
        struct oc_kv_block *b = borrowed_at(o, i);

        if (b != NULL && b->loan == OC_KV_LOAN_SOUGHT && o->blocks[i].promised) {
            enter(&p->loans, b, OC_KV_LOAN_GRANTED, &p->loans.asked);
        }
    }
}

uint8_t oc_kv_loans_settle(struct oc_kv_pooling *p, struct oc_kv_offer *o) {
    uint8_t target = 0;
    size_t count = 0;
    struct oc_list again;

    oc_list_init(&again);
    oc_kv_loans_confirm(p, o);
    p->loans.has_lenders = oc_kv_offer_remove_promised(o) > 0;
    for (size_t i = 0; i < o->count; i++) {
        struct oc_kv_block *b = borrowed_at(o, i);
        uint8_t peer = o->blocks[i].wanted_by;

        if (b == NULL) {
            continue;
        }
        if (peer == 0) {
            end_loan(p, b);
        } else if (target == 0 || target == peer) {
            target = peer;
            o->blocks[count++] = o->blocks[i];
        } else {
            enter(&p->loans, b, b->loan, &again);
        }
    }
    append_all(&again, &p->loans.due); /* those may continue these */
    append_all(&p->loans.due, &again);
    o->count = count;
    return target;
}

void oc_kv_loans_end(struct oc_kv_pooling *p, const struct oc_kv_offer *o) {
    for (size_t i = 0; i < o->count; i++) {
        struct oc_kv_block *b = borrowed_at(o, i);

        if (b != NULL) {
            end_loan(p, b);
        }
    }
}

/* ---- the lender ---- */

static bool keeps_on_ssd(const struct oc_kv_pooling *p, struct oc_kv_copies c) {
    if (!oc_kv_copies_readable(c) || oc_kv_copy_state(c) != OC_KV_COPY_KEPT ||
        oc_kv_copies_node(c)->lost || !oc_kv_loans_apply(p)) {
        return false;
    }
    if (c.entry != NULL) {
        return !*c.entry->group->stalled;
    }
    uint64_t unwritten_bytes = p->areas[OC_KV_LEVEL_SSD]->ssd->queued * c.block->extent.bytes;
    return c.block->write_due && unwritten_bytes <= pool_capacity(p, c.block->ns) / UNWRITTEN_PART;
}

void oc_kv_loans_promise(struct oc_kv_pooling *p, struct oc_kv_block *b) {
    OC_CHECK(b->loan == OC_KV_LOAN_NONE);
    oc_kv_block_mark_promised(b);
    if (!b->node.backed && oc_kv_loans_apply(p)) {
        p->loans.owes_writes = true;
    }
}

bool oc_kv_loans_lend(struct oc_kv_pooling *p, const struct oc_kv_offer *o, size_t i) {
    const struct oc_kv_copies c = oc_kv_offer_copies(o, i);

    if (!keeps_on_ssd(p, c)) {
        return false;
    }
    if (c.entry == NULL) {
        oc_kv_loans_promise(p, c.block);
    } else if (oc_kv_offered_is_newer(&o->blocks[i], &c.entry->node)) {
        oc_kv_entry_set_last_use(c.entry, o->blocks[i].idle_since);
    }
    return true;
}

/* Without room or credit for moves, it would evict last copies for which peers may have room. */
static bool takes_more(const struct oc_kv_pooling *p, const struct oc_kv_offer *o) {
    return writes_all(p) && oc_kv_pooling_intake(p, o->ns) > 0 &&
           (p->credit_bytes[o->ns->share] > 0 || has_spare_ssd(p, o->ns));
}

static bool continues_own_chain(const struct oc_kv_pooling *p, const struct oc_kv_offer *o,
                                size_t i) {
    uint64_t parent = oc_kv_code(o->ns, oc_span(o->blocks[i].parent, o->blocks[i].parent_len));
    const struct oc_kv_copies c = oc_kv_store_copies(p->store, parent);

    if (keeps_on_ssd(p, c)) {
        return (c.entry != NULL ? c.entry->node.children : c.block->node.children) < BRANCHES_MAX;
    }
    size_t place = place_in(o, i, parent);
    return place < i && o->blocks[place].wanted_by != 0;
}

void oc_kv_loans_answer(struct oc_kv_pooling *p, struct oc_kv_offer *o) {
    bool has_room = takes_more(p, o);

    for (size_t i = 0; i < o->count; i++) {
        struct oc_kv_offered *e = &o->blocks[i];
        const struct oc_kv_copies c = oc_kv_offer_copies(o, i);

        if (oc_kv_loans_lend(p, o, i)) {
            e->promised = true;
        } else if (has_room && e->parent_len > 0 && continues_own_chain(p, o, i)) {
            e->wanted_by = 1;
            p->loans.owes_writes = true;
            oc_kv_pooling_note_admitted(p, o->ns);
        } else if (c.block != NULL && oc_kv_block_has_lender(c.block) &&
                   oc_kv_offered_is_newer(e, &c.block->node) && p->congested_bytes == 0 &&
                   oc_kv_pooling_may_yield(c)) {
            oc_kv_copies_set_surplus(c, true); /* one pool's copy is enough */
        }
    }
}

/* ---- time ---- */

static void revoke_skipped_writes(struct oc_kv_pooling *p) {
    const struct oc_kv_area *a = p->areas[OC_KV_LEVEL_SSD];
    uint64_t skips = a->ssd->skips[OC_KV_SKIP_EVICTED] + a->ssd->skips[OC_KV_SKIP_UNAVAILABLE];
    struct oc_kv_loans *l = &p->loans;

    if (l->owes_writes && skips != l->skips) {
        l->quiet_ticks = QUIET_TICKS;
        p->revoked = true;
        p->on_work(p, true);
    }
    l->skips = skips;
    if (a->ssd->queued == 0 && !oc_kv_area_ssd_writes(a)) {
        l->owes_writes = false;
    }
}

void oc_kv_loans_tick(struct oc_kv_pooling *p) {
    struct oc_kv_loans *l = &p->loans;

    if (l->grace_ticks > 0 && --l->grace_ticks == 0) {
        doubt_lenders(p);
    }
    if (l->quiet_ticks > 0) {
        l->quiet_ticks--;
    } else if (p->areas[OC_KV_LEVEL_SSD]->ssd != NULL) {
        revoke_skipped_writes(p);
    }
}
