#!/usr/bin/env bash
# Several engines under work, of which one after the other is killed, frozen, cut off, slowed, stopped, drained, or loses its disk: scripts/chaos.sh SECONDS [--engines N]
#
# Four workers write files on two mounts of one container, each to a new name that then takes the place of the old one. One mount uses
# shared memory, the other comes over the network with a key. In the end every file is read through the other mount: it has to be as
# new as its worker was told. Exit code 0: nothing was lost, no call has failed, and none took more than ten seconds (LONGEST=10) for each
# fault that it met. A call may meet several: the next one comes as soon as all replicas are in sync.
# A fifth worker writes large files with an erasure code (CLASS=EC_2P1GX), and compares them. They may take 1.6 times their size in the end.
# The small files have the class with as many copies as there are. All files are compared once more without one engine.
# The pool is made on all engines but one, and grows to that one under the faults. COPIES=2 gives it that rd_fac; the default is 1.
# COPIES=0: no disk is lost, no engine is drained, and calls take as long as an engine is away. CLUSTER_PROFILE=dev uses a build without optimisation.
#
# Each engine is on a host of its own, as far as the network knows. All of that is in a network namespace that leads nowhere, and takes root.
set -euo pipefail
seconds='' engines=5
while [ $# -gt 0 ]; do
    case $1 in
    --engines) engines=${2:?--engines needs a number} && shift ;;
    [1-9]*) seconds=$1 ;;
    *) seconds='' && break ;;
    esac
    shift
done
if [ -z "$seconds" ]; then sed -n '2,13s/^# \{0,1\}//p' "$0" && exit 2; fi
export COPIES=${COPIES:-1}
# At first the pool needs engines for its replicas, and one for a drain or a repair.
if ! [[ $COPIES =~ ^[0-5]$ ]] || [ "$engines" -lt $((COPIES + 3)) ]; then
    echo "chaos.sh: COPIES=N takes a number from 0 to 5, and at least N + 3 engines" >&2 && exit 2
fi
here=$(cd "$(dirname "$0")" && pwd)
if [ -z "${CHAOS_INSIDE:-}" ]; then
    "$here/install.sh" jq iproute2 fuse3
    [ -f "$HOME/.cargo/env" ] && . "$HOME/.cargo/env"
    "$here/build.sh" "${CLUSTER_PROFILE:-release}" daos-engine daos-cli dfuse >/dev/null
    CHAOS_INSIDE=1 exec unshare --net "$here/chaos.sh" "$seconds" --engines "$engines"
