/* Changes of one key. A caller reads the key, applies any number of changes to that state at one
 * instant, and stores the result with one write. Applying is deterministic, so a caller may apply
 * the same changes again later instead of keeping their results. Times are Unix milliseconds. */
#ifndef OC_CORE_UPDATE_CHANGE_H
#define OC_CORE_UPDATE_CHANGE_H

#include "core/update/number.h"

struct oc_lifetime {
    enum oc_lifetime_kind {
        /* The client has set none, so conditions treat it like NEVER. The node's default TTL ends
         * it at `ms`, which is 0 until it is stored. */
        OC_LIFETIME_DEFAULT,
        OC_LIFETIME_FOR,   /* `ms` from now */
        OC_LIFETIME_UNTIL, /* the time `ms` */
        OC_LIFETIME_NEVER,
        OC_LIFETIME_KEEP, /* only in a change */
        OC_LIFETIME_MORE, /* `ms` after the present end; only in OC_CHANGE_EXPIRE with OC_ONLY_XX */
    } kind;
    int64_t ms;
};

#define OC_LIFETIME_NO_END INT64_MAX
struct oc_lifetime oc_lifetime_stored(uint64_t expires_at_ms, bool is_default);
/* The end that a client has set, or OC_LIFETIME_NO_END. */
int64_t oc_lifetime_end_ms(struct oc_lifetime lifetime, uint64_t now_ms);

enum oc_change_action {
    OC_CHANGE_PUT,
    OC_CHANGE_EXPIRE,
    OC_CHANGE_DELETE,
    OC_CHANGE_ADD,
    OC_CHANGE_ADD_FLOAT,
    OC_CHANGE_READ,
    OC_CHANGE_READ_END, /* reports when the key expires, so that time must be stored exactly */
};

/* NX and XX concern the expiry for OC_CHANGE_EXPIRE, and else the key. EQ concerns the value. */
enum { OC_ONLY_NX = 1, OC_ONLY_XX = 2, OC_ONLY_GT = 4, OC_ONLY_LT = 8, OC_ONLY_EQ = 16 };

/* All zero is an unconditional put. */
struct oc_change {
    enum oc_change_action action;
    uint8_t only;
    bool get;          /* the caller wants the bytes of the value before it */
    bool ignores_past; /* of OC_CHANGE_EXPIRE: a time that has passed succeeds without a change */
    struct oc_lifetime lifetime;
    struct oc_span value;  /* of a put */
    struct oc_span equals; /* for OC_ONLY_EQ */
    union {
        int64_t by;
        long double by_float;
    };
};

/* Whether it can put or remove the value, and not only read it or move its expiry. */
bool oc_change_writes_value(const struct oc_change *change, uint64_t now_ms);

/* What a list of changes needs. All zero for an empty list. */
struct oc_change_needs {
    uint32_t count;
    bool blind;          /* the first one replaces the key, so nothing needs to be read */
    bool replaced;       /* one of them does, so later ones need nothing of what was stored */
    bool inspects;       /* before that, one depends on more than whether the key exists */
    bool get;            /* the bytes of the stored value, however long it is */
    uint64_t read_bytes; /* ... or only if it has at most so many */
    size_t room_bytes;   /* for the text of a counter */
    size_t put_bytes;    /* of the longest value */
};

void oc_change_needs_add(struct oc_change_needs *needs, const struct oc_change *change);

#define OC_VERSION_UNSTORED UINT64_MAX

/* All zero is an absent key. */
struct oc_key_state {
    uint64_t version;     /* 0: absent. After a change: OC_VERSION_UNSTORED */
    struct oc_span value; /* `p` may be NULL if the bytes are not needed */
    struct oc_lifetime lifetime;
    bool replaced; /* a change has put or deleted the value */
};

struct oc_change_result {
    const char *error; /* Valkey's, and nothing has changed; or NULL */
    bool applied;      /* it is not a read, its conditions held, and it had a key to act on */
    int64_t number;    /* after OC_CHANGE_ADD */
};

/* Afterwards key->value may point into the change's value, or into `room` of needs.room_bytes. */
struct oc_change_result oc_change_apply(const struct oc_change *change, struct oc_key_state *key,
                                        uint64_t now_ms, uint8_t *room);

enum oc_key_write { OC_KEY_UNCHANGED, OC_KEY_PUT, OC_KEY_SET_TTL, OC_KEY_DELETE };

/* The write that turns what was read into `key`. */
enum oc_key_write oc_change_write(const struct oc_key_state *read, const struct oc_key_state *key);

#endif
