"""Checkpoints of PyTorch that all ranks write into one epoch. A job that is killed half-way leaves nothing.

>>> import torch.distributed.checkpoint as checkpoint
>>> from daos.torch_checkpoint import DaosReader, DaosWriter
>>> checkpoint.save(state, storage_writer=DaosWriter("tank/steps"), checkpoint_id="step-7")
>>> checkpoint.load(state, storage_reader=DaosReader("tank/steps"), checkpoint_id="step-7")
"""

import ctypes
import dataclasses
import errno
import io
import math
import pickle
import threading
from collections.abc import Sequence
from typing import Any

import numpy
import torch
from torch.distributed.checkpoint import StorageReader, StorageWriter
from torch.distributed.checkpoint.planner import LoadItemType, WriteItemType
from torch.distributed.checkpoint.storage import WriteResult
from torch.futures import Future

from daos.checkpoint import CheckpointGone, Checkpoints, Draft, _split, _View

_DEFAULT_NAME = "checkpoint"
# The ticket that the save in this thread has received.
_received = threading.local()


def _done(value):
    future = Future()
    future.set_result(value)
    return future


def _name_of(checkpoint_id: object) -> str:
    return _DEFAULT_NAME if checkpoint_id in (None, "") else str(checkpoint_id)


def _receive(ticket: bytes) -> None:
    _received.ticket = ticket


@dataclasses.dataclass
class _Ticket:
    """Hands a draft's ticket to the thread that unpickles the plan.

    `write_data` cannot take it from the plan: with `enable_plan_caching`, the planner swaps the coordinator's plan for that of
    an earlier save.
    """

    ticket: bytes

    def __reduce__(self) -> tuple[Any, ...]:
        return _receive, (self.ticket,)


def _read_part(view: _View, place: Sequence[Any], kind: Sequence[Any], item: Any, target: torch.Tensor) -> None:
    """Copies the part of a stored tensor that `item` names into `target`. Fetches only from its first element to its last."""
    (array, start, _), (dtype, shape) = place, kind
    fits = all(first + count <= size for first, count, size in zip(item.storage_offsets, item.lengths, shape, strict=True))
    if not fits or target.shape != tuple(item.lengths):
        raise ValueError(
            f"{item.storage_index.fqn}: the part {tuple(item.lengths)} at {tuple(item.storage_offsets)} of a stored tensor"
            f" {shape} does not fit a tensor {tuple(target.shape)}; check the load planner"
        )
    if target.numel() == 0:
        return
    strides = [math.prod(shape[axis + 1 :]) for axis in range(len(shape))]
    skipped = sum(first * stride for first, stride in zip(item.storage_offsets, strides, strict=True))
    spanned = 1 + sum((count - 1) * stride for count, stride in zip(item.lengths, strides, strict=True))
    data = view.read((array, start + skipped * dtype.itemsize, spanned * dtype.itemsize))
    # PyTorch warns of read-only buffers. This alias is only read, and only while `data` lives.
    alias = (ctypes.c_char * len(data)).from_address(numpy.frombuffer(data, "u1").ctypes.data)
    target.copy_(torch.frombuffer(alias, dtype=dtype).as_strided(item.lengths, strides))


