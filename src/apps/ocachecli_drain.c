/* `cluster drain`: starts the drain and follows it. A node that has drained stops, just as one that
 * has crashed, so another member must confirm that it has left. */
#include <inttypes.h>
#include <string.h>

#include "apps/ocachecli_replication.h"
#include "base/mem.h"

#define LINE_BYTES    (sizeof(struct oc_shown) + 128)
#define WITNESSES_MAX 3u
#define UNHEARD_MAX   60u /* rounds in which no node answered */

struct drain {
    struct cli *cli;
    struct ocache_replication *last; /* the node's latest report */
    uint64_t values_before, bytes_before;
    char line[LINE_BYTES]; /* the last one shown */
    bool line_open;        /* on a terminal: it has no newline yet */
    bool begun;            /* it has reported the role DRAINING */
    unsigned unheard;
};

enum outcome { GOING_ON, LEFT, STOPPED_EARLY, UNHEARD };

/* ---- showing ---- */

/* The member to name: one that is down before any other, and never the node for its own copies. */
static const struct ocache_member *awaited(const struct ocache_replication *r) {
    const struct ocache_member *first = NULL;

    for (size_t i = 0; i < r->member_count; i++) {
        const struct ocache_member *m = &r->members[i];

        if (m->wait == OCACHE_WAIT_DOWN) {
            return m;
        }
        if (first == NULL && m->wait != OCACHE_WAIT_NONE && r->copy_total == 0 &&
            strcmp(m->id, r->node_id) != 0) {
            first = m;
        }
    }
    return first;
}

static void end_line(struct drain *d) {
    if (d->line_open) {
        putchar('\n');
        (void)fflush(stdout); /* cli_flush reports a failure */
    }
    d->line_open = false;
}

static void print_json(const struct ocache_replication *r, uint64_t values, uint64_t sent,
                       const struct ocache_member *m) {
    cli_print_json_text("{\"draining\": ", r->node_id);
    printf(", \"copy_done\": %" PRIu64 ", \"copy_total\": %" PRIu64 ", \"bytes_sent\": %" PRIu64,
           r->copy_done, r->copy_total, sent);
    printf(", \"values_sent\": %" PRIu64, values);
    if (m != NULL) {
        cli_print_json_text(", \"waiting_for\": ", m->id);
        printf(", \"reason\": \"%s\"", cli_wait_name(m->wait));
    }
    puts("}");
}

/* Prints only what differs from the last time. */
static void show(struct drain *d) {
    const struct ocache_replication *r = d->last;
    const struct ocache_member *m = awaited(r);
    uint64_t values = r->values_sent > d->values_before ? r->values_sent - d->values_before : 0;
    uint64_t sent = r->bytes_sent > d->bytes_before ? r->bytes_sent - d->bytes_before : 0;
    unsigned percent = r->copy_total > 0 ? cli_percent(r->copy_done, r->copy_total) : 100;
    char line[LINE_BYTES], size[CLI_SIZE_BYTES];

    if (m != NULL) {
        (void)snprintf(line, sizeof line, "Waiting for %s, which %s", OC_SHOWN(m->id),
                       cli_wait_reason(m));
    } else {
        (void)snprintf(line, sizeof line, "%u%% of the keys copied, %" PRIu64 " value%s (%s) sent",
                       percent, values, values == 1 ? "" : "s", cli_size_text(sent, size));
    }
    if (strcmp(line, d->line) == 0) {
        return;
    }
    memcpy(d->line, line, sizeof line);
    if (d->cli->opt->json) {
        print_json(r, values, sent, m);
    } else if (m == NULL && cli_to_terminal()) {
        cli_print_bar(stdout, percent, line);
        d->line_open = true;
    } else {
        end_line(d);
        puts(line);
    }
}

/* ---- following ---- */

static enum outcome verdict_of(const struct ocache_replication *witness, const char *id) {
    for (size_t i = 0; i < witness->member_count; i++) {
        if (strcmp(witness->members[i].id, id) == 0) {
            return witness->members[i].health == OCACHE_HEALTH_DOWN ? STOPPED_EARLY : GOING_ON;
        }
    }
    return LEFT;
}

static enum outcome ask_others(const struct drain *d, const struct ocache_options *opt) {
    enum outcome outcome = UNHEARD;
    unsigned asked = 0;

