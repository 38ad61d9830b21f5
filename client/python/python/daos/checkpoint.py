"""Checkpoints of jobs with many processes. Each is there as a whole, or not at all.

They lie in a transactional container: `pool.create_container("steps", transactional=True)`. One job at a time writes there, and any number read. One
process of the job begins a checkpoint and ends it. What it gets as `ticket` lets the others write into the same epoch:

>>> checkpoints = Checkpoints("tank/steps")
>>> draft = checkpoints.begin("step-7")         # the others: Draft.join(ticket)
>>> place = draft.write(array_of_numpy)         # everybody, as often as wanted
>>> draft.commit(json.dumps(places))            # the first one, when all have written

>>> checkpoints.index("step-7"), checkpoints.read(place)

`daos.torch_checkpoint` does all this for `torch.distributed.checkpoint`. `python -m daos.checkpoint tank/steps` lists checkpoints.
"""

import contextlib
import errno
import os
import pickle
import threading
import time
import weakref
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple, Self

import daos

# Objects of the container: indexes by name, and which arrays belong to a name.
# A key of _ARRAYS is name, epoch and array ID. Its value is the time of the commit for the committer's array, and else empty.
_INDEXES, _ARRAYS = 1, 2
_END = b"\0"
# Epochs left free below a draft. Removals use them, so they show at once and cannot hit the draft when it is committed.
_REMOVAL_EPOCHS = 1 << 20
# Statuses of DAOS.
_BAD_HANDLE, _EPOCH_GONE = 1003, 1018

_System = str | os.PathLike[str] | None


class CheckpointGone(OSError):
    """The data of a load can no longer be read. The checkpoint may have a newer version, so this is no `FileNotFoundError`."""


class Summary(NamedTuple):
    """A checkpoint in a listing."""

    name: str
    time: float | None
    """When it was committed, in seconds since 1970 by the committer's clock. `None` if that was not recorded."""
    size: int
    """Bytes that were written, without the index."""


def _split(where: str) -> list[str]:
    parts = where.removeprefix("daos://").strip("/").split("/")
    if len(parts) != 2:
        raise ValueError(f"{where!r} names no container; write POOL/CONTAINER, such as tank/steps")
    return parts


def _pool(where: str, system: _System) -> daos.Pool:
    name = _split(where)[0]
    return daos.connect(system).pool(name)


def _close(thing: daos.Pool | daos.Container, process: int) -> None:
    """Closes a handle, unless this is a forked child. If that fails, the engine or the next job's `begin` closes it."""
    if process == os.getpid():
        with contextlib.suppress(OSError):
            thing.close()


def _open(stack: contextlib.ExitStack, where: str, system: _System, **options: bool) -> daos.Container:
    """Opens the container through a new connection. `stack` closes both."""
    pool = _pool(where, system)
    stack.callback(_close, pool, os.getpid())
    container = pool.open(_split(where)[1], **options)
    stack.callback(_close, container, os.getpid())
    if not container.is_transactional():
        raise ValueError(f"the container {where} is not transactional; make one with `daos container create --transactional`")
    return container


def _key(name: str | bytes) -> bytes:
    return name.encode(errors="surrogateescape") if isinstance(name, str) else name


def _check_name(name: str) -> None:
    if not name.encode() or "\0" in name:
        raise ValueError(f"{name!r} cannot name a checkpoint; choose a name that is not empty and has no NUL")


