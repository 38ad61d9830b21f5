"""The checkout of another commit, which the upgrade test and bench/against.py share."""

import runpy
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path


def test_several_runs_check_out_one_commit_at_once(tmp_path):
    builds = runpy.run_path(str(Path(__file__).parent.parent / "bench/builds.py"))
    (tmp_path / "file").write_text("text")
    for command in ("init", "add file", "-c user.name=test -c user.email=test@localhost commit -m first"):
        builds["run"]("git", *command.split(), folder=tmp_path)
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda _: builds["check_out"]("HEAD", tmp_path / "against/tree", tmp_path), range(8)))
    assert (tmp_path / "against/tree/file").read_text() == "text"
