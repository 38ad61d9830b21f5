"""Files for everything that knows fsspec: pandas, pyarrow, zarr, dask, PyTorch.

A path is `daos://POOL/CONTAINER/PATH`. Options are those of `DaosFileSystem`: `pandas.read_csv(path, storage_options={"system": "/var/tmp/daos"})`.
"""

import errno
import os
import shutil
import threading
import time
import uuid
from datetime import datetime, timezone

from fsspec.spec import AbstractBufferedFile
from fsspec.transaction import Transaction
from fsspec.utils import read_block

import daos
from daos._links import LinksAsFiles
from daos._walks import GuardedWalks

# What one request moves when a whole file is read or copied.
PIECE_BYTES = 8 << 20


class _Place:
    """An open container with files."""

    def __init__(self, client, names, epoch):
        self._epoch = epoch
        self._pool = client.pool(names[0])
        self._container = self._pool.open(names[1], read_only=epoch is not None)
        self.is_transactional = self._container.is_transactional()
        self.mount = self._container.mount(epoch)

    def sync(self):
        """Has everything count. If that fails nothing does, and work can go on."""
        try:
            self.mount.sync()
        except OSError:
            self.give_up()
            raise

    def give_up(self):
        self._container.discard()
        self.mount = self._container.mount(self._epoch)


class _System:
    """What all file systems of a process share that show the same: fsspec makes one for each thread."""

    all, lock = {}, threading.Lock()

    def __init__(self, system, epoch):
        self.client, self.epoch = daos.connect(system), epoch
        self.places, self.opening = {}, threading.Lock()

    @classmethod
    def get(cls, system, epoch):
        with cls.lock:
            found = cls.all.get((system, epoch))
            if found is None:
                found = cls.all[system, epoch] = cls(system, epoch)
            return found

    @classmethod
    def forget(cls):
        """A process that a fork has made begins anew."""
        cls.all, cls.lock = {}, threading.Lock()

    def place(self, names):
        with self.opening:
            place = self.places.get(names)
            if place is None:
                place = self.places[names] = _Place(self.client, names, self.epoch)
            return place


os.register_at_fork(after_in_child=_System.forget)


class _Transaction(Transaction):
    """All changes count, or none. In a transactional container that is an epoch. In others files get their names at the end."""

    def complete(self, commit=True):
        fs, files = self.fs, list(self.files)
        places, fs._changed = fs._changed, set()
        try:
            if commit:
                for file in files:
                    file.close()
                for file in files:
                    file.commit()
                for place in places:
                    place.sync()
        except BaseException:
            commit = False
            raise
        finally:
            if not commit:
                for undo in [file.discard for file in files] + [place.give_up for place in places]:
                    try:
                        undo()
                    except OSError:
                        # The others have to be undone as well.
                        pass
            self.files.clear()
            fs._intrans, fs._transaction, self.fs = False, None, None


