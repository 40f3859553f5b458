/* The rules are those of Valkey's string commands. */
#include "core/update/change.h"

#include <inttypes.h>
#include <math.h>
#include <stdio.h>

#include "base/check.h"
#include "core/seglog/expiry.h"

/* ---- lifetimes ---- */

struct oc_lifetime oc_lifetime_stored(uint64_t expires_at_ms, bool is_default) {
    if (expires_at_ms == 0) {
        return (struct oc_lifetime){OC_LIFETIME_NEVER, 0};
    }
    return (struct oc_lifetime){is_default ? OC_LIFETIME_DEFAULT : OC_LIFETIME_UNTIL,
                                (int64_t)expires_at_ms};
}

int64_t oc_lifetime_end_ms(struct oc_lifetime lifetime, uint64_t now_ms) {
    const int64_t latest_ms = (int64_t)OC_EXPIRY_MAX_MS;
    int64_t end_ms = lifetime.ms;

    if (lifetime.kind != OC_LIFETIME_FOR && lifetime.kind != OC_LIFETIME_UNTIL) {
        return OC_LIFETIME_NO_END;
    }
    if (lifetime.kind == OC_LIFETIME_FOR && end_ms < latest_ms) {
        end_ms += (int64_t)now_ms;
    }
    return end_ms < latest_ms ? end_ms : latest_ms;
}

/* ---- needs ---- */

static size_t room_for(const struct oc_change *change) {
    switch (change->action) {
    case OC_CHANGE_ADD:
        return OC_INTEGER_BYTES;
    case OC_CHANGE_ADD_FLOAT:
        return OC_FLOAT_BYTES;
    default:
        return 0;
    }
}

bool oc_change_writes_value(const struct oc_change *change, uint64_t now_ms) {
    if (change->lifetime.kind == OC_LIFETIME_MORE) {
        return change->lifetime.ms < 0;
    }
    if (change->action == OC_CHANGE_EXPIRE) {
        return oc_lifetime_end_ms(change->lifetime, now_ms) <= (int64_t)now_ms;
    }
    return change->action != OC_CHANGE_READ && change->action != OC_CHANGE_READ_END;
}

static size_t larger(size_t a, size_t b) {
    return a > b ? a : b;
}

void oc_change_needs_add(struct oc_change_needs *needs, const struct oc_change *change) {
    bool always_puts = change->action == OC_CHANGE_PUT && change->only == 0;

    if (needs->count == 0) {
        needs->blind = always_puts && !change->get && change->lifetime.kind != OC_LIFETIME_KEEP;
    }
    if (!needs->replaced) {
        needs->get = needs->get || change->get;
        needs->read_bytes = larger(needs->read_bytes, larger(room_for(change), change->equals.len));
        needs->replaced = always_puts || (change->action == OC_CHANGE_DELETE && change->only == 0);
        if (!needs->replaced || change->get || change->lifetime.kind == OC_LIFETIME_KEEP) {
            needs->inspects = true;
        }
    }
    needs->room_bytes = larger(needs->room_bytes, room_for(change));
    needs->put_bytes = larger(needs->put_bytes, change->value.len);
    needs->count++;
}

/* ---- applying ---- */

static bool conditions_hold(const struct oc_change *change, const struct oc_key_state *key,
                            uint64_t now_ms) {
    bool present = key->version != 0;
    unsigned holds = present ? OC_ONLY_XX : OC_ONLY_NX;

    if (change->action == OC_CHANGE_EXPIRE) {
        int64_t before_ms = oc_lifetime_end_ms(key->lifetime, now_ms);
        int64_t after_ms = oc_lifetime_end_ms(change->lifetime, now_ms);

        holds = before_ms != OC_LIFETIME_NO_END ? OC_ONLY_XX : OC_ONLY_NX;
        if (after_ms > before_ms) {
            holds |= OC_ONLY_GT;
        } else if (after_ms < before_ms) {
            holds |= OC_ONLY_LT;
        }
    }
    if ((change->only & OC_ONLY_EQ) != 0 && present && oc_span_equal(key->value, change->equals)) {
        holds |= OC_ONLY_EQ;
    }
    return (change->only & ~holds) == 0;
}

static void remove_key(struct oc_key_state *key) {
    *key = (struct oc_key_state){.replaced = true};
}

