/* Keys are text, because the object cache takes only UTF-8. All values but packs begin alike. */
#include "core/kv/shared/format.h"

#include <inttypes.h>
#include <stdio.h>

#define LOCATOR_MAGIC UINT32_C(0x4c564b4f) /* "OKVL" */
#define ROOT_MAGIC    UINT32_C(0x52564b4f) /* "OKVR" */
#define LAYOUT_MAGIC  UINT32_C(0x4e564b4f) /* "OKVN" */
#define HEADER_BYTES  12u

/* ---- keys ---- */

void oc_kv_root_key(const char *prefix, struct oc_kv_object_key *ret) {
    OC_CHECK(strlen(prefix) <= OC_KV_PREFIX_BYTES_MAX);
    ret->len = ret->folder_len = (size_t)snprintf(ret->text, sizeof ret->text, "%s/root", prefix);
}

void oc_kv_aging_key(const char *prefix, struct oc_kv_object_key *ret) {
    OC_CHECK(strlen(prefix) <= OC_KV_PREFIX_BYTES_MAX);
    ret->len = ret->folder_len = (size_t)snprintf(ret->text, sizeof ret->text, "%s/aging", prefix);
}

void oc_kv_layout_key(const char *prefix, const struct oc_kv_digest *name,
                      struct oc_kv_object_key *ret) {
    OC_CHECK(strlen(prefix) <= OC_KV_PREFIX_BYTES_MAX);
    ret->len = ret->folder_len =
        (size_t)snprintf(ret->text, sizeof ret->text, "%s/v%u/%s/layout", prefix,
                         OC_KV_SHARED_VERSION, oc_kv_digest_format(name).text);
}

void oc_kv_folder_key(const char *prefix, uint64_t generation, const struct oc_kv_namespace *ns,
                      struct oc_kv_object_key *ret) {
    OC_CHECK(strlen(prefix) <= OC_KV_PREFIX_BYTES_MAX);
    ret->len = ret->folder_len = (size_t)snprintf(
        ret->text, sizeof ret->text, "%s/v%u/%s/%" PRIx64 "-%" PRIx64 "/", prefix,
        OC_KV_SHARED_VERSION, oc_kv_digest_format(&ns->name).text, generation, ns->epoch);
}

void oc_kv_name_key(const char *prefix, const struct oc_kv_digest *name,
                    struct oc_kv_object_key *ret) {
    OC_CHECK(strlen(prefix) <= OC_KV_PREFIX_BYTES_MAX);
    ret->len =
        (size_t)snprintf(ret->text, sizeof ret->text, "%s/v%u/", prefix, OC_KV_SHARED_VERSION);
    if (name != NULL) {
        ret->len += (size_t)snprintf(ret->text + ret->len, sizeof ret->text - ret->len, "%s/",
                                     oc_kv_digest_format(name).text);
    }
    ret->folder_len = ret->len;
}

/* Reads up to 16 hexadecimal digits and the character `end`. */
static bool take_number(struct oc_span key, size_t *at, uint8_t end, uint64_t *ret) {
    static const char digits[] = "0123456789abcdef";
    size_t first = *at;
    const char *digit;

    for (*ret = 0; *at < key.len && *at < first + 16 &&
                   (digit = memchr(digits, key.p[*at], sizeof digits - 1)) != NULL;
         ++*at) {
        *ret = *ret << 4 | (uint64_t)(digit - digits);
    }
    return *at > first && *at < key.len && key.p[(*at)++] == end;
}

/* Returns where the rest of the key begins, or 0. */
static size_t take_name(const char *prefix, struct oc_span key, struct oc_kv_digest *ret) {
    struct oc_kv_object_key all;

    oc_kv_name_key(prefix, NULL, &all);
    size_t at = all.len + 2 * sizeof *ret + 1;
    if (key.len <= at || !oc_span_starts_with(key, oc_span(all.text, all.len)) ||
        key.p[at - 1] != '/' ||
        !oc_kv_digest_parse(oc_span_part(key, all.len, 2 * sizeof *ret), ret)) {
        return 0;
    }
    return at;
}

void oc_kv_label_key(const char *prefix, const struct oc_kv_label_object *label,
                     struct oc_kv_object_key *ret) {
    oc_kv_name_key(prefix, &label->model, ret);
    ret->len +=
        (size_t)snprintf(ret->text + ret->len, sizeof ret->text - ret->len, "n/%s/%" PRIx64 ".",
                         oc_kv_digest_format(&label->name).text, label->epoch);
    OC_CHECK(ret->len < sizeof ret->text);
}

bool oc_kv_label_key_parse(const char *prefix, struct oc_span key, struct oc_kv_label_object *ret) {
    size_t start = take_name(prefix, key, &ret->model), at = start + 2 + 2 * sizeof ret->name + 1;

    return start != 0 && key.len > at && key.p[start] == 'n' && key.p[start + 1] == '/' &&
           oc_kv_digest_parse(oc_span_part(key, start + 2, 2 * sizeof ret->name), &ret->name) &&
           key.p[at - 1] == '/' && take_number(key, &at, '.', &ret->epoch) && at == key.len;
}

bool oc_kv_key_parse(const char *prefix, struct oc_span key, struct oc_kv_key_parts *ret) {
    size_t at = take_name(prefix, key, &ret->name);
    uint64_t generation;

    if (at == 0) {
        return false;
    }
    ret->is_layout = oc_span_equal(oc_span_part(key, at, key.len - at), OC_SPAN_LIT("layout"));
    if (ret->is_layout) {
        at = key.len;
    } else if (!take_number(key, &at, '-', &generation) ||
               !take_number(key, &at, '/', &ret->epoch) || at == key.len ||
               (key.p[at] != 'b' && key.p[at] != 'p')) {
        return false;
    }
    ret->folder_len = at;
    return true;
}

