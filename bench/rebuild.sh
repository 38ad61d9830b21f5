#!/usr/bin/env bash
# How fast an empty engine gets its storage back, and what applications feel of it: bench/rebuild.sh [ROUNDS] [GIB]
#
# The limit is measured in each round: dd brings as many bytes from disk to disk over TCP. Then the engine is emptied once more. Sixteen writers
# work on the same target while the rebuild is stopped, and while it runs. Prints one line for each round.
set -euo pipefail
rounds=${1:-3} gib=${2:-4}
cd "$(dirname "$0")/.."
scripts/install.sh socat jq
scripts/build.sh "${CLUSTER_PROFILE:-release}" daos-engine daos-cli dfuse daos-bench >/dev/null
folder=$(mktemp -d "${FOLDER:-/var/tmp}/rebuild.XXXXXX")
cluster() { scripts/cluster.sh "$@" --dir "$folder" >/dev/null; }
trap 'cluster down || true; rm -rf "$folder"' EXIT
COPIES=1 SIZE=$((4 * gib)) cluster up 3
PATH="$(cat "$folder/programs"):$PATH"
export DAOS_DIR=$folder
dmg pool create --size $((gib * 1600))MiB --ranks 1 tank >/dev/null
daos container create tank home --type POSIX >/dev/null
head -c "${gib}G" /dev/urandom >"$folder/file" && sync "$folder/file"
daos filesystem copy --src "$folder/file" --dst daos://tank/home/file >/dev/null

now() { echo "${EPOCHREALTIME/./}"; }
is_repaired() { dmg -j pool rebuild status tank | jq -e '.response.engines[1].copies | all(.is_whole)' >/dev/null; }
empty() { # Engine 1 loses its disk, and waits for the rebuild.
    until [ "$(dmg -j pool rebuild status tank | jq .response.may_fail)" = 1 ]; do sleep 0.2; done
    dmg pool rebuild stop tank >/dev/null
    cluster wipe 1
    cluster start 1 &
    until [ -d "$folder/1/pools" ]; do kill -0 $! && sleep 0.2 || exit; done
}
. bench/repairs.sh
for _ in $(seq "$rounds"); do
    plain=$(copy_plainly)

    empty
    begun=$(now)
    dmg pool rebuild start tank >/dev/null
    until is_repaired; do sleep 0.2; done
    ours=$(($(now) - begun))
    wait $!

    empty
    alone=$(writers | p99)
    beside=$(writers | beside_repair | p99)
    wait $!
    awk "BEGIN { printf \"rebuild %.0f MiB/s = %.2f x plain copying; p99 of writes beside it %.1f ms = %.2f x without\\n\",
        $gib * 1024e6 / $ours, $plain / $ours, $beside / 1000, $beside / $alone }"
done
