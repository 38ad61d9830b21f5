"""Pools, containers and objects."""

import asyncio
import faulthandler
import mmap
import multiprocessing
import os
import resource
import signal
import socket
import subprocess
import sys
import threading
import time

import numpy
import pytest

import daos


def test_a_store_is_like_a_dict(container):
    kv = container.kv(1)
    kv["text"] = b"hello"
    kv[b"bytes"] = bytearray(b"there")
    assert kv["text"] == b"hello" and kv["bytes"] == b"there"
    assert "text" in kv and "nothing" not in kv and kv.get("nothing") is None
    assert sorted(kv) == [b"bytes", b"text"]
    with pytest.raises(KeyError, match="nothing"):
        kv["nothing"]
    del kv["text"]
    with pytest.raises(KeyError):
        del kv["text"]
    kv.update({f"{number}": str(number).encode() for number in range(3000)})
    assert len(kv.keys()) == 3001 and kv["2999"] == b"2999"
    # It is found again by its number and by its ID.
    assert container.kv(kv.id)["bytes"] == container.kv(1)["bytes"] == b"there"
    kv.clear()
    assert kv.keys() == []


def test_one_of_many_is_the_first(container):
    kv = container.kv()
    assert kv.insert("leader", b"a") and not kv.insert("leader", b"b")
    assert not kv.replace("leader", b"b", b"c") and kv.replace("leader", b"a", b"c")
    assert kv["leader"] == b"c"


def test_the_past_stays(container):
    kv = container.kv()
    kv["word"] = b"old"
    epoch = container.create_snapshot("before")
    kv["word"] = b"new"
    assert kv.get("word", epoch=epoch) == b"old" and kv["word"] == b"new"
    assert container.snapshots() == {epoch: "before"}
    container.destroy_snapshot(epoch)
    assert container.snapshots() == {}


def test_arrays_are_read_where_they_lie(container):
    numbers = numpy.arange(300_000.0)
    array = container.array()
    array.write(8, numbers)
    assert array.size() == 8 + numbers.nbytes
    memory = array.read(8, numbers.nbytes)
    found = numpy.frombuffer(memory, "f8")
    assert (found == numbers).all() and len(memory) == numbers.nbytes
    assert numpy.shares_memory(found, numpy.frombuffer(memory, "u1")), "nothing was copied"
    del memory
    assert (found == numbers).all(), "it lives as long as somebody looks"
    array.remove(8, 16)
    assert bytes(array.read(0, 24)) == bytes(16) + numbers[1].tobytes()
    with pytest.raises(ValueError, match="one piece"):
        array.write(0, numbers[::2])


def test_too_much_is_refused(container):
    with pytest.raises(MemoryError):
        container.array().read(0, sys.maxsize)
    with pytest.raises(OverflowError):
        container.array().read(0, -1)


def test_documents_have_two_keys(container):
    document = container.document()
    document.update("ada", {"born": b"1815", "place": b"London"})
    document.update("ben", {"born": b"1706"})
    assert document.get("ada") == {b"born": b"1815", b"place": b"London"}
    assert document.get("ada", ["born", "died"]) == {b"born": b"1815"}
    document.remove("ben")
    assert document.keys() == [b"ada"] and document.get("ben") == {}


def test_a_transaction_counts_as_a_whole(pool, steps):
    with pool.open(steps) as container:
        kv, array = container.kv(1), container.array(2)
        with container.transaction():
            kv["step"] = b"1"
            array.write(0, b"first")
        with pytest.raises(ZeroDivisionError), container.transaction():
            kv["step"] = b"2"
            array.write(0, b"other")
            1 / 0
        assert kv["step"] == b"1" and bytes(array.read(0, 5)) == b"first"
        epoch = container.hold()
        kv.put("step", b"3", epoch=epoch)
        container.flush(epoch)
        container.commit(epoch)
        assert container.committed() == epoch and kv["step"] == b"3"


def test_nobody_sees_half_a_transaction(pool, steps):
    with pool.open(steps) as container, pool.open(steps, read_only=True) as other, pool.open(steps) as third:
        assert other.kv(1).get("a") is None and container.kv(1).keys() == []
        with container.transaction():
            container.kv(1)["a"] = b"1"
            assert container.kv(1)["a"] == b"1", "who writes sees it"
            assert other.kv(1).get("a") is None and third.kv(1).get("a") is None
            assert other.kv(1).keys() == []
            container.kv(2)["b"] = b"2"
        assert other.kv(1)["a"] == third.kv(1)["a"] == b"1" and other.kv(2)["b"] == b"2"


