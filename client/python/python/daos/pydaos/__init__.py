"""The words of DAOS's own `pydaos`, for programs that were written for it.

>>> from daos.pydaos import DCont
>>> stadiums = DCont("tank", "objects").dict("stadium", {"Barcelona": "Camp Nou"})
>>> stadiums["London"] = "Wembley"
>>> stadiums["London"]
b'Wembley'

A container has names for its objects. They are kept in its object 0, which `daos kv list POOL CONTAINER 0` shows.
"""

import daos


class DObjNotFound(Exception):
    """The container has no object of this name."""

    def __init__(self, name):
        self.name = name
        super().__init__(f"there is no object {name!r}")


class DCont:
    """A container whose objects have names. `path` is `daos://POOL/CONTAINER`, instead of the first two."""

    def __init__(self, pool=None, cont=None, path=None):
        if path is not None:
            pool, cont = path.removeprefix("daos://").strip("/").split("/")
        self._name = f"{pool}/{cont}"
        self._pool = daos.connect().pool(pool)
        self._container = self._pool.open(cont)
        self._names = self._container.kv(0)

    def __str__(self):
        return self._name

    def __repr__(self):
        return f"daos://{self._name}"

    def _named(self, name, kind, make):
        """The object of this name. Of several that make it at once, one does."""
        found = self._names.get(name)
        if found is None:
            entry = f"{kind} {make().id}".encode()
            found = entry if self._names.insert(name, entry) else self._names[name]
        return self._open(name, found.decode())

    def _open(self, name, entry):
        kind, object_id = entry.split()
        if kind == "dict":
            return DDict(name, self._container.kv(object_id))
        return DArray(name, self._container.array(object_id))

    def dict(self, name, values=None):
        """The dictionary of this name. If there is none it is made."""
        found = self._named(name, "dict", self._container.kv)
        if not isinstance(found, DDict):
            raise TypeError(f"{name!r} is an array")
        if values:
            found.bput(values)
        return found

    def array(self, name):
        """The array of this name. If there is none it is made."""
        found = self._named(name, "array", self._container.array)
        if not isinstance(found, DArray):
            raise TypeError(f"{name!r} is a dictionary")
        return found

    def get(self, name):
        """The object of this name."""
        found = self._names.get(name)
        if found is None:
            raise DObjNotFound(name)
        return self._open(name, found.decode())


class DDict:
    """A dictionary. Keys are text, values are bytes; text becomes UTF-8."""

    def __init__(self, name, kv):
        self.name, self._kv = name, kv

    def __str__(self):
        return self.name

    @staticmethod
    def _bytes(value):
        return value.encode() if isinstance(value, str) else value

    def get(self, key):
        return self._kv[key]

    def put(self, key, value):
        """Sets the value of a key. `None` removes it."""
        if value is None:
            self._kv.remove(key)
        else:
            self._kv.put(key, self._bytes(value))

    __getitem__, __setitem__ = get, put

    def __delitem__(self, key):
        del self._kv[key]

    def pop(self, key):
        value = self._kv[key]
        self._kv.remove(key)
        return value

    def bput(self, values):
        """Sets many values, which takes hardly longer than one."""
        self._kv.update({key: self._bytes(value) for key, value in values.items() if value is not None})
        for key in [key for key, value in values.items() if value is None]:
            self._kv.remove(key)

    def bget(self, values):
        """Fills in the values of the keys that are there."""
        for key in values:
            values[key] = self._kv.get(key)
        return values

    def dump(self):
        """All that there is."""
        return self.bget(dict.fromkeys(self))

    def __iter__(self):
        return (key.decode() for key in self._kv.keys())

    def __contains__(self, key):
        return key in self._kv

    def __len__(self):
        return len(self._kv.keys())


class DArray:
    """An array of bytes."""

    def __init__(self, name, array):
        self.name, self._array = name, array

    def __str__(self):
        return self.name

    def read(self, offset, length):
        return self._array.read(offset, length)

    def write(self, offset, data):
        self._array.write(offset, data)

    def __len__(self):
        return self._array.size()
