"""Libraries that know fsspec, and nothing of DAOS."""

import dask.array
import numpy
import zarr


def test_dask_writes_an_array_in_pieces_and_zarr_reads_it(pool):
    pool.create_container("arrays", type="POSIX")
    numbers = numpy.arange(40_000).reshape(200, 200)
    dask.array.from_array(numbers, chunks=50).to_zarr("daos://tank/arrays/numbers.zarr")
    assert (zarr.open("daos://tank/arrays/numbers.zarr", mode="r")[:] == numbers).all()