def test_changes_belong_to_a_transaction(pool, steps):
    with pool.open(steps) as container:
        kv, array, document = container.kv(1), container.array(2), container.document(3)
        changes = [
            lambda: kv.put("a", b"1"),
            lambda: kv.update({"a": b"1"}),
            lambda: kv.insert("a", b"1"),
            lambda: kv.remove("a"),
            kv.clear,
            lambda: array.write(0, b"1"),
            lambda: document.update("a", {"b": b"1"}),
        ]
        for change in changes:
            with pytest.raises(OSError, match="container.transaction"):
                change()
        # One within another, or from another thread: each would commit the other.
        with pytest.raises(OSError, match="under way"), container.transaction():
            kv["a"] = b"outer"
            with container.transaction():
                kv["b"] = b"inner"
        assert kv.keys() == []
        with container.transaction():
            kv["a"] = b"1"
        assert kv["a"] == b"1"


def test_containers_and_objects_are_found_again(pool, container):
    name = f"again-{os.getpid()}"
    made = pool.create_container(name)
    assert pool.create_container(name, exist_ok=True) == made
    with pytest.raises(FileExistsError):
        pool.create_container(name)
    pool.destroy_container(name)
    small = container.kv(7, oclass="S1")
    assert small.id != container.kv(7).id
    with pytest.raises(ValueError, match="class"):
        container.kv(7, oclass="foo")
    assert small.get("absent", b"x") == b"x"


def test_bytes_of_numpy(container):
    array = container.array()
    array.write(0, numpy.float64(3.5))
    found = array.read(0, 8)
    assert found == numpy.float64(3.5).tobytes() and found != b"other" and found != 5
    assert bytes(found[6:]) == numpy.float64(3.5).tobytes()[6:]
    with pytest.raises(TypeError, match="pickle"):
        array.write(0, numpy.array([{"w": 1}], dtype=object))


def test_a_usual_container_has_no_transactions(container):
    with pytest.raises(OSError, match="not transactional"), container.transaction():
        pass


KILLED = """
import daos, sys, time
container = daos.connect().pool("tank").open(sys.argv[1])
kv = container.kv(1)
with container.transaction():
    kv["step"] = b"1"
with container.transaction():
    kv["step"] = b"2"
    print("half", flush=True)
    time.sleep(60)
"""


