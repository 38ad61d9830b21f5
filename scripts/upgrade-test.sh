#!/usr/bin/env bash
# Upgrades a system engine by engine from the last release, under clients that write: scripts/upgrade-test.sh --help
set -euo pipefail
repository=$(cd "$(dirname "$0")/.." && pwd)
case " $* " in
*" -h "* | *" --help "*) ;;
*) "$repository/scripts/install.sh" fuse3 git iproute2 nftables ;;
esac
# shellcheck source=/dev/null
[ -f "$HOME/.cargo/env" ] && . "$HOME/.cargo/env"
venv=$("$repository/scripts/venv.sh")
PYTHONPATH=$repository/bench exec "$venv/bin/python" "$repository/tests/upgrade.py" "$@"
