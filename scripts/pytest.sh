#!/usr/bin/env bash
# The tests with real processes, in tests/: scripts/pytest.sh [PYTEST ARGUMENT ...]
#
# They use the dev build, or the programs in the folder that DAOS_PROGRAMS names.
set -euo pipefail
cd "$(dirname "$0")/.."
scripts/install.sh acl e2fsprogs fio fuse3 git iproute2 uuid-dev xz-utils
# shellcheck source=/dev/null
[ -f "$HOME/.cargo/env" ] && . "$HOME/.cargo/env"
DAOS_PROGRAMS=$(scripts/build.sh dev)
export DAOS_PROGRAMS
exec "$(scripts/venv.sh)/bin/python" -m pytest "$@"
