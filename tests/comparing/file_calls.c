/* The adapter of the C interface: file_calls dfs|dfs_sys SOURCE POOL/CONTAINER
 *
 * calls.py describes the protocol. With dfs, each call looks up the folder of its path, and gives the name to a function of daos_fs.h.
 */
#define _GNU_SOURCE
#include "../../client/capi/tests/support.h"

#include <daos_fs_sys.h>
#include <sys/stat.h>

#define SLOTS	     4
/* The slot of calls that open and close a file by themselves. */
#define OWN_SLOT     SLOTS
#define RESULT_BYTES (32 << 20)

/* Texts and numbers each keep their order. */
struct request {
	int (*make)(const struct request *);
	char *text[2];
	long  number[4];
};

/* An entry by its open folder and its name. */
struct place {
	dfs_obj_t  *folder;
	const char *name;
};

static bool	     by_path;
static char	    *pool_name, *container_name, *source, result[RESULT_BYTES];
static size_t	     result_length;
static daos_handle_t pool, container;
static dfs_sys_t    *paths;
static dfs_t	    *names;
static dfs_obj_t    *files[SLOTS + 1];

#define TRY(call)                                                                                        \
	do {                                                                                             \
		int error_ = (call);                                                                     \
		if (error_ != 0)                                                                         \
			return error_;                                                                   \
	} while (0)

/* Makes the call of daos_fs_sys.h, or else the call of daos_fs.h, which has `at` as the place of the path. */
#define EITHER(path, with_path, with_name)                                                               \
	({                                                                                               \
		struct place at;                                                                         \
		int	     outcome_ = by_path ? (with_path) : find(path, &at);                         \
		if (!by_path && outcome_ == 0)                                                           \
			outcome_ = released(at.folder, (with_name));                                     \
		outcome_;                                                                                \
	})

/* Releases an object, and returns the first error. */
static int
released(dfs_obj_t *object, int outcome)
{
	int release = by_path ? dfs_sys_close(object) : dfs_release(object);

	return outcome != 0 ? outcome : release;
}

static int
find(const char *path, struct place *place)
{
	place->name = strrchr(path, '/') + 1;
	return dfs_lookup(names, strndupa(path, place->name - path), O_RDWR, &place->folder, NULL, NULL);
}

static mode_t
mode_or(long permissions, mode_t otherwise)
{
	return permissions < 0 ? otherwise : permissions;
}

static int
open_file(int slot, const char *path, const char *how, long permissions)
{
	mode_t mode  = S_IFREG | mode_or(permissions, 0666);
	int    flags = how[1] == '+' ? O_RDWR : how[0] == 'r' ? O_RDONLY : O_WRONLY;

	if (how[0] != 'r')
		flags |= O_CREAT | (how[0] == 'w' ? O_TRUNC : how[0] == 'x' ? O_EXCL : O_APPEND);
	files[slot] = NULL;
	return EITHER(path, dfs_sys_open(paths, path, mode, flags, 0, 0, NULL, &files[slot]),
		      dfs_open(names, at.folder, at.name, mode, flags, 0, 0, NULL, &files[slot]));
}

static int
close_file(int slot, int outcome)
{
	dfs_obj_t *file = files[slot];

	files[slot] = NULL;
	return file != NULL ? released(file, outcome) : EBADF;
}

static int
write_to(int slot, long offset, long start, daos_size_t length)
{
	d_iov_t	    piece = {source + start, length, length};
	d_sg_list_t list  = {.sg_nr = 1, .sg_iovs = &piece};

	return by_path ? dfs_sys_write(paths, files[slot], source + start, offset, &length, NULL)
		       : dfs_write(names, files[slot], &list, offset, NULL);
}

static int
read_from(int slot, long offset, daos_size_t length)
{
	d_iov_t	    piece = {result, length, length};
	d_sg_list_t list  = {.sg_nr = 1, .sg_iovs = &piece};

	CHECK(length <= RESULT_BYTES);
	TRY(by_path ? dfs_sys_read(paths, files[slot], result, offset, &length, NULL)
		    : dfs_read(names, files[slot], &list, offset, &length, NULL));
	result_length = length;
	return 0;
}

static int
read_whole(const char *path)
{
	daos_size_t size;

	TRY(open_file(OWN_SLOT, path, "r", -1));
	return close_file(OWN_SLOT, dfs_get_size(names, files[OWN_SLOT], &size) ?: read_from(OWN_SLOT, 0, size));
}

static int
set_attributes(const char *path, struct stat *values, int fields)
{
	dfs_obj_t *object;

	if (by_path)
		return dfs_sys_setattr(paths, path, values, fields, 0);
	TRY(dfs_lookup(names, path, O_RDWR, &object, NULL, NULL));
	return released(object, dfs_osetattr(names, object, values, fields));
}

static int
remove_entry(const char *path, bool force)
{
	return EITHER(path, dfs_sys_remove(paths, path, force, NULL), dfs_remove(names, at.folder, at.name, force, NULL));
}

