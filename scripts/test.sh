#!/usr/bin/env bash
# Installs what is missing, builds, and runs the tests: scripts/test.sh [--quick | --full] [NAME ...]
#
#   --quick   only the linters and the Rust tests.
#   --full    also the linters, all seeds and the long checks: soak, chaos, packages, the guide, programs on a mount, fuzzing, sanitizers.
#   NAME      only the checks whose name contains it, such as sim, python or dsm/control.
#
# It needs root, for mounts, namespaces and other users. docs/dev/testing.md says what is tested.
set -euo pipefail
cd "$(dirname "$0")/.."

usage() { sed -n '2,8s/^# \{0,1\}//p' "$0"; }
extent=default
for argument in "$@"; do
    case $argument in
    --quick | --full) extent=${argument#--} ;;
    -h | --help) usage && exit ;;
    -*) usage >&2 && exit 2 ;;
    esac
done
if [ "$extent" != quick ] && [ "$(id -u)" != 0 ]; then
    echo "test.sh: the checks mount file systems and act as other users. Run this as root, or with --quick." >&2
    exit 1
fi

scripts/install.sh fuse3 git iproute2 openssl procps rclone strace
[ -f "$HOME/.cargo/env" ] && . "$HOME/.cargo/env"
# These add accounts, which would take its own /etc/passwd away from a test that runs.
if [ "$extent" = full ]; then scripts/install.sh munge slurm-client slurmctld slurmd; fi

step() {
    echo
    echo "== $1, after $SECONDS s"
    shift
    local start=$SECONDS
    "$@"
    echo "   ($((SECONDS - start)) s)"
}

if [ "$extent" != default ]; then step "linters" ci/linters.sh; fi
unset DAOS_PROGRAMS
step "build" scripts/build.sh dev
DAOS_PROGRAMS=$(scripts/build.sh dev)
export DAOS_PROGRAMS
step "checks" ci/checks.py "$@"
echo
echo "all tests passed, in $((SECONDS / 60)) min $((SECONDS % 60)) s"
