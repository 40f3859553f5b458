/* The reader of configuration files, on libyaml's events: what is not wanted of YAML is refused
 * where it is met, so nothing is ever built of it and depth is no matter. */
#include "base/opt_file.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include <yaml.h>

#include "base/check.h"
#include "base/opt_int.h"
#include "base/text.h"

#define PATH_SHOWN 96  /* of the path, in messages */
#define KEY_MAX    64  /* longer names are no options */
#define TEXT_MAX   280 /* of a message behind the position */

struct reader {
    struct oc_opts *o;
    struct oc_error *err;
    struct oc_span text;
    const struct oc_opt *opt; /* whose value is being read, for messages */
    yaml_parser_t parser;
    yaml_event_t event; /* the current one; type NO_EVENT before the first */
};

/* ---- messages ---- */

/* The end of a long path says more than its beginning. */
static int fail_line(struct reader *r, size_t line, size_t column, const char *text) {
    const char *path = r->o->file;
    size_t len = strlen(path);
    bool cut = len > PATH_SHOWN;
    /* Text copied from a web page has them, and to YAML they are letters. */
    bool nbsp = r->text.len > 0 && memmem(r->text.p, r->text.len, ":\xc2\xa0", 3) != NULL;

    return oc_error_set(
        r->err, OC_E_INVALID, "%s%s:%zu:%zu: %s%s", cut ? "..." : "",
        cut ? path + len - PATH_SHOWN : path, line, column, text,
        nbsp ? "; the file has a no-break space (U+00A0) after a colon: use a plain space" : "");
}

static int fail_at(struct reader *r, yaml_mark_t at, const char *fmt, ...)
    __attribute__((format(printf, 3, 4)));

static int fail_at(struct reader *r, yaml_mark_t at, const char *fmt, ...) {
    char text[TEXT_MAX];
    va_list args;

    va_start(args, fmt);
    (void)vsnprintf(text, sizeof text, fmt, args);
    va_end(args);
    return fail_line(r, at.line + 1, at.column + 1, text);
}

/* libyaml's own verdict. Its reader knows an offset only. */
static int fail_syntax(struct reader *r) {
    const yaml_parser_t *p = &r->parser;
    const char *problem = p->problem == NULL ? "not YAML" : p->problem;
    char text[TEXT_MAX];
    size_t line = 1;
    size_t column = 1;

    if (p->error == YAML_MEMORY_ERROR) {
        return oc_error_set(r->err, OC_E_INVALID, "out of memory");
    }
    if (p->error != YAML_READER_ERROR) {
        return fail_at(r, p->problem_mark, "%s%s%s", problem, p->context == NULL ? "" : " ",
                       p->context == NULL ? "" : p->context);
    }
    for (size_t i = 0; i < r->text.len && i < p->problem_offset; i++) {
        column++;
        if (r->text.p[i] == '\n') {
            line++;
            column = 1;
        }
    }
    (void)snprintf(text, sizeof text, "%s (the file must be UTF-8 text)", problem);
    return fail_line(r, line, column, text);
}

/* A key or value for a message: no control characters, not too long. */
static void show(struct oc_span s, char dst[KEY_MAX]) {
    size_t n = s.len < KEY_MAX - 4 ? s.len : KEY_MAX - 4;

    for (size_t i = 0; i < n; i++) {
        dst[i] = (char)(s.p[i] >= 0x20 && s.p[i] != 0x7f ? s.p[i] : '?');
    }
    (void)snprintf(dst + n, KEY_MAX - n, "%s", n < s.len ? "..." : "");
}

/* ---- events ---- */

static struct oc_span scalar_text(const struct reader *r) {
    return oc_span(r->event.data.scalar.value, r->event.data.scalar.length);
}

static int refuse(struct reader *r, const char *what) {
    const char *name = r->opt == NULL ? "" : r->opt->name;

    return fail_at(r, r->event.start_mark, "%s%s%s%s supported: write the value out",
                   r->opt == NULL ? "" : "key '", name, r->opt == NULL ? "" : "': ", what);
}