static int
give_attributes(const struct stat *found)
{
	result_length = sprintf(result, "%u %u %u %ld %ld", found->st_mode, found->st_uid, found->st_gid, found->st_size, found->st_mtime);
	return 0;
}

static void
give_name(const char *name)
{
	result_length = stpcpy(result + result_length, name) + 1 - result;
}

static int
list_by_path(const char *path)
{
	DIR	      *folder;
	struct dirent *entry;
	int	       outcome;

	TRY(dfs_sys_opendir(paths, path, 0, &folder));
	while ((outcome = dfs_sys_readdir(paths, folder, &entry)) == 0 && entry != NULL)
		give_name(entry->d_name);
	return dfs_sys_closedir(folder) ?: outcome;
}

static int
list_open_folder(dfs_obj_t *folder)
{
	static struct dirent entries[500];

	for (daos_anchor_t anchor = {0}; !daos_anchor_is_eof(&anchor);) {
		uint32_t count = sizeof(entries) / sizeof(entries[0]);

		TRY(dfs_readdir(names, folder, &anchor, &count, entries));
		for (uint32_t i = 0; i < count; i++)
			give_name(entries[i].d_name);
	}
	return 0;
}

#define CALL(name) static int call_##name(const struct request *request __attribute__((unused)))
#define TEXT(i)	   (request->text[i])
#define NUMBER(i)  (request->number[i])

CALL(connect)
{
	for (int slot = 0; slot < SLOTS; slot++)
		close_file(slot, 0);
	if (paths != NULL) {
		dfs_sys_umount(paths);
		daos_cont_close(container, NULL);
		daos_pool_disconnect(pool, NULL);
		paths = NULL;
	}
	if (daos_pool_connect(pool_name, NULL, DAOS_PC_RW, &pool, NULL, NULL) != 0 ||
	    daos_cont_open(pool, container_name, DAOS_COO_RW, &container, NULL, NULL) != 0)
		return EIO;
	TRY(dfs_sys_mount(pool, container, O_RDWR, 0, &paths));
	return dfs_sys2base(paths, &names);
}

CALL(umask)
{
	umask(NUMBER(0));
	return 0;
}

CALL(open) { return open_file(NUMBER(0), TEXT(0), TEXT(1), NUMBER(1)); }
CALL(write) { return write_to(NUMBER(0), NUMBER(1), NUMBER(2), NUMBER(3)); }
CALL(append) { return ENOTSUP; }
CALL(read) { return read_from(NUMBER(0), NUMBER(1), NUMBER(2)); }
CALL(resize) { return dfs_punch(names, files[NUMBER(0)], NUMBER(1), DFS_MAX_FSIZE); }
CALL(close) { return close_file(NUMBER(0), 0); }
CALL(read_file) { return read_whole(TEXT(0)); }
CALL(truncate) { return set_attributes(TEXT(0), &(struct stat){.st_size = NUMBER(0)}, DFS_SET_ATTR_SIZE); }
CALL(makedirs) { return dfs_sys_mkdir_p(paths, TEXT(0), mode_or(NUMBER(0), 0777), 0); }
CALL(remove) { return remove_entry(TEXT(0), false); }
CALL(remove_tree) { return remove_entry(TEXT(0), true); }

CALL(size)
{
	daos_size_t size;

	TRY(dfs_get_size(names, files[NUMBER(0)], &size));
	result_length = sprintf(result, "%lu", (unsigned long)size);
	return 0;
}

CALL(write_file)
{
	TRY(open_file(OWN_SLOT, TEXT(0), "w", -1));
	return close_file(OWN_SLOT, write_to(OWN_SLOT, 0, NUMBER(0), NUMBER(1)));
}

CALL(mkdir)
{
	mode_t mode = mode_or(NUMBER(0), 0777);

	return EITHER(TEXT(0), dfs_sys_mkdir(paths, TEXT(0), mode, 0), dfs_mkdir(names, at.folder, at.name, mode, 0));
}

CALL(rename)
{
	struct place from, to;

	TRY(find(TEXT(0), &from));
	return released(from.folder,
			find(TEXT(1), &to) ?: released(to.folder, dfs_move(names, from.folder, from.name, to.folder, to.name, NULL)));
}

CALL(symlink)
{
	dfs_obj_t *link;

	return EITHER(TEXT(1), dfs_sys_symlink(paths, TEXT(0), TEXT(1)),
		      dfs_open(names, at.folder, at.name, S_IFLNK | 0777, O_RDWR | O_CREAT | O_EXCL, 0, 0, TEXT(0), &link) ?: dfs_release(link));
}

