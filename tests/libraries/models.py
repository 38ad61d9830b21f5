"""Models and checkpoints on mounts: models.py safetensors MOUNT MOUNT | models.py checkpoint RANK RENDEZVOUS MOUNT"""

import sys
from pathlib import Path

import torch
from safetensors import safe_open
from safetensors.torch import load_file, save_file
from torch import distributed
from torch.distributed import checkpoint
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.tensor import Shard, distribute_tensor


def model(seed: int) -> dict[str, torch.Tensor]:
    torch.manual_seed(seed)
    return {f"layer{number}": torch.randn(rows, 1000) for number, rows in enumerate([2, 1500, 334, 900])}


def through_safetensors(one: str, other: str) -> None:
    """The second model replaces the first, which the other mount has mapped."""
    for seed in range(2):
        save_file(model(seed), Path(one, "model.safetensors"))
        wanted, loaded = model(seed), load_file(Path(other, "model.safetensors"))
        assert loaded.keys() == wanted.keys() and all(torch.equal(loaded[name], wanted[name]) for name in wanted)
        with safe_open(Path(other, "model.safetensors"), "pt") as file:
            assert torch.equal(file.get_slice("layer1")[700:710], wanted["layer1"][700:710])


def through_checkpoints(rank: str, rendezvous: str, mount: str) -> None:
    """Each rank saves its rows, and loads its columns. So it reads what the other one has written."""
    distributed.init_process_group("gloo", f"file://{rendezvous}", rank=int(rank), world_size=2)
    mesh = init_device_mesh("cpu", (2,))

    def divided(seed: int, axis: int) -> dict[str, torch.Tensor]:
        return {name: distribute_tensor(tensor, mesh, [Shard(axis)]) for name, tensor in model(seed).items()}

    for seed in range(2):
        checkpoint.save(divided(seed, 0), checkpoint_id=Path(mount, "step"))
        checkpoint.load(loaded := divided(99, 1), checkpoint_id=Path(mount, "step"))
        assert all(torch.equal(loaded[name].full_tensor(), tensor) for name, tensor in model(seed).items())
    distributed.destroy_process_group()


if __name__ == "__main__":
    if sys.argv[1] == "safetensors":
        through_safetensors(*sys.argv[2:])
    else:
        through_checkpoints(*sys.argv[2:])
