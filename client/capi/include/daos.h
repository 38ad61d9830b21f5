/* DAOS for programs in C and C++: pools, containers, objects, transactions and events. Files are in daos_fs.h. */
#ifndef DAOS_H
#define DAOS_H

/* The version of the interface that programs may look at. */
#define DAOS_API_VERSION_MAJOR 2
#define DAOS_API_VERSION_MINOR 8
#define DAOS_API_VERSION_FIX   0

#include <daos_types.h>
#include <daos_errno.h>
#include <daos_event.h>
#include <daos_obj_class.h>
#include <daos_obj.h>
#include <daos_prop.h>
#include <daos_security.h>
#include <daos_pool.h>
#include <daos_cont.h>
#include <daos_array.h>
#include <daos_kv.h>
#include <daos_api.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Has to come first, after the last fork. Calls are counted. */
int
daos_init(void);

/* The last one closes what is still open. -DER_UNINIT if there was no daos_init. */
int
daos_fini(void);

#ifdef __cplusplus
}
#endif

#endif
