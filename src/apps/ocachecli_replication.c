/* The replication part of `cluster topology` and `cluster node`. Each node knows only its own hints
 * and progress, so all are asked. */
#include "apps/ocachecli_replication.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "base/mem.h"

#define ASK_MS    3000u
#define FIRST_MAX 4u /* nodes that are tried for the first report, after that of --addr */

#define NAME_IN(names, value) ((size_t)(value) < OC_ARRAY_LEN(names) ? (names)[value] : "unknown")

static const char *const modes[] = {"off", "starting", "on", "fallback"};
static const char *const roles[] = {"joining", "full", "draining", "removed"};
static const char *const presences[] = {"ready", "catching_up", "filling", "stopping", "stopped"};
static const char *const healths[] = {"up", "suspect", "down"};
static const char *const votes[] = {"none", "voter", "tie_breaker"};

const char *cli_wait_name(int wait) {
    static const char *const names[] = {"none", "down", "restart", "copies", "hints"};

    return NAME_IN(names, wait);
}

const char *cli_wait_reason(const struct ocache_member *m) {
    static const char *const reasons[] = {
        "is ready", "is down: start it, check the network, or 'cluster forget'", "is restarting",
        "is sending copies", "is delivering hints"};

    if (m->wait == OCACHE_WAIT_DOWN && m->presence == OCACHE_PRESENCE_STOPPED) {
        return "has shut down or cannot keep up: start or repair it, or 'cluster forget'";
    }
    return (size_t)m->wait < OC_ARRAY_LEN(reasons) ? reasons[m->wait] : "is not ready";
}

unsigned cli_percent(uint64_t done, uint64_t total) {
    return total == 0 ? 0 : (unsigned)(100 * (double)done / (double)total);
}

/* ---- asking ---- */

/* NULL: no answer. */
static struct ocache_replication *ask_any(const struct cli *cli, const char *address) {
    struct ocache_options opt = cli_operation(cli);
    struct ocache_replication *report = NULL;

    opt.deadline_ms = opt.deadline_ms != 0 ? opt.deadline_ms : ASK_MS;
    if (cli_interrupted() ||
        ocache_replication_get(cli->client, address, &opt, &report, NULL) != 0) {
        return NULL;
    }
    return report;
}

/* NULL unless the node has members. */
static struct ocache_replication *ask(const struct cli *cli, const char *address) {
    struct ocache_replication *report = ask_any(cli, address);

    if (report != NULL && report->member_count == 0) {
        ocache_replication_free(OC_TAKE(report));
    }
    return report;
}

static size_t index_of(const struct cli_survey *s, const char *id) {
    size_t at = 0;

    while (at < s->report->member_count && strcmp(s->report->members[at].id, id) != 0) {
        at++;
    }
    return at;
}

static void add_absence(struct cli_member *m, const struct ocache_absence *absence) {
    if (absence->hides_values) {
        m->hiding_nodes++;
    }
    if (absence->removal_in_ms != 0 &&
        (m->removal_in_ms == 0 || absence->removal_in_ms < m->removal_in_ms)) {
        m->removal_in_ms = absence->removal_in_ms;
    }
}

static void add_report(struct cli_survey *s, const struct ocache_replication *report) {
    size_t count = s->report->member_count;
    size_t self = index_of(s, report->node_id);

    if (self < count) {
        s->members[self].copy_done = report->copy_done;
        s->members[self].copy_total = report->copy_total;
    }
    for (size_t i = 0; i < report->member_count; i++) {
        size_t at = count;

        if (report->members[i].hints > 0 || report->absences[i].removal_in_ms > 0) {
            at = index_of(s, report->members[i].id);
        }
        if (at < count) {
            s->members[at].hints += report->members[i].hints;
            add_absence(&s->members[at], &report->absences[i]);
        }
    }
}

struct cli_survey cli_survey_take(const struct cli *cli, const struct ocache_topology *t) {
    const char *first = cli->node;
    struct cli_survey s = {.asked = ask_any(cli, first)};

