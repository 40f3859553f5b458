/* Values are written with printf, which cannot fail: labels and endpoints need no JSON escapes.
 * They are read with jansson. */
#include "core/kv/member/record.h"

#include <arpa/inet.h>
#include <inttypes.h>
#include <jansson.h>
#include <stdarg.h>
#include <stdio.h>

#include "base/check.h"
#include "base/parse.h"

#define FORMAT_VERSION 1
/* The first is for a placement with one replica that has never changed. */
#define PLACEMENT_FIXED_VERSION 1
#define PLACEMENT_VERSION       2

static const char hex_digits[] = "0123456789abcdef";

__attribute__((format(printf, 2, 3))) static void append(struct oc_kv_value *v, const char *fmt,
                                                         ...) {
    size_t room = sizeof v->text - v->len;
    va_list args;

    va_start(args, fmt);
    int len = vsnprintf(v->text + v->len, room, fmt, args);
    va_end(args);
    OC_CHECK(len >= 0 && (size_t)len < room);
    v->len += (size_t)len;
}

static void begin_object(struct oc_kv_value *v, unsigned version, uint64_t features) {
    v->len = 0;
    append(v, "{\"version\":%u,\"features\":%" PRId64, version, (int64_t)features);
}

/* Accepts the versions from 1 to `version`. On success, the caller owns *ret. */
static int load_object(struct oc_span value, json_int_t version, json_t **ret) {
    if (value.len == 0 || value.len > OC_KV_VALUE_MAX) {
        return OC_E_INVALID;
    }
    json_auto_t *root = json_loadb((const char *)value.p, value.len, JSON_REJECT_DUPLICATES, NULL);
    const json_t *found = json_object_get(root, "version");

    if (!json_is_integer(found)) {
        return OC_E_INVALID;
    }
    if (json_integer_value(found) < 1 || json_integer_value(found) > version) {
        return OC_E_UNIMPLEMENTED;
    }
    *ret = OC_TAKE(root);
    return 0;
}

bool oc_kv_endpoint_valid(const char *text) {
    static const uint8_t unspecified[16];
    const char *colon = strrchr(text, ':');
    char ip[OC_KV_ENDPOINT_MAX + 1] = "";
    uint8_t addr[16] = {0};
    uint64_t port;

    if (colon == NULL || strlen(text) > OC_KV_ENDPOINT_MAX) {
        return false;
    }
    struct oc_span digits = oc_span_str(colon + 1);
    if (digits.len > 5 || strspn(colon + 1, "0123456789") != digits.len ||
        oc_parse_uint64(digits, &port) != 0 || port == 0 || port > UINT16_MAX) {
        return false;
    }
    size_t len = (size_t)(colon - text);
    bool v6 = len > 2 && text[0] == '[' && text[len - 1] == ']';

    memcpy(ip, v6 ? text + 1 : text, v6 ? len - 2 : len);
    return inet_pton(v6 ? AF_INET6 : AF_INET, ip, addr) == 1 &&
           memcmp(addr, unspecified, sizeof addr) != 0;
}

static bool parse_incarnation(const char *text, struct oc_kv_uuid *ret) {
    uint8_t bytes[sizeof *ret] = {0};
    size_t len = strlen(text);

    if (len != 2 * sizeof bytes || strspn(text, hex_digits) != len) {
        return false;
    }
    for (size_t i = 0; i < len; i++) {
        bytes[i / 2] = (uint8_t)(bytes[i / 2] * 16 + (strchr(hex_digits, text[i]) - hex_digits));
    }
    return oc_kv_uuid_parse(oc_span(bytes, sizeof bytes), ret);
}

void oc_kv_member_encode(const struct oc_kv_member *member, struct oc_kv_value *ret) {
    begin_object(ret, OC_KV_PEER_VERSION, member->features);
    append(ret, ",\"node_id\":\"%s\",\"epoch\":%" PRIu64, member->node_id, member->epoch);
    append(ret, ",\"key_sha256\":\"%s\"", member->key);
    if (member->http_port != 0) {
        append(ret, ",\"http_port\":%u", member->http_port);
    }
    append(ret, ",\"owner\":{\"endpoint\":\"%s\",\"incarnation\":\"", member->endpoint);
    for (size_t i = 0; i < sizeof member->incarnation.bytes; i++) {
        append(ret, "%02x", member->incarnation.bytes[i]);
    }
    append(ret, "\"}}");
}

static bool is_key_digest(const char *text) {
    return strlen(text) == OC_KV_KEY_DIGITS && strspn(text, hex_digits) == OC_KV_KEY_DIGITS;
}

int oc_kv_member_decode(struct oc_span value, struct oc_kv_member *ret) {
    json_auto_t *root = NULL;
    struct oc_kv_member member = {0};
    const char *node_id, *endpoint, *incarnation, *key = "";
    json_int_t epoch, features = 0;

    if (load_object(value, INT32_MAX, &root) != 0 ||
        json_unpack(root, "{s?I s?s s:s s:I s:{s:s s:s}}", "features", &features, "key_sha256",
                    &key, "node_id", &node_id, "epoch", &epoch, "owner", "endpoint", &endpoint,
                    "incarnation", &incarnation) != 0 ||
        epoch < 1 || !oc_kv_label_valid(node_id) || !oc_kv_endpoint_valid(endpoint) ||
        !parse_incarnation(incarnation, &member.incarnation)) {
        return OC_E_INVALID;
    }
    memcpy(member.node_id, node_id, strlen(node_id) + 1);
    memcpy(member.endpoint, endpoint, strlen(endpoint) + 1);
    member.epoch = (uint64_t)epoch;
    member.features = (uint64_t)features;
    member.http_port = (uint16_t)json_integer_value(json_object_get(root, "http_port"));
    if (json_integer_value(json_object_get(root, "version")) != OC_KV_PEER_VERSION) {
        *ret = member;
        return OC_E_UNIMPLEMENTED;
    }
    if (!is_key_digest(key)) {
        return OC_E_INVALID;
    }
    memcpy(member.key, key, sizeof member.key);
    *ret = member;
    return 0;
}

