/* The labels come from the store's namespaces and from the engines' open handles. */
#include <openssl/sha.h>

#include "kv/manager/drop_private.h"
#include "kv/manager/session.h"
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

static const struct oc_kv_namespace *next_namespace(const struct oc_kv_dropper *d, size_t *at) {
    struct oc_span digest;
    void *ns;

    return oc_map_next(oc_kv_store_namespaces(store_of(d)), at, &digest, &ns) ? ns : NULL;
}

static void remember_model(struct oc_kv_dropper *d, uint64_t model) {
    if (d->dropped_models[0] != model) {
        memmove(d->dropped_models + 1, d->dropped_models,
                sizeof d->dropped_models - sizeof *d->dropped_models);
        d->dropped_models[0] = model;
    }
}

typedef void (*label_fn)(void *arg, const struct oc_kv_digest *name,
                         const struct oc_kv_digest *model);

/* The store has only a namespace's last label, and none for one that is dropped and idle since. */
static void each_label(const struct oc_kv_dropper *d, label_fn fn, void *arg) {
    const struct oc_kv_namespace *ns;

    for (size_t at = 0; (ns = next_namespace(d, &at)) != NULL;) {
        if (ns->model != NULL) {
            const struct oc_kv_digest model = oc_kv_name_of_model(oc_span_str(ns->model));

            fn(arg, &ns->name, &model);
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

static void follow_model(void *dropper, const struct oc_kv_digest *name,
                         const struct oc_kv_digest *model) {
    struct oc_kv_dropper *d = dropper;
    struct oc_kv_epochs *epochs = oc_kv_store_edit_epochs(store_of(d));

    if (oc_kv_epochs_raise(epochs, name, oc_kv_epochs_get(epochs, model))) {
        remember_model(d, oc_load64(model->bytes));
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

/* A drop may already have removed a model's namespaces, so the models that were dropped last count
 * too. */
void oc_kv_models_list(const struct oc_kv_dropper *d, Orbitkv__V1__Epochs *ret) {
    each_label(d, note_model, ret);
    for (size_t i = 0; i < OC_ARRAY_LEN(d->dropped_models); i++) {
        if (d->dropped_models[i] != 0 && ret->n_models < OC_KV_MODELS_MAX) {
            ret->models[ret->n_models++] = d->dropped_models[i];
        }
    }
}

bool oc_kv_models_may_include(const Orbitkv__V1__Epochs *message,
                              const struct oc_kv_digest *model) {
    return message->has_other_models || lists_model(message, oc_load64(model->bytes));
}

void oc_kv_models_follow_drops(struct oc_kv_dropper *d) {
    each_label(d, follow_model, d);
}
