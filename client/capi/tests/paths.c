/* The calls of daos_fs_sys.h. paths POOL */
#include <sys/xattr.h>
#include <time.h>

#include "support.h"

#include <daos_fs_sys.h>

static const char *pool;

static void
names(dfs_sys_t *sys)
{
	struct stat stat;
	char	    target[32];
	daos_size_t size = sizeof(target);

	OK(dfs_sys_mkdir_p(sys, "/a//b/./c/", 0750, 0));
	OK(dfs_sys_mkdir_p(sys, "/a/b", 0750, 0));
	EXPECT(dfs_sys_mkdir(sys, "/a/b", 0755, 0), EEXIST);
	EXPECT(dfs_sys_mkdir(sys, "/", 0755, 0), EEXIST);
	EXPECT(dfs_sys_mkdir(sys, "/x/y", 0755, 0), ENOENT);
	EXPECT(dfs_sys_mkdir(sys, "relative", 0755, 0), EINVAL);
	OK(dfs_sys_mkdir(sys, "/a/d/", 0755, 0));
	OK(dfs_sys_mknod(sys, "/a/b/file", S_IFREG | 0640, 0, 0));
	OK(dfs_sys_mknod(sys, "/a/pipe", S_IFIFO | 0600, 0, 0));
	EXPECT(dfs_sys_mknod(sys, "/a/link", S_IFLNK | 0600, 0, 0), EINVAL);
	EXPECT(dfs_sys_mkdir_p(sys, "/a/b/file/e", 0755, 0), ENOTDIR);
	EXPECT(dfs_sys_mkdir_p(sys, "/a/b/file", 0755, 0), EEXIST);
	OK(dfs_sys_symlink(sys, "../b/file", "/a/d/near"));
	OK(dfs_sys_symlink(sys, "/a/d/near", "/far"));
	OK(dfs_sys_symlink(sys, "circle", "/circle"));

	OK(dfs_sys_stat(sys, "/far", 0, &stat));
	EXPECT(stat.st_mode, S_IFREG | 0640);
	OK(dfs_sys_stat(sys, "/far", O_NOFOLLOW, &stat));
	CHECK(S_ISLNK(stat.st_mode));
	OK(dfs_sys_stat(sys, "/a/b/c/..", 0, &stat));
	EXPECT(stat.st_mode, S_IFDIR | 0750);
	OK(dfs_sys_stat(sys, "/a/pipe", 0, &stat));
	CHECK(S_ISFIFO(stat.st_mode));
	EXPECT(dfs_sys_stat(sys, "/circle", 0, &stat), ELOOP);
	OK(dfs_sys_access(sys, "/circle", F_OK, O_NOFOLLOW));
	EXPECT(dfs_sys_access(sys, "/far", X_OK, 0), EACCES);
	OK(dfs_sys_readlink(sys, "/far", target, &size));
	CHECK(size == 10 && strcmp(target, "/a/d/near") == 0);
	EXPECT(dfs_sys_readlink(sys, "/a", target, &size), EINVAL);
}

