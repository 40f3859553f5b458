/* Paths as people write them in files and variables, where no shell cleans them up. */
#ifndef OC_IO_PATH_H
#define OC_IO_PATH_H

#include "base/opt.h"

/* The path that `written` means; the caller frees it. NULL: out of memory. A path that exists as
 * written is kept. Otherwise it is trimmed (base/text.h), and ~ or ~USER at its start becomes that
 * home directory, if there is one. */
char *oc_path_dup(const char *written);

/* Applies oc_path_dup to every option that names a file or directory and may be trimmed. */
int oc_path_resolve_options(struct oc_opts *o, struct oc_error *err);

/* Whether a file or directory could be created at `path`, or is there and writable. With `parents`,
 * missing directories above it would be created too. Changes nothing. Returns 0 or an errno. */
int oc_path_check_writable(const char *path, bool parents);

#endif
