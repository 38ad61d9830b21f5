/* Opens one file again and again: opens POOL CONTAINER read|write SECONDS
 *
 * A reader keeps the file open for a while, so that the promises of many readers overlap. The writer prints the microseconds of each write.
 */
#include "../client/capi/tests/objects.h"

#include <daos_fs.h>
#include <fcntl.h>
#include <unistd.h>

#define OPEN_US 30000
/* Longer than an entry goes without promises after a change has waited. */
#define WRITER_PAUSE_US 1200000

static double
seconds(void)
{
	struct timespec now;

	clock_gettime(CLOCK_MONOTONIC, &now);
	return now.tv_sec + now.tv_nsec / 1e9;
}

int
main(int argc, char **argv)
{
	CHECK(argc == 5);
	int	    writes = strcmp(argv[3], "write") == 0;
	char	    bytes[100] = {0};
	d_iov_t	    piece = {bytes, sizeof(bytes), sizeof(bytes)};
	d_sg_list_t list = {.sg_nr = 1, .sg_iovs = &piece};
	dfs_t	   *files;

	OK(daos_init());
	OK(daos_pool_connect(argv[1], NULL, DAOS_PC_RW, &session.pool, NULL, NULL));
	OK(daos_cont_open(session.pool, argv[2], DAOS_COO_RW, &session.container, NULL, NULL));
	OK(dfs_mount(session.pool, session.container, O_RDWR, &files));
	puts("ready");
	fflush(stdout);
	for (double end = seconds() + atof(argv[4]); seconds() < end;) {
		double	    begun = seconds();
		dfs_obj_t  *file;
		daos_size_t length;

		OK(dfs_open(files, NULL, "shared", S_IFREG | 0644, writes ? O_RDWR | O_CREAT : O_RDONLY, 0, 0, NULL, &file));
		if (writes) {
			OK(dfs_write(files, file, &list, 0, NULL));
		} else {
			OK(dfs_read(files, file, &list, 0, &length, NULL));
			usleep(OPEN_US);
		}
		OK(dfs_release(file));
		if (writes) {
			printf("%.0f\n", (seconds() - begun) * 1e6);
			usleep(WRITER_PAUSE_US);
		}
	}
	OK(dfs_umount(files));
	return daos_fini();
}
