/* Preloaded, this leaves each outgoing HTTP/2 connection only its last 50 stream ids. */
#include <dlfcn.h>
#include <nghttp2/nghttp2.h>

int nghttp2_session_client_new3(nghttp2_session **session_ptr,
                                const nghttp2_session_callbacks *callbacks, void *user_data,
                                const nghttp2_option *option, nghttp2_mem *mem) {
    __typeof__(&nghttp2_session_client_new3) real = dlsym(RTLD_NEXT, __func__);
    int r = real(session_ptr, callbacks, user_data, option, mem);

    return r != 0 ? r : nghttp2_session_set_next_stream_id(*session_ptr, INT32_MAX - 98);
}
