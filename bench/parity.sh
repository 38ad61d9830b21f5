#!/usr/bin/env bash
# What an erasure code costs, beside copies and beside no protection: bench/parity.sh [ROUNDS] [DATA] [PARITY] [GIB]
#
# As many engines as the code has cells (4 + 2 if left out) get a file (2 GiB) from memory, and give it back. Then one loses its disk.
# The file is read without it, and its cells are made anew. Beside that dd brings as many bytes from disk to disk over TCP as the repair has to read: the whole file.
# Then it loses its disk once more. Sixteen writers work while the repair is stopped, and while it runs.
# Prints one line for each round, in MiB of the file a second.
set -euo pipefail
rounds=${1:-3} data=${2:-4} parity=${3:-2} gib=${4:-2}
cd "$(dirname "$0")/.."
scripts/install.sh jq socat
PATH="$(scripts/build.sh "${CLUSTER_PROFILE:-release}" daos-engine daos-cli dfuse daos-bench):$PATH"
folder=$(mktemp -d "${FOLDER:-/var/tmp}/parity.XXXXXX") memory=$(mktemp -d -p /dev/shm)
export DAOS_DIR=$folder/engines
cluster() { scripts/cluster.sh "$@" --dir "$DAOS_DIR" >/dev/null; }
trap 'cluster down || true; rm -rf "$folder" "$memory"' EXIT
head -c "${gib}G" /dev/urandom >"$memory/file"

rate() { # COMMAND
    local begun=${EPOCHREALTIME/./}
    "$@" >/dev/null || exit
    echo $((gib * 1024000000 / (${EPOCHREALTIME/./} - begun)))
}
await() { until dmg -j pool rebuild status tank | jq -e ".response | $1" >/dev/null; do sleep 0.1; done; }
begin() { # COPIES CLASS
    if [ -d "$DAOS_DIR" ]; then cluster down && rm -r "$DAOS_DIR"; fi
    COPIES=$1 SIZE=$((4 * gib)) cluster up $((data + parity))
    dmg pool create --size $((3 * gib))GiB tank >/dev/null
    daos container create tank home --type POSIX --file-oclass "$2" >/dev/null
    await ".data_may_fail == $1"
}
put() { rate daos filesystem copy --src "$memory/file" --dst daos://tank/home/file; }
get() { rate daos filesystem copy --src daos://tank/home/file --dst "$memory/back" && cmp "$memory/file" "$memory/back" && rm "$memory/back"; }
cp "$memory/file" "$folder/file" && sync "$folder/file"
lose_disk() {
    await ".data_may_fail == $parity"
    dmg pool rebuild stop tank >/dev/null
    cluster wipe 1
    cluster start 1
}
is_repaired() { dmg -j pool rebuild status tank | jq -e '.response.encoded.degraded_bytes == 0' >/dev/null; }
. bench/repairs.sh
for _ in $(seq "$rounds"); do
    begin 0 SX
    plain_in=$(put) && plain_out=$(get)
    begin "$parity" "RP_$((parity + 1))GX"
    copied_in=$(put)
    begin "$parity" "EC_${data}P${parity}GX"
    encoded_in=$(put) && encoded_out=$(get)
    room=$(du -cm "$DAOS_DIR"/*/cells $(find "$DAOS_DIR" -name blocks) | tail -n 1 | cut -f 1)
    lose_disk
    degraded=$(get)
    dmg pool rebuild start tank >/dev/null
    repaired=$(rate await '.encoded.degraded_bytes == 0')
    lose_disk
    alone=$(writers | p99) && beside=$(writers | beside_repair | p99) || exit
    await '.encoded.degraded_bytes == 0'
    plainly=$(copy_plainly) && plainly=$((gib * 1024000000 / plainly)) || exit
    echo "in: unprotected $plain_in, copied $copied_in, encoded $encoded_in; out: unprotected $plain_out, encoded $encoded_out, degraded $degraded; repaired $repaired, plain copying $plainly; $room MiB on devices;" \
        "p99 of writes: $alone us, beside the repair $beside us"
done