static void set_lifetime(struct oc_key_state *key, struct oc_lifetime lifetime, uint64_t now_ms) {
    if (oc_lifetime_end_ms(lifetime, now_ms) <= (int64_t)now_ms) {
        remove_key(key);
    } else if (lifetime.kind != OC_LIFETIME_KEEP) {
        key->lifetime = lifetime;
        key->version = OC_VERSION_UNSTORED;
    }
}

static void expire(const struct oc_change *change, struct oc_key_state *key, uint64_t now_ms) {
    struct oc_lifetime lifetime = change->lifetime;

    if (lifetime.kind == OC_LIFETIME_MORE) {
        int64_t end_ms = oc_lifetime_end_ms(key->lifetime, now_ms);

        lifetime.kind = OC_LIFETIME_UNTIL;
        if (__builtin_add_overflow(end_ms, change->lifetime.ms, &lifetime.ms)) {
            lifetime.ms = (int64_t)OC_EXPIRY_MAX_MS;
        }
    }
    if (!change->ignores_past || oc_lifetime_end_ms(lifetime, now_ms) > (int64_t)now_ms) {
        set_lifetime(key, lifetime, now_ms);
    }
}

static void set_value(struct oc_key_state *key, struct oc_span value) {
    key->value = value;
    key->version = OC_VERSION_UNSTORED;
    key->replaced = true;
}

static struct oc_change_result add_integer(int64_t by, struct oc_key_state *key, uint8_t *room) {
    int64_t number = 0;

    if (key->version != 0 &&
        (key->value.len >= OC_INTEGER_BYTES || !oc_number_parse_integer(key->value, &number))) {
        return (struct oc_change_result){.error = OC_NOT_INTEGER};
    }
    if (__builtin_add_overflow(number, by, &number)) {
        return (struct oc_change_result){.error = "ERR increment or decrement would overflow"};
    }
    int len = snprintf((char *)room, OC_INTEGER_BYTES, "%" PRId64, number);

    set_value(key, oc_span(room, (size_t)len));
    return (struct oc_change_result){.applied = true, .number = number};
}

static struct oc_change_result add_float(long double by, struct oc_key_state *key, uint8_t *room) {
    long double number = 0;

    if (key->version != 0 && !oc_number_parse_float(key->value, &number)) {
        return (struct oc_change_result){.error = OC_NOT_FLOAT};
    }
    if (!isfinite(number + by)) {
        return (struct oc_change_result){.error = "ERR increment would produce NaN or Infinity"};
    }
    set_value(key, oc_number_format_float(number + by, room));
    return (struct oc_change_result){.applied = true};
}

struct oc_change_result oc_change_apply(const struct oc_change *change, struct oc_key_state *key,
                                        uint64_t now_ms, uint8_t *room) {
    struct oc_change_result result = {0};

    OC_CHECK(key->lifetime.kind != OC_LIFETIME_KEEP);
    if (!conditions_hold(change, key, now_ms)) {
        return result;
    }
    switch (change->action) {
    case OC_CHANGE_PUT:
        result.applied = true;
        set_value(key, change->value);
        set_lifetime(key, change->lifetime, now_ms);
        break;
    case OC_CHANGE_EXPIRE:
        /* Removing an expiry that is not there is no change. */
        result.applied = key->version != 0 && (change->lifetime.kind != OC_LIFETIME_NEVER ||
                                               key->lifetime.kind != OC_LIFETIME_NEVER);
        if (result.applied) {
            expire(change, key, now_ms);
        }
        break;
    case OC_CHANGE_DELETE:
        result.applied = key->version != 0;
        if (result.applied || !change->get) {
            remove_key(key); /* also an absent one: another node may still have a copy */
        }
        break;
    case OC_CHANGE_ADD:
        return add_integer(change->by, key, room);
    case OC_CHANGE_ADD_FLOAT:
        return add_float(change->by_float, key, room);
    case OC_CHANGE_READ_END:
        if (key->lifetime.kind == OC_LIFETIME_FOR) {
            key->lifetime.ms = oc_lifetime_end_ms(key->lifetime, now_ms);
            key->lifetime.kind = OC_LIFETIME_UNTIL;
        }
        break;
    case OC_CHANGE_READ:
        break;
    }
    return result;
}

enum oc_key_write oc_change_write(const struct oc_key_state *read, const struct oc_key_state *key) {
    if (key->replaced) {
        return key->version != 0 ? OC_KEY_PUT : OC_KEY_DELETE;
    }
    if (key->lifetime.kind != read->lifetime.kind || key->lifetime.ms != read->lifetime.ms) {
        return OC_KEY_SET_TTL;
    }
    return OC_KEY_UNCHANGED;
}
