"""fsspec gets the same files, modes and errors as on a local disk. Each test is a situation that users of other systems have met."""

import collections
import errno
import importlib
import io
import multiprocessing
import os
import random
import signal
import stat
import subprocess
import sys
import time
import zipfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import fsspec
import numpy
import pandas
import pytest
from cluster import TIMEOUT_SECONDS, frozen, wait_until
from mounts import Home

PROCESSES = multiprocessing.get_context("fork")


@pytest.fixture
def connect(daos, monkeypatch):
    """Makes a file system of an engine. URLs lead there, too."""
    kind = importlib.import_module("daos.filesystem").DaosFileSystem
    fsspec.register_implementation("daos", kind, clobber=True)

    def connect(engine):
        monkeypatch.setenv("DAOS_DIR", str(engine.folder))
        importlib.import_module("daos._places").System.forget()
        kind.clear_instance_cache()
        return kind()

    return connect


@pytest.fixture
def fs(connect, shared_engine):
    return connect(shared_engine)


@pytest.fixture
def home(shared_engine):
    with ExitStack() as mounts:
        yield Home(shared_engine, mounts, writes_back=False)


@pytest.fixture
def top(home):
    return f"tank/{home.label}"


@pytest.fixture
def steps(daos, shared_engine):
    """A transactional container."""
    label = f"steps{time.monotonic_ns()}"
    with daos.connect(shared_engine.folder).pool("tank") as pool:
        pool.create_container(label, type="POSIX", transactional=True)
    return f"tank/{label}"


@contextmanager
def umask(mask):
    before = os.umask(mask)
    try:
        yield
    finally:
        os.umask(before)


def in_processes(count, work):
    """What `work(number, barrier)` returns in each of several processes."""
    barrier, results = PROCESSES.Barrier(count, timeout=TIMEOUT_SECONDS), PROCESSES.SimpleQueue()
    workers = [PROCESSES.Process(target=lambda one=one: results.put(work(one, barrier))) for one in range(count)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join(TIMEOUT_SECONDS)
        worker.kill()
    assert [worker.exitcode for worker in workers] == [0] * count
    return [results.get() for _ in workers]


@contextmanager
def killed_afterwards(work):
    """Runs `work(ready)` in a process, and kills that at the end of the block."""
    ready = PROCESSES.Event()
    worker = PROCESSES.Process(target=lambda: (work(ready), time.sleep(TIMEOUT_SECONDS)))
    worker.start()
    try:
        assert ready.wait(TIMEOUT_SECONDS)
        yield
    finally:
        worker.kill()
        worker.join()
    assert worker.exitcode == -signal.SIGKILL


def mode_and_group(path):
    return stat.S_IMODE(path.stat().st_mode), path.stat().st_gid


def requests(engine):
    lines = engine.run("dmg", "telemetry", "metrics", "--filter", "engine_operations_seconds_count").stdout.splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith("engine"))


@pytest.mark.parametrize("folder_is", ["plain", "shared", "with an ACL"])
def test_new_entries_are_like_those_of_a_mount(fs, home, top, folder_is):
    team = home.mount() / "team"
    team.mkdir()
    if folder_is != "plain":
        os.chown(team, -1, 4242)
        team.chmod(0o2775)
    if folder_is == "with an ACL":
        home.engine.run("setfacl", "-d", "-m", "u:777:rw,o::-", team)

    def described(path):
        return mode_and_group(path), {name: os.getxattr(path, name) for name in os.listxattr(path)}

    for mask in (0o077, 0o002):
        with umask(mask):
            model, own = team / f"mount-{mask}", f"{top}/team/{mask}"
            (model / "folder").mkdir(parents=True)
            (model / "folder/file").touch()
            fs.pipe_file(f"{own}/folder/piped", b"x")
            fs.pipe_file(f"{own}/folder/large", bytes(300_000))
            fs.touch(f"{own}/folder/touched")
            with fs.transaction:
                fs.pipe_file(f"{own}/folder/drafted", b"x")
            home.engine.run("daos", "filesystem", "put", f"daos://{own}/folder/put", input="x")
            home.engine.run("daos", "filesystem", "mkdir", "-p", f"daos://{own}/of/command")
        made = team / str(mask)
        assert [described(path) for path in (made / "folder").iterdir()] == [described(model / "folder/file")] * 5
        assert described(made / "folder") == described(made / "of/command") == described(model / "folder")


