/* Files in a container. All calls return 0 or a positive number of errno.h. */
#ifndef DAOS_FS_H
#define DAOS_FS_H

#include <dirent.h>
#include <fcntl.h>
#include <sys/stat.h>
#include <daos.h>

#ifdef __cplusplus
extern "C" {
#endif

/* A mounted container, and an open file, folder or link of it. */
typedef struct dfs     dfs_t;
typedef struct dfs_obj dfs_obj_t;

/* What a new container shall be like. 0 means the default. da_props is as for daos_cont_create. da_id, da_mode and da_hints have
 * no effect. */
typedef struct {
	uint64_t	 da_id;
	daos_size_t	 da_chunk_size;
	daos_oclass_id_t da_oclass_id;
	daos_prop_t	*da_props;
	uint32_t	 da_mode;
	daos_oclass_id_t da_dir_oclass_id;
	daos_oclass_id_t da_file_oclass_id;
	char		 da_hints[DAOS_CONT_HINT_MAX_LEN];
} dfs_attr_t;

/* Ranges of a file that one call reads or writes. */
typedef struct {
	daos_size_t   iod_nr;
	daos_range_t *iod_rgs;
} dfs_iod_t;

/* A class is 0 if C has no number for it. */
typedef struct {
	daos_oclass_id_t doi_oclass_id;
	daos_size_t	 doi_chunk_size;
	/* Of what is made in a folder. */
	daos_oclass_id_t doi_dir_oclass_id;
	daos_oclass_id_t doi_file_oclass_id;
	daos_obj_id_t	 doi_oid;
} dfs_obj_info_t;

#define DFS_MAX_FSIZE (~0ULL)

#define DFS_MAX_NAME	       255
#define DFS_MAX_PATH	       4096
#define DFS_MAX_XATTR_NAME     255
/* Of all extended attributes of an entry, with their names. */
#define DFS_MAX_XATTR_LEN      65536
#define DFS_DEFAULT_CHUNK_SIZE 1048576

#define DFS_RDONLY O_RDONLY
#define DFS_RDWR   O_RDWR

/* Both mean the same here: each call is atomic. */
#define DFS_RELAXED  0
#define DFS_BALANCED 4

/* The fields of a struct stat that dfs_osetattr takes. */
#define DFS_SET_ATTR_MODE  1
#define DFS_SET_ATTR_ATIME 2
#define DFS_SET_ATTR_MTIME 4
#define DFS_SET_ATTR_SIZE  8
#define DFS_SET_ATTR_UID   16
#define DFS_SET_ATTR_GID   32

/* The same as daos_init and daos_fini. */
int
dfs_init(void);

int
dfs_fini(void);

/* Connects to a pool, opens a container and mounts it. With O_CREAT it makes a container that is missing, as attr says. */
int
dfs_connect(const char *pool, const char *sys, const char *cont, int flags, dfs_attr_t *attr, dfs_t **dfs);

/* The same for the snapshot that has this epoch, or with 0 this name. */
int
dfs_connect_snap(const char *pool, const char *sys, const char *cont, int flags, daos_epoch_t epoch,
		 const char *name, dfs_t **dfs);

/* Ends a mount that was connected. If files are still open, pool and container stay so until the last dfs_fini. */
int
dfs_disconnect(dfs_t *dfs);

/* Destroys a container; with force also if others have it open. */
int
dfs_destroy(const char *pool, const char *sys, const char *cont, int force, daos_event_t *ev);

/* Makes a container with an empty tree. attr, uuid, coh and dfs may be NULL, but dfs needs coh. */
int
dfs_cont_create_with_label(daos_handle_t poh, const char *label, dfs_attr_t *attr, uuid_t *uuid,
			   daos_handle_t *coh, dfs_t **dfs);

int
dfs_cont_create(daos_handle_t poh, uuid_t *uuid, dfs_attr_t *attr, daos_handle_t *coh, dfs_t **dfs);

/* Mounts the tree of an open container, with flags O_RDONLY or O_RDWR. If the container is open
 * for reading only, so is the mount: changes fail with EPERM. */
int
dfs_mount(daos_handle_t poh, daos_handle_t coh, int flags, dfs_t **dfs);

/* Mounts the snapshot that has this epoch, or with 0 this name, for reading. */
int
dfs_mount_snap(daos_handle_t poh, daos_handle_t coh, int flags, daos_epoch_t epoch, const char *name, dfs_t **dfs);

int
dfs_umount(dfs_t *dfs);

/* Lends a handle of a mount, and takes it back. Ending the mount meanwhile gives EBUSY. */
int
dfs_pool_get(dfs_t *dfs, daos_handle_t *poh);

int
dfs_pool_put(dfs_t *dfs, daos_handle_t poh);

int
dfs_cont_get(dfs_t *dfs, daos_handle_t *coh);

int
dfs_cont_put(dfs_t *dfs, daos_handle_t coh);

/* The chunk size and the classes of a container. */
int
dfs_query(dfs_t *dfs, dfs_attr_t *attr);

/* Gives the container and its root folder to another user, group or both. An ID of -1 is looked up by the name. */
int
dfs_cont_set_owner(daos_handle_t coh, d_string_t user, uid_t uid, d_string_t group, gid_t gid);

/* What dfs_lookup cuts off the beginning of its paths; NULL for nothing. */
int
dfs_set_prefix(dfs_t *dfs, const char *prefix);

int
dfs_local2global(dfs_t *dfs, d_iov_t *glob);

/* flags 0: those of the mount that was packed. */
int
dfs_global2local(daos_handle_t poh, daos_handle_t coh, int flags, d_iov_t glob, dfs_t **dfs);

/* The same with pool and container. dfs_disconnect ends the new mount. */
int
dfs_local2global_all(dfs_t *dfs, d_iov_t *glob);

int
dfs_global2local_all(int flags, d_iov_t glob, dfs_t **dfs);

/* Opens what a path from the root leads to. Links are followed, the last one not with O_NOFOLLOW. mode and stbuf may be NULL.
 * O_TRUNC empties a file that is opened for writing. */
int
dfs_lookup(dfs_t *dfs, const char *path, int flags, dfs_obj_t **obj, mode_t *mode, struct stat *stbuf);

/* The same for a name in an open folder. */
int
dfs_lookup_rel(dfs_t *dfs, dfs_obj_t *parent, const char *name, int flags, dfs_obj_t **obj, mode_t *mode,
	       struct stat *stbuf);

/* Opens, and with O_CREAT makes, what the type in mode says: a file, a folder or a link to value. parent NULL is the root. */
int
dfs_open(dfs_t *dfs, dfs_obj_t *parent, const char *name, mode_t mode, int flags, daos_oclass_id_t cid,
	 daos_size_t chunk_size, const char *value, dfs_obj_t **obj);

int
dfs_dup(dfs_t *dfs, dfs_obj_t *obj, int flags, dfs_obj_t **new_obj);

int
dfs_release(dfs_obj_t *obj);

/* Packs what another process needs to open the same file or folder. */
int
dfs_obj_local2global(dfs_t *dfs, dfs_obj_t *obj, d_iov_t *glob);

int
dfs_obj_global2local(dfs_t *dfs, int flags, d_iov_t glob, dfs_obj_t **obj);

/* Fills the memory; less only where the file ends. read_size tells how much. */
int
dfs_read(dfs_t *dfs, dfs_obj_t *obj, d_sg_list_t *sgl, daos_off_t off, daos_size_t *read_size,
	 daos_event_t *ev);

int
dfs_readx(dfs_t *dfs, dfs_obj_t *obj, dfs_iod_t *iod, d_sg_list_t *sgl, daos_size_t *read_size,
	  daos_event_t *ev);

/* Writes all that the memory holds. */
int
dfs_write(dfs_t *dfs, dfs_obj_t *obj, d_sg_list_t *sgl, daos_off_t off, daos_event_t *ev);

int
dfs_writex(dfs_t *dfs, dfs_obj_t *obj, dfs_iod_t *iod, d_sg_list_t *sgl, daos_event_t *ev);

int
dfs_get_size(dfs_t *dfs, dfs_obj_t *obj, daos_size_t *size);

/* Removes a range of a file. With len DFS_MAX_FSIZE the file is cut, or extended, to offset. */
int
dfs_punch(dfs_t *dfs, dfs_obj_t *obj, daos_off_t offset, daos_size_t len);

int
dfs_mkdir(dfs_t *dfs, dfs_obj_t *parent, const char *name, mode_t mode, daos_oclass_id_t cid);

/* Removes an entry; a folder with entries only with force. oid may be NULL. */
int
dfs_remove(dfs_t *dfs, dfs_obj_t *parent, const char *name, bool force, daos_obj_id_t *oid);

/* Moves an entry, over what has the new name. oid may be NULL. */
int
dfs_move(dfs_t *dfs, dfs_obj_t *parent, const char *name, dfs_obj_t *new_parent, const char *new_name,
	 daos_obj_id_t *oid);

/* name NULL is the folder itself. Links are not followed. */
int
dfs_stat(dfs_t *dfs, dfs_obj_t *parent, const char *name, struct stat *stbuf);

int
dfs_ostat(dfs_t *dfs, dfs_obj_t *obj, struct stat *stbuf);

/* Whether the caller may do what mask says, as for access(2). name NULL is the folder itself. */
int
dfs_access(dfs_t *dfs, dfs_obj_t *parent, const char *name, int mask);

int
dfs_get_mode(dfs_obj_t *obj, mode_t *mode);

/* Names of a folder from anchor on: nr is how many fit, then how many there are. Only d_name tells something. */
int
dfs_readdir(dfs_t *dfs, dfs_obj_t *obj, daos_anchor_t *anchor, uint32_t *nr, struct dirent *dirs);

/* The same with the attributes of each. Names that are removed meanwhile are left out, so only the anchor tells the end. */
int
dfs_readdirplus(dfs_t *dfs, dfs_obj_t *obj, daos_anchor_t *anchor, uint32_t *nr, struct dirent *dirs,
		struct stat *stbufs);

typedef int (*dfs_filler_cb_t)(dfs_t *dfs, dfs_obj_t *obj, const char name[], void *arg);

/* Calls op for each of the next nr names. Its first result that is not 0 ends that and is returned; the anchor is beyond all nr.
 * E2BIG, and no call, if a name has more than size bytes. */
int
dfs_iterate(dfs_t *dfs, dfs_obj_t *obj, daos_anchor_t *anchor, uint32_t *nr, size_t size, dfs_filler_cb_t op,
	    void *arg);

/* An anchor whose listing begins with this entry. ENOTSUP if the class of folders has several groups. */
int
dfs_dir_anchor_set(dfs_obj_t *obj, const char name[], daos_anchor_t *anchor);

/* A listing is not divided: nr becomes 1, and asking for more gives ENOTSUP. anchors may be NULL. */
int
dfs_obj_anchor_split(dfs_obj_t *obj, uint32_t *nr, daos_anchor_t *anchors);

int
dfs_obj_anchor_set(dfs_obj_t *obj, uint32_t index, daos_anchor_t *anchor);

/* Two entries change places in one step. EPERM in a transactional container. */
int
dfs_exchange(dfs_t *dfs, dfs_obj_t *parent1, const char *name1, dfs_obj_t *parent2, const char *name2);

/* Tells an open folder or link that it has moved into the folder of src_obj. name NULL stays. Files find out by themselves. */
int
dfs_update_parent(dfs_obj_t *obj, dfs_obj_t *src_obj, const char *name);

/* Sets the fields that flags name in one step, and then fills all of stbuf. obj has to be open for writing. */
int
dfs_osetattr(dfs_t *dfs, dfs_obj_t *obj, struct stat *stbuf, int flags);

/* name NULL is the folder itself. Links are followed. */
int
dfs_chmod(dfs_t *dfs, dfs_obj_t *parent, const char *name, mode_t mode);

/* -1 stays as it is. Links are followed, but not with O_NOFOLLOW. */
int
dfs_chown(dfs_t *dfs, dfs_obj_t *parent, const char *name, uid_t uid, gid_t gid, int flags);

/* Copies as much of a link's target as fits, and a zero. size says how much fits, then how much all of it takes. */
int
dfs_get_symlink_value(dfs_obj_t *obj, char *buf, daos_size_t *size);

/* flags is 0, XATTR_CREATE or XATTR_REPLACE. */
int
dfs_setxattr(dfs_t *dfs, dfs_obj_t *obj, const char *name, const void *value, daos_size_t size, int flags);

/* size says how much fits, then how long the value is. Too little room gives ERANGE, unless it is 0. ENODATA if there is no value. */
int
dfs_getxattr(dfs_t *dfs, dfs_obj_t *obj, const char *name, void *value, daos_size_t *size);

int
dfs_removexattr(dfs_t *dfs, dfs_obj_t *obj, const char *name);

/* Fills list with as many whole names as fit, each with its zero. size says how much fits, then how much all take. */
int
dfs_listxattr(dfs_t *dfs, dfs_obj_t *obj, char *list, daos_size_t *size);

/* An ID that tells an entry from the others of its container. */
int
dfs_obj2id(dfs_obj_t *obj, daos_obj_id_t *oid);

int
dfs_obj_get_info(dfs_t *dfs, dfs_obj_t *obj, dfs_obj_info_t *info);

int
dfs_get_chunk_size(dfs_obj_t *obj, daos_size_t *chunk_size);

/* The class or chunk size of the files that are made in a folder from now on; 0 is the default. ENOTSUP if it is no folder. */
int
dfs_obj_set_oclass(dfs_t *dfs, dfs_obj_t *obj, int flags, daos_oclass_id_t cid);

int
dfs_obj_set_chunk_size(dfs_t *dfs, dfs_obj_t *obj, int flags, daos_size_t csize);

/* The class for "file:single", "file:max", "dir:single" or "dir:max". */
int
dfs_suggest_oclass(dfs_t *dfs, const char *hint, daos_oclass_id_t *cid);

/* Makes what was written last. In a timed container, the usual kind, it does already. */
int
dfs_sync(dfs_t *dfs);

#ifdef __cplusplus
}
#endif

#endif
