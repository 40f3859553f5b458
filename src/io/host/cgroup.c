/* Walks through the levels of a control group. */
#include "io/host/cgroup.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

static uint64_t least(uint64_t a, uint64_t b) {
    if (a == 0 || b == 0) {
        return a + b;
    }
    return a < b ? a : b;
}

int oc_cgroup_scan(const char *path, uint64_t *a, uint64_t *b) {
    FILE *f = fopen(path, "re");
    char line[256];
    int n = 0;

    if (f == NULL) {
        return 0;
    }
    if (fgets(line, sizeof line, f) != NULL) {
        n = b == NULL ? sscanf(line, "%" SCNu64, a) : sscanf(line, "%" SCNu64 " %" SCNu64, a, b);
    }
    (void)fclose(f); /* only read */
    return n;
}

/* From mount + path up to the mount itself. */
static uint64_t least_upwards(const char *mount, const char *path, bool v2,
                              uint64_t (*at)(const char *dir, bool v2)) {
    char dir[OC_CGROUP_PATH];
    size_t mount_len = strlen(mount);
    int n = snprintf(dir, sizeof dir, "%s%s", mount, path);
    uint64_t result = 0;

    if (n < 0 || (size_t)n >= sizeof dir) {
        return at(mount, v2);
    }
    for (;;) {
        result = least(result, at(dir, v2));
        char *slash = strrchr(dir, '/');
        if (slash == NULL || (size_t)(slash - dir) < mount_len) {
            return result;
        }
        *slash = 0;
    }
}

/* A line of /proc/self/cgroup: "0::/path" or "4:cpu,cpuacct:/path". */
static uint64_t least_of_line(char *line, const char *root, const char *controller,
                              uint64_t (*at)(const char *dir, bool v2)) {
    char *controllers = strchr(line, ':');
    char *path = controllers == NULL ? NULL : strchr(controllers + 1, ':');
    char mount[OC_CGROUP_PATH];

    if (path == NULL) {
        return 0;
    }
    *controllers++ = 0;
    *path++ = 0;
    path[strcspn(path, "\n")] = 0;
    if (*controllers == 0) {
        return least_upwards(root, path, true, at);
    }
    for (char *save = NULL, *c = strtok_r(controllers, ",", &save); c != NULL;
         c = strtok_r(NULL, ",", &save)) {
        if (strcmp(c, controller) == 0) {
            int n = snprintf(mount, sizeof mount, "%s/%s", root, controller);

            return n < 0 || (size_t)n >= sizeof mount ? 0 : least_upwards(mount, path, false, at);
        }
    }
    return 0;
}

uint64_t oc_cgroup_least(const char *membership, const char *root, const char *controller,
                         uint64_t (*at)(const char *dir, bool v2)) {
    FILE *f = fopen(membership, "re");
    char line[OC_CGROUP_PATH];
    uint64_t result = 0;

    if (f == NULL) {
        return 0;
    }
    while (fgets(line, sizeof line, f) != NULL) {
        result = least(result, least_of_line(line, root, controller, at));
    }
    (void)fclose(f); /* only read */
    return result;
}