fi
ip link set lo up
folder=$(mktemp -d)
cluster() { "$here/cluster.sh" "$@" --dir "$folder/engines"; }
clean_up() {
    local code=$?
    touch "$folder/stop"
    umount --lazy "$folder/near" "$folder/far" 2>/dev/null || true
    if [ "$code" != 0 ]; then tail -n 5 "$folder"/engines/*.log "$folder/mounts.log" >&2 || true; fi
    cluster down >/dev/null 2>&1 || true
    rm -rf "$folder"
    exit "$code"
}
trap clean_up EXIT
trap 'exit 143' TERM
# Nobody may stand in a mount who starts an engine beneath it.
cd / && unset OLDPWD

cluster up "$engines" --hosts >/dev/null
PATH="$(cat "$folder/engines/programs"):$PATH"
export DAOS_DIR=$folder/engines
size=80%
if [ "$COPIES" = 0 ]; then size=$((engines - 1))GiB; fi
dmg pool create --size $size --ranks "$(seq -s, 0 $((engines - 2)))" tank >/dev/null
small=SX large=SX
if [ "$COPIES" -gt 0 ]; then small=RP_$((COPIES + 1))GX large=${CLASS:-EC_2P1GX}; fi
daos container create tank home --type POSIX --file-oclass "$small" >/dev/null
daos container create tank large --type POSIX --file-oclass "$large" --properties history:none >/dev/null
jq 'del(.ranks[].targets[].addresses[] | select(startswith("local")))' "$DAOS_DIR/daos.json" >"$folder/client.json"
(umask 077 && dmg user add "$(id -u)" >"$folder/key")
mkdir "$folder/near" "$folder/far" "$folder/large" "$folder/told"
mount_at() { # MOUNTPOINT
    # In the foreground it says why a call has failed.
    dfuse --foreground tank/home "$1" </dev/null 2>>"$folder/mounts.log" &
    until mountpoint -q "$1"; do kill -0 $! && sleep 0.1 || exit; done
}
mount_at "$folder/near"
(
    unset DAOS_DIR
    export DAOS_AGENT_FILE=$folder/client.json DAOS_KEY_FILE=$folder/key
    mount_at "$folder/far"
)

work() { # WORKER MOUNT
    local number=0 name longest=0 until='' step times took over begun met
    mkdir "$2/worker$1"
    while [ ! -e "$folder/stop" ]; do
        number=$((number + 1))
        name=$((number % 40))
        times=("${EPOCHREALTIME/./}")
        read -r begun over <"$folder/number"
        if ! { echo "$number" >"$2/worker$1/new" && times+=("${EPOCHREALTIME/./}") && mv "$2/worker$1/new" "$2/worker$1/$name"; }; then
            echo "worker $1: file $number failed at $(date +%T)" >>"$folder/failed"
            continue
        fi
        echo "$number" >"$folder/told/$1.$name"
        times+=("${EPOCHREALTIME/./}")
        read -r begun _ <"$folder/number"
        met=$((begun > over ? begun - over : 1))
        for step in 1 2; do
            took=$(((times[step] - times[step - 1]) / 1000))
            if [ $took -gt $longest ]; then longest=$took until=$(date +%T); fi
            if [ "$COPIES" = 1 ] && [ $took -gt $((${LONGEST:-10} * 1000 * met)) ]; then
                echo "worker $1: file $number took $took ms until $(date +%T), and met $met faults" >>"$folder/failed"
            fi
        done
    done
    echo "worker $1 has written $number files; the slowest took $longest ms, until $until"
}
is_stored() { daos filesystem cat "daos://tank/large/$1" | cmp - "$folder/large/$1"; }
work_large() {
    local number=0 name
    while [ ! -e "$folder/stop" ]; do
        name=$((number % 8)) number=$((number + 1))
        if [ -e "$folder/large/$name" ]; then is_stored $name || echo "large file $name differs at $(date +%T)" >>"$folder/failed"; fi
        head -c $((4000000 + RANDOM * 100)) /dev/urandom >"$folder/large/$name"
        daos filesystem put "daos://tank/large/$name" <"$folder/large/$name" >/dev/null || echo "large file $name failed at $(date +%T)" >>"$folder/failed"
        sleep 1
    done
    echo "$number large files of class $large were written"
}
# How many faults have begun, and how many of those are over.
count() { echo "$1 $2" >"$folder/number.new" && mv "$folder/number.new" "$folder/number"; }
count 0 0
work_large &
workers=($!)
for worker in 1 2 3 4; do
    if [ $((worker % 2)) = 0 ]; then mount=near; else mount=far; fi
    work $worker "$folder/$mount" &
    workers+=($!)
done

# One engine is away at a time: until all replicas are in sync again, the next one has to wait.
heal() {
    [ "$COPIES" -gt 0 ] || return 0
    local end=$((SECONDS + 120))
    # Moves may go on: the next fault shall meet them.
    local is_whole=".response.copies | .encoded.degraded_bytes == 0 and .data_may_fail > 0 and (.states | keys) - [\"healthy\", \"moving\"] == []"
    until [ "$(dmg -j pool query tank 2>/dev/null | jq "$is_whole")" = true ]; do
        [ $SECONDS -lt $end ] || { dmg pool query tank >&2 || true; echo "the replicas are not in sync after two minutes" >&2 && exit 1; }
        sleep 0.2
    done
}

killed=0 frozen=0 cut=0 slowed=0 stopped=0 lost=0 drained=0 grown='' end=$((SECONDS + seconds))
kind_count=$((COPIES > 0 ? 7 : 5))
grow() {
    echo "$(date +%T) the pool grows to engine $((engines - 1))" >>"$folder/faults"
    dmg pool extend --ranks $((engines - 1)) tank >/dev/null
    grown=1
}
while heal && [ $SECONDS -lt $end ]; do
    rank=$((RANDOM % engines))
    number=$((killed + frozen + cut + slowed + stopped + lost + drained))
    kind=$((number % kind_count))
    kinds=(killed frozen 'cut off' stopped 'behind a slow link' 'without its disk' drained)
    if [ -z "$grown" ] && [ $((end - SECONDS)) -le $((seconds * 2 / 3)) ]; then grow; fi
    echo "$(date +%T) engine $rank is ${kinds[kind]}" >>"$folder/faults"
    # Calls that begin from now on meet the next fault only.
    count $number $number
    sleep 0.5
    count $((number + 1)) $number
    case $kind in
    0)
        cluster kill $rank
        sleep $((RANDOM % 4))
        cluster start $rank
        killed=$((killed + 1))
        ;;
    1)
        cluster freeze $rank
        sleep $((1 + RANDOM % 4))
        cluster thaw $rank
        frozen=$((frozen + 1))
        ;;
    2)
        cluster cut $rank
        sleep $((1 + RANDOM % 4))
        cluster heal $rank
        cut=$((cut + 1))
        ;;
    3)
        cluster stop $rank
        cluster start $rank
        stopped=$((stopped + 1))
        ;;
    4)
        cluster slow $rank
        sleep $((2 + RANDOM % 4))
        cluster heal $rank
        slowed=$((slowed + 1))
        ;;
    5)
        cluster wipe $rank
        sleep $((RANDOM % 4))
        cluster start $rank
        lost=$((lost + 1))
        ;;
    6)
        timeout 300 dmg system drain --force $rank >/dev/null
        dmg system reintegrate --no-wait $rank >/dev/null
        drained=$((drained + 1))
        ;;
    esac
    sleep 1
done
touch "$folder/stop"
wait "${workers[@]}"
if [ -e "$folder/failed" ]; then cat "$folder/faults" "$folder/failed" >&2 && false; fi
compare() {
    files=0
    for told in "$folder"/told/*; do
        IFS=. read -r worker name <<<"$(basename "$told")"
        if [ $((worker % 2)) = 0 ]; then mount=far; else mount=near; fi
        found=$(cat "$folder/$mount/worker$worker/$name")
        [ "$found" -ge "$(cat "$told")" ] || { echo "worker $worker, file $name: $found instead of $(cat "$told")" >&2 && false; }
        files=$((files + 1))
    done
    for name in "$folder"/large/*; do is_stored "${name##*/}"; done
}
compare
[ -n "$grown" ] || grow
if [ "$COPIES" -gt 0 ]; then
    end=$((SECONDS + 120))
    is_spread='.response.copies | (.states | keys) == ["healthy"] and all(.engines[]; .vpools > 0)'
    until [ "$(dmg -j pool query tank | jq "$is_spread")" = true ]; do
        [ $SECONDS -lt $end ] || { dmg pool query tank >&2; echo "the pool is not on all engines after two minutes" >&2 && false; }
        sleep 0.5
    done
    echo "the pool has grown to $engines engines"
    # What was written while an engine was away is encoded later.
    bytes=$(cat "$folder"/large/* | wc -c) end=$((SECONDS + 60))
    until taken=$(dmg -j pool query tank | jq ".response | (.block_bytes - .block_bytes_free) * ($COPIES + 1) * 100 / $bytes | floor") && [ "$taken" -le 160 ]; do
        [ $SECONDS -lt $end ] || { echo "large files take $taken % of their size" >&2 && false; }
        sleep 0.5
    done
    echo "large files take $taken % of their size"
    cluster wipe $((RANDOM % engines))
    compare
fi
umount "$folder/near" "$folder/far"
echo "$engines engines: $killed killed, $frozen frozen, $cut cut off, $slowed slowed, $stopped stopped, $drained drained, $lost without their disks; $files files are as their workers were told"