def test_who_is_killed_leaves_nothing_by_half(pool, steps):
    with subprocess.Popen([sys.executable, "-c", KILLED, steps], stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"half\n"
        process.kill()
    with pool.open(steps) as container:
        container.close_others()
        assert container.kv(1)["step"] == b"1"


def test_a_handle_goes_to_another_process(pool, steps):
    with pool.open(steps, shared=True) as container:
        epoch = container.hold()
        container.kv(1).put("a", b"1", epoch=epoch)
        code = """
import daos, sys
container = daos.connect().pool("tank").open_from(bytes.fromhex(sys.argv[1]))
container.kv(1).put("b", b"2", epoch=int(sys.argv[2]))
"""
        subprocess.run([sys.executable, "-c", code, container.to_bytes().hex(), str(epoch)], check=True)
        container.flush(epoch)
        container.commit(epoch)
        assert sorted(container.kv(1)) == [b"a", b"b"]


def test_errors_are_those_of_python(pool, container):
    with pytest.raises(FileNotFoundError, match="nowhere"):
        pool.open("nowhere")
    with pytest.raises(ValueError, match="no object ID"):
        container.kv("x")
    with pytest.raises(TypeError):
        container.kv(1).get(5)
    other = pool.open(pool.containers()[0])
    other.close()
    other.close()
    with pytest.raises(ValueError, match="closed"):
        other.committed()
    assert issubclass(daos.Interrupted, daos.DaosError) and issubclass(daos.DaosError, OSError)


def test_threads_share_a_client(container):
    kv = container.kv()

    def count(name):
        for number in range(200):
            kv[name] = str(number).encode()
            assert kv[name] == str(number).encode()

    threads = [threading.Thread(target=count, args=(f"thread{index}",)) for index in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert all(kv[f"thread{index}"] == b"199" for index in range(8))


def test_many_calls_are_awaited_at_once(pool, steps, container):
    kv = container.kv().aio

    async def work():
        await asyncio.gather(*(kv.put(f"{number}", b"x" * number) for number in range(500)))
        found = await asyncio.gather(*(kv.get(f"{number}") for number in range(500)))
        assert [len(value) for value in found] == list(range(500))
        with pytest.raises(FileNotFoundError):
            await pool.aio.open("nowhere")
        given_up = asyncio.ensure_future(kv.get("1"))
        given_up.cancel()
        with pytest.raises(asyncio.CancelledError):
            await given_up
        transactional = await pool.aio.open(steps)
        other = await transactional.kv(1)
        async with transactional.transaction():
            await other.put("step", b"1")
        await transactional.close()

        async with await pool.aio.open(steps) as again:
            assert await (await again.kv(1)).get("step") == b"1"

    asyncio.run(work())
    # What Python would not await is refused.
    for wrong in [lambda: "1" in kv, lambda: kv["1"], lambda: list(kv), lambda: pool.aio.__enter__()]:
        with pytest.raises(TypeError, match="asyncio"):
            wrong()


def child(container, outcome):
    try:
        container.committed()
    except RuntimeError as error:
        outcome.put(str(error))
    with daos.connect().pool("tank") as pool:
        outcome.put(len(pool.containers()) > 0)


def test_a_fork_begins_anew(container):
    processes = multiprocessing.get_context("fork")
    outcome = processes.Queue()
    process = processes.Process(target=child, args=(container, outcome))
    process.start()
    assert "daos.connect()" in outcome.get(timeout=30) and outcome.get(timeout=30) is True
    process.join()
    assert process.exitcode == 0
    assert container.kv(1).get("nothing") is None, "the parent goes on"


def test_who_waits_for_an_engine_that_is_starting_can_be_interrupted(tmp_path_factory):
    folder = tmp_path_factory.mktemp("engine")
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(str(folder / "daos.sock"))
        listener.listen()

        def interrupt():
            listener.accept()[0].close()
            os.kill(os.getpid(), signal.SIGINT)

        threading.Thread(target=interrupt, daemon=True).start()
        begun = time.monotonic()
        try:
            with pytest.raises(KeyboardInterrupt):
                daos.connect(folder)
        finally:
            signal.signal(signal.SIGINT, before)
    assert time.monotonic() - begun < 29, "it has waited for as long as without the signal"


def test_who_waits_for_an_engine_can_be_interrupted(container):
    engine, kv = int(os.environ["DAOS_ENGINE"]), container.kv()
    kv["word"] = b"1"
    # A shell has its background jobs ignore Ctrl-C.
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    os.kill(engine, signal.SIGSTOP)
    try:
        # A polling thread serves on until the signal has reached it.
        deadline = time.monotonic() + 30
        while set(subprocess.check_output(["ps", "-Lo", "state=", "-p", str(engine)]).split()) != {b"T"}:
            assert time.monotonic() < deadline, "the engine does not stop"
        threading.Timer(0.5, lambda: os.kill(os.getpid(), signal.SIGINT)).start()
        begun = time.monotonic()
        with pytest.raises(KeyboardInterrupt):
            kv["word"] = b"2"
        assert time.monotonic() - begun < 5
    finally:
        os.kill(engine, signal.SIGCONT)
        signal.signal(signal.SIGINT, before)
    kv["word"] = b"3"
    assert kv["word"] == b"3"


def test_a_client_that_nobody_needs_ends(pool):
    def open_files():
        return len(os.listdir("/proc/self/fd"))

    before = open_files()
    async def look():
        await (await daos.connect().aio.pool("tank")).containers()

    for _ in range(20):
        daos.connect().pool("tank").containers()
        asyncio.run(look())
    for _ in range(100):
        if open_files() <= before + 2:
            return
        time.sleep(0.05)
    raise AssertionError(f"{open_files()} files are open, {before} before")


def test_an_array_is_mapped_and_changed_pages_are_stored(container):
    array = container.array(oclass="AFF_S1")
    array.write(0, numpy.arange(1_000_000, dtype="f8"))
    snapshot = container.create_snapshot()
    before = numpy.frombuffer(array.map(0, 8_000_000, snapshot), "f8")
    mapped = array.map(0, 8_000_000, snapshot, writable=True)
    numbers = numpy.frombuffer(mapped, "f8")
    numbers[500_000:] *= 2
    array.store(mapped)
    assert numpy.array_equal(numpy.frombuffer(array.read(0, 8_000_000), "f8"), numbers)
    assert (before[-1], numbers[-1]) == (999_999, 1_999_998) and not before.flags.writeable
    with pytest.raises(OSError, match="is no snapshot"):
        array.map(0, 8, snapshot + 1)
    if (child := os.fork()) == 0:
        # Its allocations must not get the addresses of the mapping.
        faulthandler.disable()
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        others = [mmap.mmap(-1, 1 << 20) for _ in range(500)]
        os._exit(int(numbers[500_000] > len(others)))
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGSEGV


def test_a_store_of_a_dynamic_class_is_like_any_other(container):
    kv = container.kv(1, oclass="DYN_SX")
    kv.update({f"{number}": b"x" for number in range(10_000)})
    assert len(list(kv)) == 10_000 and kv["9999"] == b"x"
