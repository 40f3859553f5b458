/* Keys, values and names come from other people, so their control characters must not reach a
 * terminal. Pipes and files get keys and values unchanged. */
#include <jansson.h>
#include <stdlib.h>
#include <unistd.h>

#include "apps/ocachecli.h"
#include "base/text.h"

bool cli_to_terminal(void) {
    static int terminal = -1; /* only the main thread prints */

    if (terminal < 0) {
        terminal = isatty(STDOUT_FILENO);
    }
    return terminal == 1;
}

int cli_print_escaped(const void *data, size_t len, bool lines) {
    const uint8_t *p = data;

    for (size_t i = 0, n; i < len; i += n) {
        bool layout =
            p[i] == '\n' || p[i] == '\t' || (p[i] == '\r' && i + 1 < len && p[i + 1] == '\n');

        n = lines && layout ? 1 : oc_text_printable(p + i, len - i);
        if (n > 0 ? fwrite(p + i, 1, n, stdout) != n : printf("\\x%02x", p[i]) < 0) {
            return -1;
        }
        n += n == 0;
    }
    return 0;
}

int cli_print_data(const void *data, size_t len, bool lines) {
    if (cli_to_terminal()) {
        return cli_print_escaped(data, len, lines);
    }
    return len == 0 || fwrite(data, 1, len, stdout) == len ? 0 : -1;
}

int cli_print_json_string(const char *s, size_t len) {
    json_t *value = json_stringn(s, len);
    char *text = value == NULL ? NULL : json_dumps(value, JSON_ENCODE_ANY);
    int rv = text == NULL ? -1 : 0;

    /* JSON allows DEL and U+0080 to U+009F unescaped, and jansson leaves them so. */
    for (const uint8_t *p = (const uint8_t *)text; rv >= 0 && *p != 0; p++) {
        bool c1 = p[0] == 0xc2 && p[1] < 0xa0;

        p += c1;
        rv = c1 || *p == 0x7f ? printf("\\u%04X", *p) : putchar(*p);
    }
    free(text);
    json_decref(value);
    return rv < 0 ? -1 : 0;
}
