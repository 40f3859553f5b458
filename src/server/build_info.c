/* What this was built from. A file of its own, because only it is compiled anew for every commit.
 */
#include "server/build_info.h"

const char oc_build_version[] = OC_VERSION;
const char oc_build_commit[] = OC_COMMIT;
