/* Finds libzmq. */
#include "kv/events/zmq.h"

#include <dlfcn.h>
#include <stdbool.h>

int oc_zmq_load(struct oc_zmq *ret, struct oc_error *err) {
    void *library = dlopen("libzmq.so.5", RTLD_NOW | RTLD_LOCAL);
    bool complete = library != NULL;

#define LOAD(result, name, parameters)                                                             \
    complete = complete && (*(void **)&ret->name = dlsym(library, "zmq_" #name)) != NULL;
    OC_ZMQ_FUNCTIONS(LOAD)
    return complete
               ? 0
               : oc_error_set(err, OC_E_PRECONDITION,
                              "KV events need ZeroMQ (install the package libzmq5): %s", dlerror());
}
