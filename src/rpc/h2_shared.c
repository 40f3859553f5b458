/* Options that only some versions of nghttp2 have. The references are weak, because the library at
 * run time may be older or newer than the headers, and distributions backport these functions. */
#include "rpc/h2_shared.h"

#include <stddef.h>
#include <stdint.h>

/* NOLINTBEGIN(readability-redundant-declaration) */
/* Since 1.57. */
__attribute__((weak)) void
nghttp2_option_set_stream_reset_rate_limit(nghttp2_option *option, uint64_t burst, uint64_t rate);
/* Since 1.67. */
__attribute__((weak)) void nghttp2_option_set_glitch_rate_limit(nghttp2_option *option,
                                                                uint64_t burst, uint64_t rate);
/* NOLINTEND(readability-redundant-declaration) */

void h2_disable_rate_limits(nghttp2_option *option) {
    if (nghttp2_option_set_stream_reset_rate_limit != NULL) {
        nghttp2_option_set_stream_reset_rate_limit(option, UINT32_MAX, UINT32_MAX);
    }
    if (nghttp2_option_set_glitch_rate_limit != NULL) {
        nghttp2_option_set_glitch_rate_limit(option, UINT32_MAX, UINT32_MAX);
    }
}
