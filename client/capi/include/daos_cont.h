/* Containers. */
#ifndef DAOS_CONT_H
#define DAOS_CONT_H

#include <daos_types.h>
#include <daos_prop.h>
#include <daos_security.h>

#ifdef __cplusplus
extern "C" {
#endif

/* How to open a container. RO needs one of the permissions rta, and RW also one of wTAo. Each call then needs its own. */
enum {
	DAOS_COO_RO	    = 1,
	DAOS_COO_RW	    = 2,
	/* As RW, for the owner; -DER_BUSY if it is open or mounted. Other opens then get that, but for daos_cont_global2local while this
	 * handle is open. If its process is killed, they wait some seconds. */
	DAOS_COO_EX	    = 4,
	/* Has no effect. */
	DAOS_COO_FORCE	    = 8,
	/* Opening and closing leave ci_md_otime and ci_md_mtime as they are. Without it, ci_md_otime shows this open. */
	DAOS_COO_RO_MDSTATS = 16,
	/* With RO or RW: first closes all handles of this user, those of mounts too. These lose what write-back has not stored. */
	DAOS_COO_EVICT	    = 32,
	/* With EX: first closes all handles. */
	DAOS_COO_EVICT_ALL  = 64
};

#define DAOS_CONT_HINT_MAX_LEN 128

#define DAOS_SNAPSHOT_MAX_LEN  128

enum daos_snapshot_opts {
	DAOS_SNAP_OPT_CR  = 1,
	/* Needs nothing here: the objects of every snapshot can be listed. */
	DAOS_SNAP_OPT_OIT = 2
};

#define daos_cont_create  daos_cont_create2
#define daos_cont_open	  daos_cont_open2
#define daos_cont_destroy daos_cont_destroy2

/* Makes a container; with the layout POSIX it has an empty tree. uuid and cont_prop may be NULL. daos_prop.h lists the properties. */
int
daos_cont_create(daos_handle_t poh, uuid_t *uuid, daos_prop_t *cont_prop, daos_event_t *ev);

int
daos_cont_create_with_label(daos_handle_t poh, const char *label, daos_prop_t *cont_prop, uuid_t *uuid,
			    daos_event_t *ev);

/* Opens a container by label or UUID; -DER_NONEXIST if there is none. */
int
daos_cont_open(daos_handle_t poh, const char *cont, unsigned int flags, daos_handle_t *coh,
	       daos_cont_info_t *info, daos_event_t *ev);

/* Objects, files and mounts that are still open can only be closed afterwards. */
int
daos_cont_close(daos_handle_t coh, daos_event_t *ev);

/* With force also if others have it open. -DER_NO_PERM with a pool handle of DAOS_PC_RO. */
int
daos_cont_destroy(daos_handle_t poh, const char *cont, int force, daos_event_t *ev);

/* cont_prop gets the values of the types that it names, or without entries all. daos_prop_free frees them. Both may be NULL. */
int
daos_cont_query(daos_handle_t coh, daos_cont_info_t *info, daos_prop_t *cont_prop, daos_event_t *ev);

int
daos_cont_local2global(daos_handle_t coh, d_iov_t *glob);

int
daos_cont_global2local(daos_handle_t poh, d_iov_t glob, daos_handle_t *coh);

/* Sets the access list, then the owner, then the label. If one fails, the earlier ones stay. */
int
daos_cont_set_prop(daos_handle_t coh, daos_prop_t *prop, daos_event_t *ev);

/* A new list with ACL, OWNER and OWNER_GROUP. */
int
daos_cont_get_acl(daos_handle_t coh, daos_prop_t **acl_prop, daos_event_t *ev);

int
daos_cont_overwrite_acl(daos_handle_t coh, struct daos_acl *acl, daos_event_t *ev);

/* Adds or replaces entries. This call and the next keep what others change at the same time. */
int
daos_cont_update_acl(daos_handle_t coh, struct daos_acl *acl, daos_event_t *ev);

int
daos_cont_delete_acl(daos_handle_t coh, enum daos_acl_principal_type type, d_string_t name, daos_event_t *ev);

/* What a user with these groups may do, as bits of enum daos_acl_perm. cont_prop is as from daos_cont_get_acl. */
int
daos_cont_get_perms(daos_prop_t *cont_prop, uid_t uid, gid_t *gids, size_t nr_gids, uint64_t *perms);

/* oid becomes the first of num_oids numbers that no other call gets in this container: for the lo of IDs. */
int
daos_cont_alloc_oids(daos_handle_t coh, daos_size_t num_oids, uint64_t *oid, daos_event_t *ev);

/* NULL stays as it is. The handle keeps a, A and o until somebody else sets the owner or the list. */
int
daos_cont_set_owner(daos_handle_t coh, d_string_t user, d_string_t group, daos_event_t *ev);

/* The same. The system keeps numbers, so give a user that this machine does not know as "1234@". */
int
daos_cont_set_owner_no_check(daos_handle_t coh, d_string_t user, d_string_t group, daos_event_t *ev);

/* Fills buffer with as many whole names as fit, each with its zero. size says how much fits, then how much all take. */
int
daos_cont_list_attr(daos_handle_t coh, char *buffer, size_t *size, daos_event_t *ev);

/* Fills each buffer as far as its size says, and sets that to the size of the whole value: 0 for a missing one.
 * -DER_NONEXIST if all are missing. */
int
daos_cont_get_attr(daos_handle_t coh, int n, char const *const names[], void *const buffers[], size_t sizes[],
		   daos_event_t *ev);

/* A name is UTF-8, and a value has at most 3 KiB. */
int
daos_cont_set_attr(daos_handle_t coh, int n, char const *const names[], void const *const values[],
		   size_t const sizes[], daos_event_t *ev);

/* -DER_NONEXIST if all are missing. */
int
daos_cont_del_attr(daos_handle_t coh, int n, char const *const names[], daos_event_t *ev);

/* Takes a snapshot. name may be NULL. It has the characters of a label, and no other snapshot has it. */
int
daos_cont_create_snap(daos_handle_t coh, daos_epoch_t *epoch, char *name, daos_event_t *ev);

/* opts has to have DAOS_SNAP_OPT_CR. */
int
daos_cont_create_snap_opt(daos_handle_t coh, daos_epoch_t *epoch, char *name, enum daos_snapshot_opts opts,
			  daos_event_t *ev);

/* Snapshots from anchor on, oldest first. nr says how many fit, then how many were given; without epochs, how many there are.
 * names may be NULL. Each has room for DAOS_SNAPSHOT_MAX_LEN bytes. */
int
daos_cont_list_snap(daos_handle_t coh, int *nr, daos_epoch_t *epochs, char **names, daos_anchor_t *anchor,
		    daos_event_t *ev);

/* Every snapshot has a table of objects. This only brings back one that was destroyed, without marks. */
int
daos_cont_snap_oit_create(daos_handle_t coh, daos_epoch_t epoch, char *name, daos_event_t *ev);

/* Frees the marks of an open table, which still has to be closed. daos_oit_open then gives -DER_NONEXIST. */
int
daos_cont_snap_oit_destroy(daos_handle_t coh, daos_handle_t oh, daos_event_t *ev);

/* Destroys all snapshots of a range. -DER_NONEXIST if it is one epoch, and that has none. */
int
daos_cont_destroy_snap(daos_handle_t coh, daos_epoch_range_t epr, daos_event_t *ev);

#ifdef __cplusplus
}
#endif

#endif
