/* The shared tier's objects, version 1. README.md has the layout of each.
 *
 * A pack holds the bytes of some blocks of one namespace. Each block has a locator, which is found
 * by the block's hash and names its pack. The root holds the drops, and the generation that is part
 * of their keys. A layout holds the slot sizes of a namespace. A label is an empty object, whose
 * key says that a namespace belongs to a model. */
#ifndef OC_CORE_KV_SHARED_FORMAT_H
#define OC_CORE_KV_SHARED_FORMAT_H

#include "core/kv/ssd/format.h"

#define OC_KV_SHARED_VERSION   1u
#define OC_KV_PREFIX_BYTES_MAX 128u
#define OC_KV_PACK_BLOCKS      1000u
#define OC_KV_LOCATOR_BYTES    32u
#define OC_KV_ROOT_BYTES_MAX   (20u + OC_KV_STATE_BYTES_MAX)

struct oc_kv_object_key {
    size_t len, folder_len; /* the folder is the part that all keys of a namespace share */
    char text[OC_KV_PREFIX_BYTES_MAX + 128 + 2 * OC_KV_HASH_MAX];
};

void oc_kv_root_key(const char *prefix, struct oc_kv_object_key *ret);
void oc_kv_aging_key(const char *prefix, struct oc_kv_object_key *ret);
void oc_kv_layout_key(const char *prefix, const struct oc_kv_digest *name,
                      struct oc_kv_object_key *ret);
void oc_kv_folder_key(const char *prefix, uint64_t generation, const struct oc_kv_namespace *ns,
                      struct oc_kv_object_key *ret);
/* What all keys of a name begin with, or with NULL those of all names. */
void oc_kv_name_key(const char *prefix, const struct oc_kv_digest *name,
                    struct oc_kv_object_key *ret);
/* These two replace what follows the key's folder. */
void oc_kv_locator_key(struct oc_kv_object_key *key, struct oc_span hash);
void oc_kv_pack_key(struct oc_kv_object_key *key, uint64_t pack);

struct oc_kv_key_parts {
    struct oc_kv_digest name;
    bool is_layout;
    uint64_t epoch;    /* of a folder */
    size_t folder_len; /* of a layout: the whole key */
};

/* False unless it is a layout, a locator or a pack. */
bool oc_kv_key_parse(const char *prefix, struct oc_span key, struct oc_kv_key_parts *ret);

/* It lies among the keys of the model's name, where the purge after that model's drop meets it. */
struct oc_kv_label_object {
    struct oc_kv_digest model, name;
    uint64_t epoch; /* of the name */
};

void oc_kv_label_key(const char *prefix, const struct oc_kv_label_object *label,
                     struct oc_kv_object_key *ret);
bool oc_kv_label_key_parse(const char *prefix, struct oc_span key, struct oc_kv_label_object *ret);

struct oc_kv_locator {
    uint64_t pack;
    uint64_t checksum; /* see oc_kv_block_checksum */
    uint16_t index;    /* of the block in the pack */
};

/* A pack is named after its contents, so two managers that write the same blocks store them once.
 * Start with 0, and add the checksum of each block. */
uint64_t oc_kv_pack_name(uint64_t name, uint64_t checksum);

void oc_kv_locator_encode(const struct oc_kv_locator *l, struct oc_span key,
                          uint8_t dst[OC_KV_LOCATOR_BYTES]);
/* False if it is damaged, of another version, or belongs under another key. */
bool oc_kv_locator_parse(struct oc_span bytes, struct oc_span key, struct oc_kv_locator *ret);

size_t oc_kv_layout_bytes(size_t slot_count);
void oc_kv_layout_encode(const struct oc_kv_namespace *ns, struct oc_span key, uint8_t *dst);
/* Returns the number of slots, or 0 for the same reasons. The sizes are not checked. */
size_t oc_kv_layout_parse(struct oc_span bytes, struct oc_span key,
                          uint64_t ret[OC_KV_FRAME_SLOTS_MAX]);

/* Replaces what `out` has, and returns the length; 0 without memory. The generation is not 0. */
size_t oc_kv_root_encode(uint64_t generation, const struct oc_kv_epochs *epochs,
                         struct oc_buf *out);
/* OC_E_UNIMPLEMENTED: it is intact, but of another version. OC_E_DATA_LOSS: it is damaged. */
int oc_kv_root_parse(struct oc_span bytes, uint64_t *ret_generation, struct oc_kv_epochs *ret);

#endif
