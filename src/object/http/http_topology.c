/* The topology as JSON (protojson with every member present), from the bytes that gRPC clients get:
 * first measured, then written. */
#include <inttypes.h>
#include <stdio.h>

#include "core/codec/pb.h"
#include "object/http/http_api.h"

/* dst NULL: only measured. */
struct text {
    uint8_t *dst;
    size_t len;
};

static void put(struct text *t, const char *s) {
    size_t n = strlen(s);

    if (t->dst != NULL) {
        memcpy(t->dst + t->len, s, n);
    }
    t->len += n;
}

static void put_number(struct text *t, uint64_t v) {
    char digits[24];

    (void)snprintf(digits, sizeof digits, "%" PRIu64, v);
    put(t, digits);
}

static void put_string(struct text *t, struct oc_span s) {
    uint8_t piece[6 * 64];

    put(t, "\"");
    while (s.len > 0) {
        size_t n = s.len < 64 ? s.len : 64;
        size_t k = oc_svc_json_text(piece, oc_span(s.p, n));

        if (t->dst != NULL) {
            memcpy(t->dst + t->len, piece, k);
        }
        t->len += k;
        s = oc_span(s.p + n, s.len - n);
    }
    put(t, "\"");
}

static void node(struct text *t, struct oc_span message) {
    static const char *const names[] = {"NODE_STATUS_ACTIVE", "NODE_STATUS_JOINING",
                                        "NODE_STATUS_LEAVING", "NODE_STATUS_DOWN"};
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_span texts[7] = {{0}};
    uint64_t numbers[7] = {0};
    struct oc_pb_field f;

    while (oc_pb_next(&r, &f) == 1) {
        if (f.number < 7) {
            texts[f.number] = f.bytes;
            numbers[f.number] = f.value;
        }
    }
    put(t, "{\"id\":");
    put_string(t, texts[1]);
    put(t, ",\"address\":");
    put_string(t, texts[2]);
    put(t, ",\"status\":\"");
    put(t, names[numbers[3] < OC_ARRAY_LEN(names) ? numbers[3] : 3]);
    put(t, "\",\"joinedAt\":\"");
    put_number(t, numbers[4]);
    put(t, "\",\"weight\":0,\"listenAddress\":");
    put_string(t, texts[6]);
    put(t, "}");
}

static void tokens(struct text *t, struct oc_span message) {
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_span id = OC_SPAN_EMPTY, packed = OC_SPAN_EMPTY;
    struct oc_pb_field f;
    uint64_t v;
    bool first = true;

    while (oc_pb_next(&r, &f) == 1) {
        if (f.number == 1) {
            id = f.bytes;
        } else if (f.number == 2) {
            packed = f.bytes;
        }
    }
    put(t, "{\"nodeId\":");
    put_string(t, id);
    put(t, ",\"tokens\":[");
    for (struct oc_pb_reader p = oc_pb_reader(packed); oc_pb_next_varint(&p, &v) == 1;) {
        put(t, first ? "" : ",");
        put_number(t, v);
        first = false;
    }
    put(t, "]}");
}

static void ring_config(struct text *t, struct oc_span message) {
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_pb_field f;
    uint64_t factor = 0;
    bool first = true;

    while (oc_pb_next(&r, &f) == 1) {
        factor = f.number == 1 ? f.value : factor;
    }
    put(t, "{\"replicationFactor\":");
    put_number(t, factor);
    put(t, ",\"nodeTokens\":[");
    r = oc_pb_reader(message);
    while (oc_pb_next(&r, &f) == 1) {
        if (f.number == 2) {
            put(t, first ? "" : ",");
            first = false;
            tokens(t, f.bytes);
        }
    }
    put(t, "]}");
}

static void topology(struct text *t, struct oc_span message) {
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_span config = OC_SPAN_EMPTY;
    bool has_config = false, first = true;
    struct oc_pb_field f;
    uint64_t epoch = 0;

    while (oc_pb_next(&r, &f) == 1) {
        if (f.number == 1) {
            epoch = f.value;
        } else if (f.number == 3) {
            config = f.bytes;
            has_config = true;
        }
    }
    put(t, "{\"topology\":{\"epoch\":\"");
    put_number(t, epoch);
    put(t, "\",\"nodes\":[");
    r = oc_pb_reader(message);
    while (oc_pb_next(&r, &f) == 1) {
        if (f.number == 2) {
            put(t, first ? "" : ",");
            first = false;
            node(t, f.bytes);
        }
    }
    put(t, "],\"ringConfig\":");
    if (has_config) {
        ring_config(t, config);
    } else {
        put(t, "null");
    }
    put(t, "},\"error\":\"\"}");
}

struct oc_svc_line *oc_svc_topology_line(struct oc_span message) {
    struct text t = {0};

    topology(&t, message);
    struct oc_svc_line *line = oc_svc_line_new(t.len);
    if (line != NULL) {
        t = (struct text){.dst = line->bytes};
        topology(&t, message);
        line->len = t.len;
    }
    return line;
}
