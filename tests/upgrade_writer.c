/* Overwrites and reads files of POOL CONTAINER until its standard input ends. No call may fail. tests/upgrade.py runs it. */

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <daos.h>
#include <daos_fs.h>

#define FILES 16
#define BYTES 70000

static void
check(int error, const char *call)
{
	if (error != 0) {
		fprintf(stderr, "%s: %s\n", call, strerror(error));
		exit(1);
	}
}

int
main(int count, char **words)
{
	static char   wanted[BYTES], found[BYTES];
	struct pollfd input = {.fd = 0, .events = POLLIN};
	dfs_t        *dfs;
	long          round;

	check(count == 3 ? 0 : EINVAL, "usage: POOL CONTAINER");
	check(dfs_init(), "dfs_init");
	check(dfs_connect(words[1], NULL, words[2], O_RDWR, NULL, &dfs), "dfs_connect");
	for (round = 0; poll(&input, 1, 100) == 0; round++) {
		d_iov_t     piece = {found, BYTES, BYTES};
		d_sg_list_t list  = {.sg_nr = 1, .sg_iovs = &piece};
		dfs_obj_t  *file;
		daos_size_t length;
		char        name[16];

		snprintf(name, sizeof(name), "%ld", round % FILES);
		check(dfs_open(dfs, NULL, name, S_IFREG | 0600, O_RDWR | O_CREAT, 0, 0, NULL, &file), "dfs_open");
		if (round >= FILES) {
			memset(wanted, (char)(round - FILES), BYTES);
			check(dfs_read(dfs, file, &list, 0, &length, NULL), "dfs_read");
			check(length == BYTES && memcmp(found, wanted, BYTES) == 0 ? 0 : EILSEQ, "the file is not as acknowledged");
		}
		memset(found, (char)round, BYTES);
		check(dfs_write(dfs, file, &list, 0, NULL), "dfs_write");
		check(dfs_release(file), "dfs_release");
	}
	check(dfs_disconnect(dfs), "dfs_disconnect");
	printf("%ld\n", round);
	return 0;
}