static int refuse_extras(struct reader *r) {
    const yaml_event_t *e = &r->event;
    const unsigned char *anchor = NULL;
    const unsigned char *tag = NULL;

    if (e->type == YAML_ALIAS_EVENT) {
        return refuse(r, "aliases (*name) are not");
    }
    if (e->type == YAML_SCALAR_EVENT) {
        anchor = e->data.scalar.anchor;
        tag = e->data.scalar.tag;
    } else if (e->type == YAML_MAPPING_START_EVENT) {
        anchor = e->data.mapping_start.anchor;
        tag = e->data.mapping_start.tag;
    } else if (e->type == YAML_SEQUENCE_START_EVENT) {
        anchor = e->data.sequence_start.anchor;
        tag = e->data.sequence_start.tag;
    }
    if (anchor != NULL) {
        return refuse(r, "anchors (&name) are not");
    }
    return tag == NULL ? OC_OK : refuse(r, "tags (!name) are not");
}

/* The next event into r->event. */
static int next(struct reader *r) {
    yaml_event_delete(&r->event);
    if (yaml_parser_parse(&r->parser, &r->event) == 0) {
        memset(&r->event, 0, sizeof r->event);
        return fail_syntax(r);
    }
    return refuse_extras(r);
}

/* ---- values ---- */

static bool is_dash(uint8_t c) {
    return c == '-' || c == '_';
}

static const struct oc_opt *find_key(const struct oc_opts *o, struct oc_span key) {
    if (key.len == 0 || is_dash(key.p[0]) || is_dash(key.p[key.len - 1])) {
        return NULL;
    }
    for (size_t i = 0; i < o->table->count; i++) {
        const char *name = o->table->opts[i].name;
        size_t k = 0;

        /* Both without dashes and underscores. */
        for (;; name++, k++) {
            name += strspn(name, "-");
            while (k < key.len && is_dash(key.p[k])) {
                k++;
            }
            if (*name == 0 || k == key.len ||
                !oc_text_is(oc_span(name, 1), oc_span(key.p + k, 1))) {
                break;
            }
        }
        if (*name == 0 && k == key.len) {
            return &o->table->opts[i];
        }
    }
    return NULL;
}

static const char *key_at(void *arg, size_t i) {
    const struct oc_opt *opt = &((const struct oc_opt_table *)arg)->opts[i];

    return opt->hidden || opt->not_in_file || opt->flag_only ? "" : opt->name;
}

static int unknown_key(struct reader *r, struct oc_span key) {
    const struct oc_opt_table *t = r->o->table;
    char shown[KEY_MAX];
    const char *near;

    show(key, shown);
    if (oc_span_equal(key, OC_SPAN_LIT("<<"))) {
        return fail_at(r, r->event.start_mark, "key '<<': merging is not supported");
    }
    near = oc_opts_nearest(shown, key_at, (void *)(uintptr_t)t, t->count);
    return fail_at(r, r->event.start_mark, "key '%s' is not an option%s%s%s ('%s -h' lists all)",
                   shown, near == NULL ? "" : "; did you mean '", near == NULL ? "" : near,
                   near == NULL ? "" : "'?", t->program);
}

/* The option that the current event, a key, names. */
static int take_key(struct reader *r, const struct oc_opt **ret) {
    struct oc_opts *o = r->o;

    if (r->event.type != YAML_SCALAR_EVENT) {
        return fail_at(r, r->event.start_mark, "a key must be the name of an option, such as '%s'",
                       o->table->opts[0].name);
    }
    const struct oc_opt *opt = find_key(o, oc_text_trim(scalar_text(r)));
    if (opt == NULL) {
        return unknown_key(r, scalar_text(r));
    }
    if (opt->flag_only || opt->not_in_file) {
        return fail_at(r, r->event.start_mark,
                       "key '%s' is not allowed in a file, only on the command line%s", opt->name,
                       opt->flag_only ? "" : " or in the environment");
    }
    uint32_t *line = &o->lines[oc_opt_index(o, opt)];
    if (*line != 0) {
        return fail_at(r, r->event.start_mark, "key '%s' is already set in line %u", opt->name,
                       *line);
    }
    *line = (uint32_t)r->event.start_mark.line + 1; /* the file is short */
    *ret = opt;
    return OC_OK;
}

