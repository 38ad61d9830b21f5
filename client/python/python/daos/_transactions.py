"""Transactions of fsspec: what is written to files counts at the end, or not at all."""

import errno
from collections import defaultdict
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import Any

from fsspec.transaction import Transaction  # type: ignore[import-untyped, unused-ignore]

import daos
from daos._places import Place, TransactionalPlace

# What one call appends in one piece.
_APPEND_BYTES = 16 << 20


@dataclass
class Pending:
    """A file without a name, which is to replace the file at `path`, or to be appended to it."""

    place: Place
    path: str
    draft: daos.Draft
    appends: bool


def publish(all_pending: list[Pending]) -> None:
    drafts = defaultdict(list)
    for pending in all_pending:
        if not pending.appends:
            drafts[pending.place].append(pending.draft)
    for place, some in drafts.items():
        place.change(lambda mount, some=some: mount.publish(some))  # type: ignore[misc]
    for pending in all_pending:
        if pending.appends:
            with pending.draft.open() as source, pending.place.open_to_write(_appending(pending.path)).file as target:
                for offset in range(0, source.size(), _APPEND_BYTES):
                    target.append(source.read(offset, _APPEND_BYTES))


def _appending(path: str) -> Any:
    return lambda mount: mount.open(path, "a")


class DaosTransaction(Transaction):  # type: ignore[misc]
    """In a transactional container it is an epoch, and holds every change. In others, files get their names at the end."""

    fs: Any

    def __init__(self, fs: Any, **options: Any) -> None:
        super().__init__(fs, **options)
        self.pending: list[Pending] = []
        self._mounts: dict[Place, daos.Mount] = {}
        self._drafting: set[Place] = set()
        self._epochs = ExitStack()

    def _check_open(self) -> None:
        """What follows a closed handle must not be committed without what came before it."""
        if any(place.is_closed for place in [*self._mounts, *self._drafting]):
            raise OSError(errno.EIO, "a container was closed during this transaction, so none of it is stored; repeat it")

    def mount_if_any(self, place: Place) -> daos.Mount | None:
        self._check_open()
        return self._mounts.get(place)

    def mount(self, place: TransactionalPlace) -> daos.Mount:
        self._check_open()
        if place not in self._mounts:
            self._mounts[place] = self._epochs.enter_context(place.transaction())
        return self._mounts[place]

    def draft(self, place: Place, path: str, mode: str) -> Pending:
        """What a file that is opened in this mode writes to."""
        if "r" in mode or mode.startswith("a") and "+" in mode:
            raise OSError(errno.ENOTSUP, f"a transaction cannot change a file in place ({mode}); write it whole, or append", path)
        self._check_open()
        earlier = [pending for pending in self.pending if (pending.place, pending.path) == (place, path)]
        if earlier and "x" in mode:
            raise FileExistsError(errno.EEXIST, "this transaction has written it already", path)
        if earlier and "a" in mode:
            return earlier[0]
        draft = place.change(lambda mount: mount.draft(path, exclusive="x" in mode, in_place=False))
        self._drafting.add(place)
        self.pending = [pending for pending in self.pending if pending not in earlier]
        self.pending.append(Pending(place, path, draft, appends="a" in mode))
        return self.pending[-1]

    def end(self, pending: Pending, commit: bool) -> None:
        """Ends one file ahead of the others."""
        if pending in self.pending:
            self.pending.remove(pending)
            try:
                publish([pending] if commit else [])
            finally:
                pending.draft.close()

    def complete(self, commit: bool = True) -> None:
        fs, files, pending, epochs = self.fs, list(self.files), self.pending, self._epochs
        fs._intrans, fs._transaction, self.fs = False, None, None
        # An error that leaves this block gives the epochs up.
        with suppress(_GivenUp), epochs:
            try:
                if not commit:
                    raise _GivenUp
                self._check_open()
                for file in files:
                    file.close()
                publish(pending)
            finally:
                self.files.clear()
                self.pending, self._mounts, self._drafting, self._epochs = [], {}, set(), ExitStack()
                for unfinished in files + [one.draft for one in pending]:
                    with suppress(OSError):
                        unfinished.close()


class _GivenUp(Exception):
    pass
