/* The life of an operation: its deadline, and the calls between caller and implementation. */
#include "object/op/op.h"

#include <inttypes.h>
#include <stdio.h>

#include "base/parse.h"
#include "object/op/rules.h"
#include "object/op/service.h"

const char oc_op_absent_text[] = "the key does not exist";

bool oc_op_meets(const struct oc_op_meta *meta, uint64_t version) {
    switch (meta->condition) {
    case OC_IF_ABSENT:
        return version == 0;
    case OC_IF_PRESENT:
        return version != 0;
    case OC_IF_VERSION:
        return version != 0 && version == meta->if_version;
    default:
        return true;
    }
}

uint64_t oc_op_absence(const struct oc_svc_worker *w, struct oc_span key) {
    return oc_objects_name_absence(w->svc->cfg.objects, key, oc_random_seed());
}

const char *oc_op_unmet(const struct oc_svc_worker *w, const struct oc_op_meta *meta) {
    oc_svc_count(w->svc, OC_SVC_X_conditions_failed, 1);
    if (meta->condition == OC_IF_VERSION) {
        atomic_store_explicit(&w->svc->races.lost_ns, oc_loop_now(w->loop).mono_ns,
                              memory_order_relaxed);
    }
    return meta->condition == OC_IF_ABSENT    ? "the key exists"
           : meta->condition == OC_IF_PRESENT ? oc_op_absent_text
                                              : "the key does not have that version";
}

static uint64_t expiry_ms(const struct oc_svc_config *cfg, const struct oc_op_meta *meta) {
    if (meta->never_expires) {
        return 0;
    }
    if (meta->expires_at_ms != 0 || meta->copy) {
        return meta->expires_at_ms;
    }
    if (meta->ttl_ms >= OC_EXPIRY_MAX_MS) {
        return OC_EXPIRY_MAX_MS;
    }
    if (meta->ttl_ms != 0) {
        return oc_objects_time_ms(cfg->objects) + meta->ttl_ms;
    }
    if (meta->ttl_s <= 0 && cfg->default_ttl_s == 0) {
        return 0;
    }
    return oc_expiry_ms(
        oc_svc_expiry_s(oc_objects_time_s(cfg->objects), meta->ttl_s, cfg->default_ttl_s), 0);
}

void oc_op_resolve_expiry(const struct oc_svc_worker *w, struct oc_op_meta *meta) {
    uint64_t at_ms = expiry_ms(&w->svc->cfg, meta);
    bool by_ttl = meta->expires_at_ms == 0 && oc_op_ttl_seconds(meta) > 0;

    meta->default_expiry = meta->default_expiry && at_ms != 0 && !by_ttl;
    meta->expires_at_ms =
        oc_expiry_ms(oc_expiry_seconds(at_ms), oc_expiry_detail(at_ms, meta->default_expiry));
    meta->ttl_ms = 0;
    meta->ttl_s = 0;
}

struct oc_span oc_op_copy_format(const struct oc_op_meta *meta, char dst[OC_OP_COPY_BYTES]) {
    int n = snprintf(dst, OC_OP_COPY_BYTES, "%" PRIu64 ",%" PRIu32 ",%" PRIu64 ",%d,%d",
                     meta->stamp, oc_expiry_seconds(meta->expires_at_ms), meta->pushed_at,
                     meta->pending, oc_op_expiry_detail(meta));

    return oc_span(dst, (size_t)n);
}

static bool parse_numbers(struct oc_span text, uint64_t *numbers, size_t count) {
    for (size_t i = 0; i < count; i++) {
        const uint8_t *comma = text.len > 0 ? memchr(text.p, ',', text.len) : NULL;
        size_t len = comma != NULL ? (size_t)(comma - text.p) : text.len;

        if (len == 0 || oc_parse_uint64(oc_span(text.p, len), &numbers[i]) != 0) {
            return false;
        }
        text = comma != NULL ? oc_span(comma + 1, text.len - len - 1) : OC_SPAN_EMPTY;
    }
    return true;
}

struct oc_op_sender oc_op_sender_parse(struct oc_span text) {
    uint64_t numbers[3];

