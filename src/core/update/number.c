/* The text of counters. */
#include "core/update/number.h"

#include <errno.h>
#include <locale.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/check.h"

bool oc_number_parse_integer(struct oc_span text, int64_t *ret) {
    bool negative = text.len > 0 && text.p[0] == '-';
    int64_t value = 0; /* counted downwards, which reaches INT64_MIN */

    if (text.len == (size_t)negative || (text.p[negative] == '0' && text.len > 1)) {
        return false;
    }
    for (size_t i = negative; i < text.len; i++) {
        if (text.p[i] < '0' || text.p[i] > '9' || __builtin_mul_overflow(value, 10, &value) ||
            __builtin_sub_overflow(value, text.p[i] - '0', &value)) {
            return false;
        }
    }
    if (!negative && value == INT64_MIN) {
        return false;
    }
    *ret = negative ? value : -value;
    return true;
}

/* ---- floating point, with a dot in the locale of any program that embeds a node ---- */

static locale_t enter_c_locale(void) {
    locale_t c = newlocale(LC_ALL_MASK, "C", (locale_t)0);

    OC_CHECK(c != (locale_t)0); /* this one needs no memory */
    return uselocale(c);
}

static void leave_c_locale(locale_t before) {
    freelocale(uselocale(before));
}

bool oc_number_parse_float(struct oc_span text, long double *ret) {
    char copy[OC_FLOAT_BYTES], *end;

    if (text.len == 0 || text.len >= sizeof copy || text.p[0] <= ' ') {
        return false;
    }
    memcpy(copy, text.p, text.len);
    copy[text.len] = '\0';
    locale_t before = enter_c_locale();

    errno = 0;
    *ret = strtold(copy, &end);
    bool lost = errno == ERANGE && (isinf(*ret) || fpclassify(*ret) == FP_ZERO);

    leave_c_locale(before);
    return end == copy + text.len && !lost && !isnan(*ret);
}

struct oc_span oc_number_format_float(long double number, uint8_t dst[OC_FLOAT_BYTES]) {
    locale_t before = enter_c_locale();
    int len = snprintf((char *)dst, OC_FLOAT_BYTES, "%.17Lf", number);

    leave_c_locale(before);
    OC_CHECK(len > 0 && len < (int)OC_FLOAT_BYTES);
    while (dst[len - 1] == '0') {
        len--;
    }
    struct oc_span text = oc_span(dst, (size_t)len - (dst[len - 1] == '.'));

    return oc_span_equal(text, OC_SPAN_LIT("-0")) ? oc_span(dst + 1, 1) : text;
}
