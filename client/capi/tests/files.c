/* Connections, attributes and listings of daos_fs.h. files POOL */
#include <sys/xattr.h>

#include "support.h"

#define NAMES 40

static const char *pool;

static dfs_obj_t *
make(dfs_t *dfs, dfs_obj_t *parent, const char *name, mode_t type, const char *target)
{
	dfs_obj_t *object;

	OK(dfs_open(dfs, parent, name, type | 0644, O_RDWR | O_CREAT | O_EXCL, 0, 0, target, &object));
	return object;
}

static void
attributes(dfs_t *dfs)
{
	dfs_obj_t  *file = make(dfs, NULL, "file", S_IFREG, NULL), *link = make(dfs, NULL, "link", S_IFLNK, "file"), *copy;
	struct stat stat = {.st_mode = 0600, .st_size = 10000, .st_uid = 7, .st_gid = 8};
	char	    target[4];
	daos_size_t size = sizeof(target);

	/* The years 1960 and 2300. */
	stat.st_atim = (struct timespec){-315619200, 5};
	stat.st_mtim = (struct timespec){10413792000, 6};
	EXPECT(dfs_osetattr(dfs, file, &stat, 64), EINVAL);
	OK(dfs_osetattr(dfs, file, &stat, 63));
	CHECK(stat.st_mode == (S_IFREG | 0600) && stat.st_size == 10000 && stat.st_uid == 7 && stat.st_gid == 8);
	CHECK(stat.st_atim.tv_sec == -315619200 && stat.st_mtim.tv_sec == 10413792000 && stat.st_mtim.tv_nsec == 6);
	stat.st_mtim.tv_nsec = 1000000000;
	EXPECT(dfs_osetattr(dfs, file, &stat, DFS_SET_ATTR_MTIME), EINVAL);
	OK(dfs_dup(dfs, file, O_RDONLY, &copy));
	EXPECT(dfs_osetattr(dfs, copy, &stat, DFS_SET_ATTR_MODE), EPERM);
	OK(dfs_release(copy));

	OK(dfs_chmod(dfs, NULL, "link", 04711));
	OK(dfs_chown(dfs, NULL, "link", 9, -1, 0));
	OK(dfs_chown(dfs, NULL, "link", 10, 11, O_NOFOLLOW));
	OK(dfs_ostat(dfs, file, &stat));
	CHECK(stat.st_mode == (S_IFREG | 04711) && stat.st_uid == 9 && stat.st_gid == 8);
	OK(dfs_ostat(dfs, link, &stat));
	CHECK(S_ISLNK(stat.st_mode) && stat.st_uid == 10 && stat.st_gid == 11);
	OK(dfs_chmod(dfs, NULL, NULL, 01777));
	OK(dfs_stat(dfs, NULL, NULL, &stat));
	EXPECT(stat.st_mode, S_IFDIR | 01777);
	EXPECT(dfs_chmod(dfs, NULL, "missing", 0600), ENOENT);

	OK(dfs_get_symlink_value(link, target, &size));
	CHECK(size == 5 && strcmp(target, "fil") == 0);
	EXPECT(dfs_get_symlink_value(file, target, &size), EINVAL);
	/* An open link does not stand for what takes its name. */
	OK(dfs_release(make(dfs, NULL, "new", S_IFREG, NULL)));
	OK(dfs_move(dfs, NULL, "new", NULL, "link", NULL));
	EXPECT(dfs_osetattr(dfs, link, &stat, DFS_SET_ATTR_MODE), ENOENT);
	OK(dfs_release(link));
	OK(dfs_release(file));
}

static void
extended_attributes(dfs_t *dfs, const char *name, mode_t type)
{
	dfs_obj_t  *object = make(dfs, NULL, name, type, "nowhere");
	char	    buffer[16] = "";
	daos_size_t size       = 0;

	EXPECT(dfs_setxattr(dfs, object, "user.a", "one", 3, XATTR_REPLACE), ENODATA);
	OK(dfs_setxattr(dfs, object, "user.a", "one", 3, XATTR_CREATE));
	EXPECT(dfs_setxattr(dfs, object, "user.a", "two", 3, XATTR_CREATE), EEXIST);
	OK(dfs_setxattr(dfs, object, "user.empty", NULL, 0, 0));
	EXPECT(dfs_setxattr(dfs, object, "user.long", buffer, ~0ULL, 0), E2BIG);
	OK(dfs_getxattr(dfs, object, "user.a", NULL, &size));
	EXPECT(size, 3);
	size = 2;
	EXPECT(dfs_getxattr(dfs, object, "user.a", buffer, &size), ERANGE);
	OK(dfs_getxattr(dfs, object, "user.a", buffer, &size));
	CHECK(size == 3 && strcmp(buffer, "one") == 0);
	size = 10;
	memset(buffer, '-', sizeof(buffer));
	OK(dfs_listxattr(dfs, object, buffer, &size));
	CHECK(size == 18 && memcmp(buffer, "user.a\0-", 8) == 0);
	OK(dfs_removexattr(dfs, object, "user.a"));
	EXPECT(dfs_removexattr(dfs, object, "user.a"), ENODATA);
	EXPECT(dfs_getxattr(dfs, object, "user.a", buffer, &size), ENODATA);
	OK(dfs_release(object));
}

