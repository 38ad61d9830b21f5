#!/usr/bin/env bash
# One storage node, end to end, on real files: scripts/quickstart.sh [DIR]
#
# Installs what is missing, builds, and starts an engine. Copies DIR (default: /usr/share/doc) into a POSIX container. Kills the
# engine with SIGKILL and starts it again. Copies the tree back and compares every byte, mode, time and symlink, and reads it on a mount. Prints rates and
# latencies beside the limits of this machine. Then it stops the engine and leaves nothing behind.
# QUICKSTART_PROFILE=dev uses the build of the tests, whose figures mean little.
set -euo pipefail
if [ "${1:-}" = "-h" ] || [ "${1:-}" = "--help" ]; then
    sed -n '2,7s/^# \{0,1\}//p' "$0"
    exit 0
fi
source_tree=$(realpath -e "${1:-/usr/share/doc}") || {
    echo "quickstart: ${1:-/usr/share/doc} is not there; name a folder to copy" >&2
    exit 1
}
cd "$(dirname "$0")/.."

scripts/install.sh fuse3
[ -f "$HOME/.cargo/env" ] && . "$HOME/.cargo/env"
profile=${QUICKSTART_PROFILE:-release}
echo "building (the first time takes up to a quarter of an hour on two cores)"
programs=$(scripts/build.sh "$profile" daos-engine daos-cli daos-bench dfuse --bin={daos_engine,daos,dmg,daos_perf,dfuse})
PATH="$programs:$PATH"

# Everything of this run, and the peer that `cp` is, on one disk.
work=$(mktemp -d "${TMPDIR:-/var/tmp}/daos-quickstart.XXXXXX")
export DAOS_DIR=$work/engine
engine=
cleanup() {
    if mountpoint -q "$work/mount"; then fusermount3 -uz "$work/mount"; fi
    [ -n "$engine" ] && kill -KILL "$engine" 2>/dev/null && wait "$engine" 2>/dev/null || true
    rm -rf "$work"
}
trap cleanup EXIT

seconds() { date +%s.%N; }
elapsed() { awk -v from="$1" -v to="$(seconds)" 'BEGIN { printf "%.2f", to - from }'; }
ratio() { awk -v a="$1" -v b="$2" 'BEGIN { printf "%.2f", a / b }'; }

start_engine() {
    local from
    from=$(seconds)
    daos_engine --dev --dir "$DAOS_DIR" --targets 2 --size "$size" --fabric local,tcp 2>>"$work/engine.log" &
    engine=$!
    for _ in $(seq 500); do
        dmg system query >/dev/null 2>&1 && break
        if ! kill -0 "$engine" 2>/dev/null; then
            tail -n 5 "$work/engine.log" >&2
            exit 1
        fi
        sleep 0.02
    done
    echo "engine $engine serves after $(elapsed "$from") s"
}

# Names, kinds, modes, times and link targets of a tree; contents are compared by diff. Modes of symlinks mean nothing.
shape() { (cd "$1" && find . \( -type f -o -type d -o -type l \) \( -type l -printf '%P l %l\n' -o -printf '%P %y %m %T@\n' \) | LC_ALL=C sort); }

bytes=$(du -s --apparent-size --block-size=1 "$source_tree" | cut -f1)
files=$(find "$source_tree" -type f -printf . | wc -c)
size=$((bytes * 3 + (4 << 30)))
echo "source: $source_tree, $files files, $((bytes >> 20)) MiB"

echo
echo "== start, pool, container"
start_engine
dmg pool create --size 90% quickstart
daos container create quickstart tree --type POSIX

echo
echo "== copy in"
# So that the copy and, later, cp read the same page cache.
find "$source_tree" -type f -exec cat {} + >/dev/null
from=$(seconds)
daos filesystem copy --src "$source_tree" --dst daos://quickstart/tree/copy
copy_in=$(elapsed "$from")

echo
echo "== SIGKILL, start again"
kill -KILL "$engine"
wait "$engine" 2>/dev/null || true
start_engine

echo
echo "== copy back, compare"
from=$(seconds)
daos filesystem copy --src daos://quickstart/tree/copy --dst "$work/back"
copy_out=$(elapsed "$from")
diff -r --no-dereference "$source_tree" "$work/back"
diff <(shape "$source_tree") <(shape "$work/back")
echo "every byte, mode, time and symlink is as it was"

echo
echo "== mount, compare"
mkdir "$work/mount"
if [ -w /dev/fuse ]; then
    dfuse --read-only quickstart/tree "$work/mount"
    diff -r --no-dereference "$source_tree" "$work/mount/copy"
    fusermount3 -u "$work/mount"
    echo "a mount shows the same files"
else
    echo "no mount: this user cannot open /dev/fuse"
fi

echo
echo "== the same by cp, on the same disk"
from=$(seconds)
cp -r --no-dereference --preserve=mode,timestamps,links "$source_tree" "$work/cp"
sync -f "$work/cp"
peer=$(elapsed "$from")
rm -rf "$work/cp" "$work/back"
echo "cp -r and sync took $peer s"

echo
echo "== latencies beside the limits of this machine"
daos_perf --seconds "${QUICKSTART_SECONDS:-0.5}" --scratch "$work" --json --fabric local --case kv-fetch --case kv-update-durable >"$work/rows"
latency() { # CASE: of 64 bytes, one call at a time
    jq -ers --arg case "$1" 'map(select(.case == $case and .value_bytes == 64 and .depth == 1))[0]
        | "\(.p50_us * 10 | round / 10) µs, \(.ratio * 100 | round / 100) x a \(.limit_name)"' "$work/rows"
}
fetch=$(latency kv-fetch)
update=$(latency kv-update-durable)
echo "measured; $programs/daos_perf shows every case"

echo
echo "== stop"
dmg system stop
wait "$engine"
engine=
if [ -e "$DAOS_DIR/daos.sock" ] || [ -e "$DAOS_DIR/daos.json" ]; then
    echo "quickstart: the engine left its socket or address file behind" >&2
    exit 1
fi
echo "stopped cleanly; nothing is left"

echo
echo "== summary"
echo "stored            $files files, $((bytes >> 20)) MiB; all as they were after SIGKILL"
echo "copy in           $copy_in s, $(ratio "$peer" "$copy_in") x the speed of cp -r and sync"
echo "copy back         $copy_out s, $(ratio "$peer" "$copy_out") x that speed"
echo "fetch of 64 B     $fetch"
echo "durable update    $update"
echo "The programs are in $programs. README.md goes on with a mount."
