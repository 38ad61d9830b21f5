"""Files whose content follows from their names. It runs on the machines, and the host checks with the same code.

workload.py write FOLDER FIRST COUNT [COMMAND ...]    writes and syncs files; after each it runs COMMAND with the file's number
workload.py check FOLDER FIRST COUNT                  fails unless they are whole
"""

import os
import random
import subprocess
import sys
from pathlib import Path

# In a folder's entry, in the heap, on blocks, and in several cells.
SIZES = [100, 3000, 9000, 70_000, 300_000, 2_200_000]


def content(number: int) -> bytes:
    return random.Random(number).randbytes(SIZES[number % len(SIZES)])


def write(folder: Path, number: int) -> None:
    with (folder / str(number)).open("wb") as file:
        file.write(content(number))
        file.flush()
        os.fsync(file.fileno())


def wrong(folder: Path, numbers: list[int]) -> list[int]:
    """The files that are missing, cannot be read, or differ."""

    def is_whole(number: int) -> bool:
        try:
            return (folder / str(number)).read_bytes() == content(number)
        except OSError:
            return False

    return [number for number in numbers if not is_whole(number)]


def main(action: str, folder: str, first: str, count: str, *command: str) -> None:
    numbers = list(range(int(first), int(first) + int(count)))
    if action == "check":
        sys.exit(f"not whole: {faults}" if (faults := wrong(Path(folder), numbers)) else 0)
    for number in numbers:
        write(Path(folder), number)
        if command:
            subprocess.run([*command, str(number)], check=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
