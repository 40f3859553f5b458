/* The messages of the memberlist protocol, their wrappers, and the boundaries of its streams. Facts
 * about the wire: first byte = type; bodies are msgpack maps keyed by the exact field names.
 *
 * Decoding is in place, without allocation: spans point into the input. Fields may come in any
 * order, unknown ones are skipped, missing ones are zero; a field of the wrong type or out of range
 * is OC_E_INVALID. Encoding gives the bytes that Go's implementation gives. */
#ifndef OC_CORE_CODEC_MEMBERLIST_H
#define OC_CORE_CODEC_MEMBERLIST_H

#include "core/codec/msgpack.h"

enum oc_ml_type {
    OC_ML_PING = 0,
    OC_ML_INDIRECT_PING = 1,
    OC_ML_ACK = 2,
    OC_ML_SUSPECT = 3,
    OC_ML_ALIVE = 4,
    OC_ML_DEAD = 5,
    OC_ML_PUSH_PULL = 6, /* stream: this header, `nodes` OC_ML_NODE_STATE, then raw user state */
    OC_ML_COMPOUND = 7,
    OC_ML_USER = 8, /* packet: raw bytes; stream: this header, then raw bytes */
    OC_ML_COMPRESS = 9,
    OC_ML_ENCRYPT = 10,
    OC_ML_NACK = 11,
    OC_ML_CRC = 12,
    OC_ML_ERR = 13,
    OC_ML_NODE_STATE = 14, /* no type byte on the wire: an element of a push/pull */
    OC_ML_TYPES = 15,
    OC_ML_LABEL = 244,
};

enum oc_ml_state { OC_ML_S_ALIVE = 0, OC_ML_S_SUSPECT = 1, OC_ML_S_DEAD = 2, OC_ML_S_LEFT = 3 };

#define OC_ML_VSN_BYTES  6
#define OC_ML_META_MAX   512
#define OC_ML_ADDR_BYTES 16 /* 4 or 16 on the wire, as the sender has it */

/* What an OCache node speaks: protocol 1 to 5, now 2; no delegate versions. */
#define OC_ML_VSN_OURS "\x01\x05\x02\x00\x00\x00"

/* The fields of all messages; each type uses its own (in parentheses). */
struct oc_ml_msg {
    uint32_t seq_no;            /* ping, indirect ping, ack, nack */
    uint32_t incarnation;       /* suspect, alive, dead, node state */
    struct oc_span node;        /* ping, indirect ping, suspect, alive, dead */
    struct oc_span name;        /* node state */
    struct oc_span from;        /* suspect, dead: who says so */
    struct oc_span addr;        /* alive, node state: 4 or 16 bytes */
    struct oc_span meta;        /* alive, node state */
    struct oc_span vsn;         /* alive, node state: 6 bytes */
    struct oc_span target;      /* indirect ping: address */
    struct oc_span source_addr; /* ping, indirect ping */
    struct oc_span source_node; /* ping, indirect ping */
    struct oc_span payload;     /* ack; push/pull: a field of ours, which memberlist ignores */
    struct oc_span error;       /* err */
    struct oc_span buf;         /* compress */
    uint64_t nodes;             /* push/pull */
    uint64_t user_state_len;    /* push/pull */
    uint64_t user_msg_len;      /* user header on a stream */
    uint16_t port;              /* alive, indirect ping, node state */
    uint16_t source_port;       /* ping, indirect ping */
    uint8_t algo;               /* compress: 0 LZW, 1 snappy block */
    uint8_t state;              /* node state: enum oc_ml_state */
    bool nack;                  /* indirect ping */
    bool join;                  /* push/pull */
};

/* The whole message with its type byte (none for OC_ML_NODE_STATE). Returns its size and writes it
 * only when it fits in cap, so cap 0 asks for the size. `type` is one with a msgpack body. */
size_t oc_ml_encode(enum oc_ml_type type, const struct oc_ml_msg *m, void *dst, size_t cap);

/* The body behind the type byte. *ret_used (may be NULL): the bytes of the body; what is behind it
 * is the caller's business. *ret_cut (may be NULL): the failure was for want of bytes. */
int oc_ml_decode(enum oc_ml_type type, struct oc_span body, struct oc_ml_msg *ret, size_t *ret_used,
                 bool *ret_cut);

/* ---- compound: 07, count, count lengths of 16 bits, the messages ---- */
#define OC_ML_COMPOUND_MAX      255   /* messages */
#define OC_ML_COMPOUND_PART_MAX 65535 /* bytes of one */
#define OC_ML_COMPOUND_HEAD     2

struct oc_ml_compound {
    struct oc_span lengths; /* still to come */
    struct oc_span body;
    uint32_t dropped; /* after the last part: messages whose bytes were missing */
};

/* `body`: behind the type byte. OC_E_INVALID when the lengths themselves are cut. */
int oc_ml_compound_open(struct oc_span body, struct oc_ml_compound *ret);
/* 1 and the next message, or 0 when there is none. */
int oc_ml_compound_next(struct oc_ml_compound *c, struct oc_span *ret);

/* ---- CRC wrapper: 0c, CRC-32/IEEE of the message, the message ---- */
#define OC_ML_CRC_HEAD 5
void oc_ml_crc_put(uint8_t dst[OC_ML_CRC_HEAD], struct oc_span message);
/* *payload loses the wrapper if it has one. OC_E_DATA_LOSS when the sum is wrong. */
int oc_ml_crc_peel(struct oc_span *payload);

/* ---- label: f4, length, bytes; outermost ---- */
#define OC_ML_LABEL_MAX 255
/* *payload loses the label if it has one, else *ret is empty. OC_E_INVALID: empty or cut label. */
int oc_ml_label_peel(struct oc_span *payload, struct oc_span *ret);
/* Writes the header when it fits; its size, which is 0 for an empty label. */
size_t oc_ml_label_put(struct oc_span label, void *dst, size_t cap);

/* ---- where a stream's message ends ----
 * A stream has no frames: one knows that a message is complete only by reading it. The scan keeps
 * its place between calls, so that a large push/pull is not read again for each piece. */
struct oc_ml_scan_limits {
    uint64_t nodes_max;
    uint64_t user_max;  /* bytes of user state or of a user message */
    uint64_t total_max; /* bytes of the whole message */
};

struct oc_ml_scan {
    struct oc_ml_scan_limits limits;
    uint64_t at; /* bytes understood so far */
    uint64_t nodes_left;
    uint64_t user_len;
    uint8_t type; /* enum oc_ml_type; valid once `head` is set */
    bool head;    /* the first body was read */
};

void oc_ml_scan_init(struct oc_ml_scan *s, const struct oc_ml_scan_limits *limits);
/* `so_far`: all bytes of the message received until now. 0: the message is complete and *ret_len
 * long; OC_AGAIN: more are needed; OC_E_INVALID; OC_E_EXHAUSTED: beyond a limit. */
int oc_ml_scan(struct oc_ml_scan *s, struct oc_span so_far, uint64_t *ret_len);

#endif
