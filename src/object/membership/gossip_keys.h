/* The keys that seal the gossip, from a file that only its owner and group can read: a base64 key
 * of 16, 24 or 32 bytes a line, `#` for comments. The first seals; each opens. To change the key
 * without a pause: add the new one at the end everywhere, move it to the front everywhere, take the
 * old one away, reloading after each step. */
#ifndef OC_OBJECT_GOSSIP_KEYS_H
#define OC_OBJECT_GOSSIP_KEYS_H

#include "core/swim/envelope.h"
#include "io/aead.h"

#define OC_GOSSIP_KEYS_MAX       16u
#define OC_GOSSIP_KEYS_FILE_MAX  16384u
#define OC_GOSSIP_SEALED_VERSION 1 /* what we seal with; 0 has the plain bytes padded */

struct oc_gossip_ring {
    struct oc_aead_key keys[OC_GOSSIP_KEYS_MAX];
    unsigned count;
};

/* The text of a file. 0, or OC_E_INVALID and the line that is wrong (0: there is no key at all). */
int oc_gossip_ring_parse(struct oc_span text, struct oc_gossip_ring *ret, unsigned *ret_line);

struct oc_auth;
struct oc_gossip_keys;

int oc_gossip_keys_new(const char *path, struct oc_gossip_keys **ret, struct oc_error *err);
/* Keys from the node's admin tokens, which follow each reload of those. Nodes that share one token
 * can read each other's gossip. `auth` outlives them. */
int oc_gossip_keys_derive(struct oc_auth *auth, struct oc_gossip_keys **ret, struct oc_error *err);
/* Read the file again; when it is not usable the keys stay as they are. Any thread. */
int oc_gossip_keys_reload(struct oc_gossip_keys *k, struct oc_error *err);
void oc_gossip_keys_free(struct oc_gossip_keys *k); /* NULL is fine */
/* Any thread; outlived by the keys. */
const struct oc_envelope_cipher *oc_gossip_keys_cipher(const struct oc_gossip_keys *k);

#endif
