/* What the two daemons' pages at /ui share. Their style sheet and script helpers are in ui/. */
#ifndef OC_SERVER_UI_H
#define OC_SERVER_UI_H

#include "rpc/server.h"

/* Replies 200 with headers that confine the page to its own files. */
void oc_ui_reply(struct oc_http *req, const char *type, struct oc_span body);
/* The route /ui/. */
void oc_ui_redirect(struct oc_http *req, void *service);
/* The route /ui/page.css. */
void oc_ui_style(struct oc_http *req, void *service);

#endif
