"""The project's own tests of the mount and of the fabric, on Debian's kernel."""

import json
import shutil
import subprocess

from conftest import REPOSITORY


def test_the_tests_of_the_mount(lab, machine):
    shutil.copytree(REPOSITORY / "tests", lab.shared / "tests", ignore=shutil.ignore_patterns("images"), dirs_exist_ok=True)
    script = "cp -r /lab/tests .; DAOS_PROGRAMS=/usr/bin python3 -m pytest -v --tb=short --durations=10 tests/test_mount_*.py"
    machine.run(f"{script} | tee /lab/mount-tests.log", seconds=3600)


def test_the_fabric_conforms_over_verbs(lab, machine):
    """Among its cases: memory whose request has ended is out of reach, and memory for reading cannot be written."""
    build = ["cargo", "test", "--no-run", "--message-format=json", "--workspace", "--test", "conformance"]
    made = map(json.loads, subprocess.check_output(build, cwd=REPOSITORY, text=True).splitlines())
    (program,) = [line["executable"] for line in made if line.get("executable") and "xstream/ofi" in line["manifest_path"]]
    shutil.copy(program, lab.shared / "conformance")
    run = f"OFI_CONFORMANCE_AT=verbs://{machine.address}:0 /lab/conformance"
    machine.run(run)
    assert "memlock unlimited" in machine.run(run, user="alice", check=False).stderr