/* Adds up the sizes of files, with a call of its own. */
static int
add_size(dfs_t *dfs, dfs_obj_t *folder, const char name[], void *sum)
{
	struct stat stat;

	OK(dfs_stat(dfs, folder, name, &stat));
	*(long *)sum += stat.st_size;
	return stat.st_size == NAMES - 1 ? ECANCELED : 0;
}

static void
listings(dfs_t *dfs)
{
	dfs_obj_t    *folder = make(dfs, NULL, "listed", S_IFDIR, NULL);
	daos_anchor_t anchor = DAOS_ANCHOR_INIT;
	struct dirent entries[7];
	struct stat   stats[7];
	uint32_t      count, seen = 0;
	long	      sum = 0;

	for (int i = 0; i < NAMES; i++) {
		char	   name[16];
		dfs_obj_t *file;

		snprintf(name, sizeof(name), "%02d", i);
		file = make(dfs, folder, name, S_IFREG, NULL);
		OK(dfs_punch(dfs, file, i, DFS_MAX_FSIZE));
		OK(dfs_release(file));
	}
	while (!daos_anchor_is_eof(&anchor)) {
		count = 7;
		OK(dfs_readdirplus(dfs, folder, &anchor, &count, entries, stats));
		for (uint32_t i = 0; i < count; i++, seen++)
			CHECK(atoi(entries[i].d_name) == (int)seen && stats[i].st_size == seen);
		if (seen == NAMES - 5)
			OK(dfs_remove(dfs, folder, "39", false, NULL));
	}
	EXPECT(seen, NAMES - 1);
	OK(dfs_release(make(dfs, folder, "39", S_IFLNK, "a target that is thirty-nine bytes long")));

	count = 2;
	EXPECT(dfs_obj_anchor_split(folder, &count, NULL), ENOTSUP);
	OK(dfs_obj_anchor_split(folder, &count, &anchor));
	CHECK(count == 1 && !daos_anchor_is_eof(&anchor));
	EXPECT(dfs_obj_anchor_set(folder, 1, &anchor), EINVAL);
	OK(dfs_obj_anchor_set(folder, 0, &anchor));
	count = 4;
	EXPECT(dfs_iterate(dfs, folder, &anchor, &count, 1, add_size, &sum), E2BIG);
	OK(dfs_iterate(dfs, folder, &anchor, &count, 256, add_size, &sum));
	CHECK(count == 4 && sum == 0 + 1 + 2 + 3);
	EXPECT(dfs_dir_anchor_set(folder, "missing", &anchor), ENOENT);
	OK(dfs_dir_anchor_set(folder, "37", &anchor));
	EXPECT(dfs_iterate(dfs, folder, &anchor, &count, 256, add_size, &sum), ECANCELED);
	CHECK(count == 3 && sum == 6 + 37 + 38 + 39 && daos_anchor_is_eof(&anchor));
	OK(dfs_release(folder));
}

static void
layouts(dfs_t *dfs)
{
	dfs_obj_t	*folder = make(dfs, NULL, "laid", S_IFDIR, NULL), *file;
	daos_oclass_id_t class;
	dfs_obj_info_t	 info;
	dfs_attr_t	 format;
	daos_obj_id_t	 own, removed;
	daos_size_t	 size;

	OK(dfs_query(dfs, &format));
	CHECK(format.da_chunk_size == 65536 && format.da_file_oclass_id == (uint32_t)daos_oclass_name2id("S2"));
	EXPECT(dfs_suggest_oclass(dfs, "file:huge", &class), EINVAL);
	OK(dfs_suggest_oclass(dfs, "file:single", &class));
	EXPECT(class, daos_oclass_name2id("S1"));
	OK(dfs_obj_set_oclass(dfs, folder, 0, class));
	OK(dfs_obj_set_chunk_size(dfs, folder, 0, 8192));
	OK(dfs_obj_get_info(dfs, folder, &info));
	CHECK(info.doi_file_oclass_id == class && info.doi_dir_oclass_id == format.da_dir_oclass_id);
	file = make(dfs, folder, "file", S_IFREG, NULL);
	OK(dfs_obj_get_info(dfs, file, &info));
	OK(dfs_get_chunk_size(file, &size));
	CHECK(info.doi_oclass_id == class && info.doi_chunk_size == 8192 && size == 8192);
	EXPECT(dfs_obj_set_oclass(dfs, file, 0, class), ENOTSUP);
	EXPECT(dfs_get_chunk_size(folder, &size), EINVAL);
	OK(dfs_obj2id(file, &own));
	OK(dfs_release(file));
	OK(dfs_remove(dfs, folder, "file", false, &removed));
	CHECK(memcmp(&own, &removed, sizeof(own)) == 0 && memcmp(&own, &info.doi_oid, sizeof(own)) == 0);
	OK(dfs_release(folder));
}

