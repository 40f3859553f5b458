/* How `ocache` comes to its configuration: flags, environment, file, defaults. */
#ifndef OC_APPS_OCACHE_CONFIG_H
#define OC_APPS_OCACHE_CONFIG_H

#include "apps/ocache_options.h"
#include "ocache_node.h"

/* Load everything and do what flags ask for instead of running (-h, -version, -print-config ...).
 * Returns the exit code, or -1 to run. oc_opts_done is due in every case. */
int ocache_config_load(struct oc_opts *o, struct ocache_app_options *app, int argc, char **argv,
                       char **envp);

/* Reports options that have no effect or are probably mistyped. */
void ocache_config_warn(struct oc_opts *o, const struct ocache_app_options *app,
                        void (*warn)(void *user, const struct ocache_notice *notice));

/* -check-config, for the node that `cfg` would start. Prints the verdict; returns the exit code. */
int ocache_config_check(struct oc_opts *o, const struct ocache_app_options *app,
                        struct ocache_node_config *cfg, char **envp);

/* Where a node that was given no directory keeps its data: `dir`, or `dir`/ocache when `dir` holds
 * what belongs to other programs and was never a data directory, as /var/cache does on any Debian.
 * Returns dst or dir. Looks only; a directory that cannot be listed is left to whoever opens it. */
#define OCACHE_DISK_MAX 4096
const char *ocache_default_disk(const char *dir, char dst[OCACHE_DISK_MAX]);

#endif
