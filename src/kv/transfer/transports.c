/* What --transport, --nics and MC_FORCE_TCP mean. */
#include "kv/transfer/transports.h"

#include "base/log.h"
#include "core/kv/ticket/book.h"

#define VERIFY_JOBS_MAX ((size_t)OC_BOOK_RECORDS_MAX * OC_KV_LANES_MAX)

static void note_missing_devices(struct oc_kv_transports *t) {
    const struct oc_kv_transports_config *cfg = &t->cfg;

    if (!cfg->force_tcp && cfg->nics.count == 0) {
        (void)oc_error_set(&t->no_rdma, OC_E_PRECONDITION, "%s",
                           cfg->nics.denied
                               ? "this host has an active RDMA device, but the manager cannot open "
                                 "its file in /dev/infiniband"
                               : "this host has no RDMA device with an active port");
        oc_log(OC_LOG_WARN, "blocks move over TCP instead of RDMA",
               OC_F_STR("reason", t->no_rdma.msg));
    }
}

static int refuse_mooncake(const struct oc_error *why, struct oc_error *err) {
    return oc_error_set(err, why->code, "cannot use Mooncake: %s", why->msg);
}

int oc_kv_transports_load(struct oc_kv_transports *t, const struct oc_kv_transports_config *cfg,
                          const char *addr, struct oc_error *err) {
    struct oc_error why;

    t->cfg = *cfg;
    t->cfg.nics.count = cfg->force_tcp ? 0 : cfg->nics.count;
    t->rdma_unused = cfg->choice == OC_KV_CHOOSE_AUTO && !cfg->force_tcp &&
                     (cfg->nics.count > 0 || cfg->nics.denied);
    if (t->rdma_unused) {
        oc_log(OC_LOG_INFO,
               "this host has RDMA, but blocks move over TCP. --transport mooncake or --nics uses "
               "RDMA through Mooncake, whose ports expose the whole pool without authentication");
    }
    if (cfg->choice != OC_KV_CHOOSE_MOONCAKE) {
        return 0;
    }
    note_missing_devices(t);
    oc_log(OC_LOG_WARN, "Mooncake's ports expose the whole pool without authentication, even with "
                        "TLS; keep them on a trusted network");
    t->te_loaded = oc_te_load(&t->te, addr, t->cfg.nics.count > 0, &why) == 0;
    return t->te_loaded ? 0 : refuse_mooncake(&why, err);
}

int oc_kv_transports_start(struct oc_kv_transports *t, const struct oc_shm *pool,
                           struct oc_error *err) {
    struct oc_error why;

    if (!t->te_loaded) {
        return 0;
    }
    if (oc_te_start(&t->te, &t->cfg.nics, pool, &why) != 0) {
        return refuse_mooncake(&why, err);
    }
    oc_log(OC_LOG_INFO, "started Mooncake", OC_F_STR("protocol", t->te.rdma ? "rdma" : "tcp"),
           OC_F_U64("devices", t->cfg.nics.count), OC_F_U64("port", t->te.port));
    return 0;
}

static void on_unlinked(void *source, const struct oc_kv_uuid *window) {
    oc_kv_source_unlinked(source, window);
}

int oc_kv_transports_open(struct oc_kv_transports *t, struct oc_kv_transfer *transfer,
                          struct oc_kv_source *source, struct oc_error *err) {
    const struct oc_kv_tcp *tcp = transfer->tcp;
    bool asked = t->cfg.choice == OC_KV_CHOOSE_SHM;
    bool shm = asked || (t->cfg.choice == OC_KV_CHOOSE_AUTO && !t->cfg.force_tcp);
    int r = 0;

    transfer->transports[OC_TRANSPORT_TCP] = &transfer->tcp->transport;
    t->verifier = (struct oc_kv_verifier){transfer->loop, NULL, t->cfg.verify_threads,
                                          tcp->pool->base, transfer->metrics};
    if (shm || t->te.engine != NULL) {
        r = oc_movers_new(&t->verifier.threads, t->cfg.verify_threads, VERIFY_JOBS_MAX, err);
    }
    if (r == 0 && t->te.engine != NULL) {
        r = oc_kv_mooncake_new(&t->te, &t->verifier, &transfer->transports[OC_TRANSPORT_MOONCAKE],
                               err);
    }
    if (r != 0 || !shm) {
        return r;
    }
    t->shm = (struct oc_kv_shm){
        .verifier = &t->verifier, .pool = tcp->pool, .unlinked = on_unlinked, .arg = source};
    r = oc_kv_shm_open(&t->shm, err);
    if (r == 0) {
        t->shm.transport.asked = asked;
        transfer->transports[OC_TRANSPORT_SHM] = &t->shm.transport;
    } else if (!asked) {
        oc_log(OC_LOG_WARN, "peers on this host will use TCP", OC_F_STR("reason", err->msg));
    }
    return asked ? r : 0;
}

void oc_kv_transports_close(struct oc_kv_transports *t, struct oc_kv_transfer *transfer) {
    if (OC_TAKE(transfer->transports[OC_TRANSPORT_SHM]) != NULL) {
        oc_kv_shm_close(&t->shm);
    }
    oc_movers_free(OC_TAKE(t->verifier.threads));
}
