/* Messages are described by one table of fields per type, in the order in which Go emits them
 * (sorted by name); one encoder and one decoder walk it. */
#include "core/codec/memberlist.h"

#include "base/check.h"
#include "core/codec/digest.h"

enum shape { U8, U16, U32, U64, BOOL, STR, BYTES, BYTES_OPT, STR_OPT, U16_OPT };

struct field {
    const char *name;
    enum shape shape;
    size_t offset;
};

#define F(name, shape, member)                                                                     \
    { name, shape, offsetof(struct oc_ml_msg, member) }

static const struct field ping_fields[] = {
    F("Node", STR, node), F("SeqNo", U32, seq_no), F("SourceAddr", BYTES_OPT, source_addr),
    F("SourceNode", STR_OPT, source_node), F("SourcePort", U16_OPT, source_port)};
static const struct field indirect_fields[] = {F("Nack", BOOL, nack),
                                               F("Node", STR, node),
                                               F("Port", U16, port),
                                               F("SeqNo", U32, seq_no),
                                               F("SourceAddr", BYTES_OPT, source_addr),
                                               F("SourceNode", STR_OPT, source_node),
                                               F("SourcePort", U16_OPT, source_port),
                                               F("Target", BYTES, target)};
static const struct field ack_fields[] = {F("Payload", BYTES, payload), F("SeqNo", U32, seq_no)};
static const struct field nack_fields[] = {F("SeqNo", U32, seq_no)};
static const struct field err_fields[] = {F("Error", STR, error)};
static const struct field accuse_fields[] = {
    F("From", STR, from), F("Incarnation", U32, incarnation), F("Node", STR, node)};
static const struct field alive_fields[] = {
    F("Addr", BYTES, addr), F("Incarnation", U32, incarnation),
    F("Meta", BYTES, meta), F("Node", STR, node),
    F("Port", U16, port),   F("Vsn", BYTES, vsn)};
static const struct field push_pull_fields[] = {F("Join", BOOL, join), F("Nodes", U64, nodes),
                                                F("Tag", BYTES_OPT, payload),
                                                F("UserStateLen", U64, user_state_len)};
static const struct field user_fields[] = {F("UserMsgLen", U64, user_msg_len)};
static const struct field compress_fields[] = {F("Algo", U8, algo), F("Buf", BYTES, buf)};
static const struct field node_state_fields[] = {
    F("Addr", BYTES, addr), F("Incarnation", U32, incarnation),
    F("Meta", BYTES, meta), F("Name", STR, name),
    F("Port", U16, port),   F("State", U8, state),
    F("Vsn", BYTES, vsn)};

struct layout {
    const struct field *fields;
    uint32_t count;
};

#define LAYOUT(fields)                                                                             \
    { fields, (uint32_t)OC_ARRAY_LEN(fields) }

static const struct layout layouts[OC_ML_TYPES] = {
    [OC_ML_PING] = LAYOUT(ping_fields),
    [OC_ML_INDIRECT_PING] = LAYOUT(indirect_fields),
    [OC_ML_ACK] = LAYOUT(ack_fields),
    [OC_ML_SUSPECT] = LAYOUT(accuse_fields),
    [OC_ML_ALIVE] = LAYOUT(alive_fields),
    [OC_ML_DEAD] = LAYOUT(accuse_fields),
    [OC_ML_PUSH_PULL] = LAYOUT(push_pull_fields),
    [OC_ML_USER] = LAYOUT(user_fields),
    [OC_ML_COMPRESS] = LAYOUT(compress_fields),
    [OC_ML_NACK] = LAYOUT(nack_fields),
    [OC_ML_ERR] = LAYOUT(err_fields),
    [OC_ML_NODE_STATE] = LAYOUT(node_state_fields),
};

static struct oc_span get_span(const struct oc_ml_msg *m, const struct field *f) {
    struct oc_span s;

    memcpy(&s, (const uint8_t *)m + f->offset, sizeof s);
    return s;
}

static uint64_t get_number(const struct oc_ml_msg *m, const struct field *f) {
    const uint8_t *p = (const uint8_t *)m + f->offset;

    switch (f->shape) {
    case U8:
        return *p;
    case U16:
    case U16_OPT:
        return oc_load16(p);
    case U32:
        return oc_load32(p);
    case U64:
        return oc_load64(p);
    default: {
        bool b;

        memcpy(&b, p, sizeof b);
        return b ? 1 : 0;
    }
    }
}

