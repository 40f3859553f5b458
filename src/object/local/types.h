/* The content types of large values that were read lately. On disk a type is verified together with
 * the value's first 256 KiB, which a HEAD or a later range does not need. An entry belongs to one
 * write of one key, so it is never outdated. Thread-safe. */
#ifndef OC_OBJECT_LOCAL_TYPES_H
#define OC_OBJECT_LOCAL_TYPES_H

#include "object/op/op.h"

struct oc_types;

struct oc_types *oc_types_new(void);    /* NULL when out of memory */
void oc_types_free(struct oc_types *t); /* NULL is allowed */

/* Both types have obj->type_len bytes. */
void oc_types_note(struct oc_types *t, struct oc_span key, const struct oc_object *obj,
                   const uint8_t *type);
bool oc_types_find(struct oc_types *t, struct oc_span key, const struct oc_object *obj,
                   uint8_t ret[OC_OP_TYPE_MAX]);

#endif
