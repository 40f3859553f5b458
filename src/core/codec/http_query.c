/* Queries, keys in paths, media types. */
#include "base/parse.h"
#include "core/codec/pb.h"
#include "core/codec/percent.h"
#include "core/codec/http_query.h"

#define SHOWN 64

static int shown(struct oc_span s) {
    return s.len < SHOWN ? (int)s.len : SHOWN;
}

int oc_http_ttl(struct oc_span text, int64_t *ret_s) {
    const int64_t second_ns = 1000000000;
    int64_t ns;
    int r = oc_parse_int64(text, ret_s);

    if (r == OC_E_INVALID && (r = oc_parse_duration(text, &ns)) == OC_OK) {
        if (ns < 0) {
            return OC_E_INVALID;
        }
        *ret_s = ns / second_ns + (ns % second_ns > 0);
    }
    return r;
}

static int take_value(struct oc_http_param *p, struct oc_span value, struct oc_error *err) {
    int r;

    if (p->set) {
        return oc_error_set(err, OC_E_INVALID, "too many values for field \"%s\"", p->name);
    }
    p->set = true;
    if (p->kind == OC_HTTP_STRING) {
        p->text = value;
        return oc_utf8_valid(value)
                   ? OC_OK
                   : oc_error_set(err, OC_E_INVALID, "field \"%s\" is not valid UTF-8", p->name);
    }
    r = (p->kind == OC_HTTP_TTL ? oc_http_ttl : oc_parse_int64)(value, &p->number);
    if (r == OC_OK && p->kind == OC_HTTP_INT32 &&
        (p->number < INT32_MIN || p->number > INT32_MAX)) {
        r = OC_E_RANGE;
    }
    if (r != OC_OK) {
        return oc_error_set(err, OC_E_INVALID, "parsing field \"%s\": \"%.*s\" is %s", p->name,
                            shown(value), value.len > 0 ? (const char *)value.p : "",
                            r == OC_E_RANGE ? "out of range" : "no number");
    }
    return OC_OK;
}

static bool named(const struct oc_http_param *p, struct oc_span name) {
    return oc_span_equal(name, oc_span_str(p->name)) ||
           oc_span_equal(name, oc_span_str(p->json_name));
}

int oc_http_query_read(struct oc_span query, struct oc_http_param *params, unsigned count,
                       uint8_t *room, struct oc_error *err) {
    struct oc_span name, value;

    if (query.len > 0 && memchr(query.p, ';', query.len) != NULL) {
        return oc_error_set(err, OC_E_INVALID, "invalid semicolon separator in query");
    }
    while (oc_query_next(&query, &name, &value)) {
        size_t name_len, value_len;
        uint8_t *at = room + name.len;

        if (oc_percent_decode_url(room, name, OC_PERCENT_QUERY, &name_len) < 0 ||
            oc_percent_decode_url(at, value, OC_PERCENT_QUERY, &value_len) < 0) {
            return oc_error_set(err, OC_E_INVALID, "invalid URL escape in the query");
        }
        for (unsigned i = 0; i < count; i++) {
            if (named(&params[i], oc_span(room, name_len))) {
                int r = take_value(&params[i], oc_span(at, value_len), err);

                if (r < 0) {
                    return r;
                }
                break;
            }
        }
        room = at + value_len;
    }
    return OC_OK;
}

bool oc_http_query_unknown(struct oc_span *query, const struct oc_http_param *params,
                           unsigned count, struct oc_span *ret_name) {
    struct oc_span name, value;

    while (oc_query_next(query, &name, &value)) {
        uint8_t room[SHOWN];
        size_t len = 0;
        bool known = name.len == 0;

        if (name.len <= sizeof room &&
            oc_percent_decode_url(room, name, OC_PERCENT_QUERY, &len) >= 0) {
            for (unsigned i = 0; i < count; i++) {
                known = known || named(&params[i], oc_span(room, len));
            }
        }
        if (!known) {
            *ret_name = name;
            return true;
        }
    }
    return false;
}

