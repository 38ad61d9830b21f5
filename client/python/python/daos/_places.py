"""The open containers behind the paths of fsspec. All file systems of a process share them, because fsspec makes one for each thread."""

import errno
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import ClassVar, NamedTuple, TypeVar

import daos
from daos._walks import ABSENT

_Result = TypeVar("_Result")

# For so long a label is believed to name the same container.
_LABEL_SECONDS = 3
# How far the epoch of a transaction lies above those of all other changes. None of them gets there before the transaction ends.
_TRANSACTION_LEAD = 1 << 24
_TRANSACTION_WAIT_SECONDS = 60
# A call that fails with one of these has left no file half written.
_REFUSALS = (*ABSENT, errno.EEXIST, errno.EISDIR, errno.ENOTEMPTY, errno.EPERM, errno.EINVAL, errno.EBUSY, errno.ENOTSUP)


class Writing(NamedTuple):
    """A file that is open for writing. `flush` has its changes count, and `end` follows its close."""

    file: daos.File
    flush: Callable[[], None] = lambda: None
    end: Callable[[], None] = lambda: None


class Place:
    """An open container whose changes count at once, or a state of the past."""

    is_transactional = False
    # A call has found its handle closed, so new calls use another place.
    is_closed = False

    def __init__(self, container: daos.Container, epoch: int | None) -> None:
        self._container = container
        self._mount = _mounted(container, epoch)

    def to_read(self) -> daos.Mount:
        return self._mount

    def change(self, call: Callable[[daos.Mount], _Result]) -> _Result:
        """Makes a call whose changes count when it returns."""
        return call(self._mount)

    def open_to_write(self, call: Callable[[daos.Mount], daos.File]) -> Writing:
        return Writing(call(self._mount))


class TransactionalPlace(Place):
    """An open container whose changes count when their epoch is committed.

    It holds an epoch only during a change, or while a file is open for writing. Otherwise it would keep the commits of others from showing.
    """

    is_transactional = True

    def __init__(self, container: daos.Container, open_again: Callable[[], daos.Container]) -> None:
        self._epoch = container.committed()
        super().__init__(container, self._epoch)
        self._open_again = open_again
        # No commit comes between the steps of a change.
        self._turn = threading.RLock()
        self._writers, self._writing = 0, self._mount
        # The last epoch that this process has committed. It shows here even while others hold an earlier one.
        self._own_epoch = 0
        self._one_transaction = threading.Lock()

    def to_read(self) -> daos.Mount:
        committed = self._container.committed()
        with self._turn:
            if (epoch := max(committed, self._own_epoch)) > self._epoch:
                self._mount, self._epoch = self._container.mount(epoch), epoch
            return self._mount

    def change(self, call: Callable[[daos.Mount], _Result]) -> _Result:
        with self._turn:
            outcome = self._enter(call)
            self._leave()
        return outcome

    def open_to_write(self, call: Callable[[daos.Mount], daos.File]) -> Writing:
        with self._turn:
            return Writing(self._enter(call), partial(self._flush, self._writing), partial(self._end, self._writing))

    def _enter(self, call: Callable[[daos.Mount], _Result]) -> _Result:
        """Becomes a writer, makes a call, and commits it."""
        self._writers += 1
        try:
            if self._writers == 1:
                self._container.hold(self._own_epoch + 1)
                self._writing = self._container.mount()
            outcome = call(self._writing)
            self._flush(self._writing)
        except BaseException as error:
            with suppress(OSError):
                # The next flush of another file would commit what the call has left.
                if self._writers > 1 and getattr(error, "errno", None) not in _REFUSALS:
                    self._discard()
            with suppress(OSError):
                self._leave()
            raise
        return outcome

    def _flush(self, mount: daos.Mount) -> None:
        with self._turn:
            if mount is not self._writing:
                raise OSError(errno.EIO, "another change of this process has failed, so what was not flushed is lost")
            try:
                mount.sync()
                self._own_epoch = max(self._own_epoch, self._container.sync())
            except OSError:
                self._discard()
                raise

    def _discard(self) -> None:
        """The files that are open fail from here on, and new calls work."""
        self._writing = self._mount
        self._container.discard()
        self._writing = self._container.mount()

    def _end(self, mount: daos.Mount) -> None:
        with self._turn:
            try:
                self._flush(mount)
            finally:
                self._leave()

    def _leave(self) -> None:
        self._writers -= 1
        if self._writers == 0:
            self._container.release()

    @contextmanager
    def transaction(self) -> Iterator[daos.Mount]:
        """A mount with its own handle and epoch. It sees what this process commits meanwhile, and nobody sees its changes before its end."""
        if not self._one_transaction.acquire(timeout=_TRANSACTION_WAIT_SECONDS):
            raise OSError(errno.EBUSY, "another transaction of this process is changing the container; end that one first")
        try:
            with self._open_again() as container:
                container.hold(max(container.committed(), self._own_epoch) + _TRANSACTION_LEAD)
                mount = container.mount()
                yield mount
                with self._turn:
                    mount.sync()
                    self._own_epoch = epoch = container.sync()
                    if self._writers > 0:
                        # Later writes to the open files must come after the transaction.
                        self._container.flush(epoch)
                        self._container.commit(epoch)
        finally:
            self._one_transaction.release()


