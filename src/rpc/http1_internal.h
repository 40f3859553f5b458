/* What http1.c (input) and http1_send.c (output) share. */
#ifndef OC_RPC_HTTP1_INTERNAL_H
#define OC_RPC_HTTP1_INTERNAL_H

#include <llhttp.h>

#include "rpc/server_internal.h"

#define H1_URL_BYTES   8192u
#define H1_OUT_HIGH    (32u << 10) /* queued replies: stop parsing */
#define H1_OUT_MAX     (64u << 20) /* one reply's bound */
#define H1_PENDING_MAX (1u << 20)  /* unparsed bytes kept while stopped */
#define H1_PENDING_OFF (64u << 10) /* ... beyond these nothing more is read */
#define H1_KEEP_BYTES  4096u       /* buffers up to this stay with an idle connection */
#define H1_NAME_BYTES  32u
#define H1_VALUE_BYTES 32u

struct http1 {
    struct server_conn *conn;
    llhttp_t parser;
    struct oc_buf url;
    struct oc_buf fields; /* "\nname:value" of each, names in lower case */
    size_t head_bytes;
    uint64_t body_bytes, extension_bytes;
    uint64_t body_len; /* UINT64_MAX: chunked */
    uint64_t head_done_ns;
    unsigned hosts;
    char name[H1_NAME_BYTES], value[H1_VALUE_BYTES]; /* of the header being read; cut */
    size_t name_len, value_len;                      /* not cut */
    const char *input, *input_end;                   /* what is being parsed */
    const char *field_end; /* behind the last byte of the name or value read; `input` when before */
    bool field_cut;        /* ... which was at the end of the input: it may go on in the next */
    bool goes_on;          /* that was so at the end of the one before */
    bool line_ended;       /* a line feed came between the name and its value */
    bool value_begun;      /* the colon is in `fields` */
    bool in_message, head_done, expect, expect_unknown, continued, close, draining, failed, paused;
    int refused;          /* the request is not authorized: why */
    bool reading;         /* what the transport was told */
    bool is_call;         /* the message is one; `call` is NULL when it was answered */
    bool input_over;      /* the peer sends no more */
    bool chunked;         /* the response of `call` */
    struct oc_call *call; /* being served; its request's head is in url and fields */
    struct oc_buf out;
    size_t out_sent;
    struct oc_buf pending;
    size_t pending_at; /* parsed up to here */
};

/* http1.c: parse on behind a pause. */
void http1_unpause(struct http1 *h1);
/* http1_send.c: the call is over, or is to be dropped. */
void http1_call_done(struct http1 *h1, bool clean);

#endif
