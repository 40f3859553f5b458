/* What the files of ocachecli share. */
#ifndef OC_APPS_OCACHECLI_H
#define OC_APPS_OCACHECLI_H

#include <stdatomic.h>
#include <stdio.h>

#include "apps/ocachecli_options.h"
#include "base/text.h"
#include "ocache.h"

/* Exit codes; 0 is success. */
#define CLI_FAILED           1
#define CLI_UNDECIDED        2 /* every failure of `exists`, whose 1 means a missing key */
#define CLI_CONDITION_FAILED 3

struct cli {
    const struct cli_options *opt;
    const char *const *args; /* behind the command */
    size_t arg_count;
    bool if_version_given;
    struct ocache_client *client; /* while a command runs */
    const char *node;             /* the address that last answered cli_topology */
};

/* ---- ocachecli.c ---- */
/* Prints "Failed to create client: …" on failure. `connections` 0: the default. */
int cli_connect(struct cli *cli, unsigned connections);
void cli_disconnect(struct cli *cli);
/* For a clean-up: an interrupt cancels no later operation. A second one still ends the program. */
void cli_stop_cancelling(void);
/* The options of one operation, from --timeout. */
struct ocache_options cli_operation(const struct cli *cli);
/* "<What> cancelled" after Ctrl-C, else "<What> failed: <err>"; returns CLI_FAILED. */
int cli_failed(const char *what, const struct ocache_error *err);
/* "rpc error: code = NotFound desc = key not found" */
void cli_print_error(FILE *to, const struct ocache_error *err);
bool cli_interrupted(void);
/* Readable after Ctrl-C, for poll. */
int cli_interrupt_fd(void);
/* Nothing was lost on the way to standard output; else says so and returns CLI_FAILED. */
int cli_flush(void);

/* ---- ocachecli_text.c: all print to standard output and return 0 or -1 ---- */
bool cli_to_terminal(void);
/* Control characters and malformed UTF-8 as \xHH. With `lines`, tabs and line ends stay. */
int cli_print_escaped(const void *data, size_t len, bool lines);
/* A key or value: escaped for a terminal, otherwise unchanged. */
int cli_print_data(const void *data, size_t len, bool lines);
/* With its quotes. Prints nothing if it is not UTF-8. */
int cli_print_json_string(const char *s, size_t len);

/* Prints `before` unchanged, then `text` as a JSON string. */
void cli_print_json_text(const char *before, const char *text);
/* Prints a value that comes in pieces as base64; all zero at first. */
struct cli_base64 {
    uint8_t held[3];
    size_t count;
};
int cli_base64_add(struct cli_base64 *b, const void *data, size_t len);
int cli_base64_end(struct cli_base64 *b);
/* "512 B", "1.5 KiB", "20.0 MiB" and so on. */
#define CLI_SIZE_BYTES 16
const char *cli_size_text(uint64_t bytes, char dst[CLI_SIZE_BYTES]);
/* Rewrites the terminal's current line as a progress bar. */
void cli_print_bar(FILE *to, unsigned percent, const char *text);

/* ---- ocachecli_files.c: Ctrl-C interrupts reads and writes ---- */
struct cli_input {
    int fd;
    int errnum; /* why reading failed; 0: it did not, or Ctrl-C came */
};
/* An ocache_read_fn. */
ptrdiff_t cli_input_read(void *input, void *buf, size_t cap);
/* What is left to read of a file; 0 for a pipe or a terminal. */
uint64_t cli_input_bytes(int fd);

/* Standard output, or a temporary file that takes the wanted one's place at the end. */
struct cli_output {
    int fd;
    int errnum;       /* why the last function failed; 0 after Ctrl-C */
    int dir;          /* that the two paths are relative to */
    const char *path; /* NULL: standard output */
    char *temporary;
    uint64_t bytes;
};
/* An empty path is standard output. A pipe or a device is written to as it is. 0 or -1. */
int cli_output_open(struct cli_output *out, const char *path);
/* A file in `dir`. Whatever has that name is replaced, never followed or written to. */
int cli_output_open_at(struct cli_output *out, int dir, const char *name);
/* An ocache_write_fn. */
int cli_output_write(void *output, const void *data, size_t len);
/* Without `keep`, or if it sets errnum, the wanted file is unchanged. */
void cli_output_close(struct cli_output *out, bool keep);

/* ---- ocachecli_commands.c ---- */
/* Stores what `read` gives, as the flags say. ret_version may be NULL. */
int cli_store(const struct cli *cli, const char *key, uint64_t expected_bytes, ocache_read_fn read,
              void *user, uint64_t *ret_version, struct ocache_error *err);
/* The same for a value in memory, as ocache_put_async. */
uint64_t cli_store_async(const struct cli *cli, const char *key, const void *value, size_t len,
                         ocache_done_fn done, void *user);

/* ---- ocachecli_objects.c ---- */
/* One line or JSON object of `ls -l`. */
int cli_print_long(const struct ocache_entry *entry, const struct ocache_object_info *info,
                   const char *content_type, bool json);

/* ---- ocachecli_cluster.c ---- */
/* The ring of the first node of --addr that answers, which becomes cli->node. */
int cli_topology(struct cli *cli, struct ocache_topology **ret, struct ocache_error *err);
/* The width of a name as it is printed. */
int cli_characters(const char *text);
/* Sleeps for --interval, or until Ctrl-C. */
void cli_wait_interval(const struct cli *cli);

/* ---- the commands ---- */
int cli_put(struct cli *cli);
int cli_get(struct cli *cli);
int cli_delete(struct cli *cli);
int cli_list(struct cli *cli);
int cli_mget(struct cli *cli);
int cli_stat(struct cli *cli);
int cli_exists(struct cli *cli);
int cli_expire(struct cli *cli);
int cli_copy(struct cli *cli);
int cli_info(struct cli *cli);
/* del --prefix */
int cli_delete_prefix(struct cli *cli);
int cli_version(struct cli *cli);
int cli_cluster(struct cli *cli);
int cli_drain(struct cli *cli);
int cli_bench(struct cli *cli);

#endif