static bool left_out(const struct oc_ml_msg *m, const struct field *f) {
    switch (f->shape) {
    case BYTES_OPT:
    case STR_OPT:
        return get_span(m, f).len == 0;
    case U16_OPT:
        return get_number(m, f) == 0;
    default:
        return false;
    }
}

static void put_field(struct oc_mp_writer *w, const struct oc_ml_msg *m, const struct field *f) {
    oc_mp_put_raw(w, oc_span_str(f->name));
    switch (f->shape) {
    case BYTES:
    case BYTES_OPT:
        if (get_span(m, f).len == 0) {
            oc_mp_put_nil(w); /* as Go writes a nil slice */
            break;
        }
        oc_mp_put_raw(w, get_span(m, f));
        break;
    case STR:
    case STR_OPT:
        oc_mp_put_raw(w, get_span(m, f));
        break;
    case BOOL:
        oc_mp_put_bool(w, get_number(m, f) != 0);
        break;
    default:
        oc_mp_put_uint(w, get_number(m, f));
        break;
    }
}

size_t oc_ml_encode(enum oc_ml_type type, const struct oc_ml_msg *m, void *dst, size_t cap) {
    struct oc_mp_writer w = oc_mp_writer(dst, cap);
    const struct layout *l = &layouts[type];
    uint32_t count = 0;

    OC_CHECK(type < OC_ML_TYPES && l->fields != NULL);
    if (type != OC_ML_NODE_STATE) {
        uint8_t b = (uint8_t)type;

        oc_mp_put_bytes(&w, &b, 1);
    }
    for (uint32_t i = 0; i < l->count; i++) {
        count += left_out(m, &l->fields[i]) ? 0 : 1;
    }
    oc_mp_put_map(&w, count);
    for (uint32_t i = 0; i < l->count; i++) {
        if (!left_out(m, &l->fields[i])) {
            put_field(&w, m, &l->fields[i]);
        }
    }
    return w.need;
}

static bool set_number(struct oc_ml_msg *m, const struct field *f, uint64_t v) {
    uint8_t *p = (uint8_t *)m + f->offset;

    switch (f->shape) {
    case U8:
        *p = (uint8_t)v;
        return v <= UINT8_MAX;
    case U16:
    case U16_OPT:
        oc_store16(p, (uint16_t)v);
        return v <= UINT16_MAX;
    case U32:
        oc_store32(p, (uint32_t)v);
        return v <= UINT32_MAX;
    case U64: /* Go's int: never negative here */
        oc_store64(p, v);
        return v <= INT64_MAX;
    default:
        return false;
    }
}

static bool set_field(struct oc_ml_msg *m, const struct field *f, const struct oc_mp_value *v) {
    bool bytes = f->shape == BYTES || f->shape == BYTES_OPT;
    bool text = f->shape == STR || f->shape == STR_OPT;

    switch (v->kind) {
    case OC_MP_NIL: /* zero, whatever the field */
        return true;
    case OC_MP_BIN:
    case OC_MP_RAW:
        if (!bytes && !(text && v->kind == OC_MP_RAW)) {
            return false;
        }
        memcpy((uint8_t *)m + f->offset, &v->bytes, sizeof v->bytes);
        return true;
    case OC_MP_BOOL:
        if (f->shape != BOOL) {
            return false;
        }
        memcpy((uint8_t *)m + f->offset, &v->boolean, sizeof v->boolean);
        return true;
    case OC_MP_UINT:
        return set_number(m, f, v->number);
    default:
        return false;
    }
}

static const struct field *find_field(const struct layout *l, struct oc_span name) {
    for (uint32_t i = 0; i < l->count; i++) {
        if (oc_span_equal(oc_span_str(l->fields[i].name), name)) {
            return &l->fields[i];
        }
    }
    return NULL;
}

/* One pair of the map. */
static int read_pair(struct oc_mp_reader *r, const struct layout *l, struct oc_ml_msg *m) {
    struct oc_mp_value v;
    int n = oc_mp_next(r, &v);

    if (n <= 0) {
        r->cut = r->cut || n == 0;
        return OC_E_INVALID;
    }
    if (v.kind != OC_MP_RAW) {
        return OC_E_INVALID;
    }
    const struct field *f = find_field(l, v.bytes);

    if (f == NULL) {
        return oc_mp_skip(r);
    }
    n = oc_mp_next(r, &v);
    if (n <= 0) {
        r->cut = r->cut || n == 0;
        return OC_E_INVALID;
    }
    return set_field(m, f, &v) ? OC_OK : OC_E_INVALID;
}

