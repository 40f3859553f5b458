/* A record has a content type, but no field for HTTP's Content-Encoding. So the encoding is stored
 * as the type's last parameter: `text/html;ocache-encoding="gzip"`. That is still a media type,
 * so it needs no new format. */
#ifndef OC_CODEC_STORED_TYPE_H
#define OC_CODEC_STORED_TYPE_H

#include "base/span.h"

#define OC_STORED_TYPE_MAX 255u

/* Either may be empty. */
struct oc_representation {
    struct oc_span type, encoding;
};

/* Sets *ret to the text to store, which may lie in `room`. False: the encoding is malformed or does
 * not fit, and *ret is the type alone. */
bool oc_stored_type_join(struct oc_representation given, uint8_t room[OC_STORED_TYPE_MAX],
                         struct oc_span *ret);
/* The results point into `stored`. */
struct oc_representation oc_stored_type_split(struct oc_span stored);

#endif
