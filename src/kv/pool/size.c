/* The default size leaves room for engines, which usually start after their manager. */
#include "kv/pool/size.h"

#include <string.h>
#include <strings.h>

#include "base/minmax.h"
#include "base/parse.h"
#include "io/host/memory.h"

#define MIB           (UINT64_C(1) << 20)
#define DEFAULT_BYTES (UINT64_C(30) << 30)
/* SGLang refuses to start unless 10 GiB stay free beyond its own memory. */
#define ENGINE_BYTES (UINT64_C(24) << 30)

struct oc_kv_host_memory oc_kv_host_memory_read(void) {
    const uint64_t pages = oc_excess(oc_meminfo("HugePages_Free:"), oc_meminfo("HugePages_Rsvd:"));

    return (struct oc_kv_host_memory){.usable = oc_memory_usable(),
                                      .available = oc_memory_available(),
                                      .huge = pages * (oc_meminfo("Hugepagesize:") << 10)};
}

static uint64_t default_bytes(bool huge_pages, struct oc_kv_host_memory memory) {
    uint64_t room = memory.huge;

    if (!huge_pages) {
        room = oc_max(memory.available / 4, oc_excess(memory.available, ENGINE_BYTES));
    }
    return oc_max(MIB, oc_min(DEFAULT_BYTES, room / MIB * MIB));
}

static int parse_share(struct oc_span number, uint64_t whole, uint64_t *ret_bytes) {
    double percent;

    while (number.len > 0 && number.p[number.len - 1] == ' ') {
        number.len--;
    }
    if (oc_parse_double(number, &percent) != 0 || percent <= 0 || percent >= 100) {
        return OC_E_INVALID;
    }
    *ret_bytes = (uint64_t)((double)whole * percent / 100) / MIB * MIB;
    return 0;
}

int oc_kv_pool_size(const char *text, bool huge_pages, struct oc_kv_host_memory memory,
                    uint64_t *ret_bytes, struct oc_error *err) {
    const size_t len = strlen(text);
    uint64_t bytes = 0;
    int r = 0;

    if (strcasecmp(text, "auto") == 0) {
        bytes = default_bytes(huge_pages, memory);
    } else if (len > 0 && text[len - 1] == '%') {
        r = parse_share(oc_span(text, len - 1), memory.usable, &bytes);
    } else {
        r = oc_parse_size(oc_span(text, len), &bytes);
    }
    if (r != 0 || bytes < MIB) {
        return oc_error_set(err, OC_E_INVALID,
                            "--pool-size (ORBITKV_POOL_SIZE): expected at least 1mb, as a size "
                            "such as 30gb or a share below 100%% such as 50%%, or auto, but got "
                            "'%.64s'",
                            text);
    }
    *ret_bytes = bytes;
    return 0;
}
