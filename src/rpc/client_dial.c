/* Makes the TCP connection of a channel. With a fallback there are two ways to the server, and they
 * race as in RFC 8305: a name server or an outdated address may not answer at all. */
#include <stdio.h>
#include <string.h>

#include "rpc/client_internal.h"

#define HEAD_START_MS 100u

static void start_second(struct client_dial *d);

static void on_connected(void *arg, struct oc_tcp *tcp, const struct oc_error *err) {
    struct client_attempt *attempt = arg;
    struct oc_channel *ch = attempt->ch;
    struct client_dial *d = &ch->dial;

    attempt->connect = NULL;
    if (tcp != NULL) {
        d->used_fallback = attempt->addr == d->fallback;
        client_dial_cancel(d);
        client_channel_connected(ch, tcp, NULL);
        return;
    }
    start_second(d);
    if (d->first.connect == NULL && d->second.connect == NULL) {
        client_channel_connected(ch, NULL, err);
    }
}

static int start(struct client_attempt *attempt) {
    const struct oc_channel *ch = attempt->ch;

    return oc_tcp_connect(ch->loop, attempt->addr, ch->cfg.connect_timeout_ms, on_connected,
                          attempt, &attempt->connect);
}

static void start_second(struct client_dial *d) {
    oc_timer_stop(&d->head_start);
    if (d->second_due) {
        d->second_due = false;
        (void)start(&d->second); /* the result of the first attempt then stands */
    }
}

static void on_head_start_over(struct oc_timer *timer) {
    start_second(OC_CONTAINER(timer, struct client_dial, head_start));
}

void client_dial_init(struct oc_channel *ch) {
    ch->dial.first.ch = ch;
    ch->dial.second.ch = ch;
    oc_timer_init(&ch->dial.head_start, ch->loop, on_head_start_over);
}

int client_dial_start(struct oc_channel *ch) {
    const struct oc_channel_fallback *source = &ch->cfg.fallback;
    struct client_dial *d = &ch->dial;
    struct oc_fallback found;

    d->first.addr = ch->addr;
    d->second.addr = d->fallback;
    d->fallback[0] = '\0';
    if (!ch->named || source->find == NULL || !source->find(source->arg, &found)) {
        return start(&d->first);
    }
    (void)snprintf(d->fallback, sizeof d->fallback, "%s%s", found.host, strrchr(ch->addr, ':'));
    if (found.preferred) {
        d->first.addr = d->fallback;
        d->second.addr = ch->addr;
    }
    int r = start(&d->first);
    if (r == 0) {
        d->second_due = true;
        (void)oc_timer_start(&d->head_start, HEAD_START_MS, 0); /* else after the first fails */
    }
    return r;
}

bool client_dial_has_fallback(const struct oc_channel *ch) {
    return ch->dial.fallback[0] != '\0';
}

void client_dial_misled(struct oc_channel *ch) {
    if (client_dial_has_fallback(ch)) {
        ch->cfg.fallback.prefer(ch->cfg.fallback.arg, !ch->dial.used_fallback);
    }
}

void client_dial_cancel(struct client_dial *d) {
    oc_timer_stop(&d->head_start);
    d->second_due = false;
    if (d->first.connect != NULL) {
        oc_tcp_connect_cancel(OC_TAKE(d->first.connect));
    }
    if (d->second.connect != NULL) {
        oc_tcp_connect_cancel(OC_TAKE(d->second.connect));
    }
}
