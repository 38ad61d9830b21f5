"""The client stack is compiled in the crate `daos`, and programs only link it (client/src/compiled.rs)."""

import subprocess

import pytest
from cluster import programs


def boxed_functions(name):
    """The symbols of the boxed functions that a library or program defines. A copy that another crate compiles has another one."""
    listed = subprocess.run(["nm", "--defined-only", programs() / name], capture_output=True, text=True, check=True).stdout
    return {line.split()[-1] for line in listed.splitlines() if "8compiled7on_heap" in line}


@pytest.mark.parametrize("program", ["daos", "dmg", "dfuse", "daos_perf", "libdaos_capi.so", "lib_daos.so"])
def test_a_program_compiles_no_boxed_function_again(program):
    linked = boxed_functions(program)
    assert linked
    again = linked - boxed_functions("libdaos.rlib")
    assert not again, "client/src/compiled.rs must name the boxed functions that are new; objdump -dC shows the callers of these"
