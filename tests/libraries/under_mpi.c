/* An MPI program that uses the C interface over the network: under_mpi POOL CONTAINER. It initialises libfabric first, as
 * many an MPI does, and prints its version. */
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
	void      *libfabric, *providers;
	unsigned (*version)(void);
	int (*find)(unsigned, const char *, const char *, unsigned long, const void *, void **);

	MPI_Init(&count, &arguments);
	MPI_Comm_rank(MPI_COMM_WORLD, &rank);
	snprintf(name, sizeof name, "rank-%d", rank);
	libfabric = dlopen("libfabric.so.1", RTLD_NOW);
	version   = dlsym(libfabric, "fi_version");
	find      = dlsym(libfabric, "fi_getinfo");
	if (find(version(), NULL, NULL, 0, NULL, &providers) || dfs_init() || dfs_connect(arguments[1], NULL, arguments[2], O_RDWR, NULL, &fs) ||
	    dfs_open(fs, NULL, name, S_IFREG | 0644, O_RDWR | O_CREAT, 0, 0, NULL, &file) || dfs_release(file) || dfs_disconnect(fs))
		MPI_Abort(MPI_COMM_WORLD, 1);
	printf("%u.%u\n", version() >> 16, version() & 0xffff);
	return MPI_Finalize();
}
