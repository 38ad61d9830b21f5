"""The files below a folder as samples for PyTorch, with the names of DAOS's own `pydaos.torch`.

>>> from torch.utils.data import DataLoader
>>> from daos.pydaos.torch import Dataset
>>> with Dataset("tank", "home", "/images", transform_fn=decode) as images:
...     for batch in DataLoader(images, batch_size=64, shuffle=True, num_workers=4):
...         train(batch)

Each worker connects by itself when it first reads, whether it was forked or spawned.
"""

import os
import stat
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Self

import torch.utils.data  # type: ignore[import-not-found,unused-ignore]

import daos

Transform = Callable[[bytes], Any]


def transform_fn_default(sample: bytes) -> bytes:
    """Leaves a sample as it is."""
    return sample


class _Connection:
    """Belongs to the process that has made it."""

    def __init__(self, pool: str, container: str) -> None:
        self.pid = os.getpid()
        self.pool = daos.connect().pool(pool)
        try:
            self.container = self.pool.open(container, read_only=True)
            self.mount = self.container.mount()
        except BaseException:
            self.pool.close()
            raise

    def close(self) -> None:
        if self.pid == os.getpid():
            with self.pool:
                self.container.close()


class _Samples:
    """The list of files, and a connection to read them."""

    objects: list[tuple[str, int]]
    """The path and size of each sample, in the order of the paths. It is made once, and follows no symbolic link."""

    def __init__(self, pool: str | None, cont: str | None, path: str | None, transform: Transform, workers: int) -> None:
        if pool is None or cont is None:
            raise ValueError("a dataset needs the labels or UUIDs of a pool and a container")
        self._names, self._transform = (pool, cont), transform
        self._connection: _Connection | None = None
        self._is_closed = False
        try:
            self.objects = self._list("/" + (path or "").strip("/"), workers)
        except BaseException:
            self.close()
            raise

    def _mount(self) -> daos.Mount:
        if self._is_closed:
            raise ValueError("the dataset is closed")
        if self._connection is None or self._connection.pid != os.getpid():
            self._connection = _Connection(*self._names)
        return self._connection.mount

    def _list(self, top: str, workers: int) -> list[tuple[str, int]]:
        mount, files, folders = self._mount(), [], [top]
        with ThreadPoolExecutor(max(workers, 1)) as threads:
            while folders:
                listings = zip(folders, threads.map(mount.list, folders), strict=True)
                found = [(f"{folder.rstrip('/')}/{entry.name}", entry) for folder, entries in listings for entry in entries]
                files += [(path, entry.size) for path, entry in found if stat.S_ISREG(entry.mode)]
                folders = [path for path, entry in found if entry.type == "directory"]
        return sorted(files)

    def _read(self, objects: Sequence[tuple[str, int]]) -> list[Any]:
        return [self._transform(sample) for sample in self._mount().read_many([path for path, _ in objects])]

    def worker_init(self, worker_id: int | None) -> None:
        """For the `worker_init_fn` of a `DataLoader`, which DAOS needs. Here it only connects early."""
        self._mount()

    def close(self) -> None:
        """Ends this process's connection. Workers end theirs when they exit."""
        connection, self._connection, self._is_closed = self._connection, None, True
        if connection is not None:
            connection.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def __getstate__(self) -> dict[str, Any]:
        return {**self.__dict__, "_connection": None}


class Dataset(_Samples, torch.utils.data.Dataset):  # type: ignore[misc,type-arg,unused-ignore]
    """Samples by their index. Those of a batch are read at the same time.

    `transform_fn` gets the bytes of a file. `readdir_workers` folders are listed at once. The other two numbers have no effect.
    """

    def __init__(
        self,
        pool: str | None = None,
        cont: str | None = None,
        path: str | None = None,
        transform_fn: Transform = transform_fn_default,
        readdir_batch_size: int = 128,
        dir_cache_size: int = 65536,
        readdir_workers: int = 16,
    ) -> None:
        super().__init__(pool, cont, path, transform_fn, readdir_workers)

    def __len__(self) -> int:
        return len(self.objects)

    def __getitem__(self, index: int) -> Any:
        return self.__getitems__([index])[0]

    def __getitems__(self, indices: Sequence[int]) -> list[Any]:
        return self._read([self.objects[index] for index in indices])


class IterableDataset(_Samples, torch.utils.data.IterableDataset):  # type: ignore[misc,type-arg,unused-ignore]
    """Samples in order, `batch_size` at a time. Each worker of a `DataLoader` gets its own part. The rest is as in `Dataset`."""

    def __init__(
        self,
        pool: str | None = None,
        cont: str | None = None,
        path: str | None = None,
        transform_fn: Transform = transform_fn_default,
        readdir_batch_size: int = 128,
        batch_size: int = 32,
        dir_cache_size: int = 65536,
        readdir_workers: int = 16,
    ) -> None:
        if batch_size < 1:
            raise ValueError("batch_size must be 1 or more")
        self._batch_size = batch_size
        super().__init__(pool, cont, path, transform_fn, readdir_workers)

    def __iter__(self) -> Iterator[Any]:
        worker, count = torch.utils.data.get_worker_info(), len(self.objects)
        number, workers = (0, 1) if worker is None else (worker.id, worker.num_workers)
        own = self.objects[count * number // workers : count * (number + 1) // workers]
        for start in range(0, len(own), self._batch_size):
            yield from self._read(own[start : start + self._batch_size])