class _View:
    """The container at one committed epoch, the newest one when the view is made.

    The engine keeps all history from the opening of a handle until its closing. So the epoch stays readable, but no space
    comes back meanwhile. A view therefore has its own handle, which is closed at the latest when the view is dropped.
    """

    def __init__(self, where: str, system: _System) -> None:
        with contextlib.ExitStack() as stack:
            self._container = _open(stack, where, system, read_only=True)
            self.epoch = self._container.committed()
            self.close = weakref.finalize(self, stack.pop_all().close)
        # The engine closes the handles of a process that has ended.
        self.close.atexit = False
        self._arrays: dict[str, tuple[daos.Array, int]] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def is_newest(self) -> bool:
        try:
            return self._container.committed() == self.epoch
        except OSError as error:
            if error.errno != _BAD_HANDLE:
                raise
            return False

    def advance(self, epoch: int) -> None:
        """Moves to a later committed epoch."""
        self.epoch, self._arrays = epoch, {}

    @contextlib.contextmanager
    def _reading(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            if error.errno not in (_BAD_HANDLE, _EPOCH_GONE):
                raise
            message = f"epoch {self.epoch} of the checkpoint can no longer be read ({error.strerror}); load the checkpoint again"
            raise CheckpointGone(errno.ESTALE, message) from error

    def names(self) -> list[str]:
        return sorted(name.decode(errors="surrogateescape") for name in self._container.kv(_INDEXES).keys(epoch=self.epoch))

    def summaries(self) -> list[Summary]:
        sizes = {_key(name): 0 for name in self.names()}
        times: dict[bytes, float] = {}
        epochs: dict[bytes, int] = {}
        arrays = self._container.kv(_ARRAYS)
        for key in arrays.keys(epoch=self.epoch):
            owner, *rest = key.rsplit(_END, 2)
            if owner in sizes:
                epochs[owner] = int(rest[0])
                sizes[owner] += self._container.array(rest[1].decode()).size(epoch=self.epoch)
                if owner not in times and (nanoseconds := arrays.get(key, epoch=self.epoch)):
                    times[owner] = int(nanoseconds) / 1e9
        found = [Summary(name.decode(errors="surrogateescape"), times.get(name), size) for name, size in sizes.items()]
        return sorted(found, key=lambda summary: epochs.get(_key(summary.name), 0))

    def index(self, name: str) -> bytes:
        with self._reading():
            found: bytes | None = self._container.kv(_INDEXES).get(_key(name), epoch=self.epoch)
        if found is None:
            raise FileNotFoundError(errno.ENOENT, "there is no such checkpoint", name)
        return found

    def read(self, place: Sequence[Any]) -> daos.Memory:
        identifier, offset, length = place
        with self._reading():
            if identifier not in self._arrays:
                array = self._container.array(identifier)
                self._arrays[identifier] = array, array.size(epoch=self.epoch)
            array, size = self._arrays[identifier]
            # A removed array reads as zeros. Each is written in one epoch and removed as a whole, so its size tells.
            if length > 0 and offset + length > size:
                message = "the checkpoint of this place was replaced, removed or never committed, or its reader was evicted; read its index again"
                raise CheckpointGone(errno.ESTALE, message)
            return array.read(offset, length, epoch=self.epoch)


def _remove_arrays(container, name, but=None, epoch=None):
    """Removes what belongs to a name, but for what was written in one epoch."""
    arrays = container.kv(_ARRAYS)
    for key in arrays.keys():
        owner, written, array = key.rsplit(_END, 2)
        if owner == _key(name) and int(written) != but:
            container.array(array.decode()).remove(epoch=epoch)
            arrays.remove(key, epoch=epoch)


class Checkpoints:
    """The checkpoints of a container, `POOL/CONTAINER`."""

    def __init__(self, where, system=None):
        self._where = where, system
        _View(where, system).close()
        self._view: _View | None = None
        self._draft: Draft | None = None
        self._is_closed, self._lock = False, threading.Lock()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def _check_open(self) -> None:
        if self._is_closed:
            raise ValueError(f"the checkpoints of {self._where[0]} were closed; make a new Checkpoints")

    def _newest(self) -> _View:
        self._check_open()
        view = self._view
        return view if view is not None and view.is_newest() else _View(*self._where)

    def close(self):
        """Closes the container. A checkpoint under way is given up."""
        with self._lock:
            self._is_closed = True
            view, self._view = self._view, None
            if view is not None:
                view.close()
            if self._draft is not None:
                self._draft.is_over = True
                self._draft._close()

    def begin(self, name):
        """Begins a checkpoint. One that this process has begun before and not committed is given up.

        The first time everybody else of this user is shut out who can write there: what a job has left that was killed.
        """
        _check_name(name)
        with self._lock, contextlib.ExitStack() as stack:
            self._check_open()
            # Each draft has its own handle. One handle for all would keep the space of every replaced checkpoint.
            container = _open(stack, *self._where, shared=True)
            last, self._view = self._draft, None
            if last is None or not last._give_up():
                container.close_others()
            # A joined process that is late must not pass for a writer of the new draft.
            epoch = container.hold(max(container.committed() + _REMOVAL_EPOCHS, last.epoch + 1 if last else 0))
            self._draft = Draft(container, name, epoch, self._where)
            # A shared container stays open when its process ends.
            self._draft._close = weakref.finalize(self._draft, stack.pop_all().close)
            return self._draft

    def names(self):
        """Names of the checkpoints that are whole."""
        return self._newest().names()

    def summaries(self) -> list[Summary]:
        """Name, time and size of each checkpoint, oldest first."""
        return self._newest().summaries()

    def index(self, name):
        """What the checkpoint was committed with.

        Its places stay readable until the next `index`, `begin` or `close`, even if it is replaced or removed. Until then the
        container frees no space.
        """
        view = self._newest()
        found, self._view = view.index(name), view
        return found

    def read(self, place):
        """What was written there. Raises `CheckpointGone` if that is no longer stored."""
        if (view := self._view) is not None:
            with contextlib.suppress(CheckpointGone):
                return view.read(place)
        # The place may be newer than the last index.
        view = self._newest()
        data, self._view = view.read(place), view
        return data

    def remove(self, name):
        """Removes a checkpoint, if there is one. A draft of the same name is not affected. Its space comes back after a while."""
        self._check_open()
        # What is written to a checkpoint under way must not count by this.
        with contextlib.ExitStack() as stack:
            container = _open(stack, *self._where)
            epoch = container.hold()
            _remove_arrays(container, name, epoch=epoch)
            container.kv(_INDEXES).remove(_key(name), epoch=epoch)
            container.flush(epoch)
            container.commit(epoch)


class Draft:
    """A checkpoint that is being written."""

    def __init__(self, container, name, epoch, where, has_joined=False):
        self._has_joined = has_joined
        self._container, self._name, self.epoch, self._where = container, name, epoch, where
        self._array, self._end, self.is_over = container.array(), 0, False
        self._lock = threading.Lock()
        # `Checkpoints.begin` sets this in the process that owns the handle.
        self._close = lambda: None
        self._key = _END.join([name.encode(), str(epoch).encode(), self._array.id.encode()])
        container.kv(_ARRAYS).put(self._key, b"", epoch=epoch)

    def _give_up(self) -> bool:
        """Closes the handle, which discards uncommitted writes. Fails if a newer job has taken the container.

        Returns False if a failed `begin` has tried that before. It may have left a handle that holds back all commits.
        """
        self.is_over = True
        try:
            self._container.committed()
        except ValueError:
            return False
        except OSError as error:
            if error.errno != _BAD_HANDLE:
                raise
            message = (
                f"this job may no longer write to {self._where[0]}: another job has begun a checkpoint there, or it was evicted;"
                " to take the container back, make a new Checkpoints or DaosWriter"
            )
            raise daos.DaosError(_BAD_HANDLE, message) from error
        self._container.close()
        self._close()
        return True

    def _check(self):
        if self.is_over:
            raise RuntimeError(f"the checkpoint {self._name!r} is over: it was committed, or given up by a later begin or close")

    @property
    def ticket(self):
        """With this another process of the same job takes part."""
        return pickle.dumps((self._container.to_bytes(), self._name, self.epoch, self._where))

    @classmethod
    def join(cls, ticket):
        """Takes part in a checkpoint that another process has begun."""
        packed, name, epoch, (where, system) = pickle.loads(ticket)
        with _pool(where, system) as pool:
            return cls(pool.open_from(packed), name, epoch, (where, system), has_joined=True)

    def write(self, data):
        """Writes bytes, or an array of numpy. Returns where they are."""
        self._check()
        length = memoryview(data).nbytes
        with self._lock:
            offset, self._end = self._end, self._end + length
        if length > 0:
            self._array.write(offset, data, epoch=self.epoch)
        return self._array.id, offset, length

    def commit(self, index=b""):
        """Ends the checkpoint: from now on it is there, with all that anybody has written. For the process that has begun it.

        An earlier one of the same name is gone then.
        """
        self._check()
        if self._has_joined:
            raise RuntimeError(f"only the process that has begun the checkpoint {self._name!r} commits it, when all have written")
        index = index.encode() if isinstance(index, str) else index
        _remove_arrays(self._container, self._name, but=self.epoch, epoch=self.epoch)
        self._container.kv(_INDEXES).put(self._name, index, epoch=self.epoch)
        self._container.kv(_ARRAYS).put(self._key, b"%d" % time.time_ns(), epoch=self.epoch)
        self._container.flush(self.epoch)
        self._container.commit(self.epoch)
        self.is_over = True
        # What others do shows at once until the next one begins.
        self._container.release()


if __name__ == "__main__":
    from daos._list_checkpoints import main

    raise SystemExit(main())