int oc_http_key(struct oc_span segment, uint8_t *room, struct oc_span *ret, struct oc_error *err) {
    size_t len;

    if (oc_percent_decode_url(room, segment, OC_PERCENT_PATH, &len) < 0) {
        return oc_error_set(err, OC_E_INVALID, "invalid URL escape in the key");
    }
    if (!oc_utf8_valid(oc_span(room, len))) {
        return oc_error_set(err, OC_E_INVALID, "the key is not valid UTF-8");
    }
    *ret = oc_span(room, len);
    return OC_OK;
}

/* ---- media types ---- */

/* The part in front of the separator, trimmed; *s becomes what is behind it. */
static struct oc_span part(struct oc_span *s, char separator) {
    const uint8_t *at = s->len > 0 ? memchr(s->p, separator, s->len) : NULL;
    size_t n = at == NULL ? s->len : (size_t)(at - s->p);
    struct oc_span first = oc_span_trim(oc_span(s->p, n));

    *s = at == NULL ? OC_SPAN_EMPTY : oc_span(at + 1, s->len - n - 1);
    return first;
}

static bool same_nocase(struct oc_span s, const char *lower) {
    if (s.len != strlen(lower)) {
        return false;
    }
    for (size_t i = 0; i < s.len; i++) {
        char c = s.p[i] >= 'A' && s.p[i] <= 'Z' ? (char)(s.p[i] | 0x20) : (char)s.p[i];

        if (c != lower[i]) {
            return false;
        }
    }
    return true;
}

static bool has_word(struct oc_span s, size_t at, const char *lower) {
    return s.len - at >= strlen(lower) && same_nocase(oc_span(s.p + at, strlen(lower)), lower);
}

bool oc_http_names_expiry(struct oc_span name) {
    for (size_t at = 0; at < name.len; at++) {
        bool word_begins =
            at == 0 || name.p[at] <= 'Z' || name.p[at - 1] < 'a'; /* not "throttle" */

        if (word_begins && (has_word(name, at, "ttl") || has_word(name, at, "expir"))) {
            return true;
        }
    }
    return false;
}

bool oc_http_is_type(struct oc_span field, const char *type) {
    return same_nocase(part(&field, ';'), type);
}

/* RFC 9110, 5.6.2, of printable characters. */
static bool is_token(struct oc_span s) {
    for (size_t i = 0; i < s.len; i++) {
        if (strchr(" \"(),/:;<=>?@[\\]{}", s.p[i]) != NULL) {
            return false;
        }
    }
    return s.len > 0;
}

bool oc_http_type_valid(struct oc_span field) {
    for (size_t i = 0; i < field.len; i++) {
        if (field.p[i] < ' ' || field.p[i] > '~') {
            return false;
        }
    }
    if (oc_span_trim(field).len != field.len) {
        return false;
    }
    struct oc_span subtype = part(&field, ';');
    size_t len = subtype.len;
    struct oc_span type = part(&subtype, '/');

    return is_token(type) && is_token(subtype) && type.len + 1 + subtype.len == len;
}

/* ";q=0", with or without zeros behind it. */
static bool weight_zero(struct oc_span params) {
    while (params.len > 0) {
        struct oc_span p = part(&params, ';');

        if (p.len >= 3 && (p.p[0] | 0x20) == 'q' && p.p[1] == '=') {
            for (size_t i = 2; i < p.len; i++) {
                if (p.p[i] != '0' && p.p[i] != '.') {
                    return false;
                }
            }
            return true;
        }
    }
    return false;
}

bool oc_http_accepts(struct oc_span field, const char *type) {
    while (field.len > 0) {
        struct oc_span range = part(&field, ',');

        if (same_nocase(part(&range, ';'), type)) {
            return !weight_zero(range);
        }
    }
    return false;
}
