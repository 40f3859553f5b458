/* The table of refused Redis commands. */
#include "core/codec/resp_refusals.h"

#include <string.h>

#include "base/check.h"
#include "core/codec/resp.h"

/* False: no command looks like this, so it may be a key or a password. */
static bool put_word(char *dst, struct oc_span word) {
    for (size_t i = 0; i < word.len; i++) {
        char c = (char)word.p[i];

        if (c >= 'A' && c <= 'Z') {
            c = (char)(c - 'A' + 'a');
        } else if ((c < 'a' || c > 'z') && c != '.' && c != '_' && c != '-') {
            return false;
        }
        dst[i] = c;
    }
    return word.len > 0;
}

static bool put_name(char name[OC_REFUSAL_NAME_BYTES], struct oc_span command, struct oc_span sub) {
    if (command.len + 1 + sub.len >= OC_REFUSAL_NAME_BYTES || !put_word(name, command)) {
        return false;
    }
    if (sub.len == 0) {
        return true;
    }
    name[command.len] = '|';
    return put_word(name + command.len + 1, sub);
}

static struct oc_refusal *find(struct oc_refusals *r, const char *name) {
    for (unsigned i = 0; i < r->count; i++) {
        if (strcmp(r->v[i].name, name) == 0) {
            return &r->v[i];
        }
    }
    return NULL;
}

void oc_refusals_add(struct oc_refusals *r, struct oc_span command, struct oc_span sub) {
    struct oc_refusal one = {.count = 1};
    bool named = put_name(one.name, command, sub);
    struct oc_refusal *found = named ? find(r, one.name) : NULL;

    if (found != NULL) {
        found->count++;
        return;
    }
    bool strange = sub.len > 0 || (oc_resp_command_find(command) == OC_RESP_UNKNOWN &&
                                   !oc_resp_command_is_unsupported(command));

    if (named && r->count < OC_REFUSALS_MAX && (!strange || r->strange < OC_REFUSALS_STRANGE)) {
        r->strange += strange;
        r->v[r->count++] = one;
        return;
    }
    found = find(r, OC_REFUSAL_OTHER);
    if (found == NULL) {
        OC_CHECK(r->count <= OC_REFUSALS_MAX);
        found = &r->v[r->count++];
        *found = (struct oc_refusal){.name = OC_REFUSAL_OTHER};
    }
    found->count++;
}
