#!/usr/bin/env bash
# How long it takes to make and to open a pool with 100 TiB on each target: bench/large_pool.sh [ROUNDS]
#
# Three engines with one copy each keep sparse files in a tmpfs that claims to be large enough, so it needs root and Linux 6.6.
# Each round makes a pool and writes a file. Then it kills all engines, starts them again, and reads the file.
# A small pool goes through the same: it shows what the start of the engines and their election take.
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
    local rank starts=()
    for rank in 0 1 2; do
        cluster start $rank &
        starts+=($!)
    done
    for rank in 0 1 2; do wait "${starts[rank]}"; done
    daos filesystem cat daos://tank/home/file | cmp - "$folder/file"
}
# A kill in the middle of a resync would add a failover to the next start.
await_resync() {
    for _ in {1..300}; do
        dmg -j pool rebuild status tank | jq -e '.response.states | keys == ["healthy"]' >/dev/null && return
        sleep 0.1
    done
    echo "large_pool.sh: the replicas are not in sync after 30 s" >&2 && exit 1
}
round() { # SIZE
    timed "$1: making the pool:" dmg pool create --size "$1" tank
    daos container create tank home --type POSIX >/dev/null
    daos filesystem copy -q "$folder/file" daos://tank/home/file >/dev/null
    await_resync
    xargs kill -KILL < <(cat "$DAOS_DIR"/[012].pid)
    for rank in 0 1 2; do cluster kill $rank; done
    timed "$1: start and first read after SIGKILL:" start_and_read
    awk -v size="$1" '/VmHWM/ { printf "%s: peak resident memory of an engine: %d MiB\n", size, $2 / 1024 }' "/proc/$(cat "$DAOS_DIR/0.pid")/status"
    dmg pool destroy --force tank >/dev/null
}
for _ in $(seq "$rounds"); do
    round 3GiB
    round 300TiB
done
