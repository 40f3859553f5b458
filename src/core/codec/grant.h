/* What a bearer token may do, and the words that say so in a token file. */
#ifndef OC_CORE_CODEC_GRANT_H
#define OC_CORE_CODEC_GRANT_H

#include <stdbool.h>
#include <stdint.h>

#include "base/err.h"
#include "base/span.h"

enum oc_right {
    OC_RIGHT_READ = 1,    /* get and list keys */
    OC_RIGHT_WRITE = 2,   /* put, delete and change TTLs; never without OC_RIGHT_READ */
    OC_RIGHT_METRICS = 4, /* figures about the node and the cluster, but no keys */
    OC_RIGHT_ADMIN = 8,   /* everything else; never without all others, or with a prefix */
    OC_RIGHT_ROUTER = 16, /* ask a KV cache manager who has a prefix */
    OC_RIGHTS_ALL = 31,
};

#define OC_GRANT_PREFIXES     16u
#define OC_GRANT_PREFIX_BYTES 255u /* of all prefixes together */

/* Plain data: it may be copied, and compared with memcmp. All zero allows nothing. */
struct oc_grant {
    uint32_t token_id;               /* the same for the same token, also after a reload */
    uint16_t token_count;            /* in its file */
    uint8_t unused;                  /* so that there is no padding */
    uint8_t rights;                  /* enum oc_right */
    uint8_t prefix_count;            /* 0: every key */
    uint8_t ends[OC_GRANT_PREFIXES]; /* in `prefixes` */
    uint8_t prefixes[OC_GRANT_PREFIX_BYTES];
};

/* `words` is what follows the token on its line: read, write, metrics, router, admin and
 * prefix=TEXT (percent-encoded), separated by blanks, then perhaps a # comment. No words at all
 * mean admin. The error does not quote the words, since they may be a misplaced secret. */
int oc_grant_parse(struct oc_span words, struct oc_grant *ret, struct oc_error *err);

/* Is the first word of this line a scope or a separator, such as `read`, `prefix=a`, `read-only` or
 * `---`? As a token, anybody could guess it. A word that is repeated, as in `admin admin`, is meant
 * as a token. */
bool oc_grant_lacks_token(struct oc_span line);
/* Whether a token may be a heading, a mistyped scope, or a token joined to its scope. */
bool oc_grant_token_is_doubtful(struct oc_span token);
/* Whether a token, which is not empty, may be a variable that was not expanded. */
bool oc_grant_token_is_placeholder(struct oc_span token);
/* Whether all of a token is ${NAME}, $(NAME), {{NAME}} or [heading], and so no secret. */
bool oc_grant_token_is_template(struct oc_span token);

/* Does it have all of these rights? Here and below, a NULL grant allows everything. */
static inline bool oc_grant_has(const struct oc_grant *grant, unsigned rights) {
    return grant == NULL || (grant->rights & rights) == rights;
}

/* Does it cover this key, and so every key that starts with it? */
bool oc_grant_covers(const struct oc_grant *grant, struct oc_span key);

#endif
