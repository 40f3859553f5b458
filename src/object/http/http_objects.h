/* The routes under /v1/objects and /v1/batch. They use the request state, the uploads and the
 * responses of http_api.h, with `plain` set. */
#ifndef OC_OBJECT_HTTP_OBJECTS_H
#define OC_OBJECT_HTTP_OBJECTS_H

#include "object/http/http_api.h"

#define OC_SVC_HTTP_OBJECTS "/v1/objects"
#define OC_SVC_HTTP_BATCHES "/v1/batch/"
#define OC_SVC_HTTP_RAW     "application/octet-stream"

/* `rest` is the path after OC_SVC_HTTP_OBJECTS. */
void oc_svc_http_objects(struct oc_svc_http *h, struct oc_span rest);
/* Adds the headers that show the expiry of h->value. */
void oc_svc_http_object_headers(struct oc_svc_http *h);

/* http_batch.c. `action` is "get", "put" or "delete". */
void oc_svc_http_batch(struct oc_svc_http *h, struct oc_span action);
void oc_svc_http_batch_piece(struct oc_svc_http *h, struct oc_span bytes);
void oc_svc_http_batch_end(struct oc_svc_http *h);
void oc_svc_http_batch_done(struct oc_svc_http *h); /* when any request closes */

/* Of a write's result. `creates`: it is a put of a key that must be absent. */
int oc_svc_http_write_status(const struct oc_op_result *result, bool creates);
/* 405, with the methods that the path has. */
void oc_svc_http_wrong_method(struct oc_svc_http *h, const char *allowed);
/* As oc_svc_http_read_query, but an unknown parameter is refused. */
bool oc_svc_http_strict_query(struct oc_svc_http *h, struct oc_http_param *params, unsigned count);
/* A complete response. */
void oc_svc_http_reply(struct oc_svc_http *h, int status, const char *type, struct oc_span body);

#endif