static void
moves(dfs_t *dfs)
{
	dfs_obj_t  *outer = make(dfs, NULL, "outer", S_IFDIR, NULL), *inner = make(dfs, outer, "inner", S_IFDIR, NULL);
	dfs_obj_t  *link  = make(dfs, NULL, "other", S_IFLNK, "nowhere");
	struct stat stat;

	EXPECT(dfs_exchange(dfs, outer, "inner", NULL, "missing"), ENOENT);
	OK(dfs_exchange(dfs, outer, "inner", NULL, "other"));
	OK(dfs_update_parent(link, inner, "inner"));
	OK(dfs_update_parent(inner, outer, "other"));
	OK(dfs_ostat(dfs, link, &stat));
	CHECK(S_ISLNK(stat.st_mode));
	OK(dfs_chmod(dfs, inner, NULL, 0700));
	OK(dfs_stat(dfs, NULL, "other", &stat));
	EXPECT(stat.st_mode, S_IFDIR | 0700);
	/* A link is not followed into another folder of the old name. */
	OK(dfs_release(make(dfs, outer, "to-target", S_IFLNK, "target")));
	OK(dfs_move(dfs, NULL, "outer", NULL, "moved", NULL));
	OK(dfs_release(link));
	link = make(dfs, NULL, "outer", S_IFDIR, NULL);
	OK(dfs_mkdir(dfs, link, "target", 0755, 0));
	EXPECT(dfs_chmod(dfs, outer, "to-target", 0777), ENOENT);
	OK(dfs_release(link));
	OK(dfs_release(inner));
	OK(dfs_release(outer));
}

static void
snapshots_and_owner(dfs_t *dfs)
{
	daos_handle_t connection, container;
	daos_epoch_t  epoch;
	daos_cont_info_t info;
	dfs_t	     *past[3];
	struct stat   stat;
	char	      packed[4096];
	d_iov_t	      global = {packed, sizeof(packed), 0};

	OK(dfs_pool_get(dfs, &connection));
	OK(dfs_cont_get(dfs, &container));
	EXPECT(dfs_disconnect(dfs), EBUSY);
	OK(daos_cont_create_with_label(connection, "beside", NULL, NULL, NULL));
	OK(daos_cont_destroy(connection, "beside", 0, NULL));
	OK(daos_cont_query(container, &info, NULL, NULL));
	uuid_unparse(info.ci_uuid, packed);
	OK(dfs_connect(pool, NULL, packed, O_RDWR | O_CREAT, NULL, &past[0]));
	OK(dfs_disconnect(past[0]));
	OK(daos_cont_create_snap(container, &epoch, "before", NULL));
	OK(dfs_remove(dfs, NULL, "file", false, NULL));
	EXPECT(dfs_mount_snap(connection, container, 0, epoch + 1, NULL, &past[0]), ENOENT);
	OK(dfs_mount_snap(connection, container, 0, epoch, NULL, &past[0]));
	OK(dfs_connect_snap(pool, NULL, "files", 0, 0, "before", &past[1]));
	OK(dfs_local2global_all(past[0], &global));
	OK(dfs_global2local_all(O_RDWR, global, &past[2]));
	for (int i = 0; i < 3; i++) {
		OK(dfs_stat(past[i], NULL, "file", &stat));
		EXPECT(dfs_chmod(past[i], NULL, "file", 0600), EPERM);
		EXPECT(i == 0 ? dfs_disconnect(past[i]) : dfs_umount(past[i]), EINVAL);
		OK(i == 0 ? dfs_umount(past[i]) : dfs_disconnect(past[i]));
	}
	OK(dfs_cont_set_owner(container, NULL, -1, "elsewhere@", 4321));
	OK(dfs_stat(dfs, NULL, NULL, &stat));
	CHECK(stat.st_uid == geteuid() && stat.st_gid == 4321);
	EXPECT(dfs_pool_put(dfs, container), EINVAL);
	OK(dfs_pool_put(dfs, connection));
	OK(dfs_cont_put(dfs, container));
	EXPECT(dfs_cont_put(dfs, container), EINVAL);
}