int oc_ml_decode(enum oc_ml_type type, struct oc_span body, struct oc_ml_msg *ret, size_t *ret_used,
                 bool *ret_cut) {
    struct oc_mp_reader r = oc_mp_reader(body);
    const struct layout *l = &layouts[type];
    struct oc_ml_msg m = {0};
    struct oc_mp_value head;

    OC_CHECK(type < OC_ML_TYPES && l->fields != NULL);
    if (ret_cut != NULL) {
        *ret_cut = false;
    }
    int n = oc_mp_next(&r, &head);
    int result = n == 1 && head.kind == OC_MP_MAP ? OC_OK : OC_E_INVALID;

    r.cut = r.cut || n == 0;
    for (uint32_t i = 0; result == OC_OK && i < head.count; i++) {
        result = read_pair(&r, l, &m);
    }
    if (result != OC_OK) {
        if (ret_cut != NULL) {
            *ret_cut = r.cut;
        }
        return result;
    }
    if (ret_used != NULL) {
        *ret_used = (size_t)(r.p - body.p);
    }
    *ret = m;
    return OC_OK;
}

static uint16_t load_be16(const uint8_t *p) {
    return (uint16_t)(p[0] << 8 | p[1]);
}

static uint32_t load_be32(const uint8_t *p) {
    return (uint32_t)load_be16(p) << 16 | load_be16(p + 2);
}

int oc_ml_compound_open(struct oc_span body, struct oc_ml_compound *ret) {
    if (body.len < 1 || body.len - 1 < 2 * (size_t)body.p[0]) {
        return OC_E_INVALID;
    }
    size_t lengths = 2 * (size_t)body.p[0];

    *ret = (struct oc_ml_compound){
        .lengths = oc_span(body.p + 1, lengths),
        .body = oc_span(body.p + 1 + lengths, body.len - 1 - lengths),
    };
    return OC_OK;
}

int oc_ml_compound_next(struct oc_ml_compound *c, struct oc_span *ret) {
    if (c->lengths.len == 0) {
        return 0;
    }
    size_t len = load_be16(c->lengths.p);

    if (len > c->body.len) {
        c->dropped = (uint32_t)(c->lengths.len / 2);
        c->lengths.len = 0;
        return 0;
    }
    *ret = oc_span(c->body.p, len);
    c->body = oc_span(c->body.p + len, c->body.len - len);
    c->lengths = oc_span(c->lengths.p + 2, c->lengths.len - 2);
    return 1;
}

void oc_ml_crc_put(uint8_t dst[OC_ML_CRC_HEAD], struct oc_span message) {
    uint32_t crc = __builtin_bswap32(oc_crc32_ieee(message));

    dst[0] = OC_ML_CRC;
    memcpy(dst + 1, &crc, sizeof crc);
}

int oc_ml_crc_peel(struct oc_span *payload) {
    if (payload->len < OC_ML_CRC_HEAD || payload->p[0] != OC_ML_CRC) {
        return OC_OK;
    }
    struct oc_span message = oc_span(payload->p + OC_ML_CRC_HEAD, payload->len - OC_ML_CRC_HEAD);

    if (load_be32(payload->p + 1) != oc_crc32_ieee(message)) {
        return OC_E_DATA_LOSS;
    }
    *payload = message;
    return OC_OK;
}

int oc_ml_label_peel(struct oc_span *payload, struct oc_span *ret) {
    *ret = OC_SPAN_EMPTY;
    if (payload->len == 0 || payload->p[0] != OC_ML_LABEL) {
        return OC_OK;
    }
    if (payload->len < 2 || payload->p[1] == 0 || payload->len - 2 < payload->p[1]) {
        return OC_E_INVALID;
    }
    size_t len = payload->p[1];

    *ret = oc_span(payload->p + 2, len);
    *payload = oc_span(payload->p + 2 + len, payload->len - 2 - len);
    return OC_OK;
}

size_t oc_ml_label_put(struct oc_span label, void *dst, size_t cap) {
    uint8_t *p = dst;

    OC_CHECK(label.len <= OC_ML_LABEL_MAX);
    if (label.len == 0) {
        return 0;
    }
    if (label.len + 2 <= cap) {
        p[0] = OC_ML_LABEL;
        p[1] = (uint8_t)label.len;
        memcpy(p + 2, label.p, label.len);
    }
    return label.len + 2;
}
