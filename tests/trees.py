"""A tree of files with known bytes, for tests that store one and read it back."""

import random
from pathlib import Path


def make_tree(root: Path, folders: int = 8, files: int = 8) -> dict[str, bytes]:
    """Writes a tree below `root`, and returns its `contents`. Most files are small; one in each folder has more than a chunk."""
    generator = random.Random(45)
    for folder in range(folders):
        (root / f"d{folder}").mkdir(parents=True)
        for file in range(files):
            size = (1 << 20) + 4321 if file == 0 else generator.choice([0, 100, 5000, 70_000])
            (root / f"d{folder}/f{file}").write_bytes(generator.randbytes(size))
    return contents(root)


def contents(root: Path) -> dict[str, bytes]:
    """The bytes of each file, by its path from `root` on, with a leading slash."""
    return {f"/{path.relative_to(root)}": path.read_bytes() for path in root.rglob("*") if path.is_file()}
