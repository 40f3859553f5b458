/* The names under which Redis keys are stored. A Redis key is any bytes in one of 16 databases, and
 * a stored name is 1 to OC_KEY_MAX bytes of UTF-8, which nodes of every release can carry.
 *
 *     name = [OTHERS, two digits] head [ESCAPE, tail]
 *
 * The first part is there in databases 1 to 15. The head is the longest start of the key that is
 * UTF-8 and has no MARK. The last part is there unless the head is the whole key and not empty; the
 * tail is the rest of the key, each byte as the character with that number. So a text key of
 * database 0 is its own name, any other begins with the same text as its name, and no two keys
 * share a name. This is a stored format: it must never change. */
#ifndef OC_CODEC_RESP_KEY_H
#define OC_CODEC_RESP_KEY_H

#include "base/span.h"
#include "core/seglog/format.h"

#define OC_RESP_DATABASES 16u
/* U+10FFFF, so that it sorts after all text, and 71 random bits, so that no key has it by chance.
 */
#define OC_RESP_LAST_CHAR "\U0010ffff"
#define OC_RESP_MARK      OC_RESP_LAST_CHAR "G5yjGQQV1ekn"
#define OC_RESP_OTHERS    OC_RESP_MARK "#"
#define OC_RESP_ESCAPE    OC_RESP_MARK "="
/* Sorts after all names of databases 1 to 15, and before the next name of database 0. */
#define OC_RESP_PAST_OTHERS OC_RESP_MARK "$"
#define OC_RESP_KEY_FITS    32000u /* a key of at most so many bytes always has a name */

/* A quick test for the usual key, which is its own name in database 0. */
static inline bool oc_resp_key_is_ascii(struct oc_span key) {
    uint64_t bits = key.len >= 8 ? oc_load64(key.p + key.len - 8) : 0;

    for (size_t i = 0; i + 8 < key.len; i += 8) {
        bits |= oc_load64(key.p + i);
    }
    for (size_t i = 0; key.len < 8 && i < key.len; i++) {
        bits |= key.p[i];
    }
    return (bits & UINT64_C(0x8080808080808080)) == 0 && key.len > 0 && key.len <= OC_KEY_MAX;
}

/* Each `room` has OC_KEY_MAX bytes. Results point into it or into the argument. */

/* Empty: the name would be too long. */
struct oc_span oc_resp_key_encode(unsigned db, struct oc_span key, uint8_t *room);
/* False: this is not the name of a key of that database. The name is UTF-8. */
bool oc_resp_key_decode(unsigned db, struct oc_span name, uint8_t *room, struct oc_span *ret);
/* UTF-8 that begins the name of every key with this prefix, and possibly others. */
struct oc_span oc_resp_key_prefix(unsigned db, struct oc_span prefix, uint8_t *room);
/* The shortest prefix of whole characters that this name shares with none of databases 1 to 15.
 * Empty if there is none. */
struct oc_span oc_resp_key_apart(struct oc_span name);

#endif
