#!/usr/bin/env bash
# How long it takes to make and to open a pool with 100 TiB on each target: bench/large_pool.sh [ROUNDS]
#
# Three engines with one copy each keep sparse files in a tmpfs that claims to be large enough, so it needs root and Linux 6.6.
# Each round makes a pool and writes a file. Then it kills all engines, starts them again, and reads the file.
set -euo pipefail
rounds=${1:-3}
cd "$(dirname "$0")/.."
folder=$(mktemp -d)
mount -t tmpfs -o size=1024T large-pool "$folder"
cluster() { scripts/cluster.sh "$@" --dir "$folder/system" >/dev/null; }
finish() {
    cluster down || true
    umount "$folder" && rmdir "$folder"
}
trap finish EXIT
SIZE=$((210 << 10)) COPIES=1 cluster up 3
PATH="$(cat "$folder/system/programs"):$PATH"
export DAOS_DIR=$folder/system
head -c 8M /dev/urandom >"$folder/file"

timed() { # NAME COMMAND …
    local begun=${EPOCHREALTIME/./}
    "${@:2}" >/dev/null
    echo "$1 $(((${EPOCHREALTIME/./} - begun) / 1000)) ms"
}
start_and_read() {
    cluster up 3
    daos filesystem cat daos://tank/home/file | cmp - "$folder/file"
}
for _ in $(seq "$rounds"); do
    timed "making the pool:" dmg pool create --size 300TiB tank
    daos container create tank home --type POSIX >/dev/null
    daos filesystem copy -q "$folder/file" daos://tank/home/file >/dev/null
    for rank in 0 1 2; do cluster kill $rank; done
    timed "start and first read after SIGKILL:" start_and_read
    awk '/VmHWM/ { printf "peak resident memory of an engine: %d MiB\n", $2 / 1024 }' "/proc/$(cat "$DAOS_DIR/0.pid")/status"
    dmg pool destroy --force tank >/dev/null
done
