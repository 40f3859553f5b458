/* The effective options as YAML: only the few forms that every reader of YAML takes the same way.
 * Texts stand in double quotes always, because what a bare word means depends on the reader. */
#include <string.h>

#include "base/opt_int.h"
#include "base/utf8.h"

/* What YAML does not let stand in a text as it is, and what could be taken for the end of a line.
 */
static bool must_escape(uint32_t c) {
    return c < 0x20 || (c >= 0x7f && c < 0xa0) || c == 0x2028 || c == 0x2029 || c == 0xfeff ||
           c == 0xfffe || c == 0xffff;
}

static int quote(const char *text, struct oc_buf *out) {
    const uint8_t *p = (const uint8_t *)text;
    size_t len = strlen(text);
    int r = oc_buf_append(out, "\"", 1);

    while (len > 0 && r == OC_OK) {
        uint32_t c = 0;
        size_t n = oc_utf8_read(p, len, &c);

        if (n == 0) {
            return OC_E_INVALID;
        }
        if (c == '"' || c == '\\') {
            r = oc_buf_printf(out, "\\%c", (char)c);
        } else if (must_escape(c)) {
            r = oc_buf_printf(out, "\\u%04X", c);
        } else {
            r = oc_buf_append(out, p, n);
        }
        p += n;
        len -= n;
    }
    return r == OC_OK ? oc_buf_append(out, "\"", 1) : r;
}

static int quote_list(const struct oc_opt_list *list, struct oc_buf *out) {
    int r = oc_buf_append(out, "[", 1);

    for (size_t i = 0; i < list->count && r == OC_OK; i++) {
        r = i == 0 ? OC_OK : oc_buf_append(out, ", ", 2);
        r = r == OC_OK ? quote(list->items[i], out) : r;
    }
    return r == OC_OK ? oc_buf_append(out, "]", 1) : r;
}

/* Behind the value: an origin can hold a path, and that anything. */
static int comment(const char *text, struct oc_buf *out) {
    int r = oc_buf_append(out, " # ", 3);

    for (; *text != 0 && r == OC_OK; text++) {
        r = oc_buf_append(out, *text >= 0x20 && *text < 0x7f ? text : "?", 1);
    }
    return r == OC_OK ? oc_buf_append(out, "\n", 1) : r;
}

static int dump_option(struct oc_opts *o, const struct oc_opt *opt, struct oc_buf *out) {
    const void *field = oc_opt_field(o, opt);
    int r = oc_buf_printf(out, "%s: ", opt->name);

    if (r == OC_OK && opt->kind == OC_OPT_STRING) {
        r = quote(*(const char *const *)field, out);
    } else if (r == OC_OK && opt->kind == OC_OPT_LIST) {
        r = quote_list(field, out);
    } else if (r == OC_OK) {
        r = oc_opts_format(o, opt, out);
    }
    return r == OC_OK ? comment(oc_opts_origin(o, opt->name), out) : r;
}

int oc_opts_dump(struct oc_opts *o, struct oc_buf *out, struct oc_error *err) {
    for (size_t i = 0; i < o->table->count; i++) {
        const struct oc_opt *opt = &o->table->opts[i];

        if (opt->flag_only || opt->not_in_file || opt->ignored) {
            continue;
        }
        int r = dump_option(o, opt, out);
        if (r == OC_E_INVALID) {
            return oc_error_set(err, r, "%s (%s) is not UTF-8 and cannot be written as YAML",
                                opt->name, oc_opts_origin(o, opt->name));
        }
        if (r != OC_OK) {
            return oc_error_set(err, r, "the configuration is too long to print");
        }
    }
    return OC_OK;
}
