/* What `ocachecli cluster` shows of replication. */
#ifndef OC_APPS_OCACHECLI_REPLICATION_H
#define OC_APPS_OCACHECLI_REPLICATION_H

#include "apps/ocachecli.h"

struct cli_member {
    const struct ocache_member *seen;  /* as the first node reports it */
    int vote;                          /* likewise */
    uint64_t hints;                    /* that all nodes which answered hold for it */
    uint64_t copy_done, copy_total;    /* as it reports itself */
    unsigned hiding_nodes;             /* that hide values because it is absent */
    uint64_t removal_in_ms;            /* the least that a node reports; 0: none does */
    struct ocache_replication *report; /* its own; NULL if it is down or has not answered */
    const char *asked_at;              /* the address that gave it; may point into the topology */
};

/* One node's report, with the hints and the progress of every member that is up. */
struct cli_survey {
    struct ocache_replication *report; /* NULL: no node that was asked has replication */
    struct cli_member *members;        /* report->member_count of them */
    struct ocache_replication *asked;  /* of the node at --addr, if that knows no members yet */
};

struct cli_survey cli_survey_take(const struct cli *cli, const struct ocache_topology *t);
void cli_survey_done(struct cli_survey *s);
const struct cli_member *cli_survey_find(const struct cli_survey *s, const char *id);

int cli_forget(struct cli *cli);

/* The two that print text print nothing without a report or a member. */
void cli_survey_print(const struct cli_survey *s);
void cli_survey_print_json(const struct cli_survey *s);
void cli_member_print(const struct cli_member *m);
void cli_member_print_json(const struct cli_member *m);

/* "down", "copies" and so on, for enum ocache_wait. */
const char *cli_wait_name(int wait);
/* As it continues "waiting for node1, which ". */
const char *cli_wait_reason(const struct ocache_member *m);
/* Rounded down; 0 when `total` is. */
unsigned cli_percent(uint64_t done, uint64_t total);

#endif
