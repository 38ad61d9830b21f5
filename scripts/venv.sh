#!/usr/bin/env bash
# Installs ci/requirements.txt into an environment of Python, once: scripts/venv.sh [NAME]   prints its folder.
# With a NAME it is ci/requirements-NAME.txt, in an environment of its own.
set -euo pipefail
cd "$(dirname "$0")/.."
venv=${DAOS_VENV:-${CARGO_TARGET_DIR:-$PWD/target}/python}${1:+-$1} requirements=ci/requirements${1:+-$1}.txt
mkdir -p "$(dirname "$venv")"
exec 9>"$venv.lock"
flock 9
if ! cmp -s "$requirements" "$venv/requirements.txt"; then
    scripts/install.sh python3-venv >&2
    python3 -m venv "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check --no-compile --requirement "$requirements" >&2
    cp "$requirements" "$venv/requirements.txt"
fi
echo "$venv"