class DaosFileSystem(GuardedWalks):
    """The containers with files of a DAOS system.

    system: folder of a development engine, or a client file. Without it `DAOS_DIR` or `DAOS_AGENT_FILE` say where the system is.
    epoch: shows files as they were then, such as the epoch of a snapshot.
    auto_mkdir: folders on the way to a new file are made, as in a store of objects.
    """

    protocol = "daos"
    root_marker = ""
    transaction_type = _Transaction

    def __init__(self, system=None, epoch=None, auto_mkdir=True, **options):
        super().__init__(system=system, epoch=epoch, auto_mkdir=auto_mkdir, **options)
        self._shown = system, epoch
        self._auto_mkdir = auto_mkdir
        # Transactional containers that a transaction has changed.
        self._changed = set()
        _System.get(*self._shown)

    @property
    def _client(self):
        return _System.get(*self._shown).client

    def _place(self, path):
        """The container of a path, and the path there."""
        parts = self._strip_protocol(path).split("/", 2)
        if len(parts) < 2:
            raise FileNotFoundError(2, "a path is daos://POOL/CONTAINER/PATH", path)
        place = _System.get(*self._shown).place(tuple(parts[:2]))
        return place, "/" + (parts[2] if len(parts) > 2 else "")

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

    def _change(self, path, change):
        place, path = self._place(path)
        self._begin(place)
        outcome = change(place.mount, path)
        self._count(place)
        return outcome

    def _begin(self, place):
        """Something is about to be changed: a transaction undoes that if it fails."""
        if place.is_transactional and self._intrans:
            self._changed.add(place)

    def _count(self, place):
        """Has what was changed count, unless a transaction does that at its end."""
        if place.is_transactional and not self._intrans:
            place.sync()

    def invalidate_cache(self, path=None):
        """Has all containers be opened anew, as after an administrator has closed them."""
        if path is None:
            _System.get(*self._shown).places.clear()

    @staticmethod
    def _folder(name):
        return {"name": name, "size": 0, "type": "directory"}

    @staticmethod
    def _info(name, entry):
        info = {field: getattr(entry, field) for field in ("size", "type", "mode", "uid", "gid", "mtime", "ino")}
        if entry.type == "link":
            info["destination"] = entry.target
        return {"name": name, **info, "created": entry.ctime, "islink": entry.type == "link"}

    def ls(self, path, detail=True, **options):
        path = self._strip_protocol(path)
        depth = len(path.split("/")) if path else 0
        if depth == 0:
            found = [self._folder(pool) for pool in self._client.pools()]
        elif depth == 1:
            with self._client.pool(path) as pool:
                found = [self._folder(f"{path}/{container}") for container in pool.containers()]
        else:
            place, inner = self._place(path)
            entry = place.mount.stat(inner)
            if entry.type == "directory":
                found = [self._info(f"{path}/{entry.name}", entry) for entry in place.mount.list(inner)]
            else:
                found = [self._info(path, entry)]
        return found if detail else [info["name"] for info in found]

    def info(self, path, **options):
        path = self._strip_protocol(path)
        if path.count("/") < 2:
            if path.count("/") == 1:
                self._place(path)
            elif path and path not in self._client.pools():
                raise FileNotFoundError(2, "there is no such pool", path)
            return self._folder(path)
        place, inner = self._place(path)
        entry = place.mount.stat(inner, follow=False)
        if entry.type != "link":
            return self._info(path, entry)
        return {**self._info(path, place.mount.stat(inner)), "islink": True, "destination": entry.target}

    def _own_info(self, path):
        """As `info`, but a link at the end of the path is not followed."""
        path = self._strip_protocol(path)
        if path.count("/") < 2:
            return self.info(path)
        place, inner = self._place(path)
        return self._info(path, place.mount.stat(inner, follow=False))

    @staticmethod
    def _found(look, path):
        """What `look` says of a path, or None if the path leads nowhere."""
        try:
            return look(path)
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
                raise
            return None

    def exists(self, path, **options):
        return self._found(self.info, path) is not None

    def lexists(self, path, **options):
        """Whether something has this name, be it a link that leads nowhere."""
        return self._found(self._own_info, path) is not None

    def islink(self, path):
        """Whether the path names a symbolic link."""
        return (self._found(self._own_info, path) or {}).get("islink", False)

    def mkdir(self, path, create_parents=True, **options):
        if create_parents and self._strip_protocol(path).count("/") >= 2:
            return self.makedirs(path)
        self._change(path, lambda mount, path: mount.mkdir(path))

    def makedirs(self, path, exist_ok=False):
        path = self._strip_protocol(path)
        if path.count("/") < 2:
            # Pools and containers are made by `daos`: that takes decisions.
            self.info(path)
            return
        if self.isdir(path):
            if exist_ok:
                return
            raise FileExistsError(17, "exists already", path)
        if self.lexists(path) and not (exist_ok and self.isdir(path)):
            raise FileExistsError(17, "exists already", path)
        # Another client may have made it meanwhile.
        if not self._change(path, lambda mount, path: mount.makedirs(path)) and not exist_ok:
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

    def rm(self, path, recursive=False, maxdepth=None):
        """Removes files and folders. Of a symbolic link only the link goes."""
        LinksAsFiles(self).rm(path, recursive=recursive, maxdepth=maxdepth)

    def mv(self, path1, path2, recursive=False, maxdepth=None, **options):
        if isinstance(path1, str) and isinstance(path2, str) and not set("*?[") & set(path1):
            source, target = self._strip_protocol(path1), self._strip_protocol(path2)
            if source != target and self.isdir(target):
                target = f"{target}/{source.rsplit('/', 1)[1]}"
            if source == target:
                return
            (place, old), (other, new) = self._place(source), self._place(target)
            if place is other:
                if self.islink(source):
                    self._check_link_move(source, target)
                self._begin(place)
                self._make(target, lambda: place.mount.rename(old, new))
                return self._count(place)
        LinksAsFiles(self).mv(path1, path2, recursive=recursive, maxdepth=maxdepth)

    def _check_link_move(self, link, target):
        """Refuses to replace a file by a link that leads to that file."""
        linked, replaced = self._found(self.info, link), self._found(self._own_info, target)
        if linked and replaced and linked.get("ino") == replaced.get("ino"):
            if self._place(link)[0] is self._place(target)[0]:
                raise shutil.SameFileError(f"{link} is a link to {target}")

    def _copy_link(self, link, target):
        """Makes `target` a link that says the same as `link`, in the place of a file or link of that name."""
        self._check_link_move(link, target)
        destination = self._own_info(link)["destination"]

        def replace(mount, path):
            draft = f"{path.rpartition('/')[0]}/.link-{uuid.uuid4().hex}"
            mount.symlink(destination, draft)
            try:
                mount.rename(draft, path)
            except OSError:
                mount.unlink(draft)
                raise

        self._make(target, lambda: self._change(target, replace))

    def cp_file(self, path1, path2, autocommit=None, **options):
        info = self._found(self.info, path1)
        if info is None:
            # A recursive copy skips this error, and so skips links that dangle or loop.
            raise FileNotFoundError(2, "no such file or directory", path1)
        if info["type"] == "directory":
            return self.makedirs(path2, exist_ok=True)
        with self.open(path1, "rb", cache_type="none") as source:
            if self.exists(path2) and self._place(path1)[0] is self._place(path2)[0]:
                if info.get("ino") == self.info(path2).get("ino"):
                    raise shutil.SameFileError(f"{path1} and {path2} are the same file")
            autocommit = not self._intrans if autocommit is None else autocommit
            with self.open(path2, "wb", autocommit=autocommit) as target:
                while piece := source.read(PIECE_BYTES):
                    target.write(piece)

    def cat_file(self, path, start=None, end=None, **options):
        if start is None and end is None:
            place, inner = self._place(path)
            return place.mount.read(inner)
        if options.get("compression"):
            return super().cat_file(path, start, end, **options)
        with self._open_exact(path, **options) as file:
            start, end, _ = slice(start, end).indices(file.size)
            file.seek(start)
            return file.read(max(end - start, 0))

    def head(self, path, size=1024):
        with self._open_exact(path) as file:
            return file.read(size)

    def tail(self, path, size=1024):
        with self._open_exact(path) as file:
            file.seek(max(file.size - size, 0))
            return file.read(size)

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
        return datetime.fromtimestamp(self.info(path)[field], tz=timezone.utc)

    def touch(self, path, truncate=True, **options):
        def touch(mount, path):
            mount.open(path, "w" if truncate else "a").close()
            if not truncate:
                mount.utime(path, time.time(), time.time())

        self._make(path, lambda: self._change(path, touch))

    def _open(self, path, mode="rb", block_size=None, autocommit=True, cache_options=None, **options):
        return DaosFile(
            self, path, mode, block_size or PIECE_BYTES, autocommit=autocommit, cache_options=cache_options, **options
        )


