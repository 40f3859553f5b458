/* The topology as JSON (protojson with every member present), from the bytes that gRPC clients get.
 */
#include "core/codec/json.h"
#include "core/codec/pb.h"
#include "object/http/http_api.h"

#define TEXT_MAX ((size_t)256 << 20) /* far more than any ring takes */

static void node(struct oc_json *t, struct oc_span message) {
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
    oc_json_string(t, "{\"id\":", texts[1]);
    oc_json_string(t, ",\"address\":", texts[2]);
    oc_json_put(t, ",\"status\":\"");
    oc_json_put(t, names[numbers[3] < OC_ARRAY_LEN(names) ? numbers[3] : 3]);
    oc_json_number(t, "\",\"joinedAt\":\"", numbers[4]);
    oc_json_string(t, "\",\"weight\":0,\"listenAddress\":", texts[6]);
    oc_json_put(t, "}");
}

static void tokens(struct oc_json *t, struct oc_span message) {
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
    oc_json_string(t, "{\"nodeId\":", id);
    oc_json_put(t, ",\"tokens\":[");
    for (struct oc_pb_reader p = oc_pb_reader(packed); oc_pb_next_varint(&p, &v) == 1;) {
        oc_json_number(t, first ? "" : ",", v);
        first = false;
    }
    oc_json_put(t, "]}");
}

static void ring_config(struct oc_json *t, struct oc_span message) {
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_pb_field f;
    uint64_t factor = 0;
    bool first = true;

    while (oc_pb_next(&r, &f) == 1) {
        factor = f.number == 1 ? f.value : factor;
    }
    oc_json_number(t, "{\"replicationFactor\":", factor);
    oc_json_put(t, ",\"nodeTokens\":[");
    r = oc_pb_reader(message);
    while (oc_pb_next(&r, &f) == 1) {
        if (f.number == 2) {
            oc_json_put(t, first ? "" : ",");
            first = false;
            tokens(t, f.bytes);
        }
    }
    oc_json_put(t, "]}");
}

static void topology(struct oc_json *t, struct oc_span message) {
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
    oc_json_number(t, "{\"topology\":{\"epoch\":\"", epoch);
    oc_json_put(t, "\",\"nodes\":[");
    r = oc_pb_reader(message);
    while (oc_pb_next(&r, &f) == 1) {
        if (f.number == 2) {
            oc_json_put(t, first ? "" : ",");
            first = false;
            node(t, f.bytes);
        }
    }
    oc_json_put(t, "],\"ringConfig\":");
    if (has_config) {
        ring_config(t, config);
    } else {
        oc_json_put(t, "null");
    }
    oc_json_put(t, "},\"error\":\"\"}");
}

struct oc_svc_line *oc_svc_topology_line(struct oc_span message) {
    struct oc_json t = {0};

    oc_buf_init(&t.buf, TEXT_MAX);
    topology(&t, message);
    struct oc_svc_line *line = t.r == 0 ? oc_svc_line_new(t.buf.len) : NULL;
    if (line != NULL) {
        memcpy(line->bytes, t.buf.data, t.buf.len);
        line->len = t.buf.len;
    }
    oc_buf_done(&t.buf);
    return line;
}