    for (size_t i = 0; i < d->last->member_count && outcome == UNHEARD && asked < WITNESSES_MAX;
         i++) {
        const struct ocache_member *m = &d->last->members[i];
        struct ocache_replication *witness = NULL;

        if (m->health == OCACHE_HEALTH_DOWN || strcmp(m->id, d->last->node_id) == 0) {
            continue;
        }
        asked++;
        if (ocache_replication_get(d->cli->client, m->address, opt, &witness, NULL) == 0 &&
            witness->member_count > 0) {
            outcome = verdict_of(witness, d->last->node_id);
        }
        ocache_replication_free(witness);
    }
    return outcome;
}

static enum outcome look(struct drain *d) {
    struct ocache_options opt = cli_operation(d->cli);
    struct ocache_replication *now = NULL;

    if (ocache_replication_get(d->cli->client, d->cli->opt->addr.items[0], &opt, &now, NULL) != 0 ||
        now->member_count == 0) {
        ocache_replication_free(now);
        enum outcome outcome = ask_others(d, &opt);

        d->unheard = outcome == UNHEARD ? d->unheard + 1 : 0;
        return outcome == UNHEARD && d->unheard < UNHEARD_MAX ? GOING_ON : outcome;
    }
    ocache_replication_free(d->last);
    d->last = now;
    d->unheard = 0;
    if (now->role == OCACHE_ROLE_REMOVED) {
        return ask_others(d, &opt) == GOING_ON ? GOING_ON : LEFT;
    }
    if (now->role != OCACHE_ROLE_DRAINING && d->begun) {
        return LEFT; /* a supervisor has restarted it since, and it has joined again */
    }
    if (now->role != OCACHE_ROLE_DRAINING) {
        /* The node begins a little after the request, and forgets it if it restarts before. */
        (void)ocache_cluster_drain(d->cli->client, &opt, NULL); /* repeated in the next round */
        return GOING_ON;
    }
    d->begun = true;
    show(d);
    return GOING_ON;
}

static int finish(struct drain *d, enum outcome outcome) {
    const char *id = d->last->node_id;

    if (outcome == LEFT && d->line_open) {
        cli_print_bar(stdout, 100, "100% of the keys copied");
    }
    end_line(d);
    if (outcome != LEFT) {
        fprintf(stderr, "Error: %s %s\n", OC_SHOWN(id),
                outcome == STOPPED_EARLY ? "stopped before it was drained. Start it to continue."
                : outcome == UNHEARD     ? "does not answer, and neither do the other members."
                                         : "is still draining; only this command has ended.");
        return CLI_FAILED;
    }
    if (d->cli->opt->json) {
        cli_print_json_text("{\"drained\": ", id);
        puts("}");
    } else {
        printf("%s has left the cluster\n", OC_SHOWN(id));
    }
    return cli_flush();
}

int cli_drain(struct cli *cli) {
    struct ocache_options opt = cli_operation(cli);
    struct ocache_error err = {0};
    struct drain d = {.cli = cli};
    enum outcome outcome = GOING_ON;

    if (cli->opt->addr.count != 1) {
        fprintf(stderr, "Error: 'cluster drain' needs exactly one address in --addr.\n");
        return CLI_FAILED;
    }
    /* The report comes first: a node with few keys is gone right after the request. */
    if (ocache_replication_get(cli->client, cli->opt->addr.items[0], &opt, &d.last, &err) != 0 ||
        ocache_cluster_drain(cli->client, &opt, &err) != 0) {
        ocache_replication_free(d.last);
        if (err.code != OCACHE_UNIMPLEMENTED) {
            return cli_failed("Drain", &err);
        }
        fprintf(stderr, "Error: this node cannot be drained. It is a Go node, runs an earlier "
                        "release, or is embedded in another program.\n");
        return CLI_FAILED;
    }
    d.values_before = d.last->values_sent;
    d.bytes_before = d.last->bytes_sent;
    while (!cli_interrupted() && (outcome = look(&d)) == GOING_ON && cli_flush() == 0) {
        cli_wait_interval(cli);
    }
    int rc = finish(&d, outcome);

    ocache_replication_free(d.last);
    return rc;
}
