#!/usr/bin/env bash
# Upgrades a system engine by engine from the last release, under a mount that writes: scripts/upgrade-test.sh --help
set -euo pipefail
repository=$(cd "$(dirname "$0")/.." && pwd)
case " $* " in
*" -h "* | *" --help "*) ;;
*) "$repository/scripts/install.sh" fuse3 git iproute2 ;;
esac
# shellcheck source=/dev/null
[ -f "$HOME/.cargo/env" ] && . "$HOME/.cargo/env"
PYTHONPATH=$repository/bench exec python3 "$repository/tests/upgrade.py" "$@"
