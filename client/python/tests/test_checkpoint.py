"""Checkpoints of four processes, of which one is killed."""

import json
import multiprocessing
import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import numpy
import pytest

from daos.checkpoint import CheckpointGone, Checkpoints, Draft

PROCESSES = 4


def work(rank, tickets, places, dies):
    """Writes this process's part of the state when it gets a ticket."""
    step = 0
    while ticket := tickets.get():
        draft, step = Draft.join(ticket), step + 1
        place = draft.write(numpy.full(100_000, 10 * step + rank, "u1"))
        if (step, rank) == dies:
            os.kill(os.getpid(), signal.SIGKILL)
        places.put((rank, place))


def save(checkpoints, name, processes, tickets, places):
    """Has all processes write, and commits if all have."""
    draft = checkpoints.begin(name)
    for queue in tickets:
        queue.put(draft.ticket)
    found = {}
    while len(found) < PROCESSES:
        try:
            rank, place = places.get(timeout=0.2)
            found[rank] = place
        except Exception:
            if not all(process.is_alive() for process in processes):
                return False
    draft.commit(json.dumps([found[rank] for rank in range(PROCESSES)]))
    return True


def test_a_job_that_is_killed_leaves_whole_checkpoints(steps):
    context = multiprocessing.get_context("spawn")
    checkpoints = Checkpoints(f"tank/{steps}")
    for run in range(2):
        # In its first run the job loses a process in its third step.
        dies = (3, 1) if run == 0 else None
        tickets, places = [context.Queue() for _ in range(PROCESSES)], context.Queue()
        processes = [
            context.Process(target=work, args=(rank, tickets[rank], places, dies)) for rank in range(PROCESSES)
        ]
        for process in processes:
            process.start()
        saved = [save(checkpoints, f"{run}-{step}", processes, tickets, places) for step in (1, 2, 3)]
        assert saved == [True, True, run == 1]
        for queue, process in zip(tickets, processes):
            queue.put(None)
            process.join()
    assert sorted(checkpoints.names()) == ["0-1", "0-2", "1-1", "1-2", "1-3"]
    for name in checkpoints.names():
        step = int(name[-1])
        for rank, place in enumerate(json.loads(checkpoints.index(name))):
            assert (numpy.frombuffer(checkpoints.read(place), "u1") == 10 * step + rank).all()
    checkpoints.remove("0-1")
    assert "0-1" not in checkpoints.names()
    with pytest.raises(FileNotFoundError):
        checkpoints.index("0-3")


def test_two_checkpoints_do_not_mix(steps):
    checkpoints = Checkpoints(f"tank/{steps}")
    first = checkpoints.begin("first")
    first.write(b"a" * 100)
    second = checkpoints.begin("second")
    place = second.write(b"b" * 100)
    with pytest.raises(RuntimeError, match="over"):
        first.commit()
    other = Checkpoints(f"tank/{steps}")
    second.commit()
    assert other.names() == ["second"] and bytes(other.read(place)) == b"b" * 100
    # One of the same name takes its place, and a removal touches nobody who writes.
    again = checkpoints.begin("second")
    new = again.write(b"c" * 100)
    Checkpoints(f"tank/{steps}").remove("nothing")
    assert bytes(other.read(place)) == b"b" * 100
    again.commit()
    assert bytes(other.read(new)) == b"c" * 100
    with pytest.raises(CheckpointGone, match="replaced"):
        other.read(place)
    checkpoints.begin("third").write(b"d")
    checkpoints.close()
    assert other.names() == ["second"]
    other.close()


def store(checkpoints, name, *parts):
    draft = checkpoints.begin(name)
    places = [draft.write(part) for part in parts]
    draft.commit(json.dumps(places))
    return places


def load(checkpoints, name):
    return [bytes(checkpoints.read(place)) for place in json.loads(checkpoints.index(name))]


@pytest.fixture
def where(steps):
    return f"tank/{steps}"


@pytest.mark.parametrize("change", ["replace", "remove"])
def test_places_outlast_a_change_of_their_checkpoint(where, change):
    with Checkpoints(where) as writer, Checkpoints(where) as reader:
        parts = [b"old" * 1000, b"", bytes(3 << 20)]
        store(writer, "last", *parts)
        places = json.loads(reader.index("last"))
        store(writer, "last", b"new") if change == "replace" else writer.remove("last")
        assert reader.names() == ["last"] * (change == "replace")
        assert [bytes(reader.read(place)) for place in places] == parts
        with pytest.raises(CheckpointGone) as gone:
            Checkpoints(where).read(places[0])
        assert not isinstance(gone.value, FileNotFoundError)


def test_an_uncommitted_place_is_an_error(where):
    with Checkpoints(where) as checkpoints, pytest.raises(CheckpointGone, match="never committed"):
        checkpoints.read(checkpoints.begin("last").write(b"data"))


def test_a_checkpoint_of_release_0_4_loads_and_is_listed(pool, where, steps):
    with pool.open(steps) as container:
        epoch, array = container.hold(1), container.array()
        container.kv(2).put(f"old\0{epoch}\0{array.id}", b"", epoch=epoch)
        array.write(0, b"weights", epoch=epoch)
        container.kv(1).put("old", json.dumps([(array.id, 0, 7)]).encode(), epoch=epoch)
        container.flush(epoch)
        container.commit(epoch)
    with Checkpoints(where) as checkpoints:
        assert load(checkpoints, "old") == [b"weights"] and checkpoints.summaries() == [("old", None, 7)]
        assert listing(where).stdout.splitlines()[1].split() == ["-", "7", "B", "old"]
        store(checkpoints, "old", b"new")
        assert load(checkpoints, "old") == [b"new"] and checkpoints.summaries()[0].size == 3