    return parse_numbers(text, numbers, OC_ARRAY_LEN(numbers))
               ? (struct oc_op_sender){numbers[0], numbers[1], numbers[2]}
               : (struct oc_op_sender){0};
}

bool oc_op_copy_parse(struct oc_span text, struct oc_op_meta *meta) {
    uint64_t numbers[5];

    if (!parse_numbers(text, numbers, OC_ARRAY_LEN(numbers))) {
        return false;
    }
    meta->stamp = numbers[0];
    meta->expires_at_ms = oc_expiry_ms((uint32_t)numbers[1], numbers[4]);
    meta->default_expiry = numbers[4] == OC_EXPIRY_DEFAULT;
    meta->pushed_at = numbers[2];
    meta->pending = numbers[3] != 0;
    return numbers[0] != 0 && oc_expiry_ok(numbers[1], numbers[4]);
}

void oc_op_init(struct oc_op *op, struct oc_svc_worker *w, const struct oc_op_sink *sink) {
    *op = (struct oc_op){.w = w, .sink = sink, .deadline_ns = UINT64_MAX, .method = -1};
}

void oc_op_init_child(struct oc_op *op, const struct oc_op *parent, const struct oc_op_sink *sink) {
    oc_op_init(op, parent->w, sink);
    op->deadline_ns = parent->deadline_ns;
    op->caller_times_out = true;
    op->want_version = parent->want_version;
    op->forwarded = parent->forwarded;
    op->hops = parent->hops;
    op->sender = parent->sender;
    op->method = parent->method;
    op->waiting = parent->waiting;
    op->client = parent->client;
    op->holder = parent->holder;
    op->admitted = parent->admitted;
}

static void mark_over(struct oc_op *op) {
    op->over = true;
    op->driver = NULL;
    if (oc_timer_running(&op->timer)) {
        oc_timer_done(&op->timer);
    }
}

void oc_op_cancel(struct oc_op *op) {
    const struct oc_op_driver *driver = op->driver;

    mark_over(op);
    if (driver != NULL) {
        driver->cancel(op->state);
    }
}

void oc_op_end(struct oc_op *op, const struct oc_op_result *result) {
    if (!op->over) {
        mark_over(op);
        op->sink->end(op, result);
    }
}

static void time_out(struct oc_timer *timer) {
    struct oc_op *op = OC_CONTAINER(timer, struct oc_op, timer);
    struct oc_op_result result = {.code = OC_E_DEADLINE, .text = OC_SPAN_LIT("deadline exceeded")};

    oc_op_cancel(op);
    op->sink->end(op, &result);
}

void oc_op_attach(struct oc_op *op, const struct oc_op_driver *driver, void *state) {
    op->driver = driver;
    op->state = state;
    if (op->caller_times_out || op->deadline_ns == UINT64_MAX || oc_timer_running(&op->timer)) {
        return;
    }
    uint64_t now_ns = oc_loop_now(op->w->loop).mono_ns;
    uint64_t left_ms = op->deadline_ns > now_ns ? (op->deadline_ns - now_ns) / OC_NS_PER_MS + 1 : 0;

    oc_timer_init(&op->timer, op->w->loop, time_out);
    /* Without memory for the timer, the limits of each wait still end the operation. */
    (void)OC_COUNT(oc_timer_start(&op->timer, left_ms, 0) == 0);
}

void oc_op_resume(struct oc_op *op) {
    if (op->driver != NULL && op->driver->resume != NULL) {
        op->driver->resume(op->state);
    }
}

bool oc_op_write(struct oc_op *op, struct oc_span bytes, uint64_t more) {
    return op->driver == NULL || op->driver->write(op->state, bytes, more);
}

bool oc_op_unwrite(struct oc_op *op, uint64_t len) {
    return op->driver != NULL && op->driver->unwrite != NULL && op->driver->unwrite(op->state, len);
}

bool oc_op_try_store(struct oc_op *op, struct oc_span value) {
    return op->driver != NULL && op->driver->store != NULL && op->driver->store(op->state, value);
}

void oc_op_finish(struct oc_op *op, const struct oc_op_meta *meta) {
    if (op->driver != NULL) {
        op->driver->finish(op->state, meta);
    }
}