    if (s.asked != NULL && s.asked->member_count > 0) {
        s.report = OC_TAKE(s.asked);
    }
    for (size_t i = 0; i < t->node_count && i < FIRST_MAX && s.report == NULL; i++) {
        first = t->nodes[i].listen_address;
        s.report = ask(cli, first);
    }
    s.members = s.report != NULL ? calloc(s.report->member_count, sizeof *s.members) : NULL;
    if (s.members == NULL) {
        ocache_replication_free(OC_TAKE(s.report));
        return s;
    }
    add_report(&s, s.report);
    for (size_t i = 0; i < s.report->member_count; i++) {
        const struct ocache_member *m = &s.report->members[i];
        bool other = m->health == OCACHE_HEALTH_UP && strcmp(m->id, s.report->node_id) != 0;
        struct ocache_replication *report = other ? ask(cli, m->address) : NULL;

        s.members[i].seen = m;
        s.members[i].vote = s.report->votes[i];
        if (report != NULL) {
            add_report(&s, report);
            s.members[i].report = report;
            s.members[i].asked_at = m->address;
        } else if (strcmp(m->id, s.report->node_id) == 0) {
            s.members[i].report = s.report;
            s.members[i].asked_at = first;
        }
    }
    return s;
}

void cli_survey_done(struct cli_survey *s) {
    for (size_t i = 0; s->report != NULL && i < s->report->member_count; i++) {
        if (s->members[i].report != s->report) {
            ocache_replication_free(s->members[i].report);
        }
    }
    ocache_replication_free(s->report);
    ocache_replication_free(s->asked);
    free(s->members);
}

const struct cli_member *cli_survey_find(const struct cli_survey *s, const char *id) {
    if (s->report == NULL) {
        return NULL;
    }
    size_t at = index_of(s, id);

    return at < s->report->member_count ? &s->members[at] : NULL;
}

/* ---- text ---- */

/* What a member announced before it crashed says nothing about it now. */
static const char *presence_text(const struct ocache_member *m) {
    if (m->health == OCACHE_HEALTH_DOWN && m->presence != OCACHE_PRESENCE_STOPPED) {
        return "unknown";
    }
    return NAME_IN(presences, m->presence);
}

static void print_hidden(const struct cli_member *m) {
    if (m->hiding_nodes > 0) {
        printf("  Hidden: values that %s may have replaced, on %u node(s). They are dropped in "
               "%" PRIu64 " s: start it, or see 'cluster forget --keep-values'\n",
               OC_SHOWN(m->seen->id), m->hiding_nodes, m->removal_in_ms / 1000);
    }
}

static void print_progress(const struct cli_member *m) {
    if (m->copy_total == 0) {
        puts("-");
    } else {
        printf("%u%% of %" PRIu64 " keys\n", cli_percent(m->copy_done, m->copy_total),
               m->copy_total);
    }
}

static void print_cell(const char *text, int width) {
    printf("  %s%*s", OC_SHOWN(text), width - cli_characters(text), "");
}

static void print_members(const struct cli_survey *s) {
    int id_width = cli_characters("MEMBER");
    int zone_width = cli_characters("ZONE");

    for (size_t i = 0; i < s->report->member_count; i++) {
        int id = cli_characters(s->members[i].seen->id);
        int zone = cli_characters(s->members[i].seen->zone);

        id_width = id > id_width ? id : id_width;
        zone_width = zone > zone_width ? zone : zone_width;
    }
    print_cell("MEMBER", id_width);
    print_cell("ZONE", zone_width);
    puts("  HEALTH   ROLE      PRESENCE     HINTS FOR IT  COPYING");
    for (size_t i = 0; i < s->report->member_count; i++) {
        const struct ocache_member *m = s->members[i].seen;

        print_cell(m->id, id_width);
        print_cell(m->zone[0] != 0 ? m->zone : "-", zone_width);
        printf("  %-7s  %-8s  %-11s  %-12" PRIu64 "  ", NAME_IN(healths, m->health),
               NAME_IN(roles, m->role), presence_text(m), s->members[i].hints);
        print_progress(&s->members[i]);
    }
}

/* Rounded up, so that only nothing shows as 0. */
static void print_share(const char *name, uint32_t ppm, const char *before, const char *after) {
    uint64_t tenths = ((uint64_t)ppm + 999) / 1000;

    printf("  %s: %s%" PRIu64 ".%" PRIu64 "%% of the ring%s\n", name, before, tenths / 10,
           tenths % 10, after);
}

/* A member that is filling counts as having no copies, although it may lack only some ranges. */
static bool any_filling(const struct ocache_replication *r) {
    for (size_t i = 0; i < r->member_count; i++) {
        if (r->members[i].presence == OCACHE_PRESENCE_FILLING) {
            return true;
        }
    }
    return false;
}

static void print_shares(const struct ocache_replication *r) {
    if (any_filling(r)) {
        print_share("Under-replicated", r->under_replicated_ppm, "at most ",
                    ", while members are filling");
    } else {
        print_share("Under-replicated", r->under_replicated_ppm, "", "");
    }
    if (r->ownerless_ppm == 0) {
        print_share("Unavailable", r->unavailable_ppm, "", "");
        return;
    }
    print_share("No owner up", r->ownerless_ppm, "",
                "; its keys miss unless they were handed over or written since");
    print_share("Unavailable", r->unavailable_ppm, "", " (errors, not misses)");
}