def test_a_removal_spares_a_draft_of_the_same_name(where):
    with Checkpoints(where) as checkpoints:
        store(checkpoints, "last", b"old")
        store(checkpoints, "other", b"other")
        draft = checkpoints.begin("last")
        place = draft.write(b"new")
        for name in ["last", "other", "last"]:
            checkpoints.remove(name)
        names = checkpoints.names()
        draft.commit(json.dumps([place]))
        assert load(checkpoints, "last") == [b"new"] and names == []


@pytest.mark.parametrize("name", ["", "a\0b", "\udcff"])
def test_a_bad_name_is_refused_and_harms_nothing(where, name):
    with Checkpoints(where) as checkpoints:
        draft = checkpoints.begin("good")
        with pytest.raises(ValueError):
            checkpoints.begin(name)
        draft.commit()
        assert checkpoints.names() == ["good"]


def test_a_stored_name_with_nul_does_not_block_commits(pool, where, steps):
    with pool.open(steps) as container, container.transaction():
        container.kv(2).put(f"a\0b\0001\0{container.array().id}", b"")
        container.kv(1).put("a\0b", b"")
    with Checkpoints(where) as checkpoints:
        store(checkpoints, "a", b"data")
        checkpoints.remove("a\0b")
        assert checkpoints.names() == ["a"]


def test_closed_checkpoints_evict_no_writer(where):
    closed = Checkpoints(where)
    closed.close()
    closed.close()
    with Checkpoints(where) as checkpoints:
        draft = checkpoints.begin("last")
        for call in [closed.begin, closed.remove, closed.index]:
            with pytest.raises(ValueError, match="closed"):
                call("last")
        draft.commit()


def test_a_new_job_shuts_the_old_one_out(where):
    old, new = Checkpoints(where), Checkpoints(where)
    store(old, "last", b"old")
    draft = new.begin("last")
    for _ in range(2):
        with pytest.raises(OSError, match="another job"):
            old.begin("last")
    old.close()
    draft.commit(json.dumps([draft.write(b"new")]))
    assert load(new, "last") == [b"new"]
    new.close()


def test_a_draft_outlives_its_checkpoints(where):
    draft = Checkpoints(f"/{where}/").begin("last")
    draft.commit(json.dumps([Draft.join(draft.ticket).write(b"data")]))
    assert load(Checkpoints(where), "last") == [b"data"]


def test_a_joined_process_cannot_commit(where):
    with Checkpoints(where) as checkpoints:
        with pytest.raises(RuntimeError, match="has begun"):
            Draft.join(checkpoints.begin("last").ticket).commit()
        assert checkpoints.names() == []


def test_a_late_process_cannot_write_to_an_abandoned_draft(where):
    with Checkpoints(where) as checkpoints:
        late = Draft.join(checkpoints.begin("first").ticket)
        checkpoints.begin("second")
        with pytest.raises(OSError):
            late.write(b"late")


def test_threads_share_a_draft(where):
    with Checkpoints(where) as checkpoints, ThreadPoolExecutor(4) as threads:
        draft, parts = checkpoints.begin("last"), [bytes([number]) * 100_000 for number in range(40)]
        draft.commit(json.dumps(list(threads.map(draft.write, parts))))
        assert load(checkpoints, "last") == parts


def listing(*words, **options):
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **options}
    return subprocess.run([sys.executable, "-m", "daos.checkpoint", *words], text=True, **options)


def test_the_listing_has_name_time_and_size(where):
    assert listing(where).stdout == "no checkpoints\n"
    odd, begun = "é\x1b[2J\n\x9b\u202e", time.time()
    with Checkpoints(where) as checkpoints:
        draft = checkpoints.begin("step-9")
        draft.write(bytes(1 << 20))
        Draft.join(draft.ticket).write(bytes(1 << 19))
        draft.commit()
        store(checkpoints, odd, b"abc")
        store(checkpoints, "step-10")
        checkpoints.begin("unfinished").write(b"x")
        answer, lines = json.loads(listing(where, "-j").stdout), listing(where).stdout.splitlines()
    assert (answer["error"], answer["status"]) == (None, 0)
    assert [(row["name"], row["size"]) for row in answer["response"]] == [("step-9", 3 << 19), (odd, 3), ("step-10", 0)]
    assert all(begun <= row["time"] <= time.time() for row in answer["response"])
    assert [line.split()[1:] for line in lines] == [
        ["SIZE", "NAME"],
        ["1.50", "MiB", "step-9"],
        ["3", "B", r"é\x1b[2J\n\u{9b}\u{202e}"],
        ["0", "B", "step-10"],
    ]
    assert r"\xe9" in listing(where, env={**os.environ, "PYTHONIOENCODING": "ascii"}).stdout
    reader, writer = os.pipe()
    os.close(reader)
    closed = listing(where, stdout=writer)
    os.close(writer)
    assert (closed.returncode, closed.stderr) == (141, "")


def test_errors_of_the_listing_say_what_to_do(pool, tmp_path):
    pool.create_container("timed-checkpoints")
    for words, code, advice in [
        ([], 2, "--help"),
        (["tank"], 1, "POOL/CONTAINER"),
        (["tank/steps", "--system", tmp_path], 1, "DAOS_DIR"),
        (["tank/none"], 1, "daos container list"),
        (["tank/timed-checkpoints"], 1, "--transactional"),
        (["tank/a", "\x1b[2J"], 2, r"\x1b[2J"),
    ]:
        text, answer = listing(*words), listing(*words, "--json")
        assert (text.returncode, text.stdout, text.stderr.count("\n")) == (code, "", 1) and advice in text.stderr
        assert answer.returncode == code and json.loads(answer.stdout)["status"] > 0
    pool.destroy_container("timed-checkpoints", force=True)
