/* Keys, values and names come from other people, so their control characters must not reach a
 * terminal. Pipes and files get keys and values unchanged. */
#include <jansson.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include "apps/ocachecli.h"
#include "base/text.h"
#include "core/codec/base64.h"

#define BAR_CELLS   20u
#define BASE64_STEP 3072u /* a multiple of 3 */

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

void cli_print_json_text(const char *before, const char *text) {
    fputs(before, stdout);
    if (cli_print_json_string(text, strlen(text)) != 0) {
        fputs("\"\"", stdout); /* out of memory; cli_flush reports a failed write */
    }
}

static int print_base64(const uint8_t *p, size_t len) {
    char text[BASE64_STEP / 3 * 4];
    size_t n = oc_base64_encode(text, oc_span(p, len));

    return fwrite(text, 1, n, stdout) == n ? 0 : -1;
}

int cli_base64_add(struct cli_base64 *b, const void *data, size_t len) {
    const uint8_t *p = data;
    int rv = 0;

    for (size_t at = 0, n; at < len && rv == 0; at += n) {
        if (b->count == 0 && len - at >= 3) {
            n = len - at < BASE64_STEP ? (len - at) / 3 * 3 : BASE64_STEP;
            rv = print_base64(p + at, n);
        } else {
            n = 1;
            b->held[b->count++] = p[at];
            rv = b->count == 3 ? cli_base64_end(b) : 0;
        }
    }
    return rv;
}

int cli_base64_end(struct cli_base64 *b) {
    size_t count = b->count;

    b->count = 0;
    return print_base64(b->held, count);
}

const char *cli_size_text(uint64_t bytes, char dst[CLI_SIZE_BYTES]) {
    static const char *const units[] = {"B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"};
    double number = (double)bytes;
    size_t unit = 0;

    for (; bytes >= 1024; bytes /= 1024, unit++) {
        number /= 1024;
    }
    (void)snprintf(dst, CLI_SIZE_BYTES, "%.*f %s", unit > 0, number, units[unit]); /* it fits */
    return dst;
}

/* Cut to the terminal's width, since only one row can be rewritten. */
void cli_print_bar(FILE *to, unsigned percent, const char *text) {
    struct winsize size = {0};
    int columns = ioctl(fileno(to), TIOCGWINSZ, &size) == 0 && size.ws_col > 0 ? size.ws_col : 80;
    int room = columns - (int)BAR_CELLS - 4;
    char cells[BAR_CELLS + 1] = "";

    for (unsigned i = 0; i < BAR_CELLS; i++) {
        cells[i] = i < percent * BAR_CELLS / 100 ? '#' : '.';
    }
    fprintf(to, "\r\033[K[%s] %.*s", cells, room > 0 ? room : 0, text);
}
