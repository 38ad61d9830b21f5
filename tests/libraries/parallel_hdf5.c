/* Parallel HDF5 with one mount for each rank, as on as many nodes: parallel_hdf5 FOLDER ...
 *
 * The ranks write interleaved columns of two datasets, together and each alone. Then each reads what all have written.
 */
#include <hdf5.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define ROWS	600
#define COLUMNS 500
#define NEED(condition)                                                                            \
	do {                                                                                       \
		if (!(condition)) {                                                                \
			fprintf(stderr, "rank %d, line %d: %s\n", rank, __LINE__, #condition);     \
			MPI_Abort(MPI_COMM_WORLD, 1);                                              \
		}                                                                                  \
	} while (0)

static int rank, ranks;

static void
write_columns(hid_t file, const char *name, hid_t layout, H5FD_mpio_xfer_t mode)
{
	static int own[ROWS][COLUMNS];
	hsize_t	   all[] = {ROWS, COLUMNS * ranks}, count[] = {ROWS, COLUMNS}, start[] = {0, COLUMNS * rank};
	hid_t	   space = H5Screate_simple(2, all, NULL), memory = H5Screate_simple(2, count, NULL);
	hid_t	   set = H5Dcreate2(file, name, H5T_NATIVE_INT, space, H5P_DEFAULT, layout, H5P_DEFAULT);
	hid_t	   transfer = H5Pcreate(H5P_DATASET_XFER);

	for (int row = 0; row < ROWS; row++)
		for (int column = 0; column < COLUMNS; column++)
			own[row][column] = (row * ranks + rank) * COLUMNS + column;
	NEED(set >= 0 && H5Pset_dxpl_mpio(transfer, mode) >= 0);
	NEED(H5Sselect_hyperslab(space, H5S_SELECT_SET, start, NULL, count, NULL) >= 0);
	NEED(H5Dwrite(set, H5T_NATIVE_INT, memory, space, transfer, own) >= 0 && H5Dclose(set) >= 0);
}

static void
check(hid_t file, const char *name)
{
	int  *all = calloc(ROWS * COLUMNS * ranks, sizeof(int));
	hid_t set = H5Dopen2(file, name, H5P_DEFAULT);

	NEED(set >= 0 && H5Dread(set, H5T_NATIVE_INT, H5S_ALL, H5S_ALL, H5P_DEFAULT, all) >= 0 && H5Dclose(set) >= 0);
	for (int at = 0; at < ROWS * COLUMNS * ranks; at++)
		NEED(all[at] == at);
	free(all);
}

int
main(int argc, char **argv)
{
	hsize_t chunk[] = {100, 333};

	MPI_Init(&argc, &argv);
	MPI_Comm_rank(MPI_COMM_WORLD, &rank);
	MPI_Comm_size(MPI_COMM_WORLD, &ranks);
	NEED(argc > 1 && chdir(argv[1 + rank % (argc - 1)]) == 0);

	hid_t access = H5Pcreate(H5P_FILE_ACCESS), chunks = H5Pcreate(H5P_DATASET_CREATE);

	NEED(H5Pset_fapl_mpio(access, MPI_COMM_WORLD, MPI_INFO_NULL) >= 0 && H5Pset_chunk(chunks, 2, chunk) >= 0);
	/* The second round replaces the file. */
	for (int round = 0; round < 2; round++) {
		hid_t file = H5Fcreate("data.h5", H5F_ACC_TRUNC, H5P_DEFAULT, access);

		NEED(file >= 0);
		write_columns(file, "together", round ? chunks : H5P_DEFAULT, H5FD_MPIO_COLLECTIVE);
		write_columns(file, "alone", round ? H5P_DEFAULT : chunks, H5FD_MPIO_INDEPENDENT);
		NEED(H5Fclose(file) >= 0 && (file = H5Fopen("data.h5", H5F_ACC_RDONLY, access)) >= 0);
		check(file, "together");
		check(file, "alone");
		NEED(H5Fclose(file) >= 0);
	}
	return MPI_Finalize();
}
