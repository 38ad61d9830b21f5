#!/usr/bin/env bash
# A cluster of virtual machines on this one: scripts/lab.sh --help, and docs/lab.md
set -euo pipefail
repository=$(realpath "$(dirname "$0")/..")
case " $* " in
*" -h "* | *" --help "*) ;;
*" up "* | *" test "*) "$repository/scripts/install.sh" debootstrap e2fsprogs iproute2 qemu-system-x86 qemu-utils ;;
esac
exec python3 -B "$repository/lab/lab.py" "$@"
