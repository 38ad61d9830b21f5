"""One rank of a job with `daos.torch_checkpoint` in tank/steps: torch_checkpoints.py SCENARIO RENDEZVOUS RANKS RANK"""

import os
import signal
import subprocess
import sys
import threading
import tracemalloc
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache, partial
from typing import Any

import torch
from daos.checkpoint import Checkpoints, Draft
from daos.torch_checkpoint import DaosReader, DaosWriter
from torch import distributed
from torch.distributed import checkpoint
from torch.distributed.checkpoint.state_dict_saver import AsyncCheckpointerType
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.tensor import Shard, distribute_tensor

WHERE = "tank/steps"
# The modules have few type annotations.
Reader: Any = DaosReader
Writer: Any = DaosWriter
Store: Any = Checkpoints
State = dict[str, Any]


@cache
def mesh() -> Any:
    return init_device_mesh("cpu", (distributed.get_world_size(),))


def whole(step: int, layers: int = 3) -> State:
    tensors = {f"layer{number}": torch.arange(1500.0).reshape(50, 30) + 10_000 * step + number for number in range(layers)}
    return {**tensors, "step": step}


def state(step: int, axis: int = 0, layers: int = 3) -> State:
    """This rank's share of the state. Saves divide by rows and loads by columns, so each rank reads from all others."""
    if not distributed.is_initialized():
        return whole(step, layers)
    return {
        name: distribute_tensor(value, mesh(), [Shard(axis)], src_data_rank=None) if torch.is_tensor(value) else value
        for name, value in whole(step, layers).items()
    }


def save(step: int, name: str = "last", writer: Any = None, **options: Any) -> None:
    checkpoint.save(state(step), storage_writer=writer or Writer(WHERE), checkpoint_id=name, **options)


def save_alone(step: int, layers: int = 3) -> None:
    checkpoint.save(whole(step, layers), storage_writer=Writer(WHERE), checkpoint_id="last", no_dist=True)


def load(name: str | None = "last", reader: Any = None, layers: int = 3) -> int:
    """Returns the step, after checking that every tensor on every rank is of that step."""
    checkpoint.load(loaded := state(-1, 1, layers), storage_reader=reader or Reader(WHERE), checkpoint_id=name)
    step: int = loaded.pop("step")
    for key, tensor in loaded.items():
        assert torch.equal(tensor.full_tensor() if distributed.is_initialized() else tensor, whole(step, layers)[key]), key
    return step


@contextmanager
def fails(text: str) -> Iterator[None]:
    try:
        yield
    except (Exception, checkpoint.CheckpointException) as error:  # noqa: BLE001
        assert text in str(error), error
    else:
        raise AssertionError(f"no error with {text!r}")


def before(thing: Any, method: str, action: Callable[[], object]) -> Any:
    """Runs `action` before the next call of a method, and returns `thing`."""
    original, actions = getattr(thing, method), [action]

    def hooked(*args: Any, **options: Any) -> Any:
        if actions:
            actions.pop()()
        return original(*args, **options)

    # PyTorch looks at the names of the parameters.
    vars(hooked)["__wrapped__"] = original
    setattr(thing, method, hooked)
    return thing


def odd_tensors() -> None:
    saved = {
        "scalar": torch.tensor(2.5),
        "empty": torch.empty(0, 3),
        "flags": torch.tensor([True, False, True]),
        "bfloat": torch.randn(3, 5, 7).bfloat16(),
        "transposed": torch.randn(5, 3).double().T,
        "strided": torch.arange(10)[3::5][:1],
        "conjugate": torch.randn(4, dtype=torch.complex64).conj(),
        "zeros": torch.zeros(1 << 20),
    }
    checkpoint.save(saved, storage_writer=Writer(WHERE), checkpoint_id="odd")
    loaded = {name: torch.ones(tensor.shape, dtype=tensor.dtype) for name, tensor in saved.items()}
    warnings.filterwarnings("error", ".*not writable")
    checkpoint.load(loaded, storage_reader=Reader(WHERE), checkpoint_id="odd")
    assert all(torch.equal(loaded[name], tensor) for name, tensor in saved.items())


def default_name() -> None:
    checkpoint.save(state(1), storage_writer=Writer(WHERE))
    checkpoint.save(state(2), storage_writer=Writer(WHERE), checkpoint_id=0)
    save(3, use_collectives=False)
    assert (load(None), load("checkpoint"), load("0"), load()) == (1, 1, 2, 3)
    with fails("cannot name a checkpoint"):
        save(4, "a\0b")
    with fails("no such checkpoint"):
        load("none")


def lost_epoch() -> None:
    save(1)
    assert load(reader=before(Reader(WHERE), "read_data", lambda: save(2))) == 1

    def evict() -> None:
        save(3)
        subprocess.run(["dmg", "pool", "evict", "tank"], check=True)

    with fails("CheckpointGone"):
        load(reader=(reader := before(Reader(WHERE), "read_data", evict)))
    assert load(reader=reader) == 3


