#!/usr/bin/env bash
# A tree is copied into a system of three engines while one after the other is killed: scripts/cluster.sh demo [TREE]
#
# TREE is /usr/share/doc if left out. All data has replicas on two engines. Then the tree is copied back and compared, one
# engine loses its disk for good, the tree is compared again, and an empty engine takes its place. It leaves nothing behind.
set -euo pipefail
tree=$(realpath -e "${1:-/usr/share/doc}")
here=$(cd "$(dirname "$0")" && pwd)
folder=$(mktemp -d "${TMPDIR:-/var/tmp}/daos-demo.XXXXXX")
export COPIES=1
cluster() { "$here/cluster.sh" "$@" --dir "$folder/engines"; }
trap 'kill $(jobs -p) 2>/dev/null || true; cluster down >/dev/null 2>&1 || true; rm -rf "$folder"' EXIT
say() { printf '\033[1m%s\033[0m\n' "$*" >&2; }

say "three engines, with all data on two of them"
cluster up 3 >/dev/null
PATH="$(cat "$folder/engines/programs"):$PATH"
export DAOS_DIR=$folder/engines
dmg pool create --size 90% tank
daos container create tank home --type POSIX --properties rd_fac:1

# Until every vpool is in two places: how far that is, in one line.
heal() {
    local text done bar='##############################..............................'
    until [ "$(dmg -j pool query tank | jq .response.copies.data_may_fail)" = 1 ]; do
        read -r done text < <(dmg -j pool query tank | jq -r '.response.copies.states | "\(30 * ((.healthy // 0) + (.moving // 0)) / add | floor) \(.healthy // 0) of \(add) vpools are healthy"')
        [ -t 2 ] && printf '\r\033[K[%s] %.45s' "${bar:30-done:30}" "$text" >&2
        sleep 0.3
    done
    [ -t 2 ] && printf '\r\033[K' >&2
    dmg pool query tank | grep 'may fail'
}
compare() {
    daos filesystem copy --src daos://tank/home/tree --dst "$folder/back"
    diff --no-dereference -r "$tree" "$folder/back"
    rm -rf "$folder/back"
    echo "every file is as it was"
}
heal

say "$tree goes in, while one engine after the other is killed"
daos filesystem copy --src "$tree" --dst daos://tank/home/tree &
copy=$!
for rank in 0 1 2; do
    sleep 0.2
    cluster kill $rank
    sleep 2
    cluster start $rank
    heal >/dev/null
done
wait $copy
compare

say "engine 1 loses its disk"
cluster wipe 1
compare
say "an empty engine takes its place"
cluster start 1
heal
compare