class DaosFile(AbstractBufferedFile):
    """An open file. What was written is there when it is closed, or when its transaction ends."""

    def __init__(self, fs, path, mode="rb", block_size=PIECE_BYTES, **options):
        self._place, self._inner = fs._place(path)
        self._draft = self._file = None
        if "r" in mode:
            self._file = self._place.mount.open(self._inner)
            options.setdefault("size", self._file.size())
        super().__init__(fs, path, mode, block_size, **options)
        if "r" not in mode:
            # Trouble with the name is told now, and not when the file is closed.
            try:
                self._begin()
            except BaseException:
                self.closed = True
                raise

    def _begin(self):
        name, fs = self._inner, self.fs
        fs._begin(self._place)
        if not self.autocommit and not self._place.is_transactional:
            exists = fs.exists(self.path)
            if "x" in self.mode and exists:
                raise FileExistsError(17, "exists already", self.path)
            ending = f".{uuid.uuid4().hex}"
            if "a" in self.mode and exists:
                fs.cp_file(self.path, self.path + ending, autocommit=True)
            name = self._draft = self._inner + ending
        self._file = fs._make(self.path, lambda: self._place.mount.open(name, self.mode))
        # Where the first byte that is written goes.
        self._first = self._file.size() if "a" in self.mode else 0
        self.loc = self._first

    def _fetch_range(self, start, end):
        # The room for a read is allocated first, so a range far beyond the end must not get that far.
        return bytes(self._file.read(start, max(min(end, self.size) - start, 0)))

    def _upload_chunk(self, final=False):
        data = self.buffer.getbuffer()
        if len(data) > 0:
            self._file.write(self._first + self.offset, data)
        # Or the buffer could not be emptied.
        data.release()
        if final:
            self._file.close()
            self.fs._count(self._place)
        return True

    def commit(self):
        """Gives the file its name."""
        if self._draft is not None:
            self._place.mount.rename(self._draft, self._inner)
            self._draft = None

    def discard(self):
        """Gives the file up. Nothing of it is written any more."""
        self.forced = True
        self.close()
        if self._draft is not None:
            draft, self._draft = self._draft, None
            self._place.mount.unlink(draft)

    def close(self):
        if not self.closed and "r" in self.mode and self._file is not None:
            self._file.close()
        super().close()