def test_a_private_file_stays_private(fs, home, top, shared_engine):
    mount, other = home.mount(), Home(shared_engine, home.mounts, writes_back=False)
    (mount / "private").mkdir(0o700)
    secret = mount / "private/secret"
    secret.write_text("old")
    os.chown(secret, 5, 6)
    secret.chmod(0o600)
    shared_engine.run("setfacl", "-m", "u:777:r", secret)

    def described(path):
        return path.stat().st_uid, mode_and_group(path), os.getxattr(path, "system.posix_acl_access")

    before = described(secret)
    with fs.transaction:
        fs.pipe_file(f"{top}/private/secret", b"saved")
    assert (described(secret), secret.read_text()) == (before, "saved")
    for size in (10, 300_000):
        fs.pipe_file(f"{top}/private/secret", bytes(size))
        assert (described(secret), secret.stat().st_size) == (before, size)
    fs.mv(f"{top}/private", f"tank/{other.label}/moved", recursive=True)
    moved = other.mount() / "moved"
    assert (described(moved / "secret"), mode_and_group(moved)[0], os.listdir(moved)) == (before, 0o700, ["secret"])


def test_protected_files_stay(fs, home, top):
    mount = home.mount()
    fs.pipe({f"{top}/one": b"keep", f"{top}/old/two": b"keep"})
    home.engine.run("chattr", "+i", mount / "one", mount / "old/two")
    for command in (["put", f"daos://{top}/one"], ["remove", "-r", f"daos://{top}/old"], ["copy", __file__, f"daos://{top}/one"]):
        assert "immutable" in home.engine.run("daos", "filesystem", *command, input="other", check=False).stderr
    for call in (lambda: fs.pipe_file(f"{top}/one", b""), lambda: fs.rm(f"{top}/old", True), lambda: fs.open(f"{top}/one", "ab")):
        with pytest.raises(PermissionError):
            call()
    assert (mount / "one").read_text() == (mount / "old/two").read_text() == "keep"
    # A copy fills the protected folder that it has made.
    home.engine.run("chattr", "+i", mount / "old")
    home.engine.run("daos", "filesystem", "copy", f"daos://{top}/old", f"daos://{top}/copy")
    assert (mount / "copy/two").read_text() == "keep"


def test_an_outage_hides_no_file(connect, engine, monkeypatch):
    """pandas returned 500 of 600 rows when one listing timed out."""
    monkeypatch.setenv("DAOS_TIMEOUT", "1")
    fs, top = connect(engine), "tank/home/table"
    for label in ("home", "other"):
        engine.run("daos", "container", "create", "tank", label, "--type", "POSIX")
    for day in range(4):
        wait_until("it is written", lambda day=day: not failed(fs.pipe_file, f"{top}/day={day}/a.parquet", TABLE.to_parquet()))
    listing = type(fs).ls

    def ls(self, path, *arguments, **options):
        with frozen(engine.process) if path.endswith("day=2") else ExitStack():
            return listing(self, path, *arguments, **options)

    monkeypatch.setattr(type(fs), "ls", ls)
    for call in (
        lambda: pandas.read_parquet(f"daos://{top}"),
        lambda: fs.glob(f"{top}/*/*.parquet"),
        lambda: fs.get(top, str(engine.folder.parent / "copy"), recursive=True),
        lambda: fs.mv(top, "tank/other/table", recursive=True),
    ):
        assert failed(call) == errno.ETIMEDOUT
    with frozen(engine.process):
        assert [failed(call, top) for call in (fs.isdir, fs.isfile, fs.exists, fs.find)] == [errno.ETIMEDOUT] * 4


TABLE = pandas.DataFrame({"n": range(100)})


def failed(call, *arguments):
    """The number of the error of a call, if it has one."""
    try:
        call(*arguments)
    except OSError as error:
        return error.errno
    return None


def test_names_that_are_no_text_make_the_round_trip(fs, home, top):
    mount, names = os.fsencode(home.mount()), [b"plain", b"caf\xe9", b"caf\xe8", b"m\xe4rz/inner"]
    for name in names:
        os.makedirs(os.path.dirname(mount + b"/old/" + name), exist_ok=True)
        with open(mount + b"/old/" + name, "wb") as file:
            file.write(name)
    fs.copy(f"{top}/old", f"{top}/new", recursive=True)
    fs.rm(f"{top}/old", recursive=True)
    assert fs.cat(top, recursive=True) == {f"{top}/new/{os.fsdecode(name)}": name for name in names}