def _mounted(container: daos.Container, epoch: int | None) -> daos.Mount:
    try:
        return container.mount(epoch)
    except OSError as error:
        if error.errno == errno.EINVAL and not container.is_posix():
            raise NotADirectoryError(errno.ENOTDIR, "the container holds no files; make one with --type POSIX") from None
        raise


class System:
    """The containers of one system, as they are now or were at one epoch."""

    _all: ClassVar[dict[tuple[str | None, int | None], "System"]] = {}
    _lock = threading.Lock()

    def __init__(self, system: str | None, epoch: int | None) -> None:
        self.client, self._epoch = daos.connect(system), epoch
        self._pools: dict[str, daos.Pool] = {}
        # By pool and UUID.
        self._places: dict[tuple[str, str], Place] = {}
        # By pool and label, each with the time until which that is believed.
        self._named: dict[tuple[str, str], tuple[Place, float]] = {}
        self._opening = threading.Lock()

    @classmethod
    def get(cls, system: str | None, epoch: int | None) -> "System":
        if (known := cls._all.get((system, epoch))) is None:
            with cls._lock:
                known = cls._all[system, epoch] = cls._all.get((system, epoch)) or cls(system, epoch)
        return known

    @classmethod
    def forget(cls) -> None:
        """A process that a fork has made begins anew."""
        cls._all, cls._lock = {}, threading.Lock()

    @classmethod
    def doubt_labels(cls, system: str | None, epoch: int | None) -> None:
        if known := cls._all.get((system, epoch)):
            known._named = {}

    def call(self, pool: str, label: str, call: Callable[[Place, str], _Result], inner: str) -> _Result:
        """Makes a call, and once more on a new handle if the container turns out to be closed."""
        place = None
        try:
            return call(place := self.place(pool, label), inner)
        except daos.Closed:
            with self._opening:
                if place:
                    place.is_closed = True
                self._places = {key: other for key, other in self._places.items() if other is not place}
                self._named = {}
        return call(self.place(pool, label), inner)

    def place(self, pool: str, label: str) -> Place:
        known = self._named.get((pool, label))
        if known is not None and time.monotonic() < known[1]:
            return known[0]
        with self._opening:
            until, opened = time.monotonic() + _LABEL_SECONDS, self._pool(pool)
            try:
                uuid = opened.container_uuid(label)
                place = self._places.get((pool, uuid)) or self._open(opened, uuid)
            except daos.Closed:
                # The pool is destroyed. Another one may have its label.
                del self._pools[pool]
                raise
            self._places[pool, uuid], self._named[pool, label] = place, (place, until)
            return place

    def _pool(self, name: str) -> daos.Pool:
        if name not in self._pools:
            self._pools[name] = self.client.pool(name)
        return self._pools[name]

    def _open(self, pool: daos.Pool, uuid: str) -> Place:
        container = pool.open(uuid, read_only=self._epoch is not None)
        try:
            if self._epoch is None and container.is_transactional():
                return TransactionalPlace(container, lambda: pool.open(uuid))
            return Place(container, self._epoch)
        except BaseException:
            with suppress(OSError):
                container.close()
            raise


os.register_at_fork(after_in_child=System.forget)
