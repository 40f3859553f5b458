/* gRPC server reflection (grpc.reflection.v1 and v1alpha), from the descriptors that the build put
 * into the program. What tools like grpcurl ask before they can call anything by name. */
#ifndef OC_RPC_REFLECTION_H
#define OC_RPC_REFLECTION_H

#include "base/mem.h"
#include "base/span.h"
#include "rpc/server.h"

#define OC_REFLECTION_REQUEST_MAX 4096u               /* bytes of a request */
#define OC_REFLECTION_ANSWER_MAX  ((size_t)256 << 10) /* of an answer; ours are some 10 KiB */
#define OC_REFLECTION_MESSAGES    1000u               /* requests of one stream */
#define OC_REFLECTION_STREAMS     64u /* of one worker; a further one ends the oldest */

/* Append to the method table, and set oc_rpc_config.reflection. */
extern const struct oc_method oc_reflection_methods[2];

/* One ServerReflectionRequest, encoded, becomes one ServerReflectionResponse behind what `ret`
 * holds. What is not known is an answer too. OC_E_INVALID: malformed; OC_E_EXHAUSTED: no memory or
 * beyond ret's bound. Pure. */
int oc_reflection_answer(const struct oc_reflection *what, struct oc_span request,
                         struct oc_buf *ret);

#endif
