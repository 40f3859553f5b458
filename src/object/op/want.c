/* Range and conditional requests (RFC 9110, sections 13 and 14) on the object's version: every
 * version is given once, so it is a strong entity tag. */
#include <stdio.h>
#include <strings.h>
#include <time.h>

#include "base/check.h"
#include "core/seglog/hlc.h"
#include "object/op/rules.h"
#include "object/op/want.h"

static const char hex[] = "0123456789abcdef";

void oc_svc_tag_write(char dst[OC_SVC_TAG_BYTES + 1], uint64_t version) {
    dst[0] = '"';
    for (unsigned i = 0; i < 16; i++) {
        dst[1 + i] = hex[version >> (60 - 4 * i) & 15];
    }
    dst[17] = '"';
    dst[18] = '\0';
}

bool oc_svc_tag_read(struct oc_span s, uint64_t *ret) {
    uint64_t v = 0;

    if (s.len != OC_SVC_TAG_BYTES || s.p[0] != '"' || s.p[17] != '"') {
        return false;
    }
    for (unsigned i = 1; i <= 16; i++) {
        const char *digit = s.p[i] == 0 ? NULL : strchr(hex, s.p[i]);

        if (digit == NULL) {
            return false;
        }
        v = v << 4 | (uint64_t)(digit - hex);
    }
    *ret = v;
    return true;
}

/* ---- the fields ---- */

/* Digits off the front. False: there are none, or more than 64 bits hold (then *ret is the most).
 */
static bool number(struct oc_span *s, uint64_t *ret, bool *ret_too_much) {
    uint64_t v = 0;
    size_t n = 0;

    *ret_too_much = false;
    while (n < s->len && s->p[n] >= '0' && s->p[n] <= '9') {
        uint64_t digit = (uint64_t)(s->p[n] - '0');

        if (v > (UINT64_MAX - digit) / 10) {
            *ret_too_much = true;
        }
        v = *ret_too_much ? UINT64_MAX : v * 10 + digit;
        n++;
    }
    s->p += n;
    s->len -= n;
    *ret = v;
    return n > 0;
}

static void read_range(struct oc_svc_want *want, struct oc_span s) {
    static const char unit[] = "bytes="; /* in any case (RFC 9110, 14.1) */
    bool much;

    if (s.len < sizeof unit - 1 || strncasecmp((const char *)s.p, unit, sizeof unit - 1) != 0) {
        return;
    }
    s = oc_span_trim(oc_span(s.p + sizeof unit - 1, s.len - (sizeof unit - 1)));
    uint64_t first, last = UINT64_MAX;
    bool has_first = number(&s, &first, &much);
    if (s.len == 0 || s.p[0] != '-') {
        return;
    }
    s.p++;
    s.len--;
    bool has_last = number(&s, &last, &much);
    if (s.len > 0 || (!has_first && !has_last) || (has_first && has_last && last < first)) {
        return; /* several ranges, or none that makes sense */
    }
    want->kind = has_first ? OC_SVC_WANT_FROM : OC_SVC_WANT_SUFFIX;
    want->first = has_first ? first : last;
    want->last = has_first && has_last ? last : UINT64_MAX;
}

static bool is_star(struct oc_span s) {
    return oc_span_equal(oc_span_trim(s), OC_SPAN_LIT("*"));
}

/* Returns how many versions a list of tags names. In a `weak` comparison, W/ in front of a tag
 * makes no difference. Tags that are not ours, and ours beyond the eighth, match nothing. */
static unsigned read_tags(struct oc_span s, bool weak, uint64_t ret[OC_SVC_WANT_TAGS]) {
    unsigned count = 0;

    while (s.len > 0 && count < OC_SVC_WANT_TAGS) {
        const uint8_t *comma = memchr(s.p, ',', s.len);
        size_t n = comma == NULL ? s.len : (size_t)(comma - s.p);
        struct oc_span tag = oc_span_trim(oc_span(s.p, n));

        if (weak && tag.len > 2 && tag.p[0] == 'W' && tag.p[1] == '/') {
            tag.p += 2;
            tag.len -= 2;
        }
        count += oc_svc_tag_read(tag, &ret[count]);
        s = comma == NULL ? OC_SPAN_EMPTY : oc_span(comma + 1, s.len - n - 1);
    }
    return count;
}

/* In `form`, each of d, y, h, m and s is a digit, and bbb is the month. tm_year is as written. */
static bool match_date(struct oc_span s, const char *form, struct tm *ret) {
    static const char months[] = "JanFebMarAprMayJunJulAugSepOctNovDec", digits[] = "dyhms";
    int *const numbers[] = {&ret->tm_mday, &ret->tm_year, &ret->tm_hour, &ret->tm_min,
                            &ret->tm_sec};

    *ret = (struct tm){0};
    if (s.len != strlen(form)) {
        return false;
    }
    for (size_t i = 0; i < s.len; i++) {
        const char *digit = strchr(digits, form[i]);

        if (form[i] == 'b') {
            while (ret->tm_mon < 12 && memcmp(months + 3 * ret->tm_mon, s.p + i, 3) != 0) {
                ret->tm_mon++;
            }
            i += 2;
        } else if (digit != NULL && s.p[i] >= '0' && s.p[i] <= '9') {
            *numbers[digit - digits] = *numbers[digit - digits] * 10 + (s.p[i] - '0');
        } else if (digit != NULL || s.p[i] != (uint8_t)form[i]) {
            return false;
        }
    }
    return ret->tm_mon < 12 && ret->tm_mday >= 1 && ret->tm_mday <= 31 && ret->tm_hour < 24 &&
           ret->tm_min < 60 && ret->tm_sec <= 60;
}

