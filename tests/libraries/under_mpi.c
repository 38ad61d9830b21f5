/* An MPI program that uses the C interface over the network: under_mpi POOL CONTAINER. It prints the version of its libfabric. */
#define _GNU_SOURCE
#include <daos_fs.h>
#include <dlfcn.h>
#include <mpi.h>
#include <stdio.h>

int
main(int count, char **arguments)
{
	dfs_t     *fs;
	dfs_obj_t *file;
	char       name[16];
	int        rank;
	unsigned (*version)(void);

	MPI_Init(&count, &arguments);
	MPI_Comm_rank(MPI_COMM_WORLD, &rank);
	snprintf(name, sizeof name, "rank-%d", rank);
	if (dfs_init() || dfs_connect(arguments[1], NULL, arguments[2], O_RDWR, NULL, &fs) ||
	    dfs_open(fs, NULL, name, S_IFREG | 0644, O_RDWR | O_CREAT, 0, 0, NULL, &file) || dfs_release(file) || dfs_disconnect(fs))
		MPI_Abort(MPI_COMM_WORLD, 1);
	version = (unsigned (*)(void))dlsym(dlopen("libfabric.so.1", RTLD_NOW | RTLD_NOLOAD), "fi_version");
	printf("%u.%u\n", version() >> 16, version() & 0xffff);
	return MPI_Finalize();
}
