#!/usr/bin/env bash
# The tests of mounts, programs on a mount and those in C once more, with data threads: ci/steps/44-data-threads.sh
set -euo pipefail
cd "$(dirname "$0")/../.."
export DAOS_DATA_THREADS=2 PROGRAMS_PROFILE=dev
scripts/pytest.sh -q -m "not slow" tests/test_mount_*.py
scripts/c-programs.sh
unshare --mount scripts/programs.sh write-back
