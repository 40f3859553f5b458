/* What a node's configuration may say, and what is filled in. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/minmax.h"
#include "io/host/cpus.h"
#include "io/host/memory.h"
#include "io/names.h"
#include "object/node/node.h"
#include "store/objects/objects.h"

#define WORKERS_MAX       64u
#define BUFFER_BYTES      ((uint64_t)256 << 20)
#define PROCESS_BYTES_MIN ((uint64_t)32 << 20)
#define PROCESS_BYTES_MAX ((uint64_t)576 << 20)
#define MAX_CONNECTIONS   16384u

#define COMPACTION_BYTES_PER_S ((uint64_t)16 << 20)

void ocache_node_config_init(struct ocache_node_config *cfg) {
    *cfg = (struct ocache_node_config){
        .listen_addr = "",
        .listen_http = "",
        .memory_bytes = OCACHE_MEMORY_AUTO,
        .compaction_bytes_per_second = COMPACTION_BYTES_PER_S,
        .rejoin = OCACHE_REJOIN_SYNC,
    };
}

static bool given(const char *text) {
    return text != NULL && text[0] != '\0';
}

static bool authenticates(const struct ocache_node_config *cfg) {
    return given(cfg->auth_token_file) || given(cfg->tls_client_ca);
}

void oc_node_default_addresses(struct ocache_node_config *cfg, char http[OC_NODE_ADDR_BYTES]) {
    if (!given(cfg->listen_addr)) {
        cfg->listen_addr = cfg->cluster_enabled || authenticates(cfg) ? ":9000" : "localhost:9000";
    }
    if (!given(cfg->listen_http)) {
        const char *colon = strrchr(cfg->listen_addr, ':'); /* without one, the start fails */
        size_t host_len = colon == NULL ? 0 : (size_t)(colon - cfg->listen_addr);

        (void)snprintf(http, OC_NODE_ADDR_BYTES, "%.*s:9001",
                       (int)oc_min(host_len, OC_NODE_ADDR_BYTES - sizeof ":9001"),
                       cfg->listen_addr);
        cfg->listen_http = http;
    }
}

/* Only a page in a browser would ask a loopback address under another name (DNS rebinding), and TLS
 * or a token keeps that out. */
const char *oc_node_default_hosts(const struct ocache_node_config *cfg) {
    if (authenticates(cfg) || given(cfg->tls_cert) || !oc_addr_is_loopback(cfg->listen_addr) ||
        !oc_addr_is_loopback(cfg->listen_http)) {
        return NULL;
    }
    return "localhost,*.localhost";
}

void oc_node_config_defaults(struct ocache_node_config *cfg) {
    if (cfg->sync_interval_ms == 0) {
        cfg->sync_interval_ms = 1000;
    }
    if (cfg->rejoin == OCACHE_REJOIN_DEFAULT) {
        cfg->rejoin = OCACHE_REJOIN_SYNC;
    }
    if (cfg->buffer_bytes == 0) {
        cfg->buffer_bytes = BUFFER_BYTES;
    }
    if (cfg->workers == 0) {
        cfg->workers = oc_cpus_usable();
    }
    if (cfg->workers > WORKERS_MAX) {
        cfg->workers = WORKERS_MAX;
    }
    if (cfg->max_connections == 0) {
        cfg->max_connections = MAX_CONNECTIONS;
    }
}

/* They may come from a program's own arithmetic, or from another version's header. */
static int check_enum(const char *field, int value, int last, struct oc_error *err) {
    return value >= 0 && value <= last
               ? 0
               : oc_error_set(err, OC_E_INVALID, "%s is %d: expected 0 to %d", field, value, last);
}

int oc_node_config_check(const struct ocache_node_config *cfg, struct oc_error *err) {
    if (cfg->disk == NULL || cfg->disk[0] == 0) {
        return oc_error_set(err, OC_E_INVALID, "a node needs a data directory");
    }
    int r = check_enum("sync", (int)cfg->sync, OCACHE_SYNC_ALWAYS, err);

    if (r == 0) {
        r = check_enum("eviction_policy", (int)cfg->eviction_policy, OCACHE_EVICT_S3FIFO, err);
    }
    if (r == 0) {
        r = check_enum("rejoin", (int)cfg->rejoin, OCACHE_REJOIN_KEEP, err);
    }
    if (r == 0 && cfg->zone != NULL && cfg->zone[0] != 0 &&
        !oc_ring_id_ok(oc_span_str(cfg->zone))) {
        r = oc_error_set(err, OC_E_INVALID,
                         "-zone must be UTF-8 of at most %d bytes, without control characters",
                         OC_RING_TEXT_MAX);
    }
    if (r == 0 && cfg->lease_ms != 0 && (cfg->lease_ms < 400 || cfg->lease_ms > 60000)) {
        r = oc_error_set(err, OC_E_INVALID, "-lease-duration must be from 400ms to 1m");
    }
    if (r == 0) {
        r = check_enum("gossip_transport", (int)cfg->gossip_transport, OCACHE_GOSSIP_UDP, err);
    }
    if (r == 0) {
        r = check_enum("gossip_label_mode", (int)cfg->gossip_label_mode, OCACHE_LABEL_ACCEPT, err);
    }
    if (r == 0 && cfg->max_disk_bytes != 0 && cfg->max_disk_bytes < OC_OBJECTS_DISK_MIN) {
        r = oc_error_set(err, OC_E_INVALID,
                         "-max-disk-usage is %" PRIu64 " bytes: the minimum is 1MiB (0 uses the "
                         "volume's free space)",
                         cfg->max_disk_bytes);
    }
    uint64_t memory = oc_memory_for_values(cfg->memory_bytes);
    if (r == 0 && memory != 0 &&
        (memory < OC_OBJECTS_MEMORY_MIN || memory > OC_OBJECTS_MEMORY_MAX)) {
        r = oc_error_set(err, OC_E_INVALID,
                         "%" PRIu64 " bytes of memory for values: must be 0, or from %" PRIu64
                         " to %" PRIu64 " (give "
                         "-memory a unit, as in 8GiB)",
                         memory, OC_OBJECTS_MEMORY_MIN, OC_OBJECTS_MEMORY_MAX);
    }
    /* Also what is no number. */
    if (r == 0 && !(cfg->fragmentation_threshold >= 0 && cfg->fragmentation_threshold <= 1)) {
        r = oc_error_set(err, OC_E_INVALID, "fragmentation_threshold: expected 0 to 1");
    }
    return r;
}

uint64_t oc_memory_for_values(uint64_t configured) {
    uint64_t quarter = oc_memory_usable() / 4;

    if (configured != OCACHE_MEMORY_AUTO) {
        return configured;
    }
    return quarter < OC_OBJECTS_MEMORY_MIN   ? 0
           : quarter < OC_OBJECTS_MEMORY_MAX ? quarter
                                             : OC_OBJECTS_MEMORY_MAX;
}

uint64_t oc_memory_for_index(uint64_t usable, uint64_t for_values) {
    /* The process itself and its buffers; and an eighth for the kernel's pages and sockets. */
    uint64_t process = usable / 4 < PROCESS_BYTES_MIN   ? PROCESS_BYTES_MIN
                       : usable / 4 < PROCESS_BYTES_MAX ? usable / 4
                                                        : PROCESS_BYTES_MAX;
    uint64_t others = for_values + process + usable / 8;
    uint64_t rest = usable > others ? usable - others : 0;

    /* At most half, because a load may take half as much again. */
    return rest < usable / 8 ? usable / 8 : rest < usable / 2 ? rest : usable / 2;
}
