/* From paths to containers. All calls return 0 or a positive number of errno.h. */
#ifndef DAOS_UNS_H
#define DAOS_UNS_H

#include <stdbool.h>
#include <daos.h>

#ifdef __cplusplus
extern "C" {
#endif

enum {
	/* The path may be /POOL_UUID/CONTAINER_UUID/rest, without daos: before it. */
	DUNS_NO_PREFIX	       = 1,
	DUNS_NO_REVERSE_LOOKUP = 2,
	/* Do not look into the file system: the path says it all, with any scheme or none. */
	DUNS_NO_CHECK_PATH     = 4
};

struct duns_attr_t {
	daos_cont_layout_t da_type;
	daos_oclass_id_t   da_oclass_id;
	daos_size_t	   da_chunk_size;
	daos_prop_t	  *da_props;
	uint32_t	   da_flags;
	char		   da_pool[DAOS_PROP_LABEL_MAX_LEN + 1];
	char		   da_cont[DAOS_PROP_LABEL_MAX_LEN + 1];
	char		  *da_sys;
	/* What comes behind the container, from the slash on; NULL if nothing does. */
	char		  *da_rel_path;
	bool		   da_on_lustre;
	bool		   da_no_prefix;
	uuid_t		   da_puuid;
	uuid_t		   da_cuuid;
	daos_oclass_id_t   da_dir_oclass_id;
	daos_oclass_id_t   da_file_oclass_id;
	char		   da_hints[DAOS_CONT_HINT_MAX_LEN];
};

/* Finds the pool and the container of daos://POOL/CONTAINER/rest, or of a path on a mount. da_flags are of the caller.
 * EPERM: the path is on a mount of a user who lacks the caller's rights on the container, or others can have written the attribute
 * user.daos that names it. */
int
duns_resolve_path(const char *path, struct duns_attr_t *attr);

/* Frees what duns_resolve_path has put into it. */
void
duns_destroy_attr(struct duns_attr_t *attr);

#ifdef __cplusplus
}
#endif

#endif