static void print_voters(const struct ocache_replication *r) {
    const char *separator = "  Voters: ";
    bool any = false;

    for (size_t i = 0; i < r->member_count; i++) {
        if (r->votes[i] != OCACHE_VOTE_NONE) {
            printf("%s%s%s", separator, OC_SHOWN(r->members[i].id),
                   r->votes[i] == OCACHE_VOTE_TIE_BREAKER ? " (breaks a tie)" : "");
            separator = ", ";
            any = true;
        }
    }
    if (any) {
        putchar('\n');
    }
}

static void print_refusal(const struct ocache_replication *r) {
    if (r != NULL && r->refusal[0] != 0) {
        printf("\n%s refuses requests: %s\n", OC_SHOWN(r->node_id), OC_SHOWN(r->refusal));
    }
}

void cli_survey_print(const struct cli_survey *s) {
    const struct ocache_replication *r = s->report;

    print_refusal(s->asked);
    print_refusal(r);
    if (r == NULL) {
        return;
    }
    printf("\nReplication (as %s sees it):\n  Factor: %" PRIu32, OC_SHOWN(r->node_id), r->factor);
    if (r->next_factor != r->factor) {
        printf(", changing to %" PRIu32, r->next_factor);
    }
    if (r->mode == OCACHE_REPLICATION_FALLBACK) {
        puts(", because a node of the ring does not replicate");
    } else {
        putchar('\n');
        print_shares(r);
        print_voters(r);
    }
    for (size_t i = 0; i < r->member_count; i++) {
        print_hidden(&s->members[i]);
        if (r->members[i].wait != OCACHE_WAIT_NONE) {
            printf("  Waiting for %s, which %s\n", OC_SHOWN(r->members[i].id),
                   cli_wait_reason(&r->members[i]));
        }
    }
    putchar('\n');
    print_members(s);
}

void cli_member_print(const struct cli_member *m) {
    if (m == NULL) {
        return;
    }
    printf("Zone: %s\nHealth: %s\nRole: %s\nPresence: %s\nHints For It: %" PRIu64 "\nCopying: ",
           OC_SHOWN(m->seen->zone[0] != 0 ? m->seen->zone : "-"), NAME_IN(healths, m->seen->health),
           NAME_IN(roles, m->seen->role), presence_text(m->seen), m->hints);
    print_progress(m);
}

/* ---- JSON ---- */

void cli_member_print_json(const struct cli_member *m) {
    const struct ocache_member *seen = m->seen;

    cli_print_json_text("{\"id\": ", seen->id);
    cli_print_json_text(", \"address\": ", seen->address);
    cli_print_json_text(", \"zone\": ", seen->zone);
    printf(", \"health\": \"%s\", \"role\": \"%s\", \"presence\": \"%s\", \"wait\": \"%s\"",
           NAME_IN(healths, seen->health), NAME_IN(roles, seen->role),
           NAME_IN(presences, seen->presence), cli_wait_name(seen->wait));
    printf(", \"vote\": \"%s\"", NAME_IN(votes, m->vote));
    printf(", \"hiding_nodes\": %u, \"removal_in_ms\": %" PRIu64, m->hiding_nodes,
           m->removal_in_ms);
    printf(", \"hints\": %" PRIu64 ", \"copy_done\": %" PRIu64 ", \"copy_total\": %" PRIu64 "}",
           m->hints, m->copy_done, m->copy_total);
}

void cli_survey_print_json(const struct cli_survey *s) {
    const struct ocache_replication *r = s->report;

    cli_print_json_text("{\n    \"node_id\": ", r->node_id);
    printf(",\n    \"mode\": \"%s\",\n    \"factor\": %" PRIu32 ",\n    \"next_factor\": %" PRIu32,
           NAME_IN(modes, r->mode), r->factor, r->next_factor);
    cli_print_json_text(",\n    \"refusal\": ", r->refusal);
    printf(",\n    \"ownerless\": %g", r->ownerless_ppm / 1e6);
    printf(",\n    \"under_replicated\": %g,\n    \"unavailable\": %g,\n    \"members\": [",
           r->under_replicated_ppm / 1e6, r->unavailable_ppm / 1e6);
    for (size_t i = 0; i < r->member_count; i++) {
        printf("%s\n      ", i == 0 ? "" : ",");
        cli_member_print_json(&s->members[i]);
    }
    printf("\n    ]\n  }");
}
