/* The version and the commit that this program was built from. */
#ifndef OC_SERVER_BUILD_INFO_H
#define OC_SERVER_BUILD_INFO_H

extern const char oc_build_version[], oc_build_commit[];

#endif
