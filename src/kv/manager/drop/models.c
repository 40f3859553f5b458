/* The labels come from the store's table and from the engines' open handles. */
#include <openssl/sha.h>

#include "kv/manager/drop/private.h"
#include "kv/manager/engines/session.h"
#include "orbitkv.h"

struct oc_kv_digest oc_kv_name_of_model(struct oc_span model) {
    static const char domain[] = "orbitkv model 1";
    uint8_t text[sizeof domain + ORBITKV_MAX_MODEL_BYTES];
    struct oc_kv_digest name;

    OC_CHECK(model.len <= ORBITKV_MAX_MODEL_BYTES);
    memcpy(text, domain, sizeof domain);
    memcpy(text + sizeof domain, model.p, model.len);
    OC_CHECK(SHA256(text, sizeof domain + model.len, name.bytes) != NULL);
    return name;
}

typedef void (*label_fn)(void *arg, const struct oc_kv_digest *name,
                         const struct oc_kv_digest *model);

/* The table may have lost the label of a handle. */
static void each_label(const struct oc_kv_dropper *d, label_fn fn, void *arg) {
    const struct oc_kv_labels *labels = oc_kv_store_labels(store_of(d));

    for (size_t i = 0; i < labels->count; i++) {
        for (size_t k = 0; k < labels->items[i].model_count; k++) {
            fn(arg, &labels->items[i].name, &labels->items[i].models[k]);
        }
    }
    oc_list_each (it, &d->engines->sessions) {
        const struct oc_kv_session *s = OC_CONTAINER(it, struct oc_kv_session, link);
        struct oc_span id;
        void *value;

        for (size_t at = 0; oc_map_next(&s->namespaces, &at, &id, &value);) {
            const struct oc_kv_handle *h = value;

            if (h->has_model) {
                fn(arg, &h->ns->name, &h->model);
            }
        }
    }
}

struct follower {
    struct oc_kv_epochs *epochs;
    bool has_raised;
};

static void follow_model(void *arg, const struct oc_kv_digest *name,
                         const struct oc_kv_digest *model) {
    struct follower *f = arg;

    if (oc_kv_epochs_raise(f->epochs, name, oc_kv_epochs_get(f->epochs, model))) {
        f->has_raised = true;
    }
}

static bool lists_model(const Orbitkv__V1__Epochs *message, uint64_t model) {
    for (size_t i = 0; i < message->n_models; i++) {
        if (message->models[i] == model) {
            return true;
        }
    }
    return false;
}

static void note_model(void *arg, const struct oc_kv_digest *name,
                       const struct oc_kv_digest *model) {
    Orbitkv__V1__Epochs *message = arg;

    (void)name;
    if (message->n_models == OC_KV_MODELS_MAX) {
        message->has_other_models = true;
    } else if (!lists_model(message, oc_load64(model->bytes))) {
        message->models[message->n_models++] = oc_load64(model->bytes);
    }
}

void oc_kv_models_list(const struct oc_kv_dropper *d, Orbitkv__V1__Epochs *ret) {
    each_label(d, note_model, ret);
}

bool oc_kv_models_may_include(const Orbitkv__V1__Epochs *message,
                              const struct oc_kv_digest *model) {
    return message->has_other_models || lists_model(message, oc_load64(model->bytes));
}

bool oc_kv_models_follow_drops(struct oc_kv_dropper *d) {
    struct follower f = {.epochs = oc_kv_store_edit_epochs(store_of(d))};

    each_label(d, follow_model, &f);
    d->labels_version = oc_kv_store_labels(store_of(d))->version;
    return f.has_raised;
}
