/* Threads take one block at a time, so a thread that starts late or is descheduled delays nobody.
 */
#include "kv/transfer/verify.h"

#include "base/hash.h"
#include "base/stream_copy.h"

/* Less than this is done on the control loop: waking a thread would take longer. */
#define JOB_BYTES_MIN (UINT64_C(256) << 10)

static bool verify_block(const struct oc_kv_verification *v, size_t index) {
    const struct oc_kv_block *b = v->read->blocks[index];
    uint8_t *to = v->verifier->pool + b->extent.offset;

    for (uint32_t slot = 0; slot < b->ns->slot_count; slot++) {
        uint64_t at = b->ns->slot_offsets[slot], len = b->ns->slot_offsets[slot + 1] - at;
        uint32_t crc =
            v->from == NULL
                ? oc_crc32c(0, to + at, len)
                : oc_stream_copy_crc32c(0, to + at, v->from + v->read->addresses[index] + at, len);

        if (crc != b->crcs[slot]) {
            return false;
        }
    }
    return true;
}

static void run(struct oc_job *job) {
    struct oc_kv_verification *v = OC_CONTAINER(job, struct oc_kv_verify_job, job)->v;
    struct oc_kv_read *read = v->read;
    uint64_t block_bytes = read->blocks[0]->ns->block_bytes, copied = 0;
    size_t i;

    while (!atomic_load(&v->corrupt) && !atomic_load(&read->cancelled) &&
           (i = atomic_fetch_add(&v->next, 1)) < read->count) {
        v->good[i] = verify_block(v, i);
        if (!v->good[i]) {
            atomic_store(&v->corrupt, true);
        }
        copied += v->from != NULL ? block_bytes : 0;
        atomic_fetch_add_explicit(&read->received_bytes, block_bytes, memory_order_relaxed);
    }
    oc_kv_count(v->verifier->metrics, OC_KV_T_RECEIVED_BYTES, 0, (int64_t)copied);
}

static void job_done(struct oc_job *job) {
    struct oc_kv_verification *v = OC_CONTAINER(job, struct oc_kv_verify_job, job)->v;
    size_t verified = 0;

    if (--v->running > 0) {
        return;
    }
    while (verified < v->read->count && v->good[verified]) {
        verified++;
    }
    int code = 0;
    if (verified < v->read->count) {
        code = atomic_load(&v->corrupt) ? OC_E_DATA_LOSS : OC_E_DEADLINE;
    }
    v->done(v, verified, code);
}

static void inline_done(struct oc_letter *letter) {
    job_done(OC_CONTAINER(letter, struct oc_job, letter));
}

void oc_kv_verify(struct oc_kv_verification *v) {
    const struct oc_kv_verifier *verifier = v->verifier;
    uint64_t worth = v->read->count * v->read->blocks[0]->ns->block_bytes / JOB_BYTES_MIN;

    while (v->running < worth && v->running < OC_KV_LANES_MAX && v->running < v->read->count &&
           v->running < verifier->thread_count && verifier->threads != NULL) {
        struct oc_kv_verify_job *j = &v->jobs[v->running];

        *j = (struct oc_kv_verify_job){{.run = run, .done = job_done}, v};
        if (oc_movers_submit(verifier->threads, verifier->control, &j->job) != 0) {
            break;
        }
        v->running++;
    }
    if (v->running == 0) {
        v->running = 1;
        v->jobs[0] = (struct oc_kv_verify_job){{.letter = {.fn = inline_done}}, v};
        run(&v->jobs[0].job);
        oc_loop_post(verifier->control, &v->jobs[0].job.letter);
    }
}
