#!/usr/bin/env bash
# How long calls wait when an engine of three is killed: bench/failover.sh [ROUNDS]
#
# In turns it kills the engine that leads the services, and another one. Then it measures until a change of metadata has succeeded, or a snapshot,
# which needs the other engines to go on without the dead one. Each is a call of `daos`, a process of its own. Prints median, least and most.
set -euo pipefail
rounds=${1:-5}
cd "$(dirname "$0")/.."
folder=$(mktemp -d "${FOLDER:-/var/tmp}/failover.XXXXXX")
cluster() { scripts/cluster.sh "$@" --dir "$folder" >/dev/null; }
finish() {
    cluster down || true
    rm -rf "$folder"
}
trap finish EXIT
COPIES=0 cluster up 3
PATH="$(cat "$folder/programs"):$PATH"
export DAOS_DIR=$folder
dmg pool create --size 1GiB tank >/dev/null
daos container create tank home >/dev/null

measure() { # NAME RANK COMMAND …: kills the engine, and waits for the command
    local name=$1 rank=$2 begun
    shift 2
    begun=${EPOCHREALTIME/./}
    cluster kill "$rank"
    "$@" >/dev/null
    echo "$name $((${EPOCHREALTIME/./} - begun))"
    cluster start "$rank"
}
for round in $(seq "$rounds"); do
    leader=$(dmg -j system leader-query | jq .response.leader)
    measure "leader killed, next change of metadata:" "$leader" daos pool set-attr tank round "$round"
    leader=$(dmg -j system leader-query | jq .response.leader)
    measure "another engine killed, next snapshot:" $(((leader + 1) % 3)) daos container create-snap tank home
done | sort -t: -k1,1 -k2n | awk -F: '
    function tell() { if (count) printf "%s: %.2f s (%.2f to %.2f, %d times)\n", name, times[int((count + 1) / 2)], times[1], times[count], count }
    $1 != name { tell(); name = $1; count = 0 }
    { times[++count] = $2 / 1e6 }
    END { tell() }'
