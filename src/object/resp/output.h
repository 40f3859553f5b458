/* A queue of reply bytes. Short pieces are copied; long ones are referenced where they lie. */
#ifndef OC_OBJECT_RESP_OUTPUT_H
#define OC_OBJECT_RESP_OUTPUT_H

#include "base/mem.h"
#include "io/tcp.h"

/* All zero is an empty queue. Appending does not fail; it sets `failed`. */
struct oc_resp_out {
    uint8_t *bytes;
    size_t sent, used, cap;
    struct oc_resp_ref *refs;
    uint32_t refs_sent, refs_used, refs_cap;
    bool failed;  /* out of memory: bytes are missing, so nothing may be sent */
    uint64_t len; /* not sent yet, references included */
};

void oc_resp_out_done(struct oc_resp_out *o);            /* leaves it empty */
uint64_t oc_resp_out_bytes(const struct oc_resp_out *o); /* that it has allocated */
/* Appends all of `from`, of which nothing was sent, and leaves that empty. */
void oc_resp_out_move(struct oc_resp_out *to, struct oc_resp_out *from);
/* Sends what the socket takes. Returns that number of bytes, or OC_E_…. */
int64_t oc_resp_out_send(struct oc_resp_out *o, struct oc_tcp *tcp);

void oc_resp_put_bytes(struct oc_resp_out *o, struct oc_span bytes);
#define oc_resp_put(o, literal) oc_resp_put_bytes(o, OC_SPAN_LIT(literal))
void oc_resp_put_slice(struct oc_resp_out *o, struct oc_slice slice);
/* A line such as ":5", "$5" or "*5". */
void oc_resp_put_number(struct oc_resp_out *o, char type, int64_t number);
void oc_resp_put_bulk(struct oc_resp_out *o, struct oc_span bytes);
void oc_resp_put_null(struct oc_resp_out *o, bool resp3);
/* The header of a map, which is a flat array in RESP2. */
void oc_resp_put_map(struct oc_resp_out *o, bool resp3, unsigned pairs);
/* `text` begins with the error's code, such as "ERR". Unprintable bytes become blanks. */
void oc_resp_put_error(struct oc_resp_out *o, struct oc_span text);

#endif
