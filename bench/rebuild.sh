#!/usr/bin/env bash
# How fast the replicas of a lost engine are made again, and what applications feel of it: bench/rebuild.sh [ROUNDS] [GIB]
#
# The limit is measured in each round: dd brings as many bytes from disk to disk over TCP. An engine loses its disk, and a file is read without it.
# The other two repair its replicas elsewhere. It returns, loses its disk again, and is filled. Then it is emptied once more. Sixteen writers
# work on the same target while the rebuild is stopped, and while it runs. Prints one line for each round.
set -euo pipefail
rounds=${1:-3} gib=${2:-4}
cd "$(dirname "$0")/.."
scripts/install.sh socat jq
scripts/build.sh "${CLUSTER_PROFILE:-release}" daos-engine daos-cli dfuse daos-bench >/dev/null
folder=$(mktemp -d "${FOLDER:-/var/tmp}/rebuild.XXXXXX") memory=$(mktemp -d -p /dev/shm)
cluster() { scripts/cluster.sh "$@" --dir "$folder" >/dev/null; }
trap 'cluster down || true; rm -rf "$folder" "$memory"' EXIT
COPIES=1 SIZE=$((4 * gib)) cluster up 3
PATH="$(cat "$folder/programs"):$PATH"
export DAOS_DIR=$folder
dmg pool create --size $((gib * 1600))MiB --ranks 1 tank >/dev/null
daos container create tank home --type POSIX >/dev/null
head -c "${gib}G" /dev/urandom >"$folder/file" && sync "$folder/file"
daos filesystem copy --src "$folder/file" --dst daos://tank/home/file >/dev/null

now() { echo "${EPOCHREALTIME/./}"; }
is_repaired() { dmg -j pool rebuild status tank | jq -e '.response | .states == { healthy: .engines[1].vpools }' >/dev/null; }
heal() { until [ "$(dmg -j pool rebuild status tank | jq .response.data_may_fail)" = 1 ]; do sleep 0.2; done; }
took() { # COMMAND. Prints the microseconds.
    local begun=$(now)
    "$@" >/dev/null || exit
    echo $(($(now) - begun))
}
get() { took daos filesystem copy --src daos://tank/home/file --dst "$memory/back" && cmp "$folder/file" "$memory/back" && rm "$memory/back"; }
repair_elsewhere() { dmg pool rebuild start tank && heal; }
empty() { # Engine 1 loses its disk, and waits for the rebuild.
    heal
    dmg pool rebuild stop tank >/dev/null
    cluster wipe 1
    cluster start 1
}
. bench/repairs.sh
for _ in $(seq "$rounds"); do
    plain=$(copy_plainly)

    heal
    healthy=$(get)
    cluster wipe 1
    # This waits until another engine has taken over.
    daos filesystem get-attr daos://tank/home/file >/dev/null
    degraded=$(get)
    elsewhere=$(took repair_elsewhere)
    cluster start 1
    until is_repaired; do sleep 0.2; done

    empty
    begun=$(now)
    dmg pool rebuild start tank >/dev/null
    until is_repaired; do sleep 0.2; done
    ours=$(($(now) - begun))

    empty
    alone=$(writers | p99)
    beside=$(writers | beside_repair | p99)
    awk "BEGIN { printf \"rebuild %.0f MiB/s = %.2f x plain copying, elsewhere %.2f x; p99 of writes beside it %.1f ms = %.2f x without; a degraded read takes %.2f x\\n\",
        $gib * 1024e6 / $ours, $plain / $ours, $plain / $elsewhere, $beside / 1000, $beside / $alone, $degraded / $healthy }"
done