static void
attributes(dfs_sys_t *sys)
{
	struct timespec times[2] = {{0, UTIME_OMIT}, {1000, 2}};
	struct stat	stat	 = {.st_atim = {500, 1}};
	char		buffer[16];
	daos_size_t	size = 3;

	OK(dfs_sys_setattr(sys, "/far", &stat, DFS_SET_ATTR_ATIME, 0));
	EXPECT(stat.st_mode, S_IFREG | 0640);
	OK(dfs_sys_utimens(sys, "/far", times, 0));
	OK(dfs_sys_chmod(sys, "/far", 0600));
	OK(dfs_sys_chown(sys, "/far", 5, 6, 0));
	OK(dfs_sys_chown(sys, "/far", 7, 7, O_NOFOLLOW));
	OK(dfs_sys_stat(sys, "/a/b/file", 0, &stat));
	CHECK(stat.st_atim.tv_sec == 500 && stat.st_mtim.tv_sec == 1000 && stat.st_mtim.tv_nsec == 2);
	CHECK(stat.st_mode == (S_IFREG | 0600) && stat.st_uid == 5 && stat.st_gid == 6);
	OK(dfs_sys_utimens(sys, "/far", NULL, 0));
	OK(dfs_sys_stat(sys, "/a/b/file", 0, &stat));
	CHECK(stat.st_atim.tv_sec > 1000 && stat.st_mtim.tv_sec > 1000);

	OK(dfs_sys_setxattr(sys, "/far", "user.a", "value", 6, XATTR_CREATE, 0));
	OK(dfs_sys_setxattr(sys, "/", "user.root", "x", 1, 0, 0));
	EXPECT(dfs_sys_getxattr(sys, "/far", "user.a", buffer, &size, O_NOFOLLOW), ENODATA);
	EXPECT(size, -1);
	size = 3;
	EXPECT(dfs_sys_listxattr(sys, "/far", buffer, &size, 0), ERANGE);
	EXPECT(size, -1);
	size = sizeof(buffer);
	OK(dfs_sys_listxattr(sys, "/far", buffer, &size, 0));
	CHECK(size == 7 && strcmp(buffer, "user.a") == 0);
	OK(dfs_sys_getxattr(sys, "/a/b/file", "user.a", buffer, &size, 0));
	CHECK(size == 6 && strcmp(buffer, "value") == 0);
	OK(dfs_sys_removexattr(sys, "/", "user.root", 0));
	OK(dfs_sys_listxattr(sys, "/", NULL, &size, 0));
	EXPECT(size, 0);
}

static void
data(dfs_sys_t *sys)
{
	enum { BYTES = 3 << 20 };
	char	    *buffer = malloc(BYTES);
	daos_size_t  size   = BYTES;
	dfs_obj_t   *file;
	daos_event_t event;
	bool	     is_done;
	mode_t	     mode;

	fill(buffer, BYTES, 100, 1);
	EXPECT(dfs_sys_open(sys, "/far", S_IFREG, O_RDWR | O_NOFOLLOW, 0, 0, NULL, &file), EINVAL);
	EXPECT(dfs_sys_open(sys, "/far", 0644, O_RDWR | O_CREAT | O_EXCL, 0, 0, NULL, &file), EEXIST);
	OK(dfs_sys_open(sys, "/far", 0, O_RDWR, 0, 0, NULL, &file));
	OK(dfs_sys_write(sys, file, buffer, 100, &size, NULL));
	EXPECT(dfs_sys_write(sys, file, NULL, 0, &size, NULL), EINVAL);
	EXPECT(dfs_sys_punch(sys, "/a/b", 0, 1), EINVAL);
	OK(dfs_sys_punch(sys, "/a/b/file", 2 << 20, DFS_MAX_FSIZE));
	memset(buffer, 0, BYTES);
	OK(daos_event_init(&event, DAOS_HDL_INVAL, NULL));
	OK(dfs_sys_read(sys, file, buffer, 100, &size, &event));
	OK(daos_event_test(&event, DAOS_EQ_WAIT, &is_done));
	CHECK(is_done && event.ev_error == 0 && size == (2 << 20) - 100 && is_filled(buffer, size, 100, 1));
	OK(dfs_sys_close(file));
	EXPECT(dfs_sys_close(file), EINVAL);
	OK(dfs_sys_open(sys, "/a/b/file", S_IFREG, O_RDWR | O_TRUNC, 0, 0, NULL, &file));
	OK(dfs_sys_read(sys, file, buffer, 0, &size, NULL));
	EXPECT(size, 0);
	OK(dfs_sys_close(file));
	OK(dfs_sys_open(sys, "/new", 0600, O_WRONLY | O_CREAT, 0, 0, NULL, &file));
	OK(dfs_get_mode(file, &mode));
	EXPECT(mode, S_IFREG | 0600);
	OK(dfs_sys_close(file));
	OK(dfs_sys_open(sys, "/", 0, O_RDONLY, 0, 0, NULL, &file));
	OK(dfs_get_mode(file, &mode));
	CHECK(S_ISDIR(mode));
	OK(dfs_sys_close(file));
	free(buffer);
}