class DaosWriter(StorageWriter):
    """Writes checkpoints into a transactional container, `POOL/CONTAINER`. Their IDs are names."""

    def __init__(self, where, system=None):
        super().__init__()
        self._where = where, system
        self._name, self._checkpoints = _DEFAULT_NAME, None
        # Name and draft of the save in this thread. Each `async_save` has its own thread.
        self._save = threading.local()

    def __getstate__(self) -> dict[str, Any]:
        """Leaves out what is open, so that `async_save` can send the writer to its process."""
        return {**vars(self), "_checkpoints": None, "_save": None}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state, _save=threading.local())

    def reset(self, checkpoint_id=None):
        self._name = self._save.name = _name_of(checkpoint_id)

    def set_up_storage_writer(self, is_coordinator, *args, **kwargs):
        distributed = torch.distributed
        if not kwargs.get("use_collectives", True) and distributed.is_initialized() and distributed.get_world_size() > 1:
            raise ValueError(
                "DaosWriter cannot save with use_collectives=False, because all ranks must commit together; leave it out"
            )
        self._save.draft = _received.ticket = None
        if is_coordinator and self._checkpoints is None:
            self._checkpoints = Checkpoints(*self._where)

    def prepare_local_plan(self, plan):
        return plan

    def prepare_global_plan(self, plans):
        self._save.draft = self._checkpoints.begin(vars(self._save).pop("name", self._name))
        ticket = _Ticket(self._save.draft.ticket)
        return [dataclasses.replace(plan, storage_data=ticket) for plan in plans]

    def write_data(self, plan, planner):
        draft = self._save.draft or Draft.join(_received.ticket)
        results = []
        for item in plan.items:
            data = planner.resolve_data(item)
            if item.type == WriteItemType.BYTE_IO:
                kind, data = None, data.getbuffer()
            else:
                data = data.detach().cpu().resolve_conj().resolve_neg().contiguous()
                kind = data.dtype, tuple(data.shape)
                # A contiguous tensor of one element can have any stride.
                data = data.as_strided((data.numel(),), (1,)).view(torch.uint8).numpy()
            place = draft.write(data)
            storage_data = place, kind, draft.epoch
            results.append(WriteResult(index=item.index, size_in_bytes=place[2], storage_data=storage_data))
        return _done(results)

    def finish(self, metadata, results):
        draft, self._save.draft = self._save.draft, None
        metadata.storage_data = {result.index: result.storage_data for some in results for result in some}
        if draft is None or draft.is_over or any(epoch != draft.epoch for _, _, epoch in metadata.storage_data.values()):
            raise RuntimeError("another checkpoint was begun before this one was done: wait for each async_save")
        draft.commit(pickle.dumps(metadata))

    @classmethod
    def validate_checkpoint_id(cls, checkpoint_id):
        return "\0" not in str(checkpoint_id)


class DaosReader(StorageReader):
    """Reads what a `DaosWriter` has written."""

    def __init__(self, where, system=None):
        super().__init__()
        self._checkpoints, self._name, self._places = Checkpoints(where, system), _DEFAULT_NAME, {}
        self._where, self._view, self._index = "/".join(_split(where)), None, None

    def reset(self, checkpoint_id=None):
        self._name = _name_of(checkpoint_id)

    # If a parameter is named `kwargs`, PyTorch tries again after any error, and then lets this rank load apart from the others.
    def read_metadata(self, *args, **options):
        view = self._checkpoints._newest()
        self._index, self._view = view.index(self._name), view
        return pickle.loads(self._index)

    def set_up_storage_reader(self, metadata, is_coordinator, *args, **kwargs):
        self._places = metadata.storage_data

    def prepare_local_plan(self, plan):
        self._view = self._view or self._checkpoints._newest()
        return dataclasses.replace(plan, storage_data=(self._where, self._view.epoch))

    def prepare_global_plan(self, plans):
        # Each rank has read the index by itself. All move to the newest of their epochs, which every rank's handle keeps.
        newest = dict(sorted(plan.storage_data for plan in plans))
        return [dataclasses.replace(plan, storage_data=(plan.storage_data[0], newest[plan.storage_data[0]])) for plan in plans]

    def _advance(self, view: _View, epoch: int) -> None:
        """Switches to the checkpoint of a later epoch. The plan stays valid only if the layout is the same."""
        view.advance(epoch)
        index = view.index(self._name)
        if self._index is not None and index != self._index:
            old, new = pickle.loads(self._index), pickle.loads(index)
            if (old.state_dict_metadata, old.planner_data) != (new.state_dict_metadata, new.planner_data):
                message = f"the checkpoint {self._name!r} was replaced by one with other tensors during the load; load it again"
                raise CheckpointGone(errno.ESTALE, message)
            self._places = new.storage_data

    def read_data(self, plan, planner):
        view, self._view = self._view, None
        with view or self._checkpoints._newest() as view:
            if plan.storage_data is not None and plan.storage_data[1] > view.epoch:
                self._advance(view, plan.storage_data[1])
            for item in plan.items:
                place, kind, _ = self._places[item.storage_index]
                if item.type == LoadItemType.BYTE_IO:
                    planner.load_bytes(item, io.BytesIO(view.read(place)))
                    continue
                target = planner.resolve_tensor(item).detach()
                _read_part(view, place, kind, item, target)
                planner.commit_tensor(item, target)
        return _done(None)

    @classmethod
    def validate_checkpoint_id(cls, checkpoint_id):
        return DaosWriter.validate_checkpoint_id(checkpoint_id)