/* All make the container at once, and each makes an entry in a folder that the first one has open. */
/* mpifileutils opens what it copies for reading, and mounts it for writing. */
static void
mount_of_a_reader(void)
{
	daos_handle_t poh, coh;
	dfs_t	     *dfs;

	OK(daos_pool_connect(pool, NULL, DAOS_PC_RO, &poh, NULL, NULL));
	EXPECT(daos_cont_destroy(poh, "files", 1, NULL), -DER_NO_PERM);
	OK(daos_cont_open(poh, "files", DAOS_COO_RO, &coh, NULL, NULL));
	OK(dfs_mount(poh, coh, O_RDWR, &dfs));
	OK(dfs_access(dfs, NULL, "shared", F_OK));
	EXPECT(dfs_mkdir(dfs, NULL, "refused", 0755, 0), EPERM);
	OK(dfs_umount(dfs));
	OK(daos_cont_close(coh, NULL));
	OK(daos_pool_disconnect(poh, NULL));
}

/* Lookups ignored O_TRUNC, so a shorter rewrite kept the old tail. */
static void
truncating_lookups(dfs_t *dfs)
{
	dfs_obj_t  *file = make(dfs, NULL, "cut", S_IFREG, NULL), *found;
	char	    text[] = "tail";
	struct stat stat;
	daos_size_t size;

	LIST(list, piece, text, 4);
	for (int is_relative = 0; is_relative < 2; is_relative++) {
		OK(dfs_write(dfs, file, &list, 5000, NULL));
		OK(dfs_lookup(dfs, "/cut", O_RDONLY | O_TRUNC, &found, NULL, &stat));
		EXPECT(stat.st_size, 5004);
		OK(dfs_release(found));
		OK(is_relative ? dfs_lookup_rel(dfs, NULL, "cut", O_RDWR | O_TRUNC, &found, NULL, &stat)
			       : dfs_lookup(dfs, "/cut", O_RDWR | O_TRUNC, &found, NULL, &stat));
		OK(dfs_get_size(dfs, file, &size));
		CHECK(stat.st_size == 0 && size == 0);
		OK(dfs_release(found));
	}
	OK(dfs_release(file));
}

/* Its files widen, and C has no number for such a class. */
static void
file_system_without_a_class(void)
{
	dfs_t	      *dfs;
	dfs_obj_t     *file;
	dfs_obj_info_t info;
	dfs_attr_t     format;

	OK(dfs_connect(pool, NULL, "widening", O_RDWR | O_CREAT, NULL, &dfs));
	file = make(dfs, NULL, "file", S_IFREG, NULL);
	OK(dfs_query(dfs, &format));
	OK(dfs_obj_get_info(dfs, file, &info));
	CHECK(info.doi_oclass_id != 0 && info.doi_oclass_id == format.da_file_oclass_id);
	OK(dfs_release(file));
	OK(dfs_disconnect(dfs));
	OK(dfs_destroy(pool, NULL, "widening", 0, NULL));
}

static void
together(void)
{
	struct session session;
	dfs_attr_t     format = {.da_chunk_size = 65536, .da_file_oclass_id = daos_oclass_name2id("S2")};
	dfs_obj_t     *folder;
	char	       name[] = {'0' + rank, 0};

	EXPECT(dfs_connect(pool, NULL, "files", O_RDWR, NULL, &session.dfs), EACCES);
	OK(dfs_init());
	EXPECT(dfs_connect(pool, NULL, "files", O_RDWR, NULL, &session.dfs), ENOENT);
	barrier();
	OK(dfs_connect(pool, NULL, "files", O_RDWR | O_CREAT, &format, &session.dfs));
	if (rank == 0)
		folder = make(session.dfs, NULL, "shared", S_IFDIR, NULL);
	share(OBJECT, &session, &folder);
	OK(dfs_mkdir(session.dfs, folder, name, 0755, 0));
	barrier();
	OK(dfs_access(session.dfs, folder, rank == 0 ? "3" : "0", F_OK));
	OK(dfs_release(folder));
	if (rank == 0) {
		mount_of_a_reader();
		attributes(session.dfs);
		extended_attributes(session.dfs, "x-file", S_IFREG);
		extended_attributes(session.dfs, "x-folder", S_IFDIR);
		extended_attributes(session.dfs, "x-link", S_IFLNK);
		listings(session.dfs);
		layouts(session.dfs);
		moves(session.dfs);
		truncating_lookups(session.dfs);
		snapshots_and_owner(session.dfs);
		file_system_without_a_class();
		EXPECT(dfs_destroy(pool, NULL, "files", 0, NULL), EBUSY);
	}
	OK(dfs_disconnect(session.dfs));
	barrier();
	if (rank == 0)
		OK(dfs_destroy(pool, NULL, "files", 0, NULL));
	OK(dfs_fini());
}

int
main(int count, char **arguments)
{
	CHECK(count == 2);
	pool = arguments[1];
	if (run_group(RANKS, together))
		return 1;
	printf("files: connections, attributes, listings and snapshots\n");
	return 0;
}