CALL(readlink)
{
	dfs_obj_t  *link;
	daos_size_t size = RESULT_BYTES;

	TRY(EITHER(TEXT(0), dfs_sys_readlink(paths, TEXT(0), result, &size),
		   dfs_lookup_rel(names, at.folder, at.name, O_RDONLY | O_NOFOLLOW, &link, NULL, NULL)
		       ?: released(link, dfs_get_symlink_value(link, result, &size))));
	result_length = size - 1;
	return 0;
}

CALL(chmod) { return EITHER(TEXT(0), dfs_sys_chmod(paths, TEXT(0), NUMBER(0)), dfs_chmod(names, at.folder, at.name, NUMBER(0))); }

CALL(utime)
{
	struct timespec times[2] = {{.tv_sec = NUMBER(0)}, {.tv_sec = NUMBER(0)}};

	if (by_path)
		return dfs_sys_utimens(paths, TEXT(0), times, 0);
	return set_attributes(TEXT(0), &(struct stat){.st_atim = times[0], .st_mtim = times[1]}, DFS_SET_ATTR_ATIME | DFS_SET_ATTR_MTIME);
}

CALL(stat)
{
	struct stat found;
	dfs_obj_t  *object;

	TRY(by_path ? dfs_sys_stat(paths, TEXT(0), 0, &found)
		    : dfs_lookup(names, TEXT(0), O_RDONLY, &object, NULL, &found) ?: dfs_release(object));
	return give_attributes(&found);
}

CALL(lstat)
{
	struct stat found;

	TRY(EITHER(TEXT(0), dfs_sys_stat(paths, TEXT(0), O_NOFOLLOW, &found), dfs_stat(names, at.folder, at.name, &found)));
	return give_attributes(&found);
}

CALL(list)
{
	dfs_obj_t *folder;

	if (by_path)
		return list_by_path(TEXT(0));
	TRY(dfs_lookup(names, TEXT(0), O_RDONLY, &folder, NULL, NULL));
	return released(folder, list_open_folder(folder));
}

static struct request *queue;
static size_t	       queued;

static int
finish(struct request *request)
{
	result_length = 0;
	int outcome   = request->make(request);

	free(request->text[0]);
	free(request->text[1]);
	return outcome;
}

CALL(run)
{
	size_t count = queued;

	queued = 0;
	for (size_t i = 0; i < count; i++)
		TRY(finish(&queue[i]));
	result_length = 0;
	return 0;
}

#define ROW(name) {#name, call_##name}

static const struct {
	const char *name;
	int (*make)(const struct request *);
} calls[] = {
    ROW(connect), ROW(umask),	   ROW(open),	   ROW(write),	 ROW(append),	ROW(read),     ROW(resize), ROW(size),
    ROW(close),	  ROW(write_file), ROW(read_file), ROW(truncate), ROW(mkdir),	ROW(makedirs), ROW(remove), ROW(remove_tree),
    ROW(rename),  ROW(symlink),	   ROW(readlink),  ROW(chmod),	 ROW(utime),	ROW(stat),     ROW(lstat),  ROW(list),
    ROW(run),
};

static char *
from_hex(const char *digits)
{
	char *text = calloc(strlen(digits) / 2 + 1, 1);

	for (size_t i = 0; digits[2 * i] != 0; i++)
		CHECK(sscanf(digits + 2 * i, "%2hhx", (unsigned char *)&text[i]) == 1);
	return text;
}

static struct request
parse(char *line)
{
	struct request request = {0};
	const char    *word    = strtok(line, "+ \n");

	for (size_t i = 0; i < sizeof(calls) / sizeof(calls[0]); i++)
		if (strcmp(word, calls[i].name) == 0)
			request.make = calls[i].make;
	CHECK(request.make != NULL);
	for (int texts = 0, numbers = 0; (word = strtok(NULL, " \n")) != NULL;)
		if (word[0] == 'x')
			request.text[texts++] = from_hex(word + 1);
		else
			request.number[numbers++] = atol(word);
	return request;
}

int
main(int argc, char **argv)
{
	CHECK(argc == 4);
	struct stat found;
	char	   *line = NULL;
	int	    file = open(argv[2], O_RDONLY);

	CHECK(file >= 0 && fstat(file, &found) == 0);
	source = aligned_alloc(4096, found.st_size);
	EXPECT(read(file, source, found.st_size), found.st_size);
	by_path	       = strcmp(argv[1], "dfs_sys") == 0;
	pool_name      = strtok(argv[3], "/");
	container_name = strtok(NULL, "/");
	OK(daos_init());
	OK(call_connect(NULL));
	for (size_t room = 0; getline(&line, &room, stdin) > 0;) {
		struct request request = parse(line);

		if (line[0] == '+') {
			queue		= reallocarray(queue, queued + 1, sizeof(*queue));
			queue[queued++] = request;
			continue;
		}
		int    outcome = finish(&request);
		size_t length  = outcome == 0 ? result_length : 0;

		printf("%d %zu\n", outcome, length);
		fwrite(result, 1, length, stdout);
		fflush(stdout);
	}
	return daos_fini() != 0;
}
