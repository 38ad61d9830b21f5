"""Objects, files and transactions in DAOS.

>>> import daos
>>> client = daos.connect()                     # the system that DAOS_DIR or DAOS_AGENT_FILE names
>>> with client.pool("tank") as pool, pool.open("objects") as container:
...     kv = container.kv(1)
...     kv["greeting"] = b"hello"               # when this returns, any crash leaves it in place

Calls wait, and let other threads run meanwhile. `aio` of any object is the same object for `asyncio`: `await kv.aio.get("greeting")`.

`container.transact(work)` has reads and changes count together, beside other writers. So do the changes of a transactional container:

>>> with container.transaction():
...     kv["step"] = b"7"
...     state.write(0, array_of_numpy)

Files are reached by `daos://POOL/CONTAINER/PATH` from everything that knows fsspec: `pandas.read_parquet("daos://tank/home/x.parquet")`.
"""

from daos._daos import (
    Array,
    Changes,
    Client,
    Closed,
    Conflict,
    Container,
    DaosError,
    Document,
    Draft,
    Entry,
    File,
    FileChange,
    Found,
    Interrupted,
    Kv,
    Mapped,
    Memory,
    Mount,
    OptimisticTransaction,
    Pool,
    RecordChange,
    Scan,
    Transaction,
    Usage,
    connect,
)

__all__ = [
    "Array",
    "Changes",
    "Client",
    "Closed",
    "Conflict",
    "Container",
    "DaosError",
    "Document",
    "Draft",
    "Entry",
    "File",
    "FileChange",
    "Found",
    "Interrupted",
    "Kv",
    "Mapped",
    "Memory",
    "Mount",
    "OptimisticTransaction",
    "Pool",
    "RecordChange",
    "Scan",
    "Transaction",
    "Usage",
    "connect",
]