def overlapping_saves() -> None:
    """A second save that begins during the first one gives it neither its name nor its data."""
    for method in ["prepare_global_plan", "finish"]:
        writer, arrived, resume = Writer(WHERE), threading.Event(), threading.Event()

        def pause(arrived: threading.Event = arrived, resume: threading.Event = resume) -> None:
            arrived.set()
            resume.wait()

        first = checkpoint.async_save(state(1), storage_writer=before(writer, method, pause), checkpoint_id=f"{method}-1")
        arrived.wait()
        try:
            checkpoint.async_save(state(2), storage_writer=writer, checkpoint_id=f"{method}-2").result()
        finally:
            resume.set()
        if method == "finish":
            with fails("wait for each async_save"):
                first.result()
        else:
            first.result()
            assert load(f"{method}-1") == 1
        assert load(f"{method}-2") == 2
    assert "finish-1" not in Store(WHERE).names()


def few_copies() -> None:
    checkpoint.save({"large": torch.ones(16 << 20)}, storage_writer=Writer(WHERE), checkpoint_id="large")
    loaded = {"large": torch.zeros(16 << 20)}
    tracemalloc.start()
    checkpoint.load(loaded, storage_reader=Reader(WHERE), checkpoint_id="large")
    assert tracemalloc.get_traced_memory()[1] < 16 << 20 and loaded["large"].all()


def no_collectives() -> None:
    save(1)
    with fails("use_collectives=False"):
        save(2, use_collectives=False)
    assert load() == 1


def plan_caching() -> None:
    """PyTorch's cache belongs to the process, so it outlasts writers and planners."""
    writer = Writer(WHERE)
    for step, layers in enumerate([3, 3, 3, 4, 4]):
        planner = checkpoint.DefaultSavePlanner(enable_plan_caching=True)
        writer = Writer(WHERE) if step == 2 else writer
        checkpoint.save(state(step, layers=layers), storage_writer=writer, planner=planner, checkpoint_id=f"step-{step % 2}")
        assert load(f"step-{step % 2}", layers=layers) == step


def async_saves() -> None:
    os.environ["MASTER_ADDR"] = "127.0.0.1"
    save(0, writer=(writer := Writer(WHERE)))
    for step, kind in enumerate([AsyncCheckpointerType.THREAD] * 2 + [AsyncCheckpointerType.PROCESS] * 2, 1):
        checkpoint.async_save(state(step), storage_writer=writer, checkpoint_id="last", async_checkpointer_type=kind).result()
        assert load() == step


def ranks_agree() -> None:
    """The checkpoint is replaced after one rank has read the index, and before the other one does."""

    def racing(late_rank: int, step: int, layers: int = 3) -> Any:
        def replace() -> None:
            distributed.barrier()
            save_alone(step, layers)

        if distributed.get_rank() == late_rank:
            return before(Reader(WHERE), "read_metadata", replace)
        return before(Reader(WHERE), "set_up_storage_reader", distributed.barrier)

    if distributed.get_rank() == 0:
        save_alone(1)
    distributed.barrier()
    assert (load(reader=racing(0, 2)), load(reader=racing(1, 3))) == (2, 3)
    with fails("other tensors"):
        load(reader=racing(1, 4, layers=4))

    def time_out() -> None:
        if distributed.get_rank() == 1:
            raise TimeoutError("no answer")

    # A rank must not leave the others after an error, to load by itself.
    with fails("no answer"):
        load(reader=before(Reader(WHERE), "read_metadata", time_out))
    assert load() == 4


def replaced_loads() -> None:
    done = threading.Event()

    def replace() -> None:
        for step in range(1, 1500):
            if not done.wait(0.01):
                save_alone(step)

    writer = threading.Thread(target=replace)
    if distributed.get_rank() == 0:
        save_alone(0)
        writer.start()
    distributed.barrier()
    try:
        reader = Reader(WHERE)
        steps = [load(reader=reader) for _ in range(100)]
    finally:
        done.set()
    if distributed.get_rank() == 0:
        writer.join()
    assert steps == sorted(steps) and len(set(steps)) > 3, steps


def kill_rank(victim: int) -> None:
    save(1, writer=(writer := Writer(WHERE)))
    write: Any = Draft.write

    def write_and_die(draft: Draft, data: Any) -> None:
        write(draft, data)
        os.kill(os.getpid(), signal.SIGKILL)

    if distributed.get_rank() == victim:
        Draft.write = write_and_die  # type: ignore[method-assign]
    save(2, writer=writer)


kill_rank_0, kill_rank_1 = partial(kill_rank, 0), partial(kill_rank, 1)


def resume() -> None:
    assert load() == 1
    save(3)
    assert load() == 3


if __name__ == "__main__":
    scenario, rendezvous, ranks, rank = sys.argv[1:]
    warnings.filterwarnings("ignore", "torch.distributed is")
    if int(ranks) > 1:
        distributed.init_process_group("gloo", f"file://{rendezvous}", rank=int(rank), world_size=int(ranks))
    globals()[scenario]()
    if distributed.is_initialized():
        distributed.barrier()
        distributed.destroy_process_group()
