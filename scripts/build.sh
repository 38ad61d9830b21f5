#!/usr/bin/env bash
# Builds programs for a script: scripts/build.sh PROFILE PACKAGE ... [--bin=PROGRAM ...]   prints the folder that they are in
#
# With --bin only those programs of the packages are built.
# With profile dev everything is built, tests included. So the checks of scripts/test.sh share one build: a choice of packages
# would select other features of their libraries, and build most of these anew.
# If DAOS_PROGRAMS names a folder of programs, nothing is built, and that folder is printed.
set -euo pipefail
if [ -n "${DAOS_PROGRAMS:-}" ]; then exec realpath -e "$DAOS_PROGRAMS"; fi
cd "$(dirname "$0")/.."
profile=$1
shift
target=${CARGO_TARGET_DIR:-$PWD/target}
if [ "$profile" = dev ]; then
    RUSTC_WRAPPER=${RUSTC_WRAPPER:-$PWD/scripts/rustc-wrapper.sh} cargo build --quiet --workspace --lib --bins --tests >&2
    echo "$target/debug"
else
    choice=("${@/#/--package=}")
    cargo build --quiet --profile "$profile" "${choice[@]/#--package=--/--}" >&2
    echo "$target/$profile"
fi
