/* The routes under /v1/objects. They use the request state, the uploads and the responses of
 * http_api.h, with `plain` set. */
#ifndef OC_OBJECT_HTTP_OBJECTS_H
#define OC_OBJECT_HTTP_OBJECTS_H

#include "object/http/http_api.h"

#define OC_SVC_HTTP_OBJECTS "/v1/objects"
#define OC_SVC_HTTP_RAW     "application/octet-stream"

/* `rest` is the path after OC_SVC_HTTP_OBJECTS. */
void oc_svc_http_objects(struct oc_svc_http *h, struct oc_span rest);
/* Adds the headers that show the expiry of h->value. */
void oc_svc_http_object_headers(struct oc_svc_http *h);

/* 405, with the methods that the path has. */
void oc_svc_http_wrong_method(struct oc_svc_http *h, const char *allowed);
/* As oc_svc_http_read_query, but an unknown parameter is refused. */
bool oc_svc_http_strict_query(struct oc_svc_http *h, struct oc_http_param *params, unsigned count);
/* A complete response. */
void oc_svc_http_reply(struct oc_svc_http *h, int status, const char *type, struct oc_span body);

#endif
