"""Files for everything that knows fsspec: pandas, pyarrow, zarr, dask, PyTorch.

A path is `daos://POOL/CONTAINER/PATH`. Options are those of `DaosFileSystem`: `pandas.read_csv(path, storage_options={"system": "/var/tmp/daos"})`.
"""

import errno
import io
import os
import shutil
import time
import uuid
from collections import defaultdict
from contextlib import contextmanager, suppress
from datetime import datetime, timezone
from functools import partial
from glob import has_magic

from fsspec.callbacks import DEFAULT_CALLBACK
from fsspec.spec import AbstractBufferedFile
from fsspec.utils import read_block

import daos
from daos._files import RawFile, buffered
from daos._links import LinksAsFiles
from daos._places import System, Writing
from daos._transactions import DaosTransaction
from daos._walks import ABSENT, GuardedWalks, found

# What one request moves when a whole file is read or copied.
PIECE_BYTES = 8 << 20


class DaosFileSystem(GuardedWalks):
    """The containers with files of a DAOS system.

    system: folder of a development engine, or a client file. Without it `DAOS_DIR` or `DAOS_AGENT_FILE` say where the system is.
    epoch: shows files as they were then, such as the epoch of a snapshot.
    auto_mkdir: folders on the way to a new file are made, as in a store of objects.
    """

    protocol = "daos"
    root_marker = ""
    transaction_type = DaosTransaction

    def __init__(self, system=None, epoch=None, auto_mkdir=True, **options):
        super().__init__(system=system, epoch=epoch, auto_mkdir=auto_mkdir, **options)
        self._shown = system, epoch
        self._auto_mkdir = auto_mkdir
        self.invalidate_cache()

    @property
    def _system(self):
        return System.get(*self._shown)

    def _split(self, path):
        """The pool and the container of a path, and the path there."""
        parts = self._strip_protocol(path).split("/", 2)
        if len(parts) < 2:
            raise FileNotFoundError(2, "a path is daos://POOL/CONTAINER/PATH", path)
        return parts[0], parts[1], "/" + (parts[2] if len(parts) > 2 else "")

    def _place(self, path):
        return self._at(path, lambda place, _: place)

    def _at(self, path, call):
        """Calls `call` with the container of a path, and the path there."""
        pool, label, inner = self._split(path)
        return System.get(*self._shown).call(pool, label, call, inner)

    def _read(self, path, call):
        """Calls `call` with a mount and the path there. A transaction sees its own epoch."""

        def read(place, inner):
            if self._intrans and (own := self.transaction.mount_if_any(place)):
                return call(own, inner)
            return call(place.to_read(), inner)

        return self._at(path, read)

    def _change(self, path, call):
        """The same for a change. It counts at once, unless a transaction has an epoch for it."""

        def change(place, inner):
            if self._intrans and place.is_transactional:
                return call(self.transaction.mount(place), inner)
            return place.change(lambda mount: call(mount, inner))

        return self._at(path, change)

    def _make(self, path, make):
        """Makes something new, and the folders on the way there."""
        try:
            return make()
        except FileNotFoundError:
            if not self._auto_mkdir:
                raise
            # Others may do the same at this moment.
            self.makedirs(self._parent(path), exist_ok=True)
            return make()

    def invalidate_cache(self, path=None):
        """Has labels be looked up anew."""
        if path is None:
            System.doubt_labels(*self._shown)

    @staticmethod
    def _folder(name):
        return {"name": name, "size": 0, "type": "directory"}

    @staticmethod
    def _info(name, entry):
        kind = entry.type
        info = {
            "name": name,
            "size": entry.size,
            "type": kind,
            "mode": entry.mode,
            "uid": entry.uid,
            "gid": entry.gid,
            "mtime": entry.mtime,
            "ino": entry.ino,
            "nlink": entry.nlink,
            "created": entry.ctime,
            "islink": kind == "link",
        }
        if kind == "link":
            info["destination"] = entry.target
        return info

    def ls(self, path, detail=True, **options):
        path = self._strip_protocol(path)
        if not path:
            listed = [self._folder(pool) for pool in self._system.client.pools()]
        elif "/" not in path:
            with self._system.client.pool(path) as pool:
                listed = [self._folder(f"{path}/{container}") for container in pool.containers()]
        else:
            try:
                entries = self._read(path, daos.Mount.list)
            except NotADirectoryError:
                listed = [self.info(path)]
            else:
                if not detail:
                    return [f"{path}/{entry.name}" for entry in entries]
                listed = [self._info(f"{path}/{entry.name}", entry) for entry in entries]
        return listed if detail else [info["name"] for info in listed]

    def info(self, path, **options):
        info = self._own_info(path)
        if info["type"] != "link":
            return info
        return {**self._info(info["name"], self._read(path, daos.Mount.stat)), "islink": True, "destination": info["destination"]}

    def _own_info(self, path):
        """As `info`, but a link at the end of the path is not followed."""
        path = self._strip_protocol(path)
        if "/" in path:
            return self._info(path, self._read(path, lambda mount, inner: mount.stat(inner, follow=False)))
        if path and path not in self._system.client.pools():
            raise FileNotFoundError(2, "there is no such pool", path)
        return self._folder(path)

    def lexists(self, path, **options):
        """Whether something has this name, be it a link that leads nowhere."""
        return found(self._own_info, path) is not None

    def islink(self, path):
        """Whether the path names a symbolic link."""
        return (found(self._own_info, path) or {}).get("islink", False)

    def mkdir(self, path, create_parents=True, **options):
        if create_parents and self._strip_protocol(path).count("/") >= 2:
            return self.makedirs(path)
        self._at(path, lambda place, inner: place.change(lambda mount: mount.mkdir(inner)))

    def makedirs(self, path, exist_ok=False):
        path = self._strip_protocol(path)
        if path.count("/") < 2:
            # Pools and containers are made by `daos`: that takes decisions.
            self.info(path)
            return
        is_new = False
        if not self.lexists(path):
            # At once, also in a transaction: others must not make the same folder beside one that they cannot see.
            is_new = self._at(path, lambda place, inner: place.change(lambda mount: mount.makedirs(inner)))
        if not is_new and not (exist_ok and self.isdir(path)):
            raise FileExistsError(17, "exists already", path)

    def rmdir(self, path):
        self._change(path, lambda mount, path: mount.rmdir(path))

    def rm_file(self, path):
        def remove(mount, path):
            try:
                mount.unlink(path)
            except IsADirectoryError:
                mount.rmdir(path)

        self._change(path, remove)

    _rm = rm_file

    def _removes_by_pattern(self, path):
        """Brackets alone make no pattern here: a second `rm("scan[1].tif")` must not remove `scan1.tif`."""
        return ("*" in path or "?" in path) and not self.lexists(path)

    def rm(self, path, recursive=False, maxdepth=None):
        """Removes files and folders. Of a symbolic link only the link goes."""

        def remove(mount, inner):
            try:
                mount.unlink(inner)
            except IsADirectoryError:
                (mount.rmtree if recursive else mount.rmdir)(inner)

        if isinstance(path, str) and maxdepth is None and not self._removes_by_pattern(path):
            if self._split(path)[2].rpartition("/")[2] not in ("", ".", ".."):
                return self._change(path, remove)
        LinksAsFiles(self).rm(path, recursive=recursive, maxdepth=maxdepth)

    def mv(self, path1, path2, recursive=False, maxdepth=None, **options):
        if isinstance(path1, str) and isinstance(path2, str) and not self._removes_by_pattern(path1):
            source, target = self._strip_protocol(path1), self._strip_protocol(path2)

            if (place := self._place(source)) is self._place(target):
                return self._make(target, lambda: self._rename(place, source, target))
        LinksAsFiles(self).mv(path1, path2, recursive=recursive, maxdepth=maxdepth)

    def _rename(self, place, source, target):
        if not place.is_transactional and not source.endswith(".") and not target.endswith("."):
            new = self._split(target)[2]
            try:
                # A free name needs none of the looks below.
                return self._change(source, lambda mount, old: mount.rename(old, new, replace=False))
            except OSError as error:
                if error.errno not in (errno.EEXIST, errno.EINVAL, errno.EBUSY):
                    raise
        comes_into = self.isdir(target)
        if comes_into and (moved := found(self._own_info, source)):
            comes_into = moved["ino"] not in (self.info(target)["ino"], self._own_info(target)["ino"])
        name = f"{target}/{source.rsplit('/', 1)[1]}" if comes_into else target
        LinksAsFiles(self).refuse_dots([source, name])
        if source != name and self.islink(source):
            self._check_link_move(source, name)
        new = self._split(name)[2]
        self._change(source, lambda mount, old: mount.rename(old, new))

    def _check_link_move(self, link, target):
        """Refuses to replace a file by a link that leads to that file."""
        linked, replaced = found(self.info, link), found(self._own_info, target)
        if linked and replaced and linked.get("ino") == replaced.get("ino"):
            if self._place(link) is self._place(target):
                raise shutil.SameFileError(f"{link} is a link to {target}")

    def _copy_to_move(self, source, target):
        """Makes `target` like `source`, in the place of a file or link of that name. It is never open to more users than `source` is."""
        info, places = self._own_info(source), {self._place(source), self._place(target)}
        if self._intrans and len(places) > 1 and any(place.is_transactional for place in places):
            raise OSError(errno.EXDEV, "a transaction cannot move between containers; copy in it, and remove afterwards", source)

        def copy_attributes(mount, path):
            self._read(source, lambda of, inner: mount.copystat(path, of, inner))

        def replace(mount, path):
            # The last step is a rename, so that nothing of the old file's attributes is left.
            draft = f"{path.rpartition('/')[0]}/.moved-{uuid.uuid4().hex}"
            try:
                if info["islink"]:
                    mount.symlink(info["destination"], draft)
                else:
                    with self._open_exact(source) as file, self._drafting(mount, draft, permissions=0o600) as write:
                        _copy(file, write)
                    copy_attributes(mount, draft)
                mount.rename(draft, path)
            except OSError:
                with suppress(OSError):
                    mount.unlink(draft)
                raise

        if info["type"] != "directory":
            if info["islink"]:
                self._check_link_move(source, target)
            self._make(target, lambda: self._change(target, replace))
        elif not self.isdir(target):
            self.makedirs(target)
            self._change(target, copy_attributes)

    @staticmethod
    @contextmanager
    def _drafting(mount, path, **options):
        """Yields the call that writes the next contents of a file at an offset."""
        draft = mount.draft(path, **options)
        try:
            with draft.open() as file:
                yield file.write
            mount.publish([draft])
        finally:
            draft.close()

    def _replace(self, path, source, mode="overwrite", callback=DEFAULT_CALLBACK):
        """Gives a file the bytes of the open file `source`, in one step."""

        has_begun = False

        def replace(mount, inner):
            nonlocal has_begun
            if source.seekable():
                source.seek(0)
            elif has_begun:
                raise OSError(errno.EIO, "the copy was broken off, and its source cannot be read again", path)
            with self._drafting(mount, inner, exclusive=mode == "create") as write:
                has_begun = True
                _copy(source, write, callback)

        if not self._intrans:
            return self._make(path, lambda: self._change(path, replace))
        with self.open(path, "xb" if mode == "create" else "wb") as target:
            _copy(source, lambda _, piece: target.write(piece), callback)

    def pipe_file(self, path, value, mode="overwrite", **options):
        """Gives a file these bytes in one step. It keeps its owner, mode and ACL. With the mode `create` there must be none yet."""
        if self._intrans or options.get("compression") or not options.get("autocommit", True):
            with self.open(path, "xb" if mode == "create" else "wb", **options) as file:
                file.write(value)
        else:
            self._make(path, lambda: self._change(path, lambda mount, inner: mount.write(inner, value, exclusive=mode == "create")))

    def put_file(self, lpath, rpath, callback=DEFAULT_CALLBACK, mode="overwrite", **options):
        """As `pipe_file`, with the bytes of a local file."""
        if os.path.isdir(lpath) or options.get("compression"):
            return super().put_file(lpath, rpath, callback, mode, **options)
        with open(lpath, "rb") as source:
            callback.set_size(size := os.fstat(source.fileno()).st_size)
            if size > PIECE_BYTES or not source.seekable():
                return self._replace(rpath, source, mode, callback)
            self.pipe_file(rpath, source.read(), mode)
            callback.relative_update(size)

    def cp_file(self, path1, path2, **options):
        info = found(self.info, path1)
        if self._auto_mkdir and (info is None or "/../" in self._strip_protocol(path2)):
            # With `..` it shows only through the new folders where the paths lead.
            self.makedirs(self._parent(path2), exist_ok=True)
            info = found(self.info, path1)
        if info is None:
            # A recursive copy skips this error, and so skips links that dangle or loop.
            raise FileNotFoundError(2, "no such file or directory", path1)
        if info["type"] == "directory":
            return self.makedirs(path2, exist_ok=True)
        if info["ino"] == (found(self.info, path2) or {}).get("ino") and self._place(path1) is self._place(path2):
            raise shutil.SameFileError(f"{path1} and {path2} are the same file")
        with self._open_exact(path1) as source:
            try:
                if source.size > PIECE_BYTES:
                    self._replace(path2, source)
                else:
                    self.pipe_file(path2, source.read())
            except FileNotFoundError as error:
                if self.exists(self._parent(path2)):
                    raise
                raise NotADirectoryError(errno.ENOTDIR, "the folder of the copy is not there", path2) from error

    def cat_file(self, path, start=None, end=None, **options):
        if options.get("compression"):
            return super().cat_file(path, start, end, **options)
        return self._read(path, lambda mount, inner: mount.read(inner, _index(start), _index(end)))

    def cat(self, path, recursive=False, on_error="raise", **options):
        if options or isinstance(path, (str, os.PathLike)) and not recursive and not has_magic(os.fspath(path)):
            return super().cat(path, recursive, on_error, **options)
        try:
            paths = self.expand_path(path, recursive, withdirs=not recursive)
        except FileNotFoundError:
            paths = []
        if not paths or not isinstance(path, list) and paths == [self._strip_protocol(path)]:
            return super().cat(path, recursive, on_error)
        outcomes = zip(paths, self.cat_ranges(paths, None, None, on_error="raise" if on_error == "raise" else "return"))
        return {name: outcome for name, outcome in outcomes if on_error == "return" or not isinstance(outcome, Exception)}

    def cat_ranges(self, paths, starts, ends, max_gap=None, on_error="return", **options):
        """Reads all ranges at the same time."""
        if max_gap is not None or options.get("compression") or not isinstance(paths, list):
            return super().cat_ranges(paths, starts, ends, max_gap, on_error, **options)
        starts, ends = (bound if isinstance(bound, list) else [bound] * len(paths) for bound in (starts, ends))
        containers, outcomes = defaultdict(dict), [None] * len(paths)
        for number, (path, start, end) in enumerate(zip(self._strip_protocol(paths), starts, ends, strict=True)):
            pool, _, rest = path.partition("/")
            label, _, inner = rest.partition("/")
            containers[f"{pool}/{label}"][number] = "/" + inner, _index(start), _index(end)
        for top, slices in containers.items():
            try:
                read = self._read(top, partial(_read_slices, list(slices.values())))
            except OSError as error:
                read = [error] * len(slices)
            for number, outcome in zip(slices, read):
                outcomes[number] = outcome
        for outcome in outcomes if on_error != "return" else ():
            if isinstance(outcome, Exception):
                raise outcome
        return outcomes

    def head(self, path, size=1024):
        return self.cat_file(path, 0, None if size < 0 else size)

    def tail(self, path, size=1024):
        return self.cat_file(path, -size) if size > 0 else self.cat_file(path, 0, 0)

    def read_block(self, fn, offset, length, delimiter=None):
        with self._open_exact(fn) as file:
            rest = max(file.size - offset, 0)
            return read_block(file, offset, rest if length is None else min(length, rest), delimiter)

    def _open_exact(self, path, **options):
        """Opens a file for a single read. Reading ahead would fetch `PIECE_BYTES` that nobody uses."""
        return self.open(path, "rb", **{"cache_type": "none", **options})

    def created(self, path):
        return self._time(path, "created")

    def modified(self, path):
        return self._time(path, "mtime")

    def _time(self, path, field):
        info = self.info(path)
        if field not in info:
            raise OSError(errno.ENOTSUP, "a pool has no times; name a container, or a path in one", path)
        return datetime.fromtimestamp(info[field], tz=timezone.utc)

    def touch(self, path, truncate=True, **options):
        def touch(mount, path):
            with suppress() if truncate else suppress(IsADirectoryError):
                mount.open(path, "w" if truncate else "a").close()
            if not truncate:
                mount.utime(path, now := time.time(), now)

        self._make(path, lambda: self._change(path, touch))

    def chmod(self, path, mode):
        self._change(path, lambda mount, inner: mount.chmod(inner, mode))

    def _open(self, path, mode="rb", block_size=None, autocommit=True, cache_options=None, **options):
        kind = mode.replace("b", "")
        if kind == "r":
            return DaosFile(self, path, mode, block_size or PIECE_BYTES, cache_options=cache_options, **options)
        opening = partial(self._at, path, partial(self._open_to_write, path, kind, block_size or PIECE_BYTES, autocommit))
        file = opening() if "r" in kind else self._make(path, opening)
        if not autocommit and "r" in kind:
            # fsspec does so for the other modes.
            self.transaction.files.append(file)
        return file

    def _open_to_write(self, path, kind, block_size, autocommit, place, inner):
        def wrap(writing):
            return buffered(RawFile(writing, path, kind + "b"), self, block_size)

        if autocommit:
            return wrap(place.open_to_write(lambda mount: mount.open(inner, kind)))
        transaction = self.transaction
        if place.is_transactional:
            if not self._intrans:
                raise OSError(errno.ENOTSUP, "in a transactional container autocommit=False needs `with fs.transaction:`", path)
            return wrap(Writing(transaction.mount(place).open(inner, kind)))
        pending = transaction.draft(place, inner, kind)
        file = wrap(Writing(pending.draft.open()))

        def end(commit):
            file.close()
            transaction.end(pending, commit)

        file.commit, file.discard = partial(end, True), partial(end, False)
        return file