def test_a_name_with_brackets_means_itself(fs, top, folder):
    def filled(name):
        fs.pipe({f"{top}/{name}/{file}": file.encode() for file in ("scan[1].tif", "scan1.tif")})
        return f"{top}/{name}/scan[1].tif"

    def contents(name):
        return sorted(fs.cat(fs.find(f"{top}/{name}")).values())

    fs.rm(filled("a"))
    with pytest.raises(FileNotFoundError):
        fs.rm(f"{top}/a/scan[1].tif")
    fs.mv(filled("b"), f"{top}/c/moved")
    fs.copy(filled("d"), f"{top}/c/copied")
    fs.get(filled("d"), str(folder / "got"))
    fs.copy(f"{top}/d", f"{top}/e", recursive=True)
    assert contents("a") == contents("b") == [b"scan1.tif"] and contents("e") == [b"scan1.tif", b"scan[1].tif"]
    assert fs.cat(f"{top}/c/moved") == fs.cat(f"{top}/c/copied") == (folder / "got").read_bytes() == b"scan[1].tif"
    assert fs.cat(f"{top}/d/scan[1].tif") == b"scan[1].tif" and fs.glob(f"daos:///{top}//d/./scan[1].*") == [f"{top}/d/scan1.tif"]


def test_appends_of_several_processes_all_stay(fs, home, top):
    def append(number, barrier):
        barrier.wait()
        for line in range(50):
            with fs.open(f"{top}/log", "ab") as file:
                file.write(b"%d %03d\n" % (number, line))

    in_processes(4, append)
    with fs.open(f"{top}/log") as reader, fs.open(f"{top}/log", "ab") as file, (home.mount() / "log").open("ab", 0) as other:
        assert len(set(reader.read().splitlines())) == 200
        other.write(b"mount\n")
        file.write(b"Python\n")
        file.flush()
        with fs.transaction:
            fs.open(f"{top}/log", "ab").write(b"transaction\n")
            other.write(b"mount\n")
        assert reader.read() == b"mount\nPython\nmount\ntransaction\n"


@pytest.mark.parametrize("way", ["open", "pipe", "put", "transaction"])
def test_a_new_name_has_one_winner(fs, top, way):
    def claim(path):
        with fs.transaction if way == "transaction" else ExitStack():
            if way == "pipe":
                fs.pipe_file(path, b"mine", mode="create")
            elif way == "put":
                fs.put_file(__file__, path, mode="create")
            else:
                fs.open(path, "xb").close()

    def claim_all(_, barrier):
        return [(name, failed(claim, f"{top}/{name}")) for name in range(20) if barrier.wait() >= 0]

    outcomes = collections.Counter(outcome for some in in_processes(4, claim_all) for outcome in some)
    assert outcomes == {(name, error): count for name in range(20) for error, count in ((None, 1), (errno.EEXIST, 3))}


def test_flushed_lines_outlast_their_writer(fs, top, steps):
    for place in (top, steps):

        def write(ready, place=place):
            write.log = fs.open(f"{place}/log", "w")
            for step in range(20):
                print(step, file=write.log, flush=True)
            ready.set()

        with killed_afterwards(write):
            pass
        assert len(fs.cat_file(f"{place}/log").splitlines()) == 20


def test_a_killed_writer_leaves_a_zarr_array_whole(fs, top, python_site):
    zarr, url = importlib.import_module("zarr"), f"daos://{top}/a.zarr"
    array = zarr.create_array(url, shape=(2, 60_000), chunks=(1, 60_000), dtype="f8")
    array[:] = 1
    # Its threads do not outlast a fork.
    writer = f"""import fsspec, numpy, zarr
fsspec.register_implementation("daos", "daos.filesystem.DaosFileSystem")
array = zarr.open_array("{url}", mode="r+")
while True: array[:] = numpy.random.random(array.shape) + 1; print(flush=True)"""
    for _ in range(2):
        environment = {**os.environ, "PYTHONPATH": str(python_site)}
        with subprocess.Popen([sys.executable, "-c", writer], env=environment, stdout=subprocess.PIPE) as job:
            try:
                assert job.stdout.readline() and all(array[:].min() >= 1 for _ in range(20))
                time.sleep(random.random() / 50)
            finally:
                job.kill()
        assert array[:].min() >= 1


