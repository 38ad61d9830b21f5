"""Where code is compiled: the client stack in the crate `daos` (client/src/compiled.rs), and the data path in engine/data."""

import re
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


DATA_PATH = re.compile(r"daos_dsm_target::(object|transaction|orders|hosting::routing)::|daos_dsr_service::|daos_parity::")
# What the control plane uses of these modules. Neither carries out an order.
SHARED = re.compile(r"daos_dsm_target::(orders::peers::|object::check_awaited)")


def data_path_functions(library):
    """The functions of the data path that a library defines or calls."""
    listed = subprocess.run(["nm", "--demangle", programs() / library], capture_output=True, text=True, check=True).stdout
    names = {line[19:] for line in listed.splitlines()}
    return {name for name in names if DATA_PATH.match(name) and not SHARED.match(name)}


@pytest.mark.parametrize("library", ["libdaos_engine_control.rlib", "libdaos_engine.rlib"])
def test_the_data_path_is_compiled_in_its_own_crate_only(library):
    """Otherwise the build takes longer, and `daos-engine` would optimise its part less."""
    assert len(data_path_functions("libdaos_engine_data.rlib")) > 100
    assert not data_path_functions(library), "call it through engine/data, or through daos_dsm_target::Orders"
