#!/usr/bin/env bash
# Programs on a mounted container: ci/steps/38-programs.sh
set -euo pipefail
# A mount namespace that another check makes meanwhile would keep the mount, and with it dfuse, alive.
PROGRAMS_PROFILE=dev exec unshare --mount "$(dirname "$0")/../../scripts/programs.sh"
