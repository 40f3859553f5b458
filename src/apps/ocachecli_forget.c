/* `cluster forget`. A removal drops the values that nodes hide because of the absent member, so
 * --keep-values first has each node end that doubt. */
#include <stdlib.h>
#include <string.h>

#include "apps/ocachecli_replication.h"
#include "base/mem.h"

/* `ids` is one id, or several with commas between them. */
static bool is_named(const struct cli_survey *s, const char *ids, const char *id) {
    if (cli_survey_find(s, ids) != NULL) {
        return strcmp(ids, id) == 0;
    }
    for (const char *at = ids;; at++) {
        size_t len = strcspn(at, ",");

        if (len == strlen(id) && memcmp(at, id, len) == 0) {
            return true;
        }
        at += len;
        if (*at == 0) {
            return false;
        }
    }
}

static bool refuse(const char *id, const char *why) {
    fprintf(stderr, "Error: %s %s. Nothing was removed.\n", OC_SHOWN(id), why);
    return false;
}

/* Whether a node that stays sees exactly the named members as down, and can keep its values. */
static bool check_node(const struct cli_survey *s, const char *ids, const struct cli_member *node) {
    const struct ocache_replication *r = node->report;

    if (r == NULL) {
        return refuse(node->seen->id, "cannot be reached: start it, or name it too");
    }
    for (size_t i = 0; i < r->member_count; i++) {
        const struct ocache_member *m = &r->members[i];
        bool down = m->health == OCACHE_HEALTH_DOWN;

        if (down != is_named(s, ids, m->id)) {
            return refuse(m->id, down ? "cannot be reached: start it, or name it too" : "is alive");
        }
        if (down && r->absences[i].removal_in_ms == 0) {
            return refuse(r->node_id, "runs a release without --keep-values");
        }
        if (r->absences[i].missed_writes) {
            return refuse(m->id, "has reported writes that another node missed");
        }
    }
    return true;
}

static bool check_id(const struct cli_survey *s, const char *id) {
    const struct cli_member *m = cli_survey_find(s, id);

    if (m == NULL) {
        return refuse(id, "is not a member: 'cluster topology' lists the ids");
    }
    return m->seen->health == OCACHE_HEALTH_DOWN || refuse(id, "is alive");
}

static bool check_ids(const struct cli_survey *s, const char *ids) {
    if (cli_survey_find(s, ids) != NULL) {
        return check_id(s, ids);
    }
    char *copy = strdup(ids);
    if (copy == NULL) {
        return refuse(ids, "cannot be checked: out of memory");
    }
    bool valid = true;
    for (char *rest = copy; valid && rest != NULL;) {
        valid = check_id(s, strsep(&rest, ","));
    }
    free(copy);
    return valid;
}

/* The ids come first: after a mistyped one, the member that was meant looks like the fault. */
static bool check_all(const struct cli_survey *s, const char *ids) {
    if (s->report == NULL) {
        return refuse(ids, "cannot be checked: the node gave no report on replication");
    }
    if (!check_ids(s, ids)) {
        return false;
    }
    for (size_t i = 0; i < s->report->member_count; i++) {
        const struct cli_member *m = &s->members[i];

        if (!is_named(s, ids, m->seen->id) && !check_node(s, ids, m)) {
            return false;
        }
    }
    return true;
}

static void print_kept(const char *node, const char *absent) {
    fprintf(stderr, "%s no longer hides values because of %s.\n", OC_SHOWN(node), OC_SHOWN(absent));
}

/* A node that hides nothing is not asked. So where admin requests need loopback, the command can be
 * run on one node after the other. */
static bool keep_on(const struct cli *cli, const struct cli_member *node) {
    const struct ocache_replication *r = node->report;

    for (size_t i = 0; r != NULL && i < r->member_count; i++) {
        struct ocache_options opt = cli_operation(cli);
        struct ocache_error err = {0};

        if (!r->absences[i].hides_values) {
            continue;
        }
        if (ocache_cluster_keep_values(cli->client, node->asked_at, r->members[i].id, &opt, &err) ==
            0) {
            print_kept(r->node_id, r->members[i].id); /* a later failure does not undo it */
            continue;
        }
        (void)cli_failed("KeepValues", &err); /* the caller fails */
        if (err.code == OCACHE_PERMISSION_DENIED) {
            return refuse(r->node_id,
                          "refuses: use an admin token, or run this command there next");
        }
        return refuse(r->node_id, "still hides values");
    }
    return true;
}

static int remove_member(const struct cli *cli, const char *id) {
    struct ocache_options opt = cli_operation(cli);
    struct ocache_error err = {0};

    if (ocache_cluster_forget_at(cli->client, cli->node, id, &opt, &err) != 0) {
        return cli_failed("Forget", &err);
    }
    return 0;
}

static int keep_and_remove(const struct cli *cli, const struct cli_survey *s, const char *ids) {
    int rc = 0;

    if (!check_all(s, ids) || s->report == NULL) {
        return CLI_FAILED;
    }
    for (size_t i = 0; i < s->report->member_count; i++) {
        if (!keep_on(cli, &s->members[i])) {
            return CLI_FAILED;
        }
    }
    for (size_t i = 0; rc == 0 && i < s->report->member_count; i++) {
        if (is_named(s, ids, s->members[i].seen->id)) {
            rc = remove_member(cli, s->members[i].seen->id);
        }
    }
    return rc;
}

/* Any removal drops all hidden values, whichever member they are hidden for. */
static void warn_of_drops(const struct cli_survey *s) {
    for (size_t i = 0; s->report != NULL && i < s->report->member_count; i++) {
        if (s->members[i].hiding_nodes > 0) {
            fprintf(stderr,
                    "Warning: this removal drops the values that %s may have replaced, on %u "
                    "node(s). Only a removal with --keep-values keeps such values.\n",
                    OC_SHOWN(s->members[i].seen->id), s->members[i].hiding_nodes);
        }
    }
}

int cli_forget(struct cli *cli) {
    const char *id = cli->args[1];
    struct ocache_topology *t = NULL;
    struct ocache_error err = {0};

    if (cli_topology(cli, &t, &err) != 0) { /* finds the node */
        return cli_failed("Forget", &err);
    }
    OC_CLEANUP(cli_survey_done) struct cli_survey survey = cli_survey_take(cli, t);
    int rc = cli->opt->keep_values ? keep_and_remove(cli, &survey, id) : remove_member(cli, id);

    ocache_topology_free(t);
    if (rc != 0) {
        return rc;
    }
    if (!cli->opt->keep_values && cli_survey_find(&survey, id) != NULL) {
        warn_of_drops(&survey);
    }
    if (cli->opt->json) {
        cli_print_json_text("{\n  \"forgotten\": ", id);
        printf("\n}\n");
    } else {
        puts("OK");
    }
    return cli_flush();
}