def test_libraries_update_files_in_place(fs, top):
    h5py, url = importlib.import_module("h5py"), f"daos://{top}"
    with fsspec.open(f"{url}/a.h5", "w+b") as file, h5py.File(file, "w") as store:
        store["x"] = list(range(9))
    with fsspec.open(f"{url}/a.h5") as file, h5py.File(file) as store:
        assert len(store["x"]) == 9
    TABLE.to_excel(f"{url}/a.xlsx", sheet_name="one")
    with pandas.ExcelWriter(f"{url}/a.xlsx", mode="a") as book:
        TABLE.to_excel(book, sheet_name="two")
    assert len(pandas.read_excel(f"{url}/a.xlsx", sheet_name=None)) == 2
    for mode, manner in ("wb", "w"), ("r+b", "a"):
        with fsspec.open(f"{url}/a.zip", mode) as file, zipfile.ZipFile(file, manner) as members:
            members.writestr(manner, "1")
    assert zipfile.ZipFile(io.BytesIO(fs.cat_file(f"{url}/a.zip"))).namelist() == ["w", "a"]
    assert fs.modified(top).timestamp() == pytest.approx(time.time(), abs=600)


def test_a_transaction_shows_no_draft(fs, top):
    """A dataset had 300 rows instead of 200, also after its writer was killed."""
    fs.pipe({f"{top}/table/{part}.parquet": TABLE.to_parquet() for part in range(2)})

    def write(ready):
        fs.start_transaction()
        fs.pipe_file(f"{top}/table/0.parquet", TABLE.to_parquet())
        ready.set()

    with killed_afterwards(write):
        assert len(pandas.read_parquet(f"daos://{top}/table")) == 200
    with fs.transaction:
        fs.pipe_file(f"{top}/{'n' * 255}", b"x")
        assert failed(fs.open, f"{top}/table/0.parquet", "r+b") == errno.ENOTSUP
    assert len(fs.find(top)) == 3


@pytest.mark.parametrize("commits", [False, True])
def test_other_threads_are_no_part_of_a_transaction(fs, steps, commits):
    other = type(fs)(skip_instance_cache=True)
    fs.pipe({f"{steps}/weights": b"1", f"{steps}/optimizer": b"1"})
    with other.open(f"{steps}/long-log", "wb", block_size=4) as log, ThreadPoolExecutor() as threads:
        log.write(b"first ")
        transaction = fs.start_transaction()
        fs.pipe({f"{steps}/weights": b"2", f"{steps}/new/own": b"2"})
        fs.rm(f"{steps}/optimizer")
        threads.submit(other.pipe_file, f"{steps}/new/log", b"line").result()
        assert (fs.cat(f"{steps}/weights"), other.cat(f"{steps}/weights")) == (b"2", b"1")
        transaction.complete(commits)
        log.write(b"second")
    wanted = {"weights": b"2", "new/own": b"2"} if commits else {"weights": b"1", "optimizer": b"1"}
    wanted = {f"{steps}/{name}": data for name, data in {**wanted, "long-log": b"first second", "new/log": b"line"}.items()}
    # No epoch is held any more, so another process sees it all, and its own changes show.
    assert in_processes(1, lambda *_: (fs.cat(steps, recursive=True), fs.pipe(f"{steps}/weights", b"3"))[0]) == [wanted]
    assert fs.cat(f"{steps}/weights") == b"3"


def test_new_calls_work_after_an_eviction_and_follow_labels(connect, engine, daos):
    fs, create = connect(engine), ("daos", "container", "create", "tank", "home", "--type", "POSIX")
    engine.run(*create)
    fs.pipe_file("tank/home/a", b"one")
    file = fs.open("tank/home/open", "wb")
    engine.run("dmg", "pool", "evict", "tank")
    assert (fs.glob("tank/home/a*"), fs.cat(["tank/home/a"])) == (["tank/home/a"], {"tank/home/a": b"one"})
    with pytest.raises(daos.Closed), file:
        file.write(b"lost")
    engine.run("daos", "container", "destroy", "--force", "tank", "home")
    engine.run(*create)
    fs.pipe_file("tank/home/b", b"two")
    engine.run("daos", "container", "set-prop", "tank", "home", "--properties", "label:retired")
    engine.run(*create)
    wait_until("the label leads to the new container", lambda: not fs.exists("tank/home/b"))
    engine.run("daos", "container", "create", "tank", "objects")
    assert fs.find("tank") == ["tank/retired/b"]


def test_an_eviction_stores_no_part_of_a_stream_or_of_a_transaction(connect, engine, daos, folder):
    fs, evict = connect(engine), lambda *_: engine.run("dmg", "pool", "evict", "tank")
    engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    engine.run("daos", "container", "create", "tank", "steps", "--type", "POSIX", "--transactional")
    fs.pipe_file("tank/home/good", b"good")
    os.mkfifo(pipe := folder / "pipe")
    callback = fsspec.Callback()
    callback.relative_update = evict
    with subprocess.Popen(["dd", "if=/dev/zero", f"of={pipe}", "bs=1M", "count=17"]) as source:
        assert failed(fs.put_file, str(pipe), "tank/home/good", callback) == errno.EIO
        source.kill()
    assert fs.cat("tank/home/good") == b"good"
    for place in ("tank/home", "tank/steps"):
        transaction = fs.start_transaction()
        fs.pipe_file(f"{place}/a", b"a")
        evict()
        assert [failed(fs.pipe_file, f"{place}/b", b"b") for _ in range(2)] == [errno.EIO] * 2
        assert failed(transaction.complete) == errno.EIO and not fs.glob(f"{place}/?")