/* The three formats of RFC 9110, 5.6.7. False: it is none of them. */
static bool read_date(struct oc_span s, uint64_t now_s, int64_t *ret) {
    static const char *const forms[] = {", dd bbb yyyy hh:mm:ss GMT", ", dd-bbb-yy hh:mm:ss GMT",
                                        " bbb dd hh:mm:ss yyyy", " bbb  d hh:mm:ss yyyy"};
    const uint64_t year_s = 31556952;
    struct tm tm;

    while (s.len > 0 && s.p[0] != ',' && s.p[0] != ' ') { /* the day of the week */
        s = oc_span(s.p + 1, s.len - 1);
    }
    for (size_t i = 0; i < OC_ARRAY_LEN(forms); i++) {
        if (!match_date(s, forms[i], &tm)) {
            continue;
        }
        if (strstr(forms[i], "yyyy") == NULL) { /* at most 50 years ahead */
            int latest = 1970 + (int)(now_s / year_s) + 50;

            tm.tm_year = latest - (latest - tm.tm_year) % 100;
        }
        tm.tm_year -= 1900;
        *ret = (int64_t)timegm(&tm);
        return true;
    }
    return false;
}

void oc_svc_want_fields(struct oc_svc_want *want, struct oc_span range, struct oc_span if_range,
                        struct oc_span if_none_match) {
    if (range.len > 0 && !want->head) { /* Range has a meaning for GET only */
        read_range(want, oc_span_trim(range));
    }
    if (if_range.len > 0) {
        /* A date, a weak tag or a foreign one is no version of ours: the whole value. */
        want->if_range = true;
        if (!oc_svc_tag_read(oc_span_trim(if_range), &want->if_range_version)) {
            want->if_range_version = 0; /* never given */
        }
    }
    if (if_none_match.len > 0) {
        want->none_any = is_star(if_none_match);
        want->nones = read_tags(if_none_match, true, want->none);
    }
}

void oc_svc_want_preconditions(struct oc_svc_want *want, struct oc_span if_match,
                               struct oc_span if_unmodified_since, uint64_t now_s) {
    if (if_match.len > 0) { /* then the date is ignored (RFC 9110, 13.1.4) */
        want->if_match = !is_star(if_match);
        want->matches = read_tags(if_match, false, want->match);
    } else if (read_date(oc_span_trim(if_unmodified_since), now_s, &want->unmodified_since_s)) {
        /* A version may be ahead of the clock, but nothing was modified in the future. */
        want->if_unmodified = want->unmodified_since_s < (int64_t)now_s;
    }
}

/* ---- the plan ---- */

bool oc_svc_want_holds(const struct oc_svc_want *want, uint64_t version) {
    if (want->if_unmodified) {
        return version == 0 || (int64_t)oc_hlc_wall_s(version) <= want->unmodified_since_s;
    }
    bool match = !want->if_match;
    for (unsigned i = 0; i < want->matches; i++) {
        match = match || (version != 0 && want->match[i] == version);
    }
    return match;
}

static bool has_it(const struct oc_svc_want *want, uint64_t version) {
    bool match = want->none_any;

    for (unsigned i = 0; i < want->nones; i++) {
        match = match || want->none[i] == version;
    }
    return match;
}

int oc_svc_want_plan(const struct oc_svc_want *want, uint64_t version, uint64_t len,
                     uint64_t *ret_begin, uint64_t *ret_end) {
    *ret_begin = 0;
    *ret_end = len;
    if (!oc_svc_want_holds(want, version)) {
        *ret_end = 0;
        return 412;
    }
    if (want->kind == OC_SVC_WANT_CALL) {
        oc_svc_range(want->start, want->end, len, ret_begin, ret_end);
        return 200;
    }
    if (has_it(want, version)) {
        *ret_end = 0;
        return 304;
    }
    if (want->kind == OC_SVC_WANT_WHOLE || (want->if_range && want->if_range_version != version)) {
        return 200;
    }
    if (want->kind == OC_SVC_WANT_SUFFIX) {
        *ret_begin = want->first < len ? len - want->first : 0;
    } else {
        *ret_begin = want->first;
        *ret_end = want->last < len ? want->last + 1 : len;
    }
    if (*ret_begin >= *ret_end) {
        *ret_begin = *ret_end = 0;
        return 416;
    }
    return 206;
}

void oc_svc_want_range(const struct oc_svc_want *want, uint64_t version, uint64_t len,
                       uint64_t *ret_begin, uint64_t *ret_end) {
    (void)oc_svc_want_plan(want, version, len, ret_begin, ret_end); /* the front end asks again */
    if (want->head) {
        *ret_end = *ret_begin;
    }
}
