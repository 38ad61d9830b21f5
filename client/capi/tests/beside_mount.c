/* The calls of C beside a mount of the same container, which is the working folder: beside_mount POOL CONTAINER STORY */
#define _GNU_SOURCE
#include <errno.h>
#include <daos_fs_sys.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define SAME(found, wanted)                                                                                                      \
	do {                                                                                                                     \
		long left = (found), right = (wanted);                                                                           \
		if (left != right) {                                                                                             \
			fprintf(stderr, "line %d: %s is %ld, not %ld\n", __LINE__, #found, left, right);                         \
			exit(1);                                                                                                 \
		}                                                                                                                \
	} while (0)
#define MUST(call) SAME(call, 0)
#define FILL(word) "mkdir run && cd run && echo " word " | tee data >mode && ln -s data latest && ln -s mode link && ln -s ../top up"

static dfs_t *fs;

static int
put(dfs_obj_t *file, daos_off_t offset, char *text)
{
	d_iov_t     piece = {.iov_buf = text, .iov_buf_len = strlen(text), .iov_len = strlen(text)};
	d_sg_list_t list  = {.sg_nr = 1, .sg_iovs = &piece};

	return dfs_write(fs, file, &list, offset, NULL);
}

static dfs_obj_t *
made(dfs_obj_t *folder, const char *name, daos_size_t chunk_bytes)
{
	dfs_obj_t *file;

	MUST(dfs_open(fs, folder, name, S_IFREG | 0666, O_RDWR | O_CREAT, 0, chunk_bytes, NULL, &file));
	return file;
}

static struct stat
on_mount(const char *path)
{
	struct stat found;

	MUST(stat(path, &found));
	return found;
}

static void
attributes(void)
{
	dfs_obj_t  *file = made(NULL, "sparse", 4 << 20), *folder;
	struct stat own;

	MUST(put(file, 200 << 20, "end") || dfs_release(file) || dfs_stat(fs, NULL, "sparse", &own));
	SAME(own.st_blocks, on_mount("sparse").st_blocks);
	SAME(own.st_blksize, on_mount("sparse").st_blksize);

	file = made(NULL, "copied", 0);
	own  = (struct stat){.st_size = 50000, .st_mtim = {1000000000, 5}};
	MUST(put(file, 100000, "end") || dfs_osetattr(fs, file, &own, DFS_SET_ATTR_SIZE | DFS_SET_ATTR_MTIME) || dfs_release(file));
	SAME(on_mount("copied").st_size, 50000);
	SAME(on_mount("copied").st_mtim.tv_sec, 1000000000);

	MUST(system("mkdir project && chgrp 4242 project && chmod 2775 project"));
	MUST(dfs_lookup(fs, "/project", O_RDWR, &folder, NULL, NULL));
	umask(027);
	MUST(dfs_release(made(folder, "result", 0)));
	SAME(on_mount("project/result").st_gid, 4242);
	SAME(on_mount("project/result").st_mode, S_IFREG | 0640);

	MUST(system("chattr +i project/result"));
	SAME(dfs_lookup_rel(fs, folder, "result", O_RDWR, &file, NULL, NULL), EPERM);
	SAME(dfs_remove(fs, NULL, "project", true, NULL), EPERM);
}

/* A link in an open folder was followed by that folder's old path, and a file of another folder was emptied. */
static void
moved_folder(void)
{
	dfs_obj_t  *folder, *file;
	struct stat found;

	MUST(system(FILL("older") " && cd .. && mkdir attic && echo here >attic/top && echo elsewhere >top"));
	MUST(dfs_lookup(fs, "/run", O_RDWR, &folder, NULL, NULL));
	MUST(system("mv run attic/old && " FILL("new")));
	MUST(dfs_lookup_rel(fs, folder, "up", O_RDONLY, &file, NULL, &found));
	SAME(found.st_size, strlen("here\n"));
	MUST(dfs_lookup_rel(fs, folder, "latest", O_RDWR | O_TRUNC, &file, NULL, NULL));
	MUST(dfs_chmod(fs, folder, "link", 0600) || dfs_chmod(fs, folder, NULL, 0700));
	SAME(on_mount("attic/old/data").st_size, 0);
	SAME(on_mount("run/data").st_size, 4);
	SAME(on_mount("attic/old/mode").st_mode, S_IFREG | 0600);
	SAME(on_mount("attic/old").st_mode, S_IFDIR | 0700);
	SAME(on_mount("run/mode").st_mode == (S_IFREG | 0600) || on_mount("run").st_mode == (S_IFDIR | 0700), 0);
}

/* Writes, waits for a line, and writes again. It needs no mount. */
static void
writer(void)
{
	dfs_obj_t *file = made(NULL, "of-c", 0);

	MUST(put(file, 9000, "first"));
	puts("open");
	fflush(stdout);
	getchar();
	MUST(put(file, 9005, "second") || dfs_release(file));
}

int
main(int count, char **arguments)
{
	SAME(count, 4);
	MUST(dfs_init() || dfs_connect(arguments[1], NULL, arguments[2], O_RDWR, NULL, &fs));
	if (strcmp(arguments[3], "attributes") == 0)
		attributes();
	else if (strcmp(arguments[3], "moved-folder") == 0)
		moved_folder();
	else
		writer();
	return 0;
}
