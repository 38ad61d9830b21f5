#!/usr/bin/env bash
# Installs ci/requirements.txt into an environment of Python, once: scripts/venv.sh   prints its folder
set -euo pipefail
cd "$(dirname "$0")/.."
venv=${DAOS_VENV:-${CARGO_TARGET_DIR:-$PWD/target}/python}
mkdir -p "$(dirname "$venv")"
exec 9>"$venv.lock"
flock 9
if ! cmp -s ci/requirements.txt "$venv/requirements.txt"; then
    scripts/install.sh python3-venv >&2
    python3 -m venv "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check --no-compile --requirement ci/requirements.txt >&2
    cp ci/requirements.txt "$venv"
fi
echo "$venv"