void oc_kv_format_encode(struct oc_kv_value *ret) {
    begin_object(ret, FORMAT_VERSION, 0);
    append(ret, "}");
}

bool oc_kv_format_supported(struct oc_span value) {
    json_auto_t *root = NULL;

    return load_object(value, FORMAT_VERSION, &root) == 0;
}

static void append_nodes(struct oc_kv_value *v, const struct oc_kv_hosts *hosts) {
    append(v, "\"nodes\":[");
    for (size_t i = 0; i < hosts->count; i++) {
        append(v, "%s\"%s\"", i > 0 ? "," : "", hosts->nodes[i]);
    }
    append(v, "]");
}

static void append_hosts(struct oc_kv_value *v, const struct oc_kv_hosts *hosts) {
    append_nodes(v, hosts);
    append(v, ",\"replicas\":%u,\"since\":%" PRIu64, hosts->replicas, hosts->since);
}

/* Writes the record up to its checksum, and returns that. */
static int64_t begin_placement(const struct oc_kv_placement_record *record,
                               const char *cluster_name, struct oc_kv_value *ret) {
    begin_object(ret, PLACEMENT_VERSION, 0);
    append(ret, ",\"generation\":%" PRIu64 ",", record->generation);
    append_hosts(ret, &record->current);
    if (record->next.count > 0) {
        append(ret, ",\"next\":{");
        append_hosts(ret, &record->next);
        append(ret, "}");
    }
    return (uint32_t)oc_hash_seeded(oc_kv_value_span(ret), oc_hash_key(oc_span_str(cluster_name)));
}

void oc_kv_placement_encode(const struct oc_kv_placement_record *record, const char *cluster_name,
                            struct oc_kv_value *ret) {
    if (record->generation == 0 && record->current.replicas == 1) {
        begin_object(ret, PLACEMENT_FIXED_VERSION, 0);
        append(ret, ",");
        append_nodes(ret, &record->current);
    } else {
        int64_t checksum = begin_placement(record, cluster_name, ret);

        append(ret, ",\"checksum\":%" PRId64, checksum);
    }
    /* The checksum does not cover this field. */
    if (record->goal.count > 0) {
        append(ret, ",\"goal\":{\"nodes\":%zu,\"replicas\":%u}", record->goal.count,
               record->goal.replicas);
    }
    append(ret, "}");
}

/* A missing field is 0. A negative one is above every limit. */
static uint64_t number_of(const json_t *object, const char *key) {
    return (uint64_t)json_integer_value(json_object_get(object, key));
}

static bool read_nodes(const json_t *object, uint64_t replicas, struct oc_kv_hosts *ret) {
    const json_t *list = json_object_get(object, "nodes");
    const char *nodes[OC_KV_HOSTS_MAX];

    for (size_t i = 0; i < OC_KV_HOSTS_MAX; i++) {
        nodes[i] = json_string_value(json_array_get(list, i));
    }
    return oc_kv_hosts_init(ret, nodes, json_array_size(list), replicas, NULL) == 0;
}

static bool read_hosts(const json_t *object, uint64_t generation, struct oc_kv_hosts *ret) {
    bool valid = read_nodes(object, number_of(object, "replicas"), ret);

    ret->since = number_of(object, "since");
    return valid && ret->since <= generation;
}

static bool read_placement(const json_t *root, const char *cluster_name,
                           struct oc_kv_placement_record *r) {
    const json_t *next = json_object_get(root, "next");
    struct oc_kv_value text;

    if (number_of(root, "version") == PLACEMENT_FIXED_VERSION) {
        return read_nodes(root, 1, &r->current);
    }
    r->generation = number_of(root, "generation");
    return r->generation < OC_KV_EPOCH_MAX && read_hosts(root, r->generation, &r->current) &&
           (next == NULL ||
            (read_hosts(next, r->generation, &r->next) && r->next.since > r->current.since)) &&
           number_of(root, "checksum") == (uint64_t)begin_placement(r, cluster_name, &text);
}

/* An impossible goal counts as none. */
static struct oc_kv_placement_size read_goal(const json_t *goal) {
    uint64_t count = number_of(goal, "nodes"), replicas = number_of(goal, "replicas");

    if (count > OC_KV_HOSTS_MAX || replicas == 0 || replicas > count) {
        return (struct oc_kv_placement_size){0};
    }
    return (struct oc_kv_placement_size){count, (unsigned)replicas};
}

bool oc_kv_placement_decode(struct oc_span value, const char *cluster_name,
                            struct oc_kv_placement_record *ret) {
    struct oc_kv_placement_record record = {0};
    json_auto_t *root = NULL;

    if (load_object(value, PLACEMENT_VERSION, &root) != 0 ||
        !read_placement(root, cluster_name, &record)) {
        return false;
    }
    record.goal = read_goal(json_object_get(root, "goal"));
    *ret = record;
    return true;
}

void oc_kv_epoch_encode(uint64_t epoch, struct oc_kv_value *ret) {
    ret->len = 0;
    append(ret, "%" PRIu64, epoch);
}

bool oc_kv_epoch_decode(struct oc_span value, uint64_t *ret) {
    uint64_t epoch;

    if (oc_parse_uint64(value, &epoch) != 0 || epoch >= OC_KV_EPOCH_MAX) {
        return false;
    }
    *ret = epoch;
    return true;
}