static void set_name(struct oc_kv_object_key *key, char kind, struct oc_span bytes) {
    static const char digits[] = "0123456789abcdef";
    char *at = key->text + key->folder_len;

    OC_CHECK(key->folder_len + 2 + 2 * bytes.len <= sizeof key->text);
    *at++ = kind;
    *at++ = '/';
    for (size_t i = 0; i < bytes.len; i++) {
        *at++ = digits[bytes.p[i] >> 4];
        *at++ = digits[bytes.p[i] & 15];
    }
    key->len = (size_t)(at - key->text);
}

void oc_kv_locator_key(struct oc_kv_object_key *key, struct oc_span hash) {
    set_name(key, 'b', hash);
}

void oc_kv_pack_key(struct oc_kv_object_key *key, uint64_t pack) {
    set_name(key, 'p', oc_span(&pack, sizeof pack));
}

uint64_t oc_kv_pack_name(uint64_t name, uint64_t checksum) {
    const uint64_t both[] = {name, checksum};

    return oc_hash_key(oc_span(both, sizeof both));
}

/* ---- values ---- */

static uint32_t crc_of(struct oc_span key, struct oc_span value) {
    return oc_crc32c(key.len > 0 ? oc_crc32c(0, key.p, key.len) : 0, value.p + 8, value.len - 8);
}

static void seal(uint8_t *value, size_t len, uint32_t magic, struct oc_span key) {
    oc_store32(value, magic);
    oc_store32(value + 8, OC_KV_SHARED_VERSION);
    oc_store32(value + 4, crc_of(key, oc_span(value, len)));
}

static int check_header(struct oc_span value, uint32_t magic, struct oc_span key) {
    if (value.len < HEADER_BYTES || oc_load32(value.p) != magic ||
        oc_load32(value.p + 4) != crc_of(key, value)) {
        return OC_E_DATA_LOSS;
    }
    return oc_load32(value.p + 8) == OC_KV_SHARED_VERSION ? 0 : OC_E_UNIMPLEMENTED;
}

void oc_kv_locator_encode(const struct oc_kv_locator *l, struct oc_span key,
                          uint8_t dst[OC_KV_LOCATOR_BYTES]) {
    oc_store32(dst + 12, l->index);
    oc_store64(dst + 16, l->pack);
    oc_store64(dst + 24, l->checksum);
    seal(dst, OC_KV_LOCATOR_BYTES, LOCATOR_MAGIC, key);
}

bool oc_kv_locator_parse(struct oc_span bytes, struct oc_span key, struct oc_kv_locator *ret) {
    if (bytes.len != OC_KV_LOCATOR_BYTES || check_header(bytes, LOCATOR_MAGIC, key) != 0 ||
        oc_load32(bytes.p + 12) >= OC_KV_PACK_BLOCKS) {
        return false;
    }
    *ret = (struct oc_kv_locator){.index = (uint16_t)oc_load32(bytes.p + 12),
                                  .pack = oc_load64(bytes.p + 16),
                                  .checksum = oc_load64(bytes.p + 24)};
    return true;
}

size_t oc_kv_layout_bytes(size_t slot_count) {
    return HEADER_BYTES + 8 * slot_count;
}

void oc_kv_layout_encode(const struct oc_kv_namespace *ns, struct oc_span key, uint8_t *dst) {
    for (size_t i = 0; i < ns->slot_count; i++) {
        oc_store64(dst + oc_kv_layout_bytes(i), ns->slot_offsets[i + 1] - ns->slot_offsets[i]);
    }
    seal(dst, oc_kv_layout_bytes(ns->slot_count), LAYOUT_MAGIC, key);
}

size_t oc_kv_layout_parse(struct oc_span bytes, struct oc_span key,
                          uint64_t ret[OC_KV_FRAME_SLOTS_MAX]) {
    size_t count = check_header(bytes, LAYOUT_MAGIC, key) == 0 ? (bytes.len - HEADER_BYTES) / 8 : 0;

    if (count > OC_KV_FRAME_SLOTS_MAX || bytes.len != oc_kv_layout_bytes(count)) {
        return 0;
    }
    for (size_t i = 0; i < count; i++) {
        ret[i] = oc_load64(bytes.p + oc_kv_layout_bytes(i));
    }
    return count;
}

size_t oc_kv_root_encode(uint64_t generation, const struct oc_kv_epochs *epochs,
                         struct oc_buf *out) {
    uint8_t start[HEADER_BYTES + 8] = {0};

    oc_store64(start + HEADER_BYTES, generation);
    out->len = 0;
    if (oc_buf_append(out, start, sizeof start) != 0 || oc_kv_state_encode(epochs, out) != 0) {
        return 0;
    }
    seal(out->data, out->len, ROOT_MAGIC, OC_SPAN_EMPTY);
    return out->len;
}

int oc_kv_root_parse(struct oc_span bytes, uint64_t *ret_generation, struct oc_kv_epochs *ret) {
    const size_t state_at = HEADER_BYTES + 8;
    int r = check_header(bytes, ROOT_MAGIC, OC_SPAN_EMPTY);

    if (r != 0) {
        return r;
    }
    if (bytes.len < state_at || oc_load64(bytes.p + HEADER_BYTES) == 0) {
        return OC_E_DATA_LOSS;
    }
    *ret_generation = oc_load64(bytes.p + HEADER_BYTES);
    return oc_kv_state_parse(oc_span_part(bytes, state_at, bytes.len - state_at), ret);
}