/* An overridden value is parsed like any other, then the field gets back what it had. */
static int apply(struct reader *r, const struct oc_opt *opt, struct oc_span text, yaml_mark_t at) {
    struct oc_opts *o = r->o;
    uint8_t *source = &o->sources[oc_opt_index(o, opt)];
    void *field = oc_opt_field(o, opt);
    uint8_t before[sizeof(struct oc_opt_list)];
    size_t size = oc_opt_field_size(opt);
    char origin[KEY_MAX + 8];
    struct oc_error err;

    OC_CHECK(size > 0 && size <= sizeof before);
    memcpy(before, field, size);
    (void)snprintf(origin, sizeof origin, "key '%.60s'", opt->name);
    if (oc_opt_set(o, opt, text, origin, &err) != OC_OK) {
        return fail_at(r, at, "%s", err.msg);
    }
    if (*source == OC_OPT_FROM_DEFAULT) {
        *source = OC_OPT_FROM_FILE;
    } else {
        memcpy(field, before, size);
    }
    return OC_OK;
}

/* A key without anything behind it, or with YAML's word for that. */
static bool is_null(const struct reader *r) {
    static const char *const words[] = {"", "~", "null", "Null", "NULL"};

    for (size_t i = 0; i < OC_ARRAY_LEN(words); i++) {
        if (oc_span_equal(scalar_text(r), oc_span_str(words[i]))) {
            return r->event.data.scalar.style == YAML_PLAIN_SCALAR_STYLE;
        }
    }
    return false;
}

static int check_scalar(struct reader *r, const struct oc_opt *opt) {
    struct oc_span s = scalar_text(r);

    if (memchr(s.p, 0, s.len) != NULL) {
        return fail_at(r, r->event.start_mark, "key '%s': a zero byte in the value", opt->name);
    }
    return OC_OK;
}

static int wrong_type(struct reader *r, const struct oc_opt *opt) {
    char expected[OC_OPT_EXPECT_MAX];
    bool mapping = r->event.type == YAML_MAPPING_START_EVENT;

    oc_opt_expected(opt, expected);
    return fail_at(r, r->event.start_mark, "key '%s' has %s as its value: expected %s%s", opt->name,
                   mapping ? "a mapping" : "a list", expected,
                   mapping ? " (the file is one flat mapping)" : "");
}

/* The items, joined as a flag has them. */
static int take_items(struct reader *r, const struct oc_opt *opt, struct oc_buf *joined) {
    for (;;) {
        int rc = next(r);

        if (rc != OC_OK || r->event.type == YAML_SEQUENCE_END_EVENT) {
            return rc;
        }
        if (r->event.type != YAML_SCALAR_EVENT) {
            return fail_at(r, r->event.start_mark, "key '%s': list items must be strings",
                           opt->name);
        }
        if (is_null(r)) {
            continue;
        }
        rc = check_scalar(r, opt);
        if (rc != OC_OK) {
            return rc;
        }
        struct oc_span s = scalar_text(r);
        if (memchr(s.p, ',', s.len) != NULL) {
            return fail_at(r, r->event.start_mark, "key '%s': a comma in an item", opt->name);
        }
        if ((joined->len > 0 && oc_buf_append(joined, ",", 1) != OC_OK) ||
            oc_buf_append(joined, s.p, s.len) != OC_OK) {
            return fail_at(r, r->event.start_mark, "key '%s': the list is too long", opt->name);
        }
    }
}