static void
listing_and_removal(dfs_sys_t *sys)
{
	const char    *wanted[] = {"b", "d", "pipe"};
	struct dirent *entry;
	DIR	      *stream;

	EXPECT(dfs_sys_opendir(sys, "/far", 0, &stream), ENOTDIR);
	OK(dfs_sys_opendir(sys, "/a", 0, &stream));
	for (int i = 0; i < 3; i++) {
		OK(dfs_sys_readdir(sys, stream, &entry));
		CHECK(entry != NULL && strcmp(entry->d_name, wanted[i]) == 0);
	}
	OK(dfs_sys_readdir(sys, stream, &entry));
	CHECK(entry == NULL);
	OK(dfs_sys_closedir(stream));
	EXPECT(dfs_sys_readdir(sys, stream, &entry), EINVAL);

	EXPECT(dfs_sys_remove_type(sys, "/far", false, S_IFREG, NULL), EINVAL);
	OK(dfs_sys_remove_type(sys, "/far", false, S_IFLNK, NULL));
	OK(dfs_sys_access(sys, "/a/b/file", F_OK, 0));
	EXPECT(dfs_sys_remove(sys, "/a", false, NULL), ENOTEMPTY);
	EXPECT(dfs_sys_remove(sys, "/", true, NULL), EINVAL);
	OK(dfs_sys_remove(sys, "/a", true, NULL));
	EXPECT(dfs_sys_access(sys, "/a", F_OK, 0), ENOENT);
}

static void
other_mounts(dfs_sys_t *sys)
{
	daos_handle_t connection, container;
	dfs_sys_t    *reader, *second, *third;
	dfs_t	     *dfs;
	char	      packed[4096];
	d_iov_t	      global = {packed, sizeof(packed), 0};

	OK(dfs_sys2base(sys, &dfs));
	OK(dfs_pool_get(dfs, &connection));
	OK(dfs_cont_get(dfs, &container));
	EXPECT(dfs_sys_mount(connection, container, O_RDONLY, 4, &reader), EINVAL);
	OK(dfs_sys_mount(connection, container, O_RDONLY, DFS_SYS_NO_CACHE | DFS_SYS_NO_LOCK, &reader));
	OK(dfs_sys_set_prefix(reader, "/mnt/daos"));
	OK(dfs_sys_access(reader, "/mnt/daos/new", F_OK, 0));
	OK(dfs_sys_access(reader, "/mnt/daos", F_OK, 0));
	EXPECT(dfs_sys_access(reader, "/new", F_OK, 0), EINVAL);
	EXPECT(dfs_sys_remove(reader, "/mnt/daos/new", false, NULL), EPERM);
	OK(dfs_sys_local2global(reader, &global));
	OK(dfs_sys_global2local(connection, container, 0, 0, global, &second));
	EXPECT(dfs_sys_mkdir(second, "/made", 0755, 0), EPERM);
	OK(dfs_sys_local2global_all(sys, &global));
	OK(dfs_sys_global2local_all(0, 0, global, &third));
	OK(dfs_sys_mkdir(third, "/made", 0755, 0));
	OK(dfs_sys_access(second, "/made", F_OK, 0));
	OK(dfs_sys_disconnect(third));
	OK(dfs_sys_umount(second));
	OK(dfs_sys_umount(reader));
	OK(dfs_cont_put(dfs, container));
	OK(dfs_pool_put(dfs, connection));
}

int
main(int count, char **arguments)
{
	dfs_sys_t *sys;

	CHECK(count == 2);
	pool = arguments[1];
	OK(dfs_init());
	OK(dfs_sys_connect(pool, NULL, "paths", O_RDWR | O_CREAT, 0, NULL, &sys));
	names(sys);
	attributes(sys);
	data(sys);
	listing_and_removal(sys);
	other_mounts(sys);
	OK(dfs_sys_disconnect(sys));
	OK(dfs_destroy(pool, NULL, "paths", 0, NULL));
	OK(dfs_fini());
	printf("paths: names, attributes, data and mounts\n");
	return 0;
}
