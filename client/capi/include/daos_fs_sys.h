/* Files by path. All calls return 0 or a positive number of errno.h, and do what their namesakes in daos_fs.h do.
 *
 * A path begins with a slash, or with the mount's prefix. A link at its end is followed, unless the flags have O_NOFOLLOW or the call
 * makes, removes or reads the link. */
#ifndef DAOS_FS_SYS_H
#define DAOS_FS_SYS_H

#include <dirent.h>
#include <daos_fs.h>

#ifdef __cplusplus
extern "C" {
#endif

typedef struct dfs_sys dfs_sys_t;

/* For sflags of a mount. They have no effect: no path is cached, and all calls are thread-safe. */
#define DFS_SYS_NO_CACHE 1
#define DFS_SYS_NO_LOCK	 2

int
dfs_sys_connect(const char *pool, const char *sys, const char *cont, int mflags, int sflags, dfs_attr_t *attr,
		dfs_sys_t **dfs_sys);

int
dfs_sys_disconnect(dfs_sys_t *dfs_sys);

int
dfs_sys_mount(daos_handle_t poh, daos_handle_t coh, int mflags, int sflags, dfs_sys_t **dfs_sys);

int
dfs_sys_umount(dfs_sys_t *dfs_sys);

int
dfs_sys_set_prefix(dfs_sys_t *dfs_sys, const char *prefix);

int
dfs_sys_local2global(dfs_sys_t *dfs_sys, d_iov_t *glob);

int
dfs_sys_global2local(daos_handle_t poh, daos_handle_t coh, int mflags, int sflags, d_iov_t glob,
		     dfs_sys_t **dfs_sys);

int
dfs_sys_local2global_all(dfs_sys_t *dfs_sys, d_iov_t *glob);

int
dfs_sys_global2local_all(int mflags, int sflags, d_iov_t glob, dfs_sys_t **dfs_sys);

/* The same mount for the calls of daos_fs.h. It ends with dfs_sys. */
int
dfs_sys2base(dfs_sys_t *dfs_sys, dfs_t **dfs);

int
dfs_sys_access(dfs_sys_t *dfs_sys, const char *path, int mask, int flags);

int
dfs_sys_stat(dfs_sys_t *dfs_sys, const char *path, int flags, struct stat *stbuf);

int
dfs_sys_chmod(dfs_sys_t *dfs_sys, const char *path, mode_t mode);

int
dfs_sys_chown(dfs_sys_t *dfs_sys, const char *path, uid_t uid, gid_t gid, int flags);

/* flags names the fields, as for dfs_osetattr. sflags may have O_NOFOLLOW. */
int
dfs_sys_setattr(dfs_sys_t *dfs_sys, const char *path, struct stat *stbuf, int flags, int sflags);

/* times is as for utimensat(2). */
int
dfs_sys_utimens(dfs_sys_t *dfs_sys, const char *path, const struct timespec times[2], int flags);

/* Too little room gives ERANGE, unless it is 0. When this call, the next or dfs_sys_readlink fails, size becomes -1. */
int
dfs_sys_listxattr(dfs_sys_t *dfs_sys, const char *path, char *list, daos_size_t *size, int flags);

int
dfs_sys_getxattr(dfs_sys_t *dfs_sys, const char *path, const char *name, void *value, daos_size_t *size,
		 int flags);

/* flags is as for dfs_setxattr. sflags may have O_NOFOLLOW. */
int
dfs_sys_setxattr(dfs_sys_t *dfs_sys, const char *path, const char *name, const void *value, daos_size_t size,
		 int flags, int sflags);

int
dfs_sys_removexattr(dfs_sys_t *dfs_sys, const char *path, const char *name, int flags);

/* As dfs_get_symlink_value. */
int
dfs_sys_readlink(dfs_sys_t *dfs_sys, const char *path, char *buf, daos_size_t *size);

int
dfs_sys_symlink(dfs_sys_t *dfs_sys, const char *target, const char *path);

/* Makes a file, folder, pipe or socket. */
int
dfs_sys_mknod(dfs_sys_t *dfs_sys, const char *path, mode_t mode, daos_oclass_id_t cid, daos_size_t chunk_size);

int
dfs_sys_mkdir(dfs_sys_t *dfs_sys, const char *dir, mode_t mode, daos_oclass_id_t cid);

/* Makes all folders of a path that are missing. */
int
dfs_sys_mkdir_p(dfs_sys_t *dfs_sys, const char *dir_path, mode_t mode, daos_oclass_id_t cid);

/* Without a type in mode it opens whatever is there, and makes a file. */
int
dfs_sys_open(dfs_sys_t *dfs_sys, const char *path, mode_t mode, int flags, daos_oclass_id_t cid,
	     daos_size_t chunk_size, const char *value, dfs_obj_t **obj);

int
dfs_sys_close(dfs_obj_t *obj);

/* size says how much to read, then how much was read. */
int
dfs_sys_read(dfs_sys_t *dfs_sys, dfs_obj_t *obj, void *buf, daos_off_t off, daos_size_t *size, daos_event_t *ev);

int
dfs_sys_write(dfs_sys_t *dfs_sys, dfs_obj_t *obj, const void *buf, daos_off_t off, daos_size_t *size,
	      daos_event_t *ev);

int
dfs_sys_punch(dfs_sys_t *dfs_sys, const char *path, daos_off_t offset, daos_off_t len);

int
dfs_sys_remove(dfs_sys_t *dfs_sys, const char *path, bool force, daos_obj_id_t *oid);

/* EINVAL if mode has a type, and the entry another one. */
int
dfs_sys_remove_type(dfs_sys_t *dfs_sys, const char *path, bool force, mode_t mode, daos_obj_id_t *oid);

/* The stream is for the next two calls, and not for those of the C library. */
int
dfs_sys_opendir(dfs_sys_t *dfs_sys, const char *dir, int flags, DIR **dirp);

/* The next entry, which lasts until the next call; NULL at the end. Its d_type is DT_UNKNOWN. */
int
dfs_sys_readdir(dfs_sys_t *dfs_sys, DIR *dirp, struct dirent **dirent);

int
dfs_sys_closedir(DIR *dirp);

#ifdef __cplusplus
}
#endif

#endif