def _index(index):
    """Python's integers have no end, and no file is that long."""
    return index if index is None else max(-(1 << 63) + 1, min(int(index), (1 << 63) - 1))


def _read_slices(slices, mount, _root):
    outcomes = mount.read_slices(slices)
    for outcome in outcomes:
        if isinstance(outcome, daos.Closed):
            raise outcome
    return outcomes


def _copy(source, write, callback=DEFAULT_CALLBACK):
    offset = 0
    try:
        while piece := source.read(PIECE_BYTES):
            write(offset, piece)
            offset += len(piece)
            callback.relative_update(len(piece))
    except OSError as error:
        if error.errno in ABSENT:
            raise OSError(errno.EIO, f"the copy was broken off: {error}") from error
        raise


class DaosFile(AbstractBufferedFile):
    """A file that is open for reading. It stays the same file if its name is given to another one."""

    def __init__(self, fs, path, mode="rb", block_size=PIECE_BYTES, **options):
        self._file = fs._read(path, daos.Mount.open)
        if options.get("size") is None:
            options["size"] = self._file.size()
        super().__init__(fs, path, mode, block_size, **options)

    def read(self, length=-1):
        if (length is None or length < 0 or self.loc + length > self.size) and not self.closed:
            self._follow_size()
        return super().read(length)

    def seek(self, loc, whence=0):
        if whence == os.SEEK_END and not self.closed:
            self._follow_size()
        return super().seek(loc, whence)

    def write(self, data):
        raise io.UnsupportedOperation("the file is open for reading only")

    def _follow_size(self):
        """Others may have appended. The other caches of fsspec are laid out for one size."""
        if self.cache.name in ("readahead", "none"):
            self.size = self.cache.size = self._file.size()

    def _fetch_range(self, start, end):
        # The room for a read is allocated first, so a range far beyond the end must not get that far.
        return bytes(self._file.read(start, max(min(end, self.size) - start, 0)))

    def close(self):
        if not self.closed:
            super().close()
            self._file.close()
