/* tools/lint includes this in every file. It tells the static analyzer what these functions return,
 * so that it does not follow paths on which a reported error is a success. */
#ifndef OC_TOOLS_LINT_MODEL_H
#define OC_TOOLS_LINT_MODEL_H

#include "base/err.h"

#define oc_error_set(err, code, ...) ((void)oc_error_set(err, 0, __VA_ARGS__), (code))
#define oc_error_errno(...)          (oc_error_errno(__VA_ARGS__) < -1 ? OC_E_INTERNAL : -1)

#endif