/* The current event begins the value of `opt`. */
static int take_value(struct reader *r, const struct oc_opt *opt) {
    yaml_mark_t at = r->event.start_mark;
    struct oc_buf joined;
    int rc;

    if (r->event.type == YAML_SCALAR_EVENT) {
        if (is_null(r) || oc_opt_is_unset(opt, scalar_text(r))) {
            return OC_OK;
        }
        rc = check_scalar(r, opt);
        return rc == OC_OK ? apply(r, opt, scalar_text(r), at) : rc;
    }
    if (r->event.type != YAML_SEQUENCE_START_EVENT || (opt->kind != OC_OPT_LIST && !opt->commas)) {
        return wrong_type(r, opt);
    }
    oc_buf_init(&joined, OC_OPTS_FILE_MAX);
    rc = take_items(r, opt, &joined);
    rc = rc == OC_OK ? apply(r, opt, oc_buf_span(&joined), at) : rc;
    oc_buf_done(&joined);
    return rc;
}

/* ---- the document ---- */

/* The current event is the mapping's start; ends with it at the mapping's end. */
static int take_mapping(struct reader *r) {
    for (;;) {
        int rc;

        r->opt = NULL;
        rc = next(r);
        if (rc != OC_OK || r->event.type == YAML_MAPPING_END_EVENT) {
            return rc;
        }
        rc = take_key(r, &r->opt);
        rc = rc == OC_OK ? next(r) : rc;
        rc = rc == OC_OK ? take_value(r, r->opt) : rc;
        if (rc != OC_OK) {
            return rc;
        }
    }
}

/* The current event is the document's start. */
static int take_document(struct reader *r) {
    const yaml_event_t *e = &r->event;
    int rc;

    if (e->data.document_start.tag_directives.start != e->data.document_start.tag_directives.end) {
        return fail_at(r, e->start_mark, "a %%TAG directive: tags are not supported");
    }
    rc = next(r);
    if (rc == OC_OK && e->type == YAML_MAPPING_START_EVENT) {
        rc = take_mapping(r);
    } else if (rc == OC_OK && (e->type != YAML_SCALAR_EVENT || !is_null(r))) {
        return fail_at(r, e->start_mark,
                       "the file must be one mapping of options, in lines such as '%s: %s'",
                       r->o->table->opts[0].name, r->o->table->opts[0].initial);
    }
    rc = rc == OC_OK ? next(r) : rc; /* the document's end, or libyaml would not have gone on */
    rc = rc == OC_OK ? next(r) : rc;
    if (rc == OC_OK && e->type != YAML_STREAM_END_EVENT) {
        return fail_at(r, e->start_mark, "a second document: the file must contain only one");
    }
    return rc;
}

int oc_opts_load_file(struct oc_opts *o, const char *path, struct oc_span text,
                      struct oc_error *err) {
    struct reader r = {.o = o, .err = err, .text = text};
    struct oc_span copy = oc_arena_copy(&o->arena, oc_span_str(path));
    int rc;

    OC_CHECK(o->file == NULL);
    if (copy.p == NULL || yaml_parser_initialize(&r.parser) == 0) {
        return oc_error_set(err, OC_E_INVALID, "out of memory");
    }
    o->file = (const char *)copy.p;
    yaml_parser_set_input_string(&r.parser, text.p == NULL ? (const uint8_t *)"" : text.p,
                                 text.len);
    if (text.len > OC_OPTS_FILE_MAX) {
        rc = fail_line(&r, 1, 1, "the file is larger than 1 MiB");
    } else {
        rc = next(&r); /* the stream's start */
        rc = rc == OC_OK ? next(&r) : rc;
        if (rc == OC_OK && r.event.type == YAML_DOCUMENT_START_EVENT) {
            rc = take_document(&r);
        }
    }
    yaml_event_delete(&r.event);
    yaml_parser_delete(&r.parser);
    return rc;
}
