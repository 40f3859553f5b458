/* Options from a configuration file: one flat YAML mapping of option names.
 *
 *     # /etc/ocache.yaml
 *     disk: /srv/cache
 *     max-disk-usage: 200GiB
 *     drain_timeout: 30s        # dashes, underscores or neither, in any case
 *     seeds: [a:7000, b:7000]   # a LIST option; also as "a:7000,b:7000"
 *
 * Values are read as flags read them, quoted or not. Only this much of YAML is taken: refused are
 * nested mappings, anchors, aliases, tags, a second document, keys that are not options or come
 * twice, zero bytes. A key without a value is not set, and an empty file sets nothing. The file is
 * UTF-8, or UTF-16 with a byte order mark.
 *
 * Opens nothing: the caller reads the file. Needs libyaml, which is why this is a library beside
 * oc_base. */
#ifndef OC_BASE_OPT_FILE_H
#define OC_BASE_OPT_FILE_H

#include "base/opt.h"

#define OC_OPTS_FILE_MAX (1u << 20) /* bytes; larger is refused */

/* Behind a successful oc_opts_load and once: options that neither a flag nor a variable has set get
 * the file's values; values that are overridden are checked all the same. OC_E_INVALID with a
 * message that begins with "path:line:column: " and says which key and what is allowed: print it
 * and exit with 2; the values are then not to be used. */
int oc_opts_load_file(struct oc_opts *o, const char *path, struct oc_span text,
                      struct oc_error *err);

#endif