def test_a_transaction_refuses_a_move_that_could_lose_the_only_copy(fs, top, steps):
    fs.pipe_file(f"{top}/only", b"copy")
    with fs.transaction:
        assert failed(fs.mv, f"{top}/only", f"{steps}/only") == errno.EXDEV
    assert fs.cat(f"{top}/only") == b"copy"


def test_a_broken_copy_is_not_committed_by_the_flush_of_another_file(fs, steps, folder):
    fs.pipe_file(f"{steps}/good", b"good")
    (folder / "large").write_bytes(bytes(9 << 20))
    callback = fsspec.Callback()
    callback.relative_update = lambda _: 1 / 0
    log = fs.open(f"{steps}/log", "wb", block_size=2)
    log.write(b"not flushed")
    with pytest.raises(ZeroDivisionError):
        fs.put_file(str(folder / "large"), f"{steps}/good", callback)
    assert failed(log.flush) and failed(log.close)
    fs.pipe_file(f"{steps}/next", b"works")
    assert fs.cat(f"{steps}/good") == b"good"


def test_an_append_in_doubt_is_not_repeated(fs, top):
    class Unanswered:
        def __init__(self, file):
            self.append, self.close = lambda data: (file.append(data), os.close(-1)), file.close

    file = fs.open(f"{top}/log", "ab")
    file.raw._file = Unanswered(file.raw._file)
    file.write(b"once")
    assert failed(file.flush) and failed(file.close)
    assert fs.cat(f"{top}/log") == b"once"


def test_reads_take_few_requests(connect, engine):
    engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    fs, paths = connect(engine), [f"tank/home/a/b/{number}" for number in range(200)]
    fs.pipe(dict.fromkeys(paths, bytes(10_000)))
    # On a busy machine a promise can run out between two requests.
    costs = []
    for call in [lambda: fs.cat(paths), lambda: [fs.cat_file(path) for path in paths]] * 3:
        before = requests(engine)
        call()
        costs.append((requests(engine) - before) / len(paths))
    assert min(costs[::2]) <= 2.3 and min(costs[1::2]) <= 2 + 3.05, costs


@pytest.mark.parametrize("runs", [10, pytest.param(100, marks=pytest.mark.slow)])
@pytest.mark.parametrize("calls", [1, 200])
def test_a_program_ends_after_awaited_calls(fs, home, top, python_site, calls, runs):
    """A thread of the library ran Python code while the program ended, which aborted it."""
    fs.pipe_file(f"{top}/data", bytes(300_000))
    program = f"""import asyncio, daos
mount = daos.connect().pool("tank").open("{home.label}").mount().aio
async def main():
    asyncio.get_running_loop().call_soon_threadsafe = None
    calls = [mount.read("/data") for _ in range({calls})]
    await calls[0]
    for call in calls[1::2]: call.cancel()
asyncio.run(asyncio.wait_for(main(), 60))"""
    environment = {**home.engine.environment, "PYTHONPATH": str(python_site)}
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda _: home.engine.run(sys.executable, "-c", program, env=environment), range(runs)))


@pytest.mark.parametrize("mode", ["wb", "ab"])
def test_large_and_small_writes_keep_their_order(fs, top, mode):
    source = random.Random(0).randbytes(5 << 20)
    pieces = [b"head", memoryview(source)[3 : 2 << 20], b"middle", bytearray(source), source[: 1 << 20], b"tail"]
    with fs.open(f"{top}/file", mode) as file:
        assert [file.write(piece) for piece in pieces] == list(map(len, pieces))
        assert file.tell() == sum(map(len, pieces))
    assert fs.cat_file(f"{top}/file") == b"".join(pieces)
    with pytest.raises(ValueError):
        file.write(source)


def test_records_are_bytes_whatever_their_fields_are_called(fs, top):
    prices = numpy.ones(200_000, [("Open", "f8")])
    fs.pipe_file(f"{top}/piped", prices)
    with fs.open(f"{top}/written", "wb") as file:
        file.write(prices)
    assert fs.cat_file(f"{top}/piped") == fs.cat_file(f"{top}/written") == prices.tobytes()
